//! The settings of a member, and those of its store and API server that follow from them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use apimachinery::cidr::ServiceRanges;
use machines::agreed::{Agreed, UP};
use machines::network::Advertised;
use machines::nodes;
use pki::{KeyPairFiles, Pki};
use terminal::reachable;

use super::certificates::{Certificates, FRONT_PROXY, machine_name};
use crate::config_file::Parts;
use crate::rehearse::Rehearsal;

/// At most about 20 MB: the current log and a few older, compressed ones.
const AUDIT_ROTATION: apiserver::AuditRotation =
    apiserver::AuditRotation { size_mb_max: 10, age_days_max: 0, backups_max: 5, compress: true };

/// etcd's default of 2 GiB does not hold the largest cluster that Kubernetes supports.
const QUOTA_BYTES: i64 = 8 << 30;
/// At rest only Leases are written, and each sync of the state file costs a dozen pages: with one each second,
/// gigabytes a day, which wear a memory card out. The log has every write meanwhile.
const STATE_SYNC_INTERVAL: Duration = Duration::from_secs(60);
const SERVICE_ACCOUNT_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// So that machines can join at the same time, and one that has failed to does not block the others.
const LEARNERS_MAX: usize = 7;

#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) api: SocketAddr,
    pub(crate) store: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// The address at which other machines reach those three. With it, the store requires TLS.
    pub(crate) advertised: Option<Advertised>,
    /// Name and peer URL of each member. Empty: this one alone.
    pub(crate) initial_cluster: Vec<(String, String)>,
    /// Whether the cluster exists, so that this member must not found it.
    pub(crate) has_joined: bool,
    /// Whether the running store has no other member. `Live` sets it.
    pub(crate) is_only_member: bool,
    pub(crate) simulated_nodes: u32,
    pub(crate) service_ranges: ServiceRanges,
    /// The cluster IP of the Service `kubernetes`, once the store has been read.
    pub(crate) service_address: Option<std::net::IpAddr>,
    pub(crate) controllers: controllers::Selection,
    /// More names and addresses for the API server's certificate.
    pub(crate) server_names: Vec<String>,
    /// Whether writes are synced.
    pub(crate) is_durable: bool,
    pub(crate) backup: Option<backup::Settings>,
    /// Whether to make a key for Secrets. One that exists is always used.
    pub(crate) encrypts_secrets: bool,
    pub(crate) parts: Parts,
    pub(crate) rehearsal: Arc<Rehearsal>,
}

impl Plan {
    /// Whether this is the only member and no other can join. Then its earlier processes have all ended.
    pub(super) fn is_alone(&self) -> bool {
        self.initial_cluster.len() <= 1 && self.advertised.is_none()
    }

    /// Whether no other member competes for the Leases of scheduler and controllers. They renew them rarely then.
    pub(super) fn has_no_rivals(&self) -> bool {
        self.is_alone() || self.is_only_member
    }

    /// Of the settings on which members must agree, those of this member's own flags.
    pub(crate) fn given_settings(&self) -> Agreed {
        let mut given = self.parts.given.clone();
        given.set(UP, "service-cluster-ip-range", &self.service_ranges.to_string());
        given.set(UP, "emulated-version", &self.parts.release.to_string());
        given.set(UP, "controllers", &self.controllers.to_string());
        given.set(UP, "nodes", &self.simulated_nodes.to_string());
        given
    }

    /// Those, and the ones that it has inherited.
    pub(crate) fn settings_in_use(&self) -> Agreed {
        self.given_settings().or(&self.parts.inherited)
    }

    /// Without a `cluster-cidr`, only the nodes of `binnacle node` get a range.
    pub(crate) fn pod_ranges(&self) -> controllers::PodRanges {
        let given = self.parts.controllers.pod_ranges.clone();
        let settings = self.settings_in_use();
        let is_chosen =
            !given.all().is_empty() || settings.get("controllers.allocate-node-cidrs") == Some("false");

        let ranges = match nodes::POD_RANGE.parse::<controllers::PodRanges>() {
            Ok(usual) if !is_chosen => usual.only_for_label(nodes::LABEL),
            _ => given,
        };
        ranges.without(self.service_ranges.all())
    }

    pub(crate) fn api_url(&self) -> String {
        format!("https://{}", self.outside(reachable(self.api)))
    }

    pub(super) fn peer_url(&self) -> String {
        self.store_url_at(self.outside(self.peer))
    }

    /// For clients on this machine.
    pub(crate) fn own_store_url(&self) -> String {
        self.store_url_at(reachable(self.store))
    }

    pub(super) fn advertised_name(&self) -> Option<String> {
        self.advertised.as_ref()?.host.name()
    }

    fn outside(&self, listener: SocketAddr) -> String {
        match &self.advertised {
            Some(advertised) => advertised.host.with_port(listener.port()),
            None => listener.to_string(),
        }
    }

    fn store_url_at(&self, address: impl std::fmt::Display) -> String {
        format!("{}://{address}", if self.advertised.is_some() { "https" } else { "http" })
    }

