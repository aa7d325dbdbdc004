//! Bare Debian 13 machines with systemd, cgroup v2, OpenSSH and Docker, in containers. The caller is the laptop, with an Engine of
//! its own. Its program `machine` is their hardware: it cuts their power, and breaks their disks and cables.
//!
//! `root` and `ann`, who has sudo and a talkative shell, can administer them; `guest` can't.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use harness::cargo::{self, check_exit, output_of, run_command};
use harness::{Daemon, debian, docker, packages};

const PACKAGES: &str = "systemd-sysv,systemd-resolved,dbus,openssh-server,sudo,docker.io,docker-cli,ufw,firewalld,tcsh,nftables,iproute2,procps,curl";
/// The laptop is on both networks, and is the machines' router to nowhere.
const LAPTOP: &str = r#"mkdir bin .ssh; ssh-keygen -q -t ed25519 -N '' -f key; echo "* $(cat key.pub)" >known
    iptables -P FORWARD ACCEPT
    ip link add hub up address 02:67:61:6e:00:01 type bridge; ip address add 10.99.0.1/24 dev hub
    ip link add public up address 02:67:61:6e:01:01 type bridge; ip address add 198.51.100.1/24 dev public"#;
/// Stands before `ssh`, whose path replaces `@SSH@`. While `cuts` exists, it kills the connection of each new script as that starts.
const SSH: &str = r#"#!/bin/bash
echo "$*" >>"$HOME/ssh.log"
# A token has a random name, which doesn't make its step a new one.
cut=$HOME/cuts/$(echo "${*%admin-??????*}" | md5sum | cut -c -32)
[[ $* = *'--- gantry ---'* ]] && mkfifo "$cut" 2>/dev/null || exec @SSH@ -F "$HOME/.ssh/config" "$@"
@SSH@ -F "$HOME/.ssh/config" -oControlPath=none "$@" <&0 >"$cut" &
grep -q -e '--- gantry ---' "$cut"; kill -KILL $! 2>/dev/null; exit 255
"#;

/// The machines `m1`, `m2` and so on. Their private addresses begin at 10.99.0.10, and their public ones at 198.51.100.10.
pub struct SshMachines {
    /// The laptop's home and working directory.
    pub home: PathBuf,
    /// Their host names.
    pub names: Vec<String>,
    _engine: Daemon,
}

impl SshMachines {
    /// Installs what machines need, and returns their unpacked system. The first call needs a network, which namespaces lack.
    pub fn download() -> anyhow::Result<PathBuf> {
        packages::ensure_programs(&docker::PROGRAMS)?;
        packages::ensure_programs(&[
            ("systemd-nspawn", "systemd-container"),
            ("ssh", "openssh-client"),
            ("curl", "curl"),
            ("busybox", "busybox-static"),
            ("xfs_io", "xfsprogs"),
            ("mkfs.ext4", "e2fsprogs"),
            ("pgrep", "procps"),
        ])?;
        unpacked_system("trixie", PACKAGES)
    }

    /// Returns a system of Debian 12, for [`Self::reinstall`]. The first call needs a network too.
    pub fn download_debian_12() -> anyhow::Result<PathBuf> {
        // Its docker.io includes the command.
        unpacked_system("bookworm", &PACKAGES.replace("docker-cli,", ""))
    }

    /// Replaces all machines by new ones with another system.
    pub fn reinstall(&self, system: &Path) -> anyhow::Result<()> {
        self.names.iter().try_for_each(|name| self.shell(&format!("machine {name} off")).map(drop))?;
        fs::remove_file(self.home.join("system"))?;
        symlink(system, self.home.join("system"))?;
        self.names
            .iter()
            .try_for_each(|name| self.shell(&format!("machine {name} new; machine {name} on")).map(drop))
    }

    /// Boots machines in a [fault namespace](crate::namespace). The laptop gets `program` as its `clusterctl`.
    pub fn boot(count: u8, program: &Path, home: &Path) -> anyhow::Result<Self> {
        let names = Vec::from_iter((1..=count).map(|number| format!("m{number}")));
        let all = Self { home: home.to_owned(), names, _engine: super::start_engine(home)? };
        all.shell(LAPTOP)?;
        symlink(Self::download()?, home.join("system"))?;
        let ssh = docker::which("ssh").context("ssh is missing")?;
        all.write_program("bin/ssh", &SSH.replace("@SSH@", &ssh.to_string_lossy()))?;
        all.write_program("bin/machine", include_str!("machine.sh"))?;
        let mut config =
            format!("IdentityFile {0}/key\nUserKnownHostsFile {0}/known\nBatchMode yes\n", home.display());
        for (name, number) in all.names.iter().zip(10..) {
            config += &format!("Host {name}\nHostName 10.99.0.{number}\n");
            all.shell(&format!("machine {name} new; machine {name} on"))?;
        }
        fs::write(home.join(".ssh/config"), config)?;
        // This is also the binary that is uploaded.
        run_command(Command::new("strip").arg(program).arg("-o").arg(home.join("bin/clusterctl")))?;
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
        check_exit(output.status, format!("{script}\n{text}{}", String::from_utf8_lossy(&output.stderr)))?;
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
        // Unlike the end of the namespace, this removes their control groups.
        for name in &self.names {
            let _ = self.shell(&format!("machine {name} off"));
        }
    }
}

fn unpacked_system(suite: &str, included: &str) -> anyhow::Result<PathBuf> {
    fs::create_dir_all(cargo::root().join("target"))?;
    let turn = File::create(cargo::root().join("target/ssh-machines.lock"))?;
    turn.lock()?;
    let assemble = || debian::system_of(suite, included);
    packages::download(|| assemble().map(drop))?;
    let archive = assemble()?;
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
