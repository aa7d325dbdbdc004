//! Charts of CPU and memory over the last hour, drawn as SVG. Each line is a task, so that one that differs from the
//! others is seen.

use maud::{Markup, html};
use spec::time::Timestamp;
use spec::usage_history::{HISTORY_MILLIS, SAMPLE_MILLIS, TaskUsageHistory, UsageSample};
use state::short_task;

use super::elements::{cores, count, memory_of_bytes};

/// Width of a chart in its own units. The page scales it.
const WIDTH: f64 = 600.0;
/// Height of a chart in the units of its width.
const HEIGHT: f64 = 120.0;
/// Samples that are further apart are not connected: meanwhile the agent had no leader, or the task did not run.
const GAP_MILLIS: u64 = 4 * SAMPLE_MILLIS;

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

/// Returns a chart of CPU and one of memory. `limits` are drawn as a line across; `left_out` tasks are not drawn.
pub fn usage_charts(
    histories: &[TaskUsageHistory],
    limits: TaskLimits,
    left_out: usize,
    now: Timestamp,
) -> Markup {
    if histories.is_empty() {
        return html! {
            p {
                "Nothing was measured in the last hour. The first point comes half a minute after a task has started."
            }
        };
    }
    let cpus = |sample: &UsageSample| sample.highest.cpus_milli as f64 / 1000.0;
    let mem_bytes = |sample: &UsageSample| sample.highest.mem_bytes as f64;
    html! {
        div.charts {
            (chart("CPU", histories, limits.cpus, now, cpus, used_cores))
            (chart("Memory", histories, limits.mem_bytes, now, mem_bytes, |bytes| memory_of_bytes(bytes as u64)))
        }
        p.quiet {
            "The last hour; each point is the highest use of half a minute. Of a task that has used up its memory within "
            "seconds the highest may be missing. Where the use is near what is reserved, a dashed line shows the latter."
            @if left_out > 0 { " " (count(left_out, "further task")) " are not drawn." }
        }
    }
}

/// Formats cores, rounded up, so that a small use does not look like none.
fn used_cores(cpus: f64) -> String {
    let millis = (cpus * 1000.0).round() as u64;
    cores(millis.div_ceil(10) as f64 / 100.0)
}

fn chart(
    name: &str,
    histories: &[TaskUsageHistory],
    limit: f64,
    now: Timestamp,
    amount: impl Fn(&UsageSample) -> f64,
    format: impl Fn(f64) -> String,
) -> Markup {
    let all = || histories.iter().flat_map(|history| &history.samples);
    let highest = all().map(&amount).fold(0.0, f64::max);
    // Use far below the limit would be a flat line otherwise.
    let is_low = highest > 0.0 && highest * 4.0 < limit;
    let top = if is_low { highest * 2.0 } else { highest.max(limit) * 1.1 };
    let top = top.max(f64::EPSILON);
    let y = |value: f64| HEIGHT * (1.0 - value / top);
    let x = |at: Timestamp| WIDTH * (1.0 - now.millis_since(at) as f64 / HISTORY_MILLIS as f64);
    let point = |sample: &UsageSample| format!("{:.0},{:.1}", x(sample.at), y(amount(sample)));
    let [top_text, highest_text, limit_text] = [top, highest, limit].map(format);
    let text =
        format!("{name}, 0 to {top_text}: at most {highest_text} of {limit_text} reserved for each task");
    html! {
        figure {
            figcaption { (text) }
            svg.chart viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none"
                role="img" aria-label=(text) {
                @if limit <= top && highest > 0.0 {
                    line.limit x1="0" x2=(WIDTH) y1=(format!("{:.1}", y(limit))) y2=(format!("{:.1}", y(limit))) {}
                }
                @for history in histories {
                    @for part in history.samples.chunk_by(|one, next| next.at.millis_since(one.at) < GAP_MILLIS) {
                        // A line needs two points.
                        @let single = part.first().filter(|_| part.len() == 1);
                        @let end = single.map(|one| UsageSample { at: one.at.plus_millis(SAMPLE_MILLIS), ..*one });
                        polyline points=(part.iter().chain(&end).map(&point).collect::<Vec<_>>().join(" ")) {
                            title { "Task " (short_task(&history.task)) }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use spec::protocol::ResourceUsage;

    use super::*;

    #[test]
    fn a_chart_has_a_line_for_each_task_and_a_gap_without_measurements() {
        let sample = |minute: u64, cpus_milli| {
            let highest = ResourceUsage { cpus_milli, mem_bytes: 1 << 20 };
            UsageSample { at: Timestamp::from_millis(minute * 60_000), highest }
        };
        let task = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap();
        let samples = vec![sample(0, 500), sample(1, 1_000), sample(30, 250)];
        let histories = [TaskUsageHistory { task, samples }];
        let limits = TaskLimits::new(1.0, 64.0);
        let charts =
            usage_charts(&histories, limits, 0, Timestamp::from_millis(HISTORY_MILLIS)).into_string();
        assert_eq!(charts.matches("<polyline").count(), 4, "two parts in each chart: {charts}");
        assert!(charts.contains(r#"points="300,92.7 305,92.7""#), "a single sample is seen: {charts}");
        assert!(
            charts.contains("CPU, 0 to 1.1: at most 1 of 1 reserved")
                && charts.contains(r#"points="0,65.5 10,10.9""#)
        );
        assert!(charts.contains("Memory, 0 to 2 MiB: at most 1 MiB of 64 MiB reserved"), "{charts}");
        assert_eq!([0.0, 0.004, 0.25].map(used_cores), ["0", "0.01", "0.25"]);
        assert!(charts.contains("class=\"limit\""), "CPU is near its limit: {charts}");
        let idle = [TaskUsageHistory { task: histories[0].task.clone(), samples: vec![sample(0, 0)] }];
        let idle = usage_charts(&idle, limits, 0, Timestamp::default()).into_string();
        assert!(!idle.contains("class=\"limit\""), "{idle}");
        let none = usage_charts(&[], limits, 0, Timestamp::default()).into_string();
        assert!(none.contains("Nothing was measured"));
    }
}
