//! Translates a launch into the request that creates the container, including its CPU and memory limits.
//! Pure.
//!
//! The rules are those of Mesos' Docker containerizer, which ran Marathon's containers: its options for
//! `docker run` become fields of the API request.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use base::ids::TaskId;
use bollard::models::{
    ContainerCreateBody, HostConfig, HostConfigLogConfig, RestartPolicy, RestartPolicyNameEnum,
};
use spec::app::{
    App, ContainerType, DATA_DIR_LABEL, DockerImage, Limit, MESOS_TASK_LABEL, TASK_LABEL, TaskFiles,
};

use super::{devices, network, parameters, parts, volumes};
use crate::host::oom_scores;
use crate::task::task_key::task_key;
use crate::task::{LaunchSpec, RuntimeError};

/// The path of the sandbox inside containers, as under Mesos.
pub(crate) const SANDBOX: &str = crate::sandbox::SANDBOX;

/// The container's name. It follows from the task id, so that the container can be found without a stored id.
pub fn container_name(task: &TaskId) -> String {
    format!("gantry-{}", task_key(task))
}

/// The request that creates the task's container, with its ports published on the addresses `publish_on`; an
/// error if the app uses what this runtime does not support.
pub fn create_body(
    launch: &LaunchSpec,
    data_dir_id: &str,
    publish_on: &[IpAddr],
) -> Result<ContainerCreateBody, RuntimeError> {
    build(launch, data_dir_id, publish_on).map_err(RuntimeError::Unsupported)
}

/// The image of the app; an error if it has none.
pub fn image_of(app: &App) -> Result<&DockerImage, RuntimeError> {
    app.container
        .as_ref()
        .and_then(|container| container.docker.as_ref())
        .filter(|docker| !docker.image.is_empty())
        .ok_or_else(|| RuntimeError::Unsupported(format!("{} has no Docker image", app.id)))
}

fn build(
    launch: &LaunchSpec,
    data_dir_id: &str,
    publish_on: &[IpAddr],
) -> Result<ContainerCreateBody, String> {
    let app = &*launch.app;
    let docker = image_of(app).map_err(|error| error.to_string())?;
    let mut body = base(launch, docker, data_dir_id);
    apply_resources(app, host(&mut body));
    host(&mut body).oom_score_adj = Some(oom_scores::of_task(app));
    if launch.task.run().is_some() {
        // Data loaders, NCCL and MPI need more than Docker's 64 MiB. The pages count as the task's memory.
        host(&mut body).shm_size = app.memory_limit().map(|mib| bytes(mib.max(64.0)));
    }
    network::apply(launch, &mut body)?;
    volumes::apply(launch, host(&mut body))?;
    if is_docker_type(app) {
        parameters::apply(&docker.parameters, &mut body)?;
    }
    if app.best_effort {
        // Parameters must not change these.
        let host = host(&mut body);
        (host.cpu_shares, host.oom_score_adj) =
            (Some(app.cpu_shares().into()), Some(oom_scores::BEST_EFFORT));
    }
    if !launch.has_raw_sockets {
        host(&mut body).cap_drop.get_or_insert_default().push("NET_RAW".to_owned());
    }
    devices::apply(launch, &mut body)?;
    network::bind_to(publish_on, launch.resolvers.bridge, host(&mut body));
    network::default_dns(launch, host(&mut body));
    command(app, &mut body);
    parts::apply(launch, &mut body);
    Ok(body)
}

/// Whether the container is of type DOCKER; `parameters` and `privileged` only apply to this type (marathon.md section 2.5).
/// [`super::mesos`] adds what only applies to the type MESOS.
pub(super) fn is_docker_type(app: &App) -> bool {
    app.container.as_ref().is_some_and(|container| container.kind == ContainerType::Docker)
}

/// The host configuration of the request, created if necessary.
pub(super) fn host(body: &mut ContainerCreateBody) -> &mut HostConfig {
    body.host_config.get_or_insert_default()
}

