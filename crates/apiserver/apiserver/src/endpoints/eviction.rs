//! `pods/{name}/eviction`: deletes a pod if its disruption budgets allow it.
//!
//! Rules and texts are upstream's (`pkg/registry/core/pod/storage/eviction.go`). The budget is decremented, on
//! condition of its revision, before the pod is deleted. So concurrent evictions cannot use the same disruption.
//! Admission plugins check the Eviction; the writes that follow from it are made by the server itself.
//! Not here: computing the allowed disruptions (the disruption controller).

use std::sync::Arc;

use apimachinery::kinds::custom::has_condition;
use apimachinery::kinds::{self, Resource};
use apimachinery::selector::LabelSelector;
use apimachinery::status::{Cause, FieldError, GroupKind, GroupResource, Path, Status};
use apimachinery::version::Release;
use apimachinery::views::corev1::{ConditionStatus, Pod, PodCondition, PodConditionMut, PodMut, PodPhase};
use apimachinery::views::metav1::Condition;
use apimachinery::views::policyv1::{
    Eviction, PodDisruptionBudget, PodDisruptionBudgetMut, PodDisruptionBudgetStatus,
    UnhealthyPodEvictionPolicyType,
};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta, time};
use apirequest::options::{DeleteOptions, Freshness, IGNORE_READ_ERROR, WriteOptions};
use apirequest::{Body, User, negotiate, now_s};
use http::{Response, StatusCode};
use registry::{Part, Registry, Source, Updated, Write, check_preconditions};
use serde_json::json;
use storage::group_resource;
use storage::object::Object;

use super::Call;
use super::body::{self, Expected};

/// Upstream's errors name the resource in the singular.
const BUDGETS: GroupResource<'static> = GroupResource::new("policy", "poddisruptionbudget");
/// Source: upstream eviction.go, for a budget that its controller has not processed yet.
const RETRY_AFTER_S: u32 = 10;
/// Limit of pods that are recorded as disrupted in a budget. Source: upstream eviction.go `MaxDisruptedPodSize`.
const DISRUPTED_PODS_MAX: usize = 2_000;
const REFUSED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";
/// Source: upstream eviction.go `EvictionsRetry`.
const ATTEMPTS_MAX: u32 = 20;
const CONFLICT: u16 = 409;

/// Why a pod may be evicted.
enum Permission {
    /// It has ended, no budget selects it, or its budget was decremented.
    Unconditional,
    /// It has not started, and must not have become ready meanwhile.
    Pending,
    /// It is not ready, so this budget does not count it; it must not have become ready meanwhile.
    Unready(String),
}

/// Context of the writes that the server itself makes for an eviction.
struct ServerWrites<'a> {
    call: &'a Call<'a>,
    user: User,
    dry_run: bool,
}

impl ServerWrites<'_> {
    fn write<'a>(&'a self, resource: &'a Arc<Resource>, subresource: &'a str) -> Write<'a> {
        let call = self.call;
        Write {
            options: WriteOptions { dry_run: self.dry_run, ..WriteOptions::default() },
            deadline: call.deadline(),
            ..Write::by_server(&self.user, resource, &call.namespace, subresource)
        }
    }
}

