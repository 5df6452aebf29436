//! `etcd gateway start`: forwards TCP connections to the members of a cluster.
//!
//! Invariants: members are used in turn, or by the priority and weight of their SRV records. A member that refuses a
//! connection is skipped until a later attempt succeeds; there is one after each retry delay. If no member accepts, the
//! client's connection is closed. The number of connections is bounded, and no client waits for another one's
//! connection to a member.
//! Not here: TLS, which client and member do between themselves.

mod discovery;

use std::{
    ffi::OsString,
    net::SocketAddr,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use listener::{Acceptor, KeepAlive, SocketPurpose};
use supervise::Tasks;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time,
};
use tokio_util::sync::CancellationToken;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// Most connections at a time. Further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 16_384;
const DELAY_DEFAULT: Duration = Duration::from_secs(60);

/// Why the gateway does not start. Each error is one line.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    #[error("unknown command {0:?} for \"etcd gateway\", want start")]
    Command(String),
    #[error("unknown flag: {0}")]
    Flag(String),
    #[error("flag needs an argument: {0}")]
    NoValue(&'static str),
    #[error("invalid argument {value:?} for \"{flag}\" flag")]
    Value { flag: &'static str, value: String },
    #[error("--{0} has no effect without --discovery-srv")]
    Discovery(&'static str),
    #[error(transparent)]
    Lookup(#[from] Box<dns::NoRecords>),
    #[error("--trusted-ca-file: {0}")]
    Authority(String),
    #[error("error parsing endpoint {0:?}")]
    Endpoint(String),
    #[error("no endpoints found")]
    NoEndpoint,
    #[error("endpoint {endpoint} should not resolve to the gateway listen addr ({listen})")]
    Itself { endpoint: String, listen: String },
    #[error("listen tcp {address}: {source}")]
    Listen { address: String, source: std::io::Error },
}

/// Settings from the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Options {
    listen: String,
    /// `host:port`
    endpoints: Vec<String>,
    discovery: discovery::Options,
    retry_delay: Duration,
    help: bool,
}

const HELP: &str = "Usage:\n  etcd gateway start [flags]\n\nFlags:\n  \
    --discovery-srv ''\n    DNS domain whose SRV records name the members, instead of --endpoints.\n  \
    --discovery-srv-name ''\n    Suffix of the service in those records.\n  \
    --insecure-discovery 'false'\n    Use every record, also those without TLS, and check none.\n  \
    --trusted-ca-file ''\n    Use only discovered members with a certificate of these authorities for the domain.\n  \
    --endpoints '127.0.0.1:2379'\n    Members to pass connections to, separated by commas.\n  \
    --listen-addr '127.0.0.1:23790'\n    Address to listen on.\n  \
    --retry-delay '1m0s'\n    Time until a member that took no connection is tried again.\n";

/// Runs until a signal stops it. `arguments` lack the word `gateway`. `install_logging` is called once.
pub fn main(arguments: Vec<OsString>, install_logging: impl FnOnce()) -> ExitCode {
    // Not generic, so that it is compiled with this crate and not with the binary.
    start_and_run(arguments, Box::new(install_logging))
}

fn start_and_run(arguments: Vec<OsString>, install_logging: Box<dyn FnOnce() + '_>) -> ExitCode {
    let options = match parse(arguments) {
        Ok(options) => options,
        Err(error) => return crate::command::fail(1, &error),
    };
    if options.help {
        return crate::command::print(HELP);
    }
    install_logging();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return crate::command::fail(1, &error),
    };
    runtime.block_on(async {
        let stop = CancellationToken::new();
        tokio::select! {
            ended = run(options, stop.clone()) => match ended {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => crate::command::fail(1, &error),
            },
            ended = crate::command::signalled() => {
                stop.cancel();
                ended
            }
        }
    })
}

fn parse(arguments: Vec<OsString>) -> Result<Options, GatewayError> {
    let mut options = Options {
        listen: "127.0.0.1:23790".to_owned(),
        endpoints: vec!["127.0.0.1:2379".to_owned()],
        discovery: discovery::Options::default(),
        retry_delay: DELAY_DEFAULT,
        help: false,
    };
    let mut started = false;
    let mut arguments = arguments.into_iter().map(|argument| argument.to_string_lossy().into_owned());
    while let Some(argument) = arguments.next() {
        let (name, inline) = match argument.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (argument.as_str(), None),
        };
        let mut value = |flag| inline.clone().or_else(|| arguments.next()).ok_or(GatewayError::NoValue(flag));
        match name {
            "start" if !started => started = true,
            "-h" | "--help" => options.help = true,
            "--listen-addr" => options.listen = value("--listen-addr")?,
            "--endpoints" => options.endpoints = endpoints(&value("--endpoints")?)?,
            "--retry-delay" => {
                let (flag, value) = ("--retry-delay", value("--retry-delay")?);
                options.retry_delay =
                    duration::parse(&value).map_err(|_| GatewayError::Value { flag, value })?;
            }
            "--discovery-srv" => options.discovery.domain = value("--discovery-srv")?,
            "--discovery-srv-name" => options.discovery.suffix = value("--discovery-srv-name")?,
            "--trusted-ca-file" => options.discovery.ca_file = value("--trusted-ca-file")?,
            "--insecure-discovery" => {
                let (flag, value) = ("--insecure-discovery", inline.unwrap_or_else(|| "true".to_owned()));
                options.discovery.insecure =
                    value.parse().map_err(|_| GatewayError::Value { flag, value })?;
            }
            _ if name.starts_with('-') => return Err(GatewayError::Flag(name.to_owned())),
            _ => return Err(GatewayError::Command(argument)),
        }
    }
    options.discovery.check()?;
    match started || options.help {
        true => Ok(options),
        false => Err(GatewayError::Command(String::new())),
    }
}

