//! Parameters of a binding: objects of the kind that its policy names.
//!
//! Source: apiserver `pkg/admission/plugin/policy/generic/policy_dispatcher.go`, `CollectParams`.

use std::sync::Arc;

use apimachinery::kinds::Resource;
use apimachinery::selector::{LabelSelector, SelectorError};
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::admissionregistrationv1::{ParamKind, ParamRef, ParameterNotFoundActionType};
use apimachinery::{Value, meta};
use storage::etcd::ReadError;
use storage::object::Object;
use storage::{Cacher, item};

/// The variable `params` of one evaluation; `None` if the policy or the binding has no parameters.
pub(super) type Params = Option<Arc<Value>>;

/// A policy or a binding cannot be applied to a request. The failure policy decides.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConfigurationError {
    #[error("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'")]
    UnknownKind { group: String, version: String, kind: String },
    #[error("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")]
    NamespaceMissing,
    #[error("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")]
    NamespaceForbidden,
    #[error("no params found for policy binding with `Deny` parameterNotFoundAction")]
    NotFound,
    #[error(transparent)]
    Selector(#[from] SelectorError),
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    #[error(transparent)]
    Status(#[from] Status),
}

pub(super) fn resource(cacher: &Cacher, kind: ParamKind<'_>) -> Result<Arc<Resource>, ConfigurationError> {
    let (group, version) = kind.api_version().split_once('/').unwrap_or(("", kind.api_version()));
    cacher.catalog().find_kind(group, version, kind.kind()).cloned().ok_or_else(|| {
        let [group, version, kind] = [group, version, kind.kind()].map(str::to_owned);
        ConfigurationError::UnknownKind { group, version, kind }
    })
}

/// A policy is evaluated once without parameters, or once for each object. `namespace` is the request's.
pub(super) async fn collect(
    cacher: &Cacher,
    resource: Option<&Arc<Resource>>,
    reference: ParamRef<'_>,
    namespace: &str,
) -> Result<Vec<Params>, ConfigurationError> {
    let Some(resource) = resource.filter(|_| reference.is_set()) else { return Ok(vec![None]) };
    let namespace = match (resource.namespaced, reference.namespace()) {
        (true, "") if namespace.is_empty() => return Err(ConfigurationError::NamespaceMissing),
        (true, "") => namespace,
        (false, "") => "",
        (true, named) => named,
        (false, _) => return Err(ConfigurationError::NamespaceForbidden),
    };
    let found = match reference.name() {
        "" => select(cacher, resource.stored(), reference, namespace)?,
        name => match cacher.cached(resource.stored(), &item(namespace, name)) {
            Some(object) => vec![object],
            // It may have been created a moment ago.
            None => Vec::from_iter(cacher.fetch(resource.stored(), &item(namespace, name)).await?.0),
        },
    };
    if found.is_empty() && reference.parameter_not_found_action_enum() == ParameterNotFoundActionType::Deny {
        return Err(ConfigurationError::NotFound);
    }
    let mut params = Vec::with_capacity(found.len());
    for object in found {
        let mut value = Value::clone(cacher.show(resource, &object).await?.value());
        meta::of_mut(&mut value).set_type(&resource.api_version(), &resource.kind);
        params.push(Some(Arc::new(value)));
    }
    Ok(params)
}

fn select(
    cacher: &Cacher,
    stored: &Resource,
    reference: ParamRef<'_>,
    namespace: &str,
) -> Result<Vec<Arc<Object>>, ConfigurationError> {
    let selector = LabelSelector::from_value(Some(reference.selector().json()))?;
    cacher.check_cached(stored, namespace)?;
    let snapshot = cacher.cache().snapshot(&*cacher.kind(stored)?);
    let all = snapshot.scan(namespace, None).map(|(_, object)| object);
    Ok(all.filter(|object| selector.matches_object(object.value())).collect())
}
