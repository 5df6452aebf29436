//! Deletes Secrets with service account tokens when their account is deleted, and old ones that are not used.
//! An account stops listing a token that has been deleted. A Secret with a token keeps the current CA certificate.
//!
//! Invariants: an account counts as deleted only after the API server has confirmed it, because the caches of Secrets
//! and accounts are updated independently. Old tokens are deleted only if the API server records the use of each.
//! Source of rules and names: upstream's `pkg/controller/serviceaccount`.
//! Not here: creating the tokens (the API server).

use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::corev1::{ConfigMap, Pod, SecretMut, ServiceAccount, ServiceAccountMut};
use apimachinery::{Value, meta, time};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubeclient::{Client, DeleteOptions, Error, Patch};
use reconciler::Access;
use reconciler::object::ServiceAccountToken;
use reconciler::prelude::*;
use serde_json::json;

use crate::tuning::{Tuned, Tuning, whole_s};

const ACCOUNT: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// The ConfigMap with the date since which uses are recorded.
const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";
const DAY_S: i64 = 86_400;
const DAY: Duration = Duration::from_secs(86_400);

pub(crate) const NAME: &str = "serviceaccount-token-controller";

/// Keys are Secrets, and `account/UID/secret` for deleted ones. Without a UID, any account of that name is meant.
pub(crate) struct TokenController {
    pub(crate) root_ca_pem: Option<String>,
}

impl Controller for TokenController {
    fn name(&self) -> &'static str {
        NAME
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::ServiceAccountToken, Kind::ServiceAccount]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        match change.kind {
            Kind::ServiceAccountToken if change.new.is_some() => keys.push(change.key()),
            Kind::ServiceAccountToken => {
                let secret = change.meta();
                let uid = secret.annotation(ACCOUNT_UID).unwrap_or_default();
                let key =
                    |account| Key::new(secret.namespace(), &format!("{account}/{uid}/{}", secret.name()));
                keys.extend(secret.annotation(ACCOUNT).map(key));
            }
            _ if change.old.is_none() || change.new.is_none() => {
                let account = change.meta();
                let secrets = cache.in_namespace::<ServiceAccountToken>(account.namespace());
                let own = secrets.filter(|secret| secret.meta().annotation(ACCOUNT) == Some(account.name()));
                keys.extend(own.map(|secret| secret.key()));
            }
            _ => {}
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let cache = context.cache;
        if let Some((owner, secret)) = key.name.rsplit_once('/') {
            let (account, uid) = owner.split_once('/').unwrap_or_default();
            return plan_reference(cache, &key.namespace, account, uid, secret);
        }
        let secret = cache.get::<ServiceAccountToken>(&key.namespace, &key.name);
        let Some(secret) = secret.filter(|secret| !secret.is_terminating()) else { return Plan::default() };
        let Some(name) = secret.meta().annotation(ACCOUNT) else { return Plan::default() };
        let uid = secret.meta().annotation(ACCOUNT_UID).filter(|uid| !uid.is_empty());
        let account = cache.get::<ServiceAccount>(&key.namespace, name);
        match (account.filter(|account| uid.is_none_or(|uid| uid == account.meta().uid())), uid) {
            (Some(account), _) => self.plan_content(secret, account),
            (None, Some(uid)) => plan_orphan(cache.share(secret), name.to_owned(), uid.to_owned()),
            // A Secret that never had a token waits for its account.
            (None, None) => Plan::default(),
        }
    }
}

impl TokenController {
    /// Adds what a client needs besides the token.
    fn plan_content(&self, secret: ServiceAccountToken<'_>, account: ServiceAccount<'_>) -> Plan {
        let lacks = |field| secret.data().get(field).is_none_or(str::is_empty);
        let ca = self.root_ca_pem.as_ref().map(|pem| STANDARD.encode(pem));
        let ca = ca.filter(|ca| secret.data().get("ca.crt") != Some(ca));
        if lacks("token") || ca.is_none() && !lacks("namespace") {
            return Plan::default();
        }
        let mut changed = secret.to_json();
        let mut new = SecretMut::of(&mut changed);
        if let Some(ca) = ca {
            new.data().insert("ca.crt", ca);
        }
        if lacks("namespace") {
            new.data().insert("namespace", STANDARD.encode(secret.meta().namespace()));
        }
        new.metadata().set_annotation(ACCOUNT_UID, account.meta().uid());
        Action::update(Kind::ServiceAccountToken, changed).into()
    }
}

pub(crate) fn legacy_cleaner(tuning: Tuning) -> Tuned {
    Tuned {
        tuning,
        name: "legacy-serviceaccount-token-cleaner-controller",
        watches: &[Kind::ServiceAccountToken, Kind::Pod],
        affected: |_, change, keys| {
            if change.kind == Kind::ServiceAccountToken {
                keys.push(change.key());
            }
        },
        plan: plan_legacy,
    }
}

fn plan_reference(cache: &Cache, namespace: &str, account: &str, uid: &str, secret: &str) -> Plan {
    if cache.contains(Kind::ServiceAccountToken, namespace, secret)
        || !cache.contains(Kind::ServiceAccount, namespace, account)
    {
        return Plan::default();
    }
    let [namespace, account, uid, secret] = [namespace, account, uid, secret].map(str::to_owned);
    // The cache has only the metadata of accounts.
    Action::live("remove a deleted token from its account", move |client| async move {
        let accounts = Kind::ServiceAccount.api_in(&client, &namespace);
        let lists = |found: &Value| {
            (uid.is_empty() || meta::of(found).uid() == uid)
                && ServiceAccount::of(found).secrets().iter().any(|known| known.name() == secret)
        };
        if let Some(mut found) = accounts.get_opt(&account).await?.filter(lists) {
            ServiceAccountMut::of(&mut found).secrets().retain(|known| known.name() != secret);
            accounts.update(&found).await?;
        }
        Ok(After::Change)
    })
    .into()
}