    pub(super) fn store_config(&self, certificates: &Certificates) -> Result<store::Config> {
        let url = |address: SocketAddr| self.store_url_at(address).parse::<store::Url>();
        let tls = certificates.store.as_ref().map(|(authority, files)| store_tls(authority, files));
        let alone = [(self.name.clone(), self.peer_url())];
        let members = if self.initial_cluster.is_empty() { &alone[..] } else { &self.initial_cluster[..] };
        let members = members.iter().map(|(name, url)| Ok((name.clone(), url.parse()?)));
        let given = store_settings(&self.parts);
        Ok(store::Config {
            name: self.name.clone(),
            data_dir: self.data_dir.clone(),
            listen_client_urls: vec![url(self.store)?],
            advertise_client_urls: vec![self.store_url_at(self.outside(self.store)).parse()?],
            listen_peer_urls: vec![url(self.peer)?],
            initial_advertise_peer_urls: vec![self.peer_url().parse()?],
            initial_cluster: members.collect::<Result<_>>()?,
            initial_cluster_state: match self.has_joined {
                true => store::ClusterState::Existing,
                false => store::ClusterState::New,
            },
            client_tls: tls.clone(),
            peer_tls: tls,
            fsync: self.is_durable && given.fsync,
            allowed_hosts: self
                .server_names
                .iter()
                .cloned()
                .chain(machine_name())
                .chain(self.advertised_name())
                .collect(),
            // The store has no users, and holds every Secret.
            refuses_web_pages: true,
            ..given
        })
    }

    pub(super) fn apiserver_config(
        &self,
        pki: &Pki,
        certificates: &Certificates,
        log_dir: &Path,
    ) -> Result<apiserver::Config> {
        let Certificates { server, to_kubelets, front_proxy: (front_proxy_ca, to_servers), .. } =
            certificates;
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let mut config = apiserver::Config {
            bind_address: self.api.ip(),
            secure_port: self.api.port(),
            advertise_address: self.advertised.as_ref().map(|advertised| advertised.address),
            tls_cert_file: Some(server.certificate.clone()),
            tls_private_key_file: Some(server.key.clone()),
            tls_self_signed: false,
            client_ca_file: Some(certificates.authority.clone()),
            front_proxy: apiserver::FrontProxyConfig {
                client_ca_file: Some(front_proxy_ca.clone()),
                allowed_names: texts(&[FRONT_PROXY]),
                username_headers: texts(&["X-Remote-User"]),
                uid_headers: texts(&["X-Remote-Uid"]),
                group_headers: texts(&["X-Remote-Group"]),
                extra_header_prefixes: texts(&["X-Remote-Extra-"]),
            },
            proxy_client_cert_file: Some(to_servers.certificate.clone()),
            proxy_client_key_file: Some(to_servers.key.clone()),
            kubelet_client_certificate: Some(to_kubelets.certificate.clone()),
            kubelet_client_key: Some(to_kubelets.key.clone()),
            bootstrap_token_auth: true,
            service_cluster_ip_range: self.service_ranges.to_string(),
            service_account_signing_key_file: Some(pki.service_account_key()?),
            ..self.parts.apiserver.clone()
        };
        self.rehearsal.confine(&mut config);
        config.service_account_key_files.push(certificates.service_account_keys.clone());
        // Tokens of the usual issuer stay valid.
        config.service_account_issuers.push(SERVICE_ACCOUNT_ISSUER.to_owned());
        if !self.parts.has_apiserver_flag("kubelet-preferred-address-types") {
            // Names of nodes are often unknown to DNS.
            config.kubelet_preferred_address_types = texts(&["InternalIP", "ExternalIP", "Hostname"]);
        }
        if !self.parts.apiserver_flags.iter().any(|flag| flag.starts_with("audit-log-max")) {
            config.audit.rotation = AUDIT_ROTATION;
        }
        config.audit.log_path.get_or_insert_with(|| log_dir.join("audit.log"));
        config.audit.routine = config.audit.policy_file.is_some();
        // The controllers that the first and the last one rely on run in this process.
        let plugins = texts(&["ServiceAccount", "NodeRestriction", "TaintNodesByCondition"]).into_iter();
        config
            .enable_admission_plugins
            .extend(plugins.filter(|name| !config.disable_admission_plugins.contains(name)));
        if self.encrypts_secrets || pki.encryption_file().exists() {
            ensure!(
                config.encryption_file.is_none(),
                "encryption-provider-config cannot be used with --encrypt-secrets; copy the key in {} into it and delete that file",
                pki.encryption_file().display()
            );
            config.encryption_file = Some(pki.encryption_file());
        }
        Ok(config)
    }
}

/// Those of `--config`, with the defaults of a control plane.
pub(crate) fn store_settings(parts: &Parts) -> store::Config {
    let mut config = parts.store.clone();
    config.state_sync_interval = STATE_SYNC_INTERVAL;
    config.learners_max = config.learners_max.max(LEARNERS_MAX);
    if config.quota_backend_bytes == 0 {
        config.quota_backend_bytes = QUOTA_BYTES;
    }
    config
}

pub(crate) fn store_tls(authority: &Path, files: &KeyPairFiles) -> store::TlsFiles {
    store::TlsFiles {
        cert_file: files.certificate.clone(),
        key_file: files.key.clone(),
        trusted_ca_file: Some(authority.to_owned()),
        client_cert_auth: true,
        ..store::TlsFiles::default()
    }
}

/// A store without TLS that advertises the addresses at which it listens.
pub(crate) fn local_store(
    name: &str,
    data_dir: &Path,
    client: SocketAddr,
    peer: SocketAddr,
) -> store::Config {
    let (client, peer) = (vec![store::Url::http(client)], vec![store::Url::http(peer)]);
    store::Config {
        listen_client_urls: client.clone(),
        advertise_client_urls: client,
        listen_peer_urls: peer.clone(),
        initial_advertise_peer_urls: peer,
        // The store has no users.
        refuses_web_pages: true,
        ..store::Config::new(name, data_dir)
    }
}
