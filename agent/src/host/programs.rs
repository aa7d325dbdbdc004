//! Runs the machine's tools for networks, such as `nft` and `ip`. All calls block, for a limited time.

use std::io::{self, ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};

/// `nft` takes some seconds for the largest table, and `iptables` may wait five for its lock.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Finds a program, also where services and `cron` do not look.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    dirs.map(|dir| dir.join(name)).find(|file| file.is_file())
}

/// Runs a program with this input, and returns its output. `nft` and `ip` write little before they have read all of it.
pub(crate) fn run(program: &str, args: &[&str], input: &str) -> io::Result<String> {
    run_within(TIMEOUT, program, args, input.to_owned())
}

fn run_within(timeout: Duration, program: &str, args: &[&str], input: String) -> io::Result<String> {
    let missing = || io::Error::new(ErrorKind::NotFound, format!("the program {program} is missing"));
    let mut command = Command::new(find_program(program).ok_or_else(missing)?);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.process_group(0).spawn()?;
    let group = Pid::from_child(&child);
    let (sender, ended) = mpsc::channel();
    // A program that hangs in the kernel survives SIGKILL, so another thread waits for it.
    std::thread::Builder::new().spawn(move || {
        let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input.as_bytes()));
        let _caller_may_be_gone = sender.send((written, child.wait_with_output()));
    })?;
    let Ok((written, output)) = ended.recv_timeout(timeout) else {
        let _may_have_ended = kill_process_group(group, Signal::KILL);
        let text = format!("{program} did not end within {} s", timeout.as_secs());
        return Err(io::Error::new(ErrorKind::TimedOut, text));
    };
    let output = output?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!(
            "{program} failed: {}",
            errors.lines().next().unwrap_or_default()
        )));
    }
    written.map(|()| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_neither_reads_nor_ends_is_killed() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock").display().to_string();
        let error = run_within(Duration::from_secs(1), "flock", &[&lock, "sleep", "60"], "x".repeat(1 << 20));
        assert_eq!(error.unwrap_err().to_string(), "flock did not end within 1 s");
        assert_eq!(run("flock", &[&lock, "cat"], "free").unwrap(), "free", "its child has ended, too");
    }
}
