//! I55: tasks never write to two copies of a volume at once. I56: a task finds all its volumes on its machine, a move loses no
//! write, and a failover none from before the time of its snapshot. I57: no snapshot overwrites the mirror of replaced data.
//!
//! A database, and apps that connect shared volumes, are deployed, moved, restored and failed over while machines are cut off and
//! leaders change. The state, the control loop, the failure detector and the plan of mirrors are the product's. An agent that is cut
//! off ends its tasks at the last moment that I23 allows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use master::agent_sessions::failure_detector::{FailureDetector, ObservedSessions};
use master::volume_transfers::mirror_plan::{self, MirrorJob};
use planner::control::{ControlLoop, ControlSettings, NextAction};
use serde_json::{Value, json};
use spec::app::App;
use spec::task::volumes::VolumeKey;
use spec::validation::features::Features;
use spec::wire::{AgentInfo, TaskState};
use state::agent_condition::ObservedConditions;
use state::testing::cluster::{TestState, info_with_disk};
use state::{
    Command, CommandEntry, Condition, Deploy, FailoverGround, Goal, MirrorSnapshot, MirrorStep, Presence,
    Task, VolumeClaim, VolumeCommand, VolumeCopy, VolumeStep, VolumeTransferKind, broken_invariants,
};

const SECONDS: usize = 300;
const MACHINES: usize = 3;
/// The apps with their shared volumes. The first has a volume of its own.
const APPS: [(&str, &[&str]); 4] = [("db", &[]), ("a", &["x"]), ("b", &["x", "y"]), ("c", &["y", "z"])];

/// The broken invariant, and how.
type Checked = Result<(), (&'static str, String)>;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Checked {
    let mut history = MirrorHistory::new(fastrand::Rng::with_seed(seed));
    (0..SECONDS).try_for_each(|second| {
        history
            .step()
            .map_err(|(name, text)| (name, format!("in second {second} of the mirror history, {text}")))
    })
}

fn require(holds: bool, invariant: &'static str, text: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err((invariant, text())) }
}

#[derive(Clone, Default)]
struct ModelCopy {
    /// The restore from which its data comes.
    origin: u64,
    /// The times of its writes.
    writes: Vec<u64>,
    is_mirror: bool,
}

#[derive(Default)]
struct ModelMachine {
    /// The last renewal of its leases, if it is cut off.
    cut_off_at: Option<u64>,
    copies: BTreeMap<VolumeKey, ModelCopy>,
    /// The tasks that run, with the claims as they were at the start.
    tasks: BTreeMap<TaskId, (Arc<App>, Vec<Arc<VolumeClaim>>)>,
}

struct MirrorHistory {
    rng: fastrand::Rng,
    cluster: TestState,
    settings: ControlSettings,
    control: ControlLoop,
    detector: FailureDetector,
    machines: BTreeMap<AgentId, ModelMachine>,
    /// Commands about mirrors, which are applied to a later state than they were made for.
    in_flight: Vec<VolumeCommand>,
}

fn agent_info() -> AgentInfo {
    AgentInfo { version: "simulated".to_owned(), ..info_with_disk() }
}

