//! Submits jobs: `sbatch`, and the jobs of `srun` and `salloc`.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use api::{AwaitedRunInfo, JobInfo, RunDetails, RunParameters, RunPhase, RunSummary};
use base::ids::{JobId, RunId};
use base::time::Timestamp;
use client::{MasterClient, Method};
use slurm::options::{ArrayElement, SubmitOptions};
use slurm::rows::{RowFilter, SlurmState, rows_of};
use slurm::site::Site;
use slurm::submission::{SubmitOrigin, job_at};
use spec::app::EnvValue;
use spec::job::{Job, JobArray};
use uuid::Uuid;

use super::in_job;
use super::lookups::{Ended, list, resending, site, user_name};
use crate::host::text_file;
use crate::lookups::jobs::{ended_runs, run_path};
use crate::output::terminal;
use crate::verbs::jobs::passed_input::INPUT_VARIABLE;
use crate::verbs::jobs::run_watch::RunWatch;

/// Indexes of an array with several machines. Each is a job of its own.
const ELEMENTS_MAX: u32 = 1_000;

/// A run that was started.
pub(super) struct Submitted {
    pub(super) run: RunId,
    pub(super) number: u64,
}

pub(super) async fn sbatch(
    master: &MasterClient,
    given: &SubmitOptions,
    arguments: &[String],
) -> anyhow::Result<ExitCode> {
    let script = match &given.wrap {
        Some(command) => format!("#!/bin/sh\n{command}\n"),
        None => text_file::read(given.command.first().map_or("-", String::as_str))?,
    };
    let options = SubmitOptions::of_script(&script, &in_job::variables(), arguments)?;
    let submitter = Submitter::at(master).await?;
    let submitted = match &options.array {
        Some(array) if submitter.has_several_machines(&options, &script) => {
            submitter.submit_elements(&options, &script, array).await?
        }
        _ => vec![submitter.submit(&options, Some(script)).await?],
    };

    let number = submitted[0].number;
    match (options.parsable, options.given.get("clusters")) {
        (true, _) => terminal::print(&number.to_string()),
        _ if options.quiet => {}
        (_, Some(cluster)) => terminal::print(&format!("Submitted batch job {number} on cluster {cluster}")),
        (_, None) => terminal::print(&format!("Submitted batch job {number}")),
    }
    if !options.wait {
        return Ok(ExitCode::SUCCESS);
    }

    let mut highest = 0;
    for Submitted { run, number } in &submitted {
        let ended = RunWatch::open(master, run).await?.until_ended().await?;
        if ended.status() != RunPhase::Success {
            terminal::print_error(&format!(
                "job {number} has failed. If it left no output file: clusterctl logs {number}"
            ));
        }
        highest = highest.max(exit_code(ended));
    }
    Ok(highest.into())
}

/// Returns the highest exit code of a run that has ended, or of its indexes. It is 0 only after a success.
pub(super) fn exit_code(run: RunDetails) -> u8 {
    let summary = RunSummary { run, ..RunSummary::default() };
    let failed = rows_of(&summary).into_iter().filter(|row| row.state != SlurmState::Completed);
    failed.map(|row| row.exit_code().clamp(1, 255) as u8).max().unwrap_or(0)
}

/// Cancels a run, unless it has ended.
pub(super) async fn cancel(master: &MasterClient, run: &RunId) {
    let _may_have_ended =
        master.execute(Method::POST, &format!("{}/actions/interrupt", run_path(run)), None).await;
}

/// This user and this directory, at a site.
pub(super) struct Submitter<'a> {
    master: &'a MasterClient,
    site: Site,
    origin: SubmitOrigin,
    /// Whether this program sends its standard input to the job.
    pub(super) passes_input: bool,
}

impl<'a> Submitter<'a> {
    pub(super) async fn at(master: &'a MasterClient) -> anyhow::Result<Self> {
        let (caller, site) = site(master).await?;
        let mut variables = in_job::variables();
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        variables.insert("SLURM_SUBMIT_HOST".to_owned(), host);
        let origin = SubmitOrigin {
            user: user_name(&caller),
            group: caller.group,
            directory: std::env::current_dir()?.display().to_string(),
            program: std::env::current_exe()?.canonicalize()?.display().to_string(),
            variables,
            nonce: 0,
        };
        Ok(Self { master, site, origin, passes_input: false })
    }

    /// Translates a submission into a job with a new id.
    fn job(
        &self,
        options: &SubmitOptions,
        script: Option<String>,
        notes: &mut Vec<String>,
    ) -> anyhow::Result<Job> {
        let origin = SubmitOrigin { nonce: Uuid::new_v4().as_u64_pair().0, ..self.origin.clone() };
        job_at(&self.site, options, script, &origin, &Uuid::new_v4().to_string(), notes)
    }

    fn has_several_machines(&self, options: &SubmitOptions, script: &str) -> bool {
        let one_index = SubmitOptions { array: None, ..options.clone() };
        self.job(&one_index, Some(script.to_owned()), &mut Vec::new()).is_ok_and(|job| !job.roles.is_empty())
    }

