//! Bare Debian machines with systemd, OpenSSH and Docker, in containers. The test is the laptop, with an Engine of its own.
//!
//! `root` and `ann`, who has sudo and a talkative shell, can administer them; `guest` can't. `m3` accepts SSH only from `m1`.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use faults::network::{BridgeNetwork, NetworkNode};
use harness::cargo::{self, output_of, run_command};
use harness::{Daemon, debian, docker, packages, programs_dir};

const PACKAGES: &str =
    "systemd-sysv,systemd-resolved,dbus,openssh-server,sudo,docker.io,nftables,iproute2,procps,curl";
/// Stands before `ssh`, whose path replaces `@SSH@`. While `cuts` exists, it kills the connection of each new script as that starts.
const SSH: &str = r#"#!/bin/bash
echo "$*" >>"$HOME/ssh.log"
# A token has a random name, which doesn't make its step a new one.
cut=$HOME/cuts/$(echo "${*%admin-??????}" | md5sum | cut -c -32)
[[ $* = *'--- gantry ---'* ]] && mkfifo "$cut" 2>/dev/null || exec @SSH@ -F "$HOME/.ssh/config" "$@"
@SSH@ -F "$HOME/.ssh/config" -oControlPath=none "$@" <&0 >"$cut" &
grep -q -e '--- gantry ---' "$cut"; kill -KILL $! 2>/dev/null; exit 255
"#;

/// The machines `m1`, `m2` and so on, at 10.99.0.10 and the following addresses.
pub struct SshMachines {
    /// The laptop's home and working directory.
    pub home: PathBuf,
    containers: Vec<Daemon>,
    _engine: Daemon,
}

impl SshMachines {
    /// Runs a test in namespaces with so many machines.
    pub fn test(count: u8, body: impl FnOnce(&Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        packages::ensure_programs(&[
            ("systemd-nspawn", "systemd-container"),
            ("ssh", "openssh-client"),
            ("curl", "curl"),
            ("busybox", "busybox-static"),
        ])?;
        let system = unpacked_system()?;
        crate::in_namespace(|scratch| body(&Self::boot(count, &system, scratch)?))
    }

    fn boot(count: u8, system: &Path, home: &Path) -> anyhow::Result<Self> {
        let engine = crate::start_engine(home)?;
        run_command(Command::new("iptables").args(["-P", "FORWARD", "ACCEPT"]))?;
        let network = BridgeNetwork::new((1..=count).map(|number| format!("m{number}")).collect())?;
        let mut all = Self { home: home.to_owned(), containers: Vec::new(), _engine: engine };
        all.shell("mkdir bin .ssh; ssh-keygen -q -t ed25519 -N '' -f key; echo \"* $(cat key.pub)\" >known")?;
        let ssh = docker::which("ssh").context("ssh is missing")?;
        all.write_program("bin/ssh", &SSH.replace("@SSH@", &ssh.to_string_lossy()))?;
        let mut config = format!(
            "IdentityFile {0}/key\nUserKnownHostsFile {0}/known\nBatchMode yes\nHost m3\nProxyJump m1\n",
            home.display()
        );
        for node in network.nodes() {
            let name = network.name(node);
            config += &format!("Host {name}\nHostName {}\n", node.ip());
            // `ip netns exec` would hide the control groups.
            let mut command = Command::new("nsenter");
            command.args([&format!("--net=/run/netns/{name}"), "unshare", "--mount", "sh", "-c"]);
            command.args([include_str!("ssh_machine.sh"), "sh", name]).args([
                system,
                &home.join(name),
                &home.join("key"),
            ]);
            all.containers.push(Daemon::start(&mut command, &home.join(format!("{name}.log")))?);
        }
        fs::write(home.join(".ssh/config"), config)?;
        // This is also the binary that is uploaded.
        run_command(
            Command::new("strip")
                .arg(programs_dir()?.join("clusterctl"))
                .arg("-o")
                .arg(home.join("bin/clusterctl")),
        )?;
        for (node, container) in network.nodes().into_iter().zip(&all.containers) {
            harness::wait_until("the boot", || all.on(network.name(node), "docker version"))
                .with_context(|| container.last_lines())?;
        }
        if count >= 3 {
            all.on(
                "m3",
                &format!("iptables -A INPUT -p tcp --dport 22 ! -s {} -j REJECT", NetworkNode(0).ip()),
            )?;
        }
        Ok(all)
    }

    /// Returns a command that runs on the laptop, whose search path has `clusterctl` and `ssh`.
    pub fn command(&self, program: &str) -> Command {
        let path = format!("{}/bin:{}", self.home.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("HOME", &self.home)
            .env("PATH", path)
            .current_dir(&self.home)
            .stdin(Stdio::null());
        command
    }

    /// Runs a script on the laptop. Returns its standard output, or an error with all that it has printed.
    pub fn shell(&self, script: &str) -> anyhow::Result<String> {
        let output = self.command("sh").args(["-ec", script]).output()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success(), "{script}\n{text}{}", String::from_utf8_lossy(&output.stderr));
        Ok(text)
    }

    /// Runs a script as root on a machine, and returns its standard output.
    pub fn on(&self, machine: &str, script: &str) -> anyhow::Result<String> {
        output_of(self.command("ssh").args([machine, "set -e;", script]))
    }

    /// Writes an executable file on the laptop.
    pub fn write_program(&self, name: &str, text: &str) -> anyhow::Result<()> {
        fs::write(self.home.join(name), text)?;
        Ok(fs::set_permissions(self.home.join(name), Permissions::from_mode(0o755))?)
    }

    /// Repeats a script until it succeeds, while the connection is cut once at each step. Returns the number of cuts.
    pub fn repeat_with_cuts(&self, script: &str) -> anyhow::Result<usize> {
        let cuts = self.home.join("cuts");
        fs::create_dir(&cuts)?;
        let mut count = 0;
        while let Err(error) = self.shell(script) {
            let before = std::mem::replace(&mut count, fs::read_dir(&cuts)?.count());
            ensure!(count > before, "it failed without a cut: {error:#}");
        }
        fs::remove_dir_all(cuts)?;
        Ok(count)
    }
}

impl Drop for SshMachines {
    fn drop(&mut self) {
        // Unlike a kill, this removes their control groups.
        for container in &mut self.containers {
            let _ = container.stop();
        }
    }
}

fn unpacked_system() -> anyhow::Result<PathBuf> {
    let turn = File::create(cargo::root().join("target/ssh-machines.lock"))?;
    turn.lock()?;
    let archive = debian::system(PACKAGES)?;
    let system = archive.with_extension("");
    if !system.exists() {
        let partial = archive.with_extension("partial");
        fs::create_dir_all(&partial)?;
        run_command(
            Command::new("tar").args(["--numeric-owner", "-xf"]).arg(archive).arg("-C").arg(&partial),
        )?;
        fs::rename(partial, &system)?;
    }
    Ok(system)
}
