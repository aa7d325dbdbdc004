//! When the tasks of a service start, count as healthy, restart, stop and are replaced.

use std::collections::{BTreeMap, BTreeSet};

use spec::app::{AppRestart, DependencyCondition, ReleaseOptions, RestartPolicy, VOLUME_GRACE_MILLIS};

use super::definition::{AppDefinition, CheckCommand, ContainerMount, HealthCheck};
use super::draft::AppDraft;
use super::names::app_id;
use super::setting::Setting;
use crate::project::Project;

/// Compose's time from the stop signal to SIGKILL, in seconds.
const STOP_SECONDS: u32 = 10;
/// Docker's interval and timeout of a health check, in seconds.
const CHECK_SECONDS: u32 = 30;
/// Docker's interval of checks while a container starts, in seconds.
const START_CHECK_SECONDS: u32 = 5;
/// Docker's number of failed checks after which a container is unhealthy.
const RETRIES: u32 = 3;
/// Keys of a service that have an effect in Swarm or Uncloud, and none under Compose. `update_config` shows no origin: people add
/// it to a file for Compose to tune Gantry's updates. Nor does `x-machines`, which Gantry itself advises.
const CLUSTER_KEYS: [&str; 6] = [
    "deploy.endpoint_mode",
    "deploy.labels",
    "deploy.placement",
    "deploy.rollback_config",
    "x-caddy",
    "x-ports",
];

/// The beginnings of the labels by which a proxy sends requests to a service.
const PROXY_LABELS: [&str; 3] = ["traefik.", "HAPROXY_", "caddy"];

pub(super) fn read(project: &Project, root: &Setting<'_>, drafts: &mut [AppDraft<'_>]) {
    let mut awaited = BTreeSet::new();
    for draft in drafts.iter_mut() {
        let implied = draft.app.dependencies.drain(..);
        let mut conditions: BTreeMap<_, _> = implied.map(|id| (id, DependencyCondition::Started)).collect();
        for (name, dependency) in draft.service.get("depends_on").entries() {
            dependency.get("required").accept();
            let follows_anyway = draft.service.value["network_mode"] == format!("service:{name}");
            if dependency.get("restart").flag() && !follows_anyway {
                dependency.get("restart").ignore("the service keeps running when its dependency is replaced");
            }
            let condition = dependency.get("condition").text().unwrap_or_default();
            // An optional service may be in a profile that is not active.
            if root.get("services").get(&name).is_set() {
                let wanted = match condition.as_str() {
                    "service_healthy" | "service_completed_successfully" => DependencyCondition::Ready,
                    _ => DependencyCondition::Started,
                };
                conditions.insert(app_id(&project.name, &name), wanted);
                awaited.insert((name, condition));
            }
        }
        draft.app.dependencies = conditions.keys().cloned().collect();
        draft.app.dependency_conditions = Some(conditions);
    }
    let restarts_by_default = is_for_cluster(project, root, drafts);
    let needed = BTreeSet::from_iter(drafts.iter().flat_map(|draft| draft.app.dependencies.clone()));
    let mut staying_down = Vec::new();
    for draft in drafts {
        let is_awaited = |condition: &str| awaited.contains(&(draft.name.clone(), condition.to_owned()));
        let (must_be_healthy, must_complete) =
            (is_awaited("service_healthy"), is_awaited("service_completed_successfully"));
        let is_job = draft.service.at("deploy.mode").value == "replicated-job";
        read_health(draft, must_be_healthy);
        let is_decided = must_complete
            || is_job
            || ["restart", "deploy.restart_policy"].iter().any(|key| !draft.service.at(key).value.is_null());
        if is_decided || !restarts_by_default {
            read_restart(draft, must_complete || is_job);
        }
        if !is_decided && draft.app.restart.is_some() && !draft.service.get("x-schedule").is_set() {
            staying_down.push(draft.name.clone());
        }
        draft.app.restart_in_place = true;
        read_update(draft, needed.contains(&draft.app.id));
        draft.app.task_kill_grace_period_seconds = draft.service.get("stop_grace_period").seconds();
    }
    if !staying_down.is_empty() {
        root.get("services")
            .warn(format!("without `restart` stay down after a crash: {}", staying_down.join(", ")));
    }
}

