//! A stored version of an object as JSON text, the form that clients read. Caches and histories consist of records.
//!
//! Invariants: the text is compact JSON that begins with `kind`, `apiVersion` (if present) and `metadata`, and
//! `metadata` ends with the revision as `resourceVersion`. It is held as its difference from a similar record's.
//! Responses, lists and events copy it. The tree is decoded on demand; recently used trees are kept, with a common
//! limit for all records.
//! Not here: objects during a request (object.rs), the requested format (crates/apiserver/apiserver).

mod compat;
mod encoded;
mod opened;
mod outline;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::hash::Hash;
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use apimachinery::kinds::{self, Resource};
use apimachinery::{Value, json, managed_fields, protobuf};
use bytes::Bytes;
use parking_lot::Mutex;
use texts::Text;

pub use encoded::Encoded;
use encoded::{Layout, place};
#[doc(hidden)]
pub use opened::Opened;

/// Limit of the total text size of records whose trees are kept. A tree is about fifteen times as large.
const KEPT_BYTES_MAX: usize = 512 << 10;
/// The tree of a longer text is not kept, because it would replace all others.
const KEPT_BYTES_EACH_MAX: usize = KEPT_BYTES_MAX / 8;

/// The stored bytes are not a readable object.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("stored value is not JSON: {0}")]
    Json(String),
    #[error("stored value is not a protobuf envelope: {0}")]
    Protobuf(String),
    #[error("stored value is not an object")]
    NotAnObject,
}

#[derive(Debug, thiserror::Error)]
#[error("{type_name} cannot be encoded as protobuf: {reason}")]
pub struct EncodeError {
    pub type_name: &'static str,
    pub reason: String,
}

pub struct Record {
    text: Text,
    /// A copy, so that a selector does not unpack the text.
    labels: Box<[u8]>,
    revision: i64,
    layout: Layout,
    tree: Mutex<Option<Arc<Value>>>,
    pub(crate) selectable: OnceLock<Selectable>,
    /// Most records never need other forms.
    others: OnceLock<Box<OtherForms>>,
}

/// The fields by which a record can be selected, besides those of its metadata. selection.rs reads them.
pub(crate) struct Selectable {
    /// In the order of the stored resource's `selectable_fields`.
    pub(crate) values: Box<[u8]>,
}

#[derive(Default)]
struct OtherForms {
    protobuf: OnceLock<Text>,
    /// The metadata is the beginning of that message.
    metadata_protobuf_size_bytes: OnceLock<usize>,
    /// The text and the message, for compat.rs.
    unpacked: OnceLock<Box<[OnceLock<Bytes>; 2]>>,
    /// The object in the versions of other resources, at most one per served version. They are kept as long as the
    /// record, because some could be created again only by a webhook.
    views: Mutex<Vec<View>>,
}

#[derive(Clone)]
struct View {
    resource: Weak<Resource>,
    /// `None`: equal to the stored form.
    record: Option<Arc<Record>>,
}

impl Record {
    /// Decodes a stored value at `revision`, in any version that was ever stored: JSON (which this server writes) or
    /// the `k8s\0` envelope (which upstream's server writes).
    pub fn from_stored(revision: i64, stored: &[u8]) -> Result<Record, DecodeError> {
        if let Some(layout) = Layout::read(stored) {
            return Ok(Record::with_version(stored, layout, revision));
        }
        let value = if stored.starts_with(protobuf::MAGIC) {
            protobuf::decode_stored(stored).map_err(|error| DecodeError::Protobuf(error.to_string()))?
        } else {
            let (value, _duplicates) =
                json::decode(stored).map_err(|error| DecodeError::Json(error.to_string()))?;
            value
        };
        if !value.is_object() {
            return Err(DecodeError::NotAnObject);
        }
        Ok(Record::new(&Encoded::of(&kinds::upgrade(value)), revision))
    }

    /// The record of `encoded` after it was written at `revision`. With revision 0, which no write has, it gets no
    /// resource version.
    pub fn new(encoded: &Encoded, revision: i64) -> Record {
        Record::with_version(&encoded.text, encoded.layout, revision)
    }

    fn with_version(stored: &[u8], mut layout: Layout, revision: i64) -> Record {
        let (before, after) = stored.split_at(layout.metadata.1 as usize - 1);
        let mut version = String::new();
        if revision != 0 {
            let comma = if before.ends_with(b"{") { "" } else { "," };
            version = format!("{comma}\"resourceVersion\":\"{revision}\"");
        }
        layout.metadata.1 += place(version.len());
        Record::of([before, version.as_bytes(), after].concat(), layout, revision)
    }

