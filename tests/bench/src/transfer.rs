//! `cargo xtask bench transfer`: uploads a directory to a cluster with TLS, and copies it with `tar` through a TLS connection.
//!
//! Both are timed from the first read until the data is on disk. The upload passes the leader and ends on two agents; here they all
//! share the processors and the disk with the client, while `tar` makes one copy over one connection.

use std::cell::Cell;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{AuthorityInfo, NewAccessToken};
use base::ids::GroupId;
use blobs::ScanMode;
use client::{MasterAddress, MasterClient};
use harness::process_memory::ProcessMemory;
use harness::{DevCluster, DevOptions, RestClient, cargo};
use identity::tls::anonymous_client_config;
use identity::{Credentials, NodeKey, NodeStream, TrustedMasters, key_file};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

use crate::{measured_programs, median};

/// Lowest throughput of a first upload, as a share of that of `tar`.
const RATIO_MIN: f64 = 0.5;

/// Options of `cargo xtask bench transfer`.
#[derive(clap::Args)]
pub struct TransferBenchArgs {
    /// Size of the directory, in MB.
    #[arg(long, default_value_t = 200)]
    megabytes: usize,
    /// Number of files in it, all of one size.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    files: u32,
    /// Number of rounds, each with new data; the output shows medians.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
pub async fn run(options: &TransferBenchArgs) -> anyhow::Result<()> {
    let dir = cargo::scratch_dir("bench-transfer")?;
    let dev = DevOptions {
        runtime: "process",
        data_dir: Some(dir.join("data")),
        is_protected: true,
        log_filter: Some("warn"),
        more: ["--agents", "2"].map(str::to_owned).to_vec(),
        ..DevOptions::default()
    };
    let cluster = DevCluster::start(&measured_programs(), &dir, &dev)?;
    cluster.wait_for_agents(2)?;
    let (client, source) = (log_in(&cluster)?, dir.join("source"));
    fs::create_dir(&source)?;
    let mut content = vec![0; options.megabytes * 1_000_000 / options.files as usize];
    let (mut rounds, mut resent) = (Vec::new(), 0);
    for round in 0..options.rounds {
        let mut write = |number: u32| {
            fastrand::Rng::new().fill(&mut content);
            fs::write(source.join(number.to_string()), &content)
        };
        (0..options.files).try_for_each(&mut write)?;
        sync(&dir).await?;
        let tar = copy_with_tar(&source, &dir.join(format!("copy-{round}"))).await?;
        let (first, _) = upload(&client, &source).await?;
        write(0)?;
        let (second, sent) = upload(&client, &source).await?;
        resent = resent.max(sent);
        rounds.push([tar, first, second].map(|time| time.as_secs_f64()));
    }
    let [tar, first, second] = [0, 1, 2].map(|at| median(rounds.iter().map(|round| round[at]).collect()));
    let ratio = median(rounds.iter().map(|[tar, first, _]| tar / first).collect());
    let megabytes = options.megabytes as f64;
    println!("tar through TLS  {tar:7.3} s {:7.0} MB/s", megabytes / tar);
    println!("first upload     {first:7.3} s {:7.0} MB/s, {ratio:.2} of tar", megabytes / first);
    println!("one file changed {second:7.3} s, {resent} bytes of blocks for a file of {}", content.len());
    println!("master and agents: {}", ProcessMemory::of(cluster.daemon.pid())?);
    println!("client:            {}", ProcessMemory::of(std::process::id())?);
    drop(cluster);
    fs::remove_dir_all(&dir)?;
    crate::guard::rate("first upload beside tar", ratio);
    ensure!(ratio >= RATIO_MIN, "a first upload has less than {RATIO_MIN} of the throughput of tar");
    Ok(())
}

pub(crate) fn log_in(cluster: &DevCluster) -> anyhow::Result<MasterClient> {
    let authority: AuthorityInfo = cluster.read("/v1/ca")?;
    let root = key_file::from_pem("CERTIFICATE", &authority.certificate).context("no certificate")?;
    let token = cluster.request_ok("POST", "/v1/tokens?role=deploy&name=bench", &Value::Null)?;
    let mut master = MasterAddress::parse(&format!("https://{}", cluster.http)).context("no master")?;
    master.token = Some(serde_json::from_value::<NewAccessToken>(token)?.token);
    master.tls = Some(anonymous_client_config(TrustedMasters::certified_by(root))?.into());
    Ok(MasterClient::new(vec![master], drop))
}

/// Returns the time of an upload with its scan, and the bytes of blocks that it has sent.
async fn upload(client: &MasterClient, source: &Path) -> anyhow::Result<(Duration, u64)> {
    let (begun, sent) = (Instant::now(), Cell::new(0));
    let scan = Arc::new(blobs::scan(source, ScanMode::Plain)?);
    client.upload(&GroupId::root(), scan, &|bytes, _| sent.set(bytes)).await?;
    Ok((begun.elapsed(), sent.get()))
}

/// Returns the time of `tar -c | TLS | tar -x && sync`.
pub(crate) async fn copy_with_tar(source: &Path, target: &Path) -> anyhow::Result<Duration> {
    fs::create_dir(target)?;
    let key = NodeKey::generate();
    let server = Credentials::self_signed(&key)?.server_config()?;
    let client =
        anonymous_client_config(TrustedMasters { keys: vec![key.id()], ..TrustedMasters::default() })?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let (address, begun) = (listener.local_addr()?, Instant::now());
    let mut pack =
        Command::new("tar").args(["-cf", "-", "."]).current_dir(source).stdout(Stdio::piped()).spawn()?;
    let mut unpack =
        Command::new("tar").args(["-xf", "-"]).current_dir(target).stdin(Stdio::piped()).spawn()?;
    let (packed, unpacked) = pack.stdout.take().zip(unpack.stdin.take()).context("no pipes")?;
    // Each end has a thread, as it would have a machine.
    let sending = on_thread(async move {
        let (stream, _) = NodeStream::connect(TcpStream::connect(address).await?, client.into()).await?;
        let (mut answer, out) = stream.into_split();
        pass(packed, out).await?;
        // The connection stays open until the other end has read all.
        let _closed = answer.read_u8().await;
        Ok(())
    });
    let (stream, _) = NodeStream::accept(listener.accept().await?.0, server).await?;
    let (input, answer) = stream.into_split();
    pass(input, unpacked).await?;
    drop(answer);
    sending.await??;
    ensure!(pack.wait().await?.success() && unpack.wait().await?.success(), "tar has failed");
    sync(target).await?;
    Ok(begun.elapsed())
}

fn on_thread(
    work: impl Future<Output = anyhow::Result<()>> + Send + 'static,
) -> tokio::task::JoinHandle<anyhow::Result<()>> {
    tokio::task::spawn_blocking(move || tokio::runtime::Handle::current().block_on(work))
}

async fn pass(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> std::io::Result<()> {
    tokio::io::copy_buf(&mut BufReader::with_capacity(256 << 10, from), &mut to).await?;
    to.shutdown().await
}

pub(crate) async fn sync(dir: &Path) -> anyhow::Result<()> {
    ensure!(Command::new("sync").arg("--file-system").arg(dir).status().await?.success(), "sync has failed");
    Ok(())
}
