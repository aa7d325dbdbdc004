//! What the leader has measured of agents, and whether they take tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::{SchedulingInfo, UsageInfo};
use base::ids::{AgentId, AppId, KeyId, TaskId};
use base::time::Timestamp;
use diagnosis::measured::host_addresses::{self, HostAddresses};
use diagnosis::measured::ingresses::IngressSummaries;
use diagnosis::measured::load_history::UsePeaks;
use diagnosis::measured::rejected_logins::{self, RejectedLogins};
use diagnosis::measured::usage::UsageReport;
use diagnosis::measured::volume_copies::SetAsideCopy;
use diagnosis::problems::ProblemTimes;
use diagnosis::waits::QueueReports;
use planner::autoscaling::ScaleFinding;
use planner::bad_releases::TrialReports;
use planner::placement::{QueueReport, RunReasons};
use serde::{Deserialize, Serialize};
use spec::wire::{ResourceUsage, Usage};
use state::agent_condition::ObservedConditions;
use state::{Agent, Scheduling, State};

use super::shares::Standings;
use super::volumes::VolumeMeasurement;

/// What the leader has measured of agents and keeps in memory only. It sends this to other masters for their pages, so the
/// names and types of the fields are a part of that format (`rest::pages::leader_data`).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MeasuredAgents {
    /// The last report of each agent.
    pub usage: BTreeMap<AgentId, Arc<UsageReport>>,
    /// Why tasks wait for an agent, by app.
    #[serde(rename = "waiting")]
    pub queue_reports: Arc<QueueReports>,
    /// Why runs of jobs wait for an agent.
    pub waiting_runs: Arc<RunReasons>,
    /// The places in the queue of the apps and runs that a page or a response shows.
    #[serde(default)]
    pub standings: Arc<Standings>,
    /// What keeps new tasks away from agents.
    #[serde(rename = "silent")]
    pub conditions: ObservedConditions,
    /// Since when masters, agents and apps have problems.
    #[serde(default)]
    pub problem_times: Arc<ProblemTimes>,
    /// The ingresses; `None` on a master that does not lead.
    #[serde(default)]
    pub ingresses: Option<IngressSummaries>,
    /// Whether they also serve every app at `APP.localhost`.
    #[serde(default)]
    pub serves_localhost: bool,
    /// The apps whose visitors get errors.
    #[serde(default)]
    pub failing_routes: Arc<diagnosis::measured::visitor_errors::FailingRoutes>,
    /// How recent changes fare with visitors.
    #[serde(default)]
    pub trials: Arc<TrialReports>,
    /// What the loss of a machine would do.
    #[serde(default)]
    pub outlook: Arc<diagnosis::forecast::Outlook>,
    /// The registry logins that no longer work.
    #[serde(default)]
    pub rejected_logins: Arc<RejectedLogins>,
    /// What the hosts of routes resolve to.
    #[serde(default)]
    pub host_addresses: Arc<HostAddresses>,
    /// What is known of persistent volumes, by their keys; only for the page that shows them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, VolumeMeasurement>,
    /// The copies of volumes that are set aside.
    #[serde(default)]
    pub set_aside: Arc<Vec<SetAsideCopy>>,
    /// What the leader has found out about volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_findings: diagnosis::measured::volume_copies::VolumeFindings,
    /// The agents that others could not connect to.
    #[serde(default)]
    pub blocked_transfers: Vec<diagnosis::measured::blocked_transfer::BlockedTransfer>,
    /// What the tasks of each app have used at most.
    #[serde(default)]
    pub peaks: Arc<BTreeMap<AppId, UsePeaks>>,
    /// What the autoscaler has found for each app with `autoscale`.
    #[serde(default)]
    pub autoscaling: Arc<BTreeMap<AppId, ScaleFinding>>,
    /// The latest traffic of the apps that the client may see; only for the pages that show it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub traffic: BTreeMap<AppId, RequestRate>,
    /// Days left of certificates, by key. Pages do not show them.
    #[serde(skip)]
    pub certificates: BTreeMap<KeyId, u64>,
}

/// The traffic of an app through all ingresses.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RequestRate {
    /// Requests a second.
    pub requests: f32,
    /// Errors a second.
    pub errors: f32,
}

