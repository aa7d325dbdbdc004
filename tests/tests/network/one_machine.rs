//! The network of `clusterctl dev`, which is set up when an app first needs it.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Stdio;

use gantry_tests::{in_namespace, start_engine};
use harness::{DevCluster, DevOptions};

use super::*;

fn start(scratch: &Path) -> anyhow::Result<DevCluster> {
    let more = ["--agents", "2"].map(str::to_owned).into();
    DevCluster::start(
        &programs_dir()?,
        scratch,
        &DevOptions { runtime: "auto", more, ..DevOptions::default() },
    )
}

fn ask(cluster: &DevCluster, from: &str, address: &str) -> anyhow::Result<String> {
    answering(output(&mut cluster.clusterctl(&["exec", from, "--", "peer", "ask", address])))
}

/// Deploys two groups, each with a `db`, and checks what their short names mean.
fn deploy_groups(cluster: &DevCluster) -> anyhow::Result<()> {
    let mut db = server("/shop/data/db");
    db["networks"][0]["labels"] = json!({"GANTRY_ALIASES": "Main_DB"});
    deploy(cluster, &[db, server("/shop/web"), server("/blog/db")])?;
    for (from, name, app) in [
        ("/shop/web", "db", "/shop/data/db"),
        ("/shop/web", "main_db", "/shop/data/db"),
        ("/blog/db", "db", "/blog/db"),
    ] {
        assert_eq!(wait_until(name, || ask(cluster, from, &format!("{name}:5432")))?, app);
    }
    Ok(())
}

#[test]
fn dev_gives_short_names_and_service_addresses_keeps_groups_apart_and_leaves_nothing() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        build_image(&[])?;
        let cluster = start(scratch)?;
        assert_eq!(traces(Command::new("sh"))?, "");
        deploy_groups(&cluster)?;

        let blog = format!("{}:5432", address_of(&cluster, "/blog/db")?);
        assert!(ask(&cluster, "/shop/web", &blog).is_err());
        output(&mut cluster.clusterctl(&["policies", "set", "/blog", "--reachable-from", "/shop"]))?;
        assert_eq!(wait_until("the policy", || ask(&cluster, "/shop/web", &blog))?, "/blog/db");

        deploy(&cluster, &[service("/cache", "cache")?])?;
        let cache = format!("cache.{DOMAIN}:80");
        assert_eq!(wait_until("the service", || ask(&cluster, "/shop/web", &cache))?, "/cache");
        cluster.request_ok("PATCH", "/v2/apps/cache", &json!({"instances": 0}))?;
        wait_for("a refusal", || {
            Ok(ask(&cluster, "/shop/web", &cache).is_err_and(|it| it.to_string().contains("refused")))
        })?;

        let refusal = output(&mut cluster.clusterctl(&["network", "disable"])).unwrap_err().to_string();
        assert!(refusal.contains("has a container on the cluster network"), "{refusal}");
        drop(cluster);
        assert_eq!(traces(Command::new("sh"))?, "");
        Ok(())
    })
}

#[test]
fn a_task_outside_the_cluster_network_has_the_rights_of_its_group() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        build_image(&[])?;
        let cluster = start(scratch)?;
        deploy(&cluster, &[server("/shop/db"), service("/shop/cache", "cache")?])?;
        let db = format!("{}:5432", address_of(&cluster, "/shop/db")?);
        let cache = format!("127.0.0.1:{}", cluster.app("/shop/cache")?["tasks"][0]["ports"][0]);

        let docker = json!({"image": IMAGE});
        let callers = [
            json!({"env": {"PATH": programs_dir()?}}),
            json!({"docker": docker, "networks": [{"mode": "host"}]}),
            json!({"docker": docker, "networks": [{"mode": "container/bridge"}]}),
        ];
        // Each asks as soon as it has started.
        let call = |group: &str, caller: &Value, address: &str| {
            let mut run = caller.clone();
            match run.get("docker") {
                Some(_) => run["args"] = json!(["peer", "ask", address]),
                None => run["cmd"] = format!("peer ask {address}").into(),
            }
            (run["cpus"], run["mem"], run["disk"]) = (0.1.into(), 32.into(), 0.into());
            let file = scratch.join("call.json");
            std::fs::write(&file, json!({"id": format!("{group}.call"), "run": run}).to_string())?;
            output(cluster.clusterctl(&["run"]).arg(file).stdin(Stdio::null()))
        };
        for caller in &callers {
            assert!(call("shop", caller, &db)?.contains("/shop/db"), "{caller:?}");
            let refusal = call("research", caller, &db).expect_err("it has connected").to_string();
            assert!(refusal.contains("timed out"), "{caller:?}: {refusal}");
        }
        assert!(call("research", &callers[1], &cache)?.contains("/shop/cache"));
        output(&mut cluster.clusterctl(&["policies", "set", "/shop", "--reachable-from", "/research"]))?;
        callers.iter().try_for_each(|caller| call("research", caller, &db).map(drop))
    })
}

#[test]
fn dev_that_cannot_set_up_the_machine_gives_short_names_on_docker_networks() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        build_image(&[])?;
        // As without root: the machine's network is not to be had.
        let _other_cluster = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name("gantry-network")?)?;
        let cluster = start(scratch)?;
        deploy_groups(&cluster)?;
        assert!(!traces(Command::new("sh"))?.contains("table ip gantry"));
        drop(cluster);
        assert_eq!(traces(Command::new("sh"))?, "");
        Ok(())
    })
}

