//! Cell compaction, the packing measure of Borg's authors: machines are removed at random until the tasks no
//! longer fit. The fewer machines are needed, the better the packing. If the tasks do not fit at first, the
//! same machines are added again.
//!
//! The lower bound for every method is the number of machines whose total capacity is sufficient.

use spec::wire::AgentInfo;

use super::fill::PackWorkload;
use super::method::PackMethod;
use super::{UNPLACED_PER_1000_MAX, for_each_seed};

/// Number of copies of each machine at the beginning.
const COPIES: usize = 2;
/// First step of the search above a number of machines that is too small.
const STRIDE: usize = 16;

/// Runs the compaction with every method and prints the number of machines needed.
pub(super) fn run(work: &PackWorkload, methods: &[PackMethod], seeds: u64) {
    let show = |name: &str, needed: Vec<Option<usize>>| {
        println!("{name:20} {}", shown(needed, work.agents.len()));
    };
    let machines = for_each_seed(seeds, |seed| machines(work, seed));
    let of = |seed: u64| &machines[usize::try_from(seed - 1).unwrap_or_default()][..];
    let bounds = for_each_seed(seeds, |seed| fewest_machines(of(seed), 0, |some| work.are_enough(some)));
    for method in methods {
        let needed = for_each_seed(seeds, |seed| {
            let bound = bounds[usize::try_from(seed - 1).unwrap_or_default()]?;
            fewest_machines(of(seed), bound.saturating_sub(1), |some| fits(some, work, *method, seed))
        });
        show(&method.to_string(), needed);
    }
    show("bound", bounds);
}

/// Formats the numbers as percentages. `None` means that even all copies were too few.
fn shown(needed: Vec<Option<usize>>, all: usize) -> String {
    let mut needed: Vec<_> = needed.into_iter().map(|count| count.unwrap_or(usize::MAX)).collect();
    needed.sort_unstable();
    let at = |percent: usize| match needed.get((needed.len() * percent).div_ceil(100).saturating_sub(1)) {
        Some(&usize::MAX) | None => format!("> {}", COPIES * 100),
        Some(count) => format!("{:.1}", *count as f64 * 100.0 / all as f64),
    };
    format!("{:>5} % of the machines at the 90th percentile ({} to {})", at(90), at(0), at(100))
}

/// Returns all copies of the machines in random order, which is the same for every method.
fn machines(work: &PackWorkload, seed: u64) -> Vec<AgentInfo> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut copy = || {
        let mut machines = work.agents.clone();
        rng.shuffle(&mut machines);
        machines
    };
    (0..COPIES).flat_map(|_| copy()).collect()
}

/// Returns how many of the first machines are sufficient, given a number that is too small.
fn fewest_machines(
    machines: &[AgentInfo],
    too_few: usize,
    is_sufficient: impl Fn(&[AgentInfo]) -> bool,
) -> Option<usize> {
    let (mut too_few, mut stride) = (too_few, STRIDE);
    let mut enough = loop {
        let count = (too_few + stride).min(machines.len());
        if is_sufficient(&machines[..count]) {
            break count;
        }
        if count == machines.len() {
            return None;
        }
        (too_few, stride) = (count, stride * 2);
    };
    while enough - too_few > 1 {
        let count = usize::midpoint(too_few, enough);
        if is_sufficient(&machines[..count]) {
            enough = count;
        } else {
            too_few = count;
        }
    }
    Some(enough)
}

fn fits(machines: &[AgentInfo], work: &PackWorkload, method: PackMethod, seed: u64) -> bool {
    let most = work.apps.len() * UNPLACED_PER_1000_MAX / 1000;
    method.unplaced(machines, &work.apps, seed, most).len() <= most
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::place::bench_cluster::{AGENT_CAPACITY, agent_info};

    #[test]
    fn the_smallest_sufficient_number_of_machines_is_found() {
        let machines: Vec<_> = (0..300).map(|n| agent_info(n, AGENT_CAPACITY)).collect();
        for wanted in [1, 2, 16, 17, 120, 299, 300] {
            for too_few in [0, wanted / 2, wanted - 1] {
                assert_eq!(fewest_machines(&machines, too_few, |some| some.len() >= wanted), Some(wanted));
            }
        }
        assert_eq!(fewest_machines(&machines, 10, |_| false), None);
    }

    #[test]
    fn runs_that_need_too_many_machines_are_shown_as_a_lower_bound() {
        let needed = (1..=11).map(|n| (n < 11).then_some(n * 10)).collect();
        assert_eq!(shown(needed, 100), "100.0 % of the machines at the 90th percentile (10.0 to > 200)");
        let needed = (1..=11).map(|n| (n < 10).then_some(n * 10)).collect();
        assert_eq!(shown(needed, 100), "> 200 % of the machines at the 90th percentile (10.0 to > 200)");
    }
}
