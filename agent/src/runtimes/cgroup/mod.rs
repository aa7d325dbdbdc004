//! One control group of the kernel, in cgroup v1 or v2: limits, host ports, usage, the count of out-of-memory kills, and
//! killing all processes in it. The calls block for microseconds, because the file system is virtual; the
//! shim uses them too.

mod limits;
mod parse;
mod port_filter;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Once};
use std::thread::sleep;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub use limits::CgroupLimits;

const ROOT: &str = "/sys/fs/cgroup";
/// `CGROUP2_SUPER_MAGIC`: the whole of [`ROOT`] is the unified hierarchy.
const CGROUP2_MAGIC: i64 = 0x6367_7270;
/// The v1 hierarchies in which a group is created. `systemd` controls no resource: being in it takes the
/// group out of the agent's own service, so that stopping the service does not kill the tasks.
const V1_HIERARCHIES: [&str; 7] = ["memory", "cpu", "cpuacct", "freezer", "pids", "systemd", "unified"];
/// The v2 controllers that a group needs.
const V2_CONTROLLERS: &str = "+cpu +memory";
/// The files that say how many processes and threads there can be: on the whole machine, and in the container of this program.
const PROCESS_LIMIT_FILES: [&str; 4] = [
    "/proc/sys/kernel/pid_max",
    "/proc/sys/kernel/threads-max",
    "/sys/fs/cgroup/pids.max",
    "/sys/fs/cgroup/pids/pids.max",
];
/// Longest time to wait until a group is frozen. This usually takes a millisecond; a process in
/// uninterruptible sleep is killed without being frozen.
const FREEZE_MAX: Duration = Duration::from_millis(500);
/// Longest time from SIGKILL until the group is empty. It takes longer only if the kernel itself hangs.
const EMPTY_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The cgroup interface that the kernel offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CgroupVersion {
    /// One hierarchy for each controller.
    V1,
    /// One hierarchy for all controllers.
    V2,
}

static VERSION: LazyLock<CgroupVersion> = LazyLock::new(|| match rustix::fs::statfs(ROOT) {
    Ok(stat) if stat.f_type == CGROUP2_MAGIC => CgroupVersion::V2,
    _ => CgroupVersion::V1,
});

/// The ranges of ports that were reserved last. Empty where the kernel or the rights of this process do not allow that.
static RESERVED_PORTS: Mutex<Vec<(u16, u16)>> = Mutex::new(Vec::new());

/// The groups that may contain those of process tasks: our own, and those in which Docker has its containers with the cgroupfs
/// driver and with the systemd driver.
const TASK_PARENTS: [&str; 3] = ["gantry", "docker", "system.slice"];

/// The one of [`TASK_PARENTS`] for new tasks.
static TASK_PARENT: Mutex<&str> = Mutex::new(TASK_PARENTS[0]);

/// Puts new process tasks beside the containers of a Docker Engine, because CPU weights count only among siblings. `by_systemd`:
/// the Engine has the systemd driver. In cgroup v1, systemd removes groups that it does not know from its slices.
pub(super) fn join_containers(by_systemd: bool) {
    let [own, cgroupfs, systemd] = TASK_PARENTS;
    *TASK_PARENT.lock() = match (by_systemd, *VERSION) {
        (false, _) => cgroupfs,
        (true, CgroupVersion::V2) => systemd,
        (true, CgroupVersion::V1) => own,
    };
}

/// Returns the name that the group of the process task with this key has, or else the one that it is to get.
pub(super) fn task_group_name(key: &str) -> String {
    let name =
        |parent: &str| format!("{parent}/{}{key}", if parent == TASK_PARENTS[0] { "" } else { "gantry-" });
    let existing = TASK_PARENTS.into_iter().map(name).find(|name| Cgroup::new(name).exists());
    existing.unwrap_or_else(|| name(*TASK_PARENT.lock()))
}

/// Returns the ranges of ports on which the last task that was launched may listen only if it has the port; nothing if the kernel
/// refuses no port.
pub fn reserved_ports() -> Vec<(u16, u16)> {
    RESERVED_PORTS.lock().clone()
}

/// Returns how many processes and threads one task may have: half of what there can be when this is first called, so that a
/// task which forks without end leaves some for others. `None` if the kernel does not say it.
pub(crate) fn task_processes_max() -> Option<u64> {
    static MAX: LazyLock<Option<u64>> = LazyLock::new(|| {
        let limit = |file: &&str| parse::parse_number(&fs::read_to_string(file).ok()?);
        PROCESS_LIMIT_FILES.iter().filter_map(limit).min().map(|count| count / 2)
    });
    *MAX
}

