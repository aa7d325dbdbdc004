//! The peers of the process: which one a packet belongs to, and what to send for it. `boringtun` speaks the protocol.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use boringtun::noise::errors::WireGuardError;
use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};

use crate::config::{HandshakeAges, KEEPALIVE_SECONDS, PrivateKey, TunnelPeer};

/// Handshakes a second beyond which senders must first prove their address with a cookie. 2,000 busy peers need 17.
const HANDSHAKES_PER_SECOND: u64 = 1000;
/// The number of a session is that of its peer, followed by this many bits.
const SESSION_BITS: u32 = 8;

/// Where packets go. Like any network, it may lose them.
pub(crate) trait PacketSink {
    fn to_network(&self, datagram: &[u8], address: SocketAddr);
    fn to_interface(&self, packet: &[u8]);
}

/// What lasts as long as a public key stays in the configuration.
#[derive(Default)]
struct PeerSessions {
    /// Created with the first packet: it takes kilobytes and a key exchange, and most pairs of machines never talk.
    protocol: Option<Box<Tunn>>,
    /// `protocol` forgets this when the session expires.
    last_handshake: Option<Instant>,
    /// The source of the peer's last authentic datagram, until the session expires.
    seen_at: Option<SocketAddr>,
}

impl PeerSessions {
    fn note_handshake(&mut self) {
        let age = self.protocol.as_ref().and_then(|protocol| protocol.time_since_last_handshake());
        self.last_handshake = age.and_then(|age| Instant::now().checked_sub(age)).or(self.last_handshake);
    }
}

struct KnownPeer {
    config: TunnelPeer,
    number: u32,
    sessions: Arc<Mutex<PeerSessions>>,
}

impl KnownPeer {
    fn lock(&self) -> MutexGuard<'_, PeerSessions> {
        self.sessions.lock().expect("a panic ends the process")
    }

    /// Passes on what the protocol has made, and returns whether that was a datagram. `seen_at` is that of its sessions.
    fn deliver(&self, result: &TunnResult, seen_at: Option<SocketAddr>, sink: &impl PacketSink) -> bool {
        match result {
            TunnResult::WriteToNetwork(datagram) => {
                sink.to_network(datagram, seen_at.unwrap_or(self.config.endpoint))
            }
            TunnResult::WriteToTunnelV4(packet, source) if self.config.subnet.contains(source) => {
                sink.to_interface(packet);
            }
            _ => {}
        }
        matches!(result, TunnResult::WriteToNetwork(_))
    }
}

/// The peers of one private key. Each `buffer` must be 32 bytes longer than the longest packet.
pub(crate) struct PeerTable {
    secret: StaticSecret,
    public: PublicKey,
    /// Counts handshakes before any work is spent on them.
    limiter: RateLimiter,
    /// The protocol of a peer would count them a second time.
    no_limiter: Arc<RateLimiter>,
    last_number: u32,
    by_key: HashMap<[u8; 32], Arc<KnownPeer>>,
    by_number: BTreeMap<u32, Arc<KnownPeer>>,
    by_subnet: BTreeMap<Ipv4Addr, Arc<KnownPeer>>,
    by_endpoint: HashMap<SocketAddr, Arc<KnownPeer>>,
}

impl PeerTable {
    pub(crate) fn new(key: &PrivateKey) -> Self {
        let public = PublicKey::from(key.public());
        Self {
            secret: key.secret(),
            public,
            limiter: RateLimiter::new(&public, HANDSHAKES_PER_SECOND),
            no_limiter: Arc::new(RateLimiter::new(&public, u64::MAX)),
            last_number: 0,
            by_key: HashMap::new(),
            by_number: BTreeMap::new(),
            by_subnet: BTreeMap::new(),
            by_endpoint: HashMap::new(),
        }
    }

    /// Replaces the peers, whose subnets do not overlap. Those whose keys stay keep their sessions.
    pub(crate) fn set_peers(&mut self, peers: &[TunnelPeer]) {
        let (old, used) = (std::mem::take(&mut self.by_key), std::mem::take(&mut self.by_number));
        self.by_subnet.clear();
        self.by_endpoint.clear();
        for config in peers {
            let (number, sessions) = match old.get(&config.public_key) {
                Some(peer) => {
                    peer.lock().seen_at.take_if(|_| peer.config.endpoint != config.endpoint);
                    (peer.number, peer.sessions.clone())
                }
                None => loop {
                    self.last_number = (self.last_number + 1) & (u32::MAX >> SESSION_BITS);
                    if !used.contains_key(&self.last_number) {
                        break (self.last_number, Arc::default());
                    }
                },
            };
            let peer = Arc::new(KnownPeer { config: config.clone(), number, sessions });
            self.by_key.insert(config.public_key, peer.clone());
            self.by_number.insert(number, peer.clone());
            self.by_subnet.insert(config.subnet.network(), peer.clone());
            self.by_endpoint.insert(config.endpoint, peer);
        }
    }

