//! `cargo xtask machine`: uses Gantry as it is installed, from the package, under systemd and with cgroup v2.

mod laptop;
mod limits;
mod notes;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::{MachineOptions, VirtualMachine, cargo, packages, stop};
use serde_json::Value;

use self::notes::{HTTPS_PORT, NotesClient};
use super::existing_path;
use crate::release;

const MACHINE: MachineOptions<'_> = MachineOptions {
    packages: &["postgresql", "busybox-static"],
    setup: include_str!("image.sh"),
    ports: &[HTTPS_PORT],
};

/// Options of `cargo xtask machine`.
#[derive(clap::Args, Default)]
pub struct MachineArgs {
    /// Install this package, instead of building one as `cargo xtask release` does.
    #[arg(long, value_name = "FILE", value_parser = existing_path, conflicts_with = "program")]
    package: Option<PathBuf>,
    /// Put this `clusterctl` into the package.
    #[arg(long, value_name = "FILE", value_parser = existing_path)]
    program: Option<PathBuf>,
    /// Keep the machine running at the end, until Ctrl-C, and print how to log in.
    #[arg(long)]
    keep: bool,
    /// Run only the steps over SSH: `init`, `reboot` and `uninstall`.
    #[arg(long)]
    only_ssh: bool,
}

/// Runs the test.
pub fn run(options: &MachineArgs) -> anyhow::Result<ExitCode> {
    check(options).map(|()| ExitCode::SUCCESS)
}

