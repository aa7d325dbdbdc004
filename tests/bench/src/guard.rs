//! `cargo xtask bench guard`: runs the headline benchmarks with this build and with an earlier one in turn, and fails if a figure
//! has become worse. It also guards benchmarks that miss their own goals, whose exit code can show no further loss.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::compare::{self, EQUAL_SHARE};
use crate::median;

/// The benchmarks with their options, and how many figures each reports.
const GUARDED: [(&str, usize); 12] = [
    ("million --steady 1", 3),
    ("writes --no-etcd --clients 64 --seconds 4 --rounds 1", 1),
    ("processes", 2),
    ("failover --kills 10 --no-etcd --no-nomad", 1),
    ("dns --only speed --seconds 2", 6),
    ("array --tasks 10000 --batch 100 --baseline-tasks 100", 1),
    ("mirror --only load --file-system ext4", 2),
    ("network services", 4),
    ("protection --rounds 5", 3),
    ("spread", 2),
    ("transfer --rounds 3", 1),
    (SHARES, 7),
];
/// It runs the planner inside the benchmark's own program, and in virtual time, so one round is enough.
const SHARES: &str = "shares --patience 1000";
/// Begins a line of output with a [`Figure`].
const MARK: &str = "figure: ";
/// Set for the benchmarks that are to print such lines.
const IS_GUARDED: &str = "GANTRY_BENCH_GUARDED";

/// Options of `cargo xtask bench guard`.
#[derive(clap::Args)]
pub struct GuardArgs {
    /// Directory with the `clusterctl` of the last release, and for `shares` its `bench`.
    #[arg(value_name = "OLD-PROGRAMS")]
    old: PathBuf,
    /// Number of runs of each build. With fewer than five, noise can pass for a loss.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Run only these benchmarks.
    #[arg(long, value_delimiter = ',', value_parser = GUARDED.map(|(line, _)| name_of(line)))]
    only: Vec<String>,
    /// Directory with the trace for `shares`, which is left out without one.
    #[arg(long, required_if_eq("only", "shares"))]
    trace: Option<PathBuf>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Figure {
    name: String,
    is_cost: bool,
}

/// Reports a figure of which less is better.
pub(crate) fn cost(name: &str, value: f64) {
    report(Figure { name: name.to_owned(), is_cost: true }, value);
}

/// Reports a figure of which more is better.
pub(crate) fn rate(name: &str, value: f64) {
    report(Figure { name: name.to_owned(), is_cost: false }, value);
}

fn report(figure: Figure, value: f64) {
    if std::env::var_os(IS_GUARDED).is_some() {
        println!("{MARK}{}", serde_json::json!([figure, value]));
    }
}

/// Reads the figures behind the goals of `shares` from its tables, since the program of 0.5 marks none.
fn of_shares(text: &str) -> Vec<(Figure, f64)> {
    let cell = |row: &str, column: usize, what: &str| {
        let mut words = row.split_whitespace();
        let name = format!("{}, {what}", words.next()?);
        Some((Figure { name, is_cost: false }, words.nth(column)?.parse().ok()?))
    };
    let cells = [("guarantees", 4, "CPUs %"), ("guarantees", 5, "GPUs %"), ("best-effort", 1, "CPU hours")];
    let named = cells.into_iter().filter_map(|(name, column, what)| {
        cell(text.lines().find(|row| row.starts_with(name))?, column, what)
    });
    let groups =
        text.lines().skip_while(|row| !row.starts_with("group ")).filter_map(|row| cell(row, 1, "share %"));
    named.chain(groups).collect()
}

fn name_of(line: &str) -> &str {
    line.split(' ').next().unwrap_or(line)
}

/// Whether every new run is worse than every old one, and the medians are not about equal. With five runs each, chance orders
/// them so once in 252 times.
fn is_loss([old, new]: &[Vec<f64>; 2], is_cost: bool) -> bool {
    let (low, high) = if is_cost { (old, new) } else { (new, old) };
    low.iter().all(|low| high.iter().all(|high| high > low))
        && median(high.clone()) > median(low.clone()) * (1.0 + EQUAL_SHARE)
}

/// Runs the comparison.
pub fn run(options: &GuardArgs) -> anyhow::Result<()> {
    let mut losses = Vec::new();
    for (line, count) in GUARDED {
        let bench = name_of(line);
        if !options.only.is_empty() && !options.only.iter().any(|name| name == bench) {
            continue;
        }
        let runs = match (line == SHARES, &options.trace) {
            (false, _) => compare::in_turn(&options.old, options.rounds)?,
            (true, Some(_)) => Vec::from_iter(
                [options.old.join("bench"), std::env::current_exe()?]
                    .map(Command::new)
                    .into_iter()
                    .enumerate(),
            ),
            (true, None) => {
                println!("{bench:10} is left out: it needs --trace");
                continue;
            }
        };
        let mut figures = BTreeMap::<Figure, [Vec<f64>; 2]>::new();
        for (build, mut command) in runs {
            command
                .args(line.split(' '))
                .args(options.trace.iter().filter(|_| line == SHARES))
                .env(IS_GUARDED, "1");
            let text = String::from_utf8(
                command.output().with_context(|| format!("cannot run {command:?}"))?.stdout,
            )?;
            let marked = text.lines().filter_map(|line| line.strip_prefix(MARK)).map(serde_json::from_str);
            let reported =
                if line == SHARES { of_shares(&text) } else { marked.collect::<Result<_, _>>()? };
            ensure!(
                reported.len() == count,
                "`{line}` has not come to its end with the {} build:\n{text}",
                compare::BUILDS[build]
            );
            for (figure, value) in reported {
                figures.entry(figure).or_default()[build].push(value);
            }
        }
        for (Figure { name, is_cost }, runs) in figures {
            let is_worse = is_loss(&runs, is_cost);
            let [old, new] = runs.map(median);
            println!(
                "{bench:10} {name:44} old {old:9.2}  new {new:9.2}  ratio {:.2}{}",
                new / old,
                if is_worse { "  WORSE" } else { "" }
            );
            losses.extend(is_worse.then(|| format!("{bench} ({name})")));
        }
    }
    ensure!(losses.is_empty(), "worse than the old build: {}", losses.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_lies_beyond_the_noise_and_in_the_bad_direction() {
        let verdicts = |new: [f64; 3]| {
            [true, false].map(|is_cost| is_loss(&[vec![99.0, 100.0, 101.0], new.to_vec()], is_cost))
        };
        assert_eq!(verdicts([110.0, 112.0, 108.0]), [true, false]);
        assert_eq!(verdicts([90.0, 92.0, 88.0]), [false, true]);
        assert_eq!(verdicts([102.0, 103.0, 104.0]), [false, false]);
        assert_eq!(verdicts([100.0, 130.0, 140.0]), [false, false]);
    }
}
