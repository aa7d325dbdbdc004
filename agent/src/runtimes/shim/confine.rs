//! Prepares the forked child before it executes the task's program: control group, mounts, isolation, user and signals.

use std::ffi::CString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount_bind_recursive, mount_change, mount_remount};
use rustix::process::{
    Signal, getppid, ioctl_tiocsctty, set_parent_process_death_signal, setpriority_process, setsid,
};
use rustix::stdio::stdin;
use rustix::thread::{UnshareFlags, set_no_new_privs, unshare_unsafe};
use system::clock::now;
use system::open_files;

use super::{Isolation, own_files, propagation};
use crate::host::oom_scores;
use crate::runtimes::cgroup::Cgroup;
use crate::runtimes::process::cgroup_name;
use crate::runtimes::process::proc::{self, ProcessRef, boot_id};
use crate::runtimes::process::task_dir::{
    self, BindMount, ProcessSpec, STARTED_FILE, SharedMemory, StartedProcess,
};
use crate::sandbox::ConfinedDir;

/// Signals that the shim ignores and the task must not ignore.
pub(super) const IGNORED_SIGNALS: [i32; 4] = [libc::SIGHUP, libc::SIGINT, libc::SIGTERM, libc::SIGPIPE];

pub(super) const ISOLATION_FAILED: &str = "isolating the task failed";

/// The nice value of the lowest priority.
const NICE_MAX: i32 = 19;

/// Where programs look for shared memory (`shm_open`).
const SHARED_MEMORY_DIR: &str = "/dev/shm";

/// Prepares the calling process to become the task. Steps that need more permissions than the task has come
/// first. The shim has one thread, so the forked child may do anything here, not only what is safe after a
/// fork. The task is isolated if it has a `socket_server`.
pub(super) fn confine(
    directory: &Path,
    spec: &ProcessSpec,
    procs_files: &[PathBuf],
    socket_server: Option<ProcessRef>,
) -> io::Result<()> {
    let shim = getppid();
    restore_signals();
    setsid()?;
    if spec.has_terminal {
        ioctl_tiocsctty(stdin())?;
    }
    for file in procs_files {
        fs::write(file, "0")
            .map_err(|error| during(&format!("entering {} failed", file.display()), error))?;
    }
    if let Some(score) = spec.oom_score {
        let _is_higher_already = oom_scores::set_own(score.to_string().as_bytes());
    }
    if spec.is_best_effort {
        // The nice value is for agents without control groups.
        setpriority_process(None, NICE_MAX)
            .map_err(|error| during("lowering the priority failed", error.into()))?;
    }
    // These come before the mounts, which replace `/proc`, and may hide the directory.
    let (process, parent) = proc::own_process_and_parent()?;
    let isolation = socket_server.map(|server| Isolation::open(directory, server)).transpose();
    mount(directory, spec)?;
    // This fails if the directory is gone, because the task has been removed then.
    let started = StartedProcess { shim: parent, process, socket_server, boot_id: boot_id()?, at: now() };
    task_dir::write_json(directory, STARTED_FILE, &started)
        .map_err(|error| during("recording the start failed", error))?;
    spec.open_files_max.map_or(Ok(()), open_files::set_limit)?;
    isolation
        .and_then(|isolation| isolation.as_ref().map_or(Ok(()), Isolation::enter))
        .map_err(|error| during(ISOLATION_FAILED, error))?;
    if let Some(user) = spec.user.as_ref().filter(|user| !user.is_current()) {
        user.become_user()
            .map_err(|error| during(&format!("changing to user {} failed", user.uid), error))?;
    }
    if spec.no_new_privs {
        set_no_new_privs(true)?;
    }
    // Set after the change of user, which clears it. The task is killed with its shim, because nothing else
    // could record its exit.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if getppid() == shim { Ok(()) } else { Err(io::Error::other("the shim has ended")) }
}

