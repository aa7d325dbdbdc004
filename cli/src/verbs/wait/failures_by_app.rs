//! Counts how often each app of a change fails while `wait` follows its deployment.

use std::collections::BTreeMap;

use super::{AcceptedChange, DeploymentStatus, app_version};

/// Counts the failures of each app's current version since the wait began, also of commands that end with status 0.
/// Failures are distinguished by their timestamps.
#[derive(Default)]
pub struct FailuresByApp {
    by_app: BTreeMap<String, (u32, Option<String>)>,
}

impl FailuresByApp {
    /// Adds the failures of one poll and returns the app with the most failures.
    pub fn record(&mut self, status: &DeploymentStatus, change: &AcceptedChange) -> Option<(String, u32)> {
        for (id, app) in &status.apps {
            let failure = app.as_ref().map(|app| &app["lastFailure"]);
            let word = |field: &str| failure.and_then(|failure| failure[field].as_str()).map(str::to_owned);
            let at = word("timestamp");
            match self.by_app.get_mut(id) {
                None => {
                    // An earlier failure counts only if it belongs to the version of this change.
                    let by_change =
                        at.is_some() && change.version.is_some() && word("version") == change.version;
                    self.by_app.insert(id.clone(), (u32::from(by_change), at));
                }
                Some((count, last)) if *last != at => {
                    // Tasks of the version before may fail until they are replaced.
                    let is_current = word("version").as_deref() == app_version(app.as_ref());
                    (*count, *last) = (*count + u32::from(is_current), at);
                }
                Some(_) => {}
            }
        }
        let worst = self.by_app.iter().max_by_key(|(_, (count, _))| *count)?;
        Some((worst.0.clone(), worst.1.0))
    }
}
