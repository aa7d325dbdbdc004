//! Decides what a person has to do for an app or a deployment that does not go on by itself: a stopped release, tasks that
//! find no room, tasks that fail again and again, and tasks that never become healthy or ready. So each deployment ends,
//! or comes with such advice.

use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use planner::control::LAUNCH_TIMEOUT_MILLIS;
use planner::placement::{AgentLack, PlacementReason, QueueReport};
use spec::task::fault::{CheckFault, TaskFault};
use spec::task::registry::registry_of;
use spec::wire::TaskState;
use state::agent_condition::ObservedConditions;
use state::feasibility::{Reason, Requirements, counts_tasks, exceeds_agents};
use state::{AppEntry, Deployment, FailureCause, Presence, State, Task, TaskFailure, max_capacity};

use super::drains::closed_agent;
use super::port_obstacles::{PortObstacle, is_port_kept, port_of_master};
use super::quotas::for_obstacle;
use super::room_holders::{app_to_scale_down, is_room_kept, old_tasks_advice};
use super::task_inputs::restarts_apart_from_ps_lite;
use super::wait::{QueueReports, Wait, WaitCause};
use crate::reasons::{Advice, CancelAdvice, NamedAgent, SuggestedCommand};

/// Time without a placement after which tasks find room only if a person makes some. Shorter waits are normal while old
/// tasks end.
const NO_ROOM_MILLIS: u64 = 60_000;
/// Time after the last agent has joined in which another one may join that has what the others lack.
const JOIN_MILLIS: u64 = 10_000;
/// Time after which a person has to look at tasks that do not start or end. `clusterctl status` lists them before.
const LATE_MILLIS: u64 = LAUNCH_TIMEOUT_MILLIS;
/// Time after which a person has to look at tasks that run and do not become healthy or ready. `clusterctl deploy` waits
/// for ten minutes, and has to show the advice within them.
const UNHEALTHY_MILLIS: u64 = 120_000;
/// The same if nothing listens where the health checks of a new app ask, or if it refuses them. Some take longer to start, so the
/// advice says that.
const NOT_LISTENING_MILLIS: u64 = 30_000;
/// An app whose tasks have failed again and again within this time does not recover by itself. Tasks that do not start in time
/// fail every five minutes.
const NO_RECOVERY_MILLIS: u64 = 3_600_000;

