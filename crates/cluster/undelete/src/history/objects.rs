//! Reads the subresource `history` of objects. Not here: what has changed since a moment (window.rs).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::url;
use apimachinery::views::View as _;
use apimachinery::views::apiextensionsv1::CustomResourceDefinition;
use apimachinery::views::metav1::APIResourceList;
use apimachinery::{meta, time};
use backup::Moment;
use http::Method;
use kubeclient::{Api, ApiResource, Client};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::plan::Former;
use super::{Action, Step, kinds};

/// For the controllers of the API server, and for that of quotas.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(50);

pub struct Cluster {
    pub(super) client: Client,
    /// Each in its preferred version.
    pub(super) resources: Vec<ApiResource>,
    pub(super) namespace: String,
}

#[derive(Deserialize)]
pub(super) struct Answer {
    pub(super) items: Vec<Item>,
    pub(super) limits: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct Item {
    /// Newest first.
    pub(super) changes: Vec<Change>,
}

#[derive(Deserialize)]
pub(super) struct Change {
    #[serde(rename = "type")]
    pub(super) action: Action,
    pub(super) revision: i64,
    time: Option<String>,
    manager: Option<String>,
    pub(super) object: Option<Value>,
    pub(super) error: Option<String>,
}

impl Change {
    pub(super) fn moment(&self) -> Moment {
        let time_us = self.time.as_deref().and_then(time::parse_us);
        Moment { revision: self.revision, time_ms: time_us.unwrap_or(0) / 1000 }
    }
}

impl Cluster {
    pub async fn open(client: Client, namespace: String) -> Result<Cluster> {
        let mut resources = client.served().await?.resources;
        resources.retain(|resource| resource.preferred && resource.has("get") && resource.has("create"));
        Ok(Cluster { client, resources, namespace })
    }

    /// Discovers the kinds again, until it has those of the definitions that exist.
    pub(super) async fn wait_until_served(&mut self, definitions: &[Former]) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        for former in definitions {
            let spec = CustomResourceDefinition::of(&former.object).spec();
            let is_expected = spec.versions().iter().any(|version| version.served())
                && self.api(&former.resource, "").get_opt(former.meta().name()).await?.is_some();

            while is_expected && self.named(spec.group(), spec.names().plural()).is_none() {
                ensure!(
                    Instant::now() < deadline,
                    "{} is not served; repeat the command later",
                    former.label()
                );
                tokio::time::sleep(POLL_PAUSE).await;
                *self = Cluster::open(self.client.clone(), self.namespace.clone()).await?;
            }
        }
        Ok(())
    }

    pub(super) fn named(&self, group: &str, plural: &str) -> Option<&ApiResource> {
        self.resources.iter().find(|known| known.group == group && known.plural == plural)
    }

    pub(super) fn api(&self, resource: &ApiResource, namespace: &str) -> Api {
        let api = self.client.api(&resource.group, &resource.version, &resource.plural);
        if resource.namespaced { api.namespace(namespace) } else { api }
    }

    /// Returns false if the caller may not find out.
    pub(super) async fn is_missing(
        &self,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
    ) -> Result<bool> {
        match self.api(resource, namespace).get_opt(name).await {
            Err(error) if error.is_forbidden() => Ok(false),
            found => Ok(found?.is_none()),
        }
    }

    pub(super) async fn is_allowed(
        &self,
        verb: &str,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
    ) -> Result<bool, kubeclient::Error> {
        let (group, plural) = kinds::name(resource);
        let attributes =
            json!({"verb": verb, "group": group, "resource": plural, "namespace": namespace, "name": name});
        let reviews = self.client.api("authorization.k8s.io", "v1", "selfsubjectaccessreviews");
        let review = reviews.create(&json!({"spec": {"resourceAttributes": attributes}})).await?;
        Ok(review["status"]["allowed"] == true)
    }

