//! What the apps and jobs of a group may do on the machines of the cluster. The masters judge a definition when it is
//! accepted, and the agent judges it again before it starts a task.
//!
//! A policy belongs to a group and applies to everything in it. Where it says nothing, the group around it decides, and
//! what no group mentions is allowed. Limits are different: those of all groups around an app apply.

use std::ops::RangeInclusive;
use std::path::{Component, Path};

use base::ids::{AppId, GroupId};

use crate::app::{
    App, Container, ContainerType, DockerParameter, IpcMode, LinuxInfo, NetworkMode, Volume, docker_size,
};
use crate::limits::{
    DOCKER_LOG_BUFFER_BYTES_MAX, DOCKER_LOG_BYTES_MAX, DOCKER_LOG_FILES_MAX, DOCKER_STOP_SECONDS_MAX,
};
use crate::primitives::resources::Resources;
use crate::validation::grant::Grant;
use crate::validation::violation::Violation;

pub use harmless::{DOCKER_CPU_SHARES, without_harmless};

mod harmless;
mod log_template;
#[cfg(test)]
mod tests;

/// Entry of a list that allows everything.
pub const ALL: &str = "*";
/// What counts for memory without a limit, in MiB: more than any cluster has, and little enough to be added up.
pub const UNLIMITED: u64 = 1 << 40;

/// The policy of a group. `None` leaves a decision to the group around it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Whether commands without an image may run as root. Otherwise those of each app run as a user of their own unless it
    /// names one. It also says whether containers may fetch files of the machine as root.
    pub allow_root: Option<bool>,
    /// Whether containers may be privileged.
    pub allow_privileged: Option<bool>,
    /// Whether containers may share the PID, IPC, UTS or user namespace of the machine, or those of other containers.
    /// The network of the machine is always allowed.
    pub allow_host_namespaces: Option<bool>,
    /// The directories of the machine that volumes may be in.
    pub host_paths: Option<Vec<String>>,
    /// The `docker run` options that are allowed besides [`SAFE_PARAMETERS`].
    pub docker_parameters: Option<Vec<String>>,
    /// The images that are allowed: names, or beginnings of names that end in `*`.
    pub images: Option<Vec<String>>,
    /// The URIs that tasks may fetch, written like the images.
    pub fetch: Option<Vec<String>>,
    /// The Docker networks that containers may join, written like the images. Those that each Engine has are always
    /// allowed.
    pub networks: Option<Vec<String>>,
    /// The highest `priority` that apps and jobs may have. Only masters judge it.
    pub max_priority: Option<i32>,
    /// MiB that the results and checkpoints of the group's jobs may take in the store. Only masters judge it.
    pub max_results: Option<u64>,
    /// The ports of the load balancer that routes may take: numbers, or ranges such as `10000-10100`. Only masters judge them.
    pub route_ports: Option<Vec<String>>,
    /// The other top-level groups whose containers may connect to those of this group on the cluster network.
    pub reachable_from: Option<Vec<String>>,
    /// The shared volumes of other groups that apps may mount, by their ids. Only masters judge them.
    pub volumes: Option<Vec<String>>,
    /// The machines of Slurm's partitions, as `NAME=MACHINES`. Only `sbatch` and its kin read them.
    pub partitions: Option<Vec<String>>,
    /// The priorities of Slurm's `--qos`, as `NAME=PRIORITY` or `NAME=queue:PRIORITY`, likewise.
    pub qos: Option<Vec<String>>,
    /// The `maxRunSeconds` of runs whose jobs have none. Only masters apply it.
    pub default_run_seconds: Option<u32>,
    /// The highest `maxRunSeconds`, likewise.
    pub max_run_seconds: Option<u32>,
}

base::tagged_fields!(Policy {
    1 allow_root = None;
    2 allow_privileged = None;
    3 allow_host_namespaces = None;
    4 host_paths = None;
    5 docker_parameters = None;
    6 images = None;
    7 fetch = None;
    8 networks = None;
    9 max_priority = None;
    10 route_ports = None;
    11 reachable_from = None;
    15 volumes = None;
    16 max_results = None;
    17 partitions = None;
    18 qos = None;
    19 default_run_seconds = None;
    20 max_run_seconds = None;
});
base::serde_as_tagged_fields!(Policy);

