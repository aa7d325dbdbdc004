//! Brings each app to the definition and the number of tasks that it wants.

#[doc(hidden)]
pub mod app_view;
pub(super) mod members;
pub(super) mod per_agent;
pub(super) mod releases;
pub(super) mod rolling_update;
pub(super) mod scale;
pub(super) mod scheduled;
#[doc(hidden)]
pub mod successors;
