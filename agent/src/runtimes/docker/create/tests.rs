//! Tests of the requests that create containers.

use std::sync::Arc;

use base::ids::AgentId;
use serde_json::{Value, json};
use spec::app::App;

use super::*;
use crate::task::Resolvers;

const TASK: &str = "shop_web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";

/// A complete app definition with the given fields.
fn app(fields: Value) -> App {
    let mut document = json!({
        "id": "/shop/web", "backoffFactor": 1.15, "backoffSeconds": 1, "cpus": 0.5, "disk": 0, "executor": "",
        "gpus": 0, "instances": 1, "killSelection": "YOUNGEST_FIRST", "labels": {},
        "maxLaunchDelaySeconds": 300, "mem": 128, "networks": [{"mode": "host"}], "requirePorts": false,
        "role": "*", "unreachableStrategy": "disabled", "version": "2020-01-01T00:00:00.000Z",
        "upgradeStrategy": {"maximumOverCapacity": 1, "minimumHealthCapacity": 1},
        "container": {"type": "DOCKER", "volumes": [], "docker": docker(json!({}))},
    });
    merge(&mut document, fields);
    serde_json::from_value(document).unwrap()
}

fn docker(fields: Value) -> Value {
    let mut docker =
        json!({"image": "nginx", "forcePullImage": false, "privileged": false, "parameters": []});
    merge(&mut docker, fields);
    docker
}

fn merge(into: &mut Value, fields: Value) {
    for (key, value) in fields.as_object().unwrap() {
        into[key] = value.clone();
    }
}

/// A launch of such an app.
pub(crate) fn launch(fields: Value) -> LaunchSpec {
    LaunchSpec {
        task: TASK.parse().unwrap(),
        app: Arc::new(app(fields)),
        host_ports: vec![31_000, 31_001, 31_002],
        reserved_ports: Vec::new(),
        gate: None,
        env: [("PORT0".to_owned(), "31000".to_owned()), ("A".to_owned(), "b=c".to_owned())].into(),
        agent: AgentId::new("x-S0"),
        sandbox: "/data/sandboxes/x".into(),
        volumes: "/data/volumes/x".into(),
        login: None,
        resolvers: Resolvers {
            host: "127.0.0.2".parse().ok(),
            bridge: "172.17.0.1".parse().ok(),
            ..Resolvers::default()
        },
        devices: Vec::new(),
        has_raw_sockets: true,
        closed_addresses: Vec::new(),
        has_data: false,
        shared_volumes: Vec::new(),
        image: None,
        no_new_privs: false,
        kept_files: None,
        part: None,
    }
}

/// The addresses of an agent on loopback and of the machine on Docker's bridge.
fn publish_on() -> [IpAddr; 2] {
    ["127.0.0.1", "172.17.0.1"].map(|ip| ip.parse().unwrap())
}

/// The request as JSON, without absent fields.
fn body(fields: Value) -> Value {
    serde_json::to_value(create_body(&launch(fields), "owner1", &publish_on()).unwrap()).unwrap()
}

fn refusal(fields: Value) -> String {
    match create_body(&launch(fields), "owner1", &publish_on()) {
        Err(RuntimeError::Unsupported(text)) => text,
        other => panic!("{other:?}"),
    }
}

fn container(fields: Value) -> Value {
    let mut container = json!({"type": "DOCKER", "volumes": [], "docker": docker(json!({}))});
    merge(&mut container, fields);
    json!({ "container": container })
}

#[test]
fn a_minimal_app_becomes_a_container() {
    let body = body(json!({}));
    assert_eq!(body["Image"], "nginx");
    assert_eq!(body["Env"], json!(["A=b=c", format!("MESOS_CONTAINER_NAME=gantry-{TASK}"), "PORT0=31000"]));
    assert_eq!(body["Labels"], json!({"gantry.owner": "owner1", "gantry.task": TASK, "MESOS_TASK_ID": TASK}));
    for absent in ["Cmd", "Entrypoint", "User", "Tty", "ExposedPorts", "Hostname"] {
        assert!(body.get(absent).is_none(), "{absent}");
    }
    let host = &body["HostConfig"];
    assert_eq!(host["NetworkMode"], "host");
    assert_eq!(host["Binds"], json!(["/data/sandboxes/x:/mnt/mesos/sandbox:rw"]));
    assert_eq!(host["Dns"], json!(["127.0.0.2"]));
    assert_eq!(host["RestartPolicy"]["Name"], "no");
    assert_eq!(
        host["LogConfig"],
        json!({"Type": "json-file", "Config": {"max-size": "10m", "max-file": "2"}})
    );
    assert_eq!(host["Privileged"], false);
    assert_eq!(container_name(&TASK.parse().unwrap()), format!("gantry-{TASK}"));
}

