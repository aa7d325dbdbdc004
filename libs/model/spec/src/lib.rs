//! The data that the parts of Gantry exchange: app definitions, jobs, resources, constraints, ports, and
//! the protocol between masters and agents.
//!
//! Everything here is pure: no I/O, no clock, no randomness, no tasks, and no locks except those of caches for
//! patterns (`app::pattern`) and time zones, which only save time. A document enters as JSON through
//! [`app::create`], [`app::update`], [`app::group`], [`pod::create`] or [`job::create`], where it is parsed, converted to its
//! canonical form and validated, and leaves as the JSON of Marathon or Metronome through `serde`. Where
//! Marathon's documentation and its code disagree, the code counts.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod app;
pub mod backups;
pub mod dns;
pub mod explain;
pub mod job;
pub mod limits;
pub mod policy;
pub mod primitives;
pub mod quota;
pub mod reader;
mod schemas;
pub mod streams;
pub mod task;
pub mod validation;
pub mod wire;

/// The protocol between agents and masters, with the types that its messages carry.
pub mod protocol {
    pub use crate::app::KILL_GRACE_MILLIS;
    pub use crate::job::InstanceIdentity;
    pub use crate::task::runtime::Runtimes;
    pub use crate::wire::*;
}

/// What agents say about the pull of an image.
pub mod image_pull {
    pub use crate::task::agent_text::without_counts;
    pub use crate::task::image_pull::*;
}

pub use app::{cluster_network, devices, pod, routing};
pub use base::{ids, serde_as_tagged_fields, tagged_fields};
pub use explain::{document_hints, error_words, field_change};
pub use primitives::{hex, lru, random, resources, tagged, time};
pub use streams::{log_frame, log_time, run_output, usage_history};
pub use task::{agent_text, fault, image, port_conflict, runtime, task_ports, template, volumes};
pub use validation::{features, field, repeated_fields, violation};
pub use wire::{exec, network};

pub use app::App;
pub use ids::{AgentId, AppId, DeploymentId, GroupId, InstanceId, JobId, KeyId, RunId, TaskId, TreeId};
pub use job::Job;
pub use resources::Resources;
pub use time::Timestamp;
pub use validation::grant::{Grant, MissingGrant};
pub use violation::{Violation, Violations};
