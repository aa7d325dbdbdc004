//! Tests of the addresses and times that probes use.

use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::core::checks::results::CAUSE_CHARS_MAX;
use crate::launch::environment::tests::app;

const AGENT: &str = "10.0.0.1";

fn target(document: Value, host_ports: &[u16], addresses: &[&str]) -> CheckTarget {
    CheckTarget {
        task: "a.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap(),
        runtime: RuntimeKind::Docker,
        app: Arc::new(app(document)),
        host_ports: host_ports.to_vec(),
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        age_millis: 0,
    }
}

fn specs_of(target: &CheckTarget) -> Vec<ProbeSpec> {
    probe_specs(target, AGENT.parse().unwrap())
}

fn health(changes: Value) -> Value {
    let mut check = json!({"protocol": "HTTP", "delaySeconds": 15, "gracePeriodSeconds": 300,
        "intervalSeconds": 60, "ipProtocol": "IPv4", "maxConsecutiveFailures": 3, "timeoutSeconds": 20});
    check.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    check
}

fn network(mode: &str, host_port: Option<u16>, container_port: u16) -> Value {
    let mut mapping =
        json!({"containerPort": container_port, "protocol": "tcp", "servicePort": 9, "name": "web"});
    if let Some(port) = host_port {
        mapping["hostPort"] = json!(port);
    }
    match mode {
        "host" => json!({"portDefinitions": [{"port": 10_000, "protocol": "tcp", "name": "web"}]}),
        _ => json!({"networks": [{"mode": mode}], "container": {"type": "DOCKER", "volumes": [],
            "docker": {"image": "i", "forcePullImage": false, "privileged": false}, "portMappings": [mapping]}}),
    }
}

fn probe(mode: &str, host_port: Option<u16>, check: Value, addresses: &[&str]) -> ProbeAction {
    let mut document = network(mode, host_port, 80);
    document["healthChecks"] = json!([health(check)]);
    let allocated: Vec<u16> =
        if mode == "host" { vec![31000] } else { host_port.map(|_| 31000).into_iter().collect() };
    specs_of(&target(document, &allocated, addresses)).remove(0).action
}

fn reached(probe: &ProbeAction) -> String {
    match probe {
        ProbeAction::Http(http) => http.url(),
        ProbeAction::Connect(target) => format!("tcp {target}"),
        ProbeAction::Command(command) => command.join(" ").replace("/bin/sh -c", "sh"),
        ProbeAction::Impossible(why) => format!("no: {why}"),
        ProbeAction::AlwaysPasses => "passes".to_owned(),
    }
}

#[test]
fn probe_targets_follow_network_mode_port_and_protocol() {
    let own = &["172.17.0.2", "fd00::2"][..];
    for (mode, host_port, check, addresses, expected) in [
        ("host", None, json!({}), &[][..], "http://10.0.0.1:31000/"),
        ("host", None, json!({"path": "health", "portIndex": 0}), &[], "http://10.0.0.1:31000/health"),
        ("host", None, json!({"port": 8080, "path": "/h"}), &[], "http://10.0.0.1:8080/h"),
        ("host", None, json!({"portIndex": 3}), &[], "no: the app has no port of index 3"),
        ("host", None, json!({"protocol": "TCP"}), &[], "tcp 10.0.0.1:31000"),
        ("host", None, json!({"protocol": "HTTPS"}), &[], "https://10.0.0.1:31000/"),
        ("host", None, json!({"protocol": "MESOS_HTTPS", "path": "/h"}), &[], "https://127.0.0.1:31000/h"),
        ("host", None, json!({"protocol": "COMMAND", "command": {"value": "true"}}), &[], "sh true"),
        ("host", None, json!({"protocol": "COMMAND"}), &[], "no: the check has no command"),
        ("host", None, json!({"protocol": "MESOS_TCP"}), &[], "tcp 127.0.0.1:31000"),
        ("host", None, json!({"protocol": "MESOS_TCP", "ipProtocol": "IPv6"}), &[], "tcp [::1]:31000"),
        ("container/bridge", Some(0), json!({}), own, "http://10.0.0.1:31000/"),
        ("container/bridge", Some(0), json!({"protocol": "MESOS_HTTP"}), own, "http://172.17.0.2:80/"),
        (
            "container/bridge",
            Some(0),
            json!({"protocol": "MESOS_TCP", "ipProtocol": "IPv6"}),
            own,
            "tcp [fd00::2]:80",
        ),
        ("container/bridge", Some(0), json!({"protocol": "MESOS_HTTP"}), &[], "http://10.0.0.1:31000/"),
        ("container", None, json!({}), own, "http://172.17.0.2:80/"),
        ("container", None, json!({"port": 81}), own, "http://172.17.0.2:81/"),
        ("container", None, json!({}), &[], "no: the container has no address of its own"),
    ] {
        assert_eq!(reached(&probe(mode, host_port, check.clone(), addresses)), expected, "{mode} {check}");
    }
}

