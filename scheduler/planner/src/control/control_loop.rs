//! Runs the control loop for one leadership term: determines when to decide, and what to propose. Pure:
//! applied entries, outcomes of proposals and the time are passed in. `control_driver` drives it in
//! production, the simulator on its own clock.

use std::sync::Arc;
use std::time::Duration;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use imbl::OrdMap;
use spec::wire::{StreamError, Usage};
use state::agent_condition::AgentConditions;
use state::{AppliedEntry, Command, Event, State};

use super::actions::order_kills;
use super::{
    ClockJump, ControlSettings, IngressBackends, LeaderMemory, PrePullRequest, apps::successors, reconcile,
    split_command,
};
use crate::bad_releases::{IngressReports, VisitorTrials};
use crate::placement::{QueueReport, RunReasons};
use crate::queue::QueueView;

/// Maximum time between two decisions. It bounds the delay if a wake-up is lost.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// The same while a release is on trial, since the reports of ingresses wake nobody.
const TRIAL_PAUSE: Duration = Duration::from_millis(250);
/// Pause after a command that could not be proposed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What the caller has to do after a decision.
#[derive(Clone, Debug, PartialEq)]
pub enum NextAction {
    /// Propose these commands, and pass each outcome to [`ControlLoop::on_outcome`].
    Propose(Vec<Command>),
    /// Decide again after this time, or as soon as an entry is applied.
    Wait(Duration),
}

/// The control loop of one leadership term.
#[derive(Debug)]
pub struct ControlLoop {
    settings: ControlSettings,
    memory: LeaderMemory,
    /// Number of proposed commands without an outcome.
    awaited_outcomes: usize,
    /// Whether one of the proposed commands failed.
    has_failed: bool,
    /// Whether an agent has got more room for best-effort runs since the last decision.
    has_more_room: bool,
    /// Whether the time was set back since the last decision, so that the times in `memory` are in the future.
    is_set_back: bool,
}

impl ControlLoop {
    /// Begins a term, with every app marked dirty.
    pub fn new(state: &State, settings: ControlSettings) -> Self {
        let mut memory = LeaderMemory::default();
        memory.mark_all_dirty(state);
        Self {
            settings,
            memory,
            awaited_outcomes: 0,
            has_failed: false,
            has_more_room: false,
            is_set_back: false,
        }
    }

    /// Marks the apps that an applied entry has changed as dirty.
    pub fn on_applied(&mut self, applied: &AppliedEntry) {
        self.is_set_back |= applied.events.iter().any(|event| matches!(event, Event::TimeSetBack));
        self.memory.on_applied(applied);
    }

    /// Marks every app dirty, because applied entries were missed.
    pub fn on_missed(&mut self, state: &State) {
        self.memory.mark_all_dirty(state);
    }

    /// Sets what keeps new tasks away from agents until the next call. Returns whether it has changed.
    pub fn on_conditions(&mut self, conditions: &Arc<AgentConditions>) -> bool {
        self.memory.set_conditions(conditions)
    }

    /// Sets the backends that ingresses use until the next call.
    pub fn on_ingress_backends(&mut self, backends: Arc<IngressBackends>) {
        self.memory.ingress = backends;
    }

    /// Counts what visitors have got since the last call.
    pub fn on_ingress_reports(&mut self, state: &State, reports: &IngressReports, now: Timestamp) {
        self.memory.on_ingress_reports(state, reports, now);
    }

    /// Returns what this leader knows of visitors.
    pub fn visitors(&mut self) -> &mut VisitorTrials {
        &mut self.memory.visitors
    }

    /// Records for how long clients may have cached the tasks that have left the names of apps.
    pub fn on_cached_names(&mut self, state: &State, found: Vec<(AppId, super::CachedNames)>) {
        self.memory.set_cached_names(state, found);
    }

    /// Whether a best-effort run waits. Otherwise measurements make no difference.
    pub fn wants_usage(&self) -> bool {
        self.memory.waiting.has_waiting_best_effort()
    }

