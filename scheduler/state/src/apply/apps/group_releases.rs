//! Records changes as releases of their groups, and keeps these within their limits.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use base::ids::{DeploymentId, GroupId};
use mutants::Mutant;
use spec::app::{App, StoredApp};
use spec::job::Job;
use spec::limits::RELEASE_TEXT_BYTES_MAX;
use spec::task::image::pushed_name;

use super::groups::resolve;
use crate::apply::ApplyContext;
use crate::limits::{ALL_RELEASES_BYTES_MAX, RELEASE_BYTES_MAX, RELEASES_MAX};
use crate::model::apps::group_releases::one_line;
use crate::model::{
    Deploy, Deployment, GroupDeploy, GroupRefusal, GroupRelease, GroupRequest, ImageTag, Outcome,
    PushedImage, RefusalReason, ReleaseFailure, ReleaseNote, ReleaseParts, State, definitions_of,
    groups_around,
};
use crate::past::OldRule;

impl ApplyContext<'_> {
    /// Accepts or refuses a change that is a release, or has the parts of one.
    pub(in crate::apply) fn deploy_release(
        &mut self,
        mut change: GroupDeploy,
    ) -> Result<Outcome, RefusalReason> {
        let (request, parts) = (change.release.take(), change.parts.clone());
        let is_return = change.request == GroupRequest::ReturnApps;
        let mut new_expiry = None;
        if let Some(lifetime) = request.as_ref().and_then(|request| request.lifetime) {
            let group = only_top_level_group(&change.deploy).ok_or(GroupRefusal::NotOneGroup)?;
            self.check_path(group.as_str())?;
            new_expiry = Some((self.state.expiry_after(&group, lifetime, change.deploy.id)?, group));
        }
        let mut groups: BTreeSet<GroupId> =
            parts.jobs.iter().flat_map(|job| recording_groups(&job.id.path())).collect();
        groups.extend(parts.returns_to.iter().map(|(group, _)| group.clone()));
        groups.extend(parts.repeats.iter().flat_map(|app| recording_groups(app.as_str())));
        let adopted =
            Vec::from_iter(parts.jobs.iter().filter_map(|job| Some(self.state.job(&job.id)?.job.clone())));
        let mut targets = Vec::new();
        let outcome = self.with_parts(&parts, change, |context, change| {
            let token_group = context.token_group();
            context.deploy(change.deploy.id, |state| {
                let change = resolve(state, change, &token_group)?;
                let apps = change.deploy.put.iter().map(|put| &put.app.0.id).chain(&change.deploy.remove);
                groups.extend(apps.flat_map(|app| recording_groups(app.as_str())));
                if parts.takes_back {
                    let put = change.deploy.put.iter().map(|put| &put.app.0);
                    targets.extend(put.map(|app| (app.id.clone(), app.config_version())));
                }
                Ok(change)
            })
        })?;
        for (app, target) in targets {
            if let Some(entry) = self.entry_mut(&app) {
                entry.reject_after(target);
            }
        }
        if let Some((expiry, group)) = new_expiry {
            self.state.set_expiry(group, expiry);
        }
        let Some(request) = request else { return Ok(outcome) };
        let own = if is_return && !self.state.follows(OldRule::ReleasesOfAppsOnly) {
            GroupRelease::AUTO_REVERT
        } else {
            ""
        };
        let by = self.requester.as_ref().map_or_else(|| own.into(), |by| by.name.clone());
        groups.retain(|group| self.state.has_group(group.as_str()));
        for group in groups {
            self.state.adopt_jobs(&group, &adopted);
            self.state.record_release(group, &by, &request.note, &parts);
        }
        self.state.trim_releases(ALL_RELEASES_BYTES_MAX);
        Ok(outcome)
    }

    /// Reverts a deployment, and keeps the history as after any other rollback.
    pub(in crate::apply) fn take_back_deployment(
        &mut self,
        id: &DeploymentId,
        by: DeploymentId,
    ) -> Result<Outcome, RefusalReason> {
        let reverted = self.state.deployments.get(id).ok_or(RefusalReason::NoDeployment(*id))?.clone();
        let restored = self.state.definitions_before(&reverted).filter_map(|(_, before)| before);
        let targets = Vec::from_iter(restored.map(|app| (app.id.clone(), app.config_version())));
        let outcome = self.revert_deployment(id, by)?;
        // It was a rollback itself, and goes on.
        if self.state.deployments.contains_key(id) {
            return Ok(outcome);
        }

        for (app, target) in targets {
            if let Some(entry) = self.entry_mut(&app) {
                entry.reject_after(target);
            }
        }
        // Where the revert has led to an earlier release, it is recorded already, and this adds nothing.
        let message = "Cancel a deployment".to_owned();
        let note = ReleaseNote { message, is_implicit: true, ..ReleaseNote::default() };
        let author = self.requester.as_ref().map_or_else(|| "".into(), |it| it.name.clone());
        for group in self.releases_before(&reverted).into_keys() {
            if self.state.has_group(group.as_str()) && !self.state.releases_of_group(&group).is_empty() {
                self.state.record_release(group, &author, &note, &ReleaseParts::default());
            }
        }
        self.state.trim_releases(ALL_RELEASES_BYTES_MAX);
        Ok(outcome)
    }

    /// Returns the groups whose releases have the apps of a deployment. Where it is the last one, each comes with the release to
    /// which a revert leads.
    pub(in crate::apply) fn releases_before(
        &self,
        reverted: &Deployment,
    ) -> BTreeMap<GroupId, Option<Arc<GroupRelease>>> {
        let groups = reverted.originals.iter().flat_map(|(app, _)| recording_groups(app.as_str()));
        let mut returns = BTreeMap::new();
        for group in groups.collect::<BTreeSet<_>>() {
            let before = match self.state.releases_of_group(&group).split_last() {
                Some((last, earlier)) if last.version == reverted.version => earlier
                    .iter()
                    .rfind(|release| {
                        let (state, now) = (&*self.state, self.state.now);
                        !state.is_failed_release(release, now) && !state.has_rejected_config(release, now)
                    })
                    .cloned(),
                _ => None,
            };
            returns.insert(group, before);
        }
        returns
    }

    /// Makes the revert of a deployment a release, like every other way to roll back. `status` and the alerts know from there of those
    /// that the masters have decided on.
    pub(in crate::apply) fn record_revert(
        &mut self,
        reverted: &Deployment,
        returns: BTreeMap<GroupId, Option<Arc<GroupRelease>>>,
    ) {
        if self.state.follows(OldRule::UnrecordedReverts) || mutants::is_enabled(Mutant::HideRevert) {
            return;
        }
        let failure = reverted.failure.as_ref().and_then(|failure| Some((failure.task.app()?, failure)));

        for (group, before) in returns {
            if !self.state.has_group(group.as_str()) {
                continue;
            }
            let number = before.as_ref().map(|release| release.number);
            let (by, mut note) = match (&self.requester, failure, number) {
                (None, Some((app, failure)), _) => (
                    GroupRelease::AUTO_REVERT.into(),
                    self.state.note_of_rollback(number, app, failure.reason()),
                ),
                (Some(requester), _, Some(number)) => {
                    let message = format!("Roll back to release {number}");
                    (requester.name.clone(), ReleaseNote { message, ..ReleaseNote::default() })
                }
                // The change was no release, or has none before it.
                _ => continue,
            };
            if let Some(before) = &before {
                note.commit.clone_from(&before.note.commit);
                note.is_dirty = before.note.is_dirty;
            }

            let returns_to = number.map(|number| (group.clone(), number));
            self.state.record_release(
                group,
                &by,
                &note,
                &ReleaseParts { returns_to, ..ReleaseParts::default() },
            );
        }
        self.state.trim_releases(ALL_RELEASES_BYTES_MAX);
    }
}

