//! One of the two servers. Runs script lines and records the responses of its streams.
//!
//! Responses of a stream are grouped by watch: creation, cancellation and progress in order, and events in order. How
//! events were distributed over responses is ignored.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tonic::Status;
use wire::etcdserverpb as pb;

use crate::{
    call::{self, Call, Requests},
    http, json,
    script::refusal,
    target::Target,
};

/// A call that takes longer is recorded as `NO_ANSWER`.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);
pub(super) const NO_ANSWER: &str = "no answer";
const FLUSH_TIME_MAX: Duration = Duration::from_secs(20);
/// Cheap bcrypt and no fsync, because neither is tested here.
const FLAGS: &[&str] = &["--bcrypt-cost=4", "--unsafe-no-fsync"];
/// Each stream also watches this key. When a put to it is delivered, all earlier events have been delivered.
const MARK_KEY: &str = "\u{7f}mark";
const MARK_WATCH: i64 = 900;

pub(super) struct Side {
    target: Target,
    /// The revision for `@0`.
    base: i64,
    metadata: Vec<(&'static str, String)>,
    streams: BTreeMap<String, Stream>,
    /// Number of streams opened under a name that was in use.
    reopened: usize,
}

struct Stream {
    requests: Requests,
    told: Arc<Mutex<StreamLog>>,
    reader: JoinHandle<()>,
    /// Number of watches requested on the stream.
    asked: usize,
}

/// The responses of a stream so far.
#[derive(Default)]
struct StreamLog {
    watches: BTreeMap<i64, (Vec<Value>, Vec<Value>)>,
    progress: Vec<Value>,
    created: usize,
    mark: i64,
    marked: bool,
    compacted: bool,
    end: Option<String>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Whether earlier events must have been delivered before this line runs.
pub(super) fn ends_history(line: &str) -> bool {
    line.starts_with("KV/Compact")
        || line.contains("/kv/compaction")
        || line.starts_with("open ")
        || is_sent(line)
        || line.contains("Auth/")
        || line.starts_with("Maintenance/Alarm")
}

/// Whether the call may block until another client acts.
pub(super) fn blocks(line: &str) -> bool {
    ["Lock/Lock", "Campaign", "/lock/lock", "/campaign"].iter().any(|word| line.contains(word))
}

/// Whether the line sends a request on a stream.
pub(super) fn is_sent(line: &str) -> bool {
    line.split_once(' ').is_some_and(|(_, rest)| rest.starts_with('>'))
}

impl Side {
    pub(super) async fn start(program: Option<&Path>) -> Result<Side> {
        let target = Target::start_program(program, 1, None, None, FLAGS).await?;
        Ok(Side { target, base: 0, metadata: Vec::new(), streams: BTreeMap::new(), reopened: 0 })
    }

    pub(super) fn base(&self) -> i64 {
        self.base
    }

    pub(super) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(super) fn without_addresses(&self, text: &str) -> String {
        let text = text.replace(&self.target.url, "$client");
        text.replace(self.target.cluster.peer_url(0), "$peer")
    }

    /// Runs one line and returns its result.
    pub(super) async fn line(&mut self, pool: &DescriptorPool, line: &str) -> Result<Value> {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word {
            "as" => self.log_in(rest).await,
            "with" => {
                let (_, value) = rest.split_once(' ').context("with NAME VALUE")?;
                self.metadata = vec![("token", value.to_owned())];
                Ok(json!("done"))
            }
            "open" => {
                let (name, _) = rest.split_once(' ').context("open NAME METHOD")?;
                self.open(pool, name).await
            }
            "http" | "line" => {
                let line = self.with_revisions(rest)?;
                let asked = http::ask(&self.target.url, None, &line, &self.metadata, word == "line");
                match tokio::time::timeout(ANSWER_TIME_MAX, asked).await {
                    Ok(answer) => answer,
                    Err(_) => Ok(json!(NO_ANSWER)),
                }
            }
            _ if rest.starts_with('>') => self.send(pool, word, rest[1..].trim()).await,
            _ => {
                let method = call::method(pool, word)?;
                let request = json::request(rest, method.input(), self.base)?;
                let asked = call::one(&self.target.transport, &method, request, &self.metadata);
                match tokio::time::timeout(ANSWER_TIME_MAX, asked).await {
                    Ok(Ok(answer)) => Ok(json!({ "answer": json::answer(&answer, self.base)? })),
                    Ok(Err(status)) => Ok(json!({ "refused": refusal(&status) })),
                    Err(_) => Ok(json!(NO_ANSWER)),
                }
            }
        }
    }

