//! Decides what a channel is told: the difference between the problems that have lasted and those that it knows of. The latter
//! are replicated, so a new leader only starts its timers anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::ids::{GroupId, JobId};
use base::limits::ALERTS_MAX;
use base::time::Timestamp;
use mutants::Mutant;
use state::{Alert, AlertChanges, State};

use crate::problems::{Problem, ProblemCause, ProblemKind, Severity, group_by_cause};

/// Alerts that fire, and that are resolved, in one message. It has to fit in a log entry.
const BATCH_MAX: usize = 50;
/// Longest reason, and longest list of what is affected.
const TEXT_BYTES_MAX: usize = 600;

/// The result of one check for problems.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// What is worth a message, worst first.
    pub alerts: Vec<Arc<Alert>>,
    /// The keys of all that is not over, also if it is silenced or follows from something else.
    pub present: BTreeSet<String>,
    /// Whether the leader has yet to hear from agents, so that a missing problem means nothing.
    pub is_partial: bool,
}

impl Findings {
    /// Returns one alert for each cause of trouble in a group. `state` and `problems` are those that its tokens see.
    pub fn by_cause(state: &State, problems: &[Problem], group: &GroupId, now: Timestamp) -> Self {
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
            names.remove(&one.cause.name);
            let more = (one.effects_left_out > 0).then(|| format!("and {} more", one.effects_left_out));
            let affects = one_line(&Vec::from_iter(names.into_iter().chain(more)).join(", "));
            found.alerts.push(Arc::new(Alert {
                is_critical: worst == Severity::Critical,
                affects,
                ..alert(&one.cause)
            }));
        }
        found
    }

    /// Returns one alert for each problem that belongs on a timeline.
    pub fn by_path(problems: &[Problem]) -> Self {
        let matters =
            |problem: &&Problem| problem.severity != Severity::Notice && subject(problem).starts_with('/');
        let alerts = problems.iter().filter(matters).take(ALERTS_MAX).map(alert).map(Arc::new).collect();
        Self { alerts, ..Self::of(problems, matters) }
    }

    fn of(problems: &[Problem], matters: impl Fn(&&Problem) -> bool) -> Self {
        let is_partial = problems
            .iter()
            .any(|problem| matches!(problem.cause, ProblemCause::AgentsAwaited | ProblemCause::CutOff));
        Self { alerts: Vec::new(), present: problems.iter().filter(matters).map(key).collect(), is_partial }
    }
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
    format!("{}:{}:{}", cause_name(problem), subject(problem), problem.agent)
}

fn alert(problem: &Problem) -> Alert {
    Alert {
        key: key(problem),
        cause: cause_name(problem),
        subject: subject(problem),
        is_critical: problem.severity == Severity::Critical,
        summary: problem.cause.text().to_owned(),
        reason: one_line(&problem.reason.to_string()),
        affects: String::new(),
        command: problem.command.clone(),
        page: match problem.kind {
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
        AlertChanges {
            fired: lasting(&mut self.new, new, delay, now),
            resolved: lasting(&mut self.gone, gone, delay, now),
        }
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
