//! The output of `squeue`.

use anyhow::Context;
use api::RunSummary;
use clap::{Arg, ArgAction, Parser};

use super::{
    Cell, LocalClock, cpus, dependency, duration, elapsed, fitted, formatted, host, id, indexes, limit,
    memory, merge_pending, nodes, or_null, reason,
};
use crate::rows::{RowFilter, SlurmRow, SlurmState};

/// The letter, heading and value of each field of `squeue`.
const QUEUE_FIELDS: &[(char, &str, Cell)] = &[
    ('i', "JOBID", |row, _| id(row)),
    ('A', "JOBID", |row, _| row.number.to_string()),
    ('F', "ARRAY_JOB_ID", |row, _| row.array_number().to_string()),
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
    ('S', "START_TIME", |row, clock| clock.show(start(row), "N/A")),
    ('e', "END_TIME", |row, clock| {
        let at_limit = || Some(start(row)?.plus_seconds(limit(row)?));
        clock.show(row.end().or_else(at_limit), if row.task.is_some() { "NONE" } else { "N/A" })
    }),
    ('B', "EXEC_HOST", |row, _| {
        row.tasks().first().and_then(|task| task.host.clone()).unwrap_or("n/a".into())
    }),
    ('b', "TRES_PER_NODE", |row, _| {
        row.summary.labels.get("SLURM_TRES_PER_NODE").cloned().unwrap_or("N/A".into())
    }),
    ('k', "COMMENT", |row, _| or_null(row.fact("COMMENT"))),
    ('c', "MIN_CPUS", |row, _| row.fact("CPUS_ON_NODE")),
    ('o', "COMMAND", |row, _| or_null(row.fact("COMMAND"))),
    ('n', "REQ_NODES", |row, _| row.fact("REQ_NODES")),
    ('Y', "SCHEDNODES", |_, _| "(null)".into()),
    ('Q', "PRIORITY", |row, _| row.summary.run.priority.unwrap_or(0).to_string()),
];

/// The names of these fields in `--Format`.
const FIELD_NAMES: &str = "JobID=A JobArrayID=i ArrayJobID=F ArrayTaskID=K Partition=P Name=j UserName=u StateCompact=t State=T \
    TimeUsed=M TimeLimit=l TimeLeft=L NumNodes=D NumCPUs=C Account=a QOS=q Feature=f WorkDir=Z Dependency=E Reason=r MinMemory=m \
    NodeList=N ReasonList=R SubmitTime=V StartTime=S EndTime=e BatchHost=B tres-per-node=b gres=b Comment=k MinCpus=c Command=o \
    ReqNodes=n SchedNodes=Y PriorityLong=Q";
/// The name, heading and value of those that have no letter.
const NAMED_FIELDS: &[(&str, &str, Cell)] = &[
    ("tres-alloc", "TRES_ALLOC", |row, _| {
        let (job, gpus) = (&row.summary.labels, super::gpus_item(row));
        format!("cpu={0},mem={1},node={2},billing={0}{gpus}", cpus(job), super::whole_memory(row), nodes(job))
    }),
    ("GantryReason", "GANTRY_REASON", |row, _| {
        row.summary.waiting.as_ref().and_then(|waiting| waiting.reason.clone()).unwrap_or_default()
    }),
];

/// Returns when a job has started or is expected to.
fn start(row: &SlurmRow) -> Option<base::time::Timestamp> {
    let expected = || row.summary.waiting.as_ref()?.standing.as_ref()?.estimated_start;
    row.task.map(|task| task.started_at.0).or_else(expected)
}

/// Returns the heading and the value of a field of `--Format`.
fn named_field(name: &str) -> Option<(&'static str, Cell)> {
    let mut names = FIELD_NAMES.split_whitespace().filter_map(|entry| entry.split_once('='));
    match names.find(|(known, _)| known.eq_ignore_ascii_case(name)) {
        Some((_, letter)) => {
            QUEUE_FIELDS.iter().find(|field| letter.starts_with(field.0)).map(|field| (field.1, field.2))
        }
        None => NAMED_FIELDS
            .iter()
            .find(|field| field.0.eq_ignore_ascii_case(name))
            .map(|field| (field.1, field.2)),
    }
}

/// Fills in a list of `NAME[:[.]WIDTH[SUFFIX]]`.
fn by_names(format: &str, rows: &[SlurmRow], clock: LocalClock) -> anyhow::Result<Vec<String>> {
    let mut lines = vec![String::new(); rows.len() + 1];
    for part in format.split(',') {
        let (name, size) = part.split_once(':').unwrap_or((part, "20"));
        let (heading, cell) =
            named_field(name).with_context(|| format!("the field {name} is not supported"))?;
        let digits = size.trim_start_matches('.');
        let (width, suffix) =
            digits.split_at(digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len()));
        let width = width.parse().unwrap_or(0) * if size.starts_with('.') { 1 } else { -1 };

        let cells = [heading.to_owned()].into_iter().chain(rows.iter().map(|row| cell(row, clock)));
        for (line, text) in lines.iter_mut().zip(cells) {
            *line += &(fitted(&text, width, "") + suffix);
        }
    }
    Ok(lines)
}

/// Lists the jobs of sbatch and srun that wait or run.
#[derive(Debug, Parser)]
#[command(args_override_self = true, disable_help_flag = true, arg = Arg::new("help").long("help").action(ArgAction::Help))]
pub struct Squeue {
    /// Which jobs are listed.
    #[command(flatten)]
    pub filter: RowFilter,
    /// Fields: %i %A %F %K %P %j %u %t %T %M %l %L %D %C %m %N %R %V %S %a %q %f %r %E %Z %e %B %b %k %c %o %n %Q.
    #[arg(short = 'o', long)]
    format: Option<String>,
    /// Fields by name, each with an optional :WIDTH, such as JobID,Name:30,tres-alloc:50. GantryReason explains a wait in words.
    #[arg(short = 'O', long = "Format")]
    names: Option<String>,
    /// List the jobs that wait, with their expected starts.
    #[arg(long)]
    start: bool,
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
        rows.retain(|row| !self.start || row.state == SlurmState::Pending);
        rows.sort_by_cached_key(|row| (row.fact("JOB_PARTITION"), row.state, row.number));
        if !self.array {
            merge_pending(&mut rows);
        }
        let format = match &self.format {
            Some(format) => format,
            None if self.start => "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R",
            None if self.long => "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R",
            None => "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R",
        };
        let mut lines = match &self.names {
            Some(names) => by_names(names, &rows, clock)?,
            None => formatted(format, rows.len(), |letter| {
                let (_, heading, cell) = QUEUE_FIELDS.iter().find(|field| field.0 == letter)?;
                Some((*heading, rows.iter().map(|row| cell(row, clock)).collect()))
            })?,
        };
        if self.long && !self.noheader {
            let now = clock.offset().to_datetime(clock.now.to_jiff().unwrap_or_default());
            lines.insert(0, now.strftime("%a %b %d %T %Y").to_string());
        }
        Ok(lines.split_off(self.noheader.into()))
    }
}
