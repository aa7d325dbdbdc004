//! Errors of the API, with Marathon's status codes and texts where it has them (marathon.md section 3). They
//! contain no internal details.

use api::{BlockingDeployment, ErrorBody, ErrorDetails, FieldErrors};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::Response;
use base::ids::JobId;
use base::time::Timestamp;
use diagnosis::changes::deployment_conflicts::LockHolder;
use master::certificates::CreateError;
use master::context::{CommandError, MembershipError};
use serde_json::{Value, json};
use spec::explain::document_hints::explain;
use spec::validation::violation::{OTHER_ERRORS_MESSAGE, Violation, Violations};
use spec::wire::StreamError;
use state::{AccessRefusal, GroupRefusal, JobRefusal, RefusalReason, SharedLimit, TrustRefusal};
use transfer::TransferError;
use views::request::embed::FieldSet;

use crate::responses::response;

/// A response with an error status.
#[derive(Debug)]
pub(crate) struct ApiError {
    status: StatusCode,
    body: Box<ErrorBody>,
    /// Nothing was changed, and the same request may succeed later.
    is_retryable: bool,
    /// Nothing was changed, because this master does not lead.
    not_leader: bool,
    /// Nothing was done, because the agent of the task cannot be asked now.
    lacks_agent: bool,
    /// Nothing was done now, for a reason that a leader does not remove.
    try_later: bool,
    /// The methods that the resource has, for a 405.
    allowed_methods: Box<str>,
    /// The deployments that lock apps of a refused change. The body has their ids, as in Marathon.
    lock_holders: Box<[LockHolder]>,
    /// See [`ErrorBody::grants`], which Marathon's clients must not get.
    grants: Vec<spec::MissingGrant>,
}

/// The result of a handler, or of a part of one.
pub(crate) type ApiResult<T = Response> = Result<T, ApiError>;

/// Header of an error response because the agent of a task cannot be asked now. `clusterctl` then does not say that it waits
/// for a leader.
const AGENT_MISSING: HeaderName = HeaderName::from_static("x-gantry-agent-missing");

/// Header of a 503 whose reason is not that a leader is missing, but that there is too much to do, for example. `clusterctl` then
/// does not say that it waits for a leader.
pub(crate) const TRY_LATER: HeaderName = HeaderName::from_static("x-gantry-try-later");
/// Header of a 503 between masters: the master that was asked does not lead, and the sender has to find the
/// leader again.
pub(crate) const NOT_LEADING: HeaderName = HeaderName::from_static("x-gantry-not-leading");

const LOCKED: &str = "App is locked by one or more deployments. Override with the option '?force=true'. \
                      View details at '/v2/deployments/<DEPLOYMENT_ID>'.";

