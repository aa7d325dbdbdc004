//! The data that the parts of Gantry exchange: app definitions, jobs, ids, resources, constraints, ports, and
//! the protocol between masters and agents.
//!
//! Everything here is pure: no I/O, no clock, no randomness, no tasks, and no locks except those of caches for
//! patterns (`app::pattern`) and time zones, which only save time. A document enters as JSON through
//! [`app::create`], [`app::update`], [`app::group`] or [`job::create`], where it is parsed, converted to its
//! canonical form and validated, and leaves as the JSON of Marathon or Metronome through `serde`. Where
//! Marathon's documentation and its code disagree, the code counts.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod app;
pub mod devices;
pub mod document_hints;
pub mod error_words;
pub mod exec;
pub mod features;
pub mod field;
pub mod field_change;
pub mod hex;
pub mod ids;
pub mod image;
pub mod image_pull;
pub mod job;
pub mod limits;
pub mod log_frame;
pub mod log_time;
pub mod lru;
pub mod policy;
pub mod port_conflict;
pub mod protocol;
pub mod random;
pub mod reader;
pub mod repeated_fields;
pub mod resources;
pub mod run_output;
pub mod runtime;
pub mod tagged;
pub mod task_ports;
pub mod time;
pub mod usage_history;
pub mod violation;
pub mod volumes;

pub use app::App;
pub use ids::{AgentId, AppId, DeploymentId, GroupId, InstanceId, JobId, KeyId, RunId, TaskId};
pub use job::Job;
pub use resources::Resources;
pub use time::Timestamp;
pub use violation::{Violation, Violations};
