//! Translates small projects, one for each rule.

use std::fs;

use serde_json::json;

use super::*;
use crate::{Options, load};

/// The local paths that exist in every test.
fn local_path(path: &Path) -> LocalPath {
    match path.file_name().and_then(|name| name.to_str()) {
        Some("app.conf" | "password.txt") => LocalPath::File(7),
        Some("conf" | "pgdata" | "site") => LocalPath::Directory,
        Some("empty") => LocalPath::EmptyDirectory,
        _ => LocalPath::Absent,
    }
}

fn in_cluster(text: &str, stores_secrets: bool, volumes: &[&str]) -> Result<Translation, Untranslatable> {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("compose.yaml"), text).unwrap();
    let (directory, project_name) = (directory.path().to_owned(), Some("my_shop".to_owned()));
    let environment = [("TOKEN".to_owned(), "abc".to_owned())].into();
    let project = load(&Options { directory, project_name, environment, ..Options::default() }).unwrap();
    let volumes = volumes.iter().map(|name| (*name).to_owned()).collect();
    translate(&project, &Surroundings { local_path: &local_path, stores_secrets, volumes })
}

fn translated(text: &str) -> Translation {
    in_cluster(text, true, &[]).unwrap()
}

/// Translates the service `web` with these keys besides its image.
fn web(keys: &str) -> (Value, String) {
    let translation = translated(&format!("services:\n  web: {{image: nginx, {keys}}}\n"));
    (json!(translation.apps["web"]), translation.warnings.join("\n"))
}

fn parameters(app: &Value) -> Vec<String> {
    let list = app["container"]["docker"]["parameters"].as_array().into_iter().flatten();
    list.map(|it| format!("{}={}", it["key"].as_str().unwrap(), it["value"].as_str().unwrap())).collect()
}

fn capacities(app: &Value) -> [f64; 2] {
    ["minimumHealthCapacity", "maximumOverCapacity"].map(|key| app["upgradeStrategy"][key].as_f64().unwrap())
}

#[test]
fn a_service_that_can_write_to_a_volume_has_30_seconds_to_stop() {
    for (keys, seconds) in [
        ("volumes: [/data]", 30),
        ("volumes: ['/srv/db:/data']", 30),
        ("volumes: ['./pgdata:/data']", 30),
        ("volumes: ['./pgdata:/data:ro']", 10),
        ("volumes: ['./pgdata:/data'], stop_grace_period: 5s", 5),
        ("volumes: ['./pgdata:/data'], x-failover: true", 10),
    ] {
        assert_eq!(web(keys).0["taskKillGracePeriodSeconds"], seconds, "{keys}");
    }
}

#[test]
fn a_schedule_with_a_field_for_seconds_is_refused() {
    let refused =
        in_cluster("services:\n  web: {image: nginx, x-schedule: '0 0 3 * * *'}\n", true, &[]).map(drop);
    assert!(refused.is_err_and(|errors| errors.0[0].contains("write \"0 3 * * *\"")));
}

#[test]
fn a_service_has_the_defaults_of_compose() {
    let (app, warnings) = web("");
    assert_eq!((&app["id"], &app["instances"]), (&json!("/my-shop/web"), &json!(1)));
    assert_eq!(app["resourceLimits"], json!({"mem": "unlimited"}));
    assert_eq!(
        (&app["restart"], &app["taskKillGracePeriodSeconds"]),
        (&json!({"policy": "NEVER"}), &json!(10))
    );
    assert_eq!((capacities(&app), parameters(&app)), ([0.0, 0.0], vec!["cpu-shares=1024".to_owned()]));
    assert!(
        warnings.ends_with("services without `restart` stay down after a crash: web")
            && warnings.lines().count() == 1
    );
}

#[test]
fn a_project_for_swarm_or_uncloud_restarts_unless_it_says_otherwise() {
    for key in ["deploy: {replicas: 2}", "x-machines: a"] {
        assert_eq!(web(key).0["restart"]["policy"], "NEVER");
    }
    for origin in ["deploy: {placement: {max_replicas_per_node: 1}}", "x-ports: ['81:80@host']"] {
        let text = format!(
            "services: {{a: {{image: x, {origin}}}, b: {{image: x}}, c: {{image: x, restart: 'no'}}}}"
        );
        let translation = translated(&text);
        assert!(translation.apps.values().map(|app| app.restart.is_none()).eq([true, true, false]));
        assert_eq!(translation.warnings, [""; 0]);
    }
}

