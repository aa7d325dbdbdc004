//! Gives one container of a task its share of what the task has: devices, ports, volumes and the network.

use spec::app::devices::{Device, GPU};
use spec::task::task_ports::task_ports;
use spec::task::template::{ContainerRole, TemplateContainer};

use crate::core::LaunchRequest;
use crate::sandbox::Sandboxes;
use crate::task::TaskPart;

/// Describes the place of a container in its task; `None` if it is the only one.
pub(crate) fn describe(request: &LaunchRequest, sandboxes: &Sandboxes) -> Option<Box<TaskPart>> {
    let (container, task) = (request.container()?, &request.task);
    let template = container.template();
    // The ports that no container declares are those of a job's main container.
    let is_own = |name: Option<&str>| {
        let mut declared = template.containers().filter_map(|it| it.declared);
        declared.find(|it| it.endpoints.iter().any(|endpoint| Some(&*endpoint.name) == name))
            == container.declared
    };
    let ports = task_ports(task, &request.app, &request.host_ports);
    Some(Box::new(TaskPart {
        name: container.name.to_owned(),
        role: container.role,
        overrides_entrypoint: container.overrides_entrypoint(),
        network_holder: template.network_holder().map(|holder| task.of_container(holder.number)),
        host_ports: ports
            .iter()
            .filter(|port| is_own(port.declared.name))
            .filter_map(|port| port.host)
            .collect(),
        volumes: sandboxes.new_path(&task.of_container(0), false),
        mounts: container.ephemeral_mounts().cloned().collect(),
    }))
}

/// Returns those of the task's devices that a container gets. GPUs are divided as declared; an init container runs alone, and takes
/// the first ones. Other devices belong to the main container of a job.
pub(crate) fn devices_of(container: TemplateContainer<'_>, devices: Vec<Device>) -> Vec<Device> {
    let count = |it: TemplateContainer<'_>| it.resources().gpus as usize;
    let earlier = container.template().containers().take_while(|it| it.number < container.number);
    let taken = earlier.filter(|it| it.role != ContainerRole::Init).map(count).sum();
    let (gpus, others): (Vec<_>, Vec<_>) = devices.into_iter().partition(|device| device.kind == GPU);
    let has_others = container.declared.is_none() && !container.holds_network();
    gpus.into_iter()
        .skip(taken)
        .take(count(container))
        .chain(others.into_iter().filter(|_| has_others))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::launch::environment::tests::app;

    #[test]
    fn gpus_are_divided_as_declared_and_other_devices_go_to_the_main_container() {
        let resources = |gpus: u32| json!({"cpus": 1, "mem": 32, "disk": 0, "gpus": gpus});
        let container = |name: &str, gpus| json!({"name": name, "resources": resources(gpus)});
        let job = app(json!({"pod": {
            "main": resources(2),
            "initContainers": [container("init", 1)],
            "containers": [container("none", 0), container("one", 1)],
        }}));
        let device =
            |(kind, id): (&str, &str)| Device { kind: kind.into(), id: id.into(), model: String::new() };
        let all = [(GPU, "0"), ("fpga", "/dev/f"), (GPU, "1"), (GPU, "2")].map(device);
        let ids = |container| {
            devices_of(container, all.to_vec()).iter().map(|it| &*it.id).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(job.template().containers().map(ids).collect::<Vec<_>>(), ["0", "0 1 /dev/f", "", "2"]);
    }
}
