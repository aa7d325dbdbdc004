//! Devices of a machine, such as GPUs. A task has its devices for itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::limits::{AGENT_DEVICES_MAX, DEVICE_KIND_BYTES_MAX};

/// The kind of the devices that documents ask for with `gpus`.
pub const GPU: &str = "gpu";
/// Maximum length of the id or the model of a device.
const TEXT_BYTES_MAX: usize = 255;

/// Identifies a device on its agent. The path of a device node begins with `/`. Anything else is an NVIDIA GPU, by its UUID
/// or, where the agent does not know it, by its number.
pub type DeviceId = Arc<str>;

/// A device that an agent offers. It is a fixed structure: a further field would be one of
/// [`AgentInfo`](crate::wire::AgentInfo).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// What apps ask for: [`GPU`], or the name that the agent's operator has given.
    pub kind: String,
    /// Identifies the device on the agent.
    pub id: DeviceId,
    /// The name of the model, for people; empty if it is not known.
    pub model: String,
}

/// Whether the device with this id is a device node, and not an NVIDIA GPU.
pub fn is_node(id: &str) -> bool {
    id.starts_with('/')
}

/// Checks the name of a kind of devices. It becomes a part of the name of an environment variable.
pub fn check_kind(kind: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=DEVICE_KIND_BYTES_MAX).contains(&kind.len()) && kind.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "'{}' is not a name of devices: write 1 to {DEVICE_KIND_BYTES_MAX} lower-case letters, digits and hyphens",
        beginning(kind)
    ))
}

/// Checks the name of a kind of devices that a document asks for in `devices`.
pub(crate) fn check_requested_kind(kind: &str) -> Result<(), String> {
    if kind == GPU {
        return Err("GPUs have a field of their own: write `\"gpus\": 1`".to_owned());
    }
    check_kind(kind)
}

/// Returns the first characters of a text that may be long.
fn beginning(text: &str) -> String {
    text.chars().take(32).collect()
}

/// Checks the devices of an agent. The agent calls this when it starts, the master when an agent registers.
pub fn check_devices(devices: &[Device]) -> Result<(), String> {
    if devices.len() > AGENT_DEVICES_MAX {
        return Err(format!("{} devices, more than {AGENT_DEVICES_MAX}", devices.len()));
    }
    let mut ids = BTreeSet::new();
    for Device { kind, id, model } in devices {
        check_kind(kind)?;
        // Tasks get the ids as a list with commas.
        let is_valid = |text: &str| text.len() <= TEXT_BYTES_MAX && !text.contains([',', '\0', '\n']);
        if id.is_empty() || !is_valid(id) || model.len() > TEXT_BYTES_MAX {
            return Err(format!(
                "device '{}': its path has a comma or more than {TEXT_BYTES_MAX} bytes; use a link to it",
                beginning(id)
            ));
        }
        if !ids.insert(id) {
            return Err(format!("device '{id}' is given twice"));
        }
    }
    Ok(())
}

impl App {
    /// Returns how many devices of each kind a task needs, GPUs first.
    pub fn devices_by_kind(&self) -> impl Iterator<Item = (&str, u32)> {
        let gpus = (self.gpus > 0).then_some((GPU, self.gpus));
        gpus.into_iter().chain(self.devices.iter().map(|(kind, count)| (kind.as_str(), *count)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_with_wrong_names_or_repeated_ids_are_refused() {
        let device =
            |kind: &str, id: &str| Device { kind: kind.to_owned(), id: id.into(), model: String::new() };
        let good = [device(GPU, "GPU-1"), device("fpga", "/dev/fpga0"), device("fpga", "/dev/fpga1")];
        assert_eq!(check_devices(&good), Ok(()));
        let long = "x".repeat(256);
        for (wrong, word) in [
            (vec![device("", "0")], "not a name"),
            (vec![device("FPGA", "0")], "not a name"),
            (vec![device(&long, "0")], "not a name"),
            (vec![device(GPU, "")], "comma"),
            (vec![device(GPU, "/dev/a,b")], "comma"),
            (vec![device(GPU, &long)], "255"),
            (vec![device(GPU, "0"), device("fpga", "0")], "twice"),
            ((0..257).map(|n| device(GPU, &n.to_string())).collect(), "257"),
        ] {
            let error = check_devices(&wrong).unwrap_err();
            assert!(error.contains(word), "{error}");
        }
    }
}
