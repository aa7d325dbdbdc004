//! `clusterctl compose up`: checks a project with the masters, sends them what it needs, and deploys it.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use api::{ReleaseDocument, ReleaseEffects, ReleasePlan, RouteInfo, TaskPhase};
use base::cold::ColdCollect;
use base::time::Timestamp;
use client::MasterClient;
use compose::Project;
use compose::translate::Translation;
use compose::translate::definition::AppDefinition;
use serde_json::Value;
use spec::wire::TaskControl;

use super::deployed::{DeployedProject, id_of, service_of};
use super::progress::{self, ServiceLines};
use super::releases::{self, PreparedRelease};
use super::services::{self, DockerState};
use super::{check, control, images, local, network, older_masters, secrets, volumes};
use crate::args::{ChangeArgs, Expires, Output, UpArgs, WaitArgs};
use crate::output::table::print_json;
use crate::output::terminal;
use crate::shared::cluster::require_0_5;
use crate::shared::listing::{Listing, parse};
use crate::shared::plan;
use crate::shared::releases::print_effects;
use crate::shared::routes::print_urls;
use crate::shared::uploads::files::LocalFiles;
use crate::shared::wait::AcceptedChange;

/// The files describe the whole project, so they supersede any deployment of it.
pub(super) const QUERY: &str = "force=true&partialUpdate=false&strict=true";

/// The label whose change replaces the containers for `--force-recreate`.
const RECREATED_LABEL: &str = "gantry.recreatedAt";

/// Deploys a Compose file that `deploy` was given, together with its override file.
pub async fn deploy_file(
    master: &MasterClient,
    output: Output,
    file: &Path,
    change: ChangeArgs,
) -> anyhow::Result<ExitCode> {
    ensure!(
        !change.wipe,
        "--wipe is not for Compose files: `clusterctl compose down --volumes` deletes their data"
    );
    let options = local::options(local::project_of_file(file))?;
    let project = local::load(&super::variables::added_to(master, &options).await?)?;
    let ChangeArgs { wait, max_failures, plan, push, release, .. } = change;
    let (no_wait, wait_timeout) = (wait.detach, wait.timeout);
    run(
        master,
        output,
        &project,
        &UpArgs { push, release, plan, no_wait, wait_timeout, max_failures, ..UpArgs::default() },
    )
    .await
}

/// Sets the numbers of replicas, as if the files had them.
pub fn scale(project: &mut Project, counts: &[(String, u32)]) -> anyhow::Result<()> {
    for (name, count) in counts {
        let service =
            project.config["services"].get_mut(name).with_context(|| format!("no such service: {name}"))?;
        service["scale"] = (*count).into();
        service["deploy"]["replicas"] = (*count).into();
    }
    Ok(())
}

