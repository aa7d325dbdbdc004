//! `cargo xtask bench compare`: runs another benchmark with the programs of two builds in turn, and compares the numbers
//! that it prints. The order of the two builds changes with each round, since the second run may find a warmer machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, ensure};
use harness::cargo;

/// Environment variable with the directory of the programs that a benchmark starts, instead of those of this build.
pub(crate) const PROGRAMS: &str = "GANTRY_BENCH_PROGRAMS";

/// The benchmarks that start `clusterctl` from that directory.
const COMPARABLE: [&str; 13] = [
    "writes",
    "million",
    "churn",
    "gang",
    "groups",
    "failover",
    "idle",
    "runs",
    "dns",
    "ingress",
    "protection",
    "training",
    "ui",
];

/// Medians that differ by less than this share count as equal.
pub(crate) const EQUAL_SHARE: f64 = 0.05;
pub(crate) const BUILDS: [&str; 2] = ["old", "new"];

/// Options of `cargo xtask bench compare`.
#[derive(clap::Args)]
pub struct CompareArgs {
    /// Directory of the other build's programs: target/TRIPLE/release in its source tree, or any with a `clusterctl`.
    #[arg(value_name = "OLD-PROGRAMS")]
    old: PathBuf,
    /// Number of runs of each build.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The benchmark and its options, for example `writes --no-etcd --clients 64`.
    #[arg(value_name = "BENCHMARK", required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    bench: Vec<String>,
}

/// Runs the comparison.
pub fn run(options: &CompareArgs) -> anyhow::Result<ExitCode> {
    let name = options.bench[0].as_str();
    ensure!(
        COMPARABLE.contains(&name),
        "`{name}` cannot be compared in this way: choose from {} (`place` has --save and --against)",
        COMPARABLE.join(", ")
    );
    let mut printed = [Vec::new(), Vec::new()];
    for (run, (number, mut command)) in in_turn(&options.old, options.rounds)?.into_iter().enumerate() {
        let build = BUILDS[number];
        println!("round {} of {}: {build}", run / 2 + 1, options.rounds);
        let output = command.args(&options.bench).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "the benchmark of the {build} build failed:\n{text}");
        printed[number].push(PrintedNumbers::parse(&text));
    }
    println!("medians; * marks those that differ by more than 5 % and lie outside of the old build's runs");
    let [old, new] = &printed;
    compare(old, new).iter().for_each(|number| println!("{number}"));
    Ok(ExitCode::SUCCESS)
}

/// Returns this program once for each run, with the position in [`BUILDS`] of the build that it will measure.
pub(crate) fn in_turn(old: &Path, rounds: u32) -> anyhow::Result<Vec<(usize, Command)>> {
    let old = old.canonicalize().with_context(|| format!("cannot read {}", old.display()))?;
    ensure!(old.join("clusterctl").is_file(), "there is no clusterctl in {}", old.display());
    let builds = [old, crate::measured_programs()];
    let run = |number: usize| {
        let mut command = Command::new(cargo::own_program());
        command.env(PROGRAMS, &builds[number]).stderr(Stdio::inherit());
        (number, command)
    };
    Ok((0..rounds as usize).flat_map(|round| [round % 2, 1 - round % 2]).map(run).collect())
}

/// The numbers that a run has printed.
#[derive(Debug, Default)]
struct PrintedNumbers {
    /// The lines in order. A line is identified by its text with `#` for each number and one space between words, since the
    /// columns of a table are as wide as their numbers, and by how many lines with the same text come before it.
    lines: Vec<(String, usize)>,
    numbers: BTreeMap<(String, usize), Vec<f64>>,
}

impl PrintedNumbers {
    fn parse(output: &str) -> Self {
        let (mut found, mut seen) = (Self::default(), BTreeMap::<String, usize>::new());
        for line in output.lines() {
            let (text, numbers) = split_numbers(line);
            let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            let count = seen.entry(text.clone()).or_default();
            let key = (text, *count);
            *count += 1;
            found.lines.push(key.clone());
            found.numbers.insert(key, numbers);
        }
        found
    }
}

/// Splits a line into its text with `#` for each number, and the numbers. Digits in a word, as in `p50`, are text.
fn split_numbers(line: &str) -> (String, Vec<f64>) {
    let (mut text, mut numbers, mut rest) = (String::new(), Vec::new(), line);
    while let Some(first) = rest.chars().next() {
        let is_in_word = text.ends_with(|before: char| before.is_alphanumeric());
        let is_digit = |other: char| other.is_ascii_digit();
        let mut length = rest.find(|other: char| !is_digit(other)).unwrap_or(rest.len());
        if length == 0 || is_in_word {
            text.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        }
        if let Some(fraction) = rest[length..].strip_prefix('.').filter(|rest| rest.starts_with(is_digit)) {
            length += 1 + fraction.find(|other: char| !is_digit(other)).unwrap_or(fraction.len());
        }
        numbers.extend(rest[..length].parse::<f64>());
        text.push('#');
        rest = &rest[length..];
    }
    (text, numbers)
}

