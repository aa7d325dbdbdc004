//! Reasons and advice as data. Each variant has its words beside it, and pages, the REST API and the log turn it into text last.

// The text of a variant says what it is.
#![allow(missing_docs)]

mod advice;
mod agent_copy;
mod command;
mod mirror;
mod problem;
mod protection;
mod recovery;
mod wait;

use std::fmt::Display;

pub use advice::{Advice, CancelAdvice};
pub use agent_copy::CopyOfAgent;
pub(crate) use command::replace_command;
pub use command::{NamedAgent, SuggestedCommand};
pub use mirror::{ExpectedBack, MirrorProblem};
pub use problem::{AbsentAgents, ClockGap, ProblemReason, SkipReason};
pub use protection::with_override;
pub use recovery::{Recovery, RecoverySource, RecoveryStep, VolumeEvidence};
pub use wait::{
    AgentMisfit, AgentProblem, FailureReason, OutdatedReason, PortHint, RunWait, StayReason, WaitReason,
};

/// Returns an optional part of a sentence with what stands before it.
fn after(start: &str, part: &Option<impl Display>) -> String {
    part.as_ref().map_or_else(String::new, |part| format!("{start}{part}"))
}

/// Returns a part of a sentence if it applies.
fn only_if(applies: bool, part: &str) -> &str {
    if applies { part } else { "" }
}
