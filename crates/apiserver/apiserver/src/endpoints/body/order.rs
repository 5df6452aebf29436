//! Sorts the errors of strict decoding by their place in the JSON document, where Go's decoder meets them.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// `errors` are such as `unknown field "spec.color"` and `duplicate field "spec.ports[0].name"`.
pub(super) fn as_in_document(errors: Vec<String>, document: &[u8]) -> Vec<String> {
    let sought = errors.iter().enumerate().filter_map(|(index, error)| {
        let (what, path) = error.strip_suffix('"')?.split_once(" field \"")?;
        Some(Sought { index, path, earlier: usize::from(what == "duplicate") })
    });
    let mut met = Vec::new();
    // The walk fails only at a duplicate that is once an object and once a scalar. Later errors keep their order.
    drop(
        Walk { sought: sought.collect(), met: &mut met }
            .deserialize(&mut serde_json::Deserializer::from_slice(document)),
    );
    let mut errors: Vec<(usize, String)> = errors.into_iter().enumerate().collect();
    errors.sort_by_cached_key(|(index, _)| met.iter().position(|met| met == index).unwrap_or(usize::MAX));
    errors.into_iter().map(|(_, error)| error).collect()
}

#[derive(Clone, Copy)]
struct Sought<'a> {
    /// Of the error.
    index: usize,
    /// From the value that is being read.
    path: &'a str,
    /// How often the member comes before the place of the error.
    earlier: usize,
}

struct Walk<'a> {
    sought: Vec<Sought<'a>>,
    /// Indexes of errors, in the order of the document.
    met: &'a mut Vec<usize>,
}

impl Walk<'_> {
    /// The walk of a member or an item.
    fn inside(&mut self, step: &str) -> Walk<'_> {
        let sought = self.sought.iter().filter_map(|sought| {
            let rest = sought.path.strip_prefix(step)?;
            let path = if rest.starts_with('[') { rest } else { rest.strip_prefix('.')? };
            Some(Sought { path, ..*sought })
        });
        Walk { sought: sought.collect(), met: self.met }
    }
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if self.sought.is_empty() {
            return deserializer.deserialize_ignored_any(IgnoredAny).map(drop);
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or a list")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some(name) = members.next_key::<String>()? {
            self.sought.retain_mut(|sought| {
                if sought.path != name {
                    return true;
                }
                let Some(earlier) = sought.earlier.checked_sub(1) else {
                    self.met.push(sought.index);
                    return false;
                };
                sought.earlier = earlier;
                true
            });
            members.next_value_seed(self.inside(&name))?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        let mut index = 0;
        while items.next_element_seed(self.inside(&format!("[{index}]")))?.is_some() {
            index += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_stands_where_its_member_comes_again() {
        let document =
            br#"{"a": 1, "odd": 2, "list": [{"b": 1}, {"b": 1, "b": 2, "c.d": 3}], "a": 2, "last": 1}"#;
        let sorted = [
            r#"unknown field "odd""#,
            r#"duplicate field "list[1].b""#,
            r#"unknown field "list[1].c.d""#,
            r#"duplicate field "a""#,
            r#"unknown field "last""#,
        ];
        let found = [1, 3, 0, 2, 4].map(|index| sorted[index].to_owned());
        assert_eq!(as_in_document(found.into(), document), sorted);
    }
}
