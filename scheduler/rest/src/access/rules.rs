//! What each route needs. The match on [`Route`] is complete, so a route without a rule does not compile. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::borrow::Cow;

use spec::ids::{TaskId, canonical_path};
use state::AccessRole;
use state::AccessRole::{Admin, Deploy, Operate, View};
use views::request::principal::Principal;

use super::AuthenticationError;
use crate::handlers::access_routes::AccessRoute;
use crate::handlers::jobs::JobRoute;
use crate::handlers::trust::TrustRoute;
use crate::responses::error::{ApiError, ApiResult};
use crate::routes::Route;

/// What a request is about.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Subject {
    /// The whole cluster. Only tokens for the root may do that.
    Cluster,
    /// Whatever the token is for: its holder sees and changes nothing else.
    Visible,
    /// The app, job or group with this path.
    Path(String),
}

/// Returns the role that a request needs, and what it is about; `None` if it needs neither.
fn requirement(route: &Route, reads: bool) -> Option<(AccessRole, Subject)> {
    let (role, subject) = match route {
        Route::Ping => return None,
        Route::Root
        | Route::Ui(_)
        | Route::Docs(_)
        | Route::OpenApi
        | Route::Help
        | Route::Config
        | Route::Logging
        | Route::Plugins
        | Route::Capabilities
        | Route::Pods
        | Route::Unknown
        | Route::Info
        | Route::Events
        | Route::Apps
        | Route::AppsBelow(_)
        | Route::Plan
        | Route::PlanApply
        | Route::Apply
        | Route::Tasks
        | Route::TasksBelow(_)
        | Route::TasksDelete
        | Route::TasksByShortId(_)
        | Route::Deployments
        | Route::Deployment(_)
        | Route::DeploymentRetry(_)
        | Route::Queue
        | Route::GroupApps(_)
        | Route::GroupVersions(_)
        | Route::GroupVersion { .. }
        | Route::Status => (Deploy, Subject::Visible),
        Route::App(path)
        | Route::AppRestart(path)
        | Route::AppTasks(path)
        | Route::AppTask { app: path, .. }
        | Route::AppVersions(path)
        | Route::AppVersion { app: path, .. }
        | Route::AppStatus(path)
        | Route::QueueDelay(path) => (Deploy, of_path(path)),
        Route::Logs(task) | Route::Exec(task) => (Deploy, of_task(task)),
        // In the groups around its own group, a token sees only what is in its own.
        Route::Group(path) => (Deploy, if reads { Subject::Visible } else { of_path(path) }),
        Route::Agents | Route::Agent(_) | Route::Masters | Route::Master(_) | Route::Leader if reads => {
            (View, Subject::Visible)
        }
        Route::Agents
        | Route::Agent(_)
        | Route::AgentScheduling { .. }
        | Route::AgentOff(_)
        | Route::Masters
        | Route::Master(_)
        | Route::Leader => (Operate, Subject::Cluster),
        // Metrics have the names of all apps.
        Route::Metrics => (View, Subject::Cluster),
        Route::Backup => return Some((Operate, Subject::Cluster)),
        Route::Jobs(route) => (Deploy, of_job(route)),
        Route::Trust(TrustRoute::Authority) if reads => (View, Subject::Visible),
        Route::Trust(_) => return Some((Admin, Subject::Cluster)),
        Route::Access(route) => return Some(of_access(route, reads)),
    };
    Some((if reads { View } else { role }, subject))
}

fn of_path(path: &str) -> Subject {
    Subject::Path(canonical_path(path).map_or_else(|_| path.to_owned(), Cow::into_owned))
}

/// A task may have ended long ago, so only its id says what it belongs to.
fn of_task(task: &str) -> Subject {
    task.parse().map_or(Subject::Visible, |task: TaskId| Subject::Path(task.instance.owner.path()))
}

