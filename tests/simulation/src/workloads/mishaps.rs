//! Faults of disks that must not meet those of the nemesis, in a small cluster of their own.
//!
//! I88: no acknowledged change is lost when the last records of a minority of logs are damaged. I89: after a power cut that tears
//! the writes of any masters, the cluster returns by itself. I90: a clone never gets the id or a task of its original.

use serde_json::json;
use state::testing::cluster::{app, id};
use state::{Command, State};

use super::{Checked, World, require};
use crate::agent::CloneKind;
use crate::cluster::{SimCluster, SimPlan};
use crate::queue::Millis;

/// Time for an election, and for all masters to catch up.
const RETURN_MILLIS: Millis = 20_000;
const DAMAGE_ROUNDS: usize = 2;

/// Replaces the cluster by a new one, and puts each fault to it.
pub(crate) fn run(cluster: &mut SimCluster) {
    let masters = [3, 5, 3, 1][cluster.seed as usize % 4];
    cluster.begin_anew(SimPlan { masters, agents: 2, ..SimPlan::for_workloads(cluster.seed) });
    if let Err((invariant, text)) = run_all(&mut World::new(cluster)) {
        cluster.bus.checks.fail(cluster.bus.now, invariant, text);
    }
}

fn run_all(world: &mut World<'_>) -> Checked {
    world.expect(30_000, "I13", "the agents have joined", |world| world.state().agents.len() == 2)?;
    cut_power(world)?;
    if world.cluster.masters.len() > 1 {
        (0..DAMAGE_ROUNDS).try_for_each(|round| damage_logs(world, round))?;
    }
    clone_machine(world)
}

fn shuffled_masters(world: &mut World<'_>) -> Vec<u64> {
    let mut ids: Vec<u64> = world.cluster.masters.keys().copied().collect();
    world.rng.shuffle(&mut ids);
    ids
}

fn crash(world: &mut World<'_>, ids: &[u64]) {
    let SimCluster { masters, bus, .. } = &mut *world.cluster;
    masters.values_mut().filter(|it| ids.contains(&it.id)).for_each(|master| master.crash(bus, "power cut"));
}

fn start(world: &mut World<'_>, ids: &[u64]) {
    let SimCluster { masters, bus, .. } = &mut *world.cluster;
    masters.values_mut().filter(|it| ids.contains(&it.id)).for_each(|master| master.start(bus));
}

fn has_returned(world: &World<'_>) -> bool {
    let masters = || world.cluster.masters.values();
    masters().all(|master| !master.disk.is_in_doubt())
        && masters().filter_map(|master| master.process.as_ref()).any(|process| process.is_leading())
}

