//! `clusterctl compose up`: checks a project with the masters, sends them what it needs, and deploys it.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use api::{DeploymentResult, RouteInfo};
use client::{MasterClient, Method};
use compose::Project;
use compose::translate::Translation;
use compose::translate::definition::AppDefinition;
use serde_json::Value;

use super::deployed::{DeployedProject, REMOVAL, id_of, service_of};
use super::{check, images, local, secrets};
use crate::args::{ChangeArgs, Output, ProjectArgs, UpArgs, WaitArgs};
use crate::output::terminal;
use crate::verbs::apps;
use crate::verbs::changes::deploy::{require_0_4, wait_and_print_urls};
use crate::verbs::changes::plan;
use crate::verbs::uploads::files::LocalFiles;
use crate::verbs::wait::AcceptedChange;

/// The files describe the whole project, so they supersede any deployment of it.
pub(super) const QUERY: &str = "force=true&partialUpdate=false&strict=true";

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
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let overrides = ["yml", "yaml"].map(|ending| file.with_file_name(format!("{stem}.override.{ending}")));
    let overriding = overrides.into_iter().find(|file| file.is_file());
    let files = [file.to_owned()].into_iter().chain(overriding).collect();
    let project = local::load(&local::options(ProjectArgs { files, ..ProjectArgs::default() })?)?;
    let ChangeArgs { wait, max_failures, plan, push, .. } = change;
    let (no_wait, wait_timeout) = (wait.detach, wait.timeout);
    run(
        master,
        output,
        &project,
        &UpArgs { push, plan, no_wait, wait_timeout, max_failures, ..UpArgs::default() },
    )
    .await
}

pub async fn run(
    master: &MasterClient,
    output: Output,
    project: &Project,
    args: &UpArgs,
) -> anyhow::Result<ExitCode> {
    require_0_4(master, "Compose projects").await?;
    let deployed = DeployedProject::read(master, &project.name).await?;
    // A token of one group may not be allowed to ask, but only a cluster with a CA has tokens.
    let stores_secrets = !matches!(master.get_optional::<Value>("/v1/ca").await, Ok(None));
    let volumes: BTreeSet<String> = deployed.volumes(master).await?.into_keys().collect();
    let mut translation = local::translate(project, stores_secrets, volumes.clone())?;
    let is_orphan = |app: &&Value| {
        let service = service_of(app);
        !translation.apps.contains_key(service) && !project.disabled.iter().any(|name| name == service)
    };
    let mut orphans: Vec<&Value> = deployed.services.iter().filter(is_orphan).collect();
    select(&mut translation, &args.services)?;
    let mut files = LocalFiles::default();
    for (service, app) in &mut translation.apps {
        deployed.keep_first_contents(app, &volumes);
        local::read_files(&mut files, app, &place(project, service)).await?;
    }
    if !orphans.is_empty() && !args.remove_orphans {
        let ids: Vec<&str> = orphans.drain(..).map(id_of).collect();
        local::warn(&format!("the project no longer has {}; --remove-orphans removes them", ids.join(", ")));
    }
    check::check(master, project, &translation, &orphans).await?;
    images::build(master, project, &mut translation, args).await?;
    images::send(master, &translation, args).await?;
    secrets::send(master, &mut translation, args.plan).await?;
    let document = serde_json::to_value(Vec::from_iter(translation.apps.values()))?;
    let orphans: Vec<String> = orphans.into_iter().map(|app| id_of(app).to_owned()).collect();
    if args.plan {
        orphans.iter().for_each(|id| terminal::print_error(&format!("note: {id} would be removed")));
        return plan::show(master, output, Method::POST, format!("/v1/plan?{QUERY}"), &document).await;
    }
    files.upload(master).await?;
    if !orphans.is_empty() {
        // They go first, since they may hold the ports and names that their successors need.
        let exit = apps::remove(master, output, &orphans, false, &REMOVAL).await?;
        ensure!(exit == ExitCode::SUCCESS, "nothing was deployed");
    }
    let answer: DeploymentResult =
        master.call(Method::PUT, &format!("/v2/apps?{QUERY}"), Some(&document)).await?;
    let ids = translation.apps.values().map(|app| app.id.clone()).collect();
    let change = AcceptedChange::of_many(&answer, deployed.group.clone(), ids, Vec::new());
    let wait = WaitArgs { force: true, detach: args.no_wait, timeout: args.wait_timeout };
    let exit = wait_and_print_urls(master, output, change, &wait, args.max_failures).await?;
    if exit == ExitCode::SUCCESS && !args.no_wait {
        let is_unserved = |route: &RouteInfo| {
            route.problem.is_some() && translation.apps.values().any(|app| app.id == route.app)
        };
        ensure!(
            !deployed.routes(master).await?.iter().any(is_unserved),
            "the services run, but not all of their ports and domains are served"
        );
    }
    Ok(exit)
}

pub(super) fn place(project: &Project, service: &str) -> String {
    let at = project.locate(&["services", service]).map(|at| format!("{at}: ")).unwrap_or_default();
    format!("{at}services.{service}")
}

/// Keeps only the named services, if there are any, and what they need.
fn select(translation: &mut Translation, services: &[String]) -> anyhow::Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let Translation { apps, builds, secrets, .. } = translation;
    let find = |name: &String| {
        apps.get(name).with_context(|| format!("there is no service {name} in the active profiles"))
    };
    let (mut open, mut ids) =
        (services.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?, BTreeSet::new());
    while let Some(app) = open.pop() {
        if ids.insert(app.id.clone()) {
            let needed = app.dependencies.iter();
            open.extend(needed.filter_map(|id| apps.values().find(|other| other.id == *id)));
        }
    }
    apps.retain(|_, app| ids.contains(&app.id));
    builds.retain(|build| apps.values().any(|app| app.image() == build.image));
    secrets.retain(|name, _| apps.values().flat_map(AppDefinition::secret_names).any(|used| used == name));
    Ok(())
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
        assert!(select(&mut translation, &["nope".to_owned()]).is_err());
        select(&mut translation, &["web".to_owned()]).unwrap();
        assert!(translation.apps.keys().eq(["db", "web"]) && translation.secrets.keys().eq(["a/pw"]));
    }
}
