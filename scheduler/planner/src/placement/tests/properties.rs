//! Property tests of placement: what every plan must meet, and that a kept index gives the same plans as a
//! new one.

use std::collections::BTreeMap;

use base::ids::AgentId;
use proptest::prelude::*;
use serde_json::json;
use state::{Command, CommandEntry};

use super::*;
use crate::placement::score::AppOnAgent;

fn any_constraint() -> impl Strategy<Value = serde_json::Value> {
    prop::sample::select(vec![
        json!(["hostname", "UNIQUE"]),
        json!(["rack", "UNIQUE"]),
        json!(["rack", "GROUP_BY"]),
        json!(["rack", "GROUP_BY", "2"]),
        json!(["hostname", "MAX_PER", "2"]),
        json!(["rack", "CLUSTER"]),
        json!(["rack", "LIKE", "r[01]"]),
        json!(["hostname", "GROUP_BY"]),
    ])
}

fn any_app() -> impl Strategy<Value = (serde_json::Value, u32)> {
    let ports = prop_oneof![
        (0usize..3).prop_map(|n| json!({"portDefinitions": dynamic_ports(n)})),
        // Port 80 is outside of the agents' ranges, and some agents allow it. Port 0 stands for any.
        prop::sample::subsequence(vec![31_002, 80, 0], 1..=3).prop_map(|ports| {
            let ports: Vec<_> = ports.iter().map(|port| json!({"port": port, "protocol": "tcp"})).collect();
            json!({"requirePorts": true, "portDefinitions": ports})
        }),
    ];
    (1u32..3000, 1u32..500, prop::collection::vec(any_constraint(), 0..3), ports, 0u32..12).prop_map(
        |(cpus, mem, constraints, mut document, count)| {
            document["cpus"] = json!(f64::from(cpus) / 1000.0);
            document["mem"] = json!(mem);
            document["constraints"] = json!(constraints);
            document["instances"] = json!(count);
            (document, count)
        },
    )
}

/// Returns a cluster with one agent for each element, in that rack.
fn in_racks(racks: &[u8]) -> State {
    let agents = racks.iter().enumerate().map(|(n, rack)| (format!("h{n:02}"), format!("rack=r{rack}")));
    let agents: Vec<_> = agents.collect();
    let mut state = State::default();
    for (number, (name, rack)) in agents.iter().enumerate() {
        let fixed_ports = if number % 2 == 0 { vec![(80, 80)] } else { Vec::new() };
        add_agent(&mut state, AgentInfo { fixed_ports, ..info(name, rack) });
    }
    state
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// All placements pass `check` one after the other (so no agent is overfilled and no port given twice),
    /// and tasks that wait fit on no agent.
    #[test]
    fn plans_pass_check_and_leave_no_task_that_fits(
        racks in prop::collection::vec(0u8..3, 1..7),
        wanted in prop::collection::vec(any_app(), 1..5),
        seed: u64,
    ) {
        let mut state = in_racks(&racks);
        let demands: Vec<_> = wanted.into_iter().enumerate()
            .map(|(n, (document, count))| TaskDemand { app: add_app(&mut state, app(&format!("/x{n}"), document)), count })
            .collect();
        let apps: BTreeMap<_, _> = demands.iter().map(|d| (d.app.id.clone(), d.app.clone())).collect();
        let plan = planned(&state, &demands, seed);
        prop_assert_eq!(&plan, &planned(&state, &demands, seed), "the same seed, the same plan");
        apply_checked(&mut state, &apps, &plan.placements);
        for agent in state.agents.values() {
            prop_assert!(agent.reserved.fits(&agent.info.capacity));
        }
        for demand in &demands {
            let placed = plan.placements.iter().filter(|p| p.app == demand.app.id).count();
            let waits = plan.failures.iter().any(|(app, _)| *app == demand.app.id);
            prop_assert_eq!(placed == demand.count as usize, !waits);
            // Later apps have taken resources, so tasks that waited fit even less now.
            let again = planned(&state, &[TaskDemand { app: demand.app.clone(), count: 1 }], seed);
            prop_assert!(!waits || again.placements.is_empty(), "{:?}", again);
        }
    }
}

/// A change of the cluster between two plans.
#[derive(Clone, Debug)]
enum ClusterChange {
    /// An app wants this number of tasks; the placements that are found are applied.
    Wanted(usize, u32),
    /// A task ends.
    Ended(usize),
    /// An agent is lost.
    Away(usize),
    /// An agent registers with another rack, or a new agent registers.
    Moved(usize, u8),
}

fn any_news() -> impl Strategy<Value = ClusterChange> {
    prop_oneof![
        4 => (0usize..4, 1u32..6).prop_map(|(app, count)| ClusterChange::Wanted(app, count)),
        2 => any::<usize>().prop_map(ClusterChange::Ended),
        1 => any::<usize>().prop_map(ClusterChange::Away),
        1 => (0usize..80, 0u8..4).prop_map(|(agent, rack)| ClusterChange::Moved(agent, rack)),
    ]
}

/// A cluster that changes while one index is kept.
struct ChangingCluster {
    state: State,
    apps: Vec<Arc<App>>,
    index: AgentIndex,
    tasks_per_agent: u32,
}

