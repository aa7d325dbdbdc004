//! Reads the write-ahead log when it is opened. Every segment is read and every frame verified before any of
//! it is used. A last frame that is not whole is dropped. It was either being written when the power failed, or damaged after it
//! was acknowledged, so the log is in doubt then (`log_end`). Anything else that is wrong is damage, and the log is refused.

use std::collections::VecDeque;

use uuid::Uuid;

use super::file_system::StoreDirectory;
use super::frame::{self, FrameChecksum, SEGMENT_HEADER_BYTES, SegmentHeader, frame_bytes};
use super::frame_index::{FrameIndex, FrameLocation};
use super::log_end::{self, END_BYTES, LogEnd, PROMISES_BYTES, SegmentRest};
use super::segment_pool::SegmentPool;
use super::{
    Segment, SegmentRange, SegmentSizes, Wal, corrupt, damaged, is_log_file, segment_name, segment_number,
};
use crate::store::StoreError;
use crate::store::log_state::LogState;

/// The state of the log as of the frames that have been read.
struct Replay<'a> {
    first_sequence: u64,
    log_state: &'a mut LogState,
    frames: FrameIndex,
    /// Offset of the next frame in the segment, and its sequence number.
    offset: u64,
    next_sequence: u64,
    closed: bool,
    log_end: LogEnd,
}

impl Wal {
    /// Reads the log of `raft_group`. `log_state` is what is known of the log without its entries, which are added
    /// to it. Nothing on disk is changed.
    pub(in crate::store) fn open(
        folder: StoreDirectory,
        raft_group: Uuid,
        range: SegmentRange,
        sizes: SegmentSizes,
        log_state: &mut LogState,
    ) -> Result<Self, StoreError> {
        let mut segments = open_segments(&folder, raft_group, &range, log_state)?;
        let (frames, offset) = (FrameIndex::default(), SEGMENT_HEADER_BYTES as u64);
        let mut replay = Replay {
            first_sequence: range.first_sequence,
            log_state,
            frames,
            offset,
            next_sequence: 0,
            closed: false,
            log_end: LogEnd::default(),
        };
        let ends: Vec<_> = segments.iter().skip(1).map(|segment| Some(segment.first_sequence)).collect();
        for (segment, end) in segments.iter_mut().zip(ends.into_iter().chain([None])) {
            replay.replay_segment(segment, end)?;
        }
        let Replay { mut frames, offset, next_sequence, closed, log_end, .. } = replay;
        let newest = segments.back().ok_or_else(|| missing(&folder, raft_group, range.newest))?;
        if next_sequence < range.first_sequence {
            return Err(damaged(newest, offset));
        }
        frames.compact(log_state.base().index);
        let pool = SegmentPool::new(folder.clone(), sizes.usual);
        let wal = Self {
            folder,
            raft_group,
            range,
            segments,
            frames,
            pool,
            offset,
            next_sequence,
            closed,
            torn: log_end.has_remains,
            is_in_doubt: log_end.is_in_doubt,
            promises: log_end.promises.unwrap_or_default().corrected_by(log_state),
            has_written_promises: false,
            buffer: Vec::new(),
        };
        wal.check_no_newer_segment()?;
        Ok(wal)
    }

    /// Fails if there are frames in a segment that `raft.redb` does not list.
    fn check_no_newer_segment(&self) -> Result<(), StoreError> {
        let number = self.range.newest + 1;
        let Some(file) = self.folder.open(&segment_name(number))? else { return Ok(()) };
        let length = usize::try_from(file.length()?).unwrap_or(usize::MAX);
        if length < SEGMENT_HEADER_BYTES {
            return Ok(());
        }
        let header = SegmentHeader::decode(&file.read(0, SEGMENT_HEADER_BYTES)?);
        let Some(header) =
            header.filter(|header| (header.raft_group, header.number) == (self.raft_group, number))
        else {
            return Ok(());
        };
        let frames = file.read(SEGMENT_HEADER_BYTES as u64, length - SEGMENT_HEADER_BYTES)?;
        if FrameChecksum::of(&header).verify_frame(&frames, header.first_sequence).is_none() {
            return Ok(());
        }
        Err(corrupt(&file, "it is in use, but raft.redb is older and does not list it"))
    }

