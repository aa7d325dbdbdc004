//! The spool of a task of an attached run: a file that holds the output ([`spec::streams::run_output`]) until `clusterctl run` has
//! confirmed it. Unlike a log, it drops nothing: when it is full, the task waits.
//!
//! The writer is a shim, which outlives the agent and holds a lock on the file. The agent reads the file, records confirmations in
//! its header, and frees confirmed data by punching holes, so a position is always an offset after the header. Spools are outside
//! of sandboxes, where tasks cannot see them and they do not count for `disk`, and are deleted with them.
//!
//! For a container, a shim attaches before the start (`shim/relay.rs`). It applies back pressure only while the container has
//! processes, because Docker discards unread output two seconds after the exit. `runtimes/output_watch.rs` notices if that has
//! happened anyway. The client reads the spool as a log stream and confirms positions, and the agent frees what was confirmed. If
//! the job keeps results, the shims also write a recording (`sandbox/recording.rs`), which frees nothing and is saved in the
//! store.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use spec::limits::OUTPUT_SPOOL_BYTES_MAX;
use spec::streams::log_frame::PART_BYTES_MAX;
use spec::streams::run_output::RELEASED;
use spec::wire::OpenLog;
use system::{clock, files};

use super::log::read_blocking;
use crate::limits::OUTPUT_READER_SECONDS_MAX;
use crate::task::{LogPart, LogStream, RuntimeError};

/// The directory of spools, in the agent's data directory.
pub(crate) const SPOOL_DIR: &str = "spools";
/// A whole block that is allocated at the start, so that the header can be updated on a full disk.
const HEADER_BYTES: u64 = 4096;
/// The header begins with the confirmed position and the time of the confirmation, 8 bytes each. The [`SpoolEnd`] follows.
const END_OFFSET: usize = 16;
/// Limit of a spool whose writer cannot be paused.
const UNPAUSED_BYTES_MAX: u64 = 64 * OUTPUT_SPOOL_BYTES_MAX;
/// A recording stays this many times smaller than the free space: saving it takes two more copies, and tasks need room as well.
const RECORDING_ROOM_FACTOR: u64 = 3;
/// Growth of a recording between two measurements of the free space.
const RECORDING_STEP_BYTES: u64 = 1 << 20;
/// Time for a shim to write the rest of the output after its task has exited.
const LAST_WRITE_MAX: Duration = Duration::from_secs(30);
const WRITER_POLL: Duration = Duration::from_millis(20);
const READER_POLL: Duration = Duration::from_millis(100);

/// Why nothing more is written to a spool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpoolEnd {
    /// The task has exited, and all its output was written.
    Complete = 1,
    /// The source of the output was lost before its end.
    Interrupted,
    WriteFailed,
    Full,
    Unread,
    Discarded,
    /// A recording has outgrown its share of the disk.
    TooLarge,
}

/// Why output is missing that Docker still held after the exit.
pub(crate) const DISCARDED: &str =
    "its machine was so slow that Docker may have discarded the end of the output";

impl SpoolEnd {
    /// Returns why output is missing, for the byte in the header of a spool that has no writer any more.
    fn loss(byte: u8) -> Option<&'static str> {
        Some(match byte {
            _ if byte == Self::Complete as u8 => return None,
            _ if byte == Self::WriteFailed as u8 => "the agent's disk is full or cannot be written",
            _ if byte == Self::Discarded as u8 => DISCARDED,
            _ if byte == Self::TooLarge as u8 => "it is too large for the agent's disk",
            _ if byte == Self::Full as u8 => "the spool on the agent is full",
            _ if byte == Self::Unread as u8 => {
                "the spool on the agent was full, and its reader was gone for too long"
            }
            _ => "recording it was interrupted, for example by a restart of Docker or of the machine",
        })
    }
}

/// Returns the path of the spool that belongs to a sandbox.
pub(crate) fn path(sandbox: &Path) -> PathBuf {
    let data_dir = sandbox.ancestors().nth(2).unwrap_or(sandbox);
    data_dir.join(SPOOL_DIR).join(sandbox.file_name().unwrap_or_default())
}

