//! Launches process tasks: plans the launch (pure, except for looking up users and files), starts a shim, and waits
//! until the shim reports that the task is running.

use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;
use std::{fs, io};

use spec::app::{App, IpcMode, Volume, VolumeMode};
use system::open_files;
use tokio::io::AsyncReadExt;

use super::task_dir::{
    self, ACCOUNT_FILES, BindMount, ProcessSpec, RESOLV_CONF_FILE, SHIM_LOG_FILE, SPEC_FILE, SharedMemory,
    TaskDir,
};
use super::{blocking, cgroup_name, failed};
use crate::host::devices;
use crate::host::user::{OwnAccount, UnixUser};
use crate::runtimes::cgroup::{Cgroup, CgroupLimits, task_processes_max};
use crate::runtimes::shim::{self, ANSWER_BYTES_MAX, READY, READY_WITHOUT_ISOLATION, ShimStarter};
use crate::sandbox::ConfinedDir;
use crate::sandbox::task_files::mount_source;
use crate::task::{LaunchSpec, RuntimeError};

/// The result of planning a launch.
#[derive(Debug)]
pub(super) struct LaunchPlan {
    spec: ProcessSpec,
    /// Volumes that the task reaches by a link in its sandbox, because the agent has no right to mount them:
    /// directory and link.
    links: Vec<(PathBuf, PathBuf)>,
    limits: CgroupLimits,
    /// The host ports of the task.
    host_ports: Vec<u16>,
    /// Ranges of host ports that belong to other tasks, except for those in `host_ports`.
    reserved_ports: Vec<(u16, u16)>,
    gate: Option<Arc<dyn crate::task::TaskGate>>,
    /// The DNS servers of the task; none if it uses the machine's.
    name_servers: Vec<IpAddr>,
    search_domains: Vec<String>,
    account: Option<OwnAccount>,
}

/// Plans how to run a task; an error if this runtime cannot run it.
pub(super) fn plan(
    launch: &LaunchSpec,
    has_cgroups: bool,
    directory: &Path,
) -> Result<LaunchPlan, RuntimeError> {
    let app = &*launch.app;
    if !app.is_host_mode() {
        return Err(RuntimeError::Unsupported(
            "bridge and container networks need a Docker image".to_owned(),
        ));
    }
    if let Some(device) = devices::missing_nodes(&launch.devices).first() {
        return Err(RuntimeError::Failed(format!("this machine has no device {device}")));
    }
    let is_root = rustix::process::geteuid().is_root();
    let resolver = launch.resolvers.host.filter(|_| is_root);
    let name_servers = resolver.map(|agent| launch.resolvers.name_servers(agent)).unwrap_or_default();
    let own = |source, path: &str, read_only| BindMount {
        source,
        target: launch.sandbox.join(path),
        read_only,
        is_untrusted: true,
    };
    let persistent = app.persistent_volumes().map(|(path, _)| own(launch.volumes.join(path), path, false));
    let ephemeral =
        launch.ephemeral_mounts().map(|(source, mount)| own(source, &mount.mount_path, mount.read_only));
    let files = app
        .files
        .iter()
        .enumerate()
        .filter_map(|(position, files)| Some(own(mount_source(launch, position)?, &files.target, true)));
    // Host volumes are last, because a relative `hostPath` may lead to a persistent volume.
    let mut mounts: Vec<_> =
        files.chain(persistent).chain(ephemeral).chain(volume_mounts(app, &launch.sandbox)?).collect();
    let links = match is_root {
        true => Vec::new(),
        false => mounts.drain(..).map(|mount| link(launch, mount)).collect::<Result<_, _>>()?,
    };
    if !name_servers.is_empty() {
        let (source, target) = (directory.join(RESOLV_CONF_FILE), PathBuf::from("/etc/resolv.conf"));
        mounts.push(BindMount { source, target, read_only: true, is_untrusted: false });
    }
    let mut user = user_of(app, is_root)?;
    let mut env = launch.env.clone();
    if app.bound_user.is_some() && launch.no_new_privs {
        let accounts =
            crate::host::user::Accounts::read().map_err(|error| failed("looking up users failed", &error))?;
        user = user.map(|user| accounts.without_root_groups(user));
    }
    let account =
        user.as_ref().filter(|user| !user.is_current()).and_then(|user| user.own_account(&launch.sandbox));
    if let Some(account) = &account {
        for variable in ["USER", "LOGNAME"] {
            env.entry(variable.to_owned()).or_insert_with(|| account.name.clone());
        }
    }
    let spec = ProcessSpec {
        task: launch.task.clone(),
        command: command(app)?,
        env,
        sandbox: launch.sandbox.clone(),
        user,
        cgroup: has_cgroups.then(|| cgroup_name(&launch.task)),
        mounts,
        has_terminal: app.tty == Some(true),
        shared_memory: is_root.then(|| shared_memory(app)).flatten(),
        open_files_max: open_files::inherited_limit(),
        no_new_privs: launch.no_new_privs,
        has_own_account: account.is_some(),
        has_spool: launch.has_spool(),
        has_recording: crate::sandbox::recording::is_wanted(launch),
        is_best_effort: app.best_effort,
        oom_score: Some(crate::host::oom_scores::of_task(app)),
        propagates_mounts: app.propagate_mounts,
    };
    let search_domains = launch.resolvers.search.clone();
    let (host_ports, reserved_ports) = (launch.host_ports.clone(), launch.reserved_ports.clone());
    let limits = CgroupLimits { processes: task_processes_max(), ..CgroupLimits::of(app) };
    let gate = launch.gate.clone();
    Ok(LaunchPlan {
        spec,
        links,
        limits,
        host_ports,
        reserved_ports,
        gate,
        name_servers,
        search_domains,
        account,
    })
}

