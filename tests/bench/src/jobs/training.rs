//! `cargo xtask bench training`: eight processes train a model with an all-reduce in every step, as `examples/training`
//! does. One of them is killed every minute, and now and then an agent is drained. Measures which share of the time was
//! useful: steps that had to be repeated, and the time between two attempts, do not count.
//!
//! Whatever the machine, all processes of an attempt must start, and no step may be lost when the end was announced.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{OneAgent, RunDetails, RunTaskInfo};
use devtools::examples;
use faults::task_processes::kill_task;
use harness::{DevCluster, DevOptions, RestClient, cargo, stop, wait_for, wait_until};
use serde_json::{Value, json};

use crate::measured_programs;

/// Number of processes in the document.
const PROCESSES: usize = 8;
/// Number of agents. Two agents have room for all processes while the third one is drained.
const AGENTS: usize = 3;
/// Minimum share of useful time if a process is killed every minute.
const USEFUL_SHARE_MIN: f64 = 0.95;
/// The path of the job.
const JOB: &str = "/v1/jobs/training";

/// Options of `cargo xtask bench training`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct TrainingArgs {
    /// Duration in minutes.
    #[arg(long, default_value_t = 60.0)]
    pub minutes: f64,
    /// Seconds between two kills.
    #[arg(long, default_value_t = 60)]
    pub every: u64,
    /// Number of kills after which an agent is drained.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub drain_after: u32,
}

/// Runs the benchmark.
pub fn run(options: &TrainingArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    let report = measure(options, &measured_programs())?;
    println!("{report}");
    let is_enough = report.useful_share() >= USEFUL_SHARE_MIN;
    let minimum = USEFUL_SHARE_MIN * 100.0;
    ensure!(is_enough, "less than {minimum:.0} % of the time was useful");
    println!(
        "ok: at least {minimum:.0} %, no attempt without all processes, no step lost after an announced end"
    );
    Ok(ExitCode::SUCCESS)
}

fn measure(options: &TrainingArgs, programs: &Path) -> anyhow::Result<TrainingReport> {
    let (scratch, work) = (cargo::scratch_dir("bench-training")?, cargo::scratch_dir("bench-training-work")?);
    let more = vec!["--agents".to_owned(), AGENTS.to_string()];
    let dev = DevOptions { runtime: "process", more, ..DevOptions::default() };
    let cluster = DevCluster::start(programs, &scratch, &dev)?;
    cluster.wait_for_agents(AGENTS)?;
    let mut job = examples::training::job(&work)?;
    job["run"]["env"]["STEPS"] = json!(u32::MAX.to_string());
    cluster.request_ok("POST", "/v1/jobs", &job)?;
    let started = cluster.request_ok("POST", &format!("{JOB}/runs"), &Value::Null)?;
    let path = format!("{JOB}/runs/{}", started["id"].as_str().context("the run has no id")?);

    let training = TrainingRun { cluster: &cluster, work: &work, path };
    let mut attempt = training.wait_for_attempt_after(0)?;
    let (began, mut kills, mut announced) = (Instant::now(), 0, BTreeSet::new());
    while began.elapsed().as_secs_f64() < options.minutes * 60.0 {
        let half = Duration::from_millis(options.every * 500);
        pause(half)?;
        if kills > 0 && kills % options.drain_after == 0 {
            announced.insert(attempt);
            training.drain_agent()?;
            attempt = training.wait_for_attempt_after(attempt)?;
        }
        pause(half)?;
        kill_task(training.random_task()?.id.as_str())?;
        kills += 1;
        attempt = training.wait_for_attempt_after(attempt)?;
    }
    cluster.request_ok("POST", &format!("{}/actions/stop", training.path), &Value::Null)?;
    let report = TrainingReport::of(&read(&work, "steps")?, &read(&work, "starts")?, &announced);
    let partial = &report.partial_gangs;
    ensure!(partial.is_empty(), "not all processes of the attempts {partial:?} have started: {report}");
    ensure!(report.lost_after_notice == 0, "steps were lost although the end was announced: {report}");
    Ok(report)
}

