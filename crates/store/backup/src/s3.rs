//! A bucket of S3: its settings from the `AWS_` variables, and HTTP for `object_store`.
//!
//! Invariant: requests go only to the bucket's endpoint. Credentials are never fetched from an instance's metadata.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use outbound::{BoxError, Endpoint, Options, Trust};
use tokio::time::timeout;

use crate::Error;

/// Longest silence of the server. A request's body gets one more second for each `BYTES_PER_S_MIN`.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const BYTES_PER_S_MIN: usize = 128 << 10;

/// `variable` returns those of the environment.
pub(crate) fn open(bucket: &str, variable: impl Fn(&str) -> Option<String>) -> Result<AmazonS3, Error> {
    let first = |names: &[&str]| names.iter().find_map(|name| variable(name).filter(|text| !text.is_empty()));
    let (Some(id), Some(secret)) = (first(&["AWS_ACCESS_KEY_ID"]), first(&["AWS_SECRET_ACCESS_KEY"])) else {
        return Err(Error::Settings(
            "S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned(),
        ));
    };
    let (token, region) = (first(&["AWS_SESSION_TOKEN"]), first(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
    // They go into headers, and `object_store` panics on what does not fit there.
    let in_headers = [Some(&id), token.as_ref(), region.as_ref()];
    if !in_headers.iter().flatten().all(|text| text.bytes().all(|byte| byte.is_ascii_graphic())) {
        let names = "AWS_ACCESS_KEY_ID, AWS_SESSION_TOKEN or AWS_REGION";
        return Err(Error::Settings(format!("{names} contains a space or an unusual character")));
    }
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    let url = first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])
        .unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let trust = match first(&["AWS_CA_BUNDLE"]) {
        None => Trust::System,
        Some(path) => Trust::Authorities(
            std::fs::read(&path)
                .map_err(|error| Error::Settings(format!("AWS_CA_BUNDLE {path}: {error}")))?,
        ),
    };
    let wrong = |error: &dyn fmt::Display| Error::Settings(format!("the endpoint of S3: {error}"));
    let endpoint = Endpoint::new(Options { url: url.clone(), trust, ..Options::default() })
        .and_then(|endpoint| endpoint.at(&endpoint.origin()))
        .map_err(|error| wrong(&error))?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(region)
        .with_endpoint(url)
        .with_access_key_id(id)
        .with_secret_access_key(secret)
        .with_retry(RetryConfig { max_retries: 2, retry_timeout: SILENCE_MAX, ..RetryConfig::default() })
        .with_http_connector(Connection(endpoint));
    if let Some(token) = token {
        builder = builder.with_token(token);
    }
    builder.build().map_err(|error| wrong(&error))
}

#[derive(Clone)]
struct Connection(Endpoint);

impl fmt::Debug for Connection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.origin())
    }
}

impl HttpConnector for Connection {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Connection {
    /// The signature is that of `async_trait`.
    fn call<'own, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        let upload = Duration::from_secs((request.body().content_length() / BYTES_PER_S_MIN) as u64);
        let request = request.map(|body| body.map_err(BoxError::from).boxed_unsync());
        let late = |_| HttpError::new_boxed(HttpErrorKind::Timeout, "the server does not answer".into());
        Box::pin(async move {
            let answer = timeout(SILENCE_MAX + upload, self.0.send(request)).await.map_err(late)?;
            let (parts, mut body) =
                answer.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?.into_parts();
            let mut bytes = Vec::new();
            while let Some(frame) = timeout(SILENCE_MAX, body.frame()).await.map_err(late)? {
                let frame = frame.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?;
                bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| &data[..]));
            }
            let body = Full::new(bytes::Bytes::from(bytes)).map_err(|never| match never {});
            Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(body)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_not_opened_without_credentials() {
        for given in ["", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
            let error = open("b", |name| (name == given).then(|| "x".to_owned())).unwrap_err();
            assert_eq!(
                error.to_string(),
                "S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            );
        }
    }
}
