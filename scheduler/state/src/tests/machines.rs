//! Tests of the records of machines.

use base::ids::AgentId;
use spec::wire::{AgentInfo, OutsideAccess};

use crate::testing::cluster::{TestState, id, info};
use crate::{Command, MachineCommand, MachineRecord, MachineWork, Outcome, SchedulingChange};

const IP: [u8; 4] = [10, 9, 9, 9];

/// Adds a machine that is drained for a reboot, and returns its agent.
pub(super) fn use_machines(test: &mut TestState) -> AgentId {
    let outside = OutsideAccess {
        public_ips: vec![[203, 0, 113, 9].into()],
        ingress: "0.0.0.0:80".parse().ok(),
        ..Default::default()
    };
    let info = AgentInfo { ip: IP.into(), outside, ..info(1_000) };
    let Outcome::Registered { id: agent } = test.run(Command::RegisterAgent { id: None, info }) else {
        panic!()
    };
    let unfinished = Some(MachineWork::Reboot { was_cordoned: false });
    for command in [
        MachineCommand::Describe {
            ip: IP.into(),
            record: MachineRecord { ssh: Some("ssh://a".into()), ..Default::default() },
        },
        MachineCommand::Describe {
            ip: IP.into(),
            record: MachineRecord { unfinished, ..Default::default() },
        },
        MachineCommand::Describe { ip: [10, 9, 9, 8].into(), record: MachineRecord::default() },
        MachineCommand::OpenDoors(vec![agent.clone()]),
        MachineCommand::Estimate(vec![(id("/web"), Some(400))]),
    ] {
        test.run(Command::Machine(command));
    }
    test.run(Command::SetScheduling {
        agent: agent.clone(),
        change: SchedulingChange::Drain { timeout_millis: None },
    });
    agent
}

#[test]
fn work_on_a_machine_ends_with_its_drain_and_its_record_with_its_agent() {
    let mut test = TestState::new(0);
    let agent = use_machines(&mut test);
    assert!(test.state.unfinished_work(&test.state.agents[&agent]).is_some());
    assert_eq!(test.state.withdrawn_ingresses(), [] as [std::net::IpAddr; 0], "it is the last one");
    test.run(Command::SetScheduling { agent: agent.clone(), change: SchedulingChange::Resume });
    let left = Vec::from_iter(test.state.machines.records.values().cloned());
    assert_eq!(left, [MachineRecord { ssh: Some("ssh://a".into()), ..Default::default() }]);
    test.run(Command::MarkAgentLost { id: agent.clone() });
    test.run(Command::ForgetAgent { id: agent });
    assert!(test.state.machines.records.is_empty());
}

#[test]
fn a_removed_machine_that_boots_again_is_drained_and_a_new_one_at_its_address_is_not() {
    let mut test = TestState::new(0);
    let mut agent = use_machines(&mut test);
    let record = MachineRecord { unfinished: Some(MachineWork::Removal), ..Default::default() };
    test.run(Command::Machine(MachineCommand::Describe { ip: IP.into(), record }));
    let info = AgentInfo::clone(&test.state.agents[&agent].info);
    for is_same in [true, false] {
        test.run(Command::MarkAgentLost { id: agent.clone() });
        test.run(Command::ForgetAgent { id: agent.clone() });
        let register = Command::RegisterAgent { id: is_same.then_some(agent), info: info.clone() };
        let Outcome::Registered { id } = test.run(register) else { panic!() };
        let returned = &test.state.agents[&id];
        assert_eq!(test.state.unfinished_work(returned), is_same.then_some(&MachineWork::Removal));
        assert_eq!(
            (returned.is_draining(), test.state.machines.records.len()),
            (is_same, usize::from(is_same))
        );
        agent = id;
    }
}
