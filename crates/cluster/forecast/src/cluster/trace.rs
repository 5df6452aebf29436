//! What has happened to the pods and budgets of a run, and what the run could not do.
//!
//! Not here: who writes it (observer.rs, gate.rs), what it means (run/fates.rs).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use apimachinery::meta::OwnerReference;

use crate::answer::BudgetOutcome;
use crate::change::PODS_MAX;

/// A controller is in a loop if it has lost this many new pods for each that it had at once, and a few more.
const TURNOVER_MAX: usize = 20;
const TURNOVER_FREE: usize = 100;

/// Namespace and name.
pub(crate) type Key = (String, String);

#[derive(Default)]
pub(crate) struct Trace {
    pub(crate) pods: Vec<PodTrace>,
    /// Positions in `pods`, by uid.
    pub(crate) positions: HashMap<String, usize>,
    /// Those that live and have no node.
    pub(crate) unplaced: BTreeSet<usize>,
    /// Each change of a pod's availability since the change began, in its order.
    pub(crate) readiness: Vec<(usize, bool)>,
    /// By the uid of a ReplicaSet or a Job, its controller.
    pub(crate) parents: HashMap<String, Owner>,
    /// By uid.
    pub(crate) controllers: HashMap<String, Turnover>,
    pub(crate) budgets: BTreeMap<Key, BudgetOutcome>,

    /// By the uid of a controller, why its last creation has failed. For objects without one, by their namespace.
    pub(crate) refusals: HashMap<String, String>,
    /// Pods that are being created, each with what was not run for it.
    pub(crate) creations: HashMap<Key, Option<Doubt>>,
    /// What was not run for other objects.
    pub(crate) doubts: BTreeSet<Doubt>,
    /// The uids of controllers that do not run, and whose pods are not to be replaced.
    pub(crate) retired: HashSet<String>,
    /// Treats all such controllers as retired. In a rehearsal, a missing controller was probably deleted.
    pub(crate) retires_all: bool,
    pub(crate) forbids_preemption: bool,

    pub(crate) has_begun: bool,
    /// Counts the changes that keep a run from rest.
    pub(crate) changes: u64,
    /// When the last pod that waits for its turn in the order of the run will be made.
    pub(crate) held_until: Option<tokio::time::Instant>,
    /// The longest `minReadySeconds` of a workload whose pods have changed.
    pub(crate) longest_wait: Duration,
    pub(crate) created: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

/// Something that the outcome depends on and that was not run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Doubt {
    pub(crate) is_webhook: bool,
    pub(crate) text: String,
}

/// The pods of one controller.
#[derive(Default)]
pub(crate) struct Turnover {
    pub(crate) living: usize,
    pub(crate) peak: usize,
    /// Pods that were created in the run, and have left.
    pub(crate) lost: usize,
    /// By revision: how many pods did not become ready in the source, and have left without a replacement yet.
    pub(crate) unready: HashMap<String, usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Living,
    /// Its containers have ended by themselves.
    Finished,
    Terminating,
    Gone,
}

#[derive(Default)]
pub(crate) struct PodTrace {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) controller: Option<Owner>,
    /// Its controller does not run in a forecast, or does not exist.
    pub(crate) is_foreign: bool,
    pub(crate) claims: Vec<String>,

    pub(crate) state: State,
    /// Empty while it has none.
    pub(crate) node: String,
    pub(crate) is_ready: bool,

    /// The source does not have it.
    pub(crate) is_made: bool,
    /// Its node in the source.
    pub(crate) source_node: String,
    /// When the change began; `None` if it did not live then.
    pub(crate) before: Option<Before>,
    /// It was created after the change began.
    pub(crate) is_new: bool,

    /// The node on which it has preempted others.
    pub(crate) nominated: String,
    pub(crate) departure: Departure,
    /// A claim that another pod used when this one got its node, and that pod's node.
    pub(crate) shared_claim: Option<(String, String)>,
    pub(crate) doubt: Option<Doubt>,
}

