//! The one verdict on a change of apps: whether it goes on, has succeeded or has failed, and because of which app. Pure.
//!
//! REST, the CLI and the web UI all show what [`outcome`] returns. A change is known by its version, which its deployment and the
//! definitions that it stores have too. The verdict is derived anew each time, so any master gives the same one.
//!
//! | Situation | Who judges | Verdict |
//! |---|---|---|
//! | Its deployment runs | `deploying` | It goes on, unless it waits for a person or an app keeps failing |
//! | A later change has an app | `superseded` | What had become of that app until then, or its rollback |
//! | Its deployment is over | `watching` | It has succeeded once every app is proven, and failed if one doesn't get there |
//! | Every app is proven | `reachable` | It has succeeded, unless visitors can't get at it |
//! | In each of these | `bad_release` | It has failed if its visitors get errors or its tasks crash later, and goes on while that is in doubt |
//!
//! The end of a deployment proves little: with nothing to replace, it ends as soon as the new tasks run, and they may crash a moment
//! later. Hence the third row.
//!
//! A change may name apps that it leaves as they are. These have to run well too, and an earlier deployment that still changes them
//! stands in for the change's own. The services of a Compose project get more patience than other apps, because they often crash
//! until another one is up (`failures`).
//!
//! REST derives the verdict again after each log entry and streams its changes (`handlers/outcomes.rs`), as it does for a run, so
//! no client polls. Alerts come from the problems, which have the same causes. Every rollback is a release of its group, so the
//! list of releases, `status` and the alerts know of it from one record.

mod bad_release;
mod deploying;
mod ending;
mod failures;
mod reachable;
mod stages;
mod superseded;
mod watching;
mod words;

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AppId, DeploymentId, GroupId};
use base::time::Timestamp;
use planner::bad_releases::TrialReports;
use state::agent_condition::ObservedConditions;
use state::{AppEntry, Deployment, GroupRelease, State, TaskFailure};

use crate::measured::visitor_errors::FailingRoutes;
use crate::waits::{QueueReports, Wait, deployment_waits};
pub use bad_release::steps_for_bad_releases;
pub use ending::Ending;
pub use stages::AppStage;
pub use words::Words;

/// The change to judge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The version that the masters have answered it with.
    pub version: Timestamp,
    /// The apps that have to run.
    pub apps: Vec<AppId>,
    /// The apps that have to be gone.
    pub removed: Vec<AppId>,
    /// The Compose project that it is a release of.
    pub project: Option<GroupId>,
    /// Whether the masters have no record of the version, as when a recovery has lost the change.
    pub is_unknown: bool,
}

/// How long somebody is willing to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// After so many failures of one app, the change has failed. With 0 it goes on for as long as its deployment does.
    pub failures_max: u32,
    /// For so long visitors must have used the new tasks without errors.
    pub visitors_millis: u64,
}

impl Default for Patience {
    fn default() -> Self {
        Self { failures_max: 3, visitors_millis: 0 }
    }
}

/// What a master knows besides the state.
#[derive(Clone, Copy)]
pub struct Observed<'a> {
    /// Why tasks find no agent.
    pub reports: &'a QueueReports,
    /// Which agents are silent.
    pub agents: &'a ObservedConditions,
    /// The apps whose visitors get errors.
    pub failing_routes: &'a FailingRoutes,
    /// How recent changes fare with visitors.
    pub trials: &'a TrialReports,
    /// How the deployment has ended, if the master still has its last event.
    pub ending: Option<&'a Ending>,
    /// The apps with stopped containers that the release is about to start.
    pub starting: &'a BTreeSet<AppId>,
    /// Says why a route of an app is not served.
    pub unserved: &'a dyn Fn(&AppId) -> Option<String>,
}

/// How a change stands.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// Its deployment runs.
    Deploying,
    /// Its deployment is over, and tasks have not served for long enough yet.
    Watching,
    /// Its tasks serve, and visitors have not used them for long enough yet.
    WatchingVisitors,
    /// This app has made it fail, and the leader is about to record that or to roll it back.
    Concluding(AppId),
    /// The canaries of this app wait for a person.
    Canaries(AppId),
    /// Every app serves by its new definition.
    Complete,
    /// It was complete, and another change has followed.
    Followed,
    /// It has altered nothing, and every app serves.
    Unchanged,
    /// A person has cancelled its deployment.
    Cancelled,
    /// Another change has taken the place of its deployment.
    Replaced,
    /// This master doesn't know the change, or what had become of its apps before they were removed.
    Unknown,
    /// An app is to blame.
    Failed(Failure),
}

/// The app that has made a change fail.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// What has happened.
    pub kind: FailureKind,
    /// The app.
    pub app: AppId,
    /// Why, in words.
    pub cause: String,
}

