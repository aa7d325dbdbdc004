//! Shows what happens to a project as Compose does, with one line for each service, and explains a failure.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::ListedApp;
use base::time::Timestamp;
use client::MasterClient;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use serde_json::Value;

use super::services::Service;
use crate::args::{GREEN, RED, WaitArgs};
use crate::output::table::paint;
use crate::output::terminal;
use crate::shared::apps::app_status;
use crate::shared::wait::progress::has_health_checks;
use crate::shared::wait::wait_reasons::{print_reasons, print_warnings};
use crate::shared::wait::{
    self, AcceptedChange, DeploymentStatus, DeploymentView, WaitResult, runs_all_tasks,
};

/// Time for which a service may crash after the others have started. A database without a health check may need that long.
const CRASHING_MAX: Duration = Duration::from_secs(60);
/// Interval at which a log gets the reason of a long wait.
const REMINDER_INTERVAL: Duration = Duration::from_secs(20);

struct ServiceLine {
    name: String,
    bar: ProgressBar,
    /// What was last printed to a log, and when.
    printed: RefCell<(String, Instant)>,
}

/// The lines of some apps, by their ids. A terminal shows every change in place, and a log gets results and long waits.
pub struct ServiceLines(BTreeMap<String, ServiceLine>);

impl ServiceLines {
    /// Takes the id of each app and the name of its service.
    pub fn new<'a>(apps: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let all = MultiProgress::new();
        let style =
            ProgressStyle::with_template("{wide_msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
        let line = |(id, name): (&str, &str)| {
            let bar = all.add(ProgressBar::new_spinner().with_style(style.clone()));
            let printed = RefCell::new((String::new(), Instant::now()));
            (id.to_owned(), ServiceLine { name: name.to_owned(), bar, printed })
        };
        Self(apps.into_iter().map(line).collect())
    }

    pub fn of(services: &[Service]) -> Self {
        let apps = services.iter().map(|service| &service.definition);
        Self::new(apps.map(|app| (&*app.id, if app.start_on_attach { &app.id } else { app.name() })))
    }

    /// Shows what a service is doing, and what it waits for.
    pub fn set(&self, id: &str, word: &str, reason: Option<&str>) {
        let text = reason.map_or_else(|| word.to_owned(), |reason| format!("{word}: {reason}"));
        self.draw(id, "-", &text, REMINDER_INTERVAL);
    }

    pub fn finish(&self, id: &str, word: &str) {
        let mark = if word == "Error" { paint(RED, "✘") } else { paint(GREEN, "✔") };
        self.draw(id, &mark, word, Duration::ZERO);
    }

    fn draw(&self, id: &str, mark: &str, text: &str, quiet: Duration) {
        let Some(ServiceLine { name, bar, printed }) = self.0.get(id) else { return };
        let width = self.0.values().map(|line| line.name.len()).max().unwrap_or(0);
        let text = format!(" {mark} Service {name:width$}  {text}");
        let mut printed = printed.borrow_mut();
        if !bar.is_hidden() {
            bar.set_message(terminal::printable(&text));
            printed.0 = text;
        } else if printed.0 != text && printed.1.elapsed() >= quiet {
            terminal::print_error(&text);
            *printed = (text, Instant::now());
        }
    }
}

/// Leaves the last lines on the terminal as ordinary text.
impl Drop for ServiceLines {
    fn drop(&mut self) {
        let shown: Vec<_> = self.0.values().filter(|line| !line.bar.is_hidden()).collect();
        shown.iter().for_each(|line| line.bar.finish_and_clear());
        let texts = shown.iter().map(|line| line.printed.borrow().0.clone());
        texts.filter(|text| !text.is_empty()).for_each(|text| terminal::print_error(&text));
    }
}

/// How far a service is in a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Done(&'static str),
    Removing,
    /// It is unchanged, and all its tasks are on machines that don't respond.
    Unreachable,
    /// It has no task yet.
    Waiting,
    Starting,
    Crashing {
        is_down: bool,
    },
}

