//! Containers and processes of a simulated machine, and what happens to them whether an agent runs or not.

use std::net::IpAddr;
use std::sync::Arc;

use agent::core::checks::{CheckKey, ProbeResult};
use agent::task::{Exit, ObservedTask, RunStatus, RuntimeError};
use base::ids::TaskId;
use base::time::Timestamp;
use spec::app::App;
use spec::app::devices::DeviceId;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::{SharedCopy, VolumeKey};
use state::State;

use super::{AgentMachine, AgentProcessEvent, ContainerEvent, MACHINE_CAPACITY};
use crate::event_bus::EventBus;
use crate::queue::Millis;

/// The command of runs that do not end by themselves.
pub const ENDLESS: &str = "sleep";
/// The command of init containers.
pub const INIT: &str = "init";
/// Of a thousand containers, so many fall sick at a time.
const SICK_PER_1000: u32 = 120;

/// The state of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerState {
    /// It was created and never started.
    Created,
    /// It runs.
    Running,
    /// It has ended with this exit code.
    Exited(i32),
}

/// A container, or a process without one.
#[derive(Clone, Debug)]
pub struct SimContainer {
    /// The runtime that it belongs to.
    pub kind: RuntimeKind,
    /// Its state.
    pub state: ContainerState,
    /// The app definition that it was started from.
    pub app: Arc<App>,
    /// Host ports that it listens on.
    pub host_ports: Vec<u16>,
    /// Devices that it has for itself.
    pub devices: Vec<DeviceId>,
    /// The key of its persistent volumes, if it has any.
    pub volumes: VolumeKey,
    pub(super) shared_volumes: Vec<SharedCopy>,
    pub(super) stubborn: bool,
    /// Whether the container started after the agent that launched it had been killed. Then the next agent may remove the
    /// container and launch the task again.
    pub started_late: bool,
    /// Its address in the cluster network.
    address: Option<IpAddr>,
    started_at: Option<Timestamp>,
    ended_at: Option<Timestamp>,
    /// Number of its processes that were killed for memory while it ran on.
    memory_kills: u32,
    /// Number of restarts in place after which it crashes again.
    crashes_left: u32,
    /// Time until which it fails its checks.
    sick_until: Millis,
}

impl SimContainer {
    pub(super) fn created(
        kind: RuntimeKind,
        app: Arc<App>,
        host_ports: Vec<u16>,
        devices: Vec<DeviceId>,
        volumes: VolumeKey,
    ) -> Self {
        Self {
            kind,
            state: ContainerState::Created,
            app,
            host_ports,
            devices,
            volumes,
            shared_volumes: Vec::new(),
            stubborn: false,
            started_late: false,
            address: None,
            started_at: None,
            ended_at: None,
            memory_kills: 0,
            crashes_left: 0,
            sick_until: 0,
        }
    }

    /// Returns the copies of volumes that it writes to.
    pub(crate) fn mounted(&self) -> impl Iterator<Item = &VolumeKey> {
        self.shared_volumes
            .iter()
            .map(|copy| &copy.key)
            .chain(self.app.has_persistent_volumes().then_some(&self.volumes))
    }

    pub(super) fn power_off(&mut self, _now: Millis) {
        if self.state == ContainerState::Running {
            self.state = ContainerState::Exited(137);
        }
    }

    fn exit(&self) -> Exit {
        let ContainerState::Exited(code) = self.state else { return Exit::default() };
        Exit { code: Some(code), at: self.ended_at, ..Exit::default() }
    }

    fn found(&self, task: &TaskId) -> ObservedTask {
        let status = match self.state {
            ContainerState::Created => RunStatus::Created,
            ContainerState::Running => RunStatus::Running,
            ContainerState::Exited(_) => RunStatus::Exited(self.exit()),
        };
        let (addresses, handle) = (Vec::from_iter(self.address), task.to_string());
        ObservedTask {
            task: task.clone(),
            status,
            started_at: self.started_at,
            addresses,
            handle,
            image: None,
        }
    }
}

impl AgentMachine {
    /// Returns all tasks of one runtime.
    pub(super) fn found(&self, kind: RuntimeKind) -> Vec<ObservedTask> {
        let of_kind = self.containers.iter().filter(|(_, container)| container.kind == kind);
        of_kind.map(|(task, container)| container.found(task)).collect()
    }

    /// Handles an event of a container, whether an agent runs or not.
    pub fn on_container_event(&mut self, task: &TaskId, event: ContainerEvent, bus: &mut EventBus) {
        match event {
            ContainerEvent::Exit(code) => self.exit_container(task, code, bus),
            // The standby process kills it if no agent runs.
            ContainerEvent::LeaseOver => {
                let now = self.now(bus);
                let silence = self
                    .contact
                    .isolated_since(bus.elapsed(), now)
                    .map_or(0, |since| now.millis_since(since));
                let grace = self.containers.get(task).and_then(|it| it.app.isolated_grace_millis(silence));
                if self.process.is_none() && grace == Some(0) {
                    self.exit_container(task, 137, bus);
                }
            }
            ContainerEvent::LateStart => {
                if let Some(container) = self.containers.get_mut(task) {
                    container.started_late = true;
                }
                self.start_container(task, bus);
            }
        }
    }

