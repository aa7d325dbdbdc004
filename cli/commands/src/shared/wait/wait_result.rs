//! The ways in which the wait for a deployment ends.

/// How a wait ended.
#[derive(Debug, PartialEq, Eq)]
pub enum WaitResult {
    /// The deployment is complete, and its tasks have run well for long enough.
    Complete,
    /// The deployment is complete. The masters are of an earlier version, which does not say for how long tasks have run well.
    Unwatched,
    /// The deployment was complete, and another change of the apps has followed.
    Followed,
    /// Another change of the apps has followed, and the masters no longer have the event that tells how this change ended.
    Unknown,
    /// The change altered nothing.
    Unchanged,
    /// The user did not want to wait.
    Detached,
    /// The time is over, and the deployment continues.
    TimedOut,
    /// The time is over. The deployment is over too, and its tasks have not run well for long enough yet.
    Unproven,
    /// The deployment was cancelled.
    Cancelled,
    /// Another change of the apps has taken the place of the deployment.
    Replaced,
    /// The deployment is over, and tasks are missing.
    Incomplete,
    /// The deployment was complete, and a task of the app ended shortly after.
    Unstable {
        /// Id of that app.
        app: String,
    },
    /// The deployment was complete, and a task has failed that `restart` does not start again.
    Exited {
        /// Id of its app.
        app: String,
    },
    /// A failure of a new task has stopped the deployment.
    Stopped {
        /// Id of the app.
        app: String,
        /// Description of the failure.
        reason: String,
    },
    /// No agent can ever give a task what the app asks for, such as a port.
    Blocked {
        /// Id of the app.
        app: String,
    },
    /// A task has used up the retries of its health check, and `keepUnhealthy` keeps it.
    Unhealthy {
        /// Id of the app.
        app: String,
    },
    /// A new task has failed, and the masters restore the definitions before the change.
    Reverted,
    /// Canaries run beside the old tasks and wait for their promotion.
    Canaries {
        /// Id of the app.
        app: String,
    },
    /// An app fails again and again. The deployment is over as soon as all tasks have run for a moment.
    Failing {
        /// Id of that app.
        app: String,
        /// Number of its failures.
        failures: u32,
        /// Whether the deployment has created the app.
        is_new: bool,
    },
}

impl WaitResult {
    /// Returns the app whose failure has ended the wait.
    pub fn failed_app(&self) -> Option<&String> {
        match self {
            Self::Unstable { app }
            | Self::Exited { app }
            | Self::Stopped { app, .. }
            | Self::Blocked { app }
            | Self::Unhealthy { app }
            | Self::Failing { app, .. } => Some(app),
            _ => None,
        }
    }
}
