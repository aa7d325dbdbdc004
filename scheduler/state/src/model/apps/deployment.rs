//! Deployments and the locks that they hold on apps. A deployment is data in the state, not a process in a
//! leader's memory. Its steps are fixed when it is accepted. From then on only `current_step` moves, and its releases go on or
//! stop ([`crate::model::apps::release`]). Whether an action is complete is derived from apps and tasks.
//!
//! The lock of each app is derived from the deployments and updated as they begin, advance and end, so that a
//! query for one app does not search every action of every deployment.

use std::sync::Arc;

use base::ids::{AppId, DeploymentId, TaskId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::model::{GroupOriginals, KeptVersion, Release, Reverted, State, TaskFailure};

/// Apps with their definitions before a change. Shared, as the steps are, because they never change.
pub type Originals = Arc<[(AppId, Option<KeptVersion>)]>;

/// A change of apps that was accepted and is being carried out (marathon.md section 5.1).
#[derive(Clone, Debug, PartialEq)]
pub struct Deployment {
    /// Id of the deployment.
    pub id: DeploymentId,
    /// Version that the changed apps have got.
    pub version: Timestamp,
    /// The steps in order; each begins when the one before it is complete.
    pub steps: Arc<[DeploymentStep]>,
    /// Index of the running step. Once all are complete, the deployment is removed.
    pub current_step: usize,
    /// Definitions before the change, for a revert; `None` means that the app did not exist.
    pub originals: Originals,
    /// The changed groups before the change, for a revert.
    pub groups: GroupOriginals,
    /// The tasks that a "kill and scale" request named.
    pub kill: Arc<[TaskId]>,
    /// The releases that are not over, in order of their apps.
    pub releases: Arc<[Release]>,
    /// The failure of a watched task that has stopped the deployment.
    pub failure: Option<Arc<TaskFailure>>,
    /// The deployment that this one reverts.
    pub reverts: Option<Arc<Reverted>>,
    /// The deployments that have to end before this one goes on, in order of their ids. Only a remainder waits for others: what
    /// was left of a deployment when a forced change cancelled it. Its apps may depend on the apps that the other deployments
    /// change.
    pub after: Arc<[DeploymentId]>,
    /// The pods among its apps, in order of their ids.
    pub pods: Arc<[AppId]>,
    /// Its apps with members of which none served when it began. These are replaced all at once.
    pub down_members: Arc<[AppId]>,
}

/// Actions that are carried out at the same time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentStep {
    /// One action for each app of the step; never empty.
    pub actions: Vec<DeploymentAction>,
}

/// What happens to one app in one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentAction {
    /// The kind of action.
    pub kind: ActionKind,
    /// The app that it applies to.
    pub app: AppId,
}

/// Marathon's action names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActionKind {
    /// Does nothing; kept for compatibility with Marathon. The app exists since the change was accepted.
    StartApplication,
    /// Ends every task of the app.
    StopApplication,
    /// Brings the number of tasks to `instances`.
    ScaleApplication,
    /// Replaces every outdated task within the bounds of `upgradeStrategy`.
    RestartApplication,
}

impl Deployment {
    /// Returns the actions of all steps.
    pub fn actions(&self) -> impl Iterator<Item = &DeploymentAction> {
        self.steps.iter().flat_map(|step| &step.actions)
    }

    /// Whether one of its apps is a pod, or was one until it was removed.
    pub fn is_pod(&self, app: &AppId) -> bool {
        self.pods.binary_search(app).is_ok()
    }

    /// Returns the actions of the running step.
    pub fn current_actions(&self) -> &[DeploymentAction] {
        self.steps.get(self.current_step).map_or(&[], |step| &step.actions)
    }

    /// Returns the apps that did not exist before. A revert removes them, also those that are well.
    pub fn created_apps(&self) -> impl Iterator<Item = &AppId> {
        self.originals.iter().filter(|(_, original)| original.is_none()).map(|(app, _)| app)
    }

    /// Returns the part of the deployment that concerns these apps. It has all steps, and neither groups nor tasks that a request
    /// has named.
    pub(crate) fn part_of(&self, is_included: impl Fn(&AppId) -> bool) -> Self {
        let steps = self.steps.iter().map(|step| DeploymentStep {
            actions: step.actions.iter().filter(|action| is_included(&action.app)).cloned().collect(),
        });
        let failure = self.failure.as_ref();
        Self {
            steps: steps.collect(),
            originals: self.originals.iter().filter(|(app, _)| is_included(app)).cloned().collect(),
            groups: GroupOriginals::default(),
            kill: Arc::default(),
            pods: self.pods.iter().filter(|pod| is_included(pod)).cloned().collect(),
            down_members: self.down_members.iter().filter(|app| is_included(app)).cloned().collect(),
            releases: self.releases.iter().filter(|release| is_included(&release.app)).cloned().collect(),
            failure: failure.filter(|failure| failure.task.app().is_some_and(&is_included)).cloned(),
            ..self.clone()
        }
    }
}

/// The lock that a deployment holds on an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The deployment that holds it.
    pub deployment: DeploymentId,
    /// What the deployment does to the app in its running step.
    pub action: Option<ActionKind>,
}

impl State {
    /// Stores a deployment that is new or has begun another step, and locks its apps.
    pub(crate) fn put_deployment(&mut self, deployment: Arc<Deployment>) {
        match self.deployments.insert(deployment.id, deployment.clone()) {
            Some(before) => {
                self.lock(before.id, before.current_actions(), false);
                self.forget_awaited(&before);
            }
            None => self.lock(deployment.id, deployment.actions(), false),
        }
        self.lock(deployment.id, deployment.current_actions(), true);
        for awaited in &*deployment.after {
            self.awaited_deployments.insert((*awaited, deployment.id));
        }
    }

    /// Removes a deployment and unlocks its apps.
    pub(crate) fn remove_deployment(&mut self, id: &DeploymentId) -> Option<Arc<Deployment>> {
        let deployment = self.deployments.remove(id)?;
        for action in deployment.actions() {
            self.locks.remove(&action.app);
        }
        self.forget_awaited(&deployment);
        Some(deployment)
    }

    fn forget_awaited(&mut self, waiting: &Deployment) {
        for awaited in &*waiting.after {
            self.awaited_deployments.remove(&(*awaited, waiting.id));
        }
    }

    /// Returns the deployments that wait for the end of this one.
    pub fn deployments_after(&self, awaited: &DeploymentId) -> Vec<Arc<Deployment>> {
        // Each deployment asks for them when it ends, and hardly ever does one wait.
        if self.awaited_deployments.is_empty() {
            return Vec::new();
        }
        let pair = |waiting: Uuid| (*awaited, DeploymentId(waiting));
        let pairs = self.awaited_deployments.range(pair(Uuid::nil())..=pair(Uuid::max()));
        pairs.filter_map(|(_, waiting)| self.deployments.get(waiting)).cloned().collect()
    }

    fn lock<'a>(
        &mut self,
        deployment: DeploymentId,
        actions: impl IntoIterator<Item = &'a DeploymentAction>,
        runs: bool,
    ) {
        for DeploymentAction { kind, app } in actions {
            self.locks.insert(app.clone(), Lock { deployment, action: runs.then_some(*kind) });
        }
    }
}
