//! What an agent knows about the cause of a failure, beside its message for people. Masters choose their advice by it.

use serde::{Deserialize, Serialize};

use super::image_pull::PullFailure;

/// Why a task has failed. It is stored by position, so new variants are appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskFault {
    /// Its image was not pulled.
    Pull(PullFailure),
    /// Its container did not start, because another program or container has this host port.
    PortTaken(u16),
    /// Its log says that an address is in use.
    AddressInUse,
    /// Its log says that it was not permitted to listen, and perhaps on which port.
    PortRefused(Option<u16>),
    /// It is a best-effort task, and its agent has evicted it because memory was short. Its state is `Killed`.
    MemoryPressure,
}

/// How a health check has failed, if that may be a fault of the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckFault {
    /// The connection was refused.
    Refused,
    /// The same, and the agent's message says what to change.
    NotListening,
    /// The answer had a status from 400 to 499, such as 404 if the path is wrong.
    Rejected,
}

/// How far the pull of an image is, while nothing of it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullStage {
    /// The first attempt waits for the registry.
    Begun,
    /// An attempt has failed, and the agent tries again.
    Retried,
}
