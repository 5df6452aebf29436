//! Which clusters this one has superseded by a restore or a recovery.
//!
//! A snapshot does not name its lineage, so each lineage adds itself to a key, which every snapshot and backup has.
//! Members of the earlier lineages stop when they call this cluster, and nodes do not return to them.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use http::{HeaderMap, HeaderValue};
use replica::Lineage;
use serde::{Deserialize, Serialize};

use crate::roster::{Freshness, Roster};

const KEY: &str = "/binnacle/lineages";
/// In a response of `/readyz`: the member's lineage, then its ancestors, separated by commas.
const HEADER: &str = "binnacle-lineage";
/// The header must fit into the 4 KiB that proxies allow for all headers of a response.
const ANCESTORS_MAX: usize = 32;

/// The value of `KEY`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Stored {
    /// The newest comes first.
    lineages: Vec<String>,
    /// The URLs of the API servers in the data with which the newest lineage began.
    former_servers: BTreeSet<String>,
}

/// A member's lineage, and those that it has superseded.
#[derive(Clone, Debug)]
pub struct Ancestry {
    pub lineage: String,
    pub ancestors: Vec<String>,
}

impl Ancestry {
    /// `None` from a member that is starting, or that runs an older release.
    pub fn from_headers(headers: &HeaderMap) -> Option<Ancestry> {
        let mut lineages = headers.get(HEADER)?.to_str().ok()?.split(',').map(str::to_owned);
        Some(Ancestry { lineage: lineages.next()?, ancestors: lineages.collect() })
    }
}

impl Roster {
    pub(crate) fn ancestors(&self) -> Vec<String> {
        self.handle.ancestors().iter().map(Lineage::to_string).collect()
    }

    /// Supersedes the lineages that the data names, and adds this one to them.
    pub async fn record_lineage(&self) -> Result<()> {
        loop {
            let (mut stored, revision) = self.read_json::<Stored>(KEY, Freshness::Latest).await?;
            let own = self.handle.wait_for_lineage().await?;
            let known = stored.lineages.iter().filter_map(|text| Lineage::parse(text));
            let ancestors: Vec<Lineage> = known.filter(|known| *known != own).take(ANCESTORS_MAX).collect();
            self.handle.set_ancestors(&ancestors).context("cannot record the superseded lineages")?;
            if stored.lineages.contains(&own.to_string()) {
                return Ok(());
            }

            stored.lineages = [own].iter().chain(&ancestors).map(Lineage::to_string).collect();
            if own.has_predecessor() {
                let entries = self.entries(Freshness::Local).await?.into_iter();
                stored.former_servers =
                    entries.map(|entry| entry.api).filter(|url| !url.is_empty()).collect();
            }
            if self.put_if_unchanged(KEY, revision, &stored).await? {
                return Ok(());
            }
        }
    }

    /// The URLs at which the cluster before the last restore or recovery had API servers. Needs no leader.
    pub(crate) async fn read_former_servers(&self) -> Result<BTreeSet<String>> {
        Ok(self.read_json::<Stored>(KEY, Freshness::Local).await?.0.former_servers)
    }
}

impl apiserver::OwnMember for Roster {
    fn check_serving(&self) -> Result<(), String> {
        self.serving.check().map_err(|reason| reason.to_string())
    }

    fn add_readiness_headers(&self, headers: &mut HeaderMap) {
        let lineages = [vec![self.handle.lineage().to_string()], self.ancestors()].concat();
        headers.insert(
            HEADER,
            HeaderValue::try_from(lineages.join(",")).expect("a lineage is written in ASCII"),
        );
    }
}
