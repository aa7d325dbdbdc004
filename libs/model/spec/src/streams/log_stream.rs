//! The logs of several tasks in one response. Each frame is the length of its payload (4 bytes), the number of an output (2 bytes),
//! and the payload, whose first byte is its kind. Numbers have the highest byte first.

use serde::{Deserialize, Serialize};

use super::log_frame::{InvalidLogFrame, LogFrame, LogFrameReader};

const HEAD_BYTES: usize = 6;
const PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// One output of one task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LogOutput {
    /// The id of the task.
    pub task: String,
    /// What a page shows before its lines.
    pub name: String,
    /// `stdout` or `stderr`.
    pub file: String,
    /// Stands for the output when a client continues, since proxies refuse long addresses.
    pub checksum: u32,
    /// The task's name within its run.
    pub instance: Option<String>,
    /// The container, unless it is the main one.
    pub container: Option<String>,
    /// Whether the task before it is the last one of its app that has failed.
    pub follows_failure: bool,
}

/// What a frame says about an output or, with the number 0, about the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamFrame {
    /// `s`: which output has this number from now on.
    Output(Box<LogOutput>),
    /// A part whose lines begin with their times, a gap, or the end. One that stops short of the next position repeats the last one.
    Log(LogFrame),
    /// `w`: why nothing comes, until the next frame of another kind.
    Interrupted(String),
    /// `x`: why the output, or its rest, is missing.
    Missing(String),
    /// `f`: what was written before the request has been sent.
    CaughtUp,
    /// `n`: a remark for the reader, or a frame of a later release with no text.
    Note(String),
}

impl StreamFrame {
    /// Encodes the frame for the output with this number.
    pub fn encode(&self, number: u16) -> Vec<u8> {
        let payload = match self {
            Self::Output(output) => format!("s{}", serde_json::json!(output)).into_bytes(),
            Self::Log(frame) => frame.encode(),
            Self::Interrupted(reason) => format!("w{reason}").into_bytes(),
            Self::Missing(reason) => format!("x{reason}").into_bytes(),
            Self::CaughtUp => vec![b'f'],
            Self::Note(text) => format!("n{text}").into_bytes(),
        };
        [&(payload.len() as u32).to_be_bytes()[..], &number.to_be_bytes(), &payload].concat()
    }

    /// Takes the first frame off the bytes, if it is complete.
    pub fn decode(bytes: &mut &[u8]) -> Result<Option<(u16, Self)>, InvalidLogFrame> {
        let Some((&[length @ .., high, low], rest)) = bytes.split_first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(length) as usize;
        if !(1..=PAYLOAD_BYTES_MAX).contains(&length) {
            return Err(InvalidLogFrame);
        }
        let Some((payload, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        *bytes = rest;
        let text = || String::from_utf8_lossy(&payload[1..]).into_owned();
        let frame = match payload[0] {
            b's' => Self::Output(serde_json::from_slice(&payload[1..]).map_err(|_| InvalidLogFrame)?),
            b'd' | b'e' | b'g' => {
                let mut reader = LogFrameReader::default();
                reader.push(payload);
                Self::Log(reader.next_frame()?.ok_or(InvalidLogFrame)?)
            }
            b'w' => Self::Interrupted(text()),
            b'x' => Self::Missing(text()),
            b'f' => Self::CaughtUp,
            b'n' => Self::Note(text()),
            _ => Self::Note(String::new()),
        };
        Ok(Some((u16::from_be_bytes([high, low]), frame)))
    }
}

/// How far an output was received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCursor {
    /// The last position; 0 stands for where the request began.
    pub position: u64,
    /// What has come after it.
    pub bytes: usize,
}

impl LogCursor {
    /// Counts a part.
    pub fn advance(&mut self, position: u64, bytes: usize) {
        match position == self.position || position == 0 {
            true => self.bytes = self.bytes.saturating_add(bytes),
            false => *self = Self { position, bytes: 0 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_read_as_it_was_written_once_it_is_complete() {
        let mut random = 1_u64;
        for length in 0..300 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let data = Vec::from_iter((0..length).map(|shift| random.rotate_left(shift) as u8));
            let (number, text) = (random as u16, String::from_utf8_lossy(&data).into_owned());
            for frame in [
                StreamFrame::Output(Box::new(LogOutput { name: text.clone(), ..LogOutput::default() })),
                StreamFrame::Log(LogFrame::Data { position: random, data }),
                StreamFrame::Missing(text),
                StreamFrame::CaughtUp,
            ] {
                let bytes = frame.encode(number);
                assert_eq!(StreamFrame::decode(&mut &bytes[..random as usize % bytes.len()]), Ok(None));
                assert_eq!(StreamFrame::decode(&mut &bytes[..]), Ok(Some((number, frame))));
            }
        }
        assert!(StreamFrame::decode(&mut &b"<html>"[..]).is_err());
    }
}