/// A TCP proxy needs neither the scheme nor the path of an endpoint.
fn endpoints(list: &str) -> Result<Vec<String>, GatewayError> {
    let parse = |text: &str| {
        let address = text.split_once("://").map_or(text, |(_, rest)| rest).trim_end_matches('/');
        let valid = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        if valid { Ok(address.to_owned()) } else { Err(GatewayError::Endpoint(text.to_owned())) }
    };
    let list: Vec<String> = list
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(parse)
        .collect::<Result<_, _>>()?;
    if list.is_empty() { Err(GatewayError::NoEndpoint) } else { Ok(list) }
}

/// A member that connections are forwarded to.
struct Remote {
    address: String,
    record: Option<dns::Record>,
    inactive: AtomicBool,
}

impl Remote {
    fn listed(address: String) -> Remote {
        Remote { address, record: None, inactive: AtomicBool::new(false) }
    }

    fn discovered(record: dns::Record) -> Remote {
        let address = format!("{}:{}", record.host, record.port);
        Remote { record: Some(record), ..Remote::listed(address) }
    }
}

struct Proxy {
    remotes: Vec<Remote>,
    turn: AtomicUsize,
    retry_delay: Duration,
}

async fn run(options: Options, stop: CancellationToken) -> Result<(), GatewayError> {
    let failed = |source| GatewayError::Listen { address: options.listen.clone(), source };
    let listener = TcpListener::bind(&options.listen).await.map_err(failed)?;
    let own = listener.local_addr().map_err(failed)?;
    let records = options.discovery.members(dns::Resolver::system).await?;
    let remotes: Vec<Remote> = match records.is_empty() {
        true => options.endpoints.into_iter().map(Remote::listed).collect(),
        false => records.into_iter().map(Remote::discovered).collect(),
    };
    let endpoints: Vec<String> = remotes.iter().map(|remote| remote.address.clone()).collect();
    for endpoint in &endpoints {
        let addresses: Vec<SocketAddr> =
            match time::timeout(CONNECT_TIME_MAX, tokio::net::lookup_host(endpoint)).await {
                Ok(Ok(addresses)) => addresses.collect(),
                Ok(Err(_)) | Err(_) => return Err(GatewayError::Endpoint(endpoint.clone())),
            };
        if addresses.contains(&own) {
            let (endpoint, listen) = (endpoint.clone(), options.listen);
            return Err(GatewayError::Itself { endpoint, listen });
        }
    }
    tracing::info!(endpoints = %endpoints.join(","), "ready to proxy client requests");
    crate::notify::ready();
    let proxy = Arc::new(Proxy { remotes, turn: AtomicUsize::new(0), retry_delay: options.retry_delay });
    let serving =
        futures_util::future::join(watch(proxy.clone(), stop.clone()), accept(&proxy, listener, &stop));
    stop.run_until_cancelled(serving).await;
    Ok(())
}

async fn accept(proxy: &Arc<Proxy>, listener: TcpListener, stop: &CancellationToken) {
    let (slots, tasks) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Tasks::new("gateway"));
    loop {
        let Ok(slot) = slots.clone().acquire_owned().await else { return };
        let acceptor = Acceptor { purpose: SocketPurpose::Client, keepalive: KeepAlive::GO };
        let Some((client, _)) = stop.run_until_cancelled(acceptor.accept(&listener)).await else { return };
        let (proxy, stop) = (proxy.clone(), stop.clone());
        tasks.spawn_isolated("connection", async move {
            let _slot = slot;
            stop.run_until_cancelled(proxy.pass(client)).await;
        });
    }
}

impl Proxy {
    async fn pass(&self, mut client: TcpStream) {
        let Some(mut member) = self.connect().await else { return };
        // An error closes both connections, and there is nothing else to do.
        drop(tokio::io::copy_bidirectional(&mut client, &mut member).await);
    }

