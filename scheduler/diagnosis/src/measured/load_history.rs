//! The load of each app within the last week, which all masters keep, and the leader's peaks within the last day. Pure.

use std::collections::BTreeMap;

use base::ids::AppId;
use base::time::Timestamp;
use planner::bad_releases::suspect_change;
use routes::Answers;
use serde::{Deserialize, Serialize};
use spec::streams::usage_history::HISTORY_MILLIS;
use state::State;

use super::load::LoadMeter;
pub use super::load_series::LoadPoint;
use super::load_series::{BucketWidths, ChartRange, LoadSeries};
use super::visitor_errors::{self, FailingRoutes};

/// Time between two points in a small cluster.
const STEP_MILLIS: u64 = 15_000;
/// For each so many apps or tasks the points are one step further apart. That bounds their memory, and the time to measure them.
const APPS_PER_STEP: usize = 1_000;
const TASKS_PER_STEP: usize = 20_000;
/// Peaks are kept by periods of this length, and so many of them.
const PERIOD_MILLIS: u64 = 6 * 60 * 60 * 1000;
const PERIODS_KEPT: usize = 5;
/// Time that a task has to run before its CPU counts for the peaks. Programs may use much more while they start.
const START_MILLIS: u64 = 60_000;
/// So many points say what was usual for an app.
const USUAL_POINTS: usize = 8;
const MEBIBYTE: f32 = 1024.0 * 1024.0;

/// What single tasks of one configuration have used over some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsePeaks {
    /// The version of the configuration.
    pub config: Timestamp,
    /// Times of the first and the last measurement.
    pub from: Timestamp,
    /// See `from`.
    pub until: Timestamp,
    /// Number of measurements.
    pub samples: u32,
    /// The sum of the cores that the average task used in each.
    pub cpus_sum: f32,
    /// The most cores that a task used.
    pub cpus: f32,
    /// The most MiB that a task used.
    pub mem: f32,
}

impl UsePeaks {
    fn followed_by(self, later: Self) -> Self {
        Self {
            until: later.until,
            samples: self.samples + later.samples,
            cpus_sum: self.cpus_sum + later.cpus_sum,
            cpus: self.cpus.max(later.cpus),
            mem: self.mem.max(later.mem),
            ..self
        }
    }
}

#[derive(Debug, Default)]
struct AppHistory {
    series: LoadSeries,
    periods: Vec<UsePeaks>,
}

impl AppHistory {
    fn add_peaks(&mut self, new: UsePeaks) {
        let kept_millis = PERIODS_KEPT as u64 * PERIOD_MILLIS;
        self.periods.retain(|old| old.config == new.config && new.from.millis_since(old.from) < kept_millis);
        match self.periods.last_mut().filter(|last| new.from.millis_since(last.from) < PERIOD_MILLIS) {
            Some(last) => *last = last.followed_by(new),
            None => {
                self.periods.reserve_exact(1);
                self.periods.push(new);
            }
        }
    }
}

/// The history of all apps that have had tasks or traffic within the last week.
#[derive(Debug, Default)]
pub struct LoadHistory(BTreeMap<AppId, AppHistory>);

impl LoadHistory {
    /// Returns the time from one point to the next, in milliseconds.
    pub fn step_millis(state: &State) -> u64 {
        let steps = state.apps.len().div_ceil(APPS_PER_STEP).max(state.tasks.len().div_ceil(TASKS_PER_STEP));
        (STEP_MILLIS * steps as u64).clamp(STEP_MILLIS, HISTORY_MILLIS / 4)
    }

    /// Returns that time for each [`ChartRange`]: in a small cluster 5 minutes for a day, and 30 for a week. These two grow only with
    /// the apps, so that a burst of tasks does not thin out the past.
    pub fn steps_millis(state: &State) -> BucketWidths {
        let step = STEP_MILLIS * state.apps.len().div_ceil(APPS_PER_STEP).max(1) as u64;
        let measured = Self::step_millis(state);
        [measured, measured.max(20 * step), 120 * step]
    }

    /// Adds what was stored or what another master has, and forgets what is too old or belongs to removed apps.
    pub fn merge(&mut self, mut added: BTreeMap<AppId, LoadSeries>, state: &State, now: Timestamp) {
        for app in added.keys() {
            self.0.entry(app.clone()).or_default();
        }
        let widths = Self::steps_millis(state);
        self.0.retain(|app, AppHistory { series, periods }| {
            series.merge(added.remove(app).unwrap_or_default(), widths, now);
            if periods.last().is_some_and(|last| now.millis_since(last.until) >= HISTORY_MILLIS) {
                periods.clear();
            }
            // A master that is catching up may not know the app yet.
            series.latest().is_some_and(|latest| state.app(app).is_some() || state.now < latest)
        });
    }

    /// Returns what has changed after a time, for [`Self::merge`].
    pub fn since(&self, time: Timestamp) -> BTreeMap<AppId, LoadSeries> {
        let changed = self.0.iter().filter(|(_, history)| history.series.latest() > Some(time));
        changed.map(|(app, history)| (app.clone(), history.series.since(time))).collect()
    }

