//! Answers the leader's calls about backups. Their data goes directly between this agent and the repository.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Cursor, ErrorKind, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use backups::{FileContent, NamedFile, OpenSnapshot, Repository, Watch};
use base::ids::{TaskId, TreeId, TreeKey};
use blobs::Capture;
use futures_util::{StreamExt, stream};
use rustix::fs::{Mode, OFlags};
use serde_json::{Value, json};
use spec::backups::{BackupSubject, DUMP_FILE, KEYS_FILE, STATE_FILE};
use spec::wire::LogFile;
use system::disk_space::DiskSpace;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use transfer::limits::SMALL_BODY_BYTES_MAX;
use transfer::{
    BackupAction, BackupCall, BackupProgress, ClusterParts, StoreCall, TransferBody, TransferError,
    TransferResult, VolumeAction, VolumeCall,
};

use super::copy_calls;
use super::snapshots::Snapshots;
use crate::host::free_space::{SpaceNeed, check_space};
use crate::storage::data_dir::DataDir;
use crate::task::{ExecOutput, Runtime, check_request};
use crate::trees::TreeCache;

/// The largest body is the state of the cluster.
const BODY_BYTES_MAX: usize = 2 << 30;
/// How much of a failed dump's standard error is reported.
const ERROR_BYTES_MAX: usize = 200;

/// What backups need of the agent.
pub(crate) struct BackupWorker {
    pub(crate) disk: Arc<DataDir>,
    pub(crate) trees: TreeCache,
    pub(crate) snapshots: Snapshots,
    /// The runtime of the task that makes a dump, and its volumes.
    pub(crate) runtime: Option<Arc<dyn Runtime>>,
    pub(crate) task_volumes: Vec<spec::task::volumes::VolumeKey>,
}

/// Returns the task in which a call runs a command.
pub(crate) fn task_of(call: &BackupCall) -> Option<&TaskId> {
    if let BackupAction::SaveDump { task, .. } = &call.action { Some(task) } else { None }
}

/// One call. It runs on threads that may block.
struct BackupWork {
    agent: BackupWorker,
    executor: Handle,
    watch: Watch,
    abandoned: CancellationToken,
}

/// Stops the work with its answer, since the leader may then choose another writer.
struct StopOnDrop(Arc<BackupWork>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.watch.cancel();
        self.0.abandoned.cancel();
    }
}

impl BackupWorker {
    pub(crate) async fn answer(self, call: BackupCall, body: TransferBody) -> TransferResult {
        let watch = Watch::default();
        let work = Arc::new(BackupWork {
            agent: self,
            executor: Handle::current(),
            watch: watch.clone(),
            abandoned: CancellationToken::new(),
        });
        let guard = StopOnDrop(work.clone());
        if let BackupAction::Download { snapshot, path } = call.action.clone() {
            let read = move |out: &mut dyn Write| {
                Repository::new(&call.target, watch)?.snapshot(&snapshot)?.write_path(&path, out)
            };
            return Ok(TransferBody::written_by(read).holding(guard).started().await?);
        }
        let body = body.into_bytes(BODY_BYTES_MAX).await?;
        let (done, result) = tokio::sync::oneshot::channel();
        // Not of the runtime's pool, whose shutdown would wait for a mount that hangs.
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            let _abandoned = done.send(work.run(call, body).map_err(|error| match error.kind() {
                ErrorKind::InvalidData => TransferError::Conflict(error.to_string()),
                _ => TransferError::Refused(error.to_string()),
            }));
        })?;
        Ok(TransferBody::from_stream(stream::unfold(Some((result, guard)), |running| async move {
            let (mut result, guard) = running?;
            let (line, running) = match timeout(Duration::from_secs(1), &mut result).await {
                Ok(result) => (BackupProgress::Done(result.ok()?), None),
                Err(_) => (BackupProgress::Read(guard.0.watch.bytes()), Some((result, guard))),
            };
            Some((Ok(format!("{}\n", json!(line)).into()), running))
        })))
    }
}

impl BackupWork {
    fn wait<T, E: Into<io::Error>>(&self, work: impl Future<Output = Result<T, E>>) -> io::Result<T> {
        self.executor
            .block_on(self.abandoned.run_until_cancelled(work))
            .ok_or(ErrorKind::ConnectionAborted)?
            .map_err(Into::into)
    }

