//! Parses the path of a request and calls the handler of the resource that it names.
//!
//! App ids contain slashes, so [`Route::parse`] matches paths by their last segments, as Marathon does. `%2F` is a slash;
//! empty segments and a trailing slash are ignored (clients.md rules 1 to 3).

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::response::Response;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use system::clock::now;
use ui::UiRoute;

use crate::access::{self, browser_security};
use crate::admission::client_limits;
use crate::context::ApiContext;
use crate::handlers::access_routes::{self, AccessRoute};
use crate::handlers::jobs::{self, JobRoute};
use crate::handlers::trust::{self, TrustRoute};
use crate::handlers::{
    agents, apply_set, apps, deployments, docs, events, exec, groups, logs, masters, metrics, queue,
    rejections, status, tasks,
};
use crate::leader::leader_routing;
use crate::requests::etag;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::transport::request_handler::RequestHandler;
use crate::{openapi, pages};

/// The resource that a path names. Ids are taken from the path with a leading slash and are not validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Root,
    Ping,
    Metrics,
    Help,
    Config,
    Logging,
    Plugins,
    Capabilities,
    Info,
    Leader,
    Events,
    Apps,
    AppsBelow(String),
    App(String),
    AppRestart(String),
    AppTasks(String),
    TasksBelow(String),
    AppTask { app: String, task: String },
    AppVersions(String),
    AppVersion { app: String, version: String },
    Plan,
    Apply,
    PlanApply,
    Tasks,
    TasksDelete,
    TasksByShortId(String),
    Deployments,
    Deployment(String),
    DeploymentRetry(String),
    Queue,
    QueueDelay(String),
    Group(String),
    GroupApps(String),
    GroupVersions(String),
    GroupVersion { group: String, version: String },
    Pods,
    Agents,
    Agent(String),
    AgentScheduling { agent: String, verb: SchedulingVerb },
    AgentOff(String),
    Masters,
    Master(String),
    Backup,
    Logs(String),
    Exec(String),
    Jobs(JobRoute),
    Trust(TrustRoute),
    Access(AccessRoute),
    Status,
    AppStatus(String),
    OpenApi,
    Docs(String),
    Ui(UiRoute),
    Unknown,
}

/// What a request wants of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SchedulingVerb {
    Cordon,
    Drain,
    Resume,
}

impl SchedulingVerb {
    fn parse(segment: &str) -> Option<Self> {
        Some(match segment {
            "cordon" => Self::Cordon,
            "drain" => Self::Drain,
            "resume" => Self::Resume,
            _ => return None,
        })
    }
}

impl Route {
    /// Returns the resource that a request is about. The list of a group's apps can only be read, so a change of
    /// `/v2/groups/shop/apps` is about the group `/shop/apps`, as in Marathon.
    pub fn of_request(method: &str, path: &str) -> Self {
        match Self::parse(path) {
            Self::GroupApps(around) if !matches!(method, "GET" | "HEAD") => {
                Self::Group(format!("{}/apps", around.trim_end_matches('/')))
            }
            route => route,
        }
    }

