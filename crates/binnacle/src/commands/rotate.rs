//! `binnacle rotate`: takes all members through the phases of a rotation.
//!
//! Invariants: no member enters a phase before all have the one before it. The members' folders are the only record,
//! so the command can be interrupted and typed again anywhere, and no private key gets into the store.
//! Not here: the phases (pki/rotation.rs), who still depends on the old key (rotate/dependents.rs).

mod dependents;

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use http::Method;
use kubeclient::Client;
use machines::ROTATE_PATH;
use machines::changes::Progress;
use pki::rotation::{Key, Phase, Step};
use terminal::{printable, say};
use tokio::time::{Instant, sleep};

use super::member::Cluster;
use crate::cli::Rotate;

/// For a member that restarts, or an election.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

struct Member {
    name: String,
    client: Client,
    progress: Progress,
}

pub(crate) async fn run(options: Rotate) -> Result<()> {
    let (key, noun, word) = (options.key, options.key.noun(), options.key.word());
    let mut reported = None;
    loop {
        let (cluster, members) = survey(&options).await?;
        let Some(rotating) = members.iter().find(|member| member.progress.state.phase != Phase::Done) else {
            ensure!(reported.is_none(), "another command has finished this rotation");
            ensure!(
                !options.finish,
                "no rotation of the {noun} is under way; to begin one: binnacle rotate {word}"
            );
            // Always the same member, so that two commands at once begin one rotation.
            let first = members.first().context("the cluster lists no member")?;
            send(&first.name, &first.client, key, &Step::Begin).await?;
            continue;
        };
        let id = rotating.progress.state.id.clone();
        let phase_of =
            |member: &Member| (member.progress.state.id == id).then_some(member.progress.state.phase);
        let Some(phase) = members.iter().map(phase_of).min().flatten() else {
            let keys = send(&rotating.name, &rotating.client, key, &Step::Begin).await?.new_keys;
            send_all(&members, key, &Step::Trust(keys.context("the member has sent no keys")?)).await?;
            continue;
        };
        if reported.replace(phase) != Some(phase) {
            say(&match phase {
                Phase::Trust => format!("1/3 every member trusts the old and the new {noun}"),
                Phase::Sign | Phase::Done => format!("2/3 every member signs with the new {noun}"),
            });
        }
        let reload_ms = members.iter().map(|member| member.progress.reload_ms).max().unwrap_or(0);
        if reload_ms > 0 {
            sleep(Duration::from_millis(reload_ms)).await;
        } else if phase == Phase::Trust {
            send_all(&members, key, &Step::Sign(id)).await?;
        } else {
            let is_decided = members.iter().any(|member| phase_of(member) == Some(Phase::Done));
            return finish(&options, &cluster, &members, id, is_decided).await;
        }
    }
}

/// `is_decided`: an earlier command has dropped the old key on some members.
async fn finish(
    options: &Rotate,
    cluster: &Cluster,
    members: &[Member],
    id: String,
    is_decided: bool,
) -> Result<()> {
    let (key, noun, word) = (options.key, options.key.noun(), options.key.word());
    let progress: Vec<&Progress> = members.iter().map(|member| &member.progress).collect();
    if !options.now && !is_decided {
        let dependents = dependents::find(&cluster.client, key, &id, &progress).await?;
        for (who, remedy) in &dependents {
            say(&format!("    {}\n      {}", printable(who), printable(remedy)));
        }
        if !options.finish {
            say(match key {
                Key::Ca => {
                    "Replace the copies of admin.kubeconfig and other clients' certificates, and then:"
                }
                Key::ServiceAccountKey => {
                    "Replace the tokens of `kubectl create token` that are in use, and then:"
                }
            });
            say(&format!("  binnacle rotate {word} --finish"));
            return Ok(());
        }
        ensure!(dependents.is_empty(), "the old {noun} is still needed; --now drops it all the same");
    }
    dependents::replace_tokens(&cluster.client, key, &id, &progress).await?;
    send_all(members, key, &Step::DropOld(id)).await?;
    say(&format!("3/3 every member has dropped the old {noun}, and refuses it within 15 s"));
    Ok(())
}

/// The kubeconfig is read each time, because a member writes a new certificate into its own.
async fn survey(options: &Rotate) -> Result<(Cluster, Vec<Member>)> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let cluster = Cluster::open(&options.access)?;
        match ask_all(&cluster, options.key).await {
            Ok(members) => return Ok((cluster, members)),
            Err(error)
                if error.downcast_ref().is_some_and(|error| !kubeclient::Error::is_transient(error)) =>
            {
                return Err(error);
            }
            Err(error) if Instant::now() >= deadline => bail!(
                "{error:#}\nA rotation needs every member. Start or remove those that `binnacle doctor` names, and \
                 type this command again; the cluster works meanwhile"
            ),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

async fn ask_all(cluster: &Cluster, key: Key) -> Result<Vec<Member>> {
    let listed = cluster.members().await?;
    let count = listed.members.len();
    let asked = listed.members.iter().map(|member| {
        let own = &listed.own;
        async move {
            let name = member.label().to_owned();
            let client = match count > 1 && !member.api.is_empty() {
                true => cluster.through(vec![member.api.clone()])?.client,
                false => cluster.client.clone(),
            };
            let progress = send(&name, &client, key, &Step::Look).await?;
            ensure!(!member.api.is_empty() || name == *own, "{name} has not started");
            ensure!(progress.members == count, "the members are changing");
            Ok(Member { name, client, progress })
        }
    });
    try_join_all(asked).await
}

async fn send_all(members: &[Member], key: Key, step: &Step) -> Result<()> {
    let sent = try_join_all(members.iter().map(|member| send(&member.name, &member.client, key, step))).await;
    sent.map(drop).context("the rotation is interrupted, and the same command goes on with it")
}

async fn send(name: &str, client: &Client, key: Key, step: &Step) -> Result<Progress> {
    let (path, step) = (format!("{ROTATE_PATH}/{}", key.word()), serde_json::to_value(step)?);
    let answer = client.request(Method::POST, &path, Some(&step)).await.map_err(|error| {
        let who = if error.is_not_found() { format!("{name} needs an upgrade") } else { name.to_owned() };
        anyhow::Error::from(error).context(who)
    })?;
    serde_json::from_value(answer).with_context(|| format!("cannot read the answer of {name}"))
}
