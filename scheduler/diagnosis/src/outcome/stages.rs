//! How far each app of a change is.

use base::ids::AppId;
use state::{AppEntry, Condition};

use super::{Case, failures};

/// How far an app is. The first five are those of an app that is proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum AppStage {
    /// Its new tasks pass their health checks.
    Healthy,
    /// Its new tasks run, and it has no health checks.
    Started,
    /// The change has left it running as it was.
    Running,
    /// Its tasks have completed.
    Exited,
    /// It has no instances.
    Created,
    /// It runs on a schedule.
    Scheduled,
    /// It is gone, as the change wants.
    Removed,
    /// A later change has it.
    Superseded,
    /// The change has left it as it was, and all its tasks are on machines that don't respond.
    Unreachable,
    /// It has no task yet.
    Waiting,
    /// Its tasks have not served for long enough yet.
    Starting,
    /// A task has crashed since the change, and the app is not proven.
    Restarting,
    /// It is being removed.
    Stopping,
    /// It has made the change fail.
    Failed,
}

impl AppStage {
    /// Returns the word that the API, the pages and the metrics show.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether the change needs nothing more of the app.
    pub fn is_done(self) -> bool {
        !matches!(
            self,
            Self::Unreachable
                | Self::Waiting
                | Self::Starting
                | Self::Restarting
                | Self::Stopping
                | Self::Failed
        )
    }
}

pub(super) fn of_all(case: &Case<'_>) -> Vec<(AppId, AppStage)> {
    let Case { state, change, .. } = case;
    let mut stages = Vec::new();

    for app in &change.apps {
        let entry = state.app(app).filter(|entry| entry.app.version <= change.version);
        stages.push((app.clone(), entry.map_or(AppStage::Superseded, |entry| of_app(case, entry))));
    }
    for app in &change.removed {
        let stage = match state.app(app) {
            Some(_) => AppStage::Superseded,
            None if case.deployment.is_some() && state.deployment_of(app).is_some() => AppStage::Stopping,
            None => AppStage::Removed,
        };
        stages.push((app.clone(), stage));
    }
    stages
}

fn of_app(case: &Case<'_>, entry: &AppEntry) -> AppStage {
    let (state, app) = (case.state, &entry.app);
    if case.observed.starting.contains(&app.id) {
        return AppStage::Starting;
    }
    if !state.is_proven(entry, case.now) {
        return if failures::last_crash(case, entry).is_some() && entry.finished().total() == 0 {
            AppStage::Restarting
        } else if entry.task_summary.current == 0 {
            AppStage::Waiting
        } else {
            AppStage::Starting
        };
    }

    if app.instances == 0 {
        return AppStage::Created;
    }
    if app.schedule.is_some() {
        return AppStage::Scheduled;
    }
    if state.finished_or_kept(entry).succeeded >= app.instances {
        return AppStage::Exited;
    }

    let running = || state.tasks_of(&app.id).filter(|task| task.condition == Condition::Running);
    let age_millis = case.now.millis_since(case.change.version);
    let has_started_since = running().any(|task| task.served_millis(case.now) <= Some(age_millis));
    if app.version == case.change.version || has_started_since {
        if app.health_checks.is_empty() { AppStage::Started } else { AppStage::Healthy }
    } else if running().all(|task| case.observed.agents.silent_seconds(&task.agent).is_some()) {
        AppStage::Unreachable
    } else {
        AppStage::Running
    }
}
