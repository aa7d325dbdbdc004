//! Builds the answers that both the REST API and the web UI show.

pub mod cluster_status;
pub mod measured_agents;
