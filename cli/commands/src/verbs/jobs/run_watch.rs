//! Follows a run: the masters tell each change. If one of them fails meanwhile, another one is asked.
//!
//! Masters before 0.7 have no such stream, a full master refuses it, and a proxy may keep it back. The run is then asked for again and again.

use std::time::{Duration, Instant};

use api::{QueuedRun, RunDetails};
use base::ids::RunId;
use client::{ClientError, MasterClient, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;

use crate::inside_tasks::logs::{RESUME_MAX, RESUME_PAUSE};
use crate::lookups::answer_lines::{AnswerLines, Heard};
use crate::lookups::jobs::{run_path, waiting_runs};
use crate::output::listing::parse;

/// Time for which one request waits.
const WAIT_SECONDS: u64 = 86_400;
/// Least pause between two requests. Without a stream it grows with the run, up to five times.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct RunWatch<'a> {
    master: &'a MasterClient,
    pub id: &'a RunId,
    with_dependents: bool,
    source: Source,
    /// The run as the masters described it last, and their own words.
    pub run: RunDetails,
    pub json: Value,
    waiting: Option<QueuedRun>,
}

enum Source {
    Closed,
    Stream { lines: AnswerLines, has_told: bool },
    Polls,
}

/// One line of the stream. The last one lacks the run if that was removed.
#[derive(Deserialize)]
struct Line {
    run: Option<Value>,
    waiting: Option<QueuedRun>,
}

impl<'a> RunWatch<'a> {
    /// Begins with the run as it is now.
    pub async fn open(master: &'a MasterClient, id: &'a RunId) -> anyhow::Result<Self> {
        Self::begin(master, id, false).await
    }

    /// Like [`Self::open`], and also follows the runs that depend on it.
    pub async fn with_dependents(master: &'a MasterClient, id: &'a RunId) -> anyhow::Result<Self> {
        Self::begin(master, id, true).await
    }

    async fn begin(master: &'a MasterClient, id: &'a RunId, with_dependents: bool) -> anyhow::Result<Self> {
        let (run, json) = (RunDetails::default(), Value::Null);
        let mut watch =
            Self { master, id, with_dependents, source: Source::Closed, run, json, waiting: None };
        while watch.json.is_null() {
            watch.advance().await?;
        }
        Ok(watch)
    }

    pub fn has_ended(&self) -> bool {
        self.run.completed_at.is_some()
    }

    /// Returns the run when it has ended.
    pub(crate) async fn until_ended(mut self) -> anyhow::Result<RunDetails> {
        while !self.has_ended() {
            self.advance().await?;
        }
        Ok(self.run)
    }

    /// Returns why the run waits for an agent.
    pub async fn waiting(&self) -> anyhow::Result<Option<QueuedRun>> {
        if !matches!(self.source, Source::Polls) {
            return Ok(self.waiting.clone());
        }
        let asked = Instant::now();
        let found = waiting_runs(self.master).await?.remove(&self.id.to_string());
        // A long queue is expensive to list.
        sleep(asked.elapsed().saturating_sub(POLL_INTERVAL)).await;
        Ok(found)
    }

    /// Returns when the run has changed, or after about a second. Waits for a new leader if need be.
    pub async fn advance(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            match self.listen().await {
                Ok(Some(json)) => {
                    self.run = parse(&json)?;
                    self.json = json;
                    return Ok(());
                }
                Ok(None) => return Ok(()),
                Err(error) if error.has_status(StatusCode::NOT_FOUND) || began.elapsed() > RESUME_MAX => {
                    return Err(error.into());
                }
                Err(_) => sleep(RESUME_PAUSE).await,
            }
        }
    }

    async fn listen(&mut self) -> Result<Option<Value>, ClientError> {
        let (path, dependents) = (run_path(self.id), self.with_dependents);
        match &mut self.source {
            Source::Closed => {
                let path = format!("{path}/outcome?wait={WAIT_SECONDS}&follow=true&dependents={dependents}");
                self.source = match self.master.stream(&path, "*/*").await {
                    Ok(body) => Source::Stream { lines: AnswerLines::new(body), has_told: false },
                    Err(ClientError::Refused(_)) => Source::Polls,
                    Err(error) => return Err(error),
                };
                Ok(None)
            }
            Source::Polls => {
                if !self.json.is_null() {
                    sleep(POLL_INTERVAL * (1 + self.run.tasks.len().min(200) as u32 / 50)).await;
                }
                let query = if dependents { "?dependents=true" } else { "" };
                self.master.get(&format!("{path}{query}")).await.map(Some)
            }
            Source::Stream { lines, has_told } => match lines.next().await {
                Heard::Line(line) => {
                    let Line { run, waiting } = client::from_json(&line)?;
                    *has_told |= run.is_some();
                    self.waiting = waiting;
                    Ok(run)
                }
                Heard::Nothing => Ok(None),
                ended @ (Heard::End | Heard::Silence) => {
                    if matches!(ended, Heard::Silence) {
                        self.master.fail_over();
                    }
                    if *has_told {
                        self.source = Source::Closed;
                        sleep(POLL_INTERVAL).await;
                    } else {
                        self.source = Source::Polls;
                    }
                    Ok(None)
                }
            },
        }
    }
}
