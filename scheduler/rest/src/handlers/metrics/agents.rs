//! Metrics of each agent. They are bounded: in a large cluster only some agents have them, those that are not well
//! first.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::AgentId;
use diagnosis::measured::usage::UsageReport;
use spec::wire::MachineConditions;
use state::agent_condition::AgentConditions;
use state::{Agent, Presence, Scheduling, State};

use super::Samples;
use crate::limits::METRICS_AGENTS_MAX;

/// The metrics of all agents that have some.
#[derive(Debug, Default)]
pub(super) struct AgentMetrics {
    agents: Vec<MeasuredAgent>,
    left_out: usize,
}

/// One agent as its metrics show it.
#[derive(Debug)]
struct MeasuredAgent {
    agent: Arc<Agent>,
    is_up: bool,
    conditions: MachineConditions,
    usage: Option<Arc<UsageReport>>,
}

impl AgentMetrics {
    /// Measures the agents of a state. `usage` is what they have reported, `conditions` what keeps tasks away from
    /// them.
    pub(super) fn of(
        state: &State,
        usage: &BTreeMap<AgentId, Arc<UsageReport>>,
        conditions: &AgentConditions,
    ) -> Self {
        let is_well =
            |agent: &Agent| agent.presence == Presence::NotLost && !conditions.contains_key(&agent.id);
        let mut agents: Vec<&Arc<Agent>> = state.agents.values().collect();
        let left_out = agents.len().saturating_sub(METRICS_AGENTS_MAX);
        if left_out > 0 {
            agents.sort_by_cached_key(|agent| (is_well(agent), Reverse(agent.tasks.len())));
            agents.truncate(METRICS_AGENTS_MAX);
        }
        let measured = |agent: &Arc<Agent>| {
            let condition = conditions.get(&agent.id);
            let is_silent = condition.is_some_and(|condition| condition.silent_since.is_some());
            MeasuredAgent {
                agent: agent.clone(),
                is_up: agent.presence == Presence::NotLost && !is_silent,
                conditions: condition.map(|condition| condition.machine.clone()).unwrap_or_default(),
                usage: usage.get(&agent.id).cloned(),
            }
        };
        Self { agents: agents.into_iter().map(measured).collect(), left_out }
    }

    /// Adds the metrics, but for `gantry_metrics_left_out`, which apps have as well.
    pub(super) fn add_to(&self, samples: &mut Samples) {
        let flag = |is_set: bool| f64::from(u8::from(is_set));
        for it in &self.agents {
            samples.gauge_with("gantry_agent_up", &it.labels(), flag(it.is_up));
        }
        for it in &self.agents {
            let is_schedulable = it.agent.scheduling == Scheduling::Eligible;
            samples.gauge_with("gantry_agent_schedulable", &it.labels(), flag(is_schedulable));
        }
        for it in &self.agents {
            samples.gauge_with("gantry_agent_tasks", &it.labels(), it.agent.tasks.len() as f64);
        }
        for it in &self.agents {
            let [agent, host] = it.labels();
            // Without names of the cluster and without limits the agent gets new tasks all the same.
            let MachineConditions { docker, disk, memory, processes, .. } = &it.conditions;
            for (name, reason) in
                [("docker", docker), ("disk", disk), ("memory", memory), ("processes", processes)]
            {
                let labels = [agent, host, ("condition", name)];
                samples.gauge_with("gantry_agent_condition", &labels, flag(reason.is_some()));
            }
        }
        for it in &self.agents {
            samples.gauge_with("gantry_agent_disk_silent", &it.labels(), flag(it.conditions.is_disk_silent));
        }
        self.add_resources(samples);
    }

    /// Returns the number of agents without metrics.
    pub(super) fn left_out(&self) -> usize {
        self.left_out
    }

