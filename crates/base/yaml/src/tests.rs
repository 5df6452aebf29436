//! Tables of inputs and outputs. The scalars were compared with `sigs.k8s.io/yaml` 1.4.

use super::*;
use serde_json::json;

#[test]
fn documents_become_trees() {
    for (input, expected) in [
        (
            "a: 1\nb: [x, 2.5, true, null]\nc: {d: \"1\"}\n",
            json!({"a": 1, "b": ["x", 2.5, true, null], "c": {"d": "1"}}),
        ),
        (
            "apiVersion: v1\nmetadata:\n  name: a\n  labels:\n    \"x/y\": '5'\n",
            json!({"apiVersion": "v1", "metadata": {"name": "a", "labels": {"x/y": "5"}}}),
        ),
        ("{\"a\": {\"b\": [1, \"two\"]}}", json!({"a": {"b": [1, "two"]}})),
        (
            "data:\n  script: |\n    line one\n    line two\n",
            json!({"data": {"script": "line one\nline two\n"}}),
        ),
        ("a: &x {k: v}\nb: *x\n", json!({"a": {"k": "v"}, "b": {"k": "v"}})),
        ("1: a\n", json!({"1": "a"})),
        ("a: [{b: 1}, {b: 2}]\n", json!({"a": [{"b": 1}, {"b": 2}]})),
        ("time: 2026-01-02T03:04:05Z\n", json!({"time": "2026-01-02T03:04:05Z"})),
    ] {
        let (value, complaints) = decode(input.as_bytes()).unwrap_or_else(|error| panic!("{input}: {error}"));
        assert_eq!(value, expected, "{input}");
        assert!(complaints.is_empty(), "{complaints:?}");
    }
}

/// A scalar in YAML, and the JSON that a Go program reads from it.
#[test]
fn scalars_mean_what_they_mean_to_a_go_program() {
    for (written, read) in [
        ("0644", "420"),
        ("0100", "64"),
        ("-0100", "-64"),
        ("0o644", "420"),
        ("0x1F", "31"),
        ("0b101", "5"),
        ("08", "8"),
        ("420.0", "420"),
        ("1e3", "1000"),
        ("1_000", "1000"),
        ("+5", "5"),
        (".5", "0.5"),
        ("-1.50", "-1.5"),
        ("18446744073709551615", "18446744073709551615"),
        ("yes", "true"),
        ("Off", "false"),
        ("on", "true"),
        ("n", "false"),
        ("yEs", "\"yEs\""),
        ("~", "null"),
        ("", "null"),
        ("'0644'", "\"0644\""),
        ("\"yes\"", "\"yes\""),
        ("!!str 0644", "\"0644\""),
        ("!!int '7'", "7"),
        ("!!float 1", "1"),
        ("!mine 7", "\"7\""),
        ("!!binary aGk=", "\"hi\""),
        ("2026-01-02", "\"2026-01-02\""),
        ("12:30", "\"12:30\""),
        ("1.2.3", "\"1.2.3\""),
        ("50cent_of_dollar", "\"50cent_of_dollar\""),
        ("1e999", "\"1e999\""),
        ("100m", "\"100m\""),
        ("0xffffffffffffffffff", "\"0xffffffffffffffffff\""),
        ("0x", "\"0x\""),
        ("nan", "\"nan\""),
    ] {
        let (value, _) =
            decode(format!("v: {written}\n").as_bytes()).unwrap_or_else(|error| panic!("{written}: {error}"));
        assert_eq!(value["v"].to_string(), read, "{written}");
    }
    for refused in [".inf", ".NaN", "!!int x", "!!bool 1", "!!binary '*'"] {
        assert!(decode(format!("v: {refused}\n").as_bytes()).is_err(), "{refused}");
    }
}

#[test]
fn names_of_members_become_strings() {
    for (written, read) in
        [("1", "1"), ("0100", "64"), ("on", "true"), ("1.5", "1.5"), ("1.5e9", "1500000000"), ("'on'", "on")]
    {
        let (value, _) = decode(format!("{written}: x\n").as_bytes()).unwrap();
        assert_eq!(value, json!({read: "x"}), "{written}");
    }
    for refused in ["~: x\n", "[a]: x\n", "? {a: b}\n: x\n"] {
        assert!(decode(refused.as_bytes()).is_err(), "{refused}");
    }
}

#[test]
fn merges_take_members_from_other_mappings() {
    let text = "a: &a {k: 1, l: 2}\nb: &b {k: 3}\nc: {<<: *a, l: 5}\nd: {<<: [*b, *a]}\ne: {'<<': 1}\n";
    let (value, complaints) = decode(text.as_bytes()).unwrap();
    assert_eq!(value["c"], json!({"k": 1, "l": 5}));
    assert_eq!(value["d"], json!({"k": 3, "l": 2}));
    assert_eq!(value["e"], json!({"<<": 1}));
    assert!(complaints.is_empty(), "{complaints:?}");
    assert!(decode(b"a: {<<: 1}\n").is_err());
}

