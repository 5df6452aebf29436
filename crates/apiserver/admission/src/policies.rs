//! Admission policies: rules in the Common Expression Language, defined by objects of the cluster.
//!
//! A policy applies through its bindings. The feed updates both, and they are indexed by resource, so a request without
//! policies costs one look-up. Expressions are compiled at their first use, once per generation, and run like the rules
//! of custom resources (crates/apiserver/registry). Policies never apply to policies and their bindings, to reviews,
//! nor to the server's own writes. Source: apiserver `pkg/admission/plugin/policy`.
//! Not here: the language (crates/api/cel).

pub(crate) mod activation;
pub(crate) mod authorizer;
pub(crate) mod connect_options;
mod definition;
pub(crate) mod matching;
mod mutating;
mod parameters;
pub(crate) mod reinvocation;
mod validating;
pub(crate) mod versioned_attributes;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use apimachinery::kinds::Resource;
use apimachinery::views::View;
use apimachinery::views::admissionregistrationv1::{
    FailurePolicyType, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
    ValidatingAdmissionPolicyBindingSpec, ValidatingAdmissionPolicySpec,
};
use apimachinery::{Value, meta};
use cel::policies::Variables;
use parking_lot::{Mutex, RwLock};
use storage::feed::{Change, Reader};
use storage::object::Object;
use storage::resources::{MUTATING_WEBHOOKS, ResourceId, VALIDATING_WEBHOOKS};
use storage::watch_cache::WatchCache;

use crate::{Attributes, Operation};
pub use definition::{may_have_expressions, validate as validate_definition};
use matching::{Constraints, Table};
use parameters::{ConfigurationError, Params};
use versioned_attributes::VersionedAttributes;

pub const GROUP: &str = "admissionregistration.k8s.io";

#[derive(Default)]
pub(crate) struct Policies {
    validating: Family<validating::Compiled>,
    mutating: Family<mutating::Compiled>,
}

/// A policy with compiled expressions.
trait Compile {
    const POLICIES: ResourceId<'static>;
    const BINDINGS: ResourceId<'static>;

    fn compile(policy: &Value, fails_closed: bool) -> Self;
}

/// Policies of one kind with their bindings.
struct Family<T> {
    state: Mutex<State<T>>,
    table: RwLock<Arc<Table<Policy<T>>>>,
}

struct State<T> {
    policies: BTreeMap<String, (Arc<Object>, Arc<OnceLock<T>>)>,
    bindings: BTreeMap<String, Arc<Object>>,
    changed: bool,
}

struct Policy<T> {
    name: String,
    object: Arc<Object>,
    constraints: Constraints,
    fails_closed: bool,
    bindings: Vec<Binding>,
    compiled: Arc<OnceLock<T>>,
}

struct Binding {
    name: String,
    constraints: Constraints,
    object: Arc<Object>,
}

/// A policy that matches a request.
struct Match {
    /// The version in which the policy wants the object
    resource: Arc<Resource>,
    /// The matching bindings by their index, each with the parameters for its evaluations
    bindings: Vec<(usize, Result<Vec<Params>, ConfigurationError>)>,
}

impl<T> Default for Family<T> {
    fn default() -> Family<T> {
        let state = State { policies: BTreeMap::new(), bindings: BTreeMap::new(), changed: false };
        Family { state: Mutex::new(state), table: RwLock::default() }
    }
}

impl Reader for Policies {
    fn observe(&self, change: &Change) {
        if let Some(resource) = change.resource.as_ref().filter(|resource| resource.group == GROUP) {
            self.validating.observe(ResourceId::of(resource), change);
            self.mutating.observe(ResourceId::of(resource), change);
        }
    }

    fn settled(&self, _: &WatchCache) {
        self.validating.settle();
        self.mutating.settle();
    }
}

impl<T: Compile> Family<T> {
    fn observe(&self, id: ResourceId<'_>, change: &Change) {
        let mut state = self.state.lock();
        if id == T::BINDINGS {
            state.changed = true;
            match &change.new {
                Some(new) => state.bindings.insert(change.name.clone(), new.clone()),
                None => state.bindings.remove(&change.name),
            };
        } else if id == T::POLICIES {
            state.changed = true;
            let old = state.policies.remove(&change.name);
            if let Some(new) = &change.new {
                let identity = |object: &Object| {
                    let meta = meta::of(object.value());
                    (meta.uid().to_owned(), meta.generation())
                };
                let same = old.filter(|(old, _)| identity(old) == identity(new));
                let compiled = same.map_or_else(Arc::default, |(_, compiled)| compiled);
                state.policies.insert(change.name.clone(), (new.clone(), compiled));
            }
        }
    }

