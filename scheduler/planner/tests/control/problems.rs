//! Tests that the causes of faults are named soon after they have begun, and still ten minutes later.

use std::time::Duration;

use base::ids::{GroupId, KeyId};
use diagnosis::measured::volume_copies::SetAsideCopy;
use diagnosis::problems::{ClusterView, Problem, ProblemCause, Severity, problems};
use diagnosis::waits::{WaitCause, app_waits};
use keys::AuthorityRecord;
use serde_json::json;
use spec::policy::{GroupLimits, Policy};
use spec::task::image_pull::{progress_text, retry_text};
use spec::task::runtime::RuntimeKind;
use spec::wire::MachineConditions;
use state::agent_condition::{AgentCondition, AgentConditions, ObservedConditions};
use state::testing::fixture::{app, app_id};

use super::*;
use crate::convergence::{MINUTE, check, settled, web};
use crate::volumes::resident;

/// Returns what `clusterctl status` lists: places with their reasons.
pub(super) fn listed(cluster: &TestCluster) -> Vec<(String, String)> {
    found(cluster, false).into_iter().map(|problem| (problem.name, problem.reason.to_string())).collect()
}

pub(super) fn found(cluster: &TestCluster, is_public: bool) -> Vec<Problem> {
    found_with(cluster, is_public, &ObservedConditions::default())
}

fn found_with(cluster: &TestCluster, is_public: bool, agents: &ObservedConditions) -> Vec<Problem> {
    found_beside(cluster, is_public, agents, &[])
}

pub(super) fn found_beside(
    cluster: &TestCluster,
    is_public: bool,
    agents: &ObservedConditions,
    set_aside: &[SetAsideCopy],
) -> Vec<Problem> {
    let reports = cluster.memory.queue_reports();
    let waiting_runs = cluster.memory.runs.waiting();
    let view = ClusterView {
        state: &cluster.state,
        reports: &reports,
        waiting_runs: &waiting_runs,
        agents,
        ingresses: None,
        set_aside,
        volume_findings: &[],
        failing_routes: const { &std::collections::BTreeMap::new() },
        outlook: const { &std::collections::BTreeMap::new() },
        rejected_logins: const { &std::collections::BTreeMap::new() },
        host_addresses: const { &std::collections::BTreeMap::new() },
        blocked_transfers: &[],
        masters: &[],
        is_public,
        requires_tokens: false,
        requires_tls: false,
        now: cluster.now,
    };
    problems(view)
}

/// `clusterctl status` prints the command after "more:", so people run it to read.
#[test]
fn the_command_of_a_problem_changes_nothing() {
    let (mut cluster, _) = settled(json!({}));
    cluster.failing_commands.insert("exit 1".to_owned());
    cluster.deploy(vec![web(json!({"cmd": "exit 1"}))]);
    cluster.run(MINUTE);
    let commands: Vec<String> = found(&cluster, true).into_iter().map(|problem| problem.command).collect();
    for command in ["clusterctl status /web", "clusterctl tokens list", "clusterctl policies show /"] {
        assert!(commands.iter().any(|found| found == command), "{command} in {commands:?}");
    }
    assert!(commands.iter().all(|command| !command.contains("deployments cancel")), "{commands:?}");
}

#[test]
fn a_cluster_with_a_ca_is_named_while_it_accepts_connections_without_tls() {
    let (mut cluster, _) = settled(json!({}));
    let is_named =
        |cluster: &TestCluster| found(cluster, true).iter().any(|one| one.cause == ProblemCause::OptionalTls);
    assert!(!is_named(&cluster));
    let authority =
        AuthorityRecord { certificate: vec![1], key: KeyId([1; 16]), sealed_key: vec![2], links: Vec::new() };
    cluster.apply(vec![Command::Trust(TrustCommand::SetAuthority { authority, replaces: None })]);
    assert!(is_named(&cluster));
}

/// A policy of one group says nothing of the others, and neither do limits.
#[test]
fn apps_that_may_use_everything_are_named_until_the_root_has_a_policy() {
    let (mut cluster, _) = settled(json!({}));
    let is_named =
        |cluster: &TestCluster| found(cluster, true).iter().any(|one| one.cause == ProblemCause::NoPolicy);
    assert!(is_named(&cluster));
    let limits = GroupLimits { tasks: Some(100), ..GroupLimits::default() };
    for (group, policy, limits, is_open) in [
        ("/shop", Policy::strict(), GroupLimits::default(), true),
        ("/", Policy::default(), limits, true),
        ("/", Policy::strict(), GroupLimits::default(), false),
    ] {
        let (group, policy) = (GroupId::parse(group).unwrap(), Some(GroupPolicy { policy, limits }));
        cluster.apply(vec![Command::Access(AccessCommand::SetPolicy { group, policy })]);
        assert_eq!(is_named(&cluster), is_open);
    }
}

