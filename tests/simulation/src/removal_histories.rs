//! I80: a volume that has a backup starts empty only if a person has named it, and then it can.
//!
//! Machines are lost and removed, in any order with backups that succeed or fail.

use std::collections::BTreeSet;

use base::ids::AgentId;
use base::time::Timestamp;
use serde_json::json;
use spec::backups::BackupSubject;
use spec::task::volumes::VolumeKey;
use spec::wire::TaskState;
use state::testing::cluster::{TestState, info_with_disk, resident};
use state::{BackupCommand, BackupResult, BackupSettings, Command, MachineCommand, Presence, State};

const STEPS: usize = 60;
const REPOSITORY: &str = "simulated";

struct RemovalHistory {
    rng: fastrand::Rng,
    cluster: TestState,
    /// The volumes that the repository has.
    saved: BTreeSet<VolumeKey>,
}

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut cluster = TestState::new(0);
    cluster.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    cluster.run_app(resident(json!({"instances": 2})));
    let settings = BackupSettings { repository: REPOSITORY.into(), ..BackupSettings::default() };
    cluster.run(Command::Backup(BackupCommand::Enable(Box::new(settings))));

    let mut history = RemovalHistory { rng: fastrand::Rng::with_seed(seed), cluster, saved: BTreeSet::new() };
    for _ in 0..STEPS {
        let Some(agent) = history.rng.choice(history.cluster.state.agents.keys()).cloned() else {
            history.add_machine();
            continue;
        };
        match history.rng.u8(..6) {
            0 => history.add_machine(),
            1 | 2 => history.back_up(),
            _ => history.remove(agent)?,
        }
    }
    crate::replay::check(State::default(), &mut history.cluster)
}

impl RemovalHistory {
    /// Adds an agent, and starts there what has no volume.
    fn add_machine(&mut self) {
        self.cluster.run(Command::RegisterAgent { id: None, info: info_with_disk() });
        let newest = self.cluster.state.agents.len() - 1;
        for task in self.cluster.place("/db", newest, &[self.rng.u16(31_000..31_005)]) {
            self.cluster.report_state(&task, TaskState::Running);
        }
    }

    fn back_up(&mut self) {
        self.cluster.run(Command::Backup(BackupCommand::BeginRound));
        for claim in self.cluster.state.volumes.clone().values() {
            let is_reachable = self.cluster.state.agents[&claim.agent].presence != Presence::Lost;
            let result = if is_reachable && self.rng.bool() {
                self.saved.insert(claim.key());
                BackupResult::Succeeded { began_at: Timestamp::from_millis(self.cluster.at), bytes: 1 }
            } else {
                BackupResult::Failed { reason: "simulated".into(), is_damage: false }
            };
            let subject = BackupSubject::Volume(claim.key());
            let finish =
                BackupCommand::Finish { repository: REPOSITORY.into(), subject, served: u32::MAX, result };
            self.cluster.run(Command::Backup(finish));
        }
    }

    /// Loses a machine, and asks to forget it with some of its volumes named.
    fn remove(&mut self, agent: AgentId) -> Result<(), String> {
        self.cluster.run(Command::MarkAgentLost { id: agent.clone() });
        let tasks = Vec::from_iter(self.cluster.state.tasks_on(&agent).map(|task| task.id.clone()));
        self.cluster.run(Command::Expunge { tasks });

        let claims = self.cluster.state.volumes.values().filter(|claim| claim.agent == agent);
        let (named, unnamed): (Vec<_>, Vec<_>) =
            claims.map(|claim| claim.key()).partition(|_| self.rng.u8(..3) == 0);
        self.cluster.run(if named.is_empty() {
            Command::ForgetAgent { id: agent.clone() }
        } else {
            Command::Machine(MachineCommand::Forget { agent: agent.clone(), start_empty: named })
        });

        let state = &self.cluster.state;
        let to_keep = Vec::from_iter(unnamed.iter().filter(|key| self.saved.contains(key)));
        if let Some(key) = to_keep.iter().find(|key| !state.volumes.contains_key(**key)) {
            return Err(format!("{key} starts empty, although it has a backup and nobody has named it"));
        }
        if to_keep.is_empty() && state.agents.contains_key(&agent) {
            return Err(format!("{agent} is not forgotten, although each volume with a backup is named"));
        }
        Ok(())
    }
}
