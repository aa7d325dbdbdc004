//! Says what a person has to do for an app or a deployment that does not go on by itself: a stopped release, tasks that
//! find no room, tasks that fail again and again, and tasks that never become healthy or ready. So each deployment ends,
//! or comes with such advice.

use planner::control::LAUNCH_TIMEOUT_MILLIS;
use planner::placement::QueueReport;
use spec::ids::{AgentId, AppId, TaskId};
use spec::image_pull::{PullFailure, awaits_registry};
use spec::port_conflict;
use spec::protocol::TaskState;
use spec::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::feasibility::{Reason, Requirements, counts_tasks, exceeds_agents};
use state::{Agent, AppEntry, Deployment, FailureCause, Presence, State, Task, TaskFailure, max_capacity};

use super::drains::closed_agent;
use super::port_obstacles::{PortObstacle, is_port_kept, port_of_master};
use super::room_holders::{app_to_scale_down, is_room_kept, old_tasks_advice};
use super::{QueueReports, Wait, WaitCause};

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

/// How the message of a task begins whose image was not pulled.
pub(super) const PULL_FAILED: &str = "cannot pull image";
/// Follows the advice to mend an app whose image probably listens on a port of its own choice. With Docker alone each container has
/// all ports for itself, so people look for the fault in the image.
const SHARED_PORTS: &str = "; if its log says \"Address already in use\" or \"Operation not permitted\", give it `networks` and \
                            `portMappings`, without which its containers share the ports of their machine";

