//! Runs masters and agents, and creates master directories from backups and surviving logs.
//!
//! This module holds what all daemons need: the async runtime, logs, the wait for a disk that hangs, and the refusal to listen
//! beyond loopback unless `--insecure` is given.

pub mod agent;
mod banner;
mod data_dir;
pub mod dev;
mod ingress_flags;
pub mod install;
mod lost_cluster;
pub mod master;
mod next_steps;
pub mod recover;
pub mod restore;
pub mod tls;

use std::io::{ErrorKind, IsTerminal};
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use ::master::context::options::DocsFile;
use anyhow::bail;
use commands::output::terminal::LogOutput;
use identity::TlsMode;
use scheduler::master::MasterError;
use system::files;
use tracing_subscriber::EnvFilter;

use crate::allocator;

/// Log filter that applies unless `GANTRY_LOG` is set.
pub const DEFAULT_LOG_FILTER: &str = "info";

/// Sends logs to standard error.
pub fn start_log(default_filter: &str) {
    let filter = std::env::var("GANTRY_LOG")
        .ok()
        .and_then(|given| EnvFilter::builder().parse(given).ok())
        .unwrap_or_else(|| EnvFilter::new(default_filter));
    let terminal = std::io::stderr().is_terminal();
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| LogOutput).with_ansi(terminal).init();
}

/// Runs a daemon on its own async runtime, with logs on standard error.
pub fn block_on(
    default_filter: &str,
    daemon: impl Future<Output = anyhow::Result<ExitCode>>,
) -> anyhow::Result<ExitCode> {
    start_log(default_filter);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .on_thread_park(allocator::on_idle)
        .build()?;
    let code = runtime.block_on(daemon);
    runtime.shutdown_timeout(Duration::from_secs(2));
    code
}

/// Time without an answer after which a disk hangs, as for a master that runs.
const DISK_HANGS_AFTER: Duration = Duration::from_secs(2);

/// Waits until the disk of a data directory answers, and logs when it hangs. Masters and agents use the directory before they
/// log anything, so without this a start on such a disk would look like a program that does nothing.
pub async fn wait_for_disk(dir: &Path) {
    let (path, begun) = (dir.to_owned(), Instant::now());
    // The start itself reports every other error, such as a full disk, with what to do about it.
    let mut answer = system::tasks::spawn_blocking(move || drop(files::check_disk_answers(&path)));
    if tokio::time::timeout(DISK_HANGS_AFTER, &mut answer).await.is_err() {
        let dir = dir.display();
        tracing::warn!(%dir, "the disk of the data directory hangs: the start waits until it answers");
        let _ = answer.await;
        let seconds = begun.elapsed().as_secs();
        tracing::info!(%dir, seconds, "the disk of the data directory answers again");
    }
}

/// Returns the file of the documentation that masters serve at this path below `/docs`. Its search page searches for `query`.
pub fn docs_file(path: &str, query: &str) -> Option<DocsFile> {
    site::find(path, query).map(|file| DocsFile { content_type: file.content_type, body: file.body })
}

/// Converts the error of a master that could not start. If a port is taken, the message names a free one.
pub fn start_error(error: MasterError) -> anyhow::Error {
    let hint = match &error {
        MasterError::Bind { address, purpose, source } if source.kind() == ErrorKind::AddrInUse => {
            bind_hint(*address, purpose)
        }
        _ => return error.into(),
    };
    anyhow::anyhow!("{error}. {hint}")
}

fn bind_hint(address: SocketAddr, purpose: &str) -> String {
    let option = match purpose {
        "REST" => "--http",
        "DNS" => "--dns",
        "Mesos-DNS" => "--mesos-dns-http",
        _ => "--rpc",
    };
    let free = (1..=100)
        .filter_map(|step| address.port().checked_add(step))
        .find(|port| std::net::TcpListener::bind((address.ip(), *port)).is_ok());
    let other = SocketAddr::new(address.ip(), free.unwrap_or(0));
    let follow_up = match purpose {
        "REST" => {
            format!(", and set the address for the other verbs: export CLUSTERCTL_MASTER=http://{other}")
        }
        "agents" => ", and start the agents with it in --masters".to_owned(),
        _ => String::new(),
    };
    format!(
        "Another program uses it, perhaps another cluster; choose another port with {option} \
         {other}{follow_up}"
    )
}

/// Refuses addresses beyond loopback without TLS, unless `--insecure` is given: any client that reaches an open port
/// would control every agent. Those of DNS and of the HTTP API of Mesos-DNS are not among them: both answer all clients in any
/// case, and change nothing.
pub fn check_exposure(
    addresses: impl IntoIterator<Item = (&'static str, SocketAddr)>,
    mode: TlsMode,
    insecure: bool,
) -> anyhow::Result<()> {
    let open: Vec<String> = addresses
        .into_iter()
        .filter(|(_, address)| !address.ip().is_loopback())
        .map(|(option, address)| format!("{option} {address}"))
        .collect();
    if open.is_empty() || insecure || mode == TlsMode::Require {
        return Ok(());
    }
    bail!(
        "refusing to listen beyond loopback without TLS ({}): anyone who reaches it can run commands on every \
         agent. Use 127.0.0.1, a --token of the cluster, or --insecure on a network that you trust",
        open.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_open_by_default() {
        let local: SocketAddr = "127.0.0.1:80".parse().unwrap();
        let open: SocketAddr = "0.0.0.0:80".parse().unwrap();
        let (off, addresses) = (TlsMode::Off, [("--http", open), ("--rpc", local)]);
        let loopback = [("--http", local), ("--rpc", "[::1]:5050".parse().unwrap())];
        assert!(check_exposure(loopback, off, false).is_ok());
        assert!(check_exposure(addresses, off, true).is_ok());
        assert!(check_exposure(addresses, TlsMode::Require, false).is_ok());
        assert!(check_exposure(addresses, TlsMode::Prefer, false).is_err(), "it accepts all clients");
        let refused = check_exposure(addresses, off, false).unwrap_err().to_string();
        assert!(refused.contains("--http 0.0.0.0:80") && refused.contains("--insecure"), "{refused}");
    }
}
