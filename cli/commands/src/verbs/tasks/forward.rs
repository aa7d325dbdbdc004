//! `clusterctl forward`: passes each connection to a local port on to a task, in an exec session of its own.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use api::limits::EXEC_MESSAGE_BYTES_MAX;
use api::{CallerInfo, CallerRole, TaskList};
use client::{MasterClient, RestSocket, app_path};
use futures_util::future::try_join_all;
use futures_util::{SinkExt, StreamExt};
use rustix::net::sockopt::set_socket_linger;
use spec::wire::exec::{ExecMessage, ExecResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;

use crate::host::local_port;
use crate::inside_tasks::exec::{PING_INTERVAL, next_message, running_tasks};
use crate::lookups::ids::find_logged;
use crate::output::terminal;

/// Tasks that are tried for one connection. During a deployment some don't listen yet, or no longer.
const ATTEMPTS_MAX: usize = 3;
/// Time for a client that has said goodbye to close its connection.
const CLOSE_GRACE: Duration = Duration::from_millis(500);
/// Time between two questions whether another task has become the primary.
const PRIMARY_INTERVAL: Duration = Duration::from_secs(1);

/// Forwards each local port to its remote one, until the program is ended.
pub async fn run(master: &MasterClient, id: &str, ports: &[(u16, u16)]) -> anyhow::Result<()> {
    let id = &find_logged(master, id).await?;
    running_tasks(master, id, None).await?;
    let listed = master.get::<TaskList>(&format!("{}/tasks", app_path(id))).await;
    let has_primary = listed.is_ok_and(|list| list.tasks.iter().any(|task| task.primary.is_some()));
    let caller: CallerInfo = master.get("/v1/whoami").await?;
    ensure!(
        caller.role() != CallerRole::View,
        "forwarding a port needs the role deploy, and {} has view",
        caller.name
    );
    master.discover_masters().await;
    let listeners = try_join_all(ports.iter().map(|(local, _)| local_port::listen(*local))).await?;
    let servers = listeners.iter().zip(ports).map(async |(listener, &(_, port))| {
        terminal::announce(&format!("{} forwards to port {port} of {id}", listener.local_addr()?));
        local_port::serve(listener, async |local| {
            let relayed = match has_primary {
                true => relay_to_primary(local, master, id, port).await,
                false => relay(local, open(master, id, port)).await,
            };
            if let Err(error) = relayed {
                terminal::print_error(&format!("port {port} of {id}: {error}"));
            }
        })
        .await
    });
    try_join_all(servers).await.map(drop)
}

async fn relay_to_primary(
    local: TcpStream,
    master: &MasterClient,
    id: &str,
    port: u16,
) -> anyhow::Result<()> {
    let primary = async || {
        let TaskList { tasks } = master.get(&format!("{}/tasks", app_path(id))).await?;
        let found = tasks.into_iter().find(|task| task.primary == Some(true));
        found.map(|task| task.id).context("no task passes the primary check")
    };
    let task = primary().await?;
    let deposed = async {
        while !primary().await.is_ok_and(|current| current != task) {
            tokio::time::sleep(PRIMARY_INTERVAL).await;
        }
    };
    tokio::select! {
        relayed = relay(local, open(master, &task, port)) => relayed,
        () = deposed => bail!("another task has become the primary"),
    }
}

async fn open(master: &MasterClient, id: &str, port: u16) -> anyhow::Result<RestSocket> {
    let mut reason = None;
    for task in running_tasks(master, id, None).await?.iter().take(ATTEMPTS_MAX) {
        let mut socket = master.open_socket(&format!("/v1/forward/{task}/{port}")).await?;
        match next_message(&mut socket).await? {
            ExecMessage::Result(result) => reason = result.error,
            _ => return Ok(socket),
        }
    }
    bail!(reason.unwrap_or_default())
}

/// A client that leaves is no error, however it does. With TLS both sides send a last record that the other does not wait for,
/// so a normal end is often a reset.
async fn relay(
    mut local: TcpStream,
    opening: impl Future<Output = anyhow::Result<RestSocket>>,
) -> anyhow::Result<()> {
    // Until the task's output is complete, any end is a reset, so that a part of a dump is not taken for the whole.
    set_socket_linger(&local, Some(Duration::ZERO))?;
    let (mut sink, mut source) = opening.await?.split();
    let (mut reader, mut writer) = local.split();
    let mut is_complete = false;
    let output = async {
        loop {
            match next_message(&mut source).await? {
                ExecMessage::Output(_, data) => {
                    let Ok(()) = writer.write_all(&data).await else { return Ok(None) };
                }
                ExecMessage::InputEnd => {
                    is_complete = true;
                    set_socket_linger(writer.as_ref(), None)?;
                    let _closed_already = writer.shutdown().await;
                }
                ExecMessage::Result(ExecResult { error, .. }) => return Ok(error),
                _ => return anyhow::Ok(None),
            }
        }
    };
    let input = async {
        let mut pings = tokio::time::interval(PING_INTERVAL);
        let mut is_open = true;
        loop {
            // One byte is for the channel.
            let mut data = Vec::with_capacity(EXEC_MESSAGE_BYTES_MAX - 1);
            let message = tokio::select! {
                read = reader.read_buf(&mut data), if is_open => {
                    let Ok(count) = read else { return };
                    is_open = count > 0;
                    Message::binary(if is_open { ExecMessage::Input(data) } else { ExecMessage::InputEnd }.encode())
                }
                _ = pings.tick() => Message::Ping(Vec::new().into()),
            };
            if sink.send(message).await.is_err() {
                // The rest of the output says why.
                return std::future::pending().await;
            }
        }
    };
    let failure = tokio::select! {
        ended = output => ended?,
        () = input => None,
    };
    let Some(failure) = failure else { return Ok(()) };
    // After a complete output the client gets no reset, so only the message tells that its input was lost.
    let has_left =
        !is_complete && matches!(timeout(CLOSE_GRACE, local.peek(&mut [0])).await, Ok(Ok(0) | Err(_)));
    ensure!(has_left, failure);
    Ok(())
}