impl MeasuredAgents {
    /// Returns what another master needs for a page: the use of all machines, and of the tasks in `state` on `agents`; for
    /// the apps and runs in `state` why their tasks wait. The report of `app` lists all agents without room, every other
    /// report one.
    pub fn reduced_to(&self, state: &State, agents: &BTreeSet<AgentId>, app: Option<&str>) -> Self {
        let usage = self.usage.iter().map(|(agent, report)| {
            let mut tasks = if agents.contains(agent) { report.tasks() } else { BTreeMap::new() };
            tasks.retain(|task, _| state.tasks.contains_key(task));
            let tasks = tasks.into_iter().collect();
            let reduced = UsageReport::from(&Usage { at: report.at, machine: report.machine, tasks });
            (agent.clone(), Arc::new(reduced))
        });
        let reports = self.queue_reports.iter().filter(|(id, _)| state.apps.contains_key(*id));
        let reports: QueueReports = reports
            .map(|(id, report)| {
                let mut report = QueueReport::clone(report);
                if app != Some(id.as_str()) {
                    report.sample.truncate(1);
                }
                (id.clone(), Arc::new(report))
            })
            .collect();
        let waiting_runs = self.waiting_runs.iter().filter(|(run, _)| state.runs.contains_key(*run));
        let failing = self.failing_routes.iter().filter(|(app, _)| state.apps.contains_key(*app));
        let trials = self.trials.iter().filter(|(app, _)| state.apps.contains_key(*app));
        let shown = app.and_then(|path| state.app_by_path(path)).map(|entry| &entry.app.id);
        Self {
            peaks: only_of(&self.peaks, shown),
            autoscaling: only_of(&self.autoscaling, shown),
            usage: usage.collect(),
            queue_reports: Arc::new(reports),
            waiting_runs: Arc::new(waiting_runs.map(|(run, reason)| (run.clone(), reason.clone())).collect()),
            standings: self.standings.clone(),
            conditions: self.conditions.clone(),
            problem_times: Arc::new(self.problem_times.without_apps()),
            ingresses: self.ingresses.clone(),
            serves_localhost: self.serves_localhost,
            failing_routes: Arc::new(failing.map(|(app, errors)| (app.clone(), *errors)).collect()),
            trials: Arc::new(trials.map(|(app, trial)| (app.clone(), trial.clone())).collect()),
            outlook: Arc::new(super::machines::visible_outlook(state, &self.outlook)),
            rejected_logins: Arc::new(rejected_logins::standing(&self.rejected_logins, state)),
            host_addresses: Arc::new(host_addresses::visible(&self.host_addresses, state)),
            volumes: self.volumes.clone(),
            traffic: self.traffic.clone(),
            set_aside: self.set_aside.clone(),
            volume_findings: self
                .volume_findings
                .iter()
                .filter(|(key, _)| state.volumes.contains_key(key))
                .cloned()
                .collect(),
            blocked_transfers: self.blocked_transfers.clone(),
            certificates: BTreeMap::new(),
        }
    }

    /// Returns the measured use of the machine of an agent.
    pub fn machine_usage(&self, agent: &AgentId) -> Option<UsageInfo> {
        self.usage.get(agent).map(|usage| used(usage.machine, usage.at))
    }

    /// Returns the measured use of each task on an agent.
    pub fn task_usage(&self, agent: &AgentId) -> BTreeMap<TaskId, UsageInfo> {
        let Some(usage) = self.usage.get(agent) else { return BTreeMap::new() };
        usage.tasks().into_iter().map(|(id, measured)| (id, used(measured, usage.at))).collect()
    }
}

fn only_of<T: Clone>(all: &BTreeMap<AppId, T>, app: Option<&AppId>) -> Arc<BTreeMap<AppId, T>> {
    Arc::new(app.and_then(|app| Some((app.clone(), all.get(app)?.clone()))).into_iter().collect())
}

/// Returns whether an agent gets new tasks and keeps those that it has.
pub fn scheduling(agent: &Agent) -> SchedulingInfo {
    let (state, deadline) = match agent.scheduling {
        Scheduling::Eligible => ("eligible", None),
        Scheduling::Cordoned => ("cordoned", None),
        Scheduling::Draining { deadline } if agent.tasks.is_empty() => ("drained", deadline),
        Scheduling::Draining { deadline } => ("draining", deadline),
    };
    let since = (agent.scheduling != Scheduling::Eligible).then_some(agent.scheduling_since);
    SchedulingInfo { state: state.into(), since, deadline }
}

/// Returns a measurement in the units of the API.
fn used(measured: ResourceUsage, at: Timestamp) -> UsageInfo {
    UsageInfo { cpus: measured.cpus_milli as f64 / 1000.0, mem_bytes: measured.mem_bytes, at }
}