/// Sleeps, unless the benchmark is interrupted.
pub(super) fn pause(time: Duration) -> anyhow::Result<()> {
    let until = Instant::now() + time;
    while Instant::now() < until {
        ensure!(!stop::requested(), "interrupted");
        std::thread::sleep(Duration::from_millis(100).min(until.saturating_duration_since(Instant::now())));
    }
    Ok(())
}

/// The training, while it runs.
struct TrainingRun<'a> {
    cluster: &'a DevCluster,
    /// The folder in which the processes record what happens.
    work: &'a Path,
    path: String,
}

impl TrainingRun<'_> {
    /// Waits until a later attempt than this one has completed a step, and returns its number.
    fn wait_for_attempt_after(&self, before: u32) -> anyhow::Result<u32> {
        wait_until("the training to continue", || {
            let steps = read::<TrainingStep>(self.work, "steps")?;
            let attempt = steps.last().map(|step| step.attempt).filter(|attempt| *attempt > before);
            attempt.context("it has not continued yet")
        })
    }

    /// Returns one of the running tasks.
    fn random_task(&self) -> anyhow::Result<RunTaskInfo> {
        let RunDetails { mut tasks, .. } = self.cluster.read(&format!("{}?extensions=true", self.path))?;
        tasks.retain(|task| task.status == "TASK_RUNNING");
        ensure!(!tasks.is_empty(), "no task runs");
        Ok(tasks.swap_remove(fastrand::usize(..tasks.len())))
    }

    /// Drains the agent of one of the tasks, as before a restart of its machine, and resumes it. Tasks of jobs stay until the
    /// deadline, less the time of their notice.
    fn drain_agent(&self) -> anyhow::Result<()> {
        let task = self.random_task()?;
        let path = format!("/v2/agents/{}", task.agent_id.context("the task has no agent")?);
        self.cluster.request_ok("POST", &format!("{path}/drain?deadline=1"), &Value::Null)?;
        wait_for("the agent to have no tasks", || {
            Ok(self.cluster.read::<OneAgent>(&path)?.agent.task_count == 0)
        })?;
        self.cluster.request_ok("POST", &format!("{path}/resume"), &Value::Null).map(drop)
    }
}

/// Reads the records of one kind.
pub(super) fn read<T: FromStr>(work: &Path, name: &str) -> anyhow::Result<Vec<T>> {
    let text = std::fs::read_to_string(work.join(name)).with_context(|| format!("no {name} are recorded"))?;
    Ok(text.lines().filter_map(|line| line.parse().ok()).collect())
}

/// A step of the training, as the chief has recorded it. Times are in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct TrainingStep {
    pub(super) attempt: u32,
    pub(super) number: u64,
    pub(super) began: f64,
    pub(super) ended: f64,
}

/// The start of a process.
#[derive(Clone, Copy, Debug)]
struct ProcessStart {
    attempt: u32,
    rank: u32,
}

/// The line has not the words that are expected.
#[derive(Debug)]
pub(super) struct InvalidRecord;

fn next_word<T: FromStr>(words: &mut std::str::Split<'_, char>) -> Result<T, InvalidRecord> {
    words.next().and_then(|word| word.parse().ok()).ok_or(InvalidRecord)
}

impl FromStr for TrainingStep {
    type Err = InvalidRecord;

    fn from_str(line: &str) -> Result<Self, InvalidRecord> {
        let words = &mut line.split(' ');
        let (attempt, number) = (next_word(words)?, next_word(words)?);
        Ok(Self { attempt, number, began: next_word(words)?, ended: next_word(words)? })
    }
}

impl FromStr for ProcessStart {
    type Err = InvalidRecord;

    fn from_str(line: &str) -> Result<Self, InvalidRecord> {
        let words = &mut line.split(' ');
        Ok(Self { attempt: next_word(words)?, rank: next_word(words)? })
    }
}

