//! Finds the notification channels that accept no messages.

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.state.alerting.channels.iter().filter_map(|(name, channel)| {
        let reason = ProblemReason::ChannelFails { name: name.clone(), failure: channel.failure.clone()? };
        Some(Problem::new(
            Severity::Warning,
            ProblemKind::Channel,
            name.clone(),
            ProblemCause::Channel,
            reason,
        ))
    })
}
