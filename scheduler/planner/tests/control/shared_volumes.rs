//! Tests of shared volumes: their apps run on one agent, and the volumes stay until they are deleted.

use diagnosis::waits::app_waits;
use serde_json::{Value, json};
use spec::validation::features::Features;
use state::testing::fixture::app_id;

use super::*;

const MINUTE: u64 = 60_000;

fn sharer(name: &str, volumes: &[&str], fields: Value) -> App {
    let mounts = volumes.iter().map(|name| json!({"name": name, "target": format!("/{name}")}));
    let mut document = json!({"id": format!("/shop/{name}"), "cpus": 0.5, "mem": 32, "portDefinitions": [],
        "container": {"docker": {"image": "shop"}}, "sharedVolumes": mounts.collect::<Value>()});
    document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    spec::app::create(&document, &Features::default()).unwrap()
}

fn settled(apps: Vec<App>, seed: u64) -> TestCluster {
    let mut cluster = TestCluster::with_docker(3, seed);
    cluster.answers_pre_pulls = true;
    cluster.deploy(apps);
    cluster.run(MINUTE);
    assert!(cluster.state.deployments.is_empty());
    cluster
}

fn pair() -> TestCluster {
    settled(vec![sharer("db", &["data"], json!({})), sharer("dump", &["data"], json!({}))], 1)
}

/// Returns the agent of all tasks, and their number.
fn only_agent(cluster: &TestCluster) -> (AgentId, usize) {
    let agents: BTreeSet<&AgentId> = cluster.state.tasks.values().map(|task| &task.agent).collect();
    assert_eq!(agents.len(), 1, "{agents:?}");
    (agents.first().copied().unwrap().clone(), cluster.state.tasks.len())
}

fn data(cluster: &TestCluster) -> Arc<VolumeClaim> {
    cluster.state.shared_claim("/shop/data").unwrap().clone()
}

fn step(cluster: &mut TestCluster, step: VolumeStep) -> Outcome {
    let command = VolumeCommand { volume: data(cluster).key(), id: 7, step };
    cluster.apply(vec![Command::Volume(command)]).remove(0)
}

fn other_agent(cluster: &TestCluster) -> AgentId {
    cluster.state.agents.keys().find(|agent| **agent != data(cluster).agent).unwrap().clone()
}

#[test]
fn apps_that_are_connected_through_volumes_run_where_all_of_them_may() {
    for seed in 0..5 {
        let bound =
            json!({"constraints": [["hostname", "IS", "a2"]], "dependencies": ["/shop/a", "/shop/c"]});
        let apps = |middle| {
            vec![
                sharer("a", &["x"], json!({"instances": 2})),
                sharer("b", &["x", "y"], middle),
                sharer("c", &["y"], json!({})),
            ]
        };
        assert_eq!(only_agent(&settled(apps(json!({})), seed)).1, 4);
        let cluster = settled(apps(bound), seed);
        assert_eq!(cluster.state.agents[&only_agent(&cluster).0].info.hostname, "a2");
    }
}

#[test]
fn an_app_changes_freely_and_its_old_task_ends_first() {
    let mut cluster = pair();
    let before = only_agent(&cluster);
    cluster.deploy(vec![sharer(
        "db",
        &["data", "more"],
        json!({"cpus": 2, "container": {"docker": {"image": "newer"}}}),
    )]);
    cluster.assert_settles_within(MINUTE, &app_id("/shop/db"), 1);
    assert_eq!(only_agent(&cluster), before);
    assert_eq!(cluster.counts.iter().map(|round| round[&app_id("/shop/db")].0).max(), Some(1));
}

#[test]
fn a_volume_outlives_its_apps_until_it_is_deleted() {
    let mut cluster = pair();
    let (before, ids) = (data(&cluster), vec![app_id("/shop/db"), app_id("/shop/dump")]);
    assert!(before.has_data);
    assert_eq!(
        step(&mut cluster, VolumeStep::Delete),
        Outcome::Refused(VolumeRefusal::Mounted(ids[0].clone()).into())
    );
    cluster.change(Vec::new(), |change| change.remove = ids);
    cluster.run(MINUTE);
    cluster.deploy(vec![sharer("other", &["data"], json!({}))]);
    cluster.run(MINUTE);
    assert_eq!((data(&cluster), only_agent(&cluster).0), (before.clone(), before.agent.clone()));

    // The old task is still stopping when the next volume of this name is created.
    cluster.change(Vec::new(), |change| change.remove = vec![app_id("/shop/other")]);
    assert_eq!(step(&mut cluster, VolumeStep::Delete), Outcome::Done);
    assert!(cluster.state.released_volumes[&before.agent].contains(&before.key()));
    cluster.hanging.insert(app_id("/shop/db"));
    cluster.deploy(vec![sharer("db", &["data"], json!({}))]);
    cluster.run(MINUTE);
    assert!(data(&cluster).key() != before.key() && !data(&cluster).has_data);
}

