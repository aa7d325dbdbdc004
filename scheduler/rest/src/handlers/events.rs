//! `GET /v2/events`: server-sent events in Marathon's format (marathon.md section 1.9).
//!
//! One task per stream reads the [event buffer](crate::context::event_buffer) and sends as fast as the client reads. It never waits for
//! further events, but sends those of several small log entries together if they are there already. If the next event of a slow
//! client has been dropped from the buffer, its connection is closed, so that the client notices the gap. Streams also end when
//! this master stops leading; the client then reconnects and is redirected to the new leader.
//!
//! With `?ids=true` the first frame, and the last frame of each log entry, have the log index as their `id:`.
//! A client that sends it as `Last-Event-ID`, to any master, continues after that entry, and its first frame has no
//! id. If entries in between have been dropped, it gets a `gantry_events_missed` first; other clients never get that type.
//!
//! A stream gets the events about what its token may see. Each part of them is made when the client has taken the one before
//! it, since an event can have the definitions of thousands of apps, and a client need not read. What takes time is done once
//! for all clients that see the same: see [`EventBuffer::convert`](crate::context::event_buffer::EventBuffer::convert).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::iter::once;
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use base::ids::GroupId;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use master::context::Leadership;
use system::clock::now;
use tokio::sync::{mpsc, watch};
use views::request::embed::FieldSet;

use crate::context::ApiContext;
use crate::context::event_buffer::{BATCH_EVENTS, Entry, Item, Start};
use crate::json::event::{EventFormat, EventPiece, SseEvent};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;
use crate::transport::server::ClientConnection;

/// Maximum size of the parts in which the events of log entries are sent; a longer event has parts of its own. Each part
/// costs a turn of the stream, one of its connection and one of the client. If each event did, the stream of a busy master
/// would fall behind.
pub(crate) const PART_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of the parts of a long event. For a client that does not read, the connection holds two or three of them, and
/// the stream two more.
const LONG_PART_BYTES_MAX: usize = 32 * 1024;
/// Time without events after which an empty line is sent: nixy closes a stream after 15 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The query parameters and the `Last-Event-ID` of a stream.
#[derive(Clone, Debug)]
struct StreamOptions {
    /// Event types to send; all if empty. A client may name thousands, and each event is looked up.
    kinds: BTreeSet<String>,
    format: EventFormat,
    ids: bool,
    /// Log index of the last entry that the client has.
    last: Option<u64>,
    /// The group that the client's token is for.
    group: GroupId,
}

impl StreamOptions {
    fn of(api: &ApiContext, request: &ApiRequest) -> Self {
        let last = request.headers.get("last-event-id").and_then(|id| id.to_str().ok()?.trim().parse().ok());
        Self {
            kinds: request.query.get_all("event_type").map(str::to_owned).collect(),
            format: EventFormat {
                light: request.query.get("plan-format") == Some("light"),
                fields: FieldSet::of(&request.query),
            },
            ids: last.is_some() || request.query.flag("ids", false),
            last,
            group: api.cluster.token_group(),
        }
    }

    fn matches(&self, event: &SseEvent) -> bool {
        self.kinds.is_empty() || self.kinds.contains(event.event_type)
    }
}

/// Opens an event stream. `Accept` must be exactly `text/event-stream`, as in Marathon, whose server (Jetty)
/// compares the text.
pub(crate) fn stream(api: &Arc<ApiContext>, request: &ApiRequest) -> ApiResult {
    if request.headers.get(header::ACCEPT).is_none_or(|accept| accept != "text/event-stream") {
        return Err(ApiError::not_event_stream());
    }
    let (frames, queue) = mpsc::channel(1);
    let events = EventStream::open(api, request.client.clone(), StreamOptions::of(api, request), frames);
    let running = events.run(Arc::clone(api), api.stream_end(request));
    let follower = request.may_direct_traffic().then(|| api.cluster.unrestricted().count_event_follower());
    system::tasks::spawn(async move {
        running.await;
        drop(follower);
    });
    // A stream can end within a long event. Its connection is cut then, so that no client takes the beginning for the whole.
    let body = stream::try_unfold((queue, true), |(mut queue, is_whole)| async move {
        match queue.recv().await {
            Some(frame) => {
                let is_whole = frame.ends_with(b"\r\n");
                Ok(Some((frame, (queue, is_whole))))
            }
            None if is_whole => Ok(None),
            None => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the stream has ended within an event")),
        }
    });
    let response = response::plain(StatusCode::OK, Body::from_stream(body.boxed()));
    let response = response::with_header(response, header::CONTENT_TYPE, "text/event-stream;charset=utf-8");
    Ok(response::with_header(response, header::CONNECTION, "close"))
}

