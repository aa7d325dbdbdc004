//! Decides which sandboxes of ended tasks are deleted, and in which order. Pure.
//!
//! Users inspect the sandbox of a failed task, but an app that fails all day must neither fill the disk nor
//! displace what other apps have left. So apps with many sandboxes lose their oldest ones first. The newest
//! few of each app are deleted only when nothing else is left to delete. The failures of a job outlast its successes, of which
//! an array may have hundreds a second.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use base::time::Timestamp;
use system::disk_space::DiskPressure;

/// Most sandboxes of ended tasks that are kept of all apps together.
pub(crate) const SANDBOXES_KEPT_MAX: usize = 200;
/// The same for the jobs of each top-level group. It only bounds the agent's memory and its time to start.
const RUN_SANDBOXES_KEPT_MAX: usize = 5_000;
/// Longest time that they are kept: a week, as with Mesos' `--gc_delay`.
pub(crate) const SANDBOX_AGE_MILLIS_MAX: u64 = 7 * 24 * 3600 * 1000;
/// Number of sandboxes of each app that are deleted last.
const NEWEST_OF_APP: usize = 3;
/// Time for which the sandbox of a run is spared while the disk is only low on space, so that its results can be collected.
const COLLECTION_MILLIS: u64 = 10 * 60 * 1000;
/// Number of failures of a job that outlast its successes.
const PREFERRED_MAX: usize = SANDBOXES_KEPT_MAX / 2;

/// The sandboxes of ended tasks, by the name of their app.
#[derive(Debug, Default)]
pub(crate) struct SandboxRetention {
    apps: BTreeMap<String, AppSandboxes>,
}

/// The sandboxes of one app.
#[derive(Debug, Default)]
struct AppSandboxes {
    /// End time and name of each, the oldest first.
    ended: BTreeSet<(Timestamp, String)>,
    /// Whether the leader has ended the app's last task on this agent, as it does when the app is removed.
    has_left: bool,
    /// Names of the latest failures, the oldest first.
    preferred: VecDeque<String>,
}

impl AppSandboxes {
    /// Returns the top-level group of a job, which is empty for the root; `None` for an app.
    fn job_group(&self) -> Option<&str> {
        let (job, _) = self.ended.first()?.1.split_once("__")?;
        Some(job.split_once(['.', '_']).map_or("", |(group, _)| group))
    }

    /// Returns the sandbox that goes first when room is needed.
    fn least_wanted(&self) -> Option<&(Timestamp, String)> {
        let mut older = self.ended.iter().take(self.ended.len().saturating_sub(NEWEST_OF_APP));
        older.find(|(_, sandbox)| !self.preferred.contains(sandbox)).or(self.ended.first())
    }

    /// Rank of the oldest sandbox: the number of newer ones of the app, at most [`NEWEST_OF_APP`].
    fn rank(&self) -> usize {
        if self.has_left { NEWEST_OF_APP } else { (self.ended.len() - 1).min(NEWEST_OF_APP) }
    }
}

/// The name of the app in the name of a sandbox (`shop_web.instance-UUID._app.1`). The runs of a job
/// (`report__RUN.instance-UUID._app.1`) count as one app.
fn app_of(sandbox: &str) -> &str {
    let app = sandbox.split_once("__").or_else(|| sandbox.split_once(".instance-"));
    app.map_or(sandbox, |(app, _)| app)
}

impl SandboxRetention {
    /// Keeps the sandbox of an ended task for now. `has_left`: the leader has ended the app's last task on
    /// this agent.
    pub fn keep(&mut self, sandbox: String, ended_at: Timestamp, has_left: bool) {
        let app = self.apps.entry(app_of(&sandbox).to_owned()).or_default();
        app.has_left = has_left;
        app.ended.insert((ended_at, sandbox));
    }

    /// Keeps the sandbox of a failure for longer than the others of its job.
    pub fn prefer(&mut self, sandbox: String) {
        let Some(app) = self.apps.get_mut(app_of(&sandbox)) else { return };
        if app.preferred.len() >= PREFERRED_MAX {
            app.preferred.pop_front();
        }
        app.preferred.push_back(sandbox);
    }

    /// Returns the names of all sandboxes that are kept.
    pub fn sandboxes(&self) -> impl Iterator<Item = &String> {
        self.apps.values().flat_map(|app| &app.ended).map(|(_, sandbox)| sandbox)
    }

