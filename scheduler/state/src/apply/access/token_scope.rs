//! Refuses a change that concerns more than the group that its client's token is for.

use base::ids::{AppId, GroupId, TaskId};
use mutants::Mutant;
use spec::Violation;
use spec::job::{Job, JobDependency};

use super::policy_checks::refuse;
use crate::apply::ApplyContext;
use crate::apply::apps::deploy::PreparedDeploy;
use crate::model::{
    AccessCommand, AccessRefusal, Command, Deploy, Deployment, GroupCommand, JobCommand, RefusalReason,
    Requester, State, VolumeStep, secret_group,
};
use crate::past::OldRule;

impl ApplyContext<'_> {
    /// Checks that a path is in the group that the client's token is for.
    pub(in crate::apply) fn check_path(&self, path: &str) -> Result<(), RefusalReason> {
        match &self.requester {
            Some(by) if !by.group.contains(path) && !mutants::is_enabled(Mutant::IgnoreTokens) => {
                let (name, group) = (by.name.clone(), by.group.clone());
                let subject = if path == "/" { "the whole cluster".to_owned() } else { path.to_owned() };
                Err(AccessRefusal::OtherGroup { name, group, subject }.into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the group that the client's token is for: the root if no client has asked for the change.
    pub(in crate::apply) fn token_group(&self) -> GroupId {
        self.requester.as_ref().map_or_else(GroupId::root, |by| by.group.clone())
    }

    /// Returns the group that has to leave a share of common limits to others: that of the client's token. `None` if the client
    /// may use them up.
    pub(in crate::apply) fn sharing_group(&self) -> Option<GroupId> {
        let group = self.token_group();
        (!group.is_root()).then_some(group)
    }

    /// Checks what a command names. What a deployment changes besides that is checked once it is prepared.
    pub(in crate::apply) fn check_command(&self, command: &Command) -> Result<(), RefusalReason> {
        self.check_paths(command)?;
        Ok(self.guard_command(command)?)
    }

    fn check_paths(&self, command: &Command) -> Result<(), RefusalReason> {
        let app = |app: &AppId| self.check_path(app.as_str());
        match command {
            Command::Deploy(deploy) => self.check_ids(deploy),
            Command::Group(GroupCommand::Deploy(change)) => self.check_ids(&change.deploy),
            Command::Group(
                GroupCommand::EnforceRole { group, .. } | GroupCommand::SetLifetime { group, .. },
            ) => self.check_path(group.as_str()),
            Command::CancelDeployment { id }
            | Command::RevertDeployment { id, .. }
            | Command::TakeBackDeployment { id, .. }
            | Command::RetryDeployment { id } => {
                let Some(deployment) = self.state.deployments.get(id) else { return Ok(()) };
                deployment.actions().try_for_each(|action| app(&action.app))?;
                // A revert restores these groups.
                let mut groups = deployment.groups.iter().filter(|(_, before)| before.is_some());
                groups.try_for_each(|(group, _)| self.check_path(group.as_str()))
            }
            Command::KillTasks { tasks, .. } => tasks.iter().try_for_each(|task| self.check_task(task)),
            Command::Volume(command) => {
                if let VolumeStep::Create { .. } = command.step {
                    self.check_path(
                        command.volume.owner_id().rsplit_once('/').map_or("/", |(group, _)| group),
                    )?;
                }
                self.state.volumes.get(&command.volume).map_or(Ok(()), |claim| self.check_task(&claim.task))
            }
            Command::ResetDelay { app: id } | Command::PromoteCanaries { app: id } => app(id),
            // It selects only what the token covers.
            Command::Backup(crate::model::BackupCommand::Run { .. }) => Ok(()),
            Command::Store(command) => self.check_path(command.group().map_or("/", GroupId::as_str)),
            Command::Alert(crate::model::AlertCommand::Silence { subject, .. })
                if subject.starts_with('/') =>
            {
                self.check_path(subject)
            }
            Command::SetIngressPage { id, .. }
            | Command::Access(AccessCommand::SetProtection { group: id, .. }) => self.check_path(id.as_str()),
            Command::Job(command) => self.check_job_command(command),
            Command::ChangeJob { expected, change } => {
                self.check_path(&expected.id.path())?;
                self.check_job_command(change)
            }
            Command::Access(AccessCommand::PutSecret { name, .. } | AccessCommand::RemoveSecret { name }) => {
                self.check_path(secret_group(name).unwrap_or_else(GroupId::root).as_str())
            }
            _ => self.check_path("/"),
        }
    }

    fn check_job_command(&self, command: &JobCommand) -> Result<(), RefusalReason> {
        match command {
            JobCommand::Create { job } | JobCommand::Update { job, .. } => {
                self.check_path(&job.id.path())?;
                self.check_new_dependencies(job)
            }
            JobCommand::Remove { job, .. }
            | JobCommand::AddSchedule { job, .. }
            | JobCommand::SetSchedule { job, .. }
            | JobCommand::RemoveSchedule { job, .. }
            | JobCommand::Start { job, .. } => self.check_path(&job.path()),
            JobCommand::StartWith(request) => {
                let awaited = request.awaits.runs.iter().map(|(run, _)| &run.job);
                awaited.chain([&request.job]).try_for_each(|job| self.check_path(&job.path()))
            }
            JobCommand::Stop { run, .. } | JobCommand::Interrupt { run, .. } => {
                self.check_path(&run.job.path())
            }
            _ => self.check_path("/"),
        }
    }

    /// Refuses new dependencies on jobs that the client's token is not for: clients of their group could not remove these jobs
    /// any more, and the answer would tell whether they exist.
    fn check_new_dependencies(&self, job: &Job) -> Result<(), RefusalReason> {
        let before = self.state.job(&job.id);
        let is_new = |dependency: &&JobDependency| {
            before.is_none_or(|entry| !entry.job.dependencies.contains(dependency))
        };
        let mut new = job.dependencies.iter().filter(is_new);
        new.try_for_each(|dependency| self.check_path(&dependency.id.path()))
    }

    fn check_ids(&self, deploy: &Deploy) -> Result<(), RefusalReason> {
        let put = deploy.put.iter().map(|put| &put.app.0.id);
        let mut apps = put.chain(&deploy.remove).chain(&deploy.restart);
        apps.try_for_each(|app| self.check_path(app.as_str()))?;
        deploy.kill.iter().try_for_each(|task| self.check_task(task))
    }

    fn check_task(&self, task: &TaskId) -> Result<(), RefusalReason> {
        self.check_path(&task.instance.owner.path())
    }

    /// Checks everything that a deployment changes, and its definitions.
    pub(in crate::apply) fn check_deploy(&self, prepared: &PreparedDeploy) -> Result<(), RefusalReason> {
        let conflicts = prepared.conflicts.iter().filter_map(|id| self.state.deployments.get(id));
        let cancelled = conflicts.flat_map(|deployment| deployment.actions()).map(|action| &action.app);
        let mut apps =
            prepared.changed.iter().map(|changed| &changed.app.id).chain(&prepared.removed).chain(cancelled);
        apps.try_for_each(|app| self.check_path(app.as_str()))?;
        // A token may be for the path of one app, whose shared volumes belong to the group around it.
        let mut sharing = prepared.changed.iter().filter(|changed| !changed.app.shared_volumes.is_empty());
        sharing.try_for_each(|changed| self.check_path(GroupId::of_app(&changed.app.id).as_str()))?;
        for (id, before) in &*prepared.deployment.groups {
            let is_new =
                before.is_none() && id.contains(self.requester.as_ref().map_or("/", |by| by.group.as_str()));
            let after = prepared.groups.get(id).and_then(Option::as_ref);
            let is_plain = after.is_some_and(|after| after.dependencies.is_empty() && !after.enforce_role);
            // The groups around the one of the token appear with the first app in it.
            if !(is_new && is_plain) {
                self.check_path(id.as_str())?;
            }
        }
        let token_group = self.token_group();
        if !token_group.is_root() {
            // A group that stays as it is gets a new version, and so do the groups around every change.
            let mut others = prepared.groups.keys().filter(|id| !id.contains(token_group.as_str()));
            others.try_for_each(|id| self.check_path(id.as_str()))?;
            self.state.check_names(prepared, &token_group)?;
        }
        self.state.check_policies(prepared)?;
        Ok(self.guard_deploy(prepared)?)
    }
}

impl State {
    /// Refuses new apps that would share their DNS name with an app outside of `token_group`: clients of that one would
    /// get their tasks as well.
    fn check_names(&self, prepared: &PreparedDeploy, token_group: &GroupId) -> Result<(), RefusalReason> {
        let new = prepared.changed.iter().filter(|changed| changed.original().is_none());
        let new: Vec<AppId> = new.map(|changed| changed.app.id.clone()).collect();
        let shared = self.apps_with_one_name(&new).into_iter();
        let foreign = shared.filter(|(_, _, other)| !token_group.contains(other.as_str()));
        let violation = |(name, app, _): (String, &AppId, &AppId)| {
            let message = format!(
                "{app} would share the DNS name {name} with an app of another group, and get a part of its requests. Choose \
                 another id, or an administrator creates it"
            );
            Violation::new("/id", message)
        };
        refuse(foreign.map(violation).collect())
    }

    /// Refuses the revert of a deployment if it would bring an app back whose DNS name another group has got meanwhile. The
    /// leader reverts without a `requester`. Then all groups but the innermost one with the whole deployment are others.
    pub(in crate::apply) fn check_revert(
        &self,
        prepared: &PreparedDeploy,
        reverted: &Deployment,
        requester: Option<&Requester>,
    ) -> Result<(), RefusalReason> {
        if self.follows(OldRule::UncheckedNames) {
            return Ok(());
        }
        let group = requester.map_or_else(|| group_around(reverted), |by| by.group.clone());
        self.check_names(prepared, &group)
    }
}

/// Returns the innermost group with all apps of a deployment.
fn group_around(deployment: &Deployment) -> GroupId {
    let mut apps = deployment.originals.iter().map(|(app, _)| app);
    let first = apps.next().map_or_else(GroupId::root, GroupId::of_app);
    apps.fold(first, |mut group, app| {
        while !group.contains(app.as_str()) {
            group = group.parent().unwrap_or_else(GroupId::root);
        }
        group
    })
}
