//! Clients' requests at a simulated master, in place of the REST API. A change is computed on this master's
//! copy of the state, and computed again if the state has changed before the command is applied.

use std::sync::Arc;

use base::ids::{DeploymentId, GroupId, KeyId};
use base::time::Timestamp;
use identity::{AuthorityRecord, NodeRole, TokenHash};
use master::context::CommandError;
use spec::app::App;
use spec::app::group::GroupDefinition;
use spec::policy::{GroupLimits, Policy};
use state::{
    AccessCommand, AccessRole, AccessTokenRecord, CHANGE_ATTEMPTS_MAX, ClientCommand, Command, Deploy,
    GroupCommand, GroupDeploy, GroupPolicy, GroupRequest, JobCommand, KillReason, Outcome, PutApp, Requester,
    SecretRecord, State, StopReason, TokenRecord, TrustCommand,
};

use super::{CommandSource, MasterProcess};
use crate::client::{ClientAction, GroupAction, SimReply, SimRequest};
use crate::event_bus::{EventBus, SimEvent};

/// A client's request whose command is in the log or on its way there.
#[derive(Clone, Debug)]
pub struct PendingRequest {
    request: SimRequest,
    attempts: usize,
    /// The deployment id, if the command is a change of apps.
    deployment: Option<DeploymentId>,
}

impl MasterProcess {
    /// Handles a request of a client.
    pub fn request(&mut self, request: SimRequest, bus: &mut EventBus) {
        if !self.leadership.leading {
            return self.reply(&request, SimReply::NotLeader, bus);
        }
        if matches!(request.what, ClientAction::Read) {
            let ticket = self.new_raft_request(CommandSource::Read(Box::new(request)));
            self.node.read_index(ticket);
            return self.wake(bus);
        }
        self.attempt(request, 1, bus);
    }

    /// Replies to a read after a majority has confirmed, or not, that this master led when the request
    /// arrived.
    pub(super) fn on_read_confirmed(&mut self, request: &SimRequest, confirmed: bool, bus: &mut EventBus) {
        let state = SimReply::StateAt(self.state().index);
        self.reply(request, if confirmed { state } else { SimReply::NotLeader }, bus);
    }

    fn attempt(&mut self, request: SimRequest, attempts: usize, bus: &mut EventBus) {
        let id = DeploymentId(bus.uuid());
        match command_for(&self.state(), &request, id) {
            Some(command) => {
                let deploys = matches!(command, Command::Deploy(_) | Command::Group(GroupCommand::Deploy(_)));
                let deployment = deploys.then_some(id);
                let command = requested(&self.state(), &request, command);
                self.propose(
                    CommandSource::Client(Box::new(PendingRequest { request, attempts, deployment })),
                    command,
                    bus,
                );
            }
            None => self.reply(&request, SimReply::Refused, bus),
        }
    }

    pub(super) fn on_client_outcome(
        &mut self,
        pending: PendingRequest,
        outcome: Result<Outcome, CommandError>,
        bus: &mut EventBus,
    ) {
        let PendingRequest { request, attempts, deployment } = pending;
        let reply = match outcome {
            Ok(Outcome::Refused(refusal))
                if refusal.needs_new_attempt() && attempts < CHANGE_ATTEMPTS_MAX =>
            {
                return self.attempt(request, attempts + 1, bus);
            }
            Ok(Outcome::Refused(_)) => SimReply::Refused,
            Ok(Outcome::Deployed { id, version }) => {
                bus.checks.acknowledged(bus.now, self.id, self.leadership.term, id, version);
                SimReply::Acknowledged
            }
            Ok(_) => SimReply::Acknowledged,
            Err(
                CommandError::NotLeader
                | CommandError::Busy
                | CommandError::ReadTimedOut
                | CommandError::TooLarge { .. }
                | CommandError::Upgrading { .. }
                | CommandError::MemoryScarce { .. }
                | CommandError::DiskScarce { .. },
            ) => {
                deployment.into_iter().for_each(|id| bus.checks.record_not_applied(bus.now, id));
                SimReply::NotLeader
            }
            Err(CommandError::OutcomeUnknown | CommandError::Closed) => SimReply::Unknown,
        };
        self.reply(&request, reply, bus);
    }

    fn reply(&mut self, request: &SimRequest, reply: SimReply, bus: &mut EventBus) {
        let millis = bus.latency();
        bus.after(millis, SimEvent::Reply { client: request.client, number: request.number, reply });
    }
}

