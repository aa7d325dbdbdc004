//! `cargo xtask bench failover`: measures the time from the death of a leader to the next accepted write.
//!
//! The leader of three masters is killed with SIGKILL again and again, while a client writes small changes
//! and tries the next master when one does not answer. Three members of etcd and three servers of Nomad are
//! measured in the same run, with the same kind of client and with default settings. The systems take turns.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use harness::{cargo, stop};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::servers::etcd::{self, EtcdServers};
use crate::servers::gantry::GantryServers;
use crate::servers::nomad::{self, NomadServers};
use crate::servers::server_group::{Client, ServerGroup, ServerKind};
use crate::{Percentiles, measured_programs};

const MEMBERS: usize = 3;
/// Maximum time until a write is accepted after a kill.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of kills of one group before the next one is measured.
const KILLS_PER_TURN: usize = 10;
/// Pause of the client after an attempt that failed at once.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// Options of `cargo xtask bench failover`.
#[derive(clap::Args)]
pub struct FailoverArgs {
    /// Number of times that each group's leader is killed.
    #[arg(long, default_value_t = 100)]
    kills: usize,
    /// The client tries the next master after this many milliseconds without an answer.
    #[arg(long, default_value_t = 200)]
    patience: u64,
    /// Do not measure etcd.
    #[arg(long)]
    no_etcd: bool,
    /// Do not measure Nomad.
    #[arg(long)]
    no_nomad: bool,
}

/// Runs the benchmark.
pub async fn run(options: &FailoverArgs) -> anyhow::Result<()> {
    let dir = cargo::scratch_dir("bench-failover")?;
    let with_etcd = !options.no_etcd && etcd::is_installed();
    if !with_etcd && !options.no_etcd {
        println!("{}", etcd::INSTALL);
    }
    let masters = GantryServers::new(&measured_programs(), &dir, MEMBERS)?;
    let mut gantry_group = ServerGroup::start(masters, &dir, MEMBERS).await?;
    let mut etcd_group = match with_etcd {
        true => Some(ServerGroup::start(EtcdServers::new(&dir, MEMBERS)?, &dir, MEMBERS).await?),
        false => None,
    };
    let mut nomad_group = match !options.no_nomad && nomad::is_installed() {
        true => Some(ServerGroup::start(NomadServers::new(&dir, MEMBERS)?, &dir, MEMBERS).await?),
        false => None,
    };
    let (mut gantry, mut etcd, mut nomad) = (Vec::new(), Vec::new(), Vec::new());
    while gantry.len() < options.kills {
        let kills = KILLS_PER_TURN.min(options.kills - gantry.len());
        gantry.extend(kill_leaders(&mut gantry_group, kills, options).await?);
        if let Some(etcd_group) = &mut etcd_group {
            etcd.extend(kill_leaders(etcd_group, kills, options).await?);
        }
        if let Some(nomad_group) = &mut nomad_group {
            nomad.extend(kill_leaders(nomad_group, kills, options).await?);
        }
    }
    println!("kill -9 of the leader to the next accepted write, ms:");
    println!("            kills     min     p50     p90     p99     max");
    crate::guard::cost("median, ms", Percentiles::of(gantry.clone()).p50.as_secs_f64() * 1e3);
    print(GantryServers::NAME, gantry);
    print(EtcdServers::NAME, etcd);
    print(NomadServers::NAME, nomad);
    Ok(())
}

fn print(name: &str, times: Vec<Duration>) {
    if times.is_empty() {
        return;
    }
    let (kills, spread) = (times.len(), Percentiles::of(times));
    let millis = [spread.min, spread.p50, spread.p90, spread.p99, spread.max].map(|time| time.as_millis());
    let [min, p50, p90, p99, max] = millis;
    println!("  {name:8}  {kills:5} {min:7} {p50:7} {p90:7} {p99:7} {max:7}");
}

/// Kills the leader several times while a client writes, and returns the times until the next accepted write.
async fn kill_leaders<K: ServerKind>(
    group: &mut ServerGroup<K>,
    kills: usize,
    options: &FailoverArgs,
) -> anyhow::Result<Vec<Duration>> {
    let addresses = (0..MEMBERS).map(|member| group.kind.address(member)).collect();
    let (accepted, mut writes) = mpsc::unbounded_channel();
    let writer = FailoverClient::<K::WriteClient> {
        addresses,
        at: 0,
        client: None,
        timeout: Duration::from_millis(options.patience),
    };
    let writing = tokio::task::spawn_local(writer.run(accepted));
    let mut times = Vec::new();
    for _ in 0..kills {
        group.wait_until_healthy().await?;
        // A random pause keeps the kills independent of the heartbeats.
        tokio::time::sleep(Duration::from_millis(fastrand::u64(200..400))).await;
        let leader = group.leader().await?;
        let (killed, dead) = group.kill(leader)?;
        let next = timeout(WRITE_TIMEOUT, next_accepted_write(dead, &mut writes)).await;
        let next =
            next.with_context(|| format!("{}: no write in {} s", K::NAME, WRITE_TIMEOUT.as_secs()))??;
        times.push(next - killed);
        group.spawn(leader)?;
        if stop::requested() {
            bail!("interrupted");
        }
    }
    writing.abort();
    Ok(times)
}

/// The times at which a write was sent and accepted.
type AcceptedWrite = (Instant, Instant);

async fn next_accepted_write(
    dead: Instant,
    writes: &mut mpsc::UnboundedReceiver<AcceptedWrite>,
) -> anyhow::Result<Instant> {
    loop {
        let (began, accepted) = writes.recv().await.context("the client has ended")?;
        if began >= dead {
            return Ok(accepted);
        }
    }
}

/// A client that knows all members and fails over between them.
struct FailoverClient<C> {
    addresses: Vec<std::net::SocketAddr>,
    at: usize,
    client: Option<C>,
    timeout: Duration,
}

impl<C: Client> FailoverClient<C> {
    async fn run(mut self, accepted: mpsc::UnboundedSender<AcceptedWrite>) {
        for revision in fastrand::u64(..1 << 40).. {
            let began = Instant::now();
            match timeout(self.timeout, self.attempt(revision)).await {
                Ok(Ok(true)) => {
                    if accepted.send((began, Instant::now())).is_err() {
                        return;
                    }
                }
                Ok(Ok(false) | Err(_)) => {
                    self.fail_over();
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(_) => self.fail_over(),
            }
        }
    }

    async fn attempt(&mut self, revision: u64) -> anyhow::Result<bool> {
        let client = match &mut self.client {
            Some(client) => client,
            none => none.insert(connect(self.addresses[self.at]).await?),
        };
        let document = json!({"id": "/failover", "cmd": "sleep 1000", "cpus": 0.1, "mem": 32, "instances": 0,
            "labels": {"revision": revision.to_string()}});
        client.write("/failover", document.to_string()).await
    }

    fn fail_over(&mut self) {
        self.client = None;
        self.at = (self.at + 1) % self.addresses.len();
    }
}

async fn connect<C: Client>(address: std::net::SocketAddr) -> anyhow::Result<C> {
    C::connect(address, 1, 1).await?.pop().context("no client")
}
