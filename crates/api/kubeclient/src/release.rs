//! Asks a server which release of Kubernetes it serves.

use std::time::Duration;

use apimachinery::Value;
use apimachinery::version::Release;
use http::Method;
use tracing::{debug, warn};

use crate::{Client, Error};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

impl Client {
    /// The release that the server emulates, or else its own. The default one if it does not say.
    pub async fn release(&self) -> Result<Release, Error> {
        match self.request(Method::GET, "/version", None).await {
            Ok(version) => Ok(release_in(&version).unwrap_or(Release::DEFAULT)),
            Err(error)
                if error.is_forbidden() || error.is_not_found() || matches!(error, Error::Answer { .. }) =>
            {
                warn!(%error, "failed to read the version of the API server, assuming {}", Release::DEFAULT);
                Ok(Release::DEFAULT)
            }
            Err(error) => Err(error),
        }
    }

    /// Like `release`, and tries again until the server answers.
    pub async fn wait_for_release(&self) -> Release {
        let mut is_logged = false;
        loop {
            match self.release().await {
                Ok(release) => return release,
                Err(error) if is_logged => debug!(%error, "failed to read the version of the API server"),
                Err(error) => warn!(%error, "failed to read the version of the API server, retrying"),
            }
            is_logged = true;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

fn release_in(version: &Value) -> Option<Release> {
    // Distributions append a plus.
    let number = |field| version.get(field)?.as_str()?.trim_end_matches('+').parse().ok();
    number("emulationMinor").or_else(|| number("minor")).map(Release)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_emulated_release_counts() {
        for (version, expected) in [
            (json!({"minor": "36", "emulationMinor": "34"}), Some(34)),
            (json!({"minor": "31+"}), Some(31)),
            (json!({"minor": "37", "emulationMinor": ""}), Some(37)),
            (json!({"minor": ""}), None),
            (json!([]), None),
        ] {
            assert_eq!(release_in(&version), expected.map(Release), "{version}");
        }
    }
}
