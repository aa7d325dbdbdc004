//! Invariants of a full cluster. I27: no placement takes a group beyond its maximum. I28: work is evicted only for work that
//! may displace it, and only where that gains a place. Once the faults and all runs that have a place have ended, I29: nothing
//! waits for room that work of lower priority has, on machines or under a maximum, and I30: nothing waits that fits its quota and
//! the free machines.
//!
//! What groups hold and what fits is computed here from the tasks, without the sums of the state or the planner's search.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::{AgentId, GroupId, Owner, TaskId};
use spec::app::App;
use spec::primitives::resources::Resources;
use state::{
    Agent, Command, Condition, Event, EvictionCause, NO_MAXIMUM, Presence, Run, Scheduling, State, Task,
};

use super::Checks;
use crate::master::ObservedEntry;
use crate::queue::Millis;
use crate::tenants;

/// The least that an app or a run needs to get any further.
struct LeastDemand {
    /// The resources of its smallest task.
    each: Resources,
    /// Number of tasks that have to get their places together.
    count: u32,
}

impl LeastDemand {
    fn of_app(definition: &App) -> Self {
        // What the claim of its volumes reserves, an instance does not need again.
        let each =
            if definition.has_persistent_volumes() { Resources::default() } else { definition.resources() };
        Self { each, count: 1 }
    }

    fn of_run(state: &State, run: &Run) -> Self {
        let roles = (0..run.job.roles.len()).map(|role| run.job.role_definition(&run.info.id, role));
        let sizes = roles.map(|definition| Self::of_app(&definition).each);
        let smallest = sizes.reduce(|one, other| one.zip(&other, u64::min));
        Self {
            each: smallest.unwrap_or_else(|| run.job.definition(&run.info.id).resources()),
            count: match run.elastic_role() {
                Some(role) if run.is_choosing_size() => {
                    role.range.start().saturating_sub(state.elastic_places(run)).max(1)
                }
                _ if run.needs_all_places() => state.missing_instances(run),
                _ => 1,
            },
        }
    }

    fn of(state: &State, owner: &Owner) -> Option<Self> {
        match owner {
            Owner::App(app) => Some(Self::of_app(&state.allowed_placements(state.app(app)?).definition)),
            Owner::Run(run) => Some(Self::of_run(state, state.runs.get(&**run)?)),
        }
    }

    /// Whether the tasks fit into these rooms.
    fn fits(&self, rooms: impl Iterator<Item = Resources>) -> bool {
        let times = |room: Resources| {
            let left = std::iter::successors(Some(room), |left| Some(left.minus(&self.each)));
            left.take(self.count as usize).take_while(|left| self.each.fits(left)).count()
        };
        rooms.map(times).sum::<usize>() >= self.count as usize
    }

    /// Whether the maxima of all groups around their owner leave room for the tasks, once others are gone.
    fn is_under_maximum(&self, state: &State, owner: &Owner, is_gone: impl Fn(&Task) -> bool) -> bool {
        let mut around = state.quotas().iter().filter(|(group, _)| group.contains(&owner.path()));
        around.all(|(group, quota)| {
            self.fits([quota.allowed().minus(&held_without(state, group, &is_gone))].into_iter())
        })
    }
}

/// Returns what all tasks in a group hold, whatever their condition.
fn held_in(state: &State, group: &GroupId) -> Resources {
    held_without(state, group, |_| false)
}

fn held_without(state: &State, group: &GroupId, is_gone: impl Fn(&Task) -> bool) -> Resources {
    let tasks =
        state.tasks.values().filter(|task| group.contains(&task.id.instance.owner.path()) && !is_gone(task));
    tasks.fold(Resources::default(), |sum, task| sum.plus(&task.app.resources_with_volumes()))
}

/// Returns what is free on an agent without some of its tasks.
fn free_without(state: &State, agent: &Agent, is_gone: impl Fn(&Task) -> bool) -> Resources {
    let gone = state.tasks_on(&agent.id).filter(|task| !task.app.best_effort && is_gone(task));
    agent.info.capacity.minus(&gone.fold(agent.reserved, |left, task| left.minus(&task.app.resources())))
}

/// Returns the tasks that are evicted with this one: all those of its run, unless that is elastic.
fn evicted_with<'a>(state: &'a State, task: &'a Task) -> Vec<&'a Task> {
    match task.id.run().filter(|run| !state.runs[*run].job.is_elastic()) {
        Some(run) => state.tasks_of_run(run).map(|task| &**task).collect(),
        None => vec![task],
    }
}

impl Checks {
    /// Checks the groups that have got tasks (I27). One whose maximum was lowered may keep what it has.
    pub(super) fn check_maxima(&mut self, now: Millis, before: &State, entry: &ObservedEntry) {
        let (after, events) = (&entry.after, &entry.applied.events);
        if !events.iter().any(|event| matches!(event, Event::TaskPlaced { .. })) {
            return;
        }
        for (group, quota) in after.quotas() {
            // The tasks may have been placed before that change.
            if events.contains(&Event::QuotaChanged { group: group.clone() }) {
                continue;
            }
            let (held, maximum) = (held_in(after, group), quota.allowed());
            self.require(held.fits(&maximum.zip(&held_in(before, group), u64::max)), now, "I27", || {
                format!("at index {} {group} holds {held:?}, and may hold {:?}", after.index, quota.maximum)
            });
        }
    }