/// Returns what a person has to do to end this wait; `None` while it may end by itself. If the advice `is_shown_with_app`, beside
/// its tasks and failures, it does not send the reader there. `is_created` says whether the deployment has created an app.
pub(super) fn for_wait(
    state: &State,
    deployment: Option<&Deployment>,
    reports: &QueueReports,
    wait: &Wait,
    now: Timestamp,
    is_shown_with_app: bool,
    is_created: impl Fn(&AppId) -> bool,
) -> Option<Advice> {
    let app = &wait.app;
    let is_late = now.millis_since(wait.since) >= LATE_MILLIS;
    let is_unhealthy = now.millis_since(wait.since) >= UNHEALTHY_MILLIS;
    // The checks of an app that has worked are right: its task has just started, or no longer listens.
    let may_have_wrong_check = || {
        now.millis_since(wait.since) >= NOT_LISTENING_MILLIS
            && state.app(app).is_some_and(|entry| entry.stable_version.is_none())
    };
    let last_failure = || lasting_failure(state, wait, now);
    let advice = match wait.cause {
        WaitCause::Failure if wait.until.is_none() => {
            let cancel = cancel(deployment?);
            // The next task would fail as well, and the reason says what to change.
            let failure = deployment?.failure.as_deref();
            let is_address_held = failure
                .is_some_and(|failure| state.tasks_of(app).any(|task| failure.is_address_held_by(task)));
            let mend = failure
                .and_then(|it| for_image(state, it).or_else(|| for_failed_container(it)))
                .unwrap_or(Advice::CorrectDefinition);
            return Some(match is_address_held {
                true => Advice::Cancel(cancel),
                false => mend.and(Advice::CancelOrRetry { cancel }),
            });
        }
        WaitCause::Promotion if wait.until.is_none() => {
            return Some(Advice::Promote(app.clone(), cancel(deployment?)));
        }
        WaitCause::Drain => {
            let task = wait.tasks.first().and_then(|task| state.tasks.get(task))?;
            let agent = NamedAgent::of(state, state.agents.get(&task.agent)?);
            return Some(Advice::KeepTask(SuggestedCommand::Resume(agent)));
        }
        // These have their advice. The next four end by themselves, and the reasons of the others name what to do.
        WaitCause::Data
        | WaitCause::OldDefinition
        | WaitCause::Failure
        | WaitCause::Promotion
        | WaitCause::Watch
        | WaitCause::OldTask
        | WaitCause::Dependency
        | WaitCause::Outdated => return None,
        WaitCause::Placement | WaitCause::Infeasible
            if state.app(app).is_some_and(|entry| is_too_large(state, entry)) =>
        {
            Advice::LargerAgent
        }
        WaitCause::Placement | WaitCause::Infeasible => {
            let report: Option<&QueueReport> = reports.get(app).map(AsRef::as_ref);
            let obstacle = report.and_then(|report| report.obstacle.as_ref());
            let has_waited = match report {
                Some(report) => has_lacked_room(report, now),
                None => now.millis_since(wait.since) >= NO_ROOM_MILLIS,
            };
            let is_lasting = || {
                let examined = state.app(app).zip(report);
                examined.is_some_and(|(entry, report)| {
                    lacks_property(state, entry, report)
                        || is_port_kept(state, entry, report)
                        || is_room_kept(state, entry, report)
                })
            };
            // Without a deployment a task that has run is missing, and the agent may stay closed for long.
            let is_closed = || {
                let closed = report.and_then(|report| closed_agent(state, app, report));
                deployment.is_none() && closed.is_some()
            };
            match obstacle {
                Some(obstacle) => for_obstacle(state, state.app(app)?, obstacle, has_waited)?,
                None if has_waited || is_lasting() || is_closed() => room_advice(state, app, report),
                None => return None,
            }
        }
        WaitCause::Ports => {
            let (entry, report) = (state.app(app)?, reports.get(app)?);
            let obstacle = PortObstacle::find(state, entry, report)?;
            if !matches!(obstacle, PortObstacle::OldTask(_)) && may_join(state, report.tried_since(), now) {
                return None;
            }
            obstacle.advice(entry)
        }
        WaitCause::Start if matches!(wait.reason, crate::reasons::WaitReason::VolumesHeld(_)) => return None,
        WaitCause::LaunchDelay | WaitCause::Start | WaitCause::Health | WaitCause::Readiness
            if last_failure().is_some() =>
        {
            let (entry, failure) = (state.app(app)?, last_failure()?);
            for_known_failure(state, entry, failure).unwrap_or_else(|| {
                let mend = match is_shown_with_app {
                    _ if failure.state == TaskState::Finished && entry.project_name().is_some() => {
                        Advice::LetServiceExit
                    }
                    _ if failure.state == TaskState::Finished => Advice::KeepRunning,
                    _ if restarts_apart_from_ps_lite(&entry.app) => Advice::RestartTogether,
                    true => Advice::MendShownApp,
                    false => Advice::MendApp(app.clone()),
                };
                let mend = for_failed_container(failure).unwrap_or(mend);
                // Its image probably listens on a port of its own choice.
                let shares_ports = entry.app.is_host_mode() && entry.app.has_image_with_unused_port();
                let way_back = deployment.is_none().then(|| way_back(state, entry, now)).flatten();
                mend.and(shares_ports.then_some(Advice::SharedPorts)).and(way_back)
            })
        }
        WaitCause::Health => match wait.reason.check_fault().filter(|_| may_have_wrong_check()) {
            Some(CheckFault::Refused | CheckFault::NotListening) => Advice::CorrectCheckedPort,
            Some(CheckFault::Rejected) => Advice::CorrectHealthCheck { may_start: true },
            None => is_unhealthy.then_some(Advice::CorrectHealthCheck { may_start: false })?,
        },
        WaitCause::Readiness if matches!(wait.reason, crate::reasons::WaitReason::PortClosed(_)) => {
            return None;
        }
        WaitCause::Readiness if is_unhealthy => Advice::CorrectReadinessCheck,
        WaitCause::LaunchDelay | WaitCause::Start | WaitCause::End if is_late => match is_shown_with_app {
            true => Advice::LookAtShownTasks,
            false => Advice::LookAtTasks(app.clone()),
        },
        WaitCause::LaunchDelay | WaitCause::Start | WaitCause::Readiness | WaitCause::End => return None,
    };
    Some(match deployment {
        // While the deployment holds others, no single app can be removed. To roll back would remove all that it has created.
        Some(one) if is_created(app) && one.actions().all(|action| action.app == *app) => {
            advice.and(Advice::RemoveApp(app.clone()))
        }
        Some(one) if is_created(app) => advice.and(Advice::EndDeployment(one.id)),
        // To go back would only bring another version that fails.
        Some(_) if state.app(app).is_some_and(|entry| entry.has_only_failed()) => advice,
        Some(deployment) => or_take_back(advice, deployment),
        None => advice,
    })
}