    async fn log_in(&mut self, user: &str) -> Result<Value> {
        if user == "nobody" {
            self.metadata.clear();
            return Ok(json!("done"));
        }
        let request = pb::AuthenticateRequest { name: user.to_owned(), password: user.to_owned() };
        Ok(match self.target.client.auth.clone().authenticate(request).await {
            Ok(answer) => {
                self.metadata = vec![("token", answer.into_inner().token)];
                json!("done")
            }
            Err(status) => json!({ "refused": refusal(&status) }),
        })
    }

    /// Replaces `"@N"` in an HTTP body by revisions.
    fn with_revisions(&self, body: &str) -> Result<String> {
        let mut parts = body.split("\"@");
        let mut filled = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            match part.split_once('"') {
                Some((offset, rest)) if offset.parse::<i64>().is_ok() => {
                    filled.push_str(&format!("\"{}\"{rest}", self.base + offset.parse::<i64>()?));
                }
                _ => filled.push_str(&format!("\"@{part}")),
            }
        }
        Ok(filled)
    }

    async fn open(&mut self, pool: &DescriptorPool, name: &str) -> Result<Value> {
        let method = call::method(pool, "Watch/Watch")?;
        let first = json!({ "create_request": { "key": MARK_KEY, "watch_id": MARK_WATCH } });
        let first = json::request(&first.to_string(), method.input(), self.base)?;
        let transport = self.target.transport.clone();
        let begun = Call::begin(&transport, &method, vec![first], &self.metadata);
        let call = match tokio::time::timeout(ANSWER_TIME_MAX, begun).await {
            Ok(Ok(call)) => call,
            Ok(Err(status)) => return Ok(json!({ "refused": refusal(&status) })),
            Err(_) => return Ok(json!(NO_ANSWER)),
        };
        let told = Arc::new(Mutex::new(StreamLog::default()));
        let (requests, answers) = call.split();
        let reader = tokio::spawn(read(answers, told.clone(), self.base));
        if let Some(before) = self.streams.remove(name) {
            self.reopened += 1;
            // The previous stream stays open under another name.
            self.streams.insert(format!("{name} {}", self.reopened), before);
        }
        let stream = Stream { requests, told, reader, asked: 1 };
        self.streams.insert(name.to_owned(), stream);
        self.flush().await?;
        Ok(json!("done"))
    }

    async fn send(&mut self, pool: &DescriptorPool, name: &str, text: &str) -> Result<Value> {
        let method = call::method(pool, "Watch/Watch")?;
        let request = json::request(text, method.input(), self.base)?;
        let Some(stream) = self.streams.get_mut(name) else { return Ok(json!("no stream")) };
        if text.contains("create_request") {
            stream.asked += 1;
        }
        // Fails if the stream has ended, which `told` reports.
        drop(stream.requests.send(request).await);
        Ok(json!("done"))
    }

