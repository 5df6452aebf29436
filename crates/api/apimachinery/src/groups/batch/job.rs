//! Job.

mod indexes;
pub(super) mod spec;
mod status;

use serde_json::json;

use crate::checks::labels;
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod_template::{CONTAINERS, IMAGES, SELECTOR};
use crate::groups::core::{pod, pod_template};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Context, Options, Status, Strategy, Subresource};
use crate::views::batchv1::{Job, JobAt, JobMut, JobSpecAt, PodFailurePolicyOnPodConditionsPatternMut};
use crate::views::corev1::{
    ConditionStatus, Container, ContainerMut, PodSpec, PodSpecMut, PodTemplateSpec, PodTemplateSpecMut,
};
use crate::views::{Fill, View, ViewMut};
use crate::{Value, names, selector, time};

const JOB_NAME: &str = "batch.kubernetes.io/job-name";
const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![default_job, |mut pattern: PodFailurePolicyOnPodConditionsPatternMut<'_>| pattern
        .status()
        .set_default("True")];

pub(crate) struct JobStrategy;

impl<'a> Strategy<'a> for JobStrategy {
    type Object = Job<'a>;

    const OPTIONS: Options = Options {
        pod_spec_path: pod_template::POD_SPEC_PATH,
        inherits_labels: true,
        orphans_by_default: true,
        orphaning_warning: Some(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to \
             remove them or set propagationPolicy=Orphan to suppress this warning",
        ),
        unknown_selector: |field| format!("field label {field:?} not supported for Job"),
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Status", "Status of the job."),
        column("Completions", "The number of pods which reached phase Succeeded."),
        column("Duration", "Time required to complete the job."),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ];

    /// Generates a selector and labels that are unique for the job.
    fn prepare_create(mut job: JobMut<'_>, _context: &Context<'_>) {
        let sent = job.view();
        if sent.spec().manual_selector() == Some(true) {
            return;
        }
        let (name, uid) = (sent.metadata().name().to_owned(), sent.metadata().uid().to_owned());
        // Upstream's default makes one map of both, so the job gets the generated labels too. If the client has sent
        // these labels itself, the registry restores them.
        if sent.metadata().field("labels") == Some(pod_template::labels(sent.spec().template()).json()) {
            job.metadata().set("labels", None);
        }
        let mut spec = job.spec();
        for (key, value) in
            [("job-name", &name), (JOB_NAME, &name), ("controller-uid", &uid), (CONTROLLER_UID, &uid)]
        {
            if spec.view().template().metadata().label(key).is_none() {
                spec.template().metadata().set_label(key, value);
            }
        }
        spec.selector().match_labels().into_map().entry(CONTROLLER_UID).or_insert(uid.into());
        labels_from_template(&mut job);
    }

    fn validate(job: JobAt<'_>, old: Option<Job<'_>>) {
        let (metadata, spec) = (job.metadata(), job.spec());
        if old.is_none() || !job.is_since(37) {
            generated_selector(job, old);
        }
        spec_and_selector(spec);
        // Upstream reports these errors of an update twice.
        if old.is_some() && !job.is_since(37) {
            spec_and_selector(spec);
        }
        let completions = spec.completions().int();
        if spec.completion_mode().text() == "Indexed" && completions > 0 {
            let name = metadata.name();
            let last = format!("{}-{}", name.text(), completions - 1);
            if !names::dns1123_label(&last).is_empty() {
                name.invalid(format!("will not able to create pod with invalid DNS label: {last}"));
            }
        }
    }

    fn validate_update(job: JobAt<'_>, old: Job<'_>) {
        let (spec, before) = (job.spec(), old.spec());
        let completions = spec.completions();
        if spec.completion_mode().text() != "Indexed" {
            completions.require_unchanged(before.completions());
        } else if completions.is_set()
            && ![before.completions(), spec.parallelism().view()].contains(&completions.view())
        {
            completions.invalid("can only be modified in tandem with spec.parallelism");
        }
        spec.selector().require_unchanged(before.selector());
        template_changes(job, old);
        spec.completion_mode().require_unchanged(before.completion_mode());
        spec.pod_failure_policy().require_unchanged(before.pod_failure_policy());
        spec.backoff_limit_per_index().require_unchanged(before.backoff_limit_per_index());
        spec.managed_by().require_unchanged(before.managed_by());
        spec.success_policy().require_unchanged(before.success_policy());
    }

