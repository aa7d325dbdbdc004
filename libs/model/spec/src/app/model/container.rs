//! The container an app runs in and its volumes, as canonical data (marathon.md sections 2.5 and 2.7).

use serde::{Deserialize, Serialize};

use super::PortMapping;
use super::is_default;

/// The container that a task runs in (marathon.md section 2.5).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Container {
    #[serde(rename = "type")]
    pub kind: ContainerType,
    #[serde(default, skip_serializing_if = "is_default")]
    pub docker: Option<DockerImage>,
    pub volumes: Vec<Volume>,
    /// Absent in host mode.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port_mappings: Option<Vec<PortMapping>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub linux_info: Option<LinuxInfo>,
}

/// The containerizer that starts the container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ContainerType {
    Mesos,
    Docker,
}

/// The image and the options to run it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DockerImage {
    pub image: String,
    pub force_pull_image: bool,
    pub privileged: bool,
    #[serde(default)]
    pub parameters: Vec<DockerParameter>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub pull_config: Option<PullConfig>,
}

/// One `docker run` option.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerParameter {
    pub key: String,
    pub value: String,
}

/// Label of a container with the id of the agent's data directory, which tells the containers of several agents on one
/// machine apart.
pub const DATA_DIR_LABEL: &str = "gantry.owner";
/// Label of a container with the full task id.
pub const TASK_LABEL: &str = "gantry.task";
/// Label that Mesos set and that other programs read (marathon.md section 4.1).
pub const MESOS_TASK_LABEL: &str = "MESOS_TASK_ID";

/// Checks the value of the `docker run` option `label`. Fails if it would replace a label that agents set.
pub fn check_docker_label(value: &str) -> Result<(), String> {
    let name = value.split('=').next().unwrap_or_default();
    if [DATA_DIR_LABEL, TASK_LABEL, MESOS_TASK_LABEL].contains(&name) {
        return Err(format!("the label {name} is reserved: agents set it to find their containers"));
    }
    Ok(())
}

/// Parses a number of bytes as Docker's client does, with an optional binary unit (`64m`, `1.5g`, `512kb`, `2GiB`); `-1`
/// means no limit. Fails with what is expected instead.
pub fn docker_size(text: &str) -> Result<i64, String> {
    let invalid = || "expected a size such as 64m".to_owned();
    let text = text.trim();
    if text == "-1" {
        return Ok(-1);
    }
    let digits = text.trim_end_matches(|character: char| character.is_ascii_alphabetic() || character == ' ');
    let amount: f64 = digits.parse().map_err(|_| invalid())?;
    let unit = text[digits.len()..].trim().to_ascii_lowercase();
    let unit = unit.strip_suffix("ib").or_else(|| unit.strip_suffix('b')).unwrap_or(&unit);
    let power = match unit {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        "p" => 5,
        _ => return Err(invalid()),
    };
    let total = amount * 1024_f64.powi(power);
    if total.is_finite() && (0.0..9e18).contains(&total) { Ok(total as i64) } else { Err(invalid()) }
}

/// A secret with registry credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullConfig {
    pub secret: String,
}

/// Seccomp and IPC settings of a MESOS container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LinuxInfo {
    #[serde(default, skip_serializing_if = "is_default")]
    pub seccomp: Option<Seccomp>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipc_info: Option<IpcInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Seccomp {
    #[serde(default, skip_serializing_if = "is_default")]
    pub profile_name: Option<String>,
    pub unconfined: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IpcInfo {
    pub mode: IpcMode,
    #[serde(default, skip_serializing_if = "is_default")]
    pub shm_size: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum IpcMode {
    Private,
    ShareParent,
}

/// A volume that is mounted at `containerPath` (marathon.md section 2.7).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum Volume {
    Persistent { container_path: String, mode: VolumeMode, persistent: PersistentVolume },
    External { container_path: String, mode: VolumeMode, external: ExternalVolume },
    Secret { container_path: String, secret: String },
    Host { container_path: String, host_path: String, mode: VolumeMode },
}

impl Volume {
    /// Returns the path of the volume inside the container. A relative one is in the sandbox.
    pub fn container_path(&self) -> &str {
        match self {
            Self::Persistent { container_path, .. }
            | Self::External { container_path, .. }
            | Self::Secret { container_path, .. }
            | Self::Host { container_path, .. } => container_path,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum VolumeMode {
    Ro,
    Rw,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PersistentVolume {
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub kind: Option<PersistentVolumeType>,
    pub size: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_size: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub profile_name: Option<String>,
    /// Shown even when empty, as Marathon does.
    #[serde(default)]
    pub constraints: Vec<Vec<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PersistentVolumeType {
    Root,
    Path,
    Mount,
}

/// A volume of an external storage system. `options` keeps the provider's own format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalVolume {
    #[serde(default, skip_serializing_if = "is_default")]
    pub size: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub provider: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: serde_json::Map<String, serde_json::Value>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: Option<bool>,
}

impl ExternalVolume {
    /// Whether only one task may use the volume: that of a Docker volume driver (DVDI) which is not declared as shared.
    pub fn is_exclusive(&self) -> bool {
        self.provider.as_deref() == Some("dvdi") && self.shared != Some(true)
    }
}
