//! Plans: the actions that a controller wants for a key.
//!
//! Not here: when plans are made (engine.rs), executing the actions (engine/execute.rs).

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::{Value, meta};
use futures_util::future::BoxFuture;
use kubeclient::{Client, Error, EventRecorder, EventType, RecordedEvent};

use crate::kinds::Kind;
use crate::object::{HasStatus, Key, Object};

#[derive(Debug, Default)]
pub struct Plan {
    /// Executed in this order, but neighbouring actions of the same type on the same kind run concurrently.
    pub actions: Vec<Action>,
    /// Plan again after this time, even if nothing changes.
    pub wake_ms: Option<u64>,
}

impl Plan {
    pub fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Sets a timer for the next plan; the earliest one counts.
    pub fn wake_in_s(&mut self, seconds: i64) {
        self.wake_in_ms(u64::try_from(seconds.max(1)).unwrap_or(1).saturating_mul(1000));
    }

    pub fn wake_in_ms(&mut self, ms: u64) {
        self.wake_ms = Some(self.wake_ms.map_or(ms, |known| known.min(ms)));
    }

    /// Writes `status` unless the object has it already.
    pub fn set_status<'a, T: HasStatus<'a>>(&mut self, object: T, status: Value) {
        if !object.has_status(&status) {
            self.push(Action::status(T::KIND, object.with_status(status)));
        }
    }

    /// Whether the plan has nothing but events.
    pub fn is_idle(&self) -> bool {
        self.actions.iter().all(|action| matches!(action, Action::Event(_) | Action::Regardless))
    }

    /// Adds actions that run even if earlier ones fail.
    pub fn push_regardless(&mut self, actions: Vec<Action>) {
        if !self.actions.is_empty() && !actions.is_empty() {
            self.push(Action::Regardless);
        }
        self.actions.extend(actions);
    }

    /// Writes the status if the plan is idle. If the last plan was refused, or a name was taken, it is written before
    /// the actions, so that it is also current while they fail. They run even if it is the status that is refused.
    pub fn set_status_if_idle_or_refused<'a>(
        &mut self,
        last_failure: Option<&Failure>,
        object: impl HasStatus<'a>,
        status: impl FnOnce() -> Value,
    ) {
        if self.is_idle()
            || last_failure.is_some_and(|failure| !failure.conflict || failure.verb == Verb::Create)
        {
            let actions = std::mem::take(&mut self.actions);
            self.set_status(object, status());
            self.push_regardless(actions);
        }
    }
}

impl From<Action> for Plan {
    fn from(action: Action) -> Plan {
        Plan { actions: vec![action], wake_ms: None }
    }
}

impl From<Vec<Action>> for Plan {
    fn from(actions: Vec<Action>) -> Plan {
        Plan { actions, wake_ms: None }
    }
}

/// The part of an object that an update writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Main,
    Status,
    /// Owner references and finalizers, by a patch: the roles of most controllers allow no update of a pod.
    Ownership,
    /// New values of labels, by a patch.
    Labels,
    /// The status, by a patch, for roles that allow no update of it.
    PatchedStatus,
}

/// What the API server must show of an object before a plan goes on.
#[derive(Clone, Debug)]
pub enum Precondition {
    /// The object with this uid exists and is not being deleted.
    Living(String),
    /// The object has this resource version.
    Version(String),
    /// The object with this uid does not exist.
    Gone(String),
    /// No object has the name.
    Absent,
}

impl Precondition {
    pub fn holds(&self, found: Option<&Value>) -> bool {
        let found = found.map(meta::of);
        match self {
            Precondition::Living(uid) => {
                found.is_some_and(|found| found.uid() == uid && found.deletion_timestamp().is_none())
            }
            Precondition::Version(version) => found.is_some_and(|found| found.resource_version() == version),
            Precondition::Gone(uid) => found.is_none_or(|found| found.uid() != uid),
            Precondition::Absent => found.is_none(),
        }
    }
}

#[derive(Debug)]
pub enum Action {
    /// With `generateName` and without a name, the executor generates the name.
    Create {
        kind: Kind,
        object: Arc<Value>,
        report: Option<Report>,
    },
    /// Replaces the version on which the plan is based.
    Update {
        kind: Kind,
        part: Part,
        object: Value,
    },
    Delete {
        kind: Kind,
        object: Arc<Value>,
        grace_period_s: Option<i64>,
        /// The object stays until its dependents are gone.
        in_foreground: bool,
        report: Option<Report>,
    },
    /// Reads an object, and drops the rest of the plan if the cache was outdated. Each kind has its own watch, so the
    /// cache of one kind may be behind that of another.
    Confirm {
        kind: Kind,
        key: Key,
        expected: Precondition,
    },
    /// The actions after this one run even if one before it has failed.
    Regardless,
    Event(Event),
    /// Work that needs responses of the API server, and sends its own requests.
    Live(Live),
}

