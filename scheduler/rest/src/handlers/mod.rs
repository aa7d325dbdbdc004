//! The handlers of the routes. They read the published state and turn requests into commands.

pub(crate) mod agents;
pub(crate) mod apply_set;
pub(crate) mod apps;
pub(crate) mod changes;
pub(crate) mod deployments;
pub(crate) mod docs;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod groups;
pub(crate) mod images;
pub(crate) mod ingress;
pub(crate) mod jobs;
pub(crate) mod logs;
pub(crate) mod masters;
pub(crate) mod metrics;
pub(crate) mod pods;
pub(crate) mod queue;
pub(crate) mod quotas;
pub(crate) mod rejections;
pub(crate) mod rights;
pub(crate) mod status;
pub(crate) mod task_files;
pub(crate) mod tasks;
pub(crate) mod trees;
pub(crate) mod trust;
pub(crate) mod volumes;
