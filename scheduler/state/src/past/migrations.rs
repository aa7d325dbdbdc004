//! What changes once, when the state leaves an old level or is read from an old snapshot.

use base::ids::AppId;
use base::releases::LEVEL_MARK;

use super::OldRule;
use crate::model::{Command, FeatureLevel, MasterEntry, MasterInfo, State};

impl State {
    /// Returns the commands with which a leader begins an entry, so that `apply` treats the rest by today's rules. They raise the
    /// records of masters that are too old to take part. If such a master ever returns, it has been upgraded.
    pub fn raise_old_masters(&self) -> Vec<Command> {
        let raise = |master: &MasterEntry| {
            let release = master.info.version.split('+').next().unwrap_or_default();
            let version = format!("{release}{LEVEL_MARK}{}", FeatureLevel::OLDEST);
            Command::SetMaster { id: master.id, info: MasterInfo { version, ..master.info.clone() } }
        };
        let old = self.masters.values().filter(|master| !master.info.feature_level().is_supported());
        old.map(|master| raise(master)).collect()
    }

    /// Brings the state from the level that it had before an entry to its present one.
    pub(crate) fn migrate_from(&mut self, earlier: FeatureLevel) {
        // These copies were to be deleted although nobody had named them.
        if earlier.follows(OldRule::LeftCopiesAreDeleted) && !self.follows(OldRule::LeftCopiesAreDeleted) {
            self.withdraw_deletions();
        }
        if earlier.follows(OldRule::FewerRouteLabels) != self.follows(OldRule::FewerRouteLabels) {
            self.reread_routes();
        }
    }

    /// Adds the groups that the ids of the apps imply, to a state whose snapshot has none.
    pub(crate) fn derive_groups(&mut self) {
        let apps: Vec<AppId> =
            self.apps.values().filter(|entry| !entry.is_removed).map(|entry| entry.app.id.clone()).collect();
        apps.iter().for_each(|app| self.add_groups_around(app));
    }
}
