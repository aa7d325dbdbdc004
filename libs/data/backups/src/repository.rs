//! Opens a repository, and saves, lists, checks and prunes its snapshots.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use base::time::Timestamp;
use blobs::Capture;
use parking_lot::Mutex;
use rustic_core::jiff::Zoned;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{
    BackupOptions, CheckOptions, CheckResults, ConfigOptions, Credentials, FileType, KeyOptions, OpenStatus,
    ParentOptions, PruneOptions, ReadBackend, ReadSubsetOption, RepositoryBackends, RepositoryOptions,
    RusticResult,
};
use spec::backups::{BackupSnapshot, BackupSubject, BackupTarget, Retention};
use spec::task::host_paths::ANCHOR_PREFIX;
use spec::task::volumes::VolumeKey;

use crate::backend::{Backend, LARGE_READS_AT_ONCE, SMALL_READS_AT_ONCE, Storage, request_threads};
use crate::bucket::Bucket;
use crate::directory::Directory;
use crate::read::OpenSnapshot;
use crate::source::{self, Entries, NamedFile, Source};
use crate::watch::{Watch, damaged};

/// How much a check reads of random packs, and how much it restores of a random snapshot.
const SAMPLE_BYTES: u64 = 256 << 20;
const LARGE_INDEX_BYTES: u32 = 1 << 20;
/// Begins the tag that keeps the wrong date of a snapshot whose time was corrected.
const MISDATED_TAG: &str = "gantry-misdated=";
/// Marks the snapshots of anchors that have read their directories. Before 0.8 all were of the empty anchor itself.
const HOST_PATH_TAG: &str = "gantry-host-path";

/// A repository, for one piece of work.
pub struct Repository {
    backend: Arc<Backend>,
    key: String,
    watch: Watch,
}

/// The resting files of a volume, which are in the repository. Only the [`Repository`] that has saved them knows their list.
#[derive(Debug)]
pub struct Draft(String);

impl Repository {
    /// Checks the form of a target, without any I/O.
    pub fn new(target: &BackupTarget, watch: Watch) -> io::Result<Self> {
        let location = target.location.clone();
        let storage: Box<dyn Storage> = match location.strip_prefix("s3:") {
            Some(address) => Box::new(Bucket::new(address, target, watch.clone())?),
            None if location.starts_with('/') => Box::new(Directory(location.clone().into())),
            None => {
                return Err(io::Error::other(
                    "a target is s3:https://HOST/BUCKET[/PREFIX], or the absolute path of a directory",
                ));
            }
        };
        let backend = Backend {
            location,
            storage,
            watch: watch.clone(),
            readahead: Mutex::default(),
            config: OnceLock::new(),
            holds_snapshots: AtomicBool::new(false),
            drafts: Mutex::default(),
        };
        Ok(Self { backend: Arc::new(backend), key: target.key.clone(), watch })
    }

    /// Returns the master key, and uses it from now on. With `creates`, a target without any part of a repository gets a new one.
    pub fn unlock(&mut self, password: &str, creates: bool) -> io::Result<String> {
        self.watch.set_new_target();
        let password = Credentials::password(password);
        let opened = if creates && !self.has(FileType::Config)? && !self.has(FileType::Pack)? {
            self.watch.explain(self.closed()?.init(
                &password,
                &KeyOptions::default(),
                &ConfigOptions::default(),
            ))?
        } else {
            self.open_with(&password)?
        };
        self.key = serde_json::to_string(&opened.key())?;
        Ok(self.key.clone())
    }

    /// Checks that this machine can open a new target, write to it, list it and read from it.
    pub fn prove_access(&self) -> io::Result<()> {
        self.watch.set_new_target();
        self.open()?;
        self.watch.explain(self.backend.prove_access())
    }

    fn has(&self, kind: FileType) -> io::Result<bool> {
        Ok(!self.watch.explain(self.backend.list(kind))?.is_empty())
    }

