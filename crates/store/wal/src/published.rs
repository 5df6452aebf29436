//! What the writer shows to readers on other threads.

use parking_lot::{Mutex, RwLock};

use crate::api::Metrics;
use crate::index::Index;

#[derive(Default)]
pub(crate) struct Published {
    pub(crate) index: RwLock<Index>,
    pub(crate) metrics: Mutex<Metrics>,
}