    /// Checks the evictions that a leader is about to propose (I28).
    pub(super) fn check_evictions(&mut self, now: Millis, state: &State, commands: &[Command]) {
        let mut victims: BTreeMap<&Owner, Vec<&Task>> = BTreeMap::new();
        for command in commands {
            let Command::Evict { tasks, by, cause } = command else { continue };
            for task in tasks.iter().filter_map(|task| state.tasks.get(task)) {
                self.require(may_displace(state, by, task, *cause), now, "I28", || {
                    format!("{} is evicted for {}, which has no right to ({cause:?})", task.id, by.path())
                });
                victims.entry(by).or_default().push(task);
            }
        }
        let gone = victims.values().flatten().flat_map(|task| evicted_with(state, task));
        let gone: BTreeSet<&TaskId> = gone.map(|task| &task.id).collect();
        let is_gone = |task: &Task| task.condition == Condition::Killing || gone.contains(&task.id);
        let room_on = |agent: &AgentId| free_without(state, &state.agents[agent], is_gone);
        for (by, tasks) in &victims {
            let can_start = |demand: &LeastDemand| {
                demand.is_under_maximum(state, by, is_gone) && demand.fits(state.agents.keys().map(room_on))
            };
            let Some(demand) = LeastDemand::of(state, by).filter(can_start) else {
                return self.fail(
                    now,
                    "I28",
                    format!("tasks are evicted for {}, which cannot start", by.path()),
                );
            };
            for task in tasks {
                let paths = [by.path(), task.id.instance.owner.path()];
                let shares_maximum = state.quotas().iter().any(|(group, quota)| {
                    quota.allowed() != NO_MAXIMUM && paths.iter().all(|path| group.contains(path))
                });
                let helps = shares_maximum
                    || evicted_with(state, task).iter().any(|one| demand.each.fits(&room_on(&one.agent)));
                self.require(helps, now, "I28", || {
                    format!("{} is evicted for {}, which does not fit in its place", task.id, by.path())
                });
            }
        }
    }
}

/// Whether work may evict a task for this cause.
fn may_displace(state: &State, by: &Owner, task: &Task, cause: EvictionCause) -> bool {
    let (own, other) = (state.priority_of_owner(by), state.priority_of(task));
    match cause {
        EvictionCause::Priority => other < own,
        EvictionCause::Guarantee => {
            let group = state.share_group_of(by);
            let is_below = state.share_of(&group).cpus_milli < state.guarantee_of(&group).cpus_milli;
            other <= own && is_below && state.share_group_of(&task.id.instance.owner) != group
        }
        EvictionCause::MemoryPressure => false,
    }
}

/// A condition that a full cluster does not meet yet.
pub struct UnmetSharing {
    /// The invariant that fails if it lasts.
    pub invariant: &'static str,
    /// Description of what was observed.
    pub text: String,
}

/// Returns why the work of the tenants is not at rest, or `None` if all of it that waits has to (I29, I30).
pub fn unmet_condition(state: &State) -> Option<UnmetSharing> {
    let is_finite = |task: &Task| task.id.run().is_some() || task.condition == Condition::Killing;
    if let Some(task) = state.tasks.values().find(|task| is_finite(task)) {
        return Some(UnmetSharing { invariant: "I13", text: format!("{} is {:?}", task.id, task.condition) });
    }
    let is_open = |agent: &Agent| {
        agent.presence == Presence::NotLost
            && agent.scheduling == Scheduling::Eligible
            && agent.info.role.is_empty()
    };
    let agents = || state.agents.values().filter(|agent| is_open(agent));
    waiting_owners(state).into_iter().find_map(|owner| {
        let demand = LeastDemand::of(state, &owner)?;
        if demand.is_under_maximum(state, &owner, |_| false)
            && demand.fits(agents().map(|agent| agent.free()))
        {
            let text = format!("{owner:?} waits, and fits its quota and the free machines");
            return Some(UnmetSharing { invariant: "I30", text });
        }
        let is_best_effort = matches!(&owner, Owner::Run(run) if state.runs[&**run].job.run.best_effort);
        let priority = state.priority_of_owner(&owner);
        let is_lower = |task: &Task| state.priority_of(task) < priority;
        let fits = demand.is_under_maximum(state, &owner, is_lower)
            && demand.fits(agents().map(|agent| free_without(state, agent, is_lower)));
        let text =
            format!("{owner:?} waits with priority {priority} for room that work of lower priority has");
        (fits && !is_best_effort).then_some(UnmetSharing { invariant: "I29", text })
    })
}

/// Returns the apps and runs of the tenants that wait for nothing but room, given that no run has a task.
fn waiting_owners(state: &State) -> Vec<Owner> {
    let apps = state.apps.values().filter(|entry| {
        let (id, instances) = (&entry.app.id, entry.app.instances as usize);
        let goes_on = state.deployment_of(id).is_none_or(|one| !one.is_stopped() && one.awaited().is_none());
        !entry.is_removed
            && goes_on
            && state.tasks_of(id).count() < instances
            && state.allowed_placements(entry).count > 0
    });
    let runs = state.runs.values().filter(|run| run.gang.is_none() || state.run_before(run).is_none());
    let apps = apps.map(|entry| Owner::from(entry.app.id.clone()));
    let owners = apps.chain(runs.map(|run| Owner::from(run.info.id.clone())));
    owners.filter(|owner| tenants::owns(&owner.path())).collect()
}
