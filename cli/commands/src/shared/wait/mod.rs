//! Waits for the deployment that a change has started, and reports how it ended.
//!
//! It polls the masters until the deployment is complete, stopped, cancelled, failing or out of time. It is complete
//! when the masters say that each app is proven: its tasks have run well for `minHealthySeconds`. If another change follows
//! before that, the last event of the deployment tells whether it was complete. Meanwhile this shows a progress bar for
//! each app on a terminal, and lines elsewhere. The result is one line for people or a JSON object for programs, and the
//! exit code. A failure comes with its reason and the last log lines of the failed task.

pub mod failures_by_app;
pub mod progress;
pub mod wait_reasons;
mod wait_result;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::{AppList, AppOutline, DeploymentInfo, DeploymentResult, ListedApp, OneApp, WaitInfo, WaitKind};
use base::time::Timestamp;
use client::{MasterClient, Method, app_path};
use serde_json::{Value, json as value};

use self::failures_by_app::FailuresByApp;
use self::progress::{ProgressBars, has_healthy_tasks};
use self::wait_reasons::{print_reasons, print_warnings};
use super::apps::status_path;
use super::deployments::{created_apps, removed_by_cancel, running_deployments, stopping_failure};
use super::events::ended_well;
use crate::args::{GREEN, Output, RED, WaitArgs};
use crate::host::ended_by_signal::StopSignals;
use crate::output::table::{paint, print_json};
use crate::output::terminal;

pub use wait_result::WaitResult;

/// Shortest pause between two polls. Each poll is a few cheap requests, and a shorter pause would not be noticed.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time for tasks that fail after the end of the deployment to run elsewhere. Masters try another machine after the first
/// failures on one, with pauses of a second or two.
const RECOVERY_MAX: Duration = Duration::from_secs(10);
/// Number of apps that are asked for one by one. The state of more apps comes as a list.
const APPS_ASKED_MAX: usize = 10;
/// Number of apps that one request for a list names. Ids have up to 512 bytes, and masters take 64 KiB of address and
/// headers.
const APPS_PER_LIST: usize = 100;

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
        }
    }

    /// A change that removes an app.
    pub fn removal(answer: &DeploymentResult, app: &str) -> Self {
        Self { removed: vec![absolute(app)], ..Self::update(answer, [app]) }
    }

    /// A change of a group or folder, which creates or updates some apps and removes others.
    pub fn of_many(
        answer: &DeploymentResult,
        source: String,
        changed: Vec<String>,
        removed: Vec<String>,
    ) -> Self {
        let apps = changed.iter().chain(&removed).map(String::as_str);
        Self { removed: removed.clone(), source: Some(source), ..Self::update(answer, apps) }
    }

    /// Returns what the result is about.
    fn subject(&self) -> String {
        self.source.clone().unwrap_or_else(|| self.apps.join(", "))
    }

    fn removes(&self, app: &str) -> bool {
        self.removed.iter().any(|removed| removed == app)
    }

    /// Whether an app or a deployment with this version is older than the change.
    fn is_after(&self, version: Option<Timestamp>) -> bool {
        version.is_some_and(|version| version < self.version)
    }

    /// Returns the earlier deployments that a failure of one of these apps has stopped, each with that app. The change has left
    /// the app as it is: otherwise it would have taken the place of the deployment.
    fn stopped_before(&self, deployments: &[DeploymentInfo]) -> Vec<(String, String)> {
        let stopped = deployments.iter().filter(|one| one.version < self.version).filter_map(|one| {
            let app = &stopping_failure(one)?.app;
            self.apps.contains(app).then(|| (one.id.clone(), app.clone()))
        });
        stopped.collect()
    }
}

/// Returns an app id with its leading slash.
fn absolute(app: &str) -> String {
    format!("/{}", app.trim_matches('/'))
}

/// Waits for a deployment as `args` say, and reports the result. With a `failures_max` of 0, failures do not
/// end the wait.
pub async fn wait_for_deployment(
    master: &MasterClient,
    output: Output,
    change: AcceptedChange,
    args: &WaitArgs,
    failures_max: u32,
) -> anyhow::Result<ExitCode> {
    wait_for_all(master, output, vec![change], args, failures_max).await
}

