//! The verbs that reach into the containers of a service: `exec`, `top`, `cp` and `logs`.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::{bail, ensure};
use client::MasterClient;
use compose::Options;
use spec::wire::exec::ExecOptions;

use super::services::{self, DockerState, containers, state_of};
use crate::args::{CopyEnd, CpArgs, LogsArgs, Output, ProcessArgs, ReplicaArg, ServiceLogsArgs};
use crate::inside_tasks::copy;
use crate::inside_tasks::exec::{Session, Streams};
use crate::inside_tasks::logs::{self, ProjectLog};
use crate::output::terminal;

impl ProcessArgs {
    pub(super) fn command(&self) -> &[String] {
        &self.words[1..]
    }

    pub(super) fn streams(&self) -> Streams {
        let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
        Streams {
            has_input: !self.detach && self.interactive != Some(false),
            has_terminal: self.tty || !self.no_tty && !self.detach && is_terminal,
        }
    }
}

pub async fn exec(
    master: &MasterClient,
    options: &Options,
    replica: ReplicaArg,
    args: &ProcessArgs,
) -> anyhow::Result<ExitCode> {
    let name = &args.words[0];
    ensure!(!args.command().is_empty(), "name a command, as in `clusterctl compose exec {name} sh`");
    let (_, tasks) = services::replicas(master, options, name, replica).await?;
    ensure!(state_of(&tasks[0]) == DockerState::Running, "the service {name} is not running");
    let with_value = |name: &String| match options.environment.get(name) {
        Some(value) => format!("{name}={value}"),
        None => name.clone(),
    };
    let options = ExecOptions {
        user: args.user.clone(),
        workdir: args.workdir.clone(),
        env: args.env.iter().map(with_value).collect(),
        detach: args.detach,
        ..ExecOptions::default()
    };
    Session::open(master, &tasks[0].id, args.command(), args.streams(), &options).await?.run().await
}

pub async fn top(master: &MasterClient, options: &Options, names: &[String]) -> anyhow::Result<()> {
    let listing = ExecOptions { processes: true, ..ExecOptions::default() };
    for service in services::read(master, options, names).await?.1 {
        for (task, number) in containers(&service).into_iter().zip(1..) {
            if state_of(task) == DockerState::Running {
                terminal::print(&format!(
                    "{}-{number} on {}",
                    service.definition.name(),
                    task.machine_name()
                ));
                Session::open(master, &task.id, &[], Streams::default(), &listing).await?.run().await?;
            }
        }
    }
    Ok(())
}

/// Copies from one container, or to all unless one is named.
pub async fn cp(
    master: &MasterClient,
    options: &Options,
    replica: ReplicaArg,
    ends: [CopyEnd; 2],
) -> anyhow::Result<ExitCode> {
    let (name, count) = match &ends {
        [CopyEnd::InTask { id, .. }, CopyEnd::Local(_)] => (id, 1),
        [CopyEnd::Local(_), CopyEnd::InTask { id, .. }] => (id, usize::MAX),
        _ => bail!("write either the source or the destination as SERVICE:PATH"),
    };
    let mut exit = ExitCode::SUCCESS;
    for task in services::replicas(master, options, name, replica).await?.1.iter().take(count) {
        let [source, destination] = ends.clone().map(|end| match end {
            CopyEnd::InTask { path, .. } => {
                CopyEnd::InTask { id: task.id.clone(), path: format!("/{}", path.trim_start_matches('/')) }
            }
            local @ CopyEnd::Local(_) => local,
        });
        if copy::run(master, CpArgs { source, destination, container: None }).await? != ExitCode::SUCCESS {
            exit = ExitCode::FAILURE;
        }
    }
    Ok(exit)
}

pub async fn logs(
    master: &MasterClient,
    output: Output,
    options: &Options,
    args: ServiceLogsArgs,
) -> anyhow::Result<()> {
    let ServiceLogsArgs { services: names, follow, tail, since, search, timestamps, no_log_prefix, no_color } =
        args;
    if no_color {
        anstream::ColorChoice::Never.write_global();
    }
    let (deployed, services) = services::read(master, options, &names).await?;
    let mut log = ProjectLog { has_prefix: !no_log_prefix, ..ProjectLog::default() };
    for service in services.iter().filter(|service| !service.definition.start_on_attach) {
        let name = service.definition.name();
        log.names.insert(service.definition.id.clone(), name.to_owned());
        let numbered = containers(service).into_iter().zip(1..);
        log.names.extend(numbered.map(|(task, number)| (task.id.clone(), format!("{name}-{number}"))));
    }
    if search.grep.is_some() || search.until.is_some() || since.is_some() && !follow && tail.is_none() {
        // The archive also has the services that were removed.
        let project = compose::project_name(options)?;
        log.names.extend(names.into_iter().map(|name| (compose::translate::app_id(&project, &name), name)));
    } else if log.names.is_empty() {
        return Ok(());
    }
    let args =
        LogsArgs { id: deployed.group, follow, tail, since, search, timestamps, ..LogsArgs::default() };
    logs::print(master, output, args, Some(log)).await
}