    /// Parses the path of a URL, still percent-encoded.
    pub fn parse(path: &str) -> Self {
        let Ok(decoded) = percent_decode_str(path).decode_utf8() else {
            return Self::Unknown;
        };
        let segments: Vec<&str> = decoded.split('/').filter(|segment| !segment.is_empty()).collect();
        // DC/OS has Marathon's API at this address, and its clients use it everywhere.
        let segments = segments.strip_prefix(&["service", "marathon"]).unwrap_or(&segments);
        match *segments {
            [] => Self::Root,
            ["ping"] => Self::Ping,
            ["help"] => Self::Help,
            ["config"] => Self::Config,
            ["logging"] => Self::Logging,
            ["capabilities"] => Self::Capabilities,
            ["metrics"] | ["metrics", "prometheus"] | ["v1", "metrics"] => Self::Metrics,
            ["v2", resource, ref rest @ ..] => Self::parse_v2(resource, rest),
            ["v1", "logs", task] => Self::Logs(task.to_owned()),
            ["v1", "exec", task] => Self::Exec(task.to_owned()),
            ["service", "metronome", ref rest @ ..] => match *rest {
                ["ping"] => Self::Ping,
                ["v1", "metrics"] => Self::Metrics,
                _ => Self::Jobs(JobRoute::parse(rest)),
            },
            ["info" | "leader"] | ["v1", "jobs" | "queue", ..] | ["v0", "scheduled-jobs", ..] => {
                Self::Jobs(JobRoute::parse(segments))
            }
            ["v1", "tasks", short] => Self::TasksByShortId(short.to_owned()),
            ["v1", "plan"] => Self::Plan,
            ["v1", "plan", "apply"] => Self::PlanApply,
            ["v1", "apply"] => Self::Apply,
            ["v1", "plan", "job"] => Self::Jobs(JobRoute::Plan),
            ["v1", "ca"] => Self::Trust(TrustRoute::Authority),
            ["v1", "ca", "rotate"] => Self::Trust(TrustRoute::Rotation),
            ["v1", "join-tokens"] => Self::Trust(TrustRoute::Tokens),
            ["v1", "join-tokens", id] => Self::Trust(TrustRoute::Token(id.to_owned())),
            ["v1", "status"] => Self::Status,
            ["v1", "status", ref app @ ..] => Self::AppStatus(absolute(app)),
            ["v1", ref rest @ ..] => AccessRoute::parse(rest).map_or(Self::Unknown, Self::Access),
            ["docs", ref page @ ..] => Self::Docs(page.join("/")),
            ["ui", ref rest @ ..] => Self::Ui(UiRoute::parse(rest)),
            _ => Self::Unknown,
        }
    }

    fn parse_v2(resource: &str, rest: &[&str]) -> Self {
        match (resource, rest) {
            ("info", []) => Self::Info,
            ("leader", []) => Self::Leader,
            ("events", []) => Self::Events,
            ("apps", rest) => Self::parse_app(rest),
            ("tasks", []) => Self::Tasks,
            ("tasks", ["delete"]) => Self::TasksDelete,
            ("deployments", []) => Self::Deployments,
            ("deployments", [id]) => Self::Deployment((*id).to_owned()),
            ("deployments", [id, "retry"]) => Self::DeploymentRetry((*id).to_owned()),
            ("queue", []) => Self::Queue,
            ("queue", [id @ .., "delay"]) if !id.is_empty() => Self::QueueDelay(absolute(id)),
            ("groups", rest) => Self::parse_group(rest),
            ("pods", _) => Self::Pods,
            ("plugins", []) => Self::Plugins,
            ("agents", []) => Self::Agents,
            ("agents", [id]) => Self::Agent((*id).to_owned()),
            ("agents", [id, "revoke"]) => Self::Trust(TrustRoute::Revocation((*id).to_owned())),
            ("agents", [id, "off"]) => Self::AgentOff((*id).to_owned()),
            ("agents", [id, verb]) => SchedulingVerb::parse(verb)
                .map_or(Self::Unknown, |verb| Self::AgentScheduling { agent: (*id).to_owned(), verb }),
            ("masters", []) => Self::Masters,
            ("masters", [id]) => Self::Master((*id).to_owned()),
            ("backup", []) => Self::Backup,
            ("openapi.json", []) => Self::OpenApi,
            _ => Self::Unknown,
        }
    }

    fn parse_app(rest: &[&str]) -> Self {
        match rest {
            [] => Self::Apps,
            [group @ .., "*"] => Self::AppsBelow(absolute(group)),
            [group @ .., "*", "tasks"] => Self::TasksBelow(absolute(group)),
            [app @ .., "restart"] if !app.is_empty() => Self::AppRestart(absolute(app)),
            [app @ .., "tasks"] if !app.is_empty() => Self::AppTasks(absolute(app)),
            [app @ .., "tasks", task] if !app.is_empty() => {
                Self::AppTask { app: absolute(app), task: (*task).to_owned() }
            }
            [app @ .., "versions"] if !app.is_empty() => Self::AppVersions(absolute(app)),
            [app @ .., "versions", version] if !app.is_empty() => {
                Self::AppVersion { app: absolute(app), version: (*version).to_owned() }
            }
            app => Self::App(absolute(app)),
        }
    }

    fn parse_group(rest: &[&str]) -> Self {
        match rest {
            [group @ .., "versions"] => Self::GroupVersions(absolute(group)),
            [group @ .., "versions", version] => {
                Self::GroupVersion { group: absolute(group), version: (*version).to_owned() }
            }
            [group @ .., "apps"] => Self::GroupApps(absolute(group)),
            group => Self::Group(absolute(group)),
        }
    }

