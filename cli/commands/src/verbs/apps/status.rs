//! `clusterctl status` and `clusterctl versions`: how an app or the cluster is doing, and why. The masters decide that;
//! this file only draws it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use api::{
    AppOutline, AppStatus, AutoscaleDecision, AutoscaleStatus, AutoscaleTarget, CauseInfo, ClusterStatus,
    FailureInfo, ProblemInfo, RunningDeployment, Share, SizeSuggestion, TaskPhase, VersionStatus,
    VolumesStatus, WaitInfo, WaitKind,
};
use base::ids::TaskId;
use base::time::Timestamp;
use client::MasterClient;
use serde_json::Value;
use spec::limits::FAILURES_MAX;

use super::deployments::wait_line;
use super::{list_group, one_line, version_path};
use crate::args::{GREEN, Output, RED, YELLOW};
use crate::changing::releases;
use crate::inside_tasks::logs::log_tasks::{LogTask, split_task_id};
use crate::inside_tasks::{containers, logs};
use crate::lookups::apps::{IsGroup, app_status, is_missing};
use crate::lookups::ids::{find_app_or_task, short_deployment, short_task, task_name};
use crate::lookups::routes::{maintenance_lines, route_lines};
use crate::lookups::{backups, recovery};
use crate::output::cells::{self, mebibytes, ports, scheduled_state, state};
use crate::output::listing::{Listing, parse, take_field};
use crate::output::table::{age, number, paint, table};

/// Number of log lines that are shown of the last task that has failed.
const LOG_LINES: u32 = 5;
/// Number of problems that are shown. They come with several lines each, and the worst must not leave the screen.
const PROBLEMS_SHOWN: usize = 20;
/// Number of effects that are shown of a problem.
const EFFECTS_SHOWN: usize = 10;
/// Number of decisions of the autoscaler that are shown.
const DECISIONS_SHOWN: usize = 3;
/// Number of versions that are shown of an app.
const VERSIONS_SHOWN: usize = 3;
/// Number of characters that are shown of the image or the command of a version.
const RUNS_WIDTH: usize = 60;
/// Number of characters that are shown of the reason of a failure that explains nothing now.
const REASON_WIDTH: usize = 100;

/// Returns the status of the app of a task, with what is about the instance of the task.
async fn task_status(master: &MasterClient, task: &TaskId) -> anyhow::Result<Value> {
    let of_run = || {
        let run = task.run().map(ToString::to_string).unwrap_or_default();
        format!("the task belongs to the run {run}: `clusterctl logs {run}` prints its output")
    };
    let app = task.app().with_context(of_run)?;
    let mut status = app_status(master, app.as_str()).await?;
    keep_instance(&mut status, &task.to_string());
    Ok(status)
}

/// Leaves out of the status of an app what is about other instances than that of a task.
fn keep_instance(status: &mut Value, task: &str) {
    let (instance, _) = split_task_id(task);
    for (name, id) in [("tasks", "id"), ("volumes", "taskId"), ("failures", "taskId"), ("ended", "taskId")] {
        if let Some(Value::Array(list)) = status.get_mut(name) {
            list.retain(|one| one[id].as_str().is_some_and(|task| split_task_id(task).0 == instance));
        }
    }
    // Of a large app the masters may have left out this task, too.
    if status["tasks"].get(0).is_some() {
        status["tasksLeftOut"] = 0.into();
    }
}

/// Shows the status of an app or of one of its tasks, the apps of a group, or the status of the cluster.
pub async fn status(master: &MasterClient, output: Output, app: Option<&str>) -> anyhow::Result<Listing> {
    let Some(app) = app.filter(|app| !app.trim_matches('/').is_empty()) else {
        let answer = master.get("/v1/status").await?;
        let (now, is_copy) = (master.now(), master.is_reading_copies());
        let maintenance =
            if is_copy || output == Output::Json { Vec::new() } else { maintenance_lines(master).await };
        return Listing::of(output, answer, |status| {
            [cluster_lines(&status, now, is_copy), maintenance].concat()
        });
    };
    let status = match app_status(master, app).await {
        Err(error) if error.is::<IsGroup>() => {
            return Ok(releases::with_expiries(master, app, list_group(master, output, app).await?).await);
        }
        Err(error) if is_missing(&error) => match find_app_or_task(master, app).await?.parse::<TaskId>() {
            Ok(task) => task_status(master, &task).await?,
            Err(_) => return Err(error),
        },
        status => status?,
    };
    if output == Output::Json {
        return Ok(Listing::Json(status));
    }
    let (now, status) = (master.now(), parse::<AppStatus>(&status)?);
    let log = match status.failures.first().map(LogTask::of_failure) {
        Some(task) => logs::last_lines(master, &task, LOG_LINES).await,
        None => Vec::new(),
    };
    // The rest is worth showing without it.
    let definition = master.text_now(&version_path(&status.app, &status.version.to_string())).await;
    let definition = client::from_json(&definition.unwrap_or_default()).unwrap_or_default();
    Ok(Listing::Lines(app_lines(&status, &definition, &log, now)))
}

