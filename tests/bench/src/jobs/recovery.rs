//! `cargo xtask bench recovery`: PyTorch trains a model on machines of their own. A member is killed every minute, and twice its
//! machine is cut off, the second time together with the leader. The weights must be those of an undisturbed run, no rank may
//! run twice, and most of the time must be useful.
//!
//! Steps sleep, so that the result depends on the time to recover and not on the speed of the machine. It needs root.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::netns_cluster::{NetnsCluster, Role};
use faults::network::NetworkNode;
use faults::{namespace, rest, task_processes};
use harness::cargo::{self, Profile};
use harness::{python, wait_until};
use serde_json::Value;

use super::training::{TrainingStep, pause, read};

/// Minimum share of useful time.
const USEFUL_SHARE_MIN: f64 = 0.85;
/// Longest time from cutting off a machine until the next attempt has its tasks.
const REPLACED_WITHIN: Duration = Duration::from_secs(30);
/// Seconds for which a step sleeps.
const STEP_SECONDS: f64 = 0.2;

/// Options of `cargo xtask bench recovery`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct RecoveryArgs {
    /// Duration in minutes. With fewer than 20, the two lost machines weigh more than the goal allows for.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(3..))]
    pub minutes: u32,
    /// Number of members. Each has a machine, and one more machine is spare. Each start needs some seconds of CPU time.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=16))]
    pub members: u8,
}

/// Runs the benchmark.
pub fn run(options: &RecoveryArgs) -> anyhow::Result<ExitCode> {
    // In the namespace this only checks the installation, which was made outside.
    let python = python::torch_interpreter()?;
    namespace::run_command(&crate::PACKAGES, Profile::Release, |programs, scratch| {
        let mut cluster = faults::prepare_cluster(programs, scratch, 3, options.members + 1)?;
        cluster.agent_timeout = None;
        faults::start_processes(&mut cluster)?;
        let trainer = |name| PacedTraining::new(&cluster, &python, name, options.members);
        let measured = measure(&trainer("disturbed")?, &trainer("undisturbed")?, options.minutes);
        faults::copy_logs(scratch, &cargo::scratch_dir("bench-recovery")?)?;
        measured
    })
}

fn measure(
    disturbed: &PacedTraining<'_>,
    undisturbed: &PacedTraining<'_>,
    minutes: u32,
) -> anyhow::Result<()> {
    disturbed.start(&["--detach", "--retries", "1000"], STEP_SECONDS, u64::from(u32::MAX))?;
    let mut attempt = disturbed.wait_for_attempt_after(0)?;
    let (began, mut slowest) = (Instant::now(), Duration::ZERO);
    let pause_until =
        |seconds: u32| pause(Duration::from_secs(seconds.into()).saturating_sub(began.elapsed()));
    for minute in 0..minutes {
        pause_until(minute * 60 + 15)?;
        let (tasks, killed_at) = (disturbed.tasks(), Instant::now());
        task_processes::kill_task(fastrand::choice(tasks.keys()).context("no member runs")?)?;
        attempt = disturbed.wait_for_attempt_after(attempt)?;
        println!("minute {minute}: next step {:.1?} after a kill", killed_at.elapsed());
        if [minutes / 3, minutes * 2 / 3].contains(&minute) {
            pause_until(minute * 60 + 35)?;
            let (with_leader, cut_at) = (minute != minutes / 3, Instant::now());
            let replaced = disturbed.cut_off_machine(with_leader)?;
            attempt = disturbed.wait_for_attempt_after(attempt)?;
            println!(
                "minute {minute}: new tasks {replaced:.1?} and next step {:.1?} after a cut",
                cut_at.elapsed()
            );
            slowest = slowest.max(replaced);
            disturbed.heal()?;
        }
    }
    pause_until(minutes * 60)?;
    let (weights, steps) = (disturbed.checkpoint()?, read::<TrainingStep>(&disturbed.work, "steps")?);
    let path = format!("/v1/jobs/{}?stopCurrentJobRuns=true", disturbed.job);
    rest::change(disturbed.cluster.http_addresses()[0], "DELETE", &path, &Value::Null)?;
    let (share, count) =
        (useful_share(&steps), weights["step"].as_u64().context("no step in the checkpoint")?);
    println!("{count} steps in {attempt} attempts, {:.1} % of the time was useful", share * 100.0);
    ensure!(!disturbed.work.join("duplicates").exists(), "a rank has had two tasks at once");
    undisturbed.start(&[], 0.0, count)?;
    ensure!(undisturbed.checkpoint()? == weights, "the weights differ from those of an undisturbed run");
    println!("ok: the weights of an undisturbed run, and no rank twice");
    ensure!(slowest <= REPLACED_WITHIN, "a machine was replaced after {slowest:.1?}");
    ensure!(share >= USEFUL_SHARE_MIN, "less than {:.0} % of the time was useful", USEFUL_SHARE_MIN * 100.0);
    Ok(())
}