/// Checks the services, and unless this is a plan, sends their images, files and data. Returns the release, its plan, and the ids
/// of the apps that were asked for, including those that `--no-recreate` leaves as they are.
pub(super) async fn prepare(
    master: &MasterClient,
    project: &Project,
    args: &UpArgs,
) -> anyhow::Result<(PreparedRelease, Value, BTreeSet<String>)> {
    require_0_5(master, "Compose projects from this version of clusterctl").await?;
    let deployed = DeployedProject::read(master, &project.name).await?;
    let last = crate::shared::releases::read(master, &deployed.group).await?;
    check::require_current_agents(master, &deployed.services).await?;
    // A token of one group may not be allowed to ask, but only a cluster with a CA has tokens.
    let stores_secrets = !matches!(master.get_optional::<Value>("/v1/ca").await, Ok(None));
    let volumes = volumes::names(master, &deployed.group).await?;
    let stored =
        Vec::from_iter(super::deployed::secrets(master).await?.secrets.into_iter().map(|it| it.name));
    let project = &mut project.clone();
    secrets::take_missing_from_cluster(project, &stored);
    let mut translation = local::translate(project, stores_secrets, volumes)?;
    if !last.takes_releases {
        older_masters::adapt(&mut translation)?;
    }
    if !args.is_for_run && args.expiry.expires.map_or(!last.expiries.is_empty(), |it| it != Expires::Never) {
        pause_schedules(&mut translation);
    }
    network::move_ports(master, &deployed, &mut translation, &args.move_port).await?;
    network::leave_routers(master, &deployed.group, &mut translation).await?;
    let is_orphan = |app: &&Value| {
        let service = service_of(app);
        !translation.apps.contains_key(service) && !project.disabled.iter().any(|name| name == service)
    };
    let mut orphans: Vec<&Value> = deployed.services.iter().filter(is_orphan).collect();
    let selected = select(&mut translation, args, &deployed.services, master.now())?;
    let mut files = LocalFiles::default();
    for (service, app) in &mut translation.apps {
        app.files_owner = local::owner_of_files(app, &project.directory).filter(|_| last.takes_releases);
        local::read_files(&mut files, app, &place(project, service)).await?;
    }
    if !orphans.is_empty() && !args.remove_orphans {
        let ids: Vec<&str> = orphans.drain(..).map(id_of).collect();
        local::warn(&format!("the project no longer has {}; --remove-orphans removes them", ids.join(", ")));
    }
    volumes::check_members(master, &deployed, &translation, &args.data).await?;
    check::check(master, project, &translation, &orphans, args).await?;
    let checked = translation.apps.clone();
    let images = images::prepare(master, project, &mut translation, args).await?;
    let mut apps = translation.apps.values().zip(checked.values());
    if apps
        .any(|(now, before)| now.container != before.container || now.shared_volumes != before.shared_volumes)
    {
        // The images have added mounts.
        check::check(master, project, &translation, &orphans, args).await?;
    }
    let data = volumes::plan(master, project, &deployed, &mut translation, &args.data, args.plan).await?;
    let mut secrets = secrets::read_all(&translation, &args.data)?;
    // A command is no release, so it changes no value that the services have.
    secrets.retain(|secret| !args.is_for_run || !stored.contains(&secret.name));
    releases::begin(master, &deployed.group, args).await?;
    let parts = ReleaseDocument {
        remove: orphans.into_iter().map(|app| id_of(app).to_owned()).collect(),
        secrets: Some(secrets),
        images: images.upload(master, &translation).await?,
        ..ReleaseDocument::default()
    };
    let query = releases::query(project, args, &last, &images.unbuilt);
    let mut release = PreparedRelease { deployed, translation, parts, query, is_whole: last.takes_releases };
    if args.is_for_run && args.no_deps {
        let runs = |name: &&String| {
            release.deployed.services.iter().any(|app| app["pushedImages"].get(name).is_some())
        };
        for name in release.parts.images.iter().map(|image| &image.name).filter(runs) {
            local::warn(&format!(
                "this runs your build of {name}, not the deployed one. The next `up` or `clusterctl restart APP` deploys yours"
            ));
        }
        // The caller changes this definition, and no service restarts.
        files.upload(master).await?;
        data.send(master, &mut release.translation).await?;
        return Ok((release, Value::Null, selected));
    }
    let planned = plan::despite_protection(master, args.plan, async || release.plan(master).await).await?;
    let plan: ReleasePlan = parse(&planned)?;
    secrets::refuse_outdated(&plan.effects.outdated_secrets)?;
    if project.has_stored_variables || last.protected.is_some() {
        secrets::refuse_changed_files(&release, &plan.effects.changed_secrets)?;
    }
    let replaced = Vec::from_iter(plan.plan.apps.iter().filter(|app| app.replaced > 0).map(|app| &*app.app));
    volumes::refuse_changed_files(master, &release.deployed, &release.translation, &replaced, &args.data)
        .await?;
    if !args.plan {
        if !args.yes {
            releases::confirm_restarts(master, &plan).await?;
        }
        files.upload(master).await?;
        data.send(master, &mut release.translation).await?;
    }
    Ok((release, planned, selected))
}

fn pause_schedules(translation: &mut Translation) {
    for (service, app) in
        translation.apps.iter_mut().filter(|(name, _)| translation.paused_in_previews.contains(*name))
    {
        terminal::print_error(&format!(
            "note: a preview does not run {service}, unless its x-schedule has `previews: true`"
        ));
        app.instances = Some(0);
    }
}