/// Returns what a person has to do about a failure whose cause is known.
fn for_known_failure(state: &State, entry: &AppEntry, failure: &TaskFailure) -> Option<Advice> {
    Some(match failure.fault() {
        _ if port_of_master(state, failure).is_some() => Advice::OtherHostPort,
        Some(TaskFault::PortTaken(_)) => Advice::EndPortHolder,
        // It has not failed by itself: its machine could not start it.
        _ if failure.state == TaskState::Dropped => Advice::MendMachines,
        _ if failure.cause == FailureCause::Memory => {
            let mut containers = entry.app.template().containers();
            let failed = containers.find(|it| Some(it.name) == failure.container.as_deref());
            Advice::RaiseMemory(failed.map_or(entry.app.mem, |it| it.definition().mem))
        }
        _ => for_image(state, failure)?,
    })
}

fn for_image(state: &State, failed: &TaskFailure) -> Option<Advice> {
    if spec::task::agent_text::names_other_architecture(&failed.message) {
        return Some(Advice::OtherArchitecture { host: failed.host.clone() });
    }
    let failure = failed.failed_pull()?;
    if failure.may_need_login()
        && let Some(registry) = registry_of_failed(state, failed)
    {
        return Some(Advice::LogIn { failure, registry });
    }
    Some(Advice::MendPull { failure, host: failed.host.clone() })
}

fn registry_of_failed(state: &State, failed: &TaskFailure) -> Option<String> {
    let entry = state.app_of(&failed.task)?;
    let definition = entry.definition_at(failed.version).unwrap_or(&entry.app);
    let mut containers = definition.template().containers();
    let container = containers.find(|it| failed.container.as_deref().is_none_or(|name| name == it.name))?;
    Some(registry_of(container.definition().image()?).to_owned())
}

fn for_failed_container(failed: &TaskFailure) -> Option<Advice> {
    Some(Advice::MendContainer { app: failed.task.app()?.clone(), name: failed.container.clone()? })
}

fn cancel(deployment: &Deployment) -> CancelAdvice {
    CancelAdvice { id: deployment.id, removes_apps: deployment.created_apps().next().is_some() }
}

/// Adds to the advice how the change of a deployment is taken back, unless that takes one back already.
fn or_take_back(advice: Advice, deployment: &Deployment) -> Advice {
    advice.and(deployment.reverts.is_none().then_some(Advice::TakeBack(deployment.id)))
}

/// Whether tasks have found no room for so long that a person has to make some.
pub(super) fn has_lacked_room(report: &QueueReport, now: Timestamp) -> bool {
    let tried_since = report.tried_since();
    let since = report.last_used_at.map_or(tried_since, |at| at.max(tried_since));
    now.millis_since(since) >= NO_ROOM_MILLIS
}

/// Returns what a person has to do for an app whose old tasks have the room of its new ones.
pub(super) fn for_old_tasks(entry: &AppEntry, report: &QueueReport, deployment: &Deployment) -> Advice {
    or_take_back(old_tasks_advice(entry, &report.last_agents), deployment)
}

/// Returns the advice for a volume on a lost agent, if it has a mirror or a scheduled backup.
pub(super) fn for_saved_volume(state: &State, claim: &state::VolumeClaim) -> Option<Advice> {
    if state.awaits_backup(claim) {
        return Some(Advice::AwaitRestore);
    }
    if let Some(recovery) = crate::reasons::Recovery::of(state, &state.volume(claim), true) {
        return Some(Advice::Recover(recovery.into()));
    }
    let record = state.backups.as_ref()?.record(&spec::backups::BackupSubject::Volume(claim.key()));
    let name = claim.shared_id().map_or_else(|| state::short_task(&claim.task), str::to_owned);
    record.succeeded_at.map(|_| Advice::RestoreBackup(name))
}

