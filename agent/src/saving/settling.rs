//! Decides when a program has finished writing a checkpoint. Pure.
//!
//! A snapshot at an arbitrary instant may have half a file, or files of two steps. Programs compute for longer between two
//! checkpoints than they pause within one, so a directory counts as complete during the longer pauses.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::time::Duration;

use crate::task::Exit;

/// A pause that is long for any program.
const LONG_PAUSE: Duration = Duration::from_secs(2);

/// When a directory has changed. Times count from the start of its task.
#[derive(Debug, Default)]
pub(super) struct WritePauses {
    changed_at: Option<Duration>,
    /// Each recent pause, and until when it counts.
    recent: Vec<(Duration, Duration)>,
}

impl WritePauses {
    pub(super) fn on_change(&mut self, now: Duration) {
        let pause = self.changed_at.replace(now).map_or(now.max(LONG_PAUSE), |before| now - before);
        self.recent.retain(|(_, until)| *until > now);
        // A long pause counts throughout a long write, whose own pauses must not set the standard.
        self.recent.push((pause, now + pause.max(LONG_PAUSE) * 2));
    }

    /// Whether the current pause is one between checkpoints.
    pub(super) fn has_settled(&self, now: Duration) -> bool {
        let longest = self.recent.iter().map(|(pause, _)| *pause).max().unwrap_or_default();
        self.changed_at.is_none_or(|at| now - at >= LONG_PAUSE.min(longest * 2 / 3))
    }

    /// Whether the program is neither writing, nor one that does so all the time.
    pub(super) fn is_idle(&self, now: Duration) -> bool {
        self.changed_at.is_none_or(|at| now - at >= LONG_PAUSE)
    }
}

/// Whether what a task has left is complete. A failure may be a crash in mid-write, unless it answers a notice or SIGTERM.
/// `was_interrupted`: whether SIGTERM, if it came, found the task writing. A launcher then kills its workers, and exits with an
/// ordinary code.
pub(super) fn has_finished_writing(exit: &Exit, had_notice: bool, was_interrupted: Option<bool>) -> bool {
    let was_asked = was_interrupted.map_or(had_notice, |was_writing| !was_writing);
    !exit.out_of_memory
        && !exit.engine_stopped
        && exit.code.is_some_and(|code| code == 0 || code < 128 && was_asked)
}
