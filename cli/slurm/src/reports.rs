//! What `squeue`, `sacct` and `scontrol show job` have in common: times, the values of fields, and formats.

mod sacct;
mod squeue;

use anyhow::Context;
use base::time::Timestamp;
use jiff::tz::Offset;
pub use sacct::Sacct;
pub use squeue::Squeue;

use crate::Variables;
use crate::rows::{SlurmRow, SlurmState, index_ranges};
use crate::values::duration;

/// The present, and the local time zone.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalClock {
    /// The present.
    pub now: Timestamp,
    /// Seconds east of UTC.
    pub offset_seconds: i32,
}

impl LocalClock {
    fn offset(self) -> Offset {
        Offset::from_seconds(self.offset_seconds).unwrap_or(Offset::UTC)
    }

    /// Writes a time as Slurm does.
    pub fn show(self, at: Option<Timestamp>, missing: &str) -> String {
        let local = at.and_then(Timestamp::to_jiff).map(|at| self.offset().to_datetime(at));
        local.map_or_else(|| missing.to_owned(), |at| format!("{at:.0}"))
    }

    fn read(self, text: &str) -> anyhow::Result<Timestamp> {
        let local = self.offset().to_datetime(self.now.to_jiff().unwrap_or_default());
        let at = match text.strip_prefix("now") {
            Some("") => return Ok(self.now),
            Some(span) => span.parse::<jiff::Span>().and_then(|span| local.checked_add(span)),
            None if ["today", "midnight"].contains(&text) => Ok(local.start_of_day()),
            None if text.contains('-') => text.parse(),
            None => text.parse().map(|time| local.date().to_datetime(time)),
        };
        let at = at.and_then(|at| self.offset().to_timestamp(at)).ok();
        let at = at.with_context(|| {
            format!("{text} is not a time such as 2030-01-31T08:00, 08:00, today or now-2hours")
        })?;
        Ok(Timestamp::from_millis(at.as_millisecond().try_into().unwrap_or(0)))
    }
}

type Cell = fn(&SlurmRow, LocalClock) -> String;

fn id(row: &SlurmRow) -> String {
    let number = row.array_number();
    match row.indexes[..] {
        [] => number.to_string(),
        [index] => format!("{number}_{index}"),
        _ => format!("{number}_[{}]", indexes(row)),
    }
}

fn indexes(row: &SlurmRow) -> String {
    let ranges = index_ranges(&row.indexes).join(",");
    let throttle = row.fact("THROTTLE");
    if row.indexes.len() == 1 || throttle.is_empty() { ranges } else { format!("{ranges}%{throttle}") }
}

fn host(row: &SlurmRow, missing: &str) -> String {
    let hosts = crate::hosts::compress(row.tasks().iter().filter_map(|task| task.host.as_deref()));
    if hosts.is_empty() { missing.to_owned() } else { hosts }
}

fn nodes(job: &Variables) -> u64 {
    job.get("SLURM_JOB_NUM_NODES").and_then(|count| count.parse().ok()).unwrap_or(1)
}

fn cpus(job: &Variables) -> String {
    nodes(job)
        .saturating_mul(job.get("SLURM_CPUS_ON_NODE").and_then(|count| count.parse().ok()).unwrap_or(0))
        .to_string()
}

fn or_null(text: String) -> String {
    if text.is_empty() { "(null)".into() } else { text }
}

/// Returns Slurm's word for why a job waits.
fn reason(row: &SlurmRow) -> &'static str {
    let (run, is_pending) = (&row.summary.run, row.state == SlurmState::Pending);
    if !run.awaits.is_empty() {
        // The indexes of an array with several machines keep to its limit by waiting for each other.
        let is_throttled = row.fact("JOB_DEPENDENCY").is_empty() && !row.fact("THROTTLE").is_empty();
        return match (is_pending, is_throttled) {
            (true, true) => "JobArrayTaskLimit",
            (true, false) => "Dependency",
            (false, _) => "DependencyNeverSatisfied",
        };
    }
    if !is_pending {
        return "None";
    }
    let throttle = row.fact("THROTTLE").parse().unwrap_or(u32::MAX);
    if run.array.as_ref().is_some_and(|array| array.running >= throttle) {
        return "JobArrayTaskLimit";
    }

    let Some(waiting) = &row.summary.waiting else { return "None" };
    let position = waiting.standing.as_ref().and_then(|standing| standing.position);
    match waiting.cause.as_deref() {
        Some("QUOTA") => "AssociationResourceLimit",
        Some("AGENT") => "ReqNodeNotAvail",
        Some("RETRY") => "BeginTime",
        Some("RESOURCES") if position > Some(1) => "Priority",
        Some("RESOURCES") => "Resources",
        _ => "None",
    }
}

fn dependency(row: &SlurmRow) -> String {
    let asked = row.fact("JOB_DEPENDENCY");
    if row.summary.run.awaits.is_empty() || asked.is_empty() {
        "(null)".into()
    } else {
        asked + "(unfulfilled)"
    }
}

