//! How many tasks an app has over time: `autoscale`, and `restart`. `fields` describes each field.

use serde::{Deserialize, Serialize};

use super::is_default;

/// The bounds of `instances`, and the load that each instance should have. At least one target is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Autoscale {
    pub min: u32,
    pub max: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub cpu_percent: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub mem_percent: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub requests_per_second: Option<u32>,
}

/// Whether a task that has failed is started again. One that has succeeded never is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum RestartPolicy {
    #[default]
    Never,
    OnFailure,
}

/// What follows when a task of an app exits by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppRestart {
    pub policy: RestartPolicy,
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempts: Option<u32>,
}

impl AppRestart {
    /// Returns how many restarts each instance may have.
    pub fn restarts_max(self) -> u32 {
        match self.policy {
            RestartPolicy::Never => 0,
            RestartPolicy::OnFailure => self.attempts.unwrap_or(u32::MAX),
        }
    }
}

/// What an app waits for at one of its dependencies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum DependencyCondition {
    Started,
    Ready,
}

impl crate::app::App {
    /// Returns the longest wait for a task's open connections, since a WebSocket may never end. By default it is the timeout of a
    /// request.
    pub fn drain_seconds(&self) -> u32 {
        self.task_drain_seconds.unwrap_or(30)
    }

    /// Whether commands run in its container after each start.
    pub fn has_start_hooks(&self) -> bool {
        self.hooks.as_ref().is_some_and(|hooks| !hooks.post_start.is_empty())
    }
}

/// Commands that run in a task's container, one after the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Hooks {
    /// After each start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub post_start: Vec<Hook>,
    /// Before the stop signal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pre_stop: Vec<Hook>,
}

/// One of the [`Hooks`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Hook {
    pub args: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    #[serde(skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub env: std::collections::BTreeMap<String, String>,
}

/// When the task of an app runs, if not all the time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppSchedule {
    pub cron: crate::primitives::cron::Cron,
    pub timezone: String,
}

impl AppSchedule {
    /// Returns the first planned time after `after`.
    pub fn next_run(&self, after: base::time::Timestamp) -> Option<base::time::Timestamp> {
        self.cron.with_days_of_crontab().next_run(after, &crate::primitives::cron::time_zone(&self.timezone)?)
    }
}
