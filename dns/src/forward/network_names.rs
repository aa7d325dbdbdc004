//! Answers the names of the cluster network, which lie outside of the zone and may depend on who asks.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{RData, Record, RecordType};
use tokio::time::{Instant, sleep};

use crate::wire::answer::{self, ZoneAnswer};
use crate::wire::packet::{DnsTransport, Query};

/// An address lasts as long as its app, so this matters mostly for the addresses of single tasks.
pub const NETWORK_TTL_SECONDS: u32 = 5;
/// How long a query waits until its container is known, and how often it looks. glibc asks again after 5 s.
const WAIT_MAX: Duration = Duration::from_secs(4);
const WAIT_STEP: Duration = Duration::from_millis(10);

/// What a name means to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkName {
    /// It has this address.
    Address(Ipv4Addr),
    /// It has these.
    Addresses(Vec<Ipv4Addr>),
    /// It does not exist, and no other server is to be asked.
    Missing,
    /// That depends on the group of the container that asks, which has only just started.
    NotKnownYet,
    /// It is no name of the network.
    Other,
}

/// The names of the cluster network.
pub trait NetworkNames: Send + Sync {
    /// Looks up a name, which is in lower case and has no final dot.
    fn find(&self, name: &str, client: IpAddr) -> NetworkName;

    /// Whether the client is a container on the network.
    fn has_client(&self, _client: IpAddr) -> bool {
        false
    }
}

pub(crate) fn find(names: &dyn NetworkNames, query: &Query, client: IpAddr) -> NetworkName {
    names.find(query.name.to_ascii().to_ascii_lowercase().trim_end_matches('.'), client.to_canonical())
}

/// Like [`find`], but waits for the client to become known.
pub(crate) async fn find_soon(names: &dyn NetworkNames, query: &Query, client: IpAddr) -> NetworkName {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match find(names, query, client) {
            NetworkName::NotKnownYet if Instant::now() < deadline => sleep(WAIT_STEP).await,
            found => return found,
        }
    }
}

impl NetworkName {
    /// Returns the reply, if the name is one of the network.
    pub(crate) fn reply(self, query: &Query, via: DnsTransport) -> Option<Vec<u8>> {
        let found = match self {
            Self::Address(address) => return Self::Addresses(vec![address]).reply(query, via),
            Self::Addresses(addresses) if matches!(query.kind, RecordType::A | RecordType::ANY) => {
                let record = |address| {
                    Record::from_rdata(query.name.clone(), NETWORK_TTL_SECONDS, RData::A(A(address)))
                };
                ZoneAnswer::of(addresses.into_iter().map(record).collect())
            }
            Self::Addresses(_) => ZoneAnswer::of(Vec::new()),
            Self::Missing => ZoneAnswer::code(ResponseCode::NXDomain),
            Self::NotKnownYet | Self::Other => return None,
        };
        Some(answer::encode(query, &found, via))
    }
}
