//! Tests that the cause of a fault is named within two commands: `status` lists the app, and `status APP` says why. Also
//! of the verbs that go on from there.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::{Value, json};

use crate::scripted_master::{ScriptedMaster, ok, response};
use crate::test_cluster::{CliCluster, CommandResult};

/// Deploys an app with these fields, without waiting for it.
fn deploy(cluster: &CliCluster, id: &str, fields: Value) {
    let mut app = json!({"id": id, "cpus": 0.01, "mem": 16});
    app.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    cluster.run(&["deploy", "-", "--detach"], &app.to_string()).expect_exit(0, &["accepted"], &[]);
}

#[test]
fn the_cause_of_a_fault_is_named_within_two_commands() {
    let cluster = CliCluster::new();
    // The task stays: one that is ended waits longer and longer for its next start, and is hardly ever seen.
    let check = json!([{"protocol": "COMMAND", "command": {"value": "echo is behind; exit 1"},
        "gracePeriodSeconds": 0, "intervalSeconds": 1, "maxConsecutiveFailures": 1000}]);
    let image = json!({"container": {"type": "DOCKER", "docker": {"image": "x"}}});
    let faults = [
        ("/t/image", image, "no Docker on this agent"),
        ("/t/exit", json!({"cmd": "echo no config >&2; exit 7"}), "Command exited with status 7"),
        ("/t/ends", json!({"cmd": "true"}), "ended with status 0, but an app has to keep running"),
        (
            "/t/check",
            json!({"cmd": "exec sleep 1000", "healthChecks": check}),
            "returned exit code 1: is behind",
        ),
        ("/t/full", json!({"cmd": "exec sleep 1000", "cpus": 512}), "needs 512.0 cpus"),
    ];
    let ids = faults.each_ref().map(|(id, _, _)| *id);
    for (id, fields, _) in &faults {
        deploy(&cluster, id, fields.clone());
    }
    cluster.run_until(&["status"], &ids);
    for (id, _, cause) in &faults {
        cluster.run_until(&["status", id], &[cause]);
    }
    cluster.run_until(&["status", "/t/exit"], &["stderr: no config"]);
    cluster.run_until(&["queue"], &["/t/full", "needs 512.0 cpus"]);
    cluster.run_until(&["tasks"], &["/t/full", "needs 512.0 cpus", "the task is not healthy"]);
    let job = ["run", "--cpus", "0.01", "--mem", "32", "--name", "t.report", "--", "true"];
    cluster.run(&job, "").expect_exit(0, &[], &[]);
    for verb in [&["status"][..], &["releases", "list"], &["tasks"]] {
        let told = ["is a job: `clusterctl runs t.report`"];
        cluster.run(&[verb, &["t.report"]].concat(), "").expect_exit(1, &[], &told);
    }
    let told = ["has no running task; `clusterctl runs t.report/"];
    cluster.run(&["exec", "t.report", "--", "true"], "").expect_exit(1, &[], &told);
    cluster.run(&["releases", "list", "/t"], "").expect_exit(0, &["RELEASE"], &[]);
    for command in [&["restart", "/t"][..], &["scale", "/t", "2"]] {
        cluster.run(command, "").expect_exit(1, &[], &["is a group: `clusterctl status /t`"]);
    }
    cluster.run(&["status", "/t"], "").expect_exit(0, &ids, &[]);
    cluster.run(&["tasks", "/t"], "").expect_exit(0, &["/t/full", "needs 512.0 cpus"], &[]);
    for line in [
        "status",
        "status /t/check",
        "releases list /t/exit",
        "apps",
        "tasks",
        "agents",
        "masters",
        "deployments",
        "queue",
        "top",
        "jobs",
        "runs t.report",
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        let run = cluster.run(&args, "").expect_exit(0, &[], &[]);
        // Notes and reasons are wrapped only on a terminal.
        let mut rows =
            run.out.lines().filter(|line| !line.starts_with("  ") && !line.starts_with("waiting: "));
        let wide = rows.find(|line| line.chars().count() > 80);
        assert_eq!(wide, None, "{line}");
    }
    // Agents that have just been started have some time to join.
    let run = cluster.run_until(&["status", "/t/full", "-o", "json"], &["infeasible"]).json();
    assert_eq!((&run["app"], &run["waits"][0]["cause"]), (&json!("/t/full"), &json!("infeasible")));
    cluster.run(&["status", "/t/none"], "").expect_exit(1, &[], &["does not exist"]);
    cluster.run(&["status", "--watch"], "").expect_exit(1, &[], &["clusterctl events"]);
}

