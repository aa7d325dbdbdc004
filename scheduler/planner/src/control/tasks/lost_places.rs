//! Remembers the places that apps have lost for the moment: a task has ended, and the next one is not placed yet. If other apps
//! took such a place, an app that is restarted would stay down.
//!
//! - Ports that an app asks for by number. Other apps do not get such a port before they have served.
//! - Resources, if the task had served. Other apps do not get these resources for one minute. If the next task may start only
//!   later than that, because of a launch delay, the resources are free at once.
//! - The same resources under the maximum of a quota, wherever the next task starts. An instance with persistent volumes keeps them
//!   for as long as its claim reserves them on the agent.
//!
//! This is kept in the leader's memory, because the state does not say where a task ran that was killed or replaced: its record
//! ends with the task. In the state a new leader finds only the agents of failed tasks, whose next tasks may wait for minutes,
//! and the agents of volumes. So after an election other apps may take all resources that were lost, and the port of a task
//! that was killed or replaced just before.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use spec::app::{App, HostPort};
use spec::primitives::resources::Resources;
use state::feasibility::{AppTaskCounts, Requirements, exceeds_agents};
use state::{AppEntry, Event, State};

use crate::placement::{Priority, Reservation, ReservedPart, TaskDemand};
use crate::queue::KeptShares;

/// Time for which the resources of a task are kept for the next one.
pub(in crate::control) const RESOURCES_KEPT_MILLIS: u64 = 60_000;
/// Time for which a task must have served in any case, so that its resources are kept. Without a watch (`minHealthySeconds` of
/// 0) each task of a crash loop has served, and the resources would be kept each time.
const SERVED_MILLIS_MIN: u64 = 5_000;
/// Maximum number of tasks whose resources are kept. If more end within a minute, the first ones are forgotten.
pub(in crate::control) const RESOURCES_KEPT_MAX: usize = 1_000;

/// The ports and the resources that apps have lost.
#[derive(Clone, Debug, Default)]
pub(in crate::control) struct LostPlaces {
    /// The ports of each app, with their agents.
    ports: BTreeMap<AppId, BTreeSet<(u16, AgentId)>>,
    /// The tasks whose resources were lost, in the order of their ends.
    resources: VecDeque<LostResources>,
}

/// Where a task has ended that had served, and when.
#[derive(Clone, Debug)]
struct LostResources {
    app: AppId,
    agent: AgentId,
    at: Timestamp,
}

impl LostPlaces {
    /// Records the ports and the resources of a task that has ended.
    pub(in crate::control) fn on_event(&mut self, event: &Event, now: Timestamp) {
        let (Event::TaskEnded { task, .. } | Event::TaskExpunged { task }) = event else { return };
        // The place of a victim is for the work that has evicted it.
        let Some(app) = task.id.app().filter(|_| task.evicted.is_none()) else { return };
        if !task.host_ports.is_empty() {
            self.add(&task.app, &task.agent);
        }
        let had_served = task.had_served(now) && task.served_millis(now) >= Some(SERVED_MILLIS_MIN);
        // The resources of tasks with persistent volumes stay reserved for them.
        if task.fills_instance() && had_served && !task.app.has_persistent_volumes() {
            if self.resources.len() == RESOURCES_KEPT_MAX {
                self.resources.pop_front();
            }
            self.resources.push_back(LostResources { app: app.clone(), agent: task.agent.clone(), at: now });
        }
    }

    /// Records the lost ports that the state knows of.
    pub(in crate::control) fn add_known(&mut self, state: &State) {
        for entry in state.apps.values() {
            for failure in entry.unreplaced_failures() {
                entry
                    .definition_at(failure.version)
                    .into_iter()
                    .for_each(|app| self.add(app, &failure.agent));
            }
            if entry.app.has_persistent_volumes() {
                let claims = state.idle_claims(&entry.app.id);
                claims.into_iter().for_each(|claim| self.add(&entry.app, &claim.agent));
            }
        }
    }

    /// Records the ports that a task with this definition had on an agent.
    fn add(&mut self, app: &App, agent: &AgentId) {
        for port in app.ports() {
            if let HostPort::Fixed(port) = port.host {
                self.ports.entry(app.id.clone()).or_default().insert((port, agent.clone()));
            }
        }
    }

    /// Forgets the ports of an app if no task of it is missing.
    pub(in crate::control) fn forget_if(&mut self, app: &AppId, is_complete: impl FnOnce() -> bool) {
        if self.ports.contains_key(app) && is_complete() {
            self.ports.remove(app);
        }
    }

