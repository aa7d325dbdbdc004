//! Apps with `dependencyConditions` share a step of their deployment with their dependencies. Each is paused until its own
//! conditions hold, and only by its own failures.

use std::sync::Arc;

use base::ids::AppId;
use spec::app::DependencyCondition;

use crate::model::{AppEntry, Deployment, State, Task};

/// Number of dependencies that are examined, since each placement asks. A group may have many thousand apps.
const EXAMINED_MAX: usize = spec::limits::DEPENDENCIES_MAX;

impl State {
    /// Returns a dependency that the first task of an app's current configuration waits for. Once it has had one, it runs
    /// whatever becomes of its dependencies.
    pub fn unmet_dependency(&self, entry: &AppEntry) -> Option<&Arc<AppEntry>> {
        let conditions = entry.app.dependency_conditions.as_ref()?;
        let has_begun = entry.task_summary.current > 0 || entry.finished().total() > 0 || entry.has_failed();
        if has_begun || entry.has_stable_config() || entry.app.instances == 0 {
            return None;
        }
        let dependencies = conditions.iter().flat_map(|(path, condition)| {
            self.app_by_path(path).into_iter().chain(self.apps_below(path)).map(|app| (app, *condition))
        });
        dependencies
            .take(EXAMINED_MAX)
            .find(|(app, condition)| !self.meets(app, *condition))
            .map(|(app, _)| app)
    }

    fn meets(&self, dependency: &AppEntry, condition: DependencyCondition) -> bool {
        let app = &dependency.app;
        let (finished, counts): (u32, fn(&Task) -> bool) = match condition {
            DependencyCondition::Started => (dependency.finished().total(), |task| task.started_at.is_some()),
            DependencyCondition::Ready if app.run_to_completion => return !dependency.awaits_completion(),
            DependencyCondition::Ready => (dependency.finished().succeeded, Task::is_serving),
        };
        let settled = dependency.task_summary.settled - dependency.task_summary.settled_outdated;
        let others =
            self.unsettled_tasks(&app.id).into_iter().filter(|task| !task.is_outdated(app) && counts(task));
        // Some agents may have no room.
        let wanted = if app.per_agent { app.instances.min(1) } else { app.instances };
        settled as usize + finished as usize + others.count() >= wanted as usize
    }

    /// Whether a deployment replaces no task of this app because of a failure, or of another deployment.
    pub(in crate::model) fn pauses(&self, deployment: &Deployment, app: &AppId) -> bool {
        let Some(failure) = &deployment.failure else { return deployment.is_paused() };
        let goes_on =
            |entry: &Arc<AppEntry>| entry.app.dependency_conditions.is_some() && !entry.has_failed();
        deployment.awaited().is_some()
            || failure.task.app() == Some(app)
            || !self.app(app).is_some_and(goes_on)
    }
}
