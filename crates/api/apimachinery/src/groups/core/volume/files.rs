//! Volume sources whose files the kubelet writes: secrets, config maps, the downward API, and projections of them.

use std::collections::BTreeSet;

use crate::checks::labels;
use crate::checks::signer;
use crate::groups::core::pod::downward_api;
use crate::groups::core::volume;
use crate::names;
use crate::views::corev1::{
    ClusterTrustBundleProjectionAt, ConfigMapVolumeSourceAt, DownwardAPIVolumeFile,
    DownwardAPIVolumeSourceAt, KeyToPath, PodCertificateProjectionAt, ProjectedVolumeSourceAt,
    SecretVolumeSourceAt,
};
use crate::views::{Cursor, ListAt};

pub(super) fn secret(source: SecretVolumeSourceAt<'_>) {
    source.secret_name().require("");
    mode(&source.default_mode());
    items(source.items());
}

pub(super) fn config_map(source: ConfigMapVolumeSourceAt<'_>) {
    source.name().require("");
    mode(&source.default_mode());
    items(source.items());
}

pub(super) fn downward_api(source: DownwardAPIVolumeSourceAt<'_>) {
    mode(&source.default_mode());
    downward_files(&source, source.items());
}

/// The permission bits of a file.
fn mode(mode: &Cursor<'_>) {
    if mode.number().is_some_and(|given| !(0..=0o777).contains(&given)) {
        mode.invalid("must be a number between 0 and 0777 (octal), both inclusive");
    }
}

/// A local path that is none of the names that the kubelet uses for its own links.
fn file_name(path: &Cursor<'_>) {
    volume::local_path(path);
    if path.text().starts_with("..") && !path.text().starts_with("../") {
        path.invalid("must not start with '..'");
    }
}

fn items(items: ListAt<'_, KeyToPath<'_>>) {
    for item in items {
        item.key().require("");
        item.path().require("");
        file_name(&item.path());
        mode(&item.mode());
    }
}

/// Upstream reports errors of a file with the path of the volume, without the file's index.
fn downward_files(source: &Cursor<'_>, files: ListAt<'_, DownwardAPIVolumeFile<'_>>) {
    for file in files {
        let path = file.path().reported_in(source);
        path.require("");
        file_name(&path);
        let (field, resource) =
            (file.field_ref().reported_in(source), file.resource_field_ref().reported_in(source));
        if field.is_set() {
            downward_api::field_reference(field, downward_api::VOLUME_FIELDS);
            if resource.is_set() {
                source.invalid_as(
                    "resource",
                    "fieldRef and resourceFieldRef can not be specified simultaneously",
                );
            }
        } else if resource.is_set() {
            downward_api::resource_reference(resource, true);
        } else {
            source.required("one of fieldRef and resourceFieldRef is required");
        }
        mode(&file.mode().reported_in(source));
    }
}

pub(super) fn projected(volume: ProjectedVolumeSourceAt<'_>) {
    mode(&volume.default_mode());
    let mut paths = BTreeSet::new();
    let mut used = |path: &'_ str, shown: &str| {
        if !path.is_empty() && !paths.insert(path.to_owned()) {
            volume.invalid_as(shown, "conflicting duplicate paths");
        }
    };
    for source in volume.sources() {
        for part in [source.secret(), source.config_map().cast()] {
            if part.is_set() {
                part.name().require("");
                items(part.items());
                for item in part.items() {
                    used(item.path().text(), part.name().text());
                }
            }
        }
        let part = source.downward_api();
        if part.is_set() {
            downward_files(&part, part.items());
            for item in part.items() {
                used(item.path().text(), item.path().text());
            }
        }
        let token = source.service_account_token();
        if token.is_set() {
            volume::token_lifetime(&token.expiration_seconds());
            let path = token.path().reported_in(&volume);
            path.require("");
            file_name(&path);
        }
        let bundle = source.cluster_trust_bundle();
        if bundle.is_set() {
            trust_bundle(bundle);
            used(bundle.path().text(), bundle.path().text());
        }
        let certificate = source.pod_certificate();
        if certificate.is_set() {
            pod_certificate(certificate);
            for path in [
                certificate.credential_bundle_path(),
                certificate.key_path(),
                certificate.certificate_chain_path(),
            ] {
                used(path.text(), path.text());
            }
        }
        if source.len() > 1 {
            source.forbidden("may not specify more than 1 volume type per source");
        }
    }
}

fn trust_bundle(bundle: ClusterTrustBundleProjectionAt<'_>) {
    let (name, signer) = (bundle.name(), bundle.signer_name());
    match (name.is_set(), signer.is_set()) {
        (true, true) => bundle.invalid("only one of name and signerName may be used"),
        (true, false) => {
            name.require("must be a valid object name");
            // The name of a bundle with a signer begins with the signer's name and a colon.
            let own = name.text().rsplit(':').next().unwrap_or_default();
            for why in names::dns1123_subdomain(own) {
                name.invalid(format!("not a valid clustertrustbundlename: {why}"));
            }
            if bundle.label_selector().is_set() {
                bundle.label_selector().invalid("labelSelector must be unset if name is specified");
            }
        }
        (false, true) => {
            signer.require("must be a valid signer name");
            signer::name(&signer);
            labels::selector(bundle.label_selector());
        }
        (false, false) => bundle.required("either name or signerName must be specified"),
    }
    bundle.path().require("");
    file_name(&bundle.path());
}

fn pod_certificate(certificate: PodCertificateProjectionAt<'_>) {
    signer::name(&certificate.signer_name());
    signer::user_annotations(certificate.user_annotations());
    certificate.key_type().one_of_even_empty(&[
        "RSA3072",
        "RSA4096",
        "ECDSAP256",
        "ECDSAP384",
        "ECDSAP521",
        "ED25519",
    ]);
    let lifetime = certificate.max_expiration_seconds();
    if lifetime.number().is_some_and(|seconds| seconds < 3600) {
        lifetime.invalid("if provided, maxExpirationSeconds must be >= 3600");
    }
    let lifetime_s_max = signer::lifetime_s_max(certificate.signer_name().text());
    if lifetime.int() > lifetime_s_max {
        lifetime.invalid(format!("if provided, maxExpirationSeconds must be <= {lifetime_s_max}"));
    }
    let paths =
        [certificate.credential_bundle_path(), certificate.key_path(), certificate.certificate_chain_path()];
    paths.iter().for_each(|path| file_name(path));
    if paths.iter().all(|field| field.is_empty()) {
        certificate
            .required("specify at least one of credentialBundlePath, keyPath, and certificateChainPath");
    }
}
