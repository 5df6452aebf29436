//! Which numbers are taken, and by whom: node ports, or the addresses of one family.
//!
//! Invariant: `runs` has exactly the numbers of `holders`, and no two runs touch. So the next free number is found in
//! one step, however large and however full a range is.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::ops::Range;
use std::sync::Arc;

use rand::Rng as _;

#[derive(Default)]
pub(in crate::strategy) struct Taken {
    /// While two Services change places, a number has both.
    holders: BTreeSet<(u128, Arc<str>)>,
    /// From the first to the last number of each run
    runs: BTreeMap<u128, u128>,
}

impl Taken {
    pub(super) fn insert(&mut self, number: u128, holder: &Arc<str>) {
        self.holders.insert((number, holder.clone()));
        if self.contains(number) {
            return;
        }
        let last = number.checked_add(1).and_then(|next| self.runs.remove(&next)).unwrap_or(number);
        let before = number.checked_sub(1).and_then(|previous| self.run(previous));
        self.runs.insert(before.map_or(number, |(first, _)| first), last);
    }

    pub(super) fn remove(&mut self, number: u128, holder: &Arc<str>) {
        self.holders.remove(&(number, holder.clone()));
        let is_free = self.holders(number).next().is_none();
        let Some((first, last)) = self.run(number).filter(|_| is_free) else { return };
        self.runs.remove(&first);
        if first < number {
            self.runs.insert(first, number - 1);
        }
        if number < last {
            self.runs.insert(number + 1, last);
        }
    }

    pub(in crate::strategy) fn contains(&self, number: u128) -> bool {
        self.run(number).is_some()
    }

    pub(super) fn holders(&self, number: u128) -> impl Iterator<Item = &Arc<str>> {
        let from = self.holders.range((number, Arc::from(""))..);
        from.take_while(move |(held, _)| *held == number).map(|(_, holder)| holder)
    }

    /// A free number that `is_allowed`. It is random, so that concurrent requests rarely get the same.
    pub(in crate::strategy) fn pick(
        &self,
        band: Range<u128>,
        is_allowed: impl Fn(u128) -> bool,
    ) -> Option<u128> {
        if band.is_empty() {
            return None;
        }
        [rand::rng().random_range(band.clone()), band.start].into_iter().find_map(|start| {
            let free = successors(self.next_free(start), |number| self.next_free(number.checked_add(1)?));
            free.take_while(|number| band.contains(number)).find(|number| is_allowed(*number))
        })
    }

    fn run(&self, number: u128) -> Option<(u128, u128)> {
        let (first, last) = self.runs.range(..=number).next_back()?;
        (number <= *last).then_some((*first, *last))
    }

    fn next_free(&self, from: u128) -> Option<u128> {
        self.run(from).map_or(Some(from), |(_, last)| last.checked_add(1))
    }
}

/// The upper and the lower band of a range that has `size` numbers, of which `usable` can be handed out. As upstream,
/// the lower one is for numbers that users choose, and is picked from last. It has `wanted` numbers, at least 16.
pub(in crate::strategy) fn bands(usable: Range<u128>, size: u128, wanted: u128) -> [Range<u128>; 2] {
    let border = usable.start.saturating_add(if size <= 16 { 0 } else { wanted.max(16) });
    [border..usable.end, usable.start..border]
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn the_runs_follow_the_holders() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let (mut taken, mut model) = (Taken::default(), BTreeSet::new());
        for _ in 0..2000 {
            let (number, holder) =
                (random.random_range(0..12), Arc::from(["a", "b"][random.random_range(0..2)]));
            if random.random_bool(0.5) {
                taken.insert(number, &holder);
                model.insert((number, holder));
            } else {
                taken.remove(number, &holder);
                model.remove(&(number, holder));
            }
            let is_free = |number: &u128| !model.iter().any(|(held, _)| held == number);
            for from in 0..13 {
                assert_eq!(taken.next_free(from), (from..).find(is_free), "from {from} in {model:?}");
            }
        }
    }

    #[test]
    fn the_last_free_number_is_found() {
        let (mut taken, holder) = (Taken::default(), Arc::from("a"));
        for _ in 1..5000 {
            let number = taken.pick(1000..6000, |number| number != 1234).unwrap();
            assert!(!taken.contains(number));
            taken.insert(number, &holder);
        }
        assert_eq!(taken.pick(1000..6000, |number| number != 1234), None);
        assert_eq!(taken.pick(1000..6000, |_| true), Some(1234));
    }
}