#[test]
fn the_causes_of_faults_are_still_named_ten_minutes_later() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.failing.insert(app_id("/exit"));
    cluster.hanging.insert(app_id("/database"));
    let ports = json!({"portDefinitions": [{"port": 31_000, "protocol": "tcp"}], "requirePorts": true,
        "constraints": [["hostname", "IS", "a0"]]});
    cluster.deploy(vec![app("/good", ports.clone())]);
    cluster.assert_settles_within(MINUTE, &app_id("/good"), 1);
    assert!(listed(&cluster).is_empty());
    cluster.deploy(vec![app("/port", ports)]);
    cluster.deploy(vec![app("/exit", json!({}))]);
    cluster.deploy(vec![app("/large", json!({"cpus": 100}))]);
    let dependent = app("/dependent", json!({"dependencies": ["/database"]}));
    cluster.deploy(vec![app("/database", json!({})), dependent]);
    let machine = cluster.state.agents.values().find(|agent| agent.info.hostname == "a2").unwrap().id.clone();
    cluster.lose(&machine);
    for minutes in [2, 10] {
        cluster.run(minutes * MINUTE);
        let listed = listed(&cluster);
        for (place, cause) in [
            ("/exit", "the task has ended"),
            ("/port", "ports not available"),
            ("/large", "not enough cpus"),
            ("/dependent", "/database has to run first"),
            ("a2", "it is lost"),
        ] {
            let is_named = listed.iter().any(|(name, reason)| name == place && reason.contains(cause));
            assert!(is_named, "{place} after {minutes} more minutes: {listed:#?}");
        }
        assert!(listed.iter().all(|(name, _)| name != "/good"), "{listed:#?}");
    }
}

#[test]
fn an_app_that_fails_again_and_again_is_named_until_it_has_recovered() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.failing.insert(app_id("/web"));
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(MINUTE);
    cluster.failing.clear();
    cluster.run(MINUTE / 2);
    cluster.assert_settled(&app_id("/web"), 1);
    let problems = listed(&cluster);
    let expected = "1/1 ready now; its tasks keep failing";
    assert!(problems.iter().any(|(_, reason)| reason.starts_with(expected)), "{problems:?}");
    cluster.run(3 * MINUTE);
    assert!(listed(&cluster).is_empty(), "{:?}", listed(&cluster));
}

#[test]
fn an_app_that_crashes_every_16_minutes_has_one_problem_until_that_stops() {
    let (mut cluster, id) = settled(json!({}));
    let is_named =
        |cluster: &TestCluster| listed(cluster).iter().any(|(_, reason)| reason.contains("keep failing"));
    for crashes in 1..=6 {
        let task = cluster.state.tasks_of(&id).next().expect("a task").clone();
        let reports = vec![cluster.report_of(&task, TaskState::Failed, false)];
        cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
        for _ in 0..4 {
            cluster.run(4 * MINUTE);
            assert_eq!(is_named(&cluster), crashes >= 3, "{crashes}");
        }
    }
    cluster.run(17 * MINUTE);
    assert!(!is_named(&cluster));
}

/// All tasks of the app serve, so nothing else is wrong.
#[test]
fn an_app_whose_processes_are_killed_for_memory_while_its_task_goes_on_is_named() {
    let (mut cluster, id) = settled(json!({}));
    let task = cluster.state.tasks_of(&id).next().expect("a task").clone();
    for (memory_kills, is_named) in [(2, false), (3, true)] {
        let report = cluster.report_of(&task, TaskState::Running, true);
        let reports = vec![TaskReport { memory_kills, ..report }];
        cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
        let listed = listed(&cluster);
        let is_found = listed.iter().any(|(_, reason)| reason.contains("3 of its processes were killed"));
        assert_eq!((is_found, listed.len()), (is_named, usize::from(is_named)), "{listed:?}");
    }
}

/// Failures do not count in the grace period of five minutes, and `clusterctl deploy` may have failed before its end.
#[test]
fn an_app_that_fails_its_first_checks_is_a_notice_before_it_is_critical() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    let mut checks = check("HTTP");
    checks[0]["maxConsecutiveFailures"] = json!(0);
    cluster.unhealthy.insert(id.clone());
    cluster.deploy(vec![web(json!({"instances": 1, "healthChecks": checks}))]);
    cluster.rounds(10);
    let (begin, task) = (cluster.now, cluster.state.tasks_of(&id).next().expect("a task").clone());
    let mut report = cluster.report_of(&task, TaskState::Running, false);
    report.health[0].consecutive_failures = 0;
    report.health[0].last_failure_cause = Some("connection refused".to_owned());
    let (agent, reports) = (task.agent.clone(), vec![report]);
    cluster.apply(vec![Command::Report { agent, complete: false, reports }]);
    for (seconds, severity) in [(5, None), (15, Some(Severity::Notice)), (70, Some(Severity::Critical))] {
        cluster.now = begin.plus_seconds(seconds);
        let problem = found(&cluster, false).into_iter().next();
        assert_eq!(problem.as_ref().map(|problem| problem.severity), severity, "{problem:?}");
        assert!(problem.is_none_or(|problem| problem.reason.to_string().contains("connection refused")));
    }
}

