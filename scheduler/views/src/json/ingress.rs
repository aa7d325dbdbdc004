//! The JSON of Gantry's own `GET /v1/routes` and `GET /v1/acme`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use api::{AcmeInfo, IngressInfo, IngressSettingsInfo, RouteCertificateInfo, RouteInfo, RouteList};
use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use diagnosis::measured::ingresses::IngressSummary;
use diagnosis::problems::certificate_reason;
use routes::PageKind;
use spec::app::routing::{AppRoute, RouteAddress};
use state::{
    Agent, CertificateNeed, CertificateSource, HostCertificateStatus, RouteStatus, RoutingScope, State,
};

use super::measured_agents::MeasuredAgents;
use super::texts;

/// Number of backends that are listed of a route. An app may have a hundred routes and thousands of tasks.
const BACKENDS_SHOWN_MAX: usize = 100;

/// Returns the ingresses, and the routes of the app or group `within`.
pub fn route_list(state: &State, within: &GroupId, measured: &MeasuredAgents, now: Timestamp) -> RouteList {
    let routes = state.routes(scope(measured)).filter(|route| within.contains(route.app.as_str()));
    let ingresses = ingresses(state, measured).map(|(agent, ingress)| {
        let shown = |address: SocketAddr| {
            SocketAddr::new(reachable_ip(state, agent, address), address.port()).to_string()
        };
        IngressInfo {
            agent_id: agent.id.to_string(),
            host: agent.info.hostname.clone(),
            http: ingress.http.map(shown),
            https: ingress.https.map(shown),
            problems: ingress.problems.clone(),
            has_firewall: agent.info.outside.has_firewall,
        }
    });
    let with_page = |wanted: PageKind| {
        let ids = state.ingress_pages.keys().filter(|(_, kind)| *kind == wanted).map(|(id, _)| id);
        texts(ids.filter(|id| within.contains(id.as_str()) || id.contains(within.as_str())))
    };
    RouteList {
        maintenance: with_page(PageKind::Maintenance),
        error_pages: with_page(PageKind::Error),
        routes: route_infos(state, routes.collect(), measured, now),
        ingresses: ingresses.collect(),
    }
}

/// Returns the routes of one app.
pub fn routes_of_app(
    state: &State,
    app: &AppId,
    measured: &MeasuredAgents,
    now: Timestamp,
) -> Vec<RouteInfo> {
    routes_of_apps(state, [app], measured, now)
}

/// Returns the routes of several apps. The certificates of the cluster are gathered only once.
pub fn routes_of_apps<'a>(
    state: &State,
    apps: impl IntoIterator<Item = &'a AppId>,
    measured: &MeasuredAgents,
    now: Timestamp,
) -> Vec<RouteInfo> {
    let routes = apps.into_iter().flat_map(|app| state.routes_of(app, scope(measured)));
    route_infos(state, routes.collect(), measured, now)
}

/// Returns the ACME settings.
pub fn acme_info(state: &State) -> AcmeInfo {
    let settings = state.certificates.acme.as_ref().map(|acme| &acme.settings);
    AcmeInfo {
        enabled: settings.is_some(),
        email: settings.map(|it| it.email.clone()),
        directory: settings.map(|it| it.directory.clone()),
        dns_job: settings.and_then(|settings| Some(settings.dns_job.as_ref()?.to_string())),
        dns_zones: settings.map(|settings| settings.dns_zones.clone()).unwrap_or_default(),
        eab_key_id: settings.and_then(|settings| Some(settings.binding.as_ref()?.key_id.clone())),
    }
}

/// Returns the settings of the ingresses, with every key.
pub fn ingress_settings(state: &State) -> IngressSettingsInfo {
    let settings = &state.certificates.ingress;
    IngressSettingsInfo {
        trusted_proxies: Some(texts(settings.front.trusted.iter())),
        proxy_protocol: Some(texts(settings.front.proxy_protocol.iter())),
        public_addresses: Some(texts(settings.public_addresses.iter())),
        hook_job: Some(settings.hook_job.as_ref().map(ToString::to_string).unwrap_or_default()),
        api_host: Some(settings.api_host.clone().unwrap_or_default()),
    }
}

fn scope(measured: &MeasuredAgents) -> RoutingScope {
    if measured.serves_localhost { RoutingScope::WithLocalhost } else { RoutingScope::Declared }
}

fn ingresses<'a>(
    state: &'a State,
    measured: &'a MeasuredAgents,
) -> impl Iterator<Item = (&'a Agent, &'a IngressSummary)> {
    measured.ingresses.iter().flatten().filter_map(|(id, ingress)| Some((&**state.agents.get(id)?, ingress)))
}

fn reachable_ip(state: &State, agent: &Agent, listener: SocketAddr) -> IpAddr {
    let public = state.public_addresses_of(agent).into_iter().find(|ip| listener.is_ipv6() || ip.is_ipv4());
    public.unwrap_or(if listener.ip().is_unspecified() { agent.info.ip } else { listener.ip() })
}

