//! The budget of an app with `members`: planned stops leave a majority of them serving.
//!
//! The control loop, preemption and moves ask it before they stop a task, and `apply` asks again, because they decide apart from
//! each other.

use std::sync::Arc;

use base::ids::{AppId, TaskId};
use mutants::Mutant;
use serde::{Deserialize, Serialize};

use crate::model::{ActionKind, AppEntry, Deployment, State, Task, VolumeClaim};
use crate::past::OldRule;

/// How many members of an app serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{serving} of {all} members")]
pub struct Majority {
    /// Those that are healthy, on machines that respond.
    pub serving: u32,
    /// The app's `instances`.
    pub all: u32,
}

impl Majority {
    /// Whether more than half of them serve.
    pub fn holds(self) -> bool {
        2 * self.serving > self.all
    }

    /// Returns how many more may stop. One of one or two may, or their machines could never be drained.
    pub fn spare(self) -> u32 {
        self.serving.saturating_sub((self.all / 2 + 1).min(self.all.saturating_sub(1)))
    }
}

impl State {
    /// Counts the members of an app, without those that are `gone`. `None` unless it has `members` and instances.
    pub fn majority_of(&self, app: &AppId, is_gone: impl Fn(&Task) -> bool) -> Option<Majority> {
        let all = self.app(app).filter(|entry| entry.app.members && entry.app.instances > 0)?.app.instances;
        let serving = self.tasks_of(app).filter(|task| self.is_serving_member(task) && !is_gone(task));
        Some(Majority { serving: serving.count() as u32, all })
    }

    /// Returns the majority that cannot spare a task, if there is one. A task that does not count for it may always stop.
    pub fn majority_needing(&self, task: &Task, is_gone: impl Fn(&Task) -> bool) -> Option<Majority> {
        if !task.app.indexed || !self.is_serving_member(task) || is_gone(task) {
            return None;
        }
        self.majority_of(task.id.app()?, is_gone).filter(|majority| majority.spare() == 0)
    }

    /// Returns those of the tasks that can stop together, the earlier ones first.
    pub(crate) fn within_budget(&self, tasks: &[TaskId]) -> Vec<TaskId> {
        let mut stopped = Vec::new();
        for id in tasks {
            let needed = |task: &Arc<Task>| self.majority_needing(task, |other| stopped.contains(&other.id));
            if self.tasks.get(id).and_then(needed).is_none() {
                stopped.push(id.clone());
            }
        }
        stopped
    }

    /// Whether the volumes are those of a member.
    pub fn is_of_member(&self, claim: &VolumeClaim) -> bool {
        claim.job_key.is_none() && self.app_of(&claim.task).is_some_and(|entry| entry.app.members)
    }

    /// Whether a member could start empty, because a majority without it has the data.
    pub fn can_be_rebuilt(&self, claim: &VolumeClaim, is_gone: impl Fn(&Task) -> bool) -> bool {
        let others = |app| self.majority_of(app, |task| task.agent == claim.agent || is_gone(task));
        self.is_of_member(claim) && claim.task.app().and_then(others).is_some_and(Majority::holds)
    }

    /// Returns the apps of a new deployment that have members, none of which serves.
    pub(crate) fn down_members_of(&self, deployment: &Deployment) -> Arc<[AppId]> {
        if self.follows(OldRule::MembersUpdateBlindly) {
            return Arc::default();
        }
        let restarted = deployment.actions().filter(|action| action.kind == ActionKind::RestartApplication);
        let is_down =
            |app: &&AppId| self.majority_of(app, |_| false).is_some_and(|majority| majority.serving == 0);
        let down = Vec::from_iter(restarted.map(|action| &action.app).filter(is_down).cloned());
        if down.is_empty() { Arc::default() } else { down.into() }
    }

    /// Whether no member of an app served when its update began. Members may be healthy only within a quorum, so such an update has to
    /// reach all of them at once. Any other goes on only while its new members are well.
    pub fn was_down_before(&self, deployment: &Deployment, app: &AppId) -> bool {
        if !self.follows(OldRule::MembersUpdateBlindly) {
            deployment.down_members.contains(app)
        } else {
            deployment.release(app).is_none()
        }
    }

    /// Whether the update of an app waits for a new member to prove itself. Others that end meanwhile start again as they were.
    pub(crate) fn awaits_new_member(&self, entry: &AppEntry, deployment: &Deployment) -> bool {
        let app = &entry.app;
        let is_unproven = |task: &&Arc<Task>| task.is_current(app) && !task.is_available();
        app.members
            && !self.follows(OldRule::MembersUpdateBlindly)
            && !self.was_down_before(deployment, &app.id)
            && entry.differs_from_stable()
            && entry.stable_definition().is_some_and(|stable| stable.instances == app.instances)
            && self.unsettled_tasks(&app.id).iter().any(is_unproven)
    }

    /// Returns the name of the member with this claim, such as `db-1`.
    pub fn member_name(&self, claim: &VolumeClaim) -> Option<String> {
        if !self.is_of_member(claim) {
            return None;
        }
        Some(name_of_member(claim.task.app()?, claim.index))
    }

    fn is_serving_member(&self, task: &Task) -> bool {
        let index = task.identity.as_ref().map(|identity| identity.index);
        let is_wanted = self.app_of(&task.id).is_some_and(|entry| index < Some(entry.app.instances));
        is_wanted
            && self.is_heard(task)
            && (task.is_serving() || mutants::is_enabled(Mutant::CountStoppingMembers))
    }
}

impl Task {
    /// Returns its name, such as `db-1`, if it is a member.
    pub fn member_name(&self) -> Option<String> {
        if !self.app.members {
            return None;
        }
        Some(name_of_member(&self.app.id, self.identity.as_ref()?.index))
    }
}

fn name_of_member(app: &AppId, index: u32) -> String {
    format!("{}-{}", app.as_str().rsplit('/').next().unwrap_or_default(), index + 1)
}
