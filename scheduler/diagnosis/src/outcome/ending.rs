//! Finds the end of a change's deployment among the latest events. The state forgets a deployment when it ends.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::DeploymentId;
use base::time::Timestamp;
use state::{AppliedEntry, Event};

use super::Change;

/// How a deployment has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Its id.
    pub id: DeploymentId,
    /// Its version: that of the change, or an earlier one if the change has only waited for it.
    pub version: Timestamp,
    /// The time of its end.
    pub at: Timestamp,
    /// Whether it has taken all its steps, and was not cancelled.
    pub is_complete: bool,
}

impl Ending {
    /// Searches log entries, the newest first.
    pub fn find(latest: &[Arc<AppliedEntry>], change: &Change) -> Option<Self> {
        let apps = BTreeSet::from_iter(change.all_apps());
        for entry in latest {
            for event in entry.events.iter().rev() {
                let (deployment, is_complete) = match event {
                    Event::DeploymentDone { deployment } => (deployment, true),
                    Event::DeploymentCancelled { deployment, .. } => (deployment, false),
                    _ => continue,
                };

                // A change that alters nothing has the time of the last entry as its version, and has come after that entry.
                let stood_in = deployment.version < change.version
                    && entry.at > change.version
                    && deployment.actions().any(|action| apps.contains(&action.app));
                if deployment.version == change.version || stood_in {
                    return Some(Self {
                        id: deployment.id,
                        version: deployment.version,
                        at: entry.at,
                        is_complete,
                    });
                }
            }
        }
        None
    }
}