/// A change of a whole group may have thousands of apps that wait.
#[test]
fn of_a_large_change_that_fails_the_app_that_has_failed_comes_first() {
    let cluster = CliCluster::new();
    let app = |number: u32| {
        let cpus = if number == 29 { 0.01 } else { 10_000.0 };
        json!({"id": format!("/a{number}"), "cmd": "exit 3", "cpus": cpus, "mem": 16})
    };
    let apps = Value::Array((10..30).map(app).collect());

    // Tasks that fit nowhere would end the wait first.
    let run = cluster.run(&["deploy", "-", "--max-failures", "0", "--timeout", "8"], &apps.to_string());
    let run = run.expect_exit(1, &[], &["not complete after 8 s"]);
    // At that moment the failing app may have a task that runs. It then waits for nothing, and only its failure is named.
    let explained = run.err.lines().filter_map(|line| {
        let waits = line.strip_prefix("  /a").and_then(|line| line.split_once(" waiting: "));
        waits.or_else(|| line.strip_prefix("  a")?.split_once(".instance-"))
    });
    let mut explained = Vec::from_iter(explained.map(|(number, _)| number));
    explained.dedup();
    assert_eq!((explained.len(), explained[0]), (10, "29"), "{run}");
}

/// The app waits for what the newer change needs.
#[test]
fn a_deployment_that_a_newer_change_has_replaced_is_not_explained_by_what_the_app_waits_for() {
    let cluster = CliCluster::new();
    let app = |cpus: u32| json!({"id": "/a", "cmd": "sleep 1000", "cpus": cpus}).to_string();
    let run = std::thread::scope(|scope| {
        let first = scope.spawn(|| cluster.run(&["deploy", "-", "--max-failures", "0"], &app(10_000)));
        cluster.run_until(&["deployments"], &["/a"]);
        cluster.run(&["deploy", "-", "--force", "--detach"], &app(20_000)).expect_exit(0, &[], &[]);
        first.join().unwrap()
    });
    let run = run.expect_exit(1, &[], &["a newer change has replaced"]);
    assert!(!run.err.split("a newer change").last().unwrap().contains("waiting"), "{run}");
}

/// Returns the answer of a master to a change of an app that deployment `d` locks. Masters of earlier versions say only the id.
fn locked(more: Value) -> String {
    let mut deployment = json!({"id": "d"});
    deployment.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    response("409 Conflict", "", &json!({"message": "locked", "deployments": [deployment]}).to_string())
}

