//! The definition of a service's app, as a client writes it: without the masters' defaults, and with local paths.
//!
//! `docs/fields.md` describes each field.

#![allow(missing_docs)]

use std::collections::BTreeMap;
use std::path::PathBuf;

use base::ids::TreeId;
use serde::{Serialize, Serializer};
use serde_json::Value;
use spec::app::{AppRestart, DockerParameter, Network, RouteDefinition, Secret};

/// Declares objects of a document, which leave out each field that has its type's default.
macro_rules! objects {
    ($($(#[$outer:meta])* struct $name:ident { $($(#[$inner:meta])* $field:ident: $kind:ty,)* })*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, Serialize)]
        #[serde(rename_all = "camelCase")]
        $(#[$outer])*
        pub struct $name {
            $($(#[$inner])* #[serde(skip_serializing_if = "is_default")] pub $field: $kind,)*
        }
    )*};
}

objects! {
    struct AppDefinition {
        id: String,
        labels: BTreeMap<String, String>,
        container: Container,
        args: Vec<String>,
        env: BTreeMap<String, String>,
        plain_env: bool,
        instances: Option<u32>,
        per_agent: bool,
        /// As the user wrote it. The masters check it.
        autoscale: Option<Value>,
        cpus: Option<f64>,
        mem: Option<f64>,
        resource_limits: Limits,
        constraints: Vec<[String; 3]>,
        networks: Vec<Network>,
        /// An empty list keeps the masters from adding a port.
        port_definitions: Option<[u16; 0]>,
        routes: Vec<Route>,
        secrets: BTreeMap<String, Secret>,
        files: Vec<Files>,
        keep_changed_files: bool,
        files_owner: Option<String>,
        backup_dump: Option<String>,
        backup_exclude: Vec<String>,
        pinned_images: BTreeMap<String, String>,
        indexed: bool,
        members: bool,
        primary_check: Option<spec::app::PrimaryCheck>,
        shared_volumes: Vec<SharedMount>,
        mirror: Option<spec::app::MirrorPolicy>,
        failover: Option<spec::app::FailoverPolicy>,
        dependencies: Vec<String>,
        dependency_conditions: Option<BTreeMap<String, spec::app::DependencyCondition>>,
        health_checks: Vec<HealthCheck>,
        keep_unhealthy: bool,
        restart: Option<AppRestart>,
        restart_in_place: bool,
        keep_exited: bool,
        hooks: Option<spec::app::Hooks>,
        secret_files: BTreeMap<String, spec::app::SecretFile>,
        run_to_completion: bool,
        start_on_attach: bool,
        schedule: Option<spec::app::AppSchedule>,
        shares_machine: bool,
        unreachable_strategy: Option<&'static str>,
        backoff_seconds: Option<u32>,
        upgrade_strategy: UpgradeStrategy,
        task_kill_grace_period_seconds: Option<u32>,
        task_kill_delay_seconds: Option<u32>,
        task_drain_seconds: Option<u32>,
    }

    #[serde(tag = "type", rename = "DOCKER")]
    struct Container {
        docker: Docker,
        port_mappings: Option<Vec<PortMapping>>,
        volumes: Vec<ContainerMount>,
    }

    struct Docker {
        image: String,
        force_pull_image: bool,
        privileged: bool,
        parameters: Vec<DockerParameter>,
    }

    struct PortMapping {
        name: String,
        container_port: u16,
        protocol: String,
        host_port: Option<u16>,
    }

    /// A path of the machine or a persistent volume, with its `mode`, or a secret.
    struct ContainerMount {
        container_path: String,
        host_path: Option<PathBuf>,
        mode: Option<&'static str>,
        secret: Option<String>,
        persistent: Option<PersistentSize>,
    }

    struct PersistentSize {
        size: u32,
    }

    struct Limits {
        cpus: Option<f64>,
        mem: Option<MemoryLimit>,
    }

    struct Files {
        target: String,
        source: Option<PathBuf>,
        content: Option<String>,
        mode: Option<String>,
        tree: Option<TreeId>,
        read_only: bool,
    }

    struct SharedMount {
        name: String,
        target: String,
        read_only: bool,
        sub_path: Option<PathBuf>,
        no_copy: bool,
        per_instance: bool,
        source: Option<PathBuf>,
        tree: Option<TreeId>,
    }

    #[serde(tag = "protocol", rename = "COMMAND")]
    struct HealthCheck {
        command: Option<CheckCommand>,
        delay_seconds: u32,
        interval_seconds: u32,
        timeout_seconds: u32,
        grace_period_seconds: u32,
        max_consecutive_failures: u32,
    }

    struct UpgradeStrategy {
        minimum_health_capacity: Option<f64>,
        maximum_over_capacity: Option<f64>,
        min_healthy_seconds: Option<u32>,
        image_health_check: Option<bool>,
        auto_revert: bool,
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum CheckCommand {
    Argv(Vec<String>),
    #[serde(rename = "value")]
    Shell(String),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MemoryLimit {
    Unlimited,
    Mib(f64),
}

impl Serialize for MemoryLimit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Unlimited => serializer.serialize_str("unlimited"),
            Self::Mib(mib) => serializer.serialize_f64(*mib),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Route {
    Derived(Box<RouteDefinition>),
    /// An entry of `x-routes`, which the masters check.
    Written(Value),
}

impl Route {
    /// Returns the secret with its passwords.
    pub fn secret(&self) -> Option<&String> {
        let Self::Written(route) = self else { return None };
        if let Value::String(name) = &route["basicAuth"]["secret"] { Some(name) } else { None }
    }
}

impl AppDefinition {
    pub fn image(&self) -> &str {
        &self.container.docker.image
    }

    /// Returns the names of the volumes that each member has for itself.
    pub fn member_volumes(&self) -> impl Iterator<Item = &String> {
        self.container
            .volumes
            .iter()
            .filter(|mount| mount.persistent.is_some())
            .map(|mount| &mount.container_path)
    }

    /// Returns the names of the cluster's secrets that it uses.
    pub fn secret_names(&self) -> impl Iterator<Item = &String> {
        self.secrets.values().map(|secret| &secret.source).chain(self.routes.iter().filter_map(Route::secret))
    }

    /// Takes out some secrets, by their names in the cluster, together with their mounts.
    pub fn remove_secrets(&mut self, is_removed: impl Fn(&str) -> bool) {
        self.secrets.retain(|_, secret| !is_removed(&secret.source));
        for route in
            self.routes.iter_mut().filter(|route| route.secret().is_some_and(|name| is_removed(name)))
        {
            if let Route::Written(route) = route {
                route["basicAuth"].take();
            }
        }
        let is_kept = |name: &String| self.secrets.contains_key(name);
        self.container.volumes.retain(|mount| mount.secret.as_ref().is_none_or(is_kept));
        self.secret_files
            .retain(|path, _| self.container.volumes.iter().any(|it| it.container_path == *path));
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
