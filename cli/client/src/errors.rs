//! The errors of [`MasterClient`](crate::MasterClient), and the text of a master's error response.

use api::limits::BODY_BYTES_MAX;
use api::{BlockingDeployment, ErrorBody};
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use spec::explain::document_hints::explain;
use spec::validation::violation::Violations;

use crate::transport::connection::RequestError;

/// Why a request was not done, or may not have been. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// A master has refused the request.
    #[error(transparent)]
    Refused(ErrorResponse),
    /// Masters answer, and none of them leads with a majority.
    #[error("{0}")]
    NoLeader(String),
    /// No master answers, or none can do the request now.
    #[error("{0}")]
    Unavailable(String),
    /// A change may or may not have been made.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The server at this address has answered with something other than JSON.
    #[error("{}", foreign_answer(.0, StatusCode::OK))]
    NotJson(String),
    /// The masters are of a release before the last one.
    #[error("{}", base::releases::too_old("the cluster"))]
    TooOld,
    /// The answer is JSON, but not of the expected type.
    #[error("the master's answer cannot be read")]
    UnexpectedAnswer(#[from] serde_json::Error),
    /// What was to be uploaded could not be read, for this reason. A part of it may have been sent.
    #[error("{0}")]
    Unsent(String),
    /// The request is not valid HTTP.
    #[error(transparent)]
    Invalid(RequestError),
    /// The body has this many bytes, which masters do not accept.
    #[error(
        "the documents have {} KiB without spaces, and one request may have {} KiB: send them in parts, shorter lists or one \
         folder after the other",
        .0.div_ceil(1024),
        BODY_BYTES_MAX / 1024
    )]
    TooLarge(usize),
}

impl ClientError {
    /// Returns whether a master has refused the request with this status.
    pub fn has_status(&self, status: StatusCode) -> bool {
        matches!(self, Self::Refused(refused) if refused.status == status)
    }
}

/// An error response of a master.
#[derive(Debug, thiserror::Error)]
#[error("{}", .message.replace('\n', "; "))]
pub struct ErrorResponse {
    /// HTTP status.
    pub status: StatusCode,
    /// What is wrong. Each error of a document has a line.
    pub message: String,
    /// Whether the agent of a task is missing, and not a leader.
    pub lacks_agent: bool,
    /// Whether the master could not do the request for another reason that has nothing to do with a leader.
    pub has_leader: bool,
    /// The deployments that lock apps of a change.
    pub locks: Vec<BlockingDeployment>,
    /// See [`api::ErrorBody::grants`].
    pub grants: Vec<spec::MissingGrant>,
}

/// Describes an answer without JSON, which no master sends: another program often has port 8080.
pub(crate) fn foreign_answer(base: &str, status: StatusCode) -> String {
    format!(
        "{base} answered {status}, but not as a master does: is another program there, or a proxy? --master or \
         CLUSTERCTL_MASTER name another address"
    )
}

/// Paths of objects, and the commands that list them.
const LISTS: [(&str, &str); 11] = [
    ("/v2/apps/", "clusterctl apps"),
    ("/v2/groups/", "clusterctl apps"),
    ("/v1/status/", "clusterctl apps"),
    ("/v1/exec/", "clusterctl tasks"),
    ("/v2/queue/", "clusterctl queue"),
    ("/v2/deployments/", "clusterctl deployments"),
    ("/v1/jobs/", "clusterctl jobs"),
    ("/v2/masters/", "clusterctl masters"),
    ("/v1/policies/", "clusterctl policies show"),
    ("/v1/quotas/", "clusterctl quotas list"),
    ("/v1/secrets/", "clusterctl secrets list"),
];

