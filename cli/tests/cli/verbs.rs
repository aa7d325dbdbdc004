//! Tests of the verbs against a real cluster of processes: exit codes, the output that each text goes to, and
//! valid JSON.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;
use std::time::Duration;

use anyhow::ensure;
use serde_json::json;

use crate::test_cluster::{CliCluster, CommandResult};

const GOOD: &str = r#"{"id":"/t/good","cmd":"echo up; exec sleep 1000","cpus":0.01,"mem":16,"instances":2,
    "upgradeStrategy":{"minHealthySeconds":0}}"#;
const FAILS: &str =
    r#"{"id":"/t/fails","cmd":"echo begins; echo no config >&2; exit 7","cpus":0.01,"mem":16}"#;
const HUGE: &str = r#"{"id":"/t/huge","cmd":"sleep 1000","cpus":512,"mem":16}"#;
const IMAGE: &str =
    r#"{"id":"/t/image","container":{"type":"DOCKER","docker":{"image":"x"}},"cpus":0.01,"mem":16}"#;
const TWO: &str = r#"[
    {"id":"/t/back","cmd":"sleep 1000","cpus":0.01,"mem":16,"dependencies":["/t/front"]},
    {"id":"/t/front","cmd":"sleep 1000","cpus":0.01,"mem":16}]"#;

/// Deploys a document from standard input.
fn deploy(cluster: &CliCluster, more: &[&str], document: &str) -> CommandResult {
    cluster.run(&[&["deploy", "-"], more].concat(), document)
}

#[test]
fn deploy_exits_with_the_result_of_the_deployment() {
    let cluster = CliCluster::new();
    deploy(&cluster, &[], GOOD).expect_exit(0, &["ok /t/good", "is complete"], &["/t/good: 2/2 running"]);
    let unchanged = ["nothing to do", "clusterctl restart /t/good"];
    deploy(&cluster, &[], GOOD).expect_exit(0, &unchanged, &[]);
    deploy(&cluster, &["--detach"], GOOD).expect_exit(0, &unchanged, &[]);
    let shown = cluster.run(&["apps", "show", "/t/good"], "").expect_exit(0, &["exec sleep 1000"], &[]);
    deploy(&cluster, &["--strict"], &shown.out).expect_exit(0, &unchanged, &[]);
    let typo = GOOD.replace("\"instances\"", "\"instances\":2,\"instance\"");
    let meant = "\"instance\" is not a field of an app; did you mean \"instances\"?";
    let refused = [meant, "Nothing was changed", "--allow-unknown"];
    deploy(&cluster, &[], &typo.replace("echo up", "echo changed")).expect_exit(1, &[], &refused);
    deploy(&cluster, &["--allow-unknown"], &typo).expect_exit(0, &["nothing to do"], &["warning: ", meant]);
    let unlike = GOOD.replace("\"instances\"", "\"colour\":2,\"instances\"");
    let warning = "warning: \"colour\" is not a field of an app";
    deploy(&cluster, &[], &unlike).expect_exit(0, &["nothing to do"], &[warning]);
    let twice = GOOD.replace("\"instances\"", "\"instances\":9,\"instances\"");
    deploy(&cluster, &[], &twice).expect_exit(1, &[], &["\"instances\" is written more than once"]);
    deploy(&cluster, &["--detach"], TWO).expect_exit(0, &["ok /t/back, /t/front", "accepted"], &[]);
    deploy(&cluster, &["--timeout", "30s"], TWO).expect_exit(0, &["ok"], &[]);

    let failed = ["Command exited with status 7", "stdout: begins", "stderr: no config", "TASK_FAILED"];
    deploy(&cluster, &[], FAILS).expect_exit(1, &[], &failed);

    // Marathon does not show these as failures.
    let ends = FAILS.replace("fails", "ends").replace("exit 7", "exit 0");
    let ended = deploy(&cluster, &["--timeout", "60s"], &ends).expect_exit(1, &[], &["ended with status 0"]);
    assert!(!ended.err.contains("not complete after"), "{ended}");

    // A line of progress has said it before.
    let why = "  /t/huge waiting: not enough cpus on 2 of 2 agents";
    let short = ["not complete after 1 s", why, "needs 512.0 cpus"];
    deploy(&cluster, &["--timeout", "1s"], HUGE).expect_exit(1, &[], &short);
    deploy(&cluster, &["--timeout", "1s"], HUGE).expect_exit(1, &[], &["not complete after 1 s"]);
    cluster.run(&["queue"], "").expect_exit(0, &["/t/huge", "needs 512.0 cpus"], &[]);
    // No agent can ever run it, so a correction needs no `--force`.
    let (other, replaced) = (HUGE.replace("512", "513"), "takes the place of deployment");
    deploy(&cluster, &["--timeout", "1s"], &other).expect_exit(1, &[], &[replaced, "needs 513.0 cpus"]);
    cluster.run(&["remove", "/t/huge"], "").expect_exit(0, &["is complete"], &[replaced]);

    let new = HUGE.replace("huge", "new");
    let waits = deploy(&cluster, &["-o", "json", "--timeout", "1s"], &new).expect_exit(1, &[], &[]).json();
    let cancel = ["deployments", "cancel", waits["deploymentId"].as_str().unwrap()];
    cluster.run(&cancel, "").expect_exit(0, &["removes the apps that were new: /t/new"], &[]);

    let reason = ["runtime missing", "no Docker on this agent"];
    deploy(&cluster, &["--timeout", "1s"], IMAGE).expect_exit(1, &[], &reason);
}

#[test]
fn a_deployment_without_a_docker_agent_says_so_while_it_waits() {
    let cluster = CliCluster::new();
    let file = cluster.dir.path().join("image.json");
    std::fs::write(&file, IMAGE).unwrap();
    let mut command = cluster.command(&["deploy", file.to_str().unwrap(), "--timeout", "60s"]);
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let first = lines.find(|line| line.contains("no Docker on this agent")).unwrap_or_default();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(first.starts_with("/t/image: 0/1 running; waiting: "), "it is not a progress line: {first}");
}

