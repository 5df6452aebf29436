//! ConversionReview: what a webhook that converts custom objects is asked, and what it may answer.
//!
//! Invariants: of the metadata a webhook changes only labels and annotations; an answer that does not fit the question
//! is an error, whatever it contains. Texts of errors are upstream's
//! (apiextensions-apiserver pkg/apiserver/conversion/webhook_converter.go). Not here: the call
//! (crates/apiserver/apiserver).

use serde_json::{Map, json};

use crate::checks::metadata::common_metadata;
use crate::status::{aggregate, quote};
use crate::{Value, meta};

const GROUP: &str = "apiextensions.k8s.io";
const KIND: &str = "ConversionReview";

/// The question to a webhook.
#[derive(Clone, Copy, Debug)]
pub struct Review<'a> {
    /// Version of the review: `v1` or `v1beta1`
    pub version: &'a str,
    pub uid: &'a str,
    /// `apiVersion` that the objects shall get
    pub to: &'a str,
    pub originals: &'a [&'a Value],
}

impl Review<'_> {
    pub fn to_value(&self) -> Value {
        json!({
            "kind": KIND,
            "apiVersion": format!("{GROUP}/{}", self.version),
            "request": {"uid": self.uid, "desiredAPIVersion": self.to, "objects": self.originals},
        })
    }

    /// Returns the converted objects in the order of the originals. An error continues a sentence that begins with the
    /// webhook.
    pub fn read(&self, answer: Value) -> Result<Vec<Value>, String> {
        let converted =
            converted_objects(answer, self.version, self.uid).map_err(|why| format!("failed: {why}"))?;
        if converted.len() != self.originals.len() {
            return Err(format!("returned {} objects, expected {}", converted.len(), self.originals.len()));
        }
        let is_alone = self.originals.len() == 1;
        let checked =
            self.originals.iter().zip(converted).enumerate().map(|(index, (original, converted))| {
                check(original, converted, self.to).map_err(|wrong| {
                    let (place, why) = match (wrong, is_alone) {
                        (Wrong::Type(why), true) => ("object at index 0".to_owned(), why),
                        (Wrong::Object(why), true) => ("object".to_owned(), why),
                        (Wrong::Metadata(why), true) => ("metadata".to_owned(), why),
                        (Wrong::Type(why) | Wrong::Object(why), false) => {
                            (format!("converted object at index {index}"), why)
                        }
                        (Wrong::Metadata(why), false) => {
                            (format!("metadata in object at index {index}"), why)
                        }
                    };
                    format!("returned invalid {place}: {why}")
                })
            });
        checked.collect()
    }
}

/// Returns `response.convertedObjects` of a successful review.
fn converted_objects(mut answer: Value, version: &str, uid: &str) -> Result<Vec<Value>, String> {
    let meta = meta::of(&answer);
    let expected = (format!("{GROUP}/{version}"), KIND);
    let found = (meta.api_version().to_owned(), meta.kind());
    // Upstream does not compare type and uid of v1beta1.
    let strict = version == "v1";
    if strict && found != expected {
        return Err(format!(
            "expected webhook response of {}, Kind={}, got {}, Kind={}",
            expected.0, expected.1, found.0, found.1
        ));
    }
    let Some(response) = answer.get_mut("response").filter(|response| response.is_object()) else {
        return Err("no response provided".to_owned());
    };
    let sent = response["uid"].as_str().unwrap_or_default();
    if strict && sent != uid {
        return Err(format!("expected response.uid={}, got {}", quote(uid), quote(sent)));
    }
    let result = &response["result"];
    if result["status"] != "Success" {
        let status = result["status"].as_str().unwrap_or_default();
        let message = result["message"].as_str().filter(|message| !message.is_empty());
        return Err(message
            .map_or_else(|| format!("response.result.status was '{status}', not 'Success'"), str::to_owned));
    }
    match response["convertedObjects"].take() {
        Value::Array(objects) => Ok(objects),
        _ => Ok(Vec::new()),
    }
}

/// The error in a converted object.
enum Wrong {
    Type(String),
    Object(String),
    Metadata(String),
}

