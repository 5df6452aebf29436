//! Prints what a revert would change, and what its rehearsal could not check.
//!
//! Invariant: it prints the names of fields and keys, never their values, which may be secret.

use std::collections::{BTreeMap, BTreeSet};

use terminal::{printable, say};

use super::effects::{Effect, Effects};
use super::trial::Trial;
use crate::history::plan::{Former, Plan};
use crate::history::stateful_sets::CLAIMS;
use crate::history::{content, kinds};

/// With `is_result`, the result lines of the dry run take the place of the list of writes.
pub(super) fn show(plan: &Plan, trial: &Trial, is_result: bool) {
    let effects = Effects::new(plan, &trial.rehearsal);
    let (writes, remarks) = if is_result {
        show_dry_run(plan, trial);
        (Vec::new(), Vec::new())
    } else {
        (describe_writes(plan, trial), trial.dry_run.remarks.clone())
    };
    let sections = [
        ("The revert would:", writes),
        ("Controllers would then:", describe_effects(&effects)),
        ("These Secrets would go back to older values:", plan.writes().filter_map(describe_secret).collect()),
        ("After the revert:", remarks),
        ("Warnings:", list_warnings(&effects)),
        ("The rehearsal could not check everything:", list_gaps(&effects, trial)),
    ];
    for (title, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        say(title);
        lines.iter().for_each(|line| say(&format!("  {}", printable(line))));
        say("");
    }
}

fn show_dry_run(plan: &Plan, trial: &Trial) {
    let mut writes: BTreeMap<String, &Former> =
        plan.writes().map(|former| (former.label(), former)).collect();
    for line in &trial.dry_run.lines {
        say(&printable(line));
        if let Some(former) = line.split_once(": ").and_then(|(label, _)| writes.remove(label)) {
            match former.present.as_ref().and_then(|now| former.find_updates(now)) {
                Some(paths) => say(&printable(&format!("  would update {paths}"))),
                None => say("  would be created"),
            }
        }
    }
    if trial.dry_run.done > 0 {
        say("");
    }
}

fn describe_writes(plan: &Plan, trial: &Trial) -> Vec<String> {
    let first = plan
        .blockers
        .iter()
        .map(|later| format!("delete {} first, because it could block a write", later.label()));
    let writes =
        plan.writes().map(|former| match former.present.as_ref().and_then(|now| former.find_updates(now)) {
            Some(paths) => format!("update {}: {paths}", former.label()),
            None => format!("create {}", former.label()),
        });
    let last = plan.surplus.iter().map(|later| format!("delete {}", later.label()));
    let is_lost = |later: &Former| {
        let (uid, prefix) = (later.meta().uid(), format!("{}: would be deleted", later.label()));
        trial.rehearsal.before.contains_key(uid) && !trial.rehearsal.after.contains_key(uid)
            || trial.obstacles.iter().any(|obstacle| obstacle.text.starts_with(&prefix))
    };
    let kept = plan
        .kept
        .iter()
        .filter(|(later, _)| !is_lost(later))
        .map(|(later, why)| format!("keep {}, because {why}", later.label()));
    first.chain(writes).chain(last).chain(kept).collect()
}

fn describe_effects(effects: &Effects<'_>) -> Vec<String> {
    let (mut lines, mut pods) = (Vec::new(), BTreeMap::<(String, &str), usize>::new());
    for (item, effect) in effects.list() {
        let (verb, detail) = match effect {
            // The name of a new volume is random.
            Effect::Created if item.is("", "persistentvolumes") => continue,
            Effect::Created if item.is("", CLAIMS) => ("create", ", with a new volume".to_owned()),
            Effect::Created => ("create", String::new()),
            Effect::Updated(paths) => ("update", format!(": {paths}")),
            Effect::Deleted => ("delete", String::new()),
        };
        match effects.list_ancestors(item)[1..].last().filter(|_| item.is("", "pods")) {
            Some(workload) => *pods.entry((workload.label(), verb)).or_default() += 1,
            None => lines.push(format!("{verb} {}{detail}", item.label())),
        }
    }
    for ((workload, verb), count) in pods {
        lines.push(format!("{verb} {count} {} of {workload}", if count == 1 { "pod" } else { "pods" }));
    }
    lines
}

fn describe_secret(former: &Former) -> Option<String> {
    if kinds::name(&former.resource) != ("", "secrets")
        || kinds::is_release_record(&former.resource, &former.object)
    {
        return None;
    }
    let then = content::of(&former.resource, &former.object);
    let now = former
        .present
        .as_ref()
        .or(former.last.as_ref())
        .map(|latest| content::of(&former.resource, latest))
        .unwrap_or_default();
    let keys = [&then, &now]
        .into_iter()
        .filter_map(|secret| secret["data"].as_object())
        .flat_map(|data| data.keys());
    let changed: BTreeSet<&str> =
        keys.map(String::as_str).filter(|key| then["data"][key] != now["data"][key]).collect();
    (!changed.is_empty()).then(|| format!("{}: {}", former.label(), Vec::from_iter(changed).join(", ")))
}

fn list_warnings(effects: &Effects<'_>) -> Vec<String> {
    let rejections = effects.rehearsal.rejections.iter();
    let mut lines: Vec<String> = rejections
        .filter_map(|(uid, why)| {
            Some(format!("{} could not create its pods: {why}", effects.find(uid)?.label()))
        })
        .chain(effects.plan.warnings.iter().cloned())
        .collect();

    for user in
        effects.after().filter(|item| item.meta().controller().is_none() && item.object["spec"].is_object())
    {
        let needed = effects.plan.deletions().filter(|later| later.is_used_by(user.object));
        lines
            .extend(needed.map(|later| {
                format!("{} refers to {}, which would be deleted", user.label(), later.label())
            }));
    }
    lines
}

fn list_gaps(effects: &Effects<'_>, trial: &Trial) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add = |text: &str, names: Vec<String>| {
        if !names.is_empty() {
            lines.push(format!("{text}: {}", names.join(", ")));
        }
    };
    let planned = || effects.plan.writes().chain(effects.plan.deletions());

    add("It could not read", trial.rehearsal.unread.keys().cloned().collect());
    add("It could not run the writes to", trial.not_rehearsed.clone());
    let mut resources =
        effects.after().map(|item| &item.resource.plural).chain(trial.rehearsal.unread.keys());
    if resources.any(|name| name.contains("webhookconfigurations")) {
        add(
            "Webhooks may still reject these, whose dry run needs an earlier write",
            trial.not_admitted.clone(),
        );
    }
    add(
        "It did not run the operators of",
        planned().filter(|former| kinds::is_custom(&former.resource)).map(Former::label).collect(),
    );

    let operated = effects.after().filter(|item| item.is("", CLAIMS)).filter(|claim| {
        let mut owners = effects.list_ancestors(*claim).into_iter();
        owners.any(|owner| kinds::is_custom(owner.resource) && effects.find_write(owner).is_some())
    });
    add("These operators could delete", operated.map(|claim| claim.label()).collect());

    let finalizers = effects
        .plan
        .deletions()
        .flat_map(|later| later.meta().finalizers().map(move |name| format!("{name} of {}", later.label())));
    add("It did not run the finalizers", finalizers.collect());
    let schedules =
        effects.plan.writes().filter(|former| kinds::name(&former.resource) == ("batch", "cronjobs"));
    add("It did not run the schedules of", schedules.map(Former::label).collect());

    lines.extend(trial.rehearsal.skipped.iter().map(|what| format!("For a new pod, {what}")));
    lines
}