/// Returns the link that replaces a mount of a persistent or ephemeral volume: its directory, and the path in the sandbox.
fn link(launch: &LaunchSpec, mount: BindMount) -> Result<(PathBuf, PathBuf), RuntimeError> {
    let is_persistent = |(path, _)| mount.source == launch.sandbox.join::<&str>(path);
    let what = if !mount.is_untrusted && !launch.app.persistent_volumes().any(is_persistent) {
        "host volumes"
    } else if let Ok(path) = mount.target.strip_prefix(&launch.sandbox) {
        return Ok((mount.source, path.to_owned()));
    } else {
        "volumes at absolute paths"
    };
    Err(RuntimeError::Unsupported(format!("{what} of a process need an agent that runs as root")))
}

/// The command line: `cmd` is run by the shell, `args` start with the program (marathon.md section 2.3).
fn command(app: &App) -> Result<Vec<String>, RuntimeError> {
    match &app.cmd {
        Some(cmd) => Ok(["/bin/sh", "-c", cmd].map(str::to_owned).to_vec()),
        None if !app.args.is_empty() => Ok(app.args.clone()),
        None => Err(RuntimeError::Unsupported(format!("{} has neither cmd nor args nor an image", app.id))),
    }
}

/// Returns the task's own shared memory; `None` if the app asks for that of the machine. Its pages count for the control group,
/// so by default it may be as large as the memory of the task.
fn shared_memory(app: &App) -> Option<SharedMemory> {
    let linux = app.container.as_ref().and_then(|container| container.linux_info.as_ref());
    let ipc = linux.and_then(|linux| linux.ipc_info.as_ref());
    if ipc.is_some_and(|ipc| ipc.mode == IpcMode::ShareParent) {
        return None;
    }
    // For the kernel a size of 0 is no limit.
    let chosen = ipc.and_then(|ipc| ipc.shm_size).filter(|mib| *mib > 0).map(|mib| u64::from(mib) << 20);
    Some(SharedMemory { size_bytes: chosen.or(CgroupLimits::of(app).memory) })
}

