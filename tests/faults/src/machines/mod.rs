//! The machines of all tests that need several, inside a [fault namespace](namespace): [`SshMachines`] to install Gantry
//! as users do, and [`LightMachine`] to start each of its processes by hand.

mod debian;
mod light;
pub mod namespace;
pub mod network;
pub mod task_processes;

use std::path::Path;
use std::process::Command;

use harness::cargo::run_command;
use harness::{Daemon, docker};

pub use self::debian::SshMachines;
pub use self::light::LightMachine;

/// Starts an Engine inside the namespaces of a test, at the usual path of its socket.
pub fn start_engine(scratch: &Path) -> anyhow::Result<Daemon> {
    run_command(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    // Hides the socket and the pid files of the machine's own Engine.
    run_command(Command::new("mount").args(["-t", "tmpfs", "gantry-engine", "/run"]))?;
    let mut command = Command::new("dockerd");
    command.arg("--data-root").arg(scratch.join("engine"));
    let mut engine = Daemon::start(&mut command, &scratch.join("engine.log"))?;
    engine.wait_until("the Engine", || docker::ping().map_err(anyhow::Error::msg))?;
    Ok(engine)
}