/// Returns the share of the time that went into steps which were not repeated later.
fn useful_share(steps: &[TrainingStep]) -> f64 {
    let useful: BTreeMap<u64, f64> =
        steps.iter().map(|step| (step.number, step.ended - step.began)).collect();
    steps.last().map_or(0.0, |last| useful.values().sum::<f64>() / (last.ended - steps[0].began))
}

/// One job that runs `recovery.py`.
struct PacedTraining<'a> {
    cluster: &'a NetnsCluster,
    python: &'a Path,
    job: String,
    members: u8,
    /// The folder that all members share.
    work: PathBuf,
}

impl<'a> PacedTraining<'a> {
    fn new(cluster: &'a NetnsCluster, python: &'a Path, name: &str, members: u8) -> anyhow::Result<Self> {
        let work = cargo::scratch_dir(&format!("bench-recovery-{name}"))?;
        fs::set_permissions(&work, Permissions::from_mode(0o777))?;
        fs::write(work.join("train.py"), include_str!("recovery.py"))?;
        Ok(Self { cluster, python, job: format!("{}-{name}", namespace::APP_GROUP), members, work })
    }

    /// Starts the run. A member reserves more than half of a machine, so that each has its own.
    fn start(&self, options: &[&str], step_seconds: f64, steps: u64) -> anyhow::Result<()> {
        let mut command = Command::new(&self.cluster.program);
        command.env("CLUSTERCTL_MASTER", format!("http://{}", self.cluster.http_addresses()[0]));
        command.args(["run", "--framework", "pytorch", "--cpus", "9", "--mem", "2048", "--name", &self.job]);
        command.args(["--instances", &self.members.to_string()]).args(options).arg("--");
        command.arg(self.python).arg(self.work.join("train.py")).arg(&self.work);
        cargo::run_command(command.args([step_seconds.to_string(), steps.to_string()]))
    }

    /// Returns the pids of the tasks of this job, by their ids.
    fn tasks(&self) -> BTreeMap<String, Vec<u32>> {
        task_processes::running().into_iter().filter(|(task, _)| task.contains(&self.job)).collect()
    }

    fn checkpoint(&self) -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&fs::read(self.work.join("checkpoint"))?)?)
    }

    /// Waits until a later attempt than this one has completed a step, and returns its number.
    fn wait_for_attempt_after(&self, before: u32) -> anyhow::Result<u32> {
        wait_until("the training to continue", || {
            pause(Duration::from_millis(200))?;
            let last = read::<TrainingStep>(&self.work, "steps")?.pop();
            last.map(|step| step.attempt).filter(|attempt| *attempt > before).context("it has not yet")
        })
    }

    /// Cuts off the machine of a member, and returns the time until all members have new tasks.
    fn cut_off_machine(&self, with_leader: bool) -> anyhow::Result<Duration> {
        let (network, before) = (&self.cluster.network, self.tasks());
        let member = fastrand::choice(before.values()).context("no member runs")?;
        let has_member = |node: &NetworkNode| {
            let pids =
                task_processes::processes_in_namespace(&Path::new("/run/netns").join(network.name(*node)));
            pids.is_ok_and(|pids| member.iter().any(|pid| pids.contains(pid)))
        };
        let machine = self.cluster.nodes(Role::Agent).into_iter().find(has_member);
        let mut inside = vec![machine.context("the member is on no machine")?];
        if with_leader {
            inside.push(rest::wait_for_leader(self.cluster)?);
        }
        let outside: Vec<NetworkNode> =
            network.nodes().into_iter().filter(|node| !inside.contains(node)).collect();
        let cut_at = Instant::now();
        inside.iter().try_for_each(|node| network.cut(*node, &outside))?;
        outside.iter().try_for_each(|node| network.cut(*node, &inside))?;
        wait_until("new tasks", || {
            pause(Duration::from_millis(200))?;
            let new = self.tasks().keys().filter(|task| !before.contains_key(*task)).count();
            ensure!(new == usize::from(self.members), "{new} members have one");
            Ok(cut_at.elapsed())
        })
    }

    fn heal(&self) -> anyhow::Result<()> {
        let nodes = self.cluster.network.nodes();
        nodes.iter().try_for_each(|node| self.cluster.network.heal(*node, &nodes))
    }
}
