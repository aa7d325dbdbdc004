//! The output of `clusterctl run`: reads the spool of each task of an attached run ([`spec::streams::run_output`]), confirms what it has
//! printed so that the task can write more, and reports whatever cannot be delivered.
//!
//! `clusterctl attach` prints in the same way. It takes the tasks that have ended from the store, and the others from their recordings,
//! which agents send like spools. A job that keeps no results has only its logs.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use api::{RunDetails, RunTaskInfo, TaskPhase};
use base::ids::RunId;
use client::{BodyStream, MasterClient, StatusCode};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde_json::Value;
use spec::limits::OUTPUT_SPOOL_BYTES_MAX;
use spec::streams::log_frame::{LogFrame, LogFrameReader};
use spec::streams::run_output::{OutputDecoder, RELEASED};
use spec::task::template::MAIN_CONTAINER;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

use super::repeated_output::RepeatGuard;
use super::run_watch::RunWatch;
use super::waiting::WaitNotes;
use crate::args::{LogFile, Output};
use crate::connection::refusal;
use crate::inside_tasks::collect::{RunFiles, saved_task};
use crate::inside_tasks::logs::log_lines::{
    LineFormat, Unwritable, is_error, print_note, take_lines, write_all,
};
use crate::inside_tasks::logs::log_tasks::{
    LogQueue, LogTask, TASKS_MAX, is_removed, log_path, split_task_id, tasks_of_run, unended_tasks,
    unseen_tasks,
};
use crate::inside_tasks::logs::unrecorded::{PrintedAmount, print_task};
use crate::inside_tasks::logs::{self, RESUME_MAX, RESUME_PAUSE, is_agent_lost};
use crate::inside_tasks::whole_output::{CUT_REASON, FetchedOutput};
use crate::lookups::apps::is_missing;
use crate::lookups::jobs::run_path;
use crate::output::table::text;

/// Pause before a spool is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);
/// Bytes after which output is confirmed; a fraction of the spool, so that the task need not wait for the confirmation.
const CONFIRMED_BYTES: u64 = OUTPUT_SPOOL_BYTES_MAX / 8;
/// Interval at which the agent is told that this program is still there, and after which a silent stream is opened again: its
/// master may hang.
const HEARTBEAT: Duration = Duration::from_secs(20);
/// Time for an agent to answer when its task seems lost and has a replacement, whose output waits meanwhile.
const LOST_AGENT_WAIT: Duration = Duration::from_secs(2);
/// Interval at which the masters are asked why only some instances of a run are running.
const WAIT_REASON_INTERVAL: Duration = Duration::from_secs(5);
/// The least that remains of the log of a process, and of a container, once a part of it was dropped.
const PROCESS_BYTES_KEPT_MIN: usize = 8 << 20;
const CONTAINER_BYTES_KEPT_MIN: usize = 512 << 10;
const CONTAINER_LINES_KEPT_MIN: usize = 10_000;
/// Number of log lines that are shown of an init container or a sidecar that has failed.
const FAILED_LOG_LINES: u32 = 50;
/// Bytes of a saved output that are printed at once.
const SAVED_PART_BYTES: usize = 1 << 20;

/// A run cannot give the right result any more, so the client that has started it stops it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct MustStop(pub(super) String);

/// A run that has ended, and whose output was printed.
pub(crate) struct FollowedRun {
    /// The run, as the masters describe it.
    pub ended: RunDetails,
    /// Whether all output of the last attempts was delivered. If not, the reason was printed.
    pub is_complete: bool,
    /// The last task that was started of each instance, also of those that an elastic run has given up.
    pub last_tasks: Vec<LogTask>,
}

/// Prints the output of a run of this job, which this program has started, until the run has ended.
pub(super) async fn follow(
    master: &MasterClient,
    output: Output,
    job: &Value,
    watch: RunWatch<'_>,
) -> anyhow::Result<FollowedRun> {
    print_run(master, output, job, None, watch).await
}

