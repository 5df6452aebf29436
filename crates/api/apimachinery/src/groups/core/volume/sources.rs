//! Volume sources that are disks or file systems.

use std::sync::LazyLock;

use regex::Regex;

use super::require_all;
use crate::checks::metadata;
use crate::groups::core::{persistent_volume_claim, volume};
use crate::names;
use crate::views::corev1::{
    AWSElasticBlockStoreVolumeSourceAt, AzureDiskVolumeSourceAt, AzureFileVolumeSourceAt, CSIVolumeSourceAt,
    EmptyDirVolumeSourceAt, EphemeralVolumeSourceAt, FCVolumeSourceAt, FlexVolumeSourceAt,
    FlockerVolumeSourceAt, GCEPersistentDiskVolumeSourceAt, GitRepoVolumeSourceAt, GlusterfsVolumeSourceAt,
    HostPathVolumeSourceAt, ISCSIVolumeSource, ISCSIVolumeSourceAt, LocalObjectReferenceAt,
    NFSVolumeSourceAt, QuobyteVolumeSourceAt, RBDVolumeSourceAt, ScaleIOVolumeSourceAt,
    StorageOSVolumeSourceAt,
};
use crate::views::{At, Cursor};

pub(super) fn empty_dir(directory: EmptyDirVolumeSourceAt<'_>) {
    let limit = directory.size_limit();
    if limit.quantity().is_some_and(|limit| limit.is_negative()) {
        limit.forbidden("SizeLimit field must be a valid resource quantity");
    }
}

pub(super) fn host_path(host: HostPathVolumeSourceAt<'_>) {
    const TYPES: &[&str] = &[
        "",
        "BlockDevice",
        "CharDevice",
        "Directory",
        "DirectoryOrCreate",
        "File",
        "FileOrCreate",
        "Socket",
    ];
    if host.path().require("") {
        volume::no_backsteps(&host.path());
        host.type_().one_of(TYPES);
    }
}

pub(super) fn git_repo(repository: GitRepoVolumeSourceAt<'_>) {
    repository.repository().require("");
    volume::local_path(&repository.directory());
}

pub(super) fn gce(disk: GCEPersistentDiskVolumeSourceAt<'_>) {
    disk.pd_name().require("");
    partition(disk.partition());
}

pub(super) fn aws(disk: AWSElasticBlockStoreVolumeSourceAt<'_>) {
    disk.volume_id().require("");
    partition(disk.partition());
}

fn partition(partition: At<'_, i64>) {
    if !(0..=255).contains(&partition.view()) {
        partition.invalid("must be between 1 and 255, inclusive");
    }
}

pub(super) fn glusterfs(disk: GlusterfsVolumeSourceAt<'_>) {
    require_all(&[&disk.endpoints(), &disk.path()]);
}

pub(super) fn rbd(disk: RBDVolumeSourceAt<'_>) {
    require_all(&[&disk.monitors(), &disk.image()]);
}

pub(super) fn azure_file(share: AzureFileVolumeSourceAt<'_>) {
    require_all(&[&share.secret_name(), &share.share_name()]);
}

pub(super) fn scale_io(disk: ScaleIOVolumeSourceAt<'_>) {
    require_all(&[&disk.gateway(), &disk.system(), &disk.volume_name()]);
}

pub(super) fn nfs(share: NFSVolumeSourceAt<'_>) {
    let path = share.path();
    require_all(&[&share.server(), &path]);
    if !path.text().starts_with('/') {
        path.invalid_as(path.text(), "must be an absolute path");
    }
}

/// Names in iSCSI's formats: `iqn.2001-04.com.example:disk`, `eui.` with 16 digits, `naa.` with 32.
static ISCSI_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let qualified = r"(?:(?s:iqn.*))?iqn\.[0-9]{4}-[0-9]{2}\.[-.[:alnum:]]+:[^,;*&$|\t\n\f\r ]+";
    Regex::new(&format!("^(?:{qualified}|eui.[[:alnum:]]{{16}}|naa.[[:alnum:]]{{32}})$"))
        .expect("is a valid pattern")
});

