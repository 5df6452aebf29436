//! An API object that is kept as text until somebody reads it. A tree takes ten times the memory of its text.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use apimachinery::Value;
use kubeclient::ObjectText;

/// Dereferencing decodes the text, and keeps the tree.
#[derive(Debug, Default)]
pub(crate) struct LazyObject {
    tree: OnceLock<Arc<Value>>,
    text: Option<ObjectText>,
}

impl LazyObject {
    pub(crate) fn decoded(tree: Arc<Value>) -> LazyObject {
        LazyObject { tree: tree.into(), text: None }
    }

    pub(crate) fn of_text(text: ObjectText) -> LazyObject {
        LazyObject { tree: OnceLock::new(), text: Some(text) }
    }

    /// Does not keep the tree.
    pub(crate) fn read_once(&self) -> Arc<Value> {
        self.tree.get().cloned().or_else(|| self.text.as_ref().map(ObjectText::tree)).unwrap_or_default()
    }
}

impl Deref for LazyObject {
    type Target = Arc<Value>;

    fn deref(&self) -> &Arc<Value> {
        self.tree.get_or_init(|| self.text.as_ref().map(ObjectText::tree).unwrap_or_default())
    }
}
