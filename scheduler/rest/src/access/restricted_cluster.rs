//! The cluster, restricted to what the client of one request may see and change.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use diagnosis::waits::QueueReports;
use master::context::options::MasterOptions;
use master::context::{CommandError, MasterContext, StreamPart, StreamSource};
use master::replication::batching::COMMAND_BYTES_MAX;
use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};
use planner::placement::{PlacementReason, RunReasons};
use spec::app::App;
use spec::ids::{AgentId, GroupId, TaskId};
use spec::limits::LARGE_CHANGES_WAITING_MAX;
use spec::protocol::StreamError;
use state::agent_condition::ObservedConditions;
use state::{
    AccessCommand, AuditEntry, Command, Deploy, Deployment, GroupCommand, GroupRequest, Outcome, PutApp,
    Requester, State,
};
use system::clock::now;
use system::connection_limits::UnreadBytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use views::json::measured_agents::MeasuredAgents;
use views::request::embed::FieldSet;
use views::request::principal::Principal;

use super::visible_states::VisibleStates;
use crate::admission::client_limits::client_address;
use crate::admission::fair_queue::{FairQueue, FairQueueLimits, QueueClient, WorkKind};
use crate::requests::request::{ApiRequest, SMALL_BYTES_MAX};

/// Longest method and path that the audit log keeps, in characters.
const REQUEST_CHARS_MAX: usize = 300;

/// Large changes that are in the replicated log at once. All other changes, and all reads that the leader confirms, wait for
/// those before them.
const LARGE_CHANGES: FairQueueLimits =
    FairQueueLimits { at_once: 2, pause_factor: 0, waiting_max: LARGE_CHANGES_WAITING_MAX };

/// Number of apps from which a change counts as large, however short its command is.
const MANY_APPS: usize = 100;

/// Time that a large change has left for the replicated log when it gets a slot.
const LOG_TIME_MIN: Duration = Duration::from_secs(3);

/// The cluster for the requests of one client. Its methods leave out what the client may not see, and change the cluster in
/// the client's name. Where a handler needs more than the client may see, it says so with [`Self::unrestricted`].
#[derive(Clone, Debug)]
pub(crate) struct RestrictedCluster {
    master: Arc<MasterContext>,
    requester: Option<Arc<Requester>>,
    /// Whether the client uses Marathon's routes without `extensions=true`.
    expects_marathon: bool,
    /// Large changes wait here for a free slot.
    large_changes: Arc<FairQueue>,
    /// What clients with tokens for groups see.
    visible_states: Arc<VisibleStates>,
}

impl RestrictedCluster {
    /// Returns the cluster as this master itself sees and changes it.
    pub fn own(master: Arc<MasterContext>) -> Self {
        let large_changes = FairQueue::new(LARGE_CHANGES);
        Self {
            master,
            requester: None,
            expects_marathon: false,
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
        Self { requester, expects_marathon, ..self.clone() }
    }

    /// Whether changes that Marathon rejects have to be rejected for this client.
    pub fn expects_marathon(&self) -> bool {
        self.expects_marathon
    }

    /// Returns the cluster without the restrictions of the client, as this master itself sees and changes it: for what is the
    /// same for all clients, and for decisions that need to know everything. The caller must not send the client what that may
    /// not see.
    pub fn unrestricted(&self) -> &Arc<MasterContext> {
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
        let (all, group) = (self.master.queue_reports.load_full(), self.token_group());
        if group.is_root() {
            return all;
        }
        let visible = all.iter().filter(|(app, _)| group.contains(app.as_str()));
        Arc::new(visible.map(|(app, report)| (app.clone(), Arc::new(report.visible_in(&group)))).collect())
    }

    /// Returns why runs wait for an agent, as far as the client may see it.
    pub fn waiting_runs(&self) -> Arc<RunReasons> {
        let (all, group) = (self.master.waiting_runs.load_full(), self.token_group());
        if group.is_root() {
            return all;
        }
        let visible = all.iter().filter(|(run, _)| group.contains(&run.job.path()));
        let hidden = |reason: &PlacementReason| {
            let mut reason = reason.clone();
            reason.hide_outside(&group);
            reason
        };
        Arc::new(visible.map(|(run, reason)| (run.clone(), hidden(reason))).collect())
    }

    /// Returns the silent agents, and what agents have found wrong with their machines. All clients see the agents, but only
    /// clients that see all groups learn what the agents say of their machines.
    pub fn observed_conditions(&self) -> ObservedConditions {
        let all = self.master.observed_conditions();
        if self.token_group().is_root() { all } else { all.without_reports() }
    }

    /// Returns what the leader has measured. That includes the use of all tasks: handlers look it up by the ids of the tasks that
    /// the client sees.
    pub fn measured(&self) -> MeasuredAgents {
        let mut measured = measured_agents(&self.master);
        (measured.queue_reports, measured.waiting_runs) = (self.queue_reports(), self.waiting_runs());
        measured.conditions = self.observed_conditions();
        measured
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
            StreamSource::PrePull(_) => &[],
        };
        let group = self.token_group();
        if let Some(other) = tasks.iter().find(|task| !group.contains(&task.instance.owner.path())) {
            return Err(StreamError::NotFound(format!("Task '{other}' does not exist")));
        }
        self.master.open_task_stream(agent, source, unread).await
    }

