//! Columns that validating and mutating policies and their bindings share.

use crate::printer::{self, AGE, Column, NAME, column};
use crate::views::View;
use crate::views::admissionregistrationv1::{ParamKind, ParamRef};
use crate::views::metav1::LabelSelector;

const UNSET: &str = "<unset>";

pub(super) const PARAM_KIND: Column<'static> = column("ParamKind", "The kind of the policy's parameters.");
pub(super) const BINDING_COLUMNS: &[Column<'static>] = &[
    NAME,
    column("PolicyName", "The policy that is bound."),
    column("ParamRef", "The objects that hold the parameters."),
    AGE,
];

pub(super) fn param_kind(kind: ParamKind<'_>) -> String {
    kind.option().map_or(UNSET.to_owned(), |kind| format!("{}/{}", kind.api_version(), kind.kind()))
}

pub(super) fn param_ref(reference: ParamRef<'_>) -> String {
    match reference.name() {
        "" => reference.selector().option().map_or(UNSET.to_owned(), selector_struct),
        name => format!("{}/{name}", printer::or(reference.namespace(), "*")),
    }
}

/// Upstream prints the Go struct here, and not the selector's text.
fn selector_struct(selector: LabelSelector<'_>) -> String {
    let mut labels: Vec<String> =
        selector.match_labels().iter().map(|(key, value)| format!("{key}: {value},")).collect();
    labels.sort();
    let expressions = selector.match_expressions().iter().map(|each| {
        let values = printer::join(each.values(), " ");
        format!(
            "LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},",
            each.key(),
            each.operator()
        )
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        labels.concat(),
        printer::join(expressions, "")
    )
}
