//! A proxy that makes an S3 server distant, busy or silent.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const BUFFER_BYTES: usize = 256 << 10;

/// What happens to a request.
#[derive(Clone, Copy, Debug)]
pub enum Treatment {
    /// It reaches the server after this time.
    Delay(Duration),
    /// It gets this status.
    Refuse(u16),
    /// Nothing more is answered on its connection.
    Stall,
}

/// Listens on `ip` until the process ends, and returns the bucket as a target. `treat` gets the head of each request, in lower case.
pub fn start(
    ip: &str,
    server: SocketAddr,
    treat: impl Fn(&str) -> Treatment + Send + Sync + 'static,
) -> io::Result<String> {
    let listener = TcpListener::bind((ip, 0))?;
    let target = format!("s3:http://{}/backups", listener.local_addr()?);
    let treat = Arc::new(treat);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let treat = treat.clone();
            thread::spawn(move || serve(&client, &TcpStream::connect(server)?, &*treat));
        }
    });
    Ok(target)
}

fn serve(client: &TcpStream, server: &TcpStream, treat: &dyn Fn(&str) -> Treatment) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let is_stalled = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ended = io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, server), &mut &*client);
            // The server's idle timeout must not end a stall.
            (!is_stalled.load(Ordering::SeqCst)).then(|| client.shutdown(Shutdown::Both))
        });
        if pass_requests(client, server, treat).is_ok() {
            is_stalled.store(true, Ordering::SeqCst);
            let _ended = io::copy(&mut &*client, &mut io::sink());
        }
        server.shutdown(Shutdown::Both)
    })
}

/// Returns at the end of the connection, or at a stall.
fn pass_requests(
    mut client: &TcpStream,
    mut server: &TcpStream,
    treat: &dyn Fn(&str) -> Treatment,
) -> io::Result<()> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, client);
    while !input.fill_buf()?.is_empty() {
        let mut head = String::new();
        while input.read_line(&mut head)? > 2 {}
        let lower = head.to_lowercase();
        let length = lower.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = (&mut input).take(length.unwrap_or(0));
        match treat(&lower) {
            Treatment::Delay(time) => {
                thread::sleep(time);
                server.write_all(head.as_bytes())?;
                io::copy(&mut body, &mut server)?;
            }
            Treatment::Refuse(status) => {
                io::copy(&mut body, &mut io::sink())?;
                write!(client, "HTTP/1.1 {status} Refused\r\ncontent-length: 0\r\n\r\n")?;
            }
            Treatment::Stall => break,
        }
    }
    Ok(())
}
