//! I21: the data of an instance is there when its next task starts, and is deleted only on request. `agents` checks that
//! one task at a time has it.

use spec::ids::TaskId;
use spec::volumes::VolumeKey;
use state::{Command, JobCommand, State};

use super::Checks;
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
        let latest = self.history.last_key_value().and_then(|(_, entry)| entry.after.volumes.get(volumes));
        let is_expected = latest.is_some_and(|claim| claim.task == *task && claim.has_data);
        self.require(is_there || !is_expected, now, "I21", || {
            format!("{task} starts on a{agent} without its data")
        });
    }

    /// Checks that no volumes are deleted that an instance may still need.
    pub fn check_removal(&mut self, now: Millis, agent: usize, volumes: &[VolumeKey]) {
        let Some((_, latest)) = self.history.last_key_value() else { return };
        let claimed = volumes.iter().find(|key| latest.after.volumes.contains_key(*key)).cloned();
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
                    | Command::ForgetAgent { .. }
                    | Command::Job(JobCommand::Remove { .. })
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
