//! A log with positions, as `clusterctl` reads it, so that it can continue after a broken connection. Agents
//! write the frames, and masters pass them on without reading them.

/// First byte of a frame with data: position and length follow, both with the highest byte first.
const DATA: u8 = b'd';
/// The only byte of the last frame.
const END: u8 = b'e';
/// The only byte of a frame that marks a gap.
const GAP: u8 = b'g';
/// Maximum number of bytes of data in one frame. Longer parts are split, and only their last frame has a new position.
pub const PART_BYTES_MAX: usize = 32 * 1024;
/// Bytes of a frame before its data.
const HEAD_BYTES: usize = 1 + 8 + 4;

/// A frame of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogFrame {
    /// A part of the log. The first frame is empty. Unless the log is continued, it has the position 0, because the agent has
    /// read nothing yet.
    Data {
        /// Where the log continues after this part. Only the agent knows what it counts.
        position: u64,
        /// Bytes as the task has written them.
        data: Vec<u8>,
    },
    /// Rotation has dropped output here. Only sent on request, since earlier clients do not know it.
    Gap,
    /// The end of the log. Without it, the log was cut off.
    End,
}

impl LogFrame {
    /// Encodes the frame.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Data { position, data } => {
                let length = u32::try_from(data.len()).unwrap_or(u32::MAX).to_be_bytes();
                [&[DATA][..], &position.to_be_bytes()[..], &length[..], &data[..]].concat()
            }
            Self::Gap => vec![GAP],
            Self::End => vec![END],
        }
    }
}

/// Splits received bytes into frames.
#[derive(Debug, Default)]
pub struct LogFrameReader {
    unread: Vec<u8>,
}

/// The bytes are not those of a log with positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log is not readable")]
pub struct InvalidLogFrame;

impl LogFrameReader {
    /// Adds received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Returns the next complete frame; `None` until more bytes have arrived.
    pub fn next_frame(&mut self) -> Result<Option<LogFrame>, InvalidLogFrame> {
        match self.unread.first() {
            None => Ok(None),
            Some(&END) => Ok(Some(LogFrame::End)),
            Some(&GAP) => {
                self.unread.remove(0);
                Ok(Some(LogFrame::Gap))
            }
            Some(&DATA) => Ok(self.take_data()),
            Some(_) => Err(InvalidLogFrame),
        }
    }

    fn take_data(&mut self) -> Option<LogFrame> {
        let position = u64::from_be_bytes(self.unread.get(1..9)?.try_into().ok()?);
        let length = u32::from_be_bytes(self.unread.get(9..HEAD_BYTES)?.try_into().ok()?);
        let end = HEAD_BYTES.checked_add(usize::try_from(length).ok()?)?;
        let data = self.unread.get(HEAD_BYTES..end)?.to_vec();
        self.unread.drain(..end);
        Some(LogFrame::Data { position, data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_from_any_pieces() {
        let frames = [
            LogFrame::Data { position: 0, data: Vec::new() },
            LogFrame::Gap,
            LogFrame::Data { position: u64::MAX, data: b"line\n".to_vec() },
            LogFrame::End,
        ];
        let bytes = frames.iter().flat_map(LogFrame::encode).collect::<Vec<u8>>();
        for size in [1, 3, 13, 100] {
            let (mut reader, mut read) = (LogFrameReader::default(), Vec::new());
            for piece in bytes.chunks(size) {
                reader.push(piece);
                while let Some(frame) = reader.next_frame().unwrap() {
                    let is_end = frame == LogFrame::End;
                    read.push(frame);
                    if is_end {
                        break;
                    }
                }
            }
            assert_eq!(read, frames, "{size}");
        }
        let mut reader = LogFrameReader::default();
        reader.push(b"plain text");
        assert_eq!(reader.next_frame(), Err(InvalidLogFrame));
    }
}
