//! Limits the connections, streams, large responses and incomplete frames that are open at once.
//!
//! A [`Limiter`] counts connections, or the bytes that they take, in total and by client address. At a limit
//! it closes the connection that has waited for its client for longest, so that clients that send or read
//! nothing do not lock out others. It never closes a connection whose request this process is working on, but for
//! [`Limiter::admit_share`], which gives all addresses equal shares.
//! Clients that were admitted may be exempt from the limit for each address: one machine can have a thousand agents.

use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Pause before [`Limiter::admit_when_free`] tries again, while few connections wait there.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Number of waiting connections for which the pause gets longer by [`RETRY_PAUSE`]. Each try may look at thousands of open
/// connections, and nothing else is admitted meanwhile.
const WAITING_PER_PAUSE: u32 = 40;

/// The limits of a [`Limiter`]: numbers of connections, or bytes if connections are admitted with a size.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Limit for all connections together.
    pub total: usize,
    /// Limit for the connections of one client address.
    pub per_address: usize,
    /// Time that a connection must have waited for its client before it may be closed in favour of another
    /// one.
    pub patience: Duration,
}

/// Records whether a connection waits for its client or for this process, and since when.
#[derive(Debug)]
pub struct Activity {
    closed: CancellationToken,
    state: Mutex<ActivityState>,
}

#[derive(Debug)]
struct ActivityState {
    /// The last time that bytes were read or written.
    last_progress: Instant,
    /// Whether a write waits for the client to read.
    blocked: bool,
    /// Requests that this process is working on, and open streams.
    work: usize,
}

impl Default for Activity {
    fn default() -> Self {
        let state = ActivityState { last_progress: Instant::now(), blocked: false, work: 0 };
        Self { closed: CancellationToken::new(), state: Mutex::new(state) }
    }
}

impl Activity {
    /// Closes the connection.
    pub fn close(&self) {
        self.closed.cancel();
    }

    /// Resolves once [`Self::close`] was called.
    pub async fn closed(&self) {
        self.closed.cancelled().await;
    }

    /// Marks the connection as waiting for this process until the guard is dropped.
    pub fn work(self: &Arc<Self>) -> WorkGuard {
        self.lock().work += 1;
        WorkGuard(self.clone())
    }

    /// Resolves when a write has waited for the client for `limit`.
    pub async fn stuck(&self, limit: Duration) {
        loop {
            let (blocked, moved) = {
                let state = self.lock();
                (state.blocked, state.last_progress)
            };
            let until = if blocked { moved } else { Instant::now() } + limit;
            if until <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(until).await;
        }
    }

    /// Returns how long the connection has waited for its client; `None` while this process works on its
    /// request.
    fn idle_time(&self, now: Instant) -> Option<Duration> {
        let state = self.lock();
        (state.work == 0).then(|| now.saturating_duration_since(state.last_progress))
    }

    fn lock(&self) -> MutexGuard<'_, ActivityState> {
        self.state.lock()
    }
}

/// The guard of [`Activity::work`].
#[derive(Debug)]
pub struct WorkGuard(Arc<Activity>);

impl Drop for WorkGuard {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.work -= 1;
        state.last_progress = Instant::now();
    }
}

/// Counts what waits for the client of one connection, in a [`Limiter`] of bytes.
#[derive(Clone, Debug)]
pub struct UnreadBytes {
    limiter: Arc<Limiter>,
    address: IpAddr,
    connection: Arc<Activity>,
}

impl UnreadBytes {
    /// Returns the counter of a connection, whose bytes count for this address.
    pub fn new(limiter: Arc<Limiter>, address: IpAddr, connection: Arc<Activity>) -> Self {
        Self { limiter, address, connection }
    }

    /// Counts bytes until the result is dropped. At a limit, closes the connection whose bytes have waited for longest; returns
    /// `None` when none have waited for long.
    pub fn admit(&self, bytes: usize) -> Option<ConnectionSlot> {
        // They begin to wait now, even if this process works on something else for the connection.
        let waiting = Activity { closed: self.connection.closed.clone(), ..Activity::default() };
        let bytes = bytes.min(self.limiter.limits.per_address);
        self.limiter.admit_size(Some(self.address), &Arc::new(waiting), bytes)
    }
}

