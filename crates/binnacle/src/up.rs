//! `binnacle up`: runs a whole control plane in this process, on a new or existing data folder.
//!
//! Invariants: the first line of output reports readiness and the start time; the commands after it can be copied to
//! any terminal. The folder does not change before it is locked and the ports are reserved.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Result;
use apimachinery::version::Release;
use tokio_util::sync::CancellationToken;
use tracing::Level;

use crate::cli::{self, Up};
use crate::folder::{self, Folder, Layout};
use crate::logging::{self, Format};
use crate::member::{self, Plan, Running};
use crate::pki::Pki;
use crate::ports::{self, PortRequest};
use crate::shell::{by_name, program, quoted_path, reachable, say};
use crate::signals;
use crate::status_page;

/// Runs until a signal arrives or a part fails.
pub(crate) async fn run(mut options: Up) -> Result<()> {
    let started = Instant::now();
    logging::install(Format::Text, Level::WARN);
    let mut stop = signals::Stop::install()?;
    let (folder, kubeconfig, member) = start(&mut options, true, stop.token()).await?;
    let elapsed_ms = started.elapsed().as_millis();
    let store = vec![format!("http://{}", reachable(options.store))];
    let page = status_page::beside(options.status_page, &kubeconfig, store, stop.token());
    print_next_steps(&options, &kubeconfig, elapsed_ms, page?.as_deref());
    tokio::select! {
        biased; // a signal also cancels `member.ended`
        () = stop.wait() => say("stopping; Ctrl-C once more ends it at once"),
        () = member.ended.cancelled() => {}
    }
    member.stop().await?;
    say(&format!("stopped. The data is in {}. Go on with it: {}", folder.path().display(), again(&options)));
    Ok(())
}

/// Returns the locked folder, the administrator's kubeconfig and the member. Sets the ports that the system has chosen.
pub(crate) async fn start(
    options: &mut Up,
    is_durable: bool,
    stop: CancellationToken,
) -> Result<(Folder, PathBuf, Running)> {
    let dir = options.dir.clone();
    let (folder, reserved) = Folder::claim(&dir, Layout::Single, || reserve(options))?;
    let mut settings = folder::settings(folder.path())?;
    settings.nodes = options.nodes.unwrap_or(settings.nodes);
    let service_ranges =
        settings.choose_service_ranges(options.service_cluster_ip_range.as_ref(), folder.path())?;
    folder.remember(&settings)?;
    let pki = Pki::open_or_create(&folder.path().join("pki"))?;
    let admin = member::issue_admin(&pki)?;
    let kubeconfig = folder.path().join("admin.kubeconfig");
    let server = format!("https://{}", reachable(options.api));
    member::write_kubeconfig(&kubeconfig, &[("binnacle", server)], &pki, &admin)?;
    let plan = Plan {
        name: "m1".to_owned(),
        data_dir: folder.data_dir(),
        api: options.api,
        store: options.store,
        peer: options.peer,
        initial_cluster: vec![("m1".to_owned(), format!("http://{}", options.peer))],
        simulated_nodes: settings.nodes,
        service_ranges,
        controllers: options.controllers.clone(),
        emulated_version: options.emulated_version,
        server_names: options.tls_san.clone(),
        is_durable,
    };
    drop(reserved); // releases the ports, on which the parts listen next
    let member = Running::start(plan, &pki, folder.path(), stop).await?;
    Ok((folder, kubeconfig, member))
}

fn reserve(options: &mut Up) -> Result<ports::Reserved> {
    let request = |flag, what, address| PortRequest {
        flag,
        what,
        addresses: vec![address],
        ports_only: false,
        fixed: false,
    };
    let mut requests = [
        request("--api", "the API server", options.api),
        request("--store", "the store", options.store),
        request("--peer", "the store's peers", options.peer),
    ];
    let reserved = ports::reserve(&mut requests)?;
    [options.api, options.store, options.peer] = requests.map(|request| request.addresses[0]);
    Ok(reserved)
}

fn print_next_steps(options: &Up, kubeconfig: &Path, elapsed_ms: u128, page: Option<&str>) {
    let (api, store, program) = (by_name(options.api), by_name(options.store), program());
    say(&format!("binnacle is ready after {elapsed_ms} ms: API https://{api}, store http://{store}"));
    say("Type in another terminal:");
    say(&format!("  export KUBECONFIG={}", quoted_path(kubeconfig)));
    say("  kubectl get nodes,pods -A");
    say("  kubectl create deployment web --image=registry.example/web --replicas=2");
    say("  kubectl rollout status deployment web");
    say(&format!("  {program} explain pod POD"));
    say(&format!("  {program} ctl --endpoints {store} get /registry --prefix --keys-only"));
    if let Some(page) = page {
        say(&format!("In a browser: {page}"));
    }
    say("Ctrl-C stops it and keeps the data");
}

/// The command that starts it again with the same data.
fn again(options: &Up) -> String {
    let mut command = format!("{} up", program());
    if options.dir != Path::new("binnacle-data") {
        command.push_str(&format!(" --dir {}", quoted_path(&options.dir)));
    }
    if options.emulated_version != Release::DEFAULT {
        command.push_str(&format!(" --emulated-version {}", options.emulated_version));
    }
    for (flag, address, default) in [
        ("--api", options.api, cli::API),
        ("--store", options.store, cli::STORE),
        ("--peer", options.peer, cli::PEER),
    ] {
        if default.parse::<SocketAddr>().ok() != Some(address) {
            command.push_str(&format!(" {flag} {address}"));
        }
    }
    command
}
