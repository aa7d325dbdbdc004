//! Tests of what a restore or a backup in progress forbids.

use state::testing::cluster::{TestState, info_with_disk, resident};

use super::*;

#[test]
fn an_agent_stays_while_its_volume_is_restored() {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    test.run_app(resident(serde_json::json!({"instances": 1})));
    test.run(Command::Backup(BackupCommand::Enable(Box::default())));
    let agent = test.agent(0);
    assert!(check_not_restoring(&test.state, &agent).is_ok());
    test.state.begin_recovery(String::new(), None);
    assert!(check_not_restoring(&test.state, &agent).is_err());
}

#[test]
fn a_volume_stays_while_its_backup_is_queued() {
    let mut test = TestState::new(0);
    test.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    let task = test.run_app(resident(serde_json::json!({"instances": 1}))).remove(0);
    test.report_state(&task, spec::wire::TaskState::Failed);
    let claim = test.state.volumes.values().next().unwrap().clone();
    assert!(check_not_queued(&test.state, &claim).is_ok());
    test.run(Command::Backup(BackupCommand::Enable(Box::default())));
    test.run(Command::Backup(BackupCommand::Run { name: "/".to_owned() }));
    assert!(check_not_queued(&test.state, &claim).is_err());
}