    fn exit_container(&mut self, task: &TaskId, code: i32, bus: &mut EventBus) {
        let now = self.now(bus);
        let Some(container) =
            self.containers.get_mut(task).filter(|container| container.state == ContainerState::Running)
        else {
            return;
        };
        (container.state, container.ended_at) = (ContainerState::Exited(code), Some(now));
        bus.record(self.place(), format_args!("{task} exits with {code}"));
        self.notify_exit(task, bus);
    }

    /// Notifies the agent's process that a container has ended, if it watches the container.
    pub(super) fn notify_exit(&mut self, task: &TaskId, bus: &mut EventBus) {
        let Some(process) = self.process.as_ref().filter(|process| process.watched.contains(task)) else {
            return;
        };
        let millis = bus.between(1, 60);
        bus.after(millis, process.event(AgentProcessEvent::ExitNoticed(task.clone())));
    }

    /// Like Docker, it gives out the address of a container whose end is not reported yet.
    fn free_address(&self, state: &State) -> Option<IpAddr> {
        let running = || self.containers.values().filter(|it| it.state == ContainerState::Running);
        let all = state.network.as_ref()?.members.get(self.id()?)?.subnet.hosts().skip(1);
        all.map(IpAddr::V4).find(|address| running().all(|container| container.address != Some(*address)))
    }

    /// Starts a created container.
    pub(super) fn start_container(&mut self, task: &TaskId, bus: &mut EventBus) {
        let now = self.now(bus);
        let (stubborn, crash) =
            (bus.chance(self.container_faults.stubborn), bus.chance(self.container_faults.crash));
        let is_on_network = self.containers.get(task).is_some_and(|it| it.app.cluster_network().is_some());
        let address = is_on_network.then(|| self.free_address(&bus.checks.latest_state())).flatten();
        let Some(container) =
            self.containers.get_mut(task).filter(|container| container.state == ContainerState::Created)
        else {
            return;
        };
        (container.state, container.stubborn, container.started_at) =
            (ContainerState::Running, stubborn, Some(now));
        container.address = address;
        let volumes = container.app.has_persistent_volumes().then(|| container.volumes.clone());
        let is_init = container.app.cmd.as_deref() == Some(INIT);
        let ends_by_itself = task.run().is_some() && container.app.cmd.as_deref() != Some(ENDLESS);
        bus.record(self.place(), format_args!("{task} runs"));
        bus.stats.tasks_started += 1;
        if let Some(volumes) = volumes {
            let is_there = self.disk.copies.contains_key(&volumes);
            bus.checks.check_data(bus.now, self.number, task, &volumes, is_there);
        }
        self.mount_volumes(task, bus);
        bus.checks.check_start(bus.now, self.number, self.boots, task);
        bus.checks.check_running(bus.now, self.number, &self.containers, &MACHINE_CAPACITY);
        if is_init {
            let millis = bus.between(50, 2_000);
            bus.after(millis, self.container_event(task, ContainerEvent::Exit(i32::from(crash))));
        } else if ends_by_itself {
            // It does its work, and fails in 30 % of the cases.
            let (millis, code) = (bus.between(100, 5_000), i32::from(bus.chance(300)));
            bus.after(millis, self.container_event(task, ContainerEvent::Exit(code)));
        } else if crash {
            let (millis, code) = (bus.between(200, 15_000), i32::from(bus.rng.bool()));
            bus.after(millis, self.container_event(task, ContainerEvent::Exit(code)));
        }
    }

    /// Lets each container that restarts in place crash a few times. Few apps have that field, so chance alone seldom hits one.
    pub fn begin_crash_loops(&mut self, bus: &mut EventBus) {
        let mut crashed = Vec::new();
        for (task, container) in
            self.containers.iter_mut().filter(|(_, container)| container.app.restart_in_place)
        {
            container.crashes_left = bus.rng.u32(0..4);
            crashed.push(task.clone());
        }
        crashed.iter().for_each(|task| self.exit_container(task, 1, bus));
    }

    /// Lets some containers fail their checks for a while. Often that ends before they are replaced for it.
    pub fn sicken_containers(&mut self, bus: &mut EventBus) {
        for container in self.containers.values_mut() {
            if bus.chance(SICK_PER_1000) {
                container.sick_until = bus.now + bus.between(1_000, 8_000);
            }
        }
    }

    /// Starts a container again that has exited.
    fn restart_container(&mut self, task: &TaskId, bus: &mut EventBus) -> Result<ObservedTask, RuntimeError> {
        let now = self.now(bus);
        if let Some(reason) = &self.conditions.docker {
            return Err(RuntimeError::Unavailable(reason.clone()));
        }
        let container = self.containers.get_mut(task).ok_or(RuntimeError::NotFound)?;
        bus.checks.check_restart(bus.now, task, container, self.disk.checkpoints.get(task));
        container.state = ContainerState::Running;
        container.started_at = Some(now);
        let crashes = container.crashes_left > 0;
        container.crashes_left -= u32::from(crashes);
        let found = container.found(task);
        bus.record(self.place(), format_args!("{task} runs again"));
        bus.checks.check_running(bus.now, self.number, &self.containers, &MACHINE_CAPACITY);
        if crashes {
            bus.stats.count_fault("crash after a restart in place");
            let millis = bus.between(50, 3_000);
            bus.after(millis, self.container_event(task, ContainerEvent::Exit(1)));
        }
        Ok(found)
    }

