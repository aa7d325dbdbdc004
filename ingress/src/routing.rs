//! The table in the form in which requests use it, and what carries over from one table to the next.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::error::Error;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU16;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use routes::{
    AppTraffic, AuthUrl, HostMap, HttpRoute, IngressProblem, PemCertificate, PortTransport, RouteIndex,
    RoutingTable, WeightedBackend, paths,
};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_util::sync::CancellationToken;

use crate::backend::Backend;
use crate::backend::tls::{TlsPeer, Trust, crypto_provider};
use crate::balancer::Balancer;
use crate::metrics::TrafficCounters;
use crate::options::IngressOptions;
use crate::peer::Entrance;
use crate::request_log::Recorder;
use crate::rules::LiveRules;
use crate::rules::side_doors::SideDoors;
use crate::yielding::Standing;

/// What all connections of a process share.
pub struct Dataplane {
    /// Nothing may hold this across an `await`, or removed backends would not count as drained.
    pub routing: ArcSwap<Routing>,
    pub options: IngressOptions,
    /// The port to which plain HTTP is redirected, or 0 while nothing listens for HTTPS.
    pub https_port: AtomicU16,
    /// One for each worker.
    pub recorders: Vec<Arc<Recorder>>,
    pub standing: Standing,
    /// The process accepts no more connections, and asks its clients to open new ones.
    pub retiring: CancellationToken,
    /// The process also closes idle connections.
    pub stopping: CancellationToken,
}

/// The part of a route that a request keeps while it runs.
pub struct RouteSettings {
    /// The route, without hosts and backends.
    pub route: HttpRoute,
    /// What the records of requests call it.
    pub name: String,
    pub rules: Option<Arc<LiveRules>>,
    /// `None` unless some route of the app restricts access.
    pub side_doors: Option<Arc<SideDoors>>,
    pub counters: Arc<TrafficCounters>,
}

/// An HTTP route in effect.
pub struct LiveRoute {
    pub settings: Arc<RouteSettings>,
    /// The tasks of the authentication service, if that is an app.
    pub auth_tasks: Option<Arc<Balancer>>,
    pub balancer: Balancer,
}

impl AsRef<HttpRoute> for LiveRoute {
    fn as_ref(&self) -> &HttpRoute {
        &self.settings.route
    }
}

/// A forwarded port in effect.
pub struct LivePort {
    /// See [`routes::PortRoute::is_loopback`].
    pub is_loopback: bool,
    /// See [`routes::PortRoute::is_published`].
    pub is_published: bool,
    /// See [`routes::PortRoute::proxy_protocol`].
    pub proxy_protocol: bool,
    pub counters: Arc<TrafficCounters>,
    pub balancer: Balancer,
}

/// A table in effect.
pub struct Routing {
    pub index: RouteIndex,
    pub routes: Vec<LiveRoute>,
    /// The positions of the routes that have a port of their own.
    pub route_ports: HashMap<u16, usize>,
    pub ports: HashMap<(PortTransport, u16), LivePort>,
    pub certificates: HostMap<Arc<CertifiedKey>>,
    pub challenges: BTreeMap<String, String>,
    pub front: routes::FrontProxies,
    pub pages: BTreeMap<String, String>,
    /// Whether balancers are to send visitors here, unless it has to yield.
    pub is_ready: bool,
    /// The counters of requests without a route.
    pub unrouted: Arc<TrafficCounters>,
}

impl Routing {
    pub fn find(&self, entrance: Entrance, host: &str, path: &str) -> Option<&LiveRoute> {
        match entrance {
            Entrance::Port(port) => self.route_ports.get(&port).map(|&position| &self.routes[position]),
            _ => self.index.find(&self.routes, host, path, entrance == Entrance::Https),
        }
    }
}

/// Turns tables into `Routing`s that share backends, counters and parsed keys with their predecessors.
#[derive(Default)]
pub(crate) struct TableCompiler {
    backends: HashMap<(PortTransport, SocketAddr, Option<TlsPeer>), Weak<Backend>>,
    /// Those of the last table, by app and address.
    rules: BTreeMap<(String, String), Arc<LiveRules>>,
    counters: HashMap<String, Weak<TrafficCounters>>,
    keys: HashMap<PemCertificate, Arc<CertifiedKey>>,
    /// The backends of the last table.
    listed: BTreeSet<SocketAddr>,
    /// What was wrong with the last table.
    pub problems: Vec<IngressProblem>,
}

