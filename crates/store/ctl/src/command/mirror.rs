//! `make-mirror`: copies all keys of one cluster to another, and then every change.
//!
//! The changes of one revision are written in one transaction, unless they exceed `--max-txn-ops`. After a connection
//! error on either side, the mirror continues where it stopped. A change may be written twice, but none is lost.
//! Leases are not copied. The command ends only with an error, for example if history was compacted meanwhile.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use tonic::{Code, Response, Status};
use wire::{
    etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
        request_op::Request,
    },
    mvccpb::{Event, event::EventType},
    prefix_end,
};

use crate::{
    catalog::{Command, Run},
    failure::Failure,
    flags::{Line, number, switch, text},
    output,
    progress::Progress,
    session::{ConnectionFlags, Session},
    watching::Watches,
};

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "make-mirror",
    usage: "[options] <destination>",
    about: "Copy keys to another cluster and keep them up to date",
    detail: "Prints how many keys were written, every 30 seconds. Runs until it is stopped.",
    example: "make-mirror --prefix /app/ --dest-prefix /copy/ mirror.example.com:2379",
    flags: &[
        text("dest-cacert", "", "like --cacert, for the destination"),
        text("dest-cert", "", "like --cert, for the destination"),
        switch("dest-insecure-transport", "like --insecure-transport, for the destination").on(),
        text("dest-key", "", "like --key, for the destination"),
        text("dest-password", "", "like --password, for the destination"),
        text("dest-prefix", "", "replaces --prefix in the copied keys"),
        text("dest-user", "", "like --user, for the destination"),
        number("max-txn-ops", "128", "most changes to send in one transaction"),
        switch("no-dest-prefix", "strip --prefix from the copied keys"),
        text("prefix", "", "copy only keys that begin with this"),
        number("rev", "0", "copy only the changes from this revision on"),
    ],
    run: Run::Online(|session, line| Box::pin(run(session, line))),
}];

/// Keys per read, as in etcdctl.
const BATCH_KEYS: i64 = 1000;
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

async fn run(source: &Session, line: &Line) -> Result<(), Failure> {
    let [destination] = line.expect_words("make-mirror takes one destination argument")?;
    if line.has("no-dest-prefix") && !line.text("dest-prefix").is_empty() {
        return Err(Failure::arguments(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        ));
    }
    let mut options = source.options.clone();
    options.set_connection(
        destination,
        &ConnectionFlags {
            server_name: None,
            ca: line.text("dest-cacert"),
            cert: line.text("dest-cert"),
            key: line.text("dest-key"),
            skip_verify: false,
            insecure_transport: line.has("dest-insecure-transport"),
            user: line.text("dest-user"),
            password: line.text("dest-password"),
            token: "",
            prompt: "Destination Password: ",
        },
    )?;
    let mirror = Mirror {
        source,
        destination: Session::open(options).await?,
        prefix: line.text("prefix").to_owned(),
        destination_prefix: match line.text("dest-prefix") {
            "" if !line.has("no-dest-prefix") => line.text("prefix"),
            given => given,
        }
        .to_owned(),
        operations_max: usize::try_from(line.number("max-txn-ops")).unwrap_or(0).max(1),
        written: AtomicU64::new(0),
        progress: Progress::endless("Keys mirrored:"),
    };
    let report = async {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            let written = mirror.written.load(Ordering::Relaxed);
            mirror.progress.suspended(|| output::line(written.to_string()));
        }
    };
    let work = async {
        let from = line.number("rev");
        let from = if from > 1 { from } else { mirror.copy().await? + 1 };
        mirror.follow(from).await
    };
    tokio::select! {
        result = work => result,
        () = report => Ok(()),
    }
}

struct Mirror<'a> {
    source: &'a Session,
    destination: Session,
    prefix: String,
    destination_prefix: String,
    operations_max: usize,
    written: AtomicU64,
    progress: Progress,
}

/// Repeats a request until a member answers. Only for requests that may be applied twice.
async fn call_until_answered<T>(
    session: &Session,
    ask: impl AsyncFn() -> Result<Response<T>, Status>,
) -> Result<T, Failure> {
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer.into_inner()),
            Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled) => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(status) => return Err(session.failed(&status)),
        }
    }
}

