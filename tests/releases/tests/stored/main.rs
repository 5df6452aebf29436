//! This build opens what each release has stored.

mod opens;
mod workloads;