#[test]
fn all_keys_that_cannot_be_honoured_are_rejected_at_once_with_their_lines() {
    let text = "services:\n  a_b:\n    image: x\n    mac_address: 02:42:ac:11:00:02\n    ports: ['10.0.0.1:80:80']\n  a-b:\n    \
                image: x\n    network_mode: container:other\n    blkio_config:\n      weight: 10\n      weight_device: [{path: /a, weight: 1}]\n";
    let Untranslatable(errors) = in_cluster(text, true, &[]).unwrap_err();
    for part in [
        "compose.yaml:4: services.a_b.mac_address is not supported",
        "compose.yaml:5: services.a_b.ports.0 is not supported",
        "compose.yaml:8: services.a-b.network_mode is not supported",
        "compose.yaml:11: services.a-b.blkio_config.weight_device is not supported",
        "would be the same app as",
    ] {
        assert!(errors.iter().any(|error| error.contains(part)), "{part} is missing in {errors:#?}");
    }
    assert_eq!(errors.len(), 5, "{errors:#?}");
}

#[test]
fn an_entrypoint_takes_the_command_as_further_arguments() {
    let (app, _) = web(
        "entrypoint: [sh, -c], command: ['echo 1'], user: '1:2', sysctls: {a.b: 1}, ulimits: {nofile: 9}",
    );
    assert_eq!(app["args"], json!(["-c", "echo 1"]));
    assert_eq!(
        parameters(&app),
        ["entrypoint=sh", "sysctl=a.b=1", "user=1:2", "ulimit=nofile=9:9", "cpu-shares=1024"]
    );
    assert_eq!(parameters(&web("entrypoint: []").0), ["entrypoint=", "cpu-shares=1024"]);
}

#[test]
fn a_service_keeps_all_its_names() {
    let text = "services:\n  My_db: {image: x, container_name: pg, networks: {default: {aliases: [sql.local]}}}\n  \
                web: {image: x, links: ['My_db:store']}\n";
    let apps = json!(translated(text).apps);
    assert_eq!(apps["My_db"]["networks"][0]["labels"]["GANTRY_ALIASES"], "my_db,pg,store");
    assert_eq!(apps["My_db"]["networks"][0]["labels"]["GANTRY_ALIASES.my_shop_default"], "sql.local");
    assert_eq!(apps["web"]["dependencies"], json!(["/my-shop/my-db"]));
}

#[test]
fn networks_become_segments_and_a_shared_namespace_keeps_services_together() {
    let text = "services:\n  a: {image: x, networks: [one], ports: ['80:80']}\n  b: {image: x, network_mode: 'service:a'}\n  \
                c: {image: x, network_mode: 'service:b'}\nnetworks: {one: {name: inner, internal: true}}\n";
    let apps = translated(text).apps;
    let label = |service: &str, key: &str| &apps[service].networks[0].labels[key];
    assert_eq!([label("a", "GANTRY_SEGMENTS"), label("a", "GANTRY_INTERNAL")], ["inner"; 2]);
    assert!(apps["a"].routes.is_empty());
    assert_eq!(label("c", "GANTRY_NAMESPACE_OF"), "/my-shop/a");
    assert!(apps.values().all(|app| app.shared_volumes[0].name == "network.a"));
}

#[test]
fn ports_and_domains_become_routes() {
    let (app, _) = web(
        "ports: ['8000:80', '127.0.0.1:53:53/udp', '81'], x-ports: ['A.org/api:82/http'], x-routes: [{host: b.org, port: 80}]",
    );
    let routes = json!([
        {"tcpPort": 8000, "port": "tcp-80", "publish": "all"},
        {"udpPort": 53, "port": "udp-53", "publish": "loopback"},
        {"host": "b.org", "port": "tcp-80"},
        {"host": "a.org", "path": "/api", "port": "tcp-82", "httpOnly": true},
    ]);
    assert_eq!(app["routes"], routes);
    assert_eq!(app["container"]["portMappings"][2]["hostPort"], 0);
    assert_eq!(
        web("expose: [3000], x-routes: a.org").0["routes"],
        json!([{"host": "a.org", "port": "tcp-3000"}])
    );
    let (app, _) = web("labels: {traefik.http.services.a.loadbalancer.server.port: 90}");
    assert_eq!(app["container"]["portMappings"][0]["containerPort"], 90);
    assert!(in_cluster("services: {web: {image: x, x-routes: [a.org]}}", true, &[]).is_err());
}

