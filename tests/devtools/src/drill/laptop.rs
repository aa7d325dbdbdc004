//! The laptop from which the drill does everything, and the logs of what it has done.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use base::time::Timestamp;
use faults::machines::SshMachines;
use harness::cargo::{self, output_of};
use harness::{S3Server, stop};
use parking_lot::Mutex;
use serde_json::Value;

/// After this long a person presses Ctrl-C.
const COMMAND_SECONDS: u32 = 180;
const QUERY_SECONDS: u32 = 30;

pub(super) fn now() -> Timestamp {
    Timestamp::from_millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
}

/// Fails after Ctrl-C.
pub(super) fn pause(seconds: u64) -> anyhow::Result<()> {
    for _ in 0..seconds * 5 {
        ensure!(!stop::requested(), "interrupted");
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) struct Laptop {
    pub machines: SshMachines,
    pub logs: PathBuf,
    /// The commands that have changed something, with their times.
    pub transcript: Mutex<Vec<String>>,
    _bucket: S3Server,
}

impl Laptop {
    /// `inputs` are word2vec and the Debian system that `laptop.sh` takes. `program` becomes `~/new`.
    pub fn new(home: &Path, program: &Path, inputs: [PathBuf; 2], logs: PathBuf) -> anyhow::Result<Self> {
        let machines = SshMachines::boot(4, program, home)?;
        let bucket = S3Server::start(home)?;
        output_of(
            machines
                .command("cp")
                .arg("-rT")
                .arg(cargo::root().join("tests/devtools/src/drill/files"))
                .arg("."),
        )?;
        let port = bucket.address.port().to_string();
        let registry = harness::docker::registry_program()?;
        output_of(
            machines.command("sh").arg("laptop.sh").arg(cargo::root()).args(inputs).arg(port).arg(registry),
        )?;
        fs::rename(home.join("bin/clusterctl"), home.join("new"))?;
        Ok(Self { machines, logs, transcript: Mutex::default(), _bucket: bucket })
    }

    pub fn log(&self, file: &str, text: &str) {
        let file = File::options().create(true).append(true).open(self.logs.join(file));
        let _ = file.and_then(|mut file| file.write_all(format!("{} {text}\n", now()).as_bytes()));
    }

    /// Runs a command that changes something.
    pub fn act(&self, command: &str) -> anyhow::Result<String> {
        self.act_as(command, command, COMMAND_SECONDS)
    }

    /// The same for one that takes several machines in turn.
    pub fn act_patiently(&self, command: &str) -> anyhow::Result<String> {
        self.act_as(command, command, 5 * COMMAND_SECONDS)
    }

    /// Runs a command at a terminal, in an empty directory, and answers its questions with yes.
    pub fn paste(&self, command: &str) -> anyhow::Result<String> {
        let quoted = command.replace('\'', r"'\''");
        self.act_as(
            command,
            &format!(
                "cd $(mktemp -dp ~); yes | head -5 | TERM=dumb script -qec '{quoted}' -E never /dev/null"
            ),
            COMMAND_SECONDS,
        )
    }

    fn act_as(&self, command: &str, script: &str, seconds: u32) -> anyhow::Result<String> {
        self.transcript.lock().push(format!("{command}    # {}", now()));
        self.log("commands.log", &format!("$ {command}"));
        let result = self.run(&format!("exec 2>&1; {script}"), seconds);
        let printed = result.as_ref().map_or_else(|error| format!("FAILED: {error}"), Clone::clone);
        self.log("commands.log", &format!("end of {command}\n{printed}"));
        result
    }

    /// Runs a command that only reads.
    pub fn ask(&self, command: &str) -> anyhow::Result<String> {
        self.run(command, QUERY_SECONDS)
    }

    /// Returns what a verb of `clusterctl` shows, or null. Its exit code may only mean that there are problems.
    pub fn json(&self, verb: &str) -> Value {
        let printed = self.ask(&format!("clusterctl --output json {verb} || true"));
        serde_json::from_str(&printed.unwrap_or_default()).unwrap_or_default()
    }

    fn run(&self, script: &str, seconds: u32) -> anyhow::Result<String> {
        ensure!(!stop::requested(), "interrupted");
        // An SSH connection that outlives the command would keep a pipe open.
        let [out, errors] = [tempfile::NamedTempFile::new()?, tempfile::NamedTempFile::new()?];
        let mut command = self.machines.command("timeout");
        command.args(["--kill-after=5", &seconds.to_string(), "sh", "-ec", script]).envs(S3Server::VARIABLES);
        command.current_dir(self.machines.home.join("shop")).stdout(out.reopen()?).stderr(errors.reopen()?);
        let mut child = command.spawn()?;
        while child.try_wait()?.is_none() {
            if stop::requested() {
                stop::send_signal(child.id(), libc::SIGTERM);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let (status, printed) = (child.wait()?, fs::read_to_string(out)?);
        ensure!(status.code() != Some(124), "{printed}\nit did not end within {seconds} s");
        ensure!(status.success(), "{printed}{}", fs::read_to_string(errors)?);
        Ok(printed)
    }
}

impl Drop for Laptop {
    fn drop(&mut self) {
        for name in &self.machines.names {
            let journal = format!("journalctl --merge --utc --directory machines/{name}/journal");
            let _ = fs::write(
                self.logs.join(format!("{name}.log")),
                self.machines.shell(&journal).unwrap_or_default(),
            );
        }
    }
}
