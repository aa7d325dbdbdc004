//! Tests of what a restore in progress forbids.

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
