//! `binnacle top`: members, nodes, pods and the latest changes in the terminal, live. It only reads.
//!
//! In a terminal it fills the screen until `q`, Ctrl-C or a signal, and leaves the terminal as it was. Elsewhere, and
//! with `--once`, it prints everything once as plain text. Not here: what is kept of the objects (cluster.rs), the
//! lines (draw.rs), the terminal's modes (screen.rs).

mod cluster;
mod draw;
mod screen;

use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use cluster::{Cluster, Kind};
use http::Method;
use kubeclient::{Client, Informer, InformerEvent, InformerOptions, ListOptions, Transport};
use screen::{Key, Screen};
use serde_json::Value;
use statuspage::{MEMBERS_PATH, Members};
use terminal::say;
use tokio::time::{interval, timeout};
use tracing::Level;

use crate::cli::Top;
use crate::logging::{self, Format};
use crate::{kubeconfig, signals};

/// Least time between two frames.
const FRAME: Duration = Duration::from_millis(200);
/// Time between two questions to the members, and to the API server whether it answers.
const ASK_AGAIN: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) async fn run(options: Top) -> Result<()> {
    let is_live = !options.once && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    if !is_live {
        logging::install(Format::Text, Level::WARN);
    }
    let mut stop = signals::Stop::install()?;
    let config = kubeconfig::choose(options.kubeconfig.as_deref(), options.context.as_deref())?;
    let endpoint = kubeconfig::endpoint(&config, options.context.as_deref())?;
    let members = (!options.endpoints.is_empty()).then(|| Members::new(options.endpoints));
    let client = Client::new(Transport::connect_like_kubectl(endpoint)?, "binnacle-top");
    let (nodes, pods) = (client.api("", "v1", "nodes"), client.api("", "v1", "pods"));
    for api in [&nodes, &pods] {
        // An informer retries without an end. A missing right or a wrong address is reported at once.
        api.list(&ListOptions { limit: 1, ..ListOptions::default() }).await?;
    }
    let start = |api| Informer::start(api, InformerOptions::default(), stop.token());
    let mut watches = Watches { nodes: start(nodes), pods: start(pods) };
    let mut cluster = Cluster::default();
    let synced = timeout(ANSWER_TIMEOUT, watches.sync(&mut cluster)).await;
    synced.context("the API server does not list its nodes and pods")?;
    cluster.set_members(&describe(&client, members.as_ref()).await);
    if is_live {
        return live(cluster, watches, client, members, &mut stop).await;
    }
    for line in draw::report(&cluster, now_s()) {
        say(&line);
    }
    Ok(())
}

/// Without `--endpoints`, the API server is asked. One that runs alone does not know the members.
async fn describe(client: &Client, members: Option<&Members>) -> Value {
    match members {
        Some(members) => members.describe().await,
        None => client.request(Method::GET, MEMBERS_PATH, None).await.unwrap_or_default(),
    }
}

struct Watches {
    nodes: Informer,
    pods: Informer,
}

impl Watches {
    /// Takes all objects that exist.
    async fn sync(&mut self, cluster: &mut Cluster) {
        for (kind, informer) in [(Kind::Node, &mut self.nodes), (Kind::Pod, &mut self.pods)] {
            while let Some(event) = informer.next().await {
                if event == InformerEvent::Synced {
                    break;
                }
                cluster.apply(kind, event);
            }
        }
        cluster.is_complete = true;
    }

    /// Waits for one change and takes all that have come with it. False after the end of a watch. Cancel safe.
    async fn follow(&mut self, cluster: &mut Cluster) -> bool {
        let (kind, event) = tokio::select! {
            event = self.nodes.next() => (Kind::Node, event),
            event = self.pods.next() => (Kind::Pod, event),
        };
        let Some(event) = event else { return false };
        cluster.apply(kind, event);
        for (kind, informer) in [(Kind::Node, &mut self.nodes), (Kind::Pod, &mut self.pods)] {
            while let Some(event) = informer.try_next() {
                cluster.apply(kind, event);
            }
        }
        true
    }
}

async fn live(
    mut cluster: Cluster,
    mut watches: Watches,
    client: Client,
    members: Option<Members>,
    stop: &mut signals::Stop,
) -> Result<()> {
    let screen = Screen::open()?;
    let (mut keys, _reading) = screen::keys();
    let mut resized = screen::resized()?;
    let mut frames = interval(FRAME);
    let mut asking = pin!(ask(&client, members.as_ref()));
    let mut scrolled: usize = 0;
    let mut is_drawn = false;
    loop {
        tokio::select! {
            () = stop.wait() => return Ok(()),
            goes_on = watches.follow(&mut cluster) => {
                if !goes_on {
                    return Ok(());
                }
                is_drawn = false;
            }
            (described, link) = &mut asking => {
                asking.set(ask(&client, members.as_ref()));
                cluster.set_members(&described);
                cluster.link = link;
                is_drawn = false;
            }
            _ = resized.recv() => is_drawn = false,
            Some(key) = keys.recv() => {
                let Key::Move(lines) = key else { return Ok(()) };
                let last = cluster.pods().saturating_sub(1);
                scrolled = scrolled.saturating_add_signed(lines).min(last);
                is_drawn = false;
            }
            _ = frames.tick(), if !is_drawn => {
                screen.show(&draw::screen(&cluster, now_s(), screen.size(), scrolled));
                is_drawn = true;
            }
        }
    }
}

/// After a pause: the members, and why the API server does not answer.
async fn ask(client: &Client, members: Option<&Members>) -> (Value, Option<String>) {
    tokio::time::sleep(ASK_AGAIN).await;
    let described = describe(client, members).await;
    let link = match timeout(ANSWER_TIMEOUT, client.request(Method::GET, "/version", None)).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("no answer".to_owned()),
    };
    (described, link)
}

fn now_s() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
