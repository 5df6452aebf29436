//! Prevents privilege escalation: a caller can only grant permissions that it has.
//!
//! Invariants: without the verb `escalate` (roles) or `bind` (bindings), a writer must have every permission that the
//! object grants, in its namespace, whatever field it changes: a label can aggregate a role into another. Only the
//! fields of the garbage collector are free. A role that has or had an aggregation rule counts as all permissions,
//! because its rules can grow later. Source: pkg/registry/rbac/*/policybased/storage.go.
//! Not here: reading or deleting RBAC objects, comparing rules (crates/apiserver/auth).

mod parameters;

use admission::Environment;
use apimachinery::status::{GroupResource, Status, quote};
use apimachinery::views::View;
use apimachinery::views::rbacv1::{ClusterRole, RoleBinding};
use apimachinery::{Value, meta};
use apirequest::User;
use apirequest::user::GROUP_MASTERS;
use auth::authz::Attributes;
use auth::authz::coverage::{self, Limits, Missing};
use auth::authz::rules::Rule;
use indexmap::IndexMap;
use storage::group_resource;
use storage::resources::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, ResourceId};

use crate::Write;

const GROUP: &str = "rbac.authorization.k8s.io";
/// The steps allow a role with 20 000 values from a user who holds 1 000 rules.
const LIMITS: Limits = Limits { listed_max: 10_000, steps_max: 25_000_000 };

/// Checks the creation (`old` is absent) or update of a role or a binding. Other kinds always pass. As upstream, this
/// comes before validation.
pub(crate) async fn check(
    environment: &Environment,
    write: &Write<'_>,
    name_in_path: &str,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    if write.resource.group != GROUP
        || write.caller.is_in(GROUP_MASTERS)
        || old.is_some_and(|old| admission::changes_only_garbage_collection(object, old))
    {
        return Ok(());
    }
    let grant = Grant { environment, write, name_in_path, object, old };
    match Box::pin(grant.check()).await {
        // The writer's own permissions may be newer than the index.
        Err(_) if environment.cacher.settle().await => Box::pin(grant.check()).await,
        checked => checked,
    }
}

/// The same for a valid admission policy or its binding.
pub(crate) async fn check_parameters(
    environment: &Environment,
    write: &Write<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    if write.resource.group != parameters::GROUP || write.caller.is_in(GROUP_MASTERS) {
        return Ok(());
    }
    Box::pin(parameters::check(environment, write, object, old)).await
}

/// A write of a role or a binding.
struct Grant<'a> {
    environment: &'a Environment,
    write: &'a Write<'a>,
    /// Empty for a POST, so a permission for one name does not cover that.
    name_in_path: &'a str,
    object: &'a Value,
    old: Option<&'a Value>,
}

impl Grant<'_> {
    async fn check(&self) -> Result<(), Status> {
        if matches!(ResourceId::of(self.write.resource), ROLE_BINDINGS | CLUSTER_ROLE_BINDINGS) {
            self.check_binding().await
        } else {
            self.check_role().await
        }
    }

    async fn check_role(&self) -> Result<(), Status> {
        if self.may("escalate", group_resource(self.write.resource), self.name_in_path).await {
            return Ok(());
        }
        self.check_held(Rule::read_all(self.object)).await?;
        let aggregates =
            |role: &Value| !ClusterRole::of(role).aggregation_rule().cluster_role_selectors().is_empty();
        if aggregates(self.object) || self.old.is_some_and(aggregates) {
            let held = self.check_held(Rule::everything().to_vec()).await;
            held.map_err(|_| {
                self.forbidden("must have cluster-admin privileges to use the aggregationRule")
            })?;
        }
        Ok(())
    }

    async fn check_binding(&self) -> Result<(), Status> {
        let role = RoleBinding::of(self.object).role_ref();
        let (kind, name) = (role.kind(), role.name());
        let plural = match kind {
            "ClusterRole" => CLUSTER_ROLES.plural,
            "Role" => ROLES.plural,
            _ => return Err(Status::unforeseen(format!("unsupported role reference kind: {}", quote(kind)))),
        };
        if self.may("bind", GroupResource::new(role.api_group(), plural), name).await {
            return Ok(());
        }
        match self.environment.authorizer.rbac().role_rules(kind, name, self.write.namespace) {
            Some(rules) => self.check_held(rules.to_vec()).await,
            None if kind == "Role" && self.write.namespace.is_empty() => {
                Err(Status::bad_request("Namespace parameter required."))
            }
            None if name.is_empty() => Err(Status::bad_request("Name parameter required.")),
            None => Err(self.role_not_found(name)),
        }
    }

    async fn may(&self, verb: &str, roles: GroupResource<'_>, name: &str) -> bool {
        let attributes = Attributes {
            verb,
            is_resource: true,
            api_group: roles.group,
            api_version: "*",
            resource: roles.resource,
            namespace: self.write.namespace,
            name,
            ..Attributes::of_user(self.write.caller)
        };
        self.environment.authorizer.decide(&attributes).await.allows()
    }

    /// Fails if the caller lacks one of these permissions. The comparison runs beside the threads of requests.
    async fn check_held(&self, wanted: Vec<Rule>) -> Result<(), Status> {
        let caller = self.write.caller.clone();
        let (owned, missing) = self.environment.authorizer.rbac().rules_for(&caller, self.write.namespace);
        let errors: Vec<Status> = missing.iter().map(|role| self.role_not_found(&role.name)).collect();
        let compare = move || refusal(&caller, &coverage::missing(&owned, &wanted, LIMITS), &errors);
        self.environment.pool.run(compare).await?.map_or(Ok(()), |why| Err(self.forbidden(&why)))
    }

    /// As upstream, the error names the resource of the request, not that of the role.
    fn role_not_found(&self, name: &str) -> Status {
        Status::not_found(group_resource(self.write.resource), name)
    }

    fn forbidden(&self, why: &str) -> Status {
        Status::forbidden(group_resource(self.write.resource), meta::of(self.object).name(), why)
    }
}

