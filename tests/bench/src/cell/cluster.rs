//! The processes of a cell, and clients that reach it over TLS with a token.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use client::{MasterAddress, MasterClient};
use harness::{Daemon, MasterAddresses, cargo, http, wait_for, wait_until};
use identity::tls::anonymous_client_config;
use identity::{TrustedMasters, key_file};

use crate::measured_programs;

/// Of this many agents, one stands for an ingress.
const AGENTS_PER_INGRESS: usize = 100;

pub(super) struct CellCluster {
    /// The masters, and then the process with all agents.
    daemons: Vec<Daemon>,
    masters: Vec<SocketAddr>,
    pub(super) dir: PathBuf,
}

impl CellCluster {
    pub(super) fn start(dir: &Path, agents: usize) -> anyhow::Result<Self> {
        let mut cluster = Self { daemons: Vec::new(), masters: Vec::new(), dir: dir.to_owned() };
        let mut rpc = Vec::new();
        for name in ["m1", "m2", "m3"] {
            let (mut command, at) = (clusterctl(), MasterAddresses::free()?);
            harness::add_master_args(&mut command, name, &dir.join(name), &at).arg("--tls=require");
            match rpc.first() {
                None => command.arg("--bootstrap"),
                Some(first) => command
                    .args([format!("--join={first}"), format!("--token={}", cluster.token(&["master"])?)]),
            };
            cluster.daemons.push(Daemon::start(&mut command, &dir.join(format!("{name}.log")))?);
            cluster.masters.push(at.http);
            rpc.push(at.rpc);
        }
        wait_for("three voters", || {
            Ok(cluster.get("/v2/masters")?.to_string().matches("\"voter\"").count() == 3)
        })?;
        cluster.run(&["network", "enable"])?;
        let mut command = clusterctl();
        harness::add_agent_args(
            &mut command,
            "hollow",
            &dir.join("agents"),
            Ipv4Addr::new(127, 1, 0, 1).into(),
            &rpc,
        );
        command.args(["--cpus=8", "--mem=65536", "--disk=65536", "--token", &cluster.token(&["agent"])?]);
        command.args([
            format!("--hollow={agents}"),
            format!("--hollow-ingresses={}", agents.div_ceil(AGENTS_PER_INGRESS)),
        ]);
        cluster.daemons.push(Daemon::start(&mut command, &dir.join("agents.log"))?);
        Ok(cluster)
    }

    /// Runs a command as the owner of the first master.
    pub(super) fn run(&self, words: &[&str]) -> anyhow::Result<String> {
        cargo::output_of(clusterctl().arg(format!("--master=unix:{}", self.socket().display())).args(words))
    }

    fn socket(&self) -> PathBuf {
        self.dir.join("m1/rest.sock")
    }

    fn get(&self, path: &str) -> anyhow::Result<serde_json::Value> {
        http::unix(&self.socket(), "GET", path, "application/json", &[])?.success()
    }

    fn token(&self, options: &[&str]) -> anyhow::Result<String> {
        wait_until("the first master", || self.get("/v1/ca"))?;
        Ok(wait_until("a token", || self.run(&[&["tokens", "create"], options].concat()))?.trim().to_owned())
    }

    /// Returns a client with a new token, given the options of `tokens create`.
    pub(super) fn client(&self, options: &[&str]) -> anyhow::Result<MasterClient> {
        let pem = self.get("/v1/ca")?["certificate"].take();
        let root =
            pem.as_str().and_then(|pem| key_file::from_pem("CERTIFICATE", pem)).context("no certificate")?;
        let mut master =
            MasterAddress::parse(&format!("https://{}", self.masters[0])).context("no master")?;
        master.token = Some(self.token(options)?);
        master.tls = Some(anonymous_client_config(TrustedMasters::certified_by(root))?.into());
        Ok(MasterClient::new(vec![master], drop))
    }

    /// Returns the leader's process and its term.
    pub(super) fn leader(&self) -> anyhow::Result<(u32, u64)> {
        let leader = self.get("/v2/leader")?["leader"].take();
        let number = self
            .masters
            .iter()
            .position(|at| leader.as_str() == Some(&at.to_string()))
            .context("no leader")?;
        Ok((self.daemons[number].pid(), self.get("/v2/masters")?["term"].as_u64().context("no term")?))
    }
}

fn clusterctl() -> Command {
    let mut command = Command::new(measured_programs().join("clusterctl"));
    command.env("GANTRY_LOG", "warn");
    command
}
