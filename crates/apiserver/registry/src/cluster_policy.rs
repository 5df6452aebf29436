//! What the server's flags forbid in pods and pod templates: `--allow-privileged=false`, and the gate SELinuxMount.
//!
//! Invariant: a container that is stored already and does not change is not refused, so that its pod can lose its
//! finalizers and its workload can be scaled down. Texts are upstream's (`pkg/apis/core/validation`).
//! Not here: validation that is the same in every cluster (`apimachinery::validate`).

use apiconfig::Config;
use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::status::{FieldError, Path};
use apimachinery::views::View;
use apimachinery::views::corev1::{Container, PodSpec};

/// `new` and `old` are in the stored form; `old` is `None` for a new object.
pub(crate) fn validate(
    config: &Config,
    stored: &Resource,
    new: &Value,
    old: Option<&Value>,
) -> Vec<FieldError> {
    let Some(fields) = stored.options().pod_spec_path else { return Vec::new() };
    let [spec, old_spec] = [new, old.unwrap_or(&Value::Null)]
        .map(|object| PodSpec::of(fields.iter().fold(object, |value, field| &value[field])));
    let root = fields.join(".");
    let root = Path::new(&root);
    let mut errors = Vec::from_iter(validate_selinux_policy(config, spec, old_spec, &root));
    if config.allow_privileged {
        return errors;
    }
    let mut adds_host_process = false;
    for ((list, containers), (_, stored)) in containers(spec).into_iter().zip(containers(old_spec)) {
        let list_path = root.child(list);
        for (index, container) in containers.into_iter().enumerate() {
            let is_stored = stored.iter().any(|known| known.json() == container.json());
            adds_host_process |=
                is_host_process(spec, container) && !(is_stored && is_host_process(old_spec, container));
            if is_stored {
                continue;
            }
            let path = list_path.index(index);
            if container.security_context().privileged() == Some(true) {
                let context = path.child("securityContext");
                errors.push(FieldError::forbidden(
                    &context.child("privileged"),
                    "disallowed by cluster policy",
                ));
            }
        }
    }
    if adds_host_process {
        errors.push(FieldError::forbidden(&root, "hostProcess containers are disallowed by cluster policy"));
    }
    errors
}

/// `MountOption` needs the gate SELinuxMount, or a stored object that has the field.
fn validate_selinux_policy(
    config: &Config,
    spec: PodSpec<'_>,
    old: PodSpec<'_>,
    root: &Path<'_>,
) -> Option<FieldError> {
    let policy = spec.security_context().se_linux_change_policy()?;
    let known = old.security_context().se_linux_change_policy();
    let allowed: &[&str] = match known.is_some() || config.feature_gates.is_on("SELinuxMount") {
        true => &["MountOption", "Recursive"],
        false => &["Recursive"],
    };
    let context = root.child("securityContext");
    (!allowed.contains(&policy) && known != Some(policy))
        .then(|| FieldError::not_supported(&context.child("seLinuxChangePolicy"), policy, allowed))
}

fn is_host_process(spec: PodSpec<'_>, container: Container<'_>) -> bool {
    let own = container.security_context().windows_options().host_process();
    own.or(spec.security_context().windows_options().host_process()) == Some(true)
}

/// Each list with its name in paths.
fn containers(spec: PodSpec<'_>) -> [(&'static str, Vec<Container<'_>>); 3] {
    [
        ("containers", spec.containers().iter().collect()),
        ("initContainers", spec.init_containers().iter().collect()),
        ("ephemeralContainers", spec.ephemeral_containers().iter().map(Container::from).collect()),
    ]
}
