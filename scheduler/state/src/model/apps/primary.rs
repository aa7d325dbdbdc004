//! Which task of an app with `primaryCheck` gets its traffic.
//!
//! It is the one that has last begun to pass, so the last report of a dead machine needs no timeout. This only routes: the app itself
//! has to keep two primaries from acknowledging writes.
//!
//! An agent reports a passing `primaryCheck` among the task's readiness results. `apply` gives each task that begins to pass a
//! term above all others of its app, and the primary follows from these for DNS and both tables. The network table lists former
//! primaries, and agents reset the connections to one when it appears there.

use std::sync::Arc;

use base::ids::AppId;
use mutants::Mutant;
use serde::{Deserialize, Serialize};

use crate::model::{Condition, Goal, State, Task};

/// The latest period in which a task has passed its `primaryCheck`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrimaryTerm {
    /// Above those of all tasks of the app when it began.
    pub(crate) number: u64,
    pub(crate) is_over: bool,
}

impl State {
    /// Returns the task that gets the traffic of an app with `primaryCheck`.
    pub fn primary_of(&self, app: &AppId) -> Option<&Task> {
        let latest = self.latest_primary(app)?;
        let passing = self.tasks_of(app).map(Arc::as_ref).filter(|task| task.passes_primary_check());
        // An earlier one takes over again only if its result is known to be current.
        let candidates = passing.filter(|task| task.id == latest.id || self.is_heard(task));
        candidates.max_by_key(|task| (self.is_heard(task), task.primary_number()))
    }

    /// Whether a task is the primary of its app; `None` if it has no `primaryCheck`.
    pub fn is_primary(&self, task: &Task) -> Option<bool> {
        task.app.primary_check.as_ref()?;
        let is_chosen = || self.primary_of(&task.app.id).is_some_and(|primary| primary.id == task.id);
        Some(task.passes_primary_check() && (is_chosen() || mutants::is_enabled(Mutant::TwoPrimaries)))
    }

    /// Returns why a task fails its `primaryCheck`, if no other one passes it. Otherwise that only makes it a standby.
    pub fn why_not_primary<'a>(&self, task: &'a Task) -> Option<&'a str> {
        let failure = task.primary_failure()?;
        self.primary_of(&task.app.id).is_none().then_some(failure)
    }

    /// Whether another task has taken over from this one. A primary that only fails a check keeps its connections.
    pub(crate) fn is_deposed(&self, task: &Task) -> bool {
        let holder = || self.primary_of(&task.app.id).or_else(|| self.latest_primary(&task.app.id));
        task.rare.primary_term().is_some() && holder().is_some_and(|holder| holder.id != task.id)
    }

    /// Returns the term of a task after a report with this result.
    pub(crate) fn primary_term_after(&self, task: &Task, passes: bool) -> Option<PrimaryTerm> {
        match task.rare.primary_term() {
            Some(term) if !(passes && term.is_over) => Some(PrimaryTerm { is_over: !passes, ..term }),
            _ => passes.then(|| {
                let latest = self.latest_primary(&task.app.id).and_then(Task::primary_number);
                PrimaryTerm { number: latest.unwrap_or(0) + 1, is_over: false }
            }),
        }
    }

    /// Whether the agent of a task responds, as far as the state knows.
    pub(crate) fn is_heard(&self, task: &Task) -> bool {
        !task.is_unreachable() && self.agents.get(&task.agent).is_some_and(|agent| !agent.names_withdrawn)
    }

    fn latest_primary(&self, app: &AppId) -> Option<&Task> {
        let former = self.tasks_of(app).map(Arc::as_ref).filter(|task| task.primary_number().is_some());
        former.max_by_key(|task| task.primary_number())
    }
}

impl Task {
    /// Returns why its `primaryCheck` fails, in the words of its agent. That of a standby always does.
    pub fn primary_failure(&self) -> Option<&str> {
        self.rare.primary_failure()
    }

    fn primary_number(&self) -> Option<u64> {
        Some(self.rare.primary_term()?.number)
    }

    fn passes_primary_check(&self) -> bool {
        self.rare.primary_term().is_some_and(|term| !term.is_over)
            && self.goal == Goal::Running
            && (self.condition == Condition::Running || self.is_unreachable())
    }
}
