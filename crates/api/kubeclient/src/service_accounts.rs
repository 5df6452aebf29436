//! Clients that act as service accounts, with tokens that another client requests for them.
//!
//! Invariants: a request carries the token and none of the other client's credentials, because a server prefers a
//! client certificate to a token. An account is created when its first token is needed. A token is renewed before it
//! expires, and once after a 401 response. Source: k8s.io/controller-manager `pkg/clientbuilder`.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::View;
use apimachinery::views::authenticationv1::TokenRequest;
use bytes::Bytes;
use http::header::{AUTHORIZATION, HeaderValue, InvalidHeaderValue};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::event::now_us;
use crate::{Api, Body, Client, Error, Transport, TransportError, full_body};

/// The lifetime that is requested, and the shortest one that a server grants.
const LIFETIME_S: i64 = 3600;
const LIFETIME_S_MIN: i64 = 600;

/// The service accounts of one namespace. Their clients share connections.
#[derive(Clone, Debug)]
pub struct ServiceAccounts {
    accounts: Api,
    anonymous: Transport,
}

struct Account {
    accounts: ServiceAccounts,
    name: String,
    /// The `Authorization` header, and when to renew it.
    token: Mutex<Option<(HeaderValue, Instant)>>,
}

#[derive(Debug, thiserror::Error)]
enum TokenError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("the answer has no token")]
    Missing,
    #[error(transparent)]
    Header(#[from] InvalidHeaderValue),
}

impl ServiceAccounts {
    /// `client` must be allowed to create service accounts and their tokens in `namespace`.
    pub fn new(client: &Client, namespace: &str) -> ServiceAccounts {
        let accounts = client.api("", "v1", "serviceaccounts").namespace(namespace);
        ServiceAccounts { accounts, anonymous: client.transport().without_credentials() }
    }

    /// Sends nothing yet. If no token can be had, its requests fail with `Error::Credentials`.
    pub fn client(&self, name: &str) -> Client {
        let account =
            Arc::new(Account { accounts: self.clone(), name: name.to_owned(), token: Mutex::default() });
        let transport = self.anonymous.wrapped(move |request| Box::pin(account.clone().send(request)));
        self.accounts.client().with_transport(transport)
    }
}

impl Account {
    async fn send(self: Arc<Account>, request: Request<Body>) -> Result<Response<Body>, TransportError> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await.map_err(TransportError::Broken)?.to_bytes();
        let token = self.token(None).await?;
        let response = self.send_with(token.clone(), parts.clone(), body.clone()).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        // The request was not executed. The account may have been deleted, or the signing key replaced.
        let renewed = self.token(Some(&token)).await?;
        self.send_with(renewed, parts, body).await
    }

    async fn send_with(
        &self,
        token: HeaderValue,
        mut parts: Parts,
        body: Bytes,
    ) -> Result<Response<Body>, TransportError> {
        parts.headers.insert(AUTHORIZATION, token);
        self.accounts.anonymous.send(Request::from_parts(parts, full_body(body))).await
    }

    /// The lock is held while a token is requested, so that concurrent requests wait for the same one.
    async fn token(&self, refused: Option<&HeaderValue>) -> Result<HeaderValue, TransportError> {
        let mut cached = self.token.lock().await;
        if let Some((token, renewal)) = &*cached
            && Instant::now() < *renewal
            && refused != Some(token)
        {
            return Ok(token.clone());
        }
        let described =
            |error| TransportError::Credentials(format!("service account {}: {error}", self.name).into());
        Ok(cached.insert(self.request_token().await.map_err(described)?).0.clone())
    }

    async fn request_token(&self) -> Result<(HeaderValue, Instant), TokenError> {
        let accounts = &self.accounts.accounts;
        if accounts.get_opt(&self.name).await?.is_none() {
            let account =
                json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": self.name}});
            match accounts.create(&account).await {
                Err(error) if !error.is_already_exists() => return Err(error.into()),
                _ => {}
            }
        }
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {"expirationSeconds": LIFETIME_S}});
        let answer = accounts.create_subresource(&self.name, "token", &request).await?;
        let status = TokenRequest::of(&answer).status();
        let token = Some(status.token()).filter(|token| !token.is_empty()).ok_or(TokenError::Missing)?;
        let mut header = HeaderValue::from_str(&format!("Bearer {token}"))?;
        header.set_sensitive(true);
        let expires_s = status.expiration_timestamp().unix_s().unwrap_or(0);
        let lifetime_s = (expires_s - now_us() / 1_000_000).clamp(LIFETIME_S_MIN, LIFETIME_S);
        Ok((header, Instant::now() + Duration::from_secs(lifetime_s.unsigned_abs() * 4 / 5)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::{BoxError, LocalService};

    /// A server without accounts that numbers its tokens and refuses the first one. Logs `METHOD last-segment token`.
    fn server(log: Arc<Mutex<Vec<String>>>) -> Client {
        let service = tower::service_fn(move |request: Request<Body>| {
            let mut log = log.lock().unwrap();
            let token = request.headers().get(AUTHORIZATION).map_or("-", |token| token.to_str().unwrap());
            let last = request.uri().path().rsplit('/').next().unwrap();
            log.push(format!("{} {last} {token}", request.method()));
            let issued = log.iter().filter(|line| line.starts_with("POST token")).count();
            let code = match (last, token) {
                ("robot", _) if issued == 0 => 404,
                (_, "Bearer t1") => 401,
                _ => 200,
            };
            let body = json!({"status": {"token": format!("t{issued}")}}).to_string();
            std::future::ready(Ok::<_, BoxError>(
                Response::builder().status(code).body(full_body(Bytes::from(body))).unwrap(),
            ))
        });
        Client::new(Transport::local(LocalService::new(service)), "test")
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_kept_until_it_is_refused_or_about_to_expire() {
        let log = Arc::new(Mutex::new(Vec::new()));
        let robot = ServiceAccounts::new(&server(log.clone()), "kube-system").client("robot");
        robot.get_raw("/a").await.unwrap();
        robot.get_raw("/b").await.unwrap();
        tokio::time::advance(Duration::from_secs(3000)).await;
        robot.get_raw("/c").await.unwrap();
        let expected = "GET robot -, POST serviceaccounts -, POST token -, GET a Bearer t1, \
            GET robot -, POST token -, GET a Bearer t2, GET b Bearer t2, GET robot -, POST token -, GET c Bearer t3";
        assert_eq!(log.lock().unwrap().join(", "), expected);
    }
}