/// Lists the versions of an app.
pub async fn versions(master: &MasterClient, output: Output, app: &str) -> anyhow::Result<Listing> {
    let versions = match app_status(master, app).await {
        Err(error) if error.is::<IsGroup>() => return releases::list(master, output, app).await,
        status => take_field(status?, "versions"),
    };
    let now = master.now();
    Listing::of(output, versions, |versions: Vec<_>| version_lines(&versions, now))
}

/// Draws the status of the cluster. `is_copy` says that the status comes from a master without a leader, which does not know what
/// works.
fn cluster_lines(status: &ClusterStatus, now: Timestamp, is_copy: bool) -> Vec<String> {
    let counted = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let share = |share: Option<Share>, noun: &str, state: &str| match share {
        None if is_copy => format!("- {noun}s"),
        None => format!("-/- {noun}s {state}"),
        Some(Share { total, .. }) if is_copy => counted(total, noun),
        Some(Share { up, total }) if up == total => format!("{up}/{total} {noun}s {state}"),
        Some(Share { up, total }) => paint(YELLOW, &format!("{up}/{total} {noun}s {state}")),
    };
    let masters = share(status.masters, "master", "reachable");
    let agents = share(Some(status.agents), "agent", "connected");
    let tasks = share(Some(status.tasks), "task", "running") + &unknown_tasks(status.tasks_silent);
    let ClusterStatus { cpus, mem, gpus, .. } = status;
    let cpus = format!("{} of {}", number(cpus.reserved), number(cpus.capacity));
    let gpus = gpus.map_or_else(String::new, |gpus| format!(", {} of {} GPUs", gpus.reserved, gpus.capacity));
    let mut lines = vec![
        format!("{masters}, {agents}"),
        format!("{tasks}, {}, {}", counted(status.apps, "app"), counted(status.deployments, "deployment")),
        format!("reserved: {cpus} CPUs, {} of {} MiB memory{gpus}", mem.reserved, mem.capacity),
        String::new(),
    ];
    if let Some(backups) = &status.backups {
        lines.insert(lines.len() - 1, backups::summary_line(backups, now));
    }
    if let Some(forecast) = &status.forecast {
        lines.insert(lines.len() - 1, format!("if a machine is lost, {forecast}"));
    }
    lines.extend(status.lease_seconds.iter().filter(|_| is_copy).map(|(app, seconds)| {
        paint(
            RED,
            &format!(
                "{app} is stopped from {seconds} s after the loss of the leader until there is one again"
            ),
        )
    }));
    let mut rows = table(&["PROBLEM", "WHERE", "SINCE"]);
    let (causes, causes_left_out) = (&status.causes, status.causes_left_out);
    for CauseInfo { severity, problem, affects, affects_left_out } in causes.iter().take(PROBLEMS_SHOWN) {
        // Programs see how bad it is if the app does not serve.
        let severity = if problem.unknown { "unknown" } else { &**severity };
        let style = if severity == "critical" { RED } else { YELLOW };
        let place = format!("{} {}", problem.kind, problem.name);
        rows.add_row([paint(style, severity), place, age(problem.since, now)]);
        rows.add_note(&problem.reason);
        for ProblemInfo { kind, name, reason, .. } in affects.iter().take(EFFECTS_SHOWN) {
            let detail = if *reason == problem.reason { String::new() } else { format!(": {reason}") };
            rows.add_note(&format!("affects {kind} {name}{detail}"));
        }
        let further = affects.len().saturating_sub(EFFECTS_SHOWN) + affects_left_out;
        rows.add_note(&left_out(further, "that it affects").unwrap_or_default());
        rows.add_note(&format!("details: {}", problem.command));
    }
    let none = match is_copy {
        true => "only a leader knows the problems".to_owned(),
        false => paint(GREEN, "no problems"),
    };
    lines.extend(rows.lines(&[2], &none));
    let further = causes.len().saturating_sub(PROBLEMS_SHOWN) + causes_left_out;
    lines.extend(left_out(further, "problems; `clusterctl status --output json` has up to 100"));
    lines.extend(recovery::step_lines(&status.recovery));
    lines
}

fn suggestion_line(SizeSuggestion { cpus, mem, reason }: &SizeSuggestion) -> String {
    let fields = [("cpus", cpus), ("mem", mem)].into_iter();
    let fields: Vec<_> =
        fields.filter_map(|(name, value)| Some(format!("\"{name}\": {}", (*value)?))).collect();
    format!("suggestion: {}, since {reason}", fields.join(", "))
}

