//! What the apps and jobs of a group may do on the machines of the cluster. The masters judge a definition when it is
//! accepted, and the agent judges it again before it starts a task.
//!
//! A policy belongs to a group and applies to everything in it. Where it says nothing, the group around it decides, and
//! what no group mentions is allowed. Limits are different: those of all groups around an app apply.

use std::ops::RangeInclusive;
use std::path::{Component, Path};

use crate::app::App;
use crate::primitives::resources::Resources;

pub use harmless::{DOCKER_CPU_SHARES, without_harmless};

mod docker_parameters;
mod harmless;
mod log_template;
mod rules;
#[cfg(test)]
mod tests;
use self::docker_parameters::docker_parameters;
pub use self::rules::group_to_grant;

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
    /// The `docker run` options that are allowed besides `SAFE_PARAMETERS`.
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

    /// Whether a route may take this port of the load balancer.
    pub fn allows_route_port(&self, port: u16) -> bool {
        let has_port = |entry: &String| port_range(entry).is_some_and(|range| range.contains(&port));
        self.route_ports.as_ref().is_none_or(|allowed| allowed.iter().any(has_port))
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

    /// Whether containers may mount any directory of a machine, and so any volume on it.
    pub fn allows_all_host_paths(&self) -> bool {
        self.host_paths.as_ref().is_none_or(|allowed| allows_all(allowed))
    }

    /// Whether it names this volume of another group.
    pub fn grants_volume(&self, id: &str) -> bool {
        self.volumes.as_ref().is_some_and(|allowed| is_listed(allowed, id))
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
