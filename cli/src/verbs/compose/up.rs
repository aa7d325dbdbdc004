//! `clusterctl compose up`: checks a project with the masters, sends them what it needs, and deploys it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use api::{DeploymentResult, NetworkStatus, RouteInfo};
use client::{ClientError, ErrorResponse, MasterClient, Method, StatusCode};
use compose::Project;
use compose::translate::{SecretOrigin, Translation};
use serde_json::{Value, json};

use super::deployed::{self, DeployedProject, REMOVAL, id_of, service_of};
use super::local;
use crate::args::{ChangeArgs, Output, ProjectArgs, UpArgs, WaitArgs};
use crate::output::terminal;
use crate::verbs::apps;
use crate::verbs::changes::deploy::{require_0_4, wait_and_print_urls};
use crate::verbs::changes::plan;
use crate::verbs::ids::url_segment;
use crate::verbs::uploads::files::LocalFiles;
use crate::verbs::uploads::images::{LocalImages, architecture_of_agents};
use crate::verbs::wait::AcceptedChange;

/// The files describe the whole project, so they supersede any deployment of it.
const QUERY: &str = "force=true&partialUpdate=false&strict=true";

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
        files.add(app, &place(project, service)).await?;
    }
    if !orphans.is_empty() && !args.remove_orphans {
        let ids: Vec<&str> = orphans.drain(..).map(id_of).collect();
        local::warn(&format!("the project no longer has {}; --remove-orphans removes them", ids.join(", ")));
    }
    check(master, project, &translation, &orphans).await?;
    if !translation.builds.is_empty()
        && let Some(architecture) = architecture_of_agents(master).await
    {
        translation.builds.iter_mut().for_each(|build| local::default_to_architecture(build, &architecture));
    }
    for build in &translation.builds {
        if args.build || local::needs_build(build).await {
            match args.plan {
                true => terminal::print_error(&format!("note: {} would be built and pushed", build.image)),
                false => local::build(build, project).await?,
            }
        } else {
            terminal::print_error(&format!("note: {} is not built again without --build", build.image));
        }
    }
    send_images(master, &translation, args).await?;
    send_secrets(master, &mut translation, args.plan).await?;
    let document: Value = translation.apps.values().cloned().collect();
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
    let ids = translation.apps.values().map(|app| id_of(app).to_owned()).collect();
    let change = AcceptedChange::of_many(&answer, deployed.group.clone(), ids, Vec::new());
    let wait = WaitArgs { force: true, detach: args.no_wait, timeout: args.wait_timeout };
    let exit = wait_and_print_urls(master, output, change, &wait, args.max_failures).await?;
    if exit == ExitCode::SUCCESS && !args.no_wait {
        let is_unserved = |route: &RouteInfo| {
            route.problem.is_some() && translation.apps.values().any(|app| id_of(app) == route.app)
        };
        ensure!(
            !deployed.routes(master).await?.iter().any(is_unserved),
            "the services run, but not all of their ports and domains are served"
        );
    }
    Ok(exit)
}

fn place(project: &Project, service: &str) -> String {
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
        if ids.insert(id_of(app).to_owned()) {
            let needed = app["dependencies"].as_array().into_iter().flatten();
            open.extend(needed.filter_map(|id| apps.values().find(|other| other["id"] == *id)));
        }
    }
    apps.retain(|_, app| ids.contains(id_of(app)));
    builds.retain(|build| apps.values().any(|app| image_of(app) == build.image));
    secrets.retain(|name, _| apps.values().flat_map(secrets_of).any(|used| used == *name));
    Ok(())
}

fn image_of(app: &Value) -> &str {
    app["container"]["docker"]["image"].as_str().unwrap_or_default()
}

/// Returns the names of the cluster's secrets that an app uses.
fn secrets_of(app: &Value) -> Vec<String> {
    let secrets = app["secrets"].as_object().into_iter().flatten();
    secrets.filter_map(|(_, secret)| Some(secret["source"].as_str()?.to_owned())).collect()
}

/// Takes out of an app the secrets that are not stored yet, for which the masters would reject it.
fn remove_secrets(app: &mut Value, is_missing: impl Fn(&str) -> bool) {
    let Some(secrets) = app.get_mut("secrets").and_then(Value::as_object_mut) else { return };
    secrets.retain(|_, secret| !secret["source"].as_str().is_some_and(&is_missing));
    let kept = secrets.clone();
    if let Some(volumes) = app["container"]["volumes"].as_array_mut() {
        volumes.retain(|volume| volume["secret"].as_str().is_none_or(|name| kept.contains_key(name)));
    }
}

