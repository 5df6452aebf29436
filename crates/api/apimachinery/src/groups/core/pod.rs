//! Pod. The rules of its spec also hold in the templates of workloads (pod_template.rs).

mod container;
mod defaults;
pub(super) mod downward_api;
pub(super) mod image;
pub(crate) mod placement;
mod prepare;
mod probes;
pub(crate) mod qos;
mod resize;
pub(super) mod security;
pub(super) mod spec;
mod status;
mod table;
mod update;
pub(crate) mod usage;
pub(crate) mod warnings;

use std::collections::BTreeMap;

use serde_json::json;

use crate::amounts::Amounts;
use crate::checks::{ip, metadata};
use crate::defaulter::Defaulter;
use crate::groups::core::shown;
use crate::printer::{Column, Now};
use crate::status::quote;
use crate::strategy::{
    Context, EphemeralContainers, MetadataField, Options, Part, Resize, Status, Strategy, Subresource,
    UpdateWarnings,
};
use crate::version::Release;
use crate::views::corev1::{Pod, PodAt, PodMut, PodPhase, PodStatusMut, ScopedResourceSelectorRequirement};
use crate::views::{Fill, View, ViewMut};
use crate::{Value, names};

/// Marks the pod that shows a static pod of a kubelet.
const MIRROR: &str = "kubernetes.io/config.mirror";
/// Source: upstream core/v1 `DefaultTerminationGracePeriodSeconds`.
const GRACE_PERIOD_S: i64 = 30;
/// Ten years: longer than any real grace period, and small enough to avoid overflows.
const GRACE_PERIOD_S_MAX: i64 = 10 * 365 * 86_400;
pub(super) const DEFAULTS: &[Defaulter] = defaults::DEFAULTS;
pub(crate) const DEFAULTS_SINCE_37: &[Defaulter] = defaults::DEFAULTS_SINCE_37;

pub(crate) struct PodStrategy;

impl<'a> Strategy<'a> for PodStrategy {
    type Object = Pod<'a>;

    const OPTIONS: Options = Options {
        pod_spec_path: Some(&["spec"]),
        status_has_defaults: false,
        update_warnings: UpdateWarnings::Never,
        returns_deleted_object: true,
        indexed_by_node: true,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = table::COLUMNS;

    fn initial_status(pod: Pod<'_>, status: &mut Value) {
        let mut status = PodStatusMut::of(status);
        status.phase().set("Pending");
        status.qos_class().set(qos::reported(pod));
    }

    fn prepare_create(pod: PodMut<'_>, context: &Context<'_>) {
        prepare::create(pod, context.now_s);
    }

    fn complete(release: Release, part: Part, pod: PodMut<'_>, old: Option<Pod<'_>>) {
        if release >= Release(37) {
            prepare::since_37(part, pod, old);
        }
    }

    fn validate(pod: PodAt<'_>, old: Option<Pod<'_>>) {
        metadata_and_spec(pod);
        if old.is_none() {
            on_create(pod);
        }
    }

    fn validate_update(pod: PodAt<'_>, old: Pod<'_>) {
        update::validate(pod, old);
    }

    fn warnings(pod: PodAt<'_>) {
        warnings::of_name(pod.metadata(), "the Pod's hostname");
        warnings::of(pod.metadata(), pod.spec());
    }

    fn prepare_warnings(pod: PodAt<'_>) {
        if pod.spec().os().name().text() != "windows" {
            warnings::of_app_armor(pod.metadata().annotations(), pod.spec());
        }
    }

    fn cells(pod: Pod<'_>, now: Now) -> Vec<Value> {
        table::row(pod, now)
    }

    fn row_condition(pod: Pod<'_>) -> Option<Value> {
        let (reason, message) = match pod.status().phase_enum() {
            PodPhase::Succeeded => ("Succeeded", "The pod has completed successfully."),
            PodPhase::Failed => ("Failed", "The pod failed."),
            _ => return None,
        };
        Some(json!({"type": "Completed", "status": "True", "reason": reason, "message": message}))
    }

    /// A pod that does not run on a node is deleted at once.
    fn grace_period_s(pod: Pod<'_>, requested_s: Option<i64>) -> i64 {
        if pod.spec().node_name().is_empty() || has_ended(pod) {
            return 0;
        }
        let period_s =
            requested_s.or(pod.spec().termination_grace_period_seconds()).unwrap_or(GRACE_PERIOD_S);
        // As upstream, negative values mean one second.
        if period_s < 0 { 1 } else { period_s.min(GRACE_PERIOD_S_MAX) }
    }

    fn quota_usage(pod: Pod<'_>, now_s: i64, used: &mut Amounts) {
        usage::add(pod, now_s, used);
    }

    fn matches_quota_scope(pod: Pod<'_>, scope: ScopedResourceSelectorRequirement<'_>) -> bool {
        usage::matches_scope(pod, scope)
    }
}

impl Subresource<'_, Status> for PodStrategy {
    const KEPT_METADATA: &'static [MetadataField] = &[MetadataField::OwnerReferences];

