//! The group `resource.k8s.io`: the rules that need more than the object.
//!
//! `adminAccess` needs a label on the namespace. The allocation and the users of a claim need a permission on
//! `resourceclaims/binding`, a driver's entries in `status.devices` one on `resourceclaims/driver`.
//! Source: upstream `pkg/registry/resource`. Not here: the rules for the object alone (apimachinery).

use std::collections::{BTreeMap, BTreeSet};

use admission::Environment;
use apimachinery::status::{FieldError, GroupResource, Path, Status};
use apimachinery::validate::{self, DeviceId};
use apimachinery::views::View;
use apimachinery::views::resourcev1::{
    AllocationResult, ResourceClaim, ResourceClaimStatus, ResourceClaimTemplate,
};
use apimachinery::{Value, kinds, meta};
use apirequest::user::split_service_account;
use auth::authz::{self, Decision};
use cel::devices::{SelectorError, check_compatible_selector};

use crate::{Part, Source, Write};

const GROUP: &str = "resource.k8s.io";
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";
const NODE_OF_TOKEN: &str = "authentication.kubernetes.io/node-name";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Class,
    Claim,
    ClaimTemplate,
}

pub(crate) async fn validate_create(
    environment: &Environment,
    write: &Write<'_>,
    kind: Kind,
    new: &Value,
) -> Result<Vec<FieldError>, Status> {
    let spec = match kind {
        Kind::Class => None,
        Kind::Claim => Some(ResourceClaim::of(new).spec()),
        Kind::ClaimTemplate => Some(ResourceClaimTemplate::of(new).spec().spec()),
    };
    let first_admin = spec.and_then(|spec| {
        spec.devices().requests().iter().position(|one| one.exactly().admin_access() == Some(true))
    });
    let mut errors = Vec::new();
    if let Some(index) = first_admin {
        let field = format!("spec.devices.requests[{index}].adminAccess");
        errors.extend(admin_access(environment, write.namespace, &field).await?);
    }
    errors.extend(selectors(environment, write, new, &Value::Null).await?);
    Ok(errors)
}

pub(crate) async fn validate_update(
    environment: &Environment,
    write: &Write<'_>,
    kind: Kind,
    part: Part,
    source: Source,
    new: &Value,
    old: &Value,
) -> Result<Vec<FieldError>, Status> {
    if part == Part::Main {
        // The spec of a claim cannot change at all.
        return if kind == Kind::Claim {
            Ok(Vec::new())
        } else {
            selectors(environment, write, new, old).await
        };
    }
    let (new, old) = (ResourceClaim::of(new).status(), ResourceClaim::of(old).status());
    let with_admin_access = |status: ResourceClaimStatus<'_>| {
        status.allocation().devices().results().iter().position(|one| one.admin_access() == Some(true))
    };
    let mut errors = Vec::new();
    if let (Some(index), None) = (with_admin_access(new), with_admin_access(old)) {
        let field = format!("status.allocation.devices.results[{index}].adminAccess");
        errors.extend(admin_access(environment, write.namespace, &field).await?);
    }
    if !environment.config.feature_gates.is_on("DRAResourceClaimGranularStatusAuthorization") {
        return Ok(errors);
    }
    let verb = if source == Source::Whole { "update" } else { "patch" };
    errors.extend(authorize_binding(environment, write, verb, new, old).await);
    errors.extend(authorize_drivers(environment, write, verb, new, old).await);
    Ok(errors)
}

/// Compiles the expressions that `old` does not have.
async fn selectors(
    environment: &Environment,
    write: &Write<'_>,
    new: &Value,
    old: &Value,
) -> Result<Vec<FieldError>, Status> {
    let known: BTreeSet<String> = validate::device_selectors(write.resource, old)
        .into_iter()
        .map(|(_, expression)| expression)
        .collect();
    let mut added = validate::device_selectors(write.resource, new);
    added.retain(|(_, expression)| !known.contains(expression));
    if added.is_empty() {
        return Ok(Vec::new());
    }
    let gates = &environment.config.feature_gates;
    let (oldest, has_shared_devices) =
        (gates.releases().min_compatible, gates.is_on("DRAConsumableCapacity"));
    let check = move |expression: &str| check_compatible_selector(expression, oldest, has_shared_devices);
    let error_of = move |(field, expression): (String, String)| match check(&expression).err()? {
        error @ SelectorError::TooCostly => {
            Some(FieldError::forbidden(&Path::new(&field), error.to_string()))
        }
        error => Some(FieldError::invalid(&Path::new(&field), expression, error.to_string())),
    };
    environment.pool.run(move || added.into_iter().filter_map(error_of).collect()).await
}

