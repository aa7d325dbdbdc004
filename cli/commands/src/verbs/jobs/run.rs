//! `clusterctl run`: saves a job, starts a run, follows it, and stops it after an interrupt.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use api::{CallerInfo, Rejections, RunDetails, RunParameters, RunPhase};
use base::ids::RunId;
use client::{MasterClient, Method, StatusCode};
use futures_util::FutureExt;
use futures_util::future::FusedFuture;
use serde_json::{Value, json};
use system::shell::quote;
use system::tasks::spawn_blocking;

use super::command_job::job_of;
use super::results::{report_saved, saves_files, skipped_note, unresumed_note, unsaved_options};
use super::run_output::{self, FollowedRun, MustStop};
use super::run_watch::RunWatch;
use super::waiting::wait_for_start;
use super::waiting_input::{WRITER_START, WaitingInput};
use super::{array, dependents, passed_input, print_answer, read_job, require_own_group};
use crate::args::{Output, RunArgs};
use crate::changing::definition::SourcedDefinition;
use crate::changing::uploads::files::LocalFiles;
use crate::changing::uploads::images::LocalImages;
use crate::connection::{has_status, refusal};
use crate::host::ended_by_signal::{EndedBySignal, StopSignals};
use crate::inside_tasks::collect;
use crate::inside_tasks::logs::log_lines::Unwritable;
use crate::lookups::jobs::{job_id, put_job, run_path};
use crate::output::listing::parse;
use crate::output::table::text;
use crate::output::terminal;

/// Maximum time to print what the tasks of a stopped run still write. It is longer than most take to end.
const LAST_OUTPUT_MAX: Duration = Duration::from_secs(10);
/// Time for the signal of Ctrl-C to arrive after the reader of the output has gone: it ends the reader as well.
const INTERRUPT_DELAY_MAX: Duration = Duration::from_millis(100);
/// How a command gets data instead of through its standard input.
const INPUT_ADVICE: &str = "To read a file, ship it: clusterctl run --workdir DIRECTORY -- sh -c 'COMMAND <FILE'. \
                            If the command needs no input, add </dev/null";

/// What becomes of this program's standard input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RunInput {
    /// The command finds its input empty.
    Empty,
    /// Data waits there for the caller, so a command that reads its input gets an error.
    Withheld,
    /// It goes to the supervisor of a Slurm job.
    Passed,
}

/// Starts a run, prints its output, and returns its exit code. Ctrl-C, SIGTERM and the end of the terminal stop the run, and
/// then end this program. When only the reader of the output has gone, the run of a job that is kept goes on.
pub async fn run(master: &MasterClient, output: Output, args: &RunArgs) -> anyhow::Result<ExitCode> {
    let files = [args.file.as_deref(), args.array.each_line.as_deref()];
    let is_input_read =
        files.into_iter().flatten().any(|file| ["-", "/dev/stdin", "/dev/fd/0"].contains(&file));
    if args.task.tty || is_input_read {
        return run_with_input(master, output, args, RunInput::Empty).await;
    }
    let input = match WaitingInput::find(WRITER_START) {
        WaitingInput::Own => bail!("the command would not get this standard input. {INPUT_ADVICE}"),
        WaitingInput::Shared | WaitingInput::Silent => RunInput::Withheld,
        WaitingInput::None => RunInput::Empty,
    };
    let code = run_with_input(master, output, args, input).await?;
    if WaitingInput::find(Duration::ZERO) == WaitingInput::Own {
        terminal::print_error(&format!("the command has not got this standard input. {INPUT_ADVICE}"));
        return Ok(if code == ExitCode::SUCCESS { ExitCode::FAILURE } else { code });
    }
    if input == RunInput::Withheld && code != ExitCode::SUCCESS {
        terminal::print_error(&format!(
            "Standard input is not passed on, so reading it is an error for the command. {INPUT_ADVICE}"
        ));
    }
    Ok(code)
}

