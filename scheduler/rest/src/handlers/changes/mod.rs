//! Proposes changes of apps and groups. A handler computes [`AppChanges`] from the current state. They are `prepared` once, which
//! finds the apps that they concern and runs the `checks`, and then proposed or only tried out. The answer has their `warnings`.
//!
//! The command has the versions that it was computed from. If one of them has changed meanwhile, it is computed again.

mod checks;
mod prepared;
mod warnings;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::header;
use axum::response::Response;
use base::ids::DeploymentId;
use base::time::Timestamp;
use diagnosis::changes::deployment_conflicts::{LockHolder, LockedChange};
use master::context::CommandError;
use planner::placement::PlanOptions;
use state::{CHANGE_ATTEMPTS_MAX, Command, Outcome, RefusalReason, State};
use system::clock::now;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout_at};
use views::json::change_plan::{PlanRefusal, TriedChange};
use views::limits::PLAN_BYTES_MAX;

pub(crate) use self::checks::check_step_count;
pub(crate) use self::prepared::AppChanges;
use self::prepared::PreparedChange;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response::{self, AcceptedDeployment, RemovedByChange, with_warning};

/// Time for a change to be computed, committed and applied; after that the outcome of a proposed one is unknown.
/// It is shorter than `leader_proxy::READ_TIMEOUT`, so that this master, and not the one that proxies the
/// request, reports the timeout.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns the error for a refusal. It tells the client of each deployment that locks its apps whether the change may replace that,
/// and which other apps it changes, as far as the client may see them.
fn refusal_of(api: &ApiContext, change: &PreparedChange, reason: RefusalReason) -> ApiError {
    ApiError::from(reason).mark_replaceable(|holders: &mut [LockHolder]| {
        let (master, group) = (api.cluster.unrestricted(), api.cluster.token_group());
        let locked = LockedChange {
            deploy: &change.apps,
            is_scaling: change.is_scaling,
            state: &master.state(),
            reports: &master.queue_reports.load_full(),
            agents: &master.observed_conditions(),
            now: now(),
        };
        locked.mark_replaceable(holders);
        holders.iter_mut().for_each(|holder| holder.other_apps.retain(|app| group.contains(app.as_str())));
    })
}

fn accepted(
    api: &ApiContext,
    change: &PreparedChange,
    id: DeploymentId,
    version: Timestamp,
) -> AcceptedDeployment {
    api.answered_versions.add(version);
    AcceptedDeployment {
        removal: change.is_of_group.then(|| change.removal()),
        ..AcceptedDeployment::new(id, version)
    }
}

/// Computes and proposes a change until it is accepted or refused, at most [`CHANGE_ATTEMPTS_MAX`] times.
/// Returns the deployment, and what `compute` has returned beside the accepted changes.
pub(crate) async fn deploy<T>(
    api: &ApiContext,
    force: bool,
    compute: impl Fn(&State) -> ApiResult<(AppChanges, T)>,
) -> ApiResult<(AcceptedDeployment, T)> {
    deploy_validated(api, force, false, compute).await
}

