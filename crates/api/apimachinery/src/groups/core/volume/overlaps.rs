//! Warnings about files of a volume that hide each other: one path equals another or leads through it.

use crate::status::quote;
use crate::views::corev1::{DownwardAPIVolumeFile, KeyToPath, Volume, VolumeProjection};
use crate::views::{Cursor, List, View};

/// For one volume. The headers of a response have room for fewer warnings.
const OVERLAPS_MAX: usize = 1_000;

/// A path, and the source of the file if the volume has several.
type File<'a> = (&'a str, String);

/// `object` is the whole object, because these warnings name no field.
pub(crate) fn warn(object: &Cursor<'_>, volume: Volume<'_>) {
    let (config_map, secret) = (volume.config_map(), volume.secret());
    let (what, files) = if config_map.is_set() {
        (format!("ConfigMap {}", quote(config_map.name())), keys(config_map.items(), ""))
    } else if secret.is_set() {
        (format!("Secret {}", quote(secret.secret_name())), keys(secret.items(), ""))
    } else if volume.downward_api().is_set() {
        ("DownwardAPI".to_owned(), fields(volume.downward_api().items(), ""))
    } else {
        ("Projected".to_owned(), volume.projected().sources().iter().flat_map(projected).collect())
    };
    let name = quote(volume.name());
    if volume.projected().sources().iter().any(|source| crate::json::is_zero(source.json())) {
        object.warn(format!("volume {name} (Projected) has no sources provided"));
    }
    let shown = |index: usize| match (quote(files[index].0.trim_end_matches('/')), files[index].1.as_str()) {
        (path, "") => path,
        (path, source) => format!("{path} ({source})"),
    };
    for (later, earlier) in overlaps(&files) {
        object.warn(format!(
            "volume {name} ({what}): overlapping paths: {} with {}",
            shown(later),
            shown(earlier)
        ));
    }
}

fn keys<'a>(items: List<'a, KeyToPath<'a>>, source: &str) -> Vec<File<'a>> {
    items.iter().map(|item| (item.path(), source.to_owned())).collect()
}

fn fields<'a>(items: List<'a, DownwardAPIVolumeFile<'a>>, source: &str) -> Vec<File<'a>> {
    items.iter().map(|item| (item.path(), source.to_owned())).collect()
}

fn projected(source: VolumeProjection<'_>) -> Vec<File<'_>> {
    let (config_map, secret) = (source.config_map(), source.secret());
    let (bundle, certificate) = (source.cluster_trust_bundle(), source.pod_certificate());
    let mut files = keys(config_map.items(), &format!("ConfigMap {}", quote(config_map.name())));
    files.extend(keys(secret.items(), &format!("Secret {}", quote(secret.name()))));
    files.extend(fields(source.downward_api().items(), "DownwardAPI"));
    let of_bundle =
        format!("ClusterTrustBundle {}", quote(bundle.name().or(bundle.signer_name()).unwrap_or("")));
    let single = [
        (source.service_account_token().path(), "ServiceAccountToken"),
        (bundle.path(), of_bundle.as_str()),
        (certificate.certificate_chain_path(), "PodCertificate chain"),
        (certificate.key_path(), "PodCertificate key"),
        (certificate.credential_bundle_path(), "PodCertificate credential bundle"),
    ];
    files.extend(
        single.into_iter().filter(|(path, _)| !path.is_empty()).map(|(path, what)| (path, what.to_owned())),
    );
    files
}

/// The indexes of each later file and an earlier one that it overlaps, in ascending order.
fn overlaps(files: &[File<'_>]) -> Vec<(usize, usize)> {
    let folder = |(index, (path, _)): (usize, &File<'_>)| (format!("{}/", path.trim_end_matches('/')), index);
    let mut sorted: Vec<(String, usize)> = files.iter().enumerate().map(folder).collect();
    sorted.sort_unstable();
    // In this order, all that is inside of a folder follows it directly.
    let (mut enclosing, mut found) = (Vec::<&(String, usize)>::new(), Vec::new());
    for entry @ (path, index) in &sorted {
        while enclosing.pop_if(|(folder, _)| !path.starts_with(folder.as_str())).is_some() {}
        let pairs = enclosing.iter().map(|(_, other)| (*index.max(other), *index.min(other)));
        found.extend(pairs.take(OVERLAPS_MAX - found.len()));
        enclosing.push(entry);
    }
    found.sort_unstable();
    found
}
