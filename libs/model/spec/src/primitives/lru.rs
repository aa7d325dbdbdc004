//! A cache with a bound on the weight of its entries. Entries that were used least recently are dropped first.

use std::borrow::Borrow;
use std::collections::BTreeMap;

/// A map whose entries together weigh at most `WEIGHT_MAX`, usually in bytes.
#[derive(Clone, Debug)]
pub struct LruCache<K, V, const WEIGHT_MAX: usize> {
    entries: BTreeMap<K, LruEntry<V>>,
    /// The key of each entry by the time of its last use, oldest first.
    by_use: BTreeMap<u64, K>,
    /// Number of uses so far, which serves as the time.
    uses: u64,
    weight: usize,
}

#[derive(Clone, Debug)]
struct LruEntry<V> {
    value: V,
    weight: usize,
    used_at: u64,
}

impl<K, V, const WEIGHT_MAX: usize> LruCache<K, V, WEIGHT_MAX> {
    /// Creates an empty cache.
    pub const fn new() -> Self {
        Self { entries: BTreeMap::new(), by_use: BTreeMap::new(), uses: 0, weight: 0 }
    }
}

impl<K, V, const WEIGHT_MAX: usize> Default for LruCache<K, V, WEIGHT_MAX> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord + Clone, V, const WEIGHT_MAX: usize> LruCache<K, V, WEIGHT_MAX> {
    /// Returns the value of a key, and counts as a use of it.
    pub fn get<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let entry = self.entries.get_mut(key)?;
        self.uses += 1;
        if let Some(key) = self.by_use.remove(&entry.used_at) {
            self.by_use.insert(self.uses, key);
        }
        entry.used_at = self.uses;
        Some(&entry.value)
    }

    /// Adds an entry, or replaces the one with the same key, and drops others until the weight is within the
    /// bound. An entry that is heavier than the bound itself is not kept.
    pub fn insert(&mut self, key: K, value: V, weight: usize) {
        self.uses += 1;
        let entry = LruEntry { value, weight, used_at: self.uses };
        self.by_use.insert(self.uses, key.clone());
        self.weight += weight;
        if let Some(before) = self.entries.insert(key, entry) {
            self.by_use.remove(&before.used_at);
            self.weight -= before.weight;
        }
        while self.weight > WEIGHT_MAX
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.weight -= self.entries.remove(&oldest).map_or(0, |entry| entry.weight);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(cache: &LruCache<u32, &str, 10>) -> Vec<u32> {
        assert_eq!(cache.by_use.len(), cache.entries.len());
        assert_eq!(cache.weight, cache.entries.values().map(|entry| entry.weight).sum::<usize>());
        cache.entries.keys().copied().collect()
    }

    #[test]
    fn the_least_recently_used_entries_are_dropped() {
        let mut cache = LruCache::new();
        for key in 1..=3 {
            cache.insert(key, "x", 3);
        }
        assert_eq!(cache.get(&1), Some(&"x"));
        assert_eq!(cache.get(&9), None);
        cache.insert(4, "x", 3);
        assert_eq!(keys(&cache), [1, 3, 4], "2 was not used for longest");
        cache.insert(1, "y", 7);
        assert_eq!((keys(&cache), cache.get(&1)), (vec![1, 4], Some(&"y")));
        cache.insert(5, "x", 11);
        assert_eq!(keys(&cache), [0; 0], "it is heavier than the bound");
    }
}
