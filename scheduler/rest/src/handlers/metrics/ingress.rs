//! Metrics of the load balancer. Each ingress has its own series, since a sum would drop whenever one of them restarts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::AgentId;
use base::time::Timestamp;
use routes::{AppTraffic, IngressReport, LATENCY_BOUNDS_MICROS};
use state::{HostCertificateStatus, RoutingScope, State};

use super::Samples;
use super::agents::agent_labels;
use crate::limits::METRICS_APPS_MAX;

/// The name of a counter, and how its value is read.
type TrafficMetric = (&'static str, fn(&AppTraffic) -> u64);

const COUNTERS: [TrafficMetric; 3] = [
    ("gantry_ingress_connections_total", |traffic| traffic.connections),
    ("gantry_ingress_errors_total", |traffic| traffic.errors),
    ("gantry_ingress_retries_total", |traffic| traffic.retries),
];
const DAY_MILLIS: u64 = 24 * 3600 * 1000;

/// The reports of the ingresses, and the certificates by host.
#[derive(Debug)]
pub(super) struct IngressMetrics {
    reports: Arc<BTreeMap<AgentId, Arc<IngressReport>>>,
    certificates: Vec<(String, HostCertificateStatus)>,
    now: Timestamp,
}

impl IngressMetrics {
    pub(super) fn of(
        state: &State,
        reports: Arc<BTreeMap<AgentId, Arc<IngressReport>>>,
        now: Timestamp,
    ) -> Self {
        let needs = state.certificate_needs(RoutingScope::Declared);
        let certificates = needs.iter().map(|need| (need.host.clone(), state.certificate_status(need, now)));
        Self { reports, certificates: certificates.collect(), now }
    }

    /// Adds the metrics. Of too many pairs of an ingress and an app the busiest have some; returns the number of the others.
    pub(super) fn add_to(&self, samples: &mut Samples, state: &State) -> usize {
        samples.gauge("gantry_ingresses", self.reports.len() as f64);
        let mut series = Vec::new();
        for (id, report) in self.reports.iter() {
            let Some([agent, host]) = state.agents.get(id).map(|agent| agent_labels(agent)) else { continue };
            samples.gauge_with("gantry_ingress_problems", &[agent, host], report.problems.len() as f64);
            series.extend(
                report.traffic.iter().map(|(app, traffic)| ([("app", app.as_str()), agent, host], traffic)),
            );
        }
        let left_out = series.len().saturating_sub(METRICS_APPS_MAX);
        series.sort_by_key(|(_, it)| {
            Reverse(it.responses.into_iter().fold(it.connections, u64::saturating_add))
        });
        series.truncate(METRICS_APPS_MAX);
        for ([app, agent, host], traffic) in &series {
            for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(traffic.responses) {
                let labels = [*app, *agent, *host, ("status", class)];
                samples.counter_with("gantry_ingress_responses_total", &labels, count as f64);
            }
        }
        for (name, value) in COUNTERS {
            series
                .iter()
                .for_each(|(labels, traffic)| samples.counter_with(name, labels, value(traffic) as f64));
        }
        let bounds = LATENCY_BOUNDS_MICROS.map(|micros| micros as f64 / 1e6);
        for (labels, traffic) in &series {
            let counts = traffic.latency_buckets.iter().scan(0_u64, |total, count| {
                *total = total.saturating_add(*count);
                Some(*total)
            });
            let seconds = traffic.latency_sum_micros as f64 / 1e6;
            samples.histogram_with("gantry_ingress_latency_seconds", labels, &bounds, counts, seconds);
        }
        self.add_certificates(samples);
        left_out
    }

    fn add_certificates(&self, samples: &mut Samples) {
        for (name, status) in &self.certificates {
            let (Some(source), Some(expires_at)) = (&status.source, status.expires_at) else { continue };
            let labels = [("name", name.as_str()), ("source", source.name())];
            let days = expires_at.millis_since(self.now) / DAY_MILLIS;
            samples.gauge_with("gantry_route_certificate_days_left", &labels, days as f64);
        }
        for (name, status) in &self.certificates {
            let is_failing = f64::from(u8::from(status.failure.is_some()));
            samples.gauge_with("gantry_route_certificate_failing", &[("name", name.as_str())], is_failing);
        }
    }
}
