//! Keeps clients from using up the memory of the masters. Each master holds all apps, jobs and agents, so without a limit
//! the kernel would end all of them at about the same time, and again after each start. While the leader's machine has
//! hardly any memory left, and the leader itself uses much of it, nothing is added to the state. What is there can be
//! scaled and removed.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spec::app::App;
use state::{Command, GroupCommand, GroupRequest, JobCommand, PutApp, State, stored_bytes};
use system::memory::{MachineMemory, field_bytes};

/// Time for which a measurement is used.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);
/// Memory is scarce when less than this part of it is available.
const AVAILABLE_DIVISOR: u64 = 20;
/// The part of the memory that a master uses at least if it is a cause of the shortage, and not only other programs.
const OWN_DIVISOR: u64 = 8;
const CGROUPS: &str = "/sys/fs/cgroup";

/// Measures memory, at most once in `MEASUREMENT_INTERVAL`.
#[derive(Debug, Default)]
pub struct MemoryGuard(Mutex<Option<Measurement>>);

/// A measurement, with the MiB that are available if memory is scarce.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    at: Instant,
    scarce_mib: Option<u64>,
}

impl MemoryGuard {
    /// Returns how many MiB are available if memory is scarce because of this master.
    pub(crate) fn scarce_mib(&self) -> Option<u64> {
        let mut last = self.0.lock();
        if let Some(last) = last.filter(|last| last.at.elapsed() < MEASUREMENT_INTERVAL) {
            return last.scarce_mib;
        }
        let scarce_mib = MemoryUse::measure().and_then(|memory| memory.scarce_mib());
        let was_scarce = last.is_some_and(|last| last.scarce_mib.is_some());
        if let Some(available_mib) = scarce_mib.filter(|_| !was_scarce) {
            tracing::warn!(available_mib, "memory of this master is scarce: nothing is added to the cluster");
        }
        *last = Some(Measurement { at: Instant::now(), scarce_mib });
        scarce_mib
    }

    /// Replaces the measurements of the next hour.
    #[cfg(any(test, feature = "testing"))]
    pub fn set(&self, scarce_mib: Option<u64>) {
        let at = Instant::now() + Duration::from_secs(3600);
        *self.0.lock() = Some(Measurement { at, scarce_mib });
    }
}

/// Whether a command makes the state larger, apart from tasks and what is limited in number.
pub(crate) fn adds_to_state(command: &Command, state: &State) -> bool {
    let is_larger = |put: &PutApp| {
        let Some(current) = state.app(&put.app.0.id) else { return true };
        let rescaled = App { instances: current.app.instances, ..App::clone(&put.app.0) };
        stored_bytes(&rescaled.into()) > stored_bytes(&current.app)
    };
    match command.change() {
        Command::Deploy(deploy) => deploy.put.iter().any(is_larger),
        Command::Group(GroupCommand::Deploy(change)) => {
            let changes_groups = match &change.request {
                GroupRequest::Create(_) | GroupRequest::Put(_) | GroupRequest::Apply { .. } => true,
                GroupRequest::Apps
                | GroupRequest::KeepImages
                | GroupRequest::ReturnApps
                | GroupRequest::Scale { .. }
                | GroupRequest::RollBack { .. }
                | GroupRequest::Remove { .. } => false,
            };
            changes_groups || change.deploy.put.iter().any(is_larger)
        }
        Command::Job(command) | Command::ChangeJob { change: command, .. } => {
            matches!(command, JobCommand::Create { .. } | JobCommand::Update { .. })
        }
        Command::RegisterAgent { id: None, .. } => true,
        _ => false,
    }
}

/// Memory in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MemoryUse {
    /// The memory of the machine, or the limit of this process's control group if that is lower.
    total: u64,
    /// What programs can still get.
    available: u64,
    /// What this process uses.
    own: u64,
}

impl MemoryUse {
    /// Measures this machine and process; `None` if the kernel does not say it.
    fn measure() -> Option<Self> {
        let read = |path: &Path| fs::read_to_string(path).ok();
        let MachineMemory { total_bytes: total, available_bytes: available } = MachineMemory::read()?;
        let own = field_bytes(&read(Path::new("/proc/self/status"))?, "VmRSS")?;
        let machine = Self { total, available, own };
        let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let Some(name) = cgroups.lines().find_map(|line| line.strip_prefix("0::/")) else {
            return Some(machine);
        };
        let file = |file: &str| read(&Path::new(CGROUPS).join(name).join(file)).unwrap_or_default();
        Some(machine.within(&file("memory.max"), &file("memory.current"), &file("memory.stat")))
    }

    /// Applies the limit of a control group (v2), if it has one. Its cache can be dropped.
    fn within(self, max: &str, current: &str, stat: &str) -> Self {
        let number = |text: &str| text.trim().parse::<u64>().ok();
        let (Some(max), Some(current)) = (number(max), number(current)) else { return self };
        let field = |name: &str| stat.lines().find_map(|line| number(line.strip_prefix(name)?));
        let available = max.saturating_sub(current.saturating_sub(system::memory::cache_bytes(field)));
        Self { total: self.total.min(max), available: self.available.min(available), ..self }
    }

    fn scarce_mib(self) -> Option<u64> {
        let is_scarce =
            self.available < self.total / AVAILABLE_DIVISOR && self.own > self.total / OWN_DIVISOR;
        is_scarce.then_some(self.available >> 20)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn memory_is_scarce_only_if_this_master_uses_much_of_it() {
        for (available, own, scarce) in
            [(49, 500, Some(49)), (50, 500, None), (49, 125, None), (49, 126, Some(49)), (900, 50, None)]
        {
            let memory = MemoryUse { total: 1000 * MIB, available: available * MIB, own: own * MIB };
            assert_eq!(memory.scarce_mib(), scarce, "{available} available, {own} of its own");
        }
    }

    #[test]
    fn the_lower_limit_of_machine_and_control_group_counts() {
        let machine = MemoryUse { total: 8192, available: 4096, own: 1024 };
        assert_eq!(machine.within("max\n", "5\n", ""), machine);
        assert_eq!(machine.within("", "", ""), machine, "without control groups");
        let limited = machine.within("2000\n", "1900\n", "anon 7\ninactive_file 100\nactive_file 200\n");
        assert_eq!((limited.total, limited.available, limited.own), (2000, 400, machine.own));
        assert!(
            MemoryUse::measure().is_some_and(|memory| memory.own > 0 && memory.available <= memory.total)
        );
    }
}
