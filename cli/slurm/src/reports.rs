//! The output of `squeue`, `sacct` and `scontrol show job`.

use anyhow::Context;
use api::RunSummary;
use base::cold::ColdSort;
use base::time::Timestamp;
use clap::{Arg, ArgAction, Parser};
use jiff::tz::Offset;

use crate::Variables;
use crate::rows::{RowFilter, SlurmRow, SlurmState, index_ranges, node_tasks};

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
        let at = match text.strip_prefix("now") {
            Some("") => return Ok(self.now),
            Some(span) => span.parse::<jiff::Span>().and_then(|span| {
                self.offset().to_datetime(self.now.to_jiff().unwrap_or_default()).checked_add(span)
            }),
            None => text.parse(),
        };
        let at = at.and_then(|at| self.offset().to_timestamp(at)).ok();
        let at =
            at.with_context(|| format!("{text} is not a time such as 2030-01-31T08:00 or now-2hours"))?;
        Ok(Timestamp::from_millis(at.as_millisecond().try_into().unwrap_or(0)))
    }
}

type Cell = fn(&SlurmRow, LocalClock) -> String;

/// The letter, heading and value of each field of `squeue`.
const QUEUE_FIELDS: &[(char, &str, Cell)] = &[
    ('i', "JOBID", |row, _| id(row)),
    ('A', "JOBID", |row, _| row.number.to_string()),
    ('F', "ARRAY_JOB_ID", |row, _| row.summary.run.number.unwrap_or(0).to_string()),
    ('K', "ARRAY_TASK_ID", |row, _| if row.indexes.is_empty() { "N/A".into() } else { indexes(row) }),
    ('P', "PARTITION", |row, _| row.fact("JOB_PARTITION")),
    ('j', "NAME", |row, _| row.fact("JOB_NAME")),
    ('u', "USER", |row, _| row.fact("JOB_USER")),
    ('t', "ST", |row, _| row.state.name(true)),
    ('T', "STATE", |row, _| row.state.name(false)),
    ('M', "TIME", |row, clock| duration(Some(elapsed(row, clock)), true)),
    ('l', "TIME_LIMIT", |row, _| duration(limit(row), true)),
    ('L', "TIME_LEFT", |row, clock| {
        duration(limit(row).map(|all| all.saturating_sub(elapsed(row, clock))), true)
    }),
    ('D', "NODES", |row, _| nodes(&row.summary.labels).to_string()),
    ('C', "CPUS", |row, _| cpus(&row.summary.labels)),
    ('a', "ACCOUNT", |row, _| or_null(row.fact("JOB_ACCOUNT"))),
    ('q', "QOS", |row, _| or_null(row.fact("JOB_QOS"))),
    ('f', "FEATURES", |row, _| or_null(row.fact("JOB_CONSTRAINTS"))),
    ('Z', "WORK_DIR", |row, _| row.fact("WORK_DIR")),
    ('E', "DEPENDENCY", |row, _| dependency(row)),
    ('r', "REASON", |row, _| reason(row).into()),
    ('m', "MIN_MEMORY", |row, _| memory(row)),
    ('N', "NODELIST", |row, _| host(row, "")),
    ('R', "NODELIST(REASON)", |row, _| host(row, &format!("({})", reason(row)))),
    ('V', "SUBMIT_TIME", |row, clock| clock.show(Some(row.summary.run.created_at.0), "")),
    ('S', "START_TIME", |row, clock| clock.show(row.task.map(|task| task.started_at.0), "N/A")),
];

/// The name, width and value of each field of `sacct`. A negative width aligns it left.
const ACCOUNT_FIELDS: &[(&str, i16, Cell)] = &[
    ("JobID", -12, |row, _| id(row)),
    ("JobIDRaw", -12, |row, _| row.number.to_string()),
    ("JobName", 10, |row, _| row.fact("JOB_NAME")),
    ("Partition", 10, |row, _| row.fact("JOB_PARTITION")),
    ("Account", 10, |row, _| row.fact("JOB_ACCOUNT")),
    ("QOS", 10, |row, _| row.fact("JOB_QOS")),
    ("NNodes", 8, |row, _| nodes(&row.summary.labels).to_string()),
    ("NCPUS", 10, |row, _| cpus(&row.summary.labels)),
    // Slurm has it only for steps.
    ("MaxRSS", 10, |_, _| String::new()),
    ("User", 9, |row, _| row.fact("JOB_USER")),
    ("AllocCPUS", 10, |row, _| cpus(&row.summary.labels)),
    ("ReqMem", 10, |row, _| memory(row)),
    ("State", 10, |row, _| row.state.name(false)),
    ("ExitCode", 8, |row, _| match row.exit_code() {
        code @ 129..=192 => format!("0:{}", code - 128),
        code => format!("{code}:0"),
    }),
    ("NodeList", 15, |row, _| host(row, "None assigned")),
    ("Elapsed", 10, |row, clock| duration(Some(elapsed(row, clock)), false)),
    ("Timelimit", 10, |row, _| duration(limit(row), false)),
    ("Submit", 19, |row, clock| clock.show(Some(row.summary.run.created_at.0), "")),
    ("Start", 19, |row, clock| clock.show(row.task.map(|task| task.started_at.0), "Unknown")),
    ("End", 19, |row, clock| clock.show(row.end(), "Unknown")),
    ("GantryJob", -40, |row, _| row.summary.run.job_id.clone()),
];

