//! Certificates through DNS-01: Pebble asks Knot, which the example job updates.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use devtools::suites::ACME_PROGRAMS;
use harness::cargo::check_exit;
use harness::{Daemon, DevSetup, RestClient, free_address, packages, wait_for, wait_until};
use serde_json::{Value, json};

use super::pebble::PebbleServer;
use super::shop::{HOST, curl, deploy, route_of, shop};

/// Both the TSIG key and that of the external account.
const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWYw";
/// Has OpenSSL write the id of `first.der`. In DER, a serial number whose first bit is set begins with a zero byte.
const WRITE_ID: &str = r#"x() { openssl x509 -inform der -in first.der -noout "$@" | tail -1; }
    b() { basenc -d --base16 | basenc --base64url | tr -d =; }
    printf %s.%s $(x -ext authorityKeyIdentifier | tr -dc 0-9A-F | b) $(x -serial | sed 's/.*=//; s/^[89A-F]/00&/' | b) > revoked"#;

fn shell(dir: &Path, script: &str) -> anyhow::Result<String> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output()?;
    check_exit(output.status, format!("{output:?}"))?;
    Ok(String::from_utf8(output.stdout)?)
}

fn start_knot(dir: &Path, address: SocketAddr) -> anyhow::Result<Daemon> {
    let config = format!(
        "server:\n  listen: 127.0.0.1@{}\n  rundir: {1}\ndatabase:\n  storage: {1}\n\
         key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {KEY}\n\
         acl:\n  - id: acme\n    key: acme\n    action: update\n\
         zone:\n  - domain: example.com\n    file: {1}/zone\n    acl: acme\n",
        address.port(),
        dir.display()
    );
    std::fs::write(dir.join("knot.conf"), config)?;
    std::fs::write(dir.join("zone"), "@ 30 SOA ns ops 1 60 60 600 30\n@ 30 NS ns\nns 30 A 127.0.0.1\n")?;
    let mut knot =
        Daemon::start(Command::new("knotd").arg("-c").arg(dir.join("knot.conf")), &dir.join("knot.log"))?;
    knot.wait_until("Knot", || Ok(TcpStream::connect(address)?))?;
    Ok(knot)
}

fn add_renewal_info(dir: &Path, pebble: &mut PebbleServer) -> anyhow::Result<Daemon> {
    let address = free_address()?;
    let directory = shell(dir, &format!("curl -sSk --noproxy '*' {}", pebble.settings["directory"]))?;
    let mut command = Command::new("python3");
    command.current_dir(dir).args([
        "-c",
        include_str!("renewal_info.py"),
        &address.port().to_string(),
        &directory,
    ]);
    let mut server = Daemon::start(&mut command, &dir.join("renewal.log"))?;
    server.wait_until("the directory", || curl(address, &["--insecure", "https://localhost/dir"]))?;
    pebble.settings["directory"] = json!(format!("https://{address}/dir"));
    Ok(server)
}

