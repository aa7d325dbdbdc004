//! Attacks with documents that have an allowed size and cost much to process.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use base::ids::AppId;
use faults::rest;
use gantry_tests::in_namespace;
use gantry_tests::in_process;
use harness::wait_until;
use master::context::options::MasterOptions;
use serde_json::{Value, json};
use spec::app::App;
use spec::limits::{DEPENDENCIES_MAX, PORTS_MAX};
use spec::validation::features::Features;
use state::SERVICE_PORTS;
use state::limits::{DEPENDENCIES_FOLLOWED_MAX, DEPLOYMENTS_MAX};

use crate::security::attacked_cluster::{AttackedCluster, app, wait_until_running};

/// Size of a request body, just below the 1 MiB that masters accept.
const BODY_BYTES: usize = 1_000_000;
/// Number of segments of an id that earlier versions accepted and could not list.
const SEGMENTS: usize = 2_000;

/// Returns an app without tasks and ports.
fn small(id: &str) -> Value {
    json!({"id": id, "cmd": "true", "instances": 0, "ports": []})
}

/// Sends a request of the attacker, which may take longer than one of an ordinary client.
fn send(master: SocketAddr, method: &str, path: &str, body: &Value) -> anyhow::Result<(u16, Value)> {
    let start = Instant::now();
    let reply = rest::send_within(Duration::from_secs(30), master, method, path, body)?;
    println!("{method} {path:.40}: {} after {:?}: {:.160}", reply.status, start.elapsed(), reply.body);
    Ok((reply.status, reply.json()))
}

/// Sends a change of the attacker, which is accepted.
fn change(master: SocketAddr, method: &str, path: &str, body: &Value) -> anyhow::Result<()> {
    let (status, answer) = send(master, method, path, body)?;
    ensure!(status < 300, "{method} {path:.40}: {status} {answer}");
    Ok(())
}

#[test]
fn an_id_of_many_segments_kills_no_master() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        let deep = |segments: usize| format!("/deep{segments}{}", "/a".repeat(segments - 1));
        target.run_attack(|target| {
            let (leader, follower) = (target.leader()?, target.follower()?);
            // Every accepted id must be readable through each master.
            for segments in [SEGMENTS, 500, 200, 100, 50, 10] {
                let id = deep(segments);
                let (status, answer) = send(follower, "POST", "/v2/apps", &small(&id))?;
                let expected = if segments == SEGMENTS { 422..=422 } else { 201..=422 };
                ensure!(expected.contains(&status), "{segments} segments: {status} {answer}");
                for master in [follower, leader] {
                    for path in ["/v2/groups", "/v2/apps", &format!("/v2/groups{id}")] {
                        let (status, _) = send(master, "GET", path, &Value::Null)?;
                        ensure!(status < 500, "GET {path:.40} with {segments} segments: {status}");
                    }
                }
            }
            // The long id in other places of a document, and in paths.
            let depends =
                json!({"id": app("depends"), "cmd": "true", "instances": 0, "dependencies": [deep(SEGMENTS)]});
            let nested = (0..100).fold(json!({"id": "a"}), |inner, _| json!({"id": "a", "groups": [inner]}));
            for (method, path, body) in [
                ("POST", "/v2/apps".to_owned(), depends),
                ("PUT", format!("/v2/apps{}", deep(SEGMENTS)), json!({"cmd": "true", "instances": 0})),
                ("PUT", "/v2/apps".to_owned(), json!([small(&deep(SEGMENTS))])),
                ("PUT", "/v2/groups".to_owned(), nested),
                ("DELETE", format!("/v2/groups{}", deep(SEGMENTS)), Value::Null),
            ] {
                let (status, answer) = send(follower, method, &path, &body)?;
                ensure!((400..500).contains(&status), "{method} {path:.40}: {status} {answer}");
            }
            Ok(())
        })?;
        target.restart()
    })
}

/// Returns as many of the items as fit into a request body that already contains `held` bytes.
fn fill(held: usize, items: impl Iterator<Item = Value>) -> Vec<Value> {
    let mut bytes = held;
    let fits = |item: &Value| {
        bytes += item.to_string().len() + 1;
        bytes < BODY_BYTES
    };
    items.take_while(fits).collect()
}

