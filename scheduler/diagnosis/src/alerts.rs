//! Decides what a channel is told: the difference between the problems that have lasted and those that it knows of. The latter
//! are replicated, so a new leader only starts its timers anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::ids::{GroupId, JobId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::backups::BackupSubject;
use state::limits::ALERTS_MAX;
use state::{Alert, AlertChanges, State, short_task};

use crate::problems::{Problem, ProblemCause, ProblemKind, Severity, group_by_cause};
use crate::reasons::{ExpectedBack, Recovery, replace_command, with_override};
use base::ids::AgentId;

/// Alerts that fire, and that are resolved, in one message. It has to fit in a log entry.
const BATCH_MAX: usize = 50;
/// Longest reason, and longest list of what is affected.
const TEXT_BYTES_MAX: usize = 600;
/// Volumes of a dead machine whose commands fit in such a text.
const VOLUMES_MAX: usize = 3;

/// The result of one check for problems.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// What is worth a message, worst first.
    pub alerts: Vec<Arc<Alert>>,
    /// The keys of all that is not over, also if it is silenced or follows from something else.
    pub present: BTreeSet<String>,
    /// Whether the leader has yet to hear from agents, so that a missing problem means nothing.
    pub is_partial: bool,
    /// The subjects that have a critical problem.
    pub down: BTreeSet<String>,
}

impl Findings {
    /// Returns one alert for each cause of trouble in a group. `state` and `problems` are those that its tokens see.
    pub fn by_cause(state: &State, problems: &[Problem], group: &GroupId, now: Timestamp) -> Self {
        let problems = &[problems, &crate::problems::overtaken_rollbacks(state, now)].concat();
        let matters = |problem: &&Problem| problem.severity != Severity::Notice && concerns(problem, group);
        let is_silenced = |problem: &Problem| state.alerting.is_silenced(&subject(problem), now);
        let mut found = Self::of(problems, matters);
        for one in group_by_cause(state, problems, ALERTS_MAX).0 {
            let members = || one.effects.iter().chain([&one.cause]).filter(matters);
            found.present.extend(members().next().map(|_| key(&one.cause)));
            let worst = members().filter(|member| !is_silenced(member)).map(|member| member.severity).min();
            let Some(worst) = worst.filter(|_| !is_silenced(&one.cause)) else { continue };
            let mut names: BTreeSet<String> = one.effects.iter().filter(matters).map(subject).collect();
            // The master on a dead machine has the same name.
            if names.remove(&one.cause.name) && is_absence(&one.cause) {
                names.insert("its master".to_owned());
            }
            let more = (one.effects_left_out > 0).then(|| format!("and {} more", one.effects_left_out));
            let affects = one_line(&Vec::from_iter(names.into_iter().chain(more)).join(", "));
            found.alerts.push(Arc::new(Alert {
                is_critical: worst == Severity::Critical,
                affects,
                command: recovery(state, &one.cause, now).unwrap_or_else(|| one.cause.command.clone()),
                ..alert(state, &one.cause)
            }));
        }
        found
    }

    /// Returns one alert for each problem that belongs on a timeline.
    pub fn by_path(state: &State, problems: &[Problem]) -> Self {
        let absent: BTreeMap<_, _> =
            problems.iter().filter(|one| is_absence(one)).map(|one| (&one.agent, &one.name)).collect();
        // A group's token sees only the summary.
        let with_machine = |problem: &Problem| {
            let app = state.app_by_path(&problem.name).filter(|_| !absent.is_empty());
            let mut tasks = app.into_iter().flat_map(|entry| state.tasks_of(&entry.app.id));
            let host = tasks.find_map(|task| absent.get(&task.agent.to_string()));
            let mut alert = alert(state, problem);
            alert.summary.extend(host.map(|host| format!(", and its machine {host} is not responding")));
            Arc::new(alert)
        };
        let matters =
            |problem: &&Problem| problem.severity != Severity::Notice && subject(problem).starts_with('/');
        let alerts = problems.iter().filter(matters).take(ALERTS_MAX).map(with_machine).collect();
        Self { alerts, ..Self::of(problems, matters) }
    }

