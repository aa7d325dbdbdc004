//! `cargo xtask fuzz`: runs libFuzzer for some minutes on every parser of external input. The fuzz targets
//! are in `tests/fuzz`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, bail};
use harness::cargo::{self, Profile, cargo, run_command};
use harness::packages;

/// The compiler flags of cargo-fuzz, except the address sanitizer, which needs a nightly compiler.
const FLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Limits of libFuzzer. An input that takes more than 5 s or a process that needs more than 1024 MiB counts
/// as a finding; inputs have at most 16 KiB.
const LIMITS: [&str; 3] = ["-timeout=5", "-rss_limit_mb=1024", "-max_len=16384"];

/// Size up to which `--keep` adds inputs to the corpus of one target, in bytes. A test allows 1 MiB for all 17 targets.
const CORPUS_BYTES_MAX: usize = 60 << 10;

/// Options of `cargo xtask fuzz`.
#[derive(clap::Args)]
pub struct FuzzArgs {
    /// Total time in minutes, divided among the targets.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Add inputs that reach new code to the corpus in the source tree.
    #[arg(long)]
    keep: bool,
    /// Names of the targets; all by default. An unknown name prints the list.
    targets: Vec<String>,
}

/// Runs the targets one after the other and prints a line about each.
pub fn run(fuzz: &FuzzArgs) -> anyhow::Result<ExitCode> {
    ensure_compiler()?;
    let program = build()?;
    let all = String::from_utf8(Command::new(&program).output()?.stdout)?;
    let all: Vec<&str> = all.lines().collect();
    if let Some(unknown) = fuzz.targets.iter().find(|name| !all.contains(&name.as_str())) {
        bail!("unknown target `{unknown}`: choose from {}", all.join(", "));
    }
    let selected =
        all.iter().filter(|name| fuzz.targets.is_empty() || fuzz.targets.iter().any(|one| one == **name));
    let selected: Vec<_> = selected.map(|name| FuzzTarget { name, program: &program }).collect();
    let seconds = (fuzz.minutes * 60 / selected.len() as u64).max(1);
    println!("{:<12} {:>12} {:>8} {:>7} {:>8}  SLOWEST INPUT", "TARGET", "RUNS", "COVERED", "INPUTS", "MIB");
    let mut passed = true;
    for target in selected {
        passed &= target.run(seconds)?;
        if fuzz.keep {
            target.keep_inputs()?;
        }
    }
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Installs a C++ compiler if there is none, because libFuzzer is written in C++.
fn ensure_compiler() -> anyhow::Result<()> {
    if std::env::var_os("CXX").is_some() {
        return Ok(());
    }
    packages::ensure_programs(&[("c++", "g++")]).context("libFuzzer needs a C++ compiler, which CXX may name")
}

/// Builds the fuzz targets in a target directory of their own, because their compiler flags differ.
fn build() -> anyhow::Result<PathBuf> {
    let dir = cargo::root().join("target/fuzz/build");
    let options =
        ["build", "--package", "fuzz", "--features", "libfuzzer", "--profile", "fuzz", "--target-dir"];
    run_command(cargo().args(options).arg(&dir).env("RUSTFLAGS", FLAGS))?;
    let programs = cargo::programs_dir(Profile::Dev);
    let triple = programs
        .parent()
        .and_then(Path::file_name)
        .context("the programs are not in a directory named after the target triple")?;
    Ok(dir.join(triple).join("fuzz/fuzz"))
}

struct FuzzTarget<'a> {
    name: &'a str,
    program: &'a Path,
}

