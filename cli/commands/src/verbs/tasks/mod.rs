//! `clusterctl tasks` and `clusterctl kill`.

pub mod forward;
pub mod top;

use std::collections::BTreeSet;

use anyhow::bail;
use api::{KilledTasks, TaskInfo, TaskPhase};
use base::ids::TaskId;
use base::time::Timestamp;
use client::{MasterClient, Method, app_path};
use serde_json::json as value;

use crate::args::{GREEN, Output, RED, YELLOW};
use crate::lookups::apps::{IsGroup, below, get_of_app};
use crate::lookups::deployments::{QueuedApp, queue_items};
use crate::lookups::ids::{find_task, task_name};
use crate::output::cells::{self, ports, role, state};
use crate::output::listing::{Listing, parse, take_field};
use crate::output::question::confirm;
use crate::output::table::{age, paint, print_json, table};
use crate::output::terminal;

/// Lists tasks, of one app, of a group or of all, and those that wait to be started.
pub async fn list(master: &MasterClient, output: Output, app: Option<&str>) -> anyhow::Result<Listing> {
    let answer = match app {
        Some(app) => match get_of_app(master, app, &format!("{}/tasks", app_path(app))).await {
            Err(error) if error.is::<IsGroup>() => master.get(&format!("{}/tasks", below(app))).await?,
            answer => answer?,
        },
        None => master.get("/v2/tasks").await?,
    };
    let tasks = take_field(answer, "tasks");
    if output == Output::Json {
        return Ok(Listing::Json(tasks));
    }
    let is_shown =
        |item: &QueuedApp| unplaced(item) > 0 && app.is_none_or(|app| is_within(&item.app.id, app));
    let waiting: Vec<QueuedApp> = queue_items(master).await?.into_iter().filter(is_shown).collect();
    Ok(Listing::Lines(task_lines(&parse::<Vec<_>>(&tasks)?, &waiting, master.now())))
}