#[test]
fn a_wildcard_is_issued_across_leaders_and_renewed_on_request_and_the_api_gets_a_host() -> anyhow::Result<()>
{
    packages::ensure_programs(&ACME_PROGRAMS)?;
    packages::ensure_programs(&[("knotd", "knot"), ("knsupdate", "knot-dnsutils"), ("openssl", "openssl")])?;
    let mut setup = DevSetup::new("process")?;
    let dir = &setup.dir.path().to_owned();
    let dns = free_address()?;
    let https = free_address()?;
    let config = json!({"certificateValidityPeriod": 3600, "externalAccountBindingRequired": true, "externalAccountMACKeys": {"team": KEY}});
    let mut pebble = PebbleServer::with_dns(dir, start_knot(dir, dns)?, dns, config)?;
    let _directory = add_renewal_info(dir, &mut pebble)?;
    setup.options.is_protected = true;
    setup.options.more = vec![
        "--masters=3".to_owned(),
        format!("--ingress-http={}", free_address()?),
        format!("--ingress-https={https}"),
        format!("--ports={}", free_address()?.port()),
    ];
    let cluster = setup.start()?;
    let change =
        |method: &str, path: &str, body: &Value| wait_until(path, || cluster.request_ok(method, path, body));
    change("DELETE", "/v1/policies", &Value::Null)?;
    let mut app = shop("hello", 1)?;
    app["routes"] = json!([{"host": "*.example.com"}, {"host": HOST}]);
    deploy(&cluster, &app)?;

    let put_key = |name: &str| {
        let value = format!("hmac-sha256:{name} {KEY}");
        wait_until("the secret", || {
            cluster.exchange("PUT", "/v1/secrets/acme/TSIG", value.as_bytes())?.success()
        })
    };
    put_key("wrong")?;
    let mut job: Value = serde_json::from_str(include_str!("../../../contrib/acme/rfc2136.json"))?;
    let run = &mut job["run"];
    let example = run["cmd"].as_str().context("no command")?;
    run["cmd"] =
        json!(format!("cd {}; while [ -e hold ]; do touch held; sleep 0.2; done; {example}", dir.display()));
    run["env"]["PRIMARY"] = json!("127.0.0.1");
    run["env"]["NAME_SERVERS"] = json!("127.0.0.1");
    run["env"]["DNS_PORT"] = json!(dns.port().to_string());
    change("POST", "/v1/jobs", &job)?;
    pebble.settings["dnsJob"] = job["id"].clone();
    pebble.settings["eabKeyId"] = json!("team");
    pebble.settings["eabHmacKey"] = json!(KEY);
    pebble.enable(&cluster)?;
    wait_until("the failure of the job", || {
        let route = route_of(&cluster, HOST)?.to_string();
        ensure!(route.contains("has not added the TXT record"), "{route}");
        Ok(())
    })?;

    std::fs::write(dir.join("hold"), "")?;
    put_key("acme")?;
    pebble.enable(&cluster)?;
    wait_for("a run of the job", || Ok(dir.join("held").exists()))?;
    let leader = wait_until("a leader", || cluster.get("/v2/leader"))?;
    change("DELETE", "/v2/leader", &Value::Null)?;
    wait_for("another leader", || Ok(cluster.get("/v2/leader")? != leader))?;
    std::fs::remove_file(dir.join("hold"))?;
    let first = pebble.wait_for_certificate(https, &[])?;
    assert_eq!(pebble.log().matches("Added order").count(), 1, "{}", pebble.log());

    std::fs::write(dir.join("first.der"), &first)?;
    shell(dir, WRITE_ID)?;
    pebble.wait_for_certificate(https, &first)?;
    let question = format!("kdig +short -p {} @127.0.0.1 TXT _acme-challenge.example.com", dns.port());
    wait_for("the records to go", || Ok(shell(dir, &question)?.trim().is_empty()))?;

    let root = dir.join("root.pem").display().to_string();
    std::fs::write(&root, &pebble.root)?;
    assert_eq!(curl(https, &["--cacert", &root, "https://any.example.com/"])?, "hello");
    assert_eq!(cluster.call("PATCH", "/v1/ingress", &json!({"apiHost": HOST}))?.0, 422);
    change("PATCH", "/v1/ingress", &json!({"apiHost": "ui.ops.example.com"}))?;
    let token = change("POST", "/v1/tokens?role=view", &Value::Null)?;
    let token = token["token"].as_str().context("no token")?;
    let apps = "https://ui.ops.example.com/v2/apps";
    let listed = wait_until("the API", || curl(https, &["--cacert", &root, "--oauth2-bearer", token, apps]))?;
    assert!(listed.contains("/shop"), "{listed}");
    assert!(curl(https, &["--cacert", &root, apps]).is_err_and(|error| error.to_string().contains("401")));
    app["routes"] = json!([{"host": "ui.ops.example.com", "path": "/ui"}]);
    let (_, refusal) = cluster.call("PUT", "/v2/apps/other", &app)?;
    assert!(refusal.to_string().contains("host of the web UI"), "{refusal}");
    Ok(())
}
