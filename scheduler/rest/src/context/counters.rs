//! Counts requests and applied events since this master started, for `/metrics`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use axum::http::{Method, StatusCode};
use master::context::MasterContext;
use parking_lot::Mutex;
use state::feasibility::Reason;
use state::{AppliedEntry, Event};
use views::json::task::{mesos_state, state_names};

/// Methods with counters of their own; the last one counts all others.
pub(crate) const HTTP_METHODS: [&str; 5] = ["get", "post", "put", "delete", "other"];

/// Task states with counters of their own.
pub(crate) const MESOS_STATES: [&str; 11] = [
    "TASK_STAGING",
    "TASK_STARTING",
    "TASK_RUNNING",
    "TASK_KILLING",
    "TASK_FINISHED",
    "TASK_FAILED",
    "TASK_KILLED",
    "TASK_ERROR",
    "TASK_UNREACHABLE",
    "TASK_GONE",
    "TASK_DROPPED",
];

/// Counters of one master since it started.
#[derive(Debug, Default)]
pub(crate) struct MetricCounters {
    /// When this master became the leader, if it leads.
    leading_since: Mutex<Option<Instant>>,
    pub requests_active: AtomicU64,
    /// Requests by position in [`HTTP_METHODS`].
    pub requests: [AtomicU64; HTTP_METHODS.len()],
    /// Total duration of requests in milliseconds, by position in [`HTTP_METHODS`].
    pub request_millis: [AtomicU64; HTTP_METHODS.len()],
    /// Responses by the first digit of their status.
    pub responses: [AtomicU64; 5],
    pub deployments: AtomicU64,
    /// Changes that were refused because too many deployments are running.
    pub deployments_dismissed: AtomicU64,
    pub tasks_launched: AtomicU64,
    /// Placements that were no longer valid when they were applied, by position in [`Reason::ALL`]; the last
    /// counter is for tasks that were not wanted any more.
    pub placements_dropped: [AtomicU64; Reason::ALL.len() + 1],
    /// Task updates by position in [`MESOS_STATES`].
    pub task_updates: [AtomicU64; MESOS_STATES.len()],
}

impl MetricCounters {
    /// Creates counters that measure how long this master leads, until they are dropped. Applied entries are
    /// counted by [`Self::count_events`].
    pub fn watching(cluster: &MasterContext) -> Arc<Self> {
        let counters = Arc::new(Self::default());
        let (watching, mut leadership) = (Arc::downgrade(&counters), cluster.watch_leadership());
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                loop {
                    let leading = leadership.borrow_and_update().leading;
                    let Some(counters) = watching.upgrade() else { return };
                    counters.set_leading(leading, Instant::now());
                    drop(counters);
                    if leadership.changed().await.is_err() {
                        return;
                    }
                }
            });
        }
        counters
    }

    fn set_leading(&self, leading: bool, now: Instant) {
        let mut since = self.leading_since.lock();
        *since = leading.then(|| since.unwrap_or(now));
    }

    /// Returns how long this master has led without interruption; 0 if it does not lead.
    pub(crate) fn time_leading(&self, now: Instant) -> Duration {
        let since = *self.leading_since.lock();
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Counts a new request and starts its timer.
    pub(crate) fn start_request(self: &Arc<Self>, method: &Method) -> RequestTimer {
        self.requests_active.fetch_add(1, Relaxed);
        let is_name = |known: &&str| known.eq_ignore_ascii_case(method.as_str());
        let method = HTTP_METHODS.iter().position(is_name).unwrap_or(HTTP_METHODS.len() - 1);
        RequestTimer { tally: Arc::clone(self), method, began: Instant::now() }
    }

    /// Counts the events of an applied entry.
    pub fn count_events(&self, entry: &AppliedEntry) {
        for event in &entry.events {
            match event {
                Event::DeploymentStarted { .. } => add(&self.deployments, 1),
                Event::TaskPlaced { .. } => add(&self.tasks_launched, 1),
                Event::PlacementDropped { reason, .. } => {
                    let position = reason.map_or(Reason::ALL.len(), |reason| reason as usize);
                    add(&self.placements_dropped[position], 1);
                }
                Event::TaskChanged { task, .. } => self.count_task_update(mesos_state(task.condition)),
                Event::TaskEnded { state, .. } => self.count_task_update(state_names(*state).0),
                _ => {}
            }
        }
    }

    fn count_task_update(&self, state: &str) {
        if let Some(position) = MESOS_STATES.iter().position(|known| *known == state) {
            add(&self.task_updates[position], 1);
        }
    }
}

/// Measures a request while it is being answered.
#[derive(Debug)]
pub(crate) struct RequestTimer {
    tally: Arc<MetricCounters>,
    method: usize,
    began: Instant,
}

impl RequestTimer {
    /// Counts the response of a request and its duration.
    pub fn finish(self, status: StatusCode) {
        add(&self.tally.requests[self.method], 1);
        add(&self.tally.request_millis[self.method], self.began.elapsed().as_millis() as u64);
        let class = usize::from(status.as_u16() / 100).saturating_sub(1);
        if let Some(counter) = self.tally.responses.get(class) {
            add(counter, 1);
        }
    }
}

impl Drop for RequestTimer {
    /// Counts the request as no longer active, also if its client has disconnected.
    fn drop(&mut self) {
        self.tally.requests_active.fetch_sub(1, Relaxed);
    }
}

fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_leading_is_counted_from_the_last_election() {
        let (counters, begin) = (MetricCounters::default(), Instant::now());
        let at = |seconds| begin + Duration::from_secs(seconds);
        let led = |seconds| counters.time_leading(at(seconds)).as_secs();
        assert_eq!(led(0), 0);
        counters.set_leading(true, at(1));
        counters.set_leading(true, at(2));
        assert_eq!(led(3), 2);
        counters.set_leading(false, at(3));
        assert_eq!(led(4), 0);
        counters.set_leading(true, at(5));
        assert_eq!(led(6), 1);
    }
}
