//! Lets several processes answer on one port: an agent and the standby process of its last run, or the agents of one
//! machine. The later process copies the open sockets of the earlier one, and both read from them.
//!
//! With `SO_REUSEPORT` every process of the same user can open a port beside the first one, and root in a container is the
//! same user as the agent. A task could get a part of the questions of all others in this way, and answer them. So
//! `SO_REUSEPORT` is only used where sockets cannot be copied: before Linux 5.6, or without the capability `SYS_PTRACE`.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::LazyLock;
use std::{fs, io};

use dns::shared_port;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};
use tokio::net::{TcpListener, UdpSocket};

use crate::runtimes::process::proc;

/// Number of the capability to copy open files of other processes.
const CAP_SYS_PTRACE: u32 = 19;

/// Whether this process can copy the sockets of others.
static CAN_COPY: LazyLock<bool> = LazyLock::new(|| {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bits = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let bits = bits.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok()).unwrap_or_default();
    (bits >> CAP_SYS_PTRACE) & 1 == 1 && copy_own_file().is_ok()
});

/// Fails if the kernel does not know the call.
fn copy_own_file() -> io::Result<OwnedFd> {
    let own = pidfd_open(getpid(), PidfdFlags::empty())?;
    Ok(pidfd_getfd(&own, own.as_raw_fd(), PidfdGetfdFlags::empty())?)
}

/// Lets a later process [`join`] these sockets.
pub(crate) fn offer(udp: &UdpSocket, tcp: &TcpListener) -> io::Result<()> {
    if *CAN_COPY { Ok(()) } else { shared_port::share(udp, tcp) }
}

/// Opens the sockets at an address that another process has [offered](offer). Without `holder`, that process is looked for
/// among all of the machine.
pub(crate) fn join(address: SocketAddr, holder: Option<Pid>) -> io::Result<(UdpSocket, TcpListener)> {
    // A process can always copy its own sockets.
    if !*CAN_COPY && holder != Some(getpid()) {
        return Ok((shared_port::join_udp(address)?, shared_port::join_tcp(address)?));
    }
    let holder = holder.or_else(|| holder_of(address)).ok_or(io::ErrorKind::AddrInUse)?;
    let process = pidfd_open(holder, PidfdFlags::empty())?;
    let sockets = open_files(holder).filter(|(_, target)| target.starts_with("socket:"));
    let copies = sockets
        .filter_map(|(number, _)| pidfd_getfd(&process, number, PidfdGetfdFlags::empty()).ok())
        .collect();
    shared_port::listening_at(address, copies)
}

/// Whether any process has a UDP socket at exactly this address.
pub(crate) fn is_open(address: SocketAddr) -> bool {
    udp_sockets(address).is_some_and(|list| inode_in(&list, address).is_some())
}

/// Returns the kernel's list of the UDP sockets of an address's family.
fn udp_sockets(address: SocketAddr) -> Option<String> {
    fs::read_to_string(if address.is_ipv4() { "/proc/net/udp" } else { "/proc/net/udp6" }).ok()
}

/// Returns the process that has the UDP socket at an address open.
fn holder_of(address: SocketAddr) -> Option<Pid> {
    let list = udp_sockets(address)?;
    let socket = format!("socket:[{}]", inode_in(&list, address)?);
    let mut processes = proc::all_processes().into_keys().filter_map(Pid::from_raw);
    processes.find(|process| open_files(*process).any(|(_, target)| target == socket))
}

/// Returns the inode of the socket at an address from the kernel's list. That has addresses as numbers of 32 bits, in the
/// machine's byte order.
fn inode_in(list: &str, address: SocketAddr) -> Option<&str> {
    let octets = match address.ip() {
        std::net::IpAddr::V4(ip) => ip.octets().to_vec(),
        std::net::IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let numbers = octets.chunks_exact(4).map(|part| u32::from_ne_bytes([part[0], part[1], part[2], part[3]]));
    let ip: String = numbers.map(|number| format!("{number:08X}")).collect();
    let listed = format!("{ip}:{:04X}", address.port());
    list.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields.get(9).copied().filter(|_| fields[1] == listed)
    })
}

/// Returns the numbers of the open files of a process, and what they are.
fn open_files(process: Pid) -> impl Iterator<Item = (RawFd, String)> {
    let entries = fs::read_dir(format!("/proc/{}/fd", process.as_raw_pid())).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?.into_os_string().into_string().ok()?;
        let number = entry.file_name().to_str()?.parse().ok()?;
        Some((number, target))
    })
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::AddrInUse;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_process_shares_a_port_only_by_copying_its_sockets() {
        assert!(*CAN_COPY, "run the tests as root, with SYS_PTRACE");
        // The kernel gives this port to no program, so it is free for both protocols.
        let address: SocketAddr = "127.9.8.3:53".parse().unwrap();
        let tcp = TcpListener::bind(address).await.unwrap();
        let udp = UdpSocket::bind(address).await.unwrap();
        offer(&udp, &tcp).unwrap();
        let assert_closed_to_others = || {
            assert_eq!(shared_port::join_udp(address).unwrap_err().kind(), AddrInUse);
            assert_eq!(shared_port::join_tcp(address).unwrap_err().kind(), AddrInUse);
        };
        assert_closed_to_others();
        let (udp_copy, tcp_copy) = join(address, None).unwrap();
        drop((udp, tcp));
        assert_closed_to_others();
        let client = UdpSocket::bind("127.9.8.3:0").await.unwrap();
        client.send_to(b"?", address).await.unwrap();
        assert_eq!(udp_copy.recv_from(&mut [0; 2]).await.unwrap().0, 1);
        let _client = TcpStream::connect(address).await.unwrap();
        tcp_copy.accept().await.unwrap();
    }

    #[test]
    fn sockets_are_found_in_the_list_of_the_kernel() {
        let line = |ip: [u8; 4], inode: u32| {
            let rest = "00000000:0000 07 00000000:00000000 00:00000000 00000000 0 0";
            format!("9: {:08X}:0035 {rest} {inode} 2 0 0\n", u32::from_ne_bytes(ip))
        };
        let header =
            "sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode\n";
        let list = [header.to_owned(), line([127, 0, 0, 1], 17), line([172, 17, 0, 1], 18)].concat();
        let inode = |text: &str| inode_in(&list, text.parse().unwrap());
        assert_eq!([inode("172.17.0.1:53"), inode("172.17.0.1:54")], [Some("18"), None]);
    }
}
