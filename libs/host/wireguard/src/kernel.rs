//! Interfaces of the kernel's module. The messages are described in `linux/wireguard.h`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, UNIX_EPOCH};

use ipnet::Ipv4Net;
use system::netlink::{self, attribute, attributes, field, nested, text};

use crate::config::{HandshakeAges, KEEPALIVE_SECONDS, TunnelConfig, TunnelPeer};
use crate::udp;

/// Headers of generic netlink: the command, the version and two unused bytes.
const GET_FAMILY: [u8; 4] = [libc::CTRL_CMD_GETFAMILY as u8, 1, 0, 0];
const GET_DEVICE: [u8; 4] = [0, 1, 0, 0];
const SET_DEVICE: [u8; 4] = [1, 1, 0, 0];

const DEVICE_NAME: u16 = 2;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_PUBLIC_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_LAST_HANDSHAKE: u16 = 6;
const PEER_SUBNETS: u16 = 9;
const SUBNET_FAMILY: u16 = 1;
const SUBNET_ADDRESS: u16 = 2;
const SUBNET_PREFIX: u16 = 3;
const REMOVE_PEER: u32 = 1;
const REPLACE_SUBNETS: u32 = 2;

/// How long a session lasts after its handshake (`REJECT_AFTER_TIME`).
const SESSION_AGE_MAX: Duration = Duration::from_secs(180);
/// An attribute holds 64 KiB, and a peer takes up to 120 bytes.
const PEERS_PER_MESSAGE: usize = 256;

/// Makes the interface match the configuration. Returns false, without a change, if the kernel has no module or the interface is
/// of another kind.
pub(crate) fn ensure(interface: &str, config: &TunnelConfig) -> io::Result<bool> {
    let Some(module) = KernelModule::find()? else { return Ok(false) };
    let found = match module.read(interface) {
        Ok(device) => Some(device),
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => None,
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => return Ok(false),
        Err(error) => return Err(error),
    };
    // The kernel binds the port only when the link goes up, and its error would not name it.
    if found.as_ref().is_none_or(|device| device.port != config.port) {
        udp::bind(config.port)?;
    }
    if found.is_none() {
        let kind = nested(libc::IFLA_LINKINFO, &[text(libc::IFLA_INFO_KIND, "wireguard")]);
        change_link(interface, libc::RTM_NEWLINK, libc::NLM_F_CREATE | libc::NLM_F_EXCL, &kind)?;
    }
    for change in found.unwrap_or_default().changes(config) {
        module.request(SET_DEVICE, 0, interface, &change)?;
    }
    Ok(true)
}

/// Returns the handshakes of an interface, or nothing if it is not one of the module.
pub(crate) fn handshakes(interface: &str) -> io::Result<Option<HandshakeAges>> {
    let Some(module) = KernelModule::find()? else { return Ok(None) };
    let device = match module.read(interface) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENODEV | libc::EOPNOTSUPP)) => {
            return Ok(None);
        }
        device => device?,
    };
    let age = |time: Duration| (UNIX_EPOCH + time).elapsed().unwrap_or_default();
    Ok(Some(device.peers.into_iter().map(|(key, peer)| (key, peer.last_handshake.map(age))).collect()))
}

/// Deletes an interface of any kind, if it exists.
pub(crate) fn delete_link(interface: &str) -> io::Result<()> {
    // Looking needs no privilege, so there is no error where there is nothing to do.
    let found = change_link(interface, libc::RTM_GETLINK, 0, &[]);
    match found.and_then(|()| change_link(interface, libc::RTM_DELLINK, 0, &[])) {
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
        result => result,
    }
}

fn change_link(interface: &str, kind: u16, flags: i32, more: &[u8]) -> io::Result<()> {
    // An empty `ifinfomsg` comes first.
    let body = [&[0; 16][..], &text(libc::IFLA_IFNAME, interface), more].concat();
    answers(&netlink::open(None)?, kind, flags, &body).map(drop)
}

/// Sends a request, and returns the messages of the answer without their headers.
fn answers(socket: &OwnedFd, kind: u16, flags: i32, body: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let mut messages = Vec::new();
    let request = netlink::message(kind, flags | libc::NLM_F_ACK, body);
    netlink::exchange(socket, &request, |message| messages.push(message.to_vec()))?;
    Ok(messages)
}

/// Returns the value of an attribute; it is empty if there is none.
fn find(bytes: &[u8], kind: u16) -> &[u8] {
    netlink::find(bytes, kind).unwrap_or_default()
}

struct KernelModule {
    socket: OwnedFd,
    family: u16,
}

impl KernelModule {
    /// Looks for the module, which makes the kernel load it if it can.
    fn find() -> io::Result<Option<Self>> {
        let socket = netlink::open(Some(rustix::net::netlink::GENERIC))?;
        let body = [&GET_FAMILY[..], &text(libc::CTRL_ATTR_FAMILY_NAME as u16, "wireguard")].concat();
        let answer = match answers(&socket, libc::GENL_ID_CTRL as u16, 0, &body) {
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => return Ok(None),
            answer => answer?.concat(),
        };
        let id = find(answer.get(GET_FAMILY.len()..).unwrap_or_default(), libc::CTRL_ATTR_FAMILY_ID as u16);
        Ok(Some(Self { socket, family: u16::from_ne_bytes(field(id, 0).ok_or(io::ErrorKind::InvalidData)?) }))
    }

    fn request(&self, header: [u8; 4], flags: i32, interface: &str, more: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        answers(
            &self.socket,
            self.family,
            flags,
            &[&header[..], &text(DEVICE_NAME, interface), more].concat(),
        )
    }