    fn of(problems: &[Problem], matters: impl Fn(&&Problem) -> bool) -> Self {
        let is_partial = problems
            .iter()
            .any(|problem| matches!(problem.cause, ProblemCause::AgentsAwaited | ProblemCause::CutOff));
        let critical =
            problems.iter().filter(&matters).filter(|problem| problem.severity == Severity::Critical);
        let down = critical.map(subject).collect();
        Self {
            alerts: Vec::new(),
            present: problems.iter().filter(matters).map(key).collect(),
            is_partial,
            down,
        }
    }

    /// Whether something that an alert has named is down now, for whatever cause.
    fn is_still_down(&self, alert: &Alert) -> bool {
        alert.affects.split(", ").chain([&*alert.subject]).any(|subject| self.down.contains(subject))
    }
}

fn is_absence(problem: &Problem) -> bool {
    matches!(problem.cause, ProblemCause::AgentSilent | ProblemCause::AgentLost)
}

/// Says what to do about the volumes of a dead machine. Its only message may be sent before it is declared lost.
fn recovery(state: &State, machine: &Problem, now: Timestamp) -> Option<String> {
    if !is_absence(machine) {
        return None;
    }
    let agent = state.agents.get(&AgentId::new(&*machine.agent))?;
    let claims =
        state.volumes_with_data().filter(|claim| claim.agent == agent.id && !state.is_of_member(claim));
    let mut covered = BTreeSet::new();
    let steps = claims.filter_map(|claim| {
        let (key, set) = (claim.key(), state.volume(claim));
        let name = key.owner_id();
        let volume = claim.shared_id().map_or_else(|| short_task(&claim.task), |id| id.to_string());
        let backup = state
            .backups
            .as_ref()
            .and_then(|all| all.records.get(&BackupSubject::Volume(claim.key()))?.succeeded_at);
        Some(match Recovery::of(state, &set, true) {
            Some(_) if set.check_automatic(now).is_ok() && set.check_leases().is_ok() => {
                let silent_seconds = machine.since.map_or(0, |since| now.millis_since(since) / 1000);
                format!("{name} fails over automatically, and is {}", ExpectedBack::of(&set, silent_seconds))
            }
            Some(_) if covered.contains(&key) => return None,
            Some(recovery) => {
                covered.extend(set.claims.iter().map(|claim| claim.key()));
                with_override(state, &claim.path(), format!("for {name}, {recovery}"))
            }
            None if backup.is_some() => format!("{name} needs `clusterctl backups restore {name} --to HOST`"),
            None => format!(
                "{name} needs a backup of yours: `clusterctl volumes restore {volume} FILE --to HOST`"
            ),
        })
    });
    let steps = Vec::from_iter(steps.take(VOLUMES_MAX)).join("; ");
    let replace =
        replace_command(state, agent).map(|command| format!("`{command}` puts a new one in its place"));
    let first = "start the machine again: apps wait for its volumes (`clusterctl volumes` lists all)";
    Some(match replace {
        None if steps.is_empty() => return None,
        None => one_line(&format!("{first}. If it is gone, {steps}")),
        Some(replace) if steps.is_empty() => {
            format!("start the machine again. If it is gone for good, {replace}")
        }
        Some(replace) => {
            format!("{}. Later, {replace}", one_line(&format!("{first}. If it is gone, {steps}")))
        }
    })
}

/// A group hears of a machine only as the cause of its own problems.
fn concerns(problem: &Problem, group: &GroupId) -> bool {
    match problem.kind {
        _ if group.is_root() => true,
        ProblemKind::Route | ProblemKind::Channel => true,
        _ => group.contains(&subject(problem)),
    }
}

fn subject(problem: &Problem) -> String {
    match (problem.cause, problem.kind, JobId::parse(&problem.name)) {
        // `status` lists these under the name of the leader.
        (ProblemCause::TwoMasters | ProblemCause::TimeAhead | ProblemCause::CutOff, ..) => {
            "cluster".to_owned()
        }
        (_, ProblemKind::Job | ProblemKind::Volume, Ok(job)) => job.path(),
        _ => problem.name.clone(),
    }
}

/// An agent that does not answer is declared lost later, which is no news.
fn cause_name(problem: &Problem) -> String {
    format!(
        "{:?}",
        if problem.cause == ProblemCause::AgentLost { ProblemCause::AgentSilent } else { problem.cause }
    )
}

