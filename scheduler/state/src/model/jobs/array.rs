//! How far the run of a job array has come. Indexes are known by their positions ([`ArrayIndexes::at`]), and start in that order.
//! One that has not started or has succeeded takes no space, so the record of a million indexes is as small as that of ten.

use std::ops::Range;

use base::time::Timestamp;
use imbl::OrdMap;
use spec::job::{ArrayIndexes, JobArray};
use spec::limits::ARRAY_PARALLEL_MAX;

use crate::model::stored_map::stored_map;

/// A set of positions as a sparse bitmap, whose size is bounded however they are scattered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PositionSet {
    words: OrdMap<u32, u64>,
    count: u32,
}

base::tagged_fields!(PositionSet {
    1 words via stored_map = OrdMap::new();
    2 count = 0;
});

impl PositionSet {
    /// Returns the number of positions.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the positions in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        self.words.iter().flat_map(|(&number, &word)| {
            (0..u64::BITS).filter(move |bit| (word >> bit) & 1 == 1).map(move |bit| number * u64::BITS + bit)
        })
    }

    pub(crate) fn insert(&mut self, position: u32) {
        let (word, bit) =
            (self.words.entry(position / u64::BITS).or_insert(0), 1_u64 << (position % u64::BITS));
        self.count += u32::from(*word & bit == 0);
        *word |= bit;
    }

    fn first(&self) -> Option<u32> {
        self.words.get_min().map(|(number, word)| number * u64::BITS + word.trailing_zeros())
    }

    fn pop_first(&mut self) -> Option<u32> {
        let &(number, word) = self.words.get_min()?;
        match word & (word - 1) {
            0 => self.words.remove(&number),
            rest => self.words.insert(number, rest),
        };
        self.count -= 1;
        Some(number * u64::BITS + word.trailing_zeros())
    }
}

/// The attempts of an index that has a task, or waits for the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexAttempts {
    /// Number of tasks that it has had, which is the incarnation of the latest one.
    pub tasks: u32,
    /// Those that have failed.
    pub failures: u32,
    /// Those that were dropped before they were started, which is no failure.
    pub dropped: u32,
    /// Whether its task is being ended because of `maxRunSeconds`.
    pub is_too_long: bool,
    /// Number of positions right after this one that its task also has, as a batch. They count as pending.
    pub followers: u32,
    /// Whether its present attempt has got a backup task, which is then the latest of its tasks.
    pub has_backup_task: bool,
}

base::tagged_fields!(IndexAttempts {
    1 tasks = 0;
    2 failures = 0;
    3 dropped = 0;
    4 is_too_long = false;
    5 followers = 0;
    6 has_backup_task = false;
});

/// The indexes of a run. One before `next` that is in none of the collections has succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArrayProgress {
    /// All indexes.
    pub indexes: ArrayIndexes,
    /// Maximum number of tasks at once.
    pub parallel: u32,
    /// No index from this position on has started.
    pub next: u32,
    /// Earlier positions that have to start: those that an earlier run has left, or whose tasks were stopped with the run.
    pub queued: PositionSet,
    /// The positions that have a task.
    pub running: OrdMap<u32, IndexAttempts>,
    /// The positions that wait for their next attempt, by the time at which it may begin.
    pub delayed: OrdMap<(Timestamp, u32), IndexAttempts>,
    /// The positions that have failed for good.
    pub failed: PositionSet,
    /// Number of indexes that had succeeded in earlier runs, and are not repeated.
    pub skipped: u32,
    /// See [`JobArray::followers_max`].
    pub followers_max: u32,
    /// The followers of all running positions.
    pub followers: u32,
    /// Number of backup tasks so far.
    pub backup_tasks: u32,
    /// Those of them that have succeeded first.
    pub backup_wins: u32,
}

base::tagged_fields!(ArrayProgress {
    1 indexes;
    2 parallel;
    3 next = 0;
    4 queued = PositionSet::default();
    5 running via stored_map = OrdMap::new();
    6 delayed via stored_map = OrdMap::new();
    7 failed = PositionSet::default();
    8 skipped = 0;
    9 followers_max = 0;
    10 followers = 0;
    11 backup_tasks = 0;
    12 backup_wins = 0;
});
base::serde_as_tagged_fields!(PositionSet, IndexAttempts, ArrayProgress);

impl ArrayProgress {
    /// Returns the indexes of a new run.
    pub fn of(array: &JobArray) -> Self {
        Self {
            indexes: array.all_indexes(),
            parallel: array.parallel(),
            next: 0,
            queued: PositionSet::default(),
            running: OrdMap::new(),
            delayed: OrdMap::new(),
            failed: PositionSet::default(),
            skipped: 0,
            followers_max: array.followers_max(),
            followers: 0,
            backup_tasks: 0,
            backup_wins: 0,
        }
    }

