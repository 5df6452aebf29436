//! Warnings for the client, collected during admission.
//!
//! Duplicates are removed. If all warnings together are too long for headers, each one is cut. Source: apiserver
//! endpoints/filters/warning.go.
//! Not here: the format of the header (crates/apiserver/apiserver).

/// Limit of characters of all warnings; above it, each one is cut to the second limit.
const TOTAL_CHARS_MAX: usize = 4 * 1024;
const CUT_CHARS: usize = 256;
/// Limit of collected warnings: more than fit after they are cut.
const COUNT_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Warnings(Vec<String>);

impl Warnings {
    pub(crate) fn add(&mut self, text: String) {
        if !text.is_empty() && self.0.len() < COUNT_MAX && !self.0.contains(&text) {
            self.0.push(text);
        }
    }

    pub(crate) fn truncated(&self) -> Vec<String> {
        let total: usize = self.0.iter().map(|text| text.chars().count()).sum();
        if total <= TOTAL_CHARS_MAX {
            return self.0.clone();
        }
        let cut = self.0.iter().map(|text| text.chars().take(CUT_CHARS).collect::<String>());
        let mut room = TOTAL_CHARS_MAX;
        cut.take_while(|text| {
            let had_room = room > 0;
            room = room.saturating_sub(text.chars().count());
            had_room
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_count_once_and_are_cut_when_they_are_too_long() {
        let mut warnings = Warnings::default();
        for text in ["a", "b", "a", ""] {
            warnings.add(text.to_owned());
        }
        assert_eq!(warnings.truncated(), ["a", "b"]);
        warnings.add("é".repeat(5_000));
        assert_eq!(
            warnings.truncated().iter().map(|text| text.chars().count()).collect::<Vec<_>>(),
            [1, 1, 256]
        );
        (0..100).for_each(|number| warnings.add(format!("{number} {}", "x".repeat(300))));
        assert!(warnings.truncated().iter().map(String::len).sum::<usize>() < 5_000);
    }
}
