//! Slurm's commands. This file chooses the command and has those that ask or change something small. `submit` and `allocation` start
//! jobs; `in_job`, `nodes` and `step` run inside them; `cli/slurm` translates.

mod allocation;
mod in_job;
mod login;
mod lookups;
mod nodes;
mod step;
mod submit;

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use api::CallerInfo;
use clap::Parser;
use client::{MasterClient, Method, StatusCode};
use slurm::launch::JOB_DIRECTORY;
use slurm::options::SubmitOptions;
use slurm::reports::{LocalClock, job_details};
use slurm::rows::{RowFilter, SlurmState, index_ranges};
use slurm::submission::NO_REQUEUE;
use slurm::values::WarningSignal;

use self::lookups::{Ended, IDS_IN_QUERY_MAX, list, require_own, resending, site};
use super::run::{self, RunInput};
use super::waiting_input;
use crate::args::slurm::{ControlAction, SlurmCommand, SlurmVerb};
use crate::args::{Cli, ClientArgs, Output, Verb};
use crate::output::terminal;
use crate::{connection, verbs};

pub fn run(client: &ClientArgs, verb: SlurmVerb) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let line = match verb {
        SlurmVerb::Link { directory } => return in_job::link(&directory).map(|()| ExitCode::SUCCESS),
        SlurmVerb::Supervise { .. } => return runtime.block_on(in_job::supervise()),
        SlurmVerb::Become { enter, command } => return in_job::become_task(&command, enter),
        SlurmVerb::Call { line } => line,
    };
    if let [_, option] = &line[..]
        && ["--version", "-V"].contains(&&**option)
    {
        terminal::print(&format!("slurm-gantry {}", slurm::VERSION));
        return Ok(ExitCode::SUCCESS);
    }
    let ended = runtime.block_on(call(client, &line));
    runtime.shutdown_timeout(verbs::THREADS_END_MAX);
    ended
}

async fn call(client: &ClientArgs, line: &[String]) -> anyhow::Result<ExitCode> {
    let (own, master) = (in_job::OwnJob::find(), || connection::master_client(client));
    let command = match (line[0].rsplit('/').next(), &own) {
        (Some("sbatch"), _) => {
            let given = SubmitOptions::of_sbatch(line)?;
            return submit::sbatch(&master()?, &given, &line[1..]).await;
        }
        (Some("srun"), Some(job)) => return step::run(job, &SubmitOptions::of_srun(line)?).await,
        (Some("srun"), None) => return srun_outside(&master()?, line).await,
        (Some("salloc"), _) => return allocation::salloc(&master()?, SubmitOptions::of_srun(line)?).await,
        (Some(name @ ("sacctmgr" | "sshare")), _) => return list_accounts(name, &line[1..]),
        _ => SlurmCommand::try_parse_from(line)?,
    };
    let lines = match command {
        SlurmCommand::Sinfo(sinfo) => sinfo.lines_at(&site(&master()?).await?.1, local_clock())?,
        SlurmCommand::Squeue(mut squeue) => {
            let with_ended = !squeue.filter.states.iter().all(|state| state.is_active());
            let runs =
                list(&master()?, &mut squeue.filter, if with_ended { Ended::Kept } else { Ended::Named })
                    .await?;
            squeue.lines(&runs, local_clock())?
        }
        SlurmCommand::Sacct(mut sacct) => {
            sacct.filter.me |=
                !sacct.allusers && sacct.filter.jobs.is_empty() && sacct.filter.user.is_empty();
            let since = Ended::Since(sacct.since(local_clock())?);
            let runs = list(&master()?, &mut sacct.filter, since).await?;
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

/// `srun` outside of a job.
async fn srun_outside(master: &MasterClient, line: &[String]) -> anyhow::Result<ExitCode> {
    let options = SubmitOptions::of_srun(line)?;
    options.check_srun(None)?;
    if let Some(id) = &options.jobid {
        return allocation::enter(master, id, options.pty, line).await;
    }
    if options.pty {
        return allocation::with_terminal(master, options).await;
    }
    // Other values of --input name a file that the job reads.
    let is_input_for_tasks =
        options.input.as_deref().is_none_or(|to| to == "all" || to.parse::<usize>().is_ok());
    let mut submitter = submit::Submitter::at(master).await?;
    submitter.passes_input = is_input_for_tasks && !waiting_input::is_at_end();
    let input = if submitter.passes_input { RunInput::Passed } else { RunInput::Empty };
    let (job, _) = submitter.create(&options, None).await?;
    let Verb::Run(args) = Cli::try_parse_from(["clusterctl", "run", "--job", job.as_str()])?.verb else {
        unreachable!()
    };
    run::run_with_input(master, Output::Table, &args, input).await
}

/// Answers the question for a user's accounts. There are none, which tools take to mean that any `--account` will do.
fn list_accounts(command: &str, arguments: &[String]) -> anyhow::Result<ExitCode> {
    let is_one_of = |words: [&str; 2]| arguments.iter().any(|word| words.contains(&&*word.to_lowercase()));
    ensure!(
        command == "sshare" || is_one_of(["list", "show"]),
        "Gantry has no accounts to manage: `clusterctl tokens`, `policies` and `quotas` set up users and groups"
    );
    terminal::print_error(
        "note: Gantry keeps no accounts, and accepts any --account. `clusterctl usage` shows who has used what",
    );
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
    let site = async || anyhow::Ok(site(&connection::master_client(client)?).await?.1);
    match what {
        "job" | "jobs" | "jobid" => {}
        "node" | "nodes" => return slurm::scontrol::nodes(&site().await?, which.as_deref()),
        "partition" | "partitions" | "part" => {
            return slurm::scontrol::partitions(&site().await?, which.as_deref());
        }
        "config" => return Ok(slurm::scontrol::config(local_clock())),
        _ => bail!("scontrol shows only job, node, partition, config, hostnames and hostlist"),
    }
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
    let runs = list(&connection::master_client(client)?, &mut filter, Ended::Named).await?;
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
        ": >\"$MESOS_SANDBOX\"/{JOB_DIRECTORY}/{}/{}.{to}",
        in_job::SIGNALS_DIRECTORY,
        name.parse::<WarningSignal>()?.signal.name()
    );
    let (runs, caller) =
        (list(master, &mut filter, Ended::Named).await?, master.get::<CallerInfo>("/v1/whoami").await?);
    let rows =
        Vec::from_iter(filter.select(&runs).into_iter().filter(|row| row.state == SlurmState::Running));
    ensure!(filter.jobs.is_empty() || !rows.is_empty(), "no such job is running");
    for (row, task) in rows.iter().filter_map(|row| Some((row, row.task?))) {
        require_own(row, &caller)?;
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

async fn interrupt(
    master: &MasterClient,
    mut filter: RowFilter,
    requeues: bool,
    is_quiet: bool,
) -> anyhow::Result<ExitCode> {
    let runs = list(master, &mut filter, Ended::Named).await?;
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
