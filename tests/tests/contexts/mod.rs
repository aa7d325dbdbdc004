//! Contexts, `forward`, `ui` and `rebalance`, over HTTPS. `ssh` has them over SSH, with `reboot`.

mod ssh;

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::{TestImage, noise_block};
use harness::cargo::output_of;
use harness::{Daemon, DevCluster, DevSetup, RestClient, docker, packages, programs_dir, wait_until};
use serde_json::{Value, json};

/// Returns a script of a user with this home directory.
fn script(home: &Path, text: &str) -> Command {
    let path = format!("{}:/usr/bin:/bin", programs_dir().unwrap().display());
    let mut command = Command::new("bash");
    command.env_clear().env("HOME", home).env("PATH", path).current_dir(home).args(["-ec", text]);
    command
}

#[track_caller]
fn assert_fails(result: anyhow::Result<String>, reason: &str) {
    let error = result.expect_err(reason).to_string();
    assert!(error.contains(reason), "{error}");
}

/// Starts a cluster with TLS, whose administrator has the context `prod`.
fn start(setup: &mut DevSetup) -> anyhow::Result<DevCluster> {
    setup.options.is_protected = true;
    let cluster = setup.start()?;
    let shared = output_of(&mut cluster.clusterctl_as_owner(&["contexts", "share", "admin"]))?;
    output_of(script(setup.dir.path(), "clusterctl contexts import prod <<<$SHARED").env("SHARED", shared))?;
    Ok(cluster)
}

/// Starts `forward` or `ui`, and returns the first word that it prints: its address.
fn listening(command: &mut Command, log: &Path) -> anyhow::Result<(Daemon, String)> {
    let mut daemon = Daemon::start(command, log)?;
    let address = daemon.wait_until("the local port", || {
        Ok(fs::read_to_string(log)?.split_once([' ', '\n']).context("no output")?.0.to_owned())
    })?;
    Ok((daemon, address))
}

/// Sends bytes, half-closes, and returns the answer.
fn exchange(address: &str, bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(harness::WAIT_TIMEOUT))?;
    std::thread::scope(|scope| {
        scope.spawn(|| (&stream).write_all(bytes).and_then(|()| stream.shutdown(Shutdown::Write)));
        let mut answer = Vec::new();
        (&stream).read_to_end(&mut answer).map(|_| answer)
    })
}

