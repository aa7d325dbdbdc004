//! Decides whether a release runs a completed migration again. Pure.
//!
//! An app that runs to completion does so once for each definition. What it has done is in its own volumes, or in those of the apps that
//! it depends on, directly or not. So its result no longer holds once one of these has other data than at the time of its run: after a
//! restore, a revert or a failover, in a volume that is new, or at another place that the definition names. A move changes no data.

use std::collections::BTreeSet;

use base::time::Timestamp;
use spec::app::{App, Volume};
use state::{AppEntry, State, VolumeClaim};

/// Whether an app has completed with data that has been replaced since, or that a release of the definitions `next` replaces.
pub fn has_to_run_again(state: &State, entry: &AppEntry, next: &[&App]) -> bool {
    if !entry.app.run_to_completion || entry.app.schedule.is_some() || !entry.has_succeeded() {
        return false;
    }
    let Some(ran_at) = entry.inputs_of(entry.app.config_version()).map(|inputs| inputs.since) else {
        return false;
    };
    with_dependencies(state, &entry.app, next).into_iter().any(|app| has_other_data(state, app, ran_at))
}

/// Returns an app and all that it depends on, as they are after the release.
fn with_dependencies<'a>(state: &'a State, app: &'a App, next: &[&'a App]) -> Vec<&'a App> {
    let mut found = vec![app];
    let mut seen = BTreeSet::from([&app.id]);
    let mut position = 0;
    while let Some(&dependent) = found.get(position) {
        for path in &dependent.dependencies {
            let is_named = |app: &&App| {
                app.id
                    .as_str()
                    .strip_prefix(path.as_str())
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            };
            let deployed =
                state.app_by_path(path).into_iter().chain(state.apps_below(path)).map(|entry| &*entry.app);
            for dependency in next.iter().copied().filter(is_named).chain(deployed) {
                if seen.insert(&dependency.id) {
                    found.push(dependency);
                }
            }
        }
        position += 1;
    }
    found
}

fn has_other_data(state: &State, app: &App, since: Timestamp) -> bool {
    // Such an app may never get its volumes.
    if app.instances == 0 || app.schedule.is_some() {
        return false;
    }
    let earlier = state.app(&app.id).and_then(|entry| {
        entry.versions.iter().rfind(|earlier| earlier.version <= since).or(entry.versions.iter().next())
    });
    if earlier.is_some_and(|earlier| places_of(earlier) != places_of(app)) {
        return true;
    }

    let mut written = app.shared_volumes.iter().filter(|mount| !mount.read_only);
    let has_other_shared_data =
        written.any(|mount| match state.shared_claim(&app.shared_volume_id(&mount.name)) {
            Some(claim) => claim.used_at > since || was_replaced(claim, since),
            None => true,
        });
    has_other_shared_data || app.has_persistent_volumes() && has_other_instance_data(state, app, since)
}

/// Members get their data from each other, so a new volume counts only if all are new.
fn has_other_instance_data(state: &State, app: &App, since: Timestamp) -> bool {
    let claims = Vec::from_iter(state.volume_claims(&app.id).filter(|claim| !claim.is_released));
    let is_new = |claim: &VolumeClaim| {
        // The id of an instance has the time at which it got its volumes.
        let created = claim.task.instance.uuid.get_timestamp().map(|time| time.to_unix());
        created.is_some_and(|(seconds, nanos)| seconds * 1000 + u64::from(nanos / 1_000_000) > since.millis())
    };
    claims.iter().all(|claim| is_new(claim)) || claims.iter().any(|claim| was_replaced(claim, since))
}

/// Whether tasks have since left a copy for one that lacks some of its writes.
fn was_replaced(claim: &VolumeClaim, since: Timestamp) -> bool {
    claim.copies.former.iter().any(|former| !former.is_replaced && former.left_at > since)
}

/// Returns where a definition keeps data: its writable shared volumes, paths of the machine, and volumes of Docker.
fn places_of(app: &App) -> BTreeSet<String> {
    let mut places = BTreeSet::new();
    for mount in app.shared_volumes.iter().filter(|mount| !mount.read_only) {
        places.insert(format!(
            "{}/{}:{}",
            mount.name,
            mount.sub_path.as_deref().unwrap_or_default(),
            mount.target
        ));
    }
    let Some(container) = &app.container else { return places };
    for volume in &container.volumes {
        if let Volume::Host { host_path, container_path, .. } = volume {
            places.insert(format!("{host_path}:{container_path}"));
        }
    }
    let parameters = container.docker.iter().flat_map(|docker| &docker.parameters);
    places.extend(
        parameters.filter(|it| ["volume", "mount"].contains(&it.key.as_str())).map(|it| it.value.clone()),
    );
    places
}
