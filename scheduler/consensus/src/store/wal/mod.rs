//! The write-ahead log: entries and hard states in segment files, `raft-00000001.log` and so on. A commit is
//! one frame, written and synced at once into a file whose blocks are preallocated. [`super::LogState`]
//! defines what a frame changes. Snapshots are elsewhere. `raft.redb` records which segments must exist
//! (`SegmentRange`), so that a missing one is noticed.
//!
//! A segment comes into use in steps: a file full of zeros, or an old segment, is renamed; its header is
//! written and synced, and so is its name; `raft.redb` records the segment; then frames follow. Therefore a
//! file that `raft.redb` does not list holds nothing, and one that it lists is whole except for its last
//! frame. `log_end` shows whether that one may be lost.

mod file_system;
pub mod frame;
mod frame_index;
mod log_end;
mod replay;
mod segment_pool;

use std::collections::VecDeque;

use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState};
use uuid::Uuid;

#[cfg(test)]
pub(super) use file_system::{FileHandle, FileSystem};
pub(super) use file_system::{StoreDirectory, StoreFile};

use super::{Promises, StoreError, WriteBatch};
use frame::{FrameChecksum, SEGMENT_HEADER_BYTES, SegmentHeader, frame_bytes};
use frame_index::{FrameIndex, FrameLocation};
use log_end::{END_BYTES, PROMISES_BYTES};
use segment_pool::{SegmentPool, preallocate};

/// Sizes of segments in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentSizes {
    /// The first segment of a log. It is small, so that a log is created quickly and a small cluster needs
    /// little disk.
    pub first: u64,
    /// All other segments.
    pub usual: u64,
}

impl Default for SegmentSizes {
    fn default() -> Self {
        Self { first: 1 << 20, usual: 16 << 20 }
    }
}

/// The frame buffer is freed after a frame that was larger than this.
const BUFFER_BYTES_MAX: usize = 4 << 20;
/// The length of a segment is a multiple of this.
const BLOCK_BYTES: u64 = 4096;

/// The segments that hold the log, and the hard state that they begin with. Stored in `raft.redb`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SegmentRange {
    /// The oldest segment that is needed.
    pub first: u64,
    /// The segment that is written to.
    pub newest: u64,
    /// Frames with a smaller sequence number do not count: a snapshot from the leader has replaced them.
    pub first_sequence: u64,
    /// The hard state before that frame.
    pub hard_state: HardState,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    file: StoreFile,
    bytes: u64,
    checksum: FrameChecksum,
    /// Sequence number of its first frame.
    first_sequence: u64,
    /// The highest index of an entry in it, including entries that were replaced later.
    index_max: u64,
    /// See [`SegmentHeader::has_end_mark`].
    has_end_mark: bool,
}

/// The write-ahead log, with its segments open.
#[derive(Debug)]
pub(super) struct Wal {
    folder: StoreDirectory,
    raft_group: Uuid,
    range: SegmentRange,
    /// The segments from `range.first` to `range.newest`; never empty.
    segments: VecDeque<Segment>,
    frames: FrameIndex,
    pool: SegmentPool,
    /// Offset of the next frame in the newest segment, and its sequence number.
    offset: u64,
    next_sequence: u64,
    /// Whether the last frame says that the log was closed in order.
    closed: bool,
    /// Whether the newest segment has bytes after its last frame that may be the beginning of a lost one.
    torn: bool,
    /// Whether frames may be lost that were acknowledged.
    is_in_doubt: bool,
    /// The promises as of the frame that is written next, and whether the newest segment has them.
    promises: Promises,
    has_written_promises: bool,
    /// The frame that is written next.
    buffer: Vec<u8>,
}

/// Returns the name of a segment file.
pub(super) fn segment_name(number: u64) -> String {
    format!("raft-{number:08}.log")
}

/// Returns the number in the name of a segment file.
pub(super) fn segment_number(name: &str) -> Option<u64> {
    name.strip_prefix("raft-")?.strip_suffix(".log")?.parse().ok()
}

/// Whether this is the name of a segment, or of a file that is prepared for one.
pub(super) fn is_log_file(name: &str) -> bool {
    name == segment_pool::SPARE_FILE || segment_number(name).is_some()
}

impl Wal {
    /// Creates the first segment of a log, durably.
    pub(super) fn create(
        folder: StoreDirectory,
        raft_group: Uuid,
        number: u64,
        state: HardState,
        sizes: SegmentSizes,
    ) -> Result<Self, StoreError> {
        let bytes = sizes.first;
        let file = preallocate(&folder, &segment_name(number), bytes, || false)?;
        let mut wal = Self {
            range: SegmentRange {
                first: number,
                newest: number,
                first_sequence: 1,
                hard_state: state.clone(),
            },
            segments: VecDeque::new(),
            frames: FrameIndex::default(),
            pool: SegmentPool::new(folder.clone(), sizes.usual),
            folder,
            raft_group,
            offset: 0,
            next_sequence: 1,
            closed: false,
            torn: false,
            is_in_doubt: false,
            promises: Promises::of(&state),
            has_written_promises: false,
            buffer: Vec::new(),
        };
        wal.write_header(file, bytes, state)?;
        Ok(wal)
    }

