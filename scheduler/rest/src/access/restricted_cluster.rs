//! The cluster, restricted to what the client of one request may see and change.

use std::slice;
use std::sync::Arc;

use base::ids::{AgentId, GroupId, Owner, TaskId};
use diagnosis::measured::volume_copies::SetAsideCopy;
use diagnosis::waits::QueueReports;
use master::context::options::MasterOptions;
use master::context::{CommandError, MasterContext, StreamPart, StreamSource};
use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};
use planner::placement::RunReasons;
use spec::wire::StreamError;
use state::agent_condition::ObservedConditions;
use state::{AccessCommand, AuditEntry, Command, Outcome, Requester, RoutingScope, State};
use system::clock::now;
use system::connection_limits::UnreadBytes;
use tokio::sync::mpsc;
use tokio::time::Instant;
use views::json::measured_agents::MeasuredAgents;
use views::json::shares::Standings;
use views::request::embed::FieldSet;
use views::request::principal::Principal;

use super::visible_states::VisibleStates;
use crate::admission::client_limits::client_address;
use crate::admission::large_changes::LargeChanges;
use crate::requests::release::release_of;
use crate::requests::request::ApiRequest;

/// Longest method and path that the audit log keeps, in characters.
const REQUEST_CHARS_MAX: usize = 300;

/// The cluster for the requests of one client. Its methods leave out what the client may not see, and change the cluster in
/// the client's name. Where a handler needs more than the client may see, it says so with [`Self::unrestricted`].
#[derive(Clone, Debug)]
pub(crate) struct RestrictedCluster {
    master: Arc<MasterContext>,
    requester: Option<Arc<Requester>>,
    /// Whether the client uses Marathon's routes without `extensions=true`.
    expects_marathon: bool,
    /// The release that the query asks for, or what is wrong with it.
    release: Result<Option<state::ReleaseRequest>, String>,
    /// Large changes wait here for a free slot.
    large_changes: LargeChanges,
    /// What clients with tokens for groups see.
    visible_states: Arc<VisibleStates>,
}

impl RestrictedCluster {
    /// Returns the cluster as this master itself sees and changes it.
    pub fn own(master: Arc<MasterContext>) -> Self {
        let large_changes = LargeChanges::default();
        Self {
            master,
            requester: None,
            expects_marathon: false,
            release: Ok(None),
            large_changes,
            visible_states: Arc::default(),
        }
    }

    /// Returns the cluster in the name of the client that has sent a request.
    pub fn of(&self, principal: &Principal, request: &ApiRequest) -> Self {
        let Principal { name, token_group, .. } = principal.clone();
        let requester = requester(name, request, &self.master.state());
        let requester = Some(Arc::new(Requester { group: token_group, ..requester }));
        let expects_marathon =
            !request.path.starts_with("/v1/") && !FieldSet::of(&request.query).is_extended();
        Self { requester, expects_marathon, release: release_of(&request.query), ..self.clone() }
    }

    /// Returns the release that a change of apps is to be.
    pub fn release(&self) -> Result<Option<state::ReleaseRequest>, String> {
        let level = self.master.state().feature_level();
        let mut release = self.release.clone()?;
        if let Some(release) = &mut release
            && !level.reads_newest()
        {
            release.note.repository.clear();
        }
        Ok(release)
    }

    /// Whether changes that Marathon rejects have to be rejected for this client.
    pub(crate) fn expects_marathon(&self) -> bool {
        self.expects_marathon
    }

    /// Returns the cluster without the restrictions of the client, as this master itself sees and changes it: for what is the
    /// same for all clients, and for decisions that need to know everything. The caller must not send the client what that may
    /// not see.
    pub(crate) fn unrestricted(&self) -> &Arc<MasterContext> {
        &self.master
    }

    /// Returns the options of this master.
    pub fn options(&self) -> &MasterOptions {
        &self.master.options
    }

    /// Returns the client, as the audit log names it; `None` if this master itself sees and changes the cluster.
    pub fn requester(&self) -> Option<&Requester> {
        self.requester.as_deref()
    }

    /// Returns the group that the client's token is for, and all that it sees.
    pub fn token_group(&self) -> GroupId {
        self.requester.as_ref().map_or_else(GroupId::root, |by| by.group.clone())
    }

