//! Starts the runs of jobs, and follows their tasks.

pub(super) mod arrays;
pub(super) mod gangs;
pub(super) mod inputs;
#[doc(hidden)]
pub mod runs;
pub mod spare;
mod temporary;
