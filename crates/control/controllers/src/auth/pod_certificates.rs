//! Deletes old PodCertificateRequests, answered or not.
//!
//! Source: upstream's `pkg/controller/certificates/cleaner`.

use apimachinery::views::certificatesv1::PodCertificateRequest;
use reconciler::prelude::*;

const AGE_S_MAX: i64 = 15 * 60;

pub(crate) const CLEANING: Stateless = Stateless {
    name: "podcertificaterequest-cleaner-controller",
    watches: &[Kind::PodCertificateRequest],
    affected: |_, change, keys| keys.push(change.key()),
    plan,
};

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let mut plan = Plan::default();
    let request = context.cache.get::<PodCertificateRequest>(&key.namespace, &key.name);
    let Some(request) = request.filter(|request| !request.is_terminating()) else { return plan };
    let created_s = request.object_meta().creation_timestamp().unix_s().unwrap_or(0);
    match created_s + AGE_S_MAX - context.now.wall_s {
        ..=0 => plan.push(Action::delete(request)),
        left_s => plan.wake_in_s(left_s),
    }
    plan
}

#[cfg(test)]
mod tests {
    use apimachinery::time;
    use kubeclient::ObjectText;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_is_deleted_after_fifteen_minutes() {
        let request =
            json!({"metadata": {"namespace": "d", "name": "a", "creationTimestamp": time::format_s(1000)}});
        let mut cache = Cache::default();
        cache.apply(Kind::PodCertificateRequest, ObjectText::of(&request.clone().into()), 0);
        let at = |wall_s| {
            plan(&Context { cache: &cache, now: Now { wall_s, ms: 0 }, failure: None }, &Key::of(&request))
        };
        assert!(matches!(at(1840), Plan { actions, wake_ms: Some(60_000) } if actions.is_empty()));
        assert!(matches!(at(1900).actions[..], [Action::Delete { kind: Kind::PodCertificateRequest, .. }]));
    }
}
