//! Finds the problems of apps and of their deployments.

use std::sync::Arc;

use base::ids::AgentId;
use base::time::Timestamp;
use state::{AppEntry, Condition, GroupRelease, REPEATED_FAILURES_MIN, State, Symptom};

use super::{
    ClusterView, EXPECTED_MILLIS, Problem, ProblemCause, ProblemKind, Severity, SilentCounts, SilentTasks,
    repeated_failure,
};
use crate::reasons::{AbsentAgents, Advice, ProblemReason};
use crate::waits::{
    QueueReports, Wait, WaitCause, app_waits_without_advice, deployment_waits, missing_secret,
};

/// Time after which a task that runs and fails its checks is named. It may still be starting, so this is only a notice at first.
const CHECKED_MILLIS: u64 = 10_000;

/// Returns the deployments that go on only if a person decides.
pub(super) fn deployment_problems(view: ClusterView<'_>) -> Vec<Problem> {
    let ClusterView { state, reports, agents, now, .. } = view;
    let may_wait = state.deployments.values().filter(|deployment| {
        deployment.is_stopped() || deployment.releases.iter().any(|release| release.has_canaries)
    });
    let waits = may_wait.filter_map(|deployment| {
        let wait = deployment_waits(state, deployment, reports, now).into_iter().next();
        Some((deployment, wait.filter(Wait::needs_decision)?))
    });
    waits
        .map(|(deployment, wait)| {
            // An outage with another cause is the problem of the app, which then comes first.
            let has_other_cause = |entry: &AppEntry| {
                let waits = app_waits_without_advice(state, entry, reports, now);
                waits.iter().any(|wait| wait.is_for_absent_agents(state, agents) || wait.is_for_capacity())
            };
            let is_down = |entry: &Arc<AppEntry>| {
                entry.app.instances > 0 && state.serving_now(entry) == 0 && !has_other_cause(entry)
            };
            let severity = match wait.cause {
                _ if state.app(&wait.app).is_some_and(is_down) => Severity::Critical,
                WaitCause::Promotion => Severity::Notice,
                _ => Severity::Warning,
            };
            let reason = ProblemReason::Wait(wait.reason.into());
            Problem {
                since: Some(wait.since),
                host: deployment.failure.as_ref().map(|failure| failure.host.clone()),
                ..Problem::new(
                    severity,
                    ProblemKind::Deployment,
                    wait.app.to_string(),
                    ProblemCause::Decision,
                    reason,
                )
            }
        })
        .collect()
}

/// Returns the problem of an app. It names the release that the leader has found to crash.
pub(super) fn app_problem(
    view: ClusterView<'_>,
    entry: &AppEntry,
    silent_tasks: &SilentTasks,
) -> Option<Problem> {
    let mut problem = problem_of_tasks(view, entry, silent_tasks)?;
    let has_crashed = |release: &&Arc<GroupRelease>| {
        let failure = release.failure.as_ref();
        release.version == entry.app.config_version()
            && failure.is_some_and(|it| it.symptom == Symptom::Crashes && it.app == entry.app.id)
    };
    if repeated_failure(entry, view.now).is_some()
        && let Some(release) = view.state.releases_around(&entry.app.id).iter().find(has_crashed)
    {
        problem.reason =
            ProblemReason::OfFailedRelease { release: release.title(), reason: problem.reason.into() };
    }
    Some(problem)
}

