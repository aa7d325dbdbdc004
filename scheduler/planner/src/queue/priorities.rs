//! The priorities that apps and jobs have set. Events say that a definition has changed, but not whether its priority has.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::{AppId, JobId};
use state::{Event, State};

/// An app, a job, or a run whose priority does not follow its job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PrioritySource {
    App(AppId),
    Job(JobId),
    Run(base::ids::RunId),
}

/// The priorities other than 0.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownPriorities {
    by_source: BTreeMap<PrioritySource, i32>,
    ordered: BTreeSet<(i32, PrioritySource)>,
    /// The definitions to read again.
    changed: Vec<PrioritySource>,
}

impl KnownPriorities {
    pub(super) fn of(state: &State) -> Self {
        let apps = state.apps.iter().filter(|(_, entry)| entry.app.priority != 0);
        let jobs = state.jobs.iter().filter(|(_, entry)| entry.job.priority != 0);
        let apps = apps.map(|(id, _)| PrioritySource::App(id.clone()));
        let runs = state.runs.iter().filter(|(_, run)| run.info.own_priority.is_some());
        let runs = runs.map(|(id, _)| PrioritySource::Run(id.clone()));
        let changed = apps.chain(jobs.map(|(id, _)| PrioritySource::Job(id.clone()))).chain(runs).collect();
        Self { changed, ..Self::default() }
    }

    pub(super) fn on_event(&mut self, event: &Event) {
        match event {
            Event::AppPut { id, .. } | Event::AppGone { id } => {
                self.changed.push(PrioritySource::App(id.clone()))
            }
            Event::JobChanged { id } => self.changed.push(PrioritySource::Job(id.clone())),
            Event::RunChanged { run } => self.note_run(&run.info),
            Event::RunEnded { run } => self.note_run(&run.info),
            _ => {}
        }
    }

    fn note_run(&mut self, run: &state::RunInfo) {
        let source = PrioritySource::Run(run.id.clone());
        if run.own_priority.is_some() || self.by_source.contains_key(&source) {
            self.changed.push(source);
        }
    }

    /// Reads the definitions that have changed. Returns those that have another priority now.
    pub(super) fn update(&mut self, state: &State) -> Vec<PrioritySource> {
        let mut changed = std::mem::take(&mut self.changed);
        changed.retain(|source| {
            let now = match source {
                PrioritySource::App(app) => state.apps.get(app).map(|entry| entry.app.priority),
                PrioritySource::Job(job) => state.job(job).map(|entry| entry.job.priority),
                PrioritySource::Run(run) => state.runs.get(run).and_then(|run| run.info.own_priority),
            };
            let before = self.by_source.remove(source);
            if let Some(before) = before {
                self.ordered.remove(&(before, source.clone()));
            }
            if let Some(now) = now.filter(|now| *now != 0) {
                self.by_source.insert(source.clone(), now);
                self.ordered.insert((now, source.clone()));
            }
            now.is_some_and(|now| now != before.unwrap_or(0))
        });
        changed
    }

    /// Returns a priority that no task is below.
    pub(super) fn lowest(&self) -> i32 {
        self.ordered.first().map_or(0, |(lowest, _)| (*lowest).min(0))
    }
}