/// Returns the command in the name of the client. Some tokens of a client are only for the
/// client's own group, or for a part of it.
fn requested(state: &State, request: &SimRequest, command: Command) -> Command {
    let group = match request.number % 8 {
        0 => format!("/c{}", request.client),
        1 => format!("/c{}/jobs", request.client),
        _ => "/".to_owned(),
    };
    let (group, name) = (GroupId::parse(&group).expect("a path"), format!("c{}", request.client).into());
    let by = Requester {
        name,
        group,
        address: None,
        request: String::new(),
        wipes: false,
        overrides_protection: false,
        codes_refusal: state.feature_level().reads_newest(),
    };
    Command::FromClient(Box::new(ClientCommand { by, command }))
}

/// Returns the command for a request in this state, or `None` if it does not apply to the state.
fn command_for(state: &State, request: &SimRequest, id: DeploymentId) -> Option<Command> {
    let mut deploy = Deploy { force: request.force, ..Deploy::new(id) };
    match &request.what {
        ClientAction::Put(app) => deploy.put.push(PutApp::replacing_current(state, app.clone())),
        ClientAction::PutMany(apps) => {
            deploy.put.extend(apps.iter().map(|app| PutApp::replacing_current(state, app.clone())))
        }
        ClientAction::Scale(app, instances) => {
            let entry = state.app(app)?;
            let app = App { instances: *instances, ..App::clone(&entry.app) };
            deploy.put.push(PutApp::replacing_current(state, app));
        }
        ClientAction::Restart(app) if id.0.as_u128().is_multiple_of(2) => {
            deploy.restart.push(app.clone());
            let address = GroupId::of_app(app);
            let change = GroupDeploy {
                parts: Default::default(),
                deploy,
                request: GroupRequest::KeepImages,
                address,
                if_match: None,
                release: None,
            };
            return Some(Command::Group(GroupCommand::Deploy(Box::new(change))));
        }
        ClientAction::Restart(app) => deploy.restart.push(app.clone()),
        ClientAction::Remove(app) => deploy.remove.push(state.app(app)?.app.id.clone()),
        ClientAction::Group(group, action) => return plan_group(state, group, action, deploy),
        ClientAction::Kill { app, nth, wipe } => {
            let tasks: Vec<_> = state.tasks_of(app).collect();
            let task = tasks.get(nth.checked_rem(tasks.len())?)?;
            let (tasks, reason) = (vec![task.id.clone()], KillReason::Requested);
            return Some(Command::KillTasks { tasks, wipe: *wipe, reason });
        }
        ClientAction::KillAndScale { app, nth } => {
            let entry = state.app(app)?;
            let tasks: Vec<_> = state.tasks_of(app).collect();
            deploy.kill.push(tasks.get(nth.checked_rem(tasks.len())?)?.id.clone());
            let instances = entry.app.instances.saturating_sub(1);
            deploy.put.push(PutApp::replacing_current(state, App { instances, ..App::clone(&entry.app) }));
        }
        ClientAction::Cancel => {
            return Some(Command::CancelDeployment { id: *state.deployments.keys().next()? });
        }
        ClientAction::Revert => {
            let id = *state.deployments.keys().next()?;
            return Some(state.command_to_revert(id, deploy.id));
        }
        ClientAction::Retry => {
            let mut stopped = state.deployments.values().filter(|deployment| deployment.is_stopped());
            return Some(Command::RetryDeployment { id: stopped.next()?.id });
        }
        ClientAction::Promote(app) => return Some(Command::PromoteCanaries { app: app.clone() }),
        ClientAction::Schedule { nth, change } => {
            let agent = state.agents.keys().nth(nth.checked_rem(state.agents.len())?)?.clone();
            return Some(Command::SetScheduling { agent, change: *change });
        }
        ClientAction::PutJob(job) => {
            let (is_new, job) = (state.job(&job.id).is_none(), job.clone());
            return Some(Command::Job(match is_new {
                true => JobCommand::Create { job },
                false => JobCommand::Update { job, keeps_schedules: !request.force },
            }));
        }
        ClientAction::StartRun(job) => {
            let has_parameter = request.force;
            let env = has_parameter.then(|| ("DAY".to_owned(), "1".to_owned())).into_iter().collect();
            let last = state.job(job).and_then(|entry| entry.ended_runs().first()?.info.array.clone());
            let is_array = state.job(job).is_some_and(|entry| entry.job.array.is_some());
            let only_failed = is_array && !request.force && last.is_some_and(|array| !array.is_complete());
            return Some(Command::Job(
                state::RunRequest { env, only_failed, ..state::RunRequest::of(job.clone()) }.into(),
            ));
        }
        ClientAction::StopRun { job, nth } => {
            let runs: Vec<_> = state.runs_of(job).collect();
            let run = runs.get(nth.checked_rem(runs.len())?)?.info.id.clone();
            return Some(Command::Job(JobCommand::Stop { run, reason: StopReason::Requested }));
        }
        ClientAction::RemoveJob(job) => {
            let own = format!("c{}.", request.client);
            let mut jobs = state.jobs.keys().filter(|job| request.force && job.as_str().starts_with(&own));
            let job = jobs.find(|job| state.runs_of(job).next().is_some()).unwrap_or(job).clone();
            return Some(Command::Job(JobCommand::Remove { job, stops_runs: request.force }));
        }
        ClientAction::ChangeTrust(nth) => return Some(Command::Trust(trust_command(state, *nth)?)),
        ClientAction::ChangeAccess(nth) => {
            return Some(Command::Access(access_command(request.client, *nth)));
        }
        ClientAction::SetQuota(group, quota) => {
            return Some(Command::Access(AccessCommand::SetQuota { group: group.clone(), quota: *quota }));
        }
        ClientAction::Read => return None,
        ClientAction::ResetDelay(app) => return Some(Command::ResetDelay { app: app.clone() }),
    }
    Some(Command::Deploy(deploy))
}

