//! Tests the other machines and their containers again and again, so that a failure becomes a condition of this machine. The tests
//! also open the tunnels of a machine behind NAT, which others cannot call first.

use std::collections::BTreeSet;
use std::time::Duration;

use feed::NetworkRows;
use spec::wire::network::{Ipv4Net, NetworkMachine, Reachability, machine_address};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{echo, on_own_thread};

/// Time between two rounds, and after a round with a failure.
const PAUSE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Machines whose turn it is in one round. As many that have failed are tested again.
const MACHINES_PER_ROUND: usize = 32;

/// The latest table and the subnet of this machine, while the network is set up here.
pub(super) type WorkingNetwork = Option<(NetworkRows, Ipv4Net)>;

/// Runs until it is dropped. A machine counts as unreached when it has failed twice in a row.
pub(super) async fn run(network: watch::Receiver<WorkingNetwork>, problem: watch::Sender<Option<String>>) {
    let mut suspects = BTreeSet::new();
    for round in usize::from(fastrand::u16(..)).. {
        sleep(if suspects.is_empty() { PAUSE } else { RETRY_PAUSE }).await;
        let failures = test_round(&network, round, &suspects).await.unwrap_or_default();
        problem.send_replace(
            failures.iter().find(|(subnet, _)| suspects.contains(subnet)).map(|(_, text)| text.clone()),
        );
        suspects = failures.into_iter().map(|(subnet, _)| subnet).take(MACHINES_PER_ROUND).collect();
    }
}

/// Returns the subnets of the machines that have failed, each with the problem.
async fn test_round(
    network: &watch::Receiver<WorkingNetwork>,
    round: usize,
    suspects: &BTreeSet<Ipv4Net>,
) -> Option<Vec<(Ipv4Net, String)>> {
    let (rows, own) = network.borrow().clone()?;
    let table = rows.excerpt([])?;
    let own = table.machines.iter().find(|machine| machine.subnet == own)?;
    let turns = table.machines.len().div_ceil(MACHINES_PER_ROUND);
    let is_due = |(nth, machine): &(usize, &NetworkMachine)| {
        (nth % turns == round % turns || suspects.contains(&machine.subnet))
            && !table.away.contains(&machine.subnet)
    };
    let due: Vec<_> = table.machines.iter().enumerate().filter(is_due).map(|(_, machine)| machine).collect();
    let addresses: Vec<_> = due.iter().map(|machine| machine_address(machine.subnet)).collect();
    let network = network.clone();
    let subnets: Vec<_> = due.iter().map(|machine| machine.subnet).collect();
    let latest = move || network.borrow().as_ref()?.0.excerpt(subnets.clone());
    let current = latest.clone();
    let results = on_own_thread(move || echo::reachability(&addresses, current)).await.ok()?;
    let away = &latest()?.away;
    let failures = due.into_iter().zip(results).filter(|(machine, _)| !away.contains(&machine.subnet));
    let describe =
        |(other, result): (&NetworkMachine, Reachability)| Some((other.subnet, result.problem(own, other)?));
    Some(failures.filter_map(describe).collect())
}
