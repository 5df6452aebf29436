//! The checks of the Pod Security Standards, with their level, first version and texts.
//!
//! Source: k8s.io/pod-security-admission `policy/*.go` of 1.36, with the same texts and order.
//! Not here: the checks of the level restricted (`restricted.rs`).

use std::collections::BTreeSet;

use apimachinery::views::View;
use apimachinery::views::corev1::{Container, PodTemplateSpec, SecurityContext};
use auth::pod_references::all_containers;

use super::policy::{Level, Standard, Version};
use super::restricted;

/// A violation of the level by a pod or a pod template.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) what: &'static str,
    pub(super) detail: String,
}

/// A pod is read as a template, which has the same `metadata` and `spec`.
pub(super) type Check = fn(PodTemplateSpec<'_>) -> Option<Violation>;

struct Row {
    name: &'static str,
    level: Level,
    /// A check of the level baseline that this one includes.
    replaces: &'static str,
    /// The check as of each version in which it changed.
    versions: &'static [(u64, Check)],
}

const fn baseline(name: &'static str, versions: &'static [(u64, Check)]) -> Row {
    Row { name, level: Level::Baseline, replaces: "", versions }
}

const fn restricted(name: &'static str, replaces: &'static str, versions: &'static [(u64, Check)]) -> Row {
    Row { name, level: Level::Restricted, replaces, versions }
}

/// In the order in which violations are listed.
const ROWS: &[Row] = &[
    baseline("appArmorProfile", &[(0, app_armor)]),
    baseline("capabilities_baseline", &[(0, capabilities)]),
    baseline("hostNamespaces", &[(0, host_namespaces)]),
    baseline("hostPathVolumes", &[(0, host_paths)]),
    baseline("hostPorts", &[(0, host_ports)]),
    baseline("hostProbesAndHostLifecycle", &[(34, probe_hosts)]),
    baseline("privileged", &[(0, privileged)]),
    baseline("procMount", &[(0, proc_mount), (35, |pod| outside_of_user_namespace(pod, proc_mount))]),
    baseline("seLinuxOptions", &[(0, |pod| se_linux(pod, 4)), (31, |pod| se_linux(pod, 5))]),
    baseline("seccompProfile_baseline", &[(0, seccomp_annotations), (19, seccomp)]),
    baseline(
        "sysctls",
        &[
            (0, |pod| sysctls(pod, 5)),
            (27, |pod| sysctls(pod, 6)),
            (29, |pod| sysctls(pod, 10)),
            (32, |pod| sysctls(pod, 12)),
            (37, |pod| sysctls(pod, 14)),
        ],
    ),
    baseline("windowsHostProcess", &[(0, host_process)]),
    restricted(
        "allowPrivilegeEscalation",
        "",
        &[(8, restricted::escalation), (25, |pod| outside_of_windows(pod, restricted::escalation))],
    ),
    restricted(
        "capabilities_restricted",
        "capabilities_baseline",
        &[(22, restricted::capabilities), (25, |pod| outside_of_windows(pod, restricted::capabilities))],
    ),
    restricted("procMount_restricted", "procMount", &[(35, proc_mount)]),
    restricted("restrictedVolumes", "hostPathVolumes", &[(0, restricted::volumes)]),
    restricted(
        "runAsNonRoot",
        "",
        &[(0, restricted::non_root), (35, |pod| outside_of_user_namespace(pod, restricted::non_root))],
    ),
    restricted(
        "runAsUser",
        "",
        &[(23, restricted::user), (35, |pod| outside_of_user_namespace(pod, restricted::user))],
    ),
    restricted(
        "seccompProfile_restricted",
        "seccompProfile_baseline",
        &[(19, restricted::seccomp), (25, |pod| outside_of_windows(pod, restricted::seccomp))],
    ),
];

impl Row {
    fn check(&self, version: Version) -> Option<Check> {
        let known = self.versions.iter().rev().find(|(since, _)| Version(*since) <= version);
        known.map(|(_, check)| *check)
    }
}

pub(super) fn violations(standard: Standard, pod: PodTemplateSpec<'_>) -> Vec<Violation> {
    let applied = |row: &&Row| row.level <= standard.level && standard.level != Level::Privileged;
    let is_replaced = |row: &&Row| {
        let mut others = ROWS.iter().filter(applied);
        others.any(|other| other.replaces == row.name && other.check(standard.version).is_some())
    };
    let rows = ROWS.iter().filter(applied).filter(|row| !is_replaced(row));
    rows.filter_map(|row| row.check(standard.version)?(pod)).collect()
}

fn outside_of_user_namespace(pod: PodTemplateSpec<'_>, check: Check) -> Option<Violation> {
    if pod.spec().host_users() == Some(false) { None } else { check(pod) }
}

/// These settings do not exist on Windows, where validation refuses them.
fn outside_of_windows(pod: PodTemplateSpec<'_>, check: Check) -> Option<Violation> {
    if pod.spec().os().name() == "windows" { None } else { check(pod) }
}

/// The pod's security context. The fields that the checks read from it are those of a container's.
fn pod_context(pod: PodTemplateSpec<'_>) -> SecurityContext<'_> {
    SecurityContext::of(pod.spec().security_context().json())
}

/// The names of the containers whose own security context violates a check.
pub(super) fn bad_containers<'a>(
    pod: PodTemplateSpec<'a>,
    is_bad: impl Fn(SecurityContext<'a>) -> bool,
) -> Vec<&'a str> {
    let bad = all_containers(pod.spec()).filter(|container| is_bad(container.security_context()));
    bad.map(Container::name).collect()
}

pub(super) fn quoted<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("\"{}\"", item.as_ref())).collect();
    items.join(", ")
}

