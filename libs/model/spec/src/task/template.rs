//! The instance template: what one instance of an app, a pod or a job needs and runs. Feasibility, placement and agents read
//! nothing else, so they cannot tell the three apart. It is a view of a definition, which is also its stored and sent form.
//!
//! A pod is a service whose `App` has the field `pod`; its other fields hold the sums and the ports of all containers. Masters
//! know only whole tasks. The agent runs each container as a task of its own (`TaskId::of_container`), and reports them as one.

use std::borrow::{Borrow, Cow};
use std::sync::LazyLock;

use base::ids::{AppId, TaskId};
use base::time::Timestamp;

use crate::app::*;
use crate::primitives::resources::Resources;
use crate::task::runtime::RuntimeKind;

/// Name of the only container of an app, and of the main container of a job.
pub const MAIN_CONTAINER: &str = "main";

/// Where the containers of a job have their common volume, unless they mount it elsewhere.
static SHARED_MOUNT: LazyLock<VolumeMount> = LazyLock::new(|| {
    let name = PodVolume::shared().name;
    VolumeMount { mount_path: name.clone(), name, read_only: false }
});

/// What one instance needs and runs.
#[derive(Clone, Copy, Debug)]
pub struct Template<'a>(&'a App);

/// When a container runs, and what its end means for the instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerRole {
    /// Runs to success before the next container starts.
    Init,
    /// The instance ends when one of these fails, or all have finished.
    Main,
    /// Runs beside the main containers, and is stopped after them.
    Sidecar,
}

/// One container or process of an instance.
#[derive(Clone, Copy, Debug)]
pub struct TemplateContainer<'a> {
    /// See [`TaskId::of_container`](base::ids::TaskId::of_container); 0 if it is the only one.
    pub number: u8,
    /// Its name, which is unique in the instance.
    pub name: &'a str,
    /// When it runs.
    pub role: ContainerRole,
    /// How a pod declares it; `None` for the command of an app or a job.
    pub declared: Option<&'a PodContainer>,
    instance: &'a App,
}

impl App {
    /// Returns what one instance needs and runs.
    pub fn template(&self) -> Template<'_> {
        Template(self)
    }
}

impl<'a, T: Borrow<App>> From<&'a T> for Template<'a> {
    fn from(definition: &'a T) -> Self {
        Self(definition.borrow())
    }
}

