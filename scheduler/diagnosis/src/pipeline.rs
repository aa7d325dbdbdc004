//! Finds the runs that a run has triggered through `dependencies`, and why other dependent jobs have none.
//!
//! A job starts when all its dependencies have succeeded since its last start, and its run records the last of these
//! successes. If that is not the success in question, the job's next start has used it all the same.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use base::ids::{JobId, RunId};
use base::time::Timestamp;
use state::{EndedRun, JobEntry, RunInfo, RunOutcome, State};

/// What has become of a dependent job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PipelinePart {
    /// It was started.
    Started(RunId),
    /// It may still start.
    Waiting,
    /// It will not start.
    Blocked(PipelineBlock),
}

/// Why a run does not lead to a run of a dependent job.
#[allow(missing_docs, reason = "the texts describe the variants")]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PipelineBlock {
    #[error("it depends on {0}, which has not succeeded")]
    Unsuccessful(JobId),
    #[error("it needs another success of {0} since its own last start, and this run does not lead to one")]
    Lacks(JobId),
    #[error("{0} was started by other means first, so the job waits for new successes of its dependencies")]
    Overtaken(RunId),
    #[error("its dependencies were changed after they had succeeded")]
    Changed,
    #[error("the job has run so often since then that its history does not reach back far enough")]
    Forgotten,
}

/// Returns the jobs that depend on the job of `root`, directly or not, each after its dependencies. A job is listed more than
/// once if several runs were triggered. Jobs that are not `is_visible` are left out, with those that only follow them.
pub fn dependents_of<'s>(
    state: &'s State,
    root: &'s RunId,
    is_visible: impl Fn(&JobId) -> bool,
) -> Vec<(&'s JobId, PipelinePart)> {
    let parts = BTreeMap::from([(&root.job, vec![PipelinePart::Started(root.clone())])]);
    let (mut pipeline, mut found) = (PipelineWalk { state, parts, under_way: OnceCell::new() }, Vec::new());
    for entry in in_order(state, &root.job, is_visible) {
        let parts = pipeline.parts_of(entry);
        found.extend(parts.iter().map(|part| (&entry.job.id, part.clone())));
        pipeline.parts.insert(&entry.job.id, parts);
    }
    found
}

/// Returns these jobs and all that follow them.
fn with_dependents<'s>(
    state: &'s State,
    mut next: Vec<&'s JobId>,
    is_visible: impl Fn(&JobId) -> bool,
) -> BTreeSet<&'s JobId> {
    let mut all = BTreeSet::new();
    while let Some(job) = next.pop() {
        if all.insert(job) {
            next.extend(state.dependents.get(job).into_iter().flatten().filter(|id| is_visible(id)));
        }
    }
    all
}

/// Returns the jobs that follow `root`, each after its dependencies.
fn in_order<'s>(state: &'s State, root: &'s JobId, is_visible: impl Fn(&JobId) -> bool) -> Vec<&'s JobEntry> {
    let all = with_dependents(state, vec![root], is_visible);
    let children =
        |job: &JobId| state.dependents.get(job).into_iter().flatten().filter(|id| all.contains(id));
    let mut parents_left: BTreeMap<&JobId, usize> = BTreeMap::new();
    all.iter().flat_map(|job| children(job)).for_each(|child| *parents_left.entry(child).or_default() += 1);
    let (mut next, mut ordered) = (VecDeque::from([root]), Vec::new());
    while let Some(job) = next.pop_front() {
        for child in children(job) {
            let Some(left) = parents_left.get_mut(child) else { continue };
            *left -= 1;
            if *left == 0 {
                next.push_back(child);
                ordered.extend(state.job(child).map(|entry| &**entry));
            }
        }
    }
    ordered
}

/// What is known of a pipeline so far.
struct PipelineWalk<'s> {
    state: &'s State,
    parts: BTreeMap<&'s JobId, Vec<PipelinePart>>,
    /// The jobs that run, and those that may follow them.
    under_way: OnceCell<BTreeSet<&'s JobId>>,
}

