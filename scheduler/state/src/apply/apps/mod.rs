//! Changes apps and groups, and runs their deployments and releases.

pub(super) mod autoscaling;
pub(super) mod backoff;
pub(super) mod dependencies;
pub(super) mod deploy;
pub(super) mod deploy_checks;
pub(super) mod deploy_plan;
mod deploy_previews;
pub(super) mod deployments;
pub(super) mod expiry;
pub(super) mod group_releases;
pub(super) mod groups;
pub(super) mod images;
pub(super) mod instance_indexes;
pub(super) mod release_parts;
pub(super) mod releases;
pub(super) mod restart_together;
