//! `clusterctl logs`: prints the output of a task or of the tasks of an app, a group or a run. A log that breaks off
//! continues at the same position through another master, and with `--follow` new tasks are printed as well.

pub mod line_order;
pub mod log_lines;
pub mod log_tasks;
mod search;
pub mod shipping;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use api::{AppOutline, AppStatus, AppsBelow, ListedApp, OneApp};
use base::ids::TaskId;
use client::{BodyStream, MasterClient, StatusCode, app_path};
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use spec::streams::log_frame::{LogFrame, LogFrameReader, PART_BYTES_MAX};
use spec::streams::log_time::parse_line_time;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use self::line_order::LineOrder;
use self::log_lines::{LineFormat, Unwritable, is_error, print_note, take_lines, write_all, write_out};
use self::log_tasks::{
    LogQueue, LogTask, app_tasks_before, cut_tasks, failed_tasks_after, initializing_tasks, last_ended_task,
    last_failed_task, locate, log_path, print_unseen_tasks, split_task_id, started_in_run, started_tasks,
    task_before, tasks_before, unended_tasks, unstarted_text,
};
use super::apps::status::status_path;
use super::apps::{IsGroup, below, get_of_app, is_missing};
use super::containers;
use super::ids::{find_logged, is_short};
use super::jobs::{run_id, run_path};
use crate::args::{LogFile, LogsArgs, Output};
use crate::connection::refusal;
use crate::output::terminal;

/// Pause before a broken log stream is opened again.
pub const RESUME_PAUSE: Duration = Duration::from_millis(500);
/// Maximum time to resume a log: a leader has to be elected, and the task's agent has to find it.
pub const RESUME_MAX: Duration = Duration::from_secs(30);
/// Interval at which a followed app or run is searched for new tasks.
const TASKS_INTERVAL: Duration = Duration::from_secs(1);
/// Number of bytes that are sorted at once by the times of their lines. Longer logs are sorted in parts.
const SORTED_BYTES_MAX: usize = 64 << 20;
/// How long the lines of one output wait for the other one while that sends nothing. Docker 23.0.0 never ends an empty output.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Number of characters that are shown of each last line of a task that has ended. It may have megabytes.
const LAST_LINE_CHARS_MAX: usize = 500;

/// The output of an attempt is lost with its agent, and a later attempt of the instance is printed. That is no failure.
#[derive(Debug, thiserror::Error)]
#[error("the output of an earlier attempt of {name} is missing: {reason}")]
struct EarlierOutputLost {
    name: String,
    reason: String,
}

/// What was printed of a task's logs.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrintedAmount {
    pub bytes: usize,
    pub lines: usize,
    /// Whether the agent has marked a gap.
    pub has_gap: bool,
    /// Whether it contains U+FFFD, which Docker's `json-file` driver writes in place of invalid UTF-8.
    pub has_replacement: bool,
}

/// Prints the logs of one task until it has exited. While it is in `unended`, its agent is waited for.
pub async fn follow_task(
    master: &MasterClient,
    output: Output,
    task: &LogTask,
    unended: &RefCell<BTreeSet<String>>,
) -> anyhow::Result<PrintedAmount> {
    let id = task.id.clone();
    let args = LogsArgs { id, follow: true, ..LogsArgs::default() };
    let printer = LogPrinter::new(master, output, &args, unended);
    printer.add_name(task);
    // With the reason of its failure, the error for a missing log would no longer show that it is missing.
    let errors = printer.print_task(&task.without_end(), None).await;
    errors.into_iter().next().map_or(Ok(printer.amount.get()), Err)
}

/// Prints logs until they end, or until interrupted with `--follow`.
pub async fn run(master: &MasterClient, output: Output, args: LogsArgs) -> anyhow::Result<()> {
    print(master, output, args, None).await
}

/// How the log of a group is printed for `compose`. As under Compose, all lines go to standard output.
#[derive(Default)]
pub struct ProjectLog {
    /// The names of tasks and apps, by their ids. Other apps are left out.
    pub names: BTreeMap<String, String>,
    pub has_prefix: bool,
}

