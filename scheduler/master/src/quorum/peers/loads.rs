//! Carries the load history from one master to another, on a connection of its own.

use std::io;

use base::time::Timestamp;

use super::Peers;
use super::connection::{HELLO_TIMEOUT, PeerConnection, REPLY_TIMEOUT};
use super::wire::{self, PeerHello, PeerReply, PeerRequest};

/// Several times the largest history.
const HISTORY_BYTES_MAX: usize = 256 << 20;

impl Peers {
    /// Returns the encoded history that the master `id` has after a time.
    pub(crate) async fn fetch_load(&self, id: u64, since: Timestamp) -> io::Result<Vec<u8>> {
        let address = self.address(id, 0).ok_or(io::ErrorKind::NotFound)?;
        let hello = PeerHello::Member { who: self.identity_for(Some(id)), purpose: PeerRequest::Load(since) };
        let (mut connection, reply) =
            PeerConnection::open(&self.cluster, address, &hello, REPLY_TIMEOUT).await?;
        if !matches!(reply, PeerReply::Welcome { .. }) || !connection.remote.caller.is_master(id) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let mut encoded = Vec::new();
        while let Some(chunk) = wire::decode_chunk(&connection.reader.next_within(HELLO_TIMEOUT).await?)? {
            encoded.extend_from_slice(chunk);
            if encoded.len() > HISTORY_BYTES_MAX {
                return Err(wire::invalid("the load history is too large"));
            }
        }
        Ok(encoded)
    }

    pub(super) async fn send_load(&self, since: Timestamp, mut connection: PeerConnection) -> io::Result<()> {
        let cluster = self.cluster.clone();
        let encoded = system::tasks::spawn_blocking(move || cluster.loads.encode(since)).await??;
        for chunk in encoded.chunks(wire::HELLO_BYTES_MAX / 2).map(Some).chain([None]) {
            connection.writer.write(&wire::encode_chunk(chunk)).await?;
        }
        Ok(())
    }
}
