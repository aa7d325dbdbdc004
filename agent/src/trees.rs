//! The agent's part of the cluster's store. One directory has the trees that the agent holds for the cluster, and those that its
//! tasks have needed.
//!
//! On an agent a block is a file, a frame in a pack of small blocks, or a part of an unpacked copy that tasks mount
//! (`block_files.rs`). Such a copy replaces its blocks, and turns back into them when no sandbox links to it (`store/copies.rs`).
//! Launches reuse earlier checks.

pub(crate) mod saved;

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use base::ids::{AgentId, TreeId, TreeKey};
use base::limits::MANIFEST_BYTES_MAX;
use blobs::{BlockRef, BlockStore, LocalTree};
use parking_lot::Mutex;
use spec::limits::FETCH_SILENCE_SECONDS_MAX;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use transfer::limits::SMALL_BODY_BYTES_MAX;
use transfer::{
    LeaderCall, Patience, StoreCall, StoreRequest, TransferBody, TransferError, TransferResult, TreePart,
    TreeSources,
};

use crate::connection::leader_client::LeaderClient;
use crate::limits::CACHED_TREE_SECONDS_MAX;
use crate::sandbox::task_files::{PUBLIC_VARIANT, owner_of, read_only_tree, variant_for, variant_of};
use crate::task::FilesUser;

/// Time for which a task waits for a leader or a holder that is away. The leader declares an agent lost after 75 s.
const FETCH_PATIENCE: Duration = Duration::from_secs(120);
const FETCH_PAUSE: Duration = Duration::from_secs(2);
const SILENCE: Duration = Duration::from_secs(FETCH_SILENCE_SECONDS_MAX);
/// Time between two looks at the free space, and between two collections while there is enough.
const SPACE_INTERVAL: Duration = Duration::from_secs(60);
const COLLECTION_INTERVAL: Duration = Duration::from_secs(3600);
/// Time for which even a full disk keeps an unused tree. It covers the steps of an upload, and the wait for its log entry.
const KEPT_MIN: Duration = Duration::from_secs(600);

/// The trees on this machine. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct TreeCache {
    store: Arc<BlockStore>,
    leader: LeaderClient,
    /// A lock for each tree that is being fetched, so that tasks which start together download it once.
    fetching: Arc<Mutex<HashMap<TreeId, Weak<tokio::sync::Mutex<()>>>>>,
}

/// What this machine has of a tree.
struct LocalCopy {
    /// `None` without a manifest.
    tree: Option<LocalTree>,
    missing: Vec<BlockRef>,
}

impl LocalCopy {
    fn take_if_complete(&mut self) -> Option<LocalTree> {
        self.tree.take_if(|_| self.missing.is_empty())
    }
}

impl TreeCache {
    /// Returns the trees in a data directory. The share `headroom` of its disk is to stay free.
    pub(crate) fn new(data_dir: &Path, headroom: f64, leader: LeaderClient) -> Self {
        Self {
            store: Arc::new(BlockStore::new(data_dir.join("store"), headroom)),
            leader,
            fetching: Arc::default(),
        }
    }

    /// Returns a tree that the app or job at `path` names, with all its blocks intact. A tree that is here needs no leader.
    pub(crate) async fn fetch(&self, path: &str, tree: TreeId) -> io::Result<LocalTree> {
        let _one_at_a_time = self.lock(tree).await;
        self.fetch_locked(path, tree).await
    }

    /// Points `link` to this machine's read-only copy of such a tree, which stays for as long as the link does.
    pub(crate) async fn link_copy(
        &self,
        path: &str,
        tree: TreeId,
        user: FilesUser,
        link: PathBuf,
    ) -> io::Result<()> {
        let one_at_a_time = self.lock(tree).await;
        for key in TreeKey::around(path, tree) {
            let link = link.clone();
            let linked = self.on_disk(&key, move |store, key| {
                Ok(store.link_copy(key, PUBLIC_VARIANT, &link)?
                    || store.link_copy(key, &variant_of(user), &link)?)
            });
            if linked.await? {
                return Ok(());
            }
        }
        let found = self.fetch_locked(path, tree).await?;
        let store = self.store.clone();
        let (done, unpacked) = tokio::sync::oneshot::channel();
        // The thread has the lock, since it outlives a launch that is cancelled.
        system::tasks::spawn_blocking(move || {
            let (variant, user) = variant_for(&found.tree, user);
            let shown = read_only_tree(&found.tree, user);
            let result =
                shown.and_then(|shown| store.unpack(&found, &variant, &shown, owner_of(user), &link));
            drop((one_at_a_time, done.send(result)));
            if let Err(error) = store.remove_unpacked_blocks(&found, &variant) {
                warn!(%tree, %error, "the blocks of an unpacked tree still take space");
            }
        });
        unpacked.await.map_err(io::Error::other)?
    }

