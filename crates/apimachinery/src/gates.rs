//! The feature gates that are off, for the rules that depend on one.
//!
//! Not here: the list of gates with their defaults (crates/apiconfig), the fields that gates remove (crates/registry).

/// Names of gates: a short list, because requests search it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gates(Vec<&'static str>);

/// Each gate that the rules of this crate read is on by default in the newest release.
pub(crate) static ALL_ON: Gates = Gates(Vec::new());

impl Gates {
    pub fn without(off: Vec<&'static str>) -> Gates {
        Gates(off)
    }

    /// For the gates that can be switched; a test compares the names in the code with the table.
    pub fn is_on(&self, name: &str) -> bool {
        !self.0.contains(&name)
    }
}