/// What to do with an app whose command ends with status 0.
const ENDING_COMMAND: &str = "keep the command running; if it is meant to end, run it as a job instead: `clusterctl run -- \
                              COMMAND`, or `clusterctl run job.json` with a job document";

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
) -> Option<String> {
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
            let (id, effect) = (deployment?.id, cancel_effect(deployment?));
            let cancel = format!("`clusterctl deployments --cancel {id}` {effect}");
            // The next task would fail as well, and the reason says what to change.
            let failure = deployment?.failure.as_deref();
            let is_address_held = failure
                .is_some_and(|failure| state.tasks_of(app).any(|task| failure.is_address_held_by(task)));
            let failed_pull = failure.filter(|failure| failure.message.starts_with(PULL_FAILED));
            let mend =
                failed_pull.map_or_else(|| "deploy a corrected definition".to_owned(), for_failed_pull);
            return Some(match is_address_held {
                true => cancel,
                false => format!("{mend}; {cancel}, `clusterctl deployments --retry {id}` tries again"),
            });
        }
        WaitCause::Promotion if wait.until.is_none() => {
            let (id, effect) = (deployment?.id, cancel_effect(deployment?));
            return Some(format!(
                "`clusterctl promote {app}` replaces the old tasks, `clusterctl deployments --cancel {id}` {effect}"
            ));
        }
        WaitCause::Drain => {
            let task = wait.tasks.first().and_then(|task| state.tasks.get(task))?;
            let name = name_in_commands(state, state.agents.get(&task.agent)?);
            return Some(format!("`clusterctl agents resume {name}` keeps the task where it is"));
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
            "let the app ask for less, or add a larger agent: no agent has what one task needs".to_owned()
        }
        WaitCause::Placement | WaitCause::Infeasible => {
            let report: Option<&QueueReport> = reports.get(app).map(AsRef::as_ref);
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
            if !has_waited && !is_lasting() && !is_closed() {
                return None;
            }
            room_advice(state, app, report)
        }
        WaitCause::Ports => {
            let (entry, report) = (state.app(app)?, reports.get(app)?);
            let obstacle = PortObstacle::find(state, entry, report)?;
            if !matches!(obstacle, PortObstacle::OldTask(_)) && may_join(state, report.tried_since(), now) {
                return None;
            }
            obstacle.advice(entry)
        }
        WaitCause::LaunchDelay | WaitCause::Start | WaitCause::Health | WaitCause::Readiness
            if last_failure().is_some() =>
        {
            match last_failure() {
                Some(failure) if port_of_master(state, failure).is_some() => {
                    "let the app ask for another host port".to_owned()
                }
                Some(failure) if port_conflict::is_taken(&failure.message) => {
                    "end the program that has the host port (`ss -ltunp` names it), or let the app ask for another one"
                        .to_owned()
                }
                // It has not failed by itself: its machine could not start it.
                Some(failure) if failure.state == TaskState::Dropped => {
                    "mend the machines that did not start its tasks: `clusterctl agents` shows what is wrong with them"
                        .to_owned()
                }
                Some(failure) if failure.message.starts_with(PULL_FAILED) => for_failed_pull(failure),
                Some(failure) if failure.cause == FailureCause::Memory => {
                    let mem = state.app(app)?.app.mem;
                    format!("raise `mem`, which is {mem} MiB now, or let the app use less")
                }
                failure => {
                    let mut mend = match is_shown_with_app {
                        _ if failure.is_some_and(|failure| failure.state == TaskState::Finished) => {
                            ENDING_COMMAND.to_owned()
                        }
                        true => "mend the app, whose last failures are listed here".to_owned(),
                        false => format!(
                            "mend the app: `clusterctl status {app}` shows its failures and their logs"
                        ),
                    };
                    let entry = state.app(app);
                    if entry.is_some_and(|entry| {
                        entry.app.is_host_mode() && entry.app.has_image_with_unused_port()
                    }) {
                        mend.push_str(SHARED_PORTS);
                    }
                    match entry.filter(|_| deployment.is_none()).and_then(|entry| way_back(state, entry, now)) {
                        Some(way_back) => format!("{mend}; {way_back}"),
                        None => mend,
                    }
                }
            }
        }
        WaitCause::Health if is_connection_refused(&wait.reason) && may_have_wrong_check() => {
            "unless the app is still starting, correct the port that the reason names".to_owned()
        }
        // Such as 404, if the path is wrong.
        WaitCause::Health if wait.reason.contains(": HTTP status 4") && may_have_wrong_check() => {
            "unless the app is still starting, correct the health check, or mend the app".to_owned()
        }
        WaitCause::Health if is_unhealthy => "correct the health check, or mend the app".to_owned(),
        WaitCause::Readiness if is_unhealthy => "correct the readiness check, or mend the app".to_owned(),
        WaitCause::LaunchDelay | WaitCause::Start | WaitCause::End if is_late => match is_shown_with_app {
            true => "look at the tasks and their agents".to_owned(),
            false => format!("look at the tasks and their agents: `clusterctl status {app}`"),
        },
        WaitCause::LaunchDelay
        | WaitCause::Start
        | WaitCause::Health
        | WaitCause::Readiness
        | WaitCause::End => return None,
    };
    Some(match deployment {
        // While the deployment holds others, no single app can be removed. To go back would remove all that it has created.
        Some(one) if is_created(app) && one.actions().all(|action| action.app == *app) => {
            format!("{advice}; `clusterctl remove {app}` removes the app")
        }
        Some(one) if is_created(app) => {
            let cancel = format!("`clusterctl deployments --cancel {} --force`", one.id);
            format!("{advice}; {cancel} ends the deployment and keeps its apps")
        }
        Some(deployment) => or_take_back(advice, deployment),
        None => advice,
    })
}

/// Adds to the advice how the change of a deployment is taken back, unless that takes one back already.
fn or_take_back(advice: String, deployment: &Deployment) -> String {
    match deployment.reverts {
        Some(_) => advice,
        None => {
            format!("{advice}; `clusterctl deployments --cancel {}` takes the change back", deployment.id)
        }
    }
}

/// Whether tasks have found no room for so long that a person has to make some.
pub(super) fn has_lacked_room(report: &QueueReport, now: Timestamp) -> bool {
    let tried_since = report.tried_since();
    let since = report.last_used_at.map_or(tried_since, |at| at.max(tried_since));
    now.millis_since(since) >= NO_ROOM_MILLIS
}

