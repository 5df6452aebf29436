//! The workloads of a question, with what the API server knows of them: the stored object, quotas, and what admission
//! makes of a new pod.
//!
//! Invariant: the only requests that are no reads are dry runs. The forecast shows the end of a rollout, not the surge
//! during it.

use std::collections::{BTreeSet, HashSet};

use apimachinery::views::{View, ViewMut, appsv1, corev1, resourcev1, schedulingv1};
use apimachinery::{Value, defaults, kinds, meta};
use http::Method;
use kubeclient::{ApiResource, Client, Error, ListOptions, Served};

use super::ForecastError;
use super::quotas::Quotas;
use super::rehearsal::Rehearsal;
use super::workload::{Shape, Workload, template};
use crate::snapshot::Snapshot;
use crate::storage::StorageKind;
use crate::watches::{SOURCES, Source};

/// As many as Kubernetes supports in a cluster.
pub(super) const PODS_MAX: u64 = 150_000;

#[derive(Default)]
pub(super) struct Rollout {
    pub(super) workloads: Vec<Workload>,
    /// PersistentVolumeClaims that do not exist yet.
    claims: Vec<Value>,
    quotas: Quotas,
    pub(super) notes: Vec<String>,
}

impl Rollout {
    pub(super) async fn of_stored(
        client: &Client,
        snapshot: &Snapshot,
        [kind, namespace, name]: [&str; 3],
        replicas: Option<u32>,
    ) -> Result<Rollout, ForecastError> {
        let served = client.served().await?;
        let resource = find_resource(&served, kind).ok_or_else(|| ForecastError::NoKind(kind.to_owned()))?;
        let no_workload = || ForecastError::NoWorkload(format!("{}/{name}", resource.kind));
        if !resource.namespaced {
            return Err(no_workload());
        }
        let stored =
            client.api_of(&resource.api_version(), &resource.plural).namespace(namespace).get(name).await?;
        let workload = Workload::new(snapshot, stored.clone(), Some(&stored), replicas.map(i64::from));
        let workloads = vec![workload.ok_or_else(no_workload)?];
        Rollout { workloads, ..Rollout::default() }.admitted(client, &[]).await
    }

    /// Adds the objects that the scheduler reads and the cluster lacks to `snapshot`.
    pub(super) async fn of_objects(
        client: &Client,
        snapshot: &mut Snapshot,
        objects: Vec<Value>,
        namespace: &str,
        replicas: Option<u32>,
    ) -> Result<Rollout, ForecastError> {
        let served = client.served().await?;
        let (mut rollout, mut others, mut seen) = (Rollout::default(), Vec::new(), HashSet::new());
        // Of two objects with one name, the later one counts.
        for mut object in objects.into_iter().rev() {
            let resource = served.find_kind(meta::of(&object).api_version(), meta::of(&object).kind());
            if meta::of(&object).namespace().is_empty() && resource.is_none_or(|resource| resource.namespaced)
            {
                meta::of_mut(&mut object).set_namespace(namespace);
            }
            if meta::of(&object).name().is_empty() {
                let name = meta::of(&object).generate_name().trim_end_matches('-').to_owned();
                meta::of_mut(&mut object).set_name(&name);
            }
            let (about, stated) = (meta::of(&object), appsv1::Deployment::of(&object).spec().replicas());
            if !seen.insert([about.group(), about.kind(), about.namespace(), about.name()].map(str::to_owned))
            {
                continue;
            }
            let is_workload = template(&object).is_some();
            let stored = match resource.filter(|_| is_workload && !about.name().is_empty()) {
                Some(resource) => {
                    let api =
                        client.api_of(about.api_version(), &resource.plural).namespace(about.namespace());
                    api.get_opt(about.name()).await?
                }
                None => None,
            };
            fill_in(&mut object)?;
            if !is_workload {
                others.push(object);
                continue;
            }
            // A file without `replicas` leaves their number to an autoscaler.
            let kept = stored.as_ref().and_then(|stored| appsv1::Deployment::of(stored).spec().replicas());
            let replicas = replicas.map(i64::from).or(stated).or(kept);
            rollout.workloads.extend(Workload::new(snapshot, object, stored.as_ref(), replicas));
        }
        if rollout.workloads.is_empty() {
            return Err(ForecastError::NoWorkload("the input".to_owned()));
        }
        rollout.workloads.reverse();
        others.iter().rev().for_each(|object| rollout.add_other(snapshot, object.clone()));
        rollout.admitted(client, &others).await
    }

