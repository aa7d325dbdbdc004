//! Leaves the [records of requests](routes::requests) in a file for the agent, without letting the disk delay any request.
//!
//! Each worker adds lines to a buffer of its own, and one thread appends all of them to the *spool*. The agent takes the spool by
//! renaming it. A process that is being replaced writes to the same file, so all three hold a lock meanwhile.

mod access_log;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::mem::take;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use routes::requests::{RequestRecord, SpoolLine};

use crate::limits::{RECORD_BUFFER_BYTES_MAX, RECORD_DELAY, SPOOL_BYTES_MAX, SPOOL_ORDINARY_BYTES_MAX};
use crate::options::IngressOptions;

const SPOOL_FILE: &str = "requests";
const LOCK_FILE: &str = "requests.lock";
/// The extension of a spool that the agent has taken. Its name is its number.
const TAKEN_EXTENSION: &str = "taken";
/// Time between two attempts to write a gap.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The times between which records were dropped, by app and by whether they were notable.
#[derive(Default)]
struct Gaps(BTreeMap<String, [Option<(u64, u64)>; 2]>);

impl Gaps {
    fn add(&mut self, app: &str, is_notable: bool, first: u64, last: u64) {
        let times =
            self.0.entry(app.to_owned()).or_default()[usize::from(is_notable)].get_or_insert((first, last));
        *times = (times.0.min(first), times.1.max(last));
    }

    fn add_lines(&mut self, lines: &[u8]) {
        for line in read_lines(lines) {
            self.add(line.app, line.is_notable, line.time, line.time);
        }
    }

    fn iter(&self) -> impl Iterator<Item = (&str, bool, (u64, u64))> {
        self.0.iter().flat_map(|(app, [ordinary, notable])| {
            let both = [(false, *ordinary), (true, *notable)].into_iter();
            both.filter_map(|(is_notable, times)| Some((app.as_str(), is_notable, times?)))
        })
    }
}

fn read_lines(lines: &[u8]) -> impl Iterator<Item = SpoolLine<'_>> {
    lines.split_inclusive(|byte| *byte == b'\n').filter_map(SpoolLine::read)
}

/// What one worker has recorded since the last write.
#[derive(Default)]
struct Buffer {
    ordinary: Vec<u8>,
    notable: Vec<u8>,
    gaps: Gaps,
}

/// One worker's end of the log.
pub struct Recorder {
    buffer: Arc<Mutex<Buffer>>,
    wake: SyncSender<()>,
}

impl Recorder {
    pub fn record(&self, time: u64, app: &str, record: &RequestRecord<'_>) {
        let buffer = &mut *self.buffer.lock();
        let lines = if record.is_notable() { &mut buffer.notable } else { &mut buffer.ordinary };
        if lines.is_empty() {
            let _awake_already = self.wake.try_send(());
        }
        if lines.len() < RECORD_BUFFER_BYTES_MAX {
            SpoolLine::write_record(time, app, record, lines);
        } else {
            buffer.gaps.add(app, record.is_notable(), time, time);
        }
    }
}

/// Returns a recorder for each worker, and the thread that writes, which ends after the last of them.
pub fn start(options: &IngressOptions) -> io::Result<(Vec<Arc<Recorder>>, JoinHandle<()>)> {
    let (wake, woken) = sync_channel(1);
    let buffers = Vec::from_iter((0..options.workers()).map(|_| Arc::<Mutex<Buffer>>::default()));
    let recorders =
        buffers.iter().map(|buffer| Recorder { buffer: buffer.clone(), wake: wake.clone() }.into()).collect();
    let writer = SpoolWriter {
        dir: options.dir.clone(),
        has_access_log: options.access_log,
        gaps: Gaps::default(),
        is_failing: false,
    };
    let thread =
        thread::Builder::new().name("request-log".into()).spawn(move || writer.run(&buffers, &woken))?;
    Ok((recorders, thread))
}

struct SpoolWriter {
    dir: PathBuf,
    has_access_log: bool,
    /// Those that the spool does not have yet.
    gaps: Gaps,
    is_failing: bool,
}

impl SpoolWriter {
    fn run(mut self, buffers: &[Arc<Mutex<Buffer>>], woken: &Receiver<()>) {
        // It changes places with the buffer of a worker, so that neither has to grow again.
        let mut spare = Buffer::default();
        loop {
            let patience = if self.gaps.0.is_empty() { Duration::MAX } else { RETRY_PAUSE };
            let is_last = woken.recv_timeout(patience) == Err(RecvTimeoutError::Disconnected);
            if !is_last {
                thread::sleep(RECORD_DELAY);
            }
            for buffer in buffers {
                std::mem::swap(&mut *buffer.lock(), &mut spare);
                self.write(&mut spare, is_last);
            }
            if is_last {
                return;
            }
        }
    }