#[test]
fn a_probe_of_a_published_port_knows_where_the_container_has_to_listen() {
    for (mode, check, addresses, expected) in [
        ("container/bridge", json!({}), &["fd00::2", "172.17.0.2"][..], Some("172.17.0.2:80")),
        ("container/bridge", json!({"protocol": "TCP"}), &["172.17.0.2"], Some("172.17.0.2:80")),
        ("container/bridge", json!({"port": 9}), &["172.17.0.2"], None),
        ("container/bridge", json!({"protocol": "MESOS_HTTP"}), &["172.17.0.2"], None),
        ("container/bridge", json!({}), &[], None),
        ("container", json!({}), &["172.17.0.2"], None),
        ("host", json!({}), &[], None),
    ] {
        let mut document = network(mode, Some(0), 80);
        document["healthChecks"] = json!([health(check)]);
        let spec = specs_of(&target(document, &[31000], addresses)).remove(0);
        let forwarded_to = spec.forwarded_to.map(|port| port.address.to_string());
        assert_eq!(forwarded_to.as_deref(), expected, "{mode} {spec:?}");
    }
    // Without a containerPort the container has to listen on the number of the host port.
    for (container_port, number, is_left_open) in [(80, 80, false), (0, 31000, true)] {
        let mut document = network("container/bridge", Some(0), container_port);
        document["healthChecks"] = json!([health(json!({}))]);
        let spec = specs_of(&target(document, &[31000], &["172.17.0.2"])).remove(0);
        let port = spec.forwarded_to.unwrap();
        assert_eq!((port.address.port(), port.is_left_open), (number, is_left_open));
    }
}

/// The app listens on a port of its own choice, and the document names another one or none.
#[test]
fn a_refused_connection_to_a_port_of_the_machine_comes_with_the_way_to_choose_it() {
    let [fixed, dynamic] = ["", "`requirePorts` and "].map(|condition| {
        format!(
            "nothing listens at 10.0.0.1:31001 yet: let the app listen on 0.0.0.0:$PORT1, or set `port` in \
             `portDefinitions` to its port, with {condition}`\"upgradeStrategy\": {{\"minimumHealthCapacity\": 0, \
             \"maximumOverCapacity\": 0}}`"
        )
    });
    let with_longest_address =
        dynamic.len() + "[2001:db8:1111:2222:3333:4444:5555:6666]".len() - "10.0.0.1".len();
    assert!(with_longest_address <= CAUSE_CHARS_MAX, "{with_longest_address}: reports would cut it");
    for (require_ports, check, expected) in [
        (true, json!({"portIndex": 1}), Some(fixed.as_str())),
        (false, json!({"portIndex": 1, "protocol": "TCP"}), Some(dynamic.as_str())),
        (true, json!({"port": 31_001}), Some(fixed.as_str())),
        (true, json!({"port": 8080}), None),
        (true, json!({"protocol": "COMMAND", "command": {"value": "true"}}), None),
    ] {
        let ports = [31_000, 31_001].map(|port| json!({"port": port, "protocol": "tcp"}));
        let document =
            json!({"portDefinitions": ports, "requirePorts": require_ports, "healthChecks": [health(check)]});
        let spec = specs_of(&target(document, &[31_000, 31_001], &[])).remove(0);
        assert_eq!(spec.if_refused.as_deref(), expected, "{spec:?}");
    }
    let mut document = network("container/bridge", Some(0), 80);
    document["healthChecks"] = json!([health(json!({}))]);
    assert_eq!(specs_of(&target(document, &[31_000], &["172.17.0.2"]))[0].if_refused, None);
}

