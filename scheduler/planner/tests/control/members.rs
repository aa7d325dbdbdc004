//! Updates, drains, evictions and lost machines of an app with `members`.

use diagnosis::changes::abandoned_volumes::Abandonment;
use diagnosis::changes::machine_removal::{RemovalTerms, next_step, plan};
use diagnosis::forecast::fates_after_loss;
use gantry_planner::placement::AgentIndex;
use serde_json::json;
use state::agent_condition::{NO_CONDITIONS, ObservedConditions};
use state::testing::cluster::{id, info_with_disk, members, primary_report};
use state::testing::fixture::app;

use super::*;

fn add_agent(cluster: &mut TestCluster, hostname: &str) {
    let info = AgentInfo { hostname: hostname.into(), version: "0.6.0".into(), ..info_with_disk() };
    cluster.apply(vec![Command::RegisterAgent { id: None, info }]);
}

/// Returns three machines with a member each, and the members. The one at this position is the primary.
fn start(primary: usize) -> (TestCluster, Vec<Arc<Task>>) {
    let mut cluster = TestCluster::new(0, 1);
    ["a", "b", "c"].iter().for_each(|host| add_agent(&mut cluster, host));
    cluster.deploy(vec![members(json!({}))]);
    cluster.run(10_000);
    let tasks = Vec::from_iter(cluster.state.tasks.values().cloned());
    let reports = vec![primary_report(&tasks[primary], true)];
    cluster.apply(vec![Command::Report { agent: tasks[primary].agent.clone(), complete: false, reports }]);
    (cluster, tasks)
}

fn fewest_healthy(cluster: &TestCluster) -> Option<usize> {
    cluster.counts.iter().map(|counts| counts[&id("/db")].1).min()
}

#[test]
fn an_update_takes_one_member_at_a_time_and_the_primary_last() {
    for primary in 0..3 {
        let (mut cluster, tasks) = start(primary);
        cluster.deploy(vec![members(json!({"cmd": "newer"}))]);
        cluster.run(60_000);
        let last = cluster.events.iter().rfind(|event| matches!(event, Event::TaskKill { .. }));
        assert!(matches!(last, Some(Event::TaskKill { task, .. }) if task.id == tasks[primary].id));
        assert_eq!((fewest_healthy(&cluster), cluster.state.deployments.len()), (Some(2), 0));
    }
}

#[test]
fn a_second_drain_waits_beyond_its_deadline_for_the_first_member() {
    let (mut cluster, tasks) = start(0);
    let schedule =
        |member: usize, change| vec![Command::SetScheduling { agent: tasks[member].agent.clone(), change }];
    for member in [0, 1] {
        cluster.apply(schedule(member, SchedulingChange::Drain { timeout_millis: Some(0) }));
        cluster.run(30_000);
        assert_eq!(fewest_healthy(&cluster), Some(2));
    }
    cluster.apply(schedule(0, SchedulingChange::Resume));
    cluster.run(30_000);
    assert_eq!((fewest_healthy(&cluster), cluster.state.tasks_on(&tasks[1].agent).count()), (Some(2), 0));
}

#[test]
fn urgent_work_evicts_one_member_of_three() {
    let (mut cluster, _) = start(0);
    cluster.deploy(vec![app("/urgent", json!({"priority": 9, "cpus": 10, "instances": 3}))]);
    cluster.run(120_000);
    assert_eq!((fewest_healthy(&cluster), cluster.count(&id("/urgent")).1), (Some(2), 1));
}

#[test]
fn a_lost_member_is_rebuilt_only_from_a_majority_and_only_on_a_machine_of_its_own() {
    let (mut cluster, tasks) = start(0);
    let options = ControlSettings::default().plan_options(&NO_CONDITIONS, cluster.now);
    let forecast = |state: &State, member: usize| {
        fates_after_loss(&mut AgentIndex::default(), state, &state.agents[&tasks[member].agent], options)["/db"].to_string()
    };
    let can_remove = |state: &State| {
        let terms = RemovalTerms { is_off: true, ..RemovalTerms::default() };
        next_step(state, &ObservedConditions::default(), &state.agents[&tasks[0].agent], terms, options)
            .is_ok()
    };
    assert_eq!(
        forecast(&cluster.state, 0),
        "keeps its majority: 2 of 3 members stay, and choose another primary"
    );
    cluster.lose(&tasks[0].agent);
    assert_eq!(forecast(&cluster.state, 1), "loses its majority: only 1 of 3 members stay");
    let mut worse = cluster.state.clone();
    worse.remove_task(&tasks[1].id);
    assert!(can_remove(&cluster.state) && !can_remove(&worse));

    cluster.apply(vec![
        Command::Expunge { tasks: vec![tasks[0].id.clone()] },
        Command::ForgetAgent { id: tasks[0].agent.clone() },
    ]);
    cluster.deploy(vec![members(json!({"cmd": "newer"}))]);
    cluster.run(30_000);
    assert_eq!(cluster.count(&id("/db")), (2, 2));
    add_agent(&mut cluster, "d");
    cluster.run(60_000);
    let rebuilt =
        cluster.state.tasks.values().find(|task| cluster.state.host_of(&task.agent) == "d").unwrap();
    assert_eq!((&rebuilt.identity, cluster.state.deployments.len()), (&tasks[0].identity, 0));
}

#[test]
fn a_minority_of_members_goes_on_only_if_a_person_has_heard_the_cost() {
    let (mut cluster, tasks) = start(0);
    let options = ControlSettings::default().plan_options(&NO_CONDITIONS, cluster.now);
    tasks[..2].iter().for_each(|task| cluster.lose(&task.agent));
    let remove = |start_empty: &[String]| {
        let (terms, state) = (RemovalTerms { is_off: true, ..RemovalTerms::default() }, &cluster.state);
        let abandonment = Abandonment { command: "remove", start_empty, ..Abandonment::default() };
        plan(
            state,
            &ObservedConditions::default(),
            &state.agents[&tasks[0].agent],
            terms,
            abandonment,
            options,
        )
    };

    assert!(remove(&[]).unwrap_err().contains("`remove --start-empty /db`"));
    assert!(remove(&["/bd".to_owned()]).unwrap_err().contains("/bd has no volume on"));
    let survivor = tasks[2].member_name().unwrap();
    let given_up = remove(&["db".to_owned()]).unwrap().given_up;
    assert!(given_up[0].contains(&format!("starts empty beside {survivor}")), "{given_up:?}");
}

#[test]
fn a_stuck_update_reaches_no_further_member_when_all_fail_for_a_while() {
    let checked = |cmd: &str| {
        members(json!({"cmd": cmd, "healthChecks": [{"protocol": "TCP", "maxConsecutiveFailures": 0}]}))
    };
    let mut cluster = TestCluster::new(0, 1);
    ["a", "b", "c"].iter().for_each(|host| add_agent(&mut cluster, host));
    cluster.deploy(vec![checked("good")]);
    cluster.run(20_000);

    // Its first member runs, and never becomes healthy.
    cluster.unhealthy_commands.insert("broken".to_owned());
    cluster.deploy(vec![checked("broken")]);
    cluster.rounds(3_000);
    let good = |cluster: &TestCluster| {
        cluster.state.tasks.values().filter(|task| task.app.cmd.as_deref() == Some("good")).count()
    };
    assert_eq!(good(&cluster), 2);

    cluster.unhealthy.insert(id("/db"));
    cluster.rounds(3_000);
    assert_eq!(cluster.state.majority_of(&id("/db"), |_| false).unwrap().serving, 0);
    assert_eq!(good(&cluster), 2);
}
