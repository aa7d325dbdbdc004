//! Charts over time. Each is a `figure` with a caption in words and its numbers as JSON, which `charts.js` draws.

use std::collections::BTreeMap;

use api::AppLoad;
use base::time::Timestamp;
use maud::{Markup, html};
use serde_json::{Value, json};
use spec::streams::usage_history::{HISTORY_MILLIS, SAMPLE_MILLIS, TaskUsageHistory, UsageSample};
use state::short_task;

use super::elements::{cores, count, empty, memory_of_bytes};

/// The files that a page with charts loads.
pub(crate) const CHART_FILES: [&str; 3] = ["uplot.css", "uplot.js", "charts.js"];
/// Number of colours that lines have. The last one of the style sheet is grey.
const TONES: usize = 7;
/// Shortest time that a chart shows, in seconds.
const SPAN_SECONDS_MIN: u64 = 300;

/// What is reserved for one task.
#[derive(Clone, Copy, Debug, Default)]
pub struct TaskLimits {
    cpus: f64,
    mem_bytes: f64,
}

impl TaskLimits {
    /// Takes the numbers of a definition: cores and MiB.
    pub fn new(cpus: f64, mem: f64) -> Self {
        Self { cpus, mem_bytes: mem * f64::from(1 << 20) }
    }
}

/// What the numbers of a chart count.
#[derive(Clone, Copy, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
enum ChartUnit {
    Cores,
    Bytes,
    /// Events a second.
    Rate,
    Millis,
    Count,
}

impl ChartUnit {
    fn name(self) -> &'static str {
        self.into()
    }

    /// Rounds up, so that a small use does not look like none.
    fn format(self, amount: f64) -> String {
        match self {
            Self::Cores => cores(((amount * 1000.0).round() as u64).div_ceil(10) as f64 / 100.0),
            Self::Bytes => memory_of_bytes(amount as u64),
            Self::Rate => format!("{}/s", cores(amount)),
            Self::Millis => format!("{} ms", cores(amount)),
            Self::Count => cores(amount),
        }
    }
}

/// A line of a chart, with a value for each of its times.
struct ChartLine {
    name: String,
    /// The number of its colour.
    tone: usize,
    values: Vec<Option<f64>>,
}

impl ChartLine {
    fn highest(&self) -> f64 {
        self.values.iter().flatten().copied().fold(0.0, f64::max)
    }
}

/// What charts that are shown together have in common.
struct ChartFrame<'a> {
    /// In seconds, ascending.
    times: &'a [u64],
    marks: Vec<Value>,
    now: Timestamp,
}

impl ChartFrame<'_> {
    /// Returns a chart. `reserved` is drawn as a dashed line, unless the others would be flat beside it.
    fn chart(
        &self,
        name: &str,
        summary: &str,
        unit: ChartUnit,
        lines: &[ChartLine],
        reserved: Option<Vec<Option<f64>>>,
    ) -> Markup {
        let highest = lines.iter().map(ChartLine::highest).fold(0.0, f64::max);
        let is_near =
            |values: &Vec<Option<f64>>| values.iter().flatten().any(|limit| *limit <= highest * 4.0);
        let lines =
            lines.iter().map(|line| json!({"name": line.name, "tone": line.tone, "values": line.values}));
        let now = self.now.millis() / 1000;
        let marked = self.marks.iter().filter_map(|mark| mark["at"].as_u64());
        let first =
            self.times.iter().copied().chain(marked).fold(now.saturating_sub(SPAN_SECONDS_MIN), u64::min);
        let data = json!({
            "unit": unit.name(),
            "times": self.times,
            "span": [first, now],
            "lines": lines.collect::<Vec<_>>(),
            "reserved": reserved.filter(|values| highest > 0.0 && is_near(values)),
            "marks": self.marks,
        });
        html! {
            figure data-chart=(data) {
                figcaption { strong { (name) } " " span.quiet { (summary) } }
                div.plot {}
                @if !self.marks.is_empty() { p.mark.note.quiet {} }
            }
        }
    }
}

