//! Applies check results to the report of a task, and decides which changes are reported. Pure.
//!
//! Rules of marathon.md section 5.4: failures are not counted until a probe has succeeded or the grace period
//! since the start of the task is over. A task is alive if the last success is later than the last failure.
//! Reported are changes of `alive`, every counted failure, and every new cause of an uncounted one, so that
//! users see at once why a task is not healthy yet. Other results are reported every `REPORT_MILLIS`, since
//! each report is written to the log of the masters. For the same reason results of several checks share reports
//! ([`pause_millis`]), unless they change the [`verdict`].

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use base::time::Timestamp;
use spec::app::{App, HealthCheck, PrimaryCheck, ReadinessCheck};
use spec::wire::{HealthReport, ReadinessReport, TaskReport};

use super::{ProbeResponse, ProbeResult};

/// Longest failure cause that is kept, in characters.
pub(super) const CAUSE_CHARS_MAX: usize = 256;
/// Longest body of a readiness response that is kept, in characters: it is part of every report of the task.
const BODY_CHARS_MAX: usize = 2048;

/// Longest time that results of checks stay unreported, if the task has none to report at once.
pub(crate) const REPORT_MILLIS: u64 = 10 * 60 * 1000;

/// Returns the shortest time between two reports of a task that do not change its [`verdict`]. Each report has the results of all
/// checks, so the time grows with their number.
pub fn pause_millis(app: &App) -> u64 {
    1000 * (app.health_checks.len() as u64).saturating_sub(1)
}

/// Returns what the masters act on: whether a health check fails, whether one has failed so often that the task ends, whether all
/// of them pass, and whether the task is ready.
pub fn verdict(report: &TaskReport, app: &App) -> [bool; 4] {
    let ends_task = |result: &HealthReport| {
        let check = app.health_checks.get(result.check as usize);
        check.is_some_and(|check| check.ends_task_after(result.consecutive_failures))
    };
    let passed = report.health.iter().filter(|result| result.alive).count();
    [
        report.health.iter().any(|result| !result.alive && result.consecutive_failures > 0),
        report.health.iter().any(ends_task),
        passed >= app.health_checks.len(),
        report.readiness.iter().any(|result| result.ready && result.name != PrimaryCheck::RESULT),
    ]
}

/// Applies one result of a health check. `report` is `None` before the first result. Returns whether the
/// change has to be reported.
pub(crate) fn note_health(
    report: &mut Option<HealthReport>,
    index: u32,
    check: &HealthCheck,
    running_since: Timestamp,
    result: &ProbeResult,
    now: Timestamp,
) -> bool {
    match result {
        ProbeResult::Ignored | ProbeResult::NotRun(_) => false,
        ProbeResult::Passed(_) => note_success(report.get_or_insert_with(|| new_health_report(index)), now),
        ProbeResult::Failed(cause, _) => {
            let succeeded = report.as_ref().is_some_and(|report| report.first_success.is_some());
            let grace_millis = u64::from(check.grace_period_seconds) * 1000;
            let is_counted = succeeded || now.millis_since(running_since) >= grace_millis;
            note_failure(report.get_or_insert_with(|| new_health_report(index)), cause, is_counted, now)
        }
    }
}

fn new_health_report(check: u32) -> HealthReport {
    HealthReport {
        check,
        alive: false,
        consecutive_failures: 0,
        first_success: None,
        last_success: None,
        last_failure: None,
        last_failure_cause: None,
    }
}

fn note_success(report: &mut HealthReport, now: Timestamp) -> bool {
    let changed = !report.alive;
    report.alive = true;
    report.consecutive_failures = 0;
    report.first_success.get_or_insert(now);
    report.last_success = Some(now);
    changed
}

fn note_failure(report: &mut HealthReport, cause: &str, is_counted: bool, now: Timestamp) -> bool {
    let cause: String = cause.chars().take(CAUSE_CHARS_MAX).collect();
    let is_new = report.last_failure_cause.as_deref().map(without_numbers) != Some(without_numbers(&cause));
    report.alive = false;
    report.consecutive_failures = report.consecutive_failures.saturating_add(u32::from(is_counted));
    report.last_failure = Some(now);
    report.last_failure_cause = Some(cause);
    is_counted || is_new
}

/// Returns a cause without the numbers after its first colon. There it has what a command has written, such as the time, which
/// differs with each failure.
fn without_numbers(cause: &str) -> (&str, String) {
    let (kind, detail) = cause.split_once(": ").unwrap_or((cause, ""));
    (kind, detail.chars().filter(|c| !c.is_ascii_digit()).collect())
}

/// Applies one result of a readiness check; returns whether the change has to be reported. After the first
/// success the check stays ready.
pub(crate) fn note_readiness(
    report: &mut Option<ReadinessReport>,
    check: &ReadinessCheck,
    result: &ProbeResult,
) -> bool {
    if report.as_ref().is_some_and(|report| report.ready) {
        return false;
    }
    let (ready, response) = match result {
        ProbeResult::Ignored | ProbeResult::NotRun(_) => return false,
        ProbeResult::Passed(response) => (true, response),
        ProbeResult::Failed(_, response) => (false, response),
    };
    let last_response = response.as_ref().filter(|_| check.preserve_last_response).map(truncate_response);
    let next = ReadinessReport { name: check.name.clone(), ready, last_response };
    let changed = report.as_ref() != Some(&next);
    *report = Some(next);
    changed
}

