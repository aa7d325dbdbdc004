//! Derives from the state which routes are served, their backends, and the table of the ingresses.
//!
//! 1. `spec::routing` derives an app's routes from its `routes` and its labels. `apply` indexes them, and records which group
//!    owns each host and port (`model/traffic/route_owners.rs`).
//! 2. This module turns the state into a `RoutingTable`. The leader adds the certificates, and feeds it to the agents that run an
//!    ingress. Other agents get a table with only the published ports, if there are any.
//! 3. The agent passes the table to the ingress process over a Unix socket (`ingress_supervisor.rs`), and reports its listeners,
//!    problems and traffic. These reports live only in the leader's memory.
//! 4. A task that is to stop leaves the table first. The control loop delays its kill while an ingress reports traffic to it
//!    (`control/traffic/ingress_backends.rs`). A new one enters only once its port accepts connections
//!    (`model/traffic/closed_ports.rs`).
//!
//! Fields and labels become `RouteRules`, which `ingress/src/rules` applies. Trusted proxies and the API's route are rows of no
//! app (`cluster_routes`).

use std::net::SocketAddr;

use base::ids::{AppId, GroupId};
use routes::{
    AuthUrl, BackendProtocol, BackendTask, HttpRoute, PathMatch, PortRoute, PortTransport, RoutingTable,
    WeightedBackend,
};
use spec::app::routing::{AppRoute, RouteAddress, RouteOptions, RouteOrigin};
use spec::app::{App, PortSelector, Protocol, Publication};
use spec::dns::names::unique_name;
use spec::task::task_ports::task_ports;

use crate::model::traffic::route_owners::top_level_group;
use crate::model::{Goal, MasterInfo, RouteObstacle, State, Task};

/// Which routes exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RoutingScope {
    /// Those that definitions ask for.
    #[default]
    Declared,
    /// Also one for each app with a TCP port: `/shop/web` is at `web.shop.localhost`.
    WithLocalhost,
}

/// A route, and whether it is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteStatus {
    /// The app or pod that has the route.
    pub app: AppId,
    /// The route.
    pub route: AppRoute,
    /// `None` if it is served.
    pub obstacle: Option<RouteObstacle>,
}

/// A task that gets the traffic of a route.
#[derive(Clone, Copy, Debug)]
pub struct RouteBackend<'a> {
    /// The task.
    pub task: &'a Task,
    /// Where an ingress reaches it.
    pub address: SocketAddr,
}

impl RouteStatus {
    /// Says why the route is not served, and what to do about it.
    pub fn warning(&self) -> Option<String> {
        let reason = self.obstacle.as_ref()?.reason(&self.app, &self.route.address);
        Some(format!("the route {} is not served: {reason}", self.route.address))
    }
}

impl RouteObstacle {
    /// Describes the obstacle to a route of `app`.
    pub fn reason(&self, app: &AppId, address: &RouteAddress) -> String {
        match self {
            Self::OtherGroup => format!("{} belongs to another top-level group", address.claim()),
            Self::OtherApp(Some(other)) => format!("{other} already has the route {address}"),
            Self::OtherApp(None) => format!("an app of another group already has the route {address}"),
            Self::MasterPort if address.host().is_some() => {
                format!("{} is the host of the web UI and the API", address.claim())
            }
            Self::MasterPort => {
                let port = address.port().unwrap_or_default();
                format!(
                    "the masters use the port {port}; choose another one. If it is that of their API, `--http` moves that, as in \
                     `clusterctl dev --http 127.0.0.1:8070`"
                )
            }
            Self::PortNotAllowed => {
                let (group, port) = (GroupId::of_app(app), address.port().unwrap_or_default());
                format!(
                    "the port {port} is not allowed in the group {group}. An administrator allows it with `clusterctl policies \
                     set {group} --route-port {port}`"
                )
            }
        }
    }
}

