//! The JSON of Gantry's own `GET /v1/status`: the size of the cluster and what is not well in it, worst first. Each
//! problem comes with the command that says more.

use diagnosis::measured::master_status::{MasterRole, MasterStatus};
use diagnosis::problems::{ClusterView, Problem, SilentTasks, problems};
use serde::Serialize;
use spec::resources::Resources;
use spec::time::Timestamp;
use state::{Agent, Condition, Gang, Presence, Run, State};

use super::measured_agents::MeasuredAgents;
use crate::lookup;

/// Number of problems that are listed.
const PROBLEMS_MAX: usize = 100;

/// The cluster.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct ClusterStatus {
    /// Absent while the masters cannot be asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub masters: Option<Share>,
    pub agents: Share,
    pub tasks: Share,
    /// Number of tasks that ran when their agents, which do not answer now, were last heard; absent without any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tasks_silent: Option<usize>,
    /// Number of apps.
    pub apps: usize,
    /// Number of running deployments, stopped ones included.
    pub deployments: usize,
    pub cpus: Reserved<f64>,
    pub mem: Reserved<u64>,
    /// Absent if no agent has GPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpus: Option<Reserved<u64>>,
    /// What is not well, worst first.
    pub problems: Vec<Problem>,
    /// Number of further problems.
    pub problems_left_out: usize,
}

/// How many of all work: masters that are reachable, agents that are connected and answer, wanted tasks that run on such
/// agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs)]
pub struct Share {
    pub up: usize,
    pub total: usize,
}

/// Returns how many tasks of a run have to run: one or, with roles, each instance that has not ended with 0.
fn wanted_tasks(run: &Run) -> usize {
    let succeeded = |gang: &Gang| gang.succeeded.iter().sum::<u32>() as usize;
    run.gang.as_ref().map_or(1, |gang| gang.instances.len().saturating_sub(succeeded(gang)))
}

/// What the tasks have reserved of what the agents have that are not lost.
#[derive(Clone, Copy, Debug, Serialize)]
#[allow(missing_docs)]
pub struct Reserved<T> {
    pub reserved: T,
    pub capacity: T,
}

/// Who can reach a master, and what it asks of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exposure {
    /// Whether other machines reach its REST API.
    pub is_public: bool,
    /// Whether clients need access tokens.
    pub requires_tokens: bool,
    /// Whether clients need TLS.
    pub requires_tls: bool,
}

impl ClusterStatus {
    /// Builds the status of the cluster as of `now`.
    pub fn of(
        state: &State,
        measured: &MeasuredAgents,
        masters: Option<&[MasterStatus]>,
        exposure: Exposure,
        now: Timestamp,
    ) -> Self {
        let not_lost = || state.agents.values().filter(|agent| agent.presence == Presence::NotLost);
        let sum = |part: fn(&Agent) -> Resources| {
            not_lost().fold(Resources::default(), |sum, agent| sum.plus(&part(agent)))
        };
        let (reserved, capacity) = (sum(|agent| agent.reserved), sum(|agent| agent.info.capacity));
        let cores = |resources: &Resources| resources.cpus_milli as f64 / 1000.0;
        let instances: usize = lookup::apps(state).map(|entry| entry.app.instances as usize).sum();
        let conditions = measured.conditions.of_agents();
        let answers = |agent: &Agent| {
            conditions.get(&agent.id).is_none_or(|condition| !condition.is_silent_or_disconnected())
        };
        let running = state.condition_counts.count(Condition::Running) as usize;
        let silent = SilentTasks::of(state, &measured.conditions).running;
        let members = masters.map(|masters| masters.iter().filter(|one| one.role != MasterRole::Outside));
        let mut problems = problems(ClusterView {
            state,
            reports: &measured.queue_reports,
            waiting_runs: &measured.waiting_runs,
            agents: &measured.conditions,
            masters: masters.unwrap_or_default(),
            is_public: exposure.is_public,
            requires_tokens: exposure.requires_tokens,
            requires_tls: exposure.requires_tls,
            now,
        });
        let left_out = problems.len().saturating_sub(PROBLEMS_MAX);
        problems.truncate(PROBLEMS_MAX);
        problems.iter_mut().for_each(|problem| measured.problem_times.complete(problem));
        Self {
            masters: members.map(|members| Share {
                up: members.clone().filter(|master| master.reachable != Some(false)).count(),
                total: members.count(),
            }),
            agents: Share {
                up: not_lost().filter(|agent| answers(agent)).count(),
                total: state.agents.len(),
            },
            tasks: Share {
                up: running.saturating_sub(silent),
                total: instances + state.runs.values().map(|run| wanted_tasks(run)).sum::<usize>(),
            },
            tasks_silent: Some(silent).filter(|count| *count > 0),
            apps: lookup::apps(state).count(),
            deployments: state.deployments.len(),
            cpus: Reserved { reserved: cores(&reserved), capacity: cores(&capacity) },
            mem: Reserved { reserved: reserved.mem_mib, capacity: capacity.mem_mib },
            gpus: (capacity.gpus > 0)
                .then_some(Reserved { reserved: reserved.gpus, capacity: capacity.gpus }),
            problems,
            problems_left_out: left_out,
        }
    }
}
