//! Reads from a cluster what admission, controllers and scheduler look at, with the caller's rights.
//!
//! Invariants: it sends nothing but GET. All lists of a forecast are of one resource version, if the server can.
//! Not here: what is left out of an object (source/trim.rs), the objects of a question (source/manifests.rs).

pub(crate) mod extent;
mod manifests;
mod trim;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context as _, Result};
use apimachinery::amounts::{self, Amounts, Side};
use apimachinery::cidr::ServiceRanges;
use apimachinery::json::{self, text};
use apimachinery::version::Release;
use apimachinery::views::admissionregistrationv1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use apimachinery::views::corev1::{NodeMut, Pod};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, kinds, meta, url};
use bytes::Bytes;
use copy::{Assembly, Contents, Object, Progress};
use futures_util::stream::{self, StreamExt as _};
use kubeclient::{ApiResource, Client, Error, Served};

pub(crate) use self::manifests::{Manifest, template};
use crate::change::Change;
use crate::nodes::Inventory;

const ADMISSION: &str = "admissionregistration.k8s.io";
/// By group. A kind that the source does not serve has no objects.
const KINDS: &[(&str, &[&str])] = &[
    ("", &["pods", "namespaces", "serviceaccounts", "services", "limitranges", "resourcequotas"]),
    ("", &["persistentvolumes", "persistentvolumeclaims", "replicationcontrollers"]),
    ("apps", &["deployments", "replicasets", "statefulsets", "daemonsets", "controllerrevisions"]),
    ("batch", &["jobs", "cronjobs"]),
    ("policy", &["poddisruptionbudgets"]),
    ("scheduling.k8s.io", &["priorityclasses"]),
    ("node.k8s.io", &["runtimeclasses"]),
    (
        "storage.k8s.io",
        &["storageclasses", "csinodes", "csidrivers", "csistoragecapacities", "volumeattachments"],
    ),
    ("resource.k8s.io", &["deviceclasses", "devicetaintrules", "resourceslices"]),
    ("resource.k8s.io", &["resourceclaims", "resourceclaimtemplates"]),
    (ADMISSION, &["mutatingwebhookconfigurations", "validatingwebhookconfigurations"]),
    (ADMISSION, &["validatingadmissionpolicies", "validatingadmissionpolicybindings"]),
    (ADMISSION, &["mutatingadmissionpolicies", "mutatingadmissionpolicybindings"]),
];
const PAGE_OBJECTS: u32 = 1000;
const REQUESTS_AT_ONCE: usize = 8;
const MIRROR: &str = "kubernetes.io/config.mirror";

/// The state of the source, from which each run starts.
pub(crate) struct Source {
    pub(crate) resource_version: String,
    /// The one that the copy emulates.
    pub(crate) release: Release,
    pub(crate) contents: Contents,
    pub(crate) inventory: Inventory,
    pub(crate) service_ranges: Option<ServiceRanges>,
    /// The source has all owners, so the garbage collector can run.
    pub(crate) has_all_owners: bool,
    pub(crate) runs_node_controllers: bool,
    /// Those of which the source shows that they run.
    pub(crate) provisioners: BTreeSet<String>,
    /// What is applied or scaled, in its order.
    pub(crate) manifests: Vec<Manifest>,
    /// Why any outcome is unknown: something could not be read.
    pub(crate) gap: Option<String>,
    pub(crate) notes: Vec<String>,
}

/// Which objects of a kind to list.
struct Selection {
    resource: ApiResource,
    /// Empty for all.
    namespace: String,
    name: String,
    /// If false, the forecast does without them if they cannot be read.
    is_needed: bool,
}

#[derive(Default)]
struct Listed {
    resource_version: String,
    objects: Vec<Object>,
}

struct Reader<'a> {
    client: &'a Client,
    release: Release,
    served: Served,
    resource_version: String,
    assembly: Assembly,
    progress: Progress,
    /// Policies, their bindings, and quotas: they say what else to read.
    pointers: Vec<Value>,
    unread: BTreeSet<String>,
}

