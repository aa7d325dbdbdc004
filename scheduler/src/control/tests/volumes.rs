//! Tests of apps with persistent volumes: the tasks of an instance return to its data, or wait for it.

use serde_json::{Value, json};
use spec::ids::GroupId;
use spec::policy::GroupLimits;

use super::*;
use crate::feasibility::Reason;
use crate::placement::fixture::{app, app_id};
use crate::waits::app_waits;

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
    cluster.run(MINUTE);
    cluster.assert_settled(&id, instances);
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
        cluster.run(10 * MINUTE);
        cluster.assert_settled(&id, instances);
        assert_eq!(places(&cluster, &id), before, "{instances} {healthy}");
        let most = cluster.counts.iter().filter_map(|round| round.get(&id)).map(|counts| counts.0).max();
        assert!(most <= Some(instances), "no task starts beside the one that has the volume");
    }
}

#[test]
fn an_instance_reserves_another_disk_size_where_its_data_is_or_waits_for_it() {
    let (mut cluster, id) = settled(json!({}));
    let before = places(&cluster, &id);
    let agent = before.values().next().unwrap();
    let limits = GroupLimits { disk: Some(1e6), ..GroupLimits::default() };
    let policy = Some(GroupPolicy { limits, ..GroupPolicy::default() });
    cluster.apply(vec![Command::Access(AccessCommand::SetPolicy { group: GroupId::root(), policy })]);
    // The agent has 10,000 MiB, and the volume takes 10.
    for (disk, tasks, reserved) in [(9_990, 1, 10_000), (9_991, 0, 10_000), (20, 1, 30)] {
        cluster.change(vec![resident(json!({"disk": disk}))], |deploy| deploy.force = true);
        cluster.run(MINUTE);
        let found = (cluster.ids(&id).len(), cluster.state.agents[agent].reserved.disk_mib);
        assert_eq!(found, (tasks, reserved), "{disk}");
    }
    assert_eq!(places(&cluster, &id), before);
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
    cluster.run(10 * MINUTE);
    cluster.assert_settled(&id, 2);
    let two = data(&cluster);
    assert_eq!((two.keys().copied().collect::<Vec<_>>(), two[&0]), (vec![0, 1], before[&0]));
    assert!(!before.values().any(|uuid| *uuid == two[&1]), "it begins with empty volumes");
    cluster.deploy(vec![resident(numbered(3))]);
    cluster.run(10 * MINUTE);
    assert_eq!(data(&cluster)[&2], before[&2]);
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
        unfit.reasons[0] == Reason::NoCorrespondingReservationFound && unfit.detail.contains(host.as_str())
    });
    assert_eq!(says_why.collect::<Vec<_>>(), [true; 2], "{:?}", reports[&id].sample);
    let waits = app_waits(&cluster.state, &cluster.state.apps[&id], &reports, cluster.now);
    assert!(waits[0].advice.as_deref().is_some_and(|advice| advice.contains("--wipe")), "{waits:?}");
    // More instances start on the others meanwhile.
    cluster.deploy(vec![resident(json!({"instances": 3}))]);
    cluster.run(MINUTE);
    assert_eq!(cluster.ids(&id).len(), 2);
    cluster.apply(vec![Command::SetScheduling { agent, change: SchedulingChange::Resume }]);
    cluster.run(MINUTE);
    cluster.assert_settled(&id, 3);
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
    cluster.run(MINUTE);
    cluster.assert_settled(&id, 1);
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
    cluster.run(MINUTE);
    cluster.assert_settled(&id, 1);
    assert!(places(&cluster, &id).values().all(|other| *other != agent));
    assert_eq!(cluster.apply(vec![Command::ForgetAgent { id: agent }]), [Outcome::Done]);
    assert!(cluster.state.released_volumes.is_empty());
}
