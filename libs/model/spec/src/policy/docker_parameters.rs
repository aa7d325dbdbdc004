//! The Docker parameters that a policy allows, and the permission that each of the others needs.

use super::rules::{ENGINE_NETWORKS, Permission, PolicyViolations};
use super::{Policy, log_template};
use crate::app::{App, ContainerType, DockerParameter, NetworkMode, docker_size};
use crate::limits::{
    DOCKER_LOG_BUFFER_BYTES_MAX, DOCKER_LOG_BYTES_MAX, DOCKER_LOG_FILES_MAX, DOCKER_STOP_SECONDS_MAX,
};
use crate::validation::violation::Violation;

/// The `docker run` options that give a container nothing of the machine or of other containers. Those about memory and CPU
/// may lower what the app asks for, and those about the Docker Engine are bounded ([`Policy::raised_limits`]). Names only hold
/// where there are no others ([`Policy::taken_names`]), and a `tmpfs` has to be a new one ([`Policy::changed_mounts`]).
pub(crate) const SAFE_PARAMETERS: &[&str] = &[
    "add-host",
    "cap-drop",
    "cpu-period",
    "cpu-quota",
    "cpu-shares",
    "cpus",
    "cpuset-cpus",
    "cpuset-mems",
    "dns",
    "dns-opt",
    "dns-option",
    "dns-search",
    "domainname",
    "entrypoint",
    "env",
    "expose",
    "group-add",
    "hostname",
    "init",
    "interactive",
    "ip",
    "ip6",
    "label",
    "log-opt",
    "memory",
    "memory-reservation",
    "memory-swap",
    "memory-swappiness",
    "net-alias",
    "network-alias",
    "no-healthcheck",
    "pids-limit",
    "read-only",
    "restart",
    "rm",
    "shm-size",
    "stop-signal",
    "stop-timeout",
    "tmpfs",
    "tty",
    "ulimit",
    "user",
    "workdir",
];

/// The options with which a container chooses its names and addresses, the host name first.
const NAME_PARAMETERS: [&str; 5] = ["hostname", "ip", "ip6", "net-alias", "network-alias"];
/// The options of `tmpfs` that concern only the new file system, without their values.
const TMPFS_OPTIONS: &[&str] = &[
    "",
    "defaults",
    "exec",
    "gid",
    "mode",
    "noatime",
    "nodev",
    "nodiratime",
    "noexec",
    "nosuid",
    "nr_blocks",
    "nr_inodes",
    "relatime",
    "ro",
    "rw",
    "size",
    "suid",
    "uid",
];

impl Policy {
    /// Returns the Docker parameters that this policy does not list, and that give a container more memory or processor time
    /// than its app asks for, or more of the Docker Engine than [`base::limits`] allows.
    pub fn raised_limits(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        // Only the main container of a job has parameters, and what its sidecars reserve is not its own.
        let Some(main) = app.template().containers().find(|it| it.declared.is_none()) else {
            return found.list;
        };
        let app = &*main.definition();
        let parameters = docker_parameters(app);
        for (key, what) in exceeded_engine_limits(parameters) {
            let what = format!("the Docker parameter {key} allows {what}, and that");
            self.check_permission("/container/docker/parameters", Permission::Option(key), &what, &mut found);
        }
        for parameter in parameters.iter().filter(|parameter| raises_limit(app, parameter)) {
            let what = format!(
                "the Docker parameter {}={} gives a container more than its app asks for, and that",
                parameter.key, parameter.value
            );
            self.check_permission(
                "/container/docker/parameters",
                Permission::Option(&parameter.key),
                &what,
                &mut found,
            );
        }
        found.list
    }

    /// Returns the Docker parameters with which a container chooses its names and addresses in a network with others, and that
    /// this policy does not list. With the name of another container it gets requests of that one. Engines since 25 answer to
    /// the host name as well.
    pub fn taken_names_and_host_name(&self, app: &App) -> Vec<Violation> {
        self.chosen_names(app, &NAME_PARAMETERS)
    }

