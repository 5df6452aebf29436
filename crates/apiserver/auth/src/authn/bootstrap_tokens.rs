//! Bootstrap tokens, with which new nodes request their first certificate: `abcdef.0123456789abcdef`, stored as Secrets
//! of type `bootstrap.kubernetes.io/token` in `kube-system`.
//!
//! Invariants: a token is valid while its Secret exists, allows authentication, and has not expired. Errors in a Secret
//! are logged without its content. Source: plugin/pkg/auth/authenticator/token/bootstrap.

use apimachinery::time;
use apimachinery::views::View;
use apimachinery::views::corev1::Secret;
use apirequest::User;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use storage::resources::SECRETS;
use tracing::debug;

use super::service_accounts::Lookup;

const GROUP: &str = "system:bootstrappers";
const USER_PREFIX: &str = "system:bootstrap:";
const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 16;
const GROUP_SUFFIX_LENGTH_MAX: usize = 256;

/// `None`: not a bootstrap token, or an invalid one.
pub(super) fn user(token: &str, now_s: i64, lookup: Lookup<'_>) -> Option<User> {
    let (id, secret) = parts(token)?;
    let object = lookup(SECRETS.plural, &format!("kube-system/bootstrap-token-{id}"))?;
    match validate(Secret::of(object.value()), id, secret, now_s) {
        Ok(groups) => Some(User { name: format!("{USER_PREFIX}{id}"), groups, ..User::default() }),
        Err(why) => {
            debug!(id, why, "bootstrap token refused");
            None
        }
    }
}

/// Id and secret of a text in the format of a bootstrap token.
pub(super) fn parts(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.split_once('.')?;
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase());
    let is_one = id.len() == ID_LENGTH && secret.len() == SECRET_LENGTH && is_plain(id) && is_plain(secret);
    is_one.then_some((id, secret))
}

/// Checks the token against its Secret and returns its groups.
fn validate(object: Secret<'_>, id: &str, secret: &str, now_s: i64) -> Result<Vec<String>, &'static str> {
    let data = |key: &str| {
        let text = object.data().get(key).and_then(|text| STANDARD.decode(text).ok());
        text.and_then(|text| String::from_utf8(text).ok()).unwrap_or_default()
    };
    if object.metadata().deletion_timestamp().is_some() {
        return Err("its Secret is being deleted");
    }
    if object.type_() != "bootstrap.kubernetes.io/token" {
        return Err("its Secret has another type");
    }
    if !constant_time_eq(&data("token-secret"), secret) || data("token-id") != id {
        return Err("the token does not match its Secret");
    }
    let expiration = data("expiration");
    if !expiration.is_empty() && time::parse_s(&expiration).is_none_or(|until_s| until_s <= now_s) {
        return Err("it has expired");
    }
    if data("usage-bootstrap-authentication") != "true" {
        return Err("it is not for authentication");
    }
    let mut groups = vec![GROUP.to_owned()];
    let extra = data("auth-extra-groups");
    for group in extra.split(',').filter(|_| !extra.is_empty()) {
        if !is_bootstrap_group(group) {
            return Err("auth-extra-groups names a group outside of system:bootstrappers:");
        }
        groups.push(group.to_owned());
    }
    groups.sort();
    groups.dedup();
    Ok(groups)
}

pub(super) fn constant_time_eq(a: &str, b: &str) -> bool {
    a.len() == b.len() && a.bytes().zip(b.bytes()).fold(0, |different, (a, b)| different | (a ^ b)) == 0
}

fn is_bootstrap_group(group: &str) -> bool {
    let Some(suffix) = group.strip_prefix("system:bootstrappers:") else { return false };
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    suffix.len() <= GROUP_SUFFIX_LENGTH_MAX
        && suffix.bytes().all(|byte| plain(byte) || matches!(byte, b':' | b'-'))
        && suffix.bytes().last().is_some_and(plain)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use storage::object::Object;

    const NOW_S: i64 = 1_800_000_000;

    #[test]
    fn a_token_is_as_good_as_its_secret() {
        for (change, groups) in [
            (json!({}), Some(&["system:bootstrappers", "system:bootstrappers:worker"][..])),
            (json!({"auth-extra-groups": ""}), Some(&["system:bootstrappers"])),
            (
                json!({"expiration": "2030-01-01T00:00:00Z"}),
                Some(&["system:bootstrappers", "system:bootstrappers:worker"]),
            ),
            (json!({"expiration": "2020-01-01T00:00:00Z"}), None),
            (json!({"expiration": "soon"}), None),
            (json!({"token-secret": "0123456789abcdee"}), None),
            (json!({"usage-bootstrap-authentication": "yes"}), None),
            (json!({"auth-extra-groups": "system:masters"}), None),
            (json!({"auth-extra-groups": "system:bootstrappers:"}), None),
        ] {
            let mut data = json!({
                "token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true",
                "auth-extra-groups": "system:bootstrappers:worker",
            });
            for (key, value) in change.as_object().unwrap() {
                data[key] = value.clone();
            }
            for value in data.as_object_mut().unwrap().values_mut() {
                *value = json!(STANDARD.encode(value.as_str().unwrap()));
            }
            let secret = json!({"metadata": {}, "type": "bootstrap.kubernetes.io/token", "data": data});
            let object = Arc::new(Object::new(secret, 1, 1));
            let lookup = |plural: &str, item: &str| {
                (plural == "secrets" && item == "kube-system/bootstrap-token-abcdef").then(|| object.clone())
            };
            let user = user("abcdef.0123456789abcdef", NOW_S, &lookup);
            let found = user.as_ref().map(|user| user.groups.iter().map(String::as_str).collect::<Vec<_>>());
            assert_eq!(found.as_deref(), groups, "{change}");
            for other in
                ["abcdef", "abcdeg.0123456789abcdef", "ABCDEF.0123456789abcdef", "abcdef.0123", "a.b.c"]
            {
                assert_eq!(super::user(other, NOW_S, &lookup), None, "{other}");
            }
        }
    }
}
