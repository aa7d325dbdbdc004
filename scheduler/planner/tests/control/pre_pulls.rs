//! Tests of pre-pulls: agents pull an image before old tasks end, because the new ones start in their place.

use diagnosis::waits::{Wait, WaitCause, deployment_waits};
use serde_json::{Value, json};
use state::testing::fixture::{app, app_id};

use super::*;
use crate::convergence::{MINUTE, extremes, strategy};

/// Returns a definition of `/web` that runs this image in one task, which ends before the next one starts.
fn web(image: &str, changes: Value) -> App {
    let docker = json!({"image": image, "forcePullImage": false, "privileged": false});
    let mut document = json!({
        "container": {"type": "DOCKER", "docker": docker, "volumes": []},
        "portDefinitions": [{"port": 31_000, "protocol": "tcp"}],
        "requirePorts": true,
        "upgradeStrategy": strategy(0.0, 0.0),
    });
    for (field, value) in changes.as_object().expect("an object") {
        document[field] = value.clone();
    }
    app("/web", document)
}

/// Returns a cluster whose agents have Docker, and the only task of `/web`.
fn settled(agents: usize) -> (TestCluster, AppId, Vec<TaskId>) {
    let mut cluster = TestCluster::with_docker(agents, 1);
    cluster.deploy(vec![web("web:1", json!({}))]);
    cluster.run(MINUTE);
    let id = app_id("/web");
    cluster.assert_settled(&id, 1);
    let before = cluster.ids(&id);
    (cluster, id, before)
}

fn first_wait(cluster: &TestCluster) -> Wait {
    let (deployment, reports) = (cluster.state.deployments.values().next(), cluster.memory.queue_reports());
    deployment_waits(&cluster.state, deployment.expect("a deployment"), &reports, cluster.now).remove(0)
}

/// Runs the cluster for a second, and returns the only request for an image.
fn request(cluster: &mut TestCluster) -> PrePullRequest {
    cluster.run(1_000);
    let mut requests = cluster.take_pre_pulls();
    assert_eq!(requests.len(), 1, "{requests:?}");
    requests.remove(0)
}

#[test]
fn an_old_task_stays_until_the_agent_of_the_next_one_has_its_image() {
    for agents in [1, 3] {
        let (mut cluster, id, before) = settled(agents);
        cluster.deploy(vec![web("web:2", json!({}))]);
        let request = request(&mut cluster);
        cluster.run(MINUTE);
        assert_eq!((cluster.ids(&id), extremes(&cluster, &id)), (before, (1, 1)));
        let host = &cluster.state.agents[&request.agent].info.hostname;
        let wait = first_wait(&cluster);
        let reason = format!("the old task stays until {host} has pulled image web:2");
        assert_eq!((wait.cause, wait.count, wait.reason.to_string()), (WaitCause::Start, 1, reason));
        cluster.answer_pre_pull(&request, Ok(()));
        cluster.assert_settles_within(MINUTE, &id, 1);
        let task = cluster.state.tasks_of(&id).next().unwrap();
        assert_eq!((&task.agent, task.app.version), (&request.agent, request.app.version));
        assert!(cluster.take_pre_pulls().is_empty() && cluster.memory.queue_reports().is_empty());
    }
}

#[test]
fn an_image_that_cannot_be_pulled_stops_the_release_and_keeps_the_old_task() {
    let missing = "cannot pull image web:2: manifest unknown";
    for (answer, failure) in [(Some(missing), missing), (None, "pulling image web:2 takes too long")] {
        let (mut cluster, id, before) = settled(1);
        cluster.deploy(vec![web("web:2", json!({}))]);
        let first = request(&mut cluster);
        if let Some(reason) = answer {
            cluster.answer_pre_pull(&first, Err(StreamError::NotFound(reason.to_owned())));
        }
        cluster.run(10 * MINUTE);
        assert_eq!((cluster.ids(&id), extremes(&cluster, &id)), (before, (1, 1)));
        let wait = first_wait(&cluster);
        let reason = format!("a new task failed on a0: {failure}");
        assert_eq!(
            (wait.cause, wait.needs_decision(), wait.reason.to_string()),
            (WaitCause::Failure, true, reason)
        );
        let advice = wait.advice.as_ref().expect("advice").to_string();
        assert_eq!(advice.starts_with("correct the name of the image"), answer.is_some(), "{advice}");
        // The image was pushed meanwhile.
        let deployment = *cluster.state.deployments.keys().next().unwrap();
        assert_eq!(cluster.apply(vec![Command::RetryDeployment { id: deployment }]), [Outcome::Done]);
        let again = request(&mut cluster);
        cluster.answer_pre_pull(&again, Ok(()));
        cluster.assert_settles_within(MINUTE, &id, 1);
    }
}

