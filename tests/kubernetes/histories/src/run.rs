//! Runs histories in a cluster, ours or the real one: all take their next step, and then the controllers come to rest.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::meta;
use apimachinery::version::Release;
use apimachinery::views::View;
use apimachinery::views::corev1::{Event, Pod};
use apimachinery::views::storagev1::VolumeAttachment;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kubeclient::{Client, Informer, InformerEvent, InformerOptions, Value};
use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::family::{Family, Manager, Program, Scene};
use crate::kubelet;
use crate::names::now_s;
use crate::observer::{Observation, Observer, objects};
use crate::recording::{RecordedStep, Recording};
use crate::resources::Resource;
use crate::scores::{SCORES, Scores};
use crate::step::{Action, REQUEST, Request, Step, Verb};

const HISTORIES_AT_ONCE: usize = 8;
/// Controllers that have not come to rest after this time never will.
const UNREST_MAX: Duration = Duration::from_secs(900);
const EVENT_DELAY_S_MAX: i64 = 2;
/// For shared objects to take effect.
const SETUP_TIME: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct History {
    pub(crate) family: &'static Family,
    pub(crate) seed: u64,
    pub(crate) release: Release,
    /// `None`: the family's generator makes them.
    pub(crate) steps: Option<VecDeque<Step>>,
}

struct Running {
    history: History,
    scene: Scene,
    recording: Recording,
    /// At the last rest.
    state: Observation,
}

/// What differs between our cluster and the real one.
pub(crate) trait Side {
    /// How long nothing must change before the programs are at rest.
    fn quiet(&self) -> Duration;

    /// Starts or stops the controllers or the scheduler.
    async fn set_running(&mut self, is_running: bool) -> Result<()>;

    /// Whether the programs have no work in their queues.
    async fn is_idle(&self) -> Result<bool>;

    /// By the name of each pod of the namespace for which the scheduler has compared several nodes.
    async fn scores(&self, namespace: &str) -> Result<BTreeMap<String, Scores>>;
}

struct Cluster {
    client: Client,
    /// By the name of the history.
    observers: Mutex<HashMap<String, Observer>>,
    last_change: Mutex<Instant>,
}

pub(crate) async fn run(
    client: Client,
    histories: Vec<History>,
    start_s: i64,
    side: &mut impl Side,
) -> Result<Vec<Recording>> {
    let &History { family: Family { manager, .. }, release, .. } = histories.first().context("no history")?;
    let start = |history: History| {
        let family = history.family.name.to_owned();
        let recording =
            Recording { family, seed: history.seed, minor: release.0, start_s, steps: Vec::new() };
        Running {
            history,
            scene: Scene::new(&recording.name(), release),
            recording,
            state: Observation::new(),
        }
    };
    let mut all: Vec<Running> = histories.into_iter().map(start).collect();
    let observers = all.iter().map(|each| (each.recording.name(), Observer::new(start_s))).collect();
    let cluster =
        Arc::new(Cluster { client, observers: Mutex::new(observers), last_change: Instant::now().into() });
    let namespaces = all
        .iter()
        .map(|each| Request::with_object(Verb::Create, "Namespace", &each.scene.namespace, json!({})));
    for request in (manager.setup)().into_iter().chain(namespaces) {
        request.send(&cluster.client, "").await?;
    }
    sleep(SETUP_TIME).await;
    let _watches = cluster.watch(manager, release);
    side.set_running(true).await?;
    cluster.wait_for_rest(side).await?;
    match manager.program {
        Program::Controllers => cluster.run_together(&mut all, side).await?,
        Program::Scheduler => {
            for each in &mut all {
                cluster.run_together(std::slice::from_mut(each), side).await?;
                for kind in ["Pod", "Node", "ResourceSlice", "DeviceClass", "DeviceTaintRule"] {
                    for object in objects(&each.state, kind) {
                        Request::removal(kind, object).send(&cluster.client, "").await?;
                    }
                }
            }
        }
    }
    Ok(all.into_iter().map(|each| each.recording).collect())
}

impl Running {
    fn next_step(&mut self) -> Option<Step> {
        match &mut self.history.steps {
            Some(steps) => steps.pop_front(),
            None => self.scene.next_step(self.history.family, &self.state),
        }
    }

    /// Adds the scores of the pods that are bound. Chance decides between equal nodes, so a tie ends the history.
    fn add_scores(&mut self, scores: &BTreeMap<String, Scores>, step: &mut Step, state: &mut Observation) {
        for (pod, scores) in scores {
            if state.get(&format!("Pod/{pod}")).is_some_and(|pod| !Pod::of(pod).spec().node_name().is_empty())
            {
                state.insert(format!("{SCORES}/{pod}"), scores.describe());
            }
            if scores.is_tie() {
                self.history.steps = Some(VecDeque::new());
                step.undetermined
                    .extend(self.history.family.manager.kinds.iter().map(|&kind| kind.to_owned()));
            }
        }
    }

    fn requests(&self, action: &Action) -> Vec<Request> {
        let pods = objects(&self.state, "Pod");
        match action {
            Action::Request(request) => vec![request.clone()],
            Action::StartPods(fates) => {
                let new = pods.filter(|pod| kubelet::is_new(pod)).zip(fates.iter().cycle());
                new.flat_map(|(pod, fate)| kubelet::set_fate(pod, *fate)).collect()
            }
            Action::FinishPods => {
                pods.filter(|pod| kubelet::is_stopping(pod)).flat_map(kubelet::finish).collect()
            }
        }
    }
}

