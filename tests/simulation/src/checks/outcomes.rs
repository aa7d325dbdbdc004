//! The verdict on a change, as a client would get it after each entry.
//!
//! I82: "succeeded" means that the new definitions serve. I83: a failure names an app that has failed.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use diagnosis::outcome::{Change, Ending, FailureKind, Observed, Patience, Verdict, outcome};
use state::agent_condition::ObservedConditions;
use state::{ActionKind, AppEntry, Deployment, Event, State};

use super::Checks;
use crate::master::ObservedEntry;
use crate::queue::Millis;

/// More would only take time.
const FOLLOWED_MAX: usize = 3;

/// A change that somebody waits for.
#[derive(Debug)]
pub(super) struct FollowedChange {
    change: Change,
    ending: Option<Ending>,
}

fn change_of(deployment: &Deployment) -> Change {
    let apps_with = |is_removed: bool| {
        let actions =
            deployment.actions().filter(|action| (action.kind == ActionKind::StopApplication) == is_removed);
        Vec::from_iter(BTreeSet::from_iter(actions.map(|action| action.app.clone())))
    };
    Change {
        version: deployment.version,
        apps: apps_with(false),
        removed: apps_with(true),
        ..Change::default()
    }
}

/// Whether enough tasks of the current definition have run well for the whole watch, or have completed.
fn serves(state: &State, entry: &AppEntry) -> bool {
    let app = &entry.app;
    let watch_millis = app.upgrade_strategy.release.min_healthy_millis();
    let good = state.tasks_of(&app.id).filter(|task| {
        let has_lasted = task.started_at.is_some_and(|at| state.now.millis_since(at) >= watch_millis);
        !task.is_outdated(app) && task.is_serving() && has_lasted
    });
    let wanted = if app.per_agent { app.instances.min(1) } else { app.instances };
    app.schedule.is_some() || good.count() as u32 + state.finished_or_kept(entry).succeeded >= wanted
}

fn has_failed(state: &State, app: &AppId, kind: FailureKind) -> bool {
    // A rollback removes an app that the change had added.
    let Some(entry) = state.app(app) else { return kind == FailureKind::Reverted };
    match kind {
        FailureKind::Blocked | FailureKind::Incomplete if entry.app.per_agent => {
            let has_task =
                |agent: &AgentId| state.tasks_of(app).any(|task| task.agent == *agent && task.is_serving());
            !state.agents.keys().all(has_task) || entry.task_summary.outdated > 0
        }
        FailureKind::Blocked | FailureKind::Unhealthy | FailureKind::Incomplete => {
            !serves(state, entry) || entry.task_summary.outdated > 0
        }
        FailureKind::Unreachable | FailureKind::Unserved | FailureKind::Errors => true,
        _ => !entry.failures.is_empty(),
    }
}

impl Checks {
    pub(super) fn check_outcomes(&mut self, now: Millis, entry: &ObservedEntry) {
        let mut followed = std::mem::take(&mut self.followed_changes);
        let mut has_ended = false;
        for event in &entry.applied.events {
            match event {
                Event::DeploymentStarted { deployment } if deployment.version == entry.after.root_version => {
                    followed.push(FollowedChange { change: change_of(deployment), ending: None });
                }
                Event::DeploymentDone { .. } | Event::DeploymentCancelled { .. } => has_ended = true,
                _ => {}
            }
        }
        followed.drain(..followed.len().saturating_sub(FOLLOWED_MAX));

        if has_ended {
            let latest = [Arc::new(entry.applied.clone())];
            for one in &mut followed {
                one.ending = Ending::find(&latest, &one.change).or(one.ending.take());
            }
        }
        followed.retain(|one| self.check_verdict(now, &entry.after, one).is_open());
        self.followed_changes = followed;
    }

    fn check_verdict(&mut self, now: Millis, state: &State, followed: &FollowedChange) -> Verdict {
        let FollowedChange { change, ending } = followed;
        let observed = Observed {
            reports: &Default::default(),
            agents: &ObservedConditions::default(),
            failing_routes: &Default::default(),
            trials: &Default::default(),
            ending: ending.as_ref(),
            starting: &BTreeSet::new(),
            unserved: &|_| None,
        };
        let verdict = outcome(state, change, Patience::default(), observed, state.now).verdict;

        if verdict.is_success() {
            let current = change.apps.iter().filter_map(|app| state.app(app));
            for entry in current.filter(|entry| entry.app.version <= change.version) {
                self.require(serves(state, entry), now, "I82", || {
                    format!(
                        "the change {} has succeeded, but {} does not serve",
                        change.version, entry.app.id
                    )
                });
            }
        }
        if let Some(failure) = verdict.failure() {
            self.require(has_failed(state, &failure.app, failure.kind), now, "I83", || {
                format!("the change {} is blamed on an app that has not failed: {failure:?}", change.version)
            });
        }
        verdict
    }
}
