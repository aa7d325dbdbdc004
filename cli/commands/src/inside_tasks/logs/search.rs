//! `clusterctl logs --since`, `--until` and `--grep`: prints lines from the agents' archives.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use api::{AppOutline, LogEntry, OneApp};
use base::ids::TaskId;
use client::{MasterClient, StatusCode, app_path};
use futures_util::StreamExt;

use super::ProjectLog;
use super::log_lines::{LineFormat, is_error, write_out};
use super::log_tasks::{LogTask, tasks_of_run};
use crate::args::{LogFile, LogsArgs, Output};
use crate::inside_tasks::containers;
use crate::lookups::jobs::{run_id, run_path};
use crate::output::terminal;

const ENTRIES_PER_WRITE: usize = 512;

/// Says so if the options cover less than they seem to. `found` is what the id stands for.
pub(crate) fn print_scope(args: &LogsArgs, found: &str) {
    let needs_archive = args.search.until.is_some() || args.search.grep.is_some();
    if args.follow || args.previous || !needs_archive && args.since.is_none() {
        return;
    }
    if let Some(run) = run_id(found).filter(|run| run.job.to_string() == args.id) {
        terminal::print_error(&format!(
            "only the last run is searched; for all runs, search {}",
            run.job.path()
        ));
    } else if !needs_archive && args.tail.is_some() && found.parse::<TaskId>().is_err() {
        terminal::print_error(
            "--tail leaves out replaced tasks and removed apps; add --grep . to search them too",
        );
    }
}

/// Prints the lines that the options select. Returns false if the tasks' own logs have to be read instead.
pub async fn print(
    master: &MasterClient,
    output: Output,
    args: &LogsArgs,
    project: Option<&ProjectLog>,
) -> anyhow::Result<bool> {
    let needs_archive = args.search.until.is_some() || args.search.grep.is_some();
    if !needs_archive && (args.since.is_none() || args.follow || args.previous || args.tail.is_some()) {
        return Ok(false);
    }
    let answer = match master.download(&search_path(args, project)).await {
        // The id is unknown, or the master is older than the archive.
        Err(error) if !needs_archive && error.has_status(StatusCode::NOT_FOUND) => return Ok(false),
        answer => answer?,
    };
    let mut printer = EntryPrinter {
        output,
        args,
        project,
        scope: Scope::of(master, args).await?,
        colours: BTreeMap::new(),
    };
    let mut chunks = answer.into_lines().ready_chunks(ENTRIES_PER_WRITE);
    let mut entries = Vec::new();
    let mut is_complete = true;
    while let Some(lines) = chunks.next().await {
        for line in lines {
            let entry: LogEntry = serde_json::from_str(&line.context("the search broke off")?)?;

            is_complete &= entry.gap.is_none();
            entries.push(entry);
        }
        if args.tail.is_none() {
            printer.print(&std::mem::take(&mut entries))?;
        }
    }
    entries.reverse();
    printer.print(&entries)?;
    ensure!(is_complete, "the output is incomplete; the messages above say what is missing");
    Ok(true)
}

fn search_path(args: &LogsArgs, project: Option<&ProjectLog>) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    match project.filter(|project| !project.names.is_empty()) {
        Some(project) => {
            query.extend_pairs(project.names.keys().filter(|id| id.starts_with('/')).map(|app| ("path", app)))
        }
        None if args.id.parse::<TaskId>().is_ok() => query.append_pair("task", &args.id),
        None => query.append_pair(if run_id(&args.id).is_some() { "run" } else { "path" }, &args.id),
    };
    let options = [
        ("since", args.since.clone()),
        ("until", args.search.until.clone()),
        ("grep", args.search.grep.clone()),
        ("container", args.container.clone()),
        ("file", args.file.map(|file| file.name().to_owned())),
        ("tail", args.tail.map(|lines| lines.to_string())),
    ];
    query.extend_pairs(options.into_iter().filter_map(|(key, value)| Some((key, value?))));
    format!("/v1/log-search?{}", query.finish())
}