/// Like [`follow`], for a run that was started earlier, and has left these files so far.
pub(super) async fn attach(
    master: &MasterClient,
    output: Output,
    files: &RunFiles,
    watch: RunWatch<'_>,
) -> anyhow::Result<FollowedRun> {
    let job: Value = master.get_optional(&format!("/v1/jobs/{}", files.id.job)).await?.unwrap_or_default();
    print_run(master, output, &job, Some(files), watch).await
}

async fn print_run(
    master: &MasterClient,
    output: Output,
    job: &Value,
    earlier: Option<&RunFiles>,
    watch: RunWatch<'_>,
) -> anyhow::Result<FollowedRun> {
    let mut parts = std::iter::once(&job["run"]).chain(job["roles"].as_array().into_iter().flatten());
    let printer = &RunPrinter {
        master,
        output,
        id: watch.id,
        has_containers: parts.any(|part| part["docker"].is_object() || part["ucr"].is_object()),
        is_of_slurm: job["run"]["env"].get(slurm::launch::LAUNCH_VARIABLE).is_some(),
        is_attaching: earlier.is_some(),
        saved: earlier.map(RunFiles::saved_ids).unwrap_or_default(),
        saved_turn: Mutex::default(),
        is_cut: Cell::new(false),
        guard: RefCell::new(RepeatGuard::new(job, &watch.run)),
        run: RefCell::default(),
        queue: RefCell::default(),
        known: RefCell::default(),
        last_tasks: RefCell::default(),
        unended: RefCell::default(),
        have_run: RefCell::default(),
        announced: RefCell::default(),
        with_failed_container: RefCell::default(),
        names: RefCell::default(),
        open_lines: Mutex::default(),
        changed: Notify::new(),
    };
    if let Some(files) = earlier {
        printer.queue_saved(files);
    }
    printer.guard.borrow_mut().update(&watch.run);
    let print = |task: LogTask| async move { (printer.print_task(&task).await, task) };
    let (mut printing, mut watching) = (FuturesUnordered::new(), std::pin::pin!(printer.watch(watch)));
    let (mut is_watching, mut is_complete, mut incomplete) = (true, true, BTreeSet::new());
    loop {
        printer.check_repetition()?;
        while printing.len() < 2 * TASKS_MAX {
            let Some((task, _)) = printer.queue.borrow_mut().begin_next() else { break };
            printing.push(print(task));
        }
        tokio::select! {
            Some((printed, task)) = printing.next() => {
                printer.queue.borrow_mut().end(task.instance_id());
                if !printed? {
                    incomplete.insert(task.id);
                }
            }
            watched = &mut watching, if is_watching => {
                is_complete &= watched?;
                is_watching = false;
            }
            () = printer.changed.notified(), if is_watching => {}
            else => {
                let last_tasks: Vec<LogTask> = printer.last_tasks.take().into_values().collect();
                let ended = printer.run.take();
                // Surviving a lost machine is what retries are for, so only the attempts that have ended the run count.
                let mut deciding = last_tasks.iter().filter(|task| !is_removed(&ended, task));
                is_complete &= !printer.is_cut.get() && !deciding.any(|task| incomplete.contains(&task.id));
                return Ok(FollowedRun { ended, is_complete, last_tasks });
            }
        }
    }
}

/// Lets the tasks of a run continue without waiting for this program, which stops reading.
pub async fn release(master: &MasterClient, id: &RunId) {
    let Ok(run) = master.get(&run_path(id)).await else { return };
    let paths: Vec<String> = commands_of(&run).iter().map(|task| spool_path(task, RELEASED, false)).collect();
    for paths in paths.chunks(TASKS_MAX) {
        join_all(paths.iter().map(|path| master.text_now(path))).await;
    }
}

/// Returns the started tasks of a run, each with its main container, whichever one has failed.
fn commands_of(run: &RunDetails) -> Vec<LogTask> {
    let mut tasks = tasks_of_run(run);
    tasks.iter_mut().for_each(|task| task.container = None);
    tasks
}

/// Whether a failed container is an init container or a sidecar.
fn is_auxiliary(failed: Option<&str>) -> bool {
    failed.is_some_and(|name| name != MAIN_CONTAINER)
}

