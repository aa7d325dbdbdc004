//! Health checks and readiness checks of tasks.
//!
//! [`probe_spec`] decides what to probe and when, [`results`] counts the results (both pure), and `probes`
//! runs the probes. The agent only reports results; whether an unhealthy task is killed is the leader's
//! decision.

pub mod probe_spec;
pub mod results;

/// Identifies one check of a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CheckKey {
    /// A health check, by its index in the app's `healthChecks`.
    Health(u32),
    /// A readiness check, by its index in the app's `readinessChecks`.
    Readiness(u32),
    /// The `primaryCheck`.
    Primary,
    /// Whether the port with this index accepts connections yet.
    Port(usize),
}

/// The result of one probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The probe succeeded.
    Passed(Option<ProbeResponse>),
    /// The probe failed for this reason.
    Failed(String, Option<ProbeResponse>),
    /// The answer was informational (HTTP 1xx) and the check ignores such answers, or the task has just ended.
    Ignored,
    /// The machine could not run the probe, for this reason, which says nothing of the task.
    NotRun(String),
}

/// The parts of an HTTP response that checks use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResponse {
    /// Status code.
    pub status: u16,
    /// `Content-Type`.
    pub content_type: String,
    /// The beginning of the response body.
    pub body: String,
}
