//! The steps of a launch that take something from the cluster's store: a pushed image, `files`, and the first content of
//! shared volumes.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use blobs::FileOwner;
use spec::app::TaskFiles;
use spec::task::image_pull::progress_text;
use spec::task::runtime::RuntimeKind;
use transfer::TransferBody;

use crate::runtimes::shim::can_mount;
use crate::sandbox::FetchUsers;
use crate::sandbox::task_files::{
    is_mountable, mount_links, needs_seed, write_files, write_mount_point, write_seed,
};
use crate::sandbox::workdir::WorkdirPlan;
use crate::saving::workdir::{may_work_elsewhere, volume_targets};
use crate::storage::data_dir::DataDir;
use crate::task::{FilesUser, LaunchSpec, ProgressFn, Runtime, RuntimeError};
use crate::trees::TreeCache;

const SLOW_DISK_BYTES_PER_SECOND: u64 = 10 << 20;

/// Brings the image of a launch to this machine: from the store if it was pushed, and otherwise from its registry.
pub(super) async fn fetch_image(
    runtime: &dyn Runtime,
    launch: &LaunchSpec,
    trees: &TreeCache,
    progress: &ProgressFn,
) -> Result<(), RuntimeError> {
    let (Some(name), Some(tree)) = (launch.app.image(), launch.app.pushed_image()) else {
        return runtime.fetch(launch, progress).await;
    };
    let archive = async move {
        progress(&progress_text(name, None));
        let found = trees.fetch(launch.app.id.as_str(), tree).await;
        let found = found.map_err(|error| failure(&error, &format!("the pushed image {name}")))?;
        Ok(TransferBody::written_by(move |out| blobs::write_tar(&found.tree, &mut &found, out)))
    };
    runtime.load_image(tree, Box::pin(archive)).await
}

/// Writes the `files` of a launch into its sandbox or prepares their mounts, after its image is fetched. Copies may take `bytes_max`.
pub(super) async fn fetch_files(
    runtime: &dyn Runtime,
    launch: &LaunchSpec,
    disk: &Arc<DataDir>,
    trees: &TreeCache,
    bytes_max: u64,
    progress: &ProgressFn,
) -> Result<(), RuntimeError> {
    if launch.app.files.is_empty() {
        return Ok(());
    }
    progress("fetching files");
    let (kind, of_image, mut bytes) = (runtime.kind(), runtime.files_user(launch).await?, 0_u64);
    let name = launch.app.user.clone();
    let user = blocking(move || of_image.map_or_else(|| user_of_machine(kind, name.as_deref()), Ok));
    let user = user.await.map_err(|error| failure(&error, "the files"))?;
    let mut all: Vec<_> = launch.app.files.iter().cloned().enumerate().collect();
    // A target inside another one is written after it, whatever their order in the definition.
    all.sort_by_cached_key(|(_, files)| files.path());
    for (position, files) in all {
        let what = format!("the files for {}", files.target);
        if files.read_only
            && mount_files(kind, launch, position, user, trees)
                .await
                .map_err(|error| failure(&error, &what))?
        {
            continue;
        }
        let found = trees.fetch(launch.app.id.as_str(), files.tree).await;
        let found = found.map_err(|error| failure(&error, &what))?;
        bytes = bytes.saturating_add(found.tree.bytes());
        if bytes > bytes_max {
            let (needed, disk) = (bytes.div_ceil(1 << 20), bytes_max >> 20);
            return Err(RuntimeError::Failed(format!(
                "its files take at least {needed} MiB, but its `disk` is {disk} MiB"
            )));
        }
        let kept = launch.kept_place(position).map(|(_, name)| (name, disk.clone(), launch.task.clone()));
        let sandbox = launch.sandbox.clone();
        let write = move || {
            let Some((name, disk, task)) = kept else {
                return write_files(&sandbox, &files, position, &found.tree, user, &mut &found);
            };
            let renamed = TaskFiles { target: name.clone(), ..files.clone() };
            disk.volumes().add_files(&task, &files.target, &name, &found.tree, |directory| {
                write_files(directory, &renamed, position, &found.tree, user, &mut &found)
            })
        };
        blocking(write).await.map_err(|error| failure(&error, &what))?;
    }
    Ok(())
}

