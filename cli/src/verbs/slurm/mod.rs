//! Slurm's commands, as far as they talk to a master. [`in_job`] has the rest, and `libs/slurm` translates.

mod in_job;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use api::{AgentList, CallerInfo, JobInfo, RunDetails, RunSummary};
use base::ids::JobId;
use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use client::{ClientError, MasterClient, Method, StatusCode};
use slurm::options::SubmitOptions;
use slurm::reports::LocalClock;
use slurm::rows::{RowFilter, SlurmState, index_ranges, rows_of};
use slurm::submission::{NO_REQUEUE, SubmitOrigin, check_machines, job_of};

use super::changes::deploy::require_0_5;
use super::jobs;
use crate::args::slurm::{SlurmCommand, SlurmVerb};
use crate::args::{Cli, ClientArgs, Output, Verb};
use crate::connection;
use crate::host::text_file;
use crate::output::terminal;

/// More ids do not fit into a URL, and are picked from the whole list.
const IDS_IN_QUERY_MAX: usize = 200;
/// How often a change is sent whose answer was lost with a leader. Workflow tools give up after one failure.
const SENDS_MAX: usize = 3;

pub fn run(client: &ClientArgs, verb: SlurmVerb) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let line = match verb {
        SlurmVerb::Link { directory } => return in_job::link(&directory).map(|()| ExitCode::SUCCESS),
        SlurmVerb::Supervise => return runtime.block_on(in_job::supervise()),
        SlurmVerb::Call { line } => line,
    };
    let ended = match (SlurmCommand::try_parse_from(&line).map_err(with_tip)?, in_job::OwnJob::find()) {
        (SlurmCommand::Srun(options), Some(job)) => job.run_step(&options),
        (SlurmCommand::Scontrol { ids, .. }, Some(job)) if ids.iter().all(|id| job.has_id(id)) => {
            job.requeue()
        }
        (command, _) => {
            runtime.block_on(async { call(&connection::master_client(client)?, command, &line[1..]).await })
        }
    };
    runtime.shutdown_timeout(super::THREADS_END_MAX);
    ended
}

