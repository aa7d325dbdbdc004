//! Slurm's commands, as far as they talk to a master. `in_job`, `nodes` and `step` have the rest, and `cli/slurm` translates.

mod in_job;
mod nodes;
mod step;

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use api::{
    AgentList, CallerInfo, CallerRole, JobInfo, Policies, RunDetails, RunParameters, RunPhase, RunSummary,
};
use base::ids::{JobId, RunId};
use clap::Parser;
use client::{ClientError, MasterClient, Method, StatusCode};
use slurm::options::SubmitOptions;
use slurm::reports::{LocalClock, job_details};
use slurm::rows::{RowFilter, SlurmState, index_ranges, rows_of};
use slurm::site::Site;
use slurm::submission::{NO_REQUEUE, SubmitOrigin, job_at};
use slurm::values::WarningSignal;

use super::run;
use super::run_watch::RunWatch;
use crate::args::slurm::{ControlAction, SlurmCommand, SlurmVerb};
use crate::args::{Cli, ClientArgs, Output, Verb};
use crate::host::text_file;
use crate::lookups::cluster::{self, require_0_5, require_0_6};
use crate::output::terminal;
use crate::{connection, verbs};

/// More ids do not fit into a URL, and are picked from the whole list.
const IDS_IN_QUERY_MAX: usize = 200;
/// How often a change is sent whose answer was lost with a leader. Workflow tools give up after one failure.
const SENDS_MAX: usize = 3;

pub fn run(client: &ClientArgs, verb: SlurmVerb) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let line = match verb {
        SlurmVerb::Link { directory } => return in_job::link(&directory).map(|()| ExitCode::SUCCESS),
        SlurmVerb::Supervise { .. } => return runtime.block_on(in_job::supervise()),
        SlurmVerb::Call { line } => line,
    };
    let ended = runtime.block_on(call(client, &line));
    runtime.shutdown_timeout(verbs::THREADS_END_MAX);
    ended
}

async fn call(client: &ClientArgs, line: &[String]) -> anyhow::Result<ExitCode> {
    let (own, master) = (in_job::OwnJob::find(), || connection::master_client(client));
    let command = match (line[0].rsplit('/').next(), &own) {
        (Some("sbatch"), _) => {
            let given = SubmitOptions::of_sbatch(line)?;
            return sbatch(&master()?, &given, &line[1..]).await;
        }
        (Some("srun"), Some(job)) => return step::run(job, &SubmitOptions::of_srun(line)?).await,
        (Some("srun"), None) => {
            let options = SubmitOptions::of_srun(line)?;
            options.check_srun(None)?;
            let master = &master()?;
            let (job, _) = create(master, &options, None).await?;
            let Verb::Run(args) = Cli::try_parse_from(["clusterctl", "run", "--job", job.as_str()])?.verb
            else {
                unreachable!()
            };
            return run::run(master, Output::Table, &args).await;
        }
        _ => SlurmCommand::try_parse_from(line)?,
    };
    let lines = match command {
        SlurmCommand::Sinfo(sinfo) => sinfo.lines(&site(&master()?).await?.1)?,
        SlurmCommand::Squeue(mut squeue) => {
            let with_ended = !squeue.filter.states.iter().all(|state| state.is_active());
            let runs = list(&master()?, &mut squeue.filter, with_ended).await?;
            squeue.lines(&runs, local_clock())?
        }
        SlurmCommand::Sacct(mut sacct) => {
            sacct.filter.me |=
                !sacct.allusers && sacct.filter.jobs.is_empty() && sacct.filter.user.is_empty();
            let runs = list(&master()?, &mut sacct.filter, true).await?;
            sacct.lines(&runs, local_clock())?
        }
        SlurmCommand::Scancel { ids, mut filter, signal, batch, full, quiet } => {
            filter.jobs.extend(ids);
            ensure!(filter != RowFilter::default(), "No job identification provided");
            // An operator's `scancel -t PENDING` would reach the jobs of everybody.
            filter.me |= filter.jobs.is_empty() && filter.user.is_empty();
            return match signal.filter(|name| !["9", "KILL", "SIGKILL"].contains(&&*name.to_uppercase())) {
                Some(name) => {
                    send_signal(
                        &master()?,
                        filter,
                        &name,
                        if full {
                            "all"
                        } else if batch {
                            "script"
                        } else {
                            "steps"
                        },
                    )
                    .await
                }
                None => interrupt(&master()?, filter, false, quiet).await,
            };
        }
        SlurmCommand::Scontrol { action: ControlAction::Requeue { ids }, .. } => {
            if let Some(job) = own.filter(|job| ids.iter().all(|id| job.has_id(id))) {
                return job.requeue();
            }
            let mut filter = RowFilter::default();
            filter.jobs = ids;
            return interrupt(&master()?, filter, true, false).await;
        }
        SlurmCommand::Scontrol { action: ControlAction::Show { what, which }, oneliner, .. } => {
            let (what, which) =
                what.split_once('=').map_or((&*what, which), |(what, which)| (what, Some(which.to_owned())));
            let text = show(client, own.as_ref(), &what.to_lowercase(), which).await?;
            let text = if oneliner { text.replace("\n   ", " ").replace("\n\n", "\n") } else { text };
            text.lines().map(str::to_owned).collect()
        }
    };
    let mut output = std::io::stdout().lock();
    lines.iter().try_for_each(|line| writeln!(output, "{}", terminal::printable_log_line(line)))?;
    Ok(ExitCode::SUCCESS)
}

