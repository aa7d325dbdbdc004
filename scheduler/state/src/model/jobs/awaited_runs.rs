//! Runs that wait for other runs, as with Slurm's `--dependency`. A condition is dropped once it is decided, since the other run
//! may be forgotten long before the last one is.

use base::ids::RunId;
use serde::{Deserialize, Serialize};

use crate::model::{RunOutcome, State};

/// What another run has to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RunMilestone {
    /// It has started, or has ended without a start.
    Start,
    /// Any end.
    End,
    /// It has succeeded.
    Success,
    /// It has failed or was stopped.
    Failure,
}

/// What is required of another run. It is a fixed structure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunCondition {
    /// What it has to reach.
    pub milestone: RunMilestone,
    /// Only this index of an array has to.
    pub index: Option<u32>,
}

/// What keeps a run out of the queue. It is a fixed structure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedRuns {
    /// The open conditions.
    pub runs: Vec<(RunId, RunCondition)>,
    /// Whether one is enough.
    pub needs_one: bool,
}

impl State {
    /// Returns the conditions that are still open; `None` if the wait can never end.
    pub fn still_awaited(&self, awaited: &AwaitedRuns) -> Option<AwaitedRuns> {
        let mut open = AwaitedRuns { runs: Vec::new(), ..*awaited };
        for (run, condition) in &awaited.runs {
            match (self.has_reached(run, *condition), awaited.needs_one) {
                (None, _) => open.runs.push((run.clone(), *condition)),
                (Some(true), true) => return Some(AwaitedRuns::default()),
                (Some(false), false) => return None,
                _ => {}
            }
        }
        (!open.needs_one || !open.runs.is_empty()).then_some(open)
    }

    /// `None` while it may yet.
    fn has_reached(&self, id: &RunId, RunCondition { milestone, index }: RunCondition) -> Option<bool> {
        let active = self.runs.get(id);
        let ended = if active.is_some() { None } else { self.past_run(id) };
        let info = active.map(|run| &run.info).or(ended.as_ref().map(|run| &run.info));
        let mut has_started = info.is_some_and(|info| info.attempts_count > 0);
        let mut has_succeeded = ended.as_ref().map(|run| run.outcome == RunOutcome::Succeeded);
        if let Some((array, index)) = info.and_then(|info| info.array.as_ref()).zip(index) {
            let Some(at) = array.indexes.position_of(index) else { return Some(false) };
            has_started = at < array.next && !array.queued.iter().any(|other| other == at);
            let is_open = !has_started
                || array.delayed.keys().any(|(_, other)| *other == at)
                || array.running.keys().any(|first| *first == at || array.followers_of(*first).contains(&at));
            if !is_open {
                has_succeeded = Some(!array.failed.iter().any(|other| other == at));
            }
        }
        if has_succeeded.is_none() && info.is_some() {
            return (milestone == RunMilestone::Start && has_started).then_some(true);
        }
        Some(match milestone {
            RunMilestone::Start | RunMilestone::End => true,
            RunMilestone::Success => {
                has_succeeded == Some(true) || mutants::is_enabled(mutants::Mutant::FollowFailedRun)
            }
            RunMilestone::Failure => has_succeeded == Some(false),
        })
    }
}
