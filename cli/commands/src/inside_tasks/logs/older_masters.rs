//! Logs from masters before 0.6, which send each output by itself. They are neither merged nor continued after a break.

use anyhow::{Context, ensure};
use api::{AppsBelow, ListedApp, OneApp};
use base::cold::ColdSort;
use client::{MasterClient, app_path};
use futures_util::StreamExt;
use futures_util::future::join_all;
use spec::streams::log_time::parse_line_time;

use super::log_lines::{LineFormat, is_error, print_note, take_lines, write_all};
use super::log_tasks::{LogTask, TASKS_MAX, last_failed_task, locate, log_path, started_tasks, tasks_of_run};
use super::{ProjectLog, Subject};
use crate::args::{LogFile, LogsArgs, Output};
use crate::lookups::apps::below;
use crate::lookups::jobs::run_path;

/// What was printed of a task's logs.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrintedAmount {
    pub bytes: usize,
    pub lines: usize,
    /// Whether it contains U+FFFD, which Docker's `json-file` driver writes in place of invalid UTF-8.
    pub has_replacement: bool,
}

pub(super) async fn print(
    master: &MasterClient,
    output: Output,
    args: &LogsArgs,
    subject: Subject,
    project: Option<&ProjectLog>,
) -> anyhow::Result<()> {
    let (id, container, names) = (&args.id, args.container.as_deref(), project.map(|project| &project.names));
    let of_app = |app: ListedApp| match started_tasks(&app, container) {
        _ if names.is_some_and(|names| !names.contains_key(&app.definition.id)) => Vec::new(),
        tasks if tasks.is_empty() => Vec::from_iter(last_failed_task(&app)),
        tasks => tasks,
    };
    let mut tasks = match subject {
        Subject::Task => vec![locate(master, &id.parse()?, container).await?],
        Subject::Run => tasks_of_run(&master.get(&run_path(&id.parse()?)).await?),
        Subject::App => of_app(master.get::<OneApp<_>>(&app_path(id)).await?.app),
        Subject::Group => {
            master.get::<AppsBelow<_>>(&below(id)).await?.apps.into_iter().flat_map(of_app).collect()
        }
    };
    if args.previous {
        tasks = tasks.iter().filter_map(LogTask::attempt_before).collect();
    }
    ensure!(!tasks.is_empty(), "{id} has no such task; `clusterctl status {id}` shows why");
    if args.follow || tasks.len() > TASKS_MAX {
        print_note(format!("masters before 0.6 send only the logs of tasks that have started by now, and of at most {TASKS_MAX}")).await;
    }
    let print = async |task: &LogTask| {
        let is_named =
            project.map_or(tasks.len() > 1 || task.instance.is_some(), |project| project.has_prefix);
        let name = is_named.then(|| task.name_in(subject == Subject::Group, names));
        print_task(
            master,
            output,
            args,
            &task.clone().in_container(container),
            name.as_deref(),
            project.is_some(),
        )
        .await
    };
    join_all(tasks.iter().take(TASKS_MAX).map(&print))
        .await
        .into_iter()
        .try_for_each(|printed| printed.map(drop))
}

/// Returns the output that each of a task's last lines is in, since `--tail` counts both together.
async fn last_outputs(master: &MasterClient, task: &LogTask, lines: u32) -> Option<Vec<LogFile>> {
    let mut timed = Vec::new();
    for file in LogFile::ALL {
        let text = master.text_now(&format!("{}&timestamps=true&tail={lines}", log_path(task, file))).await?;
        timed.extend(text.lines().map(|line| (parse_line_time(line.as_bytes()).map(|(time, _)| time), file)));
    }
    timed.cold_sort_by_key(|(time, _)| *time);
    Some(timed.into_iter().rev().take(lines as usize).map(|(_, file)| file).collect())
}

/// `is_one_stream`: standard error goes to standard output, too.
pub async fn print_task(
    master: &MasterClient,
    output: Output,
    args: &LogsArgs,
    task: &LogTask,
    name: Option<&str>,
    is_one_stream: bool,
) -> anyhow::Result<PrintedAmount> {
    let amount = std::cell::Cell::new(PrintedAmount::default());
    let mut last = None;
    if let (Some(lines @ 1..), None) = (args.tail, args.file) {
        last = last_outputs(master, task, lines).await;
        if last.is_none() {
            print_note(format!(
                "--tail counts each output of {} separately, since their times are not known",
                task.id
            ))
            .await;
        }
    }
    let print = async |file: LogFile| {
        let mut path =
            format!("{}&follow={}&timestamps={}", log_path(task, file), args.follow, args.timestamps);
        let own = last.as_ref().map(|last| last.iter().filter(|it| **it == file).count() as u32);
        path.extend(own.or(args.tail).map(|tail| format!("&tail={tail}")));
        path.extend(args.since.as_ref().map(|since| format!("&since={since}")));
        let file = if is_one_stream && output == Output::Table { LogFile::Stdout } else { file };
        let format = name
            .into_iter()
            .fold(LineFormat::new(output, task, file), |format, name| format.with_name(name, 0));
        let (mut chunks, mut line, mut is_over) = (master.stream(&path, "*/*").await?, Vec::new(), false);
        while !is_over {
            let chunk = chunks
                .next()
                .await
                .transpose()
                .with_context(|| format!("the log of {} broke off", task.id))?;
            is_over = chunk.is_none();
            let lines =
                if let Some(chunk) = chunk { take_lines(&mut line, &chunk) } else { line.split_off(0) };
            let (mut text, mut printed) = (Vec::new(), amount.get());
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                format.add_line(line, &mut text);
                (printed.bytes, printed.lines) = (printed.bytes + line.len(), printed.lines + 1);
                printed.has_replacement |=
                    line.utf8_chunks().any(|it| it.valid().contains(char::REPLACEMENT_CHARACTER));
            }
            amount.set(printed);
            write_all(vec![(text, is_error(output, file))]).await?;
        }
        anyhow::Ok(())
    };
    let files = LogFile::ALL.into_iter().filter(|file| args.file.is_none_or(|only| only == *file));
    join_all(files.map(&print)).await.into_iter().collect::<anyhow::Result<()>>()?;
    Ok(amount.get())
}
