//! Finds out who on this machine has opened a TCP connection, by asking the kernel for the socket at its other end.
//!
//! The numbers are those of `linux/inet_diag.h`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirEntryExt;

use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use tokio::net::TcpStream;

const BY_FAMILY: u16 = 20;
const HEADER_BYTES: usize = 16;
/// Where an answer has the owner and the inode of the socket, and where its attributes begin.
const UID_AT: usize = HEADER_BYTES + 64;
const INODE_AT: usize = UID_AT + 4;
const ATTRIBUTES_AT: usize = INODE_AT + 4;
const CGROUP_ATTRIBUTE: u16 = 21;
/// The control groups of tasks and containers: their parent, and how their names begin. Only root creates groups there.
const TASK_GROUPS: [(&str, &str); 5] = [
    ("gantry", ""),
    ("docker", ""),
    ("system.slice", "gantry-"),
    ("system.slice", "docker-"),
    ("machine.slice", "libpod-"),
];

/// Whether a connection comes from another user of this machine than that of this process: not from root, and not from a task.
pub fn is_of_other_user(stream: &TcpStream) -> bool {
    let (Ok(own), Ok(peer)) = (stream.local_addr(), stream.peer_addr()) else { return true };
    match find_socket(peer, own) {
        Ok(Some(SocketOwner { uid, cgroup })) => {
            uid != 0 && uid != rustix::process::geteuid().as_raw() && !cgroup.is_some_and(is_task_group)
        }
        // A local client that has closed its socket after sending a request could be anybody.
        Ok(None) => peer.ip().to_canonical().is_loopback() || peer.ip() == own.ip(),
        // This kernel doesn't say.
        Err(_) => false,
    }
}

struct SocketOwner {
    uid: u32,
    cgroup: Option<u64>,
}

/// Returns the owner of the socket that connects `from` with `to`; `None` if no process has one.
fn find_socket(from: SocketAddr, to: SocketAddr) -> io::Result<Option<SocketOwner>> {
    let socket = net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    net::send(&socket, &request(from, to), SendFlags::empty())?;
    let mut answer = [0; 1024];
    let (length, _) = net::recv(&socket, &mut answer[..], RecvFlags::empty())?;
    let answer = &answer[..length];

    let number = |at: usize| Some(u32::from_ne_bytes(*answer.get(at..)?.first_chunk()?));
    let is_found = answer.get(4..6) == Some(&BY_FAMILY.to_ne_bytes()[..]);
    // If there is no such connection, the kernel answers with a listener on that port, which has no peer.
    let has_peer = answer.get(HEADER_BYTES + 6..HEADER_BYTES + 8) == Some(&to.port().to_be_bytes()[..]);
    let uid = number(UID_AT).filter(|_| is_found && has_peer && number(INODE_AT) != Some(0));
    Ok(uid.map(|uid| SocketOwner { uid, cgroup: cgroup_in(answer.get(ATTRIBUTES_AT..).unwrap_or_default()) }))
}

fn request(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let padded = |address: SocketAddr| match address.ip().to_canonical() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let family = if from.ip().to_canonical().is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let (tcp, all_states, any_interface, no_cookie) = (6, [0xff; 4], [0; 4], [0xff; 8]);
    let body = [
        &[family.as_raw() as u8, tcp, 0, 0][..],
        &all_states,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &padded(from),
        &padded(to),
        &any_interface,
        &no_cookie,
    ]
    .concat();
    let (length, is_request) = ((HEADER_BYTES + body.len()) as u32, 1_u16);
    [&length.to_ne_bytes()[..], &BY_FAMILY.to_ne_bytes(), &is_request.to_ne_bytes(), &[0; 8], &body].concat()
}

fn cgroup_in(mut attributes: &[u8]) -> Option<u64> {
    loop {
        let [a, b, c, d] = *attributes.first_chunk()?;
        if u16::from_ne_bytes([c, d]) == CGROUP_ATTRIBUTE {
            return Some(u64::from_ne_bytes(*attributes.get(4..)?.first_chunk()?));
        }
        attributes = attributes.get(usize::from(u16::from_ne_bytes([a, b])).max(4).next_multiple_of(4)..)?;
    }
}

fn is_task_group(id: u64) -> bool {
    let has_group = |root: &str, parent: &str, prefix: &str| {
        let mut groups = std::fs::read_dir(format!("{root}/{parent}")).into_iter().flatten().flatten();
        groups.any(|group| group.ino() == id && group.file_name().to_string_lossy().starts_with(prefix))
    };
    ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"]
        .iter()
        .any(|root| TASK_GROUPS.iter().any(|(parent, prefix)| has_group(root, parent, prefix)))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_client_is_known_for_as_long_as_it_has_its_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert!(!is_of_other_user(&accepted));
        drop(client);
        assert!(is_of_other_user(&accepted));
    }
}
