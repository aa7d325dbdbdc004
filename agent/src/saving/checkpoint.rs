//! Decides when a task's checkpoint is taken: at intervals, in a pause of its writes if it makes any, and after its exit.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use blobs::{Baseline, LocalTree};
use spec::app::CheckpointSpec;
use tokio::time::{Instant, timeout};
use transfer::{TransferError, TransferResult};

use super::TaskSaver;
use super::listing::{FileListing, INPUTS_FILE, RESTORED_FILE};
use super::snapshot::{Snapshot, saved_paths};
use crate::runtimes::cgroup::Cgroup;
use crate::storage::volumes::freezer::TaskGroups;
use crate::task::Exit;
use crate::trees::saved::SaveKind;

/// Shortest time between two listings, and what each file adds to that.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_PER_FILE: Duration = Duration::from_micros(100);
/// Programs pause for longer between two checkpoints, and rarely within one.
const REST: Duration = Duration::from_secs(2);
/// Snapshots are this many times their duration apart, up to the interval, so that they take little from the task.
const PAUSE_FACTOR: u32 = 10;
/// Time after which it is reported that no snapshot can be taken, unless the interval is longer.
const REFUSED_MAX: Duration = Duration::from_secs(60);

/// The checkpoints of one task.
struct Checkpoints<'a> {
    saver: &'a TaskSaver,
    spec: &'a CheckpointSpec,
    paths: Vec<String>,
    /// What the next attempt gets without a checkpoint.
    inputs: FileListing,
    /// The files at the last snapshot, or at the start.
    captured: FileListing,
    /// That snapshot, until it is in the store.
    unsent: Option<Snapshot>,
    /// The last one that is. The open tree keeps its blocks there.
    sent: Option<(Arc<Baseline>, LocalTree)>,
    /// Whether the last snapshot has found the program at rest; `None` before the first.
    was_resting: Option<bool>,
}

impl TaskSaver {
    /// Returns the exit of the task, when its last checkpoint is saved.
    pub(super) async fn save_checkpoints(&self, spec: &CheckpointSpec) -> Option<Exit> {
        let read = self.in_sandbox(|sandbox| {
            Ok([RESTORED_FILE, INPUTS_FILE].map(|name| FileListing::read(sandbox, name)))
        });
        let [restored, inputs] = read.await.unwrap_or_default();
        let mut inputs = inputs.unwrap_or_default();
        let captured = restored.unwrap_or_else(|| {
            // An agent of 0.5 has started it, and has counted its checkpoint among the inputs.
            let all = inputs.clone();
            inputs.remove_below(&spec.path);
            all
        });
        let paths = saved_paths(&self.app);
        let mut checkpoints = Checkpoints {
            saver: self,
            spec,
            paths,
            inputs,
            captured,
            unsent: None,
            sent: None,
            was_resting: None,
        };
        let exit = checkpoints.follow().await;
        if let Err(error) = checkpoints.finish(exit.as_ref()).await {
            self.report_failure(true, &error).await;
        }
        exit
    }
}

