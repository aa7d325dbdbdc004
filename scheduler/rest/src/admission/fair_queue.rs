//! A fair queue for work that takes long, like the API Priority and Fairness of Kubernetes. The time that a response takes grows
//! with what clients create, such as ports, versions and tasks: without a limit, requests of one client would hold up REST and
//! the sessions of agents.
//!
//! So this work blocks no thread of the runtime, and waits for one of a few slots. A free slot goes to the client that has used
//! least processor time lately. Pages, plans and large documents always need a slot. Other requests need one while those of their
//! client that take long use much processor time, so short requests of other clients only pay for the measurement. Lookups in the
//! HTTP API of Mesos-DNS have a queue of their own, and so have large changes, which wait for the replicated log. Documents have
//! two more, whose slots they keep until the response is made: decoded, they take much memory, also while they wait for the log.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use futures_util::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use state::State;
use system::clock::{thread_time, thread_time_at};
use system::connection_limits::limit_key;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::admission::client_limits::client_address;
use crate::requests::request::ApiRequest;

/// Work that has a processor for less than this is short, and does not count.
const LONG_MIN: Duration = Duration::from_millis(1);

/// Shortest pause before a slot is free again. Timers are not more exact than that, so several short uses share a pause.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// A client that uses more than 1/100 of one processor comes after those that use less.
const CLIENT_CPU_DIVISOR: u32 = 100;

/// Requests of a client that take long may use 1/5 of one processor before its short ones need slots. Of thousands of short
/// requests a second some can take long whatever they ask for: the last one that reads an old state has to free its memory.
const FREE_CPU_DIVISOR: u32 = 5;

/// Processor time that they may use at once beyond that.
const FREE_CPU_TIME: Duration = Duration::from_millis(10);

/// Longest time for which clients that come later go first. So a client that asks for much gets a slot, too.
const PRECEDENCE_MAX: Duration = Duration::from_secs(10);

/// Longest time for which a request of REST waits until it begins, in all queues together. `clusterctl` waits 5 s for a response,
/// and other masters wait 10 s. Both have to get the refusal in time: otherwise they take this master for dead, or believe that a
/// change may have been made.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The limits of a [`FairQueue`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct FairQueueLimits {
    /// Number of slots.
    pub at_once: usize,
    /// Length of the pause before a slot is free again, as a multiple of the time for which it was used.
    pub pause_factor: u32,
    /// Number of requests of one client that may wait for a slot.
    pub waiting_max: usize,
}

/// A client, as the queue tells them apart. Clients behind one proxy share an address, but not their access tokens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueClient {
    address: IpAddr,
    /// The name of the [`Principal`](views::request::principal::Principal), if the client is known.
    name: Option<Arc<str>>,
}

impl QueueClient {
    /// Returns the client with this address and name.
    pub fn new(address: IpAddr, name: Option<Arc<str>>) -> Self {
        Self { address: limit_key(address), name }
    }

    /// Returns the client that has sent a request, also if another master has proxied it.
    pub fn of(request: &ApiRequest, state: &State) -> Self {
        let name = request.principal.as_ref().ok().map(|principal| principal.name.clone());
        Self::new(client_address(request, state), name)
    }
}

/// What a slot is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkKind {
    /// A request that has not begun. It is refused if too many of its client wait.
    Request,
    /// A part of work that has begun, such as a list that is being sent. The number of these is limited elsewhere.
    Part,
}

/// Lets a few clients do work at once, and the others wait.
#[derive(Debug)]
pub(crate) struct FairQueue {
    limits: FairQueueLimits,
    queues: Mutex<ClientQueues>,
}

/// The permission to work now. The slot is freed when this is dropped.
#[derive(Debug)]
pub(crate) struct WorkSlot {
    queue: Arc<FairQueue>,
    client: QueueClient,
    /// Processor time that the client has used with this slot.
    used: Duration,
}

impl WorkSlot {
    /// Does work that may borrow from the caller, as [`run_blocking`] does.
    pub fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        // The time that passes would include other threads: on a busy master a client that asks for little would count as one
        // that asks for much.
        let began = thread_time();
        let done = run_blocking(work);
        self.used += thread_time().saturating_sub(began);
        done
    }

    /// Waits for work that needs no processor, or gets it with other slots, and counts how long that takes. Then frees the slot.
    pub async fn wait_for<T>(mut self, work: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let done = work.await;
        self.used += began.elapsed();
        done
    }
}

