//! The devices of the machine: finds NVIDIA GPUs, and tells tasks which devices they have.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use spec::app::App;
use spec::app::devices::{Device, DeviceId, GPU, is_node};
use spec::limits::AGENT_DEVICES_MAX;
use spec::task::runtime::RuntimeKind;
use tokio::sync::oneshot;
use tracing::warn;

/// Where the NVIDIA driver describes its GPUs, each in a directory with the name of its place on the bus.
const NVIDIA_GPUS: &str = "/proc/driver/nvidia/gpus";
/// Time in which the driver has to describe them. It may have to start them first, and a broken GPU can block it.
const SEARCH_MAX: Duration = Duration::from_secs(30);

/// Finds the NVIDIA GPUs of the machine.
pub(crate) async fn find_gpus() -> Vec<Device> {
    let (sender, found) = oneshot::channel();
    // Not a thread of the runtime, which would wait for it at its end.
    std::thread::spawn(move || sender.send(nvidia_gpus(Path::new(NVIDIA_GPUS), Path::new("/dev"))));
    match tokio::time::timeout(SEARCH_MAX, found).await {
        Ok(Ok(gpus)) => gpus,
        _ => {
            warn!("the NVIDIA driver does not answer; the agent offers no GPUs until it is started again");
            Vec::new()
        }
    }
}

/// Returns the GPUs in the order of their places on the bus, so that neighbours are next to each other.
fn nvidia_gpus(driver: &Path, nodes: &Path) -> Vec<Device> {
    let entries = fs::read_dir(driver).into_iter().flatten().flatten();
    let mut directories: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    directories.sort();
    directories.iter().filter_map(|directory| nvidia_gpu(directory, nodes)).collect()
}

/// Returns one GPU, unless the driver excludes it or cannot start it.
fn nvidia_gpu(directory: &Path, nodes: &Path) -> Option<Device> {
    let read = || fs::read_to_string(directory.join("information")).ok();
    let mut text = read()?;
    if uuid(&text).is_none() {
        // The driver knows the UUID once the GPU is in use.
        let _in_use = File::open(nodes.join(format!("nvidia{}", field(&text, "Device Minor"))));
        text = read()?;
    }
    if field(&text, "GPU Excluded") == "Yes" {
        return None;
    }
    let Some(uuid) = uuid(&text) else {
        warn!(gpu = %directory.display(), "the NVIDIA driver cannot start a GPU, which is left out");
        return None;
    };
    Some(Device { kind: GPU.to_owned(), id: uuid.into(), model: field(&text, "Model").to_owned() })
}

/// Returns the UUID, such as `GPU-be4c1a2e-...`. It consists of question marks while the driver does not know it.
fn uuid(information: &str) -> Option<&str> {
    Some(field(information, "GPU UUID")).filter(|uuid| uuid.starts_with("GPU-") && !uuid.contains('?'))
}

/// Returns the value of a field, whose line is `Name: value`; empty if there is none.
fn field<'a>(information: &'a str, name: &str) -> &'a str {
    let value = information.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().trim()
}

/// Returns the devices that an agent offers: as many GPUs as the option says or else all that were found, and `others`.
/// Without a driver the GPUs only have numbers.
pub fn offered(found: &[Device], gpus: Option<u32>, others: &[Device]) -> Vec<Device> {
    let count =
        gpus.map_or(found.len(), |gpus| gpus as usize).min(AGENT_DEVICES_MAX.saturating_sub(others.len()));
    let numbered = |number: usize| {
        let id = number.to_string().into();
        Device { kind: GPU.to_owned(), id, model: String::new() }
    };
    let gpus: Vec<Device> = match found {
        [] => (0..count).map(numbered).collect(),
        found => found.to_vec(),
    };
    if gpus.len() < count {
        warn!(found = gpus.len(), gpus = count, "the machine has fewer GPUs than --gpus says");
    }
    gpus.into_iter().take(count).chain(others.iter().cloned()).collect()
}

/// Returns the device nodes that the machine does not have now.
pub(crate) fn missing_nodes<'a>(ids: impl IntoIterator<Item = &'a DeviceId>) -> Vec<&'a str> {
    let nodes = ids.into_iter().map(|id| &**id).filter(|id| is_node(id));
    nodes.filter(|node| !Path::new(node).exists()).collect()
}

/// Returns the devices of a task; an error if the agent has stopped offering one since the task was placed.
pub fn find(offered: &[Device], ids: &[DeviceId]) -> Result<Vec<Device>, String> {
    let find = |id: &DeviceId| offered.iter().find(|device| device.id == *id).cloned();
    ids.iter().map(|id| find(id).ok_or_else(|| format!("the agent no longer offers device {id}"))).collect()
}

/// Returns the variable with the numbers that the GPUs of a task have among the `offered` ones, if it has any.
pub(crate) fn gpu_numbers(offered: &[Device], own: &[Device]) -> Option<(String, String)> {
    let gpus = offered.iter().filter(|device| device.kind == GPU).enumerate();
    let numbers: Vec<String> =
        gpus.filter(|(_, gpu)| own.contains(gpu)).map(|(number, _)| number.to_string()).collect();
    (!numbers.is_empty()).then(|| ("GANTRY_GPUS".to_owned(), numbers.join(",")))
}

