//! Tests of the field `routes`, and of the routes that the labels of marathon-lb and Traefik describe.

use gantry_spec::app::{self, AppUpdate};
use gantry_spec::features::Features;
use gantry_spec::limits::ROUTES_MAX;
use gantry_spec::policy::{Policy, port_range};
use gantry_spec::routing::{AppRoute, AppRouting, RouteAddress};
use gantry_spec::{App, Violations, pod};
use serde_json::{Value, json};

/// Returns an app with the TCP ports `web` and `admin` and the UDP port `stats`.
fn document(field: &str, value: &Value) -> Value {
    let ports = json!([{"name": "web", "port": 10_001}, {"name": "admin", "port": 10_002},
        {"name": "stats", "port": 10_003, "protocol": "udp"}]);
    json!({"id": "/shop", "cmd": "./shop", "portDefinitions": ports, field: value})
}

fn with_routes(routes: &Value) -> Result<App, Violations> {
    app::create(&document("routes", routes), &Features::default())
}

fn with_labels(labels: &Value) -> AppRouting {
    AppRouting::of(&app::create(&document("labels", labels), &Features::default()).unwrap())
}

fn shown(routes: &[AppRoute]) -> Vec<String> {
    let show = |route: &AppRoute| match route.address {
        RouteAddress::HttpPort(port) => format!("{port}/http > {}", route.port),
        _ => format!("{} > {}", route.address, route.port),
    };
    routes.iter().map(show).collect()
}

fn warned(routing: &AppRouting) -> Vec<&str> {
    routing.warnings.iter().map(|warning| warning.path.trim_start_matches("/labels/")).collect()
}

#[test]
fn routes_lead_to_ports_by_name_or_index_and_are_an_extension() {
    let routes = json!([{"host": "Shop.Example.com"}, {"host": "*.example.com", "path": "/admin/", "port": "admin"},
        {"tcpPort": 53, "port": 1}, {"udpPort": 53, "port": "stats"}]);
    let app = with_routes(&routes).unwrap();
    let expected = ["shop.example.com > 0", "*.example.com/admin > admin", "53/tcp > 1", "53/udp > stats"];
    assert_eq!(shown(&AppRouting::of(&app).routes), expected);
    assert_eq!(app::create(&json!(app), &Features::default()).unwrap(), app);
    assert!(!app.has_run_extensions());
    assert_eq!(json!(app.without_extensions()).get("routes"), None);
}

#[test]
fn a_wrong_route_is_refused_with_its_path() {
    let many: Vec<Value> = (0..=ROUTES_MAX).map(|n| json!({"host": format!("h{n}")})).collect();
    for (routes, path) in [
        (json!([{}]), "/routes(0)"),
        (json!([{"host": "a", "tcpPort": 1}]), "/routes(0)"),
        (json!([{"tcpPort": 1, "sticky": true}]), "/routes(0)"),
        (json!([{"host": "a", "path": "/x"}, {"host": "A", "path": "/x/"}]), "/routes(1)"),
        (json!([{"host": "https://a.example.com"}]), "/routes(0)/host"),
        (json!([{"host": "a.example.com:80"}]), "/routes(0)/host"),
        (json!([{"host": "*"}]), "/routes(0)/host"),
        (json!([{"host": ""}]), "/routes(0)/host"),
        (json!([{"host": "a", "path": "api"}]), "/routes(0)/path"),
        (json!([{"host": "a", "path": "/api/*"}]), "/routes(0)/path"),
        (json!([{"host": "a", "port": 8080}]), "/routes(0)/port"),
        (json!([{"host": "a", "port": "other"}]), "/routes(0)/port"),
        (json!([{"host": "a", "port": "stats"}]), "/routes(0)/port"),
        (json!([{"udpPort": 53}]), "/routes(0)/port"),
        (json!([{"tcpPort": 0}]), "/routes(0)/tcpPort"),
        (json!([{"host": "a", "timeoutSeconds": 0}]), "/routes(0)/timeoutSeconds"),
        (json!([{"host": "a", "httpOnly": true, "certificate": "tls"}]), "/routes(0)/certificate"),
        (json!(many), "/routes"),
        (json!([{"host": "a", "basicauth": {"secret": "a"}}]), "/routes(0)/basicauth"),
        (json!([{"host": "a", "basicAuth": {}}]), "/routes(0)/basicAuth"),
        (json!([{"host": "a", "basicAuth": {"users": "ann:plain"}}]), "/routes(0)/basicAuth/users"),
        (json!([{"host": "a", "allow": ["10.0.0.0/33"]}]), "/routes(0)/allow(0)"),
        (json!([{"host": "a", "allow": []}]), "/routes(0)/allow"),
        (json!([{"tcpPort": 1, "allow": ["::1"]}]), "/routes(0)"),
        (json!([{"host": "a", "proxyProtocol": true}]), "/routes(0)/proxyProtocol"),
        (json!([{"host": "a", "redirect": "https://a/"}]), "/routes(0)/redirect"),
        (json!([{"host": "a", "rateLimit": {"requests": 0}}]), "/routes(0)/rateLimit/requests"),
        (json!([{"host": "a", "forwardAuth": {"url": "login:80"}}]), "/routes(0)/forwardAuth/url"),
        (
            json!([{"host": "a", "requestHeaders": {"Content-Length": "0"}}]),
            "/routes(0)/requestHeaders/Content-Length",
        ),
        (json!([{"host": "a", "responseHeaders": {"A": "b\r\nC: d"}}]), "/routes(0)/responseHeaders/A"),
    ] {
        let refusal = with_routes(&routes).expect_err(path);
        assert_eq!(refusal.list.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), [path], "{routes}");
    }
}