/// The task fails only after a minute of further attempts.
#[test]
fn an_image_that_was_not_pulled_is_a_problem_from_the_first_attempt_on() {
    let (mut cluster, id) = (TestCluster::new(1, 1), app_id("/web"));
    cluster.hanging.insert(id.clone());
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(2_000);
    let task = cluster.state.tasks_of(&id).next().expect("a task").clone();
    for (message, count) in [(progress_text("web:2", None), 0), (retry_text("web:2", "no such host"), 1)] {
        let report = cluster.report_of(&task, TaskState::Staging, true);
        let reports = vec![TaskReport { message, ..report }];
        cluster.apply(vec![Command::Report { agent: task.agent.clone(), complete: false, reports }]);
        let problems = found(&cluster, false);
        assert_eq!(problems.len(), count, "{problems:?}");
        assert!(
            problems.iter().all(|problem| problem.reason.to_string().contains("web:2 again: no such host"))
        );
    }
}

/// Cancels the only deployment without going back.
fn cancel(cluster: &mut TestCluster) {
    let id = *cluster.state.deployments.keys().next().expect("a deployment");
    cluster.apply(vec![Command::CancelDeployment { id }]);
}

#[test]
fn an_app_that_a_cancelled_deployment_leaves_with_a_failed_definition_is_named() {
    let (mut cluster, id) = settled(json!({}));
    cluster.failing_commands.insert("exit 1".to_owned());
    cluster.deploy(vec![web(json!({"cmd": "exit 1"}))]);
    cluster.run(MINUTE);
    cancel(&mut cluster);
    cluster.run(1_000);
    let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "/web").unwrap();
    assert_eq!(problem.severity, Severity::Warning, "{problem:?}");
    let entry = cluster.state.app(&id).unwrap();
    let target = cluster.state.rollback_target(entry, cluster.now).unwrap();
    let advice = format!("`clusterctl rollback /web {target}` rolls back");
    assert!(
        problem.reason.to_string().contains("the current definition has failed")
            && problem.reason.to_string().contains(&advice)
    );
    let before = App::clone(entry.definition_at(target).unwrap());
    cluster.deploy(vec![before]);
    cluster.run(MINUTE);
    assert!(listed(&cluster).is_empty(), "{:?}", listed(&cluster));
}

/// Its next task would be the first one of a definition that may not work.
#[test]
fn an_app_that_a_cancelled_deployment_leaves_with_an_untried_definition_is_named() {
    let (mut cluster, id) = settled(json!({}));
    cluster.deploy(vec![app("/api", json!({}))]);
    cluster.run(MINUTE);
    cluster.failing_commands.insert("exit 1".to_owned());
    let next = web(json!({"cmd": "sleep 2", "dependencies": ["/api"]}));
    cluster.deploy(vec![app("/api", json!({"cmd": "exit 1"})), next]);
    cluster.run(MINUTE);
    cancel(&mut cluster);
    cluster.run(1_000);
    let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "/web").unwrap();
    assert_eq!(problem.severity, Severity::Warning, "{problem:?}");
    let target = cluster.state.rollback_target(&cluster.state.apps[&id], cluster.now).unwrap();
    let advice = format!("to do: `clusterctl rollback /web {target}` rolls back");
    assert!(
        problem.reason.to_string().contains(&advice)
            && problem.reason.to_string().contains("or deploy the app again"),
        "{problem:?}"
    );
}

/// It was only a warning, as while the old tasks serve.
#[test]
fn an_app_that_serves_nothing_while_its_release_is_stopped_is_critical() {
    let (mut cluster, id) = settled(json!({}));
    cluster.failing_commands.insert("exit 1".to_owned());
    cluster.deploy(vec![web(json!({"cmd": "exit 1"}))]);
    cluster.run(MINUTE);
    let severity = |cluster: &TestCluster| found(cluster, false).first().map(|problem| problem.severity);
    assert_eq!(severity(&cluster), Some(Severity::Warning));
    cluster.hanging.insert(id.clone());
    let tasks = cluster.ids(&id);
    cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason: KillReason::Requested }]);
    cluster.run(1_000);
    assert_eq!(severity(&cluster), Some(Severity::Critical));
}

/// The forced change of the other app cancels the deployment of both.
#[test]
fn an_app_whose_release_has_failed_still_waits_for_a_decision_when_another_one_was_changed() {
    let (mut cluster, _) = settled(json!({}));
    cluster.deploy(vec![app("/other", json!({}))]);
    cluster.run(MINUTE);
    cluster.failing_commands.insert("exit 1".to_owned());
    cluster.deploy(vec![web(json!({"cmd": "exit 1"})), app("/other", json!({"cmd": "sleep 2"}))]);
    cluster.run(MINUTE);
    let before = found(&cluster, false);
    cluster.change(vec![app("/other", json!({"cmd": "sleep 3"}))], |deploy| deploy.force = true);
    cluster.run(MINUTE);
    assert_eq!((found(&cluster, false), before.len()), (before, 1));
}

#[test]
fn an_app_that_failed_has_no_problem_once_it_is_suspended() {
    let mut cluster = TestCluster::new(3, 1);
    cluster.failing.insert(app_id("/web"));
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(MINUTE);
    assert!(listed(&cluster).iter().any(|(name, _)| name == "/web"), "{:?}", listed(&cluster));
    cluster.change(vec![web(json!({"instances": 0}))], |deploy| deploy.force = true);
    cluster.run(1_000);
    assert!(listed(&cluster).is_empty(), "{:?}", listed(&cluster));
}

