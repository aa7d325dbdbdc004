//! The workload of a fault test: clients that use the cluster through all its masters during the faults and
//! record every operation.
//!
//! Some apps have no tasks and serve as registers with many operations per second. Others have tasks that are
//! scaled. The clients switch to new apps from time to time, which keeps the history of each app short enough
//! to be checked.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::cluster::rest;
use crate::history::{Call, CallOutcome, Operation, RegisterField};
use crate::machines::namespace::APP_GROUP;

/// Number of clients that use registers, and number of registers at a time.
const REGISTER_CLIENTS: u32 = 5;
const REGISTERS: u64 = 3;
/// Number of clients with a short timeout. All others may wait for a stopped master, and the longest time
/// without a write would then only measure their timeout.
const IMPATIENT_CLIENTS: u32 = 2;
const IMPATIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a register is used.
const REGISTER_LIFETIME: Duration = Duration::from_secs(15);
/// Number of clients that use apps with tasks, each its own.
const TASK_CLIENTS: u32 = 3;
/// Time for which an app with tasks is used; then it is removed.
const TASK_LIFETIME: Duration = Duration::from_secs(45);
/// Maximum number of instances of an app.
const INSTANCES_MAX: u64 = 3;
/// Number of attempts to remove an app.
const REMOVE_TRIES: u32 = 5;
/// Number of unexpected responses that are kept.
const UNEXPECTED_KEPT_MAX: usize = 10;

/// Data shared by all clients.
#[derive(Default)]
pub struct WorkloadShared {
    stop: AtomicBool,
    value: AtomicU64,
    /// Statistics of all clients.
    pub stats: WorkloadStats,
}

/// Counters, in operations and microseconds.
#[derive(Default)]
pub struct WorkloadStats {
    /// Operations with a definite response, including refusals.
    pub ok: AtomicU64,
    /// Operations that certainly had no effect.
    pub failed: AtomicU64,
    /// Operations with an unknown outcome.
    pub unknown: AtomicU64,
    /// Acknowledged writes.
    pub writes: AtomicU64,
    last_write: AtomicU64,
    longest_gap: AtomicU64,
    unexpected: std::sync::Mutex<Vec<String>>,
}

impl WorkloadStats {
    fn record(&self, operation: &Operation) {
        let counter = match operation.outcome {
            CallOutcome::Failed => &self.failed,
            CallOutcome::Unknown => &self.unknown,
            _ => &self.ok,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        if operation.outcome == CallOutcome::Done {
            self.writes.fetch_add(1, Ordering::Relaxed);
            let before = self.last_write.fetch_max(operation.returned, Ordering::Relaxed);
            // There is no gap before the first write.
            if before > 0 {
                self.longest_gap.fetch_max(operation.returned.saturating_sub(before), Ordering::Relaxed);
            }
        }
    }

    /// Returns the longest time between two accepted writes.
    pub fn longest_gap(&self) -> Duration {
        Duration::from_micros(self.longest_gap.load(Ordering::Relaxed))
    }

    /// Returns the responses that no client should ever get.
    pub fn unexpected_answers(&self) -> Vec<String> {
        self.unexpected.lock().map(|found| found.clone()).unwrap_or_default()
    }

    fn record_unexpected(&self, response: String) {
        if let Ok(mut found) = self.unexpected.lock()
            && found.len() < UNEXPECTED_KEPT_MAX
        {
            found.push(response);
        }
    }
}

/// All running clients.
pub struct Workload {
    /// The data shared by the clients.
    pub shared: Arc<WorkloadShared>,
    threads: Vec<JoinHandle<Vec<Operation>>>,
}

impl Workload {
    /// Starts the clients.
    pub fn start(masters: &[SocketAddr], seed: u64, since: Instant) -> Self {
        let shared = Arc::new(WorkloadShared::default());
        let client = |number: u32| WorkloadClient {
            number,
            masters: masters.to_vec(),
            rng: Rng::with_seed(seed.wrapping_mul(1000).wrapping_add(number.into())),
            since,
            shared: shared.clone(),
            history: Vec::new(),
        };
        let threads = (0..REGISTER_CLIENTS + TASK_CLIENTS)
            .map(client)
            .map(|client| {
                std::thread::spawn(move || {
                    if client.number < REGISTER_CLIENTS { client.use_registers() } else { client.use_tasks() }
                })
            })
            .collect();
        Self { shared, threads }
    }

