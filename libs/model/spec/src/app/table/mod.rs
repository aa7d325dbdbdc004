//! Declares each field of an app once. [`App`], its JSON and its binary form, the parser, defaults, partial updates and the
//! field's description follow from its row. Rows are in the order of the JSON keys, and consist of:
//!
//! - The tag in the binary form (`stored`), the name in Rust, and the name in JSON. A new tag is one above the highest.
//! - The type: `optional T` is an `Option<T>`; `omitted T` is left out of the JSON while it has `T::default()`; `always T = D`
//!   is always shown, with the default `D`. Defaults are not stored, so they can never change.
//! - `read`: the parser of the value, with its bounds. Rules that involve other fields are in `validate`.
//! - `stored`: the encoding of the value (`stored::values`).
//! - `from R: to_model, to_raw`, if the value is parsed as an `R` and converted after validation.
//! - `shown SHAPE, after "PATH"` makes the doc comment its description, after that of another field. Objects with fields of
//!   their own are described in `fields`.
//! - `extension KIND`, if Marathon does not have the field. It must then be `optional` or `omitted`.
//!
//! `also` declares what only documents have: it is parsed at this point, and `normalize` moves it into other fields.

// The fields have Marathon's names; marathon.md section 2 describes each.
#![allow(missing_docs)]

mod expand;

use std::collections::BTreeMap;
use std::convert::identity;
use std::sync::LazyLock;

