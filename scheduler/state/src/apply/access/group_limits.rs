//! Adds up what the apps and runs of a group ask for, and compares that with its limits.

use base::ids::{AppId, DeploymentId, GroupId};
use spec::app::Volume;
use spec::job::Job;
use spec::policy::GroupLimits;
use spec::task::volumes::resources_of_volumes;
use spec::{Resources, Violation};

use crate::apply::apps::deploy::PreparedDeploy;
use crate::model::access::group_use::{Use, use_of_app, use_of_instances};
use crate::model::apps::group::below;
use crate::model::{Run, State};

/// Returns what one run of a job uses. Its definitions are not built, since a change may count thousands of jobs.
fn use_of_run(job: &Job) -> Use {
    let run = &job.run;
    let with_volumes = |each: Resources, volumes: &[Volume]| each.plus(&resources_of_volumes(volumes));
    if job.roles.is_empty() {
        let tasks = job.array.as_ref().map_or(1, spec::job::JobArray::parallel);
        return use_of_instances(tasks, &with_volumes(run.resources(), &run.volumes));
    }
    total(job.roles.iter().map(|role| {
        let (cpus, mem) = (role.cpus.unwrap_or(run.cpus), role.mem.unwrap_or(run.mem));
        let (disk, gpus) = (role.disk.unwrap_or(run.disk), role.gpus.unwrap_or(run.gpus));
        let volumes = role.volumes.as_ref().unwrap_or(&run.volumes);
        let each = match job.has_several_containers() {
            true => role.run(run).resources(),
            false => Resources::from_document(cpus, mem, disk, gpus),
        };
        use_of_instances(role.most_instances(), &with_volumes(each, volumes))
    }))
}

fn total(uses: impl IntoIterator<Item = Use>) -> Use {
    uses.into_iter()
        .fold(Use::default(), |(tasks, used), one| (tasks.saturating_add(one.0), used.plus(&one.1)))
}

/// Returns the larger amount in each dimension.
fn larger(one: Use, other: Use) -> Use {
    (one.0.max(other.0), one.1.zip(&other.1, u64::max))
}

impl State {
    /// Returns which of its own limits a group exceeds, in words.
    pub fn exceeded_limit_of(&self, group: &GroupId) -> Option<String> {
        let (tasks, used) = self.use_in(group);
        self.access.policies.get(group)?.limits.exceeded(tasks, &used)
    }

    /// Returns the outermost group around the app or job at `path` that has a limit for the disk.
    pub(in crate::apply) fn group_that_limits_disk(&self, path: &str) -> Option<&GroupId> {
        let limited = self.access.policies.iter().filter(|(_, policy)| policy.limits.disk.is_some());
        limited.map(|(group, _)| group).find(|group| group.contains(path))
    }

    /// Returns the group whose limit one more run of a job would exceed, with the limit in words. `run` is the definition of
    /// that run.
    pub(in crate::apply) fn exceeded_by_run(&self, run: &Job) -> Option<(GroupId, String)> {
        if self.access.policies.is_empty() {
            return None;
        }
        let job = &self.jobs.get(&run.id)?.job;
        let (path, after, before) =
            (job.id.path(), self.use_of_job(job, Some(run)), self.use_of_job(job, None));
        // The only run of a job begins in any case, also if it has an earlier definition that uses more.
        if after == larger(before, use_of_run(run)) {
            return None;
        }
        let exceeded = self.exceeded_limits(&[(path.as_str(), after, before)], None).into_iter().next();
        exceeded.map(|(group, violation)| (group, violation.message))
    }

    /// Returns the group whose limit keeps a run from its start, if one does.
    pub fn group_without_room(&self, run: &Run) -> Option<GroupId> {
        let group = run.info.over_limit.as_ref()?;
        // Runs of a job begin in their order. So what the group uses is only counted for the first one that waits.
        let first = self.runs_of(&run.info.id.job).find(|other| other.info.over_limit.is_some());
        if first.is_some_and(|first| first.info.id != run.info.id) {
            return Some(group.clone());
        }
        self.exceeded_by_run(&run.job).map(|(group, _)| group)
    }

