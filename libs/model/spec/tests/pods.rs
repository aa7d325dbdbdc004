//! Tests of pods, of `perAgent`, and of the sidecars and init containers of jobs.

use gantry_spec::app::{self, AppUpdate, DocumentContext, HealthProtocol, HostPort, Limit, StoredApp};
use gantry_spec::features::Features;
use gantry_spec::field_change::{document_changes, rollback_changes};
use gantry_spec::policy::Policy;
use gantry_spec::template::ContainerRole;
use gantry_spec::{App, Job, RunId, Violation, Violations, document_hints, job, pod, reader};
use serde_json::{Value, json};

/// A cluster with secrets and at most one service, to which `clusterctl` sends documents.
struct PodCluster(Features, Option<App>);

impl DocumentContext for PodCluster {
    fn features(&self) -> &Features {
        &self.0
    }

    fn app(&self, id: &str) -> Option<&App> {
        self.1.as_ref().filter(|app| app.id.as_str() == id)
    }

    fn takes_pods(&self) -> bool {
        true
    }
}

fn cluster(current: Option<&App>) -> PodCluster {
    PodCluster(Features { enabled: ["secrets".to_owned()].into(), ..Features::default() }, current.cloned())
}

fn with(mut object: Value, more: &Value) -> Value {
    object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    object
}

/// Returns a pod with these fields, whose only container has those under the key `first`.
fn small(fields: &Value) -> Value {
    let mut fields = fields.clone();
    let own = fields.as_object_mut().unwrap().remove("first").unwrap_or(json!({}));
    let first = with(json!({"name": "a", "resources": {}, "exec": {"command": {"shell": "true"}}}), &own);
    with(json!({"id": "/kiosk", "containers": [first]}), &fields)
}

fn kiosk() -> Value {
    let mount = |name: &str, path: &str| json!({"name": name, "mountPath": path});
    json!({
        "id": "/museum/kiosk", "user": "guide", "environment": {"HALL": "east", "KEY": {"secret": "key"}},
        "secrets": {"key": {"source": "kiosk"}}, "labels": {"floor": "2"}, "taskKillDelaySeconds": 4,
        "volumes": [{"name": "pages"}, {"name": "visits", "persistent": {"size": 50}}, {"name": "maps", "host": "/srv/maps"}],
        "initContainers": [{"name": "render", "exec": {"command": {"shell": "./render"}}, "resources": {"mem": 500},
            "volumeMounts": [mount("pages", "/out")]}],
        "containers": [
            {"name": "web", "resources": {"cpus": 0.1, "mem": 64}, "image": {"kind": "DOCKER", "id": "museum/web"},
                "endpoints": [{"name": "http", "hostPort": 8080}], "lifecycle": {"killGracePeriodSeconds": 7.5},
                "healthCheck": {"exec": {"command": {"argv": ["test", "it's up"]}}},
                "volumeMounts": [mount("pages", "/www"), mount("maps", "/maps")]},
            {"name": "count", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"argv": ["./count"]}},
                "user": "root", "resourceLimits": {"mem": 600}, "environment": {"HALL": "west"},
                "endpoints": [{"name": "stats", "protocol": ["udp", "http"]}], "healthCheck": {"tcp": {"endpoint": "stats"}},
                "artifacts": [{"uri": "https://museum.example/count", "sha256": "ab".repeat(32)}],
                "volumeMounts": [mount("visits", "data")]},
        ],
        "scaling": {"instances": 3},
        "scheduling": {"upgrade": {"autoRevert": true}, "placement": {"constraints": [{"fieldName": "hostname", "operator": "unique"}]}},
    })
}

fn created(document: &Value) -> App {
    pod::create(document, &cluster(None)).unwrap()
}

fn paths(found: &[Violation]) -> Vec<&str> {
    found.iter().map(|violation| &*violation.path).collect()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Violations>, path: &str, message: &str) {
    let found = result.expect_err(message);
    assert!(found.list.iter().any(|it| it.path == path && it.message.contains(message)), "{path}: {found}");
}

fn updated(current: &App, document: &Value) -> Result<App, Violations> {
    app::update(current, document, &cluster(Some(current))).map(|update| match update {
        AppUpdate::Define(app) => *app,
        AppUpdate::Rollback(version) => panic!("a rollback to {version}"),
    })
}

