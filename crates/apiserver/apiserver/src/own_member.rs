//! What a server learns from a store in its own process, beyond etcd's protocol: whether that member may serve.

use std::sync::OnceLock;
use std::time::Duration;

use http::HeaderMap;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[doc(hidden)]
pub trait OwnMember: Send + Sync {
    /// Fails with the reason why clients should use the API server of another member.
    fn check_serving(&self) -> Result<(), String>;

    /// Adds what clients need to choose between members to a response of `/readyz`.
    fn add_readiness_headers(&self, headers: &mut HeaderMap);
}

/// Empty if the store is in another process.
#[derive(Default)]
pub(crate) struct OwnMemberSlot(pub(crate) OnceLock<Box<dyn OwnMember>>);

impl OwnMemberSlot {
    pub(crate) fn check_serving(&self) -> Result<(), String> {
        self.0.get().map_or(Ok(()), |member| member.check_serving())
    }

    pub(crate) async fn wait_until_serving(&self, is_serving: bool) {
        while self.check_serving().is_ok() != is_serving {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