pub(crate) async fn read(client: &Client, change: &Change) -> Result<Source> {
    let mut reader = Reader::open(client).await?;
    let mut manifests = manifests::of(client, &reader.served, change).await?;

    // The first list fixes the version of the others.
    let nodes = reader.select("", "nodes").context("the server does not serve nodes")?;
    let nodes = reader.list(&nodes).await?.context("cannot list nodes")?;
    reader.resource_version = nodes.resource_version;
    reader.assembly.add(nodes.objects, Vec::new());

    reader.read_all(reader.usual_kinds()).await?;
    reader.read_parameters().await?;
    reader.read_stored(&mut manifests).await?;

    reader.finish(manifests)
}

impl Source {
    #[cfg(test)]
    pub(crate) fn of_objects(objects: Vec<Value>) -> Result<Source> {
        let mut assembly = Assembly::default();
        for object in objects {
            assembly.add(Object::new(object, true)?.into_iter().collect(), Vec::new());
        }
        let copy = assembly.finish(true)?;

        Ok(Source {
            resource_version: String::new(),
            release: Release::DEFAULT,
            inventory: inventory(&copy.contents),
            contents: copy.contents,
            service_ranges: None,
            has_all_owners: true,
            runs_node_controllers: true,
            provisioners: copy.provisioners,
            manifests: Vec::new(),
            gap: None,
            notes: Vec::new(),
        })
    }

    /// The objects of a built-in kind as they were read.
    pub(crate) fn objects(&self, group: &str, plural: &str) -> impl Iterator<Item = Value> {
        texts(&self.contents, group, plural).map(|text| decode(text))
    }
}

fn texts<'a>(contents: &'a Contents, group: &str, plural: &str) -> impl Iterator<Item = &'a Bytes> + use<'a> {
    kinds::find(group, "v1", plural).into_iter().flat_map(|resource| contents.texts(resource))
}

/// Of text that this process has written.
fn decode(text: &[u8]) -> Value {
    serde_json::from_slice(text).unwrap_or_default()
}

fn inventory(contents: &Contents) -> Inventory {
    let nodes = texts(contents, "", "nodes").map(|text| {
        let mut node = decode(text);
        NodeMut::of(&mut node).status().images().remove();
        NodeMut::of(&mut node).status().volumes_attached().remove();
        NodeMut::of(&mut node).status().volumes_in_use().remove();
        (meta::of(&node).name().to_owned(), node)
    });

    let mut static_pods = HashMap::<String, Amounts>::new();
    let is_mirror = |text: &&Bytes| text::find(text, &["metadata", "annotations", MIRROR]).is_some();
    for pod in texts(contents, "", "pods").filter(is_mirror).map(|text| decode(text)) {
        let mut requests = amounts::of_pod(&pod, Side::Requests);
        requests.set_count("pods", 1);
        static_pods.entry(Pod::of(&pod).spec().node_name().to_owned()).or_default().add(&requests);
    }

    Inventory { nodes: nodes.collect(), static_pods }
}

fn is_usual(resource: &ApiResource) -> bool {
    KINDS.iter().any(|(group, plurals)| *group == resource.group && plurals.contains(&&*resource.plural))
}

fn full_name(resource: &ApiResource) -> String {
    format!("{}.{}", resource.plural, resource.group).trim_end_matches('.').to_owned()
}

impl Selection {
    fn all(resource: &ApiResource) -> Selection {
        Selection {
            resource: resource.clone(),
            namespace: String::new(),
            name: String::new(),
            is_needed: true,
        }
    }

    fn path(&self) -> String {
        let escape = |text: &str| url::escape(text, &url::QUERY).collect::<String>();
        let root = if self.resource.group.is_empty() { "api" } else { "apis" };

        let mut path = format!("/{root}/{}", self.resource.api_version());
        if self.resource.namespaced && !self.namespace.is_empty() {
            path += &format!("/namespaces/{}", escape(&self.namespace));
        }
        path += &format!("/{}?limit={PAGE_OBJECTS}", self.resource.plural);
        if !self.name.is_empty() {
            path += &format!("&fieldSelector={}", escape(&format!("metadata.name={}", self.name)));
        }
        path
    }
}

