//! The containers of a pod or a job, as `status`, `logs` and `exec` name and choose them.

use api::{AppOutline, ContainerState, JobInfo, OneApp, TaskPhase};
use base::ids::TaskId;
use client::{MasterClient, app_path};
use serde_json::Value;
use spec::task::template::{ContainerRole, MAIN_CONTAINER};

use crate::lookups::jobs::run_id;
use crate::output::terminal;

/// A container in a definition.
#[derive(Debug)]
pub struct OutlineContainer {
    pub name: String,
    pub role: ContainerRole,
    /// Its image, or else its command.
    pub runs: String,
}

impl OutlineContainer {
    pub fn is_main(&self) -> bool {
        self.role == ContainerRole::Main
    }

    pub fn kind(&self) -> &'static str {
        match self.role {
            ContainerRole::Init => "init",
            ContainerRole::Main => "main",
            ContainerRole::Sidecar => "sidecar",
        }
    }
}

fn listed(list: &Value, role: ContainerRole) -> impl Iterator<Item = OutlineContainer> {
    list.as_array().into_iter().flatten().map(move |container| {
        let command = &container["exec"]["command"];
        let argv = command["argv"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let runs = container["image"]["id"].as_str().or(command["shell"].as_str());
        OutlineContainer {
            name: container["name"].as_str().unwrap_or_default().to_owned(),
            role,
            runs: runs.map_or_else(|| argv.collect::<Vec<_>>().join(" "), str::to_owned),
        }
    })
}

/// Returns the containers of a pod with the main ones after the init containers; none for an app.
pub fn of_pod(app: &AppOutline) -> Vec<OutlineContainer> {
    let lists = [
        ("initContainers", ContainerRole::Init),
        ("containers", ContainerRole::Main),
        ("sidecars", ContainerRole::Sidecar),
    ];
    lists.into_iter().flat_map(|(key, role)| listed(&app.pod[key], role)).collect()
}

fn of_job(job: &JobInfo) -> Vec<OutlineContainer> {
    let run = &job.definition["run"];
    let main =
        OutlineContainer { name: MAIN_CONTAINER.to_owned(), role: ContainerRole::Main, runs: String::new() };
    listed(&run["initContainers"], ContainerRole::Init)
        .chain([main])
        .chain(listed(&run["sidecars"], ContainerRole::Sidecar))
        .collect()
}

/// Returns the containers of what a task or a run belongs to; none if the masters do not know it any more.
pub async fn of_owner(master: &MasterClient, id: &str) -> Vec<OutlineContainer> {
    let task: Option<TaskId> = id.parse().ok();
    if let Some(app) = task.as_ref().and_then(TaskId::app) {
        let found = master.get::<OneApp<AppOutline>>(&app_path(app.as_str())).await;
        return found.map(|found| of_pod(&found.app.definition)).unwrap_or_default();
    }
    let Some(run) = task.map_or_else(|| run_id(id), |task| task.run().cloned()) else { return Vec::new() };
    master.get(&format!("/v1/jobs/{}", run.job)).await.map(|job| of_job(&job)).unwrap_or_default()
}

/// Says which container is used and names the others, if there are any. Without `chosen`, it is the masters' default.
pub(crate) fn print_choice(containers: &[OutlineContainer], chosen: Option<&str>) {
    choice(containers, chosen).iter().for_each(|line| terminal::print_error(line));
}

fn choice(containers: &[OutlineContainer], chosen: Option<&str>) -> Option<String> {
    let chosen = chosen.or(containers.iter().find(|one| one.is_main()).map(|one| one.name.as_str()))?;
    let others = containers.iter().map(|one| one.name.as_str()).filter(|name| *name != chosen);
    let others = others.collect::<Vec<_>>().join(", ");
    (!others.is_empty()).then(|| format!("using container {chosen}; --container selects another: {others}"))
}

/// Returns the state of the named container, or else that of its task. Init containers run while their task is still starting.
pub fn state_of(task: TaskPhase, containers: &[ContainerState], name: Option<&str>) -> TaskPhase {
    containers.iter().find(|one| Some(one.name.as_str()) == name).map_or(task, ContainerState::state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn the_hint_names_the_first_main_container_and_the_others() {
        let pod = of_pod(&typed!({"pod": {
            "initContainers": [{"name": "setup"}], "containers": [{"name": "web"}, {"name": "log"}],
        }}));
        let job = of_job(&typed!({"run": {"sidecars": [{"name": "proxy"}]}}));
        for (containers, chosen, expected) in [
            (&pod, None, "using container web; --container selects another: setup, log"),
            (&pod, Some("setup"), "using container setup; --container selects another: web, log"),
            (&job, None, "using container main; --container selects another: proxy"),
        ] {
            assert_eq!(choice(containers, chosen).as_deref(), Some(expected));
        }
        assert_eq!(choice(&of_job(&typed!({"run": {"cmd": "date"}})), None), None);
        assert_eq!(choice(&of_pod(&typed!({"cmd": "date"})), None), None);
    }
}
