//! What becomes of the data in a `VOLUME` of an image that no volume of the app covers. Pure.
//!
//! Each task starts without it, and its agent sets aside what it has written there. A change says so beforehand ([`left_behind`]).
//! `volumes use` brings such a copy back by making it a volume of the app ([`landing`]), so that it stays from then on.

use std::path::Path;
use std::sync::Arc;

use base::ids::AppId;
use spec::app::{App, SharedVolume, Volume};
use spec::wire::VERSION;
use spec::wire::volume_copies::APP_COPY_DAYS;
use state::{PROJECT_LABEL, State, VolumeClaim};

use crate::measured::volume_copies::SetAsideCopy;

/// Begins the name of a volume that `volumes use` has added to an app. The file from which the app was deployed lacks it.
pub(crate) const ADDED_PREFIX: &str = "kept.";

/// Says that a change ends tasks of this app which have such a `VOLUME`. `state` is the one after the change.
pub fn left_behind(state: &State, id: &AppId) -> Option<String> {
    // A Compose service has one only if its file calls it scratch space.
    let entry = state.apps.get(id).filter(|entry| !entry.app.labels.contains_key(PROJECT_LABEL))?;
    if entry.inputs.iter().all(|inputs| inputs.anonymous_volume.is_none()) {
        return None;
    }
    let has_surplus = entry.is_removed || state.tasks_of(id).count() > entry.app.instances as usize;
    for task in state.tasks_of(id) {
        let config = task.app.config_version();
        let Some(path) = entry.inputs_of(config).and_then(|inputs| inputs.anonymous_volume.as_ref()) else {
            continue;
        };
        if !has_surplus && config == entry.app.config_version() {
            continue;
        }
        let fate = match state.agents.get(&task.agent) {
            Some(agent) if agent.info.protocol() < VERSION => {
                format!("is deleted, since the agent on {} is older than 0.8", agent.info.hostname)
            }
            _ => format!("is set aside for up to {APP_COPY_DAYS} days, and `clusterctl volumes` lists it"),
        };
        return Some(format!(
            "{id}: no other task gets what its tasks have written to the VOLUME {path} of their image. That {fate}"
        ));
    }
    None
}

/// The volume of an app that a copy of its `VOLUME` becomes.
#[derive(Clone, Debug)]
pub enum Landing {
    /// The app has this one at that path by now.
    Mounted(Arc<VolumeClaim>),
    /// The app has to get this mount first.
    New(Arc<App>, SharedVolume),
}

/// Returns where `volumes use` puts a copy; `None` if it is not of a `VOLUME`, or if its app is gone or cannot have the volume.
pub fn landing(state: &State, copy: &SetAsideCopy) -> Option<Landing> {
    let label = &copy.stored.label;
    let writes = label.writes.as_ref()?;
    let path = writes.paths.first()?;
    let app = &state.app(writes.task.app()?)?.app;
    // With several instances, nothing says whose data it is to be.
    if !label.ended?.is_volume || app.pod.is_some() || app.instances > 1 {
        return None;
    }

    if let Some(mount) = app.shared_volumes.iter().find(|mount| Path::new(&mount.target) == Path::new(path)) {
        let claim = state.shared_claim(&app.shared_volume_id(&mount.name))?;
        return if mount.sub_path.is_none() { Some(Landing::Mounted(claim.clone())) } else { None };
    }
    if app.has_persistent_volumes() {
        return match state.volume_claims(&app.id).collect::<Vec<_>>()[..] {
            [claim] if has_only_volume_at(app, path) => Some(Landing::Mounted(claim.clone())),
            _ => None,
        };
    }
    // `compose up` names the volumes of a service itself.
    if app.per_agent || app.autoscale.is_some() || app.labels.contains_key(PROJECT_LABEL) {
        return None;
    }
    let mount = SharedVolume {
        name: added_name(&app.id, path),
        target: path.clone(),
        read_only: false,
        sub_path: None,
        no_copy: false,
        per_instance: false,
        tree: None,
    };
    Some(Landing::New(app.clone(), mount))
}

/// Whether an app has one persistent volume, and mounts it at `path`.
fn has_only_volume_at(app: &App, path: &str) -> bool {
    let names: Vec<&str> = app.persistent_volumes().map(|(name, _)| name).collect();
    let mut volumes = app.container.iter().flat_map(|container| &container.volumes);
    volumes.any(|volume| match volume {
        Volume::Host { container_path, host_path, .. } => {
            Path::new(container_path) == Path::new(path) && names == [host_path.as_str()]
        }
        _ => false,
    })
}

/// Returns a name such as `kept.db.var-lib-mysql`.
fn added_name(app: &AppId, path: &str) -> String {
    let own_name = app.as_str().rsplit('/').next().unwrap_or_default();
    let plain_path = path.trim_matches('/').replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    format!("{ADDED_PREFIX}{own_name}.{plain_path}").chars().take(SharedVolume::NAME_BYTES_MAX).collect()
}
