//! The subnets and addresses of the cluster network, and its table.

use std::collections::BTreeMap;

use spec::wire::network::{DEFAULT_POOLS, NetworkSettings};

use super::*;

const SETTINGS: NetworkSettings = NetworkSettings { pool: DEFAULT_POOLS[0], port: 1 };

fn with_service(id: &str, label: &str) -> App {
    app(id, json!({"portDefinitions": [{"port": 0, "protocol": "tcp", "labels": {"VIP_0": label}}]}))
}

/// Assigns what the leader would, with one key for each agent.
fn assign(test: &mut TestState) {
    let keys: BTreeMap<_, _> = test.state.agents.keys().cloned().zip((1..).map(|n| [n; 32])).collect();
    while let Some(update) = test.state.network_update(&keys) {
        test.run(Command::Network(NetworkCommand::Update(update)));
    }
}

/// Leaves a network with machines and an address in the state.
pub(super) fn use_network(test: &mut TestState) {
    assert_eq!(test.run(Command::Network(NetworkCommand::Enable(SETTINGS))), Outcome::Done);
    test.deploy(vec![with_service("/vip/db", "/db:5432")]);
    assign(test);
}

fn service(test: &TestState) -> (String, Vec<u16>) {
    let service = test.state.network_table().unwrap().services.pop().unwrap();
    (service.address.to_string(), service.tcp.into_values().flatten().map(|it| it.port()).collect())
}

#[test]
fn a_service_address_has_the_serving_tasks_of_the_group_that_asked_first() {
    let mut test = TestState::new(2);
    use_network(&mut test);
    test.deploy(vec![with_service("/other/db", "db:5432")]);
    assign(&mut test);
    let tasks = [test.place("/vip/db", 0, &[31_000]), test.place("/other/db", 1, &[31_001])].concat();
    assert_eq!(service(&test), ("10.223.0.1".to_owned(), vec![]));
    tasks.iter().for_each(|task| test.report_state(task, TaskState::Running));
    assert_eq!(service(&test), ("10.223.0.1".to_owned(), vec![31_000]));

    // Clients that remember the address must not reach the other group.
    test.complete_all();
    assert!(matches!(test.remove("/vip/db"), Outcome::Deployed { .. }));
    assign(&mut test);
    assert_eq!(service(&test), ("10.223.0.2".to_owned(), vec![31_001]));
}

#[test]
fn a_lost_agent_keeps_its_subnet_until_it_is_forgotten() {
    let mut test = TestState::new(2);
    use_network(&mut test);
    let subnets = |test: &TestState| -> Vec<String> {
        test.state.network_table().unwrap().machines.iter().map(|it| it.subnet.to_string()).collect()
    };
    let id = test.state.agents.keys().next().unwrap().clone();
    test.run(Command::MarkAgentLost { id: id.clone() });
    assert_eq!(subnets(&test), ["10.208.0.0/23", "10.208.2.0/23"]);
    test.run(Command::ForgetAgent { id });
    assert_eq!(subnets(&test), ["10.208.2.0/23"]);
    assert_eq!(State::restore(test.state.snapshot()).unwrap().network, test.state.network);

    let other = NetworkCommand::Enable(NetworkSettings { pool: DEFAULT_POOLS[1], ..SETTINGS });
    assert_eq!(
        test.run(Command::Network(other)),
        Outcome::Refused(NetworkRefusal::OtherPool(SETTINGS.pool).into())
    );
}

#[test]
fn a_task_of_a_lost_agent_keeps_its_connections_until_another_one_serves() {
    let mut test = TestState::new(1);
    let info = spec::wire::AgentInfo { ip: [10, 0, 0, 2].into(), ..info(10_000) };
    test.run(Command::RegisterAgent { id: None, info });
    use_network(&mut test);
    let task = test.place("/vip/db", 0, &[31_000]).remove(0);
    test.report_state(&task, TaskState::Running);
    let backend = test.state.network_table().unwrap().services[0].tcp[&5432][0];
    test.run(Command::MarkAgentLost { id: test.state.tasks[&task].agent.clone() });
    test.run(Command::MarkInactive { tasks: vec![task] });
    let before = test.state.network_table().unwrap();
    assert!(!before.has_given_up(backend));

    let replacement = test.place("/vip/db", 1, &[31_001]).remove(0);
    test.report_state(&replacement, TaskState::Running);
    let now = test.state.network_table().unwrap();
    assert!(now.gives_up_more_than(&before) && now.has_given_up(backend));
    assert!(!now.has_given_up(now.services[0].tcp[&5432][0]));
}

fn on_network(id: &str, instances: u32, labels: serde_json::Value) -> App {
    app(
        id,
        json!({"instances": instances, "networks": [{"mode": "container", "name": "gantry", "labels": labels}]}),
    )
}

#[test]
fn the_addresses_of_replicas_last_as_long_as_their_app() {
    let mut test = TestState::new(1);
    test.run(Command::Network(NetworkCommand::Enable(SETTINGS)));
    for (instances, expected) in [(1, 0), (3, 3), (1, 3), (40, 16)] {
        test.deploy(vec![on_network("/shop/web", instances, json!({"GANTRY_REPLICAS": "web"}))]);
        test.complete_all();
        assign(&mut test);
        let replicas = test.state.network_table().unwrap().apps.remove(0).replicas.unwrap();
        assert_eq!(replicas.addresses.len(), expected);
    }
    test.remove("/shop/web");
    assign(&mut test);
    assert!(test.state.network.as_ref().unwrap().addresses.is_empty());
}

#[test]
fn a_task_on_a_silent_machine_is_given_up_as_soon_as_it_is_replaced() {
    let mut test = TestState::new(1);
    use_network(&mut test);
    let task = test.start_task("/vip/db", 0, 31_000);
    let address = format!("{}:31000", info(0).ip).parse().unwrap();
    test.run(Command::WithdrawNames { agents: vec![test.agent(0)], withdrawn: true });
    let silent = test.state.network_table().unwrap();
    test.run(Command::Decommission { tasks: vec![task], reason: KillReason::Outdated });
    let replaced = test.state.network_table().unwrap();
    assert!(
        !silent.has_given_up(address)
            && replaced.has_given_up(address)
            && replaced.gives_up_more_than(&silent)
    );
}