/// The ways in which a change fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The failure of a new task has stopped the deployment.
    Stopped,
    /// The masters have rolled the change back.
    Reverted,
    /// The app has failed so many times during the deployment.
    Failing(u32),
    /// No agent can ever give a task what it asks for.
    Blocked,
    /// A task has used up the retries of its health check, and `keepUnhealthy` keeps it.
    Unhealthy,
    /// A task has failed that `restart` does not start again.
    Exited,
    /// The deployment is over, and tasks end soon after their start.
    Unstable,
    /// The deployment is over, and tasks are missing.
    Incomplete,
    /// All tasks of an unchanged service are on machines that don't respond.
    Unreachable,
    /// The app runs, but a route doesn't lead to it.
    Unserved,
    /// The app runs, but its visitors get errors.
    Errors,
}

/// The verdict on a change, with the state of each app.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The verdict.
    pub verdict: Verdict,
    /// The deployment that carries the change out, or did.
    pub deployment: Option<DeploymentId>,
    /// What that waits for.
    pub waits: Vec<Wait>,
    /// The apps of the change, those that it removes last.
    pub apps: Vec<(AppId, AppStage)>,
    /// The verdict for people.
    pub words: Words,
}

impl Verdict {
    /// Whether it may still change without anybody doing anything.
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Deploying | Self::Watching | Self::WatchingVisitors | Self::Concluding(_))
    }

    /// Whether the change has done all that it was asked to.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Complete | Self::Followed | Self::Unchanged)
    }

    /// Returns the failure, if an app is to blame.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Failed(failure) => Some(failure),
            _ => None,
        }
    }
}

impl Change {
    /// Returns the change with this version, as far as it concerns the app or the group at `path`. Without a version it is the latest
    /// one there that somebody has asked for, so an automatic rollback stands for the change that it has taken back. `None` if there is nothing at that path.
    pub fn at(state: &State, path: &str, version: Option<Timestamp>) -> Option<Self> {
        let group = GroupId::parse(path).ok()?;
        let is_below = |app: &&AppId| app.as_str() == group.as_str() || group.contains(app.as_str());
        let entries = state.app_by_path(group.as_str()).into_iter().chain(state.apps_below(group.as_str()));
        let entries = Vec::from_iter(entries.filter(|entry| !entry.app.start_on_attach));
        let running = state.deployments.values().filter(|one| one.actions().any(|it| is_below(&&it.app)));
        let running = Vec::from_iter(running);

        let versions =
            entries.iter().map(|entry| entry.app.version).chain(running.iter().map(|one| one.version));
        let releases = match state.app_by_path(group.as_str()) {
            Some(entry) => state.releases_of_group(&GroupId::of_app(&entry.app.id)),
            None => state.releases_of_group(&group),
        };
        let version = match version {
            Some(version) => version,
            None => {
                let latest = versions.max()?;
                taken_back(releases, &entries, latest).unwrap_or(latest)
            }
        };
        let existed = entries.iter().filter(|entry| entry.definition_in_force(version).is_some());
        let own = running.iter().filter(|one| one.version == version).flat_map(|one| one.actions());
        let removed = own.map(|action| &action.app).filter(is_below).filter(|app| state.app(app).is_none());

        Some(Self {
            version,
            apps: existed
                .map(|entry| entry.app.id.clone())
                .chain(added_and_rolled_back(state, releases, version).filter(|app| is_below(&app)))
                .collect(),
            removed: removed.cloned().collect(),
            project: state.project_name(group.as_str()).map(|_| group.clone()),
            is_unknown: false,
        })
    }

    fn all_apps(&self) -> impl Iterator<Item = &AppId> {
        self.apps.iter().chain(&self.removed)
    }
}

/// Returns the version of the change that the masters have rolled back, if nothing has changed these apps since.
fn taken_back(
    releases: &[Arc<GroupRelease>],
    apps: &[&Arc<AppEntry>],
    latest: Timestamp,
) -> Option<Timestamp> {
    let (last, earlier) = releases.split_last()?;
    if !last.is_automatic() || last.version < latest {
        return None;
    }
    let restored = apps.iter().filter(|entry| entry.app.version == last.version);
    let before =
        restored.filter_map(|entry| entry.versions.timestamps().rfind(|it| *it < last.version)).max();

    // A rollback that has only removed apps has left no version in the others.
    let only_removed = earlier.last().filter(|failed| failed.definitions().any(|app| !last.has_app(&app.id)));
    before.or(only_removed.map(|failed| failed.version))
}

