//! Percent-encodes what hyper would reject in the target of an HTTP/1 request. Browsers encode these bytes themselves, but curl and
//! many devices do not, and other servers accept them.

use bytes::{Buf, Bytes};
use tokio::io::ReadBuf;

/// Where the next byte of the input is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LinePart {
    Method,
    Path,
    Query,
    /// Anywhere after the target, up to the next request.
    #[default]
    Rest,
}

/// Follows a request line through the reads of a connection.
#[derive(Default)]
pub(crate) struct TargetEscaper {
    part: LinePart,
    /// Input that has been escaped, and has not fitted into the reader's buffer.
    overflow: Bytes,
}

impl TargetEscaper {
    /// Notes that the next input begins a request.
    pub fn begin_line(&mut self) {
        self.part = LinePart::Method;
    }

    /// Moves earlier input into `buffer`, and returns whether there was any.
    pub(crate) fn take_overflow(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        let length = self.overflow.len().min(buffer.remaining());
        buffer.put_slice(&self.overflow[..length]);
        self.overflow.advance(length);
        length > 0
    }

    /// Escapes the input that `buffer` has from `start` on.
    pub fn escape(&mut self, buffer: &mut ReadBuf<'_>, start: usize) {
        if let Some(escaped) = self.escaped(&buffer.filled()[start..]) {
            self.overflow = escaped.into();
            buffer.set_filled(start);
            self.take_overflow(buffer);
        }
    }

    /// Returns `None` if the input needs no change.
    fn escaped(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let (mut output, mut copied, mut is_utf8) = (Vec::new(), 0, None);
        for (position, &byte) in input.iter().enumerate() {
            self.part = match (self.part, byte) {
                (LinePart::Method, b'A'..=b'Z') => continue,
                (LinePart::Method, b' ') => LinePart::Path,
                (LinePart::Method | LinePart::Rest, _) | (_, ..=b' ') => {
                    self.part = LinePart::Rest;
                    break;
                }
                (_, b'?') => LinePart::Query,
                (part, _) => part,
            };
            let is_rejected = match byte {
                b'<' | b'>' => true,
                b'"' => self.part == LinePart::Query,
                b'`' => self.part == LinePart::Path,
                0x80.. => !*is_utf8.get_or_insert_with(|| is_utf8_word(&input[position..])),
                _ => false,
            };
            if is_rejected {
                output.extend(&input[copied..position]);
                output.extend(format!("%{byte:02X}").bytes());
                copied = position + 1;
            }
        }
        (copied > 0).then(|| [&output, &input[copied..]].concat())
    }
}

/// Returns whether `input` is UTF-8 up to its first space.
fn is_utf8_word(input: &[u8]) -> bool {
    input.split(|byte| *byte == b' ').next().is_some_and(|word| str::from_utf8(word).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes a request through reads into a buffer of `size` bytes.
    fn read_in_pieces(request: &[u8], size: usize) -> Vec<u8> {
        let (mut escaper, mut pieces, mut output) =
            (TargetEscaper::default(), request.chunks(size), Vec::new());
        escaper.begin_line();
        loop {
            let mut space = vec![0; size];
            let mut buffer = ReadBuf::new(&mut space);
            if !escaper.take_overflow(&mut buffer) {
                let Some(piece) = pieces.next() else { return output };
                buffer.put_slice(piece);
                escaper.escape(&mut buffer, 0);
            }
            output.extend(buffer.filled());
        }
    }

    #[test]
    fn only_the_target_is_escaped_however_it_is_split() {
        let request = b"POST /<`\"?`\"\xe9> HTTP/1.1\r\nA: \"<\r\n\r\nGET /< ";
        let expected = b"POST /%3C%60\"?`%22%E9%3E HTTP/1.1\r\nA: \"<\r\n\r\nGET /< ";
        for size in 1..=request.len() {
            assert_eq!(read_in_pieces(request, size), expected, "{size}");
        }
    }

    #[test]
    fn utf8_and_what_is_no_request_line_stay_as_they_are() {
        for input in ["GET /é?é HTTP/1.1\r\n", "Accept: <a>\r\n", "GET /\r\nA: <"] {
            assert_eq!(read_in_pieces(input.as_bytes(), 100), input.as_bytes());
        }
    }
}
