//! The steps of one decision, with the calls to extenders between them, and how long each takes.
//!
//! Not here: how nodes are filtered and scored (cycle.rs), what follows from the decision (scheduling.rs).

use std::time::Instant;

use crate::cluster::Cluster;
use crate::cycle::{Attempt, Cycle, Outcome};
use crate::extender::{self, Extender};
use crate::monitor::Durations;
use crate::plugins::ExtensionPoint;
use crate::pod::Pod;
use crate::preemption::Search;
use crate::profile::Profile;
use crate::rejection::status;

/// Chooses a node for the pod, or says why none can run it. `start` is `next_start` of the previous cycle.
pub(super) async fn decide(
    profile: &Profile,
    pod: &Pod,
    cluster: &Cluster,
    extenders: &[Extender],
    start: usize,
    durations: &Durations,
) -> Cycle {
    let random = |count: usize| rand::random_range(0..count.max(1));
    let took = |point, status, began| durations.took(point, status, &profile.scheduler_name, began);
    let began = Instant::now();
    let mut attempt = Attempt::prepare(profile, pod, cluster, start);
    let pre_filter_rejection = attempt.pre_filter_rejection.as_ref().map(|(_, rejection)| rejection);
    let began = took(ExtensionPoint::PreFilter, status(pre_filter_rejection), began);
    attempt.search();
    let failure = match attempt.error() {
        None => extender::filter(extenders, &mut attempt).await.err().map(|error| error.to_string()),
        error => error,
    };
    if attempt.pre_filter_rejection.is_none() {
        took(ExtensionPoint::Filter, if failure.is_none() { "Success" } else { "Error" }, began);
    }
    if let Some(message) = failure {
        return attempt.record(Outcome::Error { message });
    }
    if !attempt.feasible.is_empty() {
        let began = Instant::now();
        attempt.prepare_scores();
        let began = took(ExtensionPoint::PreScore, "Success", began);
        attempt.score_prepared();
        extender::score(extenders, &mut attempt).await;
        took(ExtensionPoint::Score, "Success", began);
    }
    durations.sample(&attempt);
    if let Some(cycle) = attempt.choose(random) {
        return cycle;
    }
    let began = Instant::now();
    let search = match profile.preemption.map(|limits| attempt.find_candidates(limits, random)) {
        Some(Search::Candidates(candidates)) => {
            match extender::preempt(extenders, &attempt, candidates).await {
                Err(error) => return attempt.record(Outcome::Error { message: error.to_string() }),
                Ok(candidates) if candidates.is_empty() => {
                    let why = "no candidate node for preemption".to_owned();
                    Some(Search::Nothing { why, keeps_nomination: true })
                }
                Ok(candidates) => Some(Search::Candidates(candidates)),
            }
        }
        other => other,
    };
    let makes_room = matches!(search, Some(Search::Candidates(_)));
    took(ExtensionPoint::PostFilter, if makes_room { "Success" } else { "Unschedulable" }, began);
    attempt.record(attempt.give_up(search))
}
