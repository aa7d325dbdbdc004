//! `/v1/outcome`: the verdict on a change of apps.

use base::time::Timestamp;

use crate::{FailureInfo, Keyword, StandingInfo, WaitInfo};

described_objects! {
    /// How a change of apps stands.
    #[schemars(rename = "Outcome")]
    pub struct OutcomeInfo {
        /// The version of the change.
        pub version: Timestamp,
        /// The deployment that carries it out, or did, if the master still knows.
        pub deployment_id: Option<String>,
        /// The group, if it is judged as a release of a Compose project.
        pub project: Option<String>,
        /// `running`, `succeeded`, `failed`, or `paused` while canaries wait for a person.
        pub phase: Keyword,
        /// More exactly. Running: `deploying`, `watching`. Succeeded: `complete`, `unchanged`. Paused: `canaries`. Failed: `stopped`,
        /// `reverted`, `failing`, `blocked`, `unhealthy`, `exited`, `unstable`, `incomplete`, `unreachable`, `unserved`, `errors`,
        /// `cancelled`, `replaced`, `unknown`.
        pub result: Keyword,
        /// The same for people, with what to do.
        pub message: String,
        /// Further sentences.
        pub notes: Vec<String>,
        /// The command that most likely helps next.
        pub next: Option<String>,
        /// The app that is to blame.
        pub failure: Option<OutcomeFailure>,
        pub apps: Vec<AppOutcome>,
        /// Only in the last answer, unless it has succeeded: why up to ten apps do not run, the one that is to blame first.
        pub reasons: Vec<AppReasons>,
        /// Only in the last answer: what is worth knowing although it is no failure.
        pub warnings: Vec<String>,
    }

    /// The app that has made a change fail.
    #[schemars(inline)]
    pub struct OutcomeFailure {
        pub app: String,
        pub cause: String,
        /// Only in the last answer: the end of the failed task's output.
        pub last_lines: Vec<String>,
        /// Only in the last answer: some of the requests that the new tasks have failed.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub requests: Vec<crate::RequestEntry>,
    }

    /// How far one app of a change is.
    #[schemars(inline)]
    pub struct AppOutcome {
        pub id: String,
        /// On its way: `waiting`, `starting`, `restarting`, `stopping`. Done: `healthy`, `started`, `running` if it is unchanged,
        /// `exited`, `created` if it has no instances, `scheduled`, `removed`, `superseded`. Otherwise `unreachable` or `failed`.
        pub state: Keyword,
        /// `null` if the app is gone.
        pub instances: Option<u32>,
        pub per_agent: bool,
        pub running: u32,
        pub staged: u32,
        pub completed: u32,
        /// `null` without health checks.
        pub healthy: Option<u32>,
        /// The tasks that serve by the current definition.
        pub up_to_date: u32,
        /// The addresses of its routes, from when such a task serves until the watch is over.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub urls: Vec<String>,
        /// What it waits for, and what a person has to do.
        pub waits_for: Option<String>,
        /// Whether that is more than the usual steps of a start.
        pub is_held_up: bool,
        /// Whether tasks find no room.
        pub lacks_room: bool,
        /// Whether a health check fails.
        pub fails_checks: bool,
        /// Its place in the queue, if tasks wait for resources.
        pub standing: Option<StandingInfo>,
    }

    /// Why an app does not run.
    #[schemars(inline)]
    pub struct AppReasons {
        pub app: String,
        /// The waits and the failure as lines, without what the message has.
        pub lines: Vec<String>,
        pub waits: Vec<WaitInfo>,
        /// Its last failure, if that is one of this change.
        pub failure: Option<FailureInfo>,
        /// The end of that task's output.
        pub log: Vec<String>,
    }
}