/// Returns the time from the stop signal to SIGKILL of a service without `stop_grace_period`, once it has all its volumes. A failover
/// waits for the whole of that time, so a service with one keeps Compose's.
pub(super) fn default_grace_seconds(app: &AppDefinition) -> u32 {
    let is_data = |mount: &ContainerMount| {
        let is_socket = mount
            .host_path
            .as_ref()
            .is_some_and(|path| path.extension().is_some_and(|ending| ending == "sock"));
        mount.mode == Some("RW") && !is_socket
    };
    let has_volume =
        app.shared_volumes.iter().any(|mount| !mount.read_only) || app.container.volumes.iter().any(is_data);
    if has_volume && app.failover.is_none() { (VOLUME_GRACE_MILLIS / 1000) as u32 } else { STOP_SECONDS }
}

/// Whether the project was written for Swarm or Uncloud, which restart every service unless it says otherwise.
fn is_for_cluster(project: &Project, root: &Setting<'_>, drafts: &[AppDraft<'_>]) -> bool {
    let place = project.locate(&["services"]).map(|place| place.to_string()).unwrap_or_default();
    let mut file_name = place.rsplit('/').take(1).flat_map(|name| name.split(['.', '-', '_']));
    // As in Compose, every `deploy` is read with a `placement`, if only an empty one.
    let is_written =
        |value: &serde_json::Value| value.as_object().map_or(!value.is_null(), |keys| !keys.is_empty());
    let has_key =
        |draft: &AppDraft<'_>| CLUSTER_KEYS.iter().any(|key| is_written(draft.service.at(key).value));
    file_name.any(|word| ["stack", "swarm"].contains(&word))
        || drafts.iter().any(|draft| draft.is_global() || has_key(draft))
        || root.get("networks").entries().iter().any(|(_, network)| network.get("driver").value == "overlay")
}

fn read_health(draft: &mut AppDraft<'_>, must_be_healthy: bool) {
    let check = draft.service.get("healthcheck");
    let test = check.get("test").texts();
    let command = match test.split_first().map(|(kind, words)| (kind.as_str(), words)) {
        _ if check.get("disable").flag() => None,
        Some(("NONE", _)) => None,
        Some(("CMD", words)) => Some(CheckCommand::Argv(words.to_vec())),
        Some((_, words)) => Some(CheckCommand::Shell(words.join(" "))),
        None => {
            for key in ["interval", "timeout", "retries", "start_period", "start_interval"] {
                check.get(key).ignore("without `test`, the image's check runs as the image defines it");
            }
            if must_be_healthy {
                draft.app.upgrade_strategy.image_health_check = Some(true);
            }
            return;
        }
    };
    draft.parameter("no-healthcheck", "true");
    let Some(command) = command else {
        check.accept();
        draft.app.upgrade_strategy.image_health_check = Some(false);
        return;
    };
    let seconds = |key, default| check.get(key).seconds().filter(|seconds| *seconds > 0).unwrap_or(default);
    let interval = seconds("interval", CHECK_SECONDS);
    draft.app.keep_unhealthy = true;
    draft.app.health_checks.push(HealthCheck {
        command: Some(command),
        delay_seconds: seconds("start_interval", START_CHECK_SECONDS).min(interval),
        interval_seconds: interval,
        timeout_seconds: seconds("timeout", CHECK_SECONDS),
        // Docker's first check that counts comes one interval after the start period.
        grace_period_seconds: seconds("start_period", 0).saturating_add(interval),
        max_consecutive_failures: check.get("retries").count().filter(|count| *count > 0).unwrap_or(RETRIES),
    });
}

fn read_restart(draft: &mut AppDraft<'_>, must_complete: bool) {
    let (short, long) = (draft.service.get("restart"), draft.service.at("deploy.restart_policy"));
    let text = short.text().unwrap_or_default();
    let (mut condition, mut attempts) = match text.split_once(':') {
        Some((condition, attempts)) if attempts.parse::<u32>().is_ok() => {
            (condition.to_owned(), attempts.parse().ok())
        }
        _ => (text.clone(), None),
    };
    let at = if long.is_set() { &long } else { &short };
    if long.is_set() {
        condition = long.get("condition").text().unwrap_or_else(|| "any".to_owned());
        attempts = long.get("max_attempts").count();
        long.get("window").ignore("every restart counts as an attempt");
        draft.app.backoff_seconds = long.get("delay").seconds().map(|delay| delay.max(1));
    }
    let policy = match condition.as_str() {
        "" | "no" | "none" | "false" => RestartPolicy::Never,
        "on-failure" => RestartPolicy::OnFailure,
        "always" | "any" | "unless-stopped" if must_complete => {
            at.warn("applies only to failures, since the service has to complete");
            RestartPolicy::OnFailure
        }
        "always" | "any" | "unless-stopped" => {
            return long.get("max_attempts").ignore("only `on-failure` limits the attempts");
        }
        _ => return at.reject("must be no, always, unless-stopped or on-failure[:ATTEMPTS]"),
    };
    if draft.is_global() || draft.app.members || draft.app.autoscale.is_some() {
        return match must_complete {
            true => draft
                .service
                .reject("cannot complete, since it is global, has members or scales automatically"),
            false => {
                at.ignore("a service that is global, has members or scales automatically always restarts")
            }
        };
    }
    let attempts = attempts.filter(|attempts| *attempts > 0 && policy == RestartPolicy::OnFailure);
    draft.app.restart = Some(AppRestart { policy, attempts });
    (draft.app.run_to_completion, draft.app.keep_exited) = (must_complete, !must_complete);
}

