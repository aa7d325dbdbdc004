//! The canonical app definition, after normalisation. Serialized by serde it is exactly Marathon's JSON
//! (marathon.md section 2.1), with the extensions that are set: deprecated fields never appear, absent
//! optional fields are left out.
//!
//! Rules are in `validate`, and users' documents are parsed in `read`: `Deserialize` only reads what
//! `Serialize` wrote, and is strict.

// The fields have Marathon's names; marathon.md section 2 describes each.
#![allow(missing_docs)]

mod checks;
mod container;
mod extensions;
mod files;
mod lifecycle;
mod mirror;
mod network;
mod pod;
mod route;
mod saved_files;
mod shared_volumes;
mod stopping;
mod strategies;
mod written;

pub use super::table::App;
pub use checks::*;
pub use container::*;
pub(super) use extensions::ExtensionKind;
pub use files::{SecretFile, TaskFiles};
pub use lifecycle::*;
pub use mirror::{FailoverPolicy, MirrorPolicy};
pub use network::*;
pub use pod::*;
pub use route::*;
pub use saved_files::{CheckpointSpec, ResultsSpec};
pub use shared_volumes::SharedVolume;
pub use stopping::{KILL_GRACE_MILLIS, VOLUME_GRACE_MILLIS};
pub use strategies::*;

use std::sync::Arc;

use base::time::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::stored::LAST_TAG_OF_0_3;
use crate::primitives::resources::Resources;

/// Writes a whole number as an integer, as Marathon does with doubles.
pub fn whole_as_integer<S: Serializer>(value: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    if value.fract() == 0.0 && value.abs() < 9e15 {
        serializer.serialize_i64(*value as i64)
    } else {
        serializer.serialize_f64(*value)
    }
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns the size of a field as JSON, and 0 if it is not set.
fn json_bytes<T: Default + PartialEq + Serialize>(value: &T) -> usize {
    if is_default(value) { 0 } else { serde_json::to_vec(value).map_or(0, |json| json.len()) }
}

impl App {
    /// Reads the JSON that an app was written as. Unlike `Deserialize`, it is compiled only once.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Arc<Self>> {
        serde_json::from_slice(json).map(Arc::new)
    }

    /// Like [`Self::from_json`], for JSON that has been parsed.
    pub fn from_value(json: &serde_json::Value) -> serde_json::Result<Arc<Self>> {
        Self::from_json(&serde_json::to_vec(json)?)
    }
}

// No number of a definition is NaN, so each is equal to itself. `Arc` therefore compares the addresses first.
impl Eq for App {}

/// The times of the last changes of the definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VersionInfo {
    /// Time of the last change of any field, `instances` included.
    pub last_scaling_at: Timestamp,
    /// Time of the last change of any field except `instances`. Tasks that were started from an older
    /// definition are outdated.
    pub last_config_change_at: Timestamp,
}

/// A literal value, or a reference to an entry of `secrets`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum EnvValue {
    Plain(String),
    Secret { secret: String },
}

/// The source of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    pub source: String,
}

/// `[field, OPERATOR]` or `[field, OPERATOR, value]` (marathon.md section 2.10).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Constraint {
    pub field: String,
    pub operator: Operator,
    pub value: Option<String>,
}

/// The operator of a constraint.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[strum(serialize_all = "SCREAMING_SNAKE_CASE")]
pub enum Operator {
    Unique,
    Cluster,
    GroupBy,
    Like,
    Unlike,
    MaxPer,
    Is,
}

impl Operator {
    /// Returns the name in documents.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the operator with exactly this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Unique, Self::Cluster, Self::GroupBy, Self::Like, Self::Unlike, Self::MaxPer, Self::Is]
            .into_iter()
            .find(|operator| operator.name() == name)
    }
}

impl Serialize for Constraint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer
            .collect_seq([self.field.as_str(), self.operator.name()].into_iter().chain(self.value.as_deref()))
    }
}

impl<'de> Deserialize<'de> for Constraint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut parts = Vec::<String>::deserialize(deserializer)?.into_iter();
        let (Some(field), Some(operator)) = (parts.next(), parts.next()) else {
            return Err(serde::de::Error::custom("a constraint has two or three parts"));
        };
        let operator = Operator::from_name(&operator)
            .ok_or_else(|| serde::de::Error::custom(format!("unknown operator {operator}")))?;
        Ok(Self { field, operator, value: parts.next() })
    }
}