    /// Returns the latest applied state, as far as the client may see it.
    pub fn state(&self) -> Arc<State> {
        match &self.requester {
            Some(by) if !by.group.is_root() => self.visible_states.latest(&self.master, &by.group),
            _ => self.master.state(),
        }
    }

    /// Returns why tasks wait for an agent, by app, as far as the client may see it.
    pub fn queue_reports(&self) -> Arc<QueueReports> {
        self.master.queue_reports_in(&self.token_group())
    }

    /// Returns why runs wait for an agent, as far as the client may see it.
    pub fn waiting_runs(&self) -> Arc<RunReasons> {
        self.master.waiting_runs_in(&self.token_group())
    }

    /// Returns where the `wanted` apps and runs stand in the queue, as far as the client may see it. Each call sorts the queue.
    pub fn standings(&self, wanted: impl Fn(&Owner) -> bool) -> Standings {
        Standings::of(&self.master.queue.load_full(), &self.master.state(), &self.token_group(), wanted)
    }

    /// Returns the standings of all apps. Clients poll while they deploy, so the queue is sorted only if an app waits.
    pub(crate) fn standings_of_apps(&self) -> Standings {
        match self.master.queue_reports.load().is_empty() {
            true => Standings::default(),
            false => self.standings(|owner| matches!(owner, Owner::App(_))),
        }
    }

    /// Returns the silent agents, and what agents have found wrong with their machines. All clients see the agents, but only
    /// clients that see all groups learn what the agents say of their machines.
    pub fn observed_conditions(&self) -> ObservedConditions {
        let all = self.master.observed_conditions();
        if self.token_group().is_root() { all } else { all.without_reports() }
    }

    /// Returns what the leader has measured. That includes the use of all tasks: handlers look it up by the ids of the tasks that
    /// the client sees. Those that show [`Self::standings`] add them.
    pub fn measured(&self) -> MeasuredAgents {
        let mut measured = measured_agents(&self.master);
        (measured.queue_reports, measured.waiting_runs) = (self.queue_reports(), self.waiting_runs());
        measured.conditions = self.observed_conditions();
        measured.set_aside = self.set_aside();
        if !self.token_group().is_root() {
            // They name the hosts and ports of all groups.
            measured.ingresses.iter_mut().flatten().for_each(|(_, ingress)| ingress.problems.clear());
        }
        measured
    }

    /// Returns the copies of volumes that are set aside, as far as the client may see them.
    pub fn set_aside(&self) -> Arc<Vec<SetAsideCopy>> {
        let group = self.token_group();
        let all = self.master.volumes.set_aside.load_full();
        if group.is_root() {
            all
        } else {
            Arc::new(all.iter().filter(|copy| copy.is_visible_in(&group)).cloned().collect())
        }
    }

    /// Requests a stream of tasks from their agent. Tasks that the client may not see do not exist for it. `unread` counts what
    /// waits for the client, if that reads the stream itself.
    pub async fn open_task_stream(
        &self,
        agent: AgentId,
        source: StreamSource,
        unread: Option<UnreadBytes>,
    ) -> Result<mpsc::Receiver<StreamPart>, StreamError> {
        let tasks: &[TaskId] = match &source {
            StreamSource::Log(log) => slice::from_ref(&log.task),
            StreamSource::Exec(command, _) => slice::from_ref(&command.task),
            StreamSource::Usage(tasks) => tasks,
            StreamSource::PrePull(_) | StreamSource::Tunnel(_) => &[],
        };
        let group = self.token_group();
        if let Some(other) = tasks.iter().find(|task| !group.contains(&task.instance.owner.path())) {
            return Err(StreamError::NotFound(format!("Task '{other}' does not exist")));
        }
        self.master.open_task_stream(agent, source, unread).await
    }

    /// Proposes a command and waits until it is replicated and applied, at most until `deadline`. The state refuses it if it
    /// changes something that the client's token is not for, and records it in the audit log.
    pub async fn propose(&self, command: Command, deadline: Instant) -> Result<Outcome, CommandError> {
        let command = self.requested(command);
        self.large_changes.propose(&self.master, command, self.requester(), deadline).await
    }

