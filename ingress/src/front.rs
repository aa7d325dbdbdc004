//! Who has sent a request, also if it has come through a trusted proxy.

use std::net::IpAddr;

use hyper::header::{HeaderMap, HeaderValue};
use routes::FrontProxies;

use crate::peer::{Downstream, Entrance};

/// The client of one request. A proxy sends those of many clients over one connection.
pub struct Visitor {
    pub ip: IpAddr,
    pub is_https: bool,
    pub ip_header: HeaderValue,
    /// The port that the client has called.
    pub port_header: HeaderValue,
}

impl Visitor {
    pub fn of(front: &FrontProxies, peer: &Downstream, headers: &HeaderMap) -> Self {
        let mut visitor = Self {
            ip: peer.ip,
            is_https: peer.entrance == Entrance::Https,
            ip_header: peer.ip_header.clone(),
            port_header: peer.port_header.clone(),
        };
        if !front.trusts(peer.ip) {
            return visitor;
        }
        visitor.ip =
            front.client(peer.ip, headers.get_all("x-forwarded-for").iter().map(HeaderValue::as_bytes));
        visitor.ip_header = HeaderValue::try_from(visitor.ip.to_string()).expect("an address is ASCII");
        // A proxy that adds a line leaves the client's before it. Within a line, the outermost proxy comes first.
        let value = |name: &str| {
            Some(headers.get_all(name).iter().next_back()?.to_str().ok()?.split(',').next()?.trim())
        };
        if let Some(scheme) = value("x-forwarded-proto") {
            visitor.is_https = scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("wss");
            let port = value("x-forwarded-port").and_then(|port| port.parse::<u16>().ok());
            visitor.port_header = port.unwrap_or(if visitor.is_https { 443 } else { 80 }).into();
        }
        visitor
    }
}
