//! Computes the room for best-effort runs: what is free on an agent, and the CPU and memory that services have reserved there
//! and do not use. Pure.
//!
//! A task without a measurement that can be trusted counts with its whole reservation. An estimate that is too high all the same
//! costs only best-effort work: that has the lowest CPU weight, and its agent evicts it when memory is short.

use std::collections::BTreeMap;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use imbl::OrdSet;
use spec::primitives::resources::Resources;
use spec::wire::{ResourceUsage, Usage};
use state::{Agent, Event, EvictionCause, State, Task};

/// Percentage of its reservation that a service keeps beyond what it uses.
const MARGIN_PERCENT: u64 = 15;
/// Time from its start in which the use of a task says nothing yet. Its first measurement has no CPU time.
const WARM_UP_MILLIS: u64 = 10_000;
/// Time for which a measurement counts: six of the default intervals.
const MEASUREMENT_MILLIS: u64 = 30_000;
/// Time for which an agent has no room after it has evicted a task. Its machine may lack memory that no task accounts for, and an
/// eviction has no backoff.
const PAUSE_MILLIS: u64 = 30_000;

/// What the leader knows of the unused reservations on each agent.
#[derive(Clone, Debug, Default)]
pub struct Reclamation {
    agents: BTreeMap<AgentId, UnusedReservations>,
    /// The task that its agent has just evicted. Only the event of its end names the agent.
    evicted: Option<TaskId>,
}

/// What the services on one agent left unused when they were last measured.
#[derive(Clone, Debug, Default)]
struct UnusedReservations {
    /// Time of the measurement, by the agent's clock.
    at: Timestamp,
    by_task: Vec<(TaskId, Resources)>,
    /// The sum of `by_task`, with the tasks that the agent had when it was computed.
    sum: Option<(OrdSet<TaskId>, Resources)>,
    paused_until: Timestamp,
    /// The room that was last computed.
    room: Resources,
}

impl Reclamation {
    /// Records a measurement of an agent. Returns whether its room has grown since that was last asked for.
    pub fn on_usage(&mut self, state: &State, agent: &AgentId, usage: &Usage, now: Timestamp) -> bool {
        let Some(agent) = state.agents.get(agent) else { return false };
        let of_task = |(id, used): &(TaskId, ResourceUsage)| {
            Some((id.clone(), unused(state.tasks.get(id)?, used, usage.at)?))
        };
        let known = self.agents.entry(agent.id.clone()).or_default();
        (known.at, known.sum) = (usage.at, None);
        known.by_task = usage.tasks.iter().filter_map(of_task).collect();
        let before = known.room;
        !self.room(agent, now).fits(&before)
    }

    /// Pauses an agent that has evicted a task, and drops one that is forgotten.
    pub fn on_event(&mut self, event: &Event, at: Timestamp) {
        match event {
            Event::Evicted { eviction } if eviction.cause == EvictionCause::MemoryPressure => {
                self.evicted = Some(eviction.task.clone());
            }
            Event::TaskEnded { task, .. } if self.evicted.as_ref() == Some(&task.id) => {
                self.agents.entry(task.agent.clone()).or_default().paused_until =
                    at.plus_millis(PAUSE_MILLIS);
            }
            Event::AgentForgotten { id } => drop(self.agents.remove(id)),
            _ => {}
        }
    }

    /// Returns what further best-effort tasks may have on an agent.
    pub fn room(&mut self, agent: &Agent, now: Timestamp) -> Resources {
        let beside = |kept: &Resources| agent.info.capacity.minus(kept).minus(&agent.best_effort);
        let Some(known) = self.agents.get_mut(&agent.id) else { return beside(&agent.reserved) };
        // The agent's clock may be ahead.
        let is_fresh = now.millis().abs_diff(known.at.millis()) <= MEASUREMENT_MILLIS;
        known.room = match is_fresh {
            _ if now < known.paused_until => Resources::default(),
            true => beside(&agent.reserved.minus(&known.sum_on(agent))),
            false => beside(&agent.reserved),
        };
        known.room
    }
}

impl UnusedReservations {
    /// Returns what those of the measured tasks leave unused that are still on the agent.
    fn sum_on(&mut self, agent: &Agent) -> Resources {
        self.sum.take_if(|(tasks, _)| !tasks.ptr_eq(&agent.tasks));
        let compute = || {
            let present = self.by_task.iter().filter(|(task, _)| agent.tasks.contains(task));
            (agent.tasks.clone(), present.fold(Resources::default(), |sum, (_, unused)| sum.plus(unused)))
        };
        self.sum.get_or_insert_with(compute).1
    }
}

