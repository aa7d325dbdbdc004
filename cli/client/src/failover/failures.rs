//! Combines the failures of several masters for one request into one error line with a remedy. It does no
//! I/O.

use std::collections::BTreeMap;

use super::retry::RequestFailure;
use crate::errors::ClientError;
use crate::transport::problem::ConnectionProblem;

/// The failures of one request, collected over all masters that were tried.
#[derive(Debug, Default)]
pub(crate) struct FailoverErrors {
    /// The latest error response of a master that asked for a retry.
    last_refusal: Option<String>,
    /// Whether the latest error response was about the agent of a task.
    lacks_agent: bool,
    /// Whether the latest error response had another reason that has nothing to do with a leader.
    has_leader: bool,
    /// The masters that have not answered, with the problem of the connection. `None` if a master accepted the request.
    unanswered: BTreeMap<String, Option<ConnectionProblem>>,
}

impl FailoverErrors {
    /// Adds the failure of the master at `base`.
    pub fn record(&mut self, base: String, failure: RequestFailure, error: &ClientError) {
        match failure {
            RequestFailure::RetryAfter(_) | RequestFailure::OutcomeUnknown => {
                self.unanswered.remove(&base);
                self.last_refusal = Some(error.to_string());
                self.lacks_agent = matches!(error, ClientError::Refused(refusal) if refusal.lacks_agent);
                self.has_leader = matches!(error, ClientError::Refused(refusal) if refusal.has_leader);
            }
            RequestFailure::NoConnection(problem) => {
                self.unanswered.insert(base, Some(problem));
            }
            RequestFailure::NoResponse => {
                self.unanswered.insert(base, None);
            }
        }
    }

    /// Returns what the program does until a master can do the request.
    pub fn waiting(&self) -> &'static str {
        match (self.lacks_agent, self.has_leader) {
            (true, _) => "waiting for the agent of the task",
            (_, true) => "trying again",
            _ => "waiting for a leader",
        }
    }

    /// Returns a short summary for the progress line.
    pub fn summary(&self) -> String {
        self.last_refusal.clone().unwrap_or_else(|| format!("no answer from {}", self.unanswered_list()))
    }

    /// Lists the masters that have not answered, each with the reason: `http://10.0.0.1:8080 (connection refused)`.
    fn unanswered_list(&self) -> String {
        let masters = self.unanswered.iter();
        let named =
            masters.map(|(base, problem)| format!("{base} ({})", ConnectionProblem::reason(*problem)));
        named.collect::<Vec<_>>().join(", ")
    }

    /// Returns the masters that are of no cluster that the user trusts.
    pub fn untrusted(&self) -> impl Iterator<Item = &str> {
        let untrusted = Some(ConnectionProblem::Untrusted);
        self.unanswered
            .iter()
            .filter(move |(_, problem)| **problem == untrusted)
            .map(|(base, _)| base.as_str())
    }

    /// Returns the error that ends the request.
    pub(crate) fn to_error(&self) -> ClientError {
        const CURE: &str = "A majority of the masters has to run and to reach each other; \
                            `clusterctl masters` shows which do not. If it is gone for good, run `clusterctl masters recover`";
        if let Some(message) = self.last_refusal.as_ref().filter(|_| self.lacks_agent || self.has_leader) {
            return ClientError::Unavailable(message.clone());
        }
        match self.last_refusal.as_ref().map(|message| message.trim_end_matches('.')) {
            Some(message) if self.unanswered.is_empty() => {
                ClientError::NoLeader(format!("{message}. {CURE}"))
            }
            Some(message) => {
                ClientError::NoLeader(format!("{message}; no answer from {}. {CURE}", self.unanswered_list()))
            }
            None => {
                // Of several problems, that of a master which runs is explained first.
                let advice = ConnectionProblem::advice(self.unanswered.values().min().copied().flatten());
                ClientError::Unavailable(format!("no master answers at {}: {advice}", self.unanswered_list()))
            }
        }
    }
}

