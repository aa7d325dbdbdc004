//! Compose projects, from the apps of their groups.

use api::{AppInfo, ProjectInfo, ServiceInfo, ServiceSchedule};
use base::ids::GroupId;
use base::time::Timestamp;
use diagnosis::problems::SilentTasks;
use state::{AppEntry, State};

use super::app::app_info;
use super::task::task_info;
use crate::request::embed::{AppEmbed, FieldSet};

/// Describes the services of a project, and their schedules.
pub fn project_info(
    state: &State,
    group: &GroupId,
    silent: &SilentTasks,
    fields: FieldSet,
    now: Timestamp,
) -> ProjectInfo {
    let fields = if fields.hides_values() { FieldSet::ExtendedWithoutValues } else { FieldSet::Extended };
    let name = state.project_name(group.as_str()).map(str::to_owned);
    let mut project = ProjectInfo { group: group.to_string(), name, ..ProjectInfo::default() };

    for entry in state.apps_below(group.as_str()) {
        let app = &entry.app;
        let own = if GroupId::of_app(&app.id) == *group { entry.project_name() } else { None };
        let Some(own) = own else {
            project.other_apps.push(app.id.to_string());
            continue;
        };

        let name = entry.service_name().to_owned();
        if let Some(schedule) = &app.schedule {
            project.schedules.push(ServiceSchedule {
                service: name.clone(),
                cron: schedule.cron.to_string(),
                timezone: schedule.timezone.clone(),
                next_at: entry.next_run_of(app),
            });
        }
        let app = app_with_tasks(state, entry, silent, fields, now);
        project.services.push(ServiceInfo {
            name,
            project: own.to_owned(),
            one_off: entry.app.start_on_attach,
            app,
        });
    }
    project
}

fn app_with_tasks(
    state: &State,
    entry: &AppEntry,
    silent: &SilentTasks,
    fields: FieldSet,
    now: Timestamp,
) -> AppInfo {
    let parts = AppEmbed { fields, ..AppEmbed::SINGLE };
    let shown = app_info(state, entry, parts, &silent.of_app(&entry.app.id), now);
    let app: AppInfo = serde_json::to_value(shown).and_then(serde_json::from_value).unwrap_or_default();

    let tasks = state.tasks_of(&entry.app.id).map(|task| task_info(state, task, None, fields));
    AppInfo { tasks: Some(tasks.collect()), ..app }
}
