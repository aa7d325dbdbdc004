//! etcd from Debian's package as the server to compare with: separate processes with default settings.
//!
//! `wire` encodes and decodes the few protobuf messages that are needed; `client` is gRPC over HTTP/2.

mod client;
mod wire;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use harness::free_address;

use super::server_group::ServerKind;
use client::GrpcClient;
use wire::EtcdStatus;

/// A member that is fewer log entries behind than this counts as caught up, as with Gantry's masters.
const BEHIND_MAX: u64 = 64;

/// Message when etcd is not installed.
pub(crate) const INSTALL: &str =
    "etcd is not installed, so there is nothing to compare with: apt-get install etcd-server etcd-client";

/// Returns whether `etcd` can be run.
pub(crate) fn is_installed() -> bool {
    let version = Command::new("etcd").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    version.is_ok_and(|status| status.success())
}

/// The addresses and data directories of the members.
pub(crate) struct EtcdServers {
    dir: PathBuf,
    clients: Vec<SocketAddr>,
    peers: Vec<SocketAddr>,
}

impl EtcdServers {
    pub(crate) fn new(dir: &Path, count: usize) -> anyhow::Result<Self> {
        let free = || (0..count).map(|_| free_address()).collect::<anyhow::Result<Vec<_>>>();
        Ok(Self { dir: dir.to_owned(), clients: free()?, peers: free()? })
    }

    async fn status(&self, member: usize) -> Option<EtcdStatus> {
        GrpcClient::open(self.clients[member]).await.ok()?.status().await.ok()
    }
}

fn url(address: SocketAddr) -> String {
    format!("http://{address}")
}

fn name(member: usize) -> String {
    format!("e{}", member + 1)
}

impl ServerKind for EtcdServers {
    const NAME: &'static str = "etcd";
    type WriteClient = GrpcClient;

    fn command(&self, member: usize) -> Command {
        let (client, peer) = (url(self.clients[member]), url(self.peers[member]));
        let all = self.peers.iter().enumerate().map(|(n, peer)| format!("{}={}", name(n), url(*peer)));
        let mut command = Command::new("etcd");
        command.args(["--name", &name(member), "--logger", "zap", "--log-level", "warn"]);
        command.arg("--data-dir").arg(self.dir.join(name(member)));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &all.collect::<Vec<_>>().join(",")]);
        command
    }

    fn address(&self, member: usize) -> SocketAddr {
        self.clients[member]
    }

    async fn leader(&self) -> Option<usize> {
        for member in 0..self.clients.len() {
            if self.status(member).await.is_some_and(|status| status.leader == status.member) {
                return Some(member);
            }
        }
        None
    }

    async fn is_healthy(&self) -> bool {
        let mut indexes = Vec::new();
        for member in 0..self.clients.len() {
            match self.status(member).await.filter(|status| status.leader != 0) {
                Some(status) => indexes.push(status.index),
                None => return false,
            }
        }
        let highest = indexes.iter().max().copied().unwrap_or(0);
        indexes.iter().all(|index| highest - index < BEHIND_MAX)
    }
}