/// What is searched, which decides on the names before the lines.
enum Scope {
    OneInstance,
    /// With the names that the tasks of a run have.
    Instances(BTreeMap<String, String>),
    /// A group, or an app that was removed.
    Apps,
}

impl Scope {
    /// Also says which container is searched, or refuses one that does not exist.
    async fn of(master: &MasterClient, LogsArgs { id, container, .. }: &LogsArgs) -> anyhow::Result<Self> {
        let mut known = containers::of_owner(master, id).await;
        let scope = if id.parse::<TaskId>().is_ok() {
            Self::OneInstance
        } else if let Some(run) = run_id(id) {
            let tasks = tasks_of_run(&master.get(&run_path(&run)).await.unwrap_or_default());
            let names: BTreeMap<_, _> =
                tasks.into_iter().filter_map(|task| Some((task.id, task.instance?))).collect();
            if names.is_empty() { Self::OneInstance } else { Self::Instances(names) }
        } else if id != "/"
            && let Ok(OneApp { app }) = master.get::<OneApp<AppOutline>>(&app_path(id)).await
        {
            known = containers::of_pod(&app.definition);
            let is_single = app.definition.instances < 2 && !app.definition.per_agent;
            if is_single { Self::OneInstance } else { Self::Instances(BTreeMap::new()) }
        } else {
            Self::Apps
        };
        match container {
            None => containers::print_choice(&known, None),
            Some(name) => ensure!(
                known.is_empty() || known.iter().any(|one| one.name == *name),
                "{id} has no container '{name}'"
            ),
        }
        Ok(scope)
    }
}

struct EntryPrinter<'a> {
    output: Output,
    args: &'a LogsArgs,
    project: Option<&'a ProjectLog>,
    scope: Scope,
    colours: BTreeMap<String, usize>,
}

impl EntryPrinter<'_> {
    fn name(&self, task: &LogTask) -> Option<String> {
        let owner = task.id.parse::<TaskId>().ok()?.instance.owner.path();
        match (self.project, &self.scope) {
            (Some(ProjectLog { names, has_prefix }), _) => {
                has_prefix.then(|| names.get(&task.id).or(names.get(&owner)).unwrap_or(&owner).clone())
            }
            (None, Scope::OneInstance) => None,
            (None, Scope::Instances(_)) => Some(task.name()),
            (None, Scope::Apps) => Some(format!("{owner} {}", task.name())),
        }
    }

    fn print(&mut self, entries: &[LogEntry]) -> anyhow::Result<()> {
        for entries in
            entries.chunk_by(|one, next| one.gap.is_none() && one.task == next.task && one.file == next.file)
        {
            let first = &entries[0];
            if first.gap.is_some() {
                terminal::print_error(&first.text);
                continue;
            }
            let mut task = LogTask::new(first.task.clone(), None);
            if let Scope::Instances(names) = &self.scope {
                task.instance = names.get(&task.id).cloned();
            }
            let keeps_file = self.project.is_none() || self.output != Output::Table;
            let file = LogFile::from_name(&first.file).filter(|_| keeps_file).unwrap_or(LogFile::Stdout);
            let mut format = LineFormat::new(self.output, &task, file);
            if let Some(name) = self.name(&task) {
                let next = self.colours.len();
                format = format.with_name(&name, *self.colours.entry(name.clone()).or_insert(next));
            }
            let mut text = Vec::new();
            for entry in entries {
                let mut line =
                    if self.args.timestamps { format!("{} ", entry.time).into_bytes() } else { Vec::new() };
                match &entry.hex {
                    Some(hex) => line.extend(
                        (0..hex.len())
                            .step_by(2)
                            .filter_map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()),
                    ),
                    None => line.extend_from_slice(entry.text.as_bytes()),
                }
                format.add_line(&line, &mut text);
            }
            write_out(&text, is_error(self.output, file))?;
        }
        Ok(())
    }
}
