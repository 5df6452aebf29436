//! Exported by earlier releases, and no longer used here.

use super::{GroupResource, Reason, Status};

impl Status {
    /// 500 with reason `ServerTimeout`: a transient failure, the client should try again.
    #[deprecated(note = "the server never answers so")]
    pub fn server_timeout(resource: GroupResource<'_>, operation: &str, retry_after_s: u32) -> Status {
        let message = format!(
            "The {operation} operation against {resource} could not be completed at this time, please try again."
        );
        Status::failure(500, Reason::ServerTimeout, message)
            .about(resource, operation)
            .retry_after_s(retry_after_s)
    }
}