impl State {
    /// Returns all routes, in order of the ids of their apps.
    pub fn routes(&self, scope: RoutingScope) -> impl Iterator<Item = RouteStatus> + use<'_> {
        self.routed_apps(scope).into_iter().flat_map(move |app| self.routes_of(app, scope))
    }

    pub(super) fn routed_apps(&self, scope: RoutingScope) -> Vec<&AppId> {
        match scope {
            RoutingScope::Declared => self.routing.apps().collect(),
            RoutingScope::WithLocalhost => self.apps.keys().collect(),
        }
    }

    /// Whether any app has a route.
    pub fn has_routes(&self) -> bool {
        self.routing.apps().next().is_some()
    }

    /// Whether a route asks all agents to listen on its port.
    pub fn publishes_ports(&self) -> bool {
        !self.routing.publishers.is_empty()
    }

    /// Returns the routes of an app.
    pub fn routes_of(&self, app: &AppId, scope: RoutingScope) -> Vec<RouteStatus> {
        let Some(entry) = self.app(app) else { return Vec::new() };
        let declared = self.public_routes(app).map(|route| (route.clone(), self.obstacle(app, route)));
        let local =
            (scope == RoutingScope::WithLocalhost).then(|| self.localhost_route(&entry.app)).flatten();
        let all = declared.chain(local.map(|route| (route, None)));
        all.map(|(route, obstacle)| RouteStatus { app: app.clone(), route, obstacle }).collect()
    }

    fn obstacle(&self, app: &AppId, route: &AppRoute) -> Option<RouteObstacle> {
        if self.has_master_at(&route.address) {
            return Some(RouteObstacle::MasterPort);
        }
        let serves =
            |other: &&AppId| *other == app || self.public_routes(other).any(|it| it.address == route.address);
        let first = match self.routing.holders(&self.access, app, route) {
            Ok(mut holders) => holders.find(serves).filter(|first| *first != app)?,
            Err(obstacle) => return Some(obstacle),
        };
        Some(RouteObstacle::OtherApp(self.app(first).map(|_| first.clone())))
    }

    /// Whether a route would take a port or the host of the masters.
    pub(crate) fn has_master_at(&self, address: &RouteAddress) -> bool {
        let Some(port) = address.port() else {
            return address.host().is_some_and(|host| self.is_api_host(host));
        };
        let is_tcp = !matches!(address, RouteAddress::Udp(_));
        self.masters.values().map(|master| &master.info).any(|MasterInfo { http, rpc, dns, .. }| {
            dns.port() == port || is_tcp && (rpc.port() == port || http.ends_with(&format!(":{port}")))
        })
    }

    fn localhost_route(&self, app: &App) -> Option<AppRoute> {
        let index = app.ports().iter().position(|port| port.protocol != Protocol::Udp)?;
        let host = Some(format!("{}.localhost", unique_name(&app.id)))
            .filter(|it| !self.routing.is_taken(it, &app.id))?;
        Some(AppRoute {
            address: RouteAddress::of_host(&host, ""),
            port: PortSelector::Index(index.try_into().ok()?),
            origin: RouteOrigin::Localhost,
            options: RouteOptions::default(),
        })
    }

    /// Returns the tasks of an app that get traffic: those that serve. As in DNS, tasks on unresponsive or lost agents count only if
    /// there are no others, since an agent may only be cut off from the masters. So do those that `keepUnhealthy` keeps. Of tasks
    /// with a `primaryCheck`, only the primary gets traffic, whatever its health.
    pub(super) fn serving_tasks(&self, app: &AppId) -> Vec<&Task> {
        let tasks = self.tasks_of(app).filter(|task| {
            self.is_primary(task)
                .unwrap_or_else(|| task.is_serving() || may_still_serve(task) || is_kept_unhealthy(task))
        });
        let (ready, doubtful): (Vec<&Task>, _) =
            tasks.map(|task| &**task).partition(|task| task.is_serving() && self.is_heard(task));
        if ready.is_empty() { doubtful } else { ready }
    }

    /// Returns the tasks that get the traffic of a route.
    pub fn backends(&self, app: &AppId, route: &AppRoute) -> Vec<RouteBackend<'_>> {
        let tasks = self.serving_tasks(app).into_iter();
        tasks.filter_map(|task| Some(RouteBackend { task, address: self.address_of(task, route)? })).collect()
    }

    fn address_of(&self, task: &Task, route: &AppRoute) -> Option<SocketAddr> {
        // The task may run an earlier definition, with other ports.
        let ports = task_ports(&task.id, &task.app, &task.host_ports);
        let port = ports.get(task.routed_port(route)?)?;
        // Unlike the address of a container, a host port can be reached from every machine.
        let ip = match (port.host, task.addresses.first()) {
            (Some(_), _) => self.agents.get(&task.agent)?.info.ip,
            (None, Some(own)) if !port.lacks_host_port() => *own,
            _ => return None,
        };
        Some(SocketAddr::new(ip, port.published))
    }

    /// Returns the tasks of the authentication service of a route, if its URL names an app.
    pub fn auth_backends(&self, app: &AppId, route: &AppRoute) -> Option<Vec<WeightedBackend>> {
        let auth = route.options.rules.as_ref()?.forward_auth.as_ref()?;
        let url = AuthUrl::parse(&auth.url).filter(AuthUrl::names_app)?;
        let name = url.host.to_ascii_lowercase();
        let named = (self.definitions()).filter(|other| {
            top_level_group(&other.id) == top_level_group(app) && other.short_names().contains(&name)
        });
        let nearest = named.min_by_key(|other| GroupId::of_app(&other.id) != GroupId::of_app(app));
        let tasks = nearest.into_iter().flat_map(|service| self.serving_tasks(&service.id));
        let addresses = tasks.filter_map(|task| {
            let number = url.port_or_default();
            let ports = task.app.ports();
            let declared =
                ports.iter().position(|port| port.container_port.unwrap_or(port.service_port) == number);
            match declared.or((url.port.is_none() && !ports.is_empty()).then_some(0)) {
                Some(index) => self
                    .address_of(task, &AppRoute { port: PortSelector::Index(index as u16), ..route.clone() }),
                None => Some(SocketAddr::new(*task.addresses.first()?, number)),
            }
        });
        Some(addresses.map(|address| WeightedBackend { address, weight: 1 }).collect())
    }

    /// Returns the part of the ingresses' table with the pages that replace their own.
    pub fn page_table(&self) -> RoutingTable {
        let pages = self.ingress_pages.iter();
        let pages = pages.filter_map(|((id, kind), page)| Some((kind.key(id.as_str()), page.html.clone()?)));
        RoutingTable { pages: pages.collect(), ..RoutingTable::default() }
    }

    /// Returns the value of [`HttpRoute::alive`]: the tasks that have started, on agents that are not lost, but no former primary.
    fn alive(&self, app: &AppId, route: &AppRoute, backends: &[RouteBackend<'_>]) -> Option<Vec<SocketAddr>> {
        let tasks = || {
            self.tasks_of(app)
                .filter(|task| task.started_at.is_some() && !task.is_unreachable() && !self.is_deposed(task))
        };
        let are_backends = tasks().map(|task| &task.id).eq(backends.iter().map(|backend| &backend.task.id));
        (!are_backends).then(|| tasks().filter_map(|task| self.address_of(task, route)).collect())
    }

    /// Returns the routes and ports that the ingresses serve, without certificates and challenges. An entry of `routes` redirects
    /// to HTTPS once its host `is_trusted`, that is, has a certificate that clients accept.
    pub fn routing_table(&self, scope: RoutingScope, is_trusted: &dyn Fn(&str) -> bool) -> RoutingTable {
        RoutingTable {
            pages: self.page_table().pages,
            ..self.routing_table_of(self.routes(scope), is_trusted)
        }
    }

    /// Returns the part of [`Self::routing_table`] with these routes.
    pub fn routing_table_of(
        &self,
        routes: impl IntoIterator<Item = RouteStatus>,
        is_trusted: &dyn Fn(&str) -> bool,
    ) -> RoutingTable {
        let mut table = RoutingTable::default();
        for RouteStatus { app, route, .. } in routes.into_iter().filter(|status| status.obstacle.is_none()) {
            let backends = self.backends(&app, &route);
            let alive = self.alive(&app, &route, &backends);
            let tasks = backends.iter().map(|RouteBackend { task, address }| {
                (
                    *address,
                    BackendTask { id: task.id.to_string(), version: task.app.config_version().to_string() },
                )
            });
            // With equal weights, canaries get the share that their number gives them.
            let weighted =
                backends.iter().map(|it| WeightedBackend { address: it.address, weight: 1 }).collect();
            let (port, transport) = match route.address {
                RouteAddress::Tcp(port) => (port, PortTransport::Tcp),
                RouteAddress::Udp(port) => (port, PortTransport::Udp),
                RouteAddress::Host { .. } | RouteAddress::HttpPort(_) => {
                    table.routes.push(HttpRoute {
                        backends: weighted,
                        tasks: tasks.collect(),
                        alive,
                        auth_backends: self.auth_backends(&app, &route).unwrap_or_default(),
                        maintenance: self.maintenance_of(&app).map(|(_, page)| page.allow.clone()),
                        ..http_route(&app, &route, is_trusted)
                    });
                    continue;
                }
            };
            let publish = route.options.publish;
            let (is_published, is_loopback) = (publish.is_some(), publish == Some(Publication::Loopback));
            let app = app.to_string();
            table.ports.push(PortRoute {
                app,
                port,
                transport,
                is_loopback,
                is_published,
                backends: weighted,
                alive,
                proxy_protocol: route.options.proxy_protocol,
                withheld: Vec::new(),
            });
        }
        table
    }
}