pub async fn print(
    master: &MasterClient,
    output: Output,
    mut args: LogsArgs,
    project: Option<ProjectLog>,
) -> anyhow::Result<()> {
    let found = find_logged(master, &args.id).await?;
    search::print_scope(&args, &found);
    args.id = found;
    if let Some(index) = args.index {
        args.id = log_tasks::task_of_index(master, &args.id, index).await?;
    }
    if search::print(master, output, &args, project.as_ref()).await? {
        return Ok(());
    }
    let unended = RefCell::default();
    let printer = LogPrinter { project, ..LogPrinter::new(master, output, &args, &unended) };
    let (mut tasks, is_task) = printer.find_tasks().await?;
    cut_tasks(&mut tasks);
    if is_task || run_id(&args.id).is_some() {
        printer.print_choice(&containers::of_owner(master, &args.id).await, &tasks);
    }
    let follows_others = !is_task && args.follow;
    if args.follow {
        master.discover_masters().await;
    }
    let printer = &printer;
    let print = |task: LogTask, tail: Option<u32>| async move {
        let task = task.in_container(printer.container());
        let errors = printer.print_task(&task, tail).await;
        (task, errors)
    };
    let (mut logs, mut queue) = (FuturesUnordered::new(), LogQueue::default());
    for task in tasks {
        printer.add_name(&task);
        queue.waiting.push((task, args.tail));
    }
    let (found, mut new_tasks) = mpsc::channel(16);
    let mut watching = pin!(printer.watch(found));
    let (mut is_watching, mut result) = (follows_others, Ok(()));
    let mut failures = BTreeSet::new();
    loop {
        while let Some((task, tail)) = queue.begin_next() {
            logs.push(print(task, tail));
        }
        tokio::select! {
            Some((task, errors)) = logs.next() => {
                queue.end(task.instance_id());
                for error in errors {
                    match error {
                        error if error.is::<Unwritable>() => return Err(error),
                        // Both outputs of a task may be missing for the same reason.
                        error if !failures.insert(format!("{error:#}")) => {}
                        error if !follows_others && result.is_ok() && !error.is::<EarlierOutputLost>() => {
                            result = Err(error);
                        }
                        // The other tasks go on.
                        error => terminal::print_error(&format!("{error:#}")),
                    }
                }
            }
            Some(task) = new_tasks.recv(), if is_watching => {
                printer.add_name(&task);
                queue.waiting.push((task, None));
            }
            watched = &mut watching, if is_watching => {
                watched?;
                is_watching = false;
                while let Ok(task) = new_tasks.try_recv() {
                    printer.add_name(&task);
                    queue.waiting.push((task, None));
                }
            }
            else => {
                printer.sorter.borrow_mut().print()?;
                if result.is_ok() && !printer.silent.borrow().is_empty() {
                    terminal::print_error(&format!(
                        "a task of {0} was started again after a failure. The output of the failed one: \
                         clusterctl logs --previous {0}",
                        args.id
                    ));
                }
                return result;
            }
        }
    }
}

/// Whether a master has answered that the agent of the task is lost, so that its output is not waited for.
pub fn is_agent_lost(error: &anyhow::Error) -> bool {
    refusal(error).is_some_and(|refused| refused.lacks_agent)
}

/// Returns the last log lines of an ended task; empty when its agent no longer has them, or does not answer: it may be lost,
/// and the reason of the failure is shown without them.
pub async fn last_lines(master: &MasterClient, task: &LogTask, lines: u32) -> Vec<String> {
    let outputs = LogFile::ALL.map(|file| async move {
        let text =
            master.text_now(&format!("{}&tail={lines}", log_path(task, file))).await.unwrap_or_default();
        text.lines().map(|line| format!("{}: {}", file.name(), shortened(line))).collect::<Vec<_>>()
    });
    join_all(outputs).await.concat()
}

fn shortened(line: &str) -> String {
    match line.char_indices().nth(LAST_LINE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line.to_owned(),
    }
}

/// Prints the logs of one run of `clusterctl logs`.
struct LogPrinter<'a> {
    master: &'a MasterClient,
    output: Output,
    args: &'a LogsArgs,
    /// The outputs of each task that are printed.
    files: Vec<LogFile>,
    /// Number of streams that are broken now.
    broken: Cell<usize>,
    /// Ids of tasks whose logs are printed, were printed, or are too old to be printed.
    known: RefCell<Vec<String>>,
    /// Ids of the tasks of apps that had failed last when they were looked for.
    last_failed: RefCell<BTreeSet<String>>,
    /// Ids of the tasks of apps that were started after a failure of their instance, until a line of them is printed.
    silent: RefCell<BTreeSet<String>>,
    /// Ids of the tasks of a followed app or run that have not ended. Their output is waited for while their agent is away.
    unended: &'a RefCell<BTreeSet<String>>,
    amount: Cell<PrintedAmount>,
    /// Names of the printed tasks. If there are several, each line begins with one.
    names: RefCell<Vec<String>>,
    /// Whether the tasks are those of a group.
    is_group: Cell<bool>,
    project: Option<ProjectLog>,
    /// Lines that wait for older ones of other tasks.
    sorter: RefCell<LineSorter>,
    /// Locked while lines are written. Both outputs may be one pipe, in which lines have to stay whole.
    writing: Mutex<()>,
    /// When this program has begun to look for logs.
    begun: Instant,
}

