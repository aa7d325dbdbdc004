//! Tests of what pods, and apps that run once on each agent, require.

use spec::app::{Pod, PodContainer, PodImage};

use super::*;

/// Returns a pod of a process and a container with an image.
fn mixed_pod() -> App {
    let with_image = PodContainer { image: Some(PodImage::default()), ..PodContainer::default() };
    let pod = Pod { containers: vec![PodContainer::default(), with_image], ..Pod::default() };
    App { pod: Some(pod.into()), ..app("/pod", json!({})) }
}

#[test]
fn a_pod_needs_the_runtimes_of_all_containers_and_an_agent_that_knows_pods() {
    let missing = || Some("missing".to_owned());
    for (version, docker, process, fits) in [
        ("0.4.0", None, None, true),
        ("0.4.0", missing(), None, false),
        ("0.4.0", None, missing(), false),
        ("0.3.0", None, None, false),
        ("0.3.0+protocol.8", None, None, false),
    ] {
        let (mut state, mut agent) = (cluster(&[]), info("a", ""));
        let lacks_runtime = docker.is_some() || process.is_some();
        (agent.version, agent.runtimes.docker, agent.runtimes.process) =
            (version.to_owned(), docker, process);
        add_agent(&mut state, agent);
        let pod = add_app(&mut state, mixed_pod());
        let plan = plan(&state, &pod, 1, 1);
        assert_eq!(plan.placements.len(), usize::from(fits), "{plan:?}");
        assert_eq!(plan.failures.iter().any(|(_, failure)| failure.without_runtime == 1), lacks_runtime);
    }
}

#[test]
fn an_agent_with_any_task_of_a_per_agent_app_gets_no_other() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    let old = add_app(&mut state, app("/x", json!({"cpus": 0.1})));
    add_task(&mut state, &old, &AgentId::new("a"), &[]);
    let version = old.version.plus_millis(1);
    let new = Arc::new(App { per_agent: true, version, version_info: None, ..App::clone(&old) });
    let plan = plan(&state, &new, 3, 1);
    assert_eq!(spread(&plan), [("b", 1), ("c", 1)].into());
    let failure = &plan.failures[0].1;
    assert_eq!(failure.rejects.declined[Reason::UnfulfilledConstraint as usize], 3);
    assert_eq!(failure.sample[0].detail.to_string(), "the agent has a task of the app already (perAgent)");
    let checked: Vec<_> = state.agents.values().map(|agent| check(&state, &new, agent, &[])).collect();
    assert_eq!(checked, [Err(Reason::UnfulfilledConstraint), Ok(()), Ok(())]);
}

#[test]
fn a_pod_with_sidecars_needs_an_agent_that_starts_them() {
    for (version, placed) in [("0.4.0", 0), ("0.4.0+protocol.9", 0), ("0.5.0", 1)] {
        let (mut state, mut agent, mut pod) = (cluster(&[]), info("a", ""), mixed_pod());
        (agent.version, agent.runtimes.docker, agent.runtimes.process) = (version.to_owned(), None, None);
        add_agent(&mut state, agent);
        pod.pod.as_mut().unwrap().sidecars.push(PodContainer::default());
        let pod = add_app(&mut state, pod);
        assert_eq!(plan(&state, &pod, 1, 1).placements.len(), placed, "{version}");
    }
}