/// Waits for several deployments, one after another, and fails if one of them does. Programs get a list of their results.
pub async fn wait_for_all(
    master: &MasterClient,
    output: Output,
    changes: Vec<AcceptedChange>,
    args: &WaitArgs,
    failures_max: u32,
) -> anyhow::Result<ExitCode> {
    let (mut results, mut exit) = (Vec::new(), ExitCode::SUCCESS);
    for change in changes {
        let mut bars = ProgressBars::new(&change.apps, args.timeout);
        let outcome = follow(master, change, args, failures_max, &mut bars).await?;
        bars.end();
        let mut result = outcome.json();
        if let Err(reasons) = report(master, output, &outcome).await {
            exit = ExitCode::FAILURE;
            result["reasons"] = reasons.into();
        }
        results.push(result);
    }
    if output == Output::Json {
        print_json(&if results.len() == 1 { results.remove(0) } else { Value::Array(results) })?;
    }
    Ok(exit)
}

/// Shows a deployment while it is waited for.
pub trait DeploymentView {
    /// Shows the state of one poll.
    fn show(&mut self, status: &DeploymentStatus, now: Timestamp);

    /// Has the last word on whether the wait ends after that poll.
    fn verdict(&self, end: Option<WaitResult>) -> Option<WaitResult> {
        end
    }

    /// Takes what changes off the terminal.
    fn clear(&self);
}

pub async fn follow(
    master: &MasterClient,
    change: AcceptedChange,
    args: &WaitArgs,
    failures_max: u32,
    view: &mut impl DeploymentView,
) -> anyhow::Result<DeploymentReport> {
    anyhow::ensure!(
        !change.deployment.is_empty(),
        "the master accepted the change and named no deployment; `clusterctl deployments` lists those that run"
    );
    let started = Instant::now();
    retry_stopped(master, &change).await;
    let mut watch = DeploymentWatch {
        deployment: change.deployment.clone(),
        change,
        failures: FailuresByApp::default(),
        failures_max,
        was_running: false,
        created: Vec::new(),
        known_failures: None,
        late_failure: None,
    };
    let end = match args.detach {
        true => {
            // The change is accepted, whether or not the masters answer now.
            let status = fetch_status(master, &watch.change, &watch.deployment).await;
            watch.detach(status.ok())
        }
        false => {
            let signal = async { anyhow::Ok(StopSignals::listen()?.received().await) };
            tokio::select! {
                biased;
                signal = signal => {
                    let signal = signal?;
                    view.clear();
                    terminal::print_error(&watch.interrupt_text());
                    return Err(signal.into());
                }
                end = watch.until_ended(master, args.timeout, view) => end?,
            }
        }
    };
    let DeploymentWatch { deployment, change, created, .. } = watch;
    let (took, timeout) = (started.elapsed(), args.timeout);
    Ok(DeploymentReport { change, deployment, created, end, took, timeout })
}

/// Tries releases again that a failure had stopped before the change, if the change leaves their apps as they are. What was wrong
/// may be mended, such as an image that was built again. If a release cannot be tried again, the result of the wait has the
/// failure.
async fn retry_stopped(master: &MasterClient, change: &AcceptedChange) {
    // The change is accepted, whether or not the masters answer now.
    let deployments = running_deployments(master).await.unwrap_or_default();
    for (id, app) in change.stopped_before(&deployments) {
        if master.execute(Method::POST, &format!("/v2/deployments/{id}/retry"), None).await.is_ok() {
            terminal::print_error(&format!(
                "the release of {app} had stopped after a failure, and is tried again (deployment {id})"
            ));
        }
    }
}

/// Polls one deployment until it has ended.
struct DeploymentWatch {
    change: AcceptedChange,
    /// Id of the deployment to wait for. It changes when another deployment is already making the same change or a part of it, and
    /// when another change takes over some of the apps.
    deployment: String,
    failures: FailuresByApp,
    failures_max: u32,
    /// Whether a deployment of the apps was running since the wait began.
    was_running: bool,
    /// Apps that the deployment has created, as it was listed last.
    created: Vec<String>,
    /// Number of failures that the wait has taken into account since all tasks ran after the end of the deployment;
    /// `None` before that.
    known_failures: Option<u32>,
    /// Time of the first failure after the end of the deployment, and the result if the tasks do not recover.
    late_failure: Option<(Instant, WaitResult)>,
}

