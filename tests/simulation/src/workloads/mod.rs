//! What people do with a cluster that has data, as scripts that wait for each of their commands while the simulation goes on.
//!
//! First `machines`, `members`, `sickness` and `experiments` put one fault each to a calm cluster, and expect it to cope in time. Then the nemesis begins, the `shop`
//! meets its volumes with moves, drains, restores and wipes, and a random subset of `sites`, `releases`, `project`, `pipeline`, `scaling` and `alerts` runs
//! beside it. `volume_leader` is the executor of the product's reconciler on the model disks, and `data` checks their content. `tables`
//! sends the tables of routes and of the network.

mod alerts;
mod data;
mod experiments;
mod machines;
mod members;
pub(crate) mod mishaps;
mod pipeline;
mod project;
mod releases;
mod scaling;
mod shop;
mod sickness;
mod sites;
mod tables;
mod volume_leader;

use std::collections::BTreeMap;

use base::ids::DeploymentId;
use data::Data;
use spec::app::App;
use state::{Command, Deploy, Outcome, PutApp, State};
use volume_leader::VolumeLeader;

use crate::cluster::SimCluster;
use crate::event_bus::SimEvent;
use crate::queue::Millis;

/// Time between two steps of the reconciler, as in the product.
const TICK_MILLIS: Millis = 250;
/// Rounds in which each workload takes a step.
const ROUNDS: usize = 200;
/// A command is proposed again if the same leader has not committed it for this long.
const REPEAT_MILLIS: Millis = 15_000;
/// No fault keeps a cluster from committing for so long.
const COMMIT_MILLIS_MAX: Millis = 600_000;

