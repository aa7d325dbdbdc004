//! Installs, reboots and uninstalls the machine from outside, over SSH.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use harness::cargo::{output_of, run_command};
use harness::{VirtualMachine, docker};

use super::step;

const APP: &str = r#"{"id": "/sleeper", "cmd": "exec sleep 86399", "cpus": 0.1, "mem": 32}"#;

/// Leaves the machine as bare as it was.
pub(super) fn check(machine: &VirtualMachine, package: &Path) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let home = dir.path();
    run_command(Command::new("dpkg-deb").arg("--extract").args([package, home]))?;
    fs::create_dir(home.join(".ssh"))?;
    fs::write(home.join(".ssh/config"), machine.ssh_config())?;
    fs::write(home.join("app.json"), APP)?;
    // `ssh` finds its configuration by the user database, not by HOME. The timeout is for emulation.
    let ssh = docker::which("ssh").context("ssh is missing")?;
    let wrapper = home.join("usr/bin/ssh");
    fs::write(
        &wrapper,
        format!("#!/bin/sh\nexec {} -F ~/.ssh/config -oConnectTimeout=60 \"$@\"", ssh.display()),
    )?;
    fs::set_permissions(wrapper, Permissions::from_mode(0o755))?;
    let path = format!("{}/usr/bin:{}", home.display(), std::env::var("PATH")?);
    let clusterctl = |line: &str| {
        let mut command = Command::new("clusterctl");
        command.env_clear().env("HOME", home).env("PATH", &path).current_dir(home);
        step(line, || output_of(command.args(line.split(' '))))
    };
    let boot_id = || machine.run("cat /proc/sys/kernel/random/boot_id");
    let find_task = || machine.run("pgrep --full '^sleep 86399'");

    clusterctl("init ssh://machine")?;
    clusterctl("deploy app.json")?;
    let first_boot = boot_id()?;
    clusterctl("reboot --yes --timeout 15m")?;
    ensure!(VirtualMachine::wait_until("SSH", boot_id)? != first_boot, "the machine has not rebooted");
    VirtualMachine::wait_until("the task", find_task)?;
    clusterctl("uninstall --yes ssh://machine")?;
    ensure!(find_task().is_err(), "the task outlives the installation");
    Ok(())
}