/// The second failure would change nothing.
#[test]
fn a_deployment_of_two_apps_without_images_is_stopped_once() {
    let mut cluster = TestCluster::with_docker(1, 1);
    let both = |image: &str| {
        let without_ports = |id| App { id: app_id(id), ..web(image, json!({"portDefinitions": []})) };
        ["/first", "/second"].map(without_ports).to_vec()
    };
    cluster.deploy(both("web:1"));
    cluster.run(MINUTE);
    cluster.deploy(both("web:2"));
    cluster.run(1_000);
    let requests = cluster.take_pre_pulls();
    assert_eq!(requests.len(), 2, "{requests:?}");
    for request in requests {
        cluster.answer_pre_pull(&request, Err(StreamError::NotFound("manifest unknown".to_owned())));
    }
    cluster.run(MINUTE);
    assert_eq!(first_wait(&cluster).cause, WaitCause::Failure);
}

#[test]
fn an_old_task_stays_if_no_agent_could_take_the_next_one() {
    let (mut cluster, id, before) = settled(1);
    cluster.deploy(vec![web("web:2", json!({"cpus": 100}))]);
    cluster.run(MINUTE);
    let reason = first_wait(&cluster).reason.to_string();
    let expected = "the old task keeps running: no agent can take a new one, even without the old one: \
        not enough cpus on the only agent (a0: needs 100.0 cpus";
    assert!(reason.starts_with(expected), "{reason}");
    cluster.run(10 * MINUTE);
    assert_eq!((cluster.ids(&id), first_wait(&cluster).cause), (before, WaitCause::Failure));
}

#[test]
fn an_agent_for_the_next_task_is_looked_for_again_when_a_task_has_ended() {
    let (mut cluster, id, before) = settled(1);
    let other = app("/other", json!({"cpus": 3.5, "taskKillDelaySeconds": 0}));
    cluster.deploy(vec![other.clone()]);
    cluster.assert_settles_within(MINUTE, &other.id, 1);
    cluster.deploy(vec![web("web:2", json!({"cpus": 1}))]);
    cluster.run(2_000);
    cluster.run(20_000);
    // Each round is a pass of the control loop.
    assert!(cluster.counts.len() < 5, "{} passes, though nothing has changed", cluster.counts.len());
    assert!(cluster.take_pre_pulls().is_empty() && cluster.ids(&id) == before);
    cluster.deploy(vec![App { instances: 0, ..other }]);
    cluster.run(5_000);
    let requests = cluster.take_pre_pulls();
    assert_eq!(requests.len(), 1, "{requests:?}");
    cluster.answer_pre_pull(&requests[0], Ok(()));
    cluster.assert_settles_within(MINUTE, &id, 1);
}

#[test]
fn another_agent_is_asked_when_the_first_one_is_gone() {
    let (mut cluster, id, _) = settled(3);
    cluster.deploy(vec![web("web:2", json!({}))]);
    let first = request(&mut cluster);
    cluster
        .apply(vec![Command::SetScheduling { agent: first.agent.clone(), change: SchedulingChange::Cordon }]);
    cluster.answer_pre_pull(&first, Err(StreamError::Unavailable("the session has ended".to_owned())));
    let second = request(&mut cluster);
    assert_ne!(second.agent, first.agent);
    cluster.answer_pre_pull(&second, Ok(()));
    cluster.run(MINUTE);
    assert!(cluster.state.tasks_of(&id).all(|task| task.agent == second.agent));
}

#[test]
fn agents_that_pull_an_image_are_chosen_again_when_another_one_is_gone() {
    for seed in 0..5 {
        let mut cluster = TestCluster::with_docker(8, seed);
        cluster.deploy(vec![web("web:1", json!({"instances": 3}))]);
        cluster.run(MINUTE);
        cluster.deploy(vec![web("web:2", json!({"instances": 3}))]);
        cluster.run(1_000);
        let requests = cluster.take_pre_pulls();
        assert_eq!(requests.len(), 3);
        let gone = requests[0].agent.clone();
        cluster.apply(vec![Command::SetScheduling { agent: gone, change: SchedulingChange::Cordon }]);
        let error = StreamError::Unavailable("the session has ended".to_owned());
        cluster.answer_pre_pull(&requests[0], Err(error));
        request(&mut cluster);
    }
}