async fn show(
    client: &ClientArgs,
    own: Option<&in_job::OwnJob>,
    what: &str,
    which: Option<String>,
) -> anyhow::Result<String> {
    if ["hostname", "hostnames", "hostlist"].contains(&what) {
        let list =
            which.or_else(|| std::env::var("SLURM_JOB_NODELIST").ok()).context("name a list of machines")?;
        let names = slurm::hosts::expand(&list)?;
        return Ok(if what == "hostlist" {
            slurm::hosts::compress(names.iter().map(String::as_str))
        } else {
            names.join("\n")
        });
    }
    ensure!(
        ["job", "jobs", "jobid"].contains(&what),
        "scontrol shows only job, hostnames and hostlist; sinfo lists partitions and machines"
    );
    let mut filter = RowFilter::default();
    filter.jobs.extend(
        which
            .map(|id| id.parse::<slurm::values::SlurmId>())
            .transpose()
            .context("Invalid job id specified")?,
    );
    if let Some(job) = own.filter(|job| filter.jobs.iter().any(|id| job.has_id(id))) {
        return Ok(job_details(&job.variables, None, local_clock()) + "\n");
    }
    let runs = list(&connection::master_client(client)?, &mut filter, false).await?;
    let rows = filter.select(&runs);
    ensure!(filter.jobs.is_empty() || !rows.is_empty(), "Invalid job id specified");
    Ok(rows.iter().map(|row| job_details(&row.summary.labels, Some(row), local_clock()) + "\n").collect())
}

/// Leaves a request for the supervisor of each script.
async fn send_signal(
    master: &MasterClient,
    mut filter: RowFilter,
    name: &str,
    to: &str,
) -> anyhow::Result<ExitCode> {
    let request = format!(
        ": >\"$MESOS_SANDBOX\"/slurm/{}/{}.{to}",
        in_job::SIGNALS_DIRECTORY,
        name.parse::<WarningSignal>()?.signal.name()
    );
    let (runs, caller) =
        (list(master, &mut filter, false).await?, master.get::<CallerInfo>("/v1/whoami").await?);
    let rows =
        Vec::from_iter(filter.select(&runs).into_iter().filter(|row| row.state == SlurmState::Running));
    ensure!(filter.jobs.is_empty() || !rows.is_empty(), "no such job is running");
    for (row, task) in rows.iter().filter_map(|row| Some((row, row.task?))) {
        let is_own = row.summary.labels.get("SLURM_JOB_USER") == Some(&user_name(&caller));
        ensure!(is_own || caller.role() != CallerRole::Deploy, "job {} is not yours", row.number);
        let Verb::Exec(args) =
            Cli::try_parse_from(["clusterctl", "exec", "-T", &task.id, "sh", "-c", &request])?.verb
        else {
            unreachable!()
        };
        ensure!(
            crate::inside_tasks::exec::run(master, args).await? == ExitCode::SUCCESS,
            "job {} has not got the signal",
            row.number
        );
    }
    Ok(ExitCode::SUCCESS)
}

