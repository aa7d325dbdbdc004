//! What the tasks of groups hold, and the room that quotas leave them.
//!
//! A task holds its resources and the size of its volumes from its placement until it leaves the state: also while it is being
//! ended, or unreachable. Each task belongs to one **share group**, the unit of fairness and of guarantees: the nearest group
//! around it that has a quota, else its top-level group, else the root. The maxima of all groups around it apply.

use std::borrow::Cow;
use std::sync::Arc;

use base::ids::{GroupId, JobId, Owner, RunId};
use imbl::OrdMap;
use mutants::Mutant;
use spec::app::App;
use spec::primitives::resources::Resources;
use spec::quota::Quota;

use crate::model::apps::group::below;
use crate::model::{Account, Agent, Presence, State, Task, groups_around};

/// The room of a task that no maximum applies to.
pub const NO_MAXIMUM: Resources =
    Resources { cpus_milli: u64::MAX, mem_mib: u64::MAX, disk_mib: u64::MAX, gpus: u64::MAX };

/// The sums that fairness and quotas are judged by. Groups that hold nothing are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    /// By share group, without best-effort tasks, which reserve nothing.
    pub(crate) shares: OrdMap<GroupId, Resources>,
    /// By share group and submitter: the tasks of runs.
    pub(crate) of_submitters: OrdMap<Account, Resources>,
    /// By group with a quota: all tasks in it, at any depth.
    pub(crate) in_quotas: OrdMap<GroupId, Resources>,
    /// What the agents have that are not lost.
    pub(crate) capacity: Resources,
}

/// Adds or subtracts. Sums wrap around, so that they are exact again after a subtraction whatever an agent claims to have.
fn changed(sum: &Resources, amount: &Resources, is_added: bool) -> Resources {
    sum.zip(amount, if is_added { u64::wrapping_add } else { u64::wrapping_sub })
}

fn change_sum(sums: &mut OrdMap<GroupId, Resources>, group: &str, amount: &Resources, is_added: bool) {
    if let Some(sum) = sums.get_mut(group) {
        *sum = changed(sum, amount, is_added);
        if *sum == Resources::default() {
            sums.remove(group);
        }
    } else if is_added && *amount != Resources::default() {
        sums.extend(GroupId::parse(group).ok().map(|group| (group, *amount)));
    }
}

fn path_of(owner: &Owner) -> Cow<'_, str> {
    match owner {
        Owner::App(app) => app.as_str().into(),
        Owner::Run(run) => run.job.path().into(),
    }
}

impl State {
    /// Returns the quotas, by group. A group can have one before it exists.
    pub fn quotas(&self) -> &OrdMap<GroupId, Quota> {
        &self.access.quotas
    }

