//! The rules of pods, with Marathon's messages and paths. Those that apps have too are checked by the same code.

use super::*;
use crate::app::model::*;
use crate::limits::{CONTAINERS_MAX, PORTS_MAX, VOLUMES_MAX};
use crate::validation::violation::all_distinct;

/// Where a pod has the fields that the rules for apps report.
const PLACES: [(&str, &str); 3] = [
    ("/constraints", "/scheduling/placement/constraints"),
    ("/unreachableStrategy", "/scheduling/unreachableStrategy"),
    ("/upgradeStrategy", "/scheduling/upgrade"),
];

/// Checks all rules for a pod. As in Marathon, those about its role come last, if no other one is violated.
pub(super) fn complete(subject: ValidationInput<'_>, pod: &Pod) -> Vec<Violation> {
    let (app, mut found) = (subject.app, Findings::default());
    let id = app.id.as_deref().unwrap_or_default();
    service_id(id, &mut found);
    found.require(id.starts_with('/'), "/id", "Path needs to be absolute");
    found.require(app.user.as_deref() != Some(""), "/user", "must not be empty");
    let ports = pod.containers.iter().map(|container| container.endpoints.len()).sum();
    let fits = found.at_most(CONTAINERS_MAX, pod.all_containers().count(), "/containers", "containers")
        && found.at_most(VOLUMES_MAX, pod.volumes.len(), "/volumes", "volumes")
        && found.at_most(PORTS_MAX, ports, "/containers", "endpoints");
    if !fits {
        return found.0;
    }
    secrets::secrets(subject, "/environment", &mut found);
    volumes(subject, pod, &mut found);
    for ((at, declared), limits) in pod.containers_with_paths().zip(&app.container_limits) {
        container(subject, pod, &at, declared, &mut found);
        let ContainerResources { cpus, mem, .. } = declared.resources;
        limits.iter().for_each(|limits| resources::limits(&at, limits, cpus, mem, &mut found));
    }
    distinct_parts(pod, &mut found);
    network::networks(subject, &mut found);
    routes::routes(subject, &mut found);
    placement::constraints(subject, &mut found);
    strategies::of_service(subject, &mut found);
    lifecycle::lifecycle(subject, &mut found);
    let info = pod.linux_info.as_ref();
    let message = "Seccomp configuration on executor level is not supported";
    found.require(info.is_none_or(|info| info.seccomp.is_none()), "/linuxInfo/seccomp", message);
    let ipc = LinuxInfo { seccomp: None, ipc_info: info.and_then(|info| info.ipc_info.clone()) };
    container::linux_info("", &ipc, &mut found);
    if found.0.is_empty() {
        placement::role(subject, &mut found);
        placement::accepted_roles(subject, &mut found);
    }
    for Violation { path, .. } in &mut found.0 {
        if path == "/upgradeStrategy/maximumOverCapacity" && app.has_persistent_volumes() {
            // Marathon leaves out `scheduling` here.
            *path = "/upgrade/maximumOverCapacity".to_owned();
        } else if let Some((of_app, of_pod)) = PLACES.iter().find(|(of_app, _)| path.starts_with(of_app)) {
            path.replace_range(..of_app.len(), of_pod);
        }
    }
    found.0
}

fn distinct_parts(pod: &Pod, found: &mut Findings) {
    let names = all_distinct(pod.all_containers().map(|container| &container.name));
    found.require(names, "/containers", "container names must be unique");
    let endpoints = || pod.containers.iter().flat_map(|container| &container.endpoints);
    // The spelling is Marathon's.
    let message = "endpoint names nust be unique across all containers";
    found.require(all_distinct(endpoints().map(|endpoint| &endpoint.name)), "/", message);
    let are_distinct = |port: fn(&PodEndpoint) -> Option<u16>| {
        all_distinct(endpoints().filter_map(port).filter(|port| *port != 0))
    };
    let message = "container ports must be unique across all containers";
    found.require(are_distinct(|endpoint| endpoint.container_port), "/", message);
    let message = "host ports must be unique across all containers";
    found.require(are_distinct(|endpoint| endpoint.host_port), "/", message);
}

fn volumes(subject: ValidationInput<'_>, pod: &Pod, found: &mut Findings) {
    let names = all_distinct(pod.volumes.iter().map(|volume| &volume.name));
    found.require(names, "/volumes", "volume names must be unique");
    for (n, PodVolume { name, host, secret, persistent }) in pod.volumes.iter().enumerate() {
        let at = &format!("/volumes({n})");
        let mut mounts = pod.all_containers().flat_map(|container| &container.volume_mounts);
        let message = "volume must be referenced by at least one container";
        found.require(mounts.any(|mount| mount.name == *name), at, message);
        let message = "may have only one of host, secret and persistent";
        found.require(given([host.is_some(), secret.is_some(), persistent.is_some()]) <= 1, at, message);
        secret.iter().for_each(|secret| volume::secret(subject, at, secret, found));
        persistent.iter().for_each(|it| volume::persistent_volume(at, name, VolumeMode::Rw, it, found));
    }
}

