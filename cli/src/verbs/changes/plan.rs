//! Shows what a change would do, and sends changes of many apps. The masters say first which apps such a change
//! concerns, so that the change can be shown, and followed when it is made.

use std::process::ExitCode;

use reqwest::{Method, StatusCode};
use serde_json::Value;

use crate::args::{GREEN, Output, RED};
use crate::connection::http::{ErrorResponse, MasterClient};
use crate::output::table::{paint, text};
use crate::output::terminal;
use crate::verbs::apps::require_wipe;
use crate::verbs::ids::short_task;
use crate::verbs::listing::Listing;

/// A PUT request that changes any number of apps, and the answer to its dry run.
pub struct PlannedChange<'a> {
    master: &'a MasterClient,
    /// The path, with a query.
    path: String,
    document: &'a Value,
    /// What the masters would do.
    pub plan: Value,
}

impl<'a> PlannedChange<'a> {
    /// Asks the masters what the request would do. `path` has the parameter `force`.
    pub async fn ask(master: &'a MasterClient, path: String, document: &'a Value) -> anyhow::Result<Self> {
        let mut dry_run = format!("{path}&dryRun=true");
        let plan = master.change(Method::PUT, &mut dry_run, Some(document)).await?;
        Ok(Self { master, path, document, plan })
    }

    /// Sends the request, and returns the answer. Another deployment than at the dry run may hold the apps now.
    pub async fn send(&self) -> anyhow::Result<Value> {
        self.master.change(Method::PUT, &mut self.path.clone(), Some(self.document)).await
    }

    /// Returns the ids of the apps that are new or change, or whose tasks do not all run.
    pub fn changed_apps(&self) -> Vec<String> {
        let apps = self.plan["apps"].as_array().into_iter().flatten();
        apps.filter(|app| !is_unchanged(app) || count(app, "started") > 0)
            .map(|app| text(&app["app"]))
            .collect()
    }

    /// Whether groups are created, changed or removed, apart from those that come with their first app.
    pub fn changes_groups(&self) -> bool {
        self.plan["groups"].as_array().is_some_and(|groups| !groups.is_empty())
    }

    /// Refuses a change that deletes the data of removed apps, unless `wipe` is set.
    pub fn check_data(&self, wipe: bool) -> anyhow::Result<()> {
        let removed = self.plan["removed"].as_array().into_iter().flatten();
        let with_data = removed.filter(|app| deletes_data(app)).map(|app| text(&app["app"]));
        require_wipe(&with_data.collect::<Vec<_>>(), wipe)
    }

    /// Returns the ids of the apps that are removed.
    pub fn removed_apps(&self) -> Vec<String> {
        removed_apps(&self.plan).collect()
    }
}

/// Prints what a request would do, for `--plan`.
pub async fn show(
    master: &MasterClient,
    output: Output,
    method: Method,
    path: String,
    document: &Value,
) -> anyhow::Result<ExitCode> {
    let plan = preview(master, method, path, document).await?;
    Listing::of(output, plan, lines).print()?;
    Ok(ExitCode::SUCCESS)
}

/// Returns what a request would do. If a deployment that the request may not replace locks its apps, this says so, and returns
/// what the request would do with `--force`.
pub async fn preview(
    master: &MasterClient,
    method: Method,
    mut path: String,
    document: &Value,
) -> anyhow::Result<Value> {
    Ok(match master.change(method.clone(), &mut path, Some(document)).await {
        Err(error) if is_conflict(&error) && path.contains("force=false") => {
            let forced = path.replace("force=false", "force=true");
            let plan = master.call(method, &forced, Some(document)).await?;
            terminal::print_error(&format!("{error}. With --force:"));
            plan
        }
        answer => answer?,
    })
}

fn is_conflict(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ErrorResponse>().is_some_and(|refused| refused.status == StatusCode::CONFLICT)
}

fn count(of: &Value, field: &str) -> u64 {
    of[field].as_u64().unwrap_or(0)
}

/// Returns the ending of a noun after a number.
fn plural(count: u64) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// Whether a change leaves an app or a job as it is.
pub fn is_unchanged(planned: &Value) -> bool {
    planned["created"].as_bool() != Some(true) && planned["changes"].as_array().is_none_or(Vec::is_empty)
}