#[test]
fn a_pod_that_violates_a_rule_is_refused_with_its_path() {
    let many: Vec<Value> = (0..33).map(|n| json!({"name": format!("c{n}"), "resources": {}})).collect();
    let table = r#"
        /id | Path needs to be absolute | {"id": "kiosk"}
        /user | must not be empty | {"user": ""}
        /role | expected one of: [*] | {"role": "cafe"}
        /environment/A-B | error.pattern | {"environment": {"A-B": "c"}}
        /containers(0)/name | error.pattern | {"first": {"name": "_app"}}
        /containers(0)/exec/command/argv | error.minLength | {"first": {"exec": {"command": {"argv": []}}}}
        /containers(0)/image/kind | is undefined | {"first": {"image": {"id": "a"}}}
        /containers(0)/environment/A/secret | undefined secret | {"first": {"environment": {"A": {"secret": "b"}}}}
        /containers(0)/resourceLimits/cpus | invalid resource limit | {"first": {"resourceLimits": {"cpus": "all"}}}
        /containers(0)/resourceLimits/mem | requested resource (128.0) | {"first": {"resourceLimits": {"mem": 5}}}
        /containers(0)/resourceLimits | legacySharedCgroups | {"legacySharedCgroups": true, "first": {"resourceLimits": {}}}
        /containers(0)/healthCheck | Only one of | {"first": {"healthCheck": {}}}
        /containers(0)/healthCheck/tcp/endpoint | contained in | {"first": {"healthCheck": {"tcp": {"endpoint": "b"}}}}
        /containers(0)/endpoints(0)/containerPort | is not allowed | {"networks": [{"mode": "host"}], "first": {"endpoints": [{"name": "b", "containerPort": 80}]}}
        /containers(0)/endpoints(0)/containerPort | is required | {"networks": [{"name": "n"}], "first": {"endpoints": [{"name": "b"}]}}
        /containers(0)/endpoints(0)/networkNames(0) | is not one of | {"first": {"endpoints": [{"name": "b", "networkNames": ["n"]}]}}
        / | container ports must be unique | {"first": {"endpoints": [{"name": "b", "containerPort": 1}, {"name": "c", "containerPort": 1}]}}
        /containers(0)/volumeMounts(0)/mountPath | must not contain | {"volumes": [{"name": "v"}], "first": {"volumeMounts": [{"name": "v", "mountPath": "../v"}]}}
        /volumes(0) | must be referenced | {"volumes": [{"name": "v"}]}
        /volumes(0) | only one of | {"volumes": [{"name": "v", "host": "/v", "secret": "s"}]}
        /volumes(0)/persistent/size | more than 0 | {"volumes": [{"name": "v", "persistent": {"size": 0}}]}
        /upgrade/maximumOverCapacity | got 1.0 | {"volumes": [{"name": "v", "persistent": {"size": 1}}], "scheduling": {"upgrade": {}}}
        /scheduling/placement/constraints(0) | regular expression | {"scheduling": {"placement": {"constraints": [{"fieldName": "a", "operator": "LIKE"}]}}}
        /scheduling/unreachableStrategy/stopAfterSeconds | must be 0 | {"scheduling": {"unreachableStrategy": {"stopAfterSeconds": 1}}}
        /linuxInfo/seccomp | on executor level | {"linuxInfo": {"seccomp": {"unconfined": true}}}
        /containers | names must be unique | {"initContainers": [{"name": "a", "image": {"id": "a"}}]}
        /initContainers(0) | exec, image or both | {"initContainers": [{"name": "b"}]}
        /initContainers(0)/endpoints | not supported | {"initContainers": [{"name": "b", "endpoints": [{"name": "c"}]}]}
        /indexed | perAgent | {"perAgent": true, "indexed": true}
        /scheduling/upgrade/canary | perAgent | {"perAgent": true, "scheduling": {"upgrade": {"canary": 1}}}"#;
    for line in table.trim().lines() {
        let [path, message, fields] = line.trim().split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        assert_refused(
            pod::create(&small(&serde_json::from_str(fields).unwrap()), &cluster(None)),
            path,
            message,
        );
    }
    assert_refused(
        pod::create(&small(&json!({"containers": many})), &cluster(None)),
        "/containers",
        "at most 32",
    );
}

