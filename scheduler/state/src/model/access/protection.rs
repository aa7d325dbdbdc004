//! What a protected group refuses unless a request overrides that, and the passwords that a rollback keeps.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AppId, GroupId};
use routes::RouteRules;
use spec::app::routing::{AppRoute, AppRouting};
use spec::app::{App, RouteDefinition};

use crate::model::traffic::route_owners::top_level_group;
use crate::model::{GroupRefusal, Requester, State};

/// What a request would do to a protected group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say what they are")]
pub enum GuardedLoss {
    #[error("delete data of {0}")]
    Data(String),
    #[error("stop or restart {0}, which has data")]
    Service(String),
    #[error("serve {0} without its password")]
    Password(String),
    #[error("remove the password of {0}, with its route or for an `allow` list")]
    Route(String),
    #[error("remove a secret that {0} needs")]
    Secret(String),
    #[error("stop {0} for the backup, which --snapshot avoids")]
    Backup(String),
    #[error("end the mirror of {0}")]
    Mirror(String),
}

fn asks_for_password(rules: &RouteRules) -> bool {
    rules.basic_auth.is_some() || rules.forward_auth.is_some() || rules.allow.is_some()
}

fn is_closed(route: &AppRoute) -> bool {
    route.options.rules.as_deref().is_some_and(asks_for_password)
}

fn only_redirects(route: &AppRoute) -> bool {
    route.options.rules.as_ref().is_some_and(|rules| rules.redirect.is_some())
}

impl State {
    /// Returns the protected group around the app, job or volume at `path`.
    pub fn protected_group(&self, path: &str) -> Option<&GroupId> {
        self.access.protected.iter().find(|group| group.contains(path))
    }

    /// Refuses a client's request that causes a loss at `path`, if that is protected. The masters' own decisions are not judged.
    pub fn check_protection(
        &self,
        by: Option<&Requester>,
        path: &str,
        loss: impl FnOnce(String) -> GuardedLoss,
    ) -> Result<(), GroupRefusal> {
        let is_judged = by.is_some_and(|by| !by.overrides_protection)
            && !mutants::is_enabled(mutants::Mutant::IgnoreProtection);
        match self.protected_group(path).filter(|_| is_judged) {
            Some(group) => Err(GroupRefusal::Protected { group: group.clone(), loss: loss(path.to_owned()) }),
            None => Ok(()),
        }
    }

