//! Why a transfer has failed. The error passes through tunnels with its kind.

use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};
use spec::wire::StreamError;

use crate::body::TransferBody;

/// The result of a call: usually the body of its answer.
pub type TransferResult<T = TransferBody> = Result<T, TransferError>;

/// Why a transfer has failed. The text is for users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum TransferError {
    /// What was asked for does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The other side is not connected, or the connection broke. The same call may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The call cannot succeed as it is.
    #[error("{0}")]
    Refused(String),
    /// Something else has to change first, such as the version of an agent.
    #[error("{0}")]
    Conflict(String),
    /// A disk is full.
    #[error("{0}")]
    NoSpace(String),
}

impl From<io::Error> for TransferError {
    fn from(error: io::Error) -> Self {
        let text = error.to_string();
        match error.kind() {
            ErrorKind::NotFound => Self::NotFound(text),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::NoSpace(text),
            ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::BrokenPipe
            | ErrorKind::TimedOut => Self::Unavailable(text),
            _ => Self::Refused(text),
        }
    }
}

impl From<TransferError> for io::Error {
    fn from(error: TransferError) -> Self {
        let kind = match error {
            TransferError::NotFound(_) => ErrorKind::NotFound,
            TransferError::Unavailable(_) => ErrorKind::ConnectionAborted,
            TransferError::NoSpace(_) => ErrorKind::StorageFull,
            TransferError::Refused(_) | TransferError::Conflict(_) => ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

impl From<StreamError> for TransferError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::NotFound(text) => Self::NotFound(text),
            StreamError::Unavailable(text) => Self::Unavailable(text),
            StreamError::Unsupported(text) => Self::Refused(text),
        }
    }
}
