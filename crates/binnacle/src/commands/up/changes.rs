//! Makes the changes that a running `up` is asked for: `member advertise`, and the steps of `rotate`.
//!
//! Invariant: the folder has a change before the parts do, so the next start completes one that was interrupted.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use machines::changes::{Change, Progress};
use machines::network::Host;
use pki::rotation::{Key, State, Step};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::{Started, recording, update_kubeconfig};
use crate::member::{Plan, RELOAD_TIME};

/// The state of a key that the parts were given last, and when all of them will use it.
struct Given {
    state: Option<State>,
    in_use_at: Instant,
}

/// Never ends.
pub(super) async fn serve(started: &Started) {
    let given = |key| Given { state: started.pki.rotation(key).ok(), in_use_at: Instant::now() };
    let [mut ca, mut service_account_key] = Key::ALL.map(given);
    while let Some(change) = started.member.live.service.changes.next().await {
        // Sending fails only if the client has gone.
        match change {
            Change::Advertise(address, reply) => drop(reply.send(advertise(started, address).await)),
            Change::Rotate(key, step, reply) => {
                let given = if key == Key::Ca { &mut ca } else { &mut service_account_key };
                drop(reply.send(rotate(started, key, step, given).await));
            }
        }
    }
}

async fn advertise(started: &Started, host: Host) -> Result<()> {
    let (live, folder) = (&started.member.live, &started.folder);
    let plan = live.plan();
    if let Some(known) = &plan.advertised {
        ensure!(known.host == host, "this member advertises {} already", known.host);
        return Ok(());
    }
    // Members that join would call the webhooks of the source.
    ensure!(!plan.rehearsal.is_copy(), "this cluster is a copy, which other machines cannot join");
    ensure!(plan.is_durable, "this cluster is temporary, so other machines cannot join it");
    ensure!(
        started.member.roster.count() == 1,
        "the store has other members, which know this one without TLS"
    );

    let advertised = host.resolve().await?;
    let address = advertised.address;
    let another = listen(address, plan.api).await?;
    for current in [plan.store, plan.peer] {
        drop(listen(address, current).await?);
    }
    let mut flags = started.flags.clone();
    let [api, store, peer] = flags.advertise(&advertised, [plan.api, plan.store, plan.peer]);
    flags.write(folder)?;
    let plan = Plan { api, store, peer, advertised: Some(advertised), ..Plan::clone(&plan) };
    live.advertise(plan, address, another).await?;
    recording::begin(started).await?;
    update_kubeconfig(started).await
}

/// Listens at `address` on the port of `current`, unless that listener is to stay as it is.
async fn listen(address: IpAddr, current: SocketAddr) -> Result<Option<TcpListener>> {
    if !current.ip().is_loopback() || current.ip() == address {
        return Ok(None);
    }
    let wanted = SocketAddr::new(address, current.port());
    TcpListener::bind(wanted).await.map(Some).with_context(|| format!("the member cannot listen on {wanted}"))
}

async fn rotate(started: &Started, key: Key, step: Step, given: &mut Given) -> Result<Progress> {
    let pki = &started.pki;
    let new_keys = pki.rotate(key, step)?;
    let state = pki.rotation(key)?;
    if given.state.as_ref() != Some(&state) {
        started.member.live.use_keys(key)?;
        if key == Key::Ca {
            update_kubeconfig(started).await?;
        }
        *given = Given { state: Some(state.clone()), in_use_at: Instant::now() + RELOAD_TIME };
    }
    Ok(Progress {
        state,
        reload_ms: given.in_use_at.duration_since(Instant::now()).as_millis().try_into()?,
        new_keys,
        ca_pem: std::fs::read_to_string(pki.dir().join("ca.crt"))?,
        members: started.member.roster.count(),
        users_of_old_ca: Default::default(),
    })
}