fn user_of(app: &App, is_root: bool) -> Result<Option<UnixUser>, RuntimeError> {
    let Some(name) = &app.user else {
        return Ok(None);
    };
    let user = UnixUser::find(name)
        .map_err(|error| failed("looking up users failed", &error))?
        .ok_or_else(|| RuntimeError::Failed(format!("there is no user `{name}` on this machine")))?;
    if !is_root && !user.is_current() {
        return Err(RuntimeError::Failed(format!("running as `{name}` needs an agent that runs as root")));
    }
    Ok(Some(user))
}

/// The mounts for host volumes. Relative paths on both sides are in the sandbox, as under Mesos.
fn volume_mounts(app: &App, sandbox: &Path) -> Result<Vec<BindMount>, RuntimeError> {
    let volumes = app.container.as_ref().map_or(&[][..], |container| &container.volumes);
    let volumes = volumes.iter().filter(|volume| !matches!(volume, Volume::Persistent { .. }));
    volumes.map(|volume| volume_mount(volume, sandbox)).collect()
}

fn volume_mount(volume: &Volume, sandbox: &Path) -> Result<BindMount, RuntimeError> {
    let Volume::Host { container_path, host_path, mode } = volume else {
        return Err(RuntimeError::Unsupported(
            "processes have only host volumes and persistent volumes".to_owned(),
        ));
    };
    let climbs = |path: &str| Path::new(path).components().any(|part| part == Component::ParentDir);
    if climbs(container_path) || climbs(host_path) {
        return Err(RuntimeError::Unsupported(format!(
            "volume `{container_path}`: `..` is not allowed in its paths"
        )));
    }
    Ok(BindMount {
        source: sandbox.join(host_path),
        target: sandbox.join(container_path),
        read_only: *mode == VolumeMode::Ro,
        is_untrusted: false,
    })
}

/// Starts the planned task; leaves nothing behind if that fails.
pub(super) async fn execute(
    task_dir: TaskDir,
    plan: LaunchPlan,
    shim: Arc<ShimStarter>,
) -> Result<TaskDir, RuntimeError> {
    let task = plan.spec.task.clone();
    let prepared = task_dir.clone();
    let prepare = blocking(move || {
        // An earlier launch of the same task may have left files or processes.
        if prepared.path().exists() || Cgroup::new(cgroup_name(&plan.spec.task)).exists() {
            prepared.remove(&plan.spec.task)?;
        }
        prepare(prepared.path(), &plan).map_err(|error| failed("preparing the task failed", &error))?;
        plan.gate.as_ref().map_or(Ok(()), |gate| gate.admit(Cgroup::new(cgroup_name(&plan.spec.task)).id()))
    });
    let started = match prepare.await {
        Ok(()) => start_shim(&shim, task_dir.path()).await,
        Err(error) => Err(error),
    };
    match started {
        Ok(()) => Ok(task_dir),
        Err(error) => Err(unless_it_runs(error, blocking(move || task_dir.remove(&task)).await)),
    }
}

/// Returns the error of a failed launch whose remains were to be `removed`. If that has failed, the agent tries it again when the
/// leader knows of the failed launch. Until then the task may run: while a disk hangs, for example, a shim may start it late.
fn unless_it_runs(error: RuntimeError, removed: Result<(), RuntimeError>) -> RuntimeError {
    match removed {
        Err(RuntimeError::Unconfirmed(reason)) => RuntimeError::Unconfirmed(format!("{error}; {reason}")),
        _ => error,
    }
}

