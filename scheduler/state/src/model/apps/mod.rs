//! Apps and groups, with their deployments and releases.

pub(crate) mod app;
pub(crate) mod app_indexes;
pub(crate) mod autoscaling;
pub(crate) mod definition_changes;
pub(crate) mod dependency_conditions;
pub(super) mod deployment;
pub(crate) mod expiry;
pub(super) mod forced_stop;
pub(crate) mod group;
pub(crate) mod group_command;
pub(crate) mod group_releases;
pub(crate) mod history;
pub(super) mod members;
pub(crate) mod per_agent;
pub(crate) mod primary;
pub(crate) mod project;
pub(crate) mod release;
pub(crate) mod release_parts;
pub(super) mod scheduled_runs;
pub(super) mod shared_machine;
pub(crate) mod versions;
pub(crate) mod working_versions;
