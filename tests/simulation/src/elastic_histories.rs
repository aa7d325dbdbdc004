//! I85: an elastic run works with a size within its range, and takes no place beyond the maximum of its group.
//!
//! Tenants of the simulated cluster have elastic runs too, but those seldom last through several changes. Here one run lasts for minutes
//! beside a service that is scaled at random, under the real control loop. Leaders change, and their last commands arrive late.

use std::sync::Arc;

use base::ids::{GroupId, RunId};
use base::time::Timestamp;
use fastrand::Rng;
use planner::control::{ControlSettings, LeaderMemory, reconcile};
use serde_json::json;
use spec::quota::Quota;
use spec::wire::TaskState;
use state::testing::cluster::{TestState, info_with_disk};
use state::testing::fixture::{app, job};
use state::{AccessCommand, Command, Condition, JobCommand, State, Task};

/// Each has ten seconds, and a leader of its own.
const ROUNDS: usize = 12;
const MIN: u32 = 3;
const MAX: u32 = 9;

/// Runs the history of a seed, on two agents with room for five tasks each.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let (mut rng, mut cluster) = (Rng::with_seed(seed), TestState::new(0));
    for _ in 0..2 {
        cluster.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    }
    let allowed = rng.u32(MIN..=MAX + 1);
    let quota = Quota::create(&json!({"maximum": {"cpus": 2 * allowed}})).ok();
    cluster.run(Command::Access(AccessCommand::SetQuota {
        group: GroupId::parse("/lab").expect("a path"),
        quota,
    }));
    let roles = json!([{"name": "worker", "instances": MIN, "maxInstances": MAX, "growAfterSeconds": 2}]);
    cluster
        .run_job(JobCommand::Create { job: job("lab.train", json!({"roles": roles}), json!({"cpus": 2})) });
    let run = cluster.start("lab.train");

    let mut late = Vec::new();
    for _ in 0..ROUNDS {
        let web = app("/web", json!({"cpus": 2, "priority": 1, "instances": rng.u32(0..=9)}));
        let change = cluster.change(vec![web]);
        cluster.run(Command::Deploy(state::Deploy { force: true, ..change }));

        let mut leader = LeaderMemory::default();
        leader.mark_all_dirty(&cluster.state);
        for step in 0..10 {
            cluster.advance(1_000);
            let now = Timestamp::from_millis(cluster.at);
            let mut commands =
                reconcile(&cluster.state, &mut leader, now, seed, &ControlSettings::default()).commands;
            if step == 9 {
                commands = std::mem::replace(&mut late, commands);
            }
            commands.extend(cluster.state.tasks.values().filter_map(|task| answer(&cluster, task)));
            for command in commands {
                cluster.run(command);
                let (index, events) = (cluster.state.index, cluster.events.clone());
                leader.on_applied(&state::AppliedEntry { index, previous_index: index - 1, at: now, events });
                check(&cluster.state, &run, allowed)?;
            }
        }
    }
    crate::replay::check(State::default(), &mut cluster)
}

/// Returns the next report of the agent on a task.
fn answer(cluster: &TestState, task: &Arc<Task>) -> Option<Command> {
    let state = match task.condition {
        Condition::Provisioned if !task.waits_to_start => TaskState::Running,
        Condition::Killing => TaskState::Killed,
        _ => return None,
    };
    let reports = vec![cluster.task_report(&task.id, task.seq + 1, state)];
    Some(Command::Report { agent: task.agent.clone(), complete: false, reports })
}

fn check(state: &State, run: &RunId, allowed: u32) -> Result<(), String> {
    let found = state.runs.get(run).ok_or("a change of size has ended the run")?;
    let places = state.tasks_of_run(run).count() as u32;
    let size = found.info.sizes.last().map_or(0, |change| change.instances);
    if places > allowed || size > 0 && !(MIN..=MAX).contains(&size) {
        return Err(format!(
            "the run has {places} places and the size {size}, and its quota allows {allowed}"
        ));
    }
    Ok(())
}