/// It began anew with each failure.
#[test]
fn an_app_has_its_problem_since_the_first_of_the_failures_in_a_row() {
    for has_worked in [false, true] {
        let mut cluster = TestCluster::new(3, 1);
        if !has_worked {
            cluster.failing.insert(app_id("/web"));
        }
        let mut begin = cluster.now;
        cluster.deploy(vec![web(json!({"instances": 1}))]);
        cluster.run(MINUTE);
        if has_worked {
            cluster.assert_settled(&app_id("/web"), 1);
            begin = cluster.now;
            cluster.failing.insert(app_id("/web"));
        }
        for _ in 0..10 {
            cluster.run(MINUTE);
            let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "/web");
            let since = problem.and_then(|problem| problem.since).expect("it fails");
            let late_millis = since.millis_since(begin);
            assert!(since >= begin && late_millis < 5_000, "{late_millis} ms, has worked: {has_worked}");
        }
    }
}

/// Asserts that `/web` has one critical problem since `begin`.
fn assert_down_since(cluster: &TestCluster, begin: Timestamp) {
    let problem = found(cluster, false).into_iter().find(|problem| problem.name == "/web");
    let problem = problem.expect("it serves nothing");
    let since = problem.since.expect("a failure began it");
    assert_eq!(problem.severity, Severity::Critical, "{problem:?}");
    assert!(problem.reason.to_string().starts_with("0/1 ready: "), "{problem:?}");
    assert!(since >= begin && since.millis_since(begin) < 5_000, "{problem:?}, begun at {begin}");
}

/// It changed between critical and warning with each start.
#[test]
fn an_app_whose_tasks_end_after_two_seconds_is_down_all_the_time() {
    let mut cluster = TestCluster::new(3, 1);
    let begin = cluster.now;
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(2_000);
    let mut running = 0;
    for _ in 0..30 {
        cluster.failing.insert(app_id("/web"));
        cluster.run(1_000);
        assert_down_since(&cluster, begin);
        cluster.failing.clear();
        cluster.run(2_000);
        assert_down_since(&cluster, begin);
        running += cluster.count(&app_id("/web")).1;
    }
    assert!(running > 3, "tasks have run in between: {running}");
}

/// Its problem ended and began anew with each task, since the launch delay was forgotten meanwhile.
#[test]
fn a_new_app_whose_tasks_fail_only_after_a_while_is_down_all_the_time() {
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    cluster.unhealthy.insert(id.clone());
    let begin = cluster.now;
    cluster.deploy(vec![web(
        json!({"instances": 1, "maxLaunchDelaySeconds": 10, "healthChecks": check("HTTP")}),
    )]);
    for _ in 0..5 {
        cluster.hanging.clear();
        cluster.failing.insert(id.clone());
        cluster.rounds(10);
        cluster.failing.clear();
        cluster.hanging.insert(id.clone());
        for _ in 0..2 {
            cluster.run(MINUTE / 2);
            assert_down_since(&cluster, begin);
        }
    }
    assert!(cluster.state.apps[&id].failures.len() >= 5);
}

/// It began with the start of the task.
#[test]
fn the_problem_of_an_unhealthy_task_begins_with_the_first_failed_check() {
    let (mut cluster, id) = settled(json!({"healthChecks": check("HTTP")}));
    let (task, begin) = (cluster.state.tasks_of(&id).next().expect("a task").clone(), cluster.now);
    cluster.now = begin.plus_seconds(60);
    let mut report = cluster.report_of(&task, TaskState::Running, false);
    let health = &mut report.health[0];
    (health.last_success, health.last_failure) = (Some(task.condition_since), Some(cluster.now));
    health.consecutive_failures = 2;
    cluster.apply(vec![Command::Report {
        agent: task.agent.clone(),
        complete: false,
        reports: vec![report],
    }]);
    let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "/web");
    assert_eq!(problem.expect("it is unhealthy").since, Some(begin));
}

/// Its problem had the time and the reason of that failure.
#[test]
fn an_app_that_has_served_since_it_failed_is_not_down_because_of_that() {
    let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(MINUTE);
    cluster.failing.insert(id.clone());
    cluster.rounds(2);
    cluster.failing.clear();
    cluster.run(MINUTE);
    let agent = cluster.state.tasks_of(&id).next().expect("it runs again").agent.clone();
    cluster.lose(&agent);
    cluster.assert_settles_within(1_000, &id, 1);
    assert!(listed(&cluster).iter().all(|(name, _)| name != "/web"), "{:?}", listed(&cluster));
}

#[test]
fn a_problem_that_no_failure_has_caused_does_not_begin_with_an_earlier_one() {
    let (mut cluster, id) = settled(json!({}));
    cluster.failing.insert(id.clone());
    cluster.rounds(2);
    cluster.failing.clear();
    cluster.assert_settles_within(MINUTE, &id, 4);
    assert!(cluster.state.apps[&id].delay.is_some());
    let begin = cluster.now;
    cluster.deploy(vec![web(json!({"instances": 200}))]);
    cluster.run(MINUTE);
    let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "/web").expect("no room");
    assert!(problem.reason.to_string().contains("not enough") && problem.since >= Some(begin), "{problem:?}");
}