impl<'s> PipelineWalk<'s> {
    fn parts_of(&self, entry: &'s JobEntry) -> Vec<PipelinePart> {
        let active = self.state.runs_of(&entry.job.id).map(|run| &run.info);
        let mut runs: Vec<&RunInfo> =
            entry.ended_runs().into_iter().map(|run| &run.info).chain(active).collect();
        runs.sort_by_key(|run| run.created_at);
        let is_part = |run: &RunId| {
            self.parts.get(&run.job).is_some_and(|parts| parts.contains(&PipelinePart::Started(run.clone())))
        };
        let triggered = runs.iter().filter(|run| run.triggered_by.as_ref().is_some_and(is_part));
        let triggered: Vec<_> = triggered.map(|run| PipelinePart::Started(run.id.clone())).collect();
        if !triggered.is_empty() {
            return triggered;
        }
        vec![match self.last_success(entry) {
            Ok(Some(since)) => self.part_after(entry, since, &runs).unwrap_or_else(PipelinePart::Blocked),
            Ok(None) => PipelinePart::Waiting,
            Err(block) => PipelinePart::Blocked(block),
        }]
    }

    /// Returns when the last of a job's dependencies in this pipeline has succeeded; `None` if one has not ended yet.
    fn last_success(&self, entry: &JobEntry) -> Result<Option<Timestamp>, PipelineBlock> {
        let mut last = Some(Timestamp::default());
        for parent in &entry.job.dependencies {
            let ended_at = match self.parts.get(&parent.id).and_then(|parts| parts.last()) {
                None => continue,
                Some(PipelinePart::Waiting) => None,
                Some(PipelinePart::Started(run)) if self.state.runs.contains_key(run) => None,
                Some(part) => match self.ended_run(part).filter(|run| run.outcome == RunOutcome::Succeeded) {
                    Some(run) => Some(run.ended_at),
                    None => return Err(PipelineBlock::Unsuccessful(parent.id.clone())),
                },
            };
            last = last.zip(ended_at).map(|(last, ended_at)| last.max(ended_at));
        }
        Ok(last)
    }

