//! Gantry's masters as servers of a benchmark: separate processes with default settings.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use api::{LeaderInfo, MasterDetails, MasterList};
use client::{Method, RestConnection};
use harness::MasterAddresses;
use serde::de::DeserializeOwned;

use super::server_group::{Client, ServerKind};

/// A member that is fewer log entries behind than this counts as caught up, because writes continue
/// meanwhile.
const BEHIND_MAX: u64 = 64;

/// The addresses and data directories of the masters.
pub(crate) struct GantryServers {
    clusterctl: PathBuf,
    dir: PathBuf,
    at: Vec<MasterAddresses>,
}

impl GantryServers {
    pub(crate) fn new(programs: &Path, dir: &Path, count: usize) -> anyhow::Result<Self> {
        let at = (0..count).map(|_| MasterAddresses::free()).collect::<anyhow::Result<_>>()?;
        Ok(Self { clusterctl: programs.join("clusterctl"), dir: dir.to_owned(), at })
    }

    /// Returns the addresses for agents.
    pub(crate) fn rpc(&self) -> Vec<SocketAddr> {
        self.at.iter().map(|at| at.rpc).collect()
    }

    /// Returns the data directory of a master.
    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.dir.join(name(member))
    }

    /// Returns the DNS address of a master.
    pub(crate) fn dns(&self, member: usize) -> SocketAddr {
        self.at[member].dns
    }
}

impl ServerKind for GantryServers {
    const NAME: &'static str = "gantry";
    type WriteClient = RestConnection;

    fn command(&self, member: usize) -> Command {
        let mut command = Command::new(&self.clusterctl);
        harness::add_master_args(&mut command, &name(member), &self.data(member), &self.at[member]);
        if member == 0 {
            command.arg("--bootstrap");
        } else {
            command.args(["--join", &self.at[0].rpc.to_string()]);
        }
        command.env("GANTRY_LOG", "warn");
        command
    }

    fn address(&self, member: usize) -> SocketAddr {
        self.at[member].http
    }

    async fn leader(&self) -> Option<usize> {
        for at in &self.at {
            let Ok(LeaderInfo { leader }) = get(at.http, "/v2/leader").await else { continue };
            if let Ok(leader) = leader.parse::<SocketAddr>() {
                return self.at.iter().position(|at| at.http == leader);
            }
        }
        None
    }

    async fn is_healthy(&self) -> bool {
        let Some(leader) = self.leader().await else { return false };
        let Ok(MasterList { masters, .. }) = get(self.at[leader].http, "/v2/masters").await else {
            return false;
        };

        let caught_up = masters.iter().filter(|master| is_caught_up(master)).count();
        masters.len() == self.at.len() && caught_up == masters.len()
    }
}

fn name(member: usize) -> String {
    format!("m{}", member + 1)
}

fn is_caught_up(master: &MasterDetails) -> bool {
    let is_near = master.leader
        || master.reachable == Some(true) && master.behind.is_some_and(|behind| behind < BEHIND_MAX);
    master.role == "voter" && is_near
}

/// Sends a GET request, which must succeed, and returns its JSON.
pub(crate) async fn get<T: DeserializeOwned>(address: SocketAddr, path: &str) -> anyhow::Result<T> {
    Ok(RestConnection::open(address).await?.get(path).await?)
}

impl Client for RestConnection {
    async fn connect(address: SocketAddr, clients: usize, _share: usize) -> anyhow::Result<Vec<Self>> {
        let mut connected = Vec::with_capacity(clients);
        for _ in 0..clients {
            connected.push(Self::open(address).await?);
        }
        Ok(connected)
    }

    async fn write(&mut self, key: &str, document: String) -> anyhow::Result<bool> {
        let path = format!("/v2/apps{key}");
        let (status, _) = self.send(Method::PUT, &path, document).await?;
        Ok(status.is_success())
    }
}
