//! Proposes changes of apps and groups. A change is computed from the current state and proposed together with the
//! versions that it was computed from; if one of them has changed meanwhile, it is computed again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::header;
use axum::response::Response;
use base::ids::{AppId, DeploymentId, GroupId, TaskId};
use base::time::Timestamp;
use diagnosis::changes::deployment_conflicts::{LockHolder, LockedChange};
use diagnosis::changes::{data_warnings, removal_warnings};
use diagnosis::image_volumes;
use diagnosis::waits::{blocked_upgrade, may_be_blocked, network_warning};
use master::context::CommandError;
use planner::placement::PlanOptions;
use spec::app::App;
use state::{
    CHANGE_ATTEMPTS_MAX, Command, Deploy, Expect, GroupCommand, GroupDeploy, GroupRequest, Outcome, PutApp,
    RefusalReason, State,
};
use system::clock::now;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;
use views::documents::warnings::WARNINGS_MAX;
use views::json::change_plan::{PlanRefusal, TriedChange};
use views::limits::PLAN_BYTES_MAX;
use views::lookup::{dependents, missing_dependencies};

use crate::context::ApiContext;
use crate::limits::DEPLOYMENT_STEPS_MAX;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response::{self, AcceptedDeployment, RemovedByChange, with_warning};

/// Time for a change to be computed, committed and applied; after that the outcome of a proposed one is unknown.
/// It is shorter than `leader_proxy::READ_TIMEOUT`, so that this master, and not the one that proxies the
/// request, reports the timeout.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The changes of one request, which become one command.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AppChanges {
    pub put: Vec<PutApp>,
    pub remove: Vec<AppId>,
    pub restart: Vec<AppId>,
    pub kill: Vec<TaskId>,
    /// What is to happen to groups, and the group to which the request was sent.
    pub groups: Option<(GroupId, GroupRequest)>,
    /// The app or group that must still have this version (`If-Match`).
    pub if_match: Option<(String, Timestamp)>,
    /// Whether the client only changes the number of tasks. While a failure has stopped a release, such a change also replaces
    /// the new definition by the earlier one, whose tasks serve.
    pub is_scaling: bool,
    /// The release that the change is, if not the one that the query asks for.
    pub release: Option<state::ReleaseRequest>,
    pub parts: state::ReleaseParts,
}

impl AppChanges {
    /// Marks changes of apps as a return to earlier definitions, which leaves the mirrors of their volumes on.
    pub fn returning(self, state: &State) -> Self {
        let asks = |put: &PutApp| {
            state.app(&put.app.0.id).is_some_and(|now| now.app.mirror.is_some() || now.app.failover.is_some())
        };
        let matters =
            state.feature_level().since_0_6() && (self.put.iter().any(asks) || !self.remove.is_empty());
        Self { groups: matters.then(|| (GroupId::root(), GroupRequest::ReturnApps)), ..self }
    }

    /// Returns the command that makes these changes.
    pub fn into_command(self, force: bool) -> Command {
        let Self { put, remove, restart, kill, groups, if_match, release, parts, is_scaling: _ } = self;
        let id = DeploymentId(Uuid::new_v4());
        let deploy = Deploy { force, put, remove, restart, kill, ..Deploy::new(id) };
        if groups.is_none() && if_match.is_none() && release.is_none() && parts == Default::default() {
            return Command::Deploy(deploy);
        }
        let (address, request) = groups.unwrap_or_else(|| (GroupId::root(), GroupRequest::Apps));
        let change = GroupDeploy { deploy, request, address, if_match, release, parts };
        Command::Group(GroupCommand::Deploy(Box::new(change)))
    }
}

/// A change that can be proposed.
struct ComputedCommand<T> {
    command: Command,
    /// See [`AppChanges::is_scaling`].
    is_scaling: bool,
    /// The state that the change was computed from.
    state: Arc<State>,
    /// What was returned beside the changes.
    value: T,
}

/// Computes a change. `compute` gets what the client sees of the state; rules for the whole change also look at the rest.
fn computed_command<T>(
    api: &ApiContext,
    force: bool,
    compute: impl FnOnce(&State) -> ApiResult<(AppChanges, T)>,
) -> ApiResult<ComputedCommand<T>> {
    let (visible, state) = (api.cluster.state(), api.cluster.unrestricted().state());
    let (mut changes, value) = compute(&visible)?;
    changes.release = changes.release.or(api.cluster.release().map_err(ApiError::unprocessable)?);
    super::migrations::repeat(&visible, &mut changes, &[]);
    let is_scaling = changes.is_scaling;
    let command = api.cluster.requested(changes.into_command(force));
    check_step_count(&state, &command)?;
    check_fewer_members(&state, &command)?;
    if api.cluster.requester().is_some_and(|by| !by.overrides_protection) {
        check_data_stays(&state, &command)?;
        if !api.cluster.expects_marathon() && !is_rollback(&command) {
            check_volumes_last(&state, &command)?;
        }
    }
    if api.cluster.expects_marathon() {
        state.check_without_resizing(&command)?;
    }
    Ok(ComputedCommand { command, is_scaling, state, value })
}