    /// Returns the time of the latest point.
    pub fn latest(&self) -> Option<Timestamp> {
        self.0.values().filter_map(|history| history.series.latest()).max()
    }

    /// Forgets the peaks, which would miss what happens under another leader.
    pub fn forget_peaks(&mut self) {
        self.0.values_mut().for_each(|history| history.periods.clear());
    }

    /// Adds a point for each app, and forgets what is too old or belongs to removed apps.
    pub fn record(&mut self, meter: &mut LoadMeter<'_>) {
        let (state, now) = meter.moment();
        self.0.retain(|app, _| state.app(app).is_some());
        self.merge(BTreeMap::new(), state, now);
        for app in state.apps.values().filter(|entry| !entry.is_removed).map(|entry| &entry.app) {
            let (tasks, traffic) = (meter.tasks(&app.id), meter.traffic(&app.id));
            if tasks.is_empty() && traffic.is_none_or(|rates| rates.requests + rates.errors == 0.0) {
                continue;
            }
            let start = if tasks.is_empty() { [f32::NAN; 2] } else { [0.0; 2] };
            let (mut cpus, mut mem, mut started) = (start, start, 0);
            let mut peaks =
                UsePeaks { config: app.config_version(), from: now, until: now, ..UsePeaks::default() };
            for (task, used) in &tasks {
                let (cores, mib) = (used.cpus_milli as f32 / 1000.0, used.mem_bytes as f32 / MEBIBYTE);
                cpus = [cpus[0] + cores, cpus[1] + task.app.cpus as f32];
                mem = [mem[0] + mib, mem[1] + task.app.mem as f32];
                if task.is_outdated(app) {
                    continue;
                }
                peaks.mem = peaks.mem.max(mib);
                if task.started_at.is_some_and(|at| now.millis_since(at) >= START_MILLIS) {
                    (peaks.cpus, peaks.cpus_sum, started) =
                        (peaks.cpus.max(cores), peaks.cpus_sum + cores, started + 1);
                }
            }
            (peaks.samples, peaks.cpus_sum) = (started.min(1), peaks.cpus_sum / started.max(1) as f32);
            let known = |value: Option<f64>| value.map_or(f32::NAN, |value| value as f32);
            let history = self.0.entry(app.id.clone()).or_default();
            history.add_peaks(peaks);
            let point =
                LoadPoint {
                    at: now,
                    tasks: tasks.len() as u32,
                    cpus,
                    mem,
                    requests: known(traffic.map(|rates| rates.requests)),
                    // The maintenance page has the status 503.
                    errors: known(traffic.map(|rates| {
                        if state.maintenance_of(&app.id).is_some() { 0.0 } else { rates.errors }
                    })),
                    latency: [0.5, 0.95]
                        .map(|share| known(traffic.and_then(|rates| rates.latency_millis(share)))),
                };
            history.series.add(point, Self::steps_millis(state));
        }
    }

    /// Returns the points of an app within the last hour, the oldest first.
    pub fn points(&self, app: &AppId) -> Vec<LoadPoint> {
        self.points_within(app, ChartRange::Hour)
    }

    /// The same for any range.
    pub fn points_within(&self, app: &AppId, range: ChartRange) -> Vec<LoadPoint> {
        self.0.get(app).map(|history| history.series.points(range)).unwrap_or_default()
    }

    /// Returns the apps whose visitors get errors.
    pub fn failing_routes(&self, state: &State, now: Timestamp) -> FailingRoutes {
        let step = Self::step_millis(state);
        let of = |history: &AppHistory| visitor_errors::find(history.series.latest_points(), step, now);
        self.0.iter().filter_map(|(app, history)| of(history).map(|errors| (app.clone(), errors))).collect()
    }

    /// Returns what each app had answered in the minutes before the change that its visitors now put to the test.
    pub fn answers_before_changes(&self, state: &State) -> Vec<(AppId, Answers)> {
        let seconds = Self::step_millis(state) as f32 / 1000.0;
        let of = |(app, history): (&AppId, &AppHistory)| {
            let change = suspect_change(state, state.app(app)?);
            let visited =
                history.series.latest_points().filter(|point| point.at < change && point.requests > 0.0);
            let mut answers = Answers::default();
            for point in visited.take(USUAL_POINTS) {
                let count = |rate: f32| (rate * seconds).round() as u64;
                answers += Answers { requests: count(point.requests), errors: count(point.errors) };
            }
            (answers.requests > 0).then(|| (app.clone(), answers))
        };
        self.0.iter().filter_map(of).collect()
    }

    /// Returns the peaks of each app, since its configuration changed and for a little more than a day.
    pub fn peaks(&self) -> BTreeMap<AppId, UsePeaks> {
        let of = |history: &AppHistory| history.periods.iter().copied().reduce(UsePeaks::followed_by);
        self.0.iter().filter_map(|(app, history)| Some((app.clone(), of(history)?))).collect()
    }
}