fn route_infos(
    state: &State,
    routes: Vec<RouteStatus>,
    measured: &MeasuredAgents,
    now: Timestamp,
) -> Vec<RouteInfo> {
    if routes.is_empty() {
        return Vec::new();
    }
    // Another route of the same host may name its certificate.
    let needs = state.certificate_needs(scope(measured));
    let needs: BTreeMap<&str, &CertificateNeed> =
        needs.iter().map(|need| (need.host.as_str(), need)).collect();
    let front = ingresses(state, measured).find(|(_, ingress)| ingress.http.or(ingress.https).is_some());
    let info = |status: &RouteStatus| {
        let (route, is_served) = (&status.route, status.obstacle.is_none());
        let backends = if is_served { state.backends(&status.app, route) } else { Vec::new() };
        let host = route.address.host().filter(|_| is_served && !route.options.http_only);
        let certificate = host
            .and_then(|host| needs.get(host).or_else(|| needs.get(state::wildcard_of(host).as_str())))
            .map(|need| state.certificate_status(need, now));
        let rules = serde_json::json!(route.options.rules);
        let names = rules.as_object().into_iter().flat_map(|rules| rules.keys());
        let is_http = matches!(route.address, RouteAddress::Host { .. } | RouteAddress::HttpPort(_));
        RouteInfo {
            redirect: route.options.rules.as_ref().and_then(|rules| rules.redirect.clone()),
            rules: texts(names.filter(|name| !["redirect", "temporaryRedirect"].contains(&name.as_str()))),
            maintenance: state.maintenance_of(&status.app).filter(|_| is_http).map(|(id, _)| id.to_string()),
            app: status.app.to_string(),
            url: url(
                state,
                route,
                certificate.as_ref(),
                front,
                backends
                    .first()
                    .and_then(|it| state.agents.get(&it.task.agent))
                    .map(|agent| agent.info.visitors_ip()),
            ),
            backend_count: backends.len(),
            backends: texts(backends.iter().take(BACKENDS_SHOWN_MAX).map(|backend| backend.address)),
            certificate: certificate.map(|status| RouteCertificateInfo {
                source: status.source.as_ref().map(|source| source.name().into()),
                expires_at: status.expires_at,
                problem: certificate_reason(&status).map(|reason| reason.to_string()),
            }),
            problem: status
                .warning()
                .or_else(|| unbound_port(state, measured, &route.address))
                .or_else(|| closed_rule(state, status)),
        }
    };
    routes.iter().map(info).collect()
}

/// Says so if a rule lacks what it needs, and therefore lets nobody in.
fn closed_rule(state: &State, RouteStatus { app, route, .. }: &RouteStatus) -> Option<String> {
    let reason = match route.options.rules.as_ref()?.secret() {
        Some(name) if state.secret_for(app.as_str(), name).is_none() => {
            format!("its passwords are missing. `clusterctl secrets put {name}` stores them")
        }
        _ if state.auth_backends(app, route)?.is_empty() => {
            "no ready task of its top-level group has the name and the port of its authentication service"
                .to_owned()
        }
        _ => return None,
    };
    Some(format!("the route {} is not served: {reason}", route.address))
}

/// Says so if no machine can listen on the port of a route.
fn unbound_port(state: &State, measured: &MeasuredAgents, address: &RouteAddress) -> Option<String> {
    let mut all = ingresses(state, measured).peekable();
    (all.peek().is_some() && all.all(|(_, ingress)| ingress.lacks_port_of(address))).then(|| {
        format!("the route {address} is not served: no machine can listen on its port. Stop the program that has it, or choose another")
    })
}

/// Returns a URL that works in a browser as it is, so a host with a certificate of the local CA gets plain HTTP if it can.
/// `machine` is the address of any agent, for a port that all of them publish.
fn url(
    state: &State,
    route: &AppRoute,
    certificate: Option<&HostCertificateStatus>,
    front: Option<(&Agent, &IngressSummary)>,
    machine: Option<IpAddr>,
) -> String {
    let at_port = |scheme: &str, port: u16| {
        let ip = front
            .and_then(|(agent, ingress)| Some(reachable_ip(state, agent, ingress.http.or(ingress.https)?)));
        let ip = match route.options.publish {
            Some(spec::app::Publication::Loopback) => Some(IpAddr::from([127, 0, 0, 1])),
            Some(spec::app::Publication::All) => ip.or(machine),
            None => ip,
        };
        match ip {
            Some(ip) => format!("{scheme}://{}", SocketAddr::new(ip, port)),
            None => format!("{scheme}://INGRESS:{port}"),
        }
    };
    let (host, path) = match &route.address {
        RouteAddress::Host { host, path } => (host, path),
        RouteAddress::HttpPort(port) => return at_port("http", *port),
        RouteAddress::Tcp(port) => return at_port("tcp", *port),
        RouteAddress::Udp(port) => return at_port("udp", *port),
    };
    let port = |listener: Option<SocketAddr>| listener.map(|address| address.port());
    let (http, https) = front.map_or((Some(80), Some(443)), |(_, it)| (port(it.http), port(it.https)));
    let prefers_https = route.needs_https()
        || certificate.is_some_and(|status| {
            let is_trusted = status.source.as_ref().is_some_and(|source| *source != CertificateSource::Local);
            is_trusted || status.is_ordering || route.options.redirect_to_https || http.is_none()
        });
    match (https.filter(|_| prefers_https), http) {
        (Some(443), _) => format!("https://{host}{path}"),
        (Some(port), _) => format!("https://{host}:{port}{path}"),
        (None, None | Some(80)) => format!("http://{host}{path}"),
        (None, Some(port)) => format!("http://{host}:{port}{path}"),
    }
}