/// Whether an app has this path, or is in a group that has it.
fn is_within(app: &str, path: &str) -> bool {
    let rest = app.trim_matches('/').strip_prefix(path.trim_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns how many tasks of an app in the launch queue have no agent. The others that wait, for an answer of their agent or for a
/// lost one, are among the tasks.
fn unplaced(item: &QueuedApp) -> usize {
    item.count.saturating_sub(item.unconfirmed.unwrap_or(0) as usize)
}

/// Formats tasks and what waits to be started. A reason that several tasks of an app share is below the first of them.
fn task_lines(tasks: &[TaskInfo], waiting: &[QueuedApp], now: Timestamp) -> Vec<String> {
    let mut said = BTreeSet::new();
    let mut rows = table(&["APP", "TASK", "STATE", "HEALTH", "HOST", "PORTS", "AGE"]);
    for task in tasks {
        let shown = match task.restarts.as_ref().filter(|_| task.state() == TaskPhase::Starting) {
            Some(restarts) if restarts.stage == spec::wire::RestartStage::Restarting => "RESTARTING",
            Some(_) => "STOPPED",
            None => &task.state,
        };
        rows.add_row([
            task.app_id.to_string(),
            task_name(&task.id, task.member.as_deref()),
            state(shown, task.outdated == Some(true), task.agent_silent_seconds) + role(task.primary),
            health(task),
            task.machine_name().to_owned(),
            ports(&task.ports),
            age(task.staged_at, now),
        ]);
        let reason = task.reason.as_deref().unwrap_or_default();
        if said.insert((&task.app_id, reason)) {
            rows.add_note(reason);
        }
        rows.add_note(&cells::primary_note(task.primary_failure.as_deref()));
        rows.add_note(&volumes(task));
    }
    let dash = || "-".to_owned();
    for item in waiting {
        let state = paint(YELLOW, &format!("{} waiting", unplaced(item)));
        let (app, since) = (item.app.id.to_string(), age(item.since, now));
        rows.add_row([app, dash(), state, dash(), dash(), dash(), since]);
        rows.add_note(item.reason.as_deref().unwrap_or_default());
    }
    rows.lines(&[6], "no tasks of apps; `clusterctl runs` lists what jobs run")
}

/// Formats the combined result of the health checks of a task in `/v2/tasks`. Within the grace period a failing
/// check has no counted failures. While the agent does not answer, the last results say nothing.
fn health(task: &TaskInfo) -> String {
    if task.state() == TaskPhase::Unreachable || task.agent_silent_seconds.is_some() {
        return "-".to_owned();
    }
    let results = &task.health_check_results;
    let failing: Vec<_> = results.iter().filter(|result| !result.alive).collect();
    match failing.as_slice() {
        [] if results.is_empty() => "-".to_owned(),
        [] => paint(GREEN, "healthy"),
        all if all.iter().all(|result| result.consecutive_failures == 0) => paint(YELLOW, "not yet"),
        _ => paint(RED, "unhealthy"),
    }
}

/// Returns the paths of the persistent volumes of a task.
fn volumes(task: &TaskInfo) -> String {
    let paths: Vec<&str> = task.local_volumes.iter().map(|volume| volume.container_path.as_str()).collect();
    if paths.is_empty() { String::new() } else { format!("persistent volumes: {}", paths.join(", ")) }
}

/// Ends one task.
pub async fn kill(
    master: &MasterClient,
    output: Output,
    task: &str,
    scale: bool,
    wipe: bool,
) -> anyhow::Result<()> {
    let path = format!("/v2/tasks/delete?scale={scale}&wipe={wipe}");
    let id = find_task(master, task).await?;
    let parsed: TaskId = id.parse()?;
    if let Some(run) = parsed.run().filter(|_| !wipe) {
        bail!("{task} belongs to a run: `clusterctl stop {run}` ends it");
    }
    if wipe {
        confirm_wipe_of_member(master, &parsed).await?;
    }
    let answer = master.call(Method::POST, &path, Some(&value!({"ids": [id]}))).await?;
    let KilledTasks { tasks, deployment_id, .. } = parse(&answer)?;
    let killed = tasks.is_some_and(|tasks| !tasks.is_empty());
    // With `wipe` the task may have ended before.
    if !killed && !wipe && deployment_id.is_none() {
        bail!("there is no task {task}; `clusterctl tasks` lists them");
    }
    if wipe && !killed {
        let volumes =
            master.get_optional::<api::VolumeList>("/v1/volumes").await?.unwrap_or_default().volumes;
        let mut holders = volumes.iter().flat_map(|volume| volume.task_id.parse::<TaskId>());
        if let Some(later) = holders.find(|holder| holder.instance == parsed.instance && *holder != parsed) {
            bail!("nothing was deleted, since its volumes now belong to the task {later}");
        }
    }
    if output == Output::Json {
        return print_json(&answer);
    }
    terminal::print(&match (killed, scale, wipe) {
        _ if parsed.run().is_some() => {
            format!("persistent volumes that {task} has used last are deleted; it is ended if it still runs")
        }
        (_, true, _) => format!("{task} is being stopped, its app has one instance less"),
        (false, _, true) => format!("{task} has ended; persistent volumes that it has left are deleted"),
        (true, _, true) => format!("{task} is being stopped, and its persistent volumes are deleted"),
        _ => format!("{task} is being stopped"),
    });
    Ok(())
}

/// Asks at a terminal before the data of a member goes that the others cannot give back.
async fn confirm_wipe_of_member(master: &MasterClient, task: &TaskId) -> anyhow::Result<()> {
    let volumes = master.get_optional::<api::VolumeList>("/v1/volumes").await?.unwrap_or_default().volumes;
    let is_own = |volume: &&api::VolumeInfo| {
        volume.task_id.parse::<TaskId>().is_ok_and(|it| it.instance == task.instance)
    };

    if let Some(api::VolumeInfo { member: Some(member), rebuildable: Some(false), owner, .. }) =
        volumes.iter().find(is_own)
    {
        let question = format!(
            "The other members of {owner} are no healthy majority, so {member} may have the only copy of its data. Delete it? [y/N]"
        );
        anyhow::ensure!(confirm(&question).await?, "nothing was deleted");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn a_reason_that_tasks_of_an_app_share_is_shown_once() {
        let task =
            |app: &str| typed!({"id": "t", "appId": app, "state": "TASK_RUNNING", "reason": "it is sick"});
        let lines = task_lines(&["/a", "/a", "/b"].map(task), &[], Timestamp::default());
        let notes: Vec<_> = lines.iter().map(|line| line.contains("it is sick")).collect();
        assert_eq!(notes, [false, false, true, false, false, true], "{lines:?}");
    }

    #[test]
    fn a_path_is_that_of_its_app_and_of_those_in_its_group() {
        assert!(["/shop/cache", "/shop"].iter().all(|app| is_within(app, "/shop/")));
        assert!(is_within("/web", "web"));
        assert!(!["/shopping", "/other/shop"].iter().any(|app| is_within(app, "/shop")));
    }

    #[test]
    fn tasks_that_have_an_agent_are_not_counted_as_waiting_too() {
        let item = |count: u32, unconfirmed: Value| typed!({"count": count, "unconfirmed": unconfirmed});
        let items = [item(2, value!(2)), item(3, value!(2)), item(3, Value::Null)];
        assert_eq!(items.each_ref().map(unplaced), [0, 1, 3], "masters of earlier versions do not say it");
    }

    #[test]
    fn a_table_names_the_first_ports_of_a_task_and_counts_the_others() {
        let shown = |count: u16| ports(&(0..count).collect::<Vec<u16>>());
        assert_eq!([0, 1, 3, 4, 1000].map(shown), ["-", "0", "0,1,2", "0,1,2,+1", "0,1,2,+997"]);
    }

    #[test]
    fn the_health_of_a_task_is_unknown_while_its_agent_does_not_answer() {
        let shown = |state: &str, silence: Value| {
            let results = value!([{"alive": true, "consecutiveFailures": 0}]);
            let task = typed!({"state": state, "agentSilentSeconds": silence, "healthCheckResults": results});
            anstream::adapter::strip_str(&health(&task)).to_string()
        };
        assert_eq!(shown("TASK_RUNNING", Value::Null), "healthy");
        assert_eq!(shown("TASK_RUNNING", value!(12)), "-");
        assert_eq!(shown("TASK_UNREACHABLE", Value::Null), "-");
    }
}
