//! Saves the checkpoints of a task. Each complete one is copied on this machine, so that one is at hand if the task is killed while
//! it writes the next. The latest copy goes to the store at intervals, and at the end.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base::time::Timestamp;
use spec::app::CheckpointSpec;
use system::clock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use transfer::{TransferError, TransferResult};

use super::TaskSaver;
use super::listing::FileListing;
use super::settling::{WritePauses, has_finished_writing};
use crate::runtimes::cgroup::Cgroup;
use crate::task::Exit;
use crate::trees::saved::StagedFiles;

/// Shortest time between two listings.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// What each file adds to that. A measured time would grow on a busy machine, until no pause of the program is noticed.
const POLL_INTERVAL_PER_FILE: Duration = Duration::from_micros(100);
/// Copies are this many times their duration apart, up to the interval, so that they take little from the task.
const PAUSE_FACTOR: u32 = 10;
/// Time in which a runtime reports an exit. The files of a task that was killed are closed and unchanged too.
const EXIT_DELAY: Duration = Duration::from_secs(1);
/// The same for the time of the exit that it records.
const EXIT_TIME_MILLIS: u64 = 250;
/// Time after which a directory that is never complete is reported, unless the interval is longer.
const UNSETTLED_MAX: Duration = Duration::from_secs(60);

/// What the watcher of a directory passes to its uploader.
#[derive(Default)]
struct LatestCopy {
    files: Option<Arc<StagedFiles>>,
    /// Why there is no later one.
    failure: Option<TransferError>,
}

/// A copy that counts once it is known that the task was still running then.
struct UnconfirmedCopy {
    files: StagedFiles,
    at: Instant,
    time: Timestamp,
}

impl TaskSaver {
    /// Returns the exit of the task, when its last checkpoint is saved.
    pub(super) async fn save_checkpoints(&self, spec: &CheckpointSpec) -> Option<Exit> {
        let (latest, mut changes) = watch::channel(LatestCopy::default());
        let ended = CancellationToken::new();
        let interval = Duration::from_secs(spec.interval_seconds.into());
        let paths = std::slice::from_ref(&spec.path);
        let watching = async {
            let _ends = ended.clone().drop_guard();
            self.watch(paths, interval, latest).await
        };
        let uploading = async {
            while changes.changed().await.is_ok() {
                let mut failure = changes.borrow().failure.clone();
                let files = changes.borrow().files.clone();
                let is_last = ended.is_cancelled();
                if let Some(files) = files
                    && let Err(error) = self.trees.save(vec![files], paths.to_vec(), true, None).await
                {
                    failure = Some(error);
                    if !is_last {
                        changes.mark_changed();
                    }
                }
                if let Some(error) = failure {
                    self.report_failure(true, &error).await;
                }
                ended.run_until_cancelled(sleep(interval)).await;
            }
        };
        tokio::join!(watching, uploading).0
    }

