//! Labels of objects, and parsing of selectors.

use std::collections::BTreeMap;

use apimachinery::selector::LabelSelector;
use apimachinery::views::{View, metav1};
use apimachinery::{Value, meta};

pub(crate) type Labels = BTreeMap<String, String>;

/// `metadata.labels` of an object.
pub(crate) fn labels_of(object: &Value) -> Labels {
    meta::of(object).labels().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

pub(crate) fn selects(selector: &LabelSelector, labels: &Labels) -> bool {
    selector.matches(|key| labels.get(key).map(String::as_str))
}

/// Parses a selector. An unset or invalid one matches nothing; the API server refuses the latter.
pub(crate) fn selector(selector: metav1::LabelSelector<'_>) -> LabelSelector {
    LabelSelector::from_value(Some(selector.json())).unwrap_or_else(|_| LabelSelector::nothing())
}