/// Like [`run`], for a caller that has decided about the input.
pub(super) async fn run_with_input(
    master: &MasterClient,
    output: Output,
    args: &RunArgs,
    input: RunInput,
) -> anyhow::Result<ExitCode> {
    let ended = save_and_run(master, output, args, input).await;
    if let (Err(error), Some(name)) = (&ended, &args.name)
        && has_status(error, StatusCode::FORBIDDEN)
    {
        require_own_group(master, name).await?;
    }
    ended
}

async fn save_and_run(
    master: &MasterClient,
    output: Output,
    args: &RunArgs,
    input: RunInput,
) -> anyhow::Result<ExitCode> {
    // The run must be stopped even if the reader of the output has gone.
    crate::host::ended_by_signal::continue_when_unread();
    if let Some(file) = args.results.collect_to.as_ref().filter(|path| path.exists() && !path.is_dir()) {
        return Err(anyhow!("--collect-to: {} is not a directory", file.display()));
    }
    ensure!(
        !args.results.collect.iter().any(|path| path.to_string_lossy().contains(['*', '?'])),
        "--collect takes no patterns: name each file, or a directory that has them"
    );
    ensure!(
        args.grow_after.is_none() || args.instances.is_some_and(|range| range.max.is_some()),
        "--grow-after needs a range, such as --instances 2:8"
    );
    refuse_directives(args)?;
    if args.results.resume.is_some() {
        ensure!(
            args.command.is_empty() || args.name.is_some(),
            "with a command, --resume needs the --name of the earlier run"
        );
    }
    let env = parameters_of(args).env;
    if let Err(wrong) = spec::job::check_parameters(&env) {
        return Err(anyhow!("--env: {}", text(wrong.list.first().map(|violation| &violation.message))));
    }

    if let Some(framework) = args.gang.framework {
        let has_servers = framework == spec::job::Framework::PsLite;
        anyhow::ensure!(has_servers || args.gang.servers.is_none(), "--servers needs --framework ps-lite");
    }
    if let Some(id) = &args.job {
        let job: Option<Value> = master.get_optional(&format!("/v1/jobs/{id}")).await?;
        let job = job.with_context(|| format!("there is no job {id}; `clusterctl jobs` lists them"))?;
        let kept = || {
            job["results"]["paths"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|path| spec::job::saved_files::sandbox_path(path.as_str()?))
        };
        ensure!(
            !args.detach || args.results.collect.iter().all(|path| kept().any(|kept| path.starts_with(kept))),
            "--job leaves the job as it is, so with --no-wait its `results.paths` must have what --collect names"
        );
        return run_to_end(master, output, args, &job, input).await;
    }
    let mut from_file = None;
    let mut job = match &args.file {
        Some(file) => {
            let quoted = quote(file);
            ensure!(
                file == "-" || Path::new(file).exists(),
                "there is no file {file}. To start a saved job: clusterctl run --job {quoted}. To run a command: \
                 clusterctl run -- {quoted}"
            );
            from_file.insert(read_job(file, args.allow_unknown)?).json.clone()
        }
        None if args.name.is_some() => job_of(args, "/"),
        None => {
            let caller: Option<CallerInfo> = master.get_optional("/v1/whoami").await?;
            job_of(args, &caller.unwrap_or_default().group)
        }
    };
    array::add_array(&mut job, &args.array)?;

    if args.array.failed {
        ensure!(
            args.command.is_empty() || args.array.is_array(),
            "with a command, --failed also needs the --array or --each-line of the failed run. To repeat the saved command: \
             clusterctl run --job {} --failed",
            job_id(&job)?
        );
        array::check_same_lines(master, &job).await?;
    }
    super::results::add_options(master, args, &mut job).await?;
    let mut files = LocalFiles::default();
    files.add(&mut job, args.file.as_deref().unwrap_or_default()).await?;
    for mount in &args.mount {
        files.add_mount(&mut job, mount).await?;
    }
    if let Some(directory) = &args.workdir {
        files.add_workdir(&mut job, directory).await?;
    }
    if args.push || !files.is_empty() {
        try_out(master, &job, from_file.as_ref()).await.map_err(|error| with_lasting_group(error, &job))?;
    }
    files.upload(master).await?;
    LocalImages::of(args.push, false).handle(master, &job).await?;
    let mut ended = run_to_end(master, output, args, &job, input).await;
    if let Some(definition) = &from_file {
        ended = ended.map_err(|error| definition.locate(error));
    }
    // After other errors the run may go on.
    let ends_run = |error: &anyhow::Error| {
        error.is::<NotStarted>()
            || error.is::<EndedBySignal>()
            || error.is::<Unwritable>()
            || error.is::<MustStop>()
    };
    let is_over = ended.as_ref().err().is_none_or(ends_run);
    // Removing the job would delete a checkpoint, or results that may not have arrived.
    let keeps_files = saves_files(&job) && !matches!(ended, Ok(code) if code == ExitCode::SUCCESS);
    if is_temporary(args) && is_over && !keeps_files {
        let removal = format!("/v1/jobs/{}?stopCurrentJobRuns=true", text(job["id"].as_str()));
        let removed = master.execute(Method::DELETE, &removal, None).await;
        // A refusal may concern the job itself, and a signal may come before the answer that tells whether there is one.
        if ended.is_ok() {
            removed?;
        }
    }
    ended
}

