//! Compresses responses with gzip as they stream.

use std::io::Write;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt, Either};
use hyper::body::{Body, Frame, Incoming};
use hyper::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG,
    HeaderMap, HeaderValue, TRAILER, VARY,
};
use hyper::{Response, StatusCode};

use crate::headers::{has_token, tokens};
use crate::pages::{BodyError, ResponseContent};

/// A shorter body fits a packet anyway.
const BODY_BYTES_MIN: u64 = 1024;
/// It runs on the workers, and higher levels take much longer for little.
const LEVEL: Compression = Compression::new(2);

pub fn is_accepted(headers: &HeaderMap) -> bool {
    tokens(headers, &ACCEPT_ENCODING, ',').any(|token| {
        let (coding, weight) = token.split_once(';').unwrap_or((token, ""));
        let is_refused = weight.split_once('=').is_some_and(|(_, weight)| weight.parse() == Ok(0.0));
        coding.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

fn is_compressible(headers: &HeaderMap) -> bool {
    let media = tokens(headers, &CONTENT_TYPE, ';').next().unwrap_or_default().to_ascii_lowercase();
    let is_text = media.starts_with("text/")
        || ["json", "xml", "javascript", "wasm"].iter().any(|end| media.ends_with(end));
    is_text
        && media != "text/event-stream"
        && !media.starts_with("application/grpc")
        && !headers.contains_key(CONTENT_ENCODING)
        && !headers.contains_key(TRAILER)
        && !has_token(headers, &CACHE_CONTROL, "no-transform")
}

pub fn apply(mut response: Response<Incoming>, is_accepted: bool) -> Response<ResponseContent> {
    let is_short = response.body().size_hint().upper().is_some_and(|bytes| bytes < BODY_BYTES_MIN);
    let is_wanted = is_accepted
        && !is_short
        && !response.body().is_end_stream()
        && response.status() != StatusCode::PARTIAL_CONTENT;
    let headers = response.headers_mut();
    if !has_token(headers, &VARY, "accept-encoding") {
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    if !is_wanted || !is_compressible(headers) {
        return response.map(Either::Left);
    }
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    if let Some(tag) = headers.get_mut(ETAG).filter(|tag| tag.as_bytes().starts_with(b"\"")) {
        *tag = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat()).expect("both parts are valid");
    }
    let encoder = Some(GzEncoder::new(Vec::new(), LEVEL));
    response.map(|body| Either::Right(Gzipped { body, encoder, is_flushed: true }.boxed_unsync()))
}

struct Gzipped {
    body: Incoming,
    /// `None` after the end.
    encoder: Option<GzEncoder<Vec<u8>>>,
    is_flushed: bool,
}

impl Body for Gzipped {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        while let Some(encoder) = &mut this.encoder {
            let polled = Pin::new(&mut this.body).poll_frame(cx)?;
            match &polled {
                Poll::Ready(Some(frame)) => encoder.write_all(frame.data_ref().map_or(&[], |data| data))?,
                Poll::Ready(None) => encoder.try_finish()?,
                Poll::Pending if this.is_flushed => return Poll::Pending,
                // The client gets what there is while the backend pauses.
                Poll::Pending => encoder.flush()?,
            }
            this.is_flushed = polled.is_pending();
            let output = take(encoder.get_mut());
            if matches!(polled, Poll::Ready(None)) {
                this.encoder = None;
            }
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(None)
    }
}