    /// Prepares the directory for new frames. What is left of an interrupted write is overwritten, so that no
    /// later crash can complete it, and files that are not needed are removed. The last whole frame is
    /// synced, because it may not be durable if only the process died.
    pub(in crate::store) fn prepare_for_writing(&mut self) -> Result<(), StoreError> {
        // In a segment of an earlier release the remains are the only sign of a doubt, until it has its promises.
        self.write_promises()?;
        if self.torn {
            self.newest().file.sync()?;
            self.erase_remains()?;
        }
        self.write_end()?;
        let kept = self.range.first..=self.range.newest;
        for name in self.folder.names()? {
            if is_log_file(&name) && !segment_number(&name).is_some_and(|number| kept.contains(&number)) {
                self.folder.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Overwrites the unused part of the newest segment, except for the records of `log_end`.
    fn erase_remains(&mut self) -> Result<(), StoreError> {
        let (mut from, mut to) = (self.offset, self.newest().bytes);
        if log_end::has_room(from, to) {
            from += END_BYTES as u64;
            to -= PROMISES_BYTES as u64;
        }
        self.torn = false;
        self.newest().file.write_zeros(from, to - from, || false)
    }
}

/// Opens the segments and checks their headers. Sets the hard state that the log begins with.
fn open_segments(
    folder: &StoreDirectory,
    raft_group: Uuid,
    range: &SegmentRange,
    log_state: &mut LogState,
) -> Result<VecDeque<Segment>, StoreError> {
    log_state.set_hard_state(&range.hard_state);
    let mut segments: VecDeque<Segment> = VecDeque::new();
    for number in range.first..=range.newest {
        let (segment, header) = open_segment(folder, raft_group, number)?;
        match segments.back() {
            Some(before) if before.first_sequence > segment.first_sequence => {
                return Err(corrupt(&segment.file, "its frames are out of order"));
            }
            Some(_) => {}
            None if segment.first_sequence > range.first_sequence => {
                log_state.set_hard_state(&header.hard_state)
            }
            None => {}
        }
        segments.push_back(segment);
    }
    Ok(segments)
}

fn open_segment(
    folder: &StoreDirectory,
    raft_group: Uuid,
    number: u64,
) -> Result<(Segment, SegmentHeader), StoreError> {
    let file = folder.open(&segment_name(number))?.ok_or_else(|| missing(folder, raft_group, number))?;
    let length = file.length()?;
    if length < SEGMENT_HEADER_BYTES as u64 {
        return Err(corrupt(&file, format!("it was cut to {length} bytes")));
    }
    let header = SegmentHeader::decode(&file.read(0, SEGMENT_HEADER_BYTES)?);
    let header = header.ok_or_else(|| corrupt(&file, "its header is damaged"))?;
    if header.raft_group != raft_group {
        return Err(corrupt(
            &file,
            format!("it belongs to cluster {}, not to {raft_group}", header.raft_group),
        ));
    }
    if header.number != number {
        return Err(corrupt(&file, format!("it is segment {} of the log, not {number}", header.number)));
    }
    if header.bytes != length {
        return Err(corrupt(&file, format!("it has {length} bytes instead of {}", header.bytes)));
    }
    let (bytes, checksum, first_sequence) = (length, FrameChecksum::of(&header), header.first_sequence);
    Ok((
        Segment {
            number,
            file,
            bytes,
            checksum,
            first_sequence,
            index_max: 0,
            has_end_mark: header.has_end_mark,
        },
        header,
    ))
}

fn missing(folder: &StoreDirectory, raft_group: Uuid, number: u64) -> StoreError {
    StoreError::Missing { path: folder.path(&segment_name(number)), raft_group: raft_group.to_string() }
}

impl Replay<'_> {
    /// Reads a segment up to the frame with the sequence number `end`, or to the end of the log.
    fn replay_segment(&mut self, segment: &mut Segment, end: Option<u64>) -> Result<(), StoreError> {
        let length = usize::try_from(segment.bytes).unwrap_or(usize::MAX);
        let bytes = segment.file.read(0, length)?;
        let mut at = SEGMENT_HEADER_BYTES;
        (self.next_sequence, self.closed) = (segment.first_sequence, false);
        while end != Some(self.next_sequence)
            && let Some(payload) = segment.checksum.verify_frame(&bytes[at..], self.next_sequence)
        {
            let whole = frame_bytes(payload.len());
            self.replay_frame(segment, at, payload)?;
            at = (at + whole).min(length);
            self.next_sequence += 1;
        }
        self.offset = at as u64;
        let rest = &bytes[at..];
        let damage = match end {
            Some(end) => end != self.next_sequence,
            None => segment.checksum.has_later_frame(rest, self.next_sequence),
        };
        if damage {
            return Err(damaged(segment, self.offset));
        }
        if end.is_none() {
            let rest = SegmentRest {
                bytes: rest,
                checksum: &segment.checksum,
                next_sequence: self.next_sequence,
                is_closed: self.closed,
                has_end_mark: segment.has_end_mark,
            };
            self.log_end = rest.examine();
        }
        Ok(())
    }

    fn replay_frame(&mut self, segment: &mut Segment, at: usize, payload: &[u8]) -> Result<(), StoreError> {
        self.closed = payload.is_empty();
        if self.closed || self.next_sequence < self.first_sequence {
            return Ok(());
        }
        let decoded = frame::decode(payload);
        let (state, entries) = decoded.ok_or_else(|| damaged(segment, at as u64))?;
        let again = self.log_state.replay(&entries, &state);
        again.map_err(|what| corrupt(&segment.file, format!("at byte {at}: {what}")))?;
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            segment.index_max = segment.index_max.max(last.index);
            self.frames.push(FrameLocation {
                first: first.index,
                last: last.index,
                segment: segment.number,
                offset: at as u64,
                bytes: frame_bytes(payload.len()),
                sequence: self.next_sequence,
            });
        }
        Ok(())
    }
}
