//! Shows a release of a project as Compose does, with one line for each service.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::{AppProgress, OutcomeInfo, OutcomePhase};
use base::time::Timestamp;
use client::MasterClient;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

use super::{AcceptedChange, ProgressView, WaitReport, follow};
use crate::args::{GREEN, RED, WaitArgs};
use crate::output::table::paint;
use crate::output::terminal;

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

impl ProgressView for ServiceLines {
    fn show(&mut self, outcome: &OutcomeInfo, _: Timestamp) {
        for app in &outcome.apps {
            let word = format!(
                "{}{}",
                app.state.get(..1).unwrap_or_default().to_uppercase(),
                app.state.get(1..).unwrap_or_default()
            );
            let obstacle = if app.is_held_up { app.waits_for.as_deref() } else { None };
            match app.state() {
                AppProgress::Failed => self.finish(&app.id, "Error"),
                // What serves after a rollback is not this release.
                AppProgress::Superseded if outcome.result == "reverted" => {
                    self.draw(&app.id, "-", "Rolled back", Duration::ZERO)
                }
                AppProgress::Superseded => {}
                AppProgress::Other => self.finish(&app.id, &word),
                _ if obstacle.is_none() && self.0.get(&app.id).is_some_and(|line| !line.bar.is_hidden()) => {
                    self.set(&app.id, &super::progress::with_url(word, app), None)
                }
                _ => self.set(&app.id, &word, obstacle),
            }
        }
    }

    fn clear(&self) {
        self.0.values().for_each(|line| line.bar.finish_and_clear());
    }
}

/// Waits for a release of a project, and prints why it has failed.
pub(crate) async fn wait_for_services(
    master: &MasterClient,
    change: AcceptedChange,
    mut lines: ServiceLines,
    args: &WaitArgs,
    failures_max: u32,
) -> anyhow::Result<WaitReport> {
    let report = follow(master, change, args, failures_max, &mut lines).await?;
    if args.detach {
        lines.0.keys().for_each(|id| lines.finish(id, "Created"));
    }

    let mut message = report.message();
    if report.has_timed_out() && !report.outcome.reasons.is_empty() {
        let late = Vec::from_iter(report.outcome.reasons.iter().map(|reasons| &*reasons.app));
        late.iter().for_each(|id| lines.finish(id, "Error"));
        let names = Vec::from_iter(late.iter().map(|id| lines.0.get(*id).map_or(*id, |line| &line.name)));
        message = format!(
            "service {} is not ready after {} s. The cluster keeps trying; --timeout sets how long to wait. {}",
            names.join(", "),
            args.timeout.as_secs(),
            report.outcome.message
        );
    }
    drop(lines);

    if !report.has_succeeded() {
        terminal::print_error(&format!("{}: {message}", paint(RED, "error")));
    } else if !args.detach && report.outcome.phase() == OutcomePhase::Paused {
        terminal::print_error(&message);
    }
    report.print_details();
    Ok(report)
}