/// Fails with everything for which the masters would reject the project once the orphans are removed.
async fn check(
    master: &MasterClient,
    project: &Project,
    translation: &Translation,
    orphans: &[&Value],
) -> anyhow::Result<()> {
    // A dry run cannot remove an app, but it can take its ports and names away.
    let emptied = orphans.iter().map(|app| {
        json!({"id": id_of(app), "instances": 0, "portDefinitions": [],
            "container": {"type": "DOCKER", "docker": {"image": image_of(app)}}})
    });
    let document = |apps: Vec<Value>| apps.into_iter().chain(emptied.clone()).collect::<Value>();
    let stored: BTreeSet<String> =
        deployed::secrets(master).await?.secrets.into_iter().map(|it| it.name).collect();
    let mut apps = translation.apps.clone();
    let mut errors = Vec::new();
    // Without the right to ask, the deployment itself says what it waits for.
    let is_off = master.get("/v1/network").await.is_ok_and(|it: NetworkStatus| !it.enabled && !it.on_demand);
    if is_off && apps.values().any(|app| app["networks"][0]["mode"] == "container") {
        errors
            .push("its services need the cluster network: `clusterctl network enable` sets it up".to_owned());
    }
    for (service, app) in &mut apps {
        for name in secrets_of(app)
            .iter()
            .filter(|it| !stored.contains(*it) && !translation.secrets.contains_key(*it))
        {
            errors.push(format!(
                "{}: its external secret is missing: clusterctl secret put {name}",
                place(project, service)
            ));
        }
        remove_secrets(app, |name| !stored.contains(name));
    }
    if let Some(refusal) = refusal_of(master, &document(apps.values().cloned().collect())).await? {
        // The masters do not say which app breaks a policy, and judge none while another one is not valid.
        let known = errors.len();
        for (service, mut app) in apps {
            app.as_object_mut().map(|app| app.remove("dependencies"));
            let refusal = refusal_of(master, &document(vec![app])).await?.unwrap_or_default();
            errors.extend(refusal.lines().map(|line| format!("{}: {line}", place(project, &service))));
        }
        if errors.len() == known {
            errors.extend(refusal.lines().map(str::to_owned));
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(local::refusal(&errors, &policy_commands(&errors)))
}

async fn refusal_of(master: &MasterClient, document: &Value) -> anyhow::Result<Option<String>> {
    match master.execute(Method::POST, &format!("/v1/plan?{QUERY}"), Some(document)).await {
        Ok(()) => Ok(None),
        Err(ClientError::Refused(ErrorResponse {
            status: StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY,
            message,
            ..
        })) => Ok(Some(message)),
        Err(error) => Err(anyhow!(error)),
    }
}

/// Joins the `policy set` commands that errors quote into one for each group, unless there is only one anyway.
fn policy_commands(errors: &[String]) -> Vec<String> {
    const COMMAND: &str = "clusterctl policy set";
    let quoted =
        errors.iter().flat_map(|error| error.split('`')).filter_map(|part| part.strip_prefix(COMMAND));
    let mut options: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (group, option) in quoted.filter_map(|rest| rest.trim_start().split_once(' ')) {
        options.entry(group).or_default().insert(option);
    }
    options.retain(|_, options| options.len() > 1);
    let command = |(group, options)| {
        format!("{COMMAND} {group} {}", Vec::from_iter::<BTreeSet<&str>>(options).join(" "))
    };
    options.into_iter().map(command).collect()
}

/// Pushes the images that come from this machine, and the others as `--push` says.
async fn send_images(master: &MasterClient, translation: &Translation, args: &UpArgs) -> anyhow::Result<()> {
    let (mut pushed, mut pulled) = (Vec::new(), Vec::new());
    for app in translation.apps.values() {
        let is_local = args.push || translation.local_images.contains(image_of(app));
        if is_local { &mut pushed } else { &mut pulled }.push(app.clone());
    }
    // An image that is not built here, or not yet, may be missing. The agents say so if they lack it too.
    let names: Vec<&str> = pushed.iter().map(image_of).collect();
    if !names.is_empty() && crate::host::local_docker::inspect(&names).await.is_ok() {
        LocalImages::of(true, args.plan).handle(master, &pushed.into()).await?;
    }
    LocalImages::Suggest.handle(master, &pulled.into()).await
}

/// Stores the secrets, and labels each app with the time at which its own last changed, so that a new value replaces its tasks. A
/// hash would let all who see the app guess the value.
async fn send_secrets(
    master: &MasterClient,
    translation: &mut Translation,
    only_plans: bool,
) -> anyhow::Result<()> {
    if only_plans && !translation.secrets.is_empty() {
        terminal::print_error("note: the plan does not show changed values of secrets");
    }
    for (name, origin) in translation.secrets.iter().filter(|_| !only_plans) {
        let value = match origin {
            SecretOrigin::File(path) => {
                std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?
            }
            SecretOrigin::Text(text) => text.clone().into_bytes(),
        };
        master.put_bytes(&format!("/v1/secrets/{}", url_segment(name)), value).await?;
    }
    let stored = deployed::secrets(master).await?.secrets;
    for app in translation.apps.values_mut() {
        remove_secrets(app, |name| stored.iter().all(|secret| secret.name != name));
        let used = secrets_of(app);
        if let Some(time) = stored.iter().filter(|it| used.contains(&it.name)).map(|it| it.changed_at).max() {
            app["labels"]["gantry.secrets.changedAt"] = time.to_string().into();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_of_several_policy_errors_become_one() {
        let error =
            |option: &str| format!("no. An administrator allows it with `clusterctl policy set /a {option}`");
        let errors = ["--privileged yes", "--host-path '/srv/x y'", "--privileged yes"].map(error);
        assert_eq!(
            policy_commands(&errors),
            ["clusterctl policy set /a --host-path '/srv/x y' --privileged yes"]
        );
        assert!(policy_commands(&errors[..1]).is_empty());
    }

    #[test]
    fn a_selected_service_brings_its_dependencies_and_their_secrets() {
        let apps = [
            ("web", json!({"id": "/a/web", "dependencies": ["/a/db"]})),
            ("db", json!({"id": "/a/db", "secrets": {"pw": {"source": "a/pw"}}})),
            (
                "worker",
                json!({"id": "/a/worker", "dependencies": ["/a/db"], "secrets": {"k": {"source": "a/k"}}}),
            ),
        ];
        let secrets = ["a/pw", "a/k"].map(|name| (name.to_owned(), SecretOrigin::Text("x".into()))).into();
        let apps = apps.map(|(name, app)| (name.to_owned(), app)).into();
        let mut translation = Translation { apps, secrets, ..Translation::default() };
        assert!(select(&mut translation, &["nope".to_owned()]).is_err());
        select(&mut translation, &["web".to_owned()]).unwrap();
        assert!(translation.apps.keys().eq(["db", "web"]) && translation.secrets.keys().eq(["a/pw"]));
    }
}
