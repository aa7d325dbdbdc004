//! Two machines on a link, each a network namespace with a tunnel.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use gantry_wireguard::{PrivateKey, Tunnel, TunnelBackend, TunnelConfig, TunnelPeer};
use harness::{NetNamespace, WAIT_TIMEOUT, find_processes};
use ipnet::Ipv4Net;
use tempfile::TempDir;

pub const INTERFACE: &str = "wg-test";
pub const PROGRAM: &str = env!("CARGO_BIN_EXE_test-tunnel");
pub const PORT: u16 = 51820;

/// Machine `n` has 192.0.2.n on the link, and 10.9.n.1 in the tunnel.
pub struct TunnelMachine {
    pub number: u8,
    pub net: NetNamespace,
    pub tunnel: Tunnel,
    pub config: TunnelConfig,
    pub dir: TempDir,
}

impl TunnelMachine {
    pub fn new(number: u8) -> Self {
        let dir = TempDir::new().unwrap();
        let long = dir.path().join("longer-than-a-socket-address-".repeat(5));
        fs::create_dir(&long).unwrap();
        let control_socket = long.join("control");
        let tunnel = Tunnel { interface: INTERFACE.into(), control_socket, command: vec![PROGRAM.into()] };
        let config = TunnelConfig { private_key: PrivateKey::generate(), port: PORT, peers: Vec::new() };
        Self { number, net: NetNamespace::new().unwrap(), tunnel, config, dir }
    }

    /// Returns two machines that know each other, and have no tunnel yet.
    pub fn linked() -> [Self; 2] {
        let [mut a, mut b] = [1, 2].map(Self::new);
        a.net.link("192.0.2.1/24", &b.net, "192.0.2.2/24").unwrap();
        (a.config.peers, b.config.peers) = (vec![b.as_peer()], vec![a.as_peer()]);
        [a, b]
    }

    /// Returns two machines with tunnels. The first uses the kernel's module if there is one, the second never.
    pub fn pair() -> [Self; 2] {
        let [a, b] = Self::linked();
        let expected = if a.has_module() { TunnelBackend::Kernel } else { TunnelBackend::Userspace };
        assert_eq!(a.ensure().unwrap(), expected);
        b.avoid_module();
        assert_eq!(b.ensure().unwrap(), TunnelBackend::Userspace);
        a.set_up_link();
        b.set_up_link();
        [a, b]
    }

    fn has_module(&self) -> bool {
        self.net.run("ip link add trial type wireguard").is_ok() && self.net.run("ip link del trial").is_ok()
    }

    pub fn avoid_module(&self) {
        self.net.run(&format!("ip tuntap add {INTERFACE} mode tun")).unwrap();
    }

    pub fn ensure(&self) -> io::Result<TunnelBackend> {
        self.net.enter(|| self.tunnel.ensure(&self.config))
    }

    pub fn set_up_link(&self) {
        self.net.run(&format!("ip address add {}/16 dev {INTERFACE}", self.address())).unwrap();
        self.net.run(&format!("ip link set {INTERFACE} mtu 1420 up")).unwrap();
    }

    pub fn has_interface(&self) -> bool {
        self.net.run("ip -brief link").unwrap().contains(INTERFACE)
    }

    pub fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 9, self.number, 1)
    }

    pub fn as_peer(&self) -> TunnelPeer {
        TunnelPeer {
            public_key: self.config.private_key.public(),
            endpoint: ([192, 0, 2, self.number], self.config.port).into(),
            subnet: Ipv4Net::new(self.address(), 24).unwrap().trunc(),
        }
    }

    pub fn processes(&self) -> Vec<i32> {
        find_processes(self.tunnel.control_socket.to_str().unwrap()).into_iter().collect()
    }

    pub fn handshake_age(&self, other: &Self) -> Option<Duration> {
        let ages = self.net.enter(|| self.tunnel.handshakes()).unwrap();
        assert_eq!(ages.len(), self.config.peers.len());
        let wanted = other.config.private_key.public();
        ages.into_iter().find(|(key, _)| *key == wanted).unwrap().1
    }

    pub fn udp(&self, address: Ipv4Addr, port: u16) -> io::Result<UdpSocket> {
        self.net.enter(|| UdpSocket::bind((address, port)))
    }

    /// Sends datagrams from `source`, and returns how many it took until one arrived, if that happened in time.
    pub fn datagrams_to_reach(&self, source: Ipv4Addr, other: &Self, time: Duration) -> Option<usize> {
        let (from, to) = (self.udp(source, 0).unwrap(), other.udp(other.address(), 0).unwrap());
        to.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let deadline = Instant::now() + time;
        (1..=u8::MAX).cycle().take_while(|_| Instant::now() < deadline).find_map(|count| {
            // The kernel's module refuses a packet for which it has no peer.
            let _maybe_refused = from.send_to(&[count], to.local_addr().unwrap());
            let mut arrived = [0];
            to.recv(&mut arrived).ok().map(|_| arrived[0].into())
        })
    }

    pub fn reaches(&self, other: &Self) -> bool {
        self.datagrams_to_reach(self.address(), other, WAIT_TIMEOUT).is_some()
    }

    pub fn is_cut_off_from(&self, other: &Self) -> bool {
        self.datagrams_to_reach(self.address(), other, Duration::from_millis(500)).is_none()
    }

    /// Sends two megabytes over TCP, and checks what arrives.
    pub fn send_stream(&self, other: &Self) {
        let sent: Vec<u8> = (0..500_000u32).flat_map(u32::to_le_bytes).collect();
        let listener = other.net.enter(|| TcpListener::bind((other.address(), 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let mut out = self.net.enter(|| TcpStream::connect_timeout(&address, WAIT_TIMEOUT)).unwrap();
        let (mut input, mut received) = (listener.accept().unwrap().0, Vec::new());
        input.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        out.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| out.write_all(&sent).and_then(|()| out.shutdown(Shutdown::Write)).unwrap());
            input.read_to_end(&mut received).unwrap();
        });
        assert!(received == sent, "{} bytes have arrived", received.len());
    }
}

impl Drop for TunnelMachine {
    fn drop(&mut self) {
        let _ends_with_its_directory = self.net.enter(|| self.tunnel.remove());
    }
}
