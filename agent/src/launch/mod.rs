//! Prepares the launch of a task: its environment, and what its rights allow.

pub(crate) mod batch;
pub mod environment;
pub(crate) mod gang;
pub(crate) mod parts;
pub(crate) mod rights;