    /// Handles an event in the agent's process.
    pub fn on_process_event(&mut self, event: AgentProcessEvent, bus: &mut EventBus) {
        let now = self.now(bus);
        match event {
            AgentProcessEvent::Connect(attempt) => self.dial(attempt, bus),
            AgentProcessEvent::ConnectFailed => self.disconnected("unreachable", bus),
            AgentProcessEvent::TimerExpired => self.on_timer(bus),
            AgentProcessEvent::Fetched { task, launch } => {
                if self.take_launch(&task, launch) {
                    self.update_core(bus, |core| core.fetched(&task, now));
                }
            }
            AgentProcessEvent::CreateContainer { task, launch } => self.create(&task, launch),
            AgentProcessEvent::StartContainer { task, launch } => {
                if self.take_launch(&task, launch) {
                    self.start_container(&task, bus);
                    let found = self.containers.get(&task).map(|container| container.found(&task));
                    if let Some(found) = found {
                        self.update_core(bus, |core| core.started(found, now));
                    }
                }
            }
            AgentProcessEvent::LaunchFails { task, launch, is_unavailable } => {
                if self.take_launch(&task, launch) {
                    self.containers.remove(&task);
                    let error = match is_unavailable {
                        true => RuntimeError::Unavailable("the Engine does not answer".to_owned()),
                        false => RuntimeError::Failed("no such image".to_owned()),
                    };
                    self.update_core(bus, |core| core.launch_failed(&task, &error, now));
                }
            }
            AgentProcessEvent::RestartContainer(task) => match self.restart_container(&task, bus) {
                Ok(found) => self.update_core(bus, |core| core.started(found, now)),
                Err(error) => self.update_core(bus, |core| core.launch_failed(&task, &error, now)),
            },
            AgentProcessEvent::LaunchCancelled(task) => {
                self.update_core(bus, |core| core.launch_cancelled(&task, now))
            }
            AgentProcessEvent::ExitNoticed(task) => {
                match self.containers.get(&task).map(SimContainer::exit) {
                    Some(exit) => self.update_core(bus, |core| core.exited(&task, &exit, now)),
                    None => self.update_core(bus, |core| core.vanished(&task, now)),
                }
            }
            AgentProcessEvent::Remove(task) => self.remove(&task, bus),
            AgentProcessEvent::Probe { task, key, checks } => self.probe(&task, &key, checks, bus),
        }
    }

    fn take_launch(&mut self, task: &TaskId, launch: u64) -> bool {
        let Some(process) = &mut self.process else { return false };
        let current = process.launches.get(task) == Some(&launch);
        if current {
            process.launches.remove(task);
        }
        current
    }

    fn remove(&mut self, task: &TaskId, bus: &mut EventBus) {
        let now = self.now(bus);
        if bus.chance(self.container_faults.stuck) {
            return self.update_core(bus, |core| core.remove_failed(task, now));
        }
        if let Some(container) = self.containers.remove(task) {
            bus.record(self.place(), format_args!("{task} is removed from state {:?}", container.state));
            if container.started_late {
                bus.checks.start_undone(task);
            }
        }
        self.update_core(bus, |core| core.removed(task, now));
    }

    fn probe(&mut self, task: &TaskId, key: &CheckKey, checks: u64, bus: &mut EventBus) {
        let now = self.now(bus);
        let Some(process) = &self.process else { return };
        if process.checks.get(task).is_none_or(|current| *current != checks) {
            return;
        }
        let again = AgentProcessEvent::Probe { task: task.clone(), key: key.clone(), checks };
        bus.after(2_000, process.event(again));
        if *key == CheckKey::Primary && bus.chance(500) {
            // So none, one or several tasks pass at a time.
            let result = ProbeResult::Failed("standby".to_owned(), None);
            return self.update_core(bus, |core| core.probed(task, key, &result, now));
        }
        let is_unhealthy = bus.chance(self.container_faults.unhealthy);
        if is_unhealthy && let Some(container) = self.containers.get_mut(task) {
            // The process that answers checks was killed for memory, and the task goes on.
            container.memory_kills += 1;
            let kills = container.memory_kills;
            self.update_core(bus, |core| core.memory_kills(task, kills, now));
        }
        let is_sick = self.containers.get(task).is_some_and(|container| container.sick_until > bus.now);
        let result = match is_unhealthy || is_sick {
            true => ProbeResult::Failed("unhealthy".to_owned(), None),
            false => ProbeResult::Passed(None),
        };
        self.update_core(bus, |core| core.probed(task, key, &result, now));
    }
}
