//! Debian's Caddy, and a site to put behind both it and an ingress.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use faults::namespace::APP_GROUP;
use harness::cargo::root;
use harness::docker::which;
use harness::{Daemon, RestClient, packages, wait_until};
use serde_json::{Value, json};

/// Debian's interpreter, which every user may run.
const PYTHON: &str = "/usr/bin/python3";

/// Returns Caddy, and installs what the site needs. The package is only unpacked, since installing it starts a server on port 80.
pub fn prepare() -> anyhow::Result<PathBuf> {
    if !Path::new(PYTHON).exists() {
        packages::install(&["python3"])?;
    }
    if let Some(program) = which("caddy") {
        return Ok(program);
    }
    let folder = root().join("target/xtask/caddy");
    let program = folder.join("usr/bin/caddy");
    packages::ensure_unpacked("caddy", &folder, &program)?;
    Ok(program)
}

/// Starts Caddy with these site blocks. `command` runs its program.
pub fn start(
    mut command: Command,
    dir: &Path,
    [http, https]: [SocketAddr; 2],
    sites: &str,
) -> anyhow::Result<Daemon> {
    let options = [
        "admin off".to_owned(),
        "local_certs".to_owned(),
        "skip_install_trust".to_owned(),
        "auto_https disable_redirects".to_owned(),
        format!("default_bind {}", http.ip()),
        format!("http_port {}", http.port()),
        format!("https_port {}", https.port()),
        "servers {\nprotocols h1 h2\n}".to_owned(),
    ];
    std::fs::create_dir_all(dir)?;
    std::fs::write(dir.join("Caddyfile"), format!("{{\n{}\n}}\n{sites}", options.join("\n")))?;
    command
        .arg("run")
        .current_dir(dir)
        .envs(["HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"].map(|name| (name, dir)));
    let mut caddy = Daemon::start(&mut command, &dir.join("log"))?;
    caddy.wait_until("Caddy", || Ok(TcpStream::connect(http)?))?;
    Ok(caddy)
}

/// Deploys the site with these further fields, and returns the addresses of its tasks.
pub fn deploy_site(master: &impl RestClient, name: &str, fields: Value) -> anyhow::Result<Vec<String>> {
    let id = format!("/{APP_GROUP}/{name}");
    let mut app = json!({"cmd": format!("exec {PYTHON} -c \"$SITE\""), "env": {"SITE": include_str!("site.py")},
        "cpus": 1, "mem": 128, "instances": 1, "portDefinitions": [{"port": 0}], "upgradeStrategy": {"minHealthySeconds": 0},
        "healthChecks": [{"protocol": "MESOS_TCP", "delaySeconds": 0, "intervalSeconds": 1, "maxConsecutiveFailures": 60}]});
    for (key, value) in fields.as_object().context("the fields are an object")? {
        app[key] = value.clone();
    }
    wait_until("the change of the app", || master.request_ok("PUT", &format!("/v2/apps{id}"), &app))?;
    wait_until("the site's tasks", || {
        let list = master.get("/v1/routes")?;
        let route = list["routes"].as_array().into_iter().flatten().find(|route| route["app"] == id);
        let backends: Vec<String> = serde_json::from_value(route.context("no route")?["backends"].clone())?;
        ensure!(app["instances"] == backends.len(), "{list}");
        Ok(backends)
    })
}
