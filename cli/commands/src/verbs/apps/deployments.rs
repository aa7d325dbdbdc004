//! `clusterctl deployments`, `promote` and `queue`.

use std::collections::BTreeMap;

use api::{DeploymentInfo, DeploymentResult, QueuedRun, WaitInfo, WaitKind};
use base::time::Timestamp;
use client::{MasterClient, Method, app_path};

use crate::args::nouns::{DeploymentsVerb, QueueVerb};
use crate::args::{DeploymentsArgs, Output, QueueArgs, YELLOW};
use crate::lookups::deployments::{QUEUE_PATH, QueuedApp, created_apps, queue_items, running_deployments};
use crate::lookups::ids::{find_deployment, short_deployment};
use crate::lookups::jobs::{run_title, waiting_runs};
use crate::output::listing::{Listing, parse, show, take_field};
use crate::output::standing::standing_line;
use crate::output::table::{age, paint, print_json, table, time_until};
use crate::output::terminal;

/// Number of apps that are named of a deployment.
const APPS_NAMED_MAX: usize = 3;

/// Cancels a deployment. With `force` it stops without restoring earlier definitions.
async fn cancel(master: &MasterClient, output: Output, id: &str, force: bool) -> anyhow::Result<()> {
    // They can be asked for only while the deployment runs.
    let listed = if force { Vec::new() } else { running_deployments(master).await? };
    let found = listed.iter().find(|deployment| deployment.id == id);
    let created = found.map(created_apps).unwrap_or_default();
    let answer = master.call(Method::DELETE, &format!("/v2/deployments/{id}?force={force}"), None).await?;
    if output == Output::Json {
        return print_json(&answer);
    }
    match &*parse::<DeploymentResult>(&answer)?.deployment_id {
        "" => terminal::print(&format!("{id} is stopped; changes that it has made stay")),
        revert if revert == id => terminal::print(&format!(
            "{id} is already rolling back, and continues; `clusterctl deployments cancel {id} --force` stops it where it is"
        )),
        revert => {
            let removed = match &created[..] {
                [] => String::new(),
                apps => format!(", and removes the apps that were new: {}", apps.join(", ")),
            };
            terminal::print(&format!(
                "{id} is cancelled; deployment {revert} restores earlier definitions{removed}"
            ));
        }
    }
    Ok(())
}

/// Continues a deployment that a failure has stopped.
async fn retry(master: &MasterClient, output: Output, id: &str) -> anyhow::Result<()> {
    let answer = master.call(Method::POST, &format!("/v2/deployments/{id}/retry"), None).await?;
    if output == Output::Json {
        return print_json(&answer);
    }
    terminal::print(&format!("{id} continues; `clusterctl deployments` shows it"));
    Ok(())
}

/// Promotes the canaries of an app.
pub async fn promote(master: &MasterClient, output: Output, app: &str) -> anyhow::Result<()> {
    let answer = master.call(Method::POST, &format!("{}/promote", app_path(app)), None).await?;
    if output == Output::Json {
        return print_json(&answer);
    }
    let deployment = parse::<DeploymentResult>(&answer)?.deployment_id;
    terminal::print(&format!("the canaries of {app} replace the old tasks now (deployment {deployment})"));
    Ok(())
}

/// Lists running deployments, or cancels or retries one.
pub async fn deployments(master: &MasterClient, output: Output, args: DeploymentsArgs) -> anyhow::Result<()> {
    let list = match args.verb {
        Some(DeploymentsVerb::Cancel { deployment, force }) => {
            return cancel(master, output, &find_deployment(master, &deployment).await?, force).await;
        }
        Some(DeploymentsVerb::Retry { deployment }) => {
            return retry(master, output, &find_deployment(master, &deployment).await?).await;
        }
        Some(DeploymentsVerb::List(list)) => list,
        None => args.list,
    };
    show(output, list.watch, async || list_deployments(master, output).await).await
}

async fn list_deployments(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    let answer = master.get("/v2/deployments").await?;
    let now = master.now();
    Listing::of(output, answer, |deployments: Vec<_>| deployment_lines(&deployments, now))
}

fn deployment_lines(deployments: &[DeploymentInfo], now: Timestamp) -> Vec<String> {
    let mut rows = table(&["DEPLOYMENT", "AGE", "STEP", "APPS"]);
    for DeploymentInfo { id, version, affected_apps: apps, current_step, total_steps, waits, .. } in
        deployments
    {
        let mut names: Vec<String> = apps.iter().take(APPS_NAMED_MAX).cloned().collect();
        if apps.len() > names.len() {
            names.push(format!("{} more", apps.len() - names.len()));
        }
        let step = format!("{current_step}/{total_steps}");
        rows.add_row([short_deployment(id), age(*version, now), step, names.join(", ")]);
        if let Some(wait) = waits.iter().flatten().next() {
            rows.add_note(&format!("{}: {}", wait.app, wait_line(wait, now)));
        }
    }
    rows.lines(&[1, 2], "no active deployments")
}

/// Formats one cause for which a deployment or an app waits, without the name of the app, and what a person has to do if
/// it does not end by itself.
pub fn wait_line(wait: &WaitInfo, now: Timestamp) -> String {
    let WaitInfo { app, count, reason, .. } = wait;
    let tasks = if *count > 1 { format!(", {count} tasks") } else { String::new() };
    let time = match wait.cause() == WaitKind::LaunchDelay && wait.until.is_some() {
        true => {
            format!("next try {}{tasks}; now: `clusterctl queue retry {app}`", time_until(wait.until, now))
        }
        false => format!("{}{tasks}", age(wait.since, now)),
    };
    let time = match standing_line(wait.standing.as_ref(), now).as_str() {
        "" => time,
        standing => format!("{time}; {standing}"),
    };
    match &wait.advice {
        Some(advice) => paint(YELLOW, &format!("{reason} ({time}); to do: {advice}")),
        None => format!("{reason} ({time})"),
    }
}

