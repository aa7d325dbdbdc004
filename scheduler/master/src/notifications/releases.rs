//! Decides which releases the channels hear of, and when: once each, when all of its apps have served, and again if it fails later.
//! Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use planner::bad_releases::{TRIAL_MILLIS, TrialReports};
use state::{ActionKind, Deployment, GroupRelease, State};

use crate::context::notifier::{News, NewsKind};

/// The changes whose deployment is done, by their version and subject: the group if they are one of its releases, or else an app.
#[derive(Debug, Default)]
pub(super) struct ReleaseNews(BTreeMap<(Timestamp, String), FollowedChange>);

#[derive(Debug)]
struct FollowedChange {
    apps: Vec<AppId>,
    kind: NewsKind,
    /// Its number, author and message.
    origin: Option<String>,
    announced_at: Option<Timestamp>,
}

impl ReleaseNews {
    /// Follows a deployment that is done. That of a new app is done as soon as its tasks run, if only for a moment.
    pub fn follow(&mut self, state: &State, deployment: &Deployment) {
        let starts = [ActionKind::StartApplication, ActionKind::RestartApplication];
        for app in
            deployment.actions().filter(|action| starts.contains(&action.kind)).map(|action| &action.app)
        {
            let group = GroupId::of_app(app);
            let release = state.releases_of_group(&group).iter().rfind(|it| it.version == deployment.version);
            let is_whole = release.is_some_and(|release| {
                let is_project = state.project_name(group.as_str()).is_some();
                is_project || !group.is_root() && release.changed_definitions().nth(1).is_some()
            });
            let goes_back = deployment.reverts.is_some()
                || release.is_some_and(|release| release.returns_to.is_some() || release.is_automatic());

            let subject = if is_whole { group.to_string() } else { app.to_string() };
            let change = self.0.entry((deployment.version, subject)).or_insert_with(|| FollowedChange {
                apps: Vec::new(),
                kind: if goes_back { NewsKind::RolledBack } else { NewsKind::Released },
                origin: release.map(|release| origin(release)),
                announced_at: None,
            });
            change.apps.push(app.clone());
        }
    }

    /// Returns what is due, and forgets the changes that were replaced or are past their trial.
    pub fn take_due(&mut self, state: &State, trials: &TrialReports, now: Timestamp) -> Vec<News> {
        let mut due = Vec::new();
        self.0.retain(|(version, subject), change| {
            let news = |kind, detail| News { detail, ..News::new(subject.clone(), kind) };
            let entries = Vec::from_iter(change.apps.iter().filter_map(|app| state.app(app)));
            if let Some(failure) = entries.iter().find_map(|entry| state.recorded_failure(entry, *version)) {
                let origin = change.origin.as_ref().map(|origin| format!(" ({origin})")).unwrap_or_default();
                due.push(news(
                    NewsKind::ReleaseFailed,
                    Some(format!("{}: {}{origin}", failure.app, failure.cause)),
                ));
                return false;
            }
            if let Some(announced_at) = change.announced_at {
                return now.millis_since(announced_at) < 2 * TRIAL_MILLIS;
            }

            // Scaling keeps a release, but to suspend an app proves nothing.
            let is_in_force = entries.len() == change.apps.len()
                && entries.iter().all(|entry| {
                    let app = &entry.app;
                    *version >= if app.instances == 0 { app.version } else { app.config_version() }
                });
            let mut own_trials = trials.values().filter(|trial| trial.change == *version);
            let is_in_doubt =
                own_trials.any(|trial| trial.doubt_until > Some(now) || trial.failure.is_some());
            if is_in_force && !is_in_doubt && entries.iter().all(|entry| state.is_proven(entry, now)) {
                change.announced_at = Some(now);
                due.push(news(change.kind, change.origin.clone()));
            }
            is_in_force
        });
        due
    }
}

fn origin(release: &GroupRelease) -> String {
    match release.note.message.as_str() {
        "" => release.title(),
        message => format!("{}: {message}", release.title()),
    }
}