    fn warnings(job: JobAt<'_>) {
        spec::warnings(job.spec());
    }

    fn create_warnings(job: JobAt<'_>) {
        pod::warnings::of_name(job.metadata(), pod_template::NAME_IS_USED_IN);
        Self::warnings(job);
    }

    fn cells(job: Job<'_>, now: Now) -> Vec<Value> {
        let (spec, succeeded) = (job.spec(), job.status().succeeded());
        let completions = match (spec.completions(), spec.parallelism()) {
            (Some(completions), _) => format!("{succeeded}/{completions}"),
            (None, Some(parallelism @ 2..)) => format!("{succeeded}/1 of {parallelism}"),
            (None, _) => format!("{succeeded}/1"),
        };
        let end_s = job.status().completion_time().unix_s().unwrap_or(now.0);
        let duration =
            job.status().start_time().unix_s().map(|start_s| time::human_duration(end_s - start_s));
        let holds = |type_: &&str| {
            let condition = job.status().conditions().iter().find(|condition| condition.type_() == *type_);
            condition.is_some_and(|condition| condition.status_enum() == ConditionStatus::True)
        };
        let state = ["Complete", "Failed"]
            .into_iter()
            .find(holds)
            .or(job.metadata().deletion_timestamp().map(|_| "Terminating"))
            .or(["Suspended", "FailureTarget"].into_iter().find(holds));
        cells![
            job.metadata().name(),
            state.unwrap_or("Running"),
            completions,
            duration.unwrap_or_default(),
            now.age(job),
            pod_template::container_names(spec.template()),
            pod_template::images(spec.template()),
            selector::format(spec.selector().option().map(View::json)),
        ]
    }
}

impl Subresource<'_, Status> for JobStrategy {
    fn validate(job: JobAt<'_>, old: Job<'_>) {
        status::validate(job, old);
    }
}

/// What a cron job's template leaves out stays out until there is a job.
fn default_job(mut job: JobMut<'_>) {
    labels_from_template(&mut job);
    let Some(sent) = job.view().spec().option() else { return };
    let backoff_limit = if sent.backoff_limit_per_index().is_some() { i32::MAX } else { 6 };
    let replacement = if sent.pod_failure_policy().is_set() { "Failed" } else { "TerminatingOrFailed" };
    let mut spec = job.spec();
    if !spec.parallelism().is_set() {
        spec.completions().set_default(1);
    }
    spec.parallelism().set_default(1);
    spec.backoff_limit().set_default(backoff_limit);
    spec.completion_mode().set_default("NonIndexed");
    spec.suspend().set_default(false);
    spec.pod_replacement_policy().set_default(replacement);
    spec.manual_selector().set_default(false);
}

/// A job without labels takes those of its pods.
fn labels_from_template(job: &mut JobMut<'_>) {
    let sent = job.view();
    let labels = pod_template::labels(sent.spec().template());
    if !labels.is_empty() && sent.metadata().labels().next().is_none() {
        let labels = labels.json().clone();
        job.metadata().set("labels", Some(labels));
    }
}

fn spec_and_selector(spec: JobSpecAt<'_>) {
    spec::validate(spec);
    if !spec.selector().is_set() {
        spec.selector().required("");
    }
    labels::selector(spec.selector());
    labels::selected_by(spec.template().metadata().labels(), spec.selector().view());
}

