//! Compresses large JSON responses with gzip, without taking too much processor time from other work.
//!
//! A chunk is compressed on a thread for blocking work, one chunk at a time on this master. The number of
//! responses that are compressed at once is limited; further responses are sent uncompressed.

use std::io::{self, Write};
use std::sync::Arc;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use transfer::limits::SMALL_BODY_BYTES_MAX;

use crate::limits::COMPRESSED_RESPONSES_MAX;

/// Limits the responses that are compressed at once, and the threads that compress them.
#[derive(Debug)]
pub(crate) struct Compressor {
    responses: Arc<Semaphore>,
    thread: Arc<Semaphore>,
}

impl Default for Compressor {
    fn default() -> Self {
        let responses = Arc::new(Semaphore::new(COMPRESSED_RESPONSES_MAX));
        Self { responses, thread: Arc::new(Semaphore::new(1)) }
    }
}

impl Compressor {
    /// Compresses the response if it is large JSON, its client accepts gzip, and the limit allows it.
    pub fn compress(&self, request: &HeaderMap, mut response: Response) -> Response {
        if !accepts_gzip(request) || !is_large_json(&response) {
            return response;
        }
        let Ok(permit) = Arc::clone(&self.responses).try_acquire_owned() else { return response };
        let headers = response.headers_mut();
        headers.remove(header::CONTENT_LENGTH);
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.append(header::VARY, HeaderValue::from_static("accept-encoding"));
        let thread = Arc::clone(&self.thread);
        response.map(|body| {
            let encoder = GzEncoder::new(Vec::new(), Compression::fast());
            let compressed =
                CompressedBody { body: body.into_data_stream(), encoder, thread, _permit: permit };
            Body::from_stream(stream::try_unfold(Some(compressed), |compressed| async {
                match compressed {
                    Some(compressed) => compressed.next().await.map(Some),
                    None => Ok(None),
                }
            }))
        })
    }
}

/// The body of a response that is being compressed.
struct CompressedBody {
    body: BodyDataStream,
    encoder: GzEncoder<Vec<u8>>,
    thread: Arc<Semaphore>,
    _permit: OwnedSemaphorePermit,
}

impl CompressedBody {
    /// Returns the next compressed bytes, and the rest of the response unless they are the last.
    async fn next(mut self) -> io::Result<(Bytes, Option<Self>)> {
        loop {
            let chunk = self.body.next().await.transpose().map_err(io::Error::other)?;
            let is_last = chunk.is_none();
            let permit = Arc::clone(&self.thread).acquire_owned().await.map_err(io::Error::other)?;
            let mut encoder = self.encoder;
            let compressing = system::tasks::spawn_blocking(move || {
                // The thread holds the permit, because it continues after the client has disconnected.
                let _permit = permit;
                match chunk {
                    Some(chunk) => encoder.write_all(&chunk)?,
                    None => encoder.try_finish()?,
                }
                Ok::<_, io::Error>((std::mem::take(encoder.get_mut()), encoder))
            });
            let (compressed, encoder) = compressing.await.map_err(io::Error::other)??;
            self.encoder = encoder;
            if is_last || !compressed.is_empty() {
                return Ok((compressed.into(), (!is_last).then_some(self)));
            }
        }
    }
}

fn is_large_json(response: &Response) -> bool {
    let headers = response.headers();
    // The body of a response that comes from the leader does not know its size.
    let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let size = response.body().size_hint().upper().or(length);
    let is_large = size.is_none_or(|size| size > SMALL_BODY_BYTES_MAX as u64);
    let is_json = headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    is_large && is_json && !headers.contains_key(header::CONTENT_ENCODING)
}

/// Returns whether `Accept-Encoding` names gzip with a weight other than 0.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = weight.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight != Some(0.0)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use http_body_util::BodyExt;

    use super::*;
    use crate::responses::json_stream;

    fn headers(accept: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(accept))])
    }

    fn list(length: u32) -> Response {
        json_stream::respond(json_stream::array((0..length).map(|number| json_stream::value(&number))))
    }

    fn is_compressed(response: &Response) -> bool {
        response.headers().contains_key(header::CONTENT_ENCODING)
    }

    #[tokio::test]
    async fn a_compressed_list_is_the_same() {
        let response = Compressor::default().compress(&headers("gzip"), list(200_000));
        assert!(is_compressed(&response));
        let compressed = response.into_body().collect().await.unwrap().to_bytes();
        let mut text = String::new();
        flate2::read::GzDecoder::new(&compressed[..]).read_to_string(&mut text).unwrap();
        let plain = list(200_000).into_body().collect().await.unwrap().to_bytes();
        assert!(text.as_bytes() == plain && compressed.len() < plain.len());
    }

    #[tokio::test]
    async fn responses_beyond_the_limit_are_sent_as_they_are() {
        let compressor = Compressor::default();
        let respond = || compressor.compress(&headers("gzip"), list(200_000));
        let mut unread: Vec<_> = (0..COMPRESSED_RESPONSES_MAX).map(|_| respond()).collect();
        assert!(unread.iter().all(is_compressed) && !is_compressed(&respond()));
        unread.pop();
        assert!(is_compressed(&respond()));
    }

    #[tokio::test]
    async fn only_large_answers_for_clients_that_read_gzip_are_compressed() {
        for (accept, length, compressed) in [
            ("gzip, deflate, br", 200_000, true),
            ("br;q=1.0, GZIP;q=0.5", 200_000, true),
            ("gzip", 100, false),
            ("gzip;q=0", 200_000, false),
            ("gzip; q=0.000", 200_000, false),
            ("identity", 200_000, false),
            ("", 200_000, false),
        ] {
            let response = Compressor::default().compress(&headers(accept), list(length));
            assert_eq!(is_compressed(&response), compressed, "{accept}");
        }
    }

    #[tokio::test]
    async fn a_small_answer_of_the_leader_is_not_compressed() {
        for (length, compressed) in [("53", false), ("1000000", true)] {
            let body = Body::from_stream(stream::iter([Ok::<_, io::Error>(Bytes::from("{}"))]));
            let mut response = Response::new(body);
            let kind = HeaderValue::from_static("application/json");
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
            response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static(length));
            let response = Compressor::default().compress(&headers("gzip"), response);
            assert_eq!(is_compressed(&response), compressed, "{length}");
        }
    }
}
