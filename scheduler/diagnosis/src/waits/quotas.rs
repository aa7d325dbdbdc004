//! Finds the advice for apps and runs that wait because their group has reached the maximum of its quota.

use planner::placement::PlacementReason;
use spec::primitives::resources::Resources;
use state::feasibility::ResourceKind;
use state::{AppEntry, State};

use super::port_obstacles::{end_first_advice, old_tasks_stay};
use crate::reasons::Advice;

/// Returns the advice for an app whose report has an obstacle. A wait for evicted tasks has none: they stop within their grace
/// period. Until the app `has_waited` for a while, other tasks of its group may just be stopping.
pub(super) fn for_obstacle(
    state: &State,
    entry: &AppEntry,
    obstacle: &PlacementReason,
    has_waited: bool,
) -> Option<Advice> {
    let advice = for_maximum(state, obstacle, || entry.app.resources_with_volumes())?;
    if matches!(advice, Advice::RaiseMaximum { fits_alone: false, .. }) {
        return Some(advice);
    }
    // Old tasks that stay until a new one runs do not make room, however long the app waits.
    if entry.task_summary.outdated > 0 && old_tasks_stay(state, entry) {
        return Some(advice.or(end_first_advice(entry)));
    }
    has_waited.then_some(advice)
}

/// Returns the advice if `reason` is a quota's maximum. `needed` returns what has to start together.
pub(super) fn for_maximum(
    state: &State,
    reason: &PlacementReason,
    needed: impl FnOnce() -> Resources,
) -> Option<Advice> {
    let PlacementReason::OverMaximum(over) = reason else { return None };
    let (needed, maximum) = (needed(), state.quotas().get(&over.group)?.allowed());
    let kinds: Vec<_> = ResourceKind::lacking(&needed, &maximum.minus(&state.held_by(&over.group))).collect();
    // Tasks may have stopped since the leader last tried.
    (!kinds.is_empty()).then(|| Advice::RaiseMaximum {
        group: over.group.clone(),
        kinds,
        fits_alone: needed.fits(&maximum),
    })
}