fn id(row: &SlurmRow) -> String {
    let number = row.summary.run.number.unwrap_or(0);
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
    match row.task {
        Some(_) if row.indexes.is_empty() => {
            crate::hosts::compress(node_tasks(row.summary).iter().filter_map(|task| task.host.as_deref()))
        }
        task => task.and_then(|task| task.host.as_deref()).unwrap_or(missing).to_owned(),
    }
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

fn reason(row: &SlurmRow) -> &'static str {
    match row.state {
        _ if row.summary.run.awaits.is_empty() => "None",
        SlurmState::Pending => "Dependency",
        _ => "DependencyNeverSatisfied",
    }
}

fn dependency(row: &SlurmRow) -> String {
    if row.summary.run.awaits.is_empty() {
        "(null)".into()
    } else {
        row.fact("JOB_DEPENDENCY") + "(unfulfilled)"
    }
}

/// Describes a job as `scontrol show job` does. Within the job there is no `row`, and `job` has its variables.
pub fn job_details(job: &Variables, row: Option<&SlurmRow>, clock: LocalClock) -> String {
    let mut job = job.clone();
    if let Some(row) = row {
        let index = row.indexes.first().map(|index| ("ARRAY_TASK_ID", index.to_string()));
        let first = row.summary.run.number.unwrap_or(0).to_string();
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

fn memory(row: &SlurmRow) -> String {
    let size: u32 = row.fact("MEM_PER_NODE").parse().unwrap_or(0);
    if size.is_multiple_of(1024) { format!("{}G", size / 1024) } else { format!("{size}M") }
}

fn limit(row: &SlurmRow) -> Option<u64> {
    row.summary.time_limit_seconds.map(u64::from)
}

fn elapsed(row: &SlurmRow, clock: LocalClock) -> u64 {
    row.task.map_or(0, |task| row.end().unwrap_or(clock.now).millis_since(task.started_at.0) / 1000)
}

pub(crate) fn duration(seconds: Option<u64>, is_short: bool) -> String {
    let Some(all) = seconds else { return "UNLIMITED".to_owned() };
    match [all / 86_400, all / 3600 % 24, all / 60 % 60, all % 60] {
        [0, 0, minutes, seconds] if is_short => format!("{minutes}:{seconds:02}"),
        [0, hours, minutes, seconds] if is_short => format!("{hours}:{minutes:02}:{seconds:02}"),
        [0, hours, minutes, seconds] => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        [days, hours, minutes, seconds] => format!("{days}-{hours:02}:{minutes:02}:{seconds:02}"),
    }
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
        let is_same =
            [next.state, row.state] == [SlurmState::Pending; 2] && std::ptr::eq(next.summary, row.summary);
        row.indexes.extend(next.indexes.iter().filter(|_| is_same));
        is_same
    });
}

/// Lists the jobs of sbatch and srun that wait or run.
#[derive(Debug, Parser)]
#[command(args_override_self = true, disable_help_flag = true, arg = Arg::new("help").long("help").action(ArgAction::Help))]
pub struct Squeue {
    /// Which jobs are listed.
    #[command(flatten)]
    pub filter: RowFilter,
    /// Fields: %i %A %F %K %P %j %u %t %T %M %l %L %D %C %m %N %R %V %S %a %q %f %r %E %Z.
    #[arg(short = 'o', long, default_value = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R")]
    format: String,
    /// Print no heading.
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Add the time limit, and spell out the state.
    #[arg(short, long, overrides_with = "format")]
    long: bool,
    /// Print a line for each waiting index.
    #[arg(short = 'r', long)]
    array: bool,
    /// Has no effect.
    #[arg(short, long, visible_alias = "only-job-state")]
    all: bool,
}

