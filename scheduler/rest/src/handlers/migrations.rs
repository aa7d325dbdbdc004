//! Adds to a change the completed migrations that have to run again, because their data was replaced.

use base::ids::AppId;
use diagnosis::changes::migrations::has_to_run_again;
use state::{GroupRequest, State};

use super::changes::AppChanges;

/// Looks at the apps that the change defines, and at those that it is to `start` as they are. Scaling and rollbacks repeat none.
pub(crate) fn repeat(state: &State, changes: &mut AppChanges, start: &[AppId]) {
    let defines_apps = matches!(
        changes.groups,
        None | Some((_, GroupRequest::Apps | GroupRequest::Put(_) | GroupRequest::Apply { .. }))
    );
    if !defines_apps || changes.is_scaling || !state.feature_level().reads_newest() {
        return;
    }
    let next = Vec::from_iter(changes.put.iter().map(|put| &*put.app.0));
    for id in next.iter().map(|app| &app.id).chain(start) {
        let is_due = state.app(id).is_some_and(|entry| has_to_run_again(state, entry, &next));
        if is_due && !changes.parts.repeats.contains(id) {
            changes.parts.repeats.push(id.clone());
        }
    }
}
