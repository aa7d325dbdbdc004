//! Runs as Slurm's jobs: one row for each run or index, with its state.

use std::collections::{BTreeMap, BTreeSet};

use api::{RunSummary, RunTaskInfo};
use base::time::Timestamp;
use clap::{Args, ValueEnum};
use spec::job::{ArrayIndexes, index_name};

use crate::values::SlurmId;

/// The state of a job. The alias is its short form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "SCREAMING_SNAKE_CASE")]
#[allow(missing_docs, reason = "they are Slurm's")]
pub enum SlurmState {
    #[value(alias = "PD")]
    Pending,
    #[value(alias = "R")]
    Running,
    #[value(alias = "CD")]
    Completed,
    #[value(alias = "F")]
    Failed,
    #[value(alias = "CA")]
    Cancelled,
    #[value(alias = "TO")]
    Timeout,
    #[value(alias = "OOM")]
    OutOfMemory,
    #[value(alias = "NF")]
    NodeFail,
    #[value(alias = "PR")]
    Preempted,
    // Filters may name these, but no job has them.
    #[value(aliases = ["CG", "CF", "CONFIGURING", "S", "SUSPENDED", "RQ", "REQUEUED"], hide = true)]
    Completing,
    All,
}

impl SlurmState {
    /// Whether the job has not ended.
    pub fn is_active(self) -> bool {
        self <= Self::Running
    }

    pub(crate) fn name(self, is_short: bool) -> String {
        let names = self.to_possible_value().unwrap_or_default();
        names.get_name_and_aliases().nth(is_short.into()).unwrap_or_default().to_owned()
    }

    /// Returns the state of a run or an index with this status of the API, whose latest task is `task`.
    fn of(status: &str, task: Option<&RunTaskInfo>) -> Self {
        match (status, task.and_then(|task| task.cause.as_deref())) {
            ("SUCCESS", _) => Self::Completed,
            ("ACTIVE", _) => Self::Running,
            ("STOPPED" | "FAILED", Some("TIMEOUT")) => Self::Timeout,
            ("STOPPED" | "CANCELLED", _) => Self::Cancelled,
            ("FAILED", Some("OUT_OF_MEMORY")) => Self::OutOfMemory,
            ("FAILED", Some("MACHINE_LOST")) => Self::NodeFail,
            ("FAILED", _) if task.is_some_and(|task| task.eviction.is_some()) => Self::Preempted,
            ("FAILED", _) => Self::Failed,
            _ => Self::Pending,
        }
    }
}

/// A run, or indexes of one.
#[derive(Clone, Debug)]
pub struct SlurmRow<'a> {
    /// The run.
    pub summary: &'a RunSummary,
    /// The number of the run or of the index.
    pub number: u64,
    /// Several only if they wait.
    pub indexes: Vec<u32>,
    /// Its state.
    pub state: SlurmState,
    /// Its latest task, unless it waits or that is forgotten.
    pub task: Option<&'a RunTaskInfo>,
}

/// Returns the rows of a run; none if it has no number.
pub fn rows_of(summary: &RunSummary) -> Vec<SlurmRow<'_>> {
    let run = &summary.run;
    let Some(number) = run.number else { return Vec::new() };
    let row = |number, indexes, status, task| {
        let state = SlurmState::of(status, task);
        SlurmRow { summary, number, indexes, state, task: task.filter(|_| state != SlurmState::Pending) }
    };
    let Some(indexes) = run.array.as_ref().and_then(|array| array.indexes.parse::<ArrayIndexes>().ok())
    else {
        let tasks = node_tasks(summary);
        let ended_it = tasks.iter().find(|task| task.cause.is_some() && run.completed_at.is_some());
        let index = summary.labels.get("SLURM_ARRAY_TASK_ID").and_then(|index| index.parse::<u32>().ok());
        return vec![row(number, Vec::from_iter(index), &*run.status, ended_it.or(tasks.first()).copied())];
    };
    let tasks: BTreeMap<_, _> =
        run.tasks.iter().filter_map(|task| Some((task.instance.as_deref()?, task))).collect();
    let of_position = |position| {
        let index = indexes.at(position);
        let task = tasks.get(&*index_name(index)).copied();
        let range = run.index_ranges.get(run.index_ranges.partition_point(|range| range.last < index));
        let status = match range.filter(|range| range.first <= index).map(|range| &*range.status) {
            None if task.is_none_or(|task| task.completed_at.is_some()) => "SUCCESS",
            None | Some("PENDING") if run.completed_at.is_some() => "CANCELLED",
            status => status.unwrap_or("ACTIVE"),
        };
        row(number + 1 + u64::from(position), vec![index], status, task)
    };
    (0..indexes.count()).map(of_position).collect()
}

