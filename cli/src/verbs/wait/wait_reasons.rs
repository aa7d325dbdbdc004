//! Says why the apps of a failed deployment do not run: what they wait for, and their last failures with the end of the log.

use serde_json::{Value, json as value};

use super::progress::print_removal_waits;
use super::reason_and_advice;
use crate::args::YELLOW;
use crate::connection::http::MasterClient;
use crate::output::table::{paint, text};
use crate::output::terminal;
use crate::verbs::apps::status::status_path;
use crate::verbs::logs;
use crate::verbs::logs::log_tasks::LogTask;

/// Number of log lines that are shown of a failed task.
const LOG_LINES: u32 = 15;
/// Size up to which the text of a failure is repeated, for example in the line of its task.
const REPEATED_BYTES_MAX: usize = 60;

/// Prints why an app does not run: what it waits for, and its last failed task with the last lines of its log. Long texts
/// that are in `told` are not repeated. Returns the same for programs; `None` if there is no reason.
pub async fn print_reasons(
    master: &MasterClient,
    id: &str,
    version: Option<&str>,
    told: &str,
) -> Option<Value> {
    let Ok(app) = master.get(&status_path(id)).await else {
        let waits = print_removal_waits(master, id).await;
        return (!waits.is_empty()).then(|| value!({"app": id, "waits": waits}));
    };
    let failure = Some(&app["failures"][0]).filter(|failure| explains(failure, &app, version));
    let failed = failure.and_then(LogTask::of_failure);
    let failure = failure.filter(|_| failed.is_some());
    let waits = app["waits"].as_array().map_or(&[][..], Vec::as_slice);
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
    has_reason.then(|| value!({"app": id, "waits": waits, "failure": failure, "log": log}))
}

/// Prints what the status of an app says that a rollback has not brought back, and whether the check of its image fails.
pub fn print_task_warnings(id: &str, status: &Value) {
    for warning in status["taskWarnings"].as_array().into_iter().flatten() {
        terminal::print_error(&format!("{}: {id}: {}", paint(YELLOW, "warning"), text(warning)));
    }
}

/// Names the command that takes an app back to the last version that worked, if its current one has failed, no deployment changes
/// it, and `told` does not name the command already.
fn way_back(app: &Value, told: &str) -> Option<String> {
    let command = format!("clusterctl rollback {}", text(&app["app"]));
    let has_failed = app["failures"][0]["version"] == app["version"];
    let is_useful = has_failed && app["deployment"].is_null() && app["rollback"].is_string();
    (is_useful && !told.contains(&command))
        .then(|| format!("to go back to the last version that worked: {command}"))
}

/// Whether a failure is one of the app's current version or of `version`. A failure of another version does not explain what
/// these wait for.
fn explains(failure: &Value, app: &Value, version: Option<&str>) -> bool {
    failure["version"] == app["version"] || failure["version"].as_str() == version
}

