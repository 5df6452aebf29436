//! A cluster in memory for tests: the same plans as in the engine, a minimal API server, a scheduler that selects the
//! emptiest node, and a clock that tests control.
//!
//! Invariants: a write of an outdated version fails, as in the real server. `settle` runs until no plan has any
//! actions, and fails if that never happens. An action that the controller's role does not allow fails the test, and
//! so does a write with a field that the table of kinds lacks, or of another type.

mod roles;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use apimachinery::groups::apps::daemon_set::TEMPLATE_GENERATION;
use apimachinery::schema::Schema;
use apimachinery::views::appsv1::ReplicaSet;
use apimachinery::views::corev1::{Node, Pod, TaintEffect};
use apimachinery::{Value, defaults, kinds, meta};
use kubeclient::ObjectText;
use reconciler::prelude::*;
use reconciler::{Failure, Part, Verb};
use serde_json::json;

use crate::command::parse_options;
use crate::registry::{self, Settings};

type Task = (usize, Key);

const ALL_KINDS: &[Kind] = &[
    Kind::Pod,
    Kind::ReplicaSet,
    Kind::Deployment,
    Kind::StatefulSet,
    Kind::DaemonSet,
    Kind::Job,
    Kind::CronJob,
    Kind::PersistentVolumeClaim,
    Kind::EndpointSlice,
    Kind::ControllerRevision,
    Kind::ResourceClaim,
];

pub(crate) struct TestCluster {
    pub(crate) cache: Cache,
    now: Now,
    revision: u64,
    controllers: Vec<Box<dyn Controller>>,
    dirty: BTreeSet<Task>,
    wakes: BTreeMap<Task, u64>,
    failures: BTreeMap<Task, Failure>,
    /// `Reason: text` of every event.
    pub(crate) events: Vec<String>,
    /// Called after every write, to check invariants.
    watch: Option<fn(&Cache)>,
}

impl TestCluster {
    /// With this many simulated nodes.
    pub(crate) fn new(count: u16) -> TestCluster {
        TestCluster::with_flags(count, "")
    }