impl<'a> Template<'a> {
    /// Returns the id under which its tasks are placed and counted.
    pub fn id(self) -> &'a AppId {
        &self.0.id
    }

    /// Returns the version of the definition.
    pub fn version(self) -> Timestamp {
        self.0.version
    }

    /// Returns the last version that has changed more than the number of instances.
    pub fn config_version(self) -> Timestamp {
        self.0.config_version()
    }

    /// Returns how many instances are wanted.
    pub fn instances(self) -> u32 {
        self.0.instances
    }

    /// Whether an agent may have only one instance.
    pub fn is_per_agent(self) -> bool {
        self.0.per_agent
    }

    /// Returns the priority. That of a task follows the current definition of its app or job.
    pub fn priority(self) -> i32 {
        self.0.priority
    }

    /// Whether it uses what others have reserved and leave unused.
    pub fn is_best_effort(self) -> bool {
        self.0.best_effort
    }

    /// Whether each instance is told its number.
    pub fn is_indexed(self) -> bool {
        self.0.indexed
    }

    /// Returns what all containers reserve together.
    pub fn resources(self) -> Resources {
        self.0.resources()
    }

    /// Returns what all containers and the persistent volumes reserve together.
    pub fn resources_with_volumes(self) -> Resources {
        self.0.resources_with_volumes()
    }

    /// Returns how many devices of each kind it needs, GPUs included.
    pub fn devices_by_kind(self) -> impl Iterator<Item = (&'a str, u32)> {
        self.0.devices_by_kind()
    }

    /// Returns the roles that its agent may have; none if the definition names none.
    pub fn accepted_roles(self) -> &'a [String] {
        self.0.accepted_resource_roles.as_deref().unwrap_or_default()
    }

    /// Returns the host ports and container ports of all containers.
    pub fn ports(self) -> Vec<DeclaredPort<'a>> {
        self.0.ports()
    }

    /// Returns the constraints on its agent.
    pub fn constraints(self) -> &'a [Constraint] {
        &self.0.constraints
    }

    /// Returns the runtimes that its agent must have, each once.
    pub fn runtimes(self) -> impl Iterator<Item = RuntimeKind> {
        let is_used = move |kind: &RuntimeKind| self.containers().any(|it| it.runtime() == *kind);
        [RuntimeKind::Docker, RuntimeKind::Process].into_iter().filter(is_used)
    }

    /// Whether agents run its containers as tasks of their own, which those before protocol 9 cannot.
    pub fn is_composite(self) -> bool {
        self.0.pod.is_some()
    }

    /// Whether it needs files or images from the cluster's store, which agents before protocol 9 cannot fetch.
    pub fn has_trees(self) -> bool {
        self.0.trees().next().is_some()
    }

    /// Whether it has shared volumes, `plainEnv` or a check without a shell, which agents before protocol 9 do not know.
    pub fn has_recent_fields(self) -> bool {
        !self.0.shared_volumes.is_empty() || self.0.plain_env || self.0.has_check_without_shell()
    }

    /// Whether it has members or a primary, which agents before protocol 11 would ignore.
    pub fn is_replicated(self) -> bool {
        self.0.members || self.0.primary_check.is_some()
    }

    /// Whether its checkpoint has a marker, which those agents cannot read.
    pub fn has_marker(self) -> bool {
        self.0.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.marker.is_some())
    }

    /// Whether it sets a field with a higher tag than `last`, or has pod sidecars or a volume for each agent or instance.
    pub fn has_fields_after(self, last: u8) -> bool {
        self.0.has_fields_after(last)
    }

    /// Whether it sets a field that only this release knows.
    pub fn has_newest_fields(self) -> bool {
        self.0.hooks.is_some() || self.0.task_drain_seconds.is_some() || !self.0.secret_files.is_empty()
    }

    /// Whether it is a pod with sidecars, which agents before protocol 10 would not start.
    pub fn has_pod_sidecars(self) -> bool {
        self.0.has_pod_sidecars()
    }

    /// Returns the init containers, the main containers and the sidecars, in this order. An app has one.
    pub fn containers(self) -> impl Iterator<Item = TemplateContainer<'a>> {
        let (instance, pod) = (self.0, self.0.pod.as_deref());
        let has_own = pod.is_none_or(|pod| pod.main.is_some());
        let role = if has_own { ContainerRole::Sidecar } else { ContainerRole::Main };
        let init = pod.into_iter().flat_map(|pod| &pod.init_containers);
        let others = pod.into_iter().flat_map(|pod| &pod.containers);
        let sidecars = pod.into_iter().flat_map(|pod| &pod.sidecars);
        let all = init
            .map(|declared| (ContainerRole::Init, Some(declared)))
            .chain(has_own.then_some((ContainerRole::Main, None)))
            .chain(others.map(move |declared| (role, Some(declared))))
            .chain(sidecars.map(|declared| (ContainerRole::Sidecar, Some(declared))));
        all.zip(u8::from(pod.is_some())..).map(move |((role, declared), number)| {
            let name = declared.map_or(MAIN_CONTAINER, |declared| &declared.name);
            TemplateContainer { number, name, role, declared, instance }
        })
    }

    /// Returns the container that an agent adds to hold the network namespace of the others, if they have one. It borrows the
    /// image, and for messages the name, of one of them.
    pub fn network_holder(self) -> Option<TemplateContainer<'a>> {
        let is_needed = self.is_composite() && !self.0.is_host_mode();
        let with_image = self.containers().filter(|it| is_needed && it.runtime() == RuntimeKind::Docker);
        let lender = with_image.min_by_key(|it| it.role != ContainerRole::Main)?;
        Some(TemplateContainer { number: TaskId::CONTAINER_MAX, role: ContainerRole::Sidecar, ..lender })
    }

    /// Returns the container with this number, which may be the [holder of the network](Self::network_holder).
    pub fn container(self, number: u8) -> Option<TemplateContainer<'a>> {
        self.containers().chain(self.network_holder()).find(|it| it.number == number)
    }
}

