//! `clusterctl apps`, `show`, `scale`, `restart`, `rollback` and `remove`. A verb that changes an app sends one request and then
//! follows the deployment that it started.

pub mod deployments;
pub mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use api::{
    AppOutline, AppStatus, AppsBelow, DeploymentInfo, DeploymentResult, FailureInfo, ListedApp, OneApp,
    VersionStatus, WaitInfo,
};
use base::time::Timestamp;
use client::{ClientError, MasterClient, Method, StatusCode, app_path};
use serde_json::{Value, json};
use spec::app::HIDDEN_VALUE;
use spec::explain::field_change::{rollback_changes, summary};
use spec::explain::masking::mask_text;

use crate::args::{GREEN, Output, ReleaseArgs, WaitArgs, YELLOW};
use crate::changing::locks::change;
use crate::changing::wait::{AcceptedChange, wait_for_all, wait_for_deployment};
use crate::changing::{plan, releases};
use crate::inside_tasks::containers;
use crate::lookups::apps::{
    IsGroup, app_status, below, exists, get_of_app, is_deploying, is_missing, require_app, require_wipe,
    wipe_parameter, with_data, with_similar_app,
};
use crate::lookups::deployments::{QueuedApp, queue_items, running_deployments, stopping_failure};
use crate::lookups::ids::url_segment;
use crate::output::listing::{Listing, parse, take_field};
use crate::output::table::{age, number, paint, print_json, table, text};
use crate::output::terminal;

/// Time for which the list of apps shows a failure if the app is not well.
const FAILURE_SHOWN_MILLIS: u64 = 24 * 60 * 60 * 1000;
/// Time for which the list shows a failure of an app whose tasks all run. It is longer than the longest usual delay between two
/// launches, so an app that fails again and again shows its failure also while its tasks run.
const PAST_FAILURE_SHOWN_MILLIS: u64 = 10 * 60 * 1000;
/// Number of characters of an image or a command in the list of apps.
const LISTED_WIDTH: usize = 16;
/// Number of characters of a line that says what a rollback changes. It has room for two images with their digests.
const LINE_WIDTH: usize = 200;

/// Lists apps.
pub async fn list(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    let apps = take_field(master.get("/v2/apps").await?, "apps");
    with_waits(master, output, apps).await
}

/// Lists the apps of a group.
pub(crate) async fn list_group(
    master: &MasterClient,
    output: Output,
    group: &str,
) -> anyhow::Result<Listing> {
    let apps = take_field(master.get(&below(group)).await?, "*");
    with_waits(master, output, apps).await
}

/// Lists these apps, for people with what they or their deployments wait for.
async fn with_waits(master: &MasterClient, output: Output, apps: Value) -> anyhow::Result<Listing> {
    if output == Output::Json {
        return Ok(Listing::Json(apps));
    }
    let apps: Vec<ListedApp> = parse(&apps)?;
    let deployments =
        if apps.iter().any(is_deploying) { running_deployments(master).await? } else { Vec::new() };
    let queue = if apps.iter().any(lacks_tasks) { queue_items(master).await? } else { Vec::new() };
    Ok(Listing::Lines(app_lines(&apps, &deployments, &queue, master.now())))
}

fn lacks_tasks(app: &ListedApp) -> bool {
    running_count(app) < app.definition.instances
}