#[test]
fn the_instance_has_what_all_containers_need() {
    let app = created(&kiosk());
    assert_eq!((app.cpus, app.mem, app.disk, app.instances), (0.3, 532.0, 10.0, 3));
    assert_eq!(app.resource_limits.as_ref().unwrap().mem, Some(Limit::Amount(696.0)));
    assert_eq!(app.task_kill_grace_period_seconds, Some(30), "one container writes to a volume");
    let ports: Vec<_> = app.ports().iter().map(|port| (port.name.unwrap(), port.host)).collect();
    assert_eq!(ports, [("http", HostPort::Fixed(8080)), ("stats", HostPort::Dynamic)]);
    let checks: Vec<_> = app.health_checks.iter().map(|check| (check.protocol, check.port_index)).collect();
    assert_eq!(checks, [(HealthProtocol::Command, None), (HealthProtocol::MesosTcp, Some(1))]);
    assert_eq!(app.health_checks[0].command.as_ref().unwrap().value, r"'test' 'it'\''s up'");
    assert_eq!(app.persistent_volumes().map(|(name, _)| name).collect::<Vec<_>>(), ["visits"]);

    let containers: Vec<_> = app.template().containers().collect();
    let roles: Vec<_> = containers.iter().map(|it| (it.number, it.name, it.role)).collect();
    let (init, main) = (ContainerRole::Init, ContainerRole::Main);
    assert_eq!(roles, [(1, "render", init), (2, "web", main), (3, "count", main)]);
    let count = json!(*containers[2].definition());
    assert_eq!(
        [&count["env"]["HALL"], &count["user"], &count["mem"]],
        [&json!("west"), &json!("root"), &json!(32)]
    );
    assert_eq!(count["healthChecks"], json!([app.health_checks[1]]));
}

#[test]
fn a_shown_pod_is_the_same_when_it_is_sent_again_or_stored() {
    let own_network =
        json!({"networks": [{"name": "hall"}], "first": {"endpoints": [{"name": "b", "containerPort": 80}]}});
    let others =
        [json!({}), own_network, json!({"indexed": true, "linuxInfo": {}}), json!({"perAgent": true})];
    for document in others.iter().map(small).chain([kiosk()]) {
        let app = created(&document);
        let shown = pod::document(&app);
        assert_eq!((pod::unknown_fields(&shown), &created(&shown)), (vec![], &app));
        assert_eq!(pod::document_of_shown(&json!(app)), Some(shown));
        let stored = StoredApp(app.into());
        assert_eq!(stored, postcard::from_bytes(&postcard::to_stdvec(&stored).unwrap()).unwrap());
    }
}

