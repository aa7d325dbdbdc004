//! Decides which transfers of volumes have their turn, and what the next step of each is. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::time::Timestamp;
use spec::task::volumes::VolumeKey;
use state::{State, VolumeClaim, VolumeCommand, VolumeStep, VolumeTransfer, VolumeTransferKind};

/// What is to be done now.
#[derive(Debug, Default, PartialEq)]
pub(super) struct VolumeWork {
    pub(super) commands: Vec<VolumeCommand>,
    /// The moves, reverts and failovers to work on, by their ids.
    pub(super) moves: BTreeMap<u64, VolumeKey>,
}

/// Whether [`due`] has to look at a claim.
pub(super) fn is_in_transit(claim: &VolumeClaim) -> bool {
    claim.copies.transfer.is_some() || !claim.copies.previous.is_empty()
}

/// Returns what is to be done about these claims. `is_served` says whether this master works on the transfer with an id.
pub(super) fn due(
    state: &State,
    keys: &BTreeSet<VolumeKey>,
    now: Timestamp,
    is_served: impl Fn(u64) -> bool,
) -> VolumeWork {
    let mut work = VolumeWork::default();
    let mut moves: Vec<(&VolumeKey, &Arc<VolumeClaim>, &VolumeTransfer)> = Vec::new();
    for (key, claim) in keys.iter().filter_map(|key| state.volumes.get_key_value(key)) {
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

/// A pass that takes less is no longer worth another one before the task stops.
const SHORT_PASS: Duration = Duration::from_secs(1);

/// A step of a move, a revert or a failover, in their order. Each that changes something says what happens if the leader dies there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// The target pulls the images of the apps.
    PullImages,
    /// The source sends what differs while its tasks run. The target is incomplete, and the next leader sends the rest.
    Pass,
    /// Another instance has to be back first, or the tasks have not stopped yet.
    Wait,
    /// The tasks are stopped. They stay so under the next leader, who goes on from here.
    Hold,
    /// The source sends the rest. The next leader repeats that, since the state does not say whether it was finished.
    LastPass,
    /// A mirror stops taking snapshots. If the transfer then ends without a switch, the claim gives it up as its target.
    Promote,
    /// One log entry makes the target the primary of all claims.
    Switch,
}

/// What one leader has done for a transfer, beyond what the state says.
#[derive(Debug, Default)]
pub struct MoveProgress {
    has_images: bool,
    /// The times of the last two passes, the latest first.
    passes: [Option<Duration>; 2],
    /// Whether the move has waited since its last pass.
    has_waited: bool,
    is_exact: bool,
    is_promoted: bool,
}

impl MoveProgress {
    /// Returns the next step of the transfer of a claim.
    pub fn next(&self, state: &State, claim: &VolumeClaim) -> MoveStep {
        let copies = claim.copies.transfer.as_ref().is_some_and(|it| it.kind == VolumeTransferKind::Move);
        let [last, before] = self.passes;
        match claim.is_held() {
            false if !copies => MoveStep::Hold,
            false if !self.has_images => MoveStep::PullImages,
            false if last.is_some() && state.awaits_other_instance(claim) => MoveStep::Wait,
            false if self.has_waited || last.is_none_or(|last| is_worth_repeating(last, before)) => {
                MoveStep::Pass
            }
            false => MoveStep::Hold,
            true if !state.in_same_transfer(claim).iter().all(|part| state.is_at_rest(part)) => {
                MoveStep::Wait
            }
            true if copies && !self.is_exact => MoveStep::LastPass,
            true if claim.switches_to_mirror() && !self.is_promoted => MoveStep::Promote,
            true => MoveStep::Switch,
        }
    }

    /// Notes that a step has succeeded after this time.
    pub fn done(&mut self, step: MoveStep, took: Duration) {
        match step {
            MoveStep::PullImages => self.has_images = true,
            MoveStep::Pass => (self.passes, self.has_waited) = ([Some(took), self.passes[0]], false),
            MoveStep::Wait => self.has_waited = true,
            MoveStep::LastPass => self.is_exact = true,
            MoveStep::Promote => self.is_promoted = true,
            MoveStep::Hold | MoveStep::Switch => {}
        }
    }

    /// Returns how long the last pass beside running tasks took.
    pub fn last_pass(&self) -> Duration {
        self.passes[0].unwrap_or_default()
    }
}

/// Whether another pass is likely to shorten the last one, for which the task is stopped. Each has to halve the time, so there are
/// only a few.
fn is_worth_repeating(last: Duration, before: Option<Duration>) -> bool {
    last >= SHORT_PASS && before.is_none_or(|before| last <= before / 2)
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

    fn due(state: &State, now: Timestamp, is_served: impl Fn(u64) -> bool) -> VolumeWork {
        super::due(state, &state.volumes.keys().cloned().collect(), now, is_served)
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
        assert!(!is_in_transit(&test.state.volumes[&keys[0]]));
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

    #[test]
    fn passes_are_repeated_only_while_they_are_long_and_get_much_shorter() {
        for (last, before, is_repeated) in [
            (60, None, true),
            (0, None, false),
            (10, Some(60), true),
            (8, Some(10), false),
            (0, Some(10), false),
        ] {
            let before = before.map(Duration::from_secs);
            assert_eq!(
                is_worth_repeating(Duration::from_secs(last), before),
                is_repeated,
                "{last} {before:?}"
            );
        }
    }
}
