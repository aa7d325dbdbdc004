//! Generates the ids of new instances: UUIDs of version 1, which Marathon's clients parse and sort. They
//! follow from the batch's time, index and seed, so that every master generates the same ones.

use base::random::splitmix64;
use base::time::Timestamp;
use uuid::Uuid;

/// Ticks of 100 ns from the Gregorian reform, where version 1 begins to count, to the Unix epoch.
const EPOCH_TICKS: u64 = 0x01B2_1DD2_1381_4000;
const TICKS_PER_MILLI: u64 = 10_000;

/// Generates the ids of one batch.
pub(crate) struct InstanceIds {
    ticks: u64,
    /// Clock sequence and node: 62 random bits, so that the ids of two batches with the same time differ.
    clock_seq_and_node: [u8; 8],
}

impl InstanceIds {
    pub fn new(now: Timestamp, seed: u64, index: u64) -> Self {
        let mut clock_seq_and_node = splitmix64(seed ^ splitmix64(index, 0), 0).to_be_bytes();
        clock_seq_and_node[0] = clock_seq_and_node[0] & 0x3f | 0x80;
        // The multicast bit marks a node that is not the address of a network card (RFC 9562, section 6.10).
        clock_seq_and_node[2] |= 1;
        Self {
            ticks: now.millis().wrapping_mul(TICKS_PER_MILLI).wrapping_add(EPOCH_TICKS),
            clock_seq_and_node,
        }
    }

    pub(crate) fn generate(&mut self) -> Uuid {
        let ticks = self.ticks;
        self.ticks = ticks.wrapping_add(1);
        uuid_at(ticks, &self.clock_seq_and_node)
    }

    /// Leaves out this number of ids: those that [`nth_instance`] returns for a run.
    pub(crate) fn skip(&mut self, count: u32) {
        self.ticks = self.ticks.wrapping_add(count.into());
    }
}

fn uuid_at(ticks: u64, clock_seq_and_node: &[u8; 8]) -> Uuid {
    let high = (ticks >> 48) as u16 & 0x0fff | 0x1000;
    Uuid::from_fields(ticks as u32, (ticks >> 32) as u16, high, clock_seq_and_node)
}

/// Returns the `n` for which [`nth_instance`] returns `id`.
pub(crate) fn instances_between(first: Uuid, id: Uuid) -> u32 {
    id.as_fields().0.wrapping_sub(first.as_fields().0)
}

/// Returns the `n`th id after `first`. So a run with many instances stores only the first of their ids.
pub(crate) fn nth_instance(first: Uuid, n: u32) -> Uuid {
    if n == 0 {
        return first;
    }
    let (low, middle, high, clock_seq_and_node) = first.as_fields();
    let ticks = u64::from(low) | u64::from(middle) << 32 | u64::from(high & 0x0fff) << 48;
    uuid_at(ticks.wrapping_add(n.into()), clock_seq_and_node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_version_1_and_differ_by_time_seed_index_and_count() {
        let draw = |at, seed, index| InstanceIds::new(Timestamp::from_millis(at), seed, index).generate();
        let id = draw(1_577_836_800_000, 7, 1);
        assert_eq!((id.get_version_num(), id.get_variant()), (1, uuid::Variant::RFC4122));
        assert_eq!(id, draw(1_577_836_800_000, 7, 1));
        assert_eq!(id.get_timestamp().unwrap().to_unix().0, 1_577_836_800);
        let mut ids = InstanceIds::new(Timestamp::from_millis(1_577_836_800_000), 7, 1);
        let others = [draw(1, 7, 1), draw(1_577_836_800_000, 8, 1), draw(1_577_836_800_000, 7, 2)];
        assert_eq!(ids.generate(), id);
        assert!(!others.contains(&id));
        assert_eq!([ids.generate(), ids.generate()], [1, 2].map(|n| nth_instance(id, n)));
        ids.skip(7);
        assert_eq!((ids.generate(), nth_instance(id, 0)), (nth_instance(id, 10), id));
    }
}