fn spool_path(task: &LogTask, after: u64, follow: bool) -> String {
    format!("{}&spool=true&positions=true&after={after}&follow={follow}", log_path(task, LogFile::Stdout))
}

/// Returns the tasks of a run that are not `known`, the earlier attempts first. Masters do not list attempts that were only stopped
/// because another instance failed, so these are looked for on the agent of the next one.
fn new_tasks(run: &RunDetails, known: &BTreeSet<String>) -> Vec<LogTask> {
    let mut tasks = commands_of(run);
    tasks.retain(|task| !known.contains(&task.id));
    let listed: BTreeSet<String> = tasks.iter().map(|task| task.id.clone()).collect();
    let is_new = |task: &LogTask| !known.contains(&task.id) && !listed.contains(&task.id);
    let earlier = |task: &LogTask| std::iter::successors(task.attempt_before(), LogTask::attempt_before);
    let unlisted: Vec<LogTask> = tasks.iter().flat_map(|task| earlier(task).take_while(is_new)).collect();
    tasks.extend(unlisted);
    tasks.sort_by_key(|task| split_task_id(&task.id).1);
    tasks
}

/// Returns the attempts of a run that did not succeed and are followed by another one, each with the message that says so.
fn retries(run: &RunDetails) -> Vec<(String, String)> {
    let retry = |task: &RunTaskInfo| {
        let how = match task.status() {
            _ if task.eviction.is_some() => return None,
            TaskPhase::Failed => "failed",
            TaskPhase::Killed => "was stopped",
            _ => return None,
        };
        let (instance, number) = split_task_id(&task.id);
        let mut others = run.tasks.iter().map(|other| split_task_id(&other.id));
        others.find(|other| other.0 == instance && other.1 > number)?;
        let [host, message] = [&task.host, &task.message].map(|field| text(field.as_ref()));
        let name = task.instance.as_deref().unwrap_or("the command");
        Some((task.id.clone(), format!("{name} {how} on {host}: {message}; attempt {} begins", number + 1)))
    };
    run.tasks.iter().filter_map(retry).collect()
}

/// Whether a task has failed without an exit code, as those of a lost agent do, and its instance has a later attempt.
fn is_lost_and_replaced(run: &RunDetails, id: &str) -> bool {
    let (instance, number) = split_task_id(id);
    let mut attempts = run.tasks.iter().map(|task| split_task_id(&task.id));
    run.tasks
        .iter()
        .any(|task| task.id == id && task.status() == TaskPhase::Failed && task.exit_code.flatten().is_none())
        && attempts.any(|other| other.0 == instance && other.1 > number)
}

/// Whether some instances of a run are running, and others have yet to start.
fn is_partly_started(run: &RunDetails) -> bool {
    run.instances
        .as_ref()
        .is_some_and(|all| (1..all.total.saturating_sub(all.succeeded) as usize).contains(&all.running))
}

/// Returns a message for each eviction from a run that is not among the attempts `told`, and adds it to them.
fn new_evictions(run: &RunDetails, told: &mut BTreeSet<u32>) -> Vec<String> {
    let evictions =
        run.tasks.iter().filter_map(|task| Some((split_task_id(&task.id).1, task.eviction.as_ref()?)));
    let new = evictions.filter(|(attempt, _)| told.insert(*attempt));
    let message = |(_, eviction)| match run.sizes.is_empty() {
        _ if run.completed_at.is_some() => format!("the run was {eviction}"),
        true => format!("the run was {eviction}; it is queued again"),
        false => format!("an instance was {eviction}; the run restarts with what fits"),
    };
    new.map(message).collect()
}

/// Whether a log certainly was the whole output of its task, unchanged.
fn is_certainly_whole(printed: PrintedAmount, is_container: bool) -> bool {
    let PrintedAmount { bytes, lines, has_replacement } = printed;
    match is_container {
        true => bytes < CONTAINER_BYTES_KEPT_MIN && lines < CONTAINER_LINES_KEPT_MIN && !has_replacement,
        false => bytes < PROCESS_BYTES_KEPT_MIN,
    }
}

