//! Applies commands: the only way in which the state changes. It is total and deterministic: the same entries
//! in the same order yield the same state, outcomes and events on every master. Time and seeds come with the
//! entry; there is no clock, no randomness, and no map that is iterated in any order but that of its keys.

mod access;
mod alerts;
mod apps;
mod jobs;
mod machines;
mod tasks;
mod time_repair;
mod traffic;
mod volumes;

pub(crate) use traffic::service_ports::service_ports;

use std::sync::Arc;

use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use mutants::Mutant;

use crate::model::tasks::instance_ids::InstanceIds;
use crate::model::{
    Agent, AppEntry, AppliedEntry, Command, CommandEntry, Event, Outcome, RefusalReason, Requester, State,
};

/// The end of the year 9998. A clock that shows a later time is broken, and such a time could not be written
/// as text.
const LATEST_TIME: Timestamp = Timestamp::from_millis(253_370_764_799_999);
/// Number of events that a change of an app causes if it wants no tasks. Others cause about as many.
const EVENTS_PER_CHANGE: usize = 6;

impl State {
    /// Applies one log entry. Returns one outcome for each command, in order, and the events.
    pub fn apply(&mut self, index: u64, entry: CommandEntry) -> (Vec<Outcome>, AppliedEntry) {
        let previous_index = std::mem::replace(&mut self.index, index);
        let before = self.now;
        self.now = before.max(entry.at.min(LATEST_TIME));
        self.expire_usage(before);
        if mutants::is_enabled(Mutant::OwnClock) {
            self.now = self.now.plus_millis(mutants::noise());
        }
        let ids = InstanceIds::new(self.now, entry.seed, index);
        let changes = entry.commands.iter().filter(|command| !command.put_apps().is_empty());
        let events = Vec::with_capacity(EVENTS_PER_CHANGE * changes.count());
        let mut context = ApplyContext { state: self, events, ids, requester: None };
        let earlier_level = context.state.feature_level();
        let outcomes = entry.commands.into_iter().map(|command| context.apply_command(command)).collect();
        let mut events = context.events;
        if self.feature_level() != earlier_level {
            self.migrate_from(earlier_level);
        }
        // Readers keep the events for a while, and refused changes have caused none.
        events.shrink_to_fit();
        (outcomes, AppliedEntry { index, previous_index, at: self.now, events })
    }
}

/// Shares a list. Most parts of a deployment are empty, which needs no memory, or concern one app, which needs only that of the
/// result.
fn shared<T>(list: impl IntoIterator<Item = T>) -> Arc<[T]> {
    let mut list = list.into_iter();
    let Some(first) = list.next() else { return Arc::default() };
    let Some(second) = list.next() else { return Arc::new([first]) };
    [first, second].into_iter().chain(list).collect()
}

/// What the commands of one entry need while they are applied: the state, the events so far, and new instance
/// ids.
struct ApplyContext<'a> {
    state: &'a mut State,
    events: Vec<Event>,
    ids: InstanceIds,
    /// The client that has asked for the current command.
    requester: Option<Requester>,
}