pub(super) async fn evict(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    let mut options = WriteOptions::parse(call.query(), "CreateOptions")?;
    let bytes = call.request.read_body().await?;
    let expected = Expected::named("policy/v1", "Eviction", "policy.v1.Eviction").or("policy/v1beta1");
    let (mut eviction, _) =
        body::read(&expected, &call.content_type(), &bytes, options.field_validation, call.request.notes())?;
    if meta::of(&eviction).name() != call.name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    if Eviction::of(&eviction).delete_options().ignore_store_read_error_with_cluster_breaking_potential()
        == Some(true)
    {
        let (options, why) =
            (Path::new("deleteOptions"), "can not be set for pod eviction, try after removing the option");
        let error = FieldError::invalid(&options.child(IGNORE_READ_ERROR), true, why);
        return Err(Status::invalid(GroupKind::new("policy", "Eviction"), &call.name, &[error]));
    }
    let dry_run = Vec::from_iter(Eviction::of(&eviction).delete_options().dry_run());
    if options.dry_run && !matches!(dry_run[..], [] | ["All"]) {
        let why =
            format!("Non-matching dry-run options in request and content: [All] and [{}]", dry_run.join(" "));
        return Err(Status::unforeseen(why));
    }
    let delete = DeleteOptions::parse("", Some(Eviction::of(&eviction).delete_options().json()))?;
    options.dry_run |= delete.dry_run;
    let registry = call.server.registry();
    registry.admit_body(&call.write(options.clone()), &call.name, &mut eviction).await?;
    let (writes, mut attempt) =
        (ServerWrites { call: &call, user: User::server(), dry_run: options.dry_run }, 1);
    loop {
        let freshness = Freshness::Consistent;
        let pod = registry
            .cacher()
            .get(&call.resource, &call.namespace, &call.name, freshness, call.deadline())
            .await?;
        let permission = match Pod::of(pod.value()).status().phase_enum() {
            PodPhase::Succeeded | PodPhase::Failed => Permission::Unconditional,
            _ if meta::of(pod.value()).deletion_timestamp().is_some() => Permission::Unconditional,
            PodPhase::Pending => Permission::Pending,
            _ => check_budget(&writes, pod.value()).await?,
        };
        let mut delete = delete.clone();
        let guards = !matches!(permission, Permission::Unconditional)
            && delete.precondition_resource_version.is_none();
        if guards {
            delete.precondition_resource_version = Some(pod.revision().to_string());
        }
        match (remove(registry, &writes.write(&call.resource, ""), &call.name, delete).await, permission) {
            (Ok(()), _) => break,
            (Err(status), Permission::Unready(budget)) if guards && status.code == CONFLICT => {
                return Err(being_processed(&budget));
            }
            (Err(status), Permission::Pending)
                if guards && status.code == CONFLICT && attempt < ATTEMPTS_MAX =>
            {
                attempt += 1;
            }
            (Err(status), _) => return Err(status),
        }
    }
    let done =
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    negotiate::encode_object("meta.v1.Status", &call.request.parts().headers, StatusCode::CREATED, &done)
}

async fn remove(
    registry: &Registry,
    write: &Write<'_>,
    name: &str,
    mut delete: DeleteOptions,
) -> Result<(), Status> {
    if !write.options.dry_run {
        let marked = mark_disrupted(registry, write, name, &delete).await?;
        if delete.precondition_resource_version.is_some() {
            delete.precondition_resource_version = Some(marked.revision().to_string());
        }
    }
    registry.delete(write, name, &delete).await.map(drop)
}

/// Adds the reason to the pod, so that a Job does not count the eviction as a failure.
async fn mark_disrupted(
    registry: &Registry,
    write: &Write<'_>,
    name: &str,
    delete: &DeleteOptions,
) -> Result<Arc<Object>, Status> {
    // This write does not change the owners of fields.
    let write = Write {
        subresource: "status",
        applies: true,
        manager: String::new(),
        options: write.options.clone(),
        conversions: Default::default(),
        empty_fields: Default::default(),
        ..*write
    };
    let mut edit = |current: &Value| {
        check_preconditions(write.resource, name, current, delete)?;
        Ok(disrupted(current, now_s()))
    };
    match registry.update(&write, name, Part::Status, Source::Patch, &mut edit).await? {
        Updated::Object(pod) => Ok(pod),
        Updated::Missing => Err(Status::not_found(group_resource(write.resource), name)),
    }
}

