//! Which checkpoint an attempt gets, and which ones are kept. A checkpoint may catch its program in the middle of a write, so each
//! instance has its latest one and the previous one.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{JobId, RunId, TaskId, TreeId, TreeKey};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::job::saved_files::sandbox_path;
use spec::job::{Job, index_name};
use spec::wire::TaskState;
use uuid::Uuid;

use crate::model::jobs::elastic::with_size;
use crate::model::{
    Attempt, EndedRun, JobRefusal, Run, RunInfo, RunRequest, SavedFiles, SavedTree, State, Submitter,
};
use crate::past::OldRule;

/// After this many failures without a new checkpoint, one attempt gets the previous one. A single failure may have any cause.
const FAILURES_BEFORE_PREVIOUS: usize = 2;
/// Time in which files that were just written get to the store.
const FIRST_SAVE_SECONDS: u64 = 5;

/// One of the two checkpoints of each instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckpointChoice {
    /// The one that was saved last.
    Latest,
    /// The one before it.
    Previous,
}

/// With the position of its instance.
type InheritedCheckpoint = (TreeKey, u32, SavedFiles);

/// What a run takes over from the one that it continues.
pub(crate) struct Resumption {
    pub(crate) earlier: Arc<EndedRun>,
    /// The definition to run.
    pub(crate) job: Arc<Job>,
    pub(crate) checkpoints: Vec<InheritedCheckpoint>,
}

impl State {
    /// Returns the latest and the previous checkpoint of an instance.
    fn checkpoints_of(&self, run: &RunId, instance: Uuid) -> [Option<SavedTree<'_>>; 2] {
        let mut found = [None; 2];
        for saved @ (.., files) in self.saved_of_run(run) {
            if files.is_checkpoint && files.tasks.iter().any(|task| task.instance == instance) {
                found[usize::from(files.is_previous)] = Some(saved);
            }
        }
        found
    }

