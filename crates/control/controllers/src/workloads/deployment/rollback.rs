//! Rolls a deployment back to the revision that an annotation names, as clients before `apps/v1` asked for it.

use apimachinery::meta;
use apimachinery::views::appsv1::{Deployment, DeploymentMut};
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;

use super::{HASH, Rollout, history};

/// 0 stands for the one before the current.
pub(super) fn wanted_revision(deployment: Deployment<'_>) -> Option<i64> {
    deployment.meta().annotation(history::ROLLBACK_TO)?.parse().ok()
}

/// Restores the template and the annotations of the revision, if it exists, and removes the request.
pub(super) fn roll_back(rollout: &Rollout<'_>, wanted: i64) -> Vec<Action> {
    let deployment = rollout.deployment;
    let mut revisions: Vec<i64> = rollout.sets().map(history::revision).collect();
    revisions.sort_unstable();
    let previous = revisions.into_iter().nth_back(1).filter(|number| *number > 0);
    let number = if wanted == 0 { previous } else { Some(wanted) };
    let not_found =
        |text: &str| Action::warning(deployment, "DeploymentRollbackRevisionNotFound", text.to_owned());
    let (name, mut changed) = (deployment.meta().name(), deployment.to_json());
    let event = match rollout.sets().find(|set| Some(history::revision(*set)) == number) {
        None if number.is_none() => not_found("Unable to find last revision."),
        None => not_found("Unable to find the revision to rollback to."),
        Some(set) if rollout.current.is_some_and(|current| current.is(set)) => {
            let text =
                format!("The rollback revision contains the same template as current deployment {name:?}");
            Action::warning(deployment, "DeploymentRollbackTemplateUnchanged", text)
        }
        Some(set) => {
            let mut template = set.spec().template().json().clone();
            meta::of_mut(&mut template).remove_label(HASH);
            DeploymentMut::of(&mut changed).spec().template().set_json(template);
            object_meta_mut(&mut changed)
                .annotations()
                .into_map()
                .retain(|key, _| !history::is_inherited(key));
            history::copy_annotations(set, &mut changed);
            let text = format!("Rolled back deployment {name:?} to revision {}", history::revision(set));
            Action::event(deployment, "DeploymentRollback", text)
        }
    };
    meta::of_mut(&mut changed).remove_annotation(history::ROLLBACK_TO);
    vec![Action::update(Kind::Deployment, changed), event]
}