    /// The flags are separated by spaces.
    pub(crate) fn with_flags(count: u16, flags: &str) -> TestCluster {
        let options = parse_options(flags.split_whitespace().map(Into::into).collect()).unwrap();
        let settings =
            Settings { pod_ranges: options.pod_ranges, tuning: options.tuning, ..Settings::default() };
        let mut controllers = registry::all(&settings);
        controllers.extend(simulator::controllers(count));
        let mut cluster = TestCluster {
            cache: Cache::default(),
            now: Now { wall_s: 1_800_000_000, ms: 1_000_000 },
            revision: 1,
            controllers,
            dirty: BTreeSet::new(),
            wakes: BTreeMap::new(),
            failures: BTreeMap::new(),
            events: Vec::new(),
            watch: None,
        };
        for number in 1..=count {
            let name = format!("node-{number}");
            let ready = json!({"type": "Ready", "status": "True"});
            let status = json!({"conditions": [ready], "nodeInfo": {"kubeletVersion": "v1-simulated"}});
            cluster.create(Kind::Node, json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "status": status})).unwrap();
        }
        cluster
    }

    fn add(&mut self, controller: impl Controller + 'static) {
        self.controllers.push(Box::new(controller));
    }

    pub(crate) fn check_always(&mut self, check: fn(&Cache)) {
        self.watch = Some(check);
    }

    /// Creates an object as a user would.
    pub(crate) fn create(&mut self, kind: Kind, mut object: Value) -> Result<Value, Failure> {
        let resource = kind.resource();
        let stored = kinds::find(&resource.group, &resource.version, &resource.plural).unwrap();
        meta::of_mut(&mut object).set_type(&kind.api_version(), kind.name());
        if resource.namespaced && meta::of(&object).namespace().is_empty() {
            meta::of_mut(&mut object).set_namespace("d");
        }
        self.revision += 1;
        if meta::of(&object).name().is_empty() {
            let name = format!("{}{}", meta::of(&object).generate_name(), self.revision);
            meta::of_mut(&mut object).set_name(&name);
        }
        let key = Key::of(&object);
        if self.cache.get_json(kind, &key).is_some() {
            return Err(failure(Verb::Create, "already exists"));
        }
        let uid = format!("uid-{}", self.revision);
        if kind == Kind::Job && object["spec"]["selector"].is_null() {
            object["spec"]["selector"] = json!({"matchLabels": {"job": uid}});
            object["spec"]["template"]["metadata"]["labels"]["job"] = json!(uid);
        }
        defaults::apply(stored, &mut object);
        let now = self.now.text();
        meta::of_mut(&mut object).set_uid(&uid).set_generation(1).set_creation_timestamp(&now);
        if object["status"].is_null() {
            object["status"] = defaults::fresh_status(stored, &object);
        }
        self.store(kind, object.clone());
        Ok(object)
    }

    /// Changes an object as a user would.
    pub(crate) fn change(&mut self, kind: Kind, name: &str, change: impl FnOnce(&mut Value)) {
        let mut object = (**self.stored(kind, name)).clone();
        change(&mut object);
        self.update(kind, Part::Main, object).unwrap();
    }

    /// Changes the status of an object as a kubelet or a driver would.
    pub(crate) fn change_status(&mut self, kind: Kind, name: &str, change: impl FnOnce(&mut Value)) {
        let mut object = (**self.stored(kind, name)).clone();
        change(&mut object);
        self.update(kind, Part::Status, object).unwrap();
    }

    /// Renews a Lease as its holder would.
    pub(crate) fn renew(&mut self, namespace: &str, name: &str) {
        let mut lease = (**self.cache.get_json(Kind::Lease, &Key::new(namespace, name)).unwrap()).clone();
        lease["spec"]["renewTime"] = json!(apimachinery::time::format_us(self.now.wall_s * 1_000_000));
        self.store(Kind::Lease, lease);
    }

    pub(crate) fn delete(&mut self, kind: Kind, name: &str) {
        let object = self.stored(kind, name).clone();
        self.end(kind, &object, None);
    }

    /// Deletes an object as `--cascade=orphan` does.
    pub(crate) fn delete_and_orphan(&mut self, kind: Kind, name: &str) {
        let owner = (**self.stored(kind, name)).clone();
        for kind in ALL_KINDS {
            for mut object in self.dependents(*kind, &owner) {
                meta::of_mut(&mut object).remove("ownerReferences");
                self.store(*kind, object);
            }
        }
        self.delete(kind, name);
    }

    fn update(&mut self, kind: Kind, part: Part, mut object: Value) -> Result<(), Failure> {
        let key = Key::of(&object);
        let Some(old) = self.cache.get_json(kind, &key).cloned() else {
            return Err(failure(Verb::Update, "not found"));
        };
        if meta::of(&old).resource_version() != meta::of(&object).resource_version() {
            return Err(failure(Verb::Update, "changed meanwhile"));
        }
        let generation = meta::of(&old).generation();
        match part {
            Part::Main => {
                object["status"] = old["status"].clone();
                let changed = object["spec"] != old["spec"];
                meta::of_mut(&mut object).set_generation(generation + i64::from(changed));
                if kind == Kind::DaemonSet && object["spec"]["template"] != old["spec"]["template"] {
                    meta::of_mut(&mut object).set_annotation(TEMPLATE_GENERATION, &generation.to_string());
                }
            }
            Part::Status | Part::PatchedStatus => object["spec"] = old["spec"].clone(),
            Part::Ownership | Part::Labels => {
                let written = std::mem::replace(&mut object, (*old).clone());
                for field in ["ownerReferences", "finalizers", "labels"] {
                    meta::of_mut(&mut object).set(field, meta::of(&written).field(field).cloned());
                }
            }
        }
        if object == *old {
            return Ok(());
        }
        let gone = meta::of(&object).deletion_timestamp().is_some()
            && meta::of(&object).finalizers().next().is_none()
            && meta::of(&object).deletion_grace_period_s().unwrap_or(0) == 0;
        if gone {
            self.forget(kind, &object)
        } else {
            self.store(kind, object)
        }
        Ok(())
    }

    fn end(&mut self, kind: Kind, object: &Value, grace_s: Option<i64>) {
        let key = Key::of(object);
        let Some(current) = self.cache.get_json(kind, &key).cloned() else { return };
        let is_bound = kind == Kind::Pod
            && !Pod::of(&current).spec().node_name().is_empty()
            && !Pod::of(&current).is_finished();
        let grace_s = if is_bound { grace_s.unwrap_or(30) } else { 0 };
        if grace_s == 0 && meta::of(&current).finalizers().next().is_none() {
            return self.forget(kind, &current);
        }
        let now = self.now.text();
        let mut ending = (*current).clone();
        meta::of_mut(&mut ending).set_deletion(&now, grace_s);
        if ending != *current {
            self.store(kind, ending);
        }
    }

    fn store(&mut self, kind: Kind, mut object: Value) {
        self.revision += 1;
        meta::of_mut(&mut object).set_resource_version(&self.revision.to_string());
        let key = Key::of(&object);
        let old = self.cache.get_json(kind, &key).cloned();
        let new = Arc::new(object);
        self.observe(kind, old.as_deref(), Some(&new));
        self.cache.apply(kind, ObjectText::of(&new), self.now.ms);
        self.cache.advance(kind, self.revision);
        self.spread(Change { kind, old: old.as_deref(), new: Some(&*new), at_ms: self.now.ms });
    }

    /// Deletes the object and its dependents.
    fn forget(&mut self, kind: Kind, object: &Value) {
        self.observe(kind, Some(object), None);
        self.cache.remove(kind, object);
        self.spread(Change { kind, old: Some(object), new: None, at_ms: self.now.ms });
        for kind in ALL_KINDS {
            for object in self.dependents(*kind, object) {
                self.end(*kind, &object, None);
            }
        }
    }

    fn dependents(&self, kind: Kind, owner: &Value) -> Vec<Value> {
        let is_dependent = |object: &Value| {
            meta::of(object).controller().is_some_and(|found| found.uid == meta::of(owner).uid())
        };
        self.cache
            .all_json(kind)
            .filter(|object| is_dependent(object))
            .map(|object| Value::clone(object))
            .collect()
    }

    fn observe(&mut self, kind: Kind, old: Option<&Value>, new: Option<&Value>) {
        let resource = Arc::new(kind.resource());
        for (index, controller) in self.controllers.iter_mut().enumerate() {
            for (key, delay_ms) in controller.observe(&self.cache, &resource, old, new) {
                self.wakes.entry((index, key)).or_insert(self.now.ms + delay_ms);
            }
        }
    }

    fn spread(&mut self, change: Change<'_>) {
        let mut keys = Vec::new();
        for (controller, row) in self.controllers.iter_mut().enumerate() {
            if row.watches().contains(&change.kind) {
                row.affected(&self.cache, &change, &mut keys);
                self.dirty.extend(keys.drain(..).map(|key| (controller, key)));
            }
        }
        if let Some(check) = self.watch {
            check(&self.cache);
        }
    }

    /// Binds pending pods to the node with the fewest pods that they may use.
    fn schedule(&mut self) -> bool {
        let is_pending = |pod: &Pod<'_>| pod.spec().node_name().is_empty() && !pod.is_terminating();
        let pending: Vec<Arc<Value>> =
            self.cache.all::<Pod>().filter(is_pending).map(|pod| self.cache.share(pod)).collect();
        let mut bound = false;
        for pod in pending {
            let pod = Pod::of(&pod);
            let selector = placement::NodeSelector::of_pod(pod.spec());
            let tainted = |node: &Node<'_>| {
                let tolerations = pod.spec().tolerations();
                let mut taints = node
                    .spec()
                    .taints()
                    .iter()
                    .filter(|taint| taint.effect_enum() != TaintEffect::PreferNoSchedule);
                taints.any(|taint| {
                    !tolerations.iter().any(|toleration| placement::tolerates(toleration, taint))
                })
            };
            let nodes = self.cache.all::<Node>().filter(|node| selector.matches_node(*node));
            let nodes = nodes.filter(|node| !tainted(node)).map(|node| node.meta().name());
            let node = nodes.min_by_key(|node| self.cache.pods_on(node).count()).map(str::to_owned);
            if let Some(node) = node {
                let mut placed = pod.to_json();
                placed["spec"]["nodeName"] = json!(node);
                self.store(Kind::Pod, placed);
                bound = true;
            }
        }
        bound
    }

    /// Runs controllers, scheduler and nodes until nothing is left to do at the current time.
    pub(crate) fn settle(&mut self) {
        for _ in 0..20_000 {
            let Some(task) = self.dirty.pop_first() else {
                if self.schedule() {
                    continue;
                }
                return;
            };
            self.plan(task);
        }
        panic!("never settles: {:?}", self.dirty);
    }

    fn plan(&mut self, task: Task) {
        let failure = self.failures.remove(&task);
        let failed_before = failure.is_some();
        let context = Context { cache: &self.cache, now: self.now, failure: failure.as_ref() };
        let plan = self.controllers[task.0].plan(&context, &task.1);
        if let Some(wake_ms) = plan.wake_ms {
            self.wakes.insert(task.clone(), self.now.ms + wake_ms);
        }
        let before = self.revision;
        for action in plan.actions {
            roles::check(self.controllers[task.0].name(), &action);
            self.check_fields(&action);
            if let Err(failure) = self.execute(action) {
                self.failures.insert(task.clone(), failure);
                if failed_before {
                    self.wakes.insert(task, self.now.ms + 1000);
                } else {
                    self.dirty.insert(task);
                }
                return;
            }
        }
        if self.revision != before {
            self.dirty.insert(task);
        }
    }

    /// Decodes a write strictly. Fields that it leaves as they are come from the test, and are skipped.
    fn check_fields(&self, action: &Action) {
        let (kind, object) = match action {
            Action::Create { kind, object, .. } => (kind, &**object),
            Action::Update { kind, object, .. } => (kind, object),
            _ => return,
        };
        let old = self.cache.get_json(*kind, &Key::of(object)).map_or(&Value::Null, |old| &**old);
        let unknown = apimachinery::json::prune_changed(
            Schema::builtin(),
            kind.type_name().unwrap(),
            &mut object.clone(),
            old,
        );
        assert!(unknown.as_ref().is_ok_and(Vec::is_empty), "{unknown:?} in {object}");
    }

    fn execute(&mut self, action: Action) -> Result<(), Failure> {
        match action {
            Action::Create { kind, object, report } => {
                let created = self.create(kind, Value::clone(&object))?;
                if let Some(report) = report {
                    let text = report.done.1.replace("{}", meta::of(&created).name());
                    self.events.push(format!("{}: {text}", report.done.0));
                }
            }
            Action::Update { kind, part, object } => self.update(kind, part, object)?,
            Action::Delete { kind, object, grace_period_s, .. } => self.end(kind, &object, grace_period_s),
            Action::Confirm { kind, key, expected } => {
                let found = self.cache.get_json(kind, &key);
                assert!(
                    expected.holds(found.map(|found| &**found)),
                    "this cache is never outdated: {expected:?}"
                );
            }
            Action::Event(note) => self.events.push(format!("{}: {}", note.reason, note.text)),
            Action::Live(_) | Action::Regardless => {}
        }
        Ok(())
    }

    /// Advances the clock, with everything that happens meanwhile.
    pub(crate) fn wait_s(&mut self, seconds: u64) {
        let end_ms = self.now.ms + seconds * 1000;
        loop {
            self.settle();
            let next = self
                .wakes
                .iter()
                .min_by_key(|(_, due_ms)| **due_ms)
                .map(|(task, due_ms)| (task.clone(), *due_ms));
            match next.filter(|(_, due_ms)| *due_ms <= end_ms) {
                Some((task, due_ms)) => {
                    self.wakes.remove(&task);
                    self.move_to(due_ms);
                    self.dirty.insert(task);
                }
                None => {
                    self.move_to(end_ms);
                    return self.settle();
                }
            }
        }
    }

    fn move_to(&mut self, ms: u64) {
        let ms = ms.max(self.now.ms);
        let start_s = self.now.wall_s - i64::try_from(self.now.ms / 1000).unwrap();
        self.now = Now { wall_s: start_s + i64::try_from(ms / 1000).unwrap(), ms };
    }

    fn stored(&self, kind: Kind, name: &str) -> &Arc<Value> {
        self.cache.get_json(kind, &Key::new(home(kind), name)).unwrap_or_else(|| panic!("no {name}"))
    }

    pub(crate) fn get<'a, T: Object<'a>>(&'a self, name: &str) -> T {
        T::of(self.stored(T::KIND, name))
    }

    pub(crate) fn uids(&self, kind: Kind) -> Vec<String> {
        self.cache.all_json(kind).map(|object| meta::of(object).uid().to_owned()).collect()
    }

    /// The current time in the format of API objects.
    pub(crate) fn time(&self) -> String {
        self.now.text()
    }

    /// `3 Running nginx:2, 1 Succeeded nginx:1`: pods by phase and image.
    pub(crate) fn pods(&self) -> String {
        let mut groups: BTreeMap<String, usize> = BTreeMap::new();
        for pod in self.cache.all::<Pod>() {
            let phase = if pod.is_terminating() { "Terminating" } else { pod.status().phase() };
            let image = pod.spec().containers().first().map_or("", |container| container.image());
            *groups.entry(format!("{phase} {image}")).or_default() += 1;
        }
        groups.iter().map(|(group, count)| format!("{count} {group}")).collect::<Vec<_>>().join(", ")
    }
}

