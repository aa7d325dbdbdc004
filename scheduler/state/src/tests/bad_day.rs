//! Tests of what the state records after wrong clocks, lost machines and members that fail.

use spec::app::PrimaryCheck;
use spec::backups::BackupSubject;
use spec::task::volumes::VolumeKey;
use spec::wire::ReadinessReport;

use super::*;
use crate::testing::cluster::{members, primary_report};
use crate::{BackupCommand, EmptyStart, MachineCommand, VolumeCommand, VolumeRefusal, VolumeStep, WayBack};

/// Adds an agent with a shared volume that has got the backup of its predecessor.
fn add_restored_volume(test: &mut TestState, name: &str, ip: [u8; 4]) -> (AgentId, VolumeKey) {
    let info = AgentInfo { ip: ip.into(), version: "0.7.0".into(), ..info_with_disk() };
    let Outcome::Registered { id } = test.run(Command::RegisterAgent { id: None, info }) else { panic!() };
    let restore = VolumeStep::Begin { kind: crate::model::VolumeTransferKind::Restore, to: None };
    for step in [VolumeStep::Create { on: id.clone() }, restore, VolumeStep::Hold, VolumeStep::Switch] {
        let volume =
            test.state.shared_claim(name).map_or(VolumeKey::first_of_shared(name), |claim| claim.key());
        assert_eq!(test.run(Command::Volume(VolumeCommand { volume, id: 1, step })), Outcome::Done);
    }

    let volume = test.state.shared_claim(name).unwrap().key();
    test.run(Command::Backup(BackupCommand::Inherit {
        volume: volume.clone(),
        at: test.state.now,
        bytes: 1,
    }));
    (id, volume)
}

fn fail_primary_check(test: &mut TestState, task: &TaskId) {
    let last_response = Some((0, String::new(), "refused".to_owned()));
    let readiness =
        vec![ReadinessReport { name: PrimaryCheck::FAILURE.to_owned(), ready: false, last_response }];
    test.report(TaskReport { readiness, ..primary_report(test.task(task), false) });
}

/// Uses all that level 19 has added for such days. It needs backups, and the app of `use_members`.
pub(super) fn use_bad_day(test: &mut TestState) {
    let (forgotten, volume) = add_restored_volume(test, "/bad/forgotten", [10, 7, 0, 1]);
    let (off, _) = add_restored_volume(test, "/bad/kept", [10, 7, 0, 2]);
    for id in [&forgotten, &off] {
        test.run(Command::MarkAgentLost { id: id.clone() });
    }
    test.run(Command::Machine(MachineCommand::MarkOff(off.clone())));
    test.run(Command::Machine(MachineCommand::Forget { agent: forgotten, start_empty: vec![volume] }));
    test.run(Command::Backup(BackupCommand::BeginRound));
    test.run(Command::Backup(BackupCommand::NoteMisdated { ahead_millis: 1 }));

    let member = test.tasks("/members").remove(1);
    fail_primary_check(test, &member);
    for cmd in ["never runs", "corrected"] {
        let change = test.change(vec![members(json!({"id": "/down", "cmd": cmd}))]);
        test.run(Command::Deploy(crate::Deploy { force: true, ..change }));
    }

    let backups = test.state.backups.as_ref().unwrap();
    assert!(test.state.is_known_off(&off) && backups.misdated.is_some());
    assert!(backups.last_backup_named("/bad/forgotten").is_some());
    assert_eq!(test.task(&member).primary_failure(), Some("refused"));
    assert!(test.state.deployments.values().any(|deployment| *deployment.down_members == [id("/down")]));
}

#[test]
fn a_volume_with_a_backup_goes_with_its_machine_only_if_it_is_named() {
    let mut test = TestState::new(0);
    backups::use_backups(&mut test);
    let (agent, volume) = add_restored_volume(&mut test, "/shop/data", [10, 7, 0, 1]);
    test.run(Command::MarkAgentLost { id: agent.clone() });

    let at = test.state.backups.as_ref().unwrap().record(&BackupSubject::Volume(volume.clone())).succeeded_at;
    let verdict = test.state.empty_start(&test.state.volumes[&volume], false, |_| false);
    assert_eq!(verdict, EmptyStart::Needless(WayBack::Backup(at.unwrap())));
    let refusal = Outcome::Refused(VolumeRefusal::WouldStartEmpty("/shop/data".to_owned()).into());
    assert_eq!(test.run(Command::ForgetAgent { id: agent.clone() }), refusal);

    assert_eq!(
        test.run(Command::Machine(MachineCommand::Forget { agent, start_empty: vec![volume] })),
        Outcome::Done
    );
    test.run(Command::Backup(BackupCommand::BeginRound));
    assert_eq!(test.state.backups.as_ref().unwrap().last_backup_named("/shop/data"), at);
}

#[test]
fn a_machine_is_known_to_be_off_only_until_it_connects() {
    let mut test = TestState::new(1);
    let agent = test.agent(0);
    let mark_off = Command::Machine(MachineCommand::MarkOff(agent.clone()));
    test.run(mark_off.clone());
    assert!(!test.state.is_known_off(&agent), "it is not lost");

    test.run(Command::MarkAgentLost { id: agent.clone() });
    test.run(mark_off);
    assert!(test.state.is_known_off(&agent));

    let info = AgentInfo::clone(&test.state.agents[&agent].info);
    test.run(Command::RegisterAgent { id: Some(agent.clone()), info });
    assert!(!test.state.is_known_off(&agent));
}

#[test]
fn members_have_names_and_say_why_none_is_the_primary() {
    let mut test = TestState::new(0);
    let tasks = super::members::use_members(&mut test);
    assert_eq!(
        tasks.each_ref().map(|task| test.task(task).member_name().unwrap()),
        ["members-1", "members-2", "members-3"]
    );

    fail_primary_check(&mut test, &tasks[1]);
    assert_eq!(test.state.why_not_primary(test.task(&tasks[1])), None, "it is a standby");
    fail_primary_check(&mut test, &tasks[0]);
    assert_eq!(test.state.why_not_primary(test.task(&tasks[1])), Some("refused"));
}