/// Whether a task is wanted, and served when its agent was lost.
fn may_still_serve(task: &Task) -> bool {
    task.is_unreachable()
        && task.goal == Goal::Running
        && task.started_at.is_some()
        && (task.app.health_checks.is_empty() || task.health_verdict() == Some(true))
        && task.passes_readiness_checks()
}

fn is_kept_unhealthy(task: &Task) -> bool {
    task.goal == Goal::Running
        && task.condition == crate::model::Condition::Running
        && task.stays_unhealthy()
        && task.is_unhealthy()
}

fn http_route(app: &AppId, route: &AppRoute, is_trusted: &dyn Fn(&str) -> bool) -> HttpRoute {
    let AppRoute { address, port, origin, options } = route;
    let prefers_https = matches!(origin, RouteOrigin::Field(_)) && !options.http_only;
    let cookie = || format!("gantry_{:08x}", crc32fast::hash(format!("{app} {port}").as_bytes()));
    HttpRoute {
        app: app.to_string(),
        hosts: address.host().map(str::to_owned).into_iter().collect(),
        path: address.path().to_owned(),
        path_match: match origin {
            RouteOrigin::Field(_) | RouteOrigin::Localhost => PathMatch::Segments,
            _ if options.ignores_case => PathMatch::TextIgnoringCase,
            _ => PathMatch::Text,
        },
        priority: options.priority,
        port: address.port(),
        strip_prefix: options.strip_prefix,
        http_only: options.http_only,
        redirect_to_https: options.redirect_to_https
            || route.needs_https()
            || prefers_https && address.host().is_some_and(is_trusted),
        hsts: options.hsts,
        sticky_cookie: options.sticky.then(cookie),
        timeout_millis: options.timeout_seconds.map(|seconds| seconds.saturating_mul(1000)),
        protocol: if options.http2 { BackendProtocol::H2c } else { BackendProtocol::Http1 },
        strip_prefixes: options.strip_prefixes.clone(),
        rules: options.rules.clone(),
        ..HttpRoute::default()
    }
}
