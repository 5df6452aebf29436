//! Impersonation of another user: `Impersonate-User`, `-Group`, `-Uid`, `-Extra-*`.
//!
//! Invariants: each name, group, uid and extra value is authorized separately before the request continues. The headers
//! are then removed. A permission may be restricted to some requests (`Mode`); it then never reaches
//! `system:masters`. Source: apiserver pkg/endpoints/filters/impersonation.
//! Not here: the permissions of the impersonated user.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::names;
use apimachinery::status::{FieldError, Path, Status, aggregate, quote};
use apirequest::info::percent_decode;
use apirequest::user::{self, ANONYMOUS, GROUP_AUTHENTICATED, GROUP_MASTERS, GROUP_UNAUTHENTICATED};
use apirequest::{RequestInfo, User};
use http::HeaderMap;
use http::request::Parts;
use storage::Cacher;

use crate::authz::{Attributes, Authorizer, Decision};

const USER: &str = "impersonate-user";
const GROUP: &str = "impersonate-group";
const UID: &str = "impersonate-uid";
const EXTRA_PREFIX: &str = "impersonate-extra-";
const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";
const NODE_PREFIX: &str = "system:node:";
/// In the identity of a service account token that is bound to a pod or a node.
const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";

/// Limit of callers whose last mode is remembered. Source: upstream `newModeIndexCache`.
const CALLERS_MAX: usize = 10_000;
/// From this number of groups or extra values on, a constrained permission for the name `*` covers all of them.
const MANY: usize = 4;

/// The scope of a permission to impersonate. The first mode that the caller may use determines the resulting identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The node that the caller's token is bound to.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Any user that is neither a node nor a service account.
    UserInfo,
    /// Needs `impersonate` on the user, for any requested resource.
    Legacy,
}

impl Mode {
    /// The modes that can yield `wanted`, in the order in which they are tried.
    fn all_for(caller: &User, wanted: &User) -> Vec<Mode> {
        // Nodes and service accounts are impersonated by name only; their groups follow from it.
        let only_named = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        let (node, is_account) = (node_name(wanted), service_account(wanted).is_some());
        let is_own = |node: &str| {
            service_account(caller).is_some()
                && caller.extra.get(NODE_NAME_KEY).is_some_and(|own| *own == [node])
        };
        let modes = [
            (Mode::AssociatedNode, only_named && node.is_some_and(is_own)),
            (Mode::ArbitraryNode, only_named && node.is_some()),
            (Mode::ServiceAccount, only_named && is_account),
            (Mode::UserInfo, node.is_none() && !is_account),
            (Mode::Legacy, true),
        ];
        modes.into_iter().filter_map(|(mode, fits)| fits.then_some(mode)).collect()
    }

    /// A constrained mode needs `impersonate-on:NAME:VERB` on the requested resource, and `impersonate:NAME` on the
    /// user.
    fn constraint(self) -> Option<&'static str> {
        match self {
            Mode::AssociatedNode => Some("associated-node"),
            Mode::ArbitraryNode => Some("arbitrary-node"),
            Mode::ServiceAccount => Some("serviceaccount"),
            Mode::UserInfo => Some("user-info"),
            Mode::Legacy => None,
        }
    }

    fn verb(self) -> Option<String> {
        self.constraint().map(|name| format!("impersonate:{name}"))
    }
}

fn node_name(user: &User) -> Option<&str> {
    user.name.strip_prefix(NODE_PREFIX).filter(|name| names::dns1123_subdomain(name).is_empty())
}

/// Namespace and name, if they are valid.
fn service_account(user: &User) -> Option<(&str, &str)> {
    user::split_service_account(&user.name).filter(|(namespace, name)| {
        names::dns1123_label(namespace).is_empty() && names::dns1123_subdomain(name).is_empty()
    })
}

