//! Brings back what the command of `compose run` has written to local folders.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use base::time::Timestamp;
use client::{MasterClient, Method};
use compose::translate::Translation;
use transfer::TransferBody;

use crate::lookups::cluster::path_of;
use crate::output::terminal;

/// By how much the clock of the command's machine may be behind that of the masters.
const CLOCK_SECONDS: u64 = 2;

/// Fetches the files that have changed `since` its start. A folder that a service mounts has production's data, which stays there.
pub(crate) async fn fetch_output(
    master: &MasterClient,
    group: &str,
    translation: &Translation,
    since: Timestamp,
) -> anyhow::Result<()> {
    for (name, volume) in super::existing(master, group).await? {
        let mut mounts = translation.apps.values().flat_map(|app| &app.shared_volumes);
        let is_output = mounts.any(|mount| mount.name == name && !mount.read_only)
            && volume
                .shared_by
                .iter()
                .flatten()
                .all(|user| translation.apps.values().any(|app| app.id == *user));
        let Some(folder) = translation.storage.folders.get(&name).filter(|_| is_output) else { continue };
        let failed = || {
            format!(
                "cannot fetch {}: `clusterctl volumes backup {} output.tar` does",
                folder.shown, volume.owner
            )
        };
        let path = format!("{}/backup?live=true", path_of(&volume));
        let archive =
            master.transfer(Method::POST, &path, TransferBody::default).await.with_context(failed)?;
        let (local, since) = (folder.path.clone(), (since.millis() / 1000).saturating_sub(CLOCK_SECONDS));
        let count = archive
            .read_by(move |archive| unpack_newer(archive, &name, &local, since))
            .await
            .with_context(failed)?;
        if count > 0 {
            terminal::print_error(&format!("fetched {count} new or changed in {}", folder.shown));
        }
    }
    Ok(())
}

/// Returns the number of files.
fn unpack_newer(
    archive: impl io::Read,
    volume: &str,
    folder: &Path,
    since_seconds: u64,
) -> io::Result<usize> {
    std::fs::create_dir_all(folder)?;
    let (scratch, mut count) = (tempfile::tempdir_in(folder)?, 0);
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let is_new = entry.path()?.starts_with(volume)
            && entry.header().entry_type().is_file()
            && entry.header().mtime()? >= since_seconds;
        // It leaves out a path that leads elsewhere.
        if is_new && entry.unpack_in(scratch.path())? {
            let path = PathBuf::from_iter(
                entry.path()?.components().filter(|part| matches!(part, std::path::Component::Normal(_))),
            );
            let target = folder.join(PathBuf::from_iter(path.components().skip(1)));
            std::fs::create_dir_all(target.parent().unwrap_or(folder))?;
            std::fs::rename(scratch.path().join(path), target)?;
            count += 1;
        }
    }
    Ok(count)
}
