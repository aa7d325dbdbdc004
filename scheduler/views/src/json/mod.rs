//! Builds the answers of the REST API from the state. The web UI shows some of them, too.

pub mod accounting;
pub mod agent;
pub mod app;
pub mod app_status;
pub mod backups;
pub mod change_plan;
pub mod channels;
pub mod cluster_status;
pub mod deployment;
pub mod firewall;
pub mod ingress;
pub mod job;
pub mod load;
pub mod machines;
pub mod masters;
pub mod measured_agents;
pub mod network;
pub mod outcome;
pub mod pod;
pub mod project;
pub mod queue;
pub mod releases;
pub mod results;
pub mod run_list;
pub mod shares;
pub mod task;
pub mod timeline;
pub mod volumes;

/// Returns the texts of ids.
fn texts(ids: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    ids.into_iter().map(|id| id.to_string()).collect()
}
