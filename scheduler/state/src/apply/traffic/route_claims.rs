//! Checks that a change gives no app an entry of `routes` whose address another group or app has. Labels are not checked, since
//! earlier releases accepted any: of those the older claim wins.

use base::ids::{AppId, GroupId};
use spec::app::routing::{AppRoute, RouteOrigin};
use spec::{Violation, Violations};

use crate::apply::apps::deploy_plan::ChangedApp;
use crate::model::{RefusalReason, RouteObstacle, State};

/// Most conflicts that a refusal names.
const CONFLICTS_NAMED_MAX: usize = 10;

/// Apps outside of `token_group` are not named: the client does not see them.
pub(in crate::apply) fn check(
    state: &State,
    changed: &[ChangedApp],
    removed: &[AppId],
    token_group: &GroupId,
) -> Result<(), RefusalReason> {
    let is_field = |route: &&AppRoute| matches!(route.origin, RouteOrigin::Field(_));
    let mut added: Vec<(&AppId, &AppRoute)> = Vec::new();
    for ChangedApp { app, routed, .. } in changed {
        let routes = routed.iter().flat_map(|routed| &routed.routes).filter(is_field);
        let before = || state.routing.routes_of(&app.id).iter().filter(is_field);
        let new = routes.filter(|route| before().all(|known| known.address != route.address));
        added.extend(new.map(|route| (&app.id, route)));
    }
    if added.is_empty() {
        return Ok(());
    }
    let mut after = state.routing.clone();
    changed.iter().for_each(|one| after.set(&one.app.id, one.routed.clone()));
    removed.iter().for_each(|app| after.set(app, None));
    let conflicts = added.into_iter().filter_map(|(app, route)| {
        let obstacle = match after.holders(&state.access, app, route) {
            _ if state.has_master_at(&route.address) => RouteObstacle::MasterPort,
            Ok(mut holders) => {
                let other = holders.find(|other| *other != app)?;
                RouteObstacle::OtherApp(token_group.contains(other.as_str()).then(|| other.clone()))
            }
            // Policies are judged later, and not when the leader itself reverts a deployment.
            Err(RouteObstacle::PortNotAllowed) => return None,
            Err(obstacle) => obstacle,
        };
        let RouteOrigin::Field(index) = route.origin else { return None };
        Some(Violation::new(format!("/routes({index})"), obstacle.reason(app, &route.address)))
    });
    Violations::check(conflicts.take(CONFLICTS_NAMED_MAX).collect()).map_err(RefusalReason::Invalid)
}
