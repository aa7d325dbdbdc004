//! Keeps the command of a run from taking an input that its client has withheld for an empty one.
//!
//! A process gets an input that is open for writing only, as under `nohup`, so reading it is an error. Docker offers nothing of the
//! kind. A container therefore gets an input that stays open and delivers nothing, and its relay ends it once a process waits there.
//! An agent that may not look at the container's processes leaves it waiting.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use spec::job::WITHHELD_INPUT_VARIABLE;

/// Time between two looks at a container's processes.
const INTERVAL: Duration = Duration::from_millis(500);
/// The system calls that read the file in their first argument.
const READS: [libc::c_long; 3] = [libc::SYS_read, libc::SYS_readv, libc::SYS_splice];

pub(crate) fn is_withheld(env: &BTreeMap<String, String>) -> bool {
    env.contains_key(WITHHELD_INPUT_VARIABLE)
}

/// Returns the input for a process with these variables.
pub(super) fn of_process(env: &BTreeMap<String, String>) -> io::Result<Stdio> {
    if is_withheld(env) {
        return Ok(File::options().write(true).open("/dev/null")?.into());
    }
    Ok(Stdio::null())
}

/// Looks for a process that waits for the input of its container.
pub(super) struct InputWatch {
    container: String,
    /// What `/proc` calls the pipe from the Engine.
    pipe: Option<PathBuf>,
    looked_at: Instant,
}

impl InputWatch {
    pub(super) fn new(container: String) -> Self {
        Self { container, pipe: None, looked_at: Instant::now() }
    }

    pub(super) fn has_reader(&mut self) -> bool {
        if self.looked_at.elapsed() < INTERVAL {
            return false;
        }
        self.looked_at = Instant::now();

        let all = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path());
        let members = Vec::from_iter(all.filter(|process| read(process, "cgroup").contains(&self.container)));
        if self.pipe.is_none() {
            self.pipe = members.iter().find_map(|process| pipe_from_engine(process));
        }
        self.pipe.is_some() && members.iter().any(|process| awaited_file(process) == self.pipe)
    }
}

/// Returns the input of a container's first process, if its parent outside of the container has the other end.
fn pipe_from_engine(process: &Path) -> Option<PathBuf> {
    let status = read(process, "status");
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
    if field("NSpid:")?.split_whitespace().last() != Some("1") {
        return None;
    }
    let input = fs::read_link(process.join("fd/0")).ok()?;
    let of_parent = fs::read_dir(format!("/proc/{}/fd", field("PPid:")?.trim())).ok()?;
    of_parent.flatten().flat_map(|file| fs::read_link(file.path())).find(|file| *file == input)
}

/// Returns the file that the main thread of a process waits to read.
fn awaited_file(process: &Path) -> Option<PathBuf> {
    let call = read(process, "syscall");
    let mut words = call.split(' ');
    if !READS.contains(&words.next()?.parse().ok()?) {
        return None;
    }
    let descriptor = u32::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok()?;
    fs::read_link(process.join(format!("fd/{descriptor}"))).ok()
}

fn read(process: &Path, file: &str) -> String {
    fs::read_to_string(process.join(file)).unwrap_or_default()
}
