//! Finds the operation of a request in the table.
//!
//! App ids contain slashes, so paths are matched by their first and their last segments, as Marathon does. `%2F` is a slash;
//! empty segments and a trailing slash are ignored (clients.md rules 1 to 3).

use std::borrow::Cow;
use std::sync::LazyLock;

use axum::body::Body;
use axum::extract::Request;
use percent_encoding::percent_decode_str;
use views::request::principal::Principal;

use super::table::{UNKNOWN, all_routes};
use super::{ANY_METHOD, ApiOperation, Route};
use crate::requests::cost::Cost;
use crate::requests::request::ApiRequest;
use Segments::{Absolute, One, Relative};

/// How many segments a parameter of a path has. A path has at most one that is not `One`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Segments {
    One,
    /// At least so many, which are joined with a slash before each.
    Absolute(usize),
    /// At least so many, which are joined with slashes between them.
    Relative(usize),
}

/// A parameter in paths: its name, its segments, its meaning and an example.
#[derive(Debug)]
pub(super) struct PathParameter(pub &'static str, pub Segments, pub &'static str, pub &'static str);

/// The parameters that paths may have.
#[rustfmt::skip]
const PATH_PARAMETERS: &[PathParameter] = &[
    PathParameter("appId", Absolute(1), "The id of an app. Slashes may stand as they are.", "shop/web"),
    PathParameter("podId", Absolute(1), "The id of a pod. Slashes may stand as they are.", "shop/web"),
    PathParameter("instanceId", One, "The id of an instance.", "shop_web.instance-0f4a3c5e-8d5c-11f0-a3d4-0242ac110002"),
    PathParameter("group", Absolute(0), "The path of a group. Slashes may stand as they are.", "shop"),
    PathParameter("taskId", One, "The id of a task.", "shop_web.instance-0f4a3c5e-8d5c-11f0-a3d4-0242ac110002._app.1"),
    PathParameter("port", One, "A TCP port, as the task sees it.", "5432"),
    PathParameter("copyId", One, "The id of a copy of volumes.", "copy-0f4a3c5e8d"),
    PathParameter("shortId", One, "The beginning of an instance's UUID.", "0f4a3c5e"),
    PathParameter("version", One, "The version of an app, a pod or a group.", "2020-01-01T00:00:00.000Z"),
    PathParameter("deploymentId", One, "The id of a deployment.", "0f4a3c5e-8d5c-11f0-a3d4-0242ac110002"),
    PathParameter("machine", One, "The name or the id of a machine.", "node-1"),
    PathParameter("agentId", One, "The id of an agent.", "0f4a3c5e-8d5c-11f0-a3d4-0242ac110002-S1"),
    PathParameter("masterId", One, "The id or the name of a master.", "m2"),
    PathParameter("tokenId", One, "The id of a join token.", "1a2b3c4d"),
    PathParameter("channelName", One, "The name of a notification channel.", "slack"),
    PathParameter("tokenName", One, "The name of an access token.", "ann"),
    PathParameter("secretName", Relative(1), "The name of a secret. Slashes may stand as they are.", "shop/DB_PASSWORD"),
    PathParameter("jobId", One, "The id of a job.", "prod.report"),
    PathParameter("scheduleId", One, "The id of a schedule.", "nightly"),
    PathParameter("runId", One, "The id of a run.", "20200101120000ab1c2"),
    PathParameter("requestId", One, "The X-Request-Id of a request.", "3f2a9c1e-7b4d-4e0a-9c55-0d1e2f3a4b5c"),
    PathParameter("treeId", One, "The hash of a tree's manifest.", "0f4a3c5e0f4a3c5e0f4a3c5e0f4a3c5e0f4a3c5e0f4a3c5e0f4a3c5e0f4a3c5e"),
    PathParameter("imageName", Relative(1), "The name of an image. Slashes may stand as they are.", "shop/web"),
    PathParameter("registry", One, "The host of a registry, with its port if it has one.", "ghcr.io"),
    PathParameter("file", One, "The name of a file.", "ui.css"),
    PathParameter("rest", Relative(0), "The rest of the path.", "a/b"),
];

impl PathParameter {
    /// Returns the parameter that a segment such as `{appId}` stands for.
    pub fn named(segment: &str) -> Option<&'static Self> {
        let name = segment.strip_prefix('{')?.strip_suffix('}')?;
        PATH_PARAMETERS.iter().find(|parameter| parameter.0 == name)
    }
}