#[test]
fn writable_folders_are_kept_whatever_their_names_and_others_are_copied() {
    let (app, _) =
        web("volumes: ['./app.conf:/a', '../conf:/b', './new:/c', './empty:/e', './pgdata:/f:ro']");
    assert!(app["files"].as_array().unwrap().iter().map(|file| &file["target"]).eq(["/a", "/f"].iter()));
    let names = app["sharedVolumes"].as_array().unwrap().iter().map(|mount| &mount["name"]);
    assert!(names.eq(["dir...--conf", "dir.new", "dir.empty"].iter()));
    assert_eq!(capacities(&app), [0.0, 0.0]);
    for keys in [
        "volumes: ['./site:/a'], x-persistent: false",
        "volumes: [{type: bind, source: ./site, target: /a, x-persistent: false}]",
        "volumes: ['./site:/a:ro'], deploy: {mode: global}",
    ] {
        let (app, _) = web(keys);
        assert!(app["sharedVolumes"].is_null() && app["files"][0]["target"] == "/a", "{keys}");
    }
}

/// Returns the mounts of all services as `VOLUME[/PART]:TARGET`.
fn shared_mounts(text: &str, existing: &[&str]) -> String {
    let apps = in_cluster(text, true, existing).unwrap().apps.into_values();
    let mounts = apps.flat_map(|app| app.shared_volumes).map(|mount| {
        let part = mount.sub_path.map(|part| format!("/{}", part.display())).unwrap_or_default();
        format!("{}{part}:{}", mount.name, mount.target)
    });
    Vec::from_iter(mounts).join(" ")
}

#[test]
fn a_named_volume_keeps_its_data_when_its_declaration_changes() {
    for (declared, existing, expected) in [
        ("{external: true}", "data", "data"),
        ("{external: true, name: my_shop_data}", "data", "data"),
        ("{}", "external.data", "external.data"),
        ("{name: media}", "media", "media"),
        ("{name: media, external: true}", "named.media", "named.media"),
        ("{name: media}", "/other/named.media", "/other/named.media"),
        ("{name: media}", "/other/media", "named.media"),
        ("{name: other_media, external: true}", "/other/media", "/other/media"),
    ] {
        let text =
            format!("services: {{a: {{image: x, volumes: ['data:/d']}}}}\nvolumes: {{data: {declared}}}");
        assert_eq!(shared_mounts(&text, &[existing]), format!("{expected}:/d"), "{declared}");
    }
}

#[test]
fn a_single_file_that_is_listed_as_persistent_gets_a_volume() {
    let text = "x-persistent: [./app.conf]\nservices: {web: {image: x, volumes: ['./app.conf:/a']}}\n";
    let mount = &in_cluster(text, true, &[]).unwrap().apps["web"].shared_volumes[0];
    assert!(mount.name.starts_with("file.") && mount.sub_path == Some("app.conf".into()), "{mount:?}");
}

#[test]
fn a_volume_with_an_selinux_label_causes_only_a_warning() {
    let translation =
        translated("services: {web: {image: x, volumes: ['data:/d:Z']}}\nvolumes: {data: {}}\n");
    assert_eq!(json!(translation.apps)["web"]["sharedVolumes"][0]["name"], "data");
    assert!(translation.warnings[0].contains("selinux is ignored"), "{:?}", translation.warnings);
}

#[test]
fn nested_folders_stay_in_their_volumes_and_are_seen_from_outside() {
    for (inner, outer, existing, expected) in [
        ("'./site/db:/d'", "", "", "dir.site--db:/d"),
        ("'./site/db:/d'", "'./site:/s'", "", "dir.site--db:/d dir.site:/s dir.site--db:/s/db"),
        ("", "'./site:/s:ro'", "dir.site--db", "view.site:/s dir.site--db:/s/db"),
        ("'./site/db:/d'", "", "dir.site", "dir.site/db:/d"),
        ("'./site/db:/d:ro'", "'./site:/s'", "", "dir.site/db:/d dir.site:/s"),
    ] {
        let text =
            format!("services: {{a: {{image: x, volumes: [{inner}]}}, b: {{image: x, volumes: [{outer}]}}}}");
        assert_eq!(shared_mounts(&text, &[existing]), expected);
    }
    let listed = "services: {web: {image: x, volumes: ['./site:/srv:ro']}}\nx-persistent: [./site]";
    assert_eq!(shared_mounts(listed, &[]), "dir.site:/srv");
}

