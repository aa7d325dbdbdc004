//! How a log shows that its last frames are lost. A damaged frame in the middle is revealed by those after it, but nothing in
//! the frames tells a log that ends here from one whose last sector was zeroed. Two small records do, and neither costs a sync:
//!
//! ```text
//! header | frames | 16 zeros | end mark | ...                       | promises
//! ```
//!
//! Each frame is written together with an *end mark* that names the next sequence number, and overwrites the mark before it.
//! A whole mark therefore proves that no later frame was ever synced. Without it the log is *in doubt*: a write was torn, or an
//! acknowledged one is damaged. A log in doubt writes no marks, which is how the doubt outlasts a restart.
//!
//! The [`Promises`] are at the end of the file, far from the frames that repeat them. They are written before a frame that changes
//! them, which happens in elections only, and become durable with it.
//!
//! Releases up to 0.7 take both for the remains of an interrupted write. This module does no I/O.

use super::frame::{FRAME_HEAD_BYTES, FrameChecksum, number};
use crate::store::Promises;

/// Length of what follows the last frame: zeros in place of the next frame's head, and the mark.
pub(super) const END_BYTES: usize = FRAME_HEAD_BYTES + 16;
/// Length of the promises: four numbers and a checksum.
pub(super) const PROMISES_BYTES: usize = 40;
/// No frame has this sequence number, so the checksum of the promises is never that of one.
const PROMISES_SEQUENCE: u64 = 0;

/// Returns the end of a log whose next frame has this sequence number.
pub(super) fn end_mark(checksum: &FrameChecksum, next_sequence: u64) -> [u8; END_BYTES] {
    let mut end = [0; END_BYTES];
    let mark = &mut end[FRAME_HEAD_BYTES..];
    // As the length of a frame this is impossible.
    mark[..4].fill(0xff);
    mark[4..8].copy_from_slice(&checksum.sum(next_sequence, b"end").to_le_bytes());
    mark[8..].copy_from_slice(&next_sequence.to_le_bytes());
    end
}

/// Whether a segment of `bytes`, whose frames end at `offset`, has room for both records. Only one that an earlier release has
/// filled has none, and then no further commit goes there.
pub(super) fn has_room(offset: u64, bytes: u64) -> bool {
    offset + (END_BYTES + PROMISES_BYTES) as u64 <= bytes
}

pub(super) fn encode_promises(checksum: &FrameChecksum, promises: Promises) -> Vec<u8> {
    let Promises { term, vote, leader, leader_term } = promises;
    let mut bytes = [term, vote, leader, leader_term].map(u64::to_le_bytes).concat();
    let sum = u64::from(checksum.sum(PROMISES_SEQUENCE, &bytes));
    bytes.extend_from_slice(&sum.to_le_bytes());
    bytes
}

fn decode_promises(checksum: &FrameChecksum, bytes: &[u8]) -> Option<Promises> {
    let promises = Promises {
        term: number(bytes, 0)?,
        vote: number(bytes, 8)?,
        leader: number(bytes, 16)?,
        leader_term: number(bytes, 24)?,
    };
    (encode_promises(checksum, promises) == bytes).then_some(promises)
}

/// What was found after the last whole frame.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogEnd {
    /// Whether frames may be lost.
    pub is_in_doubt: bool,
    /// Whether there are bytes that may be a part of a lost frame.
    pub has_remains: bool,
    /// The promises, unless they are damaged or were never written.
    pub promises: Option<Promises>,
}

/// The newest segment after its last whole frame.
pub(super) struct SegmentRest<'a> {
    pub bytes: &'a [u8],
    pub checksum: &'a FrameChecksum,
    pub next_sequence: u64,
    /// Whether the last frame says that the log was closed in order.
    pub is_closed: bool,
    /// Whether the segment's header announces an end mark.
    pub has_end_mark: bool,
}

impl SegmentRest<'_> {
    pub(super) fn examine(&self) -> LogEnd {
        let has_remains = |bytes: &[u8]| !self.is_closed && bytes.iter().any(|byte| *byte != 0);
        let unmarked = || {
            let has_remains = has_remains(self.bytes);
            LogEnd { is_in_doubt: has_remains, has_remains, promises: None }
        };
        if !has_room(0, self.bytes.len() as u64) {
            return unmarked();
        }
        let (free, promises) = self.bytes.split_at(self.bytes.len() - PROMISES_BYTES);
        let promises = decode_promises(self.checksum, promises);
        // A segment that an earlier release has begun gets its promises when it is first opened.
        if !self.has_end_mark && promises.is_none() {
            return unmarked();
        }
        let (end, unused) = free.split_at(END_BYTES);
        let is_in_doubt = end != end_mark(self.checksum, self.next_sequence);
        LogEnd { is_in_doubt, has_remains: has_remains(if is_in_doubt { free } else { unused }), promises }
    }
}