impl ApplyContext<'_> {
    fn apply_command(&mut self, command: Command) -> Outcome {
        let result = match command {
            Command::Bootstrap { cluster_id } => {
                if self.state.cluster_id.is_nil() {
                    self.state.cluster_id = cluster_id;
                }
                Ok(Outcome::Done)
            }
            Command::Deploy(deploy) => self.deploy(deploy.id, |_| Ok(deploy.into())),
            Command::CancelDeployment { id } => self.cancel_deployment(&id),
            Command::RevertDeployment { id, deployment } => self.revert_deployment(&id, deployment),
            Command::TakeBackDeployment { id, deployment } => self.take_back_deployment(&id, deployment),
            // Another member may have stopped since the control loop has decided.
            Command::KillTasks { tasks, wipe, reason: reason @ crate::KillReason::Drained } => {
                self.kill_tasks(&self.state.within_budget(&tasks), wipe, reason)
            }
            Command::Decommission { tasks, reason: reason @ crate::KillReason::Outdated } => {
                Ok(self.decommission(&self.state.within_budget(&tasks), reason))
            }
            Command::KillTasks { tasks, wipe, reason } => self.kill_tasks(&tasks, wipe, reason),
            Command::ResetDelay { app } => self.reset_delay_of(&app),
            Command::Place(placements) => Ok(self.place(&placements)),
            Command::Decommission { tasks, reason } => Ok(self.decommission(&tasks, reason)),
            Command::CompleteStep { id, step } => Ok(self.complete_step(&id, step)),
            Command::MarkInactive { tasks } => Ok(self.mark_inactive(&tasks)),
            Command::Expunge { tasks } => Ok(self.expunge(&tasks)),
            Command::RegisterAgent { id, info } => self.register_agent(id.as_ref(), &info),
            Command::MarkAgentLost { id } => self.mark_agent_lost(&id),
            Command::ForgetAgent { id } => self.forget_agent(&id, &[]),
            Command::Report { agent, complete, reports } => self.report(&agent, complete, &reports),
            Command::AddMaster { info, ticket } => self.add_master(&info, ticket),
            Command::SetMaster { id, info } => Ok(self.set_master(id, &info)),
            Command::RemoveMaster { id } => self.remove_master(id),
            Command::EndWatch { tasks } => Ok(self.end_watch(&tasks)),
            Command::RetryDeployment { id } => self.retry_deployment(&id),
            Command::PromoteCanaries { app } => self.promote_canaries(&app),
            Command::DelayKill { tasks } => Ok(self.delay_kill(&self.state.within_budget(&tasks))),
            Command::SetScheduling { agent, change } => self.set_scheduling(&agent, change),
            Command::WithdrawNames { agents, withdrawn } => Ok(self.withdraw_names(&agents, withdrawn)),
            Command::Job(command) => self.apply_job_command(command),
            Command::Group(command) => self.apply_group_command(command),
            Command::ForgetVolumes { agent, volumes } => Ok(self.forget_volumes(&agent, &volumes)),
            Command::Volume(command) => self.apply_volume_command(command),
            Command::ExpireLeases { tasks } => Ok(self.expire_leases(&tasks)),
            Command::Autoscale { id, app, decision } => self.autoscale(id, &app, decision),
            Command::StartScheduled { app, planned_until } => Ok(self.start_scheduled(&app, planned_until)),
            Command::Machine(command) => Ok(self.apply_machine_command(command)),
            Command::RecordFailure(failure) => Ok(self.state.record_failed_change(*failure)),
            Command::SetTimeBack { to } => Ok(self.set_time_back(to)),
            Command::SetIngressPage { id, kind, page } => self.state.set_ingress_page(id, kind, page),
            Command::Alert(command) => self.state.alerting.apply(command, self.state.now),
            Command::Backup(command) => Ok(self.apply_backup_command(command)),
            Command::Network(command) => self.apply_network_command(command),
            Command::Store(command) => self.apply_store_command(command),
            Command::Trust(command) => self.apply_trust_command(command),
            Command::Access(command) => self.apply_access_command(command),
            Command::Certificates(command) => Ok(self.apply_certificate_command(command)),
            Command::FromClient(request) => return self.apply_client_command(*request),
            Command::ChangeJob { expected, change } => self.change_expected_job(&expected, change),
            Command::Evict { tasks, by, cause } => Ok(self.evict(&tasks, &by, cause)),
            Command::FailRelease { app, version, agent, message } => {
                Ok(self.fail_unstarted_release(&app, version, &agent, &message))
            }
        };
        result.unwrap_or_else(Outcome::Refused)
    }

    fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    fn entry_mut(&mut self, app: &AppId) -> Option<&mut AppEntry> {
        self.state.apps.get_mut(app).map(Arc::make_mut)
    }

    /// Returns the app of a task, also if it was removed; `None` for the task of a run.
    fn entry_of(&mut self, task: &TaskId) -> Option<&mut AppEntry> {
        self.entry_mut(task.app()?)
    }

    fn agent_mut(&mut self, agent: &AgentId) -> Result<&mut Agent, RefusalReason> {
        let found = self.state.agents.get_mut(agent).map(Arc::make_mut);
        found.ok_or_else(|| RefusalReason::NoAgent(agent.clone()))
    }
}