    fn prepare(mut pod: PodMut<'_>, old: Pod<'_>, _context: &Context<'_>) {
        prepare::status(PodStatusMut::of(pod.status().place().object()), old.status());
    }

    fn validate(pod: PodAt<'_>, old: Pod<'_>) {
        status::validate(pod, old);
    }

    fn part_warnings(pod: PodAt<'_>) {
        let status = pod.status();
        let hosts = status.host_ips().iter().map(|host| host.cast());
        status.pod_ips().iter().chain(hosts).for_each(|entry| ip::warn_of_address(&entry.ip()));
    }
}

impl Subresource<'_, EphemeralContainers> for PodStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn prepare(mut pod: PodMut<'_>, old: Pod<'_>, _context: &Context<'_>) {
        let sent = pod.spec().ephemeral_containers().remove();
        pod.spec().set_json(old.spec().json().clone());
        pod.spec().ephemeral_containers().copy_from(&sent);
    }

    fn refusal(old: Pod<'_>) -> Option<&'static str> {
        is_mirror(old).then_some("static pods do not support ephemeral containers")
    }

    /// Ephemeral containers can be added, but not changed or removed.
    fn validate(pod: PodAt<'_>, old: Pod<'_>) {
        metadata::prefix(pod.metadata(), names::dns1123_subdomain);
        let containers = pod.spec().ephemeral_containers();
        let by_name: BTreeMap<_, _> = containers.view().iter().map(|one| (one.name(), one)).collect();
        for known in old.spec().ephemeral_containers() {
            let what = match by_name.get(known.name()) {
                Some(kept) if kept.is_same(known) => continue,
                Some(kept) => format!("changed\n{}", shown::describe_changes("", *kept, known)),
                None => "removed\n".to_owned(),
            };
            containers.forbidden(format!(
                "existing ephemeral containers {} may not be {what}",
                quote(known.name())
            ));
        }
    }
}

impl Subresource<'_, Resize> for PodStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn prepare(mut pod: PodMut<'_>, old: Pod<'_>, _context: &Context<'_>) {
        resize::prepare(pod.spec(), old.spec());
    }

    fn refusal(old: Pod<'_>) -> Option<&'static str> {
        if is_mirror(old) {
            return Some("static pods cannot be resized");
        }
        (old.spec().os().name() == "windows").then_some("windows pods cannot be resized")
    }

    fn validate(pod: PodAt<'_>, old: Pod<'_>) {
        resize::validate(pod, old);
    }
}

fn is_mirror(pod: Pod<'_>) -> bool {
    pod.metadata().annotation(MIRROR).is_some()
}

fn has_ended(pod: Pod<'_>) -> bool {
    matches!(pod.status().phase_enum(), PodPhase::Failed | PodPhase::Succeeded)
}

/// Validates a new pod.
fn on_create(pod: PodAt<'_>) {
    let spec = pod.spec();

    if !spec.ephemeral_containers().is_empty() {
        spec.ephemeral_containers().forbidden("cannot be set on create");
    }
    if !spec.node_name().is_empty() && !spec.scheduling_gates().is_empty() {
        spec.node_name().forbidden("cannot be set until all schedulingGates have been cleared");
    }
    security::annotations_match(pod.metadata().annotations(), spec);
}

/// Rules that hold for a pod at all times.
fn metadata_and_spec(pod: PodAt<'_>) {
    let (metadata, spec) = (pod.metadata(), pod.spec());
    spec::annotations(metadata.annotations(), spec);
    spec::validate(spec, Some(metadata));
    if spec.service_account_name().is_empty() {
        for source in spec.volumes().iter().flat_map(|volume| volume.projected().sources()) {
            source
                .service_account_token()
                .forbid_if_set("must not be specified when serviceAccountName is not set");
        }
    }
    spec.containers().iter().chain(spec.init_containers()).for_each(container::trimmed_image);
}
