//! The token of the requests, and a new login when a member refuses the token.
//!
//! Invariants: only one login runs at a time, however many requests were refused. A request is repeated only if it was
//! refused because of its token, so it is never applied twice. Not here: the source of the password (session.rs).

use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use tokio::sync::Mutex;
use tonic::{
    Code, Status,
    body::Body,
    metadata::{Ascii, MetadataValue},
};
use wire::{Client, Transport, etcdserverpb::AuthenticateRequest};

use crate::failure::Failure;

/// Metadata key of the token.
pub(crate) const TOKEN: &str = "token";
/// How often in a row a request or a stream is tried, each time with a newer token. Members that lag behind may not
/// know the newest token yet.
pub(crate) const ATTEMPTS_MAX: usize = 3;
/// Requests that are streams cannot be repeated here.
const STREAMED: [&str; 2] = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];

type Token = MetadataValue<Ascii>;

/// Shared by all connections of a session.
pub(crate) struct Login {
    /// Name and password. Never printed.
    password: Option<(String, String)>,
    token: RwLock<Option<Token>>,
    /// Locked during a login.
    login_lock: Mutex<()>,
}

impl Login {
    pub(crate) fn anonymous() -> Login {
        Login { password: None, token: RwLock::default(), login_lock: Mutex::default() }
    }

    /// A token from outside. It cannot be renewed.
    pub(crate) fn with_token(token: &str) -> Result<Login, Failure> {
        let token = token.parse().map_err(|_| Failure::connection("the token is malformed"))?;
        Ok(Login { token: RwLock::new(Some(token)), ..Login::anonymous() })
    }

    /// Gets its token with the first login.
    pub(crate) fn with_password(name: String, password: String) -> Login {
        Login { password: Some((name, password)), ..Login::anonymous() }
    }

    pub(crate) fn token(&self) -> Option<Token> {
        self.token.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Logs in, unless another request has already replaced the token `stale`. Returns false if there is no password.
    pub(crate) async fn renew(&self, client: &Client, stale: Option<Token>) -> Result<bool, Status> {
        let Some((name, password)) = self.password.clone() else { return Ok(false) };
        let _login_lock = self.login_lock.lock().await;
        if self.token() != stale {
            return Ok(true);
        }
        let token = match client.auth.clone().authenticate(AuthenticateRequest { name, password }).await {
            Ok(answer) => {
                let token = answer.into_inner().token.parse();
                Some(token.map_err(|_| Status::internal("the token is malformed"))?)
            }
            // Like etcd's client, continue without a token.
            Err(status) if status.message() == "etcdserver: authentication is not enabled" => None,
            Err(status) => return Err(status),
        };
        *self.token.write().unwrap_or_else(PoisonError::into_inner) = token;
        Ok(true)
    }

    /// Wraps the transport: refused requests are repeated after a new login.
    pub(crate) fn wrap(self: Arc<Login>, transport: Transport) -> Transport {
        if self.password.is_none() {
            return transport;
        }
        let logins = Client::new(transport.clone());
        Transport::through(move |request| self.clone().ask(transport.clone(), logins.clone(), request))
    }

    async fn ask(
        self: Arc<Login>,
        transport: Transport,
        logins: Client,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        if STREAMED.contains(&head.uri.path()) {
            let stale = carried(&head);
            let answer = transport.ask(http::Request::from_parts(head, body)).await?;
            let refused = Status::from_header_map(answer.headers()).is_some_and(|status| is_stale(&status));
            if refused && self.renew(&logins, stale).await? {
                // The caller opens the stream again after this error.
                return Err(Status::unavailable("the token was no longer good"));
            }
            return Ok(answer);
        }
        let body: Bytes = body.collect().await?.to_bytes();
        for _ in 1..ATTEMPTS_MAX {
            let request = http::Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
            let answer = transport.ask(request).await?;
            let refused = Status::from_header_map(answer.headers()).is_some_and(|status| is_stale(&status));
            if !refused || !self.renew(&logins, carried(&head)).await? {
                return Ok(answer);
            }
            head.headers.remove(TOKEN);
            if let Some(token) = self.token() {
                let token = http::HeaderValue::from_bytes(token.as_encoded_bytes());
                head.headers.insert(TOKEN, token.map_err(|error| Status::internal(error.to_string()))?);
            }
        }
        transport.ask(http::Request::from_parts(head, Body::new(Full::new(body)))).await
    }
}

fn carried(head: &http::request::Parts) -> Option<Token> {
    head.headers.get(TOKEN).and_then(|value| Token::try_from(value.as_bytes()).ok())
}

/// Errors for an expired token, or for a missing one after authentication was enabled.
const STALE: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    "etcdserver: user name is empty",
];

/// Whether a new login may help. The rules are those of etcd's client.
pub(crate) fn is_stale(status: &Status) -> bool {
    // Errors of locks and elections have no specific code.
    matches!(status.code(), Code::Unauthenticated | Code::InvalidArgument | Code::Unknown)
        && STALE.contains(&status.message())
}

/// The same check for the cancel reason of a watch.
pub(crate) fn is_stale_reason(reason: &str) -> bool {
    STALE.iter().any(|text| reason.ends_with(text))
}