/// The kubelet names the interface of an initiator after the volume and the portal. Returns why that is too long.
pub(super) fn long_iscsi_interface(disk: ISCSIVolumeSource<'_>, volume_name: &str) -> Option<&'static str> {
    (disk.initiator_name().is_some() && volume_name.len() + 1 + disk.target_portal().len() > 64).then_some(
        "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is \
         specified.",
    )
}

/// `unknown_format` is the error for a name that begins like none of the formats.
pub(super) fn iscsi(disk: ISCSIVolumeSourceAt<'_>, unknown_format: &str) {
    let name = |at: &Cursor<'_>| {
        if !["iqn", "eui", "naa"].iter().any(|prefix| at.text().starts_with(prefix)) {
            at.invalid(unknown_format);
        } else if !ISCSI_NAME.is_match(at.text()) {
            at.invalid("must be valid format");
        }
    };
    disk.target_portal().require("");
    if disk.iqn().require("") {
        name(&disk.iqn());
    }
    disk.lun().between(0, 255);
    let authenticates = disk.chap_auth_discovery().is_true() || disk.chap_auth_session().is_true();
    if authenticates && !disk.secret_ref().is_set() {
        disk.secret_ref().required("");
    }
    if disk.initiator_name().is_set() {
        name(&disk.initiator_name().reported_as(&disk, "initiatorname"));
    }
}

pub(super) fn flocker(disk: FlockerVolumeSourceAt<'_>) {
    match (disk.dataset_name().text(), disk.dataset_uuid().text()) {
        ("", "") => disk.required("one of datasetName and datasetUUID is required"),
        (_, "") | ("", _) => {}
        _ => disk.invalid_as("resource", "datasetName and datasetUUID can not be specified simultaneously"),
    }
    if disk.dataset_name().text().contains('/') {
        disk.dataset_name().invalid("must not contain '/'");
    }
}

pub(super) fn local_secret(secret: LocalObjectReferenceAt<'_>) {
    if secret.is_set() {
        secret.name().require("");
    }
}

pub(super) fn quobyte(disk: QuobyteVolumeSourceAt<'_>) {
    const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
    let registry = disk.registry();
    if registry.is_empty() {
        registry.required(PAIRS);
    } else if disk.tenant().len() > 64 {
        disk.tenant().required("must be a UUID and may not exceed a length of 64 characters");
    } else if !registry.text().split(',').all(is_host_and_port) {
        registry.invalid(PAIRS);
    }
    disk.volume().require("");
}

/// `host:port` or `[host]:port`. Both parts may be empty.
fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_plain = |part: &str| !part.contains(['[', ']']);
    is_plain(port) && bracketed.map_or(is_plain(host) && !host.contains(':'), is_plain)
}

pub(super) fn fibre_channel(disk: FCVolumeSourceAt<'_>) {
    let (targets, ids, lun) = (disk.target_wwns(), disk.wwids(), disk.lun());
    match (targets.is_empty(), ids.is_empty()) {
        (true, true) => targets.required("must specify either targetWWNs or wwids, but not both"),
        (false, false) => targets.invalid("targetWWNs and wwids can not be specified simultaneously"),
        _ => {}
    }
    if !targets.is_empty() {
        if lun.is_set() {
            lun.between(0, 255);
        } else {
            lun.required("lun is required if targetWWNs is specified");
        }
    }
}

pub(super) fn flex_volume(disk: FlexVolumeSourceAt<'_>) {
    disk.driver().require("");
    for (name, at) in disk.options().entries() {
        let domain = format!(".{}", name.split('/').next().unwrap_or_default().to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            at.invalid_as(name, "kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}

pub(super) fn azure_disk(disk: AzureDiskVolumeSourceAt<'_>) {
    require_all(&[&disk.disk_name(), &disk.disk_uri()]);
    disk.caching_mode().one_of_if_set(&["None", "ReadOnly", "ReadWrite"]);
    let (kind, uri) = (disk.kind(), disk.disk_uri());
    kind.one_of_if_set(&["Dedicated", "Managed", "Shared"]);
    let (prefix, form) = match kind.text() {
        "Managed" => (
            "/subscriptions/",
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        _ => ("https://", "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"),
    };
    if kind.is_set() && !uri.text().starts_with(prefix) {
        uri.unsupported(&[form]);
    }
}

pub(super) fn storage_os(disk: StorageOSVolumeSourceAt<'_>) {
    disk.volume_name().require_format(names::dns1123_label);
    disk.volume_namespace().format(names::dns1123_label);
    local_secret(disk.secret_ref());
}

pub(super) fn csi(volume: CSIVolumeSourceAt<'_>) {
    volume::driver_name(&volume.driver());
    let secret = volume.node_publish_secret_ref();
    if secret.is_set() && secret.name().require("") {
        secret.name().reported_in(&volume).format(names::dns1123_subdomain);
    }
}

pub(super) fn ephemeral(volume: EphemeralVolumeSourceAt<'_>) {
    let template = volume.volume_claim_template();
    if !template.is_set() {
        return template.required("");
    }
    metadata::of_claim_template(template.metadata());
    persistent_volume_claim::validate_spec(template.spec());
}
