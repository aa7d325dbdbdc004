//! Keys and peers.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use boringtun::x25519::{PublicKey, StaticSecret};
use ipnet::Ipv4Net;
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

/// Seconds between the packets that keep a NAT's mapping, which may last only 30. They begin with a peer's first session, so that
/// machines which never talk cost nothing.
pub(crate) const KEEPALIVE_SECONDS: u16 = 25;

/// The public key of each peer, with the age of its last handshake if there was one.
pub type HandshakeAges = Vec<([u8; 32], Option<Duration>)>;

/// The secret half of an X25519 key pair.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKey([u8; 32]);

impl PrivateKey {
    /// Returns a new random key.
    pub fn generate() -> Self {
        Self(ring::rand::generate(&SystemRandom::new()).expect("the system has random numbers").expose())
    }

    /// Returns the key that [`Self::to_bytes`] has given.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the key in the form to store.
    pub fn to_bytes(&self) -> [u8; 32] {
        self.0
    }

    /// Returns the key by which peers know the holder of this one.
    pub fn public(&self) -> [u8; 32] {
        PublicKey::from(&self.secret()).to_bytes()
    }

    pub(crate) fn secret(&self) -> StaticSecret {
        StaticSecret::from(self.0)
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

/// Another machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelPeer {
    /// Its public key.
    pub public_key: [u8; 32],
    /// The UDP address on which it listens. During a session it is answered at the address from which it sends, as behind NAT.
    pub endpoint: SocketAddr,
    /// The addresses behind it: packets for them go to it, and it may send from no others.
    pub subnet: Ipv4Net,
}

/// What an interface is to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelConfig {
    /// The key of this machine.
    pub private_key: PrivateKey,
    /// The UDP port to listen on, on all addresses.
    pub port: u16,
    /// The other machines. One with this machine's own key is ignored.
    pub peers: Vec<TunnelPeer>,
}

impl TunnelConfig {
    /// Returns the configuration in the form that the kernel reports back, or an error if it is ambiguous.
    pub(crate) fn checked(&self) -> io::Result<Self> {
        let invalid = |text: String| Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        if self.port == 0 {
            return invalid("the port of WireGuard must not be 0".to_owned());
        }
        let own = self.private_key.public();
        let mut peers = self.peers.clone();
        peers.retain(|peer| peer.public_key != own);
        for peer in &mut peers {
            peer.subnet = peer.subnet.trunc();
            peer.endpoint.set_ip(peer.endpoint.ip().to_canonical());
        }
        peers.sort_by_key(|peer| peer.subnet);
        if let Some([a, b]) = peers.array_windows().find(|[a, b]| a.subnet.contains(&b.subnet)) {
            return invalid(format!("the subnets {} and {} of two machines overlap", a.subnet, b.subnet));
        }
        let mut keys = HashSet::new();
        if let Some(peer) = peers.iter().find(|peer| !keys.insert(peer.public_key)) {
            return invalid(format!("the machine at {} has the key of another", peer.endpoint.ip()));
        }
        Ok(Self { private_key: self.private_key.clone(), port: self.port, peers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(key: u8, subnet: &str) -> TunnelPeer {
        let endpoint = "192.0.2.1:1".parse().unwrap();
        TunnelPeer { public_key: [key; 32], endpoint, subnet: subnet.parse().unwrap() }
    }

    #[test]
    fn an_ambiguous_configuration_is_refused() {
        let error = |port, peers: &[TunnelPeer]| {
            let config = TunnelConfig { private_key: PrivateKey::generate(), port, peers: peers.to_vec() };
            config.checked().unwrap_err().to_string()
        };
        assert!(error(0, &[]).contains("must not be 0"));
        let nested = [peer(1, "10.0.3.0/24"), peer(2, "10.1.0.0/24"), peer(3, "10.0.0.0/22")];
        assert!(error(1, &nested).contains("10.0.0.0/22 and 10.0.3.0/24"));
        assert!(error(1, &[peer(1, "10.0.0.0/24"), peer(1, "10.0.1.0/24")]).contains("key of another"));
    }

    #[test]
    fn the_own_machine_and_host_bits_are_left_out() {
        let private_key = PrivateKey::generate();
        let own = TunnelPeer { public_key: private_key.public(), ..peer(0, "10.0.0.0/24") };
        let config = TunnelConfig { private_key, port: 1, peers: vec![own, peer(1, "10.0.1.7/24")] };
        assert_eq!(config.checked().unwrap().peers, [peer(1, "10.0.1.0/24")]);
    }
}
