//! Chooses the tasks to end, and has missing ones placed.

pub(super) mod failing_tasks;
#[doc(hidden)]
pub mod kill_selection;
pub(super) mod lost_places;
pub(super) mod place_tasks;
mod spare_turns;
pub(super) mod turns;