#[test]
fn services_that_share_storage_share_their_constraints() {
    let text = "services:\n  a: {image: x, volumes: ['data:/d'], x-machines: [m.1]}\n  b: {image: x, volumes: ['data:/d', '/srv/b:/b']}\n  \
                c: {image: x, volumes: ['/srv/b/c:/c:ro']}\n  d: {image: x, volumes: ['/proc:/p']}\nvolumes: {data: {}}\n";
    let apps = json!(translated(text).apps);
    assert_eq!(apps["a"]["sharedVolumes"], json!([{"name": "data", "target": "/d"}]));
    assert_eq!(apps["c"]["sharedVolumes"][0]["name"], "host.srv--b");
    assert_eq!(apps["c"]["constraints"], json!([["hostname", "LIKE", r"m\.1"]]));
    assert!(apps["d"]["constraints"].is_null() && apps["d"]["sharedVolumes"].is_null());
}

#[test]
fn a_host_path_can_be_left_out_of_backups() {
    let text = "services:\n  a: {image: x, volumes: [{type: bind, source: /srv/a, target: /a, x-backup: false}, 'db:/b', '/srv/c:/c']}\n\
                volumes: {db: {x-backup: false, driver_opts: {type: none, o: 'bind,rw', device: /srv/b}}}\n";
    assert_eq!(json!(translated(text).apps)["a"]["backupExclude"], json!(["host.srv--a", "host.srv--b"]));
}

#[test]
fn volumes_of_drivers_and_of_global_services_are_those_of_docker() {
    let text = "services:\n  a: {image: x, volumes: ['nas:/n:ro']}\n  b: {image: x, volumes: ['own:/o'], deploy: {mode: global}}\n\
                volumes:\n  own: {}\n  nas: {driver_opts: {o: 'addr=nas,soft'}}\n";
    let apps = json!(translated(text).apps);
    let nas = r#"mount=type=volume,source=my_shop_nas,target=/n,readonly,volume-driver=local,"volume-opt=o=addr=nas,soft""#;
    assert_eq!(parameters(&apps["a"]), ["cpu-shares=1024", nas]);
    assert_eq!(parameters(&apps["b"]), ["cpu-shares=1024", "mount=type=volume,source=my_shop_own,target=/o"]);
    assert!(in_cluster(&text.replace("nas:/n", "own:/n"), true, &[]).is_err());
}

#[test]
fn conditions_decide_what_a_dependency_has_to_reach() {
    let text = "services:\n  db: {image: x}\n  migrate: {image: x, restart: 'on-failure:2'}\n  web:\n    image: x\n    restart: always\n    \
                depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}\n";
    let apps = json!(translated(text).apps);
    assert_eq!(apps["db"]["upgradeStrategy"]["imageHealthCheck"], true);
    assert_eq!(apps["migrate"]["runToCompletion"], true);
    assert_eq!(apps["migrate"]["restart"], json!({"policy": "ON_FAILURE", "attempts": 2}));
    assert!(apps["web"]["restart"].is_null() && apps["db"]["runToCompletion"].is_null());
}

#[test]
fn a_health_check_replaces_no_task() {
    let (app, _) = web("healthcheck: {test: [CMD, a, b], interval: 1500ms, start_period: 1m}");
    let check = &app["healthChecks"][0];
    assert_eq!((&app["keepUnhealthy"], &check["command"]), (&json!(true), &json!({"argv": ["a", "b"]})));
    assert_eq!((&check["intervalSeconds"], &check["gracePeriodSeconds"]), (&json!(2), &json!(62)));
    assert_eq!(
        web("healthcheck: {test: a || b}").0["healthChecks"][0]["command"],
        json!({"value": "a || b"})
    );
    assert_eq!(web("healthcheck: {disable: true}").0["upgradeStrategy"]["imageHealthCheck"], false);
}