/// Upstream's text: one line per missing rule, sorted. `None` if nothing is missing.
fn refusal(caller: &User, missing: &Missing, errors: &[Status]) -> Option<String> {
    if missing.rules.is_empty() {
        let why = "the rules are too many to compare with those of the user; split the role";
        return missing.is_incomplete.then(|| why.to_owned());
    }
    let mut lines: Vec<String> = compact(&missing.rules).iter().map(describe).collect();
    lines.sort();
    lines.dedup();
    lines.extend(missing.is_incomplete.then(|| "(further permissions are not listed)".to_owned()));
    let mut text = format!(
        "user {} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
        quote(&caller.name),
        quote_all(&caller.groups),
        lines.join("\n")
    );
    if !errors.is_empty() {
        text.push_str(&format!("; resolution errors: [{}]", apiconfig::aggregate(errors)));
    }
    Some(text)
}

/// Joins rules for resources that differ only in the verb.
fn compact(rules: &[Rule]) -> Vec<Rule> {
    let (paths, resources): (Vec<&Rule>, _) =
        rules.iter().partition(|rule| !rule.non_resource_urls.is_empty());
    let mut joined: IndexMap<_, Rule> = IndexMap::new();
    for rule in resources {
        joined
            .entry((&rule.api_groups, &rule.resources, &rule.resource_names))
            .and_modify(|other| other.verbs.extend(rule.verbs.iter().cloned()))
            .or_insert_with(|| rule.clone());
    }
    joined.into_values().chain(paths.into_iter().cloned()).collect()
}

fn describe(rule: &Rule) -> String {
    let parts = [
        ("APIGroups", &rule.api_groups),
        ("Resources", &rule.resources),
        ("NonResourceURLs", &rule.non_resource_urls),
        ("ResourceNames", &rule.resource_names),
        ("Verbs", &rule.verbs),
    ];
    let parts: Vec<String> = parts
        .into_iter()
        .filter(|(_, texts)| !texts.is_empty())
        .map(|(name, texts)| format!("{name}:{}", quote_all(texts)))
        .collect();
    format!("{{{}}}", parts.join(", "))
}

/// Go's `%q` of a list of strings.
fn quote_all(texts: &[String]) -> String {
    let texts: Vec<String> = texts.iter().map(|text| quote(text)).collect();
    format!("[{}]", texts.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_lists_what_is_missing_as_upstream_does() {
        let rule = |verb: &str, resource: &str| Rule {
            verbs: vec![verb.to_string()],
            api_groups: vec![String::new()],
            resources: vec![resource.to_string()],
            ..Rule::default()
        };
        let rules = vec![rule("get", "secrets"), rule("get", "pods"), rule("list", "secrets")];
        let missing = Missing { rules, is_incomplete: false };
        let text = refusal(&User::new("jiang", &["dev", "system:authenticated"]), &missing, &[]).unwrap();
        assert_eq!(
            text,
            "user \"jiang\" (groups=[\"dev\" \"system:authenticated\"]) is attempting to grant RBAC permissions not \
             currently held:\n{APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"get\"]}\n{APIGroups:[\"\"], \
             Resources:[\"secrets\"], Verbs:[\"get\" \"list\"]}"
        );
    }
}
