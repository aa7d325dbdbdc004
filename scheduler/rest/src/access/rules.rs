//! The permissions that routes need, and whether a client has them. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::borrow::Cow;

use base::ids::{RunId, TaskId, canonical_path};
use state::AccessRole;
use views::request::principal::Principal;

use crate::requests::credentials::AuthenticationError;
use crate::responses::error::{ApiError, ApiResult};

/// What a request is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The whole cluster. Only tokens for the root may do that.
    Cluster,
    /// Whatever the token is for: its holder sees and changes nothing else.
    Visible,
    /// The app or group whose id is in the path.
    Path,
    /// The job whose id is in the path.
    Job,
    /// The owner of the task whose id is in the path. A task may have ended long ago, so only its id says what it belongs to.
    Task,
}

/// The lowest role that may send a request, and what its token has to be for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Right(pub AccessRole, pub Subject);

/// Who may send requests to a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoutePermission {
    /// Also clients that are not known.
    Anyone,
    Needs {
        read: Right,
        change: Right,
    },
}

impl RoutePermission {
    /// Returns what a client lacks for a request with this id in its path; `None` if it lacks nothing.
    pub(crate) fn missing_right(self, principal: &Principal, reads: bool, id: &str) -> Option<String> {
        let Self::Needs { read, change } = self else { return None };
        let Right(role, subject) = if reads { read } else { change };
        let Principal { role: own, token_group: group, .. } = principal;
        if *own < role {
            return Some(format!("has the role {}, and this needs the role {}", own.name(), role.name()));
        }
        let canonical = |path: &str| canonical_path(path).map_or_else(|_| path.to_owned(), Cow::into_owned);
        let about = match subject {
            Subject::Visible => None,
            Subject::Cluster => (!group.is_root()).then(|| "the whole cluster".to_owned()),
            Subject::Path => Some(canonical(id)),
            Subject::Job => Some(canonical(&id.replace('.', "/"))),
            Subject::Task => id.parse().ok().map(|task: TaskId| task.instance.owner.path()),
        };
        let about = about.filter(|path| subject == Subject::Cluster || !group.contains(path))?;
        let is_name =
            subject == Subject::Path && about.rfind('/') == Some(0) && about.len() > 1 && !group.is_pattern();
        let hint =
            if is_name { format!(" (in that group it would be {group}{about})") } else { String::new() };
        Some(format!("is for the group {group}, and this is about {about}{hint}"))
    }

    /// Returns the run that a request enters: it is about a task of that run, and does more than view it.
    pub(crate) fn entered_run(self, reads: bool, id: &str) -> Option<RunId> {
        let Self::Needs { read, change } = self else { return None };
        match if reads { read } else { change } {
            Right(role, Subject::Task) if role > AccessRole::View => {
                id.parse::<TaskId>().ok()?.run().cloned()
            }
            _ => None,
        }
    }

    /// Refuses a request that its client may not send. `administrators` are the names of the tokens whose holders can help.
    pub fn check(
        self,
        principal: &Result<Principal, AuthenticationError>,
        reads: bool,
        id: &str,
        administrators: impl FnOnce() -> Vec<String>,
    ) -> ApiResult<()> {
        if self == Self::Anyone {
            return Ok(());
        }
        let principal = principal.as_ref().map_err(|error| match error {
            AuthenticationError::NoTls => ApiError::forbidden(error.to_string()),
            _ => ApiError::unauthenticated(error.to_string()),
        })?;
        let Some(missing) = self.missing_right(principal, reads, id) else { return Ok(()) };
        let names = administrators().join(", ");
        let helper = if names.is_empty() {
            "An administrator".to_owned()
        } else {
            format!("An administrator ({names})")
        };
        Err(ApiError::forbidden(format!(
            "The access token '{}' {missing}. {helper} can create another one with `clusterctl tokens create ROLE`",
            principal.name
        )))
    }
}

#[cfg(test)]
mod tests {
    use base::ids::GroupId;
    use identity::TokenHash;
    use state::AccessRole::{Admin, Deploy, Operate, View};

    use super::*;
    use crate::routes::{RouteMatch, table};

    /// What the paths below are about besides `/shop/web`.
    const CLUSTER: &str = "the cluster";
    const VISIBLE: &str = "what is visible";
    const APP: &str = "/shop/web";

