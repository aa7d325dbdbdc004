//! Decides which agents hold a tree, which trees have to be copied or checked, and which can be forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, GroupId, TreeId, TreeKey};
use base::random::splitmix64;
use base::time::Timestamp;
use spec::app::App;

use crate::feasibility::condition::AgentCondition;
use crate::limits::UNUSED_TREE_SECONDS_MAX;
use crate::model::apps::versions::KeptDefinition;
use crate::model::{Agent, Presence, SavedFiles, State, TREE_COPIES, TreeRecord};

/// Time after which holders read a tree again, so that damage is repaired while another copy is intact.
const CHECK_SECONDS: u64 = 86_400;
/// Number of agents that are tried for the copies of one tree.
const CANDIDATES_MAX: usize = 8;

/// How well a tree is protected, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TreeHealth {
    /// No agent that is present has all of it.
    Unavailable,
    /// It has fewer copies than the agents allow, or has copies on drained agents that others could hold.
    Degraded,
    /// It has all its copies.
    Protected,
}

/// How many copies a tree should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedCopies {
    /// On all agents.
    pub all: usize,
    /// On agents that are not drained.
    pub staying: usize,
}

impl Agent {
    /// Whether the agent can hold trees, and work with a repository of backups.
    pub fn can_hold_trees(&self) -> bool {
        self.presence == Presence::NotLost && !self.info.runtimes.hollow
    }
}

impl State {
    /// Returns how many copies each tree should have. Agents count until they are lost, so that an election or a restart does not
    /// let an upload pass with one copy.
    pub fn wanted_copies(&self) -> WantedCopies {
        let able = || self.agents.values().filter(|agent| agent.can_hold_trees());
        let staying = able().filter(|agent| !agent.is_draining()).take(TREE_COPIES).count();
        WantedCopies { all: able().take(TREE_COPIES).count(), staying }
    }

    /// Returns how well a tree is protected.
    pub fn tree_health(&self, record: &TreeRecord, wanted: WantedCopies) -> TreeHealth {
        let present = || {
            record.holders.iter().filter_map(|id| self.agents.get(id)).filter(|agent| agent.can_hold_trees())
        };
        let staying = present().filter(|agent| !agent.is_draining()).count();
        match present().count() {
            0 => TreeHealth::Unavailable,
            all if all < wanted.all || staying < wanted.staying => TreeHealth::Degraded,
            _ => TreeHealth::Protected,
        }
    }

    /// Returns the number of trees that lack copies, by group and health.
    pub fn unprotected_trees(&self) -> BTreeMap<(&GroupId, TreeHealth), usize> {
        let mut counts = BTreeMap::new();
        if !self.store.trees.is_empty() {
            let wanted = self.wanted_copies();
            for (key, record) in &self.store.trees {
                let health = self.tree_health(record, wanted);
                if health != TreeHealth::Protected {
                    *counts.entry((&key.group, health)).or_default() += 1;
                }
            }
        }
        counts
    }

    /// Returns the results and checkpoints that are lost if this agent is forgotten: a person has said that its machine is off, and the
    /// cluster knows no other agent that has had them. Backups leave them out.
    pub fn saved_trees_lost_with(&self, agent: &AgentId) -> Vec<(&TreeKey, &SavedFiles)> {
        if !self.is_known_off(agent) {
            return Vec::new();
        }
        let is_lost = |record: &TreeRecord| {
            let mut known = record.keepers().filter(|keeper| self.agents.contains_key(*keeper)).peekable();
            known.peek().is_some() && known.all(|keeper| keeper == agent)
        };
        let lost = self.store.trees.iter().filter(|(_, record)| is_lost(record));
        lost.filter_map(|(key, record)| Some((key, record.saved.as_deref()?))).collect()
    }

    /// Returns the uploads of which no agent that is present has a copy.
    pub fn unavailable_uploads(&self) -> impl Iterator<Item = (&TreeKey, &Arc<TreeRecord>)> {
        let wanted = self.wanted_copies();
        self.store.trees.iter().filter(move |(_, record)| {
            record.saved.is_none() && self.tree_health(record, wanted) == TreeHealth::Unavailable
        })
    }

    /// Returns the number of trees for which a drained agent is still needed, because others can take copies and have none yet.
    pub fn trees_leaving(&self, agent: &Agent) -> usize {
        if self.store.trees.is_empty() || !agent.is_draining() || !agent.can_hold_trees() {
            return 0;
        }
        let wanted = self.wanted_copies();
        let held = self.store.trees.values().filter(|record| record.holders.contains(&agent.id));
        held.filter(|record| self.tree_health(record, wanted) == TreeHealth::Degraded).count()
    }

    /// Returns the trees that have to be copied or checked, those with too few copies first.
    pub fn trees_to_replicate(&self, now: Timestamp) -> Vec<&TreeKey> {
        let (wanted, mut due) = (self.wanted_copies(), Vec::new());
        for (key, record) in &self.store.trees {
            let is_protected = self.tree_health(record, wanted) == TreeHealth::Protected;
            if !is_protected || record.checked_at.plus_seconds(CHECK_SECONDS) <= now {
                due.push((is_protected, record.checked_at, key));
            }
        }
        due.sort();
        due.into_iter().map(|(.., key)| key).collect()
    }

