//! A simulated agent: a machine with containers and a disk, and the agent's process on it. All decisions of
//! the process are made by the product (`agent::core`, `agent::core::leader::session`,
//! `agent::core::leader::heartbeat`).

mod clones;
mod connection;
mod containers;
pub(crate) mod copies;
mod effects;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use agent::core::AgentIdentity;
use agent::core::checks::CheckKey;
use agent::core::leader::discovery::ConnectAttempt;
use agent::core::leader::last_contact::LeaderContact;
use agent::core::leader::session::LeaderSession;
use agent::core::{Core, Effect, Location, MeasuredMemory, TaskCheckpoint};
use base::ids::{AgentId, KeyId, TaskId};
use base::time::Timestamp;
use spec::app::devices::Device;
use spec::primitives::resources::Resources;
use spec::task::runtime::RuntimeKind;
use spec::task::runtime::Runtimes;
use spec::task::volumes::VolumeKey;
use spec::wire::{AgentInfo, Assignments, MachineConditions};
use system::memory::MachineMemory;

use crate::client::{DEVICE_KIND, FIXED_PORTS, ROLE};
use crate::event_bus::{EventBus, SimEvent, StartNumber};
use crate::network::{Endpoint, Frame};
use crate::queue::Millis;
pub use clones::CloneKind;
use connection::SimConnection;
pub use connection::address;
pub use containers::{ContainerState, ENDLESS, INIT, SimContainer};

/// An event of a container, whether an agent runs or not.
#[derive(Debug)]
pub enum ContainerEvent {
    /// It ends with this exit code.
    Exit(i32),
    /// It starts although the agent that launched it was killed.
    LateStart,
    /// Its lease and its grace period are over, unless an agent has renewed the lease since.
    LeaseOver,
}

/// An event in the process of an agent. `launch` and `checks` are numbers, so that events of cancelled
/// launches and stopped checks are ignored.
#[derive(Debug)]
#[allow(missing_docs, reason = "each text says what its fields are")]
pub enum AgentProcessEvent {
    /// The agent sends a connection request to a master.
    Connect(ConnectAttempt),
    /// The connection attempt has failed.
    ConnectFailed,
    /// The timer expires.
    TimerExpired,
    /// Docker starts a container again.
    RestartContainer(TaskId),
    /// A launch has fetched its artifacts.
    Fetched { task: TaskId, launch: u64 },
    /// A launch creates the container.
    CreateContainer { task: TaskId, launch: u64 },
    /// A launch starts the container.
    StartContainer { task: TaskId, launch: u64 },
    /// A launch fails, perhaps because the runtime does not answer.
    LaunchFails { task: TaskId, launch: u64, is_unavailable: bool },
    /// A launch was cancelled.
    LaunchCancelled(TaskId),
    /// The agent notices that a container has ended.
    ExitNoticed(TaskId),
    /// The agent removes a container.
    Remove(TaskId),
    /// A health check or readiness check is due.
    Probe { task: TaskId, key: CheckKey, checks: u64 },
}

/// The data on disk, which survives the agent's process.
#[derive(Clone, Debug, Default)]
struct AgentDisk {
    identity: AgentIdentity,
    checkpoints: BTreeMap<TaskId, TaskCheckpoint>,
    copies: BTreeMap<VolumeKey, copies::ModelCopy>,
    /// The copies that the agent has deleted on request, until the checks have seen them.
    wiped: Vec<copies::ModelCopy>,
}

/// Probabilities of container faults, in thousandths.
#[derive(Clone, Copy, Debug, Default)]
pub struct ContainerFaults {
    /// The launch fails.
    pub fail: u32,
    /// The launch or fetch hangs.
    pub hang: u32,
    /// The container ignores SIGTERM.
    pub stubborn: u32,
    /// The container exits by itself after a while.
    pub crash: u32,
    /// A health check fails.
    pub unhealthy: u32,
    /// A removal fails.
    pub stuck: u32,
}

