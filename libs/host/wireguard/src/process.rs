//! The process that serves a TUN device, with a thread for each direction, one for timers and one for the control socket.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::fs::Mode;

use crate::config::TunnelConfig;
use crate::control::{self, TunnelAnswer, TunnelRequest};
use crate::peers::{PacketSink, PeerTable};
use crate::udp;

/// The longest IP packet, and what WireGuard adds to it.
const BUFFER_BYTES: usize = (64 << 10) + 32;
const TICK: Duration = Duration::from_millis(250);

/// Serves an interface, as the main function of a process, which must exit when it returns. That is when it is told to stop, and
/// when the interface or the control socket is deleted.
pub fn serve(interface: &str, control_socket: &Path) -> io::Result<()> {
    let _already_leading = rustix::process::setsid();
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    // Only one process can have the device, so the socket of a running one is never replaced.
    let tun = open_tun(interface).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot open {interface} through /dev/net/tun: {error}"))
    })?;
    let _none_left = fs::remove_file(control_socket);
    let listener = control::with_short_path(control_socket, |path| UnixListener::bind(path))?;
    let (end, ended) = mpsc::channel();
    let process = Arc::new(TunnelProcess { tun, active: RwLock::default(), end });
    process.spawn(TunnelProcess::encrypt);
    process.spawn(move |process| process.answer(&listener));
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        if let Ok(result) = ended.recv_timeout(TICK) {
            return result;
        }
        if control_socket.try_exists().is_ok_and(|exists| !exists) {
            return Ok(());
        }
        process.with_peers(|peers, sink| peers.on_tick(&mut buffer, sink));
    }
}

/// Creates a TUN device or attaches to it. It outlasts the process: otherwise its routes would go with a crash, and packets for
/// other machines would take the default route without encryption.
fn open_tun(interface: &str) -> io::Result<File> {
    let tun = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: it consists of integers and pointers, for which zero is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (place, byte) in request.ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(interface.bytes()) {
        *place = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the first call takes an `ifreq`, which outlives it, and the second a number.
    let has_failed = unsafe {
        libc::ioctl(tun.as_raw_fd(), libc::TUNSETIFF, &raw mut request) < 0
            || libc::ioctl(tun.as_raw_fd(), libc::TUNSETPERSIST, 1 as libc::c_ulong) < 0
    };
    if has_failed { Err(io::Error::last_os_error()) } else { Ok(tun) }
}

struct TunnelProcess {
    tun: File,
    /// Nothing until the first configuration has arrived.
    active: RwLock<Option<ActiveTunnel>>,
    /// Takes what [`serve`] returns.
    end: mpsc::Sender<io::Result<()>>,
}

struct ActiveTunnel {
    config: TunnelConfig,
    peers: PeerTable,
    socket: Arc<UdpSocket>,
    receiver: JoinHandle<()>,
}

struct DeviceAndSocket<'a>(&'a File, &'a UdpSocket);

impl PacketSink for DeviceAndSocket<'_> {
    fn to_network(&self, datagram: &[u8], address: SocketAddr) {
        let _maybe_lost = self.1.send_to(datagram, address);
    }

    fn to_interface(&self, packet: &[u8]) {
        let mut tun = self.0;
        let _maybe_lost = tun.write(packet);
    }
}

impl TunnelProcess {
    /// Starts a thread whose failure ends the process, so that the caller starts a whole one.
    fn spawn(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> io::Result<()> + Send + 'static,
    ) -> JoinHandle<()> {
        let process = self.clone();
        thread::spawn(move || {
            let result = catch_unwind(AssertUnwindSafe(|| work(&process)));
            if let Err(error) = result.unwrap_or_else(|_| Err(io::Error::other("a thread has panicked"))) {
                process.finish(Err(error));
            }
        })
    }

    fn finish(&self, result: io::Result<()>) {
        let _already_ending = self.end.send(result);
    }