    /// Returns the agents that should hold a tree, the best first; later ones stand in for those that fail. Apart from its present
    /// holders, all trees of a top-level group prefer the same agents (rendezvous hashing), so a new tree finds most of its blocks.
    pub fn holder_candidates(
        &self,
        key: &TreeKey,
        conditions: &BTreeMap<AgentId, Arc<AgentCondition>>,
    ) -> Vec<AgentId> {
        let holders = self.store.trees.get(key).map_or([].as_slice(), |record| record.holders.as_slice());
        let top_level = hash_of(0, key.group.as_str().split('/').nth(1).unwrap_or_default());
        let rank = |agent: &Agent| {
            let condition = conditions.get(&agent.id);
            let is_away =
                condition.is_some_and(|it| it.is_silent_or_disconnected() || it.machine.is_disk_silent);
            let is_closed = agent.is_cordoned() || condition.is_some_and(|it| it.machine.disk.is_some());
            let is_new = !holders.contains(&agent.id);
            ((is_away, agent.is_draining()), is_new, is_closed, hash_of(top_level, agent.id.as_str()))
        };
        let able = self.agents.values().filter(|agent| agent.can_hold_trees());
        let mut ranked: Vec<_> = able.map(|agent| (rank(agent), agent)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        // Agents with one address share a machine.
        let mut machines = BTreeSet::new();
        let mut spread: Vec<_> = ranked
            .into_iter()
            .map(|(rank, agent)| ((rank.0, !machines.insert(agent.info.ip)), &agent.id))
            .collect();
        spread.sort_by_key(|(rank, _)| *rank);
        let kept = spread
            .into_iter()
            .enumerate()
            .filter(|(at, (_, id))| *at < CANDIDATES_MAX || holders.contains(id));
        kept.map(|(_, (_, id))| id.clone()).collect()
    }

    /// Returns the trees that nothing has referred to since their grace period, each with its `used_at`. This reads all kept
    /// definitions.
    pub fn unused_trees(&self, now: Timestamp) -> Vec<(TreeKey, Timestamp)> {
        let old = self.store.trees.iter().filter(|(_, record)| match record.saved {
            Some(_) => self.expiry_of_saved(record).is_some_and(|at| at <= now),
            None => record.used_at.plus_seconds(UNUSED_TREE_SECONDS_MAX) <= now,
        });
        let old: Vec<_> = old.map(|(key, record)| (key, record.used_at)).collect();
        let in_use = if old.is_empty() { BTreeSet::new() } else { self.trees_in_use() };
        old.into_iter().filter(|(key, _)| !in_use.contains(*key)).map(|(key, at)| (key.clone(), at)).collect()
    }

    /// Returns the trees of all definitions that run or can be brought back, and of all tags. Tasks have the definitions of their
    /// apps' versions or of their runs.
    fn trees_in_use(&self) -> BTreeSet<TreeKey> {
        let tagged = self
            .store
            .images
            .iter()
            .map(|(tag, image)| TreeKey { group: tag.group.clone(), tree: image.tree });
        let mut in_use: BTreeSet<TreeKey> = tagged.collect();
        let mut add = |path: &str, tree: TreeId| {
            in_use.extend(self.store.tree_for(path, tree).map(|(key, _)| key.clone()))
        };
        let ended =
            self.jobs.values().flat_map(|entry| entry.successes.latest.iter().chain(&entry.failures.latest));
        let resumable =
            ended.filter_map(|run| run.job.as_ref().filter(|_| self.has_saved_files(&run.info.id)));
        let current =
            self.jobs.values().map(|entry| &entry.job).chain(self.runs.values().map(|run| &run.job));
        for job in current.chain(resumable) {
            job.trees().for_each(|tree| add(&job.id.path(), tree));
        }
        let releases = || self.group_releases.values().flat_map(|releases| releases.iter());
        for release in releases() {
            release.images.iter().for_each(|(tag, image)| add(tag.group.as_str(), image.tree));
            release.jobs.iter().for_each(|job| job.trees().for_each(|tree| add(&job.id.path(), tree)));
        }
        let mut add_app = |app: &App| app.trees().for_each(|tree| add(app.id.as_str(), tree));
        releases().flat_map(|release| release.definitions()).for_each(|app| add_app(app));
        for entry in self.apps.values() {
            add_app(&entry.app);
            entry.versions.kept().0.into_iter().for_each(|newest| add_app(newest));
        }
        let replaced = self.deployments.values().map(|deployment| &deployment.originals);
        let replaced =
            replaced.chain(self.root_changes.iter().map(|change| &change.apps)).flat_map(|apps| apps.iter());
        let replaced = replaced.filter_map(|(_, before)| Some(&*before.as_ref()?.definition));
        for kept in self.apps.values().flat_map(|entry| entry.versions.kept().1).chain(replaced) {
            // `KeptVersion::app` would keep them all unpacked.
            match kept {
                KeptDefinition::Packed(packed) => add_app(&packed.unpack()),
                KeptDefinition::Whole(app) => add_app(app),
            }
        }
        in_use
    }
}

/// A hash that is the same in every release, so that an upgrade moves no data.
fn hash_of(seed: u64, text: &str) -> u64 {
    text.bytes().fold(seed, |hash, byte| splitmix64(hash, byte.into()))
}