/// Fails if the command is a local script with `#SBATCH` lines, which would run without what they ask for.
fn refuse_directives(args: &RunArgs) -> anyhow::Result<()> {
    let words = args.command.iter().flat_map(|argument| argument.split_whitespace());
    let program = words.take(2).find(|word| !matches!(word.rsplit('/').next(), Some("sh" | "bash")));
    let Some(name) = args.file.as_deref().or(program) else { return Ok(()) };
    let path = args.workdir.clone().filter(|_| args.file.is_none()).unwrap_or_default().join(name);
    // Reading a pipe would use it up, and Slurm takes no script over 4 MiB.
    let may_be_script = path.metadata().is_ok_and(|file| file.is_file() && file.len() <= 4 << 20);
    let script =
        may_be_script.then(|| crate::host::text_file::read(&path).ok()).flatten().unwrap_or_default();
    ensure!(
        slurm::options::directives(&script).next().is_none(),
        "{name} has #SBATCH lines, which only sbatch reads: `clusterctl slurm link DIRECTORY` creates that command"
    );
    Ok(())
}

/// Names the group of a temporary job where a refusal names its own path. A policy for that path would not help the next run.
fn with_lasting_group(error: anyhow::Error, job: &Value) -> anyhow::Error {
    let path = format!("/{}", text(job["id"].as_str()).replace('.', "/"));
    let group = &path[..path.rfind('/').unwrap_or(0).max(1)];
    let message = error.to_string();
    match job["labels"].get(spec::job::TEMPORARY_LABEL).is_some() && message.contains(&path) {
        true => anyhow!(message.replace(&path, group)),
        false => error,
    }
}

/// Returns what the run has besides the definition of its job. The variables of a command are a part of that definition, but
/// also have to replace those that a resumed run passes on.
fn parameters_of(args: &RunArgs) -> RunParameters {
    let env: BTreeMap<String, String> = args
        .env
        .iter()
        .filter(|_| args.command.is_empty() || args.results.resume.is_some())
        .cloned()
        .collect();
    RunParameters { env, resume: args.results.resume.clone(), ..RunParameters::default() }
}

