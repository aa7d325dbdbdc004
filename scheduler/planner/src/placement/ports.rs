//! Chooses the host ports of a task: fixed ones exactly as requested, dynamic ones from a pseudo-random start
//! in the agent's ranges, consecutive from there with wrap-around (marathon.md section 2.4).

use spec::app::HostPort;
use state::Agent;
use state::agent_condition::TaskHolder;
use state::feasibility::{AgentView, Allocated, PortProblem, PortRequirements};

use super::reason::{AgentLack, NAMED_MAX, PortLack};

/// Returns a host port for each requested one, or `None` if there are not enough.
pub(super) fn choose(required: &PortRequirements, agent: &AgentView<'_>, seed: u64) -> Option<Vec<u16>> {
    if !agent.has_ports(required, Allocated::Any) {
        return None;
    }
    let mut dynamic = free_ports(agent, seed).filter(|port| !required.fixed.contains(port));
    required
        .requested
        .iter()
        .map(|host| match host {
            HostPort::Fixed(port) => Some(*port),
            _ => dynamic.next(),
        })
        .collect()
}

/// Returns the free ports of the agent, beginning at a start that the seed determines.
fn free_ports<'a>(agent: &'a AgentView<'_>, seed: u64) -> impl Iterator<Item = u16> + 'a {
    let ranges = &agent.info.ports;
    let count = port_count(ranges);
    let start = usize::try_from(seed % (count.max(1) as u64)).unwrap_or_default();
    let in_order = (0..count).map(move |n| (start + n) % count);
    in_order.filter_map(|n| port_at(ranges, n)).filter(|port| agent.is_port_free(*port))
}

/// Returns the number of ports in these ranges.
fn port_count(ranges: &[(u16, u16)]) -> usize {
    ranges.iter().map(|(first, last)| width(*first, *last)).sum()
}

fn width(first: u16, last: u16) -> usize {
    (usize::from(last) + 1).saturating_sub(first.into())
}

/// Returns the `n`th port of these ranges.
fn port_at(ranges: &[(u16, u16)], mut n: usize) -> Option<u16> {
    for (first, last) in ranges {
        let width = width(*first, *last);
        if n < width {
            return u16::try_from(usize::from(*first) + n).ok();
        }
        n -= width;
    }
    None
}

/// Returns the number of free ports of an agent.
pub(super) fn free_count(agent: &Agent) -> usize {
    let (ranges, taken) = (agent.info.ports.as_slice(), &agent.ports);
    let used_in = |(first, last): &(u16, u16)| taken.range(*first..=*last).count();
    // Ports of tasks that were placed before the ranges were changed may be outside.
    let used: usize = match (ranges, taken.get_min(), taken.get_max()) {
        (_, None, _) => 0,
        ([(first, last)], Some((lowest, _)), Some((highest, _))) if first <= lowest && highest <= last => {
            taken.len()
        }
        _ => ranges.iter().map(used_in).sum(),
    };
    port_count(ranges) - used
}

/// Returns which ports are missing.
pub(super) fn missing(required: &PortRequirements, agent: &AgentView<'_>) -> AgentLack {
    if let Some(port) = required.conflict {
        return AgentLack::PortTwice(port);
    }
    let problem = |port: &u16| Some((*port, agent.fixed_port_problem(required, *port)?));
    let problems = required.fixed.iter().filter_map(problem);
    let problems = problems.take(NAMED_MAX).map(|(port, problem)| match problem {
        PortProblem::Taken(task) => PortLack::Taken(port, TaskHolder::of(task.instance.owner.clone())),
        PortProblem::Planned => PortLack::Planned(port),
        PortProblem::Kept(app) => PortLack::Kept(port, TaskHolder::of(app.clone())),
        PortProblem::Listed(app) => PortLack::Listed(port, TaskHolder::of(app.clone())),
        PortProblem::NotAllowed => {
            PortLack::NotAllowed { port, allowed: [&agent.info.ports[..], &agent.info.fixed_ports].concat() }
        }
    });
    let problems: Vec<PortLack> = problems.collect();
    let (needed, free, listed) =
        (agent.ports_used(required), agent.usable_ports(), agent.former_port_count());
    if !problems.is_empty() {
        AgentLack::Ports(problems)
    } else if listed > 0 && needed <= free + listed {
        AgentLack::ListedPorts
    } else {
        AgentLack::PortCount { needed, free }
    }
}