/// Like [`deploy`], for a `compute` that validates documents. If they are large, a refusal is computed only once.
pub(crate) async fn deploy_validated<T>(
    api: &ApiContext,
    force: bool,
    is_large: bool,
    compute: impl Fn(&State) -> ApiResult<(AppChanges, T)>,
) -> ApiResult<(AcceptedDeployment, T)> {
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let (mut last, mut is_confirmed) = (None, is_large);
    // A response without a proposal needs a read barrier. For a large change the barrier comes first, since it costs less
    // than a second computation.
    if is_large {
        before_proposal(deadline, api.read_barrier()).await?;
    }
    for _ in 0..CHANGE_ATTEMPTS_MAX {
        let prepared = in_time(deadline, Some(Ok(PreparedChange::new(api, force, &compute))))?;
        let is_proposed =
            prepared.as_ref().is_ok_and(|(change, _)| !change.state.is_unchanged_by(&change.command));
        if !is_proposed && !is_confirmed {
            // This response does not pass through the log, so this master must first confirm that it still leads. It may take a
            // while, in which many waiting requests must not hold definitions that are computed again anyway.
            drop(prepared);
            before_proposal(deadline, api.read_barrier()).await?;
            is_confirmed = true;
            continue;
        }
        let (change, value) = prepared?;
        if !is_proposed {
            let unchanged = accepted(api, &change, change.apps.id, change.state.next_version());
            return Ok((AcceptedDeployment { is_logged: false, ..unchanged }, value));
        }

        match api.cluster.propose(change.command.clone(), deadline).await? {
            Outcome::Deployed { id, version } => {
                let warnings = warnings::of_accepted(api, &change);
                return Ok((AcceptedDeployment { warnings, ..accepted(api, &change, id, version) }, value));
            }
            Outcome::Refused(refusal) if refusal.needs_new_attempt() => last = Some(refusal),
            Outcome::Refused(refusal) => {
                if matches!(refusal, RefusalReason::TooManyDeployments(_) | RefusalReason::Share(_)) {
                    api.counters.deployments_dismissed.fetch_add(1, Relaxed);
                }
                return Err(refusal_of(api, &change, refusal));
            }
            Outcome::Done
            | Outcome::Registered { .. }
            | Outcome::MasterAdded { .. }
            | Outcome::RunStarted { .. } => {
                return Err(ApiError::internal());
            }
        }
    }
    Err(last.map_or_else(ApiError::internal, Into::into))
}

/// Waits until `deadline` for a step before a change is proposed.
async fn before_proposal<T>(deadline: Instant, step: impl Future<Output = ApiResult<T>>) -> ApiResult<T> {
    in_time(deadline, timeout_at(deadline, step).await.ok())
}

/// Returns the result of a step before a change is proposed; `None` stands for one that has not ended. Nothing was changed if
/// it took longer than until `deadline`, so the client may try again.
fn in_time<T>(deadline: Instant, done: Option<ApiResult<T>>) -> ApiResult<T> {
    // Nothing interrupts validation, so it may also end after the deadline.
    done.filter(|_| Instant::now() < deadline).unwrap_or_else(|| {
        Err(ApiError::try_later(
            "The change was not checked in time, and not made; try again in a few seconds",
        ))
    })
}

/// Returns the options for a trial placement.
pub(super) fn plan_options<'a>(
    api: &ApiContext,
    conditions: &'a state::agent_condition::AgentConditions,
) -> PlanOptions<'a> {
    api.cluster.options().control.plan_options(conditions, now())
}

/// Fails as a change would, without making it.
pub(super) fn check(
    api: &ApiContext,
    force: bool,
    compute: impl FnOnce(&State) -> ApiResult<(AppChanges, ())>,
) -> ApiResult<()> {
    let change = |state: &State| compute(state).map(|(changes, ())| changes);
    plan(api, force, change, |_, _| Response::default()).map(drop)
}

/// Answers what a change would do, without proposing it. That may take long, also for a small document: it may ask for thousands
/// of tasks, each of which needs an agent.
pub(crate) fn plan(
    api: &ApiContext,
    force: bool,
    change: impl FnOnce(&State) -> ApiResult<AppChanges>,
    respond: impl FnOnce(TriedChange, RemovedByChange) -> Response,
) -> ApiResult {
    // A change may need resources that tasks of other groups use.
    let master = api.cluster.unrestricted();
    let conditions = master.agent_conditions().borrow().clone();
    let options = plan_options(api, &conditions);
    let (change, ()) = PreparedChange::new(api, force, |visible| Ok((change(visible)?, ())))?;
    let group = api.cluster.token_group();
    let tried =
        TriedChange::of(&change.state, change.command.clone(), options, &group).map_err(|refusal| {
            match refusal {
                PlanRefusal::Refused(reason) => refusal_of(api, &change, reason),
                PlanRefusal::TooLarge => ApiError::unprocessable(format!(
                    "the fields that would change have more than {} MiB: ask for parts of the change",
                    PLAN_BYTES_MAX >> 20
                )),
            }
        })?;
    let warnings = warnings::of_tried(api, &change, &tried);
    let response = respond(tried, change.removal());
    Ok(warnings.iter().fold(response, |response, text| with_warning(response, text)))
}

