//! The subresource `history` of every stored kind, which Kubernetes does not have: an object's former versions.
//!
//! `NAME/history?limit=N` returns the changes of one object, newest first. With `deletedSinceRevision` or
//! `deletedSinceTime`, the name is ignored, and it returns the last changes of each object that was deleted since, and
//! whose name begins with `prefix`; `continue` in a large answer is the parameter for its rest. Invariant: the caller
//! may read the subresource, and may also get or list the objects themselves, so the past shows nobody a kind that is
//! closed to them. Rights in a namespace reach back only to its creation, because its name may have had another tenant.
//! Not here: the search (past.rs), what has changed since a moment (history/window.rs).

mod window;

use std::collections::HashSet;
use std::sync::Arc;

use apimachinery::kinds::Resource;
use apimachinery::status::Status;
use apimachinery::views::View as _;
use apimachinery::views::metav1::ManagedFieldsEntry;
use apimachinery::{Value, meta, time};
use apirequest::info::query_value;
use apirequest::{Body, response};
use auth::authz::Attributes;
use http::{HeaderValue, Response, StatusCode};
use serde_json::{Map, json};
use storage::etcd::Stored;
use storage::resources::NAMESPACES;
use storage::{group_resource, item};

use super::Call;
use crate::past::{KeyChange, KeyChanges, KeyHistory, Keys};

pub(super) const SUBRESOURCE: &str = "history";
const LIMIT_DEFAULT: u32 = 20;
const LIMIT_MAX: u32 = 10_000;
/// So many changed items of a list are enough to find their manager.
const ITEMS_COMPARED_MAX: usize = 8;