/// Returns what a person has to do for an app whose old tasks have the room of its new ones.
pub(super) fn for_old_tasks(entry: &AppEntry, report: &QueueReport, deployment: &Deployment) -> String {
    or_take_back(old_tasks_advice(entry, &report.last_agents), deployment)
}

/// Returns what a person has to do for the next task of an instance whose data is on a lost agent. `task` was the last one
/// there.
pub(super) fn for_lost_data(state: &State, agent: &AgentId, task: &TaskId) -> String {
    let first = match state.agents.get(agent).is_some_and(|agent| state.is_revoked(&agent.info)) {
        true => {
            "the agent was revoked and cannot come back: copy the data from its disk if you need it. Then"
        }
        false => "start the agent again with its data directory. If the data is lost or not needed,",
    };
    format!("{first} `clusterctl kill --wipe {task}` starts the task elsewhere without it")
}

/// Returns what a person has to do for a task that its agent cannot start or end, because the disk or Docker there does not
/// answer. While the agent is drained, the next task starts beside this one if `upgradeStrategy` allows one more.
pub(super) fn for_held_task(state: &State, task: &Task, agents: &ObservedConditions) -> Option<String> {
    let agent = state.agents.get(&task.agent)?;
    let part = if agents.is_disk_silent(&agent.id) { "the disk" } else { "Docker" };
    if !task.can_move() {
        let host = &agent.info.hostname;
        return Some(format!("look at {part} on {host}: the data of the task is on this machine"));
    }
    let name = name_in_commands(state, agent);
    let is_replaced = task.fills_instance()
        && !task.app.indexed
        && !task.is_migrating
        && state.app_of(&task.id).is_some_and(|entry| max_capacity(&entry.app) > entry.task_summary.total);
    Some(match is_replaced {
        true => format!(
            "`clusterctl agents drain {name}` starts the tasks of this agent elsewhere that can move; the old ones may run on \
             until {part} answers"
        ),
        false => format!(
            "look at {part}, or switch the machine off: then `clusterctl agents off {name}` starts its tasks elsewhere"
        ),
    })
}

/// Returns the name of an agent for command lines ([`Agent::name_in_commands`]).
pub(super) fn name_in_commands<'s>(state: &State, agent: &'s Agent) -> &'s str {
    let same_host = state.agents.values().filter(|other| other.info.hostname == agent.info.hostname);
    agent.name_in_commands(&Agent::shared_hosts(same_host))
}

/// Returns what a person has to do for an app whose tasks run an older definition that no deployment replaces.
pub(super) fn for_old_definition(state: &State, entry: &AppEntry, now: Timestamp) -> String {
    let deploy = match entry.has_failed() {
        true => "deploy a corrected definition",
        false => "deploy the app again to try the current definition",
    };
    match way_back(state, entry, now) {
        Some(way_back) => format!("{way_back}, or {deploy}"),
        None => deploy.to_owned(),
    }
}

/// Names the command that takes an app back to the last version that worked, if there is one.
fn way_back(state: &State, entry: &AppEntry, now: Timestamp) -> Option<String> {
    let (id, version) = (&entry.app.id, state.rollback_target(entry, now)?);
    Some(format!("`clusterctl rollback {id} {version}` goes back to the last version that worked"))
}

/// Says what happens when a deployment is cancelled.
fn cancel_effect(deployment: &Deployment) -> &'static str {
    match deployment.created_apps().next() {
        Some(_) => "goes back and removes the apps that were new",
        None => "goes back",
    }
}

/// Whether no agent can take a task of the app until a person changes something: none could even if no others ran, or another app
/// keeps the port that the task needs. That is not known while further agents are expected to join.
pub(super) fn is_infeasible(state: &State, entry: &AppEntry, report: &QueueReport, now: Timestamp) -> bool {
    // Agents notice a runtime that is started later.
    let lacks_property = || report.without_runtime == 0 && lacks_property(state, entry, report);
    // The report may still be that of an earlier version.
    let since = report.tried_since().max(entry.app.version);
    (is_too_large(state, entry) || lacks_property() || is_port_kept(state, entry, report))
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
    {
        return false;
    }
    let required = Requirements::of(&entry.app);
    let mut lost = state.agents.values().filter(|agent| agent.presence == Presence::Lost);
    !lost.any(|agent| required.unmet(agent.view(), &entry.task_counts).next().is_none())
}