/// Counts connections and keeps their number within [`ConnectionLimits`].
#[derive(Debug)]
pub struct Limiter {
    limits: ConnectionLimits,
    open: Mutex<OpenConnections>,
    /// Has a reference for each connection that waits in [`Self::admit_when_free`].
    waiting: Arc<()>,
}

#[derive(Debug, Default)]
struct OpenConnections {
    last: u64,
    /// The open connections, by a serial number.
    connections: BTreeMap<u64, OpenConnection>,
    /// The sum of all sizes.
    total: usize,
    /// The sum of the sizes for each client address.
    by_address: BTreeMap<IpAddr, usize>,
}

#[derive(Debug)]
struct OpenConnection {
    /// The address for which the connection counts, unless it is exempt.
    address: Option<IpAddr>,
    /// The share that the connection takes of the limits: 1, or a number of bytes.
    size: usize,
    activity: Arc<Activity>,
}

/// The slot of one connection in a [`Limiter`], which is free again when this is dropped.
#[derive(Debug)]
pub struct ConnectionSlot {
    limiter: Arc<Limiter>,
    number: u64,
}

impl ConnectionSlot {
    /// Exempts the connection from the limit for each address from now on. It still counts in total.
    pub fn exempt_from_address_limit(&self) {
        let mut open = self.limiter.lock();
        let connection = open.connections.get_mut(&self.number);
        let exempted = connection.and_then(|connection| Some((connection.address.take()?, connection.size)));
        if let Some((address, size)) = exempted {
            open.subtract(address, size);
        }
    }

    /// Whether the connection counts for the limit of its address.
    pub fn counts_for_address(&self) -> bool {
        let open = self.limiter.lock();
        open.connections.get(&self.number).is_some_and(|connection| connection.address.is_some())
    }

    /// Resolves when the connection is closed in favour of another one.
    pub async fn closed(&self) {
        let activity = self.limiter.lock().connections.get(&self.number).map(|open| open.activity.clone());
        if let Some(activity) = activity {
            activity.closed().await;
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.limiter.lock().remove(self.number);
    }
}

impl Limiter {
    /// Creates a limiter without connections.
    pub fn new(limits: ConnectionLimits) -> Arc<Self> {
        Arc::new(Self { limits, open: Mutex::default(), waiting: Arc::default() })
    }

    /// Counts a connection. At a limit, closes another connection in its favour; returns `None` when no connection may be closed.
    pub fn admit(self: &Arc<Self>, address: IpAddr, activity: &Arc<Activity>) -> Option<ConnectionSlot> {
        self.admit_size(Some(address), activity, 1)
    }

    /// Counts a connection that takes `size` of the limits, as [`Self::admit`] does. `size` must not exceed
    /// them. Without an address only the total is limited.
    pub fn admit_size(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        activity: &Arc<Activity>,
        size: usize,
    ) -> Option<ConnectionSlot> {
        let (address, now, mut open) = (address.map(limit_key), Instant::now(), self.lock());
        let ConnectionLimits { total, per_address, patience } = self.limits;
        if let Some(address) = address {
            let excess = (open.of(address) + size).saturating_sub(per_address);
            open.make_room(Some(address), excess, patience, now)?;
        }
        let excess = (open.total + size).saturating_sub(total);
        open.make_room(None, excess, patience, now)?;
        Some(ConnectionSlot { limiter: self.clone(), number: open.insert(address, activity.clone(), size) })
    }

    /// Counts a connection if it is within the limits, and never closes another one.
    pub fn admit_if_free(self: &Arc<Self>, address: IpAddr) -> Option<ConnectionSlot> {
        let (address, mut open) = (limit_key(address), self.lock());
        let is_free = open.of(address) < self.limits.per_address && open.total < self.limits.total;
        is_free.then(|| ConnectionSlot {
            limiter: self.clone(),
            number: open.insert(Some(address), Arc::default(), 1),
        })
    }