#[test]
fn containers_without_raw_sockets_lose_the_capability_whatever_their_type() {
    for (kind, has_raw_sockets, expected) in [
        ("DOCKER", true, json!(["CHOWN"])),
        ("DOCKER", false, json!(["CHOWN", "NET_RAW"])),
        ("MESOS", true, Value::Null),
        ("MESOS", false, json!(["NET_RAW"])),
    ] {
        let drops = json!({"parameters": [{"key": "cap-drop", "value": "CHOWN"}]});
        let fields = container(json!({"type": kind, "docker": docker(drops)}));
        let launch = LaunchSpec { has_raw_sockets, ..launch(fields) };
        let body = serde_json::to_value(create_body(&launch, "owner1", &publish_on()).unwrap()).unwrap();
        assert_eq!(body["HostConfig"]["CapDrop"], expected, "{kind} {has_raw_sockets}");
    }
}

#[test]
fn cmd_runs_in_a_shell_and_args_do_not() {
    let shell = body(json!({"cmd": "echo $A"}));
    assert_eq!((&shell["Entrypoint"], &shell["Cmd"]), (&json!(["/bin/sh"]), &json!(["-c", "echo $A"])));
    let exec = body(json!({"args": ["-v", "x y"]}));
    assert_eq!((exec.get("Entrypoint"), &exec["Cmd"]), (None, &json!(["-v", "x y"])));
    let options = body(json!({"user": "nobody", "tty": true}));
    assert_eq!((options.get("User"), &options["Tty"]), (None, &json!(true)), "as Mesos treats `user`");
}

#[test]
fn resources_become_docker_limits() {
    let mib = 1024 * 1024;
    for (fields, expected) in [
        (json!({}), json!({"CpuShares": 512, "Memory": 128 * mib})),
        (json!({"cpus": 0, "mem": 4}), json!({"CpuShares": 2, "Memory": 32 * mib})),
        (
            json!({"resourceLimits": {"cpus": 1.5, "mem": 256}}),
            json!({
                "CpuShares": 512, "NanoCpus": 1_500_000_000,
                "Memory": 256 * mib, "MemoryReservation": 128 * mib
            }),
        ),
        (
            json!({"resourceLimits": {"cpus": "unlimited", "mem": "unlimited"}}),
            json!({"CpuShares": 512, "MemoryReservation": 128 * mib}),
        ),
    ] {
        let body = body(fields);
        for key in ["CpuShares", "NanoCpus", "Memory", "MemoryReservation"] {
            assert_eq!(body["HostConfig"].get(key), expected.get(key), "{key}");
        }
    }
}

#[test]
fn a_best_effort_container_has_the_lowest_weight_and_the_highest_oom_score_whatever_its_parameters() {
    let parameters = json!([{"key": "cpu-shares", "value": "900"}, {"key": "oom-score-adj", "value": "-5"}]);
    let mut launch = launch(container(json!({"docker": docker(json!({ "parameters": parameters }))})));
    Arc::make_mut(&mut launch.app).best_effort = true;
    let host = create_body(&launch, "owner1", &publish_on()).unwrap().host_config.unwrap();
    assert_eq!((host.cpu_shares, host.oom_score_adj), (Some(2), Some(1000)));
}

#[test]
fn a_container_has_a_limit_of_processes_unless_its_app_has_another_one() {
    for (parameters, expected) in [(json!([]), 750), (json!([{"key": "pids-limit", "value": "9"}]), 9)] {
        let fields = container(json!({"docker": docker(json!({ "parameters": parameters }))}));
        let mut body = create_body(&launch(fields), "owner1", &publish_on()).unwrap();
        limit_processes(&mut body, Some(750));
        assert_eq!(body.host_config.unwrap().pids_limit, Some(expected));
    }
}

