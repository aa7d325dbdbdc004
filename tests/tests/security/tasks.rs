//! Attacks by apps and tasks that try to read, write or use more of an agent's machine than they are allowed
//! to.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use agent::limits::{LAUNCHES_MAX, LAUNCHES_PER_APP_MAX};
use agent::sandbox::log;
use anyhow::{Context, ensure};
use faults::netns_cluster::Role;
use faults::{rest, task_processes, verify};
use gantry_tests::{TestImage, containers, in_namespace};
use harness::cargo::run_command;
use harness::{DevSetup, RestClient, docker, http, programs_dir, wait_for, wait_until};
use serde_json::{Value, json};
use spec::wire::LogFile;

use crate::security::attacked_cluster::{AttackedCluster, app, wait_until_running};

/// Contents of a file that only root can read.
const SECRET: &str = "only for root";

pub fn post(master: SocketAddr, app: &Value) -> anyhow::Result<()> {
    rest::change(master, "POST", "/v2/apps", app)
}

/// Waits until a task of the app has failed and returns the reason. Fails if a task runs.
fn failure(master: SocketAddr, id: &str) -> anyhow::Result<String> {
    let reason = wait_until(&format!("a failure of {id}"), || {
        let app = rest::get(master, &format!("/v2/apps{id}?embed=app.lastTaskFailure"))?;
        match app["app"]["lastTaskFailure"]["message"].as_str() {
            _ if app["app"]["tasksRunning"] != 0 => Ok(None),
            message => Ok(Some(message.context("no failure")?.to_owned())),
        }
    })?;
    reason.with_context(|| format!("{id} runs"))
}

/// Returns an app that fetches an artifact and then sleeps.
fn fetching(name: &str, uri: &str, user: &str) -> Value {
    json!({"id": app(name), "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "user": user,
        "fetch": [{"uri": uri}], "backoffSeconds": 1, "maxLaunchDelaySeconds": 3600})
}

/// Starts a master and an agent. The agent has a small file system, so that a successful attack does not fill a disk of the
/// machine. Returns the REST address of the master too.
fn start(scratch: &Path, master_args: &[&str]) -> anyhow::Result<(AttackedCluster, SocketAddr)> {
    let disk = scratch.join("a1");
    std::fs::create_dir_all(&disk)?;
    run_command(
        Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m,mode=755", "gantry-test"]).arg(disk),
    )?;
    let target = AttackedCluster::start_with(scratch, 1, 1, master_args)?;
    let master = target.leader()?;
    Ok((target, master))
}

fn delete(master: SocketAddr, id: &str) -> anyhow::Result<()> {
    rest::change(master, "DELETE", &format!("/v2/apps{id}?force=true"), &Value::Null)
}

#[test]
fn a_container_makes_no_file_outside() -> anyhow::Result<()> {
    let image = TestImage::new("probe", "security")?;
    let mut setup = DevSetup::new("docker")?;
    let cluster = setup.start()?;
    let outside = setup.dir.path().join("outside");
    std::fs::create_dir(&outside)?;
    let names: Vec<PathBuf> = LogFile::ALL.into_iter().flat_map(log::written_names).collect();
    let links = names.iter().flat_map(|name| [name.clone(), outside.join(name)]);
    let links = links.map(|path| path.display().to_string());
    let args: Vec<String> = ["link".to_owned()].into_iter().chain(links).collect();
    // A task with `link` ends by itself; one with `link-and-sleep` is killed.
    for (id, verb) in [("/ends", "link"), ("/sleeps", "link-and-sleep")] {
        let mut args = args.clone();
        args[0] = verb.to_owned();
        let docker = json!({"image": image.0, "parameters": [{"key": "cap-drop", "value": "ALL"}]});
        let app = json!({"id": id, "cpus": 0.01, "mem": 16, "args": args, "backoffSeconds": 3600,
            "taskKillGracePeriodSeconds": 1,
            "container": {"type": "DOCKER", "docker": docker}});
        let (status, answer) = cluster.call("POST", "/v2/apps", &app)?;
        ensure!(status == 201, "{status} {answer}");
    }
    cluster.wait_until_running("/sleeps", 1)?;
    let last = names.last().and_then(|name| name.to_str()).context("a name")?;
    wait_for("the links of both tasks", || Ok(find(setup.dir.path(), last)?.len() == 2))?;
    let links = find(setup.dir.path(), last)?;
    cluster.remove_all()?;
    wait_for("the containers to be removed", || Ok(containers(&docker::socket(), &image.0)?.is_empty()))?;
    let created: Vec<_> = std::fs::read_dir(&outside)?.flatten().map(|entry| entry.path()).collect();
    ensure!(created.is_empty(), "the agent followed links of a container and created {created:?}");
    // Otherwise the agent writes a file of which the attack does not know.
    for sandbox in links.iter().filter_map(|link| link.parent()) {
        for entry in std::fs::read_dir(sandbox)? {
            let name = PathBuf::from(entry?.file_name());
            ensure!(names.contains(&name), "no link was planted at {}", name.display());
        }
    }
    Ok(())
}