#[test]
fn markers_and_comments_around_a_document_are_ignored() {
    for text in [
        "---\na: 1\n---\n",
        "a: 1\n...\n",
        "# x\n---\na: 1\n---\n# y\n",
        "---\n---\na: 1\n",
        "%YAML 1.1\n---\na: 1\n",
    ] {
        assert_eq!(decode(text.as_bytes()).unwrap().0, json!({"a": 1}), "{text}");
    }
    let error = decode(b"a: 1\n---\nb: 2\n").unwrap_err().to_string();
    assert!(error.contains("line 3: a second document begins here"), "{error}");
    assert_eq!(decode(b"").unwrap().0, Value::Null);
}

#[test]
fn files_saved_by_windows_tools_are_read() {
    let text = "name: Zo\u{eb}\r\nlist:\r\n- 1\r\n";
    let expected = json!({"name": "Zo\u{eb}", "list": [1]});
    let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [
        text.as_bytes().to_vec(),
        [b"\xef\xbb\xbf", text.as_bytes()].concat(),
        [b"\xff\xfe", little.as_slice()].concat(),
        [b"\xfe\xff", big.as_slice()].concat(),
        little,
        big,
    ] {
        assert_eq!(decode(&bytes).unwrap().0, expected, "{bytes:?}");
    }
    let error = decode(b"a: 1\nname: Zo\xeb\n").unwrap_err().to_string();
    assert!(error.ends_with("yaml: line 2: this is not UTF-8 text; save the file as UTF-8"), "{error}");
}

#[test]
fn duplicate_members_are_reported() {
    let (value, complaints) = decode(b"a:\n  b: 1\n  b: 2\n").unwrap();
    assert_eq!(value, json!({"a": {"b": 2}}));
    assert_eq!(complaints, ["line 3: key \"b\" already set in map"]);
}

#[test]
fn broken_deep_and_exploding_documents_are_errors() {
    for broken in ["a: [", "a: b: c", "a: *nothing", "a: 1\n---\nb: 2\n", "\u{0}"] {
        let error = decode(broken.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with("error converting YAML to JSON: "), "{broken}: {error}");
    }
    assert!(decode("[".repeat(5000).as_bytes()).is_err());
    let indented: String = (0..200).map(|depth| format!("{}a:\n", " ".repeat(depth))).collect();
    let error = decode(indented.as_bytes()).unwrap_err();
    assert!(matches!(error, DecodeError::TooDeep), "{error}");
    assert!(decode(&[0xff, 0xfe, 0x00]).is_err());

    let mut laughs = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..10 {
        let previous = format!("*a{}", level - 1);
        laughs.push_str(&format!("a{level}: &a{level} [{}]\n", vec![previous; 10].join(", ")));
    }
    assert!(decode(laughs.as_bytes()).is_err());
}

#[test]
fn an_encoded_tree_decodes_to_the_same_tree() {
    for value in [
        json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "true", "b": "1", "c": "null", "d": "", "e": "x: y\n# z\n"}}),
        json!({"list": [{"a": [1, 2]}, [], {}, "- x", "~", "0x10", "1e3", "yes"]}),
    ] {
        let text = encode(&value);
        assert_eq!(decode(text.as_bytes()).unwrap().0, value, "{text}");
    }
    assert_eq!(encode(&json!({"a": [{"b": 1, "c": []}], "d": {}})), "a:\n- b: 1\n  c: []\nd: {}\n");
}

/// As `kubectl get -o yaml` writes them.
#[test]
fn texts_are_quoted_where_a_go_program_quotes_them() {
    for (text, written) in [
        ("a b", "a b"),
        ("10.0.0.1", "10.0.0.1"),
        ("a:b", "a:b"),
        ("*", "'*'"),
        ("it's: so", "'it''s: so'"),
        ("2", "\"2\""),
        ("yes", "\"yes\""),
        ("", "\"\""),
        ("2026-01-02T03:04:05Z", "\"2026-01-02T03:04:05Z\""),
        ("tab\t", "\"tab\\t\""),
        ("one\n  two\n", "|\n  one\n    two"),
        ("one\n\ntwo", "|-\n  one\n\n  two"),
        ("one\n\n", "|+\n  one\n"),
    ] {
        assert_eq!(encode(&json!({"f:k": text})), format!("f:k: {written}\n"), "{text:?}");
    }
    let nested = json!({"a": [[1, 2], {"k": "x\ny"}]});
    assert_eq!(encode(&nested), "a:\n- - 1\n  - 2\n- k: |-\n    x\n    y\n");
    let read: Value = serde_saphyr::from_str(&encode(&nested)).unwrap();
    assert_eq!(read, nested, "another reader agrees");
}

proptest::proptest! {
    #[test]
    fn any_text_survives(text in "([ -~]|[\n\t\r:#'\"-]|\\PC|[\u{80}-\u{a0}\u{2028}\u{feff}]){0,12}", number in 0..1_000_000_i64) {
        let value = json!({"a": [text.clone(), {"b": text.clone()}], text: {"c": number.to_string()}});
        let written = encode(&value);
        proptest::prop_assert_eq!(decode(written.as_bytes()).unwrap().0, value, "{}", written);
    }
}
