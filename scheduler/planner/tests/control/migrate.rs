//! Tests of agents that are cordoned, drained and resumed.

use diagnosis::waits::{WaitCause, app_waits, queue_reason};
use serde_json::{Value, json};
use state::agent_condition::ObservedConditions;
use state::feasibility::Reason;
use state::testing::fixture::{app, app_id};

use super::convergence::extremes;
use super::*;
use crate::problems::listed;
use crate::unreachable::without_disk;

const MINUTE: u64 = 60_000;

/// Returns a cluster of three agents in which `/web` has settled, and the first agent.
fn settled(changes: Value) -> (TestCluster, AppId, AgentId) {
    let mut cluster = TestCluster::new(3, 1);
    let web = app("/web", changes);
    let instances = web.instances as usize;
    cluster.deploy(vec![web]);
    cluster.run(MINUTE);
    let (id, agent) = (app_id("/web"), cluster.state.agents.keys().next().expect("an agent").clone());
    cluster.assert_settled(&id, instances);
    (cluster, id, agent)
}

fn set(cluster: &mut TestCluster, agent: &AgentId, change: SchedulingChange) {
    let outcome = cluster.apply(vec![Command::SetScheduling { agent: agent.clone(), change }]);
    assert_eq!(outcome, [Outcome::Done]);
}

const DRAIN: SchedulingChange = SchedulingChange::Drain { timeout_millis: None };

#[test]
fn tasks_of_a_drained_agent_move_within_the_upgrade_strategy() {
    // Instances, minimumHealthCapacity, maximumOverCapacity, fewest healthy and most active tasks on the way.
    for (instances, healthy, over, expected) in [
        (6, 1.0, 1.0, (6, 8)),
        (6, 1.0, 0.0, (6, 7)),
        (6, 0.5, 0.0, (4, 6)),
        (1, 1.0, 1.0, (1, 2)),
        (1, 0.0, 0.0, (0, 1)),
    ] {
        let strategy = json!({"minimumHealthCapacity": healthy, "maximumOverCapacity": over});
        let (mut cluster, id, _) = settled(json!({"instances": instances, "upgradeStrategy": strategy}));
        let agent = cluster.state.tasks_of(&id).next().expect("a task").agent.clone();
        set(&mut cluster, &agent, DRAIN);
        cluster.assert_settles_within(MINUTE, &id, instances);
        assert!(cluster.state.agents[&agent].tasks.is_empty());
        assert_eq!(extremes(&cluster, &id), expected, "{instances} {healthy} {over}");
        assert!(cluster.memory.queue_reports().is_empty());
        // It stays cordoned when it registers again, until someone resumes it.
        cluster.lose(&agent);
        cluster.bring_back(&agent);
        cluster.deploy(vec![app("/later", json!({"instances": 9}))]);
        cluster.run(MINUTE);
        assert!(cluster.state.agents[&agent].tasks.is_empty());
        set(&mut cluster, &agent, SchedulingChange::Resume);
        cluster.deploy(vec![app("/last", json!({"instances": 9}))]);
        cluster.run(MINUTE);
        assert!(!cluster.state.agents[&agent].tasks.is_empty());
    }
}

#[test]
fn tasks_of_drained_agents_are_spread_like_those_of_a_new_app_and_do_not_move_back() {
    let mut cluster = TestCluster::new(4, 1);
    let counts = |cluster: &TestCluster| {
        let mut counts: Vec<usize> = cluster.state.agents.values().map(|agent| agent.tasks.len()).collect();
        counts.sort_unstable();
        counts
    };
    cluster.deploy(vec![app("/web", json!({"instances": 8}))]);
    cluster.run(MINUTE);
    assert_eq!(counts(&cluster), [2, 2, 2, 2]);
    for agent in cluster.state.agents.keys().cloned().collect::<Vec<_>>() {
        set(&mut cluster, &agent, DRAIN);
        cluster.run(MINUTE);
        set(&mut cluster, &agent, SchedulingChange::Resume);
        cluster.run(MINUTE);
        assert_eq!((counts(&cluster), cluster.state.agents[&agent].tasks.len()), (vec![0, 2, 3, 3], 0));
    }
    cluster.change(Vec::new(), |deploy| deploy.restart = vec![app_id("/web")]);
    cluster.run(MINUTE);
    assert_eq!(counts(&cluster), [2, 2, 2, 2]);
}