/// Returns the value that `slot` refers to if it is still in use, or else a new one.
fn revive<T>(slot: &mut Weak<T>, create: impl FnOnce() -> T) -> Arc<T> {
    let value = slot.upgrade().unwrap_or_else(|| Arc::new(create()));
    *slot = Arc::downgrade(&value);
    value
}

impl TableCompiler {
    pub fn compile(&mut self, mut table: RoutingTable, workers: usize) -> Routing {
        self.listed.clear();
        self.problems.clear();
        let of_services = table.routes.iter().flat_map(|route| &route.auth_backends);
        let alive: BTreeSet<_> = table.alive().chain(of_services.map(|backend| backend.address)).collect();
        table.routes.iter_mut().for_each(|route| route.path = paths::normalize(&route.path).into_owned());
        let side_doors = SideDoors::by_app(&table.routes);
        let mut known_rules = std::mem::take(&mut self.rules);
        let mut routing = Routing {
            index: RouteIndex::new(&table.routes),
            routes: Vec::with_capacity(table.routes.len()),
            route_ports: HashMap::new(),
            ports: HashMap::new(),
            certificates: self.certificates(table.certificates),
            challenges: table.challenges,
            front: table.front,
            pages: table.pages,
            is_ready: table.withdrawn.is_empty(),
            unrouted: self.counters(""),
        };
        for mut route in table.routes {
            let written = route.rules.as_deref();
            let tls = written.filter(|rules| rules.https).map(|_| match route.backend_ca.clone() {
                Some(roots) => TlsPeer { name: None, trust: Trust::Roots(roots) },
                None => TlsPeer { name: route.hosts.first().cloned(), trust: Trust::Anyone },
            });
            let LivePort { counters, balancer, .. } =
                self.balance(&route.app, &route.backends, PortTransport::Tcp, tls, workers);
            let auth_url = written.and_then(|rules| AuthUrl::parse(&rules.forward_auth.as_ref()?.url));
            let auth_tasks = auth_url.filter(AuthUrl::names_app).map(|url| {
                let tls = url.is_https.then(|| TlsPeer { name: Some(url.host.into()), trust: Trust::Anyone });
                self.balance(&route.app, &route.auth_backends, PortTransport::Tcp, tls, workers)
                    .balancer
                    .into()
            });
            let rules = written.map(|written| {
                let key = (
                    route.app.clone(),
                    format!("{:?}", (&route.hosts, &route.path, route.path_match, route.port)),
                );
                let known = known_rules.remove(&key).filter(|known| known.written == *written);
                let rules = known.unwrap_or_else(|| LiveRules::new(written, workers).into());
                self.rules.insert(key, rules.clone());
                rules
            });
            let side_doors = side_doors.get(&route.app).cloned();
            if let Some(port) = route.port {
                routing.route_ports.entry(port).or_insert(routing.routes.len());
            }
            for backend in balancer.backends() {
                backend.set_task(route.tasks.remove(&backend.address));
            }
            let name = name_of(&route);
            (route.hosts, route.backends, route.alive) = Default::default();
            let settings = Arc::new(RouteSettings { route, name, rules, side_doors, counters });
            routing.routes.push(LiveRoute { settings, auth_tasks, balancer });
        }
        for port in table.ports {
            let live = || LivePort {
                is_loopback: port.is_loopback,
                is_published: port.is_published,
                proxy_protocol: port.proxy_protocol,
                ..self.balance(&port.app, &port.backends, port.transport, None, workers)
            };
            routing.ports.entry((port.transport, port.port)).or_insert_with(live);
        }
        for backend in self.backends.values().filter_map(Weak::upgrade) {
            backend.set_given_up(!alive.contains(&backend.address));
        }
        self.review_rules();
        routing
    }

    fn review_rules(&mut self) {
        self.problems.retain(|problem| !matches!(problem, IngressProblem::Rule { .. }));
        for ((app, _), rules) in &self.rules {
            self.problems
                .extend(rules.problem().map(|error| IngressProblem::Rule { app: app.clone(), error }));
        }
        self.problems.dedup();
    }