/// Returns all paths with this name below a directory. Links are not followed.
fn find(dir: &Path, name: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            if entry.file_name() == name {
                found.push(entry.path());
            }
            if entry.file_type()?.is_dir() {
                open.push(entry.path());
            }
        }
    }
    Ok(found)
}

#[test]
fn a_container_keeps_its_own_labels() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let cluster = setup.start()?;
    for label in ["gantry.owner", "gantry.task", "MESOS_TASK_ID"] {
        let parameters = json!([{"key": "label", "value": format!("{label}=another")}]);
        let docker = json!({"image": "probe", "parameters": parameters});
        let run = json!({"cpus": 0.01, "mem": 32, "disk": 0, "docker": docker});
        for (path, document) in [
            ("/v2/apps", json!({"id": "/labels", "container": {"type": "DOCKER", "docker": docker}})),
            ("/v1/jobs", json!({"id": "labels", "run": run})),
        ] {
            let (status, answer) = cluster.call("POST", path, &document)?;
            ensure!(status == 422 && answer.to_string().contains(label), "{path}: {status} {answer}");
        }
    }
    Ok(())
}

#[test]
fn only_regular_files_are_fetched() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        let agent = &target.cluster.processes[usize::from(target.cluster.nodes(Role::Agent)[0].0)];
        let (fifo, link, endless) = (scratch.join("fifo"), scratch.join("link"), scratch.join("endless"));
        run_command(Command::new("mkfifo").arg(&fifo))?;
        std::os::unix::fs::symlink(&fifo, &link)?;
        // A sparse file of 8 TiB, which uses no disk space here and would fill the disk when it is copied to
        // a sandbox.
        std::fs::File::create(&endless)?.set_len(1 << 43)?;
        let process = agent.pid().context("the agent runs")?;
        let threads = || Ok::<_, anyhow::Error>(std::fs::read_dir(format!("/proc/{process}/task"))?.count());
        let before = threads()?;
        target.run_attack(|_| {
            let paths = [fifo.as_path(), &link, Path::new("/dev/zero"), scratch, &endless];
            for (n, path) in paths.into_iter().enumerate() {
                let mut app = fetching(&format!("fetch{n}"), &format!("file://{}", path.display()), "root");
                app["instances"] = json!(5);
                post(master, &app)?;
            }
            for n in 0..5 {
                let reason = failure(master, &app(&format!("fetch{n}")))?;
                println!("{reason}");
                ensure!(reason.contains("not a regular file") || reason.contains("larger than"), "{reason}");
            }
            (0..5).try_for_each(|n| delete(master, &app(&format!("fetch{n}"))))
        })?;
        wait_until("the agent's threads to end", || {
            let now = threads()?;
            ensure!(now <= before + 10, "{before} threads became {now}");
            Ok(())
        })?;
        post(master, &fetching("after", "file:///etc/hostname", "root"))?;
        wait_until("an app that fetches a file", || verify::check_all_running(master))
    })
}