    /// Writes the header of the newest segment.
    fn write_header(&mut self, file: StoreFile, bytes: u64, state: HardState) -> Result<(), StoreError> {
        let (salt, _) = Uuid::new_v4().as_u64_pair();
        let (number, sequence) = (self.range.newest, self.next_sequence);
        let header = SegmentHeader {
            raft_group: self.raft_group,
            number,
            bytes,
            first_sequence: sequence,
            salt,
            hard_state: state,
            has_end_mark: true,
        };
        file.write(0, &header.encode())?;
        self.segments.push_back(Segment {
            number,
            file,
            bytes,
            checksum: FrameChecksum::of(&header),
            first_sequence: sequence,
            index_max: 0,
            has_end_mark: true,
        });
        self.offset = SEGMENT_HEADER_BYTES as u64;
        self.write_promises()?;
        self.write_end()?;
        self.folder.sync()
    }

    /// Returns the promises if frames may be lost.
    pub(super) fn doubt(&self) -> Option<Promises> {
        self.is_in_doubt.then_some(self.promises)
    }

    /// Records durably that the log is whole.
    pub(super) fn end_doubt(&mut self) -> Result<(), StoreError> {
        self.is_in_doubt = false;
        self.write_end()
    }

    /// Takes note of what the next frame promises. It leaves the hard state `state`.
    pub(super) fn note_promises(&mut self, write: &WriteBatch, state: &HardState) {
        let promises = self.promises.after(write, state);
        self.has_written_promises &= promises == self.promises;
        self.promises = promises;
    }

    /// Writes the promises, without a sync.
    fn write_promises(&mut self) -> Result<(), StoreError> {
        let segment = self.segments.back().expect("there is always a segment");
        if log_end::has_room(self.offset, segment.bytes) {
            let record = log_end::encode_promises(&segment.checksum, self.promises);
            segment.file.write(segment.bytes - PROMISES_BYTES as u64, &record)?;
        }
        self.has_written_promises = true;
        Ok(())
    }

    /// Writes what follows the last frame, and syncs the segment.
    fn write_end(&self) -> Result<(), StoreError> {
        let segment = self.segments.back().expect("there is always a segment");
        if let Some(end) = self.end_at(self.offset, self.next_sequence) {
            segment.file.write(self.offset, &end)?;
        }
        segment.file.sync()
    }

    /// Returns what follows frames that end at `offset`, if there is room for it.
    fn end_at(&self, offset: u64, next_sequence: u64) -> Option<[u8; END_BYTES]> {
        let segment = self.segments.back().expect("there is always a segment");
        if !log_end::has_room(offset, segment.bytes) {
            return None;
        }
        if self.is_in_doubt {
            return Some([0; END_BYTES]);
        }
        Some(log_end::end_mark(&segment.checksum, next_sequence))
    }

    /// Returns the range of segments that hold the log.
    pub(super) fn range(&self) -> &SegmentRange {
        &self.range
    }

    fn newest(&mut self) -> &mut Segment {
        self.segments.back_mut().expect("there is always a segment")
    }

    /// Encodes the next frame. Returns whether the newest segment has room for this frame, for a further one that closes the
    /// log, and for the records of `log_end`.
    pub(super) fn encode(&mut self, entries: &[Entry], state: &HardState) -> bool {
        frame::encode(&mut self.buffer, state, entries);
        let (needed, bytes) = (self.bytes_needed(), self.newest().bytes);
        self.offset + needed <= bytes
    }

    fn bytes_needed(&self) -> u64 {
        let frames = frame_bytes(self.buffer.len() - frame::FRAME_HEAD_BYTES) + frame::FRAME_HEAD_BYTES;
        (frames + END_BYTES + PROMISES_BYTES) as u64
    }

    /// Begins the segment that the encoded frame goes to; `state` is the hard state before that frame.
    /// [`Self::range`] must be durable before the frame is written.
    pub(super) fn begin_segment(&mut self, state: &HardState) -> Result<(), StoreError> {
        self.range.newest += 1;
        let needed = (SEGMENT_HEADER_BYTES as u64 + self.bytes_needed()).next_multiple_of(BLOCK_BYTES);
        let (file, bytes) = self.pool.take(&segment_name(self.range.newest), needed)?;
        self.write_header(file, bytes, state.clone())
    }