    fn closed(&self) -> io::Result<rustic_core::Repository<()>> {
        let backends = RepositoryBackends::new(self.backend.clone(), None);
        self.watch
            .explain(rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends))
    }

    fn open_with(&self, credentials: &Credentials) -> io::Result<rustic_core::Repository<OpenStatus>> {
        let location = &self.backend.location;
        let hint = if location.starts_with('/') {
            ": the same directory must be mounted on every machine"
        } else {
            ""
        };
        if !self.has(FileType::Config)? {
            return Err(io::Error::other(format!("there is no repository at {location}{hint}")));
        }
        self.watch.explain(self.closed()?.open(credentials)).map_err(|error| match error.kind() {
            ErrorKind::InvalidData => {
                io::Error::other(format!("{location} has another repository, or a damaged one{hint}"))
            }
            _ => error,
        })
    }

    fn open(&self) -> io::Result<rustic_core::Repository<OpenStatus>> {
        self.open_with(&Credentials::Masterkey(serde_json::from_str(&self.key)?))
    }

    /// Opens the repository for work in which rustic sends up to `requests` at once.
    fn in_parallel<T: Send>(
        &self,
        requests: usize,
        work: impl FnOnce(rustic_core::Repository<OpenStatus>) -> RusticResult<T> + Send,
    ) -> io::Result<T> {
        request_threads(requests)?.install(|| self.watch.explain(work(self.open()?)))
    }

    /// Returns the id of the repository.
    pub fn id(&self) -> io::Result<String> {
        Ok(self.open()?.config().id.to_hex().to_string())
    }

    /// Lists Gantry's snapshots, the oldest first. A damaged one must not hide the others, so only a check reports it.
    pub fn snapshots(&self) -> io::Result<Vec<BackupSnapshot>> {
        let mut snapshots: Vec<_> = self.in_parallel(SMALL_READS_AT_ONCE, |repository| {
            let files = repository.stream_files::<SnapshotFile>()?;
            Ok(files.flatten().filter_map(|(id, file)| describe(id, &file)).collect())
        })?;
        snapshots.sort_by_key(|snapshot| snapshot.at);
        Ok(snapshots)
    }

    /// Opens the snapshot with this id.
    pub fn snapshot(&self, id: &str) -> io::Result<OpenSnapshot> {
        let repository = self.in_parallel(LARGE_READS_AT_ONCE, |repository| repository.to_indexed())?;
        let root = self.watch.explain(repository.node_from_snapshot_path(id, |_| true))?;
        Ok(OpenSnapshot { repository, root, backend: self.backend.clone() })
    }

    /// Saves a directory that nothing writes to, and returns its size.
    #[cfg(test)]
    pub(crate) fn save_directory(
        &self,
        subject: &BackupSubject,
        origin: &str,
        at: Timestamp,
        root: &std::path::Path,
    ) -> io::Result<u64> {
        let staging = tempfile::tempdir()?;
        let mut capture = Capture::in_place(root, staging.path())?;
        let draft = self.save_draft(&capture)?;
        capture.last_pass(None, &|_| Ok(()))?;
        self.save_capture(subject, origin, at, capture, draft)
    }

    /// Uploads the resting files of a capture from where they are. No snapshot names them yet, since they are of no one instant.
    pub fn save_draft(&self, capture: &Capture) -> io::Result<Draft> {
        let entries = source::captured(capture.resting_files()?);
        self.backend.holds_snapshots.store(true, Ordering::Relaxed);
        let saved = self.archive(SnapshotFile::default(), "draft", entries, None);
        self.backend.holds_snapshots.store(false, Ordering::Relaxed);
        Ok(Draft(saved?.id.to_hex().to_string()))
    }

    /// Saves a capture that has had its last pass, and returns its size. Only its staged files are read.
    pub fn save_capture(
        &self,
        subject: &BackupSubject,
        origin: &str,
        at: Timestamp,
        capture: Capture,
        draft: Draft,
    ) -> io::Result<u64> {
        let mut file = new_snapshot(subject, origin, at);
        if capture.has_graft() {
            file.tags.add(HOST_PATH_TAG.to_owned());
        }
        self.save(file, subject, source::captured(capture.into_files()?), Some(draft.0))
    }

    /// Saves some files, and returns their size.
    pub fn save_files(
        &self,
        subject: &BackupSubject,
        origin: &str,
        at: Timestamp,
        mut files: Vec<NamedFile>,
    ) -> io::Result<u64> {
        files.sort_by(|one, other| one.name.cmp(&other.name));
        let earlier = if files.iter().any(|file| file.is_immutable) { self.snapshots()? } else { Vec::new() };
        let parent =
            earlier.into_iter().rfind(|snapshot| snapshot.subject == *subject).map(|snapshot| snapshot.id);
        let intact = parent.as_ref().and_then(|id| self.snapshot(id).ok()?.indexed_files().ok());
        let mut intact: BTreeMap<_, _> =
            intact.into_iter().flatten().map(|node| (node.name.clone(), node)).collect();
        let entries = files.into_iter().filter_map(move |file| {
            let earlier = intact.remove(&file.name);
            source::file_entry(file, earlier).map(Ok)
        });
        self.save(new_snapshot(subject, origin, at), subject, Box::new(entries), parent)
    }

    fn save(
        &self,
        file: SnapshotFile,
        subject: &BackupSubject,
        entries: Entries,
        parent: Option<String>,
    ) -> io::Result<u64> {
        let saved = self.archive(file, subject.name(), entries, parent)?;
        Ok(saved.summary.map_or(0, |summary| summary.total_bytes_processed))
    }

    fn archive(
        &self,
        file: SnapshotFile,
        name: &str,
        entries: Entries,
        parent: Option<String>,
    ) -> io::Result<SnapshotFile> {
        let parent = ParentOptions::default().force(parent.is_none()).parents(Vec::from_iter(parent));
        let options = BackupOptions::default().parent_opts(parent);
        let source = Source(Mutex::new(Some(entries)), self.watch.clone());
        // An index file takes ten times its size while it is read. One of the threads only collects.
        let indexes = self.watch.explain(self.backend.list_with_size(FileType::Index))?;
        let large = indexes.iter().filter(|(_, bytes)| *bytes > LARGE_INDEX_BYTES).count();
        let threads = if large > 2 { 2 } else { LARGE_READS_AT_ONCE };
        let repository = self.in_parallel(threads, |repository| repository.to_indexed_ids())?;
        self.watch.explain(repository.archive(&options, &source, file, &[name.into()]))
    }

    /// Checks that all snapshots are complete, verifies all or some data against its hashes, and restores a sample.
    pub fn check(&self, reads_all: bool) -> io::Result<()> {
        let subset = if reads_all { ReadSubsetOption::All } else { ReadSubsetOption::Size(SAMPLE_BYTES) };
        let options = CheckOptions::default().read_data(true).read_data_subset(subset);
        for finding in self.in_parallel(LARGE_READS_AT_ONCE, |repository| repository.check(options))?.0 {
            // rustic forgets the size of an interrupted backup's pack while that waits for its deletion, and does not export this
            // type. A snapshot that needs such a pack is a finding of its own.
            let shape = format!("{:?}", finding.1);
            if (shape.starts_with("PackSizeMismatchIndex") || shape.starts_with("NoPack"))
                && shape.contains("to_delete: true")
            {
                continue;
            }
            let text = finding.1.to_string();
            // The others are warnings, as about the leftovers of an interrupted backup.
            CheckResults(vec![finding]).is_ok().map_err(|_| damaged(&text))?;
        }
        let latest: BTreeMap<_, _> =
            self.snapshots()?.into_iter().map(|snapshot| (snapshot.subject, snapshot.id)).collect();
        fastrand::choice(latest.values()).map_or(Ok(()), |id| self.snapshot(id)?.restore_sample(SAMPLE_BYTES))
    }

    /// Stores the corrected dates of these snapshots. A snapshot cannot change, so each is saved anew and gets another id.
    pub fn redate(&self, corrected: &[BackupSnapshot]) -> io::Result<()> {
        let present = self.snapshots()?;
        let repository = self.open()?;

        for snapshot in corrected {
            let Some(misdated) = snapshot.misdated else { continue };
            let id: SnapshotId = self.watch.explain(snapshot.id.parse())?;
            tracing::info!(%id, of = snapshot.subject.name(), from = %misdated, to = %snapshot.at, "correcting the date of a backup");

            // An earlier call may have ended between the two steps.
            let is_saved = present.iter().any(|other| {
                other.subject == snapshot.subject
                    && other.origin == snapshot.origin
                    && other.misdated == Some(misdated)
            });
            if !is_saved {
                let mut file: SnapshotFile = self.watch.explain(repository.get_file(&id))?;
                file.time = snapshot.at.to_jiff().unwrap_or_default().to_zoned(TimeZone::UTC);
                file.tags.add(format!("{MISDATED_TAG}{misdated}"));
                file.original = Some(id);
                self.watch.explain(repository.save_snapshots(vec![file]))?;
            }
            self.watch.explain(repository.delete_snapshots(&[id]))?;
        }
        Ok(())
    }

    /// Deletes the expired snapshots of `origin`. Their data is only marked, and a later call deletes it after 23 hours, or takes it
    /// back if a backup has used it meanwhile.
    pub fn prune(&self, origin: &str, retention: Retention) -> io::Result<()> {
        let snapshots = self.snapshots()?;
        let expired = retention.expired(&snapshots, origin);
        for old in snapshots.iter().filter(|snapshot| expired.contains(&snapshot.id)) {
            tracing::info!(id = old.id, of = old.subject.name(), at = %old.at, "forgetting a backup that later ones have displaced");
        }
        self.in_parallel(LARGE_READS_AT_ONCE, |repository| {
            repository
                .delete_snapshots(&expired.iter().map(|id| id.parse()).collect::<RusticResult<Vec<_>>>()?)?;
            let options = PruneOptions::default();
            repository.prune(&options, repository.prune_plan(&options)?)
        })
    }
}

