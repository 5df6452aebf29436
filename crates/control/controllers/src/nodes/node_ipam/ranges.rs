//! The ranges of pod addresses, and how they are divided among nodes.
//!
//! Source of rules and defaults: kube-controller-manager's `--cluster-cidr` and `--node-cidr-mask-size`.

use std::str::FromStr;

use apimachinery::cidr::{Family, Range};

const LENGTH_V4: u32 = 24;
const LENGTH_V6: u32 = 64;

/// The ranges to divide among nodes: one, or one per address family.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodRanges {
    pub(super) pools: Vec<Pool>,
    /// No node gets addresses of these.
    pub(super) reserved: Vec<Range>,
    /// Only nodes with this label get a range.
    pub(super) label: Option<&'static str>,
}

/// A range, and the prefix length of a node's part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pool {
    range: Range,
    length: u32,
}

/// The value of `--cluster-cidr` or `--service-cluster-ip-range`.
#[derive(Clone, Debug)]
pub(crate) struct ClusterRanges(pub(crate) Vec<Range>);

/// The prefix lengths of a node's ranges; 0 is the default.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct MaskSizes {
    /// Prefix length of a node's range, if --cluster-cidr has one range [default: 24 for IPv4, 64 for IPv6]
    #[arg(
        long = "node-cidr-mask-size",
        default_value_t = 0,
        hide_default_value = true,
        value_name = "LENGTH"
    )]
    single: u32,
    /// Prefix length of a node's IPv4 range [default: 24]
    #[arg(
        long = "node-cidr-mask-size-ipv4",
        default_value_t = 0,
        hide_default_value = true,
        value_name = "LENGTH"
    )]
    v4: u32,
    /// Prefix length of a node's IPv6 range [default: 64]
    #[arg(
        long = "node-cidr-mask-size-ipv6",
        default_value_t = 0,
        hide_default_value = true,
        value_name = "LENGTH"
    )]
    v6: u32,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RangesError {
    #[error("{0:?} is not a range like 10.244.0.0/16")]
    Invalid(String),
    #[error("at most one range of each family of addresses")]
    RepeatedFamily,
    #[error("--cluster-cidr {range} has no part of the size that a node gets, /{length}")]
    NoPart { range: Range, length: u32 },
    #[error("--node-cidr-mask-size is for a single range; use only --node-cidr-mask-size-ipv4 and -ipv6")]
    AmbiguousSize,
    #[error("--node-cidr-mask-size-{} is set, but --cluster-cidr has no such range", .0.name().to_lowercase())]
    UnusedSize(Family),
}

impl FromStr for ClusterRanges {
    type Err = RangesError;

    fn from_str(text: &str) -> Result<ClusterRanges, RangesError> {
        let mut ranges: Vec<Range> = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let range = Range::parse(part).ok_or_else(|| RangesError::Invalid(part.to_owned()))?;
            if ranges.iter().any(|known| known.family() == range.family()) {
                return Err(RangesError::RepeatedFamily);
            }
            ranges.push(range);
        }
        Ok(ClusterRanges(ranges))
    }
}

impl FromStr for PodRanges {
    type Err = String;

    fn from_str(text: &str) -> Result<PodRanges, String> {
        let ranges = text.parse().and_then(|ranges| PodRanges::new(&ranges, MaskSizes::default()));
        ranges.map_err(|error| error.to_string())
    }
}

impl PodRanges {
    pub(crate) fn new(
        ClusterRanges(ranges): &ClusterRanges,
        sizes: MaskSizes,
    ) -> Result<PodRanges, RangesError> {
        if ranges.is_empty() {
            return Ok(PodRanges::default());
        }
        if sizes.single != 0 && (ranges.len() > 1 || sizes.v4 != 0 || sizes.v6 != 0) {
            return Err(RangesError::AmbiguousSize);
        }
        for (family, size) in [(Family::V4, sizes.v4), (Family::V6, sizes.v6)] {
            if size != 0 && ranges.iter().all(|range| range.family() != family) {
                return Err(RangesError::UnusedSize(family));
            }
        }
        let pool = |&range: &Range| {
            let (own, default) =
                if range.family() == Family::V6 { (sizes.v6, LENGTH_V6) } else { (sizes.v4, LENGTH_V4) };
            let length = [sizes.single, own].into_iter().find(|size| *size != 0).unwrap_or(default);
            range
                .has_parts(length)
                .then_some(Pool { range, length })
                .ok_or(RangesError::NoPart { range, length })
        };
        Ok(PodRanges { pools: ranges.iter().map(pool).collect::<Result<_, _>>()?, ..PodRanges::default() })
    }