impl FuzzTarget<'_> {
    fn dir(&self, name: &str) -> anyhow::Result<PathBuf> {
        let dir = cargo::root().join("target/fuzz").join(self.name).join(name);
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(dir)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(self.program);
        command.env("FUZZ_TARGET", self.name).args(LIMITS);
        command
    }

    /// Runs the target for so many seconds and returns whether it found no failure.
    fn run(&self, seconds: u64) -> anyhow::Result<bool> {
        let (corpus, findings) = (self.dir("corpus")?, self.dir("findings")?);
        let mut command = self.command();
        command
            .env("FUZZ_CORPUS", &corpus)
            .arg(format!("-max_total_time={seconds}"))
            .arg("-print_final_stats=1");
        command.arg(format!("-artifact_prefix={}/", findings.display())).arg(&corpus);
        let output = command.output()?;
        let log = String::from_utf8_lossy(&output.stderr);
        fs::write(findings.with_file_name("log"), log.as_bytes())?;
        println!("{}", self.summary(&log));
        if !output.status.success() {
            self.print_finding(&log)?;
        }
        Ok(output.status.success())
    }

    fn summary(&self, log: &str) -> String {
        let last = |mark: &str| {
            log.rsplit_once(mark).and_then(|(_, rest)| rest.split_whitespace().next()).unwrap_or("-")
        };
        let slowest =
            log.lines().rfind(|line| line.starts_with("slowest: ")).unwrap_or("slowest: below 1 ms");
        let (runs, inputs) = (last("stat::number_of_executed_units:"), last("corp: "));
        let (covered, memory) = (last(" cov: "), last("stat::peak_rss_mb:"));
        format!(
            "{:<12} {runs:>12} {covered:>8} {inputs:>7} {memory:>8}  {}",
            self.name,
            &slowest["slowest: ".len()..]
        )
    }

    /// Prints the input that failed, in the format of the corpus.
    fn print_finding(&self, log: &str) -> anyhow::Result<()> {
        let panic = log
            .lines()
            .skip_while(|line| !line.contains("panicked at"))
            .take(3)
            .collect::<Vec<_>>()
            .join("\n");
        let file =
            log.lines().find_map(|line| line.split_once("Test unit written to ")).map(|(_, file)| file);
        let input = file.map(fs::read).transpose()?.unwrap_or_default();
        eprintln!(
            "{}: an input fails, see {}\n{panic}\nfix the bug, and keep the input as a line of \
             tests/fuzz/corpus/{}.txt:\n{}",
            self.name,
            file.unwrap_or("its log"),
            self.name,
            input.escape_ascii()
        );
        Ok(())
    }

    /// Adds inputs that reach more code than the known ones to the corpus, the smallest first.
    fn keep_inputs(&self) -> anyhow::Result<()> {
        let known = cargo::scratch_dir("fuzz-known")?;
        let merge = self
            .command()
            .env("FUZZ_CORPUS", &known)
            .arg("-merge=1")
            .arg(&known)
            .arg(self.dir("corpus")?)
            .output()?;
        anyhow::ensure!(merge.status.success(), "merging failed: {}", String::from_utf8_lossy(&merge.stderr));
        let new = fs::read_dir(&known)?
            .filter_map(Result::ok)
            .filter(|file| !file.file_name().to_string_lossy().starts_with("known-"));
        let inputs = new.map(|file| fs::read(file.path())).collect::<Result<Vec<_>, _>>()?;
        let file = cargo::root().join("tests/fuzz/corpus").join(self.name).with_extension("txt");
        let before = fs::read_to_string(&file).unwrap_or_default();
        let lines = added_lines(&before, inputs);
        fs::write(&file, before + &lines).with_context(|| format!("cannot write {}", file.display()))
    }
}

/// Returns the lines of new inputs, the smallest first, as many as the corpus has room for.
fn added_lines(corpus: &str, mut inputs: Vec<Vec<u8>>) -> String {
    inputs.sort_by_key(|input| (input.len(), input.clone()));
    let mut left = CORPUS_BYTES_MAX.saturating_sub(corpus.len());
    let lines = inputs.iter().map(|input| format!("{}\n", input.escape_ascii()));
    lines.take_while(|line| left.checked_sub(line.len()).map(|rest| left = rest).is_some()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corpus_gets_the_smallest_inputs_up_to_its_limit() {
        let inputs = || vec![vec![b'b'; 100], vec![0; 2]];
        assert_eq!(added_lines("", inputs()), format!("\\x00\\x00\n{}\n", "b".repeat(100)));
        let nearly_full = "x".repeat(CORPUS_BYTES_MAX - 100);
        assert_eq!(added_lines(&nearly_full, inputs()), "\\x00\\x00\n");
        assert_eq!(added_lines(&"x".repeat(2 * CORPUS_BYTES_MAX), inputs()), "");
    }
}
