//! Makes a stopped member a cluster of one. Not here: the steps (`replica`), the dialogue (`binnacle recover`).

use replica::Recovery;
use tokio_util::sync::CancellationToken;

use crate::bootstrap::{Bootstrap, first_members};
use crate::etcd_dir::resolve_data_dir;
use crate::member::{peer_tls, replica_config, sign_own};
use crate::{Config, StartError, own_data_dir};

/// Returns `false`, and leaves the member as it was, if `confirm` does.
pub async fn recover(mut config: Config, confirm: &dyn Fn(&Recovery) -> bool) -> Result<bool, StartError> {
    let data_dir = own_data_dir(&config.data_dir);
    let Some(identity) = replica::stored_identity(&*config.surroundings.disk, &data_dir)? else {
        let reason = format!("{} holds no data of a member", data_dir.display());
        return Err(replica::StartError::Config(reason).into());
    };

    sign_own(&mut config)?;
    resolve_data_dir(&mut config, &CancellationToken::new()).await?;
    let bootstrap = Bootstrap { identity, ..first_members(&config) };
    let replica = replica_config(&config, bootstrap, peer_tls(&config)?);
    Ok(replica::recover_alone(replica, confirm).await?)
}