#[test]
fn a_cordoned_agent_keeps_its_tasks_and_gets_no_others() {
    let (mut cluster, id, agent) = settled(json!({"instances": 6}));
    let before = cluster.ids(&id);
    set(&mut cluster, &agent, SchedulingChange::Cordon);
    cluster.run(MINUTE);
    assert_eq!(cluster.ids(&id), before);
    cluster.deploy(vec![app("/more", json!({"instances": 8}))]);
    cluster.run(MINUTE);
    assert!(cluster.state.tasks_of(&app_id("/more")).all(|task| task.agent != agent));
    // A decision that was made before the agent was cordoned does not hold.
    cluster.deploy(vec![app("/web", json!({"instances": 7}))]);
    let version = cluster.state.app(&id).unwrap().app.version;
    let placement = Placement { app: id, version, agent, host_ports: vec![], devices: vec![] };
    cluster.apply(vec![Command::Place(vec![placement])]);
    let dropped = Some(Reason::AgentMaintenance);
    assert!(
        matches!(cluster.events.last(), Some(Event::PlacementDropped { reason, .. }) if *reason == dropped)
    );
}

#[test]
fn a_task_that_no_other_agent_takes_says_why_and_is_ended_at_the_deadline() {
    let (mut cluster, id, agent) =
        settled(json!({"instances": 1, "constraints": [["hostname", "IS", "a0"]]}));
    let task = cluster.ids(&id)[0].clone();
    set(&mut cluster, &agent, SchedulingChange::Drain { timeout_millis: Some(10 * MINUTE) });
    cluster.run(9 * MINUTE);
    assert_eq!(cluster.ids(&id), [task]);
    let reports = cluster.memory.queue_reports();
    assert!(reports[&id].sample[0].detail.to_string().contains("cordoned"), "{:?}", reports[&id].sample);
    assert_eq!(cluster.state.queue_count(&id), 1, "the replacement waits in the queue");
    let (entry, agents) = (&cluster.state.apps[&id], ObservedConditions::default());
    let told = queue_reason(&cluster.state, entry, &reports, &agents, cluster.now).0.to_string();
    let expected =
        "the task stays on a drained agent: no agent takes its replacement: constraint not met on ";
    assert!(told.starts_with(expected), "{told}");
    cluster.run(2 * MINUTE);
    assert!(cluster.ids(&id).is_empty());
    set(&mut cluster, &agent, SchedulingChange::Resume);
    cluster.assert_settles_within(MINUTE, &id, 1);
}

/// Its users would read that the task stays, for the hour before the outage.
#[test]
fn a_task_that_a_drain_ends_without_a_replacement_says_so_before_and_after() {
    // With the second strategy no replacement is looked for beside the task.
    for capacity in [1, 0] {
        let strategy = json!({"minimumHealthCapacity": capacity, "maximumOverCapacity": capacity});
        let constraints = json!([["hostname", "IS", "a0"]]);
        let (mut cluster, id, agent) =
            settled(json!({"constraints": constraints, "upgradeStrategy": strategy}));
        let first_wait = |cluster: &TestCluster| {
            let reports = cluster.memory.queue_reports();
            app_waits(&cluster.state, &cluster.state.apps[&id], &reports, cluster.now).remove(0)
        };
        let (begin, timeout_millis) = (cluster.now, Some(10 * MINUTE));
        set(&mut cluster, &agent, SchedulingChange::Drain { timeout_millis });
        cluster.run(MINUTE);
        let end = begin.plus_millis(10 * MINUTE);
        let (wait, task) = (first_wait(&cluster), &cluster.state.tasks[&cluster.ids(&id)[0]]);
        let reason =
            format!("the drain of agent a0 stops the task at {end}, without a replacement: no agent ");
        assert!(wait.reason.to_string().starts_with(&reason), "{wait:?}");
        assert_eq!((wait.cause, wait.since, wait.until), (WaitCause::Drain, begin, Some(end)));
        assert!(
            wait.advice
                .as_ref()
                .expect("advice")
                .to_string()
                .starts_with("`clusterctl agents resume a0` keeps the task")
        );
        assert!(
            task_text(&cluster.state, task).expect("a reason").ends_with(&format!("or is stopped at {end}"))
        );
        let problem = format!("1/1 ready: {reason}");
        let listed = listed(&cluster);
        assert!(listed.iter().any(|(name, told)| name == "/web" && told.starts_with(&problem)), "{listed:?}");

        cluster.run(9 * MINUTE + 10_000);
        assert!(cluster.ids(&id).is_empty());
        let wait = first_wait(&cluster);
        assert!(
            wait.reason.to_string().starts_with("agent a0 could take the task, but is drained; "),
            "{wait:?}"
        );
        let advice = wait.advice.as_ref().expect("advice").to_string();
        assert!(advice.starts_with("`clusterctl agents resume a0` lets a0 take the task"), "{advice}");
    }
}

