//! Bootstrap tokens: deletes expired ones, and signs `kube-public/cluster-info` with the others, so that joining
//! machines can verify the cluster.
//!
//! Source of rules and names: upstream's `pkg/controller/bootstrap`.

use apimachinery::time;
use apimachinery::views::corev1::ConfigMapMut;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use reconciler::object::{BootstrapToken, ClusterInfo};
use reconciler::prelude::*;
use ring::hmac;
use serde_json::json;

const SIGNATURE: &str = "jws-kubeconfig-";
const ID_LENGTH: usize = 6;

pub(crate) const CLEANING: Stateless = Stateless {
    name: "token-cleaner-controller",
    watches: &[Kind::BootstrapToken],
    affected: |_, change, keys| keys.push(change.key()),
    plan: plan_cleaning,
};

pub(crate) const SIGNING: Stateless = Stateless {
    name: "bootstrap-signer-controller",
    watches: &[Kind::BootstrapToken, Kind::ClusterInfo],
    affected: |_, _, keys| keys.push(Key::new("kube-public", "cluster-info")),
    plan: plan_signatures,
};

fn decoded(token: BootstrapToken<'_>, field: &str) -> Option<String> {
    let bytes = STANDARD.decode(token.data().get(field).unwrap_or_default()).ok()?;
    String::from_utf8(bytes).ok()
}

/// `None` if the token does not expire. As upstream, an invalid time counts as expired.
fn end_s(token: BootstrapToken<'_>) -> Option<i64> {
    token.data().get("expiration").filter(|text| !text.is_empty())?;
    Some(decoded(token, "expiration").and_then(|text| time::parse_s(&text)).unwrap_or(0))
}

fn plan_cleaning(context: &Context<'_>, key: &Key) -> Plan {
    let mut plan = Plan::default();
    let token = context.cache.get::<BootstrapToken>(&key.namespace, &key.name);
    let Some(token) = token.filter(|_| &*key.namespace == "kube-system") else { return plan };
    match end_s(token) {
        None => {}
        Some(end_s) if end_s > context.now.wall_s => plan.wake_in_s(end_s - context.now.wall_s),
        _ => plan.push(Action::delete(token)),
    }
    plan
}

/// Id and secret of a token that may be used for signing.
fn signing(token: BootstrapToken<'_>, now_s: i64) -> Option<(String, String)> {
    let id = decoded(token, "token-id")?;
    let may_sign = decoded(token, "usage-bootstrap-signing").as_deref() == Some("true")
        && token.meta().name().strip_prefix("bootstrap-token-") == Some(&id)
        && id.len() == ID_LENGTH
        && id.bytes().all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit())
        && end_s(token).is_none_or(|end_s| end_s > now_s);
    Some((id, decoded(token, "token-secret")?)).filter(|(_, secret)| may_sign && !secret.is_empty())
}

/// A JSON Web Signature without its content.
fn signature(content: &str, id: &str, secret: &str) -> String {
    let header = URL_SAFE_NO_PAD.encode(json!({"alg": "HS256", "kid": id}).to_string());
    let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(content));
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    format!("{header}..{}", URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes())))
}

fn plan_signatures(context: &Context<'_>, key: &Key) -> Plan {
    let Some(info) = context.cache.get::<ClusterInfo>(&key.namespace, &key.name) else {
        return Plan::default();
    };
    let Some(content) = info.data().get("kubeconfig") else { return Plan::default() };
    let mut changed = info.to_json();
    let mut new = ConfigMapMut::of(&mut changed);
    let data = new.data().into_map();
    data.retain(|name, _| !name.starts_with(SIGNATURE));
    let tokens = context.cache.in_namespace::<BootstrapToken>("kube-system");
    for (id, secret) in tokens.filter_map(|token| signing(token, context.now.wall_s)) {
        data.insert(format!("{SIGNATURE}{id}"), json!(signature(content, &id, &secret)));
    }
    if changed == *info.json() { Plan::default() } else { Action::update(Kind::ClusterInfo, changed).into() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn only_a_well_formed_token_signs() {
        for (id, expiration, signs) in [
            ("abc123", "", true),
            ("abc123", "2030-01-01T00:00:00+02:00", true),
            ("abc123", "2030-01-01T00:00:00Z\n", false),
            ("abc12", "", false),
            ("abc-12", "", false),
        ] {
            let data = [
                ("token-id", id),
                ("token-secret", "s"),
                ("usage-bootstrap-signing", "true"),
                ("expiration", expiration),
            ];
            let data = json!(BTreeMap::from(data.map(|(name, text)| (name, STANDARD.encode(text)))));
            let token = json!({"metadata": {"name": format!("bootstrap-token-{id}")}, "data": data});
            assert_eq!(signing(View::of(&token), 1).is_some(), signs, "{id} {expiration:?}");
        }
    }

    #[test]
    fn the_signature_is_that_of_kube_controller_manager() {
        let encoded = |text: &str| json!(STANDARD.encode(text));
        let mut cluster = TestCluster::new(0);
        let data = json!({"token-id": encoded("abcdef"), "token-secret": encoded("0123456789abcdef"),
            "usage-bootstrap-signing": encoded("true")});
        let place = json!({"name": "bootstrap-token-abcdef", "namespace": "kube-system"});
        cluster.create(Kind::BootstrapToken, json!({"metadata": place, "data": data})).unwrap();
        // Anybody could make a signature without a secret.
        let data = json!({"token-id": encoded("public"), "usage-bootstrap-signing": encoded("true")});
        let place = json!({"name": "bootstrap-token-public", "namespace": "kube-system"});
        cluster.create(Kind::BootstrapToken, json!({"metadata": place, "data": data})).unwrap();
        let content = "apiVersion: v1\nkind: Config\n";
        let place = json!({"name": "cluster-info", "namespace": "kube-public"});
        let data = json!({"kubeconfig": content, "jws-kubeconfig-gone": "x"});
        cluster.create(Kind::ClusterInfo, json!({"metadata": place, "data": data})).unwrap();
        cluster.settle();
        let info = cluster.cache.get::<ClusterInfo>("kube-public", "cluster-info").unwrap();
        let expected =
            "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..vH_kT4yiol-nrAWgjfCYqvum5wsKETXe0S7OOp1VgnE";
        assert_eq!(*info.data().json(), json!({"kubeconfig": content, "jws-kubeconfig-abcdef": expected}));
    }
}
