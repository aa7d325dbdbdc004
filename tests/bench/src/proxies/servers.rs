//! The proxies, with the same routes in the configuration of each, and the backends behind them. All stay on loopback, and
//! have no admin endpoint, update check, telemetry or automatic certificate. Gantry records each request, as it always does, and
//! HAProxy writes its HTTP log with a request id to a file. The others log nothing.

use std::fs::File;
use std::io::BufReader;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use harness::docker::which;
use harness::{Daemon, free_address, http, stop};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use ingress::{IngressClient, IngressOptions};
use routes::{BackendTask, HttpRoute, PemCertificate, RoutingTable, WeightedBackend};
use serde_json::{Map, Value, json};

use super::rules;
use crate::servers::pinning::pinned;
use crate::{measured_programs, single_threaded};

/// The host of the route that gets requests. It is the one that [`http::tcp`] sends.
pub(super) const HOST: &str = "localhost";
/// What the records of requests say of their backend.
const TASK: &str = "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";
const VERSION: &str = "2027-01-31T12:00:00.000Z";
/// The pause between two requests that ask whether a change is in effect.
const PROBE_PAUSE: Duration = Duration::from_millis(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// A proxy, by its name in the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyKind {
    Gantry,
    /// An earlier release of Gantry.
    Baseline,
    HAProxy,
    Caddy,
    Traefik,
}

impl ProxyKind {
    fn is_gantry(self) -> bool {
        matches!(self, Self::Gantry | Self::Baseline)
    }

    fn program(self, setup: &ProxySetup) -> Option<PathBuf> {
        match self {
            Self::Baseline => setup.baseline.clone(),
            Self::Gantry => Some(measured_programs().join("clusterctl")),
            _ => which(&format!("{self:?}").to_lowercase()),
        }
    }

    /// Returns whether the program is installed, and says so if it is not.
    pub(super) fn is_installed(self, setup: &ProxySetup) -> bool {
        let is_installed = self.program(setup).is_some();
        if !is_installed {
            println!("{self:?} is left out, because it is not in PATH.");
        }
        is_installed
    }
}

/// What all proxies share.
pub(super) struct ProxySetup {
    dir: PathBuf,
    processors: String,
    baseline: Option<PathBuf>,
    pub(super) has_rules: bool,
    /// A file with a self-signed certificate and its key.
    pem: PathBuf,
    backends: [SocketAddr; 2],
}

impl ProxySetup {
    /// Creates the certificate, and starts the backends.
    pub(super) fn new(dir: &Path, processors: String, baseline: Option<PathBuf>) -> anyhow::Result<Self> {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - \
                       -subj /CN=localhost -addext subjectAltName=DNS:localhost";
        let output = Command::new("openssl").args(request.split(' ')).output()?;
        ensure!(output.status.success(), "openssl: {}", String::from_utf8_lossy(&output.stderr));
        let pem = dir.join("localhost.pem");
        std::fs::write(&pem, output.stdout)?;
        Ok(Self {
            dir: dir.to_owned(),
            processors,
            baseline,
            has_rules: false,
            pem,
            backends: [start_backend(0)?, start_backend(1)?],
        })
    }
}

fn thread_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// Starts a server that answers with its number and the size of the request's body, until this program ends.
fn start_backend(number: usize) -> anyhow::Result<SocketAddr> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    let address = listener.local_addr()?;
    let answer = move |mut request: Request<Incoming>| async move {
        let mut bytes = 0;
        while let Some(frame) = request.frame().await {
            bytes += frame?.data_ref().map_or(0, Bytes::len);
        }
        Ok::<_, hyper::Error>(Response::new(Full::<Bytes>::from(format!("{number} {bytes}"))))
    };
    std::thread::spawn(move || {
        single_threaded(async move {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)),
                );
            }
            Ok(())
        })
    });
    Ok(address)
}

/// A proxy, which is killed when it is dropped.
pub(super) struct RunningProxy<'a> {
    pub(super) kind: ProxyKind,
    setup: &'a ProxySetup,
    dir: PathBuf,
    http: SocketAddr,
    https: SocketAddr,
    /// The current process is the last. HAProxy gets a new one for each change.
    processes: Vec<Daemon>,
    /// The number of the backend of [`HOST`].
    backend: usize,
}

impl<'a> RunningProxy<'a> {
    /// Starts a proxy with one route, and waits until that works.
    pub(super) fn start(kind: ProxyKind, setup: &'a ProxySetup) -> anyhow::Result<Self> {
        let http = free_address()?;
        let https = free_address()?;
        let dir = setup.dir.join(format!("{kind:?}-{}", http.port()));
        std::fs::create_dir_all(&dir)?;
        let mut proxy = Self { kind, setup, dir, http, https, processes: Vec::new(), backend: 1 };
        proxy.switch_backend(1)?;
        Ok(proxy)
    }

