//! Serves a TCP port on this machine's loopback.

use std::net::Ipv4Addr;

use anyhow::Context;
use api::limits::EXEC_SESSIONS_PER_ADDRESS_MAX;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpListener, TcpStream};

pub async fn listen(port: u16) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    listener.with_context(|| format!("cannot listen on 127.0.0.1:{port}, so choose another local port"))
}

/// Handles as many connections at once as a master takes from one client. Others wait.
pub async fn serve(listener: &TcpListener, handle: impl AsyncFn(TcpStream)) -> anyhow::Result<()> {
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if open.len() < EXEC_SESSIONS_PER_ADDRESS_MAX => match accepted {
                Ok((stream, _)) => open.extend(stream.set_nodelay(true).map(|()| handle(stream))),
                // Out of file descriptors, until a connection ends.
                Err(_) if !open.is_empty() => drop(tokio::time::timeout(std::time::Duration::from_secs(1), open.next()).await),
                Err(error) => return Err(error.into()),
            },
            Some(()) = open.next() => {}
        }
    }
}
