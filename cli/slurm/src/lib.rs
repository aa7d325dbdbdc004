//! Translates Slurm's commands, so that masters and agents know nothing of them. Pure.
//!
//! [`options`] reads a submission, and [`submission`] makes it a job for the machines of a [`site`]. Its tasks follow a [`launch`], and
//! each `srun` in it is a [`step`]. In the other direction, runs become [`rows`], which [`reports`] prints.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod dependency;
pub mod hosts;
pub mod launch;
pub mod options;
mod other_options;
pub mod recorded;
pub mod reports;
pub mod rows;
pub mod scontrol;
mod shape;
pub mod sinfo;
pub mod site;
pub mod step;
pub mod submission;
#[cfg(test)]
mod tests;
pub mod values;

/// The variables of a process.
pub type Variables = std::collections::BTreeMap<String, String>;

/// The release of Slurm whose behavior is followed. Tools read it to choose their options.
pub const VERSION: &str = "22.05.8";
