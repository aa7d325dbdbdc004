//! The one list of the places where the tasks of an app keep data. Each is in a volume, whose backups and mirrors have it, or has
//! the reason why it is in none. A sandbox and the rest of a container are scratch space.

use std::path::Path;

use spec::app::App;
use spec::task::host_paths::{HostPathObstacle, holds_no_data, is_of_system};

use crate::model::{PROJECT_LABEL, State};

/// A place that tasks write to, and that outlasts them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataPlace {
    /// What it is.
    pub kind: DataPlaceKind,
    /// The id of the volume, the path, or the name in Docker.
    pub name: String,
    /// Why no backup, mirror or move has it.
    pub gap: Option<ProtectionGap>,
}

/// What a [`DataPlace`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "camelCase")]
pub enum DataPlaceKind {
    /// A shared volume, or the persistent volumes of the instances.
    Volume,
    /// A path of the machine.
    HostPath,
    /// A volume that Docker or one of its drivers keeps.
    DockerVolume,
    /// A `VOLUME` of the image that no mount covers.
    ImageVolume,
}

/// Why a [`DataPlace`] is in none of Gantry's copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say what they are")]
pub enum ProtectionGap {
    #[error("it is a socket, a device or the like, and keeps no data")]
    NoData,
    #[error("it is a separate directory on each machine that runs a task: keep the data in a volume")]
    NoAnchor,
    #[error("its volume has not been copied yet")]
    NotLinked,
    #[error("Docker keeps it, where Gantry cannot read it")]
    OfDocker,
    #[error("it is a VOLUME of the image, which each task gets anew: mount a volume there")]
    OfImage,
    #[error(transparent)]
    Obstacle(HostPathObstacle),
}

impl DataPlaceKind {
    /// Returns its name in the API.
    pub fn keyword(self) -> &'static str {
        self.into()
    }
}

impl State {
    /// Returns all places where the tasks of a definition keep data.
    pub fn data_places(&self, app: &App) -> Vec<DataPlace> {
        let volume = |name: String| DataPlace { kind: DataPlaceKind::Volume, name, gap: None };
        let mut places = Vec::new();
        if app.has_persistent_volumes() {
            places.push(volume(app.id.to_string()));
        }
        for mount in &app.shared_volumes {
            if !mount.read_only && app.anchors().all(|anchor| anchor != mount.name) {
                places.push(volume(app.shared_volume_id(&mount.name)));
            }
        }

        for mount in app.outside_mounts().into_iter().filter(|mount| mount.is_writable) {
            let (kind, gap) = match mount.host_path() {
                Some(path) => (DataPlaceKind::HostPath, self.gap_of_host_path(app, path)),
                None => (DataPlaceKind::DockerVolume, Some(ProtectionGap::OfDocker)),
            };
            places.push(DataPlace { kind, name: mount.source, gap });
        }
        if let Some(path) = self.uncovered_image_volume(app) {
            let gap = Some(ProtectionGap::OfImage);
            places.push(DataPlace { kind: DataPlaceKind::ImageVolume, name: path.to_owned(), gap });
        }
        places
    }

    /// Returns the one that an agent has reported. A Compose service has one only if its file calls it scratch space.
    fn uncovered_image_volume(&self, app: &App) -> Option<&str> {
        if app.labels.contains_key(PROJECT_LABEL) {
            return None;
        }
        self.app(&app.id)?.inputs_of(app.config_version())?.anonymous_volume.as_deref()
    }

    fn gap_of_host_path(&self, app: &App, path: &Path) -> Option<ProtectionGap> {
        if holds_no_data(path) {
            return Some(ProtectionGap::NoData);
        }
        let Some(anchor) = self.anchor_for(app, path) else {
            let system = ProtectionGap::Obstacle(HostPathObstacle::System);
            return Some(if is_of_system(path) { system } else { ProtectionGap::NoAnchor });
        };
        match anchor.host_path_obstacle() {
            Some(obstacle) => Some(ProtectionGap::Obstacle(obstacle)),
            None if self.is_bare_anchor(anchor) => Some(ProtectionGap::NotLinked),
            None => None,
        }
    }
}
