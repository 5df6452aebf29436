//! Sets of completion indexes in the format of a job's status: `1,3-5,7`.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Those below `completions`, which may have been lowered.
pub(super) fn parse(text: &str, completions: i64) -> BTreeSet<i64> {
    ranges(text, completions).flatten().collect()
}

/// A text from a user can contain billions of indexes.
pub(super) fn ranges(text: &str, completions: i64) -> impl Iterator<Item = RangeInclusive<i64>> {
    let range = move |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.trim().parse::<i64>().ok()?..=last.trim().parse::<i64>().ok()?.min(completions - 1))
    };
    text.split(',').filter_map(range).filter(|range| !range.is_empty())
}

pub(super) fn format(indexes: &BTreeSet<i64>) -> String {
    let mut ranges: Vec<(i64, i64)> = Vec::new();
    for index in indexes {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *index => *last = *index,
            _ => ranges.push((*index, *index)),
        }
    }
    let text = |(first, last): (i64, i64)| match last - first {
        0 => first.to_string(),
        1 => format!("{first},{last}"),
        _ => format!("{first}-{last}"),
    };
    ranges.into_iter().map(text).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_survive_a_round_trip() {
        for text in ["", "0", "0,1", "1,3-5,7", "0-99"] {
            assert_eq!(format(&parse(text, 100)), text);
        }
    }
}