#[test]
fn apps_wait_for_a_lost_agent_even_if_they_change() {
    let mut cluster = pair();
    let agent = data(&cluster).agent.clone();
    cluster.lose(&agent);
    cluster.deploy(vec![sharer("db", &["data"], json!({"mem": 64}))]);
    cluster.run(10 * MINUTE);
    assert_eq!(only_agent(&cluster).0, agent);
    assert!(cluster.state.owners_of_data_on(&agent).contains("volume /shop/data"));
    for entry in cluster.state.apps.values() {
        let waits = app_waits(&cluster.state, entry, &Default::default(), cluster.now);
        let said = format!("{}", waits[0].reason_with_advice());
        assert!(said.contains("waits for its data") && said.contains("volumes restore /shop/data"), "{said}");
    }
}

#[test]
fn an_app_starts_when_the_constraint_of_another_one_of_its_volume_is_corrected() {
    let mut cluster = TestCluster::with_docker(3, 1);
    cluster.answers_pre_pulls = true;
    let dump = |host: &str| {
        let fields = json!({"constraints": [["hostname", "IS", host]], "dependencies": ["/shop/db"]});
        sharer("dump", &["data"], fields)
    };
    cluster.deploy(vec![sharer("db", &["data"], json!({})), dump("nowhere")]);
    cluster.run(MINUTE);
    assert!(cluster.state.tasks.is_empty());
    cluster.change(vec![dump("a2")], |change| change.force = true);
    cluster.run(2 * MINUTE);
    let (agent, tasks) = only_agent(&cluster);
    assert_eq!((cluster.state.agents[&agent].info.hostname.as_str(), tasks), ("a2", 2));
}

#[test]
fn a_move_stops_all_apps_of_a_volume_and_starts_them_on_the_target() {
    let mut cluster = pair();
    let to = other_agent(&cluster);
    let begin = VolumeStep::Begin { kind: VolumeTransferKind::Move, to: Some(to.clone()) };
    assert_eq!(step(&mut cluster, begin), Outcome::Done);
    assert_eq!(step(&mut cluster, VolumeStep::Hold), Outcome::Done);
    assert_eq!(step(&mut cluster, VolumeStep::Switch), Outcome::Refused(VolumeRefusal::InUse.into()));
    cluster.run(MINUTE);
    assert!(cluster.state.tasks.is_empty());
    assert_eq!(step(&mut cluster, VolumeStep::Switch), Outcome::Done);
    cluster.run(MINUTE);
    assert_eq!(only_agent(&cluster), (to, 2));
}

#[test]
fn connected_volumes_move_together_or_not_at_all() {
    let apps =
        vec![sharer("db", &["data", "logs"], json!({})), sharer("ship", &["logs", "queue"], json!({}))];
    let mut cluster = settled(apps, 1);
    let from = data(&cluster).agent.clone();
    let to = other_agent(&cluster);
    for (last, expected) in [(VolumeStep::End { failure: None }, &from), (VolumeStep::Switch, &to)] {
        let begin = VolumeStep::Begin { kind: VolumeTransferKind::Move, to: Some(to.clone()) };
        for next in [begin, VolumeStep::Hold, last] {
            assert_eq!(step(&mut cluster, next), Outcome::Done);
            cluster.run(MINUTE);
        }
        assert!(
            cluster
                .state
                .volumes
                .values()
                .all(|claim| claim.agent == *expected && claim.copies.transfer.is_none())
        );
        assert_eq!(only_agent(&cluster), (expected.clone(), 2));
    }
}

#[test]
fn a_volume_that_is_created_first_decides_where_its_apps_run() {
    let mut cluster = TestCluster::with_docker(3, 1);
    cluster.answers_pre_pulls = true;
    let agents: Vec<AgentId> = cluster.state.agents.keys().cloned().collect();
    for on in [&agents[2], &agents[0]] {
        let volume = spec::task::volumes::VolumeKey::first_of_shared("/shop/data");
        let command = VolumeCommand { volume, id: 0, step: VolumeStep::Create { on: on.clone() } };
        assert_eq!(cluster.apply(vec![Command::Volume(command)]), [Outcome::Done]);
    }
    cluster.deploy(vec![sharer("db", &["data"], json!({}))]);
    cluster.run(MINUTE);
    assert_eq!(only_agent(&cluster), (agents[2].clone(), 1));
}
