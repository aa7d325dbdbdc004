//! Fetches all output of a task that has ended, for `collect` and `attach`.
//!
//! The store has it if the job keeps results and they had room. Otherwise the task's agent may still have its recording. The last
//! resort is what rotation has left of the log, and the caller learns whether that lacks something.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use client::MasterClient;
use futures_util::StreamExt;
use spec::streams::log_frame::{LogFrame, LogFrameReader};
use spec::streams::run_output::{GAP_LINE, OutputDecoder};
use tempfile::{NamedTempFile, TempDir};

use super::collect::download;
use super::logs::log_tasks::{LogTask, log_path};
use crate::args::LogFile;
use crate::output::transfer_progress::TransferProgress;

/// Why an output with a gap is incomplete.
pub(crate) const CUT_REASON: &str =
    "only its end was kept, because all of it did not fit the group's --max-results or the agent's disk";
/// More than a log and its rotated part hold. A larger output is from a recording, which has no gaps.
const LOG_BYTES_MAX: u64 = 32 << 20;

/// A local copy of the output of a task.
pub(crate) struct FetchedOutput {
    /// Has `stdout` and `stderr`. An empty one may be missing.
    directory: TempDir,
    /// Whether a part is missing for good.
    pub is_cut: bool,
}

impl FetchedOutput {
    /// Copies the output of a task to a temporary directory in `parent`. `is_saved`: the store lists the task.
    pub async fn fetch(
        master: &MasterClient,
        task: &LogTask,
        is_saved: bool,
        parent: &Path,
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(parent)?;
        let mut fetched = Self { directory: tempfile::tempdir_in(parent)?, is_cut: false };
        if is_saved {
            fetched.copy_saved(master, task).await?;
            if !fetched.is_cut {
                return Ok(fetched);
            }
        }
        if fetched.copy_recording(master, task).await.is_ok() {
            fetched.is_cut = false;
        } else if !is_saved {
            fetched.copy_logs(master, task).await?;
        }
        Ok(fetched)
    }

    /// Returns the path of one output; `None` if the task has written nothing to it.
    pub fn path(&self, file: LogFile) -> Option<PathBuf> {
        let path = self.directory.path().join(file.name());
        path.symlink_metadata().is_ok_and(|found| found.is_file() && found.len() > 0).then_some(path)
    }

    async fn copy_saved(&mut self, master: &MasterClient, task: &LogTask) -> anyhow::Result<()> {
        for file in LogFile::ALL {
            let (source, progress) = (task.files_path(file.name()), TransferProgress::hidden());
            download(master, &source, self.directory.path(), file.name().into(), &progress).await?;
            if let Some(path) = self.path(file) {
                self.is_cut |= has_gap(&path)?;
            }
        }
        Ok(())
    }

    /// Changes nothing unless the recording is complete.
    async fn copy_recording(&self, master: &MasterClient, task: &LogTask) -> anyhow::Result<()> {
        let directory = self.directory.path();
        let mut copies = [new_file(directory)?, new_file(directory)?];
        let mut decoder = OutputDecoder::default();
        let path = format!("{}&spool=true&after=0&follow=true", log_path(task, LogFile::Stdout));
        read_frames(master, &path, |records| {
            let mut parts = decoder.decode(records).into_iter();
            parts.try_for_each(|(file, data)| copies[file as usize].write_all(&data))
        })
        .await?;
        ensure!(!decoder.is_within_record(), "the recording is cut off");
        for (file, copy) in LogFile::ALL.into_iter().zip(copies) {
            copy.persist(directory.join(file.name()))?;
        }
        Ok(())
    }

    async fn copy_logs(&mut self, master: &MasterClient, task: &LogTask) -> anyhow::Result<()> {
        for file in LogFile::ALL {
            let mut copy = File::create(self.directory.path().join(file.name()))?;
            self.is_cut |= read_frames(master, &log_path(task, file), |data| copy.write_all(data)).await?;
        }
        Ok(())
    }
}

/// Creates a temporary file with the permissions of an ordinary one.
fn new_file(directory: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().make_in(directory, |path| File::create_new(path))
}

/// Passes the data of a log to `take`, and returns whether it has a gap.
async fn read_frames(
    master: &MasterClient,
    path: &str,
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> anyhow::Result<bool> {
    let mut chunks = master.stream(&format!("{path}&positions=true&gaps=true"), "*/*").await?;
    let mut frames = LogFrameReader::default();
    let mut has_gap = false;
    while let Some(Ok(chunk)) = chunks.next().await {
        frames.push(&chunk);
        while let Some(frame) = frames.next_frame()? {
            match frame {
                LogFrame::Data { data, .. } => take(&data)?,
                LogFrame::Gap => has_gap = true,
                LogFrame::End => return Ok(has_gap),
            }
        }
    }
    bail!("its transfer broke off")
}

/// Whether a copy of a saved output has the line with which agents mark a missing part.
pub fn has_gap(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    if file.metadata()?.len() > LOG_BYTES_MAX {
        return Ok(false);
    }
    let mut text = BufReader::new(file);
    let mut line = Vec::new();
    while text.read_until(b'\n', &mut line)? > 0 {
        if line.ends_with(GAP_LINE) {
            return Ok(true);
        }
        line.clear();
    }
    Ok(false)
}
