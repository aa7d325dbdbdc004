//! The load of each app within the last hour, and its peaks within the last day. Only the leader has it, in its memory. Pure.

use std::collections::{BTreeMap, VecDeque};

use base::ids::AppId;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::streams::usage_history::HISTORY_MILLIS;
use state::State;

use super::load::LoadMeter;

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
const MEBIBYTE: f32 = 1024.0 * 1024.0;

/// The load of an app at one moment. What was not measured is NaN, which takes half the memory of an `Option`.
#[derive(Clone, Copy, Debug)]
pub struct LoadPoint {
    /// The time.
    pub at: Timestamp,
    /// Tasks that were measured.
    pub tasks: u32,
    /// Cores that they used, and had reserved.
    pub cpus: [f32; 2],
    /// MiB that they used, and had reserved.
    pub mem: [f32; 2],
    /// Requests a second since the point before.
    pub requests: f32,
    /// Errors a second since then.
    pub errors: f32,
    /// The median and the 95th percentile of the time to a response, in milliseconds.
    pub latency: [f32; 2],
}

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
    points: VecDeque<LoadPoint>,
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

/// The history of all apps that have had tasks or traffic within the last hour.
#[derive(Debug, Default)]
pub struct LoadHistory(BTreeMap<AppId, AppHistory>);

impl LoadHistory {
    /// Returns the time from one point to the next, in milliseconds.
    pub fn step_millis(state: &State) -> u64 {
        let steps = state.apps.len().div_ceil(APPS_PER_STEP).max(state.tasks.len().div_ceil(TASKS_PER_STEP));
        (STEP_MILLIS * steps as u64).clamp(STEP_MILLIS, HISTORY_MILLIS / 4)
    }

    /// Adds a point for each app, and forgets what is too old or belongs to removed apps.
    pub fn record(&mut self, meter: &mut LoadMeter<'_>) {
        let (state, now) = meter.moment();
        let points_max = (HISTORY_MILLIS / Self::step_millis(state)) as usize;
        self.0.retain(|app, AppHistory { points, .. }| {
            // The clock may have been set back.
            points.retain(|point| point.at < now && now.millis_since(point.at) < HISTORY_MILLIS);
            points.drain(..(points.len() + 1).saturating_sub(points_max));
            points.shrink_to(points_max);
            state.app(app).is_some() && !points.is_empty()
        });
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
            history.points.push_back(LoadPoint {
                at: now,
                tasks: tasks.len() as u32,
                cpus,
                mem,
                requests: known(traffic.map(|rates| rates.requests)),
                errors: known(traffic.map(|rates| rates.errors)),
                latency: [0.5, 0.95]
                    .map(|share| known(traffic.and_then(|rates| rates.latency_millis(share)))),
            });
        }
    }

    /// Returns the points of an app, the oldest first.
    pub fn points(&self, app: &AppId) -> Vec<LoadPoint> {
        self.0.get(app).into_iter().flat_map(|history| &history.points).copied().collect()
    }

    /// Returns the peaks of each app, since its configuration changed and for a little more than a day.
    pub fn peaks(&self) -> BTreeMap<AppId, UsePeaks> {
        let of = |history: &AppHistory| history.periods.iter().copied().reduce(UsePeaks::followed_by);
        self.0.iter().filter_map(|(app, history)| Some((app.clone(), of(history)?))).collect()
    }
}
