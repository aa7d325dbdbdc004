//! Tests of `routes` and `acme`, and of the URLs that `deploy` prints.

use serde_json::{Value, json};

use crate::test_cluster::{CliCluster, CommandResult};

fn deploy(cluster: &CliCluster, id: &str, routes: Value) -> CommandResult {
    let app = json!({"id": id, "cmd": "exec sleep 1000", "cpus": 0.01, "mem": 32, "routes": routes,
        "upgradeStrategy": {"minHealthySeconds": 0}});
    cluster.run(&["deploy", "-", "--timeout", "60s"], &app.to_string())
}

#[test]
fn deploy_ends_with_the_urls_that_routes_and_status_list() {
    let cluster = CliCluster::new();
    cluster.run_until(&["routes"], &["no routes", "INGRESS", "127.0.0.1:"]);
    let routes = json!([{"host": "shop.test", "path": "/api"}]);
    let run =
        deploy(&cluster, "/t/web", routes.clone()).expect_exit(0, &["/t/web is at http://shop.test:"], &[]);
    assert!(run.out.lines().last().unwrap().starts_with("/t/web is at http://web.t.localhost:"), "{run}");
    for line in [&["routes"][..], &["routes", "t"], &["status", "/t/web"]] {
        cluster.run_until(line, &["http://shop.test:", "local, expires in "]);
    }
    assert_eq!(cluster.run(&["routes", "-o", "json"], "").json()["routes"][0]["backendCount"], 1);
    cluster.run(&["routes", "/other"], "").expect_exit(0, &["no routes"], &[]);
    cluster.run(&["routes", "--local-ca"], "").expect_exit(0, &["-----BEGIN CERTIFICATE-----\n"], &[]);
    deploy(&cluster, "/other/web", routes).expect_exit(1, &[], &["belongs to another top-level group"]);
}

#[test]
fn the_warning_about_the_local_ca_is_printed_once_for_all_routes() {
    let cluster = CliCluster::new();
    let warning = "browsers do not trust the local CA";
    let routes = json!([{"host": "a.example.com"}, {"host": "b.example.com"}]);
    deploy(&cluster, "/t/web", routes.clone()).expect_exit(0, &[], &[]);
    for (verb, other) in
        [("status", "affects route b.example.com\n"), ("routes", "(also for http://b.example.com")]
    {
        let run = cluster.run_until(&[verb], &[other]);
        assert_eq!(run.out.matches(warning).count(), 1, "{run}");
    }
    let run = deploy(&cluster, "/t/web", routes);
    assert_eq!(run.err.matches(warning).count(), 1, "{run}");
}

#[test]
fn a_policy_restricts_the_ports_of_routes() {
    let cluster = CliCluster::new();
    let allow = |ports: &str| cluster.run(&["policies", "set", "/t", "--route-port", ports], "");
    allow("10000-10100").expect_exit(0, &["--route-port", "10000-10100"], &[]);
    allow("many").expect_exit(1, &[], &["'many'"]);
    deploy(&cluster, "/t/db", json!([{"tcpPort": 25432}])).expect_exit(1, &[], &["--route-port 25432"]);
}

#[test]
fn acme_is_enabled_shown_and_disabled() {
    let cluster = CliCluster::new();
    let acme = |words: &str| cluster.run(&[vec!["acme"], words.split(' ').collect()].concat(), "");
    // There is no route, so nothing is ordered.
    let enable = "enable --email ops@example.com --directory https://ca.test/dir";
    acme(enable).expect_exit(1, &[], &["ca init"]);
    cluster.run(&["ca", "init"], "").expect_exit(0, &[], &[]);
    acme(&format!("{enable} --directory-ca /no/such/file")).expect_exit(1, &[], &["cannot open"]);
    acme("show").expect_exit(0, &["ACME is disabled"], &[]);
    acme(enable).expect_exit(0, &["https://ca.test/dir", "ops@example.com"], &[]);
    assert_eq!(acme("show -o json").json()["enabled"], true);
    acme("disable").expect_exit(0, &["ACME is disabled"], &[]);
}
