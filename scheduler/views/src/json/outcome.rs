//! The JSON of the verdict on a change, which `diagnosis::outcome` gives. `reasons` adds why apps do not run.

mod reasons;

use std::collections::{BTreeMap, BTreeSet};

use api::{AppOutcome, OutcomeFailure, OutcomeInfo, WaitInfo, WaitKind};
use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use diagnosis::outcome::{
    AppStage, Change, Ending, FailureKind, Observed, Outcome, Patience, Verdict, outcome,
};
use diagnosis::problems::{SilentCounts, serving_count};
use state::{AppEntry, Condition, State};

use super::deployment::wait_info;
use super::ingress::routes_of_app;
use super::measured_agents::MeasuredAgents;
pub use reasons::explain;

/// A change, with all that its verdict depends on besides the state.
#[derive(Clone, Copy, Debug)]
pub struct Inquiry<'a> {
    /// The change.
    pub change: &'a Change,
    /// How long the client is willing to wait.
    pub patience: Patience,
    /// What the leader has measured.
    pub measured: &'a MeasuredAgents,
    /// How its deployment has ended, if that is known.
    pub ending: Option<&'a Ending>,
    /// The apps whose stopped containers are about to start.
    pub starting: &'a BTreeSet<AppId>,
}

fn judge(state: &State, inquiry: Inquiry<'_>, now: Timestamp) -> Outcome {
    let Inquiry { change, patience, measured, ending, starting } = inquiry;
    let unserved =
        |app: &AppId| routes_of_app(state, app, measured, now).into_iter().find_map(|route| route.problem);
    let observed = Observed {
        reports: &measured.queue_reports,
        agents: &measured.conditions,
        failing_routes: &measured.failing_routes,
        trials: &measured.trials,
        ending,
        starting,
        unserved: &unserved,
    };
    outcome(state, change, patience, observed, now)
}

/// Describes how a change stands at `now`.
pub fn outcome_info(state: &State, inquiry: Inquiry<'_>, now: Timestamp) -> OutcomeInfo {
    let Outcome { verdict, deployment, waits, apps, words } = judge(state, inquiry, now);
    let mut waits_by_app = BTreeMap::<AppId, Vec<WaitInfo>>::new();
    for wait in waits {
        waits_by_app.entry(wait.app.clone()).or_default().push(wait_info(
            state,
            wait,
            &inquiry.measured.standings,
        ));
    }

    let describe = |(app, stage): &(AppId, AppStage)| {
        let waits = waits_by_app.get(app).map_or(&[][..], Vec::as_slice);
        let info = match state.app(app) {
            Some(entry) => app_outcome(state, entry, *stage, waits, inquiry.measured, now),
            None => removed_app(waits),
        };
        AppOutcome { id: app.to_string(), state: stage.name().into(), ..info }
    };
    let (phase, result) = keywords(&verdict);
    OutcomeInfo {
        version: inquiry.change.version,
        deployment_id: deployment.map(|id| id.to_string()),
        project: inquiry.change.project.as_ref().map(ToString::to_string),
        phase: phase.into(),
        result: result.into(),
        message: words.message,
        notes: words.notes,
        next: words.next,
        failure: verdict.failure().map(|failure| OutcomeFailure {
            app: failure.app.to_string(),
            cause: failure.cause.clone(),
            last_lines: Vec::new(),
            requests: Vec::new(),
        }),
        apps: apps.iter().map(describe).collect(),
        ..OutcomeInfo::default()
    }
}

/// Returns the verdict on the last change of an app or a group, or on the one that the masters have just rolled back, if it has
/// failed. What has happened to a definition that had worked, such as the loss of a machine, is no failure of its release.
pub fn failed_release(
    state: &State,
    path: &str,
    measured: &MeasuredAgents,
    now: Timestamp,
) -> Option<OutcomeInfo> {
    let change = Change::at(state, path, None)?;
    let inquiry = Inquiry {
        change: &change,
        patience: Patience::default(),
        measured,
        ending: None,
        starting: &BTreeSet::new(),
    };
    is_at_fault(state, &judge(state, inquiry, now).verdict).then(|| outcome_info(state, inquiry, now))
}

/// Whether the change with this version has failed because of its definitions, going by the state alone.
pub(super) fn has_failed(state: &State, group: &GroupId, version: Timestamp, now: Timestamp) -> bool {
    let Some(mut change) = Change::at(state, group.as_str(), Some(version)) else { return false };
    change.apps.retain(|app| state.app(app).is_some_and(|entry| entry.versions.get(version).is_some()));

    let measured = &MeasuredAgents::default();
    let inquiry = Inquiry {
        change: &change,
        patience: Patience::default(),
        measured,
        ending: None,
        starting: &BTreeSet::new(),
    };
    let verdict = judge(state, inquiry, now).verdict;
    verdict.failure().is_some_and(|failure| failure.kind != FailureKind::Unserved)
        && is_at_fault(state, &verdict)
}

fn is_at_fault(state: &State, verdict: &Verdict) -> bool {
    verdict.failure().is_some_and(|failure| match failure.kind {
        FailureKind::Stopped | FailureKind::Reverted | FailureKind::Unserved | FailureKind::Errors => true,
        FailureKind::Unreachable => false,
        _ => state.app(&failure.app).is_some_and(|entry| {
            !entry.has_stable_config() || entry.rejection_of(entry.app.config_version()).is_some()
        }),
    })
}

