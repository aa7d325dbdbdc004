//! Invariants of each applied entry, by the states before and after it. I1: definitions are what accepted
//! changes made them. I3: reservations, ports and devices. I4: no more tasks than allowed. I6: an instance has one run
//! at a time. I7: UNIQUE. I8: a task only moves forward, and only by reports of its own agent. I14: a removed
//! task does not come back. I17: nothing new on a cordoned agent. I20: a run with roles gets places for all its
//! instances or for none. I22: a client changes what its token is for. I35: apps restart together. I91: a forced stop
//! of a task with a volume is recorded.

use std::collections::BTreeSet;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use spec::app::devices::DeviceId;
use spec::app::{HostPort, Operator};
use state::{
    ClientCommand, Command, Condition, Event, Goal, GroupCommand, KillReason, Outcome, State, Task,
    broken_invariants_after, broken_invariants_since,
};

use super::{Checks, ExpectedApp, ExpectedApps};
use crate::master::ObservedEntry;
use crate::queue::Millis;

impl Checks {
    /// Updates the expected definitions by the accepted changes of an entry.
    pub(super) fn record_changes(&mut self, now: Millis, entry: &ObservedEntry) {
        for (command, outcome) in entry.batch.commands.iter().zip(&entry.outcomes) {
            if let Some((_, seen)) = self.awaited.as_mut().filter(|(awaited, _)| awaited == command) {
                seen.get_or_insert_with(|| outcome.clone());
            }
            let Outcome::Deployed { id, version } = outcome else { continue };
            self.accept(now, *id, entry.applied.index, *version);
            if let Command::FromClient(request) = command {
                self.check_group(now, request);
            }
            match command.change() {
                Command::Deploy(deploy) => {
                    for put in &deploy.put {
                        let app = &put.app.0;
                        let mut expected = ExpectedApp::of(app);
                        // A release keeps the size that the autoscaler has chosen.
                        if let Some((bounds, before)) = app.autoscale.zip(self.expected.get(&app.id)) {
                            expected.instances =
                                before.instances.map(|count| count.clamp(bounds.min, bounds.max));
                        }
                        self.expected.insert(app.id.clone(), expected);
                    }
                    deploy.remove.iter().for_each(|app| drop(self.expected.remove(app)));
                }
                Command::RevertDeployment { .. } | Command::TakeBackDeployment { .. } => {
                    self.record_revert(entry, *version)
                }
                Command::Group(GroupCommand::Deploy(change)) => self.record_group_change(change),
                Command::Group(GroupCommand::CountDown { group, .. }) => {
                    self.expected.retain(|app, _| !group.contains(app.as_str()))
                }
                Command::Autoscale { app, decision, .. } => {
                    self.expected.get_mut(app).into_iter().for_each(|app| app.instances = Some(decision.to));
                }
                _ => {}
            }
            self.keep_version(*version);
        }
    }

    /// I22: an accepted change is in the group that the token of its client is for.
    fn check_group(&mut self, now: Millis, request: &ClientCommand) {
        let deploy = match &request.command {
            Command::Deploy(deploy) => deploy,
            Command::Group(GroupCommand::Deploy(change)) => &change.deploy,
            _ => return,
        };
        let apps = deploy.put.iter().map(|put| &put.app.0.id).chain(&deploy.remove).chain(&deploy.restart);
        for app in apps.filter(|app| !request.by.group.contains(app.as_str())) {
            self.fail(now, "I22", format!("a token for {} has changed {app}", request.by.group));
        }
    }

    /// Updates the expected definitions after a revert, whose events say what was restored. These events lie between the
    /// `GroupChanged` of the change before and that of the revert.
    fn record_revert(&mut self, entry: &ObservedEntry, reverted: Timestamp) {
        let is_other =
            |event: &&Event| !matches!(event, Event::GroupChanged { version, .. } if *version == reverted);
        let events: Vec<&Event> = entry.applied.events.iter().take_while(is_other).collect();
        let before = events.iter().rposition(|event| matches!(event, Event::GroupChanged { .. }));
        for event in &events[before.map_or(0, |before| before + 1)..] {
            match event {
                Event::AppPut { definition, .. } => {
                    let app = definition.app();
                    self.expected.insert(app.id.clone(), ExpectedApp::of(app));
                }
                Event::AppRemoved { app } => drop(self.expected.remove(&app.id)),
                _ => {}
            }
        }
    }

