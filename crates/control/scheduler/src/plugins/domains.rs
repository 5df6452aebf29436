//! Numbers by topology key and value, such as pods by zone.

use std::collections::HashMap;

use crate::labels::Labels;

#[derive(Clone, Debug, Default)]
pub(super) struct Domains {
    keys: Vec<(String, HashMap<String, i64>)>,
}

impl Domains {
    /// Adds to the domain that a node with these labels is in, if it is in any.
    pub(super) fn add(&mut self, key: &str, node_labels: &Labels, amount: i64) {
        let Some(value) = node_labels.get(key) else { return };
        let position = self.keys.iter().position(|(known, _)| known == key).unwrap_or_else(|| {
            self.keys.push((key.to_owned(), HashMap::new()));
            self.keys.len() - 1
        });
        let values = &mut self.keys[position].1;
        match values.get_mut(value) {
            Some(number) => *number += amount,
            None => drop(values.insert(value.clone(), amount)),
        }
    }

    pub(super) fn get(&self, key: &str, node_labels: &Labels) -> i64 {
        let values = self.keys.iter().find(|(known, _)| known == key).map(|(_, values)| values);
        values.zip(node_labels.get(key)).and_then(|(values, value)| values.get(value)).copied().unwrap_or(0)
    }

    /// The sum over all domains that a node with these labels is in.
    pub(super) fn sum(&self, node_labels: &Labels) -> i64 {
        let of = |(key, values): &(String, HashMap<String, i64>)| values.get(node_labels.get(key)?).copied();
        self.keys.iter().filter_map(of).sum()
    }

    /// Whether a node with these labels is in a domain with a number above zero.
    pub(super) fn touches(&self, node_labels: &Labels) -> bool {
        let counts = |(key, values): &(String, HashMap<String, i64>)| {
            node_labels.get(key).and_then(|value| values.get(value)).is_some_and(|number| *number > 0)
        };
        self.keys.iter().any(counts)
    }

    /// Whether all numbers are zero.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.iter().all(|(_, values)| values.values().all(|number| *number == 0))
    }

    /// Whether anything was ever added.
    pub(super) fn is_untouched(&self) -> bool {
        self.keys.is_empty()
    }
}
