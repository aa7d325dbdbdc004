//! Rules about `backupExclude`.

use super::{Findings, ValidationInput};
use crate::app::model::Volume;

const AT: &str = "/backupExclude";

pub(super) fn backups(subject: ValidationInput<'_>, found: &mut Findings) {
    let excluded = subject.app.backup_exclude.as_deref().unwrap_or_default();
    if excluded.is_empty() || !found.at_most(crate::limits::VOLUMES_MAX, excluded.len(), AT, "volumes") {
        return;
    }
    let volumes = subject.app.container.iter().flat_map(|container| &container.volumes);
    let persistent: Vec<&str> = volumes
        .filter(|volume| matches!(volume, Volume::Persistent { .. }))
        .map(Volume::container_path)
        .collect();
    let is_volume = |name: &String| {
        persistent.contains(&name.as_str())
            || subject.app.shared_volumes.iter().flatten().any(|mount| mount.name == *name)
    };
    found.require(excluded.iter().all(is_volume), AT, "must name shared or persistent volumes of the app");
    let has_all = persistent.iter().all(|path| excluded.iter().any(|name| name == path));
    found.require(has_all, AT, "must name all persistent volumes or none: they are backed up together");
}