/// Shows the targets of the autoscaler, what holds it back, and its latest decisions.
fn autoscale_lines(autoscale: &AutoscaleStatus, now: Timestamp) -> Vec<String> {
    let AutoscaleStatus { min, max, targets, held, decisions } = autoscale;
    let targets = targets.iter().map(|AutoscaleTarget { metric, target, measured }| {
        let measured = measured.map_or_else(|| "unknown".to_owned(), |measured| measured.to_string());
        format!("; {metric} is {measured}, target {target}")
    });
    let mut lines = vec![format!("autoscale: {min} to {max} instances{}", targets.collect::<String>())];
    lines.extend(held.iter().map(|held| format!("  held: {held}")));
    lines.extend(decisions.iter().take(DECISIONS_SHOWN).map(|AutoscaleDecision { at, from, to, reason }| {
        format!("  {} ago from {from} to {to}: {reason}", age(*at, now))
    }));
    lines
}

/// Says how many tasks may run although their agents do not answer, besides those that surely run.
fn unknown_tasks(silent: Option<usize>) -> String {
    silent.map_or_else(String::new, |count| format!(" ({count} unknown)"))
}

/// Returns a line that says how many more there are, if any, and which command shows them.
fn left_out(count: usize, of: &str) -> Option<String> {
    (count > 0).then(|| format!("and {count} more {of}"))
}

fn app_lines(status: &AppStatus, definition: &AppOutline, log: &[String], now: Timestamp) -> Vec<String> {
    let AppStatus { app, instances, tasks_running: running, versions, .. } = status;
    let is_stopped = status.deployment.as_ref().is_some_and(|deployment| deployment.stopped);
    // Tasks that fail again and again may all run for the moment.
    let is_down = status.down_since.is_some();
    let (succeeded, failed) = status.finished.as_ref().map_or((0, 0), |it| (it.succeeded, it.failed));
    let style = match *running + succeeded as usize == *instances as usize && !is_stopped {
        _ if is_down => RED,
        true => GREEN,
        false => YELLOW,
    };
    let mut others = unknown_tasks(status.tasks_silent);
    for (count, end) in [(succeeded, "completed"), (failed, "failed")].iter().filter(|it| it.0 > 0) {
        others += &format!(", {count} {end}");
    }
    let tasks = match is_down {
        _ if let Some(runs) = &status.scheduled_runs => scheduled_state(runs, now),
        true => format!("0/{instances} ready, {running} running{others}"),
        false => format!("{running}/{instances} running{others}"),
    };
    let healthy = status.tasks_healthy.map(|count| format!(", {count} healthy"));
    let has_old = *running > 0 && versions.iter().any(|version| version.current && version.tasks == 0);
    let mut lines = vec![format!(
        "{app}: {}{}{}, version {}{}",
        paint(style, &tasks),
        if definition.per_agent { ", one per agent" } else { "" },
        healthy.unwrap_or_default(),
        status.version,
        if has_old { ", which no task runs yet" } else { "" },
    )];
    if status.instances == 0 && !definition.per_agent {
        lines.push(format!("`clusterctl scale {app} 1` starts it"));
    }
    // Without these lines people try the port of the container.
    lines.extend(status.address_notes.clone());
    let warnings = status.warnings.iter().chain(&status.task_warnings);
    lines.extend(warnings.map(|warning| format!("warning: {warning}")));
    lines.extend(
        status
            .waits
            .iter()
            .map(|wait| format!("waiting: {}", wait_line(&without_failure(wait, status), now))),
    );
    lines.extend(status.deployment.iter().map(|deployment| deployment_line(deployment, now)));
    lines.extend(status.suggestion.iter().map(suggestion_line));
    lines.extend(status.estimated_mem.map(|mib| {
        format!("memory: it reserves none, so each task counts as {mib} MiB, from what it has used")
    }));
    let mut section = |rows: Vec<String>| {
        lines.push(String::new());
        lines.extend(rows);
    };
    section(task_lines(status, now));
    if definition.pod.is_object() {
        section(container_lines(status, definition));
    }
    if let Some(autoscale) = &status.autoscale {
        section(autoscale_lines(autoscale, now));
    }
    if !status.routes.is_empty() {
        section(route_lines(&status.routes, now));
    }
    if !status.volumes.is_empty() {
        section(volume_lines(status, now));
    }
    if !status.failures.is_empty() {
        section(failure_lines(status, log, now));
    }
    if status.ended.iter().any(|end| end.eviction.is_some()) {
        section(eviction_lines(status, now));
    }
    section(version_lines(&versions[..versions.len().min(VERSIONS_SHOWN)], now));
    let list = format!("in `clusterctl releases list {app}`");
    lines.extend(left_out(versions.len().saturating_sub(VERSIONS_SHOWN), &list));
    lines
}

/// Leaves the cause of a back-off to the table of failures, which shows it with the log.
fn without_failure(wait: &WaitInfo, status: &AppStatus) -> WaitInfo {
    let failure = status.failures.first().filter(|_| wait.cause() == WaitKind::LaunchDelay);
    let short = failure.and_then(|failure| wait.reason.strip_suffix(&format!(": {}", failure.reason)));
    WaitInfo { reason: short.unwrap_or(&wait.reason).to_owned(), ..wait.clone() }
}

