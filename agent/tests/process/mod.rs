//! Tests of the process runtime with real processes, control groups and mount namespaces. They need root, and
//! fail without it.

mod exec;
mod fixture;
mod isolation;
mod killed_agent;
mod sandbox;

use std::ffi::CString;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fixture::{Fixture, PORTS, is_alive, open, pid_in};
use futures_util::StreamExt;
use gantry_agent::runtime::cgroup::{Cgroup, CgroupLimits};
use gantry_agent::runtime::process::cgroup_name;
use gantry_agent::runtime::process::task_dir::{self, STARTED_FILE, StartedProcess};
use gantry_agent::runtime::{Exit, LaunchSpec, RunStatus, Runtime, RuntimeError, Signal};
use parking_lot::Mutex;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde_json::json;
use spec::job::NoticeSignal;
use spec::wire::LogFile;
use system::open_files;

use crate::common::{self, eventually, log_of, silent, text, usage_during};
use gantry_agent::runtime::{RuntimeAccess, RuntimeUsage};

#[tokio::test]
async fn an_exited_task_has_its_status_and_logs() {
    let fixture = Fixture::new();
    let process = &fixture.process;
    let task = fixture.shell("exit", "echo one; echo two >&2; echo $GREETING; pwd; exit 3").await;
    let exit = process.wait(&task).await.unwrap();
    assert_eq!((exit.code, exit.out_of_memory), (Some(3), false));
    assert_eq!(exit.message, "", "the status says it all");
    assert!(exit.at.is_some());
    assert_eq!(process.wait(&task).await.unwrap(), exit);
    let sandbox = fixture.sandbox(&task);
    assert_eq!(fixture.output(&task).await, format!("one\nhello\n{}\n", sandbox.display()));
    let read = async |file, tail| text(process.log(&log_of(&task, file, tail, false)).await.unwrap()).await;
    assert_eq!(read(LogFile::Stderr, None).await, "two\n");
    assert_eq!(read(LogFile::Stdout, Some(2)).await, format!("hello\n{}\n", sandbox.display()));

    process.signal(&task, Signal::Term).await.expect("it has ended: nothing to do");
    process.signal(&task, Signal::Kill).await.expect("it has ended: nothing to do");
    assert!(matches!(&process.list().await.unwrap()[0].status, RunStatus::Exited(status) if *status == exit));
    process.remove(&task).await.unwrap();
    process.remove(&task).await.expect("there is none: nothing to do");
    assert_eq!(process.list().await.unwrap(), []);
    assert!(!Cgroup::new(cgroup_name(&task)).exists(), "its group is gone");
    assert!(sandbox.join("stdout").exists(), "its sandbox is not");
    assert!(matches!(process.wait(&task).await, Err(RuntimeError::NotFound)));
    assert!(matches!(process.signal(&task, Signal::Kill).await, Err(RuntimeError::NotFound)));
}

#[tokio::test]
async fn arguments_without_a_shell() {
    let fixture = Fixture::new();
    let task = fixture.run("args", json!({"args": ["printf", "%s|", "a b", "$HOME"]})).await;
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(0));
    assert_eq!(fixture.output(&task).await, "a b|$HOME|");
}

#[tokio::test]
async fn a_process_that_cannot_start_has_a_reason_and_is_removed() {
    let fixture = Fixture::new();
    let process = &fixture.process;
    let mut wrong_mount = json!({"cmd": "true", "container": {"type": "MESOS", "volumes": []}});
    wrong_mount["container"]["volumes"] =
        json!([{"containerPath": "in", "hostPath": "/no/such", "mode": "RO"}]);
    for (fields, reason) in [
        (json!({"args": ["/no space left on device"]}), "No such file"),
        (wrong_mount, "mounting /no/such on"),
        (json!({}), "neither cmd nor args"),
        (json!({"cmd": "true", "networks": [{"mode": "container/bridge"}]}), "networks need a Docker image"),
    ] {
        let launch = fixture.prepare("wrong", fields);
        let error = process.start(&launch, silent()).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert!(!error.is_lack_of_space(), "{error}");
        assert!(!Cgroup::new(cgroup_name(&launch.task)).exists());
    }
    let mut stranger = fixture.prepare("wrong", json!({"cmd": "true"}));
    Arc::make_mut(&mut stranger.app).user = Some("no-such-user".to_owned());
    let error = process.start(&stranger, silent()).await.unwrap_err();
    assert!(matches!(&error, RuntimeError::Failed(text) if text.contains("no-such-user")), "{error}");
    let mut lacking = fixture.prepare("wrong", json!({"cmd": "true"}));
    lacking.devices = vec!["/dev/no-such-device".into()];
    let error = process.start(&lacking, silent()).await.unwrap_err();
    assert!(
        matches!(&error, RuntimeError::Failed(text) if text.contains("no device /dev/no-such")),
        "{error}"
    );
    assert_eq!(process.list().await.unwrap(), []);
}