    /// Takes what kubectl does: a plural, singular or short name or a kind, each with or without `.GROUP`.
    pub(super) async fn find(&self, word: &str) -> Result<&ApiResource> {
        let word = word.to_lowercase();
        let (name, group) =
            word.split_once('.').map_or((word.as_str(), None), |(name, group)| (name, Some(group)));
        let is_in_group = |resource: &&ApiResource| {
            group.is_none_or(|group| {
                group == resource.group || group == format!("{}.{}", resource.version, resource.group)
            })
        };
        let candidates = || self.resources.iter().filter(is_in_group);
        if let Some(found) =
            candidates().find(|known| known.plural == name || known.kind.to_lowercase() == name)
        {
            return Ok(found);
        }
        let candidates: Vec<&ApiResource> = candidates().collect();
        for together in candidates.chunk_by(|one, next| one.api_version() == next.api_version()) {
            let document = self.client.request(Method::GET, &root(together[0]), None).await?;
            let mut rows = APIResourceList::of(&document).resources().iter();
            let row = rows.find(|row| {
                row.singular_name() == name || row.short_names().iter().any(|short| short == name)
            });
            if let Some(found) =
                together.iter().find(|known| row.is_some_and(|row| row.name() == known.plural))
            {
                return Ok(found);
            }
        }
        bail!("the server has no kind {word}; if its definition was deleted, undelete that first")
    }

    /// Empty for a kind without namespaces.
    pub(super) fn namespace_of(&self, resource: &ApiResource) -> &str {
        if resource.namespaced { &self.namespace } else { "" }
    }

    /// Newest first, and what the server could not see.
    pub(super) async fn steps(&self, kind: &str, name: &str, limit: u32) -> Result<(Vec<Step>, Vec<String>)> {
        let Answer { items, limits } = self.history(self.find(kind).await?, name, limit).await?;
        let text = |mut object: Value| {
            meta::of_mut(&mut object).set_managed_fields(Vec::new()).set_resource_version("");
            yaml::encode(&object)
        };
        let step = |change: Change| Step {
            moment: change.moment(),
            action: change.action,
            manager: change.manager,
            text: change.object.map(text),
            error: change.error,
        };
        Ok((items.into_iter().flat_map(|item| item.changes).map(step).collect(), limits))
    }

    pub(super) async fn history(&self, resource: &ApiResource, name: &str, limit: u32) -> Result<Answer> {
        if !apimachinery::names::path_segment(name).is_empty() || name.is_empty() {
            bail!("{name:?} is no name of an object");
        }
        // `namespaces/NAME/history` would be the resource `history` in that namespace.
        let namespace = if kinds::is_namespace(resource) { name } else { self.namespace_of(resource) };
        let answer = self.ask(resource, namespace, name, &format!("limit={limit}")).await;
        answer.map_err(|error| match error.downcast_ref::<kubeclient::Error>() {
            Some(refusal) if refusal.is_not_found() => {
                anyhow::anyhow!(
                    "the API server keeps no history of {}; that of `binnacle up` does",
                    resource.plural
                )
            }
            _ => error,
        })
    }

    /// An empty `namespace` means all of them.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
        query: &str,
    ) -> Result<T> {
        let path = format!("{}/{}/history?{query}", collection(resource, namespace), escaped(name));
        serde_json::from_value(self.client.request(Method::GET, &path, None).await?)
            .context("cannot read the history")
    }
}

fn root(resource: &ApiResource) -> String {
    format!("/{}/{}", if resource.group.is_empty() { "api" } else { "apis" }, resource.api_version())
}

pub(super) fn collection(resource: &ApiResource, namespace: &str) -> String {
    match namespace {
        "" => format!("{}/{}", root(resource), resource.plural),
        _ => format!("{}/namespaces/{}/{}", root(resource), escaped(namespace), resource.plural),
    }
}

pub(super) fn escaped(text: &str) -> String {
    url::escape(text, &url::QUERY).to_string()
}
