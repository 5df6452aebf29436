//! Reads from the discovery documents which resources a server has.
//!
//! Works with every server version. A group whose documents cannot be read (an aggregated API that is down) is left
//! out, and the result is marked as incomplete.

use std::collections::HashSet;

use apimachinery::views::View;
use apimachinery::views::metav1::{APIGroupList, APIResourceList};
use futures_util::{StreamExt, stream};
use http::Method;

use crate::{Client, Error};

/// Concurrent requests.
const REQUESTS_AT_ONCE: usize = 8;

/// One resource in one version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiResource {
    /// Empty for the core group
    pub group: String,
    pub version: String,
    pub kind: String,
    pub plural: String,
    pub namespaced: bool,
    /// True for the version of the resource that the group prefers.
    pub preferred: bool,
    pub verbs: Vec<String>,
}

/// All resources, without subresources.
#[derive(Clone, Debug, Default)]
pub struct Served {
    pub resources: Vec<ApiResource>,
    /// False when a group is missing
    pub complete: bool,
    /// `group/version: error` for each missing one.
    pub failures: Vec<String>,
}

impl ApiResource {
    pub fn has(&self, verb: &str) -> bool {
        self.verbs.iter().any(|known| known == verb)
    }

    /// `v1`, `apps/v1`
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }
}

impl Served {
    /// The resource of an object's type.
    pub fn find_kind(&self, api_version: &str, kind: &str) -> Option<&ApiResource> {
        self.resources.iter().find(|known| known.kind == kind && known.api_version() == api_version)
    }
}

impl Client {
    /// Reads the resources that the server has.
    pub async fn served(&self) -> Result<Served, Error> {
        let groups = self.request(Method::GET, "/apis", None).await?;
        let mut documents = vec![(String::new(), "v1".to_owned(), "/api/v1".to_owned())];
        for group in APIGroupList::of(&groups).groups() {
            let name = group.name();
            for version in group.versions() {
                let version = version.version();
                documents.push((name.to_owned(), version.to_owned(), format!("/apis/{name}/{version}")));
            }
        }
        let answers = documents.into_iter().map(|(group, version, path)| async move {
            let answer = self.request(Method::GET, &path, None).await;
            (group, version, answer)
        });
        let mut answers = stream::iter(answers.collect::<Vec<_>>()).buffered(REQUESTS_AT_ONCE);
        let mut served = Served { complete: true, ..Served::default() };
        while let Some((group, version, answer)) = answers.next().await {
            match answer {
                Ok(document) => served.add(&group, &version, View::of(&document)),
                Err(error) if group.is_empty() => return Err(error),
                Err(error) => {
                    // Not found: its last definition was deleted since the list of groups was read.
                    if !error.is_not_found() {
                        tracing::warn!(group, version, %error, "API discovery failed for a group version");
                    }
                    served.complete = false;
                    served.failures.push(format!("{group}/{version}: {error}"));
                }
            }
        }
        Ok(served)
    }
}

impl Served {
    /// Call it in the order in which the group prefers its versions.
    fn add(&mut self, group: &str, version: &str, document: APIResourceList<'_>) {
        // The versions of a group are added one after the other.
        let first = self.resources.iter().rposition(|known| known.group != group).map_or(0, |last| last + 1);
        let earlier: HashSet<String> =
            self.resources[first..].iter().map(|known| known.plural.clone()).collect();
        for row in document.resources() {
            let plural = row.name();
            if plural.contains('/') {
                continue;
            }
            self.resources.push(ApiResource {
                group: group.to_owned(),
                version: version.to_owned(),
                kind: row.kind().to_owned(),
                plural: plural.to_owned(),
                namespaced: row.namespaced(),
                preferred: !earlier.contains(plural),
                verbs: row.verbs().iter().map(str::to_owned).collect(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_resource_is_preferred_in_the_first_version_that_has_it() {
        let row = |name: &str, kind: &str| json!({"name": name, "kind": kind, "namespaced": true, "verbs": ["get", "list"]});
        let mut served = Served::default();
        served.add(
            "example.com",
            "v2",
            View::of(&json!({"resources": [row("widgets", "Widget"), row("widgets/status", "Widget")]})),
        );
        served.add(
            "example.com",
            "v1",
            View::of(&json!({"resources": [row("widgets", "Widget"), row("old", "Old")]})),
        );
        let names: Vec<String> = served
            .resources
            .iter()
            .map(|known| format!("{} {} {}", known.api_version(), known.plural, known.preferred))
            .collect();
        assert_eq!(
            names,
            ["example.com/v2 widgets true", "example.com/v1 widgets false", "example.com/v1 old true"]
        );
        assert_eq!(served.find_kind("example.com/v1", "Widget").unwrap().version, "v1");
        assert!(served.resources[0].has("list") && !served.resources[0].has("delete"));
    }
}
