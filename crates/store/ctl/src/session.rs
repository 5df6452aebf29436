//! The options of a command line and the connection to the cluster: endpoints, TLS, login, timeouts, output format.
//!
//! Options come from flags, then from `ETCDCTL_*` variables. A request is sent once, and again only if its token has
//! expired. If no endpoint answers, the error names all of them. Not here: the requests of the commands.

use std::{future::Future, sync::Arc, time::Duration};

use tonic::{Code, Request, Response, Status};
use wire::{
    Client, ClientTls, Transport,
    etcdserverpb::{MemberListRequest, ResponseHeader},
};

use crate::{
    discovery,
    failure::{Failure, status_text},
    fields::Fields,
    flags::Line,
    json,
    login::{self, Login},
    output, prompt, text,
};

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Json,
    Fields,
    Table,
    Protobuf,
}

impl Format {
    pub(crate) fn read(line: &Line) -> Result<Format, Failure> {
        match line.text("write-out") {
            "simple" => Ok(Format::Simple),
            "json" => Ok(Format::Json),
            "fields" => Ok(Format::Fields),
            "table" => Ok(Format::Table),
            "protobuf" => Ok(Format::Protobuf),
            _ => Err(Failure::feature("unsupported output format")),
        }
    }

    /// etcdctl's error for a command that does not support the format.
    pub(crate) fn unsupported(self) -> Failure {
        let name = match self {
            Format::Simple => "simple",
            Format::Json => "json",
            Format::Fields => "fields",
            Format::Table => "table",
            Format::Protobuf => "protobuf",
        };
        Failure::feature(format!("{name} not supported as output format"))
    }
}

/// How the user authenticates. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Credentials {
    Anonymous,
    Password { name: String, password: String },
    Token(String),
}

/// Options that every command has.
#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) endpoints: Vec<String>,
    pub(crate) format: Format,
    pub(crate) hex: bool,
    pub(crate) command_timeout: Duration,
    /// Whether `command_timeout` was given. Without it, some commands wait as long as necessary.
    pub(crate) command_timeout_given: bool,
    pub(crate) dial_timeout: Duration,
    keep_alive: (Duration, Duration),
    message_size_bytes_max: (usize, usize),
    pub(crate) tls: Option<ClientTls>,
    credentials: Credentials,
}

/// Flags for the connection to a cluster. `make-mirror` has a second set of them.
pub(crate) struct ConnectionFlags<'a> {
    pub(crate) ca: &'a str,
    pub(crate) cert: &'a str,
    pub(crate) key: &'a str,
    /// Expected in the members' certificates, instead of their hosts.
    pub(crate) server_name: Option<&'a str>,
    pub(crate) skip_verify: bool,
    pub(crate) insecure_transport: bool,
    pub(crate) user: &'a str,
    pub(crate) password: &'a str,
    pub(crate) token: &'a str,
    pub(crate) prompt: &'a str,
}

impl Options {
    pub(crate) async fn read(line: &Line) -> Result<Options, Failure> {
        let (endpoints, server_name) = discovery::endpoints(line, dns::Resolver::system).await?;
        for name in ["cert", "key", "cacert"] {
            if line.given(name) == Some("") {
                return Err(Failure::arguments(format!("empty string is passed to --{name} option")));
            }
        }
        let size = |name: &str| {
            let given = usize::try_from(line.number(name)).unwrap_or(0);
            if given == 0 { wire::MESSAGE_SIZE_BYTES_MAX } else { given }
        };
        let mut options = Options {
            format: Format::read(line)?,
            hex: line.has("hex"),
            command_timeout: line.duration("command-timeout"),
            command_timeout_given: line.given("command-timeout").is_some(),
            dial_timeout: line.duration("dial-timeout"),
            keep_alive: (line.duration("keepalive-time"), line.duration("keepalive-timeout")),
            message_size_bytes_max: (size("max-request-bytes"), size("max-recv-bytes")),
            endpoints: Vec::new(),
            tls: None,
            credentials: Credentials::Anonymous,
        };
        options.set_connection(
            &endpoints,
            &ConnectionFlags {
                server_name,
                ca: line.text("cacert"),
                cert: line.text("cert"),
                key: line.text("key"),
                skip_verify: line.has("insecure-skip-tls-verify"),
                insecure_transport: line.has("insecure-transport"),
                user: line.text("user"),
                password: line.text("password"),
                token: line.text("auth-jwt-token"),
                prompt: "Password: ",
            },
        )?;
        Ok(options)
    }

