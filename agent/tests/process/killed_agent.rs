//! Tests of tasks whose agent is killed while a shim starts them.

use gantry_agent::runtime::process::task_dir::SHIM_LOG_FILE;
use gantry_agent::runtime::process::{ProcessRuntime, ShimCommand, proc};
use gantry_agent::runtime::{LaunchSpec, RunStatus, Runtime};
use serde_json::json;

use crate::common::{eventually, silent};
use crate::process::fixture::{Fixture, shim};

/// The threads of one agent. Dropping them affects its launches like SIGKILL.
fn agent_threads() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Launches a task with a shim that is slow, and kills the agent before the shim has started the task.
fn kill_agent_during_start(fixture: &Fixture, launch: &LaunchSpec) {
    let ShimCommand { program, env, .. } = shim();
    let slow = "sleep 0.5; exec \"$0\" \"$@\"";
    let slow = ShimCommand {
        program: "/bin/sh".into(),
        args: vec!["-c".into(), slow.into(), program.into_os_string()],
        env,
    };
    let process = ProcessRuntime::open(fixture.data.path(), slow).unwrap();
    let log = fixture.task_dir(&launch.task).join(SHIM_LOG_FILE);
    let agent = agent_threads();
    agent.block_on(async {
        tokio::select! {
            started = process.start(launch, silent()) => panic!("{started:?}"),
            () = eventually("there is a shim", async || log.exists().then_some(())) => {}
        }
    });
    drop(agent);
}

#[test]
fn a_task_runs_on_when_its_agent_is_killed_during_the_start() {
    let fixture = Fixture::new();
    let cmd = "until [ -e end ]; do sleep 0.01; done; exit 7";
    let launch = fixture.prepare("starting", json!({ "cmd": cmd }));
    kill_agent_during_start(&fixture, &launch);
    agent_threads().block_on(async {
        let observed = fixture.process.list().await.unwrap();
        let statuses: Vec<_> = observed.iter().map(|task| &task.status).collect();
        assert_eq!(statuses, [&RunStatus::Running]);
        std::fs::write(launch.sandbox.join("end"), "").unwrap();
        assert_eq!(fixture.process.wait(&launch.task).await.unwrap().code, Some(7));
    });
}

/// The shim would start the task a second time if the agent launched it again: the directory has the same name then.
#[test]
fn no_shim_of_a_killed_agent_outlives_the_removal_of_its_task() {
    let fixture = Fixture::new();
    let launch = fixture.prepare("starting", json!({"cmd": "sleep 600"}));
    kill_agent_during_start(&fixture, &launch);
    agent_threads().block_on(fixture.process.remove(&launch.task)).unwrap();
    let directory = fixture.task_dir(&launch.task).display().to_string();
    let is_shim = |pid: &i32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(&directory)
    };
    let left: Vec<i32> = proc::all_processes().into_keys().filter(is_shim).collect();
    assert!(left.is_empty(), "{left:?}");
}