/// Prints lines of several tasks in the order of their times.
#[derive(Debug, Default)]
struct LineSorter {
    /// The lines by their time and the order in which they came. Each has its text, and whether that goes to standard error.
    lines: BTreeMap<(u64, usize), (Vec<u8>, bool)>,
    /// Number of bytes in them.
    bytes: usize,
}

impl LineSorter {
    fn add(&mut self, time: u64, text: Vec<u8>, is_error: bool) -> Result<(), Unwritable> {
        self.bytes += text.len();
        self.lines.insert((time, self.lines.len()), (text, is_error));
        if self.bytes > SORTED_BYTES_MAX { self.print() } else { Ok(()) }
    }

    /// Prints the lines that have been collected.
    fn print(&mut self) -> Result<(), Unwritable> {
        self.bytes = 0;
        mem::take(&mut self.lines).into_values().try_for_each(|(text, is_error)| write_out(&text, is_error))
    }
}

/// An output of a task, and how far it was printed.
struct PrintedLog<'a> {
    file: LogFile,
    /// Where lines wait for older ones of the other output. They have times then, and end with what was written until now. `None`
    /// if lines are printed as they come.
    order: Option<&'a RefCell<LineOrder>>,
    /// Position after what was received.
    after: Option<u64>,
    /// The last line, until it is complete.
    line: Vec<u8>,
}

impl<'a> LogPrinter<'a> {
    fn new(
        master: &'a MasterClient,
        output: Output,
        args: &'a LogsArgs,
        unended: &'a RefCell<BTreeSet<String>>,
    ) -> Self {
        Self {
            master,
            output,
            args,
            files: args.file.map_or(LogFile::ALL.to_vec(), |file| vec![file]),
            broken: Cell::default(),
            known: RefCell::default(),
            last_failed: RefCell::default(),
            silent: RefCell::default(),
            unended,
            amount: Cell::default(),
            names: RefCell::default(),
            is_group: Cell::default(),
            project: None,
            sorter: RefCell::default(),
            writing: Mutex::default(),
            begun: Instant::now(),
        }
    }

    fn container(&self) -> Option<&str> {
        self.args.container.as_deref()
    }

    /// Says which container's log is printed of these tasks, unless the user has chosen it.
    fn print_choice(&self, known: &[containers::OutlineContainer], tasks: &[LogTask]) {
        if self.container().is_none() {
            containers::print_choice(known, tasks.first().and_then(|task| task.container.as_deref()));
        }
    }