#[test]
fn many_apps_and_dependencies_delay_no_other_client() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        target.run_attack(|target| {
            let follower = target.follower()?;
            // Each dependency names a group that does not exist, which has to be searched for among all apps.
            // At first one app has all dependencies, then each has as many as allowed. The last change is accepted.
            // An unoptimized build needs so long to apply the larger one that another master may be elected meanwhile.
            let accepted =
                if cfg!(debug_assertions) { (1_500, 5_000, 1_000) } else { (4_000, 10_000, 1_000) };
            for (apps, count, max) in [(11_000, 54_000, usize::MAX), (4_000, 54_000, usize::MAX), accepted] {
                let mut all: Vec<Value> = (0..apps).map(|n| small(&format!("/many/{n:x}"))).collect();
                let held = Value::from(all.clone()).to_string().len() + 1_000;
                let dependencies = fill(held, (0..count).map(|n| json!(format!("/{n:x}"))));
                for (app, chunk) in all.iter_mut().zip(dependencies.chunks(max)) {
                    app["dependencies"] = chunk.into();
                }
                let (status, answer) = send(follower, "PUT", "/v2/apps?force=true", &all.into())?;
                ensure!(matches!(status, 200..=299 | 413 | 422), "{apps} apps: {status} {answer}");
            }
            // Each app depends on all apps before it: 79,800 dependencies in all.
            let (chain, id) = (400, |n: usize| format!("/chain/{n:x}"));
            let all: Vec<Value> = (0..chain)
                .map(|n| {
                    let mut app = small(&id(n));
                    app["dependencies"] = (0..n).map(id).collect();
                    app
                })
                .collect();
            let (status, answer) = send(follower, "PUT", "/v2/apps?force=true", &all.into())?;
            ensure!(matches!(status, 200..=299 | 413 | 422), "a chain of {chain} apps: {status} {answer}");
            Ok(())
        })?;
        target.restart()
    })
}

#[test]
fn dependencies_that_were_added_one_by_one_delay_no_other_client() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        target.run_attack(|target| {
            let master = target.follower()?;
            let put = |apps: Vec<Value>| change(master, "PUT", "/v2/apps?force=true", &apps.into());
            // One app depends on others, which get their dependencies later, a few apps at a time. In the end it has
            // more dependencies than a change may lead to.
            let ids = |name: &str, count: usize| -> Vec<String> {
                (0..count).map(|n| format!("/graph/{name}/{n:x}")).collect()
            };
            let dependent = |id: &str, on: &[String]| {
                let mut app = small(id);
                app["dependencies"] = on.into();
                app
            };
            let low = ids("low", DEPENDENCIES_MAX);
            let middle = ids("middle", DEPENDENCIES_FOLLOWED_MAX / DEPENDENCIES_MAX + 1);
            let mut all: Vec<Value> = low.iter().chain(&middle).map(|id| small(id)).collect();
            all.push(dependent("/graph/top", &middle));
            put(all)?;
            for some in middle.chunks(5) {
                put(some.iter().map(|id| dependent(id, &low)).collect())?;
            }
            for number in 0..30 {
                let labels = json!({"labels": {"n": number.to_string()}});
                change(master, "PATCH", "/v2/apps/graph/top?force=true", &labels)?;
            }
            Ok(())
        })?;
        target.restart()
    })
}

#[test]
fn many_patterns_delay_no_other_client() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        target.run_attack(|target| {
            // First the same pattern in all constraints, then a different one in each.
            for (master, distinct) in [(target.leader()?, false), (target.follower()?, true)] {
                let pattern = |n: usize| {
                    if distinct { format!(r"\w{{1,20}}{n:x}") } else { r"\w{1,20}".to_owned() }
                };
                let constrained = |n: usize| {
                    let mut app = small(&format!("/patterns/{n:x}"));
                    app["constraints"] = (0..32).map(|c| json!(["a", "LIKE", pattern(n * 32 + c)])).collect();
                    app
                };
                let all = fill(0, (0..).map(constrained));
                let count = all.len();
                let (status, answer) = send(master, "PUT", "/v2/apps?force=true", &all.into())?;
                ensure!(matches!(status, 200..=299 | 413 | 422 | 503), "{count} apps: {status} {answer}");
            }
            Ok(())
        })?;
        target.restart()
    })
}

#[test]
fn waiting_apps_with_costly_patterns_delay_no_other_app() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 1)?;
        target.run_attack(|target| {
            let master = target.follower()?;
            // Each pattern takes long to compile and matches no agent.
            let waiting = |n: usize| {
                json!({"id": format!("/waiting/{n}"), "cmd": "true", "cpus": 0.01, "mem": 16, "ports": [],
                    "constraints": [["hostname", "LIKE", format!(r"\w{{3}}x{n}")]]})
            };
            for first in (0..150).step_by(10) {
                let apps: Vec<Value> = (first..first + 10).map(waiting).collect();
                change(master, "PUT", "/v2/apps?force=true", &apps.into())?;
            }
            for name in ["first", "second"] {
                let other = json!({"id": app(name), "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16});
                change(master, "POST", "/v2/apps", &other)?;
                wait_until_running(master, &app(name))?;
            }
            change(master, "DELETE", "/v2/groups/waiting?force=true", &Value::Null)?;
            Ok(())
        })?;
        target.restart()
    })
}

#[test]
fn apps_that_use_up_the_service_ports_keep_out_no_other_app() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 1, 1)?;
        target.run_attack(|target| {
            let master = target.leader()?;
            let (first, last) = SERVICE_PORTS;
            for number in 0..=(first..=last).len() / PORTS_MAX {
                let mut app = small(&format!("/ports/{number}"));
                app["ports"] = vec![0; PORTS_MAX].into();
                change(master, "POST", "/v2/apps", &app)?;
            }
            let other = json!({"id": app("other"), "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "ports": [0]});
            change(master, "POST", "/v2/apps", &other)?;
            wait_until_running(master, &app("other"))?;
            let (_, shown) = send(master, "GET", &format!("/v2/apps{}", app("other")), &Value::Null)?;
            let ports = &shown["app"]["portDefinitions"];
            ensure!(ports[0]["port"] == 0, "there was a service port left: {ports}");
            Ok(())
        })?;
        target.restart()
    })
}