/// A simulated machine with an agent.
#[derive(Debug)]
pub struct AgentMachine {
    /// Number of the machine.
    pub number: usize,
    info: AgentInfo,
    location: Location,
    /// Whether its disk is a copy of that of another machine, so that leaders may refuse it.
    is_clone: bool,
    masters: Vec<SocketAddr>,
    /// Whether the machine has power.
    pub on: bool,
    /// How often the machine was booted.
    pub boots: StartNumber,
    /// The boot during which the agent last ran.
    last_agent_boot: StartNumber,
    /// How often the agent was started.
    pub starts: StartNumber,
    /// Probabilities of container faults.
    pub container_faults: ContainerFaults,
    /// What keeps new tasks away from the machine.
    conditions: MachineConditions,
    disk: AgentDisk,
    /// Whether writes to the disk hang.
    disk_hangs: bool,
    /// When the agent last had a leader. It outlives the process, but not a restart of the machine.
    contact: LeaderContact,
    containers: BTreeMap<TaskId, SimContainer>,
    /// The assignments that leaders sent lately, for repetition.
    recent_assignments: VecDeque<Assignments>,
    process: Option<AgentProcess>,
}

/// The agent's process.
#[derive(Debug)]
struct AgentProcess {
    /// Number of its machine.
    number: usize,
    start_number: StartNumber,
    core: Core,
    leader: LeaderSession,
    connection: Option<SimConnection>,
    launches: BTreeMap<TaskId, u64>,
    watched: BTreeSet<TaskId>,
    checks: BTreeMap<TaskId, u64>,
    /// Containers that launches will create.
    pending: BTreeMap<TaskId, SimContainer>,
    /// Checkpoints that are not on disk yet; `None` stands for one that is to be removed.
    unsaved: BTreeMap<TaskId, Option<TaskCheckpoint>>,
    serial: u64,
    due_at: Option<Millis>,
}

impl AgentProcess {
    /// Returns the event that something happens in this process.
    fn event(&self, event: AgentProcessEvent) -> SimEvent {
        SimEvent::AgentProcess { agent: self.number, start: self.start_number, event }
    }
}

/// Resources of a machine.
pub const MACHINE_CAPACITY: Resources =
    Resources { cpus_milli: 8_000, mem_mib: 4_096, disk_mib: 10_000, gpus: 0 };
/// Port range that an agent offers at the start and at the end of a run.
const PORTS: [(u16, u16); 1] = [(31_000, 31_019)];
/// Number of devices of a machine: enough for all tasks that may need one.
const DEVICES: u32 = 32;

/// The machine whose agent has a role. The smallest cluster has no such machine, so that all apps fit there.
const RESERVED_MACHINE: usize = 3;

fn runtimes() -> Runtimes {
    Runtimes { docker: None, process: None, hollow: false }
}

fn device(number: u32) -> Device {
    let id = format!("/dev/{DEVICE_KIND}{number}").into();
    Device { kind: DEVICE_KIND.to_owned(), id, model: String::new() }
}

impl AgentMachine {
    /// Returns a machine that is switched off.
    pub fn new(number: usize) -> Self {
        let byte = u8::try_from(number + 1).unwrap_or(u8::MAX);
        let info = AgentInfo {
            key: Some(KeyId([byte; 16])),
            architectures: vec!["amd64".to_owned()],
            recorded_protocol: 0,
            outside: spec::wire::OutsideAccess {
                ingress: Some(([0, 0, 0, 0], 80).into()),
                is_name_unknown: true,
                ..Default::default()
            },
            hostname: format!("host{number}"),
            ip: [10, 0, 0, byte].into(),
            capacity: MACHINE_CAPACITY,
            ports: PORTS.to_vec(),
            attributes: [("rack".to_owned(), format!("r{}", number % 2))].into(),
            runtimes: runtimes(),
            version: "simulated".to_owned(),
            fixed_ports: vec![FIXED_PORTS],
            role: if number == RESERVED_MACHINE { ROLE.to_owned() } else { String::new() },
            devices: (0..DEVICES).map(device).collect(),
        };
        Self {
            number,
            location: clones::location_of(&info),
            is_clone: false,
            info,
            masters: Vec::new(),
            on: false,
            boots: 0,
            last_agent_boot: 0,
            starts: 0,
            container_faults: ContainerFaults::default(),
            conditions: MachineConditions::default(),
            disk: AgentDisk::default(),
            disk_hangs: false,
            contact: LeaderContact::new(None),
            containers: BTreeMap::new(),
            recent_assignments: VecDeque::new(),
            process: None,
        }
    }