/// The old tasks have run all the time.
#[test]
fn failures_of_a_release_do_not_concern_what_the_app_goes_back_to() {
    let (mut cluster, id) = settled(json!({}));
    let before = cluster.ids(&id);
    cluster.failing_commands.insert("exit 1".to_owned());
    for _ in 0..2 {
        cluster.deploy(vec![web(json!({"cmd": "exit 1"}))]);
        cluster.run(MINUTE);
        cluster.change(vec![web(json!({}))], |deploy| deploy.force = true);
        cluster.run(MINUTE / 2);
    }
    cluster.assert_settled(&id, 4);
    assert!(cluster.ids(&id) == before && cluster.state.apps[&id].failures.len() >= 3);
    assert!(listed(&cluster).is_empty(), "{:?}", listed(&cluster));
}

/// After a power cut, or when the masters were restored from a backup.
#[test]
fn tasks_that_were_lost_are_no_failures_of_their_app() {
    let (mut cluster, id) = settled(json!({}));
    for _ in 0..3 {
        let agents: Vec<AgentId> = cluster.state.agents.keys().cloned().collect();
        for agent in agents {
            cluster.apply(vec![Command::Report { agent, complete: true, reports: Vec::new() }]);
        }
        cluster.run(100);
        let reports = cluster.memory.queue_reports();
        let waits = app_waits(&cluster.state, &cluster.state.apps[&id], &reports, cluster.now);
        assert!(waits.iter().all(|wait| wait.advice.is_none()), "nothing has to be mended: {waits:?}");
        cluster.run(MINUTE / 2);
        cluster.assert_settled(&id, 4);
        assert!(listed(&cluster).is_empty(), "{:?}", listed(&cluster));
    }
    assert!(cluster.state.apps[&id].failures.len() >= 3);
}

/// Its apps miss it, and it may still run.
#[test]
fn a_lost_agent_without_tasks_is_a_notice_only_if_it_was_drained() {
    for (change, severity) in [
        (SchedulingChange::Resume, Severity::Warning),
        (SchedulingChange::Drain { timeout_millis: None }, Severity::Notice),
    ] {
        let mut cluster = TestCluster::new(1, 1);
        let agent = cluster.state.agents.keys().next().unwrap().clone();
        cluster.apply(vec![Command::SetScheduling { agent: agent.clone(), change }]);
        cluster.lose(&agent);
        let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "a0");
        assert_eq!(problem.expect("it is lost").severity, severity);
    }
}

/// Nothing else tells later why it has died.
#[test]
fn a_lost_agent_is_named_with_what_its_machine_had_lacked() {
    let mut cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let machine = MachineConditions { memory: Some("exhausted".to_owned()), ..MachineConditions::default() };
    let condition = AgentCondition { last_machine: Some(Arc::new(machine)), ..AgentCondition::default() };
    let conditions = AgentConditions::from([(agent.clone(), Arc::new(condition))]);
    cluster.lose(&agent);
    let known = ObservedConditions::new(Arc::new(conditions), Duration::ZERO);
    let reason = found_with(&cluster, false, &known).remove(0).reason.to_string();
    let begin = "it is lost: unless its machine is off, check it";
    assert!(reason.starts_with(begin) && reason.ends_with(" it reported: exhausted"), "{reason}");
}

/// To remove it would be to give up the data, and to say that it is off would start nothing elsewhere.
#[test]
fn a_lost_agent_that_has_only_data_and_its_tasks_is_to_be_started_again() {
    for (instances, severity) in [(&[1, 0][..], Severity::Warning), (&[1], Severity::Critical)] {
        let mut cluster = TestCluster::new(1, 1);
        for instances in instances {
            cluster.deploy(vec![resident(json!({"instances": instances}))]);
            cluster.run(MINUTE);
        }
        let agent = cluster.state.agents.keys().next().unwrap().clone();
        cluster.lose(&agent);
        let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "a0").unwrap();
        assert_eq!(problem.severity, severity);
        let reason = problem.reason.to_string();
        assert!(reason.contains("data directory") && !reason.contains("agents off"), "{reason}");
    }
}

#[test]
fn the_advice_for_a_revoked_agent_with_data_is_not_to_start_it_again() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(vec![resident(json!({}))]);
    cluster.run(MINUTE);
    let agent = cluster.state.agents.values().next().unwrap().clone();
    let info = spec::wire::AgentInfo { key: Some(KeyId([7; 16])), ..(*agent.info).clone() };
    cluster.apply(vec![Command::RegisterAgent { id: Some(agent.id.clone()), info }]);
    cluster.apply(vec![Command::Trust(TrustCommand::RevokeAgent { agent: agent.id.clone() })]);
    cluster.lose(&agent.id);
    let problems = listed(&cluster);
    for name in ["a0", "/db"] {
        let (_, reason) = problems.iter().find(|(listed, _)| listed == name).expect(name);
        assert!(reason.contains("was revoked") && !reason.contains("data directory"), "{reason}");
    }
}

/// Its task is no late one before a minute has passed.
#[test]
fn an_app_that_waits_for_a_lost_agent_is_named_at_once() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(vec![resident(json!({}))]);
    cluster.run(MINUTE);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    cluster.lose(&agent);
    for millis in [1_000, 2 * MINUTE] {
        cluster.run(millis);
        let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "/db");
        let problem = problem.expect("the app is down");
        assert_eq!(problem.severity, Severity::Critical);
        assert!(problem.reason.to_string().starts_with("0/1 ready"), "{}", problem.reason);
        assert_eq!(cluster.state.unreachable_count(&app_id("/db")), 1, "it is in the queue");
    }
}

