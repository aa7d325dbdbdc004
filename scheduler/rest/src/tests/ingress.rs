//! Tests of what the API says about the load balancer: routes, ACME settings, problems and metrics.

use std::sync::Arc;

use base::time::Timestamp;
use routes::{AppTraffic, IngressProblem, IngressReport, LATENCY_BOUNDS_MICROS, ListenAddress, ListenerKind};
use serde_json::{Value, json};
use spec::wire::TaskState;
use state::{
    CertificateCommand, CertificateFault, CertificateSource, Command, LETS_ENCRYPT, ServerCertificate,
};
use system::clock::now;

use super::access::{send, token};
use super::{TestMaster, follows};

const HOST: &str = "shop.example.com";
const DAY_SECONDS: u64 = 24 * 3600;

fn listener(kind: ListenerKind, port: u16) -> ListenAddress {
    ListenAddress { kind, address: ([0, 0, 0, 0], port).into() }
}

/// Makes the first agent an ingress on the ports 8000 and 443, which has passed ten requests to `/shop/web`.
pub(super) fn add_ingress(master: &TestMaster, problems: Vec<IngressProblem>) {
    let mut latency_buckets = vec![0; LATENCY_BOUNDS_MICROS.len() + 1];
    (latency_buckets[0], latency_buckets[1]) = (7, 3);
    let traffic = AppTraffic {
        responses: [0, 8, 0, 0, 2],
        errors: 2,
        latency_buckets,
        latency_sum_micros: 12_500,
        ..AppTraffic::default()
    };
    let report = IngressReport {
        listeners: vec![listener(ListenerKind::Http, 8000), listener(ListenerKind::Https, 443)],
        problems,
        traffic: [("/shop/web".to_owned(), traffic)].into(),
        ..IngressReport::default()
    };
    master.cluster.ingresses.store(Arc::new([(master.agent(1), Arc::new(report))].into()));
}

/// Gives [`HOST`] a certificate of 90 days.
pub(super) async fn certify(master: &TestMaster, source: CertificateSource, expires_at: Timestamp) {
    let obtained_at = Timestamp::from_millis(expires_at.millis() - 90 * DAY_SECONDS * 1000);
    let certificate =
        ServerCertificate { source, chain: String::new(), sealed_key: vec![1], obtained_at, expires_at };
    master.propose(Command::Certificates(CertificateCommand::Store { host: HOST.into(), certificate })).await;
}

fn in_days(days: u64) -> Timestamp {
    now().plus_seconds(days * DAY_SECONDS + 3600)
}

fn acme() -> CertificateSource {
    CertificateSource::Acme { directory: LETS_ENCRYPT.to_owned() }
}

/// Starts a leader whose app `/shop/web` has one task, a route with a host and one with a port.
async fn with_routes() -> TestMaster {
    let mut master = TestMaster::new(2).await;
    master.app("/shop/web", json!({"routes": [{"host": HOST, "path": "/api"}, {"tcpPort": 5432}]})).await;
    master.task("/shop/web", 2, TaskState::Running).await;
    master
}

/// Returns the problems that `clusterctl routes` explains, each as one line.
async fn problems(master: &TestMaster) -> String {
    let status: api::ClusterStatus =
        serde_json::from_value(master.get("/v1/status").await.expect(200)).unwrap();
    let of_routes = status.problems.iter().filter(|it| it.command.starts_with("clusterctl routes"));
    of_routes.map(|it| format!("{} {}: {}", it.severity, it.name, it.reason)).collect::<Vec<_>>().join("\n")
}

fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is missing in {text}");
    }
}

