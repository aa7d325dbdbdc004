//! The accounting of one request, and the body of its response, which carries it to the end.

use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::task::{Context, Poll, ready};
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use hyper::http::request::Parts;
use hyper::{Method, Uri, Version};
use serde_json::json;

use crate::backend::{Backend, BackendLink};
use crate::headers::RequestTarget;
use crate::pages::ResponseContent;
use crate::peer::Occupation;
use crate::routing::{Dataplane, RouteSettings};

/// The status that is recorded when the client leaves before the response. nginx introduced it.
const CLIENT_GONE: u16 = 499;

/// One request, from its head to the end of its response.
pub struct HttpExchange {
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
    bytes: usize,
    logged: Option<Box<LoggedRequest>>,
}

struct LoggedRequest {
    log: SyncSender<String>,
    client: IpAddr,
    cause: Option<&'static str>,
    method: Method,
    host: String,
    uri: Uri,
    version: Version,
}

impl HttpExchange {
    pub fn new(occupation: Occupation) -> Self {
        let started = Instant::now();
        Self {
            occupation,
            settings: None,
            backend: None,
            link: None,
            ends_with_reset: false,
            is_https: false,
            started,
            status: None,
            bytes: 0,
            logged: None,
        }
    }

    /// Keeps what the access log needs of the request, if there is such a log.
    pub fn describe(
        &mut self,
        dataplane: &Dataplane,
        head: &Parts,
        target: Option<&RequestTarget>,
        client: IpAddr,
    ) {
        self.logged = dataplane.access_log.clone().map(|log| {
            let host = target.map_or("", |target| target.host_and_port().0).to_owned();
            let (method, uri) = (head.method.clone(), head.uri.clone());
            Box::new(LoggedRequest { log, client, cause: None, method, host, uri, version: head.version })
        });
    }

    /// Notes for the access log why the ingress answers by itself.
    pub fn refused(&mut self, cause: &'static str) {
        self.logged.iter_mut().for_each(|request| request.cause = Some(cause.trim_end()));
    }

    /// Counts the response as it begins, since a stream may go on for hours.
    pub fn answered(&mut self, dataplane: &Dataplane, status: u16) {
        self.status = Some(status);
        if let Some(backend) = &self.backend {
            backend.answers.count(status);
        }
        match &self.settings {
            Some(settings) => settings.counters.count_response(status, self.started.elapsed()),
            None => dataplane.routing.load().unrouted.count_response(status, self.started.elapsed()),
        }
    }

    fn log(&self, request: &LoggedRequest, backend: Option<SocketAddr>) {
        // The query is left out, because it often holds secrets.
        let line = json!({
            "time": SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as f64 / 1e3,
            "client": request.client,
            "method": request.method.as_str(),
            "host": request.host,
            "path": request.uri.path(),
            "protocol": format!("{:?}", request.version),
            "status": self.status.unwrap_or(CLIENT_GONE),
            "bytes": self.bytes,
            "seconds": self.started.elapsed().as_micros() as f64 / 1e6,
            "app": self.settings.as_ref().map(|settings| &settings.route.app),
            "backend": backend,
            "error": request.cause,
        });
        let _ = request.log.try_send(format!("{line}\n"));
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
        if let Some(request) = &self.logged {
            self.log(request, self.backend.as_ref().map(|backend| backend.address));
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
            (Some(Err(_)), Some(HttpExchange { settings: Some(settings), status: Some(..500), .. })) => {
                settings.counters.errors.add(1);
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
