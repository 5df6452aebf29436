//! Containers of a pod: regular ones, init containers (including sidecars), and ephemeral ones for debugging.

use std::collections::{BTreeMap, BTreeSet};

use super::spec::PodContext;
use super::{downward_api, probes, security};
use crate::groups::core::{resources, volume};
use crate::names;
use crate::views::corev1::{
    Container, ContainerAt, ContainerPort, ContainerResizePolicy, ContainerRestartPolicy, EnvVarAt,
    EphemeralContainerAt, PodSpecAt,
};
use crate::views::{ListAt, View};

const PULL_POLICIES: &[&str] = &["Always", "IfNotPresent", "Never"];
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
const RESTART_POLICIES: &[&str] = &["Always", "Never", "OnFailure"];
const RULES_NEED_POLICY: &str = "must specify restartPolicy when restart rules are used";

/// Every container of a pod.
pub(super) fn all_of(spec: PodSpecAt<'_>) -> impl Iterator<Item = ContainerAt<'_>> {
    let ephemeral = spec.ephemeral_containers().iter().map(|container| container.cast());
    spec.init_containers().iter().chain(spec.containers()).chain(ephemeral)
}

pub(super) fn is_sidecar(init_container: Container<'_>) -> bool {
    init_container.restart_policy_enum() == ContainerRestartPolicy::Always
}

pub(super) fn validate_all(spec: PodSpecAt<'_>, pod: &PodContext<'_>) {
    let (regular, init, ephemeral) = (spec.containers(), spec.init_containers(), spec.ephemeral_containers());
    let mut taken = BTreeSet::new();
    regular.require("");
    for container in regular {
        common(container, pod);
        if !taken.insert(container.name().text()) {
            container.name().duplicate();
        }
        probes::lifecycle_and_probes(container, pod);
        restart_rules(container);
    }
    let mut host_ports = BTreeSet::new();
    for container in regular {
        used_host_ports(container, &mut host_ports);
    }
    for container in init {
        common(container, pod);
        let rules = container.restart_policy_rules();
        if is_sidecar(container.view()) && !rules.is_empty() && !may_restart_all(container) {
            rules.forbidden(
                "restartPolicyRules are not allowed for init containers with restart policy Always",
            );
        } else if container.restart_policy().is_set() {
            restart_rules(container);
        } else if !rules.is_empty() {
            container.restart_policy().required(RULES_NEED_POLICY);
        }
        let name = container.name();
        if taken.contains(name.text()) {
            name.duplicate();
        } else if !name.is_empty() {
            taken.insert(name.text());
        }
        // Init containers run one after the other. Upstream reports each as the first.
        used_host_ports(container.reported_at(&init.item(0)), &mut BTreeSet::new());
        if is_sidecar(container.view()) {
            probes::lifecycle_and_probes(container, pod);
        } else {
            plain_init_container(container);
        }
    }
    if ephemeral.is_empty() {
        return;
    }
    taken.extend(init.view().iter().map(|container| container.name()));
    let targets = taken.clone();
    for container in ephemeral {
        common(container.cast(), pod);
        trimmed_image(container.cast());
        if !taken.insert(container.name().text()) {
            container.name().duplicate();
        }
        let target = container.target_container_name();
        if !target.is_empty() && !targets.contains(target.text()) {
            target.not_found("");
        }
        ephemeral_container(container);
    }
}

/// A template may have a blank image for a webhook to replace; a container that runs may not.
pub(super) fn trimmed_image(container: ContainerAt<'_>) {
    let image = container.image();
    if image.text().trim().len() != image.len() {
        image.invalid("must not have leading or trailing whitespace");
    }
}

fn plain_init_container(container: ContainerAt<'_>) {
    let why = "may not be set for init containers without restartPolicy=Always";
    container.lifecycle().forbid_if_set(why);
    for probe in [container.liveness_probe(), container.readiness_probe(), container.startup_probe()] {
        probe.forbid_if_set(why);
    }
    for restart in container.resize_policy().iter().map(|policy| policy.restart_policy()) {
        if restart.text() == "RestartContainer" {
            restart.invalid("must not be set to 'RestartContainer' for non-sidecar initContainers");
        }
    }
}

fn ephemeral_container(container: EphemeralContainerAt<'_>) {
    const WHY: &str = "cannot be set for an Ephemeral Container";
    container.ports().forbid_if_set(WHY);
    if !container.resources().is_empty() {
        container.resources().forbidden(WHY);
    }
    container.resize_policy().forbid_if_set(WHY);
    container.restart_policy().forbid_if_set(WHY);
    container.restart_policy_rules().forbid_if_set(WHY);
    for probe in [container.liveness_probe(), container.readiness_probe(), container.startup_probe()] {
        probe.forbid_if_set(WHY);
    }
    container.lifecycle().forbid_if_set(WHY);
    let paths = container.volume_mounts().iter().flat_map(|mount| [mount.sub_path(), mount.sub_path_expr()]);
    paths.filter(|path| !path.is_empty()).for_each(|path| path.forbidden(WHY));
}

fn common(container: ContainerAt<'_>, pod: &PodContext<'_>) {
    container.name().require_format(names::dns1123_label);
    container.image().require("");
    container.termination_message_policy().require_one_of(&["File", "FallbackToLogsOnError"]);
    ports(container.ports());
    for variable in container.env() {
        variable.name().require_format(names::environment_name);
        value_from(variable);
    }
    let sources = container.env_from();
    for source in sources {
        source.prefix().format(names::environment_name);
        let given = [source.config_map_ref().cast(), source.secret_ref()];
        for reference in given.iter().filter(|reference| reference.is_set()) {
            reference.name().require_format(source_name);
        }
        match given.iter().filter(|reference| reference.is_set()).count() {
            0 => sources.invalid_as("", "must specify one of: `configMapRef` or `secretRef`"),
            1 => {}
            _ => sources.invalid_as("", "may not have more than one field specified at a time"),
        }
    }
    mounts(container, pod);
    devices(container, pod);
    container.image_pull_policy().require_one_of(PULL_POLICIES);
    resources::requirements(container.resources(), resources::Owner::Container, &pod.claims);
    resize_policy(container.resize_policy(), pod);
    security::of_container(container.security_context(), pod.host_users);
}

/// Upstream checks the name in `envFrom` like a `generateName`: it ignores a final dash and the character before it.
fn source_name(name: &str) -> Vec<String> {
    match name.strip_suffix('-').and_then(|start| start.strip_suffix(|last: char| last.is_ascii())) {
        Some(start) => names::dns1123_subdomain(&format!("{start}a")),
        None => names::dns1123_subdomain(name),
    }
}

fn ports(ports: ListAt<'_, ContainerPort<'_>>) {
    let mut seen = BTreeSet::new();
    for port in ports {
        let name = port.name();
        let errors_before = name.error_count();
        name.format(names::port_name);
        if !name.is_empty() && name.error_count() == errors_before && !seen.insert(name.text()) {
            name.duplicate();
        }
        if port.container_port().require("") {
            port.container_port().between(1, 65_535);
        }
        if port.host_port().int() != 0 {
            port.host_port().between(1, 65_535);
        }
        port.protocol().require_one_of(PROTOCOLS);
    }
}

fn used_host_ports(container: ContainerAt<'_>, used: &mut BTreeSet<String>) {
    let ports = container.ports();
    for port in ports.iter().filter(|port| port.host_port().int() != 0) {
        let host = port.host_port();
        let key = format!("{}/{}/{}", port.protocol().text(), port.host_ip().text(), host.int());
        if !used.insert(key.clone()) {
            host.duplicate_as(key);
        }
    }
}

fn value_from(variable: EnvVarAt<'_>) {
    let source = variable.value_from();
    if !source.is_set() {
        return;
    }
    if source.field_ref().is_set() {
        downward_api::field_reference(source.field_ref(), downward_api::VARIABLE_FIELDS);
    }
    if source.resource_field_ref().is_set() {
        downward_api::resource_reference(source.resource_field_ref(), false);
    }
    for reference in [source.config_map_key_ref().cast(), source.secret_key_ref()] {
        if reference.is_set() {
            reference.name().format_even_empty(names::dns1123_subdomain);
            reference.key().require_format(names::config_key);
        }
    }
    let file = source.file_key_ref();
    if file.is_set() {
        file.key().require_format(names::environment_name);
        file.volume_name().require_format(names::dns1123_label);
        if file.path().require("") {
            volume::no_backsteps(&file.path());
        }
    }
    match source.len() {
        0 if !source.gates().is_on("EnvFiles") => source.invalid_as(
            "",
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef` or `secretKeyRef`",
        ),
        0 => source.invalid_as(
            "",
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        ),
        _ if !variable.value().is_empty() => {
            source.invalid_as("", "may not be specified when `value` is not empty");
        }
        1 => {}
        _ => source.invalid_as("", "may not have more than one field specified at a time"),
    }
}

/// Environment variables from a file need an `emptyDir` volume that contains the file.
pub(super) fn file_variables(spec: PodSpecAt<'_>) {
    let volumes: BTreeMap<_, _> =
        spec.volumes().view().iter().map(|volume| (volume.name(), volume)).collect();
    for container in all_of(spec) {
        for variable in container.env() {
            let reference = variable.value_from().file_key_ref();
            if !reference.is_set() {
                continue;
            }
            let name = reference.volume_name();
            match volumes.get(name.text()) {
                None => name.not_found(""),
                Some(volume) if !volume.empty_dir().is_set() => {
                    name.invalid("referenced volume must be of type emptyDir");
                }
                Some(_) => {}
            }
        }
    }
}

fn mounts(container: ContainerAt<'_>, pod: &PodContext<'_>) {
    let mounts = container.volume_mounts();
    let devices: BTreeMap<&str, &str> = container
        .volume_devices()
        .view()
        .iter()
        .map(|device| (device.name(), device.device_path()))
        .collect();
    let device_paths: BTreeSet<&str> = devices.values().copied().collect();
    let privileged = container.security_context().privileged().is_true();
    let mut paths = BTreeSet::new();
    for mount in mounts {
        let (name, path) = (mount.name(), mount.mount_path());
        name.require("");
        if !pod.volumes.contains_key(name.text()) {
            name.not_found("");
        }
        path.require("");
        if !paths.insert(path.text()) {
            path.invalid("must be unique");
        }
        if devices.contains_key(name.text()) {
            name.invalid("must not already exist in volumeDevices");
        }
        if device_paths.contains(path.text()) {
            path.invalid("must not already exist as a path in volumeDevices");
        }
        // Upstream omits the index of the mount in these paths.
        let (sub_path, expression) =
            (mount.sub_path().reported_in(&mounts), mount.sub_path_expr().reported_in(&mounts));
        volume::local_path(&sub_path);
        if !expression.is_empty() && !sub_path.is_empty() {
            mount.sub_path_expr().invalid("subPathExpr and subPath are mutually exclusive");
        }
        volume::local_path(&expression);
        let propagation = mount.mount_propagation().reported_in(&mounts);
        propagation.one_of_if_set(&["Bidirectional", "HostToContainer", "None"]);
        if propagation.text() == "Bidirectional" && !privileged {
            propagation
                .forbidden("Bidirectional mount propagation is available only to privileged containers");
        }
        let recursive = mount.recursive_read_only().reported_in(&mounts);
        recursive.one_of_if_set(&["Disabled", "Enabled", "IfPossible"]);
        if matches!(recursive.text(), "Enabled" | "IfPossible") {
            if !mount.read_only().is_true() {
                recursive.forbidden("may only be specified when readOnly is true");
            }
            if !matches!(propagation.view(), None | Some("None")) {
                recursive.forbidden("may only be specified when mountPropagation is None or not specified");
            }
        }
    }
}

fn devices(container: ContainerAt<'_>, pod: &PodContext<'_>) {
    if container.volume_devices().is_empty() {
        return;
    }
    let mounts: BTreeMap<&str, &str> =
        container.volume_mounts().view().iter().map(|mount| (mount.name(), mount.mount_path())).collect();
    let mount_paths: BTreeSet<&str> = mounts.values().copied().collect();
    let (mut seen, mut paths) = (BTreeSet::new(), BTreeSet::new());
    for device in container.volume_devices() {
        let (name, path) = (device.name(), device.device_path());
        name.require("");
        if !name.is_empty() && !seen.insert(name.text()) {
            name.invalid("must be unique");
        }
        match pod.volumes.get(name.text()) {
            None => name.not_found(""),
            Some(volume) if !volume.persistent_volume_claim().is_set() && !volume.ephemeral().is_set() => {
                name.invalid(
                    "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode",
                );
            }
            Some(_) => {}
        }
        path.require("");
        if path.text().split('/').any(|step| step == "..") {
            path.invalid("can not contain backsteps ('..')");
        } else if !paths.insert(path.text()) {
            path.invalid("must be unique");
        }
        if mounts.contains_key(name.text()) {
            name.invalid("must not already exist in volumeMounts");
        }
        if mount_paths.contains(path.text()) {
            path.invalid("must not already exist as a path in volumeMounts");
        }
    }
}

fn resize_policy(policies: ListAt<'_, ContainerResizePolicy<'_>>, pod: &PodContext<'_>) {
    let mut seen = BTreeSet::new();
    for policy in policies {
        let (resource, restart) = (policy.resource_name().text(), policy.restart_policy().text());
        if !seen.insert(resource) {
            policy.duplicate_as(resource);
        }
        for (given, allowed) in
            [(resource, &["cpu", "memory"][..]), (restart, &["NotRequired", "RestartContainer"][..])]
        {
            if given.is_empty() {
                policies.required("");
            } else if !allowed.contains(&given) {
                policies.unsupported_as(given, allowed);
            }
        }
        if pod.restart_policy == "Never" && restart != "NotRequired" {
            policies.invalid_as(restart, "must be 'NotRequired' when pod `restartPolicy` is 'Never'");
        }
    }
}

fn may_restart_all(container: ContainerAt<'_>) -> bool {
    container.gates().is_on("RestartAllContainersOnContainerExits")
}

fn restart_rules(container: ContainerAt<'_>) {
    let (policy, rules) = (container.restart_policy(), container.restart_policy_rules());
    if !policy.is_set() && !rules.is_empty() {
        policy.required(RULES_NEED_POLICY);
    }
    policy.one_of_if_set(RESTART_POLICIES);
    rules.max_items(20);
    for rule in rules {
        match may_restart_all(container) {
            true => rule.action().one_of_even_empty(&["Restart", "RestartAllContainers"]),
            false => rule.action().one_of_even_empty(&["Restart"]),
        }
        let codes = rule.exit_codes();
        if codes.is_set() {
            codes.operator().one_of_even_empty(&["In", "NotIn"]);
            codes.values().max_items(255);
        } else {
            codes.required("must be specified");
        }
    }
}