/// `container "a"`, `containers "a", "b"`
pub(super) fn counted(what: &str, names: &[&str]) -> String {
    format!("{what}{} {}", plural(names.len()), quoted(names))
}

pub(super) fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// The objects that set a forbidden value: `pod and containers "a", "b"`; `None` if there are none.
pub(super) fn setters<'a>(
    pod: PodTemplateSpec<'a>,
    is_bad: impl Fn(SecurityContext<'a>) -> bool,
) -> Option<String> {
    let of_pod = is_bad(pod_context(pod)).then(|| "pod".to_owned());
    let of_containers = bad_containers(pod, is_bad);
    let of_containers = (!of_containers.is_empty()).then(|| counted("container", &of_containers));
    let all: Vec<String> = of_pod.into_iter().chain(of_containers).collect();
    (!all.is_empty()).then(|| all.join(" and "))
}

/// What `bad_value` finds in the security contexts of the pod and its containers.
fn bad_values<'a>(
    pod: PodTemplateSpec<'a>,
    bad_value: impl Fn(SecurityContext<'a>) -> Option<&'a str>,
) -> BTreeSet<&'a str> {
    let contexts = all_containers(pod.spec()).map(Container::security_context);
    std::iter::once(pod_context(pod)).chain(contexts).filter_map(bad_value).collect()
}

/// For AppArmor and seccomp.
pub(super) fn is_confined(profile_type: &str) -> bool {
    matches!(profile_type, "RuntimeDefault" | "Localhost")
}

fn app_armor<'a>(pod: PodTemplateSpec<'a>) -> Option<Violation> {
    let bad_type = |context: SecurityContext<'a>| {
        Some(context.app_armor_profile().option()?.type_()).filter(|type_| !is_confined(type_))
    };
    let mut setters = Vec::from_iter(setters(pod, |context| bad_type(context).is_some()));
    let mut values: Vec<String> = bad_values(pod, bad_type).into_iter().map(str::to_owned).collect();
    let allowed = |profile: &str| {
        profile.is_empty() || profile == "runtime/default" || profile.starts_with("localhost/")
    };
    let annotations = pod.metadata().annotations().filter(|(key, profile)| {
        key.starts_with("container.apparmor.security.beta.kubernetes.io/") && !allowed(profile)
    });
    let mut annotations: Vec<String> =
        annotations.map(|(key, profile)| format!("{key}={profile:?}")).collect();
    annotations.sort_unstable();
    if !annotations.is_empty() {
        setters.push(format!("annotation{}", plural(annotations.len())));
        values.extend(annotations);
    }
    (!setters.is_empty()).then(|| Violation {
        what: if values.len() == 1 { "forbidden AppArmor profile" } else { "forbidden AppArmor profiles" },
        detail: format!(
            "{} must not set AppArmor profile type to {}",
            setters.join(" and "),
            quoted(&values)
        ),
    })
}

const CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Containers that add capabilities beyond `allowed`, and which ones.
pub(super) fn added_capabilities<'a>(
    pod: PodTemplateSpec<'a>,
    allowed: &[&str],
) -> (Vec<&'a str>, BTreeSet<&'a str>) {
    let (mut names, mut added) = (Vec::new(), BTreeSet::new());
    for container in all_containers(pod.spec()) {
        let forbidden = container.security_context().capabilities().add().iter();
        let forbidden: Vec<&str> = forbidden.filter(|capability| !allowed.contains(capability)).collect();
        if !forbidden.is_empty() {
            names.push(container.name());
            added.extend(forbidden);
        }
    }
    (names, added)
}

fn capabilities(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let (names, added) = added_capabilities(pod, CAPABILITIES);
    (!names.is_empty()).then(|| Violation {
        what: "non-default capabilities",
        detail: format!(
            "{} must not include {} in securityContext.capabilities.add",
            counted("container", &names),
            quoted(&added)
        ),
    })
}

fn host_namespaces(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let spec = pod.spec();
    let fields =
        [("hostNetwork", spec.host_network()), ("hostPID", spec.host_pid()), ("hostIPC", spec.host_ipc())];
    let shared = fields.into_iter().filter(|(_, is_shared)| *is_shared);
    let shared: Vec<String> = shared.map(|(field, _)| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| Violation { what: "host namespaces", detail: shared.join(", ") })
}

fn host_paths(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let volumes = pod.spec().volumes().iter().filter(|volume| volume.host_path().is_set());
    let names: Vec<&str> = volumes.map(|volume| volume.name()).collect();
    (!names.is_empty()).then(|| Violation { what: "hostPath volumes", detail: counted("volume", &names) })
}

/// The names of containers with such values, and all these values.
fn uses<'a>(
    pod: PodTemplateSpec<'a>,
    of: impl Fn(Container<'a>) -> Vec<String>,
) -> (Vec<&'a str>, BTreeSet<String>) {
    let found = all_containers(pod.spec()).map(|container| (container.name(), of(container)));
    let found: Vec<(&str, Vec<String>)> = found.filter(|(_, used)| !used.is_empty()).collect();
    (found.iter().map(|(name, _)| *name).collect(), found.into_iter().flat_map(|(_, used)| used).collect())
}

fn host_ports(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let (names, ports) = uses(pod, |container| {
        let ports = container.ports().iter().map(|port| port.host_port()).filter(|port| *port != 0);
        ports.map(|port| port.to_string()).collect()
    });
    (!names.is_empty()).then(|| {
        let verb = if names.len() == 1 { "uses" } else { "use" };
        let all: Vec<&str> = ports.iter().map(String::as_str).collect();
        let (who, many) = (counted("container", &names), plural(ports.len()));
        Violation { what: "hostPort", detail: format!("{who} {verb} hostPort{many} {}", all.join(", ")) }
    })
}

fn probe_hosts(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let (mut names, hosts) = uses(pod, |container| {
        let probes = [container.liveness_probe(), container.readiness_probe(), container.startup_probe()];
        let hooks = [container.lifecycle().post_start(), container.lifecycle().pre_stop()];
        let of_probes = probes.map(|probe| [probe.http_get().host(), probe.tcp_socket().host()]);
        let of_hooks = hooks.map(|hook| [hook.http_get().host(), hook.tcp_socket().host()]);
        let hosts = of_probes.into_iter().chain(of_hooks).flatten();
        hosts.filter(|host| !host.is_empty()).map(str::to_owned).collect()
    });
    names.sort_unstable();
    (!names.is_empty()).then(|| {
        let verb = if names.len() == 1 { "uses" } else { "use" };
        let (who, many) = (counted("container", &names), plural(hosts.len()));
        let detail = format!("{who} {verb} probe or lifecycle host{many} {}", quoted(&hosts));
        Violation { what: "probe or lifecycle host", detail }
    })
}

