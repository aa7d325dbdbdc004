//! Shared by the tests of the command line: the path of the program, a cluster of processes, and the result
//! of one run.

use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::ensure;
use harness::{DevCluster, DevOptions, RestClient};
use serde_json::Value;

/// Returns the path of the program under test.
pub fn clusterctl() -> PathBuf {
    // Set by `.ci/platforms client`.
    std::env::var_os("GANTRY_TESTED_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_clusterctl").into()).into()
}

/// A cluster that runs processes, with a directory of its own.
pub struct CliCluster {
    pub cluster: DevCluster,
    pub dir: tempfile::TempDir,
}

impl CliCluster {
    /// Starts a cluster with two agents.
    pub fn new() -> Self {
        Self::with(&[])
    }

    /// Starts a cluster with two agents and these options. The logs of ended tasks stay, also if the disk of this machine
    /// is nearly full. Tasks that are replaced end soon, because clients may keep the answers of DNS for a second only.
    pub fn with(more: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("gantry-cli-").tempdir().unwrap();
        let more = [&["--agents", "2", "--gc-disk-headroom", "0", "--dns-ttl", "1"], more]
            .concat()
            .into_iter()
            .map(str::to_owned)
            .collect();
        let options = DevOptions { runtime: "process", more, ..DevOptions::default() };
        let cluster = DevCluster::start(clusterctl().parent().unwrap(), dir.path(), &options).unwrap();
        cluster.wait_for_agents(2).unwrap();
        Self { cluster, dir }
    }

    /// Returns the command that runs a verb on this cluster.
    pub fn command(&self, args: &[&str]) -> Command {
        self.cluster.clusterctl(args)
    }

    /// Runs a verb with a document on its standard input.
    pub fn run(&self, args: &[&str], input: &str) -> CommandResult {
        let mut command = self.command(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // A verb that does not read its input may have ended before it is written.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        CommandResult::wait_for(args, child)
    }

    /// Repeats a verb until it succeeds and its outputs contain all these texts.
    pub fn run_until(&self, args: &[&str], words: &[&str]) -> CommandResult {
        let attempt = || {
            let run = self.run(args, "");
            assert!(matches!(run.exit, Some(0 | 1)), "{run}");
            let is_there = |word: &&str| run.out.contains(*word) || run.err.contains(*word);
            ensure!(run.exit == Some(0) && words.iter().all(is_there), "one of {words:?} is missing: {run}");
            Ok(run)
        };
        harness::wait_until("the output", attempt).unwrap()
    }

    /// Returns the ids of an app's running tasks.
    pub fn tasks(&self, app: &str) -> Vec<String> {
        let tasks = self.run(&["tasks", app, "--output", "json"], "").json();
        tasks.as_array().unwrap().iter().map(|task| task["id"].as_str().unwrap().to_owned()).collect()
    }
}

/// The exit code and the output of one run.
pub struct CommandResult {
    pub line: String,
    /// The exit code, or `-N` if signal N has ended the program.
    pub exit: Option<i32>,
    pub out: String,
    pub err: String,
}

impl CommandResult {
    /// Waits for the process and collects its output.
    pub fn wait_for(args: &[&str], child: Child) -> Self {
        let output = child.wait_with_output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        let (out, err) = (text(output.stdout), text(output.stderr));
        let by_signal = || output.status.signal().map(|signal| -signal);
        Self { line: args.join(" "), exit: output.status.code().or_else(by_signal), out, err }
    }

    /// Runs the program without a cluster.
    pub fn without_cluster(args: &[&str]) -> Self {
        let mut command = Command::new(clusterctl());
        command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self::wait_for(args, command.spawn().unwrap())
    }

    /// Checks the exit code (`-N` for signal N), and that each output contains the given texts.
    #[track_caller]
    pub fn expect_exit(self, exit: i32, out: &[&str], err: &[&str]) -> Self {
        assert_eq!(self.exit, Some(exit), "{self}");
        for words in out {
            assert!(self.out.contains(words), "standard output lacks {words:?}: {self}");
        }
        for words in err {
            assert!(self.err.contains(words), "standard error lacks {words:?}: {self}");
        }
        assert!(!self.out.contains('\x1b') && !self.err.contains('\x1b'), "colours off a terminal: {self}");
        self
    }

    /// Parses standard output, which must be exactly one JSON value.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self}"))
    }
}

impl std::fmt::Display for CommandResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}` exits with {:?}\n--- out\n{}\n--- err\n{}", self.line, self.exit, self.out, self.err)
    }
}

/// Returns the paths of the entries of a directory.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}
