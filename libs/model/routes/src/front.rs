//! The proxies in front of the ingresses, whose word about a client is believed.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Who may name the client of a connection or a request. By default nobody may.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct FrontProxies {
    /// The networks whose `X-Forwarded-For` and `X-Forwarded-Proto` count.
    pub trusted: Vec<IpNet>,
    /// The networks whose TCP connections begin with a header of the PROXY protocol.
    pub proxy_protocol: Vec<IpNet>,
}

impl FrontProxies {
    /// Whether clients connect to the ingresses themselves.
    pub fn is_empty(&self) -> bool {
        self.trusted.is_empty() && self.proxy_protocol.is_empty()
    }

    /// Whether the forwarded headers of a peer count.
    pub fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted.iter().any(|network| network.contains(&peer.to_canonical()))
    }

    /// Whether a peer has to send the PROXY protocol.
    pub fn expects_header_from(&self, peer: IpAddr) -> bool {
        self.proxy_protocol.iter().any(|network| network.contains(&peer.to_canonical()))
    }

    /// Returns the client of a request from `peer` with these lines of `X-Forwarded-For`. Each proxy appends its own peer, so
    /// whatever is left of the last untrusted address may be the client's invention.
    pub fn client<'a>(&self, peer: IpAddr, lines: impl DoubleEndedIterator<Item = &'a [u8]>) -> IpAddr {
        let mut hops = lines.rev().flat_map(|line| line.rsplit(|byte| *byte == b','));
        let mut client = peer;
        while self.trusts(client)
            && let Some(hop) = hops.next()
        {
            let hop = std::str::from_utf8(hop).unwrap_or_default().trim();
            // Azure's gateway adds the port. A client that is `unknown` must not pass an allow list as its proxy.
            let address = hop.parse().or_else(|_| hop.parse().map(|address: SocketAddr| address.ip()));
            let Ok(address) = address else { return IpAddr::from([0; 4]) };
            client = address.to_canonical();
        }
        client
    }
}
