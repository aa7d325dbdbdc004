//! Finds what running tasks have written to their copies of local files, where an update would lose that or leave it behind.

use std::path::Path;

use anyhow::Context;
use api::{TaskList, TaskPhase};
use base::ids::TreeId;
use blobs::edits::Fingerprint;
use blobs::{ScanMode, TreeEntryKind};
use client::MasterClient;
use compose::translate::Translation;
use fs_tree::ConfinedDir;
use system::shell::quote;

use super::folder::choice;
use super::merge::Side;
use crate::args::DataArgs;
use crate::inside_tasks::copy::unpack;
use crate::inside_tasks::logs::log_tasks::LogTask;
use crate::verbs::compose::deployed::DeployedProject;
use crate::verbs::compose::outline::Service;

/// Returns an error for each copy with writes that the local files lack.
pub async fn unsaved(
    master: &MasterClient,
    deployed: &DeployedProject,
    translation: &Translation,
    args: &DataArgs,
) -> anyhow::Result<Vec<String>> {
    let mut errors = Vec::new();
    for before in deployed.definitions() {
        let Some(app) = translation.apps.get(before.name()) else { continue };
        for copy in before.files.iter().filter(|copy| !copy.read_only) {
            let target = copy.target.as_str();
            let folder = app.shared_volumes.iter().find(|mount| mount.target == target).and_then(|mount| {
                let folder = translation.storage.folders.get(&mount.name)?;
                Some((
                    &*folder.shown,
                    mount.sub_path.iter().fold(folder.path.clone(), |path, part| path.join(part)),
                ))
            });
            let (name, from, to, then) = match &folder {
                Some((_, local)) if choice(args, local) == Some(Side::Local) => continue,
                Some((name, local)) => (
                    *name,
                    if local.is_file() { target.to_owned() } else { format!("{target}/.") },
                    local.display().to_string(),
                    format!("`--keep-local {}` continues with the local files", local.display()),
                ),
                // Its agent sets such a copy aside, but not for a task that 0.4 has started.
                None if before.keep_changed_files => continue,
                None => (
                    target,
                    target.to_owned(),
                    "LOCAL-PATH".to_owned(),
                    format!("`clusterctl compose down {}` discards it", before.name()),
                ),
            };
            let next = app.files.iter().filter(|files| files.target == target).filter_map(|files| files.tree);
            let uploads: Vec<TreeId> = next.chain([copy.tree]).collect();
            let TaskList { tasks } = master.get(&format!("/v2/apps{}/tasks", app.id)).await?;
            for task in tasks.into_iter().filter(|task| task.state() == TaskPhase::Running) {
                let url = LogTask::new(task.id.clone(), None).files_path(target);
                let advice = format!("`clusterctl cp {}:{from} {to}` fetches it, and {then}", task.id);
                let is_saved =
                    is_saved(master, &url, &uploads, folder.as_ref().map(|(_, local)| &**local)).await;
                if !is_saved.with_context(|| format!("cannot read the copy of {name}: {advice}"))? {
                    errors.push(format!("{} may have written to its copy of {name}: {advice}", app.id));
                }
            }
        }
    }
    Ok(errors)
}

/// Fails if one of the `replaced` apps has written to its copy of a single file, since its next task would go on without that.
pub(crate) async fn refuse_changed_files(
    master: &MasterClient,
    deployed: &DeployedProject,
    translation: &Translation,
    replaced: &[&str],
    args: &DataArgs,
) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for ((service, target), local) in &translation.storage.copied_files {
        let is_replaced =
            |app: &&Service| app.definition.name() == service && replaced.contains(&&*app.definition.id);
        let before = deployed.services.iter().find(is_replaced);
        let Some(before) = before.filter(|_| choice(args, local) != Some(Side::Local)) else { continue };
        let copy = before.definition.files.iter().find(|copy| copy.target == *target);
        let Some(upload) = copy.map(|copy| copy.tree) else { continue };
        let tasks = before.tasks.iter().flatten();
        let readable =
            tasks.filter(|task| task.state() == TaskPhase::Running && task.agent_silent_seconds.is_none());
        for task in readable.map(|task| &task.id) {
            let url = LogTask::new(task.to_owned(), None).files_path(target);
            // A copy that cannot be read is still set aside, and must not keep a fix from being deployed.
            if !is_saved(master, &url, &[upload], Some(local)).await.unwrap_or(true) {
                let path = quote(&local.to_string_lossy());
                errors.push(format!(
                    "{service} has written to its copy of {path}. To keep that, run `clusterctl cp {task}:{target} {path}`, and give \
                     the mount `x-persistent: true`. To discard it, add `--keep-local {path}`, or `x-persistent: false` for good"
                ));
            }
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(crate::verbs::compose::local::refusal(&errors, &[])) }
}

/// Whether a task's copy is one of the `uploads`, or the folder `local` has all of its files.
async fn is_saved(
    master: &MasterClient,
    url: &str,
    uploads: &[TreeId],
    local: Option<&Path>,
) -> anyhow::Result<bool> {
    let scratch = tempfile::tempdir()?;
    let parent = ConfinedDir::open(&scratch.path().canonicalize()?);
    let skipped = unpack(master.download(url).await?, move || parent, "copy".into()).await?;
    let copy = scratch.path().join("copy");
    let tree = blobs::scan(&copy, ScanMode::Plain)?.tree;
    let mut files = tree.entries().iter().filter(|entry| entry.kind != TreeEntryKind::Directory);
    let is_local = local.is_some_and(|local| {
        if tree.is_file() {
            return std::fs::read(&copy).ok() == std::fs::read(local).ok();
        }
        files
            .all(|entry| Fingerprint::of(&copy, &entry.path).ok() == Fingerprint::of(local, &entry.path).ok())
    });
    // A copy may have been given modes that let any user write to it.
    let is_upload = |mode: u32| {
        let entries = tree.entries().iter().map(|entry| blobs::TreeEntry { mode, ..entry.clone() });
        blobs::Tree::new(entries.collect()).is_ok_and(|tree| uploads.contains(&tree.id()))
    };
    let is_upload = uploads.contains(&tree.id())
        || tree.is_file() && [0o600, 0o640, 0o644, 0o664, 0o755].into_iter().any(is_upload);
    Ok(skipped.is_empty() && (is_upload || is_local))
}
