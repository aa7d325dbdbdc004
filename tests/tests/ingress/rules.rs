//! Rules and maintenance on a cluster: passwords from a secret, redirects without tasks, and oauth2-proxy.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use faults::namespace::APP_GROUP;
use harness::cargo::{self, check_exit, run_command};
use harness::{DevSetup, ProcessCluster, RestClient, free_address, packages, wait_until};
use serde_json::{Value, json};

use super::caddy::deploy_site;
use super::shop::{HOST, IngressAgent, curl, deploy, shop};

/// A line of an htpasswd file, and curl's option with its password.
pub const USER: &str = "ann:$2y$04$abcdefghijklmnopqrstuu/LVz6MZlItEy42I2juLihZ66HnQx/cy";
pub const LOGIN: &str = "-uann:open sesame";

/// Returns a program of conda-forge, which the first call downloads.
pub fn conda_program(name: &str) -> anyhow::Result<PathBuf> {
    let folder = cargo::root().join("target").join(name);
    let program = folder.join("bin").join(name);
    if !program.exists() {
        let args = ["create", "--yes", "--quiet", "--channel", "conda-forge", name, "--prefix"];
        packages::download(|| run_command(Command::new("micromamba").args(args).arg(&folder)))
            .context("install micromamba")?;
    }
    Ok(program)
}

/// Returns the status of a response, and its whole text.
pub fn fetch(server: SocketAddr, url: &str, args: &[&str]) -> anyhow::Result<(u16, String)> {
    let text =
        curl(server, &[&["--no-fail", "--include", "--insecure", "--path-as-is", url], args].concat())?;
    Ok((text.split(' ').nth(1).context("no status")?.parse()?, text))
}

fn expect(server: SocketAddr, url: &str, args: &[&str], status: u16, part: &str) -> anyhow::Result<String> {
    wait_until("the expected response", || {
        let (found, text) = fetch(server, url, args)?;
        ensure!(found == status && text.contains(part), "no {status} with {part}: {text}");
        Ok(text)
    })
}

#[test]
fn passwords_maintenance_and_pages_change_without_a_restart() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let http = free_address()?;
    setup.options.is_protected = true;
    setup.options.more = vec![
        format!("--ingress-http={http}"),
        format!("--ingress-https={}", free_address()?),
        format!("--ports={}", free_address()?.port()),
    ];
    let cluster = setup.start()?;
    let input = setup.dir.path().join("input.yaml");
    let run = |line: &str, text: &str| {
        std::fs::write(&input, text)?;
        let mut command = cluster.clusterctl_as_owner(&line.split(' ').collect::<Vec<_>>());
        let output = command.current_dir(setup.dir.path()).stdin(std::fs::File::open(&input)?).output()?;
        check_exit(output.status, format!("{line}: {}", String::from_utf8_lossy(&output.stderr)))?;
        anyhow::Ok(String::from_utf8(output.stdout)?)
    };
    let moved = "id: /old/www\nroutes:\n  - host: old.test\n    redirect: new.test\n";
    run("deploy input.yaml", moved)?;
    let refusal =
        run("deploy input.yaml", &format!("{moved}    alow: [10.0.0.1]\n")).err().context("it is taken")?;
    ensure!(
        ["input.yaml: line 5", "alow"].iter().all(|part| refusal.to_string().contains(part)),
        "{refusal}"
    );
    expect(http, "http://old.test/a?b", &[], 301, "location: http://new.test/a?b")?;

    // The strict policy would run the task as a user who may not reach the program.
    cluster.request_ok("DELETE", "/v1/policies", &Value::Null)?;
    let secret = format!("{APP_GROUP}/USERS");
    run(&format!("secrets put {secret}"), USER)?;
    let mut app = shop("inside", 1)?;
    app["routes"][0]["basicAuth"] = json!({"secret": secret});
    app["routes"][0]["httpOnly"] = true.into();
    deploy(&cluster, &app)?;
    let task =
        || anyhow::Ok(cluster.get("/v2/tasks")?["tasks"][0]["id"].as_str().context("no task")?.to_owned());
    let before = task()?;
    expect(http, HOST, &[], 401, "www-authenticate")?;
    expect(http, HOST, &[LOGIN], 200, "inside")?;

    run(&format!("maintenance-mode enable {APP_GROUP} --allow 127.0.0.2"), "")?;
    expect(http, HOST, &[LOGIN], 503, "Down for maintenance")?;
    expect(http, HOST, &[LOGIN, "--interface", "127.0.0.2"], 200, "inside")?;
    for wrong in [
        &format!("maintenance-mode disable {APP_GROUP}/shop"),
        "maintenance-mode enable /nothing",
        "maintenance-mode enable / --allow me",
    ] {
        ensure!(run(wrong, "").is_err(), "{wrong}");
    }
    run(&format!("maintenance-mode enable {APP_GROUP} --page input.yaml"), "back at noon")?;
    expect(http, HOST, &[], 503, "back at noon")?;
    run(&format!("maintenance-mode enable {APP_GROUP} --allow 127.0.0.3"), "")?;
    expect(http, HOST, &[LOGIN, "--interface", "127.0.0.3"], 200, "inside")?;
    expect(http, HOST, &[], 503, "back at noon")?;
    ensure!(run("status", "")?.contains(&format!("under maintenance: /{APP_GROUP};")));
    run(&format!("maintenance-mode disable {APP_GROUP}"), "")?;
    ensure!(!run("status", "")?.contains("under maintenance"));
    expect(http, HOST, &[LOGIN], 200, "inside")?;

    run("error-pages set / input.yaml", "sorry, {{status}}")?;
    let refusal =
        run(&format!("secrets put {secret}"), &USER.replace('$', "$$")).err().context("it is saved")?;
    ensure!(refusal.to_string().contains("instead of $$"), "{refusal}");
    expect(http, HOST, &[LOGIN], 200, "inside")?;
    let from_windows = format!("\u{feff}{}\r\n", USER.replace("ann", "bob"));
    run(&format!("secrets put {secret}"), &from_windows)?;
    expect(http, HOST, &["-ubob:open sesame"], 200, "inside")?;
    expect(http, HOST, &[LOGIN], 401, "sorry, 401")?;
    run(&format!("secrets remove {secret}"), "")?;
    expect(http, HOST, &["-ubob:open sesame"], 503, "sorry, 503")?;
    ensure!(run("routes", "")?.contains("its passwords are missing"));
    assert_eq!(task()?, before);
    Ok(())
}

