//! Tests of what policies allow and refuse.

use serde_json::{Value, json};

use super::*;
use crate::app;
use crate::validation::features::Features;

/// Returns the paths of what a policy does not allow in an app of the group `/shop`.
fn refused(policy: &Policy, document: Value) -> Vec<String> {
    let mut whole = json!({"id": "/shop/web", "cmd": "true"});
    whole.as_object_mut().unwrap().extend(document.as_object().unwrap().clone());
    let features = Features { enabled: ["external_volumes".to_owned()].into(), ..Features::default() };
    let app = app::create(&whole, &features).unwrap();
    let found = policy.violations(&app);
    assert!(found.iter().all(|one| one.message.contains("clusterctl policies set /shop --")), "{found:?}");
    found.into_iter().map(|one| one.path).collect()
}

fn docker(parameters: &[(&str, &str)]) -> Value {
    let parameters: Vec<Value> =
        parameters.iter().map(|(key, value)| json!({"key": key, "value": value})).collect();
    json!({"container": {"type": "DOCKER", "docker": {"image": "nginx:1", "parameters": parameters}}})
}

fn host_volume(host: &str, inside: &str) -> Value {
    json!([{"hostPath": host, "containerPath": inside, "mode": "RO"}])
}

#[test]
fn containers_get_parts_of_the_machine_only_if_allowed() {
    let with_volume = |host: &str| {
        let mut app = docker(&[]);
        app["container"]["volumes"] = host_volume(host, "/data");
        app
    };
    let mut privileged = docker(&[]);
    privileged["container"]["docker"]["privileged"] = true.into();
    let mut with_docker_volume = docker(&[]);
    let external = json!({"name": "data", "provider": "dvdi", "options": {"dvdi/driver": "local"}});
    with_docker_volume["container"]["volumes"] =
        json!([{"containerPath": "/data", "mode": "RW", "external": external}]);
    let fetching = |user: &str, uri: &str| {
        let mut app = docker(&[]);
        (app["user"], app["fetch"]) = (user.into(), json!([{ "uri": uri }]));
        app
    };
    let parameters = "/container/docker/parameters";
    for (document, path) in [
        (docker(&[("env", "A=b"), ("ulimit", "nofile=9"), ("net", "host"), ("pid", "private")]), None),
        (privileged, Some("/container/docker/privileged")),
        (docker(&[("privileged", "true")]), Some(parameters)),
        (docker(&[("pid", "host")]), Some(parameters)),
        (docker(&[("ipc", "container:db")]), Some(parameters)),
        (docker(&[("network", "container:db")]), Some(parameters)),
        (docker(&[("userns", "host")]), Some(parameters)),
        (docker(&[("cap-add", "SYS_ADMIN")]), Some(parameters)),
        (docker(&[("device", "/dev/sda")]), Some(parameters)),
        (docker(&[("mount", "type=bind,source=/,target=/host")]), Some(parameters)),
        (docker(&[("volumes-from", "db")]), Some(parameters)),
        (docker(&[("volume", "/etc:/host")]), Some(parameters)),
        (docker(&[("volume", "data:/data")]), Some(parameters)),
        (docker(&[("volume", "/data")]), None),
        (with_volume("/etc"), Some("/container/volumes")),
        (with_volume("data"), None),
        (with_docker_volume, Some("/container/volumes")),
        (fetching("root", "file:///etc/shadow"), Some("/user")),
        (fetching("1000:0", "/etc/shadow"), Some("/user")),
        (fetching("root", "https://files.example/a"), None),
        (fetching("www-data", "file:///srv/a"), None),
    ] {
        assert!(refused(&Policy::default(), document.clone()).is_empty(), "{document}");
        let found = refused(&Policy::strict(), document.clone());
        assert_eq!(found, path.into_iter().collect::<Vec<_>>(), "{document}");
    }
}

#[test]
fn the_advice_for_an_app_outside_any_group_opens_a_path_to_that_app_alone() {
    let container = json!({"docker": {"image": "sw2v"}, "volumes": host_volume("/mnt/dcos", "/data")});
    let app = app::create(&json!({"id": "/worker", "container": container}), &Features::default()).unwrap();
    let found = Policy::strict().violations(&app);
    assert!(found[0].message.contains(" set /worker --host-path"), "{found:?}");
}