/// What all apps and jobs of a group may use together, in the units of documents. Each job counts with its active runs, and at
/// least as one run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct GroupLimits {
    /// Tasks: the `instances` of apps, and those of the runs of jobs.
    pub tasks: Option<u64>,
    /// CPU in cores.
    pub cpus: Option<f64>,
    /// Memory in MiB.
    pub mem: Option<f64>,
    /// Disk in MiB.
    pub disk: Option<f64>,
    /// GPUs.
    pub gpus: Option<u32>,
}

base::tagged_fields!(GroupLimits {
    1 tasks = None;
    2 cpus = None;
    3 mem = None;
    4 disk = None;
    5 gpus = None;
});
base::serde_as_tagged_fields!(GroupLimits);

/// The `docker run` options that give a container nothing of the machine or of other containers. Those about memory and CPU
/// may lower what the app asks for, and those about the Docker Engine are bounded ([`Policy::raised_limits`]). Names only hold
/// where there are no others ([`Policy::taken_names`]), and a `tmpfs` has to be a new one ([`Policy::changed_mounts`]).
pub const SAFE_PARAMETERS: &[&str] = &[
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

/// The networks that each Docker Engine has: the one of the machine, the default bridge, and none. They are always allowed.
const ENGINE_NETWORKS: &[&str] = &["bridge", "default", "host", "none"];

impl Policy {
    /// Returns the policy with which the root of a new cluster begins that serves other machines.
    pub fn strict() -> Self {
        Self {
            allow_root: Some(false),
            allow_privileged: Some(false),
            allow_host_namespaces: Some(false),
            host_paths: Some(Vec::new()),
            docker_parameters: Some(Vec::new()),
            ..Self::default()
        }
    }

    /// Returns what applies in a group that is in another one where `outer` applies.
    #[must_use]
    pub fn within(&self, outer: &Self) -> Self {
        let list =
            |own: &Option<Vec<String>>, outer: &Option<Vec<String>>| own.clone().or_else(|| outer.clone());
        Self {
            allow_root: self.allow_root.or(outer.allow_root),
            allow_privileged: self.allow_privileged.or(outer.allow_privileged),
            allow_host_namespaces: self.allow_host_namespaces.or(outer.allow_host_namespaces),
            host_paths: list(&self.host_paths, &outer.host_paths),
            docker_parameters: list(&self.docker_parameters, &outer.docker_parameters),
            images: list(&self.images, &outer.images),
            fetch: list(&self.fetch, &outer.fetch),
            networks: list(&self.networks, &outer.networks),
            max_priority: self.max_priority.or(outer.max_priority),
            max_results: self.max_results.or(outer.max_results),
            route_ports: list(&self.route_ports, &outer.route_ports),
            reachable_from: list(&self.reachable_from, &outer.reachable_from),
            volumes: list(&self.volumes, &outer.volumes),
            partitions: list(&self.partitions, &outer.partitions),
            qos: list(&self.qos, &outer.qos),
            default_run_seconds: self.default_run_seconds.or(outer.default_run_seconds),
            max_run_seconds: self.max_run_seconds.or(outer.max_run_seconds),
        }
    }

    /// Returns the time limit of a run whose job has `own`.
    pub fn run_seconds(&self, own: Option<u32>) -> Option<u32> {
        own.or(self.default_run_seconds).into_iter().chain(self.max_run_seconds).min()
    }

    /// Returns what a definition uses and this policy does not allow. Each message says how to allow it.
    pub fn violations(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        let mut paths = app.pod.iter().flat_map(|pod| pod.containers_with_paths()).map(|(path, _)| path);
        for container in app.template().containers() {
            let first = found.list.len();
            self.check_definition(&container.definition(), &mut found);
            if self.allow_root == Some(false) && container.image().is_none() {
                check_mount_paths(container.ephemeral_mounts().map(|mount| &*mount.mount_path), &mut found);
            }
            if let Some(at) = container.declared.and_then(|_| paths.next()) {
                found.list[first..].iter_mut().for_each(|it| it.path = path_in_container(&at, &it.path));
            }
        }
        if app.propagate_mounts {
            self.check_permission("/propagateMounts", Permission::Privileged, "propagateMounts", &mut found);
        }
        if let Some(allowed) = &self.networks {
            check_networks(app, allowed, &mut found);
        }
        if let Some(linux) = app.pod.as_ref().and_then(|pod| pod.linux_info.as_ref()) {
            self.check_linux_info("", linux, &mut found);
        }
        found.list
    }

    /// Returns the violation if a definition has a higher priority than this policy allows. `capped` is the group that
    /// sets the cap.
    pub fn raised_priority(&self, app: &App, capped: &GroupId) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        if let Some(max) = self.max_priority.filter(|max| app.priority > *max) {
            let what = format!("a priority above {max} is not allowed");
            found.add_in(capped, "/priority", &what, Grant::MaxPriority(app.priority));
        }
        found.list
    }

    /// Whether a route may take this port of the load balancer.
    pub fn allows_route_port(&self, port: u16) -> bool {
        let has_port = |entry: &String| port_range(entry).is_some_and(|range| range.contains(&port));
        self.route_ports.as_ref().is_none_or(|allowed| allowed.iter().any(has_port))
    }

    /// Checks one container, in the terms of an app.
    fn check_definition(&self, app: &App, found: &mut PolicyViolations<'_>) {
        let image = app.container.as_ref().and_then(|container| container.docker.as_ref());
        if self.allow_root == Some(false) {
            match image {
                None => check_process(app, found),
                Some(_) => check_fetched_files(app, found),
            }
        }
        if let (Some(allowed), Some(docker)) = (&self.images, image)
            && !is_listed(allowed, &docker.image)
        {
            let what = format!("the image {} is not allowed", docker.image);
            found.add("/container/docker/image", &what, Grant::Images(docker.image.clone()));
        }
        for artifact in &app.fetch {
            if self.fetch.as_ref().is_some_and(|allowed| !is_listed(allowed, &artifact.uri)) {
                let what = format!("fetching {} is not allowed", artifact.uri);
                found.add("/fetch", &what, Grant::Fetch(artifact.uri.clone()));
            }
        }
        if let Some(container) = &app.container {
            self.check_container(container, found);
        }
    }

    /// Whether a server may redirect a task that fetches something to this address. Signed addresses have any text in their
    /// query, so a beginning that ends in `*` is compared without it.
    pub fn allows_redirect(&self, uri: &str) -> bool {
        let Some(allowed) = &self.fetch else { return true };
        let address = uri.split('?').next().unwrap_or_default();
        let beginnings: Vec<String> = allowed.iter().filter(|entry| entry.ends_with('*')).cloned().collect();
        is_listed(allowed, uri) || is_listed(&beginnings, address)
    }

    /// Whether containers keep the capability `NET_RAW`, which Docker gives to all. With it a container reads and forges the
    /// traffic of others: all of its machine in the machine's network, and that of its neighbours on a bridge.
    pub fn allows_raw_sockets(&self) -> bool {
        self.docker_parameters.as_ref().is_none_or(|allowed| is_listed(allowed, "cap-add"))
    }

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

    /// Returns the networks of an app that this policy does not allow because they belong to other containers: for the
    /// Docker Engine `container:NAME` is one. The deprecated `ipAddress` may name it; names of networks have no colon.
    pub fn joined_containers(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        let names = app.networks.iter().filter_map(|network| network.name.as_deref());
        for name in names.filter(|name| name.contains(':')) {
            self.check_permission(
                "/networks",
                Permission::HostNamespace,
                &format!("the network {name}"),
                &mut found,
            );
        }
        found.list
    }

    /// Returns the Docker parameters with which a container chooses its names and addresses in a network with others, and that
    /// this policy does not list. With the name of another container it gets requests of that one. Engines since 25 answer to
    /// the host name as well.
    pub fn taken_names(&self, app: &App) -> Vec<Violation> {
        self.chosen_names(app, &NAME_PARAMETERS)
    }

    /// Like [`Self::taken_names`], by the rules since 0.4: nobody resolves the host names of containers on the cluster network.
    pub fn taken_names_since_0_4(&self, app: &App) -> Vec<Violation> {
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

    /// Whether containers may mount any directory of a machine, and so any volume on it.
    pub fn allows_all_host_paths(&self) -> bool {
        self.host_paths.as_ref().is_none_or(|allowed| allows_all(allowed))
    }

    /// Whether it names this volume of another group.
    pub fn grants_volume(&self, id: &str) -> bool {
        self.volumes.as_ref().is_some_and(|allowed| is_listed(allowed, id))
    }

    /// Returns the volumes of other groups that an app may not mount.
    pub fn foreign_volumes(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        for id in app.shared_volumes.iter().map(|mount| &mount.name).filter(|name| name.starts_with('/')) {
            if !self.volumes.as_ref().map_or(self.allows_all_host_paths(), |allowed| is_listed(allowed, id)) {
                let what = format!("the volume {id} of another group is not allowed");
                found.add("/sharedVolumes", &what, Grant::Volumes(id.clone()));
            }
        }
        found.list
    }

    /// Returns the mounts of shared volumes that a cluster of 0.4 cannot make, or not safely.
    pub fn shared_mounts_before_0_5(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        if app.shared_volumes.iter().any(|volume| volume.name.starts_with('/')) {
            found.list.push(Violation::new("/sharedVolumes", "volumes of other groups need version 0.5"));
        }
        // A running task could replace that part by a link just before Docker mounts it for the next one.
        if app.shared_volumes.iter().any(|volume| volume.sub_path.is_some()) {
            self.check_permission("/sharedVolumes", Permission::AnyHostPath, "subPath", &mut found);
        }
        found.list
    }

    fn check_container(&self, container: &Container, found: &mut PolicyViolations<'_>) {
        for volume in &container.volumes {
            match volume {
                Volume::Host { host_path, .. }
                    if host_path.starts_with('/') && self.allowed_root_of(host_path).is_none() =>
                {
                    let what = format!("volumes of the host path {host_path} are not allowed");
                    found.add("/container/volumes", &what, Grant::HostPaths(host_path.clone()));
                }
                Volume::External { external, .. } => {
                    let what = format!("the Docker volume {}", external.name.as_deref().unwrap_or_default());
                    self.check_permission("/container/volumes", Permission::Option("volume"), &what, found);
                }
                _ => {}
            }
        }
        container.linux_info.iter().for_each(|linux| self.check_linux_info("/container", linux, found));
        let Some(docker) = container.docker.as_ref().filter(|_| container.kind == ContainerType::Docker)
        else {
            return;
        };
        if docker.privileged {
            self.check_permission(
                "/container/docker/privileged",
                Permission::Privileged,
                "a privileged container",
                found,
            );
        }
        for parameter in &docker.parameters {
            let what = format!("the Docker parameter {}={}", parameter.key, parameter.value);
            if let Some(needed) = needed_permission(parameter) {
                self.check_permission("/container/docker/parameters", needed, &what, found);
            }
        }
    }

    /// `at` is the path of the object that has `linuxInfo`.
    fn check_linux_info(&self, at: &str, linux: &LinuxInfo, found: &mut PolicyViolations<'_>) {
        if linux.ipc_info.as_ref().is_some_and(|ipc| ipc.mode == IpcMode::ShareParent) {
            let path = format!("{at}/linuxInfo/ipcInfo");
            self.check_permission(
                &path,
                Permission::HostNamespace,
                "the IPC namespace of the machine",
                found,
            );
        }
        if linux.seccomp.as_ref().is_some_and(|seccomp| seccomp.unconfined) {
            let path = format!("{at}/linuxInfo/seccomp");
            self.check_permission(&path, Permission::Option("security-opt"), "no seccomp profile", found);
        }
    }

    fn check_permission(
        &self,
        path: &str,
        needed: Permission<'_>,
        what: &str,
        found: &mut PolicyViolations<'_>,
    ) {
        let (is_allowed, grant) = match needed {
            Permission::Privileged => (self.allow_privileged != Some(false), Grant::AllowPrivileged),
            Permission::HostNamespace => {
                (self.allow_host_namespaces != Some(false), Grant::AllowHostNamespaces)
            }
            Permission::AnyHostPath => (self.allows_all_host_paths(), Grant::HostPaths(ALL.to_owned())),
            Permission::Option(key) => {
                let allowed = self.docker_parameters.as_ref();
                (
                    allowed.is_none_or(|allowed| is_listed(allowed, key)),
                    Grant::DockerParameters(key.to_owned()),
                )
            }
        };
        if !is_allowed {
            found.add(path, &format!("{what} is not allowed"), grant);
        }
    }

    /// Returns the allowed directory that a host path is in, or [`ALL`].
    pub fn allowed_root_of(&self, host_path: &str) -> Option<&str> {
        let Some(allowed) = &self.host_paths else { return Some(ALL) };
        if allows_all(allowed) {
            return Some(ALL);
        }
        let path = Path::new(host_path);
        let climbs = path.components().any(|part| part == Component::ParentDir);
        allowed.iter().map(String::as_str).find(|root| !climbs && path.starts_with(root))
    }
}

/// What a policy has to allow for a part of a definition.
enum Permission<'k> {
    Privileged,
    HostNamespace,
    AnyHostPath,
    /// A `docker run` option that has to be on the list.
    Option(&'k str),
}

/// Returns the permission that a parameter needs, if any. The options and their values are those of `docker run`.
fn needed_permission(parameter: &DockerParameter) -> Option<Permission<'_>> {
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
fn docker_parameters(app: &App) -> &[DockerParameter] {
    let container = app.container.as_ref().filter(|container| container.kind == ContainerType::Docker);
    let docker = container.and_then(|container| container.docker.as_ref());
    docker.map_or(&[][..], |docker| &docker.parameters)
}

/// Returns the networks that the Docker parameters of an app name, besides [`ENGINE_NETWORKS`].
fn networks_of_parameters(app: &App) -> impl Iterator<Item = &str> {
    let is_network = |parameter: &&DockerParameter| ["net", "network"].contains(&parameter.key.as_str());
    let names = docker_parameters(app).iter().filter(is_network).map(|parameter| parameter.value.trim());
    names.filter(|name| !ENGINE_NETWORKS.contains(name))
}

/// Checks that an app joins only Docker networks of this list. Docker also takes the beginning of an id for a network, and
/// `container:NAME` for that of another container, so a beginning in the list stands for neither.
fn check_networks(app: &App, allowed: &[String], found: &mut PolicyViolations<'_>) {
    let is_allowed = |name: &str| {
        let is_name = !name.contains(':') && !name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_exact = allowed.iter().any(|entry| entry == name);
        ENGINE_NETWORKS.contains(&name)
            || allows_all(allowed)
            || is_exact
            || is_name && is_listed(allowed, name)
    };
    let fields = app.networks.iter().filter_map(|network| network.name.as_deref());
    let fields = fields.map(|name| ("/networks", name));
    let parameters = networks_of_parameters(app).map(|name| ("/container/docker/parameters", name));
    for (path, name) in fields.chain(parameters).filter(|(_, name)| !is_allowed(name)) {
        found.add(
            path,
            &format!("the Docker network {name} is not allowed"),
            Grant::Networks(name.to_owned()),
        );
    }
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

/// Whether an app names root as its user, or the group of root. Only the agent knows the rights of other users.
fn names_root(app: &App) -> bool {
    let user = app.user.as_deref().unwrap_or_default();
    user.split(':').any(|part| part == "root" || part.parse() == Ok(0_u32))
}

/// Checks a command without an image, which sees the files and processes of the machine.
fn check_process(app: &App, found: &mut PolicyViolations<'_>) {
    if names_root(app) {
        found.add("/user", "commands without an image may not run as root", Grant::AllowRoot);
    }
    let volumes = app.container.iter().flat_map(|container| &container.volumes);
    check_mount_paths(volumes.map(Volume::container_path), found);
}

/// Checks where a command without an image has its volumes. One could replace /etc/passwd, which programs that change their user
/// trust.
fn check_mount_paths<'p>(mut paths: impl Iterator<Item = &'p str>, found: &mut PolicyViolations<'_>) {
    if paths.any(|path| path.starts_with('/')) {
        let what =
            "commands without an image may have volumes in their sandbox only: give a relative containerPath";
        found.add("/container/volumes", what, Grant::AllowRoot);
    }
}

/// Returns where the container at `at` has what an app has at `path`.
fn path_in_container(at: &str, path: &str) -> String {
    let own = match path {
        "/container/docker/image" => "/image/id",
        "/container/volumes" => "/volumeMounts",
        "/fetch" => "/artifacts",
        _ => path.trim_start_matches("/container"),
    };
    format!("{at}{own}")
}

/// Checks the files of the machine that a container gets, because `user` reads them.
fn check_fetched_files(app: &App, found: &mut PolicyViolations<'_>) {
    if names_root(app) && fetches_files(app) {
        let what = "containers may not fetch files of the machine as root (without `user` they get those that all users may \
                    read)";
        found.add("/user", what, Grant::AllowRoot);
    }
}

/// Whether the tasks of an app fetch files of their machine.
pub fn fetches_files(app: &App) -> bool {
    let declared = app.pod.iter().flat_map(|pod| pod.all_containers()).flat_map(|it| &it.artifacts);
    app.fetch
        .iter()
        .chain(declared)
        .any(|artifact| artifact.uri.starts_with('/') || artifact.uri.starts_with("file:"))
}

/// Returns the ports that an entry of [`Policy::route_ports`] stands for; `None` if it is not valid.
pub fn port_range(entry: &str) -> Option<RangeInclusive<u16>> {
    if entry == ALL {
        return Some(1..=u16::MAX);
    }
    let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (1..=last).contains(&first).then_some(first..=last)
}

fn allows_all(list: &[String]) -> bool {
    list.iter().any(|entry| entry == ALL)
}

/// Whether a list contains a text, or a beginning of it that ends in `*`. A path that leads upwards does not count as one
/// below its beginning.
fn is_listed(list: &[String], text: &str) -> bool {
    list.iter().any(|entry| match entry.strip_suffix('*') {
        Some("") => true,
        Some(beginning) => {
            text.strip_prefix(beginning).is_some_and(|rest| !rest.contains("..") && !rest.contains('%'))
        }
        None => entry == text,
    })
}

/// Returns the path whose policy advice changes for an app: its group, or the app's own path if that group is the whole cluster.
pub fn group_to_grant(app: &AppId) -> GroupId {
    let group = GroupId::of_app(app);
    if group.is_root() { GroupId::with_path_of(app) } else { group }
}

/// The violations of a definition.
struct PolicyViolations<'a> {
    app: &'a AppId,
    list: Vec<Violation>,
}