    /// Returns the quotas that apply to the app, job or group at `path`, the outermost first. As with policies, an app or a job
    /// counts as in the group with its own path.
    pub fn quotas_around<'a>(&'a self, path: &str) -> impl Iterator<Item = (&'a GroupId, &'a Quota)> {
        let quotas = self.quotas();
        let groups = ["/"].into_iter().chain(groups_around(path)).chain((path != "/").then_some(path));
        groups.take_while(|_| !quotas.is_empty()).filter_map(|group| quotas.get_key_value(group))
    }

    /// Returns the share group of an app or a run.
    pub fn share_group_of(&self, owner: &Owner) -> GroupId {
        self.share_group_at(&path_of(owner))
    }

    /// Returns the share group of the app or job at `path`.
    pub fn share_group_at(&self, path: &str) -> GroupId {
        let group = self.share_path(path);
        let known = self.holdings.shares.get_key_value(group).map(|(id, _)| id.clone());
        known.or_else(|| GroupId::parse(group).ok()).unwrap_or_else(GroupId::root)
    }

    /// A quota of the root does not make all groups one.
    fn share_path<'a>(&'a self, path: &'a str) -> &'a str {
        let nearest = self.quotas_around(path).last().filter(|(group, _)| !group.is_root());
        nearest.map(|(group, _)| group.as_str()).or_else(|| groups_around(path).next()).unwrap_or("/")
    }

    /// Returns what each share group holds, if it holds anything. Best-effort tasks do not count.
    pub fn shares(&self) -> &OrdMap<GroupId, Resources> {
        &self.holdings.shares
    }

    /// Returns what the tasks of a share group hold. It is compared with the guarantee.
    pub fn share_of(&self, group: &GroupId) -> Resources {
        self.holdings.shares.get(group).copied().unwrap_or_default()
    }

    /// Returns what the runs of each submitter hold in each share group, if they hold anything.
    pub fn shares_of_submitters(&self) -> &OrdMap<Account, Resources> {
        &self.holdings.of_submitters
    }

    /// Returns the guarantee of a share group, with 0 for what is not guaranteed.
    pub fn guarantee_of(&self, group: &GroupId) -> Resources {
        self.quotas().get(group).map(Quota::guaranteed).unwrap_or_default()
    }

    /// Returns what all tasks in a group with a quota hold, at any depth. It is compared with the maximum.
    pub fn held_by(&self, group: &GroupId) -> Resources {
        let held = self.holdings.in_quotas.get(group).filter(|_| !mutants::is_enabled(Mutant::IgnoreMaximum));
        held.copied().unwrap_or_default()
    }

    /// Returns what all agents have that are not lost.
    pub fn capacity(&self) -> Resources {
        self.holdings.capacity
    }

    /// Returns what the apps in a group hold that have at least this priority: the part of its maximum that work with that
    /// priority gets neither by waiting nor by evicting.
    pub fn held_by_services(&self, group: &GroupId, priority: i32) -> Resources {
        let apps = below(&self.apps, group.as_str()).chain(self.apps.get_key_value(group.as_str()));
        let lasting = apps.filter(|(_, entry)| entry.app.priority >= priority);
        lasting.fold(Resources::default(), |sum, (id, entry)| {
            let summary = entry.task_summary;
            if summary.outdated > 0 || !entry.unsettled.is_empty() {
                return self.tasks_of(id).fold(sum, |sum, task| sum.plus(&task.app.resources_with_volumes()));
            }
            let each = entry.app.resources_with_volumes();
            sum.zip(&each, |sum, each| sum.saturating_add(each.saturating_mul(summary.total.into())))
        })
    }

    /// Returns the outermost group whose maximum leaves an app or a run no room for `needed`.
    pub fn group_at_maximum(&self, owner: &Owner, needed: &Resources) -> Option<&GroupId> {
        let path = path_of(owner);
        let mut quotas = self.quotas_around(&path);
        let full = quotas.find(|(group, quota)| !needed.fits(&quota.allowed().minus(&self.held_by(group))));
        full.map(|(group, _)| group)
    }

    /// Whether the maxima allow one more task of this definition.
    pub(crate) fn is_under_maximum(&self, owner: impl FnOnce() -> Owner, definition: &App) -> bool {
        self.quotas().is_empty()
            || self.group_at_maximum(&owner(), &definition.resources_with_volumes()).is_none()
    }

    /// Counts what a task holds, or stops counting it.
    pub(crate) fn count_holding(&mut self, task: &Task, is_there: bool) {
        let (path, amount) = (path_of(&task.id.instance.owner), task.app.resources_with_volumes());
        let mut holdings = std::mem::take(&mut self.holdings);
        if !task.app.best_effort {
            change_sum(&mut holdings.shares, self.share_path(&path), &amount, is_there);
        }
        for (group, _) in self.quotas_around(&path) {
            change_sum(&mut holdings.in_quotas, group.as_str(), &amount, is_there);
        }
        if let Some(name) = self.submitter_of(&task.id.instance.owner) {
            let account = (self.share_group_at(&path), name.clone());
            let sum =
                changed(&holdings.of_submitters.remove(&account).unwrap_or_default(), &amount, is_there);
            holdings.of_submitters.extend((sum != Resources::default()).then_some((account, sum)));
        }
        self.holdings = holdings;
    }

    /// Counts the capacity of an agent unless it is lost, or stops counting it.
    pub(crate) fn count_capacity(&mut self, agent: &Agent, is_there: bool) {
        if agent.presence == Presence::NotLost {
            self.holdings.capacity = changed(&self.holdings.capacity, &agent.info.capacity, is_there);
        }
    }

    /// Sets or removes a quota. The tasks of a group that gets its first one, or loses it, are counted anew.
    pub(crate) fn put_quota(&mut self, group: &GroupId, quota: Option<Quota>) {
        let stays = self.quotas().contains_key(group) == quota.is_some();
        let tasks = if stays { Vec::new() } else { self.tasks_in(group) };
        tasks.iter().for_each(|task| self.count_holding(task, false));
        match quota {
            Some(quota) => self.access.quotas.insert(group.clone(), quota),
            None => self.access.quotas.remove(group),
        };
        tasks.iter().for_each(|task| self.count_holding(task, true));
    }

    /// Returns the tasks in a group, at any depth.
    fn tasks_in(&self, group: &GroupId) -> Vec<Arc<Task>> {
        if group.is_root() {
            return self.tasks.values().cloned().collect();
        }
        let apps = below(&self.apps, group.as_str()).chain(self.apps.get_key_value(group.as_str()));
        let prefix = group.as_str()[1..].replace('/', ".");
        let runs = JobId::parse(&prefix).into_iter().flat_map(|job| self.runs.range(RunId::lowest(job)..));
        let runs = runs.map(|(run, _)| run).take_while(|run| run.job.as_str().starts_with(&prefix));
        let of_runs =
            runs.filter(|run| group.contains(&run.job.path())).flat_map(|run| self.tasks_of_run(run));
        apps.flat_map(|(app, _)| self.tasks_of(app)).chain(of_runs).cloned().collect()
    }
}
