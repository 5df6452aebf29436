//! Names the rule that a recovered log violates, and the entry that shows it.
//!
//! Not here: finding a violation (crash_suite.rs, damage.rs).

use super::{Found, Model};
use crate::api::Entry;

/// `may_be` contains the valid states, the acknowledged one first; `found` is none of them.
pub(super) fn violated_rule(found: &Found, may_be: &[Model]) -> String {
    let has = |entries: &[Entry], entry: &Entry| entries.contains(entry);
    let acknowledged = may_be.first().map_or(&[][..], |model| &model.entries[..]);
    let must_be = |entry: &&Entry| may_be.iter().all(|model| has(&model.entries, entry));
    if let Some(entry) = acknowledged.iter().filter(must_be).find(|entry| !has(&found.entries, entry)) {
        return format!("the acknowledged entry {} of term {} is missing", entry.index, entry.term);
    }
    let invented = |entry: &&Entry| !may_be.iter().any(|model| has(&model.entries, entry));
    if let Some(entry) = found.entries.iter().find(invented) {
        return format!(
            "the entry {} of term {} came back, but was never written or was dropped before",
            entry.index, entry.term
        );
    }
    let purged = |purged: &Option<(u64, bytes::Bytes)>| purged.as_ref().map_or(0, |(purged, _)| *purged);
    if !may_be.iter().any(|model| model.purged == found.purged) {
        return format!(
            "the log came back as purged up to {}, acknowledged was {}",
            purged(&found.purged),
            may_be.first().map_or(0, |model| purged(&model.purged))
        );
    }
    if !may_be.iter().any(|model| model.vote == found.vote) {
        return "the last acknowledged vote is gone".to_owned();
    }
    let last = found.entries.last().map_or(0, |entry| entry.index);
    format!("the log ends with entry {last}, which fits neither its vote nor what was purged")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Damage;
    use bytes::Bytes;

    fn model(entries: &[(u64, u64)], vote: &'static str) -> Model {
        let entry = |(term, index): &(u64, u64)| Entry { term: *term, index: *index, payload: Bytes::new() };
        Model { entries: entries.iter().map(entry).collect(), vote: Some(vote.into()), ..Model::default() }
    }

    #[test]
    fn a_finding_names_the_rule_and_the_entry() {
        let may_be = [model(&[(1, 1), (1, 2)], "a"), model(&[(1, 1), (1, 2), (2, 3)], "a")];
        let told = |entries: &[(u64, u64)], vote| {
            let Model { entries, vote, purged, .. } = model(entries, vote);
            violated_rule(&Found { entries, vote, committed: None, purged, damage: Damage::None }, &may_be)
        };
        assert_eq!(told(&[(1, 1)], "a"), "the acknowledged entry 2 of term 1 is missing");
        assert_eq!(
            told(&[(1, 1), (1, 2), (9, 3)], "a"),
            "the entry 3 of term 9 came back, but was never written or was dropped before"
        );
        assert_eq!(told(&[(1, 1), (1, 2)], "b"), "the last acknowledged vote is gone");
    }
}
