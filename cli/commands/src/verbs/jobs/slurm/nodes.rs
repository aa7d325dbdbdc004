//! The machines of a Slurm job. Their supervisors meet at the first instance of the gang, and each then starts the tasks that `srun`
//! sends it. A connection begins with the job's secret.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::{BoxFuture, select_all};
use futures_util::{FutureExt, SinkExt, StreamExt, stream};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};
use slurm::hosts::{compress, sort_key};
use slurm::launch::{ALLOCATION_FILE, GPUS_VARIABLE, OutputFiles};
use slurm::step::{JobNode, StepTask};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tokio_util::io::ReaderStream;

use super::in_job::{OwnJob, as_task, code_of, command, variables};

/// Longer than the masters wait for a lost machine, so that they requeue the job before it fails.
const MEETING_MAX: Duration = Duration::from_secs(600);
const MEETING_USUAL: Duration = Duration::from_secs(20);
const SECRET_WAIT_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A daemon that a task has left behind may keep its output open.
const LAST_OUTPUT_MAX: Duration = Duration::from_secs(1);
/// Slurm's exit code for a program that cannot be started.
pub(crate) const NOT_STARTED: u8 = 2;

/// The first byte of a message about a task. A part of the input is answered with an empty one, so that no signal queues up behind it.
pub const INPUT: u8 = 0;
pub const OUTPUT: u8 = 1;
pub(crate) const ERRORS: u8 = 2;
pub const SIGNAL: u8 = 3;
pub const EXIT: u8 = 4;

pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

pub type Link = Framed<Box<dyn Connection>, LengthDelimitedCodec>;

pub fn message(kind: u8, data: &[u8]) -> Bytes {
    [&[kind], data].concat().into()
}

fn link(connection: impl Connection + 'static) -> Link {
    Framed::new(Box::new(connection), LengthDelimitedCodec::new())
}

async fn receive<T: serde::de::DeserializeOwned>(link: &mut Link) -> anyhow::Result<T> {
    Ok(serde_json::from_slice(&link.next().await.context("a machine of the job has left")??)?)
}

async fn connect(address: SocketAddr, secret: &str) -> io::Result<Link> {
    let mut connection = TcpStream::connect(address).await?;
    connection.set_nodelay(true)?;
    connection.write_all(secret.as_bytes()).await.map(|()| link(connection))
}

/// Returns the connections that show the secret.
fn admitted(listener: TcpListener, secret: &str) -> stream::BoxStream<'static, Link> {
    let digest = |bytes: &[u8]| ring::digest::digest(&ring::digest::SHA256, bytes);
    let (length, expected) = (secret.len(), digest(secret.as_bytes()));
    let connections = stream::poll_fn(move |context| listener.poll_accept(context).map(Some));
    let checked = connections.map(move |accepted| async move {
        let Ok((mut connection, _)) = accepted else { return sleep(RETRY_PAUSE).map(|()| None).await };
        let mut shown = vec![0; length];
        timeout(SECRET_WAIT_MAX, connection.read_exact(&mut shown)).await.ok()?.ok()?;
        connection.set_nodelay(true).ok()?;
        (digest(&shown).as_ref() == expected.as_ref()).then(|| link(connection))
    });
    checked.buffer_unordered(256).filter_map(std::future::ready).boxed()
}

/// The machines of a job in Slurm's order, as one of them knows them.
#[derive(Serialize, Deserialize)]
pub(crate) struct Allocation {
    pub nodes: Vec<JobNode>,
    pub own: usize,
    secret: String,
}

impl Allocation {
    pub fn of(job: &OwnJob) -> anyhow::Result<Self> {
        match std::fs::read(job.directory.join(ALLOCATION_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(Self { nodes: vec![own_node(job)], own: 0, secret: String::new() })
            }
            read => Ok(serde_json::from_slice(&read?)?),
        }
    }

