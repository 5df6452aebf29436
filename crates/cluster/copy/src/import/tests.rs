//! Dumps as people save them, and what a copy makes of their objects.

use serde_json::{Value, json};

use super::assembly::{Assembly, Copy};
use super::dump;

fn node(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "annotations": {"note": "é\n- a\n---\nb\n"}}})
}

fn list(items: &[Value]) -> Value {
    json!({"apiVersion": "v1", "items": items, "kind": "List", "metadata": {"resourceVersion": ""}})
}

fn copy(items: &[Value]) -> Copy {
    let mut assembly = Assembly::default();
    assembly.add(dump::read(list(items).to_string().into(), false).unwrap(), Vec::new());
    assembly.finish(false).unwrap()
}

fn stored(copy: &Copy, key: &str) -> Value {
    serde_json::from_slice(copy.contents.0[key].text()).unwrap()
}

#[test]
fn dumps_load_alike_however_they_were_saved() {
    let (a, b) = (node("a"), node("b"));
    let (both, as_yaml) = (list(&[a.clone(), b.clone()]), yaml::encode);
    let untyped = json!({"kind": "NodeList", "apiVersion": "v1", "items": [{"metadata": a["metadata"]}, {"metadata": b["metadata"]}]});
    let aliased = format!(
        "kind: List\nitems:\n  # first\n  - {}\n\n  - {{apiVersion: v1, kind: Node, metadata: {{name: b, annotations: *n}}}}\n",
        a.to_string().replace("\"annotations\":", "\"annotations\": &n ")
    );
    for text in [
        as_yaml(&both),
        as_yaml(&untyped),
        aliased,
        format!("# saved today\n---\n{}---\n---\n{}...\n", as_yaml(&a), as_yaml(&b)),
        format!("{}{}", as_yaml(&list(std::slice::from_ref(&a))), as_yaml(&list(std::slice::from_ref(&b)))),
        format!("{both:#}"),
        format!("{untyped:#}\n{}", list(&[])),
        format!("{a}\n{b}\n"),
        format!("{a:#}\n---\n\u{feff}{b:#}"),
        format!("[{a}, {b}]"),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = |unit: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for bytes in
            [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), windows.clone().into(), text.clone().into()]
        {
            let objects = dump::read(bytes, false).unwrap_or_else(|error| panic!("{error:?} in {text}"));
            assert_eq!(objects.iter().map(|object| &object.name).collect::<Vec<_>>(), ["a", "b"], "{text}");
            assert_eq!(
                objects[1].value()["metadata"]["annotations"]["note"],
                b["metadata"]["annotations"]["note"]
            );
        }
    }
}

#[test]
fn a_broken_dump_names_its_line() {
    let first = "apiVersion: v1\nitems:\n- apiVersion: v1\n  kind: Node\n  metadata: {name: a}\n";
    let second = |item: &str| format!("{first}- apiVersion: v1\n  kind: Node\n{item}kind: List\n");
    for (text, line, why) in [
        (second("  metadata: a: b\n"), 8, "mapping values"),
        (second("  metadata: {}\n"), 6, "this Node has no metadata.name"),
        (second("  metadata: {name: b/c}\n"), 6, "may not contain '/'"),
        (second("  metadata: {name: b}\n  spec: {unschedulable: maybe}\n"), 6, "Node \"b\": "),
        ("{apiVersion: v1, kind: node, metadata: {name: a}}".to_owned(), 1, "has no such kind"),
        (first.to_owned(), 5, "may be cut off"),
        ("kind: Node\nmetadata: {name: a}\nkind: Node\n".to_owned(), 3, "`---` must be between"),
        ("---\n\nNAME STATUS\n".to_owned(), 3, "expected an object"),
        ("{\"kind\": \"List\", \"items\": [\n{},\n{".to_owned(), 3, "EOF"),
        (format!("{{\"kind\": \"List\", \"items\": [\n{},\n{{}}]}}", node("a")), 3, "expected an object"),
    ] {
        let error = dump::read(text.clone().into(), false).err().unwrap();
        assert!(error.line == line && error.why.contains(why), "{error:?} in {text}");
    }
}

#[test]
fn of_a_repeated_label_the_last_one_counts() {
    let text = "apiVersion: v1\nkind: Node\nmetadata:\n  name: a\n  labels:\n    app: x\n    app: z\n";
    assert_eq!(dump::read(text.into(), false).unwrap()[0].value()["metadata"]["labels"]["app"], "z");
}

#[test]
fn no_value_of_a_secret_is_left() {
    let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": "hunter2",
        "kubernetes.io/change-cause": "kubectl patch hunter2", "meta.helm.sh/release-name": "a"});
    let copy = copy(&[
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a", "annotations": annotations},
        "data": {"one": "aHVudGVyMg=="}, "stringData": {"two": "hunter2"}}),
    ]);
    let secret = stored(&copy, "secrets/default/a");
    assert_eq!(secret["data"], json!({"one": "", "two": ""}));
    assert!(
        !secret.to_string().contains("hunter2") && secret.to_string().contains("release-name"),
        "{secret}"
    );
}

#[test]
fn a_partial_dump_gets_what_its_objects_need_and_loses_none() {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "gone", "uid": "1"});
    let service = |name: &str, address: &str| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "shop"}, "spec": {"clusterIP": address}});
    let copy = copy(&[
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "shop", "ownerReferences": [owner]},
            "spec": {"nodeName": "n", "serviceAccountName": "web", "priorityClassName": "high", "priority": 7}}),
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}, "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}),
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}}),
        service("a", "10.96.0.10"),
        service("b", "10.107.1.1"),
    ]);
    assert_eq!(
        copy.notes[1..],
        [
            "  left out, because the source has no CRD for them: 1 Widget.example.com",
            "  the garbage collector is off by default, because the source lacks owners: 1 ReplicaSet.apps",
            "  added, because objects name them: 1 Namespace, 1 PriorityClass, 1 ServiceAccount",
        ]
    );
    assert!(copy.controllers.parse::<controllers::Selection>().unwrap().to_string().contains("-garbage"));
    assert_eq!(copy.service_ranges.as_ref().unwrap().to_string(), "10.96.0.0/12");
    assert_eq!(stored(&copy, "priorityclasses/high")["value"], 7);
    assert_eq!(stored(&copy, "ipaddresses/10.96.0.10")["spec"]["parentRef"]["name"], "a");
    assert_eq!(stored(&copy, "minions/n")["metadata"]["annotations"][rehearsal::nodes::FAILED], "true");
}
