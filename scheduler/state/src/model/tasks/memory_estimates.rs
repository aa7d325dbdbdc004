//! What the tasks of an app are expected to use, if nobody has stated its memory.
//!
//! An estimate is no limit: placement prefers agents with room for it, and `apply`, quotas and evictions know only reservations. It
//! is kept beside the definition, so it outlasts releases and restarts nothing.

use std::sync::Arc;

use base::ids::AppId;
use base::time::Timestamp;
use mutants::Mutant;
use serde::{Deserialize, Serialize};
use spec::app::App;

use crate::model::{Agent, PROJECT_LABEL, State, Task};

/// The MiB that a Compose service and any other app reserve unless they say otherwise.
const SERVICE_DEFAULT: f64 = 64.0;
const APP_DEFAULT: f64 = 128.0;

/// The memory of each task of an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryEstimate {
    /// In MiB.
    pub mib: u64,
    /// When it last changed.
    pub at: Timestamp,
}

impl Agent {
    /// Returns the MiB that its tasks are expected to need.
    pub fn expected_mib(&self) -> u64 {
        self.reserved.mem_mib + self.unreserved_mib
    }

    /// Returns the MiB that they are expected to leave.
    pub fn spare_mib(&self) -> u64 {
        self.info.capacity.mem_mib.saturating_sub(self.expected_mib())
    }
}

impl State {
    /// Whether an app reserves only the default, and may use more.
    pub fn has_unstated_memory(app: &App) -> bool {
        let is_default = app.mem == APP_DEFAULT && !app.labels.contains_key(PROJECT_LABEL)
            || app.mem == SERVICE_DEFAULT && app.labels.contains_key(PROJECT_LABEL);
        is_default && app.memory_limit().is_none_or(|limit| limit > app.mem)
    }

    /// Returns the MiB that a task of an app is expected to use beyond those that it reserves.
    pub fn unreserved_mib(&self, app: &AppId, reserved_mib: u64) -> u64 {
        self.memory_estimates.get(app).map_or(0, |estimate| estimate.mib.saturating_sub(reserved_mib))
    }

    /// The same for a task that exists.
    pub(crate) fn unreserved_mib_of(&self, task: &Task) -> u64 {
        let app = task.id.app().filter(|_| !self.memory_estimates.is_empty());
        app.map_or(0, |app| self.unreserved_mib(app, task.app.resources().mem_mib))
    }

    pub(crate) fn set_estimate(&mut self, app: AppId, mib: Option<u64>) {
        let tasks =
            Vec::from_iter(self.tasks_of(&app).map(|task| (task.clone(), self.unreserved_mib_of(task))));
        match mib {
            Some(mib) => self.memory_estimates.insert(app, MemoryEstimate { mib, at: self.now }),
            None => self.memory_estimates.remove(&app),
        };
        for (task, before) in tasks.into_iter().filter(|_| !mutants::is_enabled(Mutant::StaleEstimate)) {
            let now = self.unreserved_mib_of(&task);
            if let Some(agent) = self.agents.get_mut(&task.agent).map(Arc::make_mut) {
                agent.unreserved_mib = agent.unreserved_mib.saturating_sub(before) + now;
            }
        }
    }
}