impl DeploymentWatch {
    /// Returns the result for a user who does not want to wait. A change that has altered nothing has no deployment, but another
    /// deployment may still be making the same change.
    fn detach(&mut self, status: Option<DeploymentStatus>) -> WaitResult {
        match status.filter(|status| !status.running && status.is_unchanged(&self.change)) {
            None => WaitResult::Detached,
            Some(DeploymentStatus { other_deployment: Some(other), .. }) => {
                self.deployment = other;
                WaitResult::Detached
            }
            Some(_) => WaitResult::Unchanged,
        }
    }

    /// Returns what Ctrl-C leaves behind.
    fn interrupt_text(&self) -> String {
        if self.known_failures.is_some() {
            return "interrupted; the deployment has finished, and its apps keep their new definitions"
                .to_owned();
        }
        format!(
            "interrupted; changes that a master has accepted continue. To cancel this one{}: clusterctl deployments \
             cancel {}",
            removed_by_cancel(&self.created),
            self.deployment
        )
    }

    /// Polls until the deployment has ended or the time is over.
    async fn until_ended(
        &mut self,
        master: &MasterClient,
        timeout: Duration,
        view: &mut impl DeploymentView,
    ) -> anyhow::Result<WaitResult> {
        let deadline = tokio::time::Instant::now() + timeout;
        master.discover_masters().await;
        let end = loop {
            let asked = Instant::now();
            // The client tries another master by itself when this one fails.
            let request = fetch_status(master, &self.change, &self.deployment);
            let Ok(status) = tokio::time::timeout_at(deadline, request).await else {
                break WaitResult::TimedOut;
            };
            let mut status = status?;
            view.show(&status, master.now());
            if status.needs_event(&self.change) {
                status.ended_well = ended_well(master, &self.deployment).await;
            }
            if let Some(end) = view.verdict(self.evaluate(status, Instant::now())) {
                break end;
            }
            if tokio::time::Instant::now() >= deadline {
                break WaitResult::TimedOut;
            }
            tokio::time::sleep(POLL_INTERVAL.max(asked.elapsed())).await;
        };
        if end != WaitResult::TimedOut {
            return Ok(end);
        }
        // If the deployment is over, it does not continue.
        let late = self.late_failure.take().and_then(|(_, late)| view.verdict(Some(late)));
        let unproven = self.known_failures.map(|_| WaitResult::Unproven);
        Ok(late.or(unproven).unwrap_or(end))
    }

    /// Returns the result if the wait has ended.
    fn evaluate(&mut self, status: DeploymentStatus, now: Instant) -> Option<WaitResult> {
        let worst = self.failures.record(&status, &self.change);
        if status.running {
            self.was_running = true;
            self.created.clone_from(&status.created);
            if let Some(end) = status.needed_decision(self.failures_max) {
                return Some(end);
            }
            let (app, failures) = worst.filter(|(_, count)| (1..=*count).contains(&self.failures_max))?;
            let is_new = status.created.contains(&app);
            return Some(WaitResult::Failing { app, failures, is_new });
        }
        if let Some(remainder) = status.remainder {
            self.deployment = remainder;
            return None;
        }
        if status.is_current(&self.change)
            && let Some(other) = status.other_deployment.clone()
        {
            // An app already has this definition, and another deployment is still bringing it about.
            self.deployment = other;
            return None;
        }
        if status.is_complete(&self.change) {
            let is_idle = status.is_unchanged(&self.change) && !self.was_running;
            let complete = if status.tells_proven() { WaitResult::Complete } else { WaitResult::Unwatched };
            return Some(if is_idle { WaitResult::Unchanged } else { complete });
        }
        if status.is_reverted(&self.change) {
            return Some(WaitResult::Reverted);
        }
        if status.has_reversal {
            return Some(WaitResult::Cancelled);
        }
        if !status.is_current(&self.change) {
            let late = self.late_failure.take().map(|(_, late)| late);
            return Some(match status.ended_well {
                Some(true) => late.unwrap_or(WaitResult::Followed),
                Some(false) => WaitResult::Replaced,
                None => WaitResult::Unknown,
            });
        }
        if status.has_outdated_tasks() {
            return Some(WaitResult::Cancelled);
        }
        let has_failed = |app: &ListedApp| app.finished.as_ref().is_some_and(|finished| finished.failed > 0);
        if let Some((app, _)) = status.apps.iter().find(|(_, app)| app.as_ref().is_some_and(has_failed)) {
            return Some(WaitResult::Exited { app: app.clone() });
        }
        self.await_tasks(&status, worst, now)
    }