    async fn fetch_locked(&self, path: &str, tree: TreeId) -> io::Result<LocalTree> {
        let mut patience = Patience::new(FETCH_PATIENCE);
        let mut fetched_blocks = 0;
        loop {
            match self.try_fetch(path, tree, &mut fetched_blocks).await {
                Ok(found) => return Ok(found),
                Err(TransferError::Unavailable(reason))
                    if patience.allows_retry(Instant::now().into(), fetched_blocks) =>
                {
                    debug!(%tree, %reason, "a tree cannot be fetched yet");
                    sleep(FETCH_PAUSE).await;
                }
                Err(error) => {
                    let error = io::Error::from(error);
                    return Err(io::Error::new(
                        error.kind(),
                        format!("the upload {tree} cannot be fetched: {error}"),
                    ));
                }
            }
        }
    }

    async fn try_fetch(
        &self,
        path: &str,
        tree: TreeId,
        fetched_blocks: &mut u64,
    ) -> TransferResult<LocalTree> {
        let keys: Vec<TreeKey> = TreeKey::around(path, tree).collect();
        for key in &keys {
            let local = self.on_disk(key, |store, key| Ok(store.open(key)?.filter(LocalTree::is_complete)));
            if let Some(found) = local.await? {
                return Ok(found);
            }
        }
        let answer = self.ask(StoreRequest::Find { path: path.to_owned(), tree }).await?;
        let TreeSources { key, sources } = answer.into_json(SMALL_BODY_BYTES_MAX).await?;
        let mut lacking = Vec::new();
        let completed = self.complete(&key, &sources, &mut lacking, fetched_blocks).await;
        for source in lacking {
            let _the_daily_check_follows = self.ask(StoreRequest::Doubt { key: key.clone(), source }).await;
        }
        completed
    }