/// The CPU time used since the group was created, and its memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageReading {
    /// CPU time in nanoseconds.
    pub cpu_nanos: u64,
    /// Memory in bytes, without the cache that the kernel can take back.
    pub mem_bytes: u64,
}

impl UsageReading {
    /// Returns the least that its task has used in all.
    pub(crate) fn as_total(&self) -> spec::wire::TotalUse {
        spec::wire::TotalUse { peak_bytes: self.mem_bytes, cpu_millis: self.cpu_nanos / 1_000_000 }
    }
}

/// A control group, named by its path below the root of the hierarchies, such as `gantry/<task>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cgroup {
    name: String,
    version: CgroupVersion,
}

impl Cgroup {
    /// A handle for the group with this name, which may not exist yet.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), version: *VERSION }
    }

    /// The group's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Creates the group with its limits; removes it again if that fails.
    pub fn create(&self, limits: &CgroupLimits) -> io::Result<()> {
        self.make(limits).inspect_err(|_| self.remove())
    }

    /// Creates a group that limits nothing, for a machine whose controllers are not to be had. The firewall still knows a task by it.
    pub(crate) fn create_without_limits(&self) {
        if self.version == CgroupVersion::V2 && rustix::process::geteuid().is_root() {
            let _read_only = self.make_directories();
        }
    }

    fn make(&self, limits: &CgroupLimits) -> io::Result<()> {
        if self.version == CgroupVersion::V2 {
            enable_controllers(Path::new(&self.name))?;
        }
        self.make_directories()?;
        for (hierarchy, file, value) in limits.writes(self.version) {
            let path = self.directory(hierarchy).join(file);
            if !limits::OPTIONAL_FILES.contains(&file) || path.exists() {
                fs::write(&path, value).map_err(|error| named(&path, error))?;
            }
        }
        Ok(())
    }

    fn make_directories(&self) -> io::Result<()> {
        for directory in self.directories() {
            fs::create_dir_all(&directory).map_err(|error| named(&directory, error))?;
        }
        Ok(())
    }

    /// Refuses the group's processes to listen on ports within the inclusive ranges `reserved`, except those in `own`.
    /// Concerns sockets that are created in the group from now on. Creates the group for that if it does not exist. Where
    /// the kernel or the rights of this process do not allow that, the log says so once.
    pub fn reserve_ports(&self, reserved: &[(u16, u16)], own: &[u16]) {
        static WARNED: Once = Once::new();
        let attach = |group: fs::File| port_filter::attach(&group, &port_filter::program(reserved, own));
        match self.open_unified().and_then(attach) {
            Ok(()) => {
                *RESERVED_PORTS.lock() = reserved.to_vec();
            }
            Err(error) => {
                WARNED.call_once(|| tracing::warn!(%error, "tasks cannot be kept off host ports of others"));
            }
        }
    }

    /// Returns the number by which the kernel's packet filter knows the group; `None` if it is not in the hierarchy of v2.
    pub(crate) fn id(&self) -> Option<u64> {
        fs::metadata(self.directory("unified")).ok().map(|found| found.ino())
    }

    /// Opens the group's directory in the hierarchy of v2. Beside those of v1 there is one if systemd or an administrator
    /// has mounted it.
    fn open_unified(&self) -> io::Result<fs::File> {
        let directory = self.directory("unified");
        // With the first and the last of its directories, it has all.
        if self.exists()
            && let Ok(group) = fs::File::open(&directory)
        {
            return Ok(group);
        }
        if self.version == CgroupVersion::V1 {
            let hierarchy = Path::new(ROOT).join("unified");
            fs::metadata(&hierarchy).map_err(|error| named(&hierarchy, error))?;
        }
        // Creates the group in all hierarchies: if systemd finds it in the hierarchy of v2, it does not create it in its own
        // hierarchy of v1.
        self.make_directories()?;
        fs::File::open(&directory).map_err(|error| named(&directory, error))
    }

    /// The files to which a process writes `0` to enter the group.
    pub fn procs_files(&self) -> Vec<PathBuf> {
        // Groups that an earlier version has made are not in this hierarchy of v1.
        let pids = Path::new(ROOT).join("pids").join(&self.name);
        let directories =
            self.directories().into_iter().filter(|directory| *directory != pids || pids.is_dir());
        directories.map(|directory| directory.join("cgroup.procs")).collect()
    }

    /// Whether the group exists.
    pub fn exists(&self) -> bool {
        self.directory("memory").is_dir()
    }

    /// The current usage; `None` if the group does not exist.
    pub fn reading(&self) -> Option<UsageReading> {
        let number = |hierarchy, file| parse::parse_number(&self.read(hierarchy, file)?);
        let (cpu_nanos, charged) = match self.version {
            CgroupVersion::V1 => {
                // Most of the kernel's memory describes cached files, and v1 does not tell that from the rest.
                let kernel = number("memory", "memory.kmem.usage_in_bytes").unwrap_or_default();
                let charged = number("memory", "memory.usage_in_bytes")?.saturating_sub(kernel);
                (number("cpuacct", "cpuacct.usage")?, charged)
            }
            CgroupVersion::V2 => {
                let micros = parse::parse_field(&self.read("", "cpu.stat")?, "usage_usec")?;
                (micros.saturating_mul(1000), number("", "memory.current")?)
            }
        };
        let stat = self.read("memory", "memory.stat").unwrap_or_default();
        let cache = system::memory::cache_bytes(|name| parse::parse_field(&stat, name));
        Some(UsageReading { cpu_nanos, mem_bytes: charged.saturating_sub(cache) })
    }

    /// Returns what the group has used so far. The kernel's peak shows what no sample sees, but includes cached files. These mostly
    /// stay until something else needs their memory, so what is cached now is taken off.
    pub(crate) fn total_use(&self) -> Option<spec::wire::TotalUse> {
        // In this order, a cache that grows meanwhile is not mistaken for the task's own memory.
        let peak = self.peak_bytes().unwrap_or_default();
        let mut used = self.reading()?.as_total();
        let stat = self.read("memory", "memory.stat")?;
        let kernel =
            self.read("memory", "memory.kmem.usage_in_bytes").and_then(|text| parse::parse_number(&text));
        let cached =
            system::memory::cache_bytes(|name| parse::parse_field(&stat, name)) + kernel.unwrap_or_default();
        used.peak_bytes = used.peak_bytes.max(peak.saturating_sub(cached));
        Some(used)
    }

    /// Returns the most memory that the group has had, with the files that it has cached. With v2 that needs Linux 5.19.
    pub(crate) fn peak_bytes(&self) -> Option<u64> {
        let file = match self.version {
            CgroupVersion::V1 => "memory.max_usage_in_bytes",
            CgroupVersion::V2 => "memory.peak",
        };
        parse::parse_number(&self.read("memory", file)?)
    }

    /// Gives a group that another program has made the weight that ours have with these CPU shares. In v1 they are the weight.
    pub(super) fn correct_weight(&self, shares: u64) {
        let wanted = limits::weight(shares).to_string();
        if self.version == CgroupVersion::V2
            && self.read("", "cpu.weight").is_some_and(|found| found.trim() != wanted)
            && let Err(error) = self.write("", "cpu.weight", &wanted)
        {
            tracing::debug!(group = self.name, %error, "the CPU weight was not corrected");
        }
    }

    /// Number of processes in the group that the kernel has killed for exceeding the memory limit. The exit
    /// status does not show this, because a shell survives when the kernel kills its child.
    pub(crate) fn oom_kills(&self) -> u32 {
        let file = match self.version {
            CgroupVersion::V1 => "memory.oom_control",
            CgroupVersion::V2 => "memory.events",
        };
        let count = self.read("memory", file).and_then(|text| parse::parse_field(&text, "oom_kill"));
        u32::try_from(count.unwrap_or_default()).unwrap_or(u32::MAX)
    }

    /// Returns how many processes and threads the group has; 0 if that is not known.
    pub(crate) fn process_count(&self) -> u64 {
        self.read("pids", "pids.current").and_then(|text| parse::parse_number(&text)).unwrap_or_default()
    }

    /// Returns how many processes and threads the group may have, if the kernel has refused it further ones.
    pub(crate) fn exceeded_processes(&self) -> Option<u64> {
        let refused = self.read("pids", "pids.events").and_then(|text| parse::parse_field(&text, "max"));
        refused.filter(|count| *count > 0)?;
        parse::parse_number(&self.read("pids", "pids.max")?)
    }

    /// The processes that are in the group now, and in groups that a task has made in it.
    pub fn pids(&self) -> Vec<i32> {
        let hierarchy = if self.directory("freezer").is_dir() { "freezer" } else { "memory" };
        let groups = with_groups_below(self.directory(hierarchy));
        let read = |group: &PathBuf| fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        let text: String = groups.iter().map(read).collect();
        text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect()
    }

    /// Kills all processes in the group, including new ones that they fork, and waits until it is empty. Then removes the
    /// groups that they have made in it. Returns `false` if some processes are left.
    pub fn kill_all(&self) -> bool {
        let deadline = Instant::now() + EMPTY_MAX;
        while !self.pids().is_empty() {
            if Instant::now() > deadline {
                return false;
            }
            self.kill_once();
            sleep(POLL_INTERVAL);
        }
        for below in self.directories().into_iter().map(with_groups_below) {
            for group in below.iter().skip(1).rev() {
                let _busy = fs::remove_dir(group);
            }
        }
        true
    }

    fn kill_once(&self) {
        if self.version == CgroupVersion::V2 && self.write("", "cgroup.kill", "1").is_ok() {
            return;
        }
        // Frozen processes cannot fork while they are killed one by one.
        let frozen = self.set_frozen(true).is_ok();
        if frozen {
            self.wait_until_frozen(Instant::now() + FREEZE_MAX);
        }
        for pid in self.pids() {
            if let Some(pid) = rustix::process::Pid::from_raw(pid) {
                let _gone_already = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
        }
        if frozen {
            self.thaw();
        }
    }

    /// Asks the kernel to freeze or thaw the group.
    pub(crate) fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        match self.version {
            CgroupVersion::V1 => {
                self.write("freezer", "freezer.state", if is_frozen { "FROZEN" } else { "THAWED" })
            }
            CgroupVersion::V2 => self.write("", "cgroup.freeze", if is_frozen { "1" } else { "0" }),
        }
    }

    pub(crate) fn thaw(&self) {
        let _gone_already = self.set_frozen(false);
    }

    /// Whether the last request was to freeze the group.
    pub(crate) fn is_set_frozen(&self) -> bool {
        let file = if self.version == CgroupVersion::V1 { "freezer.self_freezing" } else { "cgroup.freeze" };
        self.read("freezer", file).is_some_and(|text| text.trim() == "1")
    }

    /// Returns whether all processes have stopped before the deadline, and before a thaw.
    pub(crate) fn wait_until_frozen(&self, deadline: Instant) -> bool {
        let (report, state) = match self.version {
            CgroupVersion::V1 => ("freezer.state", "FROZEN"),
            CgroupVersion::V2 => ("cgroup.events", "frozen 1"),
        };
        while !self.read("freezer", report).is_some_and(|text| text.contains(state)) {
            if Instant::now() >= deadline || !self.is_set_frozen() {
                return false;
            }
            sleep(POLL_INTERVAL);
        }
        true
    }

    /// Removes the group if it is empty.
    pub fn remove(&self) {
        for directory in self.directories() {
            let _absent_or_busy = fs::remove_dir(&directory);
        }
    }

    /// The group's directories in all hierarchies that are mounted.
    fn directories(&self) -> Vec<PathBuf> {
        match self.version {
            CgroupVersion::V2 => vec![self.directory("")],
            CgroupVersion::V1 => V1_HIERARCHIES
                .iter()
                .filter(|hierarchy| Path::new(ROOT).join(hierarchy).is_dir())
                .map(|hierarchy| self.directory(hierarchy))
                .collect(),
        }
    }

    /// The group's directory in a v1 hierarchy. In v2 there is only one, whatever the controller.
    fn directory(&self, hierarchy: &str) -> PathBuf {
        match self.version {
            CgroupVersion::V1 => Path::new(ROOT).join(hierarchy).join(&self.name),
            CgroupVersion::V2 => Path::new(ROOT).join(&self.name),
        }
    }

    fn read(&self, hierarchy: &str, file: &str) -> Option<String> {
        fs::read_to_string(self.directory(hierarchy).join(file)).ok()
    }

    fn write(&self, hierarchy: &str, file: &str, value: &str) -> io::Result<()> {
        fs::write(self.directory(hierarchy).join(file), value)
    }
}

