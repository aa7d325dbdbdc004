//! What the cluster has of a project, and the table of `compose ps`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use api::{AppStatus, ProjectInfo, ProjectList, RouteInfo, RouteList, SecretList, TaskPhase, VolumeList};
use base::time::Timestamp;
use client::MasterClient;
use compose::translate::group_id;

use super::outline::{self, Service, ServiceOutline};
use super::services::DockerState;
use crate::args::{GREEN, Output, RED, WaitArgs, YELLOW};
use crate::lookups::apps::app_status;
use crate::lookups::ids::url_segment;
use crate::lookups::routes::maintenance_note;
use crate::output::cells::scheduled_state;
use crate::output::listing::Listing;
use crate::output::table::{paint, table, text};

/// How a removal waits: it does not queue behind a deployment, which may never end.
pub(crate) const REMOVAL: WaitArgs =
    WaitArgs { force: true, detach: false, timeout: Duration::from_secs(600) };

/// The apps in the group of a project.
#[derive(Default)]
pub struct DeployedProject {
    pub group: String,
    /// The apps that `up` has made, as the masters list them.
    pub services: Vec<Service>,
    /// Those that `run` has made.
    pub one_offs: Vec<Service>,
    pub has_other_apps: bool,
}

impl DeployedProject {
    /// Fails if the group belongs to a project with a similar name.
    pub async fn read(master: &MasterClient, project: &str) -> anyhow::Result<Self> {
        let group = group_id(project);
        let info: ProjectInfo = master.get(&format!("/v1/projects{group}")).await?;
        if let Some(other) = info.services.iter().find(|service| service.project != project) {
            bail!("the group {group} belongs to the project {}: choose a name with -p", other.project);
        }
        Self::of(info)
    }

    /// Reads all projects that the caller may see.
    pub async fn all(master: &MasterClient) -> anyhow::Result<Vec<Self>> {
        let ProjectList { projects } = master.get("/v1/projects").await?;
        projects.into_iter().map(Self::of).collect()
    }

    fn of(info: ProjectInfo) -> anyhow::Result<Self> {
        let has_other_apps = !info.other_apps.is_empty();
        let mut deployed =
            Self { group: info.group, services: Vec::new(), one_offs: Vec::new(), has_other_apps };
        for service in info.services {
            let list = if service.one_off { &mut deployed.one_offs } else { &mut deployed.services };
            list.push(outline::service(service)?);
        }
        Ok(deployed)
    }

    /// Returns the services, and what `run` has made of them.
    pub fn with_one_offs(&self) -> Vec<Service> {
        self.services.iter().chain(&self.one_offs).cloned().collect()
    }

    pub fn definitions(&self) -> impl Iterator<Item = &ServiceOutline> {
        self.services.iter().map(|service| &service.definition)
    }

    /// Returns the definition of the service whose app has this id.
    pub fn definition(&self, id: &str) -> Option<&ServiceOutline> {
        self.definitions().find(|app| app.id == id)
    }

    /// Returns the ids of the group's shared volumes, by their names.
    pub async fn volumes(&self, master: &MasterClient) -> anyhow::Result<BTreeMap<String, String>> {
        let VolumeList { volumes, .. } = master.get("/v1/volumes").await?;
        let own = volumes.into_iter().filter(|volume| volume.shared_by.is_some()).filter_map(|volume| {
            let (_, name) = volume.owner.rsplit_once('/').filter(|(group, _)| *group == self.group)?;
            Some((name.to_owned(), volume.task_id))
        });
        Ok(own.collect())
    }

    pub async fn routes(&self, master: &MasterClient) -> anyhow::Result<Vec<RouteInfo>> {
        Ok(master.get::<RouteList>(&format!("/v1/routes?id={}", url_segment(&self.group))).await?.routes)
    }
}

/// Lists the secrets that the caller may use.
pub async fn secrets(master: &MasterClient) -> anyhow::Result<SecretList> {
    Ok(master.get("/v1/secrets").await?)
}

