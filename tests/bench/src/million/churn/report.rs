//! The samples of a churn benchmark, and the report about them.

use std::time::{Duration, Instant};

use client::RestConnection;

use super::RecoveredInstances;
use crate::measurements::disk_usage::{MIB, disk_usage};
use crate::measurements::growth::{Series, SeriesKind};
use crate::million::processes::{ClusterProcesses, CpuTimes};
use crate::million::watch::{self, ClusterCounts};

/// Minimum share of the requested failure rate.
const RATE_SHARE: f64 = 0.9;

/// Measurements at one time.
pub(super) struct ChurnSample {
    at: Duration,
    counts: ClusterCounts,
    cpu: CpuTimes,
    /// Resident memory of each process, in MiB.
    memory: Vec<(String, f64)>,
    /// Disk space of each master's data in MiB.
    disk: Vec<(String, f64)>,
}

impl ChurnSample {
    pub(super) async fn take(
        began: Instant,
        rest: &mut RestConnection,
        processes: &ClusterProcesses,
    ) -> anyhow::Result<Self> {
        let counts = watch::fetch_counts(rest).await?;
        let memory = processes
            .memory()?
            .into_iter()
            .map(|(name, used)| (name, used.resident as f64 / 1024.0))
            .collect();
        let disk =
            processes.data().into_iter().map(|(name, dir)| (name, disk_usage(&dir) as f64 / MIB)).collect();
        Ok(Self { at: began.elapsed(), counts, cpu: processes.cpu(), memory, disk })
    }
}

/// The first and the last sample, and the series between them.
pub(super) struct ChurnReport {
    first: ChurnSample,
    last: ChurnSample,
    memory: Vec<Series>,
    disk: Vec<Series>,
    waiting: Series,
}

impl ChurnReport {
    /// Starts a report with its first sample.
    pub(super) fn begun(first: ChurnSample) -> Self {
        let series = |kind, seen: &[(String, f64)]| {
            seen.iter().map(|(name, _)| Series::of(name.clone(), kind)).collect()
        };
        let (memory, disk) =
            (series(SeriesKind::Level, &first.memory), series(SeriesKind::Sawtooth, &first.disk));
        let last = ChurnSample {
            cpu: first.cpu.clone(),
            memory: first.memory.clone(),
            disk: first.disk.clone(),
            ..first
        };
        let mut report =
            Self { first, last, memory, disk, waiting: Series::of("waiting".to_owned(), SeriesKind::Level) };
        report.record();
        report
    }

    /// Adds a sample and prints what has changed since the previous one.
    pub(super) fn push(&mut self, now: ChurnSample) {
        let took = (now.at - self.last.at).as_secs_f64();
        let rate = |of: fn(&ClusterCounts) -> usize| {
            of(&now.counts).saturating_sub(of(&self.last.counts)) as f64 / took
        };
        let load = cpu_since(&self.last.cpu, &now.cpu)
            .map(|(name, spent)| format!("{name} {:.0}", spent.as_secs_f64() * 100.0 / took));
        println!(
            "{:5.0} s: {:.0} failures, {:.0} starts a second; {} tasks, {} running, {} wait; % of a core: {}; memory, MiB: \
             {}; disk, MiB: {}",
            now.at.as_secs_f64(),
            rate(|counts| counts.failed),
            rate(|counts| counts.started),
            now.counts.all,
            now.counts.running,
            now.counts.queued,
            load.collect::<Vec<_>>().join(", "),
            figures(&now.memory),
            figures(&now.disk),
        );
        self.last = now;
        self.record();
    }

    fn record(&mut self) {
        let all =
            self.memory.iter_mut().zip(&self.last.memory).chain(self.disk.iter_mut().zip(&self.last.disk));
        all.for_each(|(series, (_, mib))| series.push(self.last.at, *mib));
        self.waiting.push(self.last.at, self.last.counts.queued as f64);
    }

    fn failed(&self) -> usize {
        self.last.counts.failed.saturating_sub(self.first.counts.failed)
    }

    fn seconds(&self) -> f64 {
        (self.last.at - self.first.at).as_secs_f64()
    }

    /// Prints the summary of all samples.
    pub(super) fn print(&self) {
        let started = self.last.counts.started.saturating_sub(self.first.counts.started);
        let (failed, seconds) = (self.failed(), self.seconds());
        println!(
            "{failed} failures and {started} starts in {seconds:.0} s: {:.0} and {:.0} a second",
            failed as f64 / seconds,
            started as f64 / seconds
        );
        let each = cpu_since(&self.first.cpu, &self.last.cpu)
            .map(|(name, spent)| format!("{name} {:.0}", spent.as_secs_f64() * 1e6 / failed.max(1) as f64));
        println!("processor time a failure, us: {}", each.collect::<Vec<_>>().join(", "));
        for (what, all) in [("memory", &self.memory), ("disk", &self.disk)] {
            for series in all {
                if let Some(growth) = series.growth() {
                    println!("{what} of {}, MiB: {growth}", series.name);
                }
            }
        }
    }

    /// Returns everything that fails the requirements.
    pub(super) fn problems(&self, wanted: f64) -> Vec<String> {
        let mut problems = Vec::new();
        let rate = self.failed() as f64 / self.seconds();
        if rate < wanted * RATE_SHARE {
            problems.push(format!("{rate:.0} failures a second instead of {wanted:.0}"));
        }
        for (what, all) in [("memory", &self.memory), ("disk", &self.disk)] {
            for series in all {
                match series.growth() {
                    None => problems.push(format!("the measurement is too short to judge {what}")),
                    Some(growth) if !growth.is_ok => {
                        problems.push(format!("{what} of {} grows", series.name))
                    }
                    Some(_) => {}
                }
            }
        }
        // Each failed task waits for its launch delay, which is up to a second even with a `backoffSeconds` of 0.
        let tolerated = wanted + 0.01 * self.last.counts.all as f64;
        if self.waiting.growth().is_some_and(|growth| !growth.is_ok && growth.last > tolerated) {
            problems.push("the number of waiting tasks grows".to_owned());
        }
        problems
    }
}

/// Returns the CPU time of each process between two samples.
fn cpu_since<'a>(before: &'a CpuTimes, now: &'a CpuTimes) -> impl Iterator<Item = (&'a str, Duration)> {
    let since = |(name, now): &'a (String, Duration)| {
        let before = before.iter().find(|(other, _)| other == name).map(|(_, before)| *before)?;
        Some((&**name, now.saturating_sub(before)))
    };
    now.iter().filter_map(since)
}

fn figures(all: &[(String, f64)]) -> String {
    all.iter().map(|(name, mib)| format!("{name} {mib:.0}")).collect::<Vec<_>>().join(", ")
}

/// Prints the verdict and returns whether the benchmark has passed.
pub(super) fn print_verdict(problems: &[String], recovered: &RecoveredInstances, kept_leader: bool) -> bool {
    let RecoveredInstances { before, new, missing, took } = recovered;
    println!(
        "{before} instances before; afterwards {} of them seen running within {:.1} s, {missing} not, {new} \
         others",
        before - missing,
        took.as_secs_f64()
    );
    let mut problems = problems.to_vec();
    if *new + *missing > 0 {
        problems.push("not every instance is running again".to_owned());
    }
    if !kept_leader {
        problems.push("the leader changed".to_owned());
    }
    match &problems[..] {
        [] => println!("ok: nothing grows, every instance is running again"),
        all => println!("not ok: {}", all.join("; ")),
    }
    problems.is_empty()
}