/// The namespace of the objects in these tests.
fn home(kind: Kind) -> &'static str {
    if kind.resource().namespaced { "d" } else { "" }
}

/// This cluster refuses nothing, so each failure is a conflict.
fn failure(verb: Verb, message: &str) -> Failure {
    Failure { verb, message: message.to_owned(), conflict: true }
}

/// A workload with one container.
pub(crate) fn workload(name: &str, replicas: i64, image: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "c", "image": image}]}}}})
}

pub(crate) fn set_image(object: &mut Value, image: &str) {
    object["spec"]["template"]["spec"]["containers"][0]["image"] = json!(image);
}

#[test]
#[should_panic(expected = "status.readyReplica")]
fn a_misspelt_field_in_a_write_fails_the_test() {
    let mut cluster = TestCluster::new(0);
    cluster.add(Stateless {
        name: "replicaset-controller",
        watches: &[Kind::ReplicaSet],
        affected: |_, change, keys| keys.push(change.key()),
        plan: |context, key| {
            let set = context.cache.get::<ReplicaSet>(&key.namespace, &key.name).unwrap();
            Action::status(Kind::ReplicaSet, set.with_status(json!({"readyReplica": 1}))).into()
        },
    });
    cluster.create(Kind::ReplicaSet, workload("web", 0, "web:1")).unwrap();
    cluster.settle();
}