fn only_top_level_group(deploy: &Deploy) -> Option<GroupId> {
    let mut groups = deploy.put.iter().map(|put| groups_around(put.app.0.id.as_str()).next());
    GroupId::parse(groups.next()?.filter(|first| groups.all(|other| other == Some(first)))?).ok()
}

/// Returns the groups whose releases have the app or job at `path`.
pub(in crate::apply) fn recording_groups(path: &str) -> Vec<GroupId> {
    let groups = Vec::from_iter(groups_around(path).filter_map(|path| GroupId::parse(path).ok()));
    if groups.is_empty() { vec![GroupId::root()] } else { groups }
}

/// Whether a release differs from the one before it only in the number of tasks, or in settings that these don't notice.
fn only_scales(before: &GroupRelease, release: &GroupRelease) -> bool {
    let config = |app: &Arc<App>| (app.id.clone(), app.config_version());
    release.note.is_implicit
        && release.apps.is_some()
        && before.definitions().map(config).eq(release.definitions().map(config))
}

impl State {
    /// Records a failure with the configuration that the change has given the app, and with its releases.
    pub(in crate::apply) fn record_failed_change(&mut self, failure: ReleaseFailure) -> Outcome {
        let failure = ReleaseFailure { cause: one_line(&failure.cause), at: self.now, ..failure };
        if let Some(entry) = self.apps.get_mut(&failure.app)
            && entry.versions.iter().any(|app| app.config_version() == failure.version)
        {
            Arc::make_mut(entry).reject(failure.version, Some(failure.clone()));
        }

        for group in recording_groups(failure.app.as_str()) {
            let Some(releases) = self.group_releases.get_mut(&group) else { continue };
            let Some(at) = releases.iter().position(|it| it.version == failure.version) else { continue };
            let release = Arc::make_mut(&mut Arc::make_mut(releases)[at]);
            release.failure.get_or_insert_with(|| failure.clone());
        }
        Outcome::Done
    }

