//! The runs of all jobs, with who has submitted them and what they hold.

use std::sync::Arc;

use api::{RunDetails, RunSummary};
use spec::Resources;
use spec::job::Job;
use state::{EndedRun, Run, RunInfo, State};

use super::job::{active_run, ended_run};
use crate::request::embed::FieldSet;

/// A run that is described only when its turn comes, since there may be a hundred thousand.
pub enum ListedRun {
    /// It has not ended.
    Active(Arc<Run>),
    /// It has ended, and this is its job now.
    Ended(Arc<EndedRun>, Arc<Job>),
}

/// Returns the active runs and, `with_ended`, the ended ones that are kept. The oldest is first.
pub fn all_runs(state: &State, with_ended: bool) -> Vec<ListedRun> {
    let mut runs: Vec<_> = state.runs.values().cloned().map(ListedRun::Active).collect();
    for entry in state.jobs.values().take_while(|_| with_ended) {
        runs.extend(
            entry.ended_runs().into_iter().map(|run| ListedRun::Ended(run.clone(), entry.job.clone())),
        );
    }
    runs.sort_by_key(|run| run.info().created_at);
    runs
}

impl ListedRun {
    /// Returns what is known of it.
    pub fn info(&self) -> &RunInfo {
        match self {
            Self::Active(run) => &run.info,
            Self::Ended(run, _) => &run.info,
        }
    }

    /// Describes it.
    pub fn summary(&self, state: &State) -> RunSummary {
        let (run, job): (RunDetails, &Job) = match self {
            Self::Active(run) => (active_run(state, run, FieldSet::Extended), &run.job),
            Self::Ended(run, job) => (ended_run(run, FieldSet::Extended), job),
        };
        let held = total(state.tasks_of_run(&self.info().id).map(|task| task.app.resources()));
        let of_roles = job
            .roles
            .iter()
            .flat_map(|role| std::iter::repeat_n(role.run(&job.run).resources(), role.instances as usize));
        let resources = held.or_else(|| total(of_roles)).unwrap_or_else(|| job.run.resources());
        RunSummary {
            run,
            labels: job.labels.clone(),
            cpus: resources.cpus_milli as f64 / 1000.0,
            mem: resources.mem_mib,
            gpus: resources.gpus,
            time_limit_seconds: job.run.max_run_seconds,
            started_at: self.info().started_at,
        }
    }
}

fn total(parts: impl Iterator<Item = Resources>) -> Option<Resources> {
    parts.reduce(|sum, part| sum.plus(&part))
}
