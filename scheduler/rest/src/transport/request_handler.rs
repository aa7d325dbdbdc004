//! Answers the requests of an HTTP server with one function. A router of axum would do the same, but look for the path in a
//! table first, and copy and box each request and response several times.

use std::any::Any;
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::extract::Request;
use axum::response::Response;
use futures_util::{FutureExt, TryFutureExt};
use tower::Service;

use crate::responses::error::ApiError;

/// A response that is being made.
type Answering = Pin<Box<dyn Future<Output = Result<Response, Infallible>> + Send>>;

/// The function that answers all requests. Clones share it.
#[derive(Clone)]
pub struct RequestHandler(Arc<dyn Fn(Request) -> Answering + Send + Sync>);

impl RequestHandler {
    /// Creates a handler that answers with `answer`, and with status 500 if that panics, so that other requests are not
    /// affected.
    pub(crate) fn new<F>(answer: impl Fn(Request) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Response> + Send + 'static,
    {
        Self(Arc::new(move |request: Request| -> Answering {
            let answered = AssertUnwindSafe(answer(request)).catch_unwind();
            let answered = answered.unwrap_or_else(|reason| after_panic(&*reason));
            Box::pin(answered.map(Ok::<_, Infallible>))
        }))
    }

    /// Answers a request.
    pub(crate) fn answer(&self, request: Request) -> Answering {
        (self.0)(request)
    }
}

impl Service<Request> for RequestHandler {
    type Response = Response;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Answering {
        self.answer(request)
    }
}

/// Logs the panic. The response does not contain its message.
fn after_panic(reason: &(dyn Any + Send)) -> Response {
    let reason = reason.downcast_ref::<&str>().copied();
    tracing::error!(reason = reason.unwrap_or("unknown"), "request handler panicked");
    ApiError::internal().into_response()
}