#[test]
fn a_container_has_the_devices_of_its_task() {
    let of = |gpus: u32, devices: &[&str], parameters: Value| {
        let mut fields = container(json!({"docker": docker(json!({ "parameters": parameters }))}));
        fields["gpus"] = json!(gpus);
        let devices = devices.iter().map(|id| (*id).into()).collect();
        let launch = LaunchSpec { devices, ..launch(fields) };
        let body = serde_json::to_value(create_body(&launch, "owner1", &publish_on()).unwrap()).unwrap();
        let host = &body["HostConfig"];
        let request = host["DeviceRequests"].as_array().map(|requests| {
            assert_eq!(requests.len(), 1);
            let request = requests[0].as_object().unwrap();
            request.get("DeviceIDs").or(request.get("Count")).cloned().unwrap()
        });
        (request, host["Devices"][0]["PathInContainer"].as_str().map(str::to_owned))
    };
    let none = json!([]);
    let all = json!([{"key": "gpus", "value": "all"}]);
    assert_eq!(of(0, &[], none.clone()), (None, None));
    assert_eq!(of(2, &["GPU-1", "GPU-3"], none.clone()), (Some(json!(["GPU-1", "GPU-3"])), None));
    assert_eq!(
        of(1, &["GPU-1"], all.clone()).0,
        Some(json!(["GPU-1"])),
        "only those that the leader has chosen"
    );
    assert_eq!(of(0, &["/dev/fpga0"], all), (Some(json!(-1)), Some("/dev/fpga0".to_owned())));
    assert_eq!(of(1, &[], none), (Some(json!(-1)), None), "an earlier version has placed it");
}

#[test]
fn gpus_are_requested_by_cdi_names_where_the_engine_offers_them() {
    let parameters =
        ["a.com/nic=1", "nvidia.com/gpu=all"].map(|name| json!({"key": "device", "value": name}));
    let fields = container(json!({"docker": docker(json!({ "parameters": parameters }))}));
    let launch = LaunchSpec { devices: vec!["GPU-1".into()], ..launch(fields) };
    let cdi = |name| json!({"Driver": "cdi", "DeviceIDs": [name]});
    let hook = json!({"DeviceIDs": ["GPU-1"], "Capabilities": [["gpu"]]});
    for (offered, expected) in
        [("nvidia.com/gpu=GPU-1", cdi("nvidia.com/gpu=GPU-1")), ("nvidia.com/gpu=0", hook)]
    {
        let mut body = create_body(&launch, "owner1", &publish_on()).unwrap();
        devices::prefer_cdi(&mut body, |name| name == offered);
        assert_eq!(json!(host(&mut body).device_requests), json!([cdi("a.com/nic=1"), expected]));
    }
}

#[test]
fn the_engine_waits_for_the_grace_period_when_it_stops_a_container() {
    assert_eq!(body(json!({"taskKillGracePeriodSeconds": 60}))["StopTimeout"], 60);
    assert_eq!(body(json!({})).get("StopTimeout"), None);
}

#[test]
fn bridge_ports_follow_the_declared_order() {
    let mut fields = container(json!({"portMappings": [
        {"containerPort": 80, "hostPort": 0, "protocol": "tcp", "servicePort": 0},
        {"containerPort": 0, "hostPort": 0, "protocol": "udp,tcp", "servicePort": 0},
        {"containerPort": 9000, "protocol": "tcp", "servicePort": 0},
        {"containerPort": 53, "hostPort": 31002, "protocol": "udp", "servicePort": 0},
        {"containerPort": 0, "protocol": "tcp", "servicePort": 0},
    ]}));
    fields["networks"] = json!([{"mode": "container/bridge"}]);
    let body = body(fields);
    let host = &body["HostConfig"];
    assert_eq!((&host["NetworkMode"], &host["Dns"]), (&json!("bridge"), &json!(["172.17.0.1"])));
    let bound = |port: &str| host["PortBindings"][port].clone();
    let published = |port: &str| json!(publish_on().map(|ip| json!({"HostIp": ip, "HostPort": port})));
    assert_eq!(bound("80/tcp"), published("31000"));
    assert_eq!(bound("31001/tcp"), published("31001"));
    assert_eq!(bound("31001/udp"), published("31001"));
    assert_eq!(bound("53/udp"), published("31002"));
    assert_eq!(bound("9000/tcp"), Value::Null);
    let exposed = serde_json::to_string(&body["ExposedPorts"]).unwrap();
    assert!(exposed.contains("9000/tcp"), "{exposed}");
    assert!(exposed.contains("48820/tcp"), "the number that the task finds in PORT4: {exposed}");
}

