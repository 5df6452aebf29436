//! Which kubeconfig a command uses when `--kubeconfig` is not given, and which servers.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use kubeclient::{Endpoint, KubeConfig, KubeConfigError};
use machines::folder;
use terminal::printable;

/// In the folder of `up`.
pub(crate) const FILE: &str = "admin.kubeconfig";

/// The given file, else those in `KUBECONFIG`, else that of an `up` in the current folder, else `~/.kube/config`, else
/// that of the package's unit.
pub(crate) fn find(given: Option<&Path>) -> Result<KubeConfig, KubeConfigError> {
    if given.is_some() || std::env::var_os("KUBECONFIG").is_some() {
        return KubeConfig::find(given);
    }

    let has_own = std::env::home_dir().is_some_and(|home| home.join(".kube/config").exists());
    let of_member = of_this_machine().filter(|path| path.starts_with(folder::DEFAULT) || !has_own);
    KubeConfig::find(of_member.as_deref())
}

/// Like `find`, for a command that goes on to use the cluster. Names it on a terminal, and warns if kubectl would
/// use another one although the user has not chosen.
#[expect(clippy::print_stderr, reason = "standard output is the command's answer")]
pub(crate) fn choose(given: Option<&Path>, context: Option<&str>) -> Result<KubeConfig, KubeConfigError> {
    let config = find(given)?;
    let chosen = config.endpoint(context)?;
    let name = context.unwrap_or(&config.current_context);
    if std::io::stderr().is_terminal() {
        eprintln!("{}", printable(&format!("cluster: {name} ({})", chosen.servers.join(", "))));
    }

    if given.is_none()
        && context.is_none()
        && let Ok(of_kubectl) = KubeConfig::find(None)
        && !of_kubectl.current_context.is_empty()
        && !of_kubectl
            .endpoint(None)
            .is_ok_and(|other| (other.servers, other.ca_pem) == (chosen.servers, chosen.ca_pem))
    {
        let warning = format!(
            "warning: kubectl's current context is another one, {}; --kubeconfig ~/.kube/config chooses that",
            of_kubectl.current_context
        );
        eprintln!("{}", printable(&warning));
    }
    Ok(config)
}

/// A file that this account may not look at counts, so that the error says so.
pub(crate) fn of_this_machine() -> Option<PathBuf> {
    let of_up = Path::new(folder::DEFAULT).join(FILE);
    let packaged = Path::new(folder::PACKAGED).join(FILE);
    if of_up.exists() { Some(of_up) } else { packaged.try_exists().unwrap_or(true).then_some(packaged) }
}

/// The server of the context. Without one: that of the current context, and then the other members.
pub(crate) fn endpoint(config: &KubeConfig, context: Option<&str>) -> Result<Endpoint, KubeConfigError> {
    let endpoint = config.endpoint(context)?;
    // Different clusters can share a public CA and a user's token, but not the CA of a client certificate.
    let has_members = context.is_none() && endpoint.client_identity_pem.is_some();
    Ok(if has_members { config.endpoint_all().unwrap_or(endpoint) } else { endpoint })
}
