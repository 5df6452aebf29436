//! The certificates of a member and of its administrator, and their renewal.
//!
//! Store and API server read the files again when they change. Not here: how they are made and checked (pki.rs).

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use kubeclient::{Cluster, Credentials, KubeConfig};
use machines::network::Advertised;
use pki::{Identity, KeyPairFiles, Pki};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::Plan;

/// The common name of the certificate that the API server shows to aggregated ones.
pub(super) const FRONT_PROXY: &str = "front-proxy-client";
const SERVICE_NAMES: [&str; 4] =
    ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"];
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
const CHECK_PERIOD: Duration = Duration::from_secs(60);
const CLOCK_PERIOD: Duration = Duration::from_secs(2);

pub(super) struct Certificates {
    /// The CAs of clients.
    pub(super) authority: PathBuf,
    /// Whose tokens are accepted.
    pub(super) service_account_keys: PathBuf,
    pub(super) server: KeyPairFiles,
    /// For the logs and sessions of pods on kubelets that have joined.
    pub(super) to_kubelets: KeyPairFiles,
    /// For aggregated API servers, with the CA by which they verify it.
    pub(super) front_proxy: (PathBuf, KeyPairFiles),
    /// With the store's CA; `None` if the store listens on loopback.
    pub(super) store: Option<(PathBuf, KeyPairFiles)>,
}

/// Keeps the certificates that are still good.
pub(super) fn issue_all(plan: &Plan, pki: &Pki) -> Result<Certificates> {
    let client = |pki: &Pki, file: &str, common_name: &str, organizations: &[&str]| {
        let file = &format!("apiserver-{}-{file}", plan.name);
        pki.issue(&Identity { file, common_name, organizations, dns_names: &[], addresses: &[] })
    };
    let front_proxy = pki.front_proxy()?;
    Ok(Certificates {
        authority: pki.trusted()?,
        service_account_keys: pki.trusted_service_account_keys()?,
        server: issue_server(plan, pki)?,
        to_kubelets: client(pki, "kubelet-client", "kube-apiserver-kubelet-client", &["system:masters"])?,
        front_proxy: (front_proxy.trusted()?, client(&front_proxy, "client", FRONT_PROXY, &[])?),
        store: plan
            .advertised
            .as_ref()
            .map(|advertised| issue_store(&plan.name, advertised, Some(plan.store.ip()), pki))
            .transpose()?,
    })
}

/// Runs until `stop`.
pub(super) async fn renew(
    plan: watch::Receiver<Arc<Plan>>,
    pki: Arc<Pki>,
    stop: CancellationToken,
) -> Result<()> {
    stop.run_until_cancelled(keep_valid(|| plan.borrow().clone(), &pki)).await;
    Ok(())
}

/// Counts by the wall clock, so that a corrected clock soon replaces the certificates that a wrong one has issued.
pub(super) async fn keep_valid(plan: impl Fn() -> Arc<Plan>, pki: &Pki) -> Infallible {
    let mut checked = SystemTime::now();
    loop {
        tokio::time::sleep(CLOCK_PERIOD).await;
        if checked.elapsed().is_ok_and(|elapsed| elapsed < CHECK_PERIOD) {
            continue;
        }

        checked = SystemTime::now();
        if let Err(error) = issue_all(&plan(), pki) {
            warn!(error = format!("{error:#}"), "failed to renew the certificates, retrying");
        }
    }
}

fn issue_server(plan: &Plan, pki: &Pki) -> Result<KeyPairFiles> {
    let mut names: Vec<String> = ["localhost"].into_iter().chain(SERVICE_NAMES).map(str::to_owned).collect();
    names.extend(plan.advertised_name());
    let mut addresses = LOOPBACK.to_vec();
    addresses.extend(plan.advertised.as_ref().map(|advertised| advertised.address));
    // The Service `kubernetes` keeps its address if the order of the families changes.
    addresses.extend(plan.service_ranges.all().iter().map(|range| range.address(1)));
    addresses.extend(plan.service_address);
    if !plan.api.ip().is_loopback() {
        names.extend(machine_name()); // other machines may connect by host name
    }
    if !plan.api.ip().is_unspecified() {
        addresses.push(plan.api.ip());
    }
    for name in &plan.server_names {
        match name.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(name.clone()),
        }
    }
    addresses.sort_unstable();
    addresses.dedup();
    pki.issue(&Identity {
        file: &format!("apiserver-{}", plan.name),
        common_name: "kube-apiserver",
        organizations: &[],
        dns_names: &names,
        addresses: &addresses,
    })
}

/// One certificate serves clients and peers, and is shown to other members.
pub(crate) fn issue_store(
    name: &str,
    advertised: &Advertised,
    listening: Option<IpAddr>,
    pki: &Pki,
) -> Result<(PathBuf, KeyPairFiles)> {
    let listening = listening.filter(|address| !address.is_unspecified());
    let addresses: Vec<IpAddr> = LOOPBACK.into_iter().chain([advertised.address]).chain(listening).collect();
    let names: Vec<String> = ["localhost".to_owned()].into_iter().chain(advertised.host.name()).collect();

    let pki = pki.store()?;
    let files = pki.issue(&Identity {
        file: "member",
        common_name: name,
        organizations: &[],
        dns_names: &names,
        addresses: &addresses,
    })?;
    Ok((pki.trusted()?, files))
}

pub(super) fn machine_name() -> Option<String> {
    let name = platform::host_name();
    rustls::pki_types::DnsName::try_from(name.as_str()).is_ok().then_some(name)
}

/// The administrator's certificate, in the group `system:masters`.
pub(crate) fn issue_admin(pki: &Pki) -> Result<KeyPairFiles> {
    pki.issue(&Identity {
        file: "admin",
        common_name: "admin",
        organizations: &["system:masters"],
        dns_names: &[],
        addresses: &[],
    })
}

/// Writes the administrator's kubeconfig with a context per server (name, URL), and another one whose names are
/// the cluster's own, so that it can be merged with others. The first server's is `cluster`, and is current.
pub(crate) fn write_kubeconfig(
    path: &Path,
    cluster: &str,
    servers: &[(&str, String)],
    pki: &Pki,
    admin: &KeyPairFiles,
) -> Result<()> {
    let read = |path: &Path| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    let key = read(&admin.key)?;
    let key = pki::as_sec1(&key).unwrap_or(key);
    let credentials = Credentials::certificate(&read(&admin.certificate)?, &key);
    let authority = read(&pki.trusted()?)?;
    let mut kubeconfig = KubeConfig::default();
    for (name, url) in servers {
        kubeconfig.add_context_for(name, Cluster::embedded(url, &authority), "admin", credentials.clone());
    }
    for (position, (name, url)) in servers.iter().enumerate() {
        let name = if position == 0 { cluster.to_owned() } else { format!("{cluster}-{name}") };
        let user = format!("{cluster}-admin");
        kubeconfig.add_context_for(&name, Cluster::embedded(url, &authority), &user, credentials.clone());
    }
    cluster.clone_into(&mut kubeconfig.current_context);
    pki.durability().write(path, kubeconfig.to_yaml().as_bytes(), 0o600)
}
