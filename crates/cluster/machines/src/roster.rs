//! The store's members, with what the store does not know of them: their API servers, and the tokens they joined with.
//!
//! Invariant: a key `/binnacle/members/NAME` is never deleted, so no name is given twice, and the keys count how often
//! a token was used.

use anyhow::{Context as _, Result, anyhow, ensure};
use replica::{Handle, Member};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wire::etcdserverpb::compare::{CompareTarget, TargetUnion};
use wire::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op};

const PREFIX: &str = "/binnacle/members/";

#[derive(Clone)]
pub struct Roster {
    pub(super) handle: Handle,
    client: wire::Client,
    pub past: store::past::Past,
    ports: store::Ports,
    pub(super) serving: store::Serving,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    #[serde(skip)]
    pub(super) name: String,
    /// Of the key; 0 for a new entry.
    #[serde(skip)]
    pub(super) revision: i64,
    pub(super) id: u64,
    /// Empty until the member has started.
    pub(super) api: String,
    /// The token's id; empty for the first member.
    pub(super) token: String,
}

impl Roster {
    pub fn of(store: &store::Store) -> Roster {
        Roster {
            handle: store.handle(),
            client: store.client(),
            past: store.past(),
            ports: store.ports(),
            serving: store.serving(),
        }
    }

    pub fn client(&self) -> wire::Client {
        self.client.clone()
    }

    /// Learners too.
    pub fn count(&self) -> usize {
        self.handle.members().len()
    }

    /// Gives the only member the addresses and certificates of `config`.
    pub async fn move_to(&self, config: store::Config) -> Result<()> {
        let peer_urls = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
        self.ports.reopen(config).await.context("the store has stopped")??;
        let updated = self.handle.update_member(self.handle.identity().member_id, peer_urls).await;
        updated.map(drop).context("cannot change the address of this member")
    }

    /// Says where the API server of this member is.
    pub async fn register(&self, name: &str, api_url: &str) -> Result<()> {
        // This comes first, because the entry below may replace the address of a former member. A cluster with an alarm
        // takes no write, and its members must start all the same.
        if let Err(error) = self.record_lineage().await {
            tracing::warn!(error = format!("{error:#}"), "failed to record the cluster's lineage, retrying");
        }

        let known = self.entries(Freshness::Latest).await?.into_iter().find(|entry| entry.name == name);
        let (id, api) = (self.handle.identity().member_id, api_url.to_owned());
        let own = Entry { name: name.to_owned(), id, api, ..known.clone().unwrap_or_default() };
        ensure!(
            known.as_ref() == Some(&own) || self.write(&own).await?,
            "another process has the name {name}"
        );
        Ok(())
    }

    /// Name and URL for each member that has registered. Needs no leader.
    pub async fn api_servers(&self) -> Result<Vec<(String, String)>> {
        let current = self.current().await?.into_iter().map(|(_, entry)| (entry.name, entry.api));
        Ok(current.filter(|(_, api)| !api.is_empty()).collect())
    }

    /// Name and URL for each member that has a name. Needs no leader.
    pub(super) async fn peer_urls(&self) -> Result<Vec<(String, String)>> {
        let named = self.current().await?.into_iter().filter(|(_, entry)| !entry.name.is_empty());
        let urls = named.flat_map(|(member, entry)| {
            member.peer_urls.into_iter().map(move |url| (entry.name.clone(), url))
        });
        Ok(urls.collect())
    }

    /// In the order of their names. Needs no leader.
    pub(super) async fn current(&self) -> Result<Vec<(Member, Entry)>> {
        let entries = self.entries(Freshness::Local).await?;
        let with_entry = |member: Member| {
            let entry = entries.iter().find(|entry| entry.id == member.id).cloned();
            let unlisted = Entry { name: member.name.clone(), id: member.id, ..Entry::default() };
            (member, entry.unwrap_or(unlisted))
        };
        let mut current: Vec<_> = self.handle.members().into_iter().map(with_entry).collect();
        current.sort_by_key(|(_, entry)| (entry.name.len(), entry.name.clone()));
        Ok(current)
    }

    /// Returns the value and the revision of a key, or the default and 0.
    pub(super) async fn read_json<T: DeserializeOwned + Default>(
        &self,
        key: &'static str,
        freshness: Freshness,
    ) -> Result<(T, i64)> {
        let rows = self.rows(key, freshness).await?;
        let Some(row) = rows.iter().find(|row| row.key == key) else { return Ok((T::default(), 0)) };
        let value =
            serde_json::from_slice(&row.value).with_context(|| format!("the key {key} is damaged"))?;
        Ok((value, row.mod_revision))
    }

    async fn rows(&self, prefix: &'static str, freshness: Freshness) -> Result<Vec<wire::mvccpb::KeyValue>> {
        let request = RangeRequest {
            key: prefix.into(),
            range_end: wire::prefix_end(prefix.as_bytes()),
            serializable: freshness == Freshness::Local,
            ..RangeRequest::default()
        };
        Ok(self.client.range(request).await.map_err(|status| anyhow!("{}", status.message()))?.kvs)
    }

    pub(super) async fn entries(&self, freshness: Freshness) -> Result<Vec<Entry>> {
        let rows = self.rows(PREFIX, freshness).await?;
        let entry = |row: &wire::mvccpb::KeyValue| {
            let name = String::from_utf8_lossy(&row.key[PREFIX.len()..]).into_owned();
            Entry {
                name,
                revision: row.mod_revision,
                ..serde_json::from_slice(&row.value).unwrap_or_default()
            }
        };
        Ok(rows.iter().map(entry).collect())
    }

    /// False if another write to the name came first.
    pub(super) async fn write(&self, entry: &Entry) -> Result<bool> {
        self.put_if_unchanged(&format!("{PREFIX}{}", entry.name), entry.revision, entry).await
    }

    /// False if the key has changed since `revision`.
    pub(super) async fn put_if_unchanged(
        &self,
        key: &str,
        revision: i64,
        value: &impl Serialize,
    ) -> Result<bool> {
        let key = key.to_owned();
        let unchanged = Compare {
            key: key.clone().into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        };
        let put =
            PutRequest { key: key.into(), value: serde_json::to_vec(value)?.into(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        let written =
            self.client.txn(TxnRequest { compare: vec![unchanged], success, failure: Vec::new() }).await;
        Ok(written.map_err(|status| anyhow!("{}", status.message()))?.succeeded)
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Freshness {
    Latest,
    Local,
}
