//! Tells the instances of a run with roles where the others are.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use base::random::splitmix64;
use spec::limits::GANG_HOSTS_MAX;
use spec::wire::{AgentInfo, Assignments, GangPeers};
use state::{Run, State, Task};

/// The ports of gangs that have not reserved one: above service ports, and below those that Linux gives to connections.
const SPARE_PORTS: Range<u16> = 20_001..31_000;

/// Sets [`RunTask::peers`](spec::wire::RunTask::peers) of the instances that are about to be launched.
pub(super) fn add(state: &State, assignments: &mut Assignments) {
    let mut by_run = BTreeMap::new();
    for assignment in assignments.to_run.iter_mut().filter(|assignment| assignment.identity.is_some()) {
        let task = state.tasks.get(&assignment.task).filter(|task| task.started_at.is_none());
        if let Some(run) = task.and_then(|task| state.runs.get(task.id.run()?)) {
            let peers = by_run.entry(&run.info.id).or_insert_with(|| Arc::new(peers_of(state, run)));
            assignment.peers = Some(peers.clone());
        }
    }
}

fn peers_of(state: &State, run: &Run) -> GangPeers {
    let place = |rank: u32| {
        let task = state.tasks.get(&run.task_id(rank))?;
        Some((task, &state.agents.get(&task.agent)?.info))
    };
    let size = run.job.instances();
    let listed = if size <= GANG_HOSTS_MAX { size } else { 0 };
    GangPeers {
        main: place(0).map(|(task, agent)| SocketAddr::new(agent.ip, main_port(run, task, agent))),
        hosts: (0..listed).map(|rank| place(rank).map(|(_, agent)| agent.ip)).collect(),
        role_sizes: run.job.roles.iter().map(|role| role.instances).collect(),
        framework: run.job.framework,
    }
}

/// Returns the port that a framework has reserved for the first instance. Other gangs reserve none, which would change their
/// `PORT` and where they fit: they get one that the agent gives to no task, and that every leader derives alike. A restart of
/// the whole gang gets another one, in case this was in use.
fn main_port(run: &Run, first: &Task, agent: &AgentInfo) -> u16 {
    let reserved = run.job.framework.and(first.host_ports.last().copied());
    reserved.unwrap_or_else(|| {
        let restarts = run.gang.as_ref().map_or(0, |gang| gang.restarts.count);
        let (high, low) = first.id.instance.uuid.as_u64_pair();
        spare_port(
            splitmix64(high ^ low, restarts.into()),
            &[&agent.ports[..], &agent.fixed_ports[..]].concat(),
        )
    })
}

/// Picks one of [`SPARE_PORTS`], outside of these inclusive ranges unless they cover all.
fn spare_port(random: u64, taken: &[(u16, u16)]) -> u16 {
    let start = SPARE_PORTS.start + u16::try_from(random % SPARE_PORTS.len() as u64).unwrap_or(0);
    let mut ports = (start..SPARE_PORTS.end).chain(SPARE_PORTS.start..start);
    ports.find(|port| !taken.iter().any(|(first, last)| (first..=last).contains(&port))).unwrap_or(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spare_port_is_none_that_tasks_may_get() {
        assert_eq!(spare_port(4, &[(31_000, 32_000)]), 20_005);
        assert_eq!(spare_port(4, &[(20_003, 20_010)]), 20_011);
        assert_eq!(spare_port(4, &[(20_003, 40_000)]), 20_001);
    }
}
