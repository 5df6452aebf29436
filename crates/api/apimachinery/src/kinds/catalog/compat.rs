//! Exported by earlier releases, and no longer used here.

use super::{Catalog, Resources};

impl Catalog {
    /// The built-in kinds and those of definitions. Definitions of built-in resources are ignored.
    #[deprecated(note = "use `redefined`")]
    pub fn with_definitions<'a>(
        generation: u64,
        definitions: impl Iterator<Item = &'a Resources>,
    ) -> Catalog {
        Catalog::builtin().redefined(generation, definitions)
    }
}
