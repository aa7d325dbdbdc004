//! Jobs with roles: what is accepted, and what each instance runs.

use gantry_spec::Job;
use gantry_spec::app::{EnvValue, HostPort, NetworkMode};
use gantry_spec::job::{Notice, NoticeSignal, create};
use serde_json::{Value, json};

/// Returns a document with these roles, whose `run` has these fields besides.
fn document(roles: &Value, run: &Value) -> Value {
    let mut document = json!({"id": "prod.train", "run": {"cpus": 1, "mem": 512, "disk": 0}, "roles": roles});
    for (name, value) in run.as_object().unwrap() {
        document["run"][name] = value.clone();
    }
    document
}

fn job(roles: &Value, run: &Value) -> Job {
    create(&document(roles, run)).unwrap()
}

#[test]
fn health_checks_of_a_role_are_those_of_an_app_and_reach_the_main_container() {
    let with = |check: Value| {
        let sidecar = json!({"name": "logs", "exec": {"command": {"shell": "true"}}});
        let role = json!({"name": "a", "portDefinitions": [{"port": 0}], "healthChecks": [check], "sidecars": [sidecar]});
        create(&document(&json!([role]), &json!({"cmd": "true"})))
    };
    let job = with(json!({"path": "/ready"})).unwrap();
    assert!(*job.without_extensions() != job);
    assert_eq!(create(&json!(job)).unwrap(), job);
    let app = job.role_definition(&gantry_spec::RunId::lowest(job.id.clone()), 0);
    assert_eq!((app.health_checks[0].port_index, app.health_checks[0].interval_seconds), (Some(0), 60));
    let checks: Vec<usize> =
        app.template().containers().map(|it| it.definition().health_checks.len()).collect();
    assert_eq!(checks, [1, 0]);
    for wrong in [
        json!({"protocol": "MESOS_TCP", "portIndex": 1}),
        json!({"protocol": "COMMAND"}),
        json!({"pth": "/"}),
    ] {
        let violations = with(wrong).unwrap_err();
        assert!(violations.list[0].path.starts_with("/roles(0)/healthChecks"), "{violations:?}");
    }
}

#[test]
fn a_role_overrides_what_it_names_of_run() {
    let run = json!({
        "docker": {"image": "train:1"}, "args": ["run"], "env": {"A": "run", "B": "run"}, "notice": {"signal": "SIGINT"}
    });
    let roles = json!([
        {"name": "server", "portDefinitions": [{"port": 18_001, "name": "rpc"}]},
        {"name": "worker", "instances": 4, "gpus": 1, "cpus": 0.5, "cmd": "work", "env": {"B": "role", "C": "role"},
            "notice": {"signal": "SIGUSR1", "seconds": 7}}
    ]);
    let job = job(&roles, &run);
    let run = "prod.train/20200101120000abcde".parse().unwrap();
    let [server, worker] = [0, 1].map(|role| job.role_definition(&run, role));
    assert_eq!((server.cpus, server.gpus, worker.cpus, worker.gpus), (1.0, 0, 0.5, 1));
    assert_eq!((server.args.len(), worker.cmd.as_deref()), (1, Some("work")));
    let env: Vec<_> = worker.env.iter().map(|(name, value)| (name.as_str(), value)).collect();
    let plain = |text: &str| EnvValue::Plain(text.to_owned());
    assert_eq!(env, [("A", &plain("run")), ("B", &plain("role")), ("C", &plain("role"))]);
    assert_eq!(server.ports()[0].host, HostPort::Fixed(18_001), "it is the port of the machine");
    let notices = [0, 1].map(|rank| job.notice(rank));
    let notice = |signal, seconds| Some(Notice { signal, seconds });
    assert_eq!(notices, [notice(NoticeSignal::Sigint, 30), notice(NoticeSignal::Sigusr1, 7)]);
}

#[test]
fn ranks_number_the_instances_of_all_roles() {
    let roles = json!([{"name": "server", "instances": 2}, {"name": "worker", "instances": 3}]);
    let job = job(&roles, &json!({"cmd": "true"}));
    let names: Vec<_> = (0..5).map(|rank| job.identity(rank, 1).unwrap().name()).collect();
    assert_eq!(names, ["server-0", "server-1", "worker-0", "worker-1", "worker-2"]);
    let last = job.identity(4, 3).unwrap();
    assert_eq!((last.index, last.count, last.rank, last.size, last.attempt), (2, 3, 4, 5, 3));
    assert!(job.identity(5, 1).is_none() && job.has_instance("worker-2") && !job.has_instance("worker-3"));
}