#[derive(Clone, Copy)]
pub(crate) struct Before {
    pub(crate) is_placed: bool,
    pub(crate) is_ready: bool,
}

/// How a pod has left.
#[derive(Default)]
pub(crate) struct Departure {
    pub(crate) is_preempted: bool,
    pub(crate) has_empty_dir: bool,
}

impl Owner {
    pub(crate) fn of(reference: OwnerReference<'_>) -> Owner {
        Owner {
            kind: reference.kind.to_owned(),
            name: reference.name.to_owned(),
            uid: reference.uid.to_owned(),
        }
    }

    /// Such as `Deployment/web`.
    pub(crate) fn label(&self) -> String {
        format!("{}/{}", self.kind, self.name)
    }
}

impl Doubt {
    pub(crate) fn new(text: String) -> Doubt {
        Doubt { is_webhook: false, text }
    }
}

impl Turnover {
    pub(crate) fn is_endless(&self) -> bool {
        self.lost > TURNOVER_MAX * self.peak + TURNOVER_FREE
    }
}

impl PodTrace {
    pub(crate) fn key(&self) -> Key {
        (self.namespace.clone(), self.name.clone())
    }

    pub(crate) fn has_left(&self) -> bool {
        matches!(self.state, State::Terminating | State::Gone)
    }

    pub(crate) fn is_controlled_by(&self, kind: &str) -> bool {
        self.controller.as_ref().is_some_and(|owner| owner.kind == kind)
    }

    /// Whether the pod exists because its node does: a static pod, or one of a DaemonSet.
    pub(crate) fn belongs_to_node(&self) -> bool {
        self.is_controlled_by("DaemonSet") || self.is_controlled_by("Node")
    }
}

impl Trace {
    /// The state from which the change starts.
    pub(crate) fn begin(&mut self) {
        self.has_begun = true;
        self.doubts.clear();

        for pod in self.pods.iter_mut().filter(|pod| pod.state == State::Living) {
            pod.before = Some(Before { is_placed: !pod.node.is_empty(), is_ready: pod.is_ready });
        }
        for budget in self.budgets.values_mut() {
            budget.before = budget.after;
            budget.lowest = budget.after;
        }
    }

    pub(crate) fn set_ready(&mut self, position: usize, is_ready: bool) {
        let was_ready = std::mem::replace(&mut self.pods[position].is_ready, is_ready);
        if was_ready != is_ready && self.has_begun {
            self.readiness.push((position, is_ready));
        }
    }

    /// The workload that users know the pod by: for a pod of a Deployment not its ReplicaSet.
    pub(crate) fn owner_of(&self, pod: &PodTrace) -> String {
        match pod.controller.as_ref().filter(|owner| owner.kind != "Node") {
            Some(owner) => self.parents.get(&owner.uid).unwrap_or(owner).label(),
            None => format!("Pod/{}", pod.name),
        }
    }

    /// The uids of the pod, its controller, and the controller of that.
    pub(crate) fn ancestry<'a>(&'a self, pod: &'a PodTrace) -> impl Iterator<Item = &'a str> {
        let parent = pod.controller.as_ref().and_then(|owner| self.parents.get(&owner.uid));
        [&*pod.uid].into_iter().chain(pod.controller.iter().chain(parent).map(|owner| &*owner.uid))
    }

    /// Why the object with this uid, or one that it controls, cannot create what it needs.
    pub(crate) fn refusal_of(&self, uid: &str) -> Option<&str> {
        let of_child = || {
            let mut refused = self.refusals.iter();
            refused
                .find(|(child, _)| self.parents.get(*child).is_some_and(|parent| parent.uid == uid))
                .map(|it| it.1)
        };
        self.refusals.get(uid).or_else(of_child).map(String::as_str)
    }

    pub(crate) fn check_size(&self) -> Result<()> {
        ensure!(
            self.created <= PODS_MAX,
            "the change makes more than the {PODS_MAX} pods that a cluster can have"
        );
        Ok(())
    }
}
