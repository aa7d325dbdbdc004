//! Tests of plans for runs with roles whose instances have persistent volumes.

use base::ids::{InstanceId, RunId, TaskId};
use serde_json::Value;
use spec::primitives::resources::Resources;
use spec::task::volumes::VolumeKey;
use state::VolumeClaim;
use uuid::Uuid;

use super::*;

/// Returns the definition of a role whose instances have a volume and all the same port, and the claim of one of them, whose
/// data is on `a`.
fn worker(run: Value) -> (Arc<App>, Arc<VolumeClaim>) {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let role =
        json!({"name": "worker", "instances": 2, "portDefinitions": [{"port": 18_001}], "volumes": [volume]});
    let job = job("train", json!({"roles": [role]}), run);
    let run: RunId = "train/20200101120000abcde".parse().unwrap();
    let instance = InstanceId { owner: run.clone().into(), uuid: Uuid::from_u128(1) };
    let task = TaskId { instance, incarnation: 1 };
    let claim = VolumeClaim {
        agent: AgentId::new("a"),
        reserved: Resources { disk_mib: 10, ..Resources::default() },
        has_data: true,
        used_at: NOW,
        is_released: false,
        keeps_data: false,
        index: 1,
        copies: Default::default(),
        job_key: Some(VolumeKey::of_job(&job.id, "worker-1", &task).into()),
        task,
    };
    (job.role_definition(&run, 0).into(), claim.into())
}

fn plan_gang(with_data: &[(Arc<App>, Arc<VolumeClaim>)], roles: &[TaskDemand], seed: u64) -> PlacementPlan {
    let state = cluster(&[("a", ""), ("b", "")]);
    let demands = [Demand { with_data, ..gang(roles) }];
    let options = plan_options(PlacementPolicy::default(), seed);
    place_all(&mut AgentIndex::default(), &state, &demands, &[], options).remove(0)
}

#[test]
fn an_instance_is_placed_where_its_data_is_before_another_one_takes_its_port() {
    let (worker, claim) = worker(json!({}));
    for seed in 0..20 {
        let roles = [TaskDemand { app: worker.clone(), count: 1 }];
        let with_data = [(worker.clone(), claim.clone())];
        let plan = plan_gang(&with_data, &roles, seed);
        let agents: Vec<_> = plan.placements.iter().map(|placement| placement.agent.as_str()).collect();
        assert_eq!(agents, ["a", "b"], "{seed}");
    }
}

#[test]
fn a_run_takes_no_places_while_the_agent_with_its_data_has_no_room() {
    let roles = [TaskDemand { app: Arc::new(app("/small", json!({"cpus": 1}))), count: 1 }];
    let with_data = [worker(json!({"cpus": 5}))];
    let plan = plan_gang(&with_data, &roles, 1);
    assert_eq!(plan.placements, []);
    let reasons: BTreeSet<_> = plan.failures[0].1.sample.iter().map(|unfit| unfit.reasons[0]).collect();
    let expected = [Reason::NoCorrespondingReservationFound, Reason::InsufficientCpus];
    assert_eq!(reasons, expected.into());
}