#[test]
fn deployments_that_never_end_block_no_other_client() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        target.run_attack(|target| {
            let master = target.follower()?;
            // No agent has as many CPUs, so each of these deployments waits for ever. The ordinary client
            // changes its app meanwhile.
            for number in 0..=DEPLOYMENTS_MAX {
                let app = json!({"id": format!("/endless/{number}"), "cmd": "true", "cpus": 1_000_000});
                let (status, answer) = send(master, "POST", "/v2/apps?force=true", &app)?;
                let expected = if number < DEPLOYMENTS_MAX { 201 } else { 403 };
                ensure!(status == expected, "app {number}: {status} {answer}");
            }
            // Long enough for the ordinary client to change its app several times.
            std::thread::sleep(Duration::from_secs(2));
            change(master, "DELETE", "/v2/groups/endless?force=true", &Value::Null)?;
            Ok(())
        })?;
        target.restart()
    })
}

#[test]
fn broken_documents_change_nothing() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        let valid =
            json!({"id": "/broken", "cmd": "true", "instances": 0, "labels": {"a": "b"}, "env": {"A": "b"}});
        let valid = valid.to_string();
        let documents = [
            // Truncated documents.
            valid[..valid.len() - 1].to_owned(),
            valid[..valid.len() / 2].to_owned(),
            // Deeply nested documents.
            "[".repeat(BODY_BYTES),
            "{\"a\":".repeat(BODY_BYTES / 5),
            format!("{{\"id\":\"/broken\",\"labels\":{}1{}}}", "[".repeat(100_000), "]".repeat(100_000)),
            // A document of 20 MB.
            " ".repeat(20 * BODY_BYTES),
            // Invalid documents.
            format!("{valid}{valid}"),
            valid.replace("\"true\"", "\"\\ud800\""),
            valid.replace("\"instances\":0", "\"instances\":1e400"),
            valid.replace("\"instances\":0", "\"instances\":NaN"),
            valid.replace("/broken", "/broken\\u0000"),
        ];
        target.run_attack(|target| {
            for master in [target.follower()?, target.leader()?] {
                for document in &documents {
                    let head =
                        "POST /v2/apps HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";
                    let (status, answer) = crate::security::raw::http(master, head, document)?;
                    let shown = &document[..document.len().min(80)];
                    // Closing the connection in the middle of a body counts as a refusal.
                    ensure!(status == 0 || (400..500).contains(&status), "{shown}: {answer:.300}");
                }
            }
            let (status, answer) = rest::call(target.leader()?, "GET", "/v2/apps/broken", &Value::Null)?;
            ensure!(status == 404, "an invalid document was accepted: {answer}");
            Ok(())
        })?;
        target.restart()
    })
}

/// Writes the log of a master with apps that an older release accepted and REST now refuses.
fn write_old_log(dir: &Path, apps: Vec<App>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let master = in_process::start_master(dir, MasterOptions::on_free_ports("m1")).await;
        in_process::store_apps(master.cluster(), apps).await;
        master.stop().await;
    });
    Ok(())
}

#[test]
fn an_old_log_with_invalid_apps_is_served_and_can_be_cleaned_up() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let app = |id: &str| spec::app::create(&small(id), &Features::default());
        let mut apps: Vec<App> = (0..5_000).map(|n| app(&format!("/old/{n:x}"))).collect::<Result<_, _>>()?;
        apps[0].dependencies = (0..50_000).map(|n| format!("/{n:x}")).collect();
        let (mut deep, id) = (app("/deep")?, "/a".repeat(SEGMENTS));
        deep.id = AppId::parse(&id)?;
        apps.push(deep);
        write_old_log(&scratch.join("m1"), apps)?;

        let mut target = AttackedCluster::start(scratch, 3, 0)?;
        target.run_attack(|target| {
            for master in [target.follower()?, target.leader()?] {
                for path in ["/v2/groups", "/v2/apps", "/v2/groups/a", "/v2/apps/old/0"] {
                    let (status, _) = send(master, "GET", path, &Value::Null)?;
                    ensure!(status == 200, "GET {path}: {status}");
                }
            }
            for path in [format!("/v2/apps{id}"), "/v2/groups/a".to_owned(), "/v2/groups/old".to_owned()] {
                change(target.follower()?, "DELETE", &(path + "?force=true"), &Value::Null)?;
            }
            wait_until("the removal of the old apps", || {
                let (_, groups) = send(target.leader()?, "GET", "/v2/groups", &Value::Null)?;
                let groups = groups["groups"].as_array().map_or(0, Vec::len);
                ensure!(groups == 1, "{groups} groups are left");
                Ok(())
            })
        })?;
        target.restart()
    })
}
