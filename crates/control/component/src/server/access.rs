//! Authorization for the pages: the API server authenticates tokens and checks permissions.
//!
//! Invariants: requests without credentials come from `system:anonymous`; invalid credentials are refused. If the API
//! server does not answer, only open paths are served.

use apimachinery::Value;
use apimachinery::views::View;
use apimachinery::views::authenticationv1::TokenReview;
use apimachinery::views::authorizationv1::SubjectAccessReview;
use http::{HeaderMap, StatusCode, header};
use kubeclient::Client;
use rustls_pki_types::CertificateDer;
use serde_json::json;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    name: String,
    groups: Vec<String>,
}

pub(crate) struct Authorizer {
    pub(crate) authenticating: Client,
    pub(crate) authorizing: Client,
    /// Paths that need no permission; one that ends in `*` stands for all that begin so.
    pub(crate) always_allow_paths: Vec<String>,
}

pub(super) struct Refusal {
    pub(super) code: StatusCode,
    /// An object of kind Status.
    pub(super) status: Value,
}

impl Refusal {
    fn new(code: StatusCode, reason: &str, message: String) -> Refusal {
        let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": message, "reason": reason, "details": {}, "code": code.as_u16()});
        Refusal { code, status }
    }
}

impl User {
    /// The subject of a certificate that the handshake has verified.
    pub(super) fn of_certificate(leaf: &CertificateDer<'_>) -> Option<User> {
        let (_, parsed) = x509_parser::parse_x509_certificate(leaf).ok()?;
        let subject = parsed.subject();
        let name = subject.iter_common_name().filter_map(|part| part.as_str().ok()).last()?;
        let groups = subject.iter_organization().filter_map(|part| part.as_str().ok()).map(str::to_owned);
        let groups = groups.chain(["system:authenticated".to_owned()]).collect();
        (!name.is_empty()).then(|| User { name: name.to_owned(), groups })
    }

    fn anonymous() -> User {
        User { name: "system:anonymous".to_owned(), groups: vec!["system:unauthenticated".to_owned()] }
    }
}

impl Authorizer {
    fn is_always_allowed(&self, path: &str) -> bool {
        self.always_allow_paths.iter().any(|open| match open.strip_suffix('*') {
            Some(start) => path.starts_with(start),
            None => path == open,
        })
    }

    pub(super) async fn check(
        &self,
        headers: &HeaderMap,
        subject: Option<User>,
        verb: &str,
        path: &str,
    ) -> Result<(), Refusal> {
        let token = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = token.and_then(|value| value.split_once(' '));
        let token =
            token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim());
        if self.is_always_allowed(path) {
            return Ok(());
        }
        let user = match (subject, token) {
            (Some(user), _) => user,
            (None, Some(token)) => self.authenticate(token).await?,
            (None, None) => User::anonymous(),
        };
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": {"user": user.name, "groups": user.groups,
                "nonResourceAttributes": {"path": path, "verb": verb}},
        });
        let answer = ask(&self.authorizing, "authorization.k8s.io", "subjectaccessreviews", &review).await?;
        if SubjectAccessReview::of(&answer).status().allowed() {
            return Ok(());
        }
        let message = format!("forbidden: User \"{}\" cannot {verb} path \"{path}\"", user.name);
        Err(Refusal::new(StatusCode::FORBIDDEN, "Forbidden", message))
    }

    async fn authenticate(&self, token: &str) -> Result<User, Refusal> {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
        let answer = ask(&self.authenticating, "authentication.k8s.io", "tokenreviews", &review).await?;
        let status = TokenReview::of(&answer).status();
        if !status.authenticated() {
            return Err(Refusal::new(StatusCode::UNAUTHORIZED, "Unauthorized", "Unauthorized".to_owned()));
        }
        let user = status.user();
        Ok(User {
            name: user.username().to_owned(),
            groups: user.groups().iter().map(str::to_owned).collect(),
        })
    }
}

async fn ask(client: &Client, group: &str, plural: &str, review: &Value) -> Result<Value, Refusal> {
    client.api(group, "v1", plural).create(review).await.map_err(|error| {
        let message = format!("the API server does not say who may read this: {error}");
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", message)
    })
}

#[cfg(test)]
mod tests {
    use http::{Request, Response};
    use http_body_util::BodyExt as _;
    use kubeclient::{Body, BoxError, LocalService, Transport, full_body};

    use super::*;

    /// Knows the token `good` of `prometheus`, who may read `/metrics`.
    async fn review(request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let body: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
        let spec = &body["spec"];
        let status = match &body["kind"] {
            kind if kind == "TokenReview" => {
                json!({"authenticated": spec["token"] == "good", "user": {"username": "prometheus", "groups": ["g"]}})
            }
            _ => {
                let path = &spec["nonResourceAttributes"]["path"];
                json!({"allowed": spec["user"] == "prometheus" && spec["groups"][0] == "g" && path == "/metrics"})
            }
        };
        Ok(Response::new(full_body(json!({"status": status}).to_string())))
    }

    #[tokio::test]
    async fn the_api_server_says_who_may_read_what() {
        let transport = Transport::local(LocalService::new(tower::service_fn(review)));
        let (client, always_allow_paths) =
            (Client::new(transport, "test/1.0"), vec!["/livez".to_owned(), "/readyz*".to_owned()]);
        let access = Authorizer { authenticating: client.clone(), authorizing: client, always_allow_paths };
        for (token, path, expected) in [
            (Some("Bearer good"), "/metrics", Ok(())),
            (
                Some("Bearer good"),
                "/configz",
                Err((403, "forbidden: User \"prometheus\" cannot get path \"/configz\"")),
            ),
            (Some("Bearer bad"), "/metrics", Err((401, "Unauthorized"))),
            (
                None,
                "/metrics",
                Err((403, "forbidden: User \"system:anonymous\" cannot get path \"/metrics\"")),
            ),
            (None, "/livez", Ok(())),
            (None, "/readyz/ping", Ok(())),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(token) = token {
                headers.insert(header::AUTHORIZATION, token.parse().unwrap());
            }
            let found = access.check(&headers, None, "get", path).await;
            let found = found.map_err(|refusal| {
                (refusal.code.as_u16(), refusal.status["message"].as_str().unwrap().to_owned())
            });
            assert_eq!(
                found,
                expected.map_err(|(code, message): (u16, &str)| (code, message.to_owned())),
                "{path}"
            );
        }
    }
}
