//! Remembers since when a master or an agent has a problem whose beginning is in no record, such as a master that does not
//! answer, and since when an app has one whose cause has changed meanwhile. A new leader begins anew. Pure.

use std::collections::BTreeMap;

use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Problem, ProblemCause, ProblemKind};

/// When each of these problems has begun, or when the leader has first seen it. The leader sends this to other masters for their
/// pages, so its form stays as it is (`rest::pages::leader_data`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemTimes(BTreeMap<String, Timestamp>);

impl ProblemTimes {
    /// Returns the times after a check at `now` has found these problems. Those that are over are forgotten.
    pub fn updated(&self, found: &[Problem], now: Timestamp) -> Self {
        let is_kept = |problem: &&Problem| match problem.kind {
            ProblemKind::Master | ProblemKind::Agent => problem.since.is_none(),
            kind => kind == ProblemKind::App,
        };
        let times = found.iter().filter(is_kept).map(|problem| {
            let (key, since) = (key(problem), problem.since.unwrap_or(now));
            let since = self.0.get(&key).map_or(since, |before| since.min(*before));
            (key, since)
        });
        Self(times.collect())
    }

    /// Adds to a problem since when it is there, if it does not say so itself or was there before.
    pub fn complete(&self, problem: &mut Problem) {
        problem.since = self.0.get(&key(problem)).copied().into_iter().chain(problem.since).min();
    }

    /// Returns the times without those of apps: not every client may see the names of these.
    pub fn without_apps(&self) -> Self {
        let others = self.0.iter().filter(|(key, _)| !key.starts_with(ProblemCause::App.text()));
        Self(others.map(|(key, since)| (key.clone(), *since)).collect())
    }
}

/// Returns what identifies a problem from check to check, while its reason changes. An app that serves nothing any more has
/// another problem than before.
fn key(problem: &Problem) -> String {
    let key = format!("{} {} {}", problem.cause.text(), problem.name, problem.agent);
    match problem.kind {
        ProblemKind::App => format!("{key} {:?}", problem.severity),
        // Masters of other versions look for the same key.
        _ => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problems::no_leader;
    use crate::reasons::ProblemReason;

    #[test]
    fn a_problem_without_a_recorded_beginning_is_there_since_it_was_first_found() {
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let away = |reason: &str| Problem {
            cause: ProblemCause::MasterUnreachable,
            reason: ProblemReason::MasterUnreachable { disk: Some(reason.to_owned()) },
            ..no_leader("m2")
        };
        let recorded = Problem { since: Some(at(1)), ..no_leader("m3") };
        let mut times = ProblemTimes::default();
        for (second, mut found, expected) in [
            (10, vec![away("12 s"), recorded], vec![Some(at(10)), Some(at(1))]),
            (15, vec![away("17 s")], vec![Some(at(10))]),
            (20, vec![], vec![]),
            (25, vec![away("1 s")], vec![Some(at(25))]),
        ] {
            times = times.updated(&found, at(second));
            found.iter_mut().for_each(|problem| times.complete(problem));
            assert_eq!(found.iter().map(|problem| problem.since).collect::<Vec<_>>(), expected, "{second}");
        }
    }

    /// It began anew when the agent of the app was declared lost.
    #[test]
    fn the_problem_of_an_app_keeps_its_beginning_until_it_is_over() {
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let mut times = ProblemTimes::default();
        for (second, since, expected) in
            [(10, Some(5), Some(5)), (15, Some(14), Some(5)), (20, None, None), (25, Some(24), Some(24))]
        {
            let (cause, kind) = (ProblemCause::App, ProblemKind::App);
            let found =
                since.map(|since| Problem { cause, kind, since: Some(at(since)), ..no_leader("/web") });
            let mut found: Vec<Problem> = found.into_iter().collect();
            times = times.updated(&found, at(second));
            found.iter_mut().for_each(|problem| times.complete(problem));
            assert_eq!(found.first().and_then(|problem| problem.since), expected.map(at), "{second}");
        }
        assert_eq!(times.without_apps(), ProblemTimes::default());
    }
}
