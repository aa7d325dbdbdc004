//! Decides when a task's checkpoint is taken, and when it is sent to the store.
//!
//! Each complete save of the program is captured on the machine, since the task may be killed during the next one. A marker says
//! which saves are complete, or else their [history](super::history). The latest capture goes to the store at intervals, and after
//! the exit. The files as the exit has left them replace it only if they are complete, too.

use std::pin::pin;
use std::time::Duration;

use blobs::LocalTree;
use spec::app::CheckpointSpec;
use spec::job::saved_files::sandbox_path;
use tokio::time::{Instant, timeout};
use transfer::{TransferError, TransferResult};

use super::TaskSaver;
use super::history::{PATIENCE, REST, SaveHistory};
use super::listing::{CAPTURED_FILE, FileListing, INPUTS_FILE, RESTORED_FILE};
use super::snapshot::{Baselines, Selection, Snapshot, WorkdirSelection, saved_paths};
use super::watcher::{PAUSE_FACTOR, POLL_INTERVAL, Sighting, Watcher, since_1970};
use crate::runtimes::cgroup::Cgroup;
use crate::storage::volumes::freezer::TaskGroups;
use crate::task::Exit;
use crate::trees::saved::SaveKind;

/// Time after which it is reported that no snapshot can be taken, unless the interval is longer.
const REFUSED_MAX: Duration = Duration::from_secs(60);
/// Nothing tells when the first save is complete, so its parts are stored as they come, up to this many times.
const FIRST_SNAPSHOTS_MAX: u32 = 8;
/// Exit codes above this stand for the signal that has ended a program.
const SIGNAL_BASE: i32 = 128;
const KILLED: i32 = SIGNAL_BASE + libc::SIGKILL;

/// The checkpoints of one task.
struct Checkpoints<'a> {
    saver: &'a TaskSaver,
    spec: &'a CheckpointSpec,
    watcher: &'a Watcher<'a>,
    /// The files at the start.
    restored: FileListing,
    /// The files at the last snapshot, or at the start.
    captured: FileListing,
    /// The [changes](SaveHistory::changes) until then.
    captured_changes: u64,
    /// That snapshot, until it is in the store.
    unsent: Option<Snapshot>,
    /// The last one that is. The open tree keeps its blocks there.
    sent: Option<(Baselines, LocalTree)>,
    /// Whether the last snapshot has found the program at rest.
    was_resting: bool,
    /// When the next snapshot is sent.
    due: Instant,
    /// No snapshot is taken before this.
    paused_until: Instant,
    /// Since when one is wanted, but could not be taken.
    waits_since: Option<Instant>,
    first_snapshots_left: u32,
    /// Whether a snapshot of this attempt has been on its way to the store.
    has_sent: bool,
    has_exited: bool,
}

impl TaskSaver {
    /// Returns the exit of the task, when its last checkpoint is saved.
    pub(super) async fn save_checkpoints(&self, spec: &CheckpointSpec) -> Option<Exit> {
        let read = self.in_sandbox(|sandbox| {
            Ok([RESTORED_FILE, INPUTS_FILE, CAPTURED_FILE].map(|name| FileListing::read(sandbox, name)))
        });
        let [restored, inputs, captured_before] = read.await.unwrap_or_default();
        let mut inputs = inputs.unwrap_or_default();
        let mut restored = restored.unwrap_or_else(|| {
            // An agent of 0.5 has started it, and has counted its checkpoint among the inputs.
            let all = inputs.clone();
            inputs.remove_below(&spec.path);
            all
        });

        let paths = saved_paths(&self.app);
        let workdir = match self.workdir(&paths).await {
            Ok(workdir) => workdir,
            Err(error) => {
                self.report_failure(true, &error).await;
                None
            }
        };
        let mut workdir_inputs = FileListing::default();
        if let Some(workdir) = &workdir {
            let is_in_workdir = |path: &std::path::Path| {
                workdir.roots.iter().any(|root| path.starts_with(root) && workdir.restored.has_below(root))
            };
            restored = workdir.restored.or(&restored.only(|path| !is_in_workdir(path)));
            workdir_inputs = workdir.inputs.clone();
        }
        // After a restart of the agent, the program may be in the middle of a save.
        let complete = captured_before.unwrap_or_else(|| restored.or(&workdir_inputs));
        let history = SaveHistory::new(&complete.below(&spec.path), since_1970()).into();
        let watcher = Watcher { saver: self, paths, inputs, workdir, history };

        let now = Instant::now();
        let mut checkpoints = Checkpoints {
            saver: self,
            spec,
            watcher: &watcher,
            captured: restored.clone(),
            restored,
            captured_changes: 0,
            unsent: None,
            sent: None,
            was_resting: true,
            due: now + Duration::from_secs(spec.interval_seconds.into()),
            paused_until: now,
            waits_since: None,
            first_snapshots_left: FIRST_SNAPSHOTS_MAX,
            has_sent: false,
            has_exited: false,
        };
        let exit = checkpoints.follow().await;
        if let Err(error) = checkpoints.finish(exit.as_ref()).await {
            self.report_failure(true, &error).await;
        }
        exit
    }
}

