//! The same labels and requests through Traefik and through an ingress. The client and the app must see the same, apart from what
//! `docs/migration.md` lists.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, ensure};
use faults::namespace::APP_GROUP;
use gantry_tests::{in_namespace, start_engine};
use harness::cargo::run_command;
use harness::{
    Daemon, DevCluster, DevOptions, ProcessCluster, RestClient, docker, free_address, programs_dir, wait_for,
};
use serde_json::json;

use super::caddy::deploy_site;
use super::rules::{LOGIN, USER, conda_program, fetch};
use super::shop::IngressAgent;

/// Each middleware gets the host `NAME.test`.
const MIDDLEWARES: &str = r"www.redirectregex.regex=^https?://www\.(.+)
www.redirectregex.replacement=https://${1}
www.redirectregex.permanent=true
bare.redirectregex.regex=^(https?)://bare.test/(.*)
bare.redirectregex.replacement=${1}://www.bare.test/${2}
secure.redirectscheme.scheme=https
always.redirectscheme.scheme=https
always.redirectscheme.permanent=true
basic.basicauth.users=USER,bob:$apr1$abcdefgh$T64oOxnD8c28.dQa.2Lty1,sha:{SHA}W8r/fyL/UzygmbNAjq2HbA67qac=
named.basicAuth.users=USER
named.basicAuth.realm=Staff
named.basicAuth.headerField=X-User
named.basicAuth.removeHeader=true
pass.forwardauth.address=http://ECHO/check
pass.forwardauth.authResponseHeaders=Remote-User, Remote-Groups
deny.forwardauth.address=http://ECHO/deny
away.forwardauth.address=http://ECHO/away
down.forwardauth.address=http://CLOSED/
near.ipallowlist.sourcerange=10.0.0.0/8, 127.0.0.1
far.ipallowlist.sourcerange=10.0.0.0/8
edit.headers.customrequestheaders.X-Stage=test
edit.headers.customrequestheaders.Accept=
edit.headers.customresponseheaders.X-Robots-Tag=none
edit.headers.customresponseheaders.Remote-User=
edit.headers.stsSeconds=600
edit.headers.stsIncludeSubdomains=true
edit.headers.frameDeny=true
edit.headers.contentTypeNosniff=true
edit.headers.browserXssFilter=true
edit.headers.referrerPolicy=no-referrer
slow.ratelimit.average=1
slow.ratelimit.period=1h
slow.ratelimit.burst=2
strip.stripprefix.prefixes=/a,/b/c
pack.compress=true
small.buffering.maxRequestBodyBytes=3
cors.headers.accessControlAllowOriginList=http://a.test, http://b.test
cors.headers.accessControlAllowMethods=GET,PUT
cors.headers.accessControlAllowCredentials=true
cors.headers.addVaryHeader=true
api.chain.middlewares=cors,basic
both.chain.middlewares=near,basic,strip";

/// A URL, further arguments of curl, and the status. Routes with a login are visited over HTTPS, since the ingress redirects them.
const VISITS: &[(&str, &[&str], u16)] = &[
    ("http://www.test/a%20b?c=d", &[], 301),
    ("https://www.test/", &["-d", "x"], 308),
    ("http://bare.test/a?b", &[], 302),
    ("https://bare.test/a?b", &["-d", "x"], 307),
    ("http://secure.test/a?b", &[], 302),
    ("https://secure.test/a?b", &[], 200),
    ("http://always.test/", &[], 301),
    ("https://basic.test/", &[], 401),
    ("https://basic.test/", &["-uann:wrong"], 401),
    ("https://basic.test/", &[LOGIN], 200),
    ("https://basic.test/", &["-ubob:open sesame"], 200),
    ("https://basic.test/", &["-usha:open sesame"], 200),
    ("https://named.test/", &[], 401),
    ("https://named.test/", &[LOGIN, "-HX-User: eve"], 200),
    ("https://pass.test/a", &["-HRemote-User: eve", "-HRemote-Groups: admin", "-d", "x"], 200),
    ("https://deny.test/a?b", &["-HCookie: a=1", "-HX-Forwarded-Uri: /open", "-d", "x"], 403),
    ("https://away.test/", &[], 302),
    ("https://down.test/", &[], 500),
    ("http://near.test/", &[], 200),
    ("http://far.test/", &["-HX-Forwarded-For: 10.0.0.1"], 403),
    ("http://edit.test/", &["-HX-Stage: live"], 200),
    ("https://edit.test/", &[], 200),
    ("http://slow.test/", &[], 200),
    ("http://slow.test/", &[], 200),
    ("http://slow.test/", &[], 429),
    ("http://strip.test/a", &[], 200),
    ("http://strip.test/ab", &[], 200),
    ("http://strip.test/b/c/d%20e?f", &[], 200),
    ("http://strip.test/b", &[], 200),
    ("http://pack.test/", &[], 200),
    ("http://small.test/", &["-d", "abc"], 200),
    ("http://small.test/", &["-d", "abcd"], 413),
    ("https://both.test/a/x", &[], 401),
    ("https://both.test/a/x", &[LOGIN], 200),
    (
        "https://api.test/",
        &["-XOPTIONS", "-HOrigin: http://b.test", "-HAccess-Control-Request-Method: PUT"],
        200,
    ),
    (
        "https://api.test/",
        &["-XOPTIONS", "-HOrigin: http://c.test", "-HAccess-Control-Request-Method: PUT"],
        200,
    ),
    ("https://api.test/", &["-HOrigin: http://b.test"], 401),
    ("https://api.test/", &["-HOrigin: http://b.test", LOGIN], 200),
    ("http://tls.test/", &[], 200),
    ("https://near.test/admin", &[], 401),
    ("https://near.test/x/..//%61dmin", &[], 401),
    ("http://near.test/admin/../x//y", &[], 200),
];

