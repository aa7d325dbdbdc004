//! Compose projects. A project is a top-level group, and its services are the apps in it that have Compose's labels. Only this file
//! reads them to that end: clients get projects from the REST API.

use std::sync::Arc;

use spec::app::App;
use spec::wire::RestartStage;

use super::definition_changes::{ChangeKind, compare};
use crate::model::{AppEntry, Condition, Deploy, PROJECT_LABEL, State, Task};

const SERVICE_LABEL: &str = "com.docker.compose.service";

impl AppEntry {
    /// Returns the name of the project that the app is a service of, or a command of `compose run` in.
    pub fn project_name(&self) -> Option<&str> {
        self.app.labels.get(PROJECT_LABEL).map(String::as_str)
    }

    /// Returns the name of the service that the app runs, or else the last part of its id.
    pub fn service_name(&self) -> &str {
        let id = self.app.id.as_str();
        self.app.labels.get(SERVICE_LABEL).map_or_else(|| id.rsplit('/').next().unwrap_or(id), String::as_str)
    }

    /// Whether a definition differs from the current one in nothing but its version.
    pub fn has_same_definition(&self, other: &App) -> bool {
        compare(&mut other.clone(), &self.app) == ChangeKind::Unchanged
    }
}

impl Deploy {
    /// Restarts an app, unless the change gives it another definition anyway.
    pub(crate) fn restart_unless_changed(&mut self, entry: &AppEntry) {
        let id = &entry.app.id;
        let is_changed =
            self.put.iter().any(|put| put.app.0.id == *id && !entry.has_same_definition(&put.app.0));
        if !is_changed && !self.restart.contains(id) && !self.remove.contains(id) {
            self.put.retain(|put| put.app.0.id != *id);
            self.restart.push(id.clone());
        }
    }
}

impl State {
    /// Returns the name of the Compose project that a group holds.
    pub fn project_name(&self, group: &str) -> Option<&str> {
        if group == "/" || group.rfind('/') != Some(0) {
            return None;
        }
        self.apps_in(group).find_map(|entry| entry.project_name())
    }

    /// Returns the tasks of an app whose containers are stopped, unless they are about to be replaced.
    pub fn stopped_containers<'s>(&'s self, entry: &'s AppEntry) -> impl Iterator<Item = &'s Arc<Task>> {
        self.tasks_of(&entry.app.id).filter(|task| {
            task.restart_stage() == RestartStage::Stopped
                && task.condition != Condition::Killing
                && !task.is_outdated(&entry.app)
        })
    }
}
