//! Serializes JSON documents while they are sent. A list of a million tasks takes as little memory as a short
//! one, even if the client reads slowly.

use std::io;
use std::iter::{from_fn, once};
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use tokio::time::Instant;

use crate::limits::RESPONSE_SECONDS_MAX;
use crate::responses::error::ApiError;
use crate::responses::response;

/// A part of a document, or the error of its serialization.
pub(crate) type JsonPart = serde_json::Result<Vec<u8>>;
/// The parts of a document in order, each serialized when it is needed. They own their data, because they
/// outlive the handler.
pub(crate) type JsonParts = Box<dyn Iterator<Item = JsonPart> + Send>;

/// Minimum size of a chunk in bytes: parts are joined up to this size before they are sent.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;

/// Serializes a value as one part.
pub(crate) fn value(value: &impl Serialize) -> JsonParts {
    Box::new(once(serde_json::to_vec(value)))
}

/// Joins items into a JSON array.
pub(crate) fn array(items: impl Iterator<Item = JsonParts> + Send + 'static) -> JsonParts {
    let separated =
        items.enumerate().flat_map(|(index, item)| raw(if index == 0 { "" } else { "," }).chain(item));
    Box::new(raw("[").chain(separated).chain(raw("]")))
}

/// Serializes items as a JSON array, many of them into one part.
pub(crate) fn list(items: impl Iterator<Item = impl Serialize> + Send + 'static) -> JsonParts {
    let mut items = items.enumerate().fuse();
    let mut next_part = move || {
        let mut part = Vec::new();
        while part.len() < CHUNK_BYTES
            && let Some((index, item)) = items.next()
        {
            part.extend((index > 0).then_some(b','));
            serde_json::to_writer(&mut part, &item)?;
        }
        Ok((!part.is_empty()).then_some(part))
    };
    Box::new(raw("[").chain(from_fn(move || next_part().transpose())).chain(raw("]")))
}

/// Builds a JSON object with one field.
pub(crate) fn object(key: &'static str, value: JsonParts) -> JsonParts {
    Box::new(raw("{\"").chain(raw(key)).chain(raw("\":")).chain(value).chain(raw("}")))
}

/// Serializes an object that has fields, and adds one more.
pub(crate) fn with_field(fields: &impl Serialize, key: &'static str, last: JsonParts) -> JsonParts {
    let without_end = serde_json::to_vec(fields).map(|mut json| {
        json.pop();
        json
    });
    Box::new(
        once(without_end).chain(raw(",\"")).chain(raw(key)).chain(raw("\":")).chain(last).chain(raw("}")),
    )
}

/// Returns text that is already JSON as one part.
pub(crate) fn raw(text: &'static str) -> JsonParts {
    Box::new(once(Ok(text.into())))
}

/// Indents a document as [`JsonIndenter`] does.
pub(crate) fn indented(parts: JsonParts) -> JsonParts {
    let mut indenter = JsonIndenter::default();
    Box::new(parts.map(move |part| part.map(|json| indenter.indent(&json))))
}

/// Indents JSON as Mesos-DNS does, because shell scripts search its lines. The parts of a document have to come in order, without
/// spaces between their tokens.
#[derive(Debug, Default)]
pub(crate) struct JsonIndenter {
    /// Number of arrays and objects that are open.
    depth: usize,
    /// Whether the last one has been opened just now.
    is_opened: bool,
    is_in_text: bool,
    /// Whether the last character of a text was a backslash that belongs to the next one.
    is_escaped: bool,
}

impl JsonIndenter {
    /// Returns the next part of the document with its lines.
    pub fn indent(&mut self, json: &[u8]) -> Vec<u8> {
        let mut lines = Vec::with_capacity(json.len());
        for &byte in json {
            if self.is_in_text {
                lines.push(byte);
                self.is_in_text = self.is_escaped || byte != b'"';
                self.is_escaped = !self.is_escaped && byte == b'\\';
                continue;
            }
            let is_end = matches!(byte, b']' | b'}');
            self.depth -= usize::from(is_end);
            // Empty arrays and objects stay on one line.
            if is_end != self.is_opened {
                self.begin_line(&mut lines);
            }
            lines.push(byte);
            self.is_opened = matches!(byte, b'[' | b'{');
            self.depth += usize::from(self.is_opened);
            self.is_in_text = byte == b'"';
            match byte {
                b',' => self.begin_line(&mut lines),
                b':' => lines.push(b' '),
                _ => {}
            }
        }
        lines
    }

