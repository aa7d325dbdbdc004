//! The index of the apps that have routes, and who owns each host and port.
//!
//! A host or a port belongs to the top-level group that has claimed it first, for as long as one of its apps has a route there.
//! The apps directly under the root count as one group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use imbl::{OrdMap, OrdSet};
use mutants::Mutant;
use spec::app::App;
use spec::app::routing::{AppRoute, AppRouting, RouteOrigin, TRAEFIK_LABEL, TraefikReach};

use crate::model::{Access, FeatureLevel, State};
use crate::past::OldRule;

/// Since when the group of an app has asked for each of its hosts and ports. Those from before 0.4 are missing, and count as the
/// oldest.
pub(crate) type ClaimTimes = BTreeMap<String, Timestamp>;

/// The routes of all apps that exist. Only the times of their claims are stored; the rest is derived.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RouteOwners {
    apps: OrdMap<AppId, Arc<RoutedApp>>,
    claims: OrdSet<RouteClaim>,
    traefiks: OrdMap<AppId, TraefikReach>,
    /// The apps that publish a port, and those with rules that read a secret or another app.
    pub(crate) publishers: OrdSet<AppId>,
    pub(crate) with_logins: OrdSet<AppId>,
}

/// The routes of one definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoutedApp {
    pub(crate) routes: Vec<AppRoute>,
    claimed_at: ClaimTimes,
    /// Set if the app runs Traefik. It may then have no routes.
    traefik: Option<TraefikReach>,
}

/// One route, ordered so that the owner of a host or port comes first, and in a group the app that gets the requests for a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RouteClaim {
    name: Arc<str>,
    /// The same for all apps of a group.
    since: Timestamp,
    group: Arc<str>,
    path: Arc<str>,
    /// `None` comes before all apps, and is only looked up.
    holder: Option<ClaimHolder>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClaimHolder {
    priority: Reverse<i32>,
    is_label: bool,
    app: AppId,
}

/// Why a route is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteObstacle {
    /// Another top-level group owns its host or port.
    OtherGroup,
    /// The policy of its group does not allow its port.
    PortNotAllowed,
    /// A master listens on its port. An ingress on the same machine would take that while the master restarts.
    MasterPort,
    /// Another app of its top-level group has the same address. It is named if the client may see it.
    OtherApp(Option<AppId>),
}

pub(crate) fn top_level_group(app: &AppId) -> &str {
    app.as_str()[1..].split_once('/').map_or("", |(group, _)| group)
}

fn is_allowed(access: &Access, app: &AppId, route: &AppRoute) -> bool {
    route
        .address
        .port()
        .is_none_or(|port| access.policy_in(&GroupId::with_path_of(app)).allows_route_port(port))
}

impl RoutedApp {
    fn of(app: &App, routes: Vec<AppRoute>, claimed_at: ClaimTimes) -> Option<Arc<Self>> {
        let traefik = TraefikReach::of(app);
        (!routes.is_empty() || traefik.is_some()).then(|| Arc::new(Self { routes, claimed_at, traefik }))
    }

    fn claim(&self, app: &AppId, route: &AppRoute) -> RouteClaim {
        let name = route.address.claim();
        let is_label = !matches!(route.origin, RouteOrigin::Field(_));
        RouteClaim {
            since: self.claimed_at.get(&name).copied().unwrap_or_default(),
            name: name.into(),
            group: top_level_group(app).into(),
            path: route.address.path().into(),
            holder: Some(ClaimHolder {
                priority: Reverse(route.options.priority),
                is_label,
                app: app.clone(),
            }),
        }
    }
}

impl State {
    /// Returns the rules of all routes that have some, also of the apps that a client does not see.
    pub fn route_rules(&self) -> impl Iterator<Item = (&AppId, &routes::RouteRules)> {
        self.routing.apps.iter().flat_map(|(app, routed)| {
            routed.routes.iter().filter_map(move |route| Some((app, route.options.rules.as_deref()?)))
        })
    }

    /// Whether an app has routers in its labels that are not served only because a Traefik in the cluster covers them, or has.
    pub fn leaves_labels_to_traefik(&self, app: &App) -> bool {
        let is_router = |route: &AppRoute| route.origin == RouteOrigin::Traefik && !route.options.is_private;
        self.routing.routes_of(&app.id).iter().any(is_router)
            && !app.labels.contains_key(TRAEFIK_LABEL)
            && (self.app(&app.id).is_some_and(|entry| entry.was_behind_traefik)
                || self.routing.traefiks.values().any(|traefik| traefik.covers(app)))
    }

