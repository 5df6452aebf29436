//! The scheduler, the controllers and the simulated nodes of a member: clients of its API server, in process.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use apiserver::ApiServer;
use component::Server;
use futures_util::future::OptionFuture;
use kubeclient::{Client, Transport};
use tokio_util::sync::CancellationToken;

use super::live::{self, Live};

/// The API server in the metrics of its clients.
const HOST: &str = "in-process";

/// An in-process client of the API server that acts as `user`.
pub(crate) fn local_client(api: &ApiServer, user: &str, groups: &[&str], agent: &str) -> Client {
    client(transport(api, user, groups), agent)
}

fn transport(api: &ApiServer, user: &str, groups: &[&str]) -> Transport {
    let identity = apiserver::User::new(user, &[groups, &["system:authenticated"]].concat());
    Transport::local(api.local(identity))
}

/// Warnings are about users' objects, and are for them.
fn client(transport: Transport, agent: &str) -> Client {
    Client::new(transport, agent).without_warnings()
}

pub(super) fn follow_scheduler(
    live: &Live,
    api: &ApiServer,
    parts: &CancellationToken,
    ended: &CancellationToken,
) -> impl Future<Output = Result<()>> + use<> {
    let (plan, monitor) = (live.plan(), scheduler::Monitor::default());
    let mut transport = transport(api, "system:kube-scheduler", &[]);
    if plan.parts.scheduler_port.is_some() {
        transport = transport.counted(monitor.requests(), HOST);
    }
    let client = client(transport, scheduler::USER_AGENT);

    let (plans, parts, ended) = (live.plan.subscribe(), parts.clone(), ended.clone());
    async move {
        let _guard = ended.drop_guard();
        let server = match &plan.parts.scheduler_port {
            Some(port) => scheduler::command::bind(port, &client, &monitor, &plan.parts.scheduler).await,
            None => Ok(None),
        };

        let scheduling = live::follow(plans, parts, move |plan, stop| {
            let config = scheduler::Config {
                identity: plan.name.clone(),
                alone: plan.has_no_rivals(),
                settings: plan.parts.scheduler.clone(),
                monitor: monitor.clone(),
                ..scheduler::Config::default()
            };
            scheduler::run(client.clone(), config, stop)
        });
        Server::beside(server.context("the scheduler")?, scheduling).await;
        Ok(())
    }
}

pub(super) fn follow_controllers(
    live: &Live,
    api: &ApiServer,
    parts: &CancellationToken,
    ended: &CancellationToken,
) -> impl Future<Output = Result<()>> + use<> {
    let (api, plan, configs) = (api.clone(), live.plan(), live.controllers.subscribe());
    let (parts, ended) = (parts.clone(), ended.clone());
    async move {
        let _guard = ended.drop_guard();
        let (server, monitor) = match &plan.parts.controllers.port {
            Some(port) => {
                let (client, monitor) =
                    (controllers_client(&api, None, None), controllers::Monitor::default());
                let server = controllers::command::bind(port, &client, &monitor).await;
                (server.context("the controllers")?, Some(monitor))
            }
            None => (None, None),
        };

        let nodes = Some(plan.simulated_nodes);
        let run = move |config, stop| run_controllers(&api, config, nodes, monitor.clone(), stop);
        Server::beside(server, live::follow(configs, parts, run)).await;
        Ok(())
    }
}

/// Runs the controllers until `stop`, and with a number of `nodes` the simulated nodes.
pub(crate) fn run_controllers(
    api: &ApiServer,
    config: controllers::Config,
    nodes: Option<u32>,
    monitor: Option<controllers::Monitor>,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + use<> {
    let client = controllers_client(api, None, monitor.as_ref());
    let of_account = {
        let (api, monitor) = (api.clone(), monitor.clone());
        move |account: &str| controllers_client(&api, Some(account), monitor.as_ref())
    };
    let config =
        controllers::Config { identities: controllers::Identities::Local(Arc::new(of_account)), ..config };
    let of_nodes = local_client(api, "binnacle:simulated-nodes", &["system:nodes"], simulator::USER_AGENT);

    async move {
        let identity = config.identity.clone();
        let nodes =
            nodes.map(|count| simulator::simulate(of_nodes, &identity, config.alone, count, stop.clone()));
        tokio::join!(OptionFuture::from(nodes), controllers::run_monitored(client, config, monitor, stop));
    }
}

/// That of one controller's service account, or the one that they share.
fn controllers_client(
    api: &ApiServer,
    account: Option<&str>,
    monitor: Option<&controllers::Monitor>,
) -> Client {
    let mut transport = match account {
        Some(account) => {
            let groups = ["system:serviceaccounts", "system:serviceaccounts:kube-system"];
            transport(api, &format!("system:serviceaccount:kube-system:{account}"), &groups)
        }
        None => transport(api, "system:kube-controller-manager", &[]),
    };
    if let Some(monitor) = monitor {
        transport = transport.counted(&monitor.requests, HOST);
    }
    client(transport, controllers::USER_AGENT)
}
