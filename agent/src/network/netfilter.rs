//! Two questions to the kernel's netfilter, over netlink. `nft` reads every element before it lists a rule, and conntrack would
//! need a further program. The numbers are those of `linux/netfilter/nfnetlink_conntrack.h` and `nf_tables.h`.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

/// Kinds of messages: the subsystem, and the request in it.
const GET_FLOWS: u16 = 1 << 8 | 1;
const DELETE_FLOW: u16 = 1 << 8 | 2;
const GET_RULES: u16 = 10 << 8 | 7;
/// Attributes of a flow, of one of its directions, and of a rule.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const ADDRESSES: u16 = 1;
const PORTS: u16 = 2;
const RULE_TABLE: u16 = 1;
const NESTED: u16 = 0x8000;
/// The netlink header, and that of netfilter.
const HEADER_BYTES: usize = 16 + 4;

/// Returns the number of rules in an IPv4 table; 0 if there is none.
pub(super) fn count_rules(table: &str) -> io::Result<usize> {
    let (mut count, name) = (0, attribute(RULE_TABLE, format!("{table}\0").as_bytes()));
    request(GET_RULES, libc::NLM_F_DUMP, &name, |_| count += 1)?;
    Ok(count)
}

/// Forgets the UDP flows for which `is_stale` holds, given the address that was called and the one that answers. Otherwise a flow
/// keeps its destination for as long as its sender goes on.
pub(super) fn forget_udp_flows(is_stale: impl Fn(SocketAddrV4, SocketAddrV4) -> bool) -> io::Result<()> {
    let mut stale = Vec::new();
    request(GET_FLOWS, libc::NLM_F_DUMP, &[], |flow| {
        if let (Some(original), Some(reply)) = (find(flow, ORIGINAL), find(flow, REPLY))
            && let (Some([_, called]), Some([backend, _])) = (udp_ends(original), udp_ends(reply))
            && is_stale(called, backend)
        {
            stale.push(attribute(ORIGINAL | NESTED, original));
        }
    })?;
    stale.iter().try_for_each(|flow| request(DELETE_FLOW, libc::NLM_F_ACK, flow, |_| ()))
}

/// Returns the source and the destination of one direction of a UDP flow.
fn udp_ends(direction: &[u8]) -> Option<[SocketAddrV4; 2]> {
    let (addresses, ports) = (find(direction, ADDRESSES)?, find(direction, PORTS)?);
    find(ports, 1).filter(|protocol| *protocol == [libc::IPPROTO_UDP as u8])?;
    let end = |number: u16| {
        let address = Ipv4Addr::from(<[u8; 4]>::try_from(find(addresses, number)?).ok()?);
        Some(SocketAddrV4::new(address, u16::from_be_bytes(find(ports, number + 1)?.try_into().ok()?)))
    };
    Some([end(1)?, end(2)?])
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(4 + value.len() as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Returns the value of an attribute.
fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let [a, b, c, d] = *attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) & !NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Sends a request about IPv4, and passes on the attributes of each answer. It is no error if its subject does not exist.
fn request(kind: u16, flags: i32, attributes: &[u8], mut on_answer: impl FnMut(&[u8])) -> io::Result<()> {
    let socket = net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(netlink::NETFILTER),
    )?;
    let (length, flags) = ((HEADER_BYTES + attributes.len()) as u32, (flags | libc::NLM_F_REQUEST) as u16);
    let family = [libc::AF_INET as u8, 0, 0, 0];
    let message =
        [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], &family, attributes];
    net::send(&socket, &message.concat(), SendFlags::empty())?;
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let (received, _) = net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..received];
        while let Some(&[a, b, c, d, e, f, .., w, x, y, z]) = rest.first_chunk::<HEADER_BYTES>() {
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            if [libc::NLMSG_DONE, libc::NLMSG_ERROR].contains(&u16::from_ne_bytes([e, f]).into()) {
                return match -i32::from_ne_bytes([w, x, y, z]) {
                    0 | libc::ENOENT => Ok(()),
                    code => Err(io::Error::from_raw_os_error(code)),
                };
            }
            on_answer(rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
