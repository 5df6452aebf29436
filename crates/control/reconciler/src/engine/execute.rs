//! Executes the actions of plans. A live action gets a client and sends its own requests.
//!
//! Invariants:
//! - No action starts after the term of leadership has ended.
//! - An object is created at most once: when an answer is lost, the same name is tried again, and an object of that
//!   name with the same owners is the one that was meant.
//! - After a failure the rest of a plan is dropped, up to an `Action::Regardless`; a new plan follows.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::meta;
use apimachinery::views::View;
use futures_util::future::join_all;
use kubeclient::{DeleteOptions, Error, EventType, ListOptions, Patch, Term, Value};
use serde_json::json;
use tokio::sync::Semaphore;

use crate::cache::PendingWrite;
use crate::kinds::Kind;
use crate::object::{Key, object_meta};
use crate::plan::{Access, Action, After, Event, Failure, Part, Precondition, Report, Verb};

/// Limit of concurrent requests of one plan. The creation of objects starts with one request and doubles the number, so
/// that an invalid template causes few errors.
pub(super) const REQUESTS_AT_ONCE: usize = 16;
/// Limit of concurrent requests of all plans.
pub(super) const REQUESTS_MAX: usize = 48;
/// Attempts to create an object, after name conflicts or lost responses.
const TRIES_MAX: u32 = 40;
const TRY_PAUSE: Duration = Duration::from_millis(250);
/// The letters of generated names, as upstream; they cannot form words.
const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LENGTH: usize = 5;
const NAME_LENGTH_MAX: usize = 63;

#[derive(Clone)]
pub(super) struct Executor {
    pub(super) access: Access,
    pub(super) term: Term,
    /// One permit per request, because the API server refuses too many at once, including renewals of the Lease.
    pub(super) permits: Arc<Semaphore>,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Writes that must be in the caches before the next plan.
    pub(super) waits: Vec<PendingWrite>,
    /// False if no write has changed its object.
    pub(super) progress: bool,
    pub(super) failure: Option<Failure>,
    /// When to repeat a live action, if it requested that.
    pub(super) again: Option<Duration>,
}

/// The result of one action.
#[derive(Debug, Default)]
struct ActionResult {
    wait: Option<PendingWrite>,
    again: Option<Duration>,
    /// The API server would refuse the other creations of the plan, too.
    namespace_terminates: bool,
}

impl Executor {
    pub(super) async fn execute(self, actions: Vec<Action>) -> Outcome {
        let mut outcome = Outcome::default();
        let mut actions = actions.into_iter().peekable();
        while let Some(first) = actions.next() {
            let class = class(&first);
            let mut independent = vec![first];
            while let Some(next) = actions.next_if(|next| self::class(next) == class) {
                independent.push(next);
            }
            if let Some(failure) = self.run_concurrently(independent, &mut outcome).await {
                // A refusal says more than a conflict.
                outcome.failure = outcome.failure.filter(|earlier| !earlier.conflict).or(Some(failure));
                actions.find(|action| matches!(action, Action::Regardless));
            }
        }
        outcome
    }

    /// Executes independent actions concurrently.
    async fn run_concurrently(&self, mut actions: Vec<Action>, outcome: &mut Outcome) -> Option<Failure> {
        let creates = matches!(actions.first(), Some(Action::Create { .. }));
        let mut size = if creates { 1 } else { REQUESTS_AT_ONCE };
        let mut failed = None;
        while !actions.is_empty() && failed.is_none() {
            let rest = actions.split_off(size.min(actions.len()));
            let results = join_all(actions.into_iter().map(|action| self.execute_one(action))).await;
            actions = rest;
            size = (size * 2).min(REQUESTS_AT_ONCE);
            for result in results {
                match result {
                    Ok(done) => {
                        outcome.progress |= done.wait.is_some();
                        outcome.waits.extend(done.wait);
                        outcome.again = outcome.again.or(done.again);
                        if done.namespace_terminates {
                            actions.clear();
                        }
                    }
                    Err(failure) => failed = Some(failure),
                }
            }
        }
        failed
    }

