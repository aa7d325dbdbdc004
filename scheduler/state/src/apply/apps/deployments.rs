//! Runs deployments: starts and completes their steps, cancels and reverts them.
//!
//! A forced change cancels each deployment that changes one of its apps. The deployment may still have to replace tasks of other
//! apps. This remainder goes on as a deployment of its own when the change has ended. Until then the apps of the remainder keep
//! their tasks. Without the remainder they would start their next tasks from a definition that has failed or was never tried.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AppId, DeploymentId, GroupId};

use super::groups::ResolvedDeploy;
use crate::apply::ApplyContext;
use crate::model::{
    ActionKind, AppEntry, Deploy, Deployment, DeploymentAction, DeploymentStep, Event, Outcome, PutApp,
    RefusalReason, Reverted, State,
};
use crate::past::OldRule;

/// Maximum number of deployments that one remainder waits for. If more forced changes run at once, the remainder goes on before
/// all of them have ended: otherwise thousands of deployments could each wait for thousands.
const AWAITED_MAX: usize = 16;

impl ApplyContext<'_> {
    pub(in crate::apply) fn start_deployment(&mut self, deployment: Deployment) {
        let deployment = Arc::new(deployment);
        self.emit(Event::DeploymentStarted { deployment: deployment.clone() });
        if deployment.steps.is_empty() || self.start_current_step(&deployment) {
            self.start_next_step(deployment);
        }
    }

    /// Whether a step with these actions has nothing to wait for, because its apps want no tasks and have none. Such a step
    /// needs no further log entry to complete it, and the next change of the app is not refused because of a
    /// lock.
    fn is_complete_at_once(&self, actions: &[DeploymentAction]) -> bool {
        let wants_tasks = |entry: &AppEntry| !entry.is_removed && entry.app.instances > 0;
        let entry = |action: &DeploymentAction| self.state.apps.get(&action.app);
        actions.iter().all(|action| match action.kind {
            ActionKind::StartApplication => true,
            ActionKind::StopApplication => entry(action).is_none_or(|entry| !entry.has_tasks()),
            ActionKind::ScaleApplication => {
                entry(action).is_none_or(|entry| !wants_tasks(entry) && !entry.has_tasks())
            }
            ActionKind::RestartApplication => false,
        })
    }

    /// Starts the current step. Returns whether it is complete at once. Then it is completed, with its usual events.
    fn start_current_step(&mut self, deployment: &Arc<Deployment>) -> bool {
        let is_complete = self.is_complete_at_once(deployment.current_actions());
        self.emit(Event::StepStarted { deployment: deployment.clone() });
        if is_complete {
            self.end_current_step(deployment);
        } else {
            self.state.put_deployment(deployment.clone());
        }
        is_complete
    }

    /// Starts the step after the current one, which is complete, and those after it as long as they are complete at once. After
    /// the last step the deployment ends.
    fn start_next_step(&mut self, mut deployment: Arc<Deployment>) {
        // The events of each step keep the deployment as it is then, so this copies it.
        while deployment.current_step + 1 < deployment.steps.len() {
            Arc::make_mut(&mut deployment).current_step += 1;
            if !self.start_current_step(&deployment) {
                return;
            }
        }
        self.state.remove_deployment(&deployment.id);
        self.emit(Event::DeploymentDone { deployment: deployment.clone() });
        self.replace_awaited(&deployment.id, &deployment.after);
    }

    pub(in crate::apply) fn complete_step(&mut self, id: &DeploymentId, step: usize) -> Outcome {
        let running = self.state.deployments.get(id).filter(|deployment| deployment.current_step == step);
        if let Some(deployment) = running.cloned() {
            self.end_current_step(&deployment);
            self.start_next_step(deployment);
        }
        Outcome::Done
    }

    fn end_current_step(&mut self, deployment: &Arc<Deployment>) {
        let level = self.state.feature_level();
        let actions =
            deployment.current_actions().iter().filter(|_| !level.follows(OldRule::UnwatchedReleases));
        for action in actions.filter(|action| action.kind != ActionKind::StartApplication) {
            let entry = self.state.app(&action.app);
            let is_stable = entry.is_some_and(|entry| self.state.is_stable_after_step(entry, deployment));
            if let Some(entry) = self.entry_mut(&action.app).filter(|_| is_stable) {
                entry.set_stable(entry.app.version);
            }
        }
        self.emit(Event::StepDone { deployment: deployment.clone() });
    }

    pub(in crate::apply) fn cancel_deployment(
        &mut self,
        id: &DeploymentId,
    ) -> Result<Outcome, RefusalReason> {
        self.cancel(id, None, None).then_some(Outcome::Done).ok_or(RefusalReason::NoDeployment(*id))
    }

    /// Cancels a deployment; nothing is rolled back. The deployment `by` takes its place, if any, and after that its `remainder`
    /// goes on. Returns whether it existed.
    pub(in crate::apply) fn cancel(
        &mut self,
        id: &DeploymentId,
        by: Option<DeploymentId>,
        remainder: Option<Deployment>,
    ) -> bool {
        let Some(cancelled) = self.state.remove_deployment(id) else { return false };
        let mut awaited = awaited_of(cancelled.after.iter().copied().chain(by));
        self.emit(Event::DeploymentCancelled { deployment: cancelled, by });
        if let Some(remainder) = remainder {
            let id = DeploymentId(self.ids.generate());
            let deployment = Arc::new(Deployment { id, after: awaited, ..remainder });
            awaited = Arc::new([id]);
            self.state.put_deployment(deployment.clone());
            self.emit(Event::DeploymentStarted { deployment: deployment.clone() });
            if deployment.is_stopped() {
                self.emit(Event::DeploymentStopped { deployment });
            }
        }
        self.replace_awaited(id, &awaited);
        true
    }

    /// Lets the deployments that have waited for the end of this one wait for `next`. Those that have nothing left to wait for
    /// go on.
    fn replace_awaited(&mut self, ended: &DeploymentId, next: &[DeploymentId]) {
        for waiting in self.state.deployments_after(ended) {
            let others = waiting.after.iter().filter(|awaited| *awaited != ended);
            let after = awaited_of(others.chain(next).copied());
            let deployment = Deployment { after, ..Deployment::clone(&waiting) };
            if deployment.is_paused() {
                self.state.put_deployment(Arc::new(deployment));
            } else {
                self.continue_deployment(deployment);
            }
        }
    }

    /// Cancels a deployment and deploys the definitions from before it, forced. Later changes of other apps stay.
    /// The limit of deployments is not checked, since one ends and one begins.
    ///
    /// A deployment that reverts another one is not reverted, and goes on: the definitions that it replaces had failed, or a
    /// person has taken them back.
    pub(in crate::apply) fn revert_deployment(
        &mut self,
        id: &DeploymentId,
        by: DeploymentId,
    ) -> Result<Outcome, RefusalReason> {
        let found = self.state.deployments.get(id).ok_or(RefusalReason::NoDeployment(*id))?;
        if found.reverts.is_some() && !found.is_stopped() {
            return Ok(Outcome::Deployed { id: found.id, version: found.version });
        }
        let reverted = Reverted { id: *id, failure: found.failure.clone() };
        let change = reversal(self.state, found, by);
        let mut prepared = super::deploy_plan::prepare_deploy(self.state, change, &self.token_group())?;
        // The whole deployment is taken back.
        prepared.remainders.remove(id);
        self.state.check_revert(&prepared, found, self.requester.as_ref())?;
        // The policy may have changed since the originals were accepted, and other apps may use what was left of the limits.
        // When the leader itself reverts after a failure, that is not refused: the limits count what a release goes back to.
        if self.requester.is_some() {
            self.state.check_policies(&prepared)?;
            self.guard_deploy(&prepared)?;
        }
        if !self.state.follows(OldRule::UnwatchedReleases) {
            prepared.deployment.reverts = Some(Arc::new(reverted));
        }
        let found = found.clone();
        let returns = self.releases_before(&found);
        self.revert_parts(&found);
        self.cancel(id, Some(by), None);
        let outcome = self.accept(prepared);
        self.record_revert(&found, returns);
        Ok(outcome)
    }
}

