//! Debian's `wireguard-go`, which tests and benchmarks compare Gantry's tunnel with.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;

use super::daemon::Daemon;
use super::net_namespace::NetNamespace;
use super::packages::ensure_programs;

/// An interface with one peer.
pub struct WireguardGo<'a> {
    /// The name of the interface.
    pub interface: &'a str,
    /// Its key.
    pub private_key: [u8; 32],
    /// The key of the peer.
    pub peer_key: [u8; 32],
    /// The address of the peer. Both ends use its port.
    pub peer_endpoint: SocketAddr,
    /// The addresses behind the peer.
    pub peer_subnet: String,
}

impl WireguardGo<'_> {
    /// Starts the program, after installing it if necessary. The interface lasts as long as the result.
    pub fn start(&self, namespace: &NetNamespace, log: &Path) -> anyhow::Result<Daemon> {
        ensure_programs(&[("wireguard-go", "wireguard-go")])?;
        // Its socket has a fixed path, so it gets a `/run` of its own.
        let script = r#"mount -t tmpfs run /run && exec wireguard-go --foreground "$0""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, self.interface]);
        let mut daemon = namespace.enter(|| Daemon::start(&mut command, log))?;
        let socket = format!("/proc/{}/root/run/wireguard/{}.sock", daemon.pid(), self.interface);
        let program = format!("/proc/{}/comm", daemon.pid());
        let mut stream = daemon.wait_until("the socket of wireguard-go", || {
            // Until then the path leads to this machine's `/run`.
            ensure!(std::fs::read_to_string(&program)?.trim() == "wireguard-go", "it has not started");
            Ok(UnixStream::connect(&socket)?)
        })?;
        let hex = |key: [u8; 32]| key.map(|byte| format!("{byte:02x}")).concat();
        let Self { peer_endpoint: endpoint, peer_subnet: subnet, .. } = self;
        let (own, peer, port) = (hex(self.private_key), hex(self.peer_key), endpoint.port());
        write!(stream, "set=1\nprivate_key={own}\nlisten_port={port}\n")?;
        write!(stream, "public_key={peer}\nendpoint={endpoint}\nallowed_ip={subnet}\n\n")?;
        stream.shutdown(Shutdown::Write)?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        ensure!(answer.trim() == "errno=0", "wireguard-go has refused its configuration: {answer}");
        Ok(daemon)
    }
}
