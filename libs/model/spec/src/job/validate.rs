//! The rules for jobs, with Metronome's messages and paths (metronome.md sections 3 and 4): first the values
//! that a document of the right shape may still not have, then the rules for the finished job.

use std::borrow::Cow;
use std::collections::BTreeSet;

use base::ids::RUN_NAME_BYTES_MAX;
use serde_json::Value;

use super::cron::{Cron, time_zone};
use super::model::{Job, JobOperator, RunSpec, Schedule};
use super::roles::{RolePort, RoleSpec};
use super::schema::ERRORS_MAX;
use crate::app::devices::check_requested_kind;
use crate::app::pattern::compile_new;
use crate::app::program_size::{ProgramInput, label_violations};
use crate::app::{
    EnvValue, NetworkMode, PodVolume, Protocol, TaskFiles, UnreachableStrategy, Volume, check_docker_label,
    job_container_violations, persistent_volume_violations, role_check_violations,
};
use crate::limits::{
    CONSTRAINTS_MAX, CONTAINERS_MAX, CRON_BYTES_MAX, DEPENDENCIES_MAX, DEVICE_KINDS_MAX, ID_BYTES_MAX,
    ID_SEGMENTS_MAX, JOB_INSTANCES_MAX, JOB_PORTS_MAX, JOB_ROLES_BYTES_MAX, NOTICE_SECONDS_MAX,
    PATTERNS_BYTES_MAX, PORTS_MAX, ROLES_MAX, STOP_AFTER_SECONDS_MAX, VOLUMES_MAX,
};
use crate::task::template::MAIN_CONTAINER;
use crate::validation::violation::{Violation, all_distinct};

/// Longest job id in bytes, and its most names. The definition of a run has the id `/prod/report/RUN`.
const JOB_ID_BYTES_MAX: usize = ID_BYTES_MAX - RUN_NAME_BYTES_MAX - 2;
const JOB_ID_NAMES_MAX: usize = ID_SEGMENTS_MAX - 1;
/// Longest label of a DNS name.
const LABEL_BYTES_MAX: usize = 63;
/// Shortest starting deadline.
const STARTING_DEADLINE_SECONDS_MIN: u32 = 60;

/// Returns the violations of a schedule that has the right shape. `at` is its path.
pub(super) fn schedule_values(schedule: &Value, at: &str) -> Vec<Violation> {
    let text = |name: &str| schedule.get(name).and_then(Value::as_str);
    let cron = text("cron").and_then(|cron| {
        if cron.len() > CRON_BYTES_MAX {
            return Some(format!("Can not read cron expression: it is longer than {CRON_BYTES_MAX} bytes"));
        }
        cron.parse::<Cron>().err().map(|error| error.to_string())
    });
    let cron = cron.map(|message| Violation::new(format!("{at}/cron"), message));
    let zone = text("timezone").filter(|zone| time_zone(zone).is_none());
    let zone = zone.map(|zone| {
        let message = format!("No time zone found with this id: \"{zone}\"");
        Violation::new(format!("{at}/timezone"), message)
    });
    cron.into_iter().chain(zone).collect()
}

/// Returns the violations of a job that has the right shape.
pub(super) fn values(job: &Value) -> Vec<Violation> {
    let schedules = job["schedules"].as_array().into_iter().flatten().enumerate();
    let schedules =
        schedules.flat_map(|(n, schedule)| schedule_values(schedule, &format!("/schedules({n})")));
    let roles = job["roles"].as_array().into_iter().flatten().enumerate();
    let has_roles = roles.clone().next().is_some();
    let files = roles.clone().flat_map(|(n, role)| files_values(role, format!("/roles({n})")));
    let files = files_values(&job["run"], "/run".to_owned()).chain(files);
    let roles = roles.flat_map(|(n, role)| volume_values(role, format!("/roles({n})"), true));
    let volumes = volume_values(&job["run"], "/run".to_owned(), has_roles).chain(roles);
    schedules.chain(volumes).chain(files).take(ERRORS_MAX).collect()
}

/// Returns a violation for each entry of `files` that was not uploaded. `at` is the path of `run` or of a role.
fn files_values(run: &Value, at: String) -> impl Iterator<Item = Violation> {
    run["files"].as_array().into_iter().flatten().enumerate().filter_map(move |(n, files)| {
        let message = match (files.get("source"), files.get("tree")) {
            (Some(_), _) => TaskFiles::SOURCE_MESSAGE,
            (None, None) => "is missing",
            (None, Some(_)) => return None,
        };
        Some(Violation::new(format!("{at}/files({n})/source"), message))
    })
}

