//! Makes a member's store a voter at the address that it advertises.
//!
//! A learner asks for its promotion at every start, so a join that was interrupted is finished by the next one.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tracing::debug;

use super::Unfit;

const PAUSE: Duration = Duration::from_millis(200);

/// Returns when the store is ready. `peer_url` is `None` if no other machine reaches it.
pub(super) async fn settle(store: &store::Store, peer_url: Option<String>) -> Result<()> {
    let Some(peer_url) = peer_url else {
        store.ready().await;
        return Ok(());
    };
    let handle = store.handle();
    let id = handle.identity().member_id;
    let former_url = || {
        let own = handle.members().into_iter().find(|member| member.id == id)?;
        (!own.peer_urls.contains(&peer_url)).then(|| own.peer_urls.join(","))
    };
    // By the log: after a recovery, the applied members are still the former ones.
    let has_other_voters = handle.voters().iter().flatten().any(|voter| *voter != id);
    if let Some(known) = former_url().filter(|_| has_other_voters) {
        return Err(Unfit::Address { known, own: peer_url }.into());
    }
    while handle.is_learner() && !handle.members().iter().any(|member| member.id == id && !member.is_learner)
    {
        if let Err(error) = handle.promote_member(id).await {
            debug!(%error, "not promoted yet");
            tokio::time::sleep(PAUSE).await;
        }
    }
    store.ready().await;
    if former_url().is_some() {
        handle
            .update_member(id, vec![peer_url.clone()])
            .await
            .context("cannot change the address of this member")?;
    }
    Ok(())
}