fn truncate_response(response: &ProbeResponse) -> (u16, String, String) {
    let content_type = response.content_type.chars().take(CAUSE_CHARS_MAX).collect();
    (response.status, content_type, response.body.chars().take(BODY_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn health(grace_seconds: u32) -> HealthCheck {
        serde_json::from_value(
            json!({"protocol": "HTTP", "delaySeconds": 15, "gracePeriodSeconds": grace_seconds,
            "intervalSeconds": 60, "ipProtocol": "IPv4", "maxConsecutiveFailures": 3, "timeoutSeconds": 20}),
        )
        .unwrap()
    }

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1000)
    }

    fn failed() -> ProbeResult {
        ProbeResult::Failed("connection refused".to_owned(), None)
    }

    /// Second, result, whether it is reported, alive, consecutive failures; the task has been running since
    /// second 100.
    type ResultCase = (u64, ProbeResult, bool, Option<bool>, u32);

    fn play(grace_seconds: u32, steps: Vec<ResultCase>) {
        let (check, mut report) = (health(grace_seconds), None);
        for (second, result, reported, alive, failures) in steps {
            let noted = note_health(&mut report, 0, &check, at(100), &result, at(second));
            assert_eq!(noted, reported, "at {second}");
            assert_eq!(report.as_ref().map(|report| report.alive), alive, "at {second}");
            assert_eq!(
                report.as_ref().map_or(0, |report| report.consecutive_failures),
                failures,
                "at {second}"
            );
        }
    }

    #[test]
    fn failures_in_the_grace_period_are_shown_and_do_not_count() {
        let ok = || ProbeResult::Passed(None);
        play(
            10,
            vec![
                (101, failed(), true, Some(false), 0),
                (108, failed(), false, Some(false), 0),
                (109, ProbeResult::Failed("HTTP status 503".to_owned(), None), true, Some(false), 0),
                (110, failed(), true, Some(false), 1),
                (111, failed(), true, Some(false), 2),
                (112, ok(), true, Some(true), 0),
                (113, ok(), false, Some(true), 0),
            ],
        );
    }

    /// Each report is written to the log of the masters.
    #[test]
    fn a_command_that_writes_the_time_is_reported_once_within_the_grace_period() {
        let failed = |cause: &str| ProbeResult::Failed(format!("Command returned exit code {cause}"), None);
        play(
            300,
            vec![
                (101, failed("1: 12:00:01 no database"), true, Some(false), 0),
                (102, failed("1: 12:00:02 no database"), false, Some(false), 0),
                (103, failed("1: 12:00:03 no tables"), true, Some(false), 0),
                (104, failed("2: 12:00:04 no tables"), true, Some(false), 0),
            ],
        );
    }

    #[test]
    fn one_success_ends_the_grace_period() {
        play(
            300,
            vec![
                (101, ProbeResult::Passed(None), true, Some(true), 0),
                (102, failed(), true, Some(false), 1),
                (103, ProbeResult::Ignored, false, Some(false), 1),
                (103, ProbeResult::NotRun("no local port".to_owned()), false, Some(false), 1),
                (104, ProbeResult::Passed(None), true, Some(true), 0),
            ],
        );
    }

    #[test]
    fn long_failure_causes_are_truncated() {
        let mut report = None;
        let long = ProbeResult::Failed("x".repeat(10_000), None);
        assert!(note_health(&mut report, 3, &health(0), at(0), &long, at(1)));
        let report = report.unwrap();
        assert_eq!((report.check, report.last_failure_cause.unwrap().len()), (3, CAUSE_CHARS_MAX));
    }

    #[test]
    fn a_ready_task_stays_ready_and_its_last_response_is_optional() {
        let mut check: ReadinessCheck =
            serde_json::from_value(json!({"name": "r", "protocol": "HTTP", "path": "/",
            "portName": "http", "intervalSeconds": 30, "timeoutSeconds": 10, "httpStatusCodesForReady": [200],
            "preserveLastResponse": true}))
            .unwrap();
        let response =
            |status| Some(ProbeResponse { status, content_type: "t".into(), body: "b".repeat(5000) });
        let no = |status| ProbeResult::Failed("not ready".to_owned(), response(status));
        let mut report = None;
        assert!(note_readiness(&mut report, &check, &no(503)));
        assert!(!note_readiness(&mut report, &check, &no(503)), "nothing new");
        assert!(note_readiness(&mut report, &check, &no(500)));
        assert!(note_readiness(&mut report, &check, &ProbeResult::Passed(response(200))));
        assert!(!note_readiness(&mut report, &check, &no(503)), "ready for good");
        assert_eq!(report.as_ref().unwrap().last_response.as_ref().unwrap().2.len(), BODY_CHARS_MAX);
        check.preserve_last_response = false;
        let mut report = None;
        assert!(note_readiness(&mut report, &check, &no(503)));
        assert!(!note_readiness(&mut report, &check, &no(500)), "responses are not kept");
        assert_eq!(report.unwrap().last_response, None);
    }
}
