//! Shows how far a deployment is: a progress bar for each app on a terminal, lines elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::{AppOutcome, OutcomeInfo};
use base::time::Timestamp;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use spec::task::agent_text::without_counts;

use super::ProgressView;
use crate::output::standing::with_standing;
use crate::output::table::in_one_unit;
use crate::output::terminal;

/// Width of a bar.
const BAR_WIDTH: usize = 24;
/// Time without a new line after which a line says how long the wait may still take. After the first failure of a health check it
/// comes at once.
const QUIET_MAX: Duration = Duration::from_secs(60);

/// Shows the progress of each app: as a bar on a terminal, as lines elsewhere.
pub(crate) struct ProgressBars {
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

impl ProgressView for ProgressBars {
    fn show(&mut self, outcome: &OutcomeInfo, now: Timestamp) {
        let suspended = outcome.apps.iter().filter(|app| app.instances == Some(0) && !app.per_agent);
        self.suspended = suspended.map(|app| app.id.clone()).collect();

        for app in &outcome.apps {
            let id = &app.id;
            let waits = app.waits_for.as_deref().map(|reason| {
                if self.terminal { reason } else { without_pull_details(without_counts(reason)) }
            });
            let line = status_line(app, waits);
            // It changes all the time, so it is no reason for another line.
            let standing = waits.and(app.standing.as_ref());
            if let Some(bar) = self.bars.get(id) {
                bar.set_length(app.instances.unwrap_or(0).max(1).into());
                bar.set_position(app.up_to_date.into());
                let line = with_url(with_standing(&line, standing, now), app);
                let line = terminal::printable(&timed_line(&line, bar.elapsed()));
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
        let is_first_failure = !self.has_failed_check && outcome.apps.iter().any(|app| app.fails_checks);
        self.has_failed_check |= is_first_failure;
        let quiet = if is_first_failure { QUIET_MAX } else { self.printed_at.elapsed() };
        if let Some(line) = reminder(quiet, left, outcome.apps.iter().any(|app| app.lacks_room)) {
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

/// Adds where an app already serves, so that a person can look at it while it is still watched.
pub(super) fn with_url(line: String, app: &AppOutcome) -> String {
    match app.urls.first() {
        Some(url) => format!("{line}; serves at {url}"),
        None => line,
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

/// Formats the state of one app: `2/5 running, 1 staged, 2 healthy; waiting: not enough cpus on the only agent`.
fn status_line(app: &AppOutcome, waits: Option<&str>) -> String {
    let mut line = match app.instances {
        Some(instances) => format!("{}/{instances} running", app.running),
        None => "stopping".to_owned(),
    };
    if app.per_agent {
        line.push_str(", one per agent");
    }
    if app.completed > 0 {
        line.push_str(&format!(", {} completed", app.completed));
    }
    if app.staged > 0 {
        line.push_str(&format!(", {} staged", app.staged));
    }
    if let Some(healthy) = app.healthy {
        line.push_str(&format!(", {healthy} healthy"));
    }
    if let Some(waits) = waits {
        line.push_str(&format!("; waiting: {waits}"));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn the_status_line_has_task_counts_and_the_reason_of_the_wait() {
        let app = typed!({"instances": 5, "running": 2, "staged": 1, "healthy": 2});
        assert_eq!(
            status_line(&app, Some("not enough cpus on the only agent")),
            "2/5 running, 1 staged, 2 healthy; waiting: not enough cpus on the only agent"
        );
        assert_eq!(status_line(&typed!({}), Some("Docker hangs")), "stopping; waiting: Docker hangs");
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
}
