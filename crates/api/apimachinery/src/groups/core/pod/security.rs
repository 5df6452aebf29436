//! Security contexts, the older annotations for them, and the operating system of a pod.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use super::container;
use crate::checks::go;
use crate::groups::core::{shown, volume};
use crate::names;
use crate::status::quote;
use crate::views::corev1::{
    AppArmorProfileAt, PodSpecAt, SeccompProfileAt, SecurityContextAt, Sysctl,
    WindowsSecurityContextOptionsAt,
};
use crate::views::{Cursor, ListAt, TextMapAt};

/// Kernel parameters of the IPC namespace. Those of the network namespace begin with `net.`.
const IPC_SYSCTLS: &[&str] = &[
    "kernel.sem",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "kernel.shm_rmid_forced",
    "kernel.shm",
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.msg",
];
const NOT_ON_LINUX: &str = "windows options cannot be set for a linux pod";
const NOT_ON_WINDOWS: &str = "cannot be set for a windows pod";
pub(super) const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
pub(super) const SECCOMP_OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

pub(super) const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";

fn id(id: &Cursor<'_>) {
    id.between(0, i64::from(i32::MAX));
}

/// `securityContext` of a pod, except `seLinuxChangePolicy`, whose values depend on a feature gate (the registry).
pub(super) fn of_pod(spec: PodSpecAt<'_>) {
    let context = spec.security_context();
    id(&context.fs_group());
    id(&context.run_as_user());
    id(&context.run_as_group());
    context.supplemental_groups().iter().for_each(|group| id(&group));
    if spec.share_process_namespace().is_true() && spec.host_pid().is_true() {
        let why = "ShareProcessNamespace and HostPID cannot both be enabled";
        let field = spec.share_process_namespace();
        if spec.is_since(37) { field.invalid(why) } else { field.reported_in(&context).invalid(why) }
    }
    sysctls(spec, context.sysctls());
    context.fs_group_change_policy().one_of_if_set(&["Always", "OnRootMismatch"]);
    seccomp(context.seccomp_profile());
    windows(context.windows_options());
    app_armor(context.app_armor_profile());
    context.supplemental_groups_policy().one_of_if_set(&["Merge", "Strict"]);
}

/// `securityContext` of a container.
pub(super) fn of_container(context: SecurityContextAt<'_>, host_users: bool) {
    id(&context.run_as_user());
    id(&context.run_as_group());
    let mount = context.proc_mount();
    mount.one_of_if_set(&["Default", "Unmasked"]);
    if host_users && mount.text() == "Unmasked" {
        mount.invalid("`hostUsers` must be false to use `Unmasked`");
    }
    seccomp(context.seccomp_profile());
    if context.allow_privilege_escalation().view() == Some(false) {
        let shown = || go::shown(context.json(), shown::SECURITY_CONTEXT);
        if context.privileged().is_true() {
            context.invalid_as(
                shown(),
                "cannot set `allowPrivilegeEscalation` to false and `privileged` to true",
            );
        }
        let capabilities = context.capabilities();
        if capabilities.add().texts().any(|capability| capability == "CAP_SYS_ADMIN") {
            let why = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            context.invalid_as(shown(), why);
        }
    }
    windows(context.windows_options());
    app_armor(context.app_armor_profile());
}

/// `net.core.somaxconn` or `net/core/somaxconn`
fn is_sysctl(name: &str) -> bool {
    let inner = |letter: u8| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    name.len() <= 253
        && name.split(['.', '/']).all(|part| {
            let bytes = part.as_bytes();
            bytes.first().copied().is_some_and(inner)
                && bytes.last().copied().is_some_and(inner)
                && bytes.iter().all(|byte| inner(*byte) || matches!(byte, b'-' | b'_'))
        })
}