/// Returns what a person has to do for an app whose image was not pulled.
fn for_failed_pull(failure: &TaskFailure) -> String {
    let login = "on each machine, as the user that runs the agent: `sudo docker login REGISTRY`";
    match PullFailure::of(&failure.message) {
        PullFailure::Login => {
            format!("log in to the registry {login}; or correct the name of the image")
        }
        PullFailure::RateLimit => {
            format!("wait until the registry takes pulls again, or log in to it {login}")
        }
        PullFailure::RegistryError => "mend the registry, or wait until it works again".to_owned(),
        PullFailure::Refused => format!(
            "wait if the registry's message means a rate limit or an outage; otherwise log in to it {login}"
        ),
        PullFailure::Connection => format!(
            "let the machines reach the registry, which needs DNS and a network: `docker pull` on {} shows whether they \
             do; or correct the name of the image",
            failure.host
        ),
        PullFailure::Other => {
            "correct the name of the image, or push it to a registry from which the agents can pull it"
                .to_owned()
        }
    }
}

/// Whether a health check fails because nothing listens at its port. Agents say so in these ways.
fn is_connection_refused(reason: &str) -> bool {
    let texts = [": connection refused", ": nothing in the container listens", ": nothing listens at"];
    texts.iter().any(|text| reason.contains(text))
}

/// Returns the last failure of an app whose tasks have failed again and again, if they still do. Tasks that have started since may
/// be well, for example because an image was pushed meanwhile. While nothing has come of an image, that is not so.
fn lasting_failure<'s>(state: &'s State, wait: &Wait, now: Timestamp) -> Option<&'s TaskFailure> {
    let last = state.app(&wait.app)?.repeated_failures(NO_RECOVERY_MILLIS, now).last().copied()?;
    let is_unhealthy = |task: &TaskId| state.tasks.get(task).is_some_and(|task| task.is_unhealthy());
    let is_pulling =
        last.message.starts_with(PULL_FAILED) && wait.progress.as_deref().is_some_and(awaits_registry);
    let is_failing = wait.cause == WaitCause::LaunchDelay
        || wait.tasks.iter().any(is_unhealthy)
        || last.at > wait.since
        || is_pulling;
    is_failing.then_some(last.as_ref())
}

/// Returns how to make room for tasks of an app, by the reason against most agents. If most are unsuitable, it is that against
/// most of those that only lack room.
fn room_advice(state: &State, app: &AppId, report: Option<&QueueReport>) -> String {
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
        None if state.agents.is_empty() => "start an agent",
        None => "make an agent available again: `clusterctl agents` shows what keeps each away",
        Some(Reason::UnfulfilledRole | Reason::UnfulfilledConstraint) => {
            "change what the app asks of agents, or add an agent that has it"
        }
        Some(Reason::NoCorrespondingReservationFound) => {
            "make the agent that has the data available again, or delete the data: `clusterctl kill --wipe TASK`"
        }
        Some(Reason::AgentMaintenance) => {
            "let agents take tasks again: `clusterctl agents` shows why they take none"
        }
        Some(Reason::InsufficientPorts) => "free the port, or let the app ask for another one",
        Some(_) => "let the app ask for less, add an agent, or scale another app down",
    };
    let other = report.zip(reason).and_then(|(report, reason)| app_to_scale_down(state, app, report, reason));
    let advice = match other {
        Some((id, kept)) => format!("{advice}, such as {id}: `clusterctl scale {id} {kept}`"),
        None => advice.to_owned(),
    };
    match report.and_then(|report| closed_agent(state, app, report)) {
        Some(agent) => {
            let (host, name) = (&agent.info.hostname, name_in_commands(state, agent));
            format!("`clusterctl agents resume {name}` lets {host} take the task; otherwise {advice}")
        }
        None => advice,
    }
}