    /// Like [`Self::taken_names_and_host_name`], except that nobody resolves the host names of containers on the cluster network.
    pub fn taken_names(&self, app: &App) -> Vec<Violation> {
        let is_private = app.cluster_network().is_some() && networks_of_parameters(app).next().is_none();
        self.chosen_names(app, &NAME_PARAMETERS[usize::from(is_private)..])
    }

    fn chosen_names(&self, app: &App, chosen: &[&str]) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        let has_neighbours = app.networks.iter().any(|network| network.mode == NetworkMode::Container)
            || networks_of_parameters(app).next().is_some();
        let is_chosen =
            |parameter: &&DockerParameter| has_neighbours && chosen.contains(&parameter.key.as_str());
        for parameter in docker_parameters(app).iter().filter(is_chosen) {
            let what = format!(
                "the Docker parameter {}={} can take requests of other containers in the network, and that",
                parameter.key, parameter.value
            );
            let needed = Permission::Option(&parameter.key);
            self.check_permission("/container/docker/parameters", needed, &what, &mut found);
        }
        found.list
    }

    /// Returns the `tmpfs` parameters that this policy does not allow because they may change other mounts. The Docker Engine
    /// passes all options on to `mount`: with `remount` a container gets `/sys` or a read-only volume for writing, or changes the
    /// file system of its sandbox for the whole machine.
    pub fn changed_mounts(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        for parameter in docker_parameters(app).iter().filter(|parameter| parameter.key == "tmpfs") {
            let (_, options) = parameter.value.split_once(':').unwrap_or_default();
            let mut names =
                options.split(',').map(|option| option.split_once('=').map_or(option, |(name, _)| name));
            if let Some(name) = names.find(|name| !TMPFS_OPTIONS.contains(name)) {
                let what = format!(
                    "the option {name} of the Docker parameter tmpfs can change mounts of the machine, and that"
                );
                self.check_permission(
                    "/container/docker/parameters",
                    Permission::Privileged,
                    &what,
                    &mut found,
                );
            }
        }
        found.list
    }

    /// Returns the options with which a container keeps more log files than allowed, unless this policy lists them. Each file holds a
    /// line, however small `max-size` is, and the Docker Engine renames all of them at each rotation.
    pub fn many_log_files(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        let options = docker_parameters(app).iter().filter(|parameter| parameter.key == "log-opt");
        for (name, count) in options.filter_map(|parameter| parameter.value.split_once('=')) {
            let is_many = count.parse().is_ok_and(|count: u64| count > DOCKER_LOG_FILES_MAX);
            if is_many && ["max-file", "cache-max-file"].contains(&name) {
                let what = format!(
                    "the Docker parameter log-opt allows more than {DOCKER_LOG_FILES_MAX} files ({name}), and that"
                );
                self.check_permission(
                    "/container/docker/parameters",
                    Permission::Option("log-opt"),
                    &what,
                    &mut found,
                );
            }
        }
        found.list
    }
}

/// Returns the permission that a parameter needs, if any. The options and their values are those of `docker run`.
pub(super) fn needed_permission(parameter: &DockerParameter) -> Option<Permission<'_>> {
    let (key, value) = (parameter.key.as_str(), parameter.value.trim());
    let is_shared = value.eq_ignore_ascii_case("host") || value.starts_with("container:");
    match key {
        "privileged" => Some(Permission::Privileged),
        "net" | "network" => value.starts_with("container:").then_some(Permission::HostNamespace),
        "ipc" | "pid" | "userns" | "uts" => is_shared.then_some(Permission::HostNamespace),
        // A source without a slash is the name of a Docker volume, which containers of other groups can have as well.
        "volume" => value.split_once(':').map(|(source, _)| {
            if source.contains('/') { Permission::AnyHostPath } else { Permission::Option("volume") }
        }),
        _ if SAFE_PARAMETERS.contains(&key) => None,
        _ => Some(Permission::Option(key)),
    }
}

/// Returns the Docker parameters of an app that its agent applies.
pub(super) fn docker_parameters(app: &App) -> &[DockerParameter] {
    let container = app.container.as_ref().filter(|container| container.kind == ContainerType::Docker);
    let docker = container.and_then(|container| container.docker.as_ref());
    docker.map_or(&[][..], |docker| &docker.parameters)
}