/// Restores the default action of signals that this process may ignore. Safe between fork and exec, because it
/// only makes system calls.
pub(crate) fn restore_signals() {
    for signal in IGNORED_SIGNALS {
        // SAFETY: the default disposition is always valid.
        unsafe {
            libc::signal(signal, libc::SIG_DFL);
        }
    }
}

/// Creates the task's mounts in a mount namespace of its own, so that they are not visible outside.
fn mount(directory: &Path, spec: &ProcessSpec) -> io::Result<()> {
    let ProcessSpec { sandbox, mounts, .. } = spec;
    if !spec.has_own_mounts() {
        return Ok(());
    }
    let peer = |mount| propagation::is_propagated(spec, mount).then(|| propagation::peer_of(&mount.source));
    let peers: Vec<_> = mounts.iter().map(peer).collect();
    match enter_mount_namespace() {
        // An agent without this right still runs tasks that need no mounts.
        Err(_) if mounts.is_empty() => return Ok(()),
        entered => entered.map_err(|error| during("creating a mount namespace failed", error))?,
    }
    for (mount, peer) in mounts.iter().zip(peers) {
        let what = format!("mounting {} on {} failed", mount.source.display(), mount.target.display());
        let mounted = match peer {
            Some(peer) => peer.and_then(|peer| {
                propagation::attach(&peer, MountPoint::find(sandbox, &mount.target)?.path())
            }),
            None => bind(sandbox, mount),
        };
        mounted.map_err(|error| during(&what, error))?;
    }
    for mount in own_files::account_mounts(directory, spec) {
        // Most programs run without an account.
        let _not_on_every_machine = bind(sandbox, &mount);
    }
    if spec.hides_processes() && !is_proc_masked() {
        hide_processes();
    }
    spec.shared_memory.as_ref().map_or(Ok(()), |memory| separate_shared_memory(spec, memory))
}

/// Creates one mount in the mount namespace of the calling thread.
pub(super) fn bind(sandbox: &Path, mount: &BindMount) -> io::Result<()> {
    let BindMount { source, target, read_only, is_untrusted } = mount;
    mount_bind_recursive(
        MountPoint::find(sandbox, source)?.path(),
        MountPoint::find(sandbox, target)?.path(),
    )?;
    let mut added = MountFlags::empty();
    added.set(MountFlags::RDONLY, *read_only);
    added.set(MountFlags::NOSUID | MountFlags::NODEV, *is_untrusted);
    if !added.is_empty() {
        // Looked up again, because the path now leads to the new mount.
        let mounted = MountPoint::find(sandbox, target)?;
        mount_remount(mounted.path(), MountFlags::BIND | restrictions(mounted.path())? | added, "")?;
    }
    Ok(())
}

/// Gives the task shared memory of its own. What a task leaves in the shared memory of the machine stays there when the task
/// ends.
fn separate_shared_memory(spec: &ProcessSpec, memory: &SharedMemory) -> io::Result<()> {
    // SAFETY: only the IPC namespace is unshared, not the file descriptors.
    let separated = unsafe { unshare_unsafe(UnshareFlags::NEWIPC) };
    if_possible(separated).map_err(|error| during("creating an IPC namespace failed", error))?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    // This shows the message queues of the new namespace. They are bounded, and many machines do not show them.
    let _refused = rustix::mount::mount("mqueue", "/dev/mqueue", "mqueue", flags | MountFlags::NOEXEC, c"");
    let directory = Path::new(SHARED_MEMORY_DIR);
    // The app may have mounted something there or in it, and the agent may have its data there.
    let mut targets = spec.mounts.iter().map(|mount| &mount.target);
    if spec.sandbox.starts_with(directory) || targets.any(|target| target.starts_with(directory)) {
        return Ok(());
    }
    let size = memory.size_bytes.map(|bytes| format!(",size={bytes}")).unwrap_or_default();
    let options = CString::new(format!("mode=1777{size}"))?;
    let mounted = rustix::mount::mount("tmpfs", directory, "tmpfs", flags, options.as_c_str());
    if_possible(mounted).map_err(|error| during(&format!("mounting {SHARED_MEMORY_DIR} failed"), error))
}

