//! What a change of a group makes of the definitions (I1), computed without the code of the masters.

use std::collections::BTreeSet;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use state::limits::GROUP_VERSIONS_MAX;
use state::{GroupDeploy, GroupRequest};

use super::{Checks, ExpectedApp};

impl Checks {
    /// Updates the expected definitions by an accepted change of a group.
    pub(super) fn record_group_change(&mut self, change: &GroupDeploy) {
        let put: BTreeSet<&AppId> = change.deploy.put.iter().map(|put| &put.app.0.id).collect();
        match &change.request {
            GroupRequest::Put(groups) => {
                for group in groups.iter().filter(|group| group.replaces_apps) {
                    self.expected
                        .retain(|app, it| it.is_pod || GroupId::of_app(app) != group.id || put.contains(app));
                }
            }
            GroupRequest::Scale { group, factor } => {
                let apps =
                    self.expected.iter_mut().filter(|(app, it)| !it.is_pod && app.is_below(group.as_str()));
                for instances in apps.filter_map(|(_, it)| it.instances.as_mut()) {
                    *instances = (f64::from(*instances) * factor).ceil() as u32;
                }
            }
            GroupRequest::RollBack { group, version } => {
                let former = self.former.get(version).cloned().unwrap_or_default();
                self.expected.retain(|app, _| !app.is_below(group.as_str()));
                self.expected.extend(former.into_iter().filter(|(app, _)| app.is_below(group.as_str())));
            }
            GroupRequest::Remove { group } => {
                self.expected.retain(|app, _| !app.is_below(group.as_str()));
            }
            GroupRequest::Apps
            | GroupRequest::KeepImages
            | GroupRequest::ReturnApps
            | GroupRequest::Create(_)
            | GroupRequest::Apply { .. } => {}
        }
        for put in &change.deploy.put {
            let app = &put.app.0;
            self.expected.insert(app.id.clone(), ExpectedApp::of(app));
        }
        change.deploy.remove.iter().for_each(|app| drop(self.expected.remove(app)));
    }

    /// Keeps the expected definitions of a version of the root, for a later return to it.
    pub(super) fn keep_version(&mut self, version: Timestamp) {
        // The version of a deployment that goes back already is named again if it is reverted.
        self.former.entry(version).or_insert_with(|| self.expected.clone());
        while self.former.len() > GROUP_VERSIONS_MAX {
            self.former.pop_first();
        }
    }
}
