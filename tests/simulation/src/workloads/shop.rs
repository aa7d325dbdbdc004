//! A project with a database on two shared volumes, apps that connect a third, and a queue with a volume of its own. Its owner
//! deploys, rolls back, moves, drains, fails over, restores and wipes it, whether or not that is wise.

use std::sync::Arc;

use base::ids::{AgentId, AppId, GroupId};
use serde_json::{Value, json};
use spec::app::App;
use spec::task::volumes::VolumeKey;
use spec::validation::features::Features;
use spec::wire::MachineConditions;
use state::{
    BackupCommand, Command, Deploy, FailoverGround, GroupDeploy, GroupRequest, KillReason, MirrorStep,
    Outcome, Presence, ReleaseRequest, SchedulingChange, VolumeClaim, VolumeCommand, VolumeStep,
    VolumeTransferKind,
};

use super::volume_leader::ORIGIN;
use super::{Checked, Workload, World, by_person, require};
use crate::agent::copies::Writes;
use crate::event_bus::SimEvent;
use crate::nemesis::NemesisAction;

pub(super) const GROUP: &str = "/shop";
pub(super) const DATA: &str = "/shop/data";
/// The apps with their shared volumes. Their first letters differ.
const APPS: [(&str, &[&str]); 4] =
    [("db", &["data", "wal"]), ("queue", &[]), ("web", &["uploads"]), ("importer", &["uploads", "data"])];
/// The letter in the writes of the second cluster.
const STRANGER: char = '!';

/// Returns the definition of an app with these further fields.
pub(super) fn definition(name: &str, fields: &Value) -> App {
    let volumes = APPS.iter().find(|(known, _)| *known == name).expect("it is an app of the shop").1;
    let mounts: Value =
        volumes.iter().map(|name| json!({"name": name, "target": format!("/{name}")})).collect();
    let own = volumes
        .is_empty()
        .then(|| json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]));
    let mut document = json!({"id": format!("{GROUP}/{name}"), "cpus": 0.1, "mem": 32, "portDefinitions": [{"port": 0}],
        "container": {"docker": {"image": name}, "volumes": own}, "sharedVolumes": mounts, "maxLaunchDelaySeconds": 2,
        "routes": [{"host": format!("{name}.test")}], "taskKillDelaySeconds": 0, "taskKillGracePeriodSeconds": 3});
    fields.as_object().into_iter().flatten().for_each(|(key, value)| document[key] = value.clone());
    spec::app::create(&document, &Features::default()).expect("a valid definition")
}

pub(super) struct Shop;

impl Workload for Shop {
    fn step(&mut self, world: &mut World<'_>) -> Checked {
        let state = world.state();
        let agent = world.rng.choice(state.agents.keys()).expect("agents have joined").clone();
        let choice = world.rng.u32(..200);
        if choice < 8 || state.apps_below(GROUP).next().is_none() && choice < 60 {
            return self.deploy(world);
        }
        let Some(claim) = world.rng.choice(state.volumes.values()).cloned() else { return Ok(()) };
        let begin = |kind, to| VolumeStep::Begin { kind, to };
        match choice {
            8 => world.take_down(),
            9 => world.take_down().and_then(|()| world.delete_volumes()),
            10..13 => world.roll_back(),
            13..19 => world.ask(&claim, begin(VolumeTransferKind::Move, Some(agent))),
            19 => world.revert(&claim),
            20..22 => world.drain(&claim.agent),
            22..30 => world.run(Command::SetScheduling { agent, change: SchedulingChange::Resume }).map(drop),
            30..42 => world.fail_over(&claim),
            42..46 => world.back_up(),
            46..50 => world.restore(&claim).map(drop),
            50..52 => world.wipe_queue(),
            52..55 => world.cut_off(&claim),
            _ => {
                match choice {
                    55 => world.lose_directory(&claim),
                    56 => world.kill_disk(&claim.agent, 20_000),
                    _ => {}
                }
                Ok(())
            }
        }
    }

    fn settle(&mut self, world: &mut World<'_>) -> Checked {
        world.take_down()
    }
}