/// Headers that describe the proxy, its port or one connection. Those that the app has seen begin with `>`.
const OWN_HEADERS: [&str; 9] = [
    "x-request-id",
    "> x-request-id",
    "date",
    "connection",
    "content-length",
    "transfer-encoding",
    "retry-after",
    "> x-forwarded-server",
    "> x-forwarded-port",
];

fn seen(proxy: [SocketAddr; 2], url: &str, args: &[&str]) -> anyhow::Result<(u16, BTreeSet<String>)> {
    let args = [args, &["--compressed", "-HAccept-Encoding: gzip"]].concat();
    let (status, text) = fetch(proxy[usize::from(url.starts_with("https"))], url, &args)?;
    let is_of_app = text.contains("\n> ");
    let lines = text.lines().skip(1).filter_map(|line| {
        let (name, value) = line.split_once(": ").unwrap_or((line, ""));
        let name = name.to_ascii_lowercase();
        let counts = is_of_app && !OWN_HEADERS.contains(&&*name)
            || ["location", "www-authenticate"].contains(&&*name)
            || status == 200 && name.starts_with("access-control-allow");
        counts.then(|| format!("{name}: {value}"))
    });
    Ok((status, lines.collect()))
}

fn labels(echo: &str, closed: SocketAddr, ports: [String; 2]) -> BTreeMap<String, String> {
    let text = MIDDLEWARES.replace("USER", USER).replace("ECHO", echo).replace("CLOSED", &closed.to_string());
    let mut labels = BTreeMap::new();
    let mut add = |key: String, value: &str| labels.insert(format!("traefik.http.{key}"), value.to_owned());
    let mut routers = vec![
        ("admin", "Host(`near.test`) && PathPrefix(`/admin`)".to_owned(), "basic@docker", "plain"),
        ("tls", "Host(`tls.test`)".to_owned(), "near", "tls"),
    ];
    for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
        add(format!("middlewares.{key}"), value);
        routers
            .extend(key.split('.').next().map(|name| (name, format!("Host(`{name}.test`)"), name, "plain")));
    }
    for (name, rule, middlewares, service) in routers {
        add(format!("routers.{name}.rule"), &rule);
        add(format!("routers.{name}.middlewares"), middlewares);
        add(format!("routers.{name}.service"), service);
    }
    add("services.plain.loadbalancer.server.port".into(), &ports[0]);
    add("services.tls.loadbalancer.server.port".into(), &ports[1]);
    add("services.tls.loadbalancer.server.scheme".into(), "https");
    labels
}