    /// Returns the tasks that the given id stands for, and whether it is the id of a task. A run or an app stands for its started
    /// tasks, and an app without started tasks for the last one that has ended.
    async fn find_tasks(&self) -> anyhow::Result<(Vec<LogTask>, bool)> {
        let LogsArgs { id, previous, follow, .. } = self.args;
        if let Ok(task) = id.parse::<TaskId>() {
            let task = if *previous { task_before(&task) } else { Some(task) };
            let Some(task) = task else {
                bail!(
                    "{id} is the first run of its instance: there is none before it. Its own output: \
                     clusterctl logs {id}"
                )
            };
            return Ok((vec![locate(self.master, &task, self.container()).await?], true));
        }
        if let Some(run) = run_id(id) {
            let run = self.master.get(&run_path(&run)).await?;
            let mut tasks = started_in_run(&run, self.container());
            if !follow && !previous {
                print_unseen_tasks(&run, &[]);
            }
            ensure!(
                *follow || !tasks.is_empty(),
                "{id} has not started yet: `clusterctl runs {id}` shows why"
            );
            self.known.borrow_mut().extend(tasks.iter().map(|task| task.id.clone()));
            *self.unended.borrow_mut() = if *follow { unended_tasks(&run) } else { BTreeSet::new() };
            if *previous {
                tasks = tasks_before(self.master, &run).await;
                ensure!(
                    !tasks.is_empty(),
                    "there is no output from before a restart of {id}. What it has printed: clusterctl logs {id}"
                );
            }
            return Ok((tasks, false));
        }
        let answer = get_of_app::<OneApp<AppOutline>>(self.master, id, &app_path(id)).await;
        if is_short(id) && answer.as_ref().is_err_and(is_missing) {
            bail!(
                "no task with the id {id} is known, and no app has it. The masters forget ended tasks after a while; \
                 `clusterctl logs TASK` finds the log of an older one by its full id, while its agent keeps it"
            );
        }
        self.is_group.set(answer.as_ref().is_err_and(|error| error.is::<IsGroup>()));
        let apps = match self.is_group.get() {
            true => self.current_apps().await?.unwrap_or_default(),
            false => vec![answer?.app],
        };
        let mut tasks = Vec::new();
        for app in &apps {
            let (mut found, failed) = (started_tasks(app, self.container()), last_failed_task(app));
            let ids = found.iter().chain(&failed).map(|task| task.id.clone());
            self.known.borrow_mut().extend(ids);
            self.last_failed.borrow_mut().extend(failed.iter().map(|task| task.id.clone()));
            if *follow {
                self.unended.borrow_mut().extend(found.iter().map(|task| task.id.clone()));
            }
            if *previous {
                found = app_tasks_before(self.master, app, &found, self.container()).await;
            } else if !follow && let Some(failed) = &failed {
                let (instance, number) = split_task_id(&failed.id);
                let next = found.iter().filter(|task| split_task_id(&task.id) == (instance, number + 1));
                self.silent.borrow_mut().extend(next.map(|task| task.id.clone()));
            }
            if found.is_empty() && !follow && !previous && self.container().is_none() {
                found = initializing_tasks(app);
            }
            if found.is_empty() {
                let id = Some(&app.definition.id).filter(|id| !id.is_empty()).unwrap_or(id);
                found.extend(last_ended_task(self.master, id, app).await);
            }
            if !self.is_group.get() {
                self.print_choice(&containers::of_pod(&app.definition), &found);
            }
            tasks.extend(found);
        }
        if tasks.is_empty() && !follow {
            if *previous {
                bail!(
                    "no task of {id} before its present ones is known. The masters forget those that have not failed after \
                     a while; `clusterctl logs TASK` prints the log of one by its full id, while its agent keeps it"
                );
            }
            if let Some(unstarted) = unstarted_text(self.master, &apps).await {
                bail!("{unstarted}; `clusterctl logs --follow {id}` waits for their output");
            }
            bail!("{id} has no tasks, and none is known that has ended; `clusterctl status {id}` shows why");
        }
        if tasks.is_empty() {
            let unstarted = unstarted_text(self.master, &apps).await;
            let reason = unstarted.unwrap_or_else(|| format!("{id} has no task yet"));
            terminal::print_error(&format!("{reason}; waiting for one"));
        }
        Ok((tasks, false))
    }

    /// Returns the app, or the apps of the group; `None` if it does not exist any more.
    async fn current_apps(&self) -> anyhow::Result<Option<Vec<ListedApp>>> {
        let id = &self.args.id;
        if !self.is_group.get() {
            let answer = self.master.get_optional(&app_path(id)).await?;
            return Ok(answer.map(|OneApp { app }| vec![app]));
        }
        let answer = self.master.get_optional(&below(id)).await?;
        let is_wanted = |app: &ListedApp| {
            self.project.as_ref().is_none_or(|project| project.names.contains_key(&app.definition.id))
        };
        Ok(answer.map(|AppsBelow { apps }| apps.into_iter().filter(is_wanted).collect()))
    }

    /// Returns the tasks of a followed app, group or run, and whether no others will follow: the app or the group was
    /// removed, or the run has ended.
    async fn current_tasks(&self) -> anyhow::Result<(Vec<LogTask>, bool)> {
        if let Some(run) = run_id(&self.args.id) {
            let run = self.master.get_optional(&run_path(&run)).await?;
            *self.unended.borrow_mut() = run.as_ref().map(unended_tasks).unwrap_or_default();
            let Some(run) = run else { return Ok((Vec::new(), true)) };
            let is_over = run.completed_at.is_some();
            if is_over {
                print_unseen_tasks(&run, &self.known.borrow());
            }
            return Ok((started_in_run(&run, self.container()), is_over));
        }
        let apps = self.current_apps().await?;
        let unended = apps.iter().flatten().flat_map(|app| started_tasks(app, self.container()));
        *self.unended.borrow_mut() = unended.map(|task| task.id).collect();
        let Some(apps) = apps else { return Ok((Vec::new(), true)) };
        let mut tasks = Vec::new();
        for app in &apps {
            tasks.extend(self.newly_failed(app).await);
            tasks.extend(started_tasks(app, self.container()));
        }
        Ok((tasks, false))
    }