impl Checkpoints<'_> {
    /// Whether the instance has written its checkpoint directory, in this attempt or an earlier one.
    fn owns_directory(&self, listed: &FileListing) -> bool {
        listed.below(&self.spec.path).is_newer_than(&self.inputs)
    }

    /// Whether there is something to save. A program that has emptied its directory is about to fill it again.
    fn is_new(&self, listed: &FileListing) -> bool {
        *listed != self.captured && (self.owns_directory(listed) || !self.owns_directory(&self.captured))
    }

    async fn follow(&mut self) -> Option<Exit> {
        let (saver, spec) = (self.saver, self.spec);
        let interval = Duration::from_secs(spec.interval_seconds.into());
        let marker_of = |listed: &FileListing| spec.marker.as_ref().map(|marker| listed.below(marker));
        let mut due = Instant::now() + interval;
        let mut last_write = (FileListing::default(), Instant::now());
        let (mut waits_since, mut pause, mut exiting) = (None, POLL_INTERVAL, pin!(saver.exit()));
        loop {
            if let Ok(exit) = timeout(pause, &mut exiting).await {
                return exit;
            }
            let (now, has_none) = (Instant::now(), !self.owns_directory(&self.captured));
            if now < due && !has_none && spec.marker.is_none() {
                continue;
            }
            let round = async {
                let listed = saver.list(&self.paths).await?;
                pause = POLL_INTERVAL + POLL_INTERVAL_PER_FILE * listed.len() as u32;
                let directory = listed.below(&spec.path);
                if directory.has_advanced(&last_write.0) {
                    last_write = (directory, now);
                }
                if has_none && self.owns_directory(&listed) {
                    due = due.min(now);
                }
                let mut began = now;
                // What a marker vouches for is copied at once, since the task may be stopped during its next write.
                if self.is_new(&listed) && (now >= due || marker_of(&listed) != marker_of(&self.captured)) {
                    began = *waits_since.get_or_insert(now);
                    let is_resting = spec.marker.is_some() || now - last_write.1 >= REST;
                    if is_resting || now - began >= interval {
                        let taken = self.take(listed, spec.marker.as_deref()).await;
                        pause = pause.max(interval.min(now.elapsed() * PAUSE_FACTOR));
                        match taken {
                            Ok(()) => (waits_since, self.was_resting) = (None, Some(is_resting)),
                            Err(error) if now - began >= interval.max(REFUSED_MAX) => return Err(error),
                            Err(_) => {}
                        }
                    }
                }
                if now >= due && self.unsent.is_some() {
                    (due, pause) = (began + interval, POLL_INTERVAL);
                    self.send(false).await?;
                }
                Ok(())
            };
            if let Err(error) = round.await {
                saver.report_failure(true, &error).await;
                (waits_since, pause) = (None, interval.min(REFUSED_MAX));
            }
        }
    }

    async fn finish(&mut self, exit: Option<&Exit>) -> TransferResult<()> {
        let (TaskSaver { app, signalled, .. }, path) = (self.saver, &self.spec.path);
        let has_failed = !signalled.is_cancelled() && exit.is_none_or(|exit| exit.code != Some(0));
        let listed = self.saver.list(&self.paths).await?;
        let has_advanced = listed.below(path).has_advanced(&self.captured.below(path));
        let is_doubtful = self.was_resting.map_or(has_failed || !has_advanced, |was_resting| !was_resting);
        // It may be unable to read its checkpoint. The masters conclude that from failures that leave no new one.
        let is_stuck = has_failed && self.was_resting.is_none() && !has_advanced;
        let works_elsewhere = app.image().is_some() && !app.files.iter().any(|files| files.is_workdir());
        if listed.below(path).is_empty() && works_elsewhere && signalled.is_cancelled() {
            return Err(TransferError::Refused(format!(
                "{path} had no files in the sandbox ($MESOS_SANDBOX) when the task was stopped"
            )));
        }
        // After a crash of the machine, files may have lost what the last snapshot has.
        let is_intact = exit.is_some_and(|exit| exit.code.is_some());
        // A success vouches for all files.
        let marker = self.spec.marker.as_deref().filter(|_| has_failed || signalled.is_cancelled());
        let taken = if self.is_new(&listed) && !is_stuck && is_intact {
            self.take(listed, marker).await
        } else {
            Ok(())
        };
        self.send(is_doubtful).await?;
        taken
    }

    /// Takes a snapshot of files that were just `listed`.
    async fn take(&mut self, listed: FileListing, marker: Option<&str>) -> TransferResult<()> {
        let (saver, path, owns_directory) = (self.saver, &self.spec.path, self.owns_directory(&listed));
        let marker = marker.filter(|_| owns_directory);
        let check = |listed: &FileListing| {
            marker.map_or(Ok(()), |it| listed.check_marker(it).map_err(TransferError::Refused))
        };
        check(&listed)?;
        let mut left_out = listed.shared_with(&self.inputs);
        if owns_directory {
            left_out.remove_below(path);
        }
        // Without its own directory, a path of results that is the same has nothing either.
        let paths =
            Vec::from_iter(self.paths.iter().filter(|other| owns_directory || *other != path).cloned());
        let snapshot = |writers| {
            saver.snapshot(
                paths.clone(),
                left_out.clone(),
                writers,
                self.sent.as_ref().map(|(baseline, _)| baseline.clone()),
            )
        };
        let frozen = match saver.runtime.cgroup(&saver.task).await {
            Ok(Some(name)) => snapshot([(saver.task.clone(), Cgroup::new(name))].into()).await.ok(),
            _ => None,
        };
        let (is_frozen, taken) = match frozen {
            Some(taken) => (true, taken),
            None => (false, snapshot(TaskGroups::new()).await?),
        };
        let after = saver.list(&self.paths).await?;
        check(&after)?;
        let is_of_one_instant = (is_frozen || after.below(path).has_only_grown(&listed.below(path)))
            && marker.is_none_or(|marker| after.below(marker) == listed.below(marker))
            && !left_out.is_newer_than(&after);
        if !is_of_one_instant {
            return Err(TransferError::Refused(format!("{path} changes faster than it can be copied")));
        }
        (self.captured, self.unsent) = (listed, Some(taken));
        Ok(())
    }

    async fn send(&mut self, is_doubtful: bool) -> TransferResult<()> {
        let Some(snapshot) = &self.unsent else { return Ok(()) };
        let kind = SaveKind::Checkpoint { is_doubtful };
        let saved = self.saver.trees.save(vec![snapshot.files.clone()], snapshot.paths.clone(), kind).await;
        // A damaged block would otherwise never be read from the sandbox again.
        self.sent = None;
        self.sent = Some((snapshot.baseline.clone(), saved?));
        self.unsent = None;
        Ok(())
    }
}