    async fn lock(&self, tree: TreeId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut fetching = self.fetching.lock();
            fetching.retain(|_, lock| lock.strong_count() > 0);
            let lock = fetching.get(&tree).and_then(Weak::upgrade).unwrap_or_default();
            fetching.insert(tree, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    /// Gets what is missing or damaged from one source after the other, so copies that are damaged in different places still make a
    /// whole. Adds the sources that have answered without all of it to `lacking`.
    async fn complete(
        &self,
        key: &TreeKey,
        sources: &[AgentId],
        lacking: &mut Vec<AgentId>,
        fetched_blocks: &mut u64,
    ) -> TransferResult<LocalTree> {
        let mut copy = self.inspect(key).await?;
        let mut failure = TransferError::NotFound(
            "no agent that is present has an intact copy; upload it again".to_owned(),
        );
        // First from whichever agent the leader chooses, so that the holders do not serve everybody.
        for source in std::iter::once(None).chain(sources.iter().map(Some)) {
            if let Some(found) = copy.take_if_complete() {
                return Ok(found);
            }
            let missing = copy.missing.len();
            let result = self.download(key, source, copy).await;
            copy = self.inspect(key).await?;
            *fetched_blocks += missing.abs_diff(copy.missing.len()) as u64;
            match result {
                Ok(()) if copy.missing.is_empty() => {}
                Ok(()) | Err(TransferError::NotFound(_)) => lacking.extend(source.cloned()),
                Err(error @ TransferError::NoSpace(_)) => return Err(error),
                Err(_) if matches!(failure, TransferError::Unavailable(_)) => {}
                Err(error) => failure = error,
            }
        }
        copy.take_if_complete().ok_or(failure)
    }

    async fn download(&self, key: &TreeKey, source: Option<&AgentId>, copy: LocalCopy) -> TransferResult<()> {
        let mut wanted = Vec::new();
        if copy.tree.is_some() {
            let bytes = copy.missing.iter().map(|block| u64::from(block.bytes)).sum();
            self.on_disk(key, move |store, _| store.check_room(bytes)).await?;
            wanted = blobs::encode_refs(&copy.missing);
        }
        // The leader watches the progress, and may first wait for a source.
        let deliver = LeaderCall::Store(StoreRequest::Deliver { key: key.clone(), source: source.cloned() });
        self.leader.call(&deliver, wanted.into()).await.map(drop)
    }

    /// Reads all that this machine has of a tree.
    async fn inspect(&self, key: &TreeKey) -> io::Result<LocalCopy> {
        self.on_disk(key, |store, key| {
            let tree = store.open(key)?;
            let missing = tree.as_ref().map(LocalTree::missing_blocks).transpose()?.unwrap_or_default();
            Ok(LocalCopy { tree, missing: missing.into_iter().map(|(_, block)| block).collect() })
        })
        .await
    }

    async fn add_blocks(&self, key: TreeKey, blocks: TransferBody) -> io::Result<()> {
        let store = self.store.clone();
        blocks.read_by(move |frames| store.add_blocks(&key, frames)).await
    }

    /// Answers a call of the leader.
    pub(crate) async fn answer(&self, key: TreeKey, call: StoreCall, body: TransferBody) -> TransferResult {
        match call {
            StoreCall::Offer | StoreCall::Compare => {
                let manifest = body.into_bytes(MANIFEST_BYTES_MAX).await?;
                let missing = self.on_disk(&key, move |store, key| {
                    let missing = store.add_manifest(key, &manifest)?.missing_blocks()?;
                    store.check_room(missing.iter().map(|(_, block)| u64::from(block.bytes)).sum())?;
                    Ok(missing)
                });
                let (positions, blocks): (Vec<u32>, Vec<BlockRef>) = missing.await?.into_iter().unzip();
                Ok(match call {
                    StoreCall::Offer => TransferBody::json(&positions),
                    _ => blobs::encode_refs(&blocks).into(),
                })
            }
            StoreCall::Borrow { lenders } => {
                let manifest = body.into_bytes(MANIFEST_BYTES_MAX).await?;
                self.on_disk(&key, move |store, key| store.borrow_blocks(key, &manifest, &lenders)).await?;
                Ok(TransferBody::default())
            }
            StoreCall::AddBlocks => Ok(self.add_blocks(key, body).await.map(|()| TransferBody::default())?),
            StoreCall::Hold { sources } => {
                let held = self.complete(&key, &sources, &mut Vec::new(), &mut 0).await?;
                let bytes =
                    self.on_disk(&key, move |store, _| store.sync().map(|()| held.tree.bytes())).await?;
                Ok(TransferBody::json(&bytes))
            }
            StoreCall::Pack(at) => self.pack(&key, &at).await,
            StoreCall::Expire => {
                Ok(self.on_disk(&key, BlockStore::expire).await.map(|()| TransferBody::default())?)
            }
            StoreCall::Read(TreePart::Manifest) => {
                let manifest = self.on_disk(&key, BlockStore::manifest).await?;
                let missing = || TransferError::NotFound("the manifest is missing or damaged".to_owned());
                manifest.map(TransferBody::from).ok_or_else(missing)
            }
            StoreCall::Read(TreePart::Blocks) => {
                // A block takes a few bytes more in this list than in the manifest.
                let wanted = blobs::decode_refs(&body.into_bytes(2 * MANIFEST_BYTES_MAX).await?)?;
                let mut blocks = self.store.blocks(&key.group);
                Ok(TransferBody::written_by(move |out| {
                    blobs::send_blocks(&wanted, &mut blocks, out).map(drop)
                }))
            }
        }
    }

    /// Deletes unused trees from time to time, and never returns. Without an answer of the leader it deletes nothing.
    pub(crate) async fn collect_periodically(self) {
        let mut collected_at: Option<Instant> = None;
        loop {
            sleep(SPACE_INTERVAL).await;
            let store = self.store.clone();
            let measured =
                system::tasks::spawn_blocking(move || (!store.is_empty()).then(|| store.is_short_of_space()));
            let Ok(Some(is_short)) = measured.await else { continue };
            if is_short || collected_at.is_none_or(|at| at.elapsed() >= COLLECTION_INTERVAL) {
                match self
                    .collect(if is_short { KEPT_MIN } else { Duration::from_secs(CACHED_TREE_SECONDS_MAX) })
                    .await
                {
                    Ok(0) => {}
                    Ok(count) => info!(count, "unused trees are deleted"),
                    Err(TransferError::Unavailable(_)) => continue,
                    Err(error) => warn!(%error, "unused trees cannot be deleted"),
                }
                collected_at = Some(Instant::now());
            }
        }
    }

    async fn collect(&self, kept_for: Duration) -> TransferResult<usize> {
        // Before the question: a tree that the answer does not have yet was used after this.
        let unused_since = SystemTime::now() - kept_for;
        let held: Vec<TreeKey> = self.ask(StoreRequest::Held).await?.into_json(MANIFEST_BYTES_MAX).await?;
        let store = self.store.clone();
        let collected = system::tasks::spawn_blocking(move || store.collect(&held, unused_since)).await;
        Ok(collected.map_err(io::Error::other)??)
    }

    /// Calls the leader. The call and its answer fail when they stall.
    async fn ask(&self, request: StoreRequest) -> TransferResult {
        let stalled = || io::Error::new(ErrorKind::TimedOut, "the transfer has stalled");
        let call = LeaderCall::Store(request);
        let answer = timeout(SILENCE, self.leader.call(&call, TransferBody::default()))
            .await
            .map_err(|_| stalled())??;
        Ok(answer.unless_silent(SILENCE))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        key: &TreeKey,
        work: impl FnOnce(&BlockStore, &TreeKey) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (store, key) = (self.store.clone(), key.clone());
        system::tasks::spawn_blocking(move || work(&store, &key)).await.map_err(io::Error::other)?
    }
}