    /// Each line but the first one has a space more than its depth.
    fn begin_line(&self, lines: &mut Vec<u8>) {
        lines.push(b'\n');
        lines.resize(lines.len() + 1 + self.depth, b' ');
    }
}

/// Builds a response with status 200. A document of one chunk is sent with its length.
pub(crate) fn respond(mut parts: JsonParts) -> Response {
    let Ok((first, is_whole)) = next_chunk(&mut parts) else { return ApiError::internal().into_response() };
    let body = if is_whole { Body::from(first) } else { streamed(first, parts) };
    response::with_header(response::plain(StatusCode::OK, body), header::CONTENT_TYPE, "application/json")
}

fn streamed(first: Vec<u8>, parts: JsonParts) -> Body {
    let deadline = send_deadline();
    let rest = stream::try_unfold(Some(parts), move |parts| async move {
        let Some(mut parts) = parts else { return Ok(None) };
        // Lets other tasks run between two chunks.
        tokio::task::yield_now().await;
        check_deadline(deadline)?;
        let (chunk, is_last) = next_chunk(&mut parts).map_err(io::Error::other)?;
        Ok(Some((Bytes::from(chunk), (!is_last).then_some(parts))))
    });
    Body::from_stream(stream::once(async { Ok::<_, io::Error>(Bytes::from(first)) }).chain(rest))
}

/// Returns the time by which a response that begins now must be sent. Until then it keeps a whole state in
/// memory.
pub(crate) fn send_deadline() -> Instant {
    Instant::now() + Duration::from_secs(RESPONSE_SECONDS_MAX)
}

/// Fails after the deadline. The connection is then closed, so that the client sees that the response is
/// incomplete.
pub(crate) fn check_deadline(deadline: Instant) -> io::Result<()> {
    let late = || io::Error::new(io::ErrorKind::TimedOut, "the client takes too long to read the response");
    if Instant::now() < deadline { Ok(()) } else { Err(late()) }
}

/// Returns the next chunk, and whether it is the last one.
fn next_chunk(parts: &mut JsonParts) -> serde_json::Result<(Vec<u8>, bool)> {
    let mut chunk = Vec::new();
    for part in parts {
        chunk.append(&mut part?);
        if chunk.len() >= CHUNK_BYTES {
            return Ok((chunk, false));
        }
    }
    Ok((chunk, true))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use serde_json::{Value, json};

    use super::*;

    async fn read(parts: JsonParts) -> (Option<u64>, Value) {
        let response = respond(parts);
        let length = axum::body::HttpBody::size_hint(response.body()).exact();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (length, serde_json::from_slice(&body).unwrap())
    }

    fn numbers(count: u32) -> JsonParts {
        object("n", array((0..count).map(|number| value(&number))))
    }

    #[tokio::test]
    async fn a_streamed_document_equals_a_whole_one() {
        assert_eq!(read(numbers(0)).await, (Some(8), json!({"n": []})));
        assert_eq!(read(numbers(3)).await, (Some(13), json!({"n": [0, 1, 2]})));
        let many: Vec<u32> = (0..100_000).collect();
        assert_eq!(read(list(0..0)).await, (Some(2), json!([])));
        assert_eq!(read(list(0..100_000)).await, (None, json!(many)));
        assert_eq!(read(numbers(100_000)).await, (None, json!({ "n": many })));
    }

    #[test]
    fn json_is_indented_as_in_mesos_dns() {
        let json = r#"[{"host":"a\\\"[,:","ip":"10.0.0.1"},{},[1,2]]"#;
        let expected = r#"[
  {
   "host": "a\\\"[,:",
   "ip": "10.0.0.1"
  },
  {},
  [
   1,
   2
  ]
 ]"#;
        let parts = json.bytes().map(|byte| Ok::<_, serde_json::Error>(vec![byte]));
        let lines: Vec<u8> = indented(Box::new(parts)).flat_map(Result::unwrap).collect();
        assert_eq!(String::from_utf8(lines).unwrap(), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_takes_too_long_ends_with_an_error() {
        let mut body = respond(numbers(100_000)).into_body().into_data_stream();
        assert!(body.next().await.unwrap().is_ok() && body.next().await.unwrap().is_ok());
        tokio::time::advance(Duration::from_secs(RESPONSE_SECONDS_MAX)).await;
        assert!(body.next().await.unwrap().is_err());
    }
}