async fn site(master: &MasterClient) -> anyhow::Result<(CallerInfo, Site)> {
    let caller: CallerInfo = master.get("/v1/whoami").await?;
    let policy = master.get::<Policies>(&cluster::policy_path(&caller.group)).await?.effective;
    Ok((caller, Site { policy, agents: Some(master.get::<AgentList>("/v2/agents").await?.agents) }))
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
    let options = SubmitOptions::of_script(&script, &in_job::variables(), arguments)?;
    let (job, parameters) = create(master, &options, Some(script)).await?;
    let run = start(master, &job, &serde_json::to_value(parameters)?).await?;
    let number = run.number.context("the run has no number")?;
    match (options.parsable, options.given.get("clusters")) {
        (true, _) => terminal::print(&number.to_string()),
        _ if options.quiet => {}
        (_, Some(cluster)) => terminal::print(&format!("Submitted batch job {number} on cluster {cluster}")),
        (_, None) => terminal::print(&format!("Submitted batch job {number}")),
    }
    if !options.wait {
        return Ok(ExitCode::SUCCESS);
    }

    let id: RunId = format!("{job}/{}", run.id).parse()?;
    let run = RunWatch::open(master, &id).await?.until_ended().await?;
    let summary = RunSummary { run, ..RunSummary::default() };
    if summary.run.status() != RunPhase::Success {
        terminal::print_error(&format!(
            "job {number} has failed. If it left no output file: clusterctl logs {job}"
        ));
    }
    let failed = rows_of(&summary).into_iter().filter(|row| row.state != SlurmState::Completed);
    Ok(failed.map(|row| row.exit_code().clamp(1, 255) as u8).max().unwrap_or(0).into())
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
) -> anyhow::Result<(JobId, RunParameters)> {
    let (caller, site) = site(master).await?;
    let mut variables = in_job::variables();
    variables.insert(
        "SLURM_SUBMIT_HOST".to_owned(),
        rustix::system::uname().nodename().to_string_lossy().into_owned(),
    );
    require_0_5(master, "Slurm's commands").await?;
    let origin = SubmitOrigin {
        user: user_name(&caller),
        group: caller.group,
        directory: std::env::current_dir()?.display().to_string(),
        program: std::env::current_exe()?.canonicalize()?.display().to_string(),
        variables,
        nonce: uuid::Uuid::new_v4().as_u64_pair().0,
    };
    let mut notes = Vec::new();
    let mut job = job_at(&site, options, script, &origin, &uuid::Uuid::new_v4().to_string(), &mut notes)?;
    if options.dependency.is_some() || !job.roles.is_empty() {
        require_0_6(master, "--dependency and several machines").await?;
    }
    let parameters = match &options.dependency {
        Some(text) => {
            slurm::dependency::parameters(text, &job, &list(master, &mut RowFilter::default(), true).await?)?
        }
        None => RunParameters::default(),
    };
    notes.iter().filter(|_| !options.quiet).for_each(|note| terminal::print_error(&format!("note: {note}")));
    // Slurm passes the umask on. Only setting it reads it.
    let mask = rustix::process::umask(rustix::fs::Mode::RWXO);
    rustix::process::umask(mask);
    job.run.cmd = job.run.cmd.take().map(|command| format!("umask {:03o}; {command}", mask.bits()));
    let document = serde_json::to_value(&job)?;
    match resending(async |_| master.execute(Method::POST, "/v1/jobs", Some(&document)).await).await {
        Err(error) if master.get::<JobInfo>(&format!("/v1/jobs/{}", job.id)).await.is_err() => {
            Err(error.into())
        }
        _ => Ok((job.id, parameters)),
    }
}

/// Starts the one run of a new job.
async fn start(
    master: &MasterClient,
    job: &JobId,
    parameters: &serde_json::Value,
) -> Result<RunDetails, ClientError> {
    let send = async |was_sent| {
        if was_sent {
            let runs: Vec<RunSummary> = master.get("/v1/runs?ended=true").await?;
            if let Some(started) = runs.into_iter().find(|summary| summary.run.job_id == job.as_str()) {
                return Ok(started.run);
            }
        }
        master.call(Method::POST, &format!("/v1/jobs/{job}/runs"), Some(parameters)).await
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

async fn interrupt(
    master: &MasterClient,
    mut filter: RowFilter,
    requeues: bool,
    is_quiet: bool,
) -> anyhow::Result<ExitCode> {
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
        Some(id) if !is_quiet => terminal::print_error(&format!("warning: no job matches {}", id.number)),
        _ => {}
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
