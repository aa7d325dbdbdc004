//! The ports of ended tasks that tables may still list.

use serde_json::json;
use spec::wire::TaskState;

use crate::testing::cluster::{TestState, app};
use crate::{BackendRelease, Command, MachineCommand};

const PORT: u16 = 31_077;

fn release(test: &mut TestState, release: BackendRelease) {
    test.run(Command::Machine(MachineCommand::ReleaseBackends(release)));
}

/// Leaves a former backend of `/listed`.
pub(super) fn use_former_backends(test: &mut TestState) {
    release(test, BackendRelease::default());
    test.deploy(vec![app("/listed", json!({"routes": [{"host": "listed.test"}]}))]);
    let task = test.start_task("/listed", 0, PORT);
    test.report_state(&task, TaskState::Failed);
}

#[test]
fn the_port_of_a_routed_task_goes_to_no_other_app_until_it_is_released() {
    let mut test = TestState::new(1);
    let before = test.state.index;
    use_former_backends(&mut test);
    test.settle(vec![app("/other", json!({"instances": 2}))]);
    let unrouted = test.start_task("/other", 0, PORT + 1);
    test.report_state(&unrouted, TaskState::Failed);
    let agent = test.agent(0);
    let is_free = |test: &TestState, port| test.state.agents[&agent].view().is_port_free(port);
    assert!(!is_free(&test, PORT) && is_free(&test, PORT + 1));

    let addresses = vec![(agent.clone(), (test.state.agents[&agent].info.ip, PORT).into())];
    release(&mut test, BackendRelease { seen: before, addresses: addresses.clone() });
    assert!(!is_free(&test, PORT), "that was decided before the task's end");
    let seen = test.state.index;
    release(&mut test, BackendRelease { seen, addresses });
    assert!(is_free(&test, PORT));
}
