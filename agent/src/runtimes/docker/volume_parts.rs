//! Mounts parts of shared volumes, and one volume within another.
//!
//! A running task could replace a part by a link just before a bind mount of it is made. The Engine's `Subpath` rules that out, but
//! only for its named volumes, so the directory gets such a name.

use std::path::Path;

use bollard::models::Mount;
use spec::app::SharedVolume;

use super::engine::EngineTraits;
use super::new_volumes::as_volume;
use crate::sandbox::ConfinedDir;
use crate::task::{LaunchSpec, RuntimeError, SharedDirectory};

/// Returns the mount of a part, if a bind mount is not safe enough.
pub(super) fn confined(mount: &SharedVolume, place: &SharedDirectory) -> Option<Mount> {
    let part = mount.sub_path.clone().filter(|_| place.is_confined)?;
    let path = place.path().display().to_string();
    let mut volume = as_volume(&path, &mount.target);
    volume.source = Some(format!("gantry-{}", blobs::BlockHash::of(path.as_bytes())));
    volume.read_only = Some(mount.read_only);
    let options = volume.volume_options.get_or_insert_default();
    options.subpath = Some(part);
    options.no_copy = Some(true);
    Some(volume)
}

/// Creates the directories that the Engine does not: missing parts, and mount points in read-only volumes.
pub(super) fn prepare(launch: &LaunchSpec, engine: EngineTraits) -> Result<(), RuntimeError> {
    for (mount, place) in launch.shared_mounts() {
        if !engine.confines_parts && confined(mount, place).is_some() {
            return Err(RuntimeError::Unsupported(format!(
                "mounting a part of the volume {} needs Docker 26 or later, or a policy that allows all host paths",
                mount.name
            )));
        }
        let part = Path::new(mount.sub_path.as_deref().unwrap_or_default());
        let others = launch.app.shared_volumes.iter().filter(|_| mount.read_only && mount.no_copy);
        let inner = others.filter_map(|other| Path::new(&other.target).strip_prefix(&mount.target).ok());
        for path in inner.map(|inner| part.join(inner)).chain([part.to_owned()]) {
            // A part may be a file. The Engine reports what it cannot mount.
            let _ = ConfinedDir::open(&place.path()).and_then(|volume| volume.create_directories(&path));
        }
    }
    Ok(())
}
