//! The answer to a request with `wait`: it comes when something is over, or when that time is.
//!
//! Until then the body has only empty lines, which keep the connection open and which JSON allows. With `follow` each change is a line
//! of its own. If this master stops leading, the answer ends early, with things as they are. If it dies, the master that has
//! passed the request on ends the answer.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::{StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::context::ApiContext;
use crate::limits::OUTCOME_WAIT_SECONDS_MAX;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// What a request waits for.
pub(super) trait Awaited: Send + Sync + 'static {
    /// One state of it.
    type Look: Send;

    /// Gives each change to `lines` until the last one, which it returns. `None` if there is none, as when the client has gone.
    fn until_final(&self, lines: &mut Lines) -> impl Future<Output = Option<Self::Look>> + Send;

    /// Returns the last line of the answer: for that state, or for the present one.
    fn last_line(&self, last: Option<Self::Look>) -> impl Future<Output = Bytes> + Send;
}

/// The lines before the last one.
pub(super) struct Lines {
    queue: mpsc::Sender<Bytes>,
    follows: bool,
    sent: Bytes,
    sent_at: Instant,
}

impl Lines {
    /// Returns the line for a state that is not final; an empty one if the client only wants the last.
    pub(super) fn line_for(&self, value: &impl Serialize) -> Bytes {
        if self.follows { line_of(value) } else { Bytes::new() }
    }

    /// Sends a line if it is new, and otherwise an empty one if that is due. Returns whether it was new, or `None` if the client has gone.
    pub(super) async fn offer(&mut self, line: Bytes) -> Option<bool> {
        let is_new = line != self.sent;
        if is_new {
            self.sent = line.clone();
        }
        if is_new || Instant::now() >= self.heartbeat_at() {
            self.queue.send(if is_new { line } else { Bytes::from_static(b"\n") }).await.ok()?;
            self.sent_at = Instant::now();
        }
        Some(is_new)
    }

    /// Returns when a line has to be offered at the latest.
    pub(super) fn heartbeat_at(&self) -> Instant {
        self.sent_at + HEARTBEAT_INTERVAL
    }
}

pub(super) fn line_of(value: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_vec(value).unwrap_or_default();
    line.push(b'\n');
    line.into()
}

pub(super) fn number(request: &ApiRequest, name: &str, max: u32) -> ApiResult<Option<u32>> {
    let Some(text) = request.query.get(name) else { return Ok(None) };
    match text.parse() {
        Ok(number) if number <= max => Ok(Some(number)),
        _ => Err(ApiError::unprocessable(format!("{name} must be a whole number up to {max}"))),
    }
}

/// Returns for how long a request wants to wait.
pub(super) fn wait_of(request: &ApiRequest) -> ApiResult<Duration> {
    Ok(Duration::from_secs(number(request, "wait", OUTCOME_WAIT_SECONDS_MAX)?.unwrap_or(0).into()))
}

/// Returns a response whose body follows.
pub(super) fn respond(
    api: &ApiContext,
    request: &ApiRequest,
    wait: Duration,
    awaited: impl Awaited,
) -> Response {
    let follows = request.query.flag("follow", false);
    let (sender, queue) = mpsc::channel(1);
    let mut lines = Lines { queue: sender.clone(), follows, sent: Bytes::new(), sent_at: Instant::now() };
    let mut leadership = api.leader_watch.watch_leadership();
    let end = api.stream_end(request);

    system::tasks::spawn(async move {
        let last = tokio::select! {
            last = awaited.until_final(&mut lines) => last,
            () = sleep(wait) => None,
            _ = leadership.wait_for(|now| !now.leading) => None,
            () = sender.closed() => return,
            () = end => return,
        };
        let _client_has_gone = sender.send(awaited.last_line(last).await).await;
    });

    let body =
        stream::unfold(queue, async |mut queue| Some((Ok::<_, Infallible>(queue.recv().await?), queue)));
    let response = response::plain(StatusCode::OK, Body::from_stream(body));
    let kind = if follows { "application/x-ndjson" } else { "application/json" };
    response::with_header(response, header::CONTENT_TYPE, kind)
}

/// Passes on the leader's answer line by line. If it breaks off before any JSON, it ends with `unfinished`.
pub(crate) fn relay(response: Response, unfinished: Bytes) -> Response {
    response.map(|body| {
        let relay = Relay { parts: body.into_data_stream(), line: Vec::new(), unfinished: Some(unfinished) };
        Body::from_stream(stream::unfold(Some(relay), async |relay| {
            let mut relay = relay?;
            match relay.next_lines().await {
                Some(lines) => Some((Ok::<_, Infallible>(lines), Some(relay))),
                None => Some((Ok(relay.unfinished?), None)),
            }
        }))
    })
}

struct Relay {
    parts: BodyDataStream,
    /// The beginning of the next line.
    line: Vec<u8>,
    /// `None` once the client has some JSON.
    unfinished: Option<Bytes>,
}

impl Relay {
    async fn next_lines(&mut self) -> Option<Bytes> {
        loop {
            self.line.extend(self.parts.next().await?.ok()?);
            let Some(end) = self.line.iter().rposition(|byte| *byte == b'\n') else { continue };
            let lines = Bytes::from_iter(self.line.drain(..=end));
            if !lines.trim_ascii().is_empty() {
                self.unfinished = None;
            }
            return Some(lines);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_relayed_answer_that_breaks_off_is_whole_json() {
        for (parts, expected) in [
            (&["\n", "{\"phase\":\"succ"][..], "\nrunning\n"),
            (&["{\"a\"", ":1}\n{\"b"], "{\"a\":1}\n"),
            (&[], "running\n"),
        ] {
            let parts =
                parts.iter().map(|part| Ok(Bytes::from(*part))).chain([Err(std::io::Error::other("cut"))]);
            let broken = Response::new(Body::from_stream(stream::iter(Vec::from_iter(parts))));
            let relayed = axum::body::to_bytes(relay(broken, "running\n".into()).into_body(), 1024).await;
            assert_eq!(relayed.unwrap(), expected);
        }
    }
}