    /// Proposes a command and waits until it is replicated and applied, at most until `deadline`. The state refuses it if it
    /// changes something that the client's token is not for, and records it in the audit log. A large command first waits for
    /// a free slot. A command that is far too large for the log is refused at once: short definitions that change many large apps
    /// could otherwise fill the memory while they wait, and hold up all changes while they are encoded. While disks of masters are
    /// nearly full, a large command is only accepted if it scales or removes something: the log would fill them.
    pub async fn propose(&self, command: Command, deadline: Instant) -> Result<Outcome, CommandError> {
        let command = self.requested(command);
        let large = large_bytes(&command);
        // The log leaves out defaults, so it may hold a command that is a little larger here.
        if let Some(bytes) = large.filter(|bytes| *bytes > 4 * COMMAND_BYTES_MAX) {
            return Err(CommandError::TooLarge { bytes, limit: COMMAND_BYTES_MAX });
        }
        if large.is_some()
            && let Some(masters) = self.master.disks.scarce()
            && !only_scales(&self.master.state(), &command)
        {
            return Err(CommandError::DiskScarce { masters });
        }
        let is_large = large.is_some() || changes_many_apps(&self.master.state(), &command);
        let by = self.requester.as_ref().filter(|_| is_large);
        let Some((by, address)) = by.and_then(|by| Some((by, by.address?))) else {
            let proposed = timeout_at(deadline, self.master.propose(command)).await;
            return proposed.unwrap_or(Err(CommandError::OutcomeUnknown));
        };
        let client = QueueClient::new(address, Some(by.name.clone()));
        // Nothing is in the log before the change has a slot, so the client may try again.
        let slot = self.large_changes.acquire(&client, WorkKind::Request);
        let slot =
            timeout_at(deadline - LOG_TIME_MIN, slot).await.ok().flatten().ok_or(CommandError::Busy)?;
        let master = self.master.clone();
        // A task of its own, since the command is in the log also if its client has gone.
        let proposed = tokio::spawn(slot.wait_for(async move { master.propose(command).await }));
        let proposed = timeout_at(deadline, proposed).await.ok().and_then(Result::ok);
        proposed.unwrap_or(Err(CommandError::OutcomeUnknown))
    }

    /// Adds the client to a command, for the audit log. The command stays as it is if it names its client already, or if masters
    /// of earlier levels would not read it.
    pub fn requested(&self, command: Command) -> Command {
        match &self.requester {
            _ if matches!(command, Command::FromClient(_)) => command,
            Some(by) if self.master.state().feature_level().since_0_3() => {
                command.requested_by(Requester::clone(by))
            }
            _ => command,
        }
    }

