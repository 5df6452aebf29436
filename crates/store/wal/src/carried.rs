//! What the log holds besides its entries.

use bytes::Bytes;

use crate::damage::LossNote;

/// State that each new segment repeats, so that older segments can be removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CarriedState {
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
    pub(crate) purged: Option<(u64, Bytes)>,
    pub(crate) loss: Option<LossNote>,
}