/// Each step of the start fails once: the disk has room for one file more each time.
#[tokio::test]
async fn a_start_that_a_full_disk_prevents_says_so() {
    let fixture = Fixture::new();
    let launch = fixture.prepare("full", json!({"cmd": "true"}));
    let directory = fixture.data.path().join("process");
    // SAFETY: only the mount namespace is unshared, not the file descriptors.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
    let mut has_started = false;
    for files in 2..40 {
        let options = CString::new(format!("mode=700,nr_inodes={files}")).unwrap();
        mount("gantry-test", &directory, "tmpfs", MountFlags::empty(), options.as_c_str()).unwrap();
        match fixture.process.start(&launch, silent()).await {
            Ok(_) => {
                assert_eq!(fixture.process.wait(&launch.task).await.unwrap().code, Some(0));
                has_started = true;
            }
            Err(error) => assert!(error.is_lack_of_space(), "with room for {files} files: {error}"),
        }
        unmount(&directory, UnmountFlags::DETACH).unwrap();
        if has_started {
            break;
        }
    }
    assert!(has_started);
}

#[tokio::test]
async fn a_task_that_ignores_term_is_killed() {
    let fixture = Fixture::new();
    let task = fixture.shell("stubborn", "trap '' TERM; echo ready; while :; do sleep 1; done").await;
    let mut log = fixture.process.log(&log_of(&task, LogFile::Stdout, None, true)).await.unwrap();
    assert_eq!(log.next().await.unwrap().unwrap().data, "ready\n");
    fixture.process.signal(&task, Signal::Term).await.unwrap();
    let early = tokio::time::timeout(Duration::from_millis(300), fixture.process.wait(&task)).await;
    assert!(early.is_err(), "it ignores SIGTERM");
    fixture.process.signal(&task, Signal::Kill).await.unwrap();
    let exit = fixture.process.wait(&task).await.unwrap();
    assert_eq!(exit.code, Some(137));
    assert!(log.next().await.is_none(), "a followed log ends with the task");
}

/// The shell around a command would end with the default action of the signal.
#[tokio::test]
async fn a_notice_reaches_only_processes_that_handle_it() {
    let fixture = Fixture::new();
    let trap = "trap 'echo saved' USR1; echo ready; while :; do sleep 0.1; done";
    let task = fixture.shell("noticed", &format!("sleep 600 & sh -c \"{trap}\"")).await;
    let mut log = fixture.process.log(&log_of(&task, LogFile::Stdout, None, true)).await.unwrap();
    assert_eq!(log.next().await.unwrap().unwrap().data, "ready\n");
    fixture.process.signal(&task, Signal::Notice(NoticeSignal::Sigusr1)).await.unwrap();
    assert_eq!(log.next().await.unwrap().unwrap().data, "saved\n");
    fixture.process.signal(&task, Signal::Term).await.unwrap();
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(143));
}

#[tokio::test]
async fn term_reaches_the_whole_process_group() {
    let fixture = Fixture::new();
    let task = fixture.shell("group", "sleep 600 & echo $! > child; wait").await;
    let child = pid_in(fixture.sandbox(&task).join("child")).await;
    fixture.process.signal(&task, Signal::Term).await.unwrap();
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(143));
    assert!(!is_alive(child));
}

#[tokio::test]
async fn no_grandchild_outlives_its_task() {
    let fixture = Fixture::new();
    // The process has a session of its own, ignores SIGTERM, and its parent has ended.
    let escape = concat!(
        "setsid sh -c 'trap \"\" TERM; echo $$ > child; sleep 600' & ",
        "while ! [ -s child ]; do sleep 0.01; done"
    );
    let ended = fixture.shell("ended", &format!("{escape}; exit 0")).await;
    assert_eq!(fixture.process.wait(&ended).await.unwrap().code, Some(0));
    assert!(!is_alive(pid_in(fixture.sandbox(&ended).join("child")).await));

    let killed = fixture.shell("killed", &format!("{escape}; sleep 600")).await;
    let child = pid_in(fixture.sandbox(&killed).join("child")).await;
    fixture.process.signal(&killed, Signal::Kill).await.unwrap();
    fixture.process.wait(&killed).await.unwrap();
    assert!(!is_alive(child));

    let removed = fixture.shell("removed", &format!("{escape}; sleep 600")).await;
    let child = pid_in(fixture.sandbox(&removed).join("child")).await;
    let started = fixture.started(&removed);
    fixture.process.remove(&removed).await.unwrap();
    assert!(!is_alive(child) && !started.process.is_alive() && !started.shim.is_alive());
}

#[tokio::test]
async fn a_task_above_its_memory_limit_ends_as_out_of_memory() {
    let fixture = Fixture::new();
    let program = common::this_program();
    let task = fixture.run("oom", json!({"args": [program, "allocate-mib", "400"], "mem": 32})).await;
    let exit = fixture.process.wait(&task).await.unwrap();
    assert!(exit.out_of_memory, "{exit:?}");
    assert_eq!(exit.code, Some(137));
    let limit = json!({"args": [program, "allocate-mib", "100"], "mem": 32, "resourceLimits": {"mem": 256}});
    let task = fixture.run("fits", limit).await;
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(0));
}

