//! Keeps the cluster record in the folder of a running member up to date.

use std::time::Duration;

use anyhow::Result;
use machines::network;
use machines::record::Record;
use tracing::warn;

use super::Started;

const PERIOD: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Call it when other machines can reach the member, before it invites any.
pub(super) async fn begin(started: &Started) -> Result<()> {
    let plan = started.member.live.plan();
    let roster = &started.member.roster;
    let mut record = Record::read(started.folder.path())?.unwrap_or_default();
    record.own.name.clone_from(&plan.name);
    record.own.had_address = plan.advertised.as_ref().is_some_and(|own| network::is_own(own.address));
    record.own.had_encryption_key = started.pki.encryption_file().exists();

    // A cluster with an alarm takes no write, and its members must start all the same.
    if let Err(error) = record.publish(roster, plan.given_settings(), started.folder.path()).await {
        warn!(
            error = format!("{error:#}"),
            "failed to record this member's settings in the cluster, retrying"
        );
    }
    record.refresh(roster).await?;

    let in_use = plan.settings_in_use();
    let differences = in_use.differences(&record.settings);
    if !differences.is_empty() {
        warn!(
            ?differences,
            "this member's settings are not those of the cluster; `binnacle doctor` says what to do"
        );
    }
    record.write(&started.folder)
}

/// Never ends.
pub(super) async fn keep(started: &Started) {
    let mut plan = started.member.live.plan.subscribe();
    drop(plan.wait_for(|plan| plan.advertised.is_some()).await);

    let retry_lineage = async {
        while started.member.roster.record_lineage().await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    tokio::join!(retry_lineage, keep_updating(started));
}

async fn keep_updating(started: &Started) {
    loop {
        tokio::time::sleep(PERIOD).await;
        if let Err(error) = update(started).await {
            warn!(error = format!("{error:#}"), "failed to update the cluster record, retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

async fn update(started: &Started) -> Result<()> {
    started.member.live.count_members()?;

    let Some(mut record) = Record::read(started.folder.path())? else { return begin(started).await };
    let roster = &started.member.roster;
    record.refresh(roster).await?;
    record.write(&started.folder)?;

    if record.own.published != Some(started.plan.given_settings()) {
        record.publish(roster, started.plan.given_settings(), started.folder.path()).await?;
        record.refresh(roster).await?;
        record.write(&started.folder)?;
    }
    Ok(())
}