    fn add_other(&mut self, snapshot: &mut Snapshot, mut object: Value) {
        let about = meta::of(&object);
        let Some(resource) = kinds::find_kind(about.group(), about.version(), about.kind()) else { return };
        let found = SOURCES
            .iter()
            .find(|(_, group, _, plural)| *group == resource.group && *plural == resource.plural);
        let Some((source, ..)) = found else { return };
        let key = (about.namespace(), about.name());
        if snapshot.of(*source).any(|known| (meta::of(known).namespace(), meta::of(known).name()) == key) {
            return;
        }
        match source {
            Source::Storage(StorageKind::Claim) => return self.claims.push(object),
            Source::Storage(StorageKind::Volume) => {
                corev1::PersistentVolumeMut::of(&mut object).status().phase().set("Available");
            }
            _ => {}
        }
        snapshot.add(*source, object);
    }

    /// `others` are objects that are created together with the workloads.
    async fn admitted(mut self, client: &Client, others: &[Value]) -> Result<Rollout, ForecastError> {
        let pods =
            self.workloads.iter().fold(0, |sum: u64, workload| sum.saturating_add(workload.shape.pods()));
        if pods > PODS_MAX {
            return Err(ForecastError::TooManyPods(pods));
        }
        let (mut namespaces, mut notes) = (BTreeSet::new(), BTreeSet::new());
        for workload in &mut self.workloads {
            let namespace = meta::of(&workload.object).namespace().to_owned();
            notes.extend(admit(client, workload, others).await?);
            read_device_templates(client, workload, others).await?;
            namespaces.insert(namespace);
        }
        for namespace in namespaces {
            match client
                .api("", "v1", "resourcequotas")
                .namespace(&namespace)
                .list(&ListOptions::default())
                .await
            {
                Err(error) if error.is_forbidden() => {
                    notes.extend([format!("quotas are not counted: {error}")])
                }
                listed => listed?.items.iter().for_each(|quota| self.quotas.add(quota)),
            }
        }
        self.notes = notes.into_iter().collect();
        Ok(self)
    }

    pub(super) fn play(&self, rehearsal: &mut Rehearsal<'_>) {
        self.claims.iter().for_each(|claim| rehearsal.create_claim(claim.clone()));
        let (mut quotas, mut daemons, mut others) = (self.quotas.clone(), Vec::new(), Vec::new());
        for workload in &self.workloads {
            let pods = workload.reconcile(rehearsal, &mut quotas);
            if matches!(workload.shape, Shape::EachNode) { &mut daemons } else { &mut others }.extend(pods);
        }
        // They can go nowhere else.
        rehearsal.place(daemons);
        rehearsal.place(others);
        rehearsal.retry();
    }
}

/// By plural, kind or short name, with or without the group.
fn find_resource<'s>(served: &'s Served, word: &str) -> Option<&'s ApiResource> {
    let word = word.to_lowercase();
    let (name, group) =
        word.split_once('.').map_or((word.as_str(), None), |(name, group)| (name, Some(group)));
    let mut resources = served.resources.iter().filter(|resource| resource.preferred);
    resources.find(|resource| {
        let built_in = kinds::find(&resource.group, &resource.version, &resource.plural);
        let is_short = built_in.is_some_and(|known| known.short_names.iter().any(|short| short == name));
        group.is_none_or(|group| group == resource.group)
            && (is_short || resource.plural == name || resource.kind.eq_ignore_ascii_case(name))
    })
}

/// Reads an object of a built-in kind as the API server does, and gives it its defaults.
fn fill_in(object: &mut Value) -> Result<(), ForecastError> {
    let about = meta::of(object);
    let Some(resource) = kinds::find_kind(about.group(), about.version(), about.kind()) else {
        return Ok(());
    };
    let workload = format!("{}/{}", about.kind(), about.name());
    resource.read(object).map_err(|error| ForecastError::Invalid { workload, reason: error.to_string() })?;
    defaults::apply(resource, object);
    Ok(())
}

