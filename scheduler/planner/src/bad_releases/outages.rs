//! Finds the outages that explain errors and crashes as well as a change does.

use std::sync::Arc;

use base::ids::GroupId;
use base::time::Timestamp;
use state::agent_condition::AgentConditions;
use state::{AppEntry, State, Task};

/// Returns the apps that an app may call, and the app itself: those in its group that keep running, and its dependencies.
pub(super) fn services_around<'s>(state: &'s State, entry: &'s AppEntry) -> Vec<&'s AppEntry> {
    let group = GroupId::of_app(&entry.app.id);
    let mut around = vec![entry];
    if !group.is_root() {
        around.extend(state.apps_in(group.as_str()).map(Arc::as_ref).filter(|it| it.app.id != entry.app.id));
    }
    let named = entry.app.dependencies.iter().filter_map(|path| state.app_by_path(path));
    around
        .extend(named.map(Arc::as_ref).filter(|it| group.is_root() || GroupId::of_app(&it.app.id) != group));

    around.retain(|it| !it.app.run_to_completion && it.app.schedule.is_none() && !it.app.start_on_attach);
    around
}

/// Whether an app is cut off from something that it needs, or has been since the change. That is so if a machine of its group's
/// tasks doesn't respond, or if the change has left a database or a dependency alone, and that has not served all along.
///
/// The outage counts even when it is over: a database may have come back with other data, and then a person has to decide.
pub(super) fn is_disturbed(
    state: &State,
    agents: &AgentConditions,
    entry: &AppEntry,
    change: Timestamp,
    now: Timestamp,
) -> bool {
    let is_away = |task: &Arc<Task>| {
        let is_silent = agents.get(&task.agent).is_some_and(|agent| agent.is_silent_or_disconnected());
        task.fills_instance() && (is_silent || task.is_unreachable())
    };
    let has_served_all_along =
        |task: &Arc<Task>| task.is_serving() && task.served_millis(now) >= Some(now.millis_since(change));

    services_around(state, entry).into_iter().any(|service| {
        let app = &service.app;
        let is_needed = app.has_local_data() || entry.app.dependencies.iter().any(|it| it == app.id.as_str());
        let was_left_alone = app.id != entry.app.id && app.config_version() != change;
        let was_wanted = service.unfinished_instances() > 0 || app.version > change;

        state.tasks_of(&app.id).any(is_away)
            || is_needed && was_left_alone && was_wanted && !state.tasks_of(&app.id).any(has_served_all_along)
    })
}
