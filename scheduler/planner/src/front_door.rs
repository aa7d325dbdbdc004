//! Chooses the ingresses that visitors are sent to, and what the hook job is told about them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base::ids::AgentId;
use state::{Agent, State};

/// Time without a fault after which a machine gets visitors again.
const PROBATION: Duration = Duration::from_secs(60);

/// When this leader has last seen each ingress down.
#[derive(Debug, Default)]
pub struct FrontDoor(BTreeMap<AgentId, Duration>);

impl FrontDoor {
    /// Returns the ingresses that are to be open. The first one stays first while it is among them. If none is fit, the result is
    /// the next best, or else what is open now.
    pub fn choose(&mut self, state: &State, down: &BTreeSet<AgentId>, now: Duration) -> Vec<AgentId> {
        self.0.extend(down.iter().map(|agent| (agent.clone(), now)));
        self.0.retain(|_, at| now < *at + PROBATION);
        let open = &state.machines.open_doors;
        let has_public = |agent: &Agent| agent.info.public_ingress_ips().next().is_some();
        let is_public = state.agents.values().any(|agent| has_public(agent));
        let flaw = |agent: &Arc<Agent>| {
            (agent.is_draining(), self.0.contains_key(&agent.id) && !open.contains(&agent.id))
        };
        let up = state
            .ingress_agents()
            .filter(|agent| !down.contains(&agent.id) && has_public(agent) == is_public);
        let up = Vec::from_iter(up);
        let Some(least) = up.iter().map(|agent| flaw(agent)).min() else { return open.to_vec() };
        let mut chosen =
            Vec::from_iter(up.into_iter().filter(|agent| flaw(agent) == least).map(|agent| agent.id.clone()));
        chosen.sort_by_key(|id| open.iter().position(|other| other == id).unwrap_or(usize::MAX));
        chosen
    }
}

/// Returns the variables for a run of the hook job; `None` if it must not run.
pub fn hook_variables(state: &State) -> Option<BTreeMap<String, String>> {
    let ips = |agent: &Agent| {
        let public = state.public_addresses_of(agent);
        if public.is_empty() { vec![agent.info.ip] } else { public }
    };
    let open = Vec::from_iter(state.machines.open_doors.iter().filter_map(|id| state.agents.get(id)));
    let primary = open.first().filter(|_| !state.is_rehearsal())?;
    let all = BTreeSet::from_iter(open.iter().flat_map(|agent| ips(agent)));
    let variables = [
        ("INGRESS_ADDRESSES", Vec::from_iter(all.iter().map(IpAddr::to_string)).join(" ")),
        ("INGRESS_PRIMARY", ips(primary)[0].to_string()),
        ("INGRESS_PRIMARY_HOST", primary.info.hostname.clone()),
    ];
    Some(variables.map(|(name, value)| (name.to_owned(), value)).into())
}

#[cfg(test)]
mod tests {
    use state::testing::cluster::{TestState, deployment, info};
    use state::{Command, MachineCommand, SchedulingChange};

    use super::*;

    #[test]
    fn the_primary_stays_a_machine_returns_after_a_minute_and_some_door_is_always_open() {
        let mut test = TestState::new(0);
        for number in 1..=3 {
            let mut info = info(1_000);
            info.outside.public_ips = vec![[203, 0, 113, number].into(), "2001:db8::1".parse().unwrap()];
            info.outside.ingress = "0.0.0.0:80".parse().ok();
            test.run(Command::RegisterAgent { id: None, info });
        }
        let mut door = FrontDoor::default();
        let mut see = |test: &mut TestState, seconds: u64, down: &[usize]| {
            let down = down.iter().map(|number| test.agent(*number)).collect();
            let chosen = door.choose(&test.state, &down, Duration::from_secs(seconds));
            test.run(Command::Machine(MachineCommand::OpenDoors(chosen)));
            let told = hook_variables(&test.state).unwrap();
            format!("{}: {}", told["INGRESS_PRIMARY"], told["INGRESS_ADDRESSES"]).replace("203.0.113.", "")
        };
        assert_eq!(see(&mut test, 0, &[]), "1: 1 2 3");
        assert_eq!(see(&mut test, 10, &[0]), "2: 2 3");
        assert_eq!(see(&mut test, 69, &[]), "2: 2 3");
        assert_eq!(see(&mut test, 70, &[]), "2: 1 2 3");
        let change = SchedulingChange::Drain { timeout_millis: None };
        test.run(Command::SetScheduling { agent: test.agent(1), change });
        assert_eq!(see(&mut test, 80, &[]), "3: 1 3");
        assert_eq!(see(&mut test, 90, &[0, 2]), "2: 2");
        assert_eq!(see(&mut test, 91, &[0, 1, 2]), "2: 2");
        assert_eq!(see(&mut test, 92, &[2]), "1: 1");
        test.state.begin_rehearsal(deployment(9)).unwrap();
        assert_eq!(hook_variables(&test.state), None);
    }

    #[test]
    fn the_hook_job_gets_the_declared_addresses_of_a_machine_behind_nat() {
        let mut test = TestState::new(0);
        let mut info = info(1_000);
        info.outside.ingress = "0.0.0.0:80".parse().ok();
        test.run(Command::RegisterAgent { id: None, info });
        test.run(Command::Machine(MachineCommand::OpenDoors(vec![test.agent(0)])));
        let certificates = std::sync::Arc::make_mut(&mut test.state.certificates);
        certificates.ingress.public_addresses = vec![[203, 0, 113, 10].into()];
        let told = hook_variables(&test.state).unwrap();
        assert_eq!([&told["INGRESS_ADDRESSES"], &told["INGRESS_PRIMARY"]], ["203.0.113.10"; 2]);
    }
}