    fn counters(&mut self, app: &str) -> Arc<TrafficCounters> {
        revive(self.counters.entry(app.to_owned()).or_default(), TrafficCounters::default)
    }

    fn balance(
        &mut self,
        app: &str,
        backends: &[WeightedBackend],
        transport: PortTransport,
        tls: Option<TlsPeer>,
        workers: usize,
    ) -> LivePort {
        let counters = self.counters(app);
        let backends = backends.iter().map(|&WeightedBackend { address, weight }| {
            self.listed.insert(address);
            let slot = self.backends.entry((transport, address, tls.clone())).or_default();
            (weight.into(), revive(slot, || Backend::new(address, transport, workers).with_tls(tls.as_ref())))
        });
        LivePort {
            balancer: Balancer::new(backends.collect(), counters.total()),
            counters,
            is_loopback: false,
            is_published: false,
            proxy_protocol: false,
        }
    }

    fn certificates(&mut self, certificates: BTreeMap<String, PemCertificate>) -> HostMap<Arc<CertifiedKey>> {
        let known = std::mem::take(&mut self.keys);
        let usable = certificates.into_iter().filter_map(|(name, pem)| {
            match known.get(&pem).or(self.keys.get(&pem)).cloned().map_or_else(|| parse(&pem), Ok) {
                Ok(key) => {
                    self.keys.insert(pem, key.clone());
                    Some((name, key))
                }
                Err(error) => {
                    self.problems.push(IngressProblem::Certificate { name, error: error.to_string() });
                    None
                }
            }
        });
        usable.collect()
    }

    /// Returns the backends that have left the table and still carry traffic.
    pub fn draining(&self) -> BTreeSet<SocketAddr> {
        let used = self.backends.iter().filter(|(_, backend)| backend.strong_count() > 0);
        used.map(|((_, address, _), _)| *address).filter(|address| !self.listed.contains(address)).collect()
    }

    pub fn ejected(&self) -> BTreeSet<SocketAddr> {
        let backends = self.backends.values().filter_map(Weak::upgrade);
        backends.filter(|backend| backend.is_ejected()).map(|backend| backend.address).collect()
    }

    pub fn backend_errors(&self) -> u64 {
        self.backends.values().filter_map(Weak::upgrade).map(|backend| backend.answers.read().errors).sum()
    }

    /// Returns the counters of each app, with those of its backends in `routing`.
    pub fn traffic(&self, routing: &Routing) -> BTreeMap<String, AppTraffic> {
        let counters = self.counters.iter().filter_map(|(app, counters)| Some((app, counters.upgrade()?)));
        let mut traffic = BTreeMap::from_iter(counters.map(|(app, counters)| (app.clone(), counters.read())));

        for live in &routing.routes {
            let Some(of_app) = traffic.get_mut(&live.settings.route.app) else { continue };
            let answered = live.balancer.backends().map(|backend| (backend.address, backend.answers.read()));
            of_app.backends.extend(answered.filter(|(_, answers)| answers.requests > 0));
        }
        traffic
    }

    /// Forgets what is no longer used, and closes idle connections.
    pub fn sweep(&mut self) {
        self.review_rules();
        self.counters.retain(|_, counters| counters.strong_count() > 0);
        self.backends.retain(|_, backend| backend.upgrade().inspect(|backend| backend.sweep()).is_some());
    }
}

fn name_of(route: &HttpRoute) -> String {
    let name = match (route.hosts.first(), route.port) {
        (Some(host), _) => format!("{host}{}", route.path.trim_end_matches('/')),
        (None, port) => format!(":{}", port.unwrap_or_default()),
    };
    name.replace(char::is_control, "")
}

fn parse(pem: &PemCertificate) -> Result<Arc<CertifiedKey>, Box<dyn Error>> {
    // The parser's errors quote their input, which may be the key.
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.chain.as_bytes()).collect();
    let chain =
        chain.ok().filter(|chain| !chain.is_empty()).ok_or("there is no certificate in PEM format")?;
    let key =
        PrivateKeyDer::from_pem_slice(pem.key.as_bytes()).or(Err("there is no private key in PEM format"))?;
    Ok(Arc::new(CertifiedKey::from_der(chain, key, &crypto_provider())?))
}
