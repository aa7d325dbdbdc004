//! Copies the output of a task that does not write to its logs itself: one with a terminal, or one of a run whose
//! output also goes to its spool or its recording.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spec::streams::run_output::record;
use spec::wire::LogFile;

use crate::runtimes::process::task_dir::ProcessSpec;
use crate::sandbox::recording::{self, OutputWriters};
use crate::sandbox::spool::{self, SpoolEnd};

/// Longest time for the rest of the output to reach the log after the end of the task.
const REST_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The default capacity of a pipe.
pub(super) const BUFFER_BYTES: usize = 64 * 1024;

/// The shim's end of a pipe or terminal, with the log that it feeds.
pub(super) struct OutputSource {
    pub(super) file: LogFile,
    pub(super) end: OwnedFd,
    pub(super) log: File,
}

/// The threads that copy the output.
pub(super) struct OutputCopy {
    threads: Vec<JoinHandle<()>>,
    spool: Arc<SharedSpool>,
}

struct SharedSpool {
    writer: Option<Mutex<OutputWriters>>,
    /// Once the task has exited, the little that is left in its pipes is spooled without waiting for the reader.
    has_exited: AtomicBool,
}

/// Creates the spool and the recording of a task; `None` if it has neither.
pub(super) fn writers(spec: &ProcessSpec) -> io::Result<Option<OutputWriters>> {
    let spool = spec.has_spool.then(|| spool::path(&spec.sandbox));
    let recording = spec.has_recording.then(|| recording::path(&spec.sandbox));
    let writers = OutputWriters::create(spool.as_deref(), recording.as_deref())?;
    Ok(writers.is_open().then_some(writers))
}

impl OutputCopy {
    /// Starts to copy. Must come after the fork of the task, which requires a process with one thread.
    pub(super) fn start(sources: Vec<OutputSource>, spool: Option<OutputWriters>) -> io::Result<Self> {
        let spool =
            Arc::new(SharedSpool { writer: spool.map(Mutex::new), has_exited: AtomicBool::new(false) });
        let start = |source| {
            let spool = spool.clone();
            thread::Builder::new().spawn(move || copy(source, &spool))
        };
        Ok(Self { threads: sources.into_iter().map(start).collect::<io::Result<_>>()?, spool })
    }

    /// Waits until the logs and the spool are complete.
    pub(super) fn finish(self) {
        self.spool.has_exited.store(true, Ordering::Relaxed);
        let (deadline, is_copied) =
            (Instant::now() + REST_MAX, || self.threads.iter().all(JoinHandle::is_finished));
        while !is_copied() && Instant::now() < deadline {
            sleep(POLL_INTERVAL);
        }
        if let Some(writer) = self.spool.writer.as_ref().filter(|_| is_copied()) {
            writer.lock().end(SpoolEnd::Complete);
        }
    }
}

fn copy(source: OutputSource, spool: &SharedSpool) {
    let OutputSource { file, end, mut log } = source;
    let (mut end, mut buffer) = (File::from(end), vec![0; BUFFER_BYTES]);
    loop {
        let data = match end.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            // An error is the usual end of a terminal: no process has it open.
            Ok(0) | Err(_) => return,
            Ok(count) => &buffer[..count],
        };
        if let Some(writer) = &spool.writer {
            let may_wait = || !spool.has_exited.load(Ordering::Relaxed);
            writer.lock().write(&record(file, data), may_wait);
        }
        // A full disk must not block the task.
        let _lost = log.write_all(data);
    }
}
