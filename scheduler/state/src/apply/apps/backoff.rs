//! Updates the launch delay of an app after failures, starts and resets (marathon.md section 5.5). No timer
//! clears an expired delay: readers compare it with the time.
//!
//! A log of 0.2 is replayed by other rules ([`DelayRules`]).

use base::ids::AppId;
use base::time::Timestamp;
use spec::app::App;

use crate::apply::ApplyContext;
use crate::model::{Event, LaunchDelay, Outcome, RefusalReason, Task};
use crate::past::OldRule;

/// Shortest delay after a failure. An app that wants no back-off gets this one each time, so that tasks which
/// end at once are not started many times a second.
const DELAY_MILLIS_MIN: u64 = 1_000;

impl ApplyContext<'_> {
    /// Begins or grows the delay after a task has failed. Tasks of a definition that is not started any more do
    /// not delay others.
    pub(in crate::apply) fn grow_delay(&mut self, task: &Task) {
        let (now, is_started_again) = (self.state.now, self.is_started_again(task));
        let rules = self.delay_rules();
        let Some(entry) = self.entry_of(&task.id).filter(|_| is_started_again) else {
            return;
        };
        entry.delay = Some(rules.next_delay(&entry.app, entry.delay, task.staged_at, now));
        let app = entry.app.id.clone();
        self.emit(Event::DelayChanged { id: app });
    }

    /// Grows the delay after a failed health check has ended a task.
    pub(in crate::apply) fn grow_delay_of_unhealthy(&mut self, task: &Task) {
        if self.delay_rules() != DelayRules::BeforeReleases {
            self.grow_delay(task);
        }
    }

    /// Measures the delay from now, with the same length, because a task of the app has started to run.
    pub(in crate::apply) fn advance_delay(&mut self, task: &Task) {
        let delay = self.state.app_of(&task.id).and_then(|entry| entry.delay);
        let Some(delay) = delay.filter(|_| self.is_started_again(task)) else {
            return;
        };
        let (now, rules) = (self.state.now, self.delay_rules());
        let Some(entry) = self.entry_of(&task.id) else {
            return;
        };
        entry.delay = rules.advanced(&entry.app, delay, now);
        let app = entry.app.id.clone();
        self.emit(Event::DelayChanged { id: app });
    }

    pub(in crate::apply) fn reset_delay_of(&mut self, app: &AppId) -> Result<Outcome, RefusalReason> {
        self.state.app(app).ok_or_else(|| RefusalReason::NoApp(app.clone()))?;
        self.clear_delay(app);
        Ok(Outcome::Done)
    }

    /// Ends the delay of an app, if there is one.
    pub(in crate::apply) fn clear_delay(&mut self, app: &AppId) {
        if self.entry_mut(app).is_some_and(|entry| entry.delay.take().is_some()) {
            self.emit(Event::DelayChanged { id: app.clone() });
        }
    }

    fn is_started_again(&self, task: &Task) -> bool {
        self.state.app_of(&task.id).is_some_and(|entry| self.state.starts_tasks_like(entry, task))
    }

    fn delay_rules(&self) -> DelayRules {
        if self.state.follows(OldRule::EachFailureGrowsDelay) {
            DelayRules::BeforeReleases
        } else {
            DelayRules::Current
        }
    }
}

/// How delays grow and end. All masters must follow the same rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DelayRules {
    Current,
    /// Every failure makes the delay longer, also of tasks that fail together. Its maximum counts from the failure and not from the
    /// end of the delay, so that a delay which has reached it starts over. There is no shortest delay, and none after failed health
    /// checks.
    BeforeReleases,
}

impl DelayRules {
    /// Returns the delay after the failure of a task that was placed at `staged_at`. Only failures in a row make it longer:
    /// if all tasks of a large app fail at once, for example because a database restarts, the next ones do not wait for
    /// minutes.
    fn next_delay(
        self,
        app: &App,
        delay: Option<LaunchDelay>,
        staged_at: Timestamp,
        now: Timestamp,
    ) -> LaunchDelay {
        let grown_at = if self == Self::Current { now } else { Timestamp::default() };
        let unexpired = delay.and_then(|delay| self.unexpired(app, delay, now));
        let begun_at = unexpired.map_or(grown_at, |delay| delay.begun_at);
        if self.is_constant(app) {
            // Further failures do not move the end of a delay. Otherwise an app with many tasks would never start one again.
            let current = delay.filter(|delay| delay.until() > now);
            let next = LaunchDelay { millis: DELAY_MILLIS_MIN, since: now, grown_at, begun_at };
            return current.unwrap_or(next);
        }
        let millis = match unexpired {
            Some(delay) if staged_at < delay.grown_at && delay.until() > now => return delay,
            Some(delay) if staged_at < delay.grown_at => return LaunchDelay { since: now, ..delay },
            Some(delay) => (delay.millis as f64 * app.backoff_factor) as u64,
            None => u64::from(app.backoff_seconds) * 1000,
        };
        LaunchDelay { millis: millis.min(max_millis(app)), since: now, grown_at, begun_at }
    }

    /// Returns the delay after a task has started to run.
    fn advanced(self, app: &App, delay: LaunchDelay, now: Timestamp) -> Option<LaunchDelay> {
        let unexpired = self.unexpired(app, delay, now);
        if self.is_constant(app) {
            unexpired
        } else {
            unexpired.map(|delay| LaunchDelay { since: now, ..delay })
        }
    }

    /// Returns the delay, or `None` if it ended longer ago than the longest possible delay takes: then the
    /// next failure starts with the shortest one.
    fn unexpired(self, app: &App, delay: LaunchDelay, now: Timestamp) -> Option<LaunchDelay> {
        let is_unexpired = match self {
            Self::Current => delay.is_unexpired(app, now),
            Self::BeforeReleases => now.millis_since(delay.since) <= max_millis(app),
        };
        is_unexpired.then_some(delay)
    }

    /// Whether the app wants no back-off, and gets [`DELAY_MILLIS_MIN`].
    fn is_constant(self, app: &App) -> bool {
        self != Self::BeforeReleases && (app.backoff_seconds == 0 || app.max_launch_delay_seconds == 0)
    }
}

fn max_millis(app: &App) -> u64 {
    u64::from(app.max_launch_delay_seconds) * 1000
}
