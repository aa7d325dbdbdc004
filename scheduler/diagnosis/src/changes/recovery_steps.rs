//! The way home after `masters recover`: what is left to do, in order, each step with its cost. Pure.
//!
//! First the dead machines are declared off. Then their volumes go on from mirrors, copies and backups, which needs no new machine.
//! Last, each dead machine is replaced, which rebuilds its members and gives its master's seat to the new one. The steps follow from
//! the state alone, so every command that takes one can print the next.

use state::agent_condition::ObservedConditions;
use state::{Agent, EmptyStart, Presence, State};

use super::abandoned_volumes::{Abandonment, start_empty_options};
use crate::measured::volume_copies::SetAsideCopy;

/// Returns the steps as sentences with their commands; none unless a recovery has left the cluster short of masters.
pub fn recovery_steps(state: &State, agents: &ObservedConditions, set_aside: &[SetAsideCopy]) -> Vec<String> {
    let mut records = state.machines.records.iter();
    if !records.any(|(ip, record)| record.has_lost_master && state.has_lost_master(*ip)) {
        return Vec::new();
    }
    let shared_hosts = Agent::shared_hosts(state.agents.values());
    let abandonment = Abandonment { set_aside, ..Abandonment::default() };
    let (mut unsettled, mut volumes, mut machines) = (Vec::new(), Vec::new(), Vec::new());

    for agent in state.agents.values() {
        let (name, lacks_master) =
            (agent.name_in_commands(&shared_hosts), state.has_lost_master(agent.info.ip));
        let ssh = state.machines.records.get(&agent.info.ip).and_then(|record| record.ssh.as_ref());
        let has_master = state.masters.values().any(|master| master.info.rpc.ip() == agent.info.ip);
        if agent.presence == Presence::Lost {
            volumes.extend(for_volumes(state, agent, abandonment));
            machines.extend(ssh.map(|_| for_machine(state, agent, name, abandonment)));
        } else if agents.silent_seconds(&agent.id).is_some() && has_master {
            // Its machine runs what is left of the cluster.
            unsettled.push(format!(
                "wait until the agent of {name} has connected, as `clusterctl agents` shows. If it doesn't, restart it"
            ));
        } else if agents.silent_seconds(&agent.id).is_some() {
            unsettled.push(format!(
                "switch {name} off, and keep it off. Then `clusterctl agents off {name}` starts its tasks elsewhere"
            ));
        } else if let Some(ssh) = ssh
            && lacks_master
            && !agents.is_awaited(&agent.id)
        {
            machines.push(format!("`clusterctl join {ssh}` gives {name} a master again"));
        }
    }

    // Until then, a mirror on another dead machine would count as usable.
    if !unsettled.is_empty() {
        return unsettled;
    }
    volumes.extend(machines);
    volumes
}

/// Returns a step for each volume of a lost agent whose data can be had elsewhere.
fn for_volumes(state: &State, agent: &Agent, abandonment: Abandonment<'_>) -> Vec<String> {
    let mut steps = Vec::new();
    for volume in state.volumes_on(&agent.id) {
        if volume.first().copies.transfer.as_ref().is_some_and(|transfer| !transfer.kind.reads_data()) {
            continue;
        }
        let saved =
            volume.claims.iter().find_map(|claim| match abandonment.loss(state, claim, |_| false)?.kind {
                EmptyStart::Needless(way_back) => Some((claim, way_back)),
                _ => None,
            });
        if let Some((claim, way_back)) = saved {
            steps.push(format!(
                "for {}, {}",
                claim.path(),
                abandonment.remedy(state, &volume, claim, way_back)
            ));
        }
    }
    steps
}

fn for_machine(state: &State, agent: &Agent, name: &str, abandonment: Abandonment<'_>) -> String {
    let claims = state.volumes.values().filter(|claim| claim.agent == agent.id);
    let losses = claims.filter_map(|claim| abandonment.loss(state, claim, |_| false));
    let losses = Vec::from_iter(losses.filter(|loss| !matches!(loss.kind, EmptyStart::Needless(_))));

    let options = start_empty_options(losses.iter().map(|loss| loss.name.as_str()));
    let seat = if state.has_lost_master(agent.info.ip) { ", with a master" } else { "" };
    let mut step = format!(
        "`clusterctl machines replace {name} ssh://HOST --machine-is-off{options}` puts a new machine in its place{seat}"
    );
    if !losses.is_empty() {
        step += &format!(". Then {}", Vec::from_iter(losses.into_iter().map(|loss| loss.cost)).join("; "));
    }
    step
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use base::ids::MasterId;
    use state::agent_condition::AgentCondition;
    use state::testing::cluster::TestState;
    use state::testing::{fixture, master_fixture};
    use state::{Command, MasterInfo};

    use super::*;

    #[test]
    fn the_machine_of_the_last_master_is_not_to_be_switched_off_while_its_agent_reconnects() {
        let mut test = TestState::new(0);
        let version = "0.7.0+level.19".to_owned();
        let master =
            MasterInfo { rpc: ([10, 0, 0, 1], 5050).into(), version, ..master_fixture::info("left") };
        test.run(Command::SetMaster { id: MasterId(1), info: master });
        for (name, last) in [("left", 1), ("dead", 2)] {
            let info = spec::wire::AgentInfo { ip: [10, 0, 0, last].into(), ..fixture::info(name, "") };
            test.run(Command::RegisterAgent { id: None, info });
        }
        test.state.note_lost_masters([[10, 0, 0, 2].into()]);

        let silent =
            Arc::new(AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() });
        let conditions = test.state.agents.keys().map(|id| (id.clone(), silent.clone())).collect();
        let steps = recovery_steps(
            &test.state,
            &ObservedConditions::new(Arc::new(conditions), Duration::from_secs(9)),
            &[],
        );

        assert!(steps[0].starts_with("wait until the agent of left has connected"), "{steps:?}");
        assert!(steps[1].starts_with("switch dead off"), "{steps:?}");
    }
}