    /// Sets endpoints, TLS and credentials.
    pub(crate) fn set_connection(
        &mut self,
        endpoints: &str,
        flags: &ConnectionFlags<'_>,
    ) -> Result<(), Failure> {
        self.endpoints =
            endpoints.split(',').map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned).collect();
        self.tls = tls(flags, &self.endpoints)?;
        self.credentials = credentials(flags)?;
        Ok(())
    }
}

fn tls(flags: &ConnectionFlags<'_>, endpoints: &[String]) -> Result<Option<ClientTls>, Failure> {
    let read = |path: &str| {
        let path = Some(path).filter(|path| !path.is_empty());
        path.map(|path| {
            std::fs::read(path).map_err(|error| Failure::arguments(format!("open {path}: {}", cause(&error))))
        })
        .transpose()
    };
    if flags.cert.is_empty() != flags.key.is_empty() {
        return Err(Failure::arguments(format!(
            "KeyFile and CertFile must both be present[key: {}, cert: {}]",
            flags.key, flags.cert
        )));
    }
    let mut tls = ClientTls {
        ca_pem: read(flags.ca)?,
        cert_pem: read(flags.cert)?,
        key_pem: read(flags.key)?,
        server_name: flags.server_name.map(str::to_owned),
        skip_verify: flags.skip_verify,
        ca_is_systems: false,
    };
    let secure = endpoints
        .iter()
        .any(|endpoint| ["https://", "unixs://"].iter().any(|scheme| endpoint.starts_with(scheme)));
    let given = tls.ca_pem.is_some() || tls.cert_pem.is_some() || tls.key_pem.is_some() || tls.skip_verify;
    if !(given || secure || tls.server_name.is_some() || !flags.insecure_transport) {
        return Ok(None);
    }
    if tls.ca_pem.is_none() && !tls.skip_verify {
        tls.ca_pem = wire::system_authorities();
        tls.ca_is_systems = true;
    }
    if let Err(error) = tls.settings() {
        let files = [("cacert", flags.ca), ("cert", flags.cert), ("key", flags.key)];
        let files =
            files.iter().map(|(flag, path)| format!("--{flag}={path}")).collect::<Vec<String>>().join(" ");
        return Err(Failure::arguments(format!("{error} ({files})")));
    }
    Ok(Some(tls))
}

/// Go's text for common file errors.
pub(crate) fn cause(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}

fn credentials(flags: &ConnectionFlags<'_>) -> Result<Credentials, Failure> {
    let with = |name: &str, password: String| Credentials::Password { name: name.to_owned(), password };
    Ok(match (flags.token, flags.user, flags.password) {
        ("", "", _) => Credentials::Anonymous,
        ("", user, "") => match user.split_once(':') {
            Some((name, password)) => with(name, password.to_owned()),
            None => with(user, prompt::secret(flags.prompt)?),
        },
        ("", user, password) => with(user, password.to_owned()),
        (token, ..) => Credentials::Token(token.to_owned()),
    })
}

fn connect(options: &Options, login: &Arc<Login>) -> Result<Client, Failure> {
    let endpoints: Vec<String> = options.endpoints.iter().map(|text| add_missing_host(text)).collect();
    let transport = Transport::connect(&endpoints, options.tls.clone(), options.dial_timeout)
        .map_err(Failure::arguments)?
        .use_environment_proxy()
        .keep_alive(options.keep_alive.0, options.keep_alive.1);
    let (request_size_bytes, answer_size_bytes) = options.message_size_bytes_max;
    Ok(Client::with_limits(login.clone().wrap(transport), request_size_bytes, answer_size_bytes))
}

/// As in Go, an address without a host, such as `:2379`, means this machine.
fn add_missing_host(endpoint: &str) -> String {
    match endpoint.rsplit_once(':') {
        Some((scheme @ ("" | "http://" | "https://"), port)) => format!("{scheme}127.0.0.1:{port}"),
        _ => endpoint.to_owned(),
    }
}

/// Options, and a client for their endpoints.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) options: Options,
    pub(crate) client: Client,
    login: Arc<Login>,
}

impl Session {
    /// Creates the client. With `--user`, also logs in.
    pub(crate) async fn open(options: Options) -> Result<Session, Failure> {
        let login = Arc::new(match options.credentials.clone() {
            Credentials::Anonymous => Login::anonymous(),
            Credentials::Token(token) => Login::with_token(&token)?,
            Credentials::Password { name, password } => Login::with_password(name, password),
        });
        let session = Session { client: connect(&options, &login)?, login, options };
        if matches!(session.options.credentials, Credentials::Password { .. }) {
            let first_login = session.login.renew(&session.client, None);
            session.call(async { first_login.await.map(Response::new) }).await.map_err(|failure| {
                // The exit code of etcd's client if it cannot be created.
                Failure::connection(failure.text)
            })?;
        }
        Ok(session)
    }

