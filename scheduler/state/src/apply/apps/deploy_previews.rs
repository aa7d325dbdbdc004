//! Tells the REST API what a change of apps would do, before it is proposed.

use base::ids::GroupId;
use base::time::Timestamp;

use super::deploy::PreparedDeploy;
use super::deploy_checks::{check_expectations, invalid};
use super::deploy_plan::{changed_apps, prepare_deploy};
use super::groups::ResolvedDeploy;
use super::{deployments, groups};
use crate::apply::volumes::resident;
use crate::apply::volumes::resident::ResidentChange;
use crate::model::{
    Command, Deploy, Deployment, GroupCommand, GroupDeploy, GroupRequest, PutApp, RefusalReason, State,
};

impl State {
    /// Returns how many tasks a change would end because their apps get fewer instances.
    pub fn surplus_tasks(&self, deploy: &Deploy) -> u64 {
        let surplus = deploy.put.iter().filter_map(|PutApp { app, .. }| {
            let entry = self
                .app(&app.0.id)
                .filter(|entry| !app.0.per_agent && app.0.instances < entry.app.instances)?;
            Some(u64::from(entry.task_summary.total.saturating_sub(app.0.instances)))
        });
        surplus.sum()
    }

    /// Returns what a change does to single apps, also where that follows from a change of groups. The client's token is for
    /// `token_group`.
    pub fn resolved_apps(
        &self,
        change: &GroupDeploy,
        token_group: &GroupId,
    ) -> Result<Deploy, RefusalReason> {
        groups::resolve(self, change.clone(), token_group).map(|change| change.deploy)
    }

    /// Whether the change of a `clusterctl apply` would be accepted and leave everything as it is, apart from the versions of
    /// groups. It is not proposed then: a large folder that is applied again and again would fill the log, and the list of the
    /// versions that groups can return to.
    pub fn is_unchanged_by(&self, command: &Command) -> bool {
        let Command::Group(GroupCommand::Deploy(change)) = command.change() else { return false };
        let sets_lifetime = change.release.as_ref().is_some_and(|release| release.lifetime.is_some());
        if sets_lifetime
            || !self.has_parts(&change.parts)
            || !matches!(change.request, GroupRequest::Apply { .. })
        {
            return false;
        }
        let resolved = self.resolve_for(command, change);
        let prepared = resolved.and_then(|change| prepare_deploy(self, change, &GroupId::root()));
        let Ok(prepared) = prepared else { return false };
        let PreparedDeploy { deployment, apply_set, .. } = prepared;
        let mut members =
            apply_set.iter().flat_map(|(name, members)| members.iter().map(move |member| (member, name)));
        deployment.steps.is_empty()
            && deployment.groups.is_empty()
            && members.all(|(member, name)| self.apply_sets.get(member) == Some(name))
    }

    /// Returns the number of steps of the deployment that a command would start; `None` if the command would be refused
    /// or starts none.
    pub fn count_steps(&self, command: &Command) -> Option<usize> {
        let change = match command.change() {
            Command::Deploy(deploy) => deploy.clone().into(),
            Command::Group(GroupCommand::Deploy(change)) => self.resolve_for(command, change).ok()?,
            Command::RevertDeployment { id, deployment } | Command::TakeBackDeployment { id, deployment } => {
                deployments::reversal(self, self.deployments.get(id)?, *deployment)
            }
            _ => return None,
        };
        prepare_deploy(self, change, &GroupId::root()).ok().map(|prepared| prepared.deployment.steps.len())
    }

    /// Judges a change as Marathon does, which does not resize apps with persistent volumes. Whatever else is wrong with the
    /// change is left to `apply`.
    pub fn check_without_resizing(&self, deploy: &Deploy) -> Result<(), RefusalReason> {
        let has_volumes = deploy.put.iter().any(|put| put.app.0.has_persistent_volumes());
        if !has_volumes || check_expectations(self, deploy).is_err() {
            return Ok(());
        }
        let Ok(changed) = changed_apps(self, deploy.put.clone(), deploy, None, self.next_version()) else {
            return Ok(());
        };
        resident::check(
            self,
            &changed,
            ResidentChange { force: deploy.force, is_revert: false, may_resize: false },
        )
    }

    /// Returns why the apps of a deployment that a failure has stopped do not go back by themselves at `now`; `None` if they can.
    pub fn revert_refusal(&self, stopped: &Deployment, now: Timestamp) -> Option<RefusalReason> {
        if let Some(failure) = self.failure_before(stopped, now) {
            return Some(invalid(format!("tasks of the definition before fail, too: {}", failure.reason())));
        }
        let change = deployments::reversal(self, stopped, stopped.id);
        let prepared = prepare_deploy(self, change, &GroupId::root());
        prepared.and_then(|prepared| self.check_revert(&prepared, stopped, None)).err()
    }

    /// Resolves the change of groups that `command` makes, in the name of the client that has asked for it.
    fn resolve_for(&self, command: &Command, change: &GroupDeploy) -> Result<ResolvedDeploy, RefusalReason> {
        groups::resolve(
            self,
            change.clone(),
            &command.requester().map_or_else(GroupId::root, |by| by.group.clone()),
        )
    }
}
