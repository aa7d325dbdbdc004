//! Saves the output and the results of a task that has ended. Small ones join the tree of the run's previous tasks on this machine,
//! and tasks that end together share one commit, so an array needs far fewer records than it has indexes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use blobs::{Scan, ScanMode, Tree, TreeEntry};
use futures_util::StreamExt;
use spec::app::ResultsSpec;
use spec::wire::{LogFile, OpenLog};
use tokio::sync::{Mutex, oneshot};
use transfer::{TransferBody, TransferError, TransferResult};

use super::TaskSaver;
use super::listing::FileListing;
use crate::sandbox::log::{LOG_BYTES_MAX, LOG_MODE, SAVED_GAP};
use crate::sandbox::recording;
use crate::trees::saved::{SaveKind, StagedFiles, moved};

/// A larger tree takes no more tasks, since both holders read all of it each time.
const BUNDLE_ENTRIES_MAX: usize = 512;
const BUNDLE_BYTES_MAX: u64 = 4 << 20;

type WaitingResults = (Arc<StagedFiles>, oneshot::Sender<TransferResult<()>>);

/// The results of one run on this machine.
#[derive(Default)]
pub(super) struct ResultBundle {
    waiting: Mutex<Vec<WaitingResults>>,
    /// The tree that they join. Whoever has this lock saves all that wait.
    open: Mutex<Option<Tree>>,
}

impl TaskSaver {
    /// Saves the results with all output. If that fails with more output than a log holds, the results are saved with the log.
    pub(super) async fn save_results(&self, spec: &ResultsSpec) -> TransferResult<()> {
        let recording = self.in_sandbox(|sandbox| Ok(recording::path(sandbox))).await?;
        let Err(error) = self.save_with_output(spec, Some(&recording)).await else { return Ok(()) };
        if !tokio::fs::metadata(&recording).await.is_ok_and(|file| file.len() > LOG_BYTES_MAX) {
            return Err(error);
        }
        self.save_with_output(spec, None).await?;
        Err(TransferError::Refused(format!("of the output, only the end was saved: {error}")))
    }

    async fn save_with_output(&self, spec: &ResultsSpec, recording: Option<&Path>) -> TransferResult<()> {
        let listed = self.list(&spec.paths).await?;
        let mut staged = self.stage(&spec.paths, &listed).await?;
        let mut inputs = self.in_sandbox(FileListing::inputs).await?;
        // Earlier attempts have written these.
        self.app.checkpoint.iter().for_each(|checkpoint| inputs.remove_below(&checkpoint.path));
        listed.remove_inputs(&inputs, &mut staged.entries);
        for file in LogFile::ALL {
            let Some(scan) = self.stage_output(file, recording).await?.filter(|scan| scan.tree.bytes() > 0)
            else {
                continue;
            };
            let entries = moved(scan.tree.entries(), Path::new(""), Path::new(file.name()));
            staged.entries.extend(entries.into_iter().map(|entry| TreeEntry { mode: LOG_MODE, ..entry }));
            staged.scans.push(scan);
        }
        if staged.entries.is_empty() && spec.paths.is_empty() {
            return Ok(());
        }
        let (sender, mut answer) = oneshot::channel();
        self.bundle.waiting.lock().await.push((Arc::new(staged), sender));
        let mut open = self.bundle.open.lock().await;
        if let Ok(saved) = answer.try_recv() {
            return saved;
        }
        let (files, senders): (Vec<_>, Vec<_>) =
            std::mem::take(&mut *self.bundle.waiting.lock().await).into_iter().unzip();
        let earlier = open
            .take()
            .filter(|tree| tree.entries().len() < BUNDLE_ENTRIES_MAX && tree.bytes() < BUNDLE_BYTES_MAX);
        let saved = self
            .trees
            .save(files, spec.paths.clone(), SaveKind::Results(earlier.as_ref()))
            .await
            .map(|saved| *open = Some(saved.tree));
        senders.into_iter().for_each(|sender| drop(sender.send(saved.clone())));
        saved
    }

    /// Copies an output from the recording, or else what is left of its log. Some log drivers of Docker leave nothing.
    async fn stage_output(&self, file: LogFile, recording: Option<&Path>) -> io::Result<Option<Scan>> {
        let mut parts = None;
        if let Some(recording) = recording {
            parts = recording::read_whole(recording, file).await;
        }
        if parts.is_none() {
            parts = self.runtime.log(&OpenLog::new(self.task.clone(), file)).await.ok();
        }
        let Some(parts) = parts else { return Ok(None) };
        let output = TransferBody::from_stream(parts.map(|part| match part {
            Ok(part) if part.follows_gap => Ok([SAVED_GAP, &part.data[..]].concat().into()),
            Ok(part) => Ok(part.data),
            Err(error) => Err(io::Error::other(error.to_string())),
        }));
        let root = self.disk.root().to_owned();
        let copying = output.read_by(move |output| {
            let mut copy = tempfile::NamedTempFile::new_in(root)?;
            io::copy(output, &mut copy)?;
            // The scan keeps the file open.
            blobs::scan(copy.path(), ScanMode::Plain)
        });
        copying.await.map(Some)
    }
}