struct RunPrinter<'a> {
    master: &'a MasterClient,
    output: Output,
    id: &'a RunId,
    has_containers: bool,
    is_of_slurm: bool,
    /// Whether another program has started the run.
    is_attaching: bool,
    /// Ids of the tasks whose output is taken from the store.
    saved: BTreeSet<&'a str>,
    /// Locked while one of them is printed.
    saved_turn: Mutex<()>,
    /// Whether the store lacks a part of the output of one of them.
    is_cut: Cell<bool>,
    guard: RefCell<RepeatGuard>,
    /// The run, as the masters described it last.
    run: RefCell<RunDetails>,
    queue: RefCell<LogQueue>,
    /// Ids of the tasks that were queued.
    known: RefCell<BTreeSet<String>>,
    /// The latest of them, by the name of their instance. The masters list only some of the ended tasks of a large run.
    last_tasks: RefCell<BTreeMap<Option<String>, LogTask>>,
    /// Ids of the tasks that have not ended. Their output is waited for while their agent is away.
    unended: RefCell<BTreeSet<String>>,
    /// Ids of the tasks whose command is known to have started. Others may have no output at all.
    have_run: RefCell<BTreeSet<String>>,
    /// Ids of the tasks whose retry was announced.
    announced: RefCell<BTreeSet<String>>,
    /// Ids of the tasks whose failed init container or sidecar was queued.
    with_failed_container: RefCell<BTreeSet<String>>,
    /// Names of the instances, for their colours.
    names: RefCell<Vec<String>>,
    /// The tasks whose prefixed lines are incomplete on standard output and standard error. Locked while output is written, since
    /// both may be one pipe.
    open_lines: Mutex<[Option<String>; 2]>,
    /// Notified when tasks were queued.
    changed: Notify,
}

/// How far the spool of a task was printed.
struct SpoolProgress {
    position: Cell<u64>,
    /// Notified when enough was printed for a confirmation.
    is_due: Notify,
}

/// The output of one task on its way from records to lines.
struct TaskOutput<'a> {
    task: &'a LogTask,
    decoder: OutputDecoder,
    /// These two have an entry for each [`LogFile`].
    formats: [LineFormat<'a>; 2],
    incomplete_lines: [Vec<u8>; 2],
}