    /// Returns the methods that the resource has, for the header `Allow`.
    pub fn methods(&self) -> &'static str {
        match self {
            Self::Apps => "GET, HEAD, POST, PUT, PATCH",
            Self::App(path) if path.ends_with("/promote") => "GET, HEAD, POST, PUT, PATCH, DELETE",
            Self::App(_) => "GET, HEAD, PUT, PATCH, DELETE",
            Self::AppRestart(_) => "POST, DELETE",
            Self::Group(_) => "GET, HEAD, POST, PUT, PATCH, DELETE",
            Self::AppTasks(_) | Self::Leader | Self::Agent(_) => "GET, HEAD, DELETE",
            Self::AppTask { .. } | Self::Deployment(_) | Self::QueueDelay(_) | Self::Master(_) => "DELETE",
            Self::Plan
            | Self::PlanApply
            | Self::Ui(UiRoute::Definition)
            | Self::TasksDelete
            | Self::DeploymentRetry(_)
            | Self::AgentScheduling { .. }
            | Self::AgentOff(_) => "POST",
            Self::Apply => "PUT",
            Self::Trust(route) => route.methods(),
            Self::Access(route) => route.methods(),
            _ => "GET, HEAD",
        }
    }
}

fn absolute(segments: &[&str]) -> String {
    format!("/{}", segments.join("/"))
}

/// Builds the handler of all requests of the API.
pub(crate) fn router(api: Arc<ApiContext>) -> RequestHandler {
    RequestHandler::new(move |request| handle(api.clone(), request))
}

async fn handle(api: Arc<ApiContext>, request: Request) -> Response {
    let (mut request, body) = ApiRequest::new(request);
    let is_tls_required = api.cluster.unrestricted().tls.is_required();
    request.set_principal(access::authenticate(&request, &api.cluster.state(), is_tls_required, now()));
    client_limits::exempt_proxies(&request, api.cluster.unrestricted());
    let timer = api.counters.start_request(&request.method);
    let mut response = leader_routing::route_request(&api, &request, body).await;
    timer.finish(response.status());
    add_date(response.headers_mut());
    pages::add_page_headers(&request, &mut response);
    browser_security::remove_challenge(&request, &mut response);
    api.compressor.compress(&request.headers, response)
}

/// Adds the time of the cluster, unless the response comes from the leader and has this time already. Clients compare the times
/// in a response with it, since their own clocks may be wrong.
fn add_date(headers: &mut HeaderMap) {
    if !headers.contains_key(header::DATE)
        && let Some(date) = now().to_http_date().and_then(|date| HeaderValue::try_from(date).ok())
    {
        headers.insert(header::DATE, date);
    }
}

/// Calls the handler of a request that this master answers itself.
pub(crate) async fn dispatch(api: &Arc<ApiContext>, request: &ApiRequest, body: &Bytes) -> ApiResult {
    etag::check_is_compared(request)?;
    check_dry_run(request)?;
    // For HEAD hyper sends the headers and drops the body.
    let method = if request.method == Method::HEAD { "GET" } else { request.method.as_str() };
    match &request.route {
        Route::Root if method == "GET" => Ok(pages::redirect()),
        Route::Root => Err(ApiError::method_not_allowed(request.route.methods())),
        Route::Unknown => Err(ApiError::unknown_route()),
        Route::Ui(route) => pages::dispatch(api, method, request, route, body).await,
        Route::Pods => Err(ApiError::not_found("Pods are not supported")),
        Route::Apps
        | Route::App(_)
        | Route::AppsBelow(_)
        | Route::AppRestart(_)
        | Route::AppVersions(_)
        | Route::AppVersion { .. }
        | Route::Plan
        | Route::PlanApply
        | Route::Apply => dispatch_apps(api, method, request, body).await,
        Route::Group(_) | Route::GroupApps(_) | Route::GroupVersions(_) | Route::GroupVersion { .. } => {
            dispatch_groups(api, method, request, body).await
        }
        Route::AppTasks(_)
        | Route::TasksBelow(_)
        | Route::AppTask { .. }
        | Route::Tasks
        | Route::TasksDelete
        | Route::TasksByShortId(_) => dispatch_tasks(api, method, request, body).await,
        Route::Masters | Route::Master(_) | Route::Leader | Route::Backup => {
            dispatch_masters(api, method, request).await
        }
        // Boxed, since each request has memory for the largest future here, and this one is much larger than the others.
        Route::Jobs(route) => Box::pin(jobs::dispatch(api, method, request, route, body)).await,
        Route::Trust(route) => trust::dispatch(api, method, request, route).await,
        Route::Access(route) => access_routes::dispatch(api, method, request, body, route).await,
        _ => dispatch_cluster(api, method, request).await,
    }
}

