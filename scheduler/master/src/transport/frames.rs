//! Reads the length-delimited frames of agents and masters, and bounds the memory of frames that have begun, over all
//! connections together, until the next one is read. Nothing here knows what a frame contains.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use system::connection_limits::{Activity, ConnectionLimits, ConnectionSlot, Limiter, WorkGuard};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::limits::{FRAMES_BYTES_MAX, FRAMES_PER_ADDRESS_BYTES_MAX};

/// Bytes of the length before each frame.
const HEAD_BYTES: usize = 4;
/// Frames up to this size take nothing of the budget: nearly all are smaller. An agent can have as much of them waiting for the
/// log, and one more, so those of all connections together take 128 MiB.
pub(crate) const SMALL_FRAME_BYTES: usize = 4 << 10;
/// Time that a frame has before its connection may be closed because another one needs the memory.
const FRAME_PATIENCE: Duration = Duration::from_secs(1);

/// The memory for frames that are being received on all connections of a kind.
#[derive(Clone, Debug)]
pub(crate) struct FrameBudget {
    /// One half, of which each address gets at most a small share: fewer addresses than there are shares leave some for others.
    shares: Arc<Limiter>,
    /// The other half, for frames that exceed the share of their address.
    common: Arc<Limiter>,
}

impl FrameBudget {
    pub fn new() -> Self {
        Self::with_limits(FRAMES_BYTES_MAX / 2, FRAMES_PER_ADDRESS_BYTES_MAX, FRAMES_BYTES_MAX / 2)
    }

    fn with_limits(shares: usize, per_address: usize, common: usize) -> Self {
        let limiter =
            |total, per_address, patience| Limiter::new(ConnectionLimits { total, per_address, patience });
        // A slow frame within its share takes nothing from others, so its connection stays.
        let shares = limiter(shares, per_address, Duration::MAX);
        Self { shares, common: limiter(common, common, FRAME_PATIENCE) }
    }

    /// Waits until there is room for a frame. Without an address only the total is limited.
    async fn admit(&self, address: Option<IpAddr>, activity: &Arc<Activity>, bytes: usize) -> ConnectionSlot {
        tokio::select! {
            biased;
            slot = self.shares.admit_when_free(address, activity, bytes) => slot,
            slot = self.common.admit_when_free(None, activity, bytes) => slot,
        }
    }
}

/// The reading half of a connection.
pub(crate) struct LimitedFrameReader<S> {
    stream: S,
    buffer: BytesMut,
    frame_bytes_max: usize,
    /// The address whose share of the budget is limited, unless the client is exempt.
    address: Option<IpAddr>,
    budget: FrameBudget,
    /// The part of the budget that the current frame takes.
    share: Option<(Arc<Activity>, ConnectionSlot)>,
    /// The part that the last frame still takes, until the next one is read: what it contains may wait for long.
    last_share: Option<(WorkGuard, ConnectionSlot)>,
    /// See [`Self::last_bytes`].
    last_bytes: usize,
}

impl<S: AsyncRead + Unpin> LimitedFrameReader<S> {
    /// Creates a reader for a client at `address`, with a buffer of `idle_bytes`.
    pub fn new(
        stream: S,
        address: IpAddr,
        budget: FrameBudget,
        idle_bytes: usize,
        frame_bytes_max: usize,
    ) -> Self {
        let buffer = BytesMut::with_capacity(idle_bytes);
        Self {
            stream,
            buffer,
            frame_bytes_max,
            address: Some(address),
            budget,
            share: None,
            last_share: None,
            last_bytes: 0,
        }
    }

    /// Exempts further frames from the limit for each address, because the client was admitted: a thousand agents may
    /// share an address.
    pub fn exempt_from_address_limit(&mut self) {
        self.address = None;
    }