    /// Returns the ports that the demanded apps have to leave to others.
    pub(in crate::control) fn kept_ports(&self, state: &State, demands: &[TaskDemand]) -> Vec<Reservation> {
        let mut kept = Vec::new();
        if self.ports.is_empty() {
            return kept;
        }
        let is_new =
            |it: &&TaskDemand| state.app(&it.app.id).is_some_and(|entry| entry.stable_version.is_none());
        let demanded = demands.iter().filter(is_new).flat_map(|it| Requirements::of(&it.app).ports.fixed);
        let demanded: BTreeSet<u16> = demanded.collect();
        for (owner, lost) in &self.ports {
            if !lost.iter().any(|(port, _)| demanded.contains(port)) {
                continue;
            }
            let Some(next) = next_definition(state, owner) else { continue };
            let required = Requirements::of(&next);
            for (port, agent) in lost.iter().filter(|(port, _)| required.ports.fixed.contains(port)) {
                if demanded.contains(port) && may_return(state, &next, &required, agent) {
                    kept.push(reserved_for(owner, agent.clone(), ReservedPart::Port(*port)));
                }
            }
        }
        kept
    }

    /// Returns the resources that are left to apps whose next tasks start soon.
    pub(in crate::control) fn kept_resources(&mut self, state: &State, now: Timestamp) -> Vec<Reservation> {
        while self.resources.front().is_some_and(|lost| now.millis_since(lost.at) >= RESOURCES_KEPT_MILLIS) {
            self.resources.pop_front();
        }
        let (mut kept, mut missing) = (Vec::new(), BTreeMap::new());
        // An app may have lost the resources of more tasks than it misses now. It needs the resources of the last ones.
        for LostResources { app, agent, at } in self.resources.iter().rev() {
            let Some(entry) = state.app(app) else { continue };
            let next = missing.entry(app).or_insert_with(|| state.allowed_placements(entry));
            if next.count == 0 || is_late(entry, *at) {
                continue;
            }
            let required = Requirements::of(&next.definition);
            let free = state.agents.get(agent).map(|agent| agent.free());
            if free.is_some_and(|free| required.amounts.resources.fits(&free))
                && may_return(state, &next.definition, &required, agent)
            {
                next.count -= 1;
                kept.push(reserved_for(app, agent.clone(), ReservedPart::Amounts(required.amounts)));
            }
        }
        kept
    }

    /// Returns what apps keep under the maxima of their groups. Call it after [`Self::kept_resources`], which forgets old losses.
    pub(in crate::control) fn kept_shares(&self, state: &State) -> KeptShares {
        let mut kept = KeptShares::new();
        if state.quotas().is_empty() {
            return kept;
        }
        let mut keep = |app: &AppId, resources: Resources| {
            let sum = kept.entry(app.clone()).or_default();
            *sum = sum.plus(&resources);
        };
        let limited = |app: &AppId| state.quotas_around(app.as_str()).next().and_then(|_| state.app(app));
        let mut missing = BTreeMap::new();
        for LostResources { app, at, .. } in self.resources.iter().rev() {
            let Some(entry) = limited(app).filter(|entry| !is_late(entry, *at)) else { continue };
            let next = missing.entry(app).or_insert_with(|| state.allowed_placements(entry));
            if next.count > 0 {
                next.count -= 1;
                keep(app, next.definition.resources_with_volumes());
            }
        }
        let idle = state.volumes.values().filter(|claim| !state.tasks.contains_key(&claim.task));
        let with_volumes: BTreeSet<&AppId> = idle.filter_map(|claim| claim.task.app()).collect();
        for entry in with_volumes.into_iter().filter_map(limited) {
            let missing = entry.app.instances.saturating_sub(entry.task_summary.total) as usize;
            let claims = state.idle_claims(&entry.app.id);
            claims.into_iter().take(missing).for_each(|claim| keep(&entry.app.id, claim.reserved));
        }
        kept
    }
}

/// Whether a launch delay lets the next task of an app start only after the time for which resources that it lost `at` are kept.
fn is_late(entry: &AppEntry, at: Timestamp) -> bool {
    entry.delay.is_some_and(|delay| delay.until() > at.plus_millis(RESOURCES_KEPT_MILLIS))
}

/// Returns a reservation for the next task of an app. Only higher priorities, and runs with roles that have lost places,
/// may take it.
pub(in crate::control) fn reserved_for(app: &AppId, agent: AgentId, part: ReservedPart) -> Reservation {
    Reservation { holder: app.clone().into(), agent, part, against: Priority::SERVICE }
}

/// Returns the definition from which the missing task of an app starts, if there is one and the app has served before.
fn next_definition(state: &State, app: &AppId) -> Option<Arc<App>> {
    let entry = state.app(app).filter(|entry| entry.stable_version.is_some())?;
    let next = state.allowed_placements(entry);
    (next.count > 0).then_some(next.definition)
}

/// Whether a task may start on the agent once enough resources are free. If it never can, other apps may have the place.
fn may_return(state: &State, next: &App, required: &Requirements, agent: &AgentId) -> bool {
    let counts = AppTaskCounts::default();
    state.agents.get(agent).is_some_and(|agent| {
        required.unmet(agent.view(), &counts).next().is_none()
            && !exceeds_agents(next, std::iter::once(&*agent.info))
    })
}