fn sysctls(spec: PodSpecAt<'_>, sysctls: ListAt<'_, Sysctl<'_>>) {
    const FORM: &str = r"must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
    let mut seen = BTreeSet::new();
    for sysctl in sysctls {
        let name = sysctl.name();
        if !name.require("") {
            continue;
        }
        if !is_sysctl(name.text()) {
            name.invalid(FORM);
        } else if !seen.insert(name.text()) {
            name.duplicate();
        }
        // If the first separator is a slash, slashes and dots have swapped roles. A pattern counts up to its `*`.
        let given = name.text().split('*').next().unwrap_or_default();
        let dotted = match given.chars().find(|letter| matches!(letter, '.' | '/')) {
            Some('/') => given.split('/').map(|part| part.replace('.', "/")).collect::<Vec<_>>().join("."),
            _ => given.to_owned(),
        };
        if spec.host_network().is_true() && dotted.starts_with("net.") {
            name.invalid("may not be specified when 'hostNetwork' is true");
        }
        if spec.host_ipc().is_true() && (IPC_SYSCTLS.contains(&&*dotted) || dotted.starts_with("fs.mqueue."))
        {
            name.invalid("may not be specified when 'hostIPC' is true");
        }
    }
}

fn seccomp(profile: SeccompProfileAt<'_>) {
    if !profile.is_set() {
        return;
    }
    let (type_, file) = (profile.type_(), profile.localhost_profile());
    if type_.require("type is required when seccompProfile is set") {
        type_.one_of(&["Localhost", "RuntimeDefault", "Unconfined"]);
    }
    match (type_.text() == "Localhost", file.is_set()) {
        (true, false) => file.required("must be set when seccomp type is Localhost"),
        (true, true) => volume::local_path(&file),
        (false, true) => file.invalid_as(
            go::shown(profile.json(), shown::PROFILE),
            "can only be set when seccomp type is Localhost",
        ),
        (false, false) => {}
    }
}

fn app_armor(profile: AppArmorProfileAt<'_>) {
    if !profile.is_set() {
        return;
    }
    let (type_, name) = (profile.type_(), profile.localhost_profile());
    match type_.text() {
        "Localhost" if name.text().is_empty() => {
            name.required("must be set when AppArmor type is Localhost");
        }
        "Localhost" => {
            if name.text().trim().len() != name.text().len() {
                name.invalid("must not be padded with whitespace");
            }
            name.max_bytes(4095);
        }
        "RuntimeDefault" | "Unconfined" if name.is_set() => {
            name.invalid("can only be set when AppArmor type is Localhost");
        }
        "RuntimeDefault" | "Unconfined" => {}
        "" => type_.required("type is required when appArmorProfile is set"),
        _ => type_.unsupported(&["Localhost", "RuntimeDefault", "Unconfined"]),
    }
}

fn windows(options: WindowsSecurityContextOptionsAt<'_>) {
    options.gmsa_credential_spec_name().format_if_set(names::dns1123_subdomain);
    let credentials = options.gmsa_credential_spec();
    if credentials.is_set() && credentials.is_empty() {
        credentials.invalid("gmsaCredentialSpec cannot be an empty string");
    } else if credentials.len() > 64 * 1024 {
        credentials.invalid("gmsaCredentialSpec size must be under 64 KiB");
    }
    if options.run_as_user_name().is_set() {
        windows_user(&options.run_as_user_name());
    }
}

