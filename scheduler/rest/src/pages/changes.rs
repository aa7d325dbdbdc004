//! `GET /ui/changes?since=INDEX`: says what has changed, as server-sent events with names and without content. A page that
//! shows one of them asks for itself again.
//!
//! Every master serves this from the entries that it applies. Changes within half a second are one event, whose id is a
//! log index. A client that was away gets an event that names everything, if there were changes meanwhile.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::Response;
use base::ids::GroupId;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use master::context::{Leadership, MasterContext};
use state::AppliedEntry;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, sleep_until};
use ui::Topics;

use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::response;

/// Time for which changes are collected before they are sent.
const COLLECT_TIME: Duration = Duration::from_millis(500);
/// Time without changes after which a comment is sent, so that proxies keep the connection open.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// What one client has not been told yet.
struct ChangeStream {
    cluster: Arc<MasterContext>,
    /// The group that the client's token is for.
    group: GroupId,
    applied: broadcast::Receiver<Arc<AppliedEntry>>,
    restored: watch::Receiver<u64>,
    leadership: watch::Receiver<Leadership>,
    /// What has changed before the stream began.
    missed: Topics,
}

/// Opens the stream.
pub(crate) fn stream(api: &ApiContext, request: &ApiRequest) -> Response {
    let last = request.headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let last: Option<u64> =
        last.or_else(|| request.query.get("since")).and_then(|index| index.trim().parse().ok());
    let cluster = api.cluster.unrestricted().clone();
    let changes = ChangeStream {
        applied: cluster.subscribe(),
        restored: cluster.watch_restores(),
        leadership: cluster.watch_leadership(),
        missed: if last == Some(applied_index(&cluster)) { Topics::default() } else { Topics::all() },
        group: api.cluster.token_group(),
        cluster,
    };
    let events = stream::unfold(changes, |mut changes| async move {
        let event = changes.next().await?;
        Some((Ok::<_, Infallible>(event), changes))
    });
    let events = events.take_until(api.stream_end(request));
    let response = response::plain(StatusCode::OK, Body::from_stream(events.boxed()));
    response::with_header(response, header::CONTENT_TYPE, "text/event-stream;charset=utf-8")
}

fn applied_index(cluster: &MasterContext) -> u64 {
    cluster.state().index
}

impl ChangeStream {
    /// Returns the next event, or a comment if nothing has changed for a while; `None` when the master stops.
    async fn next(&mut self) -> Option<Bytes> {
        let mut topics = std::mem::take(&mut self.missed);
        if topics.is_empty() {
            topics = self.wait().await?;
        }
        if topics.is_empty() {
            return Some(Bytes::from_static(b":\n\n"));
        }
        sleep(COLLECT_TIME).await;
        loop {
            match self.applied.try_recv() {
                Ok(entry) => topics.add(&entry.visible_in(&self.group)),
                Err(TryRecvError::Lagged(_)) => topics = Topics::all(),
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        let index = applied_index(&self.cluster);
        Some(format!("id: {index}\ndata: {topics}\n\n").into())
    }

    /// Waits for a change. Returns nothing after [`HEARTBEAT_INTERVAL`].
    async fn wait(&mut self) -> Option<Topics> {
        let mut topics = Topics::default();
        let deadline = Instant::now() + HEARTBEAT_INTERVAL;
        while topics.is_empty() {
            tokio::select! {
                received = self.applied.recv() => match received {
                    Ok(entry) => topics.add(&entry.visible_in(&self.group)),
                    Err(RecvError::Lagged(_)) => topics = Topics::all(),
                    Err(RecvError::Closed) => return None,
                },
                // A snapshot has replaced the state.
                Ok(()) = self.restored.changed() => topics = Topics::all(),
                // The new leader has measured other things.
                Ok(()) = self.leadership.changed() => topics = Topics::all(),
                () = sleep_until(deadline) => break,
            }
        }
        Some(topics)
    }
}