    /// Returns the addresses that ask for a password or admit only some clients, and that anybody would reach after a change. Each
    /// comes with its present app. A path counts also if only another route of its host is left.
    pub fn opened_routes<'a>(
        &self,
        put: impl Iterator<Item = &'a App>,
        removed: &[AppId],
    ) -> Vec<(AppId, String)> {
        self.routes_losing(asks_for_password, put, removed)
    }

    /// Says which protection a change would take from an address that goes on being served, or that only gets another name.
    pub fn lost_protection(&self, put: &[&App], removed: &[AppId]) -> Option<String> {
        let has_password = |rules: &RouteRules| rules.basic_auth.is_some() || rules.forward_auth.is_some();
        let first = |has: fn(&RouteRules) -> bool| {
            self.routes_losing(has, put.iter().copied(), removed).into_iter().next()
        };
        if let Some((_, address)) = first(has_password) {
            return Some(format!("{address} would lose its password"));
        }
        if let Some((_, address)) = first(|rules| rules.allow.is_some()) {
            return Some(format!("{address} would lose its `allow` list"));
        }

        put.iter().find_map(|app| {
            let closed = self.public_routes(&app.id).find(|route| is_closed(route))?;
            let is_new = |route: &&AppRoute| {
                self.routing.routes_of(&app.id).iter().all(|old| old.address != route.address)
            };
            let after = AppRouting::read(app, true).routes;
            let open = after
                .iter()
                .filter(|_| !after.iter().any(is_closed))
                .filter(is_new)
                .find(|it| !only_redirects(it))?;
            Some(format!(
                "{} would be open to all, in place of the protected {}",
                open.address, closed.address
            ))
        })
    }

    /// Returns the addresses whose rules have a protection that they would lack after a change.
    fn routes_losing<'a>(
        &self,
        has_protection: fn(&RouteRules) -> bool,
        put: impl Iterator<Item = &'a App>,
        removed: &[AppId],
    ) -> Vec<(AppId, String)> {
        let is_closed = |route: &AppRoute| route.options.rules.as_deref().is_some_and(has_protection);
        let mut changed: BTreeMap<&AppId, Option<&App>> = put.map(|app| (&app.id, Some(app))).collect();
        changed.extend(removed.iter().map(|id| (id, None)));
        let of_app = |id: &&'_ AppId| Vec::from_iter(self.public_routes(id).filter(|route| is_closed(route)));
        let closed =
            Vec::from_iter(changed.keys().flat_map(|id| of_app(id).into_iter().map(move |it| (*id, it))));
        if closed.is_empty() {
            return Vec::new();
        }
        let new = changed.values().flatten().map(|app| (&app.id, AppRouting::read(app, true).routes));
        let new = Vec::from_iter(new);
        let staying = self.routing.apps().filter(|id| !changed.contains_key(id));
        let staying = staying.map(|id| (id, self.routing.routes_of(id)));
        let after = Vec::from_iter(new.iter().map(|(id, routes)| (*id, &routes[..])).chain(staying));
        let is_opened = |app: &AppId, route: &AppRoute| {
            let own = after.iter().filter(|(id, _)| top_level_group(id) == top_level_group(app));
            let covering = own.flat_map(|(_, routes)| *routes).filter(|other| {
                other.address.claim() == route.address.claim()
                    && route.address.path().starts_with(other.address.path())
            });
            covering
                .max_by_key(|other| other.address.path().len())
                .is_some_and(|other| !is_closed(other) && !only_redirects(other))
        };
        let opened = closed.into_iter().filter(|(app, route)| is_opened(app, route));
        opened.map(|(app, route)| (app.clone(), route.address.to_string())).collect()
    }

    /// Returns the addresses whose passwords a change takes away, each with its present app. The next change
    /// could serve them openly. A password that moves to a new address is not lost.
    pub(crate) fn dropped_passwords<'a>(
        &self,
        put: impl Iterator<Item = &'a App>,
        removed: &[AppId],
    ) -> Vec<(AppId, String)> {
        let has_password = |route: &AppRoute| {
            route
                .options
                .rules
                .as_ref()
                .is_some_and(|it| it.basic_auth.is_some() || it.forward_auth.is_some())
        };
        let (mut before, mut after) = (BTreeMap::new(), BTreeMap::new());
        for (id, app) in
            put.map(|app| (app.id.clone(), Some(app))).chain(removed.iter().map(|id| (id.clone(), None)))
        {
            let named =
                |route: &AppRoute| has_password(route).then(|| (route.address.to_string(), id.clone()));
            before.extend(self.public_routes(&id).filter_map(named));
            after.extend(
                app.iter().flat_map(|app| AppRouting::read(app, true).routes).filter_map(|it| named(&it)),
            );
        }
        let moved = after.keys().filter(|address| !before.contains_key(*address)).count();
        let dropped = before.into_iter().filter(|(address, _)| !after.contains_key(address));
        dropped.skip(moved).map(|(address, app)| (app, address)).collect()
    }

    /// Adds to an earlier definition what protects the app's routes now.
    pub fn keep_passwords(&self, earlier: &mut Arc<App>) {
        let Some(entry) = self.app(&earlier.id) else { return };
        let place = |route: &RouteDefinition| (route.host.clone(), route.tcp_port, route.udp_port);
        for closed in entry.app.routes.iter().filter(|route| asks_for_password(&route.rules)) {
            let covering = earlier.routes.iter().enumerate().filter(|(_, route)| {
                let [own, closed_path] = [route, closed].map(|it| it.path.as_deref().unwrap_or_default());
                place(route) == place(closed) && closed_path.starts_with(own)
            });
            let covering = covering.max_by_key(|(_, route)| route.path.as_ref().map(String::len));
            let Some((at, open)) = covering.filter(|(_, route)| !asks_for_password(&route.rules)) else {
                continue;
            };
            let mut kept = RouteDefinition { path: closed.path.clone(), ..open.clone() };
            kept.rules.basic_auth.clone_from(&closed.rules.basic_auth);
            kept.rules.forward_auth.clone_from(&closed.rules.forward_auth);
            kept.rules.allow.clone_from(&closed.rules.allow);
            let is_same_path = open.path == closed.path;
            kept.strip_prefix &= is_same_path;
            let routes = &mut Arc::make_mut(earlier).routes;
            if is_same_path {
                routes[at] = kept;
            } else {
                routes.push(kept);
            }
        }
    }
}