/// `user` or `domain\user`
fn windows_user(name: &Cursor<'_>) {
    let (domain, user) =
        name.text().split_once('\\').map_or((None, name.text()), |(domain, user)| (Some(domain), user));
    if name.is_empty() {
        return name.invalid("runAsUserName cannot be an empty string");
    } else if name.text().contains(|letter: char| letter.is_ascii_control()) {
        return name.invalid("runAsUserName cannot contain control characters");
    } else if user.contains('\\') {
        return name.invalid("runAsUserName cannot contain more than one backslash");
    }
    for (is_wrong, why) in [
        (domain.is_some_and(|domain| domain.len() >= 256), "Domain length must be under 256 characters"),
        (!domain.is_none_or(is_windows_domain), "Domain doesn't match the NetBios nor the DNS format"),
        (user.is_empty(), "User cannot be empty"),
        (user.len() > 104, "User length must not be longer than 104 characters"),
        (
            !user.is_empty() && user.trim_matches(['.', ' ']).is_empty(),
            "User cannot contain only periods or spaces",
        ),
        (
            user.contains(|letter: char| r#""/\:;|=,+*?<>@[]"#.contains(letter)),
            r#"User cannot contain the following characters: "/\:;|=,+*?<>@[]"#,
        ),
    ] {
        if is_wrong {
            name.invalid(format!("runAsUserName's {why}"));
        }
    }
}

fn is_windows_domain(domain: &str) -> bool {
    let is_netbios = (1..=15).contains(&domain.chars().count())
        && !domain.starts_with('.')
        && !domain.contains(|letter: char| r#"/:*?"<>|"#.contains(letter));
    is_netbios || domain.to_ascii_lowercase().split('.').all(|label| names::dns1123_label(label).is_empty())
}

/// Windows host process containers: either all or none, and only on the host's network.
pub(super) fn host_processes(spec: PodSpecAt<'_>) {
    let of_pod = spec.security_context().windows_options().host_process().view();
    let (mut all, mut on_host) = (0, 0);
    for container in container::all_of(spec) {
        let own = container.security_context().windows_options().host_process();
        if let Some(of_pod) = of_pod.filter(|of_pod| own.view() == Some(!of_pod)) {
            let why = format!("pod hostProcess value must be identical if both are specified, was {of_pod}");
            own.invalid(why);
        }
        all += 1;
        on_host += usize::from(own.view().or(of_pod) == Some(true));
    }
    if on_host == 0 {
        return;
    }
    if on_host != all {
        let why =
            "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        spec.invalid_as("", why);
    }
    if !spec.host_network().is_true() {
        let why = "hostNetwork must be true if pod contains any hostProcess containers";
        spec.host_network().invalid_as(false, why);
    }
}

/// A pod with its own user namespace must not share other namespaces with the host.
pub(super) fn user_namespace(spec: PodSpecAt<'_>) {
    const WHY: &str = "when `hostUsers` is false";
    for (field, shown) in
        [(spec.host_network(), "hostNetwork"), (spec.host_pid(), "HostPID"), (spec.host_ipc(), "HostIPC")]
    {
        if field.is_true() {
            spec.child(shown).forbidden(WHY);
        }
    }
    for container in container::all_of(spec) {
        if !container.volume_devices().is_empty() {
            container.volume_devices().forbidden(WHY);
        }
    }
}

/// Checks `spec.os`, and refuses fields that the operating system does not support.
pub(super) fn operating_system(spec: PodSpecAt<'_>) {
    let os = spec.os();
    if !os.is_set() {
        return;
    }
    let name = os.name();
    let context = spec.security_context();
    match name.text() {
        "" => name.required(""),
        "linux" => {
            context.windows_options().forbid_if_set(NOT_ON_LINUX);
            for container in container::all_of(spec) {
                container.security_context().windows_options().forbid_if_set(NOT_ON_LINUX);
            }
        }
        "windows" => linux_only_fields(spec),
        other => os.unsupported_as(other, &["linux", "windows"]),
    }
}

fn linux_only_fields(spec: PodSpecAt<'_>) {
    let forbid = |fields: &[Cursor<'_>]| fields.iter().for_each(|field| field.forbid_if_set(NOT_ON_WINDOWS));
    let context = spec.security_context();
    forbid(&[
        *context.app_armor_profile(),
        *context.se_linux_options(),
        *spec.host_users(),
        *spec.host_pid(),
        *spec.host_ipc(),
        *context.seccomp_profile(),
        *context.fs_group(),
        *context.fs_group_change_policy(),
        *context.sysctls(),
        *spec.share_process_namespace(),
        *context.run_as_user(),
        *context.run_as_group(),
        *context.supplemental_groups(),
        *context.supplemental_groups_policy(),
        *context.se_linux_change_policy(),
    ]);
    for context in container::all_of(spec).map(|container| container.security_context()) {
        forbid(&[
            *context.app_armor_profile(),
            *context.se_linux_options(),
            *context.seccomp_profile(),
            *context.capabilities(),
            *context.read_only_root_filesystem(),
            *context.privileged(),
            *context.allow_privilege_escalation(),
            *context.proc_mount(),
            *context.run_as_user(),
            *context.run_as_group(),
        ]);
    }
}

/// Seccomp and AppArmor profiles in annotations, which are older than the fields.
pub(super) fn annotations(annotations: TextMapAt<'_>, spec: PodSpecAt<'_>) {
    let containers: LazyCell<BTreeSet<&str>, _> =
        LazyCell::new(|| container::all_of(spec).map(|container| container.name().text()).collect());
    for (name, at) in annotations.entries() {
        if name == SECCOMP_OF_POD || name.starts_with(SECCOMP_OF_CONTAINER) {
            let at = at.reported_as(&annotations, name);
            match at.text().strip_prefix("localhost/") {
                Some(path) => volume::local_path(&at.with(&path.into())),
                None if matches!(at.text(), "runtime/default" | "docker/default" | "unconfined") => {}
                None => at.invalid("must be a valid seccomp profile"),
            }
        }
        if let Some(container) = name.strip_prefix(APP_ARMOR) {
            if !containers.contains(container) {
                at.invalid_as(container, "container not found");
            }
            if !matches!(at.text(), "" | "runtime/default" | "unconfined")
                && !at.text().starts_with("localhost/")
            {
                at.invalid(format!("invalid AppArmor profile name: {}", quote(at.text())));
            }
        }
    }
}

/// A profile in both an annotation and a field must be the same.
pub(crate) fn annotations_match(annotations: TextMapAt<'_>, spec: PodSpecAt<'_>) {
    if !annotations.is_set() {
        return;
    }
    let seccomp = |name: &str, profile: SeccompProfileAt<'_>| {
        if let Some(annotation) = annotations.view().get(name).filter(|_| profile.is_set()) {
            same_profile(annotation, &profile.type_(), &profile.localhost_profile(), "seccomp");
        }
    };
    let of_pod = spec.security_context();
    seccomp(SECCOMP_OF_POD, of_pod.seccomp_profile());
    for container in container::all_of(spec) {
        let (name, context) = (container.name().text(), container.security_context());
        seccomp(&format!("{SECCOMP_OF_CONTAINER}{name}"), context.seccomp_profile());
        let own = context.app_armor_profile();
        let profile = if own.is_set() { own } else { of_pod.app_armor_profile().reported_at(&own) };
        if profile.is_set()
            && spec.os().name().text() != "windows"
            && let Some(annotation) = annotations.view().get(&format!("{APP_ARMOR}{name}"))
        {
            same_profile(annotation, &profile.type_(), &profile.localhost_profile(), "apparmor");
        }
    }
}

fn same_profile(given: &str, type_: &Cursor<'_>, file: &Cursor<'_>, what: &str) {
    let same_type = match type_.text() {
        "Unconfined" => given == "unconfined",
        "RuntimeDefault" => given == "runtime/default" || what == "seccomp" && given == "docker/default",
        "Localhost" => given.starts_with("localhost/"),
        _ => true,
    };
    if !same_type {
        type_.forbidden(format!("{what} type in annotation and field must match"));
    } else if type_.text() == "Localhost" && given.strip_prefix("localhost/") != file.json().as_str() {
        file.forbidden(format!("{what} profile in annotation and field must match"));
    }
}
