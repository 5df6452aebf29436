//! Samples of the table of types, in its own notation.

use super::*;

fn describe(field: &Field) -> String {
    let mut words = vec![format!("{:?}", field.kind), field.tag.to_string()];
    for (set, word) in [
        (field.required, "required"),
        (field.pointer, "pointer"),
        (field.keep_empty, "kept"),
        (field.patch_merge, "merges"),
        (field.patch_retain_keys, "retains"),
        (field.atomic, "atomic"),
    ] {
        if set {
            words.push(word.to_owned());
        }
    }
    words.extend(field.list_type.map(|list_type| format!("{list_type:?}")));
    words.extend(field.list_map_keys.iter().map(|key| format!("key:{key}")));
    words.extend(field.merge_key.map(|key| format!("by:{key}")));
    words.extend(field.inside.iter().map(|tag| format!("in:{tag}")));
    words.join(" ")
}

#[test]
fn a_field_carries_every_fact_of_its_row() {
    for (path, expected) in [
        ("core.v1.Pod apiVersion", "String 0"),
        ("core.v1.Pod spec", "Ref(\"core.v1.PodSpec\") 2"),
        (
            "core.v1.PodSpec containers",
            "Array(Ref(\"core.v1.Container\")) 2 required kept merges Map key:name by:name",
        ),
        ("core.v1.PodSpec nodeSelector", "Map(String) 7 atomic"),
        ("core.v1.PodSpec volumes", "Array(Ref(\"core.v1.Volume\")) 1 merges retains Map key:name by:name"),
        (
            "core.v1.Container ports",
            "Array(Ref(\"core.v1.ContainerPort\")) 6 merges Map key:containerPort key:protocol by:containerPort",
        ),
        ("core.v1.Volume emptyDir", "Ref(\"core.v1.EmptyDirVolumeSource\") 2 pointer in:2"),
        ("core.v1.Probe httpGet", "Ref(\"core.v1.HTTPGetAction\") 2 pointer in:1"),
        ("core.v1.ConfigMap binaryData", "Map(Bytes) 3"),
        ("core.v1.ResourceRequirements limits", "Map(Quantity) 1"),
        ("meta.v1.ObjectMeta finalizers", "Array(String) 14 merges Set"),
        ("meta.v1.ObjectMeta deletionTimestamp", "Time 9 pointer"),
        ("coordination.v1.LeaseSpec renewTime", "MicroTime 4 pointer"),
        ("admissionregistration.v1.NamedRuleWithOperations apiGroups", "Array(String) 1 Atomic in:2 in:2"),
        ("apiextensions.v1.JSONSchemaProps $ref", "String 3 pointer"),
        ("apiextensions.v1.JSONSchemaProps items", "SchemaOrArray 24 pointer"),
        ("binnacle.v1alpha1.DecisionStatus nodes", "Array(Ref(\"binnacle.v1alpha1.NodeVerdict\")) 9 Atomic"),
    ] {
        let (type_name, field) = path.split_once(' ').unwrap();
        let type_ = Schema::builtin().type_(type_name).unwrap_or_else(|| panic!("{type_name}"));
        assert_eq!(describe(type_.field(field).unwrap_or_else(|| panic!("{path}"))), expected, "{path}");
    }
}

#[test]
fn every_type_parses_and_every_number_is_used_once() {
    [Schema::builtin(), Schema::of(Release::NEWEST), Schema::union()].into_iter().for_each(check_types);
}

fn check_types(schema: &Schema) {
    let (mut types, mut fields) = (0, 0);
    for name in schema.type_names() {
        let type_ = schema.type_(name).unwrap_or_else(|| panic!("{name} does not parse"));
        let mut seen = std::collections::BTreeSet::new();
        for field in type_.fields.iter().filter(|field| field.tag != 0) {
            assert!(seen.insert((field.inside.clone(), field.tag)), "{name}.{}", field.name);
        }
        types += 1;
        fields += type_.fields.len();
    }
    assert!(types > 500 && fields > 2400, "{types} types, {fields} fields");
}

#[test]
fn an_unknown_type_or_field_is_none() {
    assert!(Schema::builtin().type_("core.v1.Nothing").is_none());
    assert!(Schema::builtin().type_("core.v1.Pod").unwrap().field("Spec").is_none());
}

/// The generated table is changed by the generator only: `cargo run -p xtask -- schema`.
#[test]
fn the_generated_table_is_the_one_that_was_reviewed() {
    // FNV-1a, 64 bits: enough to notice an edit.
    let hash = |text: &str| {
        let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, step))
    };
    assert_eq!([TABLES[0], CHANGES].map(hash), ["22ac781a2bca3fd0", "e2b6df639bed0d16"]);
}

#[test]
fn openapi_names_are_upstreams() {
    for (short, full) in [
        ("core.v1.Pod", "io.k8s.api.core.v1.Pod"),
        ("meta.v1.ObjectMeta", "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"),
        (
            "apiextensions.v1.CustomResourceDefinition",
            "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition",
        ),
        ("apiregistration.v1.APIService", "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIService"),
    ] {
        assert_eq!(Schema::builtin().type_(short).unwrap().openapi_name(), full);
    }
}

#[test]
fn protobuf_keeps_the_fields_of_every_release_and_adds_none() {
    use serde_json::json;
    for node in [json!({"spec": {"drivers": null}}), json!({"spec": {"drivers": null}, "status": {}})] {
        let bytes = crate::protobuf::encode("storage.v1.CSINode", &node).unwrap();
        assert_eq!(
            crate::protobuf::decode("storage.v1.CSINode", &bytes).unwrap().get("status"),
            node.get("status")
        );
    }
}
