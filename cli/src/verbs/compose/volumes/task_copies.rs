//! Finds what running tasks have written to their copies of a folder that is about to become a volume. 0.4 gave them such copies.

use std::path::Path;

use agent::sandbox::ConfinedDir;
use anyhow::Context;
use api::TaskList;
use blobs::edits::Fingerprint;
use blobs::{ScanMode, TreeEntryKind};
use client::MasterClient;
use compose::translate::Translation;

use super::folder::choice;
use super::merge::Side;
use crate::args::DataArgs;
use crate::verbs::compose::deployed::{DeployedProject, id_of, service_of};
use crate::verbs::logs::log_tasks::LogTask;
use crate::verbs::tasks::copy::unpack;

/// Returns an error for each copy with writes that the local folder lacks.
pub async fn unsaved(
    master: &MasterClient,
    deployed: &DeployedProject,
    translation: &Translation,
    args: &DataArgs,
) -> anyhow::Result<Vec<String>> {
    let mut errors = Vec::new();
    for before in &deployed.services {
        for mount in translation.apps.get(service_of(before)).into_iter().flat_map(|app| &app.shared_volumes)
        {
            let mut copies = before["files"].as_array().into_iter().flatten();
            let copy = copies.find(|copy| copy["target"] == mount.target && copy["readOnly"] != true);
            let Some((copy, folder)) = copy.zip(translation.storage.folders.get(&mount.name)) else {
                continue;
            };
            let local = mount.sub_path.iter().fold(folder.path.clone(), |path, part| path.join(part));
            if choice(args, &local) == Some(Side::Local) {
                continue;
            }
            let TaskList { tasks } = master.get(&format!("/v2/apps{}/tasks", id_of(before))).await?;
            for task in tasks.into_iter().filter(|task| task.state == "TASK_RUNNING") {
                let url = LogTask::new(task.id.clone(), None).files_path(&mount.target);
                let shown = local.display();
                let advice = format!(
                    "`clusterctl cp {}:{}/. {shown}` fetches it, and `--keep-local {shown}` goes on with the local files",
                    task.id, mount.target
                );
                let is_saved =
                    is_saved(master, &url, copy["tree"].as_str().unwrap_or_default(), &local).await;
                if !is_saved.with_context(|| format!("cannot read the copy of {}: {advice}", folder.shown))? {
                    errors.push(format!(
                        "{} may have written to its copy of {}: {advice}",
                        id_of(before),
                        folder.shown
                    ));
                }
            }
        }
    }
    Ok(errors)
}

/// Whether a task's copy is still the `upload`, or `local` has all of its files.
async fn is_saved(master: &MasterClient, url: &str, upload: &str, local: &Path) -> anyhow::Result<bool> {
    let scratch = tempfile::tempdir()?;
    let parent = ConfinedDir::open(&scratch.path().canonicalize()?);
    let skipped = unpack(master.download(url).await?, move || parent, "copy".into()).await?;
    let copy = scratch.path().join("copy");
    let tree = blobs::scan(&copy, ScanMode::Plain)?.tree;
    let mut files = tree.entries().iter().filter(|entry| entry.kind != TreeEntryKind::Directory);
    let is_local = |path: &Path| Fingerprint::of(&copy, path).ok() == Fingerprint::of(local, path).ok();
    Ok(skipped.is_empty() && (tree.id().to_string() == upload || files.all(|entry| is_local(&entry.path))))
}
