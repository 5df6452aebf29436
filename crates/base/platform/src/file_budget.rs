//! Keeps connections from taking the file descriptors that the log and the state file need.
//!
//! The system always hands out the lowest free descriptor. So a socket's number shows how many files the whole process
//! has open, and the highest numbers stay free if sockets that get one are closed at once.

use std::os::fd::{AsFd, AsRawFd as _};

use rustix::process::{Resource, getrlimit};

/// With the files that an idle member has open, this is about the 150 that etcd reserves (`reservedInternalFDNum`).
const RESERVED_FILES: u64 = 135;

/// The purpose of a socket, which decides how much of the reserve it may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketPurpose {
    Client,
    /// Health checks, metrics, and calls to webhooks, kubelets and backup targets.
    Support,
    Peer,
}

impl SocketPurpose {
    /// Returns whether a socket that was just opened may stay open.
    pub fn fits_file_budget(self, socket: &impl AsFd) -> bool {
        let Some(limit) = getrlimit(Resource::Nofile).current else { return true };
        let reserve = RESERVED_FILES.min(limit / 2);
        let kept_free = match self {
            SocketPurpose::Client => reserve,
            SocketPurpose::Support => reserve * 3 / 4,
            SocketPurpose::Peer => reserve / 2,
        };
        u64::from(socket.as_fd().as_raw_fd().unsigned_abs()) < limit - kept_free
    }
}