#[test]
fn an_app_that_waits_for_the_only_agent_says_once_that_it_is_cordoned() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    let agent = cluster.state.agents.keys().next().expect("an agent").clone();
    set(&mut cluster, &agent, SchedulingChange::Cordon);
    cluster.deploy(vec![app("/web", json!({}))]);
    cluster.run(MINUTE);
    let reports = cluster.memory.queue_reports();
    let wait = app_waits(&cluster.state, &cluster.state.apps[&id], &reports, cluster.now).remove(0);
    assert_eq!(wait.reason.to_string(), "agent a0 could take the task, but is cordoned");
}

/// Returns an app whose `upgradeStrategy` lets old tasks end before the next ones start.
fn ending_first(id: &str, has_image: bool, changes: Value) -> App {
    let docker = json!({"image": "web", "forcePullImage": false, "privileged": false});
    let container = json!({"type": "DOCKER", "docker": docker, "volumes": []});
    let mut document = json!({
        "container": if has_image { container } else { json!(null) },
        "upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0},
    });
    for (field, value) in changes.as_object().expect("an object") {
        document[field] = value.clone();
    }
    app(id, document)
}

#[test]
fn as_many_tasks_leave_a_drained_agent_as_others_have_room_for() {
    // Two tasks, of one app or of two.
    for (instances, has_image) in [(vec![2], false), (vec![1, 1], false), (vec![2], true), (vec![1, 1], true)]
    {
        let mut cluster = TestCluster::with_docker(2, 1);
        cluster.answers_pre_pulls = true;
        let agents: Vec<AgentId> = cluster.state.agents.keys().cloned().collect();
        let ids: Vec<AppId> = ["/x", "/y"].into_iter().take(instances.len()).map(app_id).collect();
        let apps = ids.iter().zip(&instances).map(|(id, instances)| {
            ending_first(id.as_str(), has_image, json!({"cpus": 1.5, "instances": instances}))
        });
        let serving = |cluster: &TestCluster| -> Vec<usize> {
            let is_ours =
                |task: &&Arc<Task>| task.is_serving() && task.id.app().is_some_and(|id| ids.contains(id));
            agents.iter().map(|agent| cluster.state.tasks_on(agent).filter(is_ours).count()).collect()
        };
        set(&mut cluster, &agents[1], SchedulingChange::Cordon);
        cluster.deploy(apps.collect());
        cluster.run(MINUTE);
        set(&mut cluster, &agents[1], SchedulingChange::Resume);
        set(&mut cluster, &agents[0], SchedulingChange::Cordon);
        // These leave no room on the other agent. Without the first one there is room for one task.
        for id in ["/first", "/second"] {
            cluster.deploy(vec![app(id, json!({"cpus": 1.5}))]);
            cluster.run(MINUTE);
        }
        set(&mut cluster, &agents[0], DRAIN);
        cluster.run(5 * MINUTE);
        assert_eq!(serving(&cluster), [2, 0], "{instances:?} {has_image}");
        // The room stays that of the next task while the old one takes long to end.
        cluster.ignoring_kills.extend(ids.iter().cloned());
        cluster.change(Vec::new(), |deploy| deploy.remove = vec![app_id("/first")]);
        cluster.run(5 * MINUTE);
        assert_eq!(serving(&cluster), [1, 0], "{instances:?} {has_image}");
        cluster.ignoring_kills.clear();
        cluster.run(5 * MINUTE);
        assert_eq!(serving(&cluster), [1, 1], "{instances:?} {has_image}");
        let reports = cluster.memory.queue_reports();
        let waits = ids
            .iter()
            .filter_map(|id| reports.get(id)?.pre_pull.as_ref()?.obstacle.as_ref().map(ToString::to_string));
        let waits: Vec<String> = waits.collect();
        assert!(waits.len() == 1 && waits[0].contains("not enough cpus"), "{waits:?}");
        cluster.change(Vec::new(), |deploy| deploy.remove = vec![app_id("/second")]);
        cluster.run(5 * MINUTE);
        assert_eq!(serving(&cluster), [0, 2], "{instances:?} {has_image}");
    }
}

