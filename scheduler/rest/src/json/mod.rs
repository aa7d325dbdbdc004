//! The answers that `views::json` does not build: those that are streamed in parts, and those in formats of their own.

pub(crate) mod event;
pub(crate) mod group;
pub(crate) mod info;
mod metric_help;
pub(crate) mod metrics;
pub(crate) mod policy;
