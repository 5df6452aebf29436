//! Pauses these controllers while a kube-controller-manager holds its Lease, because two controllers of one kind would
//! undo each other's work.
//!
//! Not here: the election among our own instances (run.rs).

use std::time::Duration;

use apimachinery::views::coordinationv1::Lease;
use kubeclient::{Client, Informer, InformerEvent, InformerOptions};
use reconciler::prelude::*;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use supervise::Task;

const NAME: &str = "kube-controller-manager";
/// If the Lease cannot be read within this time, it is assumed that no kube-controller-manager runs.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
const LEASE_S: i64 = 15;

/// Reports whether another manager holds the Lease; `None` until that is known. The task ends with `term`.
pub(crate) fn follow(client: &Client, term: CancellationToken) -> (watch::Receiver<Option<bool>>, Task<()>) {
    let (held, receiver) = watch::channel(None);
    let options = InformerOptions {
        field_selector: format!("metadata.name={NAME}"),
        buffer: 4,
        ..InformerOptions::default()
    };
    let leases = Informer::start(Kind::Lease.api_in(client, "kube-system"), options, term);
    (receiver, Task::spawn("Lease of kube-controller-manager", observe(leases, held)))
}

async fn observe(mut leases: Informer, held: watch::Sender<Option<bool>>) {
    let started = Instant::now();
    let (mut synced, mut until) = (false, None::<Instant>);
    loop {
        let wake = match (until, synced) {
            (Some(until), _) => Some(until),
            (None, false) => Some(started + SYNC_TIMEOUT),
            (None, true) => None,
        };
        let timer = async {
            match wake {
                Some(wake) => tokio::time::sleep_until(wake).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            event = leases.next() => match event {
                None => return,
                Some(InformerEvent::Synced) => synced = true,
                Some(InformerEvent::Deleted { .. }) => until = None,
                Some(InformerEvent::Applied { object, old, .. }) => {
                    let now_s = jiff::Timestamp::now().as_second();
                    until = held_for(Lease::of(&object), old.is_some(), now_s).map(|left| Instant::now() + left);
                }
            },
            () = timer => (synced, until) = (true, None),
        }
        if synced {
            held.send_if_modified(|known| known.replace(until.is_some()) != Some(until.is_some()));
        }
    }
}

/// Remaining time of the Lease. The clock of the other machine is used only until this process has seen a renewal.
fn held_for(lease: Lease<'_>, renewed: bool, now_s: i64) -> Option<Duration> {
    if lease.spec().holder_identity().unwrap_or_default().is_empty() {
        return None;
    }
    let duration_s = lease.spec().lease_duration_seconds().unwrap_or(LEASE_S);
    let renewed_s = lease.spec().renew_time().unix_s().unwrap_or(0);
    let expired = !renewed && renewed_s + duration_s < now_s;
    (!expired).then(|| Duration::from_secs(u64::try_from(duration_s).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lease_counts_while_somebody_renews_it() {
        let lease = |holder: &str| json!({"spec": {"holderIdentity": holder, "leaseDurationSeconds": 15, "renewTime": "1970-01-01T00:01:40.000000Z"}});
        for (holder, renewed, now_s, held) in [
            ("kcm", false, 105, true),
            ("kcm", false, 300, false),
            ("kcm", true, 300, true),
            ("", true, 105, false),
        ] {
            assert_eq!(
                held_for(Lease::of(&lease(holder)), renewed, now_s).is_some(),
                held,
                "{holder} {renewed} {now_s}"
            );
        }
    }
}
