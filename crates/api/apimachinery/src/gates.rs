//! The feature gates that are off and the release that is served, for the rules that depend on them.
//!
//! Not here: the list of gates with their defaults (crates/apiserver/apiconfig), the fields that gates remove
//! (crates/apiserver/registry).

use crate::version::Release;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gates {
    /// A short list, because requests search it
    off: Vec<&'static str>,
    release: Release,
}

/// Each gate that the rules of this crate read is on by default in the default release.
pub(crate) static ALL_ON: Gates = Gates::without(Vec::new());

impl Default for Gates {
    fn default() -> Gates {
        ALL_ON.clone()
    }
}

impl Gates {
    pub const fn without(off: Vec<&'static str>) -> Gates {
        Gates { off, release: Release::DEFAULT }
    }

    #[must_use]
    pub fn in_release(self, release: Release) -> Gates {
        Gates { release, ..self }
    }

    /// For the gates that can be switched; a test compares the names in the code with the table.
    pub fn is_on(&self, name: &str) -> bool {
        !self.off.contains(&name)
    }

    /// For what a release has changed without a gate, or with one that cannot be switched here.
    pub fn release(&self) -> Release {
        self.release
    }
}
