//! Pod templates: the pods that are made from them, and when two are the same.

use apimachinery::equality::{Quantities, same};
use apimachinery::views::corev1::PodTemplateSpec;
use apimachinery::{Value, defaults};
use reconciler::object::{copy_labels_and_annotations, object_meta, object_meta_mut};
use reconciler::prelude::*;
use serde_json::json;

pub(super) const NAME_LENGTH_MAX: usize = 253;
const TEMPLATE: &str = "core.v1.PodTemplateSpec";

/// A pod controlled by `owner`; the server or the executor generates its name.
pub(super) fn new_pod<'a>(template: PodTemplateSpec<'_>, owner: impl Object<'a>) -> Value {
    let meta = owner.meta();
    let separator = if meta.name().len() < NAME_LENGTH_MAX { "-" } else { "" };
    let metadata = json!({
        "generateName": format!("{}{separator}", meta.name()),
        "namespace": meta.namespace(),
        "ownerReferences": [owner.controller_ref()],
    });
    let mut pod =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template.spec().json()});
    copy_labels_and_annotations(template.json(), &mut pod);
    object_meta_mut(&mut pod).finalizers().set_json(object_meta(template.json()).finalizers().json().clone());
    pod
}

/// The position of the last pod template in `known` that is `wanted`.
///
/// If there is none, they are compared again with the defaults of today, because a stored template lacks the defaults
/// that later releases have added, and an upgrade must not replace pods.
pub(super) fn find_template(known: &[Value], wanted: &Value, quantities: Quantities) -> Option<usize> {
    let is_same = |a: &Value, b: &Value| same(&PodTemplateSpec::schema_kind(), a, b, quantities);
    let defaulted = |template: &Value| {
        let mut template = template.clone();
        defaults::apply_type(TEMPLATE, &mut template);
        template
    };
    known.iter().rposition(|template| is_same(template, wanted)).or_else(|| {
        let wanted = defaulted(wanted);
        known.iter().rposition(|template| is_same(&defaulted(template), &wanted))
    })
}

#[cfg(test)]
mod tests {
    use apimachinery::views::corev1::PodSpec;

    use super::*;

    #[test]
    fn a_zero_counts_only_in_pointers_and_maps() {
        let container = |fields: Value| json!({"containers": [fields]});
        for (a, b, expected) in [
            (json!({"automountServiceAccountToken": false}), json!({}), false),
            (json!({"terminationGracePeriodSeconds": 0}), json!({}), false),
            (json!({"runtimeClassName": ""}), json!({}), false),
            (json!({"securityContext": {"runAsUser": 0}}), json!({"securityContext": {}}), false),
            (json!({"nodeSelector": {"role": ""}}), json!({}), false),
            (json!({"nodeSelector": {"a": ""}}), json!({"nodeSelector": {"b": ""}}), false),
            (json!({"volumes": [{"emptyDir": {}}]}), json!({"volumes": [{"downwardAPI": {}}]}), false),
            (json!({"ofANewerServer": false}), json!({}), false),
            (container(json!({"securityContext": {}})), container(json!({})), false),
            (container(json!({"args": [""]})), container(json!({})), false),
            (container(json!({"tty": false, "resources": {}, "args": []})), container(json!({})), true),
            (json!({"hostNetwork": false, "hostname": "", "nodeSelector": {}}), json!({}), true),
            (json!({"runtimeClassName": null, "serviceAccount": "a"}), json!({}), true),
        ] {
            let compare = |a, b| same(&PodSpec::schema_kind(), a, b, Quantities::ByText);
            assert_eq!((compare(&a, &b), compare(&b, &a)), (expected, expected), "{a} {b}");
        }
    }

    #[test]
    fn a_template_is_found_as_older_releases_have_stored_it() {
        let template = |memory: &str| {
            json!({"metadata": {"creationTimestamp": null}, "spec": {"containers": [
                {"name": "c", "image": "a:1", "resources": {"limits": {"memory": memory}}}]}})
        };
        let mut wanted = template("1Gi");
        wanted["metadata"] = json!({});
        defaults::apply_type(TEMPLATE, &mut wanted);
        assert_eq!(find_template(&[template("1Gi"), template("2Gi")], &wanted, Quantities::ByText), Some(0));
        assert_eq!(find_template(&[template("1073741824")], &wanted, Quantities::ByText), None);
        assert_eq!(find_template(&[template("1073741824")], &wanted, Quantities::ByAmount), Some(0));
    }
}