/// Gives a task the checkpoint of the attempt before, in place of any that came with its `files`. Then notes what it has been given,
/// which is not saved as its own work.
pub(super) async fn prepare_saved_files(
    runtime: &dyn Runtime,
    launch: &LaunchSpec,
    trees: &TreeCache,
) -> Result<(), RuntimeError> {
    let failed = |error: io::Error| failure(&error, "the checkpoint");
    let found = match launch.app.checkpoint {
        Some(_) => trees.fetch_checkpoints(launch.app.id.as_str(), &launch.task).await.map_err(failed)?,
        None => [None, None],
    };
    let needs_user = found.iter().any(Option::is_some)
        || may_work_elsewhere(&launch.app) && !volume_targets(&launch.app).is_empty();
    let of_image = if needs_user { runtime.files_user(launch).await? } else { None };
    let (kind, launch) = (runtime.kind(), launch.clone());
    let restore = move || {
        let user = || of_image.map_or_else(|| user_of_machine(kind, launch.app.user.as_deref()), Ok);
        crate::saving::restore::restore(&launch.sandbox, &launch.app, &found, user)
    };
    blocking(restore).await.map_err(failed)
}

/// Returns how much longer the start of a container may take, because its checkpoint is copied into it.
pub(super) async fn time_to_restore(launch: &LaunchSpec) -> Duration {
    if launch.app.checkpoint.is_none() {
        return Duration::ZERO;
    }
    let sandbox = launch.sandbox.clone();
    let plan = blocking(move || Ok(WorkdirPlan::read(&sandbox))).await.ok().flatten();
    let bytes = plan.and_then(|plan| plan.restored_bytes).unwrap_or_default();
    Duration::from_secs(bytes / SLOW_DISK_BYTES_PER_SECOND)
}

/// Prepares the mount of an entry of `files` from the machine's copy. Returns false if the task needs a copy of its own.
async fn mount_files(
    kind: RuntimeKind,
    launch: &LaunchSpec,
    position: usize,
    user: FilesUser,
    trees: &TreeCache,
) -> io::Result<bool> {
    let asked = launch.clone();
    let link = blocking(move || {
        if !is_mountable(&asked, position) || kind != RuntimeKind::Docker && !can_mount() {
            return Ok(None);
        }
        let links = mount_links(&asked.sandbox);
        DirBuilder::new().recursive(true).mode(system::files::PRIVATE).create(&links)?;
        Ok(Some(links.join(position.to_string())))
    });
    let Some(link) = link.await? else { return Ok(false) };
    let files = launch.app.files[position].clone();
    trees.link_copy(launch.app.id.as_str(), files.tree, user, link.clone()).await?;
    let sandbox = launch.sandbox.clone();
    blocking(move || write_mount_point(&sandbox, &files, &link, user).map(|()| true)).await
}

/// Writes its `tree` into each shared volume of a launch that has one and is empty.
pub(super) async fn seed_volumes(
    runtime: &dyn Runtime,
    launch: &LaunchSpec,
    trees: &TreeCache,
) -> Result<(), RuntimeError> {
    for (mount, place) in launch.shared_mounts() {
        let Some(tree) = mount.tree else { continue };
        let what = format!("the first content of the volume {}", mount.name);
        let (place, kind, user) = (place.clone(), runtime.kind(), launch.app.user.clone());
        let asked = place.clone();
        let is_due = blocking(move || needs_seed(&asked)).await.map_err(|error| failure(&error, &what))?;
        if is_due {
            let of_image = runtime.files_user(launch).await?;
            let found =
                trees.fetch(launch.app.id.as_str(), tree).await.map_err(|error| failure(&error, &what))?;
            let write = move || {
                let user = of_image.map_or_else(|| user_of_machine(kind, user.as_deref()), Ok)?;
                write_seed(&place, &found.tree, user, &mut &found)
            };
            blocking(write).await.map_err(|error| failure(&error, &what))?;
        }
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    system::tasks::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Returns the owner of the sandbox.
pub(super) fn user_of_machine(kind: RuntimeKind, user: Option<&str>) -> io::Result<FilesUser> {
    let users = match kind {
        RuntimeKind::Process => FetchUsers::of_process(user)?,
        RuntimeKind::Docker | RuntimeKind::Hollow => FetchUsers::of_container(user)?,
    };
    Ok(users.owner.map_or(FilesUser::Agent, |it| FilesUser::Owner(FileOwner { uid: it.uid, gid: it.gid })))
}

fn failure(error: &io::Error, what: &str) -> RuntimeError {
    RuntimeError::of_io(error, format!("fetching {what} failed: {error}"))
}