/// Accepts that the agent lacks a right, as within some containers, or that the machine lacks what is to be separated or
/// allows no more of it (`user.max_ipc_namespaces`).
fn if_possible(result: rustix::io::Result<()>) -> io::Result<()> {
    match result {
        Err(Errno::PERM | Errno::ACCESS | Errno::NOENT | Errno::INVAL | Errno::NOSPC) => Ok(()),
        result => Ok(result?),
    }
}

/// Whether process tasks can have mounts. Within a container, even root may lack that right.
pub(crate) fn can_mount() -> bool {
    static CAN_MOUNT: LazyLock<bool> = LazyLock::new(|| {
        let probe = std::thread::Builder::new().spawn(enter_mount_namespace);
        probe.is_ok_and(|probe| matches!(probe.join(), Ok(Ok(()))))
    });
    rustix::process::geteuid().is_root() && *CAN_MOUNT
}

fn enter_mount_namespace() -> io::Result<()> {
    // SAFETY: only the mount namespace is unshared, not the file descriptors.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
    // Later mounts of the machine still appear in the task's namespace, but not the other way round.
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

/// Whether mounts hide or replace files of `/proc`, as within a container. They have to stay, so a task gets no `/proc` of its own.
pub(super) fn is_proc_masked() -> bool {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mut paths = mounts.lines().filter_map(|mount| mount.split(' ').nth(4));
    paths.any(|path| path.starts_with("/proc/") && !path.starts_with("/proc/sys/fs/binfmt_misc"))
}

/// Shows only processes of the task's user in `/proc`, because the command lines of others may contain tokens and
/// passwords.
fn hide_processes() {
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    // Kernels before 5.8 refuse this value. There the option would hold for the whole machine.
    let _refused = rustix::mount::mount("proc", "/proc", "proc", flags, c"hidepid=invisible");
}

/// Returns the restrictions that a mount has from its source. A change of its flags would remove them.
fn restrictions(mounted: &Path) -> io::Result<MountFlags> {
    let present = statvfs(mounted)?.f_flag;
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::RDONLY, present.contains(StatVfsMountFlags::RDONLY));
    flags.set(MountFlags::NOSUID, present.contains(StatVfsMountFlags::NOSUID));
    flags.set(MountFlags::NODEV, present.contains(StatVfsMountFlags::NODEV));
    flags.set(MountFlags::NOEXEC, present.contains(StatVfsMountFlags::NOEXEC));
    Ok(flags)
}

/// The source or target of a mount. What is in the sandbox is held open, because other processes of the
/// task's user could replace it by a link. A mount on `/etc` would then affect privileged programs of the
/// task.
enum MountPoint<'a> {
    Sandbox(PathBuf, fs::File),
    Machine(&'a Path),
}

impl<'a> MountPoint<'a> {
    fn find(sandbox: &Path, path: &'a Path) -> io::Result<Self> {
        let Ok(inside) = path.strip_prefix(sandbox) else { return Ok(Self::Machine(path)) };
        let handle = ConfinedDir::open(sandbox)?.mount_point(inside)?;
        Ok(Self::Sandbox(fs_tree::handle::path_of(&handle), handle))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Sandbox(path, _held_open) => path,
            Self::Machine(path) => path,
        }
    }
}

/// The files through which the task enters its control group.
pub(super) fn procs_files(spec: &ProcessSpec) -> Vec<PathBuf> {
    let without_limits = || Some(Cgroup::new(cgroup_name(&spec.task))).filter(Cgroup::exists);
    let cgroup = spec.cgroup.as_ref().map(Cgroup::new).or_else(without_limits);
    cgroup.map(|cgroup| cgroup.procs_files()).unwrap_or_default()
}

fn during(what: &str, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{what}: {error}"))
}