/// Without a limit, one task that forks without end would leave no processes for others.
#[tokio::test]
async fn a_task_that_fails_at_its_limit_of_processes_says_so() {
    let fixture = Fixture::new();
    let task = fixture.shell("forks", "while :; do sleep 0.1; done").await;
    let files = Cgroup::new(cgroup_name(&task)).procs_files();
    let limit = files.iter().map(|file| file.with_file_name("pids.max")).find(|file| file.exists()).unwrap();
    assert!(std::fs::read_to_string(&limit).unwrap().trim().parse::<u32>().is_ok(), "it has a limit");
    std::fs::write(&limit, "1").unwrap();
    let exit = fixture.process.wait(&task).await.unwrap();
    assert!(exit.message.ends_with("; it was refused more than 1 processes and threads"), "{exit:?}");
}

#[tokio::test]
async fn use_of_cpu_and_memory_is_measured() {
    let fixture = Fixture::new();
    let args = [common::this_program().display().to_string(), "burn".to_owned()];
    let task = fixture.run("burn", json!({"args": args, "resourceLimits": {"cpus": 0.5}})).await;
    let measured = usage_during(&fixture.process, &task, Duration::from_millis(1500)).await;
    assert!((50..=700).contains(&measured.cpus_milli), "about half a core at most: {measured:?}");
    assert!((10_000..64 << 20).contains(&measured.mem_bytes), "{measured:?}");
    fixture.process.remove(&task).await.unwrap();
    assert_eq!(fixture.process.usage(&[task]).await, []);
}

#[tokio::test]
async fn a_restarted_agent_finds_its_processes() {
    let fixture = Fixture::new();
    let running = fixture.shell("up", "sleep 600; exit 4").await;
    let ended = fixture.shell("down", "exit 7").await;
    fixture.process.wait(&ended).await.unwrap();
    let handle = |found: &[gantry_agent::runtime::ObservedTask]| {
        found.iter().find(|found| found.task == running).map(|found| found.handle.clone())
    };
    let before = handle(&fixture.process.list().await.unwrap());

    let again = open(fixture.data.path());
    let observed = again.list().await.unwrap();
    assert_eq!(observed.len(), 2);
    assert_eq!(handle(&observed), before, "the same process");
    for task in &observed {
        match &task.status {
            RunStatus::Running => assert_eq!(task.task, running),
            RunStatus::Exited(exit) => assert_eq!((&task.task, exit.code), (&ended, Some(7))),
            RunStatus::Created => panic!("{task:?}"),
        }
    }
    let check = "echo starting; echo ' replica is behind'; echo; exit 5";
    assert_eq!(again.exec(&running, check).await.unwrap(), (5, "replica is behind".to_owned()));
    let (exit, signalled) = tokio::join!(again.wait(&running), again.signal(&running, Signal::Term));
    signalled.unwrap();
    assert_eq!(exit.unwrap().code, Some(143));
}

#[tokio::test]
async fn a_task_whose_shim_is_killed_ends_with_an_unknown_status() {
    let fixture = Fixture::new();
    let task = fixture.shell("orphan", "setsid sleep 600 & echo $! > child; sleep 600").await;
    let child = pid_in(fixture.sandbox(&task).join("child")).await;
    let started = fixture.started(&task);
    rustix::process::kill_process(started.shim.raw().unwrap(), rustix::process::Signal::KILL).unwrap();
    let exit = fixture.process.wait(&task).await.unwrap();
    assert_eq!((exit.code, exit.out_of_memory), (None, false));
    assert!(exit.message.contains("unknown status"), "{exit:?}");
    assert!(!started.process.is_alive() && !is_alive(child), "no process survives its shim");
    assert_eq!(fixture.process.wait(&task).await.unwrap(), exit, "the same answer again");
    fixture.process.remove(&task).await.unwrap();
}

#[tokio::test]
async fn a_task_that_exits_with_0_because_its_machine_shuts_down_has_not_succeeded() {
    for is_shutdown in [false, true] {
        let fixture = Fixture::new();
        let task = fixture.shell("saver", "trap 'exit 0' TERM; sleep 600 & echo $! > child; wait").await;
        pid_in(fixture.sandbox(&task).join("child")).await;
        let started = fixture.started(&task);
        if is_shutdown {
            rustix::process::kill_process(started.shim.raw().unwrap(), rustix::process::Signal::TERM)
                .unwrap();
        }
        fixture.process.signal(&task, Signal::Term).await.unwrap();
        assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(0));

        let earlier = StartedProcess { boot_id: "an earlier boot".to_owned(), ..started };
        task_dir::write_json(&fixture.task_dir(&task), STARTED_FILE, &earlier).unwrap();
        let exit = fixture.process.wait(&task).await.unwrap();
        assert_eq!(exit.code, (!is_shutdown).then_some(0), "{exit:?}");
        assert_eq!(exit.message.contains("machine was restarted"), is_shutdown, "{exit:?}");
        fixture.process.remove(&task).await.unwrap();
    }
}