/// Returns what a task leaves unused beyond its margin, if it is of a service and has run for long enough at the time `at`.
fn unused(task: &Task, used: &ResourceUsage, at: Timestamp) -> Option<Resources> {
    if task.id.app().is_none() || at.millis_since(task.started_at?) < WARM_UP_MILLIS {
        return None;
    }
    let left = |reserved: u64, used: u64| {
        let margin = reserved.saturating_mul(MARGIN_PERCENT).div_ceil(100);
        reserved.saturating_sub(used).saturating_sub(margin)
    };
    let reserved = task.app.resources();
    Some(Resources {
        cpus_milli: left(reserved.cpus_milli, used.cpus_milli),
        mem_mib: left(reserved.mem_mib, used.mem_bytes.div_ceil(1 << 20)),
        ..Resources::default()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use spec::wire::TaskState;
    use state::Eviction;
    use state::testing::fixture::{add_app, add_task, app, cluster};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(100_000);

    /// An agent of 4 CPUs and 1000 MiB, with a service that reserves 2 CPUs and 800 MiB.
    struct Measured {
        state: State,
        agent: AgentId,
        task: TaskId,
        reclamation: Reclamation,
    }

    impl Measured {
        fn new() -> Self {
            let (mut state, agent) = (cluster(&[("a", "")]), AgentId::new("a"));
            let web = add_app(&mut state, app("/web", json!({"cpus": 2, "mem": 800})));
            let task = add_task(&mut state, &web, &agent, &[]);
            Self { state, agent, task, reclamation: Reclamation::default() }
        }

        fn measure(&mut self, cpus_milli: u64, mem_mib: u64, at: Timestamp) -> bool {
            let tasks = vec![(self.task.clone(), ResourceUsage { cpus_milli, mem_bytes: mem_mib << 20 })];
            self.reclamation.on_usage(&self.state, &self.agent, &Usage { at, tasks, ..Usage::default() }, at)
        }

        fn room(&mut self, now: Timestamp) -> (u64, u64) {
            let room = self.reclamation.room(&self.state.agents[&self.agent], now);
            (room.cpus_milli, room.mem_mib)
        }
    }

    #[test]
    fn a_service_keeps_what_it_uses_and_a_margin_but_no_more_than_its_reservation() {
        let mut test = Measured::new();
        assert_eq!(test.room(NOW), (2000, 200));
        assert!(test.measure(800, 320, NOW));
        assert_eq!(test.room(NOW), (2900, 560));
        assert!(!test.measure(800, 320, NOW), "the room has not grown");
        assert!(!test.measure(3500, 790, NOW));
        assert_eq!(test.room(NOW), (2000, 200));
    }

    #[test]
    fn new_tasks_and_stale_measurements_count_with_the_whole_reservation() {
        let mut test = Measured::new();
        let early = Timestamp::from_millis(WARM_UP_MILLIS);
        test.measure(0, 0, early);
        assert_eq!(test.room(NOW.min(early.plus_millis(MEASUREMENT_MILLIS))), (2000, 200));
        test.measure(0, 0, NOW);
        assert_eq!(test.room(NOW.plus_millis(MEASUREMENT_MILLIS)), (3700, 880));
        assert_eq!(test.room(NOW.plus_millis(MEASUREMENT_MILLIS + 1)), (2000, 200));
        assert_eq!(test.room(early), (2000, 200), "the agent's clock is ahead");
    }

    #[test]
    fn the_measurement_of_an_ended_task_does_not_count_for_its_successor() {
        let mut test = Measured::new();
        test.measure(0, 0, NOW);
        let mut agent = Agent::clone(&test.state.agents[&test.agent]);
        agent.tasks = OrdSet::unit(TaskId { incarnation: 2, ..test.task.clone() });
        assert_eq!(test.reclamation.room(&agent, NOW).mem_mib, 200);
    }

    #[test]
    fn an_agent_that_has_evicted_a_task_has_no_room_for_a_while() {
        let mut test = Measured::new();
        let eviction =
            Eviction { task: test.task.clone(), at: NOW, cause: EvictionCause::MemoryPressure, by: None };
        let task = test.state.tasks[&test.task].clone();
        let ended = Event::TaskEnded { task, state: TaskState::Killed, message: String::new(), at: NOW };
        test.reclamation.on_event(&ended, NOW);
        assert_eq!(test.room(NOW), (2000, 200), "other ends do not count");
        for event in [Event::Evicted { eviction: Arc::new(eviction) }, ended] {
            test.reclamation.on_event(&event, NOW);
        }
        assert!(!test.measure(0, 0, NOW));
        assert_eq!(test.room(NOW), (0, 0));
        assert!(test.measure(0, 0, NOW.plus_millis(PAUSE_MILLIS)));
    }
}
