//! The JSON of Gantry's own `GET /v1/status`: the size of the cluster and what is not well in it, worst first. Each
//! problem comes with the command that says more.

use api::{CauseInfo, ClusterStatus, ProblemInfo, Reserved, Share};
use base::time::Timestamp;
use diagnosis::changes::recovery_steps::recovery_steps;
use diagnosis::measured::master_status::{MasterRole, MasterStatus};
use diagnosis::problems::{
    ClusterView, Problem, ProblemGroup, ProblemKind, SilentTasks, group_by_cause, problems,
};
use spec::primitives::resources::Resources;
use state::{Agent, Condition, Gang, Presence, Run, State};

use super::measured_agents::MeasuredAgents;
use crate::lookup;

/// Number of problems that are listed, and of causes.
const PROBLEMS_MAX: usize = 100;
/// Number of apps whose leases are listed.
const LEASES_MAX: usize = 20;

/// Returns how many tasks of a run have to run: one or, with roles, each instance that has not ended with 0.
fn wanted_tasks(run: &Run) -> usize {
    let succeeded = |gang: &Gang| gang.succeeded.iter().sum::<u32>() as usize;
    let without_roles = run.info.array.as_ref().map_or(1, |array| array.running.len().max(1));
    run.gang
        .as_ref()
        .map_or(without_roles, |gang| (run.job.instances() as usize).saturating_sub(succeeded(gang)))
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

/// Returns every problem of the cluster, worst first.
pub fn all_problems(
    state: &State,
    measured: &MeasuredAgents,
    masters: Option<&[MasterStatus]>,
    exposure: Exposure,
    now: Timestamp,
) -> Vec<Problem> {
    problems(ClusterView {
        state,
        reports: &measured.queue_reports,
        waiting_runs: &measured.waiting_runs,
        agents: &measured.conditions,
        ingresses: measured.ingresses.as_ref(),
        set_aside: &measured.set_aside,
        volume_findings: &measured.volume_findings,
        failing_routes: &measured.failing_routes,
        outlook: &measured.outlook,
        rejected_logins: &measured.rejected_logins,
        host_addresses: &measured.host_addresses,
        blocked_transfers: &measured.blocked_transfers,
        masters: masters.unwrap_or_default(),
        is_public: exposure.is_public,
        requires_tokens: exposure.requires_tokens,
        requires_tls: exposure.requires_tls,
        now,
    })
}

/// Builds the status of the cluster as of `now`. Also returns the causes that it lists, with what only pages show of them.
pub fn cluster_status(
    state: &State,
    measured: &MeasuredAgents,
    masters: Option<&[MasterStatus]>,
    exposure: Exposure,
    now: Timestamp,
) -> (ClusterStatus, Vec<ProblemGroup>) {
    let not_lost = || state.agents.values().filter(|agent| agent.presence == Presence::NotLost);
    let sum = |part: fn(&Agent) -> Resources| {
        not_lost().fold(Resources::default(), |sum, agent| sum.plus(&part(agent)))
    };
    let (reserved, capacity) = (sum(|agent| agent.reserved), sum(|agent| agent.info.capacity));
    let cores = |resources: &Resources| resources.cpus_milli as f64 / 1000.0;
    let instances: usize = lookup::apps(state).map(|entry| entry.unfinished_instances() as usize).sum();
    let conditions = measured.conditions.of_agents();
    let answers = |agent: &Agent| {
        conditions.get(&agent.id).is_none_or(|condition| !condition.is_silent_or_disconnected())
    };
    let running = state.condition_counts.count(Condition::Running) as usize;
    let silent = SilentTasks::of(state, &measured.conditions).running;
    let members = masters.map(|masters| masters.iter().filter(|one| one.role != MasterRole::Outside));
    let mut problems = all_problems(state, measured, masters, exposure, now);
    let left_out = problems.len().saturating_sub(PROBLEMS_MAX);
    let (mut groups, causes_left_out) = group_by_cause(state, &problems, PROBLEMS_MAX);
    problems.truncate(PROBLEMS_MAX);
    let grouped = groups.iter_mut().flat_map(|group| group.effects.iter_mut().chain([&mut group.cause]));
    problems.iter_mut().chain(grouped).for_each(|problem| measured.problem_times.complete(problem));
    let masters = members.map(|members| Share {
        up: members.clone().filter(|master| master.reachable != Some(false)).count(),
        total: members.count(),
    });
    let status = ClusterStatus {
        agents: Share { up: not_lost().filter(|agent| answers(agent)).count(), total: state.agents.len() },
        tasks: Share {
            up: running.saturating_sub(silent),
            total: instances + state.runs.values().map(|run| wanted_tasks(run)).sum::<usize>(),
        },
        tasks_silent: Some(silent).filter(|count| *count > 0),
        lease_seconds: lookup::apps(state)
            .filter(|entry| entry.app.instances > 0)
            .filter_map(|entry| {
                entry.app.stop_after_millis().map(|millis| (entry.app.id.to_string(), millis / 1000))
            })
            .take(LEASES_MAX)
            .collect(),
        backups: super::backups::backup_summary(&super::backups::backup_status(state)),
        forecast: super::machines::outlook_line(
            state,
            &measured.outlook,
            masters.as_ref().map_or(state.masters.len(), |it| it.up),
        ),
        masters,
        apps: lookup::apps(state).count(),
        deployments: state.deployments.len(),
        cpus: Reserved { reserved: cores(&reserved), capacity: cores(&capacity) },
        mem: Reserved { reserved: reserved.mem_mib, capacity: capacity.mem_mib },
        gpus: (capacity.gpus > 0).then_some(Reserved { reserved: reserved.gpus, capacity: capacity.gpus }),
        problems: problems.iter().map(|problem| info_in(state, problem)).collect(),
        problems_left_out: left_out,
        causes: groups.iter().map(|group| cause_info(state, group)).collect(),
        recovery: recovery_steps(state, &measured.conditions, &measured.set_aside),
        causes_left_out,
    };
    (status, groups)
}

fn info_in(state: &State, problem: &Problem) -> ProblemInfo {
    ProblemInfo { reason: problem.text(state), ..problem_info(problem) }
}

fn cause_info(state: &State, group: &ProblemGroup) -> CauseInfo {
    CauseInfo {
        severity: group.severity.name().into(),
        problem: info_in(state, &group.cause),
        affects: group.effects.iter().map(|effect| info_in(state, effect)).collect(),
        affects_left_out: group.effects_left_out,
    }
}

/// Returns a problem as the API shows it.
pub(crate) fn problem_info(problem: &Problem) -> ProblemInfo {
    let kind = match problem.kind {
        ProblemKind::Master => "master",
        ProblemKind::Agent => "agent",
        ProblemKind::Deployment => "deployment",
        ProblemKind::App => "app",
        ProblemKind::Job => "job",
        ProblemKind::Access => "access",
        ProblemKind::Channel => "channel",
        ProblemKind::Route => "route",
        ProblemKind::Store => "store",
        ProblemKind::Backup => "backup",
        ProblemKind::Volume => "volume",
    };
    ProblemInfo {
        severity: problem.severity.name().into(),
        unknown: problem.is_unknown,
        kind: kind.into(),
        name: problem.name.clone(),
        reason: problem.reason.to_string(),
        since: problem.since,
        command: problem.command.to_string(),
    }
}