/// The masters are asked for all apps at once.
#[test]
fn a_deployment_of_many_apps_is_followed() {
    let cluster = CliCluster::new();
    let app = |number: u32| format!(r#"{{"id":"/t/app{number}","cmd":"true","instances":0}}"#);
    let apps = format!("[{}]", (0..12).map(app).collect::<Vec<_>>().join(","));
    deploy(&cluster, &[], &apps).expect_exit(0, &["/t/app11", "is complete"], &["/t/app11: 0/0 running"]);
    deploy(&cluster, &[], &apps).expect_exit(0, &["nothing to do"], &[]);
}

/// The new tasks run long enough to count as started, which in Marathon replaces every good task.
#[test]
fn a_release_that_dies_after_a_second_keeps_the_good_tasks() {
    let cluster = CliCluster::new();
    let web = |command: &str, options: &str| {
        let strategy = r#""upgradeStrategy":{"minHealthySeconds":2OPTIONS}"#.replace("OPTIONS", options);
        format!(r#"{{"id":"/t/web","cmd":"{command}","cpus":0.01,"mem":16,"instances":3,{strategy}}}"#)
    };
    let (good, bad) = ("exec sleep 1000", "sleep 1.2; echo cannot reach db >&2; exit 1");
    // No old tasks are replaced, so the deployment is over before they end.
    deploy(&cluster, &["--max-failures", "0"], &web(bad, "")).expect_exit(1, &[], &["cannot reach db"]);
    deploy(&cluster, &["--force"], &web(good, "")).expect_exit(0, &["is complete"], &[]);
    let tasks = cluster.tasks("/t/web");
    // Other bad tasks may end a moment later.
    let all_stay = || {
        let left = cluster.tasks("/t/web");
        tasks.iter().all(|task| left.contains(task))
    };

    let why =
        ["the release of /t/web is stopped", "status 1", "stderr: cannot reach db", "deployments retry"];
    deploy(&cluster, &[], &web(bad, "")).expect_exit(1, &[], &why);
    assert!(all_stay());
    cluster.run(&["deployments"], "").expect_exit(0, &["a new task failed on"], &[]);
    let replaced = ["takes the place of deployment"];
    deploy(&cluster, &[], &web(good, "")).expect_exit(0, &["is complete"], &replaced);
    assert_eq!(cluster.tasks("/t/web"), tasks, "they run this definition already");

    let reverted = web(bad, r#","autoRevert":true"#);
    deploy(&cluster, &[], &reverted).expect_exit(1, &[], &["The definitions before the change are restored"]);
    assert!(all_stay());
    // Until the old definition is restored, a failed task may be left.
    cluster.run_until(&["deployments"], &["no active deployments"]);

    let canary = web("exec sleep 2000", r#","canary":1"#);
    deploy(&cluster, &[], &canary).expect_exit(0, &["clusterctl promote /t/web"], &[]);
    assert_eq!(cluster.tasks("/t/web").len(), 4);
    cluster.run(&["tasks"], "").expect_exit(0, &["RUNNING, old"], &[]);
    cluster.run(&["promote", "/t/web"], "").expect_exit(0, &["replace the old tasks now"], &[]);
    cluster.run(&["promote", "/t/web"], "").expect_exit(1, &[], &["no canaries"]);
    deploy(&cluster, &[], &canary).expect_exit(0, &["ok"], &[]);
    assert!(cluster.tasks("/t/web").iter().all(|task| !tasks.contains(task)));
}

/// As when an image was built again under the same tag, and the job that deploys it runs again.
#[test]
fn the_same_document_tries_a_stopped_release_again() {
    let cluster = CliCluster::new();
    let mended = cluster.dir.path().join("mended");
    let web = |command: &str| {
        let strategy = json!({"minHealthySeconds": 1});
        json!({"id": "/t/web", "cmd": command, "cpus": 0.01, "mem": 16, "upgradeStrategy": strategy})
    };
    deploy(&cluster, &[], &web("exec sleep 1000").to_string()).expect_exit(0, &["is complete"], &[]);
    let new = web(&format!("[ -e {} ] || exit 3; exec sleep 2000", mended.display()));
    let stopped = ["the release of /t/web is stopped", "status 3"];
    let first = deploy(&cluster, &[], &new.to_string()).expect_exit(1, &[], &stopped);
    let again = "the release of /t/web had stopped after a failure, and is tried again";
    assert!(!first.err.contains(again), "{first}");
    deploy(&cluster, &[], &new.to_string()).expect_exit(1, &[], &[again, stopped[0], stopped[1]]);
    File::create(&mended).unwrap();
    // A group has its other apps beside it.
    let other = json!({"id": "/t/other", "cmd": "exec sleep 1000", "cpus": 0.01, "mem": 16});
    let group = json!({"id": "/t", "apps": [new, other]}).to_string();
    deploy(&cluster, &[], &group).expect_exit(0, &["ok /t", "is complete"], &[again]);
    deploy(&cluster, &[], &group).expect_exit(0, &["nothing to do"], &[]);
}

/// Such a deployment is over as soon as the new tasks run.
#[test]
fn a_deployment_whose_tasks_end_soon_fails_also_if_they_replace_no_serving_ones() {
    fn app(id: &str, command: &str, instances: u32) -> serde_json::Value {
        json!({"id": id, "cmd": command, "cpus": 0.01, "mem": 16, "instances": instances})
    }
    let cluster = CliCluster::new();
    let run = |document: &serde_json::Value, exit: i32, out: &[&str], err: &[&str]| {
        let options = ["--force", "--max-failures", "1"];
        deploy(&cluster, &options, &document.to_string()).expect_exit(exit, out, err);
    };
    let (good, ends, why) = ("exec sleep 1000", "sleep 3; exit 5", ["Command exited with status 5"]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            run(&app("/t/fix", "exit 1", 1), 1, &[], &["Command exited with status 1"]);
            run(&app("/t/fix", ends, 1), 1, &[], &why);
        });
        scope.spawn(|| {
            run(&app("/t/off", good, 0), 0, &["is complete"], &[]);
            run(&app("/t/off", ends, 1), 1, &[], &why);
        });
        scope.spawn(|| {
            run(&app("/t/first", good, 1), 0, &["is complete"], &[]);
            let mut second = app("/t/second", ends, 1);
            second["dependencies"] = json!(["/t/first"]);
            run(&json!([app("/t/first", "exec sleep 2000", 1), second]), 1, &[], &why);
        });
    });
}

#[test]
fn an_invalid_document_is_refused_in_one_line() {
    let cluster = CliCluster::new();
    for (document, complaint) in [
        ("{\"id\":", "is not JSON"),
        ("[]", "neither an app nor an array"),
        ("{}", "needs an `id`"),
        (r#"{"id":"/t/a"}"#, "does not say what to run"),
        (r#"{"id":"/t/a","cmd":"sleep 1","env":{"A":1}}"#, r#"write `"A": "1"`"#),
        (r#"{"id":"/t/a","image":"nginx"}"#, r#"did you mean "container": {"docker": {"image": ...}}?"#),
        (r#"{"id":"/t/a","cmd":"x","networks":[{"mode":"bridge"}]}"#, r#"[{"mode": "container/bridge"}]"#),
        (r#"{"id":"/t/a","cmd":"x","instances":-1}"#, "/instances"),
        (r#"{"id":"/t/a","containers":[]}"#, "containers"),
    ] {
        let run = deploy(&cluster, &[], document).expect_exit(1, &[], &["error:", complaint]);
        assert_eq!((run.out.as_str(), run.err.lines().count()), ("", 1), "{run}");
    }
    let misspelt = r#"{"id":"/t/a","cmd":"sleep 1","instnaces":3}"#;
    for document in
        [misspelt.to_owned(), format!("[{misspelt}]"), format!(r#"{{"id":"/t","apps":[{misspelt}]}}"#)]
    {
        deploy(&cluster, &["--strict"], &document).expect_exit(1, &[], &["error:", "instnaces"]);
    }
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
    cluster.run(&["deploy", "."], "").expect_exit(1, &[], &["Is a directory"]);
    cluster.run(&["deploy", "/nowhere.json"], "").expect_exit(1, &[], &["cannot open /nowhere.json"]);
    cluster.run(&["deploy"], "").expect_exit(2, &[], &["<FILE>"]);
}

#[test]
fn a_group_becomes_what_its_document_says() {
    let cluster = CliCluster::new();
    let app = |id: &str| format!(r#"{{"id":"{id}","cmd":"sleep 1000","cpus":0.01,"mem":16,"instances":1}}"#);
    let group = |apps: &[&str]| {
        let apps = apps.iter().map(|id| app(id)).collect::<Vec<_>>().join(",");
        format!(r#"{{"id":"/g","dependencies":["/z"],"apps":[{apps}]}}"#)
    };
    deploy(&cluster, &["--plan"], &group(&["a", "b"])).expect_exit(0, &["/g/a is new", "/g/b is new"], &[]);
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
    deploy(&cluster, &[], &group(&["a", "b"])).expect_exit(
        0,
        &["ok /g", "is complete"],
        &["/g/a: 1/1 running"],
    );
    deploy(&cluster, &[], &group(&["a", "b"])).expect_exit(0, &["nothing to do"], &[]);
    deploy(&cluster, &[], &group(&["b"])).expect_exit(0, &["is complete"], &["/g/a is removed, with 1 task"]);
    assert!(cluster.tasks("/g/b").len() == 1, "it stays");
    cluster.run(&["remove", "/g"], "").expect_exit(1, &[], &["clusterctl remove --group /g"]);
    cluster.run(&["remove", "--group", "/"], "").expect_exit(1, &[], &["name a group"]);
    cluster.run(&["remove", "--group", "/g"], "").expect_exit(0, &["ok /g", "is complete"], &[]);
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
    cluster.run(&["remove", "--group", "/g"], "").expect_exit(1, &[], &["Group '/g' does not exist"]);
}

#[test]
fn a_folder_is_applied_and_pruned() {
    let cluster = CliCluster::new();
    let folder = cluster.dir.path().join("folder");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("two.json"), TWO).unwrap();
    std::fs::write(folder.join("good.json"), GOOD).unwrap();
    let apply = |more: &[&str]| cluster.run(&[&["apply", folder.to_str().unwrap()], more].concat(), "");
    apply(&["--plan"]).expect_exit(0, &["/t/good is new", "/t/back is new"], &[]);
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
    apply(&[]).expect_exit(0, &["is complete"], &["/t/good: 2/2 running"]);
    apply(&[]).expect_exit(0, &["/t/good stays as it is", "nothing to do"], &[]);
    deploy(&cluster, &["--detach"], &GOOD.replace("good", "mine")).expect_exit(0, &[], &[]);
    std::fs::remove_file(folder.join("two.json")).unwrap();
    let left = ["only --prune removes them: /t/back, /t/front"];
    apply(&["--plan"]).expect_exit(0, &["/t/good stays as it is"], &left);
    apply(&[]).expect_exit(0, &["nothing to do"], &left);
    let removed = ["/t/back is removed, with 1 task", "/t/front is removed, with 1 task", "is complete"];
    apply(&["--prune"]).expect_exit(0, &removed, &[]);
    let apps = cluster.run(&["apps"], "").expect_exit(0, &["/t/good", "/t/mine"], &[]);
    assert!(!apps.out.contains("/t/back"), "{apps}");
    std::fs::write(folder.join("wrong.json"), r#"{"id":"/t/wrong","cmd":"x","instances":-1}"#).unwrap();
    apply(&[]).expect_exit(1, &[], &["wrong.json: ", "/t/wrong/instances"]);
    apply(&["--plan"]).expect_exit(1, &[], &["wrong.json: "]);
    let schedule = r#"{"id":"nightly","cron":"0 3 * * *","timezon":"UTC"}"#;
    let job = format!(r#"{{"id":"report","run":{{"cmd":"x"}},"schedules":[{schedule}]}}"#);
    std::fs::write(folder.join("wrong.json"), job).unwrap();
    apply(&["--strict"]).expect_exit(1, &[], &["the job report", "timezon"]);
    apply(&[]).expect_exit(1, &[], &["the job report", "did you mean \"timezone\"?", "--allow-unknown"]);
    let wrong = folder.join("wrong.json");
    let save = ["jobs", "save", wrong.to_str().unwrap()];
    cluster.run(&save, "").expect_exit(1, &[], &["did you mean \"timezone\"?", "--allow-unknown"]);
    cluster.run(&["jobs"], "").expect_exit(0, &["no jobs"], &[]);
    std::fs::remove_file(folder.join("wrong.json")).unwrap();
    // A folder that is empty by mistake removes nothing.
    std::fs::remove_file(folder.join("good.json")).unwrap();
    apply(&["--prune"]).expect_exit(1, &[], &["has no JSON files"]);
    std::fs::write(folder.join("none.json"), "[]").unwrap();
    apply(&["--prune"]).expect_exit(0, &["/t/good is removed, with 2 tasks", "is complete"], &[]);
    cluster.run(&["apply", "/nowhere"], "").expect_exit(1, &[], &["cannot open /nowhere"]);
    let file = folder.join("none.json");
    cluster.run(&["apply", file.to_str().unwrap()], "").expect_exit(1, &[], &["clusterctl deploy "]);
}

#[test]
fn a_folder_with_a_rejected_job_changes_nothing_and_each_error_names_its_line() {
    let cluster = CliCluster::new();
    let folder = cluster.dir.path().join("folder");
    std::fs::create_dir(&folder).unwrap();
    let write = |file: &str, text: &str| std::fs::write(folder.join(file), text).unwrap();
    let apply = |more: &[&str]| cluster.run(&[&["apply", folder.to_str().unwrap()], more].concat(), "");
    cluster.run(&["policies", "set", "/t", "--privileged", "no"], "").expect_exit(0, &[], &[]);
    let app = "id: /t/web\ncmd: exec sleep 1000\ncpus: 10m\nmem: 32M\nlabels: {HAPROXY_GROUP: internal}\n";
    let job = "id: t.backup\nrun:\n  docker:\n    image: box\n    privileged: yes\n";
    write("compose.yaml", "services:\n  web:\n    image: nginx\n");
    write("web.yaml", app);
    write("job.yaml", job);
    for more in [&["--plan"][..], &[]] {
        apply(more).expect_exit(1, &[], &["job.yaml: line 5: the job t.backup", "nothing was changed"]);
    }
    for verb in [&["run", "-"][..], &["jobs", "save", "-"]] {
        cluster.run(verb, job).expect_exit(1, &[], &["standard input: line 5: the job t.backup"]);
    }
    let wrong = "{\n  // Two.\n  \"id\": \"/t/db\", \"cmd\": \"serve\",\n  \"instances\": -2,\n}";
    write("db.json", wrong);
    write("copy.yml", app);
    write("root.yaml", "id: /t/root\ncontainer:\n  docker: {image: box, privileged: true}\n");
    let errors =
        ["db.json: line 4: /t/db/instances", "copy.yml: line 1, ", "root.yaml: line 3", "job.yaml: line 5"];
    apply(&["--plan"]).expect_exit(1, &[], &errors);
    deploy(&cluster, &[], wrong).expect_exit(1, &[], &["standard input: line 4: /instances"]);
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);

    write("db.json", "[]");
    write("root.yaml", "");
    write("copy.yml", "id: t.after\ndependencies: [{id: t.backup}]\nrun: {cmd: date}\n");
    write("job.yaml", &job.replace("yes", "no"));
    apply(&["--detach"]).expect_exit(
        0,
        &["/t/web is new"],
        &["note: skipped ", "compose.yaml", "HAPROXY_GROUP"],
    );
    cluster.run(&["jobs"], "").expect_exit(0, &["t.after", "t.backup"], &[]);
    assert_eq!(cluster.run(&["apps", "show", "/t/web"], "").json()["mem"].as_f64(), Some(32.0));
}

#[test]
fn data_is_deleted_only_on_request() {
    let cluster = CliCluster::new();
    let volumes = json!([{"containerPath": "data", "mode": "RW", "persistent": {"size": 1}}]);
    let db = json!({"id": "/t/db", "cmd": "sleep 1000", "cpus": 0.01, "mem": 16,
        "container": {"type": "MESOS", "volumes": volumes}});
    for removal in [&["remove", "/t/db"][..], &["remove", "--group", "/t"]] {
        deploy(&cluster, &["--detach"], &db.to_string()).expect_exit(0, &[], &[]);
        cluster.run(removal, "").expect_exit(
            1,
            &[],
            &["of /t/db would be deleted", "add --wipe", "clusterctl scale /t/db 0"],
        );
        cluster.run(&["apps"], "").expect_exit(0, &["/t/db"], &[]);
        cluster.run(&[removal, &["--wipe"]].concat(), "").expect_exit(0, &["is complete"], &[]);
        cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
    }
    let run = json!({"cpus": 0.01, "mem": 32, "cmd": "date"});
    let job = json!({"id": "t.index", "run": run, "roles": [{"name": "worker", "volumes": volumes}]});
    cluster.run(&["jobs", "save", "-"], &job.to_string()).expect_exit(0, &[], &[]);
    let removal = ["jobs", "remove", "t.index"];
    cluster.run(&removal, "").expect_exit(1, &[], &["of t.index would be deleted"]);
    cluster.run(&[&removal[..], &["--wipe"]].concat(), "").expect_exit(0, &["is removed"], &[]);
}

#[test]
fn jobs_of_a_folder_are_saved_and_stay_without_their_file() {
    let cluster = CliCluster::new();
    let folder = cluster.dir.path().join("folder");
    std::fs::create_dir(&folder).unwrap();
    let file = folder.join("nightly.json");
    let nightly = json!({"id": "t.nightly", "run": {"cpus": 0.01, "mem": 32, "cmd": "date"},
        "schedules": [{"id": "nightly", "cron": "0 3 * * *"}]});
    std::fs::write(&file, nightly.to_string()).unwrap();
    let apply = |more: &[&str]| cluster.run(&[&["apply", folder.to_str().unwrap()], more].concat(), "");
    apply(&["--plan"]).expect_exit(0, &["the job t.nightly is new"], &[]);
    cluster.run(&["jobs"], "").expect_exit(0, &["there are no jobs"], &[]);
    apply(&[]).expect_exit(0, &["the job t.nightly is new"], &[]);
    apply(&[]).expect_exit(0, &["the job t.nightly stays as it is"], &[]);
    std::fs::write(&file, nightly.to_string().replace("0 3", "0 4")).unwrap();
    apply(&[]).expect_exit(0, &["the job t.nightly changes"], &[]);
    cluster.run(&["jobs"], "").expect_exit(0, &["0 4 * * *"], &[]);
    let left = "these jobs have no file here and stay; `clusterctl jobs remove JOB` removes one: t.nightly";
    let pruned = apply(&["--prune"]).expect_exit(0, &["the job t.nightly stays as it is"], &[]);
    assert!(!pruned.err.contains("no file"), "{pruned}");
    std::fs::write(&file, "[]").unwrap();
    apply(&["--prune", "--plan"]).expect_exit(0, &[], &[left]);
    apply(&["--prune"]).expect_exit(0, &[], &[left]);
    cluster.run(&["jobs"], "").expect_exit(0, &["t.nightly"], &[]);
}

#[test]
fn apps_change_and_go() {
    let cluster = CliCluster::new();
    deploy(&cluster, &[], GOOD).expect_exit(0, &[], &[]);
    cluster.run(&["scale", "/t/good", "3"], "").expect_exit(0, &["is complete"], &[]);
    cluster.run(&["scale", "/t/good", "3"], "").expect_exit(0, &["nothing to do"], &[]);
    let before = cluster.tasks("/t/good");
    assert_eq!(before.len(), 3);
    cluster.run(&["restart", "t/good"], "").expect_exit(0, &["is complete"], &[]);
    let after = cluster.tasks("/t/good");
    assert!(after.len() == 3 && before.iter().all(|task| !after.contains(task)), "{before:?} {after:?}");
    let short = &after[0].split_once("instance-").unwrap().1[..8];
    cluster.run(&["status", short], "").expect_exit(0, &["/t/good: ", short], &[]);

    cluster.run(&["kill", &after[0], "--scale"], "").expect_exit(0, &["one instance less"], &[]);
    let gone = after[0].replace("._app.1", "._app.77");
    cluster.run(&["kill", &gone], "").expect_exit(1, &[], &["there is no task"]);
    cluster.run(&["kill", &gone, "-o", "json"], "").expect_exit(1, &[], &["there is no task"]);
    for verb in [&["scale", "/t/none", "2"][..], &["restart", "/t/none"], &["remove", "/t/none"]] {
        cluster.run(verb, "").expect_exit(1, &[], &["error: App '/t/none' does not exist"]);
    }
    cluster.run(&["tasks", "/t/none"], "").expect_exit(1, &[], &["does not exist"]);
    cluster.run(&["tasks", "/t/godo"], "").expect_exit(1, &[], &["did you mean /t/good?"]);

    for verb in
        [&["remove", "/"][..], &["scale", "/", "2"], &["restart", "/"], &["rollback", "/"], &["tasks", "/"]]
    {
        cluster.run(verb, "").expect_exit(1, &[], &["error: name an app, such as /shop/web"]);
    }

    deploy(&cluster, &["--detach"], &GOOD.replace("good", "other")).expect_exit(0, &[], &[]);
    cluster.run(&["remove", "/t/good", "/t/none"], "").expect_exit(1, &[], &["'/t/none' does not exist"]);
    cluster.run(&["apps"], "").expect_exit(0, &["/t/good", "/t/other"], &[]);
    cluster.run(&["remove", "/t/good", "/t/other"], "").expect_exit(0, &["ok /t/good", "ok /t/other"], &[]);
    cluster.run(&["apps"], "").expect_exit(0, &["no apps"], &[]);
    cluster.run(&["tasks"], "").expect_exit(0, &["no tasks"], &[]);
    // The agent keeps the log for a while after the masters have forgotten the task.
    cluster.run(&["logs", &after[1]], "").expect_exit(0, &["up"], &[]);
}

/// The newer change begins between two polls of the first one, as soon as its deployment is over.
#[test]
fn a_change_that_another_follows_at_once_has_succeeded() {
    let cluster = CliCluster::new();
    deploy(&cluster, &[], GOOD).expect_exit(0, &[], &[]);
    for instances in ["3", "2", "4"] {
        let mut command = cluster.command(&["scale", "/t/good", instances]);
        let scale = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let wanted = format!("\"instances\":{instances}");
        let is_accepted =
            || Ok(cluster.run(&["apps", "-o", "json"], "").json().to_string().contains(&wanted));
        harness::wait_for("the other number of instances", is_accepted).unwrap();
        // It is refused while the deployment runs.
        cluster.run_until(&["restart", "/t/good", "--detach"], &["accepted"]);
        CommandResult::wait_for(&["scale"], scale).expect_exit(0, &["ok /t/good", "is complete"], &[]);
        cluster.run_until(&["restart", "/t/good"], &["is complete"]);
    }
}

#[test]
fn an_agent_is_drained_and_resumed() {
    let cluster = CliCluster::new();
    deploy(&cluster, &[], GOOD).expect_exit(0, &[], &[]);
    let agents = cluster.run(&["agents", "-o", "json"], "").json();
    let busy = agents.as_array().unwrap().iter().find(|agent| agent["taskCount"] != 0).unwrap();
    let id = busy["id"].as_str().unwrap();
    let before = cluster.tasks("/t/good");
    cluster.run(&["agents", "drain", id], "").expect_exit(0, &["has no tasks left", "agents resume"], &[]);
    let after = cluster.tasks("/t/good");
    assert!(after.len() == 2 && after != before, "{before:?} {after:?}");
    cluster.run(&["agents"], "").expect_exit(0, &["connected,drained"], &[]);
    cluster.run(&["agents", "cordon", id], "").expect_exit(0, &["gets no new tasks"], &[]);
    cluster.run(&["agents"], "").expect_exit(0, &["connected,cordoned"], &[]);
    let busy = ["still has tasks or a session", "If its machine is dead"];
    cluster.run(&["agents", "remove", id], "").expect_exit(1, &[], &busy);
    cluster.run(&["agents", "off", id], "").expect_exit(1, &[], &["its machine is not off"]);
    let resumed = ["gets new tasks again", "`clusterctl rebalance`"];
    cluster.run(&["agents", "resume", id], "").expect_exit(0, &resumed, &[]);
    // Who reads this must not switch the machine off yet.
    cluster.run(&["agents", "drain", id, "--detach"], "").expect_exit(0, &["is being drained"], &[]);
    cluster.run(&["agents", "drain", "nowhere"], "").expect_exit(1, &[], &["there is no agent nowhere"]);
}

#[test]
fn run_prints_the_output_and_exits_with_the_code_of_the_task() {
    let cluster = CliCluster::new();
    let small = ["run", "--cpus", "0.01", "--mem", "32", "--"];
    let run = |command: &str| cluster.run(&[&small[..], &[command]].concat(), "");
    let failure = ["why", "the command has failed: ", "status 3", "`--name JOB` keeps the run"];
    run("echo hello; echo why >&2; exit 3").expect_exit(3, &["hello"], &failure);
    cluster.run(&["jobs"], "").expect_exit(0, &["there are no jobs"], &[]);
    // Both outputs are one, as on a terminal.
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut command = cluster.command(&[&small[..], &["printf oops; exit 1"]].concat());
    let mut child = command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
    drop(command);
    let mut both = String::new();
    reader.read_to_string(&mut both).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(both.contains("oops\nthe command has failed: "), "{both}");
    let ways_out = ["clusterctl run --job report", "clusterctl run -- report"];
    cluster.run(&["run", "report"], "").expect_exit(1, &[], &ways_out);

    let run = json!({"cpus": 0.01, "mem": 32, "cmd": "echo $MARATHON_APP_ID"});
    let job = json!({"id": "t.report", "run": run});
    cluster.run(&["run", "-"], &job.to_string()).expect_exit(0, &["/t/report/"], &[]);
    cluster.run(&["runs", "t.report"], "").expect_exit(0, &["SUCCESS"], &[]);
    cluster.run(&["logs", "t.report"], "").expect_exit(0, &["/t/report/"], &[]);
    let cmd = "seq 100000; [ $GANTRY_ATTEMPT = 2 ] && echo result";
    let run = json!({"cpus": 0.01, "mem": 32, "cmd": cmd, "restart": {"policy": "ON_FAILURE"}});
    let again = json!({"id": "t.again", "run": run});
    cluster.run(&["run", "-"], &again.to_string()).expect_exit(0, &["result"], &[]);
    let logs = cluster.run(&["logs", "t.again"], "").expect_exit(0, &[], &[]);
    assert!(logs.out.ends_with("result\n"), "the last attempt is printed last");
    let sleeping = job.to_string().replace("echo $MARATHON_APP_ID", "echo up; exec sleep 1000");
    let id = cluster.run(&["run", "--detach", "-"], &sleeping).expect_exit(0, &["t.report/"], &[]).out;
    cluster.run(&["runs", "t.report"], "").expect_exit(0, &[id.trim()], &[]);
    cluster.run(&["stop", "t.report"], "").expect_exit(0, &[id.trim(), "has ended"], &[]);
    cluster.run(&["runs", "t.report"], "").expect_exit(0, &["STOPPED", "Stopped on request"], &[]);
    cluster.run(&["stop", "t.report"], "").expect_exit(1, &[], &["is active: `clusterctl runs t.report`"]);
    cluster.run(&["stop", "t.none"], "").expect_exit(1, &[], &["is not a run"]);
    let mut nightly = job.clone();
    nightly["schedules"] = json!([{"id": "nightly", "cron": "0 3 * * *", "timezone": "UTC"}]);
    cluster.run(&["jobs", "save", "-"], &nightly.to_string()).expect_exit(0, &["t.report is saved"], &[]);
    cluster.run(&["jobs"], "").expect_exit(0, &["0 3 * * *"], &[]);
    let id = cluster.run(&["jobs", "start", "t.report"], "").expect_exit(0, &["t.report/"], &[]).out;
    cluster.run(&["runs", "t.report"], "").expect_exit(0, &[id.trim()], &[]);
    cluster.run(&["jobs", "remove", "t.report"], "").expect_exit(0, &["is removed"], &[]);
}

/// Each line begins with the name of the instance, and one exit code stands for all.
#[test]
fn several_instances_run_a_command_together() {
    let cluster = CliCluster::new();
    let run = |command: &str| {
        let small = ["run", "--cpus", "0.01", "--mem", "32", "--instances", "3", "--name", "many", "--"];
        cluster.run(&[&small[..], &[command]].concat(), "")
    };
    let lines = [0, 1, 2].map(|index| format!("worker-{index} | {index} of 3\n"));
    run("echo $GANTRY_INDEX of $GANTRY_COUNT").expect_exit(0, &lines.each_ref().map(String::as_str), &[]);
    run("[ $GANTRY_RANK != 1 ] || exit 7; exec sleep 1000").expect_exit(7, &[], &["worker-1: ", "status 7"]);
    cluster.run(&["runs", "many"], "").expect_exit(0, &["SUCCESS", "FAILED"], &[]);
    let runs = cluster.run(&["runs", "many", "--output", "json"], "").expect_exit(0, &[], &[]).out;
    let runs: serde_json::Value = serde_json::from_str(&runs).unwrap();
    let failed = format!("many/{}", runs[0]["id"].as_str().unwrap());
    cluster.run(&["runs", &failed], "").expect_exit(0, &["worker-0", "KILLED", "worker-1", "FAILED"], &[]);
}

/// All instances start again when one fails. Why it has failed is often in the output of the others.
#[test]
fn the_output_of_all_instances_before_a_restart_can_be_read() {
    let cluster = CliCluster::new();
    let marks = cluster.dir.path().join("begun");
    std::fs::create_dir(&marks).unwrap();
    // Each instance leaves a file. The first attempt of the second one fails when the first one has printed its line.
    let cmd = format!(
        "cd {}; [ -e 0 ] && [ -e 1 ] && echo again && exit 0; echo first; touch $GANTRY_RANK; \
         until [ -e 0 ] && [ -e 1 ]; do sleep 0.1; done; [ $GANTRY_RANK = 0 ] && exec sleep 1000; exit 3",
        marks.display()
    );
    let job = json!({
        "id": "pair", "run": {"cmd": cmd, "cpus": 0.01, "mem": 32, "restart": {"policy": "ON_FAILURE"}},
        "roles": [{"name": "worker", "instances": 2, "completes": true}]
    });
    cluster.run(&["run", "-"], &job.to_string()).expect_exit(0, &["worker-0 | again"], &[]);
    let before = cluster.run(&["logs", "--previous", "pair"], "").expect_exit(0, &[], &[]);
    let mut lines: Vec<_> = before.out.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["worker-0 | first", "worker-1 | first"], "{before}");

    cluster.run(&["run", "--name", "once", "--", "true"], "").expect_exit(0, &[], &[]);
    let never = cluster.run(&["logs", "--previous", "once"], "");
    never.expect_exit(1, &[], &["no output from before a restart of once/", "clusterctl logs once/"]);
}

#[test]
fn ctrl_c_stops_a_run() {
    let cluster = CliCluster::new();
    let command = "trap 'echo saved; exit 0' TERM; echo up; while :; do sleep 0.1; done";
    let args = ["run", "--cpus", "0.01", "--mem", "32", "--name", "long", "--", command];
    let mut child = cluster.command(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "up\n");
    harness::stop::send_signal(child.id(), libc::SIGINT);
    CommandResult::wait_for(&args, child).expect_exit(-libc::SIGINT, &["saved"], &["the run is stopped"]);
    cluster.run(&["runs", "long"], "").expect_exit(0, &["STOPPED"], &[]);
}

#[test]
fn a_run_that_no_agent_can_take_says_why_it_waits() {
    let cluster = CliCluster::new();
    let args = ["run", "--cpus", "512", "--", "true"];
    let mut child = cluster.command(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains(" waiting: ") && line.contains("512 CPUs"), "{line}");
    cluster.run(&["queue"], "").expect_exit(0, &["run-", "needs 512 CPUs"], &[]);
    harness::stop::send_signal(child.id(), libc::SIGINT);
    CommandResult::wait_for(&args, child).expect_exit(-libc::SIGINT, &[], &[]);
    cluster.run(&["jobs"], "").expect_exit(0, &["there are no jobs"], &[]);
}

#[test]
fn logs_of_several_tasks_are_told_apart() {
    let cluster = CliCluster::new();
    deploy(&cluster, &[], GOOD).expect_exit(0, &[], &[]);
    let print_both = || {
        let run = cluster.run(&["logs", "/t/good"], "").expect_exit(0, &[], &[]);
        ensure!(run.out.lines().filter(|line| line.ends_with(" | up")).count() == 2, "{run}");
        Ok(())
    };
    harness::wait_until("the output of both tasks", print_both).unwrap();
    let run =
        cluster.run(&["logs", "/t/good", "--output", "json", "--tail", "1"], "").expect_exit(0, &[], &[]);
    for line in run.out.lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!((&line["line"], &line["file"]), (&json!("up"), &json!("stdout")));
    }
    let run = cluster.run(&["logs", "--timestamps", "/t"], "").expect_exit(0, &[], &[]);
    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let lines: Vec<_> = run.out.lines().map(words).collect();
    assert!(lines.len() == 2 && lines.iter().all(|line| line[0] == "/t/good"), "{run}");
    assert!(lines[0][3] <= lines[1][3], "the older line comes first: {run}");
    deploy(&cluster, &[], FAILS).expect_exit(1, &[], &[]);
    // The task that has just started again has printed nothing yet.
    let run = cluster.run_until(&["logs", "/t/fails"], &["begins", "no config"]);
    run.expect_exit(0, &["begins"], &["no config"]);
    cluster.run(&["logs", "/t/none"], "").expect_exit(1, &[], &["does not exist"]);
    let unknown = cluster.tasks("/t/good")[0].replace("._app.1", "._app.77");
    cluster.run(&["logs", &unknown], "").expect_exit(1, &[], &["does not exist"]);
}

#[test]
fn the_run_before_a_restart_can_be_read() {
    let cluster = CliCluster::new();
    // The first run fails, and the second one finds its file.
    let file = cluster.dir.path().join("was-here");
    let cmd = format!(
        "[ -e {0} ] && echo second && exec sleep 1000; echo first; touch {0}; exit 3",
        file.display()
    );
    let app = json!({"id": "/t/again", "cmd": cmd, "cpus": 0.01, "mem": 16, "backoffSeconds": 0});
    deploy(&cluster, &["--detach"], &app.to_string()).expect_exit(0, &[], &[]);
    let runs_again = |_| {
        std::thread::sleep(Duration::from_millis(100));
        cluster.run(&["logs", "/t/again"], "").out == "second\n"
    };
    assert!((0..200).any(runs_again), "the second run prints nothing");
    let task = &cluster.tasks("/t/again")[0];
    for id in ["/t/again", task.as_str()] {
        let run = cluster.run(&["logs", "--previous", id], "").expect_exit(0, &[], &[]);
        assert_eq!(run.out, "first\n", "{run}");
    }
    let first = task.replace("._app.2", "._app.1");
    cluster.run(&["logs", "-p", &first], "").expect_exit(1, &[], &["is the first run of its instance"]);
    let since = |time: &str| {
        let args = ["logs", "--timestamps", "--since", time, task.as_str()];
        cluster.run(&args, "").expect_exit(0, &[], &[])
    };
    let recent = since("10m");
    assert!(recent.out.starts_with("20") && recent.out.ends_with("Z second\n"), "{recent}");
    let is_old = |_| {
        std::thread::sleep(Duration::from_millis(100));
        since("1s").out.is_empty()
    };
    assert!((0..200).any(is_old), "the line stays new");
}

#[test]
fn the_output_of_replaced_and_stopped_tasks_can_be_read() {
    let cluster = CliCluster::new();
    let release = |text: &str| {
        let app = json!({"id": "/t/web", "cmd": format!("echo {text}; exec sleep 1000"), "cpus": 0.01, "mem": 16,
            "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0}});
        deploy(&cluster, &[], &app.to_string()).expect_exit(0, &[], &[]);
        cluster.run_until(&["logs", "/t/web"], &[text]);
    };
    release("one");
    let first = cluster.tasks("/t/web")[0].clone();
    release("two");
    let before = cluster.run_until(&["logs", "-p", "/t/web"], &[&first]);
    assert_eq!(before.out, "one\n", "{before}");
    let (_, uuid) = first.split_once("instance-").unwrap();
    cluster.run(&["logs", &uuid[..8]], "").expect_exit(0, &["one"], &[]);
    cluster.run(&["scale", "/t/web", "0"], "").expect_exit(0, &[], &[]);
    let last = cluster.run_until(&["logs", "/t/web"], &["two", "which ended"]);
    assert_eq!(last.out, "two\n", "{last}");
    cluster.run(&["logs", "00000000"], "").expect_exit(1, &[], &["no task with the id 00000000 is known"]);
}

#[test]
fn the_new_tasks_of_a_followed_app_are_printed() {
    let cluster = CliCluster::new();
    let app = r#"{"id":"/t/one","cmd":"echo up; exec sleep 1000","cpus":0.01,"mem":16,
        "upgradeStrategy":{"minHealthySeconds":0}}"#;
    deploy(&cluster, &[], app).expect_exit(0, &[], &[]);
    let mut command = cluster.command(&["logs", "-f", "/t/one", "-o", "json"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut seen = Vec::new();
    for _ in 0..3 {
        let line: serde_json::Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        assert_eq!(line["line"], "up");
        seen.push(line["task"].as_str().unwrap().to_owned());
        cluster.run(&["restart", "/t/one"], "").expect_exit(0, &[], &[]);
    }
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), 3, "{seen:?}");
    cluster.run(&["remove", "/t/one"], "").expect_exit(0, &[], &[]);
    assert!(child.wait().unwrap().success(), "it ends with the app");
}

#[test]
fn json_is_json_and_nothing_else() {
    let cluster = CliCluster::new();
    let done = deploy(&cluster, &["--output", "json"], GOOD).expect_exit(0, &[], &[]).json();
    assert_eq!((&done["result"], &done["apps"]), (&json!("complete"), &json!(["/t/good"])));
    let waits = deploy(&cluster, &["-o", "json", "--timeout", "1s"], HUGE).expect_exit(1, &[], &[]).json();
    assert_eq!((&waits["result"], &waits["reasons"][0]["app"]), (&json!("timed out"), &json!("/t/huge")));
    for (verb, count) in [("apps", 2), ("tasks", 2), ("agents", 2), ("deployments", 1), ("queue", 1)] {
        let list = cluster.run(&[verb, "--output", "json"], "").expect_exit(0, &[], &[]).json();
        assert_eq!(list.as_array().map(Vec::len), Some(count), "{verb}: {list}");
    }
    let id = waits["deploymentId"].as_str().unwrap();
    let undone =
        cluster.run(&["deployments", "cancel", id, "-o", "json"], "").expect_exit(0, &[], &[]).json();
    assert!(undone["deploymentId"].is_string(), "{undone}");
    let task = &cluster.tasks("/t/good")[0];
    assert!(cluster.run(&["kill", task, "-o", "json"], "").expect_exit(0, &[], &[]).json().is_object());
    for verb in [&["scale", "/t/good", "1"][..], &["restart", "/t/good"], &["remove", "/t/good"]] {
        let done = cluster.run(&[verb, &["-o", "json"]].concat(), "").expect_exit(0, &[], &[]).json();
        assert!(done["deploymentId"].is_string(), "{done}");
    }
    for number in ["1", "2"] {
        deploy(&cluster, &["--detach"], &GOOD.replace("good", number)).expect_exit(0, &[], &[]);
    }
    let done = cluster.run(&["remove", "/t/1", "/t/2", "-o", "json"], "").expect_exit(0, &[], &[]).json();
    assert_eq!((&done[0]["apps"], &done[1]["apps"]), (&json!(["/t/1"]), &json!(["/t/2"])));
    let failed = deploy(&cluster, &["-o", "json"], FAILS).expect_exit(1, &[], &[]).json();
    let reason = &failed["reasons"][0];
    assert_eq!((&reason["app"], &reason["failure"]["exitCode"]), (&json!("/t/fails"), &json!(7)), "{failed}");
    assert_eq!(reason["log"], json!(["stdout: begins", "stderr: no config"]));
}

/// A shell ends a script after Ctrl-C only if the program has died by the signal too.
#[test]
fn ctrl_c_ends_the_program_by_the_signal_and_leaves_the_deployment_going() {
    let cluster = CliCluster::new();
    let mut command = cluster.command(&["deploy", "-"]);
    let file = cluster.dir.path().join("huge.json");
    std::fs::write(&file, HUGE).unwrap();
    command.stdin(File::open(&file).unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("/t/huge: 0/1 running"), "{line}");
    harness::stop::send_signal(child.id(), libc::SIGINT);
    let run = CommandResult::wait_for(&["deploy"], child);
    let deployments = cluster.run(&["deployments", "-o", "json"], "").json();
    let id = deployments[0]["id"].as_str().expect("the deployment is gone");
    let cancel = format!("which removes the new app /t/huge: clusterctl deployments cancel {id}");
    run.expect_exit(-libc::SIGINT, &[], &["changes that a master has accepted continue", &cancel]);
}

#[test]
fn events_can_be_chosen() {
    let cluster = CliCluster::new();
    let file = cluster.dir.path().join("events");
    let mut command = cluster.command(&["events", "--type", "deployment_success", "--output", "json"]);
    let child = command.stdout(File::create(&file).unwrap()).stderr(Stdio::piped()).spawn().unwrap();
    // Only events after the stream has opened are shown, so the test deploys until one is there.
    for number in 0..100 {
        let document = GOOD.replace("/t/good", &format!("/t/good{number}"));
        deploy(&cluster, &[], &document).expect_exit(0, &[], &[]);
        if std::fs::metadata(&file).unwrap().len() > 0 {
            break;
        }
    }
    harness::stop::send_signal(child.id(), libc::SIGINT);
    let run = CommandResult::wait_for(&["events"], child).expect_exit(-libc::SIGINT, &[], &[]);
    let events = std::fs::read_to_string(&file).unwrap();
    let kinds: Vec<serde_json::Value> =
        events.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(
        !kinds.is_empty() && kinds.iter().all(|event| event["eventType"] == "deployment_success"),
        "{events}"
    );
    assert!(!run.err.contains("interrupted"), "a verb that reads is ended this way: {run}");
}