impl Mirror<'_> {
    /// Copies all keys at one revision and returns that revision.
    async fn copy(&self) -> Result<i64, Failure> {
        let mut revision = 0;
        let mut key =
            if self.prefix.is_empty() { Bytes::from_static(&[0]) } else { Bytes::from(self.prefix.clone()) };
        let range_end = prefix_end(self.prefix.as_bytes());
        loop {
            let request = RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit: BATCH_KEYS,
                revision,
                ..RangeRequest::default()
            };
            let ask =
                async || self.source.client.kv.clone().range(self.source.request(request.clone())).await;
            // The first request is not repeated, so that wrong options fail at once.
            let batch = if revision == 0 {
                self.source.call(ask()).await?
            } else {
                call_until_answered(self.source, ask).await?
            };
            if revision == 0 {
                revision = batch.header.map_or(0, |header| header.revision);
            }
            for pair in &batch.kvs {
                let put = PutRequest {
                    key: self.renamed(&pair.key),
                    value: pair.value.clone(),
                    ..PutRequest::default()
                };
                let to = &self.destination;
                call_until_answered(to, async || to.client.kv.clone().put(to.request(put.clone())).await)
                    .await?;
                self.count(1);
            }
            match batch.kvs.last() {
                Some(last) if batch.more => key = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(revision),
            }
        }
    }

    /// Copies every change from a revision on.
    async fn follow(&self, revision: i64) -> Result<(), Failure> {
        let mut watches = Watches::new(self.source);
        let everything = self.prefix.is_empty();
        watches
            .add(WatchCreateRequest {
                key: if everything { Bytes::from_static(&[0]) } else { Bytes::from(self.prefix.clone()) },
                range_end: prefix_end(self.prefix.as_bytes()),
                start_revision: revision,
                ..WatchCreateRequest::default()
            })
            .await;
        loop {
            let (_, answer) = watches.next().await?;
            if answer.compact_revision != 0 {
                return Err(Failure::error("etcdserver: mvcc: required revision has been compacted"));
            }
            if answer.canceled {
                return Err(Failure::error(answer.cancel_reason));
            }
            for operations in transactions(&answer.events, self.operations_max) {
                self.write(operations).await?;
            }
        }
    }

    async fn write(&self, events: &[Event]) -> Result<(), Failure> {
        let operations = events.iter().map(|event| {
            let pair = event.kv.clone().unwrap_or_default();
            let key = self.renamed(&pair.key);
            RequestOp {
                request: Some(match event.r#type() {
                    EventType::Put => {
                        Request::RequestPut(PutRequest { key, value: pair.value, ..PutRequest::default() })
                    }
                    EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                        key,
                        ..DeleteRangeRequest::default()
                    }),
                }),
            }
        });
        let request = TxnRequest { success: operations.collect(), ..TxnRequest::default() };
        let to = &self.destination;
        call_until_answered(to, async || to.client.kv.clone().txn(to.request(request.clone())).await).await?;
        self.count(events.len() as u64);
        Ok(())
    }

    fn count(&self, keys: u64) {
        self.written.fetch_add(keys, Ordering::Relaxed);
        self.progress.add(keys);
    }

    fn renamed(&self, key: &Bytes) -> Bytes {
        match key.strip_prefix(self.prefix.as_bytes()) {
            Some(_) if self.prefix == self.destination_prefix => key.clone(),
            Some(rest) => [self.destination_prefix.as_bytes(), rest].concat().into(),
            None => key.clone(),
        }
    }
}

/// Splits events into transactions: by revision, with at most `operations_max` events each.
fn transactions(events: &[Event], operations_max: usize) -> impl Iterator<Item = &[Event]> {
    let revision = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
    events
        .chunk_by(move |one, other| revision(one) == revision(other))
        .flat_map(move |same| same.chunks(operations_max))
}

#[cfg(test)]
mod tests {
    use super::{Event, transactions};
    use wire::mvccpb::KeyValue;

    #[test]
    fn events_are_split_by_revision_and_number() {
        let event = |mod_revision| Event {
            kv: Some(KeyValue { mod_revision, ..KeyValue::default() }),
            ..Event::default()
        };
        let events: Vec<Event> = [2, 3, 3, 3, 3, 4, 4].into_iter().map(event).collect();
        let sizes: Vec<usize> = transactions(&events, 3).map(<[Event]>::len).collect();
        assert_eq!(sizes, [1, 3, 1, 2]);
    }
}
