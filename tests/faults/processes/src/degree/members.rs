//! Situations in which the list of members changes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::time::timeout;
use wire::etcdserverpb as pb;

use super::MEMBERS;
use super::relay::Passage;
use super::rig::{ANSWER_BOUND, Layout, Rig, System, within};
use crate::network::{self, SPARES};

const ONE_WAY: Duration = Duration::from_millis(15);
/// An operator that waits for so long gives up between the two log entries of a removal.
const IMPATIENCE: Duration = Duration::from_millis(45);

/// From the restart of a follower at another peer URL until it answers.
pub(super) async fn moves(system: System<'_>) -> Result<Duration> {
    let mut rig = Rig::start(system, Layout::new(MEMBERS)).await?;
    let leader = rig.leader().await?;
    let moved = (leader + 1) % MEMBERS;
    let url = format!("http://{}:2381", network::address(moved));
    let request = pb::MemberUpdateRequest { id: rig.id(moved).await?, peer_ur_ls: vec![url.clone()] };
    timeout(ANSWER_BOUND, rig.clients[leader].cluster.member_update(request)).await??;
    rig.all_answer(ANSWER_BOUND, None).await?;
    rig.cluster.kill(moved)?;
    rig.cluster.set_flag(moved, format!("--listen-peer-urls={url}"));
    let began = Instant::now();
    rig.cluster.restart(moved)?;
    within(ANSWER_BOUND, async || rig.put(moved, "key", 256, ANSWER_BOUND).await).await?;
    let took = began.elapsed();
    rig.stop_each().await?;
    Ok(took)
}

/// From one member to five and back. The operator gives up each removal early, and never repeats one that has begun.
pub(super) async fn sizes(system: System<'_>) -> Result<()> {
    let (all, relay) = (MEMBERS + SPARES, Some(Passage { one_way: ONE_WAY, passes_half_close: true }));
    let mut rig = Rig::start(system, Layout { spares: all - 1, relay, ..Layout::new(1) }).await?;
    for member in 1..all {
        let peer_ur_ls = vec![rig.cluster.peer_url(member).to_owned()];
        let request = pb::MemberAddRequest { peer_ur_ls, is_learner: false };
        // etcd refuses changes until its members have been connected for five seconds.
        within(2 * ANSWER_BOUND, async || Ok(rig.clients[0].cluster.member_add(request.clone()).await?))
            .await?;
        rig.members.push(member);
        rig.cluster.join_existing(member);
        rig.launch(member)?;
        settles(&mut rig).await?;
    }
    while rig.members.len() > 1 {
        let leader = rig.leader().await?;
        // In turns the leader itself and a follower.
        let place = rig.members.iter().position(|member| *member == leader).unwrap_or(0);
        let leaving = rig.members.remove((place + rig.members.len() % 2) % rig.members.len());
        let request = pb::MemberRemoveRequest { id: rig.id(leaving).await? };
        let (mut patience, left) = (IMPATIENCE, rig.members.len());
        within(4 * ANSWER_BOUND, async || {
            // Whether it was refused or given up, the list tells what came of it.
            let _outcome = timeout(patience, rig.clients[leader].cluster.member_remove(request)).await;
            patience += ONE_WAY;
            within(Duration::from_secs(3), async || lists(&rig, left).await).await
        })
        .await?;
        settles(&mut rig).await?;
    }
    Ok(())
}

async fn lists(rig: &Rig, count: usize) -> Result<()> {
    let mut cluster = rig.clients[rig.members[0]].cluster.clone();
    let list =
        timeout(ANSWER_BOUND, cluster.member_list(pb::MemberListRequest { linearizable: true })).await??;
    let listed = list.get_ref().members.len();
    ensure!(listed == count, "{listed} members are listed instead of {count}");
    Ok(())
}

/// After a change all members answer, also without any one of them.
async fn settles(rig: &mut Rig) -> Result<()> {
    rig.all_answer(2 * ANSWER_BOUND, None).await?;
    // A new member becomes a voter within a second after it has caught up.
    tokio::time::sleep(Duration::from_secs(2)).await;
    for member in &rig.members {
        let errors = rig.status(*member).await?.errors;
        ensure!(errors.is_empty(), "m{} reports {errors:?}", member + 1);
    }
    if rig.members.len() >= MEMBERS { rig.stop_each().await } else { Ok(()) }
}