/// A task that runs as root can make groups, for example for containers of its own.
#[tokio::test]
async fn no_process_survives_its_shim_in_a_group_that_the_task_has_made() {
    let fixture = Fixture::new();
    let task = fixture.shell("groups", "setsid sleep 600 & echo $! > child; sleep 600").await;
    let child = pid_in(fixture.sandbox(&task).join("child")).await;
    for file in Cgroup::new(format!("{}/inner", cgroup_name(&task))).procs_files() {
        // The hierarchies of two controllers may be one.
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, child.to_string()).unwrap();
    }
    let shim = fixture.started(&task).shim.raw().unwrap();
    rustix::process::kill_process(shim, rustix::process::Signal::KILL).unwrap();
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, None);
    assert!(!is_alive(child));
    fixture.process.remove(&task).await.unwrap();
    assert!(!Cgroup::new(cgroup_name(&task)).exists(), "its group is gone, too");
}

#[tokio::test]
async fn tasks_from_before_a_reboot_have_ended() {
    let fixture = Fixture::new();
    let task = fixture.shell("reboot", "exit 0").await;
    fixture.process.wait(&task).await.unwrap();
    let directory = fixture.task_dir(&task);
    std::fs::remove_file(directory.join(task_dir::EXIT_FILE)).unwrap();
    let before = StartedProcess { boot_id: "another".to_owned(), ..fixture.started(&task) };
    task_dir::write_json(&directory, STARTED_FILE, &before).unwrap();
    let observed = fixture.process.list().await.unwrap();
    let RunStatus::Exited(Exit { code: None, message, .. }) = &observed[0].status else {
        panic!("{observed:?}")
    };
    assert!(message.contains("restarted"), "{message}");
}

#[tokio::test]
async fn only_the_task_sees_its_resolv_conf() {
    let fixture = Fixture::new();
    let machine = std::fs::read_to_string("/etc/resolv.conf").unwrap();
    let mut launch = fixture.prepare("resolver", json!({"cmd": "cat /etc/resolv.conf; pwd; sleep 600"}));
    launch.resolvers.host = "127.0.0.77".parse().ok();
    fixture.process.start(&launch, silent()).await.unwrap();
    let mut log = fixture.process.log(&log_of(&launch.task, LogFile::Stdout, None, true)).await.unwrap();
    let mut seen = String::new();
    while seen.lines().count() < 2 {
        seen += std::str::from_utf8(&log.next().await.unwrap().unwrap().data).unwrap();
    }
    assert!(seen.starts_with("nameserver 127.0.0.77\n"), "{seen}");
    assert_eq!(std::fs::read_to_string("/etc/resolv.conf").unwrap(), machine, "the machine's own stays");
    let check = format!("grep -q 127.0.0.77 /etc/resolv.conf && [ $(pwd) = {} ]", launch.sandbox.display());
    assert_eq!(
        fixture.process.exec(&launch.task, &check).await.unwrap().0,
        0,
        "checks see what the task sees"
    );
}