/// Formats apps. What they wait for is in `deployments`, or in the `queue` of tasks that are to be started.
fn app_lines(
    apps: &[ListedApp],
    deployments: &[DeploymentInfo],
    queue: &[QueuedApp],
    now: Timestamp,
) -> Vec<String> {
    let mut rows = table(&["APP", "TASKS", "HEALTHY", "RESTARTS", "CPUS", "MEM", "DEPLOYING", "RUNS"]);
    // The first one of each app. There may be many thousands of both.
    let mut waits: BTreeMap<&String, &WaitInfo> = BTreeMap::new();
    for wait in deployments.iter().flat_map(|one| one.waits.iter().flatten()) {
        waits.entry(&wait.app).or_insert(wait);
    }
    let queued = queue.iter().filter(|item| item.reason.is_some());
    let queued: BTreeMap<&String, &QueuedApp> = queued.map(|item| (&item.app.id, item)).collect();
    let stopped = deployments.iter().filter(|one| stopping_failure(one).is_some());
    let stopped: BTreeSet<&String> = stopped.map(|one| &one.id).collect();
    for app in apps {
        let AppOutline { id, cpus, mem, .. } = &app.definition;
        let reasons = wait_reasons(app, queued.get(id).copied(), waits.get(id).copied());
        // The definition that most serving tasks run.
        let [cpus, mem] = match &app.serves {
            Some(serving) => [serving.cpus, serving.mem].map(|amount| amount.to_string()),
            None => [cpus, mem].map(number),
        };
        let (restarts, deploying) = (number(app.restarts), deployment_state(app, &stopped));
        rows.add_row([
            id.clone(),
            running_tasks(app),
            health(app),
            restarts,
            cpus,
            mem,
            deploying,
            image_or_command(app),
        ]);
        rows.add_note(&kind(&app.definition));
        reasons.iter().for_each(|reason| rows.add_note(&format!("waiting: {reason}")));
        rows.add_note(&other_version(app).unwrap_or_default());
        // Some waits name the failure that they follow.
        if app
            .last_failure
            .as_ref()
            .is_some_and(|last| !reasons.iter().any(|said| said.contains(&last.reason)))
        {
            rows.add_note(&last_failure(app, now).unwrap_or_default());
        }
    }
    rows.lines(&[1, 2, 3, 4, 5], "no apps; `clusterctl compose up` or `clusterctl deploy FILE` creates one")
}

