//! Connects a client with a TCP port of a task. The socket is made in the task's network namespace, so ports on its loopback work
//! and its image needs no tools.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use rustix::net::sockopt::set_socket_linger;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use spec::wire::LogFile;
use spec::wire::exec::{ExecMessage, ExecResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::task_streams::TaskStreamSender;
use crate::task::{Runtime, RuntimeError};

/// Bytes in one message. The full windows of all sessions of one client stay below the master's limit on unread bytes.
const PART_BYTES: usize = 60 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Connects to a port on the task's loopback, or else on its addresses.
pub(super) async fn connect(
    runtime: Option<Arc<dyn Runtime>>,
    task: TaskId,
    machine: IpAddr,
    port: u16,
) -> io::Result<TcpStream> {
    let network = async { runtime.ok_or(RuntimeError::NotFound)?.own_network(&task).await };
    let network = network.await.map_err(|error| match error {
        RuntimeError::NotFound => io::Error::other("the task is not running"),
        error => io::Error::other(error.to_string()),
    })?;
    let dial = move || {
        let addresses = match network {
            None => [&LOOPBACK[..], &[machine]].concat(),
            Some((pid, own)) if enter_network(pid).is_ok() => [&LOOPBACK[..], &own].concat(),
            // The agent is not root, and its own loopback has other programs.
            Some((_, own)) => own,
        };
        let mut first_error = None;
        for ip in addresses {
            match std::net::TcpStream::connect_timeout(&(ip, port).into(), CONNECT_TIMEOUT) {
                Ok(stream) => return Ok(stream),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error
            .unwrap_or_else(|| io::Error::other("the agent needs root to enter the task's network")))
    };
    let (sender, dialled) = oneshot::channel();
    // The thread stays in the namespace, so it cannot be one of a pool.
    std::thread::Builder::new().name("forward".to_owned()).spawn(move || sender.send(dial()))?;
    let stream = dialled.await.map_err(io::Error::other)??;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

fn enter_network(pid: i64) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Copies in both directions until both have ended.
pub(super) async fn run(
    connecting: impl Future<Output = io::Result<TcpStream>>,
    mut messages: mpsc::Receiver<Vec<u8>>,
    sender: TaskStreamSender,
) {
    let relayed = async { relay(connecting.await?, &mut messages, &sender).await }.await;
    let result = relayed.map_or_else(ExecResult::failed, |()| ExecResult::exited(0));
    if sender.send(ExecMessage::Result(result).encode()).await {
        sender.end(Ok(())).await;
    }
}

async fn relay(
    mut stream: TcpStream,
    messages: &mut mpsc::Receiver<Vec<u8>>,
    sender: &TaskStreamSender,
) -> io::Result<()> {
    // If the session breaks, the task sees a reset, and does not take a part of its input for the whole.
    set_socket_linger(&stream, Some(Duration::ZERO))?;
    let (mut reader, mut writer) = stream.split();
    let output = async {
        let mut data = Vec::new();
        while sender.send(ExecMessage::Output(LogFile::Stdout, data).encode()).await {
            data = Vec::with_capacity(PART_BYTES);
            if reader.read_buf(&mut data).await? == 0 {
                sender.send(ExecMessage::InputEnd.encode()).await;
                return Ok(());
            }
        }
        Err(io::Error::other("the leader has disconnected"))
    };
    let input = async {
        while let Some(message) = messages.recv().await {
            match ExecMessage::decode(&message) {
                Some(ExecMessage::Input(data)) => writer.write_all(&data).await?,
                Some(ExecMessage::InputEnd) => {
                    let _closed_already = writer.shutdown().await;
                    return Ok(());
                }
                _ => {}
            }
            sender.request_input().await;
        }
        Err(io::Error::other("the client has left"))
    };
    // A server may answer and close without reading everything, so a failed write waits for the rest of the output.
    let ((), written) = tokio::try_join!(output, async { Ok(input.await) })?;
    written?;
    Ok(set_socket_linger(&stream, None)?)
}
