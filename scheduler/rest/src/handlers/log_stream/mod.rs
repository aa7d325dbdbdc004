//! `GET /v1/log-stream`: the logs of a task, an app, a group or a run, in the frames of [`spec::streams::log_stream`]. What was written
//! before the request is merged by time, and new lines are sent as they come. `/ui/log-stream` is the same with the defaults of a page.
//!
//! `selection` picks tasks from the state, `forgotten` asks agents for those that it no longer has, `output` reads one log across
//! its agent's interruptions, and `merge` orders the lines.

mod forgotten;
mod merge;
mod output;
mod query;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use base::ids::{InstanceId, TaskId};
use futures_util::{StreamExt, stream};
use spec::streams::log_frame::LogFrame;
use spec::streams::log_stream::StreamFrame;
use system::connection_limits::UnreadBytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use views::lookup::container_id;

use self::output::Output;
use self::query::LogQuery;
use self::selection::{Selection, Source};
use super::logs;
use crate::admission::client_limits::LogCounter;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::ApiResult;
use crate::responses::response;

/// Interval at which new tasks are looked for, and pause before a log that broke off is opened again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long an output may keep the others waiting. Docker 23.0.0 never ends an empty one.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Frames of all logs together that wait for the client. Each log has further parts, which count as unread bytes.
const FRAMES_MAX: usize = 2;

pub(crate) async fn stream(api: &Arc<ApiContext>, request: &ApiRequest) -> ApiResult {
    respond(api, request, LogQuery::of(api, &request.query)?).await
}

pub(crate) async fn for_page(api: &Arc<ApiContext>, request: &ApiRequest) -> ApiResult {
    respond(api, request, LogQuery::of(api, &request.query)?.for_page()).await
}

async fn respond(api: &Arc<ApiContext>, request: &ApiRequest, query: LogQuery) -> ApiResult {
    let state = api.cluster.state();
    let (frames, queue) = mpsc::channel(FRAMES_MAX);
    let response = Arc::new(LogResponse {
        api: Arc::clone(api),
        counter: api.client_limits.log_counter(request, &state),
        unread: api.client_limits.unread_bytes(request, &state),
        merged: CancellationToken::new(),
        frames,
        query,
    });
    let mut first =
        Selection::first(&state, &api.events.latest(usize::MAX), &response.query, system::clock::now())?;
    forgotten::complete(&response, request, &state, &mut first).await?;
    // Another version of a pod, or another app of a group, may have other containers.
    let containers =
        first.sources.iter().map(|it| logs::container_of(&state, &it.task, it.container.as_deref()));
    containers.reduce(Result::or).transpose()?;
    let mut leadership = api.leader_watch.watch_leadership();
    let sending = AbortOnDropHandle::new(system::tasks::spawn(async move {
        tokio::select! {
            _ = leadership.wait_for(|now| !now.leading) => {}
            () = response.send_all(first) => {}
        }
    }));
    let frames = stream::unfold((queue, sending), |(mut queue, sending)| async move {
        Some((Ok::<_, Infallible>(queue.recv().await?), (queue, sending)))
    });
    let body = Body::from_stream(frames.take_until(api.stream_end(request)).boxed());
    Ok(response::with_header(
        response::plain(StatusCode::OK, body),
        header::CONTENT_TYPE,
        "application/octet-stream",
    ))
}

/// What the outputs of one response share.
struct LogResponse {
    api: Arc<ApiContext>,
    query: LogQuery,
    counter: LogCounter,
    unread: UnreadBytes,
    frames: mpsc::Sender<Vec<u8>>,
    /// Cancelled when the lines from before the request are sent.
    merged: CancellationToken,
}

/// The logs that are being sent, by their numbers.
#[derive(Default)]
struct OpenLogs {
    reading: JoinSet<u16>,
    instances: BTreeMap<u16, InstanceId>,
    begun: BTreeSet<TaskId>,
}

impl LogResponse {
    /// If the client has left, the response's tasks are aborted.
    async fn send(&self, number: u16, frame: StreamFrame) {
        if number > 0 || !self.query.is_page {
            let _ = self.frames.send(frame.encode(number)).await;
        }
    }

    /// Sends the logs until all have ended and no new ones can follow.
    async fn send_all(self: &Arc<Self>, first: Selection) {
        let Selection { mut sources, notes, passed_over, .. } = first;
        for note in notes {
            self.send(0, StreamFrame::Note(note)).await;
        }
        let (query, mut open) = (&self.query, OpenLogs { begun: passed_over, ..OpenLogs::default() });
        let mut waiting = sources.split_off(query.tasks_max.min(sources.len()));
        // A single output needs no merge, unless the client has to learn when a search is over.
        let merges = !query.follows
            || query.find.is_some()
            || sources.len() * query.files.len() > 1 && query.tail != Some(0);
        let mut histories = Vec::new();
        for source in &sources {
            histories.extend(self.begin(&mut open, source, merges).await);
        }
        merge::run(histories, &self.frames).await;
        self.send(0, StreamFrame::CaughtUp).await;
        self.merged.cancel();

        waiting.retain(|_| query.follows);
        open.begun.extend(waiting.iter().map(|source| source.task.clone()));
        let (mut is_over, mut ticks) = (!query.follows, interval(RETRY_PAUSE));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !(is_over && waiting.is_empty() && open.reading.is_empty()) {
            tokio::select! {
                Some(ended) = open.reading.join_next() => {
                    let Ok(number) = ended else { return };
                    open.instances.remove(&number);
                }
                _ = ticks.tick(), if !is_over => {
                    // Not the state as the client sees it, which would be computed each time.
                    let next = Selection::next(&self.api.cluster.unrestricted().state(), query, &open.begun);
                    open.begun.extend(next.sources.iter().map(|source| source.task.clone()));
                    waiting.extend(next.sources);
                    is_over = next.is_over;
                    for note in next.notes {
                        self.send(0, StreamFrame::Note(note)).await;
                    }
                }
            }
            // The attempts of an instance are sent one after the other, so that the last line is of the last one.
            while open.reading.len() < query.tasks_max * query.files.len()
                && let Some(next) = waiting
                    .iter()
                    .position(|it| open.instances.values().all(|open| *open != it.task.instance))
            {
                self.begin(&mut open, &waiting.remove(next), false).await;
            }
        }
        self.send(0, StreamFrame::Log(LogFrame::End)).await;
    }

    /// Announces the outputs of a task, and starts to read them. Returns those that have to be merged.
    async fn begin(
        self: &Arc<Self>,
        open: &mut OpenLogs,
        source: &Source,
        merges: bool,
    ) -> Vec<merge::History> {
        open.begun.insert(source.task.clone());
        let container =
            container_id(&self.api.cluster.unrestricted().state(), &source.task, source.container.as_deref());
        let (Ok(container), mut histories) = (container, Vec::new()) else { return Vec::new() };
        for file in &self.query.files {
            let number =
                (1..).find(|number| !open.instances.contains_key(number)).expect("few logs are open");
            let (announced, request, cursor) = self.query.output(source, &container, *file);
            self.send(number, StreamFrame::Output(announced.into())).await;
            let (history, frames) = merges.then(|| mpsc::channel(1)).unzip();
            histories.extend(frames.map(|frames| merge::History::new(number, cursor.position, frames)));
            let output = Output {
                response: Arc::clone(self),
                number,
                source: source.clone(),
                request,
                cursor,
                history,
                interruption: None,
            };
            open.instances.insert(number, source.task.instance.clone());
            open.reading.spawn(output.run());
        }
        histories
    }
}