    /// Waits for all machines. Returns whether this one runs the script, and what resolves when any other has ended.
    pub async fn meet(job: &mut OwnJob, secret: &str) -> anyhow::Result<(bool, BoxFuture<'static, ()>)> {
        let (task, mut node) = (variables(), own_node(job));
        let Some(port) = task.get("PORT0") else { return Ok((true, std::future::pending().boxed())) };
        ensure!(!secret.is_empty(), "a job with several machines needs a secret");
        let get = |name: &str| task.get(name).with_context(|| format!("{name} is not set"));
        let (rank, size): (usize, usize) = (get("GANTRY_RANK")?.parse()?, get("GANTRY_SIZE")?.parse()?);
        let hub = SocketAddr::new(get("GANTRY_MAIN_HOST")?.parse()?, port.parse()?);
        let ip: IpAddr = get("GANTRY_HOSTS")?.split(',').nth(rank).unwrap_or_default().parse()?;
        let listener = TcpListener::bind((ip, 0)).await?;
        node.address = Some(listener.local_addr()?);
        let meeting = async {
            if rank == 0 {
                gather(hub, secret, &node, size).await
            } else {
                join(hub, secret, rank, &node).await
            }
        };
        let mut meeting = pin!(meeting);
        let late = format!("the machines of the job have not met at {hub}: does a firewall block that port?");
        let (nodes, links) = match timeout(MEETING_USUAL, &mut meeting).await {
            Ok(met) => met?,
            Err(_) => {
                crate::output::terminal::print_error(&late);
                timeout(MEETING_MAX, meeting).await.context(late)??
            }
        };
        let own = nodes
            .iter()
            .position(|other| other.address == node.address)
            .context("this machine is not in the job")?;
        let list = compress(nodes.iter().map(|node| &*node.name));
        let names =
            [("SLURM_JOB_NODELIST", &list), ("SLURM_NODELIST", &list), ("SLURMD_NODENAME", &nodes[own].name)];
        job.variables.extend(names.map(|(name, value)| (name.to_owned(), value.clone())));
        let mut file = std::fs::File::options()
            .create_new(true)
            .write(true)
            .mode(0o600)
            .open(job.directory.join(ALLOCATION_FILE))?;
        file.write_all(&serde_json::to_vec(&Self { nodes, own, secret: secret.to_owned() })?)?;
        system::tasks::spawn(
            admitted(listener, secret).for_each(async |link| drop(system::tasks::spawn(serve(link)))),
        );
        Ok((own == 0, select_all(links.into_iter().map(StreamExt::into_future)).map(drop).boxed()))
    }

    /// Starts a task in the current directory. On this machine it is a child, which inherits the script's limits.
    pub async fn start(&self, task: &StepTask) -> anyhow::Result<Link> {
        let JobNode { name, address, .. } = &self.nodes[task.node];
        let mut started = match address.filter(|_| task.node != self.own) {
            Some(address) => connect(address, &self.secret)
                .await
                .with_context(|| format!("cannot reach {name} at {address}"))?,
            None => {
                let (near, far) = tokio::io::duplex(64 << 10);
                system::tasks::spawn(serve(link(far)));
                link(near)
            }
        };
        started.send(Bytes::from(serde_json::to_vec(&(task, std::env::current_dir()?))?)).await?;
        Ok(started)
    }
}

fn own_node(job: &OwnJob) -> JobNode {
    let get = |name: &str| job.variables.get(name).map_or("", String::as_str);
    let gpus = job.variables.get(GPUS_VARIABLE).map_or(get("SLURM_JOB_GPUS"), String::as_str).split(',');
    let gpus = gpus.take(get("SLURM_GPUS_ON_NODE").parse().unwrap_or(0)).map(str::to_owned).collect();
    JobNode {
        name: get("SLURMD_NODENAME").to_owned(),
        address: None,
        cpus: get("SLURM_CPUS_ON_NODE").parse().unwrap_or(1),
        gpus,
    }
}

async fn gather(
    hub: SocketAddr,
    secret: &str,
    own: &JobNode,
    size: usize,
) -> anyhow::Result<(Vec<JobNode>, Vec<Link>)> {
    let listener = TcpListener::bind(hub).await.with_context(|| format!("cannot listen at {hub}"))?;
    let mut links: Vec<Link> = admitted(listener, secret).take(size - 1).collect().await;
    let mut ranked = vec![(String::from("0"), own.clone())];
    for link in &mut links {
        ranked.push(receive(link).await?);
    }
    ranked.sort_by(|a, b| (sort_key(&a.1.name), &a.0).cmp(&(sort_key(&b.1.name), &b.0)));
    let mut nodes = Vec::from_iter(ranked.into_iter().map(|(_, node)| node));
    // Scripts connect to the names in the list, and those of agents need not be in DNS.
    let other = nodes.iter().find(|node| node.address.is_some_and(|address| address.ip() != hub.ip()));
    if let Some(name) = other.map(|node| node.name.clone())
        && tokio::net::lookup_host((name, 0)).await.is_err()
    {
        nodes.iter_mut().for_each(|node| node.name = node.address.unwrap_or(hub).ip().to_string());
    }
    for link in &mut links {
        link.send(Bytes::from(serde_json::to_vec(&nodes)?)).await?;
    }
    Ok((nodes, links))
}

