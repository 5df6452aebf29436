//! API Priority and Fairness: limits concurrent requests and queues the others fairly.
//!
//! Not here: the status of FlowSchemas (crates/apiserver/poststart).

pub mod defaults;
mod filter;
mod levels;
mod queues;
mod retry;
mod schemas;
mod shares;
mod watches;
mod work;

pub use filter::{FlowControl, Seat};
pub use levels::Levels;