    fn with_runtime<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = self.executor.enter();
        work()
    }

    fn run(self: &Arc<Self>, call: BackupCall, body: Vec<u8>) -> io::Result<Value> {
        let (BackupCall { target, origin, at, action }, called_at) = (call, Instant::now());
        let mut repository = Repository::new(&target, self.watch.clone())?;
        if action == BackupAction::Unlock {
            return Ok(json!(repository.unlock(&String::from_utf8_lossy(&body), true)?));
        }
        if action == BackupAction::Probe && !body.is_empty() {
            repository.prove_access()?;
        }
        // No task is frozen for a target that does not work.
        let id = repository.id()?;
        Ok(match action {
            BackupAction::Unlock | BackupAction::Download { .. } => {
                return Err(ErrorKind::InvalidInput.into());
            }
            BackupAction::Probe => {
                let own = fs::metadata(self.agent.disk.root())?.dev();
                json!((id, fs::metadata(&target.location).is_ok_and(|found| found.dev() == own)))
            }
            BackupAction::List => json!(repository.snapshots()?),
            BackupAction::SaveVolumes { volumes, pause_millis_max } => {
                let (keys, directories): (Vec<_>, Vec<_>) = volumes.into_iter().unzip();
                let (snapshots, on_disk) = (&self.agent.snapshots, self.agent.disk.volumes());
                let links =
                    || directories.iter().map(|key| on_disk.host_link(key)).collect::<io::Result<Vec<_>>>();
                let links_before = links()?;
                let begun = directories.iter().map(|key| on_disk.begin_capture(key, Capture::in_place));
                let (mut captures, _staging): (Vec<_>, Vec<_>) = begun.collect::<io::Result<_>>()?;
                self.with_runtime(|| snapshots.check_room(&captures))?;
                let drafts = captures.iter().map(|capture| repository.save_draft(capture));
                let drafts = drafts.collect::<io::Result<Vec<_>>>()?;
                let pause_max = Duration::from_millis(pause_millis_max);
                let pause =
                    self.with_runtime(|| snapshots.capture(&directories, &mut captures, pause_max))?;
                if links()? != links_before {
                    return Err(io::Error::other("a restore has replaced a host path while it was read"));
                }
                directories.iter().take(1).for_each(|key| on_disk.note_strain(key, true, pause.strain));
                // The instant comes after the upload of the resting files, which may take hours.
                let at = at.plus_millis((pause.began_at - called_at).as_millis() as u64);
                let saved = keys.into_iter().zip(captures).zip(drafts).map(|((key, capture), draft)| {
                    repository.save_capture(&BackupSubject::Volume(key), &origin, at, capture, draft)
                });
                json!(saved.collect::<io::Result<Vec<u64>>>()?)
            }
            BackupAction::SaveDump { app, task } => {
                let dump = self
                    .spooled(|spool| self.wait(self.dump(&task, &String::from_utf8_lossy(&body), spool)))?;
                if dump.0 == 0 {
                    return Err(io::Error::other(
                        "the dump command has written nothing to its standard output",
                    ));
                }
                json!([repository.save_files(
                    &BackupSubject::Dump(app),
                    &origin,
                    at,
                    vec![ready_file(DUMP_FILE, dump)]
                )?])
            }
            BackupAction::SaveCluster => {
                let left_out = Arc::default();
                let bytes = repository.save_files(
                    &BackupSubject::Cluster,
                    &origin,
                    at,
                    self.cluster_files(body, &left_out)?,
                )?;
                if let Some(error) = left_out.get() {
                    return Err(io::Error::other(format!(
                        "the state is saved, but not every upload: {error}"
                    )));
                }
                json!([bytes])
            }
            BackupAction::Check { reads_all } => repository.check(reads_all).map(|()| json!([]))?,
            BackupAction::Redate => {
                repository.redate(&serde_json::from_slice::<Vec<_>>(&body)?)?;
                json!([])
            }
            BackupAction::Prune(retention) => repository.prune(&origin, retention).map(|()| json!([]))?,
            BackupAction::RestoreVolumes { snapshot, directory, names } => {
                let snapshot = repository.snapshot(&snapshot)?;
                let call = VolumeCall {
                    directory,
                    stopped: None,
                    action: VolumeAction::Unpack { names: names.clone() },
                };
                self.wait(async {
                    let archive = TransferBody::written_by(move |out| snapshot.write_volumes(&names, out));
                    copy_calls::answer_transfer(self.agent.disk.clone(), call, false, archive).await
                })?;
                Value::Null
            }
            BackupAction::RestoreUploads { snapshot } => {
                let snapshot = Arc::new(repository.snapshot(&snapshot)?);
                let mut restored = Vec::new();
                for key in serde_json::from_slice::<Vec<TreeKey>>(&body)? {
                    match self.wait(self.restore_upload(&snapshot, &key)) {
                        Err(error) if error.kind() == ErrorKind::NotFound => {}
                        bytes => restored.push((key, bytes?)),
                    }
                }
                json!(restored)
            }
        })
    }

    async fn dump(&self, task: &TaskId, command: &str, spool: &mut dyn Write) -> io::Result<()> {
        let runtime = self.agent.runtime.as_ref().ok_or_else(|| io::Error::other("the task has ended"))?;
        let request = check_request(task, &["/bin/sh", "-c", command].map(str::to_owned));
        let opening =
            self.agent.snapshots.freezer.admit_command(&self.agent.task_volumes, runtime.open_exec(&request));
        let mut session = opening.await.map_err(io::Error::other)?;
        let mut errors = Vec::new();
        while let Some(output) = session.output.next().await {
            match output.map_err(io::Error::other)? {
                ExecOutput::Data(LogFile::Stdout, data) => spool.write_all(&data)?,
                ExecOutput::Data(LogFile::Stderr, data) => {
                    errors.extend_from_slice(&data);
                    errors.drain(..errors.len().saturating_sub(ERROR_BYTES_MAX));
                }
                ExecOutput::Exited(0) => return Ok(()),
                ExecOutput::Exited(code) => {
                    let errors = String::from_utf8_lossy(&errors).trim().replace('\n', " ");
                    return Err(io::Error::other(format!(
                        "the dump command has exited with {code}: {errors}"
                    )));
                }
            }
        }
        Err(io::Error::other("the dump command was interrupted"))
    }

    /// Keeps what is written in a file without a name, because a snapshot needs the size first.
    fn spooled(&self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<FileContent> {
        let file = rustix::fs::open(
            self.agent.disk.root(),
            OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC,
            Mode::RUSR,
        )?;
        let mut spool = Spool(file.into(), self);
        write(&mut spool)?;
        spool.0.rewind()?;
        Ok((spool.0.metadata()?.len(), Box::new(spool.0)))
    }

    /// An upload that no agent has must not keep the state from being saved, so its error goes to `left_out`.
    fn cluster_files(
        self: &Arc<Self>,
        mut body: Vec<u8>,
        left_out: &Arc<OnceLock<io::Error>>,
    ) -> io::Result<Vec<NamedFile>> {
        let end = body.iter().position(|byte| *byte == b'\n').ok_or(ErrorKind::InvalidInput)?;
        let parts: ClusterParts = serde_json::from_slice(body.drain(..=end).as_slice())?;
        let mut files = vec![
            ready_file(STATE_FILE, in_memory(body)),
            ready_file(KEYS_FILE, in_memory(parts.sealed_keys)),
        ];
        let groups: BTreeMap<_, _> = parts.uploads.into_iter().map(|key| (key.tree, key.group)).collect();
        for (tree, group) in groups {
            for is_manifest in [true, false] {
                let work = self.clone();
                let group = group.clone();
                let left_out = left_out.clone();
                let make = move || {
                    let content = work.wait(work.agent.trees.fetch(group.as_str(), tree)).and_then(|local| {
                        match is_manifest {
                            true => Ok(in_memory(local.tree.encode())),
                            false => work.spooled(|out| {
                                match blobs::send_blocks(&local.tree.distinct_blocks(), &mut &local, out)? {
                                    0 => Ok(()),
                                    _ => Err(io::Error::other(format!("the upload {tree} is damaged"))),
                                }
                            }),
                        }
                    });
                    content.map_err(|error| left_out.set(error)).ok()
                };
                files.push(NamedFile {
                    name: upload_file(tree, is_manifest),
                    is_immutable: true,
                    make: Box::new(make),
                });
            }
        }
        Ok(files)
    }

    async fn restore_upload(&self, snapshot: &Arc<OpenSnapshot>, key: &TreeKey) -> io::Result<u64> {
        for (call, is_manifest) in [(StoreCall::Offer, true), (StoreCall::AddBlocks, false)] {
            let snapshot = snapshot.clone();
            let name = upload_file(key.tree, is_manifest);
            self.agent
                .trees
                .answer(
                    key.clone(),
                    call,
                    TransferBody::written_by(move |out| snapshot.write_path(&name, out)),
                )
                .await?;
        }
        let held = self
            .agent
            .trees
            .answer(key.clone(), StoreCall::Hold { sources: Vec::new() }, TransferBody::default())
            .await?;
        held.into_json(SMALL_BODY_BYTES_MAX).await
    }
}

/// A file that leaves room on its disk for tasks.
struct Spool<'a>(File, &'a BackupWork);

impl Write for Spool<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_space(
            DiskSpace::of(self.1.agent.disk.root())?,
            SpaceNeed { bytes: bytes.len() as u64, files: 0 },
        )?;
        self.0.write(bytes).inspect(|written| self.1.watch.add(*written))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn upload_file(tree: TreeId, is_manifest: bool) -> String {
    format!("upload.{tree}.{}", if is_manifest { "manifest" } else { "blocks" })
}

fn in_memory(bytes: Vec<u8>) -> FileContent {
    (bytes.len() as u64, Box::new(Cursor::new(bytes)))
}

fn ready_file(name: &str, content: FileContent) -> NamedFile {
    NamedFile { name: name.to_owned(), is_immutable: false, make: Box::new(|| Some(content)) }
}