    /// I35: when a task of an app with `restartTogether` fails, no older task of such an app in its group stays.
    fn check_restarts_together(&mut self, now: Millis, before: &State, entry: &ObservedEntry) {
        let states = [before, &entry.after];
        let takes_part = |task: &TaskId| {
            states.iter().all(|state| state.app_of(task).is_some_and(|entry| entry.app.restart_together))
        };
        let is_wanted = |task: &Task| task.goal == Goal::Running && !task.is_unreachable();
        let stays = |id: &&TaskId| {
            states.iter().all(|state| state.tasks.get(*id).is_some_and(|task| is_wanted(task)))
        };
        let group = |task: &TaskId| task.app().map(base::ids::GroupId::of_app);
        for event in &entry.applied.events {
            let Event::TaskEnded { task, .. } = event else { continue };
            if task.goal == Goal::Running && task.started_at.is_some() && takes_part(&task.id) {
                let mut peers =
                    before.tasks.keys().filter(|id| takes_part(id) && group(id) == group(&task.id));
                if let Some(peer) = peers.find(stays) {
                    self.fail(now, "I35", format!("{peer} stays although {} has ended", task.id));
                }
            }
        }
    }

    pub(super) fn check_entry(&mut self, now: Millis, before: &State, entry: &ObservedEntry) {
        let after = &entry.after;
        // Too much may be reserved when an agent comes back with fewer resources. `check_fit` catches
        // placements that do not fit.
        let broken = broken_invariants_since(before, after);
        for text in broken.iter().filter(|text| !text.contains("more is reserved")) {
            let invariant = match text.as_str() {
                text if ["port", "device", "reserved"].iter().any(|word| text.contains(word)) => "I3",
                text if text.starts_with("index") => "I6",
                text if text.contains("two tasks on") => "I25",
                _ => "I8",
            };
            self.fail(now, invariant, format!("at index {}: {text}", entry.applied.index));
        }
        for text in broken_invariants_after(after, &entry.applied) {
            let invariant = match text.as_str() {
                // A later command of the entry may have withdrawn the permission that the placement had.
                cordoned if cordoned.contains("cordoned") => {
                    if !broken_invariants_after(before, &entry.applied).contains(&text) {
                        continue;
                    }
                    "I17"
                }
                text if text.contains("instances only") => "I20",
                _ => "I4",
            };
            self.fail(now, invariant, format!("at index {}: {text}", entry.applied.index));
        }
        self.check_fit(now, entry);
        self.check_definitions(now, after);
        self.check_tasks(now, before, entry);
        self.check_unique(now, entry);
        self.check_instances(now, entry);
        self.check_runs(now, before, entry);
        self.check_claims(now, before, entry);
        self.check_reverts(now, entry);
        self.check_outcomes(now, entry);
        self.check_maxima(now, before, entry);
        self.check_time_repair(now, before, entry);
        self.check_restarts_together(now, before, entry);
        self.check_forced_stops(now, before, entry);
    }

    /// I91: when an agent reports that it had to kill a task with a writable volume, the task's app has a record of that.
    fn check_forced_stops(&mut self, now: Millis, before: &State, entry: &ObservedEntry) {
        for event in &entry.applied.events {
            let Event::TaskEnded { task, .. } = event else { continue };
            let is_reported = |command: &Command| match command {
                Command::Report { agent, reports, .. } if *agent == task.agent => reports
                    .iter()
                    .any(|report| report.task == task.id && report.is_cut_short && report.seq > task.seq),
                _ => false,
            };
            let has_app = |state: &State| state.app_of(&task.id).is_some_and(|app| !app.is_removed);
            if has_app(before) && has_app(&entry.after) && entry.batch.commands.iter().any(is_reported) {
                let is_recorded = entry.after.app_of(&task.id).is_some_and(|app| app.forced_stop.is_some());
                self.require(is_recorded, now, "I91", || {
                    format!("the SIGKILL of {} is not recorded", task.id)
                });
            }
        }
    }

