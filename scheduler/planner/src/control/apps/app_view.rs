//! One app as one pass of the control loop sees it: its definition, its tasks, and whether the loop or a
//! deployment decides about them. Settled tasks are only counted, so that the cost grows with the unsettled
//! ones; they are read only to choose among all tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use spec::app::App;
use state::agent_condition::{AgentConditions, NO_CONDITIONS};
use state::feasibility::exceeds_agents;
use state::{ActionKind, AppEntry, AppPhase, Deployment, LaunchDelay, State, Task};

use super::successors::AppSuccessors;
use crate::bad_releases::Ruling;
use crate::control::ControlSettings;
use crate::control::tasks::place_tasks::ReturnedAgents;
use crate::control::traffic::ingress_backends::IngressBackends;
use crate::control::traffic::kill_delay::CachedNames;

/// One app, as one pass of the control loop sees it.
pub struct AppView<'a> {
    pub state: &'a State,
    pub id: &'a AppId,
    pub entry: Option<&'a Arc<AppEntry>>,
    /// Tasks that have to be examined one by one, in order of their ids.
    pub unsettled: Vec<&'a Arc<Task>>,
    /// The number of all other tasks.
    pub settled: SettledCounts,
    /// The definition of the app; `None` if the app is removed, so that all its tasks are ended.
    pub app: Option<&'a Arc<App>>,
    pub phase: AppPhase<'a>,
    /// The deployment that holds the app's lock, if its running step has an action for the app.
    pub deployment: Option<&'a Arc<Deployment>>,
    pub now: Timestamp,
    pub clock_jumps: ClockJumps,
    /// When this leader began.
    pub term_began: Timestamp,
    /// What the leader knows of agents that do not answer, or that take no new tasks.
    pub conditions: &'a AgentConditions,
    /// The backends that ingresses use.
    pub ingress: Option<&'a IngressBackends>,
    /// What visitors have decided about the new tasks.
    pub ruling: Option<&'a Ruling>,
    /// For how long clients may have cached the tasks that have left the names of the app, if that is known.
    pub cached_names: Option<CachedNames>,
    /// The agents that are back while others still look for the leader.
    pub returned: Option<&'a ReturnedAgents<'a>>,
    /// The successors that old tasks of the app wait for, or have waited for.
    pub successors: Option<&'a AppSuccessors>,
    /// Whether new tasks of the app found no agent with enough free resources, and no resources were freed since. False while
    /// agents are away, because these may have free resources.
    pub found_no_resources: bool,
    /// The agents on which surplus tasks of the app have to free resources for a deployment that the app waits for.
    pub resources_wanted_on: Option<&'a BTreeSet<AgentId>>,
    pub settings: &'a ControlSettings,
}

/// A jump of the leader's clock, forward to `to`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockJump {
    pub to: Timestamp,
    pub millis: u64,
}

/// Number of jumps that the leader remembers. A wait during which its clock jumps more often ends too early.
const CLOCK_JUMPS_KEPT: usize = 8;

/// The last jumps of the leader's clock, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockJumps([ClockJump; CLOCK_JUMPS_KEPT]);

impl ClockJumps {
    /// Adds a jump, and forgets the oldest one.
    pub fn add(&mut self, jump: ClockJump) {
        self.0[0] = jump;
        self.0.rotate_left(1);
    }

    /// Returns a time of the state as the current clock would have shown it. Waits are measured from there, so
    /// that none ends because the clock was set forward.
    pub(in crate::control) fn on_current_clock(self, at: Timestamp) -> Timestamp {
        self.0.into_iter().fold(at, |at, jump| {
            // The leader notices a jump up to some seconds later. What has happened meanwhile has a time of the clock after the
            // jump.
            let is_before_jump = at.millis() <= jump.to.millis().saturating_sub(jump.millis);
            if is_before_jump { at.plus_millis(jump.millis) } else { at }
        })
    }
}

/// Counts of the settled tasks ([`Task::is_settled`]): they run as wanted, and nothing is awaited of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SettledCounts {
    /// Number of settled tasks.
    pub count: usize,
    /// Number of settled tasks that are outdated.
    pub outdated: usize,
}

impl<'a> AppView<'a> {
    pub fn of(state: &'a State, id: &'a AppId, now: Timestamp, settings: &'a ControlSettings) -> Self {
        let (entry, phase) = (state.apps.get(id), state.phase(id));
        let app = entry.filter(|entry| !entry.is_removed).map(|entry| &entry.app);
        let deployment = match phase {
            AppPhase::Changing(_, deployment) => Some(deployment),
            _ => None,
        };
        let settled = entry.map_or_else(SettledCounts::default, |entry| SettledCounts {
            count: entry.task_summary.settled as usize,
            outdated: entry.task_summary.settled_outdated as usize,
        });
        let unsettled = state.unsettled_tasks(id);
        Self {
            state,
            id,
            entry,
            unsettled,
            settled,
            app,
            phase,
            deployment,
            now,
            clock_jumps: ClockJumps::default(),
            term_began: Timestamp::default(),
            conditions: &NO_CONDITIONS,
            ingress: None,
            ruling: None,
            cached_names: None,
            returned: None,
            successors: None,
            found_no_resources: false,
            resources_wanted_on: None,
            settings,
        }
    }