fn plan_orphan(secret: Arc<Value>, account: String, uid: String) -> Plan {
    Action::live("delete the token of a deleted account", move |client| async move {
        let accounts = Kind::ServiceAccount.api_in(&client, meta::of(&secret).namespace());
        if accounts.get_opt(&account).await?.is_none_or(|found| meta::of(&found).uid() != uid) {
            delete(&client, ServiceAccountToken::of(&secret)).await?;
        }
        Ok(After::Change)
    })
    .into()
}

async fn delete(client: &Client, secret: ServiceAccountToken<'_>) -> Result<(), Error> {
    let meta = secret.meta();
    let options = DeleteOptions { uid: meta.uid().to_owned(), ..DeleteOptions::background() };
    match Kind::ServiceAccountToken.api_in(client, meta.namespace()).delete(meta.name(), &options).await {
        Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
        _ => Ok(()),
    }
}

/// Midnight of a date like `2026-01-31`.
fn day_s(date: &str) -> Option<i64> {
    time::parse_s(&format!("{date}T00:00:00Z"))
}

/// The time until which a token counts as used; `None` if its label is invalid.
fn used_until_s(secret: ServiceAccountToken<'_>, period_s: i64) -> Option<i64> {
    let created_s = secret.object_meta().creation_timestamp().unix_s()?;
    let used_s = match secret.meta().label(LAST_USED) {
        Some(date) => day_s(date)? + DAY_S,
        None => created_s,
    };
    Some(created_s.max(used_s) + period_s)
}

/// Whether any field of a pod's spec contains this text, which may be the name of a Secret.
fn mentions(value: &Value, name: &str) -> bool {
    match value {
        Value::String(text) => text == name,
        Value::Array(items) => items.iter().any(|item| mentions(item, name)),
        Value::Object(fields) => fields.values().any(|field| mentions(field, name)),
        _ => false,
    }
}

fn plan_legacy(tuning: &Tuning, context: &Context<'_>, key: &Key) -> Plan {
    let (mut plan, period_s) = (Plan::default(), whole_s(tuning.token_clean_up_period));
    let secret = context.cache.get::<ServiceAccountToken>(&key.namespace, &key.name);
    let Some(secret) = secret.filter(|secret| !secret.is_terminating()) else { return plan };
    let Some(until_s) = used_until_s(secret, period_s) else { return plan };
    if until_s > context.now.wall_s {
        plan.wake_in_s(until_s - context.now.wall_s);
        return plan;
    }
    if context.cache.in_namespace::<Pod>(&key.namespace).any(|pod| mentions(pod.spec().json(), &key.name)) {
        plan.wake_in_s(DAY_S);
        return plan;
    }
    let (secret, now_s) = (context.cache.share(secret), context.now.wall_s);
    Action::live_with("clean up an unused token", move |access| async move {
        invalidate_or_delete(&access, ServiceAccountToken::of(&secret), period_s, now_s).await?;
        Ok(After::Time(DAY))
    })
    .into()
}

/// Marks the token, or deletes it if it was marked long enough ago.
async fn invalidate_or_delete(
    access: &Access,
    secret: ServiceAccountToken<'_>,
    period_s: i64,
    now_s: i64,
) -> Result<(), Error> {
    let (client, meta) = (&access.client, secret.meta());
    let tracking = client.api("", "v1", "configmaps").namespace("kube-system").get_opt(TRACKING).await?;
    let since_s = tracking.and_then(|tracking| day_s(ConfigMap::of(&tracking).data().get("since")?));
    if since_s.is_none_or(|since_s| since_s + DAY_S + period_s > now_s) {
        return Ok(());
    }
    let account = meta.annotation(ACCOUNT).unwrap_or_default();
    let account = Kind::ServiceAccount.api_in(&access.shared, meta.namespace()).get_opt(account).await?;
    // Only tokens that were created automatically are listed in the account.
    let is_listed = |account: Value| {
        ServiceAccount::of(&account).secrets().iter().any(|known| known.name() == meta.name())
    };
    if !account.is_some_and(is_listed) {
        return Ok(());
    }
    match meta.label(INVALID_SINCE).and_then(day_s) {
        Some(since_s) if since_s + DAY_S + period_s <= now_s => delete(client, secret).await,
        Some(_) => Ok(()),
        None => {
            let today = time::format_s(now_s);
            let labels = json!({INVALID_SINCE: today.get(..10)});
            let patch = Patch::Merge(json!({"metadata": {"uid": meta.uid(), "labels": labels}}));
            Kind::ServiceAccountToken
                .api_in(client, meta.namespace())
                .patch(meta.name(), &patch)
                .await
                .map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_used_until_one_period_after_its_last_use() {
        let secret = |last: Value| json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:00Z", "labels": {LAST_USED: last}}});
        for (last, days) in
            [(json!(null), Some(365)), (json!("1970-01-11"), Some(376)), (json!("soon"), None)]
        {
            assert_eq!(
                used_until_s(View::of(&secret(last.clone())), 365 * DAY_S),
                days.map(|days| days * DAY_S),
                "{last}"
            );
        }
    }

    #[test]
    fn a_pod_uses_every_secret_that_it_names() {
        let pod = json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "a"}}}]}], "volumes": [{"secret": {"secretName": "b"}}]});
        assert_eq!(["a", "b", "c"].map(|name| mentions(&pod, name)), [true, true, false]);
    }
}
