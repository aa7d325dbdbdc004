//! Runs each project of a folder under Docker Compose and on three machines with the strict policy, and compares what happens.

mod project;
mod side;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use devtools::suites::DOCUMENTS_FOLDER;
use gantry_tests::in_namespace;
use gantry_tests::machines::{SeparateMachines, TestMachine};
use harness::{RestClient, programs_dir, wait_for};
use serde_json::Value;

use self::project::{HOST_ROOT, IMAGE, IMAGE_PATHS, StandInProject, items, text};
use self::side::{Facts, Side, Step};
use super::debian::fixture;
use super::{reference, succeeding};

/// Time for restarts, names and ports to settle after a step.
const SETTLE_TIME: Duration = Duration::from_secs(40);
/// Differences that are printed for a project, of each side.
const DIFFERENCES_SHOWN: usize = 8;

enum Verdict {
    Agrees {
        moved_ports: usize,
    },
    /// With this message, and before anything changed.
    Rejected(String),
}

#[test]
fn projects_behave_as_under_compose() -> anyhow::Result<()> {
    reference::compose()?;
    let given = std::env::var_os(DOCUMENTS_FOLDER).map(PathBuf::from);
    let folder = given.clone().unwrap_or_else(|| fixture("differential/cases"));
    let projects = fs::read_dir(&folder)?.flatten().filter(|entry| entry.path().is_dir());
    let mut names: Vec<_> = projects.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    in_namespace(|scratch| {
        let cluster = start_cluster(scratch)?;
        fs::create_dir(scratch.join("projects"))?;
        let mut agreeing = 0;
        let mut rejected = 0;
        for name in &names {
            let project = StandInProject::new(&folder, name, scratch.join("projects").join(name));
            match project.and_then(|project| compare(&cluster, project)) {
                Ok(Verdict::Agrees { moved_ports }) => {
                    agreeing += 1;
                    println!("{name}: agrees{}", if moved_ports > 0 { ", with --move-port" } else { "" });
                }
                Ok(Verdict::Rejected(message)) => {
                    rejected += 1;
                    println!("{name}: rejected\n{message}");
                }
                Err(error) => println!("{name}: DIFFERS {error:#}"),
            }
        }
        println!("of {} projects, {agreeing} agree and {rejected} are rejected", names.len());
        ensure!(agreeing > 0 && agreeing + rejected == names.len(), "some projects differ");
        ensure!(given.is_some() || rejected == 0, "one of our own cases is rejected");
        Ok(())
    })
}

fn start_cluster(scratch: &Path) -> anyhow::Result<SeparateMachines> {
    let mut cluster = SeparateMachines::new(scratch)?;
    let root = scratch.join("image");
    for directory in IMAGE_PATHS.map(|path| root.join(&path[1..])) {
        fs::create_dir_all(&directory)?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o777))?;
        fs::write(directory.join(".mark-image"), "")?;
    }
    fs::copy(programs_dir()?.join("stand-in"), root.join("stand-in"))?;
    let import = format!(
        r#"tar -c . | docker import -c 'ENTRYPOINT ["/stand-in"]' -c 'VOLUME {}' - {IMAGE} && docker save -o saved {IMAGE}"#,
        IMAGE_PATHS[0]
    );
    succeeding(Command::new("sh").args(["-c", &import]).current_dir(&root))?;
    for machine in cluster.machines.iter().chain([&cluster.client]) {
        succeeding(machine.command("docker").arg("load").stdin(fs::File::open(root.join("saved"))?))?;
        succeeding(machine.command("mount").args(["-t", "tmpfs", "-o", "mode=755", "machine", HOST_ROOT]))?;
    }
    cluster.agent_args.push("--ingress".to_owned());
    // Without TLS, only the first master would have the keys of secrets.
    cluster.start_master(0)?;
    (0..cluster.machines.len()).try_for_each(|index| cluster.start_agent(index))?;
    cluster.wait_for_agents(cluster.machines.len())?;
    for command in [&["ca", "init"][..], &["policies", "set", "/", "--strict"], &["network", "enable"]] {
        cluster.run(command)?;
    }
    Ok(cluster)
}

fn compare(cluster: &SeparateMachines, mut project: StandInProject) -> anyhow::Result<Verdict> {
    let mut expected = under_compose(&cluster.client, &project).context("under Compose")?;
    // Docker creates a missing directory for root alone, whereas any user can write to one that the cluster creates.
    for fact in
        expected.iter_mut().flat_map(|facts| facts.extract_if(.., |fact| fact.contains(" is denied ")))
    {
        let (service, denied) = fact.split_once(" is denied ").unwrap();
        project.paths.get_mut(service).unwrap().retain(|path| path != denied);
    }
    let project = &project;
    let compose = || {
        let mut command = cluster.clusterctl(&["compose", "-f", "compose.yaml"])?;
        command.current_dir(&project.directory);
        Ok(command)
    };
    let mut side = Side {
        project,
        machines: &cluster.machines,
        compose: &compose,
        up: &["up", "--grant"],
        moved_ports: BTreeMap::new(),
    };
    let verdict = on_cluster(cluster, &mut side, &expected);
    side.take(Step::DownVolumes)?;
    verdict
}

