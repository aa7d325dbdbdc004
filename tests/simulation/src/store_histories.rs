//! I53: a tree that a kept definition or a tag names stays recorded and on a disk, and a repair gives it all its copies.
//!
//! Trees are collected after hours, so these histories run on one state. Agents are lost, drained and lose copies, and the leader's
//! commands arrive late, twice or never.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::{AgentId, GroupId, TreeId, TreeKey};
use base::time::Timestamp;
use serde_json::json;
use spec::app::{App, TaskFiles};
use spec::wire::AgentInfo;
use state::limits::UNUSED_TREE_SECONDS_MAX;
use state::testing::cluster::{TestState, app, info};
use state::{Command, ImageTag, SchedulingChange, StoreCommand, TreeHealth};

const STEPS: usize = 150;
const AGENTS: usize = 4;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut history = StoreHistory {
        rng: fastrand::Rng::with_seed(seed),
        cluster: TestState::new(0),
        disks: BTreeSet::new(),
        uploads: 0,
        proposed: Vec::new(),
    };
    // A doubted tree counts as last checked at time 0, which has to be long ago.
    history.cluster.advance(365 * 86_400_000);
    (0..AGENTS).for_each(|_| history.register(None));
    for _ in 0..STEPS {
        history.step();
        history.check()?;
    }
    history.converge()?;
    crate::replay::check(state::State::default(), &mut history.cluster)
}

struct StoreHistory {
    rng: fastrand::Rng,
    cluster: TestState,
    /// The intact copies.
    disks: BTreeSet<(AgentId, TreeKey)>,
    uploads: u8,
    proposed: Vec<StoreCommand>,
}

fn key_of(tree: TreeId) -> TreeKey {
    TreeKey { group: GroupId::root(), tree }
}

impl StoreHistory {
    fn step(&mut self) {
        self.cluster.advance(1000);
        let agent = self.cluster.agent(self.rng.usize(..AGENTS));
        let tree = TreeId([self.uploads.saturating_sub(self.rng.u8(..4)); 32]);
        let tag = ImageTag { group: GroupId::root(), name: "web:latest".to_owned() };
        match self.rng.u32(..100) {
            0..10 => {
                self.uploads += 1;
                self.upload(key_of(TreeId([self.uploads; 32])));
            }
            10..13 => self.upload(key_of(tree)),
            13..23 => {
                let files = vec![TaskFiles { target: "conf".into(), tree, read_only: true }];
                self.cluster.deploy(vec![App { files, ..app("/web", json!({"instances": 0})) }]);
                self.cluster.complete_all();
            }
            23..31 => self.apply(StoreCommand::TagImage { tag, tree, image_id: "sha256:1".to_owned() }),
            31..34 => self.apply(StoreCommand::RemoveImage { tag }),
            34..39 => drop(self.cluster.run(Command::MarkAgentLost { id: agent })),
            39..48 => self.register(Some(agent)),
            48..49 => {
                let change = SchedulingChange::Drain { timeout_millis: None };
                self.cluster.run(Command::SetScheduling { agent, change });
            }
            49..54 => self.damage(agent, key_of(tree)),
            54..64 => self.collect(),
            64..74 => self.repair(),
            _ => {
                if let Some(command) = self.rng.choice(&self.proposed).cloned() {
                    self.apply(command);
                }
            }
        }
    }

    fn apply(&mut self, command: StoreCommand) {
        self.cluster.run(Command::Store(command));
    }

    fn register(&mut self, id: Option<AgentId>) {
        let info = AgentInfo { version: env!("CARGO_PKG_VERSION").to_owned(), ..info(1000) };
        self.cluster.run(Command::RegisterAgent { id, info });
    }

    fn has(&self, agent: &AgentId, key: &TreeKey) -> bool {
        self.disks.contains(&(agent.clone(), key.clone()))
    }