#[tokio::test]
async fn volumes_are_mounted_for_the_task_alone() {
    let fixture = Fixture::new();
    let shared = tempfile::tempdir().unwrap();
    std::fs::write(shared.path().join("note"), "from outside").unwrap();
    let volumes = json!([
        {"containerPath": "in", "hostPath": shared.path(), "mode": "RO"},
        {"containerPath": "out", "hostPath": shared.path(), "mode": "RW"},
    ]);
    let cmd = "cat in/note; echo x > in/no 2>/dev/null || echo refused; echo y > out/yes";
    let fields = json!({"cmd": cmd, "container": {"type": "MESOS", "volumes": volumes}});
    let task = fixture.run("volumes", fields).await;
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(0));
    assert_eq!(fixture.output(&task).await, "from outsiderefused\n");
    assert!(shared.path().join("yes").exists() && !shared.path().join("no").exists());
    assert_eq!(std::fs::read_dir(fixture.sandbox(&task).join("in")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_persistent_volume_is_in_the_sandbox_of_its_task() {
    let fixture = Fixture::new();
    let volumes = tempfile::tempdir().unwrap();
    std::fs::create_dir(volumes.path().join("data")).unwrap();
    let both = json!([
        {"containerPath": "place", "hostPath": "data", "mode": "RW"},
        {"containerPath": "data", "mode": "RW", "persistent": {"size": 1}},
    ]);
    let cmd = "echo kept > data/file; echo too > place/other";
    let fields = json!({"cmd": cmd, "container": {"type": "MESOS", "volumes": both}});
    let mut launch = fixture.prepare("persistent", fields);
    launch.volumes = volumes.path().to_owned();
    fixture.process.start(&launch, silent()).await.unwrap();
    assert_eq!(fixture.process.wait(&launch.task).await.unwrap().code, Some(0));
    let read = |name: &str| std::fs::read_to_string(volumes.path().join("data").join(name)).unwrap();
    assert_eq!([read("file"), read("other")], ["kept\n", "too\n"]);
}

/// A container that is root may have used the volume before.
#[tokio::test]
async fn programs_and_devices_in_a_persistent_volume_give_no_rights() {
    let fixture = Fixture::new();
    let volumes = tempfile::tempdir().unwrap();
    let data = volumes.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::copy("/usr/bin/id", data.join("id")).unwrap();
    std::fs::set_permissions(data.join("id"), std::fs::Permissions::from_mode(0o4755)).unwrap();
    // It behaves like `/dev/null`.
    let made = std::process::Command::new("mknod").arg(data.join("null")).args(["c", "1", "3"]).status();
    assert!(made.unwrap().success());
    std::fs::set_permissions(data.join("null"), std::fs::Permissions::from_mode(0o666)).unwrap();
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let cmd = "data/id -u; cat data/null 2>/dev/null || echo refused";
    let container = json!({"type": "MESOS", "volumes": [volume]});
    let mut launch =
        fixture.prepare("untrusted", json!({"cmd": cmd, "user": "nobody", "container": container}));
    launch.volumes = volumes.path().to_owned();
    fixture.process.start(&launch, silent()).await.unwrap();
    assert_eq!(fixture.process.wait(&launch.task).await.unwrap().code, Some(0));
    assert_eq!(fixture.output(&launch.task).await, "65534\nrefused\n");
}

#[tokio::test]
async fn the_output_of_a_task_with_a_terminal_is_in_its_log() {
    let fixture = Fixture::new();
    let cmd = "test -t 0 && test -t 1 && test -t 2 && echo $TERM; echo last >&2";
    let task = fixture.run("terminal", json!({"cmd": cmd, "tty": true})).await;
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(0));
    assert_eq!(fixture.output(&task).await, "xterm\r\nlast\r\n");
}

#[tokio::test]
async fn a_task_runs_as_its_user() {
    let fixture = Fixture::new();
    let cmd = "id -u; id -G; echo own > $PWD/mine; cat /etc/shadow 2>/dev/null || echo refused";
    let task = fixture.run("user", json!({"cmd": cmd, "user": "nobody"})).await;
    fixture.process.wait(&task).await.unwrap();
    assert_eq!(fixture.output(&task).await, "65534\n65534\nrefused\n");
    let owner = |name: &str| {
        let metadata = std::fs::metadata(fixture.sandbox(&task).join(name)).unwrap();
        std::os::unix::fs::MetadataExt::uid(&metadata)
    };
    assert_eq!((owner("mine"), owner("stdout"), owner(".")), (65_534, 65_534, 65_534));

    let task = fixture.run("check", json!({"cmd": "sleep 600", "user": "nobody"})).await;
    assert_eq!(fixture.process.exec(&task, "[ $(id -u) = 65534 ]").await.unwrap().0, 0);
}

#[tokio::test]
async fn a_task_listens_on_no_host_port_of_another_one() {
    let fixture = Fixture::new();
    let own = PORTS.0 + 5;
    let steps = [PORTS.0, own, PORTS.1, PORTS.1 + 1, 0].map(|port| format!("listen {port}")).join(" ");
    let args = format!("{} {steps}", common::this_program().display());
    let mut launch = fixture.prepare("listens", json!({"cmd": format!("{args}; exec sleep 600")}));
    launch.host_ports = vec![own];
    fixture.process.start(&launch, silent()).await.unwrap();
    let expected = "refused\nallowed\nrefused\nallowed\nallowed\n";
    let log = log_of(&launch.task, LogFile::Stdout, None, false);
    eventually("the task has tried all ports", async || {
        let output = text(fixture.process.log(&log).await.unwrap()).await;
        (output == expected).then_some(())
    })
    .await;
    let check = format!("{args} | tr '\\n' ' ' | grep -qx 'refused allowed refused allowed allowed '");
    assert_eq!(fixture.process.exec(&launch.task, &check).await.unwrap().0, 0, "nor do commands beside it");
}

/// If the group is only in the hierarchy of v2, systemd leaves the container in the Engine's own group of v1.
#[test]
fn a_group_that_is_made_for_its_ports_is_in_all_hierarchies() {
    let group = Cgroup::new(format!("gantry/test-ports-{}", std::process::id()));
    group.reserve_ports(&[PORTS], &[]);
    let missing: Vec<_> = group.procs_files().into_iter().filter(|file| !file.exists()).collect();
    group.remove();
    assert!(missing.is_empty(), "{missing:?}");
}

/// Commands and health checks enter the groups of tasks that an earlier version has started, without a limit of processes.
#[test]
fn a_group_without_a_limit_of_processes_can_be_entered() {
    let group = Cgroup::new(format!("gantry/test-earlier-{}", std::process::id()));
    group.create(&CgroupLimits::NONE).unwrap();
    let _only_in_v1 = std::fs::remove_dir(format!("/sys/fs/cgroup/pids/{}", group.name()));
    let files = group.procs_files();
    let is_complete = !files.is_empty() && files.iter().all(|file| file.exists());
    group.remove();
    assert!(is_complete, "{files:?}");
}

/// Command lines may contain tokens and passwords.
#[tokio::test]
async fn a_task_sees_only_processes_of_its_user() {
    let fixture = Fixture::new();
    let check = format!("test -e /proc/$$/stat && test ! -e /proc/{}", std::process::id());
    let task = fixture.run("processes", json!({"cmd": check, "user": "nobody"})).await;
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(0));

    let task = fixture.run("check", json!({"cmd": "sleep 600", "user": "nobody"})).await;
    assert_eq!(fixture.process.exec(&task, &check).await.unwrap().0, 0, "nor do commands beside it");
}