/// Returns for which of these deployments another one waits: the first [`AWAITED_MAX`], in order of their ids.
fn awaited_of(deployments: impl Iterator<Item = DeploymentId>) -> Arc<[DeploymentId]> {
    let ids: BTreeSet<DeploymentId> = deployments.collect();
    ids.into_iter().take(AWAITED_MAX).collect()
}

/// Returns the remainder of each of these deployments, if it has one, when a change with these steps cancels them.
pub(in crate::apply) fn remainders(
    state: &State,
    cancelled: &[DeploymentId],
    steps: &[DeploymentStep],
) -> BTreeMap<DeploymentId, Deployment> {
    if cancelled.is_empty() || state.follows(OldRule::ForceCancelsWholeDeployments) {
        return BTreeMap::new();
    }
    let changed: BTreeSet<&AppId> =
        steps.iter().flat_map(|step| &step.actions).map(|action| &action.app).collect();
    let cancelled = cancelled.iter().filter_map(|id| state.deployments.get(id));
    cancelled.filter_map(|one| Some((one.id, remainder(state, one, &changed)?))).collect()
}

/// Returns the part of a deployment that still has to replace tasks of apps that are not `changed`; `None` if there is none.
/// Apps that the deployment creates or scales are not in this remainder, since missing tasks are started in any case. Groups
/// stay as the deployment has changed them, also if the remainder is reverted.
fn remainder(state: &State, cancelled: &Deployment, changed: &BTreeSet<&AppId>) -> Option<Deployment> {
    let is_left = |action: &&DeploymentAction| {
        action.kind == ActionKind::RestartApplication
            && !changed.contains(&action.app)
            && state.app(&action.app).is_some_and(|entry| is_left_to_replace(state, entry))
    };
    let actions = cancelled.steps.iter().skip(cancelled.current_step).flat_map(|step| &step.actions);
    let left: BTreeSet<&AppId> = actions.filter(is_left).map(|action| &action.app).collect();
    if left.is_empty() {
        return None;
    }
    let part = cancelled.part_of(|app| left.contains(app));
    let steps = part.steps.iter().filter(|step| !step.actions.is_empty()).cloned().collect();
    Some(Deployment { steps, current_step: 0, ..part })
}