fn new_snapshot(subject: &BackupSubject, origin: &str, at: Timestamp) -> SnapshotFile {
    let time = at.to_jiff().unwrap_or_default().to_zoned(TimeZone::UTC);
    let mut file = SnapshotFile { time, hostname: origin.to_owned(), ..SnapshotFile::default() };
    file.tags.add(match subject {
        BackupSubject::Volume(key) => format!("gantry-volume={key}"),
        _ => format!("gantry-{}={}", subject.kind(), subject.name()),
    });
    file
}

fn describe(id: SnapshotId, file: &SnapshotFile) -> Option<BackupSnapshot> {
    let subject = file.tags.iter().find_map(|tag| match tag.split_once('=')? {
        ("gantry-volume", key) => {
            let (owner, member) = key.split_once('#')?;
            Some(BackupSubject::Volume(VolumeKey { owner: owner.to_owned(), member: member.to_owned() }))
        }
        ("gantry-dump", app) => app.parse().ok().map(BackupSubject::Dump),
        ("gantry-cluster", _) => Some(BackupSubject::Cluster),
        _ => None,
    })?;
    let bytes = file.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed);
    if bytes == 0 && is_named_like_anchor(&subject) && file.tags.iter().all(|tag| tag != HOST_PATH_TAG) {
        return None;
    }
    Some(BackupSnapshot {
        id: id.to_hex().to_string(),
        subject,
        origin: file.hostname.clone(),
        at: timestamp(&file.time)?,
        bytes,
        saved_at: file.summary.as_ref().and_then(|summary| timestamp(&summary.backup_start)),
        misdated: file.tags.iter().find_map(|tag| tag.strip_prefix(MISDATED_TAG)?.parse().ok()),
    })
}

fn is_named_like_anchor(subject: &BackupSubject) -> bool {
    let BackupSubject::Volume(key) = subject else { return false };
    key.shared_name().is_some_and(|name| name.starts_with(ANCHOR_PREFIX))
}

fn timestamp(time: &Zoned) -> Option<Timestamp> {
    Some(Timestamp::from_millis(time.timestamp().as_millisecond().try_into().ok()?))
}
