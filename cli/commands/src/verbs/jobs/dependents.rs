//! `clusterctl run --with-dependents`: follows the runs that a run triggers, and tells how each has ended.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context;
use api::{DependentRun, RunDetails, RunPhase};
use base::ids::RunId;
use client::{MasterClient, StatusCode};
use tokio::time::sleep;

use crate::inside_tasks::logs::log_lines::print_note;
use crate::inside_tasks::logs::{RESUME_MAX, RESUME_PAUSE};
use crate::lookups::jobs::run_path;
use crate::output::table::text;

/// Pause between two looks at the pipeline.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until no dependent job runs or may still start because of this run. Returns whether all have succeeded.
pub async fn follow(master: &MasterClient, run: &RunId) -> anyhow::Result<bool> {
    let (path, mut told, mut answered_at) =
        (format!("{}?dependents=true", run_path(run)), BTreeSet::new(), Instant::now());
    loop {
        let parts = match master.get::<RunDetails>(&path).await {
            Ok(answer) => {
                answer.dependents.context("--with-dependents needs all masters to be of 0.4 or later")?
            }
            Err(error) if error.has_status(StatusCode::NOT_FOUND) || answered_at.elapsed() > RESUME_MAX => {
                return Err(error)
                    .context(format!("cannot follow the jobs that depend on {run}; they go on"));
            }
            Err(_) => {
                sleep(RESUME_PAUSE).await;
                continue;
            }
        };
        answered_at = Instant::now();
        for line in parts.iter().filter_map(line_of) {
            if told.insert(line.clone()) {
                print_note(line).await;
            }
        }
        if parts.iter().all(|part| !matches!(part.status(), RunPhase::Waiting | RunPhase::Active)) {
            let succeeded = parts.iter().filter(|part| part.status() == RunPhase::Success).count();
            print_note(match parts.len() {
                0 => format!("no job depends on {}", run.job),
                all => format!("dependent jobs: {succeeded} of {all} succeeded"),
            })
            .await;
            return Ok(succeeded == parts.len());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Says what has become of a dependent job, unless it still waits.
fn line_of(part: &DependentRun) -> Option<String> {
    let (job, reason) = (&part.job_id, text(part.reason.as_ref()));
    let run = format!("{job}/{}", text(part.id.as_ref()));
    Some(match part.status() {
        RunPhase::Waiting => return None,
        RunPhase::Active => format!("{run} was triggered"),
        RunPhase::Success => format!("{run} has succeeded"),
        RunPhase::Skipped => format!("{job} does not start: {reason}"),
        _ => format!("{run} has failed: {reason}; `clusterctl logs {run}` shows its output"),
    })
}
