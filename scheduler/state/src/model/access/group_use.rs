//! What apps and jobs use, and the sums of each group. Limits of groups are judged by these sums, since a change or a run would
//! otherwise have to read every app and every job of the group.

use base::ids::JobId;
use spec::Resources;
use spec::app::App;
use spec::policy::UNLIMITED;

use crate::model::{State, groups_around};

/// A number of tasks, and what they reserve.
pub(crate) type Use = (u64, Resources);

/// Returns what this number of tasks uses.
pub(crate) fn use_of_instances(instances: u32, each: &Resources) -> Use {
    let instances = u64::from(instances);
    (instances, each.zip(&Resources::default(), |one, _| one.saturating_mul(instances)))
}

/// Returns what all instances of an app use, with their persistent volumes and the memory that `resourceLimits` allows them.
pub(crate) fn use_of_app(app: &App) -> Use {
    let mut each = app.resources_with_volumes();
    if app.resource_limits.as_ref().is_some_and(|limits| limits.mem.is_some()) {
        let limit = app.memory_limit().map_or(UNLIMITED, |mib| mib.ceil() as u64);
        each.mem_mib = each.mem_mib.max(limit);
    }
    use_of_instances(app.instances, &each)
}

/// What the apps and jobs of a group use together, or one of them alone: tasks, CPU, memory, disk and GPUs. Sums are exact,
/// because what an app has used is subtracted again, and one app alone may use as much as a `u64` holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupUse([u128; 5]);

impl GroupUse {
    fn of(used: Use) -> Self {
        let (tasks, Resources { cpus_milli, mem_mib, disk_mib, gpus }) = used;
        Self([tasks, cpus_milli, mem_mib, disk_mib, gpus].map(u128::from))
    }

    /// Returns the sums, each at most `u64::MAX`.
    pub(crate) fn total(&self) -> Use {
        let [tasks, cpus_milli, mem_mib, disk_mib, gpus] =
            self.0.map(|sum| u64::try_from(sum).unwrap_or(u64::MAX));
        (tasks, Resources { cpus_milli, mem_mib, disk_mib, gpus })
    }
}

impl State {
    /// Updates the sums of the groups around an app that is created, changed or removed.
    pub(crate) fn index_use(&mut self, before: Option<&App>, after: Option<&App>) {
        // Most changes of an app concern something else.
        let amounts = |app: &App| (app.instances, app.resources_with_volumes());
        if let (Some(before), Some(after)) = (before, after)
            && amounts(before) == amounts(after)
            && before.resource_limits == after.resource_limits
        {
            return;
        }
        let [was, is] = [before, after].map(|app| app.map(use_of_app).map(GroupUse::of).unwrap_or_default());
        if let Some(app) = after.or(before) {
            self.change_use(app.id.as_str(), &was, &is);
        }
    }

    /// Updates the sums of the groups around a job after the job or its runs have changed.
    pub(crate) fn index_job_use(&mut self, id: &JobId) {
        let is = self.jobs.get(id).map(|entry| GroupUse::of(self.use_of_job(&entry.job, None)));
        let was = match is {
            Some(is) => self.job_use.insert(id.clone(), is),
            None => self.job_use.remove(id),
        };
        self.change_use(&id.path(), &was.unwrap_or_default(), &is.unwrap_or_default());
    }

    /// Replaces what an app or a job has used in the sums of the groups around its path.
    fn change_use(&mut self, path: &str, was: &GroupUse, is: &GroupUse) {
        if was == is {
            return;
        }
        for group in groups_around(path).chain(["/"]) {
            let GroupUse(sums) = self.group_use.get(group).copied().unwrap_or_default();
            let sums = GroupUse(std::array::from_fn(|n| (sums[n] + is.0[n]).saturating_sub(was.0[n])));
            if sums == GroupUse::default() {
                self.group_use.remove(group);
            } else {
                self.group_use.insert(group.into(), sums);
            }
        }
    }
}
