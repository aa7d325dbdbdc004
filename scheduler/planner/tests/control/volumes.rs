//! Tests of apps with persistent volumes: the tasks of an instance return to its data, or wait for it.

use diagnosis::waits::app_waits;
use serde_json::{Value, json};
use state::feasibility::Reason;
use state::testing::fixture::{app, app_id};

use super::*;

const MINUTE: u64 = 60_000;

pub(super) fn resident(changes: Value) -> App {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let mut fields = json!({
        "container": {"type": "MESOS", "volumes": [volume]}, "unreachableStrategy": "disabled",
        "residency": {"relaunchEscalationTimeoutSeconds": 3600, "taskLostBehavior": "WAIT_FOREVER"},
        "upgradeStrategy": {"maximumOverCapacity": 0, "minimumHealthCapacity": 0.5},
    });
    fields.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    app("/db", fields)
}

/// Returns a cluster of three agents in which the app has settled.
fn settled(changes: Value) -> (TestCluster, AppId) {
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/db"));
    let app = resident(changes);
    let instances = app.instances as usize;
    cluster.deploy(vec![app]);
    cluster.assert_settles_within(MINUTE, &id, instances);
    (cluster, id)
}

/// Returns the agent of each instance.
fn places(cluster: &TestCluster, app: &AppId) -> BTreeMap<Uuid, AgentId> {
    cluster.state.tasks_of(app).map(|task| (task.id.instance.uuid, task.agent.clone())).collect()
}

fn kill(cluster: &mut TestCluster, app: &AppId, wipe: bool) {
    let kill = Command::KillTasks { tasks: cluster.ids(app), wipe, reason: KillReason::Requested };
    assert_eq!(cluster.apply(vec![kill]), [Outcome::Done]);
}

#[test]
fn an_upgrade_keeps_each_instance_where_its_data_is() {
    for (instances, healthy) in [(1, 1.0), (1, 0.5), (3, 1.0), (3, 0.5), (3, 0.0)] {
        let strategy = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": healthy});
        let (mut cluster, id) = settled(json!({"instances": instances, "upgradeStrategy": strategy}));
        let before = places(&cluster, &id);
        let changes = json!({"instances": instances, "upgradeStrategy": strategy, "cmd": "another"});
        cluster.deploy(vec![resident(changes)]);
        cluster.assert_settles_within(10 * MINUTE, &id, instances);
        assert_eq!(places(&cluster, &id), before, "{instances} {healthy}");
        let most = cluster.counts.iter().filter_map(|round| round.get(&id)).map(|counts| counts.0).max();
        assert!(most <= Some(instances), "no task starts beside the one that has the volume");
    }
}

#[test]
fn an_instance_is_resized_where_its_data_is() {
    let (mut cluster, id) = settled(json!({}));
    let before = places(&cluster, &id);
    let agent = before.values().next().unwrap();
    // The agent has 4 CPUs, 1,000 MiB of memory and 10,000 MiB of disk.
    for (cpus, mem, disk, size) in [(4.0, 1_000, 9_000, 1_000), (0.5, 64, 20, 10)] {
        let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": size}});
        let container = json!({"type": "MESOS", "volumes": [volume]});
        let resized = resident(json!({"cpus": cpus, "mem": mem, "disk": disk, "container": container}));
        let wanted = resized.resources_with_volumes();
        cluster.deploy(vec![resized]);
        assert!(wanted.fits(&cluster.state.agents[agent].reserved), "no other app can take it meanwhile");
        cluster.assert_settles_within(MINUTE, &id, 1);
        assert_eq!((&places(&cluster, &id), cluster.state.agents[agent].reserved), (&before, wanted));
    }
}

#[test]
fn a_resize_that_the_agent_cannot_hold_is_rejected_and_stops_no_task() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(vec![resident(json!({"instances": 2, "mem": 100})), app("/web", json!({"mem": 500}))]);
    cluster.run(MINUTE);
    let before = cluster.state.clone();
    let outcome = cluster.deploy(vec![resident(json!({"instances": 2, "mem": 300}))]);
    let Outcome::Refused(RefusalReason::Invalid(found)) = outcome else { panic!("{outcome:?}") };
    let expected =
        "/db needs another 400 MiB of memory on agent a0, which holds its volumes and has 300 free";
    assert!(found.list.len() == 1 && found.list[0].message.starts_with(expected), "{found:?}");
    cluster.run(MINUTE);
    assert!(cluster.state.tasks == before.tasks && cluster.state.volumes == before.volumes);
}

