//! Builds responses. `pipeline::headers` adds the headers that every response has.

use api::{DeploymentResult, ErrorBody};
use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use base::ids::DeploymentId;
use base::time::Timestamp;
use serde::Serialize;
use spec::validation::violation::Violation;
use state::{Deploy, State};
use transfer::TransferBody;
use views::documents::warnings::{WARNINGS_MAX, warning_text};
use views::json::change_plan::TriedChange;
use views::request::embed::FieldSet;

/// A change that the state has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AcceptedDeployment {
    /// Id of the deployment that carries out the change.
    pub id: DeploymentId,
    /// Version of the changed definitions.
    pub version: Timestamp,
    /// Sentences about consequences that the user may not expect.
    pub warnings: Vec<String>,
    /// What a change of groups removes.
    pub removal: Option<RemovedByChange>,
    /// Whether it has a log entry. A request that changes nothing gets none.
    pub is_logged: bool,
}

/// The apps that a change removes, and the tasks that it ends without others in their place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RemovedByChange {
    apps: usize,
    tasks: u64,
}

impl RemovedByChange {
    /// Counts what a change removes from a state.
    pub fn of(state: &State, change: &Deploy) -> Self {
        let removed = change.remove.iter().filter_map(|app| state.app(app));
        let removed_tasks: u64 = removed.map(|entry| u64::from(entry.task_summary.total)).sum();
        Self { apps: change.remove.len(), tasks: removed_tasks + state.surplus_tasks(change) }
    }
}

impl AcceptedDeployment {
    /// Creates one without warnings.
    pub fn new(id: DeploymentId, version: Timestamp) -> Self {
        Self { id, version, warnings: Vec::new(), removal: None, is_logged: true }
    }
}

/// Number of headers that a response to a change has.
const HEADERS_TYPICAL: usize = 10;

/// Builds a response without headers.
pub(crate) fn plain(status: StatusCode, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().reserve(HEADERS_TYPICAL);
    response
}

/// Builds a response with a stream of bytes, which browsers do not interpret.
pub(crate) fn download(content_type: &'static str, body: TransferBody) -> Response {
    let response = with_header(plain(StatusCode::OK, Body::new(body)), header::CONTENT_TYPE, content_type);
    with_header(response, header::X_CONTENT_TYPE_OPTIONS, "nosniff")
}

/// Builds a JSON response.
pub(crate) fn json<T: Serialize + ?Sized>(status: StatusCode, value: &T) -> Response {
    let Ok(body) = serde_json::to_vec(value) else {
        return json(
            StatusCode::INTERNAL_SERVER_ERROR,
            &ErrorBody { message: "the response could not be serialized".to_owned(), ..ErrorBody::default() },
        );
    };
    let mut response = plain(status, body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Builds a JSON response with status 200.
pub(crate) fn ok<T: Serialize + ?Sized>(value: &T) -> Response {
    json(StatusCode::OK, value)
}

/// Builds Marathon's `DeploymentResult` with its `Marathon-Deployment-Id` header.
pub(crate) fn deployment(status: StatusCode, accepted: AcceptedDeployment) -> Response {
    let result = DeploymentResult { version: accepted.version, deployment_id: accepted.id.to_string() };
    with_deployment_id(json(status, &result), accepted)
}

/// Header that says how many apps a change of groups removes, and how many tasks end without others in their place.
const STOPS: HeaderName = HeaderName::from_static("x-gantry-stops");

/// Adds `Marathon-Deployment-Id`, and what the change removes and may cause.
pub(crate) fn with_deployment_id(response: Response, accepted: AcceptedDeployment) -> Response {
    let name = HeaderName::from_static("marathon-deployment-id");
    let mut response = with_header(response, name, &accepted.id.to_string());
    if let Some(removal) = accepted.removal {
        response = with_removal(response, removal);
    }
    accepted.warnings.iter().fold(response, |response, text| with_warning(response, text))
}

/// Adds what a change of groups removes, or would remove.
fn with_removal(response: Response, RemovedByChange { apps, tasks }: RemovedByChange) -> Response {
    with_header(response, STOPS, &format!("apps={apps}, tasks={tasks}"))
}

/// The answer to a dry run.
pub(crate) fn dry_run(tried: TriedChange, removal: RemovedByChange, fields: FieldSet) -> Response {
    with_removal(ok(&tried.into_dry_run(fields)), removal)
}

/// Adds a `Warning` with the code 299, as the API server of Kubernetes does. Characters that a header cannot
/// hold are written as `\u{..}`.
pub(crate) fn with_warning(mut response: Response, text: &str) -> Response {
    let quoted = text.chars().map(|c| match c {
        '"' | '\\' => format!("\\{c}"),
        ' '..='~' => c.to_string(),
        _ => format!("\\{}", c.escape_unicode()),
    });
    let value = format!("299 - \"{}\"", quoted.collect::<String>());
    if let Ok(value) = HeaderValue::from_str(&value) {
        response.headers_mut().append(header::WARNING, value);
    }
    response
}

/// Adds the first [`WARNINGS_MAX`] warnings.
pub(crate) fn with_warnings(response: Response, warnings: &[String]) -> Response {
    warnings.iter().take(WARNINGS_MAX).fold(response, |response, text| with_warning(response, text))
}

/// Names the fields of a document that have no effect, or another one than they seem to.
pub(crate) fn with_warned_fields(response: Response, fields: &[Violation]) -> Response {
    fields.iter().fold(response, |response, field| with_warning(response, &warning_text(field)))
}

/// Adds a header. A value that is not valid in a header is left out.
pub(crate) fn with_header(mut response: Response, name: HeaderName, value: &str) -> Response {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
    response
}