    /// Returns the groups whose limits a change exceeds and does not merely leave exceeded. Each part of the change is a path
    /// with what is used there afterwards and before. For a change of apps, `prepared` says which deployments it cancels.
    pub(super) fn exceeded_limits(
        &self,
        change: &[(&str, Use, Use)],
        prepared: Option<&PreparedDeploy>,
    ) -> Vec<(GroupId, Violation)> {
        let mut found = Vec::new();
        for (group, policy) in
            self.access.policies.iter().filter(|(_, policy)| policy.limits != GroupLimits::default())
        {
            let inside = change.iter().filter(|(path, ..)| group.contains(path));
            let (after, before): (Vec<Use>, Vec<Use>) =
                inside.map(|(_, after, before)| (*after, *before)).unzip();
            let (after, before) = (total(after), total(before));
            if after.0 <= before.0 && after.1.fits(&before.1) {
                continue;
            }
            let (used, kept) = (self.use_in(group), self.kept_for_reverts(group, prepared));
            let tasks = used.0.saturating_sub(before.0).saturating_add(after.0).saturating_add(kept.0);
            let resources = used.1.minus(&before.1).plus(&after.1).plus(&kept.1);
            if let Some(exceeded) = policy.limits.exceeded(tasks, &resources) {
                let releases = match kept == Use::default() {
                    true => "",
                    false => ", with what its releases go back to if they fail",
                };
                let message = format!(
                    "the group {group} would have {exceeded}{releases}. An administrator raises it with `clusterctl policies \
                     set {group}`"
                );
                found.push((group.clone(), Violation::new("/", message)));
            }
        }
        found
    }

    /// Returns what the releases in a group would use beyond their new definitions after a failure. Old tasks run until their
    /// release is complete, and the leader may go back at any time, so other apps do not get what these tasks use. Of
    /// deployments that `prepared` cancels only the remainders count.
    fn kept_for_reverts(&self, group: &GroupId, prepared: Option<&PreparedDeploy>) -> Use {
        let is_inside = |app: &AppId| group.contains(app.as_str());
        let is_cancelled =
            |id: &DeploymentId| prepared.is_some_and(|prepared| prepared.conflicts.binary_search(id).is_ok());
        let staying = self.deployments.values().filter(|deployment| !is_cancelled(&deployment.id));
        let remainders = prepared.into_iter().flat_map(|prepared| prepared.remainders.values());
        let deployments = staying.map(|deployment| &**deployment).chain(remainders);
        let releases = deployments.filter(|deployment| !deployment.releases.is_empty());
        total(releases.map(|deployment| {
            let apps = deployment.originals.iter().filter(|(app, _)| is_inside(app));
            let (before, now): (Vec<Use>, Vec<Use>) = apps
                .map(|(app, original)| {
                    let before = self.definition_before(deployment, app, original.as_ref());
                    let now = self.app(app).map(|entry| use_of_app(&entry.app));
                    (before.map(|app| use_of_app(app)).unwrap_or_default(), now.unwrap_or_default())
                })
                .unzip();
            let (before, now) = (total(before), total(now));
            (before.0.saturating_sub(now.0), before.1.minus(&now.1))
        }))
    }

    /// Returns what a job uses: its active runs and the `next` one, but not less than one run of its definition, so that it can
    /// always start one. Runs that wait for a limit do not count.
    pub(crate) fn use_of_job(&self, job: &Job, next: Option<&Job>) -> Use {
        // Workflow tools leave thousands of such jobs, which are kept only to be listed.
        let is_spent = job.labels.contains_key(spec::job::TEMPORARY_LABEL)
            && self
                .job(&job.id)
                .is_some_and(|entry| entry.ended_runs().iter().any(|run| run.info.number.is_some()));
        let one_run = if is_spent { Use::default() } else { use_of_run(job) };
        let active = |is_beside: bool| {
            let runs =
                self.runs_of(&job.id).filter(move |run| run.is_limited() && run.info.is_beside == is_beside);
            runs.map(|run| &*run.job)
        };
        // Runs with roles have tasks one after the other, unless they are beside a colleague's.
        let (gangs, mut others): (Vec<&Job>, Vec<&Job>) =
            active(false).chain(next).partition(|run| !run.roles.is_empty());
        others.extend(active(true));
        let gang = gangs.into_iter().map(use_of_run).fold(Use::default(), larger);
        larger(one_run, total(others.into_iter().map(use_of_run).chain([gang])))
    }

    /// Returns what all apps and jobs of a group use.
    fn use_in(&self, group: &GroupId) -> Use {
        if group.is_pattern() {
            let apps = below(&self.apps, group.as_str()).filter(|(_, entry)| !entry.is_removed);
            let jobs = self.job_use.iter().filter(|(id, _)| group.contains(&id.path()));
            return total(
                apps.map(|(_, entry)| use_of_app(&entry.app)).chain(jobs.map(|(_, used)| used.total())),
            );
        }
        let sums = self.group_use.get(group.as_str()).copied().unwrap_or_default();
        let path = group.as_str();
        // The sums leave these out, since each app and each job would need an entry.
        let app = self.app_by_path(path).map(|entry| use_of_app(&entry.app));
        let job = self.job_use.get_key_value(path[1..].replace('/', ".").as_str());
        let job = job.filter(|(id, _)| id.path() == path).map(|(_, used)| used.total());
        total([sums.total()].into_iter().chain(app).chain(job))
    }
}