/// Fails if the masters would reject a job. Uploads wait for this: they take long, and a push changes what the name of an image
/// stands for.
async fn try_out(master: &MasterClient, job: &Value, file: Option<&SourcedDefinition>) -> anyhow::Result<()> {
    let answer: Rejections =
        master.call(Method::POST, "/v1/plan/apply?name=run", Some(&json!([job]))).await?;
    let errors = answer.rejections.iter().flat_map(|rejected| &rejected.errors);
    let errors: Vec<String> =
        errors.map(|error| file.map_or_else(|| error.clone(), |file| file.place(error))).collect();
    ensure!(errors.is_empty(), errors.join("; "));
    Ok(())
}

/// Whether the job of a run is removed at its end, and with it the run and its log. That of an array stays, for its logs and
/// for a rerun, and so does one with a checkpoint.
fn is_temporary(args: &RunArgs) -> bool {
    !args.command.is_empty()
        && args.name.is_none()
        && !args.detach
        && !args.array.is_array()
        && args.results.keep.is_none()
        && args.results.checkpoint.is_none()
}

/// A master has refused to start a run.
#[derive(Debug, thiserror::Error)]
#[error("the run was not started: {0}")]
struct NotStarted(String);

/// Starts a run and waits for its end. Fails with [`EndedBySignal`] after an interrupt, when the run is stopped.
async fn run_to_end(
    master: &MasterClient,
    output: Output,
    args: &RunArgs,
    job: &Value,
    input: RunInput,
) -> anyhow::Result<ExitCode> {
    // One listener for all steps: it also reports an interrupt that comes while a step ends.
    let mut interrupts = StopSignals::listen()?;
    let id = job_id(job)?;
    // It then has the definition of the earlier run.
    let may_differ = args.job.is_some() && args.results.resume.is_some();
    ensure!(
        !args.array.failed || job["array"].is_object() || may_differ,
        "--failed needs a job array, and {id} is none"
    );
    if args.job.is_none() {
        tokio::select! {
            saved = put_job(master, job, false) => drop(saved.map_err(|error| with_lasting_group(error, job))?),
            signal = interrupts.received() => {
                terminal::print_error("interrupted; no run was started");
                return Err(signal.into());
            }
        }
    }
    let started = start(master, job, args, input, &mut interrupts).await;
    let StartedRun { answer, signal } = started.map_err(|error| match refusal(&error) {
        Some(refused) => anyhow::Error::new(NotStarted(refused.to_string())),
        None => error,
    })?;
    let details: RunDetails = parse(&answer)?;
    let run: RunId = format!("{id}/{}", details.id).parse()?;
    if job["checkpoint"].is_object() && args.results.resume.is_none() && signal.is_none() {
        unresumed_note(master, &run, details.submitter.as_deref())
            .await
            .iter()
            .for_each(|note| terminal::print_error(note));
    }
    if signal.is_none()
        && let Some(resumed) = &details.resumed
    {
        skipped_note(master, &run, resumed).await.iter().for_each(|note| terminal::print_error(note));
    }
    if args.detach && signal.is_none() {
        print_answer(output, &answer, &run.to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    let following = async {
        let following = follow(master, output, args, job, &run, input);
        let ended = super::results::with_checkpoint_watch(master, &run, job, following).await?;
        if (saves_files(job) || may_differ)
            && report_saved(master, &run, &ended.ended, &unsaved_options(args)).await
            && ended.ended.status() != RunPhase::Success
            && let Some(path) = job["checkpoint"]["path"].as_str()
        {
            terminal::print_error(&format!("the run has no checkpoint: nothing was saved from {path}"));
        }
        anyhow::Ok(ended)
    };
    let mut following = pin!(following.fuse());
    let signal = match signal {
        Some(signal) => signal,
        None => {
            let signal = tokio::select! {
                ended = &mut following => match ended {
                    Ok(ended) => return finish(master, args, &run, &ended, &mut interrupts).await,
                    Err(error) if is_unread(&error) => {
                        let interrupted = tokio::time::timeout(INTERRUPT_DELAY_MAX, interrupts.received()).await;
                        interrupted.map_err(|_| EndedBySignal::UNREAD)?
                    }
                    Err(error) if error.is::<MustStop>() => {
                        let stopped = stop(master, &run).await;
                        stopped.with_context(|| format!("{error}; {run} may still run, and `clusterctl stop {run}` ends it"))?;
                        return Err(error);
                    }
                    Err(error) if is_temporary(args) && error.is::<Unwritable>() => return Err(error),
                    Err(error) => {
                        return Err(error.context(format!("{run} may still run; `clusterctl stop {run}` ends it")));
                    }
                },
                signal = interrupts.received() => signal,
            };
            // Not waited for: the reader of the output may pause, and the run has to be stopped all the same.
            spawn_blocking(|| terminal::print_error("interrupted; the run is stopped"));
            signal
        }
    };
    tokio::select! {
        stopped = stop(master, &run) => stopped?,
        _ = interrupts.received() => return Err(signal.into()),
    }
    if following.is_terminated() {
        return Err(signal.into());
    }
    // Tasks say at their end what they have saved, for example.
    let ending = async {
        if let Ok(Ok(ended)) = tokio::time::timeout(LAST_OUTPUT_MAX, following).await {
            collect::collect(master, &args.results, &run, &ended.last_tasks).await;
        }
    };
    tokio::select! {
        () = ending => {}
        _ = interrupts.received() => {}
    }
    Err(signal.into())
}

async fn stop(master: &MasterClient, run: &RunId) -> anyhow::Result<()> {
    match master.execute(Method::POST, &format!("{}/actions/stop", run_path(run)), None).await {
        // It has ended by itself meanwhile.
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => Ok(()),
        stopped => Ok(stopped?),
    }
}

/// Collects the results of a run that has ended, follows its dependents, and returns the exit code.
async fn finish(
    master: &MasterClient,
    args: &RunArgs,
    run: &RunId,
    followed: &FollowedRun,
    interrupts: &mut StopSignals,
) -> anyhow::Result<ExitCode> {
    let is_collected = tokio::select! {
        biased;
        is_collected = collect::collect(master, &args.results, run, &followed.last_tasks) => is_collected,
        signal = interrupts.received() => {
            terminal::print_error("interrupted; not all results were collected");
            return Err(signal.into());
        }
    };
    let code = exit_code(args, run, followed);
    let have_succeeded = !args.with_dependents
        || tokio::select! {
            have_succeeded = dependents::follow(master, run) => have_succeeded?,
            signal = interrupts.received() => {
                terminal::print_error("interrupted; the dependent jobs go on");
                return Err(signal.into());
            }
        };
    let is_whole = is_collected && have_succeeded;
    Ok(if is_whole || followed.ended.status() != RunPhase::Success { code } else { ExitCode::FAILURE })
}

/// A run that a master has started.
struct StartedRun {
    /// The answer of the master.
    answer: Value,
    /// The interrupt that came before the answer.
    signal: Option<EndedBySignal>,
}

/// Returns the definition that the run brings along; `None` if it is that of the saved job.
fn definition_of_run(job: &Value, args: &RunArgs) -> Option<Value> {
    if args.job.is_some() {
        return None;
    }
    let mut definition = job.clone();
    // The job of a file is saved as it is written, but nobody reads the output of this run yet.
    if args.detach && args.file.is_some() && job["results"].is_null() {
        definition["results"] = json!({});
    }
    // A colleague may save a job of the same name before the run starts.
    let may_be_replaced = args.name.is_some() || args.file.is_some();
    (may_be_replaced || definition != *job).then_some(definition)
}

/// Starts a run. An interrupt does not end the request, since the run may have started, and only the answer says which run has to
/// be stopped. A second interrupt ends the request.
async fn start(
    master: &MasterClient,
    job: &Value,
    args: &RunArgs,
    input: RunInput,
    interrupts: &mut StopSignals,
) -> anyhow::Result<StartedRun> {
    let query = match (args.array.failed, args.detach) {
        (true, _) => "?failed=true",
        (false, false) => "?attach=true",
        (false, true) => "",
    };
    let definition = definition_of_run(job, args);
    let job = job_id(job)?;
    let mut path = format!("/v1/jobs/{job}/runs{query}");
    if args.job.is_some() {
        path += if query.is_empty() { "?own=true" } else { "&own=true" };
    }
    let mut parameters = RunParameters { definition, ..parameters_of(args) };
    if input == RunInput::Withheld {
        parameters.env.insert(spec::job::WITHHELD_INPUT_VARIABLE.to_owned(), "true".to_owned());
    }
    let parameters = Some(json!(parameters)).filter(|parameters| *parameters != json!({}));
    let mut request = pin!(master.call(Method::POST, &path, parameters.as_ref()));
    let signal = tokio::select! {
        answer = &mut request => return Ok(StartedRun { answer: answer?, signal: None }),
        signal = interrupts.received() => signal,
    };
    terminal::print_error("interrupted; the run is stopped when the master has answered");
    tokio::select! {
        answer = request => Ok(StartedRun { answer: answer?, signal: Some(signal) }),
        _ = interrupts.received() => {
            terminal::print_error(&format!("a run may have started; `clusterctl runs {job}` lists it"));
            Err(signal.into())
        }
    }
}

/// Prints the output of a run until its end, and returns the ended run.
async fn follow(
    master: &MasterClient,
    output: Output,
    args: &RunArgs,
    job: &Value,
    run: &RunId,
    input: RunInput,
) -> anyhow::Result<FollowedRun> {
    let (watch, ()) = tokio::join!(RunWatch::open(master, run), master.discover_masters());
    let mut watch = watch?;
    wait_for_start(master, !args.command.is_empty(), &mut watch).await?;
    if args.task.tty {
        super::interactive::attend(master, run, args).await;
    }
    if watch.run.array.is_some() {
        return array::follow(master, output, Some(args), watch).await;
    }
    let followed = tokio::select! {
        followed = run_output::follow(master, output, job, watch) => followed,
        Err(error) = passed_input::send(master, run), if input == RunInput::Passed => {
            Err(MustStop(format!("the job is stopped, because its input was not passed on: {error:#}")).into())
        }
    };
    if followed.as_ref().is_err_and(|error| error.is::<Unwritable>() || error.is::<MustStop>()) {
        run_output::release(master, run).await;
    }
    followed
}

/// Whether the reader of the output has gone.
fn is_unread(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Unwritable>().is_some_and(|error| error.0.kind() == std::io::ErrorKind::BrokenPipe)
}

/// Returns the exit code of a run that has ended, and prints why it has failed.
fn exit_code(args: &RunArgs, run: &RunId, followed: &FollowedRun) -> ExitCode {
    let ended = &followed.ended;
    if ended.status() == RunPhase::Success {
        if followed.is_complete {
            return ExitCode::SUCCESS;
        }
        terminal::print_error("the command succeeded, but not all of its output was delivered");
        return ExitCode::FAILURE;
    }
    let reason = text(ended.reason.as_ref());
    terminal::print_error(&match is_temporary(args) {
        // Its id would be of no use.
        true => format!("the command has failed: {reason} (`--name JOB` keeps the run and its log)"),
        false => format!("{run} has failed: {reason}"),
    });
    if let (Some(_), [command], None) = (&args.image, &args.command[..], ended.exit_code.flatten())
        && command.contains(' ')
    {
        terminal::print_error(&format!(
            "With --image no shell reads the command. For one: sh -c {}",
            quote(command)
        ));
    }
    failure_code(ended)
}

/// Returns the exit code for a run that has not succeeded.
pub(super) fn failure_code(ended: &RunDetails) -> ExitCode {
    let code = ended.exit_code.flatten().and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0);
    ExitCode::from(code.unwrap_or(1))
}
