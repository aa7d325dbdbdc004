//! I72: the forecast for the loss of a machine is what its loss then does. I73: some ingress is always ready, and the hook job is
//! never told of none.

use std::collections::BTreeSet;
use std::time::Duration;

use base::ids::AgentId;
use diagnosis::forecast::{Fate, fates_after_loss};
use planner::control::ControlSettings;
use planner::front_door::{FrontDoor, hook_variables};
use planner::placement::AgentIndex;
use serde_json::json;
use state::agent_condition::NO_CONDITIONS;
use state::testing::cluster::app;
use state::{Command, Deploy, MachineCommand, MachineRecord, MachineWork, Presence, SchedulingChange, State};

use super::{Checked, World, require};

const APPS: u64 = 12;

/// Runs in every third cluster, which it leaves empty.
pub(super) fn run(world: &mut World<'_>) -> Checked {
    let mut rng = fastrand::Rng::with_seed(world.cluster.seed);
    if rng.u8(..3) > 0 {
        return Ok(());
    }
    drain_all(world)?;
    lose_the_fullest(world, &mut rng)
}

fn drain_all(world: &mut World<'_>) -> Checked {
    let (agents, mut door) = (world.state().agents, FrontDoor::default());
    for (count, agent) in (1..).zip(agents.values()) {
        let record = MachineRecord { unfinished: Some(MachineWork::Removal), ..MachineRecord::default() };
        world.run(Command::Machine(MachineCommand::Describe { ip: agent.info.ip, record }))?;
        world.run(Command::SetScheduling {
            agent: agent.id.clone(),
            change: SchedulingChange::Drain { timeout_millis: None },
        })?;
        let open = door.choose(&world.state(), &BTreeSet::new(), Duration::ZERO);
        world.run(Command::Machine(MachineCommand::OpenDoors(open)))?;
        let (withdrawn, told) = (world.state().withdrawn_ingresses().len(), hook_variables(&world.state()));
        require(withdrawn == count % agents.len() && told.is_some(), "I73", || {
            format!("{count} machines are drained and {withdrawn} withdrawn, and the hook is told {told:?}")
        })?;
    }
    for agent in agents.keys().cloned() {
        world.run(Command::SetScheduling { agent, change: SchedulingChange::Resume })?;
    }
    Ok(())
}

fn all_serve(state: &State, without: Option<&AgentId>) -> bool {
    let serving = state.tasks.values().filter(|task| task.is_serving() && Some(&task.agent) != without);
    serving.count() as u64 == APPS && state.deployments.is_empty()
}

fn lose_the_fullest(world: &mut World<'_>, rng: &mut fastrand::Rng) -> Checked {
    let fields = json!({"mem": 128, "cpus": 0.1, "instances": 1, "resourceLimits": {"mem": "unlimited"}});
    let apps = Vec::from_iter((0..APPS).map(|number| app(&format!("/sized-{number}"), fields.clone())));
    let ids = Vec::from_iter(apps.iter().map(|app| app.id.clone()));
    let open = world
        .state()
        .agents
        .values()
        .filter(|it| it.info.role.is_empty())
        .map(|it| it.info.capacity.mem_mib)
        .sum::<u64>();
    let mean = open * rng.u64(45..85) / 100 / APPS;
    let sizes = Vec::from_iter(ids.iter().map(|id| (id.clone(), Some(mean * rng.u64(50..150) / 100))));
    // Half of the estimates come when their tasks run.
    world.run(Command::Machine(MachineCommand::Estimate(sizes[..sizes.len() / 2].to_vec())))?;
    let deploy = world.change(apps);
    world.run(Command::Deploy(deploy))?;
    world.expect(60_000, "I72", "the apps run", |world| all_serve(&world.state(), None))?;
    world.run(Command::Machine(MachineCommand::Estimate(sizes)))?;

    let before = world.state();
    let Some(lost) = before.agents.values().max_by_key(|agent| agent.expected_mib()) else { return Ok(()) };
    let options = ControlSettings::default().plan_options(&NO_CONDITIONS, before.now);
    let fates = fates_after_loss(&mut AgentIndex::default(), &before, lost, options);
    world.isolate(&lost.id);
    world.expect(25_000, "I72", "the agent is lost", |world| {
        world.state().agents[&lost.id].presence == Presence::Lost
    })?;
    world.run(Command::Expunge { tasks: lost.tasks.iter().cloned().collect() })?;
    world
        .expect(60_000, "I72", "the apps have returned", |world| all_serve(&world.state(), Some(&lost.id)))?;
    let is_short = world.state().agents.values().any(|agent| {
        agent.expected_mib() > agent.info.capacity.mem_mib.max(before.agents[&agent.id].expected_mib())
    });
    require(
        fates.len() == lost.tasks.len() && is_short == fates.values().any(Fate::lacks_room),
        "I72",
        || format!("a machine is short of memory: {is_short}; the forecast was {fates:?}"),
    )?;

    let removal = Deploy { remove: ids, ..world.change(Vec::new()) };
    world.run(Command::Deploy(removal))?;
    world.pass(30_000)?;
    world.expect(60_000, "I72", "the machine is back, and the apps are gone", |world| {
        let state = world.state();
        state.tasks.is_empty() && state.agents[&lost.id].presence == Presence::NotLost
    })
}
