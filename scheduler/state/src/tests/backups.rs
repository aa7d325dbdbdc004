//! Tests of the steps of scheduled backups.

use spec::backups::BackupSubject::{self, Check, Cluster, Prune};

use crate::testing::cluster::TestState;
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
