//! Shows how far a deployment is: a progress bar for each app on a terminal, lines elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::{DeploymentInfo, ListedApp, WaitInfo};
use base::time::Timestamp;
use client::MasterClient;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;
use spec::app::ReleaseOptions;
use spec::task::agent_text::without_counts;

use super::{DeploymentStatus, DeploymentView, runs_all_tasks};
use crate::output::standing::with_standing;
use crate::output::table::{age, in_one_unit};
use crate::output::terminal;
use crate::shared::listing::parse;

/// Width of a bar.
const BAR_WIDTH: usize = 24;
/// Time without a new line after which a line says how long the wait may still take. After the first failure of a health check it
/// comes at once.
const QUIET_MAX: Duration = Duration::from_secs(60);

/// Shows the progress of each app: as a bar on a terminal, as lines elsewhere.
pub struct ProgressBars {
    all: MultiProgress,
    bars: BTreeMap<String, ProgressBar>,
    last: BTreeMap<String, String>,
    /// Each app with the lines about pulls that were printed for it. Every new task would repeat them.
    told_pulls: BTreeSet<(String, String)>,
    /// Apps without instances, as of the last poll.
    suspended: Vec<String>,
    terminal: bool,
    /// Column at which the text behind a bar begins.
    text_column: usize,
    /// Time of the last line.
    printed_at: Instant,
    /// Time at which the wait ends in any case.
    deadline: Instant,
    /// Whether a health check has failed.
    has_failed_check: bool,
}

impl ProgressBars {
    /// Creates a bar for each of these apps, whose deployment is waited for until `timeout` is over.
    pub fn new(apps: &[String], timeout: Duration) -> Self {
        let terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
        let all = MultiProgress::with_draw_target(ProgressDrawTarget::stderr());
        let width = apps.iter().map(String::len).max().unwrap_or(0);
        let template = format!("{{prefix:{width}}} [{{bar:{BAR_WIDTH}.green}}] {{msg}}");
        let style = ProgressStyle::with_template(&template)
            .unwrap_or_else(|_| ProgressStyle::default_bar())
            .progress_chars("=> ");
        let text_column = width + " [".len() + BAR_WIDTH + "] ".len();
        let bar = |app: &String| {
            let bar =
                all.add(ProgressBar::new(1).with_style(style.clone()).with_prefix(terminal::printable(app)));
            (app.clone(), bar)
        };
        let bars = if terminal { apps.iter().map(bar).collect() } else { BTreeMap::new() };
        let printed_at = Instant::now();
        let (last, suspended, deadline) = (BTreeMap::new(), Vec::new(), printed_at + timeout);
        let has_failed_check = false;
        Self {
            all,
            bars,
            last,
            told_pulls: BTreeSet::new(),
            suspended,
            terminal,
            text_column,
            printed_at,
            deadline,
            has_failed_check,
        }
    }

    /// Removes the bars, and says how suspended apps are started.
    pub fn end(mut self) {
        let suspended = std::mem::take(&mut self.suspended);
        drop(self);
        suspended_line(&suspended).iter().for_each(|line| terminal::print_error(line));
    }
}

