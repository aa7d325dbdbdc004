//! Checks Docker, the disks and the memory of the machine, and keeps the agent's conditions up to date.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use spec::task::runtime::RuntimeKind;
use spec::wire::MachineConditions;
use system::memory::MachineMemory;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::{info, warn};

use super::operations::{AgentEvent, DISK_WAIT, measured, note_waits};
use super::{AgentLoop, NO_LIMITS};
use crate::host::conditions::{ConditionMonitor, MachineCheck};
use crate::host::machine;
use crate::network::NetworkHandle;
use crate::storage::data_dir::DataDir;
use crate::task::Runtime;

/// Time in which Docker has to answer a check, and the first questions of an agent that starts.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl AgentLoop {
    /// Checks in a separate task what could keep new tasks away; the result returns as an event.
    pub(super) fn check_machine(&mut self) {
        if self.is_checking {
            return;
        }
        self.is_checking = true;
        let docker = self.registry.get(RuntimeKind::Docker);
        let (disk, is_disk_slow) = (self.disk.clone(), self.conditions.is_disk_slow());
        let events = self.operations.events();
        self.operations.spawn(async move {
            let check = check_machine(docker, disk, is_disk_slow, events.clone()).await;
            let _ = events.send(AgentEvent::MachineChecked(check)).await;
        });
    }

    /// Finds out what keeps new tasks away, before a leader can place tasks here. Whether Docker answers is known already,
    /// since its tasks were listed.
    pub(super) async fn measure_before_registration(&mut self) {
        let (docker, disk) = (self.registry.get(RuntimeKind::Docker), self.disk.clone());
        let measuring = measure_machine(docker.as_ref(), disk, false, |_| {});
        let measured = timeout(DISK_WAIT, measuring).await;
        let docker = self.conditions.conditions().docker;
        self.on_machine_check(&MachineCheck { docker, ..measured.unwrap_or_default() });
    }

    pub(super) fn on_machine_check(&mut self, check: &MachineCheck) {
        let (was_full, now) = (self.conditions.is_disk_full(), self.now());
        if check.lacks_processes {
            let user = self.largest_process_user();
            self.update_conditions(|conditions| conditions.on_no_processes(user, now));
        }
        self.conditions.on_listeners(check, &self.leader.info().ports, self.core.ports_in_use());
        self.update_conditions(|conditions| conditions.on_check(check, now));
        if !was_full && self.conditions.is_disk_full() {
            self.find_largest_disk_user();
        }
    }

    /// Describes the app or job whose tasks have the most processes.
    fn largest_process_user(&self) -> Option<String> {
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for (task, kind) in self.core.running() {
            let count = self.registry.get(kind).map_or(0, |runtime| runtime.process_count(task));
            *counts.entry(task.instance.owner.path()).or_default() += count;
        }
        let (owner, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        (count > 0).then(|| format!("{owner} has {count} of them"))
    }

    /// Records that a write has waited for the disk.
    pub(super) fn on_disk_wait(&mut self, wait: Duration) {
        if self.registry.get(RuntimeKind::Hollow).is_some() {
            // With simulated tasks nothing checks the machine, so the condition would never end.
            return;
        }
        let (disk, now) = (self.disk.clone(), self.now());
        let millis = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        self.update_conditions(|conditions| conditions.on_disk_wait(disk.root(), millis, now));
    }

    /// Tells the leader what is wrong with this machine, if that has changed. Each check of the machine calls this.
    pub(super) fn update_conditions(&mut self, change: impl FnOnce(&mut ConditionMonitor)) {
        let before = self.conditions.conditions();
        change(&mut self.conditions);
        let now = self.conditions.conditions();
        for (before, now) in [
            (before.docker, &now.docker),
            (before.disk, &now.disk),
            (before.memory, &now.memory),
            (before.processes, &now.processes),
        ] {
            match (before, now) {
                (None, Some(reason)) => warn!(reason, "no new tasks on this machine"),
                (Some(reason), None) => info!(reason, "machine condition ended"),
                _ => {}
            }
        }
        if let Some(reason) = now.disk.as_ref().filter(|_| now.is_disk_silent && !before.is_disk_silent) {
            warn!(reason, "tasks can neither start nor end on this machine");
        }
        let engine = self.registry.get(RuntimeKind::Docker).map(|it| it.conditions()).unwrap_or_default();
        let has_commands = self.core.running().any(|(_, kind)| kind == RuntimeKind::Process);
        self.resolver.check_freshness(self.leader.is_open());
        let dns = self.resolver.condition(engine.dns, has_commands);
        let lacks_limits = self.registry.all().any(|runtime| !runtime.has_limits());
        let limits = engine.limits.or_else(|| lacks_limits.then(|| NO_LIMITS.to_owned()));
        let network = self.network.as_ref().and_then(NetworkHandle::problem);
        let firewall = self.network.as_ref().and_then(|network| network.firewall.problem());
        let docker = engine.docker.or(now.docker);
        let logs = self.archiver.as_ref().and_then(|archiver| archiver.problem());
        self.leader.set_conditions(MachineConditions { logs, docker, dns, limits, network, firewall, ..now });
    }
}

/// Limits the time of a question to Docker, which may take connections and never answer; returns the reason if it has not
/// answered.
pub(super) async fn ask_docker<T, E: Display>(
    question: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    match timeout(CHECK_TIMEOUT, question).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("Docker does not answer within {} s", CHECK_TIMEOUT.as_secs())),
    }
}

/// Checks whether Docker answers, and what [`measure_machine`] does. Meanwhile the agent loop learns of a disk that hangs.
pub(super) async fn check_machine(
    docker: Option<Arc<dyn Runtime>>,
    disk: Arc<DataDir>,
    is_disk_slow: bool,
    events: mpsc::Sender<AgentEvent>,
) -> MachineCheck {
    let silence = match &docker {
        None => None,
        Some(docker) => ask_docker(docker.check()).await.err(),
    };
    let note = note_waits(events, DISK_WAIT);
    MachineCheck { docker: silence, ..measure_machine(docker.as_ref(), disk, is_disk_slow, note).await }
}

/// Measures how much of the disks and of the memory is available, whether the agent's disk can be written, whether one that was
/// slow still is, and whether the machine can start processes. `note` is that of [`measured`].
pub(super) async fn measure_machine(
    docker: Option<&Arc<dyn Runtime>>,
    disk: Arc<DataDir>,
    is_disk_slow: bool,
    note: impl FnMut(Duration),
) -> MachineCheck {
    let mut dirs = vec![disk.root().to_owned()];
    dirs.extend(docker.into_iter().flat_map(|docker| docker.storage_dirs()).cloned());
    // A disk that hangs blocks a thread, and no event loop.
    let measuring = system::tasks::spawn_blocking(move || {
        let write_error = disk.check_writable().err();
        MachineCheck {
            docker: None,
            disks: machine::disks(&dirs),
            is_write_error_of_space: write_error.as_ref().is_some_and(|error| {
                matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
            }),
            write_error: write_error.map(|error| error.to_string()),
            write_millis: is_disk_slow.then(|| disk.measure_write().unwrap_or(u64::MAX)),
            memory: MachineMemory::read(),
            lacks_processes: machine::lacks_processes(),
            listening_ports: crate::host::listeners::listening_ports(),
        }
    });
    measured(measuring, note).await.unwrap_or_default()
}
