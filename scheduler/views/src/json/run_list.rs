//! The runs of all jobs, with who has submitted them and what they hold.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use api::{RunDetails, RunSummary};
use base::ids::{JobId, RunId};
use base::time::Timestamp;
use spec::Resources;
use spec::explain::masking::mask_text;
use spec::job::{Job, RECORDED_LABEL};
use state::{EndedRun, Run, RunInfo, RunRecord, State, StoredRecord};

use super::job::{active_run, ended_run};
use crate::request::embed::FieldSet;

/// A run that is described only when its turn comes, since there may be a hundred thousand.
pub enum ListedRun {
    /// It has not ended.
    Active(Arc<Run>),
    /// It has ended, and this is its job now.
    Ended(Arc<EndedRun>, Arc<Job>),
}

/// Returns the active runs and, `with_ended`, the ended ones that their jobs keep. The oldest is first.
pub fn all_runs(state: &State, with_ended: bool) -> Vec<ListedRun> {
    let mut runs: Vec<_> = state.runs.values().cloned().map(ListedRun::Active).collect();
    for entry in state.jobs.values().take_while(|_| with_ended) {
        for run in entry.ended_runs() {
            runs.push(ListedRun::Ended(run.clone(), run.job.as_ref().unwrap_or(&entry.job).clone()));
        }
    }
    runs.sort_by_key(|run| run.info().created_at);
    runs
}

/// Which runs a client asks for.
#[derive(Debug, Default)]
pub struct RunSearch {
    /// Whether the ended runs that jobs keep are listed.
    pub with_ended: bool,
    /// Lists all runs that have ended since this time instead, also those that only the history has.
    pub since: Option<Timestamp>,
    /// Only runs with one of these numbers, or with an index or a part that has one.
    pub numbers: Option<BTreeSet<u64>>,
    /// Only runs of this job.
    pub job: Option<JobId>,
    /// Only runs of jobs with this description.
    pub description: Option<String>,
    /// Only runs of the token with this name.
    pub submitter: Option<String>,
}

impl RunSearch {
    /// Returns the runs that only the history has, the oldest first, and then the others.
    pub fn find(&self, state: &State) -> (Vec<Arc<StoredRecord>>, Vec<ListedRun>) {
        let is_submitters =
            |info: &RunInfo| self.submitter.as_deref().is_none_or(|name| *info.submitter.name == *name);
        let mut runs = all_runs(state, self.with_ended || self.since.is_some());
        runs.retain(|run| {
            let (info, job) = (run.info(), run.job());
            let is_too_old = matches!(run, ListedRun::Ended(ended, _) if Some(ended.ended_at) < self.since);
            let description = job.description.as_deref().unwrap_or_default();
            !is_too_old
                && self.admits(&info.id, info.numbers(), job.part_of(), description)
                && is_submitters(info)
        });

        let recorded = self.since.into_iter().flat_map(|since| state.history.since(since));
        let recorded = recorded.filter(|record| {
            self.admits(&record.id, record.numbers.clone(), record.part_of, &record.description)
                && state.run_info(&record.id).is_none()
                && (self.submitter.is_none() || is_submitters(&record.read().run.info))
        });
        let mut recorded = Vec::from_iter(recorded.cloned());
        recorded.reverse();
        (recorded, runs)
    }

    fn admits(&self, id: &RunId, numbers: Range<u64>, part_of: Option<u64>, description: &str) -> bool {
        let has_number = |wanted: &BTreeSet<u64>| {
            wanted.range(numbers).next().is_some() || part_of.is_some_and(|whole| wanted.contains(&whole))
        };
        self.numbers.as_ref().is_none_or(has_number)
            && self.job.as_ref().is_none_or(|job| *job == id.job)
            && self.description.as_deref().is_none_or(|wanted| wanted == description)
    }
}

impl ListedRun {
    /// Returns what is known of it.
    pub fn info(&self) -> &RunInfo {
        match self {
            Self::Active(run) => &run.info,
            Self::Ended(run, _) => &run.info,
        }
    }

    fn job(&self) -> &Job {
        match self {
            Self::Active(run) => &run.job,
            Self::Ended(_, job) => job,
        }
    }

    /// Describes it.
    pub fn summary(&self, state: &State) -> RunSummary {
        let run = match self {
            Self::Active(run) => active_run(state, run, FieldSet::Extended),
            Self::Ended(run, _) => ended_run(run, FieldSet::Extended),
        };
        let (info, job) = (self.info(), self.job());
        let (resources, time_limit_seconds) = self.resources_and_limit(state);
        RunSummary {
            labels: job.labels.clone(),
            time_limit_seconds,
            description: job.description.as_deref().map(mask_text),
            part_of: job.part_of(),
            ..summary_of(run, info, resources)
        }
    }

    /// Returns what it holds or has asked for, and its `maxRunSeconds`.
    fn resources_and_limit(&self, state: &State) -> (Resources, Option<u32>) {
        // Its job may have been changed since.
        if let Self::Ended(run, _) = self
            && let Some(record) = state.history.record_of(run)
        {
            return (record.resources, record.limit_seconds);
        }

        let of_tasks = state.tasks_of_run(&self.info().id).map(|task| task.app.resources());
        let held = of_tasks.reduce(|sum, part| sum.plus(&part));
        (held.unwrap_or_else(|| self.job().resources()), self.job().run.max_run_seconds)
    }
}

/// Returns the description or the command that the history has of a run, without what may be a password.
pub fn shown_description(recorded: &str) -> String {
    // The history may have cut an address before the @ by which its password is known.
    let is_cut = recorded.len() + char::MAX.len_utf8() > state::RECORDED_TEXT_BYTES;
    mask_text(recorded.rsplit_once(' ').filter(|_| is_cut).map_or(recorded, |(whole_words, _)| whole_words))
}

/// Describes a run of the history.
pub fn recorded_summary(record: RunRecord) -> RunSummary {
    let RunRecord { run, description, label, resources, limit_seconds, part_of } = record;
    RunSummary {
        labels: (!label.is_empty()).then(|| (RECORDED_LABEL.to_owned(), label)).into_iter().collect(),
        time_limit_seconds: limit_seconds,
        description: (!description.is_empty()).then(|| shown_description(&description)),
        part_of,
        ..summary_of(ended_run(&run, FieldSet::Extended), &run.info, resources)
    }
}

fn summary_of(run: RunDetails, info: &RunInfo, resources: Resources) -> RunSummary {
    RunSummary {
        run,
        cpus: resources.cpus_milli as f64 / 1000.0,
        mem: resources.mem_mib,
        gpus: resources.gpus,
        started_at: info.started_at,
        ..RunSummary::default()
    }
}
