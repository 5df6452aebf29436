//! The structs of the core group that errors show, as upstream's internal types have them (checks/go.rs).

use crate::checks::go::Fields;
use crate::checks::go::Zero::{Null, Of, Text};
use crate::equality::{self, Quantities};
use crate::schema::Kind;
use crate::views::View;

pub(super) const SECURITY_CONTEXT: Fields = &[
    ("Capabilities", "capabilities", Of(&[("Add", "add", Null), ("Drop", "drop", Null)])),
    ("Privileged", "privileged", Null),
    ("SELinuxOptions", "seLinuxOptions", Of(SELINUX_OPTIONS)),
    ("WindowsOptions", "windowsOptions", Of(WINDOWS_OPTIONS)),
    ("RunAsUser", "runAsUser", Null),
    ("RunAsGroup", "runAsGroup", Null),
    ("RunAsNonRoot", "runAsNonRoot", Null),
    ("ReadOnlyRootFilesystem", "readOnlyRootFilesystem", Null),
    ("AllowPrivilegeEscalation", "allowPrivilegeEscalation", Null),
    ("ProcMount", "procMount", Null),
    ("SeccompProfile", "seccompProfile", Of(PROFILE)),
    ("AppArmorProfile", "appArmorProfile", Of(PROFILE)),
];

const SELINUX_OPTIONS: Fields =
    &[("User", "user", Text), ("Role", "role", Text), ("Type", "type", Text), ("Level", "level", Text)];

const WINDOWS_OPTIONS: Fields = &[
    ("GMSACredentialSpecName", "gmsaCredentialSpecName", Null),
    ("GMSACredentialSpec", "gmsaCredentialSpec", Null),
    ("RunAsUserName", "runAsUserName", Null),
    ("HostProcess", "hostProcess", Null),
];

/// Of seccomp or AppArmor.
pub(super) const PROFILE: Fields = &[("Type", "type", Text), ("LocalhostProfile", "localhostProfile", Null)];

pub(super) const POD_RESOURCE_CLAIM: Fields = &[
    ("Name", "name", Text),
    ("ResourceClaimName", "resourceClaimName", Null),
    ("ResourceClaimTemplateName", "resourceClaimTemplateName", Null),
];

pub(super) const POD_IP: Fields = &[("IP", "ip", Text)];

const NODE_REQUIREMENT: Fields =
    &[("Key", "key", Text), ("Operator", "operator", Text), ("Values", "values", Null)];

pub(super) const NODE_TERM: Fields = &[
    ("MatchExpressions", "matchExpressions", Of(NODE_REQUIREMENT)),
    ("MatchFields", "matchFields", Of(NODE_REQUIREMENT)),
];

pub(super) const VOLUME_NODE_AFFINITY: Fields =
    &[("Required", "required", Of(&[("NodeSelectorTerms", "nodeSelectorTerms", Of(NODE_TERM))]))];

pub(super) const NODE_ADDRESS: Fields = &[("Type", "type", Text), ("Address", "address", Text)];

pub(super) const TAINT: Fields = &[
    ("Key", "key", Text),
    ("Value", "value", Text),
    ("Effect", "effect", Text),
    ("TimeAdded", "timeAdded", Null),
];

const SCOPE_REQUIREMENT: Fields =
    &[("ScopeName", "scopeName", Text), ("Operator", "operator", Text), ("Values", "values", Null)];

pub(super) const SCOPE_SELECTOR: Fields = &[("MatchExpressions", "matchExpressions", Of(SCOPE_REQUIREMENT))];

pub(crate) const OBJECT_REFERENCE: Fields = &[
    ("Kind", "kind", Text),
    ("Namespace", "namespace", Text),
    ("Name", "name", Text),
    ("UID", "uid", Text),
    ("APIVersion", "apiVersion", Text),
    ("ResourceVersion", "resourceVersion", Text),
    ("FieldPath", "fieldPath", Text),
];

pub(crate) const EVENT_SOURCE: Fields = &[("Component", "component", Text), ("Host", "host", Text)];

/// For errors, where upstream prints a diff: `changed: spec.a, spec.b` with the `prefix` `spec.`. Empty if the structs
/// mean the same.
pub(super) fn describe_changes<'a, 'b, V: View<'a>>(prefix: &str, new: V, old: impl View<'b>) -> String {
    let Kind::Ref(type_name) = V::schema_kind() else { return String::new() };
    let changed = equality::differences(type_name, new.json(), old.json(), Quantities::ByAmount);
    let fields: Vec<String> = changed.map(|name| format!("{prefix}{name}")).collect();
    if fields.is_empty() { String::new() } else { format!("changed: {}", fields.join(", ")) }
}