/// It did not start: the agent answers the DNS questions of containers on the bridge.
#[test]
fn a_dns_server_is_published_beside_the_agents_resolver() {
    let mapping =
        |protocol: &str| json!({"containerPort": 53, "hostPort": 53, "protocol": protocol, "servicePort": 0});
    let mut fields = container(json!({"portMappings": [mapping("tcp"), mapping("udp")]}));
    fields["networks"] = json!([{"mode": "container/bridge"}]);
    let mut launch = launch(fields);
    launch.host_ports = vec![53, 53];
    for (resolver, expected) in [
        (Some("172.17.0.1"), &["127.0.0.1"][..]),
        (None, &["127.0.0.1", "172.17.0.1"]),
        // Docker says that the port is taken.
        (Some("127.0.0.1"), &["127.0.0.1", "172.17.0.1"]),
    ] {
        launch.resolvers.bridge = resolver.map(|ip| ip.parse().unwrap());
        let host = create_body(&launch, "owner1", &publish_on()).unwrap().host_config.unwrap();
        let bindings = serde_json::to_value(host.port_bindings).unwrap();
        let on: Vec<Value> = expected.iter().map(|ip| json!({"HostIp": ip, "HostPort": "53"})).collect();
        assert_eq!(bindings, json!({"53/tcp": on, "53/udp": on}), "{resolver:?}");
    }
}

#[test]
fn ports_of_parameters_are_published_like_others_unless_they_name_an_address() {
    let parameters =
        ["8080:80", "0.0.0.0:53:53/udp", "81"].map(|value| json!({"key": "publish", "value": value}));
    let mut fields = container(json!({"docker": docker(json!({"parameters": parameters}))}));
    fields["networks"] = json!([{"mode": "container/bridge"}]);
    let bindings = body(fields)["HostConfig"]["PortBindings"].take();
    let on = |ip: &str, port: &str| json!({"HostIp": ip, "HostPort": port});
    assert_eq!(bindings["80/tcp"], json!([on("127.0.0.1", "8080"), on("172.17.0.1", "8080")]));
    assert_eq!(bindings["53/udp"], json!([on("0.0.0.0", "53")]));
    assert_eq!(bindings["81/tcp"], json!([on("127.0.0.1", "")]), "Docker chooses one port");
}

#[test]
fn a_container_joins_exactly_one_named_network() {
    let mut fields = container(json!({"portMappings": []}));
    fields["networks"] = json!([{"mode": "container", "name": "blue"}]);
    let blue = body(fields.clone());
    assert_eq!(
        (&blue["HostConfig"]["NetworkMode"], &blue["HostConfig"]["Dns"]),
        (&json!("blue"), &json!(["172.17.0.1"]))
    );
    fields["networks"] = json!([{"mode": "container", "name": "a"}, {"mode": "container", "name": "b"}]);
    assert!(refusal(fields.clone()).contains("single container network"));
    fields["networks"] = json!([{"mode": "container"}]);
    assert!(refusal(fields).contains("Network name"));
}

#[test]
fn volumes_become_binds_and_mounts() {
    let with = |volumes: Value| container(json!({ "volumes": volumes }));
    let body = body(with(json!([
        {"containerPath": "/etc/a", "hostPath": "/srv/a", "mode": "RO"},
        {"containerPath": "data", "hostPath": "d", "mode": "RW"},
        {"containerPath": "/v", "mode": "RW",
            "external": {"name": "n", "provider": "dvdi", "options": {"dvdi/driver": "rexray"}}},
        {"containerPath": "db", "mode": "RW", "persistent": {"size": 1}},
        {"containerPath": "/var/lib/db", "hostPath": "db", "mode": "RW"},
        {"containerPath": "/var/lib/logs", "hostPath": "./db/logs", "mode": "RW"},
        {"containerPath": "/var/lib/other", "hostPath": "db-2", "mode": "RW"},
    ])));
    assert_eq!(
        body["HostConfig"]["Binds"],
        json!([
            "/data/sandboxes/x:/mnt/mesos/sandbox:rw",
            "/srv/a:/etc/a:ro",
            "/data/sandboxes/x/d:/mnt/mesos/sandbox/data:rw",
            "/data/volumes/x/db:/mnt/mesos/sandbox/db:rw",
            "/data/volumes/x/db:/var/lib/db:rw",
            "/data/volumes/x/./db/logs:/var/lib/logs:rw",
            "/data/sandboxes/x/db-2:/var/lib/other:rw"
        ])
    );
    let mount = &body["HostConfig"]["Mounts"][0];
    assert_eq!((&mount["Source"], &mount["Target"]), (&json!("n"), &json!("/v")));
    assert_eq!(mount["VolumeOptions"]["DriverConfig"]["Name"], "rexray");
    for (volume, reason) in [
        (json!({"containerPath": "/a:b", "hostPath": "/x", "mode": "RO"}), "colon"),
        (json!({"containerPath": "p", "secret": "s"}), "secret"),
        (
            json!({"containerPath": "/p", "mode": "RW",
                "external": {"name": "n", "provider": "csi", "options": {}}}),
            "dvdi",
        ),
    ] {
        assert!(refusal(with(json!([volume]))).contains(reason), "{reason}");
    }
}