/// The invariant that is broken, and how.
type Checked<T = ()> = Result<T, (&'static str, String)>;

fn require(holds: bool, invariant: &'static str, text: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err((invariant, text())) }
}

/// Something that people do, one step in each round.
trait Workload {
    fn step(&mut self, world: &mut World<'_>) -> Checked;

    /// Checks what has to hold once the faults have ended.
    fn settle(&mut self, _world: &mut World<'_>) -> Checked {
        Ok(())
    }
}

/// Runs the workloads of its seed on a cluster without clients.
pub(crate) fn run(cluster: &mut SimCluster) {
    if let Err((invariant, text)) = World::new(cluster).run_all() {
        cluster.bus.checks.fail(cluster.bus.now, invariant, text);
    }
    cluster.run();
}

/// The cluster as the workloads see it.
struct World<'a> {
    cluster: &'a mut SimCluster,
    rng: fastrand::Rng,
    /// What each master that believes it leads does about volumes, by its id and term.
    leaders: BTreeMap<(u64, u64), VolumeLeader>,
    data: Data,
    tick_at: Millis,
    /// The latest term that has had a leader.
    term: u64,
    /// Whether the workload `sites` runs.
    has_sites: bool,
}

impl<'a> World<'a> {
    fn new(cluster: &'a mut SimCluster) -> Self {
        let rng = fastrand::Rng::with_seed(cluster.seed ^ 0xda7a);
        Self {
            cluster,
            rng,
            leaders: BTreeMap::new(),
            data: Data::default(),
            tick_at: 0,
            term: 0,
            has_sites: false,
        }
    }

    fn run_all(&mut self) -> Checked {
        let machines = self.cluster.machines.len();
        self.expect(30_000, "I13", "the agents have joined", |world| world.state().agents.len() == machines)?;
        machines::run(self)?;
        members::run(self)?;
        sickness::run(self)?;
        experiments::run(self)?;
        let mut workloads: Vec<Box<dyn Workload>> = vec![
            Box::<sites::Sites>::default(),
            Box::<releases::Releases>::default(),
            Box::<scaling::Scaling>::default(),
            Box::<alerts::Alerts>::default(),
            Box::<project::Project>::default(),
        ];
        workloads.retain(|_| self.rng.u8(..3) > 0);
        if fastrand::Rng::with_seed(!self.cluster.seed).u8(..3) == 0 {
            workloads.push(Box::<pipeline::Pipeline>::default());
        }
        workloads.push(Box::new(shop::Shop));
        self.cluster.bus.after(0, SimEvent::Nemesis);
        for _ in 0..ROUNDS {
            workloads.iter_mut().try_for_each(|workload| workload.step(self))?;
            self.pass(TICK_MILLIS)?;
        }
        self.cluster.end_all_faults();
        // The time to converge counts from the end of the workloads.
        self.cluster.faults_ended_at = Some(Millis::MAX / 2);
        workloads.iter_mut().rev().try_for_each(|workload| workload.settle(self))?;
        self.cluster.faults_ended_at = Some(self.cluster.bus.now);
        while !self.cluster.has_ended() {
            self.step()?;
        }
        Ok(())
    }

    fn now(&self) -> Millis {
        self.cluster.bus.now
    }

    /// Returns the state after the last committed entry.
    fn state(&self) -> State {
        self.cluster.bus.checks.latest_state()
    }

    fn note(&mut self, what: &str) {
        self.cluster.bus.record("person", format_args!("{what}"));
    }

    /// Handles the next event. An invariant that fails ends all scripts.
    fn step(&mut self) -> Checked {
        self.cluster.step();
        if let Some(failure) = self.cluster.bus.checks.failure() {
            return Err((failure.invariant, failure.text.clone()));
        }
        if self.now() >= self.tick_at {
            self.tick_at = self.now() + TICK_MILLIS;
            self.term =
                self.cluster.leader().map_or(self.term, |leader| leader.leadership().term.max(self.term));
            self.check_data()?;
            self.lead_volumes()?;
        }
        Ok(())
    }

    fn pass(&mut self, millis: Millis) -> Checked {
        self.wait(millis, |_| false).map(drop)
    }

    /// Returns whether `is_reached` has come true within this time.
    fn wait(&mut self, millis: Millis, is_reached: impl Fn(&Self) -> bool) -> Checked<bool> {
        let deadline = self.now() + millis;
        while !is_reached(self) {
            let tick_at = self.tick_at;
            if self.now() >= deadline {
                return Ok(false);
            }
            while self.tick_at == tick_at {
                self.step()?;
            }
        }
        Ok(true)
    }

    fn expect(
        &mut self,
        millis: Millis,
        invariant: &'static str,
        what: &str,
        is_reached: impl Fn(&Self) -> bool,
    ) -> Checked {
        require(self.wait(millis, is_reached)?, invariant, || {
            format!("it is not so after {} s: {what}", millis / 1000)
        })
    }

    /// Proposes a command to each new leader until it is committed, and returns its outcome.
    fn run(&mut self, command: Command) -> Checked<Outcome> {
        self.cluster.bus.checks.awaited = Some((command.clone(), None));
        let (deadline, mut proposed) = (self.now() + COMMIT_MILLIS_MAX, None);
        loop {
            let (now, SimCluster { masters, bus, .. }) = (self.now(), &mut *self.cluster);
            if let Some((_, Some(outcome))) = bus.checks.awaited.take_if(|(_, outcome)| outcome.is_some()) {
                return Ok(outcome);
            }
            require(now < deadline, "I13", || format!("{command:?} is never committed"))?;
            let leaders = masters
                .values_mut()
                .filter_map(|master| master.process.as_mut())
                .filter(|process| process.is_leading());
            if let Some(leader) = leaders.max_by_key(|process| process.leadership().term)
                && proposed
                    .is_none_or(|(term, at)| term < leader.leadership().term || at + REPEAT_MILLIS < now)
            {
                proposed = Some((leader.leadership().term, now));
                leader.propose_own(command.clone(), bus);
            }
            self.step()?;
        }
    }

    /// Returns a change that puts these apps, whatever deployments run.
    fn change(&mut self, apps: Vec<App>) -> Deploy {
        let state = self.state();
        let put = apps.into_iter().map(|app| PutApp::replacing_current(&state, app)).collect();
        Deploy { put, force: true, ..Deploy::new(DeploymentId(self.cluster.bus.uuid())) }
    }
}

/// Returns the command for a change of a group. A rollback that nobody has requested would be one by the masters.
fn by_person(change: state::GroupDeploy) -> Command {
    let is_rollback = matches!(change.request, state::GroupRequest::ReturnApps);
    let command = Command::Group(state::GroupCommand::Deploy(Box::new(change)));
    if !is_rollback {
        return command;
    }
    command.requested_by(state::Requester {
        name: "ann".into(),
        group: base::ids::GroupId::root(),
        address: None,
        request: String::new(),
        wipes: false,
        overrides_protection: false,
        codes_refusal: false,
    })
}