    /// Copies a tree to the agents that are to hold it, and returns them.
    fn copy(&mut self, key: &TreeKey) -> Vec<AgentId> {
        let mut holders = self.cluster.state.holder_candidates(key, &BTreeMap::new());
        holders.truncate(self.cluster.state.wanted_copies().all);
        self.disks.extend(holders.iter().map(|agent| (agent.clone(), key.clone())));
        holders
    }

    fn upload(&mut self, key: TreeKey) {
        let holders = self.copy(&key);
        if !holders.is_empty() {
            self.apply(StoreCommand::Add { key, bytes: 1, holders });
        }
    }

    /// Destroys one copy of a tree whose holders both have it, which is the fault that the store tolerates.
    fn damage(&mut self, agent: AgentId, key: TreeKey) {
        let Some(record) = self.cluster.state.store.trees.get(&key) else { return };
        let intact = record.holders.iter().filter(|holder| self.has(holder, &key)).count();
        if intact == 2 && record.holders.contains(&agent) {
            self.disks.remove(&(agent, key.clone()));
            self.proposed.retain(|command| matches!(command, StoreCommand::Forget { .. }));
            self.apply(StoreCommand::Doubt { key });
        }
    }

    fn repair(&mut self) {
        let state = self.cluster.state.clone();
        for key in state.trees_to_replicate(state.now) {
            let record = &state.store.trees[key];
            let has_source =
                record.keepers().any(|agent| state.agents[agent].can_hold_trees() && self.has(agent, key));
            let holders = if has_source { self.copy(key) } else { Vec::new() };
            self.proposed.push(StoreCommand::SetHolders {
                key: key.clone(),
                checked_at: record.checked_at,
                holders,
            });
        }
    }

    /// Lets more time pass than any command is on its way. Agents then delete what they need not keep, and the leader looks for
    /// unused trees.
    fn collect(&mut self) {
        self.cluster.advance(2 * UNUSED_TREE_SECONDS_MAX * 1000);
        let state = &self.cluster.state;
        self.disks.retain(|(agent, key)| {
            state.store.trees.get(key).is_some_and(|record| record.keepers().any(|keeper| keeper == agent))
        });
        let trees = state.unused_trees(Timestamp::from_millis(self.cluster.at));
        self.proposed = vec![StoreCommand::Forget { trees }];
    }

    fn named(&self) -> BTreeSet<TreeKey> {
        let state = &self.cluster.state;
        let versions = state.apps.values().flat_map(|entry| entry.versions.iter());
        let files = versions.flat_map(|app| &app.files).map(|files| files.tree);
        files.chain(state.store.images.values().map(|image| image.tree)).map(key_of).collect()
    }

    fn check(&self) -> Result<(), String> {
        for key in self.named() {
            let record = self.cluster.state.store.trees.get(&key);
            let record = record.ok_or_else(|| format!("tree {} is collected while in use", key.tree))?;
            if !record.keepers().any(|agent| self.has(agent, &key)) {
                return Err(format!("no agent that has to keep tree {} has it: {record:?}", key.tree));
            }
        }
        Ok(())
    }

    /// With all agents back, one collection and one repair leave exactly the named trees, each with all its copies.
    fn converge(&mut self) -> Result<(), String> {
        (0..AGENTS).for_each(|number| self.register(Some(self.cluster.agent(number))));
        self.collect();
        self.repair();
        std::mem::take(&mut self.proposed).into_iter().for_each(|command| self.apply(command));
        let state = &self.cluster.state;
        let named = self.named();
        for (key, record) in &state.store.trees {
            let is_protected = state.tree_health(record, state.wanted_copies()) == TreeHealth::Protected
                && record.holders.iter().all(|agent| self.has(agent, key));
            if !is_protected || !named.contains(key) {
                return Err(format!("tree {} is neither collected nor repaired: {record:?}", key.tree));
            }
        }
        self.check()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_planted_bug_collects_a_tree_in_use() {
        assert_eq!((0..200).try_for_each(super::run), Ok(()));
        mutants::set(Some(mutants::Mutant::CollectUsedTree));
        assert!((0..5).try_for_each(super::run).unwrap_err().contains("collected while in use"));
    }
}
