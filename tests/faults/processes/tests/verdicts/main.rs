//! The checkers find what they should, and a short run on real processes breaks no promise.

mod api;
mod checkers;
mod differential;
mod processes;
mod promises;