/// `sudo` and `su` would, for example.
#[tokio::test]
async fn no_program_gives_a_task_more_rights_if_its_policy_forbids_root() {
    let fixture = Fixture::new();
    let start = async |cmd: &str| {
        let mut launch = fixture.prepare("rights", json!({"cmd": cmd, "user": "nobody"}));
        launch.no_new_privs = true;
        fixture.process.start(&launch, silent()).await.unwrap();
        launch.task
    };
    let check = "grep -q 'NoNewPrivs:.1' /proc/self/status";
    let task = start(check).await;
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(0));
    let task = start("sleep 600").await;
    assert_eq!(fixture.process.exec(&task, check).await.unwrap().0, 0, "nor do commands beside it");
}

/// What a task leaves in the shared memory of the machine would stay there, and no limit would count it.
#[tokio::test]
async fn a_task_has_shared_memory_of_its_own() {
    let fixture = Fixture::new();
    let name = format!("gantry-test-{}", std::process::id());
    let cmd = format!(
        "echo x > /dev/shm/{name} && readlink /proc/self/ns/ipc > ipc && stat -fc '%b %S' /dev/shm > size && sleep 600"
    );
    let task = fixture.run("shared", json!({"cmd": cmd, "user": "nobody", "mem": 64})).await;
    let size = eventually("the task writes", async || {
        std::fs::read_to_string(fixture.sandbox(&task).join("size")).ok().filter(|text| text.ends_with('\n'))
    })
    .await;
    let size: Vec<u64> = size.split_whitespace().map(|number| number.parse().unwrap()).collect();
    assert_eq!(size[0] * size[1], 64 << 20, "blocks and their size: {size:?}");
    assert!(!Path::new("/dev/shm").join(&name).exists(), "the machine does not have it");
    let ipc = std::fs::read_to_string(fixture.sandbox(&task).join("ipc")).unwrap();
    assert_ne!(Path::new(ipc.trim()), std::fs::read_link("/proc/self/ns/ipc").unwrap());
    let check = format!("test -s /dev/shm/{name} && [ $(readlink /proc/self/ns/ipc) = $(cat ipc) ]");
    assert_eq!(fixture.process.exec(&task, &check).await.unwrap().0, 0, "commands beside the task share it");

    let linux = json!({"ipcInfo": {"mode": "SHARE_PARENT"}});
    let container = json!({"type": "MESOS", "volumes": [], "linuxInfo": linux});
    let shared = json!({"cmd": "readlink /proc/self/ns/ipc", "container": container});
    let task = fixture.run("machine", shared).await;
    assert_eq!(fixture.process.wait(&task).await.unwrap().code, Some(0));
    let own = std::fs::read_link("/proc/self/ns/ipc").unwrap();
    assert_eq!(Path::new(fixture.output(&task).await.trim()), own);

    let place = Path::new("/dev/shm").join(&name);
    std::fs::create_dir(&place).unwrap();
    let volume = json!({"containerPath": place, "hostPath": "/etc", "mode": "RO"});
    let cmd = format!("test -e {}/passwd", place.display());
    let mounted = json!({"cmd": cmd, "container": {"type": "MESOS", "volumes": [volume]}});
    let task = fixture.run("mounted", mounted).await;
    let exit = fixture.process.wait(&task).await.unwrap();
    std::fs::remove_dir(&place).unwrap();
    assert_eq!(exit.code, Some(0), "a volume in /dev/shm is not hidden");
}

#[tokio::test]
async fn commands_run_beside_a_task_and_are_killed_when_abandoned() {
    let fixture = Fixture::new();
    let task = fixture.shell("exec", "sleep 600").await;
    let process = &fixture.process;
    assert_eq!(process.exec(&task, "exit 6").await.unwrap().0, 6);
    assert_eq!(process.exec(&task, "kill -9 $$").await.unwrap().0, 137);
    assert_eq!(process.exec(&task, "[ $GREETING = hello ]").await.unwrap().0, 0);
    let check = tokio::select! {
        ended = process.exec(&task, "echo $$ > check; sleep 300; true") => panic!("{ended:?}"),
        check = pid_in(fixture.sandbox(&task).join("check")) => check,
    };
    eventually("the abandoned command is killed", async || (!is_alive(check)).then_some(())).await;
    process.signal(&task, Signal::Kill).await.unwrap();
    process.wait(&task).await.unwrap();
    assert!(matches!(process.exec(&task, "true").await, Err(RuntimeError::Failed(_))));
}

