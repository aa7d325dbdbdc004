//! `cargo xtask bench dns`: answers per second of processor time beside Knot DNS, answers while many tasks
//! change, and the time from the start of a task to the first answer with it. Each part says which of its goals
//! were missed.

mod changes;
mod delay;
mod dnsperf;
mod servers;
mod speed;

use std::process::ExitCode;

use harness::{cargo, stop};

use crate::measured_programs;
use changes::ChangeLoad;

/// Options of `cargo xtask bench dns`.
#[derive(clap::Args)]
pub struct DnsArgs {
    /// Parts to run; all by default.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<DnsBenchPart>,
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of measurements of each server; the table has the medians.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum DnsBenchPart {
    /// Answers per second beside Knot DNS. Installs Debian's packages dnsperf and knot.
    Speed,
    /// Whether answers are right while a thousand tasks a second are replaced.
    Changes,
    /// Time from the start of a task to the first answer with it. Needs root for port 53.
    Delay,
}

/// Runs the benchmark. Fails if a goal was missed.
pub fn run(options: &DnsArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    let (dir, programs) = (cargo::scratch_dir("bench-dns")?, measured_programs());
    let is_wanted = |part| options.only.is_empty() || options.only.contains(&part);
    let mut missed = Vec::new();
    if is_wanted(DnsBenchPart::Speed) {
        missed.extend(speed::run(options, &programs, &dir)?);
    }
    if is_wanted(DnsBenchPart::Changes) {
        missed.extend(changes::run(&ChangeLoad::full(options.seconds), &programs, &dir)?);
    }
    if is_wanted(DnsBenchPart::Delay) {
        missed.extend(delay::run(delay::TASKS, &programs, &dir)?);
    }
    if missed.is_empty() {
        println!("all goals were reached");
        return Ok(ExitCode::SUCCESS);
    }
    missed.iter().for_each(|goal| println!("missed: {goal}"));
    Ok(ExitCode::FAILURE)
}

/// Returns a list for `taskset` with the processors that this program may use: those at `first..end`, or all if there are
/// none.
fn processors(first: usize, end: usize) -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let all = processor_numbers(list.unwrap_or("0"));
    let wanted = all.get(first..end.min(all.len())).filter(|wanted| !wanted.is_empty()).unwrap_or(&all);
    wanted.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Reads a list of the kernel, such as `0-3,8`.
fn processor_numbers(list: &str) -> Vec<usize> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<usize>().ok()?..=last.parse().ok()?)
    };
    list.trim().split(',').filter_map(range).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The parts that need no other program, with few tasks. It does not judge the speed.
    #[test]
    fn all_masters_and_the_agent_have_the_names_of_tasks_that_change() -> anyhow::Result<()> {
        let (programs, dir) = (harness::programs_dir()?, tempfile::tempdir()?);
        let missed = changes::run(&ChangeLoad::SHORT, &programs, dir.path())?;
        anyhow::ensure!(missed.is_empty(), "{}", missed.join("; "));
        delay::run(delay::TASKS_OF_TEST, &programs, dir.path()).map(drop)
    }

    #[test]
    fn lists_of_processors_are_read() {
        for (list, expected) in [("0", &[0][..]), ("\t0-2,7\n", &[0, 1, 2, 7]), ("4,6-7", &[4, 6, 7])] {
            assert_eq!(processor_numbers(list), expected);
        }
        assert_eq!(
            processors(usize::MAX - 1, usize::MAX),
            processors(0, usize::MAX),
            "there are not so many"
        );
    }
}