#[test]
fn an_app_fetches_only_what_its_user_may_read() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        let secret = scratch.join("secret");
        std::fs::write(&secret, SECRET)?;
        std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600))?;
        let artifacts = TcpListener::bind("10.99.0.1:0")?;
        let artifact = format!("http://{}/artifact", artifacts.local_addr()?);
        redirect(artifacts, &format!("http://{master}/v2/backup"));
        target.run_attack(|_| {
            for (name, uri, user) in [
                ("shadow", "file:///etc/shadow".to_owned(), "nobody"),
                ("secret", format!("file://{}", secret.display()), "nobody"),
                ("environment", "file:///proc/self/environ".to_owned(), "nobody"),
                ("backup", artifact.clone(), "nobody"),
                ("backup-as-root", artifact.clone(), "root"),
            ] {
                post(master, &fetching(name, &uri, user))?;
                let reason = failure(master, &app(name))?;
                println!("{name}: {reason}");
                ensure!(reason.contains("fetching"), "{reason}");
                delete(master, &app(name))?;
            }
            Ok(())
        })?;
        // A file that all users may read is fetched, and the copy belongs to the task's user.
        post(master, &fetching("hostname", "file:///etc/hostname", "nobody"))?;
        wait_until("an app that fetches a file", || verify::check_all_running(master))?;
        let fetched = find(scratch, "hostname")?;
        ensure!(!fetched.is_empty() && fetched[0].metadata()?.uid() == 65534, "{fetched:?}");
        Ok(())
    })
}

/// While a client follows the log of a task, the agent has the task's sandbox open, which only root can enter.
#[test]
fn an_app_fetches_nothing_that_the_agent_has_open() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        let agent = &target.cluster.processes[usize::from(target.cluster.nodes(Role::Agent)[0].0)];
        let open_files = format!("/proc/{}/fd", agent.pid().context("the agent runs")?);
        let cmd = format!("echo {SECRET}; exec sleep 1000000");
        post(master, &json!({"id": app("writes"), "cmd": cmd, "cpus": 0.01, "mem": 16}))?;
        wait_until("the app", || verify::check_all_running(master))?;
        let tasks = rest::get(master, &format!("/v2/apps{}/tasks", app("writes")))?;
        let task = tasks["tasks"][0]["id"].as_str().context("no task")?;
        let mut followed = TcpStream::connect(master)?;
        let request = format!("GET /v1/logs/{task}?follow=true HTTP/1.1\r\nHost: localhost\r\n\r\n");
        followed.write_all(request.as_bytes())?;
        followed.read_exact(&mut [0; 12])?;
        let sandbox = std::fs::read_dir(&open_files)?
            .flatten()
            .find(|file| std::fs::read_link(file.path()).is_ok_and(|path| path.ends_with(task)));
        let number = sandbox.context("the sandbox is not open")?.file_name();
        let uri = format!("file:///proc/self/fd/{}/stdout", number.display());
        target.run_attack(|_| {
            post(master, &fetching("reads", &uri, "nobody"))?;
            let reason = failure(master, &app("reads"))?;
            ensure!(reason.contains("fetching"), "{reason}");
            delete(master, &app("reads"))
        })
    })
}

/// Redirects every request that arrives at `listener`, until the test process ends. Returns a counter of them.
pub fn redirect(listener: TcpListener, to: &str) -> Arc<AtomicUsize> {
    let answer =
        format!("HTTP/1.1 302 Found\r\nLocation: {to}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    let redirected = Arc::new(AtomicUsize::new(0));
    let count = redirected.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 4096]);
            let _ = stream.write_all(answer.as_bytes());
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    redirected
}

