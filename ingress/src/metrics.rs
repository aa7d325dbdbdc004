//! The counters of an app, and of each of its tasks.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use routes::{Answers, AppTraffic, LATENCY_BOUNDS_MICROS};

/// A number that only grows.
#[derive(Default)]
pub struct TrafficCounter(AtomicU64);

impl TrafficCounter {
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The live form of [`AppTraffic`].
#[derive(Default)]
pub struct TrafficCounters {
    responses: [TrafficCounter; 5],
    pub errors: TrafficCounter,
    pub retries: TrafficCounter,
    pub connections: TrafficCounter,
    latency_buckets: [TrafficCounter; LATENCY_BOUNDS_MICROS.len() + 1],
    latency_sum_micros: TrafficCounter,
}

impl TrafficCounters {
    pub fn count_response(&self, status: u16, latency: Duration) {
        let micros = latency.as_micros() as u64;
        self.responses[usize::from(status / 100).clamp(1, 5) - 1].add(1);
        self.latency_buckets[LATENCY_BOUNDS_MICROS.partition_point(|&bound| bound < micros)].add(1);
        self.latency_sum_micros.add(micros);
        if status >= 500 {
            self.errors.add(1);
        }
    }

    /// Returns the number of requests and connections.
    pub fn total(&self) -> u64 {
        self.responses.iter().chain([&self.connections]).map(TrafficCounter::get).sum()
    }

    pub fn read(&self) -> AppTraffic {
        AppTraffic {
            responses: self.responses.each_ref().map(TrafficCounter::get),
            errors: self.errors.get(),
            retries: self.retries.get(),
            connections: self.connections.get(),
            latency_buckets: self.latency_buckets.iter().map(TrafficCounter::get).collect(),
            latency_sum_micros: self.latency_sum_micros.get(),
            backends: BTreeMap::new(),
        }
    }
}

/// The live form of [`Answers`].
#[derive(Default)]
pub struct AnswerCounters {
    served: TrafficCounter,
    failed: TrafficCounter,
}

impl AnswerCounters {
    pub fn count(&self, status: u16) {
        let counter = if status >= 500 { &self.failed } else { &self.served };
        counter.add(1);
    }

    pub fn read(&self) -> Answers {
        let errors = self.failed.get();
        Answers { requests: self.served.get() + errors, errors }
    }
}