/// Lets time pass, and checks after each event that `broken` finds nothing.
fn watch(
    world: &mut World<'_>,
    millis: Millis,
    invariant: &'static str,
    broken: impl Fn(&mut World<'_>) -> Option<String>,
) -> Checked {
    let until = world.now() + millis;
    while world.now() < until {
        world.step()?;
        if let Some(text) = broken(world) {
            return Err((invariant, text));
        }
    }
    Ok(())
}

fn cut_power(world: &mut World<'_>) -> Checked {
    let all = shuffled_masters(world);
    let torn = if world.rng.bool() { all.len() } else { world.rng.usize(1..=all.len()) };
    world.cluster.bus.stats.count_fault("power cut with torn writes");
    crash(world, &all);
    all[..torn].iter().for_each(|id| world.cluster.masters[id].disk.tear());
    for id in all {
        let pause = world.rng.u64(..800);
        world.pass(pause)?;
        start(world, &[id]);
    }
    world.expect(RETURN_MILLIS, "I89", "the masters are back after the power cut", has_returned)
}

/// A bare majority acknowledges an app, and crashes. Those with damaged logs start first, with the masters that were off.
fn damage_logs(world: &mut World<'_>, round: usize) -> Checked {
    let all = shuffled_masters(world);
    let (absent, present) = all.split_at(all.len() / 2);
    crash(world, absent);
    let name = format!("/acknowledged-{round}");
    let change = world.change(vec![app(&name, json!({"instances": 0}))]);
    world.run(Command::Deploy(change))?;
    crash(world, present);

    world.cluster.bus.stats.count_fault("last records damaged");
    let (damaged, whole) = present.split_at(world.rng.usize(1..=absent.len()));
    for id in damaged {
        let commits = if world.rng.bool() { 1 } else { world.rng.usize(2..=6) };
        world.cluster.masters[id].disk.damage_last_commits(commits);
    }
    let lost_by_leader = |world: &mut World<'_>| {
        let leader = world.cluster.leader()?;
        if leader.state().apps.contains_key(&id(&name)) {
            return None;
        }
        Some(format!("m{} leads without {name}, which {whole:?} have on whole disks", leader.id()))
    };
    world.pass(500)?;
    start(world, absent);
    for _ in 0..2 {
        crash(world, damaged);
        start(world, damaged);
        watch(world, 2_000, "I88", lost_by_leader)?;
    }
    start(world, whole);
    watch(world, 2_000, "I88", lost_by_leader)?;
    world.expect(RETURN_MILLIS, "I88", "the damaged logs are repaired", has_returned)?;
    lost_by_leader(world).map_or(Ok(()), |text| Err(("I88", text)))
}

fn serving(state: &State) -> usize {
    state.tasks.values().filter(|task| task.is_serving()).count()
}

/// The clone's service starts it every second, while the original restarts or reboots, and the leader changes.
fn clone_machine(world: &mut World<'_>) -> Checked {
    let change =
        world.change(vec![app("/db", json!({"instances": 2, "constraints": [["hostname", "UNIQUE"]]}))]);
    world.run(Command::Deploy(change))?;
    world.expect(60_000, "I13", "the tasks run", |world| serving(&world.state()) == 2)?;
    let kinds = [CloneKind::OtherHardware, CloneKind::OtherDirectory, CloneKind::OtherSettings];
    let (kind, clone) = (kinds[world.cluster.seed as usize % kinds.len()], world.cluster.machines.len());
    world.cluster.bus.stats.count_fault("machine cloned");
    let SimCluster { machines, bus, .. } = &mut *world.cluster;
    let original_id = machines[0].id().cloned();
    machines.push(machines[0].cloned(clone, kind));
    machines[clone].boot(bus);
    if kind == CloneKind::OtherSettings {
        // Nothing but a meeting with the original reveals this one.
        world.pass(1_000)?;
        world.expect(60_000, "I90", "the clone has stopped", |world| {
            !world.cluster.machines[clone].has_process()
        })?;
    }

    if world.rng.bool() {
        let leader = Vec::from_iter(world.cluster.leader().map(|process| process.id()));
        crash(world, &leader);
        start(world, &leader);
    }
    let reboots = world.rng.bool();
    let SimCluster { machines, bus, .. } = &mut *world.cluster;
    if reboots {
        machines[0].lose_power(false, bus);
    } else {
        machines[0].crash(4_000, bus);
    }
    let clone_in_use = |world: &mut World<'_>| {
        let machine = &world.cluster.machines[clone];
        if !machine.is_connected() && machine.containers().is_empty() {
            return None;
        }
        Some(format!("a clone ({kind:?}) has taken the place of its original"))
    };
    for _ in 0..4 {
        let SimCluster { machines, bus, .. } = &mut *world.cluster;
        machines[clone].start(&[], bus);
        watch(world, 1_000, "I90", clone_in_use)?;
    }
    world.cluster.machines[0].boot(&mut world.cluster.bus);
    world.expect(30_000, "I90", "the original is back", |world| world.cluster.machines[0].is_connected())?;
    require(world.cluster.machines[0].id() == original_id.as_ref(), "I90", || {
        "the original has a new id".to_owned()
    })
}
