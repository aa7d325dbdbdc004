//! Gives a container its devices: NVIDIA GPUs through a device request, any others as device nodes. Where the engine knows the GPUs
//! by the Container Device Interface (CDI), the request names them that way. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use bollard::models::{ContainerCreateBody, DeviceMapping, DeviceRequest};
use spec::app::DockerParameter;
use spec::app::devices::is_node;
use spec::limits::AGENT_DEVICES_MAX;

use super::create::host;
use super::parameters;
use crate::task::LaunchSpec;

/// The driver of device requests that name CDI devices.
const CDI: &str = "cdi";
/// The beginning of the CDI names of NVIDIA GPUs. A UUID, an index or `all` follows.
const NVIDIA_GPU: &str = "nvidia.com/gpu=";

pub(super) fn apply(launch: &LaunchSpec, body: &mut ContainerCreateBody) -> Result<(), String> {
    let (nodes, gpus): (Vec<&str>, Vec<&str>) =
        launch.devices.iter().map(|id| &**id).partition(|id| is_node(id));
    for node in nodes {
        host(body).devices.get_or_insert_default().push(DeviceMapping {
            path_on_host: Some(node.to_owned()),
            path_in_container: Some(node.to_owned()),
            cgroup_permissions: Some("rwm".to_owned()),
        });
    }
    let value = if !gpus.is_empty() {
        // The GPUs of the task replace those that parameters of the app ask for.
        host(body).device_requests.get_or_insert_default().retain(|request| !is_for_gpus(request));
        format!("device={}", gpus.join(","))
    } else if launch.app.gpus > 0 && launch.devices.is_empty() && !has_gpus(body) {
        // Masters of earlier versions only count GPUs, and do not say which ones the task has.
        "all".to_owned()
    } else {
        return Ok(());
    };
    parameters::apply(&[DockerParameter { key: "gpus".to_owned(), value }], body)
}

/// Whether the value of a `device` parameter is a CDI name, `vendor/class=name`, and not a path.
pub(super) fn is_cdi_name(value: &str) -> bool {
    let kind = value.split_once('=').and_then(|(kind, _)| kind.split_once('/'));
    kind.is_some_and(|(vendor, class)| !vendor.is_empty() && !class.contains('/'))
}

/// The request for the CDI devices with these names.
pub(super) fn cdi_request(names: Vec<String>) -> DeviceRequest {
    DeviceRequest { driver: Some(CDI.to_owned()), device_ids: Some(names), ..DeviceRequest::default() }
}

fn is_for_gpus(request: &DeviceRequest) -> bool {
    request.driver.is_none() || request.device_ids.iter().flatten().any(|id| id.starts_with(NVIDIA_GPU))
}

/// Whether the container gets NVIDIA GPUs.
pub(super) fn has_gpus(body: &ContainerCreateBody) -> bool {
    body.host_config.iter().flat_map(|host| host.device_requests.iter().flatten()).any(is_for_gpus)
}

/// Asks for GPUs by their CDI names if the engine offers all of them. With NVIDIA's older hook, systemd does not know that a
/// container has them, and takes them away at its next `daemon-reload`.
pub(super) fn prefer_cdi(body: &mut ContainerCreateBody, is_offered: impl Fn(&str) -> bool) {
    for request in host(body).device_requests.iter_mut().flatten().filter(|request| request.driver.is_none())
    {
        let ids = match (&request.device_ids, request.count) {
            (Some(ids), _) => ids.clone(),
            (None, Some(count @ 0..)) => {
                (0..count).take(AGENT_DEVICES_MAX).map(|index| index.to_string()).collect()
            }
            (None, _) => vec!["all".to_owned()],
        };
        let names: Vec<String> = ids.iter().map(|id| format!("{NVIDIA_GPU}{id}")).collect();
        if !names.is_empty() && names.iter().all(|name| is_offered(name)) {
            *request = cdi_request(names);
        }
    }
}
