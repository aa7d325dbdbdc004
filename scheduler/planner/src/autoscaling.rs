//! Decides how many instances an app with `autoscale` should have: quickly up, and slowly down. Pure.
//!
//! Each reading gives a *demand*: the load of all instances divided by the target of one, for the metric that asks for the most.
//! The app grows when every demand of the last seconds is clearly above its instances, and shrinks to the highest demand of the last
//! minutes. A reading that lacks tasks or ingresses is a lower bound, so it can justify a step up, but never one down. A new leader
//! has no readings, and therefore waits the whole time before its first step down. A task that is killed for memory cannot be measured,
//! and asks for one more instance.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::{App, Autoscale, Limit};
use spec::task::template::ContainerRole;
use spec::wire::ResourceUsage;
use state::{AppEntry, FailureKind, ScaleDecision, ScaleMetric, ScaleReason, State};

/// Time for which the demand has to be higher before a step up.
pub(crate) const UP_AFTER: Duration = Duration::from_secs(4);
/// Time for which it has to be lower before a step down.
pub const DOWN_AFTER: Duration = Duration::from_secs(300);
/// The beginning of that time, in which the load may still have been falling. It does not count for the size of the step.
const FALLING: Duration = Duration::from_secs(20);
/// The demand may be this many times the instances without a step up. Steps down leave it at most equal to them, so a load that
/// wavers by less causes no step back.
const TOLERANCE: f64 = 1.1;
/// Tasks that use this share of their CPU limit are throttled, and their demand is unknown.
const SATURATED_SHARE: f64 = 0.95;
/// It is then taken as this many times their number.
const SATURATED_FACTOR: f64 = 3.0;
/// Time for which kills for memory are taken as those of one overload, while the added tasks start.
const KILLS_TOGETHER: Duration = Duration::from_secs(30);
/// When a task is replaced for failing its health check, the highest demand of this time before stands for as long afterwards.
const AROUND_REPLACEMENT: Duration = Duration::from_secs(10);
/// Longest time between two readings in which nothing counts as missed.
const GAP_MAX: Duration = Duration::from_secs(30);

/// The load of an app at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LoadReading {
    /// Tasks that were measured, and are past their start.
    pub tasks: u32,
    /// Those of them that fail a health check, or have just recovered. They may use less than their share of the load needs.
    pub failing: u32,
    /// What they use together.
    pub used: ResourceUsage,
    /// Requests a second; `None` if no ingress counts them.
    pub requests: Option<f64>,
    /// Whether the requests of some ingress are missing.
    pub are_requests_partial: bool,
}

/// Why the instances of an app do not follow its load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ScaleHold {
    /// It has no instances.
    #[error("the app is suspended")]
    Suspended,
    /// A deployment changes it.
    #[error("a deployment is in progress, is stopped, or was cancelled and has left old tasks")]
    Deployment,
    /// Some tasks are not measured.
    #[error("only {measured} of {wanted} tasks serve and are measured")]
    MissingTasks {
        /// Those that are.
        measured: u32,
        /// All of them.
        wanted: u32,
    },
    /// Its requests are not known.
    #[error("its requests are not known: it needs a route, and every ingress has to report")]
    MissingRequests,
    /// It has its maximum.
    #[error("the load asks for {0} instances, which is more than `max`")]
    Maximum(u32),
    /// A quota allows no more.
    #[error("the load asks for {0} instances, which is more than the quota of {1} allows")]
    Quota(u32, GroupId),
    /// The load has not been low for long enough.
    #[error("fewer instances would do; it shrinks in {0} s if the load stays low")]
    Cooling(u64),
}

/// What the autoscaler has last found for an app. The leader sends it to other masters for their pages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScaleFinding {
    /// The average of an instance, for each metric with a target that is known.
    pub measured: Vec<(ScaleMetric, f64)>,
    /// Why it takes no step, or a smaller one.
    pub hold: Option<ScaleHold>,
}

/// The instances that one reading asks for.
#[derive(Clone, Copy, Debug)]
struct InstanceDemand {
    instances: f64,
    reason: ScaleReason,
}

