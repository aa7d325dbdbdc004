//! [`EngineRelay`] stands between an agent and a Docker Engine that a test wants to fail.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;

/// How a relay treats requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RelayMode {
    /// The relay passes requests on.
    Pass,
    /// The relay accepts requests and answers nothing.
    Silent,
    /// The relay closes every connection.
    Closed,
    /// The relay passes requests and responses on with a delay.
    Slow,
    /// The relay holds back requests that create containers.
    NoCreate,
}

/// Delay of each part of a request or a response with [`RelayMode::Slow`].
const DELAY: Duration = Duration::from_millis(300);

/// A socket that passes requests on to a Docker Engine.
pub struct EngineRelay {
    /// The path of the socket.
    pub socket: PathBuf,
    mode: Arc<AtomicU8>,
    streams: Arc<Mutex<Vec<UnixStream>>>,
}

impl EngineRelay {
    /// Creates the socket, which passes requests on to the socket `engine`.
    pub fn start(socket: PathBuf, engine: PathBuf) -> anyhow::Result<Self> {
        let listener = UnixListener::bind(&socket)?;
        let relay = Self { socket, mode: Arc::default(), streams: Arc::default() };
        let (mode, streams) = (relay.mode.clone(), relay.streams.clone());
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let _refused = serve(client, &engine, &mode, &streams);
            }
        });
        Ok(relay)
    }

    /// Changes how requests are treated from now on.
    pub fn set(&self, mode: RelayMode) {
        self.mode.store(mode as u8, Ordering::SeqCst);
        if mode == RelayMode::Closed {
            let mut streams = self.streams.lock();
            streams.drain(..).for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        }
    }
}

/// Connects a client to the Engine, in two threads that end with the connection.
fn serve(
    client: UnixStream,
    engine: &Path,
    mode: &Arc<AtomicU8>,
    streams: &Arc<Mutex<Vec<UnixStream>>>,
) -> anyhow::Result<()> {
    // A relay that is closed meanwhile closes this connection as well.
    let mut open = streams.lock();
    ensure!(mode.load(Ordering::SeqCst) != RelayMode::Closed as u8, "closed");
    let engine = UnixStream::connect(engine)?;
    open.push(client.try_clone()?);
    drop(open);
    for (from, to) in [(client.try_clone()?, engine.try_clone()?), (engine, client)] {
        let mode = mode.clone();
        std::thread::spawn(move || pass(from, to, &mode));
    }
    Ok(())
}

fn pass(mut from: UnixStream, mut to: UnixStream, mode: &AtomicU8) {
    let mut buffer = [0; 16 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let part = &buffer[..length];
        let creates =
            part.starts_with(b"POST") && String::from_utf8_lossy(part).contains("/containers/create");
        let is = |wanted: RelayMode| mode.load(Ordering::SeqCst) == wanted as u8;
        while is(RelayMode::Silent) || creates && is(RelayMode::NoCreate) {
            std::thread::sleep(Duration::from_millis(10));
        }
        if is(RelayMode::Slow) {
            std::thread::sleep(DELAY);
        }
        if to.write_all(part).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