fn deployment_line(deployment: &RunningDeployment, now: Timestamp) -> String {
    let RunningDeployment { current_step, total_steps, since, .. } = deployment;
    let id = short_deployment(&deployment.id);
    match deployment.stopped {
        true => format!("deployment {id} is stopped"),
        false => format!("deployment {id}: step {current_step} of {total_steps}, {}", age(*since, now)),
    }
}

/// Whether a line about what the app waits for has this reason already. Some reasons are as long as two lines.
fn is_said(status: &AppStatus, reason: &str) -> bool {
    let mut waits = status.waits.iter().map(|wait| &wait.reason);
    waits.any(|said| said == reason || said.strip_suffix(reason).is_some_and(|before| before.ends_with(": ")))
}

fn task_lines(status: &AppStatus, now: Timestamp) -> Vec<String> {
    let mut rows = table(&["TASK", "STATE", "HEALTH", "HOST", "PORTS", "VERSION", "CPUS", "MEM", "SINCE"]);
    let mut said = BTreeSet::new();
    let has_checks = status.tasks_healthy.is_some();
    for task in &status.tasks {
        let health = match task.healthy {
            Some(true) => paint(GREEN, "healthy"),
            Some(false) => paint(RED, "unhealthy"),
            // As in the list of tasks: no check has succeeded yet, and the failures do not count yet.
            None if has_checks
                && task.state() == TaskPhase::Running
                && task.agent_silent_seconds.is_none() =>
            {
                paint(YELLOW, "not yet")
            }
            None => "-".to_owned(),
        };
        rows.add_row([
            task_name(&task.id, task.member.as_deref()),
            state(&task.state, task.outdated, task.agent_silent_seconds) + cells::role(task.primary),
            health,
            task.host.to_string(),
            ports(&task.ports),
            // The version itself is as wide as three columns. The current one may be younger than the task, which a rollback
            // has left as it was.
            match task.version == status.version {
                true => "current".to_owned(),
                false => format!("{} old", age(task.version, now)),
            },
            number(task.used.map(|used| used.cpus)),
            mebibytes(task.used),
            age(task.since, now),
        ]);
        let reason = task.reason.as_deref().unwrap_or_default();
        if !is_said(status, reason) && said.insert(reason) {
            rows.add_note(reason);
        }
        rows.add_note(&cells::primary_note(task.primary_failure.as_deref()));
        if !task.devices.is_empty() {
            rows.add_note(&format!("devices: {}", task.devices.join(", ")));
        }
    }
    let mut lines = rows.lines(&[5, 6, 7, 8], "no tasks");
    let others = format!("tasks; `clusterctl tasks {}` has all", status.app);
    lines.extend(left_out(status.tasks_left_out, &others));
    // Some tasks that have failed are not started again yet, or others have taken their places.
    let restarts = Some(status.restarts).filter(|count| *count > 0);
    lines.extend(restarts.map(|count| format!("restarts since the last configuration change: {count}")));
    lines
}

/// Lists the containers of a pod, each with its states in the tasks that run this definition.
fn container_lines(status: &AppStatus, definition: &AppOutline) -> Vec<String> {
    let mut rows = table(&["CONTAINER", "KIND", "STATE", "RUNS"]);
    for container in containers::of_pod(definition) {
        let mut counts = BTreeMap::<String, usize>::new();
        for task in status.tasks.iter().filter(|task| !task.outdated) {
            let found = task.containers.iter().find(|one| one.name == container.name);
            let state = found.map_or("unknown", |one| one.state.trim_start_matches("TASK_"));
            *counts.entry(state.to_lowercase()).or_default() += 1;
        }
        let states = counts.iter().map(|(state, count)| format!("{count} {state}"));
        rows.add_row([
            container.name.clone(),
            container.kind().to_owned(),
            states.reduce(|all, one| format!("{all}, {one}")).unwrap_or_else(|| "-".to_owned()),
            one_line(&container.runs, RUNS_WIDTH),
        ]);
    }
    rows.lines(&[], "")
}

/// Lists where the data of each instance is.
fn volume_lines(status: &AppStatus, now: Timestamp) -> Vec<String> {
    let mut rows = table(&["VOLUMES OF", "PATHS", "MIB", "HOST", "STATE", "SINCE"]);
    for VolumesStatus { task_id, container_paths: paths, size, host, state, since, .. } in &status.volumes {
        let state = paint(if state == "used" { GREEN } else { YELLOW }, state);
        rows.add_row([
            short_task(task_id),
            paths.join(","),
            size.to_string(),
            host.clone(),
            state,
            age(*since, now),
        ]);
    }
    rows.lines(&[2, 5], "")
}

/// Returns one line in place of the failures if the app is well and none of them is of its version: they explain nothing now.
fn earlier_failures(status: &AppStatus, now: Timestamp) -> Option<String> {
    let failures = &status.failures;
    let is_well = status.tasks_running == status.instances as usize
        && status.waits.is_empty()
        && status.down_since.is_none()
        && status.deployment.is_none();
    // A task keeps its version when the app is scaled. Only a new configuration resets the number of restarts.
    let is_earlier = status.restarts == 0 && failures.iter().all(|failure| failure.version != status.version);
    let last = failures.first()?;
    let (since, reason) = (age(last.timestamp, now), one_line(&last.reason, REASON_WIDTH));
    (is_well && is_earlier).then(|| {
        format!("no task of this version has failed; one of another version did {since} ago: {reason}")
    })
}