/// Whether a deployment still has to replace tasks of an app: the app has tasks of an older definition, or misses tasks that
/// would start from the stable one, because the last old task may just have ended. False if the app has no stable definition.
/// Then it has no tasks to keep, and its missing tasks start from the new definition without a deployment.
fn is_left_to_replace(state: &State, entry: &AppEntry) -> bool {
    let Some(stable) = entry.stable_definition() else { return false };
    let misses_tasks = entry.task_summary.current < entry.app.instances.min(stable.instances);
    state.has_old_tasks(entry) || misses_tasks && entry.differs_from_stable()
}

/// Returns the change that restores the definitions and groups from before a deployment in the current state.
pub(in crate::apply) fn reversal(state: &State, reverted: &Deployment, id: DeploymentId) -> ResolvedDeploy {
    let mut deploy = Deploy { force: true, ..Deploy::new(id) };
    for (app, before) in state.definitions_before(reverted) {
        match before {
            Some(before) => deploy.put.push(PutApp::replacing_current(state, before.clone())),
            None if state.app(app).is_some() => deploy.remove.push(app.clone()),
            None => {}
        }
    }
    let reverts = Some(reverted.id).filter(|_| !state.follows(OldRule::UnwatchedReleases));
    let mut change = ResolvedDeploy {
        event_group: GroupId::root(),
        reverts,
        is_rollback: true,
        ..ResolvedDeploy::from(deploy)
    };
    change.restore(reverted.groups.iter().cloned());
    change
}
