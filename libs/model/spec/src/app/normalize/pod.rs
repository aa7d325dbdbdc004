//! Describes the instance of a pod as a whole, in the fields of an app: what its containers reserve, their ports, their health
//! checks and their persistent volumes.

use crate::app::model::*;
use crate::app::raw::{RawApp, RawContainer, RawLimit, RawLimits};

/// Fills in these fields from the containers, after `networks`. The document is not validated yet.
pub(super) fn flatten(raw: &mut RawApp) {
    let Some(mut pod) = raw.pod.take() else { return };
    let has_mode = |mode| raw.networks().iter().any(|network| network.mode == mode);
    let (is_host_mode, has_own_address) = (has_mode(NetworkMode::Host), has_mode(NetworkMode::Container));
    for endpoint in pod.containers.iter_mut().flat_map(|container| &mut container.endpoints) {
        endpoint.host_port = endpoint.host_port.or((!has_own_address).then_some(0));
    }
    let executor = *raw.executor_resources.get_or_insert(ExecutorResources::DEFAULT);
    let ContainerResources { cpus, mem, disk, gpus } = pod.resources(Some(executor));
    (raw.cpus, raw.mem, raw.disk, raw.gpus) = (Some(cpus), Some(mem), Some(disk), Some(gpus));
    raw.resource_limits = memory_limit(&pod, executor).map(|mem| RawLimits { cpus: None, mem: Some(mem) });
    raw.health_checks = Some(health_checks(&pod));
    raw.task_kill_grace_period_seconds = longest_grace_period(&pod);

    let mappings = pod.containers.iter().flat_map(|container| &container.endpoints).map(PodEndpoint::mapping);
    let definition = |PortMapping { host_port, labels, name, protocol, .. }| PortDefinition {
        labels,
        name,
        port: host_port.unwrap_or(0),
        protocol,
    };
    raw.require_ports = Some(is_host_mode);
    raw.port_definitions = is_host_mode.then(|| mappings.clone().map(definition).collect());
    let port_mappings = (!is_host_mode).then(|| mappings.collect());
    let persistent = |volume: &PodVolume| {
        let persistent = volume.persistent.clone()?;
        Some(Volume::Persistent { container_path: volume.name.clone(), mode: VolumeMode::Rw, persistent })
    };
    let volumes = pod.volumes.iter().filter_map(persistent).collect();
    let container = RawContainer { volumes, port_mappings, ..RawContainer::bare() };
    raw.container = (container != RawContainer::bare()).then_some(container);
    raw.pod = Some(pod);
}

/// Returns the memory that the containers may use together, which counts for the limits of groups; `None` if that is what they
/// reserve.
fn memory_limit(pod: &Pod, executor: ExecutorResources) -> Option<RawLimit> {
    let limit = |container: &PodContainer| container.resource_limits.as_ref()?.mem;
    pod.all_containers().find_map(limit)?;
    if pod.all_containers().any(|container| limit(container) == Some(Limit::Unlimited)) {
        return Some(RawLimit::Text("unlimited".to_owned()));
    }
    Some(RawLimit::Amount(pod.total(executor.mem, 0.0, |container| match limit(container) {
        Some(Limit::Amount(mem)) => mem,
        _ => container.resources.mem,
    })))
}

fn longest_grace_period(pod: &Pod) -> Option<u32> {
    let named = |container: &PodContainer| container.lifecycle?.kill_grace_period_seconds;
    pod.all_containers().find_map(named)?;
    let default_millis = |container: &PodContainer| {
        if pod.lets_write(container) { VOLUME_GRACE_MILLIS } else { KILL_GRACE_MILLIS }
    };
    let seconds = pod.all_containers().map(|it| named(it).unwrap_or(default_millis(it) as f64 / 1000.0));
    Some(seconds.fold(0.0, f64::max).ceil() as u32)
}

fn health_checks(pod: &Pod) -> Vec<HealthCheck> {
    let (mut checks, mut first_port) = (Vec::new(), 0);
    for PodContainer { health_check: check, endpoints, .. } in &pod.containers {
        checks.extend(check.as_ref().map(|check| health_check(check, endpoints, first_port)));
        first_port += endpoints.len();
    }
    checks
}

/// `first_port` is the index of the first one of `endpoints` among the ports of the instance.
fn health_check(check: &PodHealthCheck, endpoints: &[PodEndpoint], first_port: usize) -> HealthCheck {
    let (protocol, endpoint) = match (&check.http, &check.tcp) {
        (Some(http), _) if http.scheme == HttpScheme::Https => {
            (HealthProtocol::MesosHttps, Some(&http.endpoint))
        }
        (Some(http), _) => (HealthProtocol::MesosHttp, Some(&http.endpoint)),
        (_, Some(tcp)) => (HealthProtocol::MesosTcp, Some(&tcp.endpoint)),
        _ => (HealthProtocol::Command, None),
    };
    let position = endpoints.iter().position(|known| Some(&known.name) == endpoint);
    HealthCheck {
        protocol,
        command: check
            .exec
            .as_ref()
            .map(|exec| CheckCommand { value: exec.command.for_shell(), argv: Vec::new() }),
        delay_seconds: check.delay_seconds,
        grace_period_seconds: check.grace_period_seconds,
        ignore_http1xx: None,
        interval_seconds: check.interval_seconds,
        ip_protocol: IpProtocol::V4,
        max_consecutive_failures: check.max_consecutive_failures,
        path: check.http.as_ref().and_then(|http| http.path.clone()),
        port: None,
        port_index: position.map(|position| (first_port + position) as u32),
        timeout_seconds: check.timeout_seconds,
    }
}
