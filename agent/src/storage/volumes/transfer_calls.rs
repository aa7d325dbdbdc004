//! Answers the leader's calls that copy, pack, unpack and measure persistent volumes.
//!
//! Only a sync changes the copy that tasks use: a move or a restore writes to a directory of its own.

use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::limits::MANIFEST_BYTES_MAX;
use blobs::{BlockReader, BlockRef, BlockSource, Scan, ScanMode, Source, Tree, TreeEntryKind, WriteOptions};
use parking_lot::Mutex;
use spec::task::volumes::VolumeKey;
use system::disk_space::DiskSpace;
use system::files;
use system::tasks::spawn_blocking;
use transfer::{TransferBody, TransferError, TransferResult, VolumeAction, VolumeCall};

use super::archive;
use super::{Volumes, check_takes_passes, earlier_copy, locked};
use crate::host::free_space::{SpaceGuard, SpaceNeed, check_space};
use crate::storage::data_dir::DataDir;

/// How long the result of a call is kept for the next one. After that, all files are read again.
const KEPT_TIME: Duration = Duration::from_secs(3600);
/// A list of blocks takes a little more than their hashes in a manifest.
const LIST_BYTES_MAX: usize = 2 * MANIFEST_BYTES_MAX;
/// The fastest usual level, which keeps up with a network.
pub(super) const COMPRESSION_LEVEL: i32 = 1;
/// The unit in which most file systems give space to files and directories.
const PAGE_BYTES: u64 = 4096;

/// What the agent knows of one copy between the calls of a move. Its lock is held while the copy is written.
#[derive(Debug, Default)]
pub(super) struct CopyProgress {
    /// On the source: the last scan.
    pub(super) scan: Option<Scan>,
    /// On the source: what its mirror was last sent.
    pub(super) baseline: Option<Arc<blobs::Baseline>>,
    /// On the target: what the directory contains, if that is known.
    pub(super) written: Option<Tree>,
    /// On the target: the pass in progress, and what the directory is to contain after it.
    pub(super) wanted: Option<(u64, Tree)>,
    /// On the target: an earlier copy of the volume, whose blocks that pass does not ask for.
    base: Option<Scan>,
    /// Since when snapshots have relied on the other fields.
    pub(super) trusted_since: Option<Instant>,
}

/// Answers a call. `source` is what it reads of the copy. `is_in_use`: a task that has to have ended for it may still run.
pub(crate) async fn answer(
    volumes: &Volumes,
    source: Source,
    call: VolumeCall,
    is_in_use: bool,
    body: TransferBody,
) -> TransferResult {
    if is_in_use {
        return Err(TransferError::Unavailable("the task of the volume has not stopped".to_owned()));
    }
    let (path, progress) = (volumes.path(&call.directory), volumes.progress_of(&call.directory));
    let _kept = KeptProgress(progress.clone());
    Ok(match call.action {
        VolumeAction::Scan => blocking(move || scan(&path, source, &mut locked(&progress))).await?.into(),
        VolumeAction::Compare { pass, source_bytes } => {
            let manifest = body.into_bytes(MANIFEST_BYTES_MAX).await?;
            blocking(move || compare(&path, &mut locked(&progress), pass, source_bytes, &manifest))
                .await?
                .into()
        }
        VolumeAction::ReadCompressed => {
            let blocks = blobs::decode_refs(&body.into_bytes(LIST_BYTES_MAX).await?)?;
            TransferBody::written_by(move |out| {
                let progress = locked(&progress);
                let mut source = progress.scan.as_ref().ok_or_else(restarted)?;

                let mut encoder = zstd::Encoder::new(out, COMPRESSION_LEVEL)?;
                blobs::send_blocks(&blocks, &mut source, &mut encoder)?;
                encoder.finish()?.flush()
            })
        }

        VolumeAction::WriteCompressed { pass, is_last } => {
            body.read_by(move |input| {
                write(&path, &mut locked(&progress), pass, is_last, &mut zstd::Decoder::with_buffer(input)?)
            })
            .await?;
            TransferBody::default()
        }
        VolumeAction::Sync(step) => {
            let answer = body.read_by(move |mut input| {
                let _writing = locked(&progress);
                super::sync::answer(&path, &call.directory, step, &mut input)
            });
            let answer = answer.await;
            volumes.changed.notify_one();
            answer?.into()
        }
        VolumeAction::Pack => {
            TransferBody::written_by(move |out| {
                check_exists(&path)?;
                archive::pack_source(&path, &source, out)
            })
            .started()
            .await?
        }
        VolumeAction::Unpack { names } => {
            body.read_by(move |mut input| {
                let _writing = locked(&progress);
                files::make_dir(parent_of(&path), files::PRIVATE)?;
                files::make_dir(&path, files::PRIVATE)?;
                archive::unpack(&mut input, &path, &names)
            })
            .await?;
            TransferBody::default()
        }
    })
}