/// The masters leave out port mappings of an app that names no network, and add the index to its health check.
#[test]
fn a_refused_connection_to_an_image_in_the_network_of_the_machine_comes_with_the_network_to_add() {
    let mut document = network("container/bridge", Some(0), 80);
    document["networks"] = json!([{"mode": "host"}]);
    document["container"]["portMappings"] = Value::Null;
    document["portDefinitions"] = json!([{"port": 0, "protocol": "tcp", "name": "default"}]);
    document["healthChecks"] = json!([health(json!({"portIndex": 0}))]);
    let cause = specs_of(&target(document, &[31_000], &[])).remove(0).if_refused.unwrap();
    assert!(cause.contains("add `\"networks\": [{\"mode\": \"container/bridge\"}]`"), "{cause}");
    assert!(cause.len() + "[2001:db8:1111:2222:3333:4444:5555:6666]".len() <= CAUSE_CHARS_MAX, "{cause}");
}

#[test]
fn probe_times_have_defaults_and_minimums() {
    for (check, first, interval, timeout) in [
        (json!({}), 5, 60, 20),
        (json!({"intervalSeconds": 2, "timeoutSeconds": 1}), 2, 2, 1),
        (json!({"intervalSeconds": 0, "timeoutSeconds": 0}), 0, 1, 20),
        (json!({"protocol": "MESOS_TCP"}), 15, 60, 20),
        (json!({"protocol": "COMMAND", "command": {"value": "x"}, "delaySeconds": 1}), 1, 60, 20),
    ] {
        let spec = specs_of(&target(json!({"healthChecks": [health(check)]}), &[], &[])).remove(0);
        let seconds = [spec.initial_delay, spec.interval, spec.timeout].map(|duration| duration.as_secs());
        assert_eq!(seconds, [first, interval, timeout]);
    }
}

/// A restarted agent checks the tasks that it finds at once.
#[test]
fn the_delay_of_the_first_probe_begins_with_the_task() {
    let check = health(json!({"protocol": "MESOS_TCP", "delaySeconds": 15}));
    let mut target = target(json!({"healthChecks": [check]}), &[], &[]);
    for (age_millis, delay_millis) in [(0, 15_000), (4_000, 11_000), (15_000, 0), (86_400_000, 0)] {
        target.age_millis = age_millis;
        assert_eq!(specs_of(&target)[0].initial_delay.as_millis(), delay_millis, "{age_millis}");
    }
}

#[test]
fn readiness_checks_use_the_named_port_and_start_at_once() {
    let mut document = network("container/bridge", Some(0), 80);
    let check = |protocol: &str, port: &str| {
        json!({"name": "r", "protocol": protocol, "path": "/ready", "portName": port, "intervalSeconds": 30,
            "timeoutSeconds": 10, "httpStatusCodesForReady": [200, 204], "preserveLastResponse": true})
    };
    document["readinessChecks"] = json!([check("HTTP", "web"), check("HTTP", "x"), check("HTTPS", "web")]);
    let specs = specs_of(&target(document, &[31000], &[]));
    assert_eq!(
        (specs[0].initial_delay.as_secs(), specs[0].interval.as_secs(), specs[0].timeout.as_secs()),
        (0, 30, 10)
    );
    let ProbeAction::Http(http) = &specs[0].action else { panic!("{:?}", specs[0]) };
    assert_eq!((http.target.to_string(), http.path.as_str()), ("10.0.0.1:31000".to_owned(), "/ready"));
    assert_eq!((http.codes.as_slice(), http.keep_body), (&[200, 204][..], true));
    assert_eq!(reached(&specs[1].action), "no: the app has no port named 'x'");
    assert_eq!(reached(&specs[2].action), "https://10.0.0.1:31000/ready");
}

#[test]
fn checks_of_hollow_tasks_always_pass() {
    let mut target = target(json!({"healthChecks": [health(json!({}))]}), &[], &[]);
    target.runtime = RuntimeKind::Hollow;
    assert_eq!(specs_of(&target)[0].action, ProbeAction::AlwaysPasses);
}
