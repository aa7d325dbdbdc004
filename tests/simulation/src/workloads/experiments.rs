//! I68: a calm cluster protects the shop against each of these mishaps, in time.

use std::sync::Arc;

use serde_json::json;
use state::{
    BackupCommand, BackupSettings, Command, JobCommand, MirrorSetting, MirrorStep, ReplicaRole, VolumeClaim,
    VolumeStep, VolumeTransferKind,
};

use super::shop::{DATA, GROUP, definition};
use super::{Checked, World, require};
use crate::event_bus::SimEvent;

/// Runs those that leave all machines alone, and one that does not.
pub(super) fn run(world: &mut World<'_>) -> Checked {
    let settings = BackupSettings { repository: "repository".to_owned(), ..BackupSettings::default() };
    world.run(Command::Backup(BackupCommand::Enable(Box::new(settings))))?;
    match world.rng.bool() {
        true => roll_back_and_restore(world).and_then(|()| lose_the_queue(world))?,
        false => recreate_with_a_mirror(world)?,
    }
    let protection = json!({"mirror": {"everySeconds": 3}, "failover": {"leaseSeconds": 10}});
    world.release(vec![definition("db", &protection)])?;
    world.expect_mirror(DATA)?;
    world.expect(30_000, "I68", "the database has its lease", |world| {
        world.state().tasks.values().any(|task| task.app.failover.is_some() && task.is_serving())
            && world.state().deployments.is_empty()
    })?;
    world.pass(5_000)?;
    [kill_the_disk, cut_the_power, cut_the_cable][world.rng.usize(..3)](world)
}

impl World<'_> {
    fn claim(&self, id: &str) -> Option<Arc<VolumeClaim>> {
        self.state().volumes.values().find(|claim| claim.path() == id).cloned()
    }

    fn existing(&self, id: &str) -> Checked<Arc<VolumeClaim>> {
        self.claim(id).ok_or_else(|| ("I68", format!("{id} is gone")))
    }

    fn expect_mirror(&mut self, id: &str) -> Checked {
        self.expect(40_000, "I68", "the volume has a mirror", |world| {
            world.claim(id).is_some_and(|claim| claim.copies.mirror.latest.is_some())
        })
    }

    fn expect_deployed(&mut self) -> Checked {
        self.expect(60_000, "I68", "the shop is deployed", |world| world.state().deployments.is_empty())
    }
}

/// A release adds a mirror, and is rolled back. Then a backup is restored, and the shop is taken down and moved.
fn roll_back_and_restore(world: &mut World<'_>) -> Checked {
    world.release(vec![definition("db", &json!({}))])?;
    world.expect_deployed()?;
    world.release(vec![definition("db", &json!({"mirror": {}}))])?;
    world.expect_mirror(DATA)?;
    world
        .expect(10_000, "I68", "the mirror's machine has the image", |world| !world.data.pulled.is_empty())?;
    world.roll_back()?;
    world.expect_deployed()?;
    world.pass(2_000)?;
    let claim = world.existing(DATA)?;
    require(claim.copies.mirror.latest.is_some(), "I68", || "a rollback has ended the mirror".to_owned())?;

    world.back_up()?;
    let mirrored = claim
        .copies
        .mirror
        .complete_copy()
        .and_then(|copy| world.copy(&claim, copy))
        .map_or(0, |copy| copy.writes.len());
    let saved = world.data.repository.first().map_or(0, |(_, writes)| writes.len());
    let best = world.state().volume(&*world.existing(DATA)?).best_replica(None).map(|best| best.role);
    require(saved <= mirrored || best == Some(ReplicaRole::Backup), "I68", || {
        format!("the advice is {best:?}, and the backup is newer")
    })?;
    world.pass(1_000)?;
    require(world.restore(&claim)?, "I68", || "the restore has failed".to_owned())?;
    world.expect_mirror(DATA)?;
    world.pass(5_000)?;

    world.take_down()?;
    world.expect(15_000, "I68", "the mirror has the last writes", |world| {
        let has_all = |claim: Arc<VolumeClaim>| {
            Some(
                world.copy(&claim, claim.copies.mirror.complete_copy()?)?.writes
                    == world.primary(&claim)?.writes,
            )
        };
        world.state().tasks.is_empty() && world.claim(DATA).and_then(has_all) == Some(true)
    })?;

    let claim = world.existing(DATA)?;
    let to = claim.copies.mirror.complete_copy().map(|copy| copy.agent.clone());
    world.ask(&claim, VolumeStep::Begin { kind: VolumeTransferKind::Move, to: to.clone() })?;
    world.expect(30_000, "I68", "the log has moved with the tables", |world| {
        world.claim("/shop/wal").map(|log| log.agent.clone()) == to
    })
}

