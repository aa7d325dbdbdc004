//! Adds to an outcome why its apps do not run: what they wait for, and their last failures.

use api::{AppOutcome, AppProgress, AppReasons, FailureInfo, OutcomeInfo, OutcomePhase, WaitInfo, WaitKind};
use base::time::Timestamp;
use diagnosis::problems::stale_traffic;
use diagnosis::reasons::with_override;
use diagnosis::waits::deployment_waits;
use state::{AppEntry, State};

use crate::json::app_status::{failure_info, task_warnings, waits_of_app};
use crate::json::deployment::wait_info;
use crate::json::measured_agents::MeasuredAgents;

/// Number of apps that are explained. A change may have thousands that wait for the same.
const APPS_EXPLAINED_MAX: usize = 10;
/// Size up to which the text of a failure is repeated, for example in the line of its task.
const REPEATED_BYTES_MAX: usize = 60;

/// Fills in the `reasons` and `warnings` of an outcome, but for the output of tasks.
pub fn explain(state: &State, outcome: &mut OutcomeInfo, measured: &MeasuredAgents, now: Timestamp) {
    if outcome.phase() == OutcomePhase::Succeeded {
        let changed = outcome.apps.iter().filter_map(|app| state.app_by_path(&app.id));
        for entry in changed.filter(|entry| entry.app.version == outcome.version).take(APPS_EXPLAINED_MAX) {
            // An app on every agent may still wait for room on some.
            let waits = waits_of_app(state, entry, measured, now).into_iter();
            let unplaced =
                waits.filter(|wait| wait.cause() == WaitKind::Placement).map(|wait| wait.reason_and_advice());
            let warnings = unplaced.chain(task_warnings(state, entry, measured));
            outcome.warnings.extend(warnings.map(|warning| format!("{}: {warning}", entry.app.id)));
        }
        outcome.warnings.extend(outdated_ingresses(state, outcome, measured));
        return;
    }
    if outcome.phase() == OutcomePhase::Paused {
        return;
    }

    let mut reasons = Vec::new();
    let mut warnings = Vec::new();
    for app in to_explain(outcome) {
        let found = match state.app_by_path(&app.id) {
            Some(entry) => {
                let of_tasks = task_warnings(state, entry, measured).into_iter();
                warnings.extend(of_tasks.map(|warning| format!("{}: {warning}", app.id)));
                of_app(state, entry, outcome, measured, now)
            }
            None => of_removal(state, &app.id, measured, now),
        };
        if found.failure.is_some() || !found.waits.is_empty() {
            reasons.push(found);
        }
        if reasons.len() == APPS_EXPLAINED_MAX {
            break;
        }
    }
    warnings.truncate(APPS_EXPLAINED_MAX);
    outcome.reasons = reasons;
    outcome.warnings = warnings;
}

/// Names the ingresses that have not got the new tasks of a change.
fn outdated_ingresses(state: &State, outcome: &OutcomeInfo, measured: &MeasuredAgents) -> Vec<String> {
    let mut changed = outcome.apps.iter().filter_map(|app| state.app_by_path(&app.id));
    if !changed.any(|entry| state.public_routes(&entry.app.id).next().is_some()) {
        return Vec::new();
    }
    let ingresses = state.agents.values().filter(|agent| agent.info.outside.ingress.is_some());
    let warnings = ingresses.filter_map(|agent| {
        let traffic = stale_traffic(state, &measured.conditions, agent)?;
        Some(format!("agent {} does not respond. If the machine still runs, {traffic}", agent.info.hostname))
    });
    warnings.take(APPS_EXPLAINED_MAX).collect()
}

/// Returns the app that is to blame, and then the others that are not done. The services of a project mostly wait for that one, or
/// for those that have containers.
fn to_explain(outcome: &OutcomeInfo) -> Vec<&AppOutcome> {
    use AppProgress::{Failed, Restarting, Starting, Stopping, Unreachable, Waiting};
    let mut explained = Vec::new();
    for states in [&[Failed][..], &[Restarting, Starting, Stopping, Unreachable], &[Waiting]] {
        explained.extend(outcome.apps.iter().filter(|app| states.contains(&app.state())));
        if outcome.project.is_some() && !explained.is_empty() {
            break;
        }
    }
    explained
}

