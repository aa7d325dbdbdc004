//! Counts how often each app of a change fails while `wait` follows its deployment.

use std::collections::BTreeMap;

use base::time::Timestamp;

use super::{AcceptedChange, DeploymentStatus, app_version};

/// Counts the failures of each app's current version since the wait began, also of commands that end with status 0.
/// Failures are distinguished by their timestamps.
#[derive(Default)]
pub struct FailuresByApp {
    by_app: BTreeMap<String, (u32, Option<Timestamp>)>,
}

impl FailuresByApp {
    /// Adds the failures of one poll and returns the app with the most failures.
    pub fn record(&mut self, status: &DeploymentStatus, change: &AcceptedChange) -> Option<(String, u32)> {
        for (id, app) in &status.apps {
            let failure = app.as_ref().and_then(|app| app.last_failure.as_ref());
            let (at, version) = failure.map(|failure| (failure.timestamp, failure.version)).unzip();
            match self.by_app.get_mut(id) {
                None => {
                    // An earlier failure counts only if it belongs to the version of this change.
                    self.by_app.insert(id.clone(), (u32::from(version == Some(change.version)), at));
                }
                Some((count, last)) if *last != at => {
                    // Tasks of the version before may fail until they are replaced.
                    (*count, *last) = (*count + u32::from(version == app_version(app.as_ref())), at);
                }
                Some(_) => {}
            }
        }
        let worst = self.by_app.iter().max_by_key(|(_, (count, _))| *count)?;
        Some((worst.0.clone(), worst.1.0))
    }
}
