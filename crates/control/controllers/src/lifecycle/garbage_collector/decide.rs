//! Decides what to do with an object, based on the current state of its owners.
//!
//! The rules are those of kube-controller-manager's garbage collector.
//! Invariants: pure; an object with a remaining owner is never deleted.
//! Not here: requests to the API server (garbage_collector.rs).

use super::graph::Uid;

/// One owner, as the API server shows it now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerState {
    /// The object does not exist, or another one has its name.
    Absent,
    /// Being deleted in the foreground, after its dependents.
    WaitsForDependents,
    /// Exists and keeps its dependents. This includes an owner that is being deleted in another way, until it is
    /// deleted.
    Solid,
    /// Its kind is not available, or it is in a namespace although the dependent is cluster-scoped. Nothing can be
    /// decided.
    Unknown,
}

/// The garbage collector's finalizers on the object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum PropagationFinalizer {
    #[default]
    None,
    Orphan,
    Foreground,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    /// Removes these references; other owners keep the object.
    DropReferences(Vec<Uid>),
    /// With this propagation policy.
    Delete(&'static str),
}

pub(super) fn decide(
    owners: &[(Uid, OwnerState)],
    has_dependents: bool,
    finalizer: PropagationFinalizer,
) -> Action {
    let any = |state| owners.iter().any(|(_, other)| *other == state);
    if owners.is_empty() || any(OwnerState::Unknown) {
        return Action::Keep;
    }
    if any(OwnerState::Solid) {
        let dangling = owners.iter().filter(|(_, state)| *state != OwnerState::Solid);
        let dangling: Vec<Uid> = dangling.map(|(uid, _)| uid.clone()).collect();
        return if dangling.is_empty() { Action::Keep } else { Action::DropReferences(dangling) };
    }
    if any(OwnerState::WaitsForDependents) && has_dependents {
        return Action::Delete("Foreground");
    }
    Action::Delete(match finalizer {
        PropagationFinalizer::None => "Background",
        PropagationFinalizer::Orphan => "Orphan",
        PropagationFinalizer::Foreground => "Foreground",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a:solid b:absent +dependents !orphan` -> the decision.
    fn outcome(line: &str) -> String {
        let (mut owners, mut has_dependents, mut finalizer) = (Vec::new(), false, PropagationFinalizer::None);
        for word in line.split_whitespace() {
            match word.split_once(':') {
                Some((uid, "solid")) => owners.push((uid.into(), OwnerState::Solid)),
                Some((uid, "absent")) => owners.push((uid.into(), OwnerState::Absent)),
                Some((uid, "waits")) => owners.push((uid.into(), OwnerState::WaitsForDependents)),
                Some((uid, "unknown")) => owners.push((uid.into(), OwnerState::Unknown)),
                _ if word == "+dependents" => has_dependents = true,
                _ if word == "!orphan" => finalizer = PropagationFinalizer::Orphan,
                _ if word == "!foreground" => finalizer = PropagationFinalizer::Foreground,
                _ => panic!("{word}"),
            }
        }
        match decide(&owners, has_dependents, finalizer) {
            Action::Keep => "keep".to_owned(),
            Action::DropReferences(uids) => format!("drop {}", uids.join(" ")),
            Action::Delete(policy) => format!("delete {policy}"),
        }
    }

    #[test]
    fn an_object_goes_only_when_no_owner_is_left() {
        for (line, expected) in [
            ("", "keep"),
            ("a:solid", "keep"),
            ("a:solid b:solid", "keep"),
            ("a:absent", "delete Background"),
            ("a:absent b:absent", "delete Background"),
            ("a:absent b:solid", "drop a"),
            ("a:waits b:solid", "drop a"),
            ("a:waits b:solid +dependents", "drop a"),
            ("a:waits b:absent c:solid", "drop a b"),
            ("a:waits", "delete Background"),
            ("a:waits +dependents", "delete Foreground"),
            ("a:waits b:absent +dependents", "delete Foreground"),
            ("a:absent +dependents", "delete Background"),
            ("a:absent !orphan +dependents", "delete Orphan"),
            ("a:absent !foreground", "delete Foreground"),
            ("a:waits !orphan", "delete Orphan"),
            ("a:unknown", "keep"),
            ("a:unknown b:absent", "keep"),
            ("a:unknown b:waits +dependents", "keep"),
        ] {
            assert_eq!(outcome(line), expected, "{line}");
        }
    }
}