/// Lists the services.
pub async fn list(
    master: &MasterClient,
    output: Output,
    deployed: DeployedProject,
) -> anyhow::Result<Listing> {
    if output == Output::Json {
        return Ok(Listing::Json(deployed.definitions().map(|app| app.document.clone()).collect()));
    }
    let routes = deployed.routes(master).await?;
    let mut rows = table(&["SERVICE", "APP", "IMAGE", "STATE"]);
    for service in &deployed.services {
        let app = &service.definition;
        let own = || routes.iter().filter(|route| route.app == app.id);
        // The app may be gone by now.
        let status: AppStatus = app_status(master, &app.id).await.unwrap_or_default();
        let state = state(service, own(), master.now());
        rows.add_row([
            app.name().to_owned(),
            app.id.clone(),
            text(app.image()),
            match status.restarts {
                0 => state,
                1 => format!("{state}, 1 restart"),
                count => format!("{state}, {count} restarts"),
            },
        ]);
        let urls = own().filter(|route| route.problem.is_none()).map(|route| route.url.as_str());
        rows.add_note(&urls.collect::<Vec<_>>().join(" "));
        own().flat_map(|route| &route.problem).for_each(|problem| rows.add_note(problem));
        status.waits.iter().take(1).for_each(|wait| rows.add_note(&wait.reason_and_advice()));
    }
    Ok(Listing::Lines(rows.lines(&[], &format!("no such service is deployed in {}", deployed.group))))
}

fn state<'r>(service: &Service, mut routes: impl Iterator<Item = &'r RouteInfo>, now: Timestamp) -> String {
    if let Some(runs) = &service.scheduled_runs {
        return scheduled_state(runs, now);
    }
    let tasks = service.tasks.as_deref().unwrap_or_default();
    let (wanted, running) = (u64::from(service.definition.instances), service.tasks_running.unwrap_or(0));
    let silent = service.tasks_silent.unwrap_or(0) as u64;
    if running <= silent && (silent > 0 || tasks.iter().any(|task| task.state() == TaskPhase::Unreachable)) {
        return paint(RED, "down: its machine does not respond");
    }
    let running = running.saturating_sub(silent);
    let finished = service.finished.clone().unwrap_or_default();
    let (succeeded, failed) = (u64::from(finished.succeeded), u64::from(finished.failed));
    let in_state =
        |state| tasks.iter().filter(|task| super::services::state_of(task) == state).count() as u64;
    let others = [
        (in_state(DockerState::Exited).saturating_sub(succeeded), "stopped", YELLOW),
        (in_state(DockerState::Restarting), "restarting", RED),
        (service.tasks_healthy.unwrap_or(0).min(running), "healthy", GREEN),
        (service.tasks_unhealthy.unwrap_or(0), "unhealthy", RED),
        (succeeded, "completed", GREEN),
        (failed, "failed", RED),
    ];
    let has_ended = running == 0 && wanted > 0 && succeeded + failed >= wanted;
    let style = if running + succeeded >= wanted { GREEN } else { YELLOW };
    let running = (!has_ended).then(|| paint(style, &format!("{running}/{wanted} running")));
    let others = others.into_iter().filter(|(count, ..)| *count > 0);
    let others = others.map(|(count, word, style)| paint(style, &format!("{count} {word}")));
    let maintenance = routes.find_map(maintenance_note).map(|_| paint(YELLOW, "under maintenance"));
    let primary = tasks.iter().filter(|task| task.primary.is_some()).max_by_key(|task| task.primary);
    let primary = primary.map(|task| match task.primary {
        Some(true) => format!("primary on {}", task.machine_name()),
        _ => paint(RED, "no primary"),
    });
    running.into_iter().chain(others).chain(primary).chain(maintenance).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::listing::parse;

    #[test]
    fn the_state_of_a_service_shows_the_maintenance_of_its_routes() {
        let app = parse(&json!({"instances": 1, "tasksRunning": 1})).unwrap();
        let shown = |route: RouteInfo| {
            anstream::adapter::strip_str(&state(&app, [route].iter(), Timestamp::default())).to_string()
        };
        assert_eq!(shown(RouteInfo::default()), "1/1 running");
        let closed = RouteInfo { maintenance: Some("/shop".to_owned()), ..RouteInfo::default() };
        assert_eq!(shown(closed), "1/1 running, under maintenance");
    }

    #[test]
    fn a_service_on_a_silent_machine_is_down() {
        let app = json!({"instances": 1, "tasksRunning": 1, "tasksHealthy": 1, "tasksSilent": 1});
        assert!(state(&parse(&app).unwrap(), [].iter(), Timestamp::default()).contains("down"));
    }
}
