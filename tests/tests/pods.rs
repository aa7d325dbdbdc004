//! Runs a pod with Debian's nginx on Docker.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context, ensure};
use gantry_tests::{TestImage, containers};
use harness::cargo::{check_exit, root};
use harness::{ProcessCluster, RestClient, dns_query, docker, http, packages, wait_for, wait_until};
use serde_json::{Value, json};

/// The SRV name of the pod's endpoint.
const SERVICE: &str = "_http._site._tcp.marathon.mesos";

fn nginx_image() -> anyhow::Result<TestImage> {
    let folder = root().join("target/xtask/nginx");
    let nginx = folder.join("usr/sbin/nginx");
    packages::ensure_unpacked("nginx", &folder, &nginx)?;
    let tools = ["sh", "tail", "touch"].map(|tool| docker::which(tool).context(tool));
    let programs: Vec<PathBuf> = tools.into_iter().chain([Ok(nginx)]).collect::<anyhow::Result<_>>()?;
    let image = TestImage::named("pod");
    docker::create_image_of_programs(&image.0, &programs)?;
    Ok(image)
}

/// Returns a pod whose init container writes a configuration with which nginx answers `text`, and whose sidecar prints the
/// access log.
fn pod(image: &TestImage, text: &str) -> Value {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|kind| format!("{kind}_temp_path /tmp/{kind};")).concat();
    let configuration = format!(
        "daemon off; master_process off; user root; pid /tmp/pid; events {{}} http {{ {temporary} \
         access_log /data/access.log; server {{ listen 80; return 200 {text}; }} }}"
    );
    let container = |name: &str, shell: &str| {
        json!({"name": name, "resources": {"cpus": 0.05, "mem": 32}, "exec": {"command": {"shell": shell}},
            "image": {"kind": "DOCKER", "id": image.0}, "lifecycle": {"killGracePeriodSeconds": 1},
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]})
    };
    let setup = format!("echo '{configuration}' > /data/nginx.conf; touch /data/access.log");
    let mut web = container(
        "web",
        "echo root:x:0:0::/: > /etc/passwd; echo root:x:0: > /etc/group; exec nginx -e stderr -c /data/nginx.conf",
    );
    web["endpoints"] = json!([{"name": "http", "containerPort": 80, "hostPort": 0}]);
    web["healthCheck"] = json!({"http": {"endpoint": "http", "path": "/"}, "intervalSeconds": 2,
        "timeoutSeconds": 1, "delaySeconds": 0, "maxConsecutiveFailures": 30});
    json!({"id": "/site", "scaling": {"kind": "fixed", "instances": 2},
        "networks": [{"mode": "container/bridge"}], "volumes": [{"name": "data"}],
        "initContainers": [container("setup", &setup)],
        "containers": [web, container("reader", "exec tail -F /data/access.log")]})
}

/// Sends requests to all instances until `is_over` is set, and keeps each answer of DNS for its TTL. Returns the different
/// responses in the order in which they first came.
fn request_until(cluster: &ProcessCluster, is_over: &AtomicBool) -> anyhow::Result<Vec<String>> {
    let mut responses = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let (asked_at, answer) = (Instant::now(), dns_query::service(cluster.at.dns, SERVICE)?);
        for address in answer.addresses.iter().cycle().take_while(|_| asked_at.elapsed() < answer.ttl) {
            let response = http::tcp(*address, "GET", "/", &[])?;
            ensure!(response.status == 200, "{response:?}");
            if !responses.contains(&response.body) {
                responses.push(response.body);
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
    Ok(responses)
}

#[test]
fn a_pod_outlives_its_agent_and_the_leader_and_is_updated_without_a_failed_request() -> anyhow::Result<()> {
    let image = nginx_image()?;
    let cluster = ProcessCluster::new()?;
    let [mut master, mut agent] = cluster.start("docker")?;
    let run = |args: &[&str]| {
        let output = cluster.clusterctl(args)?.output()?;
        check_exit(output.status, format!("{output:?}"))?;
        Ok(String::from_utf8(output.stdout)?)
    };
    let deploy = |text: &str| {
        let file = cluster.path("site.json");
        std::fs::write(&file, pod(&image, text).to_string())?;
        run(&["deploy", &file.to_string_lossy()])
    };
    let wait_for_log = |path: &str| {
        wait_until("the sidecar to print the request", || {
            for address in dns_query::service(cluster.at.dns, SERVICE)?.addresses {
                ensure!(http::tcp(address, "GET", path, &[])?.body == "first");
            }
            let log = run(&["logs", "/site", "--container", "reader"])?;
            ensure!(log.contains(&format!("GET {path} ")), "{log}");
            Ok(())
        })
    };
    let running = || {
        let all = containers(&docker::socket(), &image.0)?;
        anyhow::Ok(Vec::from_iter(all.into_iter().filter(|(.., state)| state == "running")))
    };
    deploy("first")?;
    wait_for_log("/before")?;
    let before = running()?;
    assert_eq!(before.len(), 6, "nginx, its sidecar and the holder of their network, twice: {before:?}");

    agent.kill()?;
    master.kill()?;
    let _restarted = cluster.start("docker")?;
    wait_for_log("/after")?;
    assert_eq!(running()?, before);

    let is_over = AtomicBool::new(false);
    let responses = std::thread::scope(|scope| {
        let client = scope.spawn(|| request_until(&cluster, &is_over));
        let updated = deploy("second").and_then(|_| {
            wait_for("the old containers to end", || Ok(running()?.iter().all(|it| !before.contains(it))))
        });
        is_over.store(true, Ordering::Relaxed);
        updated.and(client.join().expect("the client does not panic"))
    })?;
    assert_eq!(responses, ["first", "second"]);

    cluster.remove_all()?;
    wait_for("the containers to be removed", || Ok(containers(&docker::socket(), &image.0)?.is_empty()))
}
