//! The leader's side of leases (`stopAfterSeconds`): renews them, and finds the tasks of runs and of apps with `failover` whose leases
//! are over. Pure.
//!
//! No task is replaced while it runs, because the agent stops counting before the leader does:
//!
//! 1. An agent counts from the time at which it *sent* a message that a leader has answered. The leader counts from the time at
//!    which it *received* the agent's last message, which is later, whatever the network does.
//! 2. The agent sends SIGKILL after the lease and the grace period. Its standby process and its next run count from a time on the
//!    disk, which is never later. The leader also waits for the runtime, and for the difference of the clocks' rates
//!    ([`App::lease_over_millis`](spec::app::App::lease_over_millis)).
//! 3. A new leader does not know what the one before has answered, so it counts from [`LEADER_OVERLAP_MILLIS`] after its election
//!    at the earliest. A leader steps down within 2 s without a majority or a disk. One that was suspended has not been able to, so
//!    it renews nothing until it has had that time ([`LeaseRenewal`]).
//! 4. A task that the agent has not confirmed would start when the agent is back, with a new lease. So it is killed first, and
//!    expires only when that is in the state.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use base::ids::{AgentId, TaskId};
use spec::app::UnreachableStrategy;
use spec::wire::{LEADER_OVERLAP_MILLIS, MasterMessage};
use state::{Agent, Command, KillReason, State};

/// Time between two ticks of a session from which on the master may have been suspended.
const SUSPENDED_AFTER: Duration = Duration::from_millis(1_500);
/// Time in which a master notices that it has lost its majority.
const STEP_DOWN_WITHIN: Duration = Duration::from_secs(2);
/// The shortest lease.
const LEASE_MIN: Duration = Duration::from_secs(UnreachableStrategy::STOP_AFTER_SECONDS_MIN as u64);

/// Answers the requests for renewal of one session.
#[derive(Debug)]
pub(super) struct LeaseRenewal {
    /// The time in the last request, unless that is answered.
    requested: Option<u64>,
    ticked_at: Instant,
    /// No request is answered before.
    renews_from: Instant,
}

impl LeaseRenewal {
    pub(super) fn new(now: Instant) -> Self {
        Self { requested: None, ticked_at: now, renews_from: now }
    }

    pub(super) fn on_request(&mut self, sent_millis: u64) {
        self.requested = Some(sent_millis);
    }

    pub(super) fn on_tick(&mut self, now: Instant) {
        if self.was_suspended(now) {
            self.renews_from = now + STEP_DOWN_WITHIN;
        }
        self.ticked_at = now;
    }

    fn was_suspended(&self, now: Instant) -> bool {
        now.duration_since(self.ticked_at) >= SUSPENDED_AFTER
    }

    /// Takes the answer to the last request. There is none if another master may have been leading for long.
    pub(super) fn take_answer(&mut self, now: Instant) -> Option<MasterMessage> {
        let sent_millis = self.requested.take()?;
        (now >= self.renews_from && !self.was_suspended(now))
            .then_some(MasterMessage::Renewed { sent_millis })
    }
}

/// When agents that have no session any more were last heard by this leader.
#[derive(Debug, Default)]
pub(super) struct LeaseExpiry(BTreeMap<AgentId, Duration>);

impl LeaseExpiry {
    /// Records the sessions that have ended, each with the time for which it has been silent at `now`.
    pub(super) fn observe(
        &mut self,
        state: &State,
        ended: &BTreeMap<AgentId, Duration>,
        connected: &BTreeSet<AgentId>,
        now: Duration,
    ) {
        for (agent, silence) in ended {
            let heard_at = self.0.entry(agent.clone()).or_default();
            *heard_at = now.saturating_sub(*silence).max(*heard_at);
        }
        self.0.retain(|agent, _| state.agents.contains_key(agent) && !connected.contains(agent));
    }

    /// Returns the commands for tasks whose leases are over, each with its agent. `disconnected` are the agents that have no
    /// session and are not lost, and `began` is not earlier than the election.
    pub(super) fn commands<'a>(
        &'a self,
        state: &State,
        disconnected: impl Iterator<Item = &'a AgentId>,
        began: Duration,
        now: Duration,
    ) -> Vec<(AgentId, Command)> {
        let mut commands = Vec::new();

        let earliest = began + Duration::from_millis(LEADER_OVERLAP_MILLIS);
        for id in disconnected.filter(|id| !self.0.contains_key(*id)).chain(self.0.keys()) {
            let silence = now.saturating_sub(self.0.get(id).map_or(earliest, |at| earliest.max(*at)));
            if let Some(agent) = state.agents.get(id).filter(|_| silence >= LEASE_MIN) {
                commands.extend(next_command(state, agent, silence).map(|command| (id.clone(), command)));
            }
        }
        commands
    }
}