/// Removes a spool, if it exists.
pub(crate) fn remove(spool: &Path) -> io::Result<()> {
    fs::remove_file(spool)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SpoolHeader {
    confirmed: u64,
    confirmed_at: u64,
    end: u8,
}

impl SpoolHeader {
    fn read(file: &File) -> io::Result<Self> {
        let mut bytes = [0; END_OFFSET + 1];
        file.read_exact_at(&mut bytes, 0)?;
        let number = |at: usize| u64::from_be_bytes(std::array::from_fn(|index| bytes[at + index]));
        Ok(Self { confirmed: number(0), confirmed_at: number(8), end: bytes[END_OFFSET] })
    }
}

/// Appends to a spool. All calls block.
#[derive(Debug)]
pub(crate) struct SpoolWriter {
    /// `None` after the end.
    file: Option<File>,
    written: u64,
    /// The header of the full spool, and since when it is unchanged.
    stalled: Option<(SpoolHeader, Instant)>,
    patience: Duration,
    /// Whether it is a [recording](super::recording).
    is_recording: bool,
}

impl SpoolWriter {
    /// Creates a spool, replacing that of an interrupted launch of the same task.
    pub(crate) fn create(spool: &Path) -> io::Result<Self> {
        spool.parent().map_or(Ok(()), |directory| files::make_dir(directory, files::PRIVATE))?;
        remove(spool)?;
        let file = files::private_options().read(true).write(true).create_new(true).open(spool)?;
        file.lock()?;
        file.write_all_at(&[0; HEADER_BYTES as usize], 0)?;
        let patience = Duration::from_secs(OUTPUT_READER_SECONDS_MAX);
        Ok(Self { file: Some(file), written: 0, stalled: None, patience, is_recording: false })
    }

    /// Creates a spool that keeps everything, and never waits for a reader.
    pub(crate) fn create_recording(recording: &Path) -> io::Result<Self> {
        Ok(Self { is_recording: true, ..Self::create(recording)? })
    }

    /// Whether further output is wanted.
    pub(crate) fn is_open(&self) -> bool {
        self.file.is_some()
    }

    /// Appends bytes. While the spool is full, this waits for the reader as long as `may_wait` returns true. A failure ends the
    /// spool, and its reader learns why.
    pub(crate) fn write(&mut self, bytes: &[u8], may_wait: impl FnMut() -> bool) {
        let written = if self.is_recording { self.record(bytes) } else { self.append(bytes, may_wait) };
        if let Err(end) = written {
            self.end(end);
        }
    }

    fn record(&mut self, bytes: &[u8]) -> Result<(), SpoolEnd> {
        let Some(file) = &self.file else { return Ok(()) };
        let length = self.written + bytes.len() as u64;
        if length / RECORDING_STEP_BYTES > self.written / RECORDING_STEP_BYTES {
            let disk = fstatvfs(file).map_err(|_| SpoolEnd::WriteFailed)?;
            if length > disk.f_bavail.saturating_mul(disk.f_frsize) / RECORDING_ROOM_FACTOR {
                let _else_freed_with_the_sandbox = file.set_len(HEADER_BYTES);
                return Err(SpoolEnd::TooLarge);
            }
        }
        file.write_all_at(bytes, HEADER_BYTES + self.written).map_err(|_| SpoolEnd::WriteFailed)?;
        self.written = length;
        Ok(())
    }

    fn append(&mut self, bytes: &[u8], mut may_wait: impl FnMut() -> bool) -> Result<(), SpoolEnd> {
        let Some(file) = &self.file else { return Ok(()) };
        loop {
            let header = SpoolHeader::read(file).map_err(|_| SpoolEnd::WriteFailed)?;
            if header.confirmed == RELEASED {
                return Err(SpoolEnd::Unread);
            }
            let unconfirmed = self.written.saturating_sub(header.confirmed);
            if unconfirmed < OUTPUT_SPOOL_BYTES_MAX {
                self.stalled = None;
                break;
            }
            match self.stalled.filter(|(seen, _)| *seen == header) {
                Some((_, since)) if since.elapsed() >= self.patience => return Err(SpoolEnd::Unread),
                Some(_) => {}
                None => self.stalled = Some((header, Instant::now())),
            }
            if unconfirmed >= UNPAUSED_BYTES_MAX {
                return Err(SpoolEnd::Full);
            }
            if !may_wait() {
                break;
            }
            std::thread::sleep(WRITER_POLL);
        }
        file.write_all_at(bytes, HEADER_BYTES + self.written).map_err(|_| SpoolEnd::WriteFailed)?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Ends the spool, unless it has ended before.
    pub(crate) fn end(&mut self, end: SpoolEnd) {
        if let Some(file) = self.file.take() {
            let _then_it_counts_as_interrupted = file.write_all_at(&[end as u8], END_OFFSET as u64);
        }
    }
}

/// Confirms the output before `request.after` and, with `request.follow`, reads the rest until the task has exited. Where the
/// output ends early, the stream fails, and so does a request that continues from there.
pub(crate) async fn read(spool: PathBuf, request: &OpenLog) -> Result<LogStream, RuntimeError> {
    let (position, follow) = (request.after.unwrap_or(0), request.follow);
    let file = blocking(move || {
        let file = File::options().read(true).write(true).open(spool).map_err(unreadable)?;
        let _reading_works_without_it = confirm(&file, position);
        if follow {
            read_part(&file, position)?;
        }
        Ok(Arc::new(file))
    });
    let file = file.await?;
    if !follow {
        return Ok(stream::empty().boxed());
    }
    Ok(stream::try_unfold(position, move |position| next_part(file.clone(), position)).boxed())
}

/// Like [`read`] with `follow`, but confirms nothing, so that others can read the same.
pub(crate) async fn read_from(spool: PathBuf, position: u64) -> Result<LogStream, RuntimeError> {
    let file = blocking(move || {
        let file = File::open(spool).map_err(unreadable)?;
        read_part(&file, position)?;
        Ok(Arc::new(file))
    });
    let file = file.await?;
    Ok(stream::try_unfold(position, move |position| next_part(file.clone(), position)).boxed())
}

/// Waits for the writer of a spool whose task has exited. Returns whether it has written all output.
pub(crate) async fn ends_complete(spool: &Path) -> bool {
    let deadline = Instant::now() + LAST_WRITE_MAX;
    loop {
        let spool = spool.to_owned();
        let look = move || {
            let file = File::open(spool).map_err(unreadable)?;
            let has_writer = file.try_lock_shared().is_err();
            Ok((has_writer, SpoolHeader::read(&file).map_err(unreadable)?.end))
        };
        let Ok((has_writer, end)) = blocking(look).await else { return false };
        if end != 0 || !has_writer || Instant::now() > deadline {
            return end == SpoolEnd::Complete as u8;
        }
        tokio::time::sleep(WRITER_POLL).await;
    }
}

async fn next_part(file: Arc<File>, position: u64) -> Result<Option<(LogPart, u64)>, RuntimeError> {
    loop {
        let file = file.clone();
        let Some(data) = blocking(move || read_part(&file, position)).await? else { return Ok(None) };
        if !data.is_empty() {
            let position = position + data.len() as u64;
            return Ok(Some((LogPart { position, data: data.into(), follows_gap: false }, position)));
        }
        tokio::time::sleep(READER_POLL).await;
    }
}

async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    read_blocking(read).await.map_err(unreadable)?
}

fn unreadable(error: io::Error) -> RuntimeError {
    match error.kind() {
        io::ErrorKind::NotFound => RuntimeError::NotFound,
        _ => RuntimeError::Unsupported(format!("the agent cannot read its spool: {error}")),
    }
}

fn confirm(file: &File, position: u64) -> io::Result<()> {
    let confirmed = SpoolHeader::read(file)?.confirmed.max(position);
    file.write_all_at(&[confirmed.to_be_bytes(), clock::now().millis().to_be_bytes()].concat(), 0)?;
    match confirmed {
        0 => Ok(()),
        RELEASED => file.set_len(HEADER_BYTES),
        // A file system without holes keeps the data until the release.
        _ => Ok(fallocate(
            file,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            HEADER_BYTES,
            confirmed,
        )?),
    }
}

/// Returns the bytes at a position: none if they were not written yet, and `None` at the end of a complete output.
fn read_part(file: &File, position: u64) -> Result<Option<Vec<u8>>, RuntimeError> {
    // Checked before the read, so that the last write is not missed.
    let has_writer = file.try_lock_shared().is_err();
    let mut data = vec![0; PART_BYTES_MAX];
    let length = file.read_at(&mut data, HEADER_BYTES.saturating_add(position)).map_err(unreadable)?;
    data.truncate(length);
    // Checked after the read, because freed data reads as zeros.
    let header = SpoolHeader::read(file).map_err(unreadable)?;
    if header.confirmed > position {
        return Err(RuntimeError::Unsupported("another client has already read it".to_owned()));
    }
    if length > 0 || (has_writer && header.end == 0) {
        return Ok(Some(data));
    }
    if has_writer {
        // The writer has just ended. Nothing follows what is there now.
        let is_all = file.metadata().map_err(unreadable)?.len() <= HEADER_BYTES + position;
        if !is_all {
            return Ok(Some(data));
        }
    }
    SpoolEnd::loss(header.end).map_or(Ok(None), |loss| Err(RuntimeError::Unsupported(loss.to_owned())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use futures_util::TryStreamExt;
    use spec::wire::LogFile;

    use super::*;
    use crate::core::tests::task;
    use crate::host::machine::tests::SmallDisk;

    const FULL: u64 = OUTPUT_SPOOL_BYTES_MAX;

    fn request(after: u64, follow: bool) -> OpenLog {
        OpenLog { is_spool: true, after: Some(after), follow, ..OpenLog::new(task(1), LogFile::Stdout) }
    }

    async fn rest(spool: &Path, after: u64) -> Result<Vec<u8>, String> {
        let parts = read(spool.to_owned(), &request(after, true)).await.map_err(|error| error.to_string())?;
        let parts = parts.map_ok(|part| part.data.to_vec()).try_concat();
        parts.await.map_err(|error| error.to_string())
    }

    fn filled(spool: &Path) -> SpoolWriter {
        let mut writer = SpoolWriter::create(spool).unwrap();
        writer.write(&vec![1; FULL as usize], || panic!("there is room"));
        writer
    }

    #[tokio::test]
    async fn a_full_spool_waits_for_its_reader_and_frees_what_was_confirmed() {
        let dir = tempfile::tempdir().unwrap();
        let spool = dir.path().join("spools/task");
        let (mut writer, reader, mut waits) =
            (filled(&spool), File::options().read(true).write(true).open(&spool), 0);
        writer.write(b"end", || {
            waits += 1;
            confirm(reader.as_ref().unwrap(), if waits < 3 { 0 } else { FULL - 1 }).is_ok()
        });
        writer.end(SpoolEnd::Complete);
        assert_eq!((waits, rest(&spool, FULL - 1).await), (3, Ok(b"\x01end".to_vec())));
        assert!(fs::metadata(&spool).unwrap().blocks() * 512 < FULL / 8);
        assert!(rest(&spool, 0).await.unwrap_err().contains("already read"));
    }

    #[tokio::test]
    async fn a_task_does_not_wait_for_a_reader_that_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let spool = dir.path().join("spools/task");
        let mut writer = SpoolWriter { patience: Duration::ZERO, ..filled(&spool) };
        writer.write(b"lost", || true);
        assert!(!writer.is_open() && rest(&spool, FULL).await.unwrap_err().contains("reader was gone"));
        let mut writer = filled(&spool);
        drop(read(spool.clone(), &request(RELEASED, false)).await.unwrap());
        writer.write(b"unwanted", || panic!("the reader has released the spool"));
        assert_eq!((writer.is_open(), fs::metadata(&spool).unwrap().len()), (false, HEADER_BYTES));
    }

    #[tokio::test]
    async fn a_spool_that_ends_early_says_why() {
        let small = SmallDisk::mount(c"size=1m");
        let spool = small.path().join("spools/task");
        SpoolWriter::create(&spool).unwrap().write(b"begin", || true);
        assert!(rest(&spool, 0).await.unwrap_err().contains("interrupted"));
        SpoolWriter::create(&spool).unwrap().write(&vec![1; 2 << 20], || true);
        assert!(rest(&spool, 0).await.unwrap_err().contains("disk is full"));
    }
}