    /// Records what an agent has measured of its tasks. Returns whether it has more room for best-effort runs now, so that a
    /// decision is due.
    pub fn on_usage(&mut self, state: &State, agent: &AgentId, usage: &Usage, now: Timestamp) -> bool {
        let has_grown = self.memory.index.reclamation.on_usage(state, agent, usage, now);
        self.has_more_room |= has_grown;
        has_grown
    }

    /// Records by how many milliseconds the clock has jumped forward to `now`: no time has passed meanwhile. At the beginning of a
    /// term that is the time by which it is ahead of the clock of the last leader.
    pub fn on_clock_jump(&mut self, now: Timestamp, millis: u64) {
        if millis > 0 {
            self.memory.clock_jumps.add(ClockJump { to: now, millis });
        }
    }

    /// Whether to decide after an applied entry: not while outcomes are awaited, nor in the pause after a
    /// failure. `control_driver` waits for both before it decides, so it does not ask.
    pub fn is_ready(&self) -> bool {
        self.awaited_outcomes == 0 && !self.has_failed
    }

    /// Decides what to do next. Must be called when all outcomes of the last decision are known and applied.
    pub fn decide(&mut self, state: &State, now: Timestamp, seed: u64) -> NextAction {
        if std::mem::take(&mut self.is_set_back) {
            let before = std::mem::take(&mut self.memory);
            (self.memory.conditions, self.memory.ingress) = (before.conditions, before.ingress);
            self.memory.mark_all_dirty(state);
        }
        if std::mem::take(&mut self.has_failed) {
            self.memory.mark_all_dirty(state);
        }
        if std::mem::take(&mut self.has_more_room) {
            self.memory.waiting.retry_best_effort(now);
        }
        let mut result = reconcile(state, &mut self.memory, now, seed, &self.settings);
        if result.commands.is_empty() {
            let pause = result.next_due.map_or(IDLE_MAX, |due| Duration::from_millis(due.millis_since(now)));
            let pause_max =
                if self.memory.visitors.awaits_reports(state, now) { TRIAL_PAUSE } else { IDLE_MAX };
            return NextAction::Wait(pause.min(pause_max));
        }
        result.commands.iter_mut().for_each(|command| order_kills(state, command));
        let commands: Vec<Command> = result.commands.into_iter().flat_map(split_command).collect();
        self.awaited_outcomes = commands.len();
        NextAction::Propose(commands)
    }

    /// Records that a proposed command has an outcome (`is_taken`, also if `apply` has refused it), or that its outcome is not
    /// known. After the last command, returns the pause before the next decision.
    pub fn on_outcome(&mut self, is_taken: bool) -> Option<Duration> {
        self.awaited_outcomes = self.awaited_outcomes.saturating_sub(1);
        self.has_failed |= !is_taken;
        (self.awaited_outcomes == 0).then_some(if self.has_failed { RETRY_PAUSE } else { Duration::ZERO })
    }

    /// Takes the requests to agents for pre-pulls. Each answer goes to [`Self::on_pre_pull_answer`].
    pub fn take_pre_pulls(&mut self) -> Vec<PrePullRequest> {
        self.memory.successors.take_requests()
    }

    /// Records the answer of an agent to a request for a pre-pull.
    pub fn on_pre_pull_answer(&mut self, request: &PrePullRequest, answer: Result<(), StreamError>) {
        successors::on_answer(&mut self.memory, request, answer);
    }

    /// Returns the queue reports: the reasons why tasks wait, by app.
    pub fn queue_reports(&self) -> OrdMap<AppId, Arc<QueueReport>> {
        self.memory.queue_reports()
    }

    /// Returns the apps and runs that wait for a place.
    pub fn queue_view(&self) -> QueueView {
        self.memory.waiting.view()
    }

    /// Returns why runs wait for an agent.
    pub fn waiting_runs(&self) -> RunReasons {
        self.memory.runs.waiting()
    }
}