/// Enables the controllers in all parent groups, which v2 requires for them to work in a group.
fn enable_controllers(name: &Path) -> io::Result<()> {
    let above: Vec<_> = name.ancestors().skip(1).collect();
    for ancestor in above.into_iter().rev() {
        let directory = Path::new(ROOT).join(ancestor);
        fs::create_dir_all(&directory).map_err(|error| named(&directory, error))?;
        let path = directory.join("cgroup.subtree_control");
        fs::write(&path, V2_CONTROLLERS).map_err(|error| named(&path, error))?;
        // Without this controller tasks have no limit of processes.
        let _not_available = fs::write(&path, "+pids");
    }
    Ok(())
}

/// Returns the directories of a group and of all groups below it, each after its parent.
fn with_groups_below(directory: PathBuf) -> Vec<PathBuf> {
    let (mut groups, mut next) = (vec![directory], 0);
    while let Some(group) = groups.get(next) {
        // A group has dozens of files to list, but seldom a directory, each of which adds to its two links.
        let may_have_groups = fs::metadata(group).is_ok_and(|found| found.nlink() != 2);
        let entries = may_have_groups.then(|| fs::read_dir(group)).into_iter().flatten().flatten().flatten();
        let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let below: Vec<PathBuf> = below.map(|entry| entry.path()).collect();
        groups.extend(below);
        next += 1;
    }
    groups
}

fn named(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
