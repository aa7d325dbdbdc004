//! Reads a stored [`OrdMap`] as a [`BTreeMap`]. Its own reader allocates room for as many entries as the input announces, so a
//! wrong length would abort the process.

use std::collections::BTreeMap;

use imbl::OrdMap;
use serde::{Deserialize, Deserializer};

/// For `via` in [`base::tagged_fields`].
pub(super) fn stored_map<K: Ord + Clone, V: Clone>(read: BTreeMap<K, V>) -> OrdMap<K, V> {
    read.into_iter().collect()
}

/// For serde's `deserialize_with`.
pub(super) fn deserialize<'de, D, K, V>(deserializer: D) -> Result<OrdMap<K, V>, D::Error>
where
    D: Deserializer<'de>,
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de> + Clone,
{
    BTreeMap::deserialize(deserializer).map(stored_map)
}
