//! `compose run`: runs a command once, in an app of its own that has the definition of a service.
//!
//! The app has `startOnAttach`, and this attaches to one task only, so the command never runs twice.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use api::{AppStatus, FailureInfo, TaskPhase, WaitKind};
use client::{MasterClient, Method, app_path};
use compose::translate::definition::{AppDefinition, Route, UpgradeStrategy};
use compose::translate::{PROJECT_LABEL, SERVICE_LABEL, app_id};
use compose::{Options, Project};
use serde_json::{Value, json};
use spec::app::{AppRestart, NetworkMode, RestartPolicy};
use spec::wire::TaskControl;
use spec::wire::exec::ExecOptions;

use super::deployed::{DeployedProject, REMOVAL};
use super::{control, local, up};
use crate::args::{OneOffArgs, Output, UpArgs};
use crate::changing::wait::{ServiceLines, pause_since};
use crate::host::ended_by_signal::StopSignals;
use crate::inside_tasks::exec::Session;
use crate::lookups::apps::app_status;
use crate::output::terminal;

pub async fn run(master: &MasterClient, options: &Options, args: &OneOffArgs) -> anyhow::Result<ExitCode> {
    let service = &args.process.words[0];
    let project = local::load_for(options, std::slice::from_ref(service))?;
    let own = Options { services: vec![service.clone()], overlay: Some(overlay(args)), ..options.clone() };
    let own = compose::load(&own)?;
    let random = uuid::Uuid::new_v4().as_fields().0;
    let id =
        app_id(&project.name, &args.name.clone().unwrap_or_else(|| format!("{service}-run-{random:08x}")));
    let mut names = names_in(&project.config["services"]).into_iter().chain(project.disabled.clone());
    let is_free = names.all(|name| app_id(&project.name, &name) != id);
    ensure!(
        is_free && master.get_optional::<Value>(&app_path(&id)).await?.is_none(),
        "the name {id} is in use"
    );

    let mut release = prepare(master, &project, &own, args).await?;
    let mut signals = StopSignals::listen()?;
    // The app must be removed even if the reader of the output has gone.
    crate::host::ended_by_signal::continue_when_unread();
    let app = release.translation.apps.remove(service).context("the service has no app")?;
    release.translation.apps = [(service.clone(), into_one_off(app, &id))].into();
    release.parts.start.clear();
    let since = release.send(master).await?.version;
    let mut may_run = false;
    let (result, is_kept) = tokio::select! {
        result = attend(master, &id, args, &mut may_run) => {
            let is_local = result.as_ref().is_err_and(anyhow::Error::is::<std::io::Error>);
            (result, may_run && !is_local)
        }
        signal = signals.received() => (Err(signal.into()), false),
    };
    if is_kept {
        return result.with_context(|| format!("the command may still run; see `clusterctl logs {id}`"));
    }
    if let Err(error) = master.execute(Method::DELETE, &format!("{}?force=true", app_path(&id)), None).await {
        local::warn(&format!("{id} is not removed: {error}"));
    }
    if result.is_ok() {
        super::volumes::fetch_output(master, &release.deployed.group, &release.translation, since).await?;
    }
    result
}

fn names_in(map: &Value) -> Vec<String> {
    map.as_object().into_iter().flat_map(|map| map.keys().cloned()).collect()
}

/// Starts the dependencies that do not run, sends what the service needs, and returns it as the project `own` has it.
async fn prepare(
    master: &MasterClient,
    project: &Project,
    own: &Project,
    args: &OneOffArgs,
) -> anyhow::Result<super::releases::PreparedRelease> {
    let service = &args.process.words[0];
    let common = || UpArgs {
        build: args.build,
        pull: args.pull.clone(),
        wait_timeout: REMOVAL.timeout,
        max_failures: UpArgs::FAILURES_MAX,
        is_for_run: true,
        data: args.data.clone(),
        ..UpArgs::default()
    };
    let needed = &project.config["services"][service]["depends_on"];
    let mut services = names_in(needed);
    services.retain(|name| !args.no_deps && !project.disabled.contains(name));
    if !services.is_empty() {
        let exit =
            up::run(master, Output::Table, project, &UpArgs { services, no_recreate: true, ..common() })
                .await?;
        ensure!(exit == ExitCode::SUCCESS, "the command was not run");
        // Those that were deployed before may not meet their conditions.
        let mut unready = DeployedProject::read(master, &project.name).await?.with_one_offs();
        unready.retain(|app| {
            let condition = needed[app.definition.name()]["condition"].as_str();
            condition.is_some_and(|condition| condition != "service_started") && !control::is_ready(app)
        });
        control::apply_within(master, unready, &TaskControl::Start, true, REMOVAL.timeout).await?;
    }
    let data = crate::args::DataArgs { is_for_command: true, ..args.data.clone() };
    let alone = UpArgs { services: vec![service.clone()], no_deps: true, data, ..common() };
    Ok(up::prepare(master, own, &alone).await?.0)
}