/// Returns the charts of all tasks of an app together, with its changes marked. Those of requests need a route.
pub fn load_charts(load: &AppLoad, now: Timestamp) -> Markup {
    if load.times.is_empty() {
        return html! {};
    }
    // A deployment begins a little before its first task is measured, and a point has the time of the end of its step.
    let step = load.times.get(1).map_or(0, |second| second.saturating_sub(load.times[0]));
    let marks = load.marks.iter().filter(|mark| mark.time + SPAN_SECONDS_MIN.max(step) >= load.times[0]);
    let marks = marks.map(|mark| json!({"at": mark.time, "kind": &*mark.kind, "text": mark.text})).collect();
    let frame = ChartFrame { times: &load.times, marks, now };
    let line = |name: &str, tone, values: &[Option<f64>]| ChartLine {
        name: name.to_owned(),
        tone,
        values: values.to_vec(),
    };
    let bytes = |values: &[Option<f64>]| -> Vec<_> {
        values.iter().map(|mib| mib.map(|mib| (mib * 1024.0).round() * 1024.0)).collect()
    };
    let chart = |name: &str, unit: ChartUnit, lines: &[ChartLine], reserved: Option<Vec<Option<f64>>>| {
        let last = |values: &[Option<f64>]| values.last().copied().flatten().map(|value| unit.format(value));
        let latest = last(&lines[0].values).map(|latest| match reserved.as_deref().and_then(last) {
            Some(reserved) => format!("{latest} of {reserved} reserved, "),
            None => format!("{latest}, "),
        });
        let summary = format!("{}peak {}", latest.unwrap_or_default(), unit.format(lines[0].highest()));
        frame.chart(name, &summary, unit, lines, reserved)
    };
    let tasks: Vec<_> = load.tasks.iter().map(|tasks| tasks.map(f64::from)).collect();
    let has_requests = load.requests.iter().any(Option::is_some);
    html! {
        div.charts {
            (chart("CPU", ChartUnit::Cores, &[line("used", 0, &load.cpus)], Some(load.cpus_reserved.clone())))
            (chart("Memory", ChartUnit::Bytes, &[line("used", 0, &bytes(&load.mem))], Some(bytes(&load.mem_reserved))))
            @if has_requests {
                (chart("Requests", ChartUnit::Rate, &[line("requests", 2, &load.requests)], None))
                (chart("Errors", ChartUnit::Rate, &[line("errors", 4, &load.errors)], None))
                @let lines = [line("95th percentile", 1, &load.latency_p95), line("median", 5, &load.latency_p50)];
                (chart("Latency", ChartUnit::Millis, &lines, None))
            }
            (chart("Tasks", ChartUnit::Count, &[line("tasks", 5, &tasks)], None))
        }
        p.quiet.note.explains {
            "All tasks together. Solid lines mark deployments and dotted ones scaling: hover for details."
            @if !has_requests { " Requests, errors and latency are measured for apps with " a href="/docs/load-balancing" { "routes" } "." }
        }
    }
}

