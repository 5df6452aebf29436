//! The main end-to-end test; see `tests/kubernetes/journey/main.rs`.