/// Waits for a change for at most [`PROPOSE_TIMEOUT`].
pub(crate) async fn with_timeout<T, E: Into<ApiError>>(
    change: impl Future<Output = Result<T, E>>,
) -> ApiResult<T> {
    match tokio::time::timeout(PROPOSE_TIMEOUT, change).await {
        Ok(changed) => changed.map_err(Into::into),
        Err(_) => Err(CommandError::OutcomeUnknown.into()),
    }
}

/// Makes a change, and waits until the state shows its effect, at most for [`PROPOSE_TIMEOUT`] altogether.
pub(crate) async fn until_done(
    api: &ApiContext,
    change: impl Future<Output = ApiResult<()>>,
    is_done: impl Fn(&State) -> bool,
) -> ApiResult<()> {
    // Not the state as the client sees it, which would be computed after each entry.
    let master = api.cluster.unrestricted();
    let (deadline, mut applied) = (Instant::now() + PROPOSE_TIMEOUT, master.subscribe());
    change.await?;
    while !is_done(&master.state()) {
        match timeout_at(deadline, applied.recv()).await {
            Ok(Ok(_) | Err(RecvError::Lagged(_))) => {}
            Ok(Err(RecvError::Closed)) | Err(_) => break,
        }
    }
    Ok(())
}

/// Proposes a command and returns its outcome.
pub(crate) async fn propose(api: &ApiContext, command: Command) -> ApiResult<Outcome> {
    Ok(api.cluster.propose(command, Instant::now() + PROPOSE_TIMEOUT).await?)
}

/// Proposes a command and returns only whether it was accepted.
pub(crate) async fn execute(api: &ApiContext, command: Command) -> ApiResult<()> {
    match propose(api, command).await? {
        Outcome::Refused(refusal) => Err(refusal.into()),
        Outcome::Done
        | Outcome::Deployed { .. }
        | Outcome::Registered { .. }
        | Outcome::MasterAdded { .. }
        | Outcome::RunStarted { .. } => Ok(()),
    }
}

/// Adds `Location`: the id appended to the address that the client used, without a path
/// (marathon.md section 0).
pub(crate) fn with_location(
    response: Response,
    request: &ApiRequest,
    own_address: &str,
    id: &str,
) -> Response {
    let scheme = if request.client.proof.has_tls() { "https" } else { "http" };
    let host = request.host().unwrap_or(own_address);
    response::with_header(response, header::LOCATION, &format!("{scheme}://{host}{id}"))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use master::context::{MasterContext, RaftRequest, Receivers};
    use tokio_util::sync::CancellationToken;

    use super::*;

    /// Answers one read barrier, and leaves others without an answer.
    async fn confirm_leadership(receivers: &mut Receivers) {
        let request = receivers.raft_requests.recv().await;
        let Some(RaftRequest::ReadBarrier(reply)) = request else { panic!("{request:?}") };
        reply.send(Ok(())).expect("the change waits for it");
    }

    #[test]
    fn a_change_that_is_computed_too_late_can_be_repeated() {
        let response = in_time(Instant::now(), Some(Ok(()))).expect_err("it is too late").into_response();
        assert_eq!(response.status(), 503);
        assert!(response.headers().contains_key("retry-after"), "nothing was proposed");
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_change_that_is_refused_is_computed_once() {
        let (cluster, mut receivers) = MasterContext::new(crate::tests::options());
        let api = ApiContext::new(cluster, CancellationToken::new());
        let calls = Cell::new(0);
        let refuse = |_: &State| {
            calls.set(calls.get() + 1);
            Err::<(AppChanges, ()), _>(ApiError::no_app("/a"))
        };
        let (response, ()) =
            tokio::join!(deploy_validated(&api, false, true, refuse), confirm_leadership(&mut receivers));
        assert_eq!(response.expect_err("it is refused").into_response().status(), 404);
        assert_eq!(calls.get(), 1);
    }
}
