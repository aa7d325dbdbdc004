//! Which runtime the tasks of an app need, and whether an agent has it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::app::App;

/// A kind of runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuntimeKind {
    /// Containers of a Docker Engine.
    Docker,
    /// Processes on the machine itself.
    Process,
    /// Simulated tasks, in place of both.
    Hollow,
}

/// The kinds of tasks that an agent can run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runtimes {
    /// DOCKER containers: `None` when a Docker Engine answers, else the reason why not.
    pub docker: Option<String>,
    /// Commands without an image: `None` when they can run, else the reason why not.
    pub process: Option<String>,
    /// Whether the agent only simulates its tasks.
    pub hollow: bool,
}

impl fmt::Display for RuntimeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Docker => "docker",
            Self::Process => "process",
            Self::Hollow => "hollow",
        })
    }
}

impl App {
    /// Returns the runtime that the tasks of this app need: Docker or processes. A pod that needs both counts as Docker.
    pub fn runtime(&self) -> RuntimeKind {
        self.template().runtimes().next().unwrap_or(RuntimeKind::Process)
    }
}

impl Runtimes {
    /// Returns the reason why tasks that need this runtime cannot run on the agent; `None` if they can. A
    /// hollow agent simulates them all.
    pub fn reason_against(&self, kind: RuntimeKind) -> Option<&str> {
        let missing = match kind {
            RuntimeKind::Docker => &self.docker,
            RuntimeKind::Process | RuntimeKind::Hollow => &self.process,
        };
        missing.as_deref().filter(|_| !self.hollow)
    }
}
