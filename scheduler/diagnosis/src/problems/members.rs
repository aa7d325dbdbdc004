//! Reports the apps that are down although some of their tasks are healthy: they lack a primary, or a majority of their members.

use spec::app::PrimaryCheck;
use state::Task;

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let state = view.state;
    let replicated =
        state.apps.values().filter(|entry| entry.app.template().is_replicated() && !entry.is_removed);
    replicated.filter_map(move |entry| {
        let id = &entry.app.id;
        let is_silent =
            |task: &Task| task.is_unreachable() || view.agents.silent_seconds(&task.agent).is_some();
        // Otherwise it is still starting, or has the problem of any app that is down.
        let task = state.tasks_of(id).find(|task| task.has_served(view.now) && !is_silent(task))?;
        let reason = match state.majority_of(id, is_silent) {
            Some(majority) if !majority.holds() && entry.stable_version.is_some() => {
                ProblemReason::NoMajority(majority)
            }
            _ if state.tasks_of(id).all(|task| is_silent(task) || state.is_primary(task) == Some(false)) => {
                let check = task.app.primary_check.as_ref()?;
                let reason = ProblemReason::NoPrimary(probe_text(check));
                match task.primary_failure() {
                    // The output of a command may hold a password. The task's own row has it.
                    Some(failure) if check.command.is_none() => ProblemReason::PrimaryCheckFails {
                        reason: reason.into(),
                        task: task.member_name().unwrap_or_else(|| state::short_task(&task.id)),
                        failure: failure.to_owned(),
                    },
                    _ => reason,
                }
            }
            _ => return None,
        };
        Some(Problem::new(
            Severity::Critical,
            ProblemKind::App,
            id.to_string(),
            ProblemCause::Replication,
            reason,
        ))
    })
}

/// A command may hold a password, and problems are sent to channels, so it is left out.
fn probe_text(check: &PrimaryCheck) -> String {
    let path = check.path.as_ref().map_or_else(String::new, |path| format!(" for {path}"));
    match (&check.command, check.port) {
        (Some(_), _) => "runs a command".to_owned(),
        (None, Some(port)) => format!("asks port {port}{path}"),
        (None, None) => format!("asks the port with index {}{path}", check.port_index.unwrap_or(0)),
    }
}
