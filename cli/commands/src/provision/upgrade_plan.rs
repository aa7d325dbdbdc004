//! Decides whether services are healthy, and in which order they restart. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::time::Duration;

use anyhow::{bail, ensure};
use api::{
    AgentDetails, AgentPresence, ClusterStatus, MasterDetails, MasterRole, ProblemInfo, ProblemSeverity,
    VolumeInfo, VolumeState,
};

use super::layout::Facts;

/// A master that lacks no more log entries has caught up, as for the promotion of a learner.
const MAX_BEHIND: u64 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Service {
    Master,
    Agent,
}

impl Service {
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether it may be running the binary of an unfinished upgrade.
    pub(crate) fn is_switched(self, machine: &Facts) -> bool {
        machine.switched.iter().any(|name| name == self.name())
    }
}

/// The masters and agents, as the leader lists them.
#[derive(Debug, Default)]
pub struct ClusterView {
    pub masters: Vec<MasterDetails>,
    pub agents: Vec<AgentDetails>,
}

/// The feature level from which a cluster is closed to outsiders, other groups and colleagues.
pub(crate) const FIREWALL_LEVEL: u8 = 20;

impl ClusterView {
    pub fn master_of(&self, machine: &Facts) -> Option<&MasterDetails> {
        // Another cluster may use the same names.
        let rpc = machine.master_rpc.filter(|rpc| !rpc.ip().is_unspecified()).map(|rpc| rpc.to_string());
        let named =
            self.masters.iter().filter(|master| master.name.is_some() && master.name == machine.master);
        named.filter(|master| rpc.is_none() || master.rpc == rpc).max_by_key(|master| master.id)
    }

    /// A machine that was reinstalled may also have a lost agent.
    pub fn agent_of(&self, machine: &Facts) -> Option<&AgentDetails> {
        let ip = machine.agent?.to_string();
        self.agents.iter().filter(|agent| agent.ip == ip).max_by_key(|agent| is_connected(agent))
    }

    pub fn has_name(&self, name: &str) -> bool {
        self.masters
            .iter()
            .any(|master| master.name.as_deref() == Some(name) && master.reachable == Some(true))
            || self.agents.iter().any(|agent| agent.hostname == name && is_connected(agent))
    }

    /// Returns the release that a service has last reported, if the cluster knows the service.
    pub fn version_of(&self, machine: &Facts, service: Service) -> Option<&str> {
        let version = match service {
            Service::Master => self.master_of(machine)?.version.as_ref()?,
            Service::Agent => &self.agent_of(machine)?.version,
        };
        version.split('+').next()
    }

    /// Returns the host of a connected agent that is older than this release.
    pub(crate) fn agent_before(&self, release: &str) -> Option<&str> {
        let is_older = |agent: &&AgentDetails| {
            is_downgrade(release, agent.version.split('+').next().unwrap_or_default())
        };
        self.agents
            .iter()
            .filter(|agent| is_connected(agent))
            .find(is_older)
            .map(|agent| agent.hostname.as_str())
    }

    /// Returns the cluster's feature level, if all masters announce one.
    pub fn feature_level(&self) -> Option<u8> {
        self.masters.iter().map(|master| base::releases::level_in(master.version.as_ref()?)).min()?
    }

    pub(crate) fn check_ready(&self, machine: &Facts, service: Service) -> anyhow::Result<()> {
        let is_ready = match service {
            Service::Master => self.master_of(machine).is_some_and(is_in_sync),
            Service::Agent => self.agent_of(machine).is_some_and(is_connected),
        };
        ensure!(is_ready, "the {} on {} is not ready", service.name(), machine.hostname);
        Ok(())
    }

    /// Whether the master of this machine can stop without costing a majority that the cluster has.
    pub(crate) fn can_spare(&self, machine: &Facts) -> bool {
        self.masters.iter().filter(|master| master.name != machine.master).all(is_in_sync)
    }