/// Returns the command for a change of a group.
fn plan_group(state: &State, group: &GroupId, action: &GroupAction, mut deploy: Deploy) -> Option<Command> {
    let address = group.clone();
    let request = match action {
        GroupAction::Put { apps, dependencies } => {
            deploy.put.extend(apps.iter().map(|app| PutApp::replacing_current(state, app.clone())));
            GroupRequest::Put(vec![GroupDefinition {
                dependencies: Some(dependencies.clone()),
                replaces_apps: true,
                ..GroupDefinition::of(address.clone())
            }])
        }
        GroupAction::Scale(factor) => GroupRequest::Scale { group: address.clone(), factor: *factor },
        GroupAction::RollBack(nth) => {
            let versions = state.group_versions(group);
            let version = *versions.get(nth.checked_rem(versions.len())?)?;
            GroupRequest::RollBack { group: address.clone(), version }
        }
        GroupAction::Remove => GroupRequest::Remove { group: address.clone() },
        GroupAction::EnforceRole(enforce_role) => {
            let command = GroupCommand::EnforceRole { group: address, enforce_role: *enforce_role };
            return Some(Command::Group(command));
        }
    };
    // So that releases go through elections, snapshots and repairs of the time.
    let release = Some(state::ReleaseRequest::default());
    let change = GroupDeploy { parts: Default::default(), deploy, request, address, if_match: None, release };
    Some(Command::Group(GroupCommand::Deploy(Box::new(change))))
}

/// Returns a change of tokens, of the key of a master, or of the CA, by a number from 0 to 15.
fn trust_command(state: &State, nth: usize) -> Option<TrustCommand> {
    let (id, key) = (format!("token-{}", nth % 2), KeyId([nth as u8; 16]));
    Some(match nth / 3 {
        0 => {
            let expires_at = state.now.plus_seconds(5);
            let (role, hash) = (NodeRole::Master, [0; 32]);
            let token = TokenRecord { role, hash, expires_at, is_single_use: true, used_by: None };
            TrustCommand::AddToken { id, token }
        }
        1 => TrustCommand::UseToken { id, key },
        2 => TrustCommand::RemoveToken { id },
        3 => {
            let master = *state.masters.keys().nth(nth.checked_rem(state.masters.len())?)?;
            TrustCommand::SetMasterKey { master, key }
        }
        _ => {
            let replaces = state.trust.authority.as_ref().map(|authority| authority.key);
            let (certificate, sealed_key, links) = (Vec::new(), Vec::new(), Vec::new());
            let authority = AuthorityRecord { certificate, key, sealed_key, links };
            TrustCommand::SetAuthority { authority, replaces }
        }
    })
}

/// Returns a change of access tokens, policies or secrets, by a number from 0 to 15. The policies refuse some changes.
fn access_command(client: usize, nth: usize) -> AccessCommand {
    let name: Arc<str> = format!("c{client}/{}", nth % 2).into();
    let group = GroupId::parse(&format!("/c{client}")).expect("a path");
    match nth / 2 {
        0 | 1 => {
            let (role, hash, created_at) =
                (AccessRole::Deploy, TokenHash([nth as u8; 32]), Timestamp::default());
            let token =
                AccessTokenRecord { hash, role, group, created_at, expires_at: None, unix_user: None };
            AccessCommand::AddToken { name, token }
        }
        2 => AccessCommand::RemoveToken { name },
        3 => {
            let limits = GroupLimits { tasks: Some(2 + nth as u64 % 2), ..GroupLimits::default() };
            AccessCommand::SetPolicy { group, policy: Some(GroupPolicy { policy: Policy::strict(), limits }) }
        }
        4 | 5 => AccessCommand::SetPolicy { group, policy: None },
        6 => {
            AccessCommand::PutSecret { name, secret: SecretRecord { sealed: vec![1], ..Default::default() } }
        }
        _ => AccessCommand::RemoveSecret { name },
    }
}
