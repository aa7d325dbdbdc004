//! Both ends of the tests of the cluster network. Names are resolved by glibc.
//!
//! `serve PORT TEXT` answers TCP and UDP with the text and the id of its task; the port may be `$PORT`. `ask HOST:PORT [BYTES]` prints
//! such an answer, which so many further bytes have to follow. `poll tcp|udp HOST:PORT` asks again and again. `wait HOST:PORT`
//! connects, and waits for an answer without asking.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

/// Long enough for TCP to repeat a lost packet twice.
const TIMEOUT: Duration = Duration::from_secs(4);
const POLL_PAUSE: Duration = Duration::from_millis(50);

fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", "$PORT", text] => serve(std::env::var("PORT")?.parse()?, text),
        ["serve", port, text] => serve(port.parse()?, text),
        ["ask", address] => ask(address, 0).map(|answer| println!("{answer}")),
        ["ask", address, bytes] => ask(address, bytes.parse()?).map(|answer| println!("{answer}")),
        ["wait", address] => {
            let mut stream = TcpStream::connect(resolve(address)?)?;
            println!("connected");
            bail!("ended: {:?}", stream.read(&mut [0]))
        }
        ["poll", "tcp", address] => poll(|| ask(address, 0)),
        ["poll", "udp", address] => {
            // One socket, so that all packets are of one flow.
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.connect(resolve(address)?)?;
            socket.set_read_timeout(Some(POLL_PAUSE * 4))?;
            poll(|| {
                let mut answer = [0; 1024];
                let length = socket.send(b"?").and_then(|_| socket.recv(&mut answer))?;
                Ok(String::from_utf8_lossy(&answer[..length]).into_owned())
            })
        }
        _ => bail!("unknown arguments {args:?}"),
    }
}

fn serve(port: u16, text: &str) -> anyhow::Result<()> {
    let answer = &format!("{text} {}", std::env::var("MESOS_TASK_ID")?);
    let (listener, socket) = (TcpListener::bind(("0.0.0.0", port))?, UdpSocket::bind(("0.0.0.0", port))?);
    let converse = |mut stream: &TcpStream| -> anyhow::Result<u64> {
        let bytes = BufReader::new(stream).lines().next().context("a health check")??.parse()?;
        writeln!(stream, "{answer}")?;
        Ok(io::copy(&mut io::repeat(0).take(bytes), &mut stream)?)
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            while let Ok((_, client)) = socket.recv_from(&mut [0; 16]) {
                let _ = socket.send_to(answer.as_bytes(), client);
            }
        });
        for stream in listener.incoming().flatten() {
            scope.spawn(move || converse(&stream));
        }
    });
    Ok(())
}

fn resolve(address: &str) -> anyhow::Result<SocketAddr> {
    address.to_socket_addrs()?.next().context("no address")
}

fn ask(address: &str, bytes: u64) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect_timeout(&resolve(address)?, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    writeln!(stream, "{bytes}")?;
    let (mut input, mut answer) = (BufReader::new(stream), String::new());
    input.read_line(&mut answer)?;
    ensure!(!answer.is_empty() && io::copy(&mut input, &mut io::sink())? == bytes, "the answer is cut short");
    Ok(answer.trim_end().to_owned())
}

fn poll(ask: impl Fn() -> anyhow::Result<String>) -> anyhow::Result<()> {
    loop {
        println!("{}", ask().unwrap_or_else(|error| format!("failed: {error:#}")));
        thread::sleep(POLL_PAUSE);
    }
}