async fn urls(master: &TestMaster, query: &str) -> Vec<String> {
    let list = master.get(&format!("/v1/routes{query}")).await.expect(200);
    list["routes"].as_array().unwrap().iter().map(|route| route["url"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn routes_are_listed_with_backends_and_the_url_that_works() {
    let master = with_routes().await;
    assert_eq!(urls(&master, "").await, ["http://shop.example.com/api", "tcp://INGRESS:5432"]);
    add_ingress(&master, Vec::new());
    certify(&master, CertificateSource::Local, in_days(80)).await;
    assert_eq!(urls(&master, "?id=shop").await, ["http://shop.example.com:8000/api", "tcp://10.0.0.1:5432"]);
    certify(&master, acme(), in_days(80)).await;
    assert_eq!(urls(&master, "?id=/shop/web").await[0], "https://shop.example.com/api");
    assert!(urls(&master, "?id=/sho").await.is_empty());
    master.get("/v1/routes?id=no%20id").await.expect(422);

    let list = master.get("/v1/routes").await.expect(200);
    let (route, ingress) = (&list["routes"][0], &list["ingresses"][0]);
    assert_eq!(
        (&route["backends"], &route["certificate"]["source"]),
        (&json!(["10.0.0.2:31000"]), &json!("acme"))
    );
    assert_eq!((&ingress["host"], &ingress["http"]), (&json!("node-1"), &json!("10.0.0.1:8000")));
    assert_eq!(master.get("/v1/status/shop/web").await.expect(200)["routes"], list["routes"]);
    assert_eq!(problems(&master).await, "");
    for page in ["/ui/routes", "/ui/app/shop/web"] {
        assert_has(
            &master.get(page).await.text,
            &["href=\"https://shop.example.com/api\"", "10.0.0.2:31000"],
        );
    }
}

#[tokio::test]
async fn a_token_for_a_group_sees_no_route_or_ingress_problem_of_others() {
    let master = with_routes().await;
    master.app("/blog/web", json!({"routes": [{"host": "blog.example.com"}]})).await;
    add_ingress(
        &master,
        vec![IngressProblem::Certificate { name: HOST.to_owned(), error: "bad".to_owned() }],
    );
    let ann = token(&master, "role=view&name=ann&group=/blog").await;
    for path in ["/v1/routes", "/v1/status", "/ui/routes", "/ui/measured/routes"] {
        let seen = send(&master, &ann, ("GET", path), &Value::Null).await;
        assert!(seen.status == 200 && !seen.text.contains("shop"), "{path}: {}", seen.text);
    }
    assert_has(
        &send(&master, &ann, ("GET", "/v1/routes"), &Value::Null).await.text,
        &["blog.example.com", "node-1"],
    );
}

#[tokio::test]
async fn status_reports_a_missing_ingress_only_if_there_are_routes() {
    let master = TestMaster::new(1).await;
    master.app("/plain", json!({})).await;
    assert_eq!(problems(&master).await, "");
    master.app("/old", json!({"labels": {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "old.test"}})).await;
    assert_has(&problems(&master).await, &["notice ingress", "--ingress"]);
    master.app("/new", json!({"routes": [{"host": "new.test"}]})).await;
    assert_has(&problems(&master).await, &["warning ingress"]);

    master.cluster.set_leadership(follows(2, None));
    let copy = master.get("/v1/status?stale=true").await;
    assert!(copy.status == 200 && !copy.text.contains("--ingress"), "only a leader knows: {}", copy.text);
}

#[tokio::test]
async fn status_reports_a_taken_port_and_a_conflict_of_labels() {
    let master = with_routes().await;
    let error = "Address already in use".to_owned();
    add_ingress(&master, vec![IngressProblem::Listen { listener: listener(ListenerKind::Tcp, 5432), error }]);
    master.app("/blog/web", json!({"labels": {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": HOST}})).await;
    assert_has(
        &problems(&master).await,
        &[
            "warning node-1: its ingress cannot listen on 0.0.0.0:5432",
            "warning /blog/web: the route shop.example.com",
        ],
    );
    let lost = &master.get("/v1/routes?id=/blog").await.expect(200)["routes"][0];
    assert!(lost["problem"].is_string() && lost["certificate"].is_null(), "{lost}");
}

#[tokio::test]
async fn status_reports_a_failing_order_and_a_certificate_near_expiry() {
    let master = with_routes().await;
    add_ingress(&master, Vec::new());
    certify(&master, CertificateSource::Local, in_days(80)).await;
    assert_has(&problems(&master).await, &["notice shop.example.com", "acme enable"]);

    master.post("/v1/ca", Value::Null).await.expect(200);
    master.put("/v1/acme", json!({"email": "ops@example.com"})).await.expect(200);
    let fault = CertificateFault::Unvalidated { detail: "NXDOMAIN".to_owned() };
    master
        .propose(Command::Certificates(CertificateCommand::Fail { host: HOST.into(), source: acme(), fault }))
        .await;
    assert_has(&problems(&master).await, &["warning shop.example.com", "NXDOMAIN", "next attempt at "]);
    assert_has(&master.get("/metrics").await.text, &["_failing{name=\"shop.example.com\"} 1"]);

    certify(&master, acme(), in_days(3)).await;
    assert_has(&problems(&master).await, &["warning shop.example.com: the certificate expires soon, at "]);
    certify(&master, acme(), now()).await;
    assert_has(&problems(&master).await, &["critical shop.example.com: the certificate has expired"]);
}

#[tokio::test]
async fn acme_is_turned_on_and_off_and_bad_settings_change_nothing() {
    let master = TestMaster::new(0).await;
    master.post("/v1/ca", Value::Null).await.expect(200);
    let (off, email) = (json!({"enabled": false}), "ops@example.com");
    for wrong in [
        json!({}),
        json!({"email": "ops"}),
        json!({"email": email, "directroy": "https://ca.test/dir"}),
        json!({"email": email, "directory": "ca.test"}),
        json!({"email": email, "ca": "no certificate"}),
    ] {
        master.put("/v1/acme", wrong).await.expect(422);
    }
    assert_eq!(master.get("/v1/acme").await.expect(200), off);
    let on = master.put("/v1/acme", json!({"email": email})).await.expect(200);
    assert_eq!(on, json!({"enabled": true, "email": email, "directory": LETS_ENCRYPT}));
    assert_eq!(master.delete("/v1/acme").await.expect(200), off);
    master.get("/v1/routes/ca").await.expect(404);
}

#[tokio::test]
async fn a_policy_takes_only_ports_and_ranges() {
    let master = with_routes().await;
    let set = async |ports: Value| {
        master.call("PATCH", "/v1/policies/shop", json!({"routePorts": ports}).to_string()).await
    };
    for wrong in ["0", "9-1", "http", "70000"] {
        assert_has(&set(json!([wrong])).await.expect(422).to_string(), &[wrong]);
    }
    assert_eq!(set(json!(["10000-10100"])).await.status, 204);
    assert_has(&master.get("/v1/routes").await.text, &["--route-port 5432"]);
}

#[tokio::test]
async fn metrics_have_the_traffic_of_each_app_and_the_days_of_each_certificate() {
    let master = with_routes().await;
    add_ingress(&master, Vec::new());
    certify(&master, acme(), in_days(40)).await;
    let text = master.get("/metrics").await.text;
    let labels = text.split_once("gantry_ingress_errors_total{").unwrap().1.split_once('}').unwrap().0;
    assert_has(labels, &["app=\"/shop/web\"", "host=\"node-1\""]);
    for line in [
        "gantry_ingresses 1",
        "gantry_ingress_responses_total{LABELS,status=\"2xx\"} 8",
        "gantry_ingress_errors_total{LABELS} 2",
        "gantry_ingress_latency_seconds_bucket{LABELS,le=\"0.001\"} 7",
        "gantry_ingress_latency_seconds_bucket{LABELS,le=\"0.0025\"} 10",
        "gantry_ingress_latency_seconds_bucket{LABELS,le=\"+Inf\"} 10",
        "gantry_ingress_latency_seconds_sum{LABELS} 0.0125",
        "gantry_route_certificate_days_left{name=\"shop.example.com\",source=\"acme\"} 40",
    ] {
        assert!(
            text.replace(labels, "LABELS").lines().any(|found| found == line),
            "{line} is missing in {text}"
        );
    }
}

#[tokio::test]
async fn a_host_that_leads_to_no_ingress_is_reported_unless_a_proxy_is_trusted() {
    let master = TestMaster::new(2).await;
    master.app("/wiki", json!({"routes": [{"host": "wiki.internal"}]})).await;
    let listeners = vec![ListenAddress { kind: ListenerKind::Http, address: ([192, 0, 2, 1], 80).into() }];
    let report = Arc::new(IngressReport { listeners, ..IngressReport::default() });
    master.cluster.ingresses.store(Arc::new([(master.agent(1), report)].into()));
    let with = async |addresses: &[&str]| {
        let addresses = addresses.iter().map(|text| text.parse().unwrap()).collect();
        master.cluster.host_addresses.store(Arc::new([("wiki.internal".to_owned(), addresses)].into()));
        problems(&master).await
    };
    assert_eq!(with(&["192.0.2.1"]).await, "");
    assert_has(&with(&[]).await, &["notice wiki.internal", "cannot resolve", "192.0.2.1"]);
    assert_has(&with(&["192.0.2.1", "192.0.2.2"]).await, &["notice", "resolves to 192.0.2.2"]);
    let other_agent = master.cluster.state().agents[&master.agent(2)].info.ip.to_string();
    assert_has(&with(&[&other_agent]).await, &["warning wiki.internal"]);

    let mut settings =
        state::IngressSettings { public_addresses: vec![[192, 0, 2, 2].into()], ..Default::default() };
    master.propose(Command::Certificates(CertificateCommand::SetIngress(settings.clone()))).await;
    assert_eq!(with(&["192.0.2.2"]).await, "");
    settings.front.trusted.extend(routes::parse_network("10.0.0.0/8"));
    master.propose(Command::Certificates(CertificateCommand::SetIngress(settings))).await;
    assert_eq!(with(&["192.0.2.3"]).await, "");
}

/// Returns an app with a route that has these further fields.
fn wiki(host: &str, mut route: Value) -> Value {
    route["host"] = host.into();
    json!({"id": "/wiki", "cmd": "serve", "routes": [route]})
}

fn password() -> Value {
    json!({"basicAuth": {"users": "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="}})
}

#[tokio::test]
async fn a_route_loses_its_password_or_its_allow_list_only_if_that_is_meant() {
    for protection in [password(), json!({"allow": ["10.0.0.0/8"]})] {
        let master = TestMaster::new(0).await;
        master.app("/wiki", wiki("wiki.internal", protection)).await;
        for host in ["wiki.internal", "docs.internal"] {
            let refused = master.put("/v2/apps/wiki", wiki(host, json!({}))).await;
            assert_has(&refused.expect(409).to_string(), &["wiki.internal", "--override-protection"]);
        }
        let meant = axum::http::Request::put("/v2/apps/wiki").header("host", "127.0.0.1:8080");
        let open = wiki("wiki.internal", json!({})).to_string();
        master
            .send(meant.header(api::OVERRIDE_PROTECTION, "true").body(open.into()).unwrap())
            .await
            .expect(200);
    }
}

#[tokio::test]
async fn a_route_with_a_password_redirects_to_https_before_it_has_a_trusted_certificate() {
    for (host, is_http_only, redirects) in [
        ("wiki.internal", false, true),
        (HOST, false, true),
        (HOST, true, false),
        ("wiki.localhost", false, false),
    ] {
        let master = TestMaster::new(1).await;
        add_ingress(&master, Vec::new());
        let mut route = password();
        route["httpOnly"] = is_http_only.into();
        master.app("/wiki", wiki(host, route)).await;
        let url = master.get("/v1/routes").await.expect(200)["routes"][0]["url"].to_string();
        assert_eq!(url.contains("https://"), redirects, "{url}");
    }
}
