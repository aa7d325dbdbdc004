//! The output of a task of an attached run: both streams in one sequence of records, so that their order is kept. The format is
//! that of Docker's attach endpoint: the number of the stream, three zero bytes, the length with the highest byte first, the data.

use crate::wire::LogFile;

const HEADER_BYTES: usize = 8;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;

/// The position with which a reader confirms that it needs no more of the output.
pub const RELEASED: u64 = u64::MAX;

/// The line that stands in saved output where a part of it is missing.
pub const GAP_LINE: &[u8] = b"(earlier output was not kept)\n";

/// Encodes a record. `data` must be shorter than 4 GiB.
pub fn record(file: LogFile, data: &[u8]) -> Vec<u8> {
    let stream = if file == LogFile::Stdout { STDOUT } else { STDERR };
    let length = u32::try_from(data.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[stream, 0, 0, 0][..], &length[..], data].concat()
}

/// Decodes records that arrive in arbitrary pieces, without buffering their data.
#[derive(Debug, Default)]
pub struct OutputDecoder {
    header: Vec<u8>,
    is_stdout: bool,
    /// Bytes of the current record that have not arrived yet.
    remaining: usize,
}

impl OutputDecoder {
    /// Returns the output in these bytes. Neighbouring records of one stream are joined.
    pub fn decode(&mut self, mut bytes: &[u8]) -> Vec<(LogFile, Vec<u8>)> {
        let mut output: Vec<(LogFile, Vec<u8>)> = Vec::new();
        while let Some((first, rest)) = bytes.split_first() {
            if self.remaining == 0 {
                self.header.push(*first);
                bytes = rest;
                if let Ok([stream, _, _, _, length @ ..]) = <[u8; HEADER_BYTES]>::try_from(&self.header[..]) {
                    (self.is_stdout, self.remaining) =
                        (stream == STDOUT, u32::from_be_bytes(length) as usize);
                    self.header.clear();
                }
                continue;
            }
            let (data, rest) = bytes.split_at(self.remaining.min(bytes.len()));
            (self.remaining, bytes) = (self.remaining - data.len(), rest);
            let file = if self.is_stdout { LogFile::Stdout } else { LogFile::Stderr };
            match output.last_mut() {
                Some((last, joined)) if *last == file => joined.extend_from_slice(data),
                _ => output.push((file, data.to_vec())),
            }
        }
        output
    }

    /// Whether the bytes so far end within a record.
    pub fn is_within_record(&self) -> bool {
        self.remaining > 0 || !self.header.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use LogFile::{Stderr, Stdout};

    use super::*;

    #[test]
    fn records_are_decoded_from_any_pieces() {
        let written: [(LogFile, &[u8]); 4] =
            [(Stdout, b"\x01\0\xff"), (Stderr, b""), (Stderr, b"b\n"), (Stdout, b"c")];
        let bytes = written.map(|(file, data)| record(file, data)).concat();
        let expected: Vec<_> =
            written.iter().flat_map(|(file, data)| data.iter().map(|byte| (*file, *byte))).collect();
        for size in 1..=bytes.len() {
            let mut decoder = OutputDecoder::default();
            let pieces = bytes.chunks(size).flat_map(|piece| decoder.decode(piece));
            let read: Vec<_> =
                pieces.flat_map(|(file, data)| data.into_iter().map(move |byte| (file, byte))).collect();
            assert_eq!((&read, decoder.is_within_record()), (&expected, false), "{size}");
            decoder.decode(&bytes[..size.min(HEADER_BYTES + 2)]);
            assert!(decoder.is_within_record(), "{size}");
        }
    }
}
