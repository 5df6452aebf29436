//! The identity of each controller: the service account in `kube-system` that kube-controller-manager gives it.
//!
//! Invariant: no controller needs more than upstream's role `system:controller:ACCOUNT`, so they also run beside a
//! kube-apiserver. The Lease, the watches and the events use the client that the controllers were started with.

use std::sync::Arc;
use std::time::Duration;

use kubeclient::{Client, Error, ListOptions, ServiceAccounts};
use reconciler::Kind;
use tracing::warn;

use crate::auth::service_account_token;
use crate::workloads::replica_set;

const NAMESPACE: &str = "kube-system";
/// Attempts to use a service account while the server answers other requests, and the pause between attempts.
const PROBES_MAX: u32 = 5;
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// Accounts whose name is not that of their controller. Source: upstream's `cmd/kube-controller-manager/app`.
const ACCOUNTS: &[(&str, &str)] = &[
    ("bootstrap-signer-controller", "bootstrap-signer"),
    ("certificatesigningrequest-approving-controller", "certificate-controller"),
    ("certificatesigningrequest-cleaner-controller", "certificate-controller"),
    ("certificatesigningrequest-signing-controller", "certificate-controller"),
    ("daemonset-controller", "daemon-set-controller"),
    ("endpoints-controller", "endpoint-controller"),
    ("endpointslice-mirroring-controller", "endpointslicemirroring-controller"),
    ("garbage-collector-controller", "generic-garbage-collector"),
    ("horizontal-pod-autoscaler-controller", "horizontal-pod-autoscaler"),
    (
        "kube-apiserver-serving-clustertrustbundle-publisher-controller",
        "kube-apiserver-serving-clustertrustbundle-publisher",
    ),
    ("legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner"),
    ("node-ipam-controller", "node-controller"),
    ("node-lifecycle-controller", "node-controller"),
    ("persistentvolume-attach-detach-controller", "attachdetach-controller"),
    ("persistentvolume-binder-controller", "persistent-volume-binder"),
    ("persistentvolume-expander-controller", "expand-controller"),
    ("persistentvolume-protection-controller", "pv-protection-controller"),
    ("persistentvolumeclaim-protection-controller", "pvc-protection-controller"),
    ("pod-garbage-collector-controller", "pod-garbage-collector"),
    ("podcertificaterequest-cleaner-controller", "podcertificaterequestcleaner"),
    ("replicationcontroller-controller", "replication-controller"),
    ("resourceclaim-controller", "resource-claim-controller"),
    ("root-ca-certificate-publisher-controller", "root-ca-cert-publisher"),
    ("service-cidr-controller", "service-cidrs-controller"),
    ("service-lb-controller", "service-controller"),
    ("serviceaccount-controller", "service-account-controller"),
    ("taint-eviction-controller", "node-controller"),
    ("token-cleaner-controller", "token-cleaner"),
];

/// Returns the client for the name of a service account in `kube-system`.
pub type ClientOfAccount = Arc<dyn Fn(&str) -> Client + Send + Sync>;

/// As whom the controllers write.
#[derive(Clone, Default)]
pub enum Identities {
    /// `ServiceAccounts` if the API server issues and accepts their tokens, otherwise `Shared`.
    #[default]
    Detect,
    /// Each controller uses tokens of its service account.
    ServiceAccounts,
    /// All controllers use the client that they were started with.
    Shared,
    /// Each controller acts as its service account without a token, for an API server in this process.
    Local(ClientOfAccount),
}

/// The clients of one engine.
pub(crate) struct Clients {
    pub(crate) shared: Client,
    of_account: Option<ClientOfAccount>,
}

/// `None` for the controller of tokens, which upstream runs with the manager's own identity.
pub(crate) fn account(controller: &str) -> Option<&str> {
    if controller == service_account_token::NAME {
        return None;
    }
    Some(ACCOUNTS.iter().find(|(name, _)| *name == controller).map_or(controller, |(_, account)| account))
}

impl Identities {
    /// With `Detect`, this waits while the API server does not answer.
    pub(crate) async fn clients(&self, shared: Client) -> Clients {
        let of_account = match self {
            Identities::Shared => None,
            Identities::Local(of_account) => Some(of_account.clone()),
            Identities::ServiceAccounts => Some(with_tokens(&shared)),
            Identities::Detect => {
                let of_account = with_tokens(&shared);
                let probed = probe(&shared, &of_account(replica_set::REPLICA_SETS.name)).await;
                let fall_back = |error: &Error| {
                    warn!(%error, "failed to use service accounts; all controllers share one identity, which needs their permissions");
                };
                probed.inspect_err(fall_back).ok().map(|()| of_account)
            }
        };
        Clients { shared, of_account }
    }
}

fn with_tokens(client: &Client) -> ClientOfAccount {
    let accounts = ServiceAccounts::new(client, NAMESPACE);
    Arc::new(move |name| accounts.client(name))
}

/// Makes a request that the role of the ReplicaSet controller allows.
async fn probe(shared: &Client, of_account: &Client) -> Result<(), Error> {
    let mut failures = 0;
    loop {
        let Err(error) = list_one(of_account).await else { return Ok(()) };
        // An outage says nothing about service accounts.
        if !list_one(shared).await.is_err_and(|error| error.is_transient()) {
            failures += 1;
        }
        if failures >= PROBES_MAX {
            return Err(error);
        }
        tokio::time::sleep(PROBE_PAUSE).await;
    }
}

async fn list_one(client: &Client) -> Result<(), Error> {
    let one = ListOptions { limit: 1, ..ListOptions::default() };
    Kind::ReplicaSet.api_in(client, NAMESPACE).list(&one).await.map(drop)
}

impl Clients {
    pub(crate) fn of(&self, controller: &str) -> Client {
        match self.of_account.as_ref().zip(account(controller)) {
            Some((of_account, account)) => of_account(account).without_warnings(),
            None => self.shared.clone(),
        }
    }
}

impl std::fmt::Debug for Identities {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Identities::Detect => "Detect",
            Identities::ServiceAccounts => "ServiceAccounts",
            Identities::Shared => "Shared",
            Identities::Local(_) => "Local",
        })
    }
}