    /// Returns the tasks of a followed app that have failed since the last look. The app itself names only the last one, and
    /// several may fail together before they are seen running.
    async fn newly_failed(&self, app: &ListedApp) -> Vec<LogTask> {
        let is_new = |task: &LogTask| !self.last_failed.borrow().contains(&task.id);
        let Some(last) = last_failed_task(app).filter(is_new) else { return Vec::new() };
        let status: AppStatus = self.master.get(&status_path(&app.definition.id)).await.unwrap_or_default();
        let failed = failed_tasks_after(&status.failures, &self.last_failed.borrow());
        self.last_failed.borrow_mut().insert(last.id.clone());
        if failed.is_empty() { vec![last] } else { failed }
    }

    /// Finds the new tasks of a followed app or run, also those that fail at once.
    async fn watch(&self, found: mpsc::Sender<LogTask>) -> anyhow::Result<()> {
        let mut answered_at = Instant::now();
        loop {
            tokio::time::sleep(TASKS_INTERVAL).await;
            let (tasks, is_over) = match self.current_tasks().await {
                Ok(current) => current,
                Err(error) if answered_at.elapsed() > RESUME_MAX => return Err(error),
                Err(_) => continue,
            };
            answered_at = Instant::now();
            for task in tasks {
                let is_known = self.known.borrow().contains(&task.id);
                if !is_known {
                    self.known.borrow_mut().push(task.id.clone());
                    let _ = found.send(task).await;
                }
            }
            if is_over {
                return Ok(());
            }
        }
    }

    /// Returns the name that the lines of a task begin with, if there are several tasks. Within a group the name contains the
    /// app.
    fn name(&self, task: &LogTask) -> String {
        let id: Option<TaskId> = if self.is_group.get() { task.id.parse().ok() } else { None };
        match id.as_ref().and_then(TaskId::app) {
            Some(app) => {
                let given = |id: &str| self.project.as_ref()?.names.get(id).cloned();
                given(&task.id)
                    .or_else(|| given(&app.to_string()))
                    .unwrap_or_else(|| format!("{app} {}", task.name()))
            }
            None => task.name(),
        }
    }

    fn add_name(&self, task: &LogTask) {
        let (name, mut names) = (self.name(task), self.names.borrow_mut());
        if !names.contains(&name) {
            names.push(name);
        }
    }

    /// Prints the outputs of a task to their end, and returns why some are missing. The lines that are there come in the order in
    /// which they were written, and then, if the log is followed, new ones as they are received.
    async fn print_task(&self, task: &LogTask, tail: Option<u32>) -> Vec<anyhow::Error> {
        let lines_max = tail.and_then(|lines| usize::try_from(lines).ok());
        let bytes_max = SORTED_BYTES_MAX / self.names.borrow().len().max(1);
        let order = RefCell::new(LineOrder::new(&self.files, lines_max, bytes_max));
        let has_order = match self.args.follow {
            // With `--tail 0` only new lines are wanted.
            true => self.files.len() > 1 && tail != Some(0),
            false => self.files.len() > 1 || self.args.timestamps,
        };
        let log = |file: &LogFile| PrintedLog {
            file: *file,
            order: has_order.then_some(&order),
            after: None,
            line: Vec::new(),
        };
        let (mut logs, mut errors): (Vec<_>, _) = (self.files.iter().map(log).collect(), Vec::new());
        while !logs.is_empty() {
            let printing = mem::take(&mut logs).into_iter().map(|log| self.print(task, tail, log));
            let fatal = |printed: anyhow::Result<_>| match printed {
                Err(error) if error.is::<Unwritable>() => Err(error),
                printed => Ok(printed),
            };
            let printed = match try_join_all(printing.map(|printing| printing.map(fatal))).await {
                Ok(printed) => printed,
                Err(error) => return vec![error],
            };
            for printed in printed {
                match printed {
                    Ok(log) if self.args.follow && log.order.is_some() => logs.push(self.unordered(log)),
                    Ok(_) => {}
                    Err(error) => errors.push(error),
                }
            }
        }
        errors
    }