/// Lists the last failures, the newest with the last lines of its log. Those that are alike take one row.
fn failure_lines(status: &AppStatus, log: &[String], now: Timestamp) -> Vec<String> {
    let mut rows = table(&["FAILED", "TASK", "HOST", "EXIT", "VERSION"]);
    // Reasons may name the port of the task, which each has for itself.
    let words = |failure: &FailureInfo| failure.reason.replace(|letter: char| letter.is_ascii_digit(), "");
    let is_same = |one: &FailureInfo, other: &FailureInfo| {
        (one.exit_code, one.version) == (other.exit_code, other.version) && words(one) == words(other)
    };
    let failures = &status.failures;
    let mut shown = 0;
    for (index, same) in failures.chunk_by(is_same).enumerate() {
        shown += same.len();
        let failure = &same[0];
        rows.add_row([
            age(failure.timestamp, now),
            short_task(&failure.task_id),
            failure.host.to_string(),
            number(failure.exit_code),
            failure.version.to_string(),
        ]);
        rows.add_note(&failure.reason);
        if let [_, .., first] = same {
            let (count, since) = (same.len(), age(first.timestamp, now));
            // The masters keep only the latest, so there may have been more before.
            let may_be_more = shown == failures.len() && shown >= FAILURES_MAX;
            let (at_least, or_earlier) = if may_be_more { ("at least ", " or earlier") } else { ("", "") };
            rows.add_note(&format!(
                "{at_least}{count} failures like this in a row, the first {since} ago{or_earlier}"
            ));
        }
        let log = if index == 0 { log } else { &[] };
        log.iter().for_each(|line| rows.add_note(line));
    }
    let mut lines = match earlier_failures(status, now) {
        Some(line) => vec![line],
        None => rows.lines(&[0, 3], ""),
    };
    if let count @ 1.. = status.memory_kills {
        let (were, their) = if count == 1 { ("process was", "its") } else { ("processes were", "their") };
        let text = format!("{count} {were} killed because {their} task ran out of memory (`mem`)");
        lines.push(paint(YELLOW, &text));
    }
    lines
}

/// Lists the latest tasks that were evicted, with what displaced them.
fn eviction_lines(status: &AppStatus, now: Timestamp) -> Vec<String> {
    let mut rows = table(&["EVICTED", "TASK", "HOST"]);
    for end in &status.ended {
        let Some(eviction) = &end.eviction else { continue };
        rows.add_row([age(end.timestamp, now), short_task(&end.task_id), end.host.clone()]);
        rows.add_note(&eviction.to_string());
    }
    rows.lines(&[0], "")
}