pub(super) async fn get(call: Call<'_>, store: &dyn KeyHistory) -> Result<Response<Body>, Status> {
    let (resource, cacher) = (&call.resource, call.server.cacher());
    if call.request.info().verb != "get" {
        return Err(Status::method_not_allowed(group_resource(resource), &call.request.info().verb));
    }
    // A namespace is authorized as if it were inside of itself, so the path must say so.
    let is_misplaced =
        !resource.namespaced && !["", &call.name].contains(&call.request.info().namespace.as_str());
    if is_misplaced || resource.is_computed() || !cacher.is_in_main_store(resource.stored()) {
        return Err(Status::no_such_resource());
    }
    let limit =
        parameter(&call, "limit", |text| text.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit)))?;

    if window::is_asked_for(&call) {
        return window::get(&call, store, limit.unwrap_or(LIMIT_DEFAULT)).await;
    }

    let mut keys = keys(&call)?;
    authorize(&call, &keys, &call.request.info().namespace).await?;
    call.request.notes().withhold_bodies();

    let first_revision = first_visible_revision(&call, &keys, store).await?;
    if let Keys::Deleted { since_revision, .. } = &mut keys {
        *since_revision = first_revision.unwrap_or(0).max(*since_revision);
    }

    // One more, for the manager of the oldest change.
    let limit: u32 = limit.unwrap_or(LIMIT_DEFAULT);
    let read = store.read(keys, limit + 1).await;
    let KeyChanges { mut changes, mut limits, rest } = read.map_err(Status::service_unavailable)?;
    if let Some(first) = first_revision {
        changes.retain(|change| change.revision >= first);
        // Also if nothing was removed, or the sentence would reveal the names of former objects.
        limits.push(format!("Your rights reach back to the creation of the namespace, at revision {first}."));
    }

    // As text at once, because trees are many times as large.
    let mut body = br#"{"items":["#.to_vec();
    for (place, changes) in changes.chunk_by(|one, next| one.key == next.key).enumerate() {
        body.extend((place > 0).then_some(b','));
        body.push(b'{');
        describe(&call, resource, changes, limit as usize, &mut body).await;
        body.push(b'}');
    }
    let rest = rest.map(|key| item_of(&call, resource, &key));
    body.extend(format!(r#"],"limits":{},"continue":{}}}"#, json!(limits), json!(rest)).into_bytes());
    Ok(response::bytes(StatusCode::OK, HeaderValue::from_static("application/json"), body))
}

/// `NAMESPACE/NAME`, or `NAME`.
fn item_of(call: &Call<'_>, resource: &Arc<Resource>, key: &[u8]) -> String {
    let root = call.server.cacher().key(resource.stored(), "");
    String::from_utf8_lossy(key.get(root.len()..).unwrap_or_default()).into_owned()
}

/// Writes the name and the first `limit` changes of one object, as members. Two versions are in memory at a time.
async fn describe(
    call: &Call<'_>,
    resource: &Arc<Resource>,
    changes: &[KeyChange],
    limit: usize,
    out: &mut Vec<u8>,
) {
    let item = item_of(call, resource, &changes[0].key);
    let (namespace, name) = item.split_once('/').unwrap_or(("", &item));
    out.extend(
        format!(r#""namespace":{},"name":{},"changes":["#, json!(namespace), json!(name)).into_bytes(),
    );
    let mut earlier = version(call, resource, &item, changes.first()).await;
    for (place, change) in changes.iter().enumerate().take(limit) {
        let own = earlier;
        earlier = version(call, resource, &item, changes.get(place + 1)).await;
        let object = own.as_ref().ok().and_then(Option::as_ref);
        let old = earlier.as_ref().ok().and_then(Option::as_ref);
        let kind = match change {
            KeyChange { value: None, .. } => "DELETED",
            KeyChange { is_creation: true, .. } => "ADDED",
            _ => "MODIFIED",
        };
        let shown = json!({
            "type": kind,
            "revision": change.revision,
            "time": change.time_ms.map(|time_ms| time::format_us(time_ms * 1000)),
            "manager": object.and_then(|new| manager(new, old)),
            "object": object,
            "error": own.as_ref().err().map(|status| &status.message),
        });
        out.extend((place > 0).then_some(b','));
        response::write_json(out, &shown);
    }
    out.push(b']');
}

/// The object after a change; `None` after a deletion.
async fn version(
    call: &Call<'_>,
    resource: &Arc<Resource>,
    item: &str,
    change: Option<&KeyChange>,
) -> Result<Option<Value>, Status> {
    let Some(KeyChange { value: Some(value), revision, .. }) = change else { return Ok(None) };
    let stored = Stored { value: value.clone(), revision: *revision };
    let shown = call.server.cacher().show_former(resource, item, stored).await?;
    Ok(Some(shown.record().decode()))
}

fn parameter<T>(call: &Call<'_>, name: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, Status> {
    let parsed =
        |text: String| parse(&text).ok_or_else(|| Status::bad_request(format!("invalid {name}: {text:?}")));
    query_value(call.query(), name).map(parsed).transpose()
}

fn keys(call: &Call<'_>) -> Result<Keys, Status> {
    let revision = parameter(call, "deletedSinceRevision", |text| text.parse().ok())?;
    let time_us = parameter(call, "deletedSinceTime", time::parse_us)?;
    let prefix = query_value(call.query(), "prefix").unwrap_or_default();
    let is_one = revision.is_none() && time_us.is_none();
    if call.resource.namespaced && call.namespace.is_empty() && (is_one || !prefix.is_empty()) {
        return Err(Status::bad_request("a name or a prefix needs a namespace"));
    }
    let key = |name: &str| call.server.cacher().key(call.resource.stored(), &item(&call.namespace, name));
    Ok(match is_one {
        true => Keys::One(key(&call.name)),
        false => Keys::Deleted {
            prefix: key(&prefix),
            since_revision: revision.unwrap_or(0),
            since_ms: time_us.unwrap_or(0) / 1000,
            from: call
                .server
                .cacher()
                .key(call.resource.stored(), &query_value(call.query(), "continue").unwrap_or_default()),
        },
    })
}

/// The revision that created the request's namespace. `None` for a caller who has the rights in the whole cluster.
async fn first_visible_revision(
    call: &Call<'_>,
    keys: &Keys,
    store: &dyn KeyHistory,
) -> Result<Option<i64>, Status> {
    let namespace = &call.request.info().namespace;
    if namespace.is_empty() {
        return Ok(None);
    }
    let Err(refusal) = authorize(call, keys, "").await else { return Ok(None) };

    let key = call.server.cacher().key(NAMESPACES.v1(), namespace);
    let created = store.create_revision(key).await.map_err(Status::service_unavailable)?;
    created.map(Some).ok_or(refusal)
}

/// Checks the caller's rights in `namespace`, or in the whole cluster if that is empty.
async fn authorize(call: &Call<'_>, keys: &Keys, namespace: &str) -> Result<(), Status> {
    let asked =
        Attributes { namespace, ..Attributes::of_request(call.request.caller(), call.request.info()) };
    let needed = match keys {
        Keys::One(_) => vec![Attributes { subresource: "", ..asked }],
        // A permission for the name in the path says nothing about other objects.
        Keys::Deleted { .. } => {
            let namespace = if call.resource.namespaced { namespace } else { "" };
            let all = Attributes { name: "", namespace, ..asked };
            vec![all, Attributes { verb: "list", subresource: "", ..all }]
        }
    };
    for attributes in &needed {
        call.server
            .authorizer()
            .decide_settled(call.server.cacher(), attributes)
            .await
            .or_refuse(attributes)?;
    }
    Ok(())
}

/// The field manager that made `new` of `old`: the owner of what has changed, or else the one with a new entry. `None`
/// for a write that only removes fields of others.
fn manager<'a>(new: &'a Value, old: Option<&'a Value>) -> Option<&'a str> {
    let entries = |object: &'a Value| meta::of(object).managed_fields().iter().map(ManagedFieldsEntry::of);
    let stamp = |entry: ManagedFieldsEntry<'a>| (entry.time().text(), entry.manager());
    let old = old.unwrap_or(&Value::Null);
    let earlier: HashSet<_> = entries(old).map(stamp).collect();
    let owners = entries(new).filter(|entry| owns_change(entry.fields_v1().json(), old, new)).map(stamp);
    let renewed = || entries(new).map(stamp).filter(|stamp| !earlier.contains(stamp)).max();
    Some(owners.max().or_else(renewed)?.1)
}

/// `fields` is a set in the form of `fieldsV1`.
fn owns_change(fields: &Value, old: &Value, new: &Value) -> bool {
    let Some(fields) = fields.as_object().filter(|fields| !fields.is_empty() && old != new) else {
        return old != new;
    };
    let (before, after) = (old.as_array().into_iter().flatten(), new.as_array().into_iter().flatten());
    let unchanged: HashSet<&Value> = before.clone().collect();
    let changed: Vec<&Value> =
        after.filter(|item| !unchanged.contains(item)).take(ITEMS_COMPARED_MAX).collect();
    fields.iter().any(|(step, inner)| match step.split_once(':') {
        Some(("f", name)) => owns_change(inner, &old[name], &new[name]),
        Some(("v", text)) => serde_json::from_str(text).is_ok_and(|item: Value| changed.contains(&&item)),
        Some(("k", text)) => {
            let key: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
            let has_key = |item: &&Value| key.iter().all(|(name, value)| item[name] == *value);
            let earlier = || before.clone().find(has_key).unwrap_or(&Value::Null);
            changed.iter().copied().find(has_key).is_some_and(|item| owns_change(inner, earlier(), item))
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_of_the_manager_that_owns_it_also_within_one_second() {
        let entry =
            |manager, fields| json!({"manager": manager, "time": "2026-01-01T00:00:00Z", "fieldsV1": fields});
        let of_item = |name: &str| json!({"f:items": {r#"k:{"name":"a"}"#: {".": {}, name: {}}}});
        let entries = [entry("sizer", of_item("f:size")), entry("painter", of_item("f:color"))];
        let object = |item| json!({"metadata": {"managedFields": entries}, "items": [{"name": "b"}, item]});
        let old = object(json!({"name": "a", "size": 1, "color": "red", "unowned": 1}));
        for (item, expected) in [
            (json!({"name": "a", "size": 2, "color": "red"}), Some("sizer")),
            (json!({"name": "a", "size": 1, "color": "blue"}), Some("painter")),
            (json!({"name": "a", "size": 1, "color": "red"}), None),
        ] {
            assert_eq!(manager(&object(item), Some(&old)), expected);
        }
    }
}
