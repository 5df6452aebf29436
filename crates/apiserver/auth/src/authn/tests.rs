//! The order of credentials, and that an invalid credential never counts as anonymous.

use http::Request;
use tokio_util::sync::CancellationToken;

use super::*;

fn authenticator(anonymous: bool) -> (Authenticator, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tokens.csv");
    std::fs::write(&path, "s3cret,ann,1,dev\n").unwrap();
    let config = Config { token_auth_file: Some(path), anonymous_auth: anonymous, ..Config::default() };
    (Authenticator::new(&config).unwrap(), directory)
}

fn request(authorization: Option<&str>) -> Parts {
    let mut request = Request::builder().uri("/api");
    if let Some(value) = authorization {
        request = request.header(AUTHORIZATION, value);
    }
    request.body(()).unwrap().into_parts().0
}

/// There are no service accounts.
const NOTHING: Lookup<'static> = &|_, _| None;

fn network() -> Origin {
    Origin::network("127.0.0.1:1".parse().unwrap(), Vec::new(), CancellationToken::new())
}

#[tokio::test]
async fn a_good_token_is_its_user_in_the_authenticated_group() {
    let (authenticator, _directory) = authenticator(true);
    for header in ["Bearer s3cret", "bearer s3cret", "Bearer s3cret trailing"] {
        let user = authenticator.authenticate(&network(), &request(Some(header)), NOTHING).await.unwrap();
        assert_eq!((user.name.as_str(), user.groups.len()), ("ann", 2), "{header}");
        assert!(user.is_in(GROUP_AUTHENTICATED));
    }
}

#[tokio::test]
async fn a_bad_token_is_refused_even_where_anonymous_is_allowed() {
    let (authenticator, _directory) = authenticator(true);
    let wrong = request(Some("Bearer wrong"));
    let refusal = authenticator.authenticate(&network(), &wrong, NOTHING).await.unwrap_err();
    assert_eq!(refusal.attempted, ["bearer"]);
    assert!(!refusal.to_string().contains("wrong"), "the token must not leak");
}

#[tokio::test]
async fn without_credentials_a_caller_is_anonymous_or_refused_as_configured() {
    let (open, _directory) = authenticator(true);
    assert_eq!(open.authenticate(&network(), &request(None), NOTHING).await, Ok(Arc::new(User::anonymous())));
    assert_eq!(
        open.authenticate(&network(), &request(Some("Bearer")), NOTHING).await,
        Ok(Arc::new(User::anonymous()))
    );
    let (closed, _directory) = authenticator(false);
    assert!(closed.authenticate(&network(), &request(None), NOTHING).await.is_err());
}

#[tokio::test]
async fn a_part_of_the_process_is_who_it_says_whatever_headers_it_sends() {
    let (authenticator, _directory) = authenticator(false);
    let origin = Origin::InProcess(Arc::new(User::new("system:kube-scheduler", &[])));
    let user = authenticator.authenticate(&origin, &request(Some("Bearer wrong")), NOTHING).await.unwrap();
    assert_eq!(user.name, "system:kube-scheduler");
}