    /// Returns a log that was printed in order as it goes on: its next lines are printed as they come.
    fn unordered<'o>(&self, mut log: PrintedLog<'o>) -> PrintedLog<'o> {
        if !self.args.timestamps {
            // The task still writes this line.
            let length = parse_line_time(&log.line).map_or(0, |(_, length)| length);
            log.line.drain(..length);
        }
        PrintedLog { order: None, ..log }
    }

    /// Prints one output of a task to its end.
    async fn print<'o>(
        &self,
        task: &LogTask,
        tail: Option<u32>,
        mut log: PrintedLog<'o>,
    ) -> anyhow::Result<PrintedLog<'o>> {
        let printed = self.print_to_end(task, tail, &mut log).await;
        self.stop_waiting(&log).await?;
        printed.map(|()| log)
    }

    /// Has the other output of a task wait no longer for this one, and prints the lines that have waited.
    async fn stop_waiting(&self, log: &PrintedLog<'_>) -> anyhow::Result<()> {
        let Some(order) = log.order else { return Ok(()) };
        order.borrow_mut().end(log.file);
        self.print_ready(order).await
    }

    /// Prints one output of a task to its end. A broken stream is opened again after the last position.
    async fn print_to_end(
        &self,
        task: &LogTask,
        tail: Option<u32>,
        log: &mut PrintedLog<'_>,
    ) -> anyhow::Result<()> {
        let mut broken_at = None::<Instant>;
        loop {
            let is_complete = match self.open(task, tail, log).await {
                // Agents of release 0.2 send neither positions nor times.
                Ok((_, false)) if log.order.is_some() => {
                    self.stop_waiting(log).await?;
                    log.order = None;
                    continue;
                }
                Ok((answer, is_framed)) => {
                    if broken_at.take().is_some() {
                        self.stream_resumed();
                    }
                    self.print_stream(answer, is_framed, task, log).await?
                }
                // The agent may come back, and has the rest.
                Err(_)
                    if (broken_at.is_some() || log.after.is_some())
                        && self.unended.borrow().contains(&task.id) =>
                {
                    broken_at = broken_at.map(|_| Instant::now());
                    false
                }
                Err(error)
                    if is_agent_lost(&error) || broken_at.is_none_or(|at| at.elapsed() > RESUME_MAX) =>
                {
                    // The logs of other tasks go on.
                    self.broken.set(self.broken.get() - usize::from(broken_at.is_some()));
                    return Err(self.missing_output(task, error));
                }
                Err(_) => false,
            };
            if is_complete {
                // A line that the task still writes is printed when it is complete.
                let is_last = !self.args.follow || log.order.is_none();
                let line = if is_last { mem::take(&mut log.line) } else { Vec::new() };
                return self.print_lines(task, log, &line).await;
            }
            if broken_at.is_none() {
                broken_at = Some(Instant::now());
                self.stream_broke();
            }
            // The agents need a moment to find the new leader, too.
            tokio::time::sleep(RESUME_PAUSE).await;
            self.master.fail_over();
        }
    }

    /// Says whose output is missing if there are several tasks. A task that has failed without a log was not started, and its
    /// message says why. Of a followed run the output may be found later.
    fn missing_output(&self, task: &LogTask, error: anyhow::Error) -> anyhow::Error {
        let (name, is_only) = (self.name(task), task.instance.is_none() && self.names.borrow().len() < 2);
        let follows_run = self.args.follow && run_id(&self.args.id).is_some();
        match &task.end {
            _ if is_agent_lost(&error) && self.has_later_attempt(task) => {
                EarlierOutputLost { name, reason: format!("{error:#}") }.into()
            }
            Some(end) if is_missing(&error) => anyhow!("{name} has no output: {end}"),
            _ if follows_run && !is_missing(&error) => error.context(format!(
                "the output of {name} is missing; `clusterctl logs {}` prints it if its agent comes back",
                self.args.id
            )),
            _ if is_only => error,
            _ => error.context(format!("the output of {name} is missing")),
        }
    }

    /// Whether a later attempt of the same instance is printed as well.
    fn has_later_attempt(&self, task: &LogTask) -> bool {
        let (instance, number) = split_task_id(&task.id);
        let is_later = |other: &String| {
            let (other_instance, other_number) = split_task_id(other);
            other_instance == instance && other_number > number
        };
        !self.args.previous && self.known.borrow().iter().any(is_later)
    }

    /// Opens a log, with positions if the task's agent knows them. Then it also has the times that the order needs.
    async fn open(
        &self,
        task: &LogTask,
        tail: Option<u32>,
        log: &PrintedLog<'_>,
    ) -> anyhow::Result<(BodyStream, bool)> {
        let follows = self.args.follow && log.order.is_none();
        let mut path = format!("{}&follow={follows}", log_path(task, log.file));
        if self.args.timestamps {
            path.push_str("&timestamps=true");
        }
        let elapsed = self.begun.elapsed().as_secs();
        path.push_str(&wanted_lines(self.args.since.as_deref(), tail, log.after, elapsed));
        let times = if log.order.is_some() && !self.args.timestamps { "&timestamps=true" } else { "" };
        let framed = self.master.stream(&format!("{path}{times}&positions=true&gaps=true"), "*/*").await;
        match framed {
            Err(error) if error.has_status(StatusCode::CONFLICT) => {
                Ok((self.master.stream(&path, "*/*").await?, false))
            }
            answer => Ok((answer?, true)),
        }
    }

    /// Prints the complete lines of a stream. Returns whether it has ended with the log, and was not cut off.
    async fn print_stream(
        &self,
        mut chunks: BodyStream,
        is_framed: bool,
        task: &LogTask,
        log: &mut PrintedLog<'_>,
    ) -> anyhow::Result<bool> {
        let silence_max = if log.order.is_some() { SILENCE_MAX } else { Duration::MAX };
        let mut frames = LogFrameReader::default();
        // The beginning of a part that was split. It would be sent again after a break, so it waits for the rest.
        let mut unfinished = Vec::new();
        loop {
            let Ok(next) = timeout(silence_max, chunks.next()).await else {
                self.stop_waiting(log).await?;
                if self.args.follow {
                    return Ok(true);
                }
                continue;
            };
            let Some(chunk) = next else { return Ok(!is_framed) };
            let Ok(chunk) = chunk else {
                ensure!(
                    is_framed,
                    "the log of {} broke off, and its agent is too old to continue it: repeat the command",
                    task.id
                );
                return Ok(false);
            };
            if !is_framed {
                self.print_data(task, log, &chunk).await?;
                continue;
            }
            frames.push(&chunk);
            while let Some(frame) = frames.next_frame()? {
                match frame {
                    LogFrame::Data { position, data } => {
                        unfinished.extend_from_slice(&data);
                        if data.len() < PART_BYTES_MAX || log.after != Some(position) {
                            self.print_data(task, log, &mem::take(&mut unfinished)).await?;
                            log.after = Some(position);
                        }
                    }
                    LogFrame::Gap => self.print_gap(task, log).await?,
                    LogFrame::End => return self.print_data(task, log, &unfinished).await.map(|()| true),
                }
            }
        }
    }

    async fn print_data(&self, task: &LogTask, log: &mut PrintedLog<'_>, data: &[u8]) -> anyhow::Result<()> {
        let lines = take_lines(&mut log.line, data);
        self.print_lines(task, log, &lines).await
    }

    /// Says on standard error that output is missing, after the lines before the gap.
    async fn print_gap(&self, task: &LogTask, log: &mut PrintedLog<'_>) -> anyhow::Result<()> {
        self.amount.set(PrintedAmount { has_gap: true, ..self.amount.get() });
        let mut line = mem::take(&mut log.line);
        if !line.is_empty() {
            line.push(b'\n');
            self.print_lines(task, log, &line).await?;
        }
        let _writing = self.writing.lock().await;
        let (name, file) = (self.name(task), log.file.name());
        print_note(format!("{name}: a part of {file} is missing here, because the log was rotated")).await;
        Ok(())
    }

    /// Prints lines of an output, or has them wait for older ones.
    async fn print_lines(&self, task: &LogTask, log: &PrintedLog<'_>, lines: &[u8]) -> anyhow::Result<()> {
        if !lines.is_empty() {
            self.silent.borrow_mut().remove(&task.id);
        }
        let (format, mut amount, mut text) = (self.format(task, log.file), self.amount.get(), Vec::new());
        amount.bytes += lines.len();
        amount.lines += lines.iter().filter(|byte| **byte == b'\n').count();
        amount.has_replacement |=
            lines.utf8_chunks().any(|chunk| chunk.valid().contains(char::REPLACEMENT_CHARACTER));
        self.amount.set(amount);
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            let time = log.order.and_then(|_| parse_line_time(line));
            let line = match time {
                Some((_, length)) if !self.args.timestamps => &line[length..],
                _ => line,
            };
            format.add_line(line, &mut text);
            if let Some(order) = log.order {
                order.borrow_mut().add(log.file, time.map(|(time, _)| time), mem::take(&mut text));
            }
        }
        if let Some(order) = log.order {
            return self.print_ready(order).await;
        }
        let _writing = self.writing.lock().await;
        write_all(vec![(text, is_error(self.output, self.shown_as(log.file)))]).await
    }

    /// Prints the lines of a task that no older ones can follow. With `--timestamps` they wait for those of other tasks, unless
    /// the log is followed.
    async fn print_ready(&self, order: &RefCell<LineOrder>) -> anyhow::Result<()> {
        // Locked before the lines are taken, so that later ones do not overtake them.
        let _writing = self.writing.lock().await;
        let (ready, mut texts) = (order.borrow_mut().take_ready(), Vec::<(Vec<u8>, bool)>::new());
        for ((time, file, _), line) in ready {
            let is_error = is_error(self.output, self.shown_as(file));
            if self.args.timestamps && !self.args.follow {
                self.sorter.borrow_mut().add(time, line, is_error)?;
                continue;
            }
            match texts.last_mut() {
                Some((text, is_same)) if *is_same == is_error => text.extend(line),
                _ => texts.push((line, is_error)),
            }
        }
        write_all(texts).await
    }

    /// Returns the format of a task's lines. They begin with its name if there are several tasks, or if the task is an instance of
    /// a run with roles.
    fn format<'t>(&self, task: &'t LogTask, file: LogFile) -> LineFormat<'t> {
        let (format, name, names) =
            (LineFormat::new(self.output, task, self.shown_as(file)), self.name(task), self.names.borrow());
        // Other instances may start later.
        let is_only = names.len() < 2 && task.instance.is_none();
        if self.project.as_ref().map_or(is_only, |project| !project.has_prefix) {
            return format;
        }
        format.with_name(&name, names.iter().position(|known| *known == name).unwrap_or(0))
    }

    fn shown_as(&self, file: LogFile) -> LogFile {
        if self.project.is_some() && self.output == Output::Table { LogFile::Stdout } else { file }
    }

    /// Prints one message when log streams break.
    fn stream_broke(&self) {
        if self.broken.replace(self.broken.get() + 1) == 0 {
            terminal::print_error(&format!(
                "the log of {} broke off, because a master or an agent has gone, or too much output waits for you; trying \
                 to continue it",
                self.args.id
            ));
        }
    }

    /// Prints one message when all log streams continue.
    fn stream_resumed(&self) {
        self.broken.set(self.broken.get() - 1);
        if self.broken.get() == 0 {
            terminal::print_error(&format!("the log of {} goes on", self.args.id));
        }
    }
}