/// Returns the variables by which a task finds its devices. They replace those of its app. On a machine with NVIDIA GPUs a
/// process sees only its own; a container has no others.
pub fn variables(
    app: &App,
    devices: &[Device],
    runtime: RuntimeKind,
    has_nvidia_gpus: bool,
) -> BTreeMap<String, String> {
    let (nodes, gpus): (Vec<&Device>, Vec<&Device>) = devices.iter().partition(|device| is_node(&device.id));
    let mut paths: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    nodes.iter().for_each(|device| paths.entry(&device.kind).or_default().push(&device.id));
    let name = |kind: &str| format!("GANTRY_DEVICE_{}", kind.to_uppercase().replace('-', "_"));
    let mut variables: BTreeMap<String, String> =
        paths.iter().map(|(kind, paths)| (name(kind), paths.join(","))).collect();
    // Masters of earlier versions only count GPUs, and do not say which ones the task has.
    let is_known = app.gpus == 0 || devices.iter().any(|device| device.kind == GPU);
    if runtime == RuntimeKind::Process && has_nvidia_gpus && is_known {
        let ids = gpus.iter().map(|device| &*device.id).collect::<Vec<_>>().join(",");
        // Programs that start containers read the second one, for which an empty text means all GPUs.
        let for_containers = if ids.is_empty() { "void".to_owned() } else { ids.clone() };
        variables.insert("CUDA_VISIBLE_DEVICES".to_owned(), ids);
        variables.insert("NVIDIA_VISIBLE_DEVICES".to_owned(), for_containers);
    }
    variables
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::launch::environment::tests::app;

    /// Returns the text of the driver, as `/proc/driver/nvidia/gpus/*/information` has it.
    fn information(uuid: &str, minor: u32, is_excluded: &str) -> String {
        format!(
            "Model: \t\t NVIDIA T4\nIRQ:   \t\t 33\nGPU UUID: \t {uuid}\nBus Location: \t 0000:00:1e.0\n\
             Device Minor: \t {minor}\nGPU Excluded:\t {is_excluded}\n"
        )
    }

    fn device(kind: &str, id: &str) -> Device {
        Device { kind: kind.to_owned(), id: id.into(), model: String::new() }
    }

    #[test]
    fn gpus_are_found_in_the_order_of_the_bus_without_those_that_cannot_be_used() {
        let root = tempfile::tempdir().unwrap();
        for (place, text) in [
            ("0000:81:00.0", information("GPU-3", 0, "No")),
            ("0000:07:00.0", information("GPU-1", 1, "No")),
            ("0000:0a:00.0", information("GPU-2", 2, "Yes")),
            ("0000:0f:00.0", information("GPU-????????-????-????-????-????????????", 3, "No")),
        ] {
            fs::create_dir(root.path().join(place)).unwrap();
            fs::write(root.path().join(place).join("information"), text).unwrap();
        }
        let found = nvidia_gpus(root.path(), Path::new("/nonexistent"));
        let found: Vec<_> = found.iter().map(|gpu| (&*gpu.id, gpu.model.as_str())).collect();
        assert_eq!(found, [("GPU-1", "NVIDIA T4"), ("GPU-3", "NVIDIA T4")]);
        assert_eq!(nvidia_gpus(Path::new("/nonexistent"), Path::new("/dev")), []);
    }

    #[test]
    fn only_device_nodes_can_be_missing() {
        let ids = ["GPU-1", "/dev/null", "/dev/none"].map(DeviceId::from);
        assert_eq!(missing_nodes(&ids), ["/dev/none"]);
    }

    #[test]
    fn options_choose_among_the_gpus_that_were_found_or_stand_for_them() {
        let (found, other) = ([device(GPU, "GPU-1"), device(GPU, "GPU-2")], [device("fpga", "/dev/fpga0")]);
        for (found, gpus, expected) in [
            (&found[..], None, &["GPU-1", "GPU-2", "/dev/fpga0"][..]),
            (&found, Some(1), &["GPU-1", "/dev/fpga0"]),
            (&found, Some(0), &["/dev/fpga0"]),
            (&found, Some(8), &["GPU-1", "GPU-2", "/dev/fpga0"]),
            (&[], Some(2), &["0", "1", "/dev/fpga0"]),
            (&[], None, &["/dev/fpga0"]),
        ] {
            let offered = offered(found, gpus, &other);
            let ids: Vec<&str> = offered.iter().map(|device| &*device.id).collect();
            assert_eq!(ids, expected);
        }
    }

    #[test]
    fn a_process_sees_only_its_own_gpus() {
        let of = |gpus: u32, devices: &[Device], runtime, has_gpus| {
            let variables = variables(&app(json!({ "gpus": gpus })), devices, runtime, has_gpus);
            variables.into_iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        let (process, docker) = (RuntimeKind::Process, RuntimeKind::Docker);
        let two = [device(GPU, "GPU-1"), device(GPU, "GPU-3")];
        let cuda = "CUDA_VISIBLE_DEVICES=GPU-1,GPU-3 NVIDIA_VISIBLE_DEVICES=GPU-1,GPU-3";
        assert_eq!(of(2, &two, process, true), cuda);
        assert_eq!(of(0, &[], process, true), "CUDA_VISIBLE_DEVICES= NVIDIA_VISIBLE_DEVICES=void");
        assert_eq!(of(1, &[], process, true), "", "an earlier version has placed it");
        assert_eq!((of(0, &[], process, false), of(2, &two, docker, true)), (String::new(), String::new()));
        let cards =
            [device("smart-nic", "/dev/a"), device("smart-nic", "/dev/b"), device(GPU, "/dev/dri/card0")];
        let paths = "GANTRY_DEVICE_GPU=/dev/dri/card0 GANTRY_DEVICE_SMART_NIC=/dev/a,/dev/b";
        assert_eq!(of(1, &cards, docker, false), paths);
    }
}