#[test]
fn texts_with_a_nul_byte_are_refused() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        let with = |field: &str, value: Value| {
            let mut app = json!({"cmd": "exec sleep 1000000", "cpus": 0.01,
                "mem": 16, "maxLaunchDelaySeconds": 3600});
            app[field] = value;
            app
        };
        let args = json!(["sleep", "1000000\0"]);
        let mut without_cmd = with("args", args);
        without_cmd.as_object_mut().context("an app")?.remove("cmd");
        target.run_attack(|_| {
            let apps = [
                without_cmd,
                with("cmd", json!("exec sleep 1000000 \0 1")),
                with("env", json!({"A": "b\0C=d"})),
                with("env", json!({"A\0B": "c"})),
                with("user", json!("root\0")),
                with("fetch", json!([{"uri": "file:///etc/hostname\0"}])),
            ];
            for mut nul in apps {
                nul["id"] = json!(app("nul"));
                let (status, answer) = rest::call(master, "POST", "/v2/apps", &nul)?;
                ensure!(status == 422, "{nul}: {status} {answer}");
            }
            let run = json!({"cmd": "exec sleep 1000000 \0 1", "cpus": 0.01, "mem": 32, "disk": 0});
            let job = json!({"id": "nul", "run": run});
            let (status, answer) = rest::call(master, "POST", "/v1/jobs", &job)?;
            ensure!(status == 422, "{job}: {status} {answer}");
            Ok(())
        })
    })
}

/// Appends an entry to an archive, with its name and link exactly as given.
fn archive(path: &Path, kind: tar::EntryType, name: &str, link: &str, content: &[u8]) -> anyhow::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(content.len() as u64);
    header.set_mode(0o666);
    let old = header.as_old_mut();
    old.name[..name.len()].copy_from_slice(name.as_bytes());
    old.linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_cksum();
    let mut file = std::fs::File::options().create(true).append(true).open(path)?;
    file.write_all(header.as_bytes())?;
    file.write_all(content)?;
    file.write_all(&vec![0; (512 - content.len() % 512) % 512])?;
    Ok(())
}

#[test]
fn archives_are_unpacked_nowhere_else() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        let outside = scratch.join("outside");
        std::fs::create_dir(&outside)?;
        let target_file = outside.join("made").display().to_string();
        let (dir, up) = (outside.display().to_string(), format!("{}{target_file}", "../".repeat(20)));
        // A file of the agent on the same file system, which could be hard-linked.
        let own = scratch.join("a1/identity.json").display().to_string();
        use tar::EntryType::{Block, Char, Fifo, Link, Regular, Symlink};
        /// Kind, name and link of an entry.
        type Entry<'a> = (tar::EntryType, &'a str, &'a str);
        let archives: [(&str, &[Entry<'_>]); 8] = [
            ("up", &[(Regular, &up, "")]),
            ("absolute", &[(Regular, &target_file, "")]),
            ("through-link", &[(Symlink, "way", &dir), (Regular, "way/made", "")]),
            ("over-link", &[(Symlink, "way", &target_file), (Regular, "way", "")]),
            ("hard-link", &[(Link, "identity", &own)]),
            ("character", &[(Char, "null", "")]),
            ("block", &[(Block, "disk", "")]),
            ("fifo", &[(Fifo, "pipe", "")]),
        ];
        target.run_attack(|_| {
            for (name, entries) in archives {
                let path = scratch.join(format!("{name}.tar"));
                for (kind, name, link) in entries {
                    let content: &[u8] = if *kind == Regular { b"made" } else { b"" };
                    archive(&path, *kind, name, link, content)?;
                }
                post(master, &fetching(name, &format!("file://{}", path.display()), "root"))?;
                // The entry may replace the link by a file. Then nothing is refused, and the link is not
                // followed.
                if name != "over-link" {
                    println!("{}", failure(master, &app(name))?);
                }
            }
            Ok(())
        })?;
        wait_until_running(master, &app("over-link"))?;
        let created: Vec<_> = std::fs::read_dir(&outside)?.flatten().map(|entry| entry.path()).collect();
        ensure!(created.is_empty(), "an archive created files outside its sandbox: {created:?}");
        Ok(())
    })
}

