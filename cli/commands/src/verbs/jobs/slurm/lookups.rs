//! What Slurm's commands ask a master: the site, the caller, and runs.

use api::{AgentList, CallerInfo, CallerRole, Policies, RunSummary};
use base::time::Timestamp;
use client::{ClientError, MasterClient};
use slurm::rows::{RowFilter, SlurmRow};
use slurm::site::Site;

use crate::lookups::cluster;
use crate::lookups::ids::url_segment;

/// More ids do not fit into a URL, and are picked from the whole list.
pub(super) const IDS_IN_QUERY_MAX: usize = 200;
/// How often a change is sent whose answer was lost with a leader. Workflow tools give up after one failure.
const SENDS_MAX: usize = 3;

pub(super) async fn site(master: &MasterClient) -> anyhow::Result<(CallerInfo, Site)> {
    let caller: CallerInfo = master.get("/v1/whoami").await?;
    let policy = master.get::<Policies>(&cluster::policy_path(&caller.group)).await?.effective;
    Ok((caller, Site { policy, agents: Some(master.get::<AgentList>("/v2/agents").await?.agents) }))
}

/// Repeats a change while it is unknown whether it was made. Its argument says whether it was sent before.
pub(super) async fn resending<T>(
    send: impl AsyncFn(bool) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut answer = send(false).await;
    for _ in 1..SENDS_MAX {
        if matches!(answer, Err(ClientError::OutcomeUnknown(_))) {
            answer = send(true).await;
        }
    }
    answer
}

fn login_name() -> String {
    let of_account =
        || String::from_utf8(std::process::Command::new("id").arg("-un").output().ok()?.stdout).ok();
    std::env::var("USER").ok().or_else(of_account).unwrap_or_default().trim().to_owned()
}

pub(super) fn user_name(caller: &CallerInfo) -> String {
    // Only callers without a token have a name with a space.
    let token = Some(caller.name.clone()).filter(|name| !name.contains(' '));
    caller.unix_user.clone().or(token).unwrap_or_else(login_name)
}

/// Fails if a job is a colleague's, unless the caller is an operator.
pub(super) fn require_own(row: &SlurmRow<'_>, caller: &CallerInfo) -> anyhow::Result<()> {
    let is_own = row.summary.labels.get("SLURM_JOB_USER") == Some(&user_name(caller));
    anyhow::ensure!(is_own || caller.role() != CallerRole::Deploy, "job {} is not yours", row.number);
    Ok(())
}

/// Which of the runs that have ended are listed too.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Ended {
    /// Only those that are asked for by id, while their jobs exist.
    Named,
    /// Those whose jobs still exist.
    Kept,
    /// All that have ended since this time.
    Since(Timestamp),
}

/// Returns the runs that may pass a filter. In it, `--me` and the local login become the caller's name in the cluster.
pub(super) async fn list(
    master: &MasterClient,
    filter: &mut RowFilter,
    ended: Ended,
) -> anyhow::Result<Vec<RunSummary>> {
    if !filter.user.is_empty() {
        let login = login_name();
        filter.me |= filter.user.contains(&login);
        filter.user.retain(|user| *user != login);
    }
    if filter.me {
        filter.user.push(user_name(&master.get("/v1/whoami").await?));
    }

    let mut path = format!("/v1/runs?waits=true&ended={}", ended != Ended::Named || !filter.jobs.is_empty());
    if (1..=IDS_IN_QUERY_MAX).contains(&filter.jobs.len()) {
        path += &format!(
            "&numbers={}",
            Vec::from_iter(filter.jobs.iter().map(|id| id.number.to_string())).join(",")
        );
    }
    if let Some(name) = filter.only_name() {
        path += &format!("&description={}", url_segment(name));
    }
    if let Ended::Since(time) = ended {
        path += &format!("&since={time}");
    }
    let mut runs: Vec<RunSummary> = master.get(&path).await?;
    runs.retain(|summary| summary.run.number.is_some());
    runs.iter_mut().for_each(slurm::recorded::unpack);
    Ok(runs)
}