fn privileged(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let names = bad_containers(pod, |context| context.privileged() == Some(true));
    (!names.is_empty()).then(|| Violation {
        what: "privileged",
        detail: format!("{} must not set securityContext.privileged=true", counted("container", &names)),
    })
}

fn proc_mount(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let (names, types) = uses(pod, |container| {
        let mount = container.security_context().proc_mount().filter(|mount| *mount != "Default");
        mount.map(str::to_owned).into_iter().collect()
    });
    (!names.is_empty()).then(|| Violation {
        what: "procMount",
        detail: format!(
            "{} must not set securityContext.procMount to {}",
            counted("container", &names),
            quoted(&types)
        ),
    })
}

/// The first five are allowed since 1.31, only four before.
const SE_LINUX_TYPES: &[&str] =
    &["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

fn se_linux<'a>(pod: PodTemplateSpec<'a>, allowed: usize) -> Option<Violation> {
    let bad_type = |context: SecurityContext<'a>| {
        Some(context.se_linux_options().type_()).filter(|type_| !SE_LINUX_TYPES[..allowed].contains(type_))
    };
    let sets_user = |context: SecurityContext<'a>| !context.se_linux_options().user().is_empty();
    let sets_role = |context: SecurityContext<'a>| !context.se_linux_options().role().is_empty();
    let who =
        setters(pod, |context| bad_type(context).is_some() || sets_user(context) || sets_role(context))?;
    let types = bad_values(pod, bad_type);
    let mut data = Vec::new();
    if !types.is_empty() {
        data.push(format!("type{} {}", plural(types.len()), quoted(&types)));
    }
    data.extend(setters(pod, sets_user).map(|_| "user may not be set".to_owned()));
    data.extend(setters(pod, sets_role).map(|_| "role may not be set".to_owned()));
    let detail = format!("{who} set forbidden securityContext.seLinuxOptions: {}", data.join("; "));
    Some(Violation { what: "seLinuxOptions", detail })
}

fn seccomp_annotations(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    const PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
    let keys = all_containers(pod.spec()).map(|container| format!("{PREFIX}{}", container.name()));
    let keys = std::iter::once("seccomp.security.alpha.kubernetes.io/pod".to_owned()).chain(keys);
    let allowed = |profile: &str| {
        matches!(profile, "runtime/default" | "docker/default") || profile.starts_with("localhost/")
    };
    let found = keys.filter_map(|key| {
        let profile = pod.metadata().annotation(&key).filter(|profile| !allowed(profile))?;
        Some(format!("{key}={profile:?}"))
    });
    let found: Vec<String> = found.collect::<BTreeSet<_>>().into_iter().collect();
    (!found.is_empty()).then(|| Violation {
        what: "seccompProfile",
        detail: format!("forbidden annotation{} {}", plural(found.len()), found.join(", ")),
    })
}

pub(super) fn seccomp<'a>(pod: PodTemplateSpec<'a>) -> Option<Violation> {
    let bad_type = |context: SecurityContext<'a>| {
        Some(context.seccomp_profile().option()?.type_()).filter(|type_| !is_confined(type_))
    };
    let setters = setters(pod, |context| bad_type(context).is_some())?;
    let types = quoted(bad_values(pod, bad_type));
    let detail = format!("{setters} must not set securityContext.seccompProfile.type to {types}");
    Some(Violation { what: "seccompProfile", detail })
}

/// In the order in which later versions allowed them.
const SYSCTLS: &[&str] = &[
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];

fn sysctls(pod: PodTemplateSpec<'_>, allowed: usize) -> Option<Violation> {
    let set = pod.spec().security_context().sysctls().iter().map(|sysctl| sysctl.name());
    let forbidden: Vec<&str> = set.filter(|name| !SYSCTLS[..allowed].contains(name)).collect();
    (!forbidden.is_empty()).then(|| Violation { what: "forbidden sysctls", detail: forbidden.join(", ") })
}

fn host_process(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let setters = setters(pod, |context| context.windows_options().host_process() == Some(true))?;
    let detail = format!("{setters} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation { what: "hostProcess", detail })
}

#[cfg(test)]
mod tests;
