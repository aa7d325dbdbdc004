//! Reads the load of an app from the reports of agents and ingresses. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use planner::autoscaling::LoadReading;
use routes::{AppTraffic, LATENCY_BOUNDS_MICROS};
use spec::wire::ResourceUsage;
use state::agent_condition::ObservedConditions;
use state::{Condition, Goal, RoutingScope, State, Task};

use super::usage::UsageReport;

/// Time that a task has to serve before the autoscaler counts what it uses. Earlier measurements include its start.
const WARM_UP_MILLIS: u64 = 10_000;
/// The same for a task that fails its health check and has never served. It may be overloaded from the start, or slow to start.
const FAILING_WARM_UP_MILLIS: u64 = 60_000;

/// The last report of each ingress at one moment.
pub use planner::bad_releases::IngressReports;

/// The traffic of an app between two moments, through all ingresses.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TrafficRates {
    /// Requests a second.
    pub requests: f64,
    /// Errors a second.
    pub errors: f64,
    /// Requests by the time to their response, as in [`AppTraffic::latency_buckets`].
    latencies: [u64; LATENCY_BOUNDS_MICROS.len() + 1],
    /// Whether an ingress is missing, so that there may have been more.
    is_partial: bool,
}

impl TrafficRates {
    /// Compares the counters of each ingress, by its own clock. `None` if none has reported at both moments.
    pub fn between(earlier: &IngressReports, later: &IngressReports, app: &str) -> Option<Self> {
        let (mut rates, mut counted, none) = (Self::default(), BTreeSet::new(), AppTraffic::default());
        for (agent, report) in later {
            let Some(before) = earlier.get(agent) else { continue };
            let times = report.traffic_at_millis.zip(before.traffic_at_millis);
            let Some((end, begin)) = times.filter(|(end, begin)| end > begin) else { continue };
            let now = report.traffic.get(app).unwrap_or(&none);
            // Counters begin anew with the process.
            let is_continued =
                |old: &&AppTraffic| old.requests() <= now.requests() && old.errors <= now.errors;
            let old = before.traffic.get(app).filter(is_continued).unwrap_or(&none);
            let seconds = (end - begin) as f64 / 1000.0;
            rates.requests += (now.requests() - old.requests()) as f64 / seconds;
            rates.errors += (now.errors - old.errors) as f64 / seconds;
            for (at, (sum, count)) in rates.latencies.iter_mut().zip(&now.latency_buckets).enumerate() {
                *sum = sum
                    .saturating_add(count.saturating_sub(old.latency_buckets.get(at).copied().unwrap_or(0)));
            }
            counted.insert(agent);
        }
        // An ingress that runs on demand only forwards published ports, so it has no requests that could be missed.
        let mut for_http = earlier.iter().chain(later).filter(|(_, it)| !it.is_on_demand).peekable();
        rates.is_partial = for_http.peek().is_none() || for_http.any(|(agent, _)| !counted.contains(agent));
        (!counted.is_empty()).then_some(rates)
    }

    /// Returns the time in milliseconds within which `share` of the requests were answered, interpolated within its bucket; `None`
    /// without requests.
    pub(crate) fn latency_millis(&self, share: f64) -> Option<f64> {
        let mut rank = share * self.latencies.iter().map(|count| *count as f64).sum::<f64>();
        let mut lower = 0.0;
        for (at, count) in self.latencies.iter().map(|count| *count as f64).enumerate() {
            let upper = LATENCY_BOUNDS_MICROS.get(at).map_or(lower, |micros| *micros as f64 / 1000.0);
            if count > 0.0 && rank <= count {
                return Some(lower + (upper - lower) * rank / count);
            }
            (rank, lower) = (rank - count, upper);
        }
        None
    }
}

/// What the leader knows of the load at one moment.
#[derive(Debug)]
pub struct LoadSources<'a> {
    /// The replicated state.
    pub state: &'a State,
    /// The last report of each connected agent.
    pub usage: &'a BTreeMap<AgentId, Arc<UsageReport>>,
    /// The silent agents, whose reports say nothing of now.
    pub conditions: &'a ObservedConditions,
    /// The reports of the ingresses a while ago, and now.
    pub ingresses: (&'a IngressReports, &'a IngressReports),
    /// Which apps the ingresses serve.
    pub scope: RoutingScope,
    /// The time.
    pub now: Timestamp,
}

