//! Makes restored data directories one cluster again, for the commands that remember their members.
//!
//! `etcdutl snapshot restore --data-dir DIR` creates a single-member cluster. `binnacle store` serves that as etcd
//! does. For `up` and `local-cluster` it would split the control plane, so they put in the members that they know.

use std::{path::Path, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use replica::Identity;
pub use replica::restored::Contents;
use tokio_util::sync::CancellationToken;

use crate::{
    Config, StartError, UrlError,
    bootstrap::{Bootstrap, first_members},
    etcd_dir,
    layout::{OURS, own_data_dir},
    member::peer_tls,
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const ASK_PAUSE: Duration = Duration::from_secs(1);

/// Files of etcd that have not been imported count as restored data.
pub fn inspect(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Contents, replica::StartError> {
    if etcd_dir::awaits_import(data_dir, wal_dir) {
        return Ok(Contents::Restored);
    }
    let own = own_data_dir(data_dir);
    let wal_dir = wal_dir.map(|dir| if own == data_dir { dir.to_owned() } else { dir.join(OURS) });
    replica::restored::inspect(&own, wal_dir.as_deref())
}

/// Returns the ids that `assign_members` gives the member `name`. `members` are pairs of name and peer URL.
pub fn derive_identity(name: &str, members: &[(String, String)], token: &str) -> Result<Identity, UrlError> {
    let mut config = Config::new(name, "");
    token.clone_into(&mut config.initial_cluster_token);
    for (name, url) in members {
        config.initial_cluster.push((name.clone(), url.parse()?));
    }
    Ok(first_members(&config).identity)
}

/// Gives freshly restored data the members of `config.initial_cluster`. Returns whether the restored cluster has yet
/// to form.
pub fn assign_members(
    mut config: Config,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<bool, StartError>> {
    Box::pin(async move {
        let contents = inspect(&config.data_dir, config.operations.wal_dir.as_deref())?;
        if contents != Contents::Restored {
            return Ok(contents == Contents::AwaitingFirstWrite);
        }

        etcd_dir::resolve_data_dir(&mut config, &shutdown).await?;
        let Bootstrap { identity, members } = first_members(&config);
        let wal_dir = config.operations.wal_dir.as_deref();
        replica::restored::replace_members(&config.data_dir, wal_dir, identity, &members)?;
        Ok(true)
    })
}

/// Waits until another member of `config.initial_cluster` follows a leader of another cluster, and returns its name.
pub fn wait_for_other_cluster(config: &Config, cluster_id: u64) -> BoxFuture<'_, Result<String, StartError>> {
    Box::pin(async move {
        let tls = peer_tls(config)?;
        let others: Vec<_> =
            first_members(config).members.into_iter().filter(|member| member.name != config.name).collect();
        loop {
            let mut questions = Vec::new();
            for member in &others {
                questions.push(replica::discover(
                    &config.surroundings.network,
                    &member.peer_urls,
                    tls.as_ref(),
                    ANSWER_TIMEOUT,
                ));
            }
            let answers = join_all(questions).await;
            for (member, answer) in others.iter().zip(answers) {
                if answer.is_ok_and(|found| found.cluster_id != cluster_id && found.leader.is_some()) {
                    return Ok(member.name.clone());
                }
            }
            tokio::time::sleep(ASK_PAUSE).await;
        }
    })
}