impl Drop for WorkSlot {
    fn drop(&mut self) {
        let pause = self.queue.lock().end(&self.client, self.used, self.queue.limits.pause_factor);
        let queue = Arc::clone(&self.queue);
        if pause.is_zero() {
            return queue.free_slot();
        }
        system::tasks::spawn(async move {
            sleep(pause).await;
            queue.free_slot();
        });
    }
}

impl FairQueue {
    /// Creates a queue in which nothing waits.
    pub fn new(limits: FairQueueLimits) -> Arc<Self> {
        let queues = ClientQueues { free: limits.at_once, pause: Duration::ZERO, clients: BTreeMap::new() };
        Arc::new(Self { limits, queues: Mutex::new(queues) })
    }

    /// Waits for a slot. `None` if the work is refused.
    pub async fn acquire(self: &Arc<Self>, client: &QueueClient, kind: WorkKind) -> Option<WorkSlot> {
        let (start, started) = oneshot::channel();
        let waiting = WaitingWork { since: Instant::now(), kind, start };
        self.lock().add(client, waiting, self.limits.waiting_max);
        self.start_waiting_work();
        started.await.ok()
    }

    /// Waits for a slot for a request that has not begun. `None` if it is refused or has to wait beyond `deadline`.
    pub(crate) async fn acquire_by(
        self: &Arc<Self>,
        client: &QueueClient,
        deadline: Instant,
    ) -> Option<WorkSlot> {
        timeout_at(deadline, self.acquire(client, WorkKind::Request)).await.ok()?
    }

    /// Does work with one slot. `None` if it is refused.
    pub async fn run<T>(
        self: &Arc<Self>,
        client: &QueueClient,
        kind: WorkKind,
        work: impl FnOnce() -> T,
    ) -> Option<T> {
        let mut slot = self.acquire(client, kind).await?;
        Some(slot.run(work))
    }

    /// Does work that may wait for something else between its parts, and has no slot meanwhile. The work needs slots if it
    /// `takes_long`, or if other work of the client did lately. A request has a `deadline` for its first slot, and a part of work
    /// that has begun has none. `None` if the request is refused or has to wait for longer, both before it has begun.
    pub(crate) async fn run_future<T>(
        self: &Arc<Self>,
        client: &QueueClient,
        mut deadline: Option<Instant>,
        takes_long: bool,
        mut work: Pin<Box<impl Future<Output = T> + ?Sized>>,
    ) -> Option<T> {
        loop {
            let needs_turn = takes_long || self.has_used_much(client);
            let mut slot = match deadline.take() {
                _ if !needs_turn => None,
                Some(deadline) => Some(self.acquire_by(client, deadline).await?),
                None => self.acquire(client, WorkKind::Part).await,
            };
            let polled = poll_fn(|context| {
                let part = || work.as_mut().poll(context);
                Poll::Ready(match &mut slot {
                    Some(slot) => slot.run(part),
                    None => self.measure(client, part),
                })
            });
            let polled = polled.await;
            // Otherwise a client with many short requests would need slots for ever after a single long one.
            if let Some(slot) = slot.as_mut().filter(|slot| !takes_long && slot.used < LONG_MIN) {
                slot.used = Duration::ZERO;
            }
            drop(slot);
            match polled {
                Poll::Ready(done) => return Some(done),
                Poll::Pending => woken().await,
            }
        }
    }

    /// Returns a body whose parts are made as [`Self::run_future`] does work.
    pub fn body(self: &Arc<Self>, client: QueueClient, body: Body) -> Body {
        let unsent = (Arc::clone(self), client, body.into_data_stream());
        Body::from_stream(stream::unfold(unsent, |(queue, client, mut parts)| async move {
            let next = Box::pin(parts.next());
            let part = queue.run_future(&client, None, false, next).await.flatten()?;
            Some((part, (queue, client, parts)))
        }))
    }

