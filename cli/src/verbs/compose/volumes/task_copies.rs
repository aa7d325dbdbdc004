//! Finds what running tasks have written to their copies of local files, where an update would lose that or leave it behind.

use std::path::Path;

use anyhow::Context;
use api::TaskList;
use base::ids::TreeId;
use blobs::edits::Fingerprint;
use blobs::{ScanMode, TreeEntryKind};
use client::MasterClient;
use compose::translate::Translation;
use fs_tree::ConfinedDir;

use super::folder::choice;
use super::merge::Side;
use crate::args::DataArgs;
use crate::verbs::compose::deployed::{DeployedProject, service_of};
use crate::verbs::logs::log_tasks::LogTask;
use crate::verbs::tasks::copy::unpack;

/// Returns an error for each copy with writes that the local files lack.
pub async fn unsaved(
    master: &MasterClient,
    deployed: &DeployedProject,
    translation: &Translation,
    args: &DataArgs,
) -> anyhow::Result<Vec<String>> {
    let mut errors = Vec::new();
    for before in &deployed.services {
        let Some(app) = translation.apps.get(service_of(before)) else { continue };
        for copy in before["files"].as_array().into_iter().flatten().filter(|copy| copy["readOnly"] != true) {
            let target = copy["target"].as_str().unwrap_or_default();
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
                    format!("{target}/."),
                    local.display().to_string(),
                    format!("`--keep-local {}` continues with the local files", local.display()),
                ),
                // Its agent sets such a copy aside, but not for a task that 0.4 has started.
                None if before["keepChangedFiles"] == true => continue,
                None => (
                    target,
                    target.to_owned(),
                    "LOCAL-PATH".to_owned(),
                    format!("`clusterctl compose down {}` discards it", service_of(before)),
                ),
            };
            let next = app.files.iter().filter(|files| files.target == target).filter_map(|files| files.tree);
            let uploads: Vec<TreeId> = next.chain(serde_json::from_value(copy["tree"].clone())).collect();
            let TaskList { tasks } = master.get(&format!("/v2/apps{}/tasks", app.id)).await?;
            for task in tasks.into_iter().filter(|task| task.state == "TASK_RUNNING") {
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
        files
            .all(|entry| Fingerprint::of(&copy, &entry.path).ok() == Fingerprint::of(local, &entry.path).ok())
    });
    Ok(skipped.is_empty() && (uploads.contains(&tree.id()) || is_local))
}