    async fn execute_one(&self, action: Action) -> Result<ActionResult, Failure> {
        let _permit = self.permits.acquire().await;
        if !self.term.holds() {
            let message = "the term of leadership has ended".to_owned();
            return Err(Failure { verb: Verb::Live, message, conflict: true });
        }
        match action {
            Action::Regardless => Ok(ActionResult::default()),
            Action::Event(event) => {
                event.record(&self.access.recorder);
                Ok(ActionResult::default())
            }
            Action::Create { kind, object, report } => {
                let result = self.create(kind, &object).await;
                if result.as_ref().is_err_and(is_in_terminating_namespace) {
                    // No failure: the owner is deleted with the namespace.
                    return Ok(ActionResult { namespace_terminates: true, ..ActionResult::default() });
                }
                // An object that exists already shows only that the cache is behind.
                self.report(
                    report.filter(|_| !result.as_ref().is_err_and(Error::is_already_exists)),
                    result.as_ref(),
                );
                match result {
                    Ok(created) => {
                        Ok(ActionResult { wait: version(kind, &created), ..ActionResult::default() })
                    }
                    Err(error) => Err(failed(Verb::Create, &error)),
                }
            }
            Action::Update { kind, part, object } => self.update(kind, part, &object).await,
            Action::Delete { kind, object, grace_period_s, in_foreground, report } => {
                let meta = meta::of(&object);
                let options = DeleteOptions {
                    uid: meta.uid().to_owned(),
                    grace_period_s,
                    propagation_policy: if in_foreground { "Foreground" } else { "Background" }.to_owned(),
                    ..DeleteOptions::default()
                };
                let api = kind.api_in(&self.access.client, meta.namespace()).brief();
                match api.delete(meta.name(), &options).await {
                    // It was being deleted already.
                    Ok(left) if meta::of(&left).resource_version() == meta.resource_version() => {
                        return Ok(ActionResult::default());
                    }
                    Ok(_) => self.report(report, Ok(&object)),
                    // A webhook may refuse with the same codes, and then no watch would ever report a deletion.
                    Err(error)
                        if (error.is_not_found() || error.is_conflict())
                            && self.is_gone(kind, &object).await => {}
                    Err(error) => {
                        let failure = failed(Verb::Delete, &error);
                        self.report(report, Err(&error));
                        return Err(failure);
                    }
                }
                let (uid, version) = (meta.uid().to_owned(), meta.resource_version().to_owned());
                let wait = PendingWrite::Deletion { kind, key: Key::of(&object), uid, version };
                Ok(ActionResult { wait: Some(wait), ..ActionResult::default() })
            }
            Action::Confirm { kind, key, expected } => {
                match kind.api_in(&self.access.client, &key.namespace).get_opt(&key.name).await {
                    Ok(found) if expected.holds(found.as_ref()) => Ok(ActionResult::default()),
                    Ok(_) => {
                        let message = format!("the cache is outdated for {} {}", kind.name(), key.name);
                        Err(Failure { verb: Verb::Confirm, message, conflict: true })
                    }
                    Err(error) => Err(failed(Verb::Confirm, &error)),
                }
            }
            Action::Live(live) => match (live.run)(self.access.clone()).await {
                Ok(After::Change) => Ok(ActionResult::default()),
                Ok(After::Time(pause)) => Ok(ActionResult { again: Some(pause), ..ActionResult::default() }),
                Err(error) => Err(failed(Verb::Live, &error)),
            },
        }
    }

    async fn update(&self, kind: Kind, part: Part, object: &Value) -> Result<ActionResult, Failure> {
        let meta = meta::of(object);
        let api = kind.api_in(&self.access.client, meta.namespace()).brief();
        // With the resource version, a patch fails on a changed object as an update does.
        let mut patch = json!({"metadata": {"uid": meta.uid(), "resourceVersion": meta.resource_version()}});
        let written = match part {
            Part::Main => api.update(object).await,
            Part::Status => api.update_status(object).await,
            Part::Ownership => {
                // A `null` removes the field.
                let wanted = object_meta(object);
                patch["metadata"]["ownerReferences"] = wanted.owner_references().json().clone();
                patch["metadata"]["finalizers"] = wanted.finalizers().json().clone();
                api.patch(meta.name(), &Patch::Merge(patch)).await
            }
            Part::Labels => {
                patch["metadata"]["labels"] = object_meta(object).labels().json().clone();
                api.patch(meta.name(), &Patch::Merge(patch)).await
            }
            Part::PatchedStatus => {
                patch["status"] = object["status"].clone();
                api.patch_status(meta.name(), &Patch::Merge(patch)).await
            }
        };
        match written {
            Ok(new) if meta::of(&new).resource_version() == meta::of(object).resource_version() => {
                Ok(ActionResult::default())
            }
            Ok(new) => Ok(ActionResult { wait: version(kind, &new), ..ActionResult::default() }),
            Err(error) => Err(failed(Verb::Update, &error)),
        }
    }