#[cfg(test)]
mod tests {
    use base::ids::AgentId;
    use serde_json::json;
    use state::CommandEntry;
    use state::agent_condition::AgentCondition;
    use state::testing::fixture;

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_000_000);

    #[test]
    fn the_control_loop_decides_awaits_outcomes_and_settles() {
        let mut state = fixture::cluster(&[("a", "")]);
        fixture::add_app(&mut state, fixture::app("/web", json!({"instances": 2})));
        let mut control = ControlLoop::new(&state, ControlSettings::default());
        assert!(control.is_ready());
        let NextAction::Propose(commands) = control.decide(&state, NOW, 1) else { panic!("nothing to do") };
        assert!(
            matches!(&commands[..], [Command::Place(placements)] if placements.len() == 2),
            "{commands:?}"
        );
        assert!(!control.is_ready());
        // After a failed proposal every app is examined again, after a pause.
        assert_eq!(control.on_outcome(false), Some(RETRY_PAUSE));
        assert!(!control.is_ready());
        let NextAction::Propose(again) = control.decide(&state, NOW, 1) else { panic!("it was forgotten") };
        assert_eq!(again, commands);
        let (_, applied) = state.apply(1, CommandEntry { at: NOW, seed: 1, commands });
        control.on_applied(&applied);
        assert_eq!((control.on_outcome(true), control.is_ready()), (Some(Duration::ZERO), true));
        let NextAction::Wait(pause) = control.decide(&state, NOW, 1) else { panic!("it is placed") };
        assert!(pause <= IDLE_MAX);
    }

    #[test]
    fn tasks_are_placed_when_a_silent_agent_sends_messages_again() {
        let mut state = fixture::cluster(&[("a", "")]);
        fixture::add_app(&mut state, fixture::app("/web", json!({})));
        let mut control = ControlLoop::new(&state, ControlSettings::default());
        let silent = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
        let silent = Arc::new([(AgentId::new("a"), silent.into())].into());
        assert!(control.on_conditions(&silent));
        assert!(matches!(control.decide(&state, NOW, 1), NextAction::Wait(_)));
        assert!(control.on_conditions(&Arc::default()) && !control.on_conditions(&Arc::default()));
        let NextAction::Propose(commands) = control.decide(&state, NOW.plus_millis(1_000), 1) else {
            panic!("nothing to do")
        };
        assert!(matches!(&commands[..], [Command::Place(_)]), "{commands:?}");
    }

    /// A large plan is split into several commands. `apply` admits a task only where the app has the fewest.
    #[test]
    fn a_split_plan_places_all_tasks_of_an_app_with_group_by() {
        let racks = [("a", "rack=r1"), ("b", "rack=r1"), ("c", "rack=r2"), ("d", "rack=r2")];
        let mut state = fixture::cluster(&racks);
        let fields = json!({"cpus": 0, "mem": 0, "instances": 1_202, "constraints": [["rack", "GROUP_BY"]]});
        let app = fixture::add_app(&mut state, fixture::app("/web", fields));
        for agent in ["a", "c"] {
            fixture::add_task(&mut state, &app, &AgentId::new(agent), &[]);
        }
        let mut control = ControlLoop::new(&state, ControlSettings::default());
        let NextAction::Propose(commands) = control.decide(&state, NOW, 1) else { panic!("nothing to do") };
        assert_eq!(commands.len(), 2);
        state.apply(1, CommandEntry { at: NOW, seed: 1, commands });
        assert_eq!(state.tasks.len(), 1_202);
    }

    #[test]
    fn the_next_decision_waits_for_all_outcomes() {
        let mut control = ControlLoop::new(&State::default(), ControlSettings::default());
        control.awaited_outcomes = 3;
        let pauses: Vec<_> = [true, false, true].map(|is_taken| control.on_outcome(is_taken)).into();
        assert_eq!(pauses, [None, None, Some(RETRY_PAUSE)]);
    }
}