/// The pod with the condition `DisruptionTarget`.
fn disrupted(pod: &Value, now_s: i64) -> Value {
    let (type_, reason, message) = ("DisruptionTarget", "EvictionByEvictionAPI", "Eviction API: evicting");
    let target = json!({
        "type": type_, "status": "True", "lastProbeTime": null, "lastTransitionTime": time::format_s(now_s),
        "reason": reason, "message": message,
    });
    let mut conditions = Pod::of(pod).status().conditions().as_slice().to_vec();
    match conditions.iter_mut().find(|condition| PodCondition::of(condition).type_() == type_) {
        // The condition was set earlier, so its time stays.
        Some(known) if PodCondition::of(known).status_enum() == ConditionStatus::True => {
            PodConditionMut::of(known).reason().set(reason);
            PodConditionMut::of(known).message().set(message);
        }
        Some(known) => *known = target,
        None => conditions.push(target),
    }
    let mut pod = pod.clone();
    PodMut::of(&mut pod).status().conditions().set_json(conditions.into());
    pod
}

async fn check_budget(writes: &ServerWrites<'_>, pod: &Value) -> Result<Permission, Status> {
    let call = writes.call;
    let Some(budgets) = kinds::find("policy", "v1", "poddisruptionbudgets") else {
        return Ok(Permission::Unconditional);
    };
    let matching = matching_budgets(call, budgets, pod).await?;
    let budget = match matching.as_slice() {
        [] => return Ok(Permission::Unconditional),
        [budget] => budget,
        _ => {
            return Err(Status::unforeseen(
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ));
        }
    };
    let name = meta::of(budget.value()).name().to_owned();
    if !has_condition(pod, "Ready") && allows_unready_pods(budget.value()) {
        return Ok(Permission::Unready(name));
    }
    let release = call.server.config().feature_gates.releases().emulated;
    let mut edit = |current: &Value| decrement(release, current, &call.name);
    let write = writes.write(budgets, "status");
    match call.server.registry().update(&write, &name, Part::Status, Source::Patch, &mut edit).await? {
        // Missing: the budget was deleted, so the pod may be evicted.
        Updated::Object(_) | Updated::Missing => Ok(Permission::Unconditional),
    }
}

async fn matching_budgets(
    call: &Call<'_>,
    budgets: &Resource,
    pod: &Value,
) -> Result<Vec<Arc<Object>>, Status> {
    let snapshot = call.server.cacher().consistent(budgets, call.deadline()).await?;
    let all = snapshot.scan(&call.namespace, None);
    let matching = all.filter(|(_, budget)| {
        let selector = PodDisruptionBudget::of(budget.value()).spec().selector();
        LabelSelector::from_value(Some(selector.json())).is_ok_and(|selector| selector.matches_object(pod))
    });
    Ok(matching.map(|(_, budget)| budget.clone()).collect())
}

/// Evicting a pod that is not ready does not harm a healthy application.
fn allows_unready_pods(budget: &Value) -> bool {
    let budget = PodDisruptionBudget::of(budget);
    let always =
        budget.spec().unhealthy_pod_eviction_policy_enum() == UnhealthyPodEvictionPolicyType::AlwaysAllow;
    let (current, desired) = (budget.status().current_healthy(), budget.status().desired_healthy());
    always || (desired > 0 && current >= desired)
}

fn refuse(why: String) -> Status {
    Status::too_many_requests(REFUSED, 0).with_cause(budget_cause(why))
}

fn budget_cause(message: String) -> Cause {
    Cause { reason: "DisruptionBudget".to_owned(), message, field: String::new() }
}

fn being_processed(budget: &str) -> Status {
    let why = format!("The disruption budget {budget} is still being processed by the server.");
    refuse(why).retry_after_s(RETRY_AFTER_S)
}

