//! Health checks, informational checks and readiness checks, as canonical data (marathon.md section 2.8).

use serde::{Deserialize, Serialize};

use super::is_default;

/// Decides whether a task is healthy (marathon.md section 2.8).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HealthCheck {
    pub protocol: HealthProtocol,
    #[serde(default, skip_serializing_if = "is_default")]
    pub command: Option<CheckCommand>,
    pub delay_seconds: u32,
    pub grace_period_seconds: u32,
    /// Only shown for HTTP and HTTPS, since it has no meaning for other protocols.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ignore_http1xx: Option<bool>,
    pub interval_seconds: u32,
    pub ip_protocol: IpProtocol,
    pub max_consecutive_failures: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub port_index: Option<u32>,
    pub timeout_seconds: u32,
}

/// Finds the one task of an app that gets its traffic. The fields are those of a [`HealthCheck`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PrimaryCheck {
    pub protocol: HealthProtocol,
    #[serde(default, skip_serializing_if = "is_default")]
    pub command: Option<CheckCommand>,
    pub interval_seconds: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub port_index: Option<u32>,
    pub timeout_seconds: u32,
}

impl PrimaryCheck {
    /// The name under which its result is among those of a task's readiness checks.
    pub const RESULT: &str = "gantry:primary";
    /// The name of the result that has the reason, as the body of its response, while the check fails.
    pub const FAILURE: &str = "gantry:not-primary";
    /// The default interval, which adds to each failover.
    pub const INTERVAL_SECONDS: u32 = 1;
    /// The default timeout. One failure counts, so it leaves room for a busy machine.
    pub const TIMEOUT_SECONDS: u32 = 5;

    /// Returns a health check that probes the same.
    pub fn as_health_check(&self) -> HealthCheck {
        HealthCheck {
            protocol: self.protocol,
            command: self.command.clone(),
            delay_seconds: 0,
            grace_period_seconds: 0,
            ignore_http1xx: None,
            interval_seconds: self.interval_seconds,
            ip_protocol: IpProtocol::V4,
            max_consecutive_failures: 0,
            path: self.path.clone(),
            port: self.port,
            port_index: self
                .port_index
                .or((self.port.is_none() && self.protocol != HealthProtocol::Command).then_some(0)),
            timeout_seconds: self.timeout_seconds,
        }
    }
}

/// Longest time until the first of Marathon's own checks, whatever the interval.
const FIRST_CHECK_SECONDS_MAX: u32 = 5;

impl HealthCheck {
    /// Whether Marathon ran such checks itself, at the address that clients use. Mesos ran the others where the task is.
    pub fn is_external(&self) -> bool {
        matches!(self.protocol, HealthProtocol::Http | HealthProtocol::Https | HealthProtocol::Tcp)
    }

    /// Returns the seconds from the start of a task to its first check.
    pub fn first_after_seconds(&self) -> u32 {
        if self.is_external() {
            self.interval_seconds.min(FIRST_CHECK_SECONDS_MAX)
        } else {
            self.delay_seconds
        }
    }

    /// Returns how many failures in a row end the task; `None` if it goes on however many there are. Marathon's own checks end it
    /// when there are more than the maximum, and never with a maximum of 0. The others end it when the maximum is reached, and at
    /// the first failure with a maximum of 0.
    pub(crate) fn failures_to_end_task(&self) -> Option<u32> {
        match self.max_consecutive_failures {
            0 if self.is_external() => None,
            max_failures if self.is_external() => max_failures.checked_add(1),
            max_failures => Some(max_failures.max(1)),
        }
    }

    /// Whether so many failures in a row end the task.
    pub fn ends_task_after(&self, failures: u32) -> bool {
        self.failures_to_end_task().is_some_and(|needed| failures >= needed)
    }

    /// Returns the seconds from the start of a task that never passes the check to the failure that ends it. The time that the
    /// checks themselves take comes on top. `None` if they do not end it.
    pub fn failing_task_ends_after_seconds(&self) -> Option<u64> {
        let further = u64::from(self.failures_to_end_task()?) - 1;
        let [first, grace, interval] =
            [self.first_after_seconds(), self.grace_period_seconds, self.interval_seconds.max(1)]
                .map(u64::from);
        let uncounted = grace.saturating_sub(first).div_ceil(interval);
        Some(first.saturating_add((uncounted + further).saturating_mul(interval)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum HealthProtocol {
    Http,
    Https,
    Tcp,
    Command,
    MesosHttp,
    MesosHttps,
    MesosTcp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum IpProtocol {
    #[serde(rename = "IPv4")]
    V4,
    #[serde(rename = "IPv6")]
    V6,
}

/// The command of a health check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CheckCommand {
    /// A command for the shell. With `argv`, the same for clients that do not know that.
    pub value: String,
    /// A program with its arguments. An extension.
    #[serde(default, skip_serializing_if = "is_default")]
    pub argv: Vec<String>,
}

/// An informational check (1.7+), which never kills a task. Kept as Marathon writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Check {
    #[serde(default, skip_serializing_if = "is_default")]
    pub http: Option<HttpCheck>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub tcp: Option<TcpCheck>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub exec: Option<ExecCheck>,
    pub interval_seconds: u32,
    pub timeout_seconds: u32,
    pub delay_seconds: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HttpCheck {
    #[serde(default, skip_serializing_if = "is_default")]
    pub port_index: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<String>,
    pub scheme: HttpScheme,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TcpCheck {
    #[serde(default, skip_serializing_if = "is_default")]
    pub port_index: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecCheck {
    pub command: ExecCommand,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ExecCommand {
    Shell { shell: String },
    Argv { argv: Vec<String> },
}

impl ExecCommand {
    /// Returns it as a command for the shell.
    pub(in crate::app) fn for_shell(&self) -> String {
        let quoted = |word: &String| format!("'{}'", word.replace('\'', r"'\''"));
        match self {
            Self::Shell { shell } => shell.clone(),
            Self::Argv { argv } => argv.iter().map(quoted).collect::<Vec<_>>().join(" "),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum HttpScheme {
    Http,
    Https,
}

/// A check that a new task must pass before a rolling upgrade continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReadinessCheck {
    pub name: String,
    pub protocol: HttpScheme,
    pub path: String,
    pub port_name: String,
    pub interval_seconds: u32,
    pub timeout_seconds: u32,
    pub http_status_codes_for_ready: Vec<u16>,
    pub preserve_last_response: bool,
}