/// Returns the latest task on each machine of a run that is no array. The first one has the script.
pub(crate) fn node_tasks(summary: &RunSummary) -> Vec<&RunTaskInfo> {
    let latest = summary.run.tasks.iter().map(|task| (&task.instance, task)).collect::<BTreeMap<_, _>>();
    let mut tasks = Vec::from_iter(latest.into_values());
    tasks.sort_by_key(|task| task.host.as_deref().map(crate::hosts::sort_key));
    tasks
}

/// Writes ascending indexes as ranges.
pub fn index_ranges(indexes: &[u32]) -> Vec<String> {
    let ranges = indexes.chunk_by(|a, b| a + 1 == *b).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => range[0].to_string(),
    });
    ranges.collect()
}

impl SlurmRow<'_> {
    pub(crate) fn fact(&self, name: &str) -> String {
        self.summary.labels.get(&format!("SLURM_{name}")).cloned().unwrap_or_default()
    }

    /// Returns the number of its array, or else its own.
    pub(crate) fn array_number(&self) -> u64 {
        self.summary.part_of.or(self.summary.run.number).unwrap_or(0)
    }

    /// Returns the tasks on its machines, the one with the script first.
    pub fn tasks(&self) -> Vec<&RunTaskInfo> {
        match self.task {
            Some(_) if self.summary.run.array.is_none() => node_tasks(self.summary),
            task => Vec::from_iter(task),
        }
    }

    /// Returns what it has used, once that is known.
    pub(crate) fn used(&self) -> Option<api::UsedInfo> {
        if self.summary.run.array.is_some() { self.task?.used } else { self.summary.run.used }
    }

    /// Whether an id stands for it.
    pub fn has_id(&self, id: &SlurmId) -> bool {
        let is_of_run = self.array_number() == id.number;
        match &id.indexes {
            Some(named) => is_of_run && self.indexes.iter().any(|index| named.position_of(*index).is_some()),
            None => is_of_run || self.number == id.number,
        }
    }

    /// Returns its exit code. That of a failure is never 0.
    pub fn exit_code(&self) -> i32 {
        self.task.and_then(|task| task.exit_code?).unwrap_or((self.state == SlurmState::Failed).into())
    }

    pub(crate) fn end(&self) -> Option<Timestamp> {
        self.task.and_then(|task| task.completed_at).or(self.summary.run.completed_at).map(|at| at.0)
    }
}

/// The filters of `squeue`, `sacct` and `scancel`.
#[derive(Debug, Default, PartialEq, Args)]
pub struct RowFilter {
    /// Only these ids.
    #[arg(short, long, alias = "job", value_delimiter = ',')]
    pub jobs: Vec<SlurmId>,
    /// Only jobs of these users.
    #[arg(short, long, value_delimiter = ',')]
    pub user: Vec<String>,
    /// Only your jobs.
    #[arg(long)]
    pub me: bool,
    /// Only jobs with these names.
    #[arg(short, long, alias = "jobname", value_delimiter = ',')]
    name: Vec<String>,
    /// Only jobs of these partitions.
    #[arg(short, long, value_delimiter = ',')]
    partition: Vec<String>,
    /// Only jobs of these accounts.
    #[arg(short = 'A', long, alias = "accounts", value_delimiter = ',')]
    account: Vec<String>,
    /// Only jobs that run on one of these machines.
    #[arg(short = 'w', long, value_parser = machines)]
    nodelist: Option<BTreeSet<String>>,
    /// Only jobs in these states.
    #[arg(short = 't', long, alias = "state", value_delimiter = ',', ignore_case = true)]
    pub states: Vec<SlurmState>,
}

fn machines(list: &str) -> anyhow::Result<BTreeSet<String>> {
    Ok(crate::hosts::expand(list)?.into_iter().collect())
}

impl RowFilter {
    /// Returns the name that all jobs must have, if there is exactly one.
    pub fn only_name(&self) -> Option<&str> {
        if let [name] = &self.name[..] { Some(name) } else { None }
    }

    /// Returns the rows that pass.
    pub fn select<'a>(&self, runs: &'a [RunSummary]) -> Vec<SlurmRow<'a>> {
        let passes = |row: &SlurmRow| {
            let facts = [
                (&self.user, "JOB_USER"),
                (&self.name, "JOB_NAME"),
                (&self.partition, "JOB_PARTITION"),
                (&self.account, "JOB_ACCOUNT"),
            ];
            let is_on = |hosts: &BTreeSet<String>| {
                row.tasks().iter().any(|task| task.host.as_ref().is_some_and(|host| hosts.contains(host)))
            };
            facts.iter().all(|(wanted, name)| wanted.is_empty() || wanted.contains(&row.fact(name)))
                && self.nodelist.as_ref().is_none_or(is_on)
                && (self.jobs.is_empty() || self.jobs.iter().any(|id| row.has_id(id)))
                && (self.states.is_empty()
                    || self.states.iter().any(|state| [row.state, SlurmState::All].contains(state)))
        };
        runs.iter().flat_map(rows_of).filter(passes).collect()
    }
}