impl ChangingCluster {
    fn apply(&mut self, command: Command) {
        let batch = CommandEntry { at: NOW, seed: self.state.index, commands: vec![command] };
        self.state.apply(self.state.index + 1, batch);
    }

    fn agent(&self, number: usize) -> AgentId {
        self.state.agents.keys().nth(number % self.state.agents.len()).unwrap().clone()
    }

    fn hear(&mut self, news: &ClusterChange) {
        match news {
            ClusterChange::Wanted(app, count) => {
                let demand = TaskDemand { app: self.apps[app % self.apps.len()].clone(), count: *count };
                let plan = self.plan(&[demand], u64::from(*count));
                self.apply(Command::Place(plan.placements));
            }
            ClusterChange::Ended(number) => {
                let task = self.state.tasks.keys().nth(number % self.state.tasks.len().max(1)).cloned();
                task.and_then(|task| self.state.remove_task(&task));
            }
            ClusterChange::Away(number) => self.apply(Command::MarkAgentLost { id: self.agent(*number) }),
            ClusterChange::Moved(number, rack) => {
                let id = self.state.agents.keys().nth(*number).cloned();
                let (name, attributes) = (format!("h{number}"), format!("rack=r{rack}"));
                self.apply(Command::RegisterAgent { id, info: info(&name, &attributes) });
            }
        }
    }

    /// Plans with the kept index.
    fn plan(&mut self, demands: &[TaskDemand], seed: u64) -> PlacementPlan {
        let options = self.plan_options(seed);
        place(&mut self.index, &self.state, demands, options)
    }

    fn plan_options(&self, seed: u64) -> PlanOptions<'static> {
        PlanOptions {
            tasks_per_agent: self.tasks_per_agent,
            ..plan_options(PlacementPolicy::default(), seed)
        }
    }

    /// Counts the first reasons against all agents that are not lost, by checking each alone.
    fn rejects(&self, app: &App) -> (RejectCounts, bool) {
        let (mut rejects, mut is_placeable) = (RejectCounts::default(), false);
        for agent in self.state.agents.values().filter(|agent| agent.presence == Presence::NotLost) {
            rejects.processed += 1;
            match first_reason(&self.state, app, agent, self.tasks_per_agent) {
                Some(reason) => rejects.declined[reason as usize] += 1,
                None => is_placeable = true,
            }
        }
        (rejects, is_placeable)
    }

    /// Returns the scores of all agents on which a task of the app fits, siblings included.
    fn scores(&self, app: &App) -> BTreeMap<AgentId, u64> {
        let not_lost = self.state.agents.values().filter(|agent| agent.presence == Presence::NotLost);
        let fitting =
            not_lost.filter(|agent| first_reason(&self.state, app, agent, self.tasks_per_agent).is_none());
        let score = |agent: &Arc<Agent>| {
            let siblings =
                self.state.tasks_on(&agent.id).filter(|task| task.id.app() == Some(&app.id)).count();
            let siblings = u32::try_from(siblings).expect("few");
            let load = AgentLoad::of(agent, self.tasks_per_agent);
            let with_app = AppOnAgent { siblings, failures: 0, instances: app.instances, unreserved_mib: 0 };
            (agent.id.clone(), PlacementPolicy::default().score(&load, &app.resources(), &with_app))
        };
        fitting.map(score).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// After any changes a kept index plans what a new one plans. One more task is placed exactly if it fits
    /// on some agent, and on the best of these if no spreading requirement ranks groups. If it fits on none,
    /// the counted reasons are those of each agent.
    #[test]
    fn a_reused_index_plans_like_a_new_one(
        racks in prop::collection::vec(0u8..3, 1..80),
        wanted in prop::collection::vec(any_app(), 1..4),
        news in prop::collection::vec(any_news(), 1..30),
        tasks_per_agent in prop::sample::select(vec![1, 2, 4, 500]),
        seed: u64,
    ) {
        let mut state = in_racks(&racks);
        let apps = wanted.into_iter().enumerate()
            .map(|(n, (document, _))| add_app(&mut state, app(&format!("/x{n}"), document))).collect();
        let mut cluster = ChangingCluster { state, apps, index: AgentIndex::default(), tasks_per_agent };
        for news in &news {
            cluster.hear(news);
            for app in cluster.apps.clone() {
                let one = [TaskDemand { app: app.clone(), count: 1 }];
                let plan = cluster.plan(&one, seed);
                prop_assert_eq!(&plan, &place(&mut AgentIndex::default(), &cluster.state, &one, cluster.plan_options(seed)));
                let (rejects, is_placeable) = cluster.rejects(&app);
                prop_assert_eq!(plan.placements.len(), usize::from(is_placeable));
                for placement in &plan.placements {
                    let agent = cluster.state.agents.get(&placement.agent).unwrap();
                    prop_assert_eq!(check(&cluster.state, &app, agent, &placement.host_ports), Ok(()));
                }
                let scores = cluster.scores(&app);
                let is_spread = Requirements::of(&app).of_agent.iter().any(|it| it.spreads());
                for placement in plan.placements.iter().filter(|_| !is_spread) {
                    prop_assert_eq!(scores.get(&placement.agent), scores.values().min());
                }
                for (_, failure) in &plan.failures {
                    prop_assert_eq!(failure.rejects, rejects);
                }
            }
        }
    }
}
