//! The stored text of an object, with the positions of its parts.
//!
//! `kind`, `apiVersion` and `metadata` come first. `metadata` has no `resourceVersion`, which the store keeps as the
//! revision. After the metadata, kinds with embedded JSON have Go's escapes.

use std::hash::{DefaultHasher, Hasher as _};
use std::ops::Range;

use apimachinery::status::Status;
use apimachinery::{Value, json, kinds, meta};
use apirequest::response::write_json;
use bytes::Bytes;
use texts::go_json;

#[derive(Debug, Clone)]
pub struct Encoded {
    pub(super) text: Bytes,
    pub(super) layout: Layout,
}

/// Positions of parts in a text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// The first member after `kind` and `apiVersion`.
    pub(super) tail: u32,
    pub(super) metadata: (u32, u32),
    /// Both 0: there are none.
    pub(super) labels: (u32, u32),
    /// `metadata.managedFields`. Both 0: there are none.
    pub(super) managed_fields: (u32, u32),
}

impl Encoded {
    pub fn of(value: &Value) -> Encoded {
        Encoded::with_capacity(value, 2048)
    }

    pub fn with_capacity(value: &Value, size_bytes: usize) -> Encoded {
        let mut out = Vec::with_capacity(size_bytes);
        let mut layout = Layout { tail: 1, ..Layout::default() };
        let none = apimachinery::Object::new();
        let fields = value.as_object().unwrap_or(&none);
        for name in ["kind", "apiVersion"] {
            if let Some(field) = fields.get(name) {
                begin_member(&mut out, name);
                write_json(&mut out, field);
                layout.tail = place(out.len() + 1);
            }
        }
        let others =
            fields.iter().filter(|(name, _)| !matches!(name.as_str(), "kind" | "apiVersion" | "metadata"));
        let metadata = fields.get("metadata").and_then(Value::as_object).unwrap_or(&none);
        begin_member(&mut out, "metadata");
        let start = out.len();
        out.push(b'{');
        for (name, field) in metadata {
            if matches!(name.as_str(), "resourceVersion" | "selfLink") {
                continue;
            }
            if out.len() > start + 1 {
                out.push(b',');
            }
            write_json(&mut out, name);
            out.push(b':');
            let value = out.len();
            match (name.as_str(), field) {
                // Already JSON text (apimachinery::managed_fields)
                ("managedFields", Value::String(list)) => out.extend_from_slice(list.as_bytes()),
                _ => write_json(&mut out, field),
            }
            match name.as_str() {
                "labels" => layout.labels = (place(value), place(out.len())),
                "managedFields" => layout.managed_fields = (place(value), place(out.len())),
                _ => {}
            }
        }
        out.push(b'}');
        layout.metadata = (place(start), place(out.len()));
        for (name, field) in others {
            begin_member(&mut out, name);
            write_json(&mut out, field);
        }
        out.push(b'}');
        if go_json::has_raw_extension(meta::of(value).api_version(), meta::of(value).kind()) {
            let rest = out.split_off(layout.metadata.1 as usize);
            out.extend_from_slice(&go_json::escape(&rest));
        }
        Encoded { text: Bytes::from(out), layout }
    }

    /// A text without a resource version; `None` if `Encoded::of` would write another one.
    pub fn read(text: Vec<u8>) -> Option<Encoded> {
        let layout = Layout::read(&text)?;
        Some(Encoded { text: Bytes::from(text), layout })
    }

    /// The text for the store.
    pub fn text(&self) -> &Bytes {
        &self.text
    }

    /// Patches can create deeper nesting than any body. Data that could not be parsed again must not be written.
    pub fn check_depth(&self) -> Result<(), Status> {
        let mut members = json::text::members(&self.text, 0);
        members.by_ref().for_each(drop);
        match members.end() {
            Some(_) => Ok(()),
            None => Err(Status::bad_request(json::DecodeError::TooDeep.to_string())),
        }
    }
}

impl Layout {
    /// `None`: `Encoded::of` would write another text today, so the object must be decoded and encoded again.
    pub(super) fn read(text: &[u8]) -> Option<Layout> {
        std::str::from_utf8(text).ok()?;
        let mut layout = Layout { tail: 1, ..Layout::default() };
        let (mut kind, mut api_version) = ("", "");
        let mut members = json::text::members(text, 0);
        for (index, (name, value)) in members.by_ref().enumerate() {
            match (&text[name], index) {
                (b"kind", 0) => kind = word(text, &value)?,
                (b"apiVersion", 1) if !kind.is_empty() => api_version = word(text, &value)?,
                (b"kind" | b"apiVersion", _) => return None,
                (b"metadata", _) if layout.metadata.1 == 0 => {
                    layout.read_metadata(text, value.start)?;
                    layout.metadata = (place(value.start), place(value.end));
                    continue;
                }
                _ if layout.metadata.1 == 0 => return None,
                (b"metadata", _) => return None,
                _ => continue,
            }
            layout.tail = place(value.end + 1);
        }
        let is_whole = members.end() == Some(text.len()) && layout.metadata.1 > 0;
        let is_current = kind.is_empty() || kinds::is_current(api_version, kind);
        let rest = &text[layout.metadata.1 as usize..];
        let is_escaped =
            !go_json::has_raw_extension(api_version, kind) || go_json::escape(rest).len() == rest.len();
        (is_whole && is_current && is_escaped).then_some(layout)
    }

