//! Throughput of one TCP connection through the userspace tunnel, beside `wireguard-go`.
//!
//! Each tunnel joins two network namespaces of its own. Both of its ends share the processors with the sender and the receiver.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use harness::{Daemon, NetNamespace, WireguardGo, cargo};
use wireguard::{PrivateKey, Tunnel, TunnelConfig, TunnelPeer};

use crate::{measured_programs, median};

const INTERFACE: &str = "wg-bench";
const PORT: u16 = 51820;
const ROUNDS: usize = 5;
const ROUND_TIME: Duration = Duration::from_secs(3);
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// Prints the throughput of both tunnels, and returns whether Gantry's is at least equal.
pub(super) fn run() -> anyhow::Result<bool> {
    let dir = cargo::scratch_dir("bench-tunnel")?;
    let (ours, theirs) = (TunnelEnds::new(&dir, false)?, TunnelEnds::new(&dir, true)?);
    let rounds: Vec<[f64; 2]> = (0..ROUNDS)
        .map(|_| Ok([ours.megabits_per_second()?, theirs.megabits_per_second()?]))
        .collect::<anyhow::Result<_>>()?;
    let [gantry, go] = [0, 1].map(|at| median(rounds.iter().map(|round| round[at]).collect()));
    let ratio = median(rounds.iter().map(|[gantry, go]| gantry / go).collect());
    println!("wireguard-go     {go:6.0} Mbit/s");
    println!("userspace tunnel {gantry:6.0} Mbit/s, {ratio:.2} of wireguard-go");
    drop((ours, theirs));
    std::fs::remove_dir_all(&dir)?;
    Ok(ratio >= 1.0)
}

/// Two namespaces, with the addresses 10.9.0.1 and 10.9.1.1 in their tunnel.
struct TunnelEnds {
    namespaces: [NetNamespace; 2],
    _processes: Vec<Daemon>,
}

impl TunnelEnds {
    fn new(dir: &Path, is_go: bool) -> anyhow::Result<Self> {
        let namespaces = [NetNamespace::new()?, NetNamespace::new()?];
        namespaces[0].link("192.0.2.1/24", &namespaces[1], "192.0.2.2/24")?;
        let (keys, mut processes) = ([PrivateKey::generate(), PrivateKey::generate()], Vec::new());
        for (own, namespace) in namespaces.iter().enumerate() {
            let other = 1 - own;
            let peer = TunnelPeer {
                public_key: keys[other].public(),
                endpoint: format!("192.0.2.{}:{PORT}", other + 1).parse()?,
                subnet: format!("10.9.{other}.0/24").parse()?,
            };
            let config = TunnelConfig { private_key: keys[own].clone(), port: PORT, peers: vec![peer] };
            let start = if is_go { start_go } else { start_gantry };
            processes.push(start(namespace, &config, &dir.join(format!("{is_go}-{own}")))?);
            namespace.run(&format!("ip address add 10.9.{own}.1/16 dev {INTERFACE}"))?;
            namespace.run(&format!("ip link set {INTERFACE} mtu 1420 up"))?;
        }
        Ok(Self { namespaces, _processes: processes })
    }

    fn megabits_per_second(&self) -> anyhow::Result<f64> {
        let listener = self.namespaces[1].enter(|| TcpListener::bind((Ipv4Addr::new(10, 9, 1, 1), 0)))?;
        let address = listener.local_addr()?;
        let mut out = self.namespaces[0].enter(|| TcpStream::connect_timeout(&address, SILENCE_MAX))?;
        let (mut input, _) = listener.accept()?;
        out.set_write_timeout(Some(SILENCE_MAX))?;
        input.set_read_timeout(Some(SILENCE_MAX))?;
        let begun = Instant::now();
        let sender = std::thread::spawn(move || {
            let part = vec![1; 128 << 10];
            while begun.elapsed() < ROUND_TIME {
                out.write_all(&part)?;
            }
            std::io::Result::Ok(())
        });
        let (mut buffer, mut bytes) = (vec![0; 128 << 10], 0);
        while let count @ 1.. = input.read(&mut buffer)? {
            bytes += count;
        }
        let time = begun.elapsed();
        sender.join().expect("the sender does not panic")?;
        Ok(bytes as f64 * 8e-6 / time.as_secs_f64())
    }
}

/// Starts the process as a child, so that it is used even where the kernel has the module, and ends with the benchmark.
fn start_gantry(namespace: &NetNamespace, config: &TunnelConfig, file: &Path) -> anyhow::Result<Daemon> {
    let control_socket = file.with_extension("socket");
    let mut command = std::process::Command::new(measured_programs().join("clusterctl"));
    command.args(["wireguard-tunnel", INTERFACE]).arg(&control_socket);
    let mut process = namespace.enter(|| Daemon::start(&mut command, file))?;
    let tunnel = Tunnel { interface: INTERFACE.to_owned(), control_socket, command: Vec::new() };
    process.wait_until("the tunnel", || Ok(namespace.enter(|| tunnel.handshakes())?))?;
    namespace.enter(|| tunnel.ensure(config))?;
    Ok(process)
}

fn start_go(namespace: &NetNamespace, config: &TunnelConfig, file: &Path) -> anyhow::Result<Daemon> {
    let peer = &config.peers[0];
    let go = WireguardGo {
        interface: INTERFACE,
        private_key: config.private_key.to_bytes(),
        peer_key: peer.public_key,
        peer_endpoint: peer.endpoint,
        peer_subnet: peer.subnet.to_string(),
    };
    go.start(namespace, file)
}
