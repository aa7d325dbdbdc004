//! The format of a segment: a header block, then frames, each of them one commit. A frame's checksum covers
//! the group, the segment, the frame's sequence number and its contents. Therefore the remains of an earlier
//! use of the file, or of another file, are never taken for a frame. This module does no I/O.
//!
//! Numbers are little-endian. Frame: length of the payload (4 bytes), checksum (4), sequence number xor the
//! segment's salt (8), payload, zeros up to a multiple of 8. Payload: length of the hard state (4), hard
//! state, then for each entry its length (4) and the entry. An empty payload says that the log was closed in
//! order. What follows the last frame is described in `log_end`.

use protobuf::Message;
use raft::eraftpb::{Entry, HardState};
use uuid::Uuid;

/// Length of the header. It is a page, so that no frame shares a sector with it.
pub(super) const SEGMENT_HEADER_BYTES: usize = 4096;
/// Length, checksum and sequence number.
pub const FRAME_HEAD_BYTES: usize = 16;
const ALIGN_BYTES: usize = 8;
const MAGIC: [u8; 8] = *b"GANTRYL1";
const SUM_BYTES: usize = 4;
/// Offset of the hard state in a header.
const STATE_AT: usize = 64;
/// Offset of [`SegmentHeader::has_end_mark`], where releases up to 0.7 write a zero and read nothing.
const END_MARK_FLAG_AT: usize = SEGMENT_HEADER_BYTES - SUM_BYTES - 1;

/// The first block of a segment.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SegmentHeader {
    pub raft_group: Uuid,
    /// Number of the segment, as in its name.
    pub number: u64,
    /// Length of the file.
    pub bytes: u64,
    /// Sequence number of its first frame.
    pub first_sequence: u64,
    /// Random for each use of a file, so that a client cannot make the contents of an entry look like a
    /// frame.
    pub salt: u64,
    /// The hard state when the segment was begun.
    pub hard_state: HardState,
    /// Whether it was begun by a release that marks the end of the log.
    pub has_end_mark: bool,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let state = self.hard_state.write_to_bytes().expect("a hard state has no required fields");
        let mut block = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        block.extend_from_slice(&MAGIC);
        block.extend_from_slice(self.raft_group.as_bytes());
        for number in [self.number, self.bytes, self.first_sequence, self.salt] {
            block.extend_from_slice(&number.to_le_bytes());
        }
        block.extend_from_slice(&(state.len() as u64).to_le_bytes());
        block.extend_from_slice(&state);
        block.resize(SEGMENT_HEADER_BYTES - SUM_BYTES, 0);
        block[END_MARK_FLAG_AT] = self.has_end_mark.into();
        block.extend_from_slice(&crc32fast::hash(&block).to_le_bytes());
        block
    }

    /// Decodes a header. `None`: the block is not the one that was written.
    pub(super) fn decode(block: &[u8]) -> Option<Self> {
        let (content, sum) = block.get(..SEGMENT_HEADER_BYTES)?.split_last_chunk::<SUM_BYTES>()?;
        if u32::from_le_bytes(*sum) != crc32fast::hash(content) || content[..MAGIC.len()] != MAGIC {
            return None;
        }
        let state_bytes = usize::try_from(number(content, 56)?).ok()?;
        let state = content.get(STATE_AT..)?.get(..state_bytes)?;
        Some(Self {
            raft_group: Uuid::from_slice(content.get(8..24)?).ok()?,
            number: number(content, 24)?,
            bytes: number(content, 32)?,
            first_sequence: number(content, 40)?,
            salt: number(content, 48)?,
            hard_state: HardState::parse_from_bytes(state).ok()?,
            has_end_mark: content[END_MARK_FLAG_AT] != 0,
        })
    }
}