#[test]
fn an_update_keeps_the_routes_unless_it_names_them() {
    let current = with_routes(&json!([{"host": "a", "port": "admin"}])).unwrap();
    let count = |update: Value| match app::update(&current, &update, &Features::default()) {
        Ok(AppUpdate::Define(app)) => Some(app.routes.len()),
        _ => None,
    };
    assert_eq!(count(json!({"instances": 2})), Some(1));
    assert_eq!(count(json!({"routes": []})), Some(0));
    assert_eq!(count(json!({"portDefinitions": [{"name": "web"}]})), None, "the route needs its port");
}

#[test]
fn a_pod_has_routes_to_its_endpoints() {
    let container = json!({"name": "a", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": "true"}},
        "endpoints": [{"name": "web", "hostPort": 0}]});
    let labels = json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "b", "HAPROXY_0_BALANCE": "source"});
    let routes = json!([{"host": "a", "port": "web"}]);
    let document = json!({"id": "/pod", "containers": [container], "routes": routes, "labels": labels});
    let pod = pod::create(&document, &Features::default()).unwrap();
    assert_eq!(shown(&AppRouting::of(&pod).routes), ["a > web", "b > 0"]);
    assert_eq!(pod::document(&pod)["routes"], routes);
    assert!(app::misleading_parts(&pod).iter().any(|it| it.path == "/labels/HAPROXY_0_BALANCE"));
}

#[test]
fn the_group_external_publishes_each_service_port() {
    let all = with_labels(&json!({"HAPROXY_GROUP": "internal,external"}));
    assert_eq!(shown(&all.routes), ["10001/tcp > 0", "10002/tcp > 1", "10003/udp > 2"]);
    assert_eq!(all.warnings, []);
    let some = with_labels(&json!({"HAPROXY_GROUP": "external", "HAPROXY_0_GROUP": "internal",
        "HAPROXY_1_PORT": "8000", "HAPROXY_1_MODE": "http", "HAPROXY_2_ENABLED": "1"}));
    assert_eq!(shown(&some.routes), ["8000/http > 1"]);
    assert_eq!(warned(&some), ["HAPROXY_0_GROUP"]);
}

#[test]
fn only_a_check_of_the_protocol_http_makes_a_service_port_http() {
    for (protocol, expected) in [("HTTP", "10001/http > 0"), ("MESOS_HTTP", "10001/tcp > 0")] {
        let mut document = document("labels", &json!({"HAPROXY_0_GROUP": "external"}));
        document["healthChecks"] = json!([{"protocol": protocol, "portIndex": 0}]);
        let app = app::create(&document, &Features::default()).unwrap();
        assert_eq!(shown(&AppRouting::of(&app).routes), [expected]);
    }
}

