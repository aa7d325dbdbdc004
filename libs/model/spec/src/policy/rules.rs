//! Judges a definition by a policy, and says how an administrator allows what it refuses.

use base::ids::{AppId, GroupId};

use super::docker_parameters::{needed_permission, networks_of_parameters};
use super::{ALL, Policy, allows_all, fetches_files, is_listed};
use crate::app::{App, Container, ContainerType, IpcMode, LinuxInfo, Volume};
use crate::validation::grant::Grant;
use crate::validation::violation::Violation;

/// The networks that each Docker Engine has: the one of the machine, the default bridge, and none. They are always allowed.
pub(super) const ENGINE_NETWORKS: &[&str] = &["bridge", "default", "host", "none"];

impl Policy {
    /// Returns what a definition uses and this policy does not allow. Each message says how to allow it.
    pub fn violations(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        let mut paths = app.pod.iter().flat_map(|pod| pod.containers_with_paths()).map(|(path, _)| path);
        for container in app.template().containers() {
            let first = found.list.len();
            self.check_definition(&container.definition(), &mut found);
            if self.allow_root == Some(false) && container.image().is_none() {
                check_mount_paths(container.ephemeral_mounts().map(|mount| &*mount.mount_path), &mut found);
            }
            if let Some(at) = container.declared.and_then(|_| paths.next()) {
                found.list[first..].iter_mut().for_each(|it| it.path = path_in_container(&at, &it.path));
            }
        }
        if app.propagate_mounts {
            self.check_permission("/propagateMounts", Permission::Privileged, "propagateMounts", &mut found);
        }
        if let Some(allowed) = &self.networks {
            check_networks(app, allowed, &mut found);
        }
        if let Some(linux) = app.pod.as_ref().and_then(|pod| pod.linux_info.as_ref()) {
            self.check_linux_info("", linux, &mut found);
        }
        found.list
    }

