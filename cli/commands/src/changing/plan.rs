//! Shows what a change would do, and sends changes of many apps. The masters say first which apps such a change
//! concerns, so that the change can be shown, and followed when it is made.

use std::process::ExitCode;

use api::{AppPlan, DeploymentResult, GroupPlan, JobPlan, PlannedEviction, RemovedApp};
use client::{MasterClient, Method, StatusCode};
use serde_json::Value;
use spec::explain::field_change::FieldChange;

use super::locks::change;
use crate::args::{GREEN, Output, RED, YELLOW};
use crate::connection::has_status;
use crate::lookups::apps::{require_wipe, wipe_parameter};
use crate::lookups::ids::short_task;
use crate::output::listing::Listing;
use crate::output::table::paint;
use crate::output::terminal;

/// What a change would do. The answers to plans and to dry runs have some of these parts each.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub struct ShownPlan {
    apps: Vec<AppPlan>,
    removed: Vec<RemovedApp>,
    groups: Vec<GroupPlan>,
    /// The plans of jobs, which are asked for one by one.
    pub jobs: Vec<JobPlan>,
}

/// A PUT request that changes any number of apps, and the answer to its dry run.
pub(crate) struct PlannedChange<'a> {
    master: &'a MasterClient,
    /// The path, with a query.
    path: String,
    document: &'a Value,
    /// What the masters would do.
    pub plan: ShownPlan,
}

impl<'a> PlannedChange<'a> {
    /// Asks the masters what the request would do. `path` has the parameter `force`.
    pub async fn ask(master: &'a MasterClient, path: String, document: &'a Value) -> anyhow::Result<Self> {
        let mut dry_run = format!("{path}&dryRun=true");
        let plan = change(master, Method::PUT, &mut dry_run, Some(document)).await?;
        Ok(Self { master, path, document, plan })
    }

    /// Sends the request, and returns the answer. Another deployment than at the dry run may hold the apps now.
    pub async fn send(&self) -> anyhow::Result<DeploymentResult> {
        change(self.master, Method::PUT, &mut self.path.clone(), Some(self.document)).await
    }

    /// Returns the ids of the apps that the masters say it concerns. Those that it leaves as they are have to run too.
    pub fn apps(&self) -> Vec<String> {
        self.plan.apps.iter().map(|app| app.app.clone()).collect()
    }

    /// Whether an app is new or changes, or gets tasks.
    pub fn changes_apps(&self) -> bool {
        self.plan.apps.iter().any(|app| app.created || !app.changes.is_empty() || app.started > 0)
    }

    /// Whether groups are created, changed or removed, apart from those that come with their first app.
    pub fn changes_groups(&self) -> bool {
        !self.plan.groups.is_empty()
    }

    /// Refuses a change that deletes the data of removed apps, unless `wipe` is set. Then the request asks for the deletion.
    pub fn check_data(&mut self, wipe: bool) -> anyhow::Result<()> {
        self.path.push_str(wipe_parameter(wipe));
        let with_data = self.plan.removed.iter().filter(|app| app.deletes_data).map(|app| app.app.clone());
        require_wipe(&with_data.collect::<Vec<_>>(), wipe)
    }

    /// Returns the ids of the apps that are removed.
    pub(crate) fn removed_apps(&self) -> Vec<String> {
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
    Listing::of(output, plan, |plan| lines(&plan))?.print()?;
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
    Ok(match change(master, method.clone(), &mut path, Some(document)).await {
        Err(error) if has_status(&error, StatusCode::CONFLICT) && path.contains("force=false") => {
            let forced = path.replace("force=false", "force=true");
            let plan = master.call(method, &forced, Some(document)).await?;
            terminal::print_error(&format!("{error}. With --force:"));
            plan
        }
        answer => answer?,
    })
}

/// Asks for a plan. If protection refuses it and `only_plans`, this says so, and returns what `--override-protection` would do.
pub(crate) async fn despite_protection(
    master: &MasterClient,
    only_plans: bool,
    ask: impl AsyncFn() -> anyhow::Result<Value>,
) -> anyhow::Result<Value> {
    match ask().await {
        Err(error) if only_plans && has_status(&error, StatusCode::CONFLICT) => {
            master.override_protection();
            ask().await.inspect(|_| terminal::print_error(&format!("{error}:")))
        }
        planned => planned,
    }
}

/// Returns the ending of a noun after a number.
fn plural(count: u64) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// Says what becomes of an app or a job.
fn outcome(is_created: bool, changes: &[FieldChange]) -> &'static str {
    match changes {
        _ if is_created => "is new",
        [] => "stays as it is",
        _ => "changes",
    }
}

