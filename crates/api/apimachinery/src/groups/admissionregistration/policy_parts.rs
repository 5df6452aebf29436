//! What validating and mutating admission policies, and their bindings, have in common.

use super::matching;
use crate::checks::labels;
use crate::names;
use crate::views::admissionregistrationv1::{MatchResourcesAt, ParamKindAt, ParamRefAt, Variable};
use crate::views::{Cursor, ListAt};

pub(super) fn match_constraints(constraints: MatchResourcesAt<'_>) {
    if constraints.is_set() {
        matching::match_resources(constraints);
        constraints.resource_rules().require("");
    } else {
        constraints.required("");
    }
}

pub(super) fn variables(variables: ListAt<'_, Variable<'_>>) {
    for variable in variables {
        let (name, expression) = (variable.name(), variable.expression());
        if name.text().trim().is_empty() {
            name.required("name is not specified");
        } else if !is_identifier(name.text()) {
            name.invalid("must be a valid CEL identifier");
        }
        if expression.text().trim().is_empty() {
            expression.required("expression is not specified");
        }
    }
}

fn is_identifier(name: &str) -> bool {
    const RESERVED: &str = "true false null in as break const continue else for function if import let loop package \
                            namespace return var void while";
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_')
        && !RESERVED.split(' ').any(|word| word == name)
}

pub(super) fn param_kind(at: ParamKindAt<'_>) {
    if !at.is_set() {
        return;
    }
    let (version, kind) = (at.api_version(), at.kind());
    if version.require("") {
        match version.text().split_once('/').unwrap_or(("", version.text())) {
            (_, rest) if rest.contains('/') => {
                version.invalid(format!("unexpected GroupVersion string: {}", version.text()));
            }
            (group, rest) => {
                if !group.is_empty() {
                    joined(&version, group, names::dns1123_subdomain);
                }
                match rest {
                    "" => version.invalid("version must be specified"),
                    _ => joined(&version, rest, names::dns1035_label),
                }
            }
        }
    }
    if kind.require("") {
        let wrong = names::dns1035_label(&kind.text().to_lowercase());
        if !wrong.is_empty() {
            kind.invalid(format!("may have mixed case, but should otherwise match: {}", wrong.join(",")));
        }
    }
}

/// Joins all errors about a part into one.
fn joined(at: &Cursor<'_>, part: &str, form: fn(&str) -> Vec<String>) {
    let wrong = form(part);
    if !wrong.is_empty() {
        at.invalid_as(part, wrong.join(","));
    }
}

pub(super) fn param_ref(reference: ParamRefAt<'_>) {
    if !reference.is_set() {
        return;
    }
    let (name, selector) = (reference.name(), reference.selector());
    name.format(names::path_segment);
    let both = !name.is_empty() && selector.is_set();
    if both {
        name.forbidden("name and selector are mutually exclusive");
    }
    labels::selector(selector);
    if both {
        selector.forbidden("name and selector are mutually exclusive");
    }
    if name.is_empty() && !selector.is_set() {
        reference.required("one of name or selector must be specified");
    }
    reference.parameter_not_found_action().require_one_of(&["Deny", "Allow"]);
}
