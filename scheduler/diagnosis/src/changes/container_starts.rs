//! The order in which a release starts the stopped containers of its services. Pure.

use std::collections::BTreeMap;

use base::ids::{AgentId, AppId, TaskId};
use spec::app::DependencyCondition;
use spec::wire::RestartStage;
use state::{AppEntry, State, Task};

/// The containers that have yet to start.
#[derive(Clone, Debug, Default)]
pub struct ContainerStarts {
    /// By app, each with how often it had been started before, and whether its agent has been asked.
    pending: BTreeMap<AppId, BTreeMap<TaskId, (u32, bool)>>,
    /// All apps that had stopped containers.
    all: Vec<AppId>,
}

/// The next thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartStep {
    /// Ask this agent to start a container.
    Start(TaskId, AgentId),
    /// Nothing of this app is left to start.
    Done(AppId),
    /// Ask again later.
    Wait,
}

fn starts_of(task: &Task) -> u32 {
    task.restarts().map_or(0, |restarts| restarts.starts)
}

/// Whether the tasks of an app have all ended without leaving containers, so that only a restart of the app runs it again. Nothing
/// waits for the completion of such a service, so it may be a server that was shut down.
pub fn has_ended(state: &State, entry: &AppEntry) -> bool {
    let app = &entry.app;
    app.instances > 0
        && entry.finished().succeeded >= app.instances
        && state.tasks_of(&app.id).next().is_none()
        && !app.run_to_completion
        && app.schedule.is_none()
}

impl ContainerStarts {
    /// Notes the containers that are stopped before a release. One that exits later has had its run.
    pub fn of(state: &State, apps: &[AppId]) -> Self {
        let mut starts = Self::default();
        for entry in apps.iter().filter_map(|app| state.app(app)).filter(|entry| entry.app.schedule.is_none())
        {
            let stopped =
                state.stopped_containers(entry).map(|task| (task.id.clone(), (starts_of(task), false)));
            let stopped = BTreeMap::from_iter(stopped);
            if !stopped.is_empty() {
                starts.pending.insert(entry.app.id.clone(), stopped);
                starts.all.push(entry.app.id.clone());
            }
        }
        starts
    }

    /// Returns the apps that are not done.
    pub fn apps(&self) -> impl Iterator<Item = &AppId> {
        self.pending.keys()
    }

    /// Stops waiting for a container.
    pub fn give_up(&mut self, task: &TaskId) {
        self.pending.values_mut().for_each(|tasks| _ = tasks.remove(task));
    }

    /// Returns the next step, and notes that it is taken.
    pub fn next_step(&mut self, state: &State) -> StartStep {
        for (app, tasks) in &mut self.pending {
            // The release may replace a task, or someone else start it.
            tasks.retain(|id, (before, _)| {
                let task = state.tasks.get(id).zip(state.app(app));
                task.is_some_and(|(task, entry)| {
                    task.restart_stage() == RestartStage::Stopped
                        && starts_of(task) == *before
                        && !task.is_outdated(&entry.app)
                })
            });
        }
        if let Some((app, _)) = self.pending.extract_if(.., |_, tasks| tasks.is_empty()).next() {
            return StartStep::Done(app);
        }

        let free = Vec::from_iter(self.apps().filter(|app| self.may_start(state, app)).cloned());
        for (_, tasks) in self.pending.iter_mut().filter(|(app, _)| free.contains(app)) {
            if let Some((id, (_, is_asked))) = tasks.iter_mut().find(|(_, (_, is_asked))| !is_asked)
                && let Some(task) = state.tasks.get(id)
            {
                *is_asked = true;
                return StartStep::Start(id.clone(), task.agent.clone());
            }
        }
        StartStep::Wait
    }

    /// Whether the services that an app depends on have started again, and are ready if it asks for that.
    fn may_start(&self, state: &State, app: &AppId) -> bool {
        let Some(entry) = state.app(app) else { return true };
        let needed = self
            .all
            .iter()
            .filter(|other| entry.app.dependencies.iter().any(|it| it.as_str() == other.as_str()));

        needed.filter_map(|other| state.app(other)).all(|other| {
            let id = &other.app.id;
            let condition = entry.app.dependency_conditions.as_ref().and_then(|all| all.get(id.as_str()));
            let serving =
                state.tasks_of(id).filter(|task| task.is_serving() && !other.app.run_to_completion).count();
            let is_ready = serving as u32 + state.finished_or_kept(other).succeeded >= other.app.instances;
            !self.pending.contains_key(id) && (is_ready || condition != Some(&DependencyCondition::Ready))
        })
    }
}