/// Events for the owner of a created or deleted object. `{}` stands for its name, or for the error.
#[derive(Clone, Debug)]
pub struct Report {
    pub regarding: Arc<Value>,
    pub done: (&'static str, String),
    pub failed: (&'static str, String),
}

#[derive(Clone, Debug)]
pub struct Event {
    pub regarding: Arc<Value>,
    pub kind: EventType,
    pub reason: Cow<'static, str>,
    pub text: String,
}

impl Event {
    pub fn record(&self, recorder: &EventRecorder) {
        recorder.record(RecordedEvent {
            regarding: &self.regarding,
            related: None,
            kind: self.kind,
            reason: &self.reason,
            action: &self.reason,
            note: &self.text,
        });
    }
}

/// When to plan the key of a finished `Live` again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// After a change.
    Change,
    Time(Duration),
}

/// What a controller reaches the API server with.
#[derive(Clone)]
pub struct Access {
    /// Has the identity and the role of the controller.
    pub client: Client,
    /// The client of the watches; only for reading what upstream's controller reads from a shared cache.
    pub shared: Client,
    pub recorder: EventRecorder,
}

type LiveWork = Box<dyn FnOnce(Access) -> BoxFuture<'static, Result<After, Error>> + Send>;

pub struct Live {
    pub(crate) name: &'static str,
    pub(crate) run: LiveWork,
}

impl std::fmt::Debug for Live {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Action {
    pub fn create(kind: Kind, object: impl Into<Arc<Value>>) -> Action {
        Action::Create { kind, object: object.into(), report: None }
    }

    pub fn update(kind: Kind, object: Value) -> Action {
        Action::Update { kind, part: Part::Main, object }
    }

    pub fn status(kind: Kind, object: Value) -> Action {
        Action::Update { kind, part: Part::Status, object }
    }

    /// Writes the owner references and finalizers of `object`.
    pub fn ownership(kind: Kind, object: Value) -> Action {
        Action::Update { kind, part: Part::Ownership, object }
    }

    /// Goes on only if the cached `object` is current.
    pub fn confirm_unchanged<'a, T: Object<'a>>(object: T) -> Action {
        let expected = Precondition::Version(object.meta().resource_version().to_owned());
        Action::Confirm { kind: T::KIND, key: object.key(), expected }
    }

    /// Dependents are deleted in the background.
    pub fn delete<'a, T: Object<'a>>(object: T) -> Action {
        Action::deletion(object, None, false)
    }

    /// Without a grace period.
    pub fn force_delete<'a, T: Object<'a>>(object: T) -> Action {
        Action::deletion(object, Some(0), false)
    }

    pub fn delete_in_foreground<'a, T: Object<'a>>(object: T) -> Action {
        Action::deletion(object, None, true)
    }

    fn deletion<'a, T: Object<'a>>(object: T, grace_period_s: Option<i64>, in_foreground: bool) -> Action {
        Action::Delete {
            kind: T::KIND,
            object: object.identity(),
            grace_period_s,
            in_foreground,
            report: None,
        }
    }

    pub fn event<'a>(regarding: impl Object<'a>, reason: &'static str, text: String) -> Action {
        Action::Event(Event {
            regarding: regarding.identity(),
            kind: EventType::Normal,
            reason: reason.into(),
            text,
        })
    }

    pub fn warning<'a>(
        regarding: impl Object<'a>,
        reason: impl Into<Cow<'static, str>>,
        text: String,
    ) -> Action {
        Action::Event(Event {
            regarding: regarding.identity(),
            kind: EventType::Warning,
            reason: reason.into(),
            text,
        })
    }

    /// `name` is shown in debug output.
    pub fn live<F>(name: &'static str, run: impl FnOnce(Client) -> F + Send + 'static) -> Action
    where
        F: Future<Output = Result<After, Error>> + Send + 'static,
    {
        Action::live_with(name, move |access| run(access.client))
    }

    /// Like `live`, for work that also records events or reads with the shared client.
    pub fn live_with<F>(name: &'static str, run: impl FnOnce(Access) -> F + Send + 'static) -> Action
    where
        F: Future<Output = Result<After, Error>> + Send + 'static,
    {
        Action::Live(Live { name, run: Box::new(move |access| Box::pin(run(access))) })
    }

    /// Adds events for the owner of a new or deleted object.
    pub fn reported(mut self, events: Report) -> Action {
        if let Action::Create { report, .. } | Action::Delete { report, .. } = &mut self {
            *report = Some(events);
        }
        self
    }
}

impl Report {
    /// The events of most controllers: `Created pod: web-1`.
    pub fn creates<'a>(regarding: impl Object<'a>, what: &str) -> Report {
        Report {
            regarding: regarding.identity(),
            done: ("SuccessfulCreate", format!("Created {what}: {{}}")),
            failed: ("FailedCreate", "Error creating: {}".to_owned()),
        }
    }

    pub fn deletes<'a>(regarding: impl Object<'a>, what: &str) -> Report {
        Report {
            regarding: regarding.identity(),
            done: ("SuccessfulDelete", format!("Deleted {what}: {{}}")),
            failed: ("FailedDelete", "Error deleting: {}".to_owned()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Create,
    Update,
    Delete,
    Confirm,
    Live,
    /// The controller has panicked.
    Panic,
}

/// Why an action failed.
#[derive(Clone, Debug)]
pub struct Failure {
    pub verb: Verb,
    pub message: String,
    /// Other clients changed the object at the same time; this is not an error.
    pub conflict: bool,
}
