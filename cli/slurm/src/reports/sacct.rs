//! The output of `sacct`.

use anyhow::Context;
use api::RunSummary;
use base::time::Timestamp;
use clap::Parser;

use super::{
    Cell, LocalClock, cpus, duration, elapsed, fitted, gpus_item, host, id, limit, memory, merge_pending,
    nodes, reason, whole_memory,
};
use crate::rows::{RowFilter, SlurmRow, SlurmState};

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
    // Slurm has it only in the lines of steps, which aren't listed here.
    ("MaxRSS", 10, |row, _| peak_memory(row, "K")),
    ("TotalCPU", 10, |row, _| cpu_time(row)),
    ("CPUTime", 10, |row, clock| duration(Some(reserved_seconds(row, clock)), false)),
    ("CPUTimeRAW", 10, |row, clock| reserved_seconds(row, clock).to_string()),
    ("ElapsedRaw", 10, |row, clock| elapsed(row, clock).to_string()),
    ("AllocTRES", 10, |row, _| if row.state == SlurmState::Pending { String::new() } else { resources(row) }),
    ("ReqTRES", 10, |row, _| resources(row)),
    ("ReqCPUS", 8, |row, _| cpus(&row.summary.labels)),
    ("Reason", 22, |row, _| reason(row).into()),
    ("Comment", 14, |row, _| row.fact("COMMENT")),
    ("WorkDir", 20, |row, _| row.fact("WORK_DIR")),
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

/// Returns what a job has asked for, in Slurm's trackable resources.
fn resources(row: &SlurmRow) -> String {
    let job = &row.summary.labels;
    format!(
        "billing={0},cpu={0}{1},mem={2},node={3}",
        cpus(job),
        gpus_item(row),
        whole_memory(row),
        nodes(job)
    )
}

/// Returns the seconds for which its CPUs were reserved.
fn reserved_seconds(row: &SlurmRow, clock: LocalClock) -> u64 {
    elapsed(row, clock).saturating_mul(cpus(&row.summary.labels).parse().unwrap_or(0))
}

/// Writes processor time as Slurm does: with milliseconds below an hour.
fn cpu_time(row: &SlurmRow) -> String {
    match row.used().map_or(0, |used| (used.cpu_seconds * 1000.0).round() as u64) {
        millis @ 1..3_600_000 => {
            format!("{:02}:{:02}.{:03}", millis / 60_000, millis / 1000 % 60, millis % 1000)
        }
        millis => duration(Some(millis / 1000), false),
    }
}

/// Writes the peak memory in the unit with this letter.
fn peak_memory(row: &SlurmRow, unit: &str) -> String {
    let Some(used) = row.used() else { return String::new() };
    let kibibytes = used.peak_mem_bytes / 1024;
    match unit {
        "M" => format!("{:.2}M", kibibytes as f64 / 1024.0),
        "G" => format!("{:.2}G", kibibytes as f64 / (1024.0 * 1024.0)),
        _ => format!("{kibibytes}K"),
    }
}

/// Lists the jobs of sbatch and srun of the last day, or with --starttime of the last month.
#[derive(Debug, Parser)]
#[command(args_override_self = true, mut_arg("name", |arg| arg.short(None)))]
#[command(mut_arg("partition", |arg| arg.short('r')), mut_arg("states", |arg| arg.short('s')))]
#[command(mut_arg("nodelist", |arg| arg.short('N')))]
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
    /// Separate fields with this text instead of |, which a job's name may contain.
    #[arg(long, default_value = "|", hide_default_value = true)]
    delimiter: String,
    /// Only jobs that had not ended by this time, such as today, 2030-01-31 or now-7days. By default a day ago, unless --jobs is given.
    #[arg(short = 'S', long)]
    starttime: Option<String>,
    /// The unit of MaxRSS.
    #[arg(long, value_parser = ["K", "M", "G"], default_value = "K")]
    units: String,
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
    /// Returns the time since which the jobs have ended that are listed.
    pub fn since(&self, clock: LocalClock) -> anyhow::Result<Timestamp> {
        match &self.starttime {
            Some(time) => clock.read(time),
            None if self.filter.jobs.is_empty() => clock.read("now-1day"),
            None => Ok(Timestamp::default()),
        }
    }

    /// Returns the lines of the output.
    pub fn lines(&self, runs: &[RunSummary], clock: LocalClock) -> anyhow::Result<Vec<String>> {
        let start = self.since(clock)?;
        let end = clock.read(&self.endtime)?;
        let mut rows = self.filter.select(runs);
        // The cluster's clock may be ahead of ours.
        rows.retain(|row| {
            row.end().is_none_or(|at| at >= start)
                && (end == clock.now || row.summary.run.created_at.0 <= end)
        });
        rows.sort_by_key(|row| (row.array_number(), row.state == SlurmState::Pending));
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
            let value =
                |row| if *name == "MaxRSS" { peak_memory(row, &self.units) } else { cell(row, clock) };
            let cells = heading.into_iter().chain(rows.iter().map(|row| fitted(&value(row), width, "+")));
            lines
                .iter_mut()
                .zip(cells)
                .for_each(|(line, text)| *line += &(text + if is_table { " " } else { &self.delimiter }));
        }
        lines
            .iter_mut()
            .filter(|_| self.parsable2)
            .for_each(|line| line.truncate(line.len().saturating_sub(self.delimiter.len())));
        lines.drain(if self.noheader { 0 } else { 1 + usize::from(is_table) }..2);
        Ok(lines)
    }
}
