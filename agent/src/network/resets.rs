//! Resets the TCP connections to tasks that were given up with their machine, and to former primaries. Nothing else tells a client
//! that waits for an answer, and one that sends finds out after a quarter of an hour. The messages are those of `linux/inet_diag.h`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::net::netlink::SOCK_DIAG;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use spec::wire::network::NetworkTable;
use system::netlink;
use tracing::{info, warn};

use super::{netfilter, on_own_thread};
use crate::task::Runtime;

const LIST_SOCKETS: u16 = 20;
const DESTROY_SOCKET: u16 = 21;
/// The states of a socket that waits for its peer: `ESTABLISHED`, `SYN_SENT` and `FIN_WAIT1`.
const WAITING: u32 = 1 << 1 | 1 << 2 | 1 << 4;
/// The ports and addresses of a socket, its interface, and a number that no other socket has.
type SocketId = [u8; 48];
/// The address of a socket, and that of its peer.
pub(super) type Ends = [SocketAddrV4; 2];

/// Resets the connections, of this machine and of the agent's containers, to what `now` has given up since `before`.
pub(super) async fn run(before: Arc<NetworkTable>, now: Arc<NetworkTable>, docker: Option<Arc<dyn Runtime>>) {
    reset_chosen(docker, move || {
        let mut flows = BTreeSet::new();
        netfilter::each_flow(libc::IPPROTO_TCP, None, |_, [caller, called, backend]| {
            // A socket knows only the service address that it has called.
            if now.settings.services().contains(called.ip()) && is_gone(&before, &now, backend) {
                flows.insert([caller, called]);
            }
            // The caller may be outside the cluster, so both ends are reset. What a former primary has called itself stays open.
            if now.has_deposed(backend) && !before.has_deposed(backend) {
                flows.extend([[caller, called], [backend, caller]]);
            }
        })?;
        Ok(move |ends @ [_, peer]: Ends| {
            flows.contains(&ends) || now.settings.pool.contains(peer.ip()) && is_gone(&before, &now, peer)
        })
    })
    .await;
}

fn is_gone(before: &NetworkTable, now: &NetworkTable, peer: SocketAddrV4) -> bool {
    now.has_given_up(peer) && !before.has_given_up(peer)
}

/// Resets the sockets, of this machine and of the agent's containers, that pass the test which `choose` returns. That may block.
pub(super) async fn reset_chosen<F: Fn(Ends) -> bool>(
    docker: Option<Arc<dyn Runtime>>,
    choose: impl FnOnce() -> io::Result<F> + Send + 'static,
) {
    let namespaces = match docker {
        Some(docker) => docker.network_namespaces().await,
        None => Vec::new(),
    };
    match on_own_thread(move || reset_all(&choose()?, &namespaces)).await {
        Ok(0) => {}
        Ok(count) => info!(count, "connections to lost tasks or former primaries were reset"),
        Err(error) => warn!(%error, "connections to lost tasks or former primaries were not reset"),
    }
}

/// Leaves the thread in the last of the namespaces.
fn reset_all(is_stale: &impl Fn(Ends) -> bool, namespaces: &[PathBuf]) -> io::Result<usize> {
    let mut count = reset(is_stale)?;
    // A container may have ended meanwhile.
    for namespace in namespaces.iter().filter_map(|path| File::open(path).ok()) {
        if move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).is_ok() {
            count += reset(is_stale)?;
        }
    }
    Ok(count)
}

/// Resets the sockets of this namespace for whose own address and peer `is_stale` holds, and returns their number.
fn reset(is_stale: impl Fn(Ends) -> bool) -> io::Result<usize> {
    let request = |family: u8, id: &SocketId| {
        [&[family, libc::IPPROTO_TCP as u8, 0, 0][..], &WAITING.to_ne_bytes(), id].concat()
    };
    let mut stale = Vec::new();
    for family in [libc::AF_INET as u8, libc::AF_INET6 as u8] {
        netlink::request(
            Some(SOCK_DIAG),
            LIST_SOCKETS,
            libc::NLM_F_DUMP,
            &request(family, &[0; _]),
            |socket| {
                let id = socket.get(4..).and_then(<[u8]>::first_chunk);
                stale.extend(
                    id.filter(|id| ends(family, id).is_some_and(&is_stale)).map(|id| request(family, id)),
                );
            },
        )?;
    }
    for socket in &stale {
        netlink::request(Some(SOCK_DIAG), DESTROY_SOCKET, libc::NLM_F_ACK, socket, |_| ())?;
    }
    Ok(stale.len())
}

/// Java and Go speak IPv4 through sockets for IPv6.
fn ends(family: u8, id: &SocketId) -> Option<Ends> {
    let end = |nth: usize| {
        let address = &id[4 + 16 * nth..];
        let ip = match i32::from(family) {
            libc::AF_INET => Ipv4Addr::from(*address.first_chunk::<4>()?),
            _ => Ipv6Addr::from(*address.first_chunk::<16>()?).to_ipv4_mapped()?,
        };
        Some(SocketAddrV4::new(ip, u16::from_be_bytes([id[2 * nth], id[2 * nth + 1]])))
    };
    Some([end(0)?, end(1)?])
}