    /// A path of every route, with the roles that reads and changes need, and what reads and changes are about.
    #[rustfmt::skip]
    const ROUTES: &[(&str, AccessRole, AccessRole, &str, &str)] = &[
        ("/", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/apps", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/measured/apps", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/usage", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/request-list", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/backup-list", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/changes", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/log-stream", View, Deploy, VISIBLE, VISIBLE),
        ("/ui/definition", View, Deploy, VISIBLE, VISIBLE),
        ("/docs/apps", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/openapi.json", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/plan/job", View, Deploy, VISIBLE, VISIBLE),
        ("/help", View, Deploy, VISIBLE, VISIBLE),
        ("/config", View, Deploy, VISIBLE, VISIBLE),
        ("/logging", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/plugins", View, Deploy, VISIBLE, VISIBLE),
        ("/capabilities", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/pods", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/pods/::status", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/pods/shop/web", View, Deploy, APP, APP),
        ("/v2/pods/shop/web::status", View, Deploy, APP, APP),
        ("/v2/pods/shop/web/::versions", View, Deploy, APP, APP),
        ("/v2/pods/shop/web::versions/1", View, Deploy, APP, APP),
        ("/v2/pods/shop/web::instances", View, Deploy, APP, APP),
        ("/v2/pods/shop/web::instances/1", View, Deploy, APP, APP),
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
        ("/v2/groups", View, Deploy, VISIBLE, CLUSTER),
        ("/v2/groups/shop/web/apps", View, Deploy, VISIBLE, APP),
        ("/v2/groups/shop/versions", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/groups/shop/versions/1", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/log-stream", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/log-search", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/log-shipping", View, Admin, CLUSTER, CLUSTER),
        ("/v1/logs/none", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/logs/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1", View, Deploy, APP, APP),
        ("/v1/exec/shop.web__1.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1", View, Deploy, APP, APP),
        ("/v1/forward/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/80", View, Deploy, APP, APP),
        ("/v1/rebalance", Operate, Operate, CLUSTER, CLUSTER),
        ("/v1/control/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1", Deploy, Deploy, APP, APP),
        ("/v1/files/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1", Deploy, Deploy, APP, APP),
        ("/v1/volumes", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/sync", View, Deploy, APP, APP),
        ("/v1/backups", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/backups/enable", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/backups/disable", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/backups/run", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/backups/check", Operate, Operate, CLUSTER, CLUSTER),
        ("/v1/backups/snapshots", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/backups/restore", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/backups/download", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/volume-copies", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/volume-copies/copy-0f4a3c5e8d", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/volume-copies/copy-0f4a3c5e8d/backup", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/volume-copies/copy-0f4a3c5e8d/use", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1", View, Deploy, APP, APP),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/backup", View, Deploy, APP, APP),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/restore", View, Deploy, APP, APP),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/move", View, Deploy, APP, APP),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/revert", View, Deploy, APP, APP),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/mirror", View, Deploy, APP, APP),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/failover", View, Deploy, APP, APP),
        ("/v1/volumes/shop_web.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1/cancel", View, Deploy, APP, APP),
        ("/v1/requests", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/requests/x", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/request-summary", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/routes", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/routes/ca", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/ingress", View, Admin, VISIBLE, CLUSTER),
        ("/v1/acme", View, Admin, VISIBLE, CLUSTER),
        ("/v1/status", View, Deploy, VISIBLE, VISIBLE),
        ("/v2/apps/shop/web", View, Deploy, APP, APP),
        ("/v2/apps//shop/./web/restart", View, Deploy, APP, APP),
        ("/v2/apps/shop/web/tasks", View, Deploy, APP, APP),
        ("/v2/apps/shop/web/tasks/1", View, Deploy, APP, APP),
        ("/v2/apps/shop/web/versions", View, Deploy, APP, APP),
        ("/v2/apps/shop/web/versions/1", View, Deploy, APP, APP),
        ("/v1/status/shop/web", View, Deploy, APP, APP),
        ("/v1/load/shop/web", View, Deploy, APP, APP),
        ("/v2/queue/shop/web/delay", View, Deploy, APP, APP),
        ("/v2/groups/shop/web", View, Deploy, VISIBLE, APP),
        ("/v1/machines", View, Operate, VISIBLE, CLUSTER),
        ("/v1/machines/a", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/machines/a/reboot", View, Operate, VISIBLE, CLUSTER),
        ("/v1/machines/a/removal", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/forecast", View, View, CLUSTER, CLUSTER),
        ("/v2/agents", View, Operate, VISIBLE, CLUSTER),
        ("/v2/agents/a", View, Operate, VISIBLE, CLUSTER),
        ("/v2/agents/a/cordon", View, Operate, CLUSTER, CLUSTER),
        ("/v2/agents/a/resume", View, Operate, CLUSTER, CLUSTER),
        ("/v2/agents/a/drain", View, Operate, CLUSTER, CLUSTER),
        ("/v2/agents/a/off", View, Operate, CLUSTER, CLUSTER),
        ("/v2/masters", View, Operate, VISIBLE, CLUSTER),
        ("/v2/masters/m1", View, Operate, VISIBLE, CLUSTER),
        ("/v1/time/repair", Admin, Admin, CLUSTER, CLUSTER),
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
        ("/v1/jobs/shop.web/runs/1/outcome", View, Deploy, APP, APP),
        ("/v1/jobs/shop.web/runs/1/results", View, Deploy, APP, APP),
        ("/v1/jobs/shop.web/results", View, Deploy, APP, APP),
        ("/v1/jobs/shop.web/runs/1/actions/interrupt", View, Deploy, APP, APP),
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
        ("/v1/network", View, Admin, VISIBLE, CLUSTER),
        ("/v1/firewall", View, Admin, VISIBLE, CLUSTER),
        ("/v1/firewall/allow", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/firewall/remove", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/network/enable", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/network/disable", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/network/check", Operate, Operate, CLUSTER, CLUSTER),
        ("/v1/releases/shop/web", View, Deploy, VISIBLE, APP),
        ("/v1/plan/rollback/shop/web", View, Deploy, APP, APP),
        ("/v1/outcome/shop/web", View, Deploy, VISIBLE, APP),
        ("/v1/projects", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/projects/shop/web", View, Deploy, VISIBLE, APP),
        ("/v1/release", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/variables/shop/web", Deploy, Deploy, APP, APP),
        ("/v1/protection/shop/web", View, Deploy, APP, APP),
        ("/v1/expiries/shop/web", View, Deploy, APP, APP),
("/v1/runs", View, Deploy, VISIBLE, VISIBLE),
("/v1/accounting", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/quotas", View, Admin, VISIBLE, CLUSTER),
        ("/v1/quotas/shop", View, Admin, VISIBLE, CLUSTER),
        ("/v1/trees/0f4a/manifest", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/trees/0f4a/blocks", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/trees/0f4a/commit", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/path-lookups/shop/web", View, Deploy, APP, APP),
            ("/v1/image-lookups/shop/web", View, Deploy, APP, APP),
        ("/v1/images", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/images/shop/web:1", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/registry-logins", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/registry-logins/ghcr.io", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/secrets", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/secrets/shop/key", Deploy, Deploy, VISIBLE, VISIBLE),
        ("/v1/channels", View, Admin, VISIBLE, CLUSTER),
        ("/v1/channels/slack", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/channels/slack/test", Admin, Admin, CLUSTER, CLUSTER),
        ("/v1/maintenance", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/error-pages", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/silences", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/timeline/shop", View, Deploy, VISIBLE, VISIBLE),
        ("/v1/audit", Operate, Operate, CLUSTER, CLUSTER),
        ("/v1/whoami", View, View, VISIBLE, VISIBLE),
    ];

    fn check(principal: &Result<Principal, AuthenticationError>, path: &str, reads: bool) -> ApiResult<()> {
        let target = RouteMatch::of(if reads { "GET" } else { "PUT" }, path);
        target.route.permission.check(principal, reads, &target.id, || vec!["eve".to_owned()])
    }

    fn is_allowed(role: AccessRole, group: &str, path: &str, reads: bool) -> bool {
        let token_group = GroupId::parse(group).unwrap();
        let ann = Principal { name: "ann".into(), token_hash: Some(TokenHash([0; 32])), role, token_group };
        check(&Ok(ann), path, reads).is_ok()
    }

    #[test]
    fn every_route_is_refused_without_a_token_with_a_lower_role_and_for_another_group() {
        for (path, read, change, read_subject, change_subject) in ROUTES {
            for (reads, role, subject) in [(true, *read, *read_subject), (false, *change, *change_subject)] {
                for missing in [
                    AuthenticationError::NoToken,
                    AuthenticationError::InvalidToken,
                    AuthenticationError::UnknownForm,
                    AuthenticationError::NoTls,
                ] {
                    assert!(check(&Err(missing), path, reads).is_err(), "{path} {missing:?}");
                }
                for own in AccessRole::ALL {
                    assert_eq!(is_allowed(own, "/", path, reads), own >= role, "{path} {reads} {own:?}");
                }
                for (group, is_enough) in [
                    ("/shop", subject != CLUSTER),
                    ("/shop/web", subject != CLUSTER),
                    ("/sho", subject == VISIBLE),
                    ("/db", subject == VISIBLE),
                ] {
                    assert_eq!(is_allowed(Admin, group, path, reads), is_enough, "{path} {reads} {group}");
                }
            }
        }
        assert!(check(&Err(AuthenticationError::NoTls), "/ping", true).is_ok());
    }

    #[test]
    fn the_table_above_has_every_route() {
        let listed: Vec<_> = ROUTES.iter().map(|(path, ..)| RouteMatch::of("GET", path).route.path).collect();
        let paths = table::all_routes().map(|route| route.path);
        let open = ["/ping", "/ui/sign-in", "/ui/sign-out", "/ui/assets/{version}/{file}"];
        assert_eq!(paths.filter(|path| !listed.contains(path)).collect::<Vec<_>>(), open);
    }

    #[test]
    fn a_refusal_says_what_is_missing_and_who_can_help() {
        let token_group = GroupId::parse("/shop").unwrap();
        let ann =
            Principal { name: "ann".into(), token_hash: Some(TokenHash([0; 32])), role: View, token_group };
        for (path, reads, parts) in [
            ("/v2/apps", false, ["'ann'", "role view", "role deploy", "(eve)"]),
            ("/v2/apps/db", true, ["'ann'", "/shop", "/db", "(eve)"]),
        ] {
            let text = format!("{:?}", check(&Ok(ann.clone()), path, reads).unwrap_err());
            assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        }
    }
}
