//! Carries out the effects of the agent core, in place of the product's agent loop.

use agent::core::checks::CheckKey;
use agent::core::{CheckTarget, Effect, LaunchRequest};
use agent::task::Signal;
use base::ids::{InstanceId, TaskId};
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::VolumeKey;

use super::{AgentMachine, AgentProcessEvent, ContainerEvent, ContainerState, SimContainer};
use crate::event_bus::EventBus;
use crate::queue::Millis;

impl AgentMachine {
    /// Applies all effects in order, then writes what has changed and applies what follows from that. Writes take no time.
    pub(super) fn apply_effects(&mut self, effects: Vec<Effect>, bus: &mut EventBus) {
        let mut next = Some(effects);
        while let Some(effects) = next {
            if let Some(process) = &self.process {
                let saved = self.disk.identity.checkpoint.fence;
                bus.checks.check_saved_fence(bus.now, self.number, process.core.fence(), saved);
            }
            for effect in effects {
                self.apply_effect(effect, bus);
            }
            next = self.write(bus);
        }
    }

    /// Writes one change and returns what follows from that; `None` if there is no change, or the disk hangs.
    fn write(&mut self, bus: &EventBus) -> Option<Vec<Effect>> {
        let now = self.now(bus);
        let process = self.process.as_mut().filter(|_| !self.disk_hangs)?;
        if let Some((task, checkpoint)) = process.unsaved.pop_first() {
            match checkpoint {
                Some(checkpoint) => drop(self.disk.checkpoints.insert(task.clone(), checkpoint)),
                None => drop(self.disk.checkpoints.remove(&task)),
            }
            return Some(process.core.saved(&task, now));
        }
        let identity = process.leader.unsaved_identity()?.clone();
        self.disk.identity.clone_from(&identity);
        Some(process.leader.on_saved(identity, &mut process.core, now))
    }

    fn apply_effect(&mut self, effect: Effect, bus: &mut EventBus) {
        match effect {
            Effect::KeepSandbox { .. } => {}
            Effect::SaveCheckpoint(checkpoint) => {
                bus.checks.check_crash_loop(bus.now, &checkpoint, self.now(bus));
                if let Some(process) = &mut self.process {
                    process.unsaved.insert(checkpoint.task.clone(), Some(*checkpoint));
                }
            }
            Effect::DeleteCheckpoint(task) => {
                if let Some(process) = &mut self.process {
                    process.watched.remove(&task);
                    process.checks.remove(&task);
                    process.unsaved.insert(task, None);
                }
            }
            Effect::Fetch(request) => self.fetch(request.task, bus),
            Effect::Start(request) => self.start_task(request, bus),
            Effect::Restart { task, .. } => {
                let millis = bus.between(5, 400);
                self.schedule_event(millis, AgentProcessEvent::RestartContainer(task), bus);
            }
            Effect::CancelLaunch(task) => self.cancel(task, bus),
            Effect::AwaitExit { task, .. } => self.watch(task, bus),
            Effect::Signal { task, signal, .. } => self.signal(&task, signal, bus),
            Effect::Remove { task, .. } => {
                let millis = bus.between(5, 300);
                self.schedule_event(millis, AgentProcessEvent::Remove(task), bus);
            }
            Effect::StartChecks(target) => self.start_checks(target, bus),
            Effect::StopChecks(task) => {
                if let Some(process) = &mut self.process {
                    process.checks.remove(&task);
                }
            }
            Effect::RemoveVolumes(volumes) => self.remove_volumes(volumes, bus),
            Effect::Connect(attempt) => self.connect(attempt, bus),
            Effect::Disconnect { master, reason } => self.disconnect(master, &reason, bus),
            Effect::FindLeader(masters) => self.find_leader(&masters, bus),
            Effect::Stop(_) if self.is_clone => self.exit_as_copy(),
            Effect::Stop(reason) => bus.checks.refused_agent(bus.now, &reason),
        }
    }

    /// Whether the agent has these volumes, and knows that no task of the instance can write to them.
    pub fn can_send_volumes(&self, volumes: &VolumeKey, instance: &InstanceId) -> bool {
        let is_unused =
            self.process.as_ref().is_some_and(|process| !process.core.may_write_to(volumes, instance));
        is_unused && self.disk.copies.contains_key(volumes)
    }

    /// Writes a copy of volumes to the disk.
    pub fn receive_volumes(&mut self, volumes: VolumeKey) {
        self.copy_mut(&volumes);
    }

    fn remove_volumes(&mut self, volumes: Vec<VolumeKey>, bus: &mut EventBus) {
        bus.checks.check_removal(bus.now, self.number, &volumes);
        self.disk.wiped.extend(volumes.iter().filter_map(|key| self.disk.copies.remove(key)));
        if let Some(process) = &mut self.process {
            process.leader.on_volumes_removed(volumes);
        }
    }

    /// Schedules an event for the agent's process, which is ignored if the process has ended by then.
    pub(super) fn schedule_event(&self, millis: Millis, event: AgentProcessEvent, bus: &mut EventBus) {
        if let Some(process) = &self.process {
            bus.after(millis, process.event(event));
        }
    }

    fn serial(&mut self) -> u64 {
        self.process.as_mut().map_or(0, |process| {
            process.serial += 1;
            process.serial
        })
    }