impl Shop {
    fn deploy(&mut self, world: &mut World<'_>) -> Checked {
        let has_leases = world.rng.u8(..3) > 0;
        let mut apps = Vec::new();
        for (name, _) in APPS
            .iter()
            .filter(|(name, _)| *name != "importer" || world.now().is_multiple_of(2))
            .collect::<Vec<_>>()
        {
            let failover = has_leases.then(|| json!({"leaseSeconds": 10, "maxAgeSeconds": 90}));
            let mirror = (world.rng.u8(..8) > 0).then(|| json!({"everySeconds": 3}));
            apps.push(definition(name, &json!({"mirror": mirror, "failover": failover})));
        }
        world.release(apps)
    }
}

impl World<'_> {
    fn change_shop(&mut self, deploy: Deploy, request: GroupRequest) -> Checked {
        let mut release = ReleaseRequest::default();
        if self.state().feature_level().reads_newest() {
            release.note.repository = "root:shop".to_owned();
        }
        let (address, release) = (GroupId::parse(GROUP).expect("a path"), Some(release));
        let change =
            GroupDeploy { parts: Default::default(), deploy, request, address, if_match: None, release };
        self.run(by_person(change)).map(drop)
    }

    pub(super) fn release(&mut self, apps: Vec<App>) -> Checked {
        self.note("deploys the shop");
        let deploy = self.change(apps);
        self.change_shop(deploy, GroupRequest::Apps)
    }

    /// Goes back to the release before the last one.
    pub(super) fn roll_back(&mut self) -> Checked {
        let (state, group) = (self.state(), GroupId::parse(GROUP).expect("a path"));
        let earlier = state.releases_of_group(&group).iter().nth_back(1);
        let Some((put, remove)) = earlier.and_then(|release| state.return_to(&group, release)) else {
            return Ok(());
        };
        self.note("rolls the shop back");
        let deploy = Deploy { put, remove, ..self.change(Vec::new()) };
        self.change_shop(deploy, GroupRequest::ReturnApps)
    }

    pub(super) fn take_down(&mut self) -> Checked {
        self.note("takes the shop down");
        let deploy = self.change(Vec::new());
        let (before, group) = (self.state(), GroupId::parse(GROUP).expect("a path"));
        self.change_shop(deploy, GroupRequest::Remove { group: group.clone() })?;

        let after = self.state();
        let has_volumes = after.volumes.keys().any(|key| key.shared_id().is_some() && key.is_in(&group));
        let is_known = !before.repository_of(&group).is_empty();
        require(!is_known || !has_volumes || !after.repository_of(&group).is_empty(), "I69", || {
            "the volumes of the shop are left without its repository".to_owned()
        })
    }

    pub(super) fn ask(&mut self, claim: &VolumeClaim, step: VolumeStep) -> Checked {
        let id = self.rng.u64(1..);
        self.note(&format!("asks for {step:?} of {}", claim.key()));
        self.run(Command::Volume(VolumeCommand { volume: claim.key(), id, step })).map(drop)
    }

    /// Whether a wipe is as the person means it: the data is there, or `status` has said that it is not.
    fn forgive(&mut self, claim: &VolumeClaim) -> bool {
        let Some(writes) = self.primary(claim).map(|copy| copy.writes.clone()) else {
            return claim.copies.mirror.failure.is_some();
        };
        self.data.forgiven.entry(claim.key().owner).or_default().extend(writes);
        true
    }

    /// Deletes all shared volumes or none, once their tasks have ended.
    pub(super) fn delete_volumes(&mut self) -> Checked {
        let is_unused = |world: &Self| {
            let state = world.state();
            state
                .shared_claims_in(GROUP)
                .all(|claim| state.tasks_with_volumes(claim).is_empty() && claim.copies.transfer.is_none())
        };
        if self.wait(10_000, is_unused)? {
            let claims = Vec::from_iter(self.state().shared_claims_in(GROUP).cloned());
            if claims.iter().all(|claim| self.forgive(claim)) {
                claims.iter().try_for_each(|claim| self.ask(claim, VolumeStep::Delete))?;
            }
        }
        Ok(())
    }

    pub(super) fn queue(&self) -> Option<Arc<VolumeClaim>> {
        self.state().volume_claims(&AppId::parse("/shop/queue").expect("a path")).next().cloned()
    }

    pub(super) fn wipe_queue(&mut self) -> Checked {
        let Some(claim) = self.queue().filter(|claim| self.forgive(claim)) else { return Ok(()) };
        self.note("wipes the queue");
        self.run(Command::KillTasks {
            tasks: vec![claim.task.clone()],
            wipe: true,
            reason: KillReason::Requested,
        })
        .map(drop)
    }

    fn drain(&mut self, agent: &AgentId) -> Checked {
        self.note(&format!("drains {agent}"));
        for claim in self.state().volumes.values().filter(|claim| claim.agent == *agent) {
            let to = self.state().target_for_claim(claim, |_| true).map(|agent| agent.id.clone());
            self.ask(claim, VolumeStep::Begin { kind: VolumeTransferKind::Move, to })?;
        }
        self.run(Command::SetScheduling { agent: agent.clone(), change: SchedulingChange::Cordon }).map(drop)
    }

    /// Asks for a failover: now and then from a machine that works, and with the word that it is off only if that is true.
    fn fail_over(&mut self, claim: &VolumeClaim) -> Checked {
        let (state, machine) = (self.state(), self.machine(&claim.agent));
        let ground = match machine
            .map(|machine| (machine.on, machine.is_connected() && self.primary(claim).is_some()))
        {
            Some((true, true)) if self.rng.u8(..6) > 0 => return Ok(()),
            Some((true, _)) => FailoverGround::Request,
            _ => {
                FailoverGround::MachineOff(state.tasks_on(&claim.agent).map(|task| task.id.clone()).collect())
            }
        };
        self.ask(claim, VolumeStep::Mirror(MirrorStep::FailOver(ground)))
    }

    /// Reverts whatever the machine does. Of one that is off, the person says so first.
    fn revert(&mut self, claim: &VolumeClaim) -> Checked {
        if self.machine(&claim.agent).is_none_or(|machine| !machine.on) {
            self.run(Command::Machine(state::MachineCommand::MarkOff(claim.agent.clone())))?;
        }
        self.ask(claim, VolumeStep::Begin { kind: VolumeTransferKind::Revert, to: None })
    }

    /// Cuts a machine off for longer than its leases.
    pub(super) fn isolate(&mut self, agent: &AgentId) {
        let Some(place) = self.machine(agent).map(|machine| machine.place()) else { return };
        self.cluster.record_fault("machine with data cut off", place);
        let masters = self.cluster.masters.keys().map(|id| crate::network::Endpoint::Master(*id));
        let links = Vec::from_iter(masters.flat_map(|master| [(master, place), (place, master)]));
        self.cluster.bus.network.cut_links.extend(links.iter().copied());
        self.cluster.bus.after(30_000, SimEvent::Fault(NemesisAction::HealLinks(links)));
    }

    /// Cuts the machine of a volume off, and gives its tasks up or waits for them.
    fn cut_off(&mut self, claim: &VolumeClaim) -> Checked {
        self.isolate(&claim.agent);
        let tasks = |world: &Self| {
            Vec::from_iter(
                world
                    .state()
                    .tasks_on(&claim.agent)
                    .filter(|task| task.is_unreachable())
                    .map(|task| task.id.clone()),
            )
        };
        if self.rng.bool() && self.wait(15_000, |world| !tasks(world).is_empty())? {
            let state = self.state();
            let without_lease = |task: &_| {
                state.tasks[task].app.failover.is_none() && !state.tasks[task].app.has_persistent_volumes()
            };
            self.run(Command::Expunge { tasks: tasks(self).into_iter().filter(without_lease).collect() })?;
            self.ask(claim, VolumeStep::Mirror(MirrorStep::FailOver(FailoverGround::Request)))?;
        }
        Ok(())
    }

    pub(super) fn kill_disk(&mut self, agent: &AgentId, millis: u64) {
        let Some(number) = self.machine(agent).map(|machine| machine.number) else { return };
        self.cluster.record_fault("disk with data dies", self.cluster.machines[number].place());
        let dead = MachineConditions {
            disk: Some("it is dead".to_owned()),
            is_disk_silent: true,
            is_disk_dead: true,
            ..MachineConditions::default()
        };
        self.cluster.machines[number].set_conditions(dead, &mut self.cluster.bus);
        self.cluster.bus.after(millis, SimEvent::Fault(NemesisAction::HealMachine(number)));
    }

    pub(super) fn lose_directory(&mut self, claim: &VolumeClaim) {
        if self.primary(claim).is_some() && claim.copies.transfer.is_none() && !claim.is_released {
            self.note(&format!("loses the directory of {}", claim.key()));
            let copy = self
                .machine_mut(&claim.agent)
                .expect("it has the copy")
                .copy_mut(&claim.directory(claim.copies.number));
            (copy.is_lost, copy.writes) = (true, Writes::new());
        }
    }

    /// Asks for backups, after which a second cluster saves volumes of the same names in the repository.
    pub(super) fn back_up(&mut self) -> Checked {
        self.run(Command::Backup(BackupCommand::Run { name: GROUP.to_owned() }))?;
        self.wait(5_000, |world| {
            let state = world.state();
            state.volumes.values().all(|claim| !state.is_backup_queued(claim))
        })?;
        let (at, now) = (self.cluster.bus.wall(1), self.now());
        for key in self.state().volumes.keys() {
            self.data.save(key.clone(), "other.0", at, Writes::from([(now, STRANGER)]));
        }
        Ok(())
    }

    /// Restores the queue or all shared volumes, as the API does, which creates a missing one. Returns whether it has.
    pub(super) fn restore(&mut self, claim: &VolumeClaim) -> Checked<bool> {
        let missing = [DATA, "/shop/wal"].into_iter().filter(|id| self.state().shared_claim(id).is_none());
        if let ([id], Some(_)) = (&Vec::from_iter(missing)[..], claim.shared_id()) {
            let on = self
                .state()
                .shared_claims_in(GROUP)
                .find(|other| other.path() != "/shop/uploads")
                .map(|other| other.agent.clone());
            let (volume, step) = (
                VolumeKey::first_of_shared(id),
                VolumeStep::Create { on: on.expect("the other one exists") },
            );
            self.run(Command::Volume(VolumeCommand { volume, id: 0, step }))?;
        }
        let state = self.state();
        let mut snapshots = Vec::from_iter(self.data.repository.iter().map(|(snapshot, _)| snapshot.clone()));
        state::keep_own_backups(&mut snapshots, ORIGIN);
        let parts = match claim.shared_id() {
            Some(_) => Vec::from_iter(state.shared_claims_in(GROUP).map(|claim| &**claim)),
            None => vec![claim],
        };
        let chosen =
            parts.iter().map(|part| state.whole_backup(part, &parts, &snapshots)?.id.parse::<usize>().ok());
        let is_reachable =
            |part: &&VolumeClaim| self.machine(&part.agent).is_some_and(|machine| machine.is_connected());
        let Some(chosen) = chosen.collect::<Option<Vec<_>>>().filter(|_| parts.iter().all(is_reachable))
        else {
            return Ok(false);
        };
        self.note(&format!("restores {}", claim.key()));
        let id = self.rng.u64(1..);
        self.leaders.values_mut().for_each(|leader| leader.served.extend([id]));
        let command =
            |part: &VolumeClaim, step| Command::Volume(VolumeCommand { volume: part.key(), id, step });
        let mut is_on = true;
        for (part, backup) in parts.iter().zip(chosen) {
            is_on = is_on
                && self
                    .run(command(part, VolumeStep::Begin { kind: VolumeTransferKind::Restore, to: None }))?
                    == Outcome::Done;
            let writes = self.data.repository[backup].1.clone();
            require(writes.iter().all(|(_, by)| *by != STRANGER), "I58", || {
                format!("{} gets the data of another cluster", part.key())
            })?;
            let target = self
                .state()
                .volumes
                .get(&part.key())
                .and_then(|now| now.transfer_target().cloned())
                .filter(|_| is_on);
            let machine = target.and_then(|target| self.machine_mut(&target.agent));
            is_on = machine.map(|machine| machine.copy_mut(&part.directory(id)).writes = writes).is_some();
        }
        let is_at_rest = |world: &Self| {
            let state = world.state();
            state
                .volumes
                .get(&parts[0].key())
                .is_some_and(|first| state.in_same_transfer(first).iter().all(|part| state.is_at_rest(part)))
        };
        // A person would make sure that a lost machine is off.
        let is_whole = |world: &Self| {
            parts.iter().all(|part| {
                world.state().agents.get(&part.agent).is_some_and(|agent| agent.presence == Presence::NotLost)
            })
        };
        is_on = is_on
            && is_whole(self)
            && self.run(command(parts[0], VolumeStep::Hold))? == Outcome::Done
            && self.wait(10_000, is_at_rest)?;
        is_on = is_on && self.run(command(parts[0], VolumeStep::Switch))? == Outcome::Done;
        self.leaders.values_mut().for_each(|leader| leader.served.retain(|served| *served != id));
        Ok(is_on)
    }
}