/// Returns the facts after each step, and leaves nothing in Docker.
fn under_compose(machine: &TestMachine, project: &StandInProject) -> anyhow::Result<Vec<Facts>> {
    succeeding(Command::new("cp").arg("-a").arg(project.directory.parent().unwrap()).arg(&machine.disk))?;
    for kind in ["volume", "network"] {
        for name in project.external(&format!("{kind}s")) {
            succeeding(machine.command("docker").args([kind, "create", &name]))?;
        }
    }
    let compose = || {
        let mut command = machine.command(reference::compose()?.get_program());
        command.args([
            "--progress",
            "quiet",
            "-f",
            &format!("/run/disk/projects/{}/compose.yaml", project.name),
        ]);
        Ok(command)
    };
    let side = Side {
        project,
        machines: std::slice::from_ref(machine),
        compose: &compose,
        up: &["up", "-d"],
        moved_ports: BTreeMap::new(),
    };
    let facts = Step::ALL.into_iter().map(|step| side.take(step).and_then(|()| side.observe(step))).collect();
    side.take(Step::DownVolumes)?;
    let prune = "docker network prune -f && docker volume ls -q | xargs -r docker volume rm";
    succeeding(machine.command("sh").args(["-c", prune]))?;
    facts
}

fn on_cluster(
    cluster: &SeparateMachines,
    side: &mut Side<'_>,
    expected: &[Facts],
) -> anyhow::Result<Verdict> {
    ensure!(expected[0].iter().any(|fact| fact.contains(" writes ")), "nothing ran under Compose");
    let before = contents(cluster)?;
    while let Err(error) = side.take(Step::Up) {
        let message = format!("{error:#}");
        ensure!(contents(cluster)? == before, "at Up: {message}");
        let advised = message
            .split("--move-port ")
            .skip(1)
            .filter_map(|rest| rest.split([' ', '`']).next()?.split_once(':'));
        let moves = BTreeMap::from_iter(advised.map(|(from, to)| (from.to_owned(), to.to_owned())));
        if moves.is_empty() || !side.moved_ports.is_empty() {
            return Ok(Verdict::Rejected(message));
        }
        side.moved_ports = moves;
    }
    for (step, expected) in Step::ALL.into_iter().zip(expected) {
        if step != Step::Up {
            side.take(step).with_context(|| format!("at {step:?}"))?;
        }
        let deadline = Instant::now() + SETTLE_TIME;
        loop {
            let is_last = Instant::now() > deadline;
            let found = side.observe(step)?;
            if found == *expected {
                break;
            }
            ensure!(
                !is_last,
                "after {step:?}\nonly under Compose: {:#?}\nonly in the cluster: {:#?}",
                Vec::from_iter(expected.difference(&found).take(DIFFERENCES_SHOWN)),
                Vec::from_iter(found.difference(expected).take(DIFFERENCES_SHOWN)),
            );
            std::thread::sleep(Duration::from_secs(2));
        }
    }
    check_changed_files(cluster, side.project, &expected[0])?;
    Ok(Verdict::Agrees { moved_ports: side.moved_ports.len() })
}

/// Each single file that a task has written must be in a copy that is set aside.
fn check_changed_files(
    cluster: &SeparateMachines,
    project: &StandInProject,
    facts: &Facts,
) -> anyhow::Result<()> {
    let written = facts.iter().filter_map(|fact| fact.split_once(" writes the file "));
    for (_, path) in written.filter(|(_, path)| !project.kept_files.contains(*path)) {
        wait_for(&format!("a copy of {path}"), || {
            let has_file = |copy: &Value| {
                text(&copy["writtenBy"]).starts_with(&project.name)
                    && items(&copy["paths"]).any(|kept| kept == path)
            };
            Ok(items(&cluster.get("/v1/volume-copies")?["copies"]).any(has_file))
        })?;
    }
    Ok(())
}

/// Returns how many apps, volumes and secrets the cluster has.
fn contents(cluster: &SeparateMachines) -> anyhow::Result<Vec<usize>> {
    let count = |path: &str| Ok(items(&cluster.get(path)?[&path["/v1/".len()..]]).count());
    ["/v2/apps", "/v1/volumes", "/v1/secrets"].into_iter().map(count).collect()
}
