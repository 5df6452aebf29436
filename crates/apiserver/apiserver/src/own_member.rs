//! What a server learns from a store in its own process, beyond etcd's protocol: whether that member may serve.

use std::time::Duration;

use http::HeaderMap;

use crate::ApiServer;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[doc(hidden)]
pub trait OwnMember: Send + Sync {
    /// Fails with the reason why clients should use the API server of another member.
    fn check_serving(&self) -> Result<(), String>;

    /// Adds what clients need to choose between members to a response of `/readyz`.
    fn add_readiness_headers(&self, headers: &mut HeaderMap);
}

impl ApiServer {
    /// Makes `/readyz` and the endpoints of the Service `kubernetes` follow this member. Only the first call counts.
    #[doc(hidden)]
    pub fn set_own_member(&self, member: Box<dyn OwnMember>) {
        self.0.own_member.get_or_init(|| member);
    }

    pub(crate) fn check_own_member(&self) -> Result<(), String> {
        self.0.own_member.get().map_or(Ok(()), |member| member.check_serving())
    }

    pub(crate) async fn wait_for_own_member(&self, is_serving: bool) {
        while self.check_own_member().is_ok() != is_serving {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