impl Squeue {
    /// Returns the lines of the output.
    pub fn lines(&self, runs: &[RunSummary], clock: LocalClock) -> anyhow::Result<Vec<String>> {
        anyhow::ensure!(self.filter.jobs.len() != 1 || !runs.is_empty(), "Invalid job id specified");
        let mut rows = self.filter.select(runs);
        rows.retain(|row| row.state.is_active() || !self.filter.states.is_empty());
        rows.sort_by_cached_key(|row| (row.fact("JOB_PARTITION"), row.state, row.number));
        if !self.array {
            merge_pending(&mut rows);
        }
        let format = if self.long { "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R" } else { &self.format };
        let mut lines = formatted(format, rows.len(), |letter| {
            let (_, heading, cell) = QUEUE_FIELDS.iter().find(|field| field.0 == letter)?;
            Some((*heading, rows.iter().map(|row| cell(row, clock)).collect()))
        })?;
        if self.long && !self.noheader {
            let now = clock.offset().to_datetime(clock.now.to_jiff().unwrap_or_default());
            lines.insert(0, now.strftime("%a %b %d %T %Y").to_string());
        }
        Ok(lines.split_off(self.noheader.into()))
    }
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

/// Lists the jobs of sbatch and srun until a day after their end.
#[derive(Debug, Parser)]
#[command(args_override_self = true, mut_arg("name", |arg| arg.short(None)))]
#[command(mut_arg("partition", |arg| arg.short('r')), mut_arg("states", |arg| arg.short('s')))]
pub struct Sacct {
    /// Which jobs are listed.
    #[command(flatten)]
    pub filter: RowFilter,
    /// Also the jobs of others.
    #[arg(short, long)]
    pub allusers: bool,
    /// Fields, each with an optional %WIDTH. GantryJob is the id that clusterctl takes.
    #[arg(short = 'o', long, default_value = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode")]
    format: String,
    /// Print only id, state and exit code.
    #[arg(short, long)]
    brief: bool,
    /// Print no heading.
    #[arg(short, long)]
    noheader: bool,
    /// End each field with |.
    #[arg(short, long)]
    parsable: bool,
    /// Separate fields with |.
    #[arg(short = 'P', long, overrides_with = "parsable")]
    parsable2: bool,
    /// Only jobs that had not ended by this time.
    #[arg(short = 'S', long, default_value = "1970-01-01")]
    starttime: String,
    /// Only jobs that were submitted by this time.
    #[arg(short = 'E', long, default_value = "now")]
    endtime: String,
    /// Steps are never listed.
    #[arg(short = 'X', long)]
    allocations: bool,
    /// There is one cluster.
    #[arg(short = 'M', long, value_parser = ["all"])]
    clusters: Option<String>,
}

impl Sacct {
    /// Returns the lines of the output.
    pub fn lines(&self, runs: &[RunSummary], clock: LocalClock) -> anyhow::Result<Vec<String>> {
        let start = clock.read(&self.starttime)?;
        let end = clock.read(&self.endtime)?;
        let mut rows = self.filter.select(runs);
        // The cluster's clock may be ahead of ours.
        rows.retain(|row| {
            row.end().is_none_or(|at| at >= start)
                && (end == clock.now || row.summary.run.created_at.0 <= end)
        });
        rows.cold_sort_by_key(|row| (row.summary.run.number, row.state == SlurmState::Pending));
        merge_pending(&mut rows);
        let is_table = !self.parsable && !self.parsable2;
        let mut lines = vec![String::new(); rows.len() + 2];
        for part in if self.brief { "JobID,State,ExitCode" } else { &self.format }.split(',') {
            let (name, width) = part.trim().split_once('%').unwrap_or((part.trim(), ""));
            let field = ACCOUNT_FIELDS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name));
            let (name, usual, cell) = field.with_context(|| {
                let known: Vec<_> = ACCOUNT_FIELDS.iter().map(|field| field.0).collect();
                format!("the field {name} is not one of {}", known.join(", "))
            })?;
            let width = if is_table { width.parse().unwrap_or(*usual) } else { 0 };
            let heading = [fitted(name, width, ""), fitted("", width, "").replace(' ', "-")];
            let cells =
                heading.into_iter().chain(rows.iter().map(|row| fitted(&cell(row, clock), width, "+")));
            lines
                .iter_mut()
                .zip(cells)
                .for_each(|(line, text)| *line += &(text + if is_table { " " } else { "|" }));
        }
        lines.iter_mut().filter(|_| self.parsable2).for_each(|line| _ = line.pop());
        lines.drain(if self.noheader { 0 } else { 1 + usize::from(is_table) }..2);
        Ok(lines)
    }
}
