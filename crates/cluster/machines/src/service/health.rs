//! What only a member can find out for `binnacle doctor`: its clock, disk and certificates, and its way to webhooks.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::admissionregistrationv1::{ValidatingWebhook, ValidatingWebhookConfiguration};
use apimachinery::views::corev1::{Service, ServiceType};
use apimachinery::views::discoveryv1::EndpointSlice;
use apiserver::ApiServer;
use futures_util::future::join_all;
use kubeclient::{Client, ListOptions};
use pki::rotation::{Key, Phase};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::holdings::Holdings;

const SYNCS: usize = 5;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// For all webhooks. Without a leader they cannot be listed.
const WEBHOOKS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// Wall clock when the request arrived, and when it was answered.
    pub began_ms: i64,
    pub ended_ms: i64,
    /// `None` from an older release.
    pub holdings: Option<Holdings>,
    pub data_dir: String,
    pub free_bytes: u64,
    /// The median of a few small writes.
    pub sync_ms: u64,
    /// Why a write fails.
    pub disk_error: Option<String>,
    /// `None` if the member has no target.
    pub backup: Option<Backup>,
    pub certificates: Vec<Certificate>,
    /// Those that are under way.
    pub rotations: Vec<(Key, Phase)>,
    /// `None` if they could not be listed.
    pub webhooks: Option<Vec<Webhook>>,
    pub manifest_errors: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    pub file: String,
    pub ends_s: i64,
    pub is_ca: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backup {
    pub age_s: u64,
    /// 0 until the member has seen a state that can be restored.
    pub revision: i64,
    /// When the last gap ended.
    pub gap: Option<String>,
    pub error: Option<String>,
    /// Of the last trial restore that matched the store.
    pub verified_age_s: Option<u64>,
    pub deletion_error: Option<String>,
}