/// How a training has gone.
#[derive(Debug, PartialEq)]
struct TrainingReport {
    /// Seconds from the first step to the last one.
    seconds: f64,
    /// Seconds of all steps that did not have to be repeated.
    useful_seconds: f64,
    steps: usize,
    attempts: usize,
    /// Attempts of which not all processes have started.
    partial_gangs: Vec<u32>,
    /// Steps that were repeated after a failure, and after an announced end.
    lost_after_failure: u64,
    lost_after_notice: u64,
}

impl TrainingReport {
    /// `announced` has the attempts whose end was announced.
    fn of(steps: &[TrainingStep], starts: &[ProcessStart], announced: &BTreeSet<u32>) -> Self {
        // A later attempt replaces the steps that it repeats.
        let useful: BTreeMap<u64, f64> =
            steps.iter().map(|step| (step.number, step.ended - step.began)).collect();
        let mut ranks: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
        for start in starts {
            ranks.entry(start.attempt).or_default().insert(start.rank);
        }
        let (mut lost_after_failure, mut lost_after_notice) = (0, 0);
        for pair in steps.windows(2).filter(|pair| pair[0].attempt != pair[1].attempt) {
            let lost = (pair[0].number + 1).saturating_sub(pair[1].number);
            match announced.contains(&pair[0].attempt) {
                true => lost_after_notice += lost,
                false => lost_after_failure += lost,
            }
        }
        Self {
            seconds: steps.last().map_or(0.0, |last| last.ended - steps[0].began),
            useful_seconds: useful.values().sum(),
            steps: useful.len(),
            attempts: ranks.len(),
            partial_gangs: ranks
                .iter()
                .filter(|(_, all)| all.len() != PROCESSES)
                .map(|(at, _)| *at)
                .collect(),
            lost_after_failure,
            lost_after_notice,
        }
    }

    fn useful_share(&self) -> f64 {
        self.useful_seconds / self.seconds.max(f64::MIN_POSITIVE)
    }
}

impl fmt::Display for TrainingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} steps in {:.0} s, {:.1} % of the time was useful; {} attempts, {} of them without all processes; {} steps \
             lost after failures, {} after announced ends",
            self.steps,
            self.seconds,
            self.useful_share() * 100.0,
            self.attempts,
            self.partial_gangs.len(),
            self.lost_after_failure,
            self.lost_after_notice
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three kills and a drain. It does not judge the speed.
    #[test]
    fn a_training_survives_kills_and_a_drain() -> anyhow::Result<()> {
        measure(&TrainingArgs { minutes: 0.6, every: 12, drain_after: 2 }, &harness::programs_dir()?)
            .map(drop)
    }

    fn records<T: FromStr>(text: &str) -> Vec<T> {
        text.lines().filter_map(|line| line.trim().parse().ok()).collect()
    }

    #[test]
    fn repeated_steps_and_pauses_are_not_useful() {
        // Attempt 1 ends by a failure after step 3, of which 2 and 3 are lost; attempt 2 is announced to end.
        let steps = records(
            "1 1 10.0 11.0\n1 2 11.0 12.0\n1 3 12.0 13.0\n2 2 15.0 16.0\n2 3 16.0 17.0\n3 4 19.0 20.0\nx",
        );
        let starts: String =
            (1..=3).flat_map(|attempt| (0..8).map(move |rank| format!("{attempt} {rank}\n"))).collect();
        let report = TrainingReport::of(&steps, &records(&starts), &BTreeSet::from([2]));
        let expected = TrainingReport {
            seconds: 10.0,
            useful_seconds: 4.0,
            steps: 4,
            attempts: 3,
            partial_gangs: vec![],
            lost_after_failure: 2,
            lost_after_notice: 0,
        };
        assert_eq!(report, expected);
    }

    #[test]
    fn attempts_without_all_processes_and_lost_steps_after_a_notice_are_counted() {
        let steps = records("1 1 0 1\n1 2 1 2\n2 2 3 4");
        let report = TrainingReport::of(&steps, &records("1 0\n1 1\n2 0\n2 0"), &BTreeSet::from([1]));
        assert_eq!((report.partial_gangs, report.lost_after_notice), (vec![1, 2], 1));
    }
}
