//! A machine with what was found on it, and the cluster as its master sees it.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, ensure};
use api::{AgentDetails, MasterList};

use super::layout::Facts;
use super::upgrade_plan::{ClusterView, Wellbeing};
use crate::host::ssh::SshAddress;
use crate::output::terminal;

/// Has the new binary and the marks of progress during an upgrade. SELinux lets services run programs from `libexec`.
pub(crate) const UPGRADE_DIR: &str = "/usr/local/libexec/gantry";
/// sshd, also on a jump host, starts to drop connections when ten are logging in.
const MACHINES_AT_ONCE: usize = 8;
const POLL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone)]
pub struct Machine {
    pub ssh: SshAddress,
    pub facts: Facts,
}

impl Machine {
    pub fn inspect(ssh: &SshAddress) -> anyhow::Result<Self> {
        let report = ssh.run(include_str!("facts.sh"), &[UPGRADE_DIR])?;
        let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs().cast_signed();
        Ok(Self { ssh: ssh.clone(), facts: Facts::parse(&report, now) })
    }

    /// Takes one machine after the other, since `ssh` may ask for a password or about a host key.
    pub(crate) fn inspect_all(addresses: &[SshAddress]) -> anyhow::Result<Vec<Self>> {
        addresses.iter().map(Self::inspect).collect::<Result<_, _>>().context("nothing was changed")
    }

    /// Returns the first of these machines whose master has a leader. The error says what is wrong with each.
    pub fn find_master(addresses: &[SshAddress]) -> anyhow::Result<(Self, ClusterView)> {
        let mut failures = Vec::new();
        for address in addresses {
            let found = Self::inspect(address).and_then(|machine| {
                ensure!(machine.facts.master.is_some(), "{address} has no master");
                let view = machine.view()?;
                Ok((machine, view))
            });
            match found {
                Ok(found) => return Ok(found),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }

        ensure!(!failures.is_empty(), "the SSH address of no other machine is known");
        Err(anyhow::Error::msg(failures.join("; ")))
    }

    pub fn report(&self, progress: &str) {
        terminal::announce(&terminal::printable(&format!("{}: {progress}", self.facts.hostname)));
    }

    /// Runs the machine's own `clusterctl` against its master, which needs no token there.
    pub fn clusterctl(&self, args: &[&str]) -> anyhow::Result<String> {
        self.ssh.run(r#"clusterctl --master unix:/run/gantry/rest.sock "$@""#, args)
    }

    pub fn view(&self) -> anyhow::Result<ClusterView> {
        let MasterList { masters, .. } = client::from_json(&self.clusterctl(&["-o", "json", "masters"])?)?;
        let agents: Vec<AgentDetails> = client::from_json(&self.clusterctl(&["-o", "json", "agents"])?)?;
        Ok(ClusterView { masters, agents })
    }

    pub(crate) fn wellbeing(&self) -> anyhow::Result<Wellbeing> {
        let status = client::from_json(&self.clusterctl(&["-o", "json", "status"])?)?;
        Ok(Wellbeing { status, volumes: client::from_json(&self.clusterctl(&["-o", "json", "volumes"])?)? })
    }
}

/// Works on several machines at once, and reports all their errors.
pub fn for_each<T: Sync>(items: &[T], work: impl Fn(&T) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for batch in items.chunks(MACHINES_AT_ONCE) {
        std::thread::scope(|scope| {
            let threads: Vec<_> = batch.iter().map(|item| scope.spawn(|| work(item))).collect();
            for thread in threads {
                let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                errors.extend(result.err().map(|error| format!("{error:#}")));
            }
        });
    }
    ensure!(errors.is_empty(), "{}", errors.join("; "));
    Ok(())
}

/// Repeats an attempt until it succeeds. After the timeout, returns its last error.
pub fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < timeout => std::thread::sleep(POLL_PAUSE),
            result => return result,
        }
    }
}