fn problem_of_tasks(view: ClusterView<'_>, entry: &AppEntry, silent_tasks: &SilentTasks) -> Option<Problem> {
    let ClusterView { state, reports, agents, now, .. } = view;
    let (id, last) = (&entry.app.id, entry.failures.last());
    let silent = silent_tasks.of_app(id);
    let problem = |severity, reason, since, host| Problem {
        since,
        host,
        ..Problem::new(severity, ProblemKind::App, id.to_string(), ProblemCause::App, reason)
    };
    let since = |since: Timestamp| state.outage_since(entry, now).map_or(since, |begin| begin.min(since));
    let down_since = state.down_since(entry, now);
    let (serving, wanted) = (serving_count(state, entry, &silent, now), entry.app.instances);
    let with_count = |reason| ProblemReason::Serving { serving, wanted, reason: Box::new(reason) };
    // The tasks of a silent agent stay away when it is declared lost, unless others take their places.
    let lost = state.unreachable_count(id);
    let lacks_agents = silent.total + lost > 0 && serving < wanted as usize;
    // What keeps an agent from ending a task is a problem of the agent, and the app misses nothing once others have its places.
    let has_all = serving >= wanted as usize && state.deployment_of(id).is_none();
    // That tasks are outdated does not explain why they are gone.
    let is_explained = |wait: &Wait| match wait.cause {
        WaitCause::End if has_all => true,
        WaitCause::OldDefinition | WaitCause::Outdated => lacks_agents,
        _ => wait.is_for_silent_agents(state, agents),
    };
    let waits = app_waits_without_advice(state, entry, reports, now);
    // A person may have to end that, so it is a problem at once.
    let is_held = |wait: &Wait| serving < wanted as usize && wait.held_task(state, agents, now).is_some();
    let is_found = |wait: &&Wait| (is_problem(state, wait, now) || is_held(wait)) && !is_explained(wait);
    if let Some(found) = waits.iter().find(is_found) {
        // A person has to correct the current definition, so its causes are named while tasks of an older one fail, too.
        let is_current =
            |wait: &&Wait| matches!(wait.cause, WaitCause::Start | WaitCause::Health | WaitCause::Readiness);
        let current = waits.iter().find(|wait| found.cause == WaitCause::OldTask && is_current(wait));
        let wait = current.unwrap_or(found);
        let severity = match wait.cause {
            WaitCause::Outdated if down_since.is_none() => Severity::Notice,
            _ if serving == 0 && wanted > 0 => Severity::Critical,
            _ => Severity::Warning,
        };
        let reason = wait.clone().with_agent(state, agents, now).reason_with_advice();
        let reason = with_count(ProblemReason::Wait(reason.into()));
        let host = last.filter(|_| wait.cause == WaitCause::LaunchDelay).map(|failure| failure.host.clone());
        // Others have nothing to do with the failures, such as a lack of room after the app was scaled.
        let is_of_failures = match wait.cause {
            WaitCause::Data => false,
            WaitCause::LaunchDelay
            | WaitCause::Start
            | WaitCause::Health
            | WaitCause::Readiness
            | WaitCause::OldTask => true,
            _ => down_since.is_some(),
        };
        let begin = if is_of_failures { since(found.since) } else { found.since };
        return Some(problem(severity, reason, Some(begin), host));
    }
    if lacks_agents {
        let severity = if serving == 0 { Severity::Critical } else { Severity::Warning };
        let lost_tasks: Vec<_> = state.tasks_of(id).filter(|task| task.is_unreachable()).collect();
        let lost_since = lost_tasks.iter().map(|task| task.condition_since);
        let silent_since = silent.agent.as_ref().and_then(|agent| agents.silent_since(agent, now));
        let begin = down_since.into_iter().chain(lost_since).chain(silent_since).min();
        let host_of = |agent: &AgentId| state.agents.get(agent).map(|agent| agent.info.hostname.clone());
        let first_lost = lost_tasks.first().map(|task| &task.agent);
        let only_lost = first_lost.filter(|first| lost_tasks.iter().all(|task| task.agent == **first));
        let agents = match (silent.agent.as_ref().and_then(host_of), only_lost.and_then(host_of)) {
            (Some(host), _) if lost == 0 && silent.has_others => AbsentAgents::SeveralSilent(host),
            (Some(host), _) if lost == 0 => AbsentAgents::Silent(host),
            (None, Some(host)) => AbsentAgents::Lost(host),
            _ => AbsentAgents::Several,
        };
        let is_unknown = silent_tasks.may_serve(state, entry, now);
        let reason =
            ProblemReason::OnAbsentAgents { agents, tasks: silent.total + lost, may_serve: is_unknown };
        let reason = if is_unknown { reason } else { with_count(reason) };
        return Some(Problem { is_unknown, ..problem(severity, reason, begin, None) });
    }
    if let (Some(begin), Some(last)) = (down_since, last) {
        let reason = with_count(ProblemReason::LastFailed {
            host: last.host.clone(),
            failure: last.reason().to_owned(),
        });
        return Some(problem(Severity::Critical, reason, Some(begin), Some(last.host.clone())));
    }
    if let Some(last) = repeated_failure(entry, now) {
        // All may have recovered, or run until they fail once more.
        let (host, failure) = (last.host.clone(), last.reason().to_owned());
        let reason = ProblemReason::Unstable { serving: serving.min(wanted as usize), wanted, host, failure };
        let begin = state.failing_since(entry, now).into_iter().chain([last.at]).min();
        return Some(problem(Severity::Warning, reason, begin, Some(last.host.clone())));
    }
    let (reason, begin) = match waits.iter().find(|wait| fails_checks(state, wait, now)) {
        Some(wait) => (ProblemReason::Wait(wait.reason.clone().into()), Some(wait.since)),
        None => (repeated_memory_kills(state, entry)?, None),
    };
    Some(problem(Severity::Notice, with_count(reason), begin, None))
}

