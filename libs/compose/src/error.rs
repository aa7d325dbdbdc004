//! Why a project cannot be read.

/// Why a project cannot be read. The text names the file, the line and the key, where there are any.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ComposeError(pub(crate) String);