    pub(super) fn has_rules(&self) -> bool {
        self.setup.has_rules
    }

    pub(super) fn pid(&self) -> u32 {
        self.processes.last().map_or(0, Daemon::pid)
    }

    /// Archives the requests that Gantry has recorded, as its agent does. Returns their number, and the processor time for that.
    pub(super) fn archive_requests(&self) -> anyhow::Result<(usize, Duration)> {
        std::thread::sleep(ingress::limits::RECORD_DELAY * 4);
        let mut archive = log_archive::Archive::open(&self.dir.join("logs"), |_| false)?;
        let (mut count, mut time) = (0, Duration::ZERO);
        let number = archive.requests.next_position(log_archive::nanos(system::clock::now()));
        for (number, path) in ingress::take_spools(&self.dir, number)? {
            count += std::fs::read(&path)?.iter().filter(|byte| **byte == b'\n').count();
            let began = thread_time();
            archive.requests.add_spool(number, BufReader::with_capacity(256 << 10, File::open(&path)?))?;
            std::fs::remove_file(path)?;
            time += thread_time() - began;
        }
        Ok((count, time))
    }

    pub(super) fn url(&self, scheme: &str) -> String {
        format!("{scheme}://{}/", if scheme == "https" { self.https } else { self.http })
    }

    /// Gives the proxy `count` routes, with the other backend for [`HOST`]. Returns the time from handing it the finished
    /// configuration until that backend answers on a new connection.
    pub(super) fn switch_backend(&mut self, count: usize) -> anyhow::Result<Duration> {
        self.backend = 1 - self.backend;
        let configuration = self.configuration(count)?;
        let (address, expected, started) = (self.http, format!("{} 0", self.backend), Instant::now());
        let has_rules = self.has_rules();
        let probe = move || {
            while !http::tcp(address, "GET", "/", &[])
                .is_ok_and(|response| response.body == expected || has_rules && response.status == 401)
            {
                ensure!(!stop::requested(), "interrupted");
                ensure!(started.elapsed() < CHANGE_TIMEOUT, "its route does not work");
                std::thread::sleep(PROBE_PAUSE);
            }
            Ok(started.elapsed())
        };
        // On a thread, because Gantry confirms a table only when that is also on disk.
        let probe = std::thread::spawn(probe);
        let time = self.load(&configuration).and_then(|()| probe.join().map_err(|_| anyhow!("a panic"))?);
        time.with_context(|| {
            format!("cannot configure {:?}; its log is in {}", self.kind, self.dir.display())
        })
    }

    /// Starts the proxy with a configuration, or has it reload that in its usual way.
    fn load(&mut self, configuration: &str) -> anyhow::Result<()> {
        // Traefik goes by the file's ending, and reads JSON as YAML.
        let file = self.dir.join(if self.kind == ProxyKind::Traefik { "routes.yml" } else { "routes" });
        if !self.kind.is_gantry() {
            // Traefik watches its directory, and must not see half a file.
            let next = self.setup.dir.join("next");
            std::fs::write(&next, configuration)?;
            std::fs::rename(next, &file)?;
        }
        if self.processes.is_empty() || self.kind == ProxyKind::HAProxy {
            self.spawn(&file)?;
        } else if self.kind == ProxyKind::Caddy {
            // This needs Caddy 2.11.
            self.processes[0].signal(libc::SIGUSR1);
        }
        if self.kind.is_gantry() {
            let (client, table) = (IngressClient::new(&self.dir), serde_json::from_str(configuration)?);
            let apply = || single_threaded(async { Ok(client.apply(&table).await?) });
            let problems = self.processes[0].wait_until("the ingress", apply)?.problems;
            ensure!(problems.is_empty(), "{problems:?}");
        }
        Ok(())
    }

    fn spawn(&mut self, file: &Path) -> anyhow::Result<()> {
        let (dir, http, https) = (self.dir.clone(), self.http, self.https);
        let mut command =
            pinned(&self.setup.processors, &self.kind.program(self.setup).context("it is not installed")?);
        match self.kind {
            ProxyKind::Gantry | ProxyKind::Baseline => {
                let options =
                    IngressOptions { dir, http: Some(http), https: Some(https), ..Default::default() };
                command.arg("serve-ingress").arg(serde_json::to_string(&options)?)
            }
            ProxyKind::HAProxy => {
                let replaced = self.processes.last().map(|old| ["-sf".to_owned(), old.pid().to_string()]);
                command.args(["-db", "-f"]).arg(file).args(replaced.into_iter().flatten())
            }
            ProxyKind::Caddy => command
                .args(["run", "--config"])
                .arg(file)
                .env("XDG_DATA_HOME", &dir)
                .env("XDG_CONFIG_HOME", &dir),
            ProxyKind::Traefik => {
                let settings = json!({
                    "global": {"checkNewVersion": false, "sendAnonymousUsage": false},
                    "entryPoints": {"http": {"address": http}, "https": {"address": https, "http": {"tls": {}}}},
                    // By default it waits 2 s between two changes.
                    "providers": {"providersThrottleDuration": "0s", "file": {"filename": file}},
                });
                std::fs::write(dir.join("traefik.yml"), settings.to_string())?;
                command.arg("--configFile").arg(dir.join("traefik.yml"))
            }
        };
        self.processes.push(Daemon::start(command.process_group(0), &self.dir.join("log"))?);
        Ok(())
    }