fn of_app(
    state: &State,
    entry: &AppEntry,
    outcome: &OutcomeInfo,
    measured: &MeasuredAgents,
    now: Timestamp,
) -> AppReasons {
    let id = entry.app.id.as_str();
    let version = entry.app.version;
    // What an app waits for after a rollback says nothing about the change.
    let waits =
        if version <= outcome.version { waits_of_app(state, entry, measured, now) } else { Vec::new() };
    let mut failures = entry.failures_of_tasks();
    let failure = failures
        .find(|it| it.version == outcome.version || version <= outcome.version && it.version == version);
    let failure = failure.map(|failure| failure_info(failure));

    let mut lines = reason_lines(id, &waits, failure.as_ref(), &outcome.message);
    let command = format!("clusterctl rollback {id}");
    let can_go_back = outcome.project.is_none()
        && failure.as_ref().is_some_and(|failure| failure.version == version)
        && state.deployment_of(&entry.app.id).is_none()
        && state.rollback_target(entry, now).is_some();
    if can_go_back && !lines.iter().chain([&outcome.message]).any(|line| line.contains(&command)) {
        lines.push(with_override(
            state,
            id,
            format!("to roll back to the last version that worked: {command}"),
        ));
    }
    AppReasons { app: id.to_owned(), lines, waits, failure, log: Vec::new() }
}

/// A removed app has no status, so this is what its deployment waits for.
fn of_removal(state: &State, id: &str, measured: &MeasuredAgents, now: Timestamp) -> AppReasons {
    let deployment = base::ids::AppId::parse(id).ok().and_then(|app| state.deployment_of(&app));
    let waits =
        deployment.into_iter().flat_map(|it| deployment_waits(state, it, &measured.queue_reports, now));
    let waits = waits
        .filter(|wait| wait.app.as_str() == id)
        .map(|wait| wait.with_agent(state, &measured.conditions, now));
    let waits = Vec::from_iter(waits.map(|wait| wait_info(state, wait, &measured.standings)));

    let line = |wait: &WaitInfo| {
        format!("{id} has been waiting for {} s: {}", now.millis_since(wait.since) / 1000, wait.reason)
    };
    AppReasons { app: id.to_owned(), lines: waits.iter().map(line).collect(), waits, ..AppReasons::default() }
}

/// Describes what an app waits for and its last failure. The text of the failure is there once, beside the failed
/// task. If `told` has it, the task is left out.
fn reason_lines(id: &str, waits: &[WaitInfo], failure: Option<&FailureInfo>, told: &str) -> Vec<String> {
    let cause = failure.map_or_else(String::new, |failure| format!(": {}", failure.reason));
    let told_or_below = format!("{told}\n{cause}");
    let wait_line = |wait: &WaitInfo| {
        let reason = &wait.reason;
        let rest = wait.reason_and_advice().split_off(reason.len());
        let reason = reason.strip_suffix(&cause).unwrap_or(reason);
        format!("{id} waiting: {}{rest}", without_told(reason, &told_or_below))
    };
    // The result says why the release has stopped. Its other tasks are no cause.
    let is_stop_told =
        waits.iter().any(|wait| wait.cause() == WaitKind::Failure && told.contains(&wait.reason));
    // That a failed task is being ended is no cause, unless an agent says what keeps it from that.
    let is_cause =
        |wait: &&WaitInfo| failure.is_none() || wait.cause() != WaitKind::End || wait.agent_problem.is_some();
    let causes = if is_stop_told { Vec::new() } else { Vec::from_iter(waits.iter().filter(is_cause)) };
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

    macro_rules! typed {
        ($($json:tt)+) => { serde_json::from_value(serde_json::json!($($json)+)).unwrap() };
    }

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
}