/// Its problem began with an earlier failure, or with the report of a new leader.
#[test]
fn an_app_whose_data_is_on_a_lost_agent_says_since_when_and_what_to_do() {
    for is_killed in [false, true] {
        let (mut cluster, id) = (TestCluster::new(2, 1), app_id("/db"));
        cluster.deploy(vec![resident(json!({}))]);
        cluster.run(MINUTE);
        cluster.failing.insert(id.clone());
        cluster.rounds(2);
        cluster.failing.clear();
        cluster.assert_settles_within(MINUTE, &id, 1);
        assert!(cluster.state.apps[&id].delay.is_some());
        let task = cluster.ids(&id).remove(0);
        let agent = cluster.state.tasks[&task].agent.clone();
        let (begin, host) = (cluster.now, cluster.state.agents[&agent].info.hostname.clone());
        cluster.lose(&agent);
        if is_killed {
            // Then no task is left that waits, only the data.
            let (tasks, reason) = (vec![task.clone()], KillReason::Requested);
            cluster.apply(vec![Command::KillTasks { tasks, wipe: false, reason }]);
        }
        for millis in [1_000, 10 * MINUTE] {
            cluster.run(millis);
            assert_eq!(cluster.ids(&id).is_empty(), is_killed);
            let reports = cluster.memory.queue_reports();
            let waits = app_waits(&cluster.state, &cluster.state.apps[&id], &reports, cluster.now);
            let [wait] = &waits[..] else { panic!("{waits:?}") };
            assert_eq!((wait.cause, wait.count, wait.since), (WaitCause::Data, 1, begin));
            let reason = format!("agent {host} is lost, and the task waits for its data there");
            assert_eq!(wait.reason.to_string(), reason);
            let advice = wait.advice.as_ref().expect("advice").to_string();
            assert!(
                advice.contains("data directory")
                    && advice.contains(&format!("`clusterctl kill --wipe {task}`"))
            );
            let problem = found(&cluster, false).into_iter().find(|problem| problem.name == "/db");
            let problem = problem.expect("the app is down");
            assert_eq!((problem.severity, problem.since), (Severity::Critical, Some(begin)));
            assert_eq!(problem.reason.to_string(), format!("0/1 ready: {reason}; to do: {advice}"));
        }
    }
}

/// It runs and tries again and again. To forget it would be to lose its tasks.
#[test]
fn an_agent_that_the_leader_refuses_is_named_with_the_reason() {
    let mut cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let refusal = Some("the agent has obeyed other masters".to_owned());
    let silent_since = Some(Duration::ZERO);
    let condition = AgentCondition { silent_since, refusal, ..AgentCondition::default() };
    let conditions = AgentConditions::from([(agent.clone(), Arc::new(condition))]);
    let refused = ObservedConditions::new(Arc::new(conditions), Duration::from_secs(20));
    for is_lost in [false, true] {
        if is_lost {
            cluster.lose(&agent);
        }
        let problem = found_with(&cluster, false, &refused).remove(0);
        let expected = "the leader rejects a connection with its id: the agent has obeyed other masters";
        assert_eq!(
            (problem.severity, problem.reason.to_string()),
            (Severity::Critical, expected.to_owned()),
            "{is_lost}"
        );
    }
}