/// Returns a chart of CPU and one of memory with a line for each task, so that one that differs from the others is seen.
/// `left_out` tasks are not drawn.
pub fn usage_charts(
    histories: &[TaskUsageHistory],
    limits: TaskLimits,
    left_out: usize,
    now: Timestamp,
) -> Markup {
    // The lines of a chart share their times, and each agent has its own.
    let slot = |at: Timestamp| {
        at.millis().max(now.millis().saturating_sub(HISTORY_MILLIS)).min(now.millis()) / SAMPLE_MILLIS
    };
    let Some(first) = histories.iter().flat_map(|history| &history.samples).map(|one| slot(one.at)).min()
    else {
        let help = html! { "Data appears 30 seconds after a task starts." };
        return html! { div.card { (empty("No data in the last hour", help)) } };
    };
    let times: Vec<u64> = (first..=slot(now)).map(|slot| slot * SAMPLE_MILLIS / 1000).collect();
    let frame = ChartFrame { times: &times, marks: Vec::new(), now };
    let chart = |name: &str, unit: ChartUnit, limit: f64, amount: fn(&UsageSample) -> f64| {
        let line = |(number, history): (usize, &TaskUsageHistory)| {
            let mut found = BTreeMap::<u64, f64>::new();
            for sample in &history.samples {
                let highest = found.entry(slot(sample.at)).or_default();
                *highest = highest.max(amount(sample));
            }
            // Samples are a little more than a slot apart, so now and then a slot has none although the task ran.
            let bridged = |slot: u64| found.get(&(slot + 1)).and(found.get(&slot.checked_sub(1)?));
            let values = (first..=slot(now)).map(|slot| found.get(&slot).or_else(|| bridged(slot)).copied());
            ChartLine { name: short_task(&history.task), tone: number % TONES, values: values.collect() }
        };
        let lines: Vec<ChartLine> = histories.iter().enumerate().map(line).collect();
        let highest = lines.iter().map(ChartLine::highest).fold(0.0, f64::max);
        let summary = format!("at most {} of {} reserved", unit.format(highest), unit.format(limit));
        frame.chart(name, &summary, unit, &lines, Some(vec![Some(limit); times.len()]))
    };
    html! {
        div.charts {
            (chart("CPU per task", ChartUnit::Cores, limits.cpus, |one| one.highest.cpus_milli as f64 / 1000.0))
            (chart("Memory per task", ChartUnit::Bytes, limits.mem_bytes, |one| one.highest.mem_bytes as f64))
        }
        p.quiet.note.explains {
            "Tasks show the last hour. Each point is the peak within 30 seconds. If a task ran out of memory within seconds, that may be missing."
            @if left_out > 0 { " Not drawn: " (count(left_out, "further task")) "." }
        }
    }
}

#[cfg(test)]
mod tests {
    use spec::wire::ResourceUsage;

    use super::*;

    /// Returns the numbers of the charts in a part of a page.
    fn charts_in(html: &Markup) -> Vec<Value> {
        let attributes = html.0.split("data-chart=\"").skip(1).map(|rest| rest.split('"').next().unwrap());
        attributes.map(|text| text.replace("&quot;", "\"").parse().unwrap()).collect()
    }

    #[test]
    fn a_chart_has_a_line_for_each_task_and_a_gap_without_measurements() {
        let sample = |second: u64, cpus_milli| {
            let highest = ResourceUsage { cpus_milli, mem_bytes: 1 << 20 };
            UsageSample { at: Timestamp::from_millis(second * 1000), highest }
        };
        let task = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap();
        let histories =
            [TaskUsageHistory { task, samples: vec![sample(29, 500), sample(60, 1_000), sample(150, 250)] }];
        let limits = TaskLimits::new(1.0, 64.0);
        let html = usage_charts(&histories, limits, 0, Timestamp::from_millis(185_000));
        let [cpu, memory] = &charts_in(&html)[..] else { panic!("{html:?}") };
        assert_eq!(cpu["times"], json!([0, 30, 60, 90, 120, 150, 180]));
        let values = json!([0.5, 0.5, 1.0, null, null, 0.25, null]);
        assert_eq!(cpu["lines"], json!([{"name": "67e55044", "tone": 0, "values": values}]));
        assert_eq!(
            (&cpu["reserved"][0], &memory["reserved"]),
            (&json!(1.0), &Value::Null),
            "memory is far below"
        );
        assert!(
            html.0.contains("at most 1 of 1 reserved") && html.0.contains("at most 1 MiB of 64 MiB reserved")
        );
        assert_eq!([0.0, 0.004, 0.25].map(|cpus| ChartUnit::Cores.format(cpus)), ["0", "0.01", "0.25"]);
        assert!(usage_charts(&[], limits, 0, Timestamp::default()).0.contains("No data"));
    }
}