/// Refuses a change with `dryRun=true` whose handler would make it.
fn check_dry_run(request: &ApiRequest) -> ApiResult<()> {
    let changes_nothing = match (request.method.as_str(), &request.route) {
        ("GET" | "HEAD", _) | ("PUT", Route::Group(_) | Route::Apply) => true,
        (_, Route::Plan | Route::PlanApply | Route::Pods | Route::Unknown) => true,
        (_, Route::Jobs(route)) => matches!(route, JobRoute::Plan | JobRoute::Unknown),
        _ => false,
    };
    if changes_nothing || !request.query.flag("dryRun", false) {
        return Ok(());
    }
    let message = "This request has no dry run, and nothing was changed. Only PUT /v2/groups, PUT /v2/groups/{id} and \
                   PUT /v1/apply take dryRun=true; POST /v1/plan says what a change of apps would do.";
    Err(ApiError::unprocessable(message))
}

async fn dispatch_apps(api: &ApiContext, method: &str, request: &ApiRequest, body: &Bytes) -> ApiResult {
    match (method, &request.route) {
        ("GET", Route::Apps) => apps::list(api, request),
        ("POST", Route::Apps) => apps::create(api, request, body).await,
        ("PUT", Route::Apps) => apps::put_many(api, request, body).await,
        ("PATCH", Route::Apps) => apps::patch_many(api, request, body).await,
        ("GET", Route::App(id)) => apps::get(api, request, id),
        ("PUT", Route::App(id)) => apps::put(api, request, body, id).await,
        ("PATCH", Route::App(id)) => apps::patch(api, request, body, id).await,
        ("DELETE", Route::App(id)) => apps::remove(api, request, id).await,
        ("GET", Route::AppsBelow(group)) => apps::list_below(api, request, group),
        ("POST", Route::AppRestart(id)) => apps::restart(api, request, id).await,
        // An app may have an id that ends in `/promote`, since Marathon does not reserve it.
        ("POST", Route::App(path)) => match path.strip_suffix("/promote") {
            Some(id) => apps::promote(api, id).await,
            None => Err(ApiError::method_not_allowed(request.route.methods())),
        },
        // Marathon deletes an app whose id ends in `/restart` this way.
        ("DELETE", Route::AppRestart(id)) => apps::remove(api, request, &format!("{id}/restart")).await,
        ("POST", Route::Plan) => apps::plan(api, request, body),
        ("POST", Route::PlanApply) => rejections::list(api, request, body),
        ("PUT", Route::Apply) => apply_set::put(api, request, body).await,
        ("GET", Route::AppVersions(id)) => apps::versions(api, id),
        ("GET", Route::AppVersion { app, version }) => apps::version(api, request, app, version),
        _ => Err(ApiError::method_not_allowed(request.route.methods())),
    }
}

async fn dispatch_groups(api: &ApiContext, method: &str, request: &ApiRequest, body: &Bytes) -> ApiResult {
    match (method, &request.route) {
        ("GET", Route::Group(id)) => groups::get(api, request, id),
        ("POST", Route::Group(id)) => groups::create(api, request, body, id).await,
        ("PUT", Route::Group(id)) => groups::put(api, request, body, id).await,
        ("PATCH", Route::Group(id)) => groups::patch(api, request, body, id).await,
        ("DELETE", Route::Group(id)) => groups::remove(api, request, id).await,
        ("GET", Route::GroupApps(id)) => groups::apps(api, request, id),
        ("GET", Route::GroupVersions(id)) => groups::versions(api, id),
        ("GET", Route::GroupVersion { group, version }) => groups::version(api, request, group, version),
        _ => Err(ApiError::method_not_allowed(request.route.methods())),
    }
}