/// Returns the violations of the volumes of `run` or of a role. `at` is its path.
fn volume_values(run: &Value, at: String, has_roles: bool) -> impl Iterator<Item = Violation> {
    let kinds =
        if has_roles { "HostVolume, SecretVolume or PersistentVolume" } else { "HostVolume or SecretVolume" };
    let volumes = run["volumes"].as_array().into_iter().flatten().enumerate();
    volumes.filter(move |(_, volume)| !is_volume(volume, has_roles)).map(move |(n, volume)| {
        Violation::new(format!("{at}/volumes({n})"), format!("expected {kinds} object but got {volume}"))
    })
}

/// Whether a volume has exactly the fields of one of the kinds. Jobs without roles are Metronome's, which knows no persistent
/// ones.
fn is_volume(volume: &Value, has_roles: bool) -> bool {
    let fields = match serde_json::from_value(volume.clone()) {
        Ok(Volume::Host { .. }) => 3,
        Ok(Volume::Persistent { .. }) if has_roles => 3,
        Ok(Volume::Secret { .. }) => 2,
        _ => return false,
    };
    volume.as_object().is_some_and(|volume| volume.len() == fields)
}

/// Returns the rules that a schedule violates. `at` is its path.
pub(super) fn schedule_rules(schedule: &Schedule, at: &str) -> Vec<Violation> {
    let seconds = schedule.starting_deadline_seconds;
    if seconds >= STARTING_DEADLINE_SECONDS_MIN {
        return Vec::new();
    }
    let unit = if seconds == 1 { "second" } else { "seconds" };
    let message = format!("got {seconds} {unit}, expected 1 minute or more");
    vec![Violation::new(format!("{at}/startingDeadline"), message)]
}

/// Returns the rules that a job violates.
pub(super) fn rules(job: &Job) -> Vec<Violation> {
    // What the instances run is not even computed for the other rules then.
    if let Some(large) = large_roles(job) {
        return vec![large];
    }
    let mut found = Vec::new();
    let mut require = |holds: bool, path: &str, message: &str| {
        if !holds {
            found.push(Violation::new(path, message));
        }
    };
    let id = job.id.as_str();
    let fits = id.len() <= JOB_ID_BYTES_MAX && id.split('.').count() <= JOB_ID_NAMES_MAX;
    require(
        fits,
        "/id",
        &format!("must have at most {JOB_ID_BYTES_MAX} characters and {JOB_ID_NAMES_MAX} names"),
    );
    let (schedules, dependencies) = (&job.schedules, &job.dependencies);
    let message = format!("has size {}, expected 1 or less", schedules.len());
    require(schedules.len() <= 1, "/schedules", &message);
    let message = "Jobs may not have both dependencies and schedules specified";
    require(schedules.is_empty() || dependencies.is_empty(), "/", message);
    let is_distinct = all_distinct(dependencies.iter().map(|dependency| &dependency.id));
    require(is_distinct, "/dependencies", "has double entries");
    let message = format!("at most {DEPENDENCIES_MAX} dependencies are supported");
    require(dependencies.len() <= DEPENDENCIES_MAX, "/dependencies", &message);
    let min = UnreachableStrategy::STOP_AFTER_SECONDS_MIN;
    let message = format!("must be 0, or from {min} to {STOP_AFTER_SECONDS_MAX} seconds");
    let is_supported = |seconds: u32| seconds == 0 || (min..=STOP_AFTER_SECONDS_MAX).contains(&seconds);
    let holds = job.run.restart.stop_after_seconds.is_none_or(is_supported);
    require(holds, "/run/restart/stopAfterSeconds", &message);
    let is_code = job.run.restart.requeue_exit_code.is_none_or(|code| code <= 255);
    require(is_code, "/run/restart/requeueExitCode", "must be at most 255");
    let runs = instance_runs(job);
    runs.iter().for_each(|(at, run)| container(run, at, !job.roles.is_empty(), &mut require));
    runs.iter().for_each(|(at, run)| other_containers(run, at, &mut require));
    runs.iter().for_each(|(at, run)| best_effort(run, at, &mut require));
    secrets(&runs, &mut require);
    runs.iter().for_each(|(at, run)| networks(run, at, &mut require));
    constraints(job, &mut require);
    roles(&job.roles, &mut require);
    found.extend(runs.iter().flat_map(|(at, run)| persistent_volumes(run, at)));
    found.extend(job.framework.iter().flat_map(|framework| framework.violations(job)));
    for (role, (at, run)) in job.roles.iter().zip(&runs) {
        let ports = role.port_definitions.len();
        found.extend(role_check_violations(at, &role.health_checks, ports, run.docker.is_some()));
    }
    found.extend(label_violations(&job.labels));
    for (at, run) in &runs {
        found.extend(ProgramInput { cmd: run.cmd.as_deref(), args: &run.args, env: &run.env }.violations(at));
        found.extend(TaskFiles::violations(&run.files, at, run.docker.is_some() || run.ucr.is_some()));
    }
    let schedules = schedules.iter().take(ERRORS_MAX).enumerate();
    found.extend(schedules.flat_map(|(n, schedule)| schedule_rules(schedule, &format!("/schedules({n})"))));
    found.truncate(ERRORS_MAX);
    found
}