    /// Adds the client to a command, for the audit log. The command stays as it is if it names its client already.
    pub fn requested(&self, command: Command) -> Command {
        match &self.requester {
            _ if matches!(command, Command::FromClient(_)) => command,
            Some(by) => command.requested_by(Requester::clone(by)),
            None => command,
        }
    }

    /// Refuses a loss in a protected group that no command causes.
    pub fn guard(
        &self,
        path: &str,
        loss: fn(String) -> state::GuardedLoss,
    ) -> Result<(), state::GroupRefusal> {
        self.master.state().check_protection(self.requester(), path, loss)
    }

    /// Records in the audit log a change that is no command, before it is made: afterwards another master may lead. So the
    /// entry does not tell the outcome. A failure does not prevent the change.
    pub(crate) async fn record_change(&self) {
        let Some(by) = &self.requester else { return };
        let entry = AuditEntry::new(Requester::clone(by), None);
        let command = AccessCommand::Record { changes: vec![entry], refusals: Vec::new() };
        if let Err(error) = self.master.propose(Command::Access(command)).await {
            tracing::warn!(by = %by.name, request = by.request, %error, "a change is missing in the audit log");
        }
    }
}

/// Describes a request for the audit log. Queries are left out, since they may contain secrets.
pub(super) fn requester(name: Arc<str>, request: &ApiRequest, state: &State) -> Requester {
    // Clients may invent methods.
    let mut method_and_path = format!("{} {}", request.method, request.path);
    if method_and_path.len() > REQUEST_CHARS_MAX {
        method_and_path = format!("{} {}", request.method, without_padding(&request.path));
    }
    if let Some((end, _)) = method_and_path.char_indices().nth(REQUEST_CHARS_MAX) {
        method_and_path.truncate(end);
    }
    let address = Some(client_address(request, state));
    Requester {
        name,
        group: GroupId::root(),
        address,
        request: method_and_path,
        wipes: request.query.flag("wipe", false),
        overrides_protection: request.overrides_protection(),
        codes_refusal: state.feature_level().reads_newest(),
    }
}

/// Returns a short path with the same meaning. A client could else fill the part that the audit log keeps with `//`, `/.`,
/// `/a/..` or percent-encoding.
fn without_padding(path: &str) -> String {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let mut segments: Vec<&str> = Vec::new();
    for segment in decoded.split('/') {
        // `..` does not lead out of an id, to `/v2/apps` or `/service/marathon/v2/apps` before it.
        let before_id = if segments.first() == Some(&"service") { 4 } else { 2 };
        match segment {
            "" | "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1).max(before_id)),
            _ => segments.push(segment),
        }
    }
    utf8_percent_encode(&format!("/{}", segments.join("/")), CONTROLS).to_string()
}

/// Reads the current measurements.
pub(crate) fn measured_agents(cluster: &MasterContext) -> MeasuredAgents {
    let ingresses = cluster.ingress_summaries();
    MeasuredAgents {
        serves_localhost: cluster.options.routing_scope == RoutingScope::WithLocalhost
            && !ingresses.is_empty(),
        ingresses: cluster.current_leadership().leading.then_some(ingresses),
        usage: cluster.usage(),
        queue_reports: cluster.queue_reports.load_full(),
        waiting_runs: cluster.waiting_runs.load_full(),
        standings: Arc::default(),
        volumes: Default::default(),
        traffic: Default::default(),
        set_aside: cluster.volumes.set_aside.load_full(),
        volume_findings: cluster.volumes.findings.load().to_vec(),
        rejected_logins: cluster.rejected_logins.load_full(),
        host_addresses: cluster.host_addresses.load_full(),
        blocked_transfers: cluster.transfers.blocked(),
        outlook: cluster.loads.outlook.load_full(),
        peaks: cluster.loads.peaks.load_full(),
        failing_routes: cluster.loads.failing_routes.load_full(),
        trials: cluster.loads.trials.load_full(),
        autoscaling: cluster.loads.findings.load_full(),
        conditions: cluster.observed_conditions(),
        problem_times: cluster.problem_times.load_full(),
        certificates: cluster.tls.days_left(now()),
    }
}