#[test]
fn a_resize_that_fails_is_reverted_with_its_reservation() {
    for mem in [16, 900] {
        let (mut cluster, id) = settled(json!({}));
        let (before, reserved) = (places(&cluster, &id), resident(json!({})).resources_with_volumes());
        cluster.failing_commands.insert("bad".to_owned());
        let strategy = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": 0, "autoRevert": true});
        cluster.deploy(vec![resident(json!({"cmd": "bad", "mem": mem, "upgradeStrategy": strategy}))]);
        cluster.assert_settles_within(10 * MINUTE, &id, 1);
        assert_eq!(places(&cluster, &id), before);
        assert_eq!(cluster.state.volume_claims(&id).next().unwrap().reserved, reserved);
    }
}

#[test]
fn capacity_that_a_suspended_app_gives_up_goes_to_tasks_that_wait() {
    let (mut cluster, web) = (TestCluster::new(1, 1), app_id("/web"));
    for instances in [1, 0] {
        cluster.deploy(vec![resident(json!({"instances": instances, "mem": 900}))]);
        cluster.run(MINUTE);
    }
    cluster.deploy(vec![app("/web", json!({"mem": 500}))]);
    cluster.run(MINUTE);
    assert_eq!(cluster.ids(&web), []);
    cluster.deploy(vec![resident(json!({"instances": 0, "mem": 100}))]);
    cluster.assert_settles_within(MINUTE, &web, 1);
}

#[test]
fn the_data_of_an_indexed_app_belongs_to_the_numbers_of_its_instances() {
    let numbered = |instances: u32| json!({"instances": instances, "indexed": true});
    let (mut cluster, id) = settled(numbered(3));
    let places = |cluster: &TestCluster| -> BTreeMap<u32, AgentId> {
        let tasks = cluster.state.tasks_of(&id);
        tasks.map(|task| (task.identity.as_ref().unwrap().index, task.agent.clone())).collect()
    };
    let before = places(&cluster);
    assert_eq!(before.keys().copied().collect::<Vec<_>>(), [0, 1, 2]);
    kill(&mut cluster, &id, false);
    cluster.run(10 * MINUTE);
    assert_eq!(places(&cluster), before);
    for instances in [1, 2, 3] {
        cluster.deploy(vec![resident(numbered(instances))]);
        cluster.run(10 * MINUTE);
        let expected = before.clone().into_iter().take(instances as usize);
        assert_eq!(places(&cluster), expected.collect::<BTreeMap<_, _>>());
    }
}

#[test]
fn the_data_of_higher_numbers_is_not_used_for_a_lower_one() {
    let numbered = |instances: u32| json!({"instances": instances, "indexed": true});
    let (mut cluster, id) = settled(numbered(3));
    let data = |cluster: &TestCluster| -> BTreeMap<u32, Uuid> {
        let tasks = cluster.state.tasks_of(&id);
        tasks.map(|task| (task.identity.as_ref().unwrap().index, task.id.instance.uuid)).collect()
    };
    let before = data(&cluster);
    let second = cluster.ids(&id).into_iter().find(|task| task.instance.uuid == before[&1]);
    let tasks = second.into_iter().collect();
    cluster.apply(vec![Command::KillTasks { tasks, wipe: true, reason: KillReason::Requested }]);
    cluster.deploy(vec![resident(numbered(2))]);
    cluster.assert_settles_within(10 * MINUTE, &id, 2);
    let two = data(&cluster);
    assert_eq!((two.keys().copied().collect::<Vec<_>>(), two[&0]), (vec![0, 1], before[&0]));
    assert!(!before.values().any(|uuid| *uuid == two[&1]), "it begins with empty volumes");
    cluster.deploy(vec![resident(numbered(3))]);
    cluster.run(10 * MINUTE);
    assert_eq!(data(&cluster)[&2], before[&2]);
}

