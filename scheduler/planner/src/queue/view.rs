//! The queue as people see it: the position of what waits, what it lacks, and who has that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use base::ids::{GroupId, Owner};
use base::time::Timestamp;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use spec::primitives::resources::Resources;
use state::State;

use super::hold::QueueHold;
use super::line::{LineClass, LineKey, QueueMember, Served, part_of_guarantee};
use super::turns::LastTurns;

/// Maximum number of apps and runs that are named as being in the way.
const HOLDERS_NAMED_MAX: usize = 5;

/// Upper bounds of the buckets of [`WaitTimes`], in seconds.
pub const WAIT_BOUNDS_SECONDS: [u64; 9] = state::RUN_WAIT_SECONDS;

/// What waits, at the end of a pass. A clone takes constant time.
#[derive(Clone, Debug, Default)]
pub struct QueueView {
    pub(super) entries: OrdMap<Owner, QueueMember>,
    pub(super) holds: OrdMap<Arc<LineKey>, Arc<QueueHold>>,
    /// The lines that are over a maximum, or that no agent could ever take.
    pub(super) out_of_line: OrdSet<Arc<LineKey>>,
    pub(super) turns: LastTurns,
    /// How long apps have waited for places, in the term of this leader.
    pub service_waits: WaitTimes,
}

/// A histogram of times in the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitTimes {
    /// For each of [`WAIT_BOUNDS_SECONDS`]: the number of waits that were not longer.
    pub counts: [u64; WAIT_BOUNDS_SECONDS.len()],
    /// Number of all waits.
    pub count: u64,
    /// Their sum.
    pub sum_millis: u64,
}

impl WaitTimes {
    pub(super) fn add(&mut self, millis: u64) {
        for (count, seconds) in self.counts.iter_mut().zip(WAIT_BOUNDS_SECONDS) {
            *count += u64::from(millis <= seconds * 1000);
        }
        self.count += 1;
        self.sum_millis = self.sum_millis.saturating_add(millis);
    }
}

/// Where an app or a run stands in the queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueStanding {
    /// From 1. `None` over a maximum, or if no agent could ever take it.
    pub position: Option<u32>,
    /// Its share group.
    pub group: GroupId,
    /// The priority of its definition.
    pub priority: i32,
    /// Time since which it waits.
    pub since: Timestamp,
    /// What is not free yet on the held agents. Without a hold it is not known, and zero.
    pub missing: Resources,
    /// Whose tasks have to end, with their number, the most first. `None` stands for all that the reader may not see.
    pub holders: Vec<(Option<Owner>, u32)>,
    /// The time by which these tasks end, if they all have a limit and nothing that waits may take their room first.
    pub estimated_start: Option<Timestamp>,
    /// Whether room is held for it.
    pub has_hold: bool,
}

impl QueueView {
    /// Returns the standings of the wanted apps and runs in the group of a reader. It sorts the whole queue.
    pub fn standings(
        &self,
        state: &State,
        reader: &GroupId,
        is_wanted: impl Fn(&Owner) -> bool,
    ) -> BTreeMap<Owner, QueueStanding> {
        let is_shown =
            |owner: &Owner| is_wanted(owner) && (reader.is_root() || reader.contains(&owner.path()));
        if !self.entries.keys().any(is_shown) {
            return BTreeMap::new();
        }
        let ordered = self.in_order(state);
        let classes =
            ordered.iter().map(|(_, entry)| &entry.line.class).filter(|class| !class.is_best_effort);
        let classes: BTreeSet<&LineClass> = classes.collect();
        // Whether all runs so far have room held for them, and so take no other.
        let mut is_clear_ahead = true;
        let in_line = ordered.into_iter().zip((1..).map(Some));
        let others = self.entries.iter().filter(|(_, entry)| self.out_of_line.contains(&entry.line));
        // A hold is for the first members of its line.
        let mut covered = BTreeMap::<&LineKey, u32>::new();
        let mut standings = BTreeMap::new();
        for ((owner, entry), position) in in_line.chain(others.map(|other| (other, None))) {
            let hold = self.holds.get(&entry.line).filter(|hold| {
                let members = covered.entry(&*entry.line).or_default();
                *members += 1;
                *members <= hold.count
            });
            if is_shown(owner) {
                let standing = QueueStanding {
                    position,
                    group: entry.line.class.group.clone(),
                    priority: entry.line.class.priority.level(),
                    since: entry.since,
                    missing: hold
                        .map(|hold| missing(state, hold).zip(&entry.needs, u64::min))
                        .unwrap_or_default(),
                    holders: hold.map(|hold| holders(state, hold, reader)).unwrap_or_default(),
                    estimated_start: hold
                        .filter(|hold| {
                            hold.has_victims
                                || is_clear_ahead
                                    && !may_be_overtaken(state, hold, &entry.line.class, &classes)
                        })
                        .and_then(|hold| hold.starts_at),
                    has_hold: hold.is_some(),
                };
                standings.insert(owner.clone(), standing);
            }
            if let Owner::Run(run) = owner {
                let array = || state.runs.get(&**run)?.info.array.as_ref();
                is_clear_ahead &=
                    hold.is_some_and(|hold| array().is_none_or(|array| array.pending() <= hold.count));
            }
        }
        standings
    }