/// Answers with the bytes that each of the copies in the body takes on disk; `null` for one that cannot be read.
pub(crate) async fn measure(disk: Arc<DataDir>, body: TransferBody) -> TransferResult {
    let keys: Vec<VolumeKey> = body.into_json(LIST_BYTES_MAX).await?;
    let used = move |key: &VolumeKey| Some(disk.volumes().usage_of(&disk.volumes().path(key)).ok()?.bytes);
    let bytes: Vec<Option<u64>> = blocking(move || Ok(keys.iter().map(used).collect())).await?;
    Ok(TransferBody::json(&bytes))
}

/// Keeps the progress of a copy for [`KEPT_TIME`] after it is dropped, since nobody says when a move has failed.
pub(crate) struct KeptProgress(Arc<Mutex<CopyProgress>>);

impl KeptProgress {
    pub(crate) fn of(volumes: &Volumes, key: &VolumeKey) -> Self {
        Self(volumes.progress_of(key))
    }
}

impl Drop for KeptProgress {
    fn drop(&mut self) {
        let progress = self.0.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                tokio::time::sleep(KEPT_TIME).await;
                drop(progress);
            });
        }
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}

/// The error after which the leader begins the pass again.
pub(super) fn restarted() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "the agent has lost track of the copy")
}

fn parent_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

pub(super) fn check_exists(path: &Path) -> io::Result<()> {
    match path.try_exists()? {
        true => Ok(()),
        false => Err(io::Error::new(ErrorKind::NotFound, format!("{} does not exist", path.display()))),
    }
}

fn scan(path: &Path, source: Source, progress: &mut CopyProgress) -> io::Result<Vec<u8>> {
    check_exists(path)?;
    let scan = blobs::scan_source(source, ScanMode::Exact { previous: progress.scan.as_ref() })?;
    Ok(progress.scan.insert(scan).tree.encode())
}

fn compare(
    path: &Path,
    progress: &mut CopyProgress,
    pass: u64,
    source_bytes: Option<u64>,
    manifest: &[u8],
) -> io::Result<Vec<u8>> {
    check_takes_passes(path)?;
    let tree = Tree::decode(manifest)?;
    files::make_dir(parent_of(path), files::PRIVATE)?;
    if progress.written.is_none() && path.try_exists()? {
        progress.written = Some(blobs::scan_copy(path)?.tree);
    }
    let mut need = growth(&tree, progress.written.as_ref());
    need.bytes = need.bytes.min(source_bytes.unwrap_or(u64::MAX));
    check_space(DiskSpace::of(parent_of(path))?, need)?;
    let is_first = progress.written.as_ref().is_none_or(|written| written.entries().len() == 1);
    let base = is_first.then(|| earlier_copy(path)).flatten();
    progress.base = base.and_then(|base| blobs::scan(&base, ScanMode::Plain).ok());
    let mut needed = blobs::needed_blocks(&tree, progress.written.as_ref());
    needed.retain(|block| progress.base.as_ref().is_none_or(|base| !base.has_block(*block)));
    progress.wanted = Some((pass, tree));
    Ok(blobs::encode_refs(&needed))
}

/// Estimates how much more a copy takes with the tree `wanted`.
pub(super) fn growth(wanted: &Tree, present: Option<&Tree>) -> SpaceNeed {
    let wanted = space_of(wanted);
    let present = present.map(space_of).unwrap_or_default();
    SpaceNeed {
        bytes: wanted.bytes.saturating_sub(present.bytes),
        files: wanted.files.saturating_sub(present.files),
    }
}

/// Estimates what a copy takes. Holes that are smaller than a block count as data.
fn space_of(tree: &Tree) -> SpaceNeed {
    let blocks = blobs::needed_blocks(tree, None);
    let mut need = SpaceNeed::default();
    need.bytes += blocks.iter().map(|block| u64::from(block.bytes).next_multiple_of(PAGE_BYTES)).sum::<u64>();
    for entry in tree.entries() {
        need.bytes += if entry.kind == TreeEntryKind::Directory { PAGE_BYTES } else { 0 };
        need.files += u64::from(!matches!(entry.kind, TreeEntryKind::HardLink { .. }));
    }
    need
}

/// The blocks of one pass. One that has left the base meanwhile counts as missing, like one that has changed on the source.
struct PassBlocks<R> {
    base: Option<Scan>,
    sent: BlockReader<R>,
}

impl<R: Read> BlockSource for PassBlocks<R> {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        match self.base.as_ref().filter(|base| base.has_block(block)) {
            Some(mut base) => Ok(base.read_block(block).unwrap_or_default()),
            None => self.sent.read_block(block),
        }
    }
}