#[test]
fn an_update_replaces_as_many_tasks_at_a_time_as_it_says() {
    for (replicas, parallelism) in [(1_u32, 1_u32), (3, 1), (3, 2), (7, 3), (10, 1), (100, 29)] {
        let of = |order: &str| {
            let update = format!("{{parallelism: {parallelism}, order: {order}}}");
            capacities(&web(&format!("deploy: {{replicas: {replicas}, update_config: {update}}}")).0)
        };
        assert_eq!((of("stop-first")[0] * f64::from(replicas)).ceil(), f64::from(replicas - parallelism));
        assert_eq!((of("start-first")[1] * f64::from(replicas)).floor(), f64::from(parallelism));
    }
}

#[test]
fn the_wait_for_open_connections_can_be_set() {
    assert_eq!(web("x-drain: 1m30s").0["taskDrainSeconds"], 90);
}

#[test]
fn a_limit_caps_the_reservation() {
    let (app, _) = web("mem_limit: 16m, cpus: 1.5");
    assert_eq!((&app["mem"], &app["resourceLimits"]), (&json!(16.0), &json!({"mem": 16.0, "cpus": 1.5})));
}

#[test]
fn secrets_stay_out_of_definitions_if_the_cluster_can_store_them() {
    let text = "services: {web: {image: x, secrets: [token], configs: [{source: motd, mode: 0440}]}}\n\
                secrets: {token: {environment: TOKEN}}\nconfigs: {motd: {content: hi}}\n";
    let stored = translated(text);
    assert_eq!(stored.secrets["my-shop/token"], SecretOrigin::Text("abc".to_owned()));
    assert_eq!(json!(stored.apps)["web"]["container"]["volumes"][0]["containerPath"], "/run/secrets/token");
    assert_eq!(
        json!(stored.apps)["web"]["files"],
        json!([{"target": "/motd", "content": "hi", "mode": "0440", "readOnly": true}])
    );
    let shipped = in_cluster(text, false, &[]).unwrap();
    assert!(shipped.secrets.is_empty() && shipped.warnings[0].contains("clusterctl ca init"));
    assert!(in_cluster(&text.replace("TOKEN", "UNSET"), true, &[]).is_err());
}

#[test]
fn a_secret_has_the_mode_and_the_owner_that_its_service_asks_for() {
    let text = "services: {web: {image: x, secrets: [a, {source: b, mode: 0400, uid: '70'}]}}\n\
                secrets: {a: {environment: TOKEN}, b: {environment: TOKEN}}\n";
    let project = translated(text);
    let files = json!({"/run/secrets/b": {"mode": "0400", "uid": 70}});
    assert_eq!(json!(project.apps)["web"]["secretFiles"], files);
    assert!(!project.warnings.concat().contains("ignored"), "{:?}", project.warnings);
}

#[test]
fn an_image_is_built_once_and_after_its_base() {
    let text = "services:\n  a: {build: {context: ., args: {BASE: base}}}\n  b: {build: ., image: base}\n  c: {build: ., image: base}\n";
    let builds = translated(text).builds;
    assert!(builds.iter().map(|build| build.image.as_str()).eq(["base", "my_shop-a"]));
    assert!(builds[1].args.contains(&"--build-arg=BASE=base".to_owned()));
}