pub async fn run(
    master: &MasterClient,
    output: Output,
    project: &Project,
    args: &UpArgs,
) -> anyhow::Result<ExitCode> {
    let (mut release, planned, selected) = prepare(master, project, args).await?;
    // The plan and the addresses at the end show the new routes and images.
    let ReleasePlan { effects, plan: of_apps, .. } = parse(&planned)?;
    let effects = ReleaseEffects { added_routes: Vec::new(), changed_images: Vec::new(), ..effects };
    if args.plan {
        print_effects(&effects, true);
        Listing::of(output, planned, |plan| plan::lines(&plan))?.print()?;
        return Ok(ExitCode::SUCCESS);
    }
    let changed = Vec::from_iter(
        of_apps.apps.iter().filter(|app| app.created || !app.changes.is_empty()).map(|app| &app.app),
    );
    let mut ended = services::all_of(&DeployedProject::read(master, &project.name).await?)?;
    // A container that exits from here on has had its run.
    let has_stopped = |app: &&services::Service| app.tasks.iter().flatten().any(is_stopped);
    let stopped = ended.iter().filter(has_stopped).map(|app| app.definition.id.clone());
    let stopped = stopped.filter(|id| selected.contains(id)).cold_collect::<BTreeSet<_>>();
    // Nothing waits for such a service, so it may be a server that was shut down. Its start is a deployment of its own, which comes
    // before the release unless it has to wait for that.
    ended.retain(|app| {
        let outline = &app.definition;
        app.finished.as_ref().is_some_and(|finished| finished.succeeded >= outline.instances)
            && (services::containers(app).is_empty()
                && !outline.run_to_completion
                && app.scheduled_runs.is_none())
            && (selected.contains(&outline.id) && !changed.contains(&&outline.id))
    });
    let (later, first) =
        ended.into_iter().partition(|app| app.definition.dependencies.iter().any(|id| changed.contains(&id)));
    let lines = release.lines();
    if release.translation.apps.is_empty() && release.parts.remove.is_empty() {
        start(master, first, None, args).await?;
        return start_stopped(master, project, &stopped, None, args).await.map(|()| ExitCode::SUCCESS);
    }
    start(master, first, Some(&lines), args).await?;
    super::anonymous::carry_over(master, &release.translation).await?;
    let answer = release.send(master).await?;
    print_effects(&effects, false);
    let PreparedRelease { deployed, translation, parts, is_whole, .. } = release;
    let ids: Vec<String> = translation.apps.values().map(|app| app.id.clone()).collect();
    let removed = if is_whole { parts.remove } else { Vec::new() };
    let change = AcceptedChange::of_many(&answer, deployed.group.clone(), ids.clone(), removed);
    start_stopped(master, project, &stopped, Some(&lines), args).await?;
    let wait = WaitArgs { force: true, detach: args.no_wait, timeout: args.wait_timeout };
    let (has_succeeded, mut result) =
        progress::follow(master, change, lines, &wait, args.max_failures).await?;
    if has_succeeded {
        start(master, later, None, args).await?;
    } else if !args.is_for_run {
        releases::advise_rollback(master, &project.name, answer.version).await;
    }
    report_failovers(master, &deployed.group, answer.version).await;
    network::report_shared(master, &project.name, &deployed.group).await;
    releases::report(master, &deployed, &answer, &mut result).await?;
    if output == Output::Json {
        print_json(&result)?;
    } else if has_succeeded && !args.is_for_run {
        print_urls(master, &ids).await;
    }
    if has_succeeded && !args.no_wait {
        let is_unserved = |route: &RouteInfo| route.problem.is_some() && ids.contains(&route.app);
        ensure!(
            !deployed.routes(master).await?.iter().any(is_unserved),
            "the services run, but not all of their ports and domains are served"
        );
    }
    Ok(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints what has happened to the project's volumes since a release. Starting a project sets off a failover that was due while it was down.
async fn report_failovers(master: &MasterClient, group: &str, released_at: Timestamp) {
    let Ok(api::ClusterStatus { problems, .. }) = master.get("/v1/status").await else { return };
    for it in problems {
        if it.kind == "volume"
            && it.severity == "notice"
            && it.name.starts_with(&format!("{group}/"))
            && it.since >= Some(released_at)
        {
            local::warn(&format!("volume {}: {}", it.name, it.reason));
        }
    }
}

fn is_stopped(task: &api::TaskInfo) -> bool {
    services::state_of(task) == DockerState::Exited
        && task.outdated != Some(true)
        && task.state() != TaskPhase::Killing
}

/// Starts the stopped containers of some apps, unless they are about to be replaced.
async fn start_stopped(
    master: &MasterClient,
    project: &Project,
    ids: &BTreeSet<String>,
    lines: Option<&ServiceLines>,
    args: &UpArgs,
) -> anyhow::Result<()> {
    let mut stopped = services::all_of(&DeployedProject::read(master, &project.name).await?)?;
    stopped.retain(|app| ids.contains(&app.definition.id) && app.tasks.iter().flatten().any(is_stopped));
    start(master, stopped, lines, args).await
}

async fn start(
    master: &MasterClient,
    services: Vec<services::Service>,
    lines: Option<&ServiceLines>,
    args: &UpArgs,
) -> anyhow::Result<()> {
    control::apply_within(master, services, &TaskControl::Start, args.wait, args.wait_timeout, lines).await
}

pub(super) fn place(project: &Project, service: &str) -> String {
    let at = project.locate(&["services", service]).map(|at| format!("{at}: ")).unwrap_or_default();
    format!("{at}services.{service}")
}

/// Keeps only the services that are to be created or updated, and what they need. Returns the ids of all that are to run.
fn select(
    translation: &mut Translation,
    args: &UpArgs,
    deployed: &[Value],
    now: Timestamp,
) -> anyhow::Result<BTreeSet<String>> {
    let Translation { apps, builds, secrets, .. } = translation;
    let named = if args.services.is_empty() { apps.keys().cloned().collect() } else { args.services.clone() };
    let find = |name: &String| apps.get(name).with_context(|| format!("no such service: {name}"));
    let mut open = named.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
    let mut ids = BTreeSet::new();
    while let Some(app) = open.pop() {
        if ids.insert(app.id.clone()) && !args.no_deps {
            let needed = app.dependencies.iter();
            open.extend(needed.filter_map(|id| apps.values().find(|other| other.id == *id)));
        }
    }
    apps.retain(|name, app| {
        let before = deployed.iter().find(|before| id_of(before) == app.id);
        let recreated = (args.force_recreate && named.contains(name)).then(|| now.to_string());
        let recreated = recreated.or_else(|| Some(before?["labels"][RECREATED_LABEL].as_str()?.to_owned()));
        app.labels.extend(recreated.map(|time| (RECREATED_LABEL.to_owned(), time)));
        app.dependency_conditions.take_if(|_| args.no_deps);
        ids.contains(&app.id) && !(args.no_recreate && before.is_some())
    });
    builds.retain(|build| apps.values().any(|app| app.image() == build.image));
    secrets.retain(|name, _| apps.values().flat_map(AppDefinition::secret_names).any(|used| used == name));
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use compose::translate::SecretOrigin;

    use super::*;

    #[test]
    fn a_selected_service_brings_its_dependencies_and_their_secrets() {
        let app = |name: &str, dependencies: &[&str], secret: Option<&str>| {
            let app = AppDefinition {
                id: format!("/a/{name}"),
                dependencies: dependencies.iter().map(ToString::to_string).collect(),
                secrets: secret
                    .into_iter()
                    .map(|source| ("s".into(), spec::app::Secret { source: source.into() }))
                    .collect(),
                ..AppDefinition::default()
            };
            (name.to_owned(), app)
        };
        let apps = [
            app("web", &["/a/db"], None),
            app("db", &[], Some("a/pw")),
            app("worker", &["/a/db"], Some("a/k")),
        ]
        .into();
        let secrets = ["a/pw", "a/k"].map(|name| (name.to_owned(), SecretOrigin::Text("x".into()))).into();

        let mut translation = Translation { apps, secrets, ..Translation::default() };
        let mut up = |name: &str| {
            let args = UpArgs { services: vec![name.to_owned()], ..UpArgs::default() };
            select(&mut translation, &args, &[], Timestamp::default())
        };
        assert!(up("nope").is_err());
        up("web").unwrap();
        assert!(translation.apps.keys().eq(["db", "web"]) && translation.secrets.keys().eq(["a/pw"]));
    }
}