    fn protocol<'a>(&self, peer: &KnownPeer, sessions: &'a mut PeerSessions) -> &'a mut Tunn {
        sessions.protocol.get_or_insert_with(|| {
            let (key, limiter) = (peer.config.public_key.into(), Some(self.no_limiter.clone()));
            Box::new(Tunn::new(self.secret.clone(), key, None, Some(KEEPALIVE_SECONDS), peer.number, limiter))
        })
    }

    /// Encrypts a packet of the interface for the peer that has its destination.
    pub(crate) fn on_packet(&self, packet: &[u8], buffer: &mut [u8], sink: &impl PacketSink) {
        let Some(IpAddr::V4(destination)) = Tunn::dst_address(packet) else { return };
        if let Some((_, peer)) = self.by_subnet.range(..=destination).next_back()
            && peer.config.subnet.contains(&destination)
        {
            let (result, seen_at) = {
                let mut sessions = peer.lock();
                (self.protocol(peer, &mut sessions).encapsulate(packet, buffer), sessions.seen_at)
            };
            peer.deliver(&result, seen_at, sink);
        }
    }

    /// Handles a datagram from the network.
    pub(crate) fn on_datagram(
        &self,
        datagram: &[u8],
        from: SocketAddr,
        buffer: &mut [u8],
        sink: &impl PacketSink,
    ) {
        let packet = match self.limiter.verify_packet(Some(from.ip()), datagram, buffer) {
            Ok(packet) => packet,
            Err(TunnResult::WriteToNetwork(cookie)) => return sink.to_network(cookie, from),
            Err(_) => return,
        };
        let of_session = |session: u32| self.by_number.get(&(session >> SESSION_BITS));
        let peer = match &packet {
            Packet::HandshakeInit(first) => parse_handshake_anon(&self.secret, &self.public, first)
                .ok()
                .and_then(|half| self.by_key.get(&half.peer_static_public)),
            Packet::HandshakeResponse(response) => of_session(response.receiver_idx),
            Packet::PacketCookieReply(cookie) => of_session(cookie.receiver_idx),
            Packet::PacketData(data) => of_session(data.receiver_idx),
        };
        // Whoever has seen a handshake can answer it with a cookie.
        let source = Some(from).filter(|_| !matches!(packet, Packet::PacketCookieReply(_)));
        let is_accepted = peer.is_some_and(|peer| self.decrypt(peer, datagram, source, buffer, sink));
        // A peer that uses a session of an earlier process would take 15 seconds to give it up.
        if !is_accepted
            && matches!(packet, Packet::PacketData(_))
            && let Some(peer) = self.by_endpoint.get(&from)
        {
            let mut sessions = peer.lock();
            let protocol = self.protocol(peer, &mut sessions);
            if protocol.time_since_last_handshake().is_none() {
                peer.deliver(&protocol.format_handshake_initiation(buffer, false), None, sink);
            }
        }
    }

    /// Returns whether the datagram was the peer's. If so, the peer is answered at `source` from now on.
    fn decrypt(
        &self,
        peer: &KnownPeer,
        datagram: &[u8],
        source: Option<SocketAddr>,
        buffer: &mut [u8],
        sink: &impl PacketSink,
    ) -> bool {
        let mut sessions = peer.lock();
        let seen_at = source.or(sessions.seen_at);
        match self.protocol(peer, &mut sessions).decapsulate(None, datagram, buffer) {
            TunnResult::Err(_) => return false,
            // The kernel takes long over a packet, and the other direction need not wait for that.
            packet @ TunnResult::WriteToTunnelV4(..) => {
                drop(sessions);
                peer.deliver(&packet, seen_at, sink);
                sessions = peer.lock();
            }
            other => _ = peer.deliver(&other, seen_at, sink),
        }
        sessions.seen_at = seen_at;
        // Packets that have waited for this session go before new ones. A responder can use it only after the first data.
        let protocol = self.protocol(peer, &mut sessions);
        while protocol.time_since_last_handshake().is_some()
            && peer.deliver(&protocol.decapsulate(None, &[], buffer), seen_at, sink)
        {}
        true
    }

    /// Repeats handshakes, renews and expires sessions, and sends keepalives. It is due a few times a second.
    pub(crate) fn on_tick(&self, buffer: &mut [u8], sink: &impl PacketSink) {
        self.limiter.reset_count();
        for peer in self.by_number.values() {
            let mut sessions = peer.lock();
            sessions.note_handshake();
            if let Some(protocol) = &mut sessions.protocol {
                match protocol.update_timers(buffer) {
                    TunnResult::Err(WireGuardError::ConnectionExpired) => sessions.seen_at = None,
                    result => _ = peer.deliver(&result, sessions.seen_at, sink),
                }
            }
        }
    }

    pub(crate) fn handshakes(&self) -> HandshakeAges {
        let age = |peer: &Arc<KnownPeer>| {
            let mut sessions = peer.lock();
            sessions.note_handshake();
            (peer.config.public_key, sessions.last_handshake.map(|time| time.elapsed()))
        };
        self.by_number.values().map(age).collect()
    }
}