    /// Returns the names of the masters that are on none of these machines.
    pub fn other_masters(&self, machines: &[&Facts]) -> Vec<&str> {
        let names = self.masters.iter().filter_map(|master| master.name.as_deref());
        names.filter(|name| !machines.iter().any(|machine| machine.master.as_deref() == Some(name))).collect()
    }

    /// Returns the services with the indexes of their machines: followers, the leader, then agents, because a leader refuses
    /// agents that are newer than itself.
    pub(crate) fn upgrade_order(&self, machines: &[&Facts]) -> Vec<(usize, Service)> {
        let mut steps = Vec::new();
        for (index, machine) in machines.iter().enumerate() {
            steps.extend(machine.master.is_some().then_some((index, Service::Master)));
            steps.extend(machine.agent.is_some().then_some((index, Service::Agent)));
        }
        steps.sort_by_key(|(index, service)| {
            // One that an interrupted run has left stopped comes first, since no other can be spared.
            let master = self.master_of(machines[*index]);
            (
                *service == Service::Agent,
                master.is_some_and(is_in_sync),
                master.is_some_and(|master| master.leader),
            )
        });
        steps
    }

    /// Returns the switched services, agents first.
    pub(crate) fn rollback_order(&self, machines: &[&Facts]) -> Vec<(usize, Service)> {
        let mut steps = self.upgrade_order(machines);
        steps.retain(|(index, service)| service.is_switched(machines[*index]));
        steps.sort_by_key(|(_, service)| *service == Service::Master);
        steps
    }
}

/// How the apps, routes and mirrors of a cluster are doing.
#[derive(Debug, Default)]
pub(crate) struct Wellbeing {
    pub status: ClusterStatus,
    pub volumes: Vec<VolumeInfo>,
}

impl Wellbeing {
    /// Checks that nothing is wrong that was right `before` an upgrade, and that each mirror whose interval fits into the `timeout`
    /// has had a snapshot since all services were `switched`.
    pub(crate) fn check_against(
        &self,
        before: &Self,
        switched: &Self,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let counts = |it: &&ProblemInfo| {
            it.severity() != ProblemSeverity::Notice
                && matches!(&*it.kind, "agent" | "app" | "route" | "volume")
        };
        let is_known = |new: &ProblemInfo| {
            before
                .status
                .problems
                .iter()
                .filter(counts)
                .any(|old| (&old.kind, &old.name) == (&new.kind, &new.name))
        };
        if let Some(problem) = self.status.problems.iter().filter(counts).find(|problem| !is_known(problem)) {
            bail!("{} {} has a new problem: {}", problem.kind, problem.name, problem.reason);
        }
        let mirror_in = |other: &Self, volume: &VolumeInfo| {
            other.volumes.iter().find(|it| it.task_id == volume.task_id)?.mirror.clone()
        };
        for volume in self.volumes.iter().filter(|volume| volume.state() == VolumeState::Used) {
            let Some(was) = mirror_in(before, volume).filter(|was| was.failure.is_none()) else { continue };
            let every = was.every_seconds.map_or(u64::MAX, u64::from);
            let is_due =
                every <= timeout.as_secs() / 2 && was.age_seconds.is_some_and(|age| age <= 2 * every);
            let taken_at = |other| mirror_in(other, volume).and_then(|mirror| mirror.taken_at);
            ensure!(
                !is_due || taken_at(self) != taken_at(switched),
                "the mirror of {} gets no new snapshot",
                volume.owner
            );
        }
        Ok(())
    }
}

fn is_in_sync(master: &MasterDetails) -> bool {
    master.role() == MasterRole::Voter
        && master.reachable == Some(true)
        && master.behind.unwrap_or(0) <= MAX_BEHIND
}

pub fn is_connected(agent: &AgentDetails) -> bool {
    agent.presence() == AgentPresence::Connected && agent.silent_seconds.is_none()
}

pub(crate) fn is_downgrade(from: &str, to: &str) -> bool {
    let numbers = |version: &str| -> Vec<u64> {
        version.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
    };
    numbers(to) < numbers(from)
}