async fn dispatch_tasks(api: &ApiContext, method: &str, request: &ApiRequest, body: &Bytes) -> ApiResult {
    // Scripts that ask for the plain text which Marathon had until 1.9 would take JSON for a list of addresses.
    if method == "GET" && !request.accepts_json() {
        return Err(ApiError::not_acceptable());
    }
    match (method, &request.route) {
        ("GET", Route::Tasks) => tasks::list(api, request),
        ("GET", Route::TasksByShortId(short)) => Ok(tasks::find(api, short)),
        ("POST", Route::TasksDelete) => tasks::kill_many(api, request, body).await,
        ("GET", Route::AppTasks(id)) => tasks::list_of_app(api, request, id),
        ("DELETE", Route::AppTasks(id)) => tasks::kill_of_app(api, request, id).await,
        ("GET", Route::TasksBelow(group)) => tasks::list_below(api, request, group),
        ("DELETE", Route::AppTask { app, task }) => tasks::kill_one(api, request, app, task).await,
        _ => Err(ApiError::method_not_allowed(request.route.methods())),
    }
}

async fn dispatch_masters(api: &ApiContext, method: &str, request: &ApiRequest) -> ApiResult {
    match (method, &request.route) {
        ("GET", Route::Leader) => masters::leader(api),
        ("DELETE", Route::Leader) => masters::abdicate(api, request).await,
        ("GET", Route::Masters) => masters::list(api).await,
        ("DELETE", Route::Master(named)) => masters::remove(api, named).await,
        ("GET", Route::Backup) => Ok(masters::stream_backup(api)),
        _ => Err(ApiError::method_not_allowed(request.route.methods())),
    }
}

async fn dispatch_cluster(api: &Arc<ApiContext>, method: &str, request: &ApiRequest) -> ApiResult {
    match (method, &request.route) {
        ("GET", Route::Ping) => Ok(masters::ping(request)),
        ("GET", Route::Metrics) => Ok(metrics::show(api, request).await),
        ("GET", Route::Info) => Ok(masters::info(api)),
        ("GET", Route::Help) => Ok(masters::help()),
        ("GET", Route::Config) => Ok(masters::config(api)),
        ("GET", Route::Logging) => Ok(masters::log_levels()),
        ("GET", Route::Plugins) => Ok(masters::plugins()),
        ("GET", Route::Capabilities) => Ok(masters::capabilities()),
        ("GET", Route::Events) => events::stream(api, request),
        ("GET", Route::Deployments) => deployments::list(api, request),
        ("DELETE", Route::Deployment(id)) => deployments::cancel(api, request, id).await,
        ("POST", Route::DeploymentRetry(id)) => deployments::retry(api, id).await,
        ("GET", Route::Queue) => queue::list(api, request),
        ("GET", Route::Status) => Ok(status::cluster(api).await),
        ("GET", Route::AppStatus(id)) => status::app(api, id),
        ("DELETE", Route::QueueDelay(id)) => queue::reset_delay(api, id).await,
        ("GET", Route::Agents) => agents::list(api, request),
        ("GET", Route::Agent(id)) => agents::get(api, request, id),
        ("DELETE", Route::Agent(id)) => agents::forget(api, request, id).await,
        ("POST", Route::AgentScheduling { agent, verb }) => {
            agents::schedule(api, request, agent, *verb).await
        }
        ("POST", Route::AgentOff(id)) => agents::give_up_tasks(api, request, id).await,
        ("GET", Route::Logs(task)) => logs::stream(api, request, task).await,
        ("GET", Route::Exec(task)) => exec::open(api, request, task).await,
        ("GET", Route::OpenApi) => Ok(openapi::show()),
        ("GET", Route::Docs(page)) => docs::show(api, request, page),
        _ => Err(ApiError::method_not_allowed(request.route.methods())),
    }
}

#[cfg(test)]
mod tests {
    use ui::PageRoute;

    use super::Route::*;
    use super::{JobRoute, Route, TrustRoute, UiRoute};

    fn text(text: &str) -> String {
        text.to_owned()
    }