impl Backup {
    /// `None` if the member has no target.
    pub fn of(past: &store::past::Past) -> Option<Backup> {
        let (status, assurance) = (past.backup_status()?, past.backup_assurance());
        let verified_age_ms = jiff::Timestamp::now().as_millisecond().abs_diff(assurance.verified_ms);
        let gap = backup::Moment { revision: 0, time_ms: status.gap_ms }.time();
        Some(Backup {
            age_s: status.age().as_secs(),
            revision: status.revision,
            gap,
            error: status.error.or(status.upkeep_error),
            verified_age_s: (assurance.verified_ms != 0).then_some(verified_age_ms / 1000),
            deletion_error: assurance.deletion_error,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub struct Webhook {
    /// As kubectl takes it: `validatingwebhookconfigurations/NAME`.
    pub configuration: String,
    pub name: String,
    pub error: Option<String>,
    /// Whether requests fail while the webhook is down. An older release does not say.
    #[serde(default, rename = "blocksRequests")]
    pub blocks_requests: bool,
}

pub async fn report(member: &super::Service, client: &Client, server: &ApiServer) -> Result<Value> {
    let pki = &member.pki;
    let data_dir = &member.setup.data_dir;
    let now_ms = || jiff::Timestamp::now().as_millisecond();
    let (began_ms, dir) = (now_ms(), data_dir.to_owned());
    let synced = tokio::task::spawn_blocking(move || sync_time(&dir)).await?;
    let space = rustix::fs::statvfs(data_dir)?;
    let mut rotations = Vec::new();
    for key in Key::ALL {
        rotations.push((key, pki.rotation(key)?.phase));
    }
    rotations.retain(|(_, phase)| *phase != Phase::Done);

    let (holdings, webhooks) =
        tokio::join!(Holdings::of(member), timeout(WEBHOOKS_TIMEOUT, webhooks(client, server)));
    let report = Report {
        began_ms,
        holdings: Some(holdings?),
        data_dir: data_dir.display().to_string(),
        free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
        sync_ms: synced.as_ref().map_or(0, |time| time.as_millis().try_into().unwrap_or(u64::MAX)),
        disk_error: synced.err().map(|error| error.to_string()),
        backup: Backup::of(&member.roster.past),
        certificates: certificates(&member.setup.name, pki.dir()),
        rotations,
        webhooks: webhooks.ok().and_then(Result::ok),
        manifest_errors: member.manifest_errors.borrow().clone(),
        ended_ms: now_ms(),
    };
    Ok(serde_json::to_value(report)?)
}

fn sync_time(dir: &Path) -> std::io::Result<Duration> {
    let mut file = tempfile::tempfile_in(dir)?;
    let mut times = Vec::new();
    for _ in 0..SYNCS {
        let began = Instant::now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times[SYNCS / 2])
}

fn certificates(member: &str, pki_dir: &Path) -> Vec<Certificate> {
    let read = |name: &str| {
        let path = pki_dir.join(format!("{name}.crt"));
        let chain = certificates::certificates(&std::fs::read(&path).ok()?).ok()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let ends_s = parsed.validity().not_after.timestamp();
        Some(Certificate { file: path.display().to_string(), ends_s, is_ca: parsed.is_ca() })
    };
    let own = format!("apiserver-{member}");
    let (to_kubelets, to_servers) = (format!("{own}-kubelet-client"), format!("front-proxy/{own}-client"));
    let names = [
        "root",
        "ca",
        "front-proxy/ca",
        "store/ca",
        "store/member",
        "admin",
        &own,
        &to_kubelets,
        &to_servers,
    ];
    names.into_iter().filter_map(read).collect()
}

async fn webhooks(client: &Client, server: &ApiServer) -> Result<Vec<Webhook>> {
    let mut configurations = Vec::new();
    for plural in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
        let listed =
            client.api("admissionregistration.k8s.io", "v1", plural).list(&ListOptions::default()).await?;
        configurations.extend(
            listed.items.into_iter().map(|item| (format!("{plural}/{}", meta::of(&item).name()), item)),
        );
    }
    let mut checks = Vec::new();
    for (configuration, object) in &configurations {
        // Both kinds say in the same fields where a webhook is.
        for webhook in ValidatingWebhookConfiguration::of(object).webhooks().iter() {
            let config = webhook.client_config().json();
            if server.bypasses_webhook(config) && server.find_webhook_route(config).is_none() {
                continue;
            }
            checks.push(async move {
                let blocks_requests =
                    webhook.failure_policy() != Some("Ignore") && !webhook.rules().is_empty();
                let error = reach(client, server, webhook).await.err().map(|error| format!("{error:#}"));
                Webhook {
                    configuration: configuration.clone(),
                    name: webhook.name().to_owned(),
                    error,
                    blocks_requests,
                }
            });
        }
    }
    Ok(join_all(checks).await)
}

async fn reach(client: &Client, server: &ApiServer, webhook: ValidatingWebhook<'_>) -> Result<()> {
    let routed = server.find_webhook_route(webhook.client_config().json());
    let (host, port) = match (routed, webhook.client_config().url()) {
        (Some(address), _) => (address.ip().to_string(), address.port()),
        (None, Some(url)) => {
            let uri: http::Uri = url.parse()?;
            (
                uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned(),
                uri.port_u16().unwrap_or(443),
            )
        }
        (None, None) => {
            let service = webhook.client_config().service();
            endpoint(client, service.namespace(), service.name(), service.port().unwrap_or(443)).await?
        }
    };
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect((host.as_str(), port))).await;
    connected
        .context("no answer")
        .and_then(|stream| Ok(stream?))
        .with_context(|| format!("{host}:{port}"))?;

    // An expired certificate or a frozen server blocks requests just as a closed port does.
    let probed = timeout(CONNECT_TIMEOUT, server.probe_webhook(webhook.client_config().json())).await;
    probed
        .context("no answer")
        .and_then(|result| result.map_err(anyhow::Error::msg))
        .with_context(|| format!("{host}:{port}"))
}

/// A ready endpoint behind a port of a Service.
async fn endpoint(client: &Client, namespace: &str, name: &str, port: i64) -> Result<(String, u16)> {
    let service = client.api("", "v1", "services").namespace(namespace).get(name).await?;
    let spec = Service::of(&service).spec();
    if spec.type_enum() == ServiceType::ExternalName {
        return Ok((spec.external_name().to_owned(), port.try_into()?));
    }
    let named = spec.ports().iter().find(|known| known.port() == port);
    let port_name =
        named.with_context(|| format!("the Service {namespace}/{name} has no port {port}"))?.name();
    let of_service = ListOptions {
        label_selector: format!("kubernetes.io/service-name={name}"),
        ..ListOptions::default()
    };
    let slices =
        client.api("discovery.k8s.io", "v1", "endpointslices").namespace(namespace).list(&of_service).await?;
    let ready = slices.items.iter().map(EndpointSlice::of).find_map(|slice| {
        let port =
            slice.ports().iter().find(|known| known.name().unwrap_or_default() == port_name)?.port()?;
        let ready = slice.endpoints().iter().find(|endpoint| endpoint.conditions().ready() != Some(false))?;
        Some((ready.addresses().first()?.to_owned(), port.try_into().ok()?))
    });
    ready.with_context(|| format!("the Service {namespace}/{name} has no ready endpoint"))
}