    /// Returns the machine's endpoint on the network.
    pub fn place(&self) -> Endpoint {
        Endpoint::Agent(self.number)
    }

    /// Returns the agent id that the cluster assigned.
    pub fn id(&self) -> Option<&AgentId> {
        self.disk.identity.agent_id.as_ref()
    }

    /// Returns the addresses of the masters that the agent has learned from a leader and has on disk.
    pub fn learned_masters(&self) -> &[SocketAddr] {
        &self.disk.identity.masters
    }

    /// Returns the containers on the machine.
    pub fn containers(&self) -> &BTreeMap<TaskId, SimContainer> {
        &self.containers
    }

    /// Returns the tasks with a checkpoint on disk.
    pub fn checkpointed_tasks(&self) -> impl Iterator<Item = &TaskId> {
        self.disk.checkpoints.keys()
    }

    /// Returns whether the agent has a session with the leader.
    pub fn is_connected(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.leader.is_open())
    }

    /// Returns whether there are reports that the leader has not acknowledged.
    pub fn has_pending_reports(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.core.has_reports_after(0))
    }

    /// Switches the machine on.
    pub fn boot(&mut self, bus: &mut EventBus) {
        if self.on {
            return;
        }
        self.on = true;
        self.boots += 1;
        bus.record(self.place(), format_args!("boots"));
        let millis = bus.between(5, 500);
        self.start_after(millis, bus);
    }

    fn start_after(&mut self, millis: Millis, bus: &mut EventBus) {
        bus.after(millis, SimEvent::StartAgent { agent: self.number, boot: self.boots });
    }

    /// Cuts the power of the machine: what ran on it ends, and recent writes to disk may be lost. With
    /// `replaced` the disk is lost, too.
    pub fn lose_power(&mut self, replaced: bool, bus: &mut EventBus) {
        if !self.on {
            return;
        }
        bus.record(self.place(), format_args!("loses power, replaced {replaced}"));
        (self.on, self.process, self.contact) = (false, None, LeaderContact::new(None));
        let writes_lost = bus.chance(300);
        self.disk.checkpoints.retain(|_, _| !writes_lost);
        let exited = bus.rng.bool();
        for (task, container) in &mut self.containers {
            if container.state == ContainerState::Running {
                bus.checks.note_power_loss(task);
            }
            container.power_off(bus.now);
        }
        self.containers.retain(|_, container| exited && container.kind == RuntimeKind::Docker);
        if replaced {
            self.disk = AgentDisk::default();
            self.recent_assignments.clear();
            self.containers.clear();
            bus.checks.machine_replaced(self.number);
        }
    }

    /// Changes what the agent offers from its next start on: other ports, its devices in another order and perhaps fewer
    /// CPUs.
    pub fn change_offer(&mut self, bus: &mut EventBus) {
        let first = 31_000 + 100 * u16::from(bus.rng.u8(0..3));
        self.info.ports = vec![(first, first + 19)];
        self.info.devices.rotate_left(1);
        let cpus_milli =
            if bus.chance(600) { bus.rng.u32(500..2_000).into() } else { MACHINE_CAPACITY.cpus_milli };
        self.info.capacity = Resources { cpus_milli, ..MACHINE_CAPACITY };
    }

    /// Restores the original offer, and restarts the agent if its capacity had changed.
    pub fn restore_offer(&mut self, bus: &mut EventBus) {
        if self.info.capacity != MACHINE_CAPACITY {
            (self.info.capacity, self.info.ports) = (MACHINE_CAPACITY, PORTS.to_vec());
            self.crash(100, bus);
        }
    }

    /// Restarts the agent with the addresses of these masters if it knows none of them, as an operator does in the end. All
    /// masters that it knew may have been replaced while it was cut off.
    pub fn correct_masters(&mut self, masters: &[u64], bus: &mut EventBus) {
        let masters: Vec<SocketAddr> = masters.iter().copied().map(address).collect();
        let knows_none =
            |process: &AgentProcess| process.leader.masters().iter().all(|known| !masters.contains(known));
        if self.process.as_ref().is_some_and(knows_none) {
            self.masters = masters;
            self.crash(100, bus);
        }
    }

    /// Sets what keeps new tasks away from the machine. Its agent notices that and tells the leader.
    pub fn set_conditions(&mut self, conditions: MachineConditions, bus: &mut EventBus) {
        self.conditions.clone_from(&conditions);
        self.update(bus, |leader, _| {
            leader.set_conditions(conditions);
            Vec::new()
        });
    }

    /// Sometimes lets a machine with best-effort tasks run out of memory.
    pub fn maybe_exhaust_memory(&mut self, bus: &mut EventBus) {
        let running =
            self.containers.iter().filter(|(_, container)| container.state == ContainerState::Running);
        if !running.clone().any(|(_, container)| container.app.best_effort) || !bus.chance(200) {
            return;
        }
        let tasks = running.map(|(task, container)| (task.clone(), container.app.resources().mem_mib << 20));
        let machine = MachineMemory { total_bytes: MACHINE_CAPACITY.mem_mib << 20, available_bytes: 0 };
        let (memory, now) =
            (MeasuredMemory { tasks: tasks.collect(), machine: Some(machine) }, self.now(bus));
        bus.record(self.place(), format_args!("runs out of memory"));
        bus.stats.count_fault("memory runs out");
        bus.checks.memory_short(&self.containers);
        self.update_core(bus, |core| core.memory_measured(&memory, now));
    }

    /// Lets the disk hang or answer from now on. The disk of a new agent answers until it has the id of the agent: without the id
    /// the agent would join a second time after a restart.
    pub fn set_disk_hangs(&mut self, hangs: bool, bus: &mut EventBus) {
        self.disk_hangs = hangs && self.id().is_some();
        self.apply_and_schedule(Vec::new(), bus);
        if !self.disk_hangs && self.conditions.is_disk_silent {
            let conditions =
                MachineConditions { disk: None, is_disk_silent: false, ..self.conditions.clone() };
            self.set_conditions(conditions, bus);
        }
    }

    /// Has the agent report that the disk does not answer, if the disk still hangs.
    pub fn report_silent_disk(&mut self, bus: &mut EventBus) {
        if self.disk_hangs {
            let disk = Some("the disk does not answer".to_owned());
            let conditions = MachineConditions { disk, is_disk_silent: true, ..self.conditions.clone() };
            self.set_conditions(conditions, bus);
        }
    }

    /// Kills the agent's process; its tasks continue to run.
    pub fn crash(&mut self, restart_after: Millis, bus: &mut EventBus) {
        let Some(process) = self.process.take() else { return };
        bus.record(self.place(), format_args!("agent process killed"));
        if let Some(connection) = &process.connection {
            bus.send_to_master(connection.conn, Frame::Closed);
        }
        // The Docker Engine may still start containers that were already created.
        for task in process.launches.keys() {
            let created =
                self.containers.get(task).is_some_and(|container| container.state == ContainerState::Created);
            if created && bus.rng.bool() {
                let millis = bus.between(1, 2_000);
                bus.after(millis, self.container_event(task, ContainerEvent::LateStart));
            }
        }
        let silence = self
            .contact
            .last()
            .map_or(Millis::MAX, |last| crate::queue::millis(bus.elapsed().saturating_sub(last)));
        for (task, container) in &self.containers {
            if let Some(lease) = container.app.stop_after_millis() {
                let left = (lease + container.app.lease_grace_millis()).saturating_sub(silence);
                bus.after(left + 1, self.container_event(task, ContainerEvent::LeaseOver));
            }
        }
        self.start_after(restart_after, bus);
    }

    /// Starts the agent's process: it recovers its tasks, then looks for a leader. An agent that has never
    /// joined knows only the masters on its command line, which are those that existed when it was set up. It starts only when its
    /// disk answers.
    pub fn start(&mut self, masters: &[u64], bus: &mut EventBus) {
        if !self.on || self.process.is_some() {
            return;
        }
        self.disk.identity.location = Some(self.location.clone());
        if self.disk.identity.is_copy() {
            return bus.record(self.place(), format_args!("agent does not start: its directory is a copy"));
        }
        if self.disk.identity.masters.is_empty() {
            self.masters = masters.iter().copied().map(address).collect();
        }
        self.disk_hangs = false;
        self.starts += 1;
        bus.record(self.place(), format_args!("agent process started, start {}", self.starts));
        let mut core = Core::new(self.disk.identity.checkpoint, runtimes(), self.info.capacity);
        if std::mem::replace(&mut self.last_agent_boot, self.boots) != self.boots {
            core.on_machine_restart();
        }
        let identity = AgentIdentity { checkpoint: core.checkpoint(), ..self.disk.identity.clone() };
        self.process = Some(AgentProcess {
            number: self.number,
            start_number: self.starts,
            core,
            leader: LeaderSession::new(
                self.info.clone(),
                identity,
                self.masters.clone(),
                fastrand::Rng::with_seed(bus.rng.u64(..)),
            ),
            connection: None,
            launches: BTreeMap::new(),
            watched: BTreeSet::new(),
            checks: BTreeMap::new(),
            pending: BTreeMap::new(),
            unsaved: BTreeMap::new(),
            serial: 0,
            due_at: None,
        });
        let (checkpoints, now) = (self.disk.checkpoints.values().cloned().collect(), self.now(bus));
        self.update_core(bus, |core| core.restore(checkpoints, now));
        for kind in [RuntimeKind::Docker, RuntimeKind::Process] {
            let found = self.found(kind);
            self.update_core(bus, |core| core.reconcile_tasks(kind, found, now));
        }
        let conditions = self.conditions.clone();
        self.update(bus, |leader, _| {
            leader.set_conditions(conditions);
            vec![leader.connect()]
        });
    }

    /// Returns the event that something happens to a container of this machine.
    fn container_event(&self, task: &TaskId, event: ContainerEvent) -> SimEvent {
        SimEvent::Container { agent: self.number, boot: self.boots, task: task.clone(), event }
    }

    /// Returns whether the agent's process with this start number runs.
    pub fn is_running(&self, start: StartNumber) -> bool {
        self.process.as_ref().is_some_and(|process| process.start_number == start)
    }

    /// Returns whether the machine has been on since this boot.
    pub fn is_on(&self, boot: StartNumber) -> bool {
        self.on && self.boots == boot
    }

    fn now(&self, bus: &EventBus) -> Timestamp {
        bus.wall(0)
    }

    /// Passes an input to the core and applies the effects.
    fn update_core(&mut self, bus: &mut EventBus, change: impl FnOnce(&mut Core) -> Vec<Effect>) {
        self.update(bus, |_, core| change(core));
    }

    /// Passes an input to the agent, applies the effects and sends the messages that are due.
    fn update(
        &mut self,
        bus: &mut EventBus,
        change: impl FnOnce(&mut LeaderSession, &mut Core) -> Vec<Effect>,
    ) {
        let Some(process) = &mut self.process else { return };
        let effects = change(&mut process.leader, &mut process.core);
        self.apply_and_schedule(effects, bus);
    }

    fn apply_and_schedule(&mut self, effects: Vec<Effect>, bus: &mut EventBus) {
        self.apply_effects(effects, bus);
        self.schedule_next(bus);
    }

    /// Tells the core since when the agent has had no leader.
    fn update_isolation(&mut self, bus: &EventBus) {
        let since = self.contact.isolated_since(bus.elapsed(), self.now(bus));
        self.process.iter_mut().for_each(|process| process.core.set_isolated_since(since));
    }

    /// Sends the messages that are due, and schedules the next timer.
    fn schedule_next(&mut self, bus: &mut EventBus) {
        let now = self.now(bus);
        self.update_isolation(bus);
        let message_due = loop {
            let Some(process) = &mut self.process else { return };
            let due = process.leader.message_due(&process.core, now);
            match due.filter(|at| *at <= now).and_then(|_| process.leader.next_message(&process.core)) {
                Some(message) => self.send(message, bus),
                None => break due,
            }
        };
        let Some(process) = &mut self.process else { return };
        let Some(due) = process.core.next_due().into_iter().chain(message_due).min() else { return };
        let at = bus.now + due.millis_since(now);
        // A timer more than 10 minutes away is later than the end of any run.
        if at < bus.now + 600_000 && process.due_at.is_none_or(|planned| planned > at || planned < bus.now) {
            process.due_at = Some(at);
            bus.queue.push(at, process.event(AgentProcessEvent::TimerExpired));
        }
    }

    /// Handles an expired timer.
    fn on_timer(&mut self, bus: &mut EventBus) {
        let now = self.now(bus);
        if let Some(process) = &mut self.process {
            process.due_at = None;
        }
        self.update_isolation(bus);
        self.update_core(bus, |core| core.tick(now));
    }
}
