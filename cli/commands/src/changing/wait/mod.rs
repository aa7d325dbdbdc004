//! Waits for the outcome of a change, and prints it. The masters judge (`GET /v1/outcome`), and this only shows what they say.
//!
//! While the change goes on, a [`ProgressView`] gets each state. The result is a line for people or a JSON object for programs, and
//! the exit code.

mod progress;
mod services;
mod stream;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::{DeploymentResult, OutcomeInfo, OutcomePhase};
use base::time::Timestamp;
use client::{MasterClient, Method};
use serde_json::{Value, json};

use self::progress::ProgressBars;
pub use self::services::ServiceLines;
pub(crate) use self::services::wait_for_services;
use crate::args::{GREEN, Output, RED, WaitArgs, YELLOW};
use crate::host::ended_by_signal::StopSignals;
use crate::lookups::deployments::{running_deployments, stopping_failure};
use crate::output::requests::request_line;
use crate::output::table::{paint, print_json};
use crate::output::terminal;

/// Pause between two looks at what the masters send no changes of, such as a single container.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Pauses before the next look. It adds at most a tenth to a short wait.
pub(crate) async fn pause_since(began: Instant) {
    tokio::time::sleep((began.elapsed() / 10).clamp(FIRST_POLL_INTERVAL, POLL_INTERVAL)).await;
}

/// A change that was accepted.
pub struct AcceptedChange {
    /// Id of the deployment that the change started; empty when the response contained none.
    deployment: String,
    /// The version of the changed apps.
    pub version: Timestamp,
    /// Ids of the changed apps, also of those that are removed.
    pub apps: Vec<String>,
    removed: Vec<String>,
    /// The group or folder that was deployed, if the change is of one.
    source: Option<String>,
    /// The group of the Compose project that it may be a release of.
    project: Option<String>,
    /// For how long the new tasks must also serve visitors without errors.
    visitors: Duration,
}

impl AcceptedChange {
    /// A change that creates or updates apps.
    pub fn update<'a>(answer: &DeploymentResult, apps: impl IntoIterator<Item = &'a str>) -> Self {
        Self {
            deployment: answer.deployment_id.clone(),
            version: answer.version,
            apps: apps.into_iter().map(absolute).collect(),
            removed: Vec::new(),
            source: None,
            project: None,
            visitors: Duration::ZERO,
        }
    }

    /// A change that removes an app.
    pub fn removal(answer: &DeploymentResult, app: &str) -> Self {
        Self { removed: vec![absolute(app)], ..Self::update(answer, [app]) }
    }

    /// A change of a group or folder, which creates or updates some apps and removes others.
    pub(crate) fn of_many(
        answer: &DeploymentResult,
        source: String,
        changed: Vec<String>,
        removed: Vec<String>,
    ) -> Self {
        let apps = changed.iter().chain(&removed).map(String::as_str);
        Self { removed: removed.clone(), source: Some(source), ..Self::update(answer, apps) }
    }

    /// Makes it a release of the Compose project in this group.
    pub fn of_project(self, group: &str, visitors: Duration) -> Self {
        Self { project: Some(absolute(group)), visitors, ..self }
    }

    fn removes(&self, app: &str) -> bool {
        self.removed.iter().any(|removed| removed == app)
    }
}

/// Returns an app id with its leading slash.
fn absolute(app: &str) -> String {
    format!("/{}", app.trim_matches('/'))
}

/// Shows a change while it is waited for.
pub trait ProgressView {
    fn show(&mut self, outcome: &OutcomeInfo, now: Timestamp);

    /// Takes what changes off the terminal.
    fn clear(&self);
}

/// How a wait has ended.
pub struct WaitReport {
    change: AcceptedChange,
    /// It is still running if the time is over, or nobody has waited.
    pub outcome: OutcomeInfo,
    is_detached: bool,
    took: Duration,
    timeout: Duration,
}

/// Waits for a deployment as `args` say, and reports the result. With a `failures_max` of 0, failures do not end the wait.
pub(crate) async fn wait_for_deployment(
    master: &MasterClient,
    output: Output,
    change: AcceptedChange,
    args: &WaitArgs,
    failures_max: u32,
) -> anyhow::Result<ExitCode> {
    wait_for_all(master, output, vec![change], args, failures_max).await
}

/// Waits for several deployments, one after another, and fails if one of them does. Programs get a list of their results.
pub(crate) async fn wait_for_all(
    master: &MasterClient,
    output: Output,
    changes: Vec<AcceptedChange>,
    args: &WaitArgs,
    failures_max: u32,
) -> anyhow::Result<ExitCode> {
    let mut results = Vec::new();
    let mut exit = ExitCode::SUCCESS;
    for change in changes {
        let subject = change.source.clone().unwrap_or_else(|| change.apps.join(", "));
        let mut bars = ProgressBars::new(&change.apps, args.timeout);
        let report = follow(master, change, args, failures_max, &mut bars).await?;
        bars.end();

        if !report.has_succeeded() {
            exit = ExitCode::FAILURE;
            terminal::print_error(&format!("{} {subject}: {}", paint(RED, "failed"), report.message()));
        } else if output == Output::Table {
            terminal::print(&format!("{} {subject}: {}", paint(GREEN, "ok"), report.message()));
        }
        report.print_details();
        results.push(report.json());
    }

    if output == Output::Json {
        print_json(&if results.len() == 1 { results.remove(0) } else { Value::Array(results) })?;
    }
    Ok(exit)
}