fn given(alternatives: [bool; 3]) -> usize {
    alternatives.into_iter().filter(|is_given| *is_given).count()
}

fn container(
    subject: ValidationInput<'_>,
    pod: &Pod,
    at: &str,
    declared: &PodContainer,
    found: &mut Findings,
) {
    any_container(at, declared, &pod.volumes, found);
    if !at.starts_with("/containers") {
        runs_something(at, declared, found);
    }
    secrets::variables(subject, &format!("{at}/environment"), &declared.environment, found);
    if let Some(config) = declared.image.as_ref().and_then(|image| image.pull_config.as_ref()) {
        container::pull_config(subject, &format!("{at}/image/pullConfig"), config, found);
    }
    let message = "resourceLimits cannot be defined if legacySharedCgroups is enabled";
    let is_refused = pod.legacy_shared_cgroups && declared.resource_limits.is_some();
    found.require(!is_refused, format!("{at}/resourceLimits"), message);
    endpoints(subject, pod, &format!("{at}/endpoints"), &declared.endpoints, found);
    if let Some(check) = &declared.health_check {
        health_check(&format!("{at}/healthCheck"), check, &declared.endpoints, found);
    }
}

/// Returns the rules that a sidecar or an init container of a job violates. `at` is its path in the document.
pub(crate) fn job_container_violations(at: &str, declared: &PodContainer) -> Vec<Violation> {
    let mut found = Findings::default();
    any_container(at, declared, &[PodVolume::shared()], &mut found);
    runs_something(at, declared, &mut found);
    found.0
}

/// Marathon accepts a container that has nothing to run, so this is only checked for those that it does not know.
fn runs_something(at: &str, declared: &PodContainer, found: &mut Findings) {
    found.require(declared.exec.is_some() || declared.image.is_some(), at, "must have exec, image or both");
}

fn any_container(at: &str, declared: &PodContainer, volumes: &[PodVolume], found: &mut Findings) {
    let mounts = &declared.volume_mounts;
    found.at_most(VOLUMES_MAX, mounts.len(), format!("{at}/volumeMounts"), "mounts");
    for (n, VolumeMount { name, mount_path, .. }) in mounts.iter().enumerate().take(VOLUMES_MAX) {
        let (at, exists) = (format!("{at}/volumeMounts({n})"), volumes.iter().any(|it| it.name == *name));
        found.require(exists, format!("{at}/name"), "Referenced Volume in VolumeMount should exist");
        let climbs = mount_path.split('/').any(|part| part == "..");
        found.require(!climbs, format!("{at}/mountPath"), "must not contain \"..\"");
    }
    for (n, artifact) in declared.artifacts.iter().enumerate() {
        checksum(&format!("{at}/artifacts({n})"), artifact, found);
    }
    found.0.extend(TaskFiles::violations(&declared.files, at, declared.image.is_some()));
    declared.linux_info.iter().for_each(|info| container::linux_info(at, info, found));
}

fn endpoints(subject: ValidationInput<'_>, pod: &Pod, at: &str, all: &[PodEndpoint], found: &mut Findings) {
    let has_mode = |mode| subject.app.networks().iter().any(|network| network.mode == mode);
    let is_refused = has_mode(NetworkMode::Host) && !pod.omits_networks;
    let is_required = has_mode(NetworkMode::Container);
    for (n, PodEndpoint { container_port, protocol, .. }) in all.iter().enumerate() {
        let (path, is_given) = (&format!("{at}({n})/containerPort"), container_port.is_some());
        found.require(!is_given || !is_refused, path, "is not allowed when using host-mode networking");
        found.require(is_given || !is_required, path, "is required when using container-mode networking");
        let message = "Duplicate protocols within the same endpoint are not allowed";
        found.require(all_distinct(protocol.iter()), format!("{at}({n})/protocol"), message);
    }
    let mappings: Vec<PortMapping> = all.iter().map(PodEndpoint::mapping).collect();
    network::mapping_networks(subject, at, &mappings, found);
}

fn health_check(at: &str, check: &PodHealthCheck, endpoints: &[PodEndpoint], found: &mut Findings) {
    let PodHealthCheck { http, tcp, exec, timeout_seconds: timeout, interval_seconds: interval, .. } = check;
    let message = format!("got {timeout}, expected less than {interval}");
    found.require(timeout < interval, format!("{at}/timeoutSeconds"), message);
    let named =
        [("http", http.as_ref().map(|it| &it.endpoint)), ("tcp", tcp.as_ref().map(|it| &it.endpoint))];
    for (kind, name) in named {
        let exists = name.is_none_or(|name| endpoints.iter().any(|endpoint| endpoint.name == *name));
        found.require(exists, format!("{at}/{kind}/endpoint"), "contained in the container endpoints");
    }
    let is_one = given([http.is_some(), tcp.is_some(), exec.is_some()]) == 1;
    found.require(is_one, at, "Only one of http, tcp, or command may be specified");
}