/// Reading a pipe without a writer waits, as reading a file on a disk that hangs does.
#[tokio::test]
async fn signals_and_commands_that_wait_for_a_disk_occupy_no_thread_of_the_runtime() {
    let fixture = Fixture::new();
    let task = fixture.shell("hung", "sleep 600").await;
    let file = fixture.task_dir(&task).join(task_dir::SPEC_FILE);
    let spec = std::fs::read(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    mknodat(CWD, &file, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    // The runtime has one thread, so this is only polled if the call before it does not block.
    let answer = async || std::fs::write(&file, &spec).unwrap();
    let (ended, ()) = tokio::join!(fixture.process.exec(&task, "exit 6"), answer());
    assert_eq!(ended.unwrap().0, 6);
    let (signalled, ()) = tokio::join!(fixture.process.signal(&task, Signal::Kill), answer());
    signalled.unwrap();
    assert!(!fixture.started(&task).process.is_alive());
}

#[tokio::test]
async fn a_dropped_launch_is_cleaned_up_by_remove() {
    let fixture = Fixture::new();
    for micros in [100, 1_000, 5_000, 20_000, 50_000] {
        let launch = fixture.prepare("dropped", json!({"cmd": "sleep 600"}));
        let future = fixture.process.start(&launch, silent());
        let _dropped_half_way = tokio::time::timeout(Duration::from_micros(micros), future).await;
        fixture.process.remove(&launch.task).await.unwrap();
        assert_eq!(fixture.process.list().await.unwrap(), [], "after {micros} us");
        assert!(!Cgroup::new(cgroup_name(&launch.task)).exists());
    }
}

#[tokio::test]
async fn tasks_outlive_the_starter_of_their_shims_which_is_replaced() {
    let fixture = Fixture::new();
    let first = fixture.shell("first", "sleep 600").await;
    let shim = fixture.started(&first).shim.pid;
    let read =
        |pid: i32, file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    assert!(read(shim, "cmdline").contains(fixture.task_dir(&first).to_str().unwrap()));
    let parent = || {
        read(shim, "status").lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok()).unwrap()
    };
    let starter = parent();
    assert!(read(starter, "cmdline").contains("\0starter "));
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(starter).unwrap(),
        rustix::process::Signal::KILL,
    )
    .unwrap();
    eventually("its end", async || (parent() != starter).then_some(())).await;
    let second = fixture.shell("second", "exit 7").await;
    assert_eq!(fixture.process.wait(&second).await.unwrap().code, Some(7));
    assert_eq!(
        fixture.process.list().await.unwrap().iter().filter(|task| task.status == RunStatus::Running).count(),
        1
    );
}

#[tokio::test]
async fn the_shim_is_small_and_holds_nothing() {
    let fixture = Fixture::new();
    let task = fixture.shell("small", "sleep 600").await;
    let shim = fixture.started(&task).shim.pid;
    let files: Vec<PathBuf> = std::fs::read_dir(format!("/proc/{shim}/fd"))
        .unwrap()
        // Files that the process closes during the listing are skipped.
        .filter_map(|entry| std::fs::read_link(entry.unwrap().path()).ok())
        .collect();
    assert!(files.iter().all(|path| path == Path::new("/dev/null")), "{files:?}");
    assert_eq!(std::fs::read_link(format!("/proc/{shim}/cwd")).unwrap(), Path::new("/"));
    let command_line = std::fs::read_to_string(format!("/proc/{shim}/cmdline")).unwrap();
    assert!(command_line.starts_with("gantry\0--spec\0"), "{command_line}");
    let status = std::fs::read_to_string(format!("/proc/{shim}/status")).unwrap();
    let field =
        |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned();
    assert_eq!(field("Threads:"), "1");
    let anonymous: u64 = field("RssAnon:").trim_end_matches(" kB").parse().unwrap();
    assert!(anonymous < 1024, "{anonymous} kB");
}

#[tokio::test]
async fn fifty_processes_start_at_once() {
    let fixture = Fixture::new();
    let launches: Vec<LaunchSpec> =
        (0..50).map(|_| fixture.prepare("many", json!({"cmd": "sleep 600"}))).collect();
    let began = std::time::Instant::now();
    let started =
        futures_util::future::join_all(launches.iter().map(|launch| fixture.process.start(launch, silent())));
    for observed in started.await {
        assert_eq!(observed.unwrap().status, RunStatus::Running);
    }
    println!("50 processes in {} ms", began.elapsed().as_millis());
    assert_eq!(fixture.process.list().await.unwrap().len(), 50);
    for launch in &launches {
        fixture.process.remove(&launch.task).await.unwrap();
    }
    assert_eq!(fixture.process.list().await.unwrap(), []);
}

