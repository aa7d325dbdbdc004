//! Finds what a client's command would do to a protected group.

use base::ids::GroupId;
use spec::app::App;

use crate::apply::ApplyContext;
use crate::apply::apps::deploy::PreparedDeploy;
use crate::model::apps::definition_changes::ChangeKind;
use crate::model::{
    AccessCommand, AccessRefusal, Command, GroupRefusal, GuardedLoss, JobCommand, MirrorStep, RefusalReason,
    VolumeStep, VolumeTransferKind,
};

/// With the value `data`, an app that has data may be updated in a protected group.
const PROTECT_LABEL: &str = "gantry.protect";

/// Whether the deployed definition allows updates, and this one keeps its instances and their volumes.
fn is_routine(before: &App, after: &App) -> bool {
    let [old, new] = [before, after]
        .map(|app| (&app.shared_volumes, Vec::from_iter(app.container.iter().flat_map(|it| &it.volumes))));
    before.labels.get(PROTECT_LABEL).is_some_and(|value| value == "data")
        && after.instances >= before.instances
        && old.0.iter().all(|mount| new.0.contains(mount))
        && old.1.iter().all(|volume| new.1.contains(volume))
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn set_protection(
        &mut self,
        group: GroupId,
        is_protected: bool,
    ) -> Result<(), RefusalReason> {
        let protected = &mut self.state.access.protected;
        if !is_protected {
            protected.remove(&group);
        } else if let Some(expiring) = self
            .state
            .expiries
            .keys()
            .find(|other| other.contains(group.as_str()) || group.contains(other.as_str()))
        {
            return Err(GroupRefusal::ProtectedExpiry(expiring.clone()).into());
        } else if protected.len() >= crate::limits::GROUP_POLICIES_MAX && !protected.contains(&group) {
            return Err(AccessRefusal::TooManyPolicies(protected.len()).into());
        } else {
            protected.insert(group);
        }
        Ok(())
    }

    fn guard(&self, path: &str, loss: impl FnOnce(String) -> GuardedLoss) -> Result<(), GroupRefusal> {
        self.state.check_protection(self.requester.as_ref(), path, loss)
    }

    /// Judges the commands that are no change of apps.
    pub(in crate::apply) fn guard_command(&self, command: &Command) -> Result<(), GroupRefusal> {
        if self.state.access.protected.is_empty() {
            return Ok(());
        }
        match command {
            Command::KillTasks { tasks, wipe, .. } => {
                let wiped = if *wipe { self.state.claimed_by(tasks) } else { Vec::new() };
                wiped
                    .iter()
                    .try_for_each(|claim| self.guard(&claim.task.instance.owner.path(), GuardedLoss::Data))?;
                let mut killed = tasks.iter().filter_map(|task| self.state.tasks.get(task));
                killed.try_for_each(|task| match task.id.app().filter(|_| task.app.serves_data()) {
                    Some(app) => self.guard(app.as_str(), GuardedLoss::Service),
                    None => Ok(()),
                })
            }
            Command::Volume(command) => {
                let claim = self.state.volumes.get(&command.volume);
                let path = claim.map(|claim| {
                    claim
                        .shared_id()
                        .map_or_else(|| claim.task.instance.owner.path().to_string(), str::to_owned)
                });
                let path = path.unwrap_or_default();
                let is_used = claim.is_some_and(|claim| !self.state.tasks_with_volumes(claim).is_empty());
                match &command.step {
                    VolumeStep::Delete => self.guard(&path, GuardedLoss::Data),
                    VolumeStep::Begin {
                        kind: VolumeTransferKind::Restore | VolumeTransferKind::Revert,
                        ..
                    } if is_used => {
                        self.guard(&path, |path| GuardedLoss::Service(format!("the app of {path}")))
                    }
                    VolumeStep::Mirror(MirrorStep::Disable) => self.guard(&path, GuardedLoss::Mirror),
                    VolumeStep::Mirror(MirrorStep::SetDefault(path, None)) => {
                        let mut within = self.state.access.protected.iter().map(GroupId::as_str);
                        let is_around =
                            |inner: &str| GroupId::parse(path).is_ok_and(|outer| outer.contains(inner));
                        self.guard(within.find(|inner| is_around(inner)).unwrap_or(path), GuardedLoss::Mirror)
                    }
                    _ => Ok(()),
                }
            }
            Command::Access(AccessCommand::RemoveSecret { name }) => {
                let apps = self
                    .state
                    .access
                    .protected
                    .iter()
                    .flat_map(|group| self.state.apps_below(group.as_str()));
                let uses = |app: &App| {
                    let of_routes = app.routes.iter().filter_map(|route| route.rules.secret());
                    let mut names = app.secrets.values().map(|secret| &secret.source).chain(of_routes);
                    names.any(|used| used.trim_start_matches('/') == &**name)
                };
                apps.filter(|entry| uses(&entry.app))
                    .try_for_each(|entry| self.guard(entry.app.id.as_str(), GuardedLoss::Secret))
            }
            Command::Job(JobCommand::Remove { job, .. })
            | Command::ChangeJob { change: JobCommand::Remove { job, .. }, .. }
                if self.state.job_claims(job).next().is_some() =>
            {
                self.guard(&job.path(), GuardedLoss::Data)
            }
            _ => Ok(()),
        }
    }

    pub(in crate::apply) fn guard_deploy(&self, prepared: &PreparedDeploy) -> Result<(), GroupRefusal> {
        if self.state.access.protected.is_empty() {
            return Ok(());
        }
        let is_mirrored = |app: &App| app.mirror.is_some() || app.failover.is_some();
        for changed in &prepared.changed {
            let (app, Some(before)) = (&changed.app, changed.original()) else { continue };
            let stops = match changed.kind {
                ChangeKind::Unchanged => false,
                ChangeKind::Scaled => app.instances < before.instances,
                _ => !is_routine(before, app),
            };
            if stops && before.serves_data() && self.state.tasks_of(&app.id).next().is_some() {
                self.guard(app.id.as_str(), GuardedLoss::Service)?;
            }
            if is_mirrored(before) && !is_mirrored(app) && !prepared.is_rollback {
                self.guard(app.id.as_str(), GuardedLoss::Mirror)?;
            }
        }
        for entry in
            prepared.removed.iter().filter_map(|id| self.state.app(id)).filter(|it| it.app.serves_data())
        {
            self.guard(entry.app.id.as_str(), GuardedLoss::Service)?;
        }
        let put = || prepared.changed.iter().map(|changed| &*changed.app);
        for (app, address) in self.state.opened_routes(put(), &prepared.removed) {
            self.guard(app.as_str(), |_| GuardedLoss::Password(address))?;
        }
        let mut dropped = self.state.dropped_passwords(put(), &prepared.removed).into_iter();
        dropped.try_for_each(|(app, address)| self.guard(app.as_str(), |_| GuardedLoss::Route(address)))
    }
}
