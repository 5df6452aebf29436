//! Asks the servers of resolv.conf for SRV records: over UDP, and again over TCP if the answer is truncated.
//!
//! Invariants: only an answer with the id and the question of the query counts. Every exchange has a time limit. Names
//! and servers are tried in the order of Go's resolver (net/dnsclient_unix.go).

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer, rdata::RData};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
};

use crate::record::Record;

const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// Servers send at most 512 bytes in a datagram, because the query does not offer more.
const DATAGRAM_SIZE_BYTES_MAX: usize = 4096;

/// The name servers to ask, and the rules for asking them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolver {
    pub servers: Vec<SocketAddr>,
    /// Domains that are appended to a name without a trailing dot.
    pub search: Vec<String>,
    /// A name with this many dots is first tried as it is.
    pub ndots: usize,
    /// For one exchange with one server.
    pub timeout: Duration,
    /// Rounds through all servers.
    pub attempts: u32,
    pub tcp_only: bool,
}

/// Why a name has no records.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("lookup {0}: invalid domain name")]
    Name(String),
    #[error("lookup {0}: no such host")]
    Absent(String),
    #[error("lookup {name} on {server}: {source}")]
    Unanswered { name: String, server: SocketAddr, source: io::Error },
}

impl Resolver {
    /// The settings of `/etc/resolv.conf`. Without that file, the server is on this machine.
    pub fn system() -> Resolver {
        Resolver::from_resolv_conf(&std::fs::read(RESOLV_CONF).unwrap_or_default())
    }

    /// Skips lines that it does not understand, as the system's resolver does.
    pub fn from_resolv_conf(text: &[u8]) -> Resolver {
        let (config, _skipped) = resolv_conf::Config::parse_with_errors(text);
        let servers = config.get_nameservers_or_local();
        Resolver {
            servers: servers.iter().map(|server| SocketAddr::new(server.into(), PORT)).collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
            ndots: config.ndots as usize,
            timeout: Duration::from_secs(config.timeout.max(1).into()),
            attempts: config.attempts.max(1),
            tcp_only: config.use_vc,
        }
    }

    /// The records of the first candidate for `name` that has any.
    pub(crate) async fn lookup(&self, name: String, tls: bool) -> Result<Vec<Record>, LookupError> {
        if !is_domain_name(&name) {
            return Err(LookupError::Name(name));
        }
        let mut failure = None;
        for candidate in self.candidates(&name) {
            match self.ask_servers(&candidate, tls).await {
                Ok(records) if records.is_empty() => {}
                Ok(mut records) => {
                    records.sort_by_cached_key(Record::rank);
                    return Ok(records);
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or(LookupError::Absent(name)))
    }

    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(rooted) = name.strip_suffix('.') {
            return vec![rooted.to_owned()];
        }
        let domains = self.search.iter().map(|domain| domain.trim_end_matches('.'));
        let names = domains.filter(|domain| !domain.is_empty()).map(|domain| format!("{name}.{domain}"));
        let mut names: Vec<String> = names.filter(|name| is_domain_name(name)).collect();
        let place = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(place, name.to_owned());
        names
    }

    /// Empty if a server says that there are no records.
    async fn ask_servers(&self, name: &str, tls: bool) -> Result<Vec<Record>, LookupError> {
        let mut failure = LookupError::Absent(name.to_owned());
        for &server in (0..self.attempts).flat_map(|_| &self.servers) {
            match self.ask(server, name).await.and_then(|answer| records(&answer, tls)) {
                Ok(records) => return Ok(records),
                Err(source) => failure = LookupError::Unanswered { name: name.to_owned(), server, source },
            }
        }
        Err(failure)
    }

    async fn ask(&self, server: SocketAddr, name: &str) -> io::Result<Vec<u8>> {
        let mut query = Packet::new_query(rand::random());
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        query.questions.push(Question::new(
            Name::new_unchecked(name),
            TYPE::SRV.into(),
            CLASS::IN.into(),
            false,
        ));
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "i/o timeout");
        if !self.tcp_only
            && let Some(answer) =
                tokio::time::timeout(self.timeout, over_udp(server, &query)).await.map_err(late)??
        {
            return Ok(answer);
        }
        tokio::time::timeout(self.timeout, over_tcp(server, &query)).await.map_err(late)?
    }
}

/// `None` if the answer is truncated.
async fn over_udp(server: SocketAddr, query: &Packet<'_>) -> io::Result<Option<Vec<u8>>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query.build_bytes_vec().map_err(io::Error::other)?).await?;
    loop {
        let mut answer = Vec::with_capacity(DATAGRAM_SIZE_BYTES_MAX);
        socket.recv_buf(&mut answer).await?;
        // A truncated answer may end in the middle of a record, so only its header is read.
        let is_truncated = header_buffer::has_flags(&answer, PacketFlag::TRUNCATION).unwrap_or(false);
        if is_truncated && header_buffer::id(&answer).is_ok_and(|id| id == query.id()) {
            return Ok(None);
        }
        if is_answer(&answer, query) {
            return Ok(Some(answer));
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &Packet<'_>) -> io::Result<Vec<u8>> {
    let bytes = query.build_bytes_vec().map_err(io::Error::other)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&length.to_be_bytes(), &bytes[..]].concat()).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    if is_answer(&answer, query) { Ok(answer) } else { Err(io::Error::other("invalid DNS response")) }
}

fn is_answer(answer: &[u8], query: &Packet<'_>) -> bool {
    let question = |packet: &Packet<'_>| {
        packet.questions.first().map(|question| (question.qname.to_string().to_lowercase(), question.qtype))
    };
    Packet::parse(answer).is_ok_and(|answer| {
        answer.has_flags(PacketFlag::RESPONSE)
            && answer.id() == query.id()
            && question(&answer) == question(query)
    })
}

/// The SRV records of an answer. Other records, such as the CNAME that led to them, are skipped.
fn records(answer: &[u8], tls: bool) -> io::Result<Vec<Record>> {
    let answer = Packet::parse(answer).map_err(io::Error::other)?;
    let knows = answer.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        || answer.has_flags(PacketFlag::RECURSION_AVAILABLE);
    match answer.rcode() {
        RCODE::NameError => return Ok(Vec::new()),
        RCODE::NoError if knows || !answer.answers.is_empty() => {}
        RCODE::NoError => return Err(io::Error::other("lame referral")),
        code => return Err(io::Error::other(format!("server misbehaving ({code:?})"))),
    }
    let mut records = Vec::new();
    for record in &answer.answers {
        let RData::SRV(srv) = &record.rdata else { continue };
        match srv.target.to_string() {
            // The target "." means that the service is not offered.
            host if host.is_empty() => {}
            host if is_domain_name(&host) => {
                records.push(Record {
                    tls,
                    host,
                    port: srv.port,
                    priority: srv.priority,
                    weight: srv.weight,
                });
            }
            host => return Err(io::Error::other(format!("the target {host:?} is no host name"))),
        }
    }
    Ok(records)
}

fn is_domain_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    name.len() <= 253
        && name.split('.').all(|label| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed))
}
