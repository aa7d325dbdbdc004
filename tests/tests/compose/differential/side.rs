//! Takes a project through the steps of the comparison, and observes it through Docker alone, whoever runs it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use gantry_tests::docker_request;
use gantry_tests::machines::TestMachine;
use harness::cargo::output_of;
use harness::{programs_dir, stop, wait_for};
use rustix::process::Signal;

use super::project::{ADDED, LABEL, StandInProject, VARIABLE, items, text};
use crate::compose::succeeding;

/// Longer than the first backoff of either side, so that a container that restarts wrongly is seen.
const RESTART_PAUSE: Duration = Duration::from_secs(3);

const PROBES_AT_ONCE: usize = 5;

/// Sentences such as `web reaches db at db:17000`.
pub type Facts = BTreeSet<String>;

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub enum Step {
    Up,
    Crash,
    Change,
    Down,
    UpAgain,
    DownVolumes,
    UpAfresh,
}

impl Step {
    pub const ALL: [Self; 7] =
        [Self::Up, Self::Crash, Self::Change, Self::Down, Self::UpAgain, Self::DownVolumes, Self::UpAfresh];
}

/// Compose on its machine, or a cluster.
pub struct Side<'a> {
    pub project: &'a StandInProject,
    pub machines: &'a [TestMachine],
    /// Returns the command to which a verb is added.
    pub compose: &'a dyn Fn() -> anyhow::Result<Command>,
    pub up: &'a [&'a str],
    /// The ports that are published under other numbers, as `up` has advised.
    pub moved_ports: BTreeMap<String, String>,
}

struct RunningContainer<'a> {
    machine: &'a TestMachine,
    id: String,
    service: String,
}

impl Side<'_> {
    pub fn take(&self, step: Step) -> anyhow::Result<()> {
        let args = match step {
            Step::Crash => return self.crash(),
            Step::Down => &["down"][..],
            Step::DownVolumes => &["down", "-v"],
            _ => self.up,
        };
        let release = if step == Step::Up { "1" } else { "2" };
        let moves = self
            .moved_ports
            .iter()
            .filter(|_| args == self.up)
            .map(|(from, to)| format!("--move-port={from}:{to}"));
        let profiles = if step == Step::Up { "" } else { ADDED };
        succeeding(
            (self.compose)()?
                .args(args)
                .args(moves)
                .envs([(VARIABLE, release), ("COMPOSE_PROFILES", profiles)]),
        )
        .map(drop)
    }

    /// `docker kill` would count as a deliberate stop.
    fn crash(&self) -> anyhow::Result<()> {
        for RunningContainer { machine, id, .. } in self.containers("running")? {
            let details = docker_request(&machine.docker_socket(), "GET", &format!("/containers/{id}/json"))?;
            if let Some(pid @ 1..) = details["State"]["Pid"].as_u64() {
                stop::send_signal(pid.try_into()?, Signal::KILL.as_raw());
                wait_for("the exit of a container", || {
                    let now =
                        docker_request(&machine.docker_socket(), "GET", &format!("/containers/{id}/json"));
                    Ok(!now.is_ok_and(|now| now["State"]["Pid"] == pid))
                })?;
            }
        }
        std::thread::sleep(RESTART_PAUSE);
        wait_for("Docker's restarts", || Ok(self.containers("restarting")?.is_empty()))
    }

    fn containers(&self, state: &str) -> anyhow::Result<Vec<RunningContainer<'_>>> {
        let mut found = Vec::new();
        for machine in self.machines {
            let all = docker_request(&machine.docker_socket(), "GET", "/containers/json")?;
            for container in items(&all).filter(|container| container["State"] == state) {
                let service = text(&container["Labels"][LABEL]);
                found.push(RunningContainer { machine, id: text(&container["Id"]), service });
            }
        }
        Ok(found)
    }

    /// Returns what runs, who reaches whom, and which marks of earlier steps are there. Leaves the marks of this step.
    pub fn observe(&self, step: Step) -> anyhow::Result<Facts> {
        let project = self.project;
        let running = self.containers("running")?;
        let mut facts = Facts::new();
        let mut probes = Vec::new();
        for RunningContainer { machine, id, service } in &running {
            let is_global = project.is_global(service);
            let local = running
                .iter()
                .filter(|other| std::ptr::eq(other.machine, *machine) && !project.is_global(&other.service));
            let seen = local.filter(|_| project.reads_docker(service) && !is_global);
            facts.extend(seen.map(|other| format!("{service} finds {} in Docker", other.service)));
            let pid = &docker_request(&machine.docker_socket(), "GET", &format!("/containers/{id}/json"))?["State"]
                ["Pid"];
            for path in project.paths.get(service).into_iter().flatten() {
                let file = std::fs::metadata(format!("/proc/{pid}/root{path}"))
                    .ok()
                    .filter(|it| it.is_file() && it.uid() == 999);
                // A read-only copy has no write permission.
                facts.extend(
                    file.map(|file| {
                        format!("{service} has {path} of 999 with mode {:o}", file.mode() & 0o555)
                    }),
                );
            }
            let count = running.iter().filter(|other| other.service == *service).count();
            facts.insert(match is_global && count == self.machines.len() {
                true => format!("{service} runs on each machine"),
                false => format!("{service} runs {count} times"),
            });
            let mut probe = machine.command("docker");
            probe.args([
                "exec",
                "--env=RES_OPTIONS=timeout:2 attempts:1",
                id,
                "/stand-in",
                "probe",
                &format!("{step:?}.{service}"),
            ]);
            probe.args(project.paths.get(service).into_iter().flatten()).args(&project.addresses);
            probes.push((service, probe.stdout(Stdio::piped()).spawn()?));
            if probes.len() % PROBES_AT_ONCE == 0 {
                probes.iter_mut().try_for_each(|(_, probe)| probe.wait().map(drop))?;
            }
        }
        for (service, probe) in probes {
            let report = String::from_utf8(probe.wait_with_output()?.stdout)?;
            let compared = report.lines().filter(|fact| is_compared(project, fact, service, step));
            facts.extend(compared.map(|fact| format!("{service} {fact}")));
        }
        for port in &project.published {
            let address = format!("127.0.0.1:{}", self.moved_ports.get(port).unwrap_or(port));
            let report = output_of(
                self.machines[0].command(programs_dir()?.join("stand-in")).args(["probe", "", &address]),
            )?;
            facts.extend(report.lines().map(|fact| format!("the machine {}", fact.replace(&address, port))));
        }
        Ok(facts)
    }
}

/// The marks of the current step depend on the order of the probes. A single file that no volume can keep is each task's own copy, so its
/// changes last only as long as the task; the comparison checks that they are set aside after that.
fn is_compared(project: &StandInProject, fact: &str, service: &str, step: Step) -> bool {
    let Some((mark, place)) = fact.strip_prefix("finds ").and_then(|rest| rest.split_once(" in the ")) else {
        return true;
    };
    match place.strip_prefix("file ").is_some_and(|file| !project.kept_files.contains(file)) {
        true => mark == "checkout" || step == Step::Crash && mark == format!("Up.{service}"),
        false => !mark.starts_with(&format!("{step:?}.")),
    }
}