    /// Returns the apps that are behind a Traefik before a deployment puts or removes apps, and whether they still count as that
    /// afterwards. Only the label hands them to the load balancer: neither the Traefik's removal does, nor a change of its reach.
    pub(crate) fn behind_traefik<'a>(
        &self,
        changes: impl Iterator<Item = (&'a AppId, Option<&'a App>)>,
    ) -> Vec<(AppId, bool)> {
        let traefiks = &self.routing.traefiks;
        if traefiks.is_empty()
            || self.follows(OldRule::TraefikIsForgotten)
            || mutants::is_enabled(Mutant::ForgetTraefik)
        {
            return Vec::new();
        }
        let changes = changes.collect::<BTreeMap<_, _>>();
        let affected: Vec<&AppId> = match traefiks.keys().any(|id| changes.contains_key(id)) {
            true => self.routing.apps().collect(),
            false => changes.keys().copied().collect(),
        };
        let label = |id: &AppId| changes.get(id).copied()??.labels.get(TRAEFIK_LABEL).map(String::as_str);
        let verdict = |id: &AppId| {
            let app =
                self.app(id).map(|entry| &entry.app).filter(|app| self.leaves_labels_to_traefik(app))?;
            let covering = traefiks.iter().filter(|(_, reach)| reach.covers(app));
            Some((id.clone(), covering.map(|(traefik, _)| label(traefik) != Some("serve")).max()?))
        };
        affected.into_iter().filter_map(verdict).collect()
    }

    /// Returns the routes of an app that are meant for the load balancer.
    pub fn public_routes<'a>(&'a self, app: &AppId) -> impl Iterator<Item = &'a AppRoute> + use<'a> {
        let routes = self.routing.routes_of(app).iter();
        let is_left = routes.clone().any(|route| route.origin == RouteOrigin::Traefik)
            && self.app(app).is_some_and(|entry| self.leaves_labels_to_traefik(&entry.app));
        routes.filter(move |route| {
            !(route.options.is_private || is_left && route.origin == RouteOrigin::Traefik)
        })
    }

    /// Derives the routes again, after a change of the feature level has changed what labels mean.
    pub(crate) fn reread_routes(&mut self) {
        let level = self.feature_level();
        for entry in self.apps.values().filter(|entry| !entry.is_removed) {
            let routed = self.routing.prepare(
                &entry.app,
                (!level.follows(OldRule::UndatedRouteClaims)).then_some(self.now),
                level,
            );
            if routed.iter().flat_map(|routed| &routed.routes).ne(self.routing.routes_of(&entry.app.id)) {
                self.routing.set(&entry.app.id, routed);
            }
        }
    }
}

impl RouteOwners {
    /// Returns the routes of a definition that is about to be stored. What its group has not claimed yet, it claims `now`; `None`
    /// while masters cannot store that time.
    pub(crate) fn prepare(
        &self,
        app: &App,
        now: Option<Timestamp>,
        level: FeatureLevel,
    ) -> Option<Arc<RoutedApp>> {
        let routes = AppRouting::read(app, !level.follows(OldRule::FewerRouteLabels)).routes;
        let group = top_level_group(&app.id);
        let claimed_at = routes.iter().filter_map(|route| {
            let (name, now) = (route.address.claim(), now?);
            let since = self.claims_of(&name).find(|claim| &*claim.group == group).map_or(now, |it| it.since);
            Some((name, since))
        });
        let claimed_at = claimed_at.collect();
        RoutedApp::of(app, routes, claimed_at)
    }

    /// Adds a stored definition.
    pub(crate) fn restore(&mut self, app: &App, claimed_at: ClaimTimes, level: FeatureLevel) {
        let routes = AppRouting::read(app, !level.follows(OldRule::FewerRouteLabels)).routes;
        self.set(&app.id, RoutedApp::of(app, routes, claimed_at));
    }

