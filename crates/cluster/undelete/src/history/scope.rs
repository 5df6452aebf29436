//! The objects that a command is about. Their dependents are added later (plan.rs).

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::meta;
use apimachinery::selector::LabelSelector;
use kubeclient::{ApiResource, ListOptions};
use serde_json::Value;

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
    /// The references of the objects that `--exclude` names.
    pub(super) excluded: BTreeSet<String>,
    /// Those of them that do not exist now.
    pub(super) excluded_missing: Vec<String>,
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
        Ok(Scope {
            resource: found.clone(),
            namespace,
            subject,
            excluded: BTreeSet::new(),
            excluded_missing: Vec::new(),
        })
    }

    /// Takes the values of `--exclude`.
    pub(super) async fn exclude(&mut self, cluster: &Cluster, values: &[String]) -> Result<()> {
        let default = match &self.subject {
            Subject::Named(name) if kinds::is_namespace(&self.resource) => name,
            _ => &cluster.namespace,
        };
        for value in values {
            let (kind, namespace, name) = match value.split('/').collect::<Vec<_>>()[..] {
                [kind, name] if !name.is_empty() => (kind, default.as_str(), name),
                [kind, namespace, name] if !name.is_empty() && !namespace.is_empty() => {
                    (kind, namespace, name)
                }
                _ => bail!("--exclude takes KIND/NAME or KIND/NAMESPACE/NAME, not {value:?}"),
            };
            let resource = cluster.find(kind).await.context("--exclude")?;
            let reference =
                window::reference(resource, if resource.namespaced { namespace } else { "" }, name);
            if cluster.is_missing(resource, namespace, name).await? {
                self.excluded_missing.push(reference.clone());
            }
            self.excluded.insert(reference);
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> String {
        match &self.subject {
            Subject::Named(name) => window::label(&self.resource, &self.namespace, name),
            Subject::Release(name) => format!("the Helm release {}/{name}", self.namespace),
            Subject::Selected { .. } => format!("namespace {}", self.namespace),
        }
    }

    /// Fails if the name is unknown. The caller has found no change in the scope.
    pub(super) async fn check_exists(&self, cluster: &Cluster) -> Result<()> {
        let is_missing = match &self.subject {
            Subject::Named(name) => cluster.is_missing(&self.resource, &self.namespace, name).await?,
            Subject::Release(name) => {
                let options = ListOptions {
                    label_selector: format!("owner=helm,name={name}"),
                    ..ListOptions::default()
                };
                cluster
                    .api(&self.resource, &self.namespace)
                    .metadata_only()
                    .list(&options)
                    .await?
                    .items
                    .is_empty()
            }
            Subject::Selected { .. } => {
                !self.namespace.is_empty()
                    && cluster.is_missing(cluster.find("namespaces").await?, "", &self.namespace).await?
            }
        };
        ensure!(!is_missing, "{} does not exist, and did not exist at that time", self.describe());
        Ok(())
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
        let matches = |object| self.matches(&past.resource, &past.namespace, &past.name, object);
        // One whose versions are all lost is named, unless labels decide.
        if past.versions().next().is_none() { matches(&Value::Null) } else { past.versions().any(matches) }
    }

    pub(super) fn contains(&self, resource: &ApiResource, object: &Value) -> bool {
        self.matches(resource, meta::of(object).namespace(), meta::of(object).name(), object)
    }

    pub(super) fn covers_namespace(&self, namespace: &str) -> bool {
        self.namespace.is_empty() || self.namespace == namespace
    }

    fn matches(&self, resource: &ApiResource, namespace: &str, name: &str, object: &Value) -> bool {
        let is_own_kind = kinds::name(resource) == kinds::name(&self.resource);
        match &self.subject {
            Subject::Release(own) => kinds::release_of(resource, object) == Some((&self.namespace, own)),
            _ if !self.covers_namespace(namespace) => false,
            Subject::Named(own) => {
                is_own_kind && name == own
                    || kinds::container_of(&self.resource, resource, namespace).as_ref() == Some(own)
            }
            Subject::Selected { prefix, labels, has_all_kinds } => {
                let is_of_kind = if *has_all_kinds { !kinds::is_machinery(resource) } else { is_own_kind };
                is_of_kind && name.starts_with(prefix) && labels.matches_object(object)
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