    /// I3: a task that is placed on an agent fits what the agent offered last.
    fn check_fit(&mut self, now: Millis, entry: &ObservedEntry) {
        let joins = |agent: &AgentId| {
            let is_join =
                |event: &Event| matches!(event, Event::AgentJoined { agent: joined } if joined.id == *agent);
            entry.applied.events.iter().rposition(is_join)
        };
        for (at, event) in entry.applied.events.iter().enumerate() {
            let Event::TaskPlaced { task } = event else { continue };
            let Some(agent) = entry.after.agents.get(&task.agent).filter(|_| joins(&task.agent) < Some(at))
            else {
                continue;
            };
            let is_in = |ranges: &[(u16, u16)], port: u16| {
                ranges.iter().any(|(first, last)| (*first..=*last).contains(&port))
            };
            let asked_for: BTreeSet<_> = task.app.ports().into_iter().map(|port| port.host).collect();
            // A role may name any port.
            let is_allowed = |port: u16| task.id.run().is_some() || is_in(&agent.info.fixed_ports, port);
            let offered = |port: &u16| {
                is_in(&agent.info.ports, *port)
                    || is_allowed(*port) && asked_for.contains(&HostPort::Fixed(*port))
            };
            let accepted = task.app.accepted_resource_roles.as_deref().unwrap_or_default();
            let accepts_role = match agent.info.role.as_str() {
                "" => accepted.is_empty() || accepted.iter().any(|role| role == "*"),
                role => accepted.iter().any(|accepted| accepted == role),
            };
            self.require(accepts_role, now, "I3", || {
                format!("{} is placed on {} of role {}", task.id, task.agent, agent.info.role)
            });
            // An instance returns to its data, even if its agent has become smaller meanwhile.
            let returns = entry.after.claim_of(task).is_some_and(|claim| claim.has_data);
            let taken = if task.app.best_effort { agent.best_effort } else { agent.reserved };
            let has_room = returns || taken.fits(&agent.info.capacity);
            let is_offered = |id: &DeviceId| agent.info.devices.iter().any(|device| device.id == *id);
            let required: u32 = task.app.devices_by_kind().map(|(_, count)| count).sum();
            let has_devices = task.devices.len() == required as usize && task.devices.iter().all(is_offered);
            let fits = has_room && has_devices && task.host_ports.iter().all(offered);
            self.require(fits, now, "I3", || {
                format!("{} is placed on {} and does not fit: {:?}", task.id, task.agent, agent.info)
            });
        }
    }

    fn check_definitions(&mut self, now: Millis, after: &State) {
        let stored = after.apps.values().filter(|entry| !entry.is_removed).map(|entry| &entry.app);
        let stored: ExpectedApps = stored.map(|app| (app.id.clone(), ExpectedApp::of(app))).collect();
        if stored != self.expected {
            let expected = &self.expected;
            let text =
                format!("at index {} apps are {stored:?}, accepted changes made {expected:?}", after.index);
            self.fail(now, "I1", text);
        }
    }

    fn check_tasks(&mut self, now: Millis, before: &State, entry: &ObservedEntry) {
        for event in &entry.applied.events {
            if let Event::TaskExpunged { task } = event {
                self.expunged.insert(task.id.clone());
            }
        }
        for id in changed_tasks(entry) {
            match (before.tasks.get(&id), entry.after.tasks.get(&id)) {
                (Some(was), Some(is)) => {
                    if let Err(text) = check_transition(was, is, entry) {
                        self.fail(now, "I8", format!("at index {}: {id} {text}", entry.applied.index));
                    }
                }
                (Some(was), None) => {
                    self.gone.insert(id.clone());
                    let allowed = may_end(was, entry);
                    self.require(allowed, now, "I8", || {
                        format!("{id} ({:?}) ends without a report", was.condition)
                    });
                }
                (None, Some(_)) => {
                    let fresh = !self.gone.contains(&id);
                    self.require(fresh, now, "I14", || format!("{id} is back after its removal"));
                }
                (None, None) => drop(self.gone.insert(id)),
            }
        }
        let (was, is) = (before.tasks.len(), entry.after.tasks.len());
        let (placed, ended) = counts(entry);
        self.require(was + placed == is + ended, now, "I8", || {
            format!(
                "at index {}: {was} tasks, {placed} placed, {ended} ended, {is} left",
                entry.applied.index
            )
        });
    }

    /// I6: an instance has one run at a time, and an index at most a backup task beside it.
    fn check_instances(&mut self, now: Millis, entry: &ObservedEntry) {
        for event in &entry.applied.events {
            let Event::TaskPlaced { task } = event else { continue };
            let first = TaskId { incarnation: 0, ..task.id.clone() };
            let following = entry.after.tasks.range(first..).map(|(id, _)| id);
            let count = following.take_while(|id| id.instance == task.id.instance).count();
            let run = task.id.run().and_then(|run| entry.after.runs.get(run));
            let most = if run.is_some_and(|run| run.job.has_backup_tasks()) { 2 } else { 1 };
            self.require(count <= most, now, "I6", || {
                format!("{} is one of {count} runs of an instance", task.id)
            });
        }
    }

