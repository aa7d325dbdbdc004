//! Interactive work: `salloc`, `srun --pty` and `srun --jobid`.
//!
//! An allocation is an ordinary batch job whose script only holds the machines, like the task of `clusterctl run --tty`. The command
//! runs beside that script, as with `clusterctl exec`, and takes the job's variables and directory. So it is on the job's first
//! machine, and `srun` in it works as in a script. The job ends with the command's exit code.

use std::io::{IsTerminal, Write, stdin};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use api::{CallerInfo, RunSummary};
use client::MasterClient;
use slurm::launch::JOB_DIRECTORY;
use slurm::options::SubmitOptions;
use slurm::rows::{RowFilter, SlurmState, rows_of};
use spec::wire::exec::ExecOptions;
use system::shell::quote;

use super::in_job::{PROGRAM_LINK, VARIABLES_FILE};
use super::lookups::{Ended, list, require_own};
use super::submit::{Submitted, Submitter, cancel, exit_code};
use crate::host::ended_by_signal::StopSignals;
use crate::inside_tasks::exec::{Session, Streams};
use crate::output::terminal;
use crate::verbs::jobs::interactive::{HOLDER, attend_task, with_place};
use crate::verbs::jobs::run_watch::RunWatch;
use crate::verbs::jobs::waiting::wait_for_start;

/// Returns the shell command that runs `words` in a job, once its machines have met.
fn entering(words: &[String]) -> String {
    let directory = format!(r#""$MESOS_SANDBOX"/{JOB_DIRECTORY}"#);
    let words = Vec::from_iter(words.iter().map(|word| quote(word))).join(" ");
    format!(
        "until [ -e {directory}/{VARIABLES_FILE} ]; do sleep 0.1; done; exec {directory}/{PROGRAM_LINK} slurm become --enter -- {words}"
    )
}

/// As in Slurm, a command gets a terminal only if this program has one.
fn streams(wants_terminal: bool) -> Streams {
    Streams { has_input: true, has_terminal: wants_terminal && stdin().is_terminal() }
}

/// Runs the command of `salloc`, or the user's shell, in a new job.
pub(super) async fn salloc(master: &MasterClient, mut options: SubmitOptions) -> anyhow::Result<ExitCode> {
    ensure!(options.array.is_none() && options.wrap.is_none(), "--array and --wrap need sbatch");
    if options.command.is_empty() {
        options.command.push(std::env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned()));
    }
    options.job_name.get_or_insert_with(|| "interactive".to_owned());
    let is_quiet = options.quiet;
    let say = |text: String| {
        if !is_quiet {
            let _only_a_note = writeln!(std::io::stderr(), "salloc: {text}");
        }
    };
    allocate(master, options, std::io::stdout().is_terminal(), &say).await
}

/// Runs the command of `srun --pty` in a new job.
pub(super) async fn with_terminal(
    master: &MasterClient,
    mut options: SubmitOptions,
) -> anyhow::Result<ExitCode> {
    let program = options.command[0].rsplit('/').next().unwrap_or_default().to_owned();
    options.job_name.get_or_insert(program);
    allocate(master, options, true, &drop).await
}

async fn allocate(
    master: &MasterClient,
    mut options: SubmitOptions,
    wants_terminal: bool,
    say: &dyn Fn(String),
) -> anyhow::Result<ExitCode> {
    let command = entering(&std::mem::take(&mut options.command));
    // Nobody would be there for a second attempt.
    options.no_requeue = true;
    (options.output, options.error, options.input) = (Some("/dev/null".to_owned()), None, None);

    let mut interrupts = StopSignals::listen()?;
    let script = format!("#!/bin/sh\n{}\n", with_place(HOLDER));
    let submitted = Submitter::at(master).await?.submit(&options, Some(script)).await?;
    let ended = tokio::select! {
        ended = attend(master, &submitted, &command, streams(wants_terminal), say) => ended,
        signal = interrupts.received() => Err(signal.into()),
    };
    if ended.is_err() {
        cancel(master, &submitted.run).await;
    }
    ended
}

/// Waits for the machines of a job, runs a command there, and returns the exit code of the job.
async fn attend(
    master: &MasterClient,
    Submitted { run, number }: &Submitted,
    command: &str,
    streams: Streams,
    say: &dyn Fn(String),
) -> anyhow::Result<ExitCode> {
    let mut watch = RunWatch::open(master, run).await?;
    wait_for_start(master, false, &mut watch).await?;
    while !watch.has_ended() && watch.run.tasks.iter().any(|task| task.status != "TASK_RUNNING") {
        watch.advance().await?;
    }

    if !watch.has_ended() {
        let summary = RunSummary { run: watch.run.clone(), ..RunSummary::default() };
        let rows = rows_of(&summary);
        let first = rows.first().and_then(|row| row.tasks().first().map(|task| task.id.clone()));
        say(format!("Granted job allocation {number}"));
        attend_task(master, run, &first.context("the job has no machine")?, command, streams).await;
        say(format!("Relinquishing job allocation {number}"));
    }

    let ended = RunWatch::open(master, run).await?.until_ended().await?;
    let by_itself = ended.status != "STOPPED"
        && ended.tasks.iter().all(|task| task.cause.is_none() && task.eviction.is_none());
    if !by_itself {
        terminal::print_error(&format!(
            "job {number} has ended: {}",
            ended.reason.as_deref().unwrap_or_default()
        ));
    }
    Ok(exit_code(ended).into())
}

/// Runs `srun` with these arguments in a job that runs already, which goes on afterwards.
pub(super) async fn enter(
    master: &MasterClient,
    id: &str,
    has_terminal: bool,
    arguments: &[String],
) -> anyhow::Result<ExitCode> {
    let mut filter = RowFilter::default();
    filter.jobs.push(id.parse().context("Invalid job id specified")?);
    let runs = list(master, &mut filter, Ended::Named).await?;
    let rows = filter.select(&runs);
    let row = rows
        .iter()
        .find(|row| row.state == SlurmState::Running)
        .with_context(|| format!("job {id} is not running"))?;
    require_own(row, &master.get::<CallerInfo>("/v1/whoami").await?)?;

    // The last --jobid counts, and an index is known by its own number there.
    let (options, command) =
        arguments.split_at(arguments.len() - SubmitOptions::of_srun(arguments)?.command.len());
    let options = options[1..].iter().filter(|word| *word != "--").cloned();
    let own = [format!("--jobid={}", row.number), "--overlap".to_owned(), "--".to_owned()];
    let words = Vec::from_iter(
        ["srun".to_owned()].into_iter().chain(options).chain(own).chain(command.iter().cloned()),
    );

    let task = &row.tasks().first().context("the job has no machine")?.id.clone();
    let command = ["sh".to_owned(), "-c".to_owned(), entering(&words)];
    Session::open(master, task, &command, streams(has_terminal), &ExecOptions::default()).await?.run().await
}
