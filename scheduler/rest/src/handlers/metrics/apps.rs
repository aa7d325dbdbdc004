//! Metrics of each app. They are bounded: in a large cluster only some apps have them, those that are not well first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use diagnosis::measured::usage::UsageReport;
use diagnosis::problems::{SilentCounts, SilentTasks, repeated_failure, serving_count};
use planner::autoscaling::{ScaleFinding, ScaleHold};
use spec::primitives::resources::Resources;
use spec::wire::ResourceUsage;
use state::agent_condition::ObservedConditions;
use state::{AppEntry, Condition, FailureKind, State};
use views::lookup;

use super::{Samples, sum_measured};
use crate::limits::{METRICS_APPS_MAX, METRICS_USAGE_TASKS_MAX};

/// The name of a metric, and how its value is read from `T`.
type AppMetric<T, V> = (&'static str, fn(&T) -> V);

/// The metrics of all apps that have some.
#[derive(Debug, Default)]
pub(super) struct AppMetrics {
    apps: Vec<MeasuredApp>,
    left_out: usize,
}

/// One app as its metrics show it.
#[derive(Debug)]
struct MeasuredApp {
    entry: Arc<AppEntry>,
    running: usize,
    healthy: usize,
    /// Whether it wants tasks and none serves, as `clusterctl status` counts them.
    is_down: bool,
    /// Whether its tasks fail again and again, also while all of them run.
    is_failing: bool,
    is_stopped: bool,
    has_primary: Option<bool>,
    spare_members: Option<u32>,
    /// What the tasks use together; `None` if that is not added up.
    used: Option<ResourceUsage>,
}

impl AppMetrics {
    /// Measures the apps of a state. `usage` is what the agents have reported. Tasks on silent agents do not count.
    pub(super) fn of(
        state: &State,
        usage: &BTreeMap<AgentId, Arc<UsageReport>>,
        agents: &ObservedConditions,
        now: Timestamp,
    ) -> Self {
        let silent = SilentTasks::of(state, agents);
        let mut entries: Vec<&Arc<AppEntry>> = lookup::apps(state).collect();
        let left_out = entries.len().saturating_sub(METRICS_APPS_MAX);
        if left_out > 0 {
            let is_well = |entry: &AppEntry| {
                is_well(state, entry) && silent.of_app(&entry.app.id) == SilentCounts::default()
            };
            entries.sort_by_cached_key(|entry| (is_well(entry), Reverse(entry.app.instances)));
            entries.truncate(METRICS_APPS_MAX);
            entries.sort_by(|one, other| one.app.id.cmp(&other.app.id));
        }
        let used = (state.tasks.len() <= METRICS_USAGE_TASKS_MAX).then(|| usage_by_app(state, usage));
        let measured = |entry: &Arc<AppEntry>| {
            let used = used.as_ref().map(|used| used.get(&entry.app.id).copied().unwrap_or_default());
            MeasuredApp::of(state, entry, used, &silent.of_app(&entry.app.id), now)
        };
        Self { apps: entries.into_iter().map(measured).collect(), left_out }
    }

    /// Returns the number of apps without metrics.
    pub(super) fn left_out(&self) -> usize {
        self.left_out
    }

    /// Adds the metrics, but for `gantry_metrics_left_out`, which agents have as well.
    pub(super) fn add_to(&self, samples: &mut Samples) {
        let gauges: [AppMetric<MeasuredApp, f64>; 6] = [
            ("gantry_app_instances", |app| {
                f64::from(app.entry.app.instances.saturating_sub(app.entry.finished().succeeded))
            }),
            ("gantry_app_tasks_running", |app| app.running as f64),
            ("gantry_app_tasks_healthy", |app| app.healthy as f64),
            ("gantry_app_down", |app| f64::from(u8::from(app.is_down))),
            ("gantry_app_failing", |app| f64::from(u8::from(app.is_failing))),
            ("gantry_app_release_stopped", |app| f64::from(u8::from(app.is_stopped))),
        ];
        for (name, value) in gauges {
            self.apps.iter().for_each(|app| samples.gauge_with(name, &[app.label()], value(app)));
        }
        let optional: [AppMetric<MeasuredApp, Option<u32>>; 2] = [
            ("gantry_app_primary", |app| app.has_primary.map(u32::from)),
            ("gantry_app_spare_members", |app| app.spare_members),
        ];
        for (name, value) in optional {
            for (app, value) in self.apps.iter().filter_map(|app| Some((app, value(app)?))) {
                samples.gauge_with(name, &[app.label()], f64::from(value));
            }
        }
        let counters: [AppMetric<AppEntry, u32>; 2] = [
            ("gantry_app_restarts_total", |entry| entry.restarts),
            ("gantry_app_memory_kills_total", |entry| entry.memory_kills),
        ];
        for (name, value) in counters {
            let value = |app: &MeasuredApp| f64::from(value(&app.entry));
            self.apps.iter().for_each(|app| samples.counter_with(name, &[app.label()], value(app)));
        }
        for app in &self.apps {
            // Also those that are 0: Prometheus sees an increase only from one sample to the next.
            for kind in FailureKind::ALL {
                let labels = [app.label(), ("kind", kind.name())];
                let count = app.entry.failure_counts.count(kind);
                samples.counter_with("gantry_app_failures_total", &labels, f64::from(count));
            }
        }
        self.add_resources(samples);
    }

    /// Adds the metrics of the apps with `autoscale`.
    pub(super) fn add_autoscaling(&self, samples: &mut Samples, findings: &BTreeMap<AppId, ScaleFinding>) {
        let scaled = || self.apps.iter().filter_map(|app| Some((app, app.entry.app.autoscale?)));
        for (app, autoscale) in scaled() {
            samples.gauge_with("gantry_app_autoscale_max", &[app.label()], f64::from(autoscale.max));
        }
        for (app, _) in scaled() {
            let hold = findings.get(&app.entry.app.id).and_then(|finding| finding.hold.as_ref());
            let is_limited = matches!(hold, Some(ScaleHold::Maximum(_) | ScaleHold::Quota(..)));
            samples.gauge_with(
                "gantry_app_autoscale_limited",
                &[app.label()],
                f64::from(u8::from(is_limited)),
            );
        }
    }

    fn add_resources(&self, samples: &mut Samples) {
        const MEBIBYTE: f64 = 1024.0 * 1024.0;
        let cores = |milli: u64| milli as f64 / 1000.0;
        for app in &self.apps {
            let kinds =
                [("reserved", Some(app.reserved().cpus_milli)), ("used", app.used.map(|it| it.cpus_milli))];
            for (kind, milli) in kinds.into_iter().filter_map(|(kind, milli)| Some((kind, milli?))) {
                samples.gauge_with("gantry_app_cpus", &[app.label(), ("kind", kind)], cores(milli));
            }
        }
        for app in &self.apps {
            let reserved = app.reserved().mem_mib as f64 * MEBIBYTE;
            samples.gauge_with("gantry_app_memory_bytes", &[app.label(), ("kind", "reserved")], reserved);
            if let Some(used) = app.used {
                let labels = [app.label(), ("kind", "used")];
                samples.gauge_with("gantry_app_memory_bytes", &labels, used.mem_bytes as f64);
            }
        }
    }
}

impl MeasuredApp {
    fn of(
        state: &State,
        entry: &Arc<AppEntry>,
        used: Option<ResourceUsage>,
        silent: &SilentCounts,
        now: Timestamp,
    ) -> Self {
        let (settled, unsettled) =
            (entry.task_summary.settled as usize, state.unsettled_tasks(&entry.app.id));
        let running = unsettled.iter().filter(|task| task.condition == Condition::Running).count();
        let healthy = unsettled.iter().filter(|task| task.is_healthy()).count();
        Self {
            entry: entry.clone(),
            running: (settled + running).saturating_sub(silent.running),
            healthy: (settled + healthy).saturating_sub(silent.healthy),
            is_down: entry.app.schedule.is_none()
                && entry.app.instances > entry.finished().succeeded
                && serving_count(state, entry, silent, now) == 0,
            is_failing: repeated_failure(entry, now).is_some(),
            is_stopped: is_stopped(state, entry),
            has_primary: entry.app.primary_check.as_ref().map(|_| state.primary_of(&entry.app.id).is_some()),
            spare_members: state.majority_of(&entry.app.id, |_| false).map(state::Majority::spare),
            used,
        }
    }

    fn label(&self) -> (&'static str, &str) {
        ("app", self.entry.app.id.as_str())
    }

    /// Returns what the active tasks have reserved.
    fn reserved(&self) -> Resources {
        let (one, tasks) = (self.entry.app.resources(), u64::from(self.entry.task_summary.total));
        Resources {
            cpus_milli: one.cpus_milli.saturating_mul(tasks),
            mem_mib: one.mem_mib.saturating_mul(tasks),
            ..Resources::default()
        }
    }
}

fn is_stopped(state: &State, entry: &AppEntry) -> bool {
    let failure = state.deployment_of(&entry.app.id).and_then(|deployment| deployment.failure.as_ref());
    failure.is_some_and(|failure| failure.task.app() == Some(&entry.app.id))
}

/// Whether all wanted tasks of an app serve.
fn is_well(state: &State, entry: &AppEntry) -> bool {
    entry.unsettled.is_empty()
        && entry.task_summary.settled >= entry.app.instances
        && !is_stopped(state, entry)
}

/// Adds up what the tasks of each app use. Agents may still report tasks that have ended.
fn usage_by_app(state: &State, usage: &BTreeMap<AgentId, Arc<UsageReport>>) -> HashMap<AppId, ResourceUsage> {
    let mut by_app: HashMap<AppId, ResourceUsage> = HashMap::new();
    for (agent, report) in usage {
        // Both lists are in the order of their ids, so hardly any task has to be searched among those of all agents.
        let mut own = state.agents.get(agent).into_iter().flat_map(|agent| &agent.tasks).peekable();
        for (id, measured) in report.tasks() {
            let is_own = std::iter::from_fn(|| own.next_if(|own| **own <= id)).any(|own| *own == id);
            let Some(app) = id.app().filter(|_| is_own || state.tasks.contains_key(&id)) else { continue };
            match by_app.get_mut(app) {
                Some(sum) => *sum = sum_measured(*sum, measured),
                None => drop(by_app.insert(app.clone(), measured)),
            }
        }
    }
    by_app
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;
    use spec::wire::Usage;
    use state::LaunchDelay;
    use state::agent_condition::AgentCondition;
    use state::testing::fixture;

    use super::*;

    fn text(state: &State, usage: &BTreeMap<AgentId, Arc<UsageReport>>) -> String {
        let mut samples = Samples::default();
        AppMetrics::of(state, usage, &ObservedConditions::default(), Timestamp::default())
            .add_to(&mut samples);
        samples.prometheus()
    }

    #[test]
    fn an_app_has_its_tasks_and_what_they_reserve_and_use() {
        let mut state = fixture::cluster(&[("a", "")]);
        let app = fixture::app("/shop/web", json!({"instances": 3, "cpus": 0.5, "mem": 64}));
        let app = fixture::add_app(&mut state, app);
        let agent = AgentId::new("a");
        let task = fixture::add_task(&mut state, &app, &agent, &[]);
        let measured = ResourceUsage { cpus_milli: 250, mem_bytes: 7 };
        let gone = "web.instance-11111111-2222-3333-4444-555555555550._app.1".parse().unwrap();
        let usage = Usage { tasks: vec![(task, measured), (gone, measured)], ..Usage::default() };
        let text = text(&state, &[(agent, Arc::new(UsageReport::from(&usage)))].into());
        for line in [
            "gantry_app_instances{app=\"/shop/web\"} 3",
            "gantry_app_tasks_running{app=\"/shop/web\"} 1",
            "gantry_app_failing{app=\"/shop/web\"} 0",
            "gantry_app_restarts_total{app=\"/shop/web\"} 0",
            "gantry_app_failures_total{app=\"/shop/web\",kind=\"exited\"} 0",
            "gantry_app_cpus{app=\"/shop/web\",kind=\"reserved\"} 0.5",
            "gantry_app_cpus{app=\"/shop/web\",kind=\"used\"} 0.25",
            "gantry_app_memory_bytes{app=\"/shop/web\",kind=\"reserved\"} 67108864",
            "gantry_app_memory_bytes{app=\"/shop/web\",kind=\"used\"} 7",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn tasks_on_silent_agents_are_not_healthy() {
        let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
        let app = fixture::add_app(&mut state, fixture::app("/web", json!({"instances": 3})));
        for agent in ["a", "b", "b"] {
            fixture::add_task(&mut state, &app, &AgentId::new(agent), &[]);
        }
        // Alerts go by the last number also while no agent answers, and `clusterctl status` says that nothing is known.
        for (silent, healthy, is_down) in [(&["b"][..], 1, 0), (&["a", "b"][..], 0, 1)] {
            let condition =
                AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
            let conditions = silent.iter().map(|name| (AgentId::new(*name), Arc::new(condition.clone())));
            let agents = ObservedConditions::new(Arc::new(conditions.collect()), Duration::from_secs(5));
            let mut samples = Samples::default();
            AppMetrics::of(&state, &BTreeMap::new(), &agents, Timestamp::default()).add_to(&mut samples);
            let text = samples.prometheus();
            for (name, value) in [
                ("gantry_app_tasks_running", healthy),
                ("gantry_app_tasks_healthy", healthy),
                ("gantry_app_down", is_down),
            ] {
                assert!(text.contains(&format!("{name}{{app=\"/web\"}} {value}\n")), "{text}");
            }
        }
    }

    /// Its tasks count as healthy for the moments that they run.
    #[test]
    fn an_app_whose_tasks_fail_is_down_until_one_has_served_for_a_while() {
        let mut state = fixture::cluster(&[("a", "")]);
        let app = fixture::add_app(&mut state, fixture::app("/web", json!({"instances": 1})));
        let task = fixture::add_task(&mut state, &app, &AgentId::new("a"), &[]);
        let started_at = state.tasks[&task].started_at.unwrap();
        let mut is_down = |delay, millis| {
            let mut entry = AppEntry::clone(&state.apps[&app.id]);
            entry.delay = delay;
            state.apps.insert(app.id.clone(), Arc::new(entry));
            let (agents, now) = (ObservedConditions::default(), started_at.plus_millis(millis));
            let mut samples = Samples::default();
            AppMetrics::of(&state, &BTreeMap::new(), &agents, now).add_to(&mut samples);
            let text = samples.prometheus();
            assert!(text.contains("gantry_app_tasks_healthy{app=\"/web\"} 1\n"), "{text}");
            text.contains("gantry_app_down{app=\"/web\"} 1\n")
        };
        let failed_at = Timestamp::from_millis(1);
        let delay = LaunchDelay { millis: 1, since: failed_at, grown_at: failed_at, begun_at: failed_at };
        assert_eq!([4_999, 5_000].map(|millis| is_down(Some(delay), millis)), [true, false]);
        assert!(!is_down(None, 0), "none has failed");
    }

    #[test]
    fn of_many_apps_those_that_are_not_well_and_the_largest_have_metrics() {
        let mut state = fixture::cluster(&[("a", "")]);
        for number in 0..METRICS_APPS_MAX + 2 {
            fixture::add_app(&mut state, fixture::app(&format!("/x{number:04}"), json!({"instances": 0})));
        }
        fixture::add_app(&mut state, fixture::app("/y-waits", json!({"instances": 1})));
        let agents = ObservedConditions::default();
        let measured = AppMetrics::of(&state, &BTreeMap::new(), &agents, Timestamp::default());
        assert_eq!(measured.left_out(), 3);
        let text = text(&state, &BTreeMap::new());
        assert!(text.contains("gantry_app_instances{app=\"/y-waits\"} 1\n"));
        assert_eq!(text.matches("gantry_app_instances{").count(), METRICS_APPS_MAX);
    }
}