/// A file to download into the sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Artifact {
    pub uri: String,
    pub extract: bool,
    pub executable: bool,
    pub cache: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub dest_path: Option<String>,
    /// The SHA-256 that the file must have, in lower-case hexadecimal digits. An extension.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sha256: Option<String>,
}

impl App {
    /// `cpus` of an app whose document does not name it.
    pub const CPUS_DEFAULT: f64 = 1.0;
    /// Least memory limit of a task in MiB, as in Mesos (`MIN_MEMORY`); Docker refuses less than 6.
    pub const MEMORY_LIMIT_MIN: f64 = 32.0;
    /// Least CPU weight, which is also that of Mesos (`MIN_CPU_SHARES`).
    const CPU_SHARES_MIN: u32 = 2;

    /// Returns the resources that one task of this app reserves.
    pub fn resources(&self) -> Resources {
        Resources::from_document(self.cpus, self.mem, self.disk, self.gpus)
    }

    /// Returns the CPU weight of one task relative to others: 1024 for each core that it reserves, and the least if it is
    /// best-effort.
    pub fn cpu_shares(&self) -> u32 {
        let cpus = if self.best_effort { 0.0 } else { self.cpus };
        ((cpus * 1024.0) as u32).max(Self::CPU_SHARES_MIN)
    }

    /// Returns the memory that one task may use, in MiB; `None` if that is unlimited.
    pub fn memory_limit(&self) -> Option<f64> {
        let limit = match self.resource_limits.as_ref().and_then(|limits| limits.mem) {
            None => self.mem,
            Some(Limit::Amount(mem)) => mem,
            Some(Limit::Unlimited) => return None,
        };
        Some(limit.max(Self::MEMORY_LIMIT_MIN))
    }

    /// Returns about how many bytes of memory the definition takes. Called on every master for each change, so only rare
    /// fields are serialized to measure them.
    pub fn memory_bytes(&self) -> usize {
        // An empty text takes memory, too, and a document may have very many.
        let text = |text: &String| size_of::<String>() + text.len();
        let nested = json_bytes(&self.accepted_resource_roles)
            + json_bytes(&self.check)
            + json_bytes(&self.constraints)
            + json_bytes(&self.container)
            + json_bytes(&self.devices)
            + json_bytes(&self.fetch)
            + json_bytes(&self.health_checks)
            + json_bytes(&self.readiness_checks)
            + json_bytes(&self.secrets);
        let env = self.env.iter().map(|(name, value)| match value {
            EnvValue::Plain(value) | EnvValue::Secret { secret: value } => text(name) + text(value),
        });
        let networks = self.networks.iter().map(|one| (size_of::<Network>(), &one.name, &one.labels));
        let ports = self.port_definitions.iter().flatten();
        let ports = ports.map(|one| (size_of::<PortDefinition>(), &one.name, &one.labels));
        let labelled = networks.chain(ports).chain([(size_of::<Self>(), &self.cmd, &self.labels)]);
        let labelled = labelled.map(|(own_size, name, labels)| {
            let labels = labels.iter().map(|(name, value)| text(name) + text(value));
            own_size + name.as_ref().map_or(0, String::len) + labels.sum::<usize>()
        });
        let texts = self.args.iter().chain(&self.dependencies).chain(&self.user);
        let texts = texts.chain([&self.executor, &self.role]).map(text);
        self.id.as_str().len()
            + nested
            + self.stored_bytes_after(LAST_TAG_OF_0_3)
            + texts.chain(env).chain(labelled).sum::<usize>()
    }

    /// Returns the time of the last change that makes running tasks outdated; `version` until the app is
    /// stored.
    pub fn config_version(&self) -> Timestamp {
        self.version_info.map_or(self.version, |info| info.last_config_change_at)
    }

    /// Whether the app uses the agent's network.
    pub fn is_host_mode(&self) -> bool {
        self.networks.iter().all(|network| network.mode == NetworkMode::Host)
    }