    /// Does work without a slot. If it takes long, it is charged to the client, whose next work may need slots then.
    fn measure<T>(&self, client: &QueueClient, work: impl FnOnce() -> T) -> T {
        // Work has had a processor for no longer than it took, which is known without a system call. So the processor time is
        // read again only after work that may have been long. Tests may stop the runtime's clock, so the system's clock is read.
        let began_at = std::time::Instant::now();
        let began = thread_time_at(began_at);
        let done = work();
        if began_at.elapsed() >= LONG_MIN {
            let used = thread_time().saturating_sub(began);
            if used >= LONG_MIN {
                self.lock().charge(client, used, Instant::now());
            }
        }
        done
    }

    fn has_used_much(&self, client: &QueueClient) -> bool {
        let queues = self.lock();
        let account = queues.clients.get(client);
        account.is_some_and(|account| account.busy_until > Instant::now() + FREE_CPU_DIVISOR * FREE_CPU_TIME)
    }

    fn free_slot(self: &Arc<Self>) {
        self.lock().free += 1;
        self.start_waiting_work();
    }

    /// Starts waiting work until no slot is free or nothing waits.
    fn start_waiting_work(self: &Arc<Self>) {
        loop {
            let next = self.lock().take_next();
            let Some((client, start)) = next else { return };
            // If the client has gone, this drops the slot, which frees it.
            let _gone = start.send(WorkSlot { queue: Arc::clone(self), client, used: Duration::ZERO });
        }
    }

    fn lock(&self) -> MutexGuard<'_, ClientQueues> {
        self.queues.lock()
    }
}

/// Does work that takes long on the thread of the caller. The runtime goes on with another thread.
pub(crate) fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        // A runtime with one thread has no other one for the remaining tasks.
        _ => work(),
    }
}

/// Returns until when a request that arrives now may wait before it begins.
pub(crate) fn start_deadline() -> Instant {
    Instant::now() + WAIT_MAX
}