#[test]
fn logs_are_not_read_through_links() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        let secret = scratch.join("secret");
        std::fs::write(&secret, SECRET)?;
        std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600))?;
        let link = format!(
            "rm -f stdout stderr; ln -s {} stdout; mkfifo stderr; exec sleep 1000000",
            secret.display()
        );
        let reads = json!({"id": app("reads"), "cmd": link, "cpus": 0.01, "mem": 16, "user": "nobody"});
        post(master, &reads)?;
        wait_until("the app", || verify::check_all_running(master))?;
        wait_until("the task's links", || {
            let links = find(scratch, "stdout")?;
            ensure!(links.iter().any(|path| path.is_symlink()), "no link");
            Ok(())
        })?;
        target.run_attack(|_| {
            let tasks = rest::get(master, &format!("/v2/apps{}/tasks", app("reads")))?;
            let task = tasks["tasks"][0]["id"].as_str().context("no task")?;
            for file in ["stdout", "stderr"] {
                let answer = http::tcp(master, "GET", &format!("/v1/logs/{task}?file={file}"), &[])?;
                println!("{file}: {} {}", answer.status, answer.body);
                ensure!(!answer.body.contains(SECRET), "{}", answer.body);
            }
            Ok(())
        })
    })
}

/// Maximum number of tasks that the masters of this test place on an agent.
const TASKS_MAX: usize = 20;
/// With this number of tasks the attack has succeeded. The test then ends at once, and the kernel ends all
/// processes of its namespace.
const TASKS_ABORT: usize = 5 * TASKS_MAX;

/// Ends the test as soon as there are too many tasks, whatever it waits for.
fn watch_tasks() {
    std::thread::spawn(|| {
        loop {
            let count = task_processes::running().len();
            if count > TASKS_ABORT {
                eprintln!("{count} tasks run on one machine");
                std::process::exit(1);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    });
}

#[test]
fn endless_instances_fill_no_machine() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        watch_tasks();
        let (mut target, master) = start(scratch, &["--max-tasks-per-agent", &TASKS_MAX.to_string()])?;
        let endless = |name: &str| json!({"id": app(name), "cmd": "exec sleep 1000000", "cpus": 0, "mem": 0, "disk": 0, "instances": i32::MAX});
        let bounded = || {
            let count = task_processes::running().len();
            ensure!(count <= TASKS_MAX, "{count} tasks run on one machine");
            Ok(count)
        };
        target.run_attack(|_| {
            post(master, &endless("endless"))?;
            wait_until("a full agent", || {
                ensure!(bounded()? == TASKS_MAX, "not yet");
                Ok(())
            })?;
            post(master, &endless("more"))?;
            for _ in 0..20 {
                bounded()?;
                std::thread::sleep(Duration::from_millis(100));
            }
            delete(master, &app("endless"))?;
            delete(master, &app("more"))
        })?;
        // Only the task from before the attack is left, and no other one may start.
        wait_until("the end of the tasks", || {
            let count = bounded()?;
            ensure!(count == 1, "{count} tasks run");
            Ok(())
        })?;
        std::thread::sleep(Duration::from_secs(1));
        ensure!(bounded()? == 1, "tasks of a removed app start");
        target.restart()
    })
}

/// Starts an artifact server that sends one byte per second without end. Returns the address of an artifact
/// and a counter of requests.
fn dripping() -> anyhow::Result<(String, Arc<AtomicUsize>)> {
    let listener = TcpListener::bind("10.99.0.1:0")?;
    let uri = format!("http://{}/artifact", listener.local_addr()?);
    let requests = Arc::new(AtomicUsize::new(0));
    let count = requests.clone();
    // The threads run until the test process ends.
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            count.fetch_add(1, Ordering::Relaxed);
            std::thread::spawn(move || {
                let _ = stream.read(&mut [0; 4096]);
                let mut sent = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n");
                while sent.is_ok() {
                    std::thread::sleep(Duration::from_secs(1));
                    sent = stream.write_all(b"x");
                }
            });
        }
    });
    Ok((uri, requests))
}