/// Returns what a person has to do for the next task of an instance whose data is on a lost agent. `task` was the last one
/// there.
pub(super) fn for_lost_data(state: &State, agent: &AgentId, task: &TaskId) -> Advice {
    let claims = state.claimed_by(std::slice::from_ref(task));
    if claims.iter().any(|claim| state.can_be_rebuilt(claim, |_| false) && !state.awaits_backup(claim)) {
        return Advice::RebuildMember(state.host_of(agent));
    }
    if claims.iter().any(|claim| !state.surviving_members(claim).is_empty() && !state.awaits_backup(claim)) {
        return Advice::RebuildFromMinority(state.host_of(agent));
    }
    let shared = state.tasks.get(task).and_then(|task| state.shared_claims(&task.app).next());
    let claim = shared.or_else(|| {
        state.backups.as_ref().and_then(|_| state.volumes.values().find(|claim| claim.task == *task))
    });
    if let Some(advice) = claim.and_then(|claim| for_saved_volume(state, claim)) {
        return advice;
    }
    if let Some(id) = state.tasks.get(task).and_then(|task| task.app.shared_volume_ids().pop_first()) {
        return Advice::SharedData(id);
    }
    match state.agents.get(agent).is_some_and(|agent| state.is_revoked(&agent.info)) {
        true => Advice::CopyData(task.clone()),
        false => Advice::RestartAgent(task.clone()),
    }
}

/// Returns what a person has to do for a task that its agent cannot start or end, because the disk or Docker there does not
/// answer. While the agent is drained, the next task starts beside this one if `upgradeStrategy` allows one more.
pub(super) fn for_held_task(state: &State, task: &Task, agents: &ObservedConditions) -> Option<Advice> {
    let agent = state.agents.get(&task.agent)?;
    let part = if agents.is_disk_silent(&agent.id) { "the disk" } else { "Docker" };
    if !task.can_move() {
        return Some(Advice::LookAtMachine { part, host: agent.info.hostname.clone() });
    }
    let has_run = agent.tasks.iter().any(|it| it.run().is_some());
    let agent = NamedAgent::of(state, agent);
    let is_replaced = task.fills_instance()
        && !task.app.indexed
        && !task.is_migrating
        && state.app_of(&task.id).is_some_and(|entry| max_capacity(&entry.app) > entry.task_summary.total);
    Some(match is_replaced && !has_run {
        true => Advice::Drain { command: SuggestedCommand::Drain(agent), part },
        false => Advice::SwitchOff { command: SuggestedCommand::Off(agent), part },
    })
}

/// Returns what a person has to do for an app whose tasks run an older definition that no deployment replaces.
pub(super) fn for_old_definition(state: &State, entry: &AppEntry, now: Timestamp) -> Advice {
    let deploy = if entry.has_failed() { Advice::CorrectDefinition } else { Advice::DeployAgain };
    match way_back(state, entry, now) {
        Some(way_back) => way_back.or(deploy),
        None => deploy,
    }
}

/// Returns how an app rolls back to the last version that worked, if there is one.
fn way_back(state: &State, entry: &AppEntry, now: Timestamp) -> Option<Advice> {
    Some(Advice::RollBack(entry.app.id.clone(), state.rollback_target(entry, now)?))
}

/// Whether no agent can take a task of the app until a person changes something: none could even if no others ran, or another app
/// keeps the port that the task needs. That is not known while further agents are expected to join.
pub(super) fn is_infeasible(state: &State, entry: &AppEntry, report: &QueueReport, now: Timestamp) -> bool {
    // The report may still be that of an earlier version.
    let since = report.tried_since().max(entry.app.version);
    (is_too_large(state, entry) || lacks_property(state, entry, report) || is_port_kept(state, entry, report))
        && !may_join(state, since, now)
}

/// Whether tasks that wait since `since` may still get an agent that has just been started. The machines of a new cluster join
/// one after the other.
fn may_join(state: &State, since: Timestamp, now: Timestamp) -> bool {
    let joined = state.agents.values().map(|agent| agent.presence_since);
    now.millis_since(joined.fold(since, Timestamp::max)) < JOIN_MILLIS
}

/// Whether no agent is large enough for a task of the app. Lost agents count, since they may come back.
fn is_too_large(state: &State, entry: &AppEntry) -> bool {
    exceeds_agents(&entry.app, state.agents.values().map(|agent| &*agent.info))
}

/// Whether an agent lacks something that it has however many tasks it runs.
pub(super) fn is_property(reason: Reason) -> bool {
    matches!(reason, Reason::UnfulfilledRole | Reason::UnfulfilledConstraint)
}