#[test]
fn a_held_instance_gets_no_task_and_returns_to_its_cordoned_agent_or_goes_to_the_target() {
    use state::{VolumeCommand, VolumeStep, VolumeTransferKind};
    let (back, drain) = (VolumeStep::End { failure: None }, SchedulingChange::Drain { timeout_millis: None });
    let cordon = SchedulingChange::Cordon;
    for (change, end) in [(cordon, back.clone()), (cordon, VolumeStep::Switch), (drain, back)] {
        let (mut cluster, id) = settled(json!({"instances": 1}));
        for agent in cluster.state.agents.clone().values() {
            let info = spec::wire::AgentInfo { version: "0.4.0".into(), ..(*agent.info).clone() };
            cluster.apply(vec![Command::RegisterAgent { id: Some(agent.id.clone()), info }]);
        }
        let claim = cluster.state.volume_claims(&id).next().unwrap().clone();
        let target = cluster.state.target_for_claim(&claim, |_| true).unwrap().id.clone();
        let step = |step| Command::Volume(VolumeCommand { volume: claim.key(), id: 7, step });
        let outcomes = cluster.apply(vec![
            Command::SetScheduling { agent: claim.agent.clone(), change },
            step(VolumeStep::Begin { kind: VolumeTransferKind::Move, to: Some(target.clone()) }),
            step(VolumeStep::Hold),
        ]);
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{outcomes:?}");
        cluster.run(MINUTE);
        assert!(cluster.ids(&id).is_empty());
        let reports = cluster.memory.queue_reports();
        let waits = app_waits(&cluster.state, &cluster.state.apps[&id], &reports, cluster.now);
        assert!(waits[0].reason.to_string().contains("for the move of its volumes"), "{waits:?}");

        let expected = if end == VolumeStep::Switch { target } else { claim.agent.clone() };
        assert_eq!(cluster.apply(vec![step(end)]), [Outcome::Done]);
        cluster.assert_settles_within(MINUTE, &id, 1);
        assert_eq!(places(&cluster, &id), BTreeMap::from([(claim.task.instance.uuid, expected)]));
        assert_eq!(cluster.state.tasks_of(&id).next().unwrap().is_migrating, change == drain);
    }
}

#[test]
fn an_instance_waits_for_the_agent_that_has_its_data() {
    let (mut cluster, id) = settled(json!({"instances": 1}));
    let before = places(&cluster, &id);
    let agent = before.values().next().unwrap().clone();
    cluster.apply(vec![Command::SetScheduling { agent: agent.clone(), change: SchedulingChange::Cordon }]);
    kill(&mut cluster, &id, false);
    cluster.run(10 * MINUTE);
    assert!(cluster.ids(&id).is_empty());
    let (reports, host) = (cluster.memory.queue_reports(), &cluster.state.agents[&agent].info.hostname);
    let others = reports[&id].sample.iter().filter(|unfit| unfit.agent != agent);
    let says_why = others.map(|unfit| {
        unfit.reasons[0] == Reason::NoCorrespondingReservationFound
            && unfit.detail.to_string().contains(host.as_str())
    });
    assert_eq!(says_why.collect::<Vec<_>>(), [true; 2], "{:?}", reports[&id].sample);
    let waits = app_waits(&cluster.state, &cluster.state.apps[&id], &reports, cluster.now);
    assert!(
        waits[0].advice.as_ref().is_some_and(|advice| advice.to_string().contains("--wipe")),
        "{waits:?}"
    );
    // More instances start on the others meanwhile.
    cluster.deploy(vec![resident(json!({"instances": 3}))]);
    cluster.run(MINUTE);
    assert_eq!(cluster.ids(&id).len(), 2);
    cluster.apply(vec![Command::SetScheduling { agent, change: SchedulingChange::Resume }]);
    cluster.assert_settles_within(MINUTE, &id, 3);
    assert!(before.iter().all(|(instance, agent)| places(&cluster, &id).get(instance) == Some(agent)));
}

/// Its task has ended, so only the data is left.
#[test]
fn an_instance_starts_elsewhere_when_the_data_that_it_waits_for_is_deleted() {
    let (mut cluster, id) = settled(json!({"instances": 1}));
    let task = cluster.ids(&id).remove(0);
    let agent = cluster.state.tasks[&task].agent.clone();
    cluster.apply(vec![Command::SetScheduling { agent: agent.clone(), change: SchedulingChange::Cordon }]);
    kill(&mut cluster, &id, false);
    cluster.run(MINUTE);
    assert!(cluster.ids(&id).is_empty());
    let wipe = Command::KillTasks { tasks: vec![task], wipe: true, reason: KillReason::Requested };
    assert_eq!(cluster.apply(vec![wipe]), [Outcome::Done]);
    cluster.assert_settles_within(MINUTE, &id, 1);
    assert!(places(&cluster, &id).values().all(|other| *other != agent));
}

#[test]
fn the_data_of_a_lost_agent_is_deleted_only_on_request() {
    let (mut cluster, id) = settled(json!({"instances": 1}));
    let agent = places(&cluster, &id).values().next().unwrap().clone();
    cluster.lose(&agent);
    cluster.run(60 * MINUTE);
    assert!(cluster.state.tasks_of(&id).all(|task| task.condition == Condition::Unreachable));
    kill(&mut cluster, &id, true);
    cluster.assert_settles_within(MINUTE, &id, 1);
    assert!(places(&cluster, &id).values().all(|other| *other != agent));
    assert_eq!(cluster.apply(vec![Command::ForgetAgent { id: agent }]), [Outcome::Done]);
    assert!(cluster.state.released_volumes.is_empty());
}
