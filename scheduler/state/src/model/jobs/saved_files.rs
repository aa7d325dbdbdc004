//! The results and checkpoints of runs. They are trees of the store, in a group that has the path of their job.

use std::sync::Arc;

use base::ids::{AgentId, GroupId, InstanceId, JobId, RunId, TaskId, TreeId, TreeKey};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::limits::{RESULT_BYTES_MAX, RESULT_TREES_MAX};
use crate::model::{RefusalReason, RunOutcome, State, StoreRefusal, TreeRecord};
use crate::past::OldRule;

/// What a tree has of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedFiles {
    /// The run.
    pub run: RunId,
    /// A checkpoint has one task. Its first path is the job's checkpoint, unless the task has written only results.
    pub is_checkpoint: bool,
    /// What was looked for in the sandboxes.
    pub paths: Vec<String>,
    /// Counted from the end of the run.
    pub keep_seconds: u32,
    /// Each has a directory in the tree.
    pub tasks: Vec<SavedTask>,
    /// Counts the checkpoints of an instance from 1. It is 0 for results, and for what 0.5 has recorded.
    pub generation: u32,
    /// Whether its instance has a later checkpoint, or later results that include these.
    pub is_previous: bool,
}

/// A task of the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTask {
    /// Its instance.
    pub instance: Uuid,
    /// Its incarnation.
    pub attempt: u32,
    /// Such as `index-7` or `worker-0`.
    pub name: Option<String>,
}

/// A tree that these agents have on disk, and that is to be recorded.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the fields of commands say what they are")]
pub struct SaveTree {
    pub key: TreeKey,
    pub bytes: u64,
    pub holders: Vec<AgentId>,
    pub files: SavedFiles,
    /// An earlier tree of results, which this one contains.
    pub extends: Option<TreeId>,
    /// Whether this checkpoint and the latest may well both be unreadable, so that the previous one has to stay.
    pub is_doubtful: bool,
}

base::tagged_fields!(SavedFiles {
    1 run;
    2 is_checkpoint = false;
    3 paths = Vec::new();
    4 keep_seconds;
    5 tasks;
    6 generation = 0;
    7 is_previous = false;
});
base::tagged_fields!(SaveTree {
    1 key;
    2 bytes;
    3 holders;
    4 files;
    5 extends = None;
    6 is_doubtful = false;
});
base::serde_as_tagged_fields!(SavedFiles, SaveTree);

/// Why files of a task were not saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{} not saved in the store: {reason}", if *.is_checkpoint { "a checkpoint was" } else { "results were" })]
#[allow(missing_docs, reason = "the fields of commands say what they are")]
pub struct SaveFailure {
    pub task: TaskId,
    pub is_checkpoint: bool,
    pub reason: String,
}

/// The space for the results and checkpoints of a group's jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedSpace {
    /// The group.
    pub group: GroupId,
    /// Their size.
    pub bytes: u64,
    /// Its limit.
    pub max_bytes: u64,
    /// The number of their trees.
    pub trees: usize,
}

/// A tree, its record, and what that says of a run.
pub type SavedTree<'a> = (&'a TreeKey, &'a Arc<TreeRecord>, &'a SavedFiles);

impl SavedFiles {
    /// Returns the id of one of its tasks.
    pub fn id_of(&self, task: &SavedTask) -> TaskId {
        TaskId {
            instance: InstanceId { owner: self.run.clone().into(), uuid: task.instance },
            incarnation: task.attempt,
        }
    }
}

impl SavedSpace {
    /// Checks that a tree of this size fits, in place of another one if given.
    pub fn check(&self, bytes: u64, replaced: Option<&TreeRecord>) -> Result<(), StoreRefusal> {
        let added = bytes.saturating_sub(replaced.map_or(0, |record| record.bytes));
        let fits = added <= self.max_bytes.saturating_sub(self.bytes)
            && (replaced.is_some() || self.trees < RESULT_TREES_MAX);
        if fits { Ok(()) } else { Err(StoreRefusal::OverBudget(self.clone())) }
    }
}

impl State {
    /// Returns the trees of a job's runs.
    pub fn saved_of_job(&self, job: &JobId) -> impl Iterator<Item = SavedTree<'_>> + use<'_> {
        let trees = GroupId::parse(&job.path()).into_iter().flat_map(|group| {
            let key = |byte| TreeKey { group: group.clone(), tree: TreeId([byte; 32]) };
            self.store.trees.range(key(0)..=key(u8::MAX))
        });
        trees.filter_map(|(key, record)| Some((key, record, record.saved.as_deref()?)))
    }