    /// Gets a new token. Returns false if there is no password.
    pub(crate) async fn log_in_again(&self) -> Result<bool, Status> {
        self.login.renew(&self.client, self.login.token()).await
    }

    /// The same session with a new connection.
    pub(crate) fn reconnected(&self) -> Result<Session, Failure> {
        let (options, login) = (self.options.clone(), self.login.clone());
        Ok(Session { client: connect(&options, &login)?, options, login })
    }

    /// The same session with another timeout.
    pub(crate) fn with_timeout(&self, time_max: Duration) -> Session {
        let mut session = self.clone();
        session.options.command_timeout = time_max;
        session
    }

    /// The same options with a single endpoint.
    pub(crate) async fn with_endpoint(&self, endpoint: &str) -> Result<Session, Failure> {
        Session::open(Options { endpoints: vec![endpoint.to_owned()], ..self.options.clone() }).await
    }

    /// The given endpoints, or with `--cluster` the client URLs of all members.
    pub(crate) async fn endpoints(&self, line: &Line) -> Result<Vec<String>, Failure> {
        if !line.has("cluster") {
            return Ok(self.options.endpoints.clone());
        }
        let mut client = self.client.cluster.clone();
        let members =
            self.call(client.member_list(self.request(MemberListRequest { linearizable: true }))).await;
        let members = members.map_err(|failure| {
            Failure::error(format!(
                "failed to fetch endpoints from etcd cluster member list: {}",
                failure.text
            ))
        })?;
        Ok(members.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
    }

    /// A request with the token.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.login.token() {
            request.metadata_mut().insert(login::TOKEN, token);
        }
        request
    }

    /// Waits for an answer, at most for the command timeout.
    pub(crate) async fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Failure> {
        match tokio::time::timeout(self.options.command_timeout, call).await {
            Ok(answer) => answer.map(Response::into_inner).map_err(|status| self.failed(&status)),
            Err(_) => Err(Failure::error(format!(
                "context deadline exceeded: no answer from {} within {} (--command-timeout)",
                self.options.endpoints.join(","),
                text::duration(self.options.command_timeout)
            ))),
        }
    }

    /// The error text for a status. If no endpoint answered, it names each one.
    pub(crate) fn failed(&self, status: &Status) -> Failure {
        if status.code() == Code::Unavailable && !status.message().starts_with("etcdserver:") {
            return Failure::error(format!(
                "context deadline exceeded: no endpoint answered ({})",
                status.message()
            ));
        }
        // A member refuses some options of `RangeStream` with this code, and etcd before 3.7 the whole method.
        let is_of_member =
            status.message().starts_with("etcdserver:") || status.message().contains("RangeStream");
        if status.code() == Code::Unimplemented && !is_of_member {
            return Failure::error(format!(
                "{} ({}: is that a member's port for clients?)",
                status_text(status).trim_end(),
                self.options.endpoints.join(",")
            ));
        }
        Failure::error(status_text(status))
    }

    /// Sends a request and prints an answer that contains only a header.
    pub(crate) async fn call_and_print<T: prost::Message>(
        &self,
        name: &str,
        call: impl Future<Output = Result<Response<T>, Status>>,
        header: impl Fn(&T) -> Option<ResponseHeader>,
        simple: impl FnOnce(Option<ResponseHeader>) -> String,
    ) -> Result<(), Failure> {
        let answer = self.call(call).await?;
        let fields = |fields: &mut Fields, answer: &T| fields.header(header(answer).as_ref());
        self.show(name, &answer, fields, |answer| output::line(simple(header(answer))))
    }

    /// Prints an answer in the chosen format. `simple` prints the lines of the format `simple`.
    pub(crate) fn show<T: prost::Message>(
        &self,
        name: &str,
        answer: &T,
        fields: impl FnOnce(&mut Fields, &T),
        simple: impl FnOnce(&T),
    ) -> Result<(), Failure> {
        match self.options.format {
            Format::Simple => simple(answer),
            Format::Json => output::line(json::message(&format!("etcdserverpb.{name}"), answer)),
            Format::Fields => {
                let mut lines = Fields::default();
                fields(&mut lines, answer);
                output::raw(lines.text.as_bytes());
            }
            Format::Protobuf => output::raw(&answer.encode_to_vec()),
            Format::Table => return Err(Format::Table.unsupported()),
        }
        Ok(())
    }
}