    /// Records in the audit log a change that is no command, before it is made: afterwards another master may lead. So the
    /// entry does not tell the outcome. A failure does not prevent the change.
    pub async fn record_change(&self) {
        let by = self.requester.as_ref().filter(|_| self.master.state().feature_level().since_0_3());
        let Some(by) = by else { return };
        let entry = AuditEntry::new(Requester::clone(by), None);
        let command = AccessCommand::Record { changes: vec![entry], refusals: Vec::new() };
        if let Err(error) = self.master.propose(Command::Access(command)).await {
            tracing::warn!(by = %by.name, request = by.request, %error, "a change is missing in the audit log");
        }
    }
}

/// Returns the encoded size of a command that takes long to replicate and to apply, because it has large definitions or names
/// many tasks; `None` for all others.
fn large_bytes(command: &Command) -> Option<usize> {
    // Most changes are of one app with a short definition. Its size in memory is found sooner than that of the command.
    if let Command::Deploy(Deploy { put, remove, restart, kill, .. }) = command.change()
        && let [PutApp { app, .. }] = &put[..]
        && remove.len() + restart.len() + kill.len() == 0
        && app.0.memory_bytes() < SMALL_BYTES_MAX / 2
    {
        return None;
    }
    postcard::experimental::serialized_size(command).ok().filter(|bytes| *bytes > SMALL_BYTES_MAX)
}

/// Whether a command writes no definition, policy or secret, apart from those of apps that get another number of instances.
fn only_scales(state: &State, command: &Command) -> bool {
    let is_scaled = |put: &PutApp| {
        let Some(entry) = state.app(&put.app.0.id) else { return false };
        let App { version, version_info, instances, .. } = *entry.app;
        instances != put.app.0.instances
            && App { version, version_info, instances, ..App::clone(&put.app.0) } == *entry.app
    };
    !matches!(command.change(), Command::Access(_)) && command.put_apps().iter().all(is_scaled)
}