    fn of(text: Vec<u8>, layout: Layout, revision: i64) -> Record {
        let labels = text[range(layout.labels)].into();
        let family = layout.family(&text);
        let text = hold(text, family);

        let (tree, others) = (Mutex::default(), OnceLock::new());
        Record { text, labels, revision, layout, tree, selectable: OnceLock::new(), others }
    }

    /// The same object with a later revision, for DELETED events.
    pub(crate) fn at_revision(&self, revision: i64) -> Record {
        let text = self.text.read();
        let (before, after) = text.split_at(self.layout.metadata.1 as usize);
        let known = format!("\"{}\"}}", self.revision);
        let before = before.strip_suffix(known.as_bytes()).unwrap_or(before);
        let version = format!("\"{revision}\"}}");
        let mut layout = self.layout;
        layout.metadata.1 = place(before.len() + version.len());
        let later = Record::of([before, version.as_bytes(), after].concat(), layout, revision);
        if let Some(others) = self.others.get() {
            let views = others.views.lock().clone().into_iter().map(|view| View {
                record: view.record.map(|record| Arc::new(record.at_revision(revision))),
                ..view
            });
            *later.others().views.lock() = views.collect();
        }
        later
    }

    /// The store's revision of this version; 0 for the result of a dry run.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub fn size_bytes(&self) -> usize {
        self.text.size_bytes()
    }

    /// That of `Opened::tail`.
    #[doc(hidden)]
    pub fn tail_size_bytes(&self) -> usize {
        self.size_bytes() - self.layout.tail as usize
    }

    #[doc(hidden)]
    pub fn metadata_size_bytes(&self) -> usize {
        range(self.layout.metadata).len()
    }

    /// The whole object in its stored form, as it is held.
    #[doc(hidden)]
    pub fn held(&self) -> &Text {
        &self.text
    }

    /// Unpacks the text, which takes about as long as copying it.
    #[doc(hidden)]
    pub fn open(&self) -> Opened<'_> {
        Opened::new(self.text.read(), self.layout)
    }

    /// Whether the text begins with this: its opening brace, `kind` and `apiVersion`.
    #[doc(hidden)]
    pub fn has_beginning(&self, beginning: &[u8]) -> bool {
        self.layout.tail as usize == beginning.len() && self.text.read().starts_with(beginning)
    }

    /// The text of `metadata.labels`; empty if there are none.
    pub fn labels(&self) -> &[u8] {
        &self.labels
    }

    /// The string at a path, unless it is empty.
    #[doc(hidden)]
    pub fn string(&self, path: &[&str]) -> Option<String> {
        serde_json::from_slice(self.open().find(path)?).ok().filter(|text: &String| !text.is_empty())
    }

    /// Of a pod that has one.
    #[doc(hidden)]
    pub fn node(&self) -> Option<String> {
        self.string(&["spec", "nodeName"])
    }

    /// Of the protobuf message, once a client has asked for it.
    pub(crate) fn protobuf_size_bytes(&self) -> usize {
        self.others.get().and_then(|others| others.protobuf.get()).map_or(0, Text::held_bytes)
    }

    /// Decodes the tree.
    pub fn decode(&self) -> Value {
        // Cannot fail: the text was parsed before, or written from a tree.
        json::decode(&self.text.read()).map(|(value, _)| value).unwrap_or_default()
    }

    /// The tree without `metadata.managedFields`, which is half of many objects and used by no table column.
    pub fn decode_shown(&self) -> Value {
        let mut tree = self.decode_folded();
        managed_fields::take(&mut tree);
        tree
    }

    /// The tree with the managed fields as text (apimachinery::managed_fields).
    fn decode_folded(&self) -> Value {
        let (whole, place) = (self.text.read(), range(self.layout.managed_fields));
        if !whole[place.clone()].starts_with(b"[") {
            return self.decode(); // none, or `null` from another server
        }
        let (before, after) = (&whole[..place.start], &whole[place.end..]);
        let text = [before, b"null", after].concat();
        let mut tree = json::decode(&text).map(|(value, _)| value).unwrap_or_default();
        tree["metadata"]["managedFields"] = String::from_utf8_lossy(&whole[place]).into();
        tree
    }

    /// Like `decode_folded`. The tree is kept for a while because objects are often read several times.
    pub fn tree(self: &Arc<Record>) -> Arc<Value> {
        let kept = self.tree.lock().clone();
        kept.unwrap_or_else(|| {
            let tree = Arc::new(self.decode_folded());
            self.keep(&tree);
            tree
        })
    }

    /// Like `tree`, for a version that is about to be replaced. Its tree is not kept, so others stay longer.
    pub fn last_tree(&self) -> Arc<Value> {
        let kept = self.tree.lock().clone();
        kept.unwrap_or_else(|| Arc::new(self.decode_folded()))
    }

    /// Keeps the tree from which this record was created.
    pub fn keep(self: &Arc<Record>, tree: &Arc<Value>) {
        if self.size_bytes() <= KEPT_BYTES_EACH_MAX {
            *self.tree.lock() = Some(tree.clone());
            let dropped = KEPT.lock().add(self);
            drop(dropped); // outside of the lock
        }
    }

    fn others(&self) -> &OtherForms {
        self.others.get_or_init(Box::default)
    }

    /// The protobuf message without the envelope.
    #[doc(hidden)]
    pub fn protobuf(&self, type_name: &'static str) -> Result<&Text, EncodeError> {
        let made = &self.others().protobuf;
        if let Some(message) = made.get() {
            return Ok(message);
        }

        let text = self.text.read();
        let mut message = encode(type_name, &text)?;
        message.shrink_to_fit();
        if let Some(part) = protobuf::only_metadata(&message) {
            self.others().metadata_protobuf_size_bytes.get_or_init(|| part.len());
        }
        Ok(made.get_or_init(|| hold(message, self.layout.family(&text).map(|family| (family, "protobuf")))))
    }

    /// The protobuf message of the `PartialObjectMetadata`. It is not kept, unless as a part of the whole message.
    #[doc(hidden)]
    pub fn metadata_protobuf(&self) -> Result<Vec<u8>, EncodeError> {
        let whole = self.others.get().and_then(|others| others.protobuf.get());
        if let Some((whole, size_bytes)) = whole.zip(self.metadata_protobuf_size_bytes()) {
            return Ok(match whole.read() {
                Cow::Borrowed(whole) => whole[..size_bytes].to_vec(),
                Cow::Owned(mut whole) => {
                    whole.truncate(size_bytes);
                    whole
                }
            });
        }

        let metadata = encode("meta.v1.ObjectMeta", self.open().metadata())?;
        let mut out = protobuf::Writer::with_capacity(metadata.len() + 6);
        out.bytes(1, &metadata);
        Ok(out.into_bytes())
    }

    /// That of `metadata_protobuf`, if it is known without encoding.
    #[doc(hidden)]
    pub fn metadata_protobuf_size_bytes(&self) -> Option<usize> {
        self.others.get()?.metadata_protobuf_size_bytes.get().copied()
    }

    /// The object in the version of `resource`. `make` is called once; `None` means that the versions do not differ.
    pub fn view(
        self: &Arc<Record>,
        resource: &Arc<Resource>,
        make: impl FnOnce() -> Option<Arc<Record>>,
    ) -> Arc<Record> {
        let views = &self.others().views;
        if let Some(view) = views.lock().iter().find(|view| view.is_of(resource)) {
            return view.record.as_ref().unwrap_or(self).clone();
        }
        let record = make();
        let mut views = views.lock();
        views.retain(|view| view.resource.strong_count() > 0 && !view.is_of(resource));
        views.push(View { resource: Arc::downgrade(resource), record: record.clone() });
        record.unwrap_or_else(|| self.clone())
    }

    pub(crate) fn has_view(&self, resource: &Arc<Resource>) -> bool {
        self.others.get().is_some_and(|others| others.views.lock().iter().any(|view| view.is_of(resource)))
    }
}

