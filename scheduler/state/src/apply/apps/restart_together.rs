//! Restarts the apps of a group together (`restartTogether`), for programs that cannot take a replacement for one process.
//!
//! When a task of such an app is gone, all tasks of these apps are killed. The control loop places no new ones until they have
//! ended ([`State::stopping_peer`](crate::State::stopping_peer)). Tasks that a deployment ends restart no others: a rolling update
//! would never finish.

use base::ids::TaskId;

use crate::apply::ApplyContext;
use crate::model::{Goal, KillReason, Task};

impl ApplyContext<'_> {
    /// Kills the tasks that restart together with one that is gone. Unreachable ones are left to their `unreachableStrategy`.
    pub(in crate::apply) fn restart_peers(&mut self, gone: &Task) {
        let Some(entry) = self.state.app_of(&gone.id).filter(|entry| !entry.is_removed) else { return };
        let peers = self.state.restart_peers(&entry.app);
        let tasks = peers.into_iter().flat_map(|peer| self.state.tasks_of(&peer.app.id));
        let tasks = tasks.filter(|task| task.goal == Goal::Running && !task.is_unreachable());
        let tasks: Vec<TaskId> = tasks.map(|task| task.id.clone()).collect();
        for id in &tasks {
            self.set_goal(id, Goal::Restarting, KillReason::PeerFailed);
        }
    }

    /// Kills the tasks that restart together with one that is killed now, if it has run and its instance is still wanted.
    pub(in crate::apply) fn restart_peers_of_killed(&mut self, task: &Task, reason: KillReason) {
        use KillReason::{Drained, Preempted, Requested, Unhealthy, VolumesHeld};
        if task.started_at.is_some()
            && matches!(reason, Requested | Unhealthy | Drained | Preempted | VolumesHeld)
        {
            self.restart_peers(task);
        }
    }
}