    fn read(&self, interface: &str) -> io::Result<KernelDevice> {
        let mut device = KernelDevice::default();
        for message in self.request(GET_DEVICE, libc::NLM_F_DUMP, interface, &[])? {
            device.add(message.get(GET_DEVICE.len()..).unwrap_or_default());
        }
        Ok(device)
    }
}

/// An interface as the kernel reports it.
#[derive(Default)]
struct KernelDevice {
    public_key: Option<[u8; 32]>,
    port: u16,
    peers: BTreeMap<[u8; 32], KernelPeer>,
}

#[derive(Default)]
struct KernelPeer {
    /// A `sockaddr`.
    endpoint: Vec<u8>,
    /// Those of IPv6 are `None`.
    subnets: Vec<Option<Ipv4Net>>,
    /// Since 1970.
    last_handshake: Option<Duration>,
    has_keepalive: bool,
}

impl KernelDevice {
    /// Adds a message of a dump. The device and its peers may continue in the next one, which leaves out what was said.
    fn add(&mut self, message: &[u8]) {
        self.public_key = field(find(message, DEVICE_PUBLIC_KEY), 0).or(self.public_key);
        self.port = field(find(message, DEVICE_PORT), 0).map_or(self.port, u16::from_ne_bytes);
        for (_, part) in attributes(find(message, DEVICE_PEERS)) {
            let Some(key) = field(find(part, PEER_PUBLIC_KEY), 0) else { continue };
            let peer = self.peers.entry(key).or_default();
            peer.endpoint.extend(find(part, PEER_ENDPOINT));
            peer.subnets.extend(attributes(find(part, PEER_SUBNETS)).map(|(_, subnet)| {
                let address: [u8; 4] = find(subnet, SUBNET_ADDRESS).try_into().ok()?;
                Ipv4Net::new(address.into(), *find(subnet, SUBNET_PREFIX).first()?).ok()
            }));
            peer.has_keepalive |=
                field(find(part, PEER_KEEPALIVE), 0).is_some_and(|seconds| seconds != [0; 2]);
            let time = find(part, PEER_LAST_HANDSHAKE);
            let [seconds, nanos] = [0, 8].map(|offset| field(time, offset).map_or(0, u64::from_ne_bytes));
            if seconds != 0 {
                peer.last_handshake = Some(Duration::new(seconds, nanos as u32));
            }
        }
    }

    /// Returns the attributes of the messages that make the interface match. They leave unchanged peers alone.
    fn changes(mut self, config: &TunnelConfig) -> Vec<Vec<u8>> {
        let mut messages = Vec::new();
        if self.public_key != Some(config.private_key.public()) || self.port != config.port {
            let key = attribute(DEVICE_PRIVATE_KEY, &config.private_key.to_bytes());
            messages.push([key, attribute(DEVICE_PORT, &config.port.to_ne_bytes())].concat());
        }
        let change = |peer: &TunnelPeer| {
            let found = self.peers.remove(&peer.public_key).unwrap_or_default();
            let is_recent = |time| (UNIX_EPOCH + time).elapsed().unwrap_or_default() < SESSION_AGE_MAX;
            // The kernel follows a peer to the address from which it sends. A new port is new on all machines.
            let has_session = found.last_handshake.is_some_and(is_recent) && self.port == config.port;
            let is_same = found.subnets == [Some(peer.subnet)]
                && found.has_keepalive == has_session
                && (has_session || found.endpoint == sockaddr(peer.endpoint));
            (!is_same).then(|| set_peer(peer, has_session))
        };
        let changed: Vec<_> = config.peers.iter().filter_map(change).collect();
        let remove = |key: &[u8; 32]| {
            nested(0, &[attribute(PEER_PUBLIC_KEY, key), attribute(PEER_FLAGS, &REMOVE_PEER.to_ne_bytes())])
        };
        let peers: Vec<_> = self.peers.keys().map(remove).chain(changed).collect();
        messages.extend(peers.chunks(PEERS_PER_MESSAGE).map(|part| nested(DEVICE_PEERS, part)));
        messages
    }
}

fn set_peer(peer: &TunnelPeer, has_session: bool) -> Vec<u8> {
    let subnet = [
        attribute(SUBNET_FAMILY, &(libc::AF_INET as u16).to_ne_bytes()),
        attribute(SUBNET_ADDRESS, &peer.subnet.addr().octets()),
        attribute(SUBNET_PREFIX, &[peer.subnet.prefix_len()]),
    ];
    let parts = [
        attribute(PEER_PUBLIC_KEY, &peer.public_key),
        attribute(PEER_FLAGS, &REPLACE_SUBNETS.to_ne_bytes()),
        if has_session { Vec::new() } else { attribute(PEER_ENDPOINT, &sockaddr(peer.endpoint)) },
        attribute(PEER_KEEPALIVE, &(u16::from(has_session) * KEEPALIVE_SECONDS).to_ne_bytes()),
        nested(PEER_SUBNETS, &[nested(0, &subnet)]),
    ];
    nested(0, &parts)
}

/// Returns a `sockaddr_in` or a `sockaddr_in6`.
fn sockaddr(address: SocketAddr) -> Vec<u8> {
    let (family, rest) = match address.ip() {
        IpAddr::V4(ip) => (libc::AF_INET, [&ip.octets()[..], &[0; 8]].concat()),
        IpAddr::V6(ip) => (libc::AF_INET6, [&[0; 4][..], &ip.octets(), &[0; 4]].concat()),
    };
    [&(family as u16).to_ne_bytes()[..], &address.port().to_be_bytes(), &rest].concat()
}