    /// Waits until no watcher of the real etcd still reads history.
    pub(super) async fn catch_up(&self) -> Result<()> {
        let begin = Instant::now();
        while begin.elapsed() < FLUSH_TIME_MAX {
            let page = http::ask(&self.target.url, None, "GET /metrics", &[], false).await?;
            let page = page["body"].as_str().context("no metrics")?;
            let slow = page
                .lines()
                .find_map(|line| line.strip_prefix("etcd_debugging_mvcc_slow_watcher_total "))
                .context("this etcd has no metric for slow watchers")?;
            if slow.trim() == "0" {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        bail!("watchers stay slow")
    }

    /// Waits until every stream has confirmed its watches and delivered all events so far.
    pub(super) async fn flush(&mut self) -> Result<()> {
        // A watch that is created after the put would have another revision, and would never deliver the mark.
        self.wait_for(|stream, told| told.created >= stream.asked).await;
        let mut kv = self.target.client.kv.clone();
        let put = pb::PutRequest { key: MARK_KEY.as_bytes().to_vec().into(), ..Default::default() };
        // With authentication or an alarm the put is refused, and the comparison waits for the events instead.
        let mark = kv.put(put).await.ok().and_then(|answer| Some(answer.into_inner().header?.revision));
        self.wait_for(|_, told| mark.is_none_or(|mark| !told.marked || told.mark >= mark)).await;
        Ok(())
    }

    /// Waits until every stream has ended or meets the condition.
    async fn wait_for(&self, condition: impl Fn(&Stream, &StreamLog) -> bool) {
        let begin = Instant::now();
        for (name, stream) in &self.streams {
            loop {
                {
                    let told = stream.told.lock().unwrap_or_else(PoisonError::into_inner);
                    if told.end.is_some() || condition(stream, &told) {
                        break;
                    }
                }
                if begin.elapsed() > FLUSH_TIME_MAX {
                    // The comparison reports what is missing.
                    eprintln!("stream {name} is incomplete after {FLUSH_TIME_MAX:?}");
                    break;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
    }

    /// All responses of the streams so far.
    pub(super) fn told(&self) -> Value {
        let mut all = json!({});
        for (name, stream) in &self.streams {
            let told = stream.told.lock().unwrap_or_else(PoisonError::into_inner);
            let mut watches = json!({});
            for (id, (controls, events)) in &told.watches {
                watches[id.to_string()] = json!({ "controls": controls, "events": events });
            }
            if told.compacted {
                // After this, etcd's stream reports no progress, confirms the cancellation of this watch, and keeps
                // its id in use: etcd removed the watch from the store but not from the stream.
                all[name.as_str()] = json!("a watch was cancelled by a compaction");
                continue;
            }
            all[name.as_str()] = json!({ "watches": watches, "progress": told.progress, "end": told.end });
        }
        all
    }

    /// Resets the server. Returns the revision and the auth revision, which must be equal on both servers.
    pub(super) async fn clear(&mut self) -> Result<(i64, u64)> {
        self.streams.clear();
        self.metadata.clear();
        let (mut auth, mut maintenance) =
            (self.target.client.auth.clone(), self.target.client.maintenance.clone());
        if self.log_in("root").await? == json!("done") {
            let mut request = tonic::Request::new(pb::AuthDisableRequest {});
            let (_, token) = self.metadata.pop().context("no token")?;
            request.metadata_mut().insert("token", token.parse()?);
            auth.auth_disable(request).await?;
        }
        let get = pb::AlarmRequest::default();
        for set in maintenance.alarm(get).await?.into_inner().alarms {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            maintenance
                .alarm(pb::AlarmRequest { action, member_id: set.member_id, alarm: set.alarm })
                .await?;
        }
        for name in auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users {
            auth.user_delete(pb::AuthUserDeleteRequest { name }).await?;
        }
        for role in auth.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles {
            auth.role_delete(pb::AuthRoleDeleteRequest { role }).await?;
        }
        let mut revision = self.target.clear().await?;
        // One more change, so that the current revision was never compacted before.
        for _ in 0..2 {
            let put = pb::PutRequest { key: "begin".into(), ..Default::default() };
            self.target.client.kv.clone().put(put).await?;
            revision = self.target.clear().await?;
        }
        let compact = pb::CompactionRequest { revision, physical: true };
        self.target.client.kv.clone().compact(compact).await?;
        self.base = revision;
        let status = auth.auth_status(pb::AuthStatusRequest {}).await?.into_inner();
        ensure!(!status.enabled, "authentication is still enabled");
        Ok((revision, status.auth_revision))
    }
}

/// Records the responses of a stream until it ends.
async fn read(mut answers: tonic::Streaming<DynamicMessage>, told: Arc<Mutex<StreamLog>>, base: i64) {
    loop {
        let answer = answers.message().await;
        let mut told = told.lock().unwrap_or_else(PoisonError::into_inner);
        let end = match answer {
            Ok(Some(answer)) => match json::answer(&answer, base) {
                Ok(answer) => {
                    told.take(answer, base);
                    continue;
                }
                Err(error) => format!("{error:#}"),
            },
            Ok(None) => "ended".to_owned(),
            Err(status) => end_of(&status),
        };
        told.end = Some(end);
        return;
    }
}

fn end_of(status: &Status) -> String {
    format!("ended with {}", refusal(status))
}

impl StreamLog {
    fn take(&mut self, mut answer: Value, base: i64) {
        let flag = |name: &str| answer.get(name).and_then(Value::as_bool).unwrap_or_default();
        let (created, canceled) = (flag("created"), flag("canceled"));
        let id = answer.get("watch_id").and_then(Value::as_i64).unwrap_or_default();
        self.created += usize::from(created);
        self.compacted |= canceled && answer.get("compact_revision").is_some();
        if id == MARK_WATCH {
            self.marked |= created && !canceled;
            if let Some(Value::Array(events)) = answer.get("events") {
                let revisions = events.iter().filter_map(|event| event["kv"]["mod_revision"].as_i64());
                self.mark = revisions.map(|revision| revision + base).fold(self.mark, i64::max);
                return;
            }
        }
        let events = answer.as_object_mut().and_then(|fields| fields.remove("events"));
        if let Some(Value::Array(events)) = events {
            // Empty lists are omitted in JSON, so there is at least one event.
            self.watches.entry(id).or_default().1.extend(events);
        } else if created || canceled {
            self.watches.entry(id).or_default().0.push(answer);
        } else {
            self.progress.push(answer);
        }
    }
}