/// Returns the violation if the job takes too much memory with all its roles.
fn large_roles(job: &Job) -> Option<Violation> {
    let count = job.roles.len();
    // A single role takes no more than a job without any.
    let json = (count > 1).then(|| serde_json::to_vec(job).ok()).flatten()?;
    let message = format!(
        "the job has {} bytes and {count} roles, and both numbers multiplied may be at most {JOB_ROLES_BYTES_MAX}: \
         let roles fetch what is large",
        json.len()
    );
    (json.len().saturating_mul(count) > JOB_ROLES_BYTES_MAX).then(|| Violation::new("/roles", message))
}

/// Records a violation at a path, with a message, unless the condition holds.
type Require<'a> = dyn FnMut(bool, &str, &str) + 'a;

/// Returns what the instances of a job run, each with its path in the document: that of the role, if there are any.
fn instance_runs(job: &Job) -> Vec<(String, Cow<'_, RunSpec>)> {
    let of_role = |(n, role): (usize, &RoleSpec)| (format!("/roles({n})"), Cow::Owned(role.run(&job.run)));
    match &job.roles[..] {
        [] => vec![("/run".to_owned(), Cow::Borrowed(&job.run))],
        roles => roles.iter().take(ROLES_MAX).enumerate().map(of_role).collect(),
    }
}

fn roles(roles: &[RoleSpec], require: &mut Require<'_>) {
    let message = format!("at most {ROLES_MAX} roles are supported");
    require(roles.len() <= ROLES_MAX, "/roles", &message);
    require(all_distinct(roles.iter().map(|role| &role.name)), "/roles", "names of roles must be unique");
    let sum = |count: fn(&RoleSpec) -> u64| roles.iter().map(count).fold(0, u64::saturating_add);
    let message = format!("at most {JOB_INSTANCES_MAX} instances are supported");
    let instances = sum(|role| role.most_instances().into());
    require(instances <= u64::from(JOB_INSTANCES_MAX), "/roles", &message);
    let message = format!("at most {JOB_PORTS_MAX} ports of all instances are supported");
    let ports =
        sum(|role| u64::from(role.most_instances()).saturating_mul(role.port_definitions.len() as u64));
    require(ports <= JOB_PORTS_MAX, "/roles", &message);
    for (n, role) in roles.iter().take(ROLES_MAX).enumerate() {
        let last = format!("{}-{}", role.name, role.most_instances().saturating_sub(1));
        let message =
            format!("the name {last} of its last instance has more than {LABEL_BYTES_MAX} characters");
        require(last.len() <= LABEL_BYTES_MAX, &format!("/roles({n})/name"), &message);
        let message = format!("at most {PORTS_MAX} ports are supported");
        let path = format!("/roles({n})/portDefinitions");
        require(role.port_definitions.len() <= PORTS_MAX, &path, &message);
        let mut ports = 1..role.port_definitions.len().min(PORTS_MAX);
        let repeated = ports.find(|port| is_repeated(&role.port_definitions, *port));
        let path = format!("{path}({})", repeated.unwrap_or(0));
        require(repeated.is_none(), &path, "the role has this port already, with the same protocol");
    }
}

/// Whether the port at this position is also an earlier one. Port 0 stands for another one each time.
fn is_repeated(ports: &[RolePort], position: usize) -> bool {
    let (earlier, port) = (&ports[..position], &ports[position]);
    let collides = |other: &RolePort| {
        let protocols = [other.protocol, port.protocol];
        other.port == port.port && (protocols[0] == protocols[1] || protocols.contains(&Protocol::UdpTcp))
    };
    port.port != 0 && earlier.iter().any(collides)
}