/// Its tasks run, and new ones start there.
#[test]
fn an_agent_whose_tasks_do_not_resolve_names_is_named() {
    let cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let machine =
        MachineConditions { dns: Some("port 53 is taken".to_owned()), ..MachineConditions::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    assert!(!condition.is_closed() && condition.reason_against(RuntimeKind::Docker).is_none());
    let conditions = AgentConditions::from([(agent, Arc::new(condition))]);
    let found = found_with(&cluster, false, &ObservedConditions::new(Arc::new(conditions), Duration::ZERO));
    let problem = found.iter().find(|problem| problem.cause == ProblemCause::Dns).expect("a problem");
    assert_eq!(
        (problem.severity, problem.reason.to_string()),
        (Severity::Warning, "port 53 is taken".to_owned())
    );
}

#[test]
fn an_agent_that_can_start_no_process_gets_no_tasks_and_is_named() {
    let cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let machine = MachineConditions { processes: Some("/fork has 900".to_owned()), ..Default::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    assert!(condition.is_closed());
    let conditions = AgentConditions::from([(agent, Arc::new(condition))]);
    let found = found_with(&cluster, false, &ObservedConditions::new(Arc::new(conditions), Duration::ZERO));
    let problem = found.iter().find(|problem| problem.cause == ProblemCause::Processes).expect("a problem");
    assert_eq!(problem.severity, Severity::Warning);
    assert!(problem.reason.to_string().starts_with("/fork has 900; "), "{}", problem.reason.to_string());
}

#[test]
fn each_condition_that_keeps_tasks_away_says_what_to_do() {
    let cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let report = || Some("report".to_owned());
    let all = MachineConditions {
        docker: report(),
        disk: report(),
        memory: report(),
        processes: report(),
        ..MachineConditions::default()
    };
    for machine in [all.clone(), MachineConditions { is_disk_silent: true, ..all }] {
        let condition = AgentCondition { machine, ..AgentCondition::default() };
        let conditions = AgentConditions::from([(agent.clone(), Arc::new(condition))]);
        let observed = ObservedConditions::new(Arc::new(conditions), Duration::ZERO);
        let reasons: Vec<String> = found_with(&cluster, false, &observed)
            .into_iter()
            .map(|problem| problem.reason.to_string())
            .collect();
        assert_eq!(reasons.len(), 4, "{reasons:?}");
        assert!(reasons.iter().all(|reason| reason.starts_with("report; to do: ")), "{reasons:?}");
    }
}

#[test]
fn a_machine_whose_dead_disk_holds_a_run_is_not_to_be_drained() {
    let (mut test, run) = state::testing::cluster::TestState::with_gang(json!({}));
    test.place_gang(&run, test.places(&run));
    let mut cluster = TestCluster::new(0, 1);
    cluster.state = test.state;
    let agent = cluster.state.tasks.values().next().unwrap().agent.clone();
    let machine =
        MachineConditions { disk: Some("dead".to_owned()), is_disk_silent: true, ..Default::default() };
    let conditions =
        AgentConditions::from([(agent, Arc::new(AgentCondition { machine, ..Default::default() }))]);
    let found = found_with(&cluster, false, &ObservedConditions::new(Arc::new(conditions), Duration::ZERO));
    let reason = found.iter().find(|it| it.cause == ProblemCause::SilentDisk).unwrap().reason.to_string();
    assert!(reason.contains("`clusterctl agents off ") && !reason.contains("drain"), "{reason}");
}

#[test]
fn an_agent_without_limits_for_tasks_is_a_notice() {
    let cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let machine = MachineConditions { limits: Some("no limits".to_owned()), ..MachineConditions::default() };
    let condition = AgentCondition { machine, ..AgentCondition::default() };
    assert!(!condition.is_closed() && condition.reason_against(RuntimeKind::Process).is_none());
    let conditions = AgentConditions::from([(agent, Arc::new(condition))]);
    let found = found_with(&cluster, false, &ObservedConditions::new(Arc::new(conditions), Duration::ZERO));
    let found: Vec<_> = found.iter().map(|problem| (problem.severity, problem.reason.to_string())).collect();
    assert_eq!(found, [(Severity::Notice, "no limits".to_owned())]);
}

#[test]
fn an_agent_that_is_drained_and_stopped_is_no_critical_problem() {
    let mut cluster = TestCluster::new(1, 1);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    let conditions = AgentConditions::from([(agent.clone(), Arc::new(condition))]);
    let silent = ObservedConditions::new(Arc::new(conditions), Duration::from_secs(20));
    let severities = |cluster: &TestCluster| {
        let found = found_with(cluster, false, &silent).into_iter().filter(|problem| problem.name == "a0");
        found.map(|problem| problem.severity).collect::<Vec<_>>()
    };
    assert_eq!(severities(&cluster), [Severity::Critical]);
    let change = SchedulingChange::Drain { timeout_millis: None };
    cluster.apply(vec![Command::SetScheduling { agent: agent.clone(), change }]);
    assert_eq!(severities(&cluster), [Severity::Notice]);
    cluster.apply(vec![Command::SetScheduling { agent, change: SchedulingChange::Resume }]);
    cluster.deploy(vec![app("/web", json!({}))]);
    cluster.run(MINUTE);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    cluster.apply(vec![Command::SetScheduling { agent, change }]);
    assert_eq!(severities(&cluster), [Severity::Critical], "it has a task");
}

#[test]
fn a_silent_agent_and_the_apps_that_miss_its_tasks_have_their_problems_since_its_last_message() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(vec![web(json!({"instances": 1}))]);
    cluster.run(MINUTE);
    let agent = cluster.state.agents.keys().next().unwrap().clone();
    let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    let conditions = AgentConditions::from([(agent, Arc::new(condition))]);
    let silent = ObservedConditions::new(Arc::new(conditions), Duration::from_secs(20));
    let problems = found_with(&cluster, false, &silent);
    let since = |name: &str| problems.iter().find(|problem| problem.name == name)?.since;
    let seconds = ["a0", "/web"].map(|name| since(name).map(|since| cluster.now.millis_since(since) / 1000));
    assert_eq!(seconds, [Some(20); 2]);
}

/// The warning came for each app of a drained machine. The app is well, and the agent has a problem of its own.
#[test]
fn an_app_whose_old_task_does_not_end_after_a_drain_has_no_problem() {
    for is_silent in [false, true] {
        let (mut cluster, id) = (TestCluster::new(3, 1), app_id("/web"));
        cluster.deploy(vec![web(json!({"instances": 1}))]);
        cluster.assert_settles_within(MINUTE, &id, 1);
        let agent = cluster.state.tasks_of(&id).next().expect("a task").agent.clone();
        cluster.ignoring_kills.insert(id.clone());
        let change = SchedulingChange::Drain { timeout_millis: None };
        cluster.apply(vec![Command::SetScheduling { agent: agent.clone(), change }]);
        cluster.run(3 * MINUTE);
        let ending = cluster.state.tasks_on(&agent).filter(|task| task.condition == Condition::Killing);
        assert_eq!((ending.count(), cluster.state.tasks_of(&id).count()), (1, 2));
        let silent_since = is_silent.then_some(Duration::ZERO);
        let condition = AgentCondition { silent_since, ..AgentCondition::default() };
        let conditions = AgentConditions::from([(agent, Arc::new(condition))]);
        let observed = ObservedConditions::new(Arc::new(conditions), Duration::from_secs(200));
        let problems = found_with(&cluster, false, &observed);
        assert!(problems.iter().all(|problem| problem.name != "/web"), "{problems:?}");
        assert_eq!(problems.iter().any(|problem| problem.cause == ProblemCause::AgentSilent), is_silent);
    }
}

/// The masters leave its tasks where they are. Programs still see that it may be down.
#[test]
fn an_app_is_unknown_while_no_agent_answers_unless_it_was_down_before() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.failing.insert(app_id("/bad"));
    for app in [web(json!({"instances": 2})), app("/bad", json!({}))] {
        cluster.deploy(vec![app]);
        cluster.run(MINUTE);
    }
    let agents: Vec<AgentId> = cluster.state.agents.keys().cloned().collect();
    for (silent, is_unknown, severity) in
        [(&agents[..1], false, Severity::Warning), (&agents[..], true, Severity::Critical)]
    {
        let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
        let conditions = silent.iter().map(|agent| (agent.clone(), Arc::new(condition.clone())));
        let silent = ObservedConditions::new(Arc::new(conditions.collect()), Duration::from_secs(20));
        let problems = found_with(&cluster, false, &silent);
        let of_app = |name: &str| problems.iter().find(|problem| problem.name == name).expect("a problem");
        let (web, bad) = (of_app("/web"), of_app("/bad"));
        assert_eq!((web.is_unknown, web.severity), (is_unknown, severity), "{web:?}");
        assert_eq!(
            web.reason.to_string().ends_with("(2 tasks affected, possibly still serving)"),
            is_unknown,
            "{web:?}"
        );
        assert_eq!((bad.is_unknown, bad.severity), (false, Severity::Critical), "{bad:?}");
    }
}