    /// Returns the names of the sandboxes that are deleted before the newest few of each app.
    pub fn surplus(&self) -> impl Iterator<Item = &String> {
        self.apps.values().flat_map(|app| {
            let spared = if app.has_left { 0 } else { NEWEST_OF_APP };
            let count = app.ended.len().saturating_sub(spared);
            app.ended.iter().take(count).map(|(_, sandbox)| sandbox)
        })
    }

    /// Returns the apps that have left, each as the names of its sandboxes contain it.
    pub(crate) fn left_apps(&self) -> impl Iterator<Item = &String> {
        self.apps.iter().filter(|(_, app)| app.has_left).map(|(name, _)| name)
    }

    /// Notes which of the apps had left before the agent was restarted.
    pub(crate) fn restore_left_apps(&mut self, left: &BTreeSet<String>) {
        for (name, app) in &mut self.apps {
            app.has_left = left.contains(name);
        }
    }

    /// Forgets a sandbox whose task turned out to be running.
    pub fn forget(&mut self, sandbox: &str) {
        if let Some(app) = self.apps.get_mut(app_of(sandbox)) {
            app.ended.retain(|(_, kept)| kept != sandbox);
            self.apps.retain(|_, app| !app.ended.is_empty());
        }
    }

    /// Removes and returns the sandbox that has to be deleted next, if any.
    pub(crate) fn next_deletion(&mut self, now: Timestamp, pressure: DiskPressure) -> Option<String> {
        let oldest = self.apps.iter().filter_map(|(app, of)| Some((of.ended.first()?, of.rank(), app)));
        let is_expired = |ended_at: Timestamp| now.millis_since(ended_at) >= SANDBOX_AGE_MILLIS_MAX;
        let expired =
            oldest.min_by_key(|(ended, rank, _)| (ended.0, *rank)).filter(|(ended, ..)| is_expired(ended.0));
        let next = expired.or_else(|| {
            let mut crowded = BTreeMap::<Option<&str>, usize>::new();
            self.apps
                .values()
                .for_each(|app| *crowded.entry(app.job_group()).or_default() += app.ended.len());
            crowded
                .retain(|group, count| *count > group.map_or(SANDBOXES_KEPT_MAX, |_| RUN_SANDBOXES_KEPT_MAX));
            let has_surplus = !crowded.is_empty();
            let spares_results = pressure == DiskPressure::Low && !has_surplus;
            let is_spared = |(ended_at, sandbox): &(Timestamp, String)| {
                spares_results && sandbox.contains("__") && now.millis_since(*ended_at) < COLLECTION_MILLIS
            };
            let candidates = self
                .apps
                .iter()
                .filter(|(_, of)| !has_surplus || crowded.contains_key(&of.job_group()))
                .filter_map(|(app, of)| Some((of.least_wanted()?, of.rank(), app)));
            let next = candidates
                .filter(|(ended, ..)| !is_spared(ended))
                .max_by_key(|(ended, rank, _)| (*rank, Reverse(ended.0)))?;
            let is_due = match pressure {
                DiskPressure::None => has_surplus,
                DiskPressure::Low => has_surplus || next.1 == NEWEST_OF_APP,
                DiskPressure::Critical => true,
            };
            is_due.then_some(next)
        });
        let (ended, app) = next.map(|(ended, _, app)| (ended.clone(), app.clone()))?;
        let sandboxes = self.apps.get_mut(&app)?;
        let (_, sandbox) = sandboxes.ended.take(&ended)?;
        if sandboxes.ended.is_empty() {
            self.apps.remove(&app);
        }
        Some(sandbox)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_results_of_a_stopped_run_outlast_a_low_disk_for_a_while() {
        let next = |millis, pressure| {
            let mut retention = SandboxRetention::default();
            retention.keep("train__1.instance-1._app.1".to_owned(), Timestamp::from_millis(0), true);
            retention.next_deletion(Timestamp::from_millis(millis), pressure).is_some()
        };
        assert!(!next(1, DiskPressure::Low));
        assert!(next(1, DiskPressure::Critical) && next(COLLECTION_MILLIS, DiskPressure::Low));
    }

    fn sandbox(app: &str, n: usize) -> String {
        format!("{app}.instance-00000000-0000-0000-0000-{n:012x}._app.1")
    }

    fn at(millis: usize) -> Timestamp {
        Timestamp::from_millis(millis as u64)
    }

    /// Sandboxes of these apps, which ended one after the other.
    fn kept(apps: &[&str]) -> SandboxRetention {
        let mut sandboxes = SandboxRetention::default();
        for (n, app) in apps.iter().enumerate() {
            sandboxes.keep(sandbox(app, n), at(n), false);
        }
        sandboxes
    }

    /// The numbers of the sandboxes that are deleted, in order.
    fn deleted(sandboxes: &mut SandboxRetention, now: usize, pressure: DiskPressure) -> Vec<usize> {
        let number = |name: String| usize::from_str_radix(&name[name.len() - 19..][..12], 16).unwrap();
        std::iter::from_fn(|| sandboxes.next_deletion(at(now), pressure)).map(number).collect()
    }

    #[test]
    fn by_number_and_by_age() {
        let mut apps = vec!["quiet"; 2];
        apps.extend(["loop"; SANDBOXES_KEPT_MAX]);
        let mut sandboxes = kept(&apps);
        assert_eq!(deleted(&mut sandboxes, 1000, DiskPressure::None), [2, 3], "not those of the quiet app");
        let week = SANDBOX_AGE_MILLIS_MAX as usize;
        assert_eq!(deleted(&mut sandboxes, week - 1, DiskPressure::None), [0; 0]);
        assert_eq!(deleted(&mut sandboxes, week + 4, DiskPressure::None), [0, 1, 4]);
        assert_eq!(deleted(&mut sandboxes, 2 * week, DiskPressure::None).len(), SANDBOXES_KEPT_MAX - 3);
        assert!(sandboxes.apps.is_empty());
    }

    #[test]
    fn a_sweep_displaces_only_the_sandboxes_of_its_own_group() {
        let mut apps = vec!["vision_night__1"; 6];
        apps.extend(vec!["nlp_sweep__1"; RUN_SANDBOXES_KEPT_MAX + 2]);
        assert_eq!(deleted(&mut kept(&apps), 10_000, DiskPressure::None), [6, 7]);
    }

    #[test]
    fn the_newest_few_of_each_app_go_last() {
        let apps = ["a", "a", "loop", "loop", "loop", "loop", "b", "loop"];
        let mut sandboxes = kept(&apps);
        assert_eq!(deleted(&mut sandboxes, 9, DiskPressure::None), [0; 0]);
        assert_eq!(sandboxes.surplus().collect::<Vec<_>>(), [&sandbox("loop", 2), &sandbox("loop", 3)]);
        assert_eq!(deleted(&mut sandboxes, 9, DiskPressure::Low), [2, 3]);
        assert_eq!(deleted(&mut sandboxes, 9, DiskPressure::Critical), [4, 0, 5, 1, 6, 7]);
    }

    #[test]
    fn all_runs_of_a_job_count_as_one_app() {
        let mut sandboxes = kept(&["report__1", "report__2", "report__3", "report__4", "report__5", "a"]);
        assert_eq!(deleted(&mut sandboxes, COLLECTION_MILLIS as usize + 100, DiskPressure::Low), [0, 1]);
    }

    #[test]
    fn an_app_that_has_left_keeps_nothing_when_space_is_short() {
        let mut sandboxes = kept(&["a", "a", "gone"]);
        sandboxes.keep(sandbox("gone", 3), at(3), true);
        assert_eq!(deleted(&mut sandboxes, 9, DiskPressure::None), [0; 0]);
        assert_eq!(deleted(&mut sandboxes, 9, DiskPressure::Low), [2, 3]);
        // The app runs here again.
        sandboxes.keep(sandbox("gone", 4), at(4), false);
        assert_eq!(deleted(&mut sandboxes, 9, DiskPressure::Low), [0; 0]);
        sandboxes.forget(&sandbox("gone", 4));
        assert_eq!(deleted(&mut sandboxes, 9, DiskPressure::Critical), [0, 1]);
    }

    #[test]
    fn the_failure_of_a_job_outlasts_later_successes() {
        let mut sandboxes = SandboxRetention::default();
        (0..6).for_each(|n| sandboxes.keep(sandbox("sweep", n), at(n), false));
        sandboxes.prefer(sandbox("sweep", 0));
        let deleted = [(); 3].map(|()| sandboxes.next_deletion(at(6), DiskPressure::Critical));
        assert_eq!(deleted, [1, 2, 0].map(|n| Some(sandbox("sweep", n))));
    }
}