    /// Returns the tree whose work a new one includes. With a checkpoint, each attempt has the results of those before it.
    pub(crate) fn superseded_by(&self, new: &SavedFiles) -> Option<SavedTree<'_>> {
        let has_checkpoint = new.is_checkpoint || self.runs.get(&new.run)?.job.checkpoint.is_some();
        let task =
            new.tasks.first().filter(|_| has_checkpoint && !self.follows(OldRule::UnorderedCheckpoints))?;
        self.saved_of_run(&new.run).into_iter().find(|(.., old)| {
            old.is_checkpoint == new.is_checkpoint
                && !old.is_previous
                && old.tasks.iter().all(|it| it.instance == task.instance)
        })
    }

    fn chosen_checkpoint(&self, run: &Run, instance: Uuid) -> Option<SavedTree<'_>> {
        self.checkpoints_of(&run.info.id, instance)[usize::from(self.falls_back(run, instance, None))]
    }

    /// Whether an instance's next attempt gets its previous checkpoint, counting an attempt that is just `ending`.
    pub(crate) fn falls_back(&self, run: &Run, instance: Uuid, ending: Option<&Attempt>) -> bool {
        let [Some((_, record, files)), previous] = self.checkpoints_of(&run.info.id, instance) else {
            return false;
        };
        let own = run.info.attempts.iter().map(|attempt| &**attempt).filter(|attempt| {
            let restarts_all = run.gang.is_some() && !run.job.restart_of(attempt.rank).is_alone();
            restarts_all || run.info.task_of(attempt).instance.uuid == instance
        });
        let failures = own.chain(ending).filter(|attempt| {
            attempt.state == TaskState::Failed
                && attempt
                    .exit_code
                    .is_some_and(|code| u32::try_from(code).ok() != run.job.run.restart.requeue_exit_code)
                && attempt.staged_at >= record.used_at
        });
        let is_unreadable = failures.count() % (FAILURES_BEFORE_PREVIOUS + 1) == FAILURES_BEFORE_PREVIOUS;
        // Before the very first checkpoint there was none.
        is_unreadable && (previous.is_some() || files.generation == 1)
    }

    /// Returns the checkpoint of its own instance from which a task continues.
    pub fn own_checkpoint_for(&self, task: &TaskId) -> Option<TreeId> {
        self.chosen_checkpoint(self.runs.get(task.run()?)?, task.instance.uuid).map(|(key, ..)| key.tree)
    }

    /// Returns the tree with the checkpoint directory of a task. In data-parallel training only the first instance writes one, and all
    /// read it.
    pub fn checkpoint_for(&self, task: &TaskId) -> Option<TreeId> {
        let run = self.runs.get(task.run()?)?;
        let has_directory = |(.., files): &SavedTree<'_>| {
            run.job.checkpoint.as_ref().is_none_or(|spec| files.has_directory(&spec.path))
        };
        // The instances of an elastic role come and go, so their own checkpoints are of different steps.
        let elastic = run.elastic_role().filter(|role| run.info.position_of(task) >= role.first_rank);
        let instances = [
            elastic.map(|role| run.info.task_id(role.first_rank, 1).instance.uuid),
            Some(task.instance.uuid),
            run.gang.as_ref().map(|_| run.info.instance),
        ];
        let mut found = instances.into_iter().filter_map(|instance| self.chosen_checkpoint(run, instance?));
        found.find(has_directory).map(|(key, ..)| key.tree)
    }

    /// Returns the checkpoint that has to go for a new one of a task: the previous one, unless that may be the last readable one.
    pub(in crate::model) fn displaced_checkpoint(
        &self,
        task: &TaskId,
        is_doubtful: bool,
    ) -> Option<SavedTree<'_>> {
        let [latest, previous] = self.checkpoints_of(task.run()?, task.instance.uuid);
        let keeps_previous = previous
            .is_some_and(|(key, ..)| is_doubtful || self.own_checkpoint_for(task) == Some(key.tree))
            && !mutants::is_enabled(mutants::Mutant::DropReadableCheckpoint);
        if keeps_previous || self.follows(OldRule::UnorderedCheckpoints) { latest } else { previous }
    }

    /// Returns the checkpoint directory of a run if no instance has saved anything from it, although the run has ended or has worked
    /// for an interval. Its name is probably not the one that the program writes.
    pub fn empty_checkpoint(&self, id: &RunId, now: Timestamp) -> Option<&str> {
        let (info, spec) = match self.runs.get(id) {
            Some(run) => {
                let spec = run.job.checkpoint.as_ref()?;
                let due =
                    run.info.started_at?.plus_seconds(u64::from(spec.interval_seconds) + FIRST_SAVE_SECONDS);
                if now < due {
                    return None;
                }
                (&run.info, spec)
            }
            None => {
                let entry = self.job(&id.job)?;
                let run = entry.ended_run(id)?;
                let job = match &run.job {
                    Some(job) => job,
                    None if entry.changed_at <= run.info.created_at => &entry.job,
                    None => return None,
                };
                // A run that has saved a checkpoint may have lost it since, to its time or to a later run.
                let keep_seconds = job.results.clone().unwrap_or_default().keep_seconds;
                let active = self.runs_of(&id.job).map(|run| &run.info);
                let mut others = active.chain(entry.ended_runs().into_iter().map(|run| &run.info));
                if now >= run.ended_at.plus_seconds(keep_seconds.into())
                    || others.any(|other| other.resumed.as_ref() == Some(id))
                {
                    return None;
                }
                (&run.info, job.checkpoint.as_ref()?)
            }
        };
        let has_failed_to_save = info.save_failure.as_ref().is_some_and(|failure| failure.is_checkpoint);
        let saved = self.saved_of_run(id);
        let has_directory =
            saved.iter().any(|(.., files)| files.is_checkpoint && files.has_directory(&spec.path));
        if has_directory || has_failed_to_save || info.attempts_count == 0 { None } else { Some(&spec.path) }
    }

    /// Returns the runs of a job that have a checkpoint in the store.
    pub(crate) fn runs_with_checkpoints(&self, job: &JobId) -> BTreeSet<RunId> {
        let kept =
            self.saved_of_job(job).filter(|(_, record, files)| files.is_checkpoint && self.is_kept(record));
        kept.map(|(.., files)| files.run.clone()).collect()
    }

    /// Returns the ended run that a request continues: the one that it names, or else the latest of `client` with a checkpoint.
    fn run_to_resume(&self, request: &RunRequest, client: &Submitter) -> Result<&Arc<EndedRun>, JobRefusal> {
        let id = &request.job;
        let named =
            request.resumed_run.as_ref().filter(|_| !mutants::is_enabled(mutants::Mutant::ResumeLatestRun));
        let is_meant = |run: &RunInfo| match named {
            Some(named) => *named == run.id,
            None if request.belongs_to_client => run.submitter.is(client) || run.submitter.name.is_empty(),
            None => !self.is_colleagues(&run.submitter, client),
        };
        let refuse = |reason| Err(JobRefusal::NotResumable(reason));
        let entry = self.job(id).ok_or_else(|| JobRefusal::NoJob(id.clone()))?;
        let ended = entry.ended_runs();
        if entry.job.checkpoint.is_none() && ended.iter().all(|run| run.job.is_none()) {
            return refuse(format!("the job {id} keeps no checkpoint"));
        }
        if let Some(active) = self.runs_of(id).find(|run| is_meant(&run.info)) {
            return refuse(format!("the run {} has not ended", active.info.id));
        }

        let with_checkpoints = self.runs_with_checkpoints(id);
        let mut candidates = ended.into_iter().filter(|run| with_checkpoints.contains(&run.info.id));
        let Some(found) = candidates.clone().find(|run| is_meant(&run.info)) else {
            return refuse(match (named, candidates.next()) {
                (Some(run), _) => {
                    format!(
                        "the store has no checkpoint of {run}; if a later run has taken it over, resume that one"
                    )
                }
                (None, Some(other)) if !self.is_colleagues(&other.info.submitter, client) => format!(
                    "none of your runs of {id} has a checkpoint. To continue that of {}, who has no token any more: clusterctl run \
                     --job {id} --resume={}",
                    other.info.submitter.name,
                    other.info.id.name()
                ),
                (None, Some(other)) => format!(
                    "none of your runs of {id} has a checkpoint. That of {} belongs to {}",
                    other.info.id, other.info.submitter.name
                ),
                (None, None) => format!("the store has no checkpoint of {id}"),
            });
        };
        if !self.may_change_run(&found.info.submitter, client) {
            let (run, owner) = (found.info.id.clone(), found.info.submitter.name.clone());
            return Err(JobRefusal::ColleaguesRun { run, owner, action: "resume it" });
        }
        Ok(found)
    }

    /// Returns what a new run takes over from the one that it continues.
    pub(crate) fn resumption(
        &self,
        request: &RunRequest,
        choice: CheckpointChoice,
        client: &Submitter,
    ) -> Result<Resumption, JobRefusal> {
        let refuse = |reason| Err(JobRefusal::NotResumable(reason));
        let earlier = self.run_to_resume(request, client)?;
        let (id, last) = (&request.job, &earlier.info);
        let of_earlier =
            earlier.job.as_ref().filter(|_| !mutants::is_enabled(mutants::Mutant::ResumeLatestDefinition));
        let job = match request.definition.as_ref().or(of_earlier) {
            Some(job) => job,
            // Runs that ended before 0.7 have no definition of their own.
            None => &self.job(id).ok_or_else(|| JobRefusal::NoJob(id.clone()))?.job,
        };
        let Some(spec) = &job.checkpoint else {
            return refuse(format!("the job {id} keeps no checkpoint"));
        };

        let mut saved = self.saved_of_run(&last.id);
        saved.retain(|(_, record, files)| files.is_checkpoint && self.is_kept(record));
        if !saved.iter().any(|(.., files)| files.has_directory(&spec.path)) {
            return refuse(format!("the run {} has saved no {}", last.id, spec.path));
        }
        let swapped =
            saved.iter().filter(|(.., files)| files.is_previous && choice == CheckpointChoice::Previous);
        let swapped = swapped.map(|(.., files)| files.tasks[0].instance).collect::<BTreeSet<_>>();
        if choice == CheckpointChoice::Previous && swapped.is_empty() {
            return refuse(format!("the run {} has only its latest checkpoint", last.id));
        }
        let indexes = job.array.as_ref().map(spec::job::JobArray::all_indexes);
        let largest =
            job.elastic_role().map_or_else(|| job.clone(), |role| with_size(job, role.most_instances()));
        let mut inherited = Vec::new();
        for (key, _, files) in saved {
            let task = &files.tasks[0];
            let position = last.position_of(&files.id_of(task));
            if job.is_elastic() && position >= job.most_instances() {
                continue;
            }
            let name = match &indexes {
                Some(indexes) => (position < indexes.count()).then(|| index_name(indexes.at(position))),
                None => largest.identity(position, 1).map(|identity| identity.name()),
            };
            if name != task.name {
                return refuse(format!("the job has other instances or indexes than its run {}", last.id));
            }
            let is_previous = files.is_previous != swapped.contains(&task.instance);
            inherited.push((key.clone(), position, SavedFiles { is_previous, ..files.clone() }));
        }
        if inherited.is_empty() {
            return refuse(format!(
                "the checkpoints of {} are of instances that the job does not have",
                last.id
            ));
        }
        Ok(Resumption { earlier: earlier.clone(), job: job.clone(), checkpoints: inherited })
    }
}

impl SavedFiles {
    fn has_directory(&self, path: &str) -> bool {
        self.paths.first().is_some_and(|first| sandbox_path(first) == sandbox_path(path))
    }
}
