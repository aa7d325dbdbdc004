//! Decides what the leader tells agents about the copies of volumes that are set aside. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use diagnosis::measured::volume_copies::{CurrentCopy, Inventories, SetAsideCopy};
use mutants::Mutant;
use spec::ids::AgentId;
use spec::time::Timestamp;
use spec::wire::volume_copies::ReleaseGround;
use state::State;

/// Returns the ground on which a copy is released now; `None` if its agent has nothing to do. `answers` says whether an agent is
/// connected.
pub fn due(
    state: &State,
    inventories: &Inventories,
    copy: &SetAsideCopy,
    now: Timestamp,
    answers: impl Fn(&AgentId) -> bool,
) -> Option<ReleaseGround> {
    let label = &copy.stored.label;
    let is_disk_short = inventories.get(&copy.agent).is_some_and(|inventory| inventory.is_disk_short);
    let claim = copy.volume.as_ref().and_then(|volume| state.volumes.get(volume));
    let has_successor = claim.is_some_and(|claim| {
        answers(&claim.agent) && CurrentCopy::of(state, inventories, claim) == CurrentCopy::Present
            || mutants::is_enabled(Mutant::ExpireLastCopy)
    });
    let has_expired = copy.expires_at.is_some_and(|at| at <= now || is_disk_short || label.is_incomplete);
    let is_listed = copy.stored.content.is_some();
    if has_successor && has_expired && (label.is_superseded || label.is_incomplete) {
        Some(ReleaseGround::Redundant)
    } else if copy.is_former {
        (!is_listed || !label.is_superseded).then_some(ReleaseGround::Superseded)
    } else {
        (!is_listed).then_some(ReleaseGround::Unclaimed)
    }
}
