//! I2 for the histories that run on one state: a follower that gets their log as bytes, and restarts from snapshots, ends with that state.

use state::testing::cluster::TestState;
use state::{CommandEntry, State};

const RESTART_EVERY: u64 = 64;

/// Takes the entries that have led from `follower` to the state of `cluster`, and applies them again.
pub(crate) fn check(mut follower: State, cluster: &mut TestState) -> Result<(), String> {
    for entry in cluster.log.drain(..) {
        let entry = CommandEntry::decode(&entry.encode(follower.feature_level()));
        follower.apply(follower.index + 1, entry.map_err(|error| error.to_string())?);
        if follower.index.is_multiple_of(RESTART_EVERY) {
            follower = State::restore(follower.snapshot()).map_err(|error| error.to_string())?;
        }
    }
    (follower == cluster.state).then_some(()).ok_or(format!("a follower differs at index {}", follower.index))
}