/// Refuses new definitions that leave the data of an app behind, or its protection.
fn check_data_stays(state: &State, command: &Command) -> ApiResult<()> {
    if state.volumes.is_empty() || is_rollback(command) {
        return Ok(());
    }
    let Some(deploy) = state.resolved_deploy(command) else { return Ok(()) };
    match data_warnings::refusal(state, &deploy.put) {
        None => Ok(()),
        Some(reason) => Err(ApiError::conflict(format!(
            "{reason}. Nothing was changed. To do it anyway, add --override-protection, or the header {}: true",
            api::OVERRIDE_PROTECTION
        ))),
    }
}

/// Refuses to give an app a volume that goes with each task. Marathon's clients may, since Marathon documents that form.
fn check_volumes_last(state: &State, command: &Command) -> ApiResult<()> {
    for app in command.put_apps().iter().map(|put| &put.app.0) {
        let Some(volume) = spec::app::volumes_in_sandbox(app).into_iter().next() else { continue };
        if state.app(&app.id).is_none_or(|entry| spec::app::volumes_in_sandbox(&entry.app).is_empty()) {
            return Err(ApiError::conflict(format!(
                "The relative hostPath of {} {}. Nothing was changed. If it has only scratch data, add --override-protection, or the \
                 header {}: true",
                app.id,
                volume.message,
                api::OVERRIDE_PROTECTION
            )));
        }
    }
    Ok(())
}

fn is_rollback(command: &Command) -> bool {
    matches!(command.change(), Command::Group(GroupCommand::Deploy(change))
        if matches!(change.request, GroupRequest::ReturnApps | GroupRequest::RollBack { .. }))
}

/// Refuses a number of members that would stop the majority of the present ones, which may alone have the last writes,
/// and new members before a client can see that earlier ones have left data.
fn check_fewer_members(state: &State, command: &Command) -> ApiResult<()> {
    let deploy = (!state.volumes.is_empty()).then(|| state.resolved_deploy(command)).flatten();
    for app in deploy.iter().flat_map(|deploy| &deploy.put).map(|put| &put.app.0) {
        let is_leaving = |claim: &Arc<state::VolumeClaim>| claim.is_released && claim.keeps_data;
        if app.members && state.app(&app.id).is_none() && state.volume_claims(&app.id).any(is_leaving) {
            return Err(ApiError::conflict(format!(
                "The earlier members of {} are still stopping, and new ones would start without their data. Try again when \
                 `clusterctl volumes` lists that as set aside",
                app.id
            )));
        }
        let leaves = |task: &state::Task| task.identity.as_ref().is_some_and(|it| it.index >= app.instances);
        if let Some((before, left)) =
            state.majority_of(&app.id, |_| false).zip(state.majority_of(&app.id, leaves))
            && app.instances > 0
            && before.serving - left.serving > before.spare()
        {
            return Err(ApiError::unprocessable(format!(
                "{} would be left with {left}, which is no majority. Lower their number by one at a time while all are healthy, \
                 and first remove that member from the database's own configuration",
                app.id
            )));
        }
    }
    Ok(())
}