fn why_exhausted(status: PodDisruptionBudgetStatus<'_>) -> String {
    const NOT_NOW: &str = "does not allow evicting pods currently";
    let (desired, current) = (status.desired_healthy(), status.current_healthy());
    let condition = status.conditions().iter().find(|condition| condition.type_() == "DisruptionAllowed");
    match condition.filter(|condition| condition.status() == "False" && !condition.message().is_empty()) {
        Some(failed) if failed.reason() == "SyncFailed" => {
            format!("{NOT_NOW} because it failed sync: {}", failed.message())
        }
        _ if current <= desired => format!("needs {desired} healthy pods and has {current} currently"),
        Some(other) => format!("{NOT_NOW} ({}): {}", other.reason(), other.message()),
        None => NOT_NOW.to_owned(),
    }
}

/// The budget with one allowed disruption less, or an error if there is none.
fn decrement(release: Release, budget: &Value, pod: &str) -> Result<Value, Status> {
    let (name, status) = (meta::of(budget).name(), PodDisruptionBudget::of(budget).status());
    if status.observed_generation() < meta::of(budget).generation() {
        return Err(being_processed(name));
    }
    let allowed = status.disruptions_allowed();
    let forbid = |why: &str, cause: &str| {
        let message = format!("The disruption budget {name} does not allow evicting pods currently: {cause}");
        let status = Status::forbidden(BUDGETS, name, why);
        Err(if release >= Release(37) { status.with_cause(budget_cause(message)) } else { status })
    };
    if allowed < 0 {
        return forbid("pdb disruptions allowed is negative", "pdb disruptions allowed is negative");
    }
    if status.disrupted_pods().len() > DISRUPTED_PODS_MAX {
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        return forbid(why, "too many pending evictions not confirmed by PDB controller");
    }
    if allowed == 0 {
        return Err(refuse(format!("The disruption budget {name} {}", why_exhausted(status))));
    }
    let (mut decremented, now) = (budget.clone(), time::format_s(now_s()));
    let mut view = PodDisruptionBudgetMut::of(&mut decremented);
    let mut new = view.status();
    new.disruptions_allowed().set(allowed - 1);
    new.disrupted_pods().insert(pod, now.as_str());
    if allowed == 1 {
        // The condition says at once that the last disruption is taken.
        let conditions = new.conditions().into_vec();
        conditions.retain(|condition| Condition::of(condition).type_() != "DisruptionAllowed");
        conditions.push(json!({
            "type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
            "observedGeneration": status.observed_generation(), "lastTransitionTime": now,
        }));
    }
    Ok(decremented)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evicted_pod_says_so_once() {
        let pod = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let once = disrupted(&pod, 0);
        assert_eq!(once["status"]["conditions"][0], pod["status"]["conditions"][0]);
        assert_eq!(once["status"]["conditions"][1]["reason"], "EvictionByEvictionAPI");
        assert_eq!(disrupted(&once, 60), once);
    }

    #[test]
    fn a_budget_is_spent_one_by_one_and_then_refuses() {
        let budget = |allowed: i64| {
            json!({
                "metadata": {"name": "b", "generation": 1},
                "status": {"observedGeneration": 1, "disruptionsAllowed": allowed, "desiredHealthy": 2, "currentHealthy": 2},
            })
        };
        let decremented = decrement(Release::DEFAULT, &budget(1), "p").unwrap();
        assert_eq!(decremented["status"]["disruptionsAllowed"], 0);
        assert_eq!(decremented["status"]["conditions"][0]["reason"], "InsufficientPods");
        assert!(decremented["status"]["disruptedPods"]["p"].is_string());
        let refused = decrement(Release::DEFAULT, &decremented, "q").unwrap_err();
        assert_eq!((refused.code, refused.message.as_str()), (429, REFUSED));
        assert!(refused.has_cause("DisruptionBudget"));
        let mut fresh = budget(1);
        fresh["metadata"]["generation"] = json!(2);
        assert_eq!(
            decrement(Release::DEFAULT, &fresh, "p").unwrap_err().details.unwrap().retry_after_s,
            RETRY_AFTER_S
        );
    }
}
