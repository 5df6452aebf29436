//! Misbehaving clients against a real process of this project.
//!
//! After each test the member still runs, has not panicked, has served another client all the time, and its peak
//! memory has grown by less than a bound, which unbounded queues would exceed by far. Nothing here measures speed.

#![expect(clippy::unwrap_used, reason = "a client that cannot even begin has failed the test")]

mod connections;
mod floods;
mod garbage;
mod overload;
mod paths;
mod rig;
mod secrets;
mod slow;
mod vanish;
