//! Waits plainly for a deployment of masters before 0.7: until it is gone from their list, and its apps are proven.

use api::{AppList, AppOutcome, AppOutline, DeploymentInfo, ListedApp, OutcomeInfo, OutcomePhase, WaitKind};
use client::MasterClient;

use super::{AcceptedChange, POLL_INTERVAL, ProgressView};
use crate::lookups::deployments::running_deployments;

/// Ids have up to 512 bytes, and masters take 64 KiB of address and headers.
const APPS_PER_LIST: usize = 100;
/// Time for which apps may crash before their restarts count: a service may only wait for its database.
const CRASHING_MILLIS: u64 = 60_000;

pub async fn poll(
    master: &MasterClient,
    change: &AcceptedChange,
    failures_max: u32,
    view: &mut impl ProgressView,
    outcome: &mut OutcomeInfo,
) -> anyhow::Result<()> {
    loop {
        let has_ended_well = outcome.result == "watching";
        *outcome = look(master, change, failures_max, has_ended_well).await?;
        view.show(outcome, master.now());
        if outcome.phase() != OutcomePhase::Running {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `has_ended_well` says that the deployment was seen to be over before any newer change had its apps.
pub async fn look(
    master: &MasterClient,
    change: &AcceptedChange,
    failures_max: u32,
    has_ended_well: bool,
) -> anyhow::Result<OutcomeInfo> {
    let deployments = running_deployments(master).await?;
    let running = deployments.iter().find(|one| {
        one.version <= change.version && one.affected_apps.iter().any(|app| change.apps.contains(app))
    });
    let mut apps = Vec::new();
    for part in change.apps.chunks(APPS_PER_LIST) {
        let listed: AppList<AppOutline> = master.get(&format!("/v2/apps?ids={}", part.join(","))).await?;
        apps.extend(listed.apps.into_iter().filter(|app| part.contains(&app.definition.id)));
    }

    let id = running.map_or(&change.deployment, |one| &one.id);
    let is_reverted = deployments.iter().any(|one| one.reverts.as_ref() == Some(id));
    let has_newer_change = apps.iter().any(|app| app.definition.version > Some(change.version));
    let has_failed = |app: &&ListedApp| {
        let is_of_change = app.last_failure.as_ref().is_some_and(|last| last.version == change.version);
        let keeps_crashing = failures_max > 0
            && app.restarts >= Some(failures_max)
            && master.now().millis_since(change.version) > CRASHING_MILLIS;
        let is_taken_back = app.definition.version > Some(change.version);
        is_of_change && (is_taken_back || keeps_crashing && !is_proven(app))
            || running.is_none() && app.finished.as_ref().is_some_and(|finished| finished.failed > 0)
    };

    let (phase, result, message) = if let Some(end) =
        running.and_then(|one| needed_decision(one, failures_max))
    {
        end
    } else if let Some(app) = apps.iter().find(has_failed) {
        ("failed", "failing", format!("{0} has failed. To see why: clusterctl status {0}", app.definition.id))
    } else if is_reverted {
        ("failed", "cancelled", format!("deployment {id} was cancelled"))
    } else if running.is_none() && has_newer_change && !has_ended_well {
        ("failed", "replaced", format!("a newer change has replaced deployment {id}"))
    } else if running.is_some() || !apps.iter().all(is_proven) {
        (
            "running",
            if running.is_some() { "deploying" } else { "watching" },
            format!("The deployment continues; to cancel it: clusterctl deployments cancel {id}"),
        )
    } else if change.removed.is_empty()
        && apps.iter().all(|app| app.definition.version < Some(change.version))
    {
        ("succeeded", "unchanged", "the apps already have this definition, nothing to do".to_owned())
    } else {
        ("succeeded", "complete", format!("deployment {id} is complete"))
    };
    Ok(OutcomeInfo {
        deployment_id: Some(id.clone()),
        phase: phase.into(),
        result: result.into(),
        message,
        apps: apps.iter().map(progress).collect(),
        ..OutcomeInfo::default()
    })
}

fn needed_decision(
    deployment: &DeploymentInfo,
    failures_max: u32,
) -> Option<(&'static str, &'static str, String)> {
    let cancel = format!("To roll back: clusterctl deployments cancel {}", deployment.id);
    deployment.waits.iter().flatten().find_map(|wait| {
        let message = format!("{}: {}. {cancel}", wait.app, wait.reason);
        match wait.cause() {
            _ if wait.kept_unhealthy == Some(true) && failures_max > 0 => {
                Some(("failed", "unhealthy", message))
            }
            _ if !wait.needs_person => None,
            WaitKind::Promotion => Some(("paused", "canaries", message)),
            WaitKind::Failure => Some(("failed", "stopped", message)),
            WaitKind::Infeasible if failures_max == 0 => None,
            WaitKind::Ports | WaitKind::Infeasible => Some(("failed", "blocked", message)),
            _ => None,
        }
    })
}

/// Masters of 0.2 only say how many tasks run.
fn is_proven(app: &ListedApp) -> bool {
    app.proven.unwrap_or(app.tasks_running >= Some(app.definition.instances))
}

fn progress(app: &ListedApp) -> AppOutcome {
    let running = app.tasks_running.unwrap_or(0) as u32;
    AppOutcome {
        id: app.definition.id.clone(),
        state: if is_proven(app) { "running" } else { "starting" }.into(),
        instances: Some(app.definition.instances as u32),
        per_agent: app.definition.per_agent,
        running,
        up_to_date: running.saturating_sub(app.tasks_outdated.unwrap_or(0)),
        ..AppOutcome::default()
    }
}