pub(super) fn check(options: &MachineArgs) -> anyhow::Result<()> {
    packages::ensure_programs(&[("curl", "curl")])?;
    let scratch = cargo::scratch_dir("machine")?;
    let package = match (&options.package, &options.program) {
        (Some(package), _) => package.clone(),
        (None, Some(program)) => release::package_program(program, &scratch)?,
        (None, None) => release::build(&scratch)?,
    };
    stop::catch_signals();
    let mut machine = step("boot", || VirtualMachine::boot(&MACHINE, &scratch))?;
    let mut result = laptop::check(&machine, &package);
    if !options.only_ssh {
        result = result.and_then(|()| run_steps(&mut machine, &package, &scratch));
    }
    if let Ok(journal) = machine.run("journalctl --no-pager") {
        fs::write(scratch.join("journal.log"), journal)?;
    }
    if options.keep {
        if let Err(error) = &result {
            println!("{error:#}");
        }
        println!("the machine runs until Ctrl-C; log in with {:?}", machine.ssh());
        while !stop::requested() {
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    result.with_context(|| format!("the logs are in {}", scratch.display()))
}

fn step<T>(name: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    let result = work().with_context(|| name.to_owned())?;
    println!("{name}: ok after {} s", began.elapsed().as_secs());
    Ok(result)
}

fn run_steps(machine: &mut VirtualMachine, package: &Path, scratch: &Path) -> anyhow::Result<()> {
    step("install", || install(machine, package))?;
    let mut notes = step("compose up", || NotesClient::deploy(machine, scratch))?;
    step("limits, usage and weights", || limits::deploy(machine).and_then(|()| limits::check(machine)))?;
    for service in ["gantry-agent", "gantry-master"] {
        step(&format!("restart {service}"), || restart_unnoticed(machine, &mut notes, service))?;
    }
    step("restart docker", || restart_docker(machine, &mut notes))?;
    step("limits after the restarts", || limits::check(machine))?;
    step("reboot", || reboot(machine, &mut notes))?;
    step("limits after the reboot", || limits::check(machine).and_then(|()| limits::remove(machine)))?;
    step("out of memory", || limits::check_memory_kills(machine))
}

fn install(machine: &VirtualMachine, package: &Path) -> anyhow::Result<()> {
    let cgroups = machine.run("docker info --format '{{.CgroupDriver}} {{.CgroupVersion}}'")?;
    ensure!(cgroups.trim() == "systemd 2", "Docker's cgroup driver and version are {cgroups}");
    machine.copy(package, "gantry.deb")?;
    machine.run("dpkg -i gantry.deb")?;
    machine.run(&format!("clusterctl init --ip {} --ingress", VirtualMachine::IP))?;
    let units = machine.run("systemctl show --value --property FragmentPath gantry-master gantry-agent")?;
    ensure!(!units.contains("/etc/"), "the services are not those of the package: {units}");
    machine.run("clusterctl network enable").map(drop)
}

/// Restarts a service of Gantry, which no request and no task may notice.
fn restart_unnoticed(machine: &VirtualMachine, notes: &mut NotesClient, service: &str) -> anyhow::Result<()> {
    let before = task_ids(machine)?;
    let failures = notes.write_during(|| {
        machine.run(&format!("systemctl restart {service}"))?;
        // Only an agent with a leader can run a job.
        machine.run("clusterctl run --cpus 0.1 --mem 32 -- true")?;
        wait_until_healthy(machine)
    })?;
    ensure!(failures.is_empty(), "requests have failed: {failures:#?}");
    let after = task_ids(machine)?;
    ensure!(after == before, "the tasks {before:?} have become {after:?}");
    notes.check()
}

/// Docker ends its containers, so requests fail until they are back. Processes go on, and Compose's services restart in place.
fn restart_docker(machine: &VirtualMachine, notes: &mut NotesClient) -> anyhow::Result<()> {
    let before = task_ids(machine)?;
    let failures = notes.write_during(|| {
        machine.run("systemctl restart docker")?;
        wait_for_replacements(machine, &before, &["process", "notes_"])
    })?;
    println!("{} requests failed while Docker restarted", failures.len());
    notes.check()
}

fn reboot(machine: &mut VirtualMachine, notes: &mut NotesClient) -> anyhow::Result<()> {
    // A job that exits with 0 on SIGTERM is not done, and has to run again.
    machine.run(
        r#"clusterctl run --detach --retries 1 --cpus 0.1 --mem 32 -- 'trap "exit 0" TERM; sleep 86400 & wait'"#,
    )?;
    let job_runs = |machine: &VirtualMachine| {
        VirtualMachine::wait_until("the job's process", || machine.run("pgrep --full '^sleep 86400'"))
    };
    job_runs(machine)?;
    let before = task_ids(machine)?;
    machine.reboot()?;
    wait_for_replacements(machine, &before, &["notes_"])?;
    job_runs(machine)?;
    notes.check()?;
    let log = machine.run("clusterctl logs /notes/db 2>&1")?;
    let log = log.rsplit("starting PostgreSQL").next().unwrap_or_default();
    let was_clean = log.contains("database system was shut down at") && !log.contains("was interrupted");
    ensure!(was_clean, "PostgreSQL was not stopped in order:\n{log}");
    let crashes =
        machine.run("journalctl --no-pager --grep 'gantry-.*(Failed with result|timed out)' || true")?;
    ensure!(!crashes.contains("gantry-"), "a service has failed:\n{crashes}");
    Ok(())
}

/// Waits until all tasks are replaced but those whose ids contain one of `staying`, and the cluster is healthy.
fn wait_for_replacements(machine: &VirtualMachine, old: &[String], staying: &[&str]) -> anyhow::Result<()> {
    VirtualMachine::wait_until("new tasks", || {
        let tasks = task_ids(machine)?;
        ensure!(tasks.len() == old.len(), "the tasks are {tasks:?}");
        let stays = |task: &String| staying.iter().any(|part| task.contains(part));
        ensure!(tasks.iter().all(|task| old.contains(task) == stays(task)), "{old:?} have become {tasks:?}");
        Ok(())
    })?;
    wait_until_healthy(machine)
}

fn wait_until_healthy(machine: &VirtualMachine) -> anyhow::Result<()> {
    VirtualMachine::wait_until("a cluster without problems", || {
        let status = query(machine, "status")?;
        let problems = status["problems"].as_array().context("the status lacks `problems`")?;
        ensure!(problems.iter().all(|problem| problem["severity"] == "notice"), "{problems:#?}");
        Ok(())
    })
}

/// Returns the ids of the running tasks, in order.
fn task_ids(machine: &VirtualMachine) -> anyhow::Result<Vec<String>> {
    let list = query(machine, "tasks")?;
    let tasks = list.as_array().context("the tasks are not a list")?;
    let running = tasks.iter().filter(|task| task["state"] == "TASK_RUNNING");
    let mut ids: Vec<String> = running.map(|task| task["id"].to_string()).collect();
    ids.sort();
    Ok(ids)
}

/// Returns what a subcommand prints as JSON.
fn query(machine: &VirtualMachine, subcommand: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&machine.run(&format!("clusterctl --output json {subcommand}"))?)?)
}

/// Copies a file next to this one to the machine.
fn copy_fixture(machine: &VirtualMachine, name: &str) -> anyhow::Result<()> {
    machine.copy(&cargo::root().join("tests/devtools/src/suites/machine").join(name), name)
}