/// The next task of the drained agent would find none.
#[test]
fn a_task_stays_on_a_drained_agent_if_an_app_that_waits_gets_the_free_room() {
    let (mut cluster, id, agents) = with_large_task();
    cluster.deploy(vec![app("/other", json!({"cpus": 3}))]);
    cluster.run(MINUTE);
    let before = cluster.ids(&id);
    set(&mut cluster, &agents[0], DRAIN);
    cluster.deploy(vec![app("/waiting", json!({"cpus": 3}))]);
    cluster.run(MINUTE);
    cluster.change(Vec::new(), |deploy| deploy.remove = vec![app_id("/other")]);
    cluster.run(5 * MINUTE);
    assert_eq!((cluster.count(&app_id("/waiting")), cluster.ids(&id)), ((1, 1), before));
}

/// Returns a cluster of two agents and an app that ends its old task first. The app has most of the first agent.
fn with_large_task() -> (TestCluster, AppId, Vec<AgentId>) {
    let mut cluster = TestCluster::new(2, 1);
    let agents: Vec<AgentId> = cluster.state.agents.keys().cloned().collect();
    set(&mut cluster, &agents[1], SchedulingChange::Cordon);
    cluster.deploy(vec![ending_first("/web", false, json!({"cpus": 3}))]);
    cluster.run(MINUTE);
    set(&mut cluster, &agents[1], SchedulingChange::Resume);
    (cluster, app_id("/web"), agents)
}

/// Its next task would wait for the room that the other app gets back.
#[test]
fn a_task_stays_on_a_drained_agent_if_the_free_room_is_that_of_an_app_that_is_restarted() {
    let ((mut cluster, id, agents), shop) = (with_large_task(), app_id("/shop"));
    cluster.deploy(vec![app("/shop", json!({"cpus": 3}))]);
    cluster.run(MINUTE);
    let before = cluster.ids(&id);
    set(&mut cluster, &agents[0], DRAIN);
    cluster.run(MINUTE);
    cluster.failing.insert(shop.clone());
    cluster.run(500);
    assert_eq!(cluster.count(&shop), (0, 0), "during the launch delay");
    cluster.failing.clear();
    cluster.run(5 * MINUTE);
    assert_eq!((cluster.count(&shop), cluster.ids(&id)), ((1, 1), before));
}

#[test]
fn no_other_app_gets_the_room_of_the_next_task_while_a_drained_one_takes_long_to_end() {
    let ((mut cluster, id, agents), other) = (with_large_task(), app_id("/other"));
    cluster.ignoring_kills.insert(id.clone());
    set(&mut cluster, &agents[0], DRAIN);
    cluster.run(10_000);
    cluster.deploy(vec![app("/other", json!({"cpus": 3}))]);
    cluster.run(10_000);
    assert_eq!(cluster.count(&other), (0, 0));
    cluster.ignoring_kills.clear();
    cluster.run(MINUTE);
    assert_eq!((cluster.count(&id), cluster.count(&other)), ((1, 1), (0, 0)));
    assert_eq!(cluster.state.tasks_on(&agents[0]).count(), 0);
}