    /// Empties a buffer. What the spool can't take becomes a gap.
    fn write(&mut self, buffer: &mut Buffer, is_last: bool) {
        for (app, is_notable, (first, last)) in take(&mut buffer.gaps).iter() {
            self.gaps.add(app, is_notable, first, last);
        }
        if buffer.ordinary.is_empty() && buffer.notable.is_empty() && self.gaps.0.is_empty() {
            return;
        }
        let mut logged = Ok(());
        if self.has_access_log {
            logged = access_log::append(
                &self.dir,
                read_lines(&buffer.ordinary).chain(read_lines(&buffer.notable)),
            );
        }
        let written = self.append(buffer, is_last).and(logged);
        if let (Err(error), false) = (&written, self.is_failing) {
            tracing::warn!("cannot record requests in {}: {error}", self.dir.display());
        }
        self.is_failing = written.is_err();
        for lines in [&mut buffer.ordinary, &mut buffer.notable] {
            self.gaps.add_lines(lines);
            lines.clear();
        }
    }

    /// Moves as much of a buffer into the spool as that has room for.
    fn append(&mut self, buffer: &mut Buffer, is_last: bool) -> io::Result<()> {
        let lock = open_private(&self.dir.join(LOCK_FILE))?;
        lock.lock()?;
        let mut spool = open_private(&self.dir.join(SPOOL_FILE))?;
        let size = spool.metadata()?.len();
        if size < SPOOL_BYTES_MAX {
            append_whole(&mut spool, &mut buffer.notable)?;
        }
        if size < SPOOL_ORDINARY_BYTES_MAX {
            append_whole(&mut spool, &mut buffer.ordinary)?;
        }
        // While the spool is full the gaps only grow, and would fill what is left for errors.
        if size < SPOOL_ORDINARY_BYTES_MAX || is_last {
            let mut lines = Vec::new();
            for (app, is_notable, (first, last)) in self.gaps.iter() {
                SpoolLine::write_gap(first, last, app, is_notable, &mut lines);
            }
            append_whole(&mut spool, &mut lines)?;
            self.gaps = Gaps::default();
        }
        Ok(())
    }
}

fn open_private(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}

/// Moves lines to the end of a file. A full disk leaves no part of them there.
fn append_whole(file: &mut File, lines: &mut Vec<u8>) -> io::Result<()> {
    if lines.is_empty() {
        return Ok(());
    }
    let size = file.metadata()?.len();
    if let Err(error) = file.write_all(lines) {
        file.set_len(size)?;
        return Err(error);
    }
    lines.clear();
    Ok(())
}

/// Takes the spool of the ingress in `dir`, and gives it a number. Returns all that were taken and not deleted, in their order. While
/// there are such, it takes no further one, so that they can't fill the disk.
pub fn take_spools(dir: &Path, number: u64) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let number_of = |path: &Path| {
        path.file_name()?.to_str()?.strip_suffix(TAKEN_EXTENSION)?.strip_suffix('.')?.parse().ok()
    };
    let mut taken =
        Vec::from_iter(entries.flatten().filter_map(|entry| Some((number_of(&entry.path())?, entry.path()))));
    taken.sort();
    if taken.is_empty() && dir.join(SPOOL_FILE).exists() {
        let lock = open_private(&dir.join(LOCK_FILE))?;
        if wait_for(&lock)? {
            let path = dir.join(format!("{number}.{TAKEN_EXTENSION}"));
            fs::rename(dir.join(SPOOL_FILE), &path)?;
            taken.push((number, path));
        }
    }
    Ok(taken)
}

/// Takes a lock unless its holder keeps it, as a frozen process does.
fn wait_for(lock: &File) -> io::Result<bool> {
    for _ in 0..100 {
        match lock.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::WouldBlock) => thread::sleep(Duration::from_millis(2)),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use routes::requests::Spooled;

    use super::*;

    #[test]
    fn a_full_spool_keeps_errors_and_says_what_it_has_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let spool = dir.path().join(SPOOL_FILE);
        File::create(&spool).unwrap().set_len(SPOOL_ORDINARY_BYTES_MAX).unwrap();
        let options =
            IngressOptions { dir: dir.path().into(), threads: Some(1), ..IngressOptions::default() };
        let (recorders, writer) = start(&options).unwrap();
        for (time, status) in [(1, 200), (2, 502), (3, 200)] {
            recorders[0].record(time, "/web", &RequestRecord { status, ..RequestRecord::default() });
        }
        drop(recorders);
        writer.join().unwrap();

        let [(7, taken)] = &take_spools(dir.path(), 7).unwrap()[..] else { panic!("one spool") };
        let written = fs::read(taken).unwrap().split_off(SPOOL_ORDINARY_BYTES_MAX as usize);
        let lines =
            read_lines(&written).map(|line| (line.time, line.is_notable, line.content == Spooled::Gap(1)));
        assert_eq!(Vec::from_iter(lines), [(2, true, false), (3, false, true)]);
        assert!(!spool.exists());
    }
}