#[test]
fn wrong_roles_are_refused_with_their_path() {
    let shell = json!({"cmd": "true"});
    let port = |port: u16| json!({"port": port});
    for (roles, run, path) in [
        (json!([{"name": "a"}]), json!({}), "/roles(0)"),
        (json!([{"name": "a"}, {"name": "a"}]), shell.clone(), "/roles"),
        (json!([{"name": "a", "instances": 10_001}]), shell.clone(), "/roles"),
        (
            json!([{"name": "a", "instances": 9_000, "portDefinitions": [port(1), port(2), port(3), port(4), port(5), port(6)]}]),
            shell.clone(),
            "/roles",
        ),
        (
            json!([{"name": "a", "portDefinitions": [port(80), port(80)]}]),
            shell.clone(),
            "/roles(0)/portDefinitions(1)",
        ),
        (
            json!([{"name": "a", "portDefinitions": vec![port(0); 1_001]}]),
            shell.clone(),
            "/roles(0)/portDefinitions",
        ),
        (json!([{"name": "a".repeat(62)}]), shell.clone(), "/roles(0)/name"),
        (
            json!([{"name": "a", "notice": {"signal": "SIGUSR1", "seconds": 3_601}}]),
            shell.clone(),
            "/roles(0)/notice/seconds",
        ),
    ] {
        let violations = create(&document(&roles, &run)).unwrap_err();
        assert_eq!(violations.list[0].path, path, "{roles}: {violations}");
    }
    for unknown in
        [json!({"name": "a", "scale": 1}), json!({"name": "a", "instances": 0}), json!({"name": "A"})]
    {
        assert!(create(&document(&json!([unknown]), &shell)).is_err(), "{unknown}");
    }
}

#[test]
fn a_role_has_no_secret_that_only_another_one_defines() {
    let (key, refers) = (json!({"key": {"source": "train/key"}}), json!({"KEY": {"secret": "key"}}));
    let roles = json!([{"name": "a", "secrets": key}, {"name": "b"}]);
    let violations = create(&document(&roles, &json!({"cmd": "true", "env": refers}))).unwrap_err();
    assert!(violations.to_string().contains("referenced, but undefined: key."), "{violations}");
    let roles = json!([{"name": "a", "secrets": key, "env": refers}, {"name": "b"}]);
    assert_eq!(job(&roles, &json!({"cmd": "true"})).roles.len(), 2);
}

/// Masters keep a definition for each role whose instances have places.
#[test]
fn the_size_of_a_job_is_limited_by_the_number_of_its_roles() {
    let run = json!({"cmd": "true", "env": Value::from_iter((0..6).map(|n| (format!("LARGE{n}"), "x".repeat(100 << 10))))});
    let roles = |count: usize| (0..count).map(|n| json!({"name": format!("r{n}")})).collect::<Value>();
    assert!(create(&document(&roles(1), &run)).is_ok() && create(&document(&roles(3), &run)).is_ok());
    let violations = create(&document(&roles(4), &run)).unwrap_err();
    assert!(
        violations.list[0].path == "/roles" && violations.to_string().contains("2097152"),
        "{violations}"
    );
}

#[test]
fn a_role_can_have_devices_of_its_own() {
    let roles = json!([{"name": "server", "devices": {}}, {"name": "worker", "gpus": 1}]);
    let of_roles = job(&roles, &json!({"cmd": "true", "devices": {"fpga": 2}}));
    let run = "prod.train/20200101120000abcde".parse().unwrap();
    let [server, worker] = [0, 1].map(|role| of_roles.role_definition(&run, role));
    assert!(server.devices.is_empty());
    assert_eq!(worker.devices_by_kind().collect::<Vec<_>>(), [("gpu", 1), ("fpga", 2)]);
    let without_roles = job(&json!([]), &json!({"cmd": "true", "devices": {"fpga": 2}}));
    assert!(without_roles.needs_roles() && without_roles.without_extensions().run.devices.is_empty());
    for (roles, run, path) in [
        (json!([]), json!({"cmd": "true", "devices": {"gpu": 1}}), "/run/devices"),
        (json!([{"name": "a", "devices": {"gpu": 1}}]), json!({"cmd": "true"}), "/roles(0)/devices"),
    ] {
        assert_eq!(create(&document(&roles, &run)).unwrap_err().list[0].path, path);
    }
}

/// It was not shown them.
#[test]
fn a_client_of_metronome_keeps_the_fields_of_ours_that_it_does_not_name() {
    let host = json!({"containerPath": "/a", "hostPath": "/b", "mode": "RO"});
    let data = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let restart = json!({"policy": "NEVER", "attempts": 2});
    let run = json!({"volumes": [host, data], "notice": {"signal": "SIGINT"}, "restart": restart});
    let job = job(&json!([{"name": "worker", "cmd": "work"}]), &run);
    let updated = |change: fn(&mut Value)| {
        let mut document = json!(&*job.without_extensions());
        change(&mut document["run"]);
        job.add_extensions(&mut document);
        create(&document).unwrap()
    };
    assert_eq!(updated(|_| {}), job);
    let noticed = updated(|run| run["notice"] = json!({"signal": "SIGTERM"}));
    assert_eq!(noticed.notice(0).map(|notice| notice.signal), Some(NoticeSignal::Sigterm));
    let without_host = updated(|run| drop(run.as_object_mut().unwrap().remove("volumes")));
    assert_eq!(without_host.run.volumes, job.run.volumes[1..]);
}