    /// Adds jobs that a release saves for the first time to the earlier releases, as they were. A rollback would else remove them.
    fn adopt_jobs(&mut self, group: &GroupId, before: &[Arc<Job>]) {
        let mut releases = self.releases_of_group(group).to_vec();
        let is_known =
            |job: &Job| releases.last().is_none_or(|last| last.jobs.iter().any(|it| it.id == job.id));
        let own =
            before.iter().filter(|job| recording_groups(&job.id.path()).contains(group) && !is_known(job));
        let own = Vec::from_iter(own);
        if own.is_empty() {
            return;
        }
        for release in releases.iter_mut().map(Arc::make_mut) {
            release.jobs.retain(|job| own.iter().all(|other| other.id != job.id));
            release.jobs.extend(own.iter().copied().cloned());
        }
        self.group_releases.insert(group.clone(), releases.into());
    }

    /// Returns the jobs of the group's next release: those of this change, and those of the last release that are left.
    fn released_jobs(&self, group: &GroupId, parts: &ReleaseParts) -> Vec<Arc<Job>> {
        let earlier = self.releases_of_group(group);
        let restored = earlier.iter().filter(|it| parts.returns_to == Some((group.clone(), it.number)));
        let earlier = restored.chain(earlier.last()).flat_map(|release| &release.jobs);
        let new = parts.jobs.iter().filter(|job| recording_groups(&job.id.path()).contains(group));
        let mut seen = BTreeSet::new();
        let jobs = new.chain(earlier).filter(|job| seen.insert(&job.id));
        jobs.filter_map(|job| Some(self.job(&job.id)?.job.clone())).collect()
    }

    /// Returns the group's tags that stand for what its apps and these jobs run.
    fn released_images(&self, group: &GroupId, jobs: &[Arc<Job>]) -> Vec<(ImageTag, PushedImage)> {
        let mut used = Vec::from_iter(
            self.released_apps(group)
                .map(|entry| (entry.app.id.to_string(), entry.app.pushed_images.clone())),
        );
        for (job, definition) in
            jobs.iter().flat_map(|job| definitions_of(job).into_iter().map(move |it| (job, it)))
        {
            let path = job.id.path();
            used.push((path.clone(), definition.find_pushed_images(|name| self.pushed_image(&path, name))));
        }
        let mut tags = BTreeMap::new();
        for (path, images) in &used {
            for (name, tree) in images {
                let found = self.store.image_for(path, &pushed_name(name));
                let own =
                    found.filter(|(tag, image)| group.contains(tag.group.as_str()) && image.tree == *tree);
                tags.extend(own.map(|(tag, image)| (tag.clone(), PushedImage::clone(image))));
            }
        }
        tags.into_iter().collect()
    }

