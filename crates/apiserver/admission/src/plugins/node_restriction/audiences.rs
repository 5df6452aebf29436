//! The audiences for which a kubelet may request tokens: those that the volumes of the pod need, and those that an
//! authorizer grants.
//!
//! Texts are upstream's (`plugin/pkg/admission/noderestriction`).

use std::collections::HashSet;

use apimachinery::status::{Status, quote};
use apimachinery::views::View;
use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use apimachinery::views::storagev1::CSIDriver;
use auth::authz::{self, Decision};
use auth::pod_references::claim_name;
use storage::resources::{CSI_DRIVERS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};

use super::get;
use crate::Attributes;

pub(super) async fn check(attributes: &Attributes<'_>, pod: Pod<'_>, audience: &str) -> Result<(), Status> {
    let (quoted, mut errors) = (quote(audience), Vec::new());
    for volume in pod.spec().volumes() {
        match is_needed(attributes, pod, volume, audience).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(status) => errors.push(status.message),
        }
    }
    if !errors.is_empty() {
        let mut seen = HashSet::new();
        errors.retain(|error| seen.insert(error.clone()));
        let errors = apiconfig::aggregate(&errors);
        return Err(attributes.forbidden(format_args!("error validating audience {quoted}: {errors}")));
    }
    let asked = authz::Attributes {
        verb: "request-serviceaccounts-token-audience",
        is_resource: true,
        namespace: attributes.namespace,
        api_version: "v1",
        resource: audience,
        name: attributes.name,
        ..authz::Attributes::of_user(attributes.caller)
    };
    let user = &attributes.caller.name;
    let why = match attributes.environment.authorize(&asked).await {
        Decision::Allow(_) => return Ok(()),
        Decision::Deny(_) | Decision::NoOpinion(_) if attributes.is_since(37) => {
            let why = format!("{user} is not authorized to request tokens for audience {quoted}");
            return Err(attributes.forbidden(why));
        }
        Decision::Deny(_) | Decision::NoOpinion(_) => {
            format!("{user} is not authorized to request tokens for this audience")
        }
        Decision::Failed(error) | Decision::FailedClosed(error) => {
            format!("error authorizing {user} to request tokens for this audience: {error}")
        }
    };
    Err(attributes.forbidden(format_args!("audience {quoted} not found in pod spec volume, {why}")))
}

/// Whether the volume projects a token for the audience, or its CSI driver requests one.
async fn is_needed(
    attributes: &Attributes<'_>,
    pod: Pod<'_>,
    volume: Volume<'_>,
    audience: &str,
) -> Result<bool, Status> {
    let mut tokens =
        volume.projected().sources().iter().filter_map(|source| source.service_account_token().option());
    if tokens.any(|token| token.audience() == audience) {
        return Ok(true);
    }
    let bound = match claim_name(pod, volume) {
        None => None,
        Some(name) => {
            let claim = get(attributes, PERSISTENT_VOLUME_CLAIMS, attributes.namespace, &name).await?;
            let name = PersistentVolumeClaim::of(claim.value()).spec().volume_name();
            Some(get(attributes, PERSISTENT_VOLUMES, "", name).await?)
        }
    };
    // A persistent volume has its source in the same fields as a pod's volume.
    let source =
        bound.as_ref().map_or(volume, |bound| Volume::of(PersistentVolume::of(bound.value()).spec().json()));
    let Some(driver) = driver_name(source) else { return Ok(false) };
    let driver = get(attributes, CSI_DRIVERS, "", driver).await?;
    Ok(CSIDriver::of(driver.value())
        .spec()
        .token_requests()
        .iter()
        .any(|request| request.audience() == audience))
}

/// CSI drivers also serve the volume kinds that were built into Kubernetes. Source: k8s.io/csi-translation-lib.
fn driver_name(source: Volume<'_>) -> Option<&str> {
    let drivers = [
        (source.csi().is_set(), source.csi().driver()),
        (source.aws_elastic_block_store().is_set(), "ebs.csi.aws.com"),
        (source.azure_disk().is_set(), "disk.csi.azure.com"),
        (source.azure_file().is_set(), "file.csi.azure.com"),
        (source.cinder().is_set(), "cinder.csi.openstack.org"),
        (source.gce_persistent_disk().is_set(), "pd.csi.storage.gke.io"),
        (source.portworx_volume().is_set(), "pxd.portworx.com"),
        (source.vsphere_volume().is_set(), "csi.vsphere.vmware.com"),
    ];
    drivers.into_iter().find_map(|(is_set, driver)| is_set.then_some(driver))
}
