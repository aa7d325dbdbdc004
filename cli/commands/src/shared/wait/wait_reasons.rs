//! Says why the apps of a failed deployment do not run: what they wait for, and their last failures with the end of the log.

use api::{AppStatus, FailureInfo, WaitInfo, WaitKind};
use base::time::Timestamp;
use client::MasterClient;
use serde_json::{Value, json as value};

use super::progress::print_removal_waits;
use super::reason_and_advice;
use crate::args::YELLOW;
use crate::output::table::paint;
use crate::output::terminal;
use crate::shared::apps::status_path;
use crate::shared::listing::parse;
use crate::shared::logs;
use crate::shared::logs::log_tasks::LogTask;

/// Number of log lines that are shown of a failed task.
const LOG_LINES: u32 = 15;
/// Size up to which the text of a failure is repeated, for example in the line of its task.
const REPEATED_BYTES_MAX: usize = 60;

/// Prints why an app does not run: what it waits for, and its last failed task with the last lines of its log. Long texts
/// that are in `told` are not repeated. Returns the same for programs; `None` if there is no reason.
pub async fn print_reasons(master: &MasterClient, id: &str, version: Timestamp, told: &str) -> Option<Value> {
    let sent = master.get::<Value>(&status_path(id)).await;
    let Ok((app, sent)) = sent.and_then(|sent| Ok((parse::<AppStatus>(&sent)?, sent))) else {
        let waits = print_removal_waits(master, id).await;
        return (!waits.is_empty()).then(|| value!({"app": id, "waits": waits}));
    };
    let failure = app.failures.first().filter(|failure| explains(failure, &app, version));
    let (failed, waits) = (failure.map(LogTask::of_failure), &app.waits);
    let lines = reason_lines(id, waits, failure, told);
    let back = way_back(&app, &format!("{told}\n{}", lines.join("\n")));
    for line in lines.into_iter().chain(back) {
        terminal::print_error(&format!("  {line}"));
    }
    let log = match &failed {
        Some(task) => logs::last_lines(master, task, LOG_LINES).await,
        None => Vec::new(),
    };
    log.iter().for_each(|line| terminal::print_error(&format!("    {line}")));
    print_task_warnings(id, &app);
    let has_reason = failed.is_some() || !waits.is_empty();
    has_reason.then(|| value!({"app": id, "waits": sent["waits"], "failure": failure.map(|_| &sent["failures"][0]), "log": log}))
}

/// Prints the warnings for an app whose deployment has succeeded. A `perAgent` app may still wait for room on some agents.
pub fn print_warnings(id: &str, status: &AppStatus) {
    for wait in status.waits.iter().filter(|wait| wait.cause() == WaitKind::Placement) {
        terminal::print_error(&format!("{}: {id}: {}", paint(YELLOW, "warning"), reason_and_advice(wait)));
    }
    print_task_warnings(id, status);
}

/// Prints what the status of an app says that a rollback has not brought back, and whether the check of its image fails.
fn print_task_warnings(id: &str, status: &AppStatus) {
    for warning in &status.task_warnings {
        terminal::print_error(&format!("{}: {id}: {warning}", paint(YELLOW, "warning")));
    }
}

/// Names the command that takes an app back to the last version that worked, if its current one has failed, no deployment changes
/// it, and `told` does not name the command already.
fn way_back(app: &AppStatus, told: &str) -> Option<String> {
    let command = format!("clusterctl rollback {}", app.app);
    let has_failed = app.failures.first().is_some_and(|last| last.version == app.version);
    let is_useful = has_failed && app.deployment.is_none() && app.rollback.is_some();
    (is_useful && !told.contains(&command))
        .then(|| format!("to roll back to the last version that worked: {command}"))
}

/// Whether a failure is one of the app's current version or of `version`. A failure of another version does not explain what
/// these wait for.
fn explains(failure: &FailureInfo, app: &AppStatus, version: Timestamp) -> bool {
    failure.version == app.version || failure.version == version
}

/// Describes what an app waits for and its last failure. The text of the failure is there once, beside the failed
/// task. If `told` has it, the task is left out.
fn reason_lines(id: &str, waits: &[WaitInfo], failure: Option<&FailureInfo>, told: &str) -> Vec<String> {
    let cause = failure.map_or_else(String::new, |failure| format!(": {}", failure.reason));
    let told_or_below = format!("{told}\n{cause}");
    let wait_line = |wait: &WaitInfo| {
        let reason = &wait.reason;
        let rest = reason_and_advice(wait).split_off(reason.len());
        let reason = reason.strip_suffix(&cause).unwrap_or(reason);
        format!("{id} waiting: {}{rest}", without_told(reason, &told_or_below))
    };
    // The result says why the release has stopped. Its other tasks are no cause.
    let is_stop_told =
        waits.iter().any(|wait| wait.cause() == WaitKind::Failure && told.contains(&wait.reason));
    // That a failed task is being ended is no cause, unless an agent says what keeps it from that.
    let is_cause = |wait: &&WaitInfo| {
        failure.is_none() || wait.cause() != WaitKind::End || wait.obstacle_to_end().is_some()
    };
    let causes: Vec<&WaitInfo> = waits.iter().filter(|_| !is_stop_told).filter(is_cause).collect();
    // What is wrong with tasks of an older definition may be corrected, and the deployment replaces them.
    let is_current = |wait: &&WaitInfo| wait.cause() != WaitKind::OldTask;
    let has_current = failure.is_some() || causes.iter().any(is_current);
    let causes = causes.into_iter().filter(|wait| !has_current || is_current(wait));
    let mut lines: Vec<String> = causes.map(wait_line).collect();
    if let Some(failure) = failure {
        let FailureInfo { task_id: task, state, host, .. } = failure;
        let line = format!("{task} {state} on {host}{cause}");
        // Without its reason it would be a last line that says nothing.
        if without_told(&line, told) == line {
            lines.push(line);
        }
    }
    lines
}