    /// Returns the violation if a definition has a higher priority than this policy allows. `capped` is the group that
    /// sets the cap.
    pub fn raised_priority(&self, app: &App, capped: &GroupId) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        if let Some(max) = self.max_priority.filter(|max| app.priority > *max) {
            let what = format!("a priority above {max} is not allowed");
            found.add_in(capped, "/priority", &what, Grant::MaxPriority(app.priority));
        }
        found.list
    }

    /// Checks one container, in the terms of an app.
    fn check_definition(&self, app: &App, found: &mut PolicyViolations<'_>) {
        let image = app.container.as_ref().and_then(|container| container.docker.as_ref());
        if self.allow_root == Some(false) {
            match image {
                None => check_process(app, found),
                Some(_) => check_fetched_files(app, found),
            }
        }
        if let (Some(allowed), Some(docker)) = (&self.images, image)
            && !is_listed(allowed, &docker.image)
        {
            let what = format!("the image {} is not allowed", docker.image);
            found.add("/container/docker/image", &what, Grant::Images(docker.image.clone()));
        }
        for artifact in &app.fetch {
            if self.fetch.as_ref().is_some_and(|allowed| !is_listed(allowed, &artifact.uri)) {
                let what = format!("fetching {} is not allowed", artifact.uri);
                found.add("/fetch", &what, Grant::Fetch(artifact.uri.clone()));
            }
        }
        if let Some(container) = &app.container {
            self.check_container(container, found);
        }
    }

    /// Returns the networks of an app that this policy does not allow because they belong to other containers: for the
    /// Docker Engine `container:NAME` is one. The deprecated `ipAddress` may name it; names of networks have no colon.
    pub fn joined_containers(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        let names = app.networks.iter().filter_map(|network| network.name.as_deref());
        for name in names.filter(|name| name.contains(':')) {
            self.check_permission(
                "/networks",
                Permission::HostNamespace,
                &format!("the network {name}"),
                &mut found,
            );
        }
        found.list
    }

    /// Returns the volumes of other groups that an app may not mount.
    pub fn foreign_volumes(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        for id in app.shared_volumes.iter().map(|mount| &mount.name).filter(|name| name.starts_with('/')) {
            if !self.volumes.as_ref().map_or(self.allows_all_host_paths(), |allowed| is_listed(allowed, id)) {
                let what = format!("the volume {id} of another group is not allowed");
                found.add("/sharedVolumes", &what, Grant::Volumes(id.clone()));
            }
        }
        found.list
    }

    /// Like [`Self::foreign_volumes`], for the replay of logs in which no such volume and hardly any sub-path was allowed.
    pub fn foreign_volumes_and_sub_paths(&self, app: &App) -> Vec<Violation> {
        let mut found = PolicyViolations { app: &app.id, list: Vec::new() };
        if app.shared_volumes.iter().any(|volume| volume.name.starts_with('/')) {
            found.list.push(Violation::new("/sharedVolumes", "volumes of other groups need version 0.5"));
        }
        // A running task could replace that part by a link just before Docker mounts it for the next one.
        if app.shared_volumes.iter().any(|volume| volume.sub_path.is_some()) {
            self.check_permission("/sharedVolumes", Permission::AnyHostPath, "subPath", &mut found);
        }
        found.list
    }

    fn check_container(&self, container: &Container, found: &mut PolicyViolations<'_>) {
        for volume in &container.volumes {
            match volume {
                Volume::Host { host_path, .. }
                    if host_path.starts_with('/') && self.allowed_root_of(host_path).is_none() =>
                {
                    let what = format!("volumes of the host path {host_path} are not allowed");
                    found.add("/container/volumes", &what, Grant::HostPaths(host_path.clone()));
                }
                Volume::External { external, .. } => {
                    let what = format!("the Docker volume {}", external.name.as_deref().unwrap_or_default());
                    self.check_permission("/container/volumes", Permission::Option("volume"), &what, found);
                }
                _ => {}
            }
        }
        container.linux_info.iter().for_each(|linux| self.check_linux_info("/container", linux, found));
        let Some(docker) = container.docker.as_ref().filter(|_| container.kind == ContainerType::Docker)
        else {
            return;
        };
        if docker.privileged {
            self.check_permission(
                "/container/docker/privileged",
                Permission::Privileged,
                "a privileged container",
                found,
            );
        }
        for parameter in &docker.parameters {
            let what = format!("the Docker parameter {}={}", parameter.key, parameter.value);
            if let Some(needed) = needed_permission(parameter) {
                self.check_permission("/container/docker/parameters", needed, &what, found);
            }
        }
    }

    /// `at` is the path of the object that has `linuxInfo`.
    fn check_linux_info(&self, at: &str, linux: &LinuxInfo, found: &mut PolicyViolations<'_>) {
        if linux.ipc_info.as_ref().is_some_and(|ipc| ipc.mode == IpcMode::ShareParent) {
            let path = format!("{at}/linuxInfo/ipcInfo");
            self.check_permission(
                &path,
                Permission::HostNamespace,
                "the IPC namespace of the machine",
                found,
            );
        }
        if linux.seccomp.as_ref().is_some_and(|seccomp| seccomp.unconfined) {
            let path = format!("{at}/linuxInfo/seccomp");
            self.check_permission(&path, Permission::Option("security-opt"), "no seccomp profile", found);
        }
    }

    pub(super) fn check_permission(
        &self,
        path: &str,
        needed: Permission<'_>,
        what: &str,
        found: &mut PolicyViolations<'_>,
    ) {
        let (is_allowed, grant) = match needed {
            Permission::Privileged => (self.allow_privileged != Some(false), Grant::AllowPrivileged),
            Permission::HostNamespace => {
                (self.allow_host_namespaces != Some(false), Grant::AllowHostNamespaces)
            }
            Permission::AnyHostPath => (self.allows_all_host_paths(), Grant::HostPaths(ALL.to_owned())),
            Permission::Option(key) => {
                let allowed = self.docker_parameters.as_ref();
                (
                    allowed.is_none_or(|allowed| is_listed(allowed, key)),
                    Grant::DockerParameters(key.to_owned()),
                )
            }
        };
        if !is_allowed {
            found.add(path, &format!("{what} is not allowed"), grant);
        }
    }
}