fn write(
    path: &Path,
    progress: &mut CopyProgress,
    pass: u64,
    is_last: bool,
    input: &mut dyn Read,
) -> io::Result<()> {
    let (_, tree) = progress.wanted.take_if(|(wanted, _)| *wanted == pass).ok_or_else(restarted)?;
    // After an error, only a scan tells what the directory contains.
    let previous = progress.written.take();
    let options =
        WriteOptions { previous: previous.as_ref(), owner: None, durable: true, allow_missing: !is_last };
    let sent = BlockReader::new(SpaceGuard::new(&mut *input, || DiskSpace::of(parent_of(path))));
    let mut blocks = PassBlocks { base: progress.base.take(), sent };
    let written = blobs::write_tree(path, &tree, options, &mut blocks)?;
    io::copy(input, &mut io::sink())?;
    progress.written = (!is_last).then_some(written.tree);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn key() -> VolumeKey {
        VolumeKey { owner: "/db".to_owned(), member: "1.2".to_owned() }
    }

    fn random_table() -> Vec<u8> {
        let mut table = vec![0; 3 << 20];
        fastrand::Rng::with_seed(1).fill(&mut table);
        table
    }

    async fn call(volumes: &Volumes, action: VolumeAction, body: TransferBody) -> TransferResult {
        answer(
            volumes,
            Source::from(&volumes.path(&key())),
            VolumeCall { directory: key(), stopped: None, action },
            false,
            body,
        )
        .await
    }

    /// Copies once, and returns the size of the blocks. `meanwhile` runs after the scan.
    async fn pass(
        from: &Volumes,
        to: &Volumes,
        is_last: bool,
        meanwhile: impl FnOnce(),
    ) -> TransferResult<usize> {
        let manifest = call(from, VolumeAction::Scan, TransferBody::default()).await?;
        meanwhile();
        let needed = call(to, VolumeAction::Compare { pass: 1, source_bytes: None }, manifest).await?;
        let blocks = call(from, VolumeAction::ReadCompressed, needed).await?.into_bytes(usize::MAX).await?;
        let bytes = blocks.len();
        call(to, VolumeAction::WriteCompressed { pass: 1, is_last }, blocks.into()).await.map(|_| bytes)
    }

    #[tokio::test]
    async fn a_restarted_target_gets_only_what_has_changed_and_the_last_pass_is_exact() {
        let [source, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let from = Volumes::new(source.path());
        let data = from.path(&key()).join("data");
        fs::create_dir_all(&data).unwrap();
        fs::write(data.join("table"), random_table()).unwrap();
        fs::write(data.join("compressible"), vec![1; 3 << 20]).unwrap();
        fs::write(data.join("old"), "old").unwrap();
        fs::write(data.join("log"), "first").unwrap();
        let log = |text: &str| fs::write(data.join("log"), text).unwrap();

        let to = Volumes::new(target.path());
        assert!((3 << 20..4 << 20).contains(&pass(&from, &to, false, || log("second")).await.unwrap()));
        assert!(pass(&from, &to, true, || log("third!")).await.is_err());
        fs::remove_file(data.join("old")).unwrap();
        let to = Volumes::new(target.path());
        assert!(pass(&from, &to, true, || {}).await.unwrap() < 1024);
        let tree = |volumes: &Volumes| {
            blobs::scan(&volumes.path(&key()), ScanMode::Exact { previous: None }).unwrap().tree
        };
        assert_eq!(tree(&from), tree(&to));

        let repeated =
            call(&to, VolumeAction::WriteCompressed { pass: 1, is_last: true }, TransferBody::default());
        assert!(matches!(repeated.await, Err(TransferError::Unavailable(_))));
    }

    #[tokio::test]
    async fn a_machine_is_not_sent_the_blocks_of_its_earlier_copy_and_keeps_that() {
        let [source, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [from, to] = [&source, &target].map(|dir| Volumes::new(dir.path()));
        let earlier = VolumeKey { member: "1".to_owned(), ..key() };
        for (copy, log) in [(from.path(&key()), "new"), (to.path(&earlier), "old")] {
            fs::create_dir_all(copy.join("data")).unwrap();
            fs::write(copy.join("data/table"), random_table()).unwrap();
            fs::write(copy.join("data/log"), log).unwrap();
        }
        to.finish_copy(&earlier).unwrap();
        to.begin_copy(&key()).unwrap();
        assert!(pass(&from, &to, true, || {}).await.unwrap() < 1024);
        let tree = |copy: &Path| blobs::scan(copy, ScanMode::Exact { previous: None }).unwrap().tree;
        assert_eq!(tree(&from.path(&key())), tree(&to.path(&key())));
        assert_eq!(fs::read(to.path(&earlier).join("data/log")).unwrap(), b"old");
    }

    #[test]
    fn a_small_file_counts_as_a_page_and_an_inode() {
        let source = tempfile::tempdir().unwrap();
        (0..10).for_each(|number| fs::write(source.path().join(number.to_string()), "x").unwrap());
        fs::hard_link(source.path().join("0"), source.path().join("link")).unwrap();
        let tree = blobs::scan(source.path(), ScanMode::Exact { previous: None }).unwrap().tree;
        assert_eq!(space_of(&tree), SpaceNeed { bytes: 11 * PAGE_BYTES, files: 11 });
    }
}
