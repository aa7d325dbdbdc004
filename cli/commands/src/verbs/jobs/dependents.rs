//! `clusterctl run --with-dependents`: follows the runs that a run triggers, and tells how each has ended.

use std::collections::BTreeSet;

use anyhow::Context;
use api::{DependentRun, RunPhase};
use base::ids::RunId;
use client::MasterClient;

use super::run_watch::RunWatch;
use crate::inside_tasks::logs::log_lines::print_note;
use crate::output::table::text;

/// Waits until no dependent job runs or may still start because of this run. Returns whether all have succeeded.
pub async fn follow(master: &MasterClient, run: &RunId) -> anyhow::Result<bool> {
    let lost = || format!("cannot follow the jobs that depend on {run}; they go on");
    let mut watch = RunWatch::with_dependents(master, run).await.with_context(lost)?;
    let mut told = BTreeSet::new();
    loop {
        let parts = watch.run.dependents.as_ref().context("the master has not listed the dependent runs")?;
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
        watch.advance().await.with_context(lost)?;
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
