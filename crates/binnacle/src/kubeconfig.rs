//! Which kubeconfig a command uses when `--kubeconfig` is not given, and which servers.

use std::path::{Path, PathBuf};

use kubeclient::{Endpoint, KubeConfig, KubeConfigError};

/// The kubeconfig that `binnacle up` writes, if it was started in the current folder.
const OF_UP: &str = "binnacle-data/admin.kubeconfig";

/// The given file, else those in `KUBECONFIG`, else that of `binnacle up`, else `~/.kube/config`.
pub(crate) fn find(given: Option<&Path>) -> Result<KubeConfig, KubeConfigError> {
    let of_up = PathBuf::from(OF_UP);
    let uses_default = given.is_none() && std::env::var_os("KUBECONFIG").is_none() && of_up.exists();
    KubeConfig::find(if uses_default { Some(&of_up) } else { given })
}

/// The server of the context. Without one: that of the current context, and then the other members.
pub(crate) fn endpoint(config: &KubeConfig, context: Option<&str>) -> Result<Endpoint, KubeConfigError> {
    let endpoint = config.endpoint(context)?;
    // Different clusters can share a public CA and a user's token, but not the CA of a client certificate.
    let has_members = context.is_none() && endpoint.client_identity_pem.is_some();
    Ok(if has_members { config.endpoint_all().unwrap_or(endpoint) } else { endpoint })
}
