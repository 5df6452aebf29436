//! Decides which names a CRD may use, and sets its conditions.
//!
//! Pure functions. Within a group, plural, singular and short names must be unique, and so must kinds and list kinds. A
//! name belongs to the CRD in whose status it is. Reasons and texts are upstream's. Source:
//! apiextensions-apiserver `pkg/controller/{status,establish,apiapproval}`.

use std::collections::HashSet;

use apimachinery::Value;
use apimachinery::kinds::custom::has_condition;
use apimachinery::status::quote;
use apimachinery::structural::definition::{Approval, has_invalid_bundle};
use apimachinery::views::apiextensionsv1::{CustomResourceDefinition, CustomResourceDefinitionStatusMut};
use apimachinery::views::{View, ViewMut};
use registry::conditions::{find, set};

/// The accepted names of one group.
#[derive(Default)]
pub(super) struct UsedNames<'a> {
    resources: HashSet<&'a str>,
    kinds: HashSet<&'a str>,
}

impl<'a> UsedNames<'a> {
    pub(super) fn of(crds: impl Iterator<Item = &'a Value>) -> UsedNames<'a> {
        let mut used_names = UsedNames::default();
        for crd in crds {
            let names = CustomResourceDefinition::of(crd).status().accepted_names();
            used_names
                .resources
                .extend([names.plural(), names.singular()].into_iter().chain(names.short_names()));
            used_names.kinds.extend([names.kind(), names.list_kind()]);
        }
        used_names
    }
}

/// The new status of a CRD; `None` if it does not change.
pub(super) fn next_status(crd: &Value, used_names: &UsedNames<'_>, now_s: i64) -> Option<Value> {
    let view = CustomResourceDefinition::of(crd);
    let mut new = view.status().json().clone();
    if !view.spec().names().is_same(view.status().accepted_names()) {
        accept_names(view, used_names, &mut new, now_s);
    }
    let are_accepted = find(&new, "NamesAccepted").is_some_and(|condition| condition["status"] == "True");
    if are_accepted && !has_condition(crd, "Established") {
        let (status, reason, why) = match has_invalid_bundle(crd) {
            true => ("False", "InvalidCABundle", "The conversion webhook CABundle is invalid"),
            false => ("True", "InitialNamesAccepted", "the initial names have been accepted"),
        };
        set(&mut new, "Established", status, reason, why, now_s);
    }
    if let Some(approval) = Approval::of(crd) {
        let (status, reason) = match approval {
            Approval::Missing => ("False", "MissingAnnotation"),
            Approval::Invalid(_) => ("False", "InvalidAnnotation"),
            Approval::Unapproved(_) => ("False", "UnapprovedAnnotation"),
            Approval::Approved(_) => ("True", "ApprovedAnnotation"),
        };
        set(&mut new, "KubernetesAPIApprovalPolicyConformant", status, reason, &approval.message(), now_s);
    }
    (new != *view.status().json()).then_some(new)
}

/// Takes each name that is free, or that the CRD has in the same role.
fn accept_names(crd: CustomResourceDefinition<'_>, used_names: &UsedNames<'_>, new: &mut Value, now_s: i64) {
    let (wanted, own) = (crd.spec().names(), crd.status().accepted_names());
    // Only the last conflict is reported.
    let mut conflict = None;
    let mut are_free = |names: &[&str], used: &HashSet<&str>, reason: &'static str| {
        let taken = names.iter().filter(|name| used.contains(*name));
        let errors: Vec<String> = taken.map(|name| format!("{} is already in use", quote(name))).collect();
        if !errors.is_empty() {
            conflict = Some((reason, apiconfig::aggregate(&errors)));
        }
        errors.is_empty()
    };
    let mut status = CustomResourceDefinitionStatusMut::of(new);
    let mut accepted = status.accepted_names();
    accepted.place().object();
    let UsedNames { resources, kinds } = used_names;
    if wanted.plural() != own.plural() && are_free(&[wanted.plural()], resources, "PluralConflict") {
        accepted.plural().set(wanted.plural());
    }
    if wanted.singular() != own.singular() && are_free(&[wanted.singular()], resources, "SingularConflict") {
        accepted.singular().set(wanted.singular());
    }
    let own_short: HashSet<&str> = own.short_names().iter().collect();
    let added: Vec<&str> = wanted.short_names().iter().filter(|name| !own_short.contains(name)).collect();
    if are_free(&added, resources, "ShortNamesConflict") {
        accepted.short_names().set_json(wanted.short_names().json().clone());
    }
    if wanted.kind() != own.kind() && are_free(&[wanted.kind()], kinds, "KindConflict") {
        accepted.kind().set(wanted.kind());
    }
    if wanted.list_kind() != own.list_kind() && are_free(&[wanted.list_kind()], kinds, "ListKindConflict") {
        accepted.list_kind().set(wanted.list_kind());
    }
    accepted.categories().set_json(wanted.categories().json().clone());
    let Some((reason, why)) = conflict else {
        return set(new, "NamesAccepted", "True", "NoConflicts", "no conflicts found", now_s);
    };
    set(new, "NamesAccepted", "False", reason, &why, now_s);
    if find(new, "Established").is_none() {
        set(new, "Established", "False", "NotAccepted", "not all names are accepted", now_s);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn crd(plural: &str, kind: &str, short: &[&str]) -> Value {
        json!({
            "metadata": {"name": format!("{plural}.example.com")},
            "spec": {"names": {"plural": plural, "singular": kind.to_lowercase(), "kind": kind,
                               "listKind": format!("{kind}List"), "shortNames": short}},
            "status": {"acceptedNames": {"plural": "", "kind": ""}, "conditions": null, "storedVersions": ["v1"]},
        })
    }

    fn conditions(status: &Value) -> Vec<String> {
        let conditions = status["conditions"].as_array().unwrap().iter();
        let text = |condition: &Value, field: &str| condition[field].as_str().unwrap().to_owned();
        conditions
            .map(|one| [text(one, "type"), text(one, "status"), text(one, "message")].join(" "))
            .collect()
    }

    #[test]
    fn free_names_are_accepted_and_the_definition_is_established() {
        let mut first = crd("widgets", "Widget", &["wd"]);
        let status = next_status(&first, &UsedNames::default(), 0).unwrap();
        assert_eq!(status["acceptedNames"], first["spec"]["names"]);
        assert_eq!(
            conditions(&status),
            [
                "NamesAccepted True no conflicts found",
                "Established True the initial names have been accepted"
            ]
        );
        first["status"] = status;
        assert_eq!(
            next_status(&first, &UsedNames::of([&first].into_iter()), 9),
            None,
            "nothing is left to do"
        );
    }

    #[test]
    fn a_name_belongs_to_the_definition_that_has_it() {
        let mut first = crd("widgets", "Widget", &["wd"]);
        first["status"] = next_status(&first, &UsedNames::default(), 0).unwrap();
        let mut second = crd("gadgets", "Widget", &["wd", "gd"]);
        let status = next_status(&second, &UsedNames::of([&first, &second].into_iter()), 0).unwrap();
        assert_eq!(status["acceptedNames"], json!({"plural": "gadgets", "kind": ""}));
        assert_eq!(
            conditions(&status),
            [
                "NamesAccepted False \"WidgetList\" is already in use",
                "Established False not all names are accepted"
            ]
        );
        second["status"] = status;
        assert_eq!(next_status(&second, &UsedNames::of([&first, &second].into_iter()), 9), None);
        let freed = next_status(&second, &UsedNames::of([&second].into_iter()), 9).unwrap();
        assert_eq!(freed["acceptedNames"]["kind"], "Widget", "the other definition went");
    }

    #[test]
    fn an_established_definition_stays_so_when_it_asks_for_a_name_in_use() {
        let mut first = crd("widgets", "Widget", &["wd"]);
        first["status"] = next_status(&first, &UsedNames::default(), 0).unwrap();
        let mut second = crd("gadgets", "Gadget", &[]);
        second["status"] = next_status(&second, &UsedNames::of([&first].into_iter()), 0).unwrap();
        second["spec"]["names"]["shortNames"] = json!(["wd"]);
        let status = next_status(&second, &UsedNames::of([&first, &second].into_iter()), 9).unwrap();
        assert_eq!(
            conditions(&status),
            [
                "NamesAccepted False \"wd\" is already in use",
                "Established True the initial names have been accepted"
            ]
        );
        assert_eq!(status["conditions"][1]["lastTransitionTime"], "1970-01-01T00:00:00Z");
    }
}