    /// Counts a connection. At the total limit, closes the oldest connection of the address that has the most. Returns `None` if
    /// that address would then have fewer than this one: otherwise two addresses would close each other's connections without
    /// end.
    pub fn admit_share(self: &Arc<Self>, address: IpAddr) -> Option<ConnectionSlot> {
        let (address, mut open) = (limit_key(address), self.lock());
        if open.total >= self.limits.total {
            let (most, count) = open.by_address.iter().max_by_key(|(_, count)| **count)?;
            if *count <= open.of(address) + 1 {
                return None;
            }
            let most = Some(*most);
            let (oldest, _) = open.connections.iter().find(|(_, open)| open.address == most)?;
            let oldest = *oldest;
            open.remove(oldest)?.activity.close();
        }
        let number = open.insert(Some(address), Arc::default(), 1);
        Some(ConnectionSlot { limiter: self.clone(), number })
    }

    /// Counts a connection that takes `size` of the limits, as [`Self::admit`] does, and waits until there is
    /// room for it. Without an address only the total is limited.
    pub async fn admit_when_free(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        activity: &Arc<Activity>,
        size: usize,
    ) -> ConnectionSlot {
        let waiting = self.waiting.clone();
        loop {
            if let Some(slot) = self.admit_size(address, activity, size) {
                return slot;
            }
            tokio::time::sleep(retry_pause(Arc::strong_count(&waiting))).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, OpenConnections> {
        self.open.lock()
    }
}

impl OpenConnections {
    fn insert(&mut self, address: Option<IpAddr>, activity: Arc<Activity>, size: usize) -> u64 {
        self.last += 1;
        self.connections.insert(self.last, OpenConnection { address, size, activity });
        self.total += size;
        if let Some(address) = address {
            *self.by_address.entry(address).or_default() += size;
        }
        self.last
    }

    fn remove(&mut self, number: u64) -> Option<OpenConnection> {
        let removed = self.connections.remove(&number)?;
        self.total -= removed.size;
        if let Some(address) = removed.address {
            self.subtract(address, removed.size);
        }
        Some(removed)
    }

    /// Subtracts a size from the sum of an address.
    fn subtract(&mut self, address: IpAddr, size: usize) {
        if let Some(sum) = self.by_address.get_mut(&address) {
            *sum -= size;
            if *sum == 0 {
                self.by_address.remove(&address);
            }
        }
    }

    /// Returns the sum of the sizes of an address.
    fn of(&self, address: IpAddr) -> usize {
        self.by_address.get(&address).copied().unwrap_or(0)
    }

    /// Closes the connections, of one address or of all, that have waited for their clients for longest, until
    /// `excess` is free. Closes none if that is not enough.
    fn make_room(
        &mut self,
        address: Option<IpAddr>,
        excess: usize,
        patience: Duration,
        now: Instant,
    ) -> Option<()> {
        if excess == 0 {
            return Some(());
        }
        let candidates =
            self.connections.iter().filter(|(_, open)| address.is_none() || address == open.address);
        let waiting = candidates
            .filter_map(|(number, open)| Some((open.activity.idle_time(now)?, *number, open.size)))
            .filter(|(waited, _, _)| *waited >= patience);
        let mut waiting: BinaryHeap<(Duration, u64, usize)> = waiting.collect();
        if waiting.iter().map(|(_, _, size)| size).sum::<usize>() < excess {
            return None;
        }
        let mut free = 0;
        while free < excess {
            let (_, longest, size) = waiting.pop()?;
            self.remove(longest)?.activity.close();
            free += size;
        }
        Some(())
    }
}

fn retry_pause(waiting: usize) -> Duration {
    RETRY_PAUSE * (1 + waiting as u32 / WAITING_PER_PAUSE)
}

/// Returns the address under which a connection is counted. All loopback addresses count as one, and so does
/// an IPv6 /64, which usually belongs to one machine.
pub fn limit_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        address if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) & !u128::from(u64::MAX)).into(),
        address => address,
    }
}

/// A stream that records its reads and writes in an [`Activity`].
pub struct TrackedStream<S> {
    stream: S,
    activity: Arc<Activity>,
}

impl<S> TrackedStream<S> {
    /// Wraps `stream`.
    pub fn new(stream: S, activity: Arc<Activity>) -> Self {
        Self { stream, activity }
    }