/// Lists what waits to be started, or ends the launch delay of an app.
pub async fn queue(master: &MasterClient, output: Output, args: QueueArgs) -> anyhow::Result<()> {
    let list = match args.verb {
        Some(QueueVerb::Retry { app }) => return end_delay(master, output, &app).await,
        Some(QueueVerb::List(list)) => list,
        None => args.list,
    };
    show(output, list.watch, async || list_queue(master, output).await).await
}

/// Ends the launch delay of an app.
async fn end_delay(master: &MasterClient, output: Output, app: &str) -> anyhow::Result<()> {
    let path = format!("/v2/queue/{}/delay", app.trim_matches('/'));
    let answer = master.call(Method::DELETE, &path, None).await?;
    if output == Output::Json {
        return print_json(&answer);
    }
    terminal::print(&format!(
        "the launch delay of {app} has ended; `clusterctl status {app}` shows its tasks"
    ));
    Ok(())
}

/// Lists apps whose tasks wait to be started, and for people also the runs of jobs that wait, with the reason.
async fn list_queue(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    if output == Output::Json {
        return Ok(Listing::Json(take_field(master.get(QUEUE_PATH).await?, "queue")));
    }
    let (items, runs) = (queue_items(master).await?, waiting_runs(master).await?);
    Ok(Listing::Lines(queue_lines(&items, &runs, master.now())))
}

/// Formats what waits, in the order of the queue. What is not in line comes last.
fn queue_lines(items: &[QueuedApp], runs: &BTreeMap<String, QueuedRun>, now: Timestamp) -> Vec<String> {
    let apps = items.iter().map(|item| {
        let delay = match item.delay.time_left_seconds {
            0 => "-".to_owned(),
            left => format!("{left}s"),
        };
        let count = paint(YELLOW, &(item.count + item.unreachable.unwrap_or(0)).to_string());
        (
            [item.app.id.clone(), count, age(item.since, now), delay],
            String::new(),
            &item.reason,
            item.standing.as_ref(),
        )
    });
    let runs = runs.iter().map(|(id, run)| {
        let since = age(run.standing.as_ref().and_then(|standing| standing.since), now);
        (
            [id.clone(), paint(YELLOW, "1"), since, "-".to_owned()],
            run_title(run.number, run.description.as_deref()),
            &run.reason,
            run.standing.as_ref(),
        )
    });
    let mut waiting: Vec<_> = apps.chain(runs).collect();
    waiting.sort_by_key(|(.., standing)| standing.and_then(|standing| standing.position).unwrap_or(u64::MAX));
    let mut rows = table(&["APP OR RUN", "WAITING", "SINCE", "BACK-OFF"]);
    for (cells, title, reason, standing) in waiting {
        rows.add_row(cells);
        rows.add_note(&title);
        rows.add_note(reason.as_deref().unwrap_or_default());
        rows.add_note(&standing_line(standing, now));
    }
    rows.lines(&[1, 2, 3], "no pending tasks")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn the_queue_counts_tasks_that_wait_for_a_lost_agent() {
        let app = typed!({"app": {"id": "/db"}, "count": 1, "unreachable": 6, "reason": "it is lost"});
        let lines = queue_lines(&[app], &BTreeMap::new(), Timestamp::default()).join("\n");
        assert!(lines.contains("/db") && lines.contains('7') && lines.contains("it is lost"), "{lines}");
    }

    #[test]
    fn the_queue_lists_apps_and_runs_by_their_positions() {
        let apps = [
            typed!({"app": {"id": "/huge"}, "count": 1, "reason": "it never fits"}),
            typed!({"app": {"id": "/web"}, "count": 1, "reason": "full", "standing": {"position": 2}}),
        ];
        let run = typed!({"reason": "full", "standing": {"position": 1, "since": "2019-12-31T23:59:20.000Z",
            "estimatedStart": "2020-01-01T00:05:00.000Z"}});
        let lines =
            queue_lines(&apps, &[("fix/1".to_owned(), run)].into(), "2020-01-01T00:00:00Z".parse().unwrap());
        let names: Vec<&str> = lines
            .iter()
            .filter_map(|line| line.split(' ').next())
            .filter(|name| name.contains('/'))
            .collect();
        assert_eq!(names, ["fix/1", "/web", "/huge"]);
        assert!(lines[1].contains("40s"), "{lines:?}");
        assert!(lines[3].contains("position 1") && lines[3].ends_with("estimated start in 5m"), "{lines:?}");
    }

    #[test]
    fn an_app_in_back_off_says_when_its_next_task_starts() {
        let at = |second: u32| format!("2020-01-01T00:00:{second}.000Z");
        let wait = typed!({"app": "/crash", "cause": "launchDelay", "reason": "exit 3", "since": at(10),
            "until": at(50), "count": 2});
        let expected = "exit 3 (next try in 31s, 2 tasks; now: `clusterctl queue retry /crash`)";
        assert_eq!(wait_line(&wait, at(19).parse().unwrap()), expected);
    }
}