    /// Waits for tasks that do not run, or not for long enough yet, although the deployment is over. The masters start
    /// a task that has failed again, also on another machine, so failures end the wait only if the app fails
    /// everywhere or for too long.
    fn await_tasks(
        &mut self,
        status: &DeploymentStatus,
        worst: Option<(String, u32)>,
        now: Instant,
    ) -> Option<WaitResult> {
        let (app, failures) = worst.unwrap_or_default();
        if status.runs_all(&self.change) && failures <= *self.known_failures.get_or_insert(failures) {
            // No task is missing any more.
            self.late_failure = self.late_failure.take().filter(|(_, late)| *late != WaitResult::Incomplete);
            return None;
        }
        let is_limit = (1..=failures).contains(&self.failures_max) && status.runs_nothing(&app);
        let result = match &mut self.known_failures {
            None => WaitResult::Incomplete,
            Some(known) => {
                *known = failures;
                WaitResult::Unstable { app: if failures > 0 { app } else { self.change.subject() } }
            }
        };
        let since = self.late_failure.take().map_or(now, |(since, _)| since);
        if is_limit || now.duration_since(since) >= RECOVERY_MAX {
            return Some(result);
        }
        self.late_failure = Some((since, result));
        None
    }
}

/// The state of a deployment and its apps at one poll.
pub struct DeploymentStatus {
    /// Whether the deployment is still listed.
    running: bool,
    /// What the deployment waits for, as the masters list it.
    waits: Vec<WaitInfo>,
    /// Apps that the deployment has created.
    created: Vec<String>,
    /// Whether another deployment reverts this one.
    has_reversal: bool,
    /// Id of the deployment that goes on with the other apps, if a change of some has cancelled this one.
    remainder: Option<String>,
    /// Id of another deployment, of an app that the change has left as it is.
    other_deployment: Option<String>,
    /// Whether the deployment was completed and not cancelled, by its last event. `None` if the masters no longer have that
    /// event, or were not asked for it: see [`Self::needs_event`].
    ended_well: Option<bool>,
    /// The changed apps; `None` for an app that does not exist.
    pub apps: Vec<(String, Option<ListedApp>)>,
}

async fn fetch_status(
    master: &MasterClient,
    change: &AcceptedChange,
    deployment: &str,
) -> anyhow::Result<DeploymentStatus> {
    let listed = running_deployments(master).await?;
    let found = listed.iter().find(|one| one.id == deployment);
    // It has the version of the change.
    let remainder = listed.iter().find(|one| found.is_none() && one.version == change.version);
    let apps = fetch_apps(master, &change.apps).await?;
    let left = apps.iter().filter(|(_, app)| change.is_after(app_version(app.as_ref())));
    let left: Vec<&String> = left.map(|(id, _)| id).collect();
    let other = listed.iter().find(|one| one.affected_apps.iter().any(|app| left.contains(&app)));
    Ok(DeploymentStatus {
        running: found.is_some(),
        waits: found.and_then(|one| one.waits.clone()).unwrap_or_default(),
        created: found.map(created_apps).unwrap_or_default(),
        has_reversal: listed.iter().any(|one| one.reverts.as_deref() == Some(deployment)),
        remainder: remainder.map(|one| one.id.clone()),
        other_deployment: other.map(|one| one.id.clone()),
        ended_well: None,
        apps,
    })
}

/// Returns the apps with these ids, and `None` for those that do not exist.
async fn fetch_apps(
    master: &MasterClient,
    ids: &[String],
) -> anyhow::Result<Vec<(String, Option<ListedApp>)>> {
    let mut apps = Vec::new();
    if ids.len() <= APPS_ASKED_MAX {
        for id in ids {
            let found = master.get_optional(&app_path(id)).await?;
            apps.push((id.clone(), found.map(|OneApp { app }| app)));
        }
        return Ok(apps);
    }
    let mut found = BTreeMap::new();
    for part in ids.chunks(APPS_PER_LIST) {
        let listed: AppList<AppOutline> = master.get(&format!("/v2/apps?ids={}", part.join(","))).await?;
        found.extend(listed.apps.into_iter().map(|app| (app.definition.id.clone(), app)));
    }
    apps.extend(ids.iter().map(|id| (id.clone(), found.remove(id))));
    Ok(apps)
}