    /// Connects to the next member that accepts.
    async fn connect(&self) -> Option<TcpStream> {
        let mut remotes: Vec<&Remote> = self.remotes.iter().collect();
        remotes.rotate_left(self.turn.fetch_add(1, Relaxed) % self.remotes.len());
        remotes.sort_by_cached_key(|remote| remote.record.as_ref().map(dns::Record::rank));
        for remote in remotes {
            if remote.inactive.load(Relaxed) {
                continue;
            }
            match dial(&remote.address).await {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    remote.inactive.store(true, Relaxed);
                    let (address, interval) = (&remote.address, self.retry_delay);
                    tracing::warn!(%address, ?interval, %error, "deactivated endpoint");
                }
            }
        }
        None
    }
}

async fn dial(address: &str) -> std::io::Result<TcpStream> {
    Ok(time::timeout(CONNECT_TIME_MAX, dialer::dial(address)).await??)
}

/// Tries skipped members again after each retry delay.
async fn watch(proxy: Arc<Proxy>, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = time::sleep(proxy.retry_delay.max(Duration::from_millis(10))) => {}
            () = stop.cancelled() => return,
        }
        for remote in proxy.remotes.iter().filter(|remote| remote.inactive.load(Relaxed)) {
            let address = &remote.address;
            match dial(address).await {
                Ok(_) => {
                    remote.inactive.store(false, Relaxed);
                    tracing::info!(%address, "activated");
                }
                Err(error) => tracing::warn!(%address, %error, "failed to activate endpoint"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn parsed(line: &str) -> Result<Options, String> {
        let arguments = line.split_whitespace().map(OsString::from).collect();
        parse(arguments).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_are_those_of_etcd() {
        let options =
            parsed("--endpoints=http://127.0.0.1:1,[::1]:2 start --listen-addr a:3 --retry-delay=1m30s")
                .unwrap();
        assert_eq!(options.endpoints, ["127.0.0.1:1", "[::1]:2"]);
        assert_eq!((options.listen.as_str(), options.retry_delay.as_secs()), ("a:3", 90));
        for (line, error) in [
            ("", "unknown command \"\" for \"etcd gateway\", want start"),
            ("stop", "unknown command \"stop\" for \"etcd gateway\", want start"),
            ("start --endpoints=a", "error parsing endpoint \"a\""),
            ("start --endpoints=", "no endpoints found"),
            ("start --bogus", "unknown flag: --bogus"),
            ("start --retry-delay x", "invalid argument \"x\" for \"--retry-delay\" flag"),
            ("start --listen-addr", "flag needs an argument: --listen-addr"),
            ("start --discovery-srv-name=blue", "--discovery-srv-name has no effect without --discovery-srv"),
        ] {
            assert_eq!(parsed(line).unwrap_err(), error, "{line}");
        }
    }

    /// A server that sends one byte on each connection.
    async fn server(byte: u8) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                stream.write_all(&[byte]).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn discovered_members_are_used_by_priority() {
        let mut remotes = Vec::new();
        for (byte, priority) in [(b'a', 2), (b'b', 1)] {
            let port = server(byte).await.parse::<SocketAddr>().unwrap().port();
            let host = "127.0.0.1".to_owned();
            remotes.push(Remote::discovered(dns::Record { tls: false, host, port, priority, weight: 0 }));
        }
        let proxy = Proxy { remotes, turn: AtomicUsize::new(0), retry_delay: DELAY_DEFAULT };
        for expected in *b"bba" {
            proxy.remotes[1].inactive.store(expected == b'a', Relaxed);
            assert_eq!(proxy.connect().await.unwrap().read_u8().await.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn connections_go_to_members_in_turn_and_skip_dead_ones() {
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let addresses = [server(b'a').await, closed, server(b'b').await];
        let proxy = Arc::new(Proxy {
            remotes: addresses.into_iter().map(Remote::listed).collect(),
            turn: AtomicUsize::new(0),
            retry_delay: DELAY_DEFAULT,
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let (own, end) = (proxy.clone(), stop.clone());
        let serving = tokio::spawn(async move { accept(&own, listener, &end).await });
        let mut received = String::new();
        for _ in 0..6 {
            TcpStream::connect(address).await.unwrap().read_to_string(&mut received).await.unwrap();
        }
        assert_eq!(received, "abbabb");
        assert!(proxy.remotes[1].inactive.load(Relaxed));
        for remote in &proxy.remotes {
            remote.inactive.store(true, Relaxed);
        }
        let left = TcpStream::connect(address).await.unwrap().read_to_string(&mut received).await;
        assert!(left.is_ok_and(|bytes| bytes == 0) || received == "abbabb");
        stop.cancel();
        serving.await.unwrap();
    }
}
