//! Reads one output of one task: first what it has written, then what follows, and again from the same byte after an interruption.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use master::context::{StreamPart, StreamSource};
use spec::streams::log_frame::{LogFrame, LogFrameReader};
use spec::streams::log_stream::{LogCursor, StreamFrame};
use spec::wire::{OpenLog, StreamError};
use state::Presence;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use views::lookup::agent_hostname;

use super::selection::Source;
use super::{LogResponse, RETRY_PAUSE, SILENCE_MAX};
use crate::handlers::results;

/// How long an agent has to find the leader again, unless its task is followed.
const RESUME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Output {
    pub response: Arc<LogResponse>,
    pub number: u16,
    pub source: Source,
    pub request: OpenLog,
    pub cursor: LogCursor,
    /// Takes the frames while they are merged with those of other outputs.
    pub history: Option<mpsc::Sender<StreamFrame>>,
    /// Since when nothing comes, and the reason that the client was given.
    pub interruption: Option<(Instant, String)>,
}

impl Output {
    /// Sends the log to its end, and returns its number.
    pub async fn run(mut self) -> u16 {
        let ended = match self.response.counter.admit() {
            Some(_slot) => self.read().await,
            None => Err(StreamError::Unsupported(
                "Too many logs are read at once; close one and try again".to_owned(),
            )),
        };
        let (query, name) = (&self.response.query, self.source.name());
        let (is_missing, text) = match (ended, &self.source.failure) {
            (Ok(()), _) => (false, None),
            // A page says it once for a task, and not at all for the logs of earlier times that agents have deleted.
            (Err(StreamError::NotFound(_)), _)
                if query.is_page && (self.request.file != query.files[0] || query.since.is_some()) =>
            {
                (false, None)
            }
            (Err(error), _) if query.is_page => (true, Some(error.to_string())),
            (Err(StreamError::NotFound(_)), Some(failure)) => {
                (true, Some(format!("{name} has no output: {failure}")))
            }
            (Err(StreamError::Unavailable(reason)), _) if self.has_later_attempt() => {
                (false, Some(format!("the output of an earlier attempt of {name} is missing: {reason}")))
            }
            (Err(StreamError::Unavailable(reason)), _) => (
                true,
                Some(format!(
                    "the output of {name} is missing: {reason}; `clusterctl logs {}` prints it if its agent comes back",
                    self.source.task
                )),
            ),
            (Err(error), _) => (true, Some(format!("the output of {name} is missing: {error}"))),
        };
        if let Some(text) = text {
            self.send(if is_missing { StreamFrame::Missing(text) } else { StreamFrame::Note(text) }).await;
        }
        if !is_missing {
            self.send(StreamFrame::Log(LogFrame::End)).await;
        }
        self.number
    }

    fn has_later_attempt(&self) -> bool {
        let (query, own) = (&self.response.query, &self.source.task);
        let all = super::Selection::next(
            &self.response.api.cluster.unrestricted().state(),
            query,
            &Default::default(),
        );
        !query.is_previous
            && all
                .sources
                .iter()
                .any(|it| it.task.instance == own.instance && it.task.incarnation > own.incarnation)
    }

    async fn send(&mut self, mut frame: StreamFrame) {
        if let Some(history) = &self.history {
            // The merge closes the channel of an output that is late.
            let Err(late) = history.send(frame).await else { return };
            frame = late.0;
        }
        self.response.merged.cancelled().await;
        self.response.send(self.number, frame).await;
    }

    async fn read(&mut self) -> Result<(), StreamError> {
        let (follows, begun) = (self.response.query.follows, system::clock::now());
        self.request.follow = self.history.is_none();
        loop {
            self.request.after = Some(self.cursor.position).filter(|position| *position > 0);
            let error = match self.open().await {
                Ok(parts) => self.forward(parts).await.err(),
                Err(error) => Some(error),
            };
            match error {
                None if self.request.follow || !follows || self.source.has_ended => return Ok(()),
                None => {
                    self.send(StreamFrame::CaughtUp).await;
                    (self.history, self.request.follow) = (None, true);
                }

                Some(error) => {
                    if let Some(saved) = results::read_log(&self.response.api, &self.request).await {
                        let parts = saved
                            .into_stream()
                            .map_ok(Vec::from)
                            .map_err(|it| StreamError::NotFound(it.to_string()));
                        return self.forward(parts.boxed()).await;
                    }
                    self.await_agent(error).await?;
                    // Only new lines were wanted, and those that were written during the interruption are new.
                    if self.request.tail_lines.take_if(|lines| *lines == 0).is_some() {
                        self.request.since = Some(begun);
                    }
                }
            }
        }
    }