/// Returns the error of a change that may or may not have been made. `path` is the path of the request.
pub fn outcome_unknown(error: &ClientError, path: &str) -> ClientError {
    let error = error.to_string();
    let error = error.trim_end_matches('.');
    let verbs = match path.starts_with("/v1/jobs") {
        true => "`clusterctl jobs` and `clusterctl runs JOB`",
        false => "`clusterctl apps` and `clusterctl deployments`",
    };
    // Masters that know it say it themselves.
    let unknown = match error.ends_with("may or may not have taken effect") {
        true => "",
        false => ": the change may or may not have been made",
    };
    ClientError::OutcomeUnknown(format!("{error}{unknown}. Check with {verbs} before you repeat it"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hyper::StatusCode;

    use super::*;
    use crate::errors::ErrorResponse;

    #[test]
    fn that_the_outcome_is_unknown_is_said_once() {
        for message in ["It timed out. The change may or may not have taken effect.", "It timed out"] {
            let told = outcome_unknown(&ClientError::Unavailable(message.to_owned()), "/v2/apps").to_string();
            assert_eq!(told.matches("may or may not").count(), 1, "{told}");
            assert!(told.contains("`clusterctl deployments`"), "{told}");
        }
    }

    #[test]
    fn an_error_that_has_nothing_to_do_with_a_leader_names_none() {
        let refused = |has_leader| {
            let (status, message) = (StatusCode::SERVICE_UNAVAILABLE, "Too much to do".to_owned());
            let refusal = ErrorResponse {
                status,
                message,
                lacks_agent: false,
                has_leader,
                locks: Vec::new(),
                grants: Vec::new(),
            };
            let mut errors = FailoverErrors::default();
            errors.record(
                "a".to_owned(),
                RequestFailure::RetryAfter(Duration::ZERO),
                &ClientError::Refused(refusal),
            );
            (errors.waiting(), matches!(errors.to_error(), ClientError::NoLeader(_)))
        };
        assert_eq!(refused(true), ("trying again", false));
        assert_eq!(refused(false), ("waiting for a leader", true));
    }

    #[test]
    fn the_error_covers_all_masters() {
        let later = RequestFailure::RetryAfter(Duration::from_secs(1));
        let combined = |failures: &[(&str, RequestFailure, &str)]| {
            let mut errors = FailoverErrors::default();
            for (base, failure, message) in failures {
                errors.record((*base).to_owned(), *failure, &ClientError::Unavailable((*message).to_owned()));
            }
            errors.to_error().to_string()
        };
        let cure = "A majority of the masters has to run and to reach each other; \
                    `clusterctl masters` shows which do not. If it is gone for good, run `clusterctl masters recover`";
        let refused = RequestFailure::NoConnection(ConnectionProblem::Refused);
        let no_answer = "it accepted the request and did not answer";
        for (failures, expected) in [
            (&[("a", later, "Nobody leads")][..], format!("Nobody leads. {cure}")),
            (
                &[("a", later, "Nobody leads"), ("b", refused, ""), ("c", RequestFailure::NoResponse, "")],
                format!("Nobody leads; no answer from b (connection refused), c ({no_answer}). {cure}"),
            ),
            (&[("b", refused, ""), ("b", later, "Nobody leads")], format!("Nobody leads. {cure}")),
            (
                &[("a", refused, ""), ("b", RequestFailure::NoResponse, "")],
                format!(
                    "no master answers at a (connection refused), b ({no_answer}): its log may say why, and --master names \
                     another master"
                ),
            ),
        ] {
            assert_eq!(combined(failures), expected);
        }
        let away = RequestFailure::NoConnection(ConnectionProblem::Unreachable);
        let dead = combined(&[("a", refused, ""), ("b", away, "")]);
        let expected = "no master answers at a (connection refused), b (not reachable): is it running?";
        assert!(dead.starts_with(expected), "{dead}");
    }
}