    /// Replaces the routes of an app.
    pub(crate) fn set(&mut self, app: &AppId, routed: Option<Arc<RoutedApp>>) {
        if self.apps.get(app) == routed.as_ref() {
            return;
        }
        if let Some(before) = self.apps.remove(app) {
            self.traefiks.remove(app);
            self.publishers.remove(app);
            self.with_logins.remove(app);
            for route in &before.routes {
                self.claims.remove(&before.claim(app, route));
            }
        }
        if let Some(routed) = routed {
            self.claims.extend(routed.routes.iter().map(|route| routed.claim(app, route)));
            self.traefiks.extend(routed.traefik.clone().map(|reach| (app.clone(), reach)));
            for options in routed.routes.iter().map(|route| &route.options) {
                let login = options
                    .rules
                    .as_ref()
                    .filter(|rules| rules.secret().is_some() || rules.forward_auth.is_some());
                self.with_logins.extend(login.map(|_| app.clone()));
                self.publishers.extend(options.publish.map(|_| app.clone()));
            }
            self.apps.insert(app.clone(), routed);
        }
    }

    pub(crate) fn claimed_at(&self, app: &AppId) -> ClaimTimes {
        self.apps.get(app).map(|routed| routed.claimed_at.clone()).unwrap_or_default()
    }

    /// Returns the apps that have routes, in order of their ids.
    pub(crate) fn apps(&self) -> impl Iterator<Item = &AppId> {
        self.apps.keys()
    }

    pub(crate) fn routes_of(&self, app: &AppId) -> &[AppRoute] {
        self.apps.get(app).map(|routed| routed.routes.as_slice()).unwrap_or_default()
    }

    /// Whether routes leave nothing of a host to `app`: another group has the host, or a route has all of its paths.
    pub(crate) fn is_taken(&self, host: &str, app: &AppId) -> bool {
        self.claims_of(host)
            .any(|claim| &*claim.group != top_level_group(app) || matches!(&*claim.path, "" | "/"))
    }

    /// Whether both are one and the same, which is known without reading them.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        self.apps.ptr_eq(&other.apps) || self.apps.is_empty() && other.apps.is_empty()
    }

    /// Returns the apps that claim one of these hosts, or a host or port whose claims differ from `before`. `None` stands for all.
    pub(crate) fn affected<'a>(
        &'a self,
        before: &'a Self,
        hosts: impl Iterator<Item = &'a str>,
    ) -> Option<Vec<&'a AppId>> {
        let mut names = hosts.map(str::to_owned).collect::<BTreeSet<_>>();
        if self.traefiks != before.traefiks || names.iter().any(|host| host.starts_with('*')) {
            return None;
        }
        let mut apps = Vec::from_iter(crate::changed_keys(&before.apps, &self.apps));
        let routes = apps.iter().flat_map(|app| [before, self].map(|then| then.routes_of(app))).flatten();
        names.extend(routes.map(|route| route.address.claim()));
        apps.extend(
            names
                .iter()
                .flat_map(|name| self.claims_of(name))
                .filter_map(|claim| Some(&claim.holder.as_ref()?.app)),
        );
        Some(apps)
    }

    fn claims_of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a RouteClaim> + use<'a> {
        let (name, since): (Arc<str>, _) = (name.into(), Timestamp::default());
        let first = RouteClaim { name: name.clone(), since, group: "".into(), path: "".into(), holder: None };
        self.claims.range(first..).take_while(move |claim| claim.name == name)
    }

    /// Returns the apps that have the address of a route of `app`, beginning with the one that gets its traffic. A claim that the
    /// policy does not allow keeps nothing from others.
    pub(crate) fn holders<'a>(
        &'a self,
        access: &'a Access,
        app: &AppId,
        route: &'a AppRoute,
    ) -> Result<impl Iterator<Item = &'a AppId> + use<'a>, RouteObstacle> {
        if !is_allowed(access, app, route) {
            return Err(RouteObstacle::PortNotAllowed);
        }
        let allowed_app = move |claim: &'a RouteClaim| {
            claim.holder.as_ref().map(|holder| &holder.app).filter(|app| is_allowed(access, app, route))
        };
        let owner = self.claims_of(&route.address.claim()).find(|claim| allowed_app(claim).is_some());
        let owner =
            owner.filter(|owner| &*owner.group == top_level_group(app)).ok_or(RouteObstacle::OtherGroup)?;
        let path = route.address.path();
        let first = RouteClaim { path: path.into(), holder: None, ..owner.clone() };
        let same = self.claims.range(first..).take_while(move |claim| {
            claim.name == owner.name && claim.group == owner.group && &*claim.path == path
        });
        Ok(same.filter_map(allowed_app))
    }
}
