//! Collects what a runtime needs to launch a task: its rights, devices, directories and environment.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::ids::{AgentId, framework_id};
use spec::app::App;
use spec::task::runtime::RuntimeKind;

use super::AgentLoop;
use crate::core::LaunchRequest;
use crate::host::{devices, interface};
use crate::launch::environment::{EnvInput, environment};
use crate::launch::gang::GangMember;
use crate::launch::rights::LaunchSecrets;
use crate::launch::{batch, parts, rights};
use crate::options::join_ranges;
use crate::runtimes::docker;
use crate::sandbox::FetchRules;
use crate::task::{LaunchSpec, Runtime, RuntimeError};

/// `PATH` of process tasks whose app does not set one.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl AgentLoop {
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
        let closed_addresses =
            request.rights.as_ref().map(|rights| rights.closed_addresses.clone()).unwrap_or_default();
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
            gate: self.gate_of(&task),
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
            closed_addresses,
            kept_files,
            part,
        };
        Ok((runtime, launch, secrets))
    }

    /// Returns the rules by which the agent fetches the artifacts of a task.
    pub(super) fn fetch_rules(&self, request: &LaunchRequest) -> FetchRules {
        let masters = self.leader.masters().iter().map(SocketAddr::ip).collect();
        let policy = request.rights.as_ref().map(|rights| rights.policy.clone()).unwrap_or_default();
        FetchRules {
            masters,
            policy,
            names: self.resolver.cluster_names(),
            gate: self.gate_of(&request.task),
        }
    }

    /// Returns how many bytes the artifacts of an app may take. Beyond it a task would be killed as soon as it runs.
    pub(super) fn artifact_bytes_max(&self, app: &App) -> u64 {
        match app.resources().disk_mib {
            mib if mib > 0 && self.options.disk_limits => mib.saturating_mul(1 << 20),
            _ => u64::MAX,
        }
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
    pub(super) fn reserved_ports(&self) -> Vec<(u16, u16)> {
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
}

/// Returns the default number of threads for the command of a run. Numerical libraries would start one for each core of the machine.
/// With several GPUs there usually is a process for each.
fn threads_of(app: &App) -> u64 {
    (app.resources().cpus_milli.div_ceil(1000) / u64::from(app.gpus.max(1))).max(1)
}