    /// Returns the declared ports, in order. A task gets host ports for those whose `host` is not
    /// [`HostPort::None`], in the same order (marathon.md section 2.4).
    pub fn ports(&self) -> Vec<DeclaredPort<'_>> {
        if self.is_host_mode() {
            let definitions = self.port_definitions.as_deref().unwrap_or_default();
            return definitions.iter().map(|port| self.host_mode_port(port)).collect();
        }
        let mappings = self.container.as_ref().and_then(|container| container.port_mappings.as_deref());
        mappings.unwrap_or_default().iter().map(mapped_port).collect()
    }

    fn has_only_default_port(&self) -> bool {
        let is_default = |port: &DeclaredPort<'_>| {
            port.name == Some(DEFAULT_PORT_NAME)
                && port.container_port.unwrap_or(0) == 0
                && !matches!(port.host, HostPort::Fixed(_))
        };
        matches!(self.ports().as_slice(), [port] if is_default(port))
    }

    /// Whether the app only has the port that it gets because its document declares none, and nothing in the definition refers to
    /// that. Its program probably does not listen there.
    pub fn has_unused_port(&self) -> bool {
        self.has_only_default_port() && !self.refers_to_ports()
    }

    /// Whether the app runs an image and has an unused port. The program in the image then listens on a port of its own choice. In
    /// the network of the machine only one task can have that, and elsewhere it is not published.
    pub fn has_image_with_unused_port(&self) -> bool {
        self.has_image() && self.has_unused_port()
    }

    /// Whether the app runs an image and only has the port that it gets because its document declares none, and neither its
    /// command nor a variable names that. A health check may: it asks the first port if its document names none.
    pub fn has_image_with_default_port(&self) -> bool {
        self.has_image() && self.has_only_default_port() && !self.names_port_variables()
    }

    fn has_image(&self) -> bool {
        self.image().is_some()
    }

    /// Returns the name of the app's image.
    pub fn image(&self) -> Option<&str> {
        Some(&self.container.as_ref()?.docker.as_ref()?.image)
    }

    /// Returns this definition with an image that never changes: a digest or an id. It is only pulled where it is missing.
    pub fn with_fixed_image(&self, image: String) -> Self {
        let mut app = self.clone();
        if let Some(docker) = app.container.as_mut().and_then(|container| container.docker.as_mut()) {
            (docker.image, docker.force_pull_image) = (image, false);
        }
        app
    }

    /// Whether the result of the image's own `HEALTHCHECK` counts.
    pub fn heeds_image_check(&self) -> bool {
        self.health_checks.is_empty() && self.upgrade_strategy.release.image_health_check != Some(false)
    }

    /// Whether a health check runs a program without a shell.
    pub(crate) fn has_check_without_shell(&self) -> bool {
        self.health_checks.iter().filter_map(|check| check.command.as_ref()).any(|it| !it.argv.is_empty())
    }

    /// Whether the command, a variable or a check names one of the ports that a task gets.
    pub fn refers_to_ports(&self) -> bool {
        self.names_port_variables()
            || self.health_checks.iter().any(|check| check.port_index.is_some())
            || !self.readiness_checks.is_empty()
            || self.primary_check.iter().any(|check| check.as_health_check().port_index.is_some())
            || self.check.is_some()
    }

    fn names_port_variables(&self) -> bool {
        let variables = self.env.values().filter_map(|value| match value {
            EnvValue::Plain(text) => Some(text),
            EnvValue::Secret { .. } => None,
        });
        let checks = self.health_checks.iter().filter_map(|check| check.command.as_ref());
        let checks = checks.map(|command| &command.value);
        let mut texts = self.cmd.iter().chain(&self.args).chain(variables).chain(checks);
        texts.any(|text| text.contains("PORT"))
    }

    fn host_mode_port<'a>(&self, definition: &'a PortDefinition) -> DeclaredPort<'a> {
        // Pods have no service ports, which take the place of 0 in apps.
        let is_fixed = self.require_ports && (definition.port != 0 || !self.is_pod());
        DeclaredPort {
            name: definition.name.as_deref(),
            protocol: definition.protocol,
            labels: &definition.labels,
            container_port: None,
            host: if is_fixed { HostPort::Fixed(definition.port) } else { HostPort::Dynamic },
            service_port: definition.port,
        }
    }
}

/// An app inside the agent protocol, and inside log entries for masters before 0.2: its JSON as bytes, so
/// that the definition can get new fields without breaking what was written before.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonApp(pub Arc<App>);

impl Serialize for JsonApp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        written::with_json(&self.0, |json| serializer.serialize_bytes(json))
            .map_err(serde::ser::Error::custom)?
    }
}

impl<'de> Deserialize<'de> for JsonApp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(JsonAppVisitor)
    }
}

/// Parses a definition from borrowed bytes without a copy, because every master reads every change.
struct JsonAppVisitor;

impl serde::de::Visitor<'_> for JsonAppVisitor {
    type Value = JsonApp;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("the JSON of an app as bytes")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<JsonApp, E> {
        App::from_json(bytes).map(JsonApp).map_err(E::custom)
    }
}