/// The identity for the following steps; without impersonation that of the caller.
pub async fn apply(
    authorizer: &Authorizer,
    cacher: &Cacher,
    caller: Arc<User>,
    parts: &mut Parts,
    info: &RequestInfo,
    audit: &audit::Context,
) -> Result<Arc<User>, Status> {
    let Some(wanted) = wanted(&parts.headers)? else { return Ok(caller) };
    let mode = match Box::pin(choose(authorizer, &caller, info, &wanted)).await {
        // The permission may be newer than the index.
        Err(_) if cacher.settle().await => Box::pin(choose(authorizer, &caller, info, &wanted)).await?,
        outcome => outcome?,
    };
    let assumed = Arc::new(complete(wanted, mode));
    remove_headers(&mut parts.headers);
    audit.set_impersonated(&assumed, mode.verb());
    Ok(assumed)
}

/// The first mode that the caller may use, or the refusal of the first one. The last mode that it has used comes first.
async fn choose(
    authorizer: &Authorizer,
    caller: &User,
    info: &RequestInfo,
    wanted: &User,
) -> Result<Mode, Status> {
    let mut refusal = None;
    let last = authorizer.last_impersonations.lock().get(&caller.name).copied();
    let mut modes = Mode::all_for(caller, wanted);
    modes.sort_by_key(|mode| last != Some(mode.constraint()));
    for mode in modes {
        if mode != Mode::Legacy && !authorizer.constrains_impersonation {
            continue;
        }
        match check(authorizer, caller, info, wanted, mode).await {
            Ok(()) => {
                let mut last = authorizer.last_impersonations.lock();
                if last.len() >= CALLERS_MAX {
                    last.clear();
                }
                last.insert(caller.name.clone(), mode.constraint());
                return Ok(mode);
            }
            Err(status) => {
                refusal.get_or_insert(status);
            }
        }
    }
    Err(refusal.unwrap_or_else(|| Status::internal("no way to impersonate was tried")))
}

async fn check(
    authorizer: &Authorizer,
    caller: &User,
    info: &RequestInfo,
    wanted: &User,
    mode: Mode,
) -> Result<(), Status> {
    // A permission for the associated node holds for every node alike, so the authorizer does not see which one it is.
    let anonymized = (mode == Mode::AssociatedNode).then(|| {
        let keys = (
            "authentication.kubernetes.io/associated-node-keys".to_owned(),
            caller.extra.keys().cloned().collect(),
        );
        User { extra: BTreeMap::from([keys]), ..caller.clone() }
    });
    let caller = anonymized.as_ref().unwrap_or(caller);
    if let Some(name) = mode.constraint() {
        let verb = format!("impersonate-on:{name}:{}", info.verb);
        authorize(authorizer, &Attributes { verb: &verb, ..Attributes::of_request(caller, info) }).await?;
    }
    let verb = mode.verb().unwrap_or_else(|| "impersonate".to_owned());
    let is_constrained = mode != Mode::Legacy;
    let of_details = Attributes {
        verb: &verb,
        api_group: AUTHENTICATION_GROUP,
        api_version: "v1",
        is_resource: true,
        ..Attributes::of_user(caller)
    };
    let of_names =
        Attributes { api_group: if is_constrained { AUTHENTICATION_GROUP } else { "" }, ..of_details };
    let (resource, namespace, name) = match (mode, service_account(wanted)) {
        (Mode::AssociatedNode, _) => ("nodes", "", "*"),
        (Mode::ArbitraryNode, _) => ("nodes", "", node_name(wanted).unwrap_or_default()),
        (_, Some((namespace, name))) => ("serviceaccounts", namespace, name),
        (_, None) => ("users", "", wanted.name.as_str()),
    };
    authorize(authorizer, &Attributes { resource, namespace, name, ..of_names }).await?;
    if !wanted.uid.is_empty() {
        authorize(authorizer, &Attributes { resource: "uids", name: &wanted.uid, ..of_details }).await?;
    }
    let group = Attributes { resource: "groups", ..of_names };
    for (name, what) in [("", "empty string"), (GROUP_MASTERS, GROUP_MASTERS)] {
        if is_constrained && wanted.is_in(name) {
            return Err(Attributes { name, ..group }
                .forbidden(&format!("impersonating the {what} group is not allowed")));
        }
    }
    let groups = wanted.groups.iter().map(|name| Attributes { name, ..group }).collect();
    authorize_each(authorizer, groups, is_constrained.then_some(Attributes { name: "*", ..group })).await?;
    let extra = Attributes { resource: "userextras", ..of_details };
    if is_constrained
        && let Some(what) = wanted.extra.iter().find_map(|(key, values)| invalid_extra(key, values))
    {
        return Err(extra.forbidden(&format!("impersonating {what}")));
    }
    let mut values = Vec::new();
    for (subresource, names) in &wanted.extra {
        values.extend(names.iter().map(|name| Attributes { subresource, name, ..extra }));
    }
    let all = is_constrained.then_some(Attributes { subresource: "*", name: "*", ..extra });
    authorize_each(authorizer, values, all).await
}