/// People drain a broken machine first, and go on with the others.
#[test]
fn a_task_that_cannot_end_for_its_disk_keeps_no_other_one_on_a_drained_agent() {
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    cluster.deploy(vec![ending_first("/web", false, json!({"instances": 2}))]);
    cluster.run(MINUTE);
    let agents: Vec<AgentId> = cluster.state.tasks_of(&id).map(|task| task.agent.clone()).collect();
    cluster.away.insert(agents[0].clone());
    cluster.memory.set_conditions(&without_disk(&agents[0]));
    for agent in &agents {
        set(&mut cluster, agent, DRAIN);
        cluster.run(MINUTE);
    }
    let left: Vec<usize> = agents.iter().map(|agent| cluster.state.tasks_on(agent).count()).collect();
    assert_eq!(
        (left, cluster.count(&id)),
        (vec![1, 0], (2, 2)),
        "it goes on, since no other can start beside it"
    );
}

/// It would go on serving until the disk answers.
#[test]
fn a_surplus_task_on_a_drained_agent_ends_although_the_disk_does_not_answer() {
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    let web = |instances: u32| ending_first("/web", false, json!({ "instances": instances }));
    cluster.deploy(vec![web(2)]);
    cluster.run(MINUTE);
    let agent = cluster.state.tasks_of(&id).next().expect("a task").agent.clone();
    cluster.away.insert(agent.clone());
    cluster.memory.set_conditions(&without_disk(&agent));
    set(&mut cluster, &agent, DRAIN);
    cluster.run(MINUTE);
    cluster.deploy(vec![web(1)]);
    cluster.run(MINUTE);
    let goals: Vec<Goal> = cluster.state.tasks_on(&agent).map(|task| task.goal).collect();
    assert_eq!(goals, [Goal::Decommissioned]);
}

/// It would leave DNS although it serves, and could start nowhere.
#[test]
fn a_task_that_cannot_end_for_its_disk_goes_on_after_the_deadline_of_a_drain() {
    let (mut cluster, id, agent) = settled(json!({"constraints": [["hostname", "IS", "a0"]]}));
    cluster.memory.set_conditions(&without_disk(&agent));
    set(&mut cluster, &agent, SchedulingChange::Drain { timeout_millis: Some(5_000) });
    cluster.assert_settles_within(MINUTE, &id, 1);
    cluster.memory.set_conditions(&Arc::default());
    cluster.run(5_000);
    assert!(cluster.ids(&id).is_empty());
}

#[test]
fn an_app_is_scaled_down_while_its_tasks_stay_on_a_drained_agent_until_the_deadline() {
    let web = |instances: u32| {
        let constraints = json!([["hostname", "IS", "a0"]]);
        ending_first("/web", false, json!({"instances": instances, "constraints": constraints}))
    };
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    cluster.deploy(vec![web(2)]);
    cluster.run(MINUTE);
    let before = cluster.ids(&id);
    let agent = cluster.state.tasks[&before[0]].agent.clone();
    set(&mut cluster, &agent, SchedulingChange::Drain { timeout_millis: Some(10 * MINUTE) });
    cluster.run(4 * MINUTE);
    assert_eq!(cluster.ids(&id), before);
    cluster.deploy(vec![web(1)]);
    cluster.assert_settles_within(4 * MINUTE, &id, 1);
    assert!(before.contains(&cluster.ids(&id)[0]));
    cluster.run(4 * MINUTE);
    assert!(cluster.ids(&id).is_empty());
}