/// Unless the client specified the selector, it must be the one that `prepare_create` generates.
fn generated_selector(job: JobAt<'_>, old: Option<Job<'_>>) {
    let (metadata, spec) = (job.metadata(), job.spec());
    let selector = spec.selector();
    if spec.manual_selector().is_true() || !selector.is_set() {
        return;
    }
    let (uid, name) = (metadata.uid().text(), metadata.name().text());
    let expected = [("controller-uid", uid), ("job-name", name), (CONTROLLER_UID, uid), (JOB_NAME, name)];
    // Jobs from before Kubernetes 1.27 lack the labels with a prefix.
    let had = |label| old.is_none_or(|old| old.spec().template().metadata().label(label).is_some());
    let expected = if had(CONTROLLER_UID) && had(JOB_NAME) { &expected[..] } else { &expected[..2] };
    let labels = spec.template().metadata().labels();
    for &(label, value) in expected {
        let given = labels.key(label);
        if !given.is_set() {
            given.required(&format!("must be '{value}'"));
        } else if given.text() != value {
            given.invalid_as(labels::in_order(labels), format!("must be '{value}'"));
        }
    }
    let of = |label: &str| expected.iter().find(|(name, _)| *name == label).map(|(_, value)| *value);
    if selector::LabelSelector::from_value(Some(selector.json())).is_ok_and(|selector| !selector.matches(of))
    {
        selector.invalid("`selector` not auto-generated");
    }
}

fn is_suspended_without_pods(job: Job<'_>) -> bool {
    let has_stopped = !job.status().start_time().is_set() || status::has(job, "Suspended", "True");
    job.spec().suspend() == Some(true) && has_stopped && job.status().active() == 0
}

/// A suspended job may change the choice of nodes with the template's metadata, and the resources of containers.
fn template_changes(job: JobAt<'_>, old: Job<'_>) {
    let (template, before) = (job.spec().template(), old.spec().template());
    let may_move = match job.gates().is_on("MutableSchedulingDirectivesForSuspendedJobs") {
        true => is_suspended_without_pods(old),
        false => old.spec().suspend() == Some(true) && !old.status().start_time().is_set(),
    };
    let may_resize =
        job.gates().is_on("MutablePodResourcesForSuspendedJobs") && is_suspended_without_pods(old);
    if !may_move && !may_resize {
        return template.require_unchanged(before);
    }
    let (new, mut allowed) = (template.view(), before.json().clone());
    let mut fields = PodTemplateSpecMut::of(&mut allowed);
    if may_move {
        for name in ["labels", "annotations"] {
            fields.metadata().set(name, new.metadata().field(name).cloned());
        }
        take_placement(fields.spec(), new.spec(), before.spec());
    }
    if may_resize {
        take_resources(fields.spec(), new.spec());
        template.spec().require_unchanged(PodTemplateSpec::of(&allowed).spec());
    } else {
        template.require_unchanged(View::of(&allowed));
    }
}

fn take_placement(mut spec: PodSpecMut<'_>, new: PodSpec<'_>, old: PodSpec<'_>) {
    if !old.affinity().pod_affinity().is_set() && !old.affinity().pod_anti_affinity().is_set() {
        spec.affinity().set_json(new.affinity().option().map(|_| json!({})).into());
    }
    spec.affinity().node_affinity().copy_from(new.affinity().node_affinity());
    spec.node_selector().copy_from(new.node_selector());
    spec.tolerations().copy_from(new.tolerations());
    spec.scheduling_gates().copy_from(new.scheduling_gates());
}

fn take_resources(mut spec: PodSpecMut<'_>, new: PodSpec<'_>) {
    let resize = |(mut container, new): (ContainerMut<'_>, Container<'_>)| {
        container.resources().copy_from(new.resources());
    };
    spec.containers().items().zip(new.containers()).for_each(resize);
    spec.init_containers().items().zip(new.init_containers()).for_each(resize);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::strategy::erased::AnyStrategy;
    use crate::validate::tests::CONTEXT;

    #[test]
    fn a_job_selects_its_own_pods_unless_told_otherwise() {
        let mut job = json!({"metadata": {"name": "a", "uid": "u"}, "spec": {"template": {"spec": {}}}});
        AnyStrategy::prepare_create(&JobStrategy, &mut job, &CONTEXT);
        assert_eq!(job["spec"]["selector"], json!({"matchLabels": {CONTROLLER_UID: "u"}}));
        assert_eq!(job["spec"]["template"]["metadata"]["labels"]["job-name"], "a");
        assert_eq!(job["metadata"]["labels"], job["spec"]["template"]["metadata"]["labels"]);
        let manual = json!({"metadata": {"name": "a"}, "spec": {"manualSelector": true}});
        let mut kept = manual.clone();
        AnyStrategy::prepare_create(&JobStrategy, &mut kept, &CONTEXT);
        assert_eq!(kept, manual);
    }
}
