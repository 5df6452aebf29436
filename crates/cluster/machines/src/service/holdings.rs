//! What a member really holds, for `binnacle doctor` to compare: lineage, settings, keys and data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use pki::rotation::Key;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use terminal::{quoted, quoted_path};
use tokio::time::timeout;

use super::Service;
use crate::agreed::Agreed;
use crate::network;
use crate::record::Shared;
use crate::roster::{Freshness, Roster};

/// Below the timeout of `doctor`'s requests.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Holdings {
    /// In hexadecimal, as in the list of members.
    pub id: String,
    pub lineage: String,
    /// The lineages that this one has superseded.
    pub ancestors: Vec<String>,
    /// The URLs of the API servers before the last restore or recovery.
    pub former_servers: BTreeSet<String>,
    pub hears_foreign_leader: bool,
    /// Why clients should use another member.
    pub serving_error: Option<String>,
    /// Why a linearizable read fails.
    pub read_error: Option<String>,
    pub is_quarantined: bool,
    pub dir: PathBuf,
    /// With which `binnacle ctl` reaches the store on the member's machine.
    pub ctl_flags: String,
    pub config: Option<PathBuf>,
    pub settings: Agreed,
    /// Those of them that the member's own flags give.
    pub given: Agreed,
    pub of_cluster: Agreed,
    /// Fingerprints, by what the keys are for.
    pub keys: BTreeMap<String, String>,
    /// Networks of the machine that overlap the range of Services.
    pub shadowed_networks: Vec<String>,
}

/// The answer to `GET data`; see `replica::Comparison`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Comparison {
    pub revision: i64,
    pub differing: Vec<String>,
    pub is_equal: bool,
}

impl Holdings {
    pub async fn of(member: &Service) -> Result<Holdings> {
        let Service { setup, roster, .. } = member;
        let read_error = roster.handle.read_barrier().await.err().map(|error| error.to_string());

        let mut networks = network::own_networks();
        networks.retain(|network| setup.service_ranges.all().iter().any(|range| range.overlaps(*network)));

        Ok(Holdings {
            id: format!("{:x}", roster.handle.identity().member_id),
            lineage: roster.handle.lineage().to_string(),
            ancestors: roster.ancestors(),
            former_servers: roster.read_former_servers().await?,
            hears_foreign_leader: roster.handle.hears_foreign_leader(),
            serving_error: roster.serving.check().err().map(|reason| reason.to_string()),
            read_error,
            is_quarantined: roster.handle.status().quarantined,
            dir: member.dir.clone(),
            ctl_flags: ctl_flags(member),
            config: setup.config_file.clone(),
            settings: setup.settings_in_use.clone(),
            given: setup.given_settings.clone(),
            of_cluster: Shared::read(roster, Freshness::Local).await?.0.settings,
            keys: keys(member)?,
            shadowed_networks: networks.iter().map(ToString::to_string).collect(),
        })
    }
}

pub async fn compare_data(roster: &Roster) -> Result<Value> {
    let compared = timeout(COMPARISON_TIMEOUT, roster.handle.compare_data()).await;
    let compared = compared.context("the members take too long to read it")??;
    Ok(serde_json::to_value(Comparison {
        revision: compared.revision,
        differing: compared.differing.iter().map(|id| format!("{id:x}")).collect(),
        is_equal: compared.is_equal,
    })?)
}

fn ctl_flags(member: &Service) -> String {
    let store = member.store.borrow().clone();
    let endpoints = format!("--endpoints {}", quoted(&store.url));
    let Some(files) = store.certificate else { return endpoints };
    format!(
        "{endpoints} --cacert {} --cert {} --key {}",
        quoted_path(&files.certificate.with_file_name("trusted.crt")),
        quoted_path(&files.certificate),
        quoted_path(&files.key)
    )
}

fn keys(member: &Service) -> Result<BTreeMap<String, String>> {
    let mut keys = BTreeMap::new();
    for key in Key::ALL {
        keys.insert(key.noun().to_owned(), member.pki.rotation(key)?.id);
    }

    let file = member.setup.encryption_file.clone().unwrap_or_else(|| member.pki.encryption_file());
    keys.insert("encryption of Secrets".to_owned(), fingerprint(&file).unwrap_or_default());
    Ok(keys)
}

/// Of the meaning of a YAML file.
fn fingerprint(path: &Path) -> Option<String> {
    let (mut value, _) = yaml::decode(&std::fs::read(path).ok()?).ok()?;
    value.sort_all_objects();
    let hash = Sha256::digest(value.to_string());
    Some(hash.iter().take(4).map(|byte| format!("{byte:02x}")).collect())
}