#[test]
fn a_kill_delay_ends_at_the_deadline() {
    let (mut cluster, id, _) = settled(json!({"instances": 1, "taskKillDelaySeconds": 3600}));
    let agent = cluster.state.tasks_of(&id).next().expect("a task").agent.clone();
    set(&mut cluster, &agent, SchedulingChange::Drain { timeout_millis: Some(10 * MINUTE) });
    cluster.run(9 * MINUTE);
    assert!(cluster.state.tasks_on(&agent).all(|task| task.kill_delayed));
    assert_eq!(cluster.state.agents[&agent].tasks.len(), 1);
    cluster.run(2 * MINUTE);
    assert!(cluster.state.agents[&agent].tasks.is_empty());
    cluster.assert_settled(&id, 1);
}

#[test]
fn a_deployment_moves_the_tasks_too_and_ends() {
    let (mut cluster, id, agent) = settled(json!({"instances": 6}));
    set(&mut cluster, &agent, DRAIN);
    cluster.deploy(vec![app("/web", json!({"instances": 6, "cmd": "another"}))]);
    cluster.assert_settles_within(MINUTE, &id, 6);
    assert!(cluster.state.agents[&agent].tasks.is_empty());
    set(&mut cluster, &agent, SchedulingChange::Resume);
    cluster.deploy(vec![app("/web", json!({"instances": 12, "cmd": "another"}))]);
    cluster.run(MINUTE);
    assert!(!cluster.state.agents[&agent].tasks.is_empty());
    set(&mut cluster, &agent, DRAIN);
    cluster.deploy(vec![app("/web", json!({"instances": 9, "cmd": "another"}))]);
    cluster.assert_settles_within(MINUTE, &id, 9);
    assert!(cluster.state.agents[&agent].tasks.is_empty());
}

#[test]
fn a_drain_that_is_taken_back_leaves_the_wanted_number_of_tasks() {
    let (mut cluster, id, agent) = settled(json!({"instances": 6}));
    set(&mut cluster, &agent, DRAIN);
    cluster.rounds(2);
    set(&mut cluster, &agent, SchedulingChange::Resume);
    cluster.assert_settles_within(MINUTE, &id, 6);
}

/// A deployment may wait for another app, or for a person, for days.
#[test]
fn tasks_move_while_a_deployment_cannot_go_on() {
    let web = |command: &str, instances: u32| app("/web", json!({"cmd": command, "instances": instances}));
    let is_empty = |cluster: &TestCluster, agent: &AgentId| {
        cluster.state.tasks_on(agent).all(|task| task.id.app() != Some(&app_id("/web")))
    };
    // Another app of the same step never starts.
    let (mut cluster, id, agent) = settled(json!({"instances": 6}));
    cluster.hanging.insert(app_id("/hanging"));
    cluster.deploy(vec![web("sleep 1", 7), app("/hanging", json!({}))]);
    cluster.run(1_000);
    set(&mut cluster, &agent, DRAIN);
    cluster.run(MINUTE);
    assert!(is_empty(&cluster, &agent) && cluster.count(&id) == (7, 7) && extremes(&cluster, &id).0 == 7);

    // A release has failed, or another app has to start first.
    for is_release in [true, false] {
        let (mut cluster, id, agent) = settled(json!({"instances": 6}));
        if is_release {
            cluster.failing_commands.insert("exit 1".to_owned());
            cluster.deploy(vec![web("exit 1", 6)]);
        } else {
            cluster.hanging.insert(app_id("/first"));
            let next = app("/web", json!({"instances": 6, "cmd": "sleep 2", "dependencies": ["/first"]}));
            cluster.deploy(vec![app("/first", json!({})), next]);
        }
        cluster.run(MINUTE);
        set(&mut cluster, &agent, DRAIN);
        cluster.run(MINUTE);
        assert!(is_empty(&cluster, &agent), "{is_release}");
        assert_eq!((cluster.count(&id), extremes(&cluster, &id).0), ((6, 6), 6), "{is_release}");
        assert!(cluster.state.tasks_of(&id).all(|task| task.app.cmd.as_deref() == Some("sleep 1")));
    }
}

