//! Admits a request: counts it against the limits of its client, and lets it wait for its turn, as its [`Cost`] says.

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::admission::client_limits::ClientPermit;
use crate::admission::fair_queue::{QueueClient, start_deadline};
use crate::context::ApiContext;
use crate::requests::cost::Cost;
use crate::requests::request::{self, ApiRequest, SMALL_BYTES_MAX};
use crate::responses::error::{ApiError, ApiResult};

/// A document up to this size takes little memory also when it is decoded, so each connection may have one.
const SHORT_BYTES_MAX: usize = 1024;

/// What a request holds of the limits of this master, from its head to the end of its response.
pub(super) struct Admission<'a> {
    api: &'a ApiContext,
    request: &'a ApiRequest,
    client: QueueClient,
    stream: Option<ClientPermit>,
    _body: Option<ClientPermit>,
}

impl<'a> Admission<'a> {
    /// Admits the head of a request. A stream counts from now on, also if the leader sends it.
    pub fn begin(api: &'a ApiContext, request: &'a ApiRequest) -> ApiResult<Self> {
        let state = api.cluster.unrestricted().state();
        let stream = api.client_limits.admit_stream(request, &state)?;
        Ok(Self { api, request, client: QueueClient::of(request, &state), stream, _body: None })
    }

    /// Reads the body, unless that was done before. A large one counts until the response is made.
    pub(crate) async fn read_body(&mut self, unread: &mut Option<Body>) -> ApiResult<Option<Bytes>> {
        if unread.is_none() {
            return Ok(None);
        }
        self._body =
            self.api.client_limits.admit_body(self.request, &self.api.cluster.unrestricted().state())?;
        request::read_body(&self.request.headers, unread.take().unwrap_or_default()).await.map(Some)
    }

    /// Runs a handler, through the fair queue if that takes long. A document first waits until few others are decoded. It counts
    /// until the response is made, since it is in memory also while its change waits for the replicated log.
    pub async fn run(&self, body: &Bytes, handler: BoxFuture<'_, ApiResult>) -> ApiResult {
        let Self { api, request, client, .. } = self;
        let takes_long = match request.cost {
            Cost::Constant | Cost::Transfer => return handler.await,
            Cost::Search if request.query.get("q").is_none() => return handler.await,
            Cost::Search | Cost::Long | Cost::Plan => true,
            // Each part of a long query, such as a selector of labels, may be compared with each app.
            _ if request.is_read() => request.target.len() > SHORT_BYTES_MAX,
            _ => request.changes_nothing() || request::is_large(body),
        };
        let deadline = start_deadline();
        let response = api.fair_queue.run_future(client, Some(deadline), takes_long, handler);
        let response = if body.len() <= SHORT_BYTES_MAX || request.cost == Cost::Waiting {
            response.await
        } else {
            let documents =
                if body.len() <= SMALL_BYTES_MAX { &api.small_documents } else { &api.large_documents };
            let slot = documents.acquire_by(client, deadline).await.ok_or_else(ApiError::no_slot)?;
            slot.wait_for(response).await
        };
        response.ok_or_else(ApiError::no_slot)?
    }

    /// Admits the response. A stream or a large response counts until it is sent.
    pub fn finish(self, mut response: Response) -> ApiResult {
        let Self { api, request, client, stream, .. } = self;
        // A list is made while it is sent.
        if stream.is_none() && response.body().size_hint().exact().is_none() {
            response = response.map(|body| api.fair_queue.body(client, body));
        }
        api.client_limits.admit_response(request, &api.cluster.unrestricted().state(), response, stream)
    }
}