/// Formats the message and the details of an error response to a request with this document, if it had one. The masters write for
/// clients of REST, so what to do next is added in commands.
pub(crate) fn error_text(
    status: StatusCode,
    body: &Value,
    document: &Value,
    method: &Method,
    path: &str,
) -> String {
    let mut line = body["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
    if let Value::String(detail) = &body["details"] {
        line = format!("{line}: {detail}");
    } else if matches!(status, StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY) {
        let errors = explain(document, body).into_iter().map(|error| error.replace('\n', " "));
        let message = Some(line.clone()).filter(|line| !Violations::is_headline(line));
        let lines: Vec<String> = message.into_iter().chain(errors).collect();
        line = if lines.is_empty() { line } else { lines.join("\n") };
    }
    let locked = locking_deployments(body);
    if let Some(BlockingDeployment { id: first, .. }) = locked.first() {
        // Verbs that have `--force` send the parameter in any case.
        let way_out = match path.contains("force=") {
            true => "--force cancels it and makes this change instead".to_owned(),
            false => format!("`clusterctl deployments cancel {first}` cancels it"),
        };
        let locked = deployment_ids(&locked);
        return format!(
            "the app is locked by deployment {locked}, which ends by itself unless a failure has stopped it: `clusterctl \
             deployments --watch` shows when to try again; {way_out}"
        );
    }
    let list = LISTS.iter().find(|(object, _)| status == StatusCode::NOT_FOUND && path.starts_with(object));
    let told = line.trim_end_matches('.');
    match list {
        _ if told == "URI not found" => "the master that was asked, or the leader, is of an earlier release that does not \
                                         have this command: upgrade the masters. `clusterctl masters` shows their releases"
            .to_owned(),
        // `PUT` creates a missing app, so the app exists and lacks the version that `rollback` has named.
        Some(_) if method == Method::PUT && path.starts_with("/v2/apps/") => {
            let app = path.trim_start_matches("/v2/apps").split('?').next().unwrap_or_default();
            format!("{told}; `clusterctl releases list {app}` lists what there is")
        }
        Some((_, command)) if !told.contains(command) => format!("{told}; `{command}` lists what there is"),
        // It is not stopped, or has no canaries to promote.
        None if status == StatusCode::CONFLICT
            && (path.starts_with("/v2/deployments/") || path.ends_with("/promote")) =>
        {
            format!("{told}; `clusterctl deployments` says what each one waits for")
        }
        None if status == StatusCode::INTERNAL_SERVER_ERROR => {
            format!("{told}; the log of the master may say why")
        }
        _ => line,
    }
}

/// Returns the deployments that an error response names because they lock an app.
pub(crate) fn locking_deployments(body: &Value) -> Vec<BlockingDeployment> {
    ErrorBody::deserialize(body).unwrap_or_default().deployments
}

/// Lists the ids of deployments.
pub fn deployment_ids(deployments: &[BlockingDeployment]) -> String {
    deployments.iter().map(|deployment| deployment.id.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_error_of_a_document_has_a_line() {
        let details = json!([
            {"path": "/id", "errors": ["must not be root"]},
            {"path": "/args", "errors": ["error.expected.jsarray"]},
        ]);
        let body = json!({"message": "Object is not valid", "details": details});
        let (status, document) = (StatusCode::UNPROCESSABLE_ENTITY, json!({"command": "x"}));
        let message = error_text(status, &body, &document, &Method::PUT, "/v2/apps/");
        let lines = [
            "in place of `command` write `cmd`",
            "/id: must not be root",
            "/args: has to be a list, such as `[\"serve\"]`",
        ];
        assert_eq!(message, lines.join("\n"));
    }

    #[test]
    fn an_error_response_names_the_next_command() {
        let locked = json!({"message": "Override with '?force=true'.", "deployments": [{"id": "d1"}]});
        let told = |path| error_text(StatusCode::CONFLICT, &locked, &Value::Null, &Method::POST, path);
        let expected = "the app is locked by deployment d1, which ends by itself unless a failure has stopped it: `clusterctl \
                        deployments --watch` shows when to try again; ";
        assert_eq!(
            told("/v2/apps/a?force=false"),
            format!("{expected}--force cancels it and makes this change instead")
        );
        assert_eq!(
            told("/v2/tasks/delete?scale=true"),
            format!("{expected}`clusterctl deployments cancel d1` cancels it")
        );
        let missing = |message: &str, method: Method, path| {
            error_text(StatusCode::NOT_FOUND, &json!({"message": message}), &Value::Null, &method, path)
        };
        assert_eq!(
            missing("App '/a' does not exist", Method::GET, "/v1/status/a"),
            "App '/a' does not exist; `clusterctl apps` lists what there is"
        );
        let version =
            missing("App '/a' does not exist in version 2020", Method::PUT, "/v2/apps/a?force=false");
        assert!(version.ends_with("; `clusterctl releases list /a` lists what there is"), "{version}");
        for (path, list) in [("/v1/exec/t.1?command=sh", "tasks"), ("/v2/queue/a/delay", "queue")] {
            let missing = missing("It does not exist.", Method::GET, path);
            assert_eq!(missing, format!("It does not exist; `clusterctl {list}` lists what there is"));
        }
        let unknown = missing("URI not found", Method::GET, "/v1/status/a");
        assert!(unknown.contains("is of an earlier release"), "{unknown}");
        let secret = "There is no secret 'a': `clusterctl secrets list` shows all";
        assert_eq!(missing(secret, Method::DELETE, "/v1/secrets/a"), secret);
        let running = json!({"message": "Deployment d1 is not stopped"});
        let path = "/v2/deployments/d1/retry";
        let running = error_text(StatusCode::CONFLICT, &running, &Value::Null, &Method::POST, path);
        assert!(running.ends_with("; `clusterctl deployments` says what each one waits for"), "{running}");
    }
}