/// Sends events to one client.
struct EventStream {
    options: StreamOptions,
    peer: ClientConnection,
    frames: mpsc::Sender<Bytes>,
    /// Position of the next item in the event buffer.
    position: u64,
    /// Events of the API before this position are not sent.
    api_from: u64,
    /// The range of positions in the event buffer.
    kept: watch::Receiver<Range<u64>>,
    /// Log index up to which the client has all entries.
    last_sent: u64,
    /// Frames to send first.
    greeting: Vec<Bytes>,
    leadership: watch::Receiver<Leadership>,
}

/// The client has disconnected, or was disconnected because it is too slow.
struct StreamEnded;

impl EventStream {
    /// Takes a position in the event buffer, so that no event after this call is missed, and sends an
    /// `event_stream_attached` to all streams.
    fn open(
        api: &ApiContext,
        client: ClientConnection,
        options: StreamOptions,
        frames: mpsc::Sender<Bytes>,
    ) -> Self {
        let attached = SseEvent::stream(true, &client.address.ip().to_string(), now());
        api.events.announce(None, || attached.clone());
        let index = api.cluster.state().index;
        let Start { position, api_from, forgotten, kept } = api.events.start(options.last, index);
        // An index of a longer log says nothing about the entries of this one.
        let last_sent = options.last.filter(|_| forgotten.is_none()).unwrap_or(0);
        let mut greeting = greeting(&options, &attached, index);
        greeting
            .extend(forgotten.map(|(after, up_to)| SseEvent::missed(after, up_to, now()).frame().clone()));
        let leadership = api.leader_watch.watch_leadership();
        Self { options, peer: client, frames, position, api_from, kept, last_sent, greeting, leadership }
    }

    async fn run(mut self, api: Arc<ApiContext>, stream_end: impl Future<Output = ()>) {
        let mut leadership = self.leadership.clone();
        let end = async {
            tokio::select! {
                () = stream_end => {}
                _ = leadership.wait_for(|now| !now.leading) => {}
            }
        };
        tokio::select! {
            biased;
            () = end => {}
            Err(StreamEnded) = self.send_events(&api) => {}
        }
        let detached = SseEvent::stream(false, &self.peer.address.ip().to_string(), now());
        api.events.announce(None, || detached);
    }

    async fn send_events(&mut self, api: &ApiContext) -> Result<Infallible, StreamEnded> {
        for frame in take(&mut self.greeting) {
            self.push(frame).await?;
        }
        let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
        heartbeat.reset();
        // What is not sent yet, and the number of events that were read for it. They are at most one batch, unless an entry has
        // more, so that other tasks run in between.
        let (mut part, mut events) = (Vec::new(), 0);
        loop {
            let position = self.position;
            if let Some(item) = api.events.get(position) {
                self.add_item(api, &mut part, &item).await?;
                events += item.events();
                let following = api.events.get(position + 1);
                if following.is_none_or(|following| events + following.events() > BATCH_EVENTS) {
                    self.push(take(&mut part).into()).await?;
                    events = 0;
                    tokio::task::yield_now().await;
                }
                self.position += 1;
                continue;
            }
            tokio::select! {
                biased;
                () = self.frames.closed() => return Err(StreamEnded),
                is_kept = next(&mut self.kept, position) => if !is_kept {
                    return Err(self.disconnect());
                },
                _ = heartbeat.tick() => self.push(Bytes::from_static(b"\r\n")).await?,
            }
        }
    }

    /// Adds the events of an item to a part, as [`Self::add`] does.
    async fn add_item(
        &mut self,
        api: &ApiContext,
        part: &mut Vec<u8>,
        item: &Item,
    ) -> Result<(), StreamEnded> {
        match item {
            Item::Api(event) if self.position >= self.api_from => {
                let visible = event.visible_in(&self.options.group);
                if let Some(event) = visible.filter(|event| self.options.matches(event)) {
                    self.add(api, part, event).await?;
                }
                Ok(())
            }
            Item::Entry(entry) if entry.applied.index > self.last_sent => {
                self.add_entry(api, part, entry).await
            }
            _ => Ok(()),
        }
    }