#[test]
fn services_with_volumes_get_the_mirror_and_the_failover_of_the_project_unless_they_differ() {
    let apps = translated(
        "x-failover: true\nvolumes: {data: {}}\nservices:\n  web: {image: x}\n  \
         db: {image: x, volumes: ['data:/d'], x-mirror: {everySeconds: 5}}\n  \
         cache: {image: x, volumes: [/c], x-failover: false, x-mirror: true}\n",
    )
    .apps;
    let found = ["web", "db", "cache"]
        .map(|name| (apps[name].mirror.map(|mirror| mirror.every_seconds), apps[name].failover.is_some()));
    assert_eq!(found, [(None, false), (Some(5), true), (Some(60), false)]);
    for (keys, part) in [
        ("x-mirror: {every: 5}\nvolumes: {data: {}}", "must be everySeconds"),
        ("x-failover: often\nvolumes: {data: {}}", "true, false or a map"),
        ("volumes: {data: {x-mirror: true}}", "belongs to a service"),
    ] {
        let text = format!("{keys}\nservices: {{db: {{image: x, volumes: ['data:/d']}}}}\n");
        let error = in_cluster(&text, true, &[]).unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn a_wrong_rule_is_rejected_with_its_line_and_key() {
    let text = "services:\n  web:\n    image: x\n    x-routes:\n      - host: a.org\n        port: 80\n        allow:\n          - nobody
    labels:\n      - traefik.http.routers.a.rule=Host(`a`)\n      - traefik.http.routers.a.middlewares=m
      - traefik.http.middlewares.m.ratelimit.average=many\n";
    let errors = in_cluster(text, true, &[]).err().unwrap().to_string();
    assert!(
        errors.contains("compose.yaml:8: services.web.x-routes.0.allow.0 must be an IP address"),
        "{errors}"
    );
    assert!(
        errors.contains("compose.yaml:12: services.web.labels.traefik.http.middlewares.m.ratelimit.average"),
        "{errors}"
    );
}

#[test]
fn a_misspelt_middleware_is_rejected() {
    let text = "services:\n  web:\n    image: x\n    expose: [80]\n    labels:\n      traefik.http.routers.a.rule: Host(`a.org`)
      traefik.http.routers.a.middlewares: auht\n";
    let errors = in_cluster(text, true, &[]).err().unwrap().to_string();
    assert!(errors.contains("compose.yaml:7") && errors.contains("`auht`"), "{errors}");
}

#[test]
fn rules_use_the_secrets_and_middlewares_of_the_whole_project() {
    const KEY: &str = "traefik.http.middlewares.office.ipallowlist.sourcerange";
    let translation = translated(&format!(
        "secrets: {{users: {{file: password.txt}}}}\nservices:\n  other: {{image: x, labels: [{KEY}=10.0.0.1]}}
  web: {{image: x, labels: [traefik.http.routers.a.middlewares=office@docker],
    x-routes: [{{host: a.org, port: 80, basicAuth: {{secret: users}}}}, {{host: www.a.org, redirect: a.org}}]}}"
    ));
    let web = &translation.apps["web"];
    assert!(
        translation.secrets.len() == 1
            && web.secret_names().eq(translation.secrets.keys())
            && web.secrets.is_empty()
    );
    assert!(web.labels.contains_key(KEY) && !translation.apps["other"].labels.contains_key(KEY));
}

#[test]
fn labels_are_left_to_the_traefik_of_a_project_however_that_is_configured() {
    for (proxy, is_left) in [
        ("image: 'docker.io/library/traefik:v3'", true),
        ("image: x, command: --entryPoints.web.address=:80", true),
        ("image: x, environment: [TRAEFIK_PROVIDERS_DOCKER=true]", true),
        ("image: x, volumes: ['./app.conf:/etc/traefik/traefik.yml:ro']", true),
        ("image: traefik, labels: [gantry.traefik=serve]", false),
        ("image: traefik/whoami", false),
        ("image: traefik-forward-auth", false),
    ] {
        let text = format!(
            "services:\n  edge: {{{proxy}}}\n  web: {{image: x, labels: ['traefik.http.routers.a.rule=Host(`a`)']}}"
        );
        assert_eq!(translated(&text).apps["web"].labels.contains_key("gantry.traefik"), is_left, "{proxy}");
    }
}

#[test]
fn a_single_replica_that_gets_no_connections_stops_first() {
    let (stops_first, starts_first) = ([0.0, 0.0], [1.0, 1.0]);
    for (keys, expected) in [
        ("restart: always", stops_first),
        ("healthcheck: {test: 'true'}, labels: [traefik.enable=false]", stops_first),
        ("scale: 2", starts_first),
        ("expose: [80]", starts_first),
        ("ports: ['80:80']", starts_first),
        ("labels: [traefik.enable=true]", starts_first),
        ("deploy: {update_config: {order: start-first}}", starts_first),
    ] {
        assert_eq!(capacities(&web(keys).0), expected, "{keys}");
    }
    for key in ["depends_on", "links"] {
        let project =
            translated(&format!("services: {{api: {{image: a}}, proxy: {{image: b, {key}: [api]}}}}"));
        assert_eq!(capacities(&json!(project.apps["api"])), starts_first, "{key}");
    }
}

#[test]
fn a_service_on_several_machines_gets_copies_of_a_writable_folder_only_on_request() {
    let text = "services: {web: {image: a, x-autoscale: {min: 1, max: 2}, volumes: ['./site:/site']}}";
    assert!(
        in_cluster(text, true, &[])
            .unwrap_err()
            .to_string()
            .contains("cannot share what is written to ./site")
    );
    assert_eq!(translated(&format!("x-persistent: false\n{text}")).apps["web"].files.len(), 1);
}

#[test]
fn a_near_miss_of_a_key_that_protects_data_is_rejected() {
    for (keys, expected) in [
        (
            "x-mirrors: true",
            "compose.yaml:2: services.web.x-mirrors would be ignored; did you mean x-mirror?",
        ),
        ("x-backup_dump: a", "did you mean x-backup-dump?"),
        ("x-Fail-Over: true", "did you mean x-failover?"),
        ("volumes: [{type: volume, target: /a, x-persistant: true}]", "did you mean x-persistent?"),
        ("deploy: {x-mirror: true}", "it belongs to a service"),
    ] {
        let text = format!("services:\n  web: {{image: nginx, {keys}}}\n");
        let errors = in_cluster(&text, true, &[]).unwrap_err().to_string();
        assert!(errors.contains(expected), "{errors}");
    }
    assert!(in_cluster("x-mirrors: true\nservices: {web: {image: a}}", true, &[]).is_err());
    translated(
        "x-scheduler: &s {restart: always}\nx-schedule: &t '@daily'\nservices: {a: {<<: *s, image: a}, b: {image: a, x-schedule: *t}}",
    );

    let (app, warnings) = web("x-routes: [{host: a, port: 80, comment: b}]");
    assert!(warnings.contains("comment is ignored") && app["routes"][0]["comment"].is_null(), "{warnings}");
    assert_eq!(web("restart: always, x-mirror: true, x-monitor: a, x-backend: b").1, "");
}

#[test]
fn the_values_of_extensions_take_variables() {
    let (app, _) =
        web("x-autoscale: {min: 1, max: '${N:-3}'}, x-routes: [{host: a, port: 80, compress: '${N:-true}', \
        maxBodyBytes: '${N:-1200}', rateLimit: {requests: '${N:-5}'}, requestHeaders: {A: '${N:-1.10}'}}]");
    let route = json!({"host": "a", "port": "tcp-80", "compress": true, "maxBodyBytes": 1200, "rateLimit": {"requests": 5},
        "requestHeaders": {"A": "1.10"}});
    assert_eq!((&app["routes"][0], &app["autoscale"]["max"]), (&route, &json!(3)));
    let text =
        "services: {web: {image: x, volumes: ['data:/a']}}\nvolumes: {data: {x-backup: '${B:-false}'}}";
    assert_eq!(translated(text).apps["web"].backup_exclude, ["data"]);
}

#[test]
fn members_get_their_own_volumes_and_never_those_that_have_data_or_other_users() {
    let project = |keys: &str, other: &str| {
        format!(
            "services:\n  db: {{image: db, {keys}}}\n  web: {{image: web, {other}}}\nvolumes: {{data: }}\nx-mirror: true"
        )
    };
    let usual =
        "x-members: '${COUNT:-3}', volumes: ['data:/data'], x-primary-check: {path: /primary, port: '8008'}";
    let document = json!(translated(&project(usual, "")).apps["db"]);
    let app = spec::app::create(&document, &spec::validation::features::Features::default()).unwrap();
    assert_eq!(
        (app.instances, app.indexed, app.persistent_volumes().count(), app.mirror),
        (3, true, 1, None)
    );
    assert_eq!(
        (json!(app.constraints), app.primary_check.unwrap().port),
        (json!([["hostname", "UNIQUE"]]), Some(8008))
    );
    assert!(in_cluster(&project(usual, ""), true, &["data"]).unwrap_err().to_string().contains("To move in"));
    for (keys, other, expected) in [
        (usual, "volumes: ['data:/data']", "web cannot mount"),
        ("x-members: 3", "", "needs a named volume"),
        ("x-members: [3]", "", "from 1 to 16"),
        ("x-members: 3, scale: 2", "", "rules out other replicas"),
        ("x-members: 3, volumes: ['/srv/db:/data']", "", "only in whole named volumes"),
        ("x-members: 3, volumes: ['data:/data', '/cache']", "", "Mount a named volume"),
        ("x-primary-check: /primary", "", "needs either"),
        ("x-primary-check: {test: 'true', retries: 3}", "", "retries is unknown"),
    ] {
        let error = in_cluster(&project(keys, other), true, &[]).unwrap_err().to_string();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}
