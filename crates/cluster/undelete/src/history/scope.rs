//! The objects that a command is about. Their dependents are added later (plan.rs).

use anyhow::{Context as _, Result, ensure};
use apimachinery::selector::LabelSelector;
use kubeclient::ApiResource;

use super::kinds;
use super::objects::Cluster;
use super::window::{self, Area, Past, Query, Window};

/// In the place of a kind.
const ALL: &str = "all";
const HELM_RELEASE: &str = "helm-release";
/// The name in the path of a request about many objects.
const ANY_NAME: &str = "-";

/// As on the command line.
pub struct Selection {
    pub kind: String,
    pub name: Option<String>,
    pub is_prefix: bool,
    pub labels: Option<String>,
    pub has_all_namespaces: bool,
}

pub(super) struct Scope {
    /// The kind that was named. For `all` it is that of ConfigMaps, for a release that of Secrets.
    pub(super) resource: ApiResource,
    /// Empty for the whole cluster.
    pub(super) namespace: String,
    pub(super) subject: Subject,
}

pub(super) enum Subject {
    /// A namespace has its contents, and a definition its objects.
    Named(String),
    Release(String),
    Selected {
        prefix: String,
        labels: LabelSelector,
        has_all_kinds: bool,
    },
}

impl Scope {
    pub(super) async fn of(cluster: &Cluster, selection: &Selection) -> Result<Scope> {
        let Selection { kind, name, is_prefix, labels, has_all_namespaces } = selection;
        let found = match kind.as_str() {
            ALL => cluster.find("configmaps").await?,
            HELM_RELEASE => cluster.find("secrets").await?,
            kind => cluster.find(kind).await?,
        };
        let namespace = if *has_all_namespaces { "" } else { cluster.namespace_of(found) }.to_owned();

        let subject = match name.clone().filter(|_| !is_prefix) {
            Some(name) => {
                ensure!(kind != ALL, "`all` takes no name, but a prefix of names with --prefix");
                ensure!(labels.is_none(), "give a name or a selector, not both");
                if kind == HELM_RELEASE { Subject::Release(name) } else { Subject::Named(name) }
            }
            None => {
                ensure!(kind != HELM_RELEASE, "say which release, by its whole name");
                let labels =
                    LabelSelector::parse(labels.as_deref().unwrap_or_default()).context("--selector")?;
                Subject::Selected {
                    prefix: name.clone().unwrap_or_default(),
                    labels,
                    has_all_kinds: kind == ALL,
                }
            }
        };
        Ok(Scope { resource: found.clone(), namespace, subject })
    }

    /// Reads all kinds, in each place where the scope may have objects or dependents.
    pub(super) async fn read(&self, cluster: &Cluster, query: Query) -> Result<Window> {
        let (resource, namespace) = (&self.resource, self.namespace.as_str());
        let area = match &self.subject {
            Subject::Named(name) if kinds::is_namespace(resource) => {
                Area { resource, name, namespace: name, has_all_kinds: true }
            }
            Subject::Named(name) => Area { resource, name, namespace, has_all_kinds: true },
            _ => Area { resource, name: ANY_NAME, namespace, has_all_kinds: true },
        };

        // A release may have objects anywhere. A tenant may read only its namespace.
        let is_wide = matches!(self.subject, Subject::Release(_));
        if is_wide && let Ok(window) = window::read(cluster, &Area { namespace: "", ..area }, query).await {
            return Ok(window);
        }
        window::read(cluster, &area, query).await
    }

    /// Reads the kind that was named alone, unless that is `all`.
    pub(super) async fn read_own_kind(&self, cluster: &Cluster, query: Query) -> Result<Window> {
        let has_all_kinds = matches!(self.subject, Subject::Selected { has_all_kinds: true, .. });
        let area =
            Area { resource: &self.resource, name: ANY_NAME, namespace: &self.namespace, has_all_kinds };
        window::read(cluster, &area, query).await
    }

    pub(super) fn has(&self, past: &Past) -> bool {
        let is_own_kind = kinds::name(&past.resource) == kinds::name(&self.resource);
        match &self.subject {
            Subject::Named(name) => {
                is_own_kind && past.name == *name
                    || kinds::container_of(&self.resource, &past.resource, &past.namespace).as_ref()
                        == Some(name)
            }
            Subject::Release(name) => past
                .versions()
                .any(|object| kinds::release_of(&past.resource, object) == Some((&self.namespace, name))),
            Subject::Selected { prefix, labels, has_all_kinds } => {
                let is_of_kind =
                    if *has_all_kinds { !kinds::is_machinery(&past.resource) } else { is_own_kind };
                // One whose versions are all lost is named, unless labels decide.
                let has_labels = match past.versions().next() {
                    Some(_) => past.versions().any(|object| labels.matches_object(object)),
                    None => labels.matches_object(&serde_json::Value::Null),
                };
                is_of_kind && past.name.starts_with(prefix) && has_labels
            }
        }
    }

    /// Whether objects of this definition, which is gone, may belong to the scope.
    pub(super) fn may_have(&self, definition: &str) -> bool {
        match &self.subject {
            Subject::Named(name) if kinds::is_definition(&self.resource) => name == definition,
            Subject::Named(_) => kinds::is_namespace(&self.resource),
            Subject::Release(_) => false,
            Subject::Selected { has_all_kinds, .. } => *has_all_kinds,
        }
    }

    /// Whether people delete its objects one after the other.
    pub(super) fn has_many(&self) -> bool {
        !matches!(self.subject, Subject::Named(_))
            || kinds::is_namespace(&self.resource)
            || kinds::is_definition(&self.resource)
    }
}
