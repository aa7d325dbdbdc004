//! Decides what the leader tells agents about the copies of volumes that are set aside. Pure.
//!
//! The state may be older than the disks, after a restore, so a copy that it doesn't name is never deleted for that reason.
//! Agents label their copies and report them (`copies.rs`). The leader lists those that no claim names, and tells their agent on
//! what ground it releases each. One function on the agent then decides between deleting it and setting it aside
//! (`core/volume_deletion.rs`). A copy is used again by renaming it to the target of a restore, so no key has two lives.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use base::ids::AgentId;
use base::time::Timestamp;
use diagnosis::measured::volume_copies::{CurrentCopy, Inventories, SetAsideCopy};
use mutants::Mutant;
use spec::wire::volume_copies::ReleaseGround;
use state::State;

/// Returns the ground on which a copy is released now; `None` if its agent has nothing to do. `answers` says whether an agent is
/// connected.
pub fn due(
    state: &State,
    inventories: &Inventories,
    copy: &SetAsideCopy,
    now: Timestamp,
    answers: impl Fn(&AgentId) -> bool,
) -> Option<ReleaseGround> {
    let label = &copy.stored.label;
    let is_disk_short = inventories.get(&copy.agent).is_some_and(|inventory| inventory.is_disk_short);
    let claim = copy.volume.as_ref().and_then(|volume| state.volumes.get(volume));
    let has_successor = claim.is_some_and(|claim| {
        answers(&claim.agent) && CurrentCopy::of(state, inventories, claim) == CurrentCopy::Present
            || mutants::is_enabled(Mutant::ExpireLastCopy)
    });
    let has_expired = copy.expires_at.is_some_and(|at| at <= now || is_disk_short || label.is_incomplete);
    let is_listed = copy.stored.content.is_some();
    if has_successor && has_expired && (label.is_superseded || label.is_incomplete) {
        Some(ReleaseGround::Redundant)
    } else if copy.is_former() {
        (!is_listed || !label.is_superseded).then_some(ReleaseGround::Superseded)
    } else {
        (!is_listed).then_some(ReleaseGround::Unclaimed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use diagnosis::measured::volume_copies::set_aside_copies;
    use serde_json::json;
    use spec::task::volumes::VolumeKey;
    use spec::wire::volume_copies::{CopyContent, CopyLabel, StoredCopy};
    use spec::wire::{AgentInfo, TaskState};
    use state::limits::REPLACED_COPY_SECONDS;
    use state::testing::cluster::{TestState, info_with_disk, resident};
    use state::{Command, VolumeCommand, VolumeStep, VolumeTransferKind};

    use super::*;

    /// Returns a volume that was restored on the first agent and then moved to the second, and their inventories. The copy from
    /// before the restore has the latest file times.
    fn restored_and_moved() -> (TestState, Inventories) {
        let mut test = TestState::new(0);
        for _ in 0..2 {
            test.run(Command::RegisterAgent {
                id: None,
                info: AgentInfo { version: "0.5.0".into(), ..info_with_disk() },
            });
        }
        let mut task = test.run_app(resident(json!({"instances": 1}))).remove(0);
        let volume = VolumeKey::of_instance(&task.instance);
        for (id, kind, to) in [(1, VolumeTransferKind::Restore, 0), (2, VolumeTransferKind::Move, 1)] {
            let step = |step| Command::Volume(VolumeCommand { volume: volume.clone(), id, step });
            test.advance(1_000);
            test.run(step(VolumeStep::Begin { kind, to: Some(test.agent(to)) }));
            test.run(step(VolumeStep::Hold));
            test.report_state(&task, TaskState::Killed);
            test.run(step(VolumeStep::Switch));
            task = test.start_task("/db", to, 31_000);
            test.run(step(VolumeStep::DeletePrevious));
        }
        let mut inventories = Inventories::new();
        for (number, agent) in [(0, 0), (1, 0), (2, 1)] {
            let key = test.state.volumes[&volume].directory(number);
            let content = CopyContent { bytes: number, written_at: Timestamp::from_millis(9 - number) };
            let label =
                CopyLabel { key: Some(key.clone()), is_superseded: number < 2, ..CopyLabel::default() };
            let copy = StoredCopy {
                directory: key.directory_name(),
                label,
                content: Some(content),
                ..StoredCopy::default()
            };
            Arc::make_mut(inventories.entry(test.agent(agent)).or_default()).copies.push(copy);
        }
        (test, inventories)
    }

    #[test]
    fn only_the_source_of_a_move_expires_after_its_time_or_on_a_short_disk() {
        let (test, mut inventories) = restored_and_moved();
        for (seconds, is_disk_short, answers, expires) in [
            (REPLACED_COPY_SECONDS - 1, false, true, false),
            (REPLACED_COPY_SECONDS, false, true, true),
            (0, true, true, true),
            (REPLACED_COPY_SECONDS, true, false, false),
        ] {
            Arc::make_mut(inventories.get_mut(&test.agent(0)).unwrap()).is_disk_short = is_disk_short;
            let now = test.state.now.plus_seconds(seconds);
            let copies = set_aside_copies(&test.state, &inventories);
            let grounds: Vec<_> =
                copies.iter().map(|copy| due(&test.state, &inventories, copy, now, |_| answers)).collect();
            assert_eq!(
                grounds,
                [expires.then_some(ReleaseGround::Redundant), None],
                "{seconds} {is_disk_short} {answers}"
            );
        }
    }

    #[test]
    fn no_earlier_copy_is_offered_while_there_is_a_mirror() {
        let (mut test, inventories) = restored_and_moved();
        let volume = test.state.volumes.keys().next().unwrap().clone();
        let copy = state::VolumeCopy { agent: test.agent(0), number: 3 };
        let snapshot = state::MirrorSnapshot {
            copy: copy.clone(),
            taken_at: test.state.now,
            sent_bytes: 0,
            pause_millis: 0,
        };
        for step in
            [state::MirrorStep::Assign(copy), state::MirrorStep::Record(vec![volume.clone()], snapshot)]
        {
            test.run(Command::Volume(VolumeCommand {
                volume: volume.clone(),
                id: 0,
                step: VolumeStep::Mirror(step),
            }));
        }
        test.run(Command::MarkAgentLost { id: test.agent(1) });
        let copies = set_aside_copies(&test.state, &inventories);
        assert_eq!(
            Vec::from_iter(copies.iter().map(|copy| (copy.is_offered, copy.expires_at))),
            [(false, None); 2]
        );
    }

    #[test]
    fn the_copy_that_was_last_in_use_is_offered_when_the_agent_is_lost() {
        let (mut test, inventories) = restored_and_moved();
        test.run(Command::MarkAgentLost { id: test.agent(1) });
        let copies = set_aside_copies(&test.state, &inventories);
        let found: Vec<_> = copies
            .iter()
            .map(|copy| (copy.stored.content.unwrap().bytes, copy.is_offered, copy.expires_at))
            .collect();
        assert_eq!(found, [(1, true, None), (0, false, None)]);
    }
}
