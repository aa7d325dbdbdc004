//! A Docker Engine for tests, which choose its answers.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

/// Answers requests on a socket in `dir`, and returns its path. `answer` gets the head of each request in lower case, and
/// returns the status and the body of the response.
pub(super) fn serve(dir: &Path, answer: impl Fn(&str) -> (u16, String) + Send + Sync + 'static) -> PathBuf {
    let socket = dir.join("docker.sock");
    let (listener, answer) = (UnixListener::bind(&socket).unwrap(), Arc::new(answer));
    system::tasks::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let answer = answer.clone();
            system::tasks::spawn(async move { respond(client, &*answer).await });
        }
    });
    socket
}

async fn respond(mut client: UnixStream, answer: &(impl Fn(&str) -> (u16, String) + Sync)) {
    let (mut request, mut part) = (String::new(), [0; 4096]);
    while !request.contains("\r\n\r\n") {
        match client.read(&mut part).await {
            Ok(length @ 1..) => request.push_str(&String::from_utf8_lossy(&part[..length])),
            _ => return,
        }
    }
    let (status, body) = answer(&request.to_ascii_lowercase());
    let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
    client.write_all((head + &body).as_bytes()).await.unwrap();
}
