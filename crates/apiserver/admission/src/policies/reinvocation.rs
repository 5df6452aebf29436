//! Reinvocation of policies and webhooks after later ones have changed the object.
//!
//! All mutating plugins run once. They run a second time if the object has changed after one that requests
//! reinvocation. Source: apiserver `pkg/admission/reinvocation.go`.

use std::collections::BTreeSet;

use apimachinery::Value;

#[derive(Default)]
pub(crate) struct Reinvocation {
    pub(crate) is_reinvocation: bool,
    pub(crate) changed: bool,
    pub(crate) policies: Invoked,
    pub(crate) webhooks: Invoked,
}

impl Reinvocation {
    /// Whether a second round is necessary; starts it.
    pub(crate) fn next(&mut self) -> bool {
        let next = self.changed && !self.is_reinvocation;
        self.is_reinvocation = next;
        next
    }
}

/// Policies and webhooks that have run and request reinvocation.
#[derive(Default)]
pub(crate) struct Invoked {
    invoked: BTreeSet<String>,
    reinvoke: BTreeSet<String>,
    /// The object after the last one
    last_output: Option<Value>,
}

impl Invoked {
    /// Plugins of the server may have changed the object since.
    pub(crate) fn begin(&mut self, is_reinvocation: bool, object: Option<&Value>) {
        if is_reinvocation && self.last_output.as_ref() != object {
            self.object_changed();
        }
    }

    pub(crate) fn end(&mut self, object: Option<&Value>) {
        self.last_output = object.cloned();
    }

    pub(crate) fn object_changed(&mut self) {
        self.reinvoke.append(&mut self.invoked);
    }

    pub(crate) fn should_reinvoke(&self, key: &str) -> bool {
        self.reinvoke.contains(key)
    }

    pub(crate) fn remember(&mut self, key: &str) {
        self.invoked.insert(key.to_owned());
    }
}