    fn fetch(&mut self, task: TaskId, bus: &mut EventBus) {
        bus.record(self.place(), format_args!("fetches artifacts of {task}"));
        let launch = self.serial();
        let Some(process) = &mut self.process else { return };
        process.launches.insert(task.clone(), launch);
        if bus.chance(self.container_faults.hang) {
            bus.stats.count_fault("fetch hangs");
            return;
        }
        let millis = bus.between(5, 3_000);
        let event = match bus.chance(self.container_faults.fail) {
            true => AgentProcessEvent::LaunchFails { task, launch, is_unavailable: false },
            false => AgentProcessEvent::Fetched { task, launch },
        };
        self.schedule_event(millis, event, bus);
    }

    fn start_task(&mut self, request: LaunchRequest, bus: &mut EventBus) {
        let volumes = request.volume_key();
        bus.checks.check_peers(bus.now, &request);
        let LaunchRequest { task, runtime, app, host_ports, devices, shared_volumes, .. } = request;
        bus.record(self.place(), format_args!("launches {task}"));
        bus.checks.check_launch(bus.now, self.number, self.boots, &task);
        let launch = self.serial();
        let Some(process) = &mut self.process else { return };
        process.launches.insert(task.clone(), launch);
        if bus.chance(self.container_faults.hang) {
            bus.stats.count_fault("launch hangs");
            return;
        }
        let created = bus.between(5, 900);
        let has_no_runtime = runtime == RuntimeKind::Docker && self.conditions.docker.is_some();
        if has_no_runtime || bus.chance(self.container_faults.fail) {
            bus.stats.count_fault("launch fails");
            let is_unavailable = has_no_runtime || bus.rng.bool();
            let event = AgentProcessEvent::LaunchFails { task, launch, is_unavailable };
            return self.schedule_event(created, event, bus);
        }
        let mut container = SimContainer::created(runtime, app, host_ports, devices, volumes);
        container.shared_volumes = shared_volumes;
        if container
            .mounted()
            .any(|key| self.disk.copies.get(key).is_some_and(|copy| copy.is_lost || copy.label.is_superseded))
        {
            return self.schedule_event(
                created,
                AgentProcessEvent::LaunchFails { task, launch, is_unavailable: false },
                bus,
            );
        }
        self.pending(&task, container);
        let event = AgentProcessEvent::CreateContainer { task: task.clone(), launch };
        self.schedule_event(created, event, bus);
        let started = created + bus.between(5, 400);
        self.schedule_event(started, AgentProcessEvent::StartContainer { task, launch }, bus);
    }

    /// Remembers the container that a launch will create.
    fn pending(&mut self, task: &TaskId, container: SimContainer) {
        if let Some(process) = &mut self.process {
            process.pending.insert(task.clone(), container);
        }
    }

    pub(super) fn create(&mut self, task: &TaskId, launch: u64) {
        let Some(process) = &mut self.process else { return };
        if process.launches.get(task) == Some(&launch)
            && let Some(container) = process.pending.remove(task)
        {
            self.containers.insert(task.clone(), container);
        }
    }

    fn cancel(&mut self, task: TaskId, bus: &mut EventBus) {
        self.check_termination(&task, bus);
        let Some(process) = &mut self.process else { return };
        if process.launches.remove(&task).is_some() {
            process.pending.remove(&task);
            let millis = bus.between(1, 50);
            self.schedule_event(millis, AgentProcessEvent::LaunchCancelled(task), bus);
        }
    }

    fn watch(&mut self, task: TaskId, bus: &mut EventBus) {
        let Some(process) = &mut self.process else { return };
        process.watched.insert(task.clone());
        if !self.containers.get(&task).is_some_and(|container| container.state == ContainerState::Running) {
            self.notify_exit(&task, bus);
        }
    }

    fn signal(&mut self, task: &TaskId, signal: Signal, bus: &mut EventBus) {
        self.check_termination(task, bus);
        bus.record(self.place(), format_args!("signals {signal:?} to {task}"));
        let Some(container) = self.containers.get(task) else { return };
        let (millis, code) = match signal {
            // The task saves its work and runs on.
            Signal::Notice(_) => return,
            Signal::Term if container.stubborn => {
                bus.stats.count_fault("ignored SIGTERM");
                return;
            }
            Signal::Term => (bus.between(5, 800), 143),
            Signal::Kill => (bus.between(2, 200), 137),
        };
        bus.after(millis, self.container_event(task, ContainerEvent::Exit(code)));
    }

    /// Checks that a task which the agent ends is not one that the cluster wants to run there.
    fn check_termination(&self, task: &TaskId, bus: &mut EventBus) {
        let (Some(process), Some(agent)) = (&self.process, &self.disk.identity.agent_id) else { return };
        let now = self.now(bus);
        let isolated_since = self.contact.isolated_since(bus.elapsed(), now);
        let isolated_millis = isolated_since.map_or(0, |since| now.millis_since(since));
        if self.conditions.is_disk_dead {
            bus.checks.note_unfenced_kill(task);
        }
        bus.checks.check_kill(bus.now, agent, task, process.core.fence(), isolated_millis);
    }

    fn start_checks(&mut self, target: CheckTarget, bus: &mut EventBus) {
        let (checks, task) = (self.serial(), target.task.clone());
        let health = (0..target.app.health_checks.len() as u32).map(CheckKey::Health);
        let readiness = (0..target.app.readiness_checks.len() as u32).map(CheckKey::Readiness);
        let primary = target.app.primary_check.as_ref().map(|_| CheckKey::Primary);
        let ports = target.probed_ports().into_iter().map(CheckKey::Port);
        for key in health.chain(readiness).chain(primary).chain(ports) {
            let millis = bus.between(100, 1_500);
            self.schedule_event(millis, AgentProcessEvent::Probe { task: task.clone(), key, checks }, bus);
        }
        if let Some(process) = &mut self.process {
            process.checks.insert(task, checks);
        }
    }
}