/// With one agent left, the other may have failed.
#[test]
fn a_leader_that_hears_no_agent_is_named_with_what_ends_that() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.deploy(vec![web(json!({"instances": 2}))]);
    cluster.run(MINUTE);
    let agents: Vec<AgentId> = cluster.state.agents.keys().cloned().collect();
    for (silent, is_cut_off) in [(&agents[..1], false), (&agents[..], true)] {
        let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
        let conditions = silent.iter().map(|agent| (agent.clone(), Arc::new(condition.clone())));
        let silent = ObservedConditions::new(Arc::new(conditions.collect()), Duration::from_secs(20));
        let mut problems = found_with(&cluster, false, &silent).into_iter();
        let problem = problems.find(|problem| problem.cause == ProblemCause::CutOff);
        assert_eq!(problem.is_some(), is_cut_off);
        let has_advice =
            |problem: Problem| problem.reason.to_string().contains("`clusterctl agents off AGENT`");
        assert!(problem.is_none_or(has_advice));
    }
}

/// Without keys it could not give tasks their secrets as the leader.
#[test]
fn a_master_from_before_the_ca_is_named_until_it_has_keys() {
    let mut cluster = TestCluster::new(0, 1);
    for id in [1, 2] {
        let master = state::testing::master_fixture::entry(id, &format!("m{id}"));
        cluster.state.masters.insert(master.id, master.into());
    }
    assert!(listed(&cluster).is_empty());
    let trust = Arc::make_mut(&mut cluster.state.trust);
    let (certificate, key) = (vec![1], base::ids::KeyId([1; 16]));
    trust.authority =
        Some(keys::AuthorityRecord { certificate, key, sealed_key: Vec::new(), links: Vec::new() });
    trust.master_keys.insert(base::ids::MasterId(1), key);
    let listed: Vec<String> = listed(&cluster).into_iter().map(|(name, _)| name).collect();
    assert_eq!(listed, ["m2"]);
}

/// A forgotten one would hold the cluster at its level for good.
#[test]
fn older_masters_are_named_until_all_read_the_same_level() {
    let mut cluster = TestCluster::new(0, 1);
    let mut named_at = |levels: [u8; 3]| {
        for (id, level) in (1..).zip(levels) {
            let mut master = state::testing::master_fixture::entry(id, &format!("m{id}"));
            master.info.version = format!("0.3.0+level.{level}");
            cluster.state.masters.insert(master.id, master.into());
        }
        found(&cluster, false)
    };
    assert!(named_at([15, 15, 15]).is_empty());
    let problems = named_at([16, 3, 15]);
    let names: Vec<&str> = problems.iter().map(|problem| problem.name.as_str()).collect();
    assert_eq!(names, ["m2", "m3"]);
    for (problem, reads) in problems.iter().zip([3, 15]) {
        // The leader logs no notices, and no alert goes by them.
        assert_eq!(problem.severity, Severity::Notice);
        let reason =
            format!("reads feature level {reads}: the cluster stays at level 3 until all masters read 16");
        assert!(problem.reason.to_string().contains(&reason), "{}", problem.reason);
    }
    assert!(named_at([16, 16, 16]).is_empty());
}
