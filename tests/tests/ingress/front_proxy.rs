//! HAProxy in front of an ingress, with each way of passing the client's address, and behind it as the app.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use harness::cargo::root;
use harness::{Daemon, DevSetup, RestClient, free_address, packages, wait_until};
use serde_json::json;

use super::shop::{HOST, curl};

const CLIENT: &str = "127.0.0.7";
/// The address from which HAProxy sends forwarded headers.
const BY_HEADERS: &str = "127.0.0.2";
/// The one from which it sends the PROXY protocol.
const BY_PROTOCOL: &str = "127.0.0.3";
const DEFAULTS: &str =
    "global\n maxconn 50\ndefaults\n timeout connect 60s\n timeout client 60s\n timeout server 60s\n";

/// The package is only unpacked, since installing it starts a service.
pub fn haproxy() -> anyhow::Result<PathBuf> {
    let folder = root().join("target/xtask/haproxy");
    let program = folder.join("usr/sbin/haproxy");
    packages::ensure_unpacked("haproxy", &folder, &program)?;
    if !Command::new(&program).arg("-v").output()?.status.success() {
        packages::install(&["liblua5.3-0", "libopentracing-c-wrapper0"])?;
    }
    Ok(program)
}

/// Waits for this answer to a client that claims another address and scheme.
fn expect(server: SocketAddr, scheme: &str, expected: &str) -> anyhow::Result<()> {
    let url = format!("{scheme}://{HOST}/");
    let args = [
        "-k",
        "--interface",
        CLIENT,
        "-HX-Forwarded-For: 192.0.2.1",
        "-HX-Forwarded-Proto: https",
        "-w%{redirect_url}",
        &url,
    ];
    wait_until(expected, || {
        let answer = curl(server, &args)?;
        ensure!(answer == expected, "{answer}");
        Ok(())
    })
}

#[test]
fn apps_get_the_address_of_a_client_behind_haproxy() -> anyhow::Result<()> {
    let program = haproxy()?;
    let mut setup = DevSetup::new("process")?;
    let dir = setup.dir.path().to_owned();
    let http = free_address()?;
    let https = free_address()?;
    let tcp = free_address()?;
    setup.options.more = vec![
        format!("--ingress-http={http}"),
        format!("--ingress-https={https}"),
        format!("--ports={},{}", free_address()?.port(), free_address()?.port()),
    ];
    let cluster = setup.start()?;
    let reply = "mode http\n http-request return content-type text/plain lf-string";
    let config = format!(
        "{DEFAULTS}frontend web\n bind \"127.0.0.1:$PORT0\"\n {reply} '%[req.fhdr(x-forwarded-for)] %[req.fhdr(x-forwarded-proto)]'\n\
         frontend raw\n bind \"127.0.0.1:$PORT1\" accept-proxy\n {reply} %[src]\n"
    );
    cluster.create_app(&json!({"id": "/web", "cpus": 1, "mem": 128, "env": {"CONFIG": config},
        "cmd": format!("printenv CONFIG > config; exec {} -db -f config", program.display()),
        "portDefinitions": [{"port": 0}, {"port": 0}],
        "labels": {"HAPROXY_0_GROUP": "external", "HAPROXY_0_VHOST": HOST, "HAPROXY_0_REDIRECT_TO_HTTPS": "true",
            "HAPROXY_0_PORT": free_address()?.port().to_string()},
        "routes": [{"tcpPort": tcp.port(), "port": 1, "proxyProtocol": true}]}))?;

    let mut config = DEFAULTS.to_owned();
    let mut listen = |target: SocketAddr, source: &str, options: &str| {
        let address = free_address()?;
        config += &format!(
            "listen p{}\n bind {address}\n server ingress {target} source {source} {options}\n",
            address.port()
        );
        anyhow::Ok(address)
    };
    // As a CDN that has ended TLS.
    let headers = listen(
        http,
        BY_HEADERS,
        "\n mode http\n option forwardfor\n http-request set-header X-Forwarded-Proto https",
    )?;
    let version_1 = listen(https, BY_PROTOCOL, "send-proxy")?;
    let version_2 = listen(https, BY_PROTOCOL, "send-proxy-v2 proxy-v2-options crc32c")?;
    let to_port = listen(tcp, BY_PROTOCOL, "send-proxy")?;
    let without_header = listen(https, BY_PROTOCOL, "")?;
    std::fs::write(dir.join("front.cfg"), config)?;
    let mut front = Daemon::start(
        Command::new(program).args(["-db", "-f"]).arg(dir.join("front.cfg")),
        &dir.join("front.log"),
    )?;
    front.wait_until("HAProxy", || Ok(TcpStream::connect(without_header)?))?;

    let url = format!("https://{HOST}/");
    expect(headers, "http", &url)?;
    expect(without_header, "https", &format!("{BY_PROTOCOL} https"))?;
    assert!(curl(version_2, &["-k", &url]).is_err());

    let set = |option: &str, value: &str| {
        anyhow::Ok(cluster.clusterctl(&["ingress", "set", option, value]).output()?.status.success())
    };
    assert!(
        set("--trusted-proxies", &format!("{BY_HEADERS},10.0.0.0/8"))?
            && set("--proxy-protocol", BY_PROTOCOL)?
    );
    assert!(!set("--trusted-proxies", "10.0.0.0/33")? && !set("--api-host", "open.example.com")?);
    for (server, scheme) in [(headers, "http"), (version_1, "https"), (version_2, "https"), (https, "https")]
    {
        expect(server, scheme, &format!("{CLIENT} https"))?;
    }
    expect(to_port, "http", CLIENT)?;
    expect(tcp, "http", CLIENT)?;
    expect(http, "http", &url)?;
    assert!(curl(without_header, &["-k", &url]).is_err());

    assert!(set("--trusted-proxies", "")?);
    expect(headers, "http", &url)
}