    /// Sets the size of the largest frame that is accepted.
    pub(crate) fn set_frame_bytes_max(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Returns the size of the last frame. If it exceeds [`SMALL_FRAME_BYTES`], the frame takes a part of the budget.
    pub(crate) fn last_bytes(&self) -> usize {
        self.last_bytes
    }

    /// Returns the next frame; `None` when the other side has closed the connection after a whole frame. Waits
    /// while the budget is used up. Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> io::Result<Option<BytesMut>> {
        self.last_share = None;
        loop {
            let announced = self.announced_bytes()?;
            let end = HEAD_BYTES + announced.unwrap_or(0);
            if end > SMALL_FRAME_BYTES && self.share.is_none() {
                let activity = Arc::default();
                let slot = self.budget.admit(self.address, &activity, end).await;
                self.share = Some((activity, slot));
            }
            if announced.is_some() && self.buffer.len() >= end {
                self.last_share = self.share.take().map(|(activity, slot)| (activity.work(), slot));
                self.last_bytes = end;
                self.buffer.advance(HEAD_BYTES);
                return Ok(Some(self.buffer.split_to(end - HEAD_BYTES)));
            }
            self.buffer.reserve(end - self.buffer.len());
            if self.read().await? == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
    }

    /// Returns the length of the frame that the buffer begins with, if it is known yet.
    fn announced_bytes(&self) -> io::Result<Option<usize>> {
        let Some(length) = self.buffer.first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if length <= self.frame_bytes_max {
            return Ok(Some(length));
        }
        let limit = self.frame_bytes_max;
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("a frame of {length} bytes exceeds {limit}")))
    }

    async fn read(&mut self) -> io::Result<usize> {
        let Some((activity, _)) = &self.share else { return self.stream.read_buf(&mut self.buffer).await };
        tokio::select! {
            biased;
            () = activity.closed() => {
                let why = "its frame took long, and other connections needed the memory";
                Err(io::Error::new(io::ErrorKind::TimedOut, why))
            }
            read = self.stream.read_buf(&mut self.buffer) => read,
        }
    }

    /// Replaces an empty buffer by one of `idle_bytes`, so that the memory of large frames is released.
    pub(crate) fn shrink_buffer(&mut self, idle_bytes: usize) {
        if self.buffer.is_empty() && self.buffer.capacity() != idle_bytes {
            self.buffer = BytesMut::with_capacity(idle_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const LARGE: usize = 8 << 10;

    fn connect(budget: &FrameBudget, address: u8) -> (DuplexStream, LimitedFrameReader<DuplexStream>) {
        let (client, server) = duplex(4 * LARGE);
        let address = [10, 0, 0, address].into();
        (client, LimitedFrameReader::new(server, address, budget.clone(), 16, LARGE))
    }

    /// Returns the next frame if it is there, without waiting.
    fn arrived(reader: &mut LimitedFrameReader<DuplexStream>) -> Option<io::Result<Option<BytesMut>>> {
        tokio::task::unconstrained(reader.next()).now_or_never()
    }

    fn frame(length: usize) -> Vec<u8> {
        [&(length as u32).to_be_bytes()[..], &vec![7; length]].concat()
    }

    #[tokio::test]
    async fn frames_are_read_whole_however_they_arrive() {
        let (mut client, mut reader) = connect(&FrameBudget::new(), 1);
        let lengths = [0, 1, 15, 300, LARGE, 2];
        let bytes = lengths.map(frame).concat();
        let mut frames = Vec::new();
        for part in bytes.chunks(7) {
            client.write_all(part).await.unwrap();
            // The future is dropped whenever the frame is incomplete.
            while let Some(next) = arrived(&mut reader) {
                frames.push(next.unwrap().expect("the connection is open").len());
            }
        }
        assert_eq!(frames, lengths);
        client.write_all(&[0, 0]).await.unwrap();
        drop(client);
        assert_eq!(reader.next().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        let (client, mut reader) = connect(&FrameBudget::new(), 1);
        drop(client);
        assert!(reader.next().await.unwrap().is_none());
    }

    #[tokio::test]
    async fn a_frame_that_is_too_large_is_refused_before_it_arrives() {
        let (mut client, mut reader) = connect(&FrameBudget::new(), 1);
        client.write_all(&(LARGE as u32 + 1).to_be_bytes()).await.unwrap();
        assert_eq!(reader.next().await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test(start_paused = true)]
    async fn frames_of_admitted_clients_are_limited_in_total_only() {
        let budget = FrameBudget::with_limits(2 * LARGE + 8, LARGE + 4, 0);
        let [mut first, mut second, mut third] = [(); 3].map(|()| connect(&budget, 1));
        for (client, _) in [&mut first, &mut second, &mut third] {
            client.write_all(&frame(LARGE)[..LARGE]).await.unwrap();
        }
        assert!(arrived(&mut first.1).is_none());
        second.0.write_all(&[7; 4]).await.unwrap();
        assert!(arrived(&mut second.1).is_none(), "the address has used up its share");
        second.1.exempt_from_address_limit();
        assert!(arrived(&mut second.1).is_some());
        // Another unfinished frame of an exempt client takes what is left in total.
        second.0.write_all(&frame(LARGE)[..LARGE]).await.unwrap();
        assert!(arrived(&mut second.1).is_none());
        third.1.exempt_from_address_limit();
        third.0.write_all(&[7; 4]).await.unwrap();
        assert!(arrived(&mut third.1).is_none(), "the budget is used up");
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_clients_leave_room_for_large_frames_of_others() {
        let size = LARGE + HEAD_BYTES;
        let budget = FrameBudget::with_limits(3 * size, size, 2 * size);
        let mut connections = Vec::new();
        // The first client takes its share and all that is common.
        for (address, is_read) in
            [(1, true), (1, true), (1, true), (1, false), (2, true), (2, false), (3, true)]
        {
            let (mut client, mut reader) = connect(&budget, address);
            client.write_all(&frame(LARGE)).await.unwrap();
            assert_eq!(arrived(&mut reader).is_some(), is_read, "{address}");
            connections.push((client, reader));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_frame_takes_its_share_until_the_next_one_is_read() {
        let budget = FrameBudget::with_limits(LARGE + HEAD_BYTES, LARGE + HEAD_BYTES, 0);
        let [mut first, mut second] = [1, 2].map(|address| connect(&budget, address));
        first.0.write_all(&frame(LARGE)).await.unwrap();
        second.0.write_all(&frame(LARGE)).await.unwrap();
        assert!(arrived(&mut first.1).is_some() && first.1.last_bytes() > SMALL_FRAME_BYTES);
        tokio::time::advance(2 * FRAME_PATIENCE).await;
        assert!(arrived(&mut second.1).is_none(), "the budget is used up");
        assert!(arrived(&mut first.1).is_none(), "there is no other frame");
        assert!(arrived(&mut second.1).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn frames_that_do_not_end_make_room_for_others() {
        let budget = FrameBudget::with_limits(0, 0, 2 * LARGE + 8);
        let mut unfinished = Vec::new();
        for _ in 0..2 {
            let (mut client, mut reader) = connect(&budget, 1);
            client.write_all(&frame(LARGE)[..LARGE]).await.unwrap();
            assert!(arrived(&mut reader).is_none());
            unfinished.push((client, reader));
        }
        let (mut client, mut reader) = connect(&budget, 2);
        client.write_all(&frame(10)).await.unwrap();
        assert!(arrived(&mut reader).is_some(), "a small frame needs no share");
        client.write_all(&frame(LARGE)).await.unwrap();
        assert!(arrived(&mut reader).is_none(), "the budget is used up");
        assert_eq!(reader.next().await.unwrap().unwrap().len(), LARGE);
        let ended = unfinished.iter_mut().filter_map(|(_, reader)| arrived(reader));
        let ended: Vec<_> = ended.map(|next| next.unwrap_err().kind()).collect();
        assert_eq!(ended, [io::ErrorKind::TimedOut], "one of them has made room");
    }
}