use base::ids::{AppId, TreeId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use self::expand::{app_fields, first};
use super::fields::FieldShape::{List, Map, One};
use super::fields::PlainField;
use super::model::*;
use super::normalize::finish;
use super::raw::{HalfStrategy, RawContainer, RawIpAddress, RawLimits};
use super::read::grammar::*;
use super::read::json::{JsonNode, JsonObject};
use super::read::*;
use super::stored::values;
use super::update;
use crate::validation::field::FieldKind::{Choice, Flag, Integer, Number, Text};
use crate::validation::violation::Violation;

/// Handles a key that the document of an app does not have.
fn only_of_jobs<T>(node: JsonNode<'_>) -> Option<T> {
    node.unknown();
    None
}

app_fields! {
    /// Roles of agents that take the tasks.
    30 accepted_resource_roles "acceptedResourceRoles": optional Vec<String>,
        read |node| node.set(JsonNode::text), stored plain, shown List(Text), after "constraints[][]";
    /// The program's arguments, in place of `cmd`; for a container those of its image's own program.
    3 args "args": omitted Vec<String>, read texts, stored plain, shown List(Text), after "cmd";
    /// The bounds and targets by which the leader sets `instances`.
    50 autoscale "autoscale": optional Autoscale, read lifecycle::autoscale, stored json, extension Rollout;
    /// The pause grows by this factor with each failure.
    #[serde(serialize_with = "whole_as_integer")]
    20 backoff_factor "backoffFactor": always f64 = 1.15, read |node| node.number(1.0, f64::MAX),
        stored finite, shown One(Number), after "backoffSeconds";
    /// Pause before a task that has failed is started again.
    21 backoff_seconds "backoffSeconds": always u32 = 1, read count, stored plain,
        shown One(Integer), after "upgradeStrategy.imageHealthCheck";
    /// A command for the shell, such as `pg_dumpall`. Each scheduled backup runs it in one task, and stores its output.
    74 backup_dump "backupDump": optional String, read non_empty, stored plain, shown One(Text), after "priority",
        extension Rollout;
    /// The volumes that scheduled backups leave out: the `name` of a shared one, or the `containerPath` of every persistent one.
    75 backup_exclude "backupExclude": omitted Vec<String>, read texts, stored plain, shown List(Text), after "backupDump",
        extension Rollout;
    /// Whether the task uses what others have reserved and leave unused. Only jobs set this.
    45 best_effort "bestEffort": omitted bool, read only_of_jobs, stored plain, extension Run;
    /// The Unix user that the submitter's token is bound to. Only the masters set this, for runs.
    80 bound_user "boundUser": optional String, read only_of_jobs, stored plain, extension Run;
    34 check "check": optional Check, read checks::check, stored json;
    78 checkpoint "checkpoint": optional Box<CheckpointSpec>, read only_of_jobs, stored json, extension Run;
    /// A command for the shell.
    2 cmd "cmd": optional String, read non_empty, stored plain, shown One(Text), after "id";
    15 constraints "constraints": omitted Vec<Constraint>, read |node| node.set(texts), stored json,
        from Vec<Vec<String>>: finish::constraints, update::constraints;
    13 container "container": optional Container, read container::container, stored json,
        from RawContainer: finish::container, update::container;
    /// Cores that are reserved for each task.
    #[serde(serialize_with = "whole_as_integer")]
    5 cpus "cpus": always f64 = App::CPUS_DEFAULT, read amount, stored finite,
        shown One(Number), after "instances";
    /// Apps and groups that have to run first when they are deployed together.
    17 dependencies "dependencies": omitted Vec<String>, read |node| node.set(path_id), stored plain,
        shown List(Text), after "role";
    /// Has a deployment change the app as soon as each of its `dependencies`, by absolute id, is in this state, whatever other apps do.
    61 dependency_conditions "dependencyConditions": optional BTreeMap<String, DependencyCondition>,
        read |node| node.map(lifecycle::condition), stored json,
        shown Map(Choice(&["STARTED", "READY"]), "`READY` tasks pass their checks, or have completed."),
        after "dependencies[]", extension Rollout;
    /// Other devices of each task, by the names that the agents give them.
    40 devices "devices": omitted BTreeMap<String, u32>, read |node| node.map(|count| count.int(1, u32::MAX)),
        stored plain, shown Map(Integer, "Their number."), after "gpus", extension Run;
    /// Space for the files of each task, in MiB; 0 is no limit.
    #[serde(serialize_with = "whole_as_integer")]
    7 disk "disk": always f64 = 0.0, read amount, stored finite, shown One(Number), after "mem";
    9 env "env": omitted BTreeMap<String, EnvValue>, read |node| node.map(env_value), stored env;
    /// Empty, or `//cmd`. Apps with another executor are not started.
    31 executor "executor": always String = String::new(), read executor, stored plain,
        shown One(Text), after "fetch[].sha256";
    32 executor_resources "executorResources": optional ExecutorResources, read executor_resources,
        stored json;
    /// Gives the tasks a lease, after which the leader starts them from the mirror.
    73 failover "failover": optional FailoverPolicy, read lifecycle::failover, stored json, extension Run;
    16 fetch "fetch": omitted Vec<Artifact>, read |node| node.list(artifact), stored json;
    47 files "files": omitted Vec<TaskFiles>, read super::read::files::files, stored json, extension Run;
    /// The `UID:GID` that owns the copies of `files` in a container that starts as root, for an entrypoint that gives that up.
    89 files_owner "filesOwner": optional String, read super::read::files::owner, stored plain, shown One(Text),
        after "priority", extension Run;
    /// GPUs of each task.
    8 gpus "gpus": always u32 = 0, read count, stored plain, shown One(Integer), after "disk";
    14 health_checks "healthChecks": omitted Vec<HealthCheck>, read |node| node.set(checks::health_check),
        stored json;
    93 hooks "hooks": optional Box<Hooks>, read lifecycle::hooks, stored json, extension Run;
    /// Numbers the instances from 0, and no two tasks have the same number.
    41 indexed "indexed": omitted bool, read JsonNode::flag, stored plain, shown One(Flag), after "devices.*",
        extension Run;
    /// Number of tasks; 0 suspends the app.
    4 instances "instances": always u32 = 1, read count, stored plain, shown One(Integer), after "tty";
    also ip_address: Option<RawIpAddress> = |app| app.optional("ipAddress", network::ip_address);
    /// Has no effect: a copy of `files` at an absolute target that a task has changed is always set aside.
    63 keep_changed_files "keepChangedFiles": omitted bool, read JsonNode::flag, stored plain, shown One(Flag),
        after "sharedVolumes[].perInstance", extension Run;
    /// A running task that fails its health checks gets no traffic, but is not replaced.
    51 keep_unhealthy "keepUnhealthy": omitted bool, read JsonNode::flag, stored plain, shown One(Flag),
        after "healthChecks[].ipProtocol", extension Run;
    /// Which tasks end first when the app is scaled down.
    24 kill_selection "killSelection": always KillSelection = KillSelection::YoungestFirst,
        read |node| node.choice(KILL_SELECTIONS), stored plain,
        shown One(Choice(&["YOUNGEST_FIRST", "OLDEST_FIRST"])), after "taskKillDelaySeconds";
    /// Texts of your own, by which `clusterctl` and REST select apps.
    10 labels "labels": always BTreeMap<String, String> = BTreeMap::new(), read labels, stored plain,
        shown Map(Text, ""), after "dependencyConditions.*";
    /// Longest such pause.
    22 max_launch_delay_seconds "maxLaunchDelaySeconds": always u32 = 300, read count, stored plain,
        shown One(Integer), after "backoffFactor";
    /// Memory that is reserved for each task, in MiB. A task that uses more is killed.
    #[serde(serialize_with = "whole_as_integer")]
    6 mem "mem": always f64 = 128.0, read amount, stored finite, shown One(Number), after "cpus";
    /// The instances replicate their persistent volumes among themselves. They are `indexed` and on different machines, planned stops
    /// leave a majority, and one whose machine is replaced starts empty.
    91 members "members": omitted bool, read JsonNode::flag, stored plain, shown One(Flag), after "priority",
        extension Run;
    /// Keeps a copy of the volumes on another machine.
    72 mirror "mirror": optional MirrorPolicy, read lifecycle::mirror, stored json, extension Rollout;
    12 networks "networks": always Vec<Network>
        = vec![Network { mode: NetworkMode::Host, name: None, labels: BTreeMap::new() }],
        read |node| node.list(network::network), stored networks;
    /// Runs one instance on every agent that meets the constraints, also on agents that join later. The masters set `instances`.
    43 per_agent "perAgent": omitted bool, read JsonNode::flag, stored plain, shown One(Flag), after "indexed",
        extension Run;
    /// The image that tasks run, by its name in the definition: an id, or a digest after `@`. Without it, the first task decides.
    64 pinned_images "pinnedImages": omitted BTreeMap<String, String>,
        read |node| node.map(super::read::files::image_pin), stored plain, shown Map(Text, ""),
        after "keepChangedFiles", extension Run;
    /// Leaves out `$HOST`, `$PORT` and the other variables of ports, which many images read as their own settings.
    52 plain_env "plainEnv": omitted bool, read JsonNode::flag, stored plain, shown One(Flag), after "env.*.secret",
        extension Run;
    /// The containers of a pod, which only its own kind of document sets.
    42 pod "pod": optional Box<Pod>, read pod::in_app, stored json;
    // The `resourceLimits` of each container of a pod, as they are written.
    also container_limits: Vec<Option<RawLimits>> = |_| Vec::new();
    // Whether the document of a pod has these keys, if only with an empty list.
    also names_init_containers: bool = |_| false;
    also names_sidecars: bool = |_| false;
    /// Present (possibly empty) in host mode, absent otherwise.
    11 port_definitions "portDefinitions": optional Vec<PortDefinition>,
        read |node| node.list(network::port_definition), stored ports;
    also ports: Option<Vec<u16>> = |app| app.optional("ports", |node| node.list(port));
    92 primary_check "primaryCheck": optional Box<PrimaryCheck>, read checks::primary_check, stored json, extension Run;
    /// Work of higher priority is placed first, and evicts work of lower priority if there is no room; 0 without it.
    44 priority "priority": omitted i32, read JsonNode::priority, stored plain, shown One(Integer), after "perAgent",
        extension Rollout;
    /// What a task mounts in its writable host volumes also appears on the machine. The policy must allow privileged containers.
    86 propagate_mounts "propagateMounts": omitted bool, read JsonNode::flag, stored plain, shown One(Flag),
        after "perAgent", extension Run;
    /// The trees of those images that were pushed, by their names in the definition. The masters set this, whatever a document says.
    48 pushed_images "pushedImages": omitted BTreeMap<String, TreeId>, read |_| None, stored plain, extension Run;
    33 readiness_checks "readinessChecks": omitted Vec<ReadinessCheck>,
        read |node| node.list(checks::readiness_check), stored json;
    // Our fields of `upgradeStrategy`, which is `None` if it contains only these.
    also release: ReleaseOptions = |app| release(app, "upgradeStrategy");
    /// With the network of the machine: tasks need exactly the ports of `portDefinitions`.
    25 require_ports "requirePorts": always bool = false, read JsonNode::flag, stored plain,
        shown One(Flag), after "portDefinitions[].labels.*";
    35 residency "residency": optional Residency, read residency, stored json;
    36 resource_limits "resourceLimits": optional ResourceLimits, read limits, stored json,
        from RawLimits: finish::limits, update::limits;
    /// What follows when a task exits by itself; without it, the next task.
    53 restart "restart": optional AppRestart, read lifecycle::restart, stored json, extension Run;
    /// The agent starts a container that has exited again, with its files, also without masters. It follows `restart`.
    60 restart_in_place "restartInPlace": omitted bool, read JsonNode::flag, stored plain, shown One(Flag),
        after "restartTogether", extension Run;
    /// With `restartInPlace` and `restart`: a container that exits with 0 after its deployment stays, like a stopped one.
    90 keep_exited "keepExited": omitted bool, read JsonNode::flag, stored plain, shown One(Flag), after "priority",
        extension Rollout;
    /// When a task ends, all tasks of the apps in this group that have this field start again.
    49 restart_together "restartTogether": omitted bool, read JsonNode::flag, stored plain, shown One(Flag),
        after "priority", extension Rollout;
    77 results "results": optional Box<ResultsSpec>, read only_of_jobs, stored json, extension Run;
    /// The role of the tasks: that of the masters, or the name of the top-level group.
    26 role "role": always String = "*".to_owned(), read non_empty, stored plain,
        shown One(Text), after "acceptedResourceRoles[]";
    /// The addresses at which the load balancer serves the tasks.
    46 routes "routes": omitted Vec<RouteDefinition>, read route::routes, stored json, extension Rollout;
    /// A deployment waits until the tasks have exited with 0, and so do the apps that depend on this one. It needs `restart`.
    54 run_to_completion "runToCompletion": omitted bool, read JsonNode::flag, stored plain, shown One(Flag),
        after "restart.attempts", extension Run;
    87 schedule "schedule": optional Box<AppSchedule>, read lifecycle::schedule, stored json, extension Run;
    95 secret_files "secretFiles": omitted BTreeMap<String, SecretFile>,
        read |node| node.map(super::read::files::secret_file), stored json, extension Run;
    37 secrets "secrets": omitted BTreeMap<String, Secret>, read |node| node.map(secret), stored json;
    /// The volumes of the app's group that its tasks mount.
    55 shared_volumes "sharedVolumes": omitted Vec<SharedVolume>,
        read |node| node.list(super::read::files::shared_volume), stored json, extension Run;
    /// The apps of a group that have this field run on one machine, and follow each other to the next one.
    88 shares_machine "sharesMachine": omitted bool, read JsonNode::flag, stored plain, shown One(Flag), after "priority",
        extension Rollout;
    /// The container starts only once a client attaches to it through `/v1/exec`, so it never runs unasked. It needs `restart`.
    69 start_on_attach "startOnAttach": omitted bool, read JsonNode::flag, stored plain, shown One(Flag),
        after "restart.attempts", extension Run;
    // Our field of `unreachableStrategy`, which is `None` if it contains only this. 0 is the same as none.
    also stop_after_seconds: Option<u32> = stop_after;
    /// Longest wait for the open connections of a task that the load balancer has taken out; 30 without it.
    94 task_drain_seconds "taskDrainSeconds": optional u32, read count, stored plain, shown One(Integer),
        after "taskKillDelaySeconds", extension Rollout;
    /// Time from leaving DNS to SIGTERM; without it, a second more than clients may have cached the task.
    39 task_kill_delay_seconds "taskKillDelaySeconds": optional u32, read count, stored plain,
        shown One(Integer), after "taskKillGracePeriodSeconds", extension Rollout;
    /// Time from SIGTERM to SIGKILL; 3 without it, or 30 with a writable volume.
    23 task_kill_grace_period_seconds "taskKillGracePeriodSeconds": optional u32, read count, stored plain,
        shown One(Integer), after "maxLaunchDelaySeconds";
    /// Gives the task a terminal.
    38 tty "tty": optional bool, read JsonNode::flag, stored plain,
        shown One(Flag), after "executorResources.disk";
    19 unreachable_strategy "unreachableStrategy": always UnreachableStrategy = UnreachableStrategy::Enabled {
        inactive_after_seconds: 0, expunge_after_seconds: 0, stop_after_seconds: None,
    }, read unreachable, stored unreachable;
    18 upgrade_strategy "upgradeStrategy": always UpgradeStrategy = UpgradeStrategy::new(1.0, 1.0),
        read upgrade, stored upgrade;
    also half_strategy: Option<HalfStrategy> = half_strategy;
    also uris: Option<Vec<String>> = |app| app.optional("uris", |node| node.list(short_text));
    /// The user as whom the command runs. A `DOCKER` container has that of its image, or the parameter
    /// `user`.
    27 user "user": optional String, read JsonNode::text, stored plain, shown One(Text), after "args[]";
}