#[test]
fn commands_without_an_image_do_not_become_root() {
    for (document, path) in [
        (json!({}), None),
        (json!({"user": "www-data"}), None),
        (json!({"user": "root"}), Some("/user")),
        (json!({"user": "1000:0"}), Some("/user")),
        (
            json!({"container": {"type": "MESOS", "volumes": host_volume("passwd", "/etc/passwd")}}),
            Some("/container/volumes"),
        ),
        (json!({"container": {"type": "MESOS", "volumes": host_volume("a", "b")}}), None),
    ] {
        assert_eq!(
            refused(&Policy::strict(), document.clone()),
            path.into_iter().collect::<Vec<_>>(),
            "{document}"
        );
    }
}

#[test]
fn containers_fetch_no_files_of_the_machine_as_root() {
    for (user, uri, path) in [
        (Some("root"), "file:///etc/shadow", Some("/user")),
        (Some("1000:0"), "/etc/shadow", Some("/user")),
        (Some("www-data"), "/etc/motd", None),
        (Some("root"), "https://files.example/a", None),
        (None, "/etc/motd", None),
    ] {
        let mut document = docker(&[]);
        document["fetch"] = json!([{ "uri": uri }]);
        document.as_object_mut().unwrap().extend(user.map(|user| ("user".to_owned(), user.into())));
        assert!(refused(&Policy::default(), document.clone()).is_empty());
        let found = refused(&Policy::strict(), document);
        assert_eq!(found, path.into_iter().collect::<Vec<_>>(), "{user:?} {uri}");
    }
}

#[test]
fn docker_parameters_do_not_raise_what_an_app_asks_for() {
    let limits = json!({"mem": 256});
    for (key, value, resource_limits, is_refused) in [
        ("memory", "64m", &Value::Null, false),
        ("memory", "128m", &Value::Null, false),
        ("memory", "129m", &Value::Null, true),
        ("memory", "0", &Value::Null, true),
        ("memory", "much", &Value::Null, true),
        ("memory", "256m", &limits, false),
        ("memory", "100g", &json!({"mem": "unlimited"}), false),
        ("memory-swap", "128m", &Value::Null, false),
        ("memory-swap", "0", &Value::Null, false),
        ("memory-swap", "257m", &Value::Null, true),
        ("memory-swap", "-1", &Value::Null, true),
        ("cpu-shares", "512", &Value::Null, false),
        ("cpu-shares", "513", &Value::Null, true),
        ("cpu-shares", "0", &Value::Null, true),
        ("cpus", "64", &Value::Null, false),
        ("ulimit", "nofile=9", &Value::Null, false),
        ("ulimit", "RTPRIO=99", &Value::Null, true),
    ] {
        let mut document = docker(&[(key, value)]);
        let fields = json!({"id": "/shop/web", "cpus": 0.5, "mem": 128});
        document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        if !resource_limits.is_null() {
            document["resourceLimits"] = resource_limits.clone();
        }
        let app = app::create(&document, &Features::default()).unwrap();
        let found = Policy::strict().raised_limits(&app);
        assert_eq!(!found.is_empty(), is_refused, "{key}={value} {resource_limits}: {found:?}");
        let allowed = Policy { docker_parameters: Some(vec![key.to_owned()]), ..Policy::strict() };
        for policy in [allowed, Policy::default()] {
            assert!(policy.raised_limits(&app).is_empty(), "{key}={value}");
        }
    }
}

