//! Label selectors in objects.

use apimachinery::selector::LabelSelector;
use apimachinery::views::{Map, metav1};
use reconciler::prelude::*;

/// One that is unset or invalid matches nothing.
pub(crate) fn parse(selector: metav1::LabelSelector<'_>) -> LabelSelector {
    LabelSelector::from_value(Some(selector.json())).unwrap_or_else(|_| LabelSelector::nothing())
}

/// The selector of a Service or a ReplicationController; an empty one matches nothing.
pub(crate) fn of_map<'a>(labels: Map<'a, &'a str>) -> LabelSelector {
    if labels.is_empty() { LabelSelector::nothing() } else { LabelSelector::from_map(labels.iter()) }
}

/// A selector as Go prints its struct, which is part of upstream's texts.
pub(crate) fn go_string(selector: metav1::LabelSelector<'_>) -> String {
    if !selector.is_set() {
        return "nil".to_owned();
    }
    let mut labels: Vec<String> =
        selector.match_labels().iter().map(|(key, value)| format!("{key}: {value},")).collect();
    labels.sort_unstable();
    let requirements = selector.match_expressions().iter().map(|found| {
        let (key, operator) = (found.key(), found.operator());
        let values = found.values().iter().collect::<Vec<_>>().join(" ");
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        labels.concat(),
        requirements.collect::<String>()
    )
}