/// Waits until the change has succeeded or failed, or the time is over.
pub async fn follow(
    master: &MasterClient,
    change: AcceptedChange,
    args: &WaitArgs,
    failures_max: u32,
    view: &mut impl ProgressView,
) -> anyhow::Result<WaitReport> {
    anyhow::ensure!(
        !change.deployment.is_empty(),
        "the master accepted the change and named no deployment; `clusterctl deployments` lists those that run"
    );
    let began = Instant::now();
    let mut signals = StopSignals::listen()?;
    let way_back = format!(
        "The deployment continues; to cancel it: clusterctl deployments cancel {}",
        change.deployment
    );
    let mut outcome = OutcomeInfo {
        phase: "running".into(),
        result: "deploying".into(),
        message: way_back,
        ..OutcomeInfo::default()
    };

    let wait = async {
        retry_stopped(master, &change).await;
        if args.detach {
            // The change is accepted, whether or not the masters answer now.
            let _only_says_more = stream::look(master, &change, failures_max, &mut outcome).await;
            return Ok(());
        }
        master.discover_masters().await;
        stream::until_final(master, &change, failures_max, args.timeout, view, &mut outcome).await
    };
    tokio::select! {
        biased;
        signal = signals.received() => {
            view.clear();
            terminal::print_error(&format!("interrupted; changes that a master has accepted continue. {}", outcome.message));
            return Err(signal.into());
        }
        waited = wait => waited?,
    }
    Ok(WaitReport { change, outcome, is_detached: args.detach, took: began.elapsed(), timeout: args.timeout })
}

/// Tries releases again that a failure had stopped before the change, if the change leaves their apps as they are. What was wrong
/// may be mended, such as an image that was built again. If a release cannot be tried again, the outcome has the failure.
async fn retry_stopped(master: &MasterClient, change: &AcceptedChange) {
    let deployments = running_deployments(master).await.unwrap_or_default();
    for deployment in deployments.iter().filter(|deployment| deployment.version < change.version) {
        let Some(app) = stopping_failure(deployment).map(|wait| &wait.app) else { continue };
        let id = &deployment.id;
        if change.apps.contains(app)
            && master.execute(Method::POST, &format!("/v2/deployments/{id}/retry"), None).await.is_ok()
        {
            terminal::print_error(&format!(
                "the release of {app} had stopped after a failure, and is tried again (deployment {id})"
            ));
        }
    }
}

impl WaitReport {
    pub fn has_succeeded(&self) -> bool {
        self.is_detached || matches!(self.outcome.phase(), OutcomePhase::Succeeded | OutcomePhase::Paused)
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        !self.is_detached && self.outcome.phase() == OutcomePhase::Running
    }

    fn deployment(&self) -> &str {
        self.outcome.deployment_id.as_ref().unwrap_or(&self.change.deployment)
    }

    /// The masters' word, unless this client has not waited for it.
    fn result(&self) -> &str {
        match &*self.outcome.result {
            "unchanged" => "unchanged",
            _ if self.is_detached => "accepted",
            _ if self.has_timed_out() => "timed out",
            result => result,
        }
    }

    pub fn message(&self) -> String {
        let message = &self.outcome.message;
        match self.result() {
            "accepted" => {
                format!("deployment {} is accepted; `clusterctl deployments` shows it", self.deployment())
            }
            "timed out" => format!("not complete after {} s. {message}", self.timeout.as_secs()),
            "complete" => format!("{message}, {:.1} s", self.took.as_secs_f64()),
            _ => message.clone(),
        }
    }

    /// Prints why apps do not run, with their last lines, and whatever else the masters have to say.
    pub(crate) fn print_details(&self) {
        if self.is_detached {
            return;
        }
        for reasons in &self.outcome.reasons {
            reasons.lines.iter().for_each(|line| terminal::print_error(&format!("  {line}")));
            reasons.log.iter().for_each(|line| terminal::print_error(&format!("    {line}")));
        }
        let failed = self.outcome.failure.as_ref().map_or(&[][..], |failure| &failure.requests);
        if let Some(last) = failed.last() {
            terminal::print_error(&format!(
                "  failed requests (`clusterctl requests --id {}` shows why):",
                last.id
            ));
            failed
                .iter()
                .for_each(|request| terminal::print_error(&format!("    {}", request_line(request))));
        }
        for warning in &self.outcome.warnings {
            terminal::print_error(&format!("{}: {warning}", paint(YELLOW, "warning")));
        }
        self.outcome.notes.iter().for_each(|note| terminal::print_error(note));
    }

    /// Returns the result for programs.
    pub fn json(&self) -> Value {
        let mut result = json!({"deploymentId": self.deployment(), "version": self.change.version, "apps": self.change.apps,
            "result": self.result(), "message": self.message(), "seconds": self.took.as_secs_f64()});
        if !self.has_succeeded() {
            result["reasons"] = json!(self.outcome.reasons);
            result["failure"] = json!(self.outcome.failure);
            result["next"] = json!(self.outcome.next);
        }
        result
    }
}