    /// Makes the encoded frame durable. `entries` must be those that it was encoded from.
    pub(super) fn write(&mut self, entries: &[Entry]) -> Result<(), StoreError> {
        let (offset, sequence) = (self.offset, self.next_sequence);
        let bytes = self.write_frame()?;
        self.closed = false;
        let segment = self.newest();
        let half = offset * 2 > segment.bytes;
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            let (first, last) = (first.index, last.index);
            segment.index_max = segment.index_max.max(last);
            let segment = segment.number;
            self.frames.push(FrameLocation { first, last, segment, offset, bytes, sequence });
        }
        if self.buffer.capacity() > BUFFER_BYTES_MAX {
            self.buffer = Vec::new();
        }
        if half {
            self.pool.prepare();
        }
        Ok(())
    }

    fn write_frame(&mut self) -> Result<usize, StoreError> {
        if !self.has_written_promises {
            self.write_promises()?;
        }
        let segment = self.segments.back().expect("there is always a segment");
        segment.checksum.complete_frame(&mut self.buffer, self.next_sequence);
        let bytes = self.buffer.len();
        if let Some(end) = self.end_at(self.offset + bytes as u64, self.next_sequence + 1) {
            self.buffer.extend_from_slice(&end);
        }
        segment.file.write(self.offset, &self.buffer)?;
        segment.file.sync()?;
        self.offset += bytes as u64;
        self.next_sequence += 1;
        Ok(bytes)
    }

    /// Returns the entries `[low, high)`: at most `max_bytes`, but at least one.
    pub(super) fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        let mut found: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for location in self.frames.from(low).take_while(|location| location.first < high) {
            for entry in self.read_frame(location)? {
                if entry.index < low || entry.index > location.last.min(high - 1) {
                    continue;
                }
                if entry.index != low + found.len() as u64 {
                    return Err(damaged(self.segment(location), location.offset));
                }
                bytes += u64::from(entry.compute_size());
                if bytes > max_bytes && !found.is_empty() {
                    return Ok(found);
                }
                found.push(entry);
            }
        }
        Ok(found)
    }

    /// Reads all entries of a frame, and checks the frame again.
    fn read_frame(&self, location: &FrameLocation) -> Result<Vec<Entry>, StoreError> {
        let at = location.segment.checked_sub(self.range.first).and_then(|at| usize::try_from(at).ok());
        let segment =
            at.and_then(|at| self.segments.get(at)).expect("no entry is in a segment that was released");
        let bytes = segment.file.read(location.offset, location.bytes)?;
        let opened = segment.checksum.verify_frame(&bytes, location.sequence).and_then(frame::decode);
        let (_, entries) = opened.ok_or_else(|| damaged(segment, location.offset))?;
        Ok(entries)
    }

    fn segment(&self, location: &FrameLocation) -> &Segment {
        let at = location.segment.checked_sub(self.range.first).and_then(|at| usize::try_from(at).ok());
        at.and_then(|at| self.segments.get(at)).expect("no entry is in a segment that was released")
    }

    /// Returns the oldest segment that is needed when the log begins after `base`. Later writes do not change
    /// it.
    pub(super) fn first_needed_segment(&self, base: u64) -> u64 {
        let unneeded = self.segments.iter().take_while(|segment| segment.index_max <= base).count();
        self.range.first + unneeded.min(self.segments.len() - 1) as u64
    }

    /// Returns the range that applies once nothing counts any more that was written so far.
    pub(super) fn range_after_reset(&self, state: HardState) -> SegmentRange {
        let newest = self.range.newest;
        SegmentRange { first: newest, newest, first_sequence: self.next_sequence, hard_state: state }
    }

    /// Releases all segments before `range`, which must be durable already; the log begins after `base`.
    /// Their files are reused or removed.
    pub(super) fn release_segments(&mut self, range: SegmentRange, base: u64) {
        if range.first_sequence != self.range.first_sequence {
            self.frames.clear();
            self.segments.iter_mut().for_each(|segment| segment.index_max = 0);
        }
        self.frames.compact(base);
        self.range = range;
        let mut surplus = Vec::new();
        while let Some(old) = self.segments.pop_front_if(|old| old.number < self.range.first) {
            surplus.extend(self.pool.recycle(old.file, old.bytes));
        }
        if !surplus.is_empty() {
            self.remove_in_background(surplus);
        }
    }

    /// Removes files in the background. Those that stay are removed when the log is opened again.
    fn remove_in_background(&self, surplus: Vec<StoreFile>) {
        let folder = self.folder.clone();
        let remove = move || surplus.iter().try_for_each(|file| folder.remove(&file.name));
        let begun = self.folder.run_in_background(Box::new(move || {
            if let Err(error) = remove() {
                tracing::debug!(%error, "unneeded segment file not removed yet");
            }
        }));
        if let Err(error) = begun {
            tracing::debug!(%error, "unneeded segment files not removed yet");
        }
    }

    /// Writes a last frame without entries, unless the log has not changed since such a frame. After it, a
    /// damaged last commit can be told from a write that was interrupted.
    pub(super) fn close(&mut self) -> Result<(), StoreError> {
        self.pool.close();
        if self.closed {
            return Ok(());
        }
        frame::begin_frame(&mut self.buffer);
        self.write_frame()?;
        self.closed = true;
        Ok(())
    }

    /// Stops without such a last frame, because it is not known what is on disk.
    pub(super) fn abandon(&mut self) {
        self.pool.close();
    }
}

fn damaged(segment: &Segment, offset: u64) -> StoreError {
    corrupt(&segment.file, format!("the frame at byte {offset} is damaged"))
}

fn corrupt(file: &StoreFile, what: impl Into<String>) -> StoreError {
    StoreError::Corrupt { path: file.path.clone(), what: what.into() }
}