#[test]
fn each_virtual_host_gets_each_path_with_the_options_of_its_port() {
    let routing = with_labels(&json!({"HAPROXY_0_GROUP": "external", "HAPROXY_0_VHOST": "A.test,b.test",
        "HAPROXY_0_PATH": "-i /x /y", "HAPROXY_0_BACKEND_WEIGHT": "0", "HAPROXY_0_STICKY": "T",
        "HAPROXY_0_REDIRECT_TO_HTTPS": "yes", "HAPROXY_0_USE_HSTS": "on", "HAPROXY_0_HTTP_BACKEND_PROXYPASS_PATH": "/y/"}));
    let expected = ["a.test/x > 0", "a.test/y > 0", "b.test/x > 0", "b.test/y > 0", "10001/http > 0"];
    assert_eq!(shown(&routing.routes), expected);
    assert_eq!(routing.warnings, []);
    let (x, y) = (&routing.routes[0].options, &routing.routes[1].options);
    assert!(x.ignores_case && x.sticky && x.redirect_to_https && !x.hsts && x.priority == 1, "{x:?}");
    assert!(!x.strip_prefix && y.strip_prefix);

    let whole = with_labels(&json!({"HAPROXY_0_GROUP": "external", "HAPROXY_0_VHOST": "a",
        "HAPROXY_0_HTTP_BACKEND_PROXYPASS_PATH": "/y"}));
    assert_eq!(shown(&whole.routes), ["a > 0", "a/y > 0", "10001/http > 0"]);
    assert!(!whole.routes[0].options.strip_prefix && whole.routes[1].options.strip_prefix);
}

#[test]
fn a_label_without_effect_is_a_warning_and_the_others_still_count() {
    for (key, value, routes) in [
        ("HAPROXY_0_VHOST", "<your-host>", 1),
        ("HAPROXY_0_PATH", "/api", 1),
        ("HAPROXY_0_PORT", "70000", 1),
        ("HAPROXY_0_BACKEND_HEAD", "backend {backend}", 1),
        ("HAPROXY_7_VHOST", "a", 1),
        ("HAPROXY_DEPLOYMENT_GROUP", "shop", 1),
        ("HAPROXY_1_VHOST", "a", 1),
        ("traefik.backend", "shop", 1),
        // Without the restriction the port would be open to all.
        ("HAPROXY_0_AUTH", "realm:ann:hash", 0),
    ] {
        let labels = json!({"HAPROXY_0_GROUP": "external", key: value});
        let routing = with_labels(&labels);
        assert_eq!((warned(&routing), routing.routes.len()), (vec![key], routes));
        assert_eq!(app::misleading_fields(&document("labels", &labels), || None), routing.warnings);
    }
}