/// They pull it themselves, while the old ones serve.
#[test]
fn no_image_is_asked_for_before_tasks_that_start_beside_the_old_ones() {
    let mut fields = json!({"instances": 2, "requirePorts": false, "taskKillDelaySeconds": 0});
    fields["upgradeStrategy"] = strategy(0.5, 0.5);
    let mut cluster = TestCluster::with_docker(3, 1);
    for image in ["web:1", "web:2"] {
        cluster.deploy(vec![web(image, fields.clone())]);
        cluster.assert_settles_within(MINUTE, &app_id("/web"), 2);
        assert!(cluster.take_pre_pulls().is_empty(), "{image}");
    }
}

/// Its successor runs: the new task, or the one that the watched task was to replace.
#[test]
fn no_image_is_asked_for_when_a_watched_old_task_ends() {
    for (healthy, over) in [(0.0, 0.0), (1.0, 1.0)] {
        let (mut cluster, id, _) = settled(3);
        cluster.answers_pre_pulls = true;
        let mut upgrade = strategy(healthy, over);
        upgrade["minHealthySeconds"] = json!(3_600);
        cluster.deploy(vec![web("web:2", json!({"upgradeStrategy": upgrade}))]);
        cluster.run(MINUTE);
        assert!(cluster.state.tasks_of(&id).any(|task| task.watched_since.is_some()));
        cluster.answers_pre_pulls = false;
        let next = web("web:3", json!({"upgradeStrategy": strategy(1.0, 1.0)}));
        cluster.change(vec![next], |deploy| deploy.force = true);
        cluster.assert_settles_within(MINUTE, &id, 1);
        assert!(cluster.take_pre_pulls().is_empty());
    }
}

/// No deployment could be stopped, so the image is asked for again.
#[test]
fn a_task_leaves_a_drained_agent_when_another_one_has_the_image() {
    let (mut cluster, id, before) = settled(3);
    let agent = cluster.state.tasks[&before[0]].agent.clone();
    cluster.apply(vec![Command::SetScheduling {
        agent: agent.clone(),
        change: SchedulingChange::Drain { timeout_millis: None },
    }]);
    let first = request(&mut cluster);
    cluster.answer_pre_pull(&first, Err(StreamError::NotFound("no such image".to_owned())));
    cluster.run(MINUTE / 2);
    assert!(cluster.ids(&id) == before && cluster.take_pre_pulls().is_empty());
    cluster.run(MINUTE);
    let second = request(&mut cluster);
    assert_ne!(second.agent, agent);
    cluster.answer_pre_pull(&second, Ok(()));
    cluster.run(MINUTE);
    assert!(cluster.state.tasks_of(&id).all(|task| task.agent == second.agent));
    cluster.assert_settled(&id, 1);
}

/// Another agent is less used by then, and does not have the image.
#[test]
fn a_task_goes_to_the_agent_with_its_image_beside_another_task_of_its_app() {
    let mut cluster = TestCluster::with_docker(3, 1);
    let agents: Vec<AgentId> = cluster.state.agents.keys().cloned().collect();
    let schedule = |agent: &AgentId, change| Command::SetScheduling { agent: agent.clone(), change };
    cluster.apply(vec![schedule(&agents[2], SchedulingChange::Cordon)]);
    cluster.deploy(vec![web("web:1", json!({"instances": 2, "portDefinitions": []}))]);
    cluster.run(MINUTE);
    cluster.apply(vec![schedule(&agents[0], SchedulingChange::Drain { timeout_millis: None })]);
    let request = request(&mut cluster);
    assert_eq!(request.agent, agents[1]);
    cluster.apply(vec![schedule(&agents[2], SchedulingChange::Resume)]);
    cluster.answer_pre_pull(&request, Ok(()));
    cluster.run(MINUTE);
    let id = app_id("/web");
    cluster.assert_settled(&id, 2);
    assert!(cluster.state.tasks_of(&id).all(|task| task.agent == agents[1]));
}