/// What a policy has to allow for a part of a definition.
pub(super) enum Permission<'k> {
    Privileged,
    HostNamespace,
    AnyHostPath,
    /// A `docker run` option that has to be on the list.
    Option(&'k str),
}

/// Checks that an app joins only Docker networks of this list. Docker also takes the beginning of an id for a network, and
/// `container:NAME` for that of another container, so a beginning in the list stands for neither.
fn check_networks(app: &App, allowed: &[String], found: &mut PolicyViolations<'_>) {
    let is_allowed = |name: &str| {
        let is_name = !name.contains(':') && !name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_exact = allowed.iter().any(|entry| entry == name);
        ENGINE_NETWORKS.contains(&name)
            || allows_all(allowed)
            || is_exact
            || is_name && is_listed(allowed, name)
    };
    let fields = app.networks.iter().filter_map(|network| network.name.as_deref());
    let fields = fields.map(|name| ("/networks", name));
    let parameters = networks_of_parameters(app).map(|name| ("/container/docker/parameters", name));
    for (path, name) in fields.chain(parameters).filter(|(_, name)| !is_allowed(name)) {
        found.add(
            path,
            &format!("the Docker network {name} is not allowed"),
            Grant::Networks(name.to_owned()),
        );
    }
}

/// Whether an app names root as its user, or the group of root. Only the agent knows the rights of other users.
fn names_root(app: &App) -> bool {
    let user = app.user.as_deref().unwrap_or_default();
    user.split(':').any(|part| part == "root" || part.parse() == Ok(0_u32))
}

/// Checks a command without an image, which sees the files and processes of the machine.
fn check_process(app: &App, found: &mut PolicyViolations<'_>) {
    if names_root(app) {
        found.add("/user", "commands without an image may not run as root", Grant::AllowRoot);
    }
    let volumes = app.container.iter().flat_map(|container| &container.volumes);
    check_mount_paths(volumes.map(Volume::container_path), found);
}

/// Checks where a command without an image has its volumes. One could replace /etc/passwd, which programs that change their user
/// trust.
fn check_mount_paths<'p>(mut paths: impl Iterator<Item = &'p str>, found: &mut PolicyViolations<'_>) {
    if paths.any(|path| path.starts_with('/')) {
        let what =
            "commands without an image may have volumes in their sandbox only: give a relative containerPath";
        found.add("/container/volumes", what, Grant::AllowRoot);
    }
}

/// Returns where the container at `at` has what an app has at `path`.
fn path_in_container(at: &str, path: &str) -> String {
    let own = match path {
        "/container/docker/image" => "/image/id",
        "/container/volumes" => "/volumeMounts",
        "/fetch" => "/artifacts",
        _ => path.trim_start_matches("/container"),
    };
    format!("{at}{own}")
}

/// Checks the files of the machine that a container gets, because `user` reads them.
fn check_fetched_files(app: &App, found: &mut PolicyViolations<'_>) {
    if names_root(app) && fetches_files(app) {
        let what = "containers may not fetch files of the machine as root (without `user` they get those that all users may \
                    read)";
        found.add("/user", what, Grant::AllowRoot);
    }
}

/// Returns the path whose policy advice changes for an app: its group, or the app's own path if that group is the whole cluster.
pub fn group_to_grant(app: &AppId) -> GroupId {
    let group = GroupId::of_app(app);
    if group.is_root() { GroupId::with_path_of(app) } else { group }
}

/// The violations of a definition.
pub(super) struct PolicyViolations<'a> {
    pub(super) app: &'a AppId,
    pub(super) list: Vec<Violation>,
}

impl PolicyViolations<'_> {
    fn add(&mut self, path: &str, what: &str, grant: Grant) {
        // Each launch is checked, and few launches violate a policy, so only these pay for the name.
        self.add_in(&group_to_grant(self.app), path, what, grant);
    }

    fn add_in(&mut self, group: &GroupId, path: &str, what: &str, grant: Grant) {
        let message = format!(
            "{what} in the group {group}. An administrator allows it with `clusterctl policies set {group} {grant}`"
        );
        self.list.push(Violation::new(path, message).with_grant(group, grant));
    }
}