    /// Saves the job of a script, or without one that of `srun`. Returns it with the parameters of its run.
    pub(super) async fn create(
        &self,
        options: &SubmitOptions,
        script: Option<String>,
    ) -> anyhow::Result<(JobId, RunParameters)> {
        let (master, mut notes) = (self.master, Vec::new());
        let mut job = self.job(options, script, &mut notes)?;

        let parameters = match &options.dependency {
            Some(text) => slurm::dependency::parameters(text, &job, &self.runs_for_dependency(text).await?)?,
            None => RunParameters::default(),
        };
        if !options.quiet {
            notes.iter().for_each(|note| terminal::print_error(&format!("note: {note}")));
        }

        // Slurm passes the umask on. Only setting it reads it.
        let mask = rustix::process::umask(rustix::fs::Mode::RWXO);
        rustix::process::umask(mask);
        job.run.cmd = job.run.cmd.take().map(|command| format!("umask {:03o}; {command}", mask.bits()));

        if self.passes_input {
            job.run.env.insert(INPUT_VARIABLE.to_owned(), EnvValue::Plain("1".to_owned()));
            // A supervisor of 0.7 would give the job an empty input, and has to fail instead. A terminal is rarely read.
            if !std::io::stdin().is_terminal() {
                job.run.cmd = job.run.cmd.take().map(|command| format!("{command} --input"));
            }
        }

        let document = serde_json::to_value(&job)?;
        match resending(async |_| master.execute(Method::POST, "/v1/jobs", Some(&document)).await).await {
            Err(error) if master.get::<JobInfo>(&format!("/v1/jobs/{}", job.id)).await.is_err() => {
                Err(error.into())
            }
            _ => Ok((job.id, parameters)),
        }
    }

    /// Returns the runs that a `--dependency` names, and for `singleton` the active ones.
    async fn runs_for_dependency(&self, text: &str) -> anyhow::Result<Vec<RunSummary>> {
        let (mut named, mut runs) = (RowFilter::default(), Vec::new());
        named.jobs = slurm::dependency::named_ids(text);
        if !named.jobs.is_empty() {
            runs = list(self.master, &mut named, Ended::Since(Timestamp::default())).await?;
        }
        if text.contains("singleton") {
            let mut active = list(self.master, &mut RowFilter::default(), Ended::Named).await?;
            active.retain(|summary| runs.iter().all(|known| known.run.number != summary.run.number));
            runs.append(&mut active);
        }
        Ok(runs)
    }

    pub(super) async fn submit(
        &self,
        options: &SubmitOptions,
        script: Option<String>,
    ) -> anyhow::Result<Submitted> {
        let (job, parameters) = self.create(options, script).await?;
        self.start(job, &parameters).await
    }

    /// Starts the one run of a new job.
    async fn start(&self, job: JobId, parameters: &RunParameters) -> anyhow::Result<Submitted> {
        let (master, parameters) = (self.master, serde_json::to_value(parameters)?);
        let send = async |was_sent| {
            if was_sent {
                let found: JobInfo = master.get(&format!("/v1/jobs/{job}?embed=activeRuns,history")).await?;
                let started = found.active_runs.iter().flatten().cloned().chain(ended_runs(&found)).next();
                if let Some(started) = started {
                    return master.get(&format!("/v1/jobs/{job}/runs/{}", started.id)).await;
                }
            }
            master.call(Method::POST, &format!("/v1/jobs/{job}/runs"), Some(&parameters)).await
        };
        let run: RunDetails = resending(send).await?;
        Ok(Submitted {
            run: format!("{job}/{}", run.id).parse()?,
            number: run.number.context("the run has no number")?,
        })
    }

    /// Submits each index of an array with several machines as a job. If one is refused, those before it are cancelled.
    async fn submit_elements(
        &self,
        options: &SubmitOptions,
        script: &str,
        array: &JobArray,
    ) -> anyhow::Result<Vec<Submitted>> {
        let count = array.all_indexes().count();
        ensure!(count <= ELEMENTS_MAX, "an array with several machines has at most {ELEMENTS_MAX} indexes");
        let is_throttled = array.max_parallel.is_some_and(|parallel| parallel < count);
        ensure!(
            !is_throttled || !options.dependency.as_ref().is_some_and(|text| text.contains('?')),
            "an array with several machines cannot have both % and a --dependency with ?"
        );

        let mut submitted = Vec::new();
        for position in 0..count {
            match self.submit_element(options, script, array, position, &submitted).await {
                Ok(element) => submitted.push(element),
                Err(error) => {
                    for element in &submitted {
                        cancel(self.master, &element.run).await;
                    }
                    return Err(error);
                }
            }
        }
        Ok(submitted)
    }

    async fn submit_element(
        &self,
        options: &SubmitOptions,
        script: &str,
        array: &JobArray,
        position: u32,
        earlier: &[Submitted],
    ) -> anyhow::Result<Submitted> {
        let first_number = earlier.first().map(|first| first.number);
        let element = Some(ArrayElement { array: array.clone(), position, first_number });
        let own =
            SubmitOptions { array: None, element, quiet: options.quiet || position > 0, ..options.clone() };
        let (job, mut parameters) = self.create(&own, Some(script.to_owned())).await?;

        // With `%2`, the third index waits for the first one.
        if let Some(before) = array.max_parallel.and_then(|parallel| position.checked_sub(parallel)) {
            let run = earlier[before as usize].run.to_string();
            parameters.after.push(AwaitedRunInfo { run, until: "END".into(), index: None });
        }
        self.start(job, &parameters).await
    }
}
