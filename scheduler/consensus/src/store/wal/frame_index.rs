//! An index of the log's entries on disk. It has one record for each frame with entries instead of one for
//! each entry. It does no I/O.

use std::collections::VecDeque;

/// The location of a frame with entries that still count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameLocation {
    /// Index of the frame's first entry.
    pub first: u64,
    /// Index of the last entry that counts; later frames may have replaced the rest.
    pub last: u64,
    pub segment: u64,
    pub offset: u64,
    /// Length of the frame.
    pub bytes: usize,
    pub sequence: u64,
}

/// Frames in the order of their entries. Together they hold each entry once.
#[derive(Debug, Default)]
pub(super) struct FrameIndex(VecDeque<FrameLocation>);

impl FrameIndex {
    /// Adds a frame. Its entries replace all others from its first one on.
    pub(super) fn push(&mut self, location: FrameLocation) {
        while self.0.pop_back_if(|last| last.first >= location.first).is_some() {}
        if let Some(before) = self.0.back_mut() {
            before.last = before.last.min(location.first - 1);
        }
        self.0.push_back(location);
    }

    /// Removes frames whose entries are all at or before `base`.
    pub(super) fn compact(&mut self, base: u64) {
        while self.0.pop_front_if(|first| first.last <= base).is_some() {}
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the frames from the one that holds `index` on.
    pub(super) fn from(&self, index: u64) -> impl Iterator<Item = &FrameLocation> {
        let at = self.0.partition_point(|location| location.last < index);
        self.0.range(at..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(first: u64, last: u64) -> FrameLocation {
        FrameLocation { first, last, segment: 1, offset: first * 100, bytes: 50, sequence: first }
    }

    fn held(frames: &FrameIndex) -> Vec<(u64, u64)> {
        frames.from(0).map(|frame| (frame.first, frame.last)).collect()
    }

    #[test]
    fn a_new_frame_replaces_the_tail_and_compaction_the_head() {
        let mut frames = FrameIndex::default();
        for (first, last) in [(2, 4), (5, 9), (10, 10), (7, 8), (9, 12)] {
            frames.push(place(first, last));
        }
        assert_eq!(held(&frames), [(2, 4), (5, 6), (7, 8), (9, 12)]);
        assert_eq!(frames.from(6).map(|place| place.first).collect::<Vec<_>>(), [5, 7, 9]);
        assert_eq!(frames.from(13).count(), 0);
        frames.compact(7);
        assert_eq!(held(&frames), [(7, 8), (9, 12)]);
        frames.push(place(3, 3));
        assert_eq!(held(&frames), [(3, 3)]);
        frames.clear();
        assert_eq!(held(&frames), []);
    }
}