/// Fills in what a refused client is told of the deployments that lock its apps (`holders`): whether the change may replace the
/// deployment, and which other apps the deployment changes, as far as the client may see them.
fn mark_replaceable(api: &ApiContext, command: &Command, is_scaling: bool, holders: &mut [LockHolder]) {
    let (master, group) = (api.cluster.unrestricted(), api.cluster.token_group());
    let (state, reports, agents) =
        (master.state(), master.queue_reports.load_full(), master.observed_conditions());
    let Some(deploy) = state.resolved_deploy(command) else { return };
    let (deploy, state, reports, agents, now) = (&*deploy, &state, &reports, &agents, now());
    LockedChange { deploy, is_scaling, state, reports, agents, now }.mark_replaceable(holders);
    holders.iter_mut().for_each(|holder| holder.other_apps.retain(|app| group.contains(app.as_str())));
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
        let computed = || -> ApiResult<_> {
            let ComputedCommand { command, is_scaling, state, value } =
                computed_command(api, force, &compute)?;
            let removal =
                matches!(command.change(), Command::Group(_)).then(|| RemovedByChange::of(&state, &command));
            let unchanged = state.is_unchanged_by(&command).then(|| state.next_version());
            let stopped = stopped_apps(&state, &command);
            let of_data = warnings_of_data(&state, &command);
            Ok((command, unchanged, (is_scaling, removal, stopped, of_data, value)))
        };
        let computed = in_time(deadline, Some(Ok(computed())))?;
        let is_proposed = computed.as_ref().is_ok_and(|(_, unchanged, _)| unchanged.is_none());
        if !is_proposed && !is_confirmed {
            // This response does not pass through the log, so this master must first confirm that it still leads. It may take a
            // while, in which many waiting requests must not hold definitions that are computed again anyway.
            drop(computed);
            before_proposal(deadline, api.read_barrier()).await?;
            is_confirmed = true;
            continue;
        }
        let (command, unchanged, (is_scaling, removal, stopped, of_data, computed_value)) = computed?;
        if let Some(version) = unchanged {
            let accepted = AcceptedDeployment::new(DeploymentId(Uuid::new_v4()), version);
            return Ok((AcceptedDeployment { removal, ..accepted }, computed_value));
        }
        let created = command.put_apps().iter().filter(|put| put.expect == Expect::Absent);
        let created: Vec<AppId> = created.map(|put| put.app.0.id.clone()).collect();
        let changed: Vec<Arc<App>> = command.put_apps().iter().map(|put| put.app.0.clone()).collect();
        match api.cluster.propose(command.clone(), deadline).await? {
            Outcome::Deployed { id, version } => {
                let (state, group) = (api.cluster.unrestricted().state(), api.cluster.token_group());
                let mut warnings = shared_names(api, &created);
                warnings.extend(earlier_data(api, &created).into_iter().chain(of_data));
                warnings.extend(left_image_volumes(&state, &command, &stopped));
                warnings.extend(stop_warnings(api, &state, &stopped));
                if !api.cluster.options().is_network_on_demand {
                    let of_app =
                        |app: &Arc<App>| Some(format!("{}: {}", app.id, network_warning(&state, app)?));
                    warnings.extend(changed.iter().find_map(of_app));
                }
                warnings.extend(change_warnings(&state, &group, &changed));
                return Ok((AcceptedDeployment { id, version, warnings, removal }, computed_value));
            }
            Outcome::Refused(refusal) if refusal.needs_new_attempt() => last = Some(refusal),
            Outcome::Refused(refusal) => {
                if matches!(refusal, RefusalReason::TooManyDeployments(_) | RefusalReason::Share(_)) {
                    api.counters.deployments_dismissed.fetch_add(1, Relaxed);
                }
                let mark = |holders: &mut [LockHolder]| mark_replaceable(api, &command, is_scaling, holders);
                return Err(ApiError::from(refusal).mark_replaceable(mark));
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

/// Returns a warning for each new app that starts empty beside the data of an earlier one with its id.
fn earlier_data(api: &ApiContext, created: &[AppId]) -> Vec<String> {
    let copies = api.cluster.set_aside();
    let warning = |app: &AppId| {
        let copy = copies.iter().find(|copy| copy.owner().is_some_and(|key| key.owner == app.as_str()))?.id();
        Some(format!(
            "{app} starts with empty volumes, and its earlier data is set aside: `clusterctl volumes use {copy}` goes on with that"
        ))
    };
    created.iter().filter_map(warning).take(WARNINGS_MAX).collect()
}

/// Returns what a command changes about the data and the passwords of apps. `state` is the one before it.
fn warnings_of_data(state: &State, command: &Command) -> Vec<String> {
    let Some(deploy) = state.resolved_deploy(command) else { return Vec::new() };
    let has_data = !state.volumes.is_empty() || state.backups.is_some();
    let of_data = has_data.then(|| data_warnings::of_change(state, &deploy.put, is_rollback(command)));
    let opened = state.opened_routes(deploy.put.iter().map(|put| &*put.app.0), &deploy.remove).into_iter();
    let opened = opened.map(|(_, address)| format!("{address} loses its password, and is open to all"));
    of_data.into_iter().flatten().chain(opened).take(WARNINGS_MAX).collect()
}

/// Says which tasks that a command ends have a `VOLUME` of their image. `state` is the one after the command.
fn left_image_volumes(state: &State, command: &Command, stopped: &[AppId]) -> Vec<String> {
    let mut apps: BTreeSet<&AppId> =
        command.put_apps().iter().map(|put| &put.app.0.id).chain(stopped).collect();
    if let Command::Deploy(deploy) = command.change() {
        apps.extend(&deploy.restart);
    }
    apps.into_iter().filter_map(|app| image_volumes::left_behind(state, app)).take(WARNINGS_MAX).collect()
}

/// Returns a warning for each DNS name that new apps share with others.
fn shared_names(api: &ApiContext, created: &[AppId]) -> Vec<String> {
    if created.is_empty() {
        return Vec::new();
    }
    let (state, group) = (api.cluster.unrestricted().state(), api.cluster.token_group());
    let domain = &api.cluster.options().zone.domain;
    let mut warnings = diagnosis::app_address::shared_names(&state, created, &group, domain);
    warnings.truncate(WARNINGS_MAX);
    warnings.iter().for_each(|names| tracing::warn!(%names, "two apps share a DNS name"));
    warnings
}

/// Returns the consequences of new definitions that their author may not expect. `state` is the one after the change.
fn change_warnings(state: &State, group: &GroupId, changed: &[Arc<App>]) -> Vec<String> {
    let entries = changed.iter().filter_map(|app| state.app(&app.id));
    let may_be_blocked = entries.filter(|entry| may_be_blocked(entry)).take(WARNINGS_MAX);
    let blocked = may_be_blocked.filter_map(|entry| blocked_upgrade(state, entry));
    dependency_warnings(state, group, changed).into_iter().chain(blocked).collect()
}

/// Returns the apps that a command removes or scales to 0.
fn stopped_apps(state: &State, command: &Command) -> Vec<AppId> {
    let Some(deploy) = state.resolved_deploy(command) else { return Vec::new() };
    let suspended =
        deploy.put.iter().map(|put| &put.app.0).filter(|app| {
            app.instances == 0 && state.app(&app.id).is_some_and(|entry| entry.app.instances > 0)
        });
    suspended.map(|app| &app.id).chain(&deploy.remove).cloned().collect()
}

/// Returns who still uses the apps that a change has stopped. `state` is the one after the change.
fn stop_warnings(api: &ApiContext, state: &State, stopped: &[AppId]) -> Vec<String> {
    if stopped.is_empty() {
        return Vec::new();
    }
    let (group, domain) = (api.cluster.token_group(), &api.cluster.options().zone.domain);
    let dependents: Vec<_> =
        dependents(state, stopped).filter(|app| group.contains(app.id.as_str())).cloned().collect();
    let users =
        removal_warnings::of_stopped_apps(state, stopped, &group, domain).into_iter().take(WARNINGS_MAX);
    dependency_warnings(state, &group, &dependents).into_iter().chain(users).collect()
}

/// Returns a warning for each dependency of these apps that does not exist.
fn dependency_warnings(state: &State, group: &GroupId, apps: &[Arc<App>]) -> Vec<String> {
    let missing =
        apps.iter().flat_map(|app| missing_dependencies(state, app, group).map(move |path| (app, path)));
    missing
        .take(WARNINGS_MAX)
        .map(|(app, path)| {
            format!("{} depends on {path}, which does not exist, and starts without it", app.id)
        })
        .collect()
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
    let ComputedCommand { command, is_scaling, state, .. } =
        computed_command(api, force, |visible| Ok((change(visible)?, ())))?;
    let group = api.cluster.token_group();
    let mark = |holders: &mut [LockHolder]| mark_replaceable(api, &command, is_scaling, holders);
    let tried =
        TriedChange::of(&state, command.clone(), options, &group).map_err(|refusal| match refusal {
            PlanRefusal::Refused(reason) => ApiError::from(reason).mark_replaceable(mark),
            PlanRefusal::TooLarge => ApiError::unprocessable(format!(
                "the fields that would change have more than {} MiB: ask for parts of the change",
                PLAN_BYTES_MAX >> 20
            )),
        })?;
    let stopped = stopped_apps(&state, &command);
    let mut warnings = stop_warnings(api, &tried.after, &stopped);
    warnings.extend(left_image_volumes(&tried.after, &command, &stopped));
    warnings.extend(warnings_of_data(&state, &command));
    warnings.extend(change_warnings(&tried.after, &group, &tried.changed_definitions()));
    let response = respond(tried, RemovedByChange::of(&state, &command));
    Ok(warnings.iter().fold(response, |response, text| with_warning(response, text)))
}

/// Refuses a deployment with too many steps. A change of few apps cannot have that many, so the steps are
/// only counted for others. Other errors are found when the command is applied.
pub(crate) fn check_step_count(state: &State, command: &Command) -> ApiResult<()> {
    let is_small = match command.change() {
        Command::Deploy(deploy) => deploy.put.len() < DEPLOYMENT_STEPS_MAX,
        Command::Group(GroupCommand::Deploy(change)) => match change.request {
            // These change apps that the command does not contain.
            GroupRequest::Scale { .. } | GroupRequest::RollBack { .. } => false,
            _ => change.deploy.put.len() < DEPLOYMENT_STEPS_MAX,
        },
        _ => false,
    };
    if is_small || state.count_steps(command).unwrap_or_default() <= DEPLOYMENT_STEPS_MAX {
        return Ok(());
    }
    let message = "the dependencies between the apps of this change lead to more than";
    Err(ApiError::unprocessable(format!(
        "{message} {DEPLOYMENT_STEPS_MAX} steps: split the change into several requests"
    )))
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
