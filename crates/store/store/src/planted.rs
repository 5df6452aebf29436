//! Deliberate bugs that the simulation must find (`cargo xtask zoo`).
//!
//! Not here: activating them (planted/switch.rs in wal).

#[path = "../../wal/src/planted/switch.rs"]
mod switch;

pub use switch::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Z4: a progress answer is sent before earlier events.
    ProgressOvertakes,
    /// Z5: a watch that fell behind starts again at its first revision.
    CursorReset,
    /// A stream that fell behind skips the events that it missed.
    BehindSkipped,
    /// Z6: a stream that fell behind repeats the last event.
    BehindRepeats,
    /// Z9: a watch that starts at the compacted revision misses a deletion at that revision.
    TombstoneDropped,
    /// Z12: a watch from a future revision starts with the next revision.
    FutureBeginsNow,
    /// A linearizable read is served like a serializable one.
    BarrierSkipped,
    /// A new member serves reads and watches before it has the cluster's data.
    ServesBeforeJoining,
}
