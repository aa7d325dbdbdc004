//! `clusterctl dev` with Docker as laptops have it, or without any. Debian's Engine imitates the others.

use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use gantry_tests::{TestImage, docker_request, in_namespace};
use harness::cargo::run_command;
use harness::{Daemon, ProcessCluster, RestClient, docker, programs_dir};
use serde_json::{Value, json};

use super::printed_by;

/// Starts an Engine that has a view of the files of its own, which the script `prepare` makes.
fn start_engine_after(prepare: &str, data_root: &Path, scratch: &Path) -> anyhow::Result<Daemon> {
    run_command(Command::new("sh").args(["-ec", "ip link set lo up; mount -t tmpfs gantry-engine /run"]))?;
    let mut command = Command::new("unshare");
    let script = format!(r#"{prepare}; exec dockerd --data-root "$0""#);
    command
        .args(["--mount", "--propagation", "slave", "sh", "-ec", &script])
        .arg(data_root)
        .current_dir(scratch);
    let mut engine = Daemon::start(&mut command, &scratch.join("engine.log"))?;
    engine.wait_until("the Engine", || docker::ping().map_err(anyhow::Error::msg))?;
    Ok(engine)
}

/// Like the README's first app.
fn web(image: &str) -> Value {
    json!({"id": "/web", "cpus": 0.1, "mem": 32, "args": ["serve"], "networks": [{"mode": "host"}],
        "container": {"docker": {"image": image}}, "healthChecks": [{"path": "/", "intervalSeconds": 1}],
        "upgradeStrategy": {"minHealthySeconds": 0}, "taskKillGracePeriodSeconds": 0})
}

/// Runs `clusterctl dev` without options, but for its log, and `body` beside it.
fn with_dev(scratch: &Path, body: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<String> {
    let mut command = Command::new(programs_dir()?.join("clusterctl"));
    command.arg("dev").env("HOME", scratch).env_remove("TMPDIR").env_remove("GANTRY_LOG");
    let mut dev = Daemon::start(&mut command, &scratch.join("dev.log"))?;
    dev.wait_until("the banner", || {
        anyhow::ensure!(fs::read_to_string(scratch.join("dev.log"))?.contains("is up"));
        Ok(())
    })?;
    let log = fs::read_to_string(scratch.join("dev.log"))?;
    let result = body();
    dev.stop()?;
    result.map(|()| log)
}

fn clusterctl(scratch: &Path, args: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(programs_dir()?.join("clusterctl"));
    printed_by(command.args(args).current_dir(scratch).env("HOME", scratch))?.expect(0)
}

#[test]
fn docker_desktop_runs_an_app_of_the_host_network_with_its_port_published() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        fs::write(scratch.join("os-release"), "PRETTY_NAME=\"Docker Desktop\"\n")?;
        let _engine =
            start_engine_after("mount --bind os-release /etc/os-release", &scratch.join("engine"), scratch)?;
        let image = TestImage::new("actor", "desktop")?;
        fs::write(scratch.join("web.json"), web(&image.0).to_string())?;

        let log = with_dev(scratch, || {
            clusterctl(scratch, &["deploy", "web.json"])?;
            let containers = docker_request(&docker::socket(), "GET", "/containers/json")?;
            // The "host" would be Docker Desktop's virtual machine.
            assert_eq!(containers[0]["HostConfig"]["NetworkMode"], "bridge", "{containers}");
            Ok(())
        })?;
        assert!(!log.contains("INFO"), "the banner is not buried: {log}");
        Ok(())
    })
}

#[test]
fn dockers_snap_gets_the_files_of_a_task_although_it_has_a_tmp_of_its_own() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        // Like /home, a snap sees /media, and no checkout is there.
        run_command(Command::new("mount").args(["-t", "tmpfs", "home", "/media"]))?;
        let home = Path::new("/media");
        let own_folders = "mount -t tmpfs snap /tmp; mount -t tmpfs snap /var; ln -s /run /var/run; mkdir -p /var/snap/docker";
        let _engine = start_engine_after(own_folders, Path::new("/var/snap/docker/common"), home)?;
        let image = TestImage::named("snap");
        let programs = ["sleep", "cat"].map(|name| docker::which(name).unwrap_or_else(|| scratch.join(name)));
        docker::create_image_of_programs(&image.0, &programs)?;
        fs::write(home.join("page"), "mine")?;
        let app = json!({"id": "/web", "cpus": 0.1, "mem": 32, "args": ["sleep", "1000"], "container": {"docker": {"image": image.0}},
            "files": [{"source": "page", "target": "/page", "readOnly": true}],
            "upgradeStrategy": {"minHealthySeconds": 0}, "taskKillGracePeriodSeconds": 0});
        fs::write(home.join("web.json"), app.to_string())?;

        let read_page = || {
            clusterctl(home, &["deploy", "web.json"])?;
            assert_eq!(clusterctl(home, &["exec", "/web", "--", "cat", "/page"])?, "mine");
            Ok(())
        };
        with_dev(home, read_page).map(drop)
    })
}

#[test]
fn a_container_without_any_docker_fails_early_and_says_so() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.engine = Some(cluster.path("no-docker.sock"));
    let _programs = cluster.start("auto")?;
    fs::write(cluster.path("web.json"), web("busybox").to_string())?;

    let said = printed_by(cluster.clusterctl(&["deploy"])?.arg(cluster.path("web.json")))?.expect(1)?;
    assert!(said.contains("Docker") && !said.contains("placement requirements"), "{said}");
    assert!(!said.contains("--timeout"), "it has not waited that long: {said}");
    cluster.remove_all()
}

/// A script takes `/ping` for the sign that `dev` is ready, and its agent may come a moment later.
#[test]
fn the_lookup_of_an_image_waits_for_the_first_agent() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "early")?;
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;

    let path = format!("/v1/image-lookups/web?image={}", image.0);
    let mut early = TcpStream::connect(cluster.http())?;
    write!(
        early,
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    )?;
    let _agent = cluster.agent("agent-1", "docker")?;

    let answer = io::read_to_string(early)?;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(())
}