    #[test]
    fn routes_are_recognised_by_the_end_of_the_path() {
        for (path, route) in [
            ("/", Root),
            ("/v2/apps/a/b", App(text("/a/b"))),
            ("/v2/apps/a/*", AppsBelow(text("/a"))),
            ("/v2/apps/*", AppsBelow(text("/"))),
            ("/v2/apps/a/*/tasks", TasksBelow(text("/a"))),
            ("/v2/apps/a/b/restart", AppRestart(text("/a/b"))),
            ("/v2/apps/restart", App(text("/restart"))),
            ("/v2/apps/a/tasks", AppTasks(text("/a"))),
            ("/v2/apps/a/tasks/t.1", AppTask { app: text("/a"), task: text("t.1") }),
            ("/v2/apps/a/versions", AppVersions(text("/a"))),
            (
                "/v2/apps/a/b/versions/2020-01-01T00:00:00.000Z",
                AppVersion { app: text("/a/b"), version: text("2020-01-01T00:00:00.000Z") },
            ),
            ("/v2/tasks/delete", TasksDelete),
            ("/v2/queue/a/b/delay", QueueDelay(text("/a/b"))),
            ("/v2/queue/delay", Unknown),
            (
                "/v2/agents/c-S1/drain",
                AgentScheduling { agent: text("c-S1"), verb: super::SchedulingVerb::Drain },
            ),
            ("/v2/agents/c-S1/off", AgentOff(text("c-S1"))),
            ("/v2/agents/c-S1/reboot", Unknown),
            ("/v2/agents/c-S1/revoke", Trust(TrustRoute::Revocation(text("c-S1")))),
            ("/v1/ca/rotate", Trust(TrustRoute::Rotation)),
            ("/v1/join-tokens/1a2b", Trust(TrustRoute::Token(text("1a2b")))),
            ("/v2/groups/", Group(text("/"))),
            ("/v2/groups/a/apps", GroupApps(text("/a"))),
            ("/v2/groups/a/versions", GroupVersions(text("/a"))),
            ("/v2/groups/versions", GroupVersions(text("/"))),
            ("/v2/groups/a/versions/now", GroupVersion { group: text("/a"), version: text("now") }),
            ("/v2/pods/a/::status", Pods),
            ("/service/marathon/v2/apps//a", App(text("/a"))),
            ("/service/marathon/", Root),
            ("/service/marathon", Root),
            ("/metrics/prometheus", Metrics),
            ("/v2/masters/", Masters),
            ("/v2/masters/m%201", Master(text("m 1"))),
            ("/v2/backup", Backup),
            ("/v1/jobs/prod.report", Jobs(JobRoute::Job(text("prod.report")))),
            ("/service/metronome/v1/jobs", Jobs(JobRoute::Jobs)),
            ("/service/metronome/ping", Ping),
            ("/info", Jobs(JobRoute::Info)),
            ("/leader", Jobs(JobRoute::Leader)),
            ("/v1/jobs/a/b", Jobs(JobRoute::Unknown)),
            ("/v1/tasks/0f4a3c5e", TasksByShortId(text("0f4a3c5e"))),
            ("/v1/plan", Plan),
            ("/v1/plan/job", Jobs(JobRoute::Plan)),
            ("/ui/app/shop/web", Ui(UiRoute::Page(PageRoute::App(text("/shop/web"))))),
            ("/v1/status/", Status),
            ("/v1/status/a/b", AppStatus(text("/a/b"))),
            ("/v2/openapi.json", OpenApi),
            ("/docs/", Docs(text(""))),
            ("/docs/images/a.svg", Docs(text("images/a.svg"))),
            ("/v2/schemas", Unknown),
            ("/v2/apps/%FF", Unknown),
        ] {
            assert_eq!(Route::parse(path), route, "{path}");
        }
    }

    #[test]
    fn clients_rule_1_trailing_slash_is_the_list() {
        assert_eq!(Route::parse("/v2/apps/"), Apps);
    }

    #[test]
    fn clients_rule_2_double_slashes_mean_nothing() {
        assert_eq!(Route::parse("/v2/apps//shop/web"), App(text("/shop/web")));
        assert_eq!(Route::parse("/v2/groups//shop"), Group(text("/shop")));
        assert_eq!(Route::parse("/v2/queue//shop/web/delay"), QueueDelay(text("/shop/web")));
    }

    #[test]
    fn clients_rule_3_encoded_slashes_are_slashes() {
        assert_eq!(Route::parse("/v2/apps/%2Fshop%2Fweb"), App(text("/shop/web")));
        assert_eq!(Route::parse("/v2/apps/%2Fshop%2fweb/versions"), AppVersions(text("/shop/web")));
        assert_eq!(Route::parse("/v2/apps/%2Fshop%2Fweb/restart"), AppRestart(text("/shop/web")));
    }
}
