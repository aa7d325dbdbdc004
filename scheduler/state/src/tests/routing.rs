//! Tests of who owns hosts and ports, and of the routing table.

use base::ids::GroupId;
use routes::{BackendProtocol, PortTransport, RouteIndex, RoutingTable};
use spec::policy::Policy;

use super::*;
use crate::testing::fixture::pod;
use crate::testing::histories::{check, health};
use crate::testing::master_fixture;

const HOST: &str = "shop.example.com";

fn routed(path: &str, routes: Value) -> App {
    app(path, json!({"routes": routes}))
}

fn at_host(path: &str, prefix: &str) -> App {
    routed(path, json!([{"host": HOST, "path": prefix}]))
}

fn labelled(path: &str, more: &[(&str, &str)]) -> App {
    let labels =
        [("HAPROXY_GROUP", "external"), ("HAPROXY_0_VHOST", HOST)].into_iter().chain(more.iter().copied());
    App {
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        ..app(path, json!({}))
    }
}

fn allow_ports(group: &str, ports: &str) -> Command {
    let policy = Policy { route_ports: Some(vec![ports.to_owned()]), ..Policy::default() };
    let policy = Some(GroupPolicy { policy, ..GroupPolicy::default() });
    Command::Access(AccessCommand::SetPolicy { group: GroupId::parse(group).unwrap(), policy })
}

/// Gives a host to one group and a label for it to another, and limits the ports of routes.
pub(super) fn use_routes(test: &mut TestState) {
    let http = json!({"host": HOST, "path": "/a", "port": 0, "stripPrefix": true, "httpOnly": true, "sticky": true,
        "http2": true, "timeoutSeconds": 5});
    test.run(allow_ports("/routed", "5000-5001"));
    test.deploy(vec![routed("/routed/web", json!([http, {"tcpPort": 5000}]))]);
    test.deploy(vec![labelled("/late/web", &[])]);
}

/// Stores rules and a maintenance.
pub(super) fn use_rules(test: &mut TestState) {
    let route = json!({"host": "ruled.test", "allow": ["::1/128"], "rateLimit": {"requests": 5, "seconds": 1, "burst": 5}, "maxBodyBytes": 9});
    test.deploy(vec![routed("/ruled/web", json!([route]))]);
    let page = IngressPage { html: Some("soon".into()), allow: vec!["10.0.0.0/8".parse().unwrap()] };
    let id = GroupId::parse("/ruled").unwrap();
    test.run(Command::SetIngressPage { id, kind: routes::PageKind::Maintenance, page: Some(page.into()) });
}

#[test]
fn restricting_labels_give_routes_only_while_no_master_is_of_0_4() {
    let mut test = TestState::new(0);
    test.add_master(Some("0.4.0+level.16"));
    test.deploy(vec![labelled("/web", &[("HAPROXY_0_BACKEND_NETWORK_ALLOWED_ACL", "::1")])]);
    let master = *test.state.masters.keys().next().unwrap();
    for (version, expected) in [("0.4.0+level.16", None), ("0.5.0+level.17", Some("/web"))] {
        let info = MasterInfo { version: version.to_owned(), ..master_fixture::info("m1") };
        test.run(Command::SetMaster { id: master, info });
        assert_eq!(target(&test.state, "/").as_deref(), expected);
        assert_eq!(State::restore(test.state.snapshot()).as_ref(), Ok(&test.state));
    }
}

fn table(state: &State) -> RoutingTable {
    state.routing_table(RoutingScope::Declared, &|_| false)
}

/// Returns the app that gets a request.
fn target(state: &State, path: &str) -> Option<String> {
    let routes = table(state).routes;
    RouteIndex::new(&routes).find(&routes, HOST, path, false).map(|route| route.app.clone())
}

fn obstacles(state: &State, path: &str) -> Vec<Option<RouteObstacle>> {
    state.routes_of(&id(path), RoutingScope::Declared).into_iter().map(|status| status.obstacle).collect()
}

