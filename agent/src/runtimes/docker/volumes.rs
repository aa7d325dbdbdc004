//! Mounts host files into a container: its sandbox and its volumes. Pure, except [`check_links`].

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use bollard::models::{HostConfig, Mount, MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig};
use spec::app::{ExternalVolume, Volume, VolumeMode};

use super::create::SANDBOX;
use crate::sandbox::ConfinedDir;
use crate::sandbox::task_files::mount_source;
use crate::task::{LaunchSpec, RuntimeError, split_host_path};

/// Mounts the sandbox, then every volume of the app, and its `files`.
pub(super) fn apply(launch: &LaunchSpec, host: &mut HostConfig) -> Result<(), String> {
    let sandbox = text(&launch.sandbox)?;
    let mut binds = vec![bind(sandbox, SANDBOX, VolumeMode::Rw)?];
    let mut mounts = Vec::new();
    let volumes = launch.app.container.as_ref().map_or(&[][..], |container| &container.volumes);
    for volume in volumes {
        match volume {
            Volume::Host { container_path, host_path, mode } => {
                let source = on_host(launch, host_path);
                let is_shared =
                    launch.app.propagate_mounts && *mode == VolumeMode::Rw && host_path.starts_with('/');
                binds.push(
                    bind(text(&source)?, &inside(container_path), *mode)?
                        + if is_shared { ",rshared" } else { "" },
                );
            }
            Volume::External { container_path, mode, external } => {
                mounts.push(external_mount(container_path, *mode, external)?);
            }
            Volume::Persistent { container_path, mode, .. } => {
                let source = launch.volumes.join(container_path);
                binds.push(bind(text(&source)?, &inside(container_path), *mode)?);
            }
            Volume::Secret { container_path, .. } => {
                return Err(format!("secret volume `{container_path}`: not supported by this agent"));
            }
        }
    }
    for (source, mount) in launch.ephemeral_mounts() {
        let mode = if mount.read_only { VolumeMode::Ro } else { VolumeMode::Rw };
        binds.push(bind(text(&source)?, &inside(&mount.mount_path), mode)?);
    }
    for (mount, place) in launch.shared_mounts() {
        if super::volume_parts::is_pinned(mount, place) {
            continue;
        }
        let mode = if mount.read_only { VolumeMode::Ro } else { VolumeMode::Rw };
        binds.push(bind(text(&place.source(mount))?, &mount.target, mode)?);
    }
    for (position, files) in launch.app.files.iter().enumerate() {
        // Other copies are already at their targets in the sandbox.
        if files.read_only || files.path().is_absolute() {
            let mode = if files.read_only { VolumeMode::Ro } else { VolumeMode::Rw };
            let kept = launch.kept_place(position).map(|(directory, name)| directory.join(name));
            let source = kept
                .or_else(|| mount_source(launch, position))
                .unwrap_or_else(|| launch.sandbox.join(files.place(position)));
            binds.push(bind(text(&source)?, &inside(text(&files.path())?), mode)?);
        }
    }
    if binds.iter().any(|bind| blocks_sandbox(bind)) {
        binds.remove(0);
    }
    host.binds = Some(binds);
    host.mounts = (!mounts.is_empty()).then_some(mounts);
    Ok(())
}

/// Whether Docker would have to create the sandbox's mount point in this read-only mount, such as one at `/mnt`.
fn blocks_sandbox(bind: &str) -> bool {
    let Some((source, target)) = bind.strip_suffix(":ro").and_then(|paths| paths.split_once(':')) else {
        return false;
    };
    Path::new(SANDBOX).strip_prefix(target).is_ok_and(|rest| !Path::new(source).join(rest).exists())
}

/// Returns an error if a relative host path contains a symbolic link. The Engine would follow a link that a
/// fetched archive has put into the sandbox, or a task into its persistent volume, and could mount any directory of the
/// machine.
pub(super) fn check_links(launch: &LaunchSpec) -> Result<(), RuntimeError> {
    let volumes = launch.app.container.as_ref().map_or(&[][..], |container| &container.volumes);
    for volume in volumes {
        if let Volume::Host { host_path, .. } = volume
            && !host_path.starts_with('/')
        {
            let checked = ConfinedDir::open(base_of(launch, host_path))
                .and_then(|base| base.check_no_link(Path::new(host_path)));
            checked.map_err(|error| RuntimeError::Failed(format!("volume `{host_path}`: {error}")))?;
        }
    }
    for (mount, place) in launch.shared_mounts() {
        let Some(part) = &mount.sub_path else { continue };
        let checked = ConfinedDir::open(&place.path()).and_then(|base| base.check_no_link(Path::new(part)));
        checked.map_err(|error| RuntimeError::Failed(format!("volume `{}`: {error}", mount.name)))?;
    }
    Ok(())
}

fn text(path: &Path) -> Result<&str, String> {
    path.to_str().ok_or_else(|| format!("{} is not UTF-8, which Docker's API requires", path.display()))
}

/// Resolves a host path. Relative ones are in the sandbox, as under Mesos.
fn on_host(launch: &LaunchSpec, path: &str) -> PathBuf {
    if path.starts_with('/') { path.into() } else { base_of(launch, path).join(path) }
}

/// Returns the directory that a relative host path begins in: that of the persistent volumes if its first part is one of
/// them, or else the sandbox. Mesos mounts these volumes in the sandbox. An image that has its data at a fixed place gets
/// it there by a second volume, whose `hostPath` is the name of the persistent one.
fn base_of<'l>(launch: &'l LaunchSpec, path: &str) -> &'l Path {
    if split_host_path(&launch.app, path).is_some() { &launch.volumes } else { &launch.sandbox }
}

/// Resolves a container path; relative ones are in the sandbox as the container sees it, as under Mesos.
fn inside(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("{SANDBOX}/{path}") }
}

/// A bind mount in the format of `docker run -v`, which creates missing host directories, as Marathon's users
/// expect.
fn bind(source: &str, target: &str, mode: VolumeMode) -> Result<String, String> {
    if let Some(path) = [source, target].into_iter().find(|path| path.contains(':')) {
        return Err(format!("volume path `{path}`: Docker does not support colons in it"));
    }
    let mode = match mode {
        VolumeMode::Ro => "ro",
        VolumeMode::Rw => "rw",
    };
    Ok(format!("{source}:{target}:{mode}"))
}

/// Mounts a volume of a Docker volume driver (`dvdi`); other providers have no equivalent in the Engine.
fn external_mount(path: &str, mode: VolumeMode, external: &ExternalVolume) -> Result<Mount, String> {
    let driver = external.options.get("dvdi/driver").and_then(serde_json::Value::as_str);
    let (Some("dvdi"), Some(driver)) = (external.provider.as_deref(), driver) else {
        return Err(format!("external volume `{path}`: only provider dvdi with a dvdi/driver is supported"));
    };
    Ok(Mount {
        typ: Some(MountType::VOLUME),
        source: external.name.clone(),
        target: Some(inside(path)),
        read_only: Some(mode == VolumeMode::Ro),
        volume_options: Some(MountVolumeOptions {
            driver_config: Some(MountVolumeOptionsDriverConfig {
                name: Some(driver.to_owned()),
                options: Some(HashMap::new()),
            }),
            ..MountVolumeOptions::default()
        }),
        ..Mount::default()
    })
}