impl DeploymentView for ProgressBars {
    fn show(&mut self, status: &DeploymentStatus, now: Timestamp) {
        let is_suspended = |app: &ListedApp| app.definition.instances == 0 && !app.definition.per_agent;
        let suspended = status.apps.iter().filter(|(_, app)| app.as_ref().is_some_and(is_suspended));
        self.suspended = suspended.map(|(id, _)| id.clone()).collect();
        for (id, app) in &status.apps {
            let waits = match app {
                Some(app) => status.wait_reason(id).or_else(|| proof_reason(app)),
                None => status.removal_reason(id),
            };
            let waits = waits.as_deref().map(|reason| {
                if self.terminal { reason } else { without_pull_details(without_counts(reason)) }
            });
            let line = status_line(app.as_ref(), waits);
            // It changes all the time, so it is no reason for another line.
            let standing =
                status.waits.iter().filter(|wait| wait.app == *id).find_map(|wait| wait.standing.as_ref());
            let standing = standing.filter(|_| waits.is_some());
            if let Some(bar) = self.bars.get(id) {
                let wanted = app.as_ref().map_or(0, |app| app.definition.instances);
                bar.set_length(wanted.max(1));
                bar.set_position(app.as_ref().map_or(0, good_tasks));
                let line =
                    terminal::printable(&timed_line(&with_standing(&line, standing, now), bar.elapsed()));
                bar.set_message(terminal::broken_for_stderr(&line, self.text_column));
            } else if self.last.get(id) != Some(&line) {
                if waits.is_some_and(|reason| reason.contains("pull"))
                    && !self.told_pulls.insert((id.clone(), line.clone()))
                {
                    continue;
                }
                let last = self.last.get(id).map_or("", String::as_str);
                terminal::print_error(&format!(
                    "{id}: {}",
                    with_standing(new_part(&line, last), standing, now)
                ));
                self.last.insert(id.clone(), line);
                self.printed_at = Instant::now();
            }
        }
        let left = self.deadline.saturating_duration_since(Instant::now());
        // A wrong port never becomes right, and the failures of a new task do not count for minutes.
        let is_first_failure = !self.has_failed_check && status.fails_health_checks();
        self.has_failed_check |= is_first_failure;
        let quiet = if is_first_failure { QUIET_MAX } else { self.printed_at.elapsed() };
        if let Some(line) = reminder(quiet, left, status.lacks_room()) {
            match self.terminal {
                // It stays above the bars.
                true => drop(self.all.println(terminal::broken_for_stderr(&line, 0))),
                false => terminal::print_error(&line),
            }
            self.printed_at = Instant::now();
        }
    }

    fn clear(&self) {
        if self.terminal {
            let _ = self.all.clear();
        }
    }
}

/// Says how apps without instances are started. A document that names no number leaves them without.
fn suspended_line(apps: &[String]) -> Option<String> {
    let first = apps.first()?;
    let have = match apps.len() {
        1 => "has".to_owned(),
        count => format!("and {} more have", count - 1),
    };
    Some(format!("{first} {have} no instances; to start one: clusterctl scale {first} 1"))
}

/// Ends a reason after the name of an image that cannot be pulled. The result of the wait has Docker's words, and the advice.
fn without_pull_details(reason: &str) -> &str {
    let end = reason.find("cannot pull image ").and_then(|start| Some(start + reason[start..].find(": ")?));
    &reason[..end.unwrap_or(reason.len())]
}

/// Returns the new part of a line. What a person has to do may follow some time after the reason, which can be long.
fn new_part<'l>(line: &'l str, last: &str) -> &'l str {
    let added = line.strip_prefix(last).and_then(|added| added.strip_prefix("; "));
    added.filter(|added| added.starts_with("to do: ")).unwrap_or(line)
}

