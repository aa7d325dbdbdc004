//! The runs of an app with a `schedule`. Between them it counts as finished, so it has no task, and no deployment waits for one.
//!
//! A run happens at most once: a task that has started ends its run, however it ends, unless `restart` allows another attempt. Runs
//! never overlap, and a change of the app lets the present one finish.

use base::time::Timestamp;
use spec::app::App;

use crate::model::AppEntry;
use crate::model::tasks::task_inputs::FinishedCounts;

/// How the runs of an app stand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScheduledRuns {
    /// The schedule has been followed up to this time.
    pub planned_until: Timestamp,
    /// Since when a run is wanted that has not ended.
    pub due_since: Option<Timestamp>,
    /// The failed attempts of that run.
    pub retried: u32,
    /// Whether a start was left out because of that run.
    pub has_skipped: bool,
    /// When the last run ended.
    pub ended_at: Option<Timestamp>,
    /// Whether that run has failed.
    pub has_failed: bool,
}

base::tagged_fields!(ScheduledRuns {
    1 planned_until;
    2 due_since = None;
    3 retried = 0;
    4 has_skipped = false;
    5 ended_at = None;
    6 has_failed = false;
});
base::serde_as_tagged_fields!(ScheduledRuns);

impl ScheduledRuns {
    /// Begins a run, unless one is under way.
    pub(crate) fn start(&mut self, now: Timestamp) {
        self.has_skipped = self.due_since.is_some();
        self.due_since.get_or_insert(now);
    }

    pub(crate) fn end(&mut self, now: Timestamp, has_failed: bool) {
        *self =
            Self { planned_until: self.planned_until, ended_at: Some(now), has_failed, ..Self::default() };
    }
}

impl AppEntry {
    /// Returns how the runs stand; the default for an app without a schedule.
    pub fn runs(&self) -> ScheduledRuns {
        self.scheduled_runs.as_deref().copied().unwrap_or_default()
    }

    /// Returns when a definition's schedule next starts a run.
    pub fn next_run_of(&self, app: &App) -> Option<Timestamp> {
        app.schedule.as_ref().filter(|_| app.instances > 0)?.next_run(self.runs().planned_until)
    }

    /// Returns the counts of a definition with a schedule.
    pub(in crate::model) fn finished_between_runs(&self, app: &App) -> FinishedCounts {
        let succeeded = if self.runs().due_since.is_some() { 0 } else { app.instances };
        FinishedCounts { succeeded, ..FinishedCounts::default() }
    }

    /// Follows the schedule of the next definition from now on, if it has other times. A restart runs the app at once.
    pub(crate) fn follow_schedule(&mut self, next: &App, is_restart: bool, now: Timestamp) {
        if next.schedule.is_none() {
            self.scheduled_runs = None;
            return;
        }
        let is_same =
            self.scheduled_runs.is_some() && next.schedule == self.app.schedule && self.app.instances > 0;
        let runs = self.scheduled_runs.get_or_insert_default();
        if next.instances == 0 {
            **runs = ScheduledRuns::default();
        } else if is_restart {
            runs.due_since.get_or_insert(now);
        }
        if !is_same {
            runs.planned_until = now;
        }
    }
}
