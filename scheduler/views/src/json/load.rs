//! The JSON of the load of an app: `GET /v1/load/{app}`, and the parts of its status about autoscaling and the size of its tasks.

use api::{AppLoad, AutoscaleDecision, AutoscaleStatus, AutoscaleTarget, LoadMark, SizeSuggestion};
use base::time::Timestamp;
use diagnosis::measured::load_history::LoadPoint;
use diagnosis::right_sizing::better_size;
use planner::autoscaling::targets;
use spec::streams::usage_history::HISTORY_MILLIS;
use state::AppEntry;

use super::measured_agents::MeasuredAgents;

/// Builds the history of an app from its points, which are `step_millis` apart unless some are missing.
pub fn app_load(entry: &AppEntry, points: &[LoadPoint], step_millis: u64, now: Timestamp) -> AppLoad {
    let mut rows: Vec<(Timestamp, Option<&LoadPoint>)> = Vec::new();
    for point in points {
        // A chart would draw a line across the gap.
        if let Some((last, _)) =
            rows.last().filter(|(last, _)| point.at.millis_since(*last) > 3 * step_millis)
        {
            rows.push((last.plus_millis(step_millis), None));
        }
        rows.push((point.at, Some(point)));
    }
    let column = |read: fn(&LoadPoint) -> f32| {
        let values = rows.iter().map(|(_, point)| point.map(read).filter(|value| value.is_finite()));
        values.map(|value| value.map(|value| rounded(value.into(), 1000.0))).collect()
    };
    let covered = points.first().map_or(0, |first| now.millis_since(first.at) + step_millis);
    AppLoad {
        app: entry.app.id.to_string(),
        times: rows.iter().map(|(at, _)| at.millis() / 1000).collect(),
        tasks: rows.iter().map(|(_, point)| point.map(|point| point.tasks)).collect(),
        cpus: column(|point| point.cpus[0]),
        cpus_reserved: column(|point| point.cpus[1]),
        mem: column(|point| point.mem[0]),
        mem_reserved: column(|point| point.mem[1]),
        requests: column(|point| point.requests),
        errors: column(|point| point.errors),
        latency_p50: column(|point| point.latency[0]),
        latency_p95: column(|point| point.latency[1]),
        marks: marks(entry, now, covered.max(HISTORY_MILLIS)),
    }
}

fn rounded(value: f64, parts: f64) -> f64 {
    (value * parts).round() / parts
}

fn marks(entry: &AppEntry, now: Timestamp, span_millis: u64) -> Vec<LoadMark> {
    let decisions = entry.scale_decisions.iter();
    let mut marks: Vec<_> = decisions.map(|it| (it.version, "autoscale", format!("scaled {it}"))).collect();
    let mut before = None;
    for app in entry.versions.iter() {
        let last = before.replace((app.config_version(), app.instances));
        // Of older versions it is not known who has made them.
        let is_known = entry.scale_decisions.len() < state::SCALE_DECISIONS_KEPT
            || entry.scale_decisions.first().is_some_and(|first| first.version < app.version);
        let is_decided = entry.scale_decisions.iter().any(|decision| decision.version == app.version);
        marks.extend(match last.filter(|(config, _)| *config == app.config_version()) {
            _ if is_decided => None,
            Some((_, instances)) if instances != app.instances => {
                is_known.then(|| (app.version, "scale", format!("scaled to {} instances", app.instances)))
            }
            _ => Some((app.version, "deployment", format!("version {} deployed", app.version))),
        });
    }
    marks.retain(|(at, ..)| now.millis_since(*at) <= span_millis);
    marks.sort();
    marks
        .into_iter()
        .map(|(at, kind, text)| LoadMark { time: at.millis() / 1000, kind: kind.into(), text })
        .collect()
}

/// Returns how the instances of an app follow its load; `None` if it has no `autoscale`.
pub fn autoscale_status(entry: &AppEntry, measured: &MeasuredAgents) -> Option<AutoscaleStatus> {
    let (autoscale, finding) = (entry.app.autoscale.as_ref()?, measured.autoscaling.get(&entry.app.id));
    let targets = targets(autoscale).map(|(metric, target)| {
        let found = finding.and_then(|finding| finding.measured.iter().find(|(other, _)| *other == metric));
        AutoscaleTarget {
            metric: metric.field().into(),
            target,
            measured: found.map(|it| rounded(it.1, 10.0)),
        }
    });
    let decisions = entry.scale_decisions.iter().rev();
    Some(AutoscaleStatus {
        min: autoscale.min,
        max: autoscale.max,
        targets: targets.collect(),
        held: finding.and_then(|finding| finding.hold.as_ref()).map(ToString::to_string),
        decisions: decisions
            .map(|it| AutoscaleDecision {
                at: it.version,
                from: it.from,
                to: it.to,
                reason: it.reason_text(),
            })
            .collect(),
    })
}

/// Returns a better size for the tasks of an app, if what they use is far from what they reserve.
pub fn size_suggestion(entry: &AppEntry, measured: &MeasuredAgents) -> Option<SizeSuggestion> {
    let better = better_size(&entry.app, measured.peaks.get(&entry.app.id)?)?;
    Some(SizeSuggestion { cpus: better.cpus, mem: better.mem, reason: better.to_string() })
}
