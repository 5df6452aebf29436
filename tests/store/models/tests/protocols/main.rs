//! Every state of small models of the protocols between members.

mod follower_commit;
mod follower_reads;
mod leases;
mod quarantine;
mod read_index;
