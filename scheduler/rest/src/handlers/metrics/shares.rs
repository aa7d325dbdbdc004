//! Metrics of how the cluster is shared: quotas, shares, waiting times and evictions. Only the leader shows them. The counters of
//! evictions and of runs are in the replicated state, so they continue after a failover.

use std::cmp::Reverse;

use api::{PartialAmounts, QuotaInfo};
use base::ids::GroupId;
use base::time::Timestamp;
use planner::queue::{QueueView, WAIT_BOUNDS_SECONDS, WaitTimes};
use state::{EvictionCause, RUN_WAIT_SECONDS, RunInfo, State};
use views::json::shares::quota_list;

use super::Samples;
use crate::limits::METRICS_APPS_MAX;

const MEBIBYTE: f64 = 1024.0 * 1024.0;

/// The name of a metric, and how its value is read from amounts.
type AmountMetric = (&'static str, fn(&PartialAmounts) -> Option<f64>);

const AMOUNTS: [AmountMetric; 4] = [
    ("gantry_group_cpus", |amounts| amounts.cpus),
    ("gantry_group_memory_bytes", |amounts| Some(amounts.mem? as f64 * MEBIBYTE)),
    ("gantry_group_disk_bytes", |amounts| Some(amounts.disk? as f64 * MEBIBYTE)),
    ("gantry_group_gpus", |amounts| Some(amounts.gpus? as f64)),
];

/// The groups that have metrics, and the work that waits.
#[derive(Debug)]
pub(super) struct ShareMetrics {
    groups: Vec<QuotaInfo>,
    left_out: usize,
    /// By share group: the number of apps and runs that wait, and the longest wait in milliseconds.
    queues: Vec<(GroupId, u64, u64)>,
    app_waits: WaitTimes,
    waiting_runs: usize,
    longest_wait_millis: u64,
}

impl ShareMetrics {
    /// Reads a state. Of too many groups those with the largest shares, and with the longest waits, have metrics.
    pub(super) fn of(state: &State, queue: &QueueView, now: Timestamp) -> Self {
        let mut groups = quota_list(state, &GroupId::root()).quotas;
        let left_out = groups.len().saturating_sub(METRICS_APPS_MAX);
        groups.sort_by(|one, other| other.share.total_cmp(&one.share));
        groups.truncate(METRICS_APPS_MAX);
        let mut queues = queue.waiting_by_group();
        for group in state.shares().keys() {
            queues.entry(group.clone()).or_insert((0, now));
        }
        let mut queues: Vec<_> = queues
            .into_iter()
            .map(|(group, (count, since))| (group, count, now.millis_since(since)))
            .collect();
        queues.sort_by_key(|(.., millis)| Reverse(*millis));
        queues.truncate(METRICS_APPS_MAX);
        let runs = state.runs.values().filter(|run| !run.is_ending());
        let waiting = runs.filter(|run| {
            let RunInfo { id, attempts, evictions, .. } = &run.info;
            attempts.is_empty() && evictions.is_empty() && state.tasks_of_run(id).next().is_none()
        });
        let waits: Vec<u64> = waiting.map(|run| now.millis_since(run.info.created_at)).collect();
        let longest_wait_millis = waits.iter().copied().max().unwrap_or_default();
        Self {
            groups,
            left_out,
            queues,
            app_waits: queue.service_waits,
            waiting_runs: waits.len(),
            longest_wait_millis,
        }
    }

    /// Returns the number of groups without metrics.
    pub(super) fn left_out(&self) -> usize {
        self.left_out
    }

    pub(super) fn add_to(&self, samples: &mut Samples, state: &State) {
        for QuotaInfo { group, share, .. } in &self.groups {
            samples.gauge_with("gantry_group_share_ratio", &[("group", group)], *share);
        }
        for (name, value) in AMOUNTS {
            for QuotaInfo { group, guarantee, maximum, used, .. } in &self.groups {
                for (kind, amounts) in [("reserved", used), ("guarantee", guarantee), ("maximum", maximum)] {
                    if let Some(value) = value(amounts) {
                        samples.gauge_with(name, &[("group", group), ("kind", kind)], value);
                    }
                }
            }
        }
        let submitters = state.shares_of_submitters().iter().take(METRICS_APPS_MAX);
        let submitters = Vec::from_iter(
            submitters
                .map(|((group, name), held)| ([("group", group.as_str()), ("submitter", &**name)], held)),
        );
        for (labels, held) in &submitters {
            samples.gauge_with("gantry_submitter_cpus", labels, held.cpus_milli as f64 / 1000.0);
        }
        for (labels, held) in &submitters {
            samples.gauge_with("gantry_submitter_gpus", labels, held.gpus as f64);
        }
        for (group, count, _) in &self.queues {
            samples.gauge_with("gantry_group_queue_length", &[("group", group.as_str())], *count as f64);
        }
        for (group, _, millis) in &self.queues {
            samples.gauge_with(
                "gantry_group_queue_oldest_seconds",
                &[("group", group.as_str())],
                *millis as f64 / 1000.0,
            );
        }
        let WaitTimes { counts, count, sum_millis } = self.app_waits;
        let counts = counts.into_iter().chain([count]);
        samples.histogram(
            "gantry_app_wait_seconds",
            &WAIT_BOUNDS_SECONDS,
            counts,
            sum_millis as f64 / 1000.0,
        );
        samples.gauge("gantry_queue_runs", self.waiting_runs as f64);
        samples.gauge("gantry_queue_oldest_run_seconds", self.longest_wait_millis as f64 / 1000.0);
        let counters = &state.queue_counters;
        for (cause, count) in EvictionCause::ALL.into_iter().zip(counters.evictions) {
            samples.counter_with("gantry_evictions_total", &[("cause", cause.name())], count as f64);
        }
        for (direction, count) in [("grow", counters.growths), ("shrink", counters.shrinkings)] {
            samples.counter_with("gantry_run_resizes_total", &[("direction", direction)], count as f64);
        }
        let elastic = Vec::from_iter(state.runs.values().filter(|run| run.job.is_elastic()));
        let placed: u32 = elastic.iter().map(|run| state.elastic_places(run)).sum();
        let most: u32 = elastic
            .iter()
            .filter_map(|run| run.job.elastic_role())
            .map(spec::job::RoleSpec::most_instances)
            .sum();
        for (kind, count) in [("placed", placed), ("maximum", most)] {
            samples.gauge_with("gantry_elastic_instances", &[("kind", kind)], count.into());
        }
        samples.counter("gantry_backup_tasks_total", counters.backup_tasks);
        samples.counter("gantry_backup_task_wins_total", counters.backup_wins);
        let seconds = counters.run_wait_millis as f64 / 1000.0;
        let counts = counters.run_waits.into_iter().scan(0, |total, count| {
            *total += count;
            Some(*total)
        });
        samples.histogram("gantry_run_wait_seconds", &RUN_WAIT_SECONDS, counts, seconds);
    }
}