#[derive(Debug)]
enum PatternPart {
    Literal(&'static str),
    Parameter(Segments),
}

/// A path of the table, split into its parts.
#[derive(Debug)]
struct PathPattern {
    route: &'static Route,
    parts: Vec<PatternPart>,
}

/// The paths in the order in which they are tried: that of the table, but those that end with any segments come last.
static PATTERNS: LazyLock<Vec<PathPattern>> = LazyLock::new(|| {
    let part = |segment: &'static str| match PathParameter::named(segment) {
        Some(parameter) => PatternPart::Parameter(parameter.1),
        None => PatternPart::Literal(segment),
    };
    let mut patterns = Vec::new();
    for route in all_routes() {
        for path in [route.path].iter().chain(route.aliases) {
            patterns.push(PathPattern { route, parts: segments(path).map(part).collect() });
        }
    }
    patterns.sort_by_key(|pattern| {
        matches!(pattern.parts.last(), Some(PatternPart::Parameter(count)) if *count != Segments::One)
    });
    patterns
});

/// After the id of a pod, `::` begins a segment, with or without a slash before it.
fn segments(path: &str) -> impl Iterator<Item = &str> {
    let is_of_pod = path.contains("v2/pods/");
    let parts = path.split('/').flat_map(move |part| {
        let (before, after) = part.split_at(if is_of_pod { part.find("::").unwrap_or(0) } else { 0 });
        [before, after]
    });
    parts.filter(|segment| !segment.is_empty())
}

impl PathPattern {
    /// Returns whether a path matches. `found` gets the segments of each parameter.
    fn matches(&self, mut rest: &[&str], mut found: impl FnMut(Segments, &[&str])) -> bool {
        for (position, part) in self.parts.iter().enumerate() {
            let count = match *part {
                PatternPart::Literal(text) if rest.first() != Some(&text) => return false,
                PatternPart::Literal(_) | PatternPart::Parameter(Segments::One) => 1,
                PatternPart::Parameter(Segments::Absolute(least) | Segments::Relative(least)) => {
                    rest.len().saturating_sub(self.parts.len() - position - 1).max(least)
                }
            };
            let Some((taken, after)) = rest.split_at_checked(count) else { return false };
            if let PatternPart::Parameter(kind) = *part {
                found(kind, taken);
            }
            rest = after;
        }
        rest.is_empty()
    }
}

/// What a request asks for.
#[derive(Debug)]
pub(crate) struct RouteMatch {
    pub route: &'static Route,
    /// The operation for the method. If the route has none, the most similar one: the request is treated like it until its
    /// handler would be called.
    pub operation: &'static ApiOperation,
    /// Whether the route has the method.
    pub has_method: bool,
    /// The first parameter of the path; the root if there is none.
    pub id: Cow<'static, str>,
    /// The second one.
    pub item: String,
}

impl RouteMatch {
    /// Finds the operation for a method and a path that is still percent-encoded.
    pub fn of(method: &str, path: &str) -> Self {
        let (route, parameters) = find_route(path).unwrap_or((&UNKNOWN, Vec::new()));
        let mut parameters = parameters.into_iter();
        let id = parameters.next().map_or(Cow::Borrowed("/"), Cow::Owned);
        // For HEAD hyper sends the headers and drops the body.
        let method = if method == "HEAD" { "GET" } else { method };
        let with_method =
            || route.operations.iter().filter(|other| [method, ANY_METHOD].contains(&other.method));
        let found =
            with_method().filter(|other| id.ends_with(other.suffix)).max_by_key(|other| other.suffix.len());
        let of_same_kind =
            || route.operations.iter().find(|other| (other.method == "GET") == (method == "GET"));
        let operation =
            found.or_else(|| with_method().next()).or_else(of_same_kind).unwrap_or(&route.operations[0]);
        Self {
            route,
            operation,
            has_method: found.is_some(),
            id,
            item: parameters.next().unwrap_or_default(),
        }
    }

    /// Returns the methods that the resource has, for the header `Allow`.
    pub(crate) fn allowed_methods(&self) -> String {
        let has = |method: &&str| {
            self.route
                .operations
                .iter()
                .any(|other| other.method == *method && self.id.ends_with(other.suffix))
        };
        let methods: Vec<_> = ["GET", "POST", "PUT", "PATCH", "DELETE"].into_iter().filter(has).collect();
        methods.join(", ").replace("GET", "GET, HEAD")
    }
}