    fn read(&self) -> RwLockReadGuard<'_, Option<ActiveTunnel>> {
        self.active.read().expect("a panic ends the process")
    }

    fn write(&self) -> RwLockWriteGuard<'_, Option<ActiveTunnel>> {
        self.active.write().expect("a panic ends the process")
    }

    fn with_peers(&self, action: impl FnOnce(&PeerTable, &DeviceAndSocket)) {
        if let Some(active) = &*self.read() {
            action(&active.peers, &DeviceAndSocket(&self.tun, &active.socket));
        }
    }

    fn encrypt(self: &Arc<Self>) -> io::Result<()> {
        let (mut packet, mut buffer) = (vec![0; u16::MAX.into()], vec![0; BUFFER_BYTES]);
        loop {
            match (&self.tun).read(&mut packet) {
                Ok(length) => {
                    self.with_peers(|peers, sink| peers.on_packet(&packet[..length], &mut buffer, sink))
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // The interface was deleted, during the call or before it.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EFAULT | libc::EBADFD)) => break,
                Err(error) => return Err(error),
            }
        }
        self.finish(Ok(()));
        Ok(())
    }

    /// Runs until the socket is shut down.
    fn decrypt(&self, socket: &UdpSocket) -> io::Result<()> {
        let (mut datagram, mut buffer) = (vec![0; u16::MAX.into()], vec![0; BUFFER_BYTES]);
        loop {
            let flags = rustix::net::RecvFlags::empty();
            let (length, _, from) =
                rustix::io::retry_on_intr(|| rustix::net::recvfrom(socket, &mut datagram[..], flags))?;
            let Some(Ok(mut from)) = from.map(SocketAddr::try_from) else { return Ok(()) };
            from.set_ip(from.ip().to_canonical());
            self.with_peers(|peers, sink| peers.on_datagram(&datagram[..length], from, &mut buffer, sink));
        }
    }

    fn answer(self: &Arc<Self>, listener: &UnixListener) -> io::Result<()> {
        loop {
            let (stream, _) = listener.accept()?;
            let request = control::receive(&stream);
            let is_last = matches!(request, Ok(TunnelRequest::Stop));
            let answer = request.and_then(|request| self.handle(request)).unwrap_or_else(|error| {
                TunnelAnswer::Failed {
                    is_port_taken: error.kind() == ErrorKind::AddrInUse,
                    message: error.to_string(),
                }
            });
            let _caller_may_be_gone = control::send(&stream, &answer);
            if is_last {
                self.finish(Ok(()));
                return Ok(());
            }
        }
    }

    fn handle(self: &Arc<Self>, request: TunnelRequest) -> io::Result<TunnelAnswer> {
        match request {
            TunnelRequest::Configure(config) => self.configure(config)?,
            TunnelRequest::Handshakes => {
                let ages = self.read().as_ref().map(|active| active.peers.handshakes());
                return Ok(TunnelAnswer::Handshakes(ages.unwrap_or_default()));
            }
            TunnelRequest::Stop => drop(self.release_port()),
        }
        Ok(TunnelAnswer::Done)
    }

    fn configure(self: &Arc<Self>, config: TunnelConfig) -> io::Result<()> {
        let port = match &*self.read() {
            Some(active) if active.config == config => return Ok(()),
            active => active.as_ref().map(|active| active.config.port),
        };
        if port != Some(config.port) {
            let socket = Arc::new(udp::bind(config.port)?);
            let (kept, own) = (self.release_port(), socket.clone());
            let (config, peers) =
                kept.unwrap_or_else(|| (config.clone(), PeerTable::new(&config.private_key)));
            let receiver = self.spawn(move |process| process.decrypt(&own));
            *self.write() = Some(ActiveTunnel { config, peers, socket, receiver });
        }
        if let Some(active) = &mut *self.write() {
            if active.config.private_key != config.private_key {
                active.peers = PeerTable::new(&config.private_key);
            }
            active.peers.set_peers(&config.peers);
            active.config = config;
        }
        Ok(())
    }

    /// Closes the UDP socket, and returns what else was active.
    fn release_port(&self) -> Option<(TunnelConfig, PeerTable)> {
        let active = self.write().take()?;
        // This reports that the socket is not connected, but wakes its reader all the same.
        let _not_connected = rustix::net::shutdown(&active.socket, rustix::net::Shutdown::Read);
        active.receiver.join().expect("panics are caught");
        Some((active.config, active.peers))
    }
}