const MUSL_PROGRAM: &str = r#"#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **words) {
    struct addrinfo *found;
    return getaddrinfo(words[1], 0, 0, &found) || printf("%s", inet_ntoa(((struct sockaddr_in *) found->ai_addr)->sin_addr)) < 0;
}"#;
/// Passes requests to `db`, by way of Docker's resolver, which such files usually name.
const NGINX_SETTINGS: &str =
    "daemon off; master_process off; user root; pid /tmp/pid; events {} http { access_log off;
    server { listen 80; resolver 127.0.0.11; set $db db; location / { proxy_pass http://$db:81; } }
    server { listen 81; return 200 $server_addr; } }";

#[test]
fn musl_and_nginx_resolve_short_names() -> anyhow::Result<()> {
    harness::packages::ensure_programs(&[("musl-gcc", "musl-tools"), ("nginx", "nginx-light")])?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        std::fs::write(scratch.join("musl.c"), MUSL_PROGRAM)?;
        output(Command::new("musl-gcc").args(["-static", "-o", "musl", "musl.c"]).current_dir(scratch))?;
        let found = ["sh", "mkdir", "nginx"].map(|name| docker::which(name).context(name));
        let programs =
            found.into_iter().chain([Ok(scratch.join("musl"))]).collect::<anyhow::Result<Vec<_>>>()?;
        build_image(&programs)?;
        let cluster = start(scratch)?;
        let nginx = |id: &str| {
            let mut app = server(id);
            let script = "echo root:x:0:0::/: > /etc/passwd; echo root:x:0: > /etc/group; mkdir -p /var/lib/nginx; \
                          echo \"$SETTINGS\" > /tmp/conf; exec nginx -c /tmp/conf";
            (app["args"], app["env"]) = (json!(["sh", "-c", script]), json!({"SETTINGS": NGINX_SETTINGS}));
            app
        };
        deploy(&cluster, &[nginx("/shop/web"), nginx("/shop/db"), nginx("/blog/db")])?;
        let resolved = output(&mut cluster.clusterctl(&["exec", "/shop/web", "--", "musl", "db"]))?;
        assert_eq!(resolved, address_of(&cluster, "/shop/db")?);
        let web: std::net::SocketAddr = format!("{}:80", address_of(&cluster, "/shop/web")?).parse()?;
        let db = cluster.app("/shop/db")?["tasks"][0]["ipAddresses"][0]["ipAddress"].clone();
        wait_for("the answer of db", || Ok(harness::http::tcp(web, "GET", "/", &[])?.body == db))
    })
}

#[test]
fn docker_without_its_rules_or_its_bridge_is_a_condition_of_the_machine() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        build_image(&[])?;
        let cluster = start(scratch)?;
        let rules = output(&mut Command::new("iptables-save"))?;
        output(Command::new("nft").args(["flush", "ruleset"]))?;
        let mut web = server("/web");
        web["networks"] = json!([{"mode": "container/bridge"}]);
        web["container"]["portMappings"] = json!([{"containerPort": 5432, "hostPort": 0}]);
        cluster.create_app(&web)?;
        wait_for_problem(&cluster, "Docker's firewall rules are gone")?;
        let status = cluster.get("/v1/status")?.to_string();
        assert!(!status.contains("fix the app"), "{status}");

        std::fs::write(scratch.join("rules"), rules)?;
        output(Command::new("iptables-restore").arg(scratch.join("rules")))?;
        settle(&cluster)?;
        wait_for_no_condition(&cluster, "docker")?;
        output(Command::new("ip").args(["link", "delete", "docker0"]))?;
        wait_for_problem(&cluster, "Docker's bridge (docker0")
    })
}

#[test]
fn an_old_replica_stays_while_a_container_may_have_cached_its_own_address() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        build_image(&[])?;
        let cluster = start(scratch)?;
        let mut db = server("/shop/db");
        db["instances"] = json!(2);
        db["networks"][0]["labels"] = json!({"GANTRY_REPLICAS": "shop-db"});
        deploy(&cluster, &[db, server("/shop/web")])?;
        let old = cluster.running_tasks()?;
        let are_named = || {
            let tasks = cluster.running_tasks()?;
            anyhow::Ok(old.iter().all(|task| tasks.contains(task)))
        };

        // By then nothing counts as cached only because the servers have just started.
        std::thread::sleep(std::time::Duration::from_secs(6));
        let mut asked_at = std::time::Instant::now();
        wait_until("the tasks", || ask(&cluster, "/shop/web", "tasks.db:5432"))?;
        cluster.request_ok("PATCH", "/v2/apps/shop/db", &json!({"env": {"VERSION": "2"}}))?;
        wait_for("the old tasks to leave the names", || {
            let began = std::time::Instant::now();
            let has_asked = ask(&cluster, "/shop/web", "tasks.db:5432").is_ok();
            let has_old = are_named()?;
            if has_asked && has_old {
                asked_at = began;
            }
            Ok(!has_old)
        })?;

        settle(&cluster)?;
        assert!(asked_at.elapsed().as_secs() >= 5, "{:?}", asked_at.elapsed());
        Ok(())
    })
}
