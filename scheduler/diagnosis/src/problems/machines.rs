//! Finds machines that are short of memory, and promises that the loss of a machine would break.

use state::Presence;

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::forecast::Fate;
use crate::reasons::ProblemReason;

pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let state = view.state;
    let short =
        state.agents.values().filter(|agent| agent.unreserved_mib > 0 && agent.presence == Presence::NotLost);
    let short = short.filter(|agent| agent.expected_mib() > agent.info.capacity.mem_mib).map(|agent| {
        let reason = ProblemReason::MemoryShort {
            expected_mib: agent.expected_mib(),
            mib: agent.info.capacity.mem_mib,
        };
        let host = agent.info.hostname.clone();
        Problem {
            host: Some(host.clone()),
            agent: agent.id.to_string(),
            ..Problem::new(Severity::Warning, ProblemKind::Agent, host, ProblemCause::MemoryShort, reason)
        }
    });
    let fates = view
        .outlook
        .iter()
        .flat_map(|(agent, fates)| fates.iter().map(move |(app, fate)| (agent, app, fate)));
    let broken = fates.filter_map(move |(agent, app, fate)| {
        // The forecast is a few seconds old, and names the apps of all groups.
        let mut tasks = state.tasks_of(&state.app_by_path(app)?.app.id).peekable();
        if tasks.peek().is_none() || !tasks.all(|task| task.agent == *agent && task.is_settled()) {
            return None;
        }
        let host = state.host_of(agent);
        let (severity, reason) = match fate {
            Fate::NoRoomAtMirror { shortage, is_automatic: true } => (
                Severity::Warning,
                ProblemReason::FailoverWithoutRoom { host, shortage: shortage.to_string() },
            ),
            Fate::Restarts { tasks, .. } => {
                (Severity::Notice, ProblemReason::ReplicasTogether { host, tasks: *tasks })
            }
            _ => return None,
        };
        Some(Problem::new(severity, ProblemKind::App, app.clone(), ProblemCause::Forecast, reason))
    });
    short.chain(broken)
}