    /// Equal for objects that are likely to be similar: those of a kind and a namespace with one `generateName`.
    /// `None` for a Secret, because the size of a difference tells something about the other text.
    pub(super) fn family(&self, text: &[u8]) -> Option<u64> {
        let beginning = &text[..self.tail as usize];
        if beginning.starts_with(br#"{"kind":"Secret","#) {
            return None;
        }

        // The managed fields are half of the text, and are passed over.
        let (start, end) = (self.metadata.0 as usize, self.metadata.1 as usize);
        let has_fields = self.managed_fields.1 > 0;
        let before = json::text::members(
            &text[..if has_fields { self.managed_fields.0 as usize } else { end }],
            start,
        );
        let after = has_fields.then(|| json::text::members_after(text, self.managed_fields.1 as usize));

        let mut hasher = DefaultHasher::new();
        hasher.write(beginning);
        for (name, value) in before.chain(after.into_iter().flatten()) {
            if matches!(&text[name], b"namespace" | b"generateName") {
                hasher.write(&text[value]);
            }
        }
        Some(hasher.finish())
    }

    /// Finds labels and managed fields in the metadata that begins at `start`.
    fn read_metadata(&mut self, text: &[u8], start: usize) -> Option<()> {
        let mut members = json::text::members(text, start);
        for (name, value) in members.by_ref() {
            let sought = match &text[name] {
                b"labels" => &mut self.labels,
                b"managedFields" => &mut self.managed_fields,
                b"resourceVersion" | b"selfLink" => return None,
                _ => continue,
            };
            if sought.1 > 0 {
                return None;
            }
            *sought = (place(value.start), place(value.end));
        }
        members.end().map(drop)
    }
}

/// A string without escapes.
fn word<'a>(text: &'a [u8], value: &Range<usize>) -> Option<&'a str> {
    let word = std::str::from_utf8(&text[value.clone()]).ok()?.strip_prefix('"')?.strip_suffix('"')?;
    (!word.is_empty() && !word.contains('\\')).then_some(word)
}

/// Cannot overflow: objects have a few MiB at most.
pub(super) fn place(place: usize) -> u32 {
    u32::try_from(place).unwrap_or(u32::MAX)
}

fn begin_member(out: &mut Vec<u8>, name: &str) {
    out.push(if out.is_empty() { b'{' } else { b',' });
    write_json(out, name);
    out.push(b':');
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_is_written_is_what_is_read() {
        for (value, expected) in [
            (json!({}), r#"{"metadata":{}}"#),
            (
                json!({"spec": {"a": [1]}, "apiVersion": "v1", "metadata": {"resourceVersion": "7", "labels": {"a": "b"}, "name": "x"}, "kind": "Pod"}),
                r#"{"kind":"Pod","apiVersion":"v1","metadata":{"labels":{"a":"b"},"name":"x"},"spec":{"a":[1]}}"#,
            ),
            (
                json!({"metadata": {"managedFields": "[{\"manager\":\"a\"}]", "name": "x"}}),
                r#"{"metadata":{"managedFields":[{"manager":"a"}],"name":"x"}}"#,
            ),
            (
                json!({"metadata": {"selfLink": "x"}, "data": {"é\n": 1e300}}),
                "{\"metadata\":{},\"data\":{\"é\\n\":1e+300}}",
            ),
        ] {
            let encoded = Encoded::of(&value);
            assert_eq!(encoded.text, expected);
            assert_eq!(Layout::read(&encoded.text), Some(encoded.layout), "{expected}");
        }
    }

    #[test]
    fn other_texts_are_written_anew() {
        for text in [
            r#"{"apiVersion":"v1","kind":"Pod","metadata":{}}"#,
            r#"{"kind":"Pod","apiVersion":"v1","metadata":{"resourceVersion":"1"}}"#,
            r#"{"kind":"Pod","apiVersion":"v1","metadata":{},"metadata":{}}"#,
            r#"{"kind":"Pod","apiVersion":"v1"}"#,
            r#"{"kind":"Pod","apiVersion":"v1","spec":{},"metadata":{}}"#,
            r#"{"kind":"CronJob","apiVersion":"batch/v1beta1","metadata":{}}"#,
            r#"{"kind":"Pod","apiVersion":"v1","metadata":{}} "#,
            r#"{"kind":"Pod","apiVersion":"v1","metadata":[]}"#,
            "[]",
        ] {
            assert_eq!(Layout::read(text.as_bytes()), None, "{text}");
        }
    }
}