/// The converted object with the metadata of the original, except for labels and annotations.
fn check(original: &Value, mut converted: Value, to: &str) -> Result<Value, Wrong> {
    let (old, new) = (meta::of(original), meta::of(&converted));
    if new.api_version() != to {
        let found = new.api_version();
        return Err(Wrong::Type(format!("invalid groupVersion (expected {to}, received {found})")));
    }
    if new.kind() != old.kind() {
        let (expected, found) = (old.kind(), new.kind());
        return Err(Wrong::Type(format!("invalid kind (expected {expected}, received {found})")));
    }
    for (what, expected, found) in [
        ("name", old.name(), new.name()),
        ("namespace", old.namespace(), new.namespace()),
        ("UID", old.uid(), new.uid()),
    ] {
        if expected != found {
            return Err(Wrong::Object(format!("must have the same {what}: {expected} != {found}")));
        }
    }
    let returned = match converted.get("metadata") {
        Some(Value::Object(returned)) => returned,
        Some(_) => return Err(Wrong::Metadata("invalid metadata in converted object".to_owned())),
        None => return Err(Wrong::Metadata("missing metadata in converted object".to_owned())),
    };
    let mut metadata = original["metadata"].as_object().cloned().unwrap_or_default();
    for field in ["labels", "annotations"] {
        match returned.get(field) {
            None | Some(Value::Null) => {
                metadata.shift_remove(field);
            }
            Some(value) => {
                if metadata.get(field) != Some(value) {
                    check_texts(field, value).map_err(Wrong::Metadata)?;
                }
                metadata.insert(field.to_owned(), value.clone());
            }
        }
    }
    converted["metadata"] = Value::Object(metadata);
    Ok(converted)
}

/// Changed labels and annotations must be valid.
fn check_texts(field: &str, value: &Value) -> Result<(), String> {
    let Value::Object(texts) = value else {
        return Err(format!("invalid metadata.{field} in converted object"));
    };
    if let Some((key, _)) = texts.iter().find(|(_, text)| !text.is_string()) {
        return Err(format!("metadata.{field}[{key}] must be a string in converted object"));
    }
    let errors = common_metadata(&Map::from_iter([(field.to_owned(), value.clone())]));
    if errors.is_empty() { Ok(()) } else { Err(aggregate(&errors)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn widget(change: impl FnOnce(&mut Value)) -> Value {
        let mut widget = json!({
            "apiVersion": "shop.example/v2", "kind": "Widget",
            "metadata": {"name": "a", "namespace": "b", "uid": "c", "generation": 3, "labels": {"x": "y"}},
        });
        change(&mut widget);
        widget
    }

    #[test]
    fn a_webhook_changes_only_labels_and_annotations_of_the_metadata() {
        let original = widget(|widget| widget["apiVersion"] = json!("shop.example/v1"));
        let changed = widget(|widget| {
            widget["metadata"]["generation"] = json!(9);
            widget["metadata"]["labels"] = json!({"z": "1"});
            widget["metadata"]["annotations"] = json!({"note": "text"});
        });
        let Ok(checked) = check(&original, changed, "shop.example/v2") else { panic!("refused") };
        let metadata = json!({
            "name": "a", "namespace": "b", "uid": "c", "generation": 3,
            "labels": {"z": "1"}, "annotations": {"note": "text"},
        });
        assert_eq!(checked["metadata"], metadata);
        for (change, expected) in [
            (("apiVersion", json!("v3")), "invalid groupVersion (expected shop.example/v2, received v3)"),
            (("kind", json!("Other")), "invalid kind (expected Widget, received Other)"),
            (("metadata", json!({"name": "z"})), "must have the same name: a != z"),
        ] {
            let wrong = widget(|widget| widget[change.0] = change.1);
            let why = match check(&original, wrong, "shop.example/v2") {
                Err(Wrong::Type(why) | Wrong::Object(why) | Wrong::Metadata(why)) => why,
                Ok(value) => panic!("{value}"),
            };
            assert_eq!(why, expected);
        }
        let junk = widget(|widget| widget["metadata"]["labels"] = json!({"a b": "c"}));
        assert!(matches!(check(&original, junk, "shop.example/v2"), Err(Wrong::Metadata(_))));
    }

    #[test]
    fn a_review_must_answer_the_one_that_was_sent() {
        let answer = |response: Value| json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": KIND, "response": response});
        for (answer, expected) in [
            (
                json!({}),
                "expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got , Kind=",
            ),
            (answer(json!(null)), "no response provided"),
            (answer(json!({"uid": "2"})), r#"expected response.uid="1", got "2""#),
            (answer(json!({"uid": "1"})), "response.result.status was '', not 'Success'"),
            (answer(json!({"uid": "1", "result": {"status": "Failure", "message": "no"}})), "no"),
        ] {
            assert_eq!(converted_objects(answer, "v1", "1"), Err(expected.to_owned()));
        }
        let good = answer(json!({"uid": "1", "result": {"status": "Success"}, "convertedObjects": [{}]}));
        assert_eq!(converted_objects(good, "v1", "1"), Ok(vec![json!({})]));
    }
}