impl<'a> TemplateContainer<'a> {
    /// Returns the runtime that starts it.
    pub fn runtime(&self) -> RuntimeKind {
        let is_docker = |own: &Container| own.kind == ContainerType::Docker || own.docker.is_some();
        let has_image = match self.declared {
            Some(declared) => declared.image.is_some(),
            None => self.instance.container.as_ref().is_some_and(is_docker),
        };
        if has_image { RuntimeKind::Docker } else { RuntimeKind::Process }
    }

    /// Whether this is the [`Template::network_holder`].
    pub fn holds_network(&self) -> bool {
        self.number == TaskId::CONTAINER_MAX
    }

    /// Whether this is the command of an app or a job, which has all health checks of the instance.
    pub fn is_own_command(&self) -> bool {
        self.declared.is_none() && !self.holds_network()
    }

    /// Returns the template of its instance.
    pub fn template(&self) -> Template<'a> {
        self.instance.template()
    }

    /// Returns the pod that it belongs to; `None` for a container of an app or a job.
    pub fn pod(&self) -> Option<&'a Pod> {
        self.instance.pod.as_deref().filter(|_| self.instance.is_pod())
    }

    /// Returns its share of the resources of the instance.
    pub fn resources(&self) -> ContainerResources {
        let App { cpus, mem, disk, gpus, .. } = *self.instance;
        let of_main = || self.instance.pod.as_ref()?.main;
        match self.declared.map(|declared| declared.resources).or_else(of_main) {
            _ if self.holds_network() => ContainerResources::default(),
            own => own.unwrap_or(ContainerResources { cpus, mem, disk, gpus }),
        }
    }

    /// Whether its first argument replaces the entrypoint of its image.
    pub fn overrides_entrypoint(&self) -> bool {
        let exec = self.declared.and_then(|declared| declared.exec.as_ref());
        exec.is_some_and(|exec| exec.override_entrypoint == Some(true))
    }

    /// Returns the name of its image.
    pub fn image(&self) -> Option<&'a str> {
        match self.declared {
            Some(declared) => Some(&declared.image.as_ref()?.id),
            None => self.instance.image(),
        }
    }

    /// Returns the position of its health check among those of the instance, if it is declared by a pod and has one.
    pub fn health_check(&self) -> Option<usize> {
        let has_check = |it: &Self| it.declared.is_some_and(|declared| declared.health_check.is_some());
        self.instance.template().containers().filter(has_check).position(|it| it.number == self.number)
    }

    /// Returns its mounts of ephemeral volumes, which only the agent can resolve.
    pub fn ephemeral_mounts(&self) -> impl Iterator<Item = &'a VolumeMount> + use<'a> {
        let is_ephemeral =
            |it: &PodVolume| it.host.is_none() && it.secret.is_none() && it.persistent.is_none();
        self.mounts().filter(move |(_, volume)| is_ephemeral(volume)).map(|(mount, _)| mount)
    }

    fn mounts(&self) -> impl Iterator<Item = (&'a VolumeMount, &'a PodVolume)> + use<'a> {
        let pod = self.instance.pod.as_ref().filter(|_| !self.holds_network());
        let volumes = pod.map_or(&[][..], |pod| &pod.volumes);
        let own = self.declared.map_or(&[][..], |declared| &declared.volume_mounts);
        let is_job = self.instance.pod.as_ref().is_some_and(|pod| pod.main.is_some());
        let mounts = own.iter().chain((is_job && own.is_empty()).then(|| &*SHARED_MOUNT));
        mounts.filter_map(move |mount| Some((mount, volumes.iter().find(|it| it.name == mount.name)?)))
    }

    /// Returns the container in the terms of an app, which is how policies judge it and runtimes start it. It declares all ports
    /// of the instance, and lacks [`Self::ephemeral_mounts`].
    pub fn definition(&self) -> Cow<'a, App> {
        let Some(pod) = &self.instance.pod else { return Cow::Borrowed(self.instance) };
        let mut app = App { pod: None, executor_resources: None, ..self.instance.clone() };
        let resources = self.resources();
        (app.cpus, app.mem, app.disk, app.gpus) =
            (resources.cpus, resources.mem, resources.disk, resources.gpus);
        if !self.is_own_command() {
            app.health_checks =
                self.health_check().and_then(|at| app.health_checks.get(at)).into_iter().cloned().collect();
        }
        let Some(declared) = self.declared else { return Cow::Owned(self.trimmed(app)) };
        (app.cmd, app.args) = match declared.exec.as_ref().map(|exec| exec.command.clone()) {
            Some(ExecCommand::Shell { shell }) => (Some(shell), Vec::new()),
            Some(ExecCommand::Argv { argv }) => (None, argv),
            None => (None, Vec::new()),
        };
        app.env.extend(declared.environment.clone());
        app.labels.extend(declared.labels.clone());
        // A job's user may exist only in the image of its main container.
        app.user = declared.user.clone().or(app.user.take().filter(|_| pod.main.is_none()));
        app.devices.clear();
        app.fetch.clone_from(&declared.artifacts);
        app.files.clone_from(&declared.files);
        app.resource_limits.clone_from(&declared.resource_limits);
        app.tty = declared.tty;
        let grace = declared.lifecycle.and_then(|lifecycle| lifecycle.kill_grace_period_seconds);
        app.task_kill_grace_period_seconds = grace.map(|seconds| seconds.ceil() as u32);
        let mut volumes = Vec::new();
        for volume in self.mounts().flat_map(|(mount, volume)| mounted(mount, volume)) {
            // A persistent volume that is mounted twice is in the sandbox once.
            let is_known = |known: &Volume| match (known, &volume) {
                (
                    Volume::Persistent { container_path: a, .. },
                    Volume::Persistent { container_path: b, .. },
                ) => a == b,
                _ => false,
            };
            if !volumes.iter().any(is_known) {
                volumes.push(volume);
            }
        }
        app.container = Some(Container {
            kind: ContainerType::Mesos,
            docker: declared.image.as_ref().map(|image| DockerImage {
                image: image.id.clone(),
                force_pull_image: image.force_pull == Some(true),
                privileged: false,
                parameters: Vec::new(),
                pull_config: image.pull_config.clone(),
            }),
            volumes,
            port_mappings: app.container.take().and_then(|container| container.port_mappings),
            linux_info: declared.linux_info.clone(),
        });
        Cow::Owned(self.trimmed(app))
    }

    /// Takes from a definition what the instance does not allow, or the holder of the network does not need.
    fn trimmed(&self, mut app: App) -> App {
        if self.holds_network() {
            // It keeps the artifacts, since a login for the registry may be among them.
            (app.cmd, app.args, app.env, app.devices, app.files) = Default::default();
            (app.tty, app.resource_limits, app.task_kill_grace_period_seconds) = (None, None, Some(0));
            // The others may need the network until they have ended.
            app.unreachable_strategy = UnreachableStrategy::Disabled;
            app.failover = None;
            app.container.iter_mut().for_each(|container| container.volumes.clear());
        } else if app.stop_after_millis().is_some()
            && app.lease_grace_millis() > self.instance.lease_grace_millis()
        {
            // Masters replace the task after the grace period of the instance.
            app.task_kill_grace_period_seconds = self.instance.task_kill_grace_period_seconds;
        }
        app
    }
}

/// Returns a mount as an app would write it. A persistent volume is in the sandbox under its name, and a second volume puts it
/// at another path.
fn mounted(mount: &VolumeMount, volume: &PodVolume) -> Vec<Volume> {
    let (path, name) = (mount.mount_path.clone(), volume.name.clone());
    let mode = if mount.read_only { VolumeMode::Ro } else { VolumeMode::Rw };
    let host = |host_path: &str| Volume::Host {
        container_path: path.clone(),
        host_path: host_path.to_owned(),
        mode,
    };
    match (&volume.host, volume.secret.clone(), volume.persistent.clone()) {
        (Some(host_path), ..) => vec![host(host_path)],
        (_, Some(secret), _) => vec![Volume::Secret { container_path: path, secret }],
        (.., Some(persistent)) => {
            let elsewhere = (path != name).then(|| host(&name));
            [Volume::Persistent { container_path: name, mode, persistent }]
                .into_iter()
                .chain(elsewhere)
                .collect()
        }
        _ => Vec::new(),
    }
}