impl DeploymentStatus {
    /// Returns the result if the deployment goes on only when a person decides. With a `failures_max` of 0 this waits for a machine
    /// that has what the others lack: something may start one on demand.
    fn needed_decision(&self, failures_max: u32) -> Option<WaitResult> {
        if let Some(wait) =
            self.waits.iter().find(|wait| wait.kept_unhealthy == Some(true) && failures_max > 0)
        {
            return Some(WaitResult::Unhealthy { app: wait.app.clone() });
        }
        let stops = |wait: &WaitInfo| match wait.cause() {
            WaitKind::Infeasible => failures_max > 0,
            cause => cause == WaitKind::Ports || is_decision(wait),
        };
        let wait = self.waits.iter().find(|wait| stops(wait) && wait.needs_person)?;
        let app = wait.app.clone();
        Some(match wait.cause() {
            WaitKind::Promotion => WaitResult::Canaries { app },
            WaitKind::Ports | WaitKind::Infeasible => WaitResult::Blocked { app },
            _ => WaitResult::Stopped { app, reason: wait.reason.clone() },
        })
    }

    /// Returns why the deployment waits for tasks of an app, and what a person has to do if it does not go on by
    /// itself. What a person has to decide is left out, since the result of the wait says it. The counts of tasks show that some
    /// are starting, so for those the reason is only what takes time, such as an image that is pulled.
    pub fn wait_reason(&self, app: &str) -> Option<String> {
        // The apps are asked for after the waits, and their tasks may have become healthy in between.
        let is_healthy =
            self.apps.iter().any(|(id, state)| id == app && state.as_ref().is_some_and(has_healthy_tasks));
        let is_over = move |wait: &WaitInfo| match wait.cause() {
            WaitKind::Health => is_healthy,
            // The deployment replaces it.
            cause => cause == WaitKind::OldTask,
        };
        let waits = || self.waits.iter().filter(move |wait| wait.app == app && !is_over(wait));
        let is_start = |wait: &WaitInfo| wait.cause() == WaitKind::Start && wait.advice.is_none();
        let told = waits().find(|wait| !is_start(wait) && !is_decision(wait)).map(reason_and_advice);
        told.or_else(|| waits().find_map(|wait| wait.progress.clone()))
    }

    /// Returns what holds an app up, beyond the usual steps of a start.
    pub fn obstacle(&self, app: &str) -> Option<String> {
        let is_obstacle = |wait: &WaitInfo| {
            wait.advice.is_some() || wait.cause() == WaitKind::Placement || wait.has_failed_check()
        };
        let mut waits = self.waits.iter().filter(|wait| wait.app == app);
        waits.find_map(|wait| is_obstacle(wait).then(|| reason_and_advice(wait)).or(wait.progress.clone()))
    }

    /// Returns what keeps an agent from ending the tasks of an app that is removed, and what a person has to do.
    pub fn removal_reason(&self, app: &str) -> Option<String> {
        let wait = self.waits.iter().find(|wait| wait.app == app && wait.cause() == WaitKind::End)?;
        let advice = wait.advice.as_ref().map(|advice| format!("to do: {advice}"));
        let parts = wait.obstacle_to_end().map(str::to_owned).into_iter().chain(advice);
        parts.reduce(|obstacle, advice| format!("{obstacle}; {advice}"))
    }

    /// Returns whether tasks find no room now. Other tasks may make room, or an agent may join, so the wait goes on.
    pub fn lacks_room(&self) -> bool {
        self.waits.iter().any(|wait| wait.cause() == WaitKind::Placement)
    }

    /// Returns whether a health check has failed. The task may still be starting, so the wait goes on.
    pub fn fails_health_checks(&self) -> bool {
        self.waits.iter().any(WaitInfo::has_failed_check)
    }

    /// Returns whether the masters have reverted the change after a failure.
    fn is_reverted(&self, change: &AcceptedChange) -> bool {
        let has_failed =
            |app: &ListedApp| app.last_failure.as_ref().is_some_and(|last| last.version == change.version);
        (self.has_reversal || self.ended_well == Some(false) && !self.is_current(change))
            && self.apps.iter().any(|(_, app)| app.as_ref().is_some_and(has_failed))
    }