impl PolicyViolations<'_> {
    fn add(&mut self, path: &str, what: &str, grant: Grant) {
        // Each launch is checked, and few launches violate a policy, so only these pay for the name.
        self.add_in(&group_to_grant(self.app), path, what, grant);
    }

    fn add_in(&mut self, group: &GroupId, path: &str, what: &str, grant: Grant) {
        let message = format!(
            "{what} in the group {group}. An administrator allows it with `clusterctl policy set {group} {grant}`"
        );
        self.list.push(Violation::new(path, message).with_grant(group, grant));
    }
}

impl GroupLimits {
    /// Returns the first limit that a use of tasks and resources exceeds, in words. From [`UNLIMITED`] on, an amount counts as
    /// unlimited.
    pub fn exceeded(&self, tasks: u64, used: &Resources) -> Option<String> {
        let amounts = [
            (tasks as f64, self.tasks.map(|max| max as f64), "tasks"),
            (used.cpus_milli as f64 / 1000.0, self.cpus, "cpus"),
            (used.mem_mib as f64, self.mem, "MiB of memory"),
            (used.disk_mib as f64, self.disk, "MiB of disk"),
            (used.gpus as f64, self.gpus.map(f64::from), "GPUs"),
        ];
        amounts.into_iter().find_map(|(used, max, unit)| {
            let max = max.filter(|max| used > *max)?;
            let used = if used < UNLIMITED as f64 { used.to_string() } else { "unlimited".to_owned() };
            Some(format!("{used} {unit}, and the limit is {max}"))
        })
    }
}