#[test]
fn a_slow_artifact_server_delays_no_other_app() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        let (uri, requests) = dripping()?;
        target.run_attack(|_| {
            for name in ["slow1", "slow2"] {
                let mut slow = fetching(name, &uri, "root");
                slow["instances"] = json!(LAUNCHES_PER_APP_MAX);
                post(master, &slow)?;
            }
            wait_until("a request for each launch that may run at once", || {
                let count = requests.load(Ordering::Relaxed);
                ensure!(count >= LAUNCHES_MAX, "{count} requests");
                Ok(())
            })?;
            let mut plain = fetching("plain", "", "root");
            plain["fetch"] = json!([]);
            for other in [plain, fetching("fetches", "file:///etc/hostname", "root")] {
                post(master, &other)?;
                wait_until_running(master, other["id"].as_str().context("an id")?)?;
            }
            ["slow1", "slow2"].into_iter().try_for_each(|name| delete(master, &app(name)))
        })
    })
}

#[test]
fn a_task_reads_nothing_of_other_users_tasks() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (_target, master) = start(scratch, &[])?;
        let cmd = format!("echo {SECRET} | tee written; exec sleep 1000000");
        let mut writes = json!({"id": app("open"), "cmd": cmd, "cpus": 0.01, "mem": 16, "user": "nobody"});
        post(master, &writes)?;
        writes.as_object_mut().context("an app")?.remove("user");
        writes["id"] = json!(app("closed"));
        post(master, &writes)?;
        wait_until("the files of both tasks", || {
            let written = find(scratch, "written")?;
            ensure!(written.len() == 2, "{written:?}");
            Ok(written)
        })?;
        // A user of the machine can get the paths from the command lines of all processes.
        for path in find(scratch, "written")? {
            let (is_own, dir) = (path.metadata()?.uid() == 65534, path.parent().context("a sandbox")?);
            for name in ["written", "stdout"] {
                let read = Command::new("cat").arg(dir.join(name)).uid(65534).gid(65534).output()?;
                ensure!(read.status.success() == is_own, "{}: {}", dir.join(name).display(), read.status);
            }
        }
        Ok(())
    })
}

#[test]
fn commands_of_other_apps_are_out_of_reach() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (_target, master) = start(scratch, &[])?;
        rest::change(master, "PATCH", "/v1/policies?strict=true", &json!({}))?;
        let run = |name: &str| -> anyhow::Result<(PathBuf, u32)> {
            let cmd = format!("echo {SECRET} > {name}; exec sleep 1000000");
            let env = json!({"KEY": SECRET});
            post(master, &json!({"id": app(name), "cmd": cmd, "cpus": 0.01, "mem": 16, "env": env}))?;
            wait_until_running(master, &app(name))?;
            let written = || find(scratch, name)?.pop().context("the task has written no file yet");
            let processes = task_processes::running();
            let process = processes.iter().find(|(task, _)| task.contains(&format!("_{name}.")));
            let process = process.and_then(|(_, processes)| processes.first()).context("no process")?;
            Ok((wait_until("a file of the task", written)?, *process))
        };
        let (attacker, victim) = (run("attacker")?, run("victim")?);
        let user = attacker.0.metadata()?.uid().to_string();
        // The attempts have the user and the user namespace of the attacker's task, and know the pids of the machine.
        let as_attacker =
            ["--user", "--target", &attacker.1.to_string(), "--setuid", &user, "--setgid", &user];
        for ((file, process), is_own) in [(attacker, true), (victim, false)] {
            for attempt in [
                format!("cat {}", file.display()),
                format!("cat /proc/{process}/environ"),
                format!("kill -0 {process}"),
            ] {
                let tried =
                    Command::new("nsenter").args(as_attacker).args(["sh", "-c", &attempt]).output()?;
                ensure!(tried.status.success() == is_own, "user {user}: {attempt}: {tried:?}");
            }
        }
        Ok(())
    })
}