    async fn create(&self, kind: Kind, object: &Value) -> Result<Value, Error> {
        let api = kind.api(&self.access.client).brief();
        let prefix = meta::of(object).generate_name().to_owned();
        let generates = meta::of(object).name().is_empty() && !prefix.is_empty();
        let mut object = object.clone();
        let mut tries = 0;
        // True if a request may have succeeded although its response was lost.
        let mut uncertain = false;
        loop {
            if generates && !uncertain {
                meta::of_mut(&mut object).set_name(&generated_name(&prefix));
            }
            let result = api.create(&object).await;
            tries += 1;
            let may_retry = tries < TRIES_MAX && self.term.holds();
            match result {
                Err(error) if error.is_transient() && may_retry => {
                    uncertain |= !matches!(error, Error::Unreachable { .. });
                    tokio::time::sleep(TRY_PAUSE).await;
                }
                // Whatever the last answer is, an earlier request may have made the object.
                Err(error) if uncertain => {
                    let owners = object_meta(&object).owner_references().json();
                    match self.look_up(kind, &object).await? {
                        Some(found) if object_meta(&found).owner_references().json() == owners => {
                            return Ok(found);
                        }
                        Some(_) if generates && may_retry => uncertain = false,
                        _ => return Err(error),
                    }
                }
                Err(error) if error.is_already_exists() && generates && may_retry => {}
                result => return result,
            }
        }
    }

    /// Whether the object was deleted, or another one has its name.
    async fn is_gone(&self, kind: Kind, object: &Value) -> bool {
        let gone = Precondition::Gone(meta::of(object).uid().to_owned());
        self.look_up(kind, object).await.is_ok_and(|found| gone.holds(found.as_ref()))
    }

    /// The stored object with this one's name. Asks until the API server answers or the term ends.
    async fn look_up(&self, kind: Kind, object: &Value) -> Result<Option<Value>, Error> {
        let meta = meta::of(object);
        // The roles of some controllers allow them to write a kind, but not to read it.
        let api = kind.api_in(&self.access.shared, meta.namespace());
        let named = ListOptions {
            field_selector: format!("metadata.name={}", meta.name()),
            ..ListOptions::default()
        };
        loop {
            match api.list(&named).await {
                Err(error) if error.is_transient() && self.term.holds() => {
                    tokio::time::sleep(TRY_PAUSE).await
                }
                listed => return Ok(listed?.items.into_iter().next()),
            }
        }
    }

    fn report(&self, report: Option<Report>, result: Result<&Value, &Error>) {
        let Some(Report { regarding, done, failed }) = report else { return };
        let (kind, (reason, text), filling) = match result {
            Ok(object) => (EventType::Normal, done, meta::of(object).name().to_owned()),
            Err(error) => (EventType::Warning, failed, error.to_string()),
        };
        let event = Event { regarding, kind, reason: reason.into(), text: text.replace("{}", &filling) };
        event.record(&self.access.recorder);
    }
}

/// Neighbouring actions of the same class may run concurrently.
fn class(action: &Action) -> (Verb, Option<Kind>, Option<Part>) {
    match action {
        Action::Create { kind, .. } => (Verb::Create, Some(*kind), None),
        Action::Update { kind, part, .. } => (Verb::Update, Some(*kind), Some(*part)),
        Action::Delete { kind, .. } => (Verb::Delete, Some(*kind), None),
        Action::Confirm { kind, .. } => (Verb::Confirm, Some(*kind), None),
        Action::Event(_) | Action::Live(_) => (Verb::Live, None, None),
        Action::Regardless => (Verb::Confirm, None, None),
    }
}

fn version(kind: Kind, object: &Value) -> Option<PendingWrite> {
    let revision = meta::of(object).resource_version().parse().unwrap_or(0);
    Some(PendingWrite::Version { kind, revision })
}

/// In a terminating namespace no object can be created.
fn is_in_terminating_namespace(error: &Error) -> bool {
    error.status().is_some_and(|status| status.has_cause("NamespaceTerminating"))
}

fn failed(verb: Verb, error: &Error) -> Failure {
    // A deleted or already existing object means that the cache was outdated, like a changed one.
    let conflict =
        error.is_conflict() || error.is_already_exists() || error.is_not_found() && verb == Verb::Update;
    Failure { verb, message: error.to_string(), conflict }
}

/// A name from `metadata.generateName`.
fn generated_name(prefix: &str) -> String {
    let length = prefix.len().min(NAME_LENGTH_MAX - SUFFIX_LENGTH);
    let mut name = prefix.get(..length).unwrap_or(prefix).to_owned();
    name.extend((0..SUFFIX_LENGTH).map(|_| char::from(LETTERS[rand::random_range(0..LETTERS.len())])));
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_fit_into_a_label() {
        let name = generated_name("web-");
        assert!(name.starts_with("web-") && name.len() == 9, "{name}");
        assert_eq!(generated_name(&"x".repeat(80)).len(), 63);
    }
}
