//! Runs the operator's job that adds and removes the TXT record of a DNS-01 challenge.
//!
//! Runs take turns, also with those of an earlier leader: many providers only replace all values of a name, and a wildcard has
//! the same name as its domain.

use std::time::Duration;

use base::ids::{JobId, RunId};
use state::{Command, JobCommand, Outcome, RunOutcome, RunRequest, StopReason};
use system::clock;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::context::MasterContext;
use crate::limits::DNS_JOB_SECONDS_MAX;

/// Time between two looks at the runs.
const INTERVAL: Duration = Duration::from_millis(250);

/// One record. Errors are sentences for people.
pub(super) struct ChallengeRecord<'a> {
    pub(super) cluster: &'a MasterContext,
    pub(super) turn: &'a Mutex<()>,
    pub(super) job: &'a JobId,
    pub(super) host: &'a str,
    pub(super) value: &'a str,
}

impl ChallengeRecord<'_> {
    /// Returns when the job has published it.
    pub(super) async fn present(&self) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let run = self.start("present").await?;
        self.wait_for_runs().await;
        let state = self.cluster.state();
        let ended = state.job(self.job).and_then(|job| job.ended_run(&run)).ok_or("it was removed")?;
        match ended.outcome {
            RunOutcome::Succeeded => Ok(()),
            RunOutcome::Stopped(StopReason::TooLong) => Err("it did not end in time".to_owned()),
            _ => Err(ended.reason().into_owned()),
        }
    }

    /// Starts its removal. If that fails, `status` reports it as for any job.
    pub(super) async fn clean_up(&self) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        self.start("cleanup").await.map(drop)
    }

    async fn start(&self, action: &str) -> Result<RunId, String> {
        self.wait_for_runs().await;
        let name = format!("_acme-challenge.{}.", self.host.trim_start_matches("*."));
        let env = [("ACME_ACTION", action), ("ACME_NAME", &name), ("ACME_VALUE", self.value)];
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let request = RunRequest { env, ..RunRequest::of(self.job.clone()) };
        match self.cluster.propose(Command::Job(request.into())).await.map_err(|error| error.to_string())? {
            Outcome::RunStarted { id } => Ok(id),
            Outcome::Refused(reason) => Err(reason.to_string()),
            _ => Err("it did not start".to_owned()),
        }
    }

    async fn wait_for_runs(&self) {
        let active = || self.cluster.state().runs_of(self.job).next().cloned();
        while let Some(run) = active() {
            if run.stop.is_none() && run.info.created_at.plus_seconds(DNS_JOB_SECONDS_MAX) < clock::now() {
                let stop = JobCommand::Stop { run: run.info.id.clone(), reason: StopReason::TooLong };
                let _repeated = self.cluster.propose(Command::Job(stop)).await;
            }
            sleep(INTERVAL).await;
        }
    }
}
