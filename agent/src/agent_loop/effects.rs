//! Carries out what the core decides (launches, signals, removals), and passes events back to the core.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::cold::ColdCollect;
use base::ids::{AgentId, TaskId, framework_id};
use spec::app::App;
use spec::limits::LOG_STREAMS_MAX;
use spec::task::runtime::RuntimeKind;
use spec::wire::exec::{ExecMessage, ExecResult};
use spec::wire::{INPUT_WINDOW, OpenExec, OpenLog, StreamError};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::{error, info};

use super::master_connection::MasterConnection;
use super::operations::{self, AgentEvent, DISK_WAIT};
use super::sandbox_collector::{SandboxChange, SandboxCollector};
use super::task_streams::{TaskStream, TaskStreamSender};
use super::{AgentError, AgentLoop, RUNTIME_PAUSE, exec, logs, runtime_registry};
use crate::core::checks::probe_spec::probe_specs;
use crate::core::{Effect, LaunchRequest};
use crate::host::conditions::{ConditionMonitor, MachineCheck};
use crate::host::devices;
use crate::host::interface;
use crate::launch::batch;
use crate::launch::environment::{EnvInput, environment};
use crate::launch::gang::GangMember;
use crate::launch::parts;
use crate::launch::rights::{self, LaunchSecrets};
use crate::limits::AGENT_EXEC_SESSIONS_MAX;
use crate::monitoring::usage;
use crate::options::join_ranges;
use crate::runtimes::docker;
use crate::sandbox::FetchRules;
use crate::task::task_key::task_key;
use crate::task::{LaunchSpec, ObservedTask, Runtime, RuntimeError};

