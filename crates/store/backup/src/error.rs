//! Why a backup cannot be written or read. Texts name the file and contain no secret.

use crate::Moment;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A flag, a variable or the key file is wrong.
    #[error("{0}")]
    Settings(String),
    #[error("{target}: {reason}")]
    Target { target: String, reason: String },
    #[error("{0} exists already")]
    Exists(String),
    #[error("{0} is missing")]
    Missing(String),
    #[error("{file} is damaged: {reason}")]
    Damaged { file: String, reason: &'static str },
    #[error("{file} {reason}")]
    Key { file: String, reason: &'static str },
    #[error("the backup has a gap from {from} to {to}")]
    Gap { from: Moment, to: Moment },
    #[error("the backup begins at {0}")]
    TooEarly(Moment),
    #[error("the backup ends at {0}")]
    TooLate(Moment),
    #[error("{0} has no complete backup")]
    Empty(String),
    #[error("more than {0} MiB would be returned; ask for fewer keys or changes")]
    TooLarge(usize),
    /// The member cannot read its state, or a restore cannot write it.
    #[error("{0}")]
    Store(String),
}

impl Error {
    pub(crate) fn store(error: impl std::fmt::Display) -> Error {
        Error::Store(error.to_string())
    }

    /// Whether a file is lost, so that it is no use to try again.
    pub fn is_loss(&self) -> bool {
        matches!(self, Error::Missing(_) | Error::Damaged { .. })
    }
}
