//! I21: the data of an instance is there when its next task starts, and is deleted only on request. It never has two
//! writers: `agents` checks that for one machine, and this module for the copies that moves leave on several.

use std::collections::BTreeMap;

use base::ids::TaskId;
use spec::task::volumes::VolumeKey;
use state::{Command, JobCommand, State, VolumeCommand, VolumeStep};

use super::Checks;
use crate::agent::{ContainerState, SimContainer};
use crate::master::ObservedEntry;
use crate::queue::Millis;

impl Checks {
    /// Checks that a task which starts on a machine finds the data of its instance.
    pub fn check_data(
        &mut self,
        now: Millis,
        agent: usize,
        task: &TaskId,
        volumes: &VolumeKey,
        is_there: bool,
    ) {
        let Some((_, latest)) = self.history.last_key_value() else { return };
        let claim = latest.after.volumes.values().find(|claim| claim.task == *task && claim.has_data);
        let has_data = claim.is_none_or(|claim| is_there && claim.directory(claim.copies.number) == *volumes);
        self.require(has_data, now, "I21", || format!("{task} starts on a{agent} without its data"));
    }

    /// Checks that no two tasks of an app's instance run with its volumes, whichever copy they use. `containers` are those of all
    /// machines.
    pub fn check_writers<'a>(
        &mut self,
        now: Millis,
        containers: impl Iterator<Item = (&'a TaskId, &'a SimContainer)>,
    ) {
        let mut writers = BTreeMap::new();
        for (id, container) in containers {
            let task = id.of_container(0);
            if container.state == ContainerState::Running
                && container.app.has_persistent_volumes()
                && task.app().is_some()
                && !self.expunged.contains(&task)
                && let Some(other) = writers.insert(&id.instance, task.clone()).filter(|other| *other != task)
            {
                self.fail(
                    now,
                    "I21",
                    format!("{other} and {task} both write to the volumes of their instance"),
                );
            }
        }
    }

    /// Checks that no volumes are deleted that an instance may still need.
    pub fn check_removal(&mut self, now: Millis, agent: usize, volumes: &[VolumeKey]) {
        let Some((_, latest)) = self.history.last_key_value() else { return };
        let mut copies = latest.after.volumes.values().flat_map(|claim| {
            let numbers = claim.other_copies().map(|copy| copy.number).chain([claim.copies.number]);
            numbers.map(|number| claim.directory(number))
        });
        let claimed = copies.find(|key| volumes.contains(key));
        drop(copies);
        self.require(claimed.is_none(), now, "I21", || {
            format!("a{agent} deletes {claimed:?}, which is claimed")
        });
    }

    /// Checks that volumes with data are released only by an entry that says so.
    pub(super) fn check_claims(&mut self, now: Millis, before: &State, entry: &ObservedEntry) {
        let is_request = |command: &Command| {
            matches!(
                command.change(),
                Command::KillTasks { wipe: true, .. }
                    | Command::Deploy(_)
                    | Command::Group(_)
                    | Command::RevertDeployment { .. }
                    | Command::TakeBackDeployment { .. }
                    | Command::ForgetAgent { .. }
                    | Command::Machine(state::MachineCommand::Forget { .. })
                    | Command::Job(JobCommand::Remove { .. })
                    | Command::Volume(VolumeCommand { step: VolumeStep::Delete, .. })
            )
        };
        if entry.batch.commands.iter().any(is_request) {
            return;
        }
        for (key, claim) in &before.volumes {
            let has_run = || before.tasks.get(&claim.task).is_some_and(|task| task.started_at.is_some());
            let is_kept = claim.is_released || entry.after.volumes.contains_key(key);
            self.require(is_kept || !(claim.has_data || has_run()), now, "I21", || {
                format!("at index {} the data of {key} is released", entry.applied.index)
            });
        }
    }
}