/// Returns what has to be done about the tasks on an agent that has not been heard for this time.
fn next_command(state: &State, agent: &Agent, silence: Duration) -> Option<Command> {
    let (mut unconfirmed, mut ended) = (Vec::<TaskId>::new(), Vec::new());
    let is_hasty = mutants::is_enabled(mutants::Mutant::ShortLease);
    for task in
        state.tasks_on(&agent.id).filter(|task| task.id.run().is_some() || task.app.failover.is_some())
    {
        let over = if is_hasty { task.app.stop_after_millis() } else { task.app.lease_over_millis() };
        if over.is_some_and(|millis| silence >= Duration::from_millis(millis)) {
            let tasks = if task.is_unconfirmed() { &mut unconfirmed } else { &mut ended };
            tasks.push(task.id.clone());
        }
    }
    if !unconfirmed.is_empty() {
        return Some(Command::KillTasks { tasks: unconfirmed, wipe: false, reason: KillReason::Overdue });
    }
    (!ended.is_empty()).then_some(Command::ExpireLeases { tasks: ended })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spec::wire::{AgentInfo, TaskState};
    use state::testing::cluster::TestState;
    use state::testing::runs::newer_info;

    use super::*;

    /// Returns a run whose server is placed on an agent of this version, with a lease that is over after 17.1 s.
    fn placed(version: &str) -> (TestState, AgentId, TaskId) {
        let restart = json!({"policy": "ON_FAILURE", "stopAfterSeconds": 10});
        let (mut test, run) = TestState::with_gang(json!({ "restart": restart }));
        let mut places = test.places(&run);
        let (agent, other) = (places[0].agent.clone(), places[1].agent.clone());
        places[2].agent = other;
        let info = AgentInfo { version: version.to_owned(), ..newer_info() };
        test.run(Command::RegisterAgent { id: Some(agent.clone()), info });
        test.place_gang(&run, places);
        let task = test.state.runs[&run].task_id(0);
        (test, agent, task)
    }

    /// Returns the commands at `now` of a leader that began at 100 s, and has last heard the agent at `heard_at`.
    fn commands(test: &TestState, agent: &AgentId, heard_at: Option<u64>, now: u64) -> Vec<Command> {
        let (mut leases, at) = (LeaseExpiry::default(), Duration::from_millis);
        let ended = heard_at.map(|heard_at| (agent.clone(), at(now - heard_at))).into_iter().collect();
        leases.observe(&test.state, &ended, &BTreeSet::new(), at(now));
        let commands = leases.commands(&test.state, std::iter::once(agent), at(100_000), at(now));
        commands.into_iter().map(|(_, command)| command).collect()
    }

    #[test]
    fn a_lease_counts_from_the_last_message_and_not_before_the_last_leader_is_gone() {
        let (mut test, agent, task) = placed("0.4.0");
        test.report_state(&task, TaskState::Running);
        let expire = [Command::ExpireLeases { tasks: vec![task.clone()] }];
        for (heard_at, over_at) in [(Some(200_000), 217_100), (Some(101_000), 120_100), (None, 120_100)] {
            assert_eq!(commands(&test, &agent, heard_at, over_at - 1), []);
            assert_eq!(commands(&test, &agent, heard_at, over_at), expire);
        }
        test.run(expire[0].clone());
        assert_eq!(test.state.tasks_on(&agent).count(), 0, "no place is kept there");
    }

    #[test]
    fn an_unconfirmed_task_is_killed_before_it_expires() {
        let (mut test, agent, task) = placed("0.4.0");
        let kill = commands(&test, &agent, None, 200_000).remove(0);
        assert!(matches!(kill, Command::KillTasks { .. }), "{kill:?}");
        test.run(kill);
        assert!(!test.task(&task).keeps_running());
        assert_eq!(commands(&test, &agent, None, 200_000), [Command::ExpireLeases { tasks: vec![task] }]);
    }

    #[test]
    fn a_master_that_was_suspended_renews_nothing_until_it_would_have_stepped_down() {
        let began = Instant::now();
        let (mut renewal, at) = (LeaseRenewal::new(began), |millis| began + Duration::from_millis(millis));
        for (tick, now, renews) in [
            (500, 600, true),
            (1_000, 9_000, false),
            (9_001, 9_002, false),
            (10_000, 10_999, false),
            (11_000, 11_001, true),
        ] {
            renewal.on_tick(at(tick));
            renewal.on_request(7);
            let answer = renews.then_some(MasterMessage::Renewed { sent_millis: 7 });
            assert_eq!(renewal.take_answer(at(now)), answer, "{now}");
        }
    }
}
