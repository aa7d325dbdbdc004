//! Which features the masters have, and the paths of policies and volumes.

use anyhow::bail;
use api::VolumeInfo;
use client::{MasterClient, StatusCode};
use serde_json::Value;

use super::ids::url_segment;

/// Fails if the leader is older than 0.4, and so would ignore `what`.
pub async fn require_0_4(master: &MasterClient, what: &str) -> anyhow::Result<()> {
    require_route(master, "/v2/pods?limit=1", "0.4", what).await
}

/// Fails if the leader is older than 0.5.
pub async fn require_0_5(master: &MasterClient, what: &str) -> anyhow::Result<()> {
    require_route(master, "/v1/volume-copies", "0.5", what).await
}

/// Fails if the leader is older than 0.6.
pub async fn require_0_6(master: &MasterClient, what: &str) -> anyhow::Result<()> {
    require_route(master, "/v1/machines", "0.6", what).await
}

async fn require_route(master: &MasterClient, path: &str, release: &str, what: &str) -> anyhow::Result<()> {
    match master.get::<Value>(path).await {
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => {
            bail!(
                "the masters do not support {what}: upgrade them to {release} or later. Nothing was changed"
            )
        }
        // The change itself reports any other error.
        _ => Ok(()),
    }
}

pub fn policy_path(group: &str) -> String {
    format!("/v1/policies/{}", url_segment(group.trim_matches('/')))
}

pub fn path_of(volume: &VolumeInfo) -> String {
    format!("/v1/volumes/{}", url_segment(&volume.task_id))
}

/// Returns the parameters that name volumes which are to start empty, each after a `&`.
pub fn start_empty_query(names: &[String]) -> String {
    names.iter().map(|name| format!("&startEmpty={}", url_segment(name))).collect()
}
