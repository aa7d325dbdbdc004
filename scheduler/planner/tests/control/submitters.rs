//! Tests of the turns that people take in a group, and of estimates that others could make false.

use base::ids::{GroupId, JobId, RunId};
use serde_json::json;
use state::Requester;

use super::*;

/// Starts runs of `lab.work` in the name of a person, and lets a second pass.
fn start_as(cluster: &mut TestCluster, name: &str, count: usize) -> Vec<RunId> {
    let by = Requester {
        name: name.into(),
        group: GroupId::root(),
        address: None,
        request: String::new(),
        wipes: false,
        overrides_protection: false,
        codes_refusal: false,
    };
    let start = Command::Job(JobCommand::Start { job: JobId::parse("lab.work").unwrap(), planned_for: None });
    let outcomes = cluster.apply(vec![start.requested_by(by); count]);
    cluster.run(1_000);
    let id = |outcome| match outcome {
        Outcome::RunStarted { id } => id,
        other => panic!("{other:?}"),
    };
    outcomes.into_iter().map(id).collect()
}

/// Finishes the run that has had its place longest, and returns its submitter.
fn finish_oldest(cluster: &mut TestCluster) -> String {
    let task = cluster.state.tasks.values().min_by_key(|task| task.staged_at).unwrap().id.clone();
    let name = cluster.state.submitter_of(&task.instance.owner).unwrap().to_string();
    cluster.finish(task.run().unwrap());
    name
}

#[test]
fn people_take_turns_where_only_one_run_fits() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.submit("lab.work", json!({}), json!({"cpus": 4}), 0);
    for name in ["a", "b", "c"] {
        start_as(&mut cluster, name, 10);
    }
    let order: String = (0..9).map(|_| finish_oldest(&mut cluster)).collect();
    assert_eq!(order, "aabcabcab", "the second run had its hold before the others came");
}

#[test]
fn a_second_person_gets_half_of_the_room_despite_a_backlog() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.submit("lab.work", json!({}), json!({}), 0);
    let first = start_as(&mut cluster, "ann", 50);
    let second = start_as(&mut cluster, "bob", 50);
    assert_eq!(second.iter().filter_map(|run| cluster.standing(run.clone()).position).min(), Some(2));
    let order: Vec<String> = (0..24).map(|_| finish_oldest(&mut cluster)).collect();
    assert!((9..=11).contains(&order[4..].iter().filter(|name| *name == "bob").count()), "{order:?}");
    assert_eq!(cluster.placed(first.iter().chain(&second)), 4);
}

#[test]
fn room_that_a_group_will_take_back_is_not_promised_to_another() {
    let mut cluster = TestCluster::new(2, 1);
    for group in ["/nlp", "/vision"] {
        cluster.set_quota(group, &json!({"guarantee": {"cpus": 4}}));
    }
    let submit = |cluster: &mut TestCluster, id: &str, seconds: u32, count| {
        let mut runs = cluster.submit(id, json!({}), json!({"cpus": 2, "maxRunSeconds": seconds}), count);
        cluster.run(1_000);
        runs.pop().unwrap()
    };
    let short = submit(&mut cluster, "vision.a", 20, 1);
    submit(&mut cluster, "vision.b", 600, 1);
    let borrower = submit(&mut cluster, "nlp.grid", 600, 3);
    assert!(cluster.standing(borrower.clone()).estimated_start.is_some(), "nothing else waits");
    let owner = submit(&mut cluster, "vision.c", 600, 1);
    assert_eq!([&borrower, &owner].map(|run| cluster.standing(run.clone()).estimated_start), [None, None]);
    cluster.finish(&short);
    assert_eq!([&borrower, &owner].map(|run| cluster.placed([run])), [0, 1]);
}
