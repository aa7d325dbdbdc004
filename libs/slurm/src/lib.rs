//! Translates Slurm's commands, so that masters and agents know nothing of them. Pure.
//!
//! [`options`] reads a submission, and [`submission`] makes it a job whose task follows a [`launch`]. In the other direction, runs
//! become [`rows`], which [`reports`] prints.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod launch;
pub mod options;
pub mod reports;
pub mod rows;
pub mod submission;
#[cfg(test)]
mod tests;
pub mod values;

/// The variables of a process.
pub type Variables = std::collections::BTreeMap<String, String>;