/// A person may promote them only after days.
#[test]
fn tasks_move_while_canaries_wait_for_their_promotion() {
    let (mut cluster, id, agent) = settled(json!({"instances": 6}));
    let strategy = json!({"minimumHealthCapacity": 1.0, "maximumOverCapacity": 1.0, "canary": 2});
    cluster.deploy(vec![app("/web", json!({"instances": 6, "cmd": "sleep 2", "upgradeStrategy": strategy}))]);
    cluster.run(MINUTE);
    let old = |cluster: &TestCluster| {
        let tasks = cluster.state.tasks_of(&id);
        tasks.filter(|task| task.app.cmd.as_deref() == Some("sleep 1")).count()
    };
    assert_eq!((cluster.count(&id), old(&cluster)), ((8, 8), 6));
    assert!(!cluster.state.agents[&agent].tasks.is_empty());
    set(&mut cluster, &agent, DRAIN);
    cluster.run(MINUTE);
    assert!(cluster.state.agents[&agent].tasks.is_empty());
    assert_eq!((cluster.count(&id), old(&cluster)), ((8, 8), 6));
    assert!(extremes(&cluster, &id).0 >= 6);
    assert_eq!(cluster.apply(vec![Command::PromoteCanaries { app: id.clone() }]), [Outcome::Done]);
    cluster.assert_settles_within(MINUTE, &id, 6);
}

/// A new task may still fail, so no other one ends in its favour, whether a deployment moves the tasks or the loop alone.
#[test]
fn watched_tasks_that_have_to_move_end_before_others() {
    let web = |command: &str, instances: u32| {
        app("/web", json!({"cmd": command, "instances": instances, "killSelection": "OLDEST_FIRST"}))
    };
    for is_cancelled in [false, true] {
        let (mut cluster, id, _) = settled(json!({"killSelection": "OLDEST_FIRST"}));
        let wanted = |cluster: &TestCluster| {
            let tasks = cluster.state.tasks_of(&id).filter(|task| task.goal == Goal::Running);
            let mut commands: Vec<_> = tasks.filter_map(|task| task.app.cmd.clone()).collect();
            commands.sort();
            commands
        };
        cluster.deploy(vec![web("sleep 2", 2)]);
        cluster.run(1_000);
        assert_eq!(wanted(&cluster), ["sleep 1", "sleep 2", "sleep 2"]);
        cluster.change(vec![web("sleep 3", 2)], |deploy| deploy.force = true);
        cluster.run(1_000);
        assert_eq!(wanted(&cluster), ["sleep 1", "sleep 2", "sleep 3"]);
        if is_cancelled {
            let id = cluster.state.deployments.keys().next().copied().expect("a deployment");
            cluster.apply(vec![Command::CancelDeployment { id }]);
        }
        for agent in cluster.state.agents.keys().cloned().collect::<Vec<_>>() {
            set(&mut cluster, &agent, DRAIN);
        }
        cluster.rounds(1);
        assert_eq!(wanted(&cluster), ["sleep 1", "sleep 2"], "{is_cancelled}");
    }
}

/// The new definition may allow fewer tasks than the stable one, and want fewer.
#[test]
fn tasks_of_a_paused_app_move_by_the_strategy_of_its_stable_definition() {
    let strategy = |healthy, over| json!({"minimumHealthCapacity": healthy, "maximumOverCapacity": over});
    // Instances of the new definition and its strategy; tasks at the end, which are the fewest healthy ones on the way.
    for (instances, new, expected) in [(6, strategy(0.5, 0.0), 6), (4, strategy(1.0, 1.0), 4)] {
        let (mut cluster, id, agent) =
            settled(json!({"instances": 6, "upgradeStrategy": strategy(1.0, 1.0)}));
        cluster.hanging.insert(app_id("/first"));
        let changes = json!({"instances": instances, "upgradeStrategy": new, "cmd": "sleep 2",
            "dependencies": ["/first"]});
        cluster.deploy(vec![app("/first", json!({})), app("/web", changes)]);
        cluster.run(MINUTE);
        set(&mut cluster, &agent, DRAIN);
        cluster.run(MINUTE);
        assert!(cluster.state.tasks_on(&agent).all(|task| task.id.app() != Some(&id)), "{instances}");
        assert_eq!((cluster.count(&id).0, extremes(&cluster, &id).0), (expected, expected));
    }
}