#[test]
fn labels_give_a_bounded_number_of_routes() {
    let hosts: Vec<String> = (0..1000).map(|n| format!("h{n}")).collect();
    let routing = with_labels(&json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": hosts.join(",")}));
    assert_eq!((routing.routes.len(), warned(&routing)), (ROUTES_MAX, vec!["/labels"]));
}

#[test]
fn traefik_rules_of_hosts_and_path_prefixes_become_routes() {
    const RULE: &str = "traefik.http.routers.shop.rule";
    let nested = format!("{}Host(`a`){}", "(".repeat(10_000), ")".repeat(10_000));
    for (rule, expected) in [
        ("Host(`a`, `b`)", &["a > 0", "b > 0"][..]),
        ("(Host(`a`) || Host(`b`)) && PathPrefix(`/x`)", &["a/x > 0", "b/x > 0"]),
        ("Host(`a`) || PathPrefix(`/x`) && Host(`b`)", &["a > 0", "b/x > 0"]),
        ("PathPrefix(`/x`)", &[]),
        ("Host(`a`) && Host(`b`)", &[]),
        ("Host(`a`) && Method(`GET`)", &[]),
        ("Host(`a`) && !PathPrefix(`/x`)", &[]),
        ("Host(`a`))", &[]),
        (nested.as_str(), &[]),
    ] {
        let routing = with_labels(&json!({RULE: rule, "traefik.enable": "true"}));
        assert_eq!(shown(&routing.routes), expected);
        assert_eq!(warned(&routing), if expected.is_empty() { vec![RULE] } else { vec![] });
    }
}

#[test]
fn traefik_labels_name_the_port_of_a_rule() {
    const RULE: &str = "traefik.http.routers.shop.rule";
    const PORT: &str = "traefik.http.services.one.loadBalancer.server.port";
    const OTHER: &str = "traefik.http.services.two.loadbalancer.server.port";
    const AUTH: &str = "traefik.http.middlewares.login.basicauth.users";
    let rule = "Host(`a`)";
    for (labels, expected, warning) in [
        (json!({RULE: rule, PORT: "10002"}), Some("a > 1"), None),
        (json!({RULE: rule, PORT: "name:admin"}), Some("a > 1"), None),
        (json!({RULE: rule, PORT: "index:2"}), None, Some(PORT)),
        (json!({RULE: rule, PORT: "10001", OTHER: "10002"}), None, Some(RULE)),
        (
            json!({RULE: rule, PORT: "10001", OTHER: "index:1", "traefik.http.routers.shop.service": "two"}),
            Some("a > 1"),
            None,
        ),
        (json!({RULE: rule, "traefik.enable": "false"}), None, None),
        (json!({RULE: rule, AUTH: "ann:hash"}), None, Some(AUTH)),
        (
            json!({"traefik.frontend.rule": "Host:a;PathPrefix:/x", "traefik.portIndex": "1"}),
            Some("a/x > 1"),
            None,
        ),
    ] {
        let routing = with_labels(&labels);
        assert_eq!(shown(&routing.routes), Vec::from_iter(expected), "{labels}");
        assert_eq!(warned(&routing), Vec::from_iter(warning), "{labels}");
    }
}

#[test]
fn a_policy_allows_single_ports_and_ranges() {
    let policy =
        Policy { route_ports: Some(vec!["53".to_owned(), "8000-8001".to_owned()]), ..Policy::default() };
    let inner = Policy::default().within(&policy);
    assert_eq!([53, 54, 8001, 8002].map(|port| inner.allows_route_port(port)), [true, false, true, false]);
    assert!(Policy::default().allows_route_port(54));
    assert_eq!(port_range("*"), Some(1..=65_535));
    for wrong in ["", "0", "9-8", "1-", "70000", "web"] {
        assert_eq!(port_range(wrong), None, "{wrong}");
    }
}

const USER: &str = "ann:{SHA}W8r/fyL/UzygmbNAjq2HbA67qac=";

#[test]
fn a_definition_of_redirects_needs_no_command_while_it_has_no_instances() {
    let mut document = json!({"id": "/www", "routes": [{"host": "www.a", "redirect": "a"}]});
    let app = app::create(&document, &Features::default()).unwrap();
    assert!(app.only_redirects() && app.instances == 0);
    document["instances"] = 1.into();
    assert!(app::create(&document, &Features::default()).is_err());
}

#[test]
fn the_restrictions_of_marathon_lb_cover_the_service_port_or_close_it() {
    let mut labels = json!({"HAPROXY_0_GROUP": "external", "HAPROXY_0_VHOST": "a", "HAPROXY_0_AUTH": format!("staff:{USER}"),
        "HAPROXY_0_BACKEND_NETWORK_ALLOWED_ACL": "10.0.0.0/8 ::1"});
    let rules = json!({"allow": ["10.0.0.0/8", "::1/128"], "basicAuth": {"users": USER, "realm": "staff"}});
    let found: Vec<_> = with_labels(&labels).routes.iter().map(|route| json!(route.options.rules)).collect();
    assert_eq!(found, [rules.clone(), rules]);
    labels["HAPROXY_0_MODE"] = "tcp".into();
    assert_eq!(shown(&with_labels(&labels).routes), ["a > 0"]);
}

#[test]
fn a_restriction_of_traefik_is_applied_or_no_router_is_served() {
    let labels = json!({"traefik.http.routers.a.rule": "Host(`a`)", "traefik.http.routers.b.rule": "Host(`a`)",
        "traefik.http.routers.b.middlewares": "login@docker", "traefik.http.middlewares.login.basicauth.users": USER});
    let mut with_entry = document("labels", &labels);
    with_entry["routes"] = json!([{"host": "a"}]);
    let routes = AppRouting::of(&app::create(&with_entry, &Features::default()).unwrap()).routes;
    assert!(
        routes.len() == 2
            && routes.iter().all(|route| json!(route.options.rules)["basicAuth"]["users"] == USER)
    );
    for (key, value) in [
        ("routers.b.middlewares", "login,sso@file"),
        ("routers.b.rule", "Host(`a`) && Path(`/admin`)"),
        ("middlewares.login.basicauth.usersfile", "/users"),
        ("middlewares.login.basicauth.users", ""),
        ("middlewares.login.chain.middlewares", "login"),
        ("middlewares.other.ipallowlist.sourcerange", "::1"),
    ] {
        let mut labels = labels.clone();
        labels[format!("traefik.http.{key}")] = value.into();
        let routing = with_labels(&labels);
        assert_eq!((routing.routes.len(), routing.warnings.len()), (0, 1), "{key}");
    }
}

#[test]
fn a_router_that_traefik_may_keep_from_some_clients_is_private() {
    const ENTRY: &str = "traefik.http.routers.a.entryPoints";
    let other = |rule: &str, middleware: &str, value: &str, [a, b]: [&str; 2]| {
        json!({ENTRY: a, "traefik.http.routers.b.entrypoints": b, "traefik.http.routers.b.rule": rule,
            "traefik.http.routers.b.middlewares": "m", format!("traefik.http.middlewares.m.{middleware}"): value})
    };
    for (mut labels, public, warnings) in [
        (json!({ENTRY: "vpn, web-secure"}), 1, 0),
        (json!({ENTRY: "vpn"}), 0, 1),
        (json!({ENTRY: "vpn", "gantry.traefik": "serve"}), 1, 0),
        (json!({ENTRY: "web", "traefik.docker.network": "a", "gantry.traefik": "ignore"}), 0, 0),
        (json!({"traefik.http.routers.a.tls.options": "staff@file"}), 0, 1),
        (json!({"traefik.enable": "0"}), 0, 0),
        (json!({"traefik.frontend.rule": "Host:b", "traefik.frontend.entryPoints": "vpn"}), 1, 1),
        (other("Host(`a`)", "compress", "true", ["web", "vpn"]), 1, 1),
        (other("Host(`a`)", "redirectscheme.scheme", "https", ["vpn", "web"]), 0, 1),
        (other("Host(`a`) && PathPrefix(`/admin`)", "basicauth.users", USER, ["web", "main"]), 0, 1),
    ] {
        labels["traefik.http.routers.a.rule"] = "Host(`a`)".into();
        let routing = with_labels(&labels);
        let served = routing.routes.iter().filter(|route| !route.options.is_private);
        assert_eq!((served.count(), routing.warnings.len()), (public, warnings), "{labels}");
    }
}

#[test]
fn cors_headers_and_a_router_for_options_become_rules_for_preflights() {
    let cors = json!({"access-control-allow-origin": "http://b"});
    let routing = with_labels(
        &json!({"traefik.http.routers.a.rule": "Host(`a`, `b`)", "traefik.http.routers.a.middlewares": "c",
        "traefik.http.middlewares.c.headers.accessControlAllowOriginList": "http://b",
        "traefik.http.routers.b.rule": "Host(`b`) && Method(`OPTIONS`)"}),
    );
    let rules: Vec<_> = routing.routes.iter().map(|route| json!(route.options.rules)).collect();
    assert_eq!(rules, [json!({"cors": cors}), json!({"cors": cors, "openPreflights": true})]);
    assert_eq!(routing.warnings, []);
    let headers = json!({"Access-Control-Allow-Origin": "http://b", "X-Other": "1"});
    let app = with_routes(&json!([{"host": "a", "basicAuth": {"users": USER}, "responseHeaders": headers}]))
        .unwrap();
    assert_eq!(json!(AppRouting::of(&app).routes[0].options.rules)["cors"], cors);
}

#[test]
fn a_number_out_of_range_is_refused_with_its_limit() {
    for (field, value, limit) in [
        ("mirror", json!({"everySeconds": 86_401}), "from 1 to 86400"),
        ("mirror", json!({"maxPauseMillis": 1_u64 << 40}), "from 1 to 60000"),
        ("routes", json!([{"tcpPort": 0}]), "from 1 to 65535"),
        ("portDefinitions", json!([{"port": 65_536}]), "from 0 to 65535"),
    ] {
        let error = app::create(&document(field, &value), &Features::default()).unwrap_err().list.remove(0);
        let words = gantry_spec::error_words::in_words(&error.path, &error.message);
        assert!(words.ends_with(limit), "{words}");
    }
}

#[test]
fn an_unknown_key_of_a_route_is_a_warning_unless_it_resembles_a_protection() {
    for key in ["comment", "author", "alias", "basePath"] {
        let routes = json!([{"host": "a", key: "x"}]);
        assert!(with_routes(&routes).is_ok(), "{key}");
        assert_eq!(app::unknown_fields(&document("routes", &routes))[0].path, format!("/routes(0)/{key}"));
    }
    for key in
        ["alow", "allowedIps", "basic_auth", "basicAtuh", "auth", "rate-limits", "maxBodySize", "ipWhitelist"]
    {
        assert!(with_routes(&json!([{"host": "a", key: "x"}])).is_err(), "{key}");
    }
}