    fn settle(&self) {
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.changed) {
            return;
        }
        let mut bindings: BTreeMap<&str, Vec<Binding>> = BTreeMap::new();
        for (name, object) in &state.bindings {
            let spec = ValidatingAdmissionPolicyBinding::of(object.value()).spec();
            let constraints = Constraints::of_policy(spec.match_resources());
            let binding = Binding { name: name.clone(), constraints, object: object.clone() };
            bindings.entry(spec.policy_name()).or_default().push(binding);
        }
        let policies = state.policies.iter().filter_map(|(name, (object, compiled))| {
            Some(Policy::new(name, object, compiled, bindings.remove(name.as_str())?))
        });
        let table = Table::new(policies, |policy| &policy.constraints);
        *self.table.write() = Arc::new(table);
    }

    /// Policies that may apply to a resource, by name.
    fn about(&self, resource: &Resource) -> Vec<Arc<Policy<T>>> {
        self.table.read().of(resource).to_vec()
    }
}

impl Binding {
    /// A mutating binding has the same fields, without `validationActions`.
    fn spec(&self) -> ValidatingAdmissionPolicyBindingSpec<'_> {
        ValidatingAdmissionPolicyBinding::of(self.object.value()).spec()
    }
}

impl<T: Compile> Policy<T> {
    fn new(
        name: &str,
        object: &Arc<Object>,
        compiled: &Arc<OnceLock<T>>,
        bindings: Vec<Binding>,
    ) -> Policy<T> {
        let spec = common_spec(object.value());
        Policy {
            name: name.to_owned(),
            object: object.clone(),
            constraints: Constraints::of_policy(spec.match_constraints()),
            fails_closed: spec.failure_policy_enum() != FailurePolicyType::Ignore,
            bindings,
            compiled: compiled.clone(),
        }
    }

    /// Compiled at the first use, on the threads for expressions.
    fn compiled(&self) -> &T {
        self.compiled.get_or_init(|| T::compile(self.object.value(), self.fails_closed))
    }

    /// `None`: the policy does not apply to the request. `object` is the new object.
    async fn matches(
        &self,
        versioned: &VersionedAttributes<'_>,
        object: Option<&Value>,
    ) -> Result<Option<Match>, ConfigurationError> {
        let Some(resource) = self.constraints.matches(versioned, object)? else { return Ok(None) };
        let cacher = versioned.attributes.cacher();
        let kind = common_spec(self.object.value()).param_kind().option();
        let params = kind.map(|kind| parameters::resource(cacher, kind)).transpose()?;
        let mut bindings = Vec::new();
        for (index, binding) in self.bindings.iter().enumerate() {
            let found = match binding.constraints.matches(versioned, object) {
                Ok(None) => continue,
                Err(status) => Err(status.into()),
                Ok(Some(_)) => {
                    let reference = binding.spec().param_ref();
                    parameters::collect(cacher, params.as_ref(), reference, versioned.namespace_name()).await
                }
            };
            bindings.push((index, found));
        }
        Ok(Some(Match { resource, bindings }))
    }
}

/// For the fields that both kinds of policies have.
fn common_spec(policy: &Value) -> ValidatingAdmissionPolicySpec<'_> {
    ValidatingAdmissionPolicy::of(policy).spec()
}

fn compile_variables(policy: &Value) -> Variables {
    let spec = common_spec(policy);
    let mut variables = Variables::new(spec.param_kind().is_set());
    for variable in spec.variables() {
        variables.add(variable.name(), variable.expression());
    }
    variables
}

/// Whether policies apply to a request. They must not lock out their own repair, nor the reviews on which all
/// authentication and authorization rests. Source: pkg/kubeapiserver/admission/exclusion.
pub(crate) fn apply_to(attributes: &Attributes<'_>) -> bool {
    let resource = attributes.resource;
    let is_exempt = match &*resource.group {
        GROUP => !matches!(attributes.resource_id(), MUTATING_WEBHOOKS | VALIDATING_WEBHOOKS),
        _ => is_review(attributes),
    };
    !is_exempt && is_from_client(attributes)
}

pub(crate) fn is_review(attributes: &Attributes<'_>) -> bool {
    matches!(&*attributes.resource.group, "authentication.k8s.io" | "authorization.k8s.io")
}

/// False for the server's own writes, and for the deletion that follows an admitted eviction.
pub(crate) fn is_from_client(attributes: &Attributes<'_>) -> bool {
    let was_admitted = attributes.operation == Operation::Delete && !attributes.subresource.is_empty();
    !attributes.is_from_server() && !was_admitted
}