fn of_job(route: &JobRoute) -> Subject {
    match route {
        JobRoute::Jobs
        | JobRoute::ScheduledJobs
        | JobRoute::Queue
        | JobRoute::Info
        | JobRoute::Leader
        | JobRoute::Plan
        | JobRoute::Unknown => Subject::Visible,
        JobRoute::Job(job)
        | JobRoute::Schedules(job)
        | JobRoute::Schedule { job, .. }
        | JobRoute::Runs(job)
        | JobRoute::Run { job, .. }
        | JobRoute::StopRun { job, .. }
        | JobRoute::ScheduledJob(job) => of_path(&job.replace('.', "/")),
    }
}

fn of_access(route: &AccessRoute, reads: bool) -> (AccessRole, Subject) {
    match route {
        AccessRoute::Tokens | AccessRoute::Token(_) | AccessRoute::TokensRequired => {
            (Admin, Subject::Cluster)
        }
        AccessRoute::Policy(_) if reads => (View, Subject::Visible),
        AccessRoute::Policy(_) => (Admin, Subject::Cluster),
        AccessRoute::Secrets | AccessRoute::Secret(_) => (Deploy, Subject::Visible),
        AccessRoute::Audit => (Operate, Subject::Cluster),
        AccessRoute::Principal => (View, Subject::Visible),
    }
}

/// Returns what is missing for a request that needs this role and is about that; `None` if nothing is.
fn missing_right(principal: &Principal, role: AccessRole, subject: &Subject) -> Option<String> {
    let Principal { role: own, token_group: group, .. } = principal;
    Some(match subject {
        _ if *own < role => {
            format!("has the role {}, and this needs the role {}", own.name(), role.name())
        }
        Subject::Cluster if !group.is_root() => {
            format!("is for the group {group}, and this is about the whole cluster")
        }
        Subject::Path(path) if !group.contains(path) => {
            format!("is for the group {group}, and this is about {path}")
        }
        _ => return None,
    })
}

/// Returns why the client may not send a request to this address; `None` if it may.
pub fn refusal(principal: &Principal, method: &str, url: &str) -> Option<String> {
    let route = Route::of_request(method, url.split('?').next().unwrap_or_default());
    // `GET /v1/exec` runs a command.
    let reads = method == "GET" && !matches!(route, Route::Exec(_));
    let (role, subject) = requirement(&route, reads)?;
    let missing = missing_right(principal, role, &subject)?;
    Some(format!("your access token {missing}"))
}

