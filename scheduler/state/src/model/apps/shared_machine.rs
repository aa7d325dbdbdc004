//! Keeps apps together: those with `sharesMachine` always, and the services of a Compose project as long as they fit.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::ids::{AgentId, GroupId};
use spec::app::App;
use spec::task::volumes::VolumeKey;

use crate::model::{Goal, State, Task};

/// The label of an app that names its Compose project.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

impl State {
    /// Whether an app prefers the machine of its project: it is a service that does not ask to spread.
    pub fn stays_with_project(app: &App) -> bool {
        app.instances == 1
            && !app.per_agent
            && app.autoscale.is_none()
            && app.labels.contains_key(PROJECT_LABEL)
    }

    /// Returns the agents that the other services of an app's project are on, the best one first.
    pub fn project_homes(&self, app: &App) -> Vec<&AgentId> {
        if !Self::stays_with_project(app) {
            return Vec::new();
        }
        let mut homes =
            self.homes(app, |other| Self::stays_with_project(other) || !other.shared_volumes.is_empty());
        // `up` fills volumes before it deploys their apps.
        let prefix = format!("{}/", GroupId::of_app(&app.id));
        let claims = self.volumes.range(VolumeKey::first_of_shared(&prefix)..).map(|(_, claim)| claim);
        let own = claims.take_while(|claim| claim.shared_id().is_some_and(|id| id.starts_with(&prefix)));
        homes.extend(own.map(|claim| &claim.agent));
        homes.dedup();
        homes
    }

    /// Returns the agent on which an app with `sharesMachine` has to run; `None` if it has the choice, or volumes decide for it.
    pub fn shared_machine(&self, app: &App) -> Option<&AgentId> {
        let is_free = app.shares_machine && self.shared_claims(app).next().is_none();
        is_free.then(|| self.homes(app, |other| other.shares_machine).first().copied()).flatten()
    }

    /// Ranks agents by the volumes, and then by the tasks, that these apps of the group have there. Tasks that are leaving or lost
    /// don't count.
    fn homes(&self, app: &App, is_peer: impl Fn(&App) -> bool) -> Vec<&AgentId> {
        let group = GroupId::of_app(&app.id);
        let stays =
            |task: &Task| task.goal != Goal::Decommissioned && !task.is_migrating && !task.is_unreachable();
        let mut weights = BTreeMap::<&AgentId, (usize, usize)>::new();
        for entry in self.apps_in(group.as_str()).filter(|entry| is_peer(&entry.app)) {
            self.shared_claims(&entry.app).for_each(|claim| weights.entry(&claim.agent).or_default().0 += 1);
            let tasks = self.tasks_of(&entry.app.id).filter(|task| stays(task));
            tasks.for_each(|task| weights.entry(&task.agent).or_default().1 += 1);
        }
        let mut agents = Vec::from_iter(weights);
        agents.sort_by_key(|(_, weight)| Reverse(*weight));
        agents.into_iter().map(|(agent, _)| agent).collect()
    }
}
