//! Starts the status page: beside `up` and `local-cluster`, or alone for any cluster with `binnacle status-page`.
//!
//! Not here: the page and its server (crate statuspage).

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kubeclient::{Endpoint, Transport};
use supervise::Tasks;
use terminal::{by_name, say};
use tokio_util::sync::CancellationToken;
use tracing::Level;

use crate::cli::{PageAddress, StatusPage};
use crate::logging::{self, Format};
use crate::{kubeconfig, signals};

/// The first port that is tried when no address is given.
const PORT: u16 = 8500;
const PORTS_TRIED: u16 = 100;
/// How often the kubeconfig is read for a new certificate.
const KUBECONFIG_PERIOD: Duration = Duration::from_secs(5);

/// `binnacle status-page`: runs until a signal arrives.
pub(crate) async fn run(options: StatusPage) -> Result<()> {
    logging::install(Format::Text, Level::WARN);
    let mut stop = signals::Stop::install()?;
    let Some(listener) = listen(options.listen)? else { bail!("--listen off leaves nothing to do") };
    kubeconfig::choose(options.kubeconfig.as_deref(), None)?;
    let link = start(
        listener,
        options.kubeconfig,
        options.endpoints,
        Transport::connect_like_kubectl,
        stop.token(),
    )?;
    say(&format!("status page: {link}"));
    say("Anyone with this address can read the cluster as you do, except for Secrets. Ctrl-C stops the page");
    stop.wait().await;
    Ok(())
}

/// Serves the page for the cluster of a kubeconfig that was just written, and returns its address for a browser.
pub(crate) fn beside(
    address: Option<PageAddress>,
    kubeconfig: &Path,
    store: Vec<String>,
    shutdown: CancellationToken,
) -> Result<Option<String>> {
    let Some(listener) = listen(address)? else { return Ok(None) };
    start(listener, Some(kubeconfig.to_owned()), store, Transport::connect, shutdown).map(Some)
}

/// Without an address, a port that is in use is no error: the next one is taken.
fn listen(address: Option<PageAddress>) -> Result<Option<TcpListener>> {
    match address {
        Some(PageAddress::Off) => Ok(None),
        Some(PageAddress::At(address)) => {
            let listener = TcpListener::bind(address);
            listener.map(Some).with_context(|| format!("cannot listen on {address} for the status page"))
        }
        None => {
            let mut ports = PORT..PORT + PORTS_TRIED;
            Ok(ports.find_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()))
        }
    }
}

fn start(
    listener: TcpListener,
    kubeconfig: Option<PathBuf>,
    store: Vec<String>,
    connect: statuspage::Connect,
    shutdown: CancellationToken,
) -> Result<String> {
    let address: SocketAddr = listener.local_addr()?;
    listener.set_nonblocking(true)?;
    let token = statuspage::new_token();
    let link = format!("http://{}/#token={token}", by_name(address));
    let mut api = endpoint(kubeconfig.as_deref())?;
    let name = kubeconfig::find(kubeconfig.as_deref())?.current_context;
    let serve = async move {
        loop {
            let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
            let config = statuspage::Config { api: api.clone(), store: store.clone(), token: token.clone() };
            let turn = shutdown.child_token();
            let _close_connections = turn.clone().drop_guard();
            api = tokio::select! {
                served = statuspage::serve_named(listener, config, name.clone(), connect, turn) => return anyhow::Ok(served?),
                renewed = renewed(kubeconfig.as_deref(), &api) => renewed,
            };
        }
    };
    Tasks::new("status page").spawn("listener", async move {
        if let Err(error) = serve.await {
            tracing::warn!(%error, "failed to serve the status page");
        }
    });
    Ok(link)
}

fn endpoint(path: Option<&Path>) -> Result<Endpoint> {
    Ok(kubeconfig::find(path)?.endpoint_all()?)
}

/// Resolves when the kubeconfig has other certificates for the same cluster.
async fn renewed(path: Option<&Path>, used: &Endpoint) -> Endpoint {
    loop {
        tokio::time::sleep(KUBECONFIG_PERIOD).await;
        // A user who changes the current context does not move the page to that cluster.
        if let Ok(now) = endpoint(path)
            && (path.is_some() || now.servers.first() == used.servers.first())
            && (now.client_identity_pem != used.client_identity_pem || now.ca_pem != used.ca_pem)
        {
            return now;
        }
    }
}
