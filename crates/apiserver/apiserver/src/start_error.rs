//! Why a server did not start.

use apiconfig::ConfigError;
use auth::authn;
use storage::OpenError;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot prepare calls to other servers: {0}")]
    Outbound(#[from] outbound::ConfigError),
    #[error(transparent)]
    Credentials(#[from] authn::CredentialsError),
    #[error("cannot open the audit log {path}: {source}")]
    AuditLog {
        path: String,
        #[source]
        source: std::io::Error,
    },
    /// The store did not answer, or the data under the prefix cannot be read.
    #[error("the store cannot be read: {0}")]
    Store(String),
    #[error("cannot create the bootstrap objects: {0}")]
    Bootstrap(String),
    #[error("stopped while starting")]
    Stopped,
}

impl From<audit::OpenError> for StartError {
    fn from(error: audit::OpenError) -> StartError {
        match error {
            audit::OpenError::Config(error) => StartError::Config(error),
            audit::OpenError::Log { path, source } => StartError::AuditLog { path, source },
        }
    }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> StartError {
        match error {
            OpenError::Config(error) => StartError::Config(error),
            OpenError::Store(reason) => StartError::Store(reason),
            OpenError::Stopped => StartError::Stopped,
        }
    }
}
