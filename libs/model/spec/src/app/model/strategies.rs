//! Resource limits and the strategies for upgrades, kills and unreachable agents, as canonical data
//! (marathon.md section 2.1).

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{is_default, whole_as_integer};

/// Limits above the reserved resources.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResourceLimits {
    #[serde(default, skip_serializing_if = "is_default")]
    pub cpus: Option<Limit>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub mem: Option<Limit>,
}

/// A number or `"unlimited"`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Limit {
    Amount(f64),
    Unlimited,
}

impl Serialize for Limit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Amount(amount) => whole_as_integer(amount, serializer),
            Self::Unlimited => serializer.serialize_str("unlimited"),
        }
    }
}

impl<'de> Deserialize<'de> for Limit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        match (value.as_f64(), value.as_str()) {
            (Some(amount), _) => Ok(Self::Amount(amount)),
            (_, Some("unlimited")) => Ok(Self::Unlimited),
            _ => Err(serde::de::Error::custom("a limit is a number or \"unlimited\"")),
        }
    }
}

/// Resources of a custom executor, and what the instance of a pod reserves beside its containers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExecutorResources {
    #[serde(serialize_with = "whole_as_integer")]
    pub cpus: f64,
    #[serde(serialize_with = "whole_as_integer")]
    pub mem: f64,
    #[serde(serialize_with = "whole_as_integer")]
    pub disk: f64,
}

impl ExecutorResources {
    pub(in crate::app) const DEFAULT: Self = Self { cpus: 0.1, mem: 32.0, disk: 10.0 };
}

/// Deprecated; only validated and without further effect, as in Marathon since 1.8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Residency {
    pub relaunch_escalation_timeout_seconds: u64,
    pub task_lost_behavior: TaskLostBehavior,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum TaskLostBehavior {
    WaitForever,
    RelaunchAfterTimeout,
}

/// The tasks that are killed first when an app is scaled down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum KillSelection {
    YoungestFirst,
    OldestFirst,
}

/// Smallest share of healthy tasks and largest share of additional tasks during an upgrade, as fractions of
/// `instances`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeStrategy {
    #[serde(serialize_with = "whole_as_integer")]
    pub maximum_over_capacity: f64,
    #[serde(serialize_with = "whole_as_integer")]
    pub minimum_health_capacity: f64,
    #[serde(flatten)]
    pub release: ReleaseOptions,
}

impl UpgradeStrategy {
    /// Returns a strategy of Marathon's two numbers.
    pub(in crate::app) fn new(maximum_over_capacity: f64, minimum_health_capacity: f64) -> Self {
        Self { maximum_over_capacity, minimum_health_capacity, release: ReleaseOptions::default() }
    }

    /// Returns this strategy with the smaller one of each capacity. It is valid wherever both are: no app has to have more than 0.
    pub fn with_smaller_capacities(self, other: Self) -> Self {
        Self {
            maximum_over_capacity: self.maximum_over_capacity.min(other.maximum_over_capacity),
            minimum_health_capacity: self.minimum_health_capacity.min(other.minimum_health_capacity),
            ..self
        }
    }
}

/// How new tasks are watched and tried out while they replace those of an older version. Extensions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseOptions {
    /// Whether a release that fails goes back to the definition before it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub auto_revert: Option<bool>,
    /// Number of new tasks that are started beside the old ones before any is replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub canary: Option<u32>,
    /// Seconds after which canaries that run well are promoted. Absent: never.
    #[serde(default, skip_serializing_if = "is_default")]
    pub canary_seconds: Option<u32>,
    /// Whether new tasks have to pass their image's `HEALTHCHECK` if the old ones did. Absent: yes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_health_check: Option<bool>,
    /// Seconds for which a new task must run well before it replaces an old one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min_healthy_seconds: Option<u32>,
}

impl ReleaseOptions {
    /// `minHealthySeconds` where a document has none.
    pub const MIN_HEALTHY_SECONDS: u32 = 5;

    /// Returns the time for which a new task is watched; 0 turns that off.
    pub fn min_healthy_millis(&self) -> u64 {
        u64::from(self.min_healthy_seconds.unwrap_or(Self::MIN_HEALTHY_SECONDS)) * 1000
    }

    /// Whether new tasks are watched.
    pub fn watches_tasks(&self) -> bool {
        self.min_healthy_millis() > 0
    }

    /// Returns these options, with those of `other` where they are absent.
    pub(in crate::app) fn or(self, other: Self) -> Self {
        Self {
            auto_revert: self.auto_revert.or(other.auto_revert),
            canary: self.canary.or(other.canary),
            canary_seconds: self.canary_seconds.or(other.canary_seconds),
            image_health_check: self.image_health_check.or(other.image_health_check),
            min_healthy_seconds: self.min_healthy_seconds.or(other.min_healthy_seconds),
        }
    }
}

/// How long the tasks of an unreachable agent are kept before they are replaced and forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreachableStrategy {
    Disabled,
    Enabled {
        inactive_after_seconds: u64,
        expunge_after_seconds: u64,
        /// Seconds without a leader after which agents end the tasks by themselves. Absent: never. An extension.
        stop_after_seconds: Option<u32>,
    },
}

impl UnreachableStrategy {
    /// Least `stopAfterSeconds`. An agent renews its leases every 2 to 3 s, and needs about 5 s to notice that its leader is gone
    /// and to find the next one.
    pub const STOP_AFTER_SECONDS_MIN: u32 = 10;

    /// Returns `stopAfterSeconds`.
    pub fn stop_after_seconds(self) -> Option<u32> {
        match self {
            Self::Disabled => None,
            Self::Enabled { stop_after_seconds, .. } => stop_after_seconds,
        }
    }

    /// Returns the strategy with this `stopAfterSeconds`. One that is disabled has none: its tasks are never replaced.
    pub(in crate::app) fn with_stop_after(self, stop_after_seconds: Option<u32>) -> Self {
        match self {
            Self::Disabled => Self::Disabled,
            Self::Enabled { inactive_after_seconds, expunge_after_seconds, .. } => {
                Self::Enabled { inactive_after_seconds, expunge_after_seconds, stop_after_seconds }
            }
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum UnreachableForm {
    Disabled(String),
    #[serde(rename_all = "camelCase")]
    Enabled {
        inactive_after_seconds: u64,
        expunge_after_seconds: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        stop_after_seconds: Option<u32>,
    },
}

impl Serialize for UnreachableStrategy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match *self {
            Self::Disabled => UnreachableForm::Disabled("disabled".to_owned()),
            Self::Enabled { inactive_after_seconds, expunge_after_seconds, stop_after_seconds } => {
                UnreachableForm::Enabled { inactive_after_seconds, expunge_after_seconds, stop_after_seconds }
            }
        }
        .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for UnreachableStrategy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match UnreachableForm::deserialize(deserializer)? {
            UnreachableForm::Disabled(_) => Self::Disabled,
            UnreachableForm::Enabled {
                inactive_after_seconds,
                expunge_after_seconds,
                stop_after_seconds,
            } => Self::Enabled { inactive_after_seconds, expunge_after_seconds, stop_after_seconds },
        })
    }
}