impl MirrorHistory {
    fn new(mut rng: fastrand::Rng) -> Self {
        let mut cluster = TestState::new(0);
        for _ in 0..MACHINES {
            cluster.run(Command::RegisterAgent { id: None, info: agent_info() });
        }
        // An agent may be declared lost before its leases are over, or after.
        let settings =
            ControlSettings { agent_timeout_millis: rng.u64(5..30) * 1000, ..ControlSettings::default() };
        let control = ControlLoop::new(&cluster.state, settings);
        let machines = cluster.state.agents.keys().map(|id| (id.clone(), ModelMachine::default())).collect();
        let mut history = Self {
            rng,
            cluster,
            settings,
            control,
            detector: FailureDetector::default(),
            machines,
            in_flight: Vec::new(),
        };
        // The last app joins volumes that have a mirror already.
        history.deploy(&APPS[..3]);
        history
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.cluster.at)
    }

    fn apply(&mut self, command: Command) {
        let entry = CommandEntry { at: self.now(), seed: self.rng.u64(..), commands: vec![command] };
        let state = &mut self.cluster.state;
        self.control.on_applied(&state.apply(state.index + 1, entry).1);
    }

    fn command(&mut self, claim: &VolumeClaim, id: u64, step: VolumeStep) {
        self.apply(Command::Volume(VolumeCommand { volume: claim.key(), id, step }));
    }

    fn machine(&mut self, agent: &AgentId) -> &mut ModelMachine {
        self.machines.get_mut(agent).expect("agents keep their ids")
    }

    fn answers(&self, agent: &AgentId) -> bool {
        self.machines[agent].cut_off_at.is_none()
    }

    fn step(&mut self) -> Checked {
        let agent = self.cluster.agent(self.rng.usize(..MACHINES));
        let app = APPS[self.rng.usize(..APPS.len())];
        let at = self.cluster.at;
        match self.rng.u32(..100) {
            0..3 => drop(self.machine(&agent).cut_off_at.get_or_insert(at)),
            3..10 => self.reconnect(&agent),
            10..15 => self.deploy(&[app]),
            15..30 => self.ask(agent),
            30 => {
                self.control = ControlLoop::new(&self.cluster.state, self.settings);
                self.detector = FailureDetector::default();
            }
            _ => {}
        }
        self.cluster.advance(1_000);
        self.run_tasks()?;
        self.lead()?;
        for key in self.cluster.state.volumes.keys().cloned().collect::<Vec<_>>() {
            self.transfer(&key)?;
        }
        // Checking the whole state takes longer than the rest of a step.
        let broken =
            if at.is_multiple_of(20_000) { broken_invariants(&self.cluster.state) } else { Vec::new() };
        require(broken.is_empty(), "I56", || broken.join("; "))
    }

    fn deploy(&mut self, apps: &[(&str, &[&str])]) {
        let definitions = apps.iter().map(|(name, volumes)| {
            let mounts: Value = volumes.iter().map(|name| json!({"name": name, "target": format!("/{name}")})).collect();
            let own = volumes.is_empty().then(|| json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]));
            let failover = (self.rng.u32(..4) > 0).then(|| json!({"leaseSeconds": 10, "maxAgeSeconds": 60}));
            let document = json!({"id": format!("/shop/{name}"), "cpus": 0.1, "mem": 32, "portDefinitions": [],
                "container": {"docker": {"image": "shop"}, "volumes": own}, "sharedVolumes": mounts, "maxLaunchDelaySeconds": 1,
                "taskKillGracePeriodSeconds": 10, "mirror": {"everySeconds": 5}, "failover": failover});
            spec::app::create(&document, &Features::default()).expect("a valid definition")
        });
        let change = self.cluster.change(definitions.collect());
        self.apply(Command::Deploy(Deploy { force: true, ..change }));
    }

    fn reconnect(&mut self, agent: &AgentId) {
        self.machine(agent).cut_off_at = None;
        if self.cluster.state.agents[agent].presence == Presence::Lost {
            self.apply(Command::RegisterAgent { id: Some(agent.clone()), info: agent_info() });
        }
    }

    /// Does what a person might, whether or not the API would advise against it.
    fn ask(&mut self, to: AgentId) {
        let Some(claim) = self.rng.choice(self.cluster.state.volumes.values()).cloned() else { return };
        let step = match (self.answers(&claim.agent), self.rng.u32(..10)) {
            (true, 0..3) => VolumeStep::Begin { kind: VolumeTransferKind::Move, to: Some(to) },
            (true, 3) => VolumeStep::Begin { kind: VolumeTransferKind::Restore, to: None },
            (true, 4) | (false, 0..4) => VolumeStep::Mirror(MirrorStep::FailOver(FailoverGround::Request)),
            (false, 4) => {
                self.machine(&claim.agent).tasks.clear();
                let tasks = self.cluster.state.tasks_on(&claim.agent).map(|task| task.id.clone()).collect();
                VolumeStep::Mirror(MirrorStep::FailOver(FailoverGround::MachineOff(tasks)))
            }
            _ => return,
        };
        let id = self.rng.u64(1..);
        self.command(&claim, id, step);
    }

    fn run_tasks(&mut self) -> Checked {
        let state = self.cluster.state.clone();
        let now = self.cluster.at;
        for ModelMachine { cut_off_at, tasks, .. } in self.machines.values_mut() {
            tasks.retain(|id, (app, _)| match cut_off_at {
                Some(at) => {
                    app.stop_after_millis().is_none_or(|lease| now <= *at + lease + app.kill_grace_millis())
                }
                None => state.tasks.get(id).is_some_and(|task| task.goal == Goal::Running),
            });
        }
        state.tasks.values().try_for_each(|task| self.obey(task))?;
        let mut written = BTreeMap::new();
        for ModelMachine { copies, tasks, .. } in self.machines.values_mut() {
            for (task, claim) in
                tasks.iter().flat_map(|(task, (_, claims))| claims.iter().map(move |claim| (task, claim)))
            {
                let number = claim.copies.number;
                copies.entry(claim.directory(number)).or_default().writes.push(now);
                let (other, theirs) = *written.entry(claim.key()).or_insert((task, number));
                require(theirs == number, "I55", || {
                    format!("{other} and {task} write to two copies of {}", claim.key())
                })?;
            }
        }
        Ok(())
    }

    /// Has a connected agent start a task, and report what the state does not know of it.
    fn obey(&mut self, task: &Task) -> Checked {
        if !self.answers(&task.agent) {
            return Ok(());
        }
        let state = &self.cluster.state;
        let claims: Vec<_> = state.shared_claims(&task.app).chain(state.claim_of(task)).cloned().collect();
        let machine = self.machine(&task.agent);
        if task.goal == Goal::Running && task.started_at.is_none() {
            for claim in &claims {
                let is_there = machine
                    .copies
                    .get(&claim.directory(claim.copies.number))
                    .map_or(!claim.has_data, |copy| !copy.is_mirror);
                require(is_there && claim.agent == task.agent, "I56", || {
                    format!("{} starts without {}", task.id, claim.key())
                })?;
                machine.copies.entry(claim.directory(claim.copies.number)).or_default();
            }
            machine.tasks.insert(task.id.clone(), (task.app.clone(), claims));
        }
        let found = match machine.tasks.contains_key(&task.id) {
            true if task.condition == Condition::Running => return Ok(()),
            true => TaskState::Running,
            false => TaskState::Killed,
        };
        let reports = vec![self.cluster.task_report(&task.id, task.seq + 1, found)];
        self.apply(Command::Report { agent: task.agent.clone(), complete: false, reports });
        Ok(())
    }

    fn lead(&mut self) -> Checked {
        let connected = Arc::new(self.machines.keys().filter(|agent| self.answers(agent)).cloned().collect());
        let ended =
            self.machines.iter().filter(|(_, machine)| machine.cut_off_at == Some(self.cluster.at - 1_000));
        let ended = ended.map(|(agent, _)| (agent.clone(), Duration::from_secs(1))).collect();
        let sessions = ObservedSessions { connected, ended, ..ObservedSessions::default() };
        let elapsed = Duration::from_millis(self.cluster.at);
        let verdict = self.detector.check(
            &self.cluster.state,
            &sessions,
            elapsed,
            Duration::from_millis(self.settings.agent_timeout_millis),
        );
        verdict.expired.into_iter().for_each(|(_, command)| self.apply(command));
        verdict.lost.into_iter().for_each(|id| self.apply(Command::MarkAgentLost { id }));
        let conditions = Arc::new(verdict.conditions);
        self.control.on_conditions(&conditions);
        let now = self.now();
        if let NextAction::Propose(commands) = self.control.decide(&self.cluster.state, now, self.rng.u64(..))
        {
            for command in commands {
                self.apply(command);
                self.control.on_outcome(true);
            }
        }
        self.control
            .take_pre_pulls()
            .iter()
            .for_each(|request| self.control.on_pre_pull_answer(request, Ok(())));
        std::mem::take(&mut self.in_flight)
            .into_iter()
            .for_each(|command| self.apply(Command::Volume(command)));
        let work = mirror_plan::due(
            &self.cluster.state,
            &ObservedConditions::new(conditions, elapsed),
            now,
            self.rng.u64(..),
        );
        self.in_flight = work.commands;
        work.jobs.into_iter().try_for_each(|(volume, job)| self.snapshot(volume, job))
    }

    fn copy(&self, claim: &VolumeClaim, copy: &VolumeCopy) -> Option<ModelCopy> {
        self.machines[&copy.agent].copies.get(&claim.directory(copy.number)).cloned()
    }

    fn snapshot(&mut self, volume: VolumeKey, job: MirrorJob) -> Checked {
        if self.rng.u32(..job.setting.policy.every_seconds) > 0 {
            return Ok(());
        }
        for (key, source) in &job.sources {
            let claim = self.cluster.state.volumes[key].clone();
            let data = ModelCopy { is_mirror: true, ..self.copy(&claim, source).unwrap_or_default() };
            let is_older =
                self.copy(&claim, &job.target).is_none_or(|old| old.is_mirror && old.origin == data.origin);
            require(is_older, "I57", || {
                format!("a snapshot of {key} goes to a copy with other data, or a promoted one")
            })?;
            self.machine(&job.target.agent).copies.insert(claim.directory(job.target.number), data);
        }
        let snapshot =
            MirrorSnapshot { copy: job.target, taken_at: self.now(), sent_bytes: 0, pause_millis: 0 };
        let step = VolumeStep::Mirror(MirrorStep::Record(job.sources.into_keys().collect(), snapshot));
        self.in_flight.push(VolumeCommand { volume, id: 0, step });
        Ok(())
    }

    /// Takes the next step of a transfer.
    fn transfer(&mut self, key: &VolumeKey) -> Checked {
        let state = self.cluster.state.clone();
        let Some(claim) = state.volumes.get(key) else { return Ok(()) };
        let Some((transfer, target)) = claim.copies.transfer.as_ref().zip(claim.transfer_target()) else {
            return Ok(());
        };
        let parts = state.in_same_transfer(claim);
        let has_agents = self.answers(&target.agent)
            && (transfer.kind == VolumeTransferKind::Failover || self.answers(&claim.agent));
        let is_refused = |part: &VolumeClaim| {
            part.copies.transfer.iter().any(|own| state.check_transfer(part, own).is_err())
        };
        let failure = VolumeStep::End { failure: Some("simulated".to_owned()) };
        let step = if !has_agents || parts.iter().any(is_refused) {
            failure
        } else if !transfer.is_held {
            VolumeStep::Hold
        } else if parts.iter().all(|part| state.is_at_rest(part)) {
            parts.iter().try_for_each(|part| self.complete_target(part))?;
            // The answer to a promotion may be lost.
            if self.rng.u32(..8) == 0 { failure } else { VolumeStep::Switch }
        } else {
            return Ok(());
        };
        self.command(claim, transfer.id, step);
        Ok(())
    }

    fn complete_target(&mut self, claim: &VolumeClaim) -> Checked {
        let (transfer, target) = claim
            .copies
            .transfer
            .as_ref()
            .zip(claim.transfer_target())
            .expect("it is a part of the transfer");
        let source = self.copy(claim, &claim.current_copy()).unwrap_or_default();
        let data = match transfer.kind {
            VolumeTransferKind::Failover => {
                let taken_at =
                    claim.copies.mirror.latest.as_ref().map_or(u64::MAX, |latest| latest.taken_at.millis());
                let promised = &source.writes[..source.writes.partition_point(|at| *at <= taken_at)];
                let mirror = self.copy(claim, target).filter(|mirror| mirror.writes.starts_with(promised));
                mirror.ok_or_else(|| {
                    ("I56", format!("the mirror of {} lacks writes from before its time", claim.key()))
                })?
            }
            VolumeTransferKind::Move => source,
            _ => ModelCopy { origin: transfer.id, ..ModelCopy::default() },
        };
        self.machine(&target.agent)
            .copies
            .insert(claim.directory(target.number), ModelCopy { is_mirror: false, ..data });
        Ok(())
    }
}