/// Checks the container, and what has bounds of ours. Jobs with roles are not Metronome's, and may have GPUs in
/// containers.
fn container(run: &RunSpec, at: &str, has_roles: bool, require: &mut Require<'_>) {
    let (docker, ucr) = (run.docker.is_some(), run.ucr.is_some());
    require(run.cmd.is_some() || docker || ucr, at, "Cmd, Docker or UCR image must be specified");
    require(!(docker && ucr), at, "Either Docker or UCR should be provided, but not both");
    let is_allowed = run.gpus == 0 || !docker || has_roles;
    require(is_allowed, &format!("{at}/gpus"), "GPUs are not supported with Docker");
    let parameters = run.docker.iter().flat_map(|docker| &docker.parameters).enumerate();
    for (n, parameter) in parameters.filter(|(_, parameter)| parameter.key == "label") {
        if let Err(message) = check_docker_label(&parameter.value) {
            require(false, &format!("{at}/docker/parameters({n})/value"), &message);
        }
    }
    let message = format!("at most {DEVICE_KINDS_MAX} kinds of devices are supported");
    require(run.devices.len() <= DEVICE_KINDS_MAX, &format!("{at}/devices"), &message);
    if let Some(message) = run.devices.keys().find_map(|kind| check_requested_kind(kind).err()) {
        require(false, &format!("{at}/devices"), &message);
    }
    let message = format!("at most {VOLUMES_MAX} volumes are supported");
    require(run.volumes.len() <= VOLUMES_MAX, &format!("{at}/volumes"), &message);
    let message = format!("at most {NOTICE_SECONDS_MAX} seconds are supported");
    let is_short = run.notice.is_none_or(|notice| notice.seconds <= NOTICE_SECONDS_MAX);
    require(is_short, &format!("{at}/notice/seconds"), &message);
}

/// Checks that a best-effort task needs nothing that it would keep from others.
fn best_effort(run: &RunSpec, at: &str, require: &mut Require<'_>) {
    if run.best_effort {
        let has_data = run.volumes.iter().any(|volume| matches!(volume, Volume::Persistent { .. }));
        let has_devices = run.resources().gpus > 0 || !run.devices.is_empty();
        let message = "bestEffort cannot be combined with GPUs, devices or persistent volumes, which tasks cannot share";
        require(!has_data && !has_devices, at, message);
    }
}

/// Checks the sidecars and init containers of an instance.
fn other_containers(run: &RunSpec, at: &str, require: &mut Require<'_>) {
    let Some(pod) = run.pod() else { return };
    if pod.all_containers().count() >= CONTAINERS_MAX {
        let message = format!("at most {CONTAINERS_MAX} containers are supported, the main one included");
        return require(false, at, &message);
    }
    let names = pod.all_containers().map(|container| &*container.name).chain([MAIN_CONTAINER]);
    let message =
        format!("container names must be unique, and {MAIN_CONTAINER} is that of the job's command");
    require(all_distinct(names), at, &message);
    let shared = PodVolume::shared().name;
    let is_free = run.volumes.iter().all(|volume| volume.container_path() != shared);
    require(
        is_free,
        &format!("{at}/volumes"),
        &format!("{shared} is the directory that all containers have"),
    );
    for (path, container) in pod.containers_with_paths() {
        for Violation { path, message, .. } in job_container_violations(&format!("{at}{path}"), container) {
            require(false, &path, &message);
        }
    }
}

/// Returns the rules that the persistent volumes of an instance violate, which are those for apps.
fn persistent_volumes(run: &RunSpec, at: &str) -> Vec<Violation> {
    let volumes = run.volumes.iter().take(VOLUMES_MAX).enumerate();
    volumes
        .flat_map(|(n, volume)| persistent_volume_violations(&format!("{at}/volumes({n})"), volume))
        .collect()
}