    /// Returns whether each app is as the change wants it: removed, or in the state that `is_reached` looks for.
    fn all_reach(&self, change: &AcceptedChange, is_reached: impl Fn(&ListedApp) -> bool) -> bool {
        self.apps.iter().all(|(id, app)| match app {
            Some(app) => !change.removes(id) && is_reached(app),
            None => change.removes(id),
        })
    }

    /// Returns whether the apps are as the change wants them, and proven. It is called when the deployment is no longer
    /// listed. An app with a newer version was changed by another client, so it does not count as complete.
    fn is_complete(&self, change: &AcceptedChange) -> bool {
        self.all_reach(change, |app| {
            let ours = app.definition.version <= Some(change.version);
            ours && app.proven.unwrap_or_else(|| runs_all_tasks(app))
        })
    }

    /// Returns whether only the last event of the deployment tells how it ended: a newer change has followed, and the apps show
    /// the state of that one.
    fn needs_event(&self, change: &AcceptedChange) -> bool {
        !self.running && !self.has_reversal && !self.is_complete(change) && !self.is_current(change)
    }

    /// Returns whether the masters say which apps are proven. Masters of earlier versions do not.
    fn tells_proven(&self) -> bool {
        self.apps.iter().filter_map(|(_, app)| app.as_ref()).all(|app| app.proven.is_some())
    }

    /// Returns whether all tasks run, for however short a time, and removed apps are gone. An agent may join at any time, so the
    /// tasks of a `perAgent` app may also be starting. It needs none on agents without room, unless that is all of them.
    fn runs_all(&self, change: &AcceptedChange) -> bool {
        self.all_reach(change, |app| {
            let starting = app.tasks_staged.filter(|_| app.definition.per_agent).unwrap_or(0);
            let present = done_or_running(app) + starting;
            let left_out = app.agents_without_room.filter(|_| present > 0).unwrap_or(0);
            present + u64::from(left_out) >= app.definition.instances
        })
    }

    /// Returns whether tasks run an earlier definition. A deployment that was not cancelled leaves no such tasks, except those of
    /// apps without instances, which may still be ending, and those of a `perAgent` app on agents without room.
    fn has_outdated_tasks(&self) -> bool {
        let apps = self.apps.iter().filter_map(|(_, app)| app.as_ref());
        let mut apps = apps.filter(|app| app.definition.instances != 0 && app.agents_without_room.is_none());
        apps.any(|app| app.tasks_outdated > Some(0))
    }

    /// Returns whether no task of an app runs.
    fn runs_nothing(&self, id: &str) -> bool {
        let found = self.apps.iter().find(|(app, _)| app == id).and_then(|(_, found)| found.as_ref());
        found.is_some_and(|app| app.tasks_running == Some(0))
    }

    /// Returns whether no app was changed after this change.
    fn is_current(&self, change: &AcceptedChange) -> bool {
        self.apps.iter().all(|(id, app)| match app {
            None => change.removes(id),
            Some(app) => app.definition.version.is_some_and(|version| version <= change.version),
        })
    }

    /// Returns whether the change altered nothing: every app has an older version than the change.
    fn is_unchanged(&self, change: &AcceptedChange) -> bool {
        change.removed.is_empty()
            && self.apps.iter().all(|(_, app)| change.is_after(app_version(app.as_ref())))
    }
}

/// Returns the version of an app, unless it does not exist.
pub fn app_version(app: Option<&ListedApp>) -> Option<Timestamp> {
    app?.definition.version
}

/// Whether an app has as many running tasks as it wants.
pub fn runs_all_tasks(app: &ListedApp) -> bool {
    app.scheduled_runs.is_some() || done_or_running(app) >= app.definition.instances
}

/// Returns how many instances of an app run, or have exited with 0 for good.
fn done_or_running(app: &ListedApp) -> u64 {
    app.tasks_running.unwrap_or(0) + app.finished.as_ref().map_or(0, |finished| u64::from(finished.succeeded))
}

/// Whether a deployment waits for a decision. The result of the wait names the choices.
pub fn is_decision(wait: &WaitInfo) -> bool {
    matches!(wait.cause(), WaitKind::Failure | WaitKind::Promotion)
}

