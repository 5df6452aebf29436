//! A bucket of S3: its settings from the `AWS_` variables, and HTTP for `object_store`.
//!
//! Invariant: credentials are fetched only from where a variable says. So the instance's metadata is never asked
//! unless the user wants that.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use outbound::{BoxError, ConfigError, Endpoint, Options, Trust};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::Error;

/// Longest silence of the server. A request's body gets one more second for each `BYTES_PER_S_MIN`.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const BYTES_PER_S_MIN: usize = 128 << 10;

/// Variables with their settings, and how many of the first ones must be there.
type Source = (usize, &'static [(&'static str, Setting)]);

/// Where credentials come from; the first one that has its variables counts.
const SOURCES: &[Source] = &[
    (
        2,
        &[
            ("AWS_ACCESS_KEY_ID", Setting::AccessKeyId),
            ("AWS_SECRET_ACCESS_KEY", Setting::SecretAccessKey),
            ("AWS_SESSION_TOKEN", Setting::Token),
        ],
    ),
    (
        2,
        &[
            ("AWS_WEB_IDENTITY_TOKEN_FILE", Setting::WebIdentityTokenFile),
            ("AWS_ROLE_ARN", Setting::RoleArn),
            ("AWS_ROLE_SESSION_NAME", Setting::RoleSessionName),
            ("AWS_ENDPOINT_URL_STS", Setting::StsEndpoint),
        ],
    ),
    (1, &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Setting::ContainerCredentialsRelativeUri)]),
    (
        2,
        &[
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Setting::ContainerCredentialsFullUri),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Setting::ContainerAuthorizationTokenFile),
        ],
    ),
];

#[derive(Clone, Copy)]
pub(crate) enum Retries {
    /// With growing pauses, for three minutes.
    Patient,
    Few,
}

/// `variable` returns those of the environment.
pub(crate) fn open(
    bucket: &str,
    retries: Retries,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<AmazonS3, Error> {
    let variable = |name: &str| variable(name).filter(|text| !text.is_empty());
    let first = |names: &[&str]| names.iter().find_map(|name| variable(name));

    // They go into headers, and `object_store` panics on what does not fit there.
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"] {
        if variable(name).is_some_and(|text| !text.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(Error::Settings(format!("{name} contains a space or an unusual character")));
        }
    }
    let builder = with_credentials(AmazonS3Builder::new(), &variable)?;

    let region = first(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
    let url = first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])
        .unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let trust = match variable("AWS_CA_BUNDLE") {
        None => Trust::System,
        Some(path) => Trust::Authorities(
            std::fs::read(&path)
                .map_err(|error| Error::Settings(format!("AWS_CA_BUNDLE {path}: {error}")))?,
        ),
    };

    let wrong = |error: &dyn fmt::Display| Error::Settings(format!("the endpoint of S3: {error}"));
    let connection = Connection(Arc::new(Servers {
        trust,
        known: Mutex::default(),
        has_answered: AtomicBool::new(false),
    }));
    connection.endpoint(url.clone()).map_err(|error| wrong(&error))?;

    let retry = match retries {
        // The pauses are random, so the usual ten retries may be over in two seconds.
        Retries::Patient => RetryConfig { max_retries: 100, ..RetryConfig::default() },
        Retries::Few => RetryConfig { max_retries: 2, retry_timeout: SILENCE_MAX, ..RetryConfig::default() },
    };
    builder
        .with_bucket_name(bucket)
        .with_region(region)
        .with_endpoint(url)
        // A bucket with Object Lock takes no file without one.
        .with_checksum_algorithm(Checksum::SHA256)
        .with_retry(retry)
        .with_http_connector(connection)
        .build()
        .map_err(|error| wrong(&error))
}

fn with_credentials(
    mut builder: AmazonS3Builder,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<AmazonS3Builder, Error> {
    let is_given =
        |(needed, settings): &&Source| settings[..*needed].iter().all(|(name, _)| variable(name).is_some());
    if let Some((_, settings)) = SOURCES.iter().find(is_given) {
        for (name, setting) in *settings {
            if let Some(value) = variable(name) {
                builder = builder.with_config(*setting, value);
            }
        }
        return Ok(builder);
    }

    if !variable("AWS_EC2_METADATA_DISABLED").is_some_and(|text| text.eq_ignore_ascii_case("false")) {
        return Err(Error::Settings(
            "S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or those of a role. For the role of \
             an EC2 instance, set AWS_EC2_METADATA_DISABLED=false"
                .to_owned(),
        ));
    }
    Ok(match variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        Some(url) => builder.with_metadata_endpoint(url.trim_end_matches('/')),
        None => builder,
    })
}

#[derive(Clone)]
struct Connection(Arc<Servers>);

/// That of the bucket, and that of the credentials.
struct Servers {
    trust: Trust,
    /// By their origins.
    known: Mutex<HashMap<String, Endpoint>>,
    has_answered: AtomicBool,
}

impl Connection {
    fn endpoint(&self, url: String) -> Result<Endpoint, ConfigError> {
        let mut known = self.0.known.lock();
        if let Some(endpoint) = known.get(&url) {
            return Ok(endpoint.clone());
        }
        let endpoint =
            Endpoint::new(Options { url: url.clone(), trust: self.0.trust.clone(), ..Options::default() })?
                .use_environment_proxy();
        known.insert(url, endpoint.clone());
        Ok(endpoint)
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let uri = request.uri();
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let endpoint = self.endpoint(format!("{}://{authority}", uri.scheme_str().unwrap_or_default()));
        let endpoint = endpoint.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;

        // If no server has ever answered, the address is probably wrong. `Unknown` is not tried again.
        let has_answered = self.0.has_answered.load(Ordering::Relaxed);
        let kind = |kind| if has_answered { kind } else { HttpErrorKind::Unknown };
        let late =
            |_| HttpError::new_boxed(kind(HttpErrorKind::Timeout), "the server does not answer".into());

        let upload = Duration::from_secs((request.body().content_length() / BYTES_PER_S_MIN) as u64);
        let request = request.map(|body| body.map_err(BoxError::from).boxed_unsync());
        let answer = timeout(SILENCE_MAX + upload, endpoint.send(request)).await.map_err(late)?;
        let answer = answer.map_err(|error| match error {
            outbound::Error::Broken { .. } => HttpError::new(HttpErrorKind::Request, error),
            _ => HttpError::new(kind(HttpErrorKind::Request), error),
        });
        let (parts, mut body) = answer?.into_parts();
        self.0.has_answered.store(true, Ordering::Relaxed);

        let mut bytes = Vec::new();
        while let Some(frame) = timeout(SILENCE_MAX, body.frame()).await.map_err(late)? {
            let frame = frame.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?;
            bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| &data[..]));
        }
        let body = Full::new(bytes::Bytes::from(bytes)).map_err(|never| match never {});
        Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(body)))
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Connection")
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
        Box::pin(self.send(request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_not_opened_without_credentials() {
        for given in [
            "",
            "AWS_ACCESS_KEY_ID",
            "AWS_ROLE_ARN",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            "AWS_EC2_METADATA_DISABLED",
        ] {
            let error = open("b", Retries::Few, |name| (name == given).then(|| "x".to_owned())).unwrap_err();
            assert!(error.to_string().starts_with("S3 needs the variables AWS_ACCESS_KEY_ID and"), "{error}");
        }
    }
}
