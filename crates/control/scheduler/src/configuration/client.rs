//! `clientConnection` and `extenders`: the servers that the scheduler calls.

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubeclient::{Client, Endpoint, Transport};

use super::RequestRate;
use super::section::{ConfigurationError, Section};
use crate::extender::Extender;

const EXTENDER_TIMEOUT: Duration = Duration::from_secs(5);
/// Source: the defaults of `clientConnection` of kube-scheduler.
const PER_SECOND: f64 = 50.0;
const BURST: f64 = 100.0;

type Connection = (Option<PathBuf>, Option<RequestRate>);

pub(super) fn connection(file: &Section<'_>) -> Result<Connection, ConfigurationError> {
    let Some(section) = file.section("clientConnection")? else { return Ok((None, None)) };
    for name in ["contentType", "acceptContentTypes"] {
        let text = section.text(name)?.unwrap_or_default();
        if !text.is_empty() && text != "application/json" {
            return Err(section.not_built(name, "only application/json is spoken"));
        }
    }
    let kubeconfig = section.text("kubeconfig")?.filter(|path| !path.is_empty()).map(PathBuf::from);
    let per_second = section.get("qps").map(|_| section.float("qps")).transpose()?;
    let burst = section.number::<u32>("burst")?.map(f64::from);
    let rate = match (per_second, burst) {
        (None, None) => None,
        (Some(per_second), _) if per_second < 0.0 => None, // no limit, as in client-go
        (per_second, burst) => {
            let positive =
                |given: Option<f64>, default: f64| given.filter(|given| *given > 0.0).unwrap_or(default);
            Some(RequestRate { per_second: positive(per_second, PER_SECOND), burst: positive(burst, BURST) })
        }
    };
    section.finish()?;
    Ok((kubeconfig, rate))
}

/// The extenders, and the resources that only they check.
pub(super) fn extenders(file: &Section<'_>) -> Result<(Vec<Extender>, Vec<String>), ConfigurationError> {
    let (mut extenders, mut unchecked): (Vec<Extender>, Vec<String>) = (Vec::new(), Vec::new());
    for section in file.sections("extenders")? {
        let url = section.text("urlPrefix")?.ok_or_else(|| section.required("urlPrefix", ""))?;
        let (server, path) =
            split(url).ok_or_else(|| section.invalid("urlPrefix", "must be an http or https URL"))?;
        let verb =
            |name: &str| section.text(name).map(|verb| verb.unwrap_or_default().trim_matches('/').to_owned());
        let prioritize_verb = verb("prioritizeVerb")?;
        let weight = section.number::<u32>("weight")?.map_or(0, i64::from);
        if !prioritize_verb.is_empty() && weight == 0 {
            return Err(section.invalid("weight", "must have a positive weight applied to it"));
        }
        let mut resources = Vec::new();
        for resource in section.sections("managedResources")? {
            let name = resource.text("name")?.ok_or_else(|| resource.required("name", ""))?.to_owned();
            if resource.flag("ignoredByScheduler")? == Some(true) {
                unchecked.push(name.clone());
            }
            resource.finish()?;
            resources.push(name);
        }
        let endpoint = Endpoint { servers: vec![server.to_owned()], ..tls(&section)? };
        let transport = Transport::connect(endpoint);
        let transport = transport.map_err(|error| section.invalid("urlPrefix", &error.to_string()))?;
        let timeout = section.duration("httpTimeout")?.filter(|timeout| !timeout.is_zero());
        extenders.push(Extender {
            url: url.to_owned(),
            path: path.to_owned(),
            client: Client::new(transport, crate::agent::USER_AGENT)
                .with_timeout(timeout.unwrap_or(EXTENDER_TIMEOUT)),
            filter_verb: verb("filterVerb")?,
            prioritize_verb,
            preempt_verb: verb("preemptVerb")?,
            bind_verb: verb("bindVerb")?,
            weight,
            node_cache_capable: section.flag("nodeCacheCapable")?.unwrap_or(false),
            resources,
            ignorable: section.flag("ignorable")?.unwrap_or(false),
        });
        section.finish()?;
    }
    let binders = extenders.iter().filter(|extender| !extender.bind_verb.is_empty()).count();
    if binders > 1 {
        let why =
            format!("found {binders} extenders implementing bind, only one extender can implement bind");
        return Err(ConfigurationError::new(format!("extenders: {why}")));
    }
    Ok((extenders, unchecked))
}

/// Scheme and authority, and the path without a slash at its end.
fn split(url: &str) -> Option<(&str, &str)> {
    let after_scheme = ["http://", "https://"]
        .iter()
        .find_map(|scheme| Some(scheme.len()).filter(|_| url.starts_with(scheme)))?;
    let authority_end = url[after_scheme..].find('/').map_or(url.len(), |slash| after_scheme + slash);
    (authority_end > after_scheme)
        .then(|| (&url[..authority_end], url[authority_end..].trim_end_matches('/')))
}

fn tls(extender: &Section<'_>) -> Result<Endpoint, ConfigurationError> {
    let secure = extender.flag("enableHTTPS")?.unwrap_or(false);
    let Some(section) = extender.section("tlsConfig")? else {
        // Upstream checks no certificate if it has no CA to check it with.
        return Ok(Endpoint { insecure_skip_tls_verify: secure, ..Endpoint::default() });
    };
    // Data takes precedence over the file.
    let pem = |name: &str| -> Result<Option<Vec<u8>>, ConfigurationError> {
        let (data, file) = (format!("{name}Data"), format!("{name}File"));
        let path = section.text(&file)?.filter(|path| !path.is_empty());
        match section.text(&data)?.filter(|data| !data.is_empty()) {
            Some(text) => {
                STANDARD.decode(text).map(Some).map_err(|_| section.invalid(&data, "must be base64"))
            }
            None => path
                .map(|path| std::fs::read(path).map_err(|error| section.invalid(&file, &error.to_string())))
                .transpose(),
        }
    };
    let ca_pem = pem("ca")?;
    let endpoint = Endpoint {
        insecure_skip_tls_verify: section.flag("insecure")?.unwrap_or(false) || (secure && ca_pem.is_none()),
        ca_pem,
        client_identity_pem: pem("cert")?.zip(pem("key")?),
        tls_server_name: section.text("serverName")?.filter(|name| !name.is_empty()).map(str::to_owned),
        ..Endpoint::default()
    };
    section.finish()?;
    Ok(endpoint)
}