fn prepare(directory: &Path, plan: &LaunchPlan) -> io::Result<()> {
    system::files::make_dir(directory, system::files::PRIVATE)?;
    if let Some(cgroup) = &plan.spec.cgroup {
        let cgroup = Cgroup::new(cgroup);
        cgroup.create(&plan.limits)?;
        cgroup.reserve_ports(&plan.reserved_ports, &plan.host_ports);
    } else {
        Cgroup::new(cgroup_name(&plan.spec.task)).create_without_limits();
    }
    if !plan.name_servers.is_empty() {
        let machine = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        fs::write(
            directory.join(RESOLV_CONF_FILE),
            resolv_conf(&plan.name_servers, &plan.search_domains, &machine),
        )?;
    }
    for (name, text) in ACCOUNT_FILES.iter().zip(plan.account.iter().flat_map(|account| &account.files)) {
        fs::write(directory.join(name), text)?;
        fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o644))?;
    }
    for mount in plan.spec.mounts.iter().filter(|mount| !mount.target.is_file()) {
        if let Ok(target) = mount.target.strip_prefix(&plan.spec.sandbox) {
            ConfinedDir::open(&plan.spec.sandbox)?.create_directories(target)?;
        }
    }
    // As Docker does, so that a new machine needs no preparation for its file system.
    for mount in plan
        .spec
        .mounts
        .iter()
        .filter(|mount| shim::is_propagated(&plan.spec, mount) && !mount.source.exists())
    {
        fs::create_dir_all(&mount.source)?;
        fs::set_permissions(&mount.source, fs::Permissions::from_mode(0o755))?;
    }
    for (volume, link) in &plan.links {
        let sandbox = ConfinedDir::open(&plan.spec.sandbox)?;
        sandbox.create_directories(link.parent().unwrap_or(Path::new("")))?;
        sandbox.symlink(volume, link)?;
    }
    task_dir::write_json(directory, SPEC_FILE, &plan.spec)
}

/// The task's resolv.conf: its own DNS servers and search domains, then the machine's search domains and
/// options.
fn resolv_conf(name_servers: &[IpAddr], search_domains: &[String], machine: &str) -> String {
    let is_any_of = |line: &str, keywords: &[&str]| {
        line.split_whitespace().next().is_some_and(|keyword| keywords.contains(&keyword))
    };
    // The last of these lines counts (resolv.conf(5)).
    let of_machine = machine.lines().rfind(|line| is_any_of(line, &["search", "domain"]));
    let of_machine = of_machine.into_iter().flat_map(|line| line.split_whitespace().skip(1));
    let search: Vec<&str> = search_domains.iter().map(String::as_str).chain(of_machine).collect();
    let mut lines: Vec<String> = name_servers.iter().map(|server| format!("nameserver {server}")).collect();
    if !search.is_empty() {
        lines.push(format!("search {}", search.join(" ")));
    }
    lines.extend(machine.lines().filter(|line| is_any_of(line, &["options"])).map(str::to_owned));
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Timeout of a start. Usually a start is much faster, but a machine that swaps is slow.
const START_MAX: Duration = Duration::from_secs(30);

/// What the command lines of shims and of the standby process begin with, so that `ps` says to which program they belong. It is
/// not `clusterctl`, so that `pkill -f clusterctl` ends no task. Only people look for it: the agent knows its processes by their
/// ids, and those of earlier builds begin with `/proc/self/exe`.
pub(crate) const PROCESS_NAME: &str = "gantry";

/// Starts the shim for the task in a directory; returns when the task is running.
pub(super) async fn start_shim(shim: &ShimStarter, directory: &Path) -> Result<(), RuntimeError> {
    let answer = tokio::time::timeout(START_MAX, run_shim(shim, directory)).await;
    let answer = match answer {
        Ok(answer) => answer.map_err(|error| {
            shim::refused(&shim::refusal(&error, &format!("starting the shim failed: {error}")))
        })?,
        Err(_) => {
            shim.replace();
            let reason = format!("the task did not start within {} s", START_MAX.as_secs());
            return Err(RuntimeError::Failed(reason));
        }
    };
    match answer.trim() {
        READY => Ok(()),
        READY_WITHOUT_ISOLATION => {
            warn_no_isolation();
            Ok(())
        }
        "" => {
            let log = std::fs::read_to_string(directory.join(SHIM_LOG_FILE)).unwrap_or_default();
            Err(RuntimeError::Failed(format!("the shim ended without a result: {}", log.trim())))
        }
        refusal => Err(shim::refused(refusal)),
    }
}

fn warn_no_isolation() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "commands cannot be isolated from containers, so the two can become root together on this machine: that needs Linux \
             5.19 with PID, user and network namespaces, and an agent that runs on the machine itself. Otherwise start the agent \
             with `--runtime docker` or `--runtime process`"
        );
    });
}

