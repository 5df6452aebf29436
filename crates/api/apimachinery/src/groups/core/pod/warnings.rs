//! Warnings about pods and their templates. Source: upstream `pkg/api/pod/warnings.go`.

use std::collections::{BTreeMap, BTreeSet};

use super::security::{APP_ARMOR, SECCOMP_OF_CONTAINER, SECCOMP_OF_POD};
use super::{container, prepare};
use crate::checks::ip;
use crate::groups::core::volume::overlaps;
use crate::groups::core::{persistent_volume_claim, resources};
use crate::names;
use crate::status::quote;
use crate::views::corev1::{ContainerPort, EnvVar, NodeSelectorTermAt, PodSpecAt, VolumeAt};
use crate::views::metav1::ObjectMetaAt;
use crate::views::{At, ListAt, TextMapAt, View};

/// Each port is compared with this many earlier ones of its number. A response has room for fewer warnings.
const SAME_PORTS_MAX: usize = 128;
const OLD_SECCOMP: &str = r#"non-functional in v1.27+; use the "seccompProfile" field instead"#;
const BYTES: [&str; 2] = ["memory", "ephemeral-storage"];
const NO_POD: &str = "a null labelSelector results in matching no pod";
const OLD_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        r#"non-functional in v1.16+; use the "priorityClassName" field instead"#,
    ),
    ("security.alpha.kubernetes.io/sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        r#"non-functional in v1.11+; use the "sysctls" field instead"#,
    ),
];
const OLD_LABELS: [(&str, &str); 8] = [
    ("beta.kubernetes.io/arch", r#"deprecated since v1.14; use "kubernetes.io/arch" instead"#),
    ("beta.kubernetes.io/os", r#"deprecated since v1.14; use "kubernetes.io/os" instead"#),
    (
        "failure-domain.beta.kubernetes.io/region",
        r#"deprecated since v1.17; use "topology.kubernetes.io/region" instead"#,
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        r#"deprecated since v1.17; use "topology.kubernetes.io/zone" instead"#,
    ),
    (
        "beta.kubernetes.io/instance-type",
        r#"deprecated since v1.17; use "node.kubernetes.io/instance-type" instead"#,
    ),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    (
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
        "deprecated since v1.22; use Taints and Tolerations instead",
    ),
    ("node-role.kubernetes.io/master", r#"use "node-role.kubernetes.io/control-plane" instead"#),
];

/// Of an object whose name becomes part of `what`, such as "the Pod's hostname".
pub(crate) fn of_name(metadata: ObjectMetaAt<'_>, what: &str) {
    let reasons = names::dns1123_label(metadata.name().text());
    if !reasons.is_empty() {
        metadata.name().warn(format!(
            "this is used in {what}, which can result in surprising behavior; a DNS label is recommended: [{}]",
            reasons.join(" ")
        ));
    }
}

/// Of a pod or a pod template.
pub(crate) fn of(metadata: ObjectMetaAt<'_>, spec: PodSpecAt<'_>) {
    placement(spec);
    let annotations = metadata.annotations();
    for (name, why) in OLD_ANNOTATIONS {
        if annotations.key(name).is_set() {
            annotations.key(name).warn(why);
        }
    }
    spec.volumes().iter().for_each(deprecated_sources);
    spec.volumes().view().iter().for_each(|volume| overlaps::warn(&spec.root(), volume));
    duplicates(spec.host_aliases().iter().map(|alias| alias.ip()), "ip");
    let secrets = || spec.image_pull_secrets().iter().map(|secret| secret.name());
    duplicates(secrets(), "name");
    secrets().filter(|name| name.is_empty()).for_each(|name| name.warn(r#"invalid empty name """#));
    BYTES.iter().for_each(|name| resources::warn_of_fraction(&spec.overhead().key(name)));
    if annotations.key(SECCOMP_OF_POD).is_set() && !spec.security_context().seccomp_profile().is_set() {
        annotations.key(SECCOMP_OF_POD).warn(OLD_SECCOMP);
    }
    for container in container::all_of(spec) {
        if annotations.is_set() && !container.security_context().seccomp_profile().is_set() {
            let name = format!("{SECCOMP_OF_CONTAINER}{}", container.name().text());
            let annotation = annotations.key(&name);
            if annotation.is_set() {
                annotation.warn(OLD_SECCOMP);
            }
        }
        for name in BYTES {
            resources::warn_of_fraction(&container.resources().limits().key(name));
            resources::warn_of_fraction(&container.resources().requests().key(name));
        }
        hidden_variables(container.env());
    }
    ports(spec);
    let grace = spec.termination_grace_period_seconds();
    if grace.int() < 0 {
        grace.warn("must be >= 0; negative values are invalid and will be treated as 1");
    }
    let affinity = spec.affinity();
    for side in [affinity.pod_affinity(), affinity.pod_anti_affinity().cast()] {
        for term in side.required_during_scheduling_ignored_during_execution() {
            if !term.label_selector().is_set() {
                term.label_selector().warn(NO_POD);
            }
        }
        for weighted in side.preferred_during_scheduling_ignored_during_execution() {
            let term = weighted.pod_affinity_term();
            if !term.label_selector().is_set() {
                term.label_selector().warn(NO_POD);
            }
        }
    }
    spec.dns_config().nameservers().iter().for_each(|server| ip::warn_of_address(&server));
    spec.host_aliases().iter().for_each(|alias| ip::warn_of_address(&alias.ip()));
}

/// Of the annotations that give a container a profile that no field gives it.
pub(crate) fn of_app_armor(annotations: TextMapAt<'_>, spec: PodSpecAt<'_>) {
    if !annotations.is_set() {
        return;
    }
    let of_pod = spec.security_context().app_armor_profile().view();
    for container in container::all_of(spec) {
        let name = format!("{APP_ARMOR}{}", container.name().text());
        let annotation = annotations.key(&name);
        if annotation.is_set()
            && !container.security_context().app_armor_profile().is_set()
            && !prepare::app_armor_profile(annotation.text()).is_some_and(|profile| of_pod.is_same(&profile))
        {
            annotation.warn(r#"deprecated since v1.30; use the "appArmorProfile" field instead"#);
        }
    }
}

/// Of a term that selects nodes. Validation has checked the values only if the term is required.
pub(crate) fn of_node_term(term: NodeSelectorTermAt<'_>) {
    for requirement in term.match_expressions() {
        deprecated_key(requirement.key());
        for value in requirement.values() {
            for why in names::label_value(value.text()) {
                value.warn(format!("{} is invalid, {why}", value.text()));
            }
        }
    }
}

fn placement(spec: PodSpecAt<'_>) {
    for (name, at) in spec.node_selector().entries() {
        if let Some(why) = deprecated_label(name) {
            at.warn(why);
        }
    }
    let nodes = spec.affinity().node_affinity();
    nodes
        .required_during_scheduling_ignored_during_execution()
        .node_selector_terms()
        .iter()
        .for_each(of_node_term);
    for term in nodes.preferred_during_scheduling_ignored_during_execution() {
        of_node_term(term.preference());
    }
    for constraint in spec.topology_spread_constraints() {
        deprecated_key(constraint.topology_key());
        if !constraint.label_selector().is_set() {
            constraint.label_selector().warn(NO_POD);
        }
    }
}

fn deprecated_key(key: At<'_, &str>) {
    if let Some(why) = deprecated_label(key.text()) {
        key.warn(format!("{} is {why}", key.text()));
    }
}

pub(crate) fn deprecated_label(name: &str) -> Option<&'static str> {
    OLD_LABELS.iter().find(|(old, _)| *old == name).map(|(_, why)| *why)
}

fn deprecated_sources(volume: VolumeAt<'_>) {
    for (source, why) in [
        (*volume.photon_persistent_disk(), "deprecated in v1.11, non-functional in v1.16+"),
        (*volume.git_repo(), "deprecated in v1.11, and disabled by default in v1.33+"),
        (*volume.scale_io(), "deprecated in v1.16, non-functional in v1.22+"),
        (*volume.flocker(), "deprecated in v1.22, non-functional in v1.25+"),
        (
            *volume.storageos().reported_as(&volume, "storageOS"),
            "deprecated in v1.22, non-functional in v1.25+",
        ),
        (*volume.quobyte(), "deprecated in v1.22, non-functional in v1.25+"),
        (*volume.glusterfs(), "deprecated in v1.25, non-functional in v1.26+"),
        (*volume.cephfs(), "deprecated in v1.28, non-functional in v1.31+"),
        (*volume.rbd(), "deprecated in v1.28, non-functional in v1.31+"),
    ] {
        if source.is_set() {
            source.warn(why);
        }
    }
    persistent_volume_claim::spec_warnings(volume.ephemeral().volume_claim_template().spec());
}

fn duplicates<'a>(values: impl Iterator<Item = At<'a, &'a str>>, field: &str) {
    let mut seen = BTreeSet::new();
    for value in values.filter(|value| !seen.insert(value.text())) {
        value.warn(format!("duplicate {field} {}", quote(value.text())));
    }
}

/// The last of two variables of one name counts, unless it is made from the first.
fn hidden_variables(variables: ListAt<'_, EnvVar<'_>>) {
    let mut seen = BTreeSet::new();
    for variable in variables {
        let (name, value) = (variable.name().text(), variable.value().text());
        if seen.insert(name) {
            continue;
        }
        let reference = format!("$({name})");
        let extends = !variable.value_from().is_set() && value != reference && value.contains(&reference);
        if !extends {
            variable.warn(format!(
                "hides previous definition of {name:?}, which may be dropped when using apply"
            ));
        }
    }
}

fn ports(spec: PodSpecAt<'_>) {
    let mut numbers: BTreeMap<(i64, &str), Vec<(String, &str, i64)>> = BTreeMap::new();
    let mut names: BTreeMap<&str, String> = BTreeMap::new();
    for container in container::all_of(spec) {
        for port in container.ports() {
            let (address, on_host) = (port.host_ip().text(), port.host_port().int());
            if !address.is_empty() && on_host == 0 {
                port.warn(format!("hostIP set without hostPort: {}", port_text(port.view())));
            }
            let others = numbers.entry((port.container_port().int(), port.protocol().text())).or_default();
            for (other, other_address, other_on_host) in others.iter().take(SAME_PORTS_MAX) {
                if (*other_address, *other_on_host) == (address, on_host) {
                    port.warn(format!("duplicate port definition with {other}"));
                } else if on_host == 0 || *other_on_host == 0 {
                    port.warn(format!("overlapping port definition with {other}"));
                } else if on_host == *other_on_host && other_address.is_empty() != address.is_empty() {
                    port.warn(format!("dangerously ambiguous port definition with {other}"));
                }
            }
            others.push((port.path_text(), address, on_host));
        }
    }
    for container in container::all_of(spec) {
        for port in container.ports() {
            let name = port.name().text();
            match names.get(name) {
                _ if name.is_empty() => {}
                None => {
                    names.insert(name, port.path_text());
                }
                Some(other) => port.warn(format!(
                    "duplicate port name {name:?} with {other}, services and probes that select ports by name will \
                     use {other}"
                )),
            }
        }
    }
}

/// As Go's `%+v` prints it.
fn port_text(port: ContainerPort<'_>) -> String {
    let (name, number, protocol, address) =
        (port.name(), port.container_port(), port.protocol(), port.host_ip());
    format!(
        "{{Name:{name} HostPort:{} ContainerPort:{number} Protocol:{protocol} HostIP:{address}}}",
        port.host_port()
    )
}
