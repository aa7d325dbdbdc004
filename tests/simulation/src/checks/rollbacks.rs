//! I81: each automatic revert of a failed deployment is a release, from which every leader tells `status` and the channels.

use base::ids::GroupId;
use state::{Command, Event};

use super::Checks;
use crate::master::ObservedEntry;
use crate::queue::Millis;

impl Checks {
    pub(super) fn check_reverts(&mut self, now: Millis, entry: &ObservedEntry) {
        for event in entry.applied.events.iter() {
            let Event::DeploymentStarted { deployment } = event else { continue };
            let is_its_own = |command: &Command| matches!(command, Command::RevertDeployment { deployment: id, .. } | Command::TakeBackDeployment { deployment: id, .. } if *id == deployment.id);
            let failure = deployment.reverts.as_ref().and_then(|reverted| reverted.failure.as_ref());
            let Some(app) = failure.and_then(|failure| failure.task.app()) else { continue };
            if !entry.batch.commands.iter().any(is_its_own) || entry.after.app(app).is_none() {
                continue;
            }

            let releases = entry.after.releases_of_group(&GroupId::of_app(app));
            let is_recorded = releases
                .iter()
                .any(|release| release.is_automatic() && release.version == deployment.version);
            self.require(is_recorded, now, "I81", || {
                format!("{app} is reverted by {}, and no release says so", deployment.id)
            });
        }
    }
}
