//! How the kinds of Kubernetes 1.37 differ from the rows of the default release.

use super::builder::Row;
use super::{FLOWCONTROL, RESOURCE, STORAGE};
use crate::groups::{apiextensions, certificates, resource, storage, storagemigration};
use crate::kinds::{Group, Resource};
use crate::version::Release;

const CERTIFICATES: &str = "certificates.k8s.io";
const MIGRATION: &str = "storagemigration.k8s.io";

/// In upstream's order of priority.
pub(crate) fn groups() -> Vec<Group> {
    let mut groups = super::groups();
    let place = groups.iter().position(|group| group.name == FLOWCONTROL).map_or(0, |index| index + 1);
    groups.insert(place, Group { name: MIGRATION.into(), versions: vec!["v1".into()] });
    groups
}

pub(crate) fn resources() -> Vec<Resource> {
    let mut rows = super::resources();
    rows.iter_mut().for_each(change);
    rows.extend(added());
    let groups = groups();
    rows.sort_by_key(|row| groups.iter().position(|group| group.name == row.group));
    rows.iter_mut().for_each(|row| row.release = Release::NEWEST);
    rows
}

fn change(row: &mut Resource) {
    match row.type_name {
        "apiextensions.v1.CustomResourceDefinition" => {
            row.strategies.table = Some(apiextensions::DETAILED_TABLE);
        }
        "autoscaling.v1.HorizontalPodAutoscaler" | "autoscaling.v2.HorizontalPodAutoscaler" => {
            row.strategy.generation = true;
        }
        "resource.v1.ResourceSlice" => row.selectable_fields.push("spec.pool.name".into()),
        "storage.v1.CSINode" => {
            let node = row!(storage::CSINodeStrategy, "storage.v1" "CSINode", "csinodes", "csinode");
            *row = node.of(STORAGE).cluster().conditional().status().done();
        }
        _ => {}
    }
}

fn added() -> [Resource; 4] {
    [
        row!(
            certificates::ClusterTrustBundleStrategy,
            "certificates.v1" "ClusterTrustBundle",
            "clustertrustbundles",
            "clustertrustbundle"
        )
            .of(CERTIFICATES)
            .cluster()
            .conditional()
            .select(&["spec.signerName"])
            .done(),
        row!(
            certificates::PodCertificateRequestStrategy,
            "certificates.v1" "PodCertificateRequest",
            "podcertificaterequests",
            "podcertificaterequest"
        )
            .of(CERTIFICATES)
            .conditional()
            .status()
            .select(&["spec.signerName", "spec.podName", "spec.nodeName"])
            .done(),
        row!(resource::DeviceTaintRuleStrategy, "resource.v1" "DeviceTaintRule", "devicetaintrules", "devicetaintrule")
            .of(RESOURCE)
            .cluster()
            .generation()
            .conditional()
            .status()
            .done(),
        row!(
            storagemigration::StorageVersionMigrationStrategy,
            "storagemigration.v1" "StorageVersionMigration",
            "storageversionmigrations",
            "storageversionmigration"
        )
            .of(MIGRATION)
            .cluster()
            .conditional()
            .status()
            .done(),
    ]
}
