//! Activates a planted bug for one thread.
//!
//! Several crates include this file in their module `planted`, whose `Bug` it uses.
//! Invariant: except under `cfg(test)` and with the feature `planted`, which only the simulation and the crash suite
//! enable, `is` is the constant `false`.

use super::Bug;

#[cfg(all(feature = "planted", not(debug_assertions)))]
compile_error!("bugs are planted for tests, never in a release build");

#[cfg(any(test, feature = "planted"))]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Activates a bug for this thread, or none.
#[cfg(any(test, feature = "planted"))]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

#[cfg(any(test, feature = "planted"))]
pub fn is(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

#[cfg(not(any(test, feature = "planted")))]
pub const fn is(_bug: Bug) -> bool {
    false
}
