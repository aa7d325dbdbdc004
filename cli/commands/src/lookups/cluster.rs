//! Which features the masters have, and the paths of policies and volumes.

use api::VolumeInfo;

use super::ids::url_segment;

pub(crate) fn policy_path(group: &str) -> String {
    format!("/v1/policies/{}", url_segment(group.trim_matches('/')))
}

pub fn path_of(volume: &VolumeInfo) -> String {
    format!("/v1/volumes/{}", url_segment(&volume.task_id))
}

/// Returns the parameters that name volumes which are to start empty, each after a `&`.
pub(crate) fn start_empty_query(names: &[String]) -> String {
    names.iter().map(|name| format!("&startEmpty={}", url_segment(name))).collect()
}