impl ApiError {
    fn message(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            body: Box::new(ErrorBody { message: message.into(), ..ErrorBody::default() }),
            is_retryable: false,
            not_leader: false,
            lacks_agent: false,
            try_later: false,
            allowed_methods: Box::default(),
            lock_holders: Box::default(),
            grants: Vec::new(),
        }
    }

    fn with(mut self, complete: impl FnOnce(&mut ErrorBody)) -> Self {
        complete(&mut self.body);
        self
    }

    /// 404 of a read, with an empty `details`.
    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::not_found_by_change(message).with(|body| body.details = Some(ErrorDetails::Fields(Vec::new())))
    }

    /// 404 of a change, without `details`.
    pub(crate) fn not_found_by_change(message: impl Into<String>) -> Self {
        Self::message(StatusCode::NOT_FOUND, message)
    }

    /// 404 for an app that does not exist.
    pub(crate) fn no_app(id: &str) -> Self {
        Self::not_found(format!("App '{id}' does not exist"))
    }

    /// 404 for a version that the app does not have.
    pub fn no_version(id: &str, version: Timestamp) -> Self {
        Self::not_found(format!("App '{id}' does not exist in version {version}"))
    }

    /// 404 for a task that does not exist.
    pub(crate) fn no_task(id: &str) -> Self {
        Self::not_found(format!("Task '{id}' does not exist"))
    }

    /// 400.
    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::message(StatusCode::BAD_REQUEST, message)
    }

    /// 431.
    pub(crate) fn head_too_large(message: impl Into<String>) -> Self {
        Self::message(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, message)
    }

    /// 401.
    pub fn unauthenticated(message: impl Into<String>) -> Self {
        Self::message(StatusCode::UNAUTHORIZED, message)
    }

    /// 403.
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::message(StatusCode::FORBIDDEN, message)
    }

    /// 409.
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::message(StatusCode::CONFLICT, message)
    }

    /// 422 for an invalid argument.
    pub(crate) fn unprocessable(message: impl Into<String>) -> Self {
        Self::message(StatusCode::UNPROCESSABLE_ENTITY, message)
    }

    /// Adds to the refusal of an invalid document its errors in words, and what to write instead, for people who see the error as
    /// it is.
    pub(crate) fn with_hints(mut self, document: &Value) -> Self {
        if matches!(self.status, StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY) {
            self.body.hints = Some(explain(document, &json!(self.body)));
            self.body.grants.append(&mut self.grants);
        }
        self
    }

    /// Returns the message and what is wrong with each field of `document`, in words.
    pub fn lines(&self, document: &Value) -> Vec<String> {
        let message = Some(self.text()).filter(|message| !Violations::is_headline(message));
        message.into_iter().chain(explain(document, &json!(self.body))).collect()
    }

    /// Adds to the errors of the fields of an app which one it is, since the document has several.
    pub fn of_app(mut self, id: &str) -> Self {
        if let Some(ErrorDetails::Fields(details)) = &mut self.body.details {
            details.push(FieldErrors { path: id.to_owned(), errors: vec![OTHER_ERRORS_MESSAGE.to_owned()] });
        }
        self
    }

    /// 400 for a body that is not JSON; `details` is the parser's message.
    pub(crate) fn invalid_json(parser: impl Into<String>) -> Self {
        Self::bad_request("Invalid JSON")
            .with(|body| body.details = Some(ErrorDetails::Parser(parser.into())))
    }

    /// 400 for a missing body.
    pub(crate) fn missing_body() -> Self {
        Self::invalid_json("No content to map due to end-of-input")
            .with(|body| body.message = "Please specify data in JSON format".to_owned())
    }

    /// 413.
    pub(crate) fn body_too_large(limit: usize) -> Self {
        Self::message(StatusCode::PAYLOAD_TOO_LARGE, format!("The body is larger than {limit} bytes"))
    }

    /// 406.
    pub(crate) fn not_acceptable() -> Self {
        Self::message(StatusCode::NOT_ACCEPTABLE, "Not Acceptable")
    }

    /// 415.
    pub(crate) fn unsupported_media_type() -> Self {
        Self::message(StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported Media Type")
    }

    /// 405 for a resource that has only these methods.
    pub(crate) fn method_not_allowed(methods: String) -> Self {
        Self {
            allowed_methods: methods.into(),
            ..Self::message(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")
        }
    }

    /// 405 of the event stream, which Marathon's servlet words differently.
    pub(crate) fn not_event_stream() -> Self {
        let message = "HTTP method GET is not supported by this URL";
        Self { allowed_methods: "GET, HEAD".into(), ..Self::message(StatusCode::METHOD_NOT_ALLOWED, message) }
    }

    /// 404 for a path that the API does not have. Marathon returns 500, and its Go client takes a master that
    /// returns that for dead.
    pub(crate) fn unknown_route() -> Self {
        Self::message(StatusCode::NOT_FOUND, "URI not found")
    }

    /// 412 for a resource that is not in the version that the client has seen.
    pub fn modified(message: impl Into<String>) -> Self {
        Self::message(StatusCode::PRECONDITION_FAILED, message)
    }

    /// 404 for a path or a method that Metronome's API does not have.
    pub(crate) fn unknown_job_route(path: &str) -> Self {
        Self::not_found_by_change("Unknown route.").with(|body| body.request_path = Some(path.to_owned()))
    }

    /// Gives the refusal of a body that is not JSON the text that Metronome has for it (metronome.md section 0).
    pub(crate) fn with_text_of_metronome(mut self, path: &str) -> Self {
        if let Some(ErrorDetails::Parser(parser)) = &self.body.details {
            let (message, request_path) = (format!("Invalid Json: {parser}"), Some(path.to_owned()));
            *self.body = ErrorBody { message, request_path, ..ErrorBody::default() };
        }
        self
    }

    /// 404 for a run that does not exist.
    pub(crate) fn no_run(job: &JobId, name: &str) -> Self {
        Self::not_found_by_change("Job Run not found")
            .with(|body| (body.job_spec, body.id) = (Some(job.to_string()), Some(name.to_owned())))
    }

    /// 403 for a change that a web page of another site sends.
    pub(crate) fn cross_site() -> Self {
        let message =
            "A request from a web page of another site is refused: Origin is not the address of this API";
        Self::forbidden(message)
    }

    /// 421 for a request to a host name that is not known to belong to a master.
    pub(crate) fn unknown_host(name: &str) -> Self {
        let message = format!(
            "The host name {name:?} is not allowed here. Ask by IP address, or start the masters with \
             --allowed-host {name}"
        );
        Self::message(StatusCode::MISDIRECTED_REQUEST, message)
    }

    /// 500 without a reason.
    pub fn internal() -> Self {
        Self::message(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")
    }

    /// 503: nothing was changed, and the same request may succeed later.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::message(StatusCode::SERVICE_UNAVAILABLE, message).retryable()
    }

    /// 503 for a reason that a leader does not remove, such as too much to do.
    pub(crate) fn try_later(message: impl Into<String>) -> Self {
        Self { try_later: true, ..Self::unavailable(message) }
    }

    /// 503: requests that take long wait for a free slot, and this one got none.
    pub(crate) fn no_slot() -> Self {
        Self::try_later(
            "The master is busy with requests that take long. Too many of yours wait already, or this one has waited for \
             too long: try again in a few seconds",
        )
    }

    /// 503: the agent of the task cannot be asked now.
    pub(crate) fn agent_missing(message: impl Into<String>) -> Self {
        Self { lacks_agent: true, ..Self::unavailable(message) }
    }

    /// 503 without `Retry-After`: the agent of the task is lost or was removed, so clients do not wait for it.
    pub(crate) fn agent_lost(message: impl Into<String>) -> Self {
        Self { is_retryable: false, ..Self::agent_missing(message) }
    }

    /// 503 with Marathon's text: no leader is known.
    pub fn no_leader() -> Self {
        Self { not_leader: true, ..Self::unavailable("Could not determine the current leader") }
    }

    /// 503 for a request from a master that takes this one for the leader.
    pub(crate) fn not_leading() -> Self {
        Self { not_leader: true, ..Self::unavailable("This master does not lead") }
    }

    /// 503: the read barrier failed, so the state of this master may be out of date.
    pub(crate) fn read_barrier_failed(error: &CommandError) -> Self {
        match error {
            CommandError::NotLeader => Self { not_leader: true, ..Self::unavailable(error.to_string()) },
            CommandError::Busy => Self::try_later(error.to_string()),
            CommandError::ReadTimedOut
            | CommandError::OutcomeUnknown
            | CommandError::Closed
            | CommandError::TooLarge { .. }
            | CommandError::Upgrading { .. }
            | CommandError::MemoryScarce { .. }
            | CommandError::DiskScarce { .. } => Self::unavailable(CommandError::ReadTimedOut.to_string()),
        }
    }

    /// 502 with Marathon's text: the request has passed this master before.
    pub(crate) fn proxy_loop() -> Self {
        Self::message(StatusCode::BAD_GATEWAY, "Detected proxying loop.").retryable()
    }

    /// 502 with Marathon's text: the leader does not accept connections.
    pub(crate) fn leader_refused() -> Self {
        Self::message(StatusCode::BAD_GATEWAY, "Connection to leader refused.")
    }

    /// 502 with Marathon's text: the leader closed the connection before it responded.
    pub(crate) fn leader_disconnected() -> Self {
        Self::message(StatusCode::BAD_GATEWAY, "Failed to successfully establish a connection to the leader.")
    }

    /// 502 for a read during which two leaders closed the connection. It has no `Retry-After`, because the
    /// read may be the cause.
    pub(crate) fn read_not_retried() -> Self {
        let message = "Two leaders in turn broke off while they answered this request, so it is not sent to a third. \
                       Look at the logs of the masters before you repeat it.";
        Self::message(StatusCode::BAD_GATEWAY, message)
    }

    /// 504 with Marathon's text: the leader did not respond in time.
    pub(crate) fn gateway_timeout() -> Self {
        Self::message(StatusCode::GATEWAY_TIMEOUT, "Connection to leader timed out.")
    }

    /// Marks the error as one without effect. Only such errors have `Retry-After`.
    pub(crate) fn retryable(self) -> Self {
        Self { is_retryable: true, ..self }
    }

    /// Adds to the message that the change may have been made.
    pub fn outcome_unknown(mut self) -> Self {
        self.body.message.push_str(" The change may or may not have taken effect.");
        Self { is_retryable: false, ..self }
    }

    /// Has `mark` complete the deployments that lock apps of a refused change, if there are any.
    pub fn mark_replaceable(mut self, mark: impl FnOnce(&mut [LockHolder])) -> Self {
        if !self.lock_holders.is_empty() {
            mark(&mut self.lock_holders);
        }
        self
    }

    /// Adds the fields that Marathon does not have, if the client asks for them.
    pub fn with_extensions(mut self, fields: FieldSet) -> Self {
        if fields.is_extended() {
            for (shown, holder) in self.body.deployments.iter_mut().zip(&self.lock_holders) {
                shown.replaceable = Some(holder.is_replaceable);
                shown.other_apps = Some(holder.other_apps.iter().map(ToString::to_string).collect());
            }
        }
        self
    }

    /// Returns the message.
    pub fn text(&self) -> String {
        self.body.message.clone()
    }

    /// Returns whether nothing was changed because this master does not lead.
    pub(crate) fn is_not_leader(&self) -> bool {
        self.not_leader
    }

    /// 422 "Invalid JSON" for one field of the wrong type.
    pub fn malformed(path: &str, code: &str) -> Self {
        Violations::malformed(vec![Violation::new(path, code)]).into()
    }

    /// Converts the error into a response.
    pub fn into_response(self) -> Response {
        let mut response = response::json(self.status, &self.body);
        if self.is_retryable {
            response = response::with_header(response, header::RETRY_AFTER, "1");
        }
        if self.status == StatusCode::UNAUTHORIZED {
            response = response::with_header(response, header::WWW_AUTHENTICATE, "Basic realm=\"Gantry\"");
        }
        if !self.allowed_methods.is_empty() {
            response = response::with_header(response, header::ALLOW, &self.allowed_methods);
        }
        if self.lacks_agent {
            response = response::with_header(response, AGENT_MISSING, "true");
        }
        if self.try_later {
            response = response::with_header(response, TRY_LATER, "true");
        }
        if self.not_leader { response::with_header(response, NOT_LEADING, "true") } else { response }
    }
}

impl From<Violations> for ApiError {
    fn from(violations: Violations) -> Self {
        let body = serde_json::from_value(violations.to_json()).unwrap_or_default();
        Self { body, grants: violations.grants().into_iter().flatten().collect(), ..Self::unprocessable("") }
    }
}

/// Errors of proposed changes.
impl From<CommandError> for ApiError {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::TooLarge { .. } => Self::message(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
            CommandError::Upgrading { .. } => Self::conflict(error.to_string()),
            CommandError::MemoryScarce { .. } | CommandError::DiskScarce { .. } => {
                Self::message(StatusCode::FORBIDDEN, error.to_string())
            }
            CommandError::NotLeader => Self { not_leader: true, ..Self::unavailable(error.to_string()) },
            CommandError::Busy => Self::try_later(error.to_string()),
            CommandError::ReadTimedOut => Self::unavailable(error.to_string()),
            // The text of this error says that the outcome is unknown.
            CommandError::OutcomeUnknown => Self::message(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
            CommandError::Closed => {
                Self::message(StatusCode::SERVICE_UNAVAILABLE, format!("{error}.")).outcome_unknown()
            }
        }
    }
}

impl From<CreateError> for ApiError {
    fn from(error: CreateError) -> Self {
        match error {
            CreateError::Command(error) => error.into(),
            CreateError::Refused(refusal) => refusal.into(),
            CreateError::Keys(error) => Self::message(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            CreateError::NoKeys => Self::conflict(error.to_string()),
        }
    }
}

impl From<StreamError> for ApiError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::NotFound(reason) => Self::not_found(reason),
            StreamError::Unavailable(reason) => Self::agent_missing(reason),
            StreamError::Unsupported(reason) => Self::unprocessable(reason),
        }
    }
}