    /// Leaves out the addresses of Services.
    pub fn without(mut self, services: &[Range]) -> PodRanges {
        self.reserved.extend(services);
        self
    }

    #[doc(hidden)]
    pub fn only_for_label(self, label: &'static str) -> PodRanges {
        PodRanges { label: Some(label), ..self }
    }

    #[doc(hidden)]
    pub fn all(&self) -> Vec<Range> {
        self.pools.iter().map(|pool| pool.range).collect()
    }
}

impl Pool {
    /// The numbers of the first and the last part that overlap a range.
    pub(super) fn numbers_of(self, other: Range) -> Option<(u128, u128)> {
        self.range.parts_of(other, self.length)
    }

    /// The parts that overlap nothing in `taken`: from the number `first` on, then those before it.
    pub(super) fn free(self, taken: &[Range], first: u128) -> impl Iterator<Item = String> + use<> {
        let mut taken: Vec<_> = taken.iter().filter_map(|range| self.numbers_of(*range)).collect();
        taken.sort_unstable();
        let part = move |number| self.range.part(self.length, number);
        let earlier = numbers_outside(taken.clone(), 0).take_while(move |number| *number < first);
        numbers_outside(taken, first).map_while(part).chain(earlier.map_while(part))
    }
}

/// The numbers from `next` on that lie in none of the intervals, which are sorted and include both ends.
fn numbers_outside(intervals: Vec<(u128, u128)>, mut next: u128) -> impl Iterator<Item = u128> {
    let mut intervals = intervals.into_iter().peekable();
    std::iter::from_fn(move || {
        while let Some((_, last)) = intervals.next_if(|(first, _)| *first <= next) {
            next = next.max(last.saturating_add(1));
        }
        let number = next;
        next = next.checked_add(1)?;
        Some(number)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_no_node_can_use_are_refused() {
        for text in ["10.244.0.0", "10.244.0.0/25", "10.0.0.0/16,10.1.0.0/16"] {
            assert!(text.parse::<PodRanges>().is_err(), "{text}");
        }
    }

    #[test]
    fn each_range_takes_the_mask_size_that_is_meant_for_it() {
        let (v4, v6, both) = ("10.0.0.0/25", "fd00::/56", "fd00::/56,10.0.0.0/16");
        for (ranges, [single, v4, v6], expected) in [
            (v4, [28, 0, 0], Some(vec![28])),
            (v4, [0, 26, 0], Some(vec![26])),
            (v6, [60, 0, 0], Some(vec![60])),
            (both, [0, 0, 0], Some(vec![64, 24])),
            (both, [0, 20, 60], Some(vec![60, 20])),
            ("", [24, 24, 0], Some(vec![])),
            (both, [24, 0, 0], None),
            (v4, [28, 28, 0], None),
            (v4, [0, 28, 64], None),
            (v6, [0, 24, 0], None),
            (v4, [33, 0, 0], None),
        ] {
            let made = PodRanges::new(&ranges.parse().unwrap(), MaskSizes { single, v4, v6 }).ok();
            let lengths = made.map(|made| made.pools.iter().map(|pool| pool.length).collect::<Vec<_>>());
            assert_eq!(lengths, expected, "{ranges} {single} {v4} {v6}");
        }
    }

    #[test]
    fn the_search_for_a_free_part_goes_round_once() {
        let pool = Pool { range: Range::parse("10.0.0.0/22").unwrap(), length: 24 };
        let taken = ["10.0.1.128/25", "fd00::/64"].map(|text| Range::parse(text).unwrap());
        for (first, expected) in [(0, [0, 2, 3]), (1, [2, 3, 0]), (3, [3, 0, 2]), (4, [0, 2, 3])] {
            let free: Vec<String> = pool.free(&taken, first).collect();
            assert_eq!(free, expected.map(|number| format!("10.0.{number}.0/24")), "{first}");
        }
    }
}