#[test]
fn a_pod_is_shown_with_marathons_defaults_and_without_extensions() {
    let ours = json!({"perAgent": false, "initContainers": [{"name": "b", "image": {"id": "b"}}]});
    let resources = json!({"cpus": 1, "mem": 128, "disk": 0, "gpus": 0});
    let expected = json!({
        "id": "/kiosk", "version": "1970-01-01T00:00:00.000Z", "role": "*", "scaling": {"kind": "fixed", "instances": 1},
        "containers": [{"name": "a", "exec": {"command": {"shell": "true"}}, "resources": resources}],
        "executorResources": {"cpus": 0.1, "mem": 32, "disk": 10},
        "scheduling": {
            "backoff": {"backoff": 1, "backoffFactor": 1.15, "maxLaunchDelay": 300}, "killSelection": "YOUNGEST_FIRST",
            "upgrade": {"maximumOverCapacity": 1, "minimumHealthCapacity": 1},
            "unreachableStrategy": {"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0},
        },
    });
    assert_eq!(pod::document(&created(&small(&ours)).without_extensions()), expected);
    let shown = pod::document(&created(&kiosk()).without_extensions()).to_string();
    assert!(!["sha256", "autoRevert", "taskKillDelay"].iter().any(|key| shown.contains(key)), "{shown}");
}

#[test]
fn a_pod_is_taken_in_place_of_an_app_but_never_becomes_one() {
    let (document, command) = (small(&json!({"id": "kiosk"})), json!({"id": "/kiosk", "cmd": "true"}));
    assert_refused(app::create(&document, &Features::default()), "/", "must either contain");
    let current = app::create(&document, &cluster(None)).unwrap();
    let scaled = updated(&current, &json!({"instances": 4})).unwrap();
    assert_eq!(scaled, App { instances: 4, ..current.clone() });
    let replaced = updated(&scaled, &small(&json!({"user": "guide"}))).unwrap();
    assert_eq!((replaced.instances, replaced.user.as_deref()), (4, Some("guide")));
    assert_refused(updated(&current, &json!({"cpus": 2})), "/", "whole document");
    assert_refused(updated(&current, &command), "/", "may not share");
    assert_refused(app::create(&command, &cluster(Some(&current))), "/", "may not share");
    assert_refused(app::create(&json!(current), &cluster(None)), "/pod", "own document");
    let plain = app::create(&command, &cluster(None)).unwrap();
    assert_refused(updated(&plain, &document), "/", "may not share");
    assert_eq!(paths(&app::unknown_fields(&with(command, &json!({"pod": "a"})))), ["/pod"]);
}

#[test]
fn an_app_on_every_agent_keeps_its_count_and_gets_no_additional_tasks() {
    let upgrade = json!({"maximumOverCapacity": 1, "minimumHealthCapacity": 0.8});
    let document =
        json!({"id": "/a", "cmd": "true", "perAgent": true, "instances": 9, "upgradeStrategy": upgrade});
    let first = app::create(&document, &cluster(None)).unwrap();
    assert_eq!((first.instances, first.upgrade_strategy.maximum_over_capacity), (1, 0.0));
    let current = App { instances: 40, ..first };
    assert_eq!(app::create(&document, &cluster(Some(&current))).as_ref(), Ok(&current));
    assert_eq!(updated(&current, &document).as_ref(), Ok(&current));
    assert_refused(updated(&current, &json!({"instances": 2})), "/instances", "perAgent");
    assert_eq!(updated(&current, &json!({"perAgent": false, "instances": 2})).unwrap().instances, 2);
}

#[test]
fn a_policy_judges_each_container() {
    let policy = Policy { images: Some(vec![]), fetch: Some(vec![]), ..Policy::strict() };
    let expected = [
        "/initContainers(0)/volumeMounts",
        "/containers(0)/image/id",
        "/containers(0)/volumeMounts",
        "/containers(1)/user",
        "/containers(1)/artifacts",
    ];
    assert_eq!(paths(&policy.violations(&created(&kiosk()))), expected);
    let job = restore(&json!({"sidecars": [{"name": "log", "image": {"id": "museum/log"}}]})).unwrap();
    assert_eq!(paths(&policy.violations(&definition(&job))), ["/sidecars(0)/image/id"]);
}

#[test]
fn changes_warnings_and_hints_name_the_fields_of_the_pods_own_document() {
    let before = json!(created(&small(&json!({}))));
    let after =
        json!(created(&small(&json!({"scaling": {"instances": 2}, "first": {"resources": {"mem": 64}}}))));
    let fields: Vec<_> = document_changes(&before, &after).into_iter().map(|change| change.field).collect();
    assert_eq!(fields, ["containers[0].resources.mem", "scaling.instances"]);
    assert_eq!(rollback_changes(&before, &after).len(), 1);

    let unknown = app::unknown_fields(&small(&json!({"instances": 2})));
    assert_eq!(unknown[0].message, r#"is not a field of a pod; did you mean "scaling": {"instances": ...}?"#);
    let idle = small(&json!({"first": {"exec": null, "endpoints": [{"name": "b", "containerPort": 80}]}}));
    let warned = app::misleading_parts(&created(&idle));
    assert_eq!(paths(&warned), ["/containers(0)/endpoints(0)/containerPort", "/containers(0)"]);
    let wrong = small(&json!({"environment": {}, "first": {"image": "nginx"}}));
    let refusal = pod::create(&wrong, &cluster(None)).unwrap_err().to_json();
    let hint = r#"/containers(0)/image: write the image as `"image": {"kind": "DOCKER", "id": "nginx"}`"#;
    assert_eq!(document_hints::explain(&wrong, &refusal), [hint]);
}

#[test]
fn scalars_of_containers_get_the_types_of_their_fields() {
    let container = "[{name: 1, resources: {mem: 1Gi, cpus: 250m}, environment: {V: 1.10}}]";
    let expected =
        json!([{"name": "1", "resources": {"mem": 1024, "cpus": 0.25}, "environment": {"V": "1.10"}}]);
    let read = |text: String| reader::to_json(&reader::parse(&text, "a.yaml").unwrap()).unwrap();
    let pod = read(format!("containers: {container}\ninitContainers: {container}"));
    assert_eq!(pod, json!({"containers": expected, "initContainers": expected}));
    assert_eq!(read(format!("run:\n  sidecars: {container}"))["run"]["sidecars"], expected);
}

fn restore(run: &Value) -> Result<Job, Violations> {
    job::create(
        &json!({"id": "restore", "run": with(json!({"cpus": 0.2, "mem": 64, "disk": 0, "cmd": "./restore"}), run)}),
    )
}

fn definition(job: &Job) -> App {
    job.definition(&RunId::lowest(job.id.clone()))
}

#[test]
fn the_containers_of_a_job_share_a_directory_and_are_hidden_from_metronomes_clients() {
    let exec = json!({"command": {"shell": "true"}});
    let job = restore(&json!({
        "secrets": {"key": {"source": "log"}},
        "initContainers": [{"name": "fetch", "exec": exec, "volumeMounts": [{"name": "shared", "mountPath": "out"}]}],
        "sidecars": [{"name": "log", "exec": exec, "environment": {"KEY": {"secret": "key"}}}],
    }));
    let job = job.unwrap();
    let app = definition(&job);
    assert_eq!((app.cpus, app.mem, app.is_pod(), app.resources()), (0.3, 96.0, false, job.run.resources()));
    let containers = app.template().containers();
    let found = containers
        .map(|it| (it.name, it.definition().mem, &*it.ephemeral_mounts().next().unwrap().mount_path));
    assert_eq!(
        found.collect::<Vec<_>>(),
        [("fetch", 32.0, "out"), ("main", 64.0, "shared"), ("log", 32.0, "shared")]
    );

    assert!(job.has_several_containers() && !job.without_extensions().has_several_containers());
    let mut sent_back = json!(*job.without_extensions());
    job.add_extensions(&mut sent_back);
    assert_eq!(job::create(&sent_back), Ok(job));
}

#[test]
fn a_wrong_sidecar_is_refused_with_its_path() {
    for (fields, path, message) in [
        (json!({"name": "main"}), "/run", "must be unique"),
        (json!({"image": null}), "/run/sidecars(0)", "exec, image or both"),
        (json!({"imgae": {}}), "/run/sidecars(0)/imgae", "did you mean"),
        (json!({"resourceLimits": {}}), "/run/sidecars(0)/resourceLimits", "not supported"),
        (json!({"environment": {"A": {"secret": "b"}}}), "/run", "referenced, but undefined: b"),
        (
            json!({"volumeMounts": [{"name": "v", "mountPath": "v"}]}),
            "/run/sidecars(0)/volumeMounts(0)/name",
            "should exist",
        ),
    ] {
        let sidecar = with(json!({"name": "log", "image": {"id": "a"}}), &fields);
        assert_refused(restore(&json!({"sidecars": [sidecar]})), path, message);
    }
}

#[test]
fn a_pod_that_marathons_client_sends_back_keeps_its_extensions() {
    /// The same cluster, as a client without `extensions=true` finds it.
    struct WithoutExtensions(PodCluster);
    impl DocumentContext for WithoutExtensions {
        fn features(&self) -> &Features {
            self.0.features()
        }

        fn app(&self, id: &str) -> Option<&App> {
            self.0.app(id)
        }

        fn keeps_extensions(&self) -> bool {
            true
        }
    }
    let sidecars =
        json!({"sidecars": [{"name": "upload", "image": {"id": "up"}, "resourceLimits": {"mem": 64}}]});
    let current = created(&with(kiosk(), &sidecars));
    let context = WithoutExtensions(cluster(Some(&current)));
    let mut sent = pod::document(&current.without_extensions());
    sent["scaling"]["instances"] = json!(5);
    assert_eq!(pod::create(&sent, &context), Ok(App { instances: 5, ..current }));
}

#[test]
fn the_sidecars_of_a_pod_are_reserved_stored_and_checked() {
    let sidecar = json!({"name": "upload", "image": {"id": "up"}, "resourceLimits": {"mem": 64}});
    let current = created(&small(&json!({"sidecars": [sidecar]})));
    let roles: Vec<_> = current.template().containers().map(|one| (one.name, one.role)).collect();
    assert_eq!(roles, [("a", ContainerRole::Main), ("upload", ContainerRole::Sidecar)]);
    assert_eq!((current.cpus, current.mem, current.memory_limit()), (1.2, 192.0, Some(224.0)));
    assert_eq!(created(&pod::document(&current)), current);
    assert_eq!(pod::document(&current.without_extensions()).get("sidecars"), None);
    for (fields, path, message) in [
        (json!({"image": null}), "/sidecars(0)", "exec, image or both"),
        (json!({"name": "a"}), "/containers", "unique"),
        (json!({"endpoints": [{"name": "http"}]}), "/sidecars(0)/endpoints", "not supported"),
    ] {
        let document = small(&json!({"sidecars": [with(sidecar.clone(), &fields)]}));
        assert_refused(pod::create(&document, &cluster(None)), path, message);
    }
}
