//! Level C: simulates power cuts at every point of a disk's operations. The tests are in `tests/`.
//!
//! Invariants: a run prints its seed and its figures as one line of JSON. The same seed tries the same states. Not
//! here: whole clusters in simulated time, real processes and real disks.