    /// Returns a view of these tasks of a run, as if they were tasks of an app. `id` is the one in their definition.
    pub(in crate::control) fn of_run(
        state: &'a State,
        id: &'a AppId,
        tasks: Vec<&'a Arc<Task>>,
        now: Timestamp,
        settings: &'a ControlSettings,
    ) -> Self {
        Self {
            state,
            id,
            entry: None,
            unsettled: tasks,
            settled: SettledCounts::default(),
            app: None,
            phase: AppPhase::Maintained,
            deployment: None,
            now,
            clock_jumps: ClockJumps::default(),
            term_began: Timestamp::default(),
            conditions: &NO_CONDITIONS,
            ingress: None,
            ruling: None,
            cached_names: None,
            returned: None,
            successors: None,
            found_no_resources: false,
            resources_wanted_on: None,
            settings,
        }
    }

    /// Whether all tasks of the app have to end.
    pub(in crate::control) fn is_ending(&self) -> bool {
        self.app.is_none() || matches!(self.phase, AppPhase::Changing(ActionKind::StopApplication, _))
    }

    /// Returns the definition from which tasks are started now, if that runs on every agent.
    pub(in crate::control) fn per_agent_definition(&self) -> Option<&'a Arc<App>> {
        self.entry.filter(|_| !self.is_ending())?.per_agent_definition(self.phase)
    }

    /// Whether the agent of a task does not answer. What it has last reported says nothing of now: the task may have ended with
    /// its machine.
    pub(in crate::control) fn is_silent(&self, task: &Task) -> bool {
        self.conditions.get(&task.agent).is_some_and(|condition| condition.is_silent_or_disconnected())
    }

    /// Whether the agent of a task answers and can end the task now. Otherwise a kill would only take the task out of DNS.
    pub(in crate::control) fn can_end(&self, task: &Task) -> bool {
        let condition = self.conditions.get(&task.agent);
        condition.is_none_or(|it| !it.is_silent_or_disconnected() && !it.cannot_end(task))
    }

    /// Returns a time of the state as the current clock would have shown it.
    pub(in crate::control) fn on_current_clock(&self, at: Timestamp) -> Timestamp {
        self.clock_jumps.on_current_clock(at)
    }

    /// Returns [`Task::watched_until`] as the current clock would show it.
    pub(in crate::control) fn watched_until(&self, task: &Task) -> Option<Timestamp> {
        let (since, until) = (task.watched_since?, task.watched_until()?);
        Some(self.on_current_clock(since).plus_millis(until.millis_since(since)))
    }

    /// Returns [`LaunchDelay::until`] as the current clock would show it.
    pub(in crate::control) fn delayed_until(&self, delay: LaunchDelay) -> Timestamp {
        self.on_current_clock(delay.since).plus_millis(delay.millis)
    }

    /// Whether new tasks of the app may find free resources only when old ones have ended.
    pub(in crate::control) fn lacks_resources(&self, app: &App) -> bool {
        let agents = self.state.agents.values().map(|agent| &*agent.info);
        self.found_no_resources && !exceeds_agents(app, agents)
    }

    /// Returns the number of tasks that `apply` would accept now.
    pub(in crate::control) fn max_placements(&self) -> u32 {
        self.entry.map_or(0, |entry| self.state.allowed_placements(entry).count)
    }

    /// Returns how many instances of the current definition should have a task: those that have not finished.
    pub(in crate::control) fn unfinished_instances(&self, app: &App) -> u32 {
        self.entry.map_or(app.instances, |entry| entry.unfinished_instances())
    }

    /// Whether the step of a deployment cannot be complete because of `restart`: tasks have yet to succeed, or one has failed for
    /// good and stopped it.
    pub(in crate::control) fn awaits_exits(&self, deployment: &Deployment) -> bool {
        self.entry.is_some_and(|entry| {
            entry.awaits_completion() || deployment.is_stopped() && entry.finished().failed > 0
        })
    }

    /// Returns the number of settled tasks that are up to date.
    pub(in crate::control) fn settled_current(&self) -> usize {
        self.settled.count - self.settled.outdated
    }

    /// Returns all tasks in order of their ids. This reads the settled ones too.
    pub(in crate::control) fn all_tasks(&self) -> Vec<&'a Arc<Task>> {
        if self.settled.count == 0 { self.unsettled.clone() } else { self.state.tasks_of(self.id).collect() }
    }
}
