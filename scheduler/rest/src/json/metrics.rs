//! Formats metrics as Prometheus text, or as the JSON of Marathon's own reporter (marathon.md sections 1.8 and
//! 6).

use std::borrow::Cow;
use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::info::MARATHON_VERSION;
use super::metric_help::help;

/// Whole numbers below it are written as integers, which gives the same text in less time.
const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MetricKind {
    Gauge,
    Counter,
}

/// Metrics as they are added. The samples of each are adjacent.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    /// The text for Prometheus. Samples are written at once: a large cluster has tens of thousands.
    text: String,
    /// The name of the last metric, and what Prometheus calls it.
    name: String,
    safe_name: String,
    /// The samples without labels, which are all that Marathon's JSON has.
    unlabelled: Vec<(String, MetricKind, f64)>,
}

impl Samples {
    /// Adds a gauge. `name` is Marathon's, with dots, or one of Gantry's own.
    pub fn gauge(&mut self, name: &str, value: f64) {
        self.push(name, MetricKind::Gauge, &[], value);
    }

    /// Adds a counter.
    pub fn counter(&mut self, name: &str, value: u64) {
        self.push(name, MetricKind::Counter, &[], value as f64);
    }

    /// Adds a counter of time, in seconds.
    pub fn seconds(&mut self, name: &str, time: Duration) {
        self.push(name, MetricKind::Counter, &[], time.as_secs_f64());
    }

    /// Adds one of several gauges with the same name, which these labels tell apart.
    pub(crate) fn gauge_with(&mut self, name: &str, labels: &[(&'static str, &str)], value: f64) {
        self.push(name, MetricKind::Gauge, labels, value);
    }

    /// Adds one of several counters with the same name, which these labels tell apart.
    pub(crate) fn counter_with(&mut self, name: &str, labels: &[(&'static str, &str)], value: f64) {
        self.push(name, MetricKind::Counter, labels, value);
    }

    /// Adds a histogram, which Marathon's JSON leaves out. `counts` are cumulative, and the last one has no bound.
    pub fn histogram(&mut self, name: &str, bounds: &[u64], counts: impl Iterator<Item = u64>, sum: f64) {
        self.histogram_with(name, &[], bounds, counts, sum);
    }

    /// Adds one of several histograms with the same name, which these labels tell apart.
    pub(crate) fn histogram_with(
        &mut self,
        name: &str,
        labels: &[(&'static str, &str)],
        bounds: &[impl ToString],
        counts: impl Iterator<Item = u64>,
        sum: f64,
    ) {
        if name != self.name {
            self.begin_metric(name, "histogram");
        }
        let (bounds, mut total) = (bounds.iter().map(ToString::to_string).chain(["+Inf".to_owned()]), 0.0);
        for (bound, count) in bounds.zip(counts) {
            total = count as f64;
            self.write_sample("_bucket", &[labels, &[("le", bound.as_str())]].concat(), total);
        }
        self.write_sample("_sum", labels, sum);
        self.write_sample("_count", labels, total);
    }

    fn push(&mut self, name: &str, kind: MetricKind, labels: &[(&'static str, &str)], value: f64) {
        if name != self.name {
            self.begin_metric(name, if kind == MetricKind::Gauge { "gauge" } else { "counter" });
        }
        if labels.is_empty() {
            self.unlabelled.push((name.to_owned(), kind, value));
        }
        self.write_sample("", labels, value);
    }

    /// Writes one line of the last metric.
    fn write_sample(&mut self, suffix: &str, labels: &[(&'static str, &str)], value: f64) {
        self.text.push_str(&self.safe_name);
        self.text.push_str(suffix);
        for (number, (key, of)) in labels.iter().enumerate() {
            self.text.push(if number == 0 { '{' } else { ',' });
            self.text.push_str(key);
            self.text.push_str("=\"");
            self.text.push_str(&escape(of));
            self.text.push('"');
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        let _ = if value.is_sign_positive() && value < WHOLE_MAX && value.fract() == 0.0 {
            writeln!(self.text, " {}", value as u64)
        } else {
            writeln!(self.text, " {value}")
        };
    }

    /// Writes what Prometheus needs to know of a metric. Characters that are not valid in a name become `_`, as in
    /// Marathon's reporter.
    fn begin_metric(&mut self, name: &str, kind: &str) {
        name.clone_into(&mut self.name);
        self.safe_name = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
        if let Some(help) = help(name) {
            let _ = writeln!(self.text, "# HELP {} {help}", self.safe_name);
        }
        let _ = writeln!(self.text, "# TYPE {} {kind}", self.safe_name);
    }

    /// Returns the samples as Prometheus text.
    pub fn prometheus(self) -> String {
        self.text
    }

    /// Formats the samples as Marathon's `/metrics` JSON. It has no labels, so samples with labels are left
    /// out.
    pub fn json(&self) -> Value {
        let (mut counters, mut gauges) = (Map::new(), Map::new());
        for (name, kind, value) in &self.unlabelled {
            match kind {
                MetricKind::Gauge => gauges.insert(name.clone(), json!({"value": value})),
                MetricKind::Counter => counters.insert(name.clone(), json!({"count": *value as u64})),
            };
        }
        json!({
            "version": MARATHON_VERSION, "counters": counters, "gauges": gauges,
            "histograms": {}, "meters": {}, "timers": {},
        })
    }
}

/// Escapes the value of a label. Host names come from agents.
fn escape(value: &str) -> Cow<'_, str> {
    if !value.contains(['\\', '"', '\n']) {
        return Cow::Borrowed(value);
    }
    Cow::Owned(value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Samples {
        let mut samples = Samples::default();
        samples.gauge("marathon.instances.launch-overdue.gauge", 1.5);
        samples.counter("marathon.deployments.counter", 3);
        samples.gauge_with("gantry_agents", &[("presence", "lost")], 0.0);
        samples.gauge_with("gantry_agents", &[("presence", "connected")], 2.0);
        samples
    }

    #[test]
    fn metrics_have_the_text_format_of_prometheus() {
        let expected = "# HELP marathon_instances_launch_overdue_gauge Instances that have waited for longer than a \
                        launch may take.\n\
                        # TYPE marathon_instances_launch_overdue_gauge gauge\n\
                        marathon_instances_launch_overdue_gauge 1.5\n\
                        # HELP marathon_deployments_counter Deployments since this master started.\n\
                        # TYPE marathon_deployments_counter counter\n\
                        marathon_deployments_counter 3\n\
                        # HELP gantry_agents Agents that are connected, and those that were declared lost.\n\
                        # TYPE gantry_agents gauge\n\
                        gantry_agents{presence=\"lost\"} 0\n\
                        gantry_agents{presence=\"connected\"} 2\n";
        assert_eq!(samples().prometheus(), expected);
    }

    #[test]
    fn the_values_of_labels_are_escaped() {
        let mut samples = Samples::default();
        samples.gauge_with("x", &[("host", "a\"b\\c\nd"), ("kind", "used")], 1.0);
        let expected = r#"x{host="a\"b\\c\nd",kind="used"} 1"#;
        assert_eq!(samples.prometheus().lines().last(), Some(expected));
    }

    #[test]
    fn metrics_have_marathons_json_format() {
        let json = samples().json();
        assert_eq!(json["gauges"], json!({"marathon.instances.launch-overdue.gauge": {"value": 1.5}}));
        assert_eq!(json["counters"], json!({"marathon.deployments.counter": {"count": 3}}));
    }
}