/// What marathon.md allows for these containers is the same as for type DOCKER, except for `parameters` and
/// `privileged`.
#[test]
fn a_container_of_type_mesos_has_its_ports_and_volumes() {
    let mut fields = container(json!({
        "type": "MESOS",
        "docker": docker(json!({"privileged": true, "parameters": [{"key": "hostname", "value": "x"}]})),
        "volumes": [{"containerPath": "data", "hostPath": "/srv", "mode": "RW"}],
        "portMappings": [{"containerPort": 80, "hostPort": 0, "protocol": "tcp", "servicePort": 0}],
    }));
    fields["networks"] = json!([{"mode": "container/bridge"}]);
    let body = body(fields);
    let host = &body["HostConfig"];
    assert_eq!((&host["NetworkMode"], &host["Privileged"]), (&json!("bridge"), &json!(false)));
    assert_eq!(body.get("Hostname"), None);
    assert_eq!(host["Binds"][1], "/srv:/mnt/mesos/sandbox/data:rw");
    assert_eq!(host["PortBindings"]["80/tcp"][0]["HostPort"], "31000");
}

#[test]
fn an_app_without_an_image_is_refused() {
    assert!(refusal(json!({"container": {"type": "MESOS", "volumes": []}})).contains("image"));
    assert!(refusal(json!({"container": null})).contains("image"));
}

#[test]
fn parameters_come_before_the_resolver_and_the_shell() {
    let with = |parameters: Value, cmd: Value| {
        let mut fields =
            container(json!({"docker": docker(json!({"privileged": true, "parameters": parameters}))}));
        fields["cmd"] = cmd;
        fields
    };
    let body = body(with(
        json!([
            {"key": "dns", "value": "9.9.9.9"},
            {"key": "entrypoint", "value": "/init"},
            {"key": "log-driver", "value": "journald"},
            {"key": "env", "value": "A=z"},
            {"key": "hostname", "value": "box"}
        ]),
        json!("true"),
    ));
    assert_eq!(body["HostConfig"]["Dns"], json!(["9.9.9.9"]));
    assert_eq!(body["HostConfig"]["LogConfig"], json!({"Type": "journald"}));
    assert_eq!(body["HostConfig"]["Privileged"], true);
    assert_eq!((&body["Entrypoint"], &body["Hostname"]), (&json!(["/bin/sh"]), &json!("box")));
    assert_eq!(body["Env"], json!([format!("MESOS_CONTAINER_NAME=gantry-{TASK}"), "PORT0=31000", "A=z"]));
    let unknown = refusal(with(json!([{"key": "detach", "value": "true"}]), Value::Null));
    assert_eq!(unknown, "docker parameter `detach` is not supported");
}

#[test]
fn a_network_by_parameter_gets_the_bridges_resolver() {
    let fields = container(json!({"docker": docker(json!({"parameters": [
        {"key": "network-alias", "value": "db"},
        {"key": "network", "value": "weave"}
    ]}))}));
    let body = body(fields);
    assert_eq!(body["HostConfig"]["NetworkMode"], "weave");
    assert_eq!(body["HostConfig"]["Dns"], json!(["172.17.0.1"]));
    assert_eq!(body["NetworkingConfig"]["EndpointsConfig"]["weave"]["Aliases"], json!(["db"]));
}