#[test]
fn docker_parameters_take_little_of_the_engine_unless_allowed() {
    for (parameters, bound) in [
        (vec![("log-opt", "max-size=50m"), ("log-opt", "max-file=2")], ""),
        (vec![("log-opt", "mode=non-blocking"), ("log-opt", "max-buffer-size=4m")], ""),
        (vec![("log-opt", "max-size=900g"), ("log-opt", "max-size=5m")], ""),
        (vec![("stop-timeout", "300")], ""),
        (vec![("log-opt", "max-size=900g")], "100 MiB"),
        (vec![("log-opt", "max-file=99")], "100 MiB"),
        (vec![("log-opt", "max-size=-1")], "100 MiB"),
        (vec![("log-opt", "max-size=much")], "100 MiB"),
        (vec![("log-opt", "cache-max-size=900g")], "100 MiB"),
        (vec![("log-opt", "max-buffer-size=9g")], "32 MiB"),
        (vec![("log-opt", r#"tag={{pad "x" 40000000 0}}"#)], "{{.Name}}"),
        (vec![("stop-timeout", "301")], "300 s"),
        (vec![("stop-timeout", "-1")], "300 s"),
    ] {
        let mut document = docker(&parameters);
        document["id"] = "/shop/web".into();
        let app = app::create(&document, &Features::default()).unwrap();
        let found = Policy::strict().raised_limits(&app);
        let messages: Vec<&str> = found.iter().map(|violation| &*violation.message).collect();
        assert_eq!(messages.len(), usize::from(!bound.is_empty()), "{parameters:?}: {messages:?}");
        assert!(messages.iter().all(|message| message.contains(bound)), "{parameters:?}: {messages:?}");
        let listed = Some(vec![parameters[0].0.to_owned()]);
        for policy in [Policy { docker_parameters: listed, ..Policy::strict() }, Policy::default()] {
            assert!(policy.raised_limits(&app).is_empty(), "{parameters:?}");
        }
    }
}

#[test]
fn containers_keep_raw_sockets_only_if_they_may_get_capabilities() {
    let with = |parameters: &[&str]| {
        let listed = parameters.iter().map(|key| (*key).to_owned()).collect();
        Policy { docker_parameters: Some(listed), ..Policy::strict() }.allows_raw_sockets()
    };
    assert!(Policy::default().allows_raw_sockets() && !Policy::strict().allows_raw_sockets());
    assert_eq!([with(&["memory"]), with(&["cap-add"]), with(&["*"])], [false, true, true]);
}

#[test]
fn a_container_joins_the_network_of_another_one_only_if_allowed() {
    for (name, is_refused) in [("backend", false), ("container:db", true)] {
        let mut document = docker(&[]);
        document["id"] = "/shop/web".into();
        document["container"]["docker"]["network"] = "USER".into();
        document["ipAddress"] = json!({"networkName": name});
        let app = app::create(&document, &Features::default()).unwrap();
        assert_eq!(Policy::strict().joined_containers(&app).len(), usize::from(is_refused), "{name}");
        assert!(Policy::default().joined_containers(&app).is_empty(), "{name}");
    }
}

#[test]
fn a_tmpfs_has_options_that_change_other_mounts_only_in_privileged_groups() {
    for (value, is_refused) in [
        ("/run", false),
        ("/run:", false),
        ("/run:rw,noexec,size=64m,mode=1777", false),
        ("/sys/:remount,rw", true),
        ("/mnt/mesos/sandbox/:rw,sync", true),
        ("/a:size=1m,rbind", true),
    ] {
        let mut document = docker(&[("tmpfs", value)]);
        document["id"] = "/shop/web".into();
        let app = app::create(&document, &Features::default()).unwrap();
        assert_eq!(Policy::strict().changed_mounts(&app).len(), usize::from(is_refused), "{value}");
        let privileged = Policy { allow_privileged: Some(true), ..Policy::strict() };
        assert_eq!(privileged.changed_mounts(&app), [], "{value}");
    }
}

#[test]
fn a_container_joins_only_the_networks_that_are_listed() {
    let with = |list: &[&str], policy: Policy| {
        let networks = Some(list.iter().map(|entry| (*entry).to_owned()).collect());
        Policy { networks, ..policy }
    };
    let (listed, parameters) = (with(&["backend", "c*"], Policy::default()), "/container/docker/parameters");
    for (name, is_refused) in [
        ("backend", false),
        ("backend-2", true),
        ("cart", false),
        ("host", false),
        // The network of another container, and what may be the beginning of the id of any network.
        ("container:db", true),
        ("c0ffee", true),
    ] {
        let document = docker(&[("net", name)]);
        let expected = if is_refused { vec![parameters] } else { Vec::new() };
        assert_eq!(refused(&listed, document.clone()), expected, "{name}");
        assert!(refused(&Policy::default(), document).is_empty(), "{name}");
    }
    let mut document = docker(&[]);
    document["networks"] = json!([{"mode": "container", "name": "private"}]);
    assert_eq!(refused(&listed, document), ["/networks"]);
    let all = with(&[ALL], Policy::strict());
    assert_eq!(refused(&all, docker(&[("net", "private")])), [""; 0]);
    assert_eq!(refused(&all, docker(&[("net", "container:db")])), [parameters]);
}

#[test]
fn a_container_chooses_its_name_in_a_network_with_others_only_if_allowed() {
    for (networks, parameters, refused) in [
        (json!([{"mode": "container", "name": "backend"}]), vec![("network-alias", "db")], 1),
        (json!([{"mode": "container", "name": "backend"}]), vec![("hostname", "db"), ("ip", "10.0.0.2")], 2),
        (json!([{"mode": "host"}]), vec![("net", "backend"), ("net-alias", "db")], 1),
        (json!([{"mode": "container", "name": "backend"}]), vec![("env", "A=b")], 0),
        (json!([{"mode": "container/bridge"}]), vec![("hostname", "db")], 0),
        (json!([{"mode": "host"}]), vec![("net", "host"), ("hostname", "db")], 0),
    ] {
        let mut document = docker(&parameters);
        (document["id"], document["networks"]) = ("/shop/web".into(), networks);
        let app = app::create(&document, &Features::default()).unwrap();
        assert_eq!(Policy::strict().taken_names_and_host_name(&app).len(), refused, "{document}");
        assert!(Policy::default().taken_names_and_host_name(&app).is_empty(), "{document}");
    }
}

#[test]
fn host_paths_are_compared_by_directory() {
    let policy = Policy { host_paths: Some(vec!["/srv".to_owned()]), ..Policy::default() };
    for (path, root) in [
        ("/srv", Some("/srv")),
        ("/srv/a", Some("/srv")),
        ("/srv-2", None),
        ("/srv/../etc", None),
        ("/", None),
    ] {
        assert_eq!(policy.allowed_root_of(path), root, "{path}");
    }
    assert_eq!(Policy::default().allowed_root_of("/etc"), Some(ALL));
}

#[test]
fn lists_have_names_and_beginnings() {
    let list = ["nginx:1", "registry.example/shop/*"].map(str::to_owned);
    for (text, is_allowed) in [
        ("nginx:1", true),
        ("nginx:12", false),
        ("registry.example/shop/web", true),
        ("registry.example/shop/../admin", false),
        ("registry.example/shop/%2e%2e/admin", false),
        ("registry.example/shopping", false),
    ] {
        assert_eq!(is_listed(&list, text), is_allowed, "{text}");
    }
    let policy = Policy { images: Some(list.to_vec()), fetch: Some(Vec::new()), ..Policy::default() };
    let mut document = docker(&[]);
    document["fetch"] = json!([{"uri": "http://files.example/a"}]);
    assert_eq!(refused(&policy, document), ["/fetch"]);
}

#[test]
fn servers_redirect_only_to_listed_addresses() {
    let list = |entries: &[&str]| entries.iter().map(|entry| (*entry).to_owned()).collect();
    let policy = Policy { fetch: Some(list(&["https://a/x/*", "https://b/one"])), ..Policy::default() };
    for (uri, is_allowed) in [
        ("https://a/x/y", true),
        ("https://a/x/y?signature=a%2Fb..c", true),
        ("https://a/x/../y", false),
        ("https://a/x/%2e%2e/y", false),
        ("https://c/?https://a/x/y", false),
        ("https://b/one", true),
        ("https://b/one?other", false),
    ] {
        assert_eq!(policy.allows_redirect(uri), is_allowed, "{uri}");
    }
    assert!(Policy::default().allows_redirect("https://c/"));
}

#[test]
fn the_nearest_group_decides() {
    let outer = Policy { images: Some(vec!["a".to_owned()]), ..Policy::strict() };
    let inner = Policy { allow_root: Some(true), ..Policy::default() };
    let both = inner.within(&outer);
    assert_eq!((both.allow_root, both.allow_privileged), (Some(true), Some(false)));
    assert_eq!(both.images, outer.images);
}

#[test]
fn a_limit_is_reached_and_not_exceeded() {
    let limits = GroupLimits { tasks: Some(3), cpus: Some(0.3), ..GroupLimits::default() };
    let used = |cpus: f64| Resources::from_document(cpus, 1e9, 0.0, 0);
    assert_eq!(limits.exceeded(3, &used(0.3)), None);
    assert_eq!(limits.exceeded(4, &used(0.0)).as_deref(), Some("4 tasks, and the limit is 3"));
    assert_eq!(limits.exceeded(0, &used(0.4)).as_deref(), Some("0.4 cpus, and the limit is 0.3"));
    let limits = GroupLimits { mem: Some(9.0), ..GroupLimits::default() };
    let unlimited = Resources { mem_mib: UNLIMITED, ..Resources::default() };
    let expected = "unlimited MiB of memory, and the limit is 9";
    assert_eq!(limits.exceeded(1, &unlimited).as_deref(), Some(expected));
}

#[test]
fn a_container_keeps_very_many_log_files_only_if_allowed() {
    for (option, is_refused) in
        [("max-file=100", false), ("max-file=101", true), ("cache-max-file=200000", true)]
    {
        let mut document = docker(&[("log-opt", "max-size=1"), ("log-opt", option)]);
        document["id"] = "/shop/web".into();
        let app = app::create(&document, &Features::default()).unwrap();
        assert_eq!(Policy::strict().many_log_files(&app).len(), usize::from(is_refused), "{option}");
        let listed = Policy { docker_parameters: Some(vec!["log-opt".to_owned()]), ..Policy::strict() };
        assert_eq!(listed.many_log_files(&app), [], "{option}");
    }
}
