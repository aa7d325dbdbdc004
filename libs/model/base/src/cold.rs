//! Sorting and collecting for code that isn't hot, with less machine code than the standard library's.
//!
//! The compiler makes a copy of the whole sorting algorithm for each call of `sort_by` and its relatives, and for each `collect` into a
//! B-tree, which sorts first. Hundreds of such copies take minutes to optimise. Here all callers share one sort, at the price of an
//! indirect call for each comparison. Placement, DNS and the lists of the REST API keep the standard methods.

use std::cmp::Ordering;

/// Stable sorts, with the same results as the methods of slices that have these names without `cold_`.
pub trait ColdSort<T> {
    /// Like `sort_by`.
    fn cold_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like `sort_by_key`.
    fn cold_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.cold_sort_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Like `sort`.
    fn cold_sort(&mut self)
    where
        T: Ord,
    {
        self.cold_sort_by(T::cmp);
    }
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let order = sorted_positions(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        rearrange(order, &mut |a, b| self.swap(a, b));
    }
}

/// Returns, for each place of the sorted slice, where its element is now.
#[inline(never)]
fn sorted_positions(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order = Vec::from_iter(0..length);
    order.sort_by(|&a, &b| compare(a, b));
    order
}

/// Brings the element at `order[place]` to each place. It follows each cycle of the permutation, and marks a place as done by
/// letting it name itself.
#[inline(never)]
fn rearrange(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut place = start;
        loop {
            let source = std::mem::replace(&mut order[place], place);
            if source == start {
                break;
            }
            swap(place, source);
            place = source;
        }
    }
}

/// Collects by inserting one item after the other.
pub trait ColdCollect: IntoIterator + Sized {
    /// Like `collect`. Of a map's entries with one key, the last value stays. `FromIterator` only lets the compiler infer the type
    /// of the items, as it does for `collect`.
    fn cold_collect<C: Default + Extend<Self::Item> + FromIterator<Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: IntoIterator> ColdCollect for I {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// All lists of up to seven keys below four have every kind of cycle, and many ties.
    #[test]
    fn sorting_and_collecting_give_the_results_of_the_standard_library() {
        for length in 0..=7 {
            for digits in 0..4_u32.pow(length) {
                let pairs = Vec::from_iter((0..length).map(|place| (digits >> (2 * place) & 3, place)));
                let mut expected = pairs.clone();
                expected.sort_by_key(|pair| pair.0);
                let mut sorted = pairs.clone();
                sorted.cold_sort_by_key(|pair| pair.0);
                assert_eq!(sorted, expected);

                assert_eq!(pairs.clone().cold_collect::<BTreeMap<_, _>>(), BTreeMap::from_iter(pairs));
            }
        }
    }
}