    fn wrote(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let mut state = self.activity.lock();
        if written.is_ready() || !state.blocked {
            state.last_progress = Instant::now();
        }
        state.blocked = written.is_pending();
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let mut state = self.activity.lock();
        // Further requests do not count as progress while the client does not read the responses.
        if buffer.filled().len() > before && !state.blocked {
            state.last_progress = Instant::now();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.wrote(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.wrote(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn ip(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    fn limiter(total: usize, per_address: usize) -> Arc<Limiter> {
        Limiter::new(ConnectionLimits { total, per_address, patience: SECOND })
    }

    /// Opens connections from these addresses, a second apart.
    async fn open(limiter: &Arc<Limiter>, addresses: &[u8]) -> Vec<(Arc<Activity>, ConnectionSlot)> {
        let mut open = Vec::new();
        for address in addresses {
            let activity = Arc::<Activity>::default();
            let slot = limiter.admit(ip(*address), &activity).expect("a slot is free");
            open.push((activity, slot));
            tokio::time::advance(SECOND).await;
        }
        open
    }

    fn closed(open: &[(Arc<Activity>, ConnectionSlot)]) -> Vec<bool> {
        open.iter().map(|(activity, _)| activity.closed.is_cancelled()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_connection_is_closed_at_the_limit() {
        let limiter = limiter(3, 2);
        let first = open(&limiter, &[1, 2, 1]).await;
        let _work = first[0].0.work();
        // Address 1 has two connections: the one that this process works for stays.
        let second = open(&limiter, &[1]).await;
        assert_eq!(closed(&first), [false, false, true]);
        // There are three connections in total.
        let third = open(&limiter, &[3]).await;
        assert_eq!(
            (closed(&first), closed(&second), closed(&third)),
            (vec![false, true, true], vec![false], vec![false])
        );
    }

    #[tokio::test(start_paused = true)]
    async fn connections_with_work_or_a_recent_response_are_not_closed() {
        let limiter = limiter(2, 2);
        let mut open = open(&limiter, &[1, 2]).await;
        let work = [open[0].0.work(), open[1].0.work()];
        let newcomer = Arc::<Activity>::default();
        assert!(limiter.admit(ip(3), &newcomer).is_none());
        // The client has just received a response.
        drop(work);
        assert!(limiter.admit(ip(3), &newcomer).is_none());
        assert_eq!(closed(&open), [false, false]);
        open.pop();
        assert!(limiter.admit(ip(3), &newcomer).is_some(), "a slot that was left is free");
        assert_eq!(limiter.lock().by_address, BTreeMap::from([(ip(1), 1)]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_waits_for_a_free_slot() {
        let limiter = limiter(1, 1);
        let first = Arc::<Activity>::default();
        let _place = limiter.admit(ip(1), &first).unwrap();
        let began = Instant::now();
        limiter.admit_when_free(Some(ip(2)), &Arc::default(), 1).await;
        assert!((SECOND..SECOND + 2 * RETRY_PAUSE).contains(&began.elapsed()));
        assert!(first.closed.is_cancelled());
    }

    #[test]
    fn connections_try_less_often_while_many_wait() {
        assert_eq!([1, 4_000].map(retry_pause), [RETRY_PAUSE, 101 * RETRY_PAUSE]);
    }

    #[tokio::test(start_paused = true)]
    async fn sizes_are_added_up() {
        let limiter = limiter(10, 8);
        let admit = |address, size| {
            let activity = Arc::<Activity>::default();
            limiter.admit_size(Some(ip(address)), &activity, size).map(|slot| (activity, slot))
        };
        let first = [admit(1, 3).unwrap(), admit(1, 5).unwrap(), admit(2, 2).unwrap()];
        assert!(admit(1, 1).is_none() && admit(3, 1).is_none(), "none has waited for long");
        tokio::time::advance(SECOND).await;
        // Address 1 may have 8, so both of its connections have to go for a third one of 6.
        let _second = admit(1, 6).unwrap();
        assert_eq!(closed(&first), [true, true, false]);
        assert!(admit(3, 5).is_none(), "2 are free, and 2 more can be freed");
        assert_eq!(closed(&first), [true, true, false], "none is closed in vain");
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_whose_bytes_wait_for_longest_is_closed() {
        let (limiter, connections) = (limiter(10, 8), [(); 3].map(|()| Arc::<Activity>::default()));
        let unread = [0, 1, 2].map(|n| UnreadBytes::new(limiter.clone(), ip(1), connections[n].clone()));
        // Streams are work, so limits on the number of connections close none of them.
        let _work = connections.each_ref().map(Activity::work);
        let first = unread[0].admit(4).unwrap();
        tokio::time::advance(SECOND / 2).await;
        let _second = unread[1].admit(4).unwrap();
        assert!(unread[2].admit(1).is_none(), "none has waited for long");
        tokio::time::advance(SECOND / 2).await;
        let _third = unread[2].admit(4).unwrap();
        let closed = || connections.each_ref().map(|connection| connection.closed.is_cancelled());
        assert_eq!(closed(), [true, false, false]);
        drop(first);
        assert_eq!(limiter.lock().total, 8);
        // More than the limit counts as much as that.
        tokio::time::advance(SECOND).await;
        assert!(unread[0].admit(100).is_some() && closed() == [true; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_exempt_connection_counts_in_total_only() {
        let limiter = limiter(4, 2);
        let first = open(&limiter, &[1, 1]).await;
        first.iter().for_each(|(_, slot)| slot.exempt_from_address_limit());
        assert!(first.iter().all(|(_, slot)| !slot.counts_for_address()));
        let second = open(&limiter, &[1, 1]).await;
        assert_eq!((closed(&first), closed(&second)), (vec![false; 2], vec![false; 2]));
        // The total is reached, and the oldest connection has to go.
        let third = limiter.admit_size(None, &Arc::default(), 1).unwrap();
        assert_eq!((closed(&first), closed(&second)), (vec![true, false], vec![false; 2]));
        assert_eq!(limiter.lock().by_address, BTreeMap::from([(ip(1), 2)]));
        drop((first, second, third));
        let open = limiter.lock();
        assert_eq!((open.total, open.by_address.len()), (0, 0));
    }

    #[test]
    fn a_slot_that_is_not_free_is_not_made_free() {
        let limiter = limiter(3, 2);
        let admit = |address| limiter.admit_if_free(ip(address));
        let mut slots = vec![admit(1).unwrap(), admit(1).unwrap()];
        assert!(admit(1).is_none(), "the address has its share");
        slots.push(admit(2).unwrap());
        assert!(admit(3).is_none());
        slots.clear();
        assert!(admit(1).is_some());
    }

    #[test]
    fn an_address_gets_its_share_from_the_one_that_has_the_most() {
        let limiter = limiter(60, 60);
        let take_all = |address| -> Vec<ConnectionSlot> {
            std::iter::from_fn(|| limiter.admit_share(ip(address))).collect()
        };
        let slots = [1, 2, 3].map(take_all);
        assert_eq!(slots.each_ref().map(Vec::len), [60, 30, 20]);
        let is_open = |slot: &ConnectionSlot| limiter.lock().connections.contains_key(&slot.number);
        assert_eq!(slots[0].iter().position(is_open), Some(40), "the oldest are closed");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_is_stuck() {
        let (mut client, server) = tokio::io::duplex(10);
        let activity = Arc::<Activity>::default();
        let mut server = TrackedStream::new(server, activity.clone());
        let writing = tokio::spawn(async move { server.write_all(&[0; 25]).await });
        let limit = 60 * SECOND;
        // The client reads a little now and then.
        for _ in 0..2 {
            assert!(tokio::time::timeout(50 * SECOND, activity.stuck(limit)).await.is_err());
            client.read_exact(&mut [0; 5]).await.unwrap();
        }
        let began = Instant::now();
        activity.stuck(limit).await;
        assert!((limit..limit + SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
        client.read_exact(&mut [0; 15]).await.unwrap();
        writing.await.unwrap().unwrap();
        // A connection with nothing to read is not the client's fault.
        assert!(tokio::time::timeout(10 * limit, activity.stuck(limit)).await.is_err());
    }

    #[test]
    fn addresses_of_one_machine_are_counted_together() {
        for (address, counted) in [
            ("127.0.0.1", "127.0.0.1"),
            ("127.9.9.9", "127.0.0.1"),
            ("::1", "127.0.0.1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("2001:db8:1:2:3::4", "2001:db8:1:2::"),
        ] {
            assert_eq!(limit_key(address.parse().unwrap()).to_string(), counted);
        }
    }
}
