//! Copies one output of one task into the archive. A quiet output costs nothing: Docker pushes the lines of a container, and the
//! thread that rotates logs says when a process has written.

use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};

use futures_util::{StreamExt, stream};
use log_archive::{LineSplitter, LogCursor, LogSource, nanos};
use spec::task::runtime::RuntimeKind;
use spec::wire::OpenLog;
use system::clock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::shared::SharedArchive;
use crate::sandbox::{Sandboxes, log};
use crate::task::{LogStream, Runtime, RuntimeError};

/// Time before a log is opened. Short tasks are gone by then, and are read once, from their sandbox.
const OPEN_DELAY: Duration = Duration::from_secs(1);
/// Time before a log is opened again after an error.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Time for which followed lines are collected. Docker still has them if the agent dies.
const BATCH_DELAY: Duration = Duration::from_secs(2);
/// Silence that counts as the end of a log if its runtime answers. Docker 23.0.0 never ends an empty one.
const SILENCE_MAX: Duration = Duration::from_secs(10);

type CopyResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    Exited,
    Removing { is_saved: bool },
}

#[derive(Clone, Copy)]
struct Wanted {
    stage: Stage,
    /// Counts the requests to catch up.
    round: u64,
}

pub(super) struct Follower {
    pub source: LogSource,
    wanted: watch::Sender<Wanted>,
    /// The last round that is done, and its result.
    done: watch::Receiver<(u64, Result<(), String>)>,
    _copying: AbortOnDropHandle<()>,
}

impl Follower {
    pub fn start(
        source: LogSource,
        runtime: Arc<dyn Runtime>,
        sandboxes: Sandboxes,
        archive: Arc<SharedArchive>,
    ) -> Self {
        let wanted = watch::Sender::new(Wanted { stage: Stage::Exited, round: 0 });
        let (results, done) = watch::channel((0, Ok(())));
        let copier = Copier {
            source: source.clone(),
            runtime,
            sandboxes,
            archive,
            wanted: wanted.subscribe(),
            gapless_until: 0,
            results,
        };
        Self { source, wanted, done, _copying: AbortOnDropHandle::new(system::tasks::spawn(copier.run())) }
    }

    pub fn enter(&self, stage: Stage) {
        self.wanted.send_modify(|wanted| wanted.stage = stage);
    }

    /// Has the log read now, and returns the number of that round.
    pub fn wake(&self) -> u64 {
        self.wanted.send_modify(|wanted| wanted.round += 1);
        self.wanted.borrow().round
    }

    /// Waits until what the task has written so far is archived.
    pub async fn catch_up(&self, limit: Duration) -> Result<(), String> {
        let round = self.wake();
        match timeout(limit, self.done.clone().wait_for(|(done, _)| *done >= round)).await {
            Ok(Ok(done)) => done.1.clone(),
            _ => Err(format!("it could not be read within {} s", limit.as_secs())),
        }
    }
}

struct Copier {
    source: LogSource,
    runtime: Arc<dyn Runtime>,
    sandboxes: Sandboxes,
    archive: Arc<SharedArchive>,
    wanted: watch::Receiver<Wanted>,
    /// Following has shown that no line lies between the cursor and this position. Docker rotates both outputs together, so a
    /// quiet one would otherwise seem to have a gap.
    gapless_until: u64,
    results: watch::Sender<(u64, Result<(), String>)>,
}

impl Copier {
    async fn run(mut self) {
        let mut delay = OPEN_DELAY;
        loop {
            let done = self.results.borrow().0;
            drop(timeout(delay, self.wanted.wait_for(|wanted| wanted.round > done)).await);
            let Wanted { stage, round } = *self.wanted.borrow_and_update();
            let result = self.copy(stage).await.map_err(|error| error.to_string());
            self.results.send_modify(|done| *done = (round, result.clone()));
            delay = OPEN_DELAY;
            if result.is_err() {
                delay = RETRY_DELAY;
            } else if stage == Stage::Running && self.runtime.kind() == RuntimeKind::Docker {
                delay = self.follow().await.unwrap_or(OPEN_DELAY);
            } else if self.wanted.changed().await.is_err() {
                return;
            }
        }
    }

    /// Copies from the cursor to the present end of the log.
    async fn copy(&mut self, stage: Stage) -> CopyResult<()> {
        let mut gapless_until = mem::take(&mut self.gapless_until);
        let before = self.cursor().await?;
        let mut cursor = before;
        let mut parts = self.open(&mut cursor, stage, false).await?;
        let mut was_truncated = cursor != before;
        let mut lines = LineSplitter::new(self.source.clone(), cursor);
        let result = loop {
            let part = match timeout(SILENCE_MAX, parts.next()).await {
                Ok(Some(Ok(part))) => part,
                Ok(end) => break end.transpose().map(drop),
                Err(_) if self.runtime.kind() == RuntimeKind::Docker => break self.runtime.check().await,
                Err(_) => continue,
            };
            let follows_gap = part.position > mem::take(&mut gapless_until) && part.follows_gap;
            lines.add(part.position, &part.data, mem::take(&mut was_truncated) || follows_gap);
            if lines.batch().is_full() {
                self.append(&mut lines).await?;
            }
        };
        if stage != Stage::Running && result.is_ok() {
            lines.end_line();
        }
        self.append(&mut lines).await?;
        Ok(result?)
    }