fn stage_of(app: &ListedApp, is_changed: bool) -> Stage {
    let is_current = |version| Some(version) == app.definition.version;
    let crash = app.last_failure.as_ref().filter(|last| last.exit_code.is_some() && is_current(last.version));
    let running = app.tasks_running.unwrap_or(0);
    match app.proven == Some(true) && runs_all_tasks(app) {
        _ if app.scheduled_runs.is_some() => {
            Stage::Done(if app.definition.instances > 0 { "Scheduled" } else { "Created" })
        }
        true if running == 0 => Stage::Done(if app.finished.is_some() { "Exited" } else { "Created" }),
        true if !is_changed && app.tasks_silent.unwrap_or(0) as u64 >= running => Stage::Unreachable,
        true if !is_changed => Stage::Done("Running"),
        true => Stage::Done(if has_health_checks(app) { "Healthy" } else { "Started" }),
        false if crash.is_some() && app.finished.is_none() => {
            Stage::Crashing { is_down: !runs_all_tasks(app) }
        }
        false if running + app.tasks_staged.unwrap_or(0) == 0 => Stage::Waiting,
        false => Stage::Starting,
    }
}

struct ProjectView {
    lines: ServiceLines,
    version: Timestamp,
    stages: BTreeMap<String, Stage>,
    /// The apps that were not done at some time.
    changed: BTreeSet<String>,
    /// When a service was last seen starting.
    busy_at: Instant,
    /// `None` if crashes never end the wait.
    patience: Option<Duration>,
}

impl DeploymentView for ProjectView {
    fn show(&mut self, status: &DeploymentStatus, _: Timestamp) {
        for (id, app) in &status.apps {
            let is_changed =
                self.changed.contains(id) || wait::app_version(app.as_ref()) >= Some(self.version);
            let stage = app.as_ref().map_or(Stage::Removing, |app| stage_of(app, is_changed));
            self.stages.insert(id.clone(), stage);
            let (word, reason) = match stage {
                Stage::Done(word) => {
                    self.lines.finish(id, word);
                    continue;
                }
                Stage::Unreachable => {
                    self.lines.set(id, "Unreachable", None);
                    continue;
                }
                Stage::Removing => ("Stopping", status.removal_reason(id)),
                Stage::Waiting => ("Waiting", status.obstacle(id)),
                Stage::Starting => {
                    self.busy_at = Instant::now();
                    ("Starting", status.obstacle(id))
                }
                Stage::Crashing { .. } => {
                    ("Restarting", app.as_ref().and_then(|app| Some(app.last_failure.clone()?.reason)))
                }
            };
            self.changed.insert(id.clone());
            self.lines.set(id, word, reason.as_deref());
        }
    }

    fn clear(&self) {
        self.lines.0.values().for_each(|line| line.bar.finish_and_clear());
    }

    fn verdict(&self, end: Option<WaitResult>) -> Option<WaitResult> {
        verdict(&self.stages, end, self.patience.is_none_or(|patience| self.busy_at.elapsed() < patience))
    }
}

/// Lets time rather than the number of its crashes decide on a service, since it may only wait for another one.
fn verdict(
    stages: &BTreeMap<String, Stage>,
    end: Option<WaitResult>,
    is_patient: bool,
) -> Option<WaitResult> {
    let is_crashing = |stage: &Stage| matches!(stage, Stage::Crashing { .. });
    let is_excused = |end: &WaitResult| match end {
        WaitResult::Failing { app, .. } => {
            matches!(stages.get(app), Some(Stage::Crashing { .. } | Stage::Done(_)))
        }
        WaitResult::Unstable { .. } | WaitResult::Incomplete => stages.values().any(is_crashing),
        _ => false,
    };
    let down = stages.iter().find(|(_, stage)| !is_patient && **stage == Stage::Crashing { is_down: true });
    end.filter(|end| !is_excused(end)).or(down.map(|(app, _)| WaitResult::Unstable { app: app.clone() }))
}