fn keywords(verdict: &Verdict) -> (&'static str, &'static str) {
    let failure = match verdict {
        Verdict::Deploying => return ("running", "deploying"),
        Verdict::Watching | Verdict::WatchingVisitors | Verdict::Concluding(_) => {
            return ("running", "watching");
        }
        Verdict::Canaries(_) => return ("paused", "canaries"),
        Verdict::Complete | Verdict::Followed => return ("succeeded", "complete"),
        Verdict::Unchanged => return ("succeeded", "unchanged"),
        Verdict::Cancelled => "cancelled",
        Verdict::Replaced => "replaced",
        Verdict::Unknown => "unknown",
        Verdict::Failed(failure) => match failure.kind {
            FailureKind::Stopped => "stopped",
            FailureKind::Reverted => "reverted",
            FailureKind::Failing(_) => "failing",
            FailureKind::Blocked => "blocked",
            FailureKind::Unhealthy => "unhealthy",
            FailureKind::Exited => "exited",
            FailureKind::Unstable => "unstable",
            FailureKind::Incomplete => "incomplete",
            FailureKind::Unreachable => "unreachable",
            FailureKind::Unserved => "unserved",
            FailureKind::Errors => "errors",
        },
    };
    ("failed", failure)
}

/// `waits` are those of its deployment.
fn app_outcome(
    state: &State,
    entry: &AppEntry,
    stage: AppStage,
    waits: &[WaitInfo],
    measured: &MeasuredAgents,
    now: Timestamp,
) -> AppOutcome {
    let app = &entry.app;
    let count = |counts: &dyn Fn(&state::Task) -> bool| {
        state.tasks_of(&app.id).filter(|task| counts(task)).count() as u32
    };
    let serving = serving_count(state, entry, &SilentCounts::of(state, &measured.conditions, &app.id), now);

    // The deployment replaces old tasks, whatever is wrong with them. That tasks are starting, the counts show.
    let current = || waits.iter().filter(|wait| wait.cause() != WaitKind::OldTask && !wait.is_decision());
    let is_usual_start = |wait: &WaitInfo| wait.cause() == WaitKind::Start && wait.advice.is_none();
    let is_obstacle = |wait: &&WaitInfo| {
        wait.advice.is_some()
            || matches!(wait.cause(), WaitKind::Placement | WaitKind::Readiness)
            || wait.check_failed == Some(true)
    };
    let obstacle = current().find(is_obstacle).map(WaitInfo::reason_and_advice);
    let progress = current().find_map(|wait| wait.progress.clone());
    let crash = match entry.failures_of_tasks().next() {
        Some(failure) if stage == AppStage::Restarting => Some(failure.reason().to_owned()),
        _ => None,
    };
    let first = current().find(|wait| !is_usual_start(wait)).map(WaitInfo::reason_and_advice);

    let up_to_date = count(&|task| task.is_serving() && !task.is_outdated(app));
    let mut urls = Vec::new();
    if up_to_date > 0 && stage == AppStage::Starting {
        let routes = routes_of_app(state, &app.id, measured, now).into_iter();
        urls.extend(routes.filter(|route| route.problem.is_none()).map(|route| route.url));
    }

    AppOutcome {
        up_to_date,
        urls,
        instances: Some(app.instances),
        per_agent: app.per_agent,
        running: count(&|task| task.condition == Condition::Running),
        staged: count(&|task| matches!(task.condition, Condition::Provisioned | Condition::Staging)),
        completed: state.finished_or_kept(entry).succeeded,
        healthy: (!app.health_checks.is_empty()).then_some(serving as u32),
        is_held_up: obstacle.is_some() || crash.is_some() || first.is_none() && progress.is_some(),
        waits_for: obstacle.or(first).or(progress).or(crash).or_else(|| watch_reason(state, entry, stage)),
        lacks_room: waits.iter().any(|wait| wait.cause() == WaitKind::Placement),
        fails_checks: waits.iter().any(|wait| wait.check_failed == Some(true)),
        standing: waits.iter().find_map(|wait| wait.standing.clone()),
        ..AppOutcome::default()
    }
}

/// Says for how long the tasks of an app have to go on once its deployment is over.
fn watch_reason(state: &State, entry: &AppEntry, stage: AppStage) -> Option<String> {
    let app = &entry.app;
    let running = || state.tasks_of(&app.id).filter(|task| task.condition == Condition::Running);
    if stage != AppStage::Starting
        || state.deployment_of(&app.id).is_some()
        || running().count() < app.instances as usize
    {
        return None;
    }
    if running().any(|task| !task.is_healthy()) {
        return Some(format!("not all tasks are healthy; `clusterctl status {}` says why", app.id));
    }
    let seconds = app.upgrade_strategy.release.min_healthy_millis() / 1000;
    (seconds > 0).then(|| format!("tasks must stay up for at least {seconds} s (`minHealthySeconds`)"))
}

/// Says what keeps an agent from ending the tasks, and what a person has to do.
fn removed_app(waits: &[WaitInfo]) -> AppOutcome {
    let waits_for = waits.iter().find(|wait| wait.cause() == WaitKind::End).and_then(|wait| {
        let advice = wait.advice.as_ref().map(|advice| format!("to do: {advice}"));
        wait.agent_problem
            .clone()
            .into_iter()
            .chain(advice)
            .reduce(|obstacle, advice| format!("{obstacle}; {advice}"))
    });
    AppOutcome { is_held_up: waits_for.is_some(), waits_for, ..AppOutcome::default() }
}