/// Time after which a listing of tasks begins anew: Docker may begin an answer and never finish it. It takes long for
/// hundreds of containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
/// `PATH` of process tasks whose app does not set one.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl AgentLoop {
    /// Recovers the tasks of an earlier run from checkpoints, then from what each runtime reports. Nothing is
    /// written before sandboxes of ended tasks have made room for it. Returns when what was found is on disk, because leaders may
    /// know nothing else.
    pub(super) async fn recover_tasks(
        &mut self,
        events: &mut mpsc::Receiver<AgentEvent>,
    ) -> Result<(), AgentError> {
        let (mut checkpoints, now) = (self.disk.checkpoints()?, self.now());
        for checkpoint in &mut checkpoints {
            checkpoint.app = checkpoint.app.take().map(|app| self.shared.definitions.intern(app));
        }
        let mut effects = self.core.restore(checkpoints, now);
        let runtimes: Vec<_> = self.registry.all().cloned().collect();
        for runtime in runtimes {
            let kind = runtime.kind();
            let listed = match kind {
                RuntimeKind::Docker => operations::ask_docker(runtime.list()).await,
                RuntimeKind::Process | RuntimeKind::Hollow => {
                    runtime.list().await.map_err(|error| error.to_string())
                }
            };
            match listed {
                Ok(observed) => {
                    let now = self.now();
                    effects.extend(self.core.reconcile_tasks(kind, observed, now));
                }
                Err(error) => {
                    info!(runtime = %kind, error, "listing tasks failed; it will be tried again");
                    if kind == RuntimeKind::Docker {
                        self.update_conditions(|conditions| conditions.on_docker_unavailable(&error));
                    }
                    self.retry_list(kind);
                }
            }
        }
        // Replacements may already run elsewhere for tasks that had no leader for long, so these tasks end before anything
        // else is done.
        let now = self.now();
        effects.extend(self.core.tick(now));
        if self.registry.awaits_docker(self.options.runtime) {
            self.retry_list(RuntimeKind::Docker);
        }
        if let Some(reason) = self.registry.absent_docker().map(str::to_owned) {
            self.update_conditions(|conditions| conditions.on_docker_unavailable(&reason));
        }
        // With simulated tasks nothing checks the machine later, so a condition would never end.
        if self.registry.get(RuntimeKind::Hollow).is_none() {
            self.start_collector().await;
            self.measure_before_registration().await;
            self.start_archiver();
        }
        self.perform(effects)?;
        while (self.is_saving || self.is_writing)
            && let Some(event) = events.recv().await
        {
            // Leaders would give tasks to an agent that can take none.
            if let AgentEvent::IdentitySaved(Err(error)) = event {
                return Err(error.into());
            }
            self.on_event(event).await?;
        }
        Ok(())
    }

    /// Finds out what keeps new tasks away, before a leader can place tasks here. Whether Docker answers is known already,
    /// since its tasks were listed.
    async fn measure_before_registration(&mut self) {
        let (docker, disk) = (self.registry.get(RuntimeKind::Docker), self.disk.clone());
        let measuring = operations::measure_machine(docker.as_ref(), disk, false, |_| {});
        let measured = timeout(DISK_WAIT, measuring).await;
        let docker = self.conditions.conditions().docker;
        self.on_machine_check(&MachineCheck { docker, ..measured.unwrap_or_default() });
    }

    fn on_machine_check(&mut self, check: &MachineCheck) {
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

    /// Repeats the listing of a runtime that was unavailable until it succeeds.
    fn retry_list(&mut self, kind: RuntimeKind) {
        let (options, data_dir_id) = (self.options.clone(), self.leader.identity().data_dir_id.to_string());
        let (present, events) = (self.registry.get(kind), self.operations.events());
        self.operations.spawn(async move {
            loop {
                tokio::time::sleep(RUNTIME_PAUSE).await;
                let listing = async {
                    let (runtime, bridge) = match &present {
                        Some(runtime) => (runtime.clone(), None),
                        None => runtime_registry::connect_docker(&options, &data_dir_id).await.ok()?,
                    };
                    let found = runtime.list().await.ok()?;
                    Some(AgentEvent::RuntimeAvailable { runtime, found, bridge })
                };
                if let Ok(Some(available)) = timeout(LIST_TIMEOUT, listing).await {
                    return drop(events.send(available).await);
                }
            }
        });
    }

    /// Starts the thread that deletes sandboxes of ended tasks, which are those that the core does not know.
    /// Directories whose names are not task ids are left alone.
    async fn start_collector(&mut self) {
        let live = self.core.disk_users().map(|(task, _)| (task_key(task), self.core.runtime_of(task)));
        let live: BTreeMap<String, Option<RuntimeKind>> = live.cold_collect();
        let is_container = |name: &str| live.get(name) == Some(&Some(RuntimeKind::Docker));
        if let Err(error) = self.disk.sandboxes().close_old(is_container) {
            error!(%error, "restricting access to old sandboxes failed; other users may read them");
        }
        let mut names = self.disk.sandboxes().names().unwrap_or_default();
        names.retain(|name| !live.contains_key(name) && name.contains(".instance-"));
        let (disk, headroom) = (self.disk.clone(), self.options.gc_disk_headroom);
        let docker_socket = self.options.docker_socket.clone();
        let starting = system::tasks::spawn_blocking(move || {
            let mut collector = SandboxCollector::new(&disk, headroom, names.into_iter());
            collector.docker_socket = docker_socket;
            collector.make_room();
            collector.start()
        });
        match starting.await {
            Ok(Ok(collector)) => self.collector = Some(collector),
            Ok(Err(error)) => error!(%error, "no sandbox will be deleted: starting a thread failed"),
            // The closure does not panic, and the task is never aborted.
            Err(_) => {}
        }
    }

    /// Tells the thread that deletes sandboxes what has happened to a sandbox.
    fn tell_collector(&self, change: SandboxChange) {
        // The thread ends after the agent loop.
        let _ = self.collector.as_ref().map(|collector| collector.send(change));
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

    /// Carries out all effects in order, and begins to write what has changed.
    pub(super) fn perform(&mut self, effects: Vec<Effect>) -> Result<(), AgentError> {
        effects.into_iter().try_for_each(|effect| self.perform_one(effect))?;
        self.write()
    }

    fn perform_one(&mut self, effect: Effect) -> Result<(), AgentError> {
        match effect {
            Effect::SaveCheckpoint(checkpoint) => {
                self.unsaved.insert(checkpoint.task.clone(), Some(checkpoint));
            }
            Effect::DeleteCheckpoint(task) => {
                self.operations.forget(&task);
                self.archiver.iter().for_each(|archiver| archiver.forget(&task));
                // Agents that share a directory have none.
                if !self.disk.saves_in_memory() {
                    self.unsaved.insert(task, None);
                }
            }
            Effect::Fetch(request) => {
                let rules = self.fetch_rules(&request);
                if let Some((runtime, launch, _)) = self.prepare(request) {
                    let bytes_max = self.artifact_bytes_max(&launch.app);
                    let (disk, collector) = (self.disk.clone(), self.collector.clone());
                    let saves_files = self
                        .core
                        .whole_definition(&launch.task)
                        .is_some_and(|app| crate::saving::saves_files(&launch.task, app));
                    let sources = operations::FetchSources { rules, trees: self.trees.clone(), saves_files };
                    self.operations.fetch(runtime, launch, disk, sources, bytes_max, collector);
                }
            }
            Effect::Start(request) => {
                if request.app.stop_after_millis().is_some() {
                    // Without a contact on the disk, the next agent and the standby process take the lease for over.
                    self.save_contact();
                }
                let volumes = crate::storage::volumes::copy_calls::StartingVolumes::keys_of(&request);
                if let Some((runtime, launch, secrets)) = self.prepare(request) {
                    self.operations.start(runtime, launch, secrets, volumes, self.disk.clone());
                }
            }
            Effect::Restart { task, host_ports } => {
                if let Some(runtime) = self.registry.get(RuntimeKind::Docker) {
                    let volumes = self.core.volumes_of(&task);
                    self.operations.restart(runtime, task, volumes, host_ports, self.reserved_ports());
                }
            }
            Effect::CancelLaunch(task) => self.operations.cancel_launch(&task),
            Effect::AwaitExit { task, runtime } => {
                if let Some(runtime) = self.registry.get(runtime) {
                    self.archive_output(&task, &runtime, true);
                    let is_batch =
                        self.core.whole_definition(&task).is_some_and(|app| batch::is_batch(&task, app));
                    let app = self
                        .core
                        .whole_definition(&task)
                        .filter(|app| crate::saving::saves_files(&task, app));
                    let saver = app.map(|app| (app, self.snapshots())).and_then(|(app, snapshots)| {
                        self.operations.savers.add(&task, app, &runtime, snapshots, &self.trees)
                    });
                    self.operations.await_exit(runtime, task, is_batch.then(|| self.disk.clone()), saver);
                }
            }
            Effect::Signal { task, runtime, signal } => {
                if let Some(runtime) = self.registry.get(runtime) {
                    if signal == crate::task::Signal::Kill && self.conditions.conditions().is_disk_dead {
                        self.operations.kill_directly(&*runtime, task.clone());
                    }
                    let word = self.core.stop_cause(&task).filter(|_| signal != crate::task::Signal::Kill);
                    let cause = word.map(|word| super::stop_cause::StopCause {
                        word: word.to_owned(),
                        sandboxes: self.disk.sandboxes().clone(),
                    });
                    self.operations.signal(runtime, task, signal, cause);
                }
            }
            Effect::Remove { task, runtime } => self.remove(task, runtime),
            Effect::StartChecks(target) => {
                if let Some(runtime) = self.registry.get(target.runtime) {
                    self.operations.start_checks(
                        &runtime,
                        &target.task,
                        probe_specs(&target, self.options.ip),
                    );
                    if target.runtime == RuntimeKind::Docker && target.app.heeds_image_check() {
                        self.operations.follow_image_check(runtime, target.task);
                    }
                }
            }
            Effect::StopChecks(task) => self.operations.stop_checks(&task),
            Effect::KeepSandbox { task, ended_at, app_has_left, has_failed } => {
                let sandbox = task_key(&task);
                self.tell_collector(SandboxChange::Ended { sandbox, ended_at, app_has_left });
                if has_failed && task.run().is_some() {
                    self.tell_collector(SandboxChange::Failed { sandbox: task_key(&task) });
                }
            }
            Effect::RemoveVolumes(volumes) => {
                let (disk, events) = (self.disk.clone(), self.operations.events());
                let socket = self.options.docker_socket.clone();
                self.operations.spawn(async move {
                    let removing = system::tasks::spawn_blocking(move || {
                        disk.volumes().remove(volumes, socket.as_deref())
                    });
                    if let Ok(removed) = removing.await {
                        let _ = events.send(AgentEvent::VolumesRemoved(removed)).await;
                    }
                });
            }
            Effect::Connect(attempt) => {
                self.connection =
                    Some(MasterConnection::open(attempt, self.shared.clone(), self.contact.clone()))
            }
            Effect::Disconnect { master, reason } => self.disconnect(master, &reason),
            Effect::FindLeader(masters) => self.find_leader(masters),
            Effect::Stop(reason) => {
                return Err(AgentError::Refused { reason, dir: self.options.data_dir.clone() });
            }
        }
        Ok(())
    }

    /// Returns the rules by which the agent fetches the artifacts of a task.
    pub(super) fn fetch_rules(&self, request: &LaunchRequest) -> FetchRules {
        let masters = self.leader.masters().iter().map(SocketAddr::ip).collect();
        let policy = request.rights.as_ref().map(|rights| rights.policy.clone()).unwrap_or_default();
        FetchRules { masters, policy, names: self.resolver.cluster_names() }
    }

    /// Returns how many bytes the artifacts of an app may take. Beyond it a task would be killed as soon as it runs.
    pub(super) fn artifact_bytes_max(&self, app: &App) -> u64 {
        match app.resources().disk_mib {
            mib if mib > 0 && self.options.disk_limits => mib.saturating_mul(1 << 20),
            _ => u64::MAX,
        }
    }

    /// Collects everything that a launch needs. `None` if that fails; the core then gets a failed launch.
    fn prepare(&mut self, request: LaunchRequest) -> Option<(Arc<dyn Runtime>, LaunchSpec, LaunchSecrets)> {
        let task = request.task.clone();
        self.launch_spec(request)
            .map_err(|error| {
                let events = self.operations.events();
                self.operations
                    .spawn(async move { drop(events.send(AgentEvent::LaunchFailed(task, error)).await) });
            })
            .ok()
    }

    /// Collects everything that a launch needs. Fails if its runtime or a device is missing, or the task may not do what it
    /// wants.
    pub(super) fn launch_spec(
        &self,
        mut request: LaunchRequest,
    ) -> Result<(Arc<dyn Runtime>, LaunchSpec, LaunchSecrets), RuntimeError> {
        // The runtime or a device may have gone since the task was placed or restored: the launch is repeated, as while a
        // runtime does not answer.
        let runtime = self.registry.find(request.runtime).map_err(RuntimeError::Unavailable)?;
        let found = devices::find(&self.leader.info().devices, &request.devices);
        let mut own_devices = found.map_err(RuntimeError::Unavailable)?;
        if let Some(container) = request.container() {
            own_devices = parts::devices_of(container, own_devices);
            request.devices = own_devices.iter().map(|device| device.id.clone()).collect();
        }
        let part = parts::describe(&request, self.disk.sandboxes());
        let has_raw_sockets = request.rights.as_ref().is_none_or(|rights| rights.policy.allows_raw_sockets());
        let is_confined =
            request.rights.as_ref().is_some_and(|rights| !rights.policy.allows_all_host_paths());
        let no_new_privs =
            request.rights.as_ref().is_some_and(|rights| rights.policy.allow_root == Some(false));
        let login = rights::cluster_login(&request);
        // Simulated tasks have no files and no user, and never read their environment.
        let real = request.runtime != RuntimeKind::Hollow;
        let secrets = rights::apply(&mut request, real && rustix::process::geteuid().is_root(), &self.disk)?;
        let has_user = request.runtime == RuntimeKind::Process && request.app.user.is_some();
        let path = || self.disk.sandboxes().new_path(&request.task, has_user);
        let (agent, sandbox) = (self.agent_id(), if real { path() } else { PathBuf::new() });
        let mut env = if real { self.environment(&request, &agent, &sandbox) } else { BTreeMap::new() };
        if real {
            self.join_gang(&mut request, &mut env);
            if batch::is_batch(&request.task, &request.app) {
                request.app = Arc::new(batch::wrapped_definition(&request.app));
            }
        }
        let volumes = match request.app.has_persistent_volumes() {
            true => self.disk.volumes().path(&request.volume_key()),
            false => PathBuf::new(),
        };
        let mut shared_volumes = self.disk.volumes().shared_directories(&request.shared_volumes);
        let index = request.identity.as_ref().map_or(0, |identity| identity.index);
        shared_volumes.iter_mut().for_each(|place| place.instance = index);
        let kept_files = match request.runtime {
            RuntimeKind::Docker => Some(self.disk.volumes().files_of(&request.task)),
            RuntimeKind::Process | RuntimeKind::Hollow => None,
        };
        shared_volumes.iter_mut().for_each(|place| place.is_confined = is_confined);
        let LaunchRequest { task, runtime: kind, app, host_ports, devices, has_data, image, .. } = request;
        if kind == RuntimeKind::Process {
            // As with Mesos' executor, programs that a command starts have to be found.
            env.entry("PATH".to_owned()).or_insert_with(|| PATH.to_owned());
            // Many programs fail without `HOME`. The files that they keep there are deleted with the sandbox.
            env.entry("HOME".to_owned()).or_insert_with(|| sandbox.display().to_string());
            if task.run().is_some() {
                env.entry("OMP_NUM_THREADS".to_owned()).or_insert_with(|| threads_of(&app).to_string());
            }
            if let Some(servers) = self.resolver.servers_for_commands() {
                env.entry("GANTRY_DNS".to_owned()).or_insert(servers);
            }
        }
        env.extend(secrets.env.clone());
        if real {
            env.extend(devices::variables(&app, &own_devices, kind, self.has_nvidia_gpus));
            if task.run().is_some() {
                env.extend(devices::gpu_numbers(&self.leader.info().devices, &own_devices));
            }
        }
        let resolvers = self.resolver.addresses.clone();
        let reserved_ports = if real { self.reserved_ports() } else { Vec::new() };
        let launch = LaunchSpec {
            task,
            app,
            host_ports,
            reserved_ports,
            env,
            agent,
            sandbox,
            volumes,
            has_data,
            shared_volumes,
            image,
            login,
            resolvers,
            devices,
            has_raw_sockets,
            no_new_privs,
            kept_files,
            part,
        };
        Ok((runtime, launch, secrets))
    }

    /// Tells an instance of a gang where the others are, and lets its framework start the command.
    fn join_gang(&self, request: &mut LaunchRequest, env: &mut BTreeMap<String, String>) {
        let (Some(identity), Some(peers)) = (&request.identity, &request.peers) else { return };
        let ip = self.leader.info().ip;
        let interface = peers.framework.and_then(|_| interface::with_address(ip));
        let member = GangMember { identity, peers, app: &request.app, ip, interface: interface.as_deref() };
        member.add_variables(env);
        let is_main = request.container().is_none_or(|it| it.declared.is_none() && !it.holds_network());
        if let Some(wrapped) = member.wrapped_definition().filter(|_| is_main) {
            request.app = Arc::new(wrapped);
        }
    }

    /// Returns the ranges of the host ports for tasks. Adds the ports of tasks that are not in `--ports`: those of
    /// `--fixed-ports`, and those that tasks got before the agent had its present range.
    fn reserved_ports(&self) -> Vec<(u16, u16)> {
        let ranges = self.options.ports.iter().flatten().copied();
        join_ranges(ranges.chain(self.core.ports_in_use().map(|port| (port, port))).collect())
    }

    fn environment(
        &self,
        request: &LaunchRequest,
        agent: &AgentId,
        sandbox: &Path,
    ) -> BTreeMap<String, String> {
        let inside = match request.runtime {
            RuntimeKind::Docker => docker::SANDBOX.to_owned(),
            RuntimeKind::Process | RuntimeKind::Hollow => sandbox.display().to_string(),
        };
        environment(&EnvInput {
            task: &request.task,
            app: &request.app,
            host_ports: &request.host_ports,
            hostname: &self.leader.info().task_host(),
            sandbox: &inside,
            agent: agent.as_str(),
            framework: &self.leader.identity().cluster_id.map(framework_id).unwrap_or_default(),
            prefix: &self.options.env_vars_prefix,
            identity: request.identity.as_deref(),
            container: request.container(),
        })
    }

    fn remove(&mut self, task: TaskId, kind: RuntimeKind) {
        match self.registry.get(kind) {
            Some(runtime) => {
                self.archive_output(&task, &runtime, false);
                self.operations.remove(runtime, task, self.disk.clone(), self.archiver.clone());
            }
            None => {
                let events = self.operations.events();
                self.operations.spawn(async move { drop(events.send(AgentEvent::RemoveFailed(task)).await) });
            }
        }
    }

    /// Passes an event to the core and carries out the resulting effects.
    pub(super) async fn on_event(&mut self, event: AgentEvent) -> Result<(), AgentError> {
        self.events_since_report += 1;
        self.task_changes += u64::from(event.changes_tasks());
        let now = self.now();
        let effects = match event {
            AgentEvent::Fetched(task) => {
                self.operations.launch_step_ended(&task);
                self.core.fetched(&task, now)
            }
            AgentEvent::Started(observed) => {
                self.operations.launch_step_ended(&observed.task);
                if self.registry.get(RuntimeKind::Docker).is_some()
                    && self.core.runtime_of(&observed.task) == Some(RuntimeKind::Docker)
                {
                    self.update_conditions(ConditionMonitor::on_container_started);
                }
                self.core.started(observed, now)
            }
            AgentEvent::LaunchFailed(task, error) => {
                self.operations.launch_step_ended(&task);
                // Such an image is pulled next. If that does not help, the task ends with this reason.
                if !matches!(error, RuntimeError::NotFetched) {
                    info!(%task, %error, "launch failed");
                }
                // The condition is about the machine: it does not repeat the reason, which names what one app runs.
                if matches!(error, RuntimeError::Unavailable(_) | RuntimeError::Unconfirmed(_))
                    && self.core.runtime_of(&task) == Some(RuntimeKind::Docker)
                {
                    self.update_conditions(|conditions| {
                        conditions.on_docker_unavailable("Docker does not answer")
                    });
                }
                // Until all is fetched, the artifacts of this app may be too large, while other tasks have enough space.
                if error.is_lack_of_space() && self.core.is_fetched(&task) {
                    self.update_conditions(ConditionMonitor::on_no_space);
                }
                if let RuntimeError::ReadOnly(reason) = &error {
                    self.update_conditions(|conditions| conditions.on_read_only(reason));
                }
                self.core.launch_failed(&task, &error, now)
            }
            AgentEvent::LaunchCancelled(task) => {
                self.operations.launch_step_ended(&task);
                self.core.launch_cancelled(&task, now)
            }
            AgentEvent::LaunchSlow => {
                self.update_conditions(|conditions| conditions.on_slow_launch(now));
                return Ok(());
            }
            AgentEvent::MachineChecked(mut check) => {
                self.is_checking = false;
                check.docker = check.docker.or_else(|| self.registry.absent_docker().map(str::to_owned));
                self.on_machine_check(&check);
                self.leader.kill_without_disk(&mut self.core, now)
            }
            AgentEvent::DiskUserFound(user) => {
                self.update_conditions(|conditions| conditions.on_disk_user(&user));
                return Ok(());
            }
            AgentEvent::Progress(task, message) => self.core.progress(&task, &message, now),
            AgentEvent::Exited(task, exit) => {
                self.archiver.iter().for_each(|archiver| archiver.set_running(&task, false));
                let exit = if self.conditions.is_disk_full() { logs::with_full_disk(exit) } else { exit };
                self.core.exited(&task, &exit, now)
            }
            AgentEvent::Vanished(task) => self.core.vanished(&task, now),
            AgentEvent::Removed(task) => self.core.removed(&task, now),
            AgentEvent::RemoveFailed(task) => self.core.remove_failed(&task, now),
            AgentEvent::Probed(task, key, result) => self.core.probed(&task, &key, &result, now),
            AgentEvent::DiskWaited(wait) => {
                self.on_disk_wait(wait);
                self.leader.kill_without_disk(&mut self.core, now)
            }
            AgentEvent::IdentitySaved(saved) => {
                self.is_saving = false;
                let error = saved.as_ref().err().map(ToString::to_string);
                self.update_conditions(|conditions| conditions.on_identity_written(error));
                match saved {
                    Ok(identity) => {
                        self.resolver.learn(&identity).await;
                        self.leader.on_saved(*identity, &mut self.core, now)
                    }
                    // `perform` tries again, with what has changed since.
                    Err(_) => Vec::new(),
                }
            }
            AgentEvent::CheckpointsSaved(tasks) => {
                for task in tasks {
                    // What has changed meanwhile is in the next write.
                    if !self.unsaved.contains_key(&task) {
                        let effects = self.core.saved(&task, now);
                        self.perform(effects)?;
                    }
                }
                self.is_writing = false;
                Vec::new()
            }
            AgentEvent::DiskLimitExceeded(task, reason) => self.core.disk_limit_exceeded(&task, &reason, now),
            AgentEvent::Paused(tasks) => self.on_paused(tasks, now),
            AgentEvent::ImageChecked(task, health) => self.core.image_checked(&task, health, now),
            AgentEvent::MemoryKills(counts) => {
                let kills = |(task, count)| self.core.memory_kills(&task, count, now);
                counts.into_iter().flat_map(kills).collect()
            }
            AgentEvent::RuntimeAvailable { runtime, found, bridge } => {
                self.resolver.add_bridge(bridge).await;
                self.on_listed(runtime, found).await
            }
            AgentEvent::LeaderFound { leader, term } => self.leader.on_leader(leader, term),
            AgentEvent::Measured(mut usage) => {
                usage.tasks = usage::of_whole_tasks(usage.tasks);
                self.usage_history.add(&usage);
                self.try_send_usage(|sent, _| sent.changes_message(usage));
                return Ok(());
            }
            AgentEvent::MemoryMeasured(memory) => {
                self.on_memory_measured();
                self.core.memory_measured(&memory, now)
            }
            AgentEvent::UsersAsked(query) => self.on_users_query(query),
            AgentEvent::Called(call) => self.on_call(*call, now),
            AgentEvent::TaskStreamEnded(stream) => {
                self.task_streams.remove(&stream);
                return Ok(());
            }
            AgentEvent::VolumesRemoved(volumes) => {
                self.leader.on_volumes_removed(volumes);
                return Ok(());
            }
        };
        self.perform(effects)
    }

    /// Adds a runtime that has become available, recovers its tasks and registers again with the leader, which then says
    /// what it wants of tasks that were unknown until now.
    async fn on_listed(&mut self, runtime: Arc<dyn Runtime>, found: Vec<ObservedTask>) -> Vec<Effect> {
        let kind = runtime.kind();
        info!(runtime = %kind, "runtime available");
        for observed in &found {
            self.tell_collector(SandboxChange::Found { sandbox: task_key(&observed.task) });
        }
        self.registry.add(runtime);
        self.core.set_runtimes(self.registry.offered());
        if kind == RuntimeKind::Docker {
            self.update_conditions(ConditionMonitor::on_docker_available);
        }
        let now = self.now();
        let mut effects = self.core.reconcile_tasks(kind, found, now);
        effects.extend(self.leader.on_runtime_available(self.registry.offered()));
        effects
    }

    /// Starts to send a task's log to the leader.
    pub(super) fn open_log(&mut self, request: OpenLog) {
        let (stream, count) =
            (request.stream, self.task_streams.values().filter(|log| !log.is_exec()).count());
        if count >= LOG_STREAMS_MAX {
            let reason = format!("this agent already sends {LOG_STREAMS_MAX} logs: close one and try again");
            let error = StreamError::Unavailable(reason);
            return self.start_task_stream(stream, None, |sender| sender.end(Err(error)));
        }
        let runtime = self.core.runtime_of(&request.task).and_then(|kind| self.registry.get(kind));
        let sandboxes = self.disk.sandboxes().clone();
        self.start_task_stream(stream, None, |sender| logs::send(request, runtime, sandboxes, sender));
    }

    /// Sends the leader what these tasks have used within the last hour.
    pub(super) fn open_usage(&mut self, stream: u64, tasks: Vec<TaskId>) {
        let histories = self.usage_history.of(tasks);
        self.start_task_stream(stream, None, |sender| async move {
            for history in histories {
                if !sender.send(history.encode()).await {
                    return;
                }
            }
            sender.end(Ok(())).await;
        });
    }

    /// Starts a command of a client in a task.
    pub(super) fn open_exec(&mut self, request: OpenExec) {
        let stream = request.stream;
        if self.task_streams.values().filter(|task_stream| task_stream.is_exec()).count()
            >= AGENT_EXEC_SESSIONS_MAX
        {
            let error = format!(
                "{AGENT_EXEC_SESSIONS_MAX} commands run in tasks of this agent: end one and try again"
            );
            let result = ExecMessage::Result(ExecResult::failed(error)).encode();
            return self.start_task_stream(stream, None, |sender| async move {
                sender.send(result).await;
                sender.end(Ok(())).await;
            });
        }
        // A client that attaches may be here before its task.
        let kind = self.core.runtime_of(&request.task).or(request.attaches().then_some(RuntimeKind::Docker));
        let runtime = kind.and_then(|kind| self.registry.get(kind));
        let (input, messages) = mpsc::channel(INPUT_WINDOW as usize);
        if let Some(port) = request.options.as_ref().and_then(|options| options.port) {
            let connecting = super::forward::connect(runtime, request.task, self.options.ip, port);
            return self.start_task_stream(stream, Some(input), |sender| {
                super::forward::run(connecting, messages, sender)
            });
        }
        // A client that attaches starts no command, and may have to wait for its container.
        let volumes = if request.attaches() { Vec::new() } else { self.core.volumes_of(&request.task) };
        let freezer = self.operations.freezer.clone();
        self.start_task_stream(stream, Some(input), |sender| {
            exec::run(request, runtime, freezer, volumes, messages, sender)
        });
    }

    pub(super) fn start_task_stream<F>(
        &mut self,
        stream: u64,
        input: Option<mpsc::Sender<Vec<u8>>>,
        sending: impl FnOnce(TaskStreamSender) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let Some(outgoing) = self.stream_outgoing() else { return };
        let events = self.operations.events();
        let task_stream = TaskStream::start(stream, outgoing, input, |sender| {
            let sending = sending(sender);
            async move {
                sending.await;
                let _ = events.send(AgentEvent::TaskStreamEnded(stream)).await;
            }
        });
        self.task_streams.insert(stream, task_stream);
    }
}

/// Returns the default number of threads for the command of a run. Numerical libraries would start one for each core of the machine.
/// With several GPUs there usually is a process for each.
fn threads_of(app: &App) -> u64 {
    (app.resources().cpus_milli.div_ceil(1000) / u64::from(app.gpus.max(1))).max(1)
}