/// Says that processes of a task were killed for its memory again and again while the task went on. The masters do not know when,
/// so it may be over.
fn repeated_memory_kills(state: &State, entry: &AppEntry) -> Option<ProblemReason> {
    let is_repeated = |count: u32| count as usize >= REPEATED_FAILURES_MIN;
    // Most apps need no search.
    if !is_repeated(entry.memory_kills) {
        return None;
    }
    let running = state.tasks_of(&entry.app.id).filter(|task| task.condition == Condition::Running);
    let current = running.filter(|task| !task.is_outdated(&entry.app));
    let kills = current.map(|task| task.memory_kills).max().filter(|kills| is_repeated(*kills))?;
    Some(ProblemReason::MemoryKills(kills, Advice::RaiseMemory(entry.app.mem)))
}

/// Whether an app waits for tasks that have failed their health checks for a while. The failures may still be within the grace
/// period.
fn fails_checks(state: &State, wait: &Wait, now: Timestamp) -> bool {
    let mut tasks = wait.tasks.iter().filter_map(|task| state.tasks.get(task));
    wait.cause == WaitCause::Health
        && now.millis_since(wait.since) >= CHECKED_MILLIS
        && tasks.any(|task| task.health.iter().any(|result| result.last_failure_cause.is_some()))
}

/// Returns how many tasks of an app serve. Those on silent agents do not count, and none does while the app is down
/// ([`State::down_since`]), also if some run for a moment. All that people and clients are told of serving tasks comes from here.
pub fn serving_count(state: &State, entry: &AppEntry, silent: &SilentCounts, now: Timestamp) -> usize {
    match state.down_since(entry, now) {
        Some(_) => 0,
        None => state.serving_now(entry).saturating_sub(silent.serving),
    }
}

/// Whether an app has a problem because of something that it waits for, such as tasks that do not become healthy.
pub fn has_problem_wait(state: &State, entry: &AppEntry, reports: &QueueReports, now: Timestamp) -> bool {
    app_waits_without_advice(state, entry, reports, now).iter().any(|wait| is_problem(state, wait, now))
}

/// Whether an app has a problem because of this wait. What only takes its time has none, and a deployment that waits
/// for a person is a problem of its own.
fn is_problem(state: &State, wait: &Wait, now: Timestamp) -> bool {
    let is_late = now.millis_since(wait.since) >= EXPECTED_MILLIS;
    match wait.cause {
        WaitCause::OldDefinition
        | WaitCause::Data
        | WaitCause::Drain
        | WaitCause::Placement
        | WaitCause::Infeasible
        | WaitCause::Ports
        | WaitCause::LaunchDelay => true,
        WaitCause::Failure | WaitCause::Promotion | WaitCause::Watch => false,
        WaitCause::Health | WaitCause::OldTask => {
            is_late || state.unsettled_tasks(&wait.app).iter().any(|task| task.is_unhealthy())
        }
        WaitCause::Start => is_late || wait.has_failed_pull(),
        WaitCause::Dependency | WaitCause::Readiness | WaitCause::End | WaitCause::Outdated => is_late,
    }
}

/// Returns the problem of an app whose tasks run with a secret that has been removed since.
pub(super) fn secret_problem(state: &State, entry: &AppEntry) -> Option<Problem> {
    let reason = missing_secret(state, entry).filter(|_| state.serving_now(entry) > 0)?;
    Some(Problem::new(
        Severity::Warning,
        ProblemKind::App,
        entry.app.id.to_string(),
        ProblemCause::App,
        reason,
    ))
}
