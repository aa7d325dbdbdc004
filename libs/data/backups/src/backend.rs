//! The layout of a repository's files, on any storage.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rayon::{ThreadPool, ThreadPoolBuilder};
use rustic_core::{BytesList, FileType, Id, ReadBackend, RusticResult, WriteBackend};

use crate::watch::{Watch, for_rustic};

/// The least that is read of a pack, and how many such parts are kept. Otherwise each directory would take a round trip.
const READAHEAD_BYTES: u32 = 512 << 10;
const READAHEAD_PARTS: usize = 64;
/// Requests in flight. Large ones are for whole packs and indexes, which take tens of megabytes each.
pub(crate) const SMALL_READS_AT_ONCE: usize = 16;
pub(crate) const LARGE_READS_AT_ONCE: usize = 6;

/// Returns threads that wait for requests. rayon's shared ones are only as many as the cores, and retries would block them all.
pub(crate) fn request_threads(count: usize) -> io::Result<ThreadPool> {
    // Without a handler, a panic would abort the agent.
    ThreadPoolBuilder::new().num_threads(count).panic_handler(drop).build().map_err(io::Error::other)
}

/// Files by their relative paths.
pub(crate) trait Storage: Send + Sync {
    /// Returns the names and sizes of the files below a directory, at any depth.
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>>;
    /// Reads a file, or what it has of a range; `None` if it is missing.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Option<Bytes>>;
    /// Writes a file atomically and durably.
    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()>;
    fn remove(&self, path: &str) -> io::Result<()>;
}

pub(crate) struct Backend {
    pub(crate) location: String,
    pub(crate) storage: Box<dyn Storage>,
    pub(crate) watch: Watch,
    /// Parts of packs with their offsets, the latest first.
    pub(crate) readahead: Mutex<VecDeque<(Id, u32, Bytes)>>,
    /// rustic asks for this file several times whenever it opens the repository.
    pub(crate) config: OnceLock<Bytes>,
    /// Whether new snapshots go to `drafts` instead of the storage, where somebody might restore them.
    pub(crate) holds_snapshots: AtomicBool,
    pub(crate) drafts: Mutex<BTreeMap<Id, Bytes>>,
}

fn path_of(kind: FileType, id: &Id) -> String {
    let name = id.to_hex();
    match kind {
        FileType::Config => "config".to_owned(),
        FileType::Pack => format!("data/{}/{}", &name[..2], name.as_str()),
        _ => format!("{}/{}", kind.dirname(), name.as_str()),
    }
}

impl Backend {
    fn access<T>(&self, verb: &str, io: impl FnOnce(&dyn Storage) -> io::Result<T>) -> RusticResult<T> {
        let named = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot {verb} {}: {error}", self.location))
        };
        self.watch.guard(|| io(&*self.storage).map_err(named)).map_err(for_rustic)
    }

    /// Writes a file, lists it, and reads it back in each way that a restore does.
    pub(crate) fn prove_access(&self) -> RusticResult<()> {
        // Append-only keys may usually delete locks, and restic ignores a name that is no hash.
        let name = format!("gantry-probe-{:016x}", fastrand::u64(..));
        let (path, content) = (format!("locks/{name}"), Bytes::from(name.clone()));
        let expect = |holds: bool, problem| if holds { Ok(()) } else { Err(io::Error::other(problem)) };
        self.access("write to", |storage| storage.write(&path, vec![content.clone()]))?;
        self.access("read back a test file from", |storage| {
            let read_back = || {
                expect(storage.list("locks")?.iter().any(|(found, _)| *found == name), "it is not listed")?;
                [(None, &content[..]), (Some(3..20), &content[3..20]), (Some(9..999), &content[9..])]
                    .into_iter()
                    .try_for_each(|(range, part)| {
                        expect(storage.read(&path, range)?.as_deref() == Some(part), "its content differs")
                    })
            };
            let result = read_back();
            let _only_pruning_must_delete = storage.remove(&path);
            result
        })
    }

    pub(crate) fn read_pack(&self, id: &Id, range: Range<u64>) -> RusticResult<Bytes> {
        self.read(&path_of(FileType::Pack, id), Some(range.clone()), (range.end - range.start) as u32)
    }

    fn find(&self, path: &str, range: Option<Range<u64>>) -> RusticResult<Option<Bytes>> {
        let read = || self.access("read", |storage| storage.read(path, range));
        match self.config.get() {
            _ if path != "config" => read(),
            None => Ok(read()?.map(|config| self.config.get_or_init(|| config).clone())),
            known => Ok(known.cloned()),
        }
    }

    fn read(&self, path: &str, range: Option<Range<u64>>, bytes_min: u32) -> RusticResult<Bytes> {
        let found = self
            .find(path, range)?
            .filter(|bytes| bytes.len() >= bytes_min as usize)
            .inspect(|bytes| self.watch.add(bytes.len()));
        found.ok_or_else(|| for_rustic(io::Error::other(format!("{path} is missing or cut short"))))
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.location.clone()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            let config = self.find("config", None)?;
            return Ok(Vec::from_iter(config.map(|config| (Id::default(), config.len() as u32))));
        }
        let files = self.access("read", |storage| storage.list(kind.dirname()))?;
        Ok(files
            .into_iter()
            .filter_map(|(name, size)| Some((name.parse().ok()?, size.try_into().ok()?)))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let draft = self.drafts.lock().get(id).cloned();
        // Every file has at least a nonce and a MAC.
        draft.map_or_else(|| self.read(&path_of(kind, id), None, 32), Ok)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let parts = || self.readahead.lock();
        let kept = parts().iter().find_map(|(pack, start, bytes)| {
            let from = offset.checked_sub(*start)? as usize;
            (pack == id && from + length as usize <= bytes.len())
                .then(|| bytes.slice(from..from + length as usize))
        });
        if let Some(bytes) = kept {
            return Ok(bytes);
        }
        // A directory is stored after its subdirectories, but read before them.
        let before = if is_tree { offset.min(READAHEAD_BYTES / 2) } else { 0 };
        let (start, needed) = (offset - before, length.saturating_add(before));
        let end = u64::from(start) + u64::from(needed.max(READAHEAD_BYTES));
        let bytes = self.read(&path_of(kind, id), Some(start.into()..end), needed)?;
        if length < READAHEAD_BYTES {
            let mut parts = parts();
            parts.push_front((*id, start, bytes.clone()));
            parts.truncate(READAHEAD_PARTS);
        }
        Ok(bytes.slice(before as usize..needed as usize))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path_of(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        if kind == FileType::Snapshot && self.holds_snapshots.load(Ordering::Relaxed) {
            let draft = content.into_vec().concat().into();
            self.drafts.lock().insert(*id, draft);
            return Ok(());
        }
        self.access("write to", |storage| storage.write(&path_of(kind, id), content.into_vec()))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.access("delete from", |storage| storage.remove(&path_of(kind, id)))
    }
}