#[test]
fn a_change_replaces_a_deployment_only_if_the_master_says_that_it_may() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.json");
    std::fs::write(&file, r#"{"id": "/a", "cmd": "sleep 1000"}"#).unwrap();
    let change = |verb: &[&str], more: Value, reverts: Option<&str>| {
        let listed = json!([{"id": "d", "reverts": reverts, "steps": []}]).to_string();
        let master = ScriptedMaster::new(move |_, line, _| match line {
            "GET /v2/deployments" => ok(&listed),
            line if line.contains("force=false") => locked(more.clone()),
            line if line.contains("force=true") => {
                ok(r#"{"deploymentId": "e", "version": "2020-01-01T00:00:00.000Z"}"#)
            }
            _ => ok("{}"),
        });
        CommandResult::without_cluster(&[verb, &["--detach", "--master", &master.base]].concat())
    };
    let deploy = ["deploy", file.to_str().unwrap()];
    for verb in [&deploy[..], &["scale", "/a", "3"], &["remove", "/a"]] {
        let judged = |is_replaceable: bool| json!({"replaceable": is_replaceable, "otherApps": []});
        let replaced = ["this change takes the place of deployment d"];
        change(verb, judged(true), None).expect_exit(0, &["accepted"], &replaced);
        for more in [judged(false), json!({})] {
            change(verb, more, None).expect_exit(1, &[], &["locked by deployment d", "--force"]);
        }
    }
    let others = || json!({"replaceable": false, "otherApps": ["/b"]});
    let told = |way_out| ["locked by deployment d, which also changes /b: ", way_out, "--force"];
    let cancel = told("`clusterctl deployments cancel d` rolls all of them back");
    change(&deploy, others(), None).expect_exit(1, &[], &cancel);
    change(&deploy, others(), Some("c")).expect_exit(1, &[], &told("wait until it is complete"));
}

/// Such a deployment is what is left of a cancelled one, and keeps the lock of its apps.
#[test]
fn a_deployment_that_follows_a_forced_change_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.json");
    std::fs::write(&file, r#"{"id": "/a", "cmd": "sleep 1000"}"#).unwrap();
    let listed = json!([{"id": "f", "affectedApps": ["/b"], "after": ["e"], "waits": []}]).to_string();
    let master = ScriptedMaster::new(move |_, line, _| match line.split("&release=").next().unwrap() {
        "GET /v2/deployments" => ok(&listed),
        "PUT /v2/apps/a?force=false&partialUpdate=false&strict=false&keepInstances=true" => {
            locked(json!({"replaceable": true, "otherApps": ["/b"]}))
        }
        "PUT /v2/apps/a?force=true&partialUpdate=false&strict=false&keepInstances=true" => {
            ok(r#"{"deploymentId": "e", "version": "2020-01-01T00:00:00.000Z"}"#)
        }
        _ => ok("{}"),
    });
    let args = ["deploy", file.to_str().unwrap(), "--detach", "--master", &master.base];
    let told =
        ["this change takes the place of deployment d", "deployment f continues with /b after this change"];
    CommandResult::without_cluster(&args).expect_exit(0, &["accepted"], &told);
}

/// Masters of earlier versions do not look whether the file names a number.
#[test]
fn a_file_that_names_instances_does_not_ask_to_keep_others() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.json");
    std::fs::write(&file, r#"{"id": "/a", "cmd": "sleep 1000", "instances": 2}"#).unwrap();
    let accepted = r#"{"deploymentId": "e", "version": "2020-01-01T00:00:00.000Z"}"#;
    let master = ScriptedMaster::new(move |_, _, _| ok(accepted));
    let args = ["deploy", file.to_str().unwrap(), "--detach", "--master", &master.base];
    CommandResult::without_cluster(&args).expect_exit(0, &["accepted"], &[]);
    let query = "force=false&partialUpdate=false&strict=false&keepInstances=false";
    assert_eq!(master.request_count(&format!("PUT /v2/apps/a?{query}")), 1);
}

#[test]
fn a_file_without_instances_says_how_many_the_app_keeps() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.json");
    std::fs::write(&file, r#"{"id": "/a", "cmd": "sleep 1000"}"#).unwrap();
    let master = ScriptedMaster::new(|_, line, _| match line {
        "GET /v2/apps/a" => ok(r#"{"app": {"instances": 2}}"#),
        _ => ok(r#"{"deploymentId": "e", "version": "2020-01-01T00:00:00.000Z"}"#),
    });
    for way in ["--detach", "--plan"] {
        let args = ["deploy", file.to_str().unwrap(), way, "--master", &master.base];
        let told = ["the file does not specify \"instances\", so /a keeps 2"];
        CommandResult::without_cluster(&args).expect_exit(0, &[], &told);
    }
}

/// Such a release does not end by itself.
#[test]
fn a_change_that_a_stopped_release_locks_says_so() {
    let wait = json!({"app": "/a", "cause": "failure", "needsPerson": true});
    let listed = json!([{"id": "d", "waits": [wait]}]).to_string();
    let master = ScriptedMaster::new(move |_, line, _| match line {
        "GET /v2/deployments" => ok(&listed),
        "GET /v1/status/a" => ok(r#"{"rollback": "2020-01-01T00:00:00.000Z"}"#),
        line if line.contains("force=false") => locked(json!({"replaceable": false, "otherApps": []})),
        _ => ok("{}"),
    });
    for verb in [&["scale", "/a", "3"][..], &["restart", "/a"]] {
        let run = CommandResult::without_cluster(&[verb, &["--master", &master.base]].concat());
        let told = [
            "deployment d, which a failure has stopped: `clusterctl rollback /a` rolls back",
            "--force gives up the failed release",
        ];
        run.expect_exit(1, &[], &told);
    }
}

#[test]
fn of_several_apps_the_one_that_is_not_removed_is_named() {
    let master = ScriptedMaster::new(|_, line, _| match line {
        "DELETE /v2/apps/a?force=false" => ok(r#"{"deploymentId": "e"}"#),
        "DELETE /v2/apps/b?force=false" => locked(json!({})),
        _ => ok("{}"),
    });
    let run = CommandResult::without_cluster(&["remove", "/a", "/b", "--master", &master.base]);
    run.expect_exit(1, &[], &["error: /b is not removed: the app is locked by deployment d"]);
}

/// Another client may deploy the app while the plan is read.
#[test]
fn a_deployment_that_has_begun_after_the_plan_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("a.json"), r#"{"id": "/a", "cmd": "sleep 1000"}"#).unwrap();
    let master = ScriptedMaster::new(|_, line, _| match line {
        _ if !line.starts_with("PUT /v1/release") => ok("{}"),
        _ if line.contains("force=true") => {
            ok(r#"{"deploymentId": "f", "version": "2020-01-01T00:00:00.000Z"}"#)
        }
        _ if line.contains("dryRun=true") => locked(json!({"replaceable": true})),
        _ => locked(json!({"id": "e", "replaceable": false})),
    });
    let folder = dir.path().to_str().unwrap();
    let args = ["apply", folder, "--yes", "--detach", "--master", &master.base];
    let texts = ["this change would take the place of deployment d", "locked by deployment e"];
    CommandResult::without_cluster(&args).expect_exit(1, &[], &texts);
}

/// A cluster may have a million tasks, and a terminal asks every two seconds.
#[test]
fn of_many_agents_only_the_busiest_are_asked_for_their_tasks() {
    let agent = |number: u32| {
        let id = format!("S{number}");
        json!({"id": id, "hostname": id, "used": {"cpus": number, "memBytes": 0}})
    };
    let agents = json!({"agents": (0..30).map(agent).collect::<Vec<_>>()}).to_string();
    let master = ScriptedMaster::new(move |_, line, _| {
        let Some(id) = line.strip_prefix("GET /v2/agents/") else { return ok(&agents) };
        let id = id.trim_end_matches("?embed=tasks");
        let task = json!({"id": format!("task-of-{id}"), "appId": "/a", "used": {"cpus": 1, "memBytes": 0}});
        let found = json!({"agent": {"id": id, "hostname": id, "tasks": [task]}});
        ok(&found)
    });
    let run = CommandResult::without_cluster(&["top", "--master", &master.base]);
    let run = run.expect_exit(0, &["of the 20 agents", "task-of-S29", "task-of-S10"], &[]);
    assert!(!run.out.contains("task-of-S9"), "{run}");
    assert_eq!((master.request_count("GET /v2/agents/"), master.request_count("GET /v2")), (20, 21));
}

#[test]
fn tasks_that_wait_after_a_failure_can_be_started_now() {
    let master = ScriptedMaster::new(|_, line, _| match line {
        "DELETE /v2/queue/shop/web/delay" => response("204 No Content", "", ""),
        _ => response("500 Internal Server Error", "", "{}"),
    });
    let args = ["queue", "retry", "/shop/web", "--master", &master.base];
    CommandResult::without_cluster(&args).expect_exit(0, &["the launch delay of /shop/web has ended"], &[]);
}

#[test]
fn a_change_is_planned_and_taken_back() {
    let cluster = CliCluster::new();
    let app = |command: &str| {
        json!({"id": "/t/web", "cmd": command, "cpus": 0.01, "mem": 16, "upgradeStrategy": {"minHealthySeconds": 0}})
            .to_string()
    };
    let deploy = |more: &[&str], command: &str| {
        cluster.run(&[&["deploy", "-"], more].concat(), &app(command)).expect_exit(0, &[], &[])
    };
    let (old, new) = ("exec sleep 1000", "exec sleep 2000");
    assert!(deploy(&["--plan"], old).out.starts_with("/t/web is new"));
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
    deploy(&[], old);
    let plan = deploy(&["--plan"], new).out;
    for part in
        ["cmd: \"exec sleep 1000\" -> \"exec sleep 2000\"", "1 task to replace", "1 new task can be placed"]
    {
        assert!(plan.contains(part), "{part:?} is missing: {plan}");
    }
    deploy(&[], new);
    cluster.run(&["releases", "list", "/t/web"], "").expect_exit(
        0,
        &["current, stable", "changed: cmd"],
        &[],
    );
    let command = || cluster.run(&["apps", "-o", "json"], "").json()[0]["cmd"].clone();
    cluster.run(&["scale", "/t/web", "2"], "").expect_exit(0, &["ok /t/web"], &[]);
    let number = "stays 2; the last change was only that, from 1: `clusterctl scale /t/web 1`";
    let told = ["/t/web rolls back to version 20", "Z: cmd: exec sleep 2000 -> exec sleep 1000", number];
    cluster.run(&["rollback", "/t/web"], "").expect_exit(0, &["ok /t/web"], &told);
    assert_eq!(command(), old);
    assert_eq!(cluster.tasks("/t/web").len(), 2, "it rolls back with as many tasks as it had");
    let versions =
        cluster.run(&["releases", "list", "/t/web", "-o", "json"], "").expect_exit(0, &[], &[]).json();
    let second = versions[1]["version"].as_str().unwrap();
    cluster.run(&["rollback", "/t/web", second], "").expect_exit(0, &["ok /t/web"], &[]);
    assert_eq!(command(), new);
    // A canary that does well so far holds the app. What a change would do can be seen all the same.
    let canary = |cmd: &str| {
        let strategy = json!({"canary": 1, "minHealthySeconds": 600});
        json!({"id": "/t/web", "cmd": cmd, "cpus": 0.01, "mem": 16, "upgradeStrategy": strategy}).to_string()
    };
    cluster.run(&["deploy", "-", "--detach"], &canary("exec sleep 1001")).expect_exit(0, &[], &[]);
    let told = ["locked by deployment", "With --force:"];
    cluster.run(&["deploy", "-", "--plan"], &canary("exec sleep 1002")).expect_exit(0, &["cmd: "], &told);
}

#[test]
fn short_ids_are_accepted_where_they_are_printed() {
    let cluster = CliCluster::new();
    deploy(&cluster, "/t/web", json!({"cmd": "echo up; exec sleep 1000"}));
    cluster.run_until(&["status", "/t/web"], &["1/1 running"]);
    let task = &cluster.tasks("/t/web")[0];
    let (_, uuid) = task.split_once("instance-").unwrap();
    let short = &uuid[..8];
    cluster.run(&["tasks"], "").expect_exit(0, &[short], &[]);
    cluster.run_until(&["logs", short], &["up"]);
    cluster.run(&["exec", short, "--", "echo", "here"], "").expect_exit(0, &["here"], &[]);
    cluster.run(&["kill", short], "").expect_exit(0, &["is being stopped"], &[]);
    cluster.run(&["kill", "00000000"], "").expect_exit(1, &[], &["there is no task 00000000"]);
    let agents = cluster.run(&["agents", "-o", "json"], "").json();
    let (_, agent) = agents[0]["id"].as_str().unwrap().rsplit_once('-').unwrap();
    cluster.run(&["agents", "cordon", agent], "").expect_exit(0, &["gets no new tasks"], &[]);
    deploy(&cluster, "/t/full", json!({"cmd": "true", "cpus": 512}));
    let deployments = cluster.run(&["deployments", "-o", "json"], "").json();
    let mut deployments = deployments.as_array().unwrap().iter();
    let deployment = deployments.find(|one| one["affectedApps"] == json!(["/t/full"])).unwrap();
    let deployment = &deployment["id"].as_str().unwrap()[..8];
    cluster.run(&["deployments"], "").expect_exit(0, &[deployment], &[]);
    cluster.run(&["deployments", "cancel", deployment], "").expect_exit(0, &["is cancelled"], &[]);
}

/// A wrong health check kills no task during the grace period of five minutes, so `deploy` must not wait for a failure.
#[test]
fn deploy_says_why_a_task_is_not_healthy_within_its_grace_period() {
    let cluster = CliCluster::new();
    let check = json!([{"protocol": "HTTP", "path": "/", "port": 1, "intervalSeconds": 1}]);
    let app =
        json!({"id": "/t/web", "cmd": "exec sleep 1000", "cpus": 0.01, "mem": 16, "healthChecks": check});
    let file = cluster.dir.path().join("web.json");
    std::fs::write(&file, app.to_string()).unwrap();
    let mut deploy = cluster.command(&["deploy", file.to_str().unwrap()]);
    let mut deploy = deploy.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(deploy.stderr.take().unwrap()).lines().map(Result::unwrap);
    let found = lines.find(|line| line.contains("1: connection refused"));
    deploy.kill().unwrap();
    deploy.wait().unwrap();
    let expected = "/t/web: 1/1 running, 0 healthy; waiting: the task is not healthy: 127.0.0.";
    assert!(found.as_ref().is_some_and(|line| line.starts_with(expected)), "{found:?}");
    cluster.run(&["tasks"], "").expect_exit(0, &["not yet", "connection refused"], &[]);
}

#[test]
fn plans_lists_and_rollbacks_print_no_password() {
    let cluster = CliCluster::new();
    let app = |password: &str| {
        let env = serde_json::json!({"DATABASE": format!("postgres://shop:{password}@db/shop")});
        serde_json::json!({"id": "/t/web", "cmd": "PGPASSWORD=hunter0 sleep 1000", "instances": 0, "env": env}).to_string()
    };
    cluster.run(&["deploy", "-"], &app("hunter1")).expect_exit(0, &[], &[]);
    cluster.run(&["deploy", "-"], &app("hunter2")).expect_exit(0, &[], &[]);
    cluster.run(&["deploy", "-", "--plan", "-o", "json"], &app("hunter3")).expect_exit(
        0,
        &["hunter2", "hunter3"],
        &[],
    );
    let versions = cluster.run(&["releases", "list", "/t/web", "-o", "json"], "").json();
    let rollback = format!("rollback /t/web {}", versions[1]["version"].as_str().unwrap());
    for line in ["deploy - --plan", "apps", "releases list /t/web", rollback.as_str()] {
        let input = if line.starts_with("deploy") { app("hunter3") } else { String::new() };
        let result = cluster.run(&Vec::from_iter(line.split(' ')), &input).expect_exit(0, &[], &[]);
        let said = [result.out, result.err].concat();
        assert!(said.contains("***") && !said.contains("hunt"), "{line}: {said}");
    }
}
