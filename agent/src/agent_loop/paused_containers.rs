//! Notices containers that somebody has paused with `docker pause`. They count as running, and answer nobody.

use std::collections::BTreeSet;

use base::ids::TaskId;
use base::time::Timestamp;
use spec::task::runtime::RuntimeKind;

use super::AgentLoop;
use super::machine_checks::ask_docker;
use super::operations::AgentEvent;
use crate::core::Effect;

impl AgentLoop {
    /// Asks Docker in a separate task; the result returns as an event.
    pub(super) fn look_for_paused_containers(&mut self) {
        let has_containers = self.core.running().any(|(_, kind)| kind == RuntimeKind::Docker);
        if !has_containers || self.conditions.is_docker_silent() {
            return;
        }
        let Some(docker) = self.registry.get(RuntimeKind::Docker) else { return };
        let events = self.operations.events();
        self.operations.spawn(async move {
            // An Engine that does not answer is a condition of the machine.
            if let Ok(paused) = ask_docker(docker.paused_tasks()).await {
                let _ = events.send(AgentEvent::Paused(paused)).await;
            }
        });
    }

    /// Tells the core which containers are paused now, and which were before.
    pub(super) fn on_paused(&mut self, paused: BTreeSet<TaskId>, now: Timestamp) -> Vec<Effect> {
        let before = std::mem::replace(&mut self.paused, paused);
        let mut effects = Vec::new();
        for task in before.union(&self.paused) {
            effects.extend(self.core.set_paused(task, self.paused.contains(task), now));
        }
        effects
    }
}