#[test]
fn labels_do_what_they_do_in_traefik() -> anyhow::Result<()> {
    let mut traefik = Command::new(conda_program("traefik")?);
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let agent = IngressAgent::new(&cluster)?;
    let _daemon = agent.start(&[])?;
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=echo -keyout key.pem -out cert.pem";
    run_command(Command::new("openssl").args(request.split(' ')).current_dir(cluster.path("")))?;
    let site = |key: &str, value| {
        json!({"env": {"SITE": include_str!("echo.py"), "FOLDER": cluster.path("")}, "portDefinitions": [{"port": 0}, {"port": 0}],
            key: value})
    };
    let echo = deploy_site(&cluster, "echo", site("routes", json!([{"host": "echo.test"}])))?.remove(0);
    let closed = free_address()?;
    deploy_site(
        &cluster,
        "site",
        site("labels", json!(labels(&echo, closed, [0, 1].map(|n| format!("index:{n}"))))),
    )?;

    let tasks = cluster.get(&format!("/v2/apps/{APP_GROUP}/site/tasks"))?;
    let labels = labels(&echo, closed, [0, 1].map(|n| tasks["tasks"][0]["ports"][n].to_string()));
    let container = json!({"Id": "site", "Name": "/site", "State": {"Running": true, "Status": "running"}, "Config": {"Labels": labels},
        "NetworkSettings": {"Networks": {"default": {"IPAddress": "127.0.0.1"}}}});
    std::fs::write(cluster.path("container.json"), container.to_string())?;
    let ours = [agent.http, agent.https];
    let theirs = [free_address()?, free_address()?];
    traefik.env_clear().args([
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        "--serverstransport.insecureskipverify",
        "--providers.docker.watch=false",
        &format!("--providers.docker.endpoint=tcp://{echo}"),
        &format!("--entrypoints.web.address={}", theirs[0]),
        &format!("--entrypoints.websecure.address={}", theirs[1]),
        "--entrypoints.websecure.http.tls",
    ]);
    let _traefik = Daemon::start(&mut traefik, &cluster.path("traefik.log"))?;
    for proxy in [ours, theirs] {
        for (url, ..) in VISITS.iter().filter(|(url, ..)| url.starts_with("https")) {
            wait_for("a route and its certificate", || Ok(![404, 503].contains(&seen(proxy, url, &[])?.0)))
                .with_context(|| cluster.log("traefik"))?;
        }
    }

    let mut differences = Vec::new();
    for (url, args, status) in VISITS {
        let ours = seen(ours, url, args)?;
        let theirs = seen(theirs, url, args)?;
        if ours != theirs || ours.0 != *status {
            let only = [&ours.1 - &theirs.1, &theirs.1 - &ours.1];
            differences.push(format!(
                "{url} {args:?}: ingress {} {:?}, Traefik {} {:?}",
                ours.0, only[0], theirs.0, only[1]
            ));
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

/// Traefik has the entry point `private` on loopback, and a password on `web`. The profiles are deployed as two projects.
const PROJECTS: &str = r#"
x-site: &site
  image: gantry-test/proxy
  command: busybox httpd -f -h /etc
  stop_grace_period: 0s
  expose: [80]
  deploy: {update_config: {monitor: 0s}}
networks: {default: {name: proxy}}
services:
  proxy:
    <<: *site
    profiles: [edge]
    command: >
      traefik --global.checknewversion=false --providers.docker --entrypoints.private.address=:81
      --entrypoints.web.address=:82 --entrypoints.web.http.middlewares=auth@docker
    ports: ['127.0.0.1:81:81', '82:82']
    volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']
    labels: ['traefik.http.middlewares.auth.basicauth.users=$STAFF']
  admin:
    <<: *site
    profiles: [edge]
    labels:
      - traefik.http.routers.admin.rule=Host(`admin.test`)
      - traefik.http.routers.admin.entrypoints=private
      - traefik.http.services.admin.loadbalancer.server.port=80
  wiki:
    <<: *site
    profiles: [staff]
    x-routes: [open.test]
    labels:
      - traefik.http.routers.wiki.rule=Host(`wiki.test`)
      - traefik.http.routers.wiki.entrypoints=web
      - traefik.http.services.wiki.loadbalancer.server.port=80
"#;

#[test]
fn a_service_that_an_entry_point_of_traefik_protects_is_not_on_the_load_balancer() -> anyhow::Result<()> {
    harness::packages::ensure_programs(&[("busybox", "busybox")])?;
    // The shell brings the dynamic loader, which Traefik needs although `ldd` lists nothing.
    let programs =
        [conda_program("traefik")?, "/bin/sh".into(), docker::which("busybox").context("busybox")?];
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        docker::create_image_of_programs("gantry-test/proxy", &programs)?;
        let more = vec!["--ingress-http=127.0.0.1:80".to_owned()];
        let options = DevOptions { runtime: "docker", http: 8080, more, ..DevOptions::default() };
        let cluster = DevCluster::start(&programs_dir()?, scratch, &options)?;
        std::fs::write(scratch.join("compose.yaml"), PROJECTS)?;
        let run = |line: &str| {
            run_command(
                cluster.clusterctl(&Vec::from_iter(line.split(' '))).env("STAFF", USER).current_dir(scratch),
            )
        };
        let status = |port: u16, host: &str, args: &[&str]| {
            anyhow::Ok(fetch(([127, 0, 0, 1], port).into(), &format!("http://{host}.test/hosts"), args)?.0)
        };
        run("compose -p edge --profile edge up --grant")?;
        run("policies set /staff --reachable-from /edge")?;
        run("compose -p staff --profile staff up")?;
        for (port, host, args, expected) in [
            (80, "open", &[][..], 200),
            (81, "admin", &[], 200),
            (82, "wiki", &[], 401),
            (82, "wiki", &[LOGIN], 200),
        ] {
            wait_for(&format!("{expected} from {host}"), || Ok(status(port, host, args)? == expected))?;
        }
        assert_eq!([status(80, "admin", &[])?, status(80, "wiki", &[])?], [503, 503]);
        run("compose -p edge --profile edge down")?;
        ensure!(!cluster.get("/v1/routes")?.to_string().contains("wiki.test"));
        Ok(())
    })
}
