//! The checks of the level restricted, which also requires some fields to be set.
//!
//! Source: k8s.io/pod-security-admission `policy/*.go`.

use std::collections::BTreeSet;

use apimachinery::views::View;
use apimachinery::views::corev1::{PodTemplateSpec, Volume};

use super::checks::{
    Violation, added_capabilities, bad_containers, counted, is_confined, plural, quoted, setters,
};

pub(super) fn escalation(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let names = bad_containers(pod, |context| context.allow_privilege_escalation() != Some(false));
    (!names.is_empty()).then(|| Violation {
        what: "allowPrivilegeEscalation != false",
        detail: format!(
            "{} must set securityContext.allowPrivilegeEscalation=false",
            counted("container", &names)
        ),
    })
}

pub(super) fn capabilities(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let keeping = bad_containers(pod, |context| !context.capabilities().drop().contains("ALL"));
    let (adding, added) = added_capabilities(pod, &["NET_BIND_SERVICE"]);
    let mut details = Vec::new();
    if !keeping.is_empty() {
        let who = counted("container", &keeping);
        details.push(format!("{who} must set securityContext.capabilities.drop=[\"ALL\"]"));
    }
    if !adding.is_empty() {
        let (who, added) = (counted("container", &adding), quoted(&added));
        details.push(format!("{who} must not include {added} in securityContext.capabilities.add"));
    }
    (!details.is_empty()).then(|| Violation { what: "unrestricted capabilities", detail: details.join("; ") })
}

fn is_allowed(volume: Volume<'_>) -> bool {
    volume.config_map().is_set()
        || volume.csi().is_set()
        || volume.downward_api().is_set()
        || volume.empty_dir().is_set()
        || volume.ephemeral().is_set()
        || volume.image().is_set()
        || volume.persistent_volume_claim().is_set()
        || volume.projected().is_set()
        || volume.secret().is_set()
}

fn restricted_type(volume: Volume<'_>) -> &'static str {
    let types = [
        ("hostPath", volume.host_path().is_set()),
        ("gcePersistentDisk", volume.gce_persistent_disk().is_set()),
        ("awsElasticBlockStore", volume.aws_elastic_block_store().is_set()),
        ("gitRepo", volume.git_repo().is_set()),
        ("nfs", volume.nfs().is_set()),
        ("iscsi", volume.iscsi().is_set()),
        ("glusterfs", volume.glusterfs().is_set()),
        ("rbd", volume.rbd().is_set()),
        ("flexVolume", volume.flex_volume().is_set()),
        ("cinder", volume.cinder().is_set()),
        ("cephfs", volume.cephfs().is_set()),
        ("flocker", volume.flocker().is_set()),
        ("fc", volume.fc().is_set()),
        ("azureFile", volume.azure_file().is_set()),
        ("vsphereVolume", volume.vsphere_volume().is_set()),
        ("quobyte", volume.quobyte().is_set()),
        ("azureDisk", volume.azure_disk().is_set()),
        ("photonPersistentDisk", volume.photon_persistent_disk().is_set()),
        ("portworxVolume", volume.portworx_volume().is_set()),
        ("scaleIO", volume.scale_io().is_set()),
        ("storageos", volume.storageos().is_set()),
    ];
    types.into_iter().find(|(_, is_set)| *is_set).map_or("unknown", |(type_, _)| type_)
}

pub(super) fn volumes(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let bad = || pod.spec().volumes().iter().filter(|volume| !is_allowed(*volume));
    let types: BTreeSet<&str> = bad().map(restricted_type).collect();
    let names: Vec<&str> = bad().map(Volume::name).collect();
    (!names.is_empty()).then(|| {
        let verb = if names.len() == 1 { "uses" } else { "use" };
        let (who, many) = (counted("volume", &names), plural(types.len()));
        let detail = format!("{who} {verb} restricted volume type{many} {}", quoted(&types));
        Violation { what: "restricted volume types", detail }
    })
}

pub(super) fn non_root(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let what = "runAsNonRoot != true";
    if let Some(setters) = setters(pod, |context| context.run_as_non_root() == Some(false)) {
        let detail = format!("{setters} must not set securityContext.runAsNonRoot=false");
        return Some(Violation { what, detail });
    }
    if pod.spec().security_context().run_as_non_root() == Some(true) {
        return None;
    }
    let unset = bad_containers(pod, |context| context.run_as_non_root().is_none());
    (!unset.is_empty()).then(|| Violation {
        what,
        detail: format!("pod or {} must set securityContext.runAsNonRoot=true", counted("container", &unset)),
    })
}

pub(super) fn user(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    let setters = setters(pod, |context| context.run_as_user() == Some(0))?;
    Some(Violation { what: "runAsUser=0", detail: format!("{setters} must not set runAsUser=0") })
}

pub(super) fn seccomp(pod: PodTemplateSpec<'_>) -> Option<Violation> {
    if let Some(violation) = super::checks::seccomp(pod) {
        return Some(violation);
    }
    if is_confined(pod.spec().security_context().seccomp_profile().type_()) {
        return None;
    }
    let unset = bad_containers(pod, |context| !context.seccomp_profile().is_set());
    (!unset.is_empty()).then(|| Violation {
        what: "seccompProfile",
        detail: format!(
            "pod or {} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"",
            counted("container", &unset)
        ),
    })
}
