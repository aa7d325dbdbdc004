//! The names of service addresses, for machines that ask the masters. Short names are only known to the resolvers of agents.

use std::net::IpAddr;
use std::sync::Arc;

use dns::{NetworkName, NetworkNames};
use spec::app::cluster_network::SERVICE_DOMAIN;
use state::AddressName;

use crate::context::MasterContext;

/// Answers from the state of this master.
pub struct ServiceNames(pub Arc<MasterContext>);

impl NetworkNames for ServiceNames {
    fn find(&self, name: &str, _client: IpAddr) -> NetworkName {
        let Some(name) = name.strip_suffix(SERVICE_DOMAIN).and_then(|name| name.strip_suffix('.')) else {
            return NetworkName::Other;
        };
        let Some(network) = self.0.state().network.clone() else { return NetworkName::Other };
        let assigned = network.addresses.get(&AddressName::Service(name.to_owned()));
        assigned.map_or(NetworkName::Missing, |it| NetworkName::Address(it.address))
    }
}