    /// Leaves out of a new run what has succeeded in an ended one with the same indexes.
    pub(crate) fn skip_successes_of(&mut self, ended: &Self) {
        (self.next, self.skipped, self.queued) = (ended.next, ended.succeeded(), ended.failed.clone());
        let delayed = ended.delayed.keys().map(|(_, position)| *position);
        ended.queued.iter().chain(delayed).for_each(|position| self.queued.insert(position));
    }

    fn unstarted(&self) -> u32 {
        self.indexes.count() - self.next + self.queued.count()
    }

    /// Returns the number of indexes that wait for a task.
    pub fn pending(&self) -> u32 {
        self.unstarted() + self.delayed.len() as u32 + self.followers
    }

    /// Returns the number of indexes that have succeeded, also in earlier runs.
    pub fn succeeded(&self) -> u32 {
        self.indexes.count() - self.pending() - self.running.len() as u32 - self.failed.count()
    }

    /// Whether all indexes have succeeded.
    pub fn is_complete(&self) -> bool {
        self.succeeded() == self.indexes.count()
    }

    /// Returns the number of tasks that may start at `now`.
    pub fn startable(&self, now: Timestamp) -> u32 {
        let room = self.parallel.saturating_sub(self.running.len() as u32);
        let due = self.delayed.keys().take(room as usize).take_while(|(at, _)| *at <= now).count() as u32;
        // Otherwise a command that always fails would leave a record for every index.
        let records_left =
            ARRAY_PARALLEL_MAX.saturating_sub((self.running.len() + self.delayed.len()) as u32);
        room.min(due + self.unstarted().div_ceil(self.followers_max + 1).min(records_left))
    }

    /// Returns the time after `now` at which the next retry is due.
    pub fn next_retry(&self, now: Timestamp) -> Option<Timestamp> {
        self.delayed.keys().map(|(at, _)| *at).find(|at| *at > now)
    }

    /// Begins an attempt, of a retry if one is due. Returns its position and its number. An index must be startable.
    pub(crate) fn start_next(&mut self, now: Timestamp) -> (u32, u32) {
        let (position, mut attempts) = match self.delayed.get_min().copied().filter(|((at, _), _)| *at <= now)
        {
            Some((key, attempts)) => {
                self.delayed.remove(&key);
                (key.1, attempts)
            }
            None => {
                let position = self.take_unstarted();
                // Batches shrink near the end, so that all places stay busy.
                let wanted = self.followers_max.min(self.unstarted() / (self.running.len() as u32 + 2));
                let mut followers = 0;
                while followers < wanted
                    && self.queued.first().unwrap_or(self.next) == position + followers + 1
                {
                    self.take_unstarted();
                    followers += 1;
                }
                self.followers += followers;
                (position, IndexAttempts { followers, ..IndexAttempts::default() })
            }
        };
        attempts.tasks += 1;
        attempts.has_backup_task = false;
        self.running.insert(position, attempts);
        (position, attempts.tasks)
    }

    /// Counts a backup task for a running position, and returns its incarnation.
    pub(crate) fn start_backup_task(&mut self, position: u32) -> Option<u32> {
        let attempts = self.running.get_mut(&position)?;
        attempts.tasks += 1;
        attempts.has_backup_task = true;
        self.backup_tasks += 1;
        Some(attempts.tasks)
    }

    fn take_unstarted(&mut self) -> u32 {
        self.queued.pop_first().unwrap_or_else(|| {
            self.next += 1;
            self.next - 1
        })
    }

    /// Returns the further positions of the task at this one.
    pub fn followers_of(&self, position: u32) -> Range<u32> {
        position + 1..position + 1 + self.running.get(&position).map_or(0, |attempts| attempts.followers)
    }

    /// Reduces the task at `first` to the position with which it has ended, and returns that. The `passed` ones before it have
    /// succeeded, and those after it wait again.
    pub(crate) fn end_batch(&mut self, first: u32, passed: u32) -> u32 {
        let Some(attempts) = self.running.remove(&first) else { return first };
        let last = first + passed.min(attempts.followers);
        if !mutants::is_enabled(mutants::Mutant::DropRestOfBatch) {
            (last + 1..=first + attempts.followers).for_each(|position| self.queued.insert(position));
        }
        self.followers -= attempts.followers;
        self.running.insert(last, IndexAttempts { followers: 0, ..attempts });
        last
    }

    /// Records that the task at a position has ended.
    pub(crate) fn end(&mut self, position: u32, end: IndexEnd) {
        self.running.remove(&position);
        match end {
            IndexEnd::Succeeded => {}
            IndexEnd::Failed => self.failed.insert(position),
            IndexEnd::Stopped => self.queued.insert(position),
            IndexEnd::Retried(at, attempts) => _ = self.delayed.insert((at, position), attempts),
        }
    }
}

/// What the end of its task means for an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexEnd {
    Succeeded,
    Failed,
    Stopped,
    Retried(Timestamp, IndexAttempts),
}
