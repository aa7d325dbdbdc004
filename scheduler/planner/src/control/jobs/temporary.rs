//! When temporary jobs are removed: a day after their last run, or sooner if there are too many. Workflow tools submit a job for each
//! step, each with its script and its whole environment. The history of runs keeps a short record of them.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::JobId;
use base::time::Timestamp;
use state::{JobEntry, State};

use crate::limits::SPENT_JOBS_MAX;

/// Time for which a temporary job is kept after its last run, so that its result and its output can be read.
const TEMPORARY_KEPT_MILLIS: u64 = 24 * 60 * 60 * 1000;

/// Whether a job is temporary, and not in use by a schedule, a run, or a job that depends on it.
fn is_unused(state: &State, entry: &JobEntry) -> bool {
    let id = &entry.job.id;
    entry.job.is_temporary()
        && entry.job.active_schedule().is_none()
        && state.runs_of(id).next().is_none()
        && !state.dependents.contains_key(id)
}

/// Returns when a job is removed; `None` if it is not temporary or is still in use.
pub(super) fn removal_time(state: &State, entry: &JobEntry) -> Option<Timestamp> {
    if !is_unused(state, entry) {
        return None;
    }
    let last_use = entry.ended_runs().first().map_or(entry.last_start, |run| run.ended_at);
    // Its results would go with it.
    let expiries =
        state.saved_of_job(&entry.job.id).filter_map(|(_, record, _)| state.expiry_of_saved(record));
    Some(expiries.fold(last_use.plus_millis(TEMPORARY_KEPT_MILLIS), Ord::max))
}

/// Returns when the last run of an unused job has ended, if nothing is lost with the job that the history lacks.
fn spent_since(state: &State, id: &JobId) -> Option<Timestamp> {
    let entry = state.job(id).filter(|entry| is_unused(state, entry))?;
    if state.saved_of_job(id).next().is_some() {
        return None;
    }
    entry.ended_runs().first().map(|run| run.ended_at)
}

/// The jobs that may be removed before their day is over.
#[derive(Clone, Debug, Default)]
pub(super) struct SpentJobs {
    by_end: BTreeSet<(Timestamp, JobId)>,
    end_of: BTreeMap<JobId, Timestamp>,
}

impl SpentJobs {
    /// Follows a change of a job.
    pub(super) fn update(&mut self, state: &State, id: &JobId) {
        if let Some(before) = self.end_of.remove(id) {
            self.by_end.remove(&(before, id.clone()));
        }
        if let Some(end) = spent_since(state, id) {
            self.end_of.insert(id.clone(), end);
            self.by_end.insert((end, id.clone()));
        }
    }

    /// Returns the oldest job if there are too many. Should its removal get lost, it still goes after its day.
    pub(super) fn take_surplus(&mut self, state: &State) -> Option<JobId> {
        if self.by_end.len() <= SPENT_JOBS_MAX {
            return None;
        }
        let (end, id) = self.by_end.pop_first()?;
        self.end_of.remove(&id);
        // It may have run again since.
        (spent_since(state, &id) == Some(end)).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::testing::cluster::TestState;
    use state::testing::fixture::job;
    use state::testing::runs::job_id;
    use state::{JobCommand, StopReason};

    use super::*;

    #[test]
    fn beyond_the_limit_the_oldest_job_goes_unless_it_runs_again() {
        let jobs =
            ["again", "old"].map(|id| job(id, json!({"labels": {"GANTRY_TEMPORARY": "true"}}), json!({})));
        let (mut test, mut spent) = (TestState::with_jobs(jobs), SpentJobs::default());
        for id in ["again", "old"] {
            let run = test.start(id);
            test.run_job(JobCommand::Stop { run, reason: StopReason::Requested });
            spent.update(&test.state, &job_id(id));
        }
        test.start("again");
        assert_eq!(spent.take_surplus(&test.state), None);

        let later = test.state.now.plus_seconds(1);
        spent.by_end.extend((0..SPENT_JOBS_MAX).map(|number| (later, job_id(&format!("later-{number}")))));
        assert_eq!([(); 3].map(|()| spent.take_surplus(&test.state)), [None, Some(job_id("old")), None]);
    }
}