    /// Pauses before the next attempt, or fails if none can succeed.
    async fn await_agent(&mut self, error: StreamError) -> Result<(), StreamError> {
        let (StreamError::Unavailable(mut reason), Some(id), true) =
            (error.clone(), &self.source.agent, self.request.has_positions)
        else {
            return Err(error);
        };
        let state = self.response.api.cluster.unrestricted().state();
        let agent = state.agents.get(id).map(AsRef::as_ref);
        let is_lost = agent.is_none_or(|agent| agent.presence == Presence::Lost);
        if is_lost {
            reason = format!("agent {} is not connected", agent_hostname(agent, id));
        }
        let run = self.source.task.run().and_then(|run| state.runs.get(run));
        let may_go_on = state.tasks.contains_key(&self.source.task)
            && run.is_none_or(|run| state.result_of(run).is_none());
        drop(state);
        let (since, told) = self.interruption.take().unwrap_or((Instant::now(), String::new()));
        if !(self.response.query.follows && may_go_on) && (is_lost || since.elapsed() > RESUME_MAX) {
            return Err(StreamError::Unavailable(reason));
        }
        if told != reason {
            self.send(StreamFrame::Interrupted(reason.clone())).await;
        }
        // Someone who follows logs during an outage must not wait for this one.
        self.history.take_if(|_| self.response.query.follows);
        self.interruption = Some((since, reason));
        sleep(RETRY_PAUSE).await;
        Ok(())
    }

    async fn open(&self) -> Result<BoxStream<'static, StreamPart>, StreamError> {
        let agent =
            self.source.agent.clone().ok_or(StreamError::NotFound("its agent is not known".to_owned()))?;
        let (log, unread) = (StreamSource::Log(self.request.clone()), Some(self.response.unread.clone()));
        let mut parts = self.response.api.cluster.open_task_stream(agent, log, unread).await?;
        Ok(stream::poll_fn(move |context| parts.poll_recv(context)).boxed())
    }

    /// Sends what follows the cursor, but not the end of the log.
    async fn forward(&mut self, mut parts: BoxStream<'static, StreamPart>) -> Result<(), StreamError> {
        let query = &self.response.query;
        let is_followed_next =
            query.follows && !self.request.follow && query.find.is_none() && !self.source.has_ended;
        let patience = if is_followed_next { SILENCE_MAX } else { Duration::MAX };
        let (mut repeated, mut frames) = (self.cursor.bytes, LogFrameReader::default());
        while let Ok(part) = timeout(patience, parts.next()).await {
            match (part.transpose()?, self.request.has_positions) {
                (Some(part), true) => frames.push(&part),
                (Some(data), false) => frames.push(&LogFrame::Data { position: 0, data }.encode()),
                (None, true) => return Err(StreamError::Unavailable("the log was cut off".to_owned())),
                (None, false) => break,
            }
            self.interruption = None;
            while let Some(mut frame) =
                frames.next_frame().map_err(|it| StreamError::Unsupported(it.to_string()))?
            {
                match &mut frame {
                    LogFrame::End => {
                        // A log that was empty has only new lines from now on.
                        self.request.tail_lines.take_if(|_| self.cursor == LogCursor::default());
                        return Ok(());
                    }
                    LogFrame::Gap => repeated = 0,
                    LogFrame::Data { data, .. } if data.len() < repeated => {
                        repeated -= data.len();
                        continue;
                    }
                    LogFrame::Data { position, data } => {
                        data.drain(..std::mem::take(&mut repeated));
                        self.cursor.advance(*position, data.len());
                    }
                }
                self.send(StreamFrame::Log(frame)).await;
            }
        }
        Ok(())
    }
}