/// Returns whether a command, which may be short, changes many apps: those of a group, or of a deployment that it ends.
fn changes_many_apps(state: &State, command: &Command) -> bool {
    let is_large = |deployment: Option<&Arc<Deployment>>| {
        deployment.is_some_and(|deployment| deployment.originals.len() >= MANY_APPS)
    };
    match command.change() {
        Command::Group(GroupCommand::Deploy(change)) => {
            let group = match &change.request {
                GroupRequest::Scale { group, .. }
                | GroupRequest::RollBack { group, .. }
                | GroupRequest::Remove { group } => Some(group),
                GroupRequest::Put(groups) => groups.first().map(|group| &group.id),
                GroupRequest::Apps | GroupRequest::Create(_) | GroupRequest::Apply { .. } => None,
            };
            group.is_some_and(|group| state.apps_below(group.as_str()).nth(MANY_APPS - 1).is_some())
        }
        Command::CancelDeployment { id } | Command::RevertDeployment { id, .. } => {
            is_large(state.deployments.get(id))
        }
        Command::Deploy(deploy) if deploy.force => {
            let put = deploy.put.iter().map(|put| &put.app.0.id);
            put.chain(&deploy.remove).chain(&deploy.restart).any(|app| is_large(state.deployment_of(app)))
        }
        _ => false,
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
    Requester { name, group: GroupId::root(), address, request: method_and_path }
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
    MeasuredAgents {
        usage: cluster.usage(),
        queue_reports: cluster.queue_reports.load_full(),
        waiting_runs: cluster.waiting_runs.load_full(),
        conditions: cluster.observed_conditions(),
        problem_times: cluster.problem_times.load_full(),
        certificates: cluster.tls.days_left(now()),
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use serde_json::json;
    use spec::app::StoredApp;
    use spec::features::Features;
    use spec::ids::{AppId, DeploymentId};
    use state::testing::fixture;
    use state::{Expect, GroupDeploy};
    use uuid::Uuid;

    use super::*;
    use crate::tests::{options, others_wait, soon};

    #[test]
    fn a_change_is_large_if_it_has_a_long_definition_or_many_ids() {
        let change = |cmd_bytes: usize, removed: usize| {
            let document = json!({"id": "/a", "cmd": "x".repeat(cmd_bytes)});
            let app = spec::app::create(&document, &Features::default()).unwrap();
            let put = vec![PutApp { app: StoredApp(Arc::new(app)), expect: Expect::Absent }];
            let remove = vec![AppId::parse("/b").unwrap(); removed];
            Command::Deploy(Deploy { put, remove, ..Deploy::new(DeploymentId(Uuid::nil())) })
        };
        for (cmd_bytes, removed, expected) in [
            (10, 0, false),
            (SMALL_BYTES_MAX / 4, 0, false),
            (SMALL_BYTES_MAX - 500, 0, false),
            (SMALL_BYTES_MAX, 0, true),
            (10, SMALL_BYTES_MAX, true),
        ] {
            assert_eq!(large_bytes(&change(cmd_bytes, removed)).is_some(), expected, "{cmd_bytes} {removed}");
        }
    }

    #[test]
    fn a_short_change_of_a_group_with_many_apps_is_large() {
        let mut state = State::default();
        let many = (0..MANY_APPS).map(|number| format!("/many/a{number}"));
        for path in many.chain(["/few/a".to_owned()]) {
            fixture::add_app(&mut state, fixture::app(&path, json!({})));
        }
        for (path, expected) in [("/many", true), ("/few", false), ("/", true)] {
            let group = GroupId::parse(path).unwrap();
            let request = GroupRequest::Remove { group: group.clone() };
            let deploy = Deploy::new(DeploymentId(Uuid::nil()));
            let change = GroupDeploy { deploy, request, address: group, if_match: None };
            let command = Command::Group(GroupCommand::Deploy(Box::new(change)));
            assert_eq!(changes_many_apps(&state, &command), expected, "{path}");
        }
    }

    #[tokio::test]
    async fn a_large_change_waits_until_others_are_applied_and_a_small_one_does_not() {
        let (master, mut receivers) = MasterContext::new(options());
        let (request, _) = ApiRequest::new(Request::new(Body::empty()));
        let cluster = RestrictedCluster::own(master).of(&Principal::local(), &request);
        let command = |size: usize| Command::ForgetAgent { id: AgentId::new("x".repeat(size)) };
        let propose = |size: usize| {
            let (cluster, command) = (cluster.clone(), command(size));
            let deadline = Instant::now() + Duration::from_secs(60);
            tokio::spawn(async move { cluster.propose(command, deadline).await })
        };
        let _waiting: Vec<_> = (0..=LARGE_CHANGES.at_once).map(|_| propose(SMALL_BYTES_MAX)).collect();
        let mut in_log = Vec::new();
        for _ in 0..LARGE_CHANGES.at_once {
            in_log.push(soon(receivers.commands.recv()).await.unwrap());
        }
        others_wait().await;
        assert!(receivers.commands.try_recv().is_err());
        let late = cluster.propose(command(SMALL_BYTES_MAX), Instant::now()).await;
        assert_eq!(late, Err(CommandError::Busy), "it is not in the log, so the client may try again");
        let _small = propose(1);
        assert_eq!(large_bytes(&soon(receivers.commands.recv()).await.unwrap().command), None);
        in_log.pop().unwrap().outcome_sender.send(Ok(Outcome::Done)).unwrap();
        assert!(large_bytes(&soon(receivers.commands.recv()).await.unwrap().command).is_some());
    }

    #[tokio::test]
    async fn a_change_that_no_log_entry_holds_is_refused_before_it_waits() {
        let (master, mut receivers) = MasterContext::new(options());
        let (request, _) = ApiRequest::new(Request::new(Body::empty()));
        let cluster = RestrictedCluster::own(master).of(&Principal::local(), &request);
        let command = Command::ForgetAgent { id: AgentId::new("x".repeat(4 * COMMAND_BYTES_MAX)) };
        let refused = cluster.propose(command, Instant::now()).await;
        assert!(matches!(refused, Err(CommandError::TooLarge { .. })), "{refused:?}");
        assert!(receivers.commands.try_recv().is_err());
    }
}