fn base(launch: &LaunchSpec, docker: &DockerImage, data_dir_id: &str) -> ContainerCreateBody {
    let app = &*launch.app;
    ContainerCreateBody {
        image: Some(docker.image.clone()),
        env: Some(env_list(launch)),
        labels: Some(labels(launch, data_dir_id)),
        tty: app.tty,
        working_dir: app.files.iter().any(TaskFiles::is_workdir).then(|| SANDBOX.to_owned()),
        // The Engine waits this long when it stops containers itself, as at a shutdown. Its default of 10 s is longer than
        // the agent's for other tasks.
        stop_timeout: match app.task_kill_grace_period_seconds {
            None if app.has_writable_volume() => i64::try_from(app.kill_grace_millis() / 1000).ok(),
            named => named.map(i64::from),
        },
        host_config: Some(HostConfig {
            privileged: Some(docker.privileged && is_docker_type(app)),
            // Only the leader decides on restarts; Docker must never restart a container by itself.
            restart_policy: Some(RestartPolicy {
                name: Some(RestartPolicyNameEnum::NO),
                maximum_retry_count: None,
            }),
            log_config: Some(default_log()),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}

/// Bounds the container's log; Docker's default driver does not.
fn default_log() -> HostConfigLogConfig {
    let options = [("max-size", "10m"), ("max-file", "2")];
    HostConfigLogConfig {
        typ: Some("json-file".to_owned()),
        config: Some(options.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()),
    }
}

/// The environment with the container's name added, as in Mesos' Docker executor.
fn env_list(launch: &LaunchSpec) -> Vec<String> {
    let mut env: BTreeMap<&str, &str> =
        launch.env.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let name = container_name(&launch.task);
    env.insert("MESOS_CONTAINER_NAME", &name);
    env.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
}

pub(super) fn labels(launch: &LaunchSpec, data_dir_id: &str) -> HashMap<String, String> {
    let task = launch.task.to_string();
    let own = [(DATA_DIR_LABEL, data_dir_id), (TASK_LABEL, &task), (MESOS_TASK_LABEL, &task)];
    // Proxies and log collectors name a container by these. Compose itself also wants a hash, so it leaves ours alone.
    let of_compose = ["com.docker.compose.project", "com.docker.compose.service"];
    let of_compose = of_compose.into_iter().filter_map(|name| Some((name, &**launch.app.labels.get(name)?)));
    own.into_iter().chain(of_compose).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Sets the command. `cmd` replaces the image's entrypoint by a shell, as in Mesos since MESOS-1770, and also
/// overrides an `entrypoint` parameter; `args` are passed to the existing entrypoint.
fn command(app: &App, body: &mut ContainerCreateBody) {
    if let Some(cmd) = &app.cmd {
        body.entrypoint = Some(vec!["/bin/sh".to_owned()]);
        body.cmd = Some(vec!["-c".to_owned(), cmd.clone()]);
    } else if !app.args.is_empty() {
        body.cmd = Some(app.args.clone());
    }
}

#[cfg(test)]
pub(super) mod tests;

/// Sets the container's resources. Reserved CPU is a weight and reserved memory a limit. `resourceLimits`
/// replaces both limits; the reserved amounts then remain as weight and soft limit.
pub(super) fn apply_resources(app: &App, host: &mut HostConfig) {
    let limits = app.resource_limits.as_ref();
    host.cpu_shares = Some(i64::from(app.cpu_shares()));
    if let Some(Limit::Amount(cpus)) = limits.and_then(|limits| limits.cpus) {
        host.nano_cpus = Some((cpus * 1e9) as i64);
    }
    host.memory = app.memory_limit().map(bytes);
    if limits.is_some_and(|limits| limits.mem.is_some()) {
        host.memory_reservation = Some(bytes(app.mem.max(App::MEMORY_LIMIT_MIN)));
    }
}

/// Sets how many processes and threads the container may have, unless the app has said it with a parameter.
pub(super) fn limit_processes(body: &mut ContainerCreateBody, count: Option<u64>) {
    let limit = &mut host(body).pids_limit;
    *limit = limit.or(count.and_then(|count| i64::try_from(count).ok()));
}

fn bytes(mib: f64) -> i64 {
    (mib * 1024.0 * 1024.0) as i64
}