/// Replaces clap's advice to write an unknown option after `--`, which would make it the command.
fn with_tip(error: impl Into<anyhow::Error>) -> anyhow::Error {
    let mut error: anyhow::Error = error.into();
    if let Some(error) =
        error.downcast_mut::<clap::Error>().filter(|error| error.kind() == ErrorKind::UnknownArgument)
    {
        let tip = match error.get(ContextKind::InvalidArg).map(ToString::to_string).as_deref() {
            Some("--pty") => "for a terminal: `clusterctl run --tty -- bash`",
            Some("-d" | "--dependency") => "to wait for the earlier job, submit it with `sbatch --wait`",
            _ => "Gantry supports only the options that --help lists",
        };
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

async fn call(
    master: &MasterClient,
    command: SlurmCommand,
    arguments: &[String],
) -> anyhow::Result<ExitCode> {
    let lines = match command {
        SlurmCommand::Sbatch(options) => return sbatch(master, &options, arguments).await,
        SlurmCommand::Srun(options) => {
            options.check_srun(None)?;
            let job = create(master, &options, None).await?;
            let Verb::Run(args) = Cli::try_parse_from(["clusterctl", "run", "--job", job.as_str()])?.verb
            else {
                unreachable!()
            };
            return jobs::run::run(master, Output::Table, &args).await;
        }
        SlurmCommand::Squeue(mut squeue) => {
            let with_ended = !squeue.filter.states.iter().all(|state| state.is_active());
            let runs = list(master, &mut squeue.filter, with_ended).await?;
            squeue.lines(&runs, local_clock())?
        }
        SlurmCommand::Sacct(mut sacct) => {
            sacct.filter.me |=
                !sacct.allusers && sacct.filter.jobs.is_empty() && sacct.filter.user.is_empty();
            let runs = list(master, &mut sacct.filter, true).await?;
            sacct.lines(&runs, local_clock())?
        }
        SlurmCommand::Scancel { ids, mut filter } => {
            filter.jobs.extend(ids);
            ensure!(filter != RowFilter::default(), "No job identification provided");
            // Unlike in Slurm, nothing else keeps `scancel -t PENDING` from the jobs of colleagues.
            filter.me |= filter.jobs.is_empty() && filter.user.is_empty();
            return interrupt(master, filter, false).await;
        }
        SlurmCommand::Scontrol { ids, .. } => {
            let mut filter = RowFilter::default();
            filter.jobs = ids;
            return interrupt(master, filter, true).await;
        }
    };
    let mut output = std::io::stdout().lock();
    lines.iter().try_for_each(|line| writeln!(output, "{}", terminal::printable_log_line(line)))?;
    Ok(ExitCode::SUCCESS)
}

async fn sbatch(
    master: &MasterClient,
    given: &SubmitOptions,
    arguments: &[String],
) -> anyhow::Result<ExitCode> {
    let script = match &given.wrap {
        Some(command) => format!("#!/bin/sh\n{command}\n"),
        None => text_file::read(given.command.first().map_or("-", String::as_str))?,
    };
    let options = SubmitOptions::of_script(&script, &in_job::variables(), arguments).map_err(with_tip)?;
    let job = create(master, &options, Some(script)).await?;
    let run = start(master, &job).await?;
    let number = run.number.context("the run has no number")?;
    terminal::print(&format!("{}{number}", if options.parsable { "" } else { "Submitted batch job " }));
    if !options.wait {
        return Ok(ExitCode::SUCCESS);
    }
    loop {
        let run = master.get(&format!("/v1/jobs/{job}/runs/{}", run.id)).await?;
        let summary = RunSummary { run, ..RunSummary::default() };
        if summary.run.completed_at.is_some() {
            if summary.run.status != "SUCCESS" {
                terminal::print_error(&format!(
                    "job {number} has failed. If it left no output file: clusterctl logs {job}"
                ));
            }
            let failed = rows_of(&summary).into_iter().filter(|row| row.state != SlurmState::Completed);
            return Ok(failed.map(|row| row.exit_code().clamp(1, 255) as u8).max().unwrap_or(0).into());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Repeats a change while it is unknown whether it was made. Its argument says whether it was sent before.
async fn resending<T>(send: impl AsyncFn(bool) -> Result<T, ClientError>) -> Result<T, ClientError> {
    let mut answer = send(false).await;
    for _ in 1..SENDS_MAX {
        if matches!(answer, Err(ClientError::OutcomeUnknown(_))) {
            answer = send(true).await;
        }
    }
    answer
}

async fn create(
    master: &MasterClient,
    options: &SubmitOptions,
    script: Option<String>,
) -> anyhow::Result<JobId> {
    let caller: CallerInfo = master.get("/v1/whoami").await?;
    require_0_5(master, "Slurm's commands").await?;
    let origin = SubmitOrigin {
        user: user_name(&caller),
        group: caller.group,
        directory: std::env::current_dir()?.display().to_string(),
        program: std::env::current_exe()?.canonicalize()?.display().to_string(),
        variables: in_job::variables(),
        nonce: uuid::Uuid::new_v4().as_u64_pair().0,
    };
    let mut job = job_of(options, script, &origin)?;
    // Slurm passes the umask on. Only setting it reads it.
    let mask = rustix::process::umask(rustix::fs::Mode::RWXO);
    rustix::process::umask(mask);
    job.run.cmd = job.run.cmd.take().map(|command| format!("umask {:03o}; {command}", mask.bits()));
    check_machines(options, &job, &master.get::<AgentList>("/v2/agents").await?.agents)?;
    let document = serde_json::to_value(&job)?;
    match resending(async |_| master.execute(Method::POST, "/v1/jobs", Some(&document)).await).await {
        Err(error) if master.get::<JobInfo>(&format!("/v1/jobs/{}", job.id)).await.is_err() => {
            Err(error.into())
        }
        _ => Ok(job.id),
    }
}

/// Starts the one run of a new job.
async fn start(master: &MasterClient, job: &JobId) -> Result<RunDetails, ClientError> {
    let send = async |was_sent| {
        if was_sent {
            let runs: Vec<RunSummary> = master.get("/v1/runs?ended=true").await?;
            if let Some(started) = runs.into_iter().find(|summary| summary.run.job_id == job.as_str()) {
                return Ok(started.run);
            }
        }
        master.call(Method::POST, &format!("/v1/jobs/{job}/runs"), None).await
    };
    resending(send).await
}

fn login_name() -> String {
    let of_account =
        || String::from_utf8(std::process::Command::new("id").arg("-un").output().ok()?.stdout).ok();
    std::env::var("USER").ok().or_else(of_account).unwrap_or_default().trim().to_owned()
}

fn user_name(caller: &CallerInfo) -> String {
    // Only callers without a token have a name with a space.
    let token = Some(caller.name.clone()).filter(|name| !name.contains(' '));
    caller.unix_user.clone().or(token).unwrap_or_else(login_name)
}

/// Returns the runs that may pass a filter. In it, `--me` and the local login become the caller's name in the cluster.
async fn list(
    master: &MasterClient,
    filter: &mut RowFilter,
    with_ended: bool,
) -> anyhow::Result<Vec<RunSummary>> {
    if !filter.user.is_empty() {
        let login = login_name();
        filter.me |= filter.user.contains(&login);
        filter.user.retain(|user| *user != login);
    }
    if filter.me {
        filter.user.push(user_name(&master.get("/v1/whoami").await?));
    }
    let numbers: Vec<String> = filter.jobs.iter().map(|id| id.number.to_string()).collect();
    let query = match numbers.len() {
        0 => with_ended.to_string(),
        1..=IDS_IN_QUERY_MAX => format!("true&numbers={}", numbers.join(",")),
        _ => "true".to_owned(),
    };
    master
        .get_optional(&format!("/v1/runs?ended={query}"))
        .await?
        .context("Slurm's commands need masters of 0.5 or later")
}

async fn interrupt(master: &MasterClient, mut filter: RowFilter, requeues: bool) -> anyhow::Result<ExitCode> {
    let runs = list(master, &mut filter, false).await?;
    let rows = filter.select(&runs);
    let missing = filter
        .jobs
        .iter()
        .find(|id| !rows.iter().any(|row| row.has_id(id) && (row.state.is_active() || !requeues)));
    if requeues && rows.iter().any(|row| row.summary.labels.contains_key(NO_REQUEUE)) {
        bail!("a job with --no-requeue cannot be requeued");
    }
    for rows in rows.chunk_by(|a, b| a.summary.run.number == b.summary.run.number) {
        let run = &rows[0].summary.run;
        let indexes: Vec<u32> = rows.iter().flat_map(|row| row.indexes.clone()).collect();
        let parts = match run.array.as_ref().is_none_or(|array| array.total as usize == indexes.len()) {
            true => vec![String::new()],
            false => {
                let ranges = index_ranges(&indexes);
                ranges.chunks(IDS_IN_QUERY_MAX).map(|part| format!("&indexes={}", part.join(","))).collect()
            }
        };
        for part in parts.iter().filter(|_| run.completed_at.is_none()) {
            let path =
                format!("/v1/jobs/{}/runs/{}/actions/interrupt?requeue={requeues}{part}", run.job_id, run.id);
            match resending(async |_| master.execute(Method::POST, &path, None).await).await {
                // It has ended meanwhile.
                Err(error) if error.has_status(StatusCode::NOT_FOUND) && !requeues => {}
                answer => answer?,
            }
        }
    }
    match missing {
        Some(id) if requeues => bail!("job {} neither waits nor runs: submit it again", id.number),
        Some(id) => terminal::print_error(&format!("warning: no job matches {}", id.number)),
        None => {}
    }
    Ok(ExitCode::SUCCESS)
}

#[allow(unsafe_code, reason = "the standard library does not know the time zone")]
fn local_clock() -> LocalClock {
    let now = system::clock::now();
    let seconds = (now.millis() / 1000) as _;
    // SAFETY: a zeroed `tm` is valid, and both values outlive the call.
    let local = unsafe {
        let mut local: libc::tm = std::mem::zeroed();
        libc::localtime_r(&raw const seconds, &raw mut local);
        local
    };
    LocalClock { now, offset_seconds: local.tm_gmtoff as i32 }
}