/// Returns the route of a path, and the values of its parameters.
fn find_route(path: &str) -> Option<(&'static Route, Vec<String>)> {
    let decoded = percent_decode_str(path).decode_utf8().ok()?;
    let segments: Vec<&str> = segments(&decoded).collect();
    // DC/OS has Marathon's API at this address, and its clients use it everywhere.
    let segments = segments.strip_prefix(&["service", "marathon"]).unwrap_or(&segments);
    let pattern = PATTERNS.iter().find(|pattern| pattern.matches(segments, |_, _| {}))?;
    let mut parameters = Vec::new();
    pattern.matches(segments, |kind, taken| {
        let joined = taken.join("/");
        parameters.push(if matches!(kind, Segments::Absolute(_)) { format!("/{joined}") } else { joined });
    });
    Some((pattern.route, parameters))
}

/// Splits a request into its parsed head, what it asks for, and its unread body.
pub(crate) fn parse(request: Request) -> (ApiRequest, RouteMatch, Body) {
    let (mut request, body) = ApiRequest::new(request);
    let target = RouteMatch::of(request.method.as_str(), &request.path);
    request.cost = target.operation.cost;
    (request, target, body)
}

/// Returns why the client may not send a request to this address; `None` if it may.
pub fn refusal(principal: &Principal, method: &str, url: &str) -> Option<String> {
    let target = RouteMatch::of(method, url.split('?').next().unwrap_or_default());
    let reads = method == "GET" && target.operation.cost != Cost::Session;
    let missing = target.route.permission.missing_right(principal, reads, &target.id)?;
    Some(format!("your access token {missing}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the path in the table that a read leads to, and the parameters.
    fn found(path: &str) -> String {
        let RouteMatch { route, operation, id, item, .. } = RouteMatch::of("GET", path);
        format!("{}{} {id} {item}", route.path, operation.suffix).trim_end().to_owned()
    }

    #[test]
    fn routes_are_recognised_by_the_end_of_the_path() {
        for (path, expected) in [
            ("/", "/ /"),
            ("/v2/apps/a/b", "/v2/apps/{appId} /a/b"),
            ("/v2/apps/a/*", "/v2/apps/{group}/* /a"),
            ("/v2/apps/*", "/v2/apps/{group}/* /"),
            ("/v2/apps/a/*/tasks", "/v2/apps/{group}/*/tasks /a"),
            ("/v2/apps/a/b/restart", "/v2/apps/{appId}/restart /a/b"),
            ("/v2/apps/restart", "/v2/apps/{appId} /restart"),
            ("/v2/apps/a/promote", "/v2/apps/{appId} /a/promote"),
            ("/v2/apps/a/tasks", "/v2/apps/{appId}/tasks /a"),
            ("/v2/apps/a/tasks/t.1", "/v2/apps/{appId}/tasks/{taskId} /a t.1"),
            ("/v2/apps/a/tasks/restart", "/v2/apps/{appId}/restart /a/tasks"),
            ("/v2/apps/a/tasks/versions", "/v2/apps/{appId}/tasks/{taskId} /a versions"),
            ("/v2/apps/a/versions/tasks", "/v2/apps/{appId}/tasks /a/versions"),
            ("/v2/apps/a/versions", "/v2/apps/{appId}/versions /a"),
            (
                "/v2/apps/a/b/versions/2020-01-01T00:00Z",
                "/v2/apps/{appId}/versions/{version} /a/b 2020-01-01T00:00Z",
            ),
            ("/v2/tasks/delete", "/v2/tasks/delete /"),
            ("/v2/queue/a/b/delay", "/v2/queue/{appId}/delay /a/b"),
            ("/v2/queue/delay", "/{rest} /"),
            ("/v2/agents/c-S1/drain", "/v2/agents/{agentId}/drain c-S1"),
            ("/v2/agents/c-S1/off", "/v2/agents/{agentId}/off c-S1"),
            ("/v2/agents/c-S1/reboot", "/{rest} /"),
            ("/v2/agents/c-S1/revoke", "/v2/agents/{agentId}/revoke c-S1"),
            ("/v1/ca/rotate", "/v1/ca/rotate /"),
            ("/v1/join-tokens/1a2b", "/v1/join-tokens/{tokenId} 1a2b"),
            ("/v2/groups/", "/v2/groups /"),
            ("/v2/groups/a/apps", "/v2/groups/{group}/apps /a/apps"),
            ("/v2/groups/a/versions", "/v2/groups/{group}/versions /a"),
            ("/v2/groups/versions", "/v2/groups/{group}/versions /"),
            ("/v2/groups/a/versions/now", "/v2/groups/{group}/versions/{version} /a now"),
            ("/v2/pods/a/::status", "/v2/pods/{podId}::status /a"),
            ("/v2/pods/a/b::status", "/v2/pods/{podId}::status /a/b"),
            ("/v2/pods/::status", "/v2/pods/::status /"),
            ("/v2/pods/a/::versions/", "/v2/pods/{podId}::versions /a"),
            (
                "/v2/pods/a::versions/2020-01-01T00:00Z",
                "/v2/pods/{podId}::versions/{version} /a 2020-01-01T00:00Z",
            ),
            ("/v2/pods/a/versions", "/v2/pods/{podId} /a/versions"),
            ("/service/marathon/v2/apps//a", "/v2/apps/{appId} /a"),
            ("/service/marathon/", "/ /"),
            ("/service/marathon", "/ /"),
            ("/metrics/prometheus", "/metrics /"),
            ("/v2/masters/", "/v2/masters /"),
            ("/v2/masters/m%201", "/v2/masters/{masterId} m 1"),
            ("/v2/backup", "/v2/backup /"),
            ("/v1/jobs/prod.report", "/v1/jobs/{jobId} prod.report"),
            ("/service/metronome/v1/jobs", "/v1/jobs /"),
            ("/service/metronome/ping", "/ping /"),
            ("/info", "/service/metronome/info /"),
            ("/leader", "/service/metronome/leader /"),
            ("/v1/jobs/a/b", "/service/metronome/{rest} a/b"),
            ("/v1/tasks/0f4a3c5e", "/v1/tasks/{shortId} 0f4a3c5e"),
            ("/v1/plan", "/v1/plan /"),
            ("/v1/plan/job", "/v1/plan/job /"),
            ("/ui/app/shop/web", "/ui/{rest} app/shop/web"),
            ("/ui/assets/1/ui.css", "/ui/assets/{version}/{file} 1 ui.css"),
            ("/ui/measured/app/a/b", "/ui/measured/{rest} app/a/b"),
            ("/ui/measured", "/ui/measured/{rest}"),
            ("/v1/status/", "/v1/status /"),
            ("/v1/status/a/b", "/v1/status/{appId} /a/b"),
            ("/v2/openapi.json", "/v2/openapi.json /"),
            ("/docs/", "/docs/{rest}"),
            ("/docs/images/a.svg", "/docs/{rest} images/a.svg"),
            ("/v2/schemas", "/{rest} /"),
            ("/v2/apps/%FF", "/{rest} /"),
        ] {
            assert_eq!(found(path), expected, "{path}");
        }
    }

    #[test]
    fn clients_rule_1_trailing_slash_is_the_list() {
        assert_eq!(found("/v2/apps/"), "/v2/apps /");
    }

    #[test]
    fn clients_rule_2_double_slashes_mean_nothing() {
        assert_eq!(found("/v2/apps//shop/web"), "/v2/apps/{appId} /shop/web");
        assert_eq!(found("/v2/groups//shop"), "/v2/groups/{group} /shop");
        assert_eq!(found("/v2/queue//shop/web/delay"), "/v2/queue/{appId}/delay /shop/web");
    }

    #[test]
    fn clients_rule_3_encoded_slashes_are_slashes() {
        assert_eq!(found("/v2/apps/%2Fshop%2Fweb"), "/v2/apps/{appId} /shop/web");
        assert_eq!(found("/v2/apps/%2Fshop%2fweb/versions"), "/v2/apps/{appId}/versions /shop/web");
        assert_eq!(found("/v2/apps/%2Fshop%2Fweb/restart"), "/v2/apps/{appId}/restart /shop/web");
    }

    #[test]
    fn no_operation_is_hidden_by_another_one() {
        for route in all_routes() {
            for path in [route.path].iter().chain(route.aliases) {
                let example =
                    |segment| PathParameter::named(segment).map_or(segment, |parameter| parameter.3);
                let path = segments(path).map(example).collect::<Vec<_>>().join("/");
                assert!(!path.contains('{') && !route.operations.is_empty(), "{path}");
                for operation in route.operations {
                    let target = RouteMatch::of(operation.method, &format!("{path}{}", operation.suffix));
                    assert!(std::ptr::eq(target.operation, operation), "{} {path}", operation.method);
                }
            }
        }
    }
}