    fn ended_run(&self, part: &PipelinePart) -> Option<&'s EndedRun> {
        let PipelinePart::Started(run) = part else { return None };
        self.state.job(&run.job)?.ended_run(run).map(|run| &**run)
    }

    /// Returns what has become of a job that did not start when its dependencies in this pipeline had succeeded. It had an
    /// active run then, or lacked another success. `runs` are in the order of their creation.
    fn part_after(
        &self,
        entry: &JobEntry,
        since: Timestamp,
        runs: &[&RunInfo],
    ) -> Result<PipelinePart, PipelineBlock> {
        if entry.successes.may_lack_runs_after(since) || entry.failures.may_lack_runs_after(since) {
            return Err(PipelineBlock::Forgotten);
        }
        let next = runs.iter().find(|run| run.created_at > since);
        let parents = || entry.job.dependencies.iter().map(|parent| &parent.id);
        let own_parents = || parents().filter(|parent| self.parts.contains_key(parent));
        // A failure cancels the successes of its job before it.
        let is_between = |at: Timestamp| at > since && next.is_none_or(|next| at <= next.created_at);
        let has_failed = |parent: &&JobId| {
            self.state
                .job(parent)
                .is_some_and(|job| job.failures.latest.iter().any(|run| is_between(run.ended_at)))
        };
        if let Some(parent) = own_parents().find(has_failed) {
            return Err(PipelineBlock::Lacks(parent.clone()));
        }
        if let Some(run) = next {
            return match run.triggered_by {
                Some(_) => Ok(PipelinePart::Started(run.id.clone())),
                None => Err(PipelineBlock::Overtaken(run.id.clone())),
            };
        }
        let lacking: Vec<&JobId> =
            parents().filter(|parent| self.state.last_success(parent) <= Some(entry.last_start)).collect();
        match lacking.iter().find(|parent| self.parts.contains_key(**parent) || !self.is_under_way(parent)) {
            Some(parent) => Err(PipelineBlock::Lacks((*parent).clone())),
            None if lacking.is_empty() && self.state.runs_of(&entry.job.id).next().is_none() => {
                Err(PipelineBlock::Changed)
            }
            None => Ok(PipelinePart::Waiting),
        }
    }

    /// Whether a job runs, or one that it follows. Schedules do not count, since their next start may be days away.
    fn is_under_way(&self, job: &JobId) -> bool {
        let state = self.state;
        let all = || with_dependents(state, state.runs.keys().map(|run| &run.job).collect(), |_| true);
        self.under_way.get_or_init(all).contains(job)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use spec::wire::TaskState::{self, Failed, Finished};
    use state::testing::cluster::TestState;
    use state::testing::fixture::job;
    use state::testing::runs::job_id;
    use state::{JobCommand, RunPlacement};

    use super::PipelinePart::{Blocked, Started, Waiting};
    use super::*;

    /// Returns a cluster with jobs such as `d:b,c`, which depends on `b` and `c`.
    fn cluster(jobs: &[&str]) -> TestState {
        TestState::with_jobs(jobs.iter().map(|text| {
            let mut ids = text.split([':', ',']);
            let id = ids.next().unwrap();
            job(id, json!({"dependencies": ids.map(|id| json!({"id": id})).collect::<Value>()}), json!({}))
        }))
    }

    fn end(test: &mut TestState, run: &RunId, state: TaskState) {
        test.advance(1_000);
        let place =
            RunPlacement { run: run.clone(), agent: test.agent(0), host_ports: vec![], devices: vec![] };
        test.run_job(JobCommand::Place(vec![place]));
        let task = test.state.runs[run].task_id(0);
        test.report_state(&task, state);
    }

    /// Ends the active run of a job, and returns it.
    fn end_job(test: &mut TestState, job: &str, state: TaskState) -> RunId {
        let run = test.state.runs_of(&job_id(job)).next().unwrap().info.id.clone();
        end(test, &run, state);
        run
    }

    fn parts(test: &TestState, root: &RunId) -> Vec<PipelinePart> {
        dependents_of(&test.state, root, |_| true).into_iter().map(|(_, part)| part).collect()
    }

    #[test]
    fn overlapping_runs_of_a_pipeline_are_told_apart() {
        let mut test = cluster(&["a", "b:a", "c:b"]);
        let (first, second) = (test.start("a"), test.start("a"));
        end(&mut test, &first, Finished);
        assert_eq!(parts(&test, &second), [Waiting, Waiting]);
        end(&mut test, &second, Finished);
        assert_eq!(parts(&test, &second), [Waiting, Waiting], "b is busy");
        let (b1, c1) = (end_job(&mut test, "b", Finished), end_job(&mut test, "c", Finished));
        let b2 = end_job(&mut test, "b", Failed);
        assert_eq!(parts(&test, &first), [Started(b1), Started(c1)]);
        assert_eq!(parts(&test, &second), [Started(b2), Blocked(PipelineBlock::Unsuccessful(job_id("b")))]);
        assert!(dependents_of(&test.state, &first, |job| job.as_str() != "b").is_empty());
    }

    #[test]
    fn a_job_with_two_dependencies_follows_both() {
        let mut test = cluster(&["a", "y:a", "z:a", "last:y,z"]);
        let root = test.start("a");
        end(&mut test, &root, Finished);
        let y = end_job(&mut test, "y", Finished);
        assert_eq!(parts(&test, &root)[2], Waiting);
        let (z, last) = (end_job(&mut test, "z", Finished), end_job(&mut test, "last", Finished));
        assert_eq!(parts(&test, &root), [y, z, last].map(Started));
    }

    #[test]
    fn another_dependency_is_waited_for_only_while_it_is_under_way() {
        let mut test = cluster(&["a", "w", "x:w", "b:a,x"]);
        let root = test.start("a");
        end(&mut test, &root, Finished);
        assert_eq!(parts(&test, &root), [Blocked(PipelineBlock::Lacks(job_id("x")))]);
        test.start("w");
        for job in ["w", "x"] {
            assert_eq!(parts(&test, &root), [Waiting]);
            end_job(&mut test, job, Finished);
        }
        let run = end_job(&mut test, "b", Finished);
        assert_eq!(parts(&test, &root), [Started(run)]);
    }

    #[test]
    fn a_run_that_was_started_by_hand_is_no_part() {
        let mut test = cluster(&["a", "b:a"]);
        let (root, _busy) = (test.start("a"), test.start("b"));
        end(&mut test, &root, Finished);
        test.advance(1_000);
        let by_hand = test.start("b");
        assert_eq!(parts(&test, &root), [Blocked(PipelineBlock::Overtaken(by_hand))]);
    }
}
