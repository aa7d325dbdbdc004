//! The entries of `sharedVolumes`. `fields` describes each field.

use base::ids::TreeId;
use serde::{Deserialize, Serialize};

use super::is_default;

/// A mount of a volume that belongs to the group of an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SharedVolume {
    pub name: String,
    pub target: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sub_path: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_copy: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_instance: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub tree: Option<TreeId>,
}

impl SharedVolume {
    /// The longest name. It becomes that of a directory.
    pub const NAME_BYTES_MAX: usize = 128;

    /// Whether a volume may have this name. The characters are those of Docker's volumes.
    pub fn is_name(name: &str) -> bool {
        name.len() <= Self::NAME_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
    }
}

impl crate::app::App {
    /// Whether it is a service that writes to volumes, such as a database. Commands that run and end are none.
    pub fn serves_data(&self) -> bool {
        let writes = self.has_persistent_volumes()
            || self
                .container
                .iter()
                .flat_map(|it| &it.volumes)
                .any(|it| matches!(it, super::Volume::External { .. }))
            || self.shared_volumes.iter().any(|mount| !mount.read_only);
        writes && !self.run_to_completion && !self.start_on_attach && self.schedule.is_none()
    }
}