/// Removes the bars from the terminal, also after Ctrl-C.
impl Drop for ProgressBars {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Returns how many tasks of an app are healthy. Older masters have only Marathon's number, which contains tasks that are being
/// ended.
pub fn healthy_tasks(app: &ListedApp) -> u64 {
    app.tasks_serving.map(|count| count as u64).or(app.tasks_healthy).unwrap_or(0)
}

/// Returns how many tasks of an app run the current definition, and are healthy if it has health checks.
fn good_tasks(app: &ListedApp) -> u64 {
    let running = app.tasks_running.unwrap_or(0);
    let healthy = if has_health_checks(app) { healthy_tasks(app) } else { running };
    healthy.min(running).saturating_sub(app.tasks_outdated.unwrap_or(0).into())
}

/// Adds to the line behind a bar for how long it has been there. An image may be pulled for minutes without any other change.
fn timed_line(line: &str, elapsed: Duration) -> String {
    format!("{} {line}", in_one_unit(elapsed.as_secs() * 1000))
}

/// Returns a line that says how long the wait may still take, if no other line has appeared for a while.
fn reminder(quiet: Duration, left: Duration, lacks_room: bool) -> Option<String> {
    let end = if lacks_room { ": other apps may free up capacity, or an agent may join" } else { "" };
    let left = in_one_unit(left.as_secs() * 1000);
    (quiet >= QUIET_MAX).then(|| format!("still waiting, for up to {left} more (--timeout){end}"))
}

/// Says for how long the tasks of an app have to go on when its deployment is over. Such a deployment waits for nothing any more.
fn proof_reason(app: &ListedApp) -> Option<String> {
    let is_over = app.deployments.as_ref().is_some_and(Vec::is_empty);
    let seconds = app.definition.upgrade_strategy.min_healthy_seconds;
    let seconds = seconds.unwrap_or(ReleaseOptions::MIN_HEALTHY_SECONDS.into());
    if !is_over || app.proven != Some(false) || !runs_all_tasks(app) {
        return None;
    }
    if has_health_checks(app) && !has_healthy_tasks(app) {
        return Some(format!(
            "not all tasks are healthy; `clusterctl status {}` says why",
            app.definition.id
        ));
    }
    (seconds > 0).then(|| format!("tasks must stay up for at least {seconds} s (`minHealthySeconds`)"))
}

/// Whether an app has health checks.
pub fn has_health_checks(app: &ListedApp) -> bool {
    !app.definition.health_checks.is_empty()
}

/// Whether all running tasks of an app are healthy.
pub fn has_healthy_tasks(app: &ListedApp) -> bool {
    let running = app.tasks_running.unwrap_or(0);
    running > 0 && healthy_tasks(app) >= running
}

/// Formats the state of one app: `2/5 running, 1 staged, 2 healthy; waiting: not enough cpus on the only agent`.
fn status_line(app: Option<&ListedApp>, waits: Option<&str>) -> String {
    let Some(app) = app else {
        return waits.map_or_else(|| "stopping".to_owned(), |cause| format!("stopping; waiting: {cause}"));
    };
    let mut line = format!("{}/{} running", app.tasks_running.unwrap_or(0), app.definition.instances);
    if app.definition.per_agent {
        line.push_str(", one per agent");
    }
    if let Some(succeeded @ 1..) = app.finished.as_ref().map(|finished| finished.succeeded) {
        line.push_str(&format!(", {succeeded} completed"));
    }
    if let Some(staged @ 1..) = app.tasks_staged {
        line.push_str(&format!(", {staged} staged"));
    }
    if has_health_checks(app) {
        line.push_str(&format!(", {} healthy", healthy_tasks(app)));
    }
    if let Some(waits) = waits {
        line.push_str(&format!("; waiting: {waits}"));
    }
    line
}

/// Prints what the removal of an app waits for, and since when: a removed app has no status. Returns these waits.
pub async fn print_removal_waits(master: &MasterClient, id: &str) -> Vec<Value> {
    let deployments: Vec<Value> = master.get("/v2/deployments").await.unwrap_or_default();
    let waits = waits_of(id, &deployments);
    for wait in waits.iter().flat_map(parse) {
        terminal::print_error(&format!("  {}", removal_line(&wait, master.now())));
    }
    waits
}

/// Returns what deployments wait for.
pub fn all_waits(deployments: &[DeploymentInfo]) -> impl Iterator<Item = &WaitInfo> {
    deployments.iter().flat_map(|one| one.waits.iter().flatten())
}

/// Returns what deployments wait for because of an app, as the masters sent it.
fn waits_of(id: &str, deployments: &[Value]) -> Vec<Value> {
    let waits = deployments.iter().filter_map(|one| one["waits"].as_array()).flatten();
    waits.filter(|wait| wait["app"] == id).cloned().collect()
}

fn removal_line(wait: &WaitInfo, now: Timestamp) -> String {
    format!("{} has been waiting for {}: {}", wait.app, age(wait.since, now), wait.reason)
}

#[cfg(test)]
mod tests {
    use serde_json::json as value;

    use super::*;
    use crate::shared::testing::typed;

    #[test]
    fn the_status_line_has_task_counts_and_the_reason_of_the_wait() {
        let app = typed!({"instances": 5, "tasksRunning": 2, "tasksStaged": 1, "tasksHealthy": 2, "healthChecks": [{}]});
        assert_eq!(
            status_line(Some(&app), Some("not enough cpus on the only agent")),
            "2/5 running, 1 staged, 2 healthy; waiting: not enough cpus on the only agent"
        );
        // Two old tasks are being ended.
        let app = typed!({"instances": 2, "tasksRunning": 2, "tasksHealthy": 4, "tasksServing": 2, "healthChecks": [{}]});
        assert_eq!(status_line(Some(&app), None), "2/2 running, 2 healthy");
    }