    /// Returns the trees of a run.
    pub fn saved_of_run(&self, run: &RunId) -> Vec<SavedTree<'_>> {
        self.saved_of_job(&run.job).filter(|(.., files)| files.run == *run).collect()
    }

    /// Whether the store still has results or a checkpoint of a run.
    pub(crate) fn has_saved_files(&self, run: &RunId) -> bool {
        self.saved_of_job(&run.job).any(|(_, record, files)| files.run == *run && self.is_kept(record))
    }

    /// Whether the time for the tree of a run is not over.
    pub(crate) fn is_kept(&self, record: &TreeRecord) -> bool {
        self.expiry_of_saved(record).is_none_or(|at| at > self.now)
    }

    /// Returns when the tree of a run may be forgotten; `None` while that is active, and for other trees.
    pub fn expiry_of_saved(&self, record: &TreeRecord) -> Option<Timestamp> {
        let files = record.saved.as_ref().filter(|files| !self.runs.contains_key(&files.run))?;
        let Some(job) = self.job(&files.run.job) else { return Some(record.used_at) };
        // Without paths of results, the last checkpoint is all that the run has made. Further instances save only results.
        let is_result = || {
            files.generation > 0
                && files.paths.len() == 1
                && !files.is_previous
                && !job
                    .job
                    .results
                    .iter()
                    .any(|results| results.paths == files.paths && !job.job.roles.is_empty())
        };
        // The last checkpoint stays in any case, and only the one before it goes with a success.
        let is_spent =
            || if !self.follows(OldRule::RunsWithoutHistory) { files.is_previous } else { !is_result() };
        Some(match job.ended_run(&files.run) {
            Some(run) if files.is_checkpoint && run.outcome == RunOutcome::Succeeded && is_spent() => {
                run.ended_at
            }
            run => run.map_or(record.used_at, |run| run.ended_at).plus_seconds(files.keep_seconds.into()),
        })
    }

    /// Returns the budget of a job: that of the nearest group whose policy sets one, or else of its top-level group.
    pub fn saved_space(&self, job: &JobId) -> SavedSpace {
        self.space_of(job, false)
    }

    /// The checkpoints of active runs have as much room again, so that neither they nor old results block the other. Of each
    /// instance, only the latest tree counts.
    fn space_of(&self, job: &JobId, is_live: bool) -> SavedSpace {
        let owner = |path: &GroupId| {
            let has_budget = |group: &GroupId| {
                self.access.policies.get(group).is_some_and(|own| own.policy.max_results.is_some())
            };
            let mut around = std::iter::successors(Some(path.clone()), GroupId::parent);
            around
                .find(|group| has_budget(group) || group.is_top_level() && group != path)
                .unwrap_or_else(GroupId::root)
        };
        let group = GroupId::parse(&job.path()).map_or_else(|_| GroupId::root(), |path| owner(&path));
        let max_bytes = self
            .access
            .policy_in(&group)
            .max_results
            .map_or(RESULT_BYTES_MAX, |mib| mib.saturating_mul(1 << 20));
        let mut space = SavedSpace { group, bytes: 0, max_bytes, trees: 0 };
        let mut of_results = 0_u64;
        let saved: Vec<_> = self.store.trees.iter().filter(|(_, record)| record.saved.is_some()).collect();
        let own = saved
            .chunk_by(|a, b| a.0.group == b.0.group)
            .filter(|of_job| owner(&of_job[0].0.group) == space.group);
        for (_, record) in
            own.flatten().filter(|(_, record)| self.expiry_of_saved(record).is_none_or(|at| at > self.now))
        {
            let Some(files) = record.saved.as_ref().filter(|files| !files.is_previous) else { continue };
            if is_live == (files.is_checkpoint && files.generation > 0 && self.runs.contains_key(&files.run))
            {
                space.bytes += record.bytes;
                space.trees += 1;
            } else if is_live {
                of_results += record.bytes;
            }
        }
        // Checkpoints become results when their runs end, whether those have room or not.
        space.bytes += of_results.saturating_sub(max_bytes);
        space
    }

    /// Checks that a tree may be recorded, and returns the one that it replaces.
    pub fn check_save(&self, save: &SaveTree) -> Result<Option<SavedTree<'_>>, RefusalReason> {
        let files = &save.files;
        let task = files.tasks.first().ok_or(StoreRefusal::TaskGone)?;
        let replaced = match files.is_checkpoint {
            true => self.displaced_checkpoint(&files.id_of(task), save.is_doubtful),
            false => {
                self.saved_of_run(&files.run).into_iter().find(|(key, ..)| Some(key.tree) == save.extends)
            }
        };
        let is_stale = files.is_checkpoint && !self.tasks.contains_key(&files.id_of(task));
        if is_stale && !mutants::is_enabled(mutants::Mutant::AcceptStaleCheckpoint) {
            return Err(StoreRefusal::TaskGone.into());
        }
        let space = self
            .space_of(&files.run.job, files.is_checkpoint && !self.follows(OldRule::UnorderedCheckpoints));
        let latest = self.superseded_by(files).or(replaced);
        space.check(save.bytes, latest.map(|(_, record, _)| &**record))?;
        if replaced.is_none() {
            self.store.check_new_tree(&save.key, &space.group)?;
        }
        Ok(replaced)
    }
}