/// Describes a job as `scontrol show job` does. Within the job there is no `row`, and `job` has its variables.
pub fn job_details(job: &Variables, row: Option<&SlurmRow>, clock: LocalClock) -> String {
    let mut job = job.clone();
    if let Some(row) = row {
        let index = row.indexes.first().map(|index| ("ARRAY_TASK_ID", index.to_string()));
        let first = row.array_number().to_string();
        let facts =
            [("JOB_ID", row.number.to_string()), ("ARRAY_JOB_ID", first), ("JOB_NODELIST", host(row, ""))];
        job.extend(facts.into_iter().chain(index).map(|(name, value)| (format!("SLURM_{name}"), value)));
        job.extend(
            row.task.and_then(|task| task.host.clone()).map(|host| ("SLURMD_NODENAME".to_owned(), host)),
        );
    }
    let get = |name: &str| job.get(&format!("SLURM_{name}")).cloned();
    let fact = |name: &str| or_null(get(name).unwrap_or_default());
    let file = |name: &str| {
        let name =
            get(name).or(get("STDOUT")).and_then(|pattern| crate::launch::file_name(&pattern, &job).ok());
        name.map(|name| std::path::Path::new(&fact("WORK_DIR")).join(name).display().to_string())
            .unwrap_or_default()
    };
    let state = row.map_or("RUNNING Reason=None Dependency=(null)".to_owned(), |row| {
        let (code, time) = (row.exit_code(), duration(Some(elapsed(row, clock)), false));
        format!(
            "{} Reason={} Dependency={}\n   ExitCode={code}:0 RunTime={time}",
            row.state.name(false),
            reason(row),
            dependency(row)
        )
    });
    let tasks = get("NTASKS").unwrap_or(nodes(&job).to_string());
    let lines = [
        format!("JobId={} JobName={}", fact("JOB_ID"), fact("JOB_NAME")),
        format!("UserId={} Account={} QOS={}", fact("JOB_USER"), fact("JOB_ACCOUNT"), fact("JOB_QOS")),
        format!("JobState={state}"),
        format!("Partition={} TimeLimit={}", fact("JOB_PARTITION"), fact("TIME_LIMIT")),
        format!("NodeList={}", fact("JOB_NODELIST")),
        format!(
            "NumNodes={} NumCPUs={} NumTasks={tasks} MinMemoryNode={}M",
            nodes(&job),
            cpus(&job),
            fact("MEM_PER_NODE")
        ),
        format!("Command={}", fact("COMMAND")),
        format!("WorkDir={}", fact("WORK_DIR")),
        format!("StdErr={}", file("STDERR")),
        format!("StdOut={}\n", file("STDOUT")),
    ];
    lines.join("\n   ")
}

pub(crate) fn size_text(mebibytes: u64) -> String {
    if mebibytes.is_multiple_of(1024) { format!("{}G", mebibytes / 1024) } else { format!("{mebibytes}M") }
}

/// Returns the memory on each machine.
fn memory(row: &SlurmRow) -> String {
    size_text(row.fact("MEM_PER_NODE").parse().unwrap_or(0))
}

fn whole_memory(row: &SlurmRow) -> String {
    size_text(nodes(&row.summary.labels).saturating_mul(row.fact("MEM_PER_NODE").parse().unwrap_or(0)))
}

/// Returns the GPUs of all machines as an item of trackable resources, with its comma; nothing if there are none.
fn gpus_item(row: &SlurmRow) -> String {
    match nodes(&row.summary.labels).saturating_mul(row.fact("GPUS_ON_NODE").parse().unwrap_or(0)) {
        0 => String::new(),
        gpus => format!(",gres/gpu={gpus}"),
    }
}

fn limit(row: &SlurmRow) -> Option<u64> {
    row.summary.time_limit_seconds.map(u64::from)
}

fn elapsed(row: &SlurmRow, clock: LocalClock) -> u64 {
    row.task.map_or(0, |task| row.end().unwrap_or(clock.now).millis_since(task.started_at.0) / 1000)
}

/// Pads or cuts a text to a width, unless that is 0. `mark` ends a text that was cut.
fn fitted(text: &str, width: i16, mark: &str) -> String {
    match usize::from(width.unsigned_abs()).min(1000) {
        0 => text.to_owned(),
        size if text.chars().count() > size => format!("{text:.0$}{mark}", size - mark.len()),
        size if width < 0 => format!("{text:<size$}"),
        size => format!("{text:>size$}"),
    }
}

/// Merges the waiting indexes of each array, which must be adjacent.
fn merge_pending(rows: &mut Vec<SlurmRow>) {
    rows.dedup_by(|next, row| {
        let is_same = [next.state, row.state] == [SlurmState::Pending; 2]
            && next.array_number() == row.array_number()
            && reason(next) == reason(row);
        row.indexes.extend(next.indexes.iter().filter(|_| is_same));
        is_same
    });
}

/// Fills in a format such as `%.9P %R`. `column` returns the heading and the cells of a letter.
pub(crate) fn formatted(
    format: &str,
    rows: usize,
    column: impl Fn(char) -> Option<(&'static str, Vec<String>)>,
) -> anyhow::Result<Vec<String>> {
    let mut parts = format.split('%');
    let mut lines = vec![parts.next().unwrap_or_default().to_owned(); rows + 1];
    for part in parts {
        let (width, rest) = part.split_at(part.find(|c: char| c != '.' && !c.is_ascii_digit()).unwrap_or(0));
        let width =
            width.trim_start_matches('.').parse().unwrap_or(0) * if width.starts_with('.') { 1 } else { -1 };
        let found = rest.chars().next().filter(|_| rest != "all").and_then(&column);
        let (heading, cells) = found.with_context(|| format!("the field %{part} is not supported"))?;
        for (line, text) in lines.iter_mut().zip([heading.to_owned()].into_iter().chain(cells)) {
            *line += &(fitted(&text, width, "") + &rest[1..]);
        }
    }
    Ok(lines)
}