/// If there are many, a permission for `all` is enough.
async fn authorize_each(
    authorizer: &Authorizer,
    each: Vec<Attributes<'_>>,
    all: Option<Attributes<'_>>,
) -> Result<(), Status> {
    if let Some(all) = all.filter(|_| each.len() >= MANY)
        && authorizer.decide(&all).await.allows()
    {
        return Ok(());
    }
    for asked in &each {
        authorize(authorizer, asked).await?;
    }
    Ok(())
}

/// Unlike other requests, an impersonation is forbidden also if the authorizer fails.
async fn authorize(authorizer: &Authorizer, asked: &Attributes<'_>) -> Result<(), Status> {
    match authorizer.decide(asked).await {
        Decision::Failed(why) | Decision::FailedClosed(why) => Err(asked.forbidden(&why)),
        decision => decision.or_refuse(asked),
    }
}

/// Why no constrained permission covers an entry of `extra`.
fn invalid_extra(key: &str, values: &[String]) -> Option<String> {
    Some(match key_errors(key).as_slice() {
        _ if key.is_empty() => "the empty string key in extra is not allowed".to_owned(),
        [] if key != key.to_lowercase() => {
            format!("a non-lowercase key in extra is not allowed: {}", quote(key))
        }
        [] if values.iter().any(String::is_empty) => {
            "the empty string value in extra is not allowed".to_owned()
        }
        [] => return None,
        errors => format!("an invalid key in extra is not allowed: {}", aggregate(errors)),
    })
}

fn key_errors(key: &str) -> Vec<FieldError> {
    let errors = names::domain_prefixed_path(key).into_iter();
    errors.map(|(part, why)| FieldError::invalid(&Path::new("extra").child("key"), part, why)).collect()
}

/// Parses the headers; `None` if there are none. An invalid value is an error: ignoring it would run the request with
/// the caller's own, larger permissions.
fn wanted(headers: &HeaderMap) -> Result<Option<User>, Status> {
    let mut wanted = User::default();
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let (mut names, mut uids) = (Vec::new(), Vec::new());
    for (name, value) in headers {
        let name = name.as_str();
        if !name.starts_with("impersonate-") {
            continue;
        }
        let value = std::str::from_utf8(value.as_bytes())
            .map_err(|_| Status::bad_request(format!("header {name} is not valid UTF-8")))?
            .to_string();
        match name {
            USER => names.push(value),
            UID => uids.push(value),
            GROUP => wanted.groups.push(value),
            _ => {
                if let Some(key) = name.strip_prefix(EXTRA_PREFIX) {
                    let key = percent_decode(key).unwrap_or_else(|| key.to_string());
                    extra.entry(key).or_default().push(value);
                }
            }
        }
    }
    // Of a repeated header, the first one counts.
    [wanted.name, wanted.uid] = [names, uids].map(|values| values.into_iter().next().unwrap_or_default());
    wanted.extra = extra;
    if !wanted.name.is_empty() {
        return Ok(Some(wanted));
    }
    if wanted == User::default() {
        return Ok(None);
    }
    Err(Status::bad_request(format!("requested {} without impersonating a user name", describe(&wanted))))
}

/// The parsed attributes in Go's format.
fn describe(user: &User) -> String {
    let list = |texts: &[String]| match texts {
        [] => "[]string(nil)".to_string(),
        texts => {
            format!("[]string{{{}}}", texts.iter().map(|text| quote(text)).collect::<Vec<_>>().join(", "))
        }
    };
    let extra: Vec<String> =
        user.extra.iter().map(|(key, values)| format!("{}:{}", quote(key), list(values))).collect();
    let extra = match extra.as_slice() {
        [] => "map[string][]string(nil)".to_string(),
        extra => format!("map[string][]string{{{}}}", extra.join(", ")),
    };
    let (name, uid, groups) = (quote(&user.name), quote(&user.uid), list(&user.groups));
    format!("&user.DefaultInfo{{Name:{name}, UID:{uid}, Groups:{groups}, Extra:{extra}}}")
}