async fn run_shim(shim: &ShimStarter, directory: &Path) -> std::io::Result<String> {
    let log = system::files::private_options()
        .write(true)
        .create(true)
        .truncate(true)
        .open(directory.join(SHIM_LOG_FILE))?;
    // The shim inherits the lock with its standard error, and `TaskDir::wait_for_start` waits for it.
    log.lock()?;
    let (reader, writer) = io::pipe()?;
    shim.start(&directory.join(SPEC_FILE), [writer.as_fd(), log.as_fd()])?;
    drop((writer, log));
    let (reader, mut answer) =
        (tokio::net::unix::pipe::Receiver::from_owned_fd(reader.into())?, String::new());
    reader.take(ANSWER_BYTES_MAX as u64).read_to_string(&mut answer).await?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::launch::environment::tests::app;

    #[test]
    fn shared_memory_is_as_large_as_the_memory_of_the_task_unless_the_app_says_otherwise() {
        let size = |ipc| {
            let container = json!({"type": "MESOS", "volumes": [], "linuxInfo": {"ipcInfo": ipc}});
            shared_memory(&app(json!({"mem": 64, "container": container}))).map(|memory| memory.size_bytes)
        };
        assert_eq!(size(json!({"mode": "PRIVATE"})), Some(Some(64 << 20)));
        assert_eq!(size(json!({"mode": "PRIVATE", "shmSize": 0})), Some(Some(64 << 20)));
        assert_eq!(size(json!({"mode": "PRIVATE", "shmSize": 16})), Some(Some(16 << 20)));
        assert_eq!(size(json!({"mode": "SHARE_PARENT"})), None);
        let unlimited = app(json!({"mem": 64, "resourceLimits": {"mem": "unlimited"}}));
        assert_eq!(shared_memory(&unlimited), Some(SharedMemory { size_bytes: None }));
    }

    #[test]
    fn a_task_that_its_shim_may_still_start_has_not_just_failed() {
        let failed = |removed| {
            let error = RuntimeError::Failed("it did not start in time".to_owned());
            matches!(unless_it_runs(error, removed), RuntimeError::Failed(_))
        };
        assert!(failed(Ok(())) && failed(Err(RuntimeError::Failed("removing the task failed".to_owned()))));
        assert!(!failed(Err(RuntimeError::Unconfirmed("a shim is still starting it".to_owned()))));
    }

    #[test]
    fn tasks_have_the_search_domains_and_options_of_the_machine() {
        let servers = ["127.0.0.2", "10.0.0.1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let own = ["marathon.mesos".to_owned()];
        for (machine, search, expected) in [
            (
                "# made by hand\nnameserver 10.0.0.1\nsearch a b\noptions ndots:2\n",
                &[][..],
                "search a b\noptions ndots:2\n",
            ),
            ("search a\ndomain b\n", &own, "search marathon.mesos b\n"),
            ("", &own, "search marathon.mesos\n"),
            ("", &[], ""),
        ] {
            let expected = format!("nameserver 127.0.0.2\nnameserver 10.0.0.1\n{expected}");
            assert_eq!(resolv_conf(&servers, search, machine), expected);
        }
    }

    #[test]
    fn relative_volume_paths_are_in_the_sandbox() {
        let volume = |container_path: &str, host_path: &str| Volume::Host {
            container_path: container_path.to_owned(),
            host_path: host_path.to_owned(),
            mode: VolumeMode::Ro,
        };
        let mount =
            |container_path, host_path| volume_mount(&volume(container_path, host_path), Path::new("/s"));
        let both = mount("in", "/srv").unwrap();
        assert_eq!((both.source.as_path(), both.target.as_path()), (Path::new("/srv"), Path::new("/s/in")));
        assert_eq!(mount("/opt/x", "d").unwrap().source, Path::new("/s/d"));
        assert!(mount("../x", "/srv").is_err() && mount("x", "../srv").is_err());
    }
}