/// Whether a service is one container that gets no connections, as far as the file shows. Two of them at once would gain nothing,
/// and a scheduler such as Celery beat would fire twice.
fn is_lone_worker(draft: &AppDraft<'_>, is_needed: bool) -> bool {
    let app = &draft.app;
    let is_single = app.instances.unwrap_or(1) == 1 && app.autoscale.is_none();
    let has_port = app.container.port_mappings.as_ref().is_some_and(|ports| !ports.is_empty());
    let is_for_proxy = |(key, value): (&String, &String)| {
        PROXY_LABELS.iter().any(|prefix| key.starts_with(prefix)) && value != "false"
    };
    let is_routed = !app.routes.is_empty() || app.labels.iter().any(is_for_proxy);
    is_single && !has_port && !is_routed && !is_needed
}

/// `is_needed`: another service depends on it.
fn read_update(draft: &mut AppDraft<'_>, is_needed: bool) {
    let deploy = draft.service.get("deploy");
    let update = deploy.get("update_config");
    let cannot_overlap =
        draft.writes_data || !draft.has_network() || draft.is_global() || draft.app.run_to_completion;
    let order = update.get("order").text();
    draft.stops_first_as_worker = order.is_none() && !cannot_overlap && is_lone_worker(draft, is_needed);
    let stops_first = match order {
        Some(order) => order == "stop-first",
        None => cannot_overlap || draft.stops_first_as_worker,
    };
    let replicas = f64::from(draft.app.instances.unwrap_or(1).max(1));
    let share = match update.get("parallelism").count() {
        Some(0) => 1.0,
        Some(count) => (f64::from(count) / replicas).min(1.0),
        None if stops_first => 1.0 / replicas,
        None => 1.0,
    };
    // The masters round the healthy tasks up and the additional ones down, so each share is a little more than exact.
    let share = (((share * 1000.0).floor() + 1.0) / 1000.0).min(1.0);
    let (healthy, additional) =
        if stops_first { (((1.0 - share) * 1000.0).round() / 1000.0, 0.0) } else { (1.0, share) };
    if draft.is_global() {
        ["order", "parallelism"]
            .iter()
            .for_each(|key| update.get(key).ignore("each machine stops its task first"));
    } else if draft.app.members {
        ["order", "parallelism"]
            .iter()
            .for_each(|key| update.get(key).ignore("members are updated one at a time"));
    } else {
        draft.app.upgrade_strategy.minimum_health_capacity = Some(healthy);
        draft.app.upgrade_strategy.maximum_over_capacity = Some(additional);
    }
    // The time until its first check counts towards that for which a new container is watched.
    let unchecked = draft.app.health_checks.first().map(|check| check.delay_seconds);
    let left = unchecked.map(|seconds| ReleaseOptions::MIN_HEALTHY_SECONDS.saturating_sub(seconds).max(1));
    draft.app.upgrade_strategy.min_healthy_seconds = update.get("monitor").seconds().or(left);
    if draft.has_network()
        && (draft.app.instances == Some(1) || draft.app.members)
        && draft.app.autoscale.is_none()
    {
        // Its name leads to an address that stays, so nobody has to wait for DNS caches.
        draft.app.task_kill_delay_seconds = Some(1);
    }
    draft.app.task_drain_seconds = draft.service.get("x-drain").seconds();
    match update.get("failure_action").text().as_deref() {
        Some("rollback") => draft.app.upgrade_strategy.auto_revert = true,
        None | Some("pause") => {}
        Some(_) => update.get("failure_action").ignore("the first failure stops an update"),
    }
    update.get("max_failure_ratio").ignore("the first failure stops an update");
    update
        .get("delay")
        .ignore("each new task is watched for the time of `monitor` before the next one starts");
    deploy.get("rollback_config").ignore("a rollback proceeds like an update");
    if deploy.get("endpoint_mode").text().is_some_and(|mode| mode != "vip") {
        deploy.get("endpoint_mode").ignore("a service has one address");
    }
}
