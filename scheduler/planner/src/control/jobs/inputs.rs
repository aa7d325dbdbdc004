//! Finds the agents that have the files, the pushed image or the checkpoint of a run, so that the work can go to its input.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use base::ids::{AgentId, TreeId};
use state::{Run, State, Task};

/// Less is sent in a moment, and is no reason to crowd a machine.
const INPUT_BYTES_MIN: u64 = 8 << 20;
/// Bounds of what is remembered.
const TREES_MAX: usize = 1_000;
const CACHES_MAX: usize = 16;

/// The agents on which this leader has lately placed runs with each tree. They may have deleted it since.
#[derive(Clone, Debug, Default)]
pub(in crate::control) struct InputCaches(BTreeMap<TreeId, VecDeque<AgentId>>);

impl InputCaches {
    pub(in crate::control) fn note(&mut self, task: &Task) {
        for tree in task.app.trees() {
            if self.0.len() >= TREES_MAX && !self.0.contains_key(&tree) {
                self.0.clear();
            }
            let agents = self.0.entry(tree).or_default();
            if !agents.contains(&task.agent) {
                agents.push_front(task.agent.clone());
                agents.truncate(CACHES_MAX);
            }
        }
    }

    /// Returns the agents with a large part of a run's input, and how many bytes they have.
    pub(in crate::control) fn agents_for(&self, state: &State, run: &Run) -> Vec<(AgentId, u64)> {
        // An array's next index is known only once it is placed.
        let has_checkpoint = run.job.checkpoint.is_some() && run.info.array.is_none();
        let checkpoint = has_checkpoint.then(|| state.checkpoint_for(&run.task_id(0))).flatten();
        let mut bytes = BTreeMap::<&AgentId, u64>::new();
        for tree in BTreeSet::from_iter(run.job.trees().chain(checkpoint)) {
            let found = state.store.tree_for(&run.job.id.path(), tree);
            let Some((_, record)) = found.filter(|(_, record)| record.bytes >= INPUT_BYTES_MIN) else {
                continue;
            };
            for agent in
                BTreeSet::from_iter(record.holders.iter().chain(self.0.get(&tree).into_iter().flatten()))
            {
                *bytes.entry(agent).or_default() += record.bytes;
            }
        }
        bytes.into_iter().map(|(agent, bytes)| (agent.clone(), bytes)).collect()
    }
}