/// The latest demands of one app.
#[derive(Debug, Default)]
struct DemandWindow {
    /// The oldest first.
    demands: VecDeque<(Duration, InstanceDemand)>,
    /// Since when all readings were complete, and of this version.
    complete_since: Option<(Duration, Timestamp)>,
    /// The app's count of kills for memory at the last reading.
    memory_kills: Option<u32>,
    latest_kills: Option<KillSeries>,
    /// The app's count of tasks that were replaced as unhealthy, at the last reading.
    unhealthy_tasks: u32,
    /// The time of the last such replacement, and the demand before it.
    before_replacement: Option<(Duration, InstanceDemand)>,
}

/// Kills for memory within [`KILLS_TOGETHER`].
#[derive(Clone, Copy, Debug)]
struct KillSeries {
    began: Duration,
    /// The instances at that time.
    instances: u32,
    count: u32,
}

/// What a leader remembers of the apps with `autoscale`.
#[derive(Debug, Default)]
pub struct Autoscaler(BTreeMap<AppId, DemandWindow>);

/// Returns the metrics that have a target, with it.
pub fn targets(autoscale: &Autoscale) -> impl Iterator<Item = (ScaleMetric, u32)> + use<> {
    let all = [
        (ScaleMetric::Cpu, autoscale.cpu_percent),
        (ScaleMetric::Memory, autoscale.mem_percent),
        (ScaleMetric::Requests, autoscale.requests_per_second),
    ];
    all.into_iter().filter_map(|(metric, target)| Some((metric, target?)))
}

impl Autoscaler {
    /// Reads the load of each app with `autoscale`, and returns what it finds and decides. `now` is the time of a clock that does
    /// not jump.
    pub fn decide(
        &mut self,
        state: &State,
        now: Duration,
        mut read: impl FnMut(&AppId) -> LoadReading,
    ) -> Vec<(AppId, ScaleFinding, Option<ScaleDecision>)> {
        let (mut before, mut results) = (std::mem::take(&mut self.0), Vec::new());
        for entry in state.apps.values().filter(|entry| !entry.is_removed) {
            let (id, Some(autoscale)) = (&entry.app.id, &entry.app.autoscale) else { continue };
            let (mut window, reading) = (before.remove(id).unwrap_or_default(), read(id));
            let (demands, measured): (Vec<_>, Vec<_>) = targets(autoscale)
                .filter_map(|(metric, target)| demand(&entry.app, &reading, metric, target))
                .unzip();
            let (step, hold) = match obstacle(state, entry) {
                Some(hold) => {
                    window = DemandWindow::default();
                    (None, Some(hold))
                }
                None => {
                    let missing = missing_data(entry, autoscale, &reading);
                    let highest = demands
                        .iter()
                        .copied()
                        .chain(window.demand_of_kills(entry, now))
                        .chain(window.demand_before_replacement(entry, now))
                        .max_by(by_instances);
                    window.add(now, highest, missing.is_none().then_some(entry.app.version));
                    let (step, hold) = window.step(state, entry, autoscale, now);
                    (step, hold.or(missing))
                }
            };
            let (replaces, from) = (entry.app.version, entry.app.instances);
            let decision = step.map(|(to, reason)| ScaleDecision {
                replaces,
                version: Timestamp::default(),
                from,
                to,
                reason,
            });
            results.push((id.clone(), ScaleFinding { measured, hold }, decision));
            self.0.insert(id.clone(), window);
        }
        results
    }
}

fn by_instances(one: &InstanceDemand, other: &InstanceDemand) -> std::cmp::Ordering {
    one.instances.total_cmp(&other.instances)
}

/// Returns what rules out any step. Scaling an app with outdated tasks would resume the release that somebody has cancelled.
fn obstacle(state: &State, entry: &AppEntry) -> Option<ScaleHold> {
    let id = &entry.app.id;
    let is_deployed = state.deployment_of(id).is_some_and(|it| !state.is_autoscaling(it));
    let has_old_tasks = || state.tasks_of(id).any(|task| task.is_wanted_but_outdated(&entry.app));
    match entry.app.instances {
        0 => Some(ScaleHold::Suspended),
        _ => (is_deployed || has_old_tasks()).then_some(ScaleHold::Deployment),
    }
}

