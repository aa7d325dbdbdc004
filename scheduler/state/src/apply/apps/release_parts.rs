//! Changes secrets, images and jobs in one step with the apps, and brings back those of an earlier release.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{GroupId, TreeKey};
use base::time::Timestamp;
use mutants::Mutant;
use spec::job::Job;
use spec::task::image::pushed_name;

use crate::apply::ApplyContext;
use crate::model::apps::release_parts::secret_names;
use crate::model::{
    AccessCommand, Command, Deployment, GroupDeploy, GroupRefusal, GroupRelease, JobCommand, Outcome,
    PushedImage, RefusalReason, ReleaseParts, SecretRecord, definitions_of, secret_group,
};
use crate::past::OldRule;

impl ApplyContext<'_> {
    /// Applies the parts around the change that `deploy` makes. If anything is refused, nothing has changed.
    pub(in crate::apply) fn with_parts(
        &mut self,
        parts: &ReleaseParts,
        change: GroupDeploy,
        deploy: impl FnOnce(&mut Self, GroupDeploy) -> Result<Outcome, RefusalReason>,
    ) -> Result<Outcome, RefusalReason> {
        if *parts == ReleaseParts::default() || self.state.deployments.contains_key(&change.deploy.id) {
            return deploy(self, change);
        }
        // The tables are persistent, so the copy is cheap.
        let (before, events) = (self.state.clone(), self.events.len());
        let outcome = (|| {
            let target = self.find_target(parts, &change)?;
            parts.secrets.iter().try_for_each(|(name, secret)| self.release_secret(name, secret))?;
            for (tag, image) in parts.images.iter().cloned() {
                self.check_path(tag.group.as_str())?;
                self.tag_image(tag, image.tree, image.image_id, image.content_id)?;
            }
            if let Some((group, release)) = &target {
                self.restore_secrets(group, release);
                self.restore_images(group, release);
            }
            let outcome = deploy(self, change)?;
            parts.jobs.iter().try_for_each(|job| self.save_job(job))?;
            target.iter().try_for_each(|(group, release)| self.restore_jobs(group, release))?;
            Ok(outcome)
        })();
        if outcome.is_err() && !mutants::is_enabled(Mutant::HalfRelease) {
            *self.state = before;
            self.events.truncate(events);
        }
        outcome
    }

    /// Returns the release to which a change goes back. It may not open a route unasked.
    fn find_target(
        &self,
        parts: &ReleaseParts,
        change: &GroupDeploy,
    ) -> Result<Option<(GroupId, Arc<GroupRelease>)>, RefusalReason> {
        let Some((group, number)) = parts.returns_to.clone() else { return Ok(None) };
        self.check_path(group.as_str())?;
        let put = change.deploy.put.iter().map(|put| &*put.app.0);
        if let Some((_, address)) = self.state.opened_routes(put, &change.deploy.remove).pop()
            && self.requester.as_ref().is_none_or(|by| !by.overrides_protection)
        {
            return Err(GroupRefusal::OpensRoute(address).into());
        }
        match self.state.releases_of_group(&group).iter().find(|release| release.number == number) {
            Some(release) => Ok(Some((group.clone(), release.clone()))),
            None => Err(GroupRefusal::NoRelease(group, number).into()),
        }
    }

    fn release_secret(&mut self, name: &Arc<str>, new: &SecretRecord) -> Result<(), RefusalReason> {
        let mut secret = new.clone();
        if let Some(known) = self.state.access.secrets.get(name) {
            secret =
                SecretRecord { earlier: secret.earlier, put_at: secret.put_at, ..SecretRecord::clone(known) };
            secret.replace(new.sealed.clone(), new.changed_at, self.state.next_version());
        }
        self.nested(Command::Access(AccessCommand::PutSecret {
            name: name.clone(),
            secret: secret.clone(),
        }))?;
        // The labels of the apps have the time that the leader has chosen.
        self.state.access.secrets.insert(name.clone(), Arc::new(secret));
        Ok(())
    }

    fn save_job(&mut self, job: &Arc<Job>) -> Result<(), RefusalReason> {
        let job = job.clone();
        self.nested(Command::Job(match self.state.job(&job.id) {
            Some(entry) if entry.job == job => return self.check_path(&job.id.path()),
            Some(_) => JobCommand::Update { job, keeps_schedules: false },
            None => JobCommand::Create { job },
        }))
    }

    /// Applies a command with the checks that it would get on its own.
    fn nested(&mut self, command: Command) -> Result<(), RefusalReason> {
        self.check_command(&command)?;
        match self.apply_command(command) {
            Outcome::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Restores what tasks get. The password files of routes stay, since an earlier one would let a removed user in.
    fn restore_secrets(&mut self, group: &GroupId, release: &GroupRelease) {
        let of_jobs = Vec::from_iter(release.jobs.iter().flat_map(|job| definitions_of(job)));
        let names = release.definitions().map(|app| &**app).chain(&of_jobs).flat_map(secret_names);
        let is_own = |name: &&str| secret_group(name).is_some_and(|of| group.contains(of.as_str()));
        for name in names.filter(is_own).collect::<BTreeSet<_>>() {
            self.restore_secret(name, release.version);
        }
    }

    /// Gives a secret the value that it had `at` some time, from the next version on.
    fn restore_secret(&mut self, name: &str, at: Timestamp) {
        let version = self.state.next_version();
        let is_password =
            self.state.route_rules().any(|(_, rules)| rules.secret().is_some_and(|it| it == name));
        if let Some(secret) = self.state.access.secrets.get_mut(name).filter(|_| !is_password)
            && let Some(former) =
                secret.former_at(at).filter(|former| former.sealed != secret.sealed).cloned()
        {
            Arc::make_mut(secret).replace(former.sealed, former.changed_at, version);
        }
    }

    /// Restores the tags, which jobs follow. Releases of 0.5 have recorded none, so the apps say what they stood for.
    fn restore_images(&mut self, group: &GroupId, release: &GroupRelease) {
        let store = &self.state.store;
        let used =
            release.definitions().flat_map(|app| app.pushed_images.iter().map(move |image| (app, image)));
        let derived = used.filter_map(|(app, (name, tree))| {
            let (tag, now) = store.image_for(app.id.as_str(), &pushed_name(name))?;
            let image = PushedImage {
                tree: *tree,
                image_id: String::new(),
                content_id: None,
                pushed_at: release.version,
            };
            (group.contains(tag.group.as_str()) && now.tree != *tree).then(|| (tag.clone(), image))
        });
        for (tag, image) in Vec::from_iter(derived).into_iter().chain(release.images.clone()) {
            let key = TreeKey { group: tag.group.clone(), tree: image.tree };
            if self.state.store.trees.contains_key(&key) {
                self.use_tree(&key);
                self.state.store.images.insert(tag, Arc::new(image));
            }
        }
    }

    fn restore_jobs(&mut self, group: &GroupId, release: &GroupRelease) -> Result<(), RefusalReason> {
        release.jobs.iter().try_for_each(|job| self.save_job(job))?;
        let added = self.state.jobs_added_since(group, release);
        added.iter().try_for_each(|job| {
            self.nested(Command::Job(JobCommand::Remove { job: job.id.clone(), stops_runs: true }))
        })
    }

    /// Takes back what came with a deployment that is reverted. Its apps go back in any case.
    pub(in crate::apply) fn revert_parts(&mut self, reverted: &Deployment) {
        if self.state.follows(OldRule::ReleasesOfAppsOnly) {
            return;
        }
        let is_its =
            |secret: &SecretRecord| secret.former.last().is_some_and(|last| last.until == reverted.version);
        let just_before = Timestamp::from_millis(reverted.version.millis().saturating_sub(1));
        for (name, _) in self.state.access.secrets.clone().iter().filter(|(_, secret)| is_its(secret)) {
            self.restore_secret(name, just_before);
        }
        for (group, before) in self.releases_before(reverted) {
            if let Some(before) = before.filter(|release| release.apps.is_some()) {
                self.restore_images(&group, &before);
                // A policy may forbid a job by now.
                let _kept = self.restore_jobs(&group, &before);
            }
        }
    }
}