impl<'a> Reader<'a> {
    async fn open(client: &'a Client) -> Result<Reader<'a>> {
        let (release, served) = tokio::try_join!(client.release(), client.served())?;
        Ok(Reader {
            client,
            release,
            served,
            resource_version: String::new(),
            assembly: Assembly::default(),
            progress: Progress::new("reading the cluster", 0),
            pointers: Vec::new(),
            unread: BTreeSet::new(),
        })
    }

    fn finish(self, manifests: Vec<Manifest>) -> Result<Source> {
        let Reader { resource_version, mut assembly, mut unread, served, release, .. } = self;
        let is_read =
            |failure: &&String| KINDS.iter().any(|(group, _)| failure.starts_with(&format!("{group}/")));
        unread.extend(served.failures.iter().filter(is_read).cloned());
        if !unread.is_empty() {
            assembly.set_partial();
        }

        let copy = assembly.finish(true)?;
        unread.extend(Some(copy.unserved).filter(|unserved| !unserved.is_empty()));

        let emulated = release.clamp(Release::OLDEST_EMULATED, Release::NEWEST);
        let note = (emulated != release)
            .then(|| format!("the cluster is of Kubernetes {release}; the rules of {emulated} were run"));
        let controllers: controllers::Selection = copy.controllers.parse().map_err(anyhow::Error::msg)?;

        Ok(Source {
            resource_version,
            release: emulated,
            inventory: inventory(&copy.contents),
            contents: copy.contents,
            service_ranges: copy.service_ranges,
            has_all_owners: controllers.runs("garbage-collector-controller"),
            runs_node_controllers: true,
            provisioners: copy.provisioners,
            manifests,
            gap: (!unread.is_empty())
                .then(|| format!("could not be read: {}", Vec::from_iter(unread).join(", "))),
            notes: note.into_iter().collect(),
        })
    }

    fn select(&self, group: &str, plural: &str) -> Option<Selection> {
        let mut preferred = self.served.resources.iter().filter(|resource| resource.preferred);
        preferred.find(|resource| resource.group == group && resource.plural == plural).map(Selection::all)
    }

    fn usual_kinds(&self) -> Vec<Selection> {
        let needed = KINDS
            .iter()
            .flat_map(|(group, plurals)| plurals.iter().filter_map(|plural| self.select(group, plural)));

        let ranges =
            self.select("networking.k8s.io", "servicecidrs").filter(|ranges| ranges.resource.version == "v1");
        let rules = self
            .select("", "configmaps")
            .map(|all| Selection { name: rehearsal::pods::RULES.to_owned(), ..all });
        let optional = [ranges, rules].into_iter().flatten().map(|all| Selection { is_needed: false, ..all });

        needed.chain(optional).collect()
    }

    async fn read_all(&mut self, selections: Vec<Selection>) -> Result<()> {
        self.progress.extend(selections.len());
        let reader = &*self;
        let lists = selections.iter().map(|selection| async move {
            let listed = reader.list(selection).await;
            reader.progress.add(1);
            listed
        });
        let lists: Vec<_> = stream::iter(lists).buffered(REQUESTS_AT_ONCE).collect().await;

        for (selection, listed) in selections.iter().zip(lists) {
            let name = full_name(&selection.resource);
            match listed? {
                Ok(listed) => {
                    if name == "resourcequotas" || name.contains("admissionpolic") {
                        self.pointers.extend(listed.objects.iter().map(Object::value));
                    }
                    self.assembly.add(listed.objects, Vec::new());
                }
                Err(error) if error.status().is_none() || name == "pods" => {
                    return Err(error).context(format!("cannot list {name}"));
                }
                Err(_) if !selection.is_needed => {}
                Err(error) if error.is_forbidden() => _ = self.unread.insert(format!("{name} (forbidden)")),
                Err(error) => _ = self.unread.insert(format!("{name} ({error})")),
            }
        }
        Ok(())
    }

    /// The inner error is the server's.
    async fn list(&self, selection: &Selection) -> Result<Result<Listed, Error>> {
        if !self.resource_version.is_empty() {
            let exact = format!("&resourceVersionMatch=Exact&resourceVersion={}", self.resource_version);
            match self.list_from(selection, exact).await? {
                // The version was compacted, or the kind is in a store of its own.
                Err(error) if error.is_expired() || error.is_transient() && error.status().is_some() => {}
                listed => return Ok(listed),
            }
        }
        self.list_from(selection, String::new()).await
    }

    /// Other threads decode each page while the next one is on its way.
    async fn list_from(&self, selection: &Selection, mut query: String) -> Result<Result<Listed, Error>> {
        let mut listed = Listed::default();
        let mut decoding = std::collections::VecDeque::new();

        loop {
            let page = match self.client.get_raw(&(selection.path() + &query)).await {
                Ok(page) => compact(page)?,
                Err(error) => return Ok(Err(error)),
            };
            let metadata = decode(text::find(&page, &["metadata"]).unwrap_or_default());
            metadata["resourceVersion"].as_str().unwrap_or_default().clone_into(&mut listed.resource_version);

            let resource = selection.resource.clone();
            decoding.push_back(tokio::task::spawn_blocking(move || objects_of(&page, &resource)));

            let token = metadata["continue"].as_str().filter(|token| !token.is_empty());
            let left = if token.is_some() { REQUESTS_AT_ONCE } else { 0 };
            while decoding.len() > left
                && let Some(page) = decoding.pop_front()
            {
                listed.objects.extend(page.await??);
            }

            let Some(token) = token else { return Ok(Ok(listed)) };
            query = format!("&continue={}", url::escape(token, &url::QUERY).collect::<String>());
        }
    }

    /// The objects that admission policies take their parameters from.
    async fn read_parameters(&mut self) -> Result<()> {
        // A mutating policy and its binding have these fields, too.
        let of_kind = |suffix: &'static str| {
            self.pointers.iter().filter(move |it| meta::of(it).kind().ends_with(suffix))
        };
        let mut wanted = BTreeMap::<&ApiResource, BTreeSet<&str>>::new();
        for policy in of_kind("AdmissionPolicy") {
            let kind = ValidatingAdmissionPolicy::of(policy).spec().param_kind();
            let Some(resource) = self.served.find_kind(kind.api_version(), kind.kind()) else { continue };

            let bindings =
                of_kind("AdmissionPolicyBinding").map(|it| ValidatingAdmissionPolicyBinding::of(it).spec());
            let own = bindings.filter(|binding| binding.policy_name() == meta::of(policy).name());
            wanted.entry(resource).or_default().extend(own.map(|binding| binding.param_ref().name()));
        }

        let mut selections = Vec::new();
        for (resource, names) in wanted.into_iter().filter(|(resource, _)| !is_usual(resource)) {
            selections.extend(self.select_definition(resource));
            selections.extend(
                names.into_iter().map(|name| Selection { name: name.to_owned(), ..Selection::all(resource) }),
            );
        }
        self.read_all(selections).await
    }