/// Formats what a change would do: for each app the changed fields, the replaced tasks, and whether the new ones fit.
pub fn lines(plan: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for app in plan["apps"].as_array().into_iter().flatten() {
        let (id, started, replaced) = (text(&app["app"]), count(app, "started"), count(app, "replaced"));
        lines.push(match app["created"].as_bool() {
            Some(true) => format!("{id} is new"),
            _ if is_unchanged(app) => format!("{id} stays as it is"),
            _ => format!("{id} changes"),
        });
        lines.extend(change_lines(app));
        if replaced > 0 {
            let tasks = app["replacedTasks"].as_array().into_iter().flatten();
            let names: Vec<String> = tasks.map(|task| short_task(&text(task))).collect();
            let more = if names.len() < replaced as usize { ", ..." } else { "" };
            let (names, s) = (names.join(", "), plural(replaced));
            lines.push(format!("  {replaced} task{s} to replace: {names}{more}"));
        }
        if started > 0 {
            // Masters of earlier versions do not say how many.
            let lacking = app["withoutRoom"].as_u64().filter(|count| *count < started);
            let room = match (app["noRoom"].as_str(), lacking) {
                (None, _) => paint(GREEN, " with room"),
                (Some(reason), None) => paint(RED, &format!(" without room: {reason}")),
                (Some(reason), Some(count)) => paint(RED, &format!(", {count} without room: {reason}")),
            };
            lines.push(format!("  {started} new task{}{room}", plural(started)));
        }
    }
    lines.extend(removal_lines(plan));
    for group in plan["groups"].as_array().into_iter().flatten() {
        let id = text(&group["group"]);
        lines.push(match (group["created"].as_bool(), group["removed"].as_bool()) {
            (Some(true), _) => format!("the group {id} is new"),
            (_, Some(true)) => format!("the group {id} {}", paint(RED, "is removed")),
            _ => format!("the group {id} changes"),
        });
        lines.extend(change_lines(group));
    }
    for job in plan["jobs"].as_array().into_iter().flatten() {
        let id = text(&job["job"]);
        lines.push(match job["created"].as_bool() {
            Some(true) => format!("the job {id} is new"),
            _ if is_unchanged(job) => format!("the job {id} stays as it is"),
            _ => format!("the job {id} changes"),
        });
        lines.extend(change_lines(job));
    }
    lines
}

/// Formats the changed fields of an app, a group or a job.
fn change_lines(of: &Value) -> impl Iterator<Item = String> {
    let value = |value: &Value| if value.is_null() { "(none)".to_owned() } else { value.to_string() };
    of["changes"].as_array().into_iter().flatten().map(move |change| {
        format!("  {}: {} -> {}", text(&change["field"]), value(&change["before"]), value(&change["after"]))
    })
}

/// Returns the ids of the apps and groups that a change would remove.
pub fn removed(plan: &Value) -> Vec<String> {
    let groups = plan["groups"].as_array().into_iter().flatten();
    let groups =
        groups.filter(|group| group["removed"].as_bool() == Some(true)).map(|group| text(&group["group"]));
    removed_apps(plan).chain(groups).collect()
}

/// Returns the ids of the apps that a plan removes.
pub fn removed_apps(plan: &Value) -> impl Iterator<Item = String> {
    plan["removed"].as_array().into_iter().flatten().map(|app| text(&app["app"]))
}

fn deletes_data(removed: &Value) -> bool {
    removed["deletesData"].as_bool() == Some(true)
}

/// Formats which apps a change would remove.
pub fn removal_lines(plan: &Value) -> Vec<String> {
    let removed = plan["removed"].as_array().into_iter().flatten();
    let line = |app: &Value| {
        let data = if deletes_data(app) { " and its data" } else { "" };
        let tasks = count(app, "tasks");
        let (id, is_removed, s) = (text(&app["app"]), paint(RED, "is removed"), plural(tasks));
        format!("{id} {is_removed}, with {tasks} task{s}{data}")
    };
    removed.map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_printed_field_by_field() {
        let change = serde_json::json!({"field": "env.A", "before": "1"});
        let changed = serde_json::json!({"app": "/a", "changes": [change], "started": 2, "replaced": 1,
            "replacedTasks": ["t1"], "noRoom": "not enough cpus"});
        let same = serde_json::json!({"app": "/b", "changes": []});
        let removed = serde_json::json!({"app": "/c", "tasks": 3, "deletesData": true});
        let order = serde_json::json!({"field": "dependencies", "before": [], "after": ["/c"]});
        let group =
            serde_json::json!({"group": "/g", "created": false, "removed": false, "changes": [order]});
        let gone = serde_json::json!({"group": "/h", "created": false, "removed": true, "changes": []});
        let job = serde_json::json!({"job": "report", "created": true, "changes": []});
        let plan = serde_json::json!({"apps": [changed, same], "removed": [removed], "groups": [group, gone],
            "jobs": [job]});
        let expected = "/a changes\n  env.A: \"1\" -> (none)\n  1 task to replace: t1\n  \
            2 new tasks without room: not enough cpus\n/b stays as it is\n/c is removed, with 3 tasks and its data\n\
            the group /g changes\n  dependencies: [] -> [\"/c\"]\nthe group /h is removed\n\
            the job report is new";
        assert_eq!(anstream::adapter::strip_str(&lines(&plan).join("\n")).to_string(), expected);
    }

    #[test]
    fn a_plan_says_how_many_new_tasks_find_no_room() {
        let app = serde_json::json!({"app": "/a", "created": true, "started": 2, "withoutRoom": 1, "noRoom": "port 80"});
        let lines = lines(&serde_json::json!({"apps": [app]})).join("\n");
        let plain = anstream::adapter::strip_str(&lines).to_string();
        assert_eq!(plain, "/a is new\n  2 new tasks, 1 without room: port 80");
    }
}