    /// Stops the clients and returns the operations that they recorded.
    pub fn stop(self) -> anyhow::Result<Vec<Operation>> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut history = Vec::new();
        for thread in self.threads {
            history.extend(thread.join().map_err(|_| anyhow::anyhow!("a client panicked"))?);
        }
        Ok(history)
    }
}

struct WorkloadClient {
    number: u32,
    masters: Vec<SocketAddr>,
    rng: Rng,
    since: Instant,
    shared: Arc<WorkloadShared>,
    history: Vec<Operation>,
}

impl WorkloadClient {
    fn use_registers(mut self) -> Vec<Operation> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let key = format!("/{APP_GROUP}/r{}-{}", self.rng.u64(0..REGISTERS), self.age(REGISTER_LIFETIME));
            let call = match self.rng.u8(0..20) {
                0..=1 => Call::Create([self.value(), self.value(), 0]),
                2 => Call::Delete,
                3..=6 => Call::Set(RegisterField::Label, self.value()),
                7..=10 => Call::Set(RegisterField::Variable, self.value()),
                _ => Call::Read,
            };
            self.operate(&key, call);
            std::thread::sleep(Duration::from_millis(self.rng.u64(5..60)));
        }
        self.history
    }

    fn use_tasks(mut self) -> Vec<Operation> {
        let mut current = String::new();
        while !self.shared.stop.load(Ordering::Relaxed) {
            let key = format!("/{APP_GROUP}/t{}-{}", self.number, self.age(TASK_LIFETIME));
            if key != current {
                self.remove(&current);
                current.clone_from(&key);
            }
            let call = match self.rng.u8(0..20) {
                0..=3 => Call::Create([self.value(), self.value(), self.rng.u64(1..=INSTANCES_MAX)]),
                4 => Call::Delete,
                5 => Call::Set(RegisterField::Label, self.value()),
                6..=12 => Call::Set(RegisterField::Instances, self.rng.u64(0..=INSTANCES_MAX)),
                _ => Call::Read,
            };
            self.operate(&key, call);
            std::thread::sleep(Duration::from_millis(self.rng.u64(200..1200)));
        }
        self.history
    }

    /// Removes an app that is no longer used.
    fn remove(&mut self, key: &str) {
        for _ in 0..REMOVE_TRIES {
            if key.is_empty()
                || matches!(self.operate(key, Call::Delete), CallOutcome::Done | CallOutcome::Absent)
            {
                return;
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    fn operate(&mut self, key: &str, call: Call) -> CallOutcome {
        let Some(master) = self.rng.choice(self.masters.iter().copied()) else { return CallOutcome::Failed };
        let timeout = if self.number < IMPATIENT_CLIENTS { IMPATIENT_TIMEOUT } else { rest::TIMEOUT };
        let operation = operate(master, self.number, timeout, key, call, self.since, &self.shared.stats);
        let outcome = operation.outcome;
        self.history.push(operation);
        outcome
    }

    /// Returns the number of lifetimes since the start.
    fn age(&self, lifetime: Duration) -> u128 {
        self.since.elapsed().as_millis() / lifetime.as_millis()
    }

    /// Returns a value that no other operation uses.
    fn value(&self) -> u64 {
        self.shared.value.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// Performs one operation through one master and records it. `client` is the number of the client.
pub fn operate(
    master: SocketAddr,
    client: u32,
    timeout: Duration,
    key: &str,
    call: Call,
    since: Instant,
    stats: &WorkloadStats,
) -> Operation {
    let now = || u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX);
    let (method, path, body) = rest::request(key, call);
    let invoked = now();
    let answer = rest::send_within(timeout, master, method, &path, &body);
    let returned = now();
    let outcome = rest::outcome(call, &answer).unwrap_or_else(|response| {
        stats.record_unexpected(format!("{master} {key}: {response}"));
        CallOutcome::Unknown
    });
    let operation = Operation { client, key: key.to_owned(), call, outcome, invoked, returned };
    stats.record(&operation);
    operation
}