#[test]
fn a_flag_comes_before_a_variable_a_compose_file_and_the_current_context() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("hollow")?;
    let cluster = start(&mut setup)?;
    let sh = |text: &str| {
        output_of(script(setup.dir.path(), text).env("URL", format!("https://{}", cluster.http)))
    };
    sh(
        "clusterctl contexts share view --name old >old; clusterctl tokens revoke old; clusterctl contexts import dead <old",
    )?;
    assert_fails(sh("clusterctl contexts import prod <old"), "the context prod exists");
    assert_fails(sh("clusterctl contexts rename dead prod"), "the context prod exists");
    sh(
        "clusterctl contexts rename dead gone; clusterctl contexts | grep 'gone  *[*]'; clusterctl contexts rename gone dead",
    )?;
    for verb in [
        "contexts import",
        "--context prod alerts add",
        "--context prod secrets put a",
        "--context prod login",
    ] {
        assert_fails(sh(&format!("head -c 2G /dev/zero | clusterctl {verb}")), "larger than 16 MiB");
    }
    assert_fails(sh("clusterctl compose ls"), "revoked");
    sh("echo 'x-context: ${WHERE:-prod}' >compose.yaml; clusterctl compose ls")?;
    assert_fails(sh("WHERE=typo clusterctl compose down"), "there is no context typo");
    assert_fails(sh("CLUSTERCTL_CONTEXT=$(cat old) clusterctl compose ls"), "revoked");
    // A secret that a CI job lacks must not select another cluster.
    assert_fails(sh("CLUSTERCTL_CONTEXT= clusterctl compose ls"), "the name of a context");
    sh("CLUSTERCTL_CONTEXT=dead clusterctl compose ls --context prod")?;
    assert_fails(sh("CLUSTERCTL_MASTER=$URL clusterctl compose ls"), "that you trust");
    sh("CLUSTERCTL_MASTER=$URL clusterctl --context prod tokens create view >token")?;

    // A login without a context works as ever, and a context takes it over.
    sh("F=$(clusterctl --context prod ca show | sed -n 's/^fingerprint //p'); clusterctl ca trust $URL --fingerprint $F
        clusterctl --master $URL login <token; clusterctl --master $URL apps
        clusterctl contexts add third $URL --fingerprint $F; clusterctl apps; clusterctl login --forget")?;
    assert_fails(sh("clusterctl apps"), "requires an access token");
    sh(
        "clusterctl contexts use dead; clusterctl login <token; clusterctl apps; clusterctl contexts remove third",
    )?;
    let listed = sh("clusterctl contexts list -o json")?;
    assert!(!listed.contains("third") && !listed.contains(sh("cat token")?.trim()), "{listed}");
    assert_eq!(sh("stat -c %a .config/gantry/contexts.json")?, "600\n");
    let asked = sh(r#"mkdir apps; echo '{"id": "/a", "cmd": "true"}' >apps/a.json
        echo n | script -qc 'clusterctl --context prod apply apps' /dev/null"#)?;
    assert!(asked.contains("context prod: make these changes?"), "{asked}");
    Ok(())
}

#[test]
fn a_group_token_reaches_the_loopback_of_its_container_and_the_ui() -> anyhow::Result<()> {
    packages::ensure_programs(&[("busybox", "busybox-static"), ("curl", "curl")])?;
    let image = TestImage::named("forward");
    docker::create_image(&image.0, &docker::which("busybox").context("no busybox")?)?;
    let mut setup = DevSetup::new("docker")?;
    let cluster = start(&mut setup)?;
    let home = setup.dir.path();
    let sh = |text: &str| output_of(&mut script(home, text));
    let serve = "/busybox httpd -p 127.0.0.1:81 -h /; exec /busybox nc -ll -p 82 -e /busybox cat";
    let app = json!({"id": "/shop/db", "args": ["sh", "-c", serve], "cpus": 0.1, "mem": 64, "taskKillGracePeriodSeconds": 0,
        "networks": [{"mode": "container/bridge"}], "container": {"type": "DOCKER", "docker": {"image": image.0}}});
    sh(&format!("echo '{app}' | clusterctl deploy -"))?;
    for (holder, reason) in [("view", "needs the role deploy"), ("deploy --group /other", "/shop/db")] {
        let forward = format!(
            "CLUSTERCTL_CONTEXT=$(clusterctl contexts share {holder}) clusterctl forward /shop/db 0:81"
        );
        assert_fails(sh(&forward), reason);
    }
    sh("clusterctl contexts share deploy --name ann --group /shop | clusterctl contexts import ann")?;
    let forward = |port: &str| {
        listening(&mut script(home, &format!("exec clusterctl forward /shop/db 0:{port}")), &home.join(port))
    };
    let (_web, web) = forward("81")?;
    wait_until("the download", || sh(&format!("curl -fsS {web}/busybox | cmp - $(which busybox)")))?;
    let (_echo, echo) = forward("82")?;
    wait_until("the echo", || (exchange(&echo, b"x")? == b"x").then_some(()).context("no answer"))?;
    let printed = fs::read_to_string(home.join("82"))?;
    // Like psql with TLS, this client leaves without reading the last bytes, which resets its connection.
    let mut hasty = TcpStream::connect(&echo)?;
    hasty.write_all(b"goodbye")?;
    hasty.peek(&mut [0])?;
    drop(hasty);
    let bytes: Vec<u8> = (0..2048).flat_map(noise_block).collect();
    assert!(exchange(&echo, &bytes)? == bytes);
    assert_eq!(fs::read_to_string(home.join("82"))?, printed);
    let (_closed, closed) = forward("83")?;
    let refused = TcpStream::connect(closed).and_then(|mut stream| stream.read(&mut [0]));
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::ConnectionReset);
    let tasks: Value = cluster.read("/v2/tasks")?;
    let task = tasks["tasks"][0]["id"].as_str().context("no task")?;
    let audit = sh("clusterctl --context prod audit -o json")?;
    assert!(audit.contains(&format!("GET /v1/forward/{task}/82")), "{audit}");

    let (_ui, link) = listening(&mut script(home, "exec clusterctl ui --no-browser"), &home.join("ui"))?;
    let address: SocketAddr = link.split('/').nth(2).context("no link")?.parse()?;
    sh(&format!("curl -fsSL -c jar {link}"))?;
    assert!(sh(&format!("curl -fsS -b jar {address}/v1/whoami"))?.contains("ann"));
    assert_fails(sh(&format!("curl -fsS {link}")), "403");
    assert_fails(sh(&format!("curl -fsS {address}/v2/apps")), "403");
    let cookie = sh(r#"awk '/gantry/ { printf "%s=%s", $6, $7 }' jar"#)?;
    let mut terminal = TcpStream::connect(address)?;
    write!(
        terminal,
        "GET /v1/exec/{task}?command=/busybox&command=true HTTP/1.1\r\nHost: {address}\r\nCookie: {cookie}\r\n\
        Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    )?;
    let mut seen = Vec::new();
    std::io::BufRead::read_until(&mut std::io::BufReader::new(terminal), b'}', &mut seen)?;
    assert!(seen.ends_with(br#"{"exitCode":0}"#), "{}", String::from_utf8_lossy(&seen));
    let scale = format!(
        r#"curl -fsS -b jar -X PUT -H Content-Type:application/json -d '{{"instances":0}}' {address}/v2/apps/shop/db"#
    );
    assert_fails(sh(&format!("{scale} -H Origin:http://127.0.0.1:1")), "403");
    sh(&format!("{scale} -H Origin:http://{address}")).map(drop)
}

#[test]
fn rebalance_restarts_only_the_apps_that_gain_and_keep_serving() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("hollow")?;
    setup.options.more = ["--agents", "2"].map(str::to_owned).to_vec();
    let cluster = start(&mut setup)?;
    cluster.wait_for_agents(2)?;
    let sh = |text: &str| output_of(&mut script(setup.dir.path(), text));
    let agents = cluster.read::<api::AgentList>("/v2/agents")?.agents;
    let apps = [
        ("/a-pair", json!({"instances": 2})),
        ("/b-single", json!({})),
        ("/pinned", json!({"instances": 2, "constraints": [["hostname", "IS", agents[0].hostname]]})),
        ("/stops", json!({"instances": 2, "upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0, "minHealthySeconds": 0}})),
        ("/unchecked", json!({"instances": 2, "cmd": "serve $PORT"})),
    ].map(|(id, fields)| {
        let mut app = json!({"id": id, "cmd": "work", "cpus": 0.01, "mem": 32, "upgradeStrategy": {"minHealthySeconds": 0}});
        app.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        app
    });
    let empty = &agents[1].id;
    sh(&format!("clusterctl agents cordon {empty}; echo '{}' | clusterctl deploy -", json!(apps)))?;
    assert_eq!(sh("clusterctl rebalance 2>&1")?, "no task was moved\n");
    let said = sh(&format!("clusterctl agents resume {empty}; clusterctl rebalance 2>&1"))?;
    ensure!(
        said.contains("/stops stays: its upgrade") && said.contains("/unchecked stays: it has no health"),
        "{said}"
    );
    ensure!(!said.contains("/pinned"), "{said}");
    let tasks = cluster.read::<api::TaskList>("/v2/tasks")?.tasks;
    let moved: Vec<_> =
        tasks.iter().filter(|task| task.slave_id == *empty).map(|task| &task.app_id).collect();
    assert_eq!(moved, ["/a-pair", "/b-single"]);
    assert_eq!(sh("clusterctl rebalance")?, "no task was moved\n");
    Ok(())
}

#[test]
fn rebalance_keeps_the_image_although_its_tag_has_moved() -> anyhow::Result<()> {
    packages::ensure_programs(&[("busybox", "busybox-static")])?;
    let busybox = docker::which("busybox").context("no busybox")?;
    let image = TestImage::named("rebalance");
    let build = |name: &str| docker::create_image_with(&image.0, &busybox, &[format!("ENV BUILD={name}")]);
    build("old")?;
    let mut setup = DevSetup::new("docker")?;
    setup.options.more = ["--agents", "2"].map(str::to_owned).to_vec();
    let cluster = start(&mut setup)?;
    cluster.wait_for_agents(2)?;
    let sh = |text: &str| output_of(&mut script(setup.dir.path(), text));
    let empty = cluster.read::<api::AgentList>("/v2/agents")?.agents.remove(1).id;
    let app = json!({"id": "/web", "args": ["sh", "-c", "exec /busybox httpd -f -p $PORT0"], "instances": 2, "cpus": 0.1, "mem": 32,
        "taskKillGracePeriodSeconds": 0, "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0},
        "healthChecks": [{"protocol": "TCP", "intervalSeconds": 1}], "container": {"type": "DOCKER", "docker": {"image": image.0}}});
    sh(&format!(
        "clusterctl agents cordon {empty}; echo '{app}' | clusterctl deploy -; clusterctl agents resume {empty}"
    ))?;
    build("new")?;
    assert!(sh("clusterctl rebalance")?.contains("the tasks are rebalanced"));
    assert!(sh("clusterctl exec /web -- /busybox env")?.contains("BUILD=old"));
    Ok(())
}