/// One number of all runs.
#[derive(Debug, PartialEq)]
struct ComparedNumber {
    /// The line, with `#` in place of this number and `_` for others.
    place: String,
    /// Lowest, median and highest value of the old build.
    old: [f64; 3],
    /// Median of the new build.
    new: f64,
}

impl ComparedNumber {
    fn differs(&self) -> bool {
        let [least, median, most] = self.old;
        (self.new - median).abs() > EQUAL_SHARE * median.abs() && !(least..=most).contains(&self.new)
    }
}

impl std::fmt::Display for ComparedNumber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (mark, [least, median, most]) = (if self.differs() { '*' } else { ' ' }, self.old);
        let (ratio, spread) = (self.new / median, format!("({least}..{most})"));
        write!(
            f,
            "{mark} old {median:>10} {spread:<20} new {:>10}  ratio {ratio:.2}  {}",
            self.new, self.place
        )
    }
}

/// Compares the numbers of the lines that every run has printed, without those that are the same in all runs.
fn compare(old: &[PrintedNumbers], new: &[PrintedNumbers]) -> Vec<ComparedNumber> {
    let mut compared = Vec::new();
    for key in old.iter().take(1).flat_map(|run| &run.lines) {
        for position in 0..old[0].numbers[key].len() {
            let of_runs = |runs: &[PrintedNumbers]| -> Option<Vec<f64>> {
                let mut values: Vec<f64> = runs
                    .iter()
                    .map(|run| run.numbers.get(key)?.get(position).copied())
                    .collect::<Option<_>>()?;
                values.sort_by(f64::total_cmp);
                Some(values)
            };
            let (Some(old), Some(new)) = (of_runs(old), of_runs(new)) else { continue };
            let (least, most) = (old[0], old[old.len() - 1]);
            if least == most && new.iter().all(|value| *value == least) {
                continue;
            }
            let (old, new) = ([least, old[old.len() / 2], most], new[new.len() / 2]);
            compared.push(ComparedNumber { place: place(&key.0, position), old, new });
        }
    }
    compared
}

/// Returns the text of a line with `#` only for the number at this position.
fn place(text: &str, position: usize) -> String {
    let mut number = 0;
    let mark = |letter: char| {
        number += usize::from(letter == '#');
        if letter == '#' && number != position + 1 { '_' } else { letter }
    };
    text.chars().map(mark).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_a_line_are_told_from_digits_in_words() {
        let line = "  gantry 25041 (24845..26075) wait ms: p50 2.41, 100 %.";
        let (text, numbers) = split_numbers(line);
        assert_eq!(text, "  gantry # (#..#) wait ms: p50 #, # %.");
        assert_eq!(numbers, [25041.0, 24845.0, 26075.0, 2.41, 100.0]);
        assert_eq!(place(&text, 3), "  gantry _ (_.._) wait ms: p50 #, _ %.");
    }

    #[test]
    fn only_numbers_outside_of_the_old_spread_are_marked() {
        let runs = |times: [&str; 3]| {
            times
                .map(|time| PrintedNumbers::parse(&format!("3 masters\nstart: {time} s\n  {time} s: {time}")))
        };
        let old = runs(["10.0", "12.0", "11.0"]);
        for (new, median, differs) in [
            (["11.4", "11.3", "11.2"], 11.3, false),
            (["12.0", "11.9", "30.0"], 12.0, false),
            (["12.5", "12.4", "12.6"], 12.5, true),
            (["1.0", "1.0", "1.0"], 1.0, true),
        ] {
            let compared = compare(&old, &runs(new));
            assert_eq!(compared.len(), 3, "the number of masters is the same in all runs: {compared:?}");
            assert_eq!((compared[0].old, compared[0].new), ([10.0, 11.0, 12.0], median));
            assert_eq!(compared[0].differs(), differs, "{median}");
        }
    }

    #[test]
    fn columns_may_be_wider_in_another_run() {
        let [old, new] = ["clients  512    998 /s", "clients  512   1002 /s"].map(PrintedNumbers::parse);
        assert_eq!(compare(&[old], &[new])[0].place, "clients _ # /s");
    }

    #[test]
    fn lines_that_only_some_runs_print_are_left_out() {
        let [one, other] = ["start: 1 s", "waiting: 5\nstart: 2 s"].map(PrintedNumbers::parse);
        let compared = compare(&[other], &[one]);
        assert_eq!(compared.iter().map(|one| one.place.as_str()).collect::<Vec<_>>(), ["start: # s"]);
    }
}