async fn join(
    hub: SocketAddr,
    secret: &str,
    rank: usize,
    own: &JobNode,
) -> anyhow::Result<(Vec<JobNode>, Vec<Link>)> {
    loop {
        if let Ok(mut link) = connect(hub, secret).await {
            link.send(Bytes::from(serde_json::to_vec(&(rank.to_string(), own))?)).await?;
            return Ok((receive(&mut link).await?, vec![link]));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Kills what is left of a task.
struct ProcessGroup(Pid);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _may_have_ended = kill_process_group(self.0, Signal::KILL);
    }
}

/// Runs one task, until it or its `srun` has ended.
async fn serve(mut link: Link) -> anyhow::Result<()> {
    let (mut task, directory): (StepTask, String) = receive(&mut link).await?;
    // `PATH` and others lead into the sandbox of `srun`.
    if let (Some(theirs), Ok(ours)) =
        (task.variables.get("MESOS_SANDBOX").cloned(), std::env::var("MESOS_SANDBOX"))
    {
        task.variables.values_mut().for_each(|value| *value = value.replace(&theirs, &ours));
    }
    let mut command = tokio::process::Command::from(command(
        &as_task(&task.words)?,
        &task.variables,
        &OutputFiles::default(),
        None,
    )?);
    command
        .current_dir(&directory)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            let text = format!(
                "cannot run {} in {directory} on {}: {error}\n",
                task.words[0], task.variables["SLURMD_NODENAME"]
            );
            link.send(message(ERRORS, text.as_bytes())).await?;
            return finish(link, NOT_STARTED).await;
        }
    };
    let (Some(pid), Some(mut input), Some(output), Some(errors)) = (
        child.id().and_then(|id| Pid::from_raw(id as i32)),
        child.stdin.take(),
        child.stdout.take(),
        child.stderr.take(),
    ) else {
        anyhow::bail!("the task has no process")
    };
    let group = ProcessGroup(pid);
    let mut written = pin!(stream::select(
        ReaderStream::with_capacity(output, 32 << 10).map(|part| part.map(|part| message(OUTPUT, &part))),
        ReaderStream::new(errors).map(|part| part.map(|part| message(ERRORS, &part))),
    ));
    let ((parts, mut unread), (reader, mut read)) =
        (mpsc::unbounded_channel::<Vec<u8>>(), mpsc::unbounded_channel());
    system::tasks::spawn(async move {
        while let Some(part) = unread.recv().await.filter(|part| !part.is_empty()) {
            let _may_be_closed = (input.write_all(&part).await, reader.send(()));
        }
    });
    let status = loop {
        tokio::select! {
            status = child.wait() => break status?,
            Some(part) = written.next() => link.send(part?).await?,
            Some(()) = read.recv() => link.send(message(INPUT, &[])).await?,
            received = link.next() => match &received.context("srun has ended")??[..] {
                [INPUT, part @ ..] => _ = parts.send(part.to_vec()),
                [SIGNAL, number] => match Signal::from_named_raw((*number).into()).context("unknown signal")? {
                    signal @ (Signal::TERM | Signal::KILL) => _ = kill_process_group(pid, signal),
                    signal => _ = kill_process(pid, signal),
                },
                _ => {}
            },
        }
    };
    // After SIGTERM a shell has ended at once, and its program may still be saving. That keeps the output open.
    let is_terminated = i32::from(code_of(status)) == 128 + libc::SIGTERM;
    let patience = if is_terminated {
        Duration::from_secs(slurm::launch::GRACE_SECONDS.into())
    } else {
        LAST_OUTPUT_MAX
    };
    let _killed_later = Some(group).filter(|_| is_terminated);
    while let Ok(Some(part)) = timeout(patience, written.next()).await {
        link.send(part?).await?;
    }
    finish(link, code_of(status)).await
}

/// Sends the exit code. Closing with unread input would reset the connection, and lose the last output.
async fn finish(mut link: Link, code: u8) -> anyhow::Result<()> {
    link.send(message(EXIT, &[code])).await?;
    while let Some(Ok(_)) = link.next().await {}
    Ok(())
}