/// Returns the apps that the release with this version has added, and that its automatic rollback has removed again.
fn added_and_rolled_back<'s>(
    state: &'s State,
    releases: &'s [Arc<GroupRelease>],
    version: Timestamp,
) -> impl Iterator<Item = AppId> + 's {
    let pair = releases.windows(2).find(|pair| pair[0].version == version && pair[1].is_automatic());
    let apps = pair.into_iter().flat_map(|pair| pair[0].definitions());
    apps.filter(move |app| app.version == version && state.app(&app.id).is_none()).map(|app| app.id.clone())
}

/// Judges a change at `now`.
pub fn outcome(
    state: &State,
    change: &Change,
    patience: Patience,
    observed: Observed<'_>,
    now: Timestamp,
) -> Outcome {
    let case = Case::new(state, change, patience, observed, now);
    let (verdict, waits, mut apps) = case.judge();
    let mut verdict = bad_release::review(&case, verdict);
    if let Verdict::Failed(failure) = &mut verdict {
        if mutants::is_enabled(mutants::Mutant::BlameFirstApp) {
            failure.app = change.all_apps().next().unwrap_or(&failure.app).clone();
        }
        let failed = apps.iter_mut().filter(|(app, _)| *app == failure.app);
        failed.for_each(|(_, stage)| *stage = AppStage::Failed);
    }

    let deployment = case.deployment.map(|running| running.id).or(observed.ending.map(|ending| ending.id));
    let words = words::of(&case, &verdict, deployment);
    Outcome { verdict, deployment, waits, apps, words }
}

/// All that a verdict is derived from.
struct Case<'a> {
    state: &'a State,
    change: &'a Change,
    patience: Patience,
    observed: Observed<'a>,
    now: Timestamp,
    deployment: Option<&'a Arc<Deployment>>,
}

impl<'a> Case<'a> {
    fn new(
        state: &'a State,
        change: &'a Change,
        patience: Patience,
        observed: Observed<'a>,
        now: Timestamp,
    ) -> Self {
        Self { state, change, patience, observed, now, deployment: running_deployment(state, change) }
    }

    /// Returns the verdict by the deployment and the tasks, what the deployment waits for, and how far each app is.
    fn judge(&self) -> (Verdict, Vec<Wait>, Vec<(AppId, AppStage)>) {
        let Self { state, observed, now, .. } = *self;
        let apps = stages::of_all(self);
        let Some(deployment) = self.deployment else {
            return (after_deployment(self, &apps), Vec::new(), apps);
        };

        let waits = deployment_waits(state, deployment, observed.reports, now).into_iter();
        let waits = Vec::from_iter(waits.map(|wait| wait.with_agent(state, observed.agents, now)));
        (deploying::verdict(self, deployment, &waits, &apps), waits, apps)
    }

    /// Returns the apps that still have the definition which the change gave or left them.
    fn current_apps(&self) -> impl Iterator<Item = &'a Arc<AppEntry>> + use<'a> {
        let (state, version) = (self.state, self.change.version);
        self.change
            .apps
            .iter()
            .filter_map(|app| state.app(app))
            .filter(move |entry| entry.app.version <= version)
    }

    fn is_project(&self) -> bool {
        self.change.project.is_some()
    }
}

fn failed(kind: FailureKind, app: &AppId, cause: impl ToString) -> Verdict {
    Verdict::Failed(Failure { kind, app: app.clone(), cause: cause.to_string() })
}

fn failed_by(kind: FailureKind, app: &AppId, failure: &TaskFailure) -> Verdict {
    failed(kind, app, failure.reason())
}

/// Returns the deployment of the change, what is left of it, or an earlier one that still changes its apps.
fn running_deployment<'s>(state: &'s State, change: &Change) -> Option<&'s Arc<Deployment>> {
    let holders = change.all_apps().filter_map(|app| state.deployment_of(app));
    holders
        .filter(|deployment| deployment.version <= change.version)
        .max_by_key(|deployment| deployment.version)
}

fn after_deployment(case: &Case<'_>, apps: &[(AppId, AppStage)]) -> Verdict {
    if case.change.is_unknown && case.observed.ending.is_none_or(|it| it.version != case.change.version) {
        return Verdict::Unknown;
    }
    let earlier = superseded::verdict(case);
    if let Some(verdict) = earlier.clone().filter(|verdict| !verdict.is_success()) {
        return verdict;
    }
    if let Some(verdict) = watching::verdict(case, apps).or_else(|| reachable::verdict(case, apps)) {
        return verdict;
    }

    let version = case.change.version;
    let has_waited_for_another = case.observed.ending.is_some_and(|ending| ending.version < version);
    let is_unchanged = case.change.removed.is_empty()
        && !has_waited_for_another
        && case.current_apps().all(|entry| entry.app.version < version);
    earlier.unwrap_or(if is_unchanged { Verdict::Unchanged } else { Verdict::Complete })
}
