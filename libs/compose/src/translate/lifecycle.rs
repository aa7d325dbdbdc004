//! When the tasks of a service start, count as healthy, restart, stop and are replaced.

use std::collections::BTreeSet;

use serde_json::json;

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

pub(super) fn read(project: &Project, root: &Setting<'_>, drafts: &mut [AppDraft<'_>]) {
    let mut awaited = BTreeSet::new();
    for draft in drafts.iter_mut() {
        for (name, dependency) in draft.service.get("depends_on").entries() {
            dependency.get("required").accept();
            if dependency.get("restart").flag() {
                dependency.get("restart").ignore("the service keeps running when its dependency is replaced");
            }
            let condition = dependency.get("condition").text().unwrap_or_default();
            // An optional service may be in a profile that is not active.
            if root.get("services").get(&name).is_set() {
                draft.push("dependencies", app_id(&project.name, &name).into());
                awaited.insert((name, condition));
            }
        }
    }
    for draft in drafts {
        let is_awaited = |condition: &str| awaited.contains(&(draft.name.clone(), condition.to_owned()));
        let (must_be_healthy, must_complete) =
            (is_awaited("service_healthy"), is_awaited("service_completed_successfully"));
        let is_job = draft.service.at("deploy.mode").value == "replicated-job";
        read_health(draft, must_be_healthy);
        read_restart(draft, must_complete || is_job);
        read_update(draft);
        draft.set(
            "taskKillGracePeriodSeconds",
            draft.service.get("stop_grace_period").seconds().unwrap_or(STOP_SECONDS),
        );
    }
}

fn read_health(draft: &mut AppDraft<'_>, must_be_healthy: bool) {
    let check = draft.service.get("healthcheck");
    let test = check.get("test").texts();
    let command = match test.split_first().map(|(kind, words)| (kind.as_str(), words)) {
        _ if check.get("disable").flag() => None,
        Some(("NONE", _)) => None,
        Some(("CMD", words)) => Some(json!({"argv": words})),
        Some((_, words)) => Some(json!({"value": words.join(" ")})),
        None => {
            for key in ["interval", "timeout", "retries", "start_period", "start_interval"] {
                check.get(key).ignore("without `test`, the image's check runs as the image defines it");
            }
            if must_be_healthy {
                draft.set("upgradeStrategy.imageHealthCheck", true);
            }
            return;
        }
    };
    draft.parameter("no-healthcheck", "true");
    let Some(command) = command else {
        check.accept();
        return draft.set("upgradeStrategy.imageHealthCheck", false);
    };
    let seconds = |key, default| check.get(key).seconds().filter(|seconds| *seconds > 0).unwrap_or(default);
    let interval = seconds("interval", CHECK_SECONDS);
    draft.set("keepUnhealthy", true);
    let check = json!({
        "protocol": "COMMAND",
        "command": command,
        "delaySeconds": seconds("start_interval", START_CHECK_SECONDS).min(interval),
        "intervalSeconds": interval,
        "timeoutSeconds": seconds("timeout", CHECK_SECONDS),
        // Docker's first check that counts comes one interval after the start period.
        "gracePeriodSeconds": seconds("start_period", 0).saturating_add(interval),
        "maxConsecutiveFailures": check.get("retries").count().filter(|count| *count > 0).unwrap_or(RETRIES),
    });
    draft.push("healthChecks", check);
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
        long.get("delay").seconds().into_iter().for_each(|delay| draft.set("backoffSeconds", delay.max(1)));
    }
    let policy = match condition.as_str() {
        "" | "no" | "none" | "false" => "NEVER",
        "on-failure" => "ON_FAILURE",
        "always" | "any" | "unless-stopped" if must_complete => {
            at.warn("applies only to failures, since the service has to complete");
            "ON_FAILURE"
        }
        "always" | "any" | "unless-stopped" => {
            return long.get("max_attempts").ignore("only `on-failure` limits the attempts");
        }
        _ => return at.reject("must be no, always, unless-stopped or on-failure[:ATTEMPTS]"),
    };
    if draft.is_global() || !draft.app["autoscale"].is_null() {
        return match must_complete {
            true => draft.service.reject("cannot complete, since it is global or scales automatically"),
            false => at.ignore("a service that is global or scales automatically always restarts"),
        };
    }
    draft.set("restart.policy", policy);
    if let Some(attempts) = attempts.filter(|attempts| *attempts > 0 && policy == "ON_FAILURE") {
        draft.set("restart.attempts", attempts);
    }
    if must_complete {
        draft.set("runToCompletion", true);
    }
}

fn read_update(draft: &mut AppDraft<'_>) {
    let deploy = draft.service.get("deploy");
    let update = deploy.get("update_config");
    let stops_first = match update.get("order").text() {
        Some(order) => order == "stop-first",
        None => {
            draft.writes_data
                || !draft.has_network()
                || draft.is_global()
                || draft.app["runToCompletion"] == true
        }
    };
    let replicas = draft.app["instances"].as_f64().unwrap_or(1.0).max(1.0);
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
    } else {
        draft.set("upgradeStrategy.minimumHealthCapacity", healthy);
        draft.set("upgradeStrategy.maximumOverCapacity", additional);
    }
    if let Some(seconds) = update.get("monitor").seconds() {
        draft.set("upgradeStrategy.minHealthySeconds", seconds);
    }
    match update.get("failure_action").text().as_deref() {
        Some("rollback") => draft.set("upgradeStrategy.autoRevert", true),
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