/// Returns the networks that the Docker parameters of an app name, besides [`ENGINE_NETWORKS`].
pub(super) fn networks_of_parameters(app: &App) -> impl Iterator<Item = &str> {
    let is_network = |parameter: &&DockerParameter| ["net", "network"].contains(&parameter.key.as_str());
    let names = docker_parameters(app).iter().filter(is_network).map(|parameter| parameter.value.trim());
    names.filter(|name| !ENGINE_NETWORKS.contains(name))
}

/// Whether a parameter gives a container more memory or processor time than its app asks for. A value that cannot be read
/// counts as more. `cpus` and the like only lower what a container may use, since its CPU is a weight and not a limit.
fn raises_limit(app: &App, parameter: &DockerParameter) -> bool {
    let value = parameter.value.trim();
    // 0 and -1 stand for no limit.
    let exceeds = |factor: f64| {
        let max = app.memory_limit().map(|mib| mib * factor * 1024.0 * 1024.0);
        let given = docker_size(value).ok().filter(|bytes| *bytes > 0);
        max.is_some_and(|max| given.is_none_or(|bytes| bytes as f64 > max))
    };
    match parameter.key.as_str() {
        "memory" => exceeds(1.0),
        // Memory and swap together. By default there is as much swap as memory, also with the value 0.
        "memory-swap" => value != "0" && exceeds(2.0),
        "cpu-shares" => !value.parse().is_ok_and(|shares: u32| (1..=app.cpu_shares()).contains(&shares)),
        // Processes with real-time priority run before all others, whatever their weight.
        "ulimit" => value.split('=').next().is_some_and(|name| name.eq_ignore_ascii_case("rtprio")),
        _ => false,
    }
}

/// Returns the parameters with which a container takes more of the Docker Engine than allowed, and what they exceed. A value
/// that cannot be read counts as too much, and so do 0 and -1, which may stand for no limit.
fn exceeded_engine_limits(parameters: &[DockerParameter]) -> impl Iterator<Item = (&'static str, String)> {
    // If a key is repeated, the last one counts.
    let last = |key: &'static str| parameters.iter().rev().filter(move |parameter| parameter.key == key);
    let log_option = |name: &'static str| {
        last("log-opt").find_map(|parameter| parameter.value.strip_prefix(name)?.strip_prefix('='))
    };
    let size = |name: &'static str, default_mib: u64| match log_option(name) {
        Some(value) => docker_size(value).ok().filter(|bytes| *bytes > 0).map_or(u64::MAX, i64::unsigned_abs),
        None => default_mib << 20,
    };
    let count = |name: &'static str, default: u64| match log_option(name) {
        Some(value) => value.parse::<u64>().ok().filter(|count| *count > 0).unwrap_or(u64::MAX),
        None => default,
    };
    // The defaults are those of agents, and of the Engine for logs that it sends elsewhere and also keeps (`cache-`).
    let kept = size("max-size", 10).saturating_mul(count("max-file", 2));
    let cached = size("cache-max-size", 20).saturating_mul(count("cache-max-file", 5));
    let buffered = size("max-buffer-size", 1);
    let stop = last("stop-timeout").next().map(|parameter| parameter.value.trim().parse::<u64>());
    let stop_seconds = stop.map_or(0, |seconds| seconds.unwrap_or(u64::MAX));
    let (log_mib, buffer_mib) = (DOCKER_LOG_BYTES_MAX >> 20, DOCKER_LOG_BUFFER_BYTES_MAX >> 20);
    let exceeded = [
        (kept.max(cached) > DOCKER_LOG_BYTES_MAX)
            .then(|| ("log-opt", format!("more than {log_mib} MiB of logs (max-size times max-file)"))),
        (buffered > DOCKER_LOG_BUFFER_BYTES_MAX)
            .then(|| ("log-opt", format!("more than {buffer_mib} MiB of logs in memory (max-buffer-size)"))),
        parameters.iter().any(log_template::is_costly).then(|| ("log-opt", log_template::refusal())),
        (stop_seconds > DOCKER_STOP_SECONDS_MAX)
            .then(|| ("stop-timeout", format!("more than {DOCKER_STOP_SECONDS_MAX} s"))),
    ];
    exceeded.into_iter().flatten()
}