    /// Copies the directory whenever it is complete, until the task has ended.
    async fn watch(
        &self,
        paths: &[String],
        interval: Duration,
        latest: watch::Sender<LatestCopy>,
    ) -> Option<Exit> {
        let publish = |copy: TransferResult<StagedFiles>| {
            latest.send_modify(|latest| match copy {
                Ok(files) => *latest = LatestCopy { files: Some(Arc::new(files)), failure: None },
                Err(error) => latest.failure = Some(error),
            })
        };
        let refuse = |reason: &str| publish(Err(TransferError::Refused(format!("{} {reason}", paths[0]))));
        let started = Instant::now();
        let inputs = self.in_sandbox(FileListing::inputs).await.unwrap_or_default();
        let mut seen = FileListing::default();
        let mut pauses = WritePauses::default();
        let mut uncopied_since: Option<Instant> = None;
        let mut unconfirmed: Option<UnconfirmedCopy> = None;
        let mut was_interrupted = None;
        let mut next_copy = started;
        let mut pause = POLL_INTERVAL;
        let mut exiting = pin!(self.exit());
        let exit = loop {
            let exited = timeout(pause, &mut exiting).await;
            let now = Instant::now();
            if self.signals.termination.is_cancelled() {
                was_interrupted.get_or_insert(uncopied_since.is_some() || !pauses.is_idle(now - started));
            }
            if let Ok(exit) = exited {
                break exit;
            }
            if let Some(copy) = unconfirmed.take_if(|copy| now - copy.at >= EXIT_DELAY) {
                publish(Ok(copy.files));
            }
            let listed =
                self.list(paths).await.map_err(|error| publish(Err(error.into()))).unwrap_or_default();
            pause = POLL_INTERVAL + POLL_INTERVAL_PER_FILE * listed.len() as u32;
            if listed != seen {
                seen = listed;
                uncopied_since = uncopied_since.or(Some(now)).filter(|_| seen.is_newer_than(&inputs));
                if uncopied_since.is_some() {
                    pauses.on_change(started.elapsed());
                }
            } else if uncopied_since.is_some()
                && unconfirmed.is_none()
                && was_interrupted != Some(true)
                && now >= next_copy
                && pauses.has_settled(now - started)
            {
                unconfirmed = self
                    .copy_if_complete(paths, &seen)
                    .await
                    .map_err(|error| publish(Err(error)))
                    .unwrap_or_default();
                uncopied_since.take_if(|_| unconfirmed.is_some());
                next_copy = now + interval.min(now.elapsed() * PAUSE_FACTOR);
            }
            if uncopied_since.is_some_and(|since| now - since > interval.max(UNSETTLED_MAX))
                && latest.borrow().failure.is_none()
            {
                refuse(
                    "changes all the time, or has a file that stays open for writing: keep logs elsewhere",
                );
            }
        };
        let exited_at = exit.as_ref().and_then(|exit| exit.at);
        if let Some(copy) =
            unconfirmed.filter(|copy| Some(copy.time.plus_millis(EXIT_TIME_MILLIS)) < exited_at)
        {
            publish(Ok(copy.files));
        }
        let is_complete = exit.as_ref().is_some_and(|exit| {
            has_finished_writing(exit, self.signals.notice.is_cancelled(), was_interrupted)
        });
        let works_elsewhere =
            self.app.image().is_some() && !self.app.files.iter().any(|files| files.is_workdir());
        let has_nothing = matches!(*latest.borrow(), LatestCopy { files: None, failure: None });
        match self.list(paths).await {
            Ok(left) if is_complete && left.is_newer_than(&inputs) => publish(self.stage(paths, &left).await),
            Ok(left) if has_nothing && left.is_newer_than(&inputs) => {
                refuse("may be incomplete, since the task failed during or right after a write")
            }
            Ok(left) if left.is_empty() && works_elsewhere && was_interrupted.is_some() => {
                refuse("had no files in the sandbox ($MESOS_SANDBOX) when the task was stopped")
            }
            Ok(_) => {}
            Err(error) => publish(Err(error.into())),
        }
        exit
    }

    /// Copies the files of a listing, unless the task has one open for writing, or changes any meanwhile.
    async fn copy_if_complete(
        &self,
        paths: &[String],
        listed: &FileListing,
    ) -> TransferResult<Option<UnconfirmedCopy>> {
        let cgroup = self.runtime.cgroup(&self.task).await.ok().flatten().map(Cgroup::new);
        let files = listed.clone();
        if self
            .in_sandbox(
                move |_| Ok(files.has_writer(&cgroup.map(|cgroup| cgroup.pids()).unwrap_or_default())),
            )
            .await?
        {
            return Ok(None);
        }
        let time = clock::now();
        let staged = self.stage(paths, listed).await;
        if self.list(paths).await? != *listed {
            return Ok(None);
        }
        Ok(Some(UnconfirmedCopy { files: staged?, at: Instant::now(), time }))
    }
}
