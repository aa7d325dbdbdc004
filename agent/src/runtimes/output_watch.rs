//! Tells whether the end of Docker's stream was the end of a program's output.
//!
//! Output passes through containerd and a FIFO to the Engine, which buffers some for the log driver and for each reader. While one
//! of these buffers is full, the rest waits. Soon after the program has exited, containerd and the Engine each discard what still
//! waits, and the stream ends as if it were complete. The first shows as output that arrives late, the second as bytes in the FIFO.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};

/// The size of each of the Engine's buffers. Less output never waits.
const BUFFERED_BYTES: u64 = 1_000_000;
/// The least time from the exit until output is discarded.
const GRACE: Duration = Duration::from_secs(2);
/// Where an Engine with the default `exec-root` has a directory of FIFOs for each container.
const FIFOS: &str = "/run/docker/containerd";
/// The longest time between two calls of [`OutputWatch::note`].
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

/// The program whose output is read.
pub(super) struct Writer {
    /// The full id of its container.
    pub(super) container: String,
    /// The Engine's id and the pid of a command; `None` for the container's own program.
    pub(super) command: Option<(String, i64)>,
}

/// Follows the reading of one stream.
pub(super) struct OutputWatch {
    /// It is needed once the output [is large](Self::is_large).
    pub(super) writer: Arc<OnceLock<Writer>>,
    /// The directory in `/proc` of the last process that was found.
    process: Option<PathBuf>,
    has_exited: bool,
    /// They are never read.
    fifos: Vec<OwnedFd>,
    bytes: u64,
    /// Nothing is discarded until [`GRACE`] after this.
    safe_at: Instant,
    is_late: bool,
}

impl OutputWatch {
    /// Watches the program of a container, or else a command whose [`Self::writer`] is set later.
    pub(super) fn new(container: Option<String>) -> Self {
        let writer =
            container.map_or_else(OnceLock::new, |container| Writer { container, command: None }.into());
        Self {
            writer: writer.into(),
            process: None,
            has_exited: false,
            fifos: Vec::new(),
            bytes: 0,
            safe_at: Instant::now(),
            is_late: false,
        }
    }

    /// Whether the output may come to fill a buffer.
    pub(super) fn is_large(&self) -> bool {
        self.bytes >= BUFFERED_BYTES / 8
    }

    /// Notes that so many bytes have just been read, or none.
    pub(super) fn note(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        let unchecked = self.safe_at.elapsed();
        if !self.is_large() && unchecked < GRACE {
            self.safe_at = Instant::now();
        } else if self.bytes > 0 && unchecked >= INTERVAL && !self.is_running() {
            self.is_late |= bytes > 0 && unchecked >= GRACE;
        }
    }

    /// Whether the program, which must have started, still runs. The Engine cannot be asked: it holds the container's lock while it
    /// waits for the output to be read. A container that is not visible from here counts as exited.
    pub(super) fn is_running(&mut self) -> bool {
        let Some(Writer { container, command }) = self.writer.get().filter(|_| !self.has_exited) else {
            return false;
        };
        if self.fifos.is_empty() {
            let name = command.as_ref().map_or("init", |(id, _)| id);
            let open = |stream| {
                rustix::fs::open(
                    format!("{FIFOS}/{container}/{name}-{stream}"),
                    OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC,
                    Mode::empty(),
                )
            };
            self.fifos.extend(["stdout", "stderr"].into_iter().flat_map(open));
        }
        let checked_at = Instant::now();
        let is_member = |process: &PathBuf| {
            // Podman's monitor has a group that is named after the container, too.
            read(process, "cgroup")
                .lines()
                .any(|group| group.contains(container) && !group.contains("conmon"))
        };
        self.process = match command {
            Some((_, pid)) => Some(format!("/proc/{pid}").into()).filter(is_member),
            None => self.process.take().filter(is_member).or_else(|| processes().find(is_member)),
        };
        self.has_exited = self.process.is_none();
        if !self.has_exited {
            (self.safe_at, self.is_late) = (checked_at, false);
        }
        !self.has_exited
    }

    /// Whether output may be missing, once the stream has ended.
    pub(super) fn is_cut(&self) -> bool {
        let has_rest =
            self.fifos.iter().any(|fifo| rustix::io::ioctl_fionread(fifo).is_ok_and(|bytes| bytes > 0));
        // For a command, containerd outwaits the Engine.
        let is_settled =
            !self.fifos.is_empty() && self.writer.get().is_some_and(|writer| writer.command.is_some());
        // Where the Engine's processes are not visible, all output seems late.
        let is_visible = || processes().any(|process| read(&process, "comm").starts_with("containerd"));
        self.bytes >= BUFFERED_BYTES && (has_rest || self.is_late && !is_settled && is_visible())
    }
}

fn processes() -> impl Iterator<Item = PathBuf> {
    fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path())
}

fn read(process: &Path, file: &str) -> String {
    fs::read_to_string(process.join(file)).unwrap_or_default()
}