/// Whether no agent has what the app asks of it, such as a role or an attribute, wherever other tasks run. Lost agents count, since
/// they may come back.
fn lacks_property(state: &State, entry: &AppEntry, report: &QueueReport) -> bool {
    let mut declined =
        Reason::ALL.into_iter().zip(report.last_agents.declined).filter(|(_, count)| *count > 0).peekable();
    if declined.peek().is_none()
        || !declined.all(|(reason, _)| is_property(reason))
        || entry.app.constraints.iter().any(counts_tasks)
        || entry.app.per_agent
    {
        return false;
    }
    let required = Requirements::of(&entry.app);
    let mut lost = state.agents.values().filter(|agent| agent.presence == Presence::Lost);
    !lost.any(|agent| required.unmet(agent.view(), &entry.task_counts).next().is_none())
}

/// Returns the last failure of an app whose tasks have failed again and again, if they still do. Tasks that have started since may
/// be well, for example because an image was pushed meanwhile. While nothing has come of an image, that is not so.
fn lasting_failure<'s>(state: &'s State, wait: &Wait, now: Timestamp) -> Option<&'s TaskFailure> {
    let last = state.app(&wait.app)?.repeated_failures(NO_RECOVERY_MILLIS, now).last().copied()?;
    let is_unhealthy = |task: &TaskId| state.tasks.get(task).is_some_and(|task| task.is_unhealthy());
    let is_pulling = last.failed_pull().is_some() && wait.pull.is_some();
    let is_failing = wait.cause == WaitCause::LaunchDelay
        || wait.tasks.iter().any(is_unhealthy)
        || last.at > wait.since
        || is_pulling;
    is_failing.then_some(last.as_ref())
}

/// Whether some agents would take a container of the app if they had Docker.
fn lacks_only_docker(state: &State, app: &AppId, report: Option<&QueueReport>) -> bool {
    let has_image = state.app(app).is_some_and(|entry| entry.app.image().is_some());
    has_image && report.is_some_and(|report| report.without_runtime > 0)
}

/// Whether an agent holds capacity for work that is ahead in the queue.
fn is_held_for_others(report: &QueueReport) -> bool {
    report.sample.iter().any(|unfit| match &unfit.detail {
        PlacementReason::Lacks(lacks) => lacks.iter().any(|lack| matches!(lack, AgentLack::Held(..))),
        _ => false,
    })
}

/// Returns how to make room for tasks of an app, by the reason against most agents. If most are unsuitable, it is that against
/// most of those that only lack room.
fn room_advice(state: &State, app: &AppId, report: Option<&QueueReport>) -> Advice {
    let declined = report.map(|report| report.last_agents.declined).unwrap_or_default();
    let against_most = |is_candidate: fn(Reason) -> bool| {
        let reasons = Reason::ALL.into_iter().zip(declined);
        let reasons = reasons.filter(|(reason, count)| *count > 0 && is_candidate(*reason));
        reasons.max_by_key(|(_, count)| *count).map(|(reason, _)| reason)
    };
    let reason = match against_most(|_| true) {
        Some(most) if is_property(most) => {
            against_most(|reason| reason > Reason::AgentMaintenance).or(Some(most))
        }
        most => most,
    };
    let advice = match reason {
        None if state.agents.is_empty() => Advice::StartAgent,
        None => Advice::RestoreAgent,
        Some(Reason::UnfulfilledConstraint) if lacks_only_docker(state, app, report) => Advice::StartDocker,
        Some(Reason::UnfulfilledRole | Reason::UnfulfilledConstraint) => Advice::ChangeRequirements,
        Some(Reason::NoCorrespondingReservationFound) => Advice::RestoreData,
        Some(Reason::AgentMaintenance) => Advice::OpenAgents,
        Some(Reason::InsufficientPorts) => Advice::FreePort,
        Some(_) => Advice::MakeRoom,
    };
    let other = report.zip(reason).and_then(|(report, reason)| app_to_scale_down(state, app, report, reason));
    let advice = match other {
        Some((id, kept)) => Advice::ScaleDown { advice: advice.into(), app: id.clone(), kept },
        None => advice,
    };
    let advice =
        if report.is_some_and(is_held_for_others) { advice.or(Advice::RaisePriority) } else { advice };
    match report.and_then(|report| closed_agent(state, app, report)) {
        Some(agent) => {
            let command = SuggestedCommand::Resume(NamedAgent::of(state, agent));
            Advice::Resume { command, host: agent.info.hostname.clone(), otherwise: advice.into() }
        }
        None => advice,
    }
}
