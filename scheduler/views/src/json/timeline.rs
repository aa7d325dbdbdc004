//! Merges the releases, versions, failures and past problems that the state keeps into one timeline.

use std::cmp::Reverse;

use api::{Timeline, TimelineEvent};
use base::ids::GroupId;
use base::time::Timestamp;
use diagnosis::alerts::one_line;
use state::{AppEntry, GroupRelease, Incident, State};

use super::releases::origin;
use crate::documents::definitions::runs;

const EVENTS_MAX: usize = 200;

/// Returns what has happened to the app with this path, or in the group.
pub fn timeline(state: &State, path: &GroupId) -> Timeline {
    let app = state.app_by_path(path.as_str());
    // Old versions have to be decoded, and only the apps with the latest events can contribute.
    let mut apps: Vec<_> = state.apps_below(path.as_str()).chain(app).collect();
    apps.sort_by_cached_key(|entry| {
        Reverse(entry.failures.last().map(|failure| failure.at).max(Some(entry.app.version)))
    });
    let mut events = Vec::new();
    for entry in apps.into_iter().take(EVENTS_MAX) {
        events.extend(version_events(entry));
        events.extend(entry.failures.iter().map(|failure| {
            event(
                failure.at,
                "crash",
                entry.app.id.as_str(),
                format!("on {}: {}", failure.host, failure.reason()),
            )
        }));
    }
    for (group, releases) in &state.group_releases {
        let is_own = |version| app.is_some_and(|entry| entry.versions.timestamps().any(|own| own == version));
        let shown =
            releases.iter().filter(|release| path.contains(group.as_str()) || is_own(release.version));
        events.extend(
            shown.map(|release| event(release.version, "release", group.as_str(), release_text(release))),
        );
    }
    let incidents = state.alerting.incidents.iter().filter(|(subject, _)| path.contains(subject));
    for Incident { alert, began_at, ended_at } in incidents.flat_map(|(_, own)| own.iter()) {
        let text = if alert.reason.is_empty() { &alert.summary } else { &alert.reason };
        events.push(event(*began_at, "problem", &alert.subject, text.clone()));
        events.extend(
            ended_at.map(|at| event(at, "resolved", &alert.subject, format!("no longer: {}", alert.summary))),
        );
    }
    events.sort_by_key(|event| event.at);
    Timeline { events: events.into_iter().rev().take(EVENTS_MAX).collect() }
}

fn event(at: Timestamp, kind: &'static str, subject: &str, text: String) -> TimelineEvent {
    TimelineEvent { at, kind: kind.into(), subject: subject.to_owned(), text }
}

fn version_events(entry: &AppEntry) -> impl Iterator<Item = TimelineEvent> {
    let mut config_before = None;
    entry.versions.iter().map(move |app| {
        let config = app.config_version();
        let has_other_tasks =
            config_before.replace(config).map_or(config == app.version, |before| before != config);
        let is_return =
            config < app.version || entry.inputs_of(config).is_some_and(|inputs| inputs.is_restored);

        let (kind, text) = match entry.scale_decisions.iter().find(|decision| decision.version == app.version)
        {
            Some(decision) => ("autoscale", format!("scaled {decision}")),
            None if !has_other_tasks => ("scale", format!("scaled to {}", app.instances)),
            None if is_return => ("deployment", format!("rolled back to {}", one_line(&runs(app)))),
            None => ("deployment", format!("deployed {}", one_line(&runs(app)))),
        };
        event(app.version, kind, app.id.as_str(), text)
    })
}

fn release_text(release: &GroupRelease) -> String {
    let origin = origin(release);
    let commit = origin.short_commit().map(|commit| format!(" from {commit}")).unwrap_or_default();
    let message = origin.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
    format!("release {} by {}{commit}{message}", origin.number, origin.author())
}