impl RunPrinter<'_> {
    /// Queues the tasks in the store, whose agents may be gone.
    fn queue_saved(&self, files: &RunFiles) {
        let mut tasks: Vec<LogTask> = files.saved.tasks.iter().map(saved_task).collect();
        tasks.sort_by_key(|task| (split_task_id(&task.id).1, task.instance.clone()));
        let mut known = self.known.borrow_mut();
        for task in tasks {
            known.insert(task.id.clone());
            self.have_run.borrow_mut().insert(task.id.clone());
            self.guard.borrow_mut().add_task(&task.id);
            self.last_tasks.borrow_mut().insert(task.instance.clone(), task.clone());
            self.queue.borrow_mut().waiting.push((task, None));
        }
        // Tasks that have exited without being saved have written nothing.
        if !files.saved.tasks.is_empty() && files.saved.failure.is_none() {
            let exited = files.run.tasks.iter().filter(|task| task.exit_code.flatten().is_some());
            known.extend(exited.map(|task| task.id.clone()));
        }
    }

    /// Fails if the next attempt would repeat what a file or a pipe has got.
    fn check_repetition(&self) -> anyhow::Result<()> {
        let Some(breach) = self.guard.borrow().breach() else { return Ok(()) };
        if self.is_attaching {
            return Err(anyhow!("{breach}. `clusterctl attach {}` prints the next attempt alone", self.id));
        }
        let advice =
            if self.is_of_slurm { "" } else { ". With --retries, a run starts again and repeats its output" };
        Err(MustStop(format!("{breach}. It is stopped{advice}")).into())
    }

    /// Queues the tasks of the run until it has ended. Returns whether all were found.
    async fn watch(&self, mut watch: RunWatch<'_>) -> anyhow::Result<bool> {
        let (mut evictions, mut waits) = (BTreeSet::new(), WaitNotes::default());
        let mut reason_due_at = Instant::now() + WAIT_REASON_INTERVAL;
        loop {
            let (run, answered_at) = (watch.run.clone(), Instant::now());
            self.guard.borrow_mut().update(&run);
            self.check_repetition()?;
            let is_queued_again =
                !evictions.is_empty() && run.tasks.iter().all(|task| task.completed_at.is_some());
            let is_partial = is_partly_started(&run);
            let is_held_up = is_partial && answered_at >= reason_due_at;
            if is_held_up || !is_partial {
                reason_due_at = answered_at + WAIT_REASON_INTERVAL;
            }
            for message in new_evictions(&run, &mut evictions) {
                print_note(message).await;
            }
            let size = run.sizes.last().map(|size| size.instances).filter(|size| *size > 0);
            let before = self.run.borrow().sizes.last().map(|size| size.instances);
            if let Some(size) = size.filter(|size| before.is_some_and(|before| before != *size)) {
                print_note(format!("the run has changed its size, and continues with {size} instances"))
                    .await;
            }
            self.note(run);
            if watch.has_ended() {
                break;
            }
            if (is_queued_again || is_held_up)
                && let Ok(Some(message)) = waits.next(self.master, &watch).await
            {
                print_note(message).await;
            }
            watch.advance().await?;
        }
        let unseen =
            unseen_tasks(&self.run.borrow(), &self.known.borrow().iter().cloned().collect::<Vec<_>>());
        if unseen > 0 {
            print_note(format!(
                "the output of {unseen} tasks is missing: they exited before they were found"
            ))
            .await;
        }
        Ok(unseen == 0)
    }

    fn note(&self, run: RunDetails) {
        let mut tasks = new_tasks(&run, &self.known.borrow());
        self.known.borrow_mut().extend(tasks.iter().map(|task| task.id.clone()));
        for task in &tasks {
            let mut last_tasks = self.last_tasks.borrow_mut();
            let last = last_tasks.entry(task.instance.clone()).or_insert_with(|| task.clone());
            if split_task_id(&last.id).1 < split_task_id(&task.id).1 {
                *last = task.clone();
            }
            self.guard.borrow_mut().add_task(&task.id);
        }
        self.guard.borrow_mut().update(&run);
        let failed = tasks_of_run(&run).into_iter().filter(|task| is_auxiliary(task.container.as_deref()));
        tasks.extend(failed.filter(|task| self.with_failed_container.borrow_mut().insert(task.id.clone())));
        tasks.sort_by_key(|task| split_task_id(&task.id).1);
        self.queue.borrow_mut().waiting.extend(tasks.into_iter().map(|task| (task, None)));
        let has_run = |task: &&RunTaskInfo| {
            task.status() == TaskPhase::Running
                || task.exit_code.flatten().is_some() && !is_auxiliary(task.failed_container.as_deref())
        };
        let have_run = run.tasks.iter().filter(has_run);
        self.have_run.borrow_mut().extend(have_run.map(|task| task.id.to_string()));
        *self.unended.borrow_mut() = unended_tasks(&run);
        *self.run.borrow_mut() = run;
        self.changed.notify_one();
    }

    /// Prints the output of a task. Returns whether it was complete, and fails only if this program cannot write.
    async fn print_task(&self, task: &LogTask) -> anyhow::Result<bool> {
        if let Some(container) = &task.container {
            self.print_failed_container(task, container).await;
            return Ok(true);
        }
        self.announce_retries(task).await;
        let error = match self.print_output(task).await {
            Ok(()) => return Ok(true),
            Err(error) if error.is::<Unwritable>() => return Err(error),
            Err(error) if is_missing(&error) && !self.have_run.borrow().contains(&task.id) => {
                return Ok(true);
            }
            Err(error) => error,
        };
        let name = task.instance.as_deref().unwrap_or("the command");
        let attempt = split_task_id(&task.id).1;
        print_note(format!("the output of {name} (attempt {attempt}) is incomplete: {error:#}")).await;
        Ok(false)
    }

    async fn print_output(&self, task: &LogTask) -> anyhow::Result<()> {
        if self.saved.contains(&*task.id) {
            return self.print_saved(task).await;
        }
        // A spool is for the client that has started its run, and a detached run has a recording in its place.
        let is_readable = self.id.is_attached() != self.is_attaching;
        if is_readable && self.print_spool(task).await? {
            return Ok(());
        }
        if self.is_attaching { self.follow_log(task).await } else { self.print_log(task).await }
    }

    async fn print_saved(&self, task: &LogTask) -> anyhow::Result<()> {
        let _turn = self.saved_turn.lock().await;
        let fetched = FetchedOutput::fetch(self.master, task, true, &std::env::temp_dir()).await;
        if !fetched.as_ref().is_ok_and(|fetched| !fetched.is_cut) {
            self.is_cut.set(true);
        }
        let (fetched, mut output) = (fetched?, self.task_output(task));
        let mut buffer = vec![0; SAVED_PART_BYTES];
        for file in LogFile::ALL {
            let Some(path) = fetched.path(file) else { continue };
            let mut saved = std::fs::File::open(path)?;
            while let length @ 1.. = saved.read(&mut buffer)? {
                self.write_lines(&mut output, vec![(file, buffer[..length].to_vec())]).await?;
            }
        }
        self.write_rest(&mut output).await?;
        ensure!(!fetched.is_cut, CUT_REASON);
        Ok(())
    }

    /// Prints the log of a task that has no recording for this client.
    async fn follow_log(&self, task: &LogTask) -> anyhow::Result<()> {
        let only = if self.guard.borrow().admits(&task.id) { None } else { Some(LogFile::Stderr) };
        let followed = tokio::select! {
            followed = logs::follow_task(self.master, self.output, &task.id, only) => followed,
            () = self.wait_for_replacement(task) => return Err(anyhow!("its agent is not responding")),
        };
        if followed.has_stdout {
            self.guard.borrow_mut().add_printed(&task.id);
        }
        followed.result
    }

    /// Prints the end of the log of an init container or a sidecar. Standard output is for the command alone.
    async fn print_failed_container(&self, task: &LogTask, container: &str) {
        let lines = logs::last_lines(self.master, task, FAILED_LOG_LINES).await;
        if lines.is_empty() {
            return;
        }
        let instance = task.instance.as_ref().map(|name| format!(" of {name}")).unwrap_or_default();
        let _writing = self.open_lines.lock().await;
        print_note(format!("container {container}{instance} failed; the end of its output:")).await;
        for line in lines {
            print_note(format!("  {line}")).await;
        }
    }

    /// Says why attempts before that of this task have ended, unless that was said.
    async fn announce_retries(&self, task: &LogTask) {
        let attempt = split_task_id(&task.id).1;
        let retries = if attempt > 1 { retries(&self.run.borrow()) } else { Vec::new() };
        // Held so that no output of the next attempt comes first.
        let _writing = self.open_lines.lock().await;
        for (id, message) in retries {
            if split_task_id(&id).1 < attempt && self.announced.borrow_mut().insert(id) {
                print_note(message).await;
            }
        }
    }

    /// Prints the log of a task that has no spool. Fails if it may lack something.
    async fn print_log(&self, task: &LogTask) -> anyhow::Result<()> {
        let printed = print_task(self.master, self.output, task).await?;
        ensure!(
            is_certainly_whole(printed, self.has_containers),
            "it was read from the task's log, which may drop or change large or binary output"
        );
        Ok(())
    }

    fn task_output<'t>(&self, task: &'t LogTask) -> TaskOutput<'t> {
        let format = |file| {
            let format = LineFormat::new(self.output, task, file);
            // All output of Slurm's `srun` comes from one instance.
            let Some(name) = task.instance.as_ref().filter(|_| !self.is_of_slurm) else { return format };
            let mut names = self.names.borrow_mut();
            if !names.contains(name) {
                names.push(name.clone());
            }
            format.with_name(name, names.iter().position(|known| known == name).unwrap_or(0))
        };
        let formats = LogFile::ALL.map(format);
        TaskOutput { task, decoder: OutputDecoder::default(), formats, incomplete_lines: Default::default() }
    }

    /// Prints the spool of a task to its end. Returns false if the task has none.
    async fn print_spool(&self, task: &LogTask) -> anyhow::Result<bool> {
        let mut output = self.task_output(task);
        let progress = SpoolProgress { position: Cell::new(0), is_due: Notify::new() };
        let read = tokio::select! {
            read = self.read_spool(&mut output, &progress) => read,
            never = self.confirm(task, &progress) => never,
        };
        self.write_rest(&mut output).await?;
        if progress.position.get() > 0 {
            self.master.text_now(&spool_path(task, RELEASED, false)).await;
        }
        read
    }

    /// Tells the agent how far the output was printed, also while the reader of this program's output pauses. Never returns.
    async fn confirm(&self, task: &LogTask, progress: &SpoolProgress) -> anyhow::Result<bool> {
        loop {
            let _heartbeat = timeout(HEARTBEAT, progress.is_due.notified()).await;
            // If this fails, so does the stream, and opening that again confirms as well.
            self.master.text_now(&spool_path(task, progress.position.get(), false)).await;
        }
    }

    /// Reads a spool to its end, through other masters if necessary. Returns false if the task has none.
    async fn read_spool(
        &self,
        output: &mut TaskOutput<'_>,
        progress: &SpoolProgress,
    ) -> anyhow::Result<bool> {
        let (task, mut needed_at) = (output.task, Instant::now());
        loop {
            let position = progress.position.get();
            let path = spool_path(task, position, true);
            let opened = tokio::select! {
                biased;
                opened = self.master.stream(&path, "*/*") => opened,
                () = self.wait_for_replacement(task) => return Err(anyhow!("its agent is not responding")),
            };
            let error = match opened {
                Ok(response) => {
                    if self.print_stream(response, output, progress).await? {
                        return match output.decoder.is_within_record() {
                            true => Err(anyhow!("Docker has cut it off")),
                            false => Ok(true),
                        };
                    }
                    needed_at = Instant::now();
                    sleep(REOPEN_PAUSE).await;
                    continue;
                }
                Err(error) => error.into(),
            };
            match refusal(&error).map(|refused| refused.status) {
                Some(StatusCode::CONFLICT | StatusCode::NOT_FOUND) if position == 0 => return Ok(false),
                // The recording was dropped, and the log has what is left.
                Some(StatusCode::UNPROCESSABLE_ENTITY) if position == 0 && self.is_attaching => {
                    return Ok(false);
                }
                Some(status) if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
                    return Err(error);
                }
                // The agent may come back, and has the rest.
                _ if self.unended.borrow().contains(&task.id) => needed_at = Instant::now(),
                _ if is_agent_lost(&error) || needed_at.elapsed() > RESUME_MAX => return Err(error),
                _ => {}
            }
            sleep(RESUME_PAUSE).await;
            self.master.fail_over();
        }
    }

    /// Returns when a task seems lost and has a replacement, but not before its agent has had time to answer.
    async fn wait_for_replacement(&self, task: &LogTask) {
        sleep(LOST_AGENT_WAIT).await;
        while !is_lost_and_replaced(&self.run.borrow(), &task.id) {
            sleep(RESUME_PAUSE).await;
        }
    }

    /// Prints what a response contains. Returns whether that was the end of the output.
    async fn print_stream(
        &self,
        mut chunks: BodyStream,
        output: &mut TaskOutput<'_>,
        progress: &SpoolProgress,
    ) -> anyhow::Result<bool> {
        let mut frames = LogFrameReader::default();
        while let Ok(Some(Ok(chunk))) = timeout(HEARTBEAT, chunks.next()).await {
            frames.push(&chunk);
            while let Some(frame) = frames.next_frame()? {
                let (position, data) = match frame {
                    LogFrame::Data { position, data } => (position, data),
                    LogFrame::Gap => return Err(anyhow!("a part of it was dropped")),
                    LogFrame::End => return Ok(true),
                };
                let parts = output.decoder.decode(&data);
                self.write_lines(output, parts).await?;
                if progress.position.replace(position) / CONFIRMED_BYTES != position / CONFIRMED_BYTES {
                    progress.is_due.notify_one();
                }
            }
        }
        Ok(false)
    }

    /// Writes output of a task, except the beginnings of lines that need their end.
    async fn write_lines(
        &self,
        output: &mut TaskOutput<'_>,
        mut parts: Vec<(LogFile, Vec<u8>)>,
    ) -> anyhow::Result<()> {
        for (file, data) in &mut parts {
            if !output.formats[*file as usize].is_verbatim() {
                *data = take_lines(&mut output.incomplete_lines[*file as usize], data);
            }
        }
        self.write(output, parts, false).await
    }

    /// Writes the lines that a task has left without an end.
    async fn write_rest(&self, output: &mut TaskOutput<'_>) -> anyhow::Result<()> {
        let rest =
            LogFile::ALL.map(|file| (file, std::mem::take(&mut output.incomplete_lines[file as usize])));
        self.write(output, rest.into(), true).await
    }

    /// Writes output of a task. A very long line with a prefix is only broken if output of another task comes between its parts.
    async fn write(
        &self,
        output: &TaskOutput<'_>,
        parts: Vec<(LogFile, Vec<u8>)>,
        is_last: bool,
    ) -> anyhow::Result<()> {
        let (mut open_lines, id, mut texts) = (self.open_lines.lock().await, &output.task.id, Vec::new());
        for (file, data) in parts {
            if file == LogFile::Stdout && !data.is_empty() {
                let mut guard = self.guard.borrow_mut();
                if !guard.admits(id) {
                    continue;
                }
                guard.add_printed(id);
            }
            let (format, open, mut text) =
                (&output.formats[file as usize], &mut open_lines[file as usize], Vec::new());
            if format.is_verbatim() {
                texts.push((data, is_error(self.output, file)));
                continue;
            }
            for line in data.split_inclusive(|byte| *byte == b'\n') {
                if open.take_if(|other| other != id).is_some() {
                    text.push(b'\n');
                }
                format.add_part(line, open.is_none(), &mut text);
                *open = (format.has_prefix() && !line.ends_with(b"\n")).then(|| id.clone());
            }
            if open.take_if(|open| is_last && open == id).is_some() {
                text.push(b'\n');
            }
            texts.push((text, is_error(self.output, file)));
        }
        texts.retain(|(text, _)| !text.is_empty());
        if texts.is_empty() { Ok(()) } else { write_all(texts).await }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn a_task_is_given_up_only_without_an_exit_code_and_with_a_replacement() {
        let run: RunDetails = typed!({"tasks": [
            {"id": "a._app.1", "status": "TASK_FAILED"},
            {"id": "a._app.2", "status": "TASK_FAILED", "exitCode": 3},
            {"id": "a._app.3", "status": "TASK_FAILED"},
        ]});
        let given_up = ["a._app.1", "a._app.2", "a._app.3"].map(|id| is_lost_and_replaced(&run, id));
        assert_eq!(given_up, [true, false, false]);
    }

    #[test]
    fn attempts_that_the_masters_do_not_list_are_printed_before_the_next_one() {
        let run = typed!({"tasks": [
            {"id": "b._app.1", "instance": "worker-1", "status": "TASK_FAILED", "host": "n1", "message": "status 5"},
            {"id": "a._app.2", "status": "TASK_RUNNING"},
            {"id": "b._app.2", "status": "TASK_STAGING"},
        ]});
        let ids = |known: &[&str]| {
            let known = known.iter().map(|id| (*id).to_owned()).collect();
            new_tasks(&run, &known).into_iter().map(|task| task.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(&[]), ["b._app.1", "a._app.1", "a._app.2"]);
        assert_eq!(ids(&["a._app.1", "b._app.1"]), ["a._app.2"]);
        let message = "worker-1 failed on n1: status 5; attempt 2 begins";
        assert_eq!(retries(&run), [("b._app.1".to_owned(), message.to_owned())]);
    }
}