/// Returns the reason of a wait and what a person has to do, unless the result of the wait says that.
pub fn reason_and_advice(wait: &WaitInfo) -> String {
    match wait.advice.as_ref().filter(|_| !is_decision(wait)) {
        Some(advice) => format!("{}; to do: {advice}", wait.reason),
        None => wait.reason.clone(),
    }
}

/// Number of apps whose reasons are shown. A change may have thousands that wait for the same.
const APPS_EXPLAINED_MAX: usize = 10;

/// The result of a wait, with what is needed to print it.
pub struct DeploymentReport {
    /// The change that was made.
    change: AcceptedChange,
    /// Id of the deployment that was waited for.
    deployment: String,
    /// Apps that the deployment has created.
    created: Vec<String>,
    /// How the wait ended.
    pub end: WaitResult,
    /// Duration of the wait.
    took: Duration,
    /// Maximum duration of the wait. The last poll may end a little later.
    timeout: Duration,
}

/// Prints the result for people. If it is no success, returns for programs why each app does not run.
async fn report(master: &MasterClient, output: Output, outcome: &DeploymentReport) -> Result<(), Vec<Value>> {
    let DeploymentReport { change, end, .. } = outcome;
    let described = outcome.describe();
    if result_word(end).1 {
        if output == Output::Table {
            terminal::print(&format!("{} {}: {described}", paint(GREEN, "ok"), change.subject()));
        }
        if *end == WaitResult::Complete {
            for app in change.apps.iter().filter(|app| !change.removes(app)).take(APPS_ASKED_MAX) {
                print_warnings(app, &master.get(&status_path(app)).await.unwrap_or_default());
            }
        }
        return Ok(());
    }
    terminal::print_error(&format!("{} {}: {described}", paint(RED, "failed"), change.subject()));
    if matches!(end, WaitResult::Replaced | WaitResult::Unknown) {
        // The apps wait for what the newer change needs.
        return Err(Vec::new());
    }
    let failed = end.failed_app();
    let others = change.apps.iter().filter(|app| Some(*app) != failed);
    let mut reasons = Vec::new();
    for app in failed.into_iter().chain(others) {
        // A line of progress may have said the reason. Who reads a log looks at its end.
        reasons.extend(print_reasons(master, app, change.version, &described).await);
        if reasons.len() == APPS_EXPLAINED_MAX {
            terminal::print_error("  `clusterctl status` lists all apps that have problems");
            break;
        }
    }
    Err(reasons)
}

fn result_word(end: &WaitResult) -> (&'static str, bool) {
    match end {
        WaitResult::Complete | WaitResult::Unwatched | WaitResult::Followed => ("complete", true),
        WaitResult::Unknown => ("unknown", false),
        WaitResult::Unchanged => ("unchanged", true),
        WaitResult::Detached => ("accepted", true),
        WaitResult::TimedOut | WaitResult::Unproven => ("timed out", false),
        WaitResult::Cancelled => ("cancelled", false),
        WaitResult::Replaced => ("replaced", false),
        WaitResult::Incomplete => ("incomplete", false),
        WaitResult::Unstable { .. } => ("unstable", false),
        WaitResult::Exited { .. } => ("exited", false),
        WaitResult::Stopped { .. } => ("stopped", false),
        WaitResult::Blocked { .. } => ("blocked", false),
        WaitResult::Unhealthy { .. } => ("unhealthy", false),
        WaitResult::Reverted => ("reverted", false),
        WaitResult::Canaries { .. } => ("canaries", true),
        WaitResult::Failing { .. } => ("failing", false),
    }
}

impl DeploymentReport {
    pub fn has_succeeded(&self) -> bool {
        result_word(&self.end).1
    }

    /// Returns the result for programs.
    pub fn json(&self) -> Value {
        let Self { change, deployment, end, took, .. } = self;
        value!({"deploymentId": deployment, "version": change.version, "apps": change.apps,
            "result": result_word(end).0, "message": self.describe(), "seconds": took.as_secs_f64()})
    }

