//! I75: updates, drains and moves leave a majority of an app's members serving, however they overlap.

use serde_json::json;
use state::testing::cluster::{id, members};
use state::{Command, Deploy, SchedulingChange, VolumeCommand, VolumeStep, VolumeTransferKind};

use super::{Checked, World, require};

fn serving(world: &World<'_>) -> usize {
    world.state().tasks_of(&id("/db")).filter(|task| task.is_serving()).count()
}

fn release(world: &mut World<'_>, number: u64) -> Command {
    Command::Deploy(world.change(vec![members(json!({"cmd": format!("db {number}")}))]))
}

/// Runs in a third of the clusters that have three machines for it, and leaves them without apps.
pub(super) fn run(world: &mut World<'_>) -> Checked {
    let mut rng = fastrand::Rng::with_seed(world.cluster.seed);
    let agents = Vec::from_iter(
        world.state().agents.values().filter(|it| it.info.role.is_empty()).map(|it| it.id.clone()),
    );
    if rng.u8(..3) != 1 || agents.len() < 3 {
        return Ok(());
    }
    let is_whole = |world: &World<'_>| {
        let state = world.state();
        serving(world) == 3
            && state.deployments.is_empty()
            && state.volumes.values().all(|it| it.copies.transfer.is_none())
    };
    let first = release(world, 0);
    world.run(first)?;
    world.expect(60_000, "I75", "the members run", is_whole)?;
    for round in 1..40 {
        let agent = agents[rng.usize(..agents.len())].clone();
        let command = match (rng.u8(..8), world.state().volumes.keys().nth(rng.usize(..3)).cloned()) {
            (0, _) => release(world, round),
            (1, Some(volume)) => {
                let step = VolumeStep::Begin { kind: VolumeTransferKind::Move, to: Some(agent) };
                Command::Volume(VolumeCommand { volume, id: round, step })
            }
            (2..5, _) => Command::SetScheduling {
                agent,
                change: SchedulingChange::Drain { timeout_millis: Some(rng.u64(..2_000)) },
            },
            _ => Command::SetScheduling { agent, change: SchedulingChange::Resume },
        };
        world.run(command)?;
        let until = world.now() + rng.u64(..2_000);
        while world.now() < until {
            world.step()?;
            require(serving(world) >= 2, "I75", || format!("only {} of 3 members serve", serving(world)))?;
        }
    }
    for agent in agents {
        world.run(Command::SetScheduling { agent, change: SchedulingChange::Resume })?;
    }
    world.expect(120_000, "I75", "all members are back", is_whole)?;
    let removal = Deploy { remove: vec![id("/db")], ..world.change(Vec::new()) };
    world.run(Command::Deploy(removal))?;
    world.expect(60_000, "I75", "the members are gone", |world| world.state().tasks.is_empty())
}