/// Reads the load of apps. It decodes the report of each agent at most once.
#[derive(Debug)]
pub struct LoadMeter<'a> {
    sources: LoadSources<'a>,
    decoded: BTreeMap<&'a AgentId, BTreeMap<TaskId, ResourceUsage>>,
}

impl<'a> LoadMeter<'a> {
    /// Creates a meter for one moment.
    pub fn new(sources: LoadSources<'a>) -> Self {
        Self { sources, decoded: BTreeMap::new() }
    }

    /// Returns the state that it measures, and the time.
    pub fn moment(&self) -> (&'a State, Timestamp) {
        (self.sources.state, self.sources.now)
    }

    /// Returns the running tasks of an app that are measured, with what they use.
    pub fn tasks(&mut self, app: &AppId) -> Vec<(&'a Task, ResourceUsage)> {
        let LoadSources { state, usage, conditions, .. } = self.sources;
        let running = state.tasks_of(app).filter(|task| task.condition == Condition::Running);
        let measured = running.filter_map(|task| {
            let of_agent = self.decoded.entry(&task.agent).or_insert_with(|| {
                let report =
                    usage.get(&task.agent).filter(|_| conditions.silent_seconds(&task.agent).is_none());
                report.map(|report| report.tasks()).unwrap_or_default()
            });
            Some((&**task, *of_agent.get(&task.id)?))
        });
        measured.collect()
    }

    /// Returns the traffic of an app; `None` if no ingress serves it.
    pub fn traffic(&self, app: &AppId) -> Option<TrafficRates> {
        let LoadSources { state, ingresses: (earlier, later), scope, .. } = self.sources;
        let rates = TrafficRates::between(earlier, later, app.as_str())?;
        let is_routed = || state.routes_of(app, scope).iter().any(|route| route.obstacle.is_none());
        (rates.requests > 0.0 || is_routed()).then_some(rates)
    }

    /// Returns what the autoscaler needs to know of an app.
    pub fn reading(&mut self, app: &AppId) -> LoadReading {
        let (now, traffic) = (self.sources.now, self.traffic(app));
        let mut reading = LoadReading {
            requests: traffic.map(|rates| rates.requests),
            are_requests_partial: traffic.is_some_and(|rates| rates.is_partial),
            ..LoadReading::default()
        };
        for (task, used) in self.tasks(app) {
            let is_steady = task.is_serving() && task.served_millis(now) >= Some(WARM_UP_MILLIS);
            if is_steady || is_struggling(task, now) {
                reading.tasks += 1;
                reading.failing += u32::from(!is_steady);
                reading.used.cpus_milli = reading.used.cpus_milli.saturating_add(used.cpus_milli);
                reading.used.mem_bytes = reading.used.mem_bytes.saturating_add(used.mem_bytes);
            }
        }
        reading
    }
}

/// Whether a task is past its start and fails a health check, or passes one again. Overload may be the cause.
fn is_struggling(task: &Task, now: Timestamp) -> bool {
    let is_older =
        |time: Option<Timestamp>, millis| time.is_some_and(|time| now.millis_since(time) >= millis);
    let is_past_start = match task.is_unhealthy() {
        true => task.checks_passed_at.is_some() || is_older(task.started_at, FAILING_WARM_UP_MILLIS),
        false => {
            task.is_serving()
                && !task.health.is_empty()
                && task.health.iter().all(|result| is_older(result.first_success, WARM_UP_MILLIS))
        }
    };
    task.goal == Goal::Running && is_past_start
}

#[cfg(test)]
mod tests {
    use routes::IngressReport;
    use serde_json::json;
    use spec::wire::HealthReport;
    use state::testing::fixture;

    use super::*;