    /// Adds the events of a log entry to a part, as [`Self::add`] does. Only the last one has the id: a client that has it
    /// has the whole entry.
    async fn add_entry(
        &mut self,
        api: &ApiContext,
        part: &mut Vec<u8>,
        entry: &Entry,
    ) -> Result<(), StreamEnded> {
        let mut last: Option<SseEvent> = None;
        for batch in 0..entry.batches() {
            if batch > 0 {
                // Lets other tasks run between two batches.
                tokio::task::yield_now().await;
            }
            let (options, cluster) = (&self.options, api.cluster.unrestricted());
            let events =
                api.events.convert(self.position, entry, batch, &options.group, options.format, cluster);
            let events = events.await;
            let matching: Vec<&SseEvent> =
                events.iter().filter(|event| self.options.matches(event)).collect();
            let Some((&end, others)) = matching.split_last() else { continue };
            for event in last.iter().chain(others.iter().copied()) {
                self.add(api, part, event).await?;
            }
            last = Some(end.clone());
        }
        let Some(last) = last else { return Ok(()) };
        if self.options.ids {
            part.extend_from_slice(&id(entry.applied.index));
        }
        self.add(api, part, &last).await
    }

    /// Adds an event to a part, which is sent first if both together are too large. Of a long event only the end is added: the
    /// rest is sent.
    async fn add(
        &mut self,
        api: &ApiContext,
        part: &mut Vec<u8>,
        event: &SseEvent,
    ) -> Result<(), StreamEnded> {
        if event.rest().is_empty() && part.len() + event.frame().len() <= PART_BYTES_MAX {
            part.extend_from_slice(event.frame());
            return Ok(());
        }
        let (start, mut text) = (EventPiece::Text(event.frame().clone()), Vec::new());
        for piece in once(&start).chain(event.rest()) {
            let mut written = 0;
            loop {
                let json = match piece {
                    EventPiece::Text(text) => text.clone(),
                    EventPiece::Definition(app) => api.events.definition(app, self.options.format.fields),
                };
                let end = json.len().min(written + LONG_PART_BYTES_MAX - text.len());
                text.extend_from_slice(&json[written..end]);
                if end == json.len() {
                    break;
                }
                written = end;
                // Streams that wait for their clients do not keep it.
                drop(json);
                self.push(take(part).into()).await?;
                self.push(take(&mut text).into()).await?;
            }
        }
        if part.len() + text.len() > PART_BYTES_MAX {
            self.push(take(part).into()).await?;
        }
        part.append(&mut text);
        Ok(())
    }

    /// Waits until the client reads the frame, or until the event is dropped from the buffer. An empty frame is not sent.
    async fn push(&mut self, frame: Bytes) -> Result<(), StreamEnded> {
        if frame.is_empty() {
            return Ok(());
        }
        let position = self.position;
        tokio::select! {
            biased;
            sent = self.frames.send(frame) => return sent.map_err(|_| StreamEnded),
            () = dropped(&mut self.kept, position) => {}
        }
        Err(self.disconnect())
    }

    /// Closes the connection of a slow client. Ending the body is not enough, because the connection may be
    /// blocked in a write.
    fn disconnect(&self) -> StreamEnded {
        tracing::warn!(client = %self.peer.address, "event stream closed: the client is too far behind");
        self.peer.activity.close();
        StreamEnded
    }
}

/// Waits for the item at a position that is not in the buffer yet. Returns `false` if it was dropped
/// meanwhile.
async fn next(kept: &mut watch::Receiver<Range<u64>>, position: u64) -> bool {
    kept.wait_for(|kept| kept.end > position).await.is_ok_and(|kept| kept.start <= position)
}

/// Waits until the item at a position is dropped.
async fn dropped(kept: &mut watch::Receiver<Range<u64>>, position: u64) {
    let _ = kept.wait_for(|kept| kept.start > position).await;
}

/// Returns the first frames. They contain an id, so that the client can resume even if the master fails
/// before the next event, and even if the client did not ask for this event type. A client that resumes has
/// an id already, and gets the missed events after this.
fn greeting(options: &StreamOptions, attached: &SseEvent, index: u64) -> Vec<Bytes> {
    let id = (options.ids && options.last.is_none()).then(|| id(index));
    let event = match id {
        _ if options.matches(attached) => Some(attached.frame().clone()),
        Some(_) => Some(Bytes::from_static(b"\r\n")),
        None => None,
    };
    id.into_iter().chain(event).collect()
}

/// Returns the line with the id of the next event.
fn id(index: u64) -> Bytes {
    format!("id: {index}\r\n").into()
}