    #[test]
    fn an_app_whose_deployment_is_over_says_how_long_its_tasks_have_to_go_on() {
        let expected = "tasks must stay up for at least 30 s (`minHealthySeconds`)";
        for (running, proven, deployments, expected) in [
            (2, false, value!([]), Some(expected)),
            (1, false, value!([]), None),
            (2, true, value!([]), None),
            (2, false, value!([{"id": "d"}]), None),
        ] {
            let strategy = value!({"minHealthySeconds": 30});
            let app = typed!({"instances": 2, "tasksRunning": running, "proven": proven, "deployments": deployments,
                "upgradeStrategy": strategy});
            assert_eq!(proof_reason(&app).as_deref(), expected, "{app:?}");
        }
    }

    #[test]
    fn a_failed_pull_is_only_named_while_the_wait_goes_on() {
        let short = "restart back-off after a failure: cannot pull image r:5000/web:1";
        assert_eq!(
            without_pull_details(&format!("{short}: manifest unknown; to do: correct the name")),
            short
        );
        let retry = "pulling the image web:1 again: connection refused";
        assert_eq!(without_pull_details(retry), retry);
    }

    #[test]
    fn advice_does_not_repeat_the_reason_before_it() {
        let last = "0/1 running; waiting: a long reason";
        let line = format!("{last}; to do: add an agent");
        assert_eq!(new_part(&line, last), "to do: add an agent");
        for other in ["", "0/1 running"] {
            assert_eq!(new_part(&line, other), line);
        }
    }

    #[test]
    fn a_bar_is_full_when_all_tasks_are_healthy() {
        let good = |healthy: u64, checks: Value| {
            good_tasks(&typed!({"tasksRunning": 2, "tasksServing": healthy, "healthChecks": checks}))
        };
        assert_eq!([good(0, value!([{}])), good(2, value!([{}])), good(0, value!([]))], [0, 2, 2]);
    }

    #[test]
    fn a_bar_does_not_count_the_tasks_that_are_replaced() {
        let good = |outdated: u64| {
            good_tasks(&typed!({"tasksRunning": 5, "tasksOutdated": outdated, "healthChecks": []}))
        };
        assert_eq!([good(5), good(3), good(0)], [0, 2, 5]);
    }

    #[test]
    fn a_bar_shows_how_long_the_deployment_has_lasted() {
        let line = timed_line("0/1 running; waiting: pulling image x:1", Duration::from_millis(42_900));
        assert_eq!(line, "42s 0/1 running; waiting: pulling image x:1");
    }

    #[test]
    fn a_wait_without_news_says_how_long_it_may_still_take() {
        let minutes = |count: u64| Duration::from_secs(60 * count);
        assert_eq!(reminder(Duration::from_secs(59), minutes(9), true), None);
        let plain = "still waiting, for up to 9m more (--timeout)";
        assert_eq!(reminder(minutes(1), minutes(9), false).as_deref(), Some(plain));
        let with_room = format!("{plain}: other apps may free up capacity, or an agent may join");
        assert_eq!(reminder(minutes(1), minutes(9), true), Some(with_room));
    }

    #[test]
    fn apps_without_instances_come_with_the_command_that_starts_them() {
        let line =
            |apps: &[&str]| suspended_line(&apps.iter().map(|app| (*app).to_owned()).collect::<Vec<_>>());
        let way_out = "no instances; to start one: clusterctl scale /a 1";
        assert_eq!(line(&["/a"]), Some(format!("/a has {way_out}")));
        assert_eq!(line(&["/a", "/b", "/c"]), Some(format!("/a and 2 more have {way_out}")));
        assert_eq!(line(&[]), None);
    }

    #[test]
    fn a_removal_says_what_keeps_an_agent_from_ending_the_tasks() {
        let reason = "the task is being ended; agent a1 reports: Docker does not answer within 5 s";
        let cause = "agent a1 reports: Docker does not answer within 5 s";
        assert_eq!(status_line(None, Some(cause)), format!("stopping; waiting: {cause}"));
        assert_eq!(status_line(None, None), "stopping");
        let wait = |app: &str| value!({"app": app, "reason": reason, "since": "2026-01-01T00:00:00.000Z"});
        let deployments = ["/other", "/rm"].map(|app| value!({"waits": [wait(app)]}));
        let now = "2026-01-01T00:00:40.000Z".parse().unwrap();
        let lines = waits_of("/rm", &deployments).into_iter().map(|wait| removal_line(&typed!(wait), now));
        assert_eq!(lines.collect::<Vec<_>>(), [format!("/rm has been waiting for 40s: {reason}")]);
    }
}