/// Formats what a change would do: for each app the changed fields, the replaced tasks, and whether the new ones fit.
pub fn lines(plan: &ShownPlan) -> Vec<String> {
    let mut lines = Vec::new();
    for app in &plan.apps {
        let AppPlan { started, replaced, without_room, .. } = *app;
        lines.push(format!("{} {}", app.app, outcome(app.created, &app.changes)));
        lines.extend(change_lines(&app.changes));
        if replaced > 0 {
            let names: Vec<String> = app.replaced_tasks.iter().map(|task| short_task(task)).collect();
            let more = if names.len() < replaced { ", ..." } else { "" };
            let (names, s) = (names.join(", "), plural(replaced as u64));
            lines.push(format!("  {replaced} task{s} to replace: {names}{more}"));
        }
        let is_news = app.created || !app.changes.is_empty() || replaced > 0 || app.no_room.is_some();
        if started > 0 && is_news {
            let room = match &app.no_room {
                None => paint(GREEN, " can be placed"),

                Some(reason) if (1..started).contains(&without_room) => {
                    paint(RED, &format!(", {without_room} cannot be placed: {reason}"))
                }
                Some(reason) => paint(RED, &format!(" cannot be placed: {reason}")),
            };
            lines.push(format!("  {started} new task{}{room}", plural(started.into())));
        }
        lines.extend(app.evictions.iter().map(eviction_line));
    }
    lines.extend(removal_lines(plan));
    for GroupPlan { group: id, created, removed, changes } in &plan.groups {
        lines.push(match (created, removed) {
            (true, _) => format!("the group {id} is new"),
            (_, true) => format!("the group {id} {}", paint(RED, "is removed")),
            _ => format!("the group {id} changes"),
        });
        lines.extend(change_lines(changes));
    }
    for JobPlan { job, created, changes } in &plan.jobs {
        lines.push(format!("the job {job} {}", outcome(*created, changes)));
        lines.extend(change_lines(changes));
    }
    lines
}

/// Says which tasks of another app or run would be evicted, and why.
fn eviction_line(eviction: &PlannedEviction) -> String {
    let PlannedEviction { name, tasks, cause } = eviction;
    let why = if cause == "guarantee" {
        "to take back the group's guarantee"
    } else {
        "which has a lower priority"
    };
    let name = name.as_deref().unwrap_or("another group");
    format!("  {} {tasks} task{} of {name}, {why}", paint(YELLOW, "evicts"), plural(*tasks))
}

/// Formats the changed fields of an app, a group or a job.
fn change_lines(changes: &[FieldChange]) -> impl Iterator<Item = String> {
    let value = |value: &Option<Value>| value.as_ref().map_or_else(|| "(none)".to_owned(), Value::to_string);
    changes.iter().map(FieldChange::masked).map(move |one| {
        let line = format!("  {}: {} -> {}", one.field, value(&one.before), value(&one.after));
        if one.field.starts_with("env") { line } else { with_short_hashes(&line) }
    })
}

/// Shortens the hashes of images and files as Docker does.
fn with_short_hashes(text: &str) -> String {
    let mut short = String::new();
    for part in text.split_inclusive(|c: char| !c.is_ascii_hexdigit()) {
        let digits = part.trim_end_matches(|c: char| !c.is_ascii_hexdigit());
        short += if digits.len() == 64 { &digits[..12] } else { digits };
        short += &part[digits.len()..];
    }
    short
}

/// Returns the ids of the apps and groups that a change would remove.
pub fn removed(plan: &ShownPlan) -> Vec<String> {
    let groups = plan.groups.iter().filter(|group| group.removed).map(|group| group.group.clone());
    removed_apps(plan).chain(groups).collect()
}

/// Returns the ids of the apps that a plan removes.
pub(crate) fn removed_apps(plan: &ShownPlan) -> impl Iterator<Item = String> {
    plan.removed.iter().map(|app| app.app.clone())
}

/// Formats which apps a change would remove.
pub(crate) fn removal_lines(plan: &ShownPlan) -> Vec<String> {
    let line = |RemovedApp { app, tasks, deletes_data }: &RemovedApp| {
        let data = if *deletes_data { " and its data" } else { "" };
        format!("{app} {}, with {tasks} task{}{data}", paint(RED, "is removed"), plural((*tasks).into()))
    };
    plan.removed.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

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
        let plan = typed!({"apps": [changed, same], "removed": [removed], "groups": [group, gone],
            "jobs": [job]});
        let expected = "/a changes\n  env.A: \"1\" -> (none)\n  1 task to replace: t1\n  \
            2 new tasks cannot be placed: not enough cpus\n/b stays as it is\n/c is removed, with 3 tasks and its data\n\
            the group /g changes\n  dependencies: [] -> [\"/c\"]\nthe group /h is removed\n\
            the job report is new";
        assert_eq!(anstream::adapter::strip_str(&lines(&plan).join("\n")).to_string(), expected);
    }

    #[test]
    fn only_whole_hashes_are_shortened() {
        let (hash, other) = ("ab".repeat(32), "c".repeat(63));
        let short = with_short_hashes(&format!("\"sha256:{hash}\" -> é {other} {hash}"));
        assert_eq!(short, format!("\"sha256:abababababab\" -> é {other} abababababab"));
    }

    #[test]
    fn a_plan_says_how_many_new_tasks_find_no_room() {
        let app = serde_json::json!({"app": "/a", "created": true, "started": 2, "withoutRoom": 1, "noRoom": "port 80"});
        let lines = lines(&typed!({"apps": [app]})).join("\n");
        let plain = anstream::adapter::strip_str(&lines).to_string();
        assert_eq!(plain, "/a is new\n  2 new tasks, 1 cannot be placed: port 80");
    }
}
