//! The segments in one directory, with what is known about them: the output of an app or a job, or one kind of its requests.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use base::ids::TaskId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use system::files;

use crate::segment::{SEAL_BYTES, Segment};
use crate::{Batch, LogCursor, LogSource};

const STATE: &str = "state.json";

/// Where the lines of a batch come from.
pub(crate) trait Source: Serialize + DeserializeOwned {
    /// Records that its lines are archived up to a cursor, and whose they are.
    fn advance(&self, cursor: LogCursor, state: &mut OwnerState);
}

impl Source for LogSource {
    fn advance(&self, cursor: LogCursor, state: &mut OwnerState) {
        state.path = self.task.instance.owner.path();
        state.cursors.entry(self.task.clone()).or_default()[self.file as usize] = cursor;
    }
}

#[derive(Debug)]
pub(crate) struct OwnerLog {
    pub dir: Arc<Path>,
    pub segments: VecDeque<Segment>,
    pub state: OwnerState,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OwnerState {
    pub path: String,
    pub next_segment: u64,
    /// Of standard output and standard error.
    pub cursors: BTreeMap<TaskId, [LogCursor; 2]>,
    /// The times between which lines are missing.
    pub losses: BTreeMap<Loss, (u64, u64)>,
    /// The segment and the offset at which shipping continues.
    pub shipped: (u64, u64),
    /// Of requests: which kind they are, and how far the last spool is archived.
    pub is_notable: bool,
    pub spooled: LogCursor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Loss {
    Expired,
    Trimmed,
    Unread,
}

impl OwnerLog {
    /// Returns a log without lines, in a directory of its own below `root`.
    pub fn new(root: &Path, name: &str, state: OwnerState) -> Self {
        // A name may be longer than that of a file can be.
        Self {
            dir: root.join(&blake3::hash(name.as_bytes()).to_hex()[..32]).into(),
            segments: VecDeque::new(),
            state,
        }
    }

    /// Returns the logs in the directories below `root`.
    pub fn load_all<S: Source>(root: &Path) -> io::Result<Vec<Self>> {
        files::make_dir(root, files::PRIVATE)?;
        let mut logs = Vec::new();
        for entry in fs::read_dir(root)?.flatten().filter(|entry| entry.path().is_dir()) {
            logs.push(Self::load::<S>(entry.path().into())?);
        }
        logs.retain(|log| !log.state.path.is_empty());
        Ok(logs)
    }

    fn load<S: Source>(dir: Arc<Path>) -> io::Result<Self> {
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
                while let Some(batch) = Batch::<S>::decode(&mut rest) {
                    segment.cover(&batch);
                    batch.source.advance(batch.cursor, &mut state);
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

    pub fn save(&self) -> io::Result<()> {
        files::make_dir(&self.dir, files::PRIVATE)?;
        files::write_atomic(&self.dir.join(STATE), &serde_json::to_vec(&self.state)?, false)
    }

    /// Appends a batch, and moves its cursor. After an error neither has happened.
    pub fn append<S: Source>(&mut self, batch: &Batch<S>) -> io::Result<()> {
        self.seal_if(|open| open.bytes >= SEAL_BYTES)?;
        if let Some(open) = self.segments.back_mut().filter(|last| !last.is_sealed) {
            open.append(batch)?;
        } else {
            files::make_dir(&self.dir, files::PRIVATE)?;
            let mut open = Segment::new(self.dir.clone(), self.state.next_segment);
            open.append(batch)?;
            self.segments.push_back(open);
            self.state.next_segment += 1;
        }
        batch.source.advance(batch.cursor, &mut self.state);
        Ok(())
    }

    /// Forgets the gaps from before `oldest`, and removes the directory if nothing is left. Returns whether it still exists.
    pub fn tidy(&mut self, oldest: u64) -> bool {
        let Self { dir, segments, state } = self;
        state.losses.retain(|loss, (_, last)| *loss == Loss::Expired || *last >= oldest);
        let has_gaps = state.losses.keys().any(|loss| *loss != Loss::Expired);
        let is_needed = has_gaps || !segments.is_empty() || !state.cursors.is_empty();
        is_needed || fs::remove_dir_all(dir).is_err_and(|error| error.kind() != ErrorKind::NotFound)
    }

    /// Returns the kind, the times and the cause of each loss that a search from the time `since` has to report.
    pub fn losses(&self, since: u64) -> impl Iterator<Item = (&'static str, Range<u64>, &'static str)> {
        self.state.losses.iter().filter_map(move |(loss, (first, last))| {
            let (kind, cause) = match loss {
                // Without a beginning, the search is for what is kept.
                Loss::Expired if since == 0 => return None,
                Loss::Expired => ("deleted", "they were older than the agent's --log-retention"),
                Loss::Trimmed => ("deleted", "the archive was full (--log-archive-size), or its disk"),
                Loss::Unread => ("unread", "a task was removed whose log could not be archived"),
            };
            Some((kind, *first..*last, cause))
        })
    }

    pub fn seal_if(&mut self, is_due: impl Fn(&Segment) -> bool) -> io::Result<()> {
        if self.segments.back().is_some_and(|last| !last.is_sealed && is_due(last)) {
            self.save()?;
            self.segments.back_mut().map_or(Ok(()), Segment::seal)?;
        }
        Ok(())
    }

    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Deletes the oldest segment, and returns its size.
    pub fn delete_oldest(&mut self, loss: Loss, unshipped_loss: &mut u64) -> io::Result<u64> {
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
    pub fn lose(&mut self, loss: Loss, first: u64, last: u64) {
        let known = self.losses.entry(loss).or_insert((first, last));
        *known = (known.0.min(first), known.1.max(last));
    }
}
