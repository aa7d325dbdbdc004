//! Decides what the leader has to do about transfers of volumes. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::time::Timestamp;
use spec::task::volumes::VolumeKey;
use state::{State, VolumeClaim, VolumeCommand, VolumeStep, VolumeTransfer, VolumeTransferKind};

/// What is to be done now.
#[derive(Debug, Default, PartialEq)]
pub(super) struct VolumeWork {
    pub(super) commands: Vec<VolumeCommand>,
    /// The moves, reverts and failovers to work on, by their ids.
    pub(super) moves: BTreeMap<u64, VolumeKey>,
    /// Whether nothing becomes due before a claim changes.
    pub(super) is_idle: bool,
}

/// Returns what is to be done. `is_served` says whether this master works on the transfer with an id.
pub(super) fn due(state: &State, now: Timestamp, is_served: impl Fn(u64) -> bool) -> VolumeWork {
    let mut work = VolumeWork { is_idle: true, ..VolumeWork::default() };
    let mut moves: Vec<(&VolumeKey, &Arc<VolumeClaim>, &VolumeTransfer)> = Vec::new();
    for (key, claim) in &state.volumes {
        work.is_idle &= claim.copies.transfer.is_none() && claim.copies.previous.is_empty();
        let command = |id, step| VolumeCommand { volume: key.clone(), id, step };
        let is_healthy = || state.has_working_tasks(claim, |task| task.has_served(now));
        match &claim.copies.transfer {
            Some(transfer) if !transfer.kind.needs_client() => moves.push((key, claim, transfer)),
            Some(transfer) if !is_served(transfer.id) => {
                let failure = Some("its client has disconnected, or the leader has changed".to_owned());
                work.commands.push(command(transfer.id, VolumeStep::End { failure }));
            }
            None if !claim.copies.previous.is_empty() && is_healthy() => {
                work.commands.push(command(claim.copies.number, VolumeStep::DeletePrevious));
            }
            _ => {}
        }
    }
    // Moves from one agent would share its disk, and those of one app would stop its instances together.
    moves.sort_by_key(|(_, _, transfer)| (!transfer.is_held, !is_served(transfer.id), transfer.began_at));
    let (mut agents, mut owners) = (BTreeSet::new(), BTreeSet::new());
    for (key, claim, transfer) in moves {
        let is_urgent = transfer.is_held || transfer.kind == VolumeTransferKind::Revert;
        if is_urgent || !agents.contains(&claim.agent) && !owners.contains(&key.owner) {
            agents.insert(&claim.agent);
            owners.insert(&key.owner);
            work.moves.insert(transfer.id, key.clone());
        }
    }
    work
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spec::wire::{AgentInfo, TaskState};
    use state::testing::cluster::{TestState, info_with_disk, resident};
    use state::{Command, Outcome};

    use super::*;

    /// Returns two agents, and the volumes of two instances on the first one.
    fn cluster() -> (TestState, Vec<VolumeKey>) {
        let mut test = TestState::new(0);
        for _ in 0..2 {
            test.run(Command::RegisterAgent {
                id: None,
                info: AgentInfo { version: "0.4.0".into(), ..info_with_disk() },
            });
        }
        test.run_app(resident(json!({"instances": 2})));
        let keys = test.state.volumes.keys().cloned().collect();
        (test, keys)
    }

    fn step(test: &mut TestState, volume: &VolumeKey, id: u64, step: VolumeStep) {
        assert_eq!(
            test.run(Command::Volume(VolumeCommand { volume: volume.clone(), id, step })),
            Outcome::Done
        );
    }

    #[test]
    fn a_backup_ends_when_no_request_serves_it() {
        let (mut test, keys) = cluster();
        assert!(due(&test.state, test.state.now, |_| false).is_idle);
        step(&mut test, &keys[0], 7, VolumeStep::Begin { kind: VolumeTransferKind::Backup, to: None });
        step(&mut test, &keys[0], 7, VolumeStep::Hold);
        assert_eq!(due(&test.state, test.state.now, |id| id == 7), VolumeWork::default());
        for command in due(&test.state, test.state.now, |_| false).commands {
            test.run(Command::Volume(command));
        }
        assert!(!test.state.volumes[&keys[0]].is_held());
    }

    #[test]
    fn moves_take_turns_and_a_source_is_given_up_once_the_task_has_been_healthy_for_a_while() {
        let (mut test, keys) = cluster();
        for (key, id) in keys.iter().zip(1..) {
            let begin = VolumeStep::Begin { kind: VolumeTransferKind::Move, to: Some(test.agent(1)) };
            step(&mut test, key, id, begin);
        }
        step(&mut test, &keys[1], 2, VolumeStep::Hold);
        assert_eq!(due(&test.state, test.state.now, |_| false).moves, BTreeMap::from([(2, keys[1].clone())]));

        let task = |test: &TestState| test.state.volumes[&keys[1]].task.clone();
        let stopped = task(&test);
        test.report_state(&stopped, TaskState::Killed);
        step(&mut test, &keys[1], 2, VolumeStep::Switch);
        assert!(test.state.awaits_other_instance(&test.state.volumes[&keys[0]]));
        test.place("/db", 1, &[31_000]);
        let next = task(&test);
        test.report_state(&next, TaskState::Running);
        assert!(!test.state.awaits_other_instance(&test.state.volumes[&keys[0]]));
        assert_eq!(due(&test.state, test.state.now, |_| false).commands, Vec::new());
        let deletion = VolumeCommand { volume: keys[1].clone(), id: 2, step: VolumeStep::DeletePrevious };
        assert_eq!(due(&test.state, test.state.now.plus_millis(5_000), |_| false).commands, [deletion]);
    }
}
