//! Tests of the state, one file for each topic.

mod access;
mod agents;
mod alerts;
mod app_indexes;
mod arrays;
mod backups;
mod certificates;
mod dependencies;
mod deploy;
mod deployments;
mod devices;
mod evictions;
mod external_volumes;
mod failures;
mod formats;
mod gangs;
mod group_releases;
mod groups;
mod histories;
mod jobs;
mod kills;
mod levels;
mod mirrors;
mod network;
mod per_agent;
mod placements;
mod pods;
mod queries;
mod quotas;
mod releases;
mod reports;
pub mod resident;
mod reverts;
mod routing;
mod snapshots;
mod store;
mod submitters;
mod task_inputs;
mod time_repair;
mod trust;
mod volume_transfers;
mod volumes;

use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId, MasterId, TaskId};
use base::limits::{DEPLOYMENTS_MAX, VERSIONS_BYTES_MAX, VERSIONS_MAX};
use base::time::Timestamp;
use serde_json::{Value, json};
use spec::app::{App, StoredApp};
use spec::primitives::resources::Resources;
use spec::wire::{AgentInfo, TaskReport, TaskState};
use uuid::Uuid;

use super::*;
use crate::testing::cluster::*;
use crate::testing::runs::*;