/// Returns a text without its end, from a colon on, if that is long and `told` has it.
fn without_told<'t>(text: &'t str, told: &str) -> &'t str {
    let is_told = |at: &usize| text.len() - at > REPEATED_BYTES_MAX && told.contains(&text[*at..]);
    text.match_indices(": ").map(|(at, _)| at).find(is_told).map_or(text, |at| &text[..at])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::testing::{V1, V2, V3, typed};

    #[test]
    fn a_long_reason_is_told_once() {
        let cause = format!("cannot pull image x:1: Get https://r/v2/: {}", "no such host, ".repeat(5));
        let failure = typed!({"taskId": "t", "state": "TASK_FAILED", "host": "n1", "reason": cause});
        let reason = format!("a new task failed on n1: {cause}");
        let waits = [typed!({"cause": "failure", "reason": reason})];
        let lines = |told: &str| reason_lines("/a", &waits, Some(&failure), told);
        let (wait, task) = ("/a waiting: a new task failed on n1", "t TASK_FAILED on n1");
        assert_eq!(lines(&format!("the release is stopped: {reason}. To roll back")), [""; 0]);
        assert_eq!(lines("it is incomplete"), [wait.to_owned(), format!("{task}: {cause}")]);
        let ends = [typed!({"cause": "end", "reason": "the task is being ended"})];
        assert_eq!(reason_lines("/a", &ends, Some(&failure), ""), [format!("{task}: {cause}")]);
        assert_eq!(reason_lines("/a", &ends, None, ""), ["/a waiting: the task is being ended"]);
        // Another app of the same deployment, which has not failed itself.
        let stopped = "its deployment is stopped, since /a has failed";
        let waits = [typed!({"reason": format!("{stopped}: {cause}")})];
        let told = format!("the release of /a is stopped: a new task failed on n1: {cause}. The app goes on");
        assert_eq!(reason_lines("/b", &waits, None, &told), [format!("/b waiting: {stopped}")]);
    }

    /// Its correction may have removed them.
    #[test]
    fn causes_of_an_older_definition_are_told_only_if_there_is_no_other() {
        let wait = |cause: &str, reason: &str| typed!({"cause": cause, "reason": reason});
        let waits = [wait("health", "HTTP status 404"), wait("oldTask", "nothing listens")];
        assert_eq!(reason_lines("/a", &waits, None, ""), ["/a waiting: HTTP status 404"]);
        assert_eq!(reason_lines("/a", &waits[1..], None, ""), ["/a waiting: nothing listens"]);
    }

    #[test]
    fn a_stopped_release_whose_reason_is_told_lists_no_other_waits() {
        let failure = typed!({"taskId": "t", "state": "TASK_KILLED", "host": "n1", "reason": "exit 3"});
        let reason = "a new task failed on n1: exit 3";
        let waits = [
            typed!({"cause": "failure", "reason": reason}),
            typed!({"cause": "health", "reason": "no result yet"}),
        ];
        let told = format!("the release of /a is stopped: {reason}. The app goes on");
        assert_eq!(reason_lines("/a", &waits, Some(&failure), &told), ["t TASK_KILLED on n1: exit 3"]);
        let lines = reason_lines("/a", &waits, Some(&failure), "not complete");
        assert_eq!((lines.len(), lines.concat().matches("exit 3").count()), (3, 1));
    }

    #[test]
    fn an_app_whose_current_version_has_failed_names_the_way_back_once() {
        let app = |failed: &str, deployment: Value, rollback: Value| {
            typed!({"app": "/a", "version": V2, "failures": [{"version": failed}], "deployment": deployment,
                "rollback": rollback})
        };
        let command = "clusterctl rollback /a";
        let told = way_back(&app(V2, Value::Null, value!(V1)), "").expect("it can roll back");
        assert!(told.ends_with(command), "{told}");
        assert_eq!(way_back(&app(V2, Value::Null, value!(V1)), command), None, "it is told already");
        assert_eq!(way_back(&app(V1, Value::Null, value!(V1)), ""), None, "it has gone back");
        assert_eq!(way_back(&app(V2, value!({"id": "d"}), value!(V1)), ""), None, "it can be cancelled");
        assert_eq!(way_back(&app(V2, Value::Null, Value::Null), ""), None, "no version has worked");
    }

    #[test]
    fn a_failure_of_another_version_does_not_explain_a_change() {
        let (failure, app) = (typed!({"version": V2}), |version: &str| typed!({ "version": version }));
        assert!(explains(&failure, &app(V2), Timestamp::default()));
        assert!(explains(&failure, &app(V3), V2.parse().unwrap()), "the app has gone back from it");
        assert!(!explains(&failure, &app(V3), Timestamp::default()));
    }
}