/// Describes what an app waits for and its last failure. A long text of the failure is there once, beside the failed
/// task. If `told` has it, the task is left out.
fn reason_lines(id: &str, waits: &[Value], failure: Option<&Value>, told: &str) -> Vec<String> {
    let cause = failure.map_or_else(String::new, |failure| format!(": {}", text(&failure["reason"])));
    let told_or_below = format!("{told}\n{cause}");
    let wait_line = |wait: &Value| {
        let reason = text(&wait["reason"]);
        let rest = reason_and_advice(wait).split_off(reason.len());
        format!("{id} waits: {}{rest}", without_told(&reason, &told_or_below))
    };
    // The result says why the release has stopped. Its other tasks are no cause.
    let is_stop_told =
        waits.iter().any(|wait| wait["cause"] == "failure" && told.contains(&text(&wait["reason"])));
    // That a failed task is being ended is no cause, unless an agent says what keeps it from that.
    let is_cause =
        |wait: &&Value| failure.is_none() || wait["cause"] != "end" || text(&wait["reason"]).contains("; ");
    let causes: Vec<&Value> = waits.iter().filter(|_| !is_stop_told).filter(is_cause).collect();
    // What is wrong with tasks of an older definition may be corrected, and the deployment replaces them.
    let is_current = |wait: &&Value| wait["cause"] != "oldTask";
    let has_current = failure.is_some() || causes.iter().any(is_current);
    let causes = causes.into_iter().filter(|wait| !has_current || is_current(wait));
    let mut lines: Vec<String> = causes.map(wait_line).collect();
    if let Some(failure) = failure {
        let [task, state, host] = ["taskId", "state", "host"].map(|field| text(&failure[field]));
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

    #[test]
    fn a_long_reason_is_told_once() {
        let cause = format!("cannot pull image x:1: Get https://r/v2/: {}", "no such host, ".repeat(5));
        let failure = value!({"taskId": "t", "state": "TASK_FAILED", "host": "n1", "reason": cause});
        let reason = format!("a new task failed on n1: {cause}");
        let waits = [value!({"cause": "failure", "reason": reason})];
        let lines = |told: &str| reason_lines("/a", &waits, Some(&failure), told);
        let (wait, task) = ("/a waits: a new task failed on n1", "t TASK_FAILED on n1");
        assert_eq!(lines(&format!("the release is stopped: {reason}. To go back")), [""; 0]);
        assert_eq!(lines("it is incomplete"), [wait.to_owned(), format!("{task}: {cause}")]);
        let ends = [value!({"cause": "end", "reason": "the task is being ended"})];
        assert_eq!(reason_lines("/a", &ends, Some(&failure), ""), [format!("{task}: {cause}")]);
        assert_eq!(reason_lines("/a", &ends, None, ""), ["/a waits: the task is being ended"]);
        // Another app of the same deployment, which has not failed itself.
        let stopped = "its deployment is stopped, since /a has failed";
        let waits = [value!({"reason": format!("{stopped}: {cause}")})];
        let told = format!("the release of /a is stopped: a new task failed on n1: {cause}. The app goes on");
        assert_eq!(reason_lines("/b", &waits, None, &told), [format!("/b waits: {stopped}")]);
    }

    /// Its correction may have removed them.
    #[test]
    fn causes_of_an_older_definition_are_told_only_if_there_is_no_other() {
        let wait = |cause: &str, reason: &str| value!({"cause": cause, "reason": reason});
        let waits = [wait("health", "HTTP status 404"), wait("oldTask", "nothing listens")];
        assert_eq!(reason_lines("/a", &waits, None, ""), ["/a waits: HTTP status 404"]);
        assert_eq!(reason_lines("/a", &waits[1..], None, ""), ["/a waits: nothing listens"]);
    }

    #[test]
    fn a_stopped_release_whose_reason_is_told_lists_no_other_waits() {
        let failure = value!({"taskId": "t", "state": "TASK_KILLED", "host": "n1", "reason": "exit 3"});
        let reason = "a new task failed on n1: exit 3";
        let waits = [
            value!({"cause": "failure", "reason": reason}),
            value!({"cause": "health", "reason": "no result yet"}),
        ];
        let told = format!("the release of /a is stopped: {reason}. The app goes on");
        assert_eq!(reason_lines("/a", &waits, Some(&failure), &told), ["t TASK_KILLED on n1: exit 3"]);
        assert_eq!(reason_lines("/a", &waits, Some(&failure), "not complete").len(), 3);
    }

    #[test]
    fn an_app_whose_current_version_has_failed_names_the_way_back_once() {
        let app = |failed: &str, deployment: Value, rollback: Value| {
            value!({"app": "/a", "version": "v2", "failures": [{"version": failed}], "deployment": deployment,
                "rollback": rollback})
        };
        let command = "clusterctl rollback /a";
        let told = way_back(&app("v2", Value::Null, value!("v1")), "").expect("it can go back");
        assert!(told.ends_with(command), "{told}");
        assert_eq!(way_back(&app("v2", Value::Null, value!("v1")), command), None, "it is told already");
        assert_eq!(way_back(&app("v1", Value::Null, value!("v1")), ""), None, "it has gone back");
        assert_eq!(way_back(&app("v2", value!({"id": "d"}), value!("v1")), ""), None, "it can be cancelled");
        assert_eq!(way_back(&app("v2", Value::Null, Value::Null), ""), None, "no version has worked");
    }

    #[test]
    fn a_failure_of_another_version_does_not_explain_a_change() {
        let (failure, app) = (value!({"version": "2"}), |version: &str| value!({ "version": version }));
        assert!(explains(&failure, &app("2"), None));
        assert!(explains(&failure, &app("3"), Some("2")), "the app has gone back from it");
        assert!(!explains(&failure, &app("3"), None));
    }
}
