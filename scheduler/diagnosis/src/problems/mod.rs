//! Finds what is not well in the cluster, with its reason and the command that says more. `GET /v1/status` lists the
//! problems, and the leader logs when one begins and ends ([`ProblemLog`]). Pure.

mod access;
mod agents;
mod apps;
mod backups;
mod behind;
mod channels;
mod failures;
mod forced_stops;
mod groups;
mod ingress;
mod jobs;
mod log;
mod machines;
mod masters;
mod members;
mod mirrors;
mod missing_agents;
mod problem;
mod problem_times;
mod rollbacks;
mod scheduled;
mod silent_tasks;
mod store;
mod stranded_volumes;
mod visitors;
mod volumes;

use base::time::Timestamp;
use planner::placement::RunReasons;
use state::State;
use state::agent_condition::ObservedConditions;

use crate::measured::blocked_transfer::BlockedTransfer;
use crate::measured::ingresses::IngressSummaries;
use crate::measured::master_status::MasterStatus;
use crate::measured::volume_copies::{SetAsideCopy, VolumeFinding};
use crate::waits::{QueueReports, RunWaits};
use apps::{app_problem, deployment_problems, secret_problem};
pub use apps::{has_problem_wait, serving_count};
pub use behind::{StaleTraffic, stale_traffic};
pub use failures::repeated_failure;
pub use groups::{EFFECTS_MAX, ProblemGroup, group_by_cause};
pub use ingress::certificate_reason;
use jobs::job_problems;
pub use jobs::{job_failure, skip_reason, unresolved_skips};
pub use log::{ProblemChange, ProblemLog};
pub use masters::no_leader;
pub use problem::{Problem, ProblemCause, ProblemKind, Severity};
pub use problem_times::ProblemTimes;
pub(crate) use rollbacks::overtaken_rollbacks;
pub use rollbacks::standing_rollbacks;
pub use silent_tasks::{SilentCounts, SilentTasks};
pub use volumes::changed_files;

/// Time that tasks may take to start, to become healthy or to end before it counts as a problem.
const EXPECTED_MILLIS: u64 = 60_000;

/// What the leader knows of its cluster at one moment.
#[derive(Clone, Copy, Debug)]
pub struct ClusterView<'a> {
    /// The replicated state.
    pub state: &'a State,
    /// Why tasks wait for an agent, by app.
    pub reports: &'a QueueReports,
    /// Why runs of jobs wait for an agent.
    pub waiting_runs: &'a RunReasons,
    /// Silent agents, and what agents have found wrong with their machines.
    pub agents: &'a ObservedConditions,
    /// The ingresses; `None` if they are not known.
    pub ingresses: Option<&'a IngressSummaries>,
    /// The apps whose visitors get errors.
    pub failing_routes: &'a crate::measured::visitor_errors::FailingRoutes,
    /// What the loss of a machine would do.
    pub outlook: &'a crate::forecast::Outlook,
    /// The registry logins that no longer work.
    pub rejected_logins: &'a crate::measured::rejected_logins::RejectedLogins,
    /// What the hosts of routes resolve to.
    pub host_addresses: &'a crate::measured::host_addresses::HostAddresses,
    /// The copies of volumes that are set aside, in the order of their owners.
    pub set_aside: &'a [SetAsideCopy],
    /// What the leader has found out about volumes.
    pub volume_findings: &'a [(spec::task::volumes::VolumeKey, VolumeFinding)],
    /// The agents that others could not connect to.
    pub blocked_transfers: &'a [BlockedTransfer],
    /// The masters; empty if they are not known.
    pub masters: &'a [MasterStatus],
    /// Whether clients on other machines reach the REST API.
    pub is_public: bool,
    /// Whether they need an access token.
    pub requires_tokens: bool,
    /// Whether this master refuses connections without TLS.
    pub requires_tls: bool,
    /// The time.
    pub now: Timestamp,
}

/// Returns everything that is not well, worst first.
pub fn problems(view: ClusterView<'_>) -> Vec<Problem> {
    let ClusterView { state, masters, .. } = view;
    let masters = masters::problems(state, masters).chain(missing_agents::problem(view));
    let agents = agents::problems(view);
    let deployments = deployment_problems(view);
    let apps = state.apps.values().filter(|entry| !entry.is_removed);
    let silent = SilentTasks::of(state, view.agents);
    let apps =
        apps.filter_map(|entry| app_problem(view, entry, &silent).or_else(|| secret_problem(state, entry)));
    let run_waits = RunWaits::of(state, view.waiting_runs, view.agents);
    let jobs = state.jobs.values().flat_map(|entry| job_problems(view, &run_waits, entry));
    let mut problems: Vec<Problem> = masters
        .chain(agents)
        .chain(machines::problems(view))
        .chain(deployments)
        .chain(members::problems(view))
        .chain(apps)
        .chain(ingress::problems(view))
        .chain(visitors::problems(view))
        .chain(standing_rollbacks(state))
        .chain(scheduled::problems(view))
        .chain(forced_stops::problems(view))
        .chain(jobs)
        .chain(store::problems(view))
        .chain(backups::problems(view))
        .chain(store::blocked_transfers(view))
        .chain(volumes::problems(view))
        .chain(mirrors::problems(view))
        .chain(stranded_volumes::problems(view))
        .chain(access::problems(view))
        .chain(access::rejected_logins(view.rejected_logins, state))
        .chain(channels::problems(view))
        .collect();
    problems.sort_by_key(|problem| (problem.severity, problem.kind));
    problems
}