/// The queue loses its directory, and its owner wipes it. [`World::check_gone`] sees whether the mirror goes too.
fn lose_the_queue(world: &mut World<'_>) -> Checked {
    world.release(vec![definition("queue", &json!({"mirror": {"everySeconds": 1}}))])?;
    world.expect_mirror("/shop/queue")?;
    world.pass(3_000)?;
    world.lose_directory(&*world.existing("/shop/queue")?);
    world.expect(10_000, "I68", "the leader knows that the data is missing", |world| {
        world.queue().is_some_and(|claim| claim.copies.mirror.failure.is_some())
    })?;
    world.wipe_queue()?;
    world.pass(6_000)
}

/// The group is mirrored by a command, loses its volumes, and gets new ones.
fn recreate_with_a_mirror(world: &mut World<'_>) -> Checked {
    world.release(vec![definition("db", &json!({}))])?;
    world.expect_deployed()?;
    let claim = world.existing(DATA)?;
    let mut setting = MirrorSetting::default();
    setting.policy.every_seconds = 3;
    world.ask(&claim, VolumeStep::Mirror(MirrorStep::SetDefault(GROUP.to_owned(), Some(setting))))?;
    world.take_down()?;
    world.delete_volumes()?;
    world.release(vec![definition("db", &json!({}))])?;
    world.expect_mirror(DATA)
}

fn kill_the_disk(world: &mut World<'_>) -> Checked {
    let before = world.existing(DATA)?.agent.clone();
    world.kill_disk(&before, 30_000);
    world.expect(25_000, "I68", "the database has left its dead disk", |world| {
        world.claim(DATA).is_some_and(|claim| claim.agent != before)
    })?;
    world.expect(2_000, "I68", "people have heard of the failover", |world| {
        world.data.announced.iter().any(|volume| volume == DATA)
    })
}

/// All machines lose their power, and that of the database boots last. A batch job is requeued (I65).
fn cut_the_power(world: &mut World<'_>) -> Checked {
    let run = json!({"cpus": 0.01, "cmd": crate::agent::ENDLESS, "docker": {"image": "batch"}, "restart": {"policy": "NEVER", "requeueInterrupted": true}});
    let job =
        state::testing::fixture::job("script", json!({"roles": [{"name": "node", "instances": 3}]}), run);
    let id = job.id.clone();
    world.run(Command::Job(JobCommand::Create { job }))?;
    world.run(Command::Job(JobCommand::Start { job: id.clone(), planned_for: None }))?;
    world.pass(3_000)?;

    let before = world.existing(DATA)?.current_copy();
    let cluster = &mut *world.cluster;
    for master in cluster.masters.values_mut() {
        master.crash(&mut cluster.bus, "power cut");
        cluster.bus.after(5_000, SimEvent::StartMaster(master.id));
    }
    for machine in &mut cluster.machines {
        machine.lose_power(false, &mut cluster.bus);
        cluster.bus.after(
            if machine.id() == Some(&before.agent) { 60_000 } else { 5_000 },
            SimEvent::BootAgent(machine.number),
        );
    }
    world.pass(62_000)?;
    world.run(Command::Job(JobCommand::Remove { job: id, stops_runs: true }))?;
    require(world.existing(DATA)?.current_copy() == before, "I68", || {
        "a slow boot has cost writes".to_owned()
    })
}

/// The database goes on writing on a machine that is cut off, until its lease is over.
fn cut_the_cable(world: &mut World<'_>) -> Checked {
    let before = world.existing(DATA)?.agent.clone();
    world.isolate(&before);
    world.expect(28_000, "I68", "the database has left its machine", |world| {
        world.claim(DATA).is_some_and(|claim| claim.agent != before)
    })
}