/// Returns the part of a request for a log that says which lines are wanted. `after` is the position up to which the log was
/// received. It is 0 until a line has come: then the same lines are wanted as at first. `elapsed` is the time in seconds since
/// this program has begun, because masters count `since` back from each request.
fn wanted_lines(since: Option<&str>, tail: Option<u32>, after: Option<u64>, elapsed: u64) -> String {
    let since = since.map(|since| match since.parse::<u64>() {
        Ok(seconds) => format!("&since={}", seconds.saturating_add(elapsed)),
        Err(_) => format!("&since={since}"),
    });
    match (after, tail) {
        (Some(after @ 1..), _) => format!("&after={after}"),
        // Only new lines were wanted, and those that were written during the interruption are new.
        (Some(_), Some(0)) => format!("&since={}", elapsed + 1),
        _ => tail.map(|tail| format!("&tail={tail}")).into_iter().chain(since).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_broke_off_before_its_first_line_does_not_begin_earlier_than_wanted() {
        for (since, tail, after, expected) in [
            (None, None, None, ""),
            (Some("600"), Some(5), None, "&tail=5&since=607"),
            (Some("600"), None, Some(0), "&since=607"),
            (Some("2020-01-01T00:00:00.000Z"), None, Some(0), "&since=2020-01-01T00:00:00.000Z"),
            (None, Some(5), Some(0), "&tail=5"),
            (None, Some(0), None, "&tail=0"),
            (None, Some(0), Some(0), "&since=8"),
            (Some("600"), Some(5), Some(42), "&after=42"),
        ] {
            assert_eq!(wanted_lines(since, tail, after, 7), expected, "{since:?} {tail:?} {after:?}");
        }
    }

    #[test]
    fn lines_of_several_tasks_are_sorted_by_their_times() {
        let mut sorter = LineSorter::default();
        for (time, text) in [(3, "c"), (1, "a"), (2, "b"), (3, "d")] {
            sorter.add(time, text.into(), false).unwrap();
        }
        assert_eq!(sorter.lines.into_values().flat_map(|(text, _)| text).collect::<Vec<u8>>(), b"abcd");
    }
}