/// Returns the ports of the backends of all routes, in order.
fn backend_ports(state: &State) -> Vec<u16> {
    let mut ports: Vec<u16> = table(state).backends().map(|address| address.port()).collect();
    ports.sort_unstable();
    ports
}

/// Returns why a change was refused; `None` if it was accepted.
fn refusal(outcome: Outcome) -> Option<String> {
    match outcome {
        Outcome::Refused(RefusalReason::Invalid(violations)) => Some(violations.list[0].message.clone()),
        Outcome::Deployed { .. } => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_route_is_refused_if_another_group_has_its_host_or_another_app_its_address() {
    let taken = Some("shop.example.com belongs to another top-level group");
    for (put, remove, expected) in [
        (vec![at_host("/b/web", "/b")], None, taken),
        (vec![at_host("/web", "/b")], None, taken),
        (vec![at_host("/a/deep/api", "/api")], None, None),
        (vec![at_host("/a/copy", "/")], None, Some("/a/web already has the route shop.example.com")),
        (vec![at_host("/b/web", "/")], Some("/a/web"), None),
        (vec![at_host("/b/web", "/"), at_host("/c/web", "/c")], Some("/a/web"), taken),
        (
            vec![routed("/b/db", json!([{"tcpPort": 54}]))],
            None,
            Some("54/tcp belongs to another top-level group"),
        ),
        (vec![routed("/b/db", json!([{"udpPort": 54}]))], None, None),
    ] {
        let owner = routed("/a/web", json!([{"host": HOST}, {"tcpPort": 54}]));
        let mut test = TestState::with_settled(0, vec![owner]);
        let change = Deploy { remove: remove.into_iter().map(id).collect(), ..test.change(put) };
        assert_eq!(refusal(test.run(Command::Deploy(change))).as_deref(), expected);
        assert_eq!(broken_invariants(&test.state), Vec::<String>::new());
    }
}

#[test]
fn the_older_claim_wins_over_a_label_through_changes_and_snapshots() {
    let mut test = TestState::with_settled(0, vec![labelled("/z/web", &[])]);
    test.settle(vec![labelled("/m/web", &[("HAPROXY_0_BACKEND_WEIGHT", "9")])]);
    test.settle(vec![labelled("/a/web", &[])]);
    assert_eq!(obstacles(&test.state, "/a/web"), [Some(RouteObstacle::OtherGroup), None]);
    test.settle(vec![App { cmd: Some("new".to_owned()), ..labelled("/z/web", &[]) }]);
    assert_eq!(target(&test.state, "/").as_deref(), Some("/z/web"));

    test.settle(vec![app("/z/web", json!({})), at_host("/z/next", "/")]);
    assert_eq!(target(&test.state, "/").as_deref(), Some("/z/next"));
    assert_eq!(State::restore(test.state.snapshot()).as_ref(), Ok(&test.state));
    test.remove("/z/next");
    assert_eq!(target(&test.state, "/").as_deref(), Some("/m/web"));
}

#[test]
fn a_client_sees_no_routes_or_apps_of_other_groups() {
    let mut test = TestState::with_settled(0, vec![at_host("/a/one/web", "/")]);
    let command = Command::Deploy(test.change(vec![at_host("/a/two/web", "/")]));
    assert!(refusal(test.requested("/a/two", command)).unwrap().starts_with("an app of another group"));
    test.settle(vec![labelled("/a/two/web", &[])]);
    let visible = test.state.visible_in(&GroupId::parse("/a/two").unwrap());
    assert!(visible.routes(RoutingScope::Declared).all(|status| status.app == id("/a/two/web")));
    assert_eq!(obstacles(&visible, "/a/two/web"), [Some(RouteObstacle::OtherApp(None)), None]);
}

#[test]
fn a_route_never_takes_a_port_of_the_masters() {
    let mut test = TestState::with_settled(0, vec![labelled("/web", &[("HAPROXY_0_PORT", "8080")])]);
    let mut master = master_fixture::entry(1, "m1");
    master.info.version = "0.4.0+level.16".to_owned();
    test.state.masters.insert(master.id, master.into());
    assert_eq!(obstacles(&test.state, "/web"), [None, Some(RouteObstacle::MasterPort)]);
    for route in [json!({"tcpPort": 8080}), json!({"tcpPort": 5050}), json!({"udpPort": 53})] {
        let reason = refusal(test.deploy(vec![routed("/db", json!([route]))]));
        assert!(reason.is_some_and(|reason| reason.starts_with("the masters use the port")), "{route}");
    }
    assert_eq!(refusal(test.deploy(vec![routed("/db", json!([{"udpPort": 8080}]))])), None);
}

#[test]
fn the_policy_decides_which_ports_a_group_takes() {
    let mut test = TestState::with_settled(0, vec![app("/a/db", json!({}))]);
    test.run(allow_ports("/a", "5000-5001"));
    let db = |path: &str, port: u16| routed(path, json!([{"tcpPort": port}]));
    assert!(
        refusal(test.deploy(vec![db("/a/db", 6000)])).unwrap().contains("policies set /a --route-port 6000")
    );
    test.settle(vec![db("/a/db", 5001), labelled("/a/web", &[("HAPROXY_0_PORT", "6000")])]);
    assert_eq!(obstacles(&test.state, "/a/web"), [None, Some(RouteObstacle::PortNotAllowed)]);
    test.settle(vec![db("/b/db", 6000)]);
    let ports =
        |state: &State| table(state).ports.iter().map(|it| (it.port, it.transport)).collect::<Vec<_>>();
    assert_eq!(ports(&test.state), [(5001, PortTransport::Tcp), (6000, PortTransport::Tcp)]);

    test.run(allow_ports("/a", "5000"));
    assert_eq!(ports(&test.state), [(6000, PortTransport::Tcp)]);
    assert_eq!(
        test.state.policy_of(&id("/a/db")),
        Policy::default(),
        "agents of 0.3 could not read the ports"
    );
}

#[test]
fn a_certificate_must_be_a_secret_of_the_group() {
    let mut test = TestState::new(0);
    let secret = SecretRecord { sealed: vec![7], changed_at: Timestamp::default(), ..Default::default() };
    test.run(Command::Access(AccessCommand::PutSecret { name: "a/tls".into(), secret }));
    let own = |path: &str| routed(path, json!([{"host": HOST, "certificate": "a/tls"}]));
    assert!(
        refusal(test.deploy(vec![own("/b/web")])).unwrap().contains("only for apps and jobs in the group /a")
    );
    assert_eq!(refusal(test.deploy(vec![own("/a/web")])), None);
}

#[test]
fn a_change_of_routes_replaces_no_task() {
    let (mut test, tasks) = TestState::with_running(app("/web", json!({})));
    assert_eq!(test.state.routes(RoutingScope::Declared).count(), 0);
    test.settle(vec![at_host("/web", "/")]);
    assert!(!obstacles(&test.state, "/web").is_empty());
    assert!(tasks.iter().all(|task| !test.task(task).is_outdated(&test.entry("/web").app)));
    assert_eq!(backend_ports(&test.state), [31_000, 31_001, 31_002]);
    test.remove("/web");
    assert_eq!(test.state.routes(RoutingScope::Declared).count(), 0);
}

#[test]
fn only_tasks_that_serve_are_backends() {
    let checked = app("/web", json!({"healthChecks": [check()], "routes": [{"host": HOST}]}));
    let (mut test, tasks) = TestState::with_running(checked);
    assert!(backend_ports(&test.state).is_empty() && target(&test.state, "/").is_some());
    for (task, failures) in tasks.iter().zip([0, 0, 1]) {
        let running = test.task_report(task, 2, TaskState::Running);
        test.report(TaskReport { health: vec![health(0, failures)], ..running });
    }
    test.run(Command::Decommission { tasks: vec![tasks[0].clone()], reason: KillReason::Outdated });
    assert_eq!(backend_ports(&test.state), [test.task(&tasks[1]).host_ports[0]]);
}

#[test]
fn tasks_of_silent_agents_are_backends_only_if_there_are_no_others() {
    let mut test = TestState::with_settled(2, vec![at_host("/web", "/")]);
    test.place("/web", 0, &[31_000]);
    test.place("/web", 1, &[31_001]).iter().for_each(|task| test.report_state(task, TaskState::Running));
    test.run(Command::WithdrawNames { agents: vec![test.agent(0)], withdrawn: true });
    assert_eq!(backend_ports(&test.state), [31_001]);
    test.run(Command::MarkAgentLost { id: test.agent(1) });
    assert_eq!(backend_ports(&test.state), [31_000, 31_001]);
}

#[test]
fn a_task_is_given_up_only_when_its_agent_is_lost() {
    let mut test = TestState::with_settled(2, vec![routed("/web", json!([{"host": HOST}, {"tcpPort": 54}]))]);
    let alive = |state: &State| {
        let mut ports: Vec<u16> = table(state).alive().map(|address| address.port()).collect();
        ports.sort_unstable();
        ports
    };
    test.place("/web", 0, &[31_000]);
    test.place("/web", 1, &[31_001]).iter().for_each(|task| test.report_state(task, TaskState::Running));
    assert_eq!(table(&test.state).routes[0].alive, None);
    test.run(Command::WithdrawNames { agents: vec![test.agent(0)], withdrawn: true });
    assert_eq!(alive(&test.state), [31_000, 31_000, 31_001, 31_001]);
    test.run(Command::MarkAgentLost { id: test.agent(0) });
    assert_eq!(alive(&test.state), [31_001, 31_001]);
    test.run(Command::MarkAgentLost { id: test.agent(1) });
    assert!(alive(&test.state).is_empty() && !backend_ports(&test.state).is_empty());
}

#[test]
fn a_route_for_a_path_leaves_the_rest_of_a_localhost_name_to_its_app() {
    let api = routed("/api", json!([{"host": "web.localhost", "path": "/api"}]));
    let test = TestState::with_settled(0, vec![app("/web", json!({})), api]);
    let routes = test.state.routing_table(RoutingScope::WithLocalhost, &|_| false).routes;
    let index = RouteIndex::new(&routes);
    let app_of = |path| index.find(&routes, "web.localhost", path, false).map(|route| route.app.as_str());
    assert_eq!([app_of("/"), app_of("/api")], [Some("/web"), Some("/api")]);
}

#[test]
fn old_and_new_tasks_get_equal_shares_at_the_port_of_their_own_definition() {
    let web = |names: [&str; 2]| {
        let ports = names.map(|name| json!({"name": name, "port": 0, "protocol": "tcp"}));
        let strategy = json!({"maximumOverCapacity": 1, "minimumHealthCapacity": 1, "canary": 1});
        let routes = json!([{"host": HOST, "port": "http"}]);
        app(
            "/web",
            json!({"instances": 1, "portDefinitions": ports, "upgradeStrategy": strategy, "routes": routes}),
        )
    };
    let mut test = TestState::new(1);
    for (names, first) in [(["http", "admin"], 31_000), (["admin", "http"], 31_010)] {
        test.complete_all();
        test.deploy(vec![web(names)]);
        let placement = Placement { host_ports: vec![first, first + 1], ..test.placement("/web", 0, first) };
        test.run(Command::Place(vec![placement]));
        test.tasks("/web").iter().for_each(|task| test.report_state(task, TaskState::Running));
    }
    assert_eq!(backend_ports(&test.state), [31_000, 31_011]);
    assert!(table(&test.state).routes[0].backends.iter().all(|backend| backend.weight == 1));
}

#[test]
fn a_task_without_a_host_port_is_reached_at_its_own_address() {
    let container = json!({"docker": {"image": "web"}, "portMappings": [{"containerPort": 8080}]});
    let document = json!({"id": "/web", "networks": [{"mode": "container", "name": "n"}], "container": container,
        "routes": [{"host": HOST}]});
    let web = spec::app::create(&document, &spec::validation::features::Features::default()).unwrap();
    let mut test = TestState::with_settled(1, vec![web]);
    test.run(Command::Place(vec![Placement { host_ports: vec![], ..test.placement("/web", 0, 0) }]));
    let running = test.task_report(&test.tasks("/web")[0], 1, TaskState::Running);
    test.report(TaskReport { addresses: vec![[172, 20, 0, 5].into()], ..running });
    let addresses: Vec<String> = table(&test.state).backends().map(|address| address.to_string()).collect();
    assert_eq!(addresses, ["172.20.0.5:8080"]);
}

#[test]
fn paths_of_labels_match_as_text_and_by_weight_and_those_of_routes_by_segment() {
    let api = labelled("/api", &[("HAPROXY_0_PATH", "/api")]);
    let mut test = TestState::with_settled(0, vec![api, at_host("/docs", "/docs")]);
    for (path, expected) in
        [("/apiary", Some("/api")), ("/API", None), ("/docs/a", Some("/docs")), ("/docsy", None)]
    {
        assert_eq!(target(&test.state, path).as_deref(), expected, "{path}");
    }
    test.settle(vec![labelled("/all", &[("HAPROXY_0_BACKEND_WEIGHT", "2")])]);
    assert_eq!(target(&test.state, "/api").as_deref(), Some("/all"));
}

#[test]
fn the_table_has_the_options_of_a_route_and_redirects_only_to_a_trusted_certificate() {
    let mut test = TestState::new(0);
    use_routes(&mut test);
    test.deploy(vec![routed("/secure", json!([{"host": "a.test"}, {"host": "b.test"}]))]);
    let routes = test.state.routing_table(RoutingScope::Declared, &|host| host != "b.test").routes;
    let with_host = routes.iter().filter(|route| !route.hosts.is_empty());
    assert_eq!(with_host.map(|route| route.redirect_to_https).collect::<Vec<_>>(), [false, true, false]);
    let plain = routes.iter().find(|route| route.app == "/routed/web").unwrap();
    assert!(plain.strip_prefix && plain.http_only && plain.sticky_cookie.is_some());
    assert_eq!((plain.timeout_millis, plain.protocol), (Some(5_000), BackendProtocol::H2c));
}

#[test]
fn labels_with_a_password_redirect_to_https_with_any_certificate() {
    let mut test = TestState::new(0);
    test.add_master(Some(&MasterInfo::own_version()));
    let labels = json!({
        "traefik.http.routers.a.rule": "Host(`a.test`)",
        "traefik.http.routers.a.middlewares": "login",
        "traefik.http.middlewares.login.basicauth.users": "ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=",
    });
    test.deploy(vec![app("/web", json!({"labels": labels}))]);
    for is_trusted in [false, true] {
        let routes = test.state.routing_table(RoutingScope::Declared, &|_| is_trusted).routes;
        assert!(routes[0].redirect_to_https);
    }
}

#[test]
fn a_cluster_for_development_serves_each_app_with_a_port_at_localhost() {
    let apps = vec![
        app("/shop/web", json!({})),
        app("/worker", json!({"portDefinitions": []})),
        pod("/pod", json!({})),
    ];
    let state = TestState::with_settled(0, apps).state;
    let routes = state.routing_table(RoutingScope::WithLocalhost, &|_| true).routes;
    let hosts: Vec<&str> = routes.iter().map(|route| route.hosts[0].as_str()).collect();
    assert_eq!(hosts, ["pod.localhost", "web.shop.localhost"]);
    assert!(routes.iter().all(|route| !route.redirect_to_https));
    assert_eq!(table(&state), RoutingTable::default());
}

#[test]
fn a_host_under_a_wildcard_of_its_group_keeps_the_certificate_of_the_wildcard() {
    let mut test = TestState::new(0);
    let secret = SecretRecord { sealed: vec![7], changed_at: Timestamp::default(), ..Default::default() };
    test.run(Command::Access(AccessCommand::PutSecret { name: "a/tls".into(), secret }));
    test.settle(vec![
        routed("/a/sites", json!([{"host": "*.example.com", "certificate": "a/tls"}])),
        at_host("/a/api", "/api"),
        routed("/b/web", json!([{"host": "www.example.com"}])),
    ]);
    let needs = test.state.certificate_needs(RoutingScope::Declared);
    let secrets: Vec<_> = needs.iter().map(|need| (need.host.as_str(), need.secret.as_deref())).collect();
    assert_eq!(secrets, [("*.example.com", Some("a/tls")), (HOST, Some("a/tls")), ("www.example.com", None)]);
}

/// Returns a container on one segment, with a router of Traefik unless `labels` is null.
fn on_segment(path: &str, image: &str, segment: &str, mut labels: Value) -> App {
    match labels.as_object_mut() {
        Some(labels) => {
            _ = labels.insert("traefik.http.routers.a.rule".into(), format!("Host(`{HOST}`)").into())
        }
        None => labels = json!({}),
    }
    let document = json!({"id": path, "instances": 0, "labels": labels,
        "container": {"docker": {"image": image}, "portMappings": [{"containerPort": 80}]},
        "networks": [{"mode": "container", "name": spec::app::cluster_network::NETWORK_NAMES[0], "labels": {"GANTRY_SEGMENTS": segment}}]});
    spec::app::create(&document, &spec::features::Features::default()).unwrap()
}

#[test]
fn labels_are_left_to_a_traefik_of_the_same_group_or_segment_also_in_data_of_0_5() {
    for (proxy, segment, labels, is_served) in [
        ("/shop/proxy", "other", json!({}), false),
        ("/edge/proxy", "front", json!({}), false),
        ("/edge/proxy", "other", json!({}), true),
        ("/shop/proxy", "front", json!({"gantry.traefik": "serve"}), true),
    ] {
        let mut test = TestState::new(0);
        test.add_master(Some("0.5.0+level.17"));
        test.deploy(vec![on_segment("/shop/web", "nginx", "front", labels)]);
        let before = test.state.clone();
        assert!(target(&before, "/").is_some());
        test.deploy(vec![on_segment(proxy, "traefik:v3", segment, Value::Null)]);
        assert_eq!(target(&test.state, "/").is_some(), is_served, "{proxy} on {segment}");
        let changed = test.state.table_changes(&before, RoutingScope::Declared).owners;
        assert!(is_served || changed.contains(&base::ids::Owner::App(id("/shop/web"))));
        assert_eq!(State::restore(test.state.snapshot()).as_ref(), Ok(&test.state));
    }
}

#[test]
fn an_app_stays_private_without_its_traefik_until_a_label_says_otherwise() {
    let web = |segment| on_segment("/shop/web", "nginx", segment, json!({}));
    let proxy = |image| on_segment("/edge/proxy", image, "front", Value::Null);
    let serving = |mut app: spec::app::App| {
        app.labels.insert("gantry.traefik".into(), "serve".into());
        app
    };
    for (put, remove, handover) in [
        (vec![], vec![id("/edge/proxy")], web("front")),
        (vec![proxy("caddy")], vec![], web("front")),
        (vec![web("other")], vec![], web("other")),
        (vec![proxy("traefik:v3")], vec![], proxy("traefik:v3")),
    ] {
        let mut test = TestState::new(0);
        let mut is_served_after = |put, remove| {
            let change = crate::Deploy { remove, force: true, ..test.change(put) };
            test.run(crate::Command::Deploy(change));
            assert_eq!(State::restore(test.state.snapshot()).as_ref(), Ok(&test.state));
            target(&test.state, "/").is_some()
        };
        assert!(!is_served_after(vec![web("front"), proxy("traefik:v2")], vec![]));
        assert!(!is_served_after(put, remove));
        assert!(is_served_after(vec![serving(handover)], vec![]));
    }
}

#[test]
fn a_private_router_is_not_served_and_leaves_its_address_to_a_public_one() {
    let mut test = TestState::new(0);
    for (path, entry_point, expected) in
        [("/shop/admin", "vpn", None), ("/shop/web", "web", Some("/shop/web"))]
    {
        test.deploy(vec![on_segment(
            path,
            "nginx",
            "front",
            json!({"traefik.http.routers.a.entrypoints": entry_point}),
        )]);
        assert_eq!(target(&test.state, "/").as_deref(), expected);
    }
}
