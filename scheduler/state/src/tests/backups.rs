//! Tests of the steps of scheduled backups.

use spec::backups::BackupSubject::{self, Check, Cluster, Prune};
use spec::task::host_paths::HostPathObstacle;

use crate::testing::cluster::{TestState, with_cache, with_host_path};
use crate::{BackupCommand, BackupResult, BackupSettings, Command};

fn finish(test: &mut TestState, subject: BackupSubject, succeeds: bool) {
    let result = match succeeds {
        true => BackupResult::Succeeded { began_at: test.state.now, bytes: 1 },
        false => BackupResult::Failed { reason: "damaged".into(), is_damage: true },
    };
    test.run(Command::Backup(BackupCommand::Finish { repository: "r".into(), subject, served: 1, result }));
}

/// Enables backups, and has the check of their first round find damage.
pub(super) fn use_backups(test: &mut TestState) {
    let settings = BackupSettings { repository: "r".into(), ..BackupSettings::default() };
    test.run(Command::Backup(BackupCommand::Enable(Box::new(settings))));
    finish(test, Cluster, true);
    finish(test, Check, false);
}

/// Has a backup shrink, and changes an app that excludes its volume. Only masters of 0.6 note either.
pub(super) fn use_shrinking_and_exclusion(test: &mut TestState) {
    let volume = spec::task::volumes::VolumeKey::first_of_shared("/shop/cache");
    let subject = BackupSubject::Volume(volume.clone());
    let step = crate::VolumeStep::Create { on: test.agent(0) };
    test.run(Command::Volume(crate::VolumeCommand { volume, id: 0, step }));
    let result = BackupResult::Succeeded { began_at: test.state.now, bytes: 1 << 20 };
    test.run(Command::Backup(BackupCommand::Finish {
        repository: "r".into(),
        subject: subject.clone(),
        served: 1,
        result,
    }));
    finish(test, subject.clone(), true);
    for is_excluded in [true, false] {
        let change = test.change(vec![spec::app::App { instances: 0, ..with_cache(is_excluded) }]);
        test.run(Command::Deploy(crate::Deploy { force: true, ..change }));
    }
    let state = &test.state;
    let is_noted = !state.follows(crate::past::OldRule::UncomparedBackups);
    assert_eq!(state.backups.as_ref().unwrap().record(&subject).shrunk.is_some(), is_noted);
    assert_eq!(state.shared_claim("/shop/cache").unwrap().copies.was_excluded, is_noted);
}

#[test]
fn beside_a_master_of_0_5_neither_shrinking_nor_exclusions_enter_the_state() {
    let mut test = TestState::new(1);
    test.add_master(Some("0.5.0+level.17"));
    use_backups(&mut test);
    use_shrinking_and_exclusion(&mut test);
}

fn due_in(test: &TestState, seconds: u64) -> Vec<BackupSubject> {
    test.state.due_backups(test.state.now.plus_seconds(seconds)).concat()
}

#[test]
fn after_damage_pruning_waits_for_a_check_of_all_data() {
    let mut test = TestState::new(0);
    use_backups(&mut test);
    test.run(Command::Backup(BackupCommand::Run { name: "/".into() }));
    assert!(test.state.backups.as_ref().unwrap().reads_all);
    assert_eq!(due_in(&test, 0), [Cluster, Check]);
    finish(&mut test, Check, true);
    assert_eq!(due_in(&test, 0), [Cluster, Prune]);
}

#[test]
fn a_failed_backup_is_repeated_three_times_after_pauses() {
    let mut test = TestState::new(0);
    use_backups(&mut test);
    for attempt in 0..4 {
        finish(&mut test, Cluster, false);
        assert_eq!(due_in(&test, 1), []);
        assert_eq!(due_in(&test, 86_400) == [Cluster], attempt < 3);
    }
}

/// Creates the anchor of `/site/db` on the first agent, and links it to its directory.
pub(super) fn use_host_path(test: &mut TestState) {
    let (volume, on) = (spec::task::volumes::VolumeKey::first_of_shared(ANCHOR), test.agent(0));
    test.deploy(vec![with_host_path(&test.state.host_of(&on))]);
    test.run(Command::Volume(crate::VolumeCommand { volume, id: 0, step: crate::VolumeStep::Create { on } }));
    note_obstacle(test, None);
}

pub(super) fn use_backups_that_are_off(test: &mut TestState) {
    let settings = BackupSettings { repository: "r".into(), is_off: true, ..BackupSettings::default() };
    test.run(Command::Backup(BackupCommand::Enable(Box::new(settings))));
}

const ANCHOR: &str = "/site/host.srv--db";

fn note_obstacle(test: &mut TestState, obstacle: Option<HostPathObstacle>) {
    let volume = test.state.shared_claim(ANCHOR).unwrap().key();
    let step = crate::VolumeStep::NoteHostPath(crate::HostPathNote { path: "/srv/db".into(), obstacle });
    test.run(Command::Volume(crate::VolumeCommand { volume, id: 0, step }));
}

#[test]
fn a_service_is_tied_to_its_machine_only_while_its_anchor_cannot_carry_its_host_path() {
    let mut test = TestState::new(0);
    for hostname in ["one", "other"] {
        let info = crate::testing::cluster::info_with_disk();
        let info = spec::wire::AgentInfo { hostname: hostname.into(), version: "0.8.0".into(), ..info };
        test.run(Command::RegisterAgent { id: None, info });
    }
    use_host_path(&mut test);
    let app = test.state.app_by_path("/site/db").unwrap().app.clone();
    for obstacle in [None, Some(HostPathObstacle::NetworkShare)] {
        note_obstacle(&mut test, obstacle);
        let anchor = test.state.shared_claim(ANCHOR).unwrap();
        let is_tied = test
            .state
            .requirements_of(&app)
            .of_agent
            .iter()
            .any(|required| matches!(required.kind, crate::feasibility::RequirementKind::Attribute(_)));
        assert_eq!([is_tied, test.state.is_excluded_from_backups(anchor)], [obstacle.is_some(); 2]);
        let places = test.state.data_places(&app);
        let gaps = Vec::from_iter(places.iter().map(|place| (&*place.name, place.gap)));
        assert_eq!(gaps, [("/srv/db", obstacle.map(crate::ProtectionGap::Obstacle))]);
    }
}

#[test]
fn backups_that_are_off_keep_their_last_success_and_begin_a_round_when_they_are_on_again() {
    let mut test = TestState::new(0);
    use_backups(&mut test);
    let enable = |is_off| {
        let settings = BackupSettings { repository: "r".into(), is_off, ..BackupSettings::default() };
        Command::Backup(BackupCommand::Enable(Box::new(settings)))
    };
    assert_eq!(enable(true).feature_level(), crate::FeatureLevel::NEWEST);
    test.run(enable(true));
    finish(&mut test, Cluster, false);
    let record = test.state.backups.as_ref().unwrap().record(&Cluster);
    assert!(record.succeeded_at.is_some() && record.failure.is_none());
    assert_eq!(due_in(&test, 86_400), []);
    test.run(enable(false));
    assert_eq!(due_in(&test, 0)[0], Cluster);
}
