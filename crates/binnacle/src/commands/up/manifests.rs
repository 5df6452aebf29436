//! Keeps the objects of the member's folder `manifests`, and CoreDNS, in the cluster.
//!
//! Each member applies its own folder, so two may have different versions of an object. An annotation holds the hash
//! and the time of the version in the cluster. Invariants: a newer version is not replaced by an older one, so members
//! do not take turns. Nothing is deleted.

mod dns;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use apimachinery::meta;
use indexmap::IndexMap;
use kubeclient::{Api, Client, Patch, Served};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};
use tracing::warn;

use self::dns::Dns;
use super::Started;

const FOLDER: &str = "manifests";
const ANNOTATION: &str = "binnacle.dev/manifest";
const FIELD_MANAGER: &str = "binnacle-manifests";
/// The audit log leaves the reads of this user out.
const USER: &str = "system:binnacle:manifests";
/// Between two looks at the folder.
const PERIOD: Duration = Duration::from_secs(1);
/// After this time, an object that was deleted or changed is as in its file again.
const REPAIR_PERIOD: Duration = Duration::from_secs(20);

/// Group, kind, namespace and name.
type Key = [String; 4];

struct Manifest {
    /// For messages.
    source: String,
    /// When its file has last changed.
    time_ms: i64,
    object: Value,
}

struct Keeper {
    client: Client,
    served: Served,
    is_served_fresh: bool,
    /// The annotation and the `resourceVersion` of each object after its last apply.
    applied: BTreeMap<Key, (String, String)>,
}

/// Never ends.
pub(super) async fn keep(started: &Started) {
    let live = &started.member.live;
    let client = started.member.admin(USER, FIELD_MANAGER);
    let mut dns = Dns::new(&client, live.plan.subscribe());
    let mut keeper =
        Keeper { client, served: Served::default(), is_served_fresh: false, applied: BTreeMap::new() };

    let mut seen = Vec::new();
    let mut next_pass = Instant::now();
    let mut retry_pause = PERIOD;
    loop {
        let files = files_below(&started.folder.path().join(FOLDER));
        if files != seen || Instant::now() >= next_pass {
            let errors = keeper.pass(dns.manifests().await, &files).await;
            let known = live.service.manifest_errors.send_replace(errors.clone());
            errors.iter().filter(|error| !known.contains(error)).for_each(|error| warn!("{error}"));

            // An object may wait for its namespace, its CRD or a webhook.
            retry_pause = if errors.is_empty() || files != seen {
                PERIOD
            } else {
                (retry_pause * 2).min(REPAIR_PERIOD)
            };
            next_pass = Instant::now() + if errors.is_empty() { REPAIR_PERIOD } else { retry_pause };
            seen = files;
        }

        tokio::select! {
            () = sleep(PERIOD) => {}
            () = dns.becomes_needed() => next_pass = Instant::now(),
        }
    }
}

impl Keeper {
    /// Returns the errors. Of two manifests of one object the later counts, so a file replaces a built-in one.
    async fn pass(&mut self, built_in: Vec<Manifest>, files: &[(PathBuf, i64)]) -> Vec<String> {
        let mut errors = Vec::new();
        let mut manifests = IndexMap::new();
        manifests.extend(built_in.into_iter().map(|manifest| (manifest.key(), manifest)));
        for (path, time_ms) in files {
            match copy::manifests(path) {
                Ok(objects) => manifests.extend(objects.into_iter().map(|object| {
                    let manifest = Manifest { source: path.display().to_string(), time_ms: *time_ms, object };
                    (manifest.key(), manifest)
                })),
                Err(error) => errors.push(format!("{error:#}")),
            }
        }

        self.is_served_fresh = false;
        self.applied.retain(|key, _| manifests.contains_key(key));
        for (key, manifest) in manifests {
            if let Err(error) = self.apply(&manifest).await {
                errors.push(format!("cannot apply {} {} of {}: {error:#}", key[1], key[3], manifest.source));
            }
        }
        errors
    }