/// Runs this test again in a process with another limit.
#[test]
fn tasks_keep_the_limit_of_open_files_that_their_agent_raises_for_itself() {
    const INNER: &str = "GANTRY_TEST_OPEN_FILES";
    if std::env::var_os(INNER).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        return runtime.block_on(async {
            open_files::raise_limit();
            assert_ne!(getrlimit(Resource::Nofile).current, Some(900));
            let fixture = Fixture::new();
            let ended = fixture.shell("files", "ulimit -n").await;
            assert_eq!(fixture.output(&ended).await, "900\n");
            let running = fixture.shell("check", "sleep 600").await;
            assert_eq!(fixture.process.exec(&running, "[ $(ulimit -n) = 900 ]").await.unwrap().0, 0);
        });
    }
    let output = std::process::Command::new("/bin/sh")
        .args(["-c", "ulimit -Sn 900 && exec \"$0\" \"$@\""])
        .arg(common::this_program())
        .args(["process::tasks_keep_the_limit_of_open_files_that_their_agent_raises_for_itself", "--exact"])
        .env(INNER, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
}

/// Runs this test again as an unprivileged user, without control groups, mounts and other users.
#[test]
fn an_unprivileged_agent_runs_processes() {
    const INNER: &str = "GANTRY_TEST_WITHOUT_RIGHTS";
    if std::env::var_os(INNER).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        return runtime.block_on(agent_without_rights());
    }
    let directory = tempfile::tempdir().unwrap();
    std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o1777)).unwrap();
    let program = directory.path().join("test");
    std::fs::copy(common::this_program(), &program).unwrap();
    let output = std::process::Command::new(program)
        .args(["process::an_unprivileged_agent_runs_processes", "--exact", "--nocapture"])
        .env(INNER, "1")
        .env("TMPDIR", directory.path())
        .current_dir(directory.path())
        .uid(65_534)
        .gid(65_534)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
}

async fn agent_without_rights() {
    let fixture = Fixture::unprivileged();
    let process = &fixture.process;
    let messages = Arc::new(Mutex::new(Vec::<String>::new()));
    let progress: gantry_agent::runtime::ProgressFn = {
        let messages = Arc::clone(&messages);
        Arc::new(move |text: &str| messages.lock().push(text.to_owned()))
    };
    let escape = "setsid sh -c 'echo $$ > child; exec sleep 600' & while :; do :; done";
    let mut launch = fixture.prepare("plain", json!({ "cmd": escape }));
    launch.resolvers.host = "127.0.0.77".parse().ok();
    process.start(&launch, Arc::clone(&progress)).await.unwrap();
    assert!(messages.lock()[0].contains("without CPU and memory limits"));
    let child = pid_in(fixture.sandbox(&launch.task).join("child")).await;

    let measured = usage_during(process, &launch.task, Duration::from_millis(500)).await;
    assert!(measured.cpus_milli > 20 && measured.mem_bytes > 10_000, "{measured:?}");
    assert_eq!(process.exec(&launch.task, "exit 3").await.unwrap().0, 3);

    process.signal(&launch.task, Signal::Kill).await.unwrap();
    assert_eq!(process.wait(&launch.task).await.unwrap().code, Some(137));
    assert!(!is_alive(child), "the shim kills processes that left the process group");
    process.remove(&launch.task).await.unwrap();

    let mut orphan = fixture.prepare("orphan", json!({ "cmd": escape }));
    orphan.env.insert("MESOS_TASK_ID".to_owned(), orphan.task.to_string());
    process.start(&orphan, Arc::clone(&progress)).await.unwrap();
    let child = pid_in(fixture.sandbox(&orphan.task).join("child")).await;
    let shim = fixture.started(&orphan.task).shim.raw().unwrap();
    rustix::process::kill_process(shim, rustix::process::Signal::KILL).unwrap();
    assert_eq!(process.wait(&orphan.task).await.unwrap().code, None);
    eventually("they are killed without a shim, too", async || (!is_alive(child)).then_some(())).await;
    process.remove(&orphan.task).await.unwrap();

    let volumes = tempfile::tempdir().unwrap();
    std::fs::create_dir(volumes.path().join("data")).unwrap();
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let fields = json!({"cmd": "echo kept > data/file", "container": {"type": "MESOS", "volumes": [volume]}});
    let mut linked = fixture.prepare("linked", fields);
    linked.volumes = volumes.path().to_owned();
    process.start(&linked, Arc::clone(&progress)).await.unwrap();
    assert_eq!(process.wait(&linked.task).await.unwrap().code, Some(0));
    assert!(volumes.path().join("data/file").exists());

    let mut root = fixture.prepare("root", json!({"cmd": "true"}));
    Arc::make_mut(&mut root.app).user = Some("root".to_owned());
    let error = process.start(&root, progress).await.unwrap_err();
    assert!(error.to_string().contains("root"), "{error}");
    assert_eq!(messages.lock().len(), 1, "warned once");
}
