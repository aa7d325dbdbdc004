//! Questions to the kernel's netfilter, over netlink. `nft` reads every element before it lists a rule, and conntrack would
//! need a further program. The numbers are those of `linux/netfilter/nfnetlink_conntrack.h` and `nf_tables.h`.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use rustix::net::netlink::NETFILTER;
use system::netlink::{self, NESTED, attribute, find};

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
/// The attribute that limits a dump of flows, and its flags (`nf_internals.h`). Kernels before 5.8 ignore it.
const FILTER: u16 = 25;
const BY_DESTINATION: u32 = 1 << 1;
const BY_PROTOCOL: u32 = 1 << 3;

/// Returns the number of rules in an IPv4 table; 0 if there is none.
pub(super) fn count_rules(table: &str) -> io::Result<usize> {
    count_rules_in(libc::AF_INET as u8, table)
}

/// The same for a table of any family.
pub(super) fn count_rules_in(family: u8, table: &str) -> io::Result<usize> {
    let body = [vec![family, 0, 0, 0], attribute(RULE_TABLE, format!("{table}\0").as_bytes())].concat();
    let mut count = 0;
    netlink::request(Some(NETFILTER), GET_RULES, libc::NLM_F_DUMP, &body, |_| count += 1)?;
    Ok(count)
}

/// Forgets the UDP flows for which `is_stale` holds, given the address that was called and the one that answers. Otherwise a flow
/// keeps its destination for as long as its sender goes on. With `to`, the kernel lists only the flows to that address.
pub(super) fn forget_udp_flows(
    to: Option<Ipv4Addr>,
    is_stale: impl Fn(SocketAddrV4, SocketAddrV4) -> bool,
) -> io::Result<()> {
    let mut stale = Vec::new();
    each_flow(libc::IPPROTO_UDP, to, |original, [_, called, backend]| {
        if is_stale(called, backend) {
            stale.push(attribute(ORIGINAL | NESTED, original));
        }
    })?;
    stale.iter().try_for_each(|flow| request(DELETE_FLOW, libc::NLM_F_ACK, flow, |_| ()))
}

/// Passes on each flow of a protocol: its original direction as the kernel describes it, the caller, the address that was called,
/// and the one that answers.
pub(super) fn each_flow(
    protocol: i32,
    to: Option<Ipv4Addr>,
    mut on_flow: impl FnMut(&[u8], [SocketAddrV4; 3]),
) -> io::Result<()> {
    let mut tuple = attribute(PORTS | NESTED, &attribute(1, &[protocol as u8]));
    tuple.extend(to.iter().flat_map(|to| attribute(ADDRESSES | NESTED, &attribute(2, &to.octets()))));
    let flags = attribute(ORIGINAL, &(BY_PROTOCOL | to.map_or(0, |_| BY_DESTINATION)).to_ne_bytes());
    let filter = [attribute(ORIGINAL | NESTED, &tuple), attribute(FILTER | NESTED, &flags)].concat();
    request(GET_FLOWS, libc::NLM_F_DUMP, &filter, |flow| {
        if let (Some(original), Some(reply)) = (find(flow, ORIGINAL), find(flow, REPLY))
            && let (Some([caller, called]), Some([backend, _])) =
                (ends(original, protocol), ends(reply, protocol))
        {
            on_flow(original, [caller, called, backend]);
        }
    })
}

/// Returns the source and the destination of one direction of a flow, if it has this protocol.
fn ends(direction: &[u8], protocol: i32) -> Option<[SocketAddrV4; 2]> {
    let (addresses, ports) = (find(direction, ADDRESSES)?, find(direction, PORTS)?);
    find(ports, 1).filter(|found| *found == [protocol as u8])?;
    let end = |number: u16| {
        let address = Ipv4Addr::from(<[u8; 4]>::try_from(find(addresses, number)?).ok()?);
        Some(SocketAddrV4::new(address, u16::from_be_bytes(find(ports, number + 1)?.try_into().ok()?)))
    };
    Some([end(1)?, end(2)?])
}

/// Sends a request about IPv4, and passes on the attributes of each answer.
fn request(kind: u16, flags: i32, attributes: &[u8], mut on_answer: impl FnMut(&[u8])) -> io::Result<()> {
    let header = [libc::AF_INET as u8, 0, 0, 0];
    netlink::request(Some(NETFILTER), kind, flags, &[&header, attributes].concat(), |answer| {
        on_answer(answer.get(header.len()..).unwrap_or_default());
    })
}
