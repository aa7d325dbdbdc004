//! The releases of a group, and when it expires.

use api::{ExpiryInfo, GroupReleaseInfo, ReleaseList, ReleaseOrigin};
use base::ids::GroupId;
use base::time::Timestamp;
use spec::app::App;
use state::{GroupRelease, State};

/// Returns the release that has made this version of an app, if one has.
pub fn origin_of(state: &State, app: &App) -> Option<ReleaseOrigin> {
    let releases = state.releases_of_group(&GroupId::of_app(&app.id));
    releases.iter().find(|release| release.version == app.version).map(|release| origin(release))
}

/// Returns the time and the origin of the latest release of a group.
pub fn last_release(state: &State, group: &GroupId) -> Option<(Timestamp, ReleaseOrigin)> {
    state.releases_of_group(group).last().map(|release| (release.version, origin(release)))
}

pub(super) fn origin(release: &GroupRelease) -> ReleaseOrigin {
    let known = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    ReleaseOrigin {
        number: release.number,
        by: release.by.to_string(),
        user: known(&release.note.user),
        commit: known(&release.note.commit),
        dirty: release.note.is_dirty,
        message: known(&release.note.message),
    }
}

/// Lists the releases of a group, and the expiries that concern it.
pub fn release_list(state: &State, group: &GroupId, now: Timestamp) -> ReleaseList {
    let all = state.releases_of_group(group);
    let current = all.iter().rposition(|release| state.is_current_release(group, release));
    let releases = all.iter().enumerate().rev().map(|(position, release)| {
        let changed = release.definitions().filter(|app| app.version == release.version);
        let before = all[..position].last().filter(|_| release.apps.is_some());
        let removed = before.into_iter().flat_map(|before| before.definitions());
        GroupReleaseInfo {
            origin: origin(release),
            version: release.version,
            changed: changed.map(|app| app.id.to_string()).collect(),
            removed: removed.filter(|app| !release.has_app(&app.id)).map(|app| app.id.to_string()).collect(),
            current: current == Some(position),
            failed: state.is_failed_release(release, now),
        }
    });
    let expiries =
        state.expiries.iter().filter(|(id, _)| id.contains(group.as_str()) || group.contains(id.as_str()));
    let expiries =
        expiries.map(|(id, expiry)| ExpiryInfo { group: id.to_string(), expires_at: expiry.ends_at() });
    ReleaseList { group: group.to_string(), releases: releases.collect(), expiries: expiries.collect() }
}