fn find_other<'o>(others: &'o [Value], kind: &str, namespace: &str, name: &str) -> Option<&'o Value> {
    others.iter().find(|other| {
        let other = meta::of(other);
        (other.kind(), other.namespace(), other.name()) == (kind, namespace, name)
    })
}

/// Replaces the workload's pod by what the API server would store. Returns a note if that cannot be asked.
async fn admit(
    client: &Client,
    workload: &mut Workload,
    others: &[Value],
) -> Result<Option<String>, ForecastError> {
    let mut pod = workload.pod.clone();
    let (namespace, spec) = (meta::of(&workload.pod).namespace(), corev1::Pod::of(&workload.pod).spec());
    // The API server does not know yet what is created together with the pod.
    let class = find_other(others, "PriorityClass", "", spec.priority_class_name());
    if class.is_some() {
        corev1::PodMut::of(&mut pod).spec().priority_class_name().remove();
    }
    if find_other(others, "ServiceAccount", namespace, spec.service_account_name()).is_some() {
        corev1::PodMut::of(&mut pod).spec().service_account_name().remove();
        corev1::PodMut::of(&mut pod).spec().service_account().remove();
    }
    meta::of_mut(&mut pod).set_name("binnacle-explain");
    if !apimachinery::names::dns1123_label(namespace).is_empty() {
        return Err(ForecastError::Invalid {
            workload: workload.name(),
            reason: format!("namespace {namespace:?}"),
        });
    }
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let answer = client.request(Method::POST, &path, Some(&pod)).await;
    let unasked = |why: &str| Some(format!("admission has not seen the new pods, because {why}"));
    let mut note = None;
    match answer {
        Ok(admitted) => pod = admitted,
        Err(error) if error.is_not_found() => {
            note = unasked(&format!("the namespace {namespace} does not exist"))
        }
        Err(error) if error.is_forbidden() && error.to_string().contains("cannot create resource") => {
            note = unasked(&format!("you may not create pods in {namespace}, not even as a dry run"));
        }
        Err(Error::Status(status)) => workload.refusal = Some(status.to_string()),
        Err(error) => return Err(error.into()),
    }
    if let Some(pods) = kinds::find("", "v1", "pods") {
        defaults::apply(pods, &mut pod);
    }
    let stored = match spec.priority_class_name() {
        name if name.is_empty() || class.is_some() || note.is_none() => None,
        name => client.api("scheduling.k8s.io", "v1", "priorityclasses").get(name).await.ok(),
    };
    if let Some(class) = class.or(stored.as_ref()).map(schedulingv1::PriorityClass::of) {
        let mut pod = corev1::PodMut::of(&mut pod);
        pod.spec().priority().set(class.value());
        pod.spec().preemption_policy().set(class.preemption_policy().unwrap_or("PreemptLowerPriority"));
    }
    meta::of_mut(&mut pod).remove("managedFields");
    workload.pod = pod;
    Ok(note)
}

async fn read_device_templates(
    client: &Client,
    workload: &mut Workload,
    others: &[Value],
) -> Result<(), Error> {
    let namespace = meta::of(&workload.pod).namespace();
    let claims = corev1::Pod::of(&workload.pod).spec().resource_claims().as_slice();
    for claim in claims {
        let Some(name) = corev1::PodResourceClaim::of(claim).resource_claim_template_name() else { continue };
        let api = client.api("resource.k8s.io", "v1", "resourceclaimtemplates").namespace(namespace);
        let template = match find_other(others, "ResourceClaimTemplate", namespace, name) {
            Some(template) => Some(template.clone()),
            None => api.get_opt(name).await?,
        };
        if let Some(template) = template {
            let spec = resourcev1::ResourceClaimTemplate::of(&template).spec().spec();
            workload.device_templates.insert(name.to_owned(), spec.json().clone());
        }
    }
    Ok(())
}