    /// `None` for a built-in kind. Without its definition, the copy makes one up for the objects that it has.
    fn select_definition(&self, resource: &ApiResource) -> Option<Selection> {
        let all = self.select("apiextensions.k8s.io", "customresourcedefinitions")?;
        let is_custom = kinds::Catalog::newest().group(&resource.group).is_none();
        is_custom.then(|| Selection { name: full_name(resource), is_needed: false, ..all })
    }
}

/// Servers indent their answers for some clients, and a proxy may do so for all.
fn compact(page: Bytes) -> Result<Bytes> {
    if text::find(&page, &["items"]).is_some() {
        return Ok(page);
    }
    let list: Value = serde_json::from_slice(&page).context("the server's list is no JSON")?;
    Ok(list.to_string().into())
}

fn objects_of(page: &[u8], resource: &ApiResource) -> Result<Vec<Object>> {
    let items = text::find(page, &["items"]).context("the server's list has no items")?;
    let places = if items == b"null" {
        Vec::new()
    } else {
        text::items(items, 0).context("the server's list is broken")?
    };
    let api_version = resource.api_version();

    let mut objects = Vec::new();
    for item in places.into_iter().map(|place| &items[place]) {
        let shorter = text::without(item, &["metadata", "managedFields"]);
        let (mut value, _) = json::decode(shorter.as_deref().unwrap_or(item))?;
        meta::of_mut(&mut value).set_type(&api_version, &resource.kind);

        trim::listed(&mut value);
        objects.extend(Object::new(value, true)?);
    }
    Ok(objects)
}