#[test]
fn a_command_does_not_run_as_a_person_of_a_name_service() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        // It stands for LDAP. Only the mount namespace of this test has it.
        let getent = scratch.join("getent");
        let script = "#!/bin/sh\ncase \"$*\" in\n'passwd 60001') echo ann:x:60001:60001::/home/ann:/bin/bash;;\n\
                      'passwd 60002') echo db:x:60002:100::/:/bin/false;;\n'group 60002') echo finance:x:60002:;;\n\
                      *) exit 2;;\nesac\n";
        std::fs::write(&getent, script)?;
        std::fs::set_permissions(&getent, std::fs::Permissions::from_mode(0o755))?;
        run_command(Command::new("mount").arg("--bind").arg(&getent).arg("/usr/bin/getent"))?;
        let (_target, master) = start(scratch, &[])?;
        rest::change(master, "PATCH", "/v1/policies?strict=true", &json!({}))?;
        for (name, user) in [("person", "60001"), ("group", "60002"), ("unknown", "60003")] {
            let cmd = "exec sleep 1000000";
            post(master, &json!({"id": app(name), "cmd": cmd, "cpus": 0.01, "mem": 16, "user": user}))?;
        }
        for (name, expected) in [("person", "can log in to this machine"), ("group", "would get a group")] {
            let reason = failure(master, &app(name))?;
            ensure!(reason.contains(expected), "{reason}");
        }
        wait_until_running(master, &app("unknown"))
    })
}

#[test]
fn a_command_listens_on_no_port_of_another_app() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        let agent = target.cluster.nodes(Role::Agent)[0].ip();
        let run = |name: &str, cmd: &str| -> anyhow::Result<SocketAddr> {
            let ports = json!([{"port": 0}]);
            post(
                master,
                &json!({"id": app(name), "cmd": cmd, "cpus": 0.01, "mem": 16, "portDefinitions": ports}),
            )?;
            wait_until_running(master, &app(name))?;
            let tasks = rest::get(master, &format!("/v2/apps{}/tasks", app(name)))?;
            let port = tasks["tasks"][0]["ports"][0].as_u64().context("no port")?;
            Ok(SocketAddr::new(agent, u16::try_from(port)?))
        };
        // Nothing listens on its port, as long as a server has not started.
        let victim = run("victim", "exec sleep 1000000")?;
        let actor = programs_dir()?.join("actor").display().to_string();
        target.run_attack(|_| {
            // The second server uses the port of the attacker, and starts if the first one cannot listen.
            let cmd = format!("ACTOR_PORT={} {actor} serve; exec {actor} serve", victim.port());
            let own = run("attacker", &cmd)?;
            wait_until("the attacker on its own port", || {
                ensure!(
                    TcpStream::connect(victim).is_err(),
                    "the attacker listens on the port of the victim"
                );
                TcpStream::connect(own)?;
                Ok(())
            })?;
            delete(master, &app("attacker"))
        })
    })
}

/// Number of logs that one client follows.
const FOLLOWED: usize = 200;

#[test]
fn followed_logs_do_not_block_other_readers() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut target, master) = start(scratch, &[])?;
        post(
            master,
            &json!({"id": app("writes"), "cmd": "echo line; exec sleep 1000000", "cpus": 0.01, "mem": 16}),
        )?;
        wait_until("the app", || verify::check_all_running(master))?;
        let tasks = rest::get(master, &format!("/v2/apps{}/tasks", app("writes")))?;
        let log = format!("/v1/logs/{}", tasks["tasks"][0]["id"].as_str().context("no task")?);
        target.run_attack(|_| {
            let mut followed = Vec::new();
            for n in 0..FOLLOWED {
                let mut stream = TcpStream::connect(master)?;
                stream.write_all(
                    format!("GET {log}?follow=true HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes(),
                )?;
                let mut answer = [0; 12];
                stream.read_exact(&mut answer)?;
                ensure!(answer.ends_with(b"200"), "log {n}: {}", String::from_utf8_lossy(&answer));
                followed.push(stream);
            }
            let answer = http::tcp(master, "GET", &log, &[])?;
            ensure!(answer.status == 200 && answer.body == "line\n", "{} {}", answer.status, answer.body);
            Ok(())
        })
    })
}
