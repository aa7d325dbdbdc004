//! The segments of all apps and jobs: appending, recovery, retention and the progress of shipping.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, mem};

use base::ids::TaskId;
use serde::{Deserialize, Serialize};
use system::files;

use crate::segment::{SEAL_BYTES, Segment};
use crate::{Batch, LogCursor, LogQuery, LogSource, Search, nanos, otlp};

const STATE: &str = "state.json";
/// The age at which a segment is sealed, so that the lines of a quiet app expire too.
const SEAL_NANOS: u64 = 3_600_000_000_000;
/// The size from which a request takes no more batches. Receivers commonly refuse more than 4 MiB.
const SHIPMENT_BYTES: usize = 512 << 10;

/// The archive of one agent.
#[derive(Debug)]
pub struct Archive {
    root: PathBuf,
    /// By the path of the app or job.
    logs: BTreeMap<String, OwnerLog>,
    /// The owner that was shipped last. The others come first next time.
    last_shipped: String,
    /// The time of the newest line that was deleted or damaged before it was shipped.
    unshipped_loss: u64,
}

#[derive(Debug)]
struct OwnerLog {
    dir: Arc<Path>,
    segments: VecDeque<Segment>,
    state: OwnerState,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct OwnerState {
    path: String,
    next_segment: u64,
    /// Of standard output and standard error.
    cursors: BTreeMap<TaskId, [LogCursor; 2]>,
    /// The times between which lines are missing.
    losses: BTreeMap<Loss, (u64, u64)>,
    /// The segment and the offset at which shipping continues.
    shipped: (u64, u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Loss {
    Expired,
    Trimmed,
    Unread,
}

/// The next lines for the receiver.
#[derive(Debug, Default)]
pub struct Shipment {
    /// An `ExportLogsServiceRequest`.
    pub request: Vec<u8>,
    /// The number of its records.
    pub lines: u64,
    /// Whether more lines are waiting.
    pub is_full: bool,
    /// Whether lines were deleted or damaged before they could be shipped.
    pub follows_loss: bool,
    ends: BTreeMap<String, (u64, u64)>,
}

impl OwnerLog {
    fn load(dir: Arc<Path>) -> io::Result<Self> {
        let saved = fs::read(dir.join(STATE)).unwrap_or_default();
        let mut state: OwnerState = serde_json::from_slice(&saved).unwrap_or_default();
        // The state is not synced. Without it, the batches have the path and the cursors.
        let replays_all = state.path.is_empty();
        let mut segments = VecDeque::<Segment>::new();
        for mut segment in Segment::list(&dir)? {
            if segments.back().is_some_and(|sealed| sealed.number == segment.number) {
                segment.remove()?;
                continue;
            }
            if replays_all || !segment.is_sealed {
                let bytes =
                    if segment.is_sealed { segment.read(0).unwrap_or_default() } else { segment.read(0)? };
                let mut rest = &bytes[..];
                while let Some(batch) = Batch::decode(&mut rest) {
                    segment.cover(&batch);
                    state.advance(&batch);
                }
                if !segment.is_sealed {
                    segment.bytes -= rest.len() as u64;
                    state.shipped = state.shipped.min((segment.number, segment.bytes));
                }
            }
            state.next_segment = state.next_segment.max(segment.number + 1);
            segments.push_back(segment);
        }
        Ok(Self { dir, segments, state })
    }

    fn save(&self) -> io::Result<()> {
        files::make_dir(&self.dir, files::PRIVATE)?;
        files::write_atomic(&self.dir.join(STATE), &serde_json::to_vec(&self.state)?, false)
    }

    fn seal_if(&mut self, is_due: impl Fn(&Segment) -> bool) -> io::Result<()> {
        if self.segments.back().is_some_and(|last| !last.is_sealed && is_due(last)) {
            self.save()?;
            self.segments.back_mut().map_or(Ok(()), Segment::seal)?;
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Deletes the oldest segment, and returns its size.
    fn delete_oldest(&mut self, loss: Loss, unshipped_loss: &mut u64) -> io::Result<u64> {
        let Some(segment) = self.segments.pop_front() else { return Ok(0) };
        self.state.lose(loss, segment.first, segment.last);
        if self.state.shipped < (segment.number, if segment.is_sealed { u64::MAX } else { segment.bytes }) {
            *unshipped_loss = segment.last.max(*unshipped_loss);
        }
        // The gap is recorded first, unless the disk has no room for that.
        let saved = self.save();
        segment.remove()?;
        saved.or_else(|_| self.save()).map(|()| segment.bytes)
    }
}

impl OwnerState {
    fn advance(&mut self, Batch { source, cursor, .. }: &Batch) {
        self.path = source.task.instance.owner.path();
        self.cursors.entry(source.task.clone()).or_default()[source.file as usize] = *cursor;
    }

    fn lose(&mut self, loss: Loss, first: u64, last: u64) {
        let known = self.losses.entry(loss).or_insert((first, last));
        *known = (known.0.min(first), known.1.max(last));
    }
}

impl Archive {
    /// Opens or creates an archive. It keeps the cursors of the tasks that still exist.
    pub fn open(root: &Path, exists: impl Fn(&TaskId) -> bool) -> io::Result<Self> {
        files::make_dir(root, files::PRIVATE)?;
        let mut logs = BTreeMap::new();
        for entry in fs::read_dir(root)?.flatten().filter(|entry| entry.path().is_dir()) {
            let mut log = OwnerLog::load(entry.path().into())?;
            log.state.cursors.retain(|task, _| exists(task));
            logs.extend((!log.state.path.is_empty()).then(|| (log.state.path.clone(), log)));
        }
        Ok(Self { root: root.to_owned(), logs, last_shipped: String::new(), unshipped_loss: 0 })
    }

    fn log_of(&mut self, task: &TaskId) -> &mut OwnerLog {
        self.logs.entry(task.instance.owner.path()).or_insert_with_key(|path| OwnerLog {
            // A path may be longer than a file name.
            dir: self.root.join(&blake3::hash(path.as_bytes()).to_hex()[..32]).into(),
            segments: VecDeque::new(),
            state: OwnerState { path: path.clone(), ..OwnerState::default() },
        })
    }

    /// Returns how far an output is archived.
    pub fn cursor(&mut self, source: &LogSource) -> LogCursor {
        let cursors = self.log_of(&source.task).state.cursors.get(&source.task);
        cursors.map(|cursors| cursors[source.file as usize]).unwrap_or_default()
    }

    /// Appends a batch, and moves its cursor. After an error neither has happened.
    pub fn append(&mut self, batch: &Batch) -> io::Result<()> {
        let log = self.log_of(&batch.source.task);
        log.seal_if(|open| open.bytes >= SEAL_BYTES)?;
        if let Some(open) = log.segments.back_mut().filter(|last| !last.is_sealed) {
            open.append(batch)?;
        } else {
            files::make_dir(&log.dir, files::PRIVATE)?;
            let mut open = Segment::new(log.dir.clone(), log.state.next_segment);
            open.append(batch)?;
            log.segments.push_back(open);
            log.state.next_segment += 1;
        }
        log.state.advance(batch);
        Ok(())
    }

    /// Records that the rest of an output will never be archived.
    pub fn abandon(&mut self, source: &LogSource, now: u64) -> io::Result<()> {
        let first = self.cursor(source).time.max(nanos(source.version)).min(now);
        let log = self.log_of(&source.task);
        log.state.lose(Loss::Unread, first, now);
        log.save()
    }

    /// Drops the cursors of a task whose own log is gone.
    pub fn forget(&mut self, task: &TaskId) {
        self.log_of(task).state.cursors.remove(task);
    }

    /// Returns the size of all segments.
    pub fn bytes(&self) -> u64 {
        self.logs.values().map(OwnerLog::bytes).sum()
    }

    /// Deletes what is older than `retention`, and then the oldest lines of whichever app is largest, down to `bytes_max`.
    pub fn trim(&mut self, now: u64, retention: u64, bytes_max: u64) -> io::Result<()> {
        let oldest = now.saturating_sub(retention);
        for log in self.logs.values_mut() {
            while log.segments.front().is_some_and(|segment| segment.last < oldest) {
                log.delete_oldest(Loss::Expired, &mut self.unshipped_loss)?;
            }
        }
        let mut sizes: Vec<_> = self.logs.values_mut().map(|log| (log.bytes(), log)).collect();
        while sizes.iter().map(|(bytes, _)| bytes).sum::<u64>() > bytes_max
            && let Some((bytes, log)) = sizes.iter_mut().max_by_key(|(bytes, _)| *bytes)
        {
            *bytes -= log.delete_oldest(Loss::Trimmed, &mut self.unshipped_loss)?;
        }
        self.logs.retain(|_, OwnerLog { dir, segments, state }| {
            state.losses.retain(|loss, (_, last)| *loss == Loss::Expired || *last >= oldest);
            let has_gaps = state.losses.keys().any(|loss| *loss != Loss::Expired);
            let is_needed = has_gaps || !segments.is_empty() || !state.cursors.is_empty();
            is_needed || fs::remove_dir_all(dir).is_err_and(|error| error.kind() != ErrorKind::NotFound)
        });
        let sealed_before = now.saturating_sub(SEAL_NANOS);
        self.logs.values_mut().try_for_each(|log| log.seal_if(|open| open.first < sealed_before))
    }

    /// Prepares a search of what is archived now. It runs without the archive.
    pub fn search(&self, query: &LogQuery, host: &str) -> io::Result<Search> {
        let mut search = Search::new(query.clone(), host)?;
        for (path, log) in self.logs.iter().filter(|(path, _)| query.covers(path)) {
            for (loss, times) in &log.state.losses {
                let (kind, cause) = match loss {
                    // Without a beginning, the search is for what is kept.
                    Loss::Expired if query.since == 0 => continue,
                    Loss::Expired => ("deleted", "they were older than the agent's --log-retention"),
                    Loss::Trimmed => ("deleted", "the archive was full (--log-archive-size), or its disk"),
                    Loss::Unread => ("unread", "a task was removed whose log could not be archived"),
                };
                search.add_gap(kind, path, times.0..times.1, cause);
            }
            log.segments.iter().for_each(|segment| search.add_segment(path, segment));
        }
        Ok(search)
    }

    /// Returns the next lines from the time `since` on. They are returned again until [`Self::shipped`] is called.
    pub fn next_shipment(&mut self, since: u64, host: &str) -> io::Result<Shipment> {
        let mut shipment = Shipment::default();
        let mut logs: Vec<_> = self.logs.iter().collect();
        logs.sort_by_key(|(path, _)| **path <= self.last_shipped);
        for (path, log) in logs {
            let (number, offset) = log.state.shipped;
            for segment in
                log.segments.iter().filter(|segment| segment.number >= number && segment.last >= since)
            {
                if shipment.is_full {
                    break;
                }
                let offset = if segment.number == number { offset } else { 0 };
                let bytes = match segment.read(offset) {
                    Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound) => {
                        shipment.follows_loss = true;
                        Vec::new()
                    }
                    read => read?,
                };
                let mut rest = &bytes[..];
                while !shipment.is_full && !rest.is_empty() {
                    match Batch::decode(&mut rest) {
                        Some(batch) => {
                            shipment.lines += otlp::encode(&batch, since, host, &mut shipment.request)
                        }
                        None => shipment.follows_loss = !mem::take(&mut rest).is_empty(),
                    }
                    shipment.is_full = shipment.request.len() >= SHIPMENT_BYTES;
                }
                let end = match segment.is_sealed && rest.is_empty() {
                    true => (segment.number + 1, 0),
                    false => (segment.number, offset + (bytes.len() - rest.len()) as u64),
                };
                if end != log.state.shipped {
                    shipment.ends.insert(path.clone(), end);
                    self.last_shipped.clone_from(path);
                }
            }
        }
        shipment.follows_loss |= mem::take(&mut self.unshipped_loss) > since;
        Ok(shipment)
    }

    /// Records that the receiver has answered a shipment.
    pub fn shipped(&mut self, shipment: &Shipment) -> io::Result<()> {
        let advance = |(path, end): (&String, &(u64, u64))| {
            let log = self.logs.get_mut(path)?;
            log.state.shipped = *end;
            Some(log.save())
        };
        // On a full disk all of them still advance in memory.
        shipment.ends.iter().filter_map(advance).fold(Ok(()), Result::and)
    }
}