/// Writes the options as a Compose file, so that they are read and merged like the keys that they stand for.
fn overlay(args: &OneOffArgs) -> String {
    let process = &args.process;
    let streams = process.streams();
    let has_command = !process.command().is_empty() || args.entrypoint.is_some();
    let keys = [
        ("command:", json!(has_command.then(|| process.command()))),
        ("entrypoint:", json!(args.entrypoint)),
        ("environment:", json!(process.env)),
        ("user:", json!(process.user)),
        ("working_dir:", json!(process.workdir)),
        ("volumes:", json!(args.volume)),
        ("labels:", json!(args.label)),
        ("cap_add:", json!(args.cap_add)),
        ("tty:", json!(streams.has_terminal)),
        ("stdin_open:", json!(streams.has_input)),
        ("ports: !override", json!((!args.service_ports).then_some(&args.publish))),
        ("x-routes: !override", json!([])),
        ("x-ports: !override", json!([])),
    ];
    let keys = keys.iter().filter(|(_, value)| !value.is_null());
    let lines = Vec::from_iter(keys.map(|(key, value)| format!("    {key} {value}\n")));
    format!("services:\n  {}:\n{}", json!(process.words[0]), lines.concat().replace('$', "$$"))
}

/// Takes from the definition of a service its names, its traffic, and all that would start it again.
fn into_one_off(mut app: AppDefinition, id: &str) -> AppDefinition {
    // Other labels may be routes.
    app.labels.retain(|name, _| [PROJECT_LABEL, SERVICE_LABEL].contains(&name.as_str()));
    app.routes.retain(|route| matches!(route, Route::Derived(route) if route.publish.is_some()));
    for network in app.networks.iter_mut().filter(|network| network.mode == NetworkMode::Container) {
        network.labels.insert("GANTRY_UNNAMED".into(), "true".into());
    }
    if app.members {
        // Their volumes are the members' own, so it gets none.
        let volumes = &mut app.container.volumes;
        volumes.retain(|mount| {
            mount.persistent.is_none() && mount.host_path.iter().all(|path| path.is_absolute())
        });
        app.backup_exclude.clear();
    }
    AppDefinition {
        members: false,
        primary_check: None,
        id: id.to_owned(),
        instances: Some(1),
        per_agent: false,
        indexed: false,
        autoscale: None,
        schedule: None,
        dependencies: Vec::new(),
        dependency_conditions: None,
        health_checks: Vec::new(),
        restart: Some(AppRestart { policy: RestartPolicy::Never, attempts: None }),
        restart_in_place: false,
        keep_exited: false,
        hooks: None,
        run_to_completion: false,
        start_on_attach: true,
        unreachable_strategy: Some("disabled"),
        upgrade_strategy: UpgradeStrategy {
            min_healthy_seconds: Some(0),
            image_health_check: Some(false),
            auto_revert: false,
            ..app.upgrade_strategy
        },
        ..app
    }
}

/// Starts the task, and connects it with this program. `may_run` is set while the command may be running.
async fn attend(
    master: &MasterClient,
    id: &str,
    args: &OneOffArgs,
    may_run: &mut bool,
) -> anyhow::Result<ExitCode> {
    let task = placed_task(master, id, &args.process.words[0]).await?;
    let detach = args.process.detach;
    let options = ExecOptions { attach: true, detach, ..ExecOptions::default() };
    let never_started = async {
        match end_of(master, id, &task, false).await {
            Ok(Some(FailureInfo { exit_code: None, reason, .. })) => reason,
            _ => std::future::pending().await,
        }
    };
    let session = tokio::select! {
        biased;
        session = Session::open(master, &task, &[], args.process.streams(), &options) => session?,
        reason = never_started => bail!("the container did not start: {reason}"),
    };
    *may_run = true;
    session.run().await?;
    let end = end_of(master, id, &task, detach).await?;
    *may_run = false;
    match end {
        Some(FailureInfo { exit_code: None, reason, .. }) => bail!(reason),
        Some(FailureInfo { exit_code: Some(code), .. }) if !detach => {
            Ok(ExitCode::from(code.to_le_bytes()[0]))
        }
        _ => {
            *may_run = true;
            terminal::print(id);
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn placed_task(master: &MasterClient, id: &str, service: &str) -> anyhow::Result<String> {
    let lines = ServiceLines::new([(id, service)]);
    let began = Instant::now();
    loop {
        let status: AppStatus = app_status(master, id).await?;
        if let Some(failure) = status.failures.first() {
            bail!("the container did not start: {}", failure.reason);
        }
        if let Some(task) = status.tasks.first() {
            return Ok(task.id.clone());
        }
        if let Some(wait) =
            status.waits.iter().find(|wait| wait.advice.is_some() || wait.cause() == WaitKind::Placement)
        {
            ensure!(
                wait.cause() != WaitKind::Infeasible,
                "no machine can run it: {}",
                wait.reason_and_advice()
            );
            lines.set(id, "Waiting", Some(&wait.reason_and_advice()));
        }
        pause_since(began).await;
    }
}

/// Waits until a task has ended. With `until_running`, returns `None` once it runs.
async fn end_of(
    master: &MasterClient,
    id: &str,
    task: &str,
    until_running: bool,
) -> anyhow::Result<Option<FailureInfo>> {
    let began = Instant::now();
    loop {
        let status: AppStatus = app_status(master, id).await?;
        match status.tasks.iter().find(|listed| listed.id == task) {
            Some(listed) if until_running && listed.state() == TaskPhase::Running => return Ok(None),
            Some(_) => pause_since(began).await,
            // This count outlasts the list of ended tasks.
            None if status.finished.is_some_and(|finished| finished.succeeded > 0) => {
                return Ok(Some(FailureInfo { exit_code: Some(0), ..FailureInfo::default() }));
            }
            None => {
                let end = status.failures.into_iter().chain(status.ended).find(|end| end.task_id == task);
                let unknown =
                    FailureInfo { reason: "its task was stopped".to_owned(), ..FailureInfo::default() };
                return Ok(end.or(Some(unknown)));
            }
        }
    }
}