fn key(problem: &Problem) -> String {
    // All machines ship to one receiver, so the first speaks for the others.
    if problem.cause == ProblemCause::Logs {
        return cause_name(problem);
    }
    // Each rollback is news, however soon it follows another.
    if problem.cause == ProblemCause::RolledBack {
        return format!("{}:{}:{}", cause_name(problem), subject(problem), problem.since.unwrap_or_default());
    }
    format!("{}:{}:{}", cause_name(problem), subject(problem), problem.agent)
}

fn alert(state: &State, problem: &Problem) -> Alert {
    Alert {
        key: key(problem),
        cause: cause_name(problem),
        subject: subject(problem),
        is_critical: problem.severity == Severity::Critical,
        summary: match problem.cause {
            ProblemCause::AgentSilent => "agent is not responding".to_owned(),
            cause => cause.text().to_owned(),
        },
        reason: one_line(&problem.text(state)),
        affects: String::new(),
        command: problem.command.clone(),
        page: match problem.kind {
            _ if problem.cause == ProblemCause::RolledBack => "/ui".to_owned(),
            ProblemKind::App | ProblemKind::Deployment => format!("/ui/app{}", problem.name),
            ProblemKind::Job => format!("/ui/job/{}", problem.name),
            // The overview has the cause with all its effects.
            _ => "/ui".to_owned(),
        },
    }
}

/// Returns a text of bounded length that cannot pass for several lines.
pub fn one_line(text: &str) -> String {
    let kept = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    let is_break = |c: char| c.is_control() || c.is_whitespace();
    kept.replace(is_break, " ") + if kept.len() < text.len() { "..." } else { "" }
}

/// Since when each difference between the findings and a channel's alerts has lasted, by key.
#[derive(Debug, Default)]
pub struct AlertTimers {
    new: BTreeMap<String, Duration>,
    gone: BTreeMap<String, Duration>,
}

impl AlertTimers {
    /// Returns what to tell a channel that knows of `firing`. `now` is the time of the findings, by a monotonic clock.
    pub fn due(
        &mut self,
        found: &Findings,
        firing: &[Arc<Alert>],
        delay: Duration,
        now: Duration,
    ) -> AlertChanges {
        let known: BTreeMap<&str, bool> =
            firing.iter().map(|alert| (&*alert.key, alert.is_critical)).collect();
        let is_new = |alert: &&Arc<Alert>| {
            known.get(&*alert.key).is_none_or(|was_critical| alert.is_critical && !was_critical)
        };
        let new = found.alerts.iter().filter(is_new).take(ALERTS_MAX.saturating_sub(firing.len()));
        let is_complete = !found.is_partial || mutants::is_enabled(Mutant::ResolveUnseen);
        let gone = firing.iter().filter(|alert| is_complete && !found.present.contains(&alert.key));
        let is_outage_untold = new.clone().any(|alert| alert.is_critical);
        // A rollback has happened, so there is no point in waiting for it to pass.
        let is_event = |alert: &&Arc<Alert>| alert.cause == format!("{:?}", ProblemCause::RolledBack);
        let mut fired = lasting(&mut self.new, new.clone().filter(|alert| !is_event(alert)), delay, now);
        let is_outage_untold = is_outage_untold && fired.is_empty();
        fired.extend(new.filter(is_event).take(BATCH_MAX - fired.len()).cloned());
        let mut resolved = lasting(&mut self.gone, gone, delay, now);

        // People stop looking when they read "resolved". So it never arrives while the next outage waits for its own message, or
        // while what it is about is down again.
        if is_outage_untold {
            resolved.clear();
        }
        resolved.retain(|alert| !alert.is_critical || !found.is_still_down(alert));
        AlertChanges { fired, resolved }
    }
}

/// Once an alert has lasted for `delay`, returns all that have for half of it: what begins together makes one message.
fn lasting<'a>(
    timers: &mut BTreeMap<String, Duration>,
    alerts: impl Iterator<Item = &'a Arc<Alert>>,
    delay: Duration,
    now: Duration,
) -> Vec<Arc<Alert>> {
    let before = std::mem::take(timers);
    let mut batch = Vec::new();
    for alert in alerts {
        let since = before.get(&alert.key).copied().unwrap_or(now);
        if timers.insert(alert.key.clone(), since).is_none()
            && since + delay / 2 <= now
            && batch.len() < BATCH_MAX
        {
            batch.push(alert.clone());
        }
    }
    if timers.values().any(|since| *since + delay <= now) { batch } else { Vec::new() }
}

#[cfg(test)]
mod tests;