/// Versions of one object are equal if one write made them.
impl PartialEq for Record {
    fn eq(&self, other: &Record) -> bool {
        self.revision == other.revision && self.text == other.text
    }
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.text.fmt(f)
    }
}

impl View {
    fn is_of(&self, resource: &Arc<Resource>) -> bool {
        std::ptr::eq(self.resource.as_ptr(), Arc::as_ptr(resource))
    }
}

fn hold(text: Vec<u8>, family: Option<impl Hash>) -> Text {
    match family {
        Some(family) => Text::packed(text, family),
        None => Text::whole(text),
    }
}

fn encode(type_name: &'static str, text: &[u8]) -> Result<Vec<u8>, EncodeError> {
    protobuf::encode_text(type_name, text)
        .map_err(|error| EncodeError { type_name, reason: error.to_string() })
}

fn range((start, end): (u32, u32)) -> Range<usize> {
    start as usize..end as usize
}

static KEPT: Mutex<Kept> = Mutex::new(Kept { records: VecDeque::new(), size_bytes: 0 });

/// The records whose trees are kept, oldest first.
struct Kept {
    records: VecDeque<(Weak<Record>, usize)>,
    size_bytes: usize,
}

impl Kept {
    /// Returns the trees that are no longer kept.
    fn add(&mut self, record: &Arc<Record>) -> Vec<Arc<Value>> {
        self.records.push_back((Arc::downgrade(record), record.size_bytes()));
        self.size_bytes += record.size_bytes();
        let mut dropped = Vec::new();
        while self.size_bytes > KEPT_BYTES_MAX {
            let Some((record, size_bytes)) = self.records.pop_front() else { break };
            self.size_bytes -= size_bytes;
            dropped.extend(record.upgrade().and_then(|record| record.tree.lock().take()));
        }
        dropped
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "the former accessors must give the same")]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(name: &str) -> Value {
        json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": name, "labels": {"a": "b"}}, "spec": {"nodeName": "n"}})
    }

    #[test]
    fn the_text_is_the_object_with_its_revision() {
        let record = Record::new(&Encoded::of(&pod("x")), 7);
        let metadata = r#"{"name":"x","labels":{"a":"b"},"resourceVersion":"7"}"#;
        let tail = format!("\"metadata\":{metadata},\"spec\":{{\"nodeName\":\"n\"}}}}");
        assert_eq!(record.text(), &format!("{{\"kind\":\"Pod\",\"apiVersion\":\"v1\",{tail}"));
        assert_eq!((record.tail(), record.metadata()), (tail.as_bytes(), metadata.as_bytes()));
        assert_eq!(record.labels(), br#"{"a":"b"}"#);
        assert_eq!(record.find(&["spec", "nodeName"]), Some(br#""n""#.as_slice()));
        assert_eq!(record.find(&["metadata", "name"]), Some(br#""x""#.as_slice()));
        let mut managed = pod("x");
        managed["metadata"]["managedFields"] = json!([{"manager": "m"}]);
        let managed = Arc::new(Record::new(&Encoded::of(&managed), 7));
        assert_eq!(managed.decode_shown(), record.decode());
        assert_eq!(managed.tree()["metadata"]["managedFields"], r#"[{"manager":"m"}]"#);
        assert_eq!(managed.decode()["metadata"]["managedFields"], json!([{"manager": "m"}]));
        let later = record.at_revision(1234);
        assert_eq!(later.metadata(), metadata.replace("\"7\"", "\"1234\"").as_bytes());
        assert_eq!(later.decode()["spec"], record.decode()["spec"]);
    }

    #[test]
    fn siblings_are_packed_and_secrets_are_not() {
        let record = |kind: &str, namespace: &str, name: &str| {
            let mut value = pod(name);
            value["kind"] = json!(kind);
            value["metadata"]["managedFields"] = json!([{"manager": "m"}]);
            value["metadata"]["namespace"] = json!(namespace);
            value["data"] = (0..400).map(|number| json!(number * 7919)).collect();
            (Record::new(&Encoded::of(&value), 7), value)
        };

        let _bases = [record("Pod", "a", "first"), record("Secret", "a", "first")];
        for (kind, namespace, is_packed) in [("Pod", "a", true), ("Pod", "b", false), ("Secret", "a", false)]
        {
            let (record, mut value) = record(kind, namespace, "second");
            assert_eq!(record.held().as_whole().is_none(), is_packed, "{kind} in {namespace}");

            value["metadata"]["resourceVersion"] = json!("7");
            assert_eq!(record.decode(), value);
            assert_eq!(record.node().as_deref(), Some("n"));
            assert_eq!((record.tail(), record.metadata()), (record.open().tail(), record.open().metadata()));
        }
    }

    #[test]
    fn an_object_is_the_same_however_it_was_stored() {
        let expected = Record::new(&Encoded::of(&pod("x")), 7);
        let protobuf = protobuf::encode_object(&pod("x")).unwrap();
        let spaced = serde_json::to_vec_pretty(&pod("x")).unwrap();
        for stored in [Encoded::of(&pod("x")).text().to_vec(), spaced] {
            assert_eq!(Record::from_stored(7, &stored).unwrap().text(), expected.text());
        }
        assert_eq!(Record::from_stored(7, &protobuf).unwrap().decode()["metadata"]["name"], "x");
        for stored in ["", "[]", "{", "{\"a\":1e999}"] {
            assert!(Record::from_stored(7, stored.as_bytes()).is_err(), "{stored}");
        }
    }

    #[test]
    fn trees_are_kept_within_a_bound() {
        let records: Vec<Arc<Record>> = (0..20)
            .map(|number| {
                let mut value = pod(&number.to_string());
                value["spec"]["text"] = json!("x".repeat(KEPT_BYTES_EACH_MAX - 1000));
                Arc::new(Record::new(&Encoded::of(&value), 1))
            })
            .collect();
        records.iter().for_each(|record| drop(record.tree()));
        let kept = records.iter().filter(|record| record.tree.lock().is_some()).count();
        assert!(kept < 10, "{kept} trees are kept");
    }
}