    /// Returns the text of a configuration with `count` routes, each with a host and a backend of its own.
    fn configuration(&self, count: usize) -> anyhow::Result<String> {
        let (pem, backends, http, https) = (&self.setup.pem, self.setup.backends, self.http, self.https);
        // No proxy connects to these addresses, since they get no requests and no health checks.
        let unused = (1..count).map(|number| {
            let ip = Ipv4Addr::new(127, 1, (number / 256) as u8, number as u8);
            (format!("app{number}.test"), SocketAddr::from((ip, backends[0].port())))
        });
        let routes = [(HOST.to_owned(), backends[self.backend])].into_iter().chain(unused);
        Ok(match self.kind {
            ProxyKind::Gantry | ProxyKind::Baseline => {
                let routes = routes.map(|(host, address)| HttpRoute {
                    app: format!("/{host}"),
                    hosts: vec![host],
                    rules: self.has_rules().then(rules::gantry),
                    tasks: [(address, BackendTask { id: TASK.into(), version: VERSION.into() })].into(),
                    backends: vec![WeightedBackend { address, weight: 1 }],
                    ..Default::default()
                });
                let chain = std::fs::read_to_string(pem)?;
                let certificates = [("*".to_owned(), PemCertificate { key: chain.clone(), chain })].into();
                serde_json::to_string(&RoutingTable {
                    routes: routes.collect(),
                    certificates,
                    ..Default::default()
                })?
            }
            ProxyKind::HAProxy => {
                let head = format!(
                    "global\n maxconn 1000\n log stdout format raw local0\n\
                     defaults\n mode http\n timeout connect 3s\n timeout client 30s\n timeout server 30s\n \
                     option forwardfor\n http-reuse always\n log global\n option httplog\n\
                     frontend all\n bind {http}\n bind {https} ssl crt \"{}\"\n \
                     unique-id-format %[uuid]\n unique-id-header X-Request-Id\n \
                     http-response set-header X-Request-Id %[unique-id]\n \
                     use_backend %[req.hdr(host),field(1,:),lower]\n",
                    pem.display()
                );
                routes.fold(head, |text, (host, address)| {
                    text + &format!("backend {host}\n server task {address}\n")
                })
            }
            ProxyKind::Caddy => {
                // With its default of 32 idle connections, it would keep opening new ones.
                let transport = json!({"protocol": "http", "keep_alive": {"max_idle_conns_per_host": 200}});
                let routes = routes.map(|(host, address)| {
                    json!({"match": [{"host": [host]}], "terminal": true,
                        "handle": [{"handler": "reverse_proxy", "upstreams": [{"dial": address}], "transport": transport}]})
                });
                let routes = rules::caddy().into_iter().filter(|_| self.has_rules()).chain(routes);
                let server = json!({
                    "listen": [http, https], "protocols": ["h1", "h2"], "automatic_https": {"disable": true},
                    "tls_connection_policies": [{"default_sni": HOST, "fallback_sni": HOST}],
                    "routes": routes.collect::<Value>(),
                });
                let tls = json!({"certificates": {"load_files": [{"certificate": pem, "key": pem}]},
                    "disable_ocsp_stapling": true});
                json!({"admin": {"disabled": true, "config": {"persist": false}},
                    "apps": {"tls": tls, "http": {"http_port": http.port(), "servers": {"all": server}}}})
                .to_string()
            }
            ProxyKind::Traefik => {
                let (mut routers, mut services) = (Map::new(), Map::new());
                for (host, address) in routes {
                    routers.insert(host.clone(), json!({"rule": format!("Host(`{host}`)"), "service": host}));
                    if self.has_rules() {
                        routers[&host]["middlewares"] = json!(["rules"]);
                    }
                    services.insert(
                        host,
                        json!({"loadBalancer": {"servers": [{"url": format!("http://{address}")}]}}),
                    );
                }
                json!({"http": {"routers": routers, "services": services, "middlewares": rules::traefik()},
                    "tls": {"stores": {"default": {"defaultCertificate": {"certFile": pem, "keyFile": pem}}}}})
                .to_string()
            }
        })
    }
}