/// Refuses a request that its client may not send. `administrators` are the names of the tokens whose holders can help.
pub(crate) fn authorize(
    principal: &Result<Principal, AuthenticationError>,
    route: &Route,
    reads: bool,
    administrators: impl FnOnce() -> Vec<String>,
) -> ApiResult<()> {
    let Some((role, subject)) = requirement(route, reads) else { return Ok(()) };
    let principal = principal.as_ref().map_err(|error| match error {
        AuthenticationError::NoTls => ApiError::forbidden(error.to_string()),
        _ => ApiError::unauthenticated(error.to_string()),
    })?;
    let Some(missing) = missing_right(principal, role, &subject) else { return Ok(()) };
    let names = administrators().join(", ");
    let helper =
        if names.is_empty() { "An administrator".to_owned() } else { format!("An administrator ({names})") };
    Err(ApiError::forbidden(format!(
        "The access token '{}' {missing}. {helper} can create another one with `clusterctl token create ROLE`",
        principal.name
    )))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use identity::TokenHash;
    use spec::ids::GroupId;

    use super::*;

    /// What the paths below are about besides `/shop/web`.
    const CLUSTER: &str = "the cluster";
    const VISIBLE: &str = "what is visible";
    const APP: &str = "/shop/web";

    /// A path of every route, with the roles that reads and changes need, and what reads and changes are about.
    #[rustfmt::skip]
    const ROUTES: &[(&str, AccessRole, AccessRole, &str, &str)] = &[
        ("/", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/apps", View, Deploy, VISIBLE, VISIBLE),
        ("/docs/apps", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/openapi.json", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/plan/job", View, Deploy, VISIBLE, VISIBLE),
        ("/help", View, Deploy, VISIBLE, VISIBLE),
        ("/config", View, Deploy, VISIBLE, VISIBLE),
        ("/logging", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/plugins", View, Deploy, VISIBLE, VISIBLE),
        ("/capabilities", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/pods", View, Deploy, VISIBLE, VISIBLE),
        ("/unknown", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/info", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/events", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/apps", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/apps/shop/*", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/plan", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/plan/apply", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/apply", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/tasks", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/apps/shop/*/tasks", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/tasks/delete", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/tasks/1a2b", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/deployments", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/deployments/1", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/deployments/1/retry", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/queue", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/groups/shop/apps", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/groups/shop/versions", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/groups/shop/versions/1", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/logs/none", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/logs/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1", View, Deploy, APP, APP),
        ("/v1/exec/shop.web__1.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1", View, Deploy, APP, APP),
        ("/v1/status", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/apps/shop/web", View, Deploy, APP, APP),
        ("/v2/apps//shop/./web/restart", View, Deploy, APP, APP),
        ("/v2/apps/shop/web/tasks", View, Deploy, APP, APP),
        ("/v2/apps/shop/web/tasks/1", View, Deploy, APP, APP),
        ("/v2/apps/shop/web/versions", View, Deploy, APP, APP),
        ("/v2/apps/shop/web/versions/1", View, Deploy, APP, APP),
        ("/v1/status/shop/web", View, Deploy, APP, APP),
        ("/v2/queue/shop/web/delay", View, Deploy, APP, APP),
        ("/v2/groups/shop/web", View, Deploy, VISIBLE, APP),
        ("/v2/agents", View, Operate, VISIBLE, CLUSTER),
        ("/v2/agents/a", View, Operate, VISIBLE, CLUSTER),
        ("/v2/agents/a/drain", View, Operate, CLUSTER, CLUSTER),
        ("/v2/agents/a/off", View, Operate, CLUSTER, CLUSTER),
        ("/v2/masters", View, Operate, VISIBLE, CLUSTER),
        ("/v2/masters/m1", View, Operate, VISIBLE, CLUSTER),
        ("/v2/leader", View, Operate, VISIBLE, CLUSTER),
        ("/metrics", View, View, CLUSTER, CLUSTER),
        ("/v2/backup", Operate, Operate, CLUSTER, CLUSTER),
        ("/v1/jobs", View, Deploy, VISIBLE, VISIBLE),
        ("/v0/scheduled-jobs", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/queue", View, Deploy, VISIBLE, VISIBLE),
        ("/service/metronome/info", View, Deploy, VISIBLE, VISIBLE),
        ("/service/metronome/leader", View, Deploy, VISIBLE, VISIBLE),
        ("/service/metronome/unknown", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/jobs/shop.web", View, Deploy, APP, APP),
        ("/v1/jobs/shop.web/schedules", View, Deploy, APP, APP),
        ("/v1/jobs/shop.web/schedules/s", View, Deploy, APP, APP),
        ("/v1/jobs/shop.web/runs", View, Deploy, APP, APP),
        ("/v1/jobs/shop.web/runs/1", View, Deploy, APP, APP),
        ("/v1/jobs/shop.web/runs/1/actions/stop", View, Deploy, APP, APP),
        ("/v0/scheduled-jobs/shop.web", View, Deploy, APP, APP),
        ("/v1/ca", View, Admin, VISIBLE, CLUSTER),
        ("/v1/ca/rotate", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/join-tokens", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/join-tokens/1", Admin, Admin, CLUSTER, CLUSTER),
        ("/v2/agents/a/revoke", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/tokens", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/tokens/ann", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/tokens-required", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/policies", View, Admin, VISIBLE, CLUSTER),
        ("/v1/policies/shop", View, Admin, VISIBLE, CLUSTER),
        ("/v1/secrets", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/secrets/shop/key", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/audit", Operate, Operate, CLUSTER, CLUSTER),
        ("/v1/whoami", View, View, VISIBLE, VISIBLE),
    ];

    fn is_allowed(role: AccessRole, group: &str, route: &Route, reads: bool) -> bool {
        let token_group = GroupId::parse(group).unwrap();
        let ann = Principal { name: "ann".into(), token_hash: Some(TokenHash([0; 32])), role, token_group };
        authorize(&Ok(ann), route, reads, Vec::new).is_ok()
    }

    #[test]
    fn every_route_is_refused_without_a_token_with_a_lower_role_and_for_another_group() {
        for (path, read, change, read_subject, change_subject) in ROUTES {
            let route = Route::parse(path);
            for (reads, role, subject) in [(true, *read, *read_subject), (false, *change, *change_subject)] {
                for missing in [
                    AuthenticationError::NoToken,
                    AuthenticationError::InvalidToken,
                    AuthenticationError::UnknownForm,
                    AuthenticationError::NoTls,
                ] {
                    assert!(authorize(&Err(missing), &route, reads, Vec::new).is_err(), "{path} {missing:?}");
                }
                for own in AccessRole::ALL {
                    assert_eq!(is_allowed(own, "/", &route, reads), own >= role, "{path} {reads} {own:?}");
                }
                for (group, is_enough) in [
                    ("/shop", subject != CLUSTER),
                    ("/shop/web", subject != CLUSTER),
                    ("/sho", subject == VISIBLE),
                    ("/db", subject == VISIBLE),
                ] {
                    assert_eq!(is_allowed(Admin, group, &route, reads), is_enough, "{path} {reads} {group}");
                }
            }
        }
        assert!(authorize(&Err(AuthenticationError::NoTls), &Route::Ping, true, Vec::new).is_ok());
    }

    /// Returns the names of the variants of an enum in a source file.
    fn variants(source: &str, name: &str) -> BTreeSet<String> {
        let start = source.find(&format!("enum {name} {{")).expect("the enum is there");
        let body = source[start..].split("\n}").next().unwrap_or_default();
        let variants = body.lines().filter_map(|line| line.strip_prefix("    "));
        let names = variants.filter(|line| line.starts_with(|first: char| first.is_ascii_uppercase()));
        names.map(|line| first_word(line).to_owned()).collect()
    }

    fn first_word(text: &str) -> &str {
        text.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default()
    }

    #[test]
    fn the_table_above_has_every_route() {
        let mut missing: BTreeSet<(&str, String)> = BTreeSet::new();
        for (outer, name, source) in [
            ("", "Route", include_str!("../routes/mod.rs")),
            ("Jobs(", "JobRoute", include_str!("../handlers/jobs.rs")),
            ("Trust(", "TrustRoute", include_str!("../handlers/trust.rs")),
            ("Access(", "AccessRoute", include_str!("../handlers/access_routes.rs")),
        ] {
            missing.extend(variants(source, name).into_iter().map(|variant| (outer, variant)));
        }
        for (path, ..) in ROUTES.iter().chain(&[("/ping", View, View, VISIBLE, VISIBLE)]) {
            let route = format!("{:?}", Route::parse(path));
            let inner = route.split_once('(').map_or("", |(outer, _)| outer);
            missing.retain(|(outer, name)| match outer.strip_suffix('(') {
                None => first_word(&route) != name,
                Some(outer) => inner != outer || first_word(&route[outer.len() + 1..]) != name,
            });
        }
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn a_refusal_says_what_is_missing_and_who_can_help() {
        let token_group = GroupId::parse("/shop").unwrap();
        let ann =
            Principal { name: "ann".into(), token_hash: Some(TokenHash([0; 32])), role: View, token_group };
        let refused = |route: &Route, reads| {
            let error = authorize(&Ok(ann.clone()), route, reads, || vec!["eve".to_owned()]);
            format!("{:?}", error.unwrap_err())
        };
        for (route, reads, parts) in [
            (Route::Apps, false, ["'ann'", "role view", "role deploy", "(eve)"]),
            (Route::App("/db".to_owned()), true, ["'ann'", "/shop", "/db", "(eve)"]),
        ] {
            let text = refused(&route, reads);
            assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        }
    }
}