    fn check_unique(&mut self, now: Millis, entry: &ObservedEntry) {
        for event in &entry.applied.events {
            let Event::TaskPlaced { task } = event else { continue };
            let unique = task.app.constraints.iter().any(|rule| rule.operator == Operator::Unique);
            let Some(app) = task.id.app() else { continue };
            if !unique || !entry.after.tasks.contains_key(&task.id) {
                continue;
            }
            let on_agent = entry
                .after
                .tasks_of(app)
                .filter(|other| other.agent == task.agent && !other.is_outdated(&task.app));
            let count = on_agent.count();
            self.require(count <= 1, now, "I7", || {
                format!("{} is UNIQUE and {count} are on {}", task.id, task.agent)
            });
        }
    }
}

/// Returns the tasks that an entry changed.
fn changed_tasks(entry: &ObservedEntry) -> BTreeSet<TaskId> {
    let mut changed = BTreeSet::new();
    for event in &entry.applied.events {
        match event {
            Event::TaskPlaced { task }
            | Event::TaskStartable { task }
            | Event::TaskKill { task, .. }
            | Event::TaskChanged { task, .. }
            | Event::TaskHealth { task, .. }
            | Event::TaskEnded { task, .. }
            | Event::TaskExpunged { task } => drop(changed.insert(task.id.clone())),
            _ => {}
        }
    }
    changed
}

fn counts(entry: &ObservedEntry) -> (usize, usize) {
    let placed = entry.applied.events.iter().filter(|event| matches!(event, Event::TaskPlaced { .. }));
    let is_end = |event: &&Event| matches!(event, Event::TaskEnded { .. } | Event::TaskExpunged { .. });
    (placed.count(), entry.applied.events.iter().filter(is_end).count())
}

fn reported_by(entry: &ObservedEntry, agent: &AgentId) -> bool {
    entry.batch.commands.iter().any(|command| match command {
        Command::Report { agent: reporter, .. } => reporter == agent,
        _ => false,
    })
}

fn lost(entry: &ObservedEntry, agent: &AgentId) -> bool {
    entry.batch.commands.iter().any(|command| matches!(command, Command::MarkAgentLost { id } if id == agent))
}

/// Returns whether a task may leave the state: its own agent reported its end, or it was unreachable and
/// expunged, or its agent was never told to start it, or has not confirmed it and is silent or without a disk that answers.
fn may_end(was: &Task, entry: &ObservedEntry) -> bool {
    let is_concluded = |event: &Event| match event {
        Event::TaskExpunged { task } => task.id == was.id && task.is_unreachable(),
        Event::TaskKill { task, reason: KillReason::Unconfirmed } => {
            task.id == was.id && was.condition == Condition::Provisioned
        }
        _ => false,
    };
    was.waits_to_start || reported_by(entry, &was.agent) || entry.applied.events.iter().any(is_concluded)
}

fn goal_rank(goal: Goal) -> u8 {
    match goal {
        Goal::Running => 0,
        Goal::Restarting => 1,
        Goal::Decommissioned => 2,
    }
}

fn check_transition(was: &Task, is: &Task, entry: &ObservedEntry) -> Result<(), String> {
    let step = format!("goes from {:?} to {:?}", was.condition, is.condition);
    let same = was.agent == is.agent
        && was.host_ports == is.host_ports
        && was.devices == is.devices
        && was.app.version == is.app.version;
    if !same {
        return Err("has another agent, port, device or definition".to_owned());
    }
    if goal_rank(is.goal) < goal_rank(was.goal) || is.seq < was.seq {
        return Err(format!("goes back: {:?} {} to {:?} {}", was.goal, was.seq, is.goal, is.seq));
    }
    let reported = was.seq != is.seq || was.health != is.health || was.started_at != is.started_at;
    if reported && !reported_by(entry, &was.agent) {
        return Err("has changed without a report of its agent".to_owned());
    }
    let allowed = match (was.condition, is.condition) {
        (from, to) if from == to => true,
        (_, Condition::Unreachable) => lost(entry, &was.agent),
        (Condition::Unreachable, Condition::UnreachableInactive) => true,
        (_, Condition::UnreachableInactive) => lost(entry, &was.agent),
        (Condition::Unreachable | Condition::UnreachableInactive, _) => reported_by(entry, &was.agent),
        (Condition::Running, Condition::Starting) if is.app.restart_in_place => {
            is.restarts().is_some() && reported_by(entry, &was.agent)
        }
        (from, Condition::Killing) => from < Condition::Killing,
        (from, to) => from < to && reported_by(entry, &was.agent),
    };
    if allowed { Ok(()) } else { Err(step) }
}