/// Says whether an app is a pod, and whether it runs on every agent; empty if neither.
fn kind(app: &AppOutline) -> String {
    let main = containers::of_pod(app).into_iter().filter(|one| one.is_main());
    let pod = main.map(|one| one.name).reduce(|names, name| format!("{names}, {name}"));
    let parts = [pod.map(|names| format!("pod: {names}")), app.per_agent.then(|| "one per agent".to_owned())];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Returns what an app waits for, the present cause first. A deployment that waits for a decision does not explain why tasks
/// are missing, and neither does one whose old tasks are on lost agents.
fn wait_reasons(
    app: &ListedApp,
    queued: Option<&QueuedApp>,
    of_deployment: Option<&WaitInfo>,
) -> Vec<String> {
    let silent = app.tasks_silent.map(|count| {
        let tasks = if count == 1 {
            "1 task is on an agent that is".to_owned()
        } else {
            format!("{count} tasks are on agents that are")
        };
        format!("{tasks} not responding: `clusterctl status {}` shows which", app.definition.id)
    });
    let is_explained = of_deployment.is_some_and(|wait| !wait.is_decision());
    let queued = queued.filter(|item| !is_explained || item.unreachable > Some(0));
    let others = queued
        .and_then(|item| item.reason.clone())
        .into_iter()
        .chain(of_deployment.map(|wait| wait.reason.clone()));
    let mut reasons: Vec<String> = silent.into_iter().chain(others).collect();
    reasons.dedup_by(|later, first| first.starts_with(later.as_str()));
    reasons
}

/// Says whether a deployment changes an app, or would if a failure had not stopped it.
fn deployment_state(app: &ListedApp, stopped: &BTreeSet<&String>) -> String {
    if !is_deploying(app) {
        return "no".to_owned();
    }
    let is_stopped = app.deployments.iter().flatten().any(|one| stopped.contains(&one.id));
    paint(YELLOW, if is_stopped { "stopped" } else { "yes" })
}

fn running_tasks(app: &ListedApp) -> String {
    let (running, wanted) = (running_count(app), app.definition.instances);
    match app.finished.as_ref().map_or(0, |finished| u64::from(finished.succeeded)) {
        1.. if app.scheduled_runs.as_ref().is_some_and(|runs| runs.failed) => paint(YELLOW, "run failed"),
        1.. if app.scheduled_runs.is_some() => paint(GREEN, "scheduled"),
        done if done >= wanted.max(1) => paint(GREEN, "completed"),
        done => paint(if running + done == wanted { GREEN } else { YELLOW }, &format!("{running}/{wanted}")),
    }
}

/// Returns how many tasks run on agents that answer. Marathon's number contains all that ran when their agent was last heard.
fn running_count(app: &ListedApp) -> u64 {
    app.tasks_running.unwrap_or(0).saturating_sub(app.tasks_silent.unwrap_or(0) as u64)
}

/// Says that tasks run another definition than the current one. It is an earlier one during a change, and a later one after a
/// cancelled change.
fn other_version(app: &ListedApp) -> Option<String> {
    let count = app.tasks_outdated.filter(|count| *count > 0)?;
    let tasks = if count == 1 { "1 task is".to_owned() } else { format!("{count} tasks are") };
    Some(format!("{tasks} of another version: `clusterctl status {}` shows why", app.definition.id))
}

/// Describes the last failure, unless the app has been well since or has another definition now.
fn last_failure(app: &ListedApp, now: Timestamp) -> Option<String> {
    let FailureInfo { timestamp: at, reason, host, version, .. } = app.last_failure.as_ref()?;
    let shown_millis = match is_well(app) {
        // A release that failed does not concern the version after it.
        true if Some(*version) != app.definition.version => 0,
        true => PAST_FAILURE_SHOWN_MILLIS,
        false => FAILURE_SHOWN_MILLIS,
    };
    // Scaling makes versions that differ in nothing else, and a task keeps the one that it was started from.
    let is_earlier = Some(*version) < app.definition.version_info.last_config_change_at;
    (now.millis_since(*at) < shown_millis && !is_earlier)
        .then(|| format!("failed {} ago on {host}: {reason}", age(*at, now)))
}

/// Whether all tasks of an app run its current version and are healthy.
fn is_well(app: &ListedApp) -> bool {
    !lacks_tasks(app)
        && app.tasks_outdated.unwrap_or(0) == 0
        && (app.definition.health_checks.is_empty() || healthy_tasks(app) >= app.definition.instances)
}

fn health(app: &ListedApp) -> String {
    if app.definition.health_checks.is_empty() { "-".to_owned() } else { number(healthy_tasks(app)) }
}

/// Unlike Marathon's number, it leaves out tasks that are being ended.
fn healthy_tasks(app: &ListedApp) -> u64 {
    app.tasks_serving.map(|count| count as u64).or(app.tasks_healthy).unwrap_or(0)
}

/// Returns the image, or else the command, as a short line. While another definition serves than the current one, its image or
/// command is returned. Of a pod it is that of the first main container.
fn image_or_command(app: &ListedApp) -> String {
    let AppOutline { container, cmd, args, .. } = &app.definition;
    let serving = app.serves.as_ref().map(|serving| serving.runs.as_str());
    let first = containers::of_pod(&app.definition).into_iter().find(|one| one.is_main());
    let args = first.map_or_else(|| args.as_deref().unwrap_or_default().join(" "), |first| first.runs);
    one_line(
        &mask_text(serving.or(container["docker"]["image"].as_str()).or(cmd.as_deref()).unwrap_or(&args)),
        LISTED_WIDTH,
    )
}

/// Returns a text as one line that is cut to `width` characters.
pub fn one_line(text: &str, width: usize) -> String {
    let line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(width).collect();
    if line.chars().count() < text.chars().count() { format!("{line}...") } else { line }
}

/// Changes the number of instances of an app. While a failure has stopped a release, this is about the definition whose tasks
/// serve: `--force` rolls back to that definition, and does not start again what has failed.
pub async fn scale(
    master: &MasterClient,
    output: Output,
    app: &str,
    instances: u32,
    args: &WaitArgs,
) -> anyhow::Result<ExitCode> {
    require_app(app)?;
    let mut path = format!("{}?force={}&stable=true", app_path(app), args.force);
    let answer = change(master, Method::PATCH, &mut path, Some(&json!({"instances": instances}))).await;
    let answer = explain_missing(master, app, answer).await?;
    wait_for_deployment(master, output, AcceptedChange::update(&answer, [app]), args, 0).await
}

/// Rolls back to a version of an app, or to the one that the masters propose if no version is given. The number of instances
/// stays, unless the version differs in nothing else.
pub async fn rollback(
    master: &MasterClient,
    output: Output,
    app: &str,
    version: Option<String>,
    only_plans: bool,
    args: &WaitArgs,
) -> anyhow::Result<ExitCode> {
    require_app(app)?;
    let status: AppStatus = match app_status(master, app).await {
        Err(error) if error.is::<IsGroup>() => {
            return releases::roll_back(master, output, app, version, only_plans, args).await;
        }
        status => status?,
    };
    let is_named = version.is_some();
    let proposed = version.or_else(|| status.rollback.map(|version| version.to_string()));
    let version = proposed.with_context(|| {
        format!(
            "no earlier version of {app} with another configuration is known to have worked; `clusterctl releases list \
             {app}` lists all, and `clusterctl rollback {app} VERSION` rolls back to any"
        )
    })?;
    if only_plans {
        let document = json!({"id": status.app, "version": version});
        let path = "/v1/plan?force=true&keepInstances=true".to_owned();
        return plan::show(master, output, Method::POST, path, &document).await;
    }
    let current = definition(master, app, &status.version.to_string()).await;
    let note = ReleaseArgs { message: Some(format!("Roll back {} to version {version}", status.app)) };
    let mut path =
        format!("{}?force={}&keepInstances=true{}", app_path(app), args.force, releases::query(&note, None));
    let answer: DeploymentResult =
        change(master, Method::PUT, &mut path, Some(&json!({"version": version}))).await?;
    // The masters may restore the version with other capacities. If nothing has changed, there is no new definition.
    let restored = definition(master, app, &answer.version.to_string()).await;
    let image_of = |version: Option<Timestamp>| {
        status.versions.iter().find(|one| Some(one.version) == version)?.image_digest.as_deref()
    };
    let changes = current.ok().zip(restored.ok()).map(|(current, restored)| {
        let fields = rollback_changes(&current, &restored);
        match (image_of(Some(status.version)), image_of(version.parse().ok())) {
            (from, Some(to)) if fields.is_empty() && from != Some(to) => {
                format!(": image {:.19} -> {to:.19}", from.unwrap_or("of the tag"))
            }
            _ => format!(": {}", one_line(&summary(&fields), LINE_WIDTH)),
        }
    });
    terminal::print_error(&format!("{app} rolls back to version {version}{}", changes.unwrap_or_default()));
    if let Ok(changed) = master.get::<OneApp<AppOutline>>(&app_path(app)).await {
        let told = instances_after_rollback(&status, changed.app.definition.instances, is_named);
        terminal::print_error(&told);
    }
    wait_for_deployment(master, output, AcceptedChange::update(&answer, [app]), args, 0).await
}

fn version_path(app: &str, version: &str) -> String {
    format!("{}/versions/{}", app_path(app), url_segment(version))
}

/// Returns the definition that an app has in this version.
async fn definition(master: &MasterClient, app: &str, version: &str) -> Result<Value, ClientError> {
    master.get(&version_path(app, version)).await
}

/// Prints the current definition of an app or a pod as `clusterctl deploy` takes it.
pub(crate) async fn print_definition(master: &MasterClient, app: &str) -> anyhow::Result<()> {
    let found: OneApp<AppOutline> = get_of_app(master, app, &app_path(app)).await?;
    let shown = definition(master, app, &text(found.app.definition.version)).await?;
    let mut document = spec::app::pod::document_of_shown(&shown).unwrap_or(shown);
    if let Some(fields) = document.as_object_mut() {
        // The next deployment makes its own.
        fields.retain(|name, _| !matches!(name.as_str(), "version" | "versionInfo"));
        if found.app.definition.per_agent {
            fields.retain(|name, _| !matches!(name.as_str(), "instances" | "scaling"));
        }
    }
    if document.to_string().contains(HIDDEN_VALUE) {
        terminal::print_error(&format!(
            "{}: your access token may not see the values that are {HIDDEN_VALUE} here: write them before you deploy this",
            paint(YELLOW, "warning")
        ));
    }
    print_json(&document)
}

/// Says what a rollback has made of the number of tasks. `status` is the status of the app before the rollback. If no version was
/// named, a person may have wanted to take back the last change, and that change may have been only one of the number of tasks.
fn instances_after_rollback(status: &AppStatus, now: u64, is_named: bool) -> String {
    let AppStatus { app, instances: before, versions, .. } = status;
    if u64::from(*before) != now {
        return format!("the number of its tasks changes from {before} to {now}");
    }
    let hint = match &versions[..] {
        [last, VersionStatus { instances: earlier, .. }, ..]
            if !is_named && (last.changes == ["instances"] || last.changes == ["scaling.instances"]) =>
        {
            format!(
                "; the last change was only that, from {earlier}: `clusterctl scale {app} {earlier}` undoes it"
            )
        }
        _ => String::new(),
    };
    format!("the number of its tasks stays {now}{hint}")
}

/// After so many failures `restart` gives up, as `deploy` does by default.
const FAILURES_MAX: u32 = 3;

/// Replaces every task of an app.
pub async fn restart(
    master: &MasterClient,
    output: Output,
    app: &str,
    args: &WaitArgs,
) -> anyhow::Result<ExitCode> {
    require_app(app)?;
    let mut path = format!("{}/restart?force={}", app_path(app), args.force);
    let answer = change(master, Method::POST, &mut path, Some(&json!({}))).await;
    let answer = explain_missing(master, app, answer).await?;
    wait_for_deployment(master, output, AcceptedChange::update(&answer, [app]), args, FAILURES_MAX).await
}

/// Removes apps. Marathon forces removals by default; here `--force` has to be given if a deployment of other apps too is in
/// the way. Nothing is removed if one of the apps does not exist or has data that has to stay.
pub async fn remove(
    master: &MasterClient,
    output: Output,
    apps: &[String],
    wipe: bool,
    args: &WaitArgs,
) -> anyhow::Result<ExitCode> {
    let mut found = Vec::new();
    for app in apps {
        require_app(app)?;
        match master.get::<OneApp<AppOutline>>(&app_path(app)).await {
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => {
                ensure!(
                    !exists(master, &below(app)).await,
                    "{app} is a group: `clusterctl remove --group {app}` removes it with all that is in it"
                );
                return Err(with_similar_app(master, app, error).await);
            }
            answer => found.push(answer?.app),
        }
    }
    require_wipe(&with_data(&found), wipe)?;
    let mut changes = Vec::new();
    for app in apps {
        let mut path = format!("{}?force={}{}", app_path(app), args.force, wipe_parameter(wipe));
        let answer = change(master, Method::DELETE, &mut path, None).await;
        let answer = answer.with_context(|| format!("{app} is not removed"))?;
        changes.push(AcceptedChange::removal(&answer, app));
    }
    wait_for_all(master, output, changes, args, 0).await
}

/// Removes groups with everything in them.
pub(crate) async fn remove_groups(
    master: &MasterClient,
    output: Output,
    groups: &[String],
    wipe: bool,
    args: &WaitArgs,
) -> anyhow::Result<ExitCode> {
    let (mut found, mut data) = (Vec::new(), Vec::new());
    for group in groups {
        let path = group.trim_matches('/');
        ensure!(!path.is_empty(), "name a group, such as /shop: {group} would be all apps of the cluster");
        let apps = master.get::<AppsBelow<AppOutline>>(&below(path)).await?.apps;
        data.extend(with_data(&apps));
        found.push((path, apps.into_iter().map(|app| app.definition.id).collect::<Vec<_>>()));
    }
    require_wipe(&data, wipe)?;
    let mut changes = Vec::new();
    for (path, apps) in found {
        let mut request = format!("/v2/groups/{path}?force={}{}", args.force, wipe_parameter(wipe));
        let answer = change(master, Method::DELETE, &mut request, None).await;
        let answer = answer.with_context(|| format!("/{path} is not removed"))?;
        if apps.is_empty() && output == Output::Table {
            terminal::print(&format!("group /{path} is removed; it had no apps"));
        } else {
            changes.push(AcceptedChange::of_many(&answer, format!("/{path}"), Vec::new(), apps));
        }
    }
    wait_for_all(master, output, changes, args, 0).await
}

/// Returns the answer to a change of an app. If there is no such app, the error says what else has the id.
async fn explain_missing(
    master: &MasterClient,
    app: &str,
    answer: anyhow::Result<DeploymentResult>,
) -> anyhow::Result<DeploymentResult> {
    if answer.as_ref().is_err_and(is_missing) {
        get_of_app::<Value>(master, app, &app_path(app)).await?;
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{V1, V2, V3, typed};

    #[test]
    fn a_dead_machine_is_listed_before_a_release_that_stopped_earlier() {
        let stopped = typed!({"cause": "failure", "reason": "cannot pull image"});
        let silent = wait_reasons(&typed!({"id": "/db", "tasksSilent": 1}), None, Some(&stopped));
        assert!(silent[0].contains("is not responding") && silent[1] == "cannot pull image", "{silent:?}");
        let (app, lost) = (typed!({"id": "/db"}), typed!({"reason": "agent n1 is lost", "unreachable": 1}));
        assert_eq!(
            wait_reasons(&app, Some(&lost), Some(&stopped)),
            ["agent n1 is lost", "cannot pull image"]
        );
        let (queued, starting) =
            (typed!({"reason": "queued"}), typed!({"cause": "start", "reason": "starting"}));
        assert_eq!(wait_reasons(&app, Some(&queued), Some(&starting)), ["starting"]);
    }

    #[test]
    fn apps_have_their_restarts_and_a_recent_failure() {
        let app = |at: &str| {
            json!([{"id": "/web", "instances": 2, "tasksRunning": 1, "restarts": 7, "cmd": "serve",
                "lastFailure": {"timestamp": at, "host": "n1", "reason": "no configuration"}}])
        };
        let now = "2020-01-02T00:00:00.000Z".parse().unwrap();
        let plain = |apps: &Value, deployments: &Value| {
            let (apps, deployments): (Vec<_>, Vec<_>) = (parse(apps).unwrap(), parse(deployments).unwrap());
            anstream::adapter::strip_str(&app_lines(&apps, &deployments, &[], now).join("\n")).to_string()
        };
        let lines = |at| plain(&app(at), &Value::Null);
        assert_eq!(
            lines("2020-01-01T23:59:18.000Z"),
            "APP   TASKS  HEALTHY  RESTARTS  CPUS  MEM  DEPLOYING  RUNS\n\
             /web    1/2        -         7     -    -  no         serve\n  \
             failed 42s ago on n1: no configuration"
        );
        assert!(lines("2020-01-01T01:00:00.000Z").contains("failed 23h ago"));
        assert!(!lines("2019-12-31T00:00:00.000Z").contains("failed"));
        let mut app = app("2020-01-01T23:59:18.000Z");
        app[0]["tasksOutdated"] = json!(1);
        app[0]["serves"] = json!({"runs": "serve old", "cpus": 0.5, "mem": 64});
        (app[0]["version"], app[0]["versionInfo"]) = (json!(V3), json!({"lastConfigChangeAt": V2}));
        app[0]["lastFailure"]["version"] = json!(V1);
        let waiting = |reason: &str| json!([{"waits": [{"app": "/web", "reason": reason}]}]);
        let lines = plain(&app, &waiting("connection refused"));
        let expected = "  0.5   64  no         serve old\n  waiting: connection refused\n  \
            1 task is of another version: `clusterctl status /web` shows why";
        assert!(lines.ends_with(expected), "the failure is of an earlier version: {lines}");
        app[0]["lastFailure"]["version"] = json!(V2);
        let scaled = plain(&app, &Value::Null);
        assert!(scaled.contains("failed 42s ago on n1: no configuration"), "{scaled}");
        let delayed = plain(&app, &waiting("restart back-off after a failure: no configuration"));
        assert_eq!(delayed.matches("no configuration").count(), 1, "{delayed}");
    }

    #[test]
    fn an_app_whose_deployment_a_failure_has_stopped_is_not_listed_as_deploying() {
        let apps: Vec<ListedApp> = typed!([{"id": "/web", "deployments": [{"id": "d"}]}]);
        let shown = |needs_person: bool| {
            let wait = json!({"app": "/web", "cause": "failure", "needsPerson": needs_person});
            let deployments: Vec<_> = typed!([{"id": "d", "waits": [wait]}, {"id": "e", "waits": []}]);
            app_lines(&apps, &deployments, &[], Timestamp::default()).swap_remove(1)
        };
        assert!(shown(true).contains("stopped"), "{}", shown(true));
        assert!(shown(false).contains("yes"), "it rolls back by itself: {}", shown(false));
    }

    /// The last failure may be long ago, and is no longer the reason.
    #[test]
    fn an_app_that_waits_for_room_without_a_deployment_says_so() {
        let failure = json!({"timestamp": "2020-01-01T23:50:00.000Z", "host": "n1", "reason": "signal 9"});
        let apps: Vec<ListedApp> =
            typed!([{"id": "/web", "instances": 1, "tasksRunning": 0, "lastFailure": failure}]);
        assert!(lacks_tasks(&apps[0]));
        let queue = [typed!({"app": {"id": "/web"}, "reason": "not enough cpus"})];
        let now = "2020-01-02T00:00:00.000Z".parse().unwrap();
        let lines = app_lines(&apps, &[], &queue, now);
        assert_eq!(lines[2..], ["  waiting: not enough cpus", "  failed 10m ago on n1: signal 9"]);
    }

    #[test]
    fn a_rollback_says_what_becomes_of_the_number_of_tasks() {
        let status = |changed: &str| {
            let versions = [json!({"changes": [changed]}), json!({"instances": 3})];
            typed!({"app": "/web", "instances": 0, "versions": versions})
        };
        let stays = "the number of its tasks stays 0";
        let scaled = "; the last change was only that, from 3: `clusterctl scale /web 3` undoes it";
        for (changed, now, is_named, expected) in [
            ("instances", 0, false, format!("{stays}{scaled}")),
            ("instances", 0, true, stays.to_owned()),
            ("cmd", 0, false, stays.to_owned()),
            ("instances", 3, true, "the number of its tasks changes from 0 to 3".to_owned()),
        ] {
            assert_eq!(instances_after_rollback(&status(changed), now, is_named), expected);
        }
    }

    #[test]
    fn tasks_on_silent_agents_do_not_count_as_running() {
        let mut app = typed!({"instances": 2, "tasksRunning": 2});
        assert!(running_tasks(&app).contains("2/2"));
        app.tasks_silent = Some(2);
        assert!(running_tasks(&app).contains("0/2"));
    }

    #[test]
    fn an_app_that_has_been_well_since_its_failure_does_not_show_it() {
        let app = json!({"id": "/web", "instances": 2, "tasksRunning": 2, "tasksServing": 2, "healthChecks": [{}],
            "version": V2, "lastFailure": {"timestamp": "2020-01-01T23:55:00.000Z", "version": V2}});
        let is_shown = |field: &str, value: Value, now: &str| {
            let mut app = app.clone();
            app[field] = value;
            last_failure(&typed!(app), now.parse().unwrap()).is_some()
        };
        let (soon, later) = ("2020-01-02T00:00:00.000Z", "2020-01-02T01:00:00.000Z");
        assert!(is_shown("id", json!("/web"), soon), "it may fail again in a moment");
        assert!(!is_shown("id", json!("/web"), later));
        assert!(!is_shown("version", json!(V3), soon), "the version that failed is replaced");
        for (field, value) in [("tasksRunning", 1), ("tasksServing", 1), ("tasksOutdated", 1)] {
            assert!(is_shown(field, json!(value), later), "{field}");
        }
    }
}