#[test]
fn oauth2_proxy_decides_who_gets_in_and_nobody_does_without_it() -> anyhow::Result<()> {
    let program = conda_program("oauth2-proxy")?;
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let agent = IngressAgent::new(&cluster)?;
    let _daemon = agent.start(&[])?;
    let auth = json!({"url": "http://login/", "copyHeaders": ["X-Auth-Request-User"]});
    deploy_site(
        &cluster,
        "site",
        json!({"routes": [{"host": "site.test", "forwardAuth": auth, "httpOnly": true}]}),
    )?;
    expect(agent.http, "site.test", &[], 500, "try again")?;

    // Users sign in with its own form, so it never calls the provider.
    let cmd = format!(
        "echo '{USER}' > users; exec {} --http-address=127.0.0.1:$PORT --htpasswd-file=users --upstream=static://202 \
         --provider=keycloak --login-url=$SELF --redeem-url=$SELF --validate-url=$SELF --client-id=a --client-secret=b \
         --cookie-secret=0123456789abcdef01234567 --cookie-secure=false --reverse-proxy --set-xauthrequest",
        program.display()
    );
    let cmd = cmd.replace("$SELF", "http://127.0.0.1:$PORT/ping");
    deploy_site(
        &cluster,
        "login",
        json!({"cmd": cmd, "routes": [{"host": "site.test", "path": "/oauth2"}]}),
    )?;
    expect(
        agent.http,
        "site.test/report",
        &["-HX-Auth-Request-User: eve"],
        403,
        r#"name="rd" value="/report""#,
    )?;
    let form = ["-d", "username=ann&password=open+sesame"];
    let signed_in = expect(agent.http, "site.test/oauth2/sign_in", &form, 302, "set-cookie")?;
    let cookie = signed_in.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let args = ["-b", cookie.context("no cookie")?, "-HX_Auth_Request_User: eve"];
    let page = expect(agent.http, "site.test/report", &args, 200, "x-auth-request-user: ann")?;
    ensure!(!page.contains(": eve"), "{page}");

    cluster.request_ok("DELETE", &format!("/v2/apps/{APP_GROUP}/login?force=true"), &Value::Null)?;
    expect(agent.http, "site.test/report", &args, 500, "try again").map(drop)
}