    #[test]
    fn a_task_that_fails_its_check_is_measured_unless_it_may_still_be_starting() {
        let mut state = fixture::cluster(&[("a", "")]);
        let check = json!({"protocol": "HTTP", "delaySeconds": 0, "gracePeriodSeconds": 0, "intervalSeconds": 5,
            "ipProtocol": "IPv4", "maxConsecutiveFailures": 0, "timeoutSeconds": 2});
        let app = fixture::add_app(&mut state, fixture::app("/web", json!({"healthChecks": [check]})));
        let id = fixture::add_task(&mut state, &app, &AgentId::new("a"), &[]);
        let at = |second: u64| Timestamp::default().plus_millis(1000 * second);
        for (first_success, failures, second, expected) in [
            (Some(1), 1, 5, true),
            (Some(1), 0, 5, false),
            (Some(1), 0, 20, true),
            (None, 3, 30, false),
            (None, 3, 60, true),
            (None, 0, 200, false),
        ] {
            let first_success = first_success.map(at);
            let result = HealthReport {
                check: 0,
                alive: first_success.is_some() && failures == 0,
                consecutive_failures: failures,
                first_success,
                last_success: first_success,
                last_failure: None,
                last_failure_cause: None,
            };
            let mut task = Task::clone(&state.tasks[&id]);
            (task.started_at, task.checks_passed_at) = (Some(at(0)), first_success);
            task.health = [result].into();
            assert_eq!(is_struggling(&task, at(second)), expected, "{first_success:?} {failures} {second}");
        }
    }

    /// Ingresses, each with the time of its report and the requests of `/web` so far, which took 10 to 25 ms.
    fn reports(ingresses: &[(&str, Option<u64>, u64)]) -> IngressReports {
        let report = |&(agent, traffic_at_millis, requests): &(&str, Option<u64>, u64)| {
            let latency_buckets = vec![0, 0, 0, 0, requests];
            let counters =
                AppTraffic { responses: [0, requests, 0, 0, 0], latency_buckets, ..AppTraffic::default() };
            let traffic = [("/web".to_owned(), counters)].into();
            (
                AgentId::new(agent),
                Arc::new(IngressReport { traffic, traffic_at_millis, ..IngressReport::default() }),
            )
        };
        ingresses.iter().map(report).collect()
    }

    #[test]
    fn rates_add_up_over_ingresses_and_a_gap_or_a_restart_is_no_burst() {
        let earlier = reports(&[("a", Some(1_000), 500), ("b", Some(90_000), 100)]);
        for (later, expected) in [
            (vec![("a", Some(3_000), 520), ("b", Some(94_000), 120)], Some((15.0, false))),
            (vec![("a", Some(3_000), 8), ("b", Some(94_000), 100)], Some((4.0, false))),
            (vec![("a", Some(3_000), 520)], Some((10.0, true))),
            (vec![("a", Some(3_000), 520), ("b", None, 0)], Some((10.0, true))),
            (vec![("a", Some(3_000), 520), ("new", Some(9), 1_000_000)], Some((10.0, true))),
            (vec![("a", Some(1_000), 500)], None),
        ] {
            let rates = TrafficRates::between(&earlier, &reports(&later), "/web");
            assert_eq!(rates.map(|rates| (rates.requests, rates.is_partial)), expected, "{later:?}");
        }
    }

    #[test]
    fn an_ingress_that_only_forwards_ports_is_not_missed() {
        let mut later = reports(&[("a", Some(3_000), 520)]);
        let on_demand = IngressReport { is_on_demand: true, ..IngressReport::default() };
        later.insert(AgentId::new("ports"), Arc::new(on_demand));
        let rates = TrafficRates::between(&reports(&[("a", Some(1_000), 500)]), &later, "/web").unwrap();
        assert_eq!((rates.requests, rates.is_partial), (10.0, false));
    }

    #[test]
    fn latencies_are_those_of_the_requests_in_between() {
        let rates = |requests| {
            TrafficRates::between(
                &reports(&[("a", Some(0), 7)]),
                &reports(&[("a", Some(9), requests)]),
                "/web",
            )
        };
        assert_eq!(rates(17).unwrap().latency_millis(0.5), Some(17.5));
        assert_eq!(rates(7).unwrap().latency_millis(0.5), None);
    }
}
