//! The static program looks up host names whatever NSS modules the machine has.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use gantry_tests::in_namespace;
use harness::cargo::run_command;
use harness::{DevSetup, programs_dir};

#[test]
fn a_host_name_is_found_without_loading_the_nss_modules_of_the_machine() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        run_command(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        // A module that ends the process which loads it, as `myhostname` does.
        let source = scratch.join("module.c");
        fs::write(&source, "__attribute__((constructor)) static void crash(void) { __builtin_trap(); }")?;
        let module = scratch.join("libnss_crash.so.2");
        run_command(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([module, source]))?;
        let order = scratch.join("nsswitch.conf");
        fs::write(&order, "hosts: crash files dns\n")?;
        run_command(Command::new("mount").arg("--bind").arg(order).arg("/etc/nsswitch.conf"))?;
        let other =
            Command::new("getent").args(["hosts", "localhost"]).env("LD_LIBRARY_PATH", scratch).status()?;
        ensure!(other.code().is_none(), "the module has not ended a program that loads it: {other}");

        let mut setup = DevSetup::new("hollow")?;
        let cluster = setup.start()?;
        let mut command = Command::new(programs_dir()?.join("clusterctl"));
        command.args(["--master", &format!("http://localhost:{}", cluster.http.port()), "apps"]);
        run_command(command.env("LD_LIBRARY_PATH", scratch))
    })
}
