//! Decides which lines the leader logs about problems: one when a problem has lasted for a moment, one when it has been
//! over for a while. A person is woken by such lines, so an app that fails once and runs again causes none. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Problem, ProblemCause, Severity};

/// A problem is logged when it has lasted for this long.
const BEGIN_AFTER: Duration = Duration::from_secs(10);
/// A problem has ended when it was not seen for this long, or when it has begun again since it was last seen.
const END_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of beginnings that are logged at once, the worst first. The others follow with the next check.
const BEGINNINGS_MAX: usize = 50;

/// The problems that were seen lately. A new leader begins without any, and logs those that it finds.
#[derive(Debug, Default)]
pub struct ProblemLog(BTreeMap<ProblemKey, SeenProblem>);

/// What identifies a problem from check to check, while its reason changes.
type ProblemKey = (ProblemCause, String, String);

#[derive(Debug)]
struct SeenProblem {
    problem: Problem,
    first_seen: Duration,
    last_seen: Duration,
    /// Whether the last check has not found it.
    is_gone: bool,
    /// The cause that was logged. An agent that does not answer is declared lost later, which is logged as well.
    logged: Option<ProblemCause>,
}

/// A line of the log.
#[derive(Clone, Debug, PartialEq)]
pub enum ProblemChange {
    /// The problem has begun, or has become another one.
    Begins(Problem),
    /// The problem is over.
    Ends(Problem),
}

impl ProblemLog {
    /// Returns what to log at the time `now`, by a clock that cannot be set, when there are these problems.
    pub fn update(&mut self, problems: Vec<Problem>, now: Duration) -> Vec<ProblemChange> {
        let mut changes = Vec::new();
        for problem in problems.into_iter().filter(is_logged) {
            let new = || SeenProblem {
                problem: problem.clone(),
                first_seen: now,
                last_seen: now,
                is_gone: false,
                logged: None,
            };
            let seen = self.0.entry(key(&problem)).or_insert_with(new);
            // The times of others, such as a full disk, are not known here. They may come and go all the time.
            if seen.is_gone && problem.since > seen.problem.since {
                let earlier = std::mem::replace(seen, new());
                changes.extend(earlier.logged.map(|_| ProblemChange::Ends(earlier.problem)));
            }
            (seen.problem, seen.last_seen) = (problem, now);
            let is_new = seen.logged != Some(seen.problem.cause);
            if is_new && now.saturating_sub(seen.first_seen) >= BEGIN_AFTER && changes.len() < BEGINNINGS_MAX
            {
                seen.logged = Some(seen.problem.cause);
                changes.push(ProblemChange::Begins(seen.problem.clone()));
            }
        }
        self.0.retain(|_, seen| {
            seen.is_gone = seen.last_seen < now;
            let is_over = match seen.logged {
                Some(_) => now.saturating_sub(seen.last_seen) >= END_AFTER,
                None => seen.is_gone,
            };
            if is_over && seen.logged.is_some() {
                changes.push(ProblemChange::Ends(seen.problem.clone()));
            }
            !is_over
        });
        changes
    }
}

/// Whether a person has to know of the problem. An agent that was drained and is lost is only a notice in `status`, but its
/// machine is gone.
fn is_logged(problem: &Problem) -> bool {
    problem.severity != Severity::Notice || problem.cause == ProblemCause::AgentLost
}

fn key(problem: &Problem) -> ProblemKey {
    let cause = match problem.cause {
        ProblemCause::AgentLost => ProblemCause::AgentSilent,
        cause => cause,
    };
    (cause, problem.name.clone(), problem.agent.clone())
}

#[cfg(test)]
mod tests {
    use base::time::Timestamp;

    use super::*;
    use crate::problems::{ProblemKind, no_leader};

    fn problem(cause: ProblemCause, name: &str) -> Problem {
        Problem { cause, kind: ProblemKind::Agent, ..no_leader(name) }
    }

    /// Returns what is logged at these seconds, with the problems that there are then.
    fn lines(checks: &[(u64, &[(ProblemCause, &str)])]) -> Vec<String> {
        let mut log = ProblemLog::default();
        let mut lines = Vec::new();
        for (second, problems) in checks {
            let problems = problems.iter().map(|(cause, name)| problem(*cause, name)).collect();
            let changes = log.update(problems, Duration::from_secs(*second));
            lines.extend(changes.into_iter().map(|change| match change {
                ProblemChange::Begins(problem) => format!("{second}: {:?} {}", problem.cause, problem.name),
                ProblemChange::Ends(problem) => {
                    format!("{second}: end of {:?} {}", problem.cause, problem.name)
                }
            }));
        }
        lines
    }

    #[test]
    fn a_problem_is_logged_once_and_when_it_is_over() {
        use ProblemCause::{App, Disk};
        let both: &[_] = &[(App, "/web"), (Disk, "n1")];
        let checks: [(u64, &[_]); 8] = [
            (0, both),
            (5, both),
            (10, both),
            (15, both),
            (20, &both[1..]),
            (40, both),
            (50, &[]),
            (110, &[]),
        ];
        let mut found = lines(&checks);
        found.sort();
        assert_eq!(found, ["10: App /web", "10: Disk n1", "110: end of App /web", "110: end of Disk n1"]);
    }

    /// There was no line about the second one.
    #[test]
    fn an_outage_soon_after_another_one_is_logged_too() {
        let mut log = ProblemLog::default();
        let checks = [
            (0, Some(0)),
            (10, Some(0)),
            (15, None),
            (20, Some(0)),
            (25, None),
            (30, Some(27)),
            (40, Some(27)),
        ];
        let logged = checks.map(|(second, since)| {
            let since = since.map(|since| Timestamp::from_millis(since * 1000));
            let problem = since.map(|_| Problem { since, ..problem(ProblemCause::App, "/web") });
            let changes = log.update(problem.into_iter().collect(), Duration::from_secs(second));
            changes.iter().map(|change| matches!(change, ProblemChange::Begins(_))).collect::<Vec<_>>()
        });
        assert_eq!(logged, [vec![], vec![true], vec![], vec![], vec![], vec![false], vec![true]]);
    }

    #[test]
    fn a_short_problem_is_not_logged() {
        let app: &[_] = &[(ProblemCause::App, "/web")];
        assert_eq!(lines(&[(0, app), (5, &[]), (10, app), (15, app), (100, &[])]), [""; 0]);
    }

    #[test]
    fn an_agent_that_is_lost_later_is_logged_twice_and_ends_once() {
        use ProblemCause::{AgentLost, AgentSilent};
        let checks: [(u64, &[_]); 5] = [
            (0, &[(AgentSilent, "n1")]),
            (10, &[(AgentSilent, "n1")]),
            (80, &[(AgentLost, "n1")]),
            (85, &[]),
            (200, &[]),
        ];
        assert_eq!(lines(&checks), ["10: AgentSilent n1", "80: AgentLost n1", "200: end of AgentLost n1"]);
    }

    #[test]
    fn of_very_many_problems_some_are_logged_with_each_check() {
        let names: Vec<String> = (0..BEGINNINGS_MAX + 1).map(|number| format!("n{number:03}")).collect();
        let all: Vec<_> = names.iter().map(|name| (ProblemCause::AgentSilent, name.as_str())).collect();
        assert_eq!(lines(&[(0, &all), (10, &all)]).len(), BEGINNINGS_MAX);
        assert_eq!(lines(&[(0, &all), (10, &all), (15, &all)]).len(), BEGINNINGS_MAX + 1);
    }
}
