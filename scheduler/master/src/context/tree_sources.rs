//! Spreads the readers of a tree over the agents that have it. Each source serves few at once, and each reader becomes a source, so
//! the time to reach all agents grows with the logarithm of their number.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, TreeKey};
use parking_lot::{Mutex, MutexGuard};
use state::TreeStore;
use tokio::sync::Notify;

/// Readers of one tree at one source. With two, a slow one does not leave the source idle.
const READERS_MAX: usize = 2;
/// Cached copies of one tree that are remembered.
const CACHES_MAX: usize = 256;

/// The sources of the trees that this master has delivered.
#[derive(Debug, Default)]
pub(crate) struct SourcePools(Mutex<BTreeMap<TreeKey, Arc<SourcePool>>>);

impl SourcePools {
    pub(crate) fn of(&self, key: &TreeKey, store: &TreeStore) -> Arc<SourcePool> {
        let mut pools = locked(&self.0);
        if !pools.contains_key(key) {
            pools.retain(|key, _| store.trees.contains_key(key));
        }
        pools.entry(key.clone()).or_default().clone()
    }
}

/// The sources of one tree.
#[derive(Debug, Default)]
pub(crate) struct SourcePool {
    /// The agents that have received it. This is a hint: they may have deleted it since.
    caches: Mutex<BTreeSet<AgentId>>,
    readers: Mutex<BTreeMap<AgentId, usize>>,
    /// Only the first reader in the queue looks for a source.
    queue: tokio::sync::Mutex<()>,
    released: Notify,
}

/// A reader's place at a source, until it is dropped.
pub(crate) struct SourceSlot<'a> {
    pool: &'a SourcePool,
    pub(crate) source: AgentId,
}

impl SourcePool {
    /// Waits for a place at the least busy of the caches and `holders` that are usable. Returns `None` if none is usable.
    pub(crate) async fn acquire(
        &self,
        holders: &[AgentId],
        is_usable: impl Fn(&AgentId) -> bool,
    ) -> Option<SourceSlot<'_>> {
        let _first = self.queue.lock().await;
        loop {
            {
                let caches = locked(&self.caches);
                let mut readers = locked(&self.readers);
                let usable = caches.iter().chain(holders).filter(|source| is_usable(source));
                let source = usable.min_by_key(|source| readers.get(*source).copied().unwrap_or(0))?.clone();
                let count = readers.entry(source.clone()).or_default();
                if *count < READERS_MAX {
                    *count += 1;
                    return Some(SourceSlot { pool: self, source });
                }
            }
            self.released.notified().await;
        }
    }
}

impl SourceSlot<'_> {
    /// Makes the reader a source.
    pub(crate) fn succeeded(self, reader: &AgentId) {
        let mut caches = locked(&self.pool.caches);
        if caches.len() < CACHES_MAX {
            caches.insert(reader.clone());
        }
    }

    /// Forgets the source, unless it is a holder.
    pub(crate) fn failed(self) {
        locked(&self.pool.caches).remove(&self.source);
    }
}

impl Drop for SourceSlot<'_> {
    fn drop(&mut self) {
        locked(&self.pool.readers).entry(self.source.clone()).and_modify(|count| *count -= 1);
        self.pool.released.notify_one();
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[cfg(test)]
mod tests;