impl From<TransferError> for ApiError {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::NotFound(reason) => Self::not_found(reason),
            TransferError::Unavailable(reason) => Self::agent_missing(reason),
            TransferError::Refused(reason) => Self::unprocessable(reason),
            TransferError::Conflict(reason) => Self::conflict(reason),
            TransferError::NoSpace(reason) => Self::message(StatusCode::INSUFFICIENT_STORAGE, reason),
        }
    }
}

impl From<MembershipError> for ApiError {
    fn from(error: MembershipError) -> Self {
        match error {
            MembershipError::Command(error) => error.into(),
            MembershipError::Unknown(_) => Self::not_found(error.to_string()),
            MembershipError::Refused(_) => Self::conflict(error.to_string()),
        }
    }
}

impl From<RefusalReason> for ApiError {
    fn from(refusal: RefusalReason) -> Self {
        let message = refusal.to_string();
        match refusal {
            RefusalReason::AppExists(_) | RefusalReason::AgentBusy(_) => Self::conflict(message),
            RefusalReason::NoApp(_) => Self::not_found_by_change(message),
            RefusalReason::NoDeployment(_)
            | RefusalReason::NoTask(_)
            | RefusalReason::NoAgent(_)
            | RefusalReason::NoMaster(_) => Self::not_found(message),
            RefusalReason::TooManyMasters(_)
            | RefusalReason::OldMaster { .. }
            | RefusalReason::NotStopped(_)
            | RefusalReason::NoCanaries(_)
            | RefusalReason::UnprovenCanaries { .. }
            | RefusalReason::Stopped(_) => Self::conflict(message),
            RefusalReason::Changed(_) => Self::try_later(message),
            RefusalReason::Locked(ids) => {
                let lock_holders = ids.iter().copied().map(LockHolder::new).collect();
                let blocking =
                    ids.iter().map(|id| BlockingDeployment { id: id.to_string(), ..Default::default() });
                Self {
                    lock_holders,
                    ..Self::conflict(LOCKED).with(|body| body.deployments = blocking.collect())
                }
            }
            RefusalReason::TooManyDeployments(max) => {
                Self::message(StatusCode::FORBIDDEN, too_many_deployments(max))
            }
            RefusalReason::Invalid(violations) => violations.into(),
            RefusalReason::NoServicePort(..) => Self::message(StatusCode::INTERNAL_SERVER_ERROR, message),
            RefusalReason::Job(refusal) => refusal.into(),
            RefusalReason::Access(refusal) => refusal.into(),
            RefusalReason::Share(refusal) => match refusal.limit {
                SharedLimit::Deployments => Self::forbidden(message),
                SharedLimit::Secrets | SharedLimit::Trees | SharedLimit::Images => Self::conflict(message),
            },
            RefusalReason::Group(refusal) => refusal.into(),
            RefusalReason::Volume(state::VolumeRefusal::NoVolume) => Self::not_found(message),
            RefusalReason::Volume(_) => Self::conflict(message),
            RefusalReason::Store(state::StoreRefusal::NoTree(_)) => Self::unprocessable(message),
            RefusalReason::Store(state::StoreRefusal::NoImage(_)) => Self::not_found(message),
            RefusalReason::Store(_) => Self::conflict(message),
            RefusalReason::Trust(TrustRefusal::NoToken(_)) => Self::not_found(message),
            RefusalReason::Alert(_) | RefusalReason::Trust(_) | RefusalReason::Network(_) => {
                Self::conflict(message)
            }
        }
    }
}