    async fn apply(&mut self, manifest: &Manifest) -> Result<()> {
        let name = meta::of(&manifest.object).name();
        ensure!(!name.is_empty(), "it has no name");
        let api = self.api_of(&manifest.object).await?;
        let live = api.get_opt(name).await?;
        let live = live.as_ref().map(meta::of);

        let annotation = manifest.annotation(live.and_then(|live| live.annotation(ANNOTATION)))?;
        let state = live.map(|live| (annotation.clone(), live.resource_version().to_owned()));
        if state.is_some() && state.as_ref() == self.applied.get(&manifest.key()) {
            return Ok(());
        }

        let mut object = manifest.object.clone();
        let mut metadata = meta::of_mut(&mut object);
        // A file may be the output of `kubectl get`.
        for field in ["resourceVersion", "uid", "managedFields", "creationTimestamp"] {
            metadata.remove(field);
        }
        metadata.set_annotation(ANNOTATION, &annotation);

        let patch = Patch::Apply { object, field_manager: FIELD_MANAGER.to_owned(), force: true };
        let written = api.patch(name, &patch).await?;
        self.applied.insert(manifest.key(), (annotation, meta::of(&written).resource_version().to_owned()));
        Ok(())
    }

    async fn api_of(&mut self, object: &Value) -> Result<Api> {
        let meta = meta::of(object);
        if self.served.find_kind(meta.api_version(), meta.kind()).is_none() && !self.is_served_fresh {
            self.served = self.client.served().await?;
            self.is_served_fresh = true;
        }

        let resource = self.served.find_kind(meta.api_version(), meta.kind());
        let resource =
            resource.with_context(|| format!("the cluster has no such kind in {}", meta.api_version()))?;
        let api = self.client.api(&resource.group, &resource.version, &resource.plural);
        Ok(match meta.namespace() {
            _ if !resource.namespaced => api,
            "" => api.namespace("default"),
            namespace => api.namespace(namespace),
        })
    }
}

impl Manifest {
    fn key(&self) -> Key {
        let meta = meta::of(&self.object);
        let namespace = Some(meta.namespace()).filter(|name| *name != "default").unwrap_or_default();
        [meta.group(), meta.kind(), namespace, meta.name()].map(str::to_owned)
    }

    /// The value to write, given that of the object in the cluster.
    fn annotation(&self, live: Option<&str>) -> Result<String> {
        let hash = format!("{:.16x}", Sha256::digest(self.object.to_string()));
        let known = live.and_then(|text| text.split_once(' '));
        let known = known.and_then(|(hash, time_ms)| Some((hash, time_ms.parse::<i64>().ok()?)));

        let time_ms = match known {
            Some((known, time_ms)) if known == hash => time_ms.max(self.time_ms),
            Some((_, time_ms)) => {
                ensure!(
                    time_ms < self.time_ms,
                    "the cluster has another version, from a newer file. Give all members the same file, or touch this one"
                );
                self.time_ms
            }
            None => self.time_ms,
        };
        Ok(format!("{hash} {time_ms}"))
    }
}

/// With the time of the last change of each, which `cp -p` and `mv` do not set back. In the order of their names.
fn files_below(folder: &Path) -> Vec<(PathBuf, i64)> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_manifest =
            path.extension().is_some_and(|found| ["yaml", "yml", "json"].iter().any(|it| found == *it));
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }

        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            files.extend(files_below(&path));
        } else if is_manifest && let Some(file) = path.metadata().ok().filter(std::fs::Metadata::is_file) {
            files.push((path, file.ctime() * 1000 + file.ctime_nsec() / 1_000_000));
        }
    }
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_with_different_files_agree_on_the_newest() {
        let manifest =
            |text: &str, time_ms| Manifest { source: String::new(), time_ms, object: json!({"data": text}) };
        let old = manifest("a", 1).annotation(None).unwrap();
        let new = manifest("b", 2).annotation(Some(&old)).unwrap();

        assert!(manifest("a", 1).annotation(Some(&new)).is_err());
        assert!(manifest("a", 2).annotation(Some(&new)).is_err());
        assert_eq!(manifest("b", 1).annotation(Some(&new)).unwrap(), new);
        assert!(manifest("a", 3).annotation(Some(&new)).is_ok());
    }
}