/// Adds the groups that belong to the name.
fn complete(mut user: User, mode: Mode) -> User {
    if matches!(mode, Mode::AssociatedNode | Mode::ArbitraryNode) {
        user.groups = vec!["system:nodes".to_string()];
    }
    if let Some((namespace, _)) = service_account(&user)
        && user.groups.is_empty()
    {
        user.groups =
            vec!["system:serviceaccounts".to_string(), format!("system:serviceaccounts:{namespace}")];
    }
    let implied = if user.name == ANONYMOUS { GROUP_UNAUTHENTICATED } else { GROUP_AUTHENTICATED };
    if !user.is_in(implied) && !user.is_in(GROUP_UNAUTHENTICATED) {
        user.groups.push(implied.to_string());
    }
    user
}

fn remove_headers(headers: &mut HeaderMap) {
    let names: Vec<_> =
        headers.keys().filter(|name| name.as_str().starts_with("impersonate-")).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        lines
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect::<Vec<_>>()
            .into_iter()
            .fold(HeaderMap::new(), |mut headers, (name, value): (http::HeaderName, http::HeaderValue)| {
                headers.append(name, value);
                headers
            })
    }

    #[test]
    fn a_service_account_gets_its_groups() {
        let headers = headers(&[("impersonate-user", "system:serviceaccount:ns:sa")]);
        let wanted = wanted(&headers).unwrap().unwrap();
        let groups = complete(wanted, Mode::Legacy).groups;
        assert_eq!(groups, ["system:serviceaccounts", "system:serviceaccounts:ns", GROUP_AUTHENTICATED]);
    }

    #[test]
    fn nobody_is_impersonated_without_headers_and_groups_alone_are_an_error() {
        assert_eq!(wanted(&HeaderMap::new()).unwrap(), None);
        let refused = wanted(&headers(&[("impersonate-group", "dev")])).unwrap_err();
        let text = "requested &user.DefaultInfo{Name:\"\", UID:\"\", Groups:[]string{\"dev\"}, Extra:map[string][]string(nil)} without impersonating a user name";
        assert_eq!((refused.code, refused.message.as_str()), (400, text));
        assert_eq!(wanted(&headers(&[("impersonate-extra-a", "b")])).unwrap_err().code, 400);
        let unreadable =
            HeaderMap::from_iter([(USER.parse().unwrap(), http::HeaderValue::from_bytes(b"a\xff").unwrap())]);
        assert_eq!(wanted(&unreadable).unwrap_err().code, 400);
    }

    #[test]
    fn a_constrained_permission_is_for_one_kind_of_identity() {
        let mut agent = User::new("system:serviceaccount:ns:agent", &[]);
        agent.extra.insert(NODE_NAME_KEY.to_owned(), vec!["own".to_owned()]);
        for (name, groups, constrained) in [
            ("ann", &["dev"][..], &[Mode::UserInfo][..]),
            ("system:node:n1", &[], &[Mode::ArbitraryNode]),
            ("system:node:own", &[], &[Mode::AssociatedNode, Mode::ArbitraryNode]),
            ("system:node:No_Name", &[], &[Mode::UserInfo]),
            ("system:node:own", &["system:masters"], &[]),
            ("system:serviceaccount:ns:sa", &[], &[Mode::ServiceAccount]),
        ] {
            let modes = Mode::all_for(&agent, &User::new(name, groups));
            assert_eq!(modes, [constrained, &[Mode::Legacy]].concat(), "{name}");
        }
        let node = complete(User::new("system:node:n1", &[]), Mode::ArbitraryNode);
        assert_eq!(node.groups, ["system:nodes", GROUP_AUTHENTICATED]);
    }

    #[test]
    fn the_headers_are_gone_afterwards() {
        let mut headers =
            headers(&[("impersonate-user", "a"), ("impersonate-extra-x", "y"), ("accept", "*/*")]);
        remove_headers(&mut headers);
        assert_eq!(headers.len(), 1);
    }
}