fn missing_data(entry: &AppEntry, autoscale: &Autoscale, reading: &LoadReading) -> Option<ScaleHold> {
    // Instances that have found no place carry no load, and must not keep the app from shrinking.
    let wanted = entry.app.instances.min(entry.task_summary.total).max(1);
    let measured = reading.tasks.saturating_sub(reading.failing);
    targets(autoscale).find_map(|(metric, _)| match metric {
        ScaleMetric::Requests => {
            (reading.requests.is_none() || reading.are_requests_partial).then_some(ScaleHold::MissingRequests)
        }
        _ => (measured < wanted).then_some(ScaleHold::MissingTasks { measured, wanted }),
    })
}

/// Returns the demand for one metric, and the average of an instance.
fn demand(
    app: &App,
    reading: &LoadReading,
    metric: ScaleMetric,
    target: u32,
) -> Option<(InstanceDemand, (ScaleMetric, f64))> {
    let tasks = f64::from(reading.tasks);
    let (total, among) = match metric {
        ScaleMetric::Cpu => (reading.used.cpus_milli as f64 / 10.0 / app.cpus, tasks),
        ScaleMetric::Memory => (100.0 * reading.used.mem_bytes as f64 / (app.mem * 1024.0 * 1024.0), tasks),
        ScaleMetric::Requests => (reading.requests?, f64::from(app.instances)),
    };
    let (measured, mut instances) = (total / among, total / f64::from(target));
    let is_used_up = |quota: f64| measured >= 100.0 * SATURATED_SHARE * quota / app.cpus;
    if metric == ScaleMetric::Cpu && measured >= target.into() && cpu_quota(app).is_some_and(is_used_up) {
        instances = instances.max(SATURATED_FACTOR * tasks);
    }
    let reason = ScaleReason::Load { metric, measured: measured.ceil() as u32, target };
    (measured.is_finite() && instances.is_finite())
        .then_some((InstanceDemand { instances, reason }, (metric, measured)))
}

/// Returns the cores at which the kernel throttles the main containers of a task; `None` unless each has a quota.
fn cpu_quota(app: &App) -> Option<f64> {
    let main = app.template().containers().filter(|container| container.role == ContainerRole::Main);
    main.map(|container| quota_of_container(&container.definition())).sum()
}

fn quota_of_container(app: &App) -> Option<f64> {
    let parameter = |key: &str| {
        let parameters = &app.container.as_ref()?.docker.as_ref()?.parameters;
        let value = parameters.iter().rfind(|parameter| parameter.key == key)?.value.parse::<f64>();
        value.ok().filter(|number| *number > 0.0)
    };
    let of_period = || Some(parameter("cpu-quota")? / parameter("cpu-period").unwrap_or(100_000.0));
    parameter("cpus").or_else(of_period).or_else(|| match app.resource_limits.as_ref()?.cpus? {
        Limit::Amount(cpus) => Some(cpus),
        Limit::Unlimited => None,
    })
}

impl InstanceDemand {
    fn whole(&self) -> u32 {
        self.instances.ceil() as u32
    }
}

/// A new number of instances with its reason, and what keeps the app from the number that its load asks for.
type ScaleStep = (Option<(u32, ScaleReason)>, Option<ScaleHold>);

impl DemandWindow {
    /// Returns what the latest kills for memory ask for: an instance more for each, and at most twice as many.
    fn demand_of_kills(&mut self, entry: &AppEntry, now: Duration) -> Option<InstanceDemand> {
        let before = self.memory_kills.replace(entry.memory_kills)?;
        let more = entry.memory_kills.saturating_sub(before);
        self.latest_kills.take_if(|series| now.saturating_sub(series.began) > KILLS_TOGETHER);
        if more > 0 {
            let first = KillSeries { began: now, instances: entry.app.instances, count: 0 };
            let series = self.latest_kills.get_or_insert(first);
            series.count = series.count.saturating_add(more);
        }
        let KillSeries { instances, count, .. } = self.latest_kills?;
        let instances = f64::from(instances) + f64::from(count.min(instances));
        Some(InstanceDemand { instances, reason: ScaleReason::MEMORY_KILLS })
    }