    fn record_release(&mut self, group: GroupId, by: &Arc<str>, note: &ReleaseNote, parts: &ReleaseParts) {
        let version = self.root_version;
        let jobs = self.released_jobs(&group, parts);
        let images = if !self.follows(OldRule::ReleasesOfAppsOnly) {
            self.released_images(&group, &jobs)
        } else {
            Vec::new()
        };
        let mut bytes: usize =
            jobs.iter().map(|job| serde_json::to_vec(job).map_or(0, |json| json.len())).sum();
        let entries = self
            .released_apps(&group)
            .filter(|entry| !mutants::is_enabled(Mutant::PartialRelease) || entry.app.version == version);
        let apps: Option<Vec<_>> = entries
            .map(|entry| {
                bytes += entry.definition_bytes;
                (bytes <= RELEASE_BYTES_MAX).then(|| StoredApp(entry.stored_definition().clone()))
            })
            .collect();
        let earlier = self.releases_of_group(&group);
        let has_changed = earlier.last().is_none_or(|last| apps.is_none() || last.apps != apps);
        if note.is_implicit && !has_changed {
            return;
        }
        // A timer that deploys the same again and again must not push out the history.
        if let Some((last, others)) = earlier.split_last()
            && apps.is_some()
            && (&last.by, &last.apps, &last.jobs, &last.images) == (by, &apps, &jobs, &images)
            && last.note == (ReleaseNote { notices: last.note.notices.clone(), ..note.clone() })
        {
            if last.note != *note {
                let last = Arc::new(GroupRelease { note: note.clone(), ..GroupRelease::clone(last) });
                let releases = others.iter().cloned().chain([last]).collect();
                self.group_releases.insert(group, releases);
            }
            return;
        }
        let release = GroupRelease {
            number: earlier.last().map_or(1, |last| last.number + 1),
            version,
            by: by.clone(),
            note: note.clone(),
            bytes: 3 * RELEASE_TEXT_BYTES_MAX
                + note.notices.len()
                + note.cause.len()
                + note.repository.len()
                + if apps.is_some() { bytes } else { 0 },
            jobs: if apps.is_some() { jobs } else { Vec::new() },
            apps,
            images,
            returns_to: parts.returns_to.as_ref().filter(|(of, _)| *of == group).map(|(_, number)| *number),
            failure: None,
        };
        // Nor must scalings, so one takes the place of another.
        let earlier = match earlier {
            [.., before, last] if only_scales(before, last) && only_scales(last, &release) => {
                &earlier[..earlier.len() - 1]
            }
            _ => earlier,
        };
        let kept = &earlier[earlier.len().saturating_sub(RELEASES_MAX - 1)..];
        let releases = kept.iter().cloned().chain([Arc::new(release)]).collect();
        self.group_releases.insert(group, releases);
    }

    /// Takes the oldest release from the group with the most bytes until all fit, so that a busy group costs others nothing.
    pub(crate) fn trim_releases(&mut self, bytes_max: usize) {
        let size =
            |releases: &[Arc<GroupRelease>]| releases.iter().map(|release| release.bytes).sum::<usize>();
        let mut sizes: BinaryHeap<_> =
            self.group_releases.iter().map(|(group, releases)| (size(releases), group.clone())).collect();
        let mut total: usize = sizes.iter().map(|(bytes, _)| bytes).sum();
        while total > bytes_max
            && let Some((bytes, group)) = sizes.pop()
        {
            let releases = self.group_releases.remove(&group).unwrap_or_default();
            let kept = releases.get(1..).unwrap_or_default();
            total -= bytes - size(kept);
            if !kept.is_empty() {
                sizes.push((size(kept), group.clone()));
                self.group_releases.insert(group, kept.into());
            }
        }
    }
}
