//! The program `kube-apiserver`: parses flags and returns an exit code.
//!
//! Invariant: every failure is one line on standard error and a non-zero code.
//! Not here: the store, which is reached through `--etcd-servers`; the log output, which the binary sets up.

use std::ffi::OsString;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use apiconfig::{Config, ConfigError, TlsError};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use storage::StoreClients;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use crate::flags::logging::{LogFormat, LogOptions};
use crate::{
    ApiServer, Flags, SelfSignedError, ServeError, StartError, listen, self_signed, server_config,
    while_starting,
};

const STORE_CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    SelfSigned(#[from] SelfSignedError),
    #[error("--tracing-config-file: {0}")]
    Traces(#[from] telemetry::ExportError),
    #[error("cannot read {flag} {path}: {source}")]
    Unreadable {
        flag: &'static str,
        path: String,
        #[source]
        source: std::io::Error,
    },
    #[error("--etcd-servers: {0}")]
    Store(#[from] wire::ConnectError),
    #[error("--etcd-servers-overrides: {0}")]
    Override(#[source] wire::ConnectError),
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    #[error("cannot wait for signals: {0}")]
    Signals(#[source] std::io::Error),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Serve(#[from] ServeError),
}

/// Runs the API server until a signal stops it. `args` do not contain the program's name. The caller has set up the
/// log, so the flags about it change nothing.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    main_with_log(args.into_iter().collect(), |_| {})
}

/// Like `main`; `install_log` is called once with what the flags say about the log. Traces are exported if it
/// adds `telemetry::layer` to its subscriber.
pub fn main_with_log(args: Vec<OsString>, install_log: fn(LogOptions)) -> ExitCode {
    main_with_clients(args, install_log, Box::new(|_, stop| Box::pin(stop.cancelled_owned())))
}

/// Clients in the process of the server. They run until the token is cancelled, and the server serves until they have
/// ended.
pub type Clients = Box<dyn FnOnce(ApiServer, CancellationToken) -> BoxFuture<'static, ()>>;

/// Like `main_with_log`, with `clients` beside the server.
// Not generic, so that it is compiled with this crate and not with the binary.
pub fn main_with_clients(args: Vec<OsString>, install_log: fn(LogOptions), clients: Clients) -> ExitCode {
    let mut warnings = Vec::new();
    let mut flags = match Flags::parse_from(args, &mut warnings) {
        Ok(flags) => flags,
        Err(error) if error.use_stderr() => {
            let text = error.to_string();
            let text = text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_string();
            return fail(&text);
        }
        Err(help) => {
            // Help and version go to standard output. A closed pipe is not an error.
            let _ = help.print();
            return ExitCode::SUCCESS;
        }
    };
    let _exporter = match export_traces(&mut flags) {
        Ok(exporter) => exporter,
        Err(error) => return fail(&error.to_string()),
    };
    install_log(flags.log());
    let runtime = match runtime().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&format!("cannot start the runtime: {error}")),
    };
    let outcome = runtime.block_on(run(flags, warnings, clients));
    runtime.shutdown_timeout(Duration::from_secs(1));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error.to_string()),
    }
}

fn export_traces(flags: &mut Flags) -> Result<Option<telemetry::Exporter>, RunError> {
    Ok(flags.take_tracing()?.as_ref().map(telemetry::export).transpose()?)
}

/// Builder of a runtime with several threads.
pub fn runtime() -> tokio::runtime::Builder {
    #[cfg_attr(not(tokio_unstable), expect(unused_mut))]
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    // Saves CPU: a connection's task runs once for all responses that it can send, and not after each of them. Programs
    // from `cargo install` are built without the flag.
    #[cfg(tokio_unstable)]
    builder.disable_lifo_slot();
    builder
}

fn fail(text: &str) -> ExitCode {
    // A failed write to standard error cannot be reported.
    let _ = writeln!(std::io::stderr(), "Error: {text}");
    ExitCode::FAILURE
}

async fn run(flags: Flags, mut warnings: Vec<String>, clients: Clients) -> Result<(), RunError> {
    let config = flags.into_config(&mut warnings)?;
    for warning in &warnings {
        warn!("{warning}");
    }
    if config.etcd_servers.is_empty() {
        return Err(ConfigError::NoEtcd.into());
    }
    self_signed::ensure(&config, Some(config.service_ranges()?.first_address()))?;
    let tls = server_config(&config)?;
    let store_tls = store_tls(&config)?;
    let connect = |servers: &[String]| {
        wire::Transport::connect(servers, store_tls.clone(), STORE_CALL_TIMEOUT).map(wire::Client::new)
    };
    let overrides =
        config.etcd_overrides.iter().map(|store| connect(&store.servers).map_err(RunError::Override));
    let stores = StoreClients {
        main: connect(&config.etcd_servers)?,
        overrides: overrides.collect::<Result<_, _>>()?,
    };
    let address = SocketAddr::new(config.bind_address, config.secure_port);
    let listener = listen(address, config.serving.port_sharing)
        .map_err(|source| RunError::Listen { address, source })?;
    let stop = CancellationToken::new();
    let _signals = supervise::cancel_on_signal(stop.clone()).map_err(RunError::Signals)?;
    let stopped = CancellationToken::new();
    info!(servers = config.etcd_servers.join(","), "waiting for the store");
    let starting = crate::start_with_stores(config, stores, stopped.clone());
    let server = tokio::select! {
        server = while_starting(&listener, &tls, starting) => server?,
        () = stop.cancelled() => {
            stopped.cancel();
            return Ok(());
        }
    };
    info!("ready");
    let (clients, clients_ended) = (clients(server.clone(), stop.clone()), CancellationToken::new());
    let serving = async {
        let _stops_clients = stop.drop_guard();
        server.serve(listener, tls, clients_ended.clone()).await
    };
    let (served, ()) = tokio::join!(serving, clients.map(|()| clients_ended.cancel()));
    stopped.cancel();
    Ok(served?)
}

fn store_tls(config: &Config) -> Result<Option<wire::ClientTls>, RunError> {
    let read = |flag: &'static str, path: &Option<std::path::PathBuf>| -> Result<Option<Vec<u8>>, RunError> {
        path.as_deref()
            .map(|path: &Path| {
                std::fs::read(path).map_err(|source| RunError::Unreadable {
                    flag,
                    path: path.display().to_string(),
                    source,
                })
            })
            .transpose()
    };
    let ca_pem = read("--etcd-cafile", &config.etcd_cafile)?;
    let cert_pem = read("--etcd-certfile", &config.etcd_certfile)?;
    let key_pem = read("--etcd-keyfile", &config.etcd_keyfile)?;
    if ca_pem.is_none() && cert_pem.is_none() {
        return Ok(None);
    }
    Ok(Some(wire::ClientTls { ca_pem, cert_pem, key_pem, ..wire::ClientTls::default() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_is_shared_only_if_that_is_permitted() {
        for shares in [true, false] {
            let first = listen("127.0.0.1:0".parse().unwrap(), shares).unwrap();
            assert_eq!(listen(first.local_addr().unwrap(), shares).is_ok(), shares);
        }
    }
}
