//! The author of an admission policy or its binding must be allowed to read the parameters, which an expression could
//! put into a message.
//!
//! Source: pkg/registry/admissionregistration/*/authz.go.

use admission::Environment;
use apimachinery::status::{FieldError, Path, Status};
use apimachinery::views::View;
use apimachinery::views::admissionregistrationv1::{
    ParamKind, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use apimachinery::{Value, meta};
use apirequest::User;
use auth::authz::{Attributes, Decision};
use storage::group_kind;
use storage::resources::{
    MUTATING_POLICIES, MUTATING_POLICY_BINDINGS, ResourceId, VALIDATING_POLICIES, VALIDATING_POLICY_BINDINGS,
};

use crate::Write;

pub(super) const GROUP: &str = admission::policies::GROUP;

/// Upstream's texts. `user` is formatted by `describe`.
#[derive(Debug, thiserror::Error)]
enum Denial {
    #[error(
        "user {user} must have \"get\" permission on all objects of the referenced paramKind (kind={kind}, apiVersion={api_version})"
    )]
    Kind { user: String, kind: String, api_version: String },
    #[error("user {user} does not have \"{verb}\" permission on the object referenced by paramRef")]
    Reference { user: String, verb: String },
    #[error(
        "unable to {failed_step} to determine minimum required permissions and user {user} does not have \"{verb}\" permission for all groups, versions and resources"
    )]
    UnknownKind { failed_step: String, user: String, verb: &'static str },
    #[error("{0}")]
    AuthorizerFailed(String),
}

/// Checks the creation (`old` is absent) or update of an object of `GROUP`.
pub(super) async fn check(
    environment: &Environment,
    write: &Write<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let (field, checked) = match ResourceId::of(write.resource) {
        MUTATING_POLICIES | VALIDATING_POLICIES => {
            ("paramKind", check_kind(environment, write, object, old).await)
        }
        MUTATING_POLICY_BINDINGS => {
            ("paramRef", check_reference(environment, write, MUTATING_POLICIES, object).await)
        }
        VALIDATING_POLICY_BINDINGS => {
            ("paramRef", check_reference(environment, write, VALIDATING_POLICIES, object).await)
        }
        _ => return Ok(()),
    };
    checked.map_err(|denial| {
        let error = FieldError::forbidden(&Path::new("spec").child(field), denial.to_string());
        Status::invalid(group_kind(write.resource), meta::of(object).name(), &[error])
    })
}

/// Mutating policies and their bindings have the same fields for parameters as validating ones.
fn param_kind(policy: &Value) -> ParamKind<'_> {
    ValidatingAdmissionPolicy::of(policy).spec().param_kind()
}

async fn check_kind(
    environment: &Environment,
    write: &Write<'_>,
    policy: &Value,
    old: Option<&Value>,
) -> Result<(), Denial> {
    let kind = param_kind(policy);
    if !kind.is_set()
        || old.is_some_and(|old| param_kind(old).json() == kind.json())
        || may_read(environment, write, &Target::of(environment, kind), "get", "*", "*").await?
    {
        return Ok(());
    }
    let (kind, api_version) = (kind.kind().to_owned(), kind.api_version().to_owned());
    Err(Denial::Kind { user: describe(write.caller), kind, api_version })
}

/// Also for an update that keeps the reference.
async fn check_reference(
    environment: &Environment,
    write: &Write<'_>,
    policies: ResourceId<'static>,
    binding: &Value,
) -> Result<(), Denial> {
    let spec = ValidatingAdmissionPolicyBinding::of(binding).spec();
    let (policy_name, reference) = (spec.policy_name(), spec.param_ref());
    if !reference.is_set() {
        return Ok(());
    }
    let policy =
        environment.cacher.fetch(policies.v1(), policy_name).await.ok().and_then(|(policy, _)| policy);
    let kind = param_kind(policy.as_ref().map_or(&Value::Null, |policy| policy.value()));
    let target = Target::of(environment, kind);
    let verb = if reference.name().is_empty() { "list" } else { "get" };
    if may_read(environment, write, &target, verb, reference.namespace(), reference.name()).await? {
        return Ok(());
    }
    let user = describe(write.caller);
    let failed_step = match &policy {
        None => format!("get policy {policy_name}"),
        Some(_) if kind.is_set() && target.resource == "*" => {
            format!("resolve paramKind &{{{} {}}}", kind.api_version(), kind.kind())
        }
        // Upstream's text for mutating policies has the two the other way round.
        Some(_) if policies == MUTATING_POLICIES => {
            return Err(Denial::Reference { user: verb.into(), verb: user });
        }
        Some(_) => return Err(Denial::Reference { user, verb: verb.into() }),
    };
    Err(Denial::UnknownKind { failed_step, user, verb })
}

/// The resource of a `paramKind`. What is unknown is `*`, which needs the permission for all.
struct Target {
    group: String,
    version: String,
    resource: String,
}

impl Target {
    fn of(environment: &Environment, kind: ParamKind<'_>) -> Target {
        let (group, version) = match kind.api_version() {
            "" => ("*", "*"),
            api_version => api_version.split_once('/').unwrap_or(("", api_version)),
        };
        let catalog = environment.cacher.catalog();
        let resource = catalog.find_kind(group, version, kind.kind()).map_or("*", |found| &found.plural);
        Target { group: group.to_owned(), version: version.to_owned(), resource: resource.to_owned() }
    }
}

async fn may_read(
    environment: &Environment,
    write: &Write<'_>,
    target: &Target,
    verb: &str,
    namespace: &str,
    name: &str,
) -> Result<bool, Denial> {
    let attributes = Attributes {
        verb,
        is_resource: true,
        namespace,
        api_group: &target.group,
        api_version: &target.version,
        resource: &target.resource,
        name,
        ..Attributes::of_user(write.caller)
    };
    match environment.authorize(&attributes).await {
        Decision::Failed(why) | Decision::FailedClosed(why) => Err(Denial::AuthorizerFailed(why)),
        decision => Ok(decision.allows()),
    }
}

/// Go's `%v` of a user.
fn describe(user: &User) -> String {
    let extra: Vec<String> =
        user.extra.iter().map(|(key, values)| format!("{key}:[{}]", values.join(" "))).collect();
    format!("&{{{} {} [{}] map[{}]}}", user.name, user.uid, user.groups.join(" "), extra.join(" "))
}