/// Waits for a deployment. Returns whether it has succeeded, and the result for programs.
pub async fn follow(
    master: &MasterClient,
    change: AcceptedChange,
    lines: ServiceLines,
    args: &WaitArgs,
    failures_max: u32,
) -> anyhow::Result<(bool, Value)> {
    let mut view = ProjectView {
        lines,
        version: change.version,
        stages: BTreeMap::new(),
        changed: BTreeSet::new(),
        busy_at: Instant::now(),
        patience: (failures_max > 0).then_some(CRASHING_MAX),
    };
    let report = wait::follow(master, change, args, failures_max, &mut view).await?;
    let ProjectView { lines, stages, version, changed, .. } = view;
    let mut result = report.json();
    if report.has_succeeded() && !stages.values().any(|stage| *stage == Stage::Unreachable) {
        let removed = stages.iter().filter(|(_, stage)| **stage == Stage::Removing);
        removed.for_each(|(id, _)| lines.finish(id, "Removed"));
        lines.0.keys().filter(|_| args.detach).for_each(|id| lines.finish(id, "Created"));
        drop(lines);
        for id in &changed {
            print_warnings(id, &app_status(master, id).await.unwrap_or_default());
        }
        return Ok((true, result));
    }
    let failed = culprits(&stages, &report.end);
    failed.iter().for_each(|id| lines.finish(id, "Error"));
    let names =
        Vec::from_iter(failed.iter().map(|id| lines.0.get(*id).map_or(*id, |line| &line.name))).join(", ");
    drop(lines);
    let message = match &report.end {
        _ if report.has_succeeded() => format!(
            "the project is deployed, but the machine of service {names} is not responding; `clusterctl status` shows how to recover"
        ),
        WaitResult::TimedOut | WaitResult::Unproven => format!(
            "service {names} is not ready after {} s. The cluster keeps trying; --timeout sets how long to wait",
            args.timeout.as_secs()
        ),
        WaitResult::Unstable { .. } | WaitResult::Failing { .. } => format!(
            "service {names} keeps failing. The cluster keeps trying; with --max-failures 0, `up` waits until --timeout"
        ),
        WaitResult::Unhealthy { .. } => format!("service {names} is unhealthy"),
        WaitResult::Blocked { .. } => format!("no machine can run the service {names}"),
        WaitResult::Exited { .. } | WaitResult::Stopped { .. } => {
            format!("service {names} has failed; the next `up` tries again")
        }
        _ => report.describe(),
    };
    terminal::print_error(&format!("{}: {message}", paint(RED, "error")));
    let mut reasons = Vec::new();
    for id in failed {
        reasons.extend(print_reasons(master, id, version, &message).await);
    }
    result["message"] = message.into();
    result["reasons"] = reasons.into();
    Ok((false, result))
}

/// Returns the apps that have caused a failure. One without a task usually waits for the others.
fn culprits<'a>(stages: &'a BTreeMap<String, Stage>, end: &'a WaitResult) -> Vec<&'a str> {
    let open = stages.iter().filter(|(_, stage)| !matches!(stage, Stage::Done(_)));
    let (waiting, active): (Vec<_>, Vec<_>) = open.partition(|(_, stage)| **stage == Stage::Waiting);
    match end.failed_app() {
        Some(app) => vec![app],
        None => if active.is_empty() { waiting } else { active }.into_iter().map(|(id, _)| &**id).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::testing::typed;

    #[test]
    fn a_service_is_not_running_if_none_of_its_machines_responds() {
        let stage = |silent| {
            let app = typed!({"id": "/db", "instances": 2, "tasksRunning": 2, "tasksSilent": silent, "proven": true});
            stage_of(&app, false)
        };
        assert_eq!([1, 2].map(stage), [Stage::Done("Running"), Stage::Unreachable]);
    }

    #[test]
    fn a_crashing_service_is_waited_for_and_then_blamed_alone() {
        let stages = [
            ("api", Stage::Waiting),
            ("db", Stage::Done("Started")),
            ("web", Stage::Crashing { is_down: true }),
        ];
        let stages = stages.map(|(id, stage)| (id.to_owned(), stage)).into();
        let failing = |app: &str| Some(WaitResult::Failing { app: app.into(), failures: 3, is_new: true });
        assert_eq!(verdict(&stages, failing("web"), true), None);
        assert_eq!(verdict(&stages, failing("api"), true), failing("api"), "it never started");
        assert_eq!(verdict(&stages, None, false), Some(WaitResult::Unstable { app: "web".into() }));
        assert_eq!(culprits(&stages, &WaitResult::TimedOut), ["web"]);
    }
}