    /// Returns the demand from before an unhealthy task was replaced. Overload may end a task before it has been measured for
    /// [`UP_AFTER`], and keep its replacement from ever serving.
    fn demand_before_replacement(&mut self, entry: &AppEntry, now: Duration) -> Option<InstanceDemand> {
        let is_recent = |at: &Duration| now.saturating_sub(*at) <= AROUND_REPLACEMENT;
        let count = entry.failure_counts.count(FailureKind::Unhealthy);
        if std::mem::replace(&mut self.unhealthy_tasks, count) < count {
            let recent = self.demands.iter().filter(|(at, _)| is_recent(at)).map(|(_, demand)| *demand);
            self.before_replacement = recent.max_by(by_instances).map(|demand| (now, demand));
        }
        self.before_replacement.filter(|(at, _)| is_recent(at)).map(|(_, demand)| demand)
    }

    /// Adds a demand. `complete_for` is the version of the app if the reading lacks nothing. The earlier demands outlast a short
    /// time without any, since overloaded tasks may be replaced again and again.
    fn add(&mut self, now: Duration, demand: Option<InstanceDemand>, complete_for: Option<Timestamp>) {
        if self.demands.back().is_some_and(|(at, _)| now.saturating_sub(*at) > GAP_MAX) {
            (self.demands, self.complete_since) = Default::default();
        }
        self.complete_since = demand.and(complete_for).map(|version| {
            self.complete_since.filter(|(_, known)| *known == version).unwrap_or((now, version))
        });
        let Some(demand) = demand else { return };
        while self.demands.front().is_some_and(|(at, _)| now.saturating_sub(*at) > DOWN_AFTER) {
            self.demands.pop_front();
        }
        self.demands.push_back((now, demand));
    }

    fn step(&self, state: &State, entry: &AppEntry, autoscale: &Autoscale, now: Duration) -> ScaleStep {
        let (current, min, max) = (entry.app.instances, autoscale.min, autoscale.max);
        if !(min..=max).contains(&current) {
            return (Some((current.min(max).max(min), ScaleReason::Bounds)), None);
        }
        if self.demands.back().is_none_or(|(at, _)| *at < now) {
            return (None, None);
        }
        let age = |at: &Duration| now.saturating_sub(*at);
        let first = self.demands.iter().rposition(|(at, _)| age(at) >= UP_AFTER);
        let lasting = first.and_then(|first| self.demands.range(first..).map(|it| it.1).min_by(by_instances));
        if let Some(demand) = lasting.filter(|demand| demand.instances > f64::from(current) * TOLERANCE) {
            let (wanted, quota) = (demand.whole(), quota_limit(state, entry));
            let (to, hold) = match quota {
                Some((allowed, group)) if allowed < wanted.min(max) => {
                    (allowed, Some(ScaleHold::Quota(wanted, group.clone())))
                }
                _ => (wanted.min(max), (wanted > max).then_some(ScaleHold::Maximum(wanted))),
            };
            return ((to > current).then_some((to, demand.reason)), hold);
        }
        let Some((since, _)) = self.complete_since else { return (None, None) };
        let is_low = |demand: &InstanceDemand| demand.whole().max(min) < current;
        let high_at = self.demands.iter().rfind(|(_, demand)| !is_low(demand)).map(|(at, _)| *at);
        if high_at == Some(now) {
            return (None, None);
        }
        let left = DOWN_AFTER.saturating_sub(age(&high_at.unwrap_or_default().max(since)));
        let settled = self.demands.iter().filter(|(at, _)| left.is_zero() && age(at) <= DOWN_AFTER - FALLING);
        match settled.map(|it| it.1).max_by(by_instances) {
            Some(demand) => (Some((demand.whole().max(min), demand.reason)), None),
            None => (None, Some(ScaleHold::Cooling(left.as_secs()))),
        }
    }
}

/// Returns the most instances that the quotas allow, with the group whose quota is the tightest.
fn quota_limit<'s>(state: &'s State, entry: &AppEntry) -> Option<(u32, &'s GroupId)> {
    let (app, one) = (&entry.app, entry.app.resources_with_volumes());
    let limits = state.quotas_around(app.id.as_str()).filter_map(|(group, quota)| {
        // Runs and lower priorities give way.
        let room = quota.allowed().minus(&state.held_by_services(group, app.priority));
        let fitting = room.zip(&one, |room, one| room.checked_div(one).unwrap_or(u64::MAX));
        let further = fitting.cpus_milli.min(fitting.mem_mib).min(fitting.disk_mib).min(fitting.gpus);
        Some((entry.task_summary.total.saturating_add(u32::try_from(further).ok()?), group))
    });
    limits.min_by_key(|(allowed, _)| *allowed)
}
