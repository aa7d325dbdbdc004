//! Creates the tasks that the control loop has placed. The state may have changed since the decision: each
//! placement is checked again with the same feasibility check, and dropped if it fails.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AgentId, AppId, InstanceId, TaskId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use spec::app::devices::DeviceId;

use crate::apply::ApplyContext;
use crate::apply::apps::instance_indexes::FreeIndexes;
use crate::apply::volumes::FreeClaims;
use crate::feasibility::{Allocated, AppTaskCounts, Reason, Requirements};
use crate::model::{AllowedPlacements, Event, MostlyEmpty, Outcome, Placement, Task, VolumeClaim};
use crate::past::OldRule;

/// What the placements of one command share, by definition.
#[derive(Default)]
struct SharedChecks<'a> {
    requirements: BTreeMap<(&'a AppId, Timestamp), Requirements>,
    /// Task counts for definitions that are not the current ones. The state keeps none for them, and to count
    /// reads all tasks of the app.
    task_counts: BTreeMap<(&'a AppId, Timestamp), AppTaskCounts>,
    indexes: FreeIndexes,
    claims: BTreeMap<&'a AppId, FreeClaims>,
    /// Whether new tasks of the current definition are watched. Placements do not change it.
    watches: BTreeMap<&'a AppId, bool>,
}

/// A placement that is still valid.
struct ValidPlacement {
    /// Definition and agent id come from the state, so that a million tasks share their memory.
    app: Arc<App>,
    agent: AgentId,
    is_watched: bool,
    /// Whether an instance of the app waits for its next task.
    has_pending_restart: bool,
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn place(&mut self, placements: &[Placement]) -> Outcome {
        let mut shared = SharedChecks::default();
        for placement in placements {
            let event = match self.check_placement(placement, &mut shared) {
                Ok(valid) => {
                    let devices = self.device_ids(&valid.agent, &placement.devices);
                    let claims = shared.claims.get_mut(&placement.app);
                    let claim = claims.and_then(|claims| claims.take(&valid.agent));
                    let task = self.new_task(valid, &placement.host_ports, claim.as_deref());
                    let identity = self.app_identity(&task, &mut shared.indexes);
                    let task = Task { devices, identity, ..task };
                    self.claim_volumes(&task);
                    if self.claim_shared_volumes(&task) {
                        // Further tasks have to follow this one.
                        shared.requirements.clear();
                    }
                    let task = self.state.insert_task(task);
                    if let Some(counts) = shared.task_counts.get_mut(&(&placement.app, task.app.version))
                        && let Some(agent) = self.state.agents.get(&task.agent)
                    {
                        counts.add(&task.app, &agent.info);
                    }
                    Event::TaskPlaced { task }
                }
                Err(reason) => Event::PlacementDropped { owner: placement.app.clone().into(), reason },
            };
            self.emit(event);
        }
        Outcome::Done
    }

    /// Returns what the new task needs, or why the placement is dropped: the task does not fit, or (`None`) is not
    /// wanted or over a maximum.
    fn check_placement<'a>(
        &self,
        placement: &'a Placement,
        shared: &mut SharedChecks<'a>,
    ) -> Result<ValidPlacement, Option<Reason>> {
        let entry = self.state.app(&placement.app).ok_or(None)?;
        let AllowedPlacements { definition: app, count } = self.state.allowed_without_claims(entry);
        let agent = self.state.agents.get(&placement.agent).ok_or(Some(Reason::AgentMaintenance))?;
        let claims = if self.state.claims_volumes(&app) {
            let claims = shared.claims.entry(&placement.app);
            Some(&*claims.or_insert_with(|| FreeClaims::of(self.state, entry)))
        } else {
            None
        };
        let count = claims.map_or(count, |claims| count.min(claims.count()));
        let is_wanted = app.version == placement.version && count > 0;
        if !is_wanted && !mutants::is_enabled(Mutant::DropWantedCheck) {
            return Err(None);
        }
        let must_wait = self.state.stopping_peer(&entry.app).is_some();
        if must_wait || !self.state.is_under_maximum(|| app.id.clone().into(), &app) {
            return Err(None);
        }
        let key = (&placement.app, app.version);
        let requirements = shared.requirements.entry(key).or_insert_with(|| self.state.requirements_of(&app));
        let claim = claims.and_then(|claims| claims.idle_on(&agent.id));
        // Empty volumes must not stand in for those that a transfer holds, nor join those of another member.
        let is_held =
            || (app.per_agent || app.members) && self.state.agents_with_claims(&app.id).contains(&agent.id);
        if claim.is_none() && claims.is_some_and(|claims| claims.new_max == 0 || is_held()) {
            // All instances without a task wait for other agents.
            return Err(None);
        }
        let with_claim = claim.map(|claim| self.state.requirements_with_claim(requirements, claim));
        let requirements = with_claim.as_ref().unwrap_or(requirements);
        let allocated = Allocated::Given { ports: &placement.host_ports, devices: &placement.devices };
        let fits = if app.version == entry.app.version {
            requirements.check(agent.view(), &entry.task_counts, allocated)
        } else {
            let counts = shared.task_counts.entry(key).or_insert_with(|| self.state.task_counts_of(&app));
            requirements.check(agent.view(), counts, allocated)
        };
        match fits {
            Err(reason) if !mutants::is_enabled(Mutant::DropFitCheck) => Err(Some(reason)),
            _ => {
                let is_watched = app.version == entry.app.version
                    && *shared
                        .watches
                        .entry(&placement.app)
                        .or_insert_with(|| self.state.watches_new_tasks(&placement.app));
                let has_pending_restart = !entry.pending_restarts.is_empty();
                Ok(ValidPlacement { app, agent: agent.id.clone(), is_watched, has_pending_restart })
            }
        }
    }

    /// Returns the ids of an agent's devices at these positions.
    pub(in crate::apply) fn device_ids(&self, agent: &AgentId, positions: &[u16]) -> MostlyEmpty<[DeviceId]> {
        if positions.is_empty() {
            return MostlyEmpty::default();
        }
        self.state.agents.get(agent).map(|agent| agent.device_ids(positions)).unwrap_or_default()
    }

    /// Creates a task, which starts with the volumes of this claim if there is one.
    fn new_task(
        &mut self,
        placement: ValidPlacement,
        host_ports: &[u16],
        claim: Option<&VolumeClaim>,
    ) -> Task {
        let now = self.state.now;
        let ValidPlacement { app, agent, is_watched, has_pending_restart } = placement;
        let id = self.next_task_id(&app, claim, has_pending_restart);
        Task { watched_since: is_watched.then_some(now), ..Task::new(id, app, agent, host_ports, now) }
    }

    /// Returns the id of the next task: that of the instance with these volumes, of a pending restart, or of a new
    /// instance.
    fn next_task_id(&mut self, app: &App, claim: Option<&VolumeClaim>, has_pending_restart: bool) -> TaskId {
        let id = if let Some(claim) = claim {
            let TaskId { instance, incarnation } = claim.task.clone();
            TaskId { instance, incarnation: incarnation.saturating_add(1) }
        } else {
            let instance = |uuid| InstanceId { owner: app.id.clone().into(), uuid };
            let entry = if has_pending_restart { self.entry_mut(&app.id) } else { None };
            let Some(pending) = entry.and_then(|entry| entry.pending_restarts.pop_front()) else {
                return TaskId { instance: instance(self.ids.generate()), incarnation: 1 };
            };
            TaskId { instance: instance(pending.uuid), incarnation: pending.incarnation }
        };
        if !self.state.follows(OldRule::OnlyLastFailure)
            && let Some(entry) = self.entry_mut(&app.id)
        {
            entry.restarts = entry.restarts.saturating_add(1);
        }
        id
    }
}