impl Cluster {
    async fn run_together(&self, all: &mut [Running], side: &mut impl Side) -> Result<()> {
        loop {
            let steps: Vec<(&mut Running, Step)> =
                all.iter_mut().filter_map(|each| each.next_step().map(|step| (each, step))).collect();
            let Some(wait_s) = steps.iter().map(|(_, step)| step.wait_s).max() else { return Ok(()) };
            let restarts = steps.iter().any(|(_, step)| step.restarts);
            if restarts {
                side.set_running(false).await?;
            }
            let acting = stream::iter(&steps).map(|(each, step)| self.act(each, step));
            acting.buffer_unordered(HISTORIES_AT_ONCE).try_collect::<()>().await?;
            if restarts {
                side.set_running(true).await?;
            }
            sleep(Duration::from_secs(wait_s)).await;
            self.wait_for_rest(side).await?;
            for (each, mut step) in steps {
                let mut state = self.observer(&each.scene.namespace, |observer| {
                    observer.rest();
                    observer.state.clone()
                });
                if each.history.family.manager.program == Program::Scheduler {
                    each.add_scores(&side.scores(&each.scene.namespace).await?, &mut step, &mut state);
                }
                each.recording.steps.push(RecordedStep::between(step, &each.state, &state));
                each.state = state;
            }
        }
    }

    fn observer<T>(&self, history: &str, work: impl FnOnce(&mut Observer) -> T) -> T {
        work(self.observers.lock().get_mut(history).expect("each history has an observer"))
    }

    fn watch(self: &Arc<Self>, manager: &Manager, release: Release) -> JoinSet<()> {
        let mut watches = JoinSet::new();
        let served = manager.kinds.iter().filter(|kind| Resource::of(kind).since <= release);
        for &kind in served.chain(&["Event"]) {
            let api = Resource::of(kind).api(&self.client, "");
            let mut informer = Informer::start(api, InformerOptions::default(), CancellationToken::new());
            let cluster = self.clone();
            watches.spawn(async move {
                while let Some(change) = informer.next().await {
                    cluster.see(kind, change);
                }
            });
        }
        watches
    }

    fn see(&self, kind: &'static str, change: InformerEvent) {
        let (object, is_new, is_removed) = match change {
            InformerEvent::Applied { object, old, .. } => (object, old.is_none(), false),
            InformerEvent::Deleted { object } => (object, false, true),
            InformerEvent::Synced => return,
        };
        let is_event = kind == "Event";
        // A controller whose writes are refused repeats its events for ever. Its new events queue behind them.
        let is_late = || {
            Event::of(&object)
                .last_timestamp()
                .unix_s()
                .is_some_and(|at_s| at_s + EVENT_DELAY_S_MAX < now_s())
        };
        if is_new || !is_event || is_late() {
            *self.last_change.lock() = Instant::now();
        }
        let mut observers = self.observers.lock();
        let history = histories_of(&object, is_event).find(|name| observers.contains_key(*name));
        match history.and_then(|name| observers.get_mut(name)) {
            Some(observer) if is_event => observer.see_event(object),
            Some(observer) => observer.see_object(kind, object, is_removed),
            None => {}
        }
    }

    async fn act(&self, running: &Running, step: &Step) -> Result<()> {
        let history = &running.scene.namespace;
        for (number, action) in step.actions.iter().enumerate() {
            for request in running.requests(action) {
                let text = serde_json::to_string(&request)?;
                let request: Request =
                    serde_json::from_str(&self.observer(history, |observer| observer.names.resolve(&text)))?;
                let Err(error) = request.send(&self.client, history).await else { continue };
                let Some(status) = error.status() else { bail!("{history}: {text}: {error}") };
                // The kubelet comes too late for a pod that a controller has just deleted.
                if matches!(action, Action::Request(_))
                    && !step.undetermined.iter().any(|kind| kind == REQUEST)
                {
                    let key = format!("{REQUEST}/{}.{number}", running.recording.steps.len());
                    self.observer(history, |observer| observer.state.insert(key, json!(status.code)));
                }
            }
        }
        Ok(())
    }

    async fn wait_for_rest(&self, side: &impl Side) -> Result<()> {
        let began = Instant::now();
        let mut since = began;
        loop {
            ensure!(began.elapsed() < UNREST_MAX, "the controllers do not come to rest");
            sleep_until(since + side.quiet()).await;
            let is_quiet = || *self.last_change.lock() <= since;
            since = match is_quiet() {
                true if side.is_idle().await? && is_quiet() => return Ok(()),
                true => Instant::now(),
                false => *self.last_change.lock(),
            };
        }
    }
}

/// The names of the histories that an object may belong to: its namespace, or a beginning of its name. An attachment,
/// whose name is a hash, belongs to the history of its node.
fn histories_of(object: &Value, is_event: bool) -> impl Iterator<Item = &str> {
    let (about, meta) = (Event::of(object).involved_object(), meta::of(object));
    let (namespace, name) =
        if is_event { (about.namespace(), about.name()) } else { (meta.namespace(), meta.name()) };
    let attachment = VolumeAttachment::of(object).spec();
    let name = if attachment.attacher().is_empty() { name } else { attachment.node_name() };
    let text = if namespace.is_empty() { name } else { namespace };
    text.match_indices('-').map(|(end, _)| &text[..end]).chain([text])
}