fn version_lines(versions: &[VersionStatus], now: Timestamp) -> Vec<String> {
    let mut rows = table(&["VERSION", "AGE", "TASKS", "STATE"]);
    for version in versions {
        // A suspended app has no tasks that could prove its definition.
        let is_unproven = version.current && !version.stable && !version.failed && version.instances != 0;
        let flags = [
            (version.current, "current"),
            (version.stable, "stable"),
            (version.rolled_back, "rolled back"),
            (version.failed, "failed"),
            (is_unproven, "not fully deployed yet"),
        ];
        let flags: Vec<&str> = flags.iter().filter(|flag| flag.0).map(|flag| flag.1).collect();
        let state = flags.join(", ");
        rows.add_row([
            version.version.to_string(),
            age(version.version, now),
            format!("{}/{}", version.tasks, version.instances),
            state,
        ]);
        let changes = &version.changes;
        let changed = (!changes.is_empty()).then(|| format!("changed: {}", changes.join(", ")));
        let runs =
            (!version.runs.is_empty()).then(|| format!("runs: {}", one_line(&version.runs, RUNS_WIDTH)));
        // As many digits as Docker shows.
        let image = version.image_digest.as_deref().map(|digest| format!("image: {digest:.19}"));
        rows.add_note(&changed.into_iter().chain(runs).chain(image).collect::<Vec<_>>().join("; "));
        version.release.iter().for_each(|release| rows.add_note(&releases::origin(release)));
    }
    rows.lines(&[1, 2], "no versions")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{V1, V2, typed};

    fn plain(lines: &[String]) -> String {
        anstream::adapter::strip_str(&lines.join("\n")).to_string()
    }

    #[test]
    fn the_status_of_an_app_begins_with_what_it_waits_for() {
        let at = "2020-01-01T00:00:00.000Z";
        let wait = json!({"app": "/web", "reason": "the next launch is delayed", "since": at, "count": 1});
        let failure =
            json!({"taskId": "t", "host": "n1", "exitCode": 3, "reason": "exit 3", "timestamp": at});
        let status = typed!({"app": "/web", "instances": 2, "tasksRunning": 1, "version": at, "waits": [wait],
            "addressNotes": ["Other tasks reach it at `web`.", "It has an SRV record."],
            "warnings": ["\"container\" publishes no port"],
            "tasks": [{"id": "t2", "state": "TASK_RUNNING", "ports": [31005, 80], "version": at, "since": at,
                "used": {"cpus": 0.25, "memBytes": 64 << 20}, "devices": ["GPU-1", "GPU-2"]}], "failures": [failure],
            "volumes": [{"taskId": "t1", "host": "n2", "state": "idle", "since": at, "size": 100,
                "containerPaths": ["data", "log"]}],
            "memoryKills": 2, "restarts": 4,
            "versions": [{"version": at, "current": true, "stable": true, "tasks": 1, "instances": 2, "changes": ["cmd"],
                "runs": "web:2"}]});
        let now = "2020-01-01T00:00:42.000Z".parse().unwrap();
        let lines =
            plain(&app_lines(&status, &AppOutline::default(), &["stderr: no config".to_owned()], now));
        for part in [
            "/web: 1/2 running, version 2020-01-01T00:00:00.000Z\nOther tasks reach it at `web`.\nIt has an SRV record.\nwarning: \"container\" publishes no port\nwaiting: the next launch is delayed (42s)",
            "t2    RUNNING",
            "PORTS     VERSION  CPUS  MEM  SINCE",
            "31005,80  current  0.25   64    42s",
            "  devices: GPU-1, GPU-2\nrestarts since the last configuration change: 4",
            "t1          data,log  100  n2    idle",
            "  exit 3\n  stderr: no config\n2 processes were killed",
            "42s    1/2  current, stable\n  changed: cmd; runs: web:2",
        ] {
            assert!(lines.contains(part), "{part:?} is missing in\n{lines}");
        }
    }

    #[test]
    fn the_status_of_a_task_has_the_history_of_its_instance() {
        let id = |instance: u32, number: u32| {
            format!("shop_web.instance-0f4a3c5e-0000-0000-0000-00000000000{instance}._app.{number}")
        };
        let mut status = json!({"tasks": [{"id": id(1, 2)}, {"id": id(2, 1)}], "tasksLeftOut": 3,
            "failures": [{"taskId": id(2, 1)}, {"taskId": id(1, 1)}]});
        keep_instance(&mut status, &id(1, 2));
        let expected =
            json!({"tasks": [{"id": id(1, 2)}], "tasksLeftOut": 0, "failures": [{"taskId": id(1, 1)}]});
        assert_eq!(status, expected);
    }

    #[test]
    fn instances_that_are_not_started_again_are_counted() {
        let status = typed!({"app": "/migrate", "instances": 3, "finished": {"succeeded": 2, "failed": 1}});
        let lines = plain(&app_lines(&status, &AppOutline::default(), &[], Timestamp::default()));
        assert!(lines.starts_with("/migrate: 0/3 running, 2 completed, 1 failed, version"), "{lines}");
    }

    #[test]
    fn an_app_without_instances_says_how_to_start_it() {
        for (instances, is_said) in [(0, true), (1, false)] {
            let status = typed!({"app": "/web", "instances": instances, "tasksRunning": 0});
            let lines = plain(&app_lines(&status, &AppOutline::default(), &[], Timestamp::default()));
            assert_eq!(lines.contains("\n`clusterctl scale /web 1` starts it\n"), is_said, "{lines}");
        }
    }

    #[test]
    fn a_version_that_no_task_runs_is_not_said_to_run() {
        for (tasks, is_unused) in [(0, true), (1, false)] {
            let version = json!({"version": V2, "current": true, "tasks": tasks});
            let status = typed!({"app": "/web", "instances": 1, "tasksRunning": 1, "version": V2, "versions": [version]});
            let lines = plain(&app_lines(&status, &AppOutline::default(), &[], Timestamp::default()));
            assert_eq!(
                lines.contains(&format!("version {V2}, which no task runs yet")),
                is_unused,
                "{lines}"
            );
        }
    }

    #[test]
    fn a_task_whose_health_checks_have_not_succeeded_is_not_healthy_yet() {
        let is_shown = |healthy: Value, silence: Value| {
            let task = json!({"id": "t", "state": "TASK_RUNNING", "agentSilentSeconds": silence});
            let status = typed!({"app": "/web", "tasksHealthy": healthy, "tasks": [task]});
            plain(&task_lines(&status, Timestamp::default())).contains("not yet")
        };
        assert!(is_shown(json!(0), Value::Null));
        assert!(!is_shown(Value::Null, Value::Null), "it has no checks");
        assert!(!is_shown(json!(0), json!(12)), "its agent is not responding");
    }

    #[test]
    fn versions_that_the_status_leaves_out_are_counted() {
        for (count, is_said) in [(VERSIONS_SHOWN, false), (VERSIONS_SHOWN + 2, true)] {
            let status = typed!({"app": "/web", "versions": vec![json!({"version": V1}); count]});
            let lines = plain(&app_lines(&status, &AppOutline::default(), &[], Timestamp::default()));
            let told = "\nand 2 more in `clusterctl releases list /web`";
            assert_eq!(lines.ends_with(told), is_said, "{lines}");
        }
    }

    /// The tasks of such a version may run and never have been healthy.
    #[test]
    fn a_current_version_that_was_never_fully_deployed_says_so() {
        let state = |count: u32, current: bool, stable: bool| {
            let version = typed!({"version": V2, "tasks": count, "instances": count, "current": current,
                "stable": stable});
            plain(&version_lines(&[version], Timestamp::default()))
        };
        assert!(state(2, true, false).ends_with("2/2  current, not fully deployed yet"));
        assert!(state(2, true, true).ends_with("2/2  current, stable"));
        assert!(state(2, false, false).ends_with("2/2"));
        assert!(state(0, true, false).ends_with("0/0  current"), "it is suspended");
    }

    /// The list of problems says the same.
    #[test]
    fn an_app_whose_tasks_fail_is_down_while_all_of_them_run() {
        let version = json!({"version": V2, "tasks": 4, "instances": 4, "current": true, "stable": false,
            "failed": true});
        let status = typed!({"app": "/web", "instances": 4, "tasksRunning": 4, "tasksHealthy": 4, "version": V2,
            "downSince": "2020-01-01T00:00:00.000Z", "versions": [version]});
        let lines = plain(&app_lines(&status, &AppOutline::default(), &[], Timestamp::default()));
        assert!(
            lines.starts_with(&format!("/web: 0/4 ready, 4 running, 4 healthy, version {V2}")),
            "{lines}"
        );
        assert!(lines.ends_with("4/4  current, failed"), "{lines}");
    }

    #[test]
    fn a_failure_that_repeats_is_shown_once() {
        let failure = |second: u32, reason: &str| {
            let at = format!("2020-01-01T00:00:0{second}.000Z");
            json!({"taskId": "t", "host": "n1", "reason": reason, "timestamp": at})
        };
        let failures = [
            failure(7, "no image at :31005"),
            failure(5, "no image at :31007"),
            failure(2, "no image at :31005"),
            failure(1, "exit 3"),
        ];
        let now = "2020-01-01T00:00:09.000Z".parse().unwrap();
        let lines = plain(&failure_lines(&typed!({"failures": failures}), &[], now));
        assert_eq!(lines.matches("no image").count(), 1, "{lines}");
        assert!(
            lines.contains("3 failures like this in a row, the first 7s ago") && lines.contains("exit 3"),
            "{lines}"
        );
    }

    #[test]
    fn failures_of_other_versions_take_one_line_while_the_app_is_well() {
        let at = "2020-01-01T00:00:00.000Z";
        let lines = |version: &str, running: u32, restarts: u32| {
            let failure = json!({"taskId": "t", "reason": "exit 3", "timestamp": at, "version": version});
            let status = typed!({"instances": 1, "tasksRunning": running, "restarts": restarts, "version": V2,
                "failures": [failure]});
            plain(&failure_lines(&status, &[], Timestamp::default()))
        };
        assert!(lines(V1, 1, 0).ends_with(" ago: exit 3") && lines(V1, 1, 0).lines().count() == 1);
        assert!(lines(V2, 1, 0).contains("exit 3") && lines(V1, 0, 0).contains("exit 3"));
        assert!(lines(V1, 1, 1).contains("exit 3"), "the app was scaled");
    }

    #[test]
    fn failures_before_those_that_are_kept_are_not_denied() {
        let failure = json!({"taskId": "t", "reason": "exit 3", "timestamp": "2020-01-01T00:00:00.000Z"});
        let now = "2020-01-01T00:00:09.000Z".parse().unwrap();
        for (count, expected) in [
            (FAILURES_MAX - 1, "9 failures like this in a row, the first 9s ago"),
            (FAILURES_MAX, "at least 10 failures like this in a row, the first 9s ago or earlier"),
        ] {
            let lines = plain(&failure_lines(&typed!({"failures": vec![failure.clone(); count]}), &[], now));
            assert!(lines.contains(expected), "{lines}");
        }
    }

    #[test]
    fn a_reason_of_tasks_is_on_the_screen_once_and_each_failure_has_its_own() {
        let (at, pull) = ("2020-01-01T00:00:00.000Z", "cannot pull image web:2: not found");
        let sick = "the task is not healthy: HTTP status 404";
        let again = "started again after a failure: exit 3";
        let task = |id: &str, reason: &str| json!({"id": id, "state": "TASK_RUNNING", "reason": reason, "since": at});
        let status = typed!({"app": "/web", "instances": 4, "tasksRunning": 4, "version": at,
            "waits": [{"cause": "launchDelay", "reason": format!("restart back-off after a failure: {pull}"), "since": at},
                {"reason": sick, "since": at}],
            "tasks": [task("t1", sick), task("t2", sick), task("t3", again), task("t4", again)],
            "failures": [{"taskId": "t0", "reason": pull, "timestamp": at}]});
        let lines = plain(&app_lines(&status, &AppOutline::default(), &[], Timestamp::default()));
        assert_eq!([pull, sick, again].map(|reason| lines.matches(reason).count()), [1, 1, 1], "{lines}");
    }

    #[test]
    fn a_cluster_without_problems_says_so() {
        let share = json!({"up": 1, "total": 1});
        let gpus = json!({"reserved": 3, "capacity": 8});
        let status = typed!({"masters": share, "agents": share, "tasks": share, "apps": 1, "deployments": 2,
            "gpus": gpus, "problems": []});
        let now = Timestamp::default();
        let lines = plain(&cluster_lines(&status, now, false));
        assert!(lines.contains(", 1 app, 2 deployments\n"), "{lines}");
        assert!(lines.contains("memory, 3 of 8 GPUs\n") && lines.ends_with("\nno problems"), "{lines}");
        let lines = plain(&cluster_lines(&status, now, true));
        assert!(lines.starts_with("1 master, 1 agent\n1 task, 1 app, "), "{lines}");
        assert!(!lines.contains("no problems"), "{lines}");
        let problem = json!({"severity": "critical", "kind": "agent", "name": "n1", "reason": "it is lost",
            "command": "clusterctl agents"});
        let status = typed!({"causes": vec![json!({"severity": "critical", "problem": problem}); PROBLEMS_SHOWN + 2], "causesLeftOut": 3});
        let lines = plain(&cluster_lines(&status, now, false));
        assert!(
            lines.contains("critical  agent n1")
                && lines.contains("  it is lost\n  details: clusterctl agents")
        );
        assert_eq!(lines.matches("critical").count(), PROBLEMS_SHOWN);
        assert!(lines.contains("and 5 more problems; "), "{lines}");
    }

    #[test]
    fn a_dead_machine_is_one_entry_with_what_it_affects() {
        let agent = json!({"severity": "warning", "kind": "agent", "name": "n1", "reason": "it is lost"});
        let app = json!({"severity": "critical", "kind": "app", "name": "/web", "reason": "0/1 ready"});
        let cause = json!({"severity": "critical", "problem": agent, "affects": vec![&app; EFFECTS_SHOWN + 1],
            "affectsLeftOut": 4});
        let lines = plain(&cluster_lines(
            &typed!({"problems": [agent, app], "causes": [cause]}),
            Timestamp::default(),
            false,
        ));
        assert_eq!((lines.matches("critical").count(), lines.matches("warning").count()), (1, 0), "{lines}");
        assert!(lines.contains("  it is lost\n  affects app /web: 0/1 ready\n"), "{lines}");
        assert!(lines.contains("  and 5 more that it affects\n  details: "), "{lines}");
    }

    #[test]
    fn the_status_of_an_app_has_its_autoscaling_and_a_better_size() {
        let decision = json!({"at": "2020-01-01T00:00:00.000Z", "from": 2, "to": 6, "reason": "it was busy"});
        let targets = json!([{"metric": "cpuPercent", "target": 70, "measured": 91.5},
            {"metric": "requestsPerSecond", "target": 50}]);
        let status = typed!({"app": "/web", "suggestion": {"cpus": 0.2, "mem": 160.0, "reason": "it used little"},
            "autoscale": {"min": 2, "max": 6, "targets": targets, "held": "it has its maximum", "decisions": [decision]}});
        let now = "2020-01-01T00:00:42.000Z".parse().unwrap();
        let lines = plain(&app_lines(&status, &AppOutline::default(), &[], now));
        for part in [
            "suggestion: \"cpus\": 0.2, \"mem\": 160, since it used little\n",
            "autoscale: 2 to 6 instances; cpuPercent is 91.5, target 70; requestsPerSecond is unknown, target 50\n",
            "  held: it has its maximum\n  42s ago from 2 to 6: it was busy\n",
        ] {
            assert!(lines.contains(part), "{part:?} is missing in\n{lines}");
        }
    }

    #[test]
    fn an_app_that_may_serve_is_unknown_and_not_critical() {
        let problem = json!({"severity": "critical", "unknown": true, "kind": "app", "name": "/web"});
        let status = typed!({"tasks": {"up": 0, "total": 6}, "tasksSilent": 6, "causes": [{"severity": "critical", "problem": problem}]});
        let lines = plain(&cluster_lines(&status, Timestamp::default(), false));
        assert!(lines.contains("\n0/6 tasks running (6 unknown), "), "{lines}");
        assert!(lines.contains("unknown  app /web") && !lines.contains("critical"), "{lines}");
        let status = typed!({"app": "/web", "instances": 6, "tasksRunning": 0, "tasksSilent": 6});
        let lines = plain(&app_lines(&status, &AppOutline::default(), &[], Timestamp::default()));
        assert!(lines.starts_with("/web: 0/6 running (6 unknown), version"), "{lines}");
    }
}
