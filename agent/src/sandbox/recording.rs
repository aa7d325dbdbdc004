//! The recording of a task whose job keeps results: all its output, which a log would rotate away.
//!
//! It is a [spool](super::spool) that frees nothing and never makes its task wait. The task's shim writes it, `clusterctl attach` reads
//! it, and when the task has exited it is saved in the store. One that outgrows its share of the disk is dropped. The log then takes its
//! place, and marks what it lacks.

use std::io;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, TryStreamExt};
use spec::streams::run_output::OutputDecoder;
use spec::task::template::ContainerRole;
use spec::wire::LogFile;

use super::spool::{self, SpoolEnd, SpoolWriter};
use super::task_files::mount_links;
use crate::task::{LaunchSpec, LogPart, LogStream};

/// Whether the output of a task is recorded. That of sidecars and init containers is not saved.
pub(crate) fn is_wanted(launch: &LaunchSpec) -> bool {
    let is_main = launch.part.as_ref().is_none_or(|part| part.role == ContainerRole::Main);
    is_main && launch.app.results.is_some()
}

/// Returns the path of the recording that belongs to a sandbox. The task cannot see it, and it is deleted with the sandbox.
pub(crate) fn path(sandbox: &Path) -> PathBuf {
    mount_links(sandbox).join("output")
}

/// Reads one output of a task that has exited; `None` if it has no recording, or that lacks something.
pub(crate) async fn read_whole(recording: &Path, file: LogFile) -> Option<LogStream> {
    if !spool::ends_complete(recording).await {
        return None;
    }
    let records = spool::read_from(recording.to_owned(), 0).await.ok()?;
    let mut decoder = OutputDecoder::default();
    let parts = records.map_ok(move |part| {
        let mut data = Vec::new();
        for (written_to, bytes) in decoder.decode(&part.data) {
            if written_to == file {
                data.extend(bytes);
            }
        }
        LogPart { data: data.into(), ..part }
    });
    Some(parts.boxed())
}

/// The spool and the recording of a task, as far as it has them. Either may end without the other.
#[derive(Debug)]
pub(crate) struct OutputWriters(Vec<SpoolWriter>);

impl OutputWriters {
    /// Creates the files at these paths. A task can run without its recording.
    pub(crate) fn create(spool: Option<&Path>, recording: Option<&Path>) -> io::Result<Self> {
        let mut writers = Vec::new();
        if let Some(recording) = recording
            && let Ok(writer) = SpoolWriter::create_recording(recording)
        {
            writers.push(writer);
        }
        if let Some(spool) = spool {
            writers.push(SpoolWriter::create(spool)?);
        }
        Ok(Self(writers))
    }

    /// Whether further output is wanted.
    pub(crate) fn is_open(&self) -> bool {
        self.0.iter().any(SpoolWriter::is_open)
    }

    /// Like [`SpoolWriter::write`].
    pub(crate) fn write(&mut self, bytes: &[u8], mut may_wait: impl FnMut() -> bool) {
        for writer in &mut self.0 {
            writer.write(bytes, &mut may_wait);
        }
    }

    /// Like [`SpoolWriter::end`].
    pub(crate) fn end(&mut self, end: SpoolEnd) {
        for writer in &mut self.0 {
            writer.end(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use spec::streams::run_output::record;

    use super::*;
    use crate::host::machine::tests::SmallDisk;

    async fn whole(recording: &Path, file: LogFile) -> Option<Vec<u8>> {
        let parts = read_whole(recording, file).await?;
        Some(parts.map_ok(|part| part.data.to_vec()).try_concat().await.unwrap())
    }

    #[tokio::test]
    async fn only_a_complete_recording_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let recording = dir.path().join("task/output");
        assert_eq!(whole(&recording, LogFile::Stdout).await, None);
        for (end, expected) in [(SpoolEnd::Interrupted, None), (SpoolEnd::Complete, Some(b"ac".to_vec()))] {
            let mut writers = OutputWriters::create(None, Some(&recording)).unwrap();
            for (file, data) in [(LogFile::Stdout, b"a"), (LogFile::Stderr, b"b"), (LogFile::Stdout, b"c")] {
                writers.write(&record(file, data), || panic!("a recording does not wait"));
            }
            writers.end(end);
            assert_eq!(whole(&recording, LogFile::Stdout).await, expected);
        }
    }

    #[tokio::test]
    async fn a_recording_is_dropped_before_it_fills_the_disk() {
        let small = SmallDisk::mount(c"size=16m");
        let recording = small.path().join("task/output");
        let mut writers = OutputWriters::create(None, Some(&recording)).unwrap();
        let mut mebibytes = 0;
        while writers.is_open() {
            writers.write(&record(LogFile::Stdout, &vec![1; 1 << 20]), || true);
            mebibytes += 1;
        }
        assert!((3..=6).contains(&mebibytes), "{mebibytes}");
        assert!(std::fs::metadata(&recording).unwrap().len() < 1 << 20);
        assert_eq!(whole(&recording, LogFile::Stdout).await, None);
    }
}