pub(super) fn number(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Length of a frame with a payload of this length.
pub(super) fn frame_bytes(payload: usize) -> usize {
    (FRAME_HEAD_BYTES + payload).next_multiple_of(ALIGN_BYTES)
}

/// Writes a frame into `buffer`, over its contents. `FrameChecksum::complete_frame` must follow.
pub fn encode(buffer: &mut Vec<u8>, state: &HardState, entries: &[Entry]) {
    begin_frame(buffer);
    put(buffer, state);
    entries.iter().for_each(|entry| put(buffer, entry));
}

/// Begins a frame; without further data it has an empty payload.
pub(super) fn begin_frame(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.resize(FRAME_HEAD_BYTES, 0);
}

fn put(buffer: &mut Vec<u8>, message: &impl Message) {
    let at = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    message.write_to_vec(buffer).expect("raft's messages have no required fields, so encoding cannot fail");
    let length = (buffer.len() - at - 4) as u32;
    buffer[at..at + 4].copy_from_slice(&length.to_le_bytes());
}

/// Decodes the hard state and the entries of a payload that is not empty. `None`: this program did not write
/// it.
pub fn decode(mut payload: &[u8]) -> Option<(HardState, Vec<Entry>)> {
    let state = HardState::parse_from_bytes(take(&mut payload)?).ok()?;
    let mut entries = Vec::new();
    while !payload.is_empty() {
        entries.push(Entry::parse_from_bytes(take(&mut payload)?).ok()?);
    }
    Some((state, entries))
}

fn take<'a>(payload: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = payload.split_first_chunk()?;
    let (message, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *payload = rest;
    Some(message)
}

/// Computes and verifies the checksums of the frames of one segment.
#[derive(Clone, Debug)]
pub(super) struct FrameChecksum {
    begun: crc32fast::Hasher,
    salt: u64,
}

impl FrameChecksum {
    pub(super) fn of(header: &SegmentHeader) -> Self {
        let mut begun = crc32fast::Hasher::new();
        begun.update(header.raft_group.as_bytes());
        begun.update(&header.number.to_le_bytes());
        begun.update(&header.salt.to_le_bytes());
        Self { begun, salt: header.salt }
    }

    /// Returns the checksum of bytes that belong to this sequence number.
    pub(super) fn sum(&self, sequence: u64, payload: &[u8]) -> u32 {
        let mut sum = self.begun.clone();
        sum.update(&sequence.to_le_bytes());
        sum.update(&(payload.len() as u64).to_le_bytes());
        sum.update(payload);
        sum.finalize()
    }

    /// Completes the frame in `buffer`. Its payload must be shorter than 4 GiB.
    pub(super) fn complete_frame(&self, buffer: &mut Vec<u8>, sequence: u64) {
        let payload = buffer.len() - FRAME_HEAD_BYTES;
        let sum = self.sum(sequence, &buffer[FRAME_HEAD_BYTES..]);
        buffer[..4].copy_from_slice(&(payload as u32).to_le_bytes());
        buffer[4..8].copy_from_slice(&sum.to_le_bytes());
        buffer[8..FRAME_HEAD_BYTES].copy_from_slice(&(sequence ^ self.salt).to_le_bytes());
        buffer.resize(frame_bytes(payload), 0);
    }

    /// Returns the payload of the frame that `bytes` begin with, if it is whole and has this sequence number.
    pub(super) fn verify_frame<'a>(&self, bytes: &'a [u8], sequence: u64) -> Option<&'a [u8]> {
        if number(bytes, 8)? ^ self.salt != sequence {
            return None;
        }
        self.verify_payload(bytes, sequence)
    }

    fn verify_payload<'a>(&self, bytes: &'a [u8], sequence: u64) -> Option<&'a [u8]> {
        let length = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
        let sum = u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?);
        let payload = bytes.get(FRAME_HEAD_BYTES..)?.get(..length)?;
        (self.sum(sequence, payload) == sum).then_some(payload)
    }

    /// Whether `bytes` contain a whole frame with a later number than `sequence`, at an offset where frames
    /// may begin. If so, what is wrong before it is damage and not an interrupted write.
    pub(super) fn has_later_frame(&self, bytes: &[u8], sequence: u64) -> bool {
        // This many frames fit in there.
        let later = sequence + 1..=sequence + (bytes.len() / FRAME_HEAD_BYTES) as u64 + 1;
        (0..bytes.len()).step_by(ALIGN_BYTES).map(|at| &bytes[at..]).any(|rest| {
            let found = number(rest, 8).map(|masked| masked ^ self.salt);
            found.is_some_and(|found| later.contains(&found) && self.verify_payload(rest, found).is_some())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SegmentHeader {
        let state = HardState { term: 7, vote: 2, commit: 9, ..HardState::default() };
        SegmentHeader {
            raft_group: Uuid::from_u128(5),
            number: 3,
            bytes: 65_536,
            first_sequence: 40,
            salt: 0x1234_5678_9abc,
            hard_state: state,
            has_end_mark: true,
        }
    }

    fn frame(checksum: &FrameChecksum, sequence: u64, texts: &[&str]) -> Vec<u8> {
        let entry =
            |text: &&str| Entry { index: 4, term: 2, data: text.to_string().into(), ..Entry::default() };
        let mut buffer = Vec::new();
        encode(&mut buffer, &header().hard_state, &texts.iter().map(entry).collect::<Vec<_>>());
        checksum.complete_frame(&mut buffer, sequence);
        buffer
    }

    #[test]
    fn a_segment_header_round_trips_and_detects_each_changed_bit() {
        let block = header().encode();
        assert_eq!((block.len(), SegmentHeader::decode(&block)), (SEGMENT_HEADER_BYTES, Some(header())));
        for bit in 0..block.len() * 8 {
            let mut damaged = block.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&damaged), None, "bit {bit}");
        }
        assert_eq!(SegmentHeader::decode(&block[..100]), None);
        assert_eq!(SegmentHeader::decode(&[0; SEGMENT_HEADER_BYTES]), None);
    }

    #[test]
    fn a_frame_is_valid_only_in_its_segment_and_with_its_number() {
        let checksum = FrameChecksum::of(&header());
        let whole = frame(&checksum, 41, &["one", "another one"]);
        assert_eq!(whole.len() % ALIGN_BYTES, 0);
        let payload = checksum.verify_frame(&whole, 41).unwrap();
        assert_eq!(frame_bytes(payload.len()), whole.len());
        let (state, entries) = decode(payload).unwrap();
        assert_eq!((state, entries.len(), &*entries[1].data), (header().hard_state, 2, &b"another one"[..]));
        assert!(
            checksum.verify_frame(&whole, 42).is_none()
                && checksum.verify_frame(&whole[..whole.len() - 8], 41).is_none()
        );
        for other in [
            SegmentHeader { number: 4, ..header() },
            SegmentHeader { raft_group: Uuid::from_u128(6), ..header() },
            SegmentHeader { salt: 1, ..header() },
        ] {
            assert!(FrameChecksum::of(&other).verify_frame(&whole, 41).is_none());
        }
        for bit in 0..(FRAME_HEAD_BYTES + payload.len()) * 8 {
            let mut damaged = whole.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(checksum.verify_frame(&damaged, 41).is_none(), "bit {bit}");
        }
        let mut closing = Vec::new();
        begin_frame(&mut closing);
        checksum.complete_frame(&mut closing, 42);
        assert_eq!(checksum.verify_frame(&closing, 42), Some(&[][..]));
    }

    #[test]
    fn a_later_frame_distinguishes_damage_from_a_torn_write() {
        let checksum = FrameChecksum::of(&header());
        let (broken, next) = (vec![1; 64], frame(&checksum, 43, &["next"]));
        assert!(checksum.has_later_frame(&[&broken[..], &next, &[0; 100]].concat(), 42));
        assert!(!checksum.has_later_frame(&[&broken[..], &next, &[0; 100]].concat(), 43), "not a later one");
        assert!(
            !checksum.has_later_frame(&[&broken[..], &next[..next.len() - 8]].concat(), 42),
            "not a whole one"
        );
        let stale =
            frame(&FrameChecksum::of(&SegmentHeader { number: 1, salt: 77, ..header() }), 43, &["stale"]);
        assert!(!checksum.has_later_frame(&[&broken[..], &stale].concat(), 42), "of an earlier use");
    }

    #[test]
    fn payloads_of_nonsense_are_refused() {
        for payload in [&[][..], &[1], &[9, 0, 0, 0, 1], &[0, 0, 0, 0, 2, 0, 0, 0, 0xff, 0xff]] {
            assert!(decode(payload).is_none(), "{payload:?}");
        }
        assert_eq!(decode(&[0; 4]), Some((HardState::default(), Vec::new())));
    }
}
