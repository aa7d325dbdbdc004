//! Apps and pods that run once on every agent (`perAgent`). The state keeps the agents that should have a task, and their number as
//! `instances` of the current definition. Both are derived: the stored versions, from which tasks are started, never change.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use imbl::OrdSet;
use spec::app::App;

use crate::feasibility::{Allocated, Reason, Requirement, RequirementKind};
use crate::model::{Agent, AppEntry, AppPhase, Presence, State, Task, task_id_range};

/// Whether an agent should have a task of an app with these requirements. Others than its role, runtimes and attributes only say
/// whether the task fits there now.
fn should_have_task(agent: &Agent, requirements: &[Requirement]) -> bool {
    let is_met = |it: &Requirement| match it.kind {
        RequirementKind::Role(_) | RequirementKind::Runtime(_) | RequirementKind::Attribute(_) => {
            it.is_met_by(it.value_on(&agent.info).as_deref())
        }
        _ => true,
    };
    agent.presence == Presence::NotLost && !agent.is_draining() && requirements.iter().all(is_met)
}

impl AppEntry {
    /// Returns the stored definition from which tasks are started in this phase, if that runs on every agent.
    pub fn per_agent_definition(&self, phase: AppPhase<'_>) -> Option<&Arc<App>> {
        let stable = if matches!(phase, AppPhase::Paused(_)) { self.stable_definition() } else { None };
        match stable {
            Some(stable) => stable.per_agent.then_some(stable),
            None if self.app.per_agent && !self.is_removed => self.definition_at(self.app.version),
            None => None,
        }
    }

    /// Returns the current definition as it was stored, whatever agents have joined or left since.
    pub(crate) fn stored_definition(&self) -> &Arc<App> {
        self.definition_at(self.app.version).unwrap_or(&self.app)
    }

    /// Whether the current definition is the stored one, apart from what is derived.
    pub(crate) fn has_stored_definition(&self) -> bool {
        self.definition_at(self.app.version).is_some_and(|stored| match stored.per_agent {
            true => **stored == App { instances: stored.instances, ..App::clone(&self.app) },
            false => Arc::ptr_eq(stored, &self.app) || *stored == self.app,
        })
    }
}

impl State {
    /// Returns the agents that should have a task of a stored definition.
    pub fn agents_for(&self, app: &App) -> OrdSet<AgentId> {
        let is_current = self.app(&app.id).is_some_and(|entry| entry.app.version == app.version);
        let known = self.per_agent.get(&app.id).filter(|_| is_current);
        known.cloned().unwrap_or_else(|| self.find_agents_for(app))
    }

    /// Checks every agent for whether it should have a task of this definition.
    pub(crate) fn find_agents_for(&self, app: &App) -> OrdSet<AgentId> {
        let requirements = Requirement::all_of(app);
        requirements.iter().for_each(Requirement::compile);
        let agents = self.agents.values().filter(|agent| should_have_task(agent, &requirements));
        agents.map(|agent| agent.id.clone()).collect()
    }

    /// Returns the agents that should have a task of a stored definition, and have none of its app.
    pub fn vacant_agents<'s>(&'s self, app: &'s App) -> impl Iterator<Item = &'s Arc<Agent>> {
        let agents = self.agents_for(app).into_iter().filter_map(|id| self.agents.get(&id));
        agents.filter(|agent| self.tasks_of_on(&app.id, agent).next().is_none())
    }

    fn tasks_of_on<'s>(
        &'s self,
        app: &AppId,
        agent: &'s Agent,
    ) -> impl Iterator<Item = &'s Arc<Task>> + use<'s> {
        agent.tasks.range(task_id_range(app.clone())).filter_map(|id| self.tasks.get(id))
    }

    /// Returns a function that says why a task of this definition would not fit on an agent, even in place of those that its app
    /// has there.
    pub fn misfits<'s>(&'s self, app: &'s App) -> impl Fn(&Agent) -> Option<Reason> + 's {
        let (required, counts) = (self.requirements_of(app), self.task_counts_of(app));
        let claimed: BTreeMap<_, _> =
            self.volume_claims(&app.id).map(|claim| (&claim.agent, claim.reserved)).collect();
        move |agent| {
            let mut without = agent.clone();
            self.tasks_of_on(&app.id, agent)
                .for_each(|task| without.release(task, &self.own_resources(task)));
            if let Some(reserved) = claimed.get(&agent.id) {
                without.reserved = without.reserved.minus(reserved);
            }
            required.check(without.view(), &counts, Allocated::Any).err()
        }
    }

    /// Returns how many agents go without a task of an app's current definition because they cannot take one. `None` unless the
    /// app runs on every agent and its last deployment has finished.
    pub fn agents_without_room(&self, entry: &AppEntry) -> Option<u32> {
        let app = &entry.app;
        let wanted = self.per_agent.get(&app.id)?;
        if self.deployment_of(&app.id).is_some() || self.has_old_tasks(entry) {
            return None;
        }
        let misfit_on = self.misfits(app);
        let is_left_out = |agent: &&Arc<Agent>| {
            self.tasks_of_on(&app.id, agent).all(|task| task.is_outdated(app)) && misfit_on(agent).is_some()
        };
        Some(wanted.iter().filter_map(|id| self.agents.get(id)).filter(is_left_out).count() as u32)
    }

    /// Finds the agents of an app anew, after its definition has changed.
    pub(crate) fn index_agents_of(&mut self, app: &App) {
        if app.per_agent {
            self.set_agents_of(&app.id, self.find_agents_for(app));
        } else if self.per_agent.contains_key(&app.id) {
            self.per_agent.remove(&app.id);
        }
    }

    /// Updates the agents of all such apps, after this one has changed.
    pub(crate) fn index_agent(&mut self, agent: &Agent) {
        for (id, mut agents) in self.per_agent.clone() {
            let Some(entry) = self.app(&id) else { continue };
            match (should_have_task(agent, &Requirement::all_of(&*entry.app)), agents.contains(&agent.id)) {
                (true, false) => drop(agents.insert(agent.id.clone())),
                (false, true) => drop(agents.remove(&agent.id)),
                _ => continue,
            }
            self.set_agents_of(&id, agents);
        }
    }

    fn set_agents_of(&mut self, id: &AppId, agents: OrdSet<AgentId>) {
        let Some(entry) = self.apps.get_mut(id).map(Arc::make_mut) else { return };
        let after = Arc::new(App { instances: agents.len() as u32, ..App::clone(&entry.app) });
        let before = std::mem::replace(&mut entry.app, after.clone());
        if entry.pending_restarts.len() > agents.len() {
            entry.pending_restarts.truncate(agents.len());
        }
        self.index_use(Some(&before), Some(&after));
        self.per_agent.insert(id.clone(), agents);
    }
}