/// Reads the namespace from the store, so that a label that was just removed no longer counts.
async fn admin_access(
    environment: &Environment,
    namespace: &str,
    field: &str,
) -> Result<Option<FieldError>, Status> {
    let namespaces = kinds::find("", "v1", "namespaces").ok_or_else(Status::no_such_resource)?;
    let found = environment.cacher.fetch(namespaces, namespace).await?.0;
    let found = found.ok_or_else(|| Status::not_found(GroupResource::new("", "namespaces"), namespace))?;
    let why = format!(
        "admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace"
    );
    let is_allowed = meta::of(found.value()).label(ADMIN_LABEL) == Some("true");
    Ok((!is_allowed).then(|| FieldError::forbidden(&Path::new(field), why)))
}

async fn authorize_binding(
    environment: &Environment,
    write: &Write<'_>,
    verb: &str,
    new: ResourceClaimStatus<'_>,
    old: ResourceClaimStatus<'_>,
) -> Option<FieldError> {
    if new.allocation().json() == old.allocation().json()
        && new.reserved_for().json() == old.reserved_for().json()
    {
        return None;
    }
    let denial = denial(environment, write, verb, "binding", "", "").await?;
    let why = format!(
        r#"changing status.allocation or status.reservedFor requires resource="resourceclaims/binding", verb="{verb}" permission: {denial}"#
    );
    Some(FieldError::forbidden(&Path::new("status.allocation"), why))
}

async fn authorize_drivers(
    environment: &Environment,
    write: &Write<'_>,
    verb: &str,
    new: ResourceClaimStatus<'_>,
    old: ResourceClaimStatus<'_>,
) -> Option<FieldError> {
    if !new.allocation().is_set() {
        return None;
    }
    let mut verbs = vec![format!("arbitrary-node:{verb}")];
    if runs_on_allocated_node(write, new.allocation()) {
        verbs.insert(0, format!("associated-node:{verb}"));
    }
    'drivers: for driver in changed_drivers(new.devices().as_slice(), old.devices().as_slice()) {
        let mut first = None;
        for verb in &verbs {
            let Some(denial) = denial(environment, write, verb, "driver", write.namespace, driver).await
            else {
                continue 'drivers;
            };
            first.get_or_insert(denial);
        }
        let (verbs, denial) = (verbs.join(" "), first.unwrap_or_default());
        let why = format!(
            r#"changing status.devices requires resource="resourceclaims/driver", verb="[{verbs}]" permission: {denial}"#
        );
        // One refusal is enough, and a request can name any number of drivers.
        return Some(FieldError::forbidden(&Path::new("status.devices"), why));
    }
    None
}

fn changed_drivers<'a>(new: &'a [Value], old: &'a [Value]) -> BTreeSet<&'a str> {
    let mut known: BTreeMap<DeviceId<'a>, &Value> =
        old.iter().map(|device| (DeviceId::of(device), device)).collect();
    let mut drivers = BTreeSet::new();
    for device in new {
        let id = DeviceId::of(device);
        if known.remove(&id).is_none_or(|known| known != device) {
            drivers.insert(id.driver);
        }
    }
    drivers.extend(known.keys().map(|id| id.driver));
    drivers
}

/// Whether the caller is a service account with a token of the one node that the allocation selects.
fn runs_on_allocated_node(write: &Write<'_>, allocation: AllocationResult<'_>) -> bool {
    let Some([node]) = write.caller.extra.get(NODE_OF_TOKEN).map(Vec::as_slice) else { return false };
    let only =
        serde_json::json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]);
    split_service_account(&write.caller.name).is_some()
        && *allocation.node_selector().node_selector_terms().json() == only
}

/// Why the caller may not use a subresource of claims that exists only for authorization; `None` if it may.
async fn denial(
    environment: &Environment,
    write: &Write<'_>,
    verb: &str,
    subresource: &str,
    namespace: &str,
    name: &str,
) -> Option<String> {
    let asked = authz::Attributes {
        verb,
        is_resource: true,
        api_group: GROUP,
        api_version: &write.resource.version,
        resource: "resourceclaims",
        subresource,
        namespace,
        name,
        ..authz::Attributes::of_user(write.caller)
    };
    match environment.authorize(&asked).await {
        Decision::Allow(_) => None,
        Decision::Deny(why)
        | Decision::NoOpinion(why)
        | Decision::Failed(why)
        | Decision::FailedClosed(why) => Some(asked.forbidden(&why).message.to_string()),
    }
}
