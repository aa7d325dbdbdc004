//! The accounting of one request, and the body of its response, which carries it to the end.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Uri, Version};
use routes::requests::{REQUEST_ID_HEADER, RequestRecord, is_request_id};

use crate::backend::{Backend, BackendLink};
use crate::front::Visitor;
use crate::headers::{RequestTarget, host_and_port};
use crate::limits::RECORDED_TEXT_BYTES_MAX;
use crate::pages::ResponseContent;
use crate::peer::Occupation;
use crate::request_log::Recorder;
use crate::routing::{Dataplane, RouteSettings};

/// The header with the id of a request.
pub const REQUEST_ID: HeaderName = HeaderName::from_static(REQUEST_ID_HEADER);
const CLIENT_LEFT: &str = "The client left before the response.";
const BROKEN_OFF: &str = "The task broke off its response.";
/// The status that is recorded when the client leaves before the response. nginx introduced it.
const CLIENT_GONE: u16 = 499;

/// One request, from its head to the end of its response.
pub struct HttpExchange {
    pub id: HeaderValue,
    pub occupation: Occupation,
    pub settings: Option<Arc<RouteSettings>>,
    /// The backend that has the request, which this keeps from counting as drained.
    pub backend: Option<Arc<Backend>>,
    /// The connection that carries the response.
    pub link: Option<BackendLink>,
    /// Whether the response refuses an upload and ends with its connection, which the unread upload turns into a reset.
    pub ends_with_reset: bool,
    /// Whether the client uses HTTPS, if only up to a proxy in front.
    pub is_https: bool,
    started: Instant,
    status: Option<u16>,
    /// The time until the switch to another protocol. What follows is no part of the request.
    switched_after: Option<Duration>,
    bytes: usize,
    /// Why the ingress answers by itself, or the response has broken off.
    error: &'static str,
    /// `None` for a request that is not recorded.
    head: Option<Box<RecordedHead>>,
}

/// What the record needs of the request's head.
struct RecordedHead {
    recorder: Arc<Recorder>,
    client: HeaderValue,
    method: Method,
    authority: Option<HeaderValue>,
    uri: Uri,
    version: Version,
}

/// Returns the id that a client or a proxy has given a request, so that it can be followed across services, or else a new one.
fn id_of(headers: &HeaderMap) -> HeaderValue {
    if let Some(given) = headers.get(REQUEST_ID)
        && is_request_id(given.as_bytes())
    {
        return given.clone();
    }
    let id = uuid::Builder::from_random_bytes(fastrand::u128(..).to_ne_bytes()).into_uuid();
    HeaderValue::from_str(id.hyphenated().encode_lower(&mut uuid::Uuid::encode_buffer()))
        .expect("a UUID is ASCII")
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(RECORDED_TEXT_BYTES_MAX)]
}

impl HttpExchange {
    pub fn new(occupation: Occupation, headers: &HeaderMap) -> Self {
        Self {
            id: id_of(headers),
            occupation,
            settings: None,
            backend: None,
            link: None,
            ends_with_reset: false,
            is_https: false,
            started: Instant::now(),
            status: None,
            switched_after: None,
            bytes: 0,
            error: "",
            head: None,
        }
    }

    /// Has the request recorded when it ends.
    pub fn describe(
        &mut self,
        dataplane: &Dataplane,
        head: &Parts,
        target: Option<&RequestTarget>,
        visitor: &Visitor,
    ) {
        self.head = Some(Box::new(RecordedHead {
            recorder: dataplane.recorders[self.occupation.0.worker].clone(),
            client: visitor.ip_header.clone(),
            method: head.method.clone(),
            authority: target.map(|target| target.authority.clone()),
            uri: head.uri.clone(),
            version: head.version,
        }));
    }

    /// Notes for the record why the ingress answers by itself.
    pub fn refused(&mut self, cause: &'static str) {
        self.error = cause.trim_end();
    }

    /// Counts the response as it begins, since a stream may go on for hours.
    pub fn answered(&mut self, dataplane: &Dataplane, status: u16) {
        self.status = Some(status);
        if status == StatusCode::SWITCHING_PROTOCOLS {
            self.switched_after = Some(self.started.elapsed());
        }
        if let Some(backend) = &self.backend {
            backend.answers.count(status);
        }
        match &self.settings {
            Some(settings) => settings.counters.count_response(status, self.started.elapsed()),
            None => dataplane.routing.load().unrouted.count_response(status, self.started.elapsed()),
        }
    }

    fn record(&self, head: &RecordedHead) {
        let task = self.backend.as_ref().map(|backend| backend.task.load());
        let (app, route) =
            self.settings.as_ref().map_or(("", ""), |settings| (&settings.route.app, &settings.name));
        // The query is left out, because it often holds secrets. So are the parameters of the path, where Java keeps a session's id.
        let path = head.uri.path().split(';').next().unwrap_or_default();
        let record = RequestRecord {
            id: self.id.to_str().unwrap_or_default(),
            status: self.status.unwrap_or(CLIENT_GONE),
            micros: self.switched_after.unwrap_or_else(|| self.started.elapsed()).as_micros() as u64,
            bytes: self.bytes as u64,
            error: if self.status.is_some() { self.error } else { CLIENT_LEFT },
            route,
            method: shortened(head.method.as_str()),
            protocol: match head.version {
                Version::HTTP_2 => "HTTP/2.0",
                Version::HTTP_10 => "HTTP/1.0",
                _ => "HTTP/1.1",
            },
            host: shortened(head.authority.as_ref().map_or("", |authority| host_and_port(authority).0)),
            path: shortened(path),
            client: head.client.to_str().unwrap_or_default(),
            backend: self.backend.as_ref().map_or("", |backend| &backend.name),
            task: task.as_ref().map_or("", |task| &task.id),
            version: task.as_ref().map_or("", |task| &task.version),
        };
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        head.recorder.record(now.as_nanos() as u64, app, &record);
    }
}

impl Drop for HttpExchange {
    fn drop(&mut self) {
        if let (Some(backend), Some(link)) = (&self.backend, self.link.take()) {
            backend.release(self.occupation.0.worker, link);
        }
        if let (None, Some(settings)) = (self.status, &self.settings) {
            settings.counters.count_response(CLIENT_GONE, self.started.elapsed());
        }
        if let Some(head) = &self.head {
            self.record(head);
        }
    }
}

/// The body of a response on its way to the client.
pub struct ResponseStream {
    pub content: ResponseContent,
    /// `None` after a switch of protocols, when the tunnel has it.
    pub exchange: Option<HttpExchange>,
}

impl Body for ResponseStream {
    type Data = Bytes;
    type Error = <ResponseContent as Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = ready!(Pin::new(&mut self.content).poll_frame(cx));
        match (&frame, &mut self.exchange) {
            (Some(Ok(frame)), Some(exchange)) => {
                exchange.bytes += frame.data_ref().map_or(0, Bytes::len);
                exchange.occupation.touch();
            }
            (Some(Err(_)), Some(HttpExchange { ends_with_reset: true, .. })) => return Poll::Ready(None),
            (
                Some(Err(_)),
                Some(HttpExchange { settings: Some(settings), status: Some(..500), error, .. }),
            ) => {
                settings.counters.errors.add(1);
                *error = BROKEN_OFF;
            }
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