impl Checkpoints<'_> {
    fn interval(&self) -> Duration {
        Duration::from_secs(self.spec.interval_seconds.into())
    }

    /// Whether the instance has written its checkpoint directory, in this attempt or an earlier one.
    fn owns_directory(&self, listed: &FileListing) -> bool {
        listed.below(&self.spec.path).is_newer_than(&self.watcher.inputs)
    }

    /// Whether there is something to save. A program that has emptied its directory is about to fill it again.
    fn is_new(&self, listed: &FileListing) -> bool {
        *listed != self.captured && (self.owns_directory(listed) || !self.owns_directory(&self.captured))
    }

    async fn follow(&mut self) -> Option<Exit> {
        let (saver, watcher) = (self.saver, self.watcher);
        let mut exiting = pin!(saver.exit());
        let mut pause = POLL_INTERVAL;
        loop {
            if let Ok(exit) = timeout(pause, &mut exiting).await {
                return exit;
            }
            let round = match watcher.look().await {
                Ok(seen) => {
                    pause = seen.pause;
                    watcher.during(pause, self.round(seen)).await
                }
                Err(error) => {
                    pause = self.interval().min(REFUSED_MAX);
                    Err(error)
                }
            };
            if let Err(error) = round {
                saver.report_failure(true, &error).await;
                self.waits_since = None;
                self.paused_until = Instant::now() + self.interval().min(REFUSED_MAX);
            }
        }
    }

    /// Takes a snapshot and sends one, as far as it is time for that.
    async fn round(&mut self, seen: Sighting) -> TransferResult<()> {
        let taken = self.take_if_wanted(seen).await;
        if Instant::now() >= self.due && self.unsent.is_some() {
            self.due = Instant::now() + self.interval();
            self.has_sent = true;
            self.send(false).await?;
        }
        taken
    }

    async fn take_if_wanted(&mut self, seen: Sighting) -> TransferResult<()> {
        let (now, spec, interval) = (Instant::now(), self.spec, self.interval());
        if !self.is_new(&seen.files) {
            self.waits_since = None;
            return Ok(());
        }

        let has_advanced = seen.files.below(&spec.path).has_advanced(&self.captured.below(&spec.path));
        let has_saved = match &spec.marker {
            Some(marker) => seen.files.below(marker) != self.captured.below(marker),
            None => has_advanced && seen.history.changes() != self.captured_changes,
        };
        let is_first_save = has_saved
            && spec.marker.is_none()
            && self.first_snapshots_left > 0
            && seen.history.has_first_write_beyond(&self.captured.or(&seen.workdir_inputs()));
        let is_wanted = (has_saved || now >= self.due) && now >= self.paused_until;
        if !is_wanted && !is_first_save {
            return Ok(());
        }

        let waited = now - *self.waits_since.get_or_insert(now);
        let mut is_resting = true;
        if spec.marker.is_none() {
            match seen.history.lag(seen.at) {
                Some(lag) if waited > interval.max(PATIENCE) + REFUSED_MAX => {
                    return Err(TransferError::Refused(format!(
                        "no save was seen complete: {lag}. --checkpoint-marker can name the file that ends a save"
                    )));
                }
                Some(_) => return Ok(()),
                None => is_resting = !seen.history.is_writing(seen.at),
            }
            // Some programs never pause.
            if !is_resting && waited < interval.max(REST * 2) {
                return Ok(());
            }
        }

        let must_be_complete = spec.marker.is_none();
        let taken = self.take(seen, spec.marker.as_deref(), |history, at| {
            !must_be_complete || history.lag(at).is_none() && !(is_resting && history.cut_short(at).is_some())
        });
        let taken = taken.await;
        self.paused_until = Instant::now() + interval.min(now.elapsed() * PAUSE_FACTOR);
        if is_first_save {
            self.first_snapshots_left -= 1;
        }
        match taken {
            Ok(()) => {
                self.waits_since = None;
                self.was_resting = is_resting;
                let store_has_none = !self.has_sent && !self.owns_directory(&self.restored);
                if is_first_save || has_saved && store_has_none {
                    self.due = self.due.min(now + REST);
                }
                Ok(())
            }
            Err(error) if waited >= interval.max(REFUSED_MAX) => Err(error),
            Err(_) => {
                // The next save may be the last complete one.
                self.paused_until = Instant::now() + interval.min(now.elapsed());
                Ok(())
            }
        }
    }

    async fn finish(&mut self, exit: Option<&Exit>) -> TransferResult<()> {
        self.has_exited = true;
        let is_signalled = self.saver.signalled_at.get().is_some();
        let has_failed = !is_signalled && exit.is_none_or(|exit| exit.code != Some(0));
        let seen = match self.watcher.look().await {
            Ok(seen) => seen,
            Err(error) => return self.send(has_failed).await.and(Err(error)),
        };

        let path = &self.spec.path;
        let has_advanced = seen.files.below(path).has_advanced(&self.restored.below(path));
        let is_doubtful = if self.has_sent { !self.was_resting } else { has_failed || !has_advanced };
        // It may be unable to read its checkpoint. The masters conclude that from failures that leave no new one.
        let is_stuck = has_failed && !self.has_sent && !has_advanced;
        // The times of a copy don't show a second write within one second.
        let may_be_new = self.is_new(&seen.files)
            || seen.is_copy() && seen.files != self.restored && self.owns_directory(&seen.files);
        // After a crash of the machine, files may have lost what the last snapshot has.
        let intact_exit = exit.filter(|exit| exit.code.is_some());

        let mut taken = Ok(());
        if let Some(exit) = intact_exit
            && may_be_new
            && !is_stuck
        {
            // A success vouches for all files.
            let is_success = !has_failed && !is_signalled;
            let marker = if is_success { None } else { self.spec.marker.as_deref() };
            let interruption =
                if is_success || marker.is_some() { None } else { self.interruption(&seen, exit) };
            taken = match interruption {
                Some(reason) => Err(TransferError::Refused(format!(
                    "the task ended in the middle of a save, so the one before it stays: {reason}"
                ))),
                None => self.take(seen, marker, |_, _| true).await,
            };
        }
        self.send(is_doubtful).await?;
        taken
    }

    /// Says how an exit that was no plain success has interrupted a save, if it has.
    fn interruption(&self, seen: &Sighting, exit: &Exit) -> Option<String> {
        // The agent may have been away since.
        let at = exit.at.map_or(seen.at, |at| Duration::from_millis(at.millis()).min(seen.at));
        let history = &seen.history;
        let is_killed = exit.out_of_memory || exit.code == Some(KILLED);
        let own_end_after = if is_killed { None } else { self.saver.signalled_at.get().copied() };
        let is_abrupt = is_killed || own_end_after.is_none() && exit.code > Some(SIGNAL_BASE);

        let lag = match own_end_after {
            Some(signalled_at) if exit.code == Some(0) => history.lag_from_before(signalled_at, at),
            Some(signalled_at) => history.lag_after_signal(signalled_at, at),
            None if is_abrupt => history.lag(at),
            None => {
                let of_workdir = self.watcher.workdir.as_ref().map(|workdir| workdir.inputs.clone());
                history.lag_of_own_files(&of_workdir.unwrap_or_default().or(&self.watcher.inputs), at)
            }
        };
        if let Some(lag) = lag {
            return Some(lag.to_string());
        }
        // The program has ended as it meant to, and may have emptied a file of its own accord.
        if exit.code == Some(0) {
            return None;
        }
        let incomplete = if is_abrupt { history.cut_short(at) } else { history.emptied(at) };
        incomplete.map(|path| format!("{} is incomplete", path.display()))
    }

    /// Takes a snapshot of files that were just `seen`. They may change meanwhile, so what it has got must pass `is_complete`.
    async fn take(
        &mut self,
        seen: Sighting,
        marker: Option<&str>,
        is_complete: impl Fn(&SaveHistory, Duration) -> bool,
    ) -> TransferResult<()> {
        let (saver, path, listed) = (self.saver, &self.spec.path, &seen.files);
        let marker = if self.owns_directory(listed) { marker } else { None };
        let check = |listed: &FileListing| {
            marker.map_or(Ok(()), |it| listed.check_marker(it).map_err(TransferError::Refused))
        };
        check(listed)?;

        let selection = self.selection(&seen);
        let baselines = self.sent.as_ref().map(|(baselines, _)| baselines.clone()).unwrap_or_default();
        let snapshot = |writers| saver.snapshot(selection.clone(), writers, baselines.clone());
        // A copy was made while the task ran, so it is too late to freeze that.
        let cgroup =
            if seen.is_copy() { None } else { saver.runtime.cgroup(&saver.task).await.ok().flatten() };
        let frozen = match cgroup {
            Some(name) => snapshot([(saver.task.clone(), Cgroup::new(name))].into()).await.ok(),
            None => None,
        };
        let (is_frozen, taken) = match frozen {
            Some(taken) => (true, taken),
            None => (false, snapshot(TaskGroups::new()).await?),
        };

        // Another copy of a container that has exited would be the same.
        let after =
            if self.has_exited && seen.is_copy() { listed.clone() } else { self.watcher.look().await?.files };
        check(&after)?;
        let is_of_one_instant = (is_frozen || after.below(path).has_only_grown(&listed.below(path)))
            && marker.is_none_or(|marker| after.below(marker) == listed.below(marker))
            && !selection.left_out.is_newer_than(&after);
        let got = taken.listing(&listed.or(&seen.workdir_inputs())).or(&seen.workdir_inputs()).below(path);
        let (mut history, now) = (seen.history.clone(), since_1970());
        history.observe(&got, now);
        if !is_of_one_instant || self.owns_directory(listed) && !is_complete(&history, now) {
            return Err(TransferError::Refused(format!("{path} changes faster than it can be copied")));
        }

        let _only_for_a_restart = saver.in_sandbox(move |sandbox| got.write(sandbox, CAPTURED_FILE)).await;
        self.captured_changes = seen.history.changes();
        self.captured = seen.files;
        self.unsent = Some(taken);
        Ok(())
    }

    /// Returns what a snapshot is to have.
    fn selection(&self, seen: &Sighting) -> Selection {
        let (path, owns_directory) = (&self.spec.path, self.owns_directory(&seen.files));
        let mut paths = self.watcher.paths.clone();
        let mut left_out = seen.files.shared_with(&self.watcher.inputs);
        if owns_directory {
            left_out.remove_below(path);
        } else {
            // A path of results that is the same has nothing either.
            paths.retain(|other| other != path);
        }

        let only_user = self.watcher.workdir.as_ref().and_then(|workdir| workdir.only_user);
        let workdir = seen.workdir.clone().map(|view| {
            let mut left_out = view.unchanged.clone();
            if owns_directory && only_user.is_none() {
                left_out.remove_below(path);
            }
            let places = paths.iter().filter_map(|path| sandbox_path(path));
            let places = places.filter(|place| seen.is_in_workdir(place)).collect();
            WorkdirSelection { view, places, left_out, only_user }
        });
        Selection { paths, left_out, workdir }
    }

    async fn send(&mut self, is_doubtful: bool) -> TransferResult<()> {
        let Some(snapshot) = &self.unsent else { return Ok(()) };
        let kind = SaveKind::Checkpoint { is_doubtful };
        let saved = self.saver.trees.save(vec![snapshot.files.clone()], snapshot.paths.clone(), kind).await;
        // A damaged block would otherwise never be read from the sandbox again.
        self.sent = None;
        self.sent = Some((snapshot.baselines.clone(), saved?));
        self.unsent = None;
        Ok(())
    }
}
