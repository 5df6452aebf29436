//! The indexes and terms of a log's entries, in a few bytes per term.
//!
//! Invariant: the indexes are contiguous.
//! Not here: positions of entries (index.rs), their content.

use std::collections::VecDeque;
use std::ops::Range;

/// Consecutive entries of one term are stored as one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// Term, and index of its first entry here.
    runs: VecDeque<(u64, u64)>,
    /// Index after the last entry; 0 if there is none.
    end: u64,
}

impl Terms {
    /// An entry that does not follow the last one replaces all entries.
    pub fn push(&mut self, term: u64, index: u64) {
        if self.end != index {
            self.runs.clear();
        }
        if self.runs.back().is_none_or(|(last, _)| *last != term) {
            self.runs.push_back((term, index));
        }
        self.end = index + 1;
    }

    /// Drops the entries with `index >= from_index`.
    pub fn truncate(&mut self, from_index: u64) {
        while self.runs.back().is_some_and(|(_, first)| *first >= from_index) {
            self.runs.pop_back();
        }
        self.end = if self.runs.is_empty() { 0 } else { self.end.min(from_index) };
    }

    /// Drops the entries with `index <= upto_index`.
    pub fn purge(&mut self, upto_index: u64) {
        if self.end <= upto_index.saturating_add(1) {
            *self = Terms::default();
            return;
        }
        while self.runs.get(1).is_some_and(|(_, first)| *first <= upto_index + 1) {
            self.runs.pop_front();
        }
        if let Some((_, first)) = self.runs.front_mut() {
            *first = (*first).max(upto_index + 1);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Of all entries; empty if there are none.
    pub fn indexes(&self) -> Range<u64> {
        self.runs.front().map_or(0..0, |(_, first)| *first..self.end)
    }

    /// Term and index of the last entry.
    pub fn last(&self) -> Option<(u64, u64)> {
        self.runs.back().map(|(term, _)| (*term, self.end - 1))
    }

    /// `None`: there is no such entry.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        if !self.indexes().contains(&index) {
            return None;
        }
        let behind = self.runs.partition_point(|(_, first)| *first <= index);
        self.runs.get(behind.checked_sub(1)?).map(|(term, _)| *term)
    }

    /// Terms and the indexes of their first entries, in order.
    pub fn runs(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.runs.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(terms: &[u64], first: u64) -> Terms {
        let mut filled = Terms::default();
        terms.iter().zip(first..).for_each(|(term, index)| filled.push(*term, index));
        filled
    }

    fn places(terms: &Terms) -> Vec<(u64, u64)> {
        terms.indexes().map(|index| (terms.term_of(index).unwrap(), index)).collect()
    }

    /// Compares with a plain list, for every cut of a log with several terms.
    #[test]
    fn every_cut_at_either_end_leaves_what_is_between() {
        let all = [1, 1, 2, 5, 5, 5, 7];
        for cut in 0..25 {
            let kept = |keep: &dyn Fn(u64) -> bool| -> Vec<(u64, u64)> {
                all.into_iter().zip(10..).filter(|(_, index)| keep(*index)).collect()
            };
            let mut truncated = filled(&all, 10);
            truncated.truncate(cut);
            assert_eq!(places(&truncated), kept(&|index| index < cut), "truncated from {cut}");
            assert_eq!(truncated.last(), kept(&|index| index < cut).last().copied());
            let mut purged = filled(&all, 10);
            purged.purge(cut);
            assert_eq!(places(&purged), kept(&|index| index > cut), "purged up to {cut}");
            assert_eq!(purged.last(), kept(&|index| index > cut).last().copied());
        }
    }

    #[test]
    fn an_entry_behind_a_gap_begins_anew() {
        let mut terms = filled(&[1, 1], 0);
        terms.push(1, 9);
        assert_eq!(places(&terms), [(1, 9)]);
        terms.truncate(0);
        assert!(terms.is_empty() && terms.last().is_none() && terms.term_of(9).is_none());
        terms.push(3, 0);
        assert_eq!(places(&terms), [(3, 0)]);
    }
}