/// Checks the secrets of all instances. Those of `run` need not be used by each role, but a role has none that only another one
/// defines.
fn secrets(runs: &[(String, Cow<'_, RunSpec>)], require: &mut Require<'_>) {
    let (mut referenced, mut defined, mut undefined) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (at, run) in runs {
        let others = run.init_containers.iter().chain(&run.sidecars);
        let from_images =
            others.clone().filter_map(|it| Some(&*it.image.as_ref()?.pull_config.as_ref()?.secret));
        let from_env =
            run.env.values().chain(others.flat_map(|it| it.environment.values())).filter_map(|value| {
                match value {
                    EnvValue::Secret { secret } => Some(secret.as_str()),
                    EnvValue::Plain(_) => None,
                }
            });
        let from_volumes = run.volumes.iter().filter_map(|volume| match volume {
            Volume::Secret { secret, .. } => Some(secret.as_str()),
            _ => None,
        });
        let message = "File based secrets are only supported by UCR";
        let is_supported = run.ucr.is_some() || from_volumes.clone().next().is_none();
        require(is_supported, &format!("{at}/volumes"), message);
        let names = from_env.chain(from_volumes).chain(from_images);
        undefined.extend(names.clone().filter(|name| !run.secrets.contains_key(*name)));
        referenced.extend(names);
        defined.extend(run.secrets.keys().map(String::as_str));
    }
    let list = |names: Vec<&str>| (!names.is_empty()).then(|| names.join(", "));
    let undefined = list(undefined.into_iter().collect()).map(|names| {
        format!(
            "The following secrets are referenced, but undefined: {names}. Please add them to the secrets field."
        )
    });
    let unused = list(defined.difference(&referenced).copied().collect()).map(|names| {
        format!(
            "The following secrets are defined, but not referenced: {names}. Please remove them from the secrets \
             field."
        )
    });
    let messages: Vec<String> = undefined.into_iter().chain(unused).collect();
    require(messages.is_empty(), "/run", &messages.join(" "));
}

fn networks(run: &RunSpec, at: &str, require: &mut Require<'_>) {
    use NetworkMode::{Bridge, Container, Host};
    let at = &format!("{at}/networks");
    let count = |mode: NetworkMode| run.networks.iter().filter(|network| network.mode == mode).count();
    let [host, bridge, container] = [Host, Bridge, Container].map(count);
    let kinds = [host, bridge, container].into_iter().filter(|count| *count > 0).count();
    let message =
        "You may not mix host, container, or container/bridge networking. Only define one kind of network.";
    require(kinds <= 1, at, message);
    let message = "Only one host or container/bridge network modes are allowed";
    require(host <= 1 && bridge <= 1, at, message);
    let is_container = (run.docker.is_some() || run.ucr.is_some())
        && run.init_containers.iter().chain(&run.sidecars).all(|other| other.image.is_some());
    let message = "Only containers may join container or bridge networks";
    require(is_container || bridge + container == 0, at, message);
    let message = "Docker does not allow specification of multiple networks";
    require(run.docker.is_none() || container <= 1, at, message);
    let names = run.networks.iter().filter_map(|network| network.name.as_deref());
    require(all_distinct(names), at, "network names must be unique");
    for (n, network) in run.networks.iter().enumerate() {
        let (holds, message) = match (network.mode, &network.name) {
            (Host, name) => (name.is_none(), "must be empty for host network"),
            (Bridge, name) => (name.is_none(), "must be empty for container/bridge networks"),
            (Container, name) => (name.is_some(), "must not be empty for container networks"),
        };
        require(holds, &format!("{at}({n})/name"), message);
        let has_labels = network.mode == Host && !network.labels.is_empty();
        require(!has_labels, &format!("{at}({n})/labels"), "must be empty for host network");
    }
}

/// Checks the patterns of constraints. Metronome finds out about wrong ones when it starts a run.
fn constraints(job: &Job, require: &mut Require<'_>) {
    let of_role = |(n, role): (usize, &RoleSpec)| Some((format!("/roles({n})"), role.placement.clone()?));
    let roles = job.roles.iter().take(ROLES_MAX).enumerate().filter_map(of_role);
    let mut bytes = 0;
    for (at, placement) in std::iter::once(("/run".to_owned(), job.run.placement.clone())).chain(roles) {
        let at = &format!("{at}/placement/constraints");
        if placement.constraints.len() > CONSTRAINTS_MAX {
            return require(false, at, &format!("at most {CONSTRAINTS_MAX} constraints are supported"));
        }
        for (n, constraint) in placement.constraints.iter().enumerate() {
            let is_pattern = matches!(constraint.operator, JobOperator::Like | JobOperator::Unlike);
            match constraint.value.as_deref().filter(|_| is_pattern).map(compile_new) {
                Some(Ok(pattern)) => bytes += pattern.bytes,
                Some(Err(message)) => require(false, &format!("{at}({n})/value"), &message),
                None => {}
            }
            // Compiling the remaining patterns would only take more time.
            if bytes > PATTERNS_BYTES_MAX {
                let message = format!("the patterns of a job may take {PATTERNS_BYTES_MAX} bytes compiled");
                return require(false, at, &message);
            }
        }
    }
}