impl From<AccessRefusal> for ApiError {
    fn from(refusal: AccessRefusal) -> Self {
        let message = refusal.to_string();
        match refusal {
            AccessRefusal::OtherGroup { .. } => Self::forbidden(message),
            AccessRefusal::NoToken(_)
            | AccessRefusal::NoPolicy(_)
            | AccessRefusal::NoQuota(_)
            | AccessRefusal::NoOpening(_)
            | AccessRefusal::NoSecret(_) => Self::not_found(message),
            AccessRefusal::OnlyForRoot(_) | AccessRefusal::InvalidSecret(_) => Self::unprocessable(message),
            AccessRefusal::TokenExists(_)
            | AccessRefusal::TooManyTokens(_)
            | AccessRefusal::NoAdministrator
            | AccessRefusal::TooManyPolicies(_)
            | AccessRefusal::TooManyQuotas(_)
            | AccessRefusal::TooManyOpenings(_)
            | AccessRefusal::TooManySecrets(_) => Self::conflict(message),
        }
    }
}

impl From<GroupRefusal> for ApiError {
    fn from(refusal: GroupRefusal) -> Self {
        let message = refusal.to_string();
        match refusal {
            GroupRefusal::GroupExists(_) | GroupRefusal::AppExists(_) => Self::conflict(message),
            GroupRefusal::NoGroup(_) => Self::not_found_by_change(message),
            GroupRefusal::NotTopLevel(_) => Violations::invalid(vec![Violation::new("/", message)]).into(),
            GroupRefusal::Permanent(_)
            | GroupRefusal::TooManyExpiries(_)
            | GroupRefusal::Protected { .. }
            | GroupRefusal::ProtectedExpiry(_)
            | GroupRefusal::OpensRoute(_) => Self::conflict(message),
            GroupRefusal::NoRelease(..) => Self::not_found(message),
            GroupRefusal::NoVersion { .. } | GroupRefusal::NotOneGroup => Self::unprocessable(message),
            GroupRefusal::Modified(_) => Self::modified(message),
        }
    }
}