    fn add_resources(&self, samples: &mut Samples) {
        const MEBIBYTE: f64 = 1024.0 * 1024.0;
        let cores = |milli: u64| milli as f64 / 1000.0;
        for it in &self.agents {
            let (capacity, reserved) = (it.agent.info.capacity, it.agent.reserved);
            let used = it.usage.as_ref().map(|usage| cores(usage.machine.cpus_milli));
            it.add_kinds(
                samples,
                "gantry_agent_cpus",
                [cores(capacity.cpus_milli), cores(reserved.cpus_milli)],
                used,
            );
        }
        for it in &self.agents {
            let (capacity, reserved) = (it.agent.info.capacity, it.agent.reserved);
            let fixed = [capacity.mem_mib, reserved.mem_mib].map(|mib| mib as f64 * MEBIBYTE);
            let used = it.usage.as_ref().map(|usage| usage.machine.mem_bytes as f64);
            it.add_kinds(samples, "gantry_agent_memory_bytes", fixed, used);
        }
        for it in &self.agents {
            samples.gauge_with(
                "gantry_agent_memory_expected_bytes",
                &it.labels(),
                it.agent.expected_mib() as f64 * MEBIBYTE,
            );
        }
    }
}

/// Returns the labels that name an agent.
pub(super) fn agent_labels(agent: &Agent) -> [(&'static str, &str); 2] {
    let id = agent.id.as_str();
    [("agent", id.rsplit_once('-').map_or(id, |(_, number)| number)), ("host", &agent.info.hostname)]
}

impl MeasuredAgent {
    /// Returns the labels. Several agents may have one host name, so each has its own id, as `clusterctl agents`
    /// shows it.
    fn labels(&self) -> [(&'static str, &str); 2] {
        agent_labels(&self.agent)
    }

    /// Adds what there is of a resource, what is reserved, and what is used if that was measured.
    fn add_kinds(
        &self,
        samples: &mut Samples,
        name: &str,
        [capacity, reserved]: [f64; 2],
        used: Option<f64>,
    ) {
        let [agent, host] = self.labels();
        for (kind, amount) in [("capacity", Some(capacity)), ("reserved", Some(reserved)), ("used", used)] {
            if let Some(amount) = amount {
                samples.gauge_with(name, &[agent, host, ("kind", kind)], amount);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use state::agent_condition::AgentCondition;
    use state::testing::fixture;

    use super::*;

    #[test]
    fn an_agent_has_its_conditions_and_resources() {
        let state = fixture::cluster(&[("c-S1", ""), ("c-S2", "")]);
        let disk = Some("the disk of /data does not answer".to_owned());
        let machine = MachineConditions { disk, is_disk_silent: true, ..MachineConditions::default() };
        let hung = AgentCondition { machine, ..AgentCondition::default() };
        let silent = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
        let conditions = [(AgentId::new("c-S1"), hung.into()), (AgentId::new("c-S2"), silent.into())].into();
        let mut samples = Samples::default();
        AgentMetrics::of(&state, &BTreeMap::new(), &conditions).add_to(&mut samples);
        let text = samples.prometheus();
        for line in [
            "gantry_agent_up{agent=\"S1\",host=\"c-S1\"} 1",
            "gantry_agent_up{agent=\"S2\",host=\"c-S2\"} 0",
            "gantry_agent_condition{agent=\"S1\",host=\"c-S1\",condition=\"disk\"} 1",
            "gantry_agent_condition{agent=\"S1\",host=\"c-S1\",condition=\"docker\"} 0",
            "gantry_agent_disk_silent{agent=\"S1\",host=\"c-S1\"} 1",
            "gantry_agent_disk_silent{agent=\"S2\",host=\"c-S2\"} 0",
            "gantry_agent_schedulable{agent=\"S1\",host=\"c-S1\"} 1",
            "gantry_agent_tasks{agent=\"S1\",host=\"c-S1\"} 0",
            "gantry_agent_cpus{agent=\"S1\",host=\"c-S1\",kind=\"reserved\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn of_many_agents_those_that_are_not_well_have_metrics() {
        let names: Vec<String> = (0..METRICS_AGENTS_MAX + 2).map(|number| format!("a{number:04}")).collect();
        let mut state = fixture::cluster(&names.iter().map(|name| (name.as_str(), "")).collect::<Vec<_>>());
        let last = AgentId::new(names[METRICS_AGENTS_MAX + 1].as_str());
        Arc::make_mut(state.agents.get_mut(&last).unwrap()).presence = Presence::Lost;
        let metrics = AgentMetrics::of(&state, &BTreeMap::new(), &AgentConditions::new());
        assert_eq!((metrics.agents.len(), metrics.left_out()), (METRICS_AGENTS_MAX, 2));
        assert!(metrics.agents.iter().any(|it| it.agent.id == last && !it.is_up));
    }
}