    /// Returns for each share group how many apps and runs wait, and since when the oldest does.
    pub fn waiting_by_group(&self) -> BTreeMap<GroupId, (u64, Timestamp)> {
        let mut groups = BTreeMap::new();
        for entry in self.entries.values() {
            let (count, since) = groups.entry(entry.line.class.group.clone()).or_insert((0, entry.since));
            (*count, *since) = (*count + 1, entry.since.min(*since));
        }
        groups
    }

    /// Returns what is in line, in the order in which it would be placed if there were room and nothing ended. Work with a
    /// firm hold has kept its place.
    fn in_order(&self, state: &State) -> Vec<(&Owner, &QueueMember)> {
        let mut classes = BTreeMap::<&LineClass, Vec<(&Owner, &QueueMember)>>::new();
        for (owner, entry) in self.entries.iter().filter(|(_, entry)| !self.out_of_line.contains(&entry.line))
        {
            classes.entry(&entry.line.class).or_default().push((owner, entry));
        }
        let mut next = BinaryHeap::new();
        for (class, members) in &mut classes {
            members.sort_by_key(|(owner, entry)| Reverse((entry.since, *owner)));
            next.push(Reverse((
                class.rank(state, &Resources::default(), Served::default(), Timestamp::default()),
                *class,
            )));
        }
        let (mut added, mut ordered) = (BTreeMap::<&GroupId, Resources>::new(), Vec::new());
        let mut turns = self.turns.clone();
        let mut of_submitters = BTreeMap::new();
        while let Some(Reverse((known, class))) = next.pop() {
            let Some(members) = classes.get_mut(class) else { continue };
            let Some(&(owner, entry)) = members.last() else { continue };
            let added = added.entry(&class.group).or_default();
            let rank = class.rank(state, added, turns.served(class, &of_submitters), entry.since);
            if rank == known {
                *added = added.plus(&entry.needs);
                turns.record(class, &entry.needs, &mut of_submitters);
                ordered.push((owner, entry));
                members.pop();
            }
            next.push(Reverse((rank, class)));
        }
        let holds = self.holds.values().filter(|hold| hold.is_firm);
        let firm: BTreeSet<&Owner> = holds.map(|hold| &hold.holder).collect();
        ordered.sort_by_key(|(owner, entry)| {
            let class = &entry.line.class;
            (
                class.is_best_effort,
                Reverse(class.priority),
                Reverse(class.queue_priority),
                !firm.contains(owner),
            )
        });
        ordered
    }
}

/// Whether another of the `waiting` classes may take the room of a hold. Ranks change as tasks end, and even a firm hold gives way
/// to a group that falls below its guarantee.
fn may_be_overtaken(
    state: &State,
    hold: &QueueHold,
    own: &LineClass,
    waiting: &BTreeSet<&LineClass>,
) -> bool {
    let is_below_by_then = |group: &GroupId| {
        let awaited = hold.awaited.iter().filter(|task| state.share_group_of(&task.instance.owner) == *group);
        let tasks = awaited.filter_map(|task| state.tasks.get(task));
        let left =
            tasks.fold(state.share_of(group), |left, task| left.minus(&task.app.resources_with_volumes()));
        part_of_guarantee(state, group, &left).is_some()
    };
    let mut rivals =
        waiting.iter().filter(|other| **other != own && other.priority.level() == own.priority.level());
    rivals.any(|other| !hold.is_firm || is_below_by_then(&other.group) && !is_below_by_then(&own.group))
}

fn missing(state: &State, hold: &QueueHold) -> Resources {
    hold.held.iter().fold(Resources::default(), |sum, (agent, amounts)| {
        let free = state.agents.get(agent).map(|agent| agent.free()).unwrap_or_default();
        sum.plus(&amounts.resources.minus(&free))
    })
}

fn holders(state: &State, hold: &QueueHold, reader: &GroupId) -> Vec<(Option<Owner>, u32)> {
    let mut counts = BTreeMap::<Option<&Owner>, u32>::new();
    for task in hold.awaited.iter().filter(|task| state.tasks.contains_key(*task)) {
        let owner = Some(&task.instance.owner).filter(|owner| reader.contains(&owner.path()));
        *counts.entry(owner).or_default() += 1;
    }
    let mut holders: Vec<_> = counts.into_iter().map(|(owner, count)| (owner.cloned(), count)).collect();
    holders.sort_by_key(|(_, count)| Reverse(*count));
    holders.truncate(HOLDERS_NAMED_MAX);
    holders
}