/// Errors of Metronome's API (metronome.md section 1).
impl From<JobRefusal> for ApiError {
    fn from(refusal: JobRefusal) -> Self {
        let message = refusal.to_string();
        let not_found =
            |id: &str| Self::not_found_by_change(&message).with(|body| body.id = Some(id.to_owned()));
        match &refusal {
            JobRefusal::NoJob(id) => not_found(id.as_str()),
            JobRefusal::NoSchedule(id) => not_found(id),
            JobRefusal::NoRun(id) => Self::no_run(&id.job, id.name()),
            // The refusal's own text is part of the stored audit log, so it stays as released.
            JobRefusal::ColleaguesRun { run, owner, action } => Self::forbidden(format!(
                "The run {run} belongs to {owner}. Only they or an operator may {action}"
            )),
            JobRefusal::UnknownDependencies(_)
            | JobRefusal::Cycle
            | JobRefusal::TooManyDependencies(_)
            | JobRefusal::OverLimit(_)
            | JobRefusal::Indivisible
            | JobRefusal::NoIndex(_)
            | JobRefusal::NameTaken { .. } => Self::unprocessable(message),
            JobRefusal::JobExists
            | JobRefusal::ScheduleExists(_)
            | JobRefusal::SecondSchedule
            | JobRefusal::ActiveRuns
            | JobRefusal::ArrayActive
            | JobRefusal::NoFailedIndexes
            | JobRefusal::NotResumable(_)
            | JobRefusal::OtherIndexes
            | JobRefusal::Replaced { .. }
            | JobRefusal::Dependents { .. }
            | JobRefusal::DependentsElsewhere { .. }
            | JobRefusal::TooManyRuns(_) => Self::conflict(message),
        }
    }
}

/// Marathon's text as far as it is true here, with its missing space, followed by the ways out.
fn too_many_deployments(max: usize) -> String {
    format!(
        "Max number ({max}) of running deployments is achieved. Wait for existing deployments to complete or \
         cancel oneusing force=true parameter. Only new apps are refused. `clusterctl deployments` lists the \
         deployments, and `clusterctl deployments cancel ID` (DELETE /v2/deployments/ID) cancels one."
    )
}
