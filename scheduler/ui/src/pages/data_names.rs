//! Names volumes for people, above all in the confirmation of an action that deletes or replaces their data.

use state::{State, VolumeClaim, short_task};
use views::json::volumes::{VolumeMeasurement, volume_info};

/// Number of volumes that a confirmation names. A group may have thousands.
const NAMED_MAX: usize = 20;

/// Returns what tells the volume of an instance from those of the others: `db-1`, `worker-2`, or the short id of its task.
pub(super) fn instance_of(state: &State, claim: &VolumeClaim) -> Option<String> {
    if claim.shared_id().is_some() {
        return None;
    }
    let name = state.member_name(claim).or_else(|| claim.job_instance().map(str::to_owned));
    let is_indexed = state.app_of(&claim.task).is_some_and(|entry| entry.app.indexed);
    Some(match name {
        Some(name) => name,
        None if is_indexed => format!("instance {}", claim.index),
        None => format!("instance {}", short_task(&claim.task)),
    })
}

/// Returns `/shop/db_data on node-1`, or `/db (instance 5f0c2a91, data) on node-1`.
pub(super) fn volume_name(state: &State, claim: &VolumeClaim) -> String {
    let info = volume_info(state, claim, VolumeMeasurement::default());
    if claim.carries_host_path()
        && let Some(path) = state.host_path_of(claim)
    {
        return format!("the directory {path} on {}", info.host);
    }
    match instance_of(state, claim) {
        None => format!("{} on {}", info.owner, info.host),
        Some(instance) => {
            let details = [vec![instance], info.container_paths].concat().join(", ");
            format!("{} ({details}) on {}", info.owner, info.host)
        }
    }
}

/// Lists volumes by their names; empty if there are none.
pub(super) fn volume_names<'a>(state: &State, claims: impl IntoIterator<Item = &'a VolumeClaim>) -> String {
    let mut claims = claims.into_iter();
    let named = Vec::from_iter(claims.by_ref().take(NAMED_MAX).map(|claim| volume_name(state, claim)));
    match claims.count() {
        0 => named.join("; "),
        others => format!("{}; and {others} more, which the page Volumes lists", named.join("; ")),
    }
}

/// Names the data that goes with the removal of `owner`. Volumes that do not exist yet may get data until the person confirms.
pub(super) fn removed_data<'a>(
    state: &State,
    owner: &str,
    claims: impl IntoIterator<Item = &'a VolumeClaim>,
) -> String {
    let names = volume_names(state, claims);
    if names.is_empty() { format!("those of {owner}") } else { names }
}