/// Waits until the task is woken, by what it has polled before.
async fn woken() {
    let mut is_polled = false;
    poll_fn(|_| if std::mem::replace(&mut is_polled, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// The work that waits for slots, by client.
#[derive(Debug)]
struct ClientQueues {
    /// Number of free slots.
    free: usize,
    /// Pauses that are still to be made, since each was too short for a timer.
    pause: Duration,
    clients: BTreeMap<QueueClient, ClientAccount>,
}

#[derive(Debug)]
struct ClientAccount {
    /// Its work, oldest first.
    waiting: VecDeque<WaitingWork>,
    /// Clients that come before this time go first, because this one has used much.
    yields_until: Instant,
    /// When the work that it is charged for would have ended with 1/[`FREE_CPU_DIVISOR`] of a processor; never later than
    /// `yields_until`.
    busy_until: Instant,
}

#[derive(Debug)]
struct WaitingWork {
    since: Instant,
    kind: WorkKind,
    start: oneshot::Sender<WorkSlot>,
}

impl ClientQueues {
    /// Adds work that waits. Work that is refused is dropped.
    fn add(&mut self, client: &QueueClient, work: WaitingWork, waiting_max: usize) {
        let waiting = &mut self.account(client, work.since).waiting;
        // Only counted where it matters, since each request would look at all others.
        if waiting.len() >= waiting_max {
            waiting.retain(|other| !other.start.is_closed());
            let requests = waiting.iter().filter(|other| other.kind == WorkKind::Request).count();
            if work.kind == WorkKind::Request && requests >= waiting_max {
                return;
            }
        }
        waiting.push_back(work);
    }

    fn account(&mut self, client: &QueueClient, now: Instant) -> &mut ClientAccount {
        let new = || ClientAccount { waiting: VecDeque::new(), yields_until: now, busy_until: now };
        self.clients.entry(client.clone()).or_insert_with(new)
    }

    /// Takes a free slot, if there is one, for the oldest work of the client that comes next.
    fn take_next(&mut self) -> Option<(QueueClient, oneshot::Sender<WorkSlot>)> {
        if self.free == 0 {
            return None;
        }
        let waiting = self.clients.iter_mut().filter_map(|(client, account)| {
            // Work of connections that have been closed is dropped.
            while account.waiting.pop_front_if(|work| work.start.is_closed()).is_some() {}
            let since = account.waiting.front()?.since;
            Some((since.max(account.yields_until), client, account))
        });
        let (_, client, account) = waiting.min_by_key(|(since, ..)| *since)?;
        let work = account.waiting.pop_front()?;
        self.free -= 1;
        Some((client.clone(), work.start))
    }

    /// Counts what a client has used with a slot. Returns the pause before the slot is free again.
    fn end(&mut self, client: &QueueClient, used: Duration, pause_factor: u32) -> Duration {
        self.charge(client, used, Instant::now());
        self.pause += pause_factor * used;
        if self.pause < PAUSE_MIN { Duration::ZERO } else { std::mem::take(&mut self.pause) }
    }

    /// Counts what a client has used, and forgets clients that have used little and wait for nothing.
    fn charge(&mut self, client: &QueueClient, used: Duration, now: Instant) {
        let account = self.account(client, now);
        let after =
            |before: Instant, divisor: u32| (before.max(now) + divisor * used).min(now + PRECEDENCE_MAX);
        account.yields_until = after(account.yields_until, CLIENT_CPU_DIVISOR);
        account.busy_until = after(account.busy_until, FREE_CPU_DIVISOR);
        self.clients.retain(|_, account| !account.waiting.is_empty() || account.yields_until > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Start = oneshot::Receiver<WorkSlot>;

    /// Number of requests that may wait.
    const WAITING_MAX: usize = 20;

    fn queue(pause_factor: u32) -> Arc<FairQueue> {
        FairQueue::new(FairQueueLimits { at_once: 1, pause_factor, waiting_max: WAITING_MAX })
    }

    fn client(last: u8) -> QueueClient {
        QueueClient::new([10, 0, 0, last].into(), None)
    }

    /// Adds work of a client. It waits until the returned receiver is dropped.
    fn add(queues: &mut ClientQueues, number: u8, since: Instant, kind: WorkKind) -> Start {
        let (start, started) = oneshot::channel();
        queues.add(&client(number), WaitingWork { since, kind, start }, WAITING_MAX);
        started
    }

    /// Returns the client that comes next, and takes no slot for it.
    fn next(queues: &mut ClientQueues) -> QueueClient {
        queues.free = 1;
        queues.take_next().unwrap().0
    }

    fn empty_queues() -> ClientQueues {
        ClientQueues { free: 0, pause: Duration::ZERO, clients: BTreeMap::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn slots_with_pauses_take_a_part_of_a_processor() {
        let (queue, begun, used) = (queue(4), Instant::now(), Duration::from_millis(10));
        for number in 0..4 {
            let mut slot = queue.acquire(&client(number), WorkKind::Request).await.unwrap();
            slot.used = used;
        }
        // Three pauses come before the last slot is free. The work itself takes no time here.
        let (expected, waited) = (12 * used, begun.elapsed());
        assert!((expected..=expected + 3 * PAUSE_MIN).contains(&waited), "{waited:?}");
    }

    #[tokio::test]
    async fn work_uses_nothing_while_it_has_no_processor() {
        let (queue, pause) = (queue(0), Duration::from_millis(100));
        let mut slot = queue.acquire(&client(1), WorkKind::Request).await.unwrap();
        slot.run(|| std::thread::sleep(pause));
        assert!(slot.used < pause / 2, "{:?}", slot.used);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_runtime_goes_on_while_a_slot_is_used() {
        let (queue, (begins, began)) = (queue(0), oneshot::channel());
        let (end, ended) = std::sync::mpsc::channel();
        let long = tokio::spawn(async move {
            let work = move || {
                begins.send(()).unwrap();
                ended.recv_timeout(Duration::from_secs(10))
            };
            queue.run(&client(1), WorkKind::Request, work).await
        });
        let other = tokio::spawn(async move {
            began.await.unwrap();
            // Too late if the work has held up the only thread.
            let _ = end.send(());
        });
        other.await.unwrap();
        assert_eq!(long.await.unwrap(), Some(Ok(())));
    }

    #[tokio::test]
    async fn work_that_waits_for_something_else_leaves_its_slot_to_others() {
        let (queue, (sender, receiver)) = (queue(0), oneshot::channel());
        let (first, second) = (client(1), client(2));
        let waits = queue.run_future(
            &first,
            Some(start_deadline()),
            true,
            Box::pin(async { receiver.await.unwrap() }),
        );
        let other = async {
            let done = queue.run_future(&second, Some(start_deadline()), true, Box::pin(async { 2 })).await;
            sender.send(1).unwrap();
            done
        };
        assert_eq!(tokio::join!(waits, other), (Some(1), Some(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_needs_no_slots_while_few_of_its_requests_take_long() {
        let (queue, client) = (queue(0), client(1));
        for _ in 0..100 {
            queue.lock().charge(&client, 2 * LONG_MIN, Instant::now());
            assert!(!queue.has_used_much(&client));
            sleep(20 * LONG_MIN).await;
        }
        (0..10).for_each(|_| queue.lock().charge(&client, 2 * LONG_MIN, Instant::now()));
        assert!(queue.has_used_much(&client));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_needs_slots_after_work_that_has_taken_long() {
        let (queue, busy, other) = (queue(0), client(1), client(2));
        queue.lock().charge(&busy, 2 * FREE_CPU_TIME, Instant::now());
        let held = queue.acquire(&client(3), WorkKind::Request).await;
        let short = |client| queue.run_future(client, Some(start_deadline()), false, Box::pin(async {}));
        assert_eq!((short(&busy).await, short(&other).await), (None, Some(())));
        assert_eq!(short(&busy).await, Some(()), "it has used nothing meanwhile");
        drop(held);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_needs_no_slots_once_its_requests_are_short_again() {
        let (queue, busy) = (queue(0), client(1));
        let held = queue.acquire(&client(2), WorkKind::Request).await;
        queue.lock().charge(&busy, 2 * FREE_CPU_TIME, Instant::now());
        assert!(queue.has_used_much(&busy));
        drop(held);
        // Each is shorter than the time that it would be charged for.
        for _ in 0..200 {
            assert_eq!(
                queue.run_future(&busy, Some(start_deadline()), false, Box::pin(async {})).await,
                Some(())
            );
            sleep(PAUSE_MIN).await;
        }
        assert!(!queue.has_used_much(&busy));
    }

    #[test]
    fn a_client_that_has_used_little_waits_for_one_slot_of_others() {
        let (mut queues, start, used) = (empty_queues(), Instant::now(), Duration::from_millis(80));
        let at = |count: u32| start + count * used;
        // Three clients have much to do.
        let _busy: Vec<Start> =
            (0..60).map(|number| add(&mut queues, number % 3, start, WorkKind::Request)).collect();
        let mut served = Vec::new();
        for number in 0..30 {
            let client = next(&mut queues);
            queues.charge(&client, used, at(number));
            served.push(client);
        }
        for number in 0..3 {
            let count = served.iter().filter(|served| **served == client(number)).count();
            assert_eq!(count, 10, "they share the slots: {served:?}");
        }
        let _new = add(&mut queues, 9, at(30), WorkKind::Request);
        assert_eq!(next(&mut queues), client(9));
        // A client that has used much does not wait for ever.
        let _late = add(&mut queues, 8, at(30) + PRECEDENCE_MAX, WorkKind::Request);
        assert_ne!(next(&mut queues), client(8));
    }

    #[test]
    fn a_client_has_a_limited_number_of_waiting_requests() {
        let (mut queues, now) = (empty_queues(), Instant::now());
        let is_refused =
            |started: &mut Start| matches!(started.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        let mut waiting: Vec<Start> =
            (0..WAITING_MAX).map(|_| add(&mut queues, 1, now, WorkKind::Request)).collect();
        assert!(!waiting.iter_mut().any(is_refused));
        assert!(is_refused(&mut add(&mut queues, 1, now, WorkKind::Request)));
        assert!(!is_refused(&mut add(&mut queues, 1, now, WorkKind::Part)), "it has begun");
        assert!(!is_refused(&mut add(&mut queues, 2, now, WorkKind::Request)), "another client");
        // The client has closed one of its connections.
        waiting.pop();
        assert!(!is_refused(&mut add(&mut queues, 1, now, WorkKind::Request)));
    }
}
