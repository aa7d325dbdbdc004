//! Finds the machines that have stopped answering, so that new connections avoid them. Unlike the leader's verdict, this takes about
//! three seconds, needs no masters, and is right for a cut between just two machines.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use spec::wire::network::machine_address;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::interrupted::Interrupted;
use super::supervisor::NetworkInput;
use super::tunnel_watch::WorkingNetwork;
use super::{echo, on_own_thread, resets};
use crate::limits::WATCHED_MACHINES_MAX;

const ROUND: Duration = Duration::from_millis(800);
/// Unanswered pings in a row after which a machine is silent.
const MISSES_MAX: u32 = 3;

/// The unanswered pings in a row, of each machine that has ever answered. The others may just ignore pings.
#[derive(Default)]
struct Misses(BTreeMap<Ipv4Addr, u32>);

impl Misses {
    /// Returns the machines whose turn it is, and those that have missed their last ping.
    fn due(&mut self, machines: &BTreeSet<Ipv4Addr>, round: usize) -> BTreeSet<Ipv4Addr> {
        self.0.retain(|machine, _| machines.contains(machine));
        let turns = machines.len().div_ceil(WATCHED_MACHINES_MAX).max(1);
        machines.iter().copied().skip(round % turns).step_by(turns).chain(self.at_least(1)).collect()
    }

    fn count(&mut self, asked: &BTreeSet<Ipv4Addr>, unanswered: &BTreeSet<Ipv4Addr>) {
        self.0.extend(asked.difference(unanswered).map(|machine| (*machine, 0)));
        for machine in unanswered {
            self.0.entry(*machine).and_modify(|misses| *misses = misses.saturating_add(1));
        }
    }

    fn at_least(&self, count: u32) -> BTreeSet<Ipv4Addr> {
        self.0.iter().filter(|(_, misses)| **misses >= count).map(|(machine, _)| *machine).collect()
    }
}

/// Keeps [`NetworkInput::silent`] up to date, and resets the connections that a silence has left behind, until it is dropped.
pub(super) async fn run(network: watch::Receiver<WorkingNetwork>, input: watch::Sender<NetworkInput>) {
    let (mut misses, mut ticks) = (Misses::default(), interval(ROUND));
    let mut interrupted = Interrupted::default();
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for round in 0.. {
        ticks.tick().await;
        let others = network.borrow().clone().and_then(|(rows, own)| {
            let subnets = rows.excerpt([])?.machines.into_iter().map(|machine| machine.subnet);
            Some(subnets.filter(|subnet| *subnet != own).map(machine_address).collect())
        });
        let due = misses.due(&others.unwrap_or_default(), round);
        let asked = due.clone();
        if !due.is_empty()
            && let Ok(unanswered) = on_own_thread(move || echo::unanswered(due, ROUND)).await
        {
            misses.count(&asked, &unanswered);
        }
        let silent = misses.at_least(MISSES_MAX);
        let before = input.borrow().clone();
        input.send_if_modified(|input| std::mem::replace(&mut input.silent, silent.clone()) != silent);
        let Some((rows, _)) = network.borrow().clone() else { continue };
        let fallen = &silent - &before.silent;
        if !fallen.is_empty()
            && let Some(table) = rows.excerpt([])
        {
            interrupted
                .add(on_own_thread(move || Interrupted::read(&table, &fallen)).await.unwrap_or_default());
        }
        if let Some(stale) = interrupted.take_stale(&rows, &silent) {
            system::tasks::spawn(resets::reset_chosen(before.docker, move || {
                Ok(move |ends| stale.contains(&ends))
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_silent_after_three_misses_unless_it_has_never_answered() {
        let [dying, deaf] = [1, 2].map(Ipv4Addr::from_bits);
        let (both, mut misses) = (BTreeSet::from([dying, deaf]), Misses::default());
        let mut silent_after = |unanswered: &[Ipv4Addr]| {
            misses.count(&both, &unanswered.iter().copied().collect());
            misses.at_least(MISSES_MAX).len()
        };
        let all = &[dying, deaf][..];
        assert_eq!([&[deaf], all, all, all, &[deaf]].map(&mut silent_after), [0, 0, 0, 1, 0]);
    }

    #[test]
    fn many_machines_take_turns_and_a_suspect_is_in_each() {
        let machines = BTreeSet::from_iter((0..1000).map(Ipv4Addr::from_bits));
        let suspect = Ipv4Addr::from_bits(7);
        let mut misses = Misses([(suspect, 1)].into());
        let turns = [0, 1, 2, 3].map(|round| misses.due(&machines, round));
        assert!(turns.iter().all(|turn| turn.len() <= WATCHED_MACHINES_MAX && turn.contains(&suspect)));
        assert_eq!(BTreeSet::from_iter(turns.into_iter().flatten()), machines);
    }
}