/// Metronome refuses GPUs with Docker, so clients of it do not expect them.
#[test]
fn gpus_in_containers_need_roles() {
    let run = json!({"docker": {"image": "train:1"}, "gpus": 1});
    assert!(create(&document(&json!([{"name": "worker"}]), &run)).is_ok());
    let violations = create(&document(&json!([]), &run)).unwrap_err();
    assert_eq!(violations.list[0].path, "/run/gpus");
}

#[test]
fn roles_and_notices_are_hidden_from_clients_of_metronome() {
    let plain = job(&json!([]), &json!({"cmd": "true"}));
    let extended = job(&json!([{"name": "a"}]), &json!({"cmd": "true", "notice": {"signal": "SIGTERM"}}));
    assert_eq!(*extended.without_extensions(), plain);
    assert!(extended.needs_roles() && !plain.needs_roles());
    let bytes = postcard::to_allocvec(&extended).unwrap();
    assert_eq!(postcard::from_bytes(&bytes), Ok(extended));
}

#[test]
fn an_instance_in_a_bridge_network_publishes_its_port() {
    let run = json!({"docker": {"image": "train:1"}, "networks": [{"mode": "container/bridge"}]});
    let roles = json!([{"name": "server", "portDefinitions": [{"port": 80}, {"port": 0}]}]);
    let job = job(&roles, &run);
    let definition = job.role_definition(&"prod.train/20200101120000abcde".parse().unwrap(), 0);
    assert_eq!(definition.networks[0].mode, NetworkMode::Bridge);
    let ports: Vec<_> = definition.ports().into_iter().map(|port| (port.container_port, port.host)).collect();
    assert_eq!(ports[0], (Some(80), HostPort::Fixed(80)));
}

/// Metronome's documents have only volumes with a host path or a secret.
#[test]
fn persistent_volumes_need_roles() {
    let volume =
        |path: &str, size: u32| json!({"containerPath": path, "mode": "RW", "persistent": {"size": size}});
    let run = |volume: Value| json!({"cmd": "true", "volumes": [volume]});
    let roles = json!([{"name": "server", "volumes": []}, {"name": "worker"}]);
    let accepted = job(&roles, &run(volume("data", 10)));
    let id = "prod.train/20200101120000abcde".parse().unwrap();
    let sizes = [0, 1].map(|role| {
        let definition = accepted.role_definition(&id, role);
        definition.persistent_volumes().map(|(_, volume)| volume.size).collect::<Vec<_>>()
    });
    assert_eq!(sizes, [vec![], vec![10]]);
    assert!(accepted.has_persistent_volumes() && accepted.without_extensions().run.volumes.is_empty());
    for (roles, run, path) in [
        (json!([]), run(volume("data", 10)), "/run/volumes(0)"),
        (roles.clone(), run(json!({"containerPath": "data", "persistent": {"size": 1}})), "/run/volumes(0)"),
        (roles.clone(), run(volume("data", 0)), "/roles(1)/volumes(0)/persistent/size"),
        (roles, run(volume("/data", 10)), "/roles(1)/volumes(0)/containerPath"),
    ] {
        assert_eq!(create(&document(&roles, &run)).unwrap_err().list[0].path, path);
    }
}

#[test]
fn all_instances_have_the_time_after_which_agents_end_them_without_a_leader() {
    let run = |seconds: u32| json!({"cmd": "true", "restart": {"policy": "ON_FAILURE", "stopAfterSeconds": seconds}});
    let roles = json!([{"name": "server"}, {"name": "worker"}]);
    let accepted = job(&roles, &run(60));
    let id = "prod.train/20200101120000abcde".parse().unwrap();
    let times = [0, 1].map(|role| accepted.role_definition(&id, role).stop_after_millis());
    assert_eq!(times, [Some(60_000); 2]);
    for wrong in [9, 86_401] {
        let violations = create(&document(&roles, &run(wrong))).unwrap_err();
        assert_eq!(violations.list[0].path, "/run/restart/stopAfterSeconds");
    }
}

/// Such a machine may be cut off, and others take the places of its instances.
#[test]
fn instances_that_start_again_end_on_a_machine_without_a_leader() {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let roles = json!([{"name": "server", "volumes": [volume]}, {"name": "worker"}]);
    let id = "prod.train/20200101120000abcde".parse().unwrap();
    for (restart, seconds) in [
        (json!({"policy": "ON_FAILURE"}), Some(300)),
        (json!({"policy": "ON_FAILURE", "stopAfterSeconds": 60}), Some(60)),
        (json!({"policy": "ON_FAILURE", "stopAfterSeconds": 0}), None),
        (json!({"policy": "NEVER"}), None),
    ] {
        let run = json!({"cmd": "true", "restart": restart});
        let accepted = job(&roles, &run).with_stop_time();
        let times = [0, 1].map(|role| accepted.role_definition(&id, role).stop_after_millis());
        let expected = [None, seconds.map(|seconds: u64| seconds * 1000)];
        assert_eq!(times, expected, "{restart}; an instance with data stays on its machine");
        let single = job(&json!([]), &run).with_stop_time();
        assert_eq!(single, job(&json!([]), &run), "it has no index");
    }
}