    /// Follows a container until it exits or its log rotates. Returns the time until the next copy, which reads again what is
    /// not appended yet: at a rotation, Docker 20.10 repeats, drops and garbles the lines that it sends to followers.
    async fn follow(&mut self) -> CopyResult<Duration> {
        let file = self.runtime.log_file(&self.source.task).await;
        let identity = || async {
            let found = tokio::fs::metadata(file.as_ref()?).await.ok()?;
            Some((found.ino(), found.created().ok()))
        };
        let followed = identity().await;
        let mut cursor = self.cursor().await?;
        let mut parts = self.open(&mut cursor, Stage::Running, true).await?;
        let mut opened_at = Some(nanos(clock::now()));
        let mut lines = LineSplitter::new(self.source.clone(), cursor);
        let mut due = Some(Instant::now() + BATCH_DELAY);
        let mut has_parts = false;
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.wanted.changed() => {}
                part = parts.next() => {
                    let Some(Ok(part)) = part else { return Ok(OPEN_DELAY) };
                    // A first line that is newer than the request had no backlog before it.
                    let follows_gap = opened_at.take().is_none_or(|at| part.position < at) && part.follows_gap;
                    if !mem::replace(&mut has_parts, true) {
                        self.gapless_until = if follows_gap { 0 } else { part.position };
                    }
                    lines.add(part.position, &part.data, follows_gap);
                    due.get_or_insert_with(|| Instant::now() + BATCH_DELAY);
                    if !lines.batch().is_full() {
                        continue;
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => if !has_parts {
                    self.gapless_until = u64::MAX;
                    due = None;
                }
            }
            let wanted = *self.wanted.borrow();
            if wanted.stage != Stage::Running {
                return Ok(OPEN_DELAY);
            }
            if mem::take(&mut has_parts) {
                if identity().await != followed {
                    return Ok(Duration::ZERO);
                }
                self.append(&mut lines).await?;
                self.gapless_until = 0;
                due = Some(Instant::now() + BATCH_DELAY);
            }
            self.results.send_modify(|done| done.0 = wanted.round);
        }
    }

    async fn cursor(&self) -> io::Result<LogCursor> {
        self.archive.in_memory(|archive| archive.cursor(&self.source)).await
    }

    async fn append(&self, lines: &mut LineSplitter) -> io::Result<()> {
        let batch = lines.take();
        if batch.is_empty() { Ok(()) } else { self.archive.with(move |archive| archive.append(&batch)).await }
    }

    /// Opens the log at the cursor, which is moved back if a process has truncated its log.
    async fn open(&self, cursor: &mut LogCursor, stage: Stage, follow: bool) -> CopyResult<LogStream> {
        let LogSource { task, file, .. } = self.source.clone();
        // A log that is searched comes in whole lines.
        let mut request = OpenLog {
            follow,
            has_times: true,
            contains: Some(String::new()),
            ..OpenLog::new(task.clone(), file)
        };
        let is_new = cursor.position == 0;
        let opened = if self.runtime.kind() == RuntimeKind::Docker {
            request.after = cursor.position.checked_sub(1);
            if !is_new || stage != (Stage::Removing { is_saved: true }) {
                match self.runtime.log(&request).await {
                    Err(RuntimeError::NotFound) => {}
                    opened => return Ok(opened?),
                }
            }
            log::read_ended(&self.sandboxes.new_path(&task, false), &request).await
        } else {
            let sandboxes = self.sandboxes.clone();
            let finding = log::read_blocking(move || {
                let sandbox = sandboxes.path(&task);
                log::positions(&sandbox, file).map(|positions| (sandbox, positions))
            });
            match finding.await? {
                Ok((_, positions)) if positions.end == cursor.position => Ok(stream::empty().boxed()),
                Ok((sandbox, positions)) => {
                    if positions.end < cursor.position {
                        cursor.position = positions.start;
                    }
                    log::read(&sandbox, &OpenLog { after: Some(cursor.position), ..request }, None).await
                }
                Err(error) => Err(error),
            }
        };
        match opened {
            // The task was never started.
            Err(error) if is_new && error.kind() == io::ErrorKind::NotFound => Ok(stream::empty().boxed()),
            opened => Ok(opened?),
        }
    }
}
