//! The releases of a group, what one would change, and when the group expires.

use std::collections::{BTreeMap, BTreeSet};

use api::{ChangePlan, ExpiryInfo, GroupReleaseInfo, ReleaseEffects, ReleaseList, ReleaseOrigin};
use base::ids::GroupId;
use base::time::Timestamp;
use imbl::ordmap::DiffItem;
use spec::app::App;
use spec::app::routing::AppRouting;
use state::{AppEntry, GroupRelease, State, VersionVerdict};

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

/// The last two releases have also failed if their commands would say so now.
fn has_failed(state: &State, group: &GroupId, release: &GroupRelease, now: Timestamp) -> bool {
    let is_recent = state.releases_of_group(group).iter().rev().take(2).any(|it| it.number == release.number);
    state.is_failed_release(release, now)
        || is_recent && super::outcome::has_failed(state, group, release.version, now)
}

/// Returns what to call the versions of an app, in the words of the releases that have had them.
pub fn version_states(
    state: &State,
    entry: &AppEntry,
    now: Timestamp,
) -> BTreeMap<Timestamp, VersionVerdict> {
    let group = GroupId::of_app(&entry.app.id);
    let mut states = state.version_states(entry, now, |release| has_failed(state, &group, release, now));
    if state.down_since(entry, now).is_some() {
        states
            .retain(|version, verdict| *version != entry.app.version || *verdict != VersionVerdict::Working);
    }
    states
}

/// Lists the releases of a group, and the expiries that concern it.
pub fn release_list(state: &State, group: &GroupId, now: Timestamp) -> ReleaseList {
    let all = state.releases_of_group(group);
    let current = all.iter().rposition(|release| state.is_current_release(group, release));
    let releases = all.iter().enumerate().rev().map(|(position, release)| {
        let before = all[..position].last().filter(|_| release.apps.is_some());
        let removed = before.into_iter().flat_map(|before| before.definitions());
        GroupReleaseInfo {
            origin: origin(release),
            version: release.version,
            changed: release.changed_definitions().map(|app| app.id.to_string()).collect(),
            removed: removed.filter(|app| !release.has_app(&app.id)).map(|app| app.id.to_string()).collect(),
            current: current == Some(position),
            failed: has_failed(state, group, release, now),
            rolled_back: state.is_rolled_back(group, release),
            implicit: release.note.is_implicit,
        }
    });
    let expiries =
        state.expiries.iter().filter(|(id, _)| id.contains(group.as_str()) || group.contains(id.as_str()));
    let expiries =
        expiries.map(|(id, expiry)| ExpiryInfo { group: id.to_string(), expires_at: expiry.ends_at() });
    let last_from_client = all.iter().rfind(|release| {
        !release.is_automatic() && release.returns_to.is_none() && !release.note.is_implicit
    });
    ReleaseList {
        group: group.to_string(),
        releases: releases.collect(),
        expiries: expiries.collect(),
        protected: state.protected_group(group.as_str()).map(ToString::to_string),
        takes_releases: true,
        starts_services: true,
        repository: state.repository_of(group).to_owned(),
        notices: last_from_client.map(|release| release.note.notices.clone()).unwrap_or_default(),
    }
}

/// Compares the states before and after a change of these apps.
pub(super) fn effects(before: &State, after: &State, plan: &ChangePlan) -> ReleaseEffects {
    let mut effects = ReleaseEffects::default();
    for difference in before.access.secrets.diff(&after.access.secrets) {
        match difference {
            DiffItem::Add(name, _) => effects.created_secrets.push(name.to_string()),
            DiffItem::Update { new: (name, _), .. } => effects.changed_secrets.push(name.to_string()),
            DiffItem::Remove(..) => {}
        }
    }
    for difference in before.store.images.diff(&after.store.images) {
        if let DiffItem::Update { old: (tag, old), new: (_, new) } = difference {
            effects.changed_images.extend((old.tree != new.tree).then(|| tag.name.clone()));
        }
    }
    for difference in before.jobs.diff(&after.jobs) {
        match difference {
            DiffItem::Remove(id, _) => effects.removed_jobs.push(id.to_string()),
            DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } => {
                effects.changed_jobs.push(id.to_string())
            }
        }
    }
    let ids = || plan.apps.iter().map(|it| &it.app).chain(plan.removed.iter().map(|it| &it.app));
    let [old, new] = [before, after].map(|state| {
        let routes = ids()
            .filter_map(|id| state.app_by_path(id))
            .flat_map(|it| AppRouting::read(&it.app, true).routes);
        routes.map(|route| route.address.to_string()).collect::<BTreeSet<_>>()
    });
    effects.added_routes = new.difference(&old).cloned().collect();
    effects.removed_routes = old.difference(&new).cloned().collect();
    let has_data = |id: &str| before.app_by_path(id).is_some_and(|entry| entry.app.serves_data());
    let restarted = plan.apps.iter().filter(|it| it.replaced > 0 && has_data(&it.app));
    effects.restarted_with_data = restarted.map(|it| it.app.clone()).collect();

    for changed in &plan.apps {
        if let (Some(old), Some(new)) = (before.app_by_path(&changed.app), after.app_by_path(&changed.app)) {
            effects
                .fewer_members
                .extend(diagnosis::changes::data_warnings::fewer_members(&old.app, &new.app));
        }
    }
    let has_members = |id: &&String| before.app_by_path(id).is_some_and(|entry| entry.app.members);
    effects.removed_members = plan.removed.iter().map(|it| &it.app).filter(has_members).cloned().collect();
    effects
}