    /// Says how the wait ended and, unless all is well, what to do next.
    pub fn describe(&self) -> String {
        let id = &self.deployment;
        let app = self.end.failed_app().or(self.change.apps.first()).map_or("", String::as_str);
        match &self.end {
            WaitResult::Complete => format!("deployment {id} is complete, {:.1} s", self.took.as_secs_f64()),
            WaitResult::Unwatched => format!(
                "deployment {id} is complete, {:.1} s. The masters are of an earlier version, which does not report \
                 whether the tasks stayed up for `minHealthySeconds`; to check: clusterctl status {app}",
                self.took.as_secs_f64()
            ),
            WaitResult::Followed => format!(
                "deployment {id} is complete, {:.1} s. A newer change has followed; to see the current state: \
                 clusterctl status {app}",
                self.took.as_secs_f64()
            ),
            WaitResult::Unknown => format!(
                "a newer change has followed, and the masters no longer know how deployment {id} ended. To see the \
                 current state: clusterctl status {app}"
            ),
            WaitResult::Unchanged => {
                let one = if self.change.apps.len() == 1 { app } else { "APP" };
                format!(
                    "the apps already have this definition, nothing to do. To start new tasks, for example to pull \
                     an image again: clusterctl restart {one}"
                )
            }
            WaitResult::Detached => format!("deployment {id} is accepted; `clusterctl deployments` shows it"),
            WaitResult::TimedOut => format!(
                "not complete after {} s. The deployment continues; to cancel it{}: clusterctl deployments cancel {id}",
                self.timeout.as_secs(),
                removed_by_cancel(&self.created)
            ),
            WaitResult::Unproven => format!(
                "deployment {id} has finished, but after {} s not every task has stayed up for `minHealthySeconds`. To \
                 see why: clusterctl status {app}",
                self.timeout.as_secs()
            ),
            WaitResult::Failing { app, failures, is_new: true } => {
                let way_out = match self.change.apps.len() {
                    1 => format!("to remove the new app: clusterctl remove {app}"),
                    // The deployment holds all of them.
                    _ => format!(
                        "to roll back{}: clusterctl deployments cancel {id}, or, once that deployment has finished, \
                         clusterctl remove {app}",
                        removed_by_cancel(&self.created)
                    ),
                };
                format!(
                    "{app} has failed {failures} times. It keeps restarting until you deploy a corrected file; {way_out}"
                )
            }
            WaitResult::Failing { app, failures, is_new: false } => format!(
                "{app} has failed {failures} times. It keeps restarting until you deploy a corrected file; to roll \
                 back: clusterctl deployments cancel {id}"
            ),
            WaitResult::Incomplete => format!(
                "deployment {id} has finished, but not every task is running (a command that exits is restarted). To \
                 see why: clusterctl status {app}"
            ),
            WaitResult::Cancelled => {
                format!(
                    "deployment {id} was cancelled. To see the current state: clusterctl releases list {app}"
                )
            }
            WaitResult::Replaced => format!(
                "a newer change has replaced deployment {id}. To see the current state: clusterctl \
                 releases list {app}"
            ),
            WaitResult::Unstable { app: unstable } => format!(
                "tasks of {unstable} exit soon after starting. They keep restarting until you deploy a \
                 corrected file; to see the failures: clusterctl status {app}"
            ),
            WaitResult::Exited { app } => {
                format!(
                    "a task of {app} has failed, and its `restart` policy does not replace it. Deploying again runs it once more"
                )
            }
            WaitResult::Stopped { app, reason } => format!(
                "the release of {app} is stopped: {reason}. Old tasks keep running, and are restarted if they \
                 exit. To roll back: clusterctl deployments cancel {id}; to try again: clusterctl deployments \
                 retry {id}; or deploy a corrected file"
            ),
            WaitResult::Blocked { app } => format!(
                "{app} fits on no agent, and stays pending. Deploy a corrected file, or roll back: \
                 clusterctl deployments cancel {id}"
            ),
            WaitResult::Unhealthy { app } => format!(
                "{app} is unhealthy. The deployment continues if its health check passes after all. Deploy a corrected \
                 file, or roll back: clusterctl deployments cancel {id}"
            ),
            WaitResult::Reverted => format!(
                "a new task failed, and the definitions before the change are restored. To see the failure: \
                 clusterctl status {app}; then fix it and deploy again"
            ),
            WaitResult::Canaries { app } => format!(
                "canaries are running alongside the old tasks. To promote them: clusterctl promote {app}; to roll back: \
                 clusterctl deployments cancel {id}"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
